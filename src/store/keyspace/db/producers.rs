//! The index of a database's streams that have idempotent producers, and the expiry of their records.
//!
//! The index tells a save whether it needs the RDB version of Redis 8.6 without a scan of the keyspace.
//!
//! Invariants: the index has the key hash of every stream whose producer state must be saved. It may also have hashes
//! of other or deleted keys, which expiry removes.
//!
//! Counterpart in C Redis: `db->stream_idmp_keys`, `handleExpiredIdmpEntries`.

use std::collections::BTreeSet;

use redstart_base::millis::Millis;

use super::Db;
use crate::call::DbId;
use crate::keyspace::Keyspace;
use crate::keyspace::entry::NewValue;
use crate::value::Value;

/// The number of streams and records that one call of `Keyspace::expire_producer_records` examines per database.
const EXPIRE_STEPS: usize = 2000;

#[derive(Default)]
pub(super) struct ProducerStreams {
    key_hashes: BTreeSet<u64>,
    /// The key hash at which expiry continues.
    cursor: u64,
}

impl ProducerStreams {
    pub(super) fn is_empty(&self) -> bool {
        self.key_hashes.is_empty()
    }

    /// Adds a value that is about to be stored under the key with this hash, if it belongs in the index.
    #[inline]
    pub(super) fn adopt(&mut self, value: &NewValue<'_>, hash: u64) {
        if matches!(value, NewValue::Object(object) if has_producers(object)) {
            self.key_hashes.insert(hash);
        }
    }
}

fn has_producers(value: &Value) -> bool {
    matches!(value, Value::Stream(stream) if stream.persistent_producers().is_some())
}

impl Db {
    fn has_stream_producers(&self) -> bool {
        let mut entries = self.producer_streams.key_hashes.iter().filter_map(|hash| self.entries.with_hash(*hash));
        entries.any(|entry| entry.object().is_some_and(has_producers))
    }

    /// Continues the current pass over the index. Stops at the end of the pass or after `EXPIRE_STEPS` steps.
    fn expire_producer_records(&mut self, now: Millis) {
        let (index, mut steps) = (&mut self.producer_streams, 0);
        while let Some(&hash) = index.key_hashes.range(index.cursor..).next() {
            if steps >= EXPIRE_STEPS {
                return;
            }
            steps += 1;
            let key = self.entries.with_hash(hash).map(|entry| entry.key().to_vec());
            let mut entry = key.and_then(|key| self.entries.get_mut(hash, &key));
            match entry.as_mut().and_then(|entry| entry.object_mut()) {
                Some(Value::Stream(stream)) if stream.persistent_producers().is_some() => {
                    steps += stream.expire_producer_records(now, EXPIRE_STEPS - steps);
                }
                _ => _ = index.key_hashes.remove(&hash),
            }
            let Some(next) = hash.checked_add(1) else { break };
            index.cursor = next;
        }
        index.cursor = 0;
    }
}

impl Keyspace {
    /// Adds `key` to the index. A command must call this after it has given the stream a record or its own limits.
    pub(crate) fn track_producers(&mut self, db: DbId, key: &[u8]) {
        let db = &mut self.dbs[db.0 as usize];
        db.producer_streams.key_hashes.insert(db.entries.hash(key));
    }

    /// Returns true if any database has a stream whose producer state must be saved.
    pub fn has_stream_producers(&self) -> bool {
        self.dbs.maintained().any(|(_, db)| db.has_stream_producers())
    }

    /// Removes a bounded number of expired producer records. Nothing is propagated: each replica expires its own.
    pub fn expire_producer_records(&mut self, now: Millis) {
        self.dbs.for_each_maintained(|db| db.expire_producer_records(now));
    }
}
