//! `History`: the recent values of the charts, so that a page that is opened later shows them too.
//!
//! Invariants: the history is limited in time and in bytes. A value that was not measured is `null`, never zero.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::commands::replicated_rate;
use super::topology::{Group, Instance, Kind};
use crate::stat::fleet::Member;
use crate::stat::lag;
use crate::stat::metrics::SamplePair;
use crate::stat::table::pair;

/// The longest time range of the charts.
const AGE_MAX_MS: u64 = 3_600_000;
/// Enough for an hour of about 25 servers at the default interval.
const BYTES_MAX: usize = 6 << 20;

type Measure = fn(&SamplePair<'_>) -> Option<f64>;

/// The name and the definition of each value that a round holds per server.
pub const SERIES: &[(&str, Measure)] = &[
    ("master", |pair| Some(f64::from(u8::from(pair.now.info.is("role", "master"))))),
    ("commands", |pair| pair.rate("total_commands_processed")),
    ("p50", |pair| pair.percentile(50.0).known()),
    ("p99", |pair| pair.percentile(99.0).known()),
    ("p999", |pair| pair.percentile(99.9).known()),
    ("slowest", |pair| pair.percentile(100.0).known()),
    ("hits", |pair| pair.rate("keyspace_hits")),
    ("misses", |pair| pair.rate("keyspace_misses")),
    ("memory", |pair| pair.now.info.number("used_memory")),
    ("maxmemory", |pair| pair.now.info.number("maxmemory").filter(|bytes| *bytes > 0.0)),
    ("evicted", |pair| pair.rate("evicted_keys")),
    ("expired", |pair| pair.rate("expired_keys")),
    ("input", |pair| pair.rate("total_net_input_bytes")),
    ("output", |pair| pair.rate("total_net_output_bytes")),
    ("lag", |pair| lag::seconds(pair.now).known()),
    ("behind", |pair| pair.behind()),
    ("clients", |pair| pair.now.info.number("connected_clients")),
    ("blocked", |pair| pair.now.info.number("blocked_clients")),
    ("replicated", replicated_rate),
    ("cpu", |pair| Some((pair.rate("used_cpu_user")? + pair.rate("used_cpu_sys")?) * 100.0)),
    ("busy", |pair| pair.busy()),
    ("rss", |pair| pair.now.info.number("used_memory_rss")),
    ("allocated", |pair| pair.now.info.number("allocator_allocated")),
    ("active", |pair| pair.now.info.number("allocator_active")),
];

/// The values of all servers that answered in one round of sampling.
pub struct Round {
    unix_ms: u64,
    json: String,
}

impl Round {
    pub fn new(unix_ms: u64, members: &[Member], groups: &[Group]) -> Round {
        let values = |member: &Member| {
            let pair = pair(member).filter(|_| !member.is_sentinel())?;
            let values: Value = SERIES.iter().map(|(_, measure)| measure(&pair).map(rounded)).collect();
            Some((member.name.clone(), values))
        };
        let servers: Value = members.iter().filter_map(values).collect();
        let shards = || groups.iter().flat_map(|group| &group.shards);
        let others = |kind| groups.iter().filter(move |group| group.kind == kind).flat_map(|group| &group.others);
        // A server that has never reported its role may be a master.
        let masters = || shards().map(|shard| &shard.master).chain(others(Kind::Standalone));
        let all = masters().chain(shards().flat_map(|shard| &shard.replicas)).chain(others(Kind::Cluster));
        let coverage = json!({ "masters": coverage(masters(), members), "servers": coverage(all, members) });
        Round { unix_ms, json: json!({ "ms": unix_ms, "servers": servers, "coverage": coverage }).to_string() }
    }
}

/// Returns how many of `servers` were measured, how many are monitored, and how many exist. Sentinels do not count.
fn coverage<'a>(servers: impl Iterator<Item = &'a Instance>, members: &[Member]) -> [usize; 3] {
    let by_name: BTreeMap<&str, &Member> = members.iter().map(|member| (member.name.as_str(), member)).collect();
    let mut found: Vec<Option<&Member>> = servers.map(|server| by_name.get(server.name.as_str()).copied()).collect();
    found.retain(|member| !member.is_some_and(Member::is_sentinel));
    let monitored = found.iter().flatten();
    [monitored.clone().filter(|member| member.current().is_some()).count(), monitored.count(), found.len()]
}

/// Drops the digits that no chart shows, which halves the size of the history.
fn rounded(value: f64) -> Value {
    match value {
        _ if value >= 100.0 || value.fract() == 0.0 => json!(value.round() as i64),
        0.1.. => json!((value * 1e3).round() / 1e3),
        _ => json!((value * 1e6).round() / 1e6),
    }
}

#[derive(Default)]
pub struct History {
    rounds: VecDeque<Round>,
    bytes: usize,
}

impl History {
    pub fn push(&mut self, round: Round) {
        let oldest_ms = round.unix_ms.saturating_sub(AGE_MAX_MS);
        while self
            .rounds
            .front()
            .is_some_and(|old| old.unix_ms < oldest_ms || self.bytes + round.json.len() > BYTES_MAX)
        {
            self.bytes -= self.rounds.pop_front().map_or(0, |old| old.json.len());
        }
        self.bytes += round.json.len();
        self.rounds.push_back(round);
    }

    /// Returns the rounds after the Unix time `after_ms`, as a JSON array.
    pub fn json_after(&self, after_ms: u64) -> String {
        let first = self.rounds.partition_point(|round| round.unix_ms <= after_ms);
        let rounds: Vec<&str> = self.rounds.range(first..).map(|round| round.json.as_str()).collect();
        format!("[{}]", rounds.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_limited_in_time_and_size() {
        let mut history = History::default();
        for unix_ms in [1, 2, 3, AGE_MAX_MS + 2] {
            history.push(Round { unix_ms, json: unix_ms.to_string() });
        }
        assert_eq!([0, 2, u64::MAX].map(|after| history.json_after(after)), ["[2,3,3600002]", "[3,3600002]", "[]"]);
        history.push(Round { unix_ms: AGE_MAX_MS + 3, json: "x".repeat(BYTES_MAX + 1) });
        assert_eq!((history.rounds.len(), history.bytes), (1, BYTES_MAX + 1), "the latest round is always kept");
    }
}
