//! [`Membership`]: the nodes that count toward the quorums of an acknowledgement group.
//!
//! With N members, a write needs K + 1 of them (the master and K replicas) and an election needs N - K. The two sizes
//! add up to more than N, so every election includes a node that has every acknowledged write.
//!
//! The members change by joint consensus: for a while, both quorums are needed in the old and in the new set.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::InvalidText;

/// The random identifier of a node. A node that loses its group file gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u64);

/// One set of members, including the master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSet {
    /// The value of `min-replicas-to-ack` that applies to this set.
    pub acks: usize,
    pub nodes: BTreeSet<NodeId>,
}

impl MemberSet {
    pub(super) fn count(&self, is_counted: impl Fn(NodeId) -> bool) -> usize {
        self.nodes.iter().filter(|node| is_counted(**node)).count()
    }

    /// Returns the number of members that an election needs.
    pub(crate) fn election_quorum(&self) -> usize {
        self.nodes.len().saturating_sub(self.acks).max(1)
    }
}

/// No set before the group has formed, the old and the new set during a change, and otherwise one set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership(pub Vec<MemberSet>);

impl Membership {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true for a group of two, in which every write is on both members.
    pub(crate) fn is_pair(&self) -> bool {
        matches!(&self.0[..], [set] if set.nodes.len() == 2)
    }

    /// Returns true if the node is in every set.
    pub(crate) fn includes(&self, id: NodeId) -> bool {
        !self.is_empty() && self.0.iter().all(|set| set.nodes.contains(&id))
    }

    /// Returns the nodes of all sets. During a change, a node may occur twice.
    pub(crate) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().flat_map(|set| &set.nodes).copied()
    }

    /// Returns true if the two memberships have a common node.
    pub(crate) fn overlaps(&self, other: &Membership) -> bool {
        self.all().any(|id| other.all().any(|it| it == id))
    }

    /// Returns true if the given nodes are enough to acknowledge a write.
    pub(crate) fn has_write_quorum(&self, is_counted: impl Fn(NodeId) -> bool) -> bool {
        !self.is_empty() && self.0.iter().all(|set| set.count(&is_counted) > set.acks)
    }

    /// Returns true if the given nodes are enough for an election.
    pub(crate) fn has_election_quorum(&self, is_counted: impl Fn(NodeId) -> bool) -> bool {
        !self.is_empty() && self.0.iter().all(|set| set.count(&is_counted) >= set.election_quorum())
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for NodeId {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<NodeId, InvalidText> {
        Ok(NodeId(u64::from_str_radix(text, 16)?))
    }
}

/// The text is `-`, or the sets separated by `/`. A set is K followed by `+id` for each member.
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("-");
        }
        for (at, set) in self.0.iter().enumerate() {
            write!(f, "{}{}", if at == 0 { "" } else { "/" }, set.acks)?;
            set.nodes.iter().try_for_each(|node| write!(f, "+{node}"))?;
        }
        Ok(())
    }
}

impl FromStr for Membership {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Membership, InvalidText> {
        if text == "-" {
            return Ok(Membership::default());
        }
        let parse_set = |text: &str| {
            let (acks, nodes) = text.split_once('+').ok_or(InvalidText)?;
            Ok(MemberSet { acks: acks.parse()?, nodes: nodes.split('+').map(str::parse).collect::<Result<_, _>>()? })
        };
        text.split('/').map(parse_set).collect::<Result<_, _>>().map(Membership)
    }
}
