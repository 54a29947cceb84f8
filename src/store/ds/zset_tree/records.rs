//! [`Records`]: the storage for the members and scores of a `ZsetTree`, one block per member.
//!
//! A record is `[score 8][length 1][member]`, or `[score 8][255][length 4][member]` for members of 255 bytes or more.
//! The score comes first so that a comparison touches one cache line. Records too large for an arena page belong to
//! `large`. The others come from the global allocator while the set is small, and from an arena once it is large.
//! Dropping frees the arena and `large` without visiting the records in the arena.
//!
//! Invariants: a handle is the address of a record created by [`Records::make`] and not yet passed to
//! [`Records::free`]. The methods that dereference a handle are safe within the parent module, because its table and
//! tree hold only live handles.
//!
//! Counterpart in C Redis: `zskiplistNode` and its `sds`.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use crate::ds::arena::Arena;
use crate::ds::blocks::{LargeBlocks, SMALL_MAX};
use crate::ds::table::Handle;

/// The marker byte for a length that is stored in the next four bytes.
const LONG: usize = 255;
const SCORE: usize = size_of::<f64>();
const ALIGN: usize = 8;

#[derive(Default)]
pub(super) struct Records {
    arena: Option<Box<Arena>>,
    large: LargeBlocks,
    /// The total size of the small records that come from the global allocator, which is used while the set has no
    /// arena.
    loose_bytes: usize,
}

/// Returns the size of a record's header (score and length), which is the offset of the member's bytes.
fn head_len(member_len: usize) -> usize {
    SCORE + if member_len < LONG { 1 } else { 5 }
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size, ALIGN).expect("a member is below 4 GiB")
}

#[inline]
fn pointer(record: Handle) -> *mut u8 {
    std::ptr::with_exposed_provenance_mut(record.bits() as usize)
}

impl Records {
    pub fn make(&mut self, member: &[u8], score: f64) -> Handle {
        let head = head_len(member.len());
        let block = self.alloc(head + member.len());
        // SAFETY: the block has this size and is aligned to 8.
        unsafe {
            block.cast::<f64>().write(score);
            if member.len() < LONG {
                block.add(SCORE).write(member.len() as u8);
            } else {
                let len = u32::try_from(member.len()).expect("a member is below 4 GiB");
                block.add(SCORE).write(LONG as u8);
                block.add(SCORE + 1).cast::<[u8; 4]>().write(len.to_ne_bytes());
            }
            block.add(head).copy_from_nonoverlapping(NonNull::from(member).cast(), member.len());
        }
        Handle::new(block.as_ptr().expose_provenance() as u64)
    }

    pub fn free(&mut self, record: Handle) {
        let (block, size) = self.block(record);
        match &mut self.arena {
            // SAFETY: a record larger than `SMALL_MAX` was allocated from `self.large`.
            _ if size > SMALL_MAX => unsafe { self.large.free(block) },
            // SAFETY: if there is an arena, every small record was allocated from it with this size.
            Some(arena) => unsafe { arena.free(block, size) },
            None => {
                self.loose_bytes -= size;
                // SAFETY: without an arena, a small record was allocated from the global allocator with this size.
                unsafe { dealloc(block.as_ptr(), layout(size)) }
            }
        }
    }

    #[inline]
    pub fn score(&self, record: Handle) -> f64 {
        // SAFETY: the handle points to a live record (see the module's invariants).
        unsafe { pointer(record).cast::<f64>().read() }
    }

    #[inline]
    pub(crate) fn set_score(&mut self, record: Handle, score: f64) {
        // SAFETY: the handle points to a live record, and no reference to its score is ever created.
        unsafe { pointer(record).cast::<f64>().write(score) }
    }

