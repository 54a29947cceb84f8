//! `ForwardListpack`: a forward-only listpack for small collections.
//!
//! It stores small hashes (field, value, …), lists, sets, and sorted sets (member, score, …). It is smaller than a
//! listpack because it has no back-lengths. `ForwardListpackRef` reads the same bytes from any borrowed slice.
//!
//! Invariants: the buffer is a count followed by elements exactly as [`element::encode`] writes them, so a search can
//! compare encodings. Untrusted bytes must pass `ForwardListpack::validate` first. On invalid bytes the methods may
//! panic, but never read out of bounds.
//!
//! Counterpart in C Redis: `listpack.c` as used for small hashes, sets and sorted sets.
//!
//! ```text
//! header u16, little endian   element …
//!
//! below 0xfeff     the count
//! 0xfeff           at least that many elements; len() then scans
//! 0xff00 + count   a short listpack that its collection has flagged
//! ```

mod index;

pub(crate) use index::Index;

use redstart_base::copy;

use super::buffer;
use super::element::{self, Elem, Head, Pos, make_room};

const COUNT_UNKNOWN: usize = 0xfeff;
/// The flag takes a range of header values, because a whole bit would halve the counts that `len` knows without a scan.
const FLAG: u16 = 0xff00;
pub(super) const HEADER: usize = 2;
const EMPTY: [u8; HEADER] = [0; HEADER];

/// An owned forward-only listpack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardListpack {
    bytes: Vec<u8>,
}

impl Default for ForwardListpack {
    fn default() -> ForwardListpack {
        ForwardListpack::new()
    }
}

impl ForwardListpack {
    pub fn new() -> ForwardListpack {
        ForwardListpack { bytes: EMPTY.to_vec() }
    }

    /// Creates an empty listpack with capacity for `bytes` bytes of elements.
    pub(crate) fn with_capacity(bytes: usize) -> ForwardListpack {
        let mut own = Vec::with_capacity(HEADER + bytes);
        own.extend_from_slice(&EMPTY);
        ForwardListpack { bytes: own }
    }

