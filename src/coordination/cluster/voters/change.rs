//! Changes of the voter configuration, by joint consensus.
//!
//! A proposer wins an epoch, replicates a joint configuration with the old and the new voters, and then commits the new
//! one. `selection` chooses the new voters.
//!
//! Invariants: only the winner of an epoch writes a configuration with that epoch. A change that has started is
//! completed before the next one starts. A new voter receives the votes and slot owners that the old voters knew.
//!
//! ```text
//! proposer -> voters   Prepare
//! voters -> proposer   Promise(voter state)
//! proposer -> all      Accept(joint configuration)
//! all -> proposer      Accepted
//! proposer -> all      Accept(committed configuration)
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;

use redstart_base::millis::Millis;

use super::fallback::STARTUP_GRACE_MS;
use super::{ConfigVersion, Policy, Rule, VoterConfig, VoterId};
use crate::cluster::NodeId;
use crate::cluster::core::{Action, Cluster, Facts, Level, To};
use crate::cluster::epoch::{Ballot, RequestStatus};
use crate::cluster::nodes::{MYSELF, Node, Peer};
use crate::cluster::storage::{Answer, Sequence};
use crate::cluster::wire::voters::VoterState;
use crate::cluster::wire::{Body, Message, ReconfigMsg};

/// How long the set of voters must be outdated before a non-urgent change starts. The delay avoids repeated changes
/// while a new cluster gains its masters one by one.
const DEBOUNCE_MS: i64 = 1_000;
/// The base interval between two attempts by one node to change the voter configuration. It doubles after each of the
/// first few failures (exponential backoff).
const BACKOFF_MS: i64 = 500;
const DOUBLINGS: u32 = 3;
const BACKOFF_JITTER_MS: u64 = 500;

/// A change of the voter configuration that this node is proposing.
#[derive(Debug)]
pub(super) struct Change {
    wanted: VoterConfig,
    ballot: Ballot,
    /// When this node stops repeating its requests.
    ends: Millis,
    /// The change of this node's state that records its own promise.
    promise: Sequence,
    state: VoterState,
    /// The joint configuration (old and new voters together), and the nodes that have persisted it.
    record: Option<(VoterConfig, BTreeSet<Peer>)>,
}

impl Cluster {
    /// Continues the current change of the voter configuration, or starts one if needed. Called once per tick.
    pub(super) fn tick_voter_config(&mut self, facts: &Facts) {
        self.commit_if_accepted(facts);
        if let Some(change) = &self.voters.change {
            if facts.now < change.ends || self.awaits_disks(facts, change) {
                return self.continue_change(facts);
            }
            match self.request_status(facts, change.ballot.requested_at) {
                RequestStatus::Unknown => return,
                RequestStatus::AwaitsDisk => return self.continue_change(facts),
                RequestStatus::Finished => self.voters.change = None,
            }
        }
        if self.is_bus_suspended(facts) || self.is_awaiting_voter_config() || !self.is_proposer(facts) {
            return;
        }
        if self.would_delay_election(facts) {
            return;
        }
        if !self.voters.config.version.is_committed && !self.rule_disabled(Rule::PendingChangeFinishesFirst) {
            return self.begin_change(facts, self.voters.config.clone());
        }
        let wanted = self.propose_config(facts);
        self.voters.outdated_since = wanted.as_ref().map(|_| self.voters.outdated_since.unwrap_or(facts.now));
        let (Some(wanted), Some(since)) = (wanted, self.voters.outdated_since) else { return };
        if wanted.is_urgent || facts.now.since(since) >= DEBOUNCE_MS {
            self.begin_change(facts, wanted.config);
        }
    }

    /// Returns true if an automatic change must wait for a failover. A joint configuration can elect a replica too, and
    /// each new version would restart that election.
    fn would_delay_election(&self, facts: &Facts) -> bool {
        let is_requested = self.voters.change.as_ref().is_some_and(|change| change.wanted.is_pinned);
        let is_automatic = self.settings.voters == Policy::Auto && !is_requested;
        // Voters with different versions cannot elect anybody, and only a change makes them agree.
        let needs_change =
            || self.is_majority(|peer| self.is_responsive(facts, peer)) && !self.has_quorum_same_config(facts);
        is_automatic && self.has_voter_config() && self.awaits_failover(facts) && !needs_change()
    }

