//! [`Arena`]: the slab allocator ([`Blocks`]) of one large collection, with incremental defragmentation.
//!
//! The arena tracks how much space removed records have left unused. During a defragmentation pass it walks the
//! collection's hash table one bucket at a time, and the collection moves each bucket's records out of sparse pages.
//!
//! Invariants: after a pass that left space unused, no new pass starts until the unused space grows.
//!
//! Counterpart in C Redis: `defragLater` and `defragLaterStep` of `defrag.c`.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc};
use std::ptr::NonNull;

use super::blocks::{Blocks, EvacuationBoundary, SMALL_MAX};
use super::table::{Handle, Table};

/// A collection that shrinks below this many records drops its arena, because an arena needs a page for each size
/// class.
const MIN_RECORDS: usize = 512;

#[derive(Default)]
pub struct Arena {
    pub(super) blocks: Blocks,
    /// The peak number of bytes in use. Updated only when a block is freed.
    peak: usize,
    pass: Option<Pass>,
    /// The unused bytes that the last defragmentation pass could not reclaim, minus any that have been reused since.
    unreclaimed: usize,
}

/// A defragmentation pass over an arena. It scans the collection's hash table twice. The first scan moves records from
/// sparse pages into fuller ones. The second moves them out of the chunks that are to be released.
struct Pass {
    /// The SCAN cursor into the collection's hash table, or `None` after the last bucket.
    cursor: Option<u64>,
    boundary: EvacuationBoundary,
    /// The arena bytes in use at the start of this defragmentation pass.
    used: usize,
    /// Whether many records were added or removed during this defragmentation pass. If so, another pass may reclaim
    /// more space: removals leave gaps that this pass has missed, and insertions keep chunks in use.
    is_disturbed: bool,
}

impl Pass {
    #[inline]
    fn record_usage(&mut self, used: usize) {
        // Tolerate a change in used bytes of one sixteenth, plus `SMALL_MAX` for the temporary copy of a block being
        // moved.
        self.is_disturbed |= self.used.abs_diff(used) > self.used / 16 + SMALL_MAX;
    }
}

/// Scratch space and statistics shared by all defragmentation passes.
#[derive(Default)]
pub struct DefragContext {
    /// The records of the hash table bucket that is being defragmented.
    pub(crate) bucket: Vec<Handle>,
    /// `scanned` counts the blocks visited, and `moved` those that were relocated.
    pub scanned: u64,
    pub moved: u64,
    /// The size of the largest block that the global allocator places in a slab. Larger blocks cause no fragmentation.
    pub(crate) largest_slab_block: usize,
}

impl DefragContext {
    /// Loads the handles of the bucket at this SCAN cursor into `bucket`. Returns the next cursor.
    pub(crate) fn load_bucket(&mut self, table: &Table, cursor: u64) -> u64 {
        self.bucket.clear();
        let next = table.scan(cursor, |handle| self.bucket.push(handle));
        self.scanned += self.bucket.len() as u64;
        next
    }

    /// Counts the move of a block that `load_bucket` has not counted as scanned.
    fn record_move(&mut self) {
        self.scanned += 1;
        self.moved += 1;
    }

    /// Moves a block of the global allocator to a new one, unless it is too large for a slab. Returns its address.
    ///
    /// # Safety
    /// Unless its size is 0, `block` must be a live allocation with this layout. Only the result may be used afterwards.
    pub(crate) unsafe fn reallocate(&mut self, block: NonNull<u8>, layout: Layout) -> NonNull<u8> {
        if !(1..=self.largest_slab_block).contains(&layout.size()) {
            return block;
        }
        // SAFETY: the size is not 0, both blocks have this layout, and the caller gives up the old one.
        unsafe {
            let Some(moved) = NonNull::new(alloc(layout)) else { return block };
            moved.copy_from_nonoverlapping(block, layout.size());
            dealloc(block.as_ptr(), layout);
            self.record_move();
            moved
        }
    }

    /// Moves a value to a new box. What the value points to stays in place.
    pub(crate) fn reallocate_box<T>(&mut self, boxed: &mut Box<T>) {
        // SAFETY: a box owns a block with the layout of `T`. Nothing can panic before `boxed` is valid again.
        unsafe {
            let old = Box::into_non_null(std::ptr::read(boxed));
            let new = self.reallocate(old.cast(), Layout::new::<T>());
            std::ptr::write(boxed, Box::from_raw(new.cast().as_ptr()));
        }
    }

