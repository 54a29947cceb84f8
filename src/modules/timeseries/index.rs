//! The index from labels to the keys of the series that have them. It subscribes to the stream of key changes.
//!
//! Invariants: every series with labels is in the index. The index stores hashes of labels and can hold expired keys,
//! so a query checks each candidate against the keyspace.
//!
//! Counterpart in C Redis: `indexer.c`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use super::labels::{Filter, Label, Labels, Matcher};
use super::series::Series;
use crate::call::{DbId, Garbage};
use crate::keyspace::{Change, DbChange, EntryRef, Keyspace};

#[derive(Debug, Default)]
pub struct LabelIndex {
    /// The indexes of the databases that have a series with labels.
    dbs: BTreeMap<DbId, DbIndex>,
    /// The indexes of flushed databases, which the server has yet to pass to its background thread.
    garbage: Vec<Garbage>,
}

impl LabelIndex {
    pub(crate) fn is_empty(&self) -> bool {
        self.dbs.is_empty()
    }

    pub(crate) fn take_garbage(&mut self) -> Vec<Garbage> {
        std::mem::take(&mut self.garbage)
    }

    /// Updates the index for one change of the dataset.
    pub(crate) fn apply(&mut self, ks: &Keyspace, change: Change<'_>) {
        match change {
            Change::Written(db, entry) => self.on_written(db, entry),
            Change::Removed(db, key, _) => self.remove(db, key),
            Change::Database(DbChange::Flushed(db)) => {
                let flushed = self.dbs.remove(&db).map(Box::new);
                self.garbage.extend(flushed.map(|what| Garbage { what, objects: 0, bytes: 0, timed: false }));
            }
            Change::Database(DbChange::Swapped(first, second)) => {
                let swapped = [(second, self.dbs.remove(&first)), (first, self.dbs.remove(&second))];
                self.dbs.extend(swapped.into_iter().filter_map(|(db, index)| Some((db, index?))));
            }
            Change::Database(DbChange::Loaded(db)) if ks.db(db).has_indexed_values => {
                ks.db(db).entries.iter().for_each(|entry| self.on_written(db, entry));
            }
            Change::Database(DbChange::Loaded(_)) | Change::ExpireChanged(..) => {}
        }
    }

    fn on_written(&mut self, db: DbId, entry: EntryRef<'_>) {
        match Series::in_entry(entry).filter(|series| !series.labels.is_empty()) {
            Some(series) => self.dbs.entry(db).or_default().insert(entry.key(), &series.labels),
            None => self.remove(db, entry.key()),
        }
    }

    fn remove(&mut self, db: DbId, key: &[u8]) {
        if let Some(index) = self.dbs.get_mut(&db) {
            index.remove(key);
            if index.series.is_empty() {
                self.dbs.remove(&db);
            }
        }
    }

    /// Returns the sorted keys that may match `filter`: those of its most selective matcher.
    pub(super) fn candidates(&self, db: DbId, filter: &Filter<'_>) -> Vec<&[u8]> {
        let Some(index) = self.dbs.get(&db) else { return Vec::new() };
        let selective = filter.0.iter().filter(|matcher| matcher.is_selective());
        let best = selective.min_by_key(|matcher| index.postings_of(matcher).map(BTreeSet::len).sum::<usize>());
        let ids = best.into_iter().flat_map(|matcher| index.postings_of(matcher)).flatten();
        let mut keys: Vec<&[u8]> = ids.map(|id| &*index.keys[*id as usize]).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

#[derive(Debug, Default)]
struct DbIndex {
    /// The id and the indexed labels of each key.
    series: HashMap<Box<[u8]>, (u32, Labels)>,
    /// The key of each id.
    keys: Vec<Box<[u8]>>,
    free_ids: Vec<u32>,
    /// The ids of the series that have a label, by the label's hash.
    postings: BTreeMap<u64, BTreeSet<u32>>,
    hasher: RandomState,
}

impl DbIndex {
    fn hash(&self, label: Label<'_>) -> u64 {
        self.hasher.hash_one(label)
    }

    fn postings_of(&self, matcher: &Matcher<'_>) -> impl Iterator<Item = &BTreeSet<u32>> {
        matcher.values.iter().filter_map(|value| self.postings.get(&self.hash((matcher.name, value))))
    }

    fn insert(&mut self, key: &[u8], labels: &Labels) {
        if self.series.get(key).is_some_and(|(_, indexed)| indexed == labels) {
            return;
        }
        self.remove(key);
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.keys.push(Box::default());
            self.keys.len() as u32 - 1
        });
        self.keys[id as usize] = key.into();
        self.series.insert(key.into(), (id, labels.clone()));
        for label in labels.iter() {
            self.postings.entry(self.hash(label)).or_default().insert(id);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        let Some((id, labels)) = self.series.remove(key) else { return };
        self.keys[id as usize] = Box::default();
        self.free_ids.push(id);
        for label in labels.iter() {
            let hash = self.hash(label);
            if self.postings.get_mut(&hash).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.postings.remove(&hash);
            }
        }
    }
}
