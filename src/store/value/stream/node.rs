//! [`Node`]: a few dozen consecutive stream entries in one byte buffer.
//!
//! A node also tracks the size of the equivalent Redis 7.0 listpack. That size determines the node boundaries, which
//! clients can observe (`~`, LIMIT, XINFO).
//!
//! The Redis listpack has a back-length after each element and two redundant numbers per entry. This format omits both,
//! which makes it a quarter smaller, and an entry can be skipped in either direction without decoding its elements:
//!
//! ```text
//! node     | n | name … name | entry | entry | entry | …
//!            └─ the fields of the first entry ─┘ (n: varint; names: elements as in ds/element.rs)
//!
//! entry    | len | kind | ms | seq | element … element | nel |
//!            │     │      │    └ sequence minus the node's, zigzag varint
//!            │     │      └ milliseconds minus the node's, varint
//!            │     └ 0: values for the node's fields; n+1: n field-value pairs; varint
//!            └ bytes up to `nel`, varint; `nel` is the same varint with its bytes reversed
//! ```
//!
//! Invariants: ids are ascending. Deleted entries take no space and are only counted. `bytes` is written only by this
//! module, so decoding it cannot fail.
//!
//! Counterpart in C Redis: the listpacks in `t_stream.c`.

use std::convert::Infallible;
use std::ops::Range;

use super::id::StreamId;
use crate::ds::arena::DefragContext;
use crate::ds::element::{self, Elem};
use crate::ds::listpack::element_len;
use crate::value::Limits;

/// The maximum size of a node in bytes, regardless of the configuration.
const MAX_NODE_BYTES: usize = 1 << 30;
/// The size of a listpack's header and terminator in bytes.
pub(super) const LISTPACK_FRAME: usize = 7;
/// The number of listpack elements that every entry has: the flags and the two parts of the id.
pub(super) const FIXED_ELEMENTS: usize = 3;
/// Flags of an entry in a listpack.
pub(super) const DELETED: i64 = 1;
pub(super) const SAME_FIELDS: i64 = 2;

#[derive(Clone, Debug)]
pub struct Node {
    /// The id of the first entry ever added to the node. Entry ids are stored as deltas from it.
    pub(super) first: StreamId,
    /// The id of the last entry ever added to the node.
    pub(super) last: StreamId,
    live: u32,
    deleted: u32,
    /// The offset of the first entry in `bytes`.
    entries_at: u32,
    /// The size in bytes of the elements in the equivalent Redis listpack. It includes deleted entries, but not the
    /// counts of live and deleted entries at the start of the listpack.
    listpack: u32,
    pub(super) bytes: Vec<u8>,
}

/// The alternating fields and values of an entry to append.
pub trait Item<'a>: ExactSizeIterator<Item = &'a [u8]> + Clone {}
impl<'a, I: ExactSizeIterator<Item = &'a [u8]> + Clone> Item<'a> for I {}

