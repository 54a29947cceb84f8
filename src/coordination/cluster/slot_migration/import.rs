//! The target's side of an atomic slot migration, and its replicas' record of it.
//!
//! Invariants: the target claims the slots only within `CLAIM_MS` of its request. Before that request it waits, for a
//! bounded time, until the imported keys would survive its own failure.
//!
//! Counterpart in Valkey: the `SLOT_IMPORT_*` states of `proceedWithSlotMigration`.

use super::{CLAIM_MS, GRANT_MS, Job, JobName, Outcome, PING_INTERVAL_MS, Progress, Signal, State, Step};
use crate::cluster::core::{Action, Cluster, Facts, Level};
use crate::cluster::wire::Message;
use crate::cluster::{MYSELF, NodeId, SlotSet};

/// How long the target waits until the snapshot is on a replica or on disk.
const PERSIST_SNAPSHOT_MS: i64 = 10_000;
/// How long the target waits until the last writes are on a replica. The source is paused meanwhile.
const PERSIST_WRITES_MS: i64 = 1_000;

impl Cluster {
    /// Handles CLUSTER MIGRATION IMPORT: asks the owner of `slots` to export them to this node.
    pub fn request_import(&mut self, facts: &Facts, name: JobName, slots: SlotSet) -> Result<(), String> {
        self.check_may_migrate()?;
        if let Some(job) = self.migrations.active.iter().find(|job| job.slots.intersects(&slots)) {
            return Err(format!("overlapping import exists for slot range: {}", job.slots));
        }
        if let Some(slot) = slots.iter().find(|slot| self.owners.of(*slot).is_none()) {
            return Err(format!("slot has no owner: {slot}"));
        }
        let source = self.sole_owner(&slots).map_err(|_| "slots belong to different source nodes")?;
        if source == MYSELF {
            return Err("this node is already the owner of the slot range".to_owned());
        }
        self.check_group_migration(source, &slots)?;
        self.add_job(Job::new(facts, name, Some(self.nodes[source].id), slots, State::Requested));
        self.migrations.steps.push_back((name, Step::Connect(source)));
        Ok(())
    }

    /// Handles CLUSTER SYNCSLOTS ESTABLISH. The reply to a valid request is sent by [`Step::Accept`].
    pub fn start_import(&mut self, facts: &Facts, name: JobName, source: NodeId, slots: SlotSet) -> Result<(), String> {
        self.check_may_migrate()?;
        let peer = self.nodes.find(source).ok_or("Target node does not know the source node")?;
        if peer == MYSELF {
            return Err("Source node is target node itself".to_owned());
        }
        if self.sole_owner(&slots)? != peer {
            return Err("Target node does not agree about current slot ownership".to_owned());
        }
        self.check_group_migration(peer, &slots)?;
        let jobs = &mut self.migrations;
        if jobs.find(name).is_some_and(|job| job.state == State::Finished(Outcome::Cancelled)) {
            return Err("The import was cancelled on the target".to_owned());
        }
        match jobs.active.iter_mut().find(|job| job.name == name || job.slots.intersects(&slots)) {
            Some(job) if job.state == State::Requested && job.name == name && job.slots == slots => {
                job.enter(facts, State::Preparing);
            }
            Some(_) => return Err("Slot is already being imported on the target by a different migration".to_owned()),
            None => self.add_job(Job::new(facts, name, Some(source), slots.clone(), State::Preparing)),
        }
        // The import replaces any keys that this node's snapshot had in these slots. A later decision about those keys
        // would delete the imported ones, or mark the slots as importing.
        self.data.moved_slots.subtract(&slots);
        Ok(())
    }

    /// Returns false if the job's state does not allow the signal.
    pub(super) fn on_import_signal(&mut self, facts: &Facts, at: usize, signal: Signal) -> bool {
        let jobs = &mut self.migrations;
        let job = &mut jobs.active[at];
        match (job.state, signal) {
            (State::WaitingForAck, Signal::Ack) => job.enter(facts, State::Receiving),
            (_, Signal::Ack) => {}
            (State::Receiving, Signal::SnapshotEof) => {
                jobs.advance(facts, at, State::PersistingSnapshot, Step::Persist { fsync: true });
            }
            (State::WaitingForPaused, Signal::Paused) => {
                jobs.advance(facts, at, State::PersistingWrites, Step::Persist { fsync: false });
            }
            // Keep the time of the request, because the deadline for the claim depends on it.
            (State::FailoverRequested, Signal::FailoverGranted) => job.state = State::FailoverGranted,
            _ => return false,
        }
        true
    }

