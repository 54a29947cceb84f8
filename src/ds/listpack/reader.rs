//! [`Reader`]: the elements of bytes that may be a listpack.
//!
//! *Duty:* hand them out one by one or as a pack, and say what is wrong. *Does not know:* what they mean. *Invariant:*
//! nothing in the bytes is believed; who has read to the end without a reason has read a listpack.

use super::{AMBIGUOUS_LENGTHS, END, MAX_BACK_WIDTH, SHORT_COPY, back_width, write_back};
use crate::ds::element::{self, Elem};
use crate::ds::pack::{self, MANY, Pack, fill};

type Checked<T> = Result<T, &'static str>;

pub struct Reader<'a> {
    rest: &'a [u8],
    /// How many elements the header says there are, and how many were read.
    stated: usize,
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
        Ok(Reader { rest, stated: usize::from(u16::from_le_bytes([*e, *f])), count: 0 })
    }

    /// Bytes of the elements that are still to come; each takes two at least.
    pub fn bytes_left(&self) -> usize {
        self.rest.len()
    }

    /// For how many elements to make room.
    pub fn promised(&self) -> usize {
        self.stated.min(self.rest.len() / 2)
    }

    /// The next element; `None` at the end.
    #[inline(always)]
    pub fn read(&mut self) -> Checked<Option<Elem<'a>>> {
        if self.rest.is_empty() {
            let is_right = self.stated == self.count || self.stated == MANY;
            return if is_right { Ok(None) } else { Err("the number of packed elements is not what is stated") };
        }
        let (elem, len) = element::decode(self.rest).ok_or("a listpack element is damaged")?;
        let width = match begins_with_back(&self.rest[len..], len) {
            true => back_width(len),
            false => short_back_width(&self.rest[len..], len).ok_or("the length behind a listpack element is wrong")?,
        };
        (self.rest, self.count) = (&self.rest[len + width..], self.count + 1);
        Ok(Some(elem))
    }

    /// A pack of all elements. `each` is shown the number of each and how it is coded there: alike for those with the same
    /// text.
    #[inline(always)]
    pub fn into_pack(mut self, mut each: impl FnMut(usize, &[u8])) -> Checked<Pack> {
        // No element grows: an integer takes fewer bytes than its text.
        let (mut packed, mut at) = (vec![0; pack::HEADER + self.rest.len()], pack::HEADER);
        loop {
            let number = self.count;
            let coded = if let (Some(coded), Some(room)) =
                (self.rest.first_chunk::<SHORT_COPY>(), packed[at..].first_chunk_mut())
                && let Some(len) = element::plain_len(coded)
                && usize::from(coded[len]) == len
            {
                *room = *coded;
                (self.rest, self.count) = (&self.rest[len + 1..], number + 1);
                &coded[..len]
            } else {
                let Some(elem) = self.read()?.map(Elem::canonical) else { break };
                let room = &mut packed[at..][..element::encoded_len(elem)];
                fill(room, elem);
                room
            };
            each(number, coded);
            at += coded.len();
        }
        packed.truncate(at);
        Ok(Pack::with_count(packed, self.count))
    }
}

/// Whether `bytes` begin with what [`write_back`] writes.
#[inline(always)]
fn begins_with_back(bytes: &[u8], len: usize) -> bool {
    if back_width(len) == 1 {
        return bytes.first() == Some(&(len as u8));
    }
    let mut back = [0; MAX_BACK_WIDTH];
    write_back(&mut back, len);
    bytes.starts_with(&back[..back_width(len)])
}

/// Returns the width of the back-length if `bytes` begin with the shorter encoding of one of the [`AMBIGUOUS_LENGTHS`].
#[cold]
fn short_back_width(bytes: &[u8], len: usize) -> Option<usize> {
    let width = back_width(len) - 1;
    (AMBIGUOUS_LENGTHS.contains(&len) && bytes.starts_with(&[0x7f, 0xff, 0xff, 0xff][..width])).then_some(width)
}
