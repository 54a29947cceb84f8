//! `Dataset`, one of the two copies of the data in which the undo replays the writes.

use redstart_base::millis::Millis;
use redstart_base::resp::reader::{self, Element};
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_store::call::{Args, Caller, DbId, Effects, Origin};
use redstart_store::keyspace::{EntryRef, Removal, ValueBuf};
use redstart_store::rdb;
use redstart_store::value::{Stream, ValueRef};

use crate::Server;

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

    pub fn stream(&self, key: &Key) -> Option<&Stream> {
        match self.get(key)?.uncompressed_collection()? {
            ValueRef::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub fn list_length(&self, key: &Key) -> usize {
        match self.get(key).and_then(EntryRef::uncompressed_collection) {
            Some(ValueRef::List(list)) => list.len(),
            _ => 0,
        }
    }

    /// Returns the numbers of the databases that have keys.
    pub fn databases(&self) -> Vec<u64> {
        (0..).zip(self.0.ks.dbs()).filter(|(_, keys)| !keys.is_empty()).map(|(db, _)| db).collect()
    }

    pub fn entries(&self, db: u64) -> impl Iterator<Item = EntryRef<'_>> {
        self.0.ks.dbs().get(db as usize).into_iter().flat_map(|keys| keys.entries.iter_by_address())
    }

    pub fn keys(&self, db: u64) -> impl Iterator<Item = Key> {
        self.entries(db).map(move |entry| Key { db, name: entry.key().into() })
    }

    /// Removes the keys of a database whose names `keep` rejects.
    pub fn retain(&mut self, db: u64, keep: impl Fn(&[u8]) -> bool) {
        let (mut cursor, mut rejected) = (0, Vec::new());
        loop {
            cursor = self.0.ks.db(DbId(db as u32)).entries.scan(cursor, |entry| {
                if !keep(entry.key()) {
                    rejected.push(Key { db, name: entry.key().into() });
                }
            });
            rejected.drain(..).for_each(|key| self.remove(&key));
            if cursor == 0 {
                return;
            }
        }
    }

    /// Swaps a database that `other` has with the same database of this dataset.
    pub fn swap_with(&mut self, other: &mut Dataset, db: u64) {
        let db = self.0.ks.database(db).expect("both datasets have the same configuration");
        self.0.ks.swap_with(&mut other.0.ks, db);
        self.0.subscribers.deliver(&mut self.0.ks);
        other.0.subscribers.deliver(&mut other.0.ks);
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

    pub fn run_words(&mut self, db: u64, words: &[&[u8]]) -> Result<Vec<u8>, String> {
        self.run(db, Args::of(&Argv::from_args(words)))
    }
}

/// Returns the strings in a reply.
pub(super) fn strings_of(mut reply: &[u8]) -> Vec<&[u8]> {
    let mut strings = Vec::new();
    while let Ok(Some((element, rest))) = reader::next(reply) {
        if let Element::Bulk(string) = element {
            strings.push(string);
        }
        reply = rest;
    }
    strings
}

/// Returns the number in the reply of a removal.
pub(super) fn count_in(reply: &[u8]) -> i64 {
    if let Ok(Some((Element::Int(count), _))) = reader::next(reply) { count } else { 0 }
}

pub(super) fn payload_of(entry: EntryRef<'_>) -> Vec<u8> {
    rdb::dump_payload(entry.view(&mut ValueBuf::new()), true)
}

pub(super) fn restore_command(name: &[u8], expire_time: Option<Millis>, payload: Vec<u8>) -> Vec<Vec<u8>> {
    let time = expire_time.map_or(0, |time| time.0.max(1)).to_string();
    vec!["RESTORE".into(), name.into(), time.into(), payload, "REPLACE".into(), "ABSTTL".into()]
}

/// Returns the command that gives a key this value and TTL.
pub(super) fn command_for(entry: EntryRef<'_>) -> Vec<Vec<u8>> {
    restore_command(entry.key(), entry.expires_at(), payload_of(entry))
}
