//! [`Blocks`]: a slab allocator for small blocks, such as the entries of a database.
//!
//! Blocks of 16 to 512 bytes come in size classes 8 bytes apart, so a 33-byte entry costs 40 bytes instead of the 48 of
//! a general allocator with 16-byte alignment. Larger blocks are forwarded to the global allocator. The caller passes a
//! block's size again when freeing it. Only a block's owner ever moves it.
//!
//! Invariants: a page serves one size class. A page is in its class's list if and only if it has a free block. A chunk
//! is in `chunks_with_room` if and only if it has a free page. Dropping the arena frees all chunks without visiting
//! their blocks; the owner must free large blocks first (see [`Blocks::large_blocks`]).
//!
//! Counterpart in C Redis: zmalloc over jemalloc's bins.
//!
//! # Layout
//! Chunks come from the global allocator. The first has one page. Each later one is about a quarter of the arena's
//! current size, up to `CHUNK_PAGES_MAX` pages, so a small database uses little memory and a large one rarely
//! allocates. Pages are aligned to their size, so masking a block's address gives its page.
//! ```text
//!  page   0                                 32
//!         +------+------+-------+-----------+---------+---------+----   ----+-----------------+
//!         | next | prev | chunk | counters  | block 0 | block 1 |    ...    | never used yet  |
//!         +------+------+-------+-----------+---------+---------+----   ----+-----------------+
//!                                  free ----> a freed block starts with     ^ fresh
//!                                             the offset of the next one
//! ```
//!
//! # Releasing memory
//! An empty page returns to its chunk, and an empty chunk to the global allocator. To encourage this, allocation
//! prefers fuller pages: a full page that gains a free block moves to the front of its list, a page that becomes half
//! empty moves to the back, and new pages come from the oldest chunk with a free page. If that is not enough, the owner
//! defragments with `Blocks::alloc_for_relocation`.
#![allow(unsafe_code)]

mod compact;
mod walk;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

#[cfg(test)]
use crate::ds::valgrind;

pub(crate) use compact::EvacuationBoundary;

/// The maximum size of a block that is allocated from an arena page. Larger blocks come from the global allocator.
pub const SMALL_MAX: usize = 512;
/// The size and alignment of a page, in bytes.
const PAGE: usize = 16 * 1024;
/// The maximum number of pages in a chunk, the unit that the arena obtains from the global allocator. That is 512 KiB,
/// well below a huge page.
const CHUNK_PAGES_MAX: usize = 32;
/// An empty chunk is not returned to the global allocator if that would leave the arena with fewer free pages than
/// this.
const SPARE_PAGES: usize = 4;
const ALIGN: usize = 8;
/// The length of arrays indexed by size class. A class's index is its block size divided by 8, so indexes 0 and 1 are
/// unused.
const CLASSES: usize = SMALL_MAX / 8 + 1;
const SMALLEST_CLASS: usize = 2;
const HEAD: usize = size_of::<PageHeader>();
const _: () = assert!(HEAD == 32 && PAGE <= 1 << 16);

/// A slab allocator for small blocks. See the module documentation.
pub(crate) struct Blocks {
    /// For each size class, the head of a circular list of the pages that have free blocks.
    pages: [Option<Page>; CLASSES],
    /// The chunks (groups of pages from the global allocator), indexed by chunk number. `None` marks a released chunk.
    chunks: Vec<Option<Chunk>>,
    /// The indexes in `chunks` of released chunks, to be reused for new ones.
    vacant: Vec<u32>,
    /// A bitset of the chunks that have a free page. All words before index `lowest_room` are zero.
    chunks_with_room: Vec<u64>,
    lowest_room: usize,
    free_pages: usize,
    all_pages: usize,
    small_bytes: usize,
    large_bytes: usize,
    large_blocks: usize,
}

struct Chunk {
    base: NonNull<u8>,
    pages: u32,
    /// A bitmap of the free pages.
    free: u32,
}

// SAFETY: the arena owns its chunks, and only `&mut self` methods touch them.
unsafe impl Send for Blocks {}

impl Default for Blocks {
    fn default() -> Blocks {
        Blocks::new()
    }
}

