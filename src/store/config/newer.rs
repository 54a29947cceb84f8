//! Directives added after Redis 7.0.15, by Redis or Valkey, so that files written for those releases also load.
//!
//! Some are new names for directives that Redstart supports. The others configure features that are missing or not
//! configurable in Redstart. They have no effect, but are stored in `Config::unsupported`, returned by CONFIG GET and
//! written by CONFIG REWRITE. A non-default value causes a warning, or an error if the directive protects or selects
//! data. Newer values of supported directives are mapped to the closest supported value.
//!
//! Counterpart in C Redis: none.

use std::borrow::Cow;

use super::Config;
use super::table::lookup;

/// A directive from a Redis or Valkey release newer than Redis 7.0 that has no effect in Redstart.
#[derive(Clone, Debug)]
pub struct UnsupportedDirective {
    pub(crate) name: Cow<'static, str>,
    /// The release that introduced the directive.
    since: &'static str,
    /// The default value in the release that introduced the directive, if known. Setting this value causes no warning.
    default: Option<&'static str>,
    /// What ignoring another value would cause, if the directive protects or selects data.
    harm: Option<&'static str>,
}

const fn entry(since: &'static str, name: &'static str, default: &'static str) -> UnsupportedDirective {
    UnsupportedDirective { name: Cow::Borrowed(name), since, default: Some(default), harm: None }
}

/// Returns a directive that is accepted only with its default value, which is the empty string.
const fn refused(since: &'static str, name: &'static str, harm: &'static str) -> UnsupportedDirective {
    refused_unless(since, name, "", harm)
}

/// Returns a directive that is accepted only with the value `default`.
const fn refused_unless(
    since: &'static str,
    name: &'static str,
    default: &'static str,
    harm: &'static str,
) -> UnsupportedDirective {
    UnsupportedDirective { name: Cow::Borrowed(name), since, default: Some(default), harm: Some(harm) }
}

