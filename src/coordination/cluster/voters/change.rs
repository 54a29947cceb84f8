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

use std::collections::BTreeSet;

use redstart_base::millis::Millis;

use super::fallback::STARTUP_GRACE_MS;
use super::{ConfigVersion, Policy, Rule, VoterConfig, VoterId};
use crate::cluster::NodeId;
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::epoch::Ballot;
use crate::cluster::nodes::{MYSELF, Node, Peer};
use crate::cluster::wire::voters::VoterState;
use crate::cluster::wire::{Message, ReconfigMsg};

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
    /// When the current phase got its quorum, while the change pauses before the next one.
    paused_at: Option<Millis>,
    state: VoterState,
    /// The joint configuration (old and new voters together), and the nodes that have persisted it.
    record: Option<(VoterConfig, BTreeSet<Peer>)>,
}

impl Cluster {
    /// Continues the current change of the voter configuration, or starts one if needed. Called once per tick.
    pub(super) fn tick_voter_config(&mut self, facts: &Facts) {
        if let Some(change) = &self.voters.change {
            if change.paused_at.is_some() {
                return self.end_pause(facts);
            }
            if facts.now < change.ends {
                return self.continue_change(facts);
            }
            if self.awaits_answers(facts, change.ballot.requested_at) {
                return;
            }
            self.voters.change = None;
        }
        if self.is_bus_suspended(facts) || self.is_awaiting_voter_config() || !self.is_proposer(facts) {
            return;
        }
        if self.may_be_storing_config(facts) {
            return;
        }
        if !self.voters.config.version.is_committed && !self.rule_disabled(Rule::PendingChangeFinishesFirst) {
            return self.begin_change(facts, self.voters.config.clone());
        }
        let wanted = self.propose_config(facts);
        self.voters.outdated_since = wanted.as_ref().map(|_| self.voters.outdated_since.unwrap_or(facts.now));
        let (Some(wanted), Some(since)) = (wanted, self.voters.outdated_since) else { return };
        let delay = match wanted.is_urgent {
            true if self.has_recently_stalled(facts.now, self.slow_phase_ms()) => self.renewal_pause_ms(),
            true => 0,
            false => DEBOUNCE_MS,
        };
        if facts.now.since(since) >= delay {
            self.begin_change(facts, wanted.config);
        }
    }

    /// Returns true if a connected node is late during or right after a change, but has not timed out. It may be
    /// writing that change to a slow disk. If it counted as failed, each change would cause another one.
    fn may_be_storing_config(&self, facts: &Facts) -> bool {
        let is_late = |(peer, node): (Peer, &Node)| {
            Cluster::is_linked(node)
                && node.acked_ping_sent.is_some()
                && !node.is_failing()
                && !self.is_responsive(facts, peer)
        };
        let is_changing = self.has_voter_config() && !self.voters.config.version.is_committed;
        (is_changing || self.config_changed_recently(facts)) && self.nodes.iter().any(is_late)
    }

    /// A change that takes longer than this pauses between its phases.
    fn slow_phase_ms(&self) -> i64 {
        self.settings.node_timeout / 4
    }

    /// Returns the length of that pause, in which the masters renew their write leases. Each phase makes the proposer
    /// and then the voters fsync, and a node neither requests nor grants a lease during its fsync.
    fn renewal_pause_ms(&self) -> i64 {
        self.settings.node_timeout / 2
    }

    /// Returns true if the change must pause although its current phase has a quorum.
    fn must_pause(&mut self, facts: &Facts) -> bool {
        let (slow_ms, pause_ms) = (self.slow_phase_ms(), self.renewal_pause_ms());
        let Some(change) = &mut self.voters.change else { return false };
        let is_slow = facts.now.since(change.ballot.opened_at) > slow_ms;
        is_slow && facts.now.since(*change.paused_at.get_or_insert(facts.now)) < pause_ms
    }

    /// Starts the next phase if the pause is over.
    fn end_pause(&mut self, facts: &Facts) {
        if self.must_pause(facts) {
            return;
        }
        match &self.voters.change {
            Some(Change { record: None, .. }) => self.check_promise_quorum(facts),
            _ => self.commit_if_accepted(facts),
        }
        // The quorum may have been lost during the pause.
        self.voters.change.iter_mut().for_each(|change| change.paused_at = None);
    }

