//! Elections under a voter configuration.
//!
//! The candidate is a replica that replaces its master, or a master that needs a new epoch to regain its lease. Such
//! a master collects its votes here under the standard quorum too; see `open_votes`.
//!
//! Invariants: a voter votes at most once per epoch, and persists the vote before sending it. Unless the request is
//! forced, a voter does not vote on slots that another node may still write under that voter's grant.
//!
//! Counterpart in C Redis: `clusterHandleSlaveFailover`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_base::slots::SlotSet;

use super::{Grant, Rule};
use crate::cluster::NodeId;
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::election::FORCED_VOTE_GAP_MS;
use crate::cluster::epoch::{Ballot, RequestStatus};
use crate::cluster::nodes::{MYSELF, Node, Peer};
use crate::cluster::storage::Answer;
use crate::cluster::wire::{Body, LeaseHeader, Message};

/// How long a candidate without a quorum repeats its request in one epoch, plus random jitter.
const EPOCH_MS: i64 = 200;
const EPOCH_RANDOM_MS: u64 = 200;
/// The maximum number of times that a candidate doubles that time after failed attempts.
const DOUBLINGS: u32 = 3;
/// How long a replica delays its election for each replica of the same master that has more data. Voters do not vote
/// until the write lease that they last granted to the old master has expired. They may have granted it up to one ping
/// interval after the replicas last reached the master. The delay must exceed that interval, or the replica with more
/// data would lose its head start.
const DELAY_PER_RANK_MS: i64 = 1_000;

/// How long a replica waits after it has become eligible. It may just have synchronized with a restarted master, whose
/// bus link is not up yet.
const ELIGIBLE_DELAY_MS: i64 = 500;

/// The state of this node as a candidate in an election for its shard's slots.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    starts_at: Option<Millis>,
    ballot: Option<Ballot>,
    ballot_ends: Option<Millis>,
    /// The number of epochs in which this node has requested votes in the current election.
    attempts: u32,
    /// This master requested votes while holding a write lease. No other node can write to its slots during the lease,
    /// so the voters may vote without waiting for a lease to expire. Their votes count only while the lease lasts.
    relies_on_lease: bool,
    /// The ballot was opened for a manual failover.
    is_manual: bool,
    /// This replica has granted its master a lease since it opened the ballot.
    pub has_granted_lease: bool,
    /// The epoch of this node's latest vote, if all its votes from the ballot's epoch on were in higher epochs and on
    /// other slots. A promise or any other vote makes `last_vote_epoch` exceed it.
    unrelated_vote_epoch: Option<u64>,
    /// For each vote, the send time of the request that it answered. A reconfirmed master's lease starts then.
    grants: BTreeMap<Peer, Millis>,
    /// When this replica was last found ineligible.
    blocked_at: Option<Millis>,
    logged_blocker: Option<&'static str>,
}

impl Candidate {
    pub fn has_ballot(&self) -> bool {
        self.ballot.is_some()
    }
}

