//! A FLAT or HNSW index over ids that the caller chooses, and saving and restoring its links.
//!
//! The saved form of a node is a sequence of little-endian `u32`: its level, and for each layer from 0 the number of
//! links and their slots.
//!
//! Invariants: `ids` and `slots` are inverse mappings.
//!
//! Counterpart in C Redis: `VecSimIndex`.

use std::collections::BTreeMap;

use super::graph::{Graph, HnswParams};
use super::links::{Links, MAX_LEVEL};
use super::rows::Rows;
use super::search::{Found, Limits};
use super::space::{Space, Vector};

/// The number of nodes in one byte string of `save_links`.
const NODES_PER_PIECE: u32 = 4096;
/// The approximate size of an entry of `VectorIndex::slots` with its share of a tree node.
const SLOT_ENTRY_BYTES: usize = 20;

#[derive(Clone, Debug)]
pub struct VectorIndex {
    graph: Graph,
    ids: Rows<u32>,
    slots: BTreeMap<u32, u32>,
}

impl VectorIndex {
    /// Creates an HNSW index, or a FLAT index if `params` is `None`.
    pub fn new(space: Space, params: Option<HnswParams>) -> VectorIndex {
        VectorIndex { graph: Graph::new(space, params), ids: Rows::new(1), slots: BTreeMap::new() }
    }

    pub fn space(&self) -> &Space {
        self.graph.space()
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn contains(&self, id: u32) -> bool {
        self.slots.contains_key(&id)
    }

    /// Returns the allocated bytes, in constant time.
    pub fn memory(&self) -> usize {
        self.graph.memory() + self.ids.memory() + self.slots.len() * SLOT_ENTRY_BYTES
    }

    /// Sets the vector of an id. Does nothing if the id already has this vector. `name` is the document's key, whose
    /// hash decides the node's level.
    pub fn insert(&mut self, id: u32, name: &[u8], vector: &Vector) {
        if self.slots.get(&id).is_some_and(|&slot| self.graph.vector(slot) == vector.as_bytes()) {
            return;
        }
        self.remove(id);
        self.slots.insert(id, self.graph.push(name, vector, None));
        self.ids.push()[0] = id;
    }

    /// Removes the vector of an id. Returns false if it had none.
    pub fn remove(&mut self, id: u32) -> bool {
        let Some(slot) = self.slots.remove(&id) else { return false };
        self.graph.swap_remove(slot);
        self.ids.swap_remove(slot);
        if slot < self.ids.len() {
            self.slots.insert(self.ids.get(slot)[0], slot);
        }
        true
    }

    /// Returns the exact distance from `query` to the vector of an id.
    pub fn distance(&self, query: &Vector, id: u32) -> Option<f64> {
        self.slots.get(&id).map(|&slot| self.space().distance(query.as_bytes(), self.graph.vector(slot)))
    }

    /// Returns the `k` nearest vectors. See [`Graph::nearest`].
    pub fn nearest(&self, query: &Vector, k: usize, ef: usize, limits: Limits<'_>) -> Found {
        self.with_ids(limits, |limits| self.graph.nearest(query, k, ef, limits))
    }

    /// Returns the vectors whose distance is at most `radius`. See [`Graph::within`].
    pub fn within(&self, query: &Vector, radius: f64, epsilon: f64, limits: Limits<'_>) -> Found {
        self.with_ids(limits, |limits| self.graph.within(query, radius, epsilon, limits))
    }

    /// Returns the exact `k` nearest vectors whose distance is at most `radius`, without using the graph.
    pub fn scan(&self, query: &Vector, k: usize, radius: f64, limits: Limits<'_>) -> Found {
        self.with_ids(limits, |limits| self.graph.scan(query, k, radius, limits))
    }

    /// Runs a query on the graph, and translates slots to ids for the filter and in the results.
    fn with_ids(&self, limits: Limits<'_>, query: impl FnOnce(Limits<'_>) -> Found) -> Found {
        let mut filter = limits.filter.map(|filter| move |slot: u32| filter(self.ids.get(slot)[0]));
        let mut found = query(Limits {
            filter: filter.as_mut().map(|filter| filter as _),
            stop: limits.stop.map(|stop| stop as _),
            max_expansions: limits.max_expansions,
        });
        for hit in &mut found.hits {
            hit.id = self.ids.get(hit.id)[0];
        }
        found
    }

