//! The voter configuration: an explicit set of voting nodes that lets a cluster of one or two masters fail over.
//!
//! This module holds the state (`Voters`) and selects the quorum: a majority of the voter configuration or, without
//! one, a majority of the masters with slots (the standard Redis quorum). `lease` decides which master may write,
//! `vote` elects replicas, `selection` chooses the voters, `change` commits a new configuration, `fallback` handles the
//! loss of the quorum, and `file` defines the persistent state.
//!
//! Invariants: a voter persists each decision before it replies. A change of the configuration needs majorities of both
//! the old and the new voters (joint consensus), except in `fallback`.
//!
//! Counterpart in C Redis: none.

mod change;
mod config;
mod fallback;
mod file;
mod lease;
mod rule;
mod selection;
mod vote;

use std::collections::BTreeSet;

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_base::slots::SlotSet;

use super::NodeId;
use super::core::{Cluster, Facts, To};
use super::nodes::{MYSELF, Peer};
use super::storage::Sequence;
use super::wire::{Body, LeaseHeader, Message, ReconfigMsg};

pub use config::{ConfigVersion, Policy, VoterConfig, VoterId};
pub use file::VoterFileError;
pub use rule::Rule;
pub use selection::NoConfigReason;

#[derive(Debug, Default)]
pub(crate) struct Voters {
    /// A random number that is generated when the voter state file is created. A new value shows other nodes that this
    /// node has lost its record of votes.
    pub incarnation: u32,
    pub config: VoterConfig,
    voted: Vec<SlotVote>,
    /// This node was promoted by CLUSTER FAILOVER TAKEOVER, and the voters have not granted it a write lease since.
    is_unconfirmed_takeover: bool,
    takeover_at: Option<Millis>,
    stored_at: Option<Millis>,
    /// The change that has stored `config`.
    config_sequence: Sequence,
    /// The proposer to which this node has last made a promise, until a change is committed.
    promised_to: Option<NodeId>,
    /// When this master last gave up its write lease. Grants that answer a lease request sent up to this time are
    /// ignored.
    released_at: Option<Millis>,
    /// The highest version of the voter configuration seen in other nodes' messages.
    newest_seen: ConfigVersion,
    /// The highest version that this node has rejected because of a later vote or promise, and when it first did so.
    rejected: Option<(ConfigVersion, Millis)>,
    candidate: vote::Candidate,
    change: Option<change::Change>,
    /// The number of attempts to change the voter configuration since the last committed change.
    attempts: u32,
    /// Since when the set of voters has differed from the one that the current masters and replicas call for.
    outdated_since: Option<Millis>,
    /// The safety rule that a test has disabled.
    disabled_rule: Option<Rule>,
    second_disabled_rule: Option<Rule>,
}

/// A failover vote, with its epoch and the slots that the candidate asked for.
#[derive(Clone, Debug)]
struct SlotVote {
    epoch: u64,
    slots: SlotSet,
    /// The time and the candidate of the vote, if this node has cast it since its last start.
    last: Option<(Millis, NodeId)>,
}

/// A write lease that this node, as a voter, has granted to a master.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    at: Millis,
    /// When the master sent its request for the write lease, on the master's clock.
    request_time: u64,
    slots: SlotSet,
}

impl Voters {
    pub fn new(seed: u64) -> Voters {
        Voters { incarnation: Rng::new(seed ^ 2).next_u64() as u32 | 1, ..Voters::default() }
    }
}

impl Cluster {
    /// Returns true if an explicit set of voting nodes is in force. Otherwise the masters with slots vote, as in Redis.
    pub fn has_voter_config(&self) -> bool {
        self.voters.config.is_active()
    }

    pub fn voter_config(&self) -> &VoterConfig {
        &self.voters.config
    }

    /// Returns true if `peer` is a voter: a member of the voter configuration or, without one, a master with slots.
    pub(crate) fn is_voting_member(&self, peer: Peer) -> bool {
        if !self.has_voter_config() {
            return self.nodes[peer].owns_slots();
        }
        self.voters.config.has(self.nodes[peer].id)
    }