    /// Returns true if this node is the voter that proposes changes of the voter configuration. Only one voter does, so
    /// that proposals do not compete. Masters are preferred, because whether a master can write depends on which nodes
    /// it reaches.
    fn is_proposer(&self, facts: &Facts) -> bool {
        let is_up_to_date =
            |node: &Node| node.lease_header.is_some_and(|header| header.config_version >= self.voters.config.version);
        let is_able = |(peer, node): &(Peer, &Node)| {
            let is_current = *peer == MYSELF || node.is_revision_2() && is_up_to_date(node);
            is_current && self.is_valid_voter(*peer) && self.is_responsive(facts, *peer)
        };
        let first = self.nodes.iter().filter(is_able).min_by_key(|(_, node)| (!node.owns_slots(), node.id));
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
        let ballot = self.open_ballot(facts, 1);
        let pause = BACKOFF_MS << self.voters.attempts.min(DOUBLINGS);
        let ends = facts.now.plus(pause + self.rng.below(BACKOFF_JITTER_MS) as i64);
        self.voters.attempts += 1;
        let state = VoterState::default();
        self.voters.change = Some(Change { wanted, ballot, ends, paused_at: None, state, record: None });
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
        let peers = self.linked_peers_except(&change.ballot.consents);
        let peers = peers.into_iter().filter(|peer| self.is_voting_member(*peer)).collect();
        self.send_reconfig(facts, peers, ReconfigMsg::Prepare(Vec::new()));
        self.check_promise_quorum(facts);
    }

    fn linked_peers_except(&self, done: &BTreeSet<Peer>) -> Vec<Peer> {
        self.linked_peers(|node| node.lease_header.is_some()).into_iter().filter(|peer| !done.contains(peer)).collect()
    }

    /// Handles a Prepare message, the first phase of a change of the voter configuration. A proposer that runs Redstart
    /// 0.1.0 lists in `failing` the unresponsive voters that it wants to remove.
    pub(super) fn on_prepare(&mut self, facts: &Facts, from: Peer, message: &Message, failing: &[VoterId]) {
        let is_older = message.lease_header.is_none_or(|header| header.config_version < self.voters.config.version);
        // Reply even if this node is still waiting for the newest voter configuration. This node may have rejected that
        // configuration, and then only a further change can end its wait.
        if self.is_bus_suspended(facts) || is_older || !self.is_valid_voter(MYSELF) {
            return;
        }
        let answers = |peer: Peer| self.is_responsive(facts, peer);
        let is_refused = self.epoch_refusal(message.current_epoch).is_some()
            || self.no_vote_until.is_some_and(|until| facts.now < until)
            || failing.iter().any(|voter| self.peer_of(voter).is_some_and(answers));
        if !is_refused {
            self.last_vote_epoch = message.current_epoch;
            self.save_now();
            let state = self.voter_state();
            self.send_reconfig(facts, vec![from], ReconfigMsg::Promise(state));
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
        if self.must_pause(facts) {
            return;
        }
        if self.is_valid_voter(MYSELF) {
            if self.epoch_refusal(epoch).is_some() {
                self.voters.change = None;
                return;
            }
            self.last_vote_epoch = epoch;
        }
        let (own, skips_joint_consensus) = (self.voter_state(), self.rule_disabled(Rule::ChangeNeedsBothMajorities));
        let Some(change) = &mut self.voters.change else { return };
        change.state.merge(&own);
        let mut record = VoterConfig { version: ConfigVersion { epoch, is_committed: false }, ..change.wanted.clone() };
        if skips_joint_consensus {
            record.members.clone_from(&record.next);
        }
        change.record = Some((record.clone(), BTreeSet::new()));
        change.paused_at = None;
        let state = change.state.clone();
        self.store_voter_config(facts, &record, &state);
        self.commit_if_accepted(facts);
        self.continue_change(facts);
    }

    /// Handles an Accept message, which carries a voter configuration to persist. The sender is the elected proposer,
    /// or another node that has the configuration.
    pub(super) fn on_accept(&mut self, facts: &Facts, from: Peer, config: &VoterConfig, state: &VoterState) {
        let is_late = !config.version.is_committed && config.version.epoch < self.last_vote_epoch;
        if config.version > self.voters.config.version
            && (!is_late || self.rule_disabled(Rule::ChangeRejectsStaleProposer))
        {
            self.store_voter_config(facts, config, state);
        }
        // Do not acknowledge this voter configuration if this node already has one from a later epoch.
        let own = self.voters.config.version;
        let is_same_epoch = own.epoch == config.version.epoch || self.rule_disabled(Rule::AcceptedMatchesEpoch);
        if is_same_epoch && own >= config.version {
            self.send_reconfig(facts, vec![from], ReconfigMsg::Accepted(config.version));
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
        if self.voters.config.version != record.version || !is_accepted {
            return;
        }
        let (committed, state) = (record.committed(), state.clone());
        if self.must_pause(facts) {
            return;
        }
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
        self.current_epoch = self.current_epoch.max(config.version.epoch);
        let had_config = self.has_voter_config();
        self.voters.config = config.clone();
        self.voters.newest_seen = self.voters.newest_seen.max(config.version);
        self.voters.stored_at = Some(facts.now);
        // Reset the retry backoff only on commit: with a slow disk, an uncommitted change needs more time per attempt.
        if config.version.is_committed {
            self.voters.attempts = 0;
        }
        // Discard the write lease grants received so far, because they are valid only under the old voter
        // configuration.
        if !self.rule_disabled(Rule::ChangeClearsGrants) {
            self.nodes.iter_mut().for_each(|(_, node)| node.grant_received = None);
        }
        self.save_now();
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
