//! `Datasets`: the data as it is, and as it would be without the mistake.
//!
//! Invariants: `repaired` holds only the diverged keys. Any other key has the same value in both datasets, and is stored
//! only in `actual`, so the undo needs little more memory than one dataset.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_store::call::{Args, Caller, DbId, Effects, Origin};
use redstart_store::keyspace::{EntryRef, Removal, ValueBuf};
use redstart_store::rdb;
use redstart_store::value::ValueRef;

use crate::Server;
use crate::commands::debug::digest::of_whole_value;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub db: u64,
    pub name: Box<[u8]>,
}

/// A server without clients or files, in which nothing expires by itself.
pub(super) struct Dataset(pub Box<Server>);

impl Dataset {
    pub fn get(&self, key: &Key) -> Option<EntryRef<'_>> {
        let entries = &self.0.ks.dbs().get(key.db as usize)?.entries;
        entries.get(entries.hash(&key.name), &key.name)
    }

    pub fn get_unexpired(&self, key: &Key, now: Millis) -> Option<EntryRef<'_>> {
        self.get(key).filter(|entry| !entry.is_expired(now))
    }

    pub fn expire_time(&self, key: &Key) -> Option<Millis> {
        self.get(key)?.expires_at()
    }

    pub fn field_expire_time(&self, key: &Key, field: &[u8]) -> Option<Millis> {
        match self.get(key)?.uncompressed_collection()? {
            ValueRef::Hash(hash) => hash.expire_at(field),
            _ => None,
        }
    }

    pub fn stream_length(&self, key: &Key) -> u64 {
        match self.get(key).and_then(EntryRef::uncompressed_collection) {
            Some(ValueRef::Stream(stream)) => stream.log().len(),
            _ => 0,
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let databases = (0..).zip(self.0.ks.dbs());
        databases.flat_map(|(db, keys)| keys.entries.iter().map(move |entry| Key { db, name: entry.key().into() }))
    }

    pub fn remove(&mut self, key: &Key) {
        if self.get(key).is_some() {
            self.0.ks.remove(DbId(key.db as u32), &key.name, Removal::Deleted);
            self.0.subscribers.deliver(&mut self.0.ks);
        }
    }

    /// Runs a command as the AOF loader does, and returns its reply. Fails if that is an error.
    pub fn run(&mut self, db: u64, args: Args<'_>) -> Result<Vec<u8>, String> {
        let failed = |why: &[u8]| format!("{} fails in the replay: {}", args.get(0).escape_ascii(), why.escape_ascii());
        let id = self.0.registry.lookup(args).map_err(|_| failed(b"unknown command"))?;
        let db = self.0.ks.database(db).ok_or_else(|| failed(b"unknown database"))?;
        let caller = Caller { db, origin: Origin::Aof, ..Caller::default() };
        let mut reply = ReplyBuf::new(Proto::Resp2);
        self.0.replay(id, args, &caller, &mut reply, &mut Effects::default());
        match reply.bytes() {
            [b'-', error @ ..] => Err(failed(error.trim_ascii_end())),
            reply => Ok(reply.to_vec()),
        }
    }

    pub fn run_words(&mut self, db: u64, words: &[impl AsRef<[u8]>]) -> Result<Vec<u8>, String> {
        self.run(db, Args::of(&Argv::from_args(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>())))
    }
}

pub(super) fn restore_command(name: &[u8], expire_time: Option<Millis>, payload: Vec<u8>) -> Vec<Vec<u8>> {
    let time = expire_time.map_or(0, |time| time.0.max(1)).to_string();
    vec!["RESTORE".into(), name.into(), time.into(), payload, "REPLACE".into(), "ABSTTL".into()]
}

/// Returns the command that gives a key this value and TTL.
pub(super) fn command_for(entry: EntryRef<'_>) -> Vec<Vec<u8>> {
    restore_command(entry.key(), entry.expires_at(), rdb::dump_payload(entry.view(&mut ValueBuf::new()), true))
}

/// What the replay has found out about a diverged key.
#[derive(Clone, Default)]
pub(super) struct Findings {
    /// Why the repaired value must not be written.
    pub obstacle: Option<&'static str>,
    /// The attempts at other mistakes that have replaced the key. 0 stands for the RESTORE of another program.
    pub replaced_by: Vec<i64>,
    /// True if a client has created the key while only the mistake made it missing.
    pub was_recreated: bool,
}

pub(super) struct Datasets {
    pub actual: Dataset,
    pub repaired: Dataset,
    /// The keys whose two values may differ.
    pub diverged: BTreeMap<Key, Findings>,
    /// The keys that were diverged earlier.
    pub converged: BTreeSet<Key>,
}

impl Datasets {
    /// Gives `repaired` its own copy of the key, unless it has one.
    pub fn diverge(&mut self, key: &Key) -> Result<&mut Findings, String> {
        if let Some(entry) = self.actual.get(key).filter(|_| !self.diverged.contains_key(key)) {
            self.repaired.run_words(key.db, &command_for(entry))?;
        }
        Ok(self.diverged.entry(key.clone()).or_default())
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
                self.repaired.run_words(key.db, &[&b"HDEL"[..], &key.name, field])?;
            }
        }
        Ok(())
    }

    /// Takes the actual value of the key as its repaired value.
    pub fn converge(&mut self, key: &Key) {
        if let Some((key, _)) = self.diverged.remove_entry(key) {
            self.repaired.remove(&key);
            self.converged.insert(key);
        }
    }

    /// Returns true if the two values of the key differ at `now`. Otherwise the key converges.
    pub fn compare(&mut self, key: &Key, now: Millis) -> bool {
        let differs = self.diverged.contains_key(key)
            && match (self.actual.get_unexpired(key, now), self.repaired.get_unexpired(key, now)) {
                (Some(a), Some(b)) => a.expires_at() != b.expires_at() || of_whole_value(a) != of_whole_value(b),
                (actual, repaired) => actual.is_some() || repaired.is_some(),
            };
        if !differs {
            self.converge(key);
        }
        differs
    }

    /// Renames the recorded keys after a SWAPDB.
    pub fn swap_databases(&mut self, first: u64, second: u64) {
        let swap = |key: Key| match key.db {
            db if db == first => Key { db: second, ..key },
            db if db == second => Key { db: first, ..key },
            _ => key,
        };
        self.diverged = std::mem::take(&mut self.diverged).into_iter().map(|(key, found)| (swap(key), found)).collect();
        self.converged = std::mem::take(&mut self.converged).into_iter().map(swap).collect();
    }
}
