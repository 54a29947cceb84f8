//! A case-insensitive hash index from command names to table indices.
//!
//! The first eight bytes of a name are loaded as one lowercase `u64` word. The word and the name's length select a slot
//! in a table of a few KiB that has few collisions. The caller owns the command table and compares the names: first the
//! word, then any remaining bytes.
//!
//! Counterpart in C Redis: the dictionary `server.commands`.

use crate::call::args::word_of;

/// An open-addressing hash table. A slot holds the command's index plus one, or 0 if the slot is empty.
pub struct NameIndex(Box<[u16; SIZE]>);

const SIZE: usize = 2048;

/// The number of leading bytes of a name that fit in one `u64` word.
const WORD: usize = 8;

/// Returns the first eight bytes of `name` as a lowercase `u64` word.
pub fn lowercase_word(name: &[u8]) -> u64 {
    lower_case(word_of(name))
}

/// Converts eight ASCII bytes to lowercase at once. Bytes other than uppercase letters are unchanged.
#[inline]
pub fn lower_case(word: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * EACH;
    let low = word & !HIGH;
    // The high bit of each byte is set in `from_a` if the byte is at least 'A', and in `after_z` if it is above 'Z'.
    let from_a = low + EACH * (0x80 - b'A' as u64);
    let after_z = low + EACH * (0x7f - b'Z' as u64);
    word | (from_a & !after_z & !word & HIGH) >> 2
}

/// Returns true if two names are equal after their first eight bytes, ignoring case. The names must have the same
/// length.
#[inline]
pub fn tails_match(one: &[u8], other: &[u8]) -> bool {
    other.len() <= WORD || one[WORD..].eq_ignore_ascii_case(&other[WORD..])
}

#[inline]
fn slot(word: u64, len: usize) -> usize {
    ((word ^ len as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 53) as usize
}

impl NameIndex {
    /// Builds the index from `(table index, lowercase name)` pairs.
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

    /// Probes the hash table for a name with these first eight bytes (`word`) and this length. Returns the first
    /// command table index that `is_match` accepts.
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
