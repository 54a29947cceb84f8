//! [`Lineage`]: which group a node belongs to, and which of that group's forced promotions its data comes from.
//!
//! Outside a cluster, the lineage is the whole attachment of a record: `id`, or `id;generation;term;-`. The
//! fourth field is optional and ignored. Stored records may have an offset there, and Redstart 0.8.0 requires the field.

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
    /// The predecessor's term from which this generation has its data, if that is known.
    pub(crate) previous_term: Term,
}

impl Lineage {
    /// Returns the lineage of a new group.
    pub(crate) fn first(id: GroupId) -> Lineage {
        Lineage { id, generation: 0, previous_term: Term::default() }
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
        let Lineage { id, generation, previous_term: term } = self;
        if *generation == 0 { write!(f, "{id}") } else { write!(f, "{id};{generation};{term};-") }
    }
}

impl FromStr for Lineage {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Lineage, InvalidText> {
        match text.split(';').collect::<Vec<_>>()[..] {
            [id] => Ok(Lineage::first(id.parse()?)),
            [id, generation, term, ..] => {
                Ok(Lineage { id: id.parse()?, generation: generation.parse()?, previous_term: term.parse()? })
            }
            _ => Err(InvalidText),
        }
    }
}
