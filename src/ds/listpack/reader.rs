//! [`Reader`]: the elements of bytes that may be a listpack.
//!
//! *Duty:* hand them out one by one or as a pack, and say what is wrong. *Does not know:* what they mean. *Invariant:*
//! nothing in the bytes is believed; who has read to the end without a reason has read a listpack.

use super::{AMBIGUOUS_LENGTHS, END, MAX_BACKLEN_WIDTH, SHORT_COPY, backlen_width, write_backlen};
use crate::ds::element::{self, Elem};
use crate::ds::pack::{self, COUNT_UNKNOWN, ForwardListpack, fill};

type Checked<T> = Result<T, &'static str>;

pub struct Reader<'a> {
    rest: &'a [u8],
    /// How many elements the header says there are, and how many were read.
    header_count: usize,
    count: usize,
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Checked<Reader<'a>> {
        let [a, b, c, d, e, f, rest @ .., END] = bytes else {
            return Err("a listpack has no header or no end");
        };
        if u32::from_le_bytes([*a, *b, *c, *d]) as usize != bytes.len() {
            return Err("a listpack is longer or shorter than it says");
        }
        Ok(Reader { rest, header_count: usize::from(u16::from_le_bytes([*e, *f])), count: 0 })
    }

    /// Bytes of the elements that are still to come; each takes two at least.
    pub fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    /// For how many elements to make room.
    pub fn capacity_hint(&self) -> usize {
        self.header_count.min(self.rest.len() / 2)
    }

    /// The next element; `None` at the end.
    #[inline(always)]
    pub fn read(&mut self) -> Checked<Option<Elem<'a>>> {
        if self.rest.is_empty() {
            let is_right = self.header_count == self.count || self.header_count == COUNT_UNKNOWN;
            return if is_right { Ok(None) } else { Err("the number of packed elements is not what is stated") };
        }
        let (elem, len) = element::decode(self.rest).ok_or("a listpack element is damaged")?;
        let width = match starts_with_backlen(&self.rest[len..], len) {
            true => backlen_width(len),
            false => {
                short_backlen_width(&self.rest[len..], len).ok_or("the length behind a listpack element is wrong")?
            }
        };
        (self.rest, self.count) = (&self.rest[len + width..], self.count + 1);
        Ok(Some(elem))
    }

    /// A pack of all elements. `each` is shown the number of each and how it is coded there: alike for those with the same
    /// text.
    #[inline(always)]
    pub fn into_pack(mut self, mut each: impl FnMut(usize, &[u8])) -> Checked<ForwardListpack> {
        // No element grows: an integer takes fewer bytes than its text.
        let (mut packed, mut at) = (vec![0; pack::HEADER + self.rest.len()], pack::HEADER);
        loop {
            let number = self.count;
            let encoded = if let (Some(encoded), Some(dst)) =
                (self.rest.first_chunk::<SHORT_COPY>(), packed[at..].first_chunk_mut())
                && let Some(len) = element::canonical_len(encoded)
                && usize::from(encoded[len]) == len
            {
                *dst = *encoded;
                (self.rest, self.count) = (&self.rest[len + 1..], number + 1);
                &encoded[..len]
            } else {
                let Some(elem) = self.read()?.map(Elem::canonical) else { break };
                let dst = &mut packed[at..][..element::encoded_len(elem)];
                fill(dst, elem);
                dst
            };
            each(number, encoded);
            at += encoded.len();
        }
        packed.truncate(at);
        Ok(ForwardListpack::with_count(packed, self.count))
    }
}

/// Whether `bytes` begin with what [`write_back`] writes.
#[inline(always)]
fn starts_with_backlen(bytes: &[u8], len: usize) -> bool {
    if backlen_width(len) == 1 {
        return bytes.first() == Some(&(len as u8));
    }
    let mut back = [0; MAX_BACKLEN_WIDTH];
    write_backlen(&mut back, len);
    bytes.starts_with(&back[..backlen_width(len)])
}

/// Returns the width of the back-length if `bytes` begin with the shorter encoding of one of the [`AMBIGUOUS_LENGTHS`].
#[cold]
fn short_backlen_width(bytes: &[u8], len: usize) -> Option<usize> {
    let width = backlen_width(len) - 1;
    (AMBIGUOUS_LENGTHS.contains(&len) && bytes.starts_with(&[0x7f, 0xff, 0xff, 0xff][..width])).then_some(width)
}
