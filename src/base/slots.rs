//! Hash slots and sets of slots.
//!
//! Maps keys to the 16,384 slots, and provides slot sets in the formats of the bus and of nodes.conf.
//!
//! Invariant: a `Slot` is less than `SLOTS`.
//!
//! Counterpart in C Redis: `keyHashSlot`, `bitmapTestBit`.

use std::fmt;

use crate::codec::Codec;
use crate::num;

pub const SLOTS: usize = 16_384;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    pub fn new(number: u64) -> Option<Slot> {
        (number < SLOTS as u64).then_some(Slot(number as u16))
    }

    /// Returns the slot of a key. If there is a non-empty hash tag between the first `{` and the next `}`, only the tag
    /// is hashed.
    #[inline]
    pub fn of(key: &[u8]) -> Slot {
        Slot(crc(hash_tag(key).unwrap_or(key)) & (SLOTS - 1) as u16)
    }

    /// Returns the slot of all keys that begin with `prefix`, if it contains a hash tag.
    pub fn of_prefix(prefix: &[u8]) -> Option<Slot> {
        hash_tag(prefix).map(|_| Slot::of(prefix))
    }

    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOTS as u16).map(Slot)
    }

    /// Returns the slots from `first` to `last` inclusive. Not implemented with `all().skip(..)`, which would be slow
    /// in unoptimized builds.
    pub fn range(first: Slot, last: Slot) -> impl Iterator<Item = Slot> {
        (first.0..=last.0).map(Slot)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of bytes that the CRC processes per step (slicing-by-8). Byte-wise processing would make each lookup wait
/// for the previous one.
const BLOCK: usize = 8;

/// A byte's contribution to the CRC, indexed by the number of bytes that follow it in its block.
static CRC_TABLES: [[u16; 256]; BLOCK] = {
    let mut tables = [[0; 256]; BLOCK];
    let mut byte = 0;
    while byte < 256 {
        let mut sum = (byte as u16) << 8;
        let mut after = 0;
        while after < BLOCK {
            let mut bit = 0;
            while bit < 8 {
                sum = (sum << 1) ^ if sum >> 15 == 1 { 0x1021 } else { 0 };
                bit += 1;
            }
            tables[after][byte] = sum;
            after += 1;
        }
        byte += 1;
    }
    tables
};

/// CRC-16/XMODEM.
#[inline]
fn crc(bytes: &[u8]) -> u16 {
    let (head, blocks) = bytes.split_at(bytes.len() % BLOCK);
    let head = crc16::State::<crc16::XMODEM>::calculate(head);
    blocks.as_chunks::<BLOCK>().0.iter().fold(head, |sum, block| {
        let [high, low] = sum.to_be_bytes();
        let first = CRC_TABLES[7][usize::from(block[0] ^ high)] ^ CRC_TABLES[6][usize::from(block[1] ^ low)];
        (2..BLOCK).fold(first, |sum, at| sum ^ CRC_TABLES[BLOCK - 1 - at][usize::from(block[at])])
    })
}

#[inline]
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let inside = &key[key.iter().position(|b| *b == b'{')? + 1..];
    inside.iter().position(|b| *b == b'}').filter(|len| *len > 0).map(|len| &inside[..len])
}

/// A bitmap of slots in the bus format: slot 0 is the lowest bit of the first byte.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; SlotSet::BYTES]>);

impl SlotSet {
    pub(crate) const BYTES: usize = SLOTS / 8;

    pub fn from_bytes(bytes: &[u8; SlotSet::BYTES]) -> SlotSet {
        SlotSet(Box::new(*bytes))
    }

    pub fn as_bytes(&self) -> &[u8; SlotSet::BYTES] {
        &self.0
    }

    pub fn insert(&mut self, slot: Slot) {
        self.0[slot.index() / 8] |= 1 << (slot.index() % 8);
    }

    pub fn remove(&mut self, slot: Slot) {
        self.0[slot.index() / 8] &= !(1 << (slot.index() % 8));
    }

    pub fn has(&self, slot: Slot) -> bool {
        self.0[slot.index() / 8] >> (slot.index() % 8) & 1 == 1
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|byte| byte.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.words().all(|word| word == 0)
    }

    /// Returns true if the two sets have a slot in common.
    pub fn intersects(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(other.0.iter()).any(|(a, b)| a & b != 0)
    }

