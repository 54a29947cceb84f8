//! Saves and loads a Bloom filter, as RDB items and as the header of BF.SCANDUMP.
//!
//! Invariants: both loaders apply the same checks, and every filter that the commands can produce passes them.
//!
//! Counterpart in C Redis: `BFRdbLoad`, `BFRdbSave` and `SB_NewChainFromHeader` in RedisBloom.

use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;
use redstart_store::value::module::{CommandWriter, ItemReader, ItemWriter, LoadError, ModuleValue};

use super::filter::{BloomFilter, DEFAULT_EXPANSION, Options, SubFilter, bits_per_item};
use crate::probabilistic::chunks::{Chunked, HeaderReader, pack};
use crate::probabilistic::{require, require_known_version};

/// The most hashes per item. The smallest positive error rate, 2^-1074, needs this many.
const MAX_HASHES: u64 = 1075;

pub(super) const BAD_DATA: CmdError = CmdError::Fixed("ERR received bad data");

impl ModuleValue for BloomFilter {
    const NAME: &'static str = "MBbloom--";
    const VERSION: u16 = 4;
    type Ref<'a> = &'a BloomFilter;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<BloomFilter, LoadError> {
        require_known_version::<Self>(version)?;
        let (items, count) = (input.unsigned()?, input.unsigned()?);
        let options = if version >= 2 { input.unsigned()? } else { 0 };
        let expansion = if version >= 4 { input.unsigned()? } else { DEFAULT_EXPANSION.into() };
        let mut bloom = BloomFilter::without_sub_filters(options, expansion)?;
        for _ in 0..count {
            let (capacity, error_rate) = (input.unsigned()?, input.double()?);
            let (hashes, bits_per_item) = (input.unsigned()?, input.double()?);
            let (bits, log2_bits) = match version {
                0 => ((capacity as f64 * bits_per_item) as u64, 0),
                _ => (input.unsigned()?, input.unsigned()?),
            };
            let (array, items) = (input.string()?, input.unsigned()?);
            let len = array.len() as u64;
            let filter = SubFilter { capacity, error_rate, hashes, bits_per_item, bits, log2_bits, items, array };
            bloom.push_checked(filter, len)?;
        }
        bloom.check_total(items)?;
        Ok(bloom)
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        for number in [self.items(), self.filters.len() as u64, self.options.bits().into(), self.expansion.into()] {
            out.unsigned(number);
        }
        for filter in &self.filters {
            out.unsigned(filter.capacity);
            out.double(filter.error_rate);
            out.unsigned(filter.hashes);
            out.double(filter.bits_per_item);
            out.unsigned(filter.bits);
            out.unsigned(filter.log2_bits);
            out.string(&filter.array);
            out.unsigned(filter.items);
        }
    }

    fn memory(&self) -> usize {
        let arrays: usize = self.filters.iter().map(|filter| filter.array.capacity()).sum();
        self.filters.capacity() * size_of::<SubFilter>() + arrays
    }

    fn rewrite(&self, key: &[u8], out: &mut dyn CommandWriter) {
        self.write_commands(b"BF.LOADCHUNK", key, out);
    }
}

impl Chunked for BloomFilter {
    fn header(&self) -> Vec<u8> {
        let mut header = Vec::new();
        let (count, options) = (self.filters.len() as u64, self.options.bits().into());
        pack(&mut header, &[(self.items(), 8), (count, 4), (options, 4), (self.expansion.into(), 4)]);
        for filter in &self.filters {
            pack(&mut header, &[(filter.array.len() as u64, 8), (filter.bits, 8), (filter.items, 8)]);
            pack(&mut header, &[(filter.error_rate.to_bits(), 8), (filter.bits_per_item.to_bits(), 8)]);
            pack(&mut header, &[(filter.hashes, 4), (filter.capacity, 8), (filter.log2_bits, 1)]);
        }
        header
    }

    fn arrays(&self) -> impl Iterator<Item = &[u8]> {
        self.filters.iter().map(|filter| filter.array.as_slice())
    }

    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.filters.iter_mut().map(|filter| filter.array.as_mut_slice())
    }
}

impl BloomFilter {
    /// Creates the filter that `header` describes, with all bits clear.
    pub(super) fn from_header(header: &[u8], budget: &mut MemoryBudget) -> Result<BloomFilter, CmdError> {
        let (mut bloom, lens) = BloomFilter::parse_header(HeaderReader(header)).map_err(|_| BAD_DATA)?;
        for (filter, len) in bloom.filters.iter_mut().zip(lens) {
            filter.array = budget.zeroed(len)?;
        }
        Ok(bloom)
    }

    /// Returns a filter whose arrays are not allocated yet, and the lengths of the arrays.
    fn parse_header(mut input: HeaderReader<'_>) -> Result<(BloomFilter, Vec<u64>), LoadError> {
        let (items, count) = (input.unsigned(8)?, input.unsigned(4)?);
        let mut bloom = BloomFilter::without_sub_filters(input.unsigned(4)?, input.unsigned(4)?)?;
        let mut lens = Vec::new();
        for _ in 0..count {
            let (len, bits, items) = (input.unsigned(8)?, input.unsigned(8)?, input.unsigned(8)?);
            let (error_rate, bits_per_item) = (input.double()?, input.double()?);
            let (hashes, capacity, log2_bits) = (input.unsigned(4)?, input.unsigned(8)?, input.unsigned(1)?);
            let array = Vec::new();
            let filter = SubFilter { capacity, error_rate, hashes, bits_per_item, bits, log2_bits, items, array };
            bloom.push_checked(filter, len)?;
            lens.push(len);
        }
        input.finish()?;
        bloom.check_total(items)?;
        Ok((bloom, lens))
    }

    fn without_sub_filters(options: u64, expansion: u64) -> Result<BloomFilter, LoadError> {
        let options = u32::try_from(options).ok().and_then(Options::from_bits).ok_or("an option is unknown")?;
        let expansion = u32::try_from(expansion).map_err(|_| "the expansion is too large")?;
        require(expansion > 0 || options.contains(Options::NON_SCALING), "a scaling filter has an expansion of 0")?;
        Ok(BloomFilter { filters: Vec::new(), options, expansion })
    }

    /// Appends a loaded sub-filter whose array has `len` bytes.
    fn push_checked(&mut self, filter: SubFilter, len: u64) -> Result<(), LoadError> {
        require(filter.error_rate > 0.0 && filter.error_rate < 1.0, "an error rate is out of range")?;
        // Each sub-filter halves the error rate, which limits their number and with it the cost of a lookup.
        let halvings = -filter.error_rate.log2();
        require(self.filters.len() as f64 <= halvings + 2.0, "there are too many sub-filters")?;
        require((1..=MAX_HASHES).contains(&filter.hashes), "the number of hashes is out of range")?;
        require(filter.bits_per_item.is_finite(), "the bits per item are not finite")?;
        require(filter.log2_bits < 64, "the exponent of a size is out of range")?;
        let bits = len.saturating_mul(8);
        require((1..=bits).contains(&filter.modulus()), "a bit array is shorter than its number of bits")?;
        // The size of the next sub-filter is derived from the capacity, which must therefore match the array.
        let needed = filter.capacity as f64 * bits_per_item(filter.error_rate);
        require(filter.capacity > 0 && needed <= 2.0 * bits as f64, "a capacity does not match its bit array")?;
        self.filters.push(filter);
        Ok(())
    }

    fn check_total(&self, items: u64) -> Result<(), LoadError> {
        require(!self.filters.is_empty(), "there is no sub-filter")?;
        require(items == self.items(), "the item counts do not add up")
    }
}
