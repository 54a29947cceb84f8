//! HNSW graphs in the aux fields of an RDB file, which Redis ignores.
//!
//! A graph is saved without its vectors, which the keys hold. Each node is identified by its key and the fingerprint of
//! its vector, so a graph stays usable if some keys have expired, or were not indexed yet when it was saved.
//!
//! Invariants: a saved graph is only a cache. If it is invalid, the vectors are inserted into a new one.
//!
//! Counterpart in C Redis: none. RediSearch rebuilds its graphs.
//!
//! ```text
//! search-hnsw          field number (4 bytes), EPSILON (8), index name       starts a graph
//! search-hnsw-nodes    (fingerprint (8), key length (4), key)...             may repeat
//! search-hnsw-links    a piece of `VectorIndex::save_links`                  may repeat
//! ```

use std::collections::VecDeque;
use std::io;

use crate::search::deadline::Deadline;
use crate::search::index::vectors::{params_of, space_of};
use crate::search::index::{FieldContents, Index};
use crate::search::schema::FieldKind;
use crate::vector::Restore;

pub(super) const START: &[u8] = b"search-hnsw";
pub(super) const NODES: &[u8] = b"search-hnsw-nodes";
pub(super) const LINKS: &[u8] = b"search-hnsw-links";

const PIECE_BYTES: usize = 256 << 10;

/// Passes the aux fields for the graphs of `index` to `write`.
pub(super) fn save(index: &Index, write: &mut impl FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
    for (number, (field, contents)) in index.definition.fields.iter().zip(index.fields()).enumerate() {
        let (FieldKind::Vector(spec), FieldContents::Vectors(vectors)) = (field.kind, &contents.contents) else {
            continue;
        };
        let Some(hnsw) = spec.hnsw else { continue };
        write(
            START,
            &[&(number as u32).to_le_bytes()[..], &hnsw.epsilon.to_le_bytes(), &index.definition.name].concat(),
        )?;
        let (mut piece, mut nodes) = (Vec::new(), vectors.graph.ids().peekable());
        while let Some(node) = nodes.next() {
            let record = index.record(vectors.owner(node));
            let entry = record.vectors(number).find(|entry| entry.node == node);
            piece.extend(entry.map_or(0, |entry| entry.fingerprint).to_le_bytes());
            piece.extend((record.key().len() as u32).to_le_bytes());
            piece.extend_from_slice(record.key());
            if piece.len() >= PIECE_BYTES || nodes.peek().is_none() {
                write(NODES, &std::mem::take(&mut piece))?;
            }
        }
        vectors.graph.save_links().try_for_each(|piece| write(LINKS, &piece))?;
    }
    Ok(())
}

/// A graph that has been read from a file, and is being connected to the loaded keys.
#[derive(Debug)]
pub(super) struct SavedGraph {
    pub index_name: Vec<u8>,
    field: usize,
    /// The pieces of nodes that are not attached yet.
    nodes: VecDeque<Vec<u8>>,
    /// `None` after the links have been installed, or have turned out to be invalid.
    restore: Option<Restore>,
}

/// Splits a `search-hnsw` value into the index name, the field number and EPSILON.
pub(super) fn parse_start(value: &[u8]) -> Option<(&[u8], usize, f64)> {
    let (field, rest) = value.split_first_chunk()?;
    let (epsilon, name) = rest.split_first_chunk()?;
    Some((name, u32::from_le_bytes(*field) as usize, f64::from_le_bytes(*epsilon)))
}

/// Removes the first node from `piece`, and returns its fingerprint and key.
fn next_node<'a>(piece: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let (fingerprint, rest) = piece.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *piece = rest;
    Some((u64::from_le_bytes(*fingerprint), key))
}

impl SavedGraph {
    /// Makes a field of the empty `index` wait for a saved graph. Returns `None` if the field cannot use one.
    pub(super) fn start(index: &mut Index, field: usize, epsilon: f64) -> Option<SavedGraph> {
        let FieldKind::Vector(spec) = &mut index.definition.fields.get_mut(field)?.kind else { return None };
        let restore = Restore::new(space_of(spec), params_of(spec)?);
        // The definitions are saved in a version that has no place for EPSILON.
        spec.hnsw.iter_mut().filter(|_| epsilon.is_finite() && epsilon >= 0.0).for_each(|hnsw| hnsw.epsilon = epsilon);
        if index.vector_field_mut(field)?.pending.replace(Default::default()).is_some() {
            return None;
        }
        let index_name = index.definition.name.clone();
        Some(SavedGraph { index_name, field, nodes: VecDeque::new(), restore: Some(restore) })
    }

    pub(super) fn add_nodes(&mut self, piece: &[u8]) {
        self.nodes.push_back(piece.to_vec());
    }

    pub(super) fn add_links(&mut self, piece: &[u8]) {
        self.restore.take_if(|restore| restore.read_links(piece).is_err());
    }

    /// Does one step of restoring the graph into `index`, which has indexed all keys. Returns true if the field is
    /// complete. After an error, the index has lost vectors and must be rebuilt.
    pub(super) fn step(&mut self, index: &mut Index, deadline: &mut Deadline) -> Result<bool, &'static str> {
        const NO_FIELD: &str = "the saved graph belongs to no vector field";
        if let Some(restore) = &mut self.restore
            && let Some(piece) = self.nodes.pop_front()
        {
            let mut piece = &piece[..];
            while let Some((fingerprint, key)) = next_node(&mut piece) {
                let entries = index.find(key).into_iter().flat_map(|doc| index.record(doc).vectors(self.field));
                let nodes: Vec<_> =
                    entries.filter(|entry| entry.fingerprint == fingerprint).map(|entry| entry.node).collect();
                let pending =
                    index.vector_field_mut(self.field).and_then(|field| field.pending.as_mut()).ok_or(NO_FIELD)?;
                match nodes.iter().find_map(|node| pending.remove_entry(node)) {
                    Some((node, vector)) => restore.attach(node, &vector),
                    None => restore.skip(),
                }
            }
            return Ok(false);
        }
        let field = index.vector_field_mut(self.field).ok_or(NO_FIELD)?;
        if let Some(restore) = self.restore.take() {
            field.graph = restore.finish()?;
        }
        while let Some((node, vector)) = field.pending.as_mut().and_then(|pending| pending.pop_first()) {
            // The name decides the level of the node. A vector is as good a source of randomness as a key.
            field.graph.insert(node, vector.as_bytes(), &vector);
            if deadline.check() {
                return Ok(false);
            }
        }
        field.pending = None;
        Ok(true)
    }
}
