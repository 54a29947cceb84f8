//! Saves and loads a t-digest.
//!
//! The format has room only for merged centroids, and Redis answers queries from them as they are. A digest is therefore
//! saved as its compressed view. A loaded copy gives the same estimates until more values are added.
//!
//! Counterpart in C Redis: `TDigestRdbLoad` and `TDigestRdbSave` in RedisBloom.

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::digest::{Centroid, MAX_COMPRESSION, MAX_WEIGHT, TDigest, sort};
use crate::probabilistic::{require, require_known_version};

impl ModuleValue for TDigest {
    const NAME: &'static str = "TDIS-TYPE";
    const VERSION: u16 = 0;
    type Ref<'a> = &'a TDigest;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<TDigest, LoadError> {
        require_known_version::<Self>(version)?;
        let compression = whole_number(input.double()?, MAX_COMPRESSION).filter(|compression| *compression > 0);
        let mut digest = TDigest::new(compression.ok_or("the compression is out of range")?);
        let (min, max, capacity) = (input.double()?, input.double()?, input.unsigned()?);
        let (merged, unmerged) = (input.unsigned()?, input.unsigned()?);
        digest.compressions = input.unsigned()?;
        require(capacity == digest.capacity() as u64, "the capacity does not match the compression")?;
        require(merged <= capacity, "there are too many centroids")?;
        // The two total weights are not needed, and are wrong in a digest that Redis has loaded with a single value.
        input.double()?;
        input.double()?;

        let mut centroids = load_centroids(input, merged)?;
        // Redis does not compress a digest with a single value, and saves that value only as the minimum and maximum.
        if (merged, unmerged) == (0, 1) {
            centroids.push(Centroid { mean: min, weight: 1 });
        }
        if centroids.is_empty() {
            return Ok(digest);
        }
        require(min.is_finite() && max.is_finite() && min <= max, "the minimum or the maximum is invalid")?;
        for centroid in &mut centroids {
            // Rounding and overflow can leave a mean outside the range in Redis.
            centroid.mean = centroid.mean.clamp(min, max);
            digest.weight += centroid.weight;
            require(!centroid.mean.is_nan(), "a mean is not a number")?;
            require(digest.weight <= MAX_WEIGHT, "the total weight is too large")?;
        }
        sort(&mut centroids);
        (digest.min, digest.max, digest.merged_len, digest.centroids) = (min, max, centroids.len(), centroids);
        Ok(digest)
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        let centroids = self.compressed_centroids();
        for number in [self.compression as f64, self.min, self.max] {
            out.double(number);
        }
        for number in [self.capacity() as u64, centroids.len() as u64, 0, self.compressions] {
            out.unsigned(number);
        }
        out.double(self.weight as f64);
        out.double(0.0);
        centroids.iter().for_each(|centroid| out.double(centroid.mean));
        centroids.iter().for_each(|centroid| out.double(centroid.weight as f64));
    }

    /// Leaves out the centroids, which depend on when the digest was last saved and loaded.
    fn digest(&self, out: &mut dyn ItemWriter) {
        [self.compression, self.weight].into_iter().for_each(|number| out.unsigned(number));
        [self.min, self.max].into_iter().for_each(|number| out.double(number));
    }

    fn memory(&self) -> usize {
        self.heap_bytes()
    }
}

/// Reads `count` means and as many weights. Leaves out centroids of weight 0, which Redis can write.
fn load_centroids(input: &mut dyn ItemReader, count: u64) -> Result<Vec<Centroid>, LoadError> {
    let mut centroids = Vec::new();
    for _ in 0..count {
        centroids.push(Centroid { mean: input.double()?, weight: 0 });
    }
    for centroid in &mut centroids {
        centroid.weight = whole_number(input.double()?, MAX_WEIGHT).ok_or("a weight is out of range")?;
    }
    centroids.retain(|centroid| centroid.weight > 0);
    centroids.shrink_to_fit();
    Ok(centroids)
}

/// Returns `value` as an integer if it is a whole number from 0 to `max`.
fn whole_number(value: f64, max: u64) -> Option<u64> {
    let whole = value as u64;
    (whole as f64 == value && whole <= max).then_some(whole)
}
