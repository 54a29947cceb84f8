//! The syntax tree of a query. Field names and parameters are already resolved.
//!
//! Invariants: a tree is at most a few times `MAX_DEPTH` deep, which bounds the recursion of everything that walks it.
//!
//! Counterpart in C Redis: `QueryNode` of RediSearch.

use std::ops::Bound;

use redstart_base::codec::codec;

use crate::search::chinese::{self, Unigram};
use crate::search::geo::Circle;

/// A set of TEXT fields. Bit n stands for the nth TEXT field of the schema.
pub(super) type FieldMask = u128;
pub(super) const ALL_FIELDS: FieldMask = FieldMask::MAX;

#[derive(Clone, Debug)]
pub(super) struct Query {
    pub root: Node,
    /// The KNN clause, or the VSIM clause of FT.HYBRID, which selects among the documents that match `root`.
    pub knn: Option<VectorClause>,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub kind: Kind,
    /// The factor of the node's score.
    pub weight: f64,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    All,
    Nothing,
    Text(FieldMask, Pattern),
    /// Any of the patterns, in the field at this position of the schema.
    Tag(usize, Vec<Pattern>),
    Numeric(usize, NumberRange),
    Geo(usize, Circle),
    VectorRange(Box<VectorClause>),
    Missing(usize),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches every document, and adds to the score of those that match the operand.
    Optional(Box<Node>),
    /// The operand or any of the substrings. A substring gives the score only if the operand does not match.
    Fallback(Box<Node>, Vec<Substring>),
}

/// Consecutive unigrams of a Chinese document, which can start and end inside its words.
#[derive(Clone, Debug)]
pub(super) struct Substring {
    pub fields: FieldMask,
    /// The words that give the unigrams. There is at least one.
    pub words: Vec<Vec<u8>>,
    /// Takes the place of a word's inverse document frequency in the score.
    pub weight: f64,
}

impl Substring {
    /// Iterates over the unigrams, each with its text.
    pub(super) fn unigrams(&self) -> impl Iterator<Item = (Unigram, &[u8])> {
        self.words.iter().flat_map(|word| chinese::unigrams(word).map(|(range, unigram)| (unigram, &word[range])))
    }
}

/// Selects terms of a dictionary.
#[derive(Clone, Debug)]
pub(super) enum Pattern {
    /// A word with its stem and its synonyms.
    Word(Vec<u8>),
    Exact(Vec<u8>),
    Affix {
        text: Vec<u8>,
        open_start: bool,
        open_end: bool,
    },
    /// The terms within this edit distance.
    Fuzzy(Vec<u8>, usize),
    /// A pattern with `*`, `?` and backslashes.
    Wildcard(Vec<u8>),
}
codec!(enum Pattern {
    0 => Word(text), 1 => Exact(text), 2 => Affix { text, open_start, open_end }, 3 => Fuzzy(text, distance),
    4 => Wildcard(text),
});

/// Constraints on the positions at which the operands of an intersection match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Proximity {
    /// The most other words between the operands.
    pub slop: Option<u32>,
    pub in_order: bool,
}

impl Proximity {
    pub(super) const PHRASE: Proximity = Proximity { slop: Some(0), in_order: true };
}

pub(super) type NumberRange = (Bound<f64>, Bound<f64>);

/// A KNN or VECTOR_RANGE clause.
#[derive(Clone, Debug)]
pub(super) struct VectorClause {
    pub field: usize,
    pub blob: Vec<u8>,
    pub limit: VectorLimit,
    /// The name under which results have the distance.
    pub alias: Option<Vec<u8>>,
    pub ef_runtime: Option<usize>,
    pub epsilon: Option<f64>,
    /// True for `HYBRID_POLICY ADHOC_BF`.
    pub is_exact: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum VectorLimit {
    Count(usize),
    Radius(f64),
}

impl From<Kind> for Node {
    fn from(kind: Kind) -> Node {
        Node { kind, weight: 1.0 }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(query: Pattern);