    /// Returns true if the change waits for this node's promise, or a quorum's acceptance, to become durable.
    fn awaits_disks(&self, facts: &Facts, change: &Change) -> bool {
        match &change.record {
            None => !self.storage.is_durable(change.promise),
            Some((record, _)) => record.version == self.voters.config.version && self.has_quorum_same_config(facts),
        }
    }

    /// Returns true if a quorum of the voters responds and has this node's version of the configuration.
    fn has_quorum_same_config(&self, facts: &Facts) -> bool {
        let is_same = |node: &Node| node.lease_header.is_some_and(|it| it.config_version == self.voters.config.version);
        let responsive = self.nodes.iter().filter(|(peer, node)| is_same(node) && self.is_responsive(facts, *peer));
        let peers = responsive.map(|(peer, _)| peer).collect();
        self.is_quorum_of(&self.voters.config, &peers, |peer| self.agrees_implicitly(facts, peer))
    }

    /// Returns true if this node is the voter that proposes changes of the voter configuration. Only one voter does, so
    /// that proposals do not compete. Among those with the newest configuration, masters are preferred, because whether
    /// a master can write depends on which nodes it reaches.
    fn is_proposer(&self, facts: &Facts) -> bool {
        let version = |peer: Peer| match peer {
            MYSELF => Some(self.voters.config.version),
            _ => self.nodes[peer].lease_header.map(|header| header.config_version),
        };
        let able = self.nodes.iter().filter(|(peer, _)| self.is_valid_voter(*peer) && self.is_responsive(facts, *peer));
        let first = able.min_by_key(|(peer, node)| (Reverse(version(*peer)), !node.owns_slots(), node.id));
        first.is_some_and(|(peer, _)| peer == MYSELF) && facts.now.since(self.stall_detector.started) > STARTUP_GRACE_MS
    }

    /// Handles CLUSTER VOTERS with node ids. With `forced`, the new voters take effect at once without a quorum, for
    /// when most of the current voters are permanently gone.
    pub fn set_voters(&mut self, facts: &Facts, ids: &[NodeId], forced: bool) -> Result<(), String> {
        if !forced && matches!(self.settings.voters, Policy::Explicit(_)) {
            return Err("The voters are set by 'cluster-voters'. Change that directive on all nodes".to_owned());
        }
        let mut next = Vec::new();
        for id in ids {
            let unknown = || format!("Unknown node {id}");
            let peer = self.nodes.find(*id).filter(|peer| !self.nodes[*peer].is_in_handshake()).ok_or_else(unknown)?;
            let voter = self.voter_id_of(peer).filter(|_| self.is_responsive(facts, peer));
            next.push(voter.ok_or_else(|| {
                format!("Node {id} cannot become a voter: it does not respond, or it is not a Redstart node")
            })?);
        }
        next.sort_unstable();
        next.dedup();
        if next.len() != ids.len() || next.len().is_multiple_of(2) {
            return Err("The voters must be an odd number of distinct nodes".to_owned());
        }
        if forced && self.needs_no_voter_config(facts) {
            return Err("FORCE is refused: the masters are the voters (see 'cluster-voters') and all of them \
                        respond"
                .to_owned());
        }
        if forced {
            self.save_now();
            self.force_voter_config(facts, next);
            return Ok(());
        }
        if !self.has_voter_config() || !self.is_voting_member(MYSELF) {
            return Err("There is no voter set, or this node is not one of the voters".to_owned());
        }
        if !self.may_reach_quorum(facts) {
            return Err("Too few voters are reachable to agree on a change. Add FORCE if they are down".to_owned());
        }
        // Finish a voter change in progress first, because it may already be in force on other nodes.
        if !self.voters.config.version.is_committed {
            return Err("A change of the voter set is in progress. Try again in a moment".to_owned());
        }
        let members = self.voters.config.members.clone();
        self.begin_change(facts, VoterConfig { members, next, is_pinned: true, ..VoterConfig::default() });
        Ok(())
    }

    /// Handles CLUSTER FORGET of a voter by replacing that voter at once. Another voter may be forgotten right
    /// afterwards.
    pub(in crate::cluster) fn on_forgotten(&mut self, facts: &Facts, id: NodeId) {
        if self.voters.config.has(id) {
            self.check_fallback(facts);
            self.tick_voter_config(facts);
        }
    }

