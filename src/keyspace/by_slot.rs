//! [`KeysBySlot`]: which keys a slot of a cluster has, at some three and a half bytes per key.
//!
//! *Duty:* counts the keys of each slot, and remembers 24 bits of the hash of each. These lead to the one bucket of the
//! table that has the key (see [`Table::near`](crate::ds::table::Table::near)), where it is recognised by its slot.
//! *Does not know:* keys, entries, how a slot follows from a key. *Invariants:* a slot has as many prints here as it has
//! keys in the table; equal prints stand in the same leaf; no leaf but one of the last level has more than `LEAF_MAX`.
//! *Counterpart in C Redis:* `slots_to_keys`, which links the entries of a slot at 16 bytes per key.
//!
//! A slot is one short array of prints, in no order, as long as it has few keys. Hash tags may bring any number of keys
//! into one slot: a full array is cut into four by two bits of the prints, and so on, so that no change takes long.

/// Finds the slot of a key, a number below [`SLOTS`].
pub type SlotOf = fn(&[u8]) -> usize;

pub const SLOTS: usize = 16_384;
/// Bits of a hash that are remembered: enough to tell the buckets of 130 million keys apart.
pub const PRINT_BITS: u32 = 24;
/// Prints of an array that is not cut, unless all their bits are used up.
const LEAF_MAX: usize = 128;
const LEVEL_BITS: u32 = 2;

/// The low bits of a hash.
type Print = [u8; 3];

fn print_of(hash: u64) -> Print {
    let [a, b, c, ..] = hash.to_le_bytes();
    [a, b, c]
}

/// The number that a print is.
fn bits_of([a, b, c]: Print) -> u32 {
    u32::from_le_bytes([a, b, c, 0])
}

#[derive(Default)]
pub struct KeysBySlot {
    /// One for each slot; none before the first key.
    slots: Vec<Prints>,
    len: usize,
}

enum Prints {
    Leaf(Vec<Print>),
    Fork(Box<Fork>),
}

struct Fork {
    len: usize,
    below: [Prints; 1 << LEVEL_BITS],
}

impl KeysBySlot {
    pub fn insert(&mut self, slot: usize, hash: u64) {
        if self.slots.is_empty() {
            self.slots.resize_with(SLOTS, Prints::default);
        }
        self.slots[slot].insert(print_of(hash), 0);
        self.len += 1;
    }

    /// Forgets a key that was inserted.
    pub fn remove(&mut self, slot: usize, hash: u64) {
        let was_there = self.slots.get_mut(slot).is_some_and(|prints| prints.remove(print_of(hash), 0));
        debug_assert!(was_there, "a key in the table has a print");
        self.len -= usize::from(was_there);
    }

    pub fn count(&self, slot: usize) -> usize {
        self.slots.get(slot).map_or(0, Prints::len)
    }

    /// Calls `visit` with each print of a slot once, as long as it answers `true`.
    pub fn prints(&self, slot: usize, mut visit: impl FnMut(u32) -> bool) {
        if let Some(prints) = self.slots.get(slot) {
            prints.each(&mut visit);
        }
    }

    /// About the bytes that it holds.
    pub fn memory_usage(&self) -> usize {
        self.slots.capacity() * size_of::<Prints>() + self.len * size_of::<Print>()
    }
}

impl Default for Prints {
    fn default() -> Prints {
        Prints::Leaf(Vec::new())
    }
}

/// Which part of a fork at this level a print belongs to.
fn branch(print: Print, level: u32) -> usize {
    (bits_of(print) >> (level * LEVEL_BITS)) as usize & ((1 << LEVEL_BITS) - 1)
}

impl Prints {
    fn len(&self) -> usize {
        match self {
            Prints::Leaf(prints) => prints.len(),
            Prints::Fork(fork) => fork.len,
        }
    }

    fn insert(&mut self, print: Print, level: u32) {
        match self {
            Prints::Leaf(prints) if prints.len() < LEAF_MAX || level * LEVEL_BITS == PRINT_BITS => {
                if prints.len() == prints.capacity() {
                    prints.reserve_exact(room_for(prints.len() + 1) - prints.len());
                }
                prints.push(print);
            }
            Prints::Leaf(prints) => {
                let prints = std::mem::take(prints);
                *self = Prints::Fork(Box::new(Fork { len: 0, below: Default::default() }));
                prints.into_iter().chain([print]).for_each(|print| self.insert(print, level));
            }
            Prints::Fork(fork) => {
                fork.len += 1;
                fork.below[branch(print, level)].insert(print, level + 1);
            }
        }
    }

