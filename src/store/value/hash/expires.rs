//! `FieldExpires`: the field TTLs of one hash in the `hashtable` encoding.
//!
//! It maps fields to expire times and finds the earliest one. A hash without field TTLs does not allocate it. Active
//! expiry is driven by the database's timing wheel for hashes (`keyspace/db/fields.rs`), which stores its record in
//! `wheel_record`.
//!
//! Invariants: `order` holds the expire time and hash of every field in `at`. If two fields have the same expire time
//! and hash (a probability of 1 in 2^64), they share one element of `order`; the second field is then hidden on time
//! but deleted late.
//!
//! Counterpart in C Redis: the private `ebuckets` of a hash in 7.4, `hashTypeSetEx`.

use std::collections::BTreeSet;

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;

use crate::ds::arena::DefragContext;
use crate::ds::dict::Dict;

#[derive(Clone, Debug)]
pub struct FieldExpires {
    /// Maps each field to its expire time, stored in eight bytes.
    pub(super) at: Dict,
    order: BTreeSet<(i64, u64)>,
    /// The firing time and id of the timing wheel record that triggers active expiry of this hash's fields. It fires at
    /// or before the earliest expire time.
    pub wheel_record: Option<(Millis, u16)>,
}

impl FieldExpires {
    pub(super) fn new(seed: HashSeed) -> FieldExpires {
        FieldExpires { at: Dict::new(seed), order: BTreeSet::new(), wheel_record: None }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// See [`Dict::reallocate`].
    pub(super) fn reallocate(&mut self, cursor: u64, moves: &mut DefragContext) -> u64 {
        /// The largest `order` that is cloned, which takes some tens of microseconds.
        const CLONED_MAX: usize = 4096;
        if cursor == 0 && self.order.len() <= CLONED_MAX {
            moves.reallocate_by_cloning(&mut self.order);
        }
        self.at.reallocate(cursor, moves)
    }

    /// Returns the earliest expire time.
    pub fn first(&self) -> Option<Millis> {
        self.order.first().map(|&(at, _)| Millis(at))
    }

    /// Returns true if any field has expired at `now`.
    #[inline]
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        self.first().is_some_and(|at| at <= now)
    }

    pub fn get(&self, field: &[u8]) -> Option<Millis> {
        self.at.get(field).map(read)
    }

    pub(crate) fn is_expired(&self, field: &[u8], now: Millis) -> bool {
        self.is_due(now) && self.get(field).is_some_and(|at| at <= now)
    }

    /// Returns the number of expired fields, in time proportional to that number.
    pub(crate) fn count_expired(&self, now: Millis) -> usize {
        self.order.range(..=(now.0, u64::MAX)).count()
    }

    pub(super) fn set(&mut self, field: &[u8], expire_at: Millis) {
        let hash = self.at.hash(field);
        match self.at.get_hashed(hash, field).map(read) {
            Some(old) if old == expire_at => return,
            Some(old) => _ = self.order.remove(&(old.0, hash)),
            None => {}
        }
        self.at.insert_hashed(hash, field, &expire_at.0.to_le_bytes());
        self.order.insert((expire_at.0, hash));
    }

    /// Clears the TTL of a field. Returns false if it had none.
    pub(super) fn clear(&mut self, field: &[u8]) -> bool {
        let hash = self.at.hash(field);
        let Some(expire_at) = self.at.get_hashed(hash, field).map(read) else {
            return false;
        };
        self.order.remove(&(expire_at.0, hash));
        self.at.remove_hashed(hash, field)
    }

    /// Removes and returns the field with the earliest expire time, if that field has expired.
    pub(super) fn pop_expired(&mut self, now: Millis) -> Option<Vec<u8>> {
        while self.is_due(now) {
            let (expire_at, hash) = self.order.pop_first()?;
            let found = self.at.find_by_hash(hash, |_, at| read(at) == Millis(expire_at));
            if let Some(field) = found.map(|(field, _)| field.to_vec()) {
                self.at.remove_hashed(hash, &field);
                return Some(field);
            }
        }
        None
    }

    /// Estimates the heap usage in bytes, assuming that the B-tree nodes are two thirds full.
    pub(super) fn memory(&self) -> usize {
        size_of::<FieldExpires>() + self.at.memory() + self.order.len() * 3 / 2 * size_of::<(i64, u64)>()
    }

    pub(super) fn free_effort(&self) -> usize {
        self.at.free_effort() + self.order.len() / 8
    }
}

fn read(bytes: &[u8]) -> Millis {
    Millis(i64::from_le_bytes(bytes.try_into().expect("an expire time has eight bytes")))
}
