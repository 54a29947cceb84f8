//! Detects when memory is freed in one pool while another pool grows.
//!
//! The pools are the small blocks, the `large` blocks and the `unforked` buffers. None can reuse the pages of another,
//! and jemalloc keeps freed pages resident for seconds. Without a purge, the resident memory would rise when the backlog
//! of a full cache fills, or when the size of the values changes.
//!
//! Each pool may still hold the pages of its highest size, whereas one shared pool would hold only those of the highest
//! total. A purge is due when the difference is large. The tolerance doubles whenever a pool needs its purged memory
//! again at once, because each of those pages costs a fault.

use std::sync::atomic::Ordering::Relaxed;

use redstart_base::millis::Millis;

use super::{large, unforked, used_memory};

/// The tolerated difference is `1 / TOLERATED_SHARE` of the used memory, but at least `TOLERATED_MIN` bytes.
const TOLERATED_SHARE: usize = 128;
const TOLERATED_MIN: usize = 4 << 20;
/// A purge affects the tolerance for this long. By then, the allocator would have returned the memory without a purge.
const REUSE_MS: i64 = 5_000;
/// This limits the resident memory that the back-off can add.
const MAX_DOUBLINGS: u32 = 3;

#[derive(Clone, Copy, Debug)]
struct Purge {
    at: Millis,
    /// The pool that had freed the most memory, and its size then.
    pool: usize,
    size: usize,
    /// How often the tolerance has been doubled.
    doublings: u32,
}

#[derive(Debug, Default)]
pub struct PoolPeaks {
    /// The highest size of each pool since the last purge.
    peaks: [usize; 3],
    /// The highest total size that was recorded since the last purge.
    total_peak: usize,
    last_purge: Option<Purge>,
}

impl PoolPeaks {
    /// Returns true if the caller must purge the allocator.
    #[inline]
    pub fn needs_purge(&mut self, now: Millis) -> bool {
        let (large, unforked) = (large::total_bytes(), unforked::USED_BYTES.load(Relaxed));
        let sizes = [used_memory().saturating_sub(large + unforked), large, unforked];
        sizes.iter().zip(&self.peaks).any(|(size, peak)| size > peak) && self.record(sizes, now)
    }

    /// Records the current sizes. Returns true if a purge is due.
    #[cold]
    fn record(&mut self, sizes: [usize; 3], now: Millis) -> bool {
        for (peak, size) in self.peaks.iter_mut().zip(sizes) {
            *peak = size.max(*peak);
        }
        let used: usize = sizes.iter().sum();
        self.total_peak = used.max(self.total_peak);
        let excess = self.peaks.iter().sum::<usize>() - self.total_peak;
        let last = self.last_purge.filter(|purge| now.since(purge.at) < REUSE_MS);
        let doublings = last.map_or(0, |purge| purge.doublings);
        let tolerated = TOLERATED_MIN.max(used / TOLERATED_SHARE) << doublings;
        if excess <= tolerated {
            return false;
        }
        let was_reused = last.is_some_and(|purge| self.peaks[purge.pool] > purge.size + tolerated / 2);
        let doublings = MAX_DOUBLINGS.min(doublings + u32::from(was_reused));
        let pool = (0..sizes.len()).max_by_key(|pool| self.peaks[*pool] - sizes[*pool]).unwrap_or(0);
        let last_purge = Some(Purge { at: now, pool, size: sizes[pool], doublings });
        *self = PoolPeaks { peaks: sizes, total_peak: used, last_purge };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_is_due_only_when_one_pool_grows_beside_freed_memory() {
        let mut peaks = PoolPeaks::default();
        let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20), Millis(0));
        assert!(!is_due([50, 50, 0]) && !is_due([100, 100, 0]), "growth alone");
        assert!(!is_due([100, 50, 0]) && !is_due([100, 100, 0]), "a pool reuses its own memory");
        assert!(!is_due([100, 99, 1]) && is_due([100, 95, 5]), "the backlog replaces large values");
        assert!(!is_due([100, 95, 40]), "the freed memory was purged");
        assert!(is_due([90, 105, 40]), "large values replace small ones");
    }

    #[test]
    fn small_alternating_changes_cause_no_purge() {
        let mut peaks = PoolPeaks::default();
        let mut is_due = |megabytes: [usize; 3]| peaks.record(megabytes.map(|size| size << 20), Millis(0));
        assert!((0..10).all(|_| !is_due([64, 0, 0]) && !is_due([60, 4, 0])));
        assert!(is_due([0, 64, 0]), "large values replace all small ones");
    }

    /// Fills a queue with large jobs, and replaces them with small results. Returns the number of purges.
    fn run_batch(peaks: &mut PoolPeaks, jobs: usize, results: usize, now: Millis) -> usize {
        let filling = (0..=jobs).map(|step| [0, step, 0]);
        let working = (0..=jobs).map(|step| [step * results / jobs, jobs - step, 0]);
        filling.chain(working).filter(|megabytes| peaks.record(megabytes.map(|size| size << 20), now)).count()
    }

    #[test]
    fn purges_back_off_while_their_memory_is_needed_again_at_once() {
        let mut peaks = PoolPeaks::default();
        let purges: Vec<usize> = (0..8).map(|batch| run_batch(&mut peaks, 30, 10, Millis(batch * 100))).collect();
        assert!(purges[0] > 0 && purges[4..] == [0; 4], "{purges:?}");
        assert!(run_batch(&mut peaks, 30, 10, Millis(2 * REUSE_MS)) > 0);
    }

    #[test]
    fn back_off_is_limited_and_does_not_add_up_over_pauses() {
        for (pause, least) in [(100, 3), (20_000, 10)] {
            let mut peaks = PoolPeaks::default();
            let purges: Vec<usize> =
                (0..20).map(|batch| run_batch(&mut peaks, 120, 120, Millis(batch * pause))).collect();
            assert!(purges.iter().all(|count| *count >= least), "{purges:?}");
        }
    }
}
