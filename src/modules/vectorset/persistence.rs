//! Saves and loads a vector set with its graph, in the format of Redis 8.
//!
//! The items are the dimension, the number of members, the quantization plus 256 times M, the flags, and with
//! `HAS_PROJECTION` the input dimension and the matrix. Each member then has its name, its attributes (with
//! `HAS_ATTRIBUTES`), its vector, and a counted sequence of integers:
//!
//! ```text
//! node id
//! level + 2^24 * version
//! per layer: number of links, capacity, the links as node ids; in version 1 a hint about the farthest link
//! bits of the vector's length + 2^32 * bits of its Q8 range
//! ```
//!
//! Invariants: members are saved in slot order, so a loaded set continues exactly as the saved one does.
//!
//! Counterpart in C Redis: `VectorSetRdbSave`, `VectorSetRdbLoad`, `hnsw_serialize_node`.

use std::ops::Bound;

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::quantization::{Projection, Quantization, split_range};
use super::set::{DEFAULT_M, MIN_M, Member, Members, VectorSet, hnsw_params};
use crate::vector::{Graph, HnswParams, Links, MAX_LEVEL, Rows};

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

impl ModuleValue for VectorSet {
    const NAME: &'static str = "vectorset";
    const VERSION: u16 = 0;
    type Ref<'a> = &'a VectorSet;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<VectorSet, LoadError> {
        if version > 0 {
            return Err(LoadError::unknown_version(version));
        }
        let (dimension, len) = (input.unsigned()? as usize, input.unsigned()?);
        let (quantization, m) = parse_configuration(input.unsigned()?)?;
        let space = quantization.space(dimension).ok_or("the dimension is out of range")?;
        let flags = input.unsigned()?;
        if len == 0 || len >= u32::MAX.into() || flags & !(HAS_PROJECTION | HAS_ATTRIBUTES) != 0 {
            return Err("the number of elements or the flags are invalid".into());
        }
        let mut projection = None;
        if flags & HAS_PROJECTION != 0 {
            let matrix = Projection::from_matrix(input.unsigned()? as usize, dimension, input.string()?);
            projection = Some(matrix.ok_or("the projection matrix does not match the dimensions")?);
        }
        let (mut members, mut vectors, mut nodes) = (Members::new(), Rows::new(space.stored_len()), Nodes::default());
        for _ in 0..len {
            let name = input.string()?;
            let attributes = if flags & HAS_ATTRIBUTES != 0 { input.string()? } else { Vec::new() };
            let blob = input.string()?;
            if blob.len() != space.blob_len() {
                return Err("a vector does not match the dimension".into());
            }
            let scales = nodes.read(input)?;
            let (elements, range) = vectors.push().split_at_mut(blob.len());
            elements.copy_from_slice(&blob);
            range.copy_from_slice(&scales.to_le_bytes()[4..4 + range.len()]);
            let norm = f32::from_bits(scales as u32);
            if u32::try_from(name.len()).is_err() || !members.push(Member::new(&name, &attributes, norm)) {
                return Err("an element's name is repeated or too long".into());
            }
        }
        let max_node_id = nodes.ids.iter().copied().fold(len, u64::max);
        let graph = Graph::from_parts(space, hnsw_params(m), vectors, nodes.into_links(m)?)?;
        Ok(VectorSet { graph, members, quantization, projection, max_node_id })
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        self.save_header(out);
        let (links, last) = (self.graph.links(), self.graph.len() - 1);
        // The format has no field for `max_node_id`, so the last node carries it.
        let id = |slot: u32| if slot == last { self.max_node_id } else { u64::from(slot) + 1 };
        for slot in 0..=last {
            let scales = self.save_member(slot, out);
            let layers = 0..=links.level(slot);
            out.unsigned(3 + layers.clone().map(|layer| 2 + links.get(layer, slot).len() as u64).sum::<u64>());
            out.unsigned(id(slot));
            out.unsigned(links.level(slot).into());
            for layer in layers {
                let list = links.get(layer, slot);
                out.unsigned(list.len() as u64);
                out.unsigned(list.len().max(links.capacity(layer)) as u64);
                list.iter().for_each(|&other| out.unsigned(id(other)));
            }
            out.unsigned(scales);
        }
    }

    fn memory(&self) -> usize {
        self.graph.memory() + self.members.memory() + self.projection.as_ref().map_or(0, |p| p.matrix().len())
    }

    fn free_effort(&self) -> usize {
        2 * self.len() + self.memory() / 4096
    }