impl Blocks {
    /// Creates an empty arena without allocating.
    pub const fn new() -> Blocks {
        Blocks {
            pages: [None; CLASSES],
            chunks: Vec::new(),
            vacant: Vec::new(),
            chunks_with_room: Vec::new(),
            lowest_room: 0,
            free_pages: 0,
            all_pages: 0,
            small_bytes: 0,
            large_bytes: 0,
            large_blocks: 0,
        }
    }

    /// Rounds `size` up to its size class. A block can be reused in place for any size in the same class.
    #[inline]
    pub(crate) const fn class_size(size: usize) -> usize {
        if size > SMALL_MAX { size } else { class_of(size) * 8 }
    }

    /// Allocates an uninitialised, 8-byte aligned block of at least `size` bytes. Its address is below 2^48.
    #[inline]
    pub fn alloc(&mut self, size: usize) -> NonNull<u8> {
        if size > SMALL_MAX {
            return self.alloc_large(size);
        }
        let class = class_of(size);
        let page = match self.pages[class] {
            Some(page) => page,
            None => self.add_page(class),
        };
        self.small_bytes += class * 8;
        let (block, is_full) = page.take_block(class * 8);
        #[cfg(test)]
        valgrind::mark_allocated(block, class * 8);
        if is_full {
            self.unlink(class, page);
        }
        block
    }

    /// Frees a block.
    ///
    /// # Safety
    /// `block` must be a live allocation from this arena in the same size class as `size`, and must not be used
    /// afterwards.
    #[inline]
    pub unsafe fn free(&mut self, block: NonNull<u8>, size: usize) {
        if size > SMALL_MAX {
            // SAFETY: guaranteed by the caller.
            return unsafe { self.free_large(block, size) };
        }
        let class = class_of(size);
        self.small_bytes -= class * 8;
        // SAFETY: a small block is always inside a page of this arena.
        let page = unsafe { Page::of(block) };
        debug_assert_eq!(
            page.head().class as usize,
            class,
            "a block must be freed with the size it was allocated with"
        );
        let (live, capacity) = page.put_block(block);
        // The first two bytes link the free list.
        #[cfg(test)]
        valgrind::mark_free(block, 2..class * 8);
        if live + 1 == capacity {
            self.link_first(class, page);
        } else if live == 0 {
            self.release_page(class, page);
        } else if live == capacity / 2 {
            self.make_last(class, page);
        }
    }

    /// Returns the total size of the allocated blocks, each rounded up to its size class.
    pub(crate) fn used_bytes(&self) -> usize {
        self.small_bytes + self.large_bytes
    }

    /// Returns the bytes allocated from the global allocator.
    pub(crate) fn held_bytes(&self) -> usize {
        self.all_pages * PAGE + self.large_bytes
    }

    /// Returns the number of live blocks larger than [`SMALL_MAX`]. Dropping the arena would leak them.
    pub(crate) fn large_blocks(&self) -> usize {
        self.large_blocks
    }

    #[cold]
    fn alloc_large(&mut self, size: usize) -> NonNull<u8> {
        let layout = large_layout(size);
        self.large_bytes += size;
        self.large_blocks += 1;
        // SAFETY: the layout has a non-zero size.
        allocated(unsafe { alloc(layout) }, layout)
    }

    /// # Safety
    /// As for `free`.
    #[cold]
    unsafe fn free_large(&mut self, block: NonNull<u8>, size: usize) {
        self.large_bytes -= size;
        self.large_blocks -= 1;
        // SAFETY: `alloc_large` allocated the block with the same layout. The caller passes a size of the same size
        // class, and above `SMALL_MAX` each class has only one size.
        unsafe { dealloc(block.as_ptr(), large_layout(size)) }
    }

    /// Returns the number of the oldest chunk with a free page.
    fn first_with_room(&mut self) -> Option<usize> {
        while self.chunks_with_room.get(self.lowest_room) == Some(&0) {
            self.lowest_room += 1;
        }
        let word = self.chunks_with_room.get(self.lowest_room)?;
        Some(self.lowest_room * 64 + word.trailing_zeros() as usize)
    }