impl Node {
    /// Creates an empty node. `names` are its master fields: the field names that its entries can share. The caller
    /// then appends the first entry.
    pub(super) fn new<'a>(first: StreamId, names: impl ExactSizeIterator<Item = Elem<'a>>, capacity: usize) -> Node {
        let mut bytes = Vec::with_capacity(capacity);
        let count = names.len();
        write_varint(&mut bytes, count as u64);
        let mut listpack = int_len(count as i64) + int_len(0);
        for name in names {
            element::encode(&mut bytes, name);
            listpack += element_len(name);
        }
        let (entries_at, listpack) = (bytes.len() as u32, listpack as u32);
        Node { first, last: first, live: 0, deleted: 0, entries_at, listpack, bytes }
    }

    pub(crate) fn first(&self) -> StreamId {
        self.first
    }

    /// Returns the number of live entries.
    pub(crate) fn len(&self) -> usize {
        self.live as usize
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.capacity()
    }

    pub(super) fn reallocate(&mut self, moves: &mut DefragContext) {
        moves.reallocate_buffer(&mut self.bytes);
    }

    pub(super) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the size of the equivalent Redis 7.0 listpack in bytes.
    pub(super) fn listpack_len(&self) -> usize {
        LISTPACK_FRAME + int_len(i64::from(self.live)) + int_len(i64::from(self.deleted)) + self.listpack as usize
    }

    /// Returns true if an entry of `item_bytes` bytes must start a new node.
    pub(super) fn is_full(&self, item_bytes: usize, limits: &Limits) -> bool {
        let max_bytes = match limits.stream_node_max_bytes {
            0 => MAX_NODE_BYTES,
            bytes => bytes.min(MAX_NODE_BYTES),
        };
        let entries = self.live as usize + self.deleted as usize;
        self.listpack_len() + item_bytes >= max_bytes
            || (limits.stream_node_max_entries > 0 && entries >= limits.stream_node_max_entries)
    }

    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Returns the number and the encoded names of the master fields, which are the field names that the node's entries
    /// can share.
    pub(super) fn names(&self) -> (usize, &[u8]) {
        let (count, width) = read_varint(&self.bytes);
        (count as usize, &self.bytes[width..self.entries_at as usize])
    }

    fn has_fields<'a>(&self, item: &impl Item<'a>) -> bool {
        let (count, mut names) = self.names();
        count * 2 == item.len()
            && item.clone().step_by(2).all(|field| {
                let (name, width) = read_element(names);
                names = &names[width..];
                name.eq_bytes(field)
            })
    }

    /// Appends an entry whose fields and values total `item_bytes` bytes. `id` must be greater than all existing ids.
    pub(super) fn append<'a>(&mut self, id: StreamId, item: impl Item<'a>, item_bytes: usize) {
        if self.has_fields(&item) {
            self.push(id, None, item.skip(1).step_by(2).map(Elem::parse), item_bytes);
        } else {
            self.push(id, Some(item.len() / 2), item.map(Elem::parse), item_bytes);
        }
    }

    /// Appends an entry. If `own` is `None`, `elements` are the values for the node's master fields. If it is
    /// `Some(n)`, they are `n` field-value pairs. `size_hint` determines the space reserved for the length prefix; an
    /// accurate hint avoids moving the entry afterwards.
    pub(super) fn push<'a>(
        &mut self,
        id: StreamId,
        own: Option<usize>,
        elements: impl Iterator<Item = Elem<'a>>,
        size_hint: usize,
    ) {
        let Ok(_) = self.push_with(id, own, size_hint, |bytes| {
            Ok::<_, Infallible>(elements.fold((0, 0), |(count, listpack), elem| {
                element::encode(bytes, elem);
                (count + 1, listpack + element_len(elem))
            }))
        });
    }

    /// Like `push`, but `write` appends the encoded elements, and returns their number and their size in a listpack.
    /// Returns the length of the entry. If `write` fails, the caller must discard the node.
    #[inline(always)]
    pub(super) fn push_with<E>(
        &mut self,
        id: StreamId,
        own: Option<usize>,
        size_hint: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(usize, usize), E>,
    ) -> Result<usize, E> {
        let start = self.bytes.len();
        let ms = id.ms.wrapping_sub(self.first.ms);
        let seq = id.seq.wrapping_sub(self.first.seq) as i64;
        write_varint(&mut self.bytes, size_hint as u64);
        let len_at = start..self.bytes.len();
        write_varint(&mut self.bytes, own.map_or(0, |n| n as u64 + 1));
        write_varint(&mut self.bytes, ms);
        write_varint(&mut self.bytes, zigzag(seq));
        let (mut count, mut listpack) = write(&mut self.bytes)?;
        count += FIXED_ELEMENTS;
        listpack += int_len(SAME_FIELDS) + int_len(ms as i64) + int_len(seq);
        if let Some(own) = own {
            listpack += int_len(own as i64);
            count += 1;
        }
        self.listpack += (listpack + int_len(count as i64)) as u32;
        let len = self.bytes.len() - len_at.end;
        self.close_entry(len_at);
        self.live += 1;
        self.last = id;
        Ok(len)
    }

    /// Writes the length of the last entry at both of its ends. `len_at` is the space reserved for the prefix.
    #[inline(always)]
    fn close_entry(&mut self, len_at: Range<usize>) {
        let len = self.bytes.len() - len_at.end;
        if len >= 0x80 || len_at.len() > 1 {
            return self.close_long_entry(len_at, len);
        }
        self.bytes[len_at.start] = len as u8;
        self.bytes.push(len as u8);
    }

    fn close_long_entry(&mut self, len_at: Range<usize>, len: usize) {
        let (encoded, width) = varint(len as u64);
        self.bytes.splice(len_at, encoded[..width].iter().copied());
        self.bytes.extend(encoded[..width].iter().rev());
    }

    /// Counts a deleted entry that was found while loading a node from a listpack. `listpack` is the entry's size in
    /// that listpack, in bytes.
    pub(super) fn record_deleted(&mut self, id: StreamId, listpack: usize) {
        self.listpack += listpack as u32;
        self.deleted += 1;
        self.last = id;
    }

    /// Returns the start offset of the first entry and the end offset of the last.
    pub(super) fn span(&self) -> (usize, usize) {
        (self.entries_at as usize, self.bytes.len())
    }

    #[inline(always)]
    pub(super) fn head(&self, at: usize) -> Head {
        let (len, width) = read_varint(&self.bytes[at..]);
        let mut from = at + width;
        let mut take = || {
            let (value, width) = read_varint(&self.bytes[from..]);
            from += width;
            value
        };
        let (kind, ms, seq) = (take(), take(), take());
        let id =
            StreamId { ms: self.first.ms.wrapping_add(ms), seq: self.first.seq.wrapping_add(unzigzag(seq) as u64) };
        let elements_end = at + width + len as usize;
        Head { id, own: (kind as usize).checked_sub(1), elements: from, elements_end, end: elements_end + width }
    }

    /// Returns the entry at offset `at` and the offset of the next one.
    #[inline]
    pub(super) fn entry(&self, at: usize) -> (Entry<'_>, usize) {
        let head = self.head(at);
        let elements = &self.bytes[head.elements..head.elements_end];
        let (fields, names) = match head.own {
            Some(own) => (own, None),
            None => {
                let (count, names) = self.names();
                (count, Some(names))
            }
        };
        (Entry { id: head.id, fields, names, elements }, head.end)
    }

    /// Returns the start offset of the entry that ends at `end`.
    pub(super) fn before(&self, end: usize) -> usize {
        let (len, width) = read_varint_back(&self.bytes[..end]);
        end - 2 * width - len as usize
    }

    /// Returns the offset of the first entry whose id is at least `id`, or the end offset if there is none.
    pub(super) fn seek(&self, id: StreamId) -> usize {
        let (mut at, end) = self.span();
        if id <= self.first || at == end {
            return at;
        }
        // The entry with the id `self.first` may have been deleted.
        let oldest = self.head(at).id;
        if id <= oldest {
            return at;
        }
        // Search from the end whose id is nearer. Readers usually ask for the newest entries.
        let [first, wanted, last] = [oldest, id, self.last].map(|id| u128::from(id.ms) << 64 | u128::from(id.seq));
        if last.saturating_sub(wanted) < wanted - first {
            let mut found = end;
            while found > at
                && let earlier = self.before(found)
                && self.head(earlier).id >= id
            {
                found = earlier;
            }
            return found;
        }
        while at < end {
            let head = self.head(at);
            if head.id >= id {
                break;
            }
            at = head.end;
        }
        at
    }

    /// Returns the offset of the entry with this id.
    pub(super) fn find(&self, id: StreamId) -> Option<usize> {
        let at = self.seek(id);
        (at < self.bytes.len() && self.head(at).id == id).then_some(at)
    }

    /// Removes the byte range `from..to` and counts `count` entries as deleted.
    fn cut(&mut self, from: usize, to: usize, count: u32) {
        self.bytes.drain(from..to);
        self.live -= count;
        self.deleted += count;
        if self.bytes.capacity() > 2 * self.bytes.len() + 512 {
            self.bytes.shrink_to(self.bytes.len() + 256);
        }
    }

    /// Removes the entries with the given ascending ids. Returns the last id that was actually removed.
    pub(super) fn remove_all(&mut self, ids: &[StreamId]) -> Option<StreamId> {
        let mut ids = ids.iter().copied().peekable();
        let mut at = self.seek(*ids.peek()?);
        let (mut kept_to, mut count, mut last) = (at, 0, None);
        while at < self.bytes.len() && ids.peek().is_some() {
            let head = self.head(at);
            while ids.next_if(|id| *id < head.id).is_some() {}
            if ids.next_if_eq(&head.id).is_some() {
                last = Some(head.id);
                count += 1;
            } else {
                self.bytes.copy_within(at..head.end, kept_to);
                kept_to += head.end - at;
            }
            at = head.end;
        }
        if count > 0 {
            self.cut(kept_to, at, count);
        }
        last
    }

    /// Removes entries from the front while `should_remove` returns true for their id. Returns the number removed.
    pub(super) fn trim(&mut self, mut should_remove: impl FnMut(StreamId) -> bool) -> u32 {
        let (start, end) = self.span();
        let (mut at, mut count) = (start, 0);
        while at < end {
            let head = self.head(at);
            if !should_remove(head.id) {
                break;
            }
            at = head.end;
            count += 1;
        }
        if count > 0 {
            self.cut(start, at, count);
        }
        count
    }
}

