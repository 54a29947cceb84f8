//! Detects when memory is freed in one pool while another pool grows.
//!
//! The pools are the small blocks, the `large` blocks and the `unforked` buffers. None can reuse the pages of another,
//! and jemalloc keeps freed pages resident for seconds. Without a purge, the resident memory would rise when the backlog
//! of a full cache fills, or when the size of the values changes.
//!
//! Each pool may still hold the pages of its highest size, whereas one shared pool would hold only those of the highest
//! total. A purge is due when the difference is large.

use std::sync::atomic::Ordering::Relaxed;

use super::{large, unforked, used_memory};

/// The tolerated difference is `1 / TOLERATED_SHARE` of the used memory, but at least `TOLERATED_MIN` bytes. A workload
/// that moves more than this back and forth between two pools faults in its pages again after each change.
const TOLERATED_SHARE: usize = 128;
const TOLERATED_MIN: usize = 4 << 20;

#[derive(Debug, Default)]
pub struct PoolPeaks {
    /// The highest size of each pool since the last purge.
    peaks: [usize; 3],
    /// The highest total size that was recorded since the last purge.
    total_peak: usize,
}

impl PoolPeaks {
    /// Returns true if the caller must purge the allocator.
    #[inline]
    pub fn needs_purge(&mut self) -> bool {
        let (large, unforked) = (large::total_bytes(), unforked::USED_BYTES.load(Relaxed));
        let sizes = [used_memory().saturating_sub(large + unforked), large, unforked];
        sizes.iter().zip(&self.peaks).any(|(size, peak)| size > peak) && self.record(sizes)
    }

    /// Records the current sizes. Returns true if a purge is due.
    #[cold]
    fn record(&mut self, sizes: [usize; 3]) -> bool {
        for (peak, size) in self.peaks.iter_mut().zip(sizes) {
            *peak = size.max(*peak);
        }
        let used: usize = sizes.iter().sum();
        self.total_peak = used.max(self.total_peak);
        let excess = self.peaks.iter().sum::<usize>() - self.total_peak;
        let is_due = excess > TOLERATED_MIN.max(used / TOLERATED_SHARE);
        if is_due {
            *self = PoolPeaks { peaks: sizes, total_peak: used };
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
        let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20));
        assert!(!is_due([50, 50, 0]) && !is_due([100, 100, 0]), "growth alone");
        assert!(!is_due([100, 50, 0]) && !is_due([100, 100, 0]), "a pool reuses its own memory");
        assert!(!is_due([100, 99, 1]) && is_due([100, 95, 5]), "the backlog replaces large values");
        assert!(!is_due([100, 95, 40]), "the freed memory was purged");
        assert!(is_due([90, 105, 40]), "large values replace small ones");
    }

    #[test]
    fn small_alternating_changes_cause_no_purge() {
        let mut peaks = PoolPeaks::default();
        let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20));
        assert!((0..10).all(|_| !is_due([64, 0, 0]) && !is_due([60, 4, 0])));
        assert!(is_due([0, 64, 0]), "large values replace all small ones");
    }
}