    /// Assigns a free page to a size class and puts it at the front of the class's list.
    #[cold]
    fn add_page(&mut self, class: usize) -> Page {
        let number = self.first_with_room().unwrap_or_else(|| self.add_chunk());
        let chunk = self.chunks[number].as_mut().expect("a chunk with room exists");
        let index = chunk.free.trailing_zeros();
        chunk.free &= chunk.free - 1;
        // SAFETY: `index` is below the number of pages of this chunk, as only those have a bit in `free`.
        let base = unsafe { chunk.base.add(index as usize * PAGE) };
        if chunk.free == 0 {
            self.set_room(number, false);
        }
        self.free_pages -= 1;
        let head = PageHeader {
            next: Page(base.cast()),
            prev: Page(base.cast()),
            chunk: number as u32,
            class: class as u16,
            free: 0,
            fresh: HEAD as u16,
            live: 0,
            capacity: ((PAGE - HEAD) / (class * 8)) as u16,
        };
        let page = Page(base.cast());
        page.set_head(head);
        #[cfg(test)]
        valgrind::mark_free(base, HEAD..PAGE);
        self.link_first(class, page);
        page
    }

    /// Returns an empty page to its chunk, and releases the chunk if it is no longer needed.
    #[cold]
    fn release_page(&mut self, class: usize, page: Page) {
        self.unlink(class, page);
        let number = page.head().chunk as usize;
        let chunk = self.chunks[number].as_mut().expect("the chunk of a page exists");
        let index = (page.0.as_ptr().addr() - chunk.base.as_ptr().addr()) / PAGE;
        chunk.free |= 1 << index;
        let (pages, is_empty) = (chunk.pages as usize, chunk.free.count_ones() == chunk.pages);
        self.free_pages += 1;
        self.set_room(number, true);
        if is_empty && self.free_pages - pages >= SPARE_PAGES {
            self.release_chunk(number);
        }
        if self.small_bytes == 0 {
            self.release_spares();
        }
    }

    /// Returns all empty chunks to the global allocator, except one small chunk. Called when the last block in any page
    /// has been freed.
    fn release_spares(&mut self) {
        let is_small = |chunk: &Option<Chunk>| chunk.as_ref().is_some_and(|chunk| chunk.pages as usize <= SPARE_PAGES);
        let kept = self.chunks.iter().position(is_small);
        for number in 0..self.chunks.len() {
            if self.chunks[number].is_some() && Some(number) != kept {
                self.release_chunk(number);
            }
        }
    }

    fn add_chunk(&mut self) -> usize {
        let pages = (self.all_pages / 4).max(1).next_power_of_two().min(CHUNK_PAGES_MAX);
        let layout = chunk_layout(pages);
        // SAFETY: the layout has a non-zero size.
        let base = allocated(unsafe { alloc(layout) }, layout);
        assert!((base.as_ptr().addr() + layout.size()) >> 47 == 0, "user addresses have 47 bits");
        let number = self.vacant.pop().map_or(self.chunks.len(), |number| number as usize);
        if number == self.chunks.len() {
            self.chunks.push(None);
            self.chunks_with_room.resize(self.chunks.len().div_ceil(64), 0);
        }
        let all_free = u32::MAX >> (u32::BITS as usize - pages);
        self.chunks[number] = Some(Chunk { base, pages: pages as u32, free: all_free });
        self.set_room(number, true);
        self.all_pages += pages;
        self.free_pages += pages;
        number
    }

    /// Returns an empty chunk to the global allocator.
    fn release_chunk(&mut self, number: usize) {
        let chunk = self.chunks[number].take().expect("only existing chunks are released");
        self.vacant.push(number as u32);
        self.set_room(number, false);
        self.all_pages -= chunk.pages as usize;
        self.free_pages -= chunk.pages as usize;
        // SAFETY: allocated in `add_chunk` with this layout; all its pages are free.
        unsafe { dealloc(chunk.base.as_ptr(), chunk_layout(chunk.pages as usize)) }
    }

    fn set_room(&mut self, number: usize, has_room: bool) {
        let (word, bit) = (number / 64, 1 << (number % 64));
        if has_room {
            self.chunks_with_room[word] |= bit;
            self.lowest_room = self.lowest_room.min(word);
        } else {
            self.chunks_with_room[word] &= !bit;
        }
    }

