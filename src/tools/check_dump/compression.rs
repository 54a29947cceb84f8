//! `redis-check-rdb --compression`: estimates the memory that `value-compression yes` would save.
//!
//! Passes the values through the server's compressor in the order of the file, as loading does.
//!
//! Invariants: only the dictionaries of one database are held in memory, and no values.
//!
//! Counterpart in C Redis: none.

use std::io::{self, Write};

use redstart_base::rng::Rng;
use redstart_store::value::View;
use redstart_store::value::compression::{Compressible, CompressionMode, CompressionStats, Compressor};

pub struct Estimate {
    /// The compressor of the selected database.
    compressor: Compressor,
    buffer: Vec<u8>,
    /// The totals of the earlier databases.
    stats: CompressionStats,
    strings: u64,
    string_bytes: u64,
    /// The hashes and JSON documents that are small enough to be compressed.
    collections: u64,
    collection_bytes: u64,
}

impl Estimate {
    pub fn new() -> Estimate {
        let compressor = Compressor::new(CompressionMode::On);
        Estimate {
            compressor,
            buffer: Vec::new(),
            stats: CompressionStats::default(),
            strings: 0,
            string_bytes: 0,
            collections: 0,
            collection_bytes: 0,
        }
    }

    pub fn end_database(&mut self) {
        std::mem::replace(&mut self.compressor, Compressor::new(CompressionMode::On)).add_stats(&mut self.stats);
    }

    pub fn add(&mut self, value: View<'_>) {
        let value = match value {
            View::Int(_) => return,
            View::Str(string) => {
                self.strings += 1;
                self.string_bytes += string.len() as u64;
                Compressible::string(string)
            }
            View::Object(collection) => {
                let Some(value) = Compressible::collection(collection) else { return };
                self.collections += 1;
                self.collection_bytes += value.bytes.len() as u64;
                value
            }
        };
        // The compressor only needs to distinguish the keys, and each occurs once.
        let key_hash = Rng::new(self.strings + self.collections).next_u64();
        if self.compressor.compress(key_hash, &value.bytes, &mut self.buffer) {
            self.compressor.retain(&self.buffer);
        }
    }

    pub fn write(mut self, out: &mut dyn Write) -> io::Result<()> {
        self.end_database();
        let CompressionStats { compressed, dictionaries, memory, .. } = self.stats;
        let saved = compressed.saved_bytes().saturating_sub(memory);
        writeln!(out, "[compression] {} strings of {} bytes, not counting integers", self.strings, self.string_bytes)?;
        if self.collections > 0 {
            writeln!(
                out,
                "[compression] {} small hashes and JSON documents of {} bytes",
                self.collections, self.collection_bytes
            )?;
        }
        writeln!(
            out,
            "[compression] {} of them shrink from {} to {} bytes; dictionaries: {dictionaries}",
            compressed.values, compressed.plain_bytes, compressed.stored_bytes
        )?;
        let percent = saved * 100 / (self.string_bytes + self.collection_bytes).max(1);
        let whole = if self.collections > 0 { "these values" } else { "the strings" };
        writeln!(out, "[compression] value-compression would save about {saved} bytes, {percent}% of {whole}")
    }
}
