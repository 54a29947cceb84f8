//! A table of values that are addressed by small integers.
//!
//! Values are stored in pages, so growing never copies more than one page, and an empty page is freed.
//!
//! Invariants: a new value gets the lowest unused id, which keeps the ids dense.
//!
//! Counterpart in C Redis: `DocTable` of RediSearch, which never reuses an id.

use redstart_store::ds::table::prefetch;
use roaring::RoaringBitmap;

const PAGE_SLOTS: usize = 256;

#[derive(Debug)]
struct Page<T> {
    slots: Vec<Option<T>>,
    used: usize,
}

#[derive(Debug)]
pub(super) struct Slab<T> {
    pages: Vec<Page<T>>,
    /// The pages that have an unused slot.
    open_pages: RoaringBitmap,
    len: usize,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { pages: Vec::new(), open_pages: RoaringBitmap::new(), len: 0 }
    }
}

impl<T> Slab<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Asks the CPU to load a value, without waiting for it.
    #[inline]
    pub(super) fn prefetch(&self, id: u32) {
        prefetch(self.pages[id as usize / PAGE_SLOTS].slots.as_ptr().wrapping_add(id as usize % PAGE_SLOTS) as u64);
    }

    pub(super) fn insert(&mut self, value: T) -> u32 {
        let number = self.open_pages.min().unwrap_or_else(|| {
            self.pages.push(Page { slots: Vec::new(), used: 0 });
            self.open_pages.insert(self.pages.len() as u32 - 1);
            self.pages.len() as u32 - 1
        });
        let page = &mut self.pages[number as usize];
        let vacant = (page.used < page.slots.len()).then(|| page.slots.iter().position(Option::is_none)).flatten();
        let slot = vacant.unwrap_or_else(|| {
            page.slots.push(None);
            page.slots.len() - 1
        });
        page.slots[slot] = Some(value);
        page.used += 1;
        if page.used == PAGE_SLOTS {
            self.open_pages.remove(number);
        }
        self.len += 1;
        number * PAGE_SLOTS as u32 + slot as u32
    }

    pub(super) fn remove(&mut self, id: u32) -> T {
        let number = id as usize / PAGE_SLOTS;
        let page = &mut self.pages[number];
        let value = page.slots[id as usize % PAGE_SLOTS].take().expect("the id is in use");
        page.used -= 1;
        if page.used == 0 {
            page.slots = Vec::new();
        }
        self.open_pages.insert(number as u32);
        self.len -= 1;
        if self.len == 0 {
            *self = Slab::default();
        }
        value
    }
}

impl<T> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        self.pages[id as usize / PAGE_SLOTS].slots[id as usize % PAGE_SLOTS].as_ref().expect("the id is in use")
    }
}

impl<T> std::ops::IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        self.pages[id as usize / PAGE_SLOTS].slots[id as usize % PAGE_SLOTS].as_mut().expect("the id is in use")
    }
}
