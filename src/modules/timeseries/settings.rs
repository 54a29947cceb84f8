//! The module's name and directives, and the defaults that they give a new series.
//!
//! The version is that of Redis Stack 7.4, and the directives are those of Redis 8.
//!
//! Counterpart in C Redis: `config.c` and `parse_policies.c` of RedisTimeSeries.

use redstart_base::{float, num};
use redstart_store::config::{Directive, DirectiveOrigin};
use redstart_store::keyspace::Keyspace;

use super::aggregator::{Aggregator, Buckets};
use super::chunk::{Encoding, Layout, MAX_CHUNK_SIZE, MIN_CHUNK_SIZE};
use super::series::{DuplicatePolicy, Ignore, Series};
use super::{MAX_TIME, find_by_name};
use crate::{Module, configured};

pub(super) const MODULE: Module = Module {
    name: "timeseries",
    version: 11205,
    files: &["redistimeseries.so"],
    directives: &[
        CHUNK_SIZE,
        COMPACTION_POLICY,
        DUPLICATE_POLICY,
        ENCODING,
        IGNORE_TIME,
        IGNORE_VALUE,
        QUERY_SCOPE,
        RETENTION,
    ],
    arguments: &[
        ("CHUNK_SIZE_BYTES", CHUNK_SIZE),
        ("CHUNK_TYPE", ENCODING),
        ("COMPACTION_POLICY", COMPACTION_POLICY),
        ("DUPLICATE_POLICY", DUPLICATE_POLICY),
        ("ENCODING", ENCODING),
        ("IGNORE_MAX_TIME_DIFF", IGNORE_TIME),
        ("IGNORE_MAX_VAL_DIFF", IGNORE_VALUE),
        ("RETENTION_POLICY", RETENTION),
    ],
};

const CHUNK_SIZE: Directive = Directive::module_text("ts-chunk-size-bytes", "4096", |text| {
    let size = parse_chunk_size(text.as_bytes()).ok_or("argument must be a multiple of 8 between 48 and 1048576")?;
    Ok(size.to_string())
})
.help("The default `CHUNK_SIZE` of a [time series](time-series.md#add-samples): a multiple of 8 from 48 to 1048576.");
pub(super) const QUERY_SCOPE: Directive = Directive::module_text("ts-query-scope", "cluster", |text| {
    let scope = ["cluster", "node"].into_iter().find(|scope| scope.eq_ignore_ascii_case(text));
    Ok(scope.ok_or("argument must be 'cluster' or 'node'")?.to_owned())
})
.origin(DirectiveOrigin::Redstart)
.help("Whether a [query by label](time-series.md#in-a-cluster) covers the `cluster` or only the receiving `node`.");
const COMPACTION_POLICY: Directive = Directive::module_text("ts-compaction-policy", "", |text| {
    parse_compaction_policy(text).ok_or("argument must be rules such as 'avg:1M:7d;max:1h:90d'")?;
    Ok(text.to_owned())
})
.help("The [rules](time-series.md#compaction-rules) of a series that `TS.ADD`, `TS.INCRBY` or `TS.DECRBY` creates.");
const DUPLICATE_POLICY: Directive = Directive::module_text("ts-duplicate-policy", "block", |text| {
    let policy = find_by_name(&DuplicatePolicy::ALL, text.as_bytes());
    Ok(policy.ok_or("argument(s) must be one of the following: block, last, first, min, max, sum")?.name().to_owned())
})
.help("The default `DUPLICATE_POLICY`: `block`, `first`, `last`, `min`, `max` or `sum`.");
const ENCODING: Directive = Directive::module_text("ts-encoding", "compressed", |text| {
    let encoding = find_by_name(&Encoding::ALL, text.as_bytes());
    Ok(encoding.ok_or("argument(s) must be one of the following: compressed, uncompressed")?.name().to_owned())
})
.help("The default `ENCODING`: `compressed` or `uncompressed`.");
const IGNORE_TIME: Directive = Directive::module_text("ts-ignore-max-time-diff", "0", normalize_time)
    .help("The default time difference of `IGNORE`, in milliseconds.");