    /// Inserts a page that is in no list at the front of its size class's list of pages with free blocks.
    #[inline(never)]
    fn link_first(&mut self, class: usize, page: Page) {
        match self.pages[class] {
            Some(first) => {
                let last = first.head().prev;
                page.set_neighbours(last, first);
                last.set_next(page);
                first.set_prev(page);
            }
            None => page.set_neighbours(page, page),
        }
        self.pages[class] = Some(page);
    }

    #[inline(never)]
    fn unlink(&mut self, class: usize, page: Page) {
        let PageHeader { next, prev, .. } = page.head();
        if next == page {
            self.pages[class] = None;
            return;
        }
        prev.set_next(next);
        next.set_prev(prev);
        if self.pages[class] == Some(page) {
            self.pages[class] = Some(next);
        }
    }

    fn make_last(&mut self, class: usize, page: Page) {
        self.unlink(class, page);
        self.link_first(class, page);
        self.pages[class] = Some(page.head().next);
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        for chunk in self.chunks.drain(..).flatten() {
            // SAFETY: allocated in `add_chunk` with this layout. The chunk's blocks cannot be freed again after the
            // arena is dropped.
            unsafe { dealloc(chunk.base.as_ptr(), chunk_layout(chunk.pages as usize)) }
        }
    }
}

/// Blocks of any size from the global allocator, linked in a circular list and freed on drop. With this list, a
/// collection can free its few large blocks without visiting its many small ones.
#[derive(Default)]
pub(crate) struct LargeBlocks {
    first: Option<NonNull<Link>>,
    count: usize,
    bytes: usize,
}

/// The header that precedes each block in `LargeBlocks`.
struct Link {
    next: NonNull<Link>,
    prev: NonNull<Link>,
    /// The size of the block in bytes, excluding this header.
    size: usize,
}

// SAFETY: the blocks are owned, and only `&mut self` methods touch them.
unsafe impl Send for LargeBlocks {}

impl LargeBlocks {
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the bytes allocated from the global allocator.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Allocates an uninitialised, 8-byte aligned block of `size` bytes.
    #[cold]
    pub fn alloc(&mut self, size: usize) -> NonNull<u8> {
        let layout = linked_layout(size);
        // SAFETY: the layout has a non-zero size.
        let link: NonNull<Link> = allocated(unsafe { alloc(layout) }, layout).cast();
        let (next, prev) = match self.first {
            // SAFETY: the head of the list is live, and there are no other references to any link.
            Some(first) => (first, unsafe { first.as_ref() }.prev),
            None => (link, link),
        };
        // SAFETY: the allocation is new and large enough. `next` and `prev` are live links or the new link itself.
        unsafe {
            link.write(Link { next, prev, size });
            (*next.as_ptr()).prev = link;
            (*prev.as_ptr()).next = link;
        }
        self.first = Some(link);
        self.count += 1;
        self.bytes += layout.size();
        // SAFETY: the block follows its `Link` header in the same allocation.
        unsafe { link.add(1) }.cast()
    }

    /// Frees a block.
    ///
    /// # Safety
    /// `block` must be a live allocation from this `LargeBlocks`, and must not be used afterwards.
    #[cold]
    pub unsafe fn free(&mut self, block: NonNull<u8>) {
        // SAFETY: every block returned by `alloc` is preceded by a `Link` header.
        let link: NonNull<Link> = unsafe { block.cast::<Link>().sub(1) };
        // SAFETY: the link is live, and its neighbours are live links or the link itself.
        let layout = unsafe {
            let Link { next, prev, size } = link.read();
            (*next.as_ptr()).prev = prev;
            (*prev.as_ptr()).next = next;
            self.first = (next != link).then_some(next);
            linked_layout(size)
        };
        self.count -= 1;
        self.bytes -= layout.size();
        // SAFETY: allocated in `alloc` with this layout.
        unsafe { dealloc(link.as_ptr().cast(), layout) }
    }
}

impl Drop for LargeBlocks {
    fn drop(&mut self) {
        while let Some(first) = self.first {
            // SAFETY: the head of the list is live, and the owner is being dropped, so no block is used again.
            unsafe { self.free(first.add(1).cast()) }
        }
    }
}

fn linked_layout(size: usize) -> Layout {
    large_layout(size_of::<Link>() + size)
}

