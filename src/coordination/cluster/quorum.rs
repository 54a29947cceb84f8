//! Which nodes respond, whether they form a quorum, and whether a failover would succeed now.
//!
//! The failure detector in `failure` waits a full node timeout, because its verdict starts an election. The checks here
//! react sooner. They are used for decisions that are safe even if a slow node is mistaken for a dead one.

use redstart_base::millis::Millis;

use super::core::{Cluster, Facts};
use super::nodes::{Flags, Link, MYSELF, Node, Peer};
use super::voters::Policy;

/// A node is unresponsive if a ping has been unanswered for this long, or for the node timeout if that is shorter.
const PING_LIMIT_MS: i64 = 2_000;
/// The time after which a disconnected node counts as unresponsive. `PING_LIMIT_MS` applies to connected nodes.
const RECONNECT_LIMIT_MS: i64 = 200;

/// Why a master would not be replaced if it failed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverBlocker {
    NoMasters,
    /// No master has a replica.
    NoReplicas,
    /// If a master failed, too few of the remaining voters would respond to elect its replacement.
    NoQuorum,
    /// This master has replicas, but none of them both responds and may stand for election.
    NoCandidate(Peer),
    /// The replicas of this node could not win the election of `min-replicas-to-ack`.
    NoGroupElection,
}

impl Cluster {
    /// Returns true if the node has replied since this node started and no ping to it is late.
    pub fn is_responsive(&self, facts: &Facts, peer: Peer) -> bool {
        let node = &self.nodes[peer];
        let limit = if Cluster::is_linked(node) { self.ping_limit() } else { RECONNECT_LIMIT_MS };
        // Do not count the time for which this node was stalled, because the peer's PONG may be waiting unread. That
        // does not apply to a failed peer, or a node that stalls often would never find it unresponsive.
        let counted_from = |at: Millis| if node.has_failed() { at } else { at.max(self.awake_since(facts.now)) };
        let is_on_time = node.ping_sent.is_none_or(|at| facts.now.since(counted_from(at)) <= limit);
        peer == MYSELF || node.acked_ping_sent.is_some() && is_on_time && !node.flags.has(Flags::PFAIL)
    }

    /// Returns true if the nodes that satisfy `includes` are a majority of the masters with slots, which is the quorum
    /// in Redis.
    pub(super) fn is_master_majority(&self, includes: impl Fn(Peer) -> bool) -> bool {
        self.nodes.slot_owners().filter(|(peer, _)| includes(*peer)).count() >= self.nodes.quorum()
    }

    /// Returns false if an election cannot get a quorum, because too many voters are disconnected, are late to reply or
    /// have left. A node that has not been pinged yet is assumed to be reachable.
    pub(super) fn may_reach_quorum(&self, facts: &Facts) -> bool {
        let may_answer = |peer: Peer| {
            let node = &self.nodes[peer];
            // After this node's start, the first connection attempt stands for the first ping.
            let is_connecting = matches!(node.link, Link::Connecting) && node.acked_ping_sent.is_none();
            let is_pending =
                |at| (Cluster::is_linked(node) || is_connecting) && facts.now.since(at) <= self.ping_limit();
            peer == MYSELF || node.ping_sent.is_none_or(is_pending)
        };
        let may_vote = |peer: Peer| {
            may_answer(peer)
                && (self.is_valid_voter(peer) || self.nodes[peer].data_received.is_none() && peer != MYSELF)
        };
        self.is_majority(may_vote) || self.settings.voters == Policy::Masters && self.is_master_majority(may_answer)
    }

    pub(super) fn ping_limit(&self) -> i64 {
        PING_LIMIT_MS.min(self.settings.node_timeout)
    }

    /// Returns true if this replica responds and would stand for election if its master failed.
    pub(super) fn is_candidate(&self, facts: &Facts, peer: Peer, node: &Node) -> bool {
        let is_eligible = match node.lease_header {
            _ if peer == MYSELF => self.election_blocker(facts, false).is_none(),
            Some(header) => header.is_eligible,
            None => node.offset > 0 && !node.flags.has(Flags::NO_FAILOVER),
        };
        is_eligible && self.is_responsive(facts, peer)
    }

    pub(super) fn has_candidate(&self, facts: &Facts, master: Peer) -> bool {
        self.nodes.replicas_of(master).any(|(peer, node)| self.is_candidate(facts, peer, node))
    }

    /// Returns `None` if every master that has replicas would be replaced if it failed now.
    pub fn failover_blocker(&self, facts: &Facts) -> Option<FailoverBlocker> {
        let masters: Vec<Peer> = self.nodes.slot_owners().map(|(peer, _)| peer).collect();
        let responsive: Vec<Peer> = self
            .nodes
            .iter()
            .map(|(peer, _)| peer)
            .filter(|peer| self.is_valid_voter(*peer) && self.is_responsive(facts, *peer))
            .collect();
        // Checks whether the responsive voters form a quorum without `master`. Without a voter configuration only
        // masters vote, and counting them is enough.
        let has_quorum_without = |master: &Peer| match self.has_voter_config() {
            true => self.is_majority(|peer| peer != *master && responsive.contains(&peer)),
            false => responsive.len() > masters.len() / 2 + usize::from(responsive.binary_search(master).is_ok()),
        };
        let mut replicated: Vec<Peer> = self.nodes.iter().filter_map(|(_, node)| node.master).collect();
        replicated.retain(|master| self.nodes[*master].owns_slots());
        if masters.is_empty() {
            Some(FailoverBlocker::NoMasters)
        } else if !masters.iter().all(has_quorum_without) {
            Some(FailoverBlocker::NoQuorum)
        } else if replicated.is_empty() {
            Some(FailoverBlocker::NoReplicas)
        } else if self.group_blocks_failover() {
            Some(FailoverBlocker::NoGroupElection)
        } else {
            let candidates = self.nodes.iter().filter(|(peer, node)| self.is_candidate(facts, *peer, node));
            let covered: std::collections::BTreeSet<Peer> = candidates.filter_map(|(_, node)| node.master).collect();
            replicated.into_iter().find(|master| !covered.contains(master)).map(FailoverBlocker::NoCandidate)
        }
    }
}