impl Cluster {
    pub(in crate::cluster) fn run_voter_election(&mut self, facts: &Facts) {
        if self.pending_claim.is_some() {
            return;
        }
        let shard = self.shard_master();
        if !self.wants_votes(facts, shard) {
            // Votes that wait for a disk already deny the master its lease, so a manual failover collects them even
            // after its timeout. Its requests are then no longer forced.
            if !(self.voters.candidate.is_manual && self.await_votes(facts, false)) {
                self.reset_candidate();
            }
            return;
        }
        let is_manual = self.manual_failover.can_start_election();
        let blocker = if shard == MYSELF { None } else { self.election_blocker(facts, is_manual) };
        if let Some(blocker) = blocker {
            self.voters.candidate.blocked_at = Some(facts.now);
            if self.voters.candidate.logged_blocker.replace(blocker) != Some(blocker) {
                self.log_blocker(facts, blocker);
            }
            return;
        }
        let limit = self.settings.node_timeout;
        let is_recent = |at: Option<Millis>| at.is_some_and(|at| facts.now.since(at) <= limit);
        // An election that cannot succeed would only interrupt the change that gives the voters the same version.
        let may_vote =
            |node: &Node| is_recent(node.data_received) && node.lease_header.is_some_and(|it| self.has_own_version(it));
        if self.is_awaiting_voter_config()
            || shard != MYSELF && !is_manual && self.would_lose_group_election()
            || !is_manual && self.voters.candidate.blocked_at.is_some_and(|at| facts.now.since(at) < ELIGIBLE_DELAY_MS)
            || !self.is_majority(|peer| self.is_valid_voter(peer) && (peer == MYSELF || may_vote(&self.nodes[peer])))
        {
            return;
        }
        // The delay by rank begins after this fsync, or a slow disk would cancel the head start of the best replica.
        if !self.reserve_epochs(facts) {
            return;
        }
        let starts_at = match self.voters.candidate.starts_at {
            Some(starts_at) => starts_at,
            None => {
                let rank = if shard == MYSELF || is_manual { 0 } else { self.rank(facts, shard) };
                let starts_at = facts.now.plus(rank as i64 * (DELAY_PER_RANK_MS + self.grant_expiry_ms() - limit));
                self.voters.candidate.starts_at = Some(starts_at);
                starts_at
            }
        };
        if facts.now >= starts_at {
            self.request_votes_from_voters(facts, is_manual);
        }
    }

    pub(in crate::cluster) fn reset_candidate(&mut self) {
        self.voters.candidate = Candidate::default();
        self.release_epochs();
    }

    /// Returns true if this replica should replace its master, or if this master must win an election in a new epoch to
    /// get its write lease back.
    fn wants_votes(&self, facts: &Facts, shard: Peer) -> bool {
        let limit = self.settings.node_timeout;
        let is_late = |at: Millis| facts.now.since(at) > limit;
        if shard == MYSELF && self.has_released_lease() {
            return false;
        }
        if shard == MYSELF && self.nodes.me().owns_slots() && !self.is_bus_suspended(facts) && self.is_outvoted(facts) {
            return !self.supports_other(facts, 2 * FORCED_VOTE_GAP_MS);
        }
        if self.nodes[shard].slots == 0 || !is_late(self.stall_detector.started) || self.is_bus_suspended(facts) {
            return self.nodes[shard].slots > 0 && self.manual_failover.can_start_election();
        }
        if shard == MYSELF {
            // As a last resort, this master starts an election if its write lease expired long ago. Voters refuse the
            // lease while another master claims one of its slots in the same epoch. If neither master has a lease, only
            // an election gives one a higher epoch. Starting sooner would only delay the renewal if the disk is slow.
            let expired_at = self.state.writable_until.unwrap_or(self.stall_detector.started);
            return facts.now.since(expired_at) > 3 * limit;
        }
        // The master must also be unresponsive now. An old last PONG does not prove a failure, because a newly promoted
        // master was pinged rarely while it was a replica. A stall of this node can make the master count as
        // responsive, so an election that has begun ends only with a PONG.
        let is_still_waiting = |began: Millis| self.nodes[shard].ping_sent.is_some_and(|at| at <= began);
        let is_silent = self.reserved_epochs.is_some_and(|reserved| is_still_waiting(reserved.since))
            || !self.is_responsive(facts, shard);
        let has_timed_out = self.nodes[shard].acked_ping_sent.is_none_or(is_late) && is_silent;
        self.manual_failover.can_start_election()
            || has_timed_out && !self.supports_other(facts, self.grant_expiry_ms())
    }

    /// Returns true if this node has voted within the last `ms` milliseconds for another node of its shard. This node
    /// must then not stand for election, because the two nodes might each get the other's vote and neither would have
    /// its own.
    fn supports_other(&self, facts: &Facts, ms: i64) -> bool {
        let (own, slots) = (self.nodes.me().id, self.owners.slots_of(self.shard_master()));
        let is_for_other = |(at, voted_for): (Millis, NodeId)| voted_for != own && facts.now.since(at) <= ms;
        self.voters.voted.iter().any(|voted| voted.last.is_some_and(is_for_other) && voted.slots.intersects(&slots))
    }

