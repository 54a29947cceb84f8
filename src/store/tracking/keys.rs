//! [`Keys`]: the keys that each tracking client has read, kept until the key changes or the client leaves.
//!
//! Removing a client takes time proportional to the number of keys it has read, not to the size of the table. As in
//! Redis 7.0, key names are tracked without their database.
//!
//! Invariants: a client appears at most once in a key's readers. A tracker's own list has all the keys that it reads,
//! and may also have stale entries, which are detected by their generation. Each insertion checks two entries and
//! removes the stale ones, so the list stays below about twice its minimum size without long pauses. Invalidating a
//! key, which any write may do, therefore touches no tracker's list.
//!
//! Counterpart in C Redis: `TrackingTable`, a radix tree of radix trees, in which disconnected clients stay until their
//! keys change.

use redstart_base::hash::HashSeed;
use slab::Slab;

use crate::call::ClientRef;
use crate::ds::table::{Handle, Table};

/// Identifies a CLIENT TRACKING client (a tracker) in the table of tracked keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrackerId(u32);

pub struct Keys {
    /// Maps key names to indices in `keys`. A handle is the index plus 1.
    table: Table,
    seed: HashSeed,
    keys: Slab<Key>,
    trackers: Slab<Tracker>,
    /// Clients that have stopped tracking but are still listed as readers of some keys.
    pending_removal: Vec<u32>,
    /// The number of (key, client) pairs.
    items: usize,
    /// The position in `keys` at which the search for a tracked key to evict (`tracking-table-max-keys`) resumes.
    eviction_cursor: usize,
    last_generation: u32,
}

struct Key {
    name: Box<[u8]>,
    readers: Readers,
    /// Distinguishes this key from earlier tracked keys that were stored at the same index in `Keys::keys`.
    generation: u32,
}

impl Key {
    fn is_read_by(&self, tracker: u32) -> bool {
        self.readers.as_slice().binary_search(&tracker).is_ok()
    }
}

/// The sorted indices of the tracking clients that have read a key. Nearly all keys have only one reader.
enum Readers {
    One(u32),
    Many(Vec<u32>),
}

impl Readers {
    fn as_slice(&self) -> &[u32] {
        match self {
            Readers::One(tracker) => std::slice::from_ref(tracker),
            Readers::Many(list) => list,
        }
    }

    /// Adds a tracking client to the key's readers. Returns false if it was already present.
    fn add(&mut self, tracker: u32) -> bool {
        let Err(at) = self.as_slice().binary_search(&tracker) else { return false };
        match self {
            Readers::One(other) => {
                let mut list = vec![*other];
                list.insert(at, tracker);
                *self = Readers::Many(list);
            }
            Readers::Many(list) => list.insert(at, tracker),
        }
        true
    }
}

struct Tracker {
    client: ClientRef,
    /// Each key that the client has read, as its index in `Keys::keys` and the generation that detects reuse of that
    /// index.
    keys: Vec<(u32, u32)>,
    /// The position in `keys` at which the search resumes for entries whose key is no longer tracked.
    cursor: usize,
}

/// The keys removed by `Keys::clear`. Dropping them can be slow and may be done on any thread.
pub struct ClearedKeys {
    _table: Table,
    _keys: Slab<Key>,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys::new(0)
    }
}

