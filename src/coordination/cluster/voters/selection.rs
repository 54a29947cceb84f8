//! Chooses the voter configuration that fits the current topology.
//!
//! With one or two masters the voters are the masters plus tie-breakers, three nodes in all, so a majority of two
//! masters is also a majority of the voters. A single master depends on its tie-breakers, and gets four if there are
//! that many. If there are too few tie-breakers, the standard Redis quorum applies. `change` puts the choice into
//! force.

use super::{Policy, VoterConfig, VoterId};
use crate::cluster::NodeId;
use crate::cluster::core::{Cluster, Facts};
use crate::cluster::nodes::{Flags, MYSELF, Peer};

/// The number of voters in a cluster of one or two masters. Three voters keep a majority if one fails.
const VOTER_COUNT: usize = 3;
/// The number of voters of a single master that has enough other nodes. Five voters keep a majority if two fail.
const SINGLE_MASTER_VOTER_COUNT: usize = 5;
/// The set of voters is not changed for this many node timeouts after a master stops responding, because a change would
/// delay the failover election.
const FAILOVER_TIMEOUTS: i64 = 3;

/// A change of the voter configuration that this node should propose.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub config: VoterConfig,
    /// The current voters tolerate fewer failures than they should, so the change starts without waiting for the
    /// cluster topology to stabilize.
    pub is_urgent: bool,
}

/// Why a cluster of one or two masters has no voter configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoConfigReason {
    /// The setting `cluster-voters masters` lets only the masters vote.
    Policy,
    /// The cluster has a node that does not run Redstart.
    Foreign,
    /// Fewer than three nodes respond, or a single master has no replica that may replace it.
    TooFew,
    /// `cluster-voters` names an unknown node.
    Unknown,
    /// The cluster has enough nodes, but a master is down, and creating the voter configuration needs every master.
    MasterDown,
    /// The voter configuration is about to be created.
    Soon,
}

impl NoConfigReason {
    /// Returns the log line for a cluster that has lost a master and cannot replace it.
    pub(crate) fn no_failover_warning(self) -> String {
        const TOO_FEW_MASTERS: &str = "With fewer than three masters there is no automatic failover";
        let why = match self {
            Self::Policy => format!("{TOO_FEW_MASTERS} while 'cluster-voters masters' is set"),
            Self::Foreign => format!("{TOO_FEW_MASTERS} while a node runs Redis or Valkey"),
            Self::TooFew => format!("{TOO_FEW_MASTERS} without three nodes, including a replica that may take over"),
            Self::Unknown => format!("{TOO_FEW_MASTERS} while 'cluster-voters' names an unknown node"),
            Self::MasterDown | Self::Soon => "There is no automatic failover, because a master became unreachable \
                before the cluster had chosen a tie-breaker"
                .to_owned(),
        };
        format!("{why}. Bring the master back, or run CLUSTER FAILOVER TAKEOVER on its replica to promote it")
    }
}

impl Cluster {
    pub fn no_config_reason(&self, facts: &Facts) -> NoConfigReason {
        let responsive = self.nodes.iter().filter(|(peer, _)| self.is_responsive(facts, *peer)).count();
        let known = self.nodes.iter().filter(|(_, node)| !node.is_in_handshake()).count();
        let is_master_down = self.nodes.slot_owners().any(|(_, node)| node.is_failing());
        match &self.settings.voters {
            Policy::Masters => NoConfigReason::Policy,
            _ if self.has_foreign_node() => NoConfigReason::Foreign,
            Policy::Explicit(nodes) if nodes.iter().any(|id| self.nodes.find(*id).is_none()) => NoConfigReason::Unknown,
            Policy::Auto
                if (if is_master_down { known } else { responsive }) < VOTER_COUNT
                    || self.nodes.slot_owners().count() == 1 && !self.has_replica_for_failover() =>
            {
                NoConfigReason::TooFew
            }
            _ if is_master_down => NoConfigReason::MasterDown,
            _ => NoConfigReason::Soon,
        }
    }

    fn has_foreign_node(&self) -> bool {
        self.nodes
            .iter()
            .any(|(peer, node)| peer != MYSELF && node.data_received.is_some() && !node.supports_extensions())
    }