    fn begin_change(&mut self, facts: &Facts, wanted: VoterConfig) {
        debug_assert!(
            self.voters.config.version.is_committed
                || wanted == self.voters.config
                || self.rule_disabled(Rule::PendingChangeFinishesFirst),
            "a change that has started is completed first"
        );
        let ballot = self.open_ballot(facts, 1);
        self.last_vote_epoch = ballot.epoch;
        let promise = self.storage.request_sync();
        let pause = BACKOFF_MS << self.voters.attempts.min(DOUBLINGS);
        let ends = facts.now.plus(pause + self.rng.below(BACKOFF_JITTER_MS) as i64);
        self.voters.attempts += 1;
        let state = VoterState::default();
        self.voters.change = Some(Change { wanted, ballot, ends, promise, state, record: None });
        self.continue_change(facts);
    }

    fn continue_change(&mut self, facts: &Facts) {
        let Some(change) = &mut self.voters.change else { return };
        change.ballot.requested_at = facts.now;
        let Some(change) = &self.voters.change else { return };
        if let Some((record, stored)) = &change.record {
            let (record, missing) = (record.clone(), self.linked_peers_except(stored));
            let state = change.state.clone();
            return self.send_reconfig(facts, missing, ReconfigMsg::Accept(record, state));
        }
        // A promise refers to the proposer's configuration, so the proposer must not lose that one in a crash.
        if !self.storage.is_durable(self.voters.config_sequence) || self.is_bus_suspended(facts) {
            return;
        }
        let epoch = change.ballot.epoch;
        let peers = self.linked_peers_except(&change.ballot.consents);
        let peers = peers.into_iter().filter(|peer| self.is_voting_member(*peer)).collect();
        let mut prepare = self.message(facts, Body::Voters(ReconfigMsg::Prepare));
        prepare.current_epoch = epoch;
        self.push_action(Action::Send(To::Peers(peers), prepare));
        self.check_promise_quorum(facts);
    }

    /// Continues this node's change after one of its own fsyncs.
    pub(in crate::cluster) fn advance_change(&mut self, facts: &Facts) {
        match &self.voters.change {
            Some(Change { record: None, .. }) => self.continue_change(facts),
            _ => self.commit_if_accepted(facts),
        }
    }

    fn linked_peers_except(&self, done: &BTreeSet<Peer>) -> Vec<Peer> {
        self.linked_peers(|node| node.lease_header.is_some()).into_iter().filter(|peer| !done.contains(peer)).collect()
    }

    /// Handles a Prepare message, the first phase of a change of the voter configuration.
    pub(super) fn on_prepare(&mut self, facts: &Facts, from: Peer, message: &Message) {
        let Some(version) = message.lease_header.map(|header| header.config_version) else { return };
        // This node may be a voter only in the proposer's configuration. If it must reject that one, it replies all the
        // same, because only a further change can give it the version of the other nodes.
        let may_be_voter = self.is_valid_voter(MYSELF) || version > self.voters.config.version && self.is_late(version);
        if self.is_bus_suspended(facts) || version < self.voters.config.version || !may_be_voter {
            return;
        }
        if self.epoch_refusal(message.current_epoch).is_none() {
            self.last_vote_epoch = message.current_epoch;
            let to = self.nodes[from].id;
            self.voters.promised_to = Some(to);
            let sequence = self.storage.request_sync();
            let body = Body::Voters(ReconfigMsg::Promise(self.voter_state()));
            self.send_when_durable(
                facts,
                sequence,
                Answer { to, epoch: message.current_epoch, body, lease_from: None },
            );
        }
    }

    pub(super) fn on_promise(&mut self, facts: &Facts, from: Peer, message: &Message, state: &VoterState) {
        let Some(change) = &mut self.voters.change else { return };
        if change.record.is_some() || message.current_epoch != change.ballot.epoch {
            return;
        }
        change.ballot.consents.insert(from);
        change.state.merge(state);
        self.check_promise_quorum(facts);
    }

