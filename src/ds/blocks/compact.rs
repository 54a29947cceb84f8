//! Better places for blocks that stand in sparse pages, so that pages and chunks fall empty and go back.
//!
//! *Duty:* says where a block should go; its owner copies it, points to the new one and frees the old one. *Does not know:*
//! who points to a block. *Invariants:* a block moves to a fuller page, or to a chunk with a lower number, so that moving
//! comes to an end.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use super::{Blocks, HEAD, PAGE, Page, SMALL_MAX, SPARE_PAGES, class_of};

/// Pages with less room than this share of theirs are full enough.
const FREE_FRACTION: u16 = 16;
/// Pages without room for new blocks that are passed over before a class gets another one.
const MAX_SKIPPED_PAGES: usize = 16;

/// Chunks from this number on are to fall empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvacuationBoundary(u32);

impl EvacuationBoundary {
    /// All chunks may stay: blocks only gather in fewer pages. That comes first, since it makes room before a border.
    pub const NONE: EvacuationBoundary = EvacuationBoundary(u32::MAX);
}

impl Blocks {
    /// Bytes in blocks that stand in pages.
    pub fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// Where the blocks that are alive would find room if all pages before it were full.
    pub fn evacuation_boundary(&self) -> EvacuationBoundary {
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

    /// Each needs a page of its own, however little is in it.
    fn classes_in_use(&self) -> usize {
        self.pages.iter().flatten().count()
    }

    /// A block for the content of one that stands badly; `None`: it can stay. The border yields if there is no room
    /// before it.
    ///
    /// # Safety
    /// `block` came from `alloc` of this arena for `size` bytes and is alive.
    pub unsafe fn alloc_for_relocation(
        &mut self,
        block: NonNull<u8>,
        size: usize,
        boundary: &mut EvacuationBoundary,
    ) -> Option<NonNull<u8>> {
        if size > SMALL_MAX {
            return None;
        }
        let class = class_of(size);
        // SAFETY: a small block that is alive, so it lies in a page of this arena.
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
                // The fuller one is filled.
                self.unlink(class, page);
                self.link_first(class, page);
                return None;
            }
        }
        Some(self.alloc(size))
    }

    /// Sees to it that the next block of a class comes from a chunk before the border, and before `from`; `None`: there is
    /// no room.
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
        // Since the border was drawn, blocks may have come, or a chunk before it have gone back.
        boundary.0 = boundary.0.max(number + 1);
        self.add_page(class);
        Some(())
    }
}
