//! Queries without side effects. Unlike a lookup, they neither delete an expired key nor count as an access.

use super::{Db, Keyspace};
use crate::base::millis::Millis;
use crate::base::slots::Slot;
use crate::call::DbId;

impl Keyspace {
    pub(crate) fn is_key_expired(&self, db: DbId, key: &[u8], now: Millis) -> bool {
        let entries = &self.db(db).entries;
        entries.get(entries.hash(key), key).is_some_and(|e| e.is_expired(now))
    }

    pub(crate) fn key_exists(&self, db: DbId, key: &[u8]) -> bool {
        let entries = &self.db(db).entries;
        entries.get(entries.hash(key), key).is_some()
    }

    /// Returns the number of stored keys of a slot in all databases.
    pub(crate) fn count_in_slot(&self, slot: Slot) -> usize {
        self.dbs().iter().map(|db| db.entries.count_in_slot(slot.index())).sum()
    }

    pub(crate) fn stored_keys_in_slot(&self, db: DbId, slot: Slot, count: usize) -> Vec<Box<[u8]>> {
        let entries = self.db(db).entries.entries_in_slot(slot.index(), count);
        entries.into_iter().map(|entry| entry.key().into()).collect()
    }

    /// Returns the bytes used by the databases' hash tables and their expiry and slot indexes.
    pub(crate) fn table_memory(&self) -> usize {
        let of = |db: &Db| db.entries.table().memory_usage() + db.wheel_bytes() + db.entries.by_slot_bytes();
        self.dbs().iter().map(of).sum()
    }
}
