//! Counters that INFO shows.
//!
//! *Duty:* plain numbers, one place. *Does not know:* how they are shown (`info/`).
//! *Counterpart in C Redis:* the `stat_*` fields of `struct redisServer`.

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::call::CmdError;
use crate::sys::alloc::{AllocatorStats, allocator_stats};
use crate::sys::process::rss_bytes;

/// What the process takes, by others' account.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    pub allocator: AllocatorStats,
    /// Resident memory in bytes.
    pub rss: u64,
}

/// Both count for their answer, so they are asked no more often than this.
const FOOTPRINT_US: u64 = 100_000;

impl Stats {
    /// What the process takes, now or a moment ago.
    pub fn footprint(&self, now_us: u64) -> Footprint {
        match self.footprint.get() {
            Some((at, footprint)) if now_us.saturating_sub(at) < FOOTPRINT_US => footprint,
            _ => {
                let footprint = Footprint { allocator: allocator_stats(), rss: rss_bytes() };
                self.footprint.set(Some((now_us, footprint)));
                footprint
            }
        }
    }

    /// Memory has been given back: both are asked anew.
    pub fn invalidate_footprint(&mut self) {
        self.footprint.set(None);
    }
}

#[derive(Default, Debug)]
pub struct Stats {
    /// When the allocator and the kernel were asked last, on the monotonic clock, and what they said.
    footprint: Cell<Option<(u64, Footprint)>>,
    pub commands_processed: u64,
    pub connections_received: u64,
    pub rejected_connections: u64,
    /// When the log may be told of HTTP again, on the monotonic clock.
    pub next_http_warning_us: u64,
    pub net_input_bytes: u64,
    pub net_output_bytes: u64,
    /// Of the data sets and of the stream, from the master.
    pub net_repl_input_bytes: u64,
    pub expired_keys: u64,
    pub expired_fields: u64,
    pub payloads_checked: u64,
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub evicted_keys: u64,
    /// Objects that the background thread had freed at the last CONFIG RESETSTAT.
    pub lazyfreed_before: u64,
    pub total_forks: u64,
    pub error_replies: u64,
    pub unexpected_error_replies: u64,
    pub query_buffer_limit_disconnections: u64,
    pub output_buffer_limit_disconnections: u64,
    pub evicted_clients: u64,
    pub evicted_scripts: u64,
    pub reads_processed: u64,
    pub writes_processed: u64,
    pub peak_memory: usize,
    /// Used memory before the first key, and what of it the databases' tables took.
    pub startup_memory: usize,
    pub startup_tables: usize,
    /// Slices of active expiry that ended with work left over.
    pub expire_slices_cut: u64,
    pub expire_ticks: u64,
    /// Time that two rows count: that of EXEC and that of the commands which it ran.
    pub nested_ticks: u64,
    pub sync_full: u64,
    pub sync_partial_ok: u64,
    pub sync_partial_err: u64,
    /// Of the data sets and of the stream, to replicas.
    pub net_repl_output_bytes: u64,
    /// AUTH and HELLO with a wrong password.
    pub auth_failures: u64,
    /// Requests refused because the user lacks the right to a command, a key, a channel.
    pub denied_commands: u64,
    pub denied_keys: u64,
    pub denied_channels: u64,
    /// Errors by their first word.
    pub errors: BTreeMap<Vec<u8>, u64>,
    /// How many of these words are not the server's own.
    custom_error_codes: usize,
    pub rates: Rates,
}

/// Different first words of scripts counted at most, so that errors made of client input cannot fill memory.
const CUSTOM_ERROR_CODES_MAX: usize = 128;

/// The first words of the server's own errors, which are counted whatever scripts answer.
const BUILTIN_ERROR_CODES: &[&str] = &[
    "ASK",
    "BUSY",
    "BUSYGROUP",
    "BUSYKEY",
    "CLUSTERDOWN",
    "CROSSSLOT",
    "DENIED",
    "ERR",
    "EXECABORT",
    "INPROG",
    "INVALIDOBJ",
    "IOERR",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "MOVED",
    "NOAUTH",
    "NOGROUP",
    "NOMASTERLINK",
    "NOPERM",
    "NOPROTO",
    "NOREPLICAS",
    "NOSCRIPT",
    "NOTBUSY",
    "OOM",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
    "UNKILLABLE",
    "WRONGPASS",
    "WRONGTYPE",
];

impl Stats {
    pub fn count_error(&mut self, message: &[u8]) {
        self.error_replies += 1;
        let prefix = CmdError::prefix(message);
        if let Some(count) = self.errors.get_mut(prefix) {
            *count += 1;
        } else if is_builtin(prefix) || self.custom_error_codes < CUSTOM_ERROR_CODES_MAX {
            self.custom_error_codes += usize::from(!is_builtin(prefix));
            self.errors.insert(prefix.to_vec(), 1);
        }
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&mut self) {
        *self = Stats {
            peak_memory: self.peak_memory,
            startup_memory: self.startup_memory,
            startup_tables: self.startup_tables,
            rates: std::mem::take(&mut self.rates),
            ..Stats::default()
        };
        self.rates = Rates::default();
    }
}

fn is_builtin(prefix: &[u8]) -> bool {
    BUILTIN_ERROR_CODES.binary_search_by(|own| own.as_bytes().cmp(prefix)).is_ok()
}

/// Per-second rates over the last 16 samples of 100 ms.
#[derive(Default, Debug)]
pub struct Rates {
    pub commands: Rate,
    pub input_bytes: Rate,
    pub output_bytes: Rate,
    pub repl_input_bytes: Rate,
    pub repl_output_bytes: Rate,
    /// Turns of the loop, and the time they took in ticks, sleep not included.
    pub iterations: Rate,
    pub busy_ticks: Rate,
    /// Monotonic microseconds.
    pub next_sample_us: u64,
}

const SAMPLES: usize = 16;

#[derive(Default, Debug)]
pub struct Rate {
    samples: [u64; SAMPLES],
    next: usize,
    last_value: u64,
    last_us: u64,
}

impl Rate {
    /// Notes a counter's value at a point in monotonic time.
    pub fn sample(&mut self, value: u64, now_us: u64) {
        let elapsed = now_us.saturating_sub(self.last_us);
        if self.last_us > 0 && elapsed > 0 {
            self.samples[self.next] = value.saturating_sub(self.last_value) * 1_000_000 / elapsed;
            self.next = (self.next + 1) % SAMPLES;
        }
        (self.last_value, self.last_us) = (value, now_us);
    }

    pub fn per_second(&self) -> u64 {
        self.samples.iter().sum::<u64>() / SAMPLES as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errorstats_tracks_builtin_codes_after_custom_codes_hit_the_limit() {
        assert!(BUILTIN_ERROR_CODES.is_sorted());
        let mut stats = Stats::default();
        (0..1000).for_each(|n| stats.count_error(format!("KIND{n} of a script").as_bytes()));
        assert_eq!(stats.errors.len(), CUSTOM_ERROR_CODES_MAX);
        for own in [CmdError::Oom, CmdError::ReadOnly, CmdError::WrongType, CmdError::Oom] {
            stats.count_error(&own.message());
        }
        assert_eq!((stats.errors.len(), stats.errors[&b"OOM"[..]]), (CUSTOM_ERROR_CODES_MAX + 3, 2));
    }
}
