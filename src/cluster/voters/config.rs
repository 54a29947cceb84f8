//! [`List`]: who decides, and while that changes, who will.
//!
//! *Duty:* majorities. *Does not know:* nodes, time. *Invariant:* while a list changes, what it decides takes a majority of
//! both sets.

use crate::base::millis::Millis;
use crate::cluster::NodeId;

/// `cluster-voters`: who should decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The masters with slots. Where they are too few to replace one of them, a list of nodes.
    Auto,
    Masters,
    /// These nodes, however many masters there are.
    Explicit(Vec<NodeId>),
}

/// A node with a say. Its token was made with its file, so one that has lost its disk has lost its seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoterId {
    pub node: NodeId,
    pub incarnation: u32,
}

/// Of two lists the one with the higher number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigVersion {
    /// In which it was made by whoever was elected to do so. 0: there was none yet.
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
    /// Nobody: the masters with slots decide.
    pub members: Vec<VoterId>,
    /// While it changes: who comes.
    pub next: Vec<VoterId>,
    /// With this change the masters with slots decide again.
    pub ends: bool,
    /// An administrator has chosen these voters with CLUSTER VOTERS.
    pub is_pinned: bool,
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

    /// How many of the list decide.
    pub fn quorum(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Whether a majority of each set does.
    pub fn has_quorum(&self, predicate: impl Fn(&VoterId) -> bool) -> bool {
        self.is_active()
            && self.sets().all(|members| members.iter().filter(|voter| predicate(voter)).count() > members.len() / 2)
    }

    /// Since when a majority of each set has done something.
    pub fn quorum_time(&self, when: impl Fn(&VoterId) -> Option<Millis>) -> Option<Millis> {
        let of_set = |members: &Vec<VoterId>| {
            let mut times: Vec<Option<Millis>> = members.iter().map(&when).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times[members.len() / 2]
        };
        self.sets().map(of_set).min()?
    }

    /// What the change leads to.
    pub fn committed(&self) -> VoterConfig {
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
