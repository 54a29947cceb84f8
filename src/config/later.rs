//! Directives that came after 7.0.15, in Redis or in Valkey: a file that was written for those loads here as well.
//!
//! *Duty:* the lists of them. Some are another name of a directive of ours. The others ask for something that is not
//! here, or not to be chosen: they have no effect, but are kept, shown and written back ([`Config::later`]). As long as
//! they ask for nothing there is nothing to say, else a warning. Values that directives of ours have elsewhere become
//! the nearest one here. *Does not know:* who asks. *Counterpart in C Redis:* none.

use super::fields::Config;

/// A directive of a later release that has no effect here.
#[derive(Debug)]
pub struct Later {
    pub name: &'static str,
    /// Who brought it.
    since: &'static str,
    /// Its default there, with which it asks for nothing.
    default: &'static str,
}

const fn row(since: &'static str, name: &'static str, default: &'static str) -> Later {
    Later { name, since, default }
}

/// Names of later releases, and the directives of ours that they mean.
static OURS: &[(&str, &str)] = &[
    ("aof-rewrite-cpulist", "aof_rewrite_cpulist"),
    ("bgsave-cpulist", "bgsave_cpulist"),
    ("bio-cpulist", "bio_cpulist"),
    ("server-cpulist", "server_cpulist"),
    ("lua-enable-insecure-api", "lua-enable-deprecated-api"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
];

#[rustfmt::skip]
static LATER: &[Later] = &[
    row("Redis 7.2", "cluster-announce-human-nodename", ""),
    row("Redis 7.2", "set-max-listpack-entries", "128"),
    row("Redis 7.2", "set-max-listpack-value", "64"),
    row("Redis 7.4", "hide-user-data-from-log", "no"),
    row("Redis 7.4", "max-new-connections-per-cycle", "10"),
    row("Redis 7.4", "max-new-tls-connections-per-cycle", "1"),
    row("Redis 8.0", "cluster-compatibility-sample-ratio", "0"),
    row("Redis 8.0", "repl-rdb-channel", "no"),
    row("Redis 8.0", "replica-full-sync-buffer-limit", "0"),
    row("Redis 8", "vset-force-single-threaded-execution", "no"),
    row("Redis 8.4", "aof-load-corrupt-tail-max-size", "0"),
    row("Redis 8.4", "cluster-slot-migration-handoff-max-lag-bytes", "1048576"),
    row("Redis 8.4", "cluster-slot-migration-write-pause-timeout", "10000"),
    row("Redis 8.4", "lookahead", "16"),
    row("Redis 8.6", "key-memory-histograms", "no"),
    row("Redis 8.6", "stream-idmp-duration", "100"),
    row("Redis 8.6", "stream-idmp-maxsize", "100"),
    row("Redis 8.8", "array-slice-size", "4096"),
    row("Redis 8.8", "array-sparse-kmax", "10"),
    row("Redis 8.8", "array-sparse-kmin", "5"),
    row("Redis 8.8", "slowlog-entry-max-argc", "32"),
    row("Redis 8.8", "slowlog-entry-max-string-len", "128"),
    row("Valkey", "cluster-blacklist-ttl", "60"),
    row("Valkey", "cluster-manual-failover-timeout", "5000"),
    row("Valkey", "dual-channel-replication-enabled", "no"),
    row("Valkey", "enable-debug-assert", "no"),
    row("Valkey", "extended-redis-compatibility", "no"),
    row("Valkey", "prefetch-batch-max-size", "16"),
    row("Valkey", "rdb-version-check", "strict"),
    row("Valkey", "active-defrag-cycle-us", "500"),
    row("Valkey", "hash-seed", ""),
    row("Valkey", "import-mode", "no"),
    row("Valkey", "log-format", "legacy"),
    row("Valkey", "log-timestamp-format", "legacy"),
    row("Valkey", "rdma-bind", ""),
    row("Valkey", "rdma-completion-vector", "-1"),
    row("Valkey", "rdma-port", "0"),
    row("Valkey", "rdma-rx-size", "1048576"),
    row("Valkey", "unixsocketgroup", ""),
    row("Valkey", "cluster-config-save-behavior", "sync"),
    row("Valkey", "cluster-databases", "1"),
    row("Valkey", "cluster-slot-migration-log-max-len", "1000"),
    row("Valkey", "mptcp", "no"),
    row("Valkey", "repl-mptcp", "no"),
    row("Valkey", "slot-migration-max-failover-repl-bytes", "0"),
];

/// A value that a directive of ours has elsewhere.
struct Foreign {
    directive: &'static str,
    value: &'static str,
    /// Why it is not known here.
    why: &'static str,
    /// What a file that has it gets; empty for one of several that is left out.
    here: &'static str,
}

const fn value(directive: &'static str, value: &'static str, why: &'static str, here: &'static str) -> Foreign {
    Foreign { directive, value, why, here }
}

const REDIS_8: &str = "came with Redis 8";
const VALKEY: &str = "came with Valkey";
const EVENTS: &str = "notify-keyspace-events";

static FOREIGN: &[Foreign] = &[
    value("cluster-slot-stats-enabled", "cpu", REDIS_8, "yes"),
    value("cluster-slot-stats-enabled", "mem", REDIS_8, "yes"),
    value("cluster-slot-stats-enabled", "net", REDIS_8, "yes"),
    value("maxmemory-policy", "allkeys-lrm", REDIS_8, "allkeys-lru"),
    value("maxmemory-policy", "volatile-lrm", REDIS_8, "volatile-lru"),
    value("repl-diskless-load", "flush-before-load", VALKEY, "on-empty-db"),
    value("repl-diskless-load", "flushdb", REDIS_8, "on-empty-db"),
    value("shutdown-on-sigint", "failover", VALKEY, "default"),
    value("shutdown-on-sigint", "safe", VALKEY, "default"),
    value("shutdown-on-sigterm", "failover", VALKEY, "default"),
    value("shutdown-on-sigterm", "safe", VALKEY, "default"),
    value(EVENTS, "a", REDIS_8, ""),
    value(EVENTS, "c", REDIS_8, ""),
    value(EVENTS, "o", REDIS_8, ""),
    value(EVENTS, "I", REDIS_8, ""),
    value(EVENTS, "S", REDIS_8, ""),
    value(EVENTS, "T", REDIS_8, ""),
    value(EVENTS, "V", REDIS_8, ""),
];

/// The words that a refused value becomes, and what is to be said of that. `None`: no other release has it either.
pub fn value_here(directive: &str, words: &[Vec<u8>]) -> Option<(Vec<Vec<u8>>, String)> {
    let text = words.join(&b' ');
    // Each letter is a value of its own there.
    let letters = directive == EVENTS;
    let parts: Vec<&[u8]> = if letters { text.chunks(1).collect() } else { text.split(|b| *b == b' ').collect() };
    let (mut here, mut told): (Vec<Vec<u8>>, Vec<String>) = Default::default();
    for part in parts {
        let is_it = |row: &&Foreign| match letters {
            true => row.value.as_bytes() == part,
            false => row.value.as_bytes().eq_ignore_ascii_case(part),
        };
        let known = FOREIGN.iter().filter(|row| row.directive == directive).find(is_it);
        let word = known.map_or(part, |row| row.here.as_bytes());
        if letters || !here.iter().any(|earlier| earlier == word) {
            here.push(word.to_vec());
        }
        told.extend(known.map(|row| {
            let instead = if row.here.is_empty() { "it".to_owned() } else { format!("it, with '{}'", row.here) };
            format!("'{directive} {}' {}: this server goes on without {instead}", row.value, row.why)
        }));
    }
    let here = if letters { vec![here.concat()] } else { here };
    (!told.is_empty()).then(|| (here, told.join("; ")))
}

/// The name that a directive has here, whatever a later release calls it.
pub fn name_here(name: &[u8]) -> &[u8] {
    let known = OURS.iter().find(|(later, _)| later.as_bytes().eq_ignore_ascii_case(name));
    known.map_or(name, |(_, ours)| ours.as_bytes())
}

/// The directive without effect that is called `name`, in any case.
pub fn find(name: &[u8]) -> Option<&'static Later> {
    LATER.iter().find(|later| later.name.as_bytes().eq_ignore_ascii_case(name))
}