/// The header at the start of a page.
#[derive(Clone, Copy)]
#[repr(C)]
struct PageHeader {
    next: Page,
    prev: Page,
    chunk: u32,
    class: u16,
    /// The offset of the first block in the free list, or 0 if the list is empty.
    free: u16,
    /// The offset of the first block that has never been allocated.
    fresh: u16,
    live: u16,
    capacity: u16,
}

/// A pointer to a page that is in use.
///
/// Its methods are safe within this module: a `Page` is created only in `add_page`, which initialises the header
/// immediately, or from a block inside such a page, and is never used after `release_page`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
struct Page(NonNull<PageHeader>);

impl Page {
    /// # Safety
    /// `block` must be inside a page of a live arena.
    #[inline]
    unsafe fn of(block: NonNull<u8>) -> Page {
        let offset = block.as_ptr().addr() % PAGE;
        // SAFETY: pages start at multiples of PAGE, so the page's start is in the same chunk.
        Page(unsafe { block.sub(offset) }.cast())
    }

    #[inline]
    fn head(self) -> PageHeader {
        // SAFETY: a `Page` always points to an initialised header.
        unsafe { self.0.read() }
    }

    #[inline]
    fn set_head(self, head: PageHeader) {
        // SAFETY: a `Page` always points to the start of a live page.
        unsafe { self.0.write(head) }
    }

    /// Allocates a block from a page that is not full. Also returns whether the page is now full.
    #[inline]
    fn take_block(self, size: usize) -> (NonNull<u8>, bool) {
        // SAFETY: a `Page` always points to an initialised header, and no other reference to the header exists.
        let head = unsafe { &mut *self.0.as_ptr() };
        head.live += 1;
        let is_full = head.live == head.capacity;
        let offset = head.free;
        if offset == 0 {
            let offset = head.fresh;
            head.fresh += size as u16;
            // SAFETY: the page is not full and its free list is empty, so the next unused block is within the page.
            return (unsafe { self.0.cast::<u8>().add(offset as usize) }, is_full);
        }
        // SAFETY: the free list holds offsets of blocks of this page.
        let block = unsafe { self.0.cast::<u8>().add(offset as usize) };
        // SAFETY: `put_block` stored the offset of the next free block at the start of this one, and blocks are 8-byte
        // aligned.
        head.free = unsafe { block.cast::<u16>().read() };
        (block, is_full)
    }

    /// Adds a freed block to the page's free list. Returns the number of blocks still in use and the page's capacity.
    #[inline]
    fn put_block(self, block: NonNull<u8>) -> (u16, u16) {
        // SAFETY: a `Page` always points to an initialised header, and no other reference to the header exists.
        let head = unsafe { &mut *self.0.as_ptr() };
        // SAFETY: the block has at least 16 bytes, is 8-byte aligned and is no longer in use.
        unsafe { block.cast::<u16>().write(head.free) }
        head.free = (block.as_ptr().addr() % PAGE) as u16;
        head.live -= 1;
        (head.live, head.capacity)
    }

    fn set_next(self, next: Page) {
        // SAFETY: a `Page` always points to an initialised header.
        unsafe { (*self.0.as_ptr()).next = next }
    }

    fn set_prev(self, prev: Page) {
        // SAFETY: a `Page` always points to an initialised header.
        unsafe { (*self.0.as_ptr()).prev = prev }
    }

    fn set_neighbours(self, prev: Page, next: Page) {
        self.set_prev(prev);
        self.set_next(next);
    }
}

#[inline]
const fn class_of(size: usize) -> usize {
    let class = size.div_ceil(8);
    if class < SMALLEST_CLASS { SMALLEST_CLASS } else { class }
}

fn chunk_layout(pages: usize) -> Layout {
    Layout::from_size_align(pages * PAGE, PAGE).expect("a chunk is at most 512 KiB and its alignment is a power of two")
}

pub(crate) fn large_layout(size: usize) -> Layout {
    Layout::from_size_align(size, ALIGN).expect("the size of data in memory fits in a layout")
}

fn allocated(memory: *mut u8, layout: Layout) -> NonNull<u8> {
    NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout))
}

#[cfg(test)]
mod tests;
