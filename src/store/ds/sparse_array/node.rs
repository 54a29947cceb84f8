//! [`Node`]: up to 252 elements of a sparse array, with their indexes, in one byte string.
//!
//! ```text
//! cursor u64 | first index u64 | count u8 | index width u8 | size width u8 | indexes | sizes | payloads
//!
//! index    the low bytes of an element's index, enough to tell its distance from the first index. The width is 0 if
//!          the indexes are consecutive
//! size     2 * the length of the payload, plus 1 for an integer
//! payload  a string, or a zigzag-encoded integer without its high zero bytes
//! ```
//!
//! All numbers are little endian. Only the node of a small array uses its cursor.
//!
//! Invariants: indexes ascend. A column becomes narrower only when the node is split or joined, so that deleting and
//! setting an element in turn does not rebuild the node each time.

use std::ops::Range;

use crate::ds::buffer::size_class;
use crate::ds::element::{Elem, make_room};

const CURSOR: usize = 0;
const FIRST: usize = 8;
const COUNT: usize = 16;
const INDEX_WIDTH: usize = 17;
const SIZE_WIDTH: usize = 18;
const HEADER: usize = 19;

/// With this count, the header and consecutive elements of 1, 2, 4 or 8 bytes nearly fill an allocator size class.
const MAX_COUNT: usize = 252;
/// A node with several elements stops growing at this size, which bounds the bytes that an edit moves.
const MAX_BYTES: usize = 4096;
/// No element has this index, so it can stand for a missing cursor.
const NO_CURSOR: u64 = u64::MAX;

/// The bytes per element in the two columns.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Widths {
    index: usize,
    size: usize,
}

impl Widths {
    const NARROWEST: Widths = Widths { index: 0, size: 1 };

    /// Returns these widths, increased as needed for `count` elements whose last index is `span` above the first.
    #[inline]
    fn fitting(self, span: u64, count: usize, max_size: u64) -> Widths {
        let width = |value: u64| significant_bytes(value).next_power_of_two();
        let index = if span < count as u64 { 0 } else { width(span) };
        Widths { index: index.max(self.index), size: width(max_size).max(self.size) }
    }
}

#[inline]
fn significant_bytes(value: u64) -> usize {
    8 - value.leading_zeros() as usize / 8
}

/// Returns a mask of the low `width` bytes.
#[inline]
fn mask(width: usize) -> u64 {
    u64::MAX.checked_shr(64 - 8 * width as u32).unwrap_or(0)
}

/// Reads a number of `width` bytes at the offset `at`.
#[inline]
fn load(bytes: &[u8], at: usize, width: usize) -> u64 {
    match bytes[at..].first_chunk() {
        Some(word) => u64::from_le_bytes(*word) & mask(width),
        None => bytes[at..at + width].iter().rev().fold(0, |value, &byte| value << 8 | u64::from(byte)),
    }
}

#[inline]
fn store(bytes: &mut [u8], at: usize, width: usize, value: u64) {
    bytes[at..at + width].iter_mut().zip(value.to_le_bytes()).for_each(|(target, byte)| *target = byte);
}

/// Returns an element's entry in the size column, and its payload.
#[inline]
fn encode<'a>(elem: Elem<'a>, buf: &'a mut [u8; 8]) -> (u64, &'a [u8]) {
    match elem {
        Elem::Str(string) => (2 * string.len() as u64, string),
        Elem::Int(value) => {
            let zigzag = (value << 1 ^ value >> 63) as u64;
            *buf = zigzag.to_le_bytes();
            let len = significant_bytes(zigzag);
            (2 * len as u64 + 1, &buf[..len])
        }
    }
}