impl Later {
    /// What somebody has set it to, or its default.
    pub fn get(&self, config: &Config) -> Vec<u8> {
        config.later.get(self.name).cloned().unwrap_or_else(|| self.default.into())
    }

    /// What is said of one that asks for something that is not here; nothing if it does not.
    pub fn complaint(&self, value: &[u8]) -> Option<String> {
        let text = || {
            format!("'{}' has no effect: it came with {}, and this server goes on without it", self.name, self.since)
        };
        (value != self.default.as_bytes()).then(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table::{lookup, table};

    #[test]
    fn foreign_values_are_not_ours_and_become_what_is() {
        let words = |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        for row in FOREIGN {
            let directive = lookup(row.directive.as_bytes()).unwrap();
            let mut config = Config::default();
            assert!(directive.set(&mut config, &words(row.value)).is_err(), "{} {}", row.directive, row.value);
            let (here, told) = value_here(row.directive, &words(row.value)).unwrap();
            assert!(directive.set(&mut config, &here).is_ok(), "{told}");
        }
        assert_eq!(value_here("cluster-slot-stats-enabled", &words("cpu net")).unwrap().0, words("yes"));
        assert_eq!(value_here("shutdown-on-sigterm", &words("safe now")).unwrap().0, words("default now"));
        assert_eq!(value_here(EVENTS, &words("KEAoS")).unwrap().0, words("KEA"));
        assert!(value_here("maxmemory-policy", &words("lru")).is_none());
    }

    #[test]
    fn what_is_later_is_not_ours_but_may_mean_what_is() {
        for name in LATER.iter().map(|later| later.name).chain(OURS.iter().map(|(later, _)| *later)) {
            assert!(!table().any(|ours| ours.is_called(name.as_bytes())), "{name}");
        }
        for (later, ours) in OURS {
            assert!(lookup(later.as_bytes()).is_some_and(|found| found.is_called(ours.as_bytes())), "{later}");
        }
    }
}
