//! [`Positions`]: finds an item in a large heap without searching the whole heap.
//!
//! It is a hash table with linear probing, whose slots hold positions in the heap. Its size is fixed and it has no
//! tombstones, so the constant replacement of items never makes it grow or rehash, as it would a `HashTable`.
//!
//! Invariants: the table lists exactly the used entries of the heap. At most half of the slots are occupied.
//!
//! Counterpart in C Redis: none. RedisBloom searches the whole heap.

use super::sketch::HeapEntry;

/// A heap with fewer entries is searched faster than a table is maintained.
const MIN_ENTRIES: usize = 256;
const SLOTS_PER_ENTRY: usize = 2;
/// Only chosen fingerprints need more probes. They would make building the table take quadratic time.
const MAX_PROBES: usize = 256;
/// No heap has this position.
const VACANT: u32 = u32::MAX;

#[derive(Clone, Debug)]
pub(super) struct Positions(Box<[u32]>);

impl Positions {
    /// Returns the bytes of the table for a heap of `k` entries.
    pub(super) fn memory(k: usize) -> usize {
        if k < MIN_ENTRIES { 0 } else { k * SLOTS_PER_ENTRY * size_of::<u32>() }
    }

    /// Returns the table of `heap`, or `None` if a table would not help.
    pub(super) fn of(heap: &[HeapEntry]) -> Option<Positions> {
        let mut table =
            (heap.len() >= MIN_ENTRIES).then(|| Positions(vec![VACANT; heap.len() * SLOTS_PER_ENTRY].into()))?;
        (0..heap.len()).all(|position| table.insert(heap, position)).then_some(table)
    }

    /// Returns the first slot in which a fingerprint is looked for.
    fn home(&self, fingerprint: u32) -> usize {
        ((u128::from(fingerprint) * self.0.len() as u128) >> 32) as usize
    }

    fn next(&self, slot: usize) -> usize {
        if slot + 1 == self.0.len() { 0 } else { slot + 1 }
    }

    fn probes(&self, fingerprint: u32) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(self.home(fingerprint)), |slot| Some(self.next(*slot))).take(MAX_PROBES)
    }

    /// Iterates over positions that include those of all entries with this fingerprint.
    pub(super) fn candidates(&self, fingerprint: u32) -> impl Iterator<Item = usize> {
        self.probes(fingerprint).map(|slot| self.0[slot]).take_while(|it| *it != VACANT).map(|it| it as usize)
    }

    /// Returns the slot of the entry at `position`, or `None` if the entry is unused.
    fn slot(&self, heap: &[HeapEntry], position: usize) -> Option<usize> {
        heap[position].item.as_ref()?;
        self.probes(heap[position].fingerprint).find(|slot| self.0[*slot] as usize == position)
    }

    /// Lists the entry at `position` if it is used. Returns false if that fails. The caller must then drop the table.
    pub(super) fn insert(&mut self, heap: &[HeapEntry], position: usize) -> bool {
        if heap[position].item.is_none() {
            return true;
        }
        let Some(slot) = self.probes(heap[position].fingerprint).find(|slot| self.0[*slot] == VACANT) else {
            return false;
        };
        self.0[slot] = position as u32;
        true
    }

    /// Removes the entry at `position`, which must still be in the heap.
    pub(super) fn remove(&mut self, heap: &[HeapEntry], position: usize) {
        let Some(mut gap) = self.slot(heap, position) else { return };
        let (mut slot, len) = (self.next(gap), self.0.len());
        // A search ends at a vacant slot, so an entry whose search passes the gap moves into the gap.
        while self.0[slot] != VACANT {
            let distance = |from: usize| if from <= slot { slot - from } else { slot + len - from };
            if distance(self.home(heap[self.0[slot] as usize].fingerprint)) >= distance(gap) {
                (self.0[gap], gap) = (self.0[slot], slot);
            }
            slot = self.next(slot);
        }
        self.0[gap] = VACANT;
    }

    /// Accounts for two entries that the caller is about to swap.
    pub(super) fn swap(&mut self, heap: &[HeapEntry], first: usize, second: usize) {
        for (slot, position) in [(self.slot(heap, first), second), (self.slot(heap, second), first)] {
            if let Some(slot) = slot {
                self.0[slot] = position as u32;
            }
        }
    }
}
