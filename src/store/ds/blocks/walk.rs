//! Traversal of the small blocks of [`Blocks`], page by page.
//!
//! Reading a large arena in this order causes few cache and TLB misses, while reading it in the order of a hash table
//! causes some for every block.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use hashbrown::HashTable;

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
        let mut pages = PageSet::default();
        self.chunks.iter().flatten().flat_map(Chunk::used_pages).for_each(|page| pages.insert(page.0.addr().get()));
        move |block| !pages.contains(block.addr().get())
    }
}

/// A set of pages that is small enough for the CPU cache. It stores a bitmap for each group of 64 adjacent pages.
#[derive(Default)]
struct PageSet(HashTable<PageGroup>);

struct PageGroup {
    number: usize,
    pages: u64,
}

impl PageSet {
    /// Returns the group number and the bit of the page that contains `address`.
    fn locate(address: usize) -> (usize, u64) {
        (address / PAGE / 64, 1 << (address / PAGE % 64))
    }

    fn hash(number: usize) -> u64 {
        (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn insert(&mut self, address: usize) {
        let (number, bit) = PageSet::locate(address);
        let group =
            self.0.entry(PageSet::hash(number), |group| group.number == number, |group| PageSet::hash(group.number));
        group.or_insert(PageGroup { number, pages: 0 }).get_mut().pages |= bit;
    }

    #[inline]
    fn contains(&self, address: usize) -> bool {
        let (number, bit) = PageSet::locate(address);
        self.0.find(PageSet::hash(number), |group| group.number == number).is_some_and(|group| group.pages & bit != 0)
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
