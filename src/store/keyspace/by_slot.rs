//! [`KeysBySlot`]: an index from cluster hash slot to keys, at about 3.5 bytes per key.
//!
//! The index counts the keys of each slot and stores a fingerprint (24 bits of the hash) for each key. A fingerprint
//! leads to the table bucket that holds the key (see `Table::for_each_candidate`), where the key is identified by its
//! slot. A slot with few keys is one unordered array of fingerprints. Hash tags can put any number of keys into one
//! slot, so a full array is split four ways on two fingerprint bits, recursively. This bounds the cost of an update.
//!
//! Invariants: a slot has one fingerprint for each of its keys in the table. Equal fingerprints are in the same leaf.
//! Only leaves at the last level hold more than `LEAF_MAX` fingerprints.
//!
//! Counterpart in C Redis: `slots_to_keys`, which links the entries of a slot at 16 bytes per key.

use std::convert::identity;
use std::ops::Range;
use std::ptr;

use crate::ds::table::prefetch;

/// A function that returns the hash slot of a key, a number below [`SLOTS`].
pub type SlotOf = fn(&[u8]) -> usize;

pub const SLOTS: usize = 16_384;
/// The number of bits of a key's hash that the slot index stores as its fingerprint. They are enough to identify the
/// key's bucket in a table of 130 million keys.
pub(crate) const FINGERPRINT_BITS: u32 = 24;
/// The maximum number of key fingerprints in a leaf of a slot's trie. A full leaf is split, unless it is at the last
/// level.
const LEAF_MAX: usize = 128;
const LEVEL_BITS: u32 = 2;

/// The low 24 bits of a key's hash.
type Fingerprint = [u8; 3];

fn fingerprint_of(hash: u64) -> Fingerprint {
    let [a, b, c, ..] = hash.to_le_bytes();
    [a, b, c]
}

/// Converts a fingerprint to an integer.
fn bits_of([a, b, c]: Fingerprint) -> u32 {
    u32::from_le_bytes([a, b, c, 0])
}

/// Returns the position of a fingerprint in a traversal of its slot: the fingerprint's bits in reverse order. Each node
/// of a trie covers one range of positions, so a position stays valid when leaves are split or merged.
pub(crate) fn position_of(fingerprint: u32) -> u64 {
    (fingerprint.reverse_bits() >> (u32::BITS - FINGERPRINT_BITS)).into()
}

#[derive(Default)]
pub struct KeysBySlot {
    /// One trie of key fingerprints per cluster slot. Empty until the first key is inserted.
    slots: Vec<FingerprintTrie>,
    len: usize,
    /// For each slot, whether its keys are hidden. Empty if no slot is hidden.
    hidden: Vec<bool>,
    hidden_len: usize,
}

enum FingerprintTrie {
    Leaf(Vec<Fingerprint>),
    Branch(Box<Branch>),
}

struct Branch {
    len: usize,
    children: [FingerprintTrie; 1 << LEVEL_BITS],
}

impl KeysBySlot {
    pub fn insert(&mut self, slot: usize, hash: u64) {
        if self.slots.is_empty() {
            self.slots.resize_with(SLOTS, FingerprintTrie::default);
        }
        self.slots[slot].insert(fingerprint_of(hash), 0);
        self.len += 1;
        self.hidden_len += usize::from(self.is_hidden(slot));
    }

    /// Prefetches the memory that inserting these slots and hashes will touch. All keys descend one level at a time, so
    /// that their cache misses overlap.
    pub(crate) fn prefetch_inserts(&self, keys: impl Iterator<Item = (usize, u64)>) {
        let roots = keys.filter_map(|(slot, hash)| Some((self.slots.get(slot)?, fingerprint_of(hash))));
        let (mut nodes, mut level) = (roots.collect::<Vec<_>>(), 0);
        while !nodes.is_empty() {
            nodes.iter().for_each(|(node, _)| prefetch(ptr::from_ref(*node) as u64));
            nodes.retain_mut(|(node, fingerprint)| match *node {
                FingerprintTrie::Leaf(fingerprints) => {
                    prefetch(fingerprints.as_ptr_range().end as u64);
                    false
                }
                FingerprintTrie::Branch(parent) => {
                    prefetch(ptr::from_ref(&parent.len) as u64);
                    *node = &parent.children[branch(*fingerprint, level)];
                    true
                }
            });
            level += 1;
        }
    }

