//! Active expiry of hash fields.
//!
//! Each database has a second timing wheel, with one live record for each hash that has field TTLs. When the record
//! fires, the hash's expired fields are deleted, and the key is deleted with its last field. The hash itself tracks
//! which field expires next.
//!
//! Invariants: a hash with field TTLs has a record that fires at or before its earliest expire time, and stores the id
//! of that record. All other records are stale, as in the wheel for keys. Hashes without field TTLs have no live
//! record.
//!
//! Counterpart in C Redis: `db->hexpires` of 7.4, `hashTypeDbActiveExpireFields`.

use redstart_base::millis::Millis;

use super::{Db, Entries, ExpireIndex, HIDDEN_RETRY_MS, sweep};
use crate::ds::wheel::{Fired, SlotId, Wheel};
use crate::keyspace::entry::{EntryRef, NewValue, RemovedValue};
use crate::value::{Hash, InlineEncoding, Typed, Value, ValueRef};

/// The timing wheel for hashes with field TTLs.
#[derive(Default)]
pub(super) struct HashWheel {
    wheel: Wheel,
}

/// The events that active expiry reports while it deletes the expired fields of one hash, in the order in which they
/// occur.
pub enum FieldExpireStep<'a> {
    /// A field was deleted. Holds the key and the field.
    Field(&'a [u8], &'a [u8]),
    /// Active expiry has finished deleting fields of this hash for now. Holds the key.
    Hash(&'a [u8]),
    /// The key was deleted because its last field expired.
    Key(&'a [u8]),
    Value(RemovedValue),
}

impl HashWheel {
    /// Ensures that the hash value `fields` has a timing wheel record that fires no later than its earliest field
    /// expire time. `hash` is the hash code of its key.
    pub(super) fn schedule(&mut self, fields: &mut Hash, hash: u64, now: Millis) {
        let Some(first) = fields.as_ref().expire_lower_bound().filter(|_| fields.as_ref().has_expiring_field()) else {
            // The last expiring field is gone, so INFO must not count the hash any more.
            if fields.as_ref().wheel_record().is_some() {
                self.wheel.mark_stale();
                fields.set_wheel_record(None);
            }
            return;
        };
        match fields.as_ref().wheel_record() {
            Some((fires_at, _)) if fires_at <= first => return,
            Some(_) => self.wheel.mark_stale(),
            None => {}
        }
        fields.set_wheel_record(Some((first, self.wheel.schedule(now, hash, first).0)));
    }

    /// Schedules field expiry for a value that is about to be stored under the key with this hash. If the value was
    /// moved from another key, the id of its old wheel record is discarded.
    #[inline]
    pub(super) fn adopt(&mut self, value: &mut NewValue<'_>, hash: u64, now: Millis) {
        debug_assert!(
            !matches!(value, NewValue::Small(InlineEncoding::ListpackEx, _)),
            "the wheel record would belong to another key"
        );
        if let NewValue::Object(object) = value
            && let Value::Hash(fields) = &mut **object
        {
            fields.set_wheel_record(None);
            self.schedule(fields, hash, now);
        }
    }

    /// Marks the entry's timing wheel record for field expiry as stale. Called before the entry's value is removed or
    /// replaced.
    #[inline]
    pub(super) fn on_remove(&mut self, entry: EntryRef<'_>) {
        if !entry.is_string() && record_id(entry).is_some() {
            self.wheel.mark_stale();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wheel.is_empty()
    }

    /// Returns the number of hashes with field TTLs. Each has one live record in this timing wheel.
    pub(super) fn hashes(&self) -> usize {
        self.wheel.len().saturating_sub(self.wheel.stale())
    }

    pub(super) fn memory_usage(&self) -> usize {
        self.wheel.memory_usage()
    }

    pub(super) fn next_due(&self, now: Millis) -> Option<Millis> {
        self.wheel.next_due(now)
    }

    pub(super) fn sweep(&mut self, budget: usize, entries: &mut Entries) -> bool {
        let is_live = |hash40, id: SlotId| entries.find_by_hash(hash40, |e| record_id(e) == Some(id.0)).is_some();
        sweep(&mut self.wheel, budget, is_live)
    }
}

/// Returns the id of the timing wheel record that schedules the entry's field expiry, if the entry is a hash that has
/// one.
fn record_id(entry: EntryRef<'_>) -> Option<u16> {
    match entry.uncompressed_collection() {
        Some(ValueRef::Hash(hash)) => hash.wheel_record().map(|(_, record)| record),
        _ => None,
    }
}

impl Db {
    /// Deletes expired hash fields, doing at most `budget` steps of work. Returns true if more expired fields may
    /// remain.
    pub(crate) fn expire_fields(
        &mut self,
        now: Millis,
        budget: usize,
        mut report: impl FnMut(FieldExpireStep<'_>),
    ) -> bool {
        if self.hashes.is_empty() {
            return false;
        }
        let mut fired = std::mem::take(&mut self.fired);
        let progress = self.hashes.wheel.advance(now, budget, &mut fired);
        let mut left = budget;
        for record in &fired {
            self.expire_fields_of(record, now, &mut left, &mut report);
        }
        fired.clear();
        self.fired = fired;
        progress.more || left == 0
    }

    fn expire_fields_of(
        &mut self,
        fired: &Fired,
        now: Millis,
        budget: &mut usize,
        report: &mut impl FnMut(FieldExpireStep<'_>),
    ) {
        let Db { entries, wheel, volatile, expire_sum, hashes, .. } = self;
        let Some(mut entry) = entries.find_by_hash(fired.hash40, |e| record_id(e) == Some(fired.id.0)) else {
            hashes.wheel.on_stale_fired();
            return;
        };
        let (key, is_hidden) = (entry.entry().key().to_vec(), entry.is_hidden());
        let (meta, access, before) = (entry.entry().expire_meta(), entry.entry().access(), *budget);
        let spare = entry.entry().object().map_or(0, Value::spare_bytes);
        // A small hash stored inside its entry is modified in a copy and then written back.
        let mut copy = entry.entry().small().map(|(encoding, bytes)| Value::from_inline(encoding, bytes.to_vec()));
        let value = copy.as_mut().or_else(|| entry.object_mut());
        let hash = value.and_then(Hash::of_mut).expect("only hashes have a record in this wheel");
        if !is_hidden {
            hash.expire(now, budget, |field| report(FieldExpireStep::Field(&key, field)));
        }
        if *budget < before {
            report(FieldExpireStep::Hash(&key));
        }
        let is_empty = hash.is_empty();
        if is_hidden {
            let due = now.plus(HIDDEN_RETRY_MS);
            hash.set_wheel_record(Some((due, hashes.wheel.schedule(now, fired.hash40, due).0)));
        } else if !is_empty {
            hash.drop_empty_expires();
            hash.set_wheel_record(None);
            hashes.schedule(hash, fired.hash40, now);
        }
        entry.update_spare_bytes(spare);
        if is_empty {
            report(FieldExpireStep::Key(&key));
            ExpireIndex { wheel, volatile, expire_sum }.update(meta, None, fired.hash40, now);
            report(FieldExpireStep::Value(entry.remove()));
        } else if let Some(copy) = copy {
            entry.replace(meta, access, NewValue::Object(Box::new(copy)));
        }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;

    use super::*;
    use crate::keyspace::db::STALE_FLOOR;
    use crate::keyspace::{Expire, ValueGuard};
    use crate::value::Limits;

    fn put(db: &mut Db, key: &str, fields: i64, expire_at: impl Fn(i64) -> i64) {
        let limits = Limits::new(HashSeed::new(1));
        let mut hash = Hash::default();
        for n in 0..fields {
            hash.set(n.to_string().as_bytes(), b"v", &limits);
            hash.set_expire(n.to_string().as_bytes(), Some(Millis(expire_at(n))), limits.seed);
        }
        let value = NewValue::Object(Box::new(hash.into_value()));
        db.put(key.as_bytes(), value, Expire::Clear, 0, Millis(0));
    }

    #[test]
    #[ignore = "slow"]
    fn field_expiry_is_on_time_and_respects_the_budget() {
        let mut db = Db::new(HashSeed::new(1));
        for key in 0..50 {
            put(&mut db, &format!("key{key}"), 100, |n| 1_000 + 100 * n + key);
        }
        let mut gone = 0;
        for now in (0..12_000).step_by(10) {
            let now = Millis(now);
            loop {
                let mut step = 0;
                let more = db.expire_fields(now, 7, |event| match event {
                    FieldExpireStep::Field(key, field) => {
                        let number = |text: &[u8]| std::str::from_utf8(text).unwrap().parse::<i64>().unwrap();
                        let due = 1_000 + 100 * number(field) + number(&key[3..]);
                        assert!((now.0 - 9..=now.0).contains(&due), "{due} at {}", now.0);
                        step += 1;
                    }
                    FieldExpireStep::Key(_) => gone += 1,
                    FieldExpireStep::Hash(_) | FieldExpireStep::Value(_) => {}
                });
                assert!(step <= 7);
                if !more {
                    break;
                }
            }
        }
        assert_eq!((gone, db.len(), db.hashes.is_empty()), (50, 0, true));
    }

    #[test]
    fn field_expiry_of_a_large_hash_is_incremental() {
        let mut db = Db::new(HashSeed::new(1));
        put(&mut db, "key", 10_000, |_| 500);
        assert!(!db.expire_fields(Millis(499), 1_000, |_| panic!("nothing is due")));
        let mut steps = 0;
        while db.expire_fields(Millis(500), 1_000, |_| {}) {
            steps += 1;
        }
        assert!((10..13).contains(&steps) && db.is_empty(), "{steps}");
    }

    #[test]
    fn hash_keeps_one_wheel_record_across_modifications() {
        let (mut db, limits) = (Db::new(HashSeed::new(1)), Limits::new(HashSeed::new(1)));
        let mut scratch = Vec::new();
        put(&mut db, "key", 5, |n| (1 << 30) + n);
        // These field counts cover a listpack inside the entry, a heap-allocated listpack and a hash table.
        for fields in [10, 400, 600] {
            for n in 0..fields {
                let (key_entry, _) = db.key_entry(db.entries.hash(b"key"), b"key", Millis(0), Millis(0));
                let mut hash = ValueGuard::<Hash>::existing(key_entry, b"key", &mut scratch).unwrap();
                hash.set_value(n.to_string().as_bytes(), b"w", &limits);
                hash.set_expire(b"1", Some(Millis(1 << 31)), limits.seed);
            }
            assert_eq!((db.hashes.wheel.len(), db.hashes.wheel.stale()), (1, 0));
        }
        // Replacing the value creates a new timing wheel record and makes the old record stale.
        put(&mut db, "key", 5, |n| (1 << 29) + n);
        assert_eq!((db.hashes.wheel.len(), db.hashes.hashes()), (2, 1));
        db.remove(b"key");
        assert_eq!(db.hashes.hashes(), 0);
    }

    #[test]
    fn key_expiry_makes_the_field_expiry_record_stale() {
        let mut db = Db::new(HashSeed::new(1));
        put(&mut db, "key", 5, |n| 1_000 + n);
        db.set_expire(b"key", Some(Millis(500)), Millis(0));
        while db.expire_some(Millis(500), 100, |_| {}) {}
        assert_eq!((db.len(), db.hashes.hashes(), db.hashes.wheel.stale()), (0, 0, 1));
        db.expire_fields(Millis(1_000), 100, |_| panic!("no field is left"));
        assert_eq!((db.hashes.is_empty(), db.hashes.wheel.stale()), (true, 0));
    }

    #[test]
    fn stale_field_expiry_records_are_swept() {
        let mut db = Db::new(HashSeed::new(1));
        put(&mut db, "stays", 1, |_| 1 << 30);
        for round in 0..20_000 {
            put(&mut db, "key", 1, |_| (1 << 30) + round);
            if round % 2 == 0 {
                db.remove(b"key");
            }
            db.sweep(100);
        }
        let records = db.hashes.wheel.len();
        assert!(records < 3 * STALE_FLOOR, "{records}");
        let mut gone = 0;
        while db.expire_fields(Millis((1 << 30) + 30_000), 10_000, |event| {
            gone += matches!(event, FieldExpireStep::Key(_)) as usize;
        }) {}
        assert_eq!((gone, db.len()), (2, 0));
    }
}
