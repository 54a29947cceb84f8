//! [`Node`]: one quicklist node, a run of encoded elements with spare capacity at both ends.
//!
//! A node can grow and shrink at either end without moving its elements, and can be compressed.
//!
//! Invariants: offsets are relative to the first element. A node with a non-zero `raw_len` is compressed, and can only
//! be read through a scratch buffer until it is decompressed. The `SeekHint` points at the start of the element with
//! its index, or at the end of the run.
//!
//! Counterpart in C Redis: `quicklistNode` and its listpack. This node omits the back-lengths, which saves one byte per
//! element, the main overhead for short elements.

use std::cell::Cell;

use redstart_base::lzf;

use crate::ds::arena::DefragContext;
use crate::ds::buffer::{self, size_class};
use crate::ds::element::{self, Elem, make_room};
use crate::ds::pack::fill;

/// Nodes smaller than this many bytes are not compressed, as in Redis 7.0.
const MIN_COMPRESSED: usize = 48;
/// The minimum number of bytes that compression must save.
const MIN_GAIN: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    buf: Vec<u8>,
    /// The position of the first element in `buf`.
    start: u32,
    count: u32,
    /// The uncompressed size if the node is compressed, otherwise 0.
    raw_len: u32,
    hint: Cell<SeekHint>,
}

/// A cached starting point for access by index: the index and offset of an element slightly before the last one
/// accessed. The next access is usually nearby, as with repeated LINDEX, LTRIM or paging with LRANGE. The hint fits in
/// the padding of `Node`.
#[derive(Clone, Copy, Debug, Default)]
struct SeekHint {
    index: u16,
    offset: u16,
}

impl SeekHint {
    /// Creates a cached seek position. It points at the node's first element instead if `index` or `offset` does not
    /// fit in 16 bits.
    #[inline]
    fn new(index: usize, offset: usize) -> SeekHint {
        match (index.try_into(), offset.try_into()) {
            (Ok(index), Ok(offset)) => SeekHint { index, offset },
            _ => SeekHint::default(),
        }
    }

    #[inline]
    fn parts(self) -> (usize, usize) {
        (self.index.into(), self.offset.into())
    }
}

/// A node's cached seek position (`SeekHint`) is placed this many elements before the accessed element. A backward walk
/// also starts by computing the offsets of this many elements.
pub(super) const NEAR: usize = 16;

/// The spare capacity that a node gets when one of its ends runs out of space.
#[derive(Clone, Copy, Debug)]
pub(super) enum Growth {
    /// Only the rest of the allocator's size class.
    Exact,
    /// An eighth of the size, up to this capacity. A queue would otherwise move its elements on most pushes.
    Eighth(usize),
    /// As much as the size, up to this capacity.
    Double(usize),
}

impl Growth {
    fn capacity(self, needed: usize) -> usize {
        let wanted = match self {
            Growth::Exact => needed,
            Growth::Eighth(limit) => limit.min(needed + needed / 8),
            Growth::Double(limit) => limit.min(2 * needed),
        };
        size_class(wanted.max(needed))
    }
}

impl Node {
    pub(super) fn with_capacity(bytes: usize) -> Node {
        Node { buf: Vec::with_capacity(bytes), ..Node::default() }
    }