    fn check_promise_quorum(&mut self, facts: &Facts) {
        let Some(change) = &self.voters.change else { return };
        let epoch = change.ballot.epoch;
        let has_majority = self.has_consent(&change.ballot, |peer| self.agrees_implicitly(facts, peer));
        if !self.is_ballot_current(&change.ballot) || !(has_majority || self.rule_disabled(Rule::ChangeNeedsElection)) {
            return;
        }
        if !self.storage.is_durable(change.promise) || self.would_delay_election(facts) {
            return;
        }
        if self.last_vote_epoch != epoch {
            self.voters.change = None;
            return;
        }
        let (own, skips_joint_consensus) = (self.voter_state(), self.rule_disabled(Rule::ChangeNeedsBothMajorities));
        let Some(change) = &mut self.voters.change else { return };
        change.state.merge(&own);
        let mut record = VoterConfig { version: ConfigVersion { epoch, is_committed: false }, ..change.wanted.clone() };
        if skips_joint_consensus {
            record.members.clone_from(&record.next);
        }
        debug_assert!(change.record.is_none(), "an epoch has one configuration");
        change.record = Some((record.clone(), BTreeSet::new()));
        let state = change.state.clone();
        self.store_voter_config(facts, &record, &state);
        self.commit_if_accepted(facts);
        self.continue_change(facts);
    }

    /// Returns true if this node must reject a joint configuration, because it has voted or promised in a later epoch.
    fn is_late(&self, version: ConfigVersion) -> bool {
        !version.is_committed && version.epoch < self.last_vote_epoch
    }

    /// Handles an Accept message, which carries a voter configuration to persist. The sender is the elected proposer,
    /// or another node that has the configuration.
    pub(super) fn on_accept(&mut self, facts: &Facts, from: Peer, config: &VoterConfig, state: &VoterState) {
        if config.version > self.voters.config.version {
            if self.is_late(config.version) && !self.rule_disabled(Rule::ChangeRejectsStaleProposer) {
                self.check_rejected_config(facts, config);
            } else {
                self.store_voter_config(facts, config, state);
            }
        }
        // Do not acknowledge this voter configuration if this node already has one from a later epoch.
        let own = self.voters.config.version;
        let is_same_epoch = own.epoch == config.version.epoch || self.rule_disabled(Rule::AcceptedMatchesEpoch);
        if is_same_epoch && own >= config.version {
            let body = Body::Voters(ReconfigMsg::Accepted(config.version));
            let accepted = Answer { to: self.nodes[from].id, epoch: own.epoch, body, lease_from: None };
            self.send_when_durable(facts, self.voters.config_sequence, accepted);
        }
    }

    pub(super) fn on_accepted(&mut self, facts: &Facts, from: Peer, version: ConfigVersion) {
        let Some(Change { record: Some((record, stored)), .. }) = &mut self.voters.change else { return };
        if record.version == version {
            stored.insert(from);
            self.commit_if_accepted(facts);
        }
    }

    fn commit_if_accepted(&mut self, facts: &Facts) {
        let Some(Change { record: Some((record, stored)), state, .. }) = &self.voters.change else { return };
        let is_accepted = self.is_quorum_of(record, stored, |peer| self.agrees_implicitly(facts, peer));
        let is_stored =
            self.voters.config.version == record.version && self.storage.is_durable(self.voters.config_sequence);
        if !is_stored || !is_accepted || self.would_delay_election(facts) {
            return;
        }
        debug_assert!(!record.version.is_committed, "a joint configuration precedes each committed one");
        let (committed, state) = (record.committed(), state.clone());
        self.voters.change = None;
        self.store_voter_config(facts, &committed, &state);
        let all = self.linked_peers(|node| node.lease_header.is_some());
        self.send_reconfig(facts, all, ReconfigMsg::Accept(committed, state));
    }

    /// Returns true for the proposer itself, and for a responsive Redis or Valkey node. Such a node cannot acknowledge
    /// a change of the voter configuration, and always uses a majority of the masters as its quorum.
    fn agrees_implicitly(&self, facts: &Facts, peer: Peer) -> bool {
        peer == MYSELF || !self.nodes[peer].supports_extensions() && self.is_responsive(facts, peer)
    }