    /// Returns the change of the voter configuration to propose, or `None` if the current voters fit the cluster
    /// topology or cannot be improved now.
    pub(super) fn propose_config(&self, facts: &Facts) -> Option<Proposal> {
        let masters: Vec<Peer> = self.nodes.slot_owners().map(|(peer, _)| peer).collect();
        match &self.settings.voters {
            _ if masters.is_empty() => None,
            _ if self.has_foreign_node() => self.propose_masters_rule(facts, &masters),
            Policy::Masters => self.propose_masters_rule(facts, &masters),
            Policy::Explicit(ids) => self.propose_explicit_voters(facts, &masters, ids),
            Policy::Auto if masters.len() >= VOTER_COUNT => self.propose_masters_rule(facts, &masters),
            Policy::Auto if masters.len() == 1 && !self.has_replica_for_failover() => {
                self.propose_masters_rule(facts, &masters)
            }
            Policy::Auto if self.keeps_config() || self.awaits_failover(facts) => None,
            Policy::Auto => match self.choose_voters(facts, &masters) {
                Some(voters) => self.change_to(facts, &masters, &voters),
                None => self.propose_masters_rule(facts, &masters),
            },
        }
    }

    /// Returns true if some replica could replace its master. Without such a replica, it is not worth making a single
    /// master's writes depend on other voting nodes.
    fn has_replica_for_failover(&self) -> bool {
        self.nodes.iter().any(|(_, node)| node.master.is_some() && !node.flags.has(Flags::NO_FAILOVER))
    }

    /// Returns true if the voter configuration must stay until a voter fails or leaves. This applies if it was chosen
    /// with CLUSTER VOTERS.
    fn keeps_config(&self) -> bool {
        let is_present = |voter: &VoterId| self.peer_of(voter).is_some_and(|peer| !self.nodes[peer].is_failing());
        let is_not_seen_yet = |voter: &VoterId| {
            let node = self.nodes.find(voter.node).filter(|peer| *peer != MYSELF).map(|peer| &self.nodes[peer]);
            node.is_some_and(|node| node.data_received.is_none() && !node.is_failing())
        };
        self.has_voter_config()
            && self.voters.config.is_pinned
            && self.voters.config.all().all(|voter| is_present(voter) || is_not_seen_yet(voter))
    }

    /// Returns true if a master has recently stopped responding, so that one of its replicas may be about to replace it.
    pub(super) fn awaits_failover(&self, facts: &Facts) -> bool {
        self.nodes.slot_owners().any(|(peer, node)| {
            let last_seen = node.data_received.unwrap_or(self.stall_detector.started);
            let is_electing = self.nodes.replicas_of(peer).any(|(replica, _)| self.requests_votes(facts, replica));
            let time_for_disks = if is_electing { self.sync_limit_ms() } else { 0 };
            let is_recent =
                facts.now.since(last_seen) <= FAILOVER_TIMEOUTS * self.settings.node_timeout + time_for_disks;
            is_recent && !self.is_responsive(facts, peer)
        })
    }

    /// Returns true if the masters with slots should be the voters, as in Redis, all of them respond, and the current
    /// voters can make that change. An explicit voter configuration would be ended at once in that state.
    pub(super) fn needs_no_voter_config(&self, facts: &Facts) -> bool {
        let has_enough_masters =
            self.settings.voters == Policy::Auto && self.nodes.slot_owners().count() >= VOTER_COUNT;
        (has_enough_masters || self.settings.voters == Policy::Masters || self.has_foreign_node())
            && self.nodes.slot_owners().all(|(peer, _)| self.is_responsive(facts, peer))
            && (!self.has_voter_config() || self.may_reach_quorum(facts))
    }

    /// Returns the proposal to end the voter configuration and let the masters with slots vote as in Redis, if that is
    /// possible now.
    fn propose_masters_rule(&self, facts: &Facts, masters: &[Peer]) -> Option<Proposal> {
        if !self.has_voter_config() || !masters.iter().all(|peer| self.is_responsive(facts, *peer)) {
            return None;
        }
        // A Redis or Valkey master has no voter incarnation number, so use 0.
        let voter =
            |peer: &Peer| self.voter_id_of(*peer).unwrap_or(VoterId { node: self.nodes[*peer].id, incarnation: 0 });
        let (members, next) = (self.voters.config.members.clone(), masters.iter().map(voter).collect());
        Some(Proposal { config: VoterConfig { members, next, ends: true, ..VoterConfig::default() }, is_urgent: true })
    }

    /// Returns the proposal to make the nodes that `cluster-voters` names the voters. These nodes stay voters while
    /// they are down.
    fn propose_explicit_voters(&self, facts: &Facts, masters: &[Peer], ids: &[NodeId]) -> Option<Proposal> {
        let voters: Vec<Peer> = ids.iter().map(|id| self.nodes.find(*id)).collect::<Option<_>>()?;
        let is_ready = |peer: &Peer| self.is_current_voter(*peer) || self.can_vote(facts, *peer);
        voters.iter().all(is_ready).then(|| self.change_to(facts, masters, &voters))?
    }

