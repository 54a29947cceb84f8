//! `VoterConfig`: the current voters and, during a change, the next voters.
//!
//! Invariant: during a change, every decision needs a majority of both sets (joint consensus).

use redstart_base::millis::Millis;

use crate::cluster::NodeId;

/// The value of `cluster-voters`, which selects the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The voters are the masters with slots, plus other nodes as tie-breakers if there are too few masters for a
    /// failover.
    Auto,
    Masters,
    /// The voters are exactly these nodes, regardless of the number of masters.
    Explicit(Vec<NodeId>),
}

/// Identifies a voter. `incarnation` is a random number created with the voter's state file. A node that loses the file
/// gets a new incarnation and no longer counts as that voter, because it has forgotten its votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoterId {
    pub node: NodeId,
    pub incarnation: u32,
}

/// The version of a voter configuration. The higher version wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigVersion {
    /// The epoch in which a node was elected to write this voter configuration, or 0 if there has been no configuration
    /// yet.
    pub epoch: u64,
    pub is_committed: bool,
}

impl Default for ConfigVersion {
    fn default() -> ConfigVersion {
        ConfigVersion { epoch: 0, is_committed: true }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterConfig {
    pub version: ConfigVersion,
    /// The current voters. If empty, the masters with slots vote.
    pub members: Vec<VoterId>,
    /// The new voters while the set of voters is being changed.
    pub next: Vec<VoterId>,
    /// The change in progress ends the voter configuration, so that the masters with slots vote again, as in Redis.
    pub(crate) ends: bool,
    /// An administrator has chosen these voters with CLUSTER VOTERS.
    pub(crate) is_pinned: bool,
}

impl VoterConfig {
    pub fn is_active(&self) -> bool {
        !self.members.is_empty()
    }

    fn sets(&self) -> impl Iterator<Item = &Vec<VoterId>> {
        [&self.members, &self.next].into_iter().filter(|members| !members.is_empty())
    }

    pub fn all(&self) -> impl Iterator<Item = &VoterId> {
        self.members.iter().chain(&self.next)
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.all().any(|voter| voter.node == node)
    }

    /// Returns the size of a majority of the current voters.
    pub fn quorum(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns true if a majority of the current voters satisfies `predicate` and, during a change, a majority of the
    /// new voters does too.
    pub fn has_quorum(&self, predicate: impl Fn(&VoterId) -> bool) -> bool {
        self.is_active()
            && self.sets().all(|members| members.iter().filter(|voter| predicate(voter)).count() > members.len() / 2)
    }

    /// Returns the latest time `t` for which a quorum of the voters has `when(voter) >= t`. During a change, a quorum
    /// is a majority of both the current and the new voters.
    pub(crate) fn quorum_time(&self, when: impl Fn(&VoterId) -> Option<Millis>) -> Option<Millis> {
        let of_set = |members: &Vec<VoterId>| {
            let mut times: Vec<Option<Millis>> = members.iter().map(&when).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times[members.len() / 2]
        };
        self.sets().map(of_set).min()?
    }

    /// Returns the voter configuration that is in force once the change in progress is committed.
    pub(crate) fn committed(&self) -> VoterConfig {
        let members = if self.ends { Vec::new() } else { self.next.clone() };
        VoterConfig {
            version: ConfigVersion { is_committed: true, ..self.version },
            members,
            next: Vec::new(),
            ends: false,
            ..*self
        }
    }
}