/// Returns the element that has the entry `size` in the size column, and its payload at `offset` in `node`.
#[inline(always)]
fn decode(node: &[u8], offset: usize, size: u64) -> Elem<'_> {
    let len = size as usize / 2;
    if size & 1 == 0 {
        return Elem::Str(&node[offset..offset + len]);
    }
    let zigzag = load(node, offset, len);
    Elem::Int((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

/// A borrowed node.
#[derive(Clone, Copy, Debug)]
pub struct NodeRef<'a>(pub(super) &'a [u8]);

impl<'a> NodeRef<'a> {
    #[inline]
    pub(super) fn count(self) -> usize {
        self.0[COUNT].into()
    }

    #[inline]
    pub(super) fn cursor(self) -> Option<u64> {
        Some(load(self.0, CURSOR, 8)).filter(|&cursor| cursor != NO_CURSOR)
    }

    #[inline]
    fn widths(self) -> Widths {
        Widths { index: self.0[INDEX_WIDTH].into(), size: self.0[SIZE_WIDTH].into() }
    }

    #[inline]
    fn sizes_offset(self) -> usize {
        HEADER + self.count() * self.widths().index
    }

    #[inline]
    pub(super) fn first_index(self) -> u64 {
        load(self.0, FIRST, 8)
    }

    #[inline]
    pub(super) fn last_index(self) -> Option<u64> {
        self.count().checked_sub(1).map(|pos| self.index_at(pos))
    }

    #[inline]
    pub(super) fn index_at(self, pos: usize) -> u64 {
        let first = self.first_index();
        match self.widths().index {
            0 => first + pos as u64,
            width => first + (load(self.0, HEADER + pos * width, width).wrapping_sub(first) & mask(width)),
        }
    }

    #[inline]
    fn size_at(self, pos: usize) -> u64 {
        match self.widths().size {
            1 => self.0[self.sizes_offset() + pos].into(),
            width => load(self.0, self.sizes_offset() + pos * width, width),
        }
    }

    /// Returns the offset of the payload at `pos`, which may be the position after the last element.
    #[inline]
    fn payload_offset(self, pos: usize) -> usize {
        if pos == self.count() {
            return self.0.len();
        }
        let (sizes, width) = (self.sizes_offset(), self.widths().size);
        let before = match width {
            // The sum is at most 252 * 127. A 16-bit accumulator lets the compiler add many sizes at once.
            1 => self.0[sizes..sizes + pos].iter().map(|&size| u16::from(size / 2)).sum::<u16>().into(),
            _ => (0..pos).map(|earlier| self.size_at(earlier) as usize / 2).sum::<usize>(),
        };
        sizes + self.count() * width + before
    }

    /// Returns the number of elements whose index is below `index`.
    #[inline]
    pub(super) fn rank(self, index: u64) -> usize {
        // Indexes are distinct, so the distance from the first one is an upper bound.
        let (mut low, mut high) = (0, index.saturating_sub(self.first_index()).min(self.count() as u64) as usize);
        if high == 0 || self.widths().index == 0 || self.index_at(high - 1) < index {
            return high;
        }
        while low < high {
            let middle = (low + high) / 2;
            (low, high) = if self.index_at(middle) < index { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// Returns the positions of the elements with an index in `low..=high`.
    #[inline]
    pub(super) fn positions(self, low: u64, high: u64) -> Range<usize> {
        self.rank(low)..self.rank(high.saturating_add(1))
    }

    #[inline]
    fn has_index_at(self, pos: usize, index: u64) -> bool {
        pos < self.count() && self.index_at(pos) == index
    }

    #[inline]
    pub(super) fn get(self, index: u64) -> Option<Elem<'a>> {
        let pos = self.rank(index);
        self.has_index_at(pos, index).then(|| decode(self.0, self.payload_offset(pos), self.size_at(pos)))
    }

    #[inline]
    pub(super) fn values(self, positions: Range<usize>) -> Values<'a> {
        let payloads = self.payload_offset(positions.start)..self.payload_offset(positions.end);
        let (column, width) = (&self.0[self.sizes_offset()..], self.widths().size);
        Values { node: self.0, sizes: &column[positions.start * width..positions.end * width], width, payloads }
    }

    #[inline]
    pub(super) fn entries(self, positions: Range<usize>) -> Entries<'a> {
        Entries { node: self, values: self.values(positions.clone()), positions }
    }

    /// Returns the number of aligned blocks of `width` indexes that have elements. `width` is a power of two, and the
    /// node must not be empty.
    pub(super) fn count_blocks(self, width: u64) -> usize {
        /// One binary search costs about as much as a scan of this many indexes.
        const SEARCH_COST: u64 = 32;
        let (first, last) = (self.first_index(), self.index_at(self.count() - 1));
        let spanned = (last >> width.ilog2()) - (first >> width.ilog2()) + 1;
        match self.widths().index {
            // The first and the last block have an element. With consecutive indexes, so do those in between.
            index_width if index_width == 0 || spanned <= 2 => spanned as usize,
            _ if spanned <= self.count() as u64 / SEARCH_COST => {
                let first_of_next_block =
                    |&index: &u64| (index ^ last >= width).then(|| self.index_at(self.rank((index | (width - 1)) + 1)));
                std::iter::successors(Some(first), first_of_next_block).count()
            }
            1 => self.count_blocks_in_column::<1>(width),
            2 => self.count_blocks_in_column::<2>(width),
            4 => self.count_blocks_in_column::<4>(width),
            _ => self.count_blocks_in_column::<8>(width),
        }
    }

    /// Like `count_blocks`, for a node whose indexes have `N` bytes each.
    fn count_blocks_in_column<const N: usize>(self, width: u64) -> usize {
        let (first, column) = (self.first_index(), self.0[HEADER..self.sizes_offset()].as_chunks::<N>().0);
        let index = |stored: &[u8; N]| {
            let mut word = [0; 8];
            word[..N].copy_from_slice(stored);
            first + (u64::from_le_bytes(word).wrapping_sub(first) & mask(N))
        };
        1 + column.iter().zip(&column[1..]).filter(|(one, next)| index(one) ^ index(next) >= width).count()
    }

    fn all(self) -> Entries<'a> {
        self.entries(0..self.count())
    }
}

