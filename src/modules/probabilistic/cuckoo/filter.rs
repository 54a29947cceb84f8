//! [`CuckooFilter`]: a Cuckoo filter (Fan et al., 2014) with 8-bit fingerprints and the layout of RedisBloom.
//!
//! The filter is a list of sub-filters. Each is an array of buckets, and each bucket has `bucket_size` slots. An item
//! has two candidate buckets in every sub-filter. If they are all full, an insertion displaces fingerprints in the last
//! sub-filter. If that finds no free slot either, a sub-filter is appended.
//!
//! Invariants: sub-filter `k` has `buckets * expansion^k` buckets, which is a power of two. The other bucket of a
//! fingerprint can therefore be computed from either bucket, also for an earlier sub-filter. A failed insertion changes
//! nothing.
//!
//! Counterpart in C Redis: `CuckooFilter` in RedisBloom.

use redstart_base::murmur::murmur64a;
use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;

/// The content of a free slot.
const FREE: u8 = 0;
/// The most sub-filters. Redis counts them in 16 bits.
pub(super) const MAX_FILTERS: usize = u16::MAX as usize;
/// The displacements that one command may spend on insertions that fail in the end.
const MAX_FAILED_MOVES: u64 = 1 << 20;
/// The displacements that an insertion can record for undoing before it has to reallocate.
const UNDO_LOG_CAPACITY: usize = 512;
/// The most sub-filter lookups of one compaction.
const MAX_COMPACTION_LOOKUPS: u64 = 1 << 26;

#[derive(Clone, Copy, Debug)]
pub(super) struct Parameters {
    pub bucket_size: u8,
    /// The most displacements of one insertion.
    pub max_iterations: u16,
    /// The ratio between the sizes of consecutive sub-filters. A filter with an expansion of 0 does not grow.
    pub expansion: u16,
}

#[derive(Clone, Debug)]
pub(super) struct CuckooFilter {
    pub parameters: Parameters,
    pub filters: Vec<SubFilter>,
    pub items: u64,
    /// The number of deletions since the last compaction.
    pub deletions: u64,
}

#[derive(Clone, Debug)]
pub(super) struct SubFilter {
    pub buckets: u64,
    pub slots: Vec<u8>,
}

/// The limits that the insertions of one command share. They can make an insertion fail, but they do not affect the
/// result of one that succeeds.
pub(super) struct InsertLimits {
    pub memory: MemoryBudget,
    pub max_filters: usize,
    failed_moves: u64,
}

