//! `redis-check-rdb --compression`: estimates the memory that `value-compression yes` would save.
//!
//! Passes the strings through the server's compressor in the order of the file, as loading does.
//!
//! Invariants: only the dictionaries of one database are held in memory, and no values.
//!
//! Counterpart in C Redis: none.

use std::io::{self, Write};

use crate::value::compression::{CompressionMode, CompressionStats, Compressor};

pub struct Estimate {
    /// The compressor of the selected database.
    compressor: Compressor,
    buffer: Vec<u8>,
    /// The totals of the earlier databases.
    stats: CompressionStats,
    strings: u64,
    string_bytes: u64,
}

impl Estimate {
    pub fn new() -> Estimate {
        let compressor = Compressor::new(CompressionMode::On);
        Estimate { compressor, buffer: Vec::new(), stats: CompressionStats::default(), strings: 0, string_bytes: 0 }
    }

    pub fn end_database(&mut self) {
        std::mem::replace(&mut self.compressor, Compressor::new(CompressionMode::On)).add_stats(&mut self.stats);
    }

    pub fn add(&mut self, string: &[u8]) {
        self.strings += 1;
        self.string_bytes += string.len() as u64;
        if self.compressor.compress(string, &mut self.buffer) {
            self.compressor.retain(&self.buffer);
        }
    }

    pub fn write(mut self, out: &mut dyn Write) -> io::Result<()> {
        self.end_database();
        let CompressionStats { compressed, dictionaries, memory } = self.stats;
        let saved = compressed.saved_bytes().saturating_sub(memory);
        writeln!(out, "[compression] {} strings of {} bytes, not counting integers", self.strings, self.string_bytes)?;
        writeln!(
            out,
            "[compression] {} of them shrink from {} to {} bytes; dictionaries: {dictionaries}",
            compressed.values, compressed.plain_bytes, compressed.stored_bytes
        )?;
        let percent = saved * 100 / self.string_bytes.max(1);
        writeln!(out, "[compression] value-compression would save about {saved} bytes, {percent}% of the strings")
    }
}