    /// Iterates over the ids in the order in which `save_links` writes their nodes.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = u32> {
        (0..self.ids.len()).map(|slot| self.ids.get(slot)[0])
    }

    /// Iterates over the byte strings for [`Restore::read_links`]. A FLAT index has none.
    pub fn save_links(&self) -> impl ExactSizeIterator<Item = Vec<u8>> {
        let links = self.graph.links();
        (0..links.len().div_ceil(NODES_PER_PIECE)).map(move |piece| {
            let mut bytes = Vec::new();
            for slot in (piece * NODES_PER_PIECE..links.len()).take(NODES_PER_PIECE as usize) {
                bytes.extend(u32::from(links.level(slot)).to_le_bytes());
                for list in (0..=links.level(slot)).map(|layer| links.get(layer, slot)) {
                    bytes.extend((list.len() as u32).to_le_bytes());
                    bytes.extend(list.iter().flat_map(|other| other.to_le_bytes()));
                }
            }
            bytes
        })
    }
}

/// Rebuilds an HNSW index from its saved links and the vectors of the keys. After an error, insert the vectors into a
/// new index instead.
#[derive(Debug)]
pub struct Restore {
    params: HnswParams,
    links: Links,
    /// Holds the attached vectors as a FLAT index.
    index: VectorIndex,
    /// The new slot of each saved node so far, or `None` if it was skipped.
    new_slots: Vec<Option<u32>>,
}

impl Restore {
    pub fn new(space: Space, params: HnswParams) -> Restore {
        Restore { params, links: Links::new(params.m), index: VectorIndex::new(space, None), new_slots: Vec::new() }
    }

    /// Reads the next byte string of [`VectorIndex::save_links`], which is untrusted.
    pub fn read_links(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        const TRUNCATED: &str = "the saved graph is truncated";
        let (words, []) = bytes.as_chunks::<4>() else { return Err(TRUNCATED) };
        let mut words = words.iter().map(|word| u32::from_le_bytes(*word));
        let mut layers: Vec<Vec<u32>> = Vec::new();
        while let Some(level) = words.next() {
            layers.resize_with(level.min(u32::from(MAX_LEVEL) + 1) as usize + 1, Vec::new);
            for list in &mut layers {
                let count = words.next().map(|count| count as usize).filter(|&count| count <= words.len());
                list.clear();
                list.extend(words.by_ref().take(count.ok_or(TRUNCATED)?));
            }
            self.links.push_loaded(&mut layers)?;
        }
        Ok(())
    }

    /// Gives the next saved node its id and vector. Skips the node if the id has been attached before.
    pub fn attach(&mut self, id: u32, vector: &Vector) {
        if self.index.contains(id) {
            return self.skip();
        }
        self.new_slots.push(Some(self.index.graph.len()));
        self.index.insert(id, b"", vector);
    }

    /// Leaves out the next saved node, whose key no longer exists.
    pub fn skip(&mut self) {
        self.new_slots.push(None);
    }

    /// Validates the links and returns the index. Nodes that have lost many neighbours to `skip` get new ones.
    pub fn finish(self) -> Result<VectorIndex, &'static str> {
        let Restore { params, mut links, index: VectorIndex { graph, ids, slots }, new_slots } = self;
        if new_slots.len() != links.len() as usize {
            return Err("the saved graph does not have one node per key");
        }
        let mut sparse = Vec::new();
        if graph.len() < links.len() {
            links.validate()?;
            let mut kept = Links::new(params.m);
            for (old, new) in (0..).zip(&new_slots).filter_map(|(old, new)| Some((old, (*new)?))) {
                let renumber = |layer| links.get(layer, old).iter().filter_map(|&to| new_slots[to as usize]).collect();
                let mut layers: Vec<Vec<u32>> = (0..=links.level(old)).map(renumber).collect();
                if layers[0].len() < links.get(0, old).len().min(params.m * 3 / 4) {
                    sparse.push(new);
                }
                kept.push_loaded(&mut layers)?;
            }
            links = kept;
        }
        let mut graph = Graph::from_parts(graph.space, params, graph.vectors, links)?;
        for slot in sparse {
            graph.add_links(slot);
        }
        Ok(VectorIndex { graph, ids, slots })
    }
}
