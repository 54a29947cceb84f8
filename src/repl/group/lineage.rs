//! [`Lineage`]: which group a node belongs to, and which of that group's forced promotions its data comes from.
//!
//! Outside a cluster, the lineage is the whole attachment of a record: `id`, or `id;generation;term;offset`. Earlier
//! releases read the id and forward the rest unchanged.

use std::fmt;
use std::str::FromStr;

use super::{InvalidText, Term};

/// The random id of a group. The terms and offsets of different groups cannot be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    pub id: GroupId,
    /// The number of the term in which an administrator has last forced a promotion or switched the directive, or 0.
    /// An election finds only the writes of one generation.
    pub generation: u64,
    /// Where this generation has left its predecessor. It lacks the predecessor's later writes.
    pub origin: Position,
}

/// A point in a group's replication stream. Positions compare by term first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: Term,
    pub offset: u64,
}

impl Lineage {
    /// Returns the lineage of a new group.
    pub fn first(id: GroupId) -> Lineage {
        Lineage { id, generation: 0, origin: Position::default() }
    }

    /// Returns true if a master of an earlier generation has kept its write quorum after this generation left it.
    /// `progress` is that master's [`Group::progress`](super::Group::progress).
    pub fn is_detached_from(&self, term: Term, progress: Option<u64>) -> bool {
        progress.is_some_and(|offset| Position { term, offset } > self.origin)
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for GroupId {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<GroupId, InvalidText> {
        Ok(GroupId(text.parse()?))
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Lineage { id, generation, origin: Position { term, offset } } = self;
        if *generation == 0 { write!(f, "{id}") } else { write!(f, "{id};{generation};{term};{offset}") }
    }
}

impl FromStr for Lineage {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Lineage, InvalidText> {
        match text.split(';').collect::<Vec<_>>()[..] {
            [id] => Ok(Lineage::first(id.parse()?)),
            [id, generation, term, offset, ..] => {
                let origin = Position { term: term.parse()?, offset: offset.parse()? };
                Ok(Lineage { id: id.parse()?, generation: generation.parse()?, origin })
            }
            _ => Err(InvalidText),
        }
    }
}