    #[inline]
    pub fn member(&self, record: Handle) -> &[u8] {
        let at = pointer(record);
        // SAFETY: the handle points to a live record. Freeing it requires `&mut self`, so it outlives the returned
        // slice.
        unsafe {
            let short = at.add(SCORE).read() as usize;
            if short < LONG {
                return std::slice::from_raw_parts(at.add(SCORE + 1), short);
            }
            let len = u32::from_ne_bytes(at.add(SCORE + 1).cast::<[u8; 4]>().read()) as usize;
            std::slice::from_raw_parts(at.add(SCORE + 5), len)
        }
    }

    pub(crate) fn has_arena(&self) -> bool {
        self.arena.is_some()
    }

    pub(crate) fn arena_mut(&mut self) -> Option<&mut Arena> {
        self.arena.as_deref_mut()
    }

    /// Switches future allocations to `arena`, or to the global allocator if it is `None`. Returns a `Records` that
    /// still owns the existing small records; the caller must move them to `self`.
    pub(crate) fn switch_arena(&mut self, arena: Option<Box<Arena>>) -> Records {
        let large = std::mem::take(&mut self.large);
        std::mem::replace(self, Records { arena, large, loose_bytes: 0 })
    }

    pub(crate) fn is_large(&self, record: Handle) -> bool {
        self.block(record).1 > SMALL_MAX
    }

    /// Copies a record out of a sparse page and returns the copy, or `None` if the record should stay.
    pub(crate) fn relocate(&mut self, record: Handle) -> Option<Handle> {
        let (block, size) = self.block(record);
        // SAFETY: the record is live. If there is an arena, every small record belongs to it, and large records are
        // never relocated.
        let new = unsafe { self.arena.as_mut()?.relocate(block, size) }?;
        Some(Handle::new(new.as_ptr().expose_provenance() as u64))
    }

    /// Returns a copy of a record of up to `largest` bytes that comes from the global allocator, or else `None`.
    pub(crate) fn copy_out_of_slab(&mut self, record: Handle, largest: usize) -> Option<Handle> {
        let (block, size) = self.block(record);
        let new = (size <= largest && (size > SMALL_MAX || self.arena.is_none())).then(|| self.alloc(size))?;
        // SAFETY: both blocks have `size` bytes, and the new one overlaps nothing.
        unsafe { new.copy_from_nonoverlapping(block, size) };
        Some(Handle::new(new.as_ptr().expose_provenance() as u64))
    }

    /// See [`Arena::spare_bytes`].
    #[inline]
    pub(crate) fn spare_bytes(&self) -> usize {
        self.arena.as_ref().map_or(0, |arena| arena.spare_bytes())
    }

    /// Returns true if the caller must free each record before dropping this `Records`. That is not needed with an
    /// arena, because dropping the arena frees them all.
    pub(crate) fn needs_walk(&self) -> bool {
        self.arena.is_none()
    }

    /// Returns the heap usage in bytes.
    pub fn memory(&self) -> usize {
        let arena = self.arena.as_ref().map_or(0, |arena| size_of::<Arena>() + arena.held_bytes());
        self.loose_bytes + arena + self.large.bytes()
    }

    /// Returns the approximate number of `free` calls needed to drop `records` records.
    pub fn free_effort(&self, records: usize) -> usize {
        match &self.arena {
            None => records,
            Some(arena) => (arena.held_bytes() >> 19) + self.large.count(),
        }
    }

    /// Returns the address and size of a record.
    #[inline]
    fn block(&self, record: Handle) -> (NonNull<u8>, usize) {
        let len = self.member(record).len();
        (NonNull::new(pointer(record)).expect("a handle is never zero"), head_len(len) + len)
    }

    fn alloc(&mut self, size: usize) -> NonNull<u8> {
        match &mut self.arena {
            _ if size > SMALL_MAX => self.large.alloc(size),
            Some(arena) => arena.alloc(size),
            None => {
                self.loose_bytes += size;
                // SAFETY: the layout has a non-zero size.
                NonNull::new(unsafe { alloc(layout(size)) }).unwrap_or_else(|| handle_alloc_error(layout(size)))
            }
        }
    }
}
