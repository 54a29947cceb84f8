//! [`VectorSet`]: an HNSW graph with a name and attributes for each node.
//!
//! Invariants: `members` has one row per slot of `graph`, and `slots` maps each member's name to that slot. A set in
//! the keyspace is not empty.
//!
//! Counterpart in C Redis: `vsetObject`.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::quantization::{Projection, Quantization};
use crate::vector::{Graph, HnswParams, Rows, Space};

pub(super) const DEFAULT_M: usize = 16;
pub(super) const MIN_M: usize = 4;
const DEFAULT_BUILD_EF: usize = 200;
/// The approximate size of an entry of `VectorSet::slots` with its share of a tree node, and the rounding of the
/// member's two allocations.
const MEMBER_OVERHEAD: usize = 48;

#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    /// The name followed by the attributes.
    bytes: Box<[u8]>,
    name_len: u32,
    /// The length of the vector before it was scaled.
    pub norm: f32,
}

impl Member {
    /// `name` must be shorter than 4 GiB.
    pub(super) fn new(name: &[u8], attributes: &[u8], norm: f32) -> Member {
        Member { bytes: [name, attributes].concat().into(), name_len: name.len() as u32, norm }
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.bytes[..self.name_len as usize]
    }

    pub(super) fn attributes(&self) -> Option<&[u8]> {
        Some(&self.bytes[self.name_len as usize..]).filter(|attributes| !attributes.is_empty())
    }

    fn memory(&self) -> usize {
        self.bytes.len() + self.name_len as usize + MEMBER_OVERHEAD
    }
}

/// The members of a set, by slot and by name.
#[derive(Clone, Debug)]
pub(super) struct Members {
    rows: Rows<Member>,
    slots: BTreeMap<Box<[u8]>, u32>,
    with_attributes: usize,
    /// The sum of `Member::memory`.
    bytes: usize,
}

impl Members {
    pub(super) fn new() -> Members {
        Members { rows: Rows::new(1), slots: BTreeMap::new(), with_attributes: 0, bytes: 0 }
    }

    pub(super) fn get(&self, slot: u32) -> &Member {
        &self.rows.get(slot)[0]
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<u32> {
        self.slots.get(name).copied()
    }

    pub(super) fn with_attributes(&self) -> usize {
        self.with_attributes
    }

    /// Iterates over the names from `start` on and their slots, in lexicographic order.
    pub(super) fn starting_at(&self, start: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], u32)> {
        self.slots.range::<[u8], _>((start, Bound::Unbounded)).map(|(name, slot)| (&**name, *slot))
    }

    /// Appends a member. Returns false if its name was in use, in which case the caller must drop all members.
    pub(super) fn push(&mut self, member: Member) -> bool {
        let is_new = self.slots.insert(member.name().into(), self.rows.len()).is_none();
        self.with_attributes += usize::from(member.attributes().is_some());
        self.bytes += member.memory();
        self.rows.push()[0] = member;
        is_new
    }

    /// Replaces a member with one of the same name.
    fn replace(&mut self, slot: u32, member: Member) {
        self.with_attributes += usize::from(member.attributes().is_some());
        self.bytes += member.memory();
        let old = std::mem::replace(&mut self.rows.get_mut(slot)[0], member);
        self.subtract(&old);
    }

    fn subtract(&mut self, member: &Member) {
        self.with_attributes -= usize::from(member.attributes().is_some());
        self.bytes -= member.memory();
    }

    fn swap_remove(&mut self, slot: u32) {
        let member = std::mem::take(&mut self.rows.get_mut(slot)[0]);
        self.subtract(&member);
        self.slots.remove(member.name());
        self.rows.swap_remove(slot);
        if slot < self.rows.len()
            && let Some(moved) = self.slots.get_mut(self.rows.get(slot)[0].name())
        {
            *moved = slot;
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.rows.memory() + self.bytes
    }
}

#[derive(Clone, Debug)]
pub(super) struct VectorSet {
    pub(super) graph: Graph,
    pub(super) members: Members,
    pub(super) quantization: Quantization,
    pub(super) projection: Option<Projection>,
    /// The number of nodes that were ever inserted, which is at least the number of members.
    pub(super) max_node_id: u64,
}

pub(super) fn hnsw_params(m: usize) -> HnswParams {
    HnswParams::new(m, DEFAULT_BUILD_EF)
}

impl VectorSet {
    pub(super) fn new(space: Space, quantization: Quantization, m: usize, projection: Option<Projection>) -> VectorSet {
        let graph = Graph::new(space, Some(hnsw_params(m)));
        VectorSet { graph, members: Members::new(), quantization, projection, max_node_id: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.graph.len() as usize
    }

    pub(super) fn m(&self) -> usize {
        self.graph.links().capacity(1)
    }

    pub(super) fn dimension(&self) -> usize {
        self.graph.space().dimension()
    }

    /// Returns the approximate vector of a member, after the projection.
    pub(super) fn values(&self, slot: u32) -> Vec<f32> {
        self.quantization.decode(self.graph.space(), self.graph.vector(slot), self.members.get(slot).norm)
    }

    /// Adds or updates a member, and returns true if it is new. `values` has the set's dimension. An existing member
    /// keeps its attributes if `attributes` is `None`.
    pub(super) fn add(&mut self, name: &[u8], values: &[f32], attributes: Option<&[u8]>, ef: Option<usize>) -> bool {
        let (vector, norm) = self.quantization.encode(self.graph.space(), values);
        let old = self.members.find(name);
        let attributes = attributes.or_else(|| self.members.get(old?).attributes());
        let member = Member::new(name, attributes.unwrap_or_default(), norm);
        self.max_node_id = self.max_node_id.saturating_add(1);
        match old {
            Some(slot) if self.graph.vector(slot) == vector.as_bytes() => self.members.replace(slot, member),
            _ => {
                old.inspect(|&slot| self.remove(slot));
                self.graph.push(name, &vector, ef);
                self.members.push(member);
            }
        }
        old.is_none()
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.graph.swap_remove(slot);
        self.members.swap_remove(slot);
    }

    /// Sets a member's attributes. The empty string removes them.
    pub(super) fn set_attributes(&mut self, slot: u32, attributes: &[u8]) {
        let old = self.members.get(slot);
        self.members.replace(slot, Member::new(old.name(), attributes, old.norm));
    }
}
