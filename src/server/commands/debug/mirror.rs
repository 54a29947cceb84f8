//! DEBUG KEY-MIRROR: a subscriber that tests the stream of key changes.
//!
//! The mirror keeps a digest and the expire time of every key, and compares them with the keyspace on request. It
//! hashes the whole value on every write, so it is too slow for production.
//!
//! Invariants: after its start, the mirror reads only the keys and databases that a change names.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use redstart_base::millis::Millis;
use redstart_store::call::{Call, CmdError, CmdResult, DbId};
use redstart_store::keyspace::{Change, Db, DbChange, EntryRef, Keyspace};

use super::digest::{Digest, of_whole_value};
use crate::Server;

/// The number of changes that the mirror keeps for the CHANGES subcommand.
const RECENT_MAX: usize = 256;

type Keys = BTreeMap<Box<[u8]>, (Digest, Option<Millis>)>;

pub struct Mirror {
    dbs: Vec<Keys>,
    /// Descriptions of the latest changes, oldest first.
    recent: VecDeque<String>,
}

fn state_of(entry: EntryRef<'_>) -> (Digest, Option<Millis>) {
    (of_whole_value(entry), entry.expires_at())
}

fn scan(db: &Db) -> Keys {
    db.entries.iter().map(|entry| (entry.key().into(), state_of(entry))).collect()
}

fn describe(change: Change<'_>) -> String {
    let of_key = |what: &str, db: DbId, key: &[u8]| format!("{what} {} {}", db.0, key.escape_ascii());
    match change {
        Change::Written(db, entry) => of_key("written", db, entry.key()),
        Change::ExpireChanged(db, entry) => of_key("expire-changed", db, entry.key()),
        Change::Removed(db, key, why) => of_key(&format!("{why:?}").to_ascii_lowercase(), db, key),
        Change::Database(DbChange::Flushed(db)) => format!("flushed {}", db.0),
        Change::Database(DbChange::Swapped(first, second)) => format!("swapped {} {}", first.0, second.0),
        Change::Database(DbChange::Loaded(db)) => format!("loaded {}", db.0),
    }
}

impl Mirror {
    pub fn apply(&mut self, ks: &Keyspace, change: Change<'_>) {
        self.dbs.resize_with(ks.dbs().len(), Keys::new);
        match change {
            Change::Written(db, entry) => _ = self.keys(db).insert(entry.key().into(), state_of(entry)),
            Change::ExpireChanged(db, entry) => {
                if let Some((_, expire_at)) = self.keys(db).get_mut(entry.key()) {
                    *expire_at = entry.expires_at();
                }
            }
            Change::Removed(db, key, _) => _ = self.keys(db).remove(key),
            Change::Database(DbChange::Flushed(db)) => self.keys(db).clear(),
            Change::Database(DbChange::Swapped(first, second)) => self.dbs.swap(first.0 as usize, second.0 as usize),
            Change::Database(DbChange::Loaded(db)) => *self.keys(db) = scan(ks.db(db)),
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(describe(change));
    }

    fn keys(&mut self, db: DbId) -> &mut Keys {
        &mut self.dbs[db.0 as usize]
    }

    /// Returns the database and name of each key that is missing, superfluous or different in the mirror.
    fn differences(&self, ks: &Keyspace) -> Vec<String> {
        let (mut found, empty) = (Vec::new(), Keys::new());
        for (index, db) in ks.dbs().iter().enumerate() {
            let (actual, mirrored) = (scan(db), self.dbs.get(index).unwrap_or(&empty));
            let names: BTreeSet<_> = actual.keys().chain(mirrored.keys()).collect();
            let different = names.into_iter().filter(|name| actual.get(*name) != mirrored.get(*name));
            found.extend(different.map(|name| format!("{index} {}", name.escape_ascii())));
        }
        found
    }
}

pub(super) fn key_mirror(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let Server { subscribers, ks, .. } = srv;
    let start = call.args.is(2, "START");
    if start || call.args.is(2, "STOP") {
        let new = || Box::new(Mirror { dbs: ks.dbs().iter().map(scan).collect(), recent: VecDeque::new() });
        subscribers.mirror = start.then(new);
        subscribers.refresh(ks);
        call.reply.ok();
        return Ok(());
    }
    let check = call.args.is(2, "CHECK");
    if !check && !call.args.is(2, "CHANGES") {
        return Err(CmdError::Syntax);
    }
    let mirror = subscribers.mirror.as_mut().ok_or(CmdError::Fixed("ERR The key mirror is not started"))?;
    let lines = if check { mirror.differences(ks) } else { mirror.recent.drain(..).collect() };
    call.reply.array(lines.len());
    lines.iter().for_each(|line| call.reply.bulk(line.as_bytes()));
    Ok(())
}
