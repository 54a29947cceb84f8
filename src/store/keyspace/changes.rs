//! The stream of key changes, for subscribers that keep data derived from keys, such as an index.
//!
//! The keyspace records a key whenever it modifies it or gives a command mutable access to it. Command handlers report
//! nothing themselves. Delivery looks each recorded key up, so a subscriber receives the key's current state once,
//! however often the command has changed it. A handler can spare subscribers work with [`Keyspace::write_part`].
//!
//! Invariants: only `keyspace` can borrow one of its databases mutably. A subscriber that applies every [`Change`] in
//! order knows all stored keys, including those that are logically expired. Nothing is recorded while the stream is
//! disabled.
//!
//! Counterpart in C Redis: the keyspace notifications and server events of modules.

use std::ops::Range;

use super::{EntryRef, Keyspace};
use crate::call::DbId;

/// Why a key was removed. A replica and an AOF replay see expiry, eviction and migration as `Deleted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// A command deleted the key or the last element of its value.
    Deleted,
    /// The key expired, or active expiry deleted the last field of its hash.
    Expired,
    Evicted,
    /// RENAME or RENAMENX. The new name is reported as written.
    Renamed,
    /// MOVE. The key in the other database is reported as written.
    Moved,
    /// MIGRATE moved the key, or its hash slot now belongs to another node.
    Migrated,
}

/// One change of the dataset, as a subscriber receives it.
#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// The key exists and may have a new value, type or expire time. A write command that fails or changes nothing can
    /// report this too.
    Written(DbId, EntryRef<'a>),
    /// The key may have a new expire time. Its value is unchanged.
    ExpireChanged(DbId, EntryRef<'a>),
    /// The key does not exist. The subscriber may never have seen it, if the same command created it.
    Removed(DbId, &'a [u8], Removal),
    Database(DbChange),
}

/// A change of a whole database. Its keys are not reported individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DbChange {
    /// All keys were removed. Also reported for a database that was empty.
    Flushed(DbId),
    Swapped(DbId, DbId),
    /// An RDB file has added or replaced keys, even if the load then failed. The subscriber must scan the database.
    Loaded(DbId),
}

/// What a command did, or was able to do, with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyChange {
    Write,
    /// The command could change the expire time or delete the key, but could not change the value.
    Expire,
    Remove(Removal),
}

struct KeyRecord {
    db: DbId,
    /// The position of the key in `ChangeLog::names`.
    name: Range<usize>,
    change: KeyChange,
}

/// The capacity, in records and in bytes of key names, that the log keeps after a delivery.
const RETAINED_RECORDS: usize = 1024;
const RETAINED_NAME_BYTES: usize = 32 * 1024;
/// A longer name of a part is not kept, so the whole value counts as written.
const MAX_PART_BYTES: usize = 1024;

/// The changes that have not been delivered yet.
#[derive(Default)]
pub(super) struct ChangeLog {
    enabled: bool,
    /// True if there is something to deliver. Kept as a flag, because the server tests it after every command.
    pending: bool,
    /// True while an RDB file is loaded into the databases. Its keys are reported once, at the end.
    loading: bool,
    /// Delivered before `keys`.
    databases: Vec<DbChange>,
    keys: Vec<KeyRecord>,
    names: Vec<u8>,
    /// If not empty, all of `keys` are writes to this part of one value.
    part: Vec<u8>,
}

impl ChangeLog {
    #[inline(always)]
    pub(super) fn record(&mut self, db: DbId, key: &[u8], change: KeyChange) {
        if self.enabled {
            self.push(db, key, change);
        }
    }

    #[cold]
    #[inline(never)]
    fn push(&mut self, db: DbId, key: &[u8], change: KeyChange) {
        let name = self.names.len()..self.names.len() + key.len();
        self.names.extend_from_slice(key);
        self.part.clear();
        self.keys.push(KeyRecord { db, name, change });
        self.pending = !self.loading;
    }

    #[inline(always)]
    pub(super) fn record_database(&mut self, change: DbChange) {
        if self.enabled {
            self.push_database(change);
        }
    }

    /// Records `change` and adjusts the key records made before it, which are delivered after it.
    #[cold]
    fn push_database(&mut self, change: DbChange) {
        match change {
            DbChange::Loaded(_) if self.databases.last() == Some(&change) => return,
            DbChange::Loaded(_) => {}
            DbChange::Flushed(db) => self.keys.retain(|record| record.db != db),
            DbChange::Swapped(first, second) => {
                for record in self.keys.iter_mut().filter(|record| record.db == first || record.db == second) {
                    record.db = if record.db == first { second } else { first };
                }
            }
        }
        self.databases.push(change);
        self.pending = !self.loading;
    }

    fn limit_to_part(&mut self, key: &[u8], part: &[u8]) {
        let writes_key = |it: &KeyRecord| it.change == KeyChange::Write && self.names[it.name.clone()] == *key;
        if part.len() <= MAX_PART_BYTES && !self.keys.is_empty() && self.keys.iter().all(writes_key) {
            part.clone_into(&mut self.part);
        }
    }

    /// Merges the records of each key into its first one.
    fn merge_duplicates(&mut self) {
        let ChangeLog { keys, names, .. } = self;
        let identity = |record: &KeyRecord| (record.db, &names[record.name.clone()]);
        keys.sort_by_key(identity);
        keys.dedup_by(|later, first| {
            let is_same = identity(later) == identity(first);
            if is_same && later.change != KeyChange::Expire {
                first.change = later.change;
            }
            is_same
        });
        keys.sort_unstable_by_key(|record| (record.name.start, record.name.end));
    }

