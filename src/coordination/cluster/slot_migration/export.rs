//! The source's side of an atomic slot migration, and its replicas' record of the outcome.
//!
//! Invariant: after its grant, the source resumes writes only if the target has not claimed the slots and no longer
//! can, or after the source has taken a config epoch that overrides such a claim. With `min-replicas-to-ack`, the
//! groups' records decide instead.
//!
//! Counterpart in Valkey: the `SLOT_EXPORT_*` states of `proceedWithSlotMigration`.

use redstart_base::millis::Millis;

use super::{CLAIM_MS, GRANT_MS, Job, JobName, Outcome, Progress, Signal, State, Step};
use crate::cluster::core::{Cluster, Facts, Level, Via};
use crate::cluster::wire::{Body, Message};
use crate::cluster::{MYSELF, NodeId, Peer, SlotSet};

/// How long the source pauses writes while it waits for the target's request to take over.
const PAUSE_MS: i64 = 5_000;
/// How long the source delays the pause for the fsync of its own new epoch. The target must then take a higher epoch
/// during the pause. On slower disks, that would pause writes for longer than a failed handover does.
const EPOCH_WAIT_MS: i64 = 250;
/// By how much the source raises the epoch to override a claim that it has not seen. That claim's epoch is unknown too.
const EPOCH_MARGIN: u64 = 10;
const UNPAUSED: &str = "Unpaused before migration completed";

impl Cluster {
    /// Returns an error unless this node can export `slots`.
    pub fn check_export(&self, slots: &SlotSet) -> Result<(), String> {
        self.check_may_migrate()?;
        if self.sole_owner(slots)? != MYSELF {
            return Err("Slots are not served by this node.".to_owned());
        }
        let exports = || self.migrations.active.iter().filter(|job| job.is_export);
        match slots.iter().find(|slot| exports().any(|job| job.slots.has(*slot))) {
            Some(slot) => Err(format!("I am already migrating slot {slot}.")),
            None => Ok(()),
        }
    }

    /// Returns the node with this id, if it can be the target of an export.
    pub fn export_target(&self, id: NodeId) -> Result<Peer, String> {
        match self.find_member(id, "Unknown node name:")? {
            MYSELF => Err("Target node can not be this node.".to_owned()),
            peer => Ok(peer),
        }
    }

    pub fn start_export(&mut self, facts: &Facts, name: JobName, target: NodeId, slots: SlotSet) -> Result<(), String> {
        self.check_export(&slots)?;
        let peer = self.export_target(target)?;
        self.check_group_migration(peer, &slots)?;
        if self.migrations.position(name).is_some() {
            return Err(format!("A migration with the name {name} is already running"));
        }
        self.add_job(Job::new(facts, name, Some(target), slots, State::Connecting));
        self.migrations.steps.push_back((name, Step::Connect(peer)));
        Ok(())
    }

    /// Returns false if the job's state does not allow the signal.
    pub(super) fn on_export_signal(&mut self, facts: &Facts, at: usize, signal: Signal) -> bool {
        let may_grant = self.may_write(facts.now) && !self.manual_failover.is_paused();
        let job = &mut self.migrations.active[at];
        match (job.state, signal) {
            (_, Signal::Ack) => {}
            (State::Streaming, Signal::RequestPause) => {
                job.enter(facts, State::WaitingToPause);
                job.best_progress = u64::MAX;
            }
            (State::Paused, Signal::RequestFailover) if may_grant && self.settings.has_ack_group => {
                job.enter(facts, State::Granted);
                self.request_handover();
            }
            (State::Paused, Signal::RequestFailover) if may_grant => {
                self.migrations.advance(facts, at, State::Granted, Step::Send(Signal::FailoverGranted));
            }
            (State::Paused, Signal::RequestFailover) => {
                self.finish_job(facts, at, Outcome::Failed, "A replica may be taking over from this node");
            }
            _ => return false,
        }
        true
    }

