//! [`HotKeys`]: recognises the keys that are used so often that their values should be uncompressed.
//!
//! A key's hash chooses a set of slots, and the key is *hot* if it finds itself there. A clock hand visits the slots in
//! turn, and frees those that were not used since its last visit.
//!
//! Invariants: a key whose compression was deferred keeps its slot until the hand reports it. So at most `SLOTS` values
//! wait for compression, and none is forgotten.
//!
//! Counterpart in C Redis: none.

const SLOTS: usize = 1024;
/// With one slot per set, two keys that are used alternately would displace each other and never become hot.
const SLOTS_PER_SET: usize = 8;
const SLOTS_PER_STEP: usize = SLOTS / 8;

#[derive(Clone, Copy, Default)]
struct Slot {
    key_hash: u64,
    was_used: bool,
    is_deferred: bool,
}

#[derive(Default)]
pub(super) struct HotKeys {
    /// Empty until the first use.
    slots: Vec<Slot>,
    hand: usize,
}

impl HotKeys {
    /// Records a use of the key. Returns its slot if the key is hot.
    fn touch(&mut self, key_hash: u64) -> Option<&mut Slot> {
        if self.slots.is_empty() {
            self.slots = vec![Slot::default(); SLOTS];
        }
        let first = key_hash as usize % (SLOTS / SLOTS_PER_SET) * SLOTS_PER_SET;
        let set = &mut self.slots[first..first + SLOTS_PER_SET];
        if let Some(position) = set.iter().position(|slot| slot.key_hash == key_hash) {
            set[position].was_used = true;
            return Some(&mut set[position]);
        }
        let oldest = set.iter().rposition(|slot| !slot.is_deferred)?;
        set.copy_within(..oldest, 1);
        set[0] = Slot { key_hash, was_used: true, is_deferred: false };
        None
    }

    /// Records a use of the key. Returns true if the key is hot.
    pub(super) fn record_use(&mut self, key_hash: u64) -> bool {
        self.touch(key_hash).is_some()
    }

    /// Records a write. Returns true if the key is hot, in which case [`HotKeys::advance`] returns it later.
    pub(super) fn defer_if_hot(&mut self, key_hash: u64) -> bool {
        let Some(slot) = self.touch(key_hash) else { return false };
        slot.is_deferred = true;
        true
    }

    /// Moves the hand by an eighth of the slots. Returns the hashes of the deferred keys that are no longer hot.
    pub(super) fn advance(&mut self) -> Vec<u64> {
        let mut due = Vec::new();
        for slot in self.slots.iter_mut().skip(self.hand).take(SLOTS_PER_STEP) {
            if slot.was_used {
                slot.was_used = false;
                continue;
            }
            if slot.is_deferred {
                due.push(slot.key_hash);
            }
            *slot = Slot::default();
        }
        self.hand = (self.hand + SLOTS_PER_STEP) % SLOTS;
        due
    }

    pub(super) fn memory(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_set_become_hot_when_used_in_turn() {
        let mut keys = HotKeys::default();
        for is_hot in [false, true] {
            for n in 1..=SLOTS_PER_SET {
                assert_eq!(keys.defer_if_hot((7 + n * SLOTS) as u64), is_hot);
            }
        }
        for _ in 0..2 {
            assert!(!keys.defer_if_hot(7), "the set is full");
        }
        assert_eq!((0..40).flat_map(|_| keys.advance()).count(), SLOTS_PER_SET);
    }

    #[test]
    fn deferred_compression_is_due_once_after_the_last_write() {
        let mut keys = HotKeys::default();
        assert!(!keys.defer_if_hot(7));
        for round in 1..=40 {
            let rival = 7 + round * SLOTS as u64;
            assert!(keys.defer_if_hot(7) && !keys.defer_if_hot(rival));
            assert!(keys.advance().is_empty());
        }
        assert_eq!((0..40).flat_map(|_| keys.advance()).collect::<Vec<_>>(), [7]);
        assert!(!keys.defer_if_hot(7));
    }
}
