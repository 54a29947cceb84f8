//! Chooses the voter set that fits the current topology.
//!
//! With one or two masters the set is the masters plus tie-breakers, three nodes in all, so a majority of the masters is
//! also a majority of a two-master set. If there are too few tie-breakers the masters' rule applies. `change` puts the
//! choice into force.

use super::{List, Policy, Seat};
use crate::cluster::NodeId;
use crate::cluster::core::{Cluster, Facts};
use crate::cluster::nodes::{Flags, MYSELF, Peer};

/// Three voters tolerate the loss of one.
const SEATS: usize = 3;
/// For this many node timeouts after a master stops responding the set stays as it is: a new set would delay the election.
const FAILOVER_TIMEOUTS: i64 = 3;

/// A change of the voter set that should be made.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub list: List,
    /// The current set tolerates fewer failures than it should, so the change does not wait for the topology to settle.
    pub is_urgent: bool,
}

/// Why a cluster of one or two masters has no voter set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoList {
    /// `cluster-voters masters`.
    Policy,
    /// Some node is not Redstart.
    Foreign,
    /// Fewer than three nodes respond, or a single master has no replica that may replace it.
    TooFew,
    /// `cluster-voters` names a node that this node does not know.
    Unknown,
    /// The set is about to be created.
    Soon,
}

impl Cluster {
    pub fn lacks_list(&self, facts: &Facts) -> NoList {
        let responsive = self.nodes.iter().filter(|(peer, _)| self.is_responsive(facts, *peer)).count();
        match &self.settings.voters {
            Policy::Masters => NoList::Policy,
            _ if self.has_foreign_node() => NoList::Foreign,
            Policy::These(nodes) if nodes.iter().any(|id| self.nodes.find(*id).is_none()) => NoList::Unknown,
            Policy::Auto
                if responsive < SEATS || self.nodes.voters().count() == 1 && !self.has_replica_for_failover() =>
            {
                NoList::TooFew
            }
            _ => NoList::Soon,
        }
    }

    fn has_foreign_node(&self) -> bool {
        self.nodes.iter().any(|(peer, node)| peer != MYSELF && node.heard.is_some() && !node.is_kin())
    }

    /// Returns the change to propose, or `None` if the current set fits or cannot be improved now.
    pub(super) fn wanted_list(&self, facts: &Facts) -> Option<Wanted> {
        let masters: Vec<Peer> = self.nodes.voters().map(|(peer, _)| peer).collect();
        match &self.settings.voters {
            _ if masters.is_empty() => None,
            _ if self.has_foreign_node() => self.end_of_list(facts, &masters),
            Policy::Masters => self.end_of_list(facts, &masters),
            Policy::These(ids) => self.configured_list(facts, &masters, ids),
            Policy::Auto if masters.len() >= SEATS => self.end_of_list(facts, &masters),
            Policy::Auto if masters.len() == 1 && !self.has_replica_for_failover() => self.end_of_list(facts, &masters),
            Policy::Auto if self.keeps_list() || self.awaits_failover(facts, &masters) => None,
            Policy::Auto => match self.with_tie_breakers(facts, &masters) {
                Some(voters) => self.change_to(facts, &masters, &voters),
                None => self.end_of_list(facts, &masters),
            },
        }
    }

    /// A single master depends on its tie-breakers, which is only worthwhile if it can be replaced.
    fn has_replica_for_failover(&self) -> bool {
        self.nodes.iter().any(|(_, node)| node.master.is_some() && !node.flags.has(Flags::NO_FAILOVER))
    }

    /// A set chosen with CLUSTER VOTERS stays until one of its members fails or leaves. So does one with voters of revision
    /// 1, which would refuse the planned failovers of an upgrade after each change.
    fn keeps_list(&self) -> bool {
        let is_present = |seat: &Seat| self.peer_of(seat).is_some_and(|peer| !self.nodes[peer].is_silent());
        let is_unheard = |seat: &Seat| {
            let node = self.nodes.find(seat.node).filter(|peer| *peer != MYSELF).map(|peer| &self.nodes[peer]);
            node.is_some_and(|node| node.heard.is_none() && !node.is_silent())
        };
        let is_older = |seat: &Seat| self.peer_of(seat).is_some_and(|peer| self.nodes[peer].is_revision_1());
        (self.voters.list.is_pinned || self.voters.list.all().any(is_older))
            && self.voters.list.all().all(|seat| is_present(seat) || is_unheard(seat))
    }

    fn awaits_failover(&self, facts: &Facts, masters: &[Peer]) -> bool {
        masters.iter().any(|peer| {
            let last_heard = self.nodes[*peer].heard.unwrap_or(self.watch.started);
            let is_recent = facts.now.since(last_heard) <= FAILOVER_TIMEOUTS * self.settings.node_timeout;
            is_recent && !self.is_responsive(facts, *peer)
        })
    }

