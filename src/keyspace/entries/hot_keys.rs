//! [`HotKeys`]: recognises the keys that are used so often that their values should be uncompressed.
//!
//! Each key has one slot, chosen by its hash. A key is *hot* if it finds itself in its slot. A clock hand visits the
//! slots in turn, and frees those that were not used since its last visit.
//!
//! Invariants: a key whose compression was deferred keeps its slot until the hand reports it. So at most `SLOTS` values
//! wait for compression, and none is forgotten.
//!
//! Counterpart in C Redis: none.

const SLOTS: usize = 1024;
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
    /// Records a use of the key. Returns true if the key is hot.
    pub(super) fn record_use(&mut self, key_hash: u64) -> bool {
        if self.slots.is_empty() {
            self.slots = vec![Slot::default(); SLOTS];
        }
        let slot = &mut self.slots[key_hash as usize % SLOTS];
        let is_hot = slot.key_hash == key_hash;
        if is_hot || !slot.is_deferred {
            slot.key_hash = key_hash;
            slot.was_used = true;
        }
        is_hot
    }

    /// Records a write. Returns true if the key is hot, in which case [`HotKeys::advance`] returns it later.
    pub(super) fn defer_if_hot(&mut self, key_hash: u64) -> bool {
        let is_hot = self.record_use(key_hash);
        self.slots[key_hash as usize % SLOTS].is_deferred |= is_hot;
        is_hot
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
    fn deferred_compression_is_due_once_after_the_last_write() {
        let (mut keys, rival) = (HotKeys::default(), 7 + SLOTS as u64);
        assert!(!keys.defer_if_hot(7));
        for _ in 0..40 {
            assert!(keys.defer_if_hot(7) && !keys.defer_if_hot(rival));
            assert!(keys.advance().is_empty());
        }
        assert_eq!((0..40).flat_map(|_| keys.advance()).collect::<Vec<_>>(), [7]);
        assert!(!keys.defer_if_hot(7));
    }
}
