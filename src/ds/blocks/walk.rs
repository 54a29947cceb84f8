//! Traversal of the small blocks of [`Blocks`], page by page.
//!
//! Reading a large arena in this order causes few cache and TLB misses, while reading it in the order of a hash table
//! causes some for every block.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use super::{Blocks, Chunk, HEAD, PAGE, Page, SMALLEST_CLASS};

/// Two blocks of a page start at least this many bytes apart.
const SMALLEST: usize = SMALLEST_CLASS * 8;

impl Blocks {
    /// Iterates over all live blocks except the large ones.
    pub(crate) fn small_blocks(&self) -> impl Iterator<Item = NonNull<u8>> {
        self.chunks.iter().flatten().flat_map(Chunk::used_pages).flat_map(Page::live_blocks)
    }

    /// Returns a function that tells whether a live block is a large one, without reading the block.
    pub(crate) fn large_block_test(&self) -> impl Fn(NonNull<u8>) -> bool + use<> {
        let range_of = |chunk: &Chunk| chunk.base.addr().get()..chunk.base.addr().get() + chunk.pages as usize * PAGE;
        let mut ranges: Vec<_> = self.chunks.iter().flatten().map(range_of).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        move |block| {
            let address = block.addr().get();
            let next = ranges.get(ranges.partition_point(|range| range.end <= address));
            next.is_none_or(|range| address < range.start)
        }
    }
}

impl Chunk {
    fn used_pages(&self) -> impl Iterator<Item = Page> {
        let used = (0..self.pages as usize).filter(|index| self.free >> index & 1 == 0);
        // SAFETY: the index is that of a page of this chunk, and the page is in use.
        used.map(|index| unsafe { Page::of(self.base.add(index * PAGE)) })
    }
}

impl Page {
    fn live_blocks(self) -> impl Iterator<Item = NonNull<u8>> {
        let head = self.head();
        // SAFETY: the offsets below are those of blocks of this page.
        let block_at = move |offset: usize| unsafe { self.0.cast::<u8>().add(offset) };
        let mut is_free = [false; PAGE / SMALLEST];
        let mut offset = usize::from(head.free);
        while offset != 0 {
            is_free[offset / SMALLEST] = true;
            // SAFETY: `put_block` stored the offset of the next free block at the start of this one.
            offset = unsafe { block_at(offset).cast::<u16>().read() }.into();
        }
        let offsets = (HEAD..head.fresh.into()).step_by(usize::from(head.class) * 8);
        offsets.filter(move |offset| !is_free[offset / SMALLEST]).map(block_at)
    }
}
