//! [`Deadlines`]: when the fields of one hash expire.
//!
//! *Duty:* a field's deadline, and which deadline comes first. A hash without field deadlines has none of this.
//! *Does not know:* the fields' values, events; who calls when the first deadline has come: the database's wheel of
//! hashes does (`keyspace/db/fields.rs`), which keeps what it needs for that in [`Deadlines::filed`].
//! *Invariants:* `order` holds the deadline and the hash of every field in `at`. (Of two fields that share both, which
//! is one chance in 2^64, the second has no place of its own there: it is hidden on time and removed late.)
//! *Counterpart in C Redis:* the private `ebuckets` of a hash in 7.4, `hashTypeSetEx`.

use std::collections::BTreeSet;

use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::ds::dict::Dict;

#[derive(Clone, Debug)]
pub struct FieldExpires {
    /// Field → deadline, eight bytes.
    pub(super) at: Dict,
    order: BTreeSet<(i64, u64)>,
    /// The one record in the database's wheel that counts, and when it fires: at the first deadline or before.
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

    /// The first deadline of all.
    pub fn first(&self) -> Option<Millis> {
        self.order.first().map(|&(at, _)| Millis(at))
    }

    /// Some field's time has come.
    #[inline]
    pub fn is_due(&self, now: Millis) -> bool {
        self.first().is_some_and(|at| at <= now)
    }

    pub fn get(&self, field: &[u8]) -> Option<Millis> {
        self.at.get(field).map(read)
    }

    pub fn is_expired(&self, field: &[u8], now: Millis) -> bool {
        self.is_due(now) && self.get(field).is_some_and(|at| at <= now)
    }

    /// How many fields are overdue: takes as long as they are many.
    pub fn count_expired(&self, now: Millis) -> usize {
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

    /// Takes a field's deadline away; `false` if it had none.
    pub(super) fn clear(&mut self, field: &[u8]) -> bool {
        let hash = self.at.hash(field);
        let Some(expire_at) = self.at.get_hashed(hash, field).map(read) else {
            return false;
        };
        self.order.remove(&(expire_at.0, hash));
        self.at.remove_hashed(hash, field)
    }

    /// Takes the field out whose deadline was first, if it has come.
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

    /// Heap bytes, roughly: a set's nodes are two thirds full.
    pub(super) fn memory(&self) -> usize {
        size_of::<FieldExpires>() + self.at.memory() + self.order.len() * 3 / 2 * size_of::<(i64, u64)>()
    }

    pub(super) fn free_effort(&self) -> usize {
        self.at.free_effort() + self.order.len() / 8
    }
}

fn read(bytes: &[u8]) -> Millis {
    Millis(i64::from_le_bytes(bytes.try_into().expect("a deadline has eight bytes")))
}
