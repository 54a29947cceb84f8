//! [`Listpack`]: a sequence of elements in one byte buffer, traversable in both directions.
//!
//! The bytes are exactly those of the listpacks in RDB files and DUMP payloads, for example the nodes of lists and
//! streams. [`ListpackRef`] reads the same bytes from any borrowed slice.
//!
//! Invariants: the size field equals the buffer length. Every element is accepted by [`element::decode`] and followed
//! by its back-length, and the last byte is the terminator. Untrusted bytes must pass [`Listpack::check`] first. On
//! invalid bytes the methods may panic, but never read out of bounds.
//!
//! Counterpart in C Redis: `listpack.c`.
//!
//! ```text
//! size u32   count u16   element … FF    little endian; a count of 65535 means that the elements must be counted
//! element    its encoding (see element.rs), then the back-length: the length of the encoding in 7 bits per byte,
//!            most significant first, with the top bit set in every byte but the first
//! ```

mod reader;
mod writer;

pub(crate) use reader::Reader;
pub(crate) use writer::Writer;

use super::element::{self, Elem, Needle, Pos, make_room};
use super::pack::fill;
use super::quicklist::PackRun;

const HEADER: usize = 6;
/// The count in the header of a listpack with at least this many elements.
const COUNT_UNKNOWN: usize = 0xffff;
const END: u8 = 0xff;
const EMPTY: [u8; HEADER + 1] = [7, 0, 0, 0, 0, 0, END];

/// An owned listpack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listpack {
    bytes: Vec<u8>,
}

impl Default for Listpack {
    fn default() -> Listpack {
        Listpack::new()
    }
}