pub(super) struct Head {
    pub id: StreamId,
    /// The number of fields stored in the entry, or `None` if it shares the node's field names (the master fields).
    pub own: Option<usize>,
    pub elements: usize,
    pub elements_end: usize,
    pub end: usize,
}

/// A borrowed view of a stream entry.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub id: StreamId,
    /// The number of fields.
    pub(crate) fields: usize,
    /// The node's master field names, or `None` if the entry stores its own names with the values.
    names: Option<&'a [u8]>,
    elements: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the encoded elements: only values, or alternating fields and values.
    pub(super) fn encoded(&self) -> &'a [u8] {
        self.elements
    }

    /// Iterates over the field-value pairs.
    pub fn pairs(&self) -> impl Iterator<Item = (Elem<'a>, Elem<'a>)> {
        let (mut names, mut elements) = (self.names.map(Elements), Elements(self.elements));
        std::iter::from_fn(move || {
            let name = match &mut names {
                Some(names) => names.next(),
                None => elements.next(),
            };
            Some((name?, elements.next()?))
        })
    }
}

/// An iterator over a run of encoded elements.
#[derive(Clone)]
struct Elements<'a>(&'a [u8]);

impl<'a> Iterator for Elements<'a> {
    type Item = Elem<'a>;

    #[inline]
    fn next(&mut self) -> Option<Elem<'a>> {
        if self.0.is_empty() {
            return None;
        }
        let (elem, width) = read_element(self.0);
        self.0 = &self.0[width..];
        Some(elem)
    }
}

