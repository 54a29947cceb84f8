//! Defragmentation for `Blocks`: relocates blocks from sparse pages so that pages and chunks can be released.
//!
//! This module only chooses the destination. The block's owner copies the data, updates its pointer and frees the old
//! block.
//!
//! Invariants: a block moves only to a fuller page or to a lower-numbered chunk, which guarantees termination.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use super::{Blocks, HEAD, PAGE, Page, SMALL_MAX, SPARE_PAGES, class_of};

/// Defragmentation treats a page as full if at most 1/`FREE_FRACTION` of its blocks are free.
const FREE_FRACTION: u16 = 16;
/// When defragmentation looks for a page to move a block to, it skips at most this many pages in chunks that are being
/// emptied. After that it adds a new page to the size class.
const MAX_SKIPPED_PAGES: usize = 16;

/// The number of the first chunk that defragmentation empties. It moves the blocks out of this chunk and all later
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvacuationBoundary(u32);

impl EvacuationBoundary {
    /// A boundary that empties no chunk, so blocks are only consolidated into fewer pages. The first phase of a
    /// defragmentation pass uses it to free pages, into which the second phase can then move blocks.
    pub const NONE: EvacuationBoundary = EvacuationBoundary(u32::MAX);
}

impl Blocks {
    /// Returns the total size of the blocks allocated from pages.
    pub(crate) fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// Returns the first chunk that defragmentation should empty: the lowest-numbered one such that all live blocks
    /// would fit in the earlier chunks, with some slack.
    pub(crate) fn evacuation_boundary(&self) -> EvacuationBoundary {
        let full_pages = self.small_bytes / (PAGE - HEAD);
        let mut missing = full_pages + full_pages / usize::from(FREE_FRACTION) + self.classes_in_use() + SPARE_PAGES;
        for (number, chunk) in self.chunks.iter().enumerate() {
            if missing == 0 {
                return EvacuationBoundary(number as u32);
            }
            missing = missing.saturating_sub(chunk.as_ref().map_or(0, |chunk| chunk.pages as usize));
        }
        EvacuationBoundary(self.chunks.len() as u32)
    }

    /// Returns the number of size classes with a partly filled page. Each needs its own page, however few blocks it
    /// has.
    fn classes_in_use(&self) -> usize {
        self.pages.iter().flatten().count()
    }

    /// Allocates a destination for a block that is in a sparse page, or in a chunk at or above `boundary`, which
    /// defragmentation is emptying. Returns `None` if the block should stay. Raises `boundary` if the chunks below it
    /// have no space.
    ///
    /// # Safety
    /// `block` must be a live allocation of `size` bytes from this arena.
    pub(crate) unsafe fn alloc_for_relocation(
        &mut self,
        block: NonNull<u8>,
        size: usize,
        boundary: &mut EvacuationBoundary,
    ) -> Option<NonNull<u8>> {
        if size > SMALL_MAX {
            return None;
        }
        let class = class_of(size);
        // SAFETY: a live small block is always inside a page of this arena.
        let page = unsafe { Page::of(block) };
        let head = page.head();
        if head.chunk >= boundary.0 {
            self.select_page_below(boundary, class, head.chunk)?;
        } else {
            let first = self.pages[class]?;
            if first == page || head.capacity - head.live <= head.capacity / FREE_FRACTION {
                return None;
            }
            if first.head().live < head.live || first.head().chunk >= boundary.0 {
                // The block's page is a better target for moved blocks than the size class's first page. Leave the
                // block where it is, and move its page to the front, so that the next allocations use that page.
                self.unlink(class, page);
                self.link_first(class, page);
                return None;
            }
        }
        Some(self.alloc(size))
    }

    /// Ensures that the next block of size class `class` is allocated from a chunk whose number is below both
    /// `boundary` and `from`. Returns `None` if there is no space.
    fn select_page_below(&mut self, boundary: &mut EvacuationBoundary, class: usize, from: u32) -> Option<()> {
        for _ in 0..MAX_SKIPPED_PAGES {
            let Some(first) = self.pages[class] else { break };
            let head = first.head();
            if head.chunk < boundary.0 {
                return Some(());
            }
            self.pages[class] = Some(head.next);
        }
        let number = Some(self.first_with_room()? as u32).filter(|number| *number < from)?;
        // Raise the boundary past this chunk, so that the chunk is no longer being emptied. The lower chunks can run
        // out of space if blocks were allocated or a chunk was released after the boundary was computed.
        boundary.0 = boundary.0.max(number + 1);
        self.add_page(class);
        Some(())
    }
}