/// Directive names from newer Redis or Valkey releases, each paired with Redstart's name for the same directive.
static RENAMED: &[(&str, &str)] = &[
    ("aof-rewrite-cpulist", "aof_rewrite_cpulist"),
    ("bgsave-cpulist", "bgsave_cpulist"),
    ("bio-cpulist", "bio_cpulist"),
    ("server-cpulist", "server_cpulist"),
    ("lua-enable-insecure-api", "lua-enable-deprecated-api"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
];

#[rustfmt::skip]
static UNSUPPORTED_DIRECTIVES: &[UnsupportedDirective] = &[
    entry("Redis 7.2", "cluster-announce-human-nodename", ""),
    entry("Redis 7.2", "set-max-listpack-entries", "128"),
    entry("Redis 7.2", "set-max-listpack-value", "64"),
    entry("Redis 7.4", "max-new-connections-per-cycle", "10"),
    entry("Redis 7.4", "max-new-tls-connections-per-cycle", "1"),
    entry("Redis 8.0", "cluster-compatibility-sample-ratio", "0"),
    entry("Redis 8.0", "repl-rdb-channel", "no"),
    entry("Redis 8.0", "replica-full-sync-buffer-limit", "0"),
    entry("Redis 8.0", "search-_bg-index-mem-pct-thr", "100"),
    entry("Redis 8.0", "search-_free-resource-on-thread", "yes"),
    entry("Redis 8.0", "search-_numeric-compress", "no"),
    entry("Redis 8.0", "search-_numeric-ranges-parents", "0"),
    entry("Redis 8.0", "search-_print-profile-clock", "yes"),
    entry("Redis 8.0", "search-_prioritize-intersect-union-children", "no"),
    entry("Redis 8.0", "search-bg-index-sleep-gap", "100"),
    entry("Redis 8.0", "search-bm25std-tanh-factor", "4"),
    entry("Redis 8.0", "search-enable-unstable-features", "no"),
    entry("Redis 8.0", "search-ext-load", ""),
    entry("Redis 8.0", "search-fork-gc-clean-threshold", "100"),
    entry("Redis 8.0", "search-fork-gc-retry-interval", "5"),
    entry("Redis 8.0", "search-fork-gc-run-interval", "30"),
    entry("Redis 8.0", "search-fork-gc-sleep-before-exit", "0"),
    entry("Redis 8.0", "search-friso-ini", ""),
    entry("Redis 8.0", "search-gc-scan-size", "100"),
    entry("Redis 8.0", "search-indexer-yield-every-ops", "1000"),
    entry("Redis 8.0", "search-max-doctablesize", "1000000"),
    entry("Redis 8.0", "search-min-operation-workers", "4"),
    entry("Redis 8.0", "search-min-phonetic-term-len", "3"),
    entry("Redis 8.0", "search-min-stem-len", "4"),
    entry("Redis 8.0", "search-multi-text-slop", "100"),
    entry("Redis 8.0", "search-no-gc", "no"),
    entry("Redis 8.0", "search-no-mem-pools", "no"),
    entry("Redis 8.0", "search-partial-indexed-docs", "no"),
    entry("Redis 8.0", "search-raw-docid-encoding", "no"),
    entry("Redis 8.0", "search-tiered-hnsw-buffer-limit", "1024"),
    entry("Redis 8.0", "search-union-iterator-heap", "20"),
    entry("Redis 8.0", "search-vss-max-resize", "0"),
    entry("Redis 8.0", "search-workers", "0"),
    entry("Redis 8.0", "search-workers-priority-bias-threshold", "1"),
    entry("Redis 8.0", "ts-num-threads", "3"),
    entry("Redis 8.8", "ts-libmr-protocol", "INTERNAL"),
    entry("Redis 8.2", "lazyexpire-nested-arbitrary-keys", "yes"),
    entry("Redis 8.4", "aof-load-corrupt-tail-max-size", "0"),
    entry("Redis 8.4", "cluster-slot-migration-handoff-max-lag-bytes", "1048576"),
    entry("Redis 8.4", "cluster-slot-migration-write-pause-timeout", "10000"),
    entry("Redis 8.4", "cluster-slot-migration-max-archived-tasks", "32"),
    entry("Redis 8.4", "cluster-slot-migration-sync-buffer-drain-timeout", "60000"),
    entry("Redis 8.4", "lookahead", "16"),
    entry("Redis 8.6", "key-memory-histograms", "no"),
    entry("Redis 8.8", "array-sparse-kmin", "5"),
    entry("Redis 8.8", "slowlog-entry-max-argc", "32"),
    entry("Redis 8.8", "slowlog-entry-max-string-len", "128"),
    entry("Redis 8.10", "backup-sealed-ttl", "0"),
    entry("Redis 8.10", "backupdirname", "backupdir"),
    entry("Redis 8.10", "hash-max-template-entries", "0"),
    entry("Redis 8.10", "hash-min-template-entries", "0"),
    entry("Redis 8.10", "hash-rdb-load-max-template-entries", "0"),
    entry("Redis 8.10", "hash-rdb-load-min-template-entries", "0"),
    entry("Redis 8.10", "hash-rdb-load-template-disassembly-threshold", "0"),
    refused("Redis 8.10", "preload-file", "the server would not load this file"),
    refused("Redis 8.10", "tls-expected-peer-name", "the server would trust every certificate of the CA"),
    entry("Redis 8.12", "bitmap-default-roaring", "no"),
    refused_unless("Redis 8.12", "json-auto-create-deep-paths", "no", "JSON.SET would not create missing parents"),
    entry("Redis 8.12", "json-legacy-rdb-depth-limit", "no"),
    entry("Redis 8.12", "off-cpu-tracking", "no"),
    entry("Redis 8.12", "stream-stats", "no"),
    refused("Redis 8.12", "tls-groups", "the server would accept other key exchange groups"),
    entry("Valkey", "cluster-blacklist-ttl", "60"),
    entry("Valkey", "cluster-manual-failover-timeout", "5000"),
    entry("Valkey", "dual-channel-replication-enabled", "no"),
    entry("Valkey", "enable-debug-assert", "no"),
    entry("Valkey", "extended-redis-compatibility", "no"),
    entry("Valkey", "prefetch-batch-max-size", "16"),
    entry("Valkey", "rdb-version-check", "strict"),
    entry("Valkey", "active-defrag-cycle-us", "500"),
    entry("Valkey", "hash-seed", ""),
    entry("Valkey", "rdma-bind", ""),
    entry("Valkey", "rdma-completion-vector", "-1"),
    entry("Valkey", "rdma-port", "0"),
    entry("Valkey", "rdma-rx-size", "1048576"),
    entry("Valkey", "unixsocketgroup", ""),
    entry("Valkey", "cluster-config-save-behavior", "sync"),
    entry("Valkey", "mptcp", "no"),
    entry("Valkey", "repl-mptcp", "no"),
    entry("Valkey", "cluster-message-gossip-perc", "10"),
    entry("Valkey", "debug-context", ""),
    entry("Valkey", "io-threads-always-active", "no"),
    entry("Valkey", "min-io-threads-avoid-copy-reply", "7"),
    entry("Valkey", "min-string-size-avoid-copy-reply", "16384"),
    entry("Valkey", "min-string-size-avoid-copy-reply-threaded", "65536"),
    entry("Valkey 9.2", "bgsave-default-method", "fork"),
    entry("Valkey 9.2", "cluster-replica-priority", "0"),
    entry("Valkey 9.2", "forkless-infrastructure-enabled", "no"),
    entry("Valkey 9.2", "forkless-policy", "require-fork"),
    entry("Valkey 9.2", "hotkeys-sampling-percentage", "1"),
    entry("Valkey 9.2", "hotkeys-top-k", "0"),
    entry("Valkey 9.2", "hotkeys-window-seconds", "1"),
    entry("Valkey 9.2", "maxclients-reserved", "0"),
    entry("Valkey 9.2", "maxmemory-scripts", "0"),
    entry("Valkey 9.2", "priority-preemptive-poll-interval-us", "2000"),
    entry("Valkey 9.2", "priority-subnets", ""),
    entry("Valkey 9.2", "repl-compression", "no"),
    entry("Valkey 9.2", "repl-throttling-enabled", "no"),
    refused("Valkey 9.2", "role", "users would lack the permissions of this role"),
    refused("Valkey 9.2", "tls-alt-cert-file", "the server would not offer this certificate"),
    refused("Valkey 9.2", "tls-alt-key-file", "the server would not offer this certificate"),
    refused("Valkey 9.2", "tls-alt-key-file-pass", "the server would not offer this certificate"),
];

/// A value that only newer Redis or Valkey releases accept, for a directive that Redstart supports.
struct UnsupportedValue {
    directive: &'static str,
    value: &'static str,
    /// The part of the warning that names the release that introduced the value.
    why: &'static str,
    /// The supported value to use instead.
    fallback: &'static str,
}

const fn value(
    directive: &'static str,
    value: &'static str,
    why: &'static str,
    fallback: &'static str,
) -> UnsupportedValue {
    UnsupportedValue { directive, value, why, fallback }
}

const REDIS_8: &str = "was added in Redis 8";
const VALKEY: &str = "was added in Valkey";

static UNSUPPORTED_VALUES: &[UnsupportedValue] = &[
    value("cluster-slot-stats-enabled", "cpu", REDIS_8, "yes"),
    value("cluster-slot-stats-enabled", "mem", REDIS_8, "yes"),
    value("cluster-slot-stats-enabled", "net", REDIS_8, "yes"),
    value("log-format", "default", "is not a format", "legacy"),
    value("log-timestamp-format", "default", "is not a format", "legacy"),
    value("rdbcompression", "lz4", VALKEY, "yes"),
    value("rdbcompression", "lzf", VALKEY, "yes"),
    value("rdbcompression", "zstd", VALKEY, "yes"),
    value("repl-diskless-load", "flush-before-load", VALKEY, "on-empty-db"),
    value("repl-diskless-load", "flushdb", REDIS_8, "on-empty-db"),
];

/// Replaces values that only newer Redis or Valkey releases accept by the closest supported ones. Returns the new
/// arguments and a warning, or `None` if `words` contains no such value.
pub(crate) fn fallback_value(directive: &str, words: &[Vec<u8>]) -> Option<(Vec<Vec<u8>>, String)> {
    let text = words.join(&b' ');
    let (mut mapped, mut warnings): (Vec<Vec<u8>>, Vec<String>) = Default::default();
    for part in text.split(|byte| *byte == b' ') {
        let is_part = |entry: &&UnsupportedValue| entry.value.as_bytes().eq_ignore_ascii_case(part);
        let known = UNSUPPORTED_VALUES.iter().filter(|entry| entry.directive == directive).find(is_part);
        let word = known.map_or(part, |entry| entry.fallback.as_bytes());
        if !mapped.iter().any(|earlier| earlier == word) {
            mapped.push(word.to_vec());
        }
        warnings.extend(known.map(|UnsupportedValue { value, why, fallback, .. }| {
            format!("'{directive} {value}' {why} and is not supported: using '{fallback}' instead")
        }));
    }
    (!warnings.is_empty()).then(|| (mapped, warnings.join("; ")))
}

/// Returns the error for a newer value that protects data, and therefore has no fallback.
pub(crate) fn value_refusal(directive: &str, words: &[Vec<u8>]) -> Option<&'static str> {
    let is_refused = directive == "cluster-replica-no-failover" && words.join(&b' ').eq_ignore_ascii_case(b"if-empty");
    is_refused.then_some(
        "'if-empty' was added in Valkey 9.2 and is not supported. With 'no', a replica that has never synced is not \
         promoted either, unless cluster-replica-validity-factor is 0",
    )
}

