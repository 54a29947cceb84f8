//! Measures and reduces the fragmentation of jemalloc's slabs.
//!
//! A slab holds blocks of one size class, and is released when its last block is freed. jemalloc fills its oldest slabs
//! first, so allocating every block of the partly used slabs again empties the newer ones.
//!
//! Invariants: a moved block keeps its size class, so `used_memory` does not change.
//!
//! Counterpart in C Redis: `getAllocatorFragmentation`, `activeDefragAlloc`.

use std::ffi::{CString, c_int, c_void};
use std::ptr::NonNull;

use super::{_rjem_mallctl, control, largest_small, page, refresh_stats};

/// `MALLOCX_TCACHE_NONE`. The thread cache would hand out the block that the previous move has freed.
const NO_THREAD_CACHE: c_int = 1 << 8;

unsafe extern "C" {
    fn _rjem_mallocx(size: usize, flags: c_int) -> *mut c_void;
    fn _rjem_sdallocx(block: *mut c_void, size: usize, flags: c_int);
}

/// Returns the free bytes in the slabs for blocks of more than `size` bytes; costs tens of microseconds.
pub(crate) fn unused_bytes_above(size: usize) -> usize {
    fn read<T: Copy>(group: &str, bin: u32, name: &str) -> Option<T> {
        control(&CString::new(format!("{group}.{bin}.{name}")).ok()?)
    }
    // Arena 4096 stands for all arenas.
    const STATS: &str = "stats.arenas.4096.bins";
    let unused_in = |bin| {
        let block_size = read::<usize>("arenas.bin", bin, "size").filter(|block_size| *block_size > size)?;
        let blocks = read::<usize>(STATS, bin, "curslabs")? * read::<u32>("arenas.bin", bin, "nregs")? as usize;
        Some(blocks.saturating_sub(read(STATS, bin, "curregs")?) * block_size)
    };
    refresh_stats();
    (0..control::<u32>(c"arenas.nbins").unwrap_or(0)).rev().map_while(unused_in).sum()
}

/// Moves a block if its slab has free blocks, and returns its new address.
///
/// # Safety
/// `block` must be a live allocation of `size` bytes from jemalloc, with an alignment of at most 8. If it is moved, the
/// old address must not be used again.
pub(crate) unsafe fn relocate(block: NonNull<u8>, size: usize) -> Option<NonNull<u8>> {
    if size > largest_small(page()) {
        return None;
    }
    // The free blocks, all blocks and the bytes of the slab. They stay 0 if the query fails.
    let mut usage = [0usize; 3];
    let mut usage_len = size_of_val(&usage);
    let mut address = block.as_ptr();
    let name = c"experimental.utilization.batch_query".as_ptr();
    // SAFETY: the control reads one pointer to a live block and writes three words. It checks both lengths.
    unsafe {
        _rjem_mallctl(name, usage.as_mut_ptr().cast(), &mut usage_len, (&raw mut address).cast(), size_of::<usize>())
    };
    if usage[0] == 0 {
        return None;
    }
    // SAFETY: both blocks have `size` bytes, and the caller gives up the old one.
    unsafe {
        let moved = NonNull::new(_rjem_mallocx(size, NO_THREAD_CACHE))?.cast::<u8>();
        moved.copy_from_nonoverlapping(block, size);
        _rjem_sdallocx(block.as_ptr().cast(), size, NO_THREAD_CACHE);
        Some(moved)
    }
}
