//! Schedules the conversion passes of value compression in short time slices.
//!
//! A pass compresses or decompresses the existing values of a database (`redstart_store::keyspace::compression`).
//!
//! Invariants: nothing is converted while a child process exists, because that would trigger copy-on-write.
//!
//! Counterpart in C Redis: none.

use redstart_os::sys::clock::{ns_since, ticks};
use redstart_store::keyspace::Keyspace;
use redstart_store::keyspace::compression::PassReason;

use crate::persistence::Persistence;

const SLICE_US: u64 = 500;
/// The longest time between two slices. A stall within a slice must not count as its work.
const MAX_PAUSE_US: u64 = 100_000;

#[derive(Debug)]
pub struct Conversion {
    /// When the next time slice is due, in monotonic microseconds, or `u64::MAX` if no pass can run.
    pub due_us: u64,
    has_logged_wait: bool,
}

impl Default for Conversion {
    fn default() -> Conversion {
        Conversion { due_us: u64::MAX, has_logged_wait: false }
    }
}

/// Returns the share of one CPU that a pass may use, in percent. The operator has not requested a pass for a new
/// dictionary, and it can recur, so it must be cheap.
pub(super) fn cpu_percent(reason: PassReason) -> u32 {
    match reason {
        PassReason::ModeChanged => 25,
        PassReason::DictionaryChanged => 2,
    }
}

impl Conversion {
    /// Compresses the keys that are no longer hot, starts the passes that are needed, and resumes those that were
    /// suspended. Called ten times per second.
    pub fn schedule(&mut self, ks: &mut Keyspace, persistence: &Persistence, now_us: u64) {
        if persistence.child.is_none() {
            ks.compress_deferred();
        }
        ks.limit_unused_dictionaries();
        ks.start_conversions();
        self.has_logged_wait &= ks.conversion_pass().is_some();
        if self.due_us == u64::MAX && ks.conversion_pass().is_some() {
            self.due_us = now_us;
        }
    }

    pub fn run_slice(&mut self, ks: &mut Keyspace, persistence: &Persistence, now_us: u64) {
        self.due_us = u64::MAX;
        let Some((reason, db)) = ks.conversion_pass() else { return };
        if persistence.child.is_some() || persistence.loading.is_some() {
            return;
        } else if ks.lacks_room_to_decompress() {
            if !std::mem::replace(&mut self.has_logged_wait, true) {
                let bytes = ks.compression_stats().compressed.saved_bytes();
                log::warn!(
                    "Decompression waits for memory: the remaining values need over {bytes} bytes. Raise 'maxmemory'."
                );
            }
            return;
        }
        let began = ticks();
        while ks.convert_step(db) && ns_since(began) / 1000 < SLICE_US && !ks.lacks_room_to_decompress() {}
        // A conversion causes fragmentation, and must not outpace its removal.
        let percent = if ks.compaction.is_running() { 1 } else { cpu_percent(reason) };
        self.due_us = now_us + (ns_since(began) / 1000 * 100 / u64::from(percent)).min(MAX_PAUSE_US);
    }
}