    /// Removes a key that was previously inserted.
    pub fn remove(&mut self, slot: usize, hash: u64) {
        let was_there =
            self.slots.get_mut(slot).is_some_and(|fingerprints| fingerprints.remove(fingerprint_of(hash), 0));
        debug_assert!(was_there, "every key in the table has a fingerprint");
        self.len -= usize::from(was_there);
        self.hidden_len -= usize::from(was_there && self.is_hidden(slot));
    }

    /// Hides exactly these slots.
    pub(crate) fn hide(&mut self, slots: &[usize]) {
        self.hidden = if slots.is_empty() { Vec::new() } else { vec![false; SLOTS] };
        self.hidden_len = 0;
        for &slot in slots {
            if !std::mem::replace(&mut self.hidden[slot], true) {
                self.hidden_len += self.count(slot);
            }
        }
    }

    pub(crate) fn hidden_slots(&self) -> Vec<usize> {
        (0..self.hidden.len()).filter(|slot| self.hidden[*slot]).collect()
    }

    #[inline]
    pub(crate) fn is_hidden(&self, slot: usize) -> bool {
        self.hidden.get(slot) == Some(&true)
    }

    /// Returns the number of keys in hidden slots.
    #[inline]
    pub(crate) fn hidden_len(&self) -> usize {
        self.hidden_len
    }

    pub fn count(&self, slot: usize) -> usize {
        self.slots.get(slot).map_or(0, FingerprintTrie::len)
    }

    /// Calls `visit` once for each distinct key fingerprint in `slot`, until `visit` returns false. Starts at the
    /// position `from` and proceeds in the order of [`position_of`].
    pub(crate) fn fingerprints_from(&self, slot: usize, from: u64, mut visit: impl FnMut(u32) -> bool) {
        if let Some(fingerprints) = self.slots.get(slot) {
            fingerprints.each(0..1 << FINGERPRINT_BITS, from, &mut visit);
        }
    }

    /// Returns the fingerprints of up to `count` keys of `slot`, sorted by value.
    pub(crate) fn some_fingerprints(&self, slot: usize, count: usize) -> Vec<u32> {
        let mut found = Vec::with_capacity(count.min(self.count(slot)));
        if let Some(fingerprints) = self.slots.get(slot) {
            fingerprints.gather(&mut found, count, bits_of);
        }
        found.sort_unstable();
        found
    }

    /// Returns the approximate heap usage in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        self.slots.capacity() * size_of::<FingerprintTrie>() + self.len * size_of::<Fingerprint>()
    }
}

impl Default for FingerprintTrie {
    fn default() -> FingerprintTrie {
        FingerprintTrie::Leaf(Vec::new())
    }
}

/// Returns the index of the child node that holds `fingerprint` at this level of the trie.
fn branch(fingerprint: Fingerprint, level: u32) -> usize {
    (bits_of(fingerprint) >> (level * LEVEL_BITS)) as usize & ((1 << LEVEL_BITS) - 1)
}

impl FingerprintTrie {
    fn len(&self) -> usize {
        match self {
            FingerprintTrie::Leaf(fingerprints) => fingerprints.len(),
            FingerprintTrie::Branch(node) => node.len,
        }
    }

    fn insert(&mut self, fingerprint: Fingerprint, level: u32) {
        match self {
            FingerprintTrie::Leaf(fingerprints)
                if fingerprints.len() < LEAF_MAX || level * LEVEL_BITS == FINGERPRINT_BITS =>
            {
                if fingerprints.len() == fingerprints.capacity() {
                    fingerprints.reserve_exact(capacity_for(fingerprints.len() + 1) - fingerprints.len());
                }
                fingerprints.push(fingerprint);
            }
            FingerprintTrie::Leaf(fingerprints) => {
                let fingerprints = std::mem::take(fingerprints);
                *self = FingerprintTrie::Branch(Box::new(Branch { len: 0, children: Default::default() }));
                fingerprints.into_iter().chain([fingerprint]).for_each(|fingerprint| self.insert(fingerprint, level));
            }
            FingerprintTrie::Branch(node) => {
                node.len += 1;
                node.children[branch(fingerprint, level)].insert(fingerprint, level + 1);
            }
        }
    }