    /// Returns true if any voter set would be ended at once, because all masters respond and their rule is to apply.
    pub(super) fn needs_no_list(&self, facts: &Facts) -> bool {
        let has_enough_masters = self.settings.voters == Policy::Auto && self.nodes.voters().count() >= SEATS;
        (has_enough_masters || self.settings.voters == Policy::Masters || self.has_foreign_node())
            && self.nodes.voters().all(|(peer, _)| self.is_responsive(facts, peer))
    }

    /// The change back to the masters' rule.
    fn end_of_list(&self, facts: &Facts, masters: &[Peer]) -> Option<Wanted> {
        if !self.has_list() || !masters.iter().all(|peer| self.is_responsive(facts, *peer)) {
            return None;
        }
        // A Redis or Valkey master has no token.
        let seat = |peer: &Peer| self.seat_of(*peer).unwrap_or(Seat { node: self.nodes[*peer].id, token: 0 });
        let (seats, next) = (self.voters.list.seats.clone(), masters.iter().map(seat).collect());
        Some(Wanted { list: List { seats, next, ends: true, ..List::default() }, is_urgent: true })
    }

    /// The nodes that `cluster-voters` names. They stay voters while they are down.
    fn configured_list(&self, facts: &Facts, masters: &[Peer], ids: &[NodeId]) -> Option<Wanted> {
        let voters: Vec<Peer> = ids.iter().map(|id| self.nodes.find(*id)).collect::<Option<_>>()?;
        let is_ready = |peer: &Peer| self.is_seated(*peer) || self.can_vote(facts, *peer);
        voters.iter().all(is_ready).then(|| self.change_to(facts, masters, &voters))?
    }

    fn change_to(&self, facts: &Facts, masters: &[Peer], voters: &[Peer]) -> Option<Wanted> {
        let seats_of = |peers: &[Peer]| peers.iter().map(|peer| self.seat_of(*peer)).collect::<Option<Vec<_>>>();
        let (current, next) = (&self.voters.list.seats, seats_of(voters)?);
        let is_same = next.len() == current.len() && next.iter().all(|seat| current.contains(seat));
        // A change that the new set cannot confirm would block the old set too.
        let can_finish = voters.iter().filter(|peer| self.is_responsive(facts, **peer)).count() > voters.len() / 2;
        if is_same || !can_finish {
            return None;
        }
        let is_healthy = |seat: &Seat| self.peer_of(seat).is_some_and(|peer| self.is_responsive(facts, peer));
        let is_urgent = match self.has_list() {
            true => !(current.iter().all(is_healthy) && masters.iter().all(|peer| self.is_seated(*peer))),
            // Only a cluster that has never had a set may still be under construction.
            false => self.voters.list.number.epoch > 0,
        };
        let seats = if self.has_list() { current.clone() } else { seats_of(masters)? };
        Some(Wanted { list: List { seats, next, ..List::default() }, is_urgent })
    }

    /// Returns the masters and enough tie-breakers, or `None` if there are too few. The order of preference is a master
    /// without slots, a node on a host without another voter, and a node that votes already.
    fn with_tie_breakers(&self, facts: &Facts, masters: &[Peer]) -> Option<Vec<Peer>> {
        let mut chosen = masters.to_vec();
        while chosen.len() < SEATS {
            let candidates =
                self.nodes.iter().filter(|(peer, _)| !chosen.contains(peer) && self.can_vote(facts, *peer));
            let (best, _) = candidates.min_by_key(|(peer, node)| {
                let shares_host = chosen.iter().any(|other| self.nodes[*other].address.host == node.address.host);
                (!node.is_master(), shares_host, !self.is_seated(*peer), node.id)
            })?;
            chosen.push(best);
        }
        Some(chosen)
    }

    /// Returns true if the node responds and takes part in this cluster. A node that was reset still answers pings, but
    /// sends none.
    pub(super) fn can_vote(&self, facts: &Facts, peer: Peer) -> bool {
        let node = &self.nodes[peer];
        let knows_this_node = node.stamp.is_some_and(|stamp| node.ping_token == Some(stamp.token));
        self.is_responsive(facts, peer) && (peer == MYSELF || knows_this_node || self.is_seated(peer))
    }

    fn is_seated(&self, peer: Peer) -> bool {
        self.voters.list.seats.iter().any(|seat| self.peer_of(seat) == Some(peer))
    }

    pub(super) fn seat_of(&self, peer: Peer) -> Option<Seat> {
        let node = &self.nodes[peer];
        let token = if peer == MYSELF { Some(self.voters.token) } else { node.stamp.map(|stamp| stamp.token) };
        // A voter that has been down since this node started keeps the token that the set has for it.
        let recorded = || self.voters.list.seats.iter().find(|seat| seat.node == node.id && node.heard.is_none());
        token.map(|token| Seat { node: node.id, token }).or_else(|| recorded().copied())
    }
}
