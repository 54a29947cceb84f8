//! [`TDigest`]: a merging t-digest (Dunning and Ertl, 2019) with the scale function of RedisBloom.
//!
//! New values are appended as centroids of weight 1. When the list is full, a *compression* sorts it and joins
//! neighbouring centroids.
//!
//! The result of a compression depends on when it happens, so only writes compress. A read uses a compressed copy, and
//! a save writes the list sorted but not compressed. The sort is stable, so sorting early does not change the result of
//! the next compression. A master, its replicas and a reloaded server therefore behave identically.
//!
//! Invariants: the list is never longer than the capacity. Means lie between `min` and `max`, which are finite. Weights
//! are positive and add up to `weight`, which is at most [`MAX_WEIGHT`].
//!
//! Counterpart in C Redis: `td_histogram_t` in RedisBloom.

use std::cell::OnceCell;
use std::f64::consts::PI;

use super::distribution::Distribution;
use crate::call::CmdError;

/// The largest total weight. Weights are saved as doubles, which represent all integers up to this one.
pub(super) const MAX_WEIGHT: u64 = 1 << 53;
/// The largest compression. Redis stores the capacity in a 32-bit integer.
pub(super) const MAX_COMPRESSION: u64 = (i32::MAX as u64 - 10) / 6;

const OVERFLOW: CmdError = CmdError::Fixed("ERR T-Digest: overflow detected");

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Centroid {
    pub mean: f64,
    pub weight: u64,
}

#[derive(Clone, Debug)]
pub(super) struct TDigest {
    pub compression: u64,
    pub min: f64,
    pub max: f64,
    pub weight: u64,
    pub centroids: Vec<Centroid>,
    /// The number of compressions so far.
    pub compressions: u64,
    /// The length of the list after the last compression or load. Only TDIGEST.INFO may use it, because it is not saved.
    pub merged_len: usize,
    /// The compressed copy for reads. Every write clears it.
    cached: OnceCell<Distribution>,
}

impl TDigest {
    pub(super) fn new(compression: u64) -> TDigest {
        TDigest {
            compression,
            min: f64::MAX,
            max: f64::MIN,
            weight: 0,
            centroids: Vec::new(),
            compressions: 0,
            merged_len: 0,
            cached: OnceCell::new(),
        }
    }

    /// Returns the most centroids that the list can hold.
    pub(super) fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }

    /// Adds finite values. Changes nothing if it fails.
    pub(super) fn add(&mut self, values: &[f64]) -> Result<(), CmdError> {
        self.check_room(values.len() as u64)?;
        for value in values {
            self.push(Centroid { mean: *value, weight: 1 });
        }
        // After a bulk insertion, one more compression costs little in comparison and makes snapshots smaller.
        if values.len() >= self.capacity() {
            self.compress();
        }
        Ok(())
    }

    /// Adds the values that `other` summarises. Changes nothing if it fails.
    pub(super) fn merge(&mut self, other: &TDigest) -> Result<(), CmdError> {
        self.check_room(other.weight)?;
        for centroid in other.distribution().centroids() {
            self.push(centroid);
        }
        (self.min, self.max) = (self.min.min(other.min), self.max.max(other.max));
        Ok(())
    }

    /// Returns the compressed copy that answers queries.
    pub(super) fn distribution(&self) -> &Distribution {
        self.cached.get_or_init(|| {
            let mut centroids = self.sorted_centroids();
            join_neighbours(&mut centroids, self.weight, self.compression as f64);
            Distribution::new(&centroids, self.min, self.max)
        })
    }

    pub(super) fn sorted_centroids(&self) -> Vec<Centroid> {
        let mut centroids = self.centroids.clone();
        sort(&mut centroids);
        centroids
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.centroids.capacity() * size_of::<Centroid>() + self.cached.get().map_or(0, Distribution::heap_bytes)
    }

    fn check_room(&self, weight: u64) -> Result<(), CmdError> {
        if weight <= MAX_WEIGHT - self.weight { Ok(()) } else { Err(OVERFLOW) }
    }

    fn push(&mut self, centroid: Centroid) {
        if self.is_full() {
            self.compress();
        }
        let len = self.centroids.len();
        if len == self.centroids.capacity() {
            self.centroids.reserve_exact(len.max(4).min(self.capacity() - len));
        }
        self.centroids.push(centroid);
        self.weight += centroid.weight;
        (self.min, self.max) = (self.min.min(centroid.mean), self.max.max(centroid.mean));
        self.cached.take();
    }

    /// Returns true if the list must be compressed before the next value. Like Redis, this leaves one position unused.
    fn is_full(&self) -> bool {
        self.centroids.len() + 1 >= self.capacity()
    }

    pub(super) fn compress(&mut self) {
        sort(&mut self.centroids);
        let mut compression = self.compression as f64;
        join_neighbours(&mut self.centroids, self.weight, compression);
        // A tiny compression with weights of very different magnitudes can leave the list full.
        while self.is_full() {
            compression /= 2.0;
            join_neighbours(&mut self.centroids, self.weight, compression);
        }
        self.merged_len = self.centroids.len();
        self.compressions = self.compressions.saturating_add(1);
        self.cached.take();
    }
}

pub(super) fn sort(centroids: &mut [Centroid]) {
    centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
}

/// Joins each of the sorted `centroids` to its predecessor if the result is small enough for its position. The limit is
/// proportional to q * (1 - q) at both edges q of the joined centroid, so the tails stay precise.
fn join_neighbours(centroids: &mut Vec<Centroid>, total: u64, compression: f64) {
    let total = total as f64;
    let scale = compression / (2.0 * PI * total * total.ln());
    let mut before = 0;
    centroids.dedup_by(|next, current| {
        let joined = current.weight + next.weight;
        let fits_at = |edge: u64| {
            let q = edge as f64 / total;
            joined as f64 * scale <= q * (1.0 - q)
        };
        let fits = fits_at(before) && fits_at(before + joined);
        if fits {
            *current = Centroid { mean: joined_mean(*current, *next), weight: joined };
        } else {
            before += current.weight;
        }
        fits
    });
}

/// Returns the weighted mean of two centroids, of which `low` does not have the higher mean.
fn joined_mean(low: Centroid, high: Centroid) -> f64 {
    let joined = (low.weight + high.weight) as f64;
    let mut mean = low.mean + (high.mean - low.mean) * high.weight as f64 / joined;
    if !mean.is_finite() {
        mean = low.mean * (low.weight as f64 / joined) + high.mean * (high.weight as f64 / joined);
    }
    // Rounding must not change the order of the centroids. `total_cmp` also keeps the order of the two zeros.
    std::cmp::min_by(std::cmp::max_by(mean, low.mean, f64::total_cmp), high.mean, f64::total_cmp)
}