    fn remove(&mut self, print: Print, level: u32) -> bool {
        match self {
            Prints::Leaf(prints) => {
                let Some(at) = prints.iter().position(|other| *other == print) else { return false };
                prints.swap_remove(at);
                // Not at once when it could: the next key may be on its way.
                if prints.is_empty() || prints.len() + prints.len() / 2 + 8 < prints.capacity() {
                    prints.shrink_to(room_for(prints.len()));
                }
                true
            }
            Prints::Fork(fork) => {
                let was_there = fork.below[branch(print, level)].remove(print, level + 1);
                fork.len -= usize::from(was_there);
                if fork.len <= LEAF_MAX / 2 {
                    let mut prints = Vec::with_capacity(room_for(fork.len));
                    fork.below.iter().for_each(|below| below.gather(&mut prints));
                    *self = Prints::Leaf(prints);
                }
                was_there
            }
        }
    }

    fn gather(&self, to: &mut Vec<Print>) {
        match self {
            Prints::Leaf(prints) => to.extend(prints),
            Prints::Fork(fork) => fork.below.iter().for_each(|below| below.gather(to)),
        }
    }

    /// `false`: enough were seen.
    fn each(&self, visit: &mut impl FnMut(u32) -> bool) -> bool {
        match self {
            Prints::Leaf(prints) => {
                let mut prints: Vec<u32> = prints.iter().copied().map(bits_of).collect();
                prints.sort_unstable();
                prints.dedup();
                prints.into_iter().all(visit)
            }
            Prints::Fork(fork) => fork.below.iter().all(|below| below.each(visit)),
        }
    }
}

/// Prints that fit the smallest block of the allocator with room for so many: its sizes grow by a quarter or less.
fn room_for(prints: usize) -> usize {
    let bytes = prints * size_of::<Print>();
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step) / size_of::<Print>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn prints_of(keys: &KeysBySlot, slot: usize) -> Vec<u32> {
        let mut found = Vec::new();
        keys.prints(slot, |print| {
            found.push(print);
            true
        });
        found.sort_unstable();
        found
    }

    #[test]
    fn a_slot_with_any_number_of_keys_knows_them_and_forgets_them() {
        let (mut keys, mut rng) = (KeysBySlot::default(), Rng::new(1));
        assert_eq!((keys.count(7), keys.memory_usage()), (0, 0));
        let mut hashes: Vec<u64> = (0..20_000).map(|_| rng.next_u64()).collect();
        for (n, hash) in hashes.iter().enumerate() {
            keys.insert(7, *hash);
            keys.insert(n % SLOTS, *hash);
            keys.remove(n % SLOTS, *hash);
        }
        while !hashes.is_empty() {
            assert_eq!((keys.count(7), keys.count(8)), (hashes.len(), 0));
            let mut expected: Vec<u32> = hashes.iter().map(|hash| *hash as u32 & 0xff_ffff).collect();
            expected.sort_unstable();
            expected.dedup();
            assert_eq!(prints_of(&keys, 7), expected);
            for hash in hashes.split_off(hashes.len() / 3) {
                keys.remove(7, hash);
            }
        }
        assert!(matches!(&keys.slots[7], Prints::Leaf(prints) if prints.capacity() == 0));
    }

    #[test]
    fn equal_prints_are_counted_each_and_told_once() {
        let mut keys = KeysBySlot::default();
        (0..1000).for_each(|high| keys.insert(1, high << 32 | 5));
        assert_eq!((keys.count(1), prints_of(&keys, 1)), (1000, vec![5]));
        (0..999).for_each(|high| keys.remove(1, high << 32 | 5));
        assert_eq!((keys.count(1), prints_of(&keys, 1)), (1, vec![5]));
    }

    #[test]
    fn arrays_fill_the_blocks_of_the_allocator() {
        assert_eq!([0, 1, 5, 6, 42, 43, 61, 86].map(room_for), [0, 5, 5, 10, 42, 53, 64, 106]);
    }
}
