//! `ScriptKeys`, the keys of the scripts that the target has run again.
//!
//! Old releases replicate a script as source code, and it may give another result in the target. An earlier comparison
//! of its keys therefore no longer counts.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;

use super::{BusyKey, LARGE_KEY_BYTES, SUSPECT_BATCH_KEYS};
use crate::cli::deployment::{BATCH_KEYS, Batch, Deployment, Failure, PIPELINE_BYTES, estimated_bytes};

/// Further keys are only counted.
const KEYS_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct ScriptKeys {
    /// For each database and key, whether one of its scripts has ended with an error.
    keys: BTreeMap<(u64, Vec<u8>), bool>,
    pub omitted: usize,
}

impl ScriptKeys {
    pub fn add(&mut self, db: u64, key: &[u8], has_failed: bool) {
        self.insert((db, key.to_vec()), has_failed, KEYS_MAX);
    }

    /// Adds the keys of `other`. Beyond `limit` keys they are only counted, or beyond twice that for failed scripts.
    pub fn merge(&mut self, other: ScriptKeys, limit: usize) {
        self.omitted += other.omitted;
        for (name, has_failed) in other.keys {
            self.insert(name, has_failed, if has_failed { 2 * limit } else { limit });
        }
    }

    /// Removes and returns up to `count` keys, or `None` if there are none.
    pub fn take(&mut self, count: usize) -> Option<ScriptKeys> {
        let keys: BTreeMap<_, _> = std::iter::from_fn(|| self.keys.pop_first()).take(count).collect();
        (!keys.is_empty()).then_some(ScriptKeys { keys, omitted: 0 })
    }

    fn insert(&mut self, name: (u64, Vec<u8>), has_failed: bool, limit: usize) {
        if self.keys.len() < limit || self.keys.contains_key(&name) {
            *self.keys.entry(name).or_default() |= has_failed;
        } else {
            self.omitted += 1;
        }
    }

    pub fn remove(&mut self, db: u64, key: &[u8]) {
        self.keys.remove(&(db, key.to_vec()));
    }

    pub fn count(&self) -> usize {
        self.keys.len() + self.omitted
    }

    pub fn into_batches(self) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        for (db, key) in self.keys.into_keys() {
            match batches.last_mut() {
                Some(batch) if batch.db == db && batch.keys.len() < BATCH_KEYS => batch.keys.push(key),
                _ => batches.push(Batch { db, keys: vec![key] }),
            }
        }
        batches
    }

    /// Returns up to `count` keys that one pipeline can read. It prefers those of failed scripts, which are most likely to
    /// differ.
    pub fn select(&self, target: &mut Deployment<'_>, count: usize) -> Result<Vec<BusyKey>, Failure> {
        let mut candidates: Vec<_> = self.keys.iter().collect();
        candidates.sort_by_key(|(_, has_failed)| !**has_failed);
        let names: Vec<_> = candidates.into_iter().take(count.min(SUSPECT_BATCH_KEYS)).map(|(name, _)| name).collect();
        let mut selected = Vec::new();
        let mut room = PIPELINE_BYTES;
        for names in names.chunk_by(|(db, _), (next_db, _)| db == next_db) {
            let (db, _) = *names[0];
            target.select(db)?;
            names.iter().for_each(|(_, key)| target.queue(key, &[b"MEMORY", b"USAGE", key]));
            for ((_, key), usage) in names.iter().zip(target.exchange()?) {
                let bytes = estimated_bytes(&usage);
                if bytes <= room.min(LARGE_KEY_BYTES) {
                    room -= bytes;
                    selected.push(BusyKey { db, key: key.clone(), bytes });
                }
            }
        }
        Ok(selected)
    }
}
