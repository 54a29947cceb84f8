//! New epochs, and the ballots in which a quorum confirms them.
//!
//! Elections, changes of the voters and slot migrations all open a `Ballot`, send its epoch to the voters, and use
//! that epoch once a quorum has consented. They differ only in the message that carries the consent. Other admin commands
//! and epoch collisions use `new_epoch` without a ballot, as in Redis.
//!
//! Invariants: a node asks for consent only in an epoch that it has opened, and never uses a lower epoch than one in
//! which it has received consent. Only CLUSTER RESET HARD lowers a master's config epoch. The epoch rises without a vote
//! or an admin command only while no replica can be replacing that master.
//!
//! Counterpart in C Redis: `failover_auth_epoch`, `clusterBumpConfigEpochWithoutConsensus`.

use std::collections::BTreeSet;

use redstart_base::millis::Millis;
use redstart_base::slots::SlotSet;

use super::core::{Action, Cluster, Facts};
use super::manual_failover::TIMEOUT_MS;
use super::nodes::{MYSELF, Node, Peer};
use super::storage::Sequence;
use super::voters::{ConfigVersion, Rule};

/// How many epochs a candidate makes durable at once. With an fsync for each attempt, the elections of other shards
/// could overtake a candidate on a slow disk every time.
const RESERVED_EPOCHS: u64 = 50;

/// The epochs that nodes.conf records as used, so that a candidate can request votes in any of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReservedEpochs {
    pub last: u64,
    pub since: Millis,
    pub sequence: Sequence,
}

/// An epoch that this node wants to use, and the nodes that have consented so far.
#[derive(Debug)]
pub(super) struct Ballot {
    pub epoch: u64,
    pub opened_at: Millis,
    /// When this node last asked the voters for their consent.
    pub requested_at: Millis,
    /// Consent counts only under the voter configuration in which the ballot was opened.
    pub config_version: ConfigVersion,
    pub consents: BTreeSet<Peer>,
}

/// What has become of the latest request for consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestStatus {
    /// Too few voters have answered a ping since the request.
    Unknown,
    /// A voter has consented, and waits for its disk. A new epoch would discard that consent.
    AwaitsDisk,
    /// No further consent is expected.
    Finished,
}

impl Node {
    /// Returns true if this voter has answered a ping that was sent after the request.
    fn has_answered_since(&self, requested_at: Millis) -> bool {
        self.echoed_ping_sent.max(self.acked_ping_sent) > Some(requested_at)
    }

    /// Returns true if this voter's consent to the request waits for its disk.
    fn holds_answer_to(&self, requested_at: Millis) -> bool {
        // A node that was rolled back to Redis echoes nothing, so its last echo stays old.
        self.supports_extensions()
            && self.has_answered_since(requested_at)
            && self.echoed_ping_sent.is_some_and(|at| at <= requested_at)
    }
}

impl Cluster {
    pub(super) fn highest_config_epoch(&self) -> u64 {
        self.nodes.iter().map(|(_, node)| node.config_epoch).max().unwrap_or(0)
    }

    pub(super) fn newest_epoch(&self) -> u64 {
        self.current_epoch.max(self.highest_config_epoch())
    }

    /// Raises the current epoch to `step` above every known epoch, and returns it. The caller persists it.
    pub(super) fn new_epoch(&mut self, step: u64) -> u64 {
        self.current_epoch = self.newest_epoch() + step;
        self.current_epoch
    }

    /// Returns true if the epoch of this node's next ballot is durable, and otherwise begins to make it so. A candidate
    /// calls this first, so that a node whose disk hangs does not use up the votes that another replica needs.
    pub(super) fn reserve_epochs(&mut self, facts: &Facts) -> bool {
        let highest = self.newest_epoch();
        let reserved = self.reserved_epochs.filter(|reserved| reserved.last > highest).unwrap_or_else(|| {
            ReservedEpochs { last: highest + RESERVED_EPOCHS, since: facts.now, sequence: self.storage.request_sync() }
        });
        self.reserved_epochs = Some(reserved);
        self.storage.is_durable(reserved.sequence) || self.rule_disabled(Rule::EpochOnDiskFirst)
    }

    /// Gives up the unused epochs. The next election must show again that the disk works.
    ///
    /// A sync that has timed out only interrupts the election. A new reservation would time out on that disk as well.
    pub(super) fn release_epochs(&mut self) {
        let is_needed = self.manual_failover.is_preparing() || self.storage.has_timed_out();
        if !is_needed && self.reserved_epochs.take().is_some() {
            self.save_later();
        }
    }