    pub(super) fn poll_export(&mut self, facts: &Facts, at: usize, progress: Progress) {
        let jobs = &mut self.migrations;
        let (settings, job) = (jobs.settings, &mut jobs.active[at]);
        let has_caught_up = progress.unsent <= settings.max_unsent;
        let waited = facts.now.since(job.since);
        // An epoch that became durable during the handover would override the target's claim.
        let awaits_epoch =
            self.pending_claim.as_ref().is_some_and(|claim| facts.now.since(claim.since) < EPOCH_WAIT_MS);
        match job.state {
            State::WaitingToSnapshot if progress.can_fork => {
                jobs.advance(facts, at, State::Snapshotting, Step::Snapshot)
            }
            State::Snapshotting if progress.is_snapshot_sent => {
                job.enter(facts, State::CatchingUp);
                job.best_progress = u64::MAX;
                self.poll_export(facts, at, progress);
            }
            // SNAPSHOT-EOF follows the buffered writes. When the target answers it, the socket buffers hold only the
            // writes of one round trip, which keeps the pause short.
            State::CatchingUp if has_caught_up => {
                jobs.advance(facts, at, State::Streaming, Step::Send(Signal::SnapshotEof));
            }
            State::WaitingToPause if settings.prevent_pause => job.since = facts.now,
            State::WaitingToPause if has_caught_up && !awaits_epoch => {
                let text = format!(
                    "Pausing writes (remaining_repl_size is {}) to allow slot migration {} to hand over its slots.",
                    progress.unsent, job.name
                );
                jobs.advance(facts, at, State::Paused, Step::Send(Signal::Paused));
                self.log(Level::Notice, text);
            }
            State::CatchingUp | State::WaitingToPause if progress.unsent < job.best_progress => {
                (job.best_progress, job.since) = (progress.unsent, facts.now);
            }
            State::CatchingUp | State::WaitingToPause if waited > settings.timeout_ms => {
                self.finish_job(facts, at, Outcome::Failed, "The target does not keep up with the writes to the slots");
            }
            State::Paused if waited > PAUSE_MS => {
                self.finish_job(facts, at, Outcome::Failed, "Timed out before streaming completed");
            }
            State::Granted if self.settings.has_ack_group && waited >= GRANT_MS + self.settings.node_timeout => {
                self.finish_job(facts, at, Outcome::Failed, "The target has not confirmed the handover in time");
            }
            State::Granted if self.settings.has_ack_group => {}
            State::Granted if waited >= GRANT_MS => self.resolve_grant(facts, at),
            _ => {}
        }
    }

    /// Finds out what became of a grant that the target has not answered with a claim.
    fn resolve_grant(&mut self, facts: &Facts, at: usize) {
        let job = &self.migrations.active[at];
        // A new epoch needs a write lease, which by then rests on pings sent after the target's deadline. A voting node
        // that knew of a claim would have reported it before its PONG. Without a lease this node accepts no writes.
        let has_expired = facts.now.since(job.since) >= GRANT_MS + self.settings.node_timeout;
        if has_expired && job.overriding_epoch.is_none() {
            self.migrations.active[at].overriding_epoch = self.try_to_take_epoch(facts, EPOCH_MARGIN);
        }
        if self.migrations.active[at].overriding_epoch.is_some_and(|epoch| self.nodes.me().config_epoch >= epoch) {
            debug_assert!(facts.now.since(self.migrations.active[at].since) >= GRANT_MS);
            self.finish_job(facts, at, Outcome::Failed, &format!("{UNPAUSED}: the target is unreachable"));
        } else {
            self.ping_other_node(facts, at);
        }
    }

    /// Ends the job if the target, asked after its deadline, does not claim the slots.
    pub(super) fn on_target_message(&mut self, facts: &Facts, at: usize, via: Via, message: &Message) {
        let job = &self.migrations.active[at];
        let is_reply = matches!((via, &message.body), (Via::Outgoing(_), Body::Pong(_)));
        let asked_at = message.lease_header.map(|header| Millis(header.request_time as i64));
        // A target that has become a replica can no longer claim the slots.
        let deadline = if message.master.is_some() { job.since } else { job.since.plus(GRANT_MS) };
        let is_final = asked_at.is_some_and(|at| (deadline..=facts.now).contains(&at));
        if is_reply && is_final && !message.slots.intersects(&job.slots) {
            debug_assert!(message.master.is_some() || facts.now.since(job.since) > CLAIM_MS);
            self.finish_job(facts, at, Outcome::Failed, &format!("{UNPAUSED}: the target did not take over"));
        }
    }

    /// Records that this replica's master is deleting the keys of slots that it has lost. The cluster bus may report
    /// the new owner much later. If this replica took the slots over meanwhile, its higher epoch would make the new
    /// owner delete the keys too.
    pub fn record_slots_lost_by_master(&mut self, facts: &Facts, slots: &SlotSet) {
        if self.nodes.me().master.is_some() && !facts.is_loading {
            self.update_slots_lost_by_master();
            self.migrations.lost_by_master.add_all(slots);
            self.migrations.lost_at_offset = facts.offset;
            self.update_slots_lost_by_master();
        }
    }

    /// On a replica, removes the recorded slots whose owner the cluster bus has reported since.
    pub(in crate::cluster) fn update_slots_lost_by_master(&mut self) {
        let Some(master) = self.nodes.me().master else { return };
        // A message that the master sent after the loss shows whether it has got a slot back.
        let is_current = self.nodes[master].offset > self.migrations.lost_at_offset;
        let is_lost = |slot| self.owners.of(slot) == Some(master) && (!is_current || self.owners.is_released(slot));
        self.migrations.lost_by_master = self.migrations.lost_by_master.iter().filter(|slot| is_lost(*slot)).collect();
    }
}
