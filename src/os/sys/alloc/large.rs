//! Allocates large blocks from a second jemalloc arena, which keeps them out of the huge pages of the small ones.
//!
//! A child process releases each large value that it has saved, but the kernel cannot free a part of a huge page.
//! jemalloc's own `oversize_threshold` would also move the page-aligned blocks, which belong in huge pages.

use std::alloc::Layout;
use std::ffi::c_int;
use std::sync::atomic::{AtomicI32, AtomicIsize, Ordering::Relaxed};

use tikv_jemalloc_sys::{MALLOCX_ARENA, mallocx, rallocx};

/// The size class of the largest medium block (see `paged`). The thread cache would mix the arenas within one class.
const LARGEST_MEDIUM_CLASS: usize = 5120;
/// jemalloc has a separate arena for blocks from this size on.
const OVERSIZE: usize = 8 << 20;
/// A process with less used memory does not create the arena, whose metadata takes memory too.
const USED_MIN: usize = 4 << 20;

/// The `mallocx` flags that select the arena, or 0 until it exists.
static ARENA_FLAGS: AtomicI32 = AtomicI32::new(0);
static TOTAL: AtomicIsize = AtomicIsize::new(0);

/// Returns true if a block is large. Values and buffers have no alignment above jemalloc's default.
#[inline(always)]
pub(super) fn includes(layout: Layout) -> bool {
    layout.size() > LARGEST_MEDIUM_CLASS && layout.align() <= 16
}

/// Records that a large block has been allocated (`sign` is 1) or freed (-1).
pub(super) fn count(size: usize, sign: i32) {
    TOTAL.fetch_add(sign as isize * size as isize, Relaxed);
}

#[inline]
pub(super) fn total_bytes() -> usize {
    TOTAL.load(Relaxed).max(0) as usize
}

fn arena_flags(size: usize) -> c_int {
    if size >= OVERSIZE {
        return 0;
    }
    // Two threads may both create an arena, which is harmless. A lock could stay held in a forked child.
    if ARENA_FLAGS.load(Relaxed) == 0
        && super::used_memory() >= USED_MIN
        && let Some(arena) = super::control::<u32>(c"arenas.create")
    {
        ARENA_FLAGS.store(MALLOCX_ARENA(arena as usize), Relaxed);
    }
    ARENA_FLAGS.load(Relaxed)
}

/// # Safety
/// `size` must be that of a large block, and `flags` must be valid for `mallocx`.
#[cold]
pub(super) unsafe fn alloc(size: usize, flags: c_int) -> *mut u8 {
    // SAFETY: guaranteed by the caller.
    unsafe { mallocx(size, flags | arena_flags(size)).cast() }
}

/// # Safety
/// `block` must be a live block of jemalloc, and `size` must be that of a large block.
#[cold]
pub(super) unsafe fn realloc(block: *mut u8, size: usize) -> *mut u8 {
    // SAFETY: guaranteed by the caller.
    unsafe { rallocx(block.cast(), size, arena_flags(size)).cast() }
}
