//! Failover elections under the standard quorum of Redis: a replica of a failed master requests votes from
//! the masters.
//!
//! A request is repeated with the same epoch, because a master that has not yet learned of the failure does not vote.
//!
//! Invariants: a master votes at most once per epoch, and persists the vote before sending it. In an automatic failover
//! among Redstart nodes, it does not vote within a node timeout of its last answer to the old master's pings, and then
//! stops answering them. Since any two majorities intersect, the old master's lease has ended before the election does.
//!
//! Counterpart in C Redis: `clusterHandleSlaveFailover`, `clusterSendFailoverAuthIfNeeded`.

use redstart_base::millis::Millis;

use super::core::{Action, Cluster, Facts, Level, To};
use super::epoch::{Ballot, RequestStatus};
use super::nodes::{MYSELF, Node, Peer};
use super::storage::Answer;
use super::wire::{Body, Message};

/// The delay between learning that the master has failed and the first vote request. It lets the FAIL message reach the
/// other masters, and lets replicas with more data start first.
const DELAY_MS: i64 = 50;
const DELAY_RANDOM_MS: u64 = 100;
const DELAY_PER_RANK_MS: i64 = 300;
/// The interval between vote requests with the same epoch.
const REPEAT_MS: i64 = 100;
/// How long a candidate without a majority waits before it moves to a new epoch.
const EPOCH_MS: i64 = 500;
/// The minimum election timeout. An election times out after this or after two node timeouts, whichever is longer.
const ELECTION_TIMEOUT_MIN_MS: i64 = 2_000;

/// After a node has voted for one replica, it refuses for this long to vote in a manual failover by another replica of
/// the same master. The first replica may be about to win.
pub(super) const FORCED_VOTE_GAP_MS: i64 = 500;

/// The state of this replica's failover election.
#[derive(Debug, Default)]
pub struct Election {
    /// When the first vote request is, or was, sent.
    starts_at: Option<Millis>,
    /// The number of other replicas of the same master that have more data than this one.
    rank: usize,
    ballot: Option<Ballot>,
    /// The lowest epoch whose votes count.
    first_epoch: u64,
    /// When the last vote request was sent, if any.
    requested_at: Option<Millis>,
    /// The most recently logged reason why this node cannot start an election.
    logged_blocker: Option<&'static str>,
}

impl Election {
    pub fn has_ballot(&self) -> bool {
        self.ballot.is_some()
    }
}

impl Cluster {
    pub(super) fn end_election(&mut self) {
        self.reset_candidate();
        self.election = Election::default();
    }

    /// Returns the election timeout. Votes are valid for this long, and a master that has voted ignores the failed
    /// master's pings for this long.
    pub(super) fn election_ms(&self) -> i64 {
        ELECTION_TIMEOUT_MIN_MS.max(2 * self.settings.node_timeout)
    }

    /// Starts or continues this node's election, if it has a reason for one.
    pub(super) fn run_election(&mut self, facts: &Facts) {
        if self.has_voter_config() {
            self.run_voter_election(facts);
        } else if self.nodes.me().is_master() {
            self.run_reconfirmation(facts);
        } else {
            self.stand_for_election(facts);
        }
    }

    pub(super) fn stand_for_election(&mut self, facts: &Facts) {
        let Some(master) = self.nodes.me().master else { return };
        let is_manual = self.manual_failover.can_start_election();
        if !(self.nodes[master].has_failed() || is_manual) || self.nodes[master].slots == 0 {
            self.end_election();
            return;
        }
        if let Some(blocker) = self.election_blocker(facts, is_manual) {
            if self.election.logged_blocker != Some(blocker) {
                self.log_blocker(facts, blocker);
                self.election.logged_blocker = Some(blocker);
            }
            return;
        }
        if !is_manual && self.would_lose_group_election() || !self.reserve_epochs(facts) {
            return;
        }
        match self.election.starts_at {
            Some(begins) if facts.now.since(begins) <= self.election_ms() => {}
            _ => return self.schedule_election(facts, master, is_manual),
        }
        // Recompute this replica's rank until the first vote request is sent, so that a replica with more data starts
        // its election first even if its replication offset has only just arrived.
        let rank = if is_manual || self.election.requested_at.is_some() { 0 } else { self.rank(facts, master) };
        if rank > self.election.rank {
            let delay = (rank - self.election.rank) as i64 * DELAY_PER_RANK_MS;
            self.election.rank = rank;
            self.election.starts_at = self.election.starts_at.map(|at| at.plus(delay));
            let text = format!("Replica rank updated to #{rank}, added {delay} milliseconds of delay.");
            self.log(Level::Notice, text);
        }
        let is_due = self.election.starts_at.is_some_and(|begins| facts.now >= begins);
        if is_due && self.election.requested_at.is_none_or(|at| facts.now.since(at) >= REPEAT_MS) {
            self.request_votes(facts, is_manual);
        }
    }