    pub(super) fn store_voter_config(&mut self, facts: &Facts, config: &VoterConfig, state: &VoterState) {
        for (node, epoch, slots) in &state.owners {
            self.on_update(facts, *node, *epoch, slots);
        }
        for (epoch, slots) in &state.voted {
            let mut slots = slots.clone();
            let newer = self.voters.voted.iter().filter(|voted| voted.epoch >= *epoch);
            newer.for_each(|voted| slots.subtract(&voted.slots));
            self.remember_vote(*epoch, &slots, None);
        }
        debug_assert!(
            state.voted.iter().all(|(epoch, slots)| slots.is_empty() || self.last_vote_epoch_for(slots) >= *epoch),
            "a new voter knows the votes of the old ones"
        );
        self.current_epoch = self.current_epoch.max(config.version.epoch);
        let had_config = self.has_voter_config();
        self.voters.config = config.clone();
        self.voters.newest_seen = self.voters.newest_seen.max(config.version);
        self.voters.stored_at = Some(facts.now);
        if config.version.is_committed {
            self.voters.attempts = 0;
            self.voters.promised_to = None;
        }
        // Discard the write lease grants received so far, because they are valid only under the old voter
        // configuration.
        if !self.rule_disabled(Rule::ChangeClearsGrants) {
            self.nodes.iter_mut().for_each(|(_, node)| node.grant_received = None);
        }
        // A change that began before a takeover may count on the replaced master, so it must confirm the takeover too.
        let has_taken_over = self.voters.takeover_at.is_some_and(|at| facts.now.since(at) < self.settings.node_timeout);
        if has_taken_over && !config.version.is_committed && config.version.epoch <= self.nodes.me().config_epoch {
            self.record_takeover(facts);
        }
        self.voters.config_sequence = self.storage.request_sync();
        if config.version.is_committed && (had_config || config.is_active()) {
            let name = |voter: &VoterId| match self.nodes.find(voter.node).map(|peer| self.nodes[peer].address) {
                Some(address) => format!("{} ({}:{})", voter.node, address.host, address.port),
                None => voter.node.to_string(),
            };
            let names: Vec<String> = config.members.iter().map(name).collect();
            let text = match config.is_active() {
                true => format!("Voter set changed in epoch {}: {}", config.version.epoch, names.join(", ")),
                false => format!(
                    "Voter set dissolved in epoch {}: from now on, only masters with slots vote in \
                                  failovers.",
                    config.version.epoch
                ),
            };
            self.log(Level::Notice, text);
        }
        self.update_state(facts);
        // Request a write lease from the new voters at once.
        for peer in self.linked_peers(|node| node.lease_header.is_some()) {
            self.ping(facts, peer);
        }
    }

    pub(super) fn send_voter_config(&mut self, facts: &Facts, to: Vec<Peer>) {
        let (config, state) = (self.voters.config.clone(), self.voter_state());
        self.send_reconfig(facts, to, ReconfigMsg::Accept(config, state));
    }

    /// Returns the slot owners and past failover votes that this node knows, to be sent to new voters.
    pub(super) fn voter_state(&mut self) -> VoterState {
        let owners: Vec<(Peer, u64)> = self.nodes.slot_owners().map(|(peer, node)| (peer, node.config_epoch)).collect();
        let owners = owners.into_iter().map(|(peer, epoch)| (self.nodes[peer].id, epoch, self.owners.slots_of(peer)));
        let voted = self.voters.voted.iter().map(|voted| (voted.epoch, voted.slots.clone()));
        let mut state = VoterState { owners: owners.collect(), voted: voted.collect() };
        if self.rule_disabled(Rule::ChangeTransfersOwners) {
            state.owners.clear();
        }
        if self.rule_disabled(Rule::ChangeTransfersVotes) {
            state.voted.clear();
        }
        state
    }
}

impl VoterState {
    /// Merges `other` into this state, keeping the newest slot set of each master and all past failover votes.
    fn merge(&mut self, other: &VoterState) {
        for (node, epoch, slots) in &other.owners {
            match self.owners.iter_mut().find(|known| known.0 == *node) {
                Some(known) if known.1 < *epoch => *known = (*node, *epoch, slots.clone()),
                Some(_) => {}
                None => self.owners.push((*node, *epoch, slots.clone())),
            }
        }
        for voted in &other.voted {
            if !self.voted.contains(voted) {
                self.voted.push(voted.clone());
            }
        }
    }
}
