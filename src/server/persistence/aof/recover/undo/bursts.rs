//! Finds the periods in which a command has written unusually many keys, and the prefixes of those keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A second is unusual if it has this many keys, and `BURST_FACTOR` times the median of the seconds before it.
const MIN_BURST_KEYS: u64 = 20;
const BURST_FACTOR: u64 = 5;
pub(super) const BASELINE_SECONDS: i64 = 60;
/// New traffic serves as a baseline once it has lasted this long.
const MIN_STEADY_SECONDS: i64 = 3;
/// Traffic that lasts longer than this is not listed.
const MAX_BURST_SECONDS: i64 = 3600;
const MAX_PREFIX_BYTES: usize = 100;
/// Limits the memory of the counts. Further keys count for their first segment, and beyond twice this for no prefix.
const MAX_PREFIXES: usize = 64;

/// The number of written keys in each second.
#[derive(Default)]
struct Counts(BTreeMap<i64, u64>);

impl Counts {
    fn at(&self, second: i64) -> u64 {
        self.0.get(&second).copied().unwrap_or(0)
    }

    fn sum(&self, seconds: &Range<i64>) -> u64 {
        self.0.range(seconds.clone()).map(|(_, count)| count).sum()
    }

    fn median(&self, seconds: Range<i64>) -> u64 {
        let mut counts: Vec<u64> = seconds.map(|second| self.at(second)).collect();
        counts.sort_unstable();
        counts[(counts.len() - 1) / 2]
    }

    /// Returns the runs of unusual seconds. One may lie inside another, which is then new steady traffic.
    fn unusual_periods(&self, history: &Range<i64>) -> Vec<Range<i64>> {
        let mut periods: Vec<Range<i64>> = Vec::new();
        let mut enclosing: Vec<Range<i64>> = Vec::new();
        for (&second, &count) in self.0.range(history.start..).filter(|(_, count)| **count >= MIN_BURST_KEYS) {
            enclosing.retain(|period| period.contains(&second));
            let earliest = match enclosing.last() {
                Some(period) if second < period.start + MIN_STEADY_SECONDS => continue,
                Some(period) => period.start,
                None => history.start - 1,
            };
            let usual = self.median(earliest.max(second - BASELINE_SECONDS)..second);
            if count > BURST_FACTOR * usual {
                // A mistake rarely fills its first and its last second.
                let is_raised = |second: &i64| *second >= history.start && self.at(*second) > 2 * usual;
                let start = Some(second - 1).filter(is_raised).unwrap_or(second);
                let end = second + (second..).take_while(is_raised).count() as i64;
                enclosing.push(start..end);
                periods.push(start..end);
            }
        }
        periods
    }

    /// Returns true if `seconds` have over twice the rate of the time just before them.
    fn is_raised(&self, seconds: &Range<i64>) -> bool {
        let length = seconds.end - seconds.start;
        let baseline = length.clamp(MIN_STEADY_SECONDS, BASELINE_SECONDS);
        self.sum(seconds) * baseline as u64 > 2 * self.sum(&(seconds.start - baseline..seconds.start)) * length as u64
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct Burst<'a> {
    pub seconds: Range<i64>,
    /// The prefixes whose keys belong to the burst.
    pub prefixes: BTreeSet<&'a [u8]>,
    /// The number of keys with those prefixes.
    pub keys: u64,
}

/// The keys that one command has written.
#[derive(Default)]
pub(super) struct Activity {
    by_prefix: BTreeMap<Vec<u8>, Counts>,
}

impl Activity {
    pub fn add(&mut self, key: &[u8], second: i64) {
        let full = prefix_of(key);
        let first_segment = full.split_inclusive(|byte| *byte == b':').next().unwrap_or_default();
        let fits = |prefix: &[u8], limit| self.by_prefix.len() < limit || self.by_prefix.contains_key(prefix);
        let prefix = if fits(full, MAX_PREFIXES) {
            full
        } else if fits(first_segment, 2 * MAX_PREFIXES) {
            first_segment
        } else {
            b""
        };
        *self.by_prefix.entry(prefix.to_vec()).or_default().0.entry(second).or_default() += 1;
    }

    /// Returns the bursts. Each prefix is examined alone, so that the traffic of another cannot hide its burst. The sum of
    /// all prefixes is examined too, for a burst that has few keys of each. A burst may pause for `max_pause` seconds.
    pub fn bursts(&self, history: &Range<i64>, max_pause: i64) -> Vec<Burst<'_>> {
        let (mut total, mut starts, mut parts) = (Counts::default(), BTreeSet::new(), Vec::new());
        for (prefix, counts) in &self.by_prefix {
            counts.0.iter().for_each(|(second, count)| *total.0.entry(*second).or_default() += count);
            let periods = counts.unusual_periods(history);
            starts.extend(periods.iter().map(|seconds| seconds.start));
            parts.extend(join_batches(periods, max_pause).map(|seconds| (seconds, Some(&prefix[..]))));
        }
        let mut periods = total.unusual_periods(history);
        periods.retain(|seconds| starts.range(seconds.start - 1..=seconds.start + 1).next().is_none());
        parts.extend(join_batches(periods, max_pause).map(|seconds| (seconds, None)));
        parts.sort_by_key(|(seconds, _)| (seconds.start, Reverse(seconds.end)));
        let mut bursts: Vec<Burst<'_>> = Vec::new();
        for (seconds, prefix) in parts {
            match bursts.last_mut().filter(|burst| continues(&burst.seconds, &seconds, history.end)) {
                Some(burst) => {
                    burst.seconds.end = burst.seconds.end.max(seconds.end);
                    burst.prefixes.extend(prefix);
                }
                None => bursts.push(Burst { seconds, prefixes: prefix.into_iter().collect(), keys: 0 }),
            }
        }
        bursts.iter_mut().for_each(|burst| self.complete(burst));
        bursts.retain(|burst| burst.keys > 0);
        bursts
    }