    fn remove(&mut self, fingerprint: Fingerprint, level: u32) -> bool {
        match self {
            FingerprintTrie::Leaf(fingerprints) => {
                let Some(at) = fingerprints.iter().position(|other| *other == fingerprint) else { return false };
                fingerprints.swap_remove(at);
                // Shrink with hysteresis, so that alternating inserts and removals do not reallocate.
                if fingerprints.is_empty() || fingerprints.len() + fingerprints.len() / 2 + 8 < fingerprints.capacity()
                {
                    fingerprints.shrink_to(capacity_for(fingerprints.len()));
                }
                true
            }
            FingerprintTrie::Branch(node) => {
                let was_there = node.children[branch(fingerprint, level)].remove(fingerprint, level + 1);
                node.len -= usize::from(was_there);
                if node.len <= LEAF_MAX / 2 {
                    let mut fingerprints = Vec::with_capacity(capacity_for(node.len));
                    node.children.iter().for_each(|child| child.gather(&mut fingerprints, usize::MAX, identity));
                    *self = FingerprintTrie::Leaf(fingerprints);
                }
                was_there
            }
        }
    }

    /// Appends converted fingerprints to `to` until it has `limit` elements.
    fn gather<T>(&self, to: &mut Vec<T>, limit: usize, convert: impl Fn(Fingerprint) -> T + Copy) {
        match self {
            _ if to.len() >= limit => {}
            FingerprintTrie::Leaf(fingerprints) => {
                let room = limit - to.len();
                to.extend(fingerprints.iter().take(room).copied().map(convert));
            }
            FingerprintTrie::Branch(node) => node.children.iter().for_each(|child| child.gather(to, limit, convert)),
        }
    }

    /// Visits each distinct fingerprint from the position `from` on. This node covers the positions in `covered`.
    /// Returns false if `visit` stopped the traversal.
    fn each(&self, covered: Range<u64>, from: u64, visit: &mut impl FnMut(u32) -> bool) -> bool {
        match self {
            _ if covered.end <= from => true,
            FingerprintTrie::Leaf(fingerprints) => {
                let ahead = fingerprints.iter().copied().map(bits_of).filter(|bits| position_of(*bits) >= from);
                let mut fingerprints: Vec<u32> = ahead.collect();
                fingerprints.sort_unstable_by_key(|bits| position_of(*bits));
                fingerprints.dedup();
                fingerprints.into_iter().all(visit)
            }
            FingerprintTrie::Branch(node) => {
                let span = (covered.end - covered.start) >> LEVEL_BITS;
                (0..1 << LEVEL_BITS).all(|nth: u32| {
                    let start = covered.start + u64::from(nth) * span;
                    let child = nth.reverse_bits() >> (u32::BITS - LEVEL_BITS);
                    node.children[child as usize].each(start..start + span, from, visit)
                })
            }
        }
    }
}

/// Rounds a number of fingerprints up to fill the smallest allocator size class that holds them. Size classes are at
/// most 25% apart.
fn capacity_for(fingerprints: usize) -> usize {
    let bytes = fingerprints * size_of::<Fingerprint>();
    let step = (bytes.next_power_of_two() / 8).max(16);
    bytes.next_multiple_of(step) / size_of::<Fingerprint>()
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    fn fingerprints_of(keys: &KeysBySlot, slot: usize) -> Vec<u32> {
        let mut found = Vec::new();
        keys.fingerprints_from(slot, 0, |fingerprint| {
            found.push(fingerprint);
            true
        });
        found.sort_unstable();
        found
    }

    #[test]
    fn slot_index_tracks_inserts_and_removals_in_a_large_slot() {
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
            assert_eq!(fingerprints_of(&keys, 7), expected);
            for hash in hashes.split_off(hashes.len() / 3) {
                keys.remove(7, hash);
            }
        }
        assert!(matches!(&keys.slots[7], FingerprintTrie::Leaf(fingerprints) if fingerprints.capacity() == 0));
    }

    #[test]
    fn equal_fingerprints_are_all_counted_but_visited_once() {
        let mut keys = KeysBySlot::default();
        (0..1000).for_each(|high| keys.insert(1, high << 32 | 5));
        assert_eq!((keys.count(1), fingerprints_of(&keys, 1)), (1000, vec![5]));
        assert_eq!(keys.some_fingerprints(1, 3), [5; 3]);
        (0..999).for_each(|high| keys.remove(1, high << 32 | 5));
        assert_eq!((keys.count(1), fingerprints_of(&keys, 1)), (1, vec![5]));
    }

    #[test]
    fn leaf_capacity_fills_allocator_size_classes() {
        assert_eq!([0, 1, 5, 6, 42, 43, 61, 86].map(capacity_for), [0, 5, 5, 10, 42, 53, 64, 106]);
    }
}