    pub(super) fn from_run(elements: &[u8], count: usize) -> Node {
        Node { buf: elements.to_vec(), count: count as u32, ..Node::default() }
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns the uncompressed size of the elements in bytes.
    #[inline]
    pub(super) fn size(&self) -> usize {
        if self.raw_len == 0 { self.buf.len() - self.start as usize } else { self.raw_len as usize }
    }

    pub(super) fn reallocate(&mut self, moves: &mut DefragContext) {
        moves.reallocate_buffer(&mut self.buf);
    }

    pub(super) fn capacity(&self) -> usize {
        self.buf.capacity()
    }

    pub(super) fn stored(&self) -> &[u8] {
        &self.buf
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.raw_len != 0
    }

    /// Returns the encoded elements, decompressing them into `scratch` if needed.
    #[inline]
    pub(super) fn elements<'s>(&'s self, scratch: &'s mut Vec<u8>) -> &'s [u8] {
        if self.raw_len != 0 {
            *scratch = self.expand();
            return scratch;
        }
        &self.buf[self.start as usize..]
    }

    /// Returns the encoded elements of an uncompressed node.
    #[inline]
    pub(super) fn run(&self) -> &[u8] {
        debug_assert!(self.raw_len == 0, "a node must be decompressed before it is modified");
        &self.buf[self.start as usize..]
    }

    fn expand(&self) -> Vec<u8> {
        lzf::decompress(&self.buf, self.raw_len as usize).expect("the node holds valid LZF data")
    }

    pub(super) fn decompress(&mut self) {
        if self.raw_len != 0 {
            self.buf = self.expand();
            self.raw_len = 0;
        }
    }

    /// Compresses the node if that saves enough space.
    pub(super) fn compress(&mut self) {
        let size = self.size();
        if self.raw_len != 0 || size < MIN_COMPRESSED {
            return;
        }
        let mut packed = Vec::with_capacity(size);
        if lzf::compress_within(self.run(), size - MIN_GAIN, &mut packed) {
            packed.shrink_to_fit();
            *self = Node { buf: packed, count: self.count, raw_len: size as u32, ..Node::default() };
        }
    }

    /// Releases spare capacity if the elements fit in a smaller size class.
    pub(super) fn shrink(&mut self) {
        let size = self.size();
        if self.raw_len == 0 && self.buf.capacity() > size_class(size) {
            self.buf = self.run().to_vec();
            self.start = 0;
        }
    }

    /// Reserves `front` bytes before and `back` bytes after the elements. Returns true if the elements were moved.
    #[inline]
    fn reserve(&mut self, front: usize, back: usize, growth: Growth) -> bool {
        let fits = front <= self.start as usize && back <= self.buf.capacity() - self.buf.len();
        if !fits {
            self.rearrange(front, back, growth);
        }
        !fits
    }

    /// Moves the elements within the buffer, so that the spare capacity is on the side (front or back) that needs it.
    /// If the other side had spare capacity too, both ends are assumed to be in use and each gets half.
    #[cold]
    fn rearrange(&mut self, front: usize, back: usize, growth: Growth) {
        let (start, len, capacity) = (self.start as usize, self.buf.len(), self.buf.capacity());
        let used = len - start;
        let need = used + front + back;
        let grown = if used == 0 && need <= capacity { capacity } else { capacity.max(growth.capacity(need)) };
        let spare = grown - used;
        let both = used > 0 && if front > 0 { capacity > len } else { start > 0 };
        let new_start = match (front > 0, both) {
            (true, true) => front.max(spare - spare / 2),
            (true, false) => spare,
            (false, true) => (spare / 2).min(spare - back),
            (false, false) => 0,
        };
        if grown > capacity {
            let mut buf = Vec::with_capacity(grown);
            buf.resize(new_start, 0);
            buf.extend_from_slice(&self.buf[start..]);
            self.buf = buf;
        } else if new_start >= start {
            self.buf.resize(new_start + used, 0);
            self.buf.copy_within(start..len, new_start);
        } else {
            self.buf.copy_within(start..len, new_start);
            self.buf.truncate(new_start + used);
        }
        self.start = new_start as u32;
    }

    /// Appends an element. Returns true if the existing elements were moved.
    #[inline]
    pub(super) fn push_back(&mut self, elem: Elem<'_>, growth: Growth) -> bool {
        let moved = self.reserve(0, element::encoded_len(elem), growth);
        element::encode(&mut self.buf, elem);
        self.count += 1;
        moved
    }

    /// Prepends an element. Returns true if the existing elements were moved.
    #[inline]
    pub(super) fn push_front(&mut self, elem: Elem<'_>, growth: Growth) -> bool {
        let len = element::encoded_len(elem);
        let moved = self.reserve(len, 0, growth);
        self.start -= len as u32;
        let (index, offset) = self.hint.get().parts();
        self.hint.set(SeekHint::new(index + 1, offset + len));
        fill(&mut self.buf[self.start as usize..], elem);
        self.count += 1;
        moved
    }

    /// Appends a run of `elements` encoded elements.
    pub(super) fn push_run(&mut self, run: &[u8], elements: usize, growth: Growth) {
        self.reserve(0, run.len(), growth);
        self.buf.extend_from_slice(run);
        self.count += elements as u32;
    }

    /// Removes the first `elements` elements, whose total size is `len` bytes.
    #[inline]
    pub(super) fn drop_front(&mut self, elements: usize, len: usize) {
        self.start += len as u32;
        self.count -= elements as u32;
        let (index, offset) = self.hint.get().parts();
        self.hint.set(SeekHint::new(index.saturating_sub(elements), offset.saturating_sub(len)));
    }

    /// Removes the last element, which starts at buffer position `pos`.
    #[inline]
    pub(super) fn drop_back(&mut self, pos: usize) {
        self.invalidate_hint_after(pos - self.start as usize);
        self.buf.truncate(pos);
        self.count -= 1;
    }

    /// Collects the buffer position of every element, for [`Node::drop_back`]. The positions are valid until the
    /// elements move.
    pub(super) fn positions(&self, positions: &mut Vec<u32>) {
        offsets(self.run(), positions);
        positions.iter_mut().for_each(|pos| *pos += self.start);
    }

    /// Returns the buffer position that the next appended element will have, unless appending it moves the existing
    /// elements.
    #[inline]
    pub(super) fn next_pos(&self) -> u32 {
        self.buf.len() as u32
    }

    #[inline]
    pub(super) fn elem_at(&self, pos: usize) -> Elem<'_> {
        element::decode(&self.buf[pos..]).expect("an element starts at this position").0
    }

    /// Returns the byte offset of element `index`, or the end of the elements if `index` equals their count.
    pub(super) fn offset(&self, index: usize) -> usize {
        self.offset_among(self.run(), index)
    }

