//! Nearest-neighbour search over vectors, for search indexes and vector sets.
//!
//! [`VectorIndex`] is a FLAT or HNSW index over `u32` ids that the caller chooses:
//!
//! ```text
//! let space = Space::new(Element::F32, Metric::Cosine, 384)?;       // None unless 1 <= dimension <= MAX_DIMENSION
//! let mut index = VectorIndex::new(space, Some(HnswParams::new(16, 200)));    // None selects FLAT
//! let vector = space.encode(blob)?;           // little-endian elements; or space.encode_numbers(&[0.5, ...])
//! index.insert(id, key_name, &vector);        // replaces the id's previous vector
//! index.remove(id);
//! index.nearest(&query, k, ef, Limits::NONE).hits                   // Vec<Hit { id, distance }>, nearest first
//! index.within(&query, radius, epsilon, Limits { filter: Some(&mut |id| ...), ..Limits::NONE })
//! index.distance(&query, id)                  // exact, for a brute-force scan of a small set of ids
//! ```
//!
//! To save an HNSW graph, write the key names in the order of `index.ids()`, and the byte strings of
//! `index.save_links()`. To load it, pass those strings to [`Restore::read_links`]. Then call [`Restore::attach`] for
//! each saved name in order (or [`Restore::skip`] if the key is gone), and finally [`Restore::finish`].
//!
//! [`Graph`] is the same index without the mapping of ids. It addresses vectors by *slot*, a position from 0 to
//! `len - 1`. Vector sets use it directly.
//!
//! Invariants: every result depends only on the sequence of insertions and removals, and not on the ids, the CPU or
//! whether the graph was saved and loaded in between. Equal distances are ordered by slot.
//!
//! Counterpart in C Redis: the VectorSimilarity library, and `hnsw.c` of the vector set module.

mod graph;
mod index;
mod insert;
mod kernels;
mod links;
mod remove;
mod rows;
mod search;
mod simd;
mod space;
#[cfg(test)]
mod tests;

pub use graph::{Graph, HnswParams};
pub use index::{Restore, VectorIndex};
pub use links::{Links, MAX_LEVEL};
pub use rows::Rows;
pub use search::{Found, Hit, Limits};
pub use space::{Element, MAX_DIMENSION, Metric, Space, Vector};
