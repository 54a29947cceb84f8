//! The index of a VECTOR field: it maps the nodes of a `VectorIndex` to documents, and chooses how to search.
//!
//! Invariants: a document can have several vectors, and its distance is that of the nearest one. An exact search breaks
//! ties by key. While a saved graph is restored, new vectors wait in `pending` and no query runs.
//!
//! Counterpart in C Redis: `vector_index.c` and `hybrid_reader.c` of RediSearch.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::record::VectorEntry;
use super::slab::Slab;
use super::{DocId, Index};
use crate::search::deadline::Deadline;
use crate::search::schema::{ElementType, MAX_EF_CONSTRUCTION, Metric, VectorSpec};
use crate::vector::{self, Element, Found, HnswParams, Limits, Space, Vector, VectorIndex};

/// A field with at most this many vectors is always searched exactly, which costs no more than using the graph.
const MAX_EXACT_VECTORS: usize = 512;
/// The approximate number of distances that a graph search computes for each candidate that it keeps.
const DISTANCES_PER_CANDIDATE: usize = 32;

pub(crate) fn space_of(spec: &VectorSpec) -> Space {
    let element = match spec.element {
        ElementType::Float32 => Element::F32,
        ElementType::Float64 => Element::F64,
        ElementType::BFloat16 => Element::BF16,
        ElementType::Float16 => Element::F16,
        ElementType::Int8 => Element::I8,
        ElementType::UInt8 => Element::U8,
    };
    let metric = match spec.metric {
        Metric::L2 => vector::Metric::L2,
        Metric::InnerProduct => vector::Metric::InnerProduct,
        Metric::Cosine => vector::Metric::Cosine,
    };
    Space::new(element, metric, spec.dimension).expect("the definition has been validated")
}

pub(crate) fn params_of(spec: &VectorSpec) -> Option<HnswParams> {
    spec.hnsw.map(|hnsw| HnswParams::new(hnsw.links, hnsw.ef_construction.clamp(hnsw.links, MAX_EF_CONSTRUCTION)))
}

#[derive(Debug)]
pub(crate) struct VectorField {
    pub graph: VectorIndex,
    /// The document of each node.
    owners: Slab<DocId>,
    /// The vectors that are not in `graph` yet, by node. `None` unless a saved graph is being restored.
    pub pending: Option<BTreeMap<u32, Vector>>,
}

impl VectorField {
    pub(super) fn new(spec: VectorSpec) -> VectorField {
        let graph = VectorIndex::new(space_of(&spec), params_of(&spec));
        VectorField { graph, owners: Slab::default(), pending: None }
    }

    /// Returns the number of vectors, including those in `pending`.
    pub(crate) fn len(&self) -> usize {
        self.owners.len()
    }

    pub(crate) fn memory(&self) -> usize {
        self.graph.memory() + self.owners.len() * size_of::<Option<DocId>>()
    }

    pub(crate) fn owner(&self, node: u32) -> DocId {
        self.owners[node]
    }

    /// Replaces the vectors `old` of a document with `new`, and passes the entry of each new vector to `record`. A
    /// vector that has not changed keeps its node.
    pub(super) fn update(
        &mut self,
        doc: DocId,
        key: &[u8],
        mut old: impl Iterator<Item = VectorEntry>,
        new: Vec<Vector>,
        mut record: impl FnMut(VectorEntry),
    ) {
        for (number, vector) in new.into_iter().enumerate() {
            let fingerprint = twox_hash::XxHash3_64::oneshot(vector.as_bytes());
            let old = old.next();
            let node = old.map_or_else(|| self.owners.insert(doc), |old| old.node);
            record(VectorEntry { node, fingerprint });
            match &mut self.pending {
                _ if old.is_some_and(|old| old.fingerprint == fingerprint) => {}
                Some(pending) => _ = pending.insert(node, vector),
                None if number == 0 => self.graph.insert(node, key, &vector),
                // The name decides the level of a node, so each vector needs its own.
                None => self.graph.insert(node, &[key, &(number as u32).to_le_bytes()].concat(), &vector),
            }
        }
        for VectorEntry { node, .. } in old {
            self.pending.iter_mut().for_each(|pending| _ = pending.remove(&node));
            self.graph.remove(node);
            self.owners.remove(node);
        }
    }
}

/// A search in one vector field.
pub(crate) struct VectorSearch<'a> {
    pub index: &'a Index,
    /// The position of the field in the schema.
    pub number: usize,
    pub field: &'a VectorField,
    pub query: Vector,
    /// True if the graph must not be used.
    pub is_exact: bool,
}