    /// Leaves out the graph, so that the digest does not depend on the order of insertions.
    fn digest(&self, out: &mut dyn ItemWriter) {
        self.save_header(out);
        for (_, slot) in self.members.starting_at(Bound::Unbounded) {
            let scales = self.save_member(slot, out);
            out.unsigned(scales);
        }
    }
}

impl VectorSet {
    fn save_header(&self, out: &mut dyn ItemWriter) {
        out.unsigned(self.dimension() as u64);
        out.unsigned(self.len() as u64);
        out.unsigned(self.quantization as u64 | (self.m() as u64) << 8);
        let attributes = if self.members.with_attributes() > 0 { HAS_ATTRIBUTES } else { 0 };
        out.unsigned(attributes | if self.projection.is_some() { HAS_PROJECTION } else { 0 });
        if let Some(projection) = &self.projection {
            out.unsigned(projection.input_dimension() as u64);
            out.string(projection.matrix());
        }
    }

    /// Writes a member's strings, and returns the integer that holds its length and range.
    fn save_member(&self, slot: u32, out: &mut dyn ItemWriter) -> u64 {
        let member = self.members.get(slot);
        out.string(member.name());
        if self.members.with_attributes() > 0 {
            out.string(member.attributes().unwrap_or_default());
        }
        let (blob, range) = split_range(self.graph.space(), self.graph.vector(slot));
        out.string(blob);
        u64::from(member.norm.to_bits()) | u64::from(range.to_bits()) << 32
    }
}

/// Returns the quantization and M. Files from before M was configurable have 0 for it.
fn parse_configuration(word: u64) -> Result<(Quantization, usize), LoadError> {
    let quantization = match word & 0xff {
        0 => Quantization::None,
        1 => Quantization::Q8,
        2 => Quantization::Binary,
        _ => return Err("the quantization is unknown".into()),
    };
    match (word >> 8) as usize {
        0 => Ok((quantization, DEFAULT_M)),
        m @ MIN_M..=HnswParams::MAX_M => Ok((quantization, m)),
        _ => Err("M is out of range".into()),
    }
}

/// The graph as it is read. A link can be resolved only after all node ids are known.
#[derive(Default)]
struct Nodes {
    ids: Vec<u64>,
    levels: Vec<u8>,
    /// The number of links of each node in each of its layers.
    counts: Vec<usize>,
    targets: Vec<u64>,
}

impl Nodes {
    /// Reads the integers of one node, and returns the last.
    fn read(&mut self, input: &mut dyn ItemReader) -> Result<u64, LoadError> {
        let announced = input.unsigned()?;
        self.ids.push(input.unsigned()?);
        let word = input.unsigned()?;
        let (level, version) = (word & 0xff_ffff, word >> 24);
        if level > MAX_LEVEL.into() || version > 1 {
            return Err("a node has an invalid level or version".into());
        }
        self.levels.push(level as u8);
        let mut total = 3;
        for _ in 0..=level {
            let (count, capacity) = (input.unsigned()?, input.unsigned()?);
            if count > capacity {
                return Err("a node has more links than room for them".into());
            }
            for _ in 0..count {
                self.targets.push(input.unsigned()?);
            }
            if version == 1 {
                input.unsigned()?;
            }
            self.counts.push(count as usize);
            total += 2 + count + version;
        }
        if total == announced { input.unsigned() } else { Err("a node has the wrong number of items".into()) }
    }

    fn into_links(self, m: usize) -> Result<Links, LoadError> {
        let mut by_id: Vec<(u64, u32)> = self.ids.iter().copied().zip(0..).collect();
        by_id.sort_unstable();
        if by_id.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("a node id is repeated".into());
        }
        // Ids are usually consecutive from 1, which saves the search.
        let slot_of = |id: u64| match by_id.get(id.wrapping_sub(1) as usize) {
            Some(&(found, slot)) if found == id => Some(slot),
            _ => by_id.binary_search_by_key(&id, |entry| entry.0).ok().map(|index| by_id[index].1),
        };
        let (mut counts, mut targets) = (self.counts.into_iter(), self.targets.into_iter());
        let (mut links, mut layers) = (Links::new(m), Vec::<Vec<u32>>::new());
        for level in self.levels {
            layers.resize_with(usize::from(level) + 1, Vec::new);
            for (list, count) in layers.iter_mut().zip(&mut counts) {
                list.clear();
                for id in targets.by_ref().take(count) {
                    list.push(slot_of(id).ok_or("a link leads to an unknown node")?);
                }
            }
            links.push_loaded(&mut layers)?;
        }
        Ok(links)
    }
}