    pub(super) fn log_blocker(&mut self, facts: &Facts, blocker: &str) {
        let advice = if facts.is_loading { String::new() } else { format!(" {}", self.promotion_advice(facts)) };
        self.log(Level::Warning, format!("Currently unable to failover: {blocker}{advice}"));
    }

    /// Returns the reason why this replica may not start an election, if any.
    pub(super) fn election_blocker(&self, facts: &Facts, is_manual: bool) -> Option<&'static str> {
        if is_manual {
            return None;
        }
        if self.settings.no_failover {
            return Some("cluster-replica-no-failover is set.");
        }
        if facts.is_loading {
            return Some("This replica is loading its data.");
        }
        // The age of the data does not matter if the group's election finds all acknowledged writes in it.
        if self.needs_group_election() {
            return self.group_election_blocker();
        }
        if let Some(reason) = self.missing_data(facts) {
            return Some(reason);
        }
        let (factor, timeout) = (self.settings.validity_factor, self.settings.node_timeout);
        // With `cluster-replica-validity-factor 0`, Redis promotes even an empty replica. Redstart does that only if the
        // masters vote, as in Redis, and none of them knows that the master had keys.
        let is_any_age_accepted =
            factor == 0 && if facts.has_keys { !self.data.is_foreign } else { !self.has_voter_config() };
        let age = match facts.data_age {
            Some(age) if !self.data.is_foreign => age,
            _ if is_any_age_accepted => 0,
            // Data loaded from this replica's own files may be arbitrarily far behind the master, however recent the
            // files are.
            _ => return Some("This replica has not synchronized with its master since it started or changed masters."),
        };
        // One node timeout is subtracted from the data age, because detecting the master's failure takes that long.
        let limit = self.settings.replica_ping_ms.saturating_add(timeout.saturating_mul(factor));
        (factor > 0 && age - timeout.min(age) > limit)
            .then_some("The link to the master has been down for longer than 'cluster-replica-validity-factor' allows.")
    }

    /// Returns true for a replica that would stand for election if its master failed.
    pub(super) fn is_eligible(&self, facts: &Facts) -> bool {
        self.nodes.me().master.is_some() && self.election_blocker(facts, false).is_none()
    }

    fn schedule_election(&mut self, facts: &Facts, master: Peer, is_manual: bool) {
        let rank = self.rank(facts, master);
        let random = self.rng.below(DELAY_RANDOM_MS) as i64;
        let delay = if is_manual { 0 } else { DELAY_MS + random + rank as i64 * DELAY_PER_RANK_MS };
        self.election = Election { starts_at: Some(facts.now.plus(delay)), rank, ..Election::default() };
        let text =
            format!("Start of election delayed for {delay} milliseconds (rank #{rank}, offset {}).", facts.offset);
        self.log(Level::Notice, text);
        // Send this node's replication offset to the master's other replicas, which compute their election rank from
        // it.
        self.broadcast_pong(facts, move |node| node.master == Some(master));
        if is_manual {
            self.request_votes(facts, true);
        }
    }

    /// Returns this replica's election rank: the number of other eligible replicas of `master` that have more data. The
    /// node id breaks ties, so that the votes are not split.
    pub(super) fn rank(&self, facts: &Facts, master: Peer) -> usize {
        let is_better = |(peer, node): &(Peer, &Node)| {
            *peer != MYSELF
                && (node.offset, node.id) > (self.advertised_offset(facts), self.nodes.me().id)
                && self.is_candidate(facts, *peer, node)
        };
        self.nodes.replicas_of(master).filter(is_better).count()
    }

    fn request_votes(&mut self, facts: &Facts, is_manual: bool) {
        let Some(is_open) = self.is_ballot_open(facts) else { return };
        if !is_open {
            let mut ballot = self.open_ballot(facts, 1);
            // Earlier votes may remain valid, because a master does not vote for two replicas within a short time.
            match self.election.ballot.take().filter(|_| !self.needs_votes_of_one_epoch()) {
                Some(earlier) => ballot.consents = earlier.consents,
                None => self.election.first_epoch = ballot.epoch,
            }
            self.log(Level::Notice, format!("Starting a failover election for epoch {}.", ballot.epoch));
            self.election.ballot = Some(ballot);
        }
        self.election.requested_at = Some(facts.now);
        if let Some(ballot) = &self.election.ballot {
            self.send_vote_request(facts, ballot.epoch, is_manual);
        }
    }

    /// Returns false if this replica must retry in a new epoch, and `None` while that is unknown. Each master votes
    /// once per epoch, and another shard's election may have used this one. The masters also refuse an overtaken epoch.
    fn is_ballot_open(&mut self, facts: &Facts) -> Option<bool> {
        let Some((ballot, requested_at)) = self.election.ballot.as_ref().zip(self.election.requested_at) else {
            return Some(false);
        };
        let is_overtaken = ballot.epoch != self.current_epoch;
        if !is_overtaken && facts.now.since(ballot.opened_at) < EPOCH_MS {
            return Some(true);
        }
        if is_overtaken && !self.needs_votes_of_one_epoch() {
            return Some(false);
        }
        match self.request_status(facts, requested_at) {
            RequestStatus::Unknown => None,
            // If candidates on slow disks discarded their votes whenever they overtook each other, none would win.
            RequestStatus::AwaitsDisk => Some(!is_overtaken || !self.has_idle_majority(requested_at)),
            RequestStatus::Finished => Some(false),
        }
    }

    pub(super) fn send_vote_request(&mut self, facts: &Facts, epoch: u64, is_forced: bool) {
        if self.is_bus_suspended(facts) {
            return;
        }
        let peers = self.linked_peers(|node| node.is_master() || self.voters.config.has(node.id));
        let mut request = self.message(facts, Body::VoteRequest);
        request.current_epoch = epoch;
        request.is_forced = is_forced;
        self.push_action(Action::Send(To::Peers(peers), request));
    }

    pub(super) fn on_vote(&mut self, facts: &Facts, by: Peer, message: &Message) {
        let is_requested = message.current_epoch >= self.election.first_epoch;
        // Ignore a vote that arrives after the election timeout, because the old master may have recovered.
        let is_open = self.election.starts_at.is_some_and(|at| facts.now.since(at) <= self.election_ms());
        if !is_requested || !is_open || self.manual_failover.has_timed_out(facts.now) || !self.nodes[by].owns_slots() {
            return;
        }
        // This replica may have learned only after its request that it lacks data.
        if !self.manual_failover.can_start_election() && self.missing_data(facts).is_some() {
            return;
        }
        let Some(ballot) = &mut self.election.ballot else { return };
        ballot.consents.insert(by);
        let epoch = ballot.epoch;
        if self.election.ballot.as_ref().is_some_and(|ballot| self.has_consent(ballot, |_| false)) {
            self.log(Level::Notice, "Failover election won: I'm the new master.");
            self.promote(facts, epoch);
        }
    }

    /// Handles a vote request when the masters with slots vote, as in Redis.
    pub(super) fn on_vote_request(&mut self, facts: &Facts, candidate: Peer, message: &Message) {
        if !self.nodes.me().owns_slots() || self.is_bus_suspended(facts) || self.is_awaiting_voter_config() {
            return;
        }
        if self.refuse_incomplete_candidate(facts, candidate, message) {
            return;
        }
        if let Some(reason) = self.vote_refusal(facts, candidate, message) {
            let text = format!("Failover auth denied to {}: {reason}", self.nodes[candidate].display_name());
            self.log(Level::Debug, text);
            return;
        }
        debug_assert_ne!(self.last_vote_epoch, self.current_epoch, "a master votes once per epoch");
        self.last_vote_epoch = self.current_epoch;
        if let Some(master) = self.nodes[candidate].master {
            let is_old = |at: Millis| facts.now.since(at) > self.settings.node_timeout;
            debug_assert!(
                message.is_forced
                    || self.nodes[master].answered_at.is_none_or(is_old)
                    || self.has_mixed_election(master)
            );
            // A repeated vote does not extend the wait of other replicas, or one that cannot win would block them.
            if !self.has_voted_recently(facts, master, message) {
                self.nodes[master].voted_at = Some(facts.now);
                self.nodes[master].failover_vote = (!message.is_forced).then_some((facts.now, candidate));
            }
        }
        self.open_vote(candidate, message);
        let sequence = self.storage.request_sync();
        let text = format!(
            "Failover auth granted to {} for epoch {}",
            self.nodes[candidate].display_name(),
            self.current_epoch
        );
        self.log(Level::Notice, text);
        // A master counts only a vote that echoes the time of its request.
        let lease_from = message.lease_header.filter(|_| message.master.is_none()).map(|header| header.request_time);
        let vote = Answer { to: message.sender, epoch: self.current_epoch, body: Body::Vote, lease_from };
        self.send_when_durable(facts, sequence, vote);
    }

    fn vote_refusal(&self, facts: &Facts, candidate: Peer, message: &Message) -> Option<&'static str> {
        if message.current_epoch < self.current_epoch {
            return Some("its epoch is stale");
        }
        // A PONG or vote from this node lets a master write for one node timeout, and their times are not persisted.
        // After a restart, do not vote until that much time has passed.
        if !message.is_forced && facts.now.since(self.stall_detector.started) <= self.settings.node_timeout {
            return Some("this node has just started");
        }
        if !message.is_forced && self.config_changed_recently(facts) {
            return Some("the cluster has only just switched from a voter set to voting by masters");
        }
        if self.last_vote_epoch == self.current_epoch {
            return Some("already voted for this epoch");
        }
        if self.nodes[candidate].owns_slots() && message.master.is_none() {
            return self
                .reconfirmation_refusal(facts, candidate, message)
                .or_else(|| self.claim_refusal(candidate, message));
        }
        let Some(master) = self.nodes[candidate].master.filter(|_| !self.nodes[candidate].is_master()) else {
            return Some("it is a master, or this node does not know which master it replicates");
        };
        if !self.nodes[master].has_failed() && !message.is_forced {
            return Some("its master is up");
        }
        let is_fresh = |at: Millis| facts.now.since(at) <= self.settings.node_timeout;
        if !message.is_forced
            && self.nodes[master].answered_at.is_some_and(is_fresh)
            && !self.has_mixed_election(master)
        {
            return Some("this node recently answered the candidate's master, which may still accept writes");
        }
        if self.has_voted_recently(facts, master, message) && !self.may_repeat_vote(master, message) {
            return Some("recently voted for another failover of this master");
        }
        self.claim_refusal(candidate, message)
    }

    fn has_voted_recently(&self, facts: &Facts, master: Peer, request: &Message) -> bool {
        let limit = if request.is_forced { FORCED_VOTE_GAP_MS } else { 2 * self.settings.node_timeout };
        self.nodes[master].voted_at.is_some_and(|at| facts.now.since(at) < limit)
    }

    fn claim_refusal(&self, candidate: Peer, message: &Message) -> Option<&'static str> {
        let is_newer = |owner: Peer| owner != candidate && self.nodes[owner].config_epoch > message.config_epoch;
        let is_stale = message.slots.iter().any(|slot| self.owners.of(slot).is_some_and(is_newer));
        is_stale.then_some("a slot that the candidate claims has an owner with a higher config epoch")
    }
}
