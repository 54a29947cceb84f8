//! [`Batch`]: keys that the loader has read and not yet inserted.
//!
//! In a large database, each insertion touches a table bucket that is not in the CPU cache. Waiting for these buckets
//! one at a time would take half of the loading time. A batch prefetches the buckets of several keys before it inserts
//! them.
//!
//! Counterpart in C Redis: none.

use std::ops::Range;

use redstart_base::millis::Millis;
use redstart_store::call::DbId;
use redstart_store::keyspace::{AccessClock, Db, Expire, Keyspace, NewValue, RemovedValue, Replaced};
use redstart_store::rdb::{Entry, Loaded};

pub(super) const KEYS: usize = 32;

#[derive(Default)]
pub(crate) struct Batch {
    keys: Vec<PendingKey>,
    /// The names and short string values of the keys.
    bytes: Vec<u8>,
}

struct PendingKey {
    hash: u64,
    name: Range<usize>,
    value: PendingValue,
    expire: Expire,
    access: u32,
    /// Where the entry ends in the input.
    offset: u64,
}

enum PendingValue {
    /// A range of [`Batch::bytes`].
    Copied(Range<usize>),
    Owned(NewValue<'static>),
}

/// Returns the LRU/LFU bits for a loaded entry. Its saved data is used only if it matches the eviction policy.
#[inline]
pub(crate) fn access_bits(clock: &AccessClock, entry: &Entry<'_>) -> u32 {
    saved_access_bits(clock, entry.frequency, entry.idle)
}

#[inline]
pub(super) fn saved_access_bits(clock: &AccessClock, frequency: Option<u8>, idle: Option<u64>) -> u32 {
    match (frequency, idle) {
        (Some(frequency), _) if clock.lfu => clock.bits_for_frequency(frequency),
        (_, Some(idle)) if !clock.lfu => clock.bits_for_idle(idle),
        _ => clock.initial_bits(),
    }
}

impl PendingValue {
    #[inline]
    fn resolve(self, bytes: &[u8]) -> NewValue<'_> {
        match self {
            PendingValue::Copied(range) => NewValue::Bytes(&bytes[range]),
            PendingValue::Owned(value) => value,
        }
    }
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.keys.len() == KEYS
    }

    /// Adds an entry that belongs in `db`, with the LRU/LFU bits `access`.
    #[inline]
    pub fn push(&mut self, db: &Db, entry: Entry<'_>, access: u32) {
        let hash = db.entries.hash(entry.key);
        let name = self.copy(entry.key);
        let value = match entry.value {
            Loaded::Bytes(bytes) => PendingValue::Copied(self.copy(bytes)),
            Loaded::Int(int) => PendingValue::Owned(NewValue::Int(int)),
            Loaded::Owned(bytes) => PendingValue::Owned(NewValue::Owned(bytes)),
            Loaded::Object(object) => PendingValue::Owned(NewValue::Object(object)),
        };
        self.keys.push(PendingKey {
            hash,
            name,
            value,
            expire: entry.expire.map_or(Expire::Clear, Expire::At),
            access,
            offset: 0,
        });
    }

    /// Records where the entry that was added last ends in the input.
    #[inline]
    pub fn set_last_offset(&mut self, offset: u64) {
        if let Some(last) = self.keys.last_mut().filter(|last| last.offset == 0) {
            last.offset = offset;
        }
    }

    #[inline]
    fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    #[inline]
    fn prefetch(&self, db: &Db) {
        // A prefetch waits for its page table walk. The CPU overlaps those walks only if the prefetches are adjacent.
        self.keys.iter().for_each(|key| db.entries.prefetch_bucket(key.hash));
        self.keys.iter().for_each(|key| db.entries.prefetch_entry(key.hash));
        db.entries.prefetch_slot_index(self.keys.iter().map(|key| (&self.bytes[key.name.clone()], key.hash)));
    }

    /// Moves the keys into `db`. Returns the name and input offset of the first key that replaced an existing one.
    pub fn insert_into(&mut self, db: &mut Db, now: Millis) -> Option<(Vec<u8>, u64)> {
        self.prefetch(db);
        let mut duplicate = None;
        for PendingKey { hash, name, value, expire, access, offset } in self.keys.drain(..) {
            let name = &self.bytes[name];
            if !matches!(db.set(hash, name, value.resolve(&self.bytes), expire, |_| access, now), Replaced::Nothing) {
                duplicate.get_or_insert_with(|| (name.to_vec(), offset));
            }
        }
        self.bytes.clear();
        duplicate
    }

    /// Moves the keys into a database that is in use, so that the stream of key changes reports each of them. Passes
    /// every value that is replaced to `discard`.
    pub fn store(&mut self, ks: &mut Keyspace, db: DbId, now: Millis, mut discard: impl FnMut(RemovedValue)) {
        self.prefetch(ks.db(db));
        for PendingKey { name, value, expire, access, .. } in self.keys.drain(..) {
            let replaced = ks.insert(db, &self.bytes[name], value.resolve(&self.bytes), expire, access, now);
            replaced.into_iter().for_each(&mut discard);
        }
        self.bytes.clear();
    }
}