    /// Moves a buffer to a new one of the same capacity, unless it is too large for a slab.
    pub(crate) fn reallocate_buffer(&mut self, buffer: &mut Vec<u8>) {
        if buffer.capacity() <= self.largest_slab_block {
            let mut moved = Vec::with_capacity(buffer.capacity());
            moved.extend_from_slice(buffer);
            *buffer = moved;
            self.record_move();
        }
    }

    /// Replaces a small value by its clone, which reallocates all its blocks.
    pub(crate) fn reallocate_by_cloning<T: Clone>(&mut self, value: &mut T) {
        *value = value.clone();
        self.record_move();
    }
}

/// The next defragmentation action for the collection that owns the arena.
pub(super) enum Step {
    /// Move all records to the global allocator and drop the arena.
    DropArena,
    /// Try to relocate each record in `DefragContext::bucket`.
    RelocateBucket,
}

impl Arena {
    /// See [`Blocks::alloc`].
    #[inline]
    pub(super) fn alloc(&mut self, size: usize) -> NonNull<u8> {
        self.blocks.alloc(size)
    }

    /// # Safety
    /// As for [`Blocks::free`].
    #[inline]
    pub(super) unsafe fn free(&mut self, block: NonNull<u8>, size: usize) {
        self.peak = self.peak.max(self.blocks.used_bytes());
        self.unreclaimed = self.unreclaimed.min(self.spare_bytes());
        if let Some(pass) = &mut self.pass {
            pass.record_usage(self.blocks.used_bytes());
        }
        // SAFETY: guaranteed by the caller.
        unsafe { self.blocks.free(block, size) }
    }

    /// Copies a block out of a sparse page and returns the copy, or `None` if the block should stay. The caller frees
    /// the old block.
    ///
    /// # Safety
    /// Same as for `Blocks::alloc_for_relocation`.
    pub(super) unsafe fn relocate(&mut self, block: NonNull<u8>, size: usize) -> Option<NonNull<u8>> {
        let boundary = &mut self.pass.as_mut()?.boundary;
        // SAFETY: the caller guarantees that `block` is valid, and the new block is a distinct block of the same size.
        unsafe {
            self.blocks
                .alloc_for_relocation(block, size, boundary)
                .inspect(|new| new.copy_from_nonoverlapping(block, size))
        }
    }

    /// Returns the bytes allocated from the global allocator.
    pub(super) fn held_bytes(&self) -> usize {
        self.blocks.held_bytes()
    }

    /// Returns the bytes that removed records have left unused. Capacity that has never been used is not included.
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        self.peak.min(self.blocks.held_bytes()).saturating_sub(self.blocks.used_bytes())
    }

    /// Returns the next defragmentation step. Returns `None` if the bytes left unused by removed records are below
    /// `percent` percent of the used bytes, or cannot be reclaimed.
    pub(super) fn next_step(&mut self, table: &Table, percent: usize, moves: &mut DefragContext) -> Option<Step> {
        let spare = self.spare_bytes();
        if table.len() < MIN_RECORDS && spare > 0 {
            moves.scanned += table.len() as u64;
            moves.moved += table.len() as u64;
            return Some(Step::DropArena);
        }
        let used = self.blocks.used_bytes();
        if self.pass.is_none() && spare > self.unreclaimed + self.unreclaimed / 4 && spare * 100 >= used * percent {
            self.pass = Some(Pass { cursor: Some(0), boundary: EvacuationBoundary::NONE, used, is_disturbed: false });
        }
        let pass = self.pass.as_mut()?;
        let Some(cursor) = pass.cursor else {
            pass.record_usage(used);
            self.unreclaimed = if pass.is_disturbed { 0 } else { spare };
            self.pass = None;
            return self.next_step(table, percent, moves);
        };
        pass.cursor = match moves.load_bucket(table, cursor) {
            0 if pass.boundary == EvacuationBoundary::NONE => {
                pass.boundary = self.blocks.evacuation_boundary();
                Some(0)
            }
            0 => None,
            next => Some(next),
        };
        Some(Step::RelocateBucket)
    }
}