    fn change_to(&self, facts: &Facts, masters: &[Peer], voters: &[Peer]) -> Option<Proposal> {
        let voter_ids_of =
            |peers: &[Peer]| peers.iter().map(|peer| self.voter_id_of(*peer)).collect::<Option<Vec<_>>>();
        let (current, next) = (&self.voters.config.members, voter_ids_of(voters)?);
        let is_same = next.len() == current.len() && next.iter().all(|voter| current.contains(voter));
        // Most new voters must respond, because once a change has started, every decision needs their majority too.
        let can_finish = voters.iter().filter(|peer| self.is_responsive(facts, **peer)).count() > voters.len() / 2;
        if is_same || !can_finish {
            return None;
        }
        let is_healthy = |voter: &VoterId| self.peer_of(voter).is_some_and(|peer| self.is_responsive(facts, peer));
        let is_urgent = match self.has_voter_config() {
            true => !(current.iter().all(is_healthy) && masters.iter().all(|peer| self.is_current_voter(*peer))),
            // Creating a voter configuration is urgent if the cluster has had one before. Otherwise the cluster's setup
            // may be incomplete, so wait for its topology to stabilize.
            false => self.voters.config.version.epoch > 0,
        };
        let members = if self.has_voter_config() { current.clone() } else { voter_ids_of(masters)? };
        Some(Proposal { config: VoterConfig { members, next, ..VoterConfig::default() }, is_urgent })
    }

    /// Returns the voters to use, or `None` if there are too few nodes.
    fn choose_voters(&self, facts: &Facts, masters: &[Peer]) -> Option<Vec<Peer>> {
        let three = self.with_tie_breakers(facts, masters, VOTER_COUNT)?;
        let has_majority_on_host = |voters: &[Peer], peer: Peer| self.count_on_host(voters, peer) > voters.len() / 2;
        // Five voters are worse if the loss of one host would end their quorum, but not that of the three.
        let is_as_safe = |five: &Vec<Peer>| {
            five.iter().all(|peer| !has_majority_on_host(five, *peer) || has_majority_on_host(&three, *peer))
        };
        let five = self.with_tie_breakers(facts, &three, SINGLE_MASTER_VOTER_COUNT);
        Some(five.filter(|five| masters.len() == 1 && is_as_safe(five)).unwrap_or(three))
    }

    /// Returns how many of `voters` run on the host of `peer`.
    fn count_on_host(&self, voters: &[Peer], peer: Peer) -> usize {
        voters.iter().filter(|voter| self.nodes[**voter].address.host == self.nodes[peer].address.host).count()
    }

    /// Adds tie-breakers to `voters` until there are `count`. Returns `None` if there are too few nodes. The preferred
    /// tie-breakers are, in order: a master without slots, a node on a host with few voters, and a node that votes
    /// already.
    fn with_tie_breakers(&self, facts: &Facts, voters: &[Peer], count: usize) -> Option<Vec<Peer>> {
        let mut chosen = voters.to_vec();
        while chosen.len() < count {
            let candidates =
                self.nodes.iter().filter(|(peer, _)| !chosen.contains(peer) && self.can_vote(facts, *peer));
            let (best, _) = candidates.min_by_key(|(peer, node)| {
                (!node.is_master(), self.count_on_host(&chosen, *peer), !self.is_current_voter(*peer), node.id)
            })?;
            chosen.push(best);
        }
        Some(chosen)
    }

    /// Returns true if the node responds and is still a member of this cluster. A node that was reset still answers
    /// pings, but sends none.
    pub(super) fn can_vote(&self, facts: &Facts, peer: Peer) -> bool {
        let node = &self.nodes[peer];
        let knows_this_node = node.lease_header.is_some_and(|header| node.ping_incarnation == Some(header.incarnation));
        let may_join = knows_this_node && Cluster::is_linked(node);
        self.is_responsive(facts, peer) && (peer == MYSELF || may_join || self.is_current_voter(peer))
    }

    pub(super) fn is_current_voter(&self, peer: Peer) -> bool {
        self.is_voter_in(&self.voters.config, peer)
    }

    pub(super) fn is_voter_in(&self, config: &VoterConfig, peer: Peer) -> bool {
        config.members.iter().any(|voter| self.peer_of(voter) == Some(peer))
    }

    pub(super) fn voter_id_of(&self, peer: Peer) -> Option<VoterId> {
        let node = &self.nodes[peer];
        let incarnation = if peer == MYSELF {
            Some(self.voters.incarnation)
        } else {
            node.lease_header.map(|header| header.incarnation)
        };
        // For a voter that has been down since this node started, use its incarnation number from the voter
        // configuration.
        let recorded =
            || self.voters.config.members.iter().find(|voter| voter.node == node.id && node.data_received.is_none());
        incarnation.map(|incarnation| VoterId { node: node.id, incarnation }).or_else(|| recorded().copied())
    }
}