    pub fn add_all(&mut self, other: &SlotSet) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(a, b)| *a |= b);
    }

    pub fn subtract(&mut self, other: &SlotSet) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(a, b)| *a &= !b);
    }

    /// Parses slots and ranges in the format of CLUSTER NODES.
    pub fn parse(words: &[&[u8]]) -> Option<SlotSet> {
        let slot = |text: &[u8]| num::parse_u64(text).and_then(Slot::new);
        let mut set = SlotSet::default();
        for word in words {
            let mut ends = word.splitn(2, |b| *b == b'-');
            let first = slot(ends.next()?)?;
            let last = ends.next().map_or(Some(first), slot)?;
            (first.0..=last.0).for_each(|slot| set.insert(Slot(slot)));
        }
        Some(set)
    }

    /// Inserts the slots from `first` to `last` inclusive.
    pub fn insert_range(&mut self, first: Slot, last: Slot) {
        let (from, to) = (first.index().div_ceil(8), (last.index() + 1) / 8);
        if from >= to {
            return Slot::range(first, last).for_each(|slot| self.insert(slot));
        }
        self.0[from..to].fill(0xff);
        (first.index()..8 * from).chain(8 * to..=last.index()).for_each(|slot| self.insert(Slot(slot as u16)));
    }

    fn words(&self) -> impl Iterator<Item = u64> {
        self.0.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word))
    }

    /// Returns the positions of the set bits. Most sets are sparse, so empty blocks are skipped first.
    fn positions(&self) -> impl Iterator<Item = u16> {
        const WORDS: usize = 8;
        let blocks = self.0.as_chunks::<8>().0.as_chunks::<WORDS>().0.iter();
        let blocks = blocks.map(|block| block.map(u64::from_le_bytes)).enumerate();
        let used = blocks.filter(|(_, words)| words.iter().fold(0, |all, word| all | word) != 0);
        set_bit_positions(used.flat_map(|(number, words)| (WORDS * number..).zip(words)))
    }

    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        self.positions().map(Slot)
    }

    /// Returns the slots as inclusive ranges.
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        // Set a bit at the start of each range and just past its end.
        let changes = self
            .words()
            .chain([0])
            .scan(0, |before, word| Some(word ^ (word << 1 | std::mem::replace(before, word) >> 63)));
        let positions: Vec<u16> = set_bit_positions(changes.enumerate()).collect();
        positions.as_chunks().0.iter().map(|[first, end]| (Slot(*first), Slot(end - 1))).collect()
    }

    /// Splits the whole slot space into inclusive ranges, starting a new range at each slot in this set.
    pub fn split_ranges(&self) -> impl Iterator<Item = (Slot, Slot)> {
        let ends = self.positions().filter(|position| *position > 0).chain([SLOTS as u16]);
        ends.scan(0, |first, end| Some((Slot(std::mem::replace(first, end)), Slot(end - 1))))
    }

    /// Returns a 64-bit hash of the set. Collisions are very unlikely.
    pub fn fingerprint(&self) -> u64 {
        self.words().fold(0, |hash: u64, word| (hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}

/// Returns the positions of the set bits. Each word comes with its index.
fn set_bit_positions(words: impl Iterator<Item = (usize, u64)>) -> impl Iterator<Item = u16> {
    words.filter(|(_, word)| *word != 0).flat_map(|(number, word)| {
        let rests = std::iter::successors(Some(word), |rest| Some(rest & (rest - 1)).filter(|rest| *rest != 0));
        rests.map(move |rest| 64 * number as u16 + rest.trailing_zeros() as u16)
    })
}

impl Default for SlotSet {
    fn default() -> SlotSet {
        SlotSet(Box::new([0; SlotSet::BYTES]))
    }
}

impl Codec for SlotSet {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<SlotSet> {
        input.split_off(..SlotSet::BYTES)?.first_chunk().map(SlotSet::from_bytes)
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> SlotSet {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

/// Formats the set as ranges, as in `CLUSTER NODES`.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.ranges().into_iter().enumerate() {
            let space = if at > 0 { " " } else { "" };
            if first == last { write!(f, "{space}{first}")? } else { write!(f, "{space}{first}-{last}")? }
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_slots_match_redis() {
        // The expected values come from CLUSTER KEYSLOT on Redis 7.0.15.
        let keys =
            [("foo", 12_182), ("", 0), ("123456789", 12_739), ("{}foo", 9_500), ("foo{", 7_673), ("{{bar}}x", 4_015)];
        for (key, slot) in keys {
            assert_eq!(Slot::of(key.as_bytes()).index(), slot, "{key}");
        }
        assert_eq!(Slot::of(b"{user1000}.following"), Slot::of(b"{user1000}.followers"));
        assert_eq!(Slot::of(b"a{foo}b{bar}"), Slot::of(b"foo"));
    }

    #[test]
    fn sliced_crc_matches_bytewise_crc() {
        let bytes: Vec<u8> = (0..100_u32).map(|at| (at * 167 + at * at) as u8).collect();
        for end in 0..bytes.len() {
            assert_eq!(crc(&bytes[..end]), crc16::State::<crc16::XMODEM>::calculate(&bytes[..end]), "{end} bytes");
        }
    }

    #[test]
    fn slot_set_reports_length_ranges_and_fingerprint() {
        let number = |n| Slot::new(n).unwrap();
        let set: SlotSet = [0, 1, 2, 7, 8, 16_383].map(number).into_iter().collect();
        assert_eq!((set.len(), set.has(number(7)), set.has(number(9))), (6, true, false));
        assert_eq!(set.ranges(), [(0, 2), (7, 8), (16_383, 16_383)].map(|(a, b)| (number(a), number(b))));
        let mut other = set.clone();
        other.remove(number(8));
        assert_ne!(set.fingerprint(), other.fingerprint());
        other.insert(number(8));
        assert_eq!((set.fingerprint(), &set), (other.fingerprint(), &other));
        assert_eq!(Slot::new(16_384), None);
    }

    #[test]
    fn insert_range_handles_byte_and_word_boundaries() {
        let ends = [0, 1, 6, 7, 8, 9, 15, 16, 62, 63, 64, 65, 127, 128, 16_319, 16_320, 16_382, 16_383].map(Slot);
        for (first, last) in ends.iter().flat_map(|first| ends.map(|last| (*first, last))).filter(|(a, b)| a <= b) {
            let mut set = SlotSet::default();
            set.insert_range(first, last);
            assert!(Slot::all().all(|slot| set.has(slot) == (first..=last).contains(&slot)), "{first}-{last}");
            assert!(set.iter().eq(Slot::range(first, last)) && set.ranges() == [(first, last)], "{first}-{last}");
        }
    }

    crate::samples::codec_samples!(cluster: SlotSet);
}
