//! [`Arena`]: the [`Blocks`] of one large collection, and the room that its removed records have left.
//!
//! *Duty:* tells how much that is, and leads the owner through its table, a bucket at a time, to move records out of sparse
//! pages. *Does not know:* what a record is, nor who else points to it. *Invariant:* a pass that has left room idle is not
//! repeated until there is more. *Counterpart in C Redis:* `defragLater` and `defragLaterStep` of `defrag.c`.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use super::blocks::{Blocks, EvacuationBoundary, SMALL_MAX};
use super::table::{Handle, Table};

/// A collection that has shrunk below so many records gives its arena up: it has a page for each size.
const MIN_RECORDS: usize = 512;

#[derive(Default)]
pub struct Arena {
    pub(super) blocks: Blocks,
    /// The most bytes that were in use, as far as some have been freed since.
    peak: usize,
    pass: Option<Pass>,
    /// Spare bytes that the last pass could do nothing about, as far as they have not been used since.
    unreclaimed: usize,
}

/// Twice through the table: first pages are filled, then chunks are emptied.
struct Pass {
    /// Of SCAN. `None`: the last bucket has been handed out.
    cursor: Option<u64>,
    boundary: EvacuationBoundary,
    /// Bytes in use when it began.
    used: usize,
    /// Many records have come or gone since. Those that went have left room that has not had its chance, and those that
    /// came hold on to chunks: so what it leaves idle says nothing.
    is_disturbed: bool,
}

impl Pass {
    #[inline]
    fn record_usage(&mut self, used: usize) {
        // The block more is the copy of one that moves.
        self.is_disturbed |= self.used.abs_diff(used) > self.used / 16 + SMALL_MAX;
    }
}

/// What all passes share.
#[derive(Default)]
pub struct DefragContext {
    /// The records of one bucket.
    pub bucket: Vec<Handle>,
    /// Records that were met, and of these those that moved.
    pub scanned: u64,
    pub moved: u64,
}

impl DefragContext {
    /// Takes the bucket at this SCAN cursor, and returns the next cursor.
    pub fn load_bucket(&mut self, table: &Table, cursor: u64) -> u64 {
        self.bucket.clear();
        let next = table.scan(cursor, |handle| self.bucket.push(handle));
        self.scanned += self.bucket.len() as u64;
        next
    }
}

/// What the owner is to do next.
pub(super) enum Step {
    /// Take all records out, and drop the arena.
    DropArena,
    /// Ask for better places for the records of [`DefragContext::bucket`].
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
        // SAFETY: handed on to the caller.
        unsafe { self.blocks.free(block, size) }
    }

    /// A copy of a block that stands badly; the caller frees the old one. `None`: it can stay.
    ///
    /// # Safety
    /// As for [`Blocks::alloc_for_relocation`].
    pub(super) unsafe fn relocate(&mut self, block: NonNull<u8>, size: usize) -> Option<NonNull<u8>> {
        let boundary = &mut self.pass.as_mut()?.boundary;
        // SAFETY: handed on to the caller; the new block is fresh and as large.
        unsafe {
            self.blocks
                .alloc_for_relocation(block, size, boundary)
                .inspect(|new| new.copy_from_nonoverlapping(block, size))
        }
    }

    /// Bytes held from the global allocator.
    pub(super) fn held_bytes(&self) -> usize {
        self.blocks.held_bytes()
    }

    /// Of these, what records have left. Room that none has had yet is the price of growing, and not spare.
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        self.peak.min(self.blocks.held_bytes()).saturating_sub(self.blocks.used_bytes())
    }

    /// `None`: less than this share of what is in use is spare, in hundredths, or nothing more can be done about it.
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
