//! CLUSTER FAILOVER: a replica takes over from a running master without losing writes.
//!
//! The replica makes its epoch durable, asks its master to pause writes, waits until it has caught up, and starts an
//! election. A replica whose disk hangs therefore does not disturb its master.
//!
//! Invariants: an attempt times out five seconds after that fsync. A master's pause ends at most ten seconds after the
//! replica's request, and the master then writes only under a new lease.
//!
//! Counterpart in C Redis: `clusterHandleManualFailover`, `resetManualFailover`.
//!
//! ```text
//! replica  ManualFailover ──>          waits for offset N ─> VoteRequest (forced) ─> takes over
//! master            pauses writes ─> Ping (paused, offset N)                      ─> becomes a replica
//! ```

use redstart_base::millis::Millis;

use super::core::{Action, Cluster, Facts, Level, To};
use super::election::FORCED_VOTE_GAP_MS;
use super::nodes::{MYSELF, Peer};
use super::restart_check::REQUEST_MS;
use super::wire::{Body, Message};

/// How long a manual failover may take.
pub const TIMEOUT_MS: i64 = 5_000;
/// How long a replica may have been unresponsive and still take over from an exiting master. A request that is read
/// later may find that master running again, with new writes. Replicas send an ACK every second.
pub const MAX_SILENCE_MS: i64 = 2_000;
/// How long a replica waits for the answer of a master that should have exited. The unit is ticks, so that a stall of
/// the replica does not count as silence of the master.
const PROBE_TICKS: u8 = 5;

/// The option of CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverMode {
    /// No option: coordinate with the master.
    Default,
    /// FORCE: hold an election without coordinating with the master, which may be unreachable.
    Force,
    /// TAKEOVER: take over without an election.
    Takeover,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum ManualFailover {
    #[default]
    None,
    /// This replica waits until the epoch for its election is durable.
    ReservingEpoch { ends: Millis, mode: FailoverMode, master_has_exited: bool },
    /// This replica waits to learn the replication offset at which its master paused writes, and then to reach that
    /// offset.
    CatchingUp { ends: Millis, offset: Option<u64> },
    /// This replica's master has requested a forced failover at its exit, but may have restarted since. The replica
    /// pings it on a new link, and starts the election if that link fails or stays silent for `ticks_left` ticks.
    ProbingMaster { ticks_left: u8 },
    /// This replica may start its election. With `master_has_exited`, it gives up if that master returns.
    Ready { ends: Millis, master_has_exited: bool },
    /// This master will pause writes for the replica `to` once a slot migration's handover has ended.
    Deferred { ends: Millis, to: Peer },
    /// This master has paused writes for the replica `to`.
    Paused { ends: Millis, to: Peer },
}

impl ManualFailover {
    pub(crate) fn can_start_election(&self) -> bool {
        matches!(self, ManualFailover::Ready { .. })
    }

    /// Returns true if this replica has begun a manual failover, but may not request votes yet.
    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self, ManualFailover::ReservingEpoch { .. } | ManualFailover::CatchingUp { .. })
    }

    /// Returns true if this replica was ready for its election but the manual failover has timed out.
    pub(crate) fn has_timed_out(&self, now: Millis) -> bool {
        matches!(self, ManualFailover::Ready { ends, .. } if now >= *ends)
    }

    pub fn is_paused(&self) -> bool {
        matches!(self, ManualFailover::Paused { .. })
    }

    /// Returns the replica that is taking over in a manual failover. The master pings it at every tick with the current
    /// replication offset.
    pub(crate) fn target_replica(&self) -> Option<Peer> {
        if let ManualFailover::Paused { to, .. } = self { Some(*to) } else { None }
    }
}

