//! Value compression across all databases: the mode, the totals and the conversion passes.
//!
//! `entries::compression` does the work for each database.
//!
//! Invariants: all databases have the same mode. Conversion changes no key, so it records no key change.
//!
//! Counterpart in C Redis: none.

use super::{EntryRef, Keyspace};
use crate::call::{Call, DbId};
use crate::value::compression::{CompressionMode, CompressionStats};

pub use super::entries::compression::PassReason;

impl Keyspace {
    pub fn set_compression_mode(&mut self, mode: CompressionMode) {
        self.dbs.for_each(|db| db.entries.set_compression_mode(mode));
    }

    pub fn compression_stats(&self) -> CompressionStats {
        let mut stats = CompressionStats::default();
        self.dbs.maintained().for_each(|(_, db)| db.entries.add_compression_stats(&mut stats));
        stats
    }

    /// Like [`Keyspace::read`], for a command that needs only a part of a string.
    #[inline]
    pub(crate) fn read_part(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        if self.db(call.db()).entries.compression_mode() != CompressionMode::Off {
            self.decompress_if_read_often(call.db(), key);
        }
        self.read(key, call)
    }

    fn decompress_if_read_often(&mut self, db: DbId, key: &[u8]) {
        if !self.dbs[db.0 as usize].entries.record_partial_read(key) {
            return;
        }
        // Reads must neither evict keys nor take the last memory that writes could use. A replica would not even evict.
        if self.room_after_evicting(None) <= self.settings.memory_limit.bytes / 10 {
            return;
        }
        let entries = &mut self.dbs[db.0 as usize].entries;
        entries.get_mut(entries.hash(key), key).expect("the key was just found").decompress_stored();
    }

    /// Compresses some of the collections that were left uncompressed because they were written often.
    pub fn compress_deferred(&mut self) {
        self.dbs.for_each_maintained(|db| db.entries.compress_deferred());
    }

    /// Frees the dictionaries that no value uses, if they take over a twentieth of `maxmemory`. Otherwise only writes
    /// to their database free them, so they could leave no room for any key.
    pub fn limit_unused_dictionaries(&mut self) {
        let limit = self.settings.memory_limit.bytes;
        if limit > 0 && self.compression_stats().unused_memory > limit / 20 {
            self.dbs.for_each_maintained(|db| db.entries.free_unused_dictionaries());
        }
    }

    /// Starts a conversion pass in each database whose dictionaries have changed.
    pub fn start_conversions(&mut self) {
        self.dbs.for_each_maintained(|db| db.entries.start_conversion_if_needed());
    }

    /// Returns the most urgent conversion pass that is running, with the index of its database.
    pub fn conversion_pass(&self) -> Option<(PassReason, usize)> {
        self.dbs.maintained().filter_map(|(index, db)| Some((db.entries.conversion_pass()?, index))).max()
    }

    /// Converts the values of one bucket of a database. Returns true if its conversion pass continues.
    pub fn convert_step(&mut self, db: usize) -> bool {
        let entries = &mut self.dbs[db].entries;
        entries.convert_bucket();
        entries.conversion_pass().is_some()
    }

    /// Returns true if a conversion pass would decompress values although less than a tenth of `maxmemory` is free.
    /// Using that memory would evict keys or make writes fail.
    pub fn lacks_room_to_decompress(&self) -> bool {
        let limit = self.settings.memory_limit.bytes;
        limit > 0
            && self.dbs[0].entries.compression_mode() == CompressionMode::Off
            && self.room_after_evicting(None) <= limit / 10
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use redstart_base::millis::Millis;
    use redstart_base::rng::Rng;

    use super::*;
    use crate::keyspace::compact::CompactionThreshold;
    use crate::keyspace::entry::ValueBuf;
    use crate::keyspace::{Expire, NewValue};

    const NOW: Millis = Millis(1_000);

    /// Returns a value of a random length. Values of one kind share all but their last bytes.
    fn value(kind: u64, rng: &mut Rng) -> Vec<u8> {
        let longest = if rng.below(50) == 0 { 40_000 } else { 600 };
        let mut value = vec![0; 1 + rng.index(longest)];
        Rng::new(kind).fill(&mut value);
        let tail = value.len().saturating_sub(8);
        rng.fill(&mut value[tail..]);
        value
    }

    fn step_in_background(ks: &mut Keyspace) {
        ks.start_conversions();
        ks.convert_step(0);
        ks.compact_step();
    }

    /// `scripts/memcheck` relies on this test to reach the unsafe code of compressed entries.
    #[test]
    #[ignore = "slow"]
    fn compression_keeps_values_through_overwrites_conversions_and_compaction() {
        use CompressionMode::{Always, Off, On};
        let (mut ks, mut rng, mut model) = (Keyspace::new(1, 9), Rng::new(1), BTreeMap::new());
        for (kind, mode) in (1..).zip([Off, On, On, Always, Off, Always, On, Off]) {
            ks.set_compression_mode(mode);
            ks.begin_compacting(CompactionThreshold { idle_bytes: 1, percent: 1 });
            for _ in 0..6_000 {
                let key = rng.below(2_000).to_string().into_bytes();
                match rng.below(8) {
                    0 => assert_eq!(ks.dbs[0].remove(&key).is_some(), model.remove(&key).is_some()),
                    1 | 2 => {
                        // Adding or removing an expire time moves the value within its entry.
                        let time = (rng.below(2) == 0).then_some(NOW.plus(60_000));
                        ks.dbs[0].set_expire(&key, time, NOW);
                    }
                    _ => {
                        let value = value(kind, &mut rng);
                        ks.dbs[0].put(&key, NewValue::Bytes(&value), Expire::Clear, 0, NOW);
                        model.insert(key, value);
                    }
                }
                step_in_background(&mut ks);
            }
            while ks.conversion_pass().is_some() {
                step_in_background(&mut ks);
            }
            let entries = &ks.dbs[0].entries;
            let mut compressed = 0;
            for (key, value) in &model {
                let entry = entries.get(entries.hash(key), key).unwrap();
                assert_eq!(entry.string(&mut ValueBuf::new()), Some(&value[..]));
                compressed += u64::from(entry.compressed().is_some());
            }
            assert_eq!((entries.len(), ks.compression_stats().compressed.values), (model.len(), compressed));
            assert_eq!(compressed > 0, mode != Off, "{compressed} in {mode:?}");
        }
    }
}