    /// Wraps bytes that came from `into_bytes` or passed `validate`.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> ForwardListpack {
        debug_assert!(ForwardListpack::validate(&bytes));
        ForwardListpack { bytes }
    }

    /// Creates a listpack from `run`, which holds `count` encoded elements without a header.
    pub(super) fn from_run(run: &[u8], count: usize) -> ForwardListpack {
        let mut pack = ForwardListpack::with_capacity(run.len());
        pack.bytes.extend_from_slice(run);
        pack.set_count(count);
        pack
    }

    /// Wraps a buffer that holds space for the header followed by `count` encoded elements, and writes the header.
    pub(crate) fn with_count(bytes: Vec<u8>, count: usize) -> ForwardListpack {
        let mut pack = ForwardListpack { bytes };
        pack.set_header(0);
        pack.set_count(count);
        pack
    }

    /// Ensures capacity for `bytes` further bytes, growing by size classes. Without it, the `push` methods double the
    /// capacity, which suits a caller that pushes many elements.
    #[inline]
    pub(crate) fn reserve(&mut self, bytes: usize) {
        buffer::reserve(&mut self.bytes, bytes);
    }

    /// Releases the capacity beyond the smallest sufficient size class. Returns true if there was any.
    #[inline]
    pub(crate) fn shrink(&mut self) -> bool {
        buffer::shrink(&mut self.bytes)
    }

    /// Sets the flag in the header. Only `clear` resets it. A flagged listpack must have at most 255 elements.
    #[inline]
    pub(crate) fn set_flag(&mut self) {
        self.set_flagged_count(self.as_ref().header_count());
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    #[inline]
    pub fn as_ref(&self) -> ForwardListpackRef<'_> {
        ForwardListpackRef { bytes: &self.bytes }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    #[cfg(test)]
    pub(crate) fn clear(&mut self) {
        self.bytes.truncate(HEADER);
        self.bytes[..HEADER].copy_from_slice(&EMPTY);
    }

    /// Appends a string, encoded as an integer if possible.
    #[inline]
    pub fn push(&mut self, string: &[u8]) {
        self.push_elem(Elem::parse(string));
    }

    #[inline(always)]
    pub(crate) fn push_elem(&mut self, elem: Elem<'_>) {
        element::encode(&mut self.bytes, elem);
        self.add_to_count(1);
    }

    #[inline(always)]
    pub(crate) fn push_pair(&mut self, [first, second]: [Elem<'_>; 2]) {
        element::encode(&mut self.bytes, first);
        element::encode(&mut self.bytes, second);
        self.add_to_count(2);
    }

    /// Appends the two elements of `source` that start at `from` and end at `to`, without decoding them.
    #[inline]
    pub(crate) fn copy_pair(&mut self, source: ForwardListpackRef<'_>, from: Pos, to: Pos) {
        self.bytes.extend_from_slice(&source.bytes[from.offset()..to.offset()]);
        self.add_to_count(2);
    }

    /// Inserts an element before position `at`, which may be the end.
    pub fn insert(&mut self, at: Pos, string: &[u8]) {
        self.insert_elem(at, Elem::parse(string));
    }

    pub(crate) fn insert_elem(&mut self, at: Pos, elem: Elem<'_>) {
        self.write(at.offset(), 0, elem);
        self.add_to_count(1);
    }

    /// Inserts two elements (a field and value, or a member and score) before `at`, shifting the rest only once.
    pub(crate) fn insert_pair(&mut self, at: Pos, pair: [Elem<'_>; 2]) {
        let lens = pair.map(element::encoded_len);
        let offset = at.offset();
        make_room(&mut self.bytes, offset, 0, lens[0] + lens[1]);
        fill(&mut self.bytes[offset..], pair[0]);
        fill(&mut self.bytes[offset + lens[0]..], pair[1]);
        self.add_to_count(2);
    }

    /// Inserts each of `elems` at the front in turn, shifting the existing elements only once.
    pub(crate) fn prepend_each<'e>(&mut self, elems: impl ExactSizeIterator<Item = Elem<'e>> + Clone) {
        let bytes = elems.clone().map(element::encoded_len).sum();
        make_room(&mut self.bytes, HEADER, 0, bytes);
        self.add_to_count(elems.len());
        let mut at = HEADER + bytes;
        for elem in elems {
            at -= element::encoded_len(elem);
            fill(&mut self.bytes[at..], elem);
        }
    }

    /// Replaces the element at `at`.
    pub fn replace(&mut self, at: Pos, string: &[u8]) {
        self.replace_elem(at, Elem::parse(string));
    }

    pub(crate) fn replace_elem(&mut self, at: Pos, elem: Elem<'_>) {
        let old = element::skip(&self.bytes[at.offset()..]);
        self.write(at.offset(), old, elem);
    }

    /// Removes up to `elements` elements, starting at `at`.
    pub fn remove(&mut self, at: Pos, elements: usize) {
        let (start, mut end, mut removed) = (at.offset(), at.offset(), 0);
        while removed < elements && end < self.bytes.len() {
            end += element::skip(&self.bytes[end..]);
            removed += 1;
        }
        make_room(&mut self.bytes, start, end - start, 0);
        let stated = self.as_ref().header_count();
        let left = if stated < COUNT_UNKNOWN { stated - removed } else { self.as_ref().count_by_scan() };
        self.set_count(left);
    }

    fn write(&mut self, at: usize, old: usize, elem: Elem<'_>) {
        make_room(&mut self.bytes, at, old, element::encoded_len(elem));
        fill(&mut self.bytes[at..], elem);
    }

    #[inline]
    fn add_to_count(&mut self, more: usize) {
        self.set_count(self.as_ref().header_count() + more);
    }

    #[inline]
    fn set_count(&mut self, count: usize) {
        if self.as_ref().has_flag() {
            self.set_flagged_count(count);
        } else {
            self.set_header(count.min(COUNT_UNKNOWN) as u16);
        }
    }

    #[inline]
    fn set_flagged_count(&mut self, count: usize) {
        let count = u8::try_from(count).expect("a flagged listpack has at most 255 elements");
        self.set_header(FLAG | u16::from(count));
    }

    #[inline]
    fn set_header(&mut self, header: u16) {
        self.bytes[..HEADER].copy_from_slice(&header.to_le_bytes());
    }

    /// Returns true if `bytes` is a well-formed forward listpack.
    pub fn validate(bytes: &[u8]) -> bool {
        let Some((header, mut rest)) = bytes.split_first_chunk::<HEADER>() else { return false };
        let mut count = 0;
        while !rest.is_empty() {
            let Some((elem, len)) = element::decode(rest) else { return false };
            if element::encoded_len(elem) != len {
                return false;
            }
            rest = &rest[len..];
            count += 1;
        }
        let stated = ForwardListpackRef::new(header).header_count();
        stated == count || stated == COUNT_UNKNOWN && count > COUNT_UNKNOWN
    }
}

/// Encodes an element at the start of `dst`.
#[inline]
pub(super) fn fill(dst: &mut [u8], elem: Elem<'_>) {
    if let Some((head, string)) = element::short(elem) {
        dst[0] = head;
        return dst[1..=string.len()].copy_from_slice(string);
    }
    let mut buf: Head = [0; 9];
    let head = element::head(elem, &mut buf);
    dst[..head].copy_from_slice(&buf[..head]);
    if let Elem::Str(string) = elem {
        let mut at = head;
        for piece in copy::pieces(string, dst[head..].as_ptr()) {
            dst[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
    }
}

/// A borrowed view of a `ForwardListpack`.
#[derive(Clone, Copy, Debug)]
pub struct ForwardListpackRef<'a> {
    bytes: &'a [u8],
}

impl<'a> ForwardListpackRef<'a> {
    /// Wraps bytes that came from `ForwardListpack::into_bytes` or passed `ForwardListpack::validate`.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> ForwardListpackRef<'a> {
        ForwardListpackRef { bytes }
    }

    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the total size in bytes, including the header.
    #[inline]
    pub(crate) fn byte_len(self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded elements without the header.
    #[inline]
    pub(crate) fn run(self) -> &'a [u8] {
        &self.bytes[HEADER..]
    }

    /// Returns the number of elements.
    #[inline(always)]
    pub fn len(self) -> usize {
        let stated = self.header_count();
        if stated < COUNT_UNKNOWN { stated } else { self.count_by_scan() }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.bytes.len() <= HEADER
    }

    /// Returns true if `ForwardListpack::set_flag` has been called.
    #[inline]
    pub(crate) fn has_flag(self) -> bool {
        self.header() >= FLAG
    }

    #[inline]
    fn header(self) -> u16 {
        u16::from_le_bytes([self.bytes[0], self.bytes[1]])
    }

    #[inline]
    fn header_count(self) -> usize {
        usize::from(if self.has_flag() { self.header() - FLAG } else { self.header() })
    }

    #[cold]
    fn count_by_scan(self) -> usize {
        self.index_of(self.end())
    }

    /// Iterates over the elements and their positions.
    #[inline]
    pub fn iter(self) -> Iter<'a> {
        Iter { bytes: self.bytes, at: HEADER }
    }

    /// Iterates over the elements starting at `at`.
    #[inline]
    pub(crate) fn iter_from(self, at: Pos) -> Iter<'a> {
        Iter { bytes: self.bytes, at: at.offset() }
    }

    /// Returns the position of the first element.
    #[inline]
    pub(crate) fn first(self) -> Option<Pos> {
        self.checked(HEADER)
    }

    /// Returns the position after the last element, where an insert appends.
    #[inline]
    pub fn end(self) -> Pos {
        Pos::at(self.bytes.len())
    }

    #[inline]
    fn checked(self, at: usize) -> Option<Pos> {
        (at < self.bytes.len()).then_some(Pos::at(at))
    }

    #[inline]
    pub fn get(self, at: Pos) -> Elem<'a> {
        element::decode(&self.bytes[at.offset()..]).expect("a position refers to a valid element").0
    }

    /// Returns the position of the element after `at`.
    #[inline]
    pub(crate) fn next(self, at: Pos) -> Option<Pos> {
        let at = at.offset();
        self.checked(at + element::skip(&self.bytes[at..]))
    }

    /// Returns the position of the element at `index`.
    pub fn nth(self, index: usize) -> Option<Pos> {
        self.nth_from(Pos::at(HEADER), index)
    }

    /// Returns the position reached by skipping `elements` elements from `at`.
    #[inline(always)]
    pub(crate) fn nth_from(self, at: Pos, elements: usize) -> Option<Pos> {
        self.checked(element::after(self.bytes, at.offset(), elements))
    }

    /// Returns the index of the element at position `at`.
    pub(crate) fn index_of(self, at: Pos) -> usize {
        let (mut offset, mut number) = (HEADER, 0);
        while offset < at.offset() {
            offset += element::skip(&self.bytes[offset..]);
            number += 1;
        }
        number
    }

    /// Returns the positions of all elements.
    pub(crate) fn positions(self) -> Vec<Pos> {
        let mut positions = Vec::with_capacity(self.len());
        let mut next = self.first();
        while let Some(at) = next {
            positions.push(at);
            next = self.next(at);
        }
        positions
    }

    /// Returns the number of leading element pairs that satisfy `predicate`.
    #[inline]
    pub(crate) fn count_pairs_while(self, mut predicate: impl FnMut(Elem<'a>, Elem<'a>) -> bool) -> usize {
        let (mut elements, mut count) = (self.iter(), 0);
        while let (Some((_, first)), Some((_, second))) = (elements.next(), elements.next())
            && predicate(first, second)
        {
            count += 1;
        }
        count
    }

    /// Returns the position of the first element equal to `string`, checking every `step`-th element.
    #[inline]
    pub fn find(self, string: &[u8], step: usize) -> Option<Pos> {
        self.find_from(Pos::at(HEADER), string, step)
    }

    /// Like `find`, but starts at `start`.
    #[inline]
    pub(crate) fn find_from(self, start: Pos, string: &[u8], step: usize) -> Option<Pos> {
        element::find(self.bytes, start.offset(), string, step).map(Pos::at)
    }

    /// Returns the position of the first group of three elements, from `start`, that `is_wanted` accepts. `is_wanted`
    /// receives the positions of the group's first and last element.
    #[inline(always)]
    pub(crate) fn find_triple(self, start: Pos, mut is_wanted: impl FnMut(Pos, Pos) -> bool) -> Option<Pos> {
        element::find_triple(self.bytes, start.offset(), |first, last| is_wanted(Pos::at(first), Pos::at(last)))
            .map(Pos::at)
    }

    /// Iterates over the positions of all elements equal to `string`.
    pub(crate) fn find_all(self, string: &[u8]) -> impl Iterator<Item = Pos> {
        let first = self.find(string, 1);
        std::iter::successors(first, move |at| self.find_from(self.next(*at)?, string, 1))
    }
}