/// Returns the size of the back-length for an element whose encoding has `len` bytes.
///
/// As in Redis 7.0, the largest length that would fit in a back-length of 2, 3 or 4 bytes is stored with one extra
/// byte. See [`AMBIGUOUS_LENGTHS`].
#[inline]
fn backlen_width(len: usize) -> usize {
    match len {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Encoded element lengths whose back-length is one byte shorter in Redis 8.8 and Valkey 9.1 than in older releases. The
/// RDB version does not say which encoding a file uses.
pub(crate) const AMBIGUOUS_LENGTHS: [usize; 3] = [16_383, 2_097_151, 268_435_455];

/// Returns true if an element in `run` has a length whose back-length differs between Redis releases (see
/// [`AMBIGUOUS_LENGTHS`]).
pub(crate) fn has_ambiguous_element(mut run: &[u8]) -> bool {
    while run.len() >= AMBIGUOUS_LENGTHS[0] {
        let len = element::skip(run);
        if AMBIGUOUS_LENGTHS.contains(&len) {
            return true;
        }
        run = &run[len..];
    }
    false
}

/// The maximum size of a back-length in bytes.
pub(crate) const MAX_BACKLEN_WIDTH: usize = 5;

/// An element shorter than this is copied by copying exactly this many bytes, which avoids a `memcpy` call. The excess
/// bytes are overwritten later.
const SHORT_COPY: usize = 32;

#[inline]
fn write_backlen(dst: &mut [u8], len: usize) {
    let width = backlen_width(len);
    if width == 1 {
        dst[0] = len as u8;
        return;
    }
    let mut rest = len;
    for (i, byte) in dst[..width].iter_mut().enumerate().rev() {
        *byte = rest as u8 & 0x7f | if i > 0 { 0x80 } else { 0 };
        rest >>= 7;
    }
}

/// Returns the size of an element in a listpack, including its back-length.
#[inline]
pub(crate) fn element_len(elem: Elem<'_>) -> usize {
    with_backlen(element::encoded_len(elem))
}

/// Returns the size in a listpack of an element whose encoding has `len` bytes.
#[inline]
pub(crate) fn with_backlen(len: usize) -> usize {
    len + backlen_width(len)
}

/// Returns the size of the element at the start of `bytes`, including its back-length.
#[inline]
fn skip(bytes: &[u8]) -> usize {
    let len = element::skip(bytes);
    len + backlen_width(len)
}

/// Writes an element and its back-length at the start of `dst`.
#[inline]
fn fill_with_backlen(dst: &mut [u8], elem: Elem<'_>) {
    let len = element::encoded_len(elem);
    fill(dst, elem);
    write_backlen(&mut dst[len..], len);
}

impl Listpack {
    pub fn new() -> Listpack {
        Listpack { bytes: EMPTY.to_vec() }
    }

    /// Wraps bytes that came from [`Listpack::into_bytes`]. Bytes from other sources must be validated with [`Reader`].
    #[cfg(test)]
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Listpack {
        debug_assert!(Listpack::validate(&bytes));
        Listpack { bytes }
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    #[inline]
    pub fn as_ref(&self) -> ListpackRef<'_> {
        ListpackRef { bytes: &self.bytes }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    #[inline]
    #[cfg(test)]
    pub(crate) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the size of the heap buffer in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.extend_from_slice(&EMPTY);
    }

    /// Appends a string, encoded as an integer if possible.
    #[inline]
    pub fn push(&mut self, string: &[u8]) {
        self.push_elem(Elem::parse(string));
    }

    #[inline]
    pub(crate) fn push_elem(&mut self, elem: Elem<'_>) {
        let before = self.bytes.len() - 1;
        self.bytes.truncate(before);
        element::encode(&mut self.bytes, elem);
        let len = self.bytes.len() - before;
        if len < 128 {
            self.bytes.extend_from_slice(&[len as u8, END]);
        } else {
            let end = self.bytes.len();
            let width = backlen_width(len);
            self.bytes.resize(end + width + 1, END);
            write_backlen(&mut self.bytes[end..], len);
        }
        self.update_header(1);
    }

    /// Inserts an element at the front.
    #[inline]
    pub fn push_front(&mut self, string: &[u8]) {
        self.insert_elem(Pos::at(HEADER), Elem::parse(string));
    }

    /// Inserts an element before position `at`, which may be the end.
    #[inline]
    pub fn insert(&mut self, at: Pos, string: &[u8]) {
        self.insert_elem(at, Elem::parse(string));
    }

    #[inline]
    pub(crate) fn insert_elem(&mut self, at: Pos, elem: Elem<'_>) {
        let at = at.offset();
        make_room(&mut self.bytes, at, 0, element_len(elem));
        fill_with_backlen(&mut self.bytes[at..], elem);
        self.update_header(1);
    }

    /// Replaces the element at `at`.
    pub fn replace(&mut self, at: Pos, string: &[u8]) {
        self.replace_elem(at, Elem::parse(string));
    }

    pub(crate) fn replace_elem(&mut self, at: Pos, elem: Elem<'_>) {
        let at = at.offset();
        let old = skip(&self.bytes[at..]);
        make_room(&mut self.bytes, at, old, element_len(elem));
        fill_with_backlen(&mut self.bytes[at..], elem);
        self.update_header(0);
    }

    /// Removes up to `elements` elements, starting at `at`.
    pub fn remove(&mut self, at: Pos, elements: usize) {
        let (start, mut end, mut removed) = (at.offset(), at.offset(), 0);
        while removed < elements && self.bytes[end] != END {
            end += skip(&self.bytes[end..]);
            removed += 1;
        }
        make_room(&mut self.bytes, start, end - start, 0);
        self.update_header_after_removal(removed);
    }

    /// Removes all elements from `at` onwards. `kept` must be the number of elements before `at`.
    #[cfg(test)]
    pub(crate) fn truncate(&mut self, at: Pos, kept: usize) {
        self.bytes.truncate(at.offset());
        self.bytes.push(END);
        self.set_count(kept);
        self.update_header(0);
    }

    /// Removes the first element and returns the result of calling `take` on it.
    #[inline]
    pub fn pop_front<R>(&mut self, take: impl FnOnce(Elem<'_>) -> R) -> Option<R> {
        let first = self.as_ref().first()?;
        let taken = take(self.as_ref().get(first));
        let len = skip(&self.bytes[HEADER..]);
        make_room(&mut self.bytes, HEADER, len, 0);
        self.update_header_after_removal(1);
        Some(taken)
    }

    /// Removes the last element and returns the result of calling `take` on it.
    #[inline]
    pub fn pop_back<R>(&mut self, take: impl FnOnce(Elem<'_>) -> R) -> Option<R> {
        let last = self.as_ref().last()?;
        let taken = take(self.as_ref().get(last));
        self.bytes.truncate(last.offset());
        self.bytes.push(END);
        self.update_header_after_removal(1);
        Some(taken)
    }

    /// Appends all elements of another listpack.
    #[cfg(test)]
    pub(crate) fn append(&mut self, other: ListpackRef<'_>) {
        let more = other.len();
        self.bytes.pop();
        self.bytes.extend_from_slice(&other.bytes[HEADER..]);
        self.update_header(more);
    }

    /// Appends a run of encoded elements from a `ForwardListpack` or a quicklist node.
    pub fn append_run(&mut self, elements: PackRun<'_>) {
        let run = elements.encoded();
        self.append_with(run.len() + elements.count * MAX_BACKLEN_WIDTH, |writer| _ = writer.run(run));
    }

    /// Appends the elements that `write` produces, which must take at most `max_bytes` bytes.
    #[inline(always)]
    pub(crate) fn append_with(&mut self, max_bytes: usize, write: impl FnOnce(&mut Writer<'_>)) {
        let start = self.bytes.len() - 1;
        self.bytes.resize(start + max_bytes + SHORT_COPY, 0);
        let mut writer = Writer::new(&mut self.bytes[start..]);
        write(&mut writer);
        let (len, count) = writer.written();
        self.bytes.truncate(start + len);
        self.bytes.push(END);
        self.update_header(count);
    }

    /// Updates the size field and adds `more` to the count field.
    #[inline]
    fn update_header(&mut self, more: usize) {
        let size = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        if more > 0 {
            self.set_count(self.as_ref().header_count() + more);
        }
    }

    #[inline]
    fn update_header_after_removal(&mut self, removed: usize) {
        let stated = self.as_ref().header_count();
        let left = if stated < COUNT_UNKNOWN { stated - removed } else { self.as_ref().count_by_scan() };
        self.set_count(left);
        self.update_header(0);
    }

    #[inline]
    fn set_count(&mut self, count: usize) {
        self.bytes[4..HEADER].copy_from_slice(&(count.min(COUNT_UNKNOWN) as u16).to_le_bytes());
    }

    #[cfg(test)]
    pub(crate) fn validate(bytes: &[u8]) -> bool {
        Listpack::check(bytes).is_ok()
    }

    /// Checks that `bytes` is a well-formed listpack. Every field is checked, so the input may be untrusted.
    pub fn check(bytes: &[u8]) -> Result<(), &'static str> {
        Listpack::check_each(bytes, |_| ())
    }

    /// Like [`Listpack::check`], but also calls `each` for every element up to the first error.
    #[inline]
    pub(crate) fn check_each<'a>(bytes: &'a [u8], mut each: impl FnMut(Elem<'a>)) -> Result<(), &'static str> {
        let mut reader = Reader::new(bytes)?;
        while let Some(elem) = reader.read()? {
            each(elem);
        }
        Ok(())
    }
}

/// A borrowed view of a [`Listpack`].
#[derive(Clone, Copy, Debug)]
pub struct ListpackRef<'a> {
    bytes: &'a [u8],
}

impl<'a> ListpackRef<'a> {
    /// Wraps bytes that came from [`Listpack::into_bytes`] or passed [`Listpack::check`].
    #[inline]
    pub fn new(bytes: &'a [u8]) -> ListpackRef<'a> {
        ListpackRef { bytes }
    }

    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the total size in bytes.
    #[inline]
    pub fn byte_len(self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of elements.
    #[inline]
    pub fn len(self) -> usize {
        let stated = self.header_count();
        if stated < COUNT_UNKNOWN { stated } else { self.count_by_scan() }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.bytes.len() <= EMPTY.len()
    }

    #[inline]
    fn header_count(self) -> usize {
        usize::from(u16::from_le_bytes([self.bytes[4], self.bytes[5]]))
    }

    fn count_by_scan(self) -> usize {
        let (mut at, mut count) = (HEADER, 0);
        while self.bytes[at] != END {
            at += skip(&self.bytes[at..]);
            count += 1;
        }
        count
    }

    /// Iterates over the elements and their positions. The iterator is double-ended.
    #[inline]
    pub fn iter(self) -> Iter<'a> {
        self.iter_from(Pos::at(HEADER))
    }

    /// Iterates over the elements starting at `at`.
    #[inline]
    pub(crate) fn iter_from(self, at: Pos) -> Iter<'a> {
        Iter { bytes: self.bytes, at: at.offset(), end: self.bytes.len() - 1 }
    }

    /// Returns the position of the first element.
    #[inline]
    pub(crate) fn first(self) -> Option<Pos> {
        self.checked(HEADER)
    }

    /// Returns the position of the last element.
    #[inline]
    pub(crate) fn last(self) -> Option<Pos> {
        self.prev(self.end())
    }

    /// Returns the position after the last element, where an insert appends.
    #[inline]
    pub fn end(self) -> Pos {
        Pos::at(self.bytes.len() - 1)
    }

    #[inline]
    fn checked(self, at: usize) -> Option<Pos> {
        (at < self.bytes.len() - 1).then_some(Pos::at(at))
    }

    #[inline]
    pub fn get(self, at: Pos) -> Elem<'a> {
        element::decode(&self.bytes[at.offset()..]).expect("a position refers to a valid element").0
    }

    /// Returns the position of the element after `at`.
    #[inline]
    #[cfg(test)]
    pub(crate) fn next(self, at: Pos) -> Option<Pos> {
        let at = at.offset();
        self.checked(at + skip(&self.bytes[at..]))
    }

    /// Returns the position of the element before `at`.
    #[inline]
    pub(crate) fn prev(self, at: Pos) -> Option<Pos> {
        (at.offset() > HEADER).then(|| Pos::at(before(self.bytes, at.offset())))
    }

    /// Returns the position of the element at `index`, scanning from the nearer end.
    pub fn nth(self, index: usize) -> Option<Pos> {
        let stated = self.header_count();
        if stated < COUNT_UNKNOWN && index > stated / 2 {
            return if index < stated { self.nth_back(stated - 1 - index) } else { None };
        }
        let mut at = HEADER;
        for _ in 0..index {
            if self.bytes[at] == END {
                return None;
            }
            at += skip(&self.bytes[at..]);
        }
        self.checked(at)
    }

    /// Returns the position of the element at `index`, counted from the back.
    pub fn nth_back(self, index: usize) -> Option<Pos> {
        let mut at = self.last()?;
        for _ in 0..index {
            at = self.prev(at)?;
        }
        Some(at)
    }

    /// Returns the position of the first element equal to `string`, checking every `step`-th element.
    #[inline]
    pub fn find(self, string: &[u8], step: usize) -> Option<Pos> {
        self.find_from(Pos::at(HEADER), string, step)
    }

    /// Like [`ListpackRef::find`], but starts at `from`.
    pub(crate) fn find_from(self, from: Pos, string: &[u8], step: usize) -> Option<Pos> {
        let needle = Needle::new(string);
        let mut at = from.offset();
        while self.bytes[at] != END {
            let (elem, len) = element::decode(&self.bytes[at..]).expect("a listpack contains only valid elements");
            if needle.matches(elem) {
                return Some(Pos::at(at));
            }
            at += len + backlen_width(len);
            for _ in 1..step {
                if self.bytes[at] != END {
                    at += skip(&self.bytes[at..]);
                }
            }
        }
        None
    }
}

/// Returns the start offset of the element that ends at `end`, using its back-length.
#[inline]
fn before(bytes: &[u8], end: usize) -> usize {
    let last = bytes[end - 1];
    if last < 0x80 {
        return end - 1 - usize::from(last);
    }
    let (mut len, mut shift, mut at) = (usize::from(last & 0x7f), 7, end - 1);
    loop {
        at -= 1;
        len |= usize::from(bytes[at] & 0x7f) << shift;
        if bytes[at] < 0x80 {
            return at - len;
        }
        shift += 7;
    }
}

/// The iterator returned by [`ListpackRef::iter`].
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    bytes: &'a [u8],
    at: usize,
    end: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Pos, Elem<'a>);

    #[inline]
    fn next(&mut self) -> Option<(Pos, Elem<'a>)> {
        if self.at >= self.end {
            return None;
        }
        let (elem, len) = element::decode(&self.bytes[self.at..]).expect("a listpack contains only valid elements");
        let pos = Pos::at(self.at);
        self.at += len + backlen_width(len);
        Some((pos, elem))
    }
}

impl<'a> DoubleEndedIterator for Iter<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<(Pos, Elem<'a>)> {
        if self.at >= self.end {
            return None;
        }
        self.end = before(self.bytes, self.end);
        let (elem, _) = element::decode(&self.bytes[self.end..]).expect("a listpack contains only valid elements");
        Some((Pos::at(self.end), elem))
    }
}

#[cfg(test)]
mod tests;
