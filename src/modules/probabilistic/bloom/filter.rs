//! [`BloomFilter`]: a scalable Bloom filter (Almeida et al., 2007) with the bit layout of RedisBloom.
//!
//! The filter is a list of sub-filters, and new items go into the last one. When that has reached its capacity, a
//! sub-filter with half the error rate is appended, so that the sum of the error rates stays below the requested rate.
//!
//! Invariants: there is at least one sub-filter, and the modulus of each is at most the number of bits in its array.
//!
//! Counterpart in C Redis: `SBChain` and `struct bloom` in RedisBloom.

use std::f64::consts::LN_2;

use redstart_base::murmur::{murmur2, murmur64a};
use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;

/// The square of ln 2, with as many digits as RedisBloom uses. The sizes of the arrays depend on it.
const LN_2_SQUARED: f64 = 0.480453013918201;
/// The expansion that is stored if none applies.
pub(super) const DEFAULT_EXPANSION: u32 = 2;

const FULL: CmdError = CmdError::Fixed("ERR non scaling filter is full");
const CANNOT_GROW: CmdError = CmdError::Fixed("ERR problem inserting into filter");

bitflags::bitflags! {
    /// The options of a filter, with the bit values that are saved.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(super) struct Options: u32 {
        /// The number of bits is not rounded up to a power of two. Only old filters lack this option.
        const EXACT_SIZE = 1;
        /// The capacity was given in bits. This has no effect after the filter was created.
        const CAPACITY_IN_BITS = 2;
        /// Items are hashed to 64 bits. Only old filters lack this option.
        const HASH_64 = 4;
        const NON_SCALING = 8;
    }
}

/// The parameters of a new filter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parameters {
    pub capacity: u64,
    pub error_rate: f64,
    /// The ratio between the capacities of consecutive sub-filters.
    pub expansion: u32,
    pub is_scaling: bool,
}

#[derive(Clone, Debug)]
pub(super) struct BloomFilter {
    pub filters: Vec<SubFilter>,
    pub options: Options,
    pub expansion: u32,
}

#[derive(Clone, Debug)]
pub(super) struct SubFilter {
    pub capacity: u64,
    pub error_rate: f64,
    pub hashes: u64,
    pub bits_per_item: f64,
    pub bits: u64,
    /// If this is not 0, the modulus is 2 to this power instead of `bits`.
    pub log2_bits: u64,
    pub items: u64,
    pub array: Vec<u8>,
}

/// The two hashes from which all positions of an item are derived (double hashing).
#[derive(Clone, Copy)]
struct ItemHash {
    start: u64,
    step: u64,
}

/// Returns the bits per item that an optimal Bloom filter needs for `error_rate`.
pub(super) fn bits_per_item(error_rate: f64) -> f64 {
    -error_rate.ln() / LN_2_SQUARED
}

impl BloomFilter {
    pub(super) fn new(parameters: Parameters, budget: &mut MemoryBudget) -> Result<BloomFilter, CmdError> {
        let Parameters { capacity, error_rate, expansion, is_scaling } = parameters;
        let mut options = Options::EXACT_SIZE | Options::HASH_64;
        options.set(Options::NON_SCALING, !is_scaling);
        let error_rate = if is_scaling { error_rate / 2.0 } else { error_rate };
        Ok(BloomFilter { filters: vec![SubFilter::new(capacity, error_rate, options, budget)?], options, expansion })
    }

    pub(super) fn is_scaling(&self) -> bool {
        !self.options.contains(Options::NON_SCALING)
    }

    /// Returns the number of items that were added.
    pub(super) fn items(&self) -> u64 {
        self.filters.iter().fold(0, |sum, filter| sum.saturating_add(filter.items))
    }

    pub(super) fn capacity(&self) -> u64 {
        self.filters.iter().fold(0, |sum, filter| sum.saturating_add(filter.capacity))
    }

    /// Returns true if `item` was probably added, and false if it certainly was not.
    pub(super) fn contains(&self, item: &[u8]) -> bool {
        self.contains_hash(self.hash(item))
    }

    /// Adds `item`, unless the filter seems to contain it. Returns true if it was added. Changes nothing if it fails.
    pub(super) fn add(&mut self, item: &[u8], budget: &mut MemoryBudget) -> Result<bool, CmdError> {
        let hash = self.hash(item);
        if self.contains_hash(hash) {
            return Ok(false);
        }
        let last = &self.filters[self.filters.len() - 1];
        if last.items >= last.capacity {
            if !self.is_scaling() {
                return Err(FULL);
            }
            let capacity = last.capacity.saturating_mul(self.expansion.into());
            self.filters.push(SubFilter::new(capacity, last.error_rate / 2.0, self.options, budget)?);
        }
        self.filters.last_mut().expect("a filter has a sub-filter").insert(hash);
        Ok(true)
    }

    fn contains_hash(&self, hash: ItemHash) -> bool {
        self.filters.iter().rev().any(|filter| filter.contains(hash))
    }

    fn hash(&self, item: &[u8]) -> ItemHash {
        if self.options.contains(Options::HASH_64) {
            let start = murmur64a(item, 0xc6a4_a793_5bd1_e995);
            ItemHash { start, step: murmur64a(item, start) }
        } else {
            let start = murmur2(item, 0x9747_b28c);
            ItemHash { start: start.into(), step: murmur2(item, start).into() }
        }
    }
}

impl SubFilter {
    fn new(capacity: u64, error_rate: f64, options: Options, budget: &mut MemoryBudget) -> Result<SubFilter, CmdError> {
        let bits_per_item = bits_per_item(error_rate);
        let needed = capacity as f64 * bits_per_item;
        // This also limits the number of sub-filters: halving the error rate eventually gives 0, which needs infinitely
        // many bits.
        if needed >= (1u64 << 62) as f64 {
            return Err(CANNOT_GROW);
        }
        let whole = (needed as u64).max(1);
        let (capacity, bits, log2_bits) = if options.contains(Options::EXACT_SIZE) {
            (capacity, whole, 0)
        } else {
            let log2_bits = u64::from(whole.ilog2()) + 1;
            let spare_items = ((1u64 << log2_bits) as f64 - needed).floor() / bits_per_item;
            (capacity.saturating_add(spare_items as u64), 1 << log2_bits, log2_bits)
        };
        let bits = bits.next_multiple_of(64);
        let hashes = (LN_2 * bits_per_item).ceil() as u64;
        let array = budget.zeroed(bits / 8)?;
        Ok(SubFilter { capacity, error_rate, hashes, bits_per_item, bits, log2_bits, items: 0, array })
    }

    pub(super) fn modulus(&self) -> u64 {
        if self.log2_bits == 0 { self.bits } else { 1 << self.log2_bits }
    }

    /// Iterates over the bits of an item, each as the index of a byte and a mask.
    fn positions(&self, hash: ItemHash) -> impl Iterator<Item = (usize, u8)> + use<> {
        let modulus = self.modulus();
        (0..self.hashes).map(move |i| {
            let bit = hash.start.wrapping_add(hash.step.wrapping_mul(i)) % modulus;
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }

    fn contains(&self, hash: ItemHash) -> bool {
        self.positions(hash).all(|(byte, mask)| self.array[byte] & mask != 0)
    }

    fn insert(&mut self, hash: ItemHash) {
        for (byte, mask) in self.positions(hash) {
            self.array[byte] |= mask;
        }
        self.items += 1;
    }
}