    /// Returns true if a voter has voted on this master's slots in an election that had no winner. That voter refuses
    /// this master a write lease until the master has won an election in a newer epoch.
    fn is_outvoted(&self, facts: &Facts) -> bool {
        let refuses = |peer: Peer| match peer {
            MYSELF => {
                self.has_voted_to_replace(facts, MYSELF, self.nodes.me().config_epoch, &self.owners.slots_of(MYSELF))
            }
            _ => self.nodes[peer].needs_new_epoch && self.is_responsive(facts, peer),
        };
        self.voters.config.all().filter_map(|voter| self.peer_of(voter)).any(refuses)
    }

    pub(in crate::cluster) fn request_votes_from_voters(&mut self, facts: &Facts, is_manual: bool) {
        let is_over = self.voters.candidate.ballot_ends.is_none_or(|at| facts.now >= at);
        if is_over && self.await_votes(facts, is_manual) {
            return;
        }
        if is_over || self.current_ballot().is_none() {
            self.begin_attempt(facts, is_manual);
        }
        self.repeat_request(facts, is_manual);
    }

    /// Continues the current ballot and returns true, unless no further vote is expected.
    fn await_votes(&mut self, facts: &Facts, is_manual: bool) -> bool {
        let Some(ballot) = self.current_ballot() else { return false };
        match self.request_status(facts, ballot.requested_at) {
            RequestStatus::Unknown => self.count_votes(facts),
            RequestStatus::AwaitsDisk => self.repeat_request(facts, is_manual),
            RequestStatus::Finished => return false,
        }
        true
    }

    fn repeat_request(&mut self, facts: &Facts, is_manual: bool) {
        let Some(ballot) = &mut self.voters.candidate.ballot else { return };
        ballot.requested_at = facts.now;
        let epoch = ballot.epoch;
        self.send_vote_request(facts, epoch, is_manual || self.voters.candidate.relies_on_lease);
        self.count_votes(facts);
    }

    /// Opens the ballot of the next election attempt.
    fn begin_attempt(&mut self, facts: &Facts, is_manual: bool) {
        let ballot = self.open_ballot(facts, 1);
        let (epoch, lasts) = (ballot.epoch, EPOCH_MS + self.rng.below(EPOCH_RANDOM_MS) as i64);
        let is_leased = self.nodes.me().owns_slots() && self.may_write(facts.now);
        let candidate = &mut self.voters.candidate;
        candidate.ballot = Some(ballot);
        candidate.ballot_ends = Some(facts.now.plus(lasts << candidate.attempts.min(DOUBLINGS)));
        candidate.attempts += 1;
        candidate.relies_on_lease = is_leased;
        candidate.is_manual = is_manual;
        candidate.has_granted_lease = false;
        candidate.unrelated_vote_epoch = None;
        candidate.grants.clear();
        self.log(Level::Notice, format!("Starting a failover election for epoch {epoch}."));
    }

    /// Returns the ballot of this node's election, unless the voter configuration has changed since it was opened.
    fn current_ballot(&self) -> Option<&Ballot> {
        let ballot = self.voters.candidate.ballot.as_ref();
        ballot.filter(|ballot| self.is_ballot_current(ballot) || self.rule_disabled(Rule::VotesCountForOneConfig))
    }

