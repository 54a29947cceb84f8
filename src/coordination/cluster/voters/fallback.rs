//! Falls back to the standard Redis quorum when the voters cannot form a quorum.
//!
//! `change` needs a quorum of the old voters. Without one, a master ends the voter configuration on its own, provided
//! that a majority of the masters responds. The cluster then has the guarantees of Redis until the masters have created
//! a new configuration.
//!
//! Invariant: unless an administrator has asked for it, no master falls back while the other voters could be a quorum
//! without it. They may be electing other masters on the far side of a partition.

use redstart_base::millis::Millis;

use super::{ConfigVersion, Policy, VoterConfig, VoterId};
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::nodes::{Flags, MYSELF, Node, Peer};

/// How long after startup this node waits for other nodes to connect and reply, before it may change or end the voter
/// configuration.
pub(super) const STARTUP_GRACE_MS: i64 = 500;
/// How long a master promoted by CLUSTER FAILOVER TAKEOVER waits for a write lease from the voters, before it ends the
/// voter configuration.
const TAKEOVER_GRACE_MS: i64 = 300;
/// The number of epochs to skip when a voter configuration is put into force without a quorum. A regular change may be
/// using the next epoch, and two configurations must not share a version.
const FORCED_EPOCH_STEP: u64 = 10;

impl Cluster {
    pub(super) fn check_fallback(&mut self, facts: &Facts) {
        if self.voters.is_unconfirmed_takeover && (self.may_write(facts.now) || !self.nodes.me().owns_slots()) {
            self.voters.is_unconfirmed_takeover = false;
            self.storage.request_sync();
        }
        if self.is_awaiting_voter_config() {
            return self.check_lost_config(facts);
        }
        let known_since = self.voters.stored_at.unwrap_or(self.stall_detector.started);
        if let Some(reason) = self.fallback_reason(facts, &self.voters.config, known_since) {
            let is_requested = self.voters.is_unconfirmed_takeover || self.settings.voters == Policy::Masters;
            let may_elect =
                |voter: &VoterId| voter.node != self.nodes.me().id && !self.has_left(facts, voter, known_since);
            debug_assert!(is_requested || !self.voters.config.has_quorum(may_elect));
            self.fall_back(facts, reason);
        }
    }

    /// Handles a newer configuration that this node has had to reject. The nodes that have stored it grant this node no
    /// lease until its voters complete a change. If too many of them have left for that, only a fallback can help.
    pub(super) fn check_rejected_config(&mut self, facts: &Facts, config: &VoterConfig) {
        self.voters.rejected.take_if(|(version, _)| *version < config.version);
        let (_, known_since) = *self.voters.rejected.get_or_insert((config.version, facts.now));
        // The voters that do not have the newer version may still hold an election under this node's configuration.
        let may_elect = |voter: &VoterId| {
            let header = self.peer_of(voter).and_then(|peer| self.nodes[peer].lease_header);
            voter.node != self.nodes.me().id
                && !self.has_left(facts, voter, known_since)
                && header.is_none_or(|header| header.config_version < config.version)
        };
        if !self.voters.config.has_quorum(may_elect)
            && let Some(reason) = self.fallback_reason(facts, config, known_since)
        {
            self.fall_back(facts, reason);
        }
    }

    fn fall_back(&mut self, facts: &Facts, reason: &str) {
        let text = format!(
            "{reason}. A majority of the masters decides until a new voter set can be created to vote on failovers."
        );
        self.log(Level::Warning, text);
        self.voters.is_unconfirmed_takeover = false;
        self.force_voter_config(facts, Vec::new());
    }

