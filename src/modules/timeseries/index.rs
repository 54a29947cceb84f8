//! The index from labels to the keys of the series that have them. It subscribes to the stream of key changes.
//!
//! Invariants: every series with labels is in the index. The index stores hashes of labels and can hold expired keys,
//! so a query checks each candidate against the keyspace.
//!
//! Counterpart in C Redis: `indexer.c`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::hash::HashSeed;
use redstart_store::call::{DbId, Garbage};
use redstart_store::ds::dict::Dict;
use redstart_store::keyspace::{Change, DbChange, EntryRef, Keyspace};

use super::labels::{Filter, Label, Labels, Matcher};
use super::series::Series;

#[derive(Default)]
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
            Change::Written(db, entry) => self.on_written(ks, db, entry),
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
                ks.db(db).entries.iter().for_each(|entry| self.on_written(ks, db, entry));
            }
            Change::Database(DbChange::Loaded(_)) | Change::ExpireChanged(..) => {}
        }
    }

    fn on_written(&mut self, ks: &Keyspace, db: DbId, entry: EntryRef<'_>) {
        match Series::in_entry(entry).filter(|series| !series.labels.is_empty()) {
            Some(series) => {
                let index = self.dbs.entry(db).or_insert_with(|| DbIndex::new(ks.settings.limits.seed));
                index.insert(entry.key(), &series.labels);
            }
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
        let mut keys: Vec<&[u8]> = ids.filter_map(|id| index.key_of(*id)).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

struct DbIndex {
    /// For each key, a sequence of `u32`: the id of the series, then the hash of each label.
    series: Dict,
    /// The hash of the key of each id.
    key_hashes: Vec<u64>,
    free_ids: Vec<u32>,
    /// The ids of the series that have a label, by the label's hash.
    postings: BTreeMap<u32, BTreeSet<u32>>,
}

/// Iterates over the numbers in a payload of [`DbIndex::series`].
fn numbers(payload: &[u8]) -> impl Iterator<Item = u32> {
    payload.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes))
}

impl DbIndex {
    fn new(seed: HashSeed) -> DbIndex {
        DbIndex { series: Dict::new(seed), key_hashes: Vec::new(), free_ids: Vec::new(), postings: BTreeMap::new() }
    }

    fn label_hash(&self, (name, value): Label<'_>) -> u32 {
        ((self.series.hash(name) >> 32) ^ self.series.hash(value)) as u32
    }

    fn postings_of(&self, matcher: &Matcher<'_>) -> impl Iterator<Item = &BTreeSet<u32>> {
        matcher.values.iter().filter_map(|value| self.postings.get(&self.label_hash((matcher.name, value))))
    }

    fn key_of(&self, id: u32) -> Option<&[u8]> {
        let hash = self.key_hashes[id as usize];
        self.series.find_by_hash(hash, |_, payload| numbers(payload).next() == Some(id)).map(|(key, _)| key)
    }

    fn insert(&mut self, key: &[u8], labels: &Labels) {
        let hashes = labels.iter().map(|label| self.label_hash(label));
        if self.series.get(key).is_some_and(|payload| numbers(payload).skip(1).eq(hashes.clone())) {
            return;
        }
        let hashes: Vec<u32> = hashes.collect();
        self.remove(key);
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.key_hashes.push(0);
            self.key_hashes.len() as u32 - 1
        });
        self.key_hashes[id as usize] = self.series.hash(key);
        let payload: Vec<u8> = [id].iter().chain(&hashes).flat_map(|number| number.to_le_bytes()).collect();
        self.series.insert(key, &payload);
        for hash in hashes {
            self.postings.entry(hash).or_default().insert(id);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        let mut stored = numbers(self.series.get(key).unwrap_or_default());
        let Some(id) = stored.next() else { return };
        for hash in stored {
            if self.postings.get_mut(&hash).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.postings.remove(&hash);
            }
        }
        self.free_ids.push(id);
        self.series.remove(key);
    }
}