/// An iterator over the elements of a `ForwardListpack` and their positions.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Pos, Elem<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<(Pos, Elem<'a>)> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let (elem, len) = element::decode(&self.bytes[self.at..]).expect("a listpack contains only valid elements");
        let pos = Pos::at(self.at);
        self.at += len;
        Some((pos, elem))
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    fn random_string(rng: &mut Rng) -> Vec<u8> {
        match rng.below(4) {
            0 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into_bytes(),
            1 => rng.below(20).to_string().into_bytes(),
            2 => vec![b'a' + rng.below(3) as u8; rng.index(4)],
            _ => vec![b'x'; [0, 5, 63, 64, 100, 4095, 4096][rng.index(7)]],
        }
    }

    fn strings(pack: ForwardListpackRef<'_>) -> Vec<Vec<u8>> {
        pack.iter().map(|(_, elem)| elem.to_vec()).collect()
    }

    fn check(pack: &ForwardListpack, model: &[Vec<u8>]) {
        let view = pack.as_ref();
        assert!(ForwardListpack::validate(view.bytes()));
        assert_eq!(strings(view), model);
        assert_eq!((pack.len(), pack.is_empty(), view.byte_len()), (model.len(), model.is_empty(), view.bytes().len()));
        let mut at = view.first();
        for (i, string) in model.iter().enumerate() {
            let pos = at.unwrap();
            assert_eq!((view.nth(i), view.get(pos).to_vec()), (Some(pos), string.clone()));
            at = view.next(pos);
        }
        let positions = view.positions();
        assert!(positions.iter().map(|at| view.get(*at).to_vec()).eq(model.iter().cloned()));
        for string in model.iter().take(3) {
            let alike = (0..model.len()).filter(|i| model[*i] == *string);
            assert!(view.find_all(string).map(|at| view.index_of(at)).eq(alike));
        }
        let ascending = model.as_chunks::<2>().0.iter().take_while(|pair| pair[0] <= pair[1]).count();
        assert_eq!(view.count_pairs_while(|first, second| first.to_vec() <= second.to_vec()), ascending);
        assert_eq!((at, view.nth(model.len())), (None, None));
    }

    #[test]
    #[ignore = "slow"]
    fn forward_listpack_matches_vector_model() {
        let mut rng = Rng::new(1);
        for _ in 0..30 {
            let mut pack = ForwardListpack::new();
            let mut model: Vec<Vec<u8>> = Vec::new();
            for _ in 0..200 {
                let string = random_string(&mut rng);
                let i = rng.index(model.len() + 1);
                let pos = pack.as_ref().nth(i).unwrap_or(pack.as_ref().end());
                match rng.below(8) {
                    0 | 1 => {
                        pack.push(&string);
                        model.push(string);
                    }
                    2 | 3 => {
                        pack.insert(pos, &string);
                        model.insert(i, string);
                    }
                    4 => {
                        let other = random_string(&mut rng);
                        pack.insert_pair(pos, [Elem::parse(&string), Elem::parse(&other)]);
                        model.splice(i..i, [string, other]);
                    }
                    5 | 6 if i < model.len() => {
                        pack.replace(pos, &string);
                        model[i] = string;
                    }
                    7 => {
                        let n = rng.index(4);
                        pack.remove(pos, n);
                        model.drain(i..(i + n).min(model.len()));
                    }
                    _ => {}
                }
                check(&pack, &model);
            }
            let copy = ForwardListpack::from_bytes(pack.clone().into_bytes());
            assert_eq!(strings(copy.as_ref()), model);
            pack.clear();
            check(&pack, &[]);
        }
    }

    #[test]
    fn find_checks_only_every_nth_element() {
        let mut pack = ForwardListpack::new();
        for string in ["7", "b", "b", "7", "9223372036854775807", "b"] {
            pack.push(string.as_bytes());
        }
        let view = pack.as_ref();
        let find =
            |string: &str, step| view.find(string.as_bytes(), step).map(|p| view.iter().position(|(q, _)| q == p));
        assert_eq!(find("7", 1), Some(Some(0)));
        assert_eq!(find("b", 1), Some(Some(1)));
        assert_eq!(find("b", 2), Some(Some(2)));
        assert_eq!(find("9223372036854775807", 2), Some(Some(4)));
        assert_eq!(find("b", 4), None);
        assert_eq!(find("07", 1), None);
        assert_eq!(find("9223372036854775806", 1), None);
        assert_eq!(find("", 1), None);
    }

    #[test]
    fn header_holds_a_large_count_or_a_flagged_small_count() {
        for (has_flag, len) in [(false, 65_000), (true, 255)] {
            let mut pack = ForwardListpack::new();
            pack.push(b"first");
            if has_flag {
                pack.set_flag();
            }
            (1..len).for_each(|_| pack.push(b"x"));
            pack.remove(pack.as_ref().first().unwrap(), 1);
            assert_eq!(pack.as_ref().header_count(), len - 1);
            assert_eq!(pack.as_ref().has_flag(), has_flag);
            assert!(ForwardListpack::validate(pack.as_ref().bytes()));
        }
    }

    #[test]
    fn len_is_correct_when_the_count_field_saturates() {
        let mut pack = ForwardListpack::new();
        for i in 0..COUNT_UNKNOWN + 2 {
            pack.push_elem(Elem::Int(i as i64 % 100));
        }
        assert_eq!(pack.len(), COUNT_UNKNOWN + 2);
        assert!(ForwardListpack::validate(pack.as_ref().bytes()));
        pack.remove(pack.as_ref().nth(5).unwrap(), 3);
        assert_eq!(pack.len(), COUNT_UNKNOWN - 1);
        pack.push(b"x");
        assert_eq!(pack.len(), COUNT_UNKNOWN);
        assert!(ForwardListpack::validate(pack.as_ref().bytes()));
    }

    #[test]
    fn validate_rejects_malformed_bytes_and_accepts_only_traversable_ones() {
        for bytes in
            [&b""[..], b"\0", b"\x01\0", b"\0\0\0", b"\x01\0\x85ab", b"\x01\0\xf0\xff\xff\xff\xff", b"\x01\0\xff"]
        {
            assert!(!ForwardListpack::validate(bytes), "{}", bytes.escape_ascii());
        }
        let mut rng = Rng::new(2);
        let mut pack = ForwardListpack::new();
        (0..12).for_each(|_| pack.push(&random_string(&mut rng)));
        let good = pack.into_bytes();
        for _ in 0..20_000 {
            let mut bytes = good.clone();
            let at = rng.index(bytes.len().min(60));
            bytes[at] = rng.next_u64() as u8;
            if rng.below(4) == 0 {
                bytes.truncate(rng.index(bytes.len()));
            }
            if ForwardListpack::validate(&bytes) {
                let view = ForwardListpackRef::new(&bytes);
                assert_eq!(view.iter().count(), view.len());
                view.find(b"no such text", 2);
            }
        }
    }
}