    /// Adds the prefixes that have too few keys for a burst of their own, unless even their sum is that small.
    fn complete<'a>(&'a self, burst: &mut Burst<'a>) {
        let keys_of = |prefix: &&[u8]| self.by_prefix[*prefix].sum(&burst.seconds);
        let raised = self.by_prefix.iter().filter(|(_, counts)| counts.is_raised(&burst.seconds));
        let others: Vec<&[u8]> =
            raised.map(|(prefix, _)| &prefix[..]).filter(|prefix| !burst.prefixes.contains(prefix)).collect();
        if others.iter().map(keys_of).sum::<u64>() >= MIN_BURST_KEYS {
            burst.prefixes.extend(others);
        }
        burst.keys = burst.prefixes.iter().map(keys_of).sum();
    }
}

/// Joins the periods that follow each other within `max_pause` seconds, and drops those that last too long.
fn join_batches(mut periods: Vec<Range<i64>>, max_pause: i64) -> impl Iterator<Item = Range<i64>> {
    periods.dedup_by(|later, earlier| {
        let follows = (earlier.end..=earlier.end + max_pause).contains(&later.start);
        if follows {
            earlier.end = later.end;
        }
        follows
    });
    periods.into_iter().filter(|period| period.end - period.start <= MAX_BURST_SECONDS)
}

/// Returns true if the two periods begin together, or if `later` begins as `earlier` ends. Otherwise `earlier` is either
/// over, or it is other traffic.
fn continues(earlier: &Range<i64>, later: &Range<i64>, now: i64) -> bool {
    let is_steady = earlier.end >= now && later.start - earlier.start >= MIN_STEADY_SECONDS;
    later.start <= earlier.start + 1 || !is_steady && (earlier.end - 1..=earlier.end).contains(&later.start)
}

/// Returns `b2c:order:` for `b2c:order:17:items`: the segments before the first one that looks like an ID.
fn prefix_of(key: &[u8]) -> &[u8] {
    let is_name = |segment: &&[u8]| {
        let digits = segment.iter().filter(|byte| byte.is_ascii_digit()).count();
        segment.ends_with(b":") && !segment[0].is_ascii_digit() && digits <= 2
    };
    let start = &key[..key.len().min(MAX_PREFIX_BYTES)];
    &key[..start.split_inclusive(|byte| *byte == b':').take_while(is_name).map(<[u8]>::len).sum()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bursts of a history of 5,000 seconds. Each write is a key, its seconds, and its number per second.
    fn bursts_of(writes: &[(&str, Range<i64>, usize)]) -> Vec<String> {
        let mut activity = Activity::default();
        for (key, seconds, rate) in writes {
            seconds.clone().for_each(|second| (0..*rate).for_each(|_| activity.add(key.as_bytes(), second)));
        }
        let describe = |burst: Burst<'_>| {
            let prefixes: Vec<_> = burst.prefixes.iter().map(|prefix| String::from_utf8_lossy(prefix)).collect();
            format!("{:?} {} {}", burst.seconds, burst.keys, prefixes.join(" "))
        };
        activity.bursts(&(1..5000), 5).into_iter().map(describe).collect()
    }

    #[test]
    fn undo_listing_finds_a_burst_with_its_partial_seconds() {
        let counts = Counts((0..).zip([100, 90, 110, 100, 300, 5000, 250, 100, 400, 100, 900]).collect());
        assert_eq!(counts.unusual_periods(&(1..11)), [4..7, 10..11]);
    }

    #[test]
    fn undo_listing_joins_the_prefixes_of_one_deletion() {
        let writes = [("a:1", 10..12, 100), ("b:1", 11..15, 100), ("c:1", 15..16, 100), ("a:1", 30..31, 50)];
        assert_eq!(bursts_of(&writes), ["10..16 700 a: b: c:", "30..31 50 a:"]);
        assert_eq!(bursts_of(&[("a:1", 10..11, 15), ("b:1", 10..11, 15)]), ["10..11 30 a: b:"]);
        assert_eq!(bursts_of(&[("a:1", 10..11, 50), ("a:1", 13..14, 50), ("a:1", 16..17, 50)]), ["10..17 150 a:"]);
    }

    #[test]
    fn undo_listing_finds_a_burst_during_other_traffic() {
        let writes = [("cache:1", 1..5000, 25), ("订单:1", 90..91, 30), ("cache:2", 200..202, 500), ("x:1", 90..91, 5)];
        assert_eq!(bursts_of(&writes), ["90..91 30 订单:", "200..202 1050 cache:"]);
    }

    #[test]
    fn undo_listing_ends_a_prefix_before_the_id() {
        for (key, prefix) in [("b2c:order:17:items", "b2c:order:"), ("s:a81f07:x", "s:"), ("plain", ""), ("", "")] {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes());
        }
    }
}
