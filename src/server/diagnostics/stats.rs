//! The counters reported by INFO.
//!
//! They are formatted in `info/`.
//!
//! Counterpart in C Redis: the `stat_*` fields of `struct redisServer`.

use std::cell::Cell;
use std::collections::BTreeMap;

use redstart_os::sys::alloc::{AllocatorStats, allocator_stats};
use redstart_os::sys::process::rss_bytes;
use redstart_store::call::CmdError;

/// The process's memory usage as reported by the allocator and the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    pub allocator: AllocatorStats,
    /// Resident memory in bytes.
    pub rss: u64,
}

/// How long a `Footprint` is cached, in microseconds. Querying the allocator and the kernel for it is expensive.
const FOOTPRINT_US: u64 = 100_000;

impl Stats {
    /// Returns the memory footprint, from the cache if it is recent.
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

    /// Invalidates the cached footprint, after memory was returned to the kernel.
    pub fn invalidate_footprint(&mut self) {
        self.footprint.set(None);
    }
}

#[derive(Default, Debug)]
pub struct Stats {
    /// The cached footprint and the monotonic time at which it was taken.
    footprint: Cell<Option<(u64, Footprint)>>,
    pub commands_processed: u64,
    pub connections_received: u64,
    pub rejected_connections: u64,
    /// The earliest monotonic time at which to log the next warning about a client that sent an HTTP request.
    pub next_http_warning_us: u64,
    pub net_input_bytes: u64,
    pub net_output_bytes: u64,
    /// Bytes received from the master, including full syncs.
    pub net_repl_input_bytes: u64,
    pub expired_keys: u64,
    pub expired_fields: u64,
    pub payloads_checked: u64,
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub evicted_keys: u64,
    /// The background thread's count of lazily freed objects at the last CONFIG RESETSTAT.
    pub lazyfreed_before: u64,
    pub total_forks: u64,
    pub error_replies: u64,
    pub unexpected_error_replies: u64,
    pub query_buffer_limit_disconnections: u64,
    pub output_buffer_limit_disconnections: u64,
    pub unread_output_disconnections: u64,
    pub pipeline_suspensions: u64,
    pub evicted_clients: u64,
    pub evicted_scripts: u64,
    pub reads_processed: u64,
    pub writes_processed: u64,
    pub peak_memory: usize,
    /// Used memory before any key was loaded, and the part of it used by the databases' tables.
    pub startup_memory: usize,
    pub startup_tables: usize,
    /// Number of times that active expiry used up its time slice before finishing.
    pub expire_slices_cut: u64,
    pub expire_ticks: u64,
    /// Time that the command stats count twice: once for EXEC or a script, and once for the commands that it ran.
    pub nested_ticks: u64,
    pub sync_full: u64,
    pub sync_partial_ok: u64,
    pub sync_partial_err: u64,
    /// Bytes sent to replicas, including full syncs.
    pub net_repl_output_bytes: u64,
    /// Number of failed AUTH and HELLO attempts.
    pub auth_failures: u64,
    /// Numbers of requests that ACLs denied because of a command, a key or a channel.
    pub denied_commands: u64,
    pub denied_keys: u64,
    pub denied_channels: u64,
    pub denied_databases: u64,
    /// Error reply counts by error code, the first word of the message.
    pub errors: BTreeMap<Vec<u8>, u64>,
    /// Number of error codes in `errors` that are not in `BUILTIN_ERROR_CODES`.
    custom_error_codes: usize,
    pub rates: Rates,
}

/// Maximum number of distinct custom error codes tracked, so that script errors built from client input cannot exhaust
/// memory.
const CUSTOM_ERROR_CODES_MAX: usize = 128;

/// The server's own error codes. INFO errorstats always tracks them, regardless of `CUSTOM_ERROR_CODES_MAX`.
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

    /// Resets the counters for CONFIG RESETSTAT.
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

/// Returns true if `prefix` is one of the server's own error codes.
pub fn is_builtin(prefix: &[u8]) -> bool {
    BUILTIN_ERROR_CODES.binary_search_by(|own| own.as_bytes().cmp(prefix)).is_ok()
}

/// The `instantaneous_*` rates of INFO: per-second averages over the last 16 samples, taken 100 ms apart.
#[derive(Default, Debug)]
pub struct Rates {
    pub commands: Rate,
    pub input_bytes: Rate,
    pub output_bytes: Rate,
    pub repl_input_bytes: Rate,
    pub repl_output_bytes: Rate,
    /// The rate of event loop iterations, and that of the ticks spent in them, excluding sleep.
    pub iterations: Rate,
    pub busy_ticks: Rate,
    /// When the next sample is due, in monotonic microseconds.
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
    /// Records the value of a counter at monotonic time `now_us`.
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
