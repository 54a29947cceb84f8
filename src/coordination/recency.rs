//! The result of comparing two copies of a dataset.

/// How one copy relates to another. `Older` includes an equal copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recency {
    Newer,
    Older,
    Unknown,
}