impl VectorSearch<'_> {
    /// Returns the `k` nearest documents with their distances. If `candidates` is given, considers only those.
    pub(crate) fn nearest(
        &self,
        k: usize,
        ef: usize,
        candidates: Option<&RoaringBitmap>,
        deadline: &mut Deadline,
    ) -> Vec<(DocId, f64)> {
        let total = self.field.graph.len();
        let (k, ef) = (k.min(total), ef.max(k).min(total));
        if k == 0 {
            return Vec::new();
        }
        let is_exact = self.is_exact || total <= MAX_EXACT_VECTORS;
        // A graph search that accepts one node in n visits about n times as many nodes.
        let graph_cost = |accepted: usize| (ef * DISTANCES_PER_CANDIDATE).saturating_mul(total) / accepted.max(1);
        let is_few = |docs: &&RoaringBitmap| is_exact || docs.len() as usize <= graph_cost(docs.len() as usize);
        let mut hits = match candidates.filter(is_few) {
            Some(docs) => self.measure(docs, deadline),
            None => self.search(k, (!is_exact).then_some(ef), candidates, deadline),
        };
        if hits.len() > k {
            let by_key = |a: DocId, b: DocId| self.index.key(a).cmp(self.index.key(b));
            hits.select_nth_unstable_by(k, |a, b| a.1.total_cmp(&b.1).then_with(|| by_key(a.0, b.0)));
            hits.truncate(k);
        }
        hits
    }

    /// Returns the documents whose distance is at most `radius`, with their distances.
    pub(crate) fn within(&self, radius: f64, epsilon: f64, deadline: &mut Deadline) -> Vec<(DocId, f64)> {
        let graph = &self.field.graph;
        let mut stop = || deadline.check();
        let limits = Limits { stop: Some(&mut stop), ..Limits::NONE };
        self.by_document(&match self.is_exact || graph.len() <= MAX_EXACT_VECTORS {
            true => graph.scan(&self.query, graph.len(), radius, limits),
            false => graph.within(&self.query, radius, epsilon, limits),
        })
    }

    /// Computes the distance of each of `docs` that has a vector.
    fn measure(&self, docs: &RoaringBitmap, deadline: &mut Deadline) -> Vec<(DocId, f64)> {
        let distance = |doc| {
            let vectors = self.index.record(doc).vectors(self.number);
            vectors.filter_map(|entry| self.field.graph.distance(&self.query, entry.node)).min_by(f64::total_cmp)
        };
        docs.iter().take_while(|_| !deadline.tick()).filter_map(|doc| Some((doc, distance(doc)?))).collect()
    }

    /// Returns at least the `k` nearest documents, if there are that many. Uses the graph if `ef` is given. Otherwise
    /// the result includes every document that is as near as the last of the `k`.
    fn search(
        &self,
        k: usize,
        ef: Option<usize>,
        candidates: Option<&RoaringBitmap>,
        deadline: &mut Deadline,
    ) -> Vec<(DocId, f64)> {
        let mut wanted = k + usize::from(ef.is_none());
        loop {
            let mut filter = candidates.map(|docs| |node| docs.contains(self.field.owner(node)));
            let filter = filter.as_mut().map(|filter| filter as _);
            let mut stop = || deadline.check();
            let limits = Limits { filter, stop: Some(&mut stop), ..Limits::NONE };
            let found = match ef {
                Some(ef) => self.field.graph.nearest(&self.query, wanted, ef.max(wanted), limits),
                None => self.field.graph.scan(&self.query, wanted, f64::INFINITY, limits),
            };
            let hits = self.by_document(&found);
            // The index orders its results in single precision.
            let farthest = found.hits.last().map_or(0.0, |hit| hit.distance as f32);
            let certain = hits.iter().filter(|(_, distance)| ef.is_some() || (*distance as f32) < farthest).count();
            if certain >= k || found.hits.len() < wanted || found.stopped {
                return hits;
            }
            wanted = (wanted * 4).min(self.field.graph.len() + 1);
        }
    }

    /// Returns each document of `found` once, with its smallest distance.
    fn by_document(&self, found: &Found) -> Vec<(DocId, f64)> {
        let mut hits: Vec<_> = found.hits.iter().map(|hit| (self.field.owner(hit.id), hit.distance)).collect();
        hits.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        hits.dedup_by_key(|(doc, _)| *doc);
        hits
    }
}
