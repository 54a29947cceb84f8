//! [`TopK`]: the HeavyKeeper sketch (Gong et al., 2018) with the layout of RedisBloom.
//!
//! An item has one bucket in each row. A bucket counts the occurrences of one fingerprint. Each occurrence of another
//! fingerprint lowers the count with probability `decay^count`, and takes the bucket over when the count reaches 0. A
//! min-heap holds the `k` items with the highest counts.
//!
//! Invariants: the heap has exactly `k` entries, some of which may be unused. The random numbers are a function of
//! `draws` and the item, and `draws` is saved. A replica therefore makes the same choices as its master.
//!
//! Counterpart in C Redis: `TopK` in RedisBloom.

use std::cmp::Reverse;

use redstart_base::murmur::murmur2;
use redstart_base::rng::Rng;
use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;

use super::positions::Positions;
use crate::bytes;

/// The bytes of a bucket: a 32-bit fingerprint and a 32-bit count.
pub(super) const BUCKET_LEN: usize = 8;
const FINGERPRINT_SEED: u32 = 1919;

#[derive(Clone, Debug)]
pub(super) struct TopK {
    pub width: u32,
    pub depth: u32,
    pub decay: f64,
    /// The rows of buckets. They are kept as little-endian bytes, so that saving needs no copy.
    pub buckets: Vec<u8>,
    pub heap: Vec<HeapEntry>,
    /// Without it, an item is searched for in the whole heap.
    pub positions: Option<Positions>,
    /// The number of additions that have needed random numbers, modulo 2^32.
    pub draws: u32,
    /// The total length of the items in the heap.
    pub item_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct HeapEntry {
    pub fingerprint: u32,
    pub count: u32,
    /// `None` if the entry is unused.
    pub item: Option<Box<[u8]>>,
}

#[derive(Clone, Copy)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

impl TopK {
    pub(super) fn new(k: u32, width: u32, depth: u32, decay: f64, budget: &mut MemoryBudget) -> Result<TopK, CmdError> {
        let buckets = budget.zeroed((u64::from(width) * u64::from(depth)).saturating_mul(BUCKET_LEN as u64))?;
        budget.claim(Positions::memory(k as usize) as u64)?;
        let heap: Vec<HeapEntry> = budget.zeroed(k.into())?;
        Ok(TopK { width, depth, decay, buckets, positions: Positions::of(&heap), heap, draws: 0, item_bytes: 0 })
    }

    /// Counts `increment` occurrences of `item`. Returns the item that this removes from the heap, if any.
    pub(super) fn add(&mut self, item: &[u8], increment: u32) -> Option<Box<[u8]>> {
        let fingerprint = murmur2(item, FINGERPRINT_SEED);
        let count = self.update_buckets(item, fingerprint, increment);
        if count < self.heap[0].count {
            return None;
        }
        if let Some(index) = self.heap_index(item, fingerprint) {
            self.heap[index].count = count;
            self.sift_down(index);
            return None;
        }
        if let Some(positions) = &mut self.positions {
            positions.remove(&self.heap, 0);
        }
        let removed = std::mem::replace(&mut self.heap[0], HeapEntry { fingerprint, count, item: Some(item.into()) });
        self.positions.take_if(|positions| !positions.insert(&self.heap, 0));
        self.item_bytes = self.item_bytes + item.len() - removed.item.as_ref().map_or(0, |item| item.len());
        self.sift_down(0);
        removed.item
    }

    /// Returns true if `item` is in the heap.
    pub(super) fn contains(&self, item: &[u8]) -> bool {
        self.heap_index(item, murmur2(item, FINGERPRINT_SEED)).is_some()
    }

    /// Returns the estimated count of `item`.
    pub(super) fn count(&self, item: &[u8]) -> u32 {
        let fingerprint = murmur2(item, FINGERPRINT_SEED);
        let buckets = (0..self.depth).map(|row| self.bucket(self.bucket_index(item, row)));
        let count = buckets.filter(|bucket| bucket.fingerprint == fingerprint).fold(0, |max, b| b.count.max(max));
        // As in Redis, buckets that have decayed below the heap's minimum do not count for an item in the heap.
        if count < self.heap[0].count && self.heap_index(item, fingerprint).is_some() { 0 } else { count }
    }

