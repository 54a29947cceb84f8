//! WATCH: tracks the clients whose EXEC must fail if a key changes.
//!
//! Holds a table from keys to clients and a list of keys per client.
//!
//! Invariants: a client is in the table for exactly the keys in its own list. A client whose EXEC is certain to fail
//! watches no keys, so that further changes do not visit it.
//!
//! Counterpart in C Redis: the WATCH half of `multi.c`.

use std::collections::BTreeMap;

use redstart_base::segmented_map::SegmentedMap;
use redstart_store::call::{ClientIndex, ClientRef, DbId};

use crate::Server;
use crate::client::Flags;

type Key = (DbId, Box<[u8]>);
/// The clients that watch a key, each with a flag that is true if the key was already expired at WATCH time.
type Watchers = BTreeMap<ClientRef, bool>;

/// The watched keys. Operations stay cheap even with many keys per client or many clients per key.
#[derive(Default)]
pub struct Watch {
    /// A database keeps its empty table, so that each transaction need not create one.
    keys: BTreeMap<DbId, SegmentedMap<Box<[u8]>, Watchers>>,
    clients: BTreeMap<ClientRef, Vec<Key>>,
}

impl Watch {
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns the number of distinct watched keys.
    pub fn key_count(&self) -> usize {
        self.keys.values().map(SegmentedMap::len).sum()
    }

    /// Returns the number of keys that a client watches.
    pub fn keys_of(&self, client: ClientRef) -> usize {
        self.clients.get(&client).map_or(0, Vec::len)
    }

    /// Iterates over the watched keys of one database.
    fn keys_in(&self, db: DbId) -> impl Iterator<Item = &[u8]> {
        self.keys.get(&db).into_iter().flat_map(SegmentedMap::keys).map(|key| &**key)
    }

    /// Returns the memory used by a client's watched keys in bytes, excluding the key names.
    pub fn memory_of(&self, client: ClientRef) -> usize {
        let shared = size_of::<(Box<[u8]>, Watchers)>() + size_of::<(ClientRef, bool)>();
        self.clients.get(&client).map_or(0, |keys| keys.capacity() * size_of::<Key>() + keys.len() * shared)
    }

    fn add(&mut self, client: ClientRef, db: DbId, key: &[u8], expired: bool) {
        let watchers = self.keys.entry(db).or_default().get_or_default(key.into());
        // If a key is watched twice, the state from the first WATCH applies.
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
        }
    }
}

impl Server {
    pub fn watch_key(&mut self, client_index: ClientIndex, key: &[u8]) {
        let (client_ref, db) = (self.clients[client_index].reference(client_index), self.clients[client_index].db);
        let expired = self.ks.is_key_expired(db, key, self.clock.now());
        self.watch.add(client_ref, db, key, expired);
        self.clients[client_index].flags.insert(Flags::WATCHING);
        self.refresh_effect_mask();
    }

    pub fn unwatch(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        if !client.flags.contains(Flags::WATCHING) {
            return;
        }
        client.flags.remove(Flags::WATCHING);
        let client_ref = self.clients[client_index].reference(client_index);
        self.watch.remove(client_ref);
        self.refresh_effect_mask();
    }

    /// Returns true if one of the client's watched keys expired after WATCH and has not been deleted yet.
    pub fn watched_key_expired(&self, client_index: ClientIndex) -> bool {
        let client_ref = self.clients[client_index].reference(client_index);
        let own = self.watch.clients.get(&client_ref).map(Vec::as_slice).unwrap_or_default();
        let was_expired =
            |db: DbId, key: &[u8]| self.watch.watchers(db, key).and_then(|all| all.get(&client_ref)) == Some(&true);
        own.iter().any(|(db, key)| self.ks.is_key_expired(*db, key, self.clock.now()) && !was_expired(*db, key))
    }

    /// Returns the watched keys that exist in `db`.
    pub fn existing_watched_keys(&self, db: DbId) -> Vec<Box<[u8]>> {
        self.watch.keys_in(db).filter(|key| self.ks.key_exists(db, key)).map(Box::from).collect()
    }

    /// Marks the clients that watch a modified key, so that their EXEC fails.
    pub fn touch_watchers(&mut self, db: DbId, key: &[u8]) {
        let Some(watchers) = self.watch.watchers(db, key) else { return };
        // Deleting a key that was already expired at WATCH time does not count as a change.
        let is_there = self.ks.key_exists(db, key);
        let affected = watchers.iter().filter(|(_, was_expired)| is_there || !**was_expired);
        let affected = affected.map(|(client_ref, _)| *client_ref).collect();
        self.mark_dirty(affected);
    }

    fn mark_dirty(&mut self, watchers: Vec<ClientRef>) {
        for client_ref in watchers {
            if let Some(client) = self.clients.find_any(client_ref) {
                client.flags.insert(Flags::DIRTY_CAS);
                self.unwatch(client_ref.index);
            }
        }
    }

    /// Marks the clients that watch keys in `db` after a swap moved its old contents to database `before`. A watched
    /// key counts as changed, with one exception: it was absent (or expired at WATCH time) and is still absent or
    /// expired.
    pub fn watched_keys_replaced(&mut self, db: DbId, before: DbId) {
        let mut affected = Vec::new();
        for (key, watchers) in self.watch.keys.get_mut(&db).into_iter().flat_map(SegmentedMap::iter_mut) {
            let (was_there, is_there) = (self.ks.key_exists(before, key), self.ks.key_exists(db, key));
            if !was_there && !is_there {
                continue;
            }
            let is_expired = self.ks.is_key_expired(db, key, self.clock.now());
            for (client_ref, expired) in watchers {
                if (*expired || !was_there) && (is_expired || !is_there) {
                    *expired = is_expired;
                } else {
                    affected.push(*client_ref);
                }
            }
        }
        self.mark_dirty(affected);
    }
}