    /// Handles a failover vote request when an explicit set of voters (a voter configuration) is in force.
    pub(in crate::cluster) fn on_config_vote_request(&mut self, facts: &Facts, candidate: Peer, message: &Message) {
        if self.own_voter_id().is_none() || self.is_bus_suspended(facts) {
            return;
        }
        // A candidate repeats its request until it announces its claim. This node supports no other one for that long.
        for vote in self.voters.voted.iter_mut().filter(|vote| vote.epoch == message.current_epoch) {
            if vote.last.is_some_and(|(_, voted_for)| voted_for == message.sender) {
                vote.last = Some((facts.now, message.sender));
            }
        }
        if self.refuse_incomplete_candidate(facts, candidate, message) {
            return;
        }
        if let Some(reason) = self.config_vote_refusal(facts, candidate, message) {
            let text = format!("Failover auth denied to {}: {reason}", self.nodes[candidate].display_name());
            return self.log(Level::Debug, text);
        }
        let request_time = message.lease_header.map_or(0, |header| header.request_time);
        let is_in_force = |grant: &Grant| {
            facts.now.since(grant.at) <= self.settings.node_timeout && grant.slots.intersects(&message.slots)
        };
        let may_write =
            |(peer, node): (Peer, &Node)| peer != candidate && node.grant_given.as_ref().is_some_and(is_in_force);
        debug_assert!(
            message.is_forced || !self.nodes.iter().any(may_write) || self.rule_disabled(Rule::VoteWaitsForGrants)
        );
        self.vote(facts, candidate, message.current_epoch, &message.slots, request_time);
        let text = format!(
            "Failover auth granted to {} for epoch {}",
            self.nodes[candidate].display_name(),
            message.current_epoch
        );
        self.log(Level::Notice, text);
        let sequence = self.storage.request_sync();
        let lease_from = Some(request_time);
        let vote = Answer { to: message.sender, epoch: message.current_epoch, body: Body::Vote, lease_from };
        self.send_when_durable(facts, sequence, vote);
        // The winner will request a lease, which only a node that has recently answered a ping gets.
        if Cluster::is_linked(&self.nodes[candidate]) && self.nodes[candidate].ping_sent.is_none() {
            self.ping(facts, candidate);
        }
    }

    fn vote(&mut self, facts: &Facts, candidate: Peer, epoch: u64, slots: &SlotSet, request_time: u64) {
        let is_own = candidate == MYSELF && self.has_own_vote_left();
        debug_assert!(epoch > self.last_vote_epoch || is_own || self.rule_disabled(Rule::OneVoteInAnEpoch));
        let is_unrelated = self.has_own_vote_left()
            && self.current_ballot().is_some_and(|ballot| epoch > ballot.epoch)
            && !self.owners.slots_of(self.shard_master()).intersects(slots);
        self.voters.candidate.unrelated_vote_epoch = is_unrelated.then_some(epoch);
        self.last_vote_epoch = self.last_vote_epoch.max(epoch);
        let id = self.nodes[candidate].id;
        self.remember_vote(epoch, slots, Some((facts.now, id)));
        // A vote also grants a write lease, which a candidate uses if it is a master already.
        self.nodes[candidate].grant_given = Some(Grant { at: facts.now, request_time, slots: slots.clone() });
    }

    /// Returns true if this candidate has not used up its vote in the epoch of its ballot. A later election of another
    /// shard does not use it up, or two candidates that need each other's votes could fail forever on slow disks.
    fn has_own_vote_left(&self) -> bool {
        let Some(ballot) = self.current_ballot() else { return false };
        ballot.epoch > self.last_vote_epoch
            || self.voters.candidate.unrelated_vote_epoch == Some(self.last_vote_epoch)
                && ballot.epoch > self.last_vote_epoch_for(&self.owners.slots_of(self.shard_master()))
    }

    fn has_own_version(&self, header: LeaseHeader) -> bool {
        header.config_version == self.voters.config.version || self.rule_disabled(Rule::VoteForSameConfig)
    }

