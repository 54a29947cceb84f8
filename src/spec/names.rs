//! [`Names`]: which place of a table a command's name means, in any case.
//!
//! *Duty:* the index. *Does not know:* the table: whoever asks compares names there. *Counterpart in C Redis:* the
//! dictionary `server.commands`.
//!
//! The first eight bytes of a name are taken as one word in lower case: with the length it gives the place in a table of
//! a few KiB in which most names stand alone, and it is what is compared first. What a name has beyond these bytes is
//! compared as text.

use crate::call::args::word_of;

/// Open addressing; 0 is free, else the place + 1.
pub struct NameIndex(Box<[u16; SIZE]>);

const SIZE: usize = 2048;

/// How many bytes of a name are in its word.
const WORD: usize = 8;

/// The word of a name that is written in any case.
pub fn lowercase_word(name: &[u8]) -> u64 {
    lower_case(word_of(name))
}

/// Eight ASCII letters at once. Other bytes stay what they are.
#[inline]
pub fn lower_case(word: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * EACH;
    let low = word & !HIGH;
    // The high bit of a byte of these says: from 'A' on, behind 'Z'.
    let from_a = low + EACH * (0x80 - b'A' as u64);
    let after_z = low + EACH * (0x7f - b'Z' as u64);
    word | (from_a & !after_z & !word & HIGH) >> 2
}

/// Whether two names of the same length and word are the same in any case.
#[inline]
pub fn tails_match(one: &[u8], other: &[u8]) -> bool {
    other.len() <= WORD || one[WORD..].eq_ignore_ascii_case(&other[WORD..])
}

#[inline]
fn slot(word: u64, len: usize) -> usize {
    ((word ^ len as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 53) as usize
}

impl NameIndex {
    /// Of names in lower case, each with its place.
    pub fn new<'n>(names: impl Iterator<Item = (usize, &'n [u8])>) -> NameIndex {
        let mut slots = Box::new([0; SIZE]);
        for (index, name) in names {
            let mut at = slot(word_of(name), name.len());
            while slots[at] != 0 {
                at = (at + 1) % SIZE;
            }
            slots[at] = index as u16 + 1;
        }
        NameIndex(slots)
    }

    /// The place of a name of this word and length for which `is_it` says yes.
    #[inline(always)]
    pub fn find(&self, word: u64, len: usize, is_match: impl Fn(usize) -> bool) -> Option<usize> {
        let mut at = slot(word, len);
        loop {
            let index = (self.0[at] as usize).checked_sub(1)?;
            if is_match(index) {
                return Some(index);
            }
            at = (at + 1) % SIZE;
        }
    }
}
