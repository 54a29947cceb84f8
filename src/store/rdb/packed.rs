//! Parsers for listpacks, ziplists and zipmaps, which pack a small collection into one string.
//!
//! Each parser passes the elements to a callback and rejects malformed input. Listpack parsing is delegated to
//! `ds::listpack`.
//!
//! Invariants: the whole input is validated, including redundant fields such as back lengths, because any inconsistency
//! indicates corruption.
//!
//! Counterpart in C Redis: `listpack.c` and `ziplist.c` with their integrity checks.
//!
//! ```text
//! ziplist    u32 bytes  u32 offset of the last element  u16 count  element... FF
//!   element  length of the previous element: 1 byte, or FE u32; then
//!            00nnnnnn, 01nnnnnn n, 80 u32      n bytes; these lengths are big endian
//!            C0 i16, D0 i32, E0 i64, F0 i24, FE i8        integer
//!            F1 to FD                          integer 0 to 12
//!
//! zipmap     u8 fields  (length field length u8 free  value  free bytes)... FF
//!   length   1 byte below 254, or FE u32
//! ```
//!
//! A count of 65535 means that there are at least that many elements.

use crate::ds::element::Elem;
use crate::ds::listpack::Listpack;

const END: u8 = 0xff;
const MANY: usize = 0xffff;

pub(super) type ParseResult<T> = Result<T, &'static str>;

/// Validates a listpack and passes each element to `each`.
pub(super) fn listpack<'a>(bytes: &'a [u8], each: impl FnMut(Elem<'a>)) -> ParseResult<()> {
    Listpack::check_each(bytes, each)
}

/// Validates a ziplist and passes each element to `each`.
pub(super) fn ziplist<'a>(bytes: &'a [u8], mut each: impl FnMut(Elem<'a>)) -> ParseResult<()> {
    let [a, b, c, d, e, f, g, h, i, j, elements @ .., END] = bytes else {
        return Err("the ziplist header or end marker is missing");
    };
    if u32::from_le_bytes([*a, *b, *c, *d]) as usize != bytes.len() {
        return Err("the ziplist size does not match its header");
    }
    const HEADER: usize = 10;
    let mut rest = elements;
    let (mut count, mut len_before, mut last) = (0, 0, HEADER);
    while !rest.is_empty() {
        last = HEADER + elements.len() - rest.len();
        let before = rest;
        if ziplist_back_length(&mut rest) != Some(len_before) {
            return Err("a ziplist element has a wrong previous-entry length");
        }
        let element = ziplist_element(&mut rest).ok_or("a ziplist element is damaged")?;
        len_before = before.len() - rest.len();
        each(element);
        count += 1;
    }
    if u32::from_le_bytes([*e, *f, *g, *h]) as usize != last {
        return Err("the ziplist tail offset is wrong");
    }
    check_count(u16::from_le_bytes([*i, *j]), count)
}

/// Validates a zipmap (the hash encoding of Redis 2.4 and earlier) and passes fields and values alternately to `each`.
pub(super) fn zipmap<'a>(bytes: &'a [u8], mut each: impl FnMut(Elem<'a>)) -> ParseResult<()> {
    let [stated, elements @ .., END] = bytes else {
        return Err("the zipmap header or end marker is missing");
    };
    let (mut rest, mut count) = (elements, 0);
    if rest.is_empty() {
        return Err("the zipmap has no elements");
    }
    while !rest.is_empty() {
        let damaged = "a zipmap element is damaged";
        let field_len = zipmap_length(&mut rest).ok_or(damaged)?;
        each(Elem::Str(take(&mut rest, field_len).ok_or(damaged)?));
        let value_len = zipmap_length(&mut rest).ok_or(damaged)?;
        let free = take_byte(&mut rest).ok_or(damaged)?;
        each(Elem::Str(take(&mut rest, value_len).ok_or(damaged)?));
        take(&mut rest, usize::from(free)).ok_or(damaged)?;
        count += 1;
    }
    const MANY_FIELDS: u8 = 254;
    if *stated >= MANY_FIELDS || usize::from(*stated) == count {
        Ok(())
    } else {
        Err("the zipmap element count does not match the header")
    }
}

fn zipmap_length(rest: &mut &[u8]) -> Option<usize> {
    match take_byte(rest)? {
        // The five-byte encoding is invalid for a length that fits in one byte.
        254 => Some(u32::from_le_bytes(take_u32(rest)?) as usize).filter(|&len| len >= 254),
        END => None,
        short => Some(usize::from(short)),
    }
}

fn check_count(stated: u16, count: usize) -> ParseResult<()> {
    let stated = usize::from(stated);
    if stated == count || stated == MANY && count >= MANY {
        Ok(())
    } else {
        Err("the element count does not match the header")
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(taken)
}

fn take_byte(rest: &mut &[u8]) -> Option<u8> {
    take(rest, 1).map(|bytes| bytes[0])
}

/// Reads a little-endian signed integer of `len` bytes.
fn take_int<'a>(rest: &mut &[u8], len: usize) -> Option<Elem<'a>> {
    let bytes = take(rest, len)?;
    let negative = bytes.last()? & 0x80 != 0;
    let mut whole = if negative { [0xff; 8] } else { [0; 8] };
    whole[..len].copy_from_slice(bytes);
    Some(Elem::Int(i64::from_le_bytes(whole)))
}

fn take_u32(rest: &mut &[u8]) -> Option<[u8; 4]> {
    take(rest, 4)?.try_into().ok()
}

fn ziplist_back_length(rest: &mut &[u8]) -> Option<usize> {
    match take_byte(rest)? {
        0xfe => Some(u32::from_le_bytes(take_u32(rest)?) as usize),
        END => None,
        short => Some(usize::from(short)),
    }
}

fn ziplist_element<'a>(rest: &mut &'a [u8]) -> Option<Elem<'a>> {
    let head = take_byte(rest)?;
    let len = match head {
        0x00..=0x3f => usize::from(head),
        0x40..=0x7f => usize::from(u16::from_be_bytes([head & 0x3f, take_byte(rest)?])),
        0x80..=0xbf => u32::from_be_bytes(take_u32(rest)?) as usize,
        0xc0 => return take_int(rest, 2),
        0xd0 => return take_int(rest, 4),
        0xe0 => return take_int(rest, 8),
        0xf0 => return take_int(rest, 3),
        0xfe => return take_int(rest, 1),
        0xf1..=0xfd => return Some(Elem::Int(i64::from(head - 0xf1))),
        _ => return None,
    };
    take(rest, len).map(Elem::Str)
}

#[cfg(test)]
mod tests;
