//! Secondary indexes over hashes and JSON documents, and the FT.* commands. See docs/internals/search.md.
//!
//! | files | contents |
//! |---|---|
//! | `schema/`, `filter` | the definition of an index |
//! | `index/` | the contents of an index |
//! | `query/` | parsing, planning, evaluating and scoring queries |
//! | `document`, `text`, `chinese`, `geo` | reading values, and analysing them |
//! | `deadline`, `memory` | the limits on the time and the memory of a query |
//! | `aggregate/` | FT.AGGREGATE, its expressions and its cursors; FT.HYBRID |
//! | `suggestions`, `dictionaries` | the FT.SUG* and FT.DICT* commands |
//! | `catalog/`, `cluster` | sharing definitions with the other masters of a cluster, and querying them |
//! | `commands/` | the command handlers |
//! | `persistence/` | definitions and HNSW graphs in RDB files |
//!
//! Invariants: indexes cover database 0 only. The server passes every change of a key to [`Search::apply`] before the
//! next command runs, and supplies the clock for time limits.
//!
//! Counterpart in C Redis: the RediSearch module.

pub mod aggregate;
mod args;
pub(crate) mod catalog;
mod chinese;
mod cluster;
pub(crate) mod commands;
pub(crate) mod deadline;
mod dictionaries;
mod document;
mod filter;
pub mod fuzzing;
mod geo;
mod index;
mod memory;
pub(crate) mod persistence;
mod query;
mod schema;
mod settings;
mod suggestions;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_store::call::{DbId, Garbage};
use redstart_store::keyspace::{Change, Db, DbChange};
use redstart_store::value::module::ModuleType;

use self::aggregate::OpenCursors;
use self::catalog::{LastFlush, RecentChanges, Versions};
use self::deadline::Deadline;
use self::dictionaries::Dictionaries;
use self::index::Index;
use self::index::prefixes::Prefixes;
use super::Family;

pub(super) const FAMILY: Family = Family {
    module: &settings::MODULE,
    types: &[ModuleType::of::<suggestions::Suggestions>()],
    commands: suggestions::COMMANDS,
};

/// The database whose keys are indexed.
pub(crate) const INDEXED_DB: DbId = DbId(0);

/// The server-wide state of search.
#[derive(Debug, Default)]
pub(crate) struct Search {
    /// Add an index with [`Search::insert`], and pass a removed one to [`Search::discard`]. Both update `prefixes`.
    indexes: BTreeMap<Vec<u8>, Index>,
    prefixes: Prefixes,
    cursors: OpenCursors,
    dictionaries: Dictionaries,
    versions: Versions,
    recent_changes: RecentChanges,
    last_flush: LastFlush,
    /// Dropped indexes that the server has yet to pass to its background thread.
    garbage: Vec<Garbage>,
    /// True if an index may be scanning or there may be garbage.
    has_work: bool,
    /// True if the scans wait until the server is below `maxmemory`.
    pub(super) is_paused: bool,
    has_been_paused: bool,
    /// True if only the definitions are needed. The indexes stay empty, and their scans stay pending.
    pub(super) skips_indexing: bool,
}