/// An iterator over some elements of a node, without their indexes.
#[derive(Clone)]
pub(super) struct Values<'a> {
    node: &'a [u8],
    /// The remaining part of the size column, which has `width` bytes per element.
    sizes: &'a [u8],
    width: usize,
    payloads: Range<usize>,
}

#[inline(always)]
fn read_size(entry: &[u8]) -> u64 {
    if let [size] = entry { u64::from(*size) } else { load(entry, 0, entry.len()) }
}

impl<'a> Iterator for Values<'a> {
    type Item = Elem<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Elem<'a>> {
        let (entry, rest) = self.sizes.split_at_checked(self.width)?;
        let (offset, size) = (self.payloads.start, read_size(entry));
        self.sizes = rest;
        self.payloads.start += size as usize / 2;
        Some(decode(self.node, offset, size))
    }
}

impl DoubleEndedIterator for Values<'_> {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (rest, entry) = self.sizes.split_at(self.sizes.len().checked_sub(self.width)?);
        let size = read_size(entry);
        self.sizes = rest;
        self.payloads.end -= size as usize / 2;
        Some(decode(self.node, self.payloads.end, size))
    }
}

/// An iterator over some elements of a node, each with its index.
#[derive(Clone)]
pub(super) struct Entries<'a> {
    node: NodeRef<'a>,
    positions: Range<usize>,
    values: Values<'a>,
}

impl<'a> Iterator for Entries<'a> {
    type Item = (u64, Elem<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((self.node.index_at(self.positions.next()?), self.values.next()?))
    }
}

impl DoubleEndedIterator for Entries<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        Some((self.node.index_at(self.positions.next_back()?), self.values.next_back()?))
    }
}

/// The error of [`Node::set`]. The caller must split the node at this position and try again.
pub(super) struct SplitAt(pub(super) usize);

#[derive(Clone, Debug)]
pub struct Node(pub(super) Vec<u8>);

impl Default for Node {
    fn default() -> Node {
        let mut bytes = Vec::with_capacity(64);
        bytes.resize(HEADER, 0);
        store(&mut bytes, CURSOR, 8, NO_CURSOR);
        bytes[SIZE_WIDTH] = Widths::NARROWEST.size as u8;
        Node(bytes)
    }
}

