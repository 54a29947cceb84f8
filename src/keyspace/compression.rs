//! Value compression across all databases: the mode, the totals and the conversion passes.
//!
//! `entries::compression` does the work for each database.
//!
//! Invariants: all databases have the same mode. Conversion changes no key, so it records no key change.
//!
//! Counterpart in C Redis: none.

use super::Keyspace;
use crate::value::compression::{CompressionMode, CompressionStats};

pub use super::entries::compression::PassReason;

impl Keyspace {
    pub fn set_compression_mode(&mut self, mode: CompressionMode) {
        self.dbs.iter_mut().for_each(|db| db.entries.set_compression_mode(mode));
    }

    pub fn compression_stats(&self) -> CompressionStats {
        let mut stats = CompressionStats::default();
        self.dbs.iter().for_each(|db| db.entries.add_compression_stats(&mut stats));
        stats
    }

    /// Starts a conversion pass in each database whose dictionary has changed.
    pub fn start_conversions(&mut self) {
        self.dbs.iter_mut().for_each(|db| db.entries.start_conversion_if_needed());
    }

    /// Returns the most urgent conversion pass that is running, with the index of its database.
    pub fn conversion_pass(&self) -> Option<(PassReason, usize)> {
        self.dbs.iter().enumerate().filter_map(|(index, db)| Some((db.entries.conversion_pass()?, index))).max()
    }

    /// Converts the values of one bucket of a database. Returns true if its conversion pass continues.
    pub fn convert_step(&mut self, db: usize) -> bool {
        let entries = &mut self.dbs[db].entries;
        entries.convert_bucket();
        entries.conversion_pass().is_some()
    }

    /// Returns true if a conversion pass would decompress values although less than a tenth of `maxmemory` is free.
    /// Using that memory would evict keys or make writes fail.
    pub(crate) fn lacks_room_to_decompress(&self) -> bool {
        let limit = self.settings.memory_limit.bytes;
        limit > 0
            && self.dbs[0].entries.compression_mode() == CompressionMode::Off
            && self.room_after_evicting(None) <= limit / 10
    }
}
