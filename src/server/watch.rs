//! WATCH: who wants to know that a key changed before EXEC.
//!
//! *Duty:* the table from keys to clients, and each client's own list. *Does not know:* transactions.
//! *Invariant:* a client is in the table exactly for the keys in its own list. *Counterpart in C Redis:* the
//! WATCH half of `multi.c`.

use std::collections::{BTreeMap, HashMap};

use super::Server;
use super::client::Flags;
use crate::base::millis::Millis;
use crate::call::{ClientRef, DbId};

type Key = (DbId, Box<[u8]>);
/// Who watches a key, and whether it was overdue already when the watch began.
type Watchers = BTreeMap<ClientRef, bool>;

/// Each step takes as long for the last of many keys as for the first, and for a key that many watch.
#[derive(Default)]
pub struct Watch {
    keys: BTreeMap<DbId, HashMap<Box<[u8]>, Watchers>>,
    clients: HashMap<ClientRef, Vec<Key>>,
}

impl Watch {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Keys that somebody watches, each counted once.
    pub fn key_count(&self) -> usize {
        self.keys.values().map(HashMap::len).sum()
    }

    /// Keys that one client watches.
    pub fn keys_of(&self, client: ClientRef) -> usize {
        self.clients.get(&client).map_or(0, Vec::len)
    }

    /// The keys of one database that somebody watches.
    pub fn keys_in(&self, db: DbId) -> impl Iterator<Item = &[u8]> {
        self.keys.get(&db).into_iter().flatten().map(|(key, _)| &**key)
    }

    /// Bytes that a client's watched keys take, without their names.
    pub fn memory_of(&self, client: ClientRef) -> usize {
        let shared = size_of::<(Box<[u8]>, Watchers)>() + size_of::<(ClientRef, bool)>();
        self.clients.get(&client).map_or(0, |keys| keys.capacity() * size_of::<Key>() + keys.len() * shared)
    }

    fn add(&mut self, client: ClientRef, db: DbId, key: &[u8], expired: bool) {
        let watchers = self.keys.entry(db).or_default().entry(key.into()).or_default();
        // Watched twice, it is as it was found the first time.
        if watchers.contains_key(&client) {
            return;
        }
        watchers.insert(client, expired);
        self.clients.entry(client).or_default().push((db, key.into()));
    }

    fn watchers(&self, db: DbId, key: &[u8]) -> Option<&Watchers> {
        self.keys.get(&db)?.get(key)
    }

    fn remove(&mut self, client: ClientRef) {
        for (db, key) in self.clients.remove(&client).unwrap_or_default() {
            let Some(keys) = self.keys.get_mut(&db) else { continue };
            if let Some(watchers) = keys.get_mut(&key) {
                watchers.remove(&client);
                if watchers.is_empty() {
                    keys.remove(&key);
                }
            }
            if keys.is_empty() {
                self.keys.remove(&db);
            }
        }
    }
}

impl Server {
    pub fn watch_key(&mut self, slot: usize, key: &[u8]) {
        let (client_ref, db) = (self.clients[slot].reference(slot), self.clients[slot].db);
        let expired = self.is_key_expired(db, key, self.clock.now());
        self.watch.add(client_ref, db, key, expired);
        self.clients[slot].flags.set(Flags::WATCHING);
        self.refresh_effect_mask();
    }

    pub fn unwatch(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        if !client.flags.has(Flags::WATCHING) {
            return;
        }
        client.flags.clear(Flags::WATCHING);
        let client_ref = self.clients[slot].reference(slot);
        self.watch.remove(client_ref);
        self.refresh_effect_mask();
    }

    fn is_key_expired(&self, db: DbId, key: &[u8], now: Millis) -> bool {
        let entries = &self.ks.db(db).entries;
        entries.get(entries.hash(key), key).is_some_and(|e| e.is_expired(now))
    }

    /// A watched key ran out after the watch began, and nobody has taken it out yet.
    pub fn watched_key_expired(&self, slot: usize) -> bool {
        let client_ref = self.clients[slot].reference(slot);
        let own = self.watch.clients.get(&client_ref).map(Vec::as_slice).unwrap_or_default();
        let was_expired =
            |db: DbId, key: &[u8]| self.watch.watchers(db, key).and_then(|all| all.get(&client_ref)) == Some(&true);
        own.iter().any(|(db, key)| self.is_key_expired(*db, key, self.clock.now()) && !was_expired(*db, key))
    }

    /// A key changed: whoever watches it cannot EXEC any more.
    pub fn touch_watchers(&mut self, db: DbId, key: &[u8]) {
        let Some(watchers) = self.watch.watchers(db, key) else { return };
        // A key that was gone for its deadline when the watch began and is deleted now has not changed.
        let is_there = self.key_exists(db, key);
        for (client_ref, _) in watchers.iter().filter(|(_, was_expired)| is_there || !**was_expired) {
            if let Some(client) = self.clients.find(*client_ref) {
                client.flags.set(Flags::DIRTY_CAS);
            }
        }
    }

    /// Database `db` got other contents; what it had before is now in `before`. A watched key has changed unless it
    /// was absent (or overdue from the start of the watch) and still is, absent or overdue.
    pub(super) fn watched_keys_replaced(&mut self, db: DbId, before: DbId) {
        let keys: Vec<Box<[u8]>> = self.watch.keys_in(db).map(Box::from).collect();
        for key in keys {
            let (was_there, is_there) = (self.key_exists(before, &key), self.key_exists(db, &key));
            let is_expired = self.is_key_expired(db, &key, self.clock.now());
            if !was_there && !is_there {
                continue;
            }
            let watchers = self.watch.keys.get_mut(&db).and_then(|keys| keys.get_mut(&key));
            for (client_ref, expired) in watchers.into_iter().flatten() {
                if (*expired || !was_there) && (is_expired || !is_there) {
                    *expired = is_expired;
                } else if let Some(client) = self.clients.find(*client_ref) {
                    client.flags.set(Flags::DIRTY_CAS);
                }
            }
        }
    }

    pub fn key_exists(&self, db: DbId, key: &[u8]) -> bool {
        let entries = &self.ks.db(db).entries;
        entries.get(entries.hash(key), key).is_some()
    }
}