    /// Returns a reason if the voters of `config` cannot form a quorum. This node has known `config` since `known_since`.
    fn fallback_reason(&self, facts: &Facts, config: &VoterConfig, known_since: Millis) -> Option<&'static str> {
        let is_responsive = |peer| self.is_responsive(facts, peer);
        if !config.is_active()
            || !self.nodes.me().owns_slots()
            || self.is_bus_suspended(facts)
            || !self.is_master_majority(is_responsive)
        {
            return None;
        }
        let has_left = |voter: &VoterId| self.has_left(facts, voter, known_since);
        let responds = |voter: &VoterId| self.peer_of(voter).is_some_and(is_responsive);
        // A voter that responds now may be cut off before it learns of the fallback.
        let may_elect = |voter: &VoterId| voter.node != self.nodes.me().id && !has_left(voter);
        let takeover_at = self.voters.takeover_at.unwrap_or(self.stall_detector.started);
        let has_started = facts.now.since(self.stall_detector.started) > STARTUP_GRACE_MS;
        if self.voters.is_unconfirmed_takeover && facts.now.since(takeover_at) > TAKEOVER_GRACE_MS {
            Some("The voters have granted no lease after CLUSTER FAILOVER TAKEOVER")
        } else if config.has_quorum(responds) || self.defers_to_voting_master(facts, config) {
            None
        } else if config.has_quorum(|voter| responds(voter) || has_left(voter)) && !config.has_quorum(may_elect) {
            has_started.then_some("Too many voters have left the cluster to form a quorum")
        } else {
            (has_started && self.settings.voters == Policy::Masters)
                .then_some("A majority of the masters responds, but too few voters do to form a quorum")
        }
    }

    /// Returns true if this master is not a voter and a responsive master is. That master then decides on a fallback.
    /// This one may have just joined, and may not know the other voters yet.
    fn defers_to_voting_master(&self, facts: &Facts, config: &VoterConfig) -> bool {
        let votes = |peer: Peer| self.is_voter_in(config, peer);
        let decides =
            |(peer, node): (Peer, &Node)| votes(peer) && node.supports_extensions() && self.is_responsive(facts, peer);
        self.settings.voters != Policy::Masters && !votes(MYSELF) && self.nodes.slot_owners().any(decides)
    }

    /// Returns true if there is evidence that this voter will never vote again.
    fn has_left(&self, facts: &Facts, voter: &VoterId, known_since: Millis) -> bool {
        let Some(peer) = self.nodes.find(voter.node) else {
            // The voter is not in the node table. Unless CLUSTER FORGET removed it, wait one node timeout before
            // concluding that it has left. This node may have just joined, and may not know all the voters yet.
            return self.nodes.was_forgotten(voter.node) || facts.now.since(known_since) > self.settings.node_timeout;
        };
        let node = &self.nodes[peer];
        let has_new_incarnation = (peer == MYSELF || node.data_received.is_some()) && self.peer_of(voter).is_none();
        has_new_incarnation || node.flags.has(Flags::NO_ADDRESS)
    }

    /// Stops waiting for a missing voter configuration if no responsive node has it either, as after a restore from a
    /// backup.
    fn check_lost_config(&mut self, facts: &Facts) {
        let others = || self.nodes.iter().filter(|(peer, _)| *peer != MYSELF && self.is_responsive(facts, *peer));
        let has_newer =
            |node: &Node| node.lease_header.is_some_and(|header| header.config_version > self.voters.config.version);
        let is_isolated = self.nodes.len() > 1 && others().next().is_none() && !self.voters.is_unconfirmed_takeover;
        let has_started = facts.now.since(self.stall_detector.started) > STARTUP_GRACE_MS;
        if has_started && !is_isolated && !others().any(|(_, node)| has_newer(node)) {
            self.voters.newest_seen = self.voters.config.version;
            self.log(
                Level::Warning,
                "No reachable node knows the current voter set. A majority of the masters decides on failovers, \
                 as in Redis.",
            );
            self.storage.request_sync();
            self.update_state(facts);
        }
    }

    /// Puts a voter configuration into force without a quorum of the current voters. If `members` is empty, the masters
    /// with slots vote, as in Redis.
    pub(super) fn force_voter_config(&mut self, facts: &Facts, members: Vec<VoterId>) {
        self.voters.change = None;
        let version = ConfigVersion { epoch: self.new_epoch(FORCED_EPOCH_STEP), is_committed: true };
        let state = self.voter_state();
        self.store_voter_config(facts, &VoterConfig { version, members, ..VoterConfig::default() }, &state);
        let peers = self.linked_peers(Node::supports_extensions);
        self.send_voter_config(facts, peers);
    }

    /// Stops being a voter at a clean shutdown, if the masters depend on tie-breakers for their quorum. The node
    /// announces a new incarnation number, so it no longer counts as the configured voter and is not chosen as a new
    /// one. The masters can then keep serving even if all other nodes stop at the same time.
    pub(in crate::cluster) fn resign(&mut self, facts: &Facts) {
        self.check_fallback(facts);
        // Stop being a voter only if the masters are up. While one is down, this node's vote is needed to replace it.
        let is_live = |(peer, node): (Peer, &Node)| {
            peer != MYSELF && node.supports_extensions() && Cluster::is_linked(node) && !node.is_failing()
        };
        let has_live_masters = self.nodes.slot_owners().next().is_some() && self.nodes.slot_owners().all(is_live);
        let is_needed_for_writes =
            self.nodes.slot_owners().count() == 1 || !self.is_majority(|peer| self.nodes[peer].owns_slots());
        if is_needed_for_writes && has_live_masters && self.settings.voters == Policy::Auto {
            self.voters.incarnation = self.voters.incarnation.wrapping_add(2);
            self.save_now();
            self.broadcast_pong(facts, |_| true);
        }
    }
}