    fn clear(&mut self) {
        self.pending = false;
        self.part.clear();
        self.databases.clear();
        self.keys.clear();
        self.keys.shrink_to(RETAINED_RECORDS);
        self.names.clear();
        self.names.shrink_to(RETAINED_NAME_BYTES);
    }
}

impl Keyspace {
    /// Enables or disables the stream. Disabling it discards the changes that have not been delivered.
    pub fn set_changes_enabled(&mut self, enabled: bool) {
        self.changes.enabled = enabled;
        if !enabled {
            self.changes.clear();
        }
    }

    /// Enables the stream if a load has stored values that belong in an index, and reports their databases as loaded.
    pub(super) fn enable_changes_for_loaded_values(&mut self) {
        if !self.changes.enabled {
            for (db, _) in (0..).zip(self.dbs.iter()).filter(|(_, db)| db.has_indexed_values) {
                self.changes.enabled = true;
                self.changes.record_database(DbChange::Loaded(DbId(db)));
            }
        }
    }

    /// Suspends delivery while an RDB file is loaded into the databases, or resumes it.
    pub fn set_loading(&mut self, loading: bool) {
        if self.changes.loading && !loading {
            self.enable_changes_for_loaded_values();
        }
        let log = &mut self.changes;
        log.loading = loading;
        log.pending = !(loading || log.databases.is_empty() && log.keys.is_empty());
    }

    /// Runs `write`, which may change only one part of the value of `key`, and not its expire time. The type of the value
    /// defines what `part` means: for a JSON document, it is a path.
    #[inline]
    pub fn write_part<R>(&mut self, key: &[u8], part: &[u8], write: impl FnOnce(&mut Keyspace) -> R) -> R {
        let is_first = self.changes.enabled && self.changes.keys.is_empty();
        let result = write(self);
        if is_first {
            self.changes.limit_to_part(key, part);
        }
        result
    }

    /// During a delivery, returns the part that [`Keyspace::write_part`] was given, if nothing else has been written.
    pub fn written_part(&self) -> Option<&[u8]> {
        (!self.changes.part.is_empty()).then_some(self.changes.part.as_slice())
    }

    /// Returns true if there are changes to deliver.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        self.changes.pending
    }

    /// Passes the recorded changes to `subscriber`: first those of whole databases, then the keys in the order in which
    /// they were first changed. The subscriber can read the keyspace, which already reflects all of them.
    pub fn deliver_changes(&mut self, mut subscriber: impl FnMut(&Keyspace, Change<'_>)) {
        self.changes.merge_duplicates();
        for change in &self.changes.databases {
            subscriber(self, Change::Database(*change));
        }
        for &KeyRecord { db, ref name, change, .. } in &self.changes.keys {
            let (entries, key) = (&self.db(db).entries, &self.changes.names[name.clone()]);
            let change = match (entries.get(entries.hash(key), key), change) {
                (Some(entry), KeyChange::Expire) => Change::ExpireChanged(db, entry),
                (Some(entry), _) => Change::Written(db, entry),
                (None, KeyChange::Remove(why)) => Change::Removed(db, key, why),
                (None, _) => Change::Removed(db, key, Removal::Deleted),
            };
            subscriber(self, change);
        }
        self.changes.clear();
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::millis::Millis;

    use super::*;
    use crate::call::Effects;
    use crate::keyspace::{Expire, NewValue};

    fn insert(ks: &mut Keyspace, db: u32, key: &str) {
        ks.insert(DbId(db), key.as_bytes(), NewValue::Int(1), Expire::Clear, 0, Millis(0));
    }

    #[test]
    fn key_changes_are_not_recorded_without_a_subscriber() {
        let mut ks = Keyspace::new(2, 1);
        insert(&mut ks, 0, "a");
        ks.swap(DbId(0), DbId(1));
        assert!(!ks.has_changes());
        assert_eq!((ks.changes.keys.capacity(), ks.changes.databases.capacity()), (0, 0));
    }

    #[test]
    fn key_changes_name_a_part_only_if_nothing_else_was_written() {
        let mut ks = Keyspace::new(1, 1);
        ks.set_changes_enabled(true);
        for (before, key, after) in [(true, "a", false), (false, "a", false), (false, "b", false), (false, "a", true)] {
            if before {
                insert(&mut ks, 0, "a");
            }
            ks.write_part(b"a", b"part", |ks| insert(ks, 0, key));
            if after {
                insert(&mut ks, 0, "a");
            }
            let expected = (!before && !after && key == "a").then_some(&b"part"[..]);
            ks.deliver_changes(|ks, _| assert_eq!(ks.written_part(), expected));
            assert_eq!(ks.written_part(), None);
        }
    }

    #[test]
    fn key_changes_follow_a_later_swap_or_flush_of_their_database() {
        let mut ks = Keyspace::new(3, 1);
        ks.set_changes_enabled(true);
        [(0, "z"), (2, "flushed"), (1, "a"), (0, "z")].into_iter().for_each(|(db, key)| insert(&mut ks, db, key));
        ks.swap(DbId(0), DbId(1));
        ks.flush(2..3, false, &mut Effects::default());
        let mut seen = Vec::new();
        ks.deliver_changes(|_, change| match change {
            Change::Database(change) => seen.push(format!("{change:?}")),
            Change::Written(db, entry) => seen.push(format!("{} {}", db.0, entry.key().escape_ascii())),
            Change::ExpireChanged(..) | Change::Removed(..) => panic!("the keys exist"),
        });
        assert_eq!(seen, ["Swapped(DbId(0), DbId(1))", "Flushed(DbId(2))", "1 z", "0 a"]);
        assert!(!ks.has_changes());
    }
}