    fn config_vote_refusal(&self, facts: &Facts, candidate: Peer, message: &Message) -> Option<&'static str> {
        if self.is_awaiting_voter_config() || !message.lease_header.is_some_and(|it| self.has_own_version(it)) {
            return Some("the candidate and this node do not have the same voter set yet");
        }
        let slots = &message.slots;
        let is_newer = |owner: Peer| owner != candidate && self.epoch_to_exceed(owner) > message.config_epoch;
        if slots.iter().any(|slot| self.owners.of(slot).is_some_and(is_newer))
            && !self.rule_disabled(Rule::VoteForNewestOwner)
        {
            return Some("a slot that the candidate claims has an owner with a higher config epoch");
        }
        // If this node is itself a candidate for the same slots, it votes only for a node with more data.
        let is_candidate = candidate != MYSELF && self.voters.candidate.ballot.is_some();
        if is_candidate && !message.is_forced && self.owners.slots_of(self.shard_master()).intersects(slots) {
            let own = (self.advertised_offset(facts), self.nodes.me().id);
            if (message.offset, message.sender) < own {
                return Some("this node has more recent data than the candidate");
            }
        }
        if !message.is_forced && self.is_behind_paused_master(facts, candidate, message.offset) {
            return Some("the candidate lacks writes of its master, which has only paused");
        }
        let id = self.nodes[candidate].id;
        self.epoch_refusal(message.current_epoch).or_else(|| self.must_wait(facts, id, slots, message.is_forced))
    }

    /// A master that has paused for a manual failover or a restart check holds no write lease, so no grant protects it
    /// from a replica that considers it failed.
    fn is_behind_paused_master(&self, facts: &Facts, candidate: Peer, offset: u64) -> bool {
        let Some(master) = self.nodes[candidate].master else { return false };
        let has_paused = self.nodes[master].paused_at.is_some_and(|at| facts.now.since(at) <= self.grant_expiry_ms());
        has_paused && offset < if master == MYSELF { self.advertised_offset(facts) } else { self.nodes[master].offset }
    }

    pub(super) fn epoch_refusal(&self, epoch: u64) -> Option<&'static str> {
        if epoch < self.current_epoch {
            return Some("its epoch is stale");
        }
        self.second_vote_refusal(epoch)
    }

    fn second_vote_refusal(&self, epoch: u64) -> Option<&'static str> {
        let has_voted = epoch <= self.last_vote_epoch && !self.rule_disabled(Rule::OneVoteInAnEpoch);
        has_voted.then_some("already voted for this epoch")
    }

    /// Returns true if the voter configuration changed so recently that a write lease granted by the previous voters
    /// may still be valid.
    pub(in crate::cluster) fn config_changed_recently(&self, facts: &Facts) -> bool {
        let is_fresh = |at: Millis| facts.now.since(at) <= self.grant_expiry_ms();
        self.voters.stored_at.is_some_and(is_fresh) && !self.rule_disabled(Rule::VoteWaitsAfterConfigChange)
    }

    /// Returns the reason why this node must not vote on these slots yet, if another node may still be allowed to write
    /// to them. A forced vote request (manual failover) does not wait for write leases to expire.
    fn must_wait(&self, facts: &Facts, candidate: NodeId, slots: &SlotSet, is_forced: bool) -> Option<&'static str> {
        let limit = if is_forced { FORCED_VOTE_GAP_MS } else { self.grant_expiry_ms() };
        let is_fresh = |at: Millis| facts.now.since(at) <= limit;
        let has_won = |id: NodeId| self.nodes.find(id).is_some_and(|peer| self.owners.slots_of(peer).intersects(slots));
        let is_other = |(at, voted_for): (Millis, NodeId)| {
            voted_for != candidate && is_fresh(at) && !(is_forced && has_won(voted_for))
        };
        if self.voters.voted.iter().any(|voted| voted.last.is_some_and(is_other) && voted.slots.intersects(slots)) {
            return Some("recently voted for another failover of this master");
        }
        if is_forced {
            return None;
        }
        if is_fresh(self.stall_detector.started) && !self.rule_disabled(Rule::VoteWaitsAfterStart) {
            return Some("this node has just started");
        }
        if self.config_changed_recently(facts) {
            return Some("the voter set has just changed");
        }
        let counts = !self.rule_disabled(Rule::VoteWaitsForGrants);
        let may_write = |grant: &Grant| is_fresh(grant.at) && grant.slots.intersects(slots) && counts;
        let mut others = self.nodes.iter().filter(|(_, node)| node.id != candidate);
        if others.any(|(_, node)| node.grant_given.as_ref().is_some_and(may_write)) {
            return Some("this node recently answered the candidate's master, which may still accept writes");
        }
        let is_own = self.nodes.me().id != candidate && self.owners.slots_of(MYSELF).intersects(slots);
        let may_write = self.may_write(facts.now) && !self.rule_disabled(Rule::VoteWaitsForOwnLease);
        (is_own && may_write).then_some("this node still holds a lease for these slots")
    }

    pub(in crate::cluster) fn on_config_vote(&mut self, facts: &Facts, by: Peer, message: &Message) {
        let Some(header) = message.lease_header else { return };
        let request_time = Millis(header.request_time as i64);
        // Count a vote only if it also grants a write lease and answers a request of the current epoch. This excludes
        // the vote of a node that lacks the voter configuration and votes as a Redis master would.
        let Some(ballot) = &mut self.voters.candidate.ballot else { return };
        if header.is_granted && request_time >= ballot.opened_at && message.current_epoch == ballot.epoch {
            ballot.consents.insert(by);
            self.nodes[by].lease_header = Some(header);
            self.voters.candidate.grants.insert(by, request_time);
            self.count_votes(facts);
        }
    }

    /// Completes the election if there is a quorum. This node casts its own vote last, under the same rules as any
    /// voter.
    fn count_votes(&mut self, facts: &Facts) {
        let Some(ballot) = self.current_ballot().filter(|_| self.pending_claim.is_none()) else { return };
        let (epoch, shard) = (ballot.epoch, self.shard_master());
        let relies_on_lease = self.voters.candidate.relies_on_lease;
        let has_lost_lease = relies_on_lease && !self.may_write(facts.now);
        if has_lost_lease || !self.has_consent(ballot, |peer| peer == MYSELF) {
            return;
        }
        // This replica may have learned only after its request that it lacks data.
        if !self.voters.candidate.is_manual
            && !self.manual_failover.can_start_election()
            && self.missing_data(facts).is_some()
        {
            return;
        }
        if !self.has_voter_config() && !self.excludes_rivals(|peer| ballot.consents.contains(&peer)) {
            return;
        }
        let slots = self.owners.slots_of(shard);
        if self.own_voter_id().is_some() {
            let own = self.nodes.me().id;
            // Another candidate may have raised the epoch while the votes waited for a disk. That matters only after a
            // lease grant, which the master may have counted as consent to a higher config epoch.
            let refusal = match self.voters.candidate.has_granted_lease {
                true => self.epoch_refusal(epoch),
                false => self.second_vote_refusal(epoch).filter(|_| !self.has_own_vote_left()),
            };
            let refusal = refusal.or_else(|| {
                self.must_wait(facts, own, &slots, relies_on_lease || self.manual_failover.can_start_election())
            });
            match refusal {
                Some(_) if !self.has_consent(ballot, |_| false) => return,
                Some(_) => {}
                None => self.vote(facts, MYSELF, epoch, &slots, facts.now.0 as u64),
            }
        }
        if shard == MYSELF {
            self.log(Level::Notice, format!("The voters agreed in epoch {epoch} that this master keeps its slots."));
            self.claim_epoch(facts, epoch, true);
        } else {
            self.log(Level::Notice, "Failover election won: I'm the new master.");
            self.promote(facts, epoch);
        }
    }

    /// Ends the election that this replica has won. Its lease must come from voters that know its claim. If it were cut
    /// off now, the old master would otherwise be reconfirmed and erase this node's writes.
    pub(in crate::cluster) fn discard_grants(&mut self) {
        self.use_votes_as_grants();
        if !self.rule_disabled(Rule::WinnerRequestsLease) {
            self.nodes.iter_mut().for_each(|(_, node)| node.grant_received = None);
        }
    }

    /// Ends the election that this node has won, and starts its write lease from the votes.
    pub(in crate::cluster) fn use_votes_as_grants(&mut self) {
        let is_current = self.current_ballot().is_some_and(|ballot| Some(ballot.opened_at) > self.voters.released_at);
        let grants = std::mem::take(&mut self.voters.candidate).grants;
        for (peer, node) in self.nodes.iter_mut() {
            node.grant_received = grants.get(&peer).copied().filter(|_| is_current).or(node.grant_received);
            node.needs_new_epoch = false;
        }
    }
}
