//! [`Node`]: a run of elements of a list, with room in front of it as well as behind.
//!
//! *Duty:* elements one after the other, as [`element`] codes them, without counts, lengths or
//! ends between them; grow and shrink at both ends without moving what is there; be compressed. *Does not know:* how
//! large a node should be, or its neighbours.
//! *Invariants:* all offsets are relative to the first element. A node whose `raw_len` is not 0 is compressed and is
//! only read (through a buffer) until it is unpacked. At the [`Mark`] the element of its number begins, or the run ends.
//! *Counterpart in C Redis:* `quicklistNode` and its listpack. Ours has no lengths behind its elements: one byte less
//! for each, which is what a list of short elements mostly wastes.

use std::cell::Cell;

use crate::base::lzf;
use crate::ds::element::{self, Elem, make_room};
use crate::ds::pack::fill;

/// Shorter runs are not worth compressing, as in the reference.
const MIN_COMPRESSED: usize = 48;
/// What compressing must save.
const MIN_GAIN: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    buf: Vec<u8>,
    /// Where the first element begins.
    start: u32,
    count: u32,
    /// How long the elements are when they are not compressed; 0: they are not.
    raw_len: u32,
    hint: Cell<SeekHint>,
}

/// An element a little in front of the one that was last asked for by its number. The next is mostly near that: the
/// newest of a list, the one at which it is trimmed, the next page. It lies in bytes that a node had to spare.
#[derive(Clone, Copy, Debug, Default)]
struct SeekHint {
    index: u16,
    offset: u16,
}

impl SeekHint {
    /// That of the first element, if the numbers are too large.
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

/// So many elements are near one: the mark is set so far in front of it, and who walks backwards looks at these first.
pub(super) const NEAR: usize = 16;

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

    /// How many bytes the elements take, uncompressed.
    #[inline]
    pub(super) fn size(&self) -> usize {
        if self.raw_len == 0 { self.buf.len() - self.start as usize } else { self.raw_len as usize }
    }

    pub(super) fn capacity(&self) -> usize {
        self.buf.capacity()
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.raw_len != 0
    }

    /// The elements; a compressed node's in `scratch`.
    #[inline]
    pub(super) fn elements<'s>(&'s self, scratch: &'s mut Vec<u8>) -> &'s [u8] {
        if self.raw_len != 0 {
            *scratch = self.expand();
            return scratch;
        }
        &self.buf[self.start as usize..]
    }

    /// The elements of a node that is not compressed.
    #[inline]
    pub(super) fn run(&self) -> &[u8] {
        debug_assert!(self.raw_len == 0, "a node is unpacked before it is changed");
        &self.buf[self.start as usize..]
    }

    fn expand(&self) -> Vec<u8> {
        lzf::decompress(&self.buf, self.raw_len as usize).expect("compressed here and not changed since")
    }

    pub(super) fn decompress(&mut self) {
        if self.raw_len != 0 {
            self.buf = self.expand();
            self.raw_len = 0;
        }
    }

    /// Compresses the node if that is worth while.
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

    /// Gives back room if there is more than a little.
    pub(super) fn shrink(&mut self) {
        let size = self.size();
        if self.raw_len == 0 && self.buf.capacity() - size > size / 8 + 64 {
            self.buf = self.run().to_vec();
            self.start = 0;
        }
    }

    /// Makes room for so many bytes in front or behind, growing to no more than `target` bytes unless it must.
    /// `true`: the elements were moved.
    #[inline]
    fn reserve(&mut self, front: usize, back: usize, target: usize) -> bool {
        let fits = front <= self.start as usize && back <= self.buf.capacity() - self.buf.len();
        if !fits {
            self.rearrange(front, back, target);
        }
        !fits
    }

