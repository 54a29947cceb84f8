//! Saves and loads a Top-K sketch.
//!
//! Redis saves the heap as an array of C structs. Each has a fingerprint, the item's length, a pointer, a count and four
//! bytes of padding. Redstart stores `TopK::draws` in the padding of the first struct, which Redis ignores.
//!
//! Counterpart in C Redis: `TopKRdbLoad` and `TopKRdbSave` in RedisBloom.

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::positions::Positions;
use super::sketch::{BUCKET_LEN, HeapEntry, TopK};
use crate::probabilistic::{MAX_DEPTH, require, require_known_version};

const ENTRY_LEN: usize = 24;
const FINGERPRINT_OFFSET: usize = 0;
const COUNT_OFFSET: usize = 16;
const PADDING_OFFSET: usize = 20;

impl ModuleValue for TopK {
    const NAME: &'static str = "TopK-TYPE";
    const VERSION: u16 = 0;
    type Ref<'a> = &'a TopK;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<TopK, LoadError> {
        require_known_version::<Self>(version)?;
        let (k, width, depth, decay) = (input.unsigned()?, input.unsigned()?, input.unsigned()?, input.double()?);
        require([k, width].iter().all(|n| (1..=u32::MAX.into()).contains(n)), "k or the width is out of range")?;
        require((1..=MAX_DEPTH).contains(&depth), "the depth is out of range")?;
        require(decay > 0.0 && decay <= 1.0, "the decay is out of range")?;
        let (buckets, entries) = (input.string()?, input.string()?);
        require(buckets.len() as u64 == width * depth * BUCKET_LEN as u64, "the buckets do not match the dimensions")?;
        require(entries.len() as u64 == k * ENTRY_LEN as u64, "the heap does not match k")?;

        let (mut heap, mut item_bytes) = (Vec::with_capacity(entries.len() / ENTRY_LEN), 0);
        for entry in entries.as_chunks::<ENTRY_LEN>().0 {
            let (fingerprint, count) = (field(entry, FINGERPRINT_OFFSET), field(entry, COUNT_OFFSET));
            let mut item = input.string()?;
            require(item.pop() == Some(0), "an item does not end with a zero byte")?;
            item_bytes += item.len();
            // The empty item is saved like an unused entry, but its fingerprint is not 0.
            let is_used = !item.is_empty() || fingerprint != 0;
            heap.push(HeapEntry { fingerprint, count, item: is_used.then(|| item.into()) });
        }
        let (draws, positions) = (field(&entries, PADDING_OFFSET), Positions::of(&heap));
        Ok(TopK { width: width as u32, depth: depth as u32, decay, buckets, heap, positions, draws, item_bytes })
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        out.unsigned(self.heap.len() as u64);
        out.unsigned(self.width.into());
        out.unsigned(self.depth.into());
        out.double(self.decay);
        out.string(&self.buckets);
        let mut bytes = Vec::with_capacity(self.heap.len() * ENTRY_LEN);
        for (index, entry) in self.heap.iter().enumerate() {
            let len = entry.item.as_ref().map_or(0, |item| item.len() as u32);
            let padding = if index == 0 { self.draws } else { 0 };
            bytes.extend([entry.fingerprint, len, 0, 0, entry.count, padding].map(u32::to_le_bytes).as_flattened());
        }
        out.string(&bytes);
        for entry in &self.heap {
            out.string(&[entry.item.as_deref().unwrap_or_default(), b"\0"].concat());
        }
    }

    fn memory(&self) -> usize {
        let positions = if self.positions.is_some() { Positions::memory(self.heap.len()) } else { 0 };
        self.buckets.capacity() + self.heap.capacity() * size_of::<HeapEntry>() + positions + self.item_bytes
    }

    fn free_effort(&self) -> usize {
        self.heap.len() + self.memory() / 4096
    }
}

/// Returns the 32-bit field at `offset` of a saved heap entry.
fn field(entry: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(entry[offset..].as_chunks().0[0])
}
