//! Records where the data is that a child process never releases, so that only it is collapsed into huge pages.
//!
//! Two kinds of blocks are counted. Page-aligned blocks are the chunks of the arenas and the segments of large hash
//! tables. Medium blocks hold the values that are too large for an arena, and too small to cover whole pages.
//!
//! Invariants: the counters are only a heuristic. Address ranges that are a terabyte apart share a counter.

use std::alloc::Layout;
use std::sync::atomic::{AtomicI32, AtomicIsize, AtomicUsize, Ordering::Relaxed};

const ALIGN: usize = 4096;
/// The sizes of medium blocks. The largest holds a value of 4 KiB together with its key.
pub(super) const MEDIUM: std::ops::RangeInclusive<usize> = 513..=4096 + 256;
const RANGE_BYTES: usize = 2 << 20;
const RANGES: usize = 1 << 19;

/// The bytes of counted blocks in each address range. Only the counters in use take memory.
static BYTES_IN_RANGE: [AtomicI32; RANGES] = [const { AtomicI32::new(0) }; RANGES];
static TOTAL: AtomicIsize = AtomicIsize::new(0);
static END_OF_NEWEST_BLOCK: AtomicUsize = AtomicUsize::new(0);

fn counter(address: usize) -> &'static AtomicI32 {
    &BYTES_IN_RANGE[address / RANGE_BYTES % RANGES]
}

pub(super) fn includes(layout: Layout) -> bool {
    layout.align() >= ALIGN || MEDIUM.contains(&layout.size())
}

/// Records that a block has been allocated (`sign` is 1) or freed (-1).
pub(super) fn count(mut address: usize, size: usize, sign: i32) {
    TOTAL.fetch_add(sign as isize * size as isize, Relaxed);
    let end = address + size;
    if sign > 0 {
        END_OF_NEWEST_BLOCK.store(end, Relaxed);
    }
    while address < end {
        let part = (RANGE_BYTES - address % RANGE_BYTES).min(end - address);
        counter(address).fetch_add(sign * part as i32, Relaxed);
        address += part;
    }
}

pub(super) fn end_of_newest_block() -> usize {
    END_OF_NEWEST_BLOCK.load(Relaxed)
}

/// Returns the total size of the counted blocks.
pub fn total_bytes() -> usize {
    TOTAL.load(Relaxed).max(0) as usize
}

/// Returns true if counted blocks fill at least half of the 2 MiB range around `address`. Small allocations, such
/// as the overflow nodes of the tables, lie between them.
pub(crate) fn fills_range(address: usize) -> bool {
    counter(address).load(Relaxed) >= RANGE_BYTES as i32 / 2
}