    /// Room goes to the side that needs it; half of it to the other if that had some, since then both are in use.
    #[cold]
    fn rearrange(&mut self, front: usize, back: usize, target: usize) {
        let (start, len, capacity) = (self.start as usize, self.buf.len(), self.buf.capacity());
        let used = len - start;
        let need = used + front + back;
        let grown = if need <= capacity { capacity } else { need.max((2 * capacity).max(64).min(target)) };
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

    /// `true`: the elements were moved.
    #[inline]
    pub(super) fn push_back(&mut self, elem: Elem<'_>, target: usize) -> bool {
        let moved = self.reserve(0, element::encoded_len(elem), target);
        element::encode(&mut self.buf, elem);
        self.count += 1;
        moved
    }

    /// `true`: the elements were moved.
    #[inline]
    pub(super) fn push_front(&mut self, elem: Elem<'_>, target: usize) -> bool {
        let len = element::encoded_len(elem);
        let moved = self.reserve(len, 0, target);
        self.start -= len as u32;
        let (index, offset) = self.hint.get().parts();
        self.hint.set(SeekHint::new(index + 1, offset + len));
        fill(&mut self.buf[self.start as usize..], elem);
        self.count += 1;
        moved
    }

    /// Appends so many elements as they are coded.
    pub(super) fn push_run(&mut self, run: &[u8], elements: usize, target: usize) {
        self.reserve(0, run.len(), target);
        self.buf.extend_from_slice(run);
        self.count += elements as u32;
    }

    /// Drops so many elements in front, which take `len` bytes.
    #[inline]
    pub(super) fn drop_front(&mut self, elements: usize, len: usize) {
        self.start += len as u32;
        self.count -= elements as u32;
        let (index, offset) = self.hint.get().parts();
        self.hint.set(SeekHint::new(index.saturating_sub(elements), offset.saturating_sub(len)));
    }

    /// Drops the last element, which begins at this place of the buffer.
    #[inline]
    pub(super) fn drop_back(&mut self, pos: usize) {
        self.invalidate_hint_after(pos - self.start as usize);
        self.buf.truncate(pos);
        self.count -= 1;
    }

    /// Places of the buffer: what [`Node::drop_back`] understands, and what stays the same until elements move.
    pub(super) fn positions(&self, positions: &mut Vec<u32>) {
        offsets(self.run(), positions);
        positions.iter_mut().for_each(|pos| *pos += self.start);
    }

    /// Where the next element pushed behind will begin in the buffer, if nothing moves.
    #[inline]
    pub(super) fn next_pos(&self) -> u32 {
        self.buf.len() as u32
    }

    #[inline]
    pub(super) fn elem_at(&self, pos: usize) -> Elem<'_> {
        element::decode(&self.buf[pos..]).expect("an element begins there").0
    }

    /// Where the element with so many in front of it begins; the end of the run for the one behind the last.
    pub(super) fn offset(&self, index: usize) -> usize {
        self.offset_among(self.run(), index)
    }

    /// The same in what [`Node::elements`] gave.
    pub(super) fn offset_among(&self, run: &[u8], index: usize) -> usize {
        let (mut from, mut at) = Some(self.hint.get().parts()).filter(|(from, _)| *from <= index).unwrap_or_default();
        if index - from > 2 * NEAR {
            at = element::after(run, at, index - NEAR - from);
            from = index - NEAR;
            self.hint.set(SeekHint::new(from, at));
        }
        element::after(run, at, index - from)
    }

    /// Elements behind this offset move or go.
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

    /// Puts another element in the place of the one at this offset.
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

    /// Takes the elements from number `index` on into a node of their own.
    pub(super) fn split_off(&mut self, index: usize) -> Node {
        let offset = self.offset(index);
        let tail = Node::from_run(&self.run()[offset..], self.count() - index);
        self.invalidate_hint_after(offset);
        self.buf.truncate(self.start as usize + offset);
        self.count = index as u32;
        tail
    }

    pub(super) fn append(&mut self, other: &Node) {
        self.buf.extend_from_slice(other.run());
        self.count += other.count;
    }

    /// The way to the last `wanted` elements with this text in what [`Node::elements`] gave: where one with it begins, and
    /// how many from there on are not among them.
    pub(super) fn last_matches(&self, run: &[u8], string: &[u8], wanted: usize) -> Option<(usize, usize)> {
        // Among more and more of the last elements, so that not all are counted where many have the text.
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

    /// Removes elements with this text, the first of which begins at `first`: not the first `skip` ones, and at most
    /// `max`. Returns how many.
    pub(super) fn remove_matching(&mut self, string: &[u8], first: usize, mut skip: usize, max: usize) -> usize {
        self.invalidate_hint_after(first);
        let start = self.start as usize;
        // What is kept lies before `write`, and from `read` on.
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

/// Where the elements of a run begin.
pub(super) fn offsets(run: &[u8], out: &mut Vec<u32>) {
    out.clear();
    let mut at = 0;
    while at < run.len() {
        out.push(at as u32);
        at += element::skip(&run[at..]);
    }
}

/// Where the element of a run begins that has so many in front of it.
pub(super) fn offset_in(run: &[u8], index: usize) -> usize {
    element::after(run, 0, index)
}

/// How many elements of a run have this text; the first of them begins at `first`.
fn count_matches(run: &[u8], first: usize, string: &[u8]) -> usize {
    let next = |at: &usize| element::find(run, element::after(run, *at, 1), string, 1);
    std::iter::successors(Some(first), next).count()
}