impl Search {
    /// Returns true if there is no state that depends on the keyspace or must be saved.
    pub(crate) fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.dictionaries.is_empty()
    }

    /// Returns true if [`Search::work`] has something to do.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.has_work
    }

    /// Returns a slow function that loads what an index will need. The caller should run it on another thread.
    pub fn preload(&self) -> Option<fn()> {
        let has_chinese = self.indexes.values().any(|index| index.definition.can_hold_chinese());
        (has_chinese && !self.skips_indexing).then_some(chinese::load_dictionary)
    }

    /// Updates the indexes for one change of the dataset. `part` is the only part of the value that was written, if known.
    pub(crate) fn apply(&mut self, change: Change<'_>, part: Option<&[u8]>) {
        match change {
            Change::Written(INDEXED_DB, entry) => self.update(entry.key(), |index| index.on_written(entry, part)),
            Change::ExpireChanged(INDEXED_DB, entry) => {
                self.update(entry.key(), |index| index.on_expire_changed(entry))
            }
            Change::Removed(INDEXED_DB, key, _) => self.update(key, |index| index.on_removed(key)),
            Change::Database(DbChange::Flushed(INDEXED_DB)) => self.clear(),
            Change::Database(DbChange::Loaded(INDEXED_DB)) => self.rebuild(),
            Change::Database(DbChange::Swapped(first, second)) if (first == INDEXED_DB) != (second == INDEXED_DB) => {
                self.rebuild();
            }
            _ => {}
        }
    }

    /// Calls `update` with each index that covers `key`.
    fn update(&mut self, key: &[u8], mut update: impl FnMut(&mut Index)) {
        if self.skips_indexing {
            return;
        }
        for name in self.prefixes.indexes_of(key) {
            self.indexes.get_mut(name).into_iter().for_each(&mut update);
        }
    }

    /// Drops everything that FLUSHALL drops.
    fn clear(&mut self) {
        self.dictionaries = Dictionaries::default();
        self.versions.on_cleared();
        std::mem::take(&mut self.indexes).into_values().for_each(|index| self.discard(index));
    }

    /// Empties all indexes and starts indexing the keys again.
    fn rebuild(&mut self) {
        for definition in self.indexes.values().map(|index| index.definition.clone()).collect::<Vec<_>>() {
            let mut index = Index::new(definition);
            index.start_scan();
            self.insert(index);
        }
    }

    /// Adds an index, which replaces any other of the same name.
    fn insert(&mut self, index: Index) {
        self.has_work |= index.is_scanning();
        if let Some(old) = self.indexes.remove(&index.definition.name) {
            self.discard(old);
        }
        self.prefixes.add(&index.definition.name, &index.definition.prefixes);
        self.indexes.insert(index.definition.name.clone(), index);
    }

    fn discard(&mut self, index: Index) {
        self.prefixes.remove(&index.definition.name, &index.definition.prefixes);
        self.cursors.close_all_of(&index.definition.name);
        self.garbage.push(Garbage { bytes: index.memory(), objects: 1, what: Box::new(index), timed: false });
        self.has_work = true;
    }

    /// Returns the name of the index that has `name` as its name or as an alias.
    fn resolve(&self, name: &[u8]) -> Option<&Vec<u8>> {
        let by_alias = || self.indexes.values().find(|index| index.definition.aliases.contains(name));
        self.indexes.get(name).or_else(by_alias).map(|index| &index.definition.name)
    }

    /// Returns true if an index has not indexed all existing keys yet.
    pub(crate) fn is_scanning(&self) -> bool {
        self.indexes.values().any(Index::is_scanning)
    }

    /// Returns the dropped indexes, which the caller must free.
    pub(crate) fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Pauses the scans. Returns true the first time since they began.
    pub(crate) fn pause(&mut self) -> bool {
        (self.has_work, self.is_paused) = (false, true);
        !std::mem::replace(&mut self.has_been_paused, true)
    }

    /// Makes paused scans count as work again, so that the caller checks whether they can continue.
    pub(crate) fn retry_paused(&mut self) {
        self.has_work |= self.is_paused;
    }

    /// Indexes existing keys until the deadline.
    pub(crate) fn work(&mut self, db: &Db, deadline: &mut Deadline) {
        self.is_paused = false;
        // The indexes that are at the same point, as all are after a load, share one pass over the keys.
        while let Some(start) = self.indexes.values().find_map(|index| index.scan.clone()) {
            let takes_part = |index: &&mut Index| index.scan.as_ref() == Some(&start);
            let scanning = self.indexes.iter().filter(|(_, index)| index.scan.as_ref() == Some(&start));
            let names: BTreeSet<Vec<u8>> = scanning.map(|(name, _)| name.clone()).collect();
            let is_covered = |key: &[u8]| self.prefixes.indexes_of(key).any(|name| names.contains(name));
            let rest = start.clone().advance(db, deadline, is_covered, |key| {
                for name in self.prefixes.indexes_of(key) {
                    if let Some(index) = self.indexes.get_mut(name).filter(takes_part) {
                        index.on_scanned(db, key);
                    }
                }
            });
            self.indexes.values_mut().filter(takes_part).for_each(|index| index.scan.clone_from(&rest));
            if deadline.check() {
                break;
            }
        }
        self.has_work = self.is_scanning();
        self.has_been_paused &= self.has_work;
    }

    pub(crate) fn index_memory(&self) -> usize {
        self.indexes.values().map(Index::memory).sum()
    }

    /// Returns the fields of INFO's section `search`.
    pub(crate) fn statistics(&self) -> [(&'static str, usize); 3] {
        [
            ("search_number_of_indexes", self.indexes.len()),
            ("search_used_memory_indexes", self.index_memory()),
            ("search_global_total_user", self.cursors.count_all()),
        ]
    }

    /// Closes the cursors that have been idle for too long.
    pub(crate) fn expire_cursors(&mut self, now: Millis) {
        self.cursors.expire(now);
    }

    /// Leaves the indexes to the kernel at exit, which reclaims their memory much faster.
    pub(crate) fn leak(&mut self) {
        std::mem::forget(std::mem::take(self));
    }
}