impl Cluster {
    pub fn fail_over(&mut self, facts: &Facts, mode: FailoverMode) -> Result<(), &'static str> {
        let master = self.nodes.me().master.ok_or(if self.nodes.me().is_master() {
            "You should send CLUSTER FAILOVER to a replica"
        } else {
            "I'm a replica but my master is unknown to me"
        })?;
        let is_away = self.nodes[master].has_failed() || !Cluster::is_linked(&self.nodes[master]);
        if is_away && mode == FailoverMode::Default {
            return Err("Master is down or failed, please use CLUSTER FAILOVER FORCE");
        }
        if mode != FailoverMode::Takeover && self.nodes[master].slots == 0 {
            return Err("The master has no slots, so no election can be held. Use CLUSTER FAILOVER TAKEOVER");
        }
        if mode != FailoverMode::Takeover && !self.may_reach_quorum(facts) {
            return Err("Too few voters are reachable to win an election. Use CLUSTER FAILOVER TAKEOVER");
        }
        self.reset_manual_failover(facts);
        self.end_election();
        match mode {
            FailoverMode::Default => self.log(Level::Notice, "Manual failover user request accepted."),
            FailoverMode::Force => self.log(Level::Notice, "Forced failover user request accepted."),
            FailoverMode::Takeover => {
                self.log(Level::Notice, "Taking over the master (user request).");
                let epoch = self.new_epoch(1);
                self.record_takeover(facts);
                self.set_failover_forced(facts, true);
                self.save_now();
                self.take_over(facts, epoch);
                return Ok(());
            }
        }
        let ends = facts.now.plus(self.sync_limit_ms());
        self.manual_failover = ManualFailover::ReservingEpoch { ends, mode, master_has_exited: false };
        self.reserve_epochs(facts);
        Ok(())
    }

    /// Continues a manual failover whose epoch is durable.
    fn begin_failover(&mut self, facts: &Facts, mode: FailoverMode, master_has_exited: bool) {
        let ends = facts.now.plus(TIMEOUT_MS);
        self.set_failover_forced(facts, mode == FailoverMode::Force && !master_has_exited);
        if mode == FailoverMode::Force {
            self.manual_failover = ManualFailover::Ready { ends, master_has_exited };
            self.run_election(facts);
        } else {
            self.manual_failover = ManualFailover::CatchingUp { ends, offset: None };
            self.send(facts, To::Peers(vec![self.shard_master()]), Body::ManualFailover);
        }
    }

    /// Accepts the forced failover that this replica's master requested just before its exit.
    pub fn replace_exited_master(&mut self, facts: &Facts) -> Result<(), &'static str> {
        if self.stall_detector.has_just_stalled(facts.now, MAX_SILENCE_MS) {
            return Err("This replica has stalled, so the master may have restarted since its request");
        }
        if facts.has_skipped_command {
            return Err("This replica has skipped a command of its master, so its data is incomplete");
        }
        let master = self.nodes.me().master.ok_or("This node is not a replica")?;
        self.end_election();
        self.reconnect(master);
        self.manual_failover = ManualFailover::ProbingMaster { ticks_left: PROBE_TICKS };
        Ok(())
    }

    /// Handles the failure of the outgoing link to `peer`.
    pub(super) fn on_link_lost_during_failover(&mut self, facts: &Facts, peer: Peer) {
        if matches!(self.manual_failover, ManualFailover::ProbingMaster { .. }) && self.nodes.me().master == Some(peer)
        {
            self.force_failover_after_exit(facts);
        }
    }

    /// Cancels the failover after the master's exit if that master answers. It has restarted and accepts writes, which
    /// a forced failover would lose. A new link alone does not show a restart, because a proxy may accept it.
    pub(super) fn on_reply_during_failover(&mut self, facts: &Facts, peer: Peer) {
        let follows_exit = matches!(
            self.manual_failover,
            ManualFailover::ProbingMaster { .. }
                | ManualFailover::ReservingEpoch { master_has_exited: true, .. }
                | ManualFailover::Ready { master_has_exited: true, .. }
        );
        if follows_exit && self.nodes.me().master == Some(peer) {
            self.log(Level::Notice, "The master is running again. Cancelling the failover that it requested at exit.");
            self.reset_manual_failover(facts);
            self.end_election();
        }
    }

    fn force_failover_after_exit(&mut self, facts: &Facts) {
        self.reset_manual_failover(facts);
        if let Err(reason) = self.fail_over(facts, FailoverMode::Force) {
            self.log(Level::Warning, format!("The master has exited, but this replica can't take over: {reason}"));
        }
        if let ManualFailover::ReservingEpoch { master_has_exited, .. } = &mut self.manual_failover {
            *master_has_exited = true;
        }
    }

    /// Starts or prolongs the forced failover that this replica's master has requested, and logs `reason`.
    pub(super) fn take_over_on_request(&mut self, facts: &Facts, reason: &str) {
        if !self.manual_failover.can_start_election() {
            self.log(Level::Warning, reason);
            self.end_election();
        }
        self.manual_failover = ManualFailover::Ready { ends: facts.now.plus(REQUEST_MS), master_has_exited: false };
        if self.nodes.me().master.is_some() && !self.is_bus_suspended(facts) {
            // The election needs an epoch that is on disk, so the fsync begins now.
            self.reserve_epochs(facts);
        }
        self.run_election(facts);
    }

    pub(super) fn on_manual_failover_request(&mut self, facts: &Facts, from: Peer, message: &Message) {
        let is_from_restarted_master =
            self.nodes.me().master == Some(from) && message.lease_header.is_some_and(|header| header.is_released);
        if is_from_restarted_master && self.confirm_restart_request(facts, from) {
            let reason = "The master has restarted with older data. Starting a forced failover.";
            return self.take_over_on_request(facts, reason);
        }
        if !self.nodes.me().is_master() || self.nodes[from].master != Some(MYSELF) {
            return;
        }
        if self.migrations.has_granted() {
            // The replica would accept writes for slots that the target of the migration may own by now.
            self.manual_failover = ManualFailover::Deferred { ends: facts.now.plus(TIMEOUT_MS), to: from };
            return self.log(Level::Notice, "A manual failover request waits until the handover of slots has ended.");
        }
        self.pause_for_replica(facts, from);
    }

    fn pause_for_replica(&mut self, facts: &Facts, from: Peer) {
        self.manual_failover = ManualFailover::Paused { ends: facts.now.plus(TIMEOUT_MS), to: from };
        self.push_action(Action::PauseWrites { until: facts.now.plus(2 * TIMEOUT_MS) });
        self.release_lease(facts);
        // Announce that this master has given up its write lease, so that the voters need not wait for it to expire.
        if self.has_voter_config() {
            for peer in self.linked_peers(|node| self.voters.config.has(node.id)) {
                self.ping(facts, peer);
            }
        }
        let text = format!("Manual failover requested by replica {}.", self.nodes[from].display_name());
        self.log(Level::Notice, text);
        // The replica gets this master's replication offset at the next tick, when it includes all accepted writes.
    }

    /// Records the offset at which this replica's master has paused writes, which that master repeats at every tick. If
    /// this replica's offset is higher, it may refer to the stream from before a restart of the master.
    pub(super) fn record_paused_offset(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        let history = message.lease_header.and_then(|header| header.history);
        let is_same_stream = history.is_some() && history == self.data.history;
        if let ManualFailover::CatchingUp { ends, offset: None } = self.manual_failover
            && message.is_paused
            && (is_same_stream || message.offset >= facts.offset)
            && self.nodes.me().master == Some(sender)
        {
            self.manual_failover = ManualFailover::CatchingUp { ends, offset: Some(message.offset) };
            let text = format!("Received replication offset for paused master manual failover: {}", message.offset);
            self.log(Level::Notice, text);
        }
    }

    pub(super) fn tick_manual_failover(&mut self, facts: &Facts) {
        let state = self.manual_failover;
        if state.is_paused() {
            self.nodes[MYSELF].paused_at = Some(facts.now);
        }
        match state {
            ManualFailover::None => {}
            ManualFailover::ProbingMaster { ticks_left: 0 } => self.force_failover_after_exit(facts),
            ManualFailover::ProbingMaster { ticks_left } => {
                self.manual_failover = ManualFailover::ProbingMaster { ticks_left: ticks_left - 1 };
            }
            ManualFailover::Paused { ends, to }
                if facts.now < ends.plus(TIMEOUT_MS) && self.requests_votes(facts, to) => {}
            ManualFailover::ReservingEpoch { ends, .. }
            | ManualFailover::CatchingUp { ends, .. }
            | ManualFailover::Ready { ends, .. }
            | ManualFailover::Deferred { ends, .. }
            | ManualFailover::Paused { ends, .. }
                if facts.now >= ends =>
            {
                self.log(Level::Warning, "Manual failover timed out.");
                self.reset_manual_failover(facts);
            }
            ManualFailover::ReservingEpoch { mode, master_has_exited, .. } if self.reserve_epochs(facts) => {
                self.begin_failover(facts, mode, master_has_exited);
            }
            ManualFailover::Deferred { to, .. }
                if !self.migrations.has_granted()
                    && self.nodes.get(to).is_some_and(|node| node.master == Some(MYSELF)) =>
            {
                self.pause_for_replica(facts, to);
            }
            // Compare replication offsets only once this replica is in sync. If it started replicating this master a
            // moment ago, its offset still refers to another replication stream.
            ManualFailover::CatchingUp { ends, offset: Some(offset) } if facts.is_in_sync && facts.offset >= offset => {
                self.log(Level::Notice, "All master replication stream processed, manual failover can start.");
                self.manual_failover = ManualFailover::Ready { ends, master_has_exited: false };
            }
            _ => {}
        }
    }

    /// Returns true if `replica` is still repeating its vote request. Slow disks can make it win after the timeout.
    pub(super) fn requests_votes(&self, facts: &Facts, replica: Peer) -> bool {
        let Some(node) = self.nodes.get(replica) else { return false };
        // A manual failover sends unforced requests only while it waits for a disk, so its claim will probably follow.
        let limit = if node.has_unforced_request { TIMEOUT_MS } else { FORCED_VOTE_GAP_MS };
        node.failover_requested_at.is_some_and(|at| facts.now.since(at) <= limit)
    }

    pub(super) fn reset_manual_failover(&mut self, facts: &Facts) {
        if std::mem::take(&mut self.manual_failover).is_paused() {
            self.request_lease(facts);
            self.require_new_lease(facts);
            self.push_action(Action::ResumeWrites);
        }
    }
}