    /// Returns the items in the heap with their counts, the highest count first.
    pub(super) fn list(&self) -> Vec<(&[u8], u32)> {
        let used = self.heap.iter().filter(|entry| entry.count > 0);
        let mut items: Vec<_> = used.filter_map(|entry| Some((entry.item.as_deref()?, entry.count))).collect();
        items.sort_by_key(|(_, count)| Reverse(*count));
        items
    }

    /// Updates the bucket of `item` in each row. Returns the highest count of the buckets that the item then owns.
    fn update_buckets(&mut self, item: &[u8], fingerprint: u32, increment: u32) -> u32 {
        let (mut highest, mut rng) = (0, None);
        for row in 0..self.depth {
            let index = self.bucket_index(item, row);
            let mut bucket = self.bucket(index);
            if bucket.count == 0 || bucket.fingerprint == fingerprint {
                bucket = Bucket { fingerprint, count: bucket.count.saturating_add(increment) };
            } else {
                let rng = rng.get_or_insert_with(|| Rng::new(u64::from(self.draws) << 32 | u64::from(fingerprint)));
                bucket = bucket.contested_by(fingerprint, increment, self.decay, rng);
            }
            if bucket.fingerprint == fingerprint {
                highest = highest.max(bucket.count);
            }
            let packed = u64::from(bucket.count) << 32 | u64::from(bucket.fingerprint);
            self.buckets.as_chunks_mut().0[index] = packed.to_le_bytes();
        }
        self.draws = self.draws.wrapping_add(rng.is_some().into());
        highest
    }

    fn bucket_index(&self, item: &[u8], row: u32) -> usize {
        row as usize * self.width as usize + (murmur2(item, row) % self.width) as usize
    }

    fn bucket(&self, index: usize) -> Bucket {
        let packed = u64::from_le_bytes(self.buckets.as_chunks().0[index]);
        Bucket { fingerprint: packed as u32, count: (packed >> 32) as u32 }
    }

    fn heap_index(&self, item: &[u8], fingerprint: u32) -> Option<usize> {
        let is_item = |entry: &HeapEntry| {
            entry.fingerprint == fingerprint && entry.item.as_deref().is_some_and(|other| bytes::equal(other, item))
        };
        match &self.positions {
            // A loaded heap can have an item twice.
            Some(positions) => positions.candidates(fingerprint).filter(|index| is_item(&self.heap[*index])).max(),
            None => self.heap.iter().rposition(is_item),
        }
    }

    /// Moves the entry at `start` down the heap. As in Redis, the entry passes a child with an equal count only in the
    /// first step. This decides which of several items with equal counts is removed next.
    fn sift_down(&mut self, start: usize) {
        let (heap, mut index) = (&mut self.heap, start);
        while let Some(child) = (2 * index + 1..heap.len()).take(2).min_by_key(|child| heap[*child].count) {
            if heap[child].count > heap[index].count || (heap[child].count == heap[index].count && index != start) {
                break;
            }
            if let Some(positions) = &mut self.positions {
                positions.swap(heap, index, child);
            }
            heap.swap(index, child);
            index = child;
        }
    }
}

impl Bucket {
    /// Returns the bucket after `occurrences` occurrences of another fingerprint.
    ///
    /// A single occurrence is one random trial. Several are processed in batches that lower the count by their expected
    /// number of successes, rounded randomly. A batch changes the probability by about 1/16 or by one step of the count,
    /// whichever is more, so the cost grows only with the logarithm of `occurrences`.
    fn contested_by(mut self, fingerprint: u32, mut occurrences: u32, decay: f64, rng: &mut Rng) -> Bucket {
        let max_loss = (1.0 / (16.0 * (1.0 - decay))).max(1.0);
        while occurrences > 0 {
            let probability = power(decay, self.count);
            let batch = ((max_loss.min(self.count.into()) / probability) as u32).clamp(1, occurrences);
            let uniform = f64::from((rng.next_u64() >> 32) as u32) / (1u64 << 32) as f64;
            let loss = (f64::from(batch) * probability + uniform) as u32;
            occurrences -= batch;
            if loss >= self.count {
                // The occurrence that empties the bucket also counts for the new owner.
                return Bucket { fingerprint, count: occurrences + 1 };
            }
            self.count -= loss;
        }
        self
    }
}

/// Returns `base` to the power `exponent`. Unlike `f64::powi`, this gives the same result on every platform.
fn power(mut base: f64, mut exponent: u32) -> f64 {
    let mut result = 1.0;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result *= base;
        }
        (base, exponent) = (base * base, exponent >> 1);
    }
    result
}