    /// Like `is_voting_member`, but also requires that the node has not lost its voter state file: its incarnation
    /// number must match the one in the voter configuration.
    pub fn is_valid_voter(&self, peer: Peer) -> bool {
        self.is_voting_member(peer)
            && (!self.has_voter_config() || self.voters.config.all().any(|voter| self.peer_of(voter) == Some(peer)))
    }

    /// Returns true if the nodes that satisfy `holds` form a quorum.
    pub(super) fn is_majority(&self, holds: impl Fn(Peer) -> bool) -> bool {
        if !self.has_voter_config() {
            return self.is_master_majority(holds);
        }
        self.voters.config.has_quorum(|voter| self.nodes.find(voter.node).is_some_and(&holds))
    }

    /// Returns true if `peers` form a quorum of `config` together with the nodes that satisfy `is_assumed`. A voter
    /// that has a new incarnation number does not count.
    pub(super) fn is_quorum_of(
        &self,
        config: &VoterConfig,
        peers: &BTreeSet<Peer>,
        is_assumed: impl Fn(Peer) -> bool,
    ) -> bool {
        config.has_quorum(|voter| match self.peer_of(voter) {
            Some(peer) => peers.contains(&peer) || is_assumed(peer),
            // A Redis or Valkey node has no incarnation number.
            None => self.nodes.find(voter.node).is_some_and(|peer| peer != MYSELF && is_assumed(peer)),
        })
    }

    /// Returns the time after which a write lease granted to a master has certainly expired, even if the clocks of the
    /// voter and the master drift by 1%.
    fn grant_expiry_ms(&self) -> i64 {
        let reserve =
            if self.rule_disabled(Rule::VoteWaitsLongerThanLease) { 0 } else { self.settings.node_timeout / 32 + 1 };
        self.settings.node_timeout + reserve
    }

    /// Returns true if other nodes have a voter configuration and this node has none. Until the configuration arrives,
    /// this node neither renews its write lease nor votes. Returns false for a node with an outdated configuration:
    /// such a node still acts as a voter for peers that have the same version.
    pub(crate) fn is_awaiting_voter_config(&self) -> bool {
        !self.has_voter_config() && self.voters.newest_seen > self.voters.config.version
    }

    /// Returns the epoch of the voter configuration. The epoch is also stored in nodes.conf, so that a node notices
    /// when it has lost the separate file that holds the configuration.
    pub(super) fn voter_config_epoch(&self) -> Option<u64> {
        let config = &self.voters.config;
        if config.is_active() {
            Some(config.version.epoch)
        } else {
            self.is_awaiting_voter_config().then_some(self.voters.newest_seen.epoch)
        }
    }

    /// Records that a voter configuration of at least this epoch exists. Until it arrives, this node neither accepts
    /// writes nor votes.
    pub(super) fn expect_voter_config(&mut self, epoch: u64) {
        self.voters.newest_seen = ConfigVersion { epoch, is_committed: false };
    }

    /// Builds Redstart's header extension, with the write lease and voter fields, that this node attaches to every bus
    /// message.
    pub(super) fn build_lease_header(&self, facts: &Facts) -> LeaseHeader {
        LeaseHeader {
            config_version: self.voters.config.version,
            request_time: facts.now.0 as u64,
            incarnation: self.voters.incarnation,
            is_granted: false,
            is_released: self.has_released_lease(),
            is_leased: self.may_write(facts.now),
            access: self.access(),
            is_eligible: self.is_eligible(facts),
            // Keys loaded from a file may be of any age, because a replica keeps the RDB of its last full sync even
            // with persistence disabled. An empty dataset counts, because it may be newer than the master's snapshot.
            has_synced: facts.data_age.is_some() && !facts.is_loading && !self.data.is_foreign,
            needs_new_epoch: false,
            is_candidate: self.election.has_ballot()
                || self.voters.candidate.has_ballot()
                || self.pending_claim.is_some(),
            has_ack_group: self.settings.has_ack_group,
            has_slot_data: self.data.files.has_slot_data,
            is_empty: !facts.has_keys,
            history: self.data.history,
            previous_history: self.data.previous_history,
        }
    }

