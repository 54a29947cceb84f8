//! Voters: a list of nodes who decide, so that a cluster of one or two masters can replace one that is lost.
//!
//! *Duty:* the state ([`Voters`]) and which rule is in force: the quorum of a voter set, or without one that of the masters
//! with slots. `lease` decides which master may write, `vote` which replica takes over, `wanted` which set fits, `change` how
//! it comes into force, `fallback` what happens without a quorum, and `file` what is on disk.
//! *Does not know:* slots beyond sets of them. *Invariants:* a voter persists each decision before it replies; a change of
//! the set needs a majority of the old and of the new one, except in `fallback`. *Counterpart in C Redis:* none.

mod change;
mod config;
mod fallback;
mod file;
mod lease;
mod rule;
mod selection;
mod vote;

use super::NodeId;
use super::core::{Cluster, Facts, To};
use super::nodes::{MYSELF, Peer};
use super::slots::SlotSet;
use super::wire::{Body, LeaseHeader, Message, ReconfigMsg};
use crate::base::millis::Millis;
use crate::base::rng::Rng;

pub use config::{ConfigVersion, Policy, VoterConfig, VoterId};
pub use file::VoterFileError;
pub use rule::Rule;
pub use selection::NoConfigReason;

#[derive(Debug, Default)]
pub struct Voters {
    /// Made with the file.
    pub incarnation: u32,
    pub config: VoterConfig,
    voted: Vec<SlotVote>,
    /// This node was promoted by CLUSTER FAILOVER TAKEOVER and has not held a lease since.
    is_unconfirmed_takeover: bool,
    takeover_at: Option<Millis>,
    stored_at: Option<Millis>,
    /// What this node was granted until then counts no more.
    released_at: Option<Millis>,
    /// The newest list that others have.
    newest_seen: ConfigVersion,
    candidate: vote::Candidate,
    change: Option<change::Change>,
    /// To change the list, since it was last changed.
    attempts: u32,
    /// Since when the list does not fit.
    outdated_since: Option<Millis>,
    /// For tests.
    disabled_rule: Option<Rule>,
}

/// A vote about slots.
#[derive(Clone, Debug)]
struct SlotVote {
    epoch: u64,
    slots: SlotSet,
    /// Since the last start.
    last: Option<(Millis, NodeId)>,
}

/// What this node has allowed a master.
#[derive(Clone, Debug)]
pub struct Grant {
    at: Millis,
    /// The master's own time of the question.
    request_time: u64,
    slots: SlotSet,
}

impl Voters {
    pub fn new(seed: u64) -> Voters {
        Voters { incarnation: Rng::new(seed ^ 2).next_u64() as u32 | 1, ..Voters::default() }
    }
}

impl Cluster {
    /// Whether a list decides.
    pub fn has_voter_config(&self) -> bool {
        self.voters.config.is_active()
    }

    pub fn voter_config(&self) -> &VoterConfig {
        &self.voters.config
    }

    /// Whether this node takes part in decisions.
    pub fn is_voting_member(&self, peer: Peer) -> bool {
        if !self.has_voter_config() {
            return self.nodes[peer].owns_slots();
        }
        self.voters.config.has(self.nodes[peer].id)
    }

    /// The same, and it has not lost what it must remember for that.
    pub fn is_valid_voter(&self, peer: Peer) -> bool {
        self.is_voting_member(peer)
            && (!self.has_voter_config() || self.voters.config.all().any(|voter| self.peer_of(voter) == Some(peer)))
    }

    /// Whether those nodes are a majority of those who decide.
    pub(super) fn is_majority(&self, holds: impl Fn(Peer) -> bool) -> bool {
        if !self.has_voter_config() {
            return self.is_master_majority(holds);
        }
        self.voters.config.has_quorum(|voter| self.nodes.find(voter.node).is_some_and(&holds))
    }

    /// So long after an answer its receiver has stopped writing, even if the clocks of both run one in a hundred wrong.
    fn grant_expiry_ms(&self) -> i64 {
        let reserve =
            if self.rule_disabled(Rule::VoteWaitsLongerThanLease) { 0 } else { self.settings.node_timeout / 32 + 1 };
        self.settings.node_timeout + reserve
    }

    /// Others have a list and this node has none: until it is here this node neither renews its lease nor votes. With an
    /// older list it is of use to those who have an older one too.
    pub fn is_awaiting_voter_config(&self) -> bool {
        !self.has_voter_config() && self.voters.newest_seen > self.voters.config.version
    }

    /// The epoch of the list, for a node that finds this in nodes.conf and has lost the list itself.
    pub(super) fn voter_config_epoch(&self) -> Option<u64> {
        let config = &self.voters.config;
        if config.is_active() {
            Some(config.version.epoch)
        } else {
            self.is_awaiting_voter_config().then_some(self.voters.newest_seen.epoch)
        }
    }

    /// There is a list of at least this epoch. Until it is here this node neither writes nor votes.
    pub(super) fn expect_voter_config(&mut self, epoch: u64) {
        self.voters.newest_seen = ConfigVersion { epoch, is_committed: false };
    }

    /// What each message of this node says of it.
    pub(super) fn build_lease_header(&self, facts: &Facts) -> LeaseHeader {
        LeaseHeader {
            config_version: self.voters.config.version,
            request_time: facts.now.0 as u64,
            incarnation: self.voters.incarnation,
            is_granted: false,
            is_released: self.has_released_lease(),
            is_leased: self.may_write(facts.now),
            is_revision_2: true,
            is_eligible: self.is_eligible(facts),
            // Keys from a file may be of any age: a replica keeps the RDB of its last full sync even without persistence.
            has_keys: facts.has_keys && facts.data_age.is_some() && !facts.is_loading && !self.data.is_foreign,
            needs_new_epoch: false,
        }
    }

    /// What each message says of its sender.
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
            ReconfigMsg::Prepare(failing) => self.on_prepare(facts, sender, message, failing),
            ReconfigMsg::Promise(state) => self.on_promise(facts, sender, message, state),
            ReconfigMsg::Accept(config, state) => self.on_accept(facts, sender, config, state),
            ReconfigMsg::Accepted(version) => self.on_accepted(facts, sender, *version),
        }
    }

    pub(super) fn send_reconfig(&mut self, facts: &Facts, peers: Vec<Peer>, reconfig: ReconfigMsg) {
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::Voters(reconfig));
        }
    }

    /// The newest epoch in which this node has voted about one of these slots.
    fn last_vote_epoch_for(&self, slots: &SlotSet) -> u64 {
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

    /// Time has passed.
    pub(super) fn tick_voters(&mut self, facts: &Facts) {
        self.check_fallback(facts);
        if self.has_voter_config() {
            self.run_voter_election(facts);
        }
        self.tick_voter_config(facts);
    }

    /// Returns false for a master without a lease. It may have been replaced, and a new epoch would take its slots back.
    pub(super) fn may_take_epoch(&self, facts: &Facts) -> bool {
        !self.has_voter_config() || !self.nodes.me().owns_slots() || self.may_write(facts.now)
    }

    /// Of this node, with its token.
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