    pub(super) fn poll_import(&mut self, facts: &Facts, at: usize, progress: Progress) {
        let Job { state, since, other, .. } = self.migrations.active[at];
        // A new epoch needs a round trip and an fsync. Take it early, so that it does not prolong the source's pause.
        // Take another one if the source's epoch rises later.
        let outranks_source = match state {
            State::PersistingSnapshot | State::PersistingWrites | State::FailoverGranted => {
                self.try_to_outrank(facts, other)
            }
            _ => false,
        };
        // With `min-replicas-to-ack`, no timeout lets the handover begin before the replicas have the keys.
        let awaits_commit = self.settings.has_ack_group && !(progress.is_persisted && self.can_commit());
        let (jobs, waited) = (&mut self.migrations, facts.now.since(since));
        match state {
            State::Preparing if progress.is_prepared => jobs.advance(facts, at, State::WaitingForAck, Step::Accept),
            State::PersistingSnapshot | State::PersistingWrites if !outranks_source && waited > PERSIST_SNAPSHOT_MS => {
                self.finish_job(facts, at, Outcome::Failed, "Too few voting nodes are reachable to take over");
            }
            State::PersistingSnapshot | State::PersistingWrites if !outranks_source => {}
            State::PersistingSnapshot | State::PersistingWrites if awaits_commit && waited > PERSIST_SNAPSHOT_MS => {
                self.finish_job(facts, at, Outcome::Failed, "Too few replicas have acknowledged the imported keys");
            }
            State::PersistingSnapshot | State::PersistingWrites if awaits_commit => {}
            State::PersistingSnapshot if progress.is_persisted || waited > PERSIST_SNAPSHOT_MS => {
                jobs.advance(facts, at, State::WaitingForPaused, Step::Send(Signal::RequestPause));
                if !progress.is_persisted {
                    self.log(Level::Warning, "The imported keys are on no replica and not on disk yet. Continuing.");
                }
            }
            State::PersistingWrites if progress.is_persisted || waited > PERSIST_WRITES_MS => {
                debug_assert!(progress.is_persisted || !self.settings.has_ack_group);
                jobs.advance(facts, at, State::FailoverRequested, Step::Send(Signal::RequestFailover));
            }
            State::FailoverGranted if jobs.settings.prevent_failover => {}
            State::FailoverRequested | State::FailoverGranted if waited >= CLAIM_MS => {
                self.finish_job(facts, at, Outcome::Failed, "Timed out before the slots could be taken over");
            }
            State::FailoverGranted if outranks_source && !progress.is_frozen => self.claim_slots(facts, at),
            // A source that missed the claim has overridden it a node timeout ago. This node has learned that since,
            // unless it has lost its write lease.
            State::Claimed if waited > 2 * (GRANT_MS + self.settings.node_timeout) => {
                self.finish_job(facts, at, Outcome::Success, "");
            }
            State::Claimed => self.ping_other_node(facts, at),
            _ => {}
        }
    }

    fn claim_slots(&mut self, facts: &Facts, at: usize) {
        let Job { name, slots, state, since, .. } = self.migrations.active[at].clone();
        debug_assert!(state == State::FailoverGranted && facts.now.since(since) < CLAIM_MS);
        self.set_job_claimed(facts, name);
        self.assign_and_announce(facts, &slots);
    }

    pub(in crate::cluster) fn set_job_claimed(&mut self, facts: &Facts, name: JobName) {
        if let Some(at) = self.migrations.position(name) {
            self.migrations.active[at].enter(facts, State::Claimed);
        }
    }

    /// Makes this master the owner of `slots`, and tells all nodes.
    pub(in crate::cluster) fn assign_and_announce(&mut self, facts: &Facts, slots: &SlotSet) {
        for slot in slots.iter() {
            self.owners.assign(&mut self.nodes, slot, Some(MYSELF));
        }
        // Write nodes.conf before the claim is sent, so that this node still owns the slots if the process is killed.
        self.push_action(Action::SaveConfig { sync: false });
        // Tell the replicas first. One that took over without knowing of the claim would not serve the slots.
        self.broadcast_pong(facts, |node| node.master == Some(MYSELF));
        self.broadcast_pong(facts, |node| node.master != Some(MYSELF));
        self.request_lease(facts);
        self.owners_changed(facts);
        for at in 0..self.migrations.active.len() {
            let job = &mut self.migrations.active[at];
            if job.state == State::Claimed && job.slots.intersects(slots) {
                job.sent_at = facts.now.plus(-PING_INTERVAL_MS);
                self.ping_other_node(facts, at);
            }
        }
    }

    /// Returns true if the sender of `message` has replaced the job's source, which then cannot take the slots back.
    pub(super) fn is_from_successor(&self, job: &Job, message: &Message) -> bool {
        let source = job.other.and_then(|id| self.nodes.find(id)).filter(|source| !self.nodes[*source].owns_slots());
        source.and_then(|source| self.successor_of(source)).is_some_and(|peer| self.nodes[peer].id == message.sender)
    }

    /// Ends the job if the source, or its successor, no longer claims the slots.
    pub(super) fn on_source_message(&mut self, facts: &Facts, at: usize, message: &Message) {
        // A source that has lost its last slot may have become a replica of this node, whose slots it then advertises.
        let is_own_replica = message.master == Some(self.nodes.me().id);
        let slots = &self.migrations.active[at].slots;
        if (is_own_replica || !message.slots.intersects(slots)) && self.sole_owner(slots) == Ok(MYSELF) {
            self.finish_job(facts, at, Outcome::Success, "");
        }
    }

    /// Updates the list of imports that this node's master runs, according to the replication stream or a loaded file.
    pub fn follow_imports(&mut self, facts: &Facts, imports: &[(JobName, SlotSet)]) {
        let is_gone = |job: &Job| job.state == State::OnMaster && imports.iter().all(|(name, _)| *name != job.name);
        while let Some(at) = self.migrations.active.iter().position(is_gone) {
            self.finish_job(facts, at, Outcome::Failed, "Full resynchronization occurred");
        }
        for (name, slots) in imports {
            if self.migrations.position(*name).is_none() {
                self.migrations.finished.retain(|job| job.name != *name);
                self.add_job(Job::new(facts, *name, None, slots.clone(), State::OnMaster));
            }
        }
    }

    /// Records the outcome of an import that this node's master, or its former master, ran.
    pub fn finish_followed_import(&mut self, facts: &Facts, name: JobName, outcome: Outcome, message: &str) {
        let jobs = &self.migrations;
        if let Some(at) = jobs.position(name).filter(|at| jobs.active[*at].state == State::OnMaster) {
            if outcome == Outcome::Success {
                self.migrations.lost_by_master.subtract(&self.migrations.active[at].slots);
            }
            self.finish_job(facts, at, outcome, message);
        }
    }
}
