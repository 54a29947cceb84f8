//! `Datasets`: the data as it is, and as it would be without the mistake.
//!
//! A key has *diverged* if its two values may differ. Any other key is stored only in `actual`, so the undo needs little
//! more memory than one dataset.
//!
//! Invariants: a diverged key is in `tracked`, or else it is *untouched*: it exists in `repaired`, is missing in `actual`,
//! and no write has named it since its deletion. The many keys of a flush thus need no record of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use redstart_base::millis::Millis;

use super::dataset::{Dataset, Key, command_for};
use crate::commands::debug::digest::of_whole_value;

/// What the replay has found out about a diverged key.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Findings {
    /// Why the repaired value must not be written.
    pub obstacle: Option<&'static str>,
    /// The other attempt that has replaced the key. 0 stands for the RESTORE of another program.
    pub replaced_by: Option<i64>,
    /// True if a client has created the key while only the mistake made it missing.
    pub was_recreated: bool,
    /// True if a client has deleted the key after the mistake.
    pub was_deleted: bool,
    /// True if redis-cli has received the present repaired value.
    pub is_sent: bool,
}

pub(super) struct Datasets {
    pub actual: Dataset,
    pub repaired: Dataset,
    pub tracked: BTreeMap<Key, Findings>,
    /// The keys that depend on this run's mistake, while others may diverge because of earlier attempts.
    pub affected: Option<BTreeSet<Key>>,
    /// The keys that are partly wrong even in `repaired`, each with the reason.
    pub inexact: BTreeMap<Key, &'static str>,
    /// The number of keys and elements that later removals have found only in `repaired`.
    pub removed_again: i64,
}

impl Datasets {
    pub fn new(actual: Dataset, repaired: Dataset) -> Datasets {
        Datasets {
            actual,
            repaired,
            tracked: BTreeMap::new(),
            affected: None,
            inexact: BTreeMap::new(),
            removed_again: 0,
        }
    }

    pub fn has_diverged(&self, key: &Key) -> bool {
        self.tracked.contains_key(key) || self.repaired.get(key).is_some()
    }

    pub fn is_affected(&self, key: &Key) -> bool {
        self.affected.as_ref().map_or_else(|| self.has_diverged(key), |affected| affected.contains(key))
    }

    pub fn affect<'k>(&mut self, keys: impl IntoIterator<Item = &'k Key>) {
        if let Some(affected) = &mut self.affected {
            affected.extend(keys.into_iter().cloned());
        }
    }

    /// Lets the keys converge that only earlier attempts concern. This run leaves them as they are.
    pub fn keep_only_affected(&mut self) {
        if let Some(affected) = self.affected.take() {
            self.retain(|db, name| affected.contains(&Key { db, name: name.into() }));
        }
    }

    /// Returns true if only the mistake makes the key missing.
    pub fn is_missing(&self, key: &Key) -> bool {
        self.actual.get(key).is_none() && self.repaired.get(key).is_some()
    }

    /// Prepares a key for a write: tracks it, and gives `repaired` its own copy unless it has one.
    pub fn diverge(&mut self, key: &Key) -> Result<&mut Findings, String> {
        if let Some(entry) = self.actual.get(key).filter(|_| !self.tracked.contains_key(key)) {
            let command = command_for(entry);
            self.repaired.run_words(key.db, &command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        }
        let findings = self.tracked.entry(key.clone()).or_default();
        findings.is_sent = false;
        Ok(findings)
    }

    /// Stops tracking a key that is missing in `actual`, unless there are findings about it.
    pub fn untrack_if_deleted(&mut self, key: &Key) {
        if self.actual.get(key).is_none() && self.tracked.get(key) == Some(&Findings::default()) {
            self.tracked.remove(key);
        }
    }

    /// Takes the actual value of the key as its repaired value.
    pub fn converge(&mut self, key: &Key) {
        self.tracked.remove(key);
        self.repaired.remove(key);
    }

    fn differs(&self, key: &Key, now: Millis) -> bool {
        self.has_diverged(key)
            && match (self.actual.get_unexpired(key, now), self.repaired.get_unexpired(key, now)) {
                (Some(a), Some(b)) => a.expires_at() != b.expires_at() || of_whole_value(a) != of_whole_value(b),
                (actual, repaired) => actual.is_some() || repaired.is_some(),
            }
    }

    /// Returns true if the two values of the key differ at `now`. Otherwise the key converges.
    pub fn compare(&mut self, key: &Key, now: Millis) -> bool {
        let differs = self.differs(key, now);
        if !differs {
            self.converge(key);
        }
        differs
    }

    /// Returns true if the undo would now write one of the keys that `accepts` selects, given the database and the name.
    pub fn has_repair_among(&self, accepts: impl Fn(u64, &[u8]) -> bool, now: Millis) -> bool {
        self.repaired.databases().into_iter().any(|db| {
            let entries = self.repaired.entries(db).filter(|entry| accepts(db, entry.key()) && !entry.is_expired(now));
            let mut keys = entries.map(|entry| Key { db, name: entry.key().into() });
            keys.any(|key| self.is_affected(&key) && self.differs(&key, now))
        })
    }

    /// Removes the repaired key, or these hash fields, if they expire before `time` by a TTL that the
    /// actual key lacks. The AOF has no deletion for them.
    pub fn expire_repaired(&mut self, key: &Key, fields: &[&[u8]], time: Millis) -> Result<(), String> {
        let is_due = |own: Option<Millis>, actual: Option<Millis>| own != actual && own.is_some_and(|at| at < time);
        if is_due(self.repaired.expire_time(key), self.actual.expire_time(key)) {
            self.repaired.remove(key);
        }
        for &field in fields {
            if is_due(self.repaired.field_expire_time(key, field), self.actual.field_expire_time(key, field)) {
                self.repaired.run_words(key.db, &[b"HDEL", &key.name, field])?;
            }
        }
        Ok(())
    }

    /// Moves the keys of a database from `actual` to `repaired`, before a flush that is left out.
    pub fn move_to_repaired(&mut self, db: u64) -> Result<(), String> {
        if self.repaired.entries(db).next().is_none() && self.tracked.keys().all(|key| key.db != db) {
            self.repaired.swap_with(&mut self.actual, db);
            return Ok(());
        }
        let keys: Vec<Key> = self.actual.keys(db).collect();
        for key in keys {
            self.diverge(&key)?;
            self.actual.remove(&key);
            self.untrack_if_deleted(&key);
        }
        Ok(())
    }

    /// Keeps only those diverged keys and records that `keep` accepts, given the database and the name.
    pub fn retain(&mut self, keep: impl Fn(u64, &[u8]) -> bool) {
        for db in self.repaired.databases() {
            self.repaired.retain(db, |name| keep(db, name));
        }
        self.tracked.retain(|key, _| keep(key.db, &key.name));
        self.inexact.retain(|key, _| keep(key.db, &key.name));
    }

    /// Renames the recorded keys after a SWAPDB.
    pub fn swap_databases(&mut self, first: u64, second: u64) {
        let swap = |key: Key| match key.db {
            db if db == first => Key { db: second, ..key },
            db if db == second => Key { db: first, ..key },
            _ => key,
        };
        self.tracked = mem::take(&mut self.tracked).into_iter().map(|(key, found)| (swap(key), found)).collect();
        self.affected = self.affected.take().map(|keys| keys.into_iter().map(swap).collect());
        self.inexact = mem::take(&mut self.inexact).into_iter().map(|(key, why)| (swap(key), why)).collect();
    }
}