    /// Processes the write lease and voter fields of a message header. Sends this node's voter configuration to a
    /// sender that has an older one.
    pub(super) fn on_lease_header(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        let Some(header) = message.lease_header else { return };
        if matches!(message.body, Body::Ping(_) | Body::Meet(_)) {
            self.nodes[sender].ping_incarnation = Some(header.incarnation);
        }
        if header.config_version < self.voters.config.version {
            if !matches!(message.body, Body::Voters(ReconfigMsg::Accepted(_))) {
                self.send_voter_config(facts, vec![sender]);
            }
        } else if header.config_version > self.voters.newest_seen {
            self.voters.newest_seen = header.config_version;
        }
    }

    pub(super) fn on_reconfig_message(
        &mut self,
        facts: &Facts,
        sender: Peer,
        message: &Message,
        reconfig: &ReconfigMsg,
    ) {
        match reconfig {
            ReconfigMsg::Prepare => self.on_prepare(facts, sender, message),
            ReconfigMsg::Promise(state) => self.on_promise(facts, sender, message, state),
            ReconfigMsg::Accept(config, state) => {
                self.on_accept(facts, sender, config, state);
                if let Some(header) = message.lease_header {
                    self.nodes[sender].consent_request_time = header.request_time;
                }
            }
            ReconfigMsg::Accepted(version) => self.on_accepted(facts, sender, *version),
        }
    }

    pub(super) fn send_reconfig(&mut self, facts: &Facts, peers: Vec<Peer>, reconfig: ReconfigMsg) {
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::Voters(reconfig));
        }
    }

    /// Returns the highest epoch in which this node has voted on any of these slots.
    pub(super) fn last_vote_epoch_for(&self, slots: &SlotSet) -> u64 {
        let voted = self.voters.voted.iter().filter(|voted| voted.slots.intersects(slots));
        voted.map(|voted| voted.epoch).max().unwrap_or(0)
    }

    fn remember_vote(&mut self, epoch: u64, slots: &SlotSet, last: Option<(Millis, NodeId)>) {
        if slots.is_empty() {
            return;
        }
        for voted in self.voters.voted.iter_mut().filter(|voted| voted.epoch <= epoch) {
            voted.slots.subtract(slots);
        }
        self.voters.voted.retain(|voted| !voted.slots.is_empty());
        self.voters.voted.push(SlotVote { epoch, slots: slots.clone(), last });
    }

    /// Runs the periodic voter tasks: falling back to a majority of the masters if the voters have no quorum, holding
    /// elections, and changing the set of voters.
    pub(super) fn tick_voters(&mut self, facts: &Facts) {
        self.check_fallback(facts);
        if self.has_voter_config() {
            self.run_voter_election(facts);
        } else if self.nodes.me().is_master() {
            self.run_reconfirmation(facts);
        }
        self.tick_voter_config(facts);
    }

    /// Returns this node's `VoterId` if the voter configuration lists this node with its current incarnation number.
    fn own_voter_id(&self) -> Option<VoterId> {
        let own = VoterId { node: self.nodes.me().id, incarnation: self.voters.incarnation };
        let is_own =
            |voter: &VoterId| *voter == own || voter.node == own.node && self.rule_disabled(Rule::VoterHasIncarnation);
        self.voters.config.all().any(is_own).then_some(own)
    }

    fn peer_of(&self, voter: &VoterId) -> Option<Peer> {
        self.nodes.find(voter.node).filter(|peer| {
            let incarnation = if *peer == MYSELF {
                Some(self.voters.incarnation)
            } else {
                self.nodes[*peer].lease_header.map(|s| s.incarnation)
            };
            incarnation == Some(voter.incarnation)
                || incarnation.is_some() && self.rule_disabled(Rule::VoterHasIncarnation)
        })
    }
}
