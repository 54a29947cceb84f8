//! [`History`]: a compact record of the keys that an LFU policy evicted recently.
//!
//! A key that is created again while it is in the record starts out protected. Its return also shows that the segment
//! that it was evicted from is too small, and moves the target share of keys on probation. This is the adaptation rule
//! of ARC (Megiddo and Modha, 2003), with the record in place of ARC's two ghost lists.
//!
//! The record is a direct-mapped table of one-byte slots. A slot holds a 7-bit fingerprint of a key and the key's
//! segment, or 0. Later evictions overwrite earlier ones, so old keys are forgotten without any cleanup. At most about
//! one new key in 100 matches by chance.
//!
//! Invariants: the table is empty until the first eviction. It is planned at 1.5 bytes per evictable key, and
//! [`History::trim`] frees it if it takes more than 2 bytes per key.
//!
//! Counterpart in C Redis: none.

use crate::call::DbId;
use crate::keyspace::access::{AccessClock, Segment};

/// The bounds of the target share of keys on probation. A lower share needs more samples to find a victim. A higher
/// share leaves too few protected keys to serve a loop over more keys than fit.
const MIN_PROBATION: f64 = 0.11;
const MAX_PROBATION: f64 = 0.7;
/// One returning key moves the target by at most this many keys.
const MAX_STEP: f64 = 64.0;
/// The table is allocated in about this many chunks, so that no single eviction adds much memory.
const CHUNKS: usize = 32;
const MIN_CHUNK_BITS: u32 = 8;
/// While the table is incomplete, it grows by this many bytes per eviction, which is less than any eviction frees.
const GROWTH_PER_EVICTION: usize = 8;
const MAX_BYTES_PER_KEY: usize = 2;

pub struct History {
    /// The allocated part of the table. Each chunk has `1 << chunk_bits` slots.
    chunks: Vec<Box<[u8]>>,
    chunk_bits: u32,
    /// The number of slots in the complete table.
    slots: usize,
    /// The bytes by which the table may grow.
    growth_budget: usize,
    /// The number of recorded keys that were evicted from each segment.
    recorded: [usize; 2],
    probation_target: f64,
}

impl Default for History {
    fn default() -> History {
        History {
            chunks: Vec::new(),
            chunk_bits: 0,
            slots: 0,
            growth_budget: 0,
            recorded: [0; 2],
            probation_target: MIN_PROBATION,
        }
    }
}

impl History {
    /// Returns the share of the evictable keys that should be on probation.
    pub(super) fn probation_target(&self) -> f64 {
        self.probation_target
    }

    /// Records the eviction of the key with this hash. `evictable` is the current number of evictable keys.
    pub(super) fn record(&mut self, db: DbId, hash: u64, segment: Segment, evictable: usize) {
        if self.slots < evictable {
            self.plan(evictable + evictable / 2);
        }
        if self.chunks.len() << self.chunk_bits < self.slots {
            self.growth_budget += GROWTH_PER_EVICTION;
            if self.growth_budget >> self.chunk_bits > 0 {
                self.growth_budget = 0;
                self.chunks.push(vec![0; 1 << self.chunk_bits].into_boxed_slice());
            }
        }
        let Some((slot, fingerprint)) = self.slot(db, hash) else { return };
        let old = std::mem::replace(slot, fingerprint | segment as u8);
        self.recorded[segment as usize] += 1;
        self.recorded[usize::from(old & 1)] -= usize::from(old != 0);
    }

    /// Returns the access bits for a new key. `hash` computes the hash of the key.
    #[inline]
    pub(crate) fn admit(&mut self, db: DbId, hash: impl FnOnce() -> u64, clock: &AccessClock) -> u32 {
        if clock.lfu && self.take(db, hash()) { clock.readmitted_bits() } else { clock.initial_bits() }
    }

    /// Removes a key from the record and adapts the target share. Returns false if the key was not in the record.
    fn take(&mut self, db: DbId, hash: u64) -> bool {
        let Some((slot, _)) = self.slot(db, hash).filter(|(slot, fingerprint)| **slot & !1 == *fingerprint) else {
            return false;
        };
        let segment = usize::from(std::mem::take(slot) & 1);
        // A return counts for more if few keys of its segment are recorded, because each of them is then more likely to
        // return.
        let keys = (self.recorded[1 - segment] as f64 / self.recorded[segment] as f64).clamp(1.0, MAX_STEP);
        let step = keys * 1.5 / self.slots as f64;
        let step = if segment == Segment::Probation as usize { step } else { -step };
        self.probation_target = (self.probation_target + step).clamp(MIN_PROBATION, MAX_PROBATION);
        self.recorded[segment] -= 1;
        true
    }

    /// Returns a key's slot and fingerprint, or `None` if that part of the table is not allocated.
    #[inline]
    fn slot(&mut self, db: DbId, hash: u64) -> Option<(&mut u8, u8)> {
        let hash = hash ^ u64::from(db.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let index = ((u128::from(hash) * self.slots as u128) >> 64) as usize;
        let chunk = self.chunks.get_mut(index >> self.chunk_bits)?;
        Some((&mut chunk[index & ((1 << self.chunk_bits) - 1)], (hash as u8 & !1).max(2)))
    }

    /// Forgets all keys, and starts a table of at most `bytes` slots.
    fn plan(&mut self, bytes: usize) {
        // The allocator does not round a power of two up to a larger size class.
        let chunk_bits = (bytes / CHUNKS).max(1 << MIN_CHUNK_BITS).ilog2();
        let slots = bytes >> chunk_bits << chunk_bits;
        if slots != self.slots {
            let chunks = Vec::with_capacity(slots >> chunk_bits);
            *self =
                History { chunks, chunk_bits, slots, probation_target: self.probation_target, ..History::default() };
        }
    }

    /// Frees the table if it is too large for `keys` keys. Pass 0 if no LFU eviction can take place.
    pub fn trim(&mut self, keys: usize) {
        if self.slots + self.chunks.capacity() * size_of::<Box<[u8]>>() > keys * MAX_BYTES_PER_KEY {
            self.plan(0);
        }
    }

    /// Returns the heap usage in bytes.
    pub fn memory(&self) -> usize {
        (self.chunks.len() << self.chunk_bits) + self.chunks.capacity() * size_of::<Box<[u8]>>()
    }
}
