//! [`TDigest`]: a merging t-digest (Dunning and Ertl, 2019) with the scale function of RedisBloom.
//!
//! New values are appended as centroids of weight 1. When the list is full, a *compression* sorts it and joins
//! neighbouring centroids.
//!
//! The result of a compression depends on when it happens, so only writes compress the list. Reads and saves use a
//! compressed view of it. The sort is stable, so sorting early does not change the result of the next compression.
//!
//! Invariants: the list is never longer than the capacity. Means lie between `min` and `max`, which are finite. Weights
//! are positive and add up to `weight`, which is at most [`MAX_WEIGHT`].
//!
//! Counterpart in C Redis: `td_histogram_t` in RedisBloom.

use std::cell::OnceCell;

use redstart_store::call::CmdError;

use super::distribution::Distribution;
use super::span::{self, Span};

/// The largest total weight. Weights are saved as doubles, which represent all integers up to this one.
pub(super) const MAX_WEIGHT: u64 = 1 << 53;
/// The largest compression. Redis stores the capacity in a 32-bit integer.
pub(super) const MAX_COMPRESSION: u64 = (i32::MAX as u64 - 10) / 6;

/// How many values after a read are inserted in order instead of appended, so that the next read need not sort.
const SORTED_INSERTIONS: u8 = 64;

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
    /// The number of further values for which the list is kept sorted.
    sorted_insertions: u8,
    /// The compressed view for reads. Every write clears it.
    cached: OnceCell<Vec<Span>>,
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
            sorted_insertions: 0,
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
        if self.cached.take().is_some() && values.len() < SORTED_INSERTIONS.into() {
            if self.sorted_insertions == 0 {
                sort(&mut self.centroids);
            }
            self.sorted_insertions = SORTED_INSERTIONS;
        }
        for value in values {
            self.push(Centroid { mean: *value, weight: 1 });
        }
        // After a bulk insertion, one more compression costs little in comparison and makes the next read cheaper.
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

    /// Returns the compressed view that answers queries.
    pub(super) fn distribution(&self) -> Distribution<'_> {
        let spans = self.cached.get_or_init(|| self.spans());
        Distribution { spans, members: &self.centroids, min: self.min, max: self.max }
    }

    /// Returns the centroids of the compressed view, without keeping that view in memory.
    pub(super) fn compressed_centroids(&self) -> Vec<Centroid> {
        self.spans().iter().map(|span| span.centroid(&self.centroids)).collect()
    }

    fn spans(&self) -> Vec<Span> {
        if self.sorted_insertions > 0 {
            return span::divide(&self.centroids, self.weight, self.compression as f64);
        }
        let mut sorted = self.centroids.clone();
        sort(&mut sorted);
        let spans = span::divide(&sorted, self.weight, self.compression as f64);
        // The means must be computed while the sorted copy exists.
        spans.iter().for_each(|span| _ = span.mean(&sorted));
        spans
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.centroids.capacity() * size_of::<Centroid>()
            + self.cached.get().map_or(0, |spans| spans.capacity() * size_of::<Span>())
    }

    fn check_room(&self, weight: u64) -> Result<(), CmdError> {
        (weight <= MAX_WEIGHT - self.weight).ok_or(OVERFLOW)
    }

    fn push(&mut self, centroid: Centroid) {
        if self.is_full() {
            self.compress();
        }
        let len = self.centroids.len();
        if len == self.centroids.capacity() {
            self.centroids.reserve_exact(len.max(4).min(self.capacity() - len));
        }
        self.sorted_insertions = self.sorted_insertions.saturating_sub(1);
        let at = match self.sorted_insertions {
            0 => len,
            _ => self.centroids.partition_point(|other| other.mean.total_cmp(&centroid.mean).is_le()),
        };
        self.centroids.insert(at, centroid);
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
        self.join_neighbours(compression);
        // A tiny compression with weights of very different magnitudes can leave the list full.
        while self.is_full() {
            compression /= 2.0;
            self.join_neighbours(compression);
        }
        self.merged_len = self.centroids.len();
        self.compressions = self.compressions.saturating_add(1);
        self.cached.take();
    }

    fn join_neighbours(&mut self, compression: f64) {
        let spans = span::divide(&self.centroids, self.weight, compression);
        // A span's members start at or after its own position, so no member is overwritten before it is read.
        for (at, span) in spans.iter().enumerate() {
            self.centroids[at] = span.centroid(&self.centroids);
        }
        self.centroids.truncate(spans.len());
    }
}

pub(super) fn sort(centroids: &mut [Centroid]) {
    centroids.sort_by(|a, b| a.mean.total_cmp(&b.mean));
}