#[inline]
fn read_element(bytes: &[u8]) -> (Elem<'_>, usize) {
    element::decode(bytes).expect("a stream node contains only valid elements")
}

/// Returns the size of an integer in a listpack, in bytes.
#[inline(always)]
pub(super) fn int_len(value: i64) -> usize {
    element_len(Elem::Int(value))
}

#[inline]
fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

#[inline(always)]
fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Encodes a LEB128 varint. Returns the buffer and the number of bytes used.
fn varint(mut value: u64) -> ([u8; 10], usize) {
    let (mut buf, mut width) = ([0; 10], 0);
    loop {
        buf[width] = value as u8 & 0x7f;
        value >>= 7;
        if value == 0 {
            return (buf, width + 1);
        }
        buf[width] |= 0x80;
        width += 1;
    }
}

/// Decodes the varint at the start of `bytes`. Returns its value and length.
#[inline]
fn read_varint(bytes: &[u8]) -> (u64, usize) {
    let first = bytes[0];
    if first < 0x80 {
        return (u64::from(first), 1);
    }
    let (mut value, mut width) = (0, 0);
    loop {
        let byte = bytes[width];
        value |= u64::from(byte & 0x7f) << (7 * width);
        width += 1;
        if byte < 0x80 {
            return (value, width);
        }
    }
}

/// Decodes the byte-reversed varint at the end of `bytes`. Returns its value and length.
#[inline]
fn read_varint_back(bytes: &[u8]) -> (u64, usize) {
    let (mut value, mut width) = (0, 0);
    for byte in bytes.iter().rev() {
        value |= u64::from(byte & 0x7f) << (7 * width);
        width += 1;
        if *byte < 0x80 {
            break;
        }
    }
    (value, width)
}
