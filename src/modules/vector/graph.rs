//! Vectors in consecutive slots, with or without an HNSW graph (Malkov and Yashunin, arXiv:1603.09320).
//!
//! Unlike in the paper, links are mutual. `insert.rs`, `remove.rs` and `search.rs` hold the algorithms.
//!
//! Invariants: `links` has one node per vector, or no nodes if the index is FLAT.
//!
//! Counterpart in C Redis: `HNSW` in `hnsw.h`.

use super::links::{Links, MAX_LEVEL};
use super::rows::Rows;
use super::space::{Space, Vector};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HnswParams {
    pub(super) m: usize,
    pub(super) ef_construction: usize,
}

impl HnswParams {
    pub const MAX_M: usize = 4096;

    /// `m` is the number of links that a new node gets, and is limited to the range from 2 to `MAX_M`.
    /// `ef_construction` is the number of candidates from which they are chosen.
    pub fn new(m: usize, ef_construction: usize) -> HnswParams {
        HnswParams { m: m.clamp(2, HnswParams::MAX_M), ef_construction }
    }
}

#[derive(Clone, Debug)]
pub struct Graph {
    pub(super) space: Space,
    /// `None` for a FLAT index, which answers every query with a scan.
    pub(super) params: Option<HnswParams>,
    pub(super) vectors: Rows<u8>,
    pub(super) links: Links,
}

impl Graph {
    pub fn new(space: Space, params: Option<HnswParams>) -> Graph {
        let links = Links::new(params.map_or(0, |params| params.m));
        Graph { space, params, vectors: Rows::new(space.stored_len()), links }
    }

    /// Creates a graph from loaded parts. The rows have `space.stored_len()` bytes, and `links` has the M of `params`.
    pub fn from_parts(
        space: Space,
        params: HnswParams,
        vectors: Rows<u8>,
        mut links: Links,
    ) -> Result<Graph, &'static str> {
        if vectors.len() != links.len() {
            return Err("the graph does not have one node per vector");
        }
        links.validate()?;
        links.join_components();
        Ok(Graph { space, params: Some(params), vectors, links })
    }

    pub fn space(&self) -> &Space {
        &self.space
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn len(&self) -> u32 {
        self.vectors.len()
    }

    /// Returns a vector in the stored form.
    #[inline]
    pub fn vector(&self, slot: u32) -> &[u8] {
        self.vectors.get(slot)
    }

    /// Returns the distance of two stored vectors in the precision that the graph uses.
    #[inline]
    pub(super) fn between(&self, a: u32, b: u32) -> f32 {
        self.space.distance(self.vector(a), self.vector(b)) as f32
    }

    /// Returns the allocated bytes, in constant time.
    pub fn memory(&self) -> usize {
        self.vectors.memory() + self.links.memory()
    }

    /// Appends a vector and returns its slot. The hash of `name` decides the node's level. `ef` overrides
    /// `ef_construction`.
    pub fn push(&mut self, name: &[u8], vector: &Vector, ef: Option<usize>) -> u32 {
        let slot = self.len();
        self.vectors.push().copy_from_slice(vector.as_bytes());
        if let Some(params) = self.params {
            let entry = self.links.entry();
            self.links.push(level_of(name, params.m));
            if let Some(entry) = entry {
                self.connect(slot, entry, ef.unwrap_or(params.ef_construction));
            }
        }
        slot
    }

    /// Removes a vector, and moves the last vector into its slot.
    pub fn swap_remove(&mut self, slot: u32) {
        let mut sparse = Vec::new();
        if self.params.is_some() {
            sparse = self.disconnect(slot);
            self.links.swap_remove(slot);
        }
        self.vectors.swap_remove(slot);
        for node in sparse {
            self.add_links(if node == self.len() { slot } else { node });
        }
    }
}

/// Returns a level that is at least `n` for one in `m^n` names.
fn level_of(name: &[u8], m: usize) -> u8 {
    let hash = twox_hash::XxHash3_64::oneshot(name);
    let (mut level, mut limit) = (0, u64::MAX / m as u64);
    while hash < limit && level < MAX_LEVEL - 1 {
        level += 1;
        limit /= m as u64;
    }
    level
}
