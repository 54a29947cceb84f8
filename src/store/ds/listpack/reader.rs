//! [`Reader`]: a validating parser for untrusted listpack bytes.
//!
//! The reader yields the elements one at a time or converts them to a `ForwardListpack`, and reports the reason for any
//! error.
//!
//! Invariants: every field is checked, so input that is read to the end without an error is a valid listpack.

use super::{AMBIGUOUS_LENGTHS, COUNT_UNKNOWN, END, MAX_BACKLEN_WIDTH, SHORT_COPY, backlen_width, write_backlen};
use crate::ds::element::{self, Elem};
use crate::ds::pack::ForwardListpack;

type Checked<T> = Result<T, &'static str>;

#[derive(Clone)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The number of elements that the listpack's header declares. In contrast, `count` is the number read so far.
    header_count: usize,
    count: usize,
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Checked<Reader<'a>> {
        let [a, b, c, d, e, f, rest @ .., END] = bytes else {
            return Err("listpack header or terminator is missing");
        };
        if u32::from_le_bytes([*a, *b, *c, *d]) as usize != bytes.len() {
            return Err("listpack size does not match its header");
        }
        Ok(Reader { rest, header_count: usize::from(u16::from_le_bytes([*e, *f])), count: 0 })
    }

    /// Returns the size of the unread elements in bytes. Each element takes at least two bytes.
    pub(crate) fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    /// Returns the number of elements to preallocate for: the header's count, capped by what the remaining bytes can
    /// hold.
    pub(crate) fn capacity_hint(&self) -> usize {
        self.header_count.min(self.rest.len() / 2)
    }

    /// Returns the next element, or `None` at the end.
    #[inline(always)]
    pub(crate) fn read(&mut self) -> Checked<Option<Elem<'a>>> {
        if self.rest.is_empty() {
            let is_right = self.header_count == self.count || self.header_count == COUNT_UNKNOWN;
            return if is_right { Ok(None) } else { Err("listpack element count does not match its header") };
        }
        let (elem, len) = element::decode(self.rest).ok_or("listpack element has an invalid encoding")?;
        let width = match starts_with_backlen(&self.rest[len..], len) {
            true => backlen_width(len),
            false => {
                short_backlen_width(&self.rest[len..], len).ok_or("listpack element has an invalid back-length")?
            }
        };
        (self.rest, self.count) = (&self.rest[len + width..], self.count + 1);
        Ok(Some(elem))
    }

    /// Appends the canonical encoding of the next element to `out` and returns it, or returns `None` at the end. Equal
    /// strings have equal encodings.
    #[inline(always)]
    pub(crate) fn copy_to<'o>(&mut self, out: &'o mut Vec<u8>) -> Checked<Option<&'o [u8]>>
    where
        'a: 'o,
    {
        let start = out.len();
        if let Some(encoded) = self.rest.first_chunk::<SHORT_COPY>()
            && let Some(len) = element::canonical_len(encoded)
            && usize::from(encoded[len]) == len
        {
            out.extend_from_slice(encoded);
            out.truncate(start + len);
            (self.rest, self.count) = (&self.rest[len + 1..], self.count + 1);
            return Ok(Some(&encoded[..len]));
        }
        let Some(elem) = self.read()? else { return Ok(None) };
        element::encode(out, elem.canonical());
        Ok(Some(&out[start..]))
    }

    /// Converts all elements to a `ForwardListpack`. Calls `each` with the index and canonical encoding of every
    /// element.
    #[inline(always)]
    pub(crate) fn into_pack(mut self, mut each: impl FnMut(usize, &[u8])) -> Checked<ForwardListpack> {
        // The canonical encoding of an element is never longer than another one.
        let mut packed = ForwardListpack::with_capacity(self.rest.len()).into_bytes();
        while let Some(encoded) = self.copy_to(&mut packed)? {
            each(self.count - 1, encoded);
        }
        Ok(ForwardListpack::with_count(packed, self.count))
    }
}

/// Returns true if `bytes` starts with the back-length for `len`.
#[inline(always)]
fn starts_with_backlen(bytes: &[u8], len: usize) -> bool {
    if backlen_width(len) == 1 {
        return bytes.first() == Some(&(len as u8));
    }
    let mut back = [0; MAX_BACKLEN_WIDTH];
    write_backlen(&mut back, len);
    bytes.starts_with(&back[..backlen_width(len)])
}

/// Returns the width of the back-length if `len` is one of the [`AMBIGUOUS_LENGTHS`] and `bytes` starts with the
/// shorter back-length that Redis 8.8 and Valkey 9.1 write for it.
#[cold]
fn short_backlen_width(bytes: &[u8], len: usize) -> Option<usize> {
    let width = backlen_width(len) - 1;
    (AMBIGUOUS_LENGTHS.contains(&len) && bytes.starts_with(&[0x7f, 0xff, 0xff, 0xff][..width])).then_some(width)
}
