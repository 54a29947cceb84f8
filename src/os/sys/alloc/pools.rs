//! Detects when memory is freed in one pool while another pool grows.
//!
//! The pools are the small blocks, the `large` blocks and the `unforked` buffers. None can reuse the pages of another,
//! and jemalloc keeps freed pages resident for seconds. Without a purge, a full cache would exceed `maxmemory` when its
//! backlog fills or the size of its values changes.

use std::sync::atomic::Ordering::Relaxed;

use super::{large, unforked, used_memory};

/// The tolerated amount of freed memory, and of growth beside it, is `1 / TOLERATED_SHARE` of the used memory, but at
/// least `TOLERATED_MIN` bytes.
const TOLERATED_SHARE: usize = 256;
const TOLERATED_MIN: usize = 2 << 20;
/// Up to this many bytes are tolerated if they fit below `maxmemory`. A workload that alternates between two sizes of
/// values would otherwise fault in its pages again after each change.
const TOLERATED_BELOW_LIMIT: usize = 32 << 20;

#[derive(Debug, Default)]
pub struct PoolPeaks {
    /// The highest size of each pool since the last purge.
    peaks: [usize; 3],
    /// The bytes by which the peaks have risen while more than the tolerated amount was free.
    growth: usize,
}

impl PoolPeaks {
    /// Returns true if the caller must purge the allocator. `limit` is `maxmemory`, where 0 means none.
    #[inline]
    pub fn needs_purge(&mut self, limit: u64) -> bool {
        let (large, unforked) = (large::total_bytes(), unforked::USED_BYTES.load(Relaxed));
        let sizes = [used_memory().saturating_sub(large + unforked), large, unforked];
        sizes.iter().zip(&self.peaks).any(|(size, peak)| size > peak) && self.record(sizes, limit)
    }

    /// Records the current sizes. Returns true if a purge is due.
    #[cold]
    fn record(&mut self, sizes: [usize; 3], limit: u64) -> bool {
        let (mut freed, mut grown) = (0, 0);
        for (peak, size) in self.peaks.iter_mut().zip(sizes) {
            freed += peak.saturating_sub(size);
            grown += size.saturating_sub(*peak);
            *peak = size.max(*peak);
        }
        let used: usize = sizes.iter().sum();
        let room = if limit == 0 { usize::MAX } else { (limit as usize).saturating_sub(used) };
        // Both the freed memory and the growth must fit into the room.
        let tolerated = (room / 2).clamp(TOLERATED_MIN, TOLERATED_BELOW_LIMIT).max(used / TOLERATED_SHARE);
        if freed >= tolerated {
            self.growth += grown;
        }
        let is_due = self.growth >= tolerated;
        if is_due {
            *self = PoolPeaks { peaks: sizes, growth: 0 };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_is_due_only_when_one_pool_grows_beside_freed_memory() {
        let mut peaks = PoolPeaks::default();
        let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20), 200 << 20);
        assert!(!is_due([50, 50, 0]) && !is_due([100, 100, 0]), "growth alone");
        assert!(!is_due([100, 50, 0]) && !is_due([100, 100, 0]), "a pool reuses its own memory");
        assert!(!is_due([100, 99, 1]) && is_due([100, 96, 4]), "the backlog replaces large values");
        assert!(!is_due([100, 96, 40]), "the freed memory was purged");
        assert!(is_due([90, 106, 40]), "large values replace small ones");
    }

    #[test]
    fn alternating_sizes_cause_no_purge_far_below_the_limit() {
        for limit in [0, 1 << 30] {
            let mut peaks = PoolPeaks::default();
            let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20), limit);
            assert!((0..10).all(|_| !is_due([64, 0, 0]) && !is_due([60, 4, 0])));
            assert!(is_due([0, 64, 0]), "large values replace all small ones");
        }
    }
}