impl Node {
    /// Creates a node from at most `MAX_COUNT` entries in ascending order, with columns of at least the given widths.
    fn build<'a>(entries: impl Iterator<Item = (u64, Elem<'a>)> + Clone, widths: Widths) -> Node {
        let Some((first, _)) = entries.clone().next() else { return Node::default() };
        let (mut count, mut last, mut max_size, mut payloads) = (0, first, 0, 0);
        for (index, elem) in entries.clone() {
            let size = encode(elem, &mut [0; 8]).0;
            (count, last, max_size, payloads) = (count + 1, index, max_size.max(size), payloads + size as usize / 2);
        }
        let widths = widths.fitting(last - first, count, max_size);
        let sizes = HEADER + count * widths.index;
        let mut bytes = Vec::with_capacity(size_class(sizes + count * widths.size + payloads));
        bytes.resize(sizes + count * widths.size, 0);
        store(&mut bytes, CURSOR, 8, NO_CURSOR);
        store(&mut bytes, FIRST, 8, first);
        bytes[COUNT..HEADER].copy_from_slice(&[count as u8, widths.index as u8, widths.size as u8]);
        for (pos, (index, elem)) in entries.enumerate() {
            let mut buf = [0; 8];
            let (size, payload) = encode(elem, &mut buf);
            store(&mut bytes, HEADER + pos * widths.index, widths.index, index);
            store(&mut bytes, sizes + pos * widths.size, widths.size, size);
            bytes.extend_from_slice(payload);
        }
        Node(bytes)
    }

    #[inline]
    pub(super) fn view(&self) -> NodeRef<'_> {
        NodeRef(&self.0)
    }

    pub(super) fn set_cursor(&mut self, cursor: Option<u64>) {
        store(&mut self.0, CURSOR, 8, cursor.unwrap_or(NO_CURSOR));
    }

    #[cold]
    fn widen(&mut self, widths: Widths) {
        let cursor = self.view().cursor();
        *self = Node::build(self.view().all(), widths);
        self.set_cursor(cursor);
        // `build` ignores the widths if there are no entries.
        self.0[SIZE_WIDTH] = widths.size as u8;
    }

    /// Sets the element at `index`. Returns true if there was none.
    #[inline]
    pub(super) fn set(&mut self, index: u64, elem: Elem<'_>) -> Result<bool, SplitAt> {
        let mut buf = [0; 8];
        let (size, payload) = encode(elem, &mut buf);
        let view = self.view();
        let (pos, widths) = (view.rank(index), view.widths());
        let is_new = !view.has_index_at(pos, index);
        let count = view.count() + usize::from(is_new);
        let old_len = if is_new { 0 } else { view.size_at(pos) as usize / 2 };
        let growth = payload.len().saturating_sub(old_len) + if is_new { widths.index + widths.size } else { 0 };
        if count > MAX_COUNT || (count > 1 && growth > 0 && self.0.len() + growth > MAX_BYTES) {
            // Splitting at an end leaves full nodes behind when an array is filled in order. Splitting next to a long
            // string gives it a node of its own.
            let is_at_end = is_new && (pos == 0 || pos == view.count());
            let is_long = payload.len() > MAX_BYTES / 2;
            return Err(SplitAt(match (is_at_end, is_long) {
                (true, _) => pos,
                (false, true) => pos.max(1),
                (false, false) => view.count() / 2,
            }));
        }
        let (first, last) =
            view.last_index().map_or((index, index), |last| (view.first_index().min(index), last.max(index)));
        let needed = widths.fitting(last - first, count, size);
        if needed != widths {
            self.widen(needed);
        }
        if is_new {
            self.insert(pos, index, size, payload);
            store(&mut self.0, FIRST, 8, first);
        } else {
            self.replace(pos, size, payload);
        }
        Ok(is_new)
    }

    #[inline]
    fn reserve(&mut self, more: usize) {
        if self.0.capacity() - self.0.len() < more {
            self.0.reserve_exact(size_class(self.0.len() + more) - self.0.len());
        }
    }

    fn insert(&mut self, pos: usize, index: u64, size: u64, payload: &[u8]) {
        let view = self.view();
        let (widths, end) = (view.widths(), self.0.len());
        let index_at = HEADER + pos * widths.index;
        let (size_at, payload_at) = (view.sizes_offset() + pos * widths.size, view.payload_offset(pos));
        let columns = widths.index + widths.size;
        self.reserve(columns + payload.len());
        let bytes = &mut self.0;
        bytes.resize(end + columns + payload.len(), 0);
        bytes.copy_within(payload_at..end, payload_at + columns + payload.len());
        bytes[payload_at + columns..][..payload.len()].copy_from_slice(payload);
        bytes.copy_within(size_at..payload_at, size_at + columns);
        store(bytes, size_at + widths.index, widths.size, size);
        if widths.index > 0 {
            bytes.copy_within(index_at..size_at, index_at + widths.index);
            store(bytes, index_at, widths.index, index);
        }
        bytes[COUNT] += 1;
    }

    fn replace(&mut self, pos: usize, size: u64, payload: &[u8]) {
        let view = self.view();
        let (width, old_len) = (view.widths().size, view.size_at(pos) as usize / 2);
        let (size_at, payload_at) = (view.sizes_offset() + pos * width, view.payload_offset(pos));
        self.reserve(payload.len().saturating_sub(old_len));
        make_room(&mut self.0, payload_at, old_len, payload.len());
        self.0[payload_at..][..payload.len()].copy_from_slice(payload);
        store(&mut self.0, size_at, width, size);
    }

    /// Removes the elements with an index in `low..=high`, and returns their number.
    pub(super) fn remove_range(&mut self, low: u64, high: u64) -> usize {
        let (Range { start, end }, count) = (self.view().positions(low, high), self.view().count());
        if start == end {
            return 0;
        }
        if self.view().widths().index == 0 && start > 0 && end < count {
            self.widen(Widths { index: 1, ..self.view().widths() });
        }
        let view = self.view();
        let first = if start == 0 && end < count { view.index_at(end) } else { view.first_index() };
        let (widths, sizes) = (view.widths(), view.sizes_offset());
        let payloads = view.payload_offset(start)..view.payload_offset(end);
        self.0.drain(payloads);
        self.0.drain(sizes + start * widths.size..sizes + end * widths.size);
        self.0.drain(HEADER + start * widths.index..HEADER + end * widths.index);
        store(&mut self.0, FIRST, 8, first);
        self.0[COUNT] -= (end - start) as u8;
        end - start
    }

    /// Releases the unused capacity if it exceeds a third of the buffer.
    #[inline]
    pub(super) fn shrink(&mut self) {
        if 2 * self.0.capacity() > 3 * self.0.len() {
            self.0.shrink_to(size_class(self.0.len()));
        }
    }

    /// Returns a node with the elements before `pos`, and one with the others.
    pub(super) fn split(self, pos: usize) -> (Node, Node) {
        let count = self.view().count();
        match pos {
            0 => (Node::default(), self),
            _ if pos == count => (self, Node::default()),
            _ => {
                let part = |positions| Node::build(self.view().entries(positions), Widths::NARROWEST);
                (part(0..pos), part(pos..count))
            }
        }
    }

    /// Returns true if the node is so small that it should be joined with a neighbour.
    #[inline]
    pub(super) fn is_underfull(&self) -> bool {
        self.view().count() <= MAX_COUNT / 4 && self.0.len() <= MAX_BYTES / 4
    }

    /// Returns a node with the elements of this node and the next, unless it would soon have to be split again.
    pub(super) fn joined(&self, next: &Node) -> Option<Node> {
        let (count, bytes) = (self.view().count() + next.view().count(), self.0.len() + next.0.len());
        let fits = count <= MAX_COUNT * 3 / 4 && bytes <= MAX_BYTES * 3 / 4;
        fits.then(|| Node::build(self.view().all().chain(next.view().all()), Widths::NARROWEST))
    }
}
