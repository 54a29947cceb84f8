//! The packed encoding: a JSON value as one contiguous byte string.
//!
//! ```text
//! 00..=7f          the integers 0 to 127
//! 80..=df, bytes   a string of up to 95 bytes
//! e0, e1, e2       null, false, true
//! e3, 8 bytes      a float
//! e4, 8 bytes      an integer above i64::MAX
//! e5, u16, bytes   a longer string
//! e6, u64, bytes   a string of more than 65,535 bytes
//! e7, u8, u16      an array: the number of items and their total size, followed by the items
//! e8, u8, u16      an object, likewise. Its items are alternating names and values
//! f1..=f8, bytes   a signed integer of 1 to 8 bytes
//! ```
//!
//! Invariants: numbers are little-endian. A packed container has at most `MAX_ITEMS` items and `MAX_SIZE` bytes; only a
//! string can be larger. Strings are valid UTF-8 and floats are finite. The encoding never leaves the process, so the
//! functions here do not validate it.

use std::ops::Range;

use super::number::Number;

/// The largest size of a packed container, and therefore the most bytes that an update moves within one.
pub(super) const MAX_SIZE: usize = 2048;
/// The most items in a packed container, and therefore the most that a lookup skips.
pub(super) const MAX_ITEMS: usize = 128;
pub(super) const HEADER_SIZE: usize = 4;

const SHORT_STRING: u8 = 0x80;
pub(super) const NULL: u8 = 0xe0;
pub(super) const FALSE: u8 = 0xe1;
pub(super) const TRUE: u8 = 0xe2;
const FLOAT: u8 = 0xe3;
const UNSIGNED: u8 = 0xe4;
const MEDIUM_STRING: u8 = 0xe5;
const LONG_STRING: u8 = 0xe6;
const ARRAY: u8 = 0xe7;
const OBJECT: u8 = 0xe8;
/// No packed value starts with this byte.
pub(super) const UNUSED_TAG: u8 = 0xe9;
const SIGNED: u8 = 0xf0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ContainerKind {
    Array,
    Object,
}

fn read_u16(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

/// Returns the 8 bytes after the tag.
fn read_u64(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes[1..].first_chunk().expect("the tag announces 8 bytes"))
}

/// Returns the size of the value at the start of `bytes`.
#[inline(always)]
pub(super) fn size(bytes: &[u8]) -> usize {
    match bytes[0] {
        tag @ SHORT_STRING..NULL => 1 + usize::from(tag - SHORT_STRING),
        ..SHORT_STRING | NULL | FALSE | TRUE => 1,
        FLOAT | UNSIGNED => 9,
        MEDIUM_STRING => 3 + read_u16(bytes, 1),
        LONG_STRING => 9 + read_u64(bytes) as usize,
        ARRAY | OBJECT => HEADER_SIZE + read_u16(bytes, 2),
        tag => 1 + usize::from(tag - SIGNED),
    }
}

/// Returns the total size of the first `count` values in `items`.
#[inline]
pub(super) fn skip(items: &[u8], count: usize) -> usize {
    (0..count).fold(0, |at, _| at + size(&items[at..]))
}

/// Returns the position of value number `index` in `items`.
#[inline]
pub(super) fn item_range(items: &[u8], index: usize) -> Range<usize> {
    let start = skip(items, index);
    start..start + size(&items[start..])
}

#[inline]
pub(super) fn as_string(value: &[u8]) -> Option<&[u8]> {
    match value[0] {
        SHORT_STRING..NULL => Some(&value[1..]),
        MEDIUM_STRING => Some(&value[3..]),
        LONG_STRING => Some(&value[9..]),
        _ => None,
    }
}

#[inline]
pub(super) fn as_number(value: &[u8]) -> Option<Number> {
    match value[0] {
        tag @ ..SHORT_STRING => Some(Number::Signed(tag.into())),
        FLOAT => Some(Number::Float(f64::from_bits(read_u64(value)))),
        UNSIGNED => Some(Number::Unsigned(read_u64(value))),
        SIGNED.. => {
            // The bytes enter from the top, so that the arithmetic shift extends the sign.
            let shifted = value[1..].iter().fold(0u64, |bits, &byte| bits >> 8 | u64::from(byte) << 56);
            Some(Number::Signed(shifted as i64 >> (8 * (9 - value.len()))))
        }
        _ => None,
    }
}

#[inline]
pub(super) fn container_kind(value: &[u8]) -> Option<ContainerKind> {
    match value[0] {
        ARRAY => Some(ContainerKind::Array),
        OBJECT => Some(ContainerKind::Object),
        _ => None,
    }
}

