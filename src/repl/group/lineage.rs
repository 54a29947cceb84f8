//! [`Lineage`]: which group a node belongs to, and which of that group's forced promotions its data comes from.
//!
//! Outside a cluster, the lineage is the whole attachment of a record: `id`, or `id;generation`. Earlier releases read
//! the id and forward the rest unchanged.

use std::fmt;
use std::str::FromStr;

use super::InvalidText;

/// The random id of a group. The terms and offsets of different groups cannot be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    pub id: GroupId,
    /// The number of the term in which an administrator has last forced a promotion or switched the directive, or 0.
    /// An election finds only the writes of one generation.
    pub generation: u64,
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
        if self.generation == 0 { write!(f, "{}", self.id) } else { write!(f, "{};{}", self.id, self.generation) }
    }
}

impl FromStr for Lineage {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Lineage, InvalidText> {
        let (id, generation) = text.split_once(';').unwrap_or((text, "0"));
        Ok(Lineage { id: id.parse()?, generation: generation.parse()? })
    }
}
