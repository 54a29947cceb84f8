//! [`Recency`]: the answer to the question which of two copies of the data is newer.

/// How one copy of the data compares with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recency {
    /// The copy has writes that the other lacks.
    Newer,
    /// The other copy has all writes of this one. Equal copies are included.
    Older,
    /// Each copy may have writes that the other lacks.
    Unknown,
}
