//! Queries without side effects. Unlike a lookup, they neither delete an expired key nor count as an access.

use redstart_base::millis::Millis;
use redstart_base::slots::Slot;

use super::{Db, Keyspace};
use crate::call::DbId;

impl Keyspace {
    pub fn is_key_expired(&self, db: DbId, key: &[u8], now: Millis) -> bool {
        let entries = &self.db(db).entries;
        entries.get(entries.hash(key), key).is_some_and(|e| e.is_expired(now))
    }

    pub fn key_exists(&self, db: DbId, key: &[u8]) -> bool {
        let entries = &self.db(db).entries;
        entries.get(entries.hash(key), key).is_some()
    }

    /// Returns the number of stored keys of a slot in all databases.
    pub fn count_in_slot(&self, slot: Slot) -> usize {
        self.dbs.with_keys().map(|(_, db)| db.entries.count_in_slot(slot.index())).sum()
    }

    pub fn stored_keys_in_slot(&self, db: DbId, slot: Slot, count: usize) -> Vec<Box<[u8]>> {
        let entries = self.db(db).entries.entries_in_slot(slot.index(), count);
        entries.into_iter().map(|entry| entry.key().into()).collect()
    }

    /// Returns the bytes used by the databases' hash tables and their expiry and slot indexes.
    pub fn table_memory(&self) -> usize {
        let of = |db: &Db| db.entries.table().memory_usage() + db.wheel_bytes() + db.entries.by_slot_bytes();
        self.dbs().iter().map(of).sum()
    }
}
