//! `Ledger`: counts the commands with which the dashboard inspects keys, so that they are not shown as clients' work.
//!
//! A server does not report who sent a command, and a pipeline may be in flight while INFO is queried. The ledger
//! therefore gives an upper bound for each interval, and the server's own count of each command gives another.
//!
//! Invariants: the result is exact for a command that no client uses. For another command, it is too high by at most
//! the pipelines that overlapped the two samples. A sample never waits for an inspection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const COMMANDS: [&str; 8] = ["scan", "randomkey", "type", "pttl", "memory", "select", "readonly", "hotkeys"];
/// The commands that count in `keyspace_hits` or `keyspace_misses`.
pub const LOOKUPS: [&str; 2] = ["type", "pttl"];

type Counts = [u64; COMMANDS.len()];

fn position(name: &[u8]) -> Option<usize> {
    COMMANDS.iter().position(|command| command.as_bytes().eq_ignore_ascii_case(name))
}

/// The calls on all connections to one server. A clone shares the counters, which a sample must read without waiting.
#[derive(Clone, Default)]
pub struct Ledger {
    sent: Arc<[AtomicU64; COMMANDS.len()]>,
    finished: Arc<[AtomicU64; COMMANDS.len()]>,
}

impl Ledger {
    /// Runs `exchange`, which sends the commands with these `names` and waits for their replies.
    pub fn record<'a, T>(&self, names: impl Iterator<Item = &'a [u8]>, exchange: impl FnOnce() -> T) -> T {
        let positions: Vec<usize> = names.filter_map(position).collect();
        let count = |counters: &[AtomicU64]| {
            for at in &positions {
                counters[*at].fetch_add(1, Ordering::SeqCst);
            }
        };
        count(&*self.sent);
        let result = exchange();
        count(&*self.finished);
        result
    }

    /// Runs `query`, which reads the server's counters. Also returns the calls that these counters can include.
    pub fn around<T>(&self, query: impl FnOnce() -> T) -> (T, OwnCalls) {
        let at_least = self.finished.each_ref().map(|count| count.load(Ordering::SeqCst));
        let result = query();
        (result, OwnCalls { at_least, at_most: self.sent.each_ref().map(|count| count.load(Ordering::SeqCst)) })
    }
}

/// The bounds of the calls of redis-stat that a server had executed at the time of a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnCalls {
    at_least: Counts,
    at_most: Counts,
}

impl OwnCalls {
    /// Returns an upper bound of the calls since `before`. `name` is a command as in INFO commandstats.
    pub fn since(&self, before: &OwnCalls, name: &str) -> f64 {
        let name = name.strip_suffix("|usage").or_else(|| name.strip_suffix("|get")).unwrap_or(name);
        position(name.as_bytes()).map_or(0.0, |at| self.at_most[at].saturating_sub(before.at_least[at]) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::metrics::SamplePair;
    use crate::stat::metrics::tests::two_samples;

    #[test]
    fn own_calls_are_not_counted_as_those_of_clients() {
        let [before, mut now] = two_samples(
            "total_commands_processed:0 keyspace_hits:0 keyspace_misses:0",
            "total_commands_processed:190 keyspace_hits:100 keyspace_misses:40 cmdstat_get:calls=40,usec=40 \
             cmdstat_type:calls=50,usec=50 cmdstat_pttl:calls=50,usec=50 cmdstat_memory|usage:calls=50,usec=50",
        );
        // The server has executed only half of the pipeline.
        let (ledger, names) = (Ledger::default(), ["MEMORY", "TYPE", "PTTL"].repeat(100));
        now.own_calls = ledger.record(names.into_iter().map(str::as_bytes), || ledger.around(|| ()).1);
        let pair = SamplePair { now: &now, before: Some(&before) };
        let deltas = ["total_commands_processed", "keyspace_hits", "keyspace_misses"].map(|field| pair.delta(field));
        assert_eq!(deltas, [Some(40.0), Some(0.0), Some(40.0)]);
        let used = pair.commands().unwrap().into_iter().filter(|command| command.calls + command.us > 0.0);
        assert_eq!(used.map(|command| command.name).collect::<Vec<_>>(), ["get"]);
        let later = ledger.around(|| ()).1;
        assert_eq!([later.since(&now.own_calls, "type"), later.since(&later, "type")], [100.0, 0.0]);
    }
}