/// Maps a directive name from a newer Redis or Valkey release to the name that Redstart uses. Other names are returned
/// unchanged.
pub(crate) fn canonical_name(name: &[u8]) -> &[u8] {
    let known = RENAMED.iter().find(|(later, _)| later.as_bytes().eq_ignore_ascii_case(name));
    known.map_or(name, |(_, ours)| ours.as_bytes())
}

/// Looks up an unsupported directive by name, ignoring case.
pub fn find(name: &[u8]) -> Option<UnsupportedDirective> {
    let listed = UNSUPPORTED_DIRECTIVES.iter().find(|later| later.name.as_bytes().eq_ignore_ascii_case(name));
    listed.cloned().or_else(|| unlisted_search_directive(name))
}

/// Accepts every other name of a configuration file that begins with `search-`, because each release of Redis adds tuning directives for search.
fn unlisted_search_directive(name: &[u8]) -> Option<UnsupportedDirective> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    // CONFIG REWRITE writes the name without quotes.
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_unlisted = name.starts_with("search-") && is_word && lookup(name.as_bytes()).is_none();
    is_unlisted.then_some(UnsupportedDirective { name: name.into(), since: "Redis 8", default: None, harm: None })
}

impl UnsupportedDirective {
    /// Returns the configured value, or the default if none was set. Returns `None` for an unlisted name that the
    /// configuration file does not contain.
    pub(crate) fn get(&self, config: &Config) -> Option<Vec<u8>> {
        config.unsupported.get(&self.name).cloned().or_else(|| self.default.map(Vec::from))
    }