const IGNORE_VALUE: Directive = Directive::module_text("ts-ignore-max-val-diff", "0", |text| {
    Ok(parse_distance(text.as_bytes()).ok_or("argument must be a number that is not negative")?.to_string())
})
.help("The default value difference of `IGNORE`.");
const RETENTION: Directive = Directive::module_text("ts-retention-policy", "0", normalize_time)
    .help("The default `RETENTION`, in milliseconds (0: no limit).");

fn normalize_time(text: &str) -> Result<String, &'static str> {
    Ok(parse_time(text.as_bytes()).ok_or("argument must be between 0 and 9223372036854775807 inclusive")?.to_string())
}

/// Parses a timestamp or a duration.
pub(super) fn parse_time(text: &[u8]) -> Option<u64> {
    num::parse_i64(text)?.try_into().ok()
}

pub(super) fn parse_distance(text: &[u8]) -> Option<f64> {
    float::parse_f64(text).filter(|distance| *distance >= 0.0)
}

pub(super) fn parse_chunk_size(text: &[u8]) -> Option<u32> {
    let size = u32::try_from(parse_time(text)?).ok()?;
    ((MIN_CHUNK_SIZE..=MAX_CHUNK_SIZE).contains(&size) && size.is_multiple_of(8)).then_some(size)
}

/// One rule of `ts-compaction-policy`.
pub(super) struct DefaultRule {
    pub aggregator: Aggregator,
    pub buckets: Buckets,
    /// The retention of the destination.
    pub retention: u64,
}

fn parse_compaction_policy(text: &str) -> Option<Vec<DefaultRule>> {
    let parse_rule = |rule: &str| {
        let (name, durations) = rule.split_once(':')?;
        let (duration, retention, alignment) =
            match durations.split(':').map(parse_duration).collect::<Option<Vec<_>>>()?[..] {
                [duration, retention] => (duration, retention, 0),
                [duration, retention, alignment] => (duration, retention, alignment),
                _ => return None,
            };
        let aggregator = find_by_name(&Aggregator::ALL, name.as_bytes())?;
        (duration > 0).then_some(DefaultRule { aggregator, buckets: Buckets { duration, alignment }, retention })
    };
    text.split(';').filter(|rule| !rule.is_empty()).map(parse_rule).collect()
}

/// Parses a number with a unit into milliseconds.
fn parse_duration(text: &str) -> Option<u64> {
    const UNITS: [(u8, u64); 5] = [(b'm', 1), (b's', 1000), (b'M', 60_000), (b'h', 3_600_000), (b'd', 86_400_000)];
    let (unit, number) = text.as_bytes().split_last()?;
    let (_, factor) = UNITS.iter().find(|(known, _)| known == unit)?;
    parse_time(number)?.checked_mul(*factor).filter(|duration| *duration <= MAX_TIME)
}

fn value<T>(ks: &Keyspace, directive: &Directive, parse: impl FnOnce(&[u8]) -> Option<T>) -> T {
    parse(configured::text(ks, directive).as_bytes()).expect("a directive is validated when it is set")
}

pub(super) fn default_rules(ks: &Keyspace) -> Vec<DefaultRule> {
    value(ks, &COMPACTION_POLICY, |text| parse_compaction_policy(&String::from_utf8_lossy(text)))
}

pub(super) fn default_policy(ks: &Keyspace) -> DuplicatePolicy {
    value(ks, &DUPLICATE_POLICY, |text| find_by_name(&DuplicatePolicy::ALL, text))
}

/// Returns an empty series with the options that the directives give.
pub(super) fn default_series(ks: &Keyspace) -> Series {
    let encoding = value(ks, &ENCODING, |text| find_by_name(&Encoding::ALL, text));
    Series {
        retention: value(ks, &RETENTION, parse_time),
        duplicate_policy: Some(default_policy(ks)),
        ignore: Ignore { time: value(ks, &IGNORE_TIME, parse_time), value: value(ks, &IGNORE_VALUE, parse_distance) },
        ..Series::new(Layout { encoding, chunk_size: value(ks, &CHUNK_SIZE, parse_chunk_size) })
    }
}
