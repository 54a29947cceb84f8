//! [`Dictionary`]: sampled values of one kind, against which the others are compressed.
//!
//! Invariants: a dictionary grows only at its front. An LZ4 block counts its offsets from the dictionary's end, so the
//! values that were compressed earlier stay readable.
//!
//! Counterpart in C Redis: none.

use redstart_base::lz4::{DICTIONARY_MAX, IndexedDictionary};

use super::Sizes;
use super::signature::{Centroid, Signature};

/// A dictionary is idle if none of this many latest values has chosen it.
const IDLE_VALUES: u64 = 2048;

pub(super) struct Dictionary {
    pub content: IndexedDictionary,
    /// Samples that are not yet part of `content`. They are added in batches, because that rebuilds the index.
    pending: Vec<u8>,
    pub centroid: Centroid,
    pub users: Sizes,
    /// The compressor's clock when a value last chose this dictionary.
    pub chosen_at: u64,
    /// True if the dictionary accepts no more values, and is freed with its last one.
    pub is_retired: bool,
    /// True if the dictionary also serves the values that resemble no dictionary. Values such as prose share little with
    /// any other single value, but much with many together.
    pub is_general: bool,
}

impl Dictionary {
    pub(super) fn new(value: &[u8], signature: Signature, clock: u64) -> Dictionary {
        Dictionary {
            content: IndexedDictionary::new(value.to_vec()),
            pending: Vec::new(),
            centroid: Centroid::new(signature),
            users: Sizes::default(),
            chosen_at: clock,
            is_retired: false,
            is_general: false,
        }
    }

    /// Returns the number of bytes that can still be added.
    pub(super) fn room(&self) -> usize {
        DICTIONARY_MAX - self.content.bytes().len() - self.pending.len()
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        self.pending.extend_from_slice(&value[..value.len().min(self.room())]);
        if self.room() == 0 || self.pending.len() >= self.content.bytes().len() / 4 {
            let pending = std::mem::take(&mut self.pending);
            self.content = IndexedDictionary::new([&pending, self.content.bytes()].concat());
        }
    }

    pub(super) fn is_idle(&self, clock: u64) -> bool {
        clock - self.chosen_at > IDLE_VALUES
    }

    pub(super) fn memory(&self) -> u64 {
        (self.content.memory() + self.pending.capacity()) as u64
    }
}
