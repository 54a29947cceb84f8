//! A sorted sequence of small items, stored in chunks.
//!
//! The caller supplies the order with each search, so an item can be the id of a string that is stored elsewhere. An
//! item takes little more than its own size, and no operation rehashes or copies all items.
//!
//! Invariants: no chunk is empty or has more than `MAX_CHUNK` items.
//!
//! Counterpart in C Redis: the tries and the numeric range tree of RediSearch.

use redstart_store::ds::table::prefetch;

use crate::bytes;

const MAX_CHUNK: usize = 512;
/// The number of items by which the capacity of a large chunk grows.
const GROWTH: usize = 32;

#[derive(Debug)]
pub(super) struct SortedList<T> {
    chunks: Vec<Vec<T>>,
    /// The last item of each chunk. A search finds its chunk here, without a cache miss for each chunk that it tests.
    lasts: Vec<T>,
}

pub(crate) type Items<'a, T> = std::iter::Copied<std::iter::Flatten<std::slice::Iter<'a, Vec<T>>>>;

/// The position of an item, or of the end. Any change of the list invalidates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    chunk: usize,
    offset: usize,
}

impl<T> Default for SortedList<T> {
    fn default() -> SortedList<T> {
        SortedList { chunks: Vec::new(), lasts: Vec::new() }
    }
}

impl<T: Copy> SortedList<T> {
    /// Returns the position of the first item for which `is_before` is false.
    pub(super) fn lower_bound(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let chunk = self.lasts.partition_point(&is_before);
        let Some(items) = self.chunks.get(chunk) else { return Position { chunk, offset: 0 } };
        // Load what the first three steps of the binary search can read, so that their cache misses overlap.
        (1..8).for_each(|eighth| prefetch(items.as_ptr().wrapping_add(items.len() * eighth / 8) as u64));
        Position { chunk, offset: items.partition_point(is_before) }
    }

    pub(super) fn iter(&self) -> Items<'_, T> {
        self.chunks.iter().flatten().copied()
    }

    pub(super) fn get(&self, at: Position) -> Option<T> {
        self.chunks.get(at.chunk).map(|chunk| chunk[at.offset])
    }

    pub(super) fn iter_from(&self, at: Position) -> impl Iterator<Item = T> {
        let first = self.chunks.get(at.chunk).map_or(&[][..], |chunk| &chunk[at.offset..]);
        first.iter().chain(self.chunks.iter().skip(at.chunk + 1).flatten()).copied()
    }

    /// Estimates the number of items from `start` up to `end`.
    pub(super) fn estimate_between(&self, start: Position, end: Position) -> usize {
        match end.chunk.checked_sub(start.chunk) {
            None => 0,
            Some(0) => end.offset.saturating_sub(start.offset),
            Some(chunks) => self.chunks[start.chunk].len() - start.offset + (chunks - 1) * MAX_CHUNK / 2 + end.offset,
        }
    }

    /// Inserts `item` before the item at `at`.
    pub(super) fn insert(&mut self, mut at: Position, item: T) {
        if at.chunk == self.chunks.len() {
            match self.chunks.last() {
                Some(last) if last.len() < MAX_CHUNK => at = Position { chunk: at.chunk - 1, offset: last.len() },
                _ => {
                    self.chunks.push(Vec::new());
                    self.lasts.push(item);
                }
            }
        }
        let chunk = &mut self.chunks[at.chunk];
        if chunk.len() == chunk.capacity() && chunk.len() >= GROWTH {
            chunk.reserve_exact(GROWTH);
        }
        if at.offset == chunk.len() {
            self.lasts[at.chunk] = item;
        }
        chunk.insert(at.offset, item);
        if chunk.len() > MAX_CHUNK {
            let upper = chunk.split_off(MAX_CHUNK / 2);
            chunk.shrink_to_fit();
            self.lasts.insert(at.chunk, chunk[chunk.len() - 1]);
            self.chunks.insert(at.chunk + 1, upper);
        }
    }

    pub(super) fn remove(&mut self, at: Position) {
        let chunk = &mut self.chunks[at.chunk];
        chunk.remove(at.offset);
        let len = chunk.len();
        if chunk.capacity() > len + 2 * GROWTH {
            chunk.shrink_to(len + GROWTH);
        }
        if at.offset == len && len > 0 {
            self.lasts[at.chunk] = chunk[len - 1];
        }
        if len == 0 {
            self.chunks.remove(at.chunk);
            self.lasts.remove(at.chunk);
        } else if self.chunks.get(at.chunk + 1).is_some_and(|next| len + next.len() <= MAX_CHUNK / 2) {
            let next = self.chunks.remove(at.chunk + 1);
            self.chunks[at.chunk].extend(next);
            self.lasts.remove(at.chunk);
        }
        if self.chunks.capacity() > 4 * self.chunks.len() {
            self.chunks.shrink_to(2 * self.chunks.len());
            self.lasts.shrink_to(2 * self.lasts.len());
        }
    }
}

/// The id of a string, with the string's first bytes. They decide most comparisons, which saves reading the string.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abbreviated {
    /// Padded with zeros. If these bytes differ for two strings, they sort like the strings.
    start: [u8; 8],
    pub id: u32,
}

impl Abbreviated {
    #[inline]
    pub(super) fn new(text: &[u8], id: u32) -> Abbreviated {
        Abbreviated { start: std::array::from_fn(|at| text.get(at).copied().unwrap_or(0)), id }
    }
}

impl SortedList<Abbreviated> {
    /// Returns the position of the first string that does not sort before `text`, and its id if it equals `text`.
    pub(super) fn search<'a>(&self, text: &[u8], text_of: impl Fn(u32) -> &'a [u8]) -> (Position, Option<u32>) {
        let start = Abbreviated::new(text, 0).start;
        let at = self.lower_bound(|item| match item.start == start {
            true => bytes::compare(text_of(item.id), text).is_lt(),
            false => u64::from_be_bytes(item.start) < u64::from_be_bytes(start),
        });
        (
            at,
            self.get(at).filter(|item| item.start == start && bytes::equal(text_of(item.id), text)).map(|item| item.id),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn search_sorted_list_matches_a_btree_while_it_grows_and_shrinks() {
        let (mut list, mut model, mut rng) = (SortedList::default(), BTreeSet::new(), Rng::new(1));
        for insert_percent in [90, 50, 0] {
            for _ in 0..20_000 {
                let item = rng.below(4000);
                let at = list.lower_bound(|other| *other < item);
                assert_eq!(list.get(at), model.range(item..).next().copied());
                if rng.below(100) < insert_percent {
                    model.insert(item).then(|| list.insert(at, item));
                } else if model.remove(&item) {
                    list.remove(at);
                }
            }
            assert!(list.iter_from(list.lower_bound(|_| false)).eq(model.iter().copied()));
            assert!(list.iter().rev().eq(model.iter().rev().copied()));
        }
    }
}