    /// Returns the current epoch for nodes.conf.
    pub fn epoch_to_store(&self) -> u64 {
        self.current_epoch.max(self.reserved_epochs.map_or(0, |reserved| reserved.last))
    }

    /// Opens a ballot for an epoch that is `step` above every known epoch.
    pub(super) fn open_ballot(&mut self, facts: &Facts, step: u64) -> Ballot {
        self.push_action(Action::SaveConfig { sync: false });
        let epoch = self.new_epoch(step);
        debug_assert!(epoch > self.highest_config_epoch());
        let (now, config_version) = (facts.now, self.voters.config.version);
        Ballot { epoch, opened_at: now, requested_at: now, config_version, consents: BTreeSet::new() }
    }

    /// Returns the status of a request that this node sent at `requested_at`, and pings the voters if it is unknown.
    ///
    /// A voter does not reply to a request that it refuses, but it answers the next ping. That PONG echoes the time of
    /// the ping, or the time of the request while the voter's consent waits for the disk.
    pub(super) fn request_status(&mut self, facts: &Facts, requested_at: Millis) -> RequestStatus {
        let has_answered = |node: &Node| node.has_answered_since(requested_at);
        if self.nodes.iter().any(|(peer, node)| node.holds_answer_to(requested_at) && self.is_voting_member(peer)) {
            return RequestStatus::AwaitsDisk;
        }
        if facts.now.since(requested_at) > self.election_ms()
            || self.is_majority(|peer| peer == MYSELF || has_answered(&self.nodes[peer]))
        {
            return RequestStatus::Finished;
        }
        for peer in self.linked_peers(|node| node.ping_sent.is_none() && !has_answered(node)) {
            if self.is_voting_member(peer) {
                self.ping(facts, peer);
            }
        }
        RequestStatus::Unknown
    }

    /// Returns true if a majority has finished with the request, so that a new ballot need not wait for the others.
    pub(super) fn has_idle_majority(&self, requested_at: Millis) -> bool {
        let is_idle = |node: &Node| node.has_answered_since(requested_at) && !node.holds_answer_to(requested_at);
        self.is_majority(|peer| is_idle(&self.nodes[peer]))
    }

    pub(super) fn is_ballot_current(&self, ballot: &Ballot) -> bool {
        ballot.config_version == self.voters.config.version
    }

    /// Returns true if the nodes that have consented form a quorum together with those that satisfy `is_assumed`.
    pub(super) fn has_consent(&self, ballot: &Ballot, is_assumed: impl Fn(Peer) -> bool) -> bool {
        debug_assert!(ballot.epoch <= self.current_epoch, "the ballot's epoch has not been opened");
        if self.has_voter_config() {
            return self.is_quorum_of(&self.voters.config, &ballot.consents, is_assumed);
        }
        self.is_master_majority(|peer| ballot.consents.contains(&peer) || is_assumed(peer))
    }

    /// Makes `epoch` this master's config epoch, unless it has taken a higher one meanwhile.
    pub(super) fn raise_config_epoch(&mut self, epoch: u64) {
        let me = self.nodes.me_mut();
        me.config_epoch = me.config_epoch.max(epoch);
    }

    /// Returns true if this node may raise its config epoch without an election. A master must not if a replica may be
    /// replacing it, because the new epoch would take the slots back from that replica.
    pub(super) fn may_take_epoch(&self, facts: &Facts) -> bool {
        let me = self.nodes.me();
        let is_outvoted = || self.has_voted_to_replace(facts, MYSELF, me.config_epoch, &self.owners.slots_of(MYSELF));
        let keeps_slots = || self.may_write(facts.now) && !self.has_released_lease() && !is_outvoted();
        me.is_master() && self.pending_claim.is_none() && (!me.owns_slots() || keeps_slots())
    }

    /// Returns true if this node has voted in an election that may override the claim of `master` to `slots`.
    pub(super) fn has_voted_to_replace(&self, facts: &Facts, master: Peer, config_epoch: u64, slots: &SlotSet) -> bool {
        if self.has_voter_config() {
            return config_epoch < self.last_vote_epoch_for(slots);
        }
        if self.uses_open_votes(master) {
            return self.rivals_of(master, config_epoch, slots).next().is_some();
        }
        // This covers a manual failover. After any other vote, this node does not answer the master at all.
        self.nodes[master].voted_at.is_some_and(|at| facts.now.since(at) <= TIMEOUT_MS)
    }
}
