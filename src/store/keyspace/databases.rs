//! Access to the databases for code that does not follow a command's lookup rules, such as loading and eviction.
//!
//! These functions ignore expire times and record no [`Effects`](crate::call::Effects).
//!
//! Invariants: each function either records its change in the stream of key changes, or changes no key.
//!
//! Counterpart in C Redis: `dbAddRDBLoad`, `dbGenericDelete`, `dbSwapDatabases`, `swapMainDbWithTempDb`.

use redstart_base::millis::Millis;

use super::changes::{DbChange, KeyChange, Removal};
use super::{Db, EntryRef, Expire, Keyspace, NewValue, RemovedValue};
use crate::call::DbId;

impl Keyspace {
    /// Returns the allocated databases, indexed by their ids.
    #[inline]
    pub fn dbs(&self) -> &[Db] {
        &self.dbs
    }

    /// Stores a key with the LRU/LFU bits `access`. Returns the old value if the key existed.
    pub fn insert(
        &mut self,
        db: DbId,
        key: &[u8],
        value: NewValue<'_>,
        expire: Expire,
        access: u32,
        now: Millis,
    ) -> Option<RemovedValue> {
        if value.is_indexed() {
            self.set_changes_enabled(true);
        }
        self.changes.record(db, key, KeyChange::Write);
        self.dbs[db.0 as usize].put(key, value, expire, access, now)
    }

    /// Removes a key, whether or not it has expired. Returns its value if it existed.
    pub fn remove(&mut self, db: DbId, key: &[u8], why: Removal) -> Option<RemovedValue> {
        let removed = self.dbs[db.0 as usize].remove(key)?;
        self.changes.record(db, key, KeyChange::Remove(why));
        Some(removed)
    }

    pub(crate) fn swap(&mut self, first: DbId, second: DbId) {
        self.changes.record_database(DbChange::Swapped(first, second));
        self.dbs.swap(first.0 as usize, second.0 as usize);
    }

    /// Swaps a database with the same database of another keyspace, without copying a key.
    pub fn swap_with(&mut self, other: &mut Keyspace, db: DbId) {
        std::mem::swap(self.db_for_loading(db), other.db_for_loading(db));
        self.enable_changes_for_loaded_values();
        other.enable_changes_for_loaded_values();
    }

    /// Returns a database for the RDB loader to fill, and records it as loaded. Subscribers then scan all its keys, so
    /// this is no way to change a single key.
    #[inline]
    pub fn db_for_loading(&mut self, db: DbId) -> &mut Db {
        self.changes.record_database(DbChange::Loaded(db));
        &mut self.dbs[db.0 as usize]
    }

    /// Replaces the databases, which the caller has flushed, with those that an async load has filled.
    pub fn install_loaded(&mut self, loaded: Vec<Db>) {
        for (index, mut new) in (0..self.dbs.len()).zip(loaded) {
            let db = &mut self.dbs[index];
            if !(db.is_empty() && new.is_empty()) {
                self.changes.record_database(DbChange::Loaded(DbId(index as u32)));
            }
            new.entries.hide_slots(&db.entries.hidden_slots());
            // The mode may have changed during the load.
            new.entries.set_compression_mode(db.entries.compression_mode());
            *db = new;
        }
        self.enable_changes_for_loaded_values();
    }

    /// Hides the keys of exactly these hash slots in all databases, because another node serves them. Hidden keys are
    /// not listed, counted, evicted or actively expired. Commands that name such a key still find it.
    pub fn hide_slots(&mut self, slots: &[usize]) {
        self.dbs.for_each(|db| db.entries.hide_slots(slots));
    }

    /// Presizes the table of a database for `expected` keys.
    pub fn reserve(&mut self, db: DbId, expected: usize) {
        self.dbs[db.0 as usize].entries.reserve(expected);
    }

    /// Performs up to `steps` deferred resizing steps in each table.
    pub fn rebalance_tables(&mut self, steps: usize) {
        self.dbs.for_each_maintained(|db| _ = db.entries.rebalance(steps));
    }

    /// Returns a random entry of a database. The key may have expired.
    pub(crate) fn random_entry(&mut self, db: DbId) -> Option<EntryRef<'_>> {
        self.dbs[db.0 as usize].entries.random_visible(&mut self.rng)
    }

    /// Removes all databases without freeing them. At exit, the kernel reclaims that memory much faster.
    pub fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.dbs));
    }
}