    /// Stores `value`, or returns the reason why the server must not run with it.
    pub(crate) fn set(&self, config: &mut Config, value: &[u8]) -> Result<(), String> {
        if let Some(harm) = self.harm.filter(|_| !self.is_default(value)) {
            let UnsupportedDirective { name, since, .. } = self;
            return Err(format!("'{name}' was added in {since}, and is neither supported nor safe to ignore: {harm}"));
        }
        config.unsupported.insert(self.name.clone(), value.to_vec());
        Ok(())
    }

    fn is_default(&self, value: &[u8]) -> bool {
        self.default.is_some_and(|default| default.as_bytes().eq_ignore_ascii_case(value))
    }

    /// Returns a warning that the directive has no effect, or `None` if `value` is the default.
    pub fn warning(&self, value: &[u8]) -> Option<String> {
        let UnsupportedDirective { name, since, .. } = self;
        (!self.is_default(value)).then(|| match self.default {
            Some(_) => format!("'{name}' has no effect: it was added in {since} and is not supported by this server"),
            None => {
                format!("'{name}' has no effect: it is a directive of {since} that this server lacks, or is misspelled")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table::table;

    #[test]
    fn unsupported_values_map_to_supported_ones() {
        let words = |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        for entry in UNSUPPORTED_VALUES {
            let directive = lookup(entry.directive.as_bytes()).unwrap();
            let mut config = Config::default();
            assert!(directive.set(&mut config, &words(entry.value)).is_err(), "{} {}", entry.directive, entry.value);
            let (fallback, warning) = fallback_value(entry.directive, &words(entry.value)).unwrap();
            assert!(directive.set(&mut config, &fallback).is_ok(), "{warning}");
        }
        assert_eq!(fallback_value("cluster-slot-stats-enabled", &words("cpu net")).unwrap().0, words("yes"));
        assert!(fallback_value("maxmemory-policy", &words("lru")).is_none());
    }

    #[test]
    fn newer_names_are_not_in_the_table_and_renamed_ones_resolve() {
        for name in
            UNSUPPORTED_DIRECTIVES.iter().map(|later| &*later.name).chain(RENAMED.iter().map(|(later, _)| *later))
        {
            assert!(!table().any(|ours| ours.matches_name(name.as_bytes())), "{name}");
        }
        for (later, ours) in RENAMED {
            assert!(lookup(later.as_bytes()).is_some_and(|found| found.matches_name(ours.as_bytes())), "{later}");
        }
    }
}
