//! Inserts consecutive string entries straight from the reader's buffer, which avoids the copies of a `Batch`.
//!
//! Counterpart in C Redis: none.

use std::io::Read;

use redstart_store::keyspace::{Expire, NewValue, Replaced};
use redstart_store::rdb::{Loaded, RdbError, RdbErrorKind, Reader, StringEntry};

use super::Loader;
use super::batch::{KEYS, saved_access_bits};
use crate::Server;

impl Loader {
    /// Loads the buffered string entries until clients must be served. Returns their number.
    #[inline(never)]
    pub(super) fn load_strings<R: Read>(
        &mut self,
        srv: &mut Server,
        reader: &mut Reader<R>,
    ) -> Result<usize, RdbError> {
        let (mut count, mut end) = (0, reader.offset());
        let (mut group, mut result) = (Vec::new(), Ok(()));
        for entry in reader.peek_strings() {
            if entry.end >= self.serve_at || result.is_err() {
                break;
            }
            count += 1;
            end = entry.end;
            if self.skips_as_expired(entry.expire) {
                self.on_expired_key(srv, entry.key);
            } else {
                group.push(entry);
            }
            if group.len() == KEYS {
                result = self.insert_strings(srv, &group);
                group.clear();
            }
            self.delay.pause();
        }
        let result = result.and_then(|()| self.insert_strings(srv, &group));
        reader.consume_strings(count, end)?;
        result.map(|()| count)
    }

    /// Inserts at most `KEYS` entries, with the prefetches of a `Batch`.
    fn insert_strings(&mut self, srv: &mut Server, group: &[StringEntry<'_>]) -> Result<(), RdbError> {
        if group.is_empty() {
            return Ok(());
        }
        self.loaded += group.len() as u64;
        let (now, db_number, merge, clock) = (self.now, self.db as u64, self.mode.merge, srv.ks.access);
        let db = self.target(srv);
        let hashes = &mut [0; KEYS][..group.len()];
        for (hash, entry) in hashes.iter_mut().zip(group) {
            *hash = db.entries.hash(entry.key);
        }
        hashes.iter().for_each(|hash| db.entries.prefetch_bucket(*hash));
        hashes.iter().for_each(|hash| db.entries.prefetch_entry(*hash));
        db.entries.prefetch_slot_index(group.iter().map(|entry| entry.key).zip(hashes.iter().copied()));
        for (hash, entry) in hashes.iter().zip(group) {
            let value = match entry.value() {
                Loaded::Int(int) => NewValue::Int(int),
                Loaded::Bytes(bytes) => NewValue::Bytes(bytes),
                Loaded::Owned(_) | Loaded::Object(_) => unreachable!("the value is a short string"),
            };
            let expire = entry.expire.map_or(Expire::Clear, Expire::At);
            let access = saved_access_bits(&clock, entry.frequency, entry.idle);
            if !matches!(db.set(*hash, entry.key, value, expire, |_| access, now), Replaced::Nothing) && !merge {
                let kind = RdbErrorKind::DuplicateKey { db: db_number };
                return Err(RdbError { offset: entry.end, kind, key: Some(entry.key.into()) });
            }
        }
        Ok(())
    }
}