pub(super) fn item_count(container: &[u8]) -> usize {
    container[1].into()
}

/// Returns the item index and the value of the member `name`, given the items of an object.
#[inline]
pub(super) fn find_member<'a>(mut items: &'a [u8], name: &[u8]) -> Option<(usize, &'a [u8])> {
    let mut index = 1;
    while !items.is_empty() {
        let (candidate, rest) = items.split_at(size(items));
        let (value, rest) = rest.split_at(size(rest));
        if candidate.len() > name.len()
            && (name.is_empty() || candidate.last() == name.last())
            && as_string(candidate) == Some(name)
        {
            return Some((index, value));
        }
        (items, index) = (rest, index + 2);
    }
    None
}

pub(super) fn header(kind: ContainerKind, count: usize, items_size: usize) -> [u8; HEADER_SIZE] {
    debug_assert!(count <= MAX_ITEMS && HEADER_SIZE + items_size <= MAX_SIZE);
    let [low, high] = (items_size as u16).to_le_bytes();
    [if kind == ContainerKind::Array { ARRAY } else { OBJECT }, count as u8, low, high]
}

#[inline]
pub(super) fn push_number(out: &mut Vec<u8>, number: Number) {
    let (tag, bits, len) = match number {
        Number::Signed(small @ 0..0x80) => return out.push(small as u8),
        Number::Signed(value) => {
            let len = (64 - (value ^ (value >> 63)).leading_zeros()) / 8 + 1;
            (SIGNED + len as u8, value as u64, len as usize)
        }
        Number::Unsigned(value) => (UNSIGNED, value, 8),
        Number::Float(value) => (FLOAT, value.to_bits(), 8),
    };
    out.push(tag);
    out.extend_from_slice(&bits.to_le_bytes());
    out.truncate(out.len() - (8 - len));
}

#[inline]
fn push_string_header(out: &mut Vec<u8>, len: usize) {
    if len < usize::from(NULL - SHORT_STRING) {
        out.push(SHORT_STRING + len as u8);
    } else if let Ok(len) = u16::try_from(len) {
        out.push(MEDIUM_STRING);
        out.extend_from_slice(&len.to_le_bytes());
    } else {
        out.push(LONG_STRING);
        out.extend_from_slice(&(len as u64).to_le_bytes());
    }
}

#[inline]
pub(super) fn push_string(out: &mut Vec<u8>, string: &[u8]) {
    push_string_header(out, string.len());
    out.extend_from_slice(string);
}

/// Appends to the packed string `value` and returns the string's new length.
pub(super) fn append_to_string(value: &mut Vec<u8>, suffix: &[u8]) -> usize {
    let old_len = as_string(value).expect("the caller checked the type").len();
    let mut header = Vec::new();
    push_string_header(&mut header, old_len + suffix.len());
    value.splice(..value.len() - old_len, header);
    value.extend_from_slice(suffix);
    old_len + suffix.len()
}

/// Replaces `range` with `new`, without reserving spare capacity.
#[inline]
pub(super) fn replace_range(bytes: &mut Vec<u8>, range: Range<usize>, new: &[u8]) {
    let (old_len, new_end) = (bytes.len(), range.start + new.len());
    if new_end > range.end {
        bytes.reserve_exact(new_end - range.end);
        bytes.resize(old_len + new_end - range.end, 0);
    }
    if new_end != range.end {
        bytes.copy_within(range.end..old_len, new_end);
        bytes.truncate(old_len + new_end - range.end);
    }
    bytes[range.start..new_end].copy_from_slice(new);
}

/// Replaces the value at `location` below the container at offset `at`, and corrects the sizes of the containers around
/// it. Returns the change in size, or `None` without a change if the result would exceed `MAX_SIZE`.
pub(super) fn replace_nested(bytes: &mut Vec<u8>, at: usize, location: &[u32], new: &[u8]) -> Option<isize> {
    let Some((&index, rest)) = location.split_first() else {
        let old_size = size(&bytes[at..]);
        if bytes.len() - old_size + new.len() > MAX_SIZE {
            return None;
        }
        replace_range(bytes, at..at + old_size, new);
        return Some(new.len() as isize - old_size as isize);
    };
    let child = at + HEADER_SIZE + skip(&bytes[at + HEADER_SIZE..], index as usize);
    let change = replace_nested(bytes, child, rest, new)?;
    let items_size = read_u16(bytes, at + 2).wrapping_add_signed(change) as u16;
    bytes[at + 2..at + HEADER_SIZE].copy_from_slice(&items_size.to_le_bytes());
    Some(change)
}