impl Keys {
    /// Creates an empty table. `seed` must be secret, so that clients cannot choose keys that collide in one bucket.
    pub fn new(seed: u64) -> Keys {
        Keys {
            table: Table::new(),
            seed: HashSeed::new(seed),
            keys: Slab::new(),
            trackers: Slab::new(),
            pending_removal: Vec::new(),
            items: 0,
            eviction_cursor: 0,
            last_generation: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the number of (key, client) pairs.
    pub fn items(&self) -> usize {
        self.items
    }

    pub fn register(&mut self, client: ClientRef) -> TrackerId {
        TrackerId(self.trackers.insert(Tracker { client, keys: Vec::new(), cursor: 0 }) as u32)
    }

    /// Schedules a tracking client for removal. `purge_unregistered` later removes it, along with the keys that no
    /// other client has read.
    pub fn unregister(&mut self, tracker: TrackerId) {
        self.pending_removal.push(tracker.0);
    }

    /// Removes unregistered tracking clients from the reader lists of at most `budget` keys. Returns true if more work
    /// remains.
    pub fn purge_unregistered(&mut self, mut budget: usize) -> bool {
        while let Some(tracker) = self.pending_removal.last().copied() {
            if budget == 0 {
                return true;
            }
            budget -= 1;
            match self.trackers[tracker as usize].keys.pop() {
                Some((key, generation)) => self.remove_reader(tracker, key, generation),
                None => {
                    self.trackers.remove(tracker as usize);
                    self.pending_removal.pop();
                }
            }
        }
        false
    }

    pub fn has_unregistered(&self) -> bool {
        !self.pending_removal.is_empty()
    }

    fn remove_reader(&mut self, tracker: u32, number: u32, generation: u32) {
        let Some(key) = self.keys.get_mut(number as usize).filter(|key| key.generation == generation) else { return };
        let Ok(at) = key.readers.as_slice().binary_search(&tracker) else { return };
        self.items -= 1;
        match &mut key.readers {
            Readers::Many(list) if list.len() > 1 => {
                list.remove(at);
            }
            _ => {
                let hash = self.seed.hash(&key.name);
                let found = self.table.find(hash, |other| number_of(other) == number as usize);
                self.table.remove(found.expect("every tracked key is in the hash table"));
                self.keys.remove(number as usize);
            }
        }
    }

    /// Records that a client has read a key.
    pub fn remember(&mut self, tracker: TrackerId, name: &[u8]) {
        let hash = self.seed.hash(name);
        let keys = &mut self.keys;
        let found = self.table.find(hash, |handle| *keys[number_of(handle)].name == *name);
        let (number, generation) = match found {
            Some(slot) => {
                let number = number_of(slot.handle());
                if !keys[number].readers.add(tracker.0) {
                    return;
                }
                (number, keys[number].generation)
            }
            None => {
                self.last_generation = self.last_generation.wrapping_add(1);
                let generation = self.last_generation;
                let number = keys.insert(Key { name: name.into(), readers: Readers::One(tracker.0), generation });
                let seed = &self.seed;
                self.table.insert(hash, handle_of(number), |other| seed.hash(&keys[number_of(other)].name));
                (number, generation)
            }
        };
        self.items += 1;
        self.prune_stale(tracker.0);
        self.trackers[tracker.0 as usize].keys.push((number as u32, generation));
    }

    /// Checks two entries in a tracking client's list of read keys, and removes those whose key is no longer tracked.
    fn prune_stale(&mut self, tracker: u32) {
        let Tracker { keys: tracked, cursor, .. } = &mut self.trackers[tracker as usize];
        for _ in 0..tracked.len().min(2) {
            if *cursor >= tracked.len() {
                *cursor = 0;
            }
            let Some((number, generation)) = tracked.get(*cursor).copied() else { return };
            let key = self.keys.get(number as usize);
            if key.is_some_and(|key| key.generation == generation && key.is_read_by(tracker)) {
                *cursor += 1;
            } else {
                tracked.swap_remove(*cursor);
            }
        }
    }

    /// Removes a modified key and returns the clients that had read it.
    pub fn invalidate(&mut self, name: &[u8]) -> Vec<ClientRef> {
        let keys = &self.keys;
        let found = self.table.find(self.seed.hash(name), |handle| *keys[number_of(handle)].name == *name);
        let Some(slot) = found else { return Vec::new() };
        self.table.remove(slot);
        let key = self.keys.remove(number_of(slot.handle()));
        let readers = key.readers.as_slice();
        self.items -= readers.len();
        readers.iter().map(|tracker| self.trackers[*tracker as usize].client).collect()
    }

    /// Returns the name of a key to stop tracking when the table exceeds `tracking-table-max-keys`. Successive calls
    /// cycle through the keys.
    pub fn eviction_candidate(&mut self) -> Option<Box<[u8]>> {
        if self.keys.is_empty() {
            return None;
        }
        loop {
            self.eviction_cursor =
                if self.eviction_cursor < self.keys.capacity() { self.eviction_cursor + 1 } else { 0 };
            if let Some(key) = self.keys.get(self.eviction_cursor) {
                return Some(key.name.clone());
            }
        }
    }

    /// Removes all tracked keys. The tracking clients stay registered.
    pub fn clear(&mut self) -> ClearedKeys {
        (self.items, self.eviction_cursor) = (0, 0);
        for (_, tracker) in &mut self.trackers {
            tracker.keys = Vec::new();
        }
        ClearedKeys { _table: std::mem::take(&mut self.table), _keys: std::mem::take(&mut self.keys) }
    }
}

fn handle_of(number: usize) -> Handle {
    Handle::new(number as u64 + 1)
}

fn number_of(handle: Handle) -> usize {
    (handle.bits() - 1) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use redstart_base::rng::Rng;

    use super::*;
    use crate::call::ClientId;

    fn client(n: u64) -> ClientRef {
        ClientRef { index: crate::call::ClientIndex(n as u32), id: ClientId(n) }
    }

    #[test]
    fn tracking_invalidates_key_once_per_registered_reader() {
        let mut keys = Keys::new(1);
        let (a, b) = (keys.register(client(1)), keys.register(client(2)));
        for tracker in [a, b, a] {
            keys.remember(tracker, b"k");
        }
        keys.remember(b, b"other");
        assert_eq!((keys.len(), keys.items()), (2, 3));
        assert_eq!(keys.invalidate(b"k"), [client(1), client(2)]);
        assert_eq!(keys.invalidate(b"k"), []);
        keys.remember(a, b"k");
        keys.unregister(b);
        assert!(keys.has_unregistered() && !keys.purge_unregistered(10) && !keys.has_unregistered());
        assert_eq!((keys.len(), keys.items()), (1, 1));
        assert_eq!((keys.invalidate(b"other"), keys.invalidate(b"k")), (vec![], vec![client(1)]));
    }

    #[test]
    fn tracking_eviction_reaches_every_key() {
        let mut keys = Keys::new(1);
        let tracker = keys.register(client(1));
        assert_eq!(keys.eviction_candidate(), None);
        (0..100).for_each(|i| keys.remember(tracker, format!("key:{i}").as_bytes()));
        let mut evicted = BTreeSet::new();
        while let Some(name) = keys.eviction_candidate() {
            keys.invalidate(&name);
            evicted.insert(name);
        }
        assert_eq!((evicted.len(), keys.items()), (100, 0));
    }

    /// Compares random reads, writes, disconnects and flushes with a simple map-based model.
    #[test]
    fn tracking_table_matches_map_model() {
        let (mut rng, mut keys) = (Rng::new(7), Keys::new(7));
        let mut model: BTreeMap<Vec<u8>, BTreeSet<u64>> = BTreeMap::new();
        let mut trackers: Vec<(u64, TrackerId)> = (0..8).map(|n| (n, keys.register(client(n)))).collect();
        for step in 8..20_000u64 {
            let name = format!("key:{}", rng.below(300)).into_bytes();
            let pick = rng.below(trackers.len() as u64) as usize;
            match rng.below(1000) {
                0 => {
                    drop(keys.clear());
                    model.clear();
                }
                1..=10 => {
                    keys.unregister(trackers[pick].1);
                    while keys.purge_unregistered(3) {}
                    let gone = trackers[pick].0;
                    model.values_mut().for_each(|readers| _ = readers.remove(&gone));
                    model.retain(|_, readers| !readers.is_empty());
                    trackers[pick] = (step, keys.register(client(step)));
                }
                11..=500 => {
                    let notified: BTreeSet<u64> = keys.invalidate(&name).iter().map(|reader| reader.id.0).collect();
                    assert_eq!(notified, model.remove(&name).unwrap_or_default());
                }
                _ => {
                    keys.remember(trackers[pick].1, &name);
                    model.entry(name).or_default().insert(trackers[pick].0);
                }
            }
            assert_eq!(keys.len(), model.len());
            assert_eq!(keys.items(), model.values().map(BTreeSet::len).sum::<usize>());
        }
        let longest = keys.trackers.iter().map(|(_, t)| t.keys.len()).max();
        assert!(longest < Some(700), "stale entries are not pruned from a tracker's key list: {longest:?}");
    }
}