impl InsertLimits {
    pub(super) fn new(memory: MemoryBudget, max_filters: usize) -> InsertLimits {
        InsertLimits { memory, max_filters: max_filters.min(MAX_FILTERS), failed_moves: 0 }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum InsertError {
    Full,
    /// The memory budget does not allow another sub-filter.
    Memory(CmdError),
}

/// A fingerprint with one of its buckets. The bucket is not yet reduced to the size of a sub-filter.
#[derive(Clone, Copy)]
struct Candidate {
    fingerprint: u8,
    bucket: u64,
}

impl Candidate {
    fn of(item: &[u8]) -> Candidate {
        let hash = murmur64a(item, 0);
        Candidate { fingerprint: (hash % 255 + 1) as u8, bucket: hash }
    }

    fn other_bucket(self) -> u64 {
        self.bucket ^ (u64::from(self.fingerprint) * 0x5bd1_e995)
    }
}

impl CuckooFilter {
    /// Creates an empty filter. Rounds the number of buckets and the expansion up to powers of two.
    pub(super) fn new(capacity: u64, mut parameters: Parameters, budget: &mut MemoryBudget) -> Result<Self, CmdError> {
        if parameters.expansion > 0 {
            parameters.expansion = parameters.expansion.next_power_of_two();
        }
        let buckets = (capacity / u64::from(parameters.bucket_size)).next_power_of_two();
        let filters = vec![SubFilter::new(buckets, parameters, budget)?];
        Ok(CuckooFilter { parameters, filters, items: 0, deletions: 0 })
    }

    /// Returns true if `item` is probably in the filter, and false if it certainly is not.
    pub(super) fn contains(&self, item: &[u8]) -> bool {
        let (candidate, size) = (Candidate::of(item), self.bucket_size());
        self.filters.iter().any(|filter| filter.find(candidate, candidate.fingerprint, size).is_some())
    }

    /// Returns an upper bound of the number of copies of `item`.
    pub(super) fn count(&self, item: &[u8]) -> usize {
        let (candidate, size) = (Candidate::of(item), self.bucket_size());
        let count_in = |filter: &SubFilter| {
            let [first, second] = [candidate.bucket, candidate.other_bucket()].map(|at| filter.start(at, size));
            let matches =
                |at| filter.slots[at..at + size].iter().filter(|slot| **slot == candidate.fingerprint).count();
            matches(first) + if second == first { 0 } else { matches(second) }
        };
        self.filters.iter().map(count_in).sum()
    }

    /// Adds a copy of `item`.
    pub(super) fn insert(&mut self, item: &[u8], limits: &mut InsertLimits) -> Result<(), InsertError> {
        let (candidate, size) = (Candidate::of(item), self.bucket_size());
        if !self.filters.iter_mut().rev().any(|filter| filter.put(candidate, size)) {
            if limits.failed_moves >= MAX_FAILED_MOVES {
                return Err(InsertError::Full);
            }
            let max_moves = self.parameters.max_iterations.into();
            let last = self.filters.last_mut().expect("a filter has a sub-filter");
            if !last.displace(candidate, size, max_moves) {
                self.grow(limits).inspect_err(|_| limits.failed_moves += max_moves as u64)?.put(candidate, size);
            }
        }
        self.items = self.items.saturating_add(1);
        Ok(())
    }

    /// Removes one copy of `item`. Returns false if there is none.
    pub(super) fn delete(&mut self, item: &[u8]) -> bool {
        let (candidate, size) = (Candidate::of(item), self.bucket_size());
        let remove = |filter: &mut SubFilter| filter.replace(candidate, candidate.fingerprint, FREE, size);
        if !self.filters.iter_mut().rev().any(remove) {
            return false;
        }
        self.items = self.items.saturating_sub(1);
        self.deletions = self.deletions.saturating_add(1);
        if self.filters.len() > 1 && self.deletions > self.items / 10 {
            self.compact(false);
        }
        true
    }

    /// Moves fingerprints to free slots of earlier sub-filters, and removes the sub-filters at the end that become
    /// empty. Only a full pass continues past the last sub-filter that remains.
    pub(super) fn compact(&mut self, is_full_pass: bool) {
        let size = self.bucket_size();
        let mut lookups = 0;
        while let [earlier @ .., last] = self.filters.as_mut_slice()
            && !earlier.is_empty()
            && last.drain_into(earlier, size, &mut lookups)
        {
            self.filters.pop();
        }
        if is_full_pass {
            for source in (1..self.filters.len() - 1).rev() {
                let (earlier, later) = self.filters.split_at_mut(source);
                later[0].drain_into(earlier, size, &mut lookups);
            }
        }
        self.deletions = 0;
    }

    /// Appends an empty sub-filter and returns it.
    fn grow(&mut self, limits: &mut InsertLimits) -> Result<&mut SubFilter, InsertError> {
        let (expansion, count) = (self.parameters.expansion, self.filters.len());
        if expansion == 0 || count >= limits.max_filters {
            return Err(InsertError::Full);
        }
        let buckets = self.filters[count - 1].buckets.saturating_mul(expansion.into());
        self.filters.push(SubFilter::new(buckets, self.parameters, &mut limits.memory).map_err(InsertError::Memory)?);
        Ok(&mut self.filters[count])
    }

    fn bucket_size(&self) -> usize {
        self.parameters.bucket_size.into()
    }
}

/// In all methods, `size` is the number of slots per bucket.
impl SubFilter {
    pub(super) fn new(buckets: u64, parameters: Parameters, budget: &mut MemoryBudget) -> Result<SubFilter, CmdError> {
        Ok(SubFilter { buckets, slots: budget.zeroed(buckets.saturating_mul(parameters.bucket_size.into()))? })
    }

    /// Returns the index of the first slot of a bucket.
    fn start(&self, bucket: u64, size: usize) -> usize {
        (bucket & (self.buckets - 1)) as usize * size
    }

    /// Returns the index of the first slot in `bucket` that holds `content`.
    #[inline(always)]
    fn find_in(&self, bucket: u64, content: u8, size: usize) -> Option<usize> {
        let start = self.start(bucket, size);
        let slots = &self.slots[start..start + size];
        // Most buckets are too short to repay the call of `memchr`.
        let place =
            if size < 16 { slots.iter().position(|slot| *slot == content) } else { memchr::memchr(content, slots) };
        place.map(|place| start + place)
    }

    /// Returns the index of the first slot in either bucket of `candidate` that holds `content`.
    #[inline(always)]
    fn find(&self, candidate: Candidate, content: u8, size: usize) -> Option<usize> {
        self.find_in(candidate.bucket, content, size).or_else(|| self.find_in(candidate.other_bucket(), content, size))
    }

    /// Replaces the first `old` in either bucket of `candidate`. Returns false if there is none.
    #[inline(always)]
    fn replace(&mut self, candidate: Candidate, old: u8, new: u8, size: usize) -> bool {
        self.find(candidate, old, size).map(|slot| self.slots[slot] = new).is_some()
    }

    /// Stores a fingerprint in a free slot. Returns false if both buckets are full.
    fn put(&mut self, candidate: Candidate, size: usize) -> bool {
        self.replace(candidate, FREE, candidate.fingerprint, size)
    }

    /// Stores a fingerprint whose buckets are both full. It evicts another one, which moves to its other bucket and may
    /// evict in turn. Returns false, and changes nothing, if `max_moves` evictions reach no free slot.
    ///
    /// The victims are not chosen at random, because a replica must arrive at the same slots.
    fn displace(&mut self, candidate: Candidate, size: usize, max_moves: usize) -> bool {
        let mut overwritten = Vec::with_capacity(max_moves.min(UNDO_LOG_CAPACITY));
        let mut pending = candidate;
        for place in (0..size).cycle().take(max_moves) {
            let slot = self.start(pending.bucket, size) + place;
            let victim = Candidate { fingerprint: self.slots[slot], bucket: pending.bucket };
            self.slots[slot] = pending.fingerprint;
            pending = Candidate { bucket: victim.other_bucket(), ..victim };
            if let Some(free) = self.find_in(pending.bucket, FREE, size) {
                self.slots[free] = pending.fingerprint;
                return true;
            }
            overwritten.push((slot, victim.fingerprint));
        }
        // A slot may have been overwritten several times, so its oldest content is restored last.
        for (slot, fingerprint) in overwritten.into_iter().rev() {
            self.slots[slot] = fingerprint;
        }
        false
    }

    /// Moves each fingerprint to the first of `targets` that has room for it. Counts the attempts in `lookups`, and
    /// stops at `MAX_COMPACTION_LOOKUPS`. Returns true if this sub-filter is now empty.
    fn drain_into(&mut self, targets: &mut [SubFilter], size: usize, lookups: &mut u64) -> bool {
        let mut is_empty = true;
        for (index, slot) in self.slots.iter_mut().enumerate().filter(|(_, slot)| **slot != FREE) {
            if *lookups >= MAX_COMPACTION_LOOKUPS {
                return false;
            }
            let candidate = Candidate { fingerprint: *slot, bucket: (index / size) as u64 };
            if targets.iter_mut().inspect(|_| *lookups += 1).any(|target| target.put(candidate, size)) {
                *slot = FREE;
            } else {
                is_empty = false;
            }
        }
        is_empty
    }
}