    /// Like `offset`, but also works for a compressed node. `run` must be the encoded elements returned by
    /// [`Node::elements`].
    pub(super) fn offset_among(&self, run: &[u8], index: usize) -> usize {
        let (mut from, mut at) = Some(self.hint.get().parts()).filter(|(from, _)| *from <= index).unwrap_or_default();
        if index - from > 2 * NEAR {
            at = element::after(run, at, index - NEAR - from);
            from = index - NEAR;
            self.hint.set(SeekHint::new(from, at));
        }
        element::after(run, at, index - from)
    }

    /// Resets the cached seek position (`SeekHint`) if it is after `offset`, where elements are about to move or be
    /// removed.
    #[inline]
    fn invalidate_hint_after(&mut self, offset: usize) {
        if usize::from(self.hint.get().offset) > offset {
            self.hint.take();
        }
    }

    pub(super) fn insert(&mut self, index: usize, elem: Elem<'_>) {
        let offset = self.offset(index);
        let len = element::encoded_len(elem);
        self.invalidate_hint_after(offset);
        make_room(&mut self.buf, self.start as usize + offset, 0, len);
        fill(&mut self.buf[self.start as usize + offset..], elem);
        self.count += 1;
    }

    /// Replaces the element at `offset`.
    pub(super) fn replace(&mut self, offset: usize, elem: Elem<'_>) {
        self.invalidate_hint_after(offset);
        let at = self.start as usize + offset;
        let old = element::skip(&self.buf[at..]);
        make_room(&mut self.buf, at, old, element::encoded_len(elem));
        fill(&mut self.buf[at..], elem);
    }

    pub(super) fn remove(&mut self, index: usize, elements: usize) {
        let from = self.offset(index);
        let len = offset_in(&self.run()[from..], elements);
        if from == 0 {
            return self.drop_front(elements, len);
        }
        self.invalidate_hint_after(from);
        make_room(&mut self.buf, self.start as usize + from, len, 0);
        self.count -= elements as u32;
    }

    /// Moves the elements from `index` onwards into a new node.
    pub(super) fn split_off(&mut self, index: usize) -> Node {
        let offset = self.offset(index);
        let tail = Node::from_run(&self.run()[offset..], self.count() - index);
        self.invalidate_hint_after(offset);
        self.buf.truncate(self.start as usize + offset);
        self.count = index as u32;
        tail
    }

    pub(super) fn append(&mut self, other: &Node) {
        buffer::reserve(&mut self.buf, other.size());
        self.buf.extend_from_slice(other.run());
        self.count += other.count;
    }

    /// Locates the last `wanted` elements equal to `string` in `run`, the encoded elements returned by
    /// [`Node::elements`]. Returns `(offset, skip)`: the wanted elements are the matches from `offset` onwards, except
    /// for the first `skip`.
    pub(super) fn last_matches(&self, run: &[u8], string: &[u8], wanted: usize) -> Option<(usize, usize)> {
        // Search the last few elements first and widen the range as needed, to avoid counting every match in the node.
        let mut last = wanted.max(NEAR);
        loop {
            let from = self.offset_among(run, self.count().saturating_sub(last));
            let found = element::find(run, from, string, 1).map(|first| (first, count_matches(run, first, string)));
            if from == 0 || found.is_some_and(|(_, count)| count >= wanted) {
                return found.map(|(first, count)| (first, count.saturating_sub(wanted)));
            }
            last = if found.is_some() { 4 * last } else { self.count() };
        }
    }

    /// Removes elements equal to `string`, starting from the match at offset `first`. Skips the first `skip` matches
    /// and removes at most `max`. Returns the number removed.
    pub(super) fn remove_matching(&mut self, string: &[u8], first: usize, mut skip: usize, max: usize) -> usize {
        self.invalidate_hint_after(first);
        let start = self.start as usize;
        // The bytes to keep are those before `write` and those from `read` onwards.
        let (mut write, mut read, mut removed) = (start + first, start + first, 0);
        let mut next = Some(start + first);
        while let Some(found) = next {
            let end = found + element::skip(&self.buf[found..]);
            if skip > 0 {
                skip -= 1;
            } else {
                self.buf.copy_within(read..found, write);
                (write, read, removed) = (write + found - read, end, removed + 1);
            }
            next = if removed < max { element::find(&self.buf, end, string, 1) } else { None };
        }
        make_room(&mut self.buf, write, read - write, 0);
        self.count -= removed as u32;
        removed
    }
}

/// Collects into `out` the offset of every encoded element in `run`.
pub(super) fn offsets(run: &[u8], out: &mut Vec<u32>) {
    out.clear();
    let mut at = 0;
    while at < run.len() {
        out.push(at as u32);
        at += element::skip(&run[at..]);
    }
}

/// Returns the byte offset of element `index` among the encoded elements in `run`.
pub(super) fn offset_in(run: &[u8], index: usize) -> usize {
    element::after(run, 0, index)
}

/// Counts the elements equal to `string`, given the offset `first` of the first match.
fn count_matches(run: &[u8], first: usize, string: &[u8]) -> usize {
    let next = |at: &usize| element::find(run, element::after(run, *at, 1), string, 1);
    std::iter::successors(Some(first), next).count()
}
