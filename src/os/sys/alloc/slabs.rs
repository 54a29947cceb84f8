//! Measures the fragmentation of jemalloc's slabs, and lets reallocation reduce it.
//!
//! A slab holds blocks of one size class, and is released when its last block is freed. jemalloc fills its oldest slabs
//! first (`bin_lower_slab`), so allocating every block again empties the newer ones.
//!
//! Counterpart in C Redis: `getAllocatorFragmentation`, `activeDefragAlloc`.

use super::{allocator_stats, control_number, largest_small, page};

/// Returns the free bytes in all slabs; costs some microseconds. Larger blocks fill their pages.
pub fn unused_bytes() -> usize {
    let stats = allocator_stats();
    stats.active.saturating_sub(stats.allocated)
}

/// Returns the size of the largest block that is allocated from a slab.
pub fn largest_block() -> usize {
    largest_small(page())
}

/// Calls `work` with this thread's cache disabled. The cache would hand out the blocks that were just freed, instead of
/// those in the oldest slabs.
pub fn without_thread_cache<R>(work: impl FnOnce() -> R) -> R {
    const ENABLED: &std::ffi::CStr = c"thread.tcache.enabled";
    let before = control_number(ENABLED, Some(0));
    let result = work();
    _ = control_number(ENABLED, before.ok());
    result
}
