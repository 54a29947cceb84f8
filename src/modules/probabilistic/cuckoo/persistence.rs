//! Saves and loads a Cuckoo filter, as RDB items and as the header of CF.SCANDUMP.
//!
//! Invariants: both loaders apply the same checks, and every filter that the commands can produce passes them.
//!
//! Counterpart in C Redis: `CFRdbLoad`, `CFRdbSave` and `CFHeader_Load` in RedisBloom.

use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;
use redstart_store::value::module::{CommandWriter, ItemReader, ItemWriter, LoadError, ModuleValue};

use super::filter::{CuckooFilter, MAX_FILTERS, Parameters, SubFilter};
use crate::probabilistic::chunks::{Chunked, HeaderReader, pack};
use crate::probabilistic::{require, require_known_version};

/// The bucket size, the most displacements and the expansion of the encoding versions that do not store them.
const OLD_PARAMETERS: [u64; 3] = [2, 20, 1];

impl ModuleValue for CuckooFilter {
    const NAME: &'static str = "MBbloomCF";
    const VERSION: u16 = 4;
    type Ref<'a> = &'a CuckooFilter;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<CuckooFilter, LoadError> {
        require_known_version::<Self>(version)?;
        let (count, first_buckets, items) = (input.unsigned()?, input.unsigned()?, input.unsigned()?);
        let (deletions, parameters) = match version {
            4 => (input.unsigned()?, [input.unsigned()?, input.unsigned()?, input.unsigned()?]),
            _ => (0, OLD_PARAMETERS),
        };
        let parameters = check_parameters(parameters)?;
        let mut filters = Vec::new();
        for buckets in bucket_counts(count, first_buckets, parameters)? {
            require(version < 4 || input.unsigned()? == buckets, "a number of buckets does not match the expansion")?;
            let slots = input.string()?;
            let len = buckets.checked_mul(parameters.bucket_size.into());
            require(len == Some(slots.len() as u64), "a sub-filter does not match its number of buckets")?;
            filters.push(SubFilter { buckets, slots });
        }
        Ok(CuckooFilter { parameters, filters, items, deletions })
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        let Parameters { bucket_size, max_iterations, expansion } = self.parameters;
        let counts = [self.filters.len() as u64, self.filters[0].buckets, self.items, self.deletions];
        for number in counts.into_iter().chain([bucket_size.into(), max_iterations.into(), expansion.into()]) {
            out.unsigned(number);
        }
        for filter in &self.filters {
            out.unsigned(filter.buckets);
            out.string(&filter.slots);
        }
    }

    fn memory(&self) -> usize {
        let arrays: usize = self.filters.iter().map(|filter| filter.slots.capacity()).sum();
        self.filters.capacity() * size_of::<SubFilter>() + arrays
    }

    fn rewrite(&self, key: &[u8], out: &mut dyn CommandWriter) {
        self.write_commands(b"CF.LOADCHUNK", key, out);
    }
}

impl Chunked for CuckooFilter {
    fn header(&self) -> Vec<u8> {
        let Parameters { bucket_size, max_iterations, expansion } = self.parameters;
        let (mut header, count) = (Vec::new(), self.filters.len() as u64);
        pack(&mut header, &[(self.items, 8), (self.filters[0].buckets, 8), (self.deletions, 8), (count, 8)]);
        pack(&mut header, &[(bucket_size.into(), 2), (max_iterations.into(), 2), (expansion.into(), 2)]);
        header
    }

    fn arrays(&self) -> impl Iterator<Item = &[u8]> {
        self.filters.iter().map(|filter| filter.slots.as_slice())
    }

    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.filters.iter_mut().map(|filter| filter.slots.as_mut_slice())
    }
}

impl CuckooFilter {
    /// Creates the filter that `header` describes, with all slots free.
    pub(super) fn from_header(header: &[u8], budget: &mut MemoryBudget) -> Result<CuckooFilter, CmdError> {
        let parsed = CuckooFilter::parse_header(HeaderReader(header));
        let (mut cuckoo, bucket_counts) = parsed.map_err(|_| CmdError::Fixed("Couldn't create filter!"))?;
        cuckoo.filters = budget.with_capacity(bucket_counts.len() as u64)?;
        for buckets in bucket_counts {
            cuckoo.filters.push(SubFilter::new(buckets, cuckoo.parameters, budget)?);
        }
        Ok(cuckoo)
    }

    /// Returns a filter without sub-filters, and the number of buckets of each sub-filter that it needs.
    fn parse_header(mut input: HeaderReader<'_>) -> Result<(CuckooFilter, Vec<u64>), LoadError> {
        let (items, first_buckets) = (input.unsigned(8)?, input.unsigned(8)?);
        let (deletions, count) = (input.unsigned(8)?, input.unsigned(8)?);
        let parameters = check_parameters([input.unsigned(2)?, input.unsigned(2)?, input.unsigned(2)?])?;
        input.finish()?;
        let bucket_counts = bucket_counts(count, first_buckets, parameters)?.collect();
        Ok((CuckooFilter { parameters, filters: Vec::new(), items, deletions }, bucket_counts))
    }
}

fn check_parameters([bucket_size, max_iterations, expansion]: [u64; 3]) -> Result<Parameters, LoadError> {
    require(bucket_size > 0, "the bucket size is 0")?;
    require(expansion == 0 || expansion.is_power_of_two(), "the expansion is not a power of two")?;
    Ok(Parameters {
        bucket_size: bucket_size.try_into().map_err(|_| "the bucket size is too large")?,
        max_iterations: max_iterations.try_into().map_err(|_| "the number of iterations is too large")?,
        expansion: expansion.try_into().map_err(|_| "the expansion is too large")?,
    })
}

/// Iterates over the numbers of buckets of `count` sub-filters, of which the first has `first` buckets.
fn bucket_counts(count: u64, first: u64, parameters: Parameters) -> Result<impl Iterator<Item = u64>, LoadError> {
    let max_count = if parameters.expansion == 0 { 1 } else { MAX_FILTERS as u64 };
    require((1..=max_count).contains(&count), "the number of sub-filters is out of range")?;
    require(first.is_power_of_two(), "the number of buckets is not a power of two")?;
    let shift = u64::from(parameters.expansion.max(1).ilog2());
    require(u64::from(first.ilog2()) + shift * (count - 1) < 64, "the last sub-filter is too large")?;
    Ok((0..count).map(move |index| first << (shift * index)))
}
