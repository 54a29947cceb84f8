//! `Survey`: measures the keys of one server by pattern.
//!
//! Measuring a key takes three commands, while SCAN lists thousands of names in one. A large database is therefore
//! surveyed in steps:
//!
//! 1. A random sample settles the patterns that have many keys of similar size.
//! 2. A scan lists all names, and measures only the keys of the other patterns. It finds the few large keys that a
//!    sample misses.
//! 3. If memory is still unexplained, large keys may be named like small ones. If there is time, all keys are measured.
//!
//! Invariants: a total that does not come from a complete scan is marked as an estimate. A huge key stands only for
//! itself, because finding one says little about how many there are. Time and memory are bounded.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use super::groups::{Groups, Name, Tally};
use super::patterns::{Patterns, Seen};
use super::probe::{BATCH_KEYS, Key, Keys, Probe};
use super::{NOTABLE_SHARE, Part, Parts};
use crate::stat::info::{Info, part_number};
use crate::stat::sample::Connection;

/// The size of a server's sample. A database with at most twice its share of the sample is measured completely.
const SAMPLE_KEYS: u64 = 50_000;
const DATABASE_SAMPLE_MIN: u64 = 2_000;
/// A scan covers this multiple of the sample even after the time limit, because a shorter one would add little.
const SCAN_FACTOR_MIN: u64 = 4;
/// While memory is unexplained, a scan continues for up to this multiple of the time limit.
const OVERTIME_FACTOR: u32 = 4;
/// A sample settles a pattern only if it has this many of its keys.
const SETTLED_KEYS_MIN: u64 = 30;
/// Every set of patterns with `PRECISE_SHARE` of the memory gets at most this relative standard error. Three standard
/// errors are 10%.
const STANDARD_ERROR_MAX: f64 = 0.033;
const PRECISE_SHARE: f64 = 0.05;
/// A key is huge if it has this share of the memory.
const HUGE_SHARE: f64 = 0.001;
const GROUPS_MAX: usize = 600;
pub const LARGEST_MAX: usize = 10;

/// How much load a survey may cause.
#[derive(Clone, Copy)]
pub struct Effort {
    /// The time after which scans stop, unless memory is unexplained. `None` measures every key and element.
    pub time_limit: Option<Duration>,
    /// After each pipeline, the probe pauses for this multiple of the time that the pipeline took.
    pub pause_factor: u32,
}

impl Effort {
    pub fn is_exact(self) -> bool {
        self.time_limit.is_none()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub groups: Groups,
    /// The largest of the measured keys, in descending order.
    pub largest: Vec<Key>,
    /// The number of keys, and how many of them were listed and measured.
    pub keys: u64,
    pub listed: u64,
    pub measured: u64,
    /// The estimated bytes of the hash tables that MEMORY USAGE does not count.
    pub tables: f64,
}

impl Survey {
    /// Surveys all databases of the server that has returned `info`.
    pub fn take(conn: &mut Connection, info: &Info, effort: Effort) -> Result<Survey, String> {
        conn.allow_replica_reads(info)?;
        let size = |(number, parts): (&str, &str)| Some((number.parse().ok()?, part_number(parts, "keys")? as u64));
        let mut sizes: Vec<(u32, u64)> = info.databases().filter_map(size).collect();
        // The largest database comes last, and gets the time that the others leave.
        sizes.sort_by_key(|(_, keys)| *keys);
        let (parts, keys) = (Parts::of(info), sizes.iter().map(|(_, keys)| keys).sum::<u64>());
        let mut survey = Survey { tables: uncounted_tables(info, &parts, keys), ..Survey::default() };
        let mut unexplained = parts.bytes(Part::Keys) - survey.tables;
        let end = effort.time_limit.map(|limit| Instant::now() + limit);
        let overtime_end = Instant::now() + effort.time_limit.unwrap_or_default() * OVERTIME_FACTOR;
        let mut databases = Vec::new();
        for (number, size) in sizes {
            let sample_size = (SAMPLE_KEYS.saturating_mul(size) / keys.max(1)).max(DATABASE_SAMPLE_MIN);
            let plan = Plan { keys: size, sample_size, memory: parts.used(), expected: unexplained, end, overtime_end };
            let mut database = Database::new(plan);
            database.estimate(&mut Probe::select(conn, number, effort)?)?;
            unexplained -= database.bytes();
            databases.push((number, database));
        }
        for (number, mut database) in databases {
            if unexplained > parts.used() * NOTABLE_SHARE {
                unexplained += database.bytes();
                database.measure_all_in_time(&mut Probe::select(conn, number, effort)?)?;
                unexplained -= database.bytes();
            }
            survey.add(database.finish());
        }
        survey.groups.collapse();
        survey.groups.reduce(GROUPS_MAX);
        if effort.is_exact() || info.text("redstart_version").is_some() {
            survey.groups.0.values_mut().for_each(|tally| tally.sampled_bytes = 0.0);
        }
        Ok(survey)
    }

    pub fn add(&mut self, other: Survey) {
        self.groups.merge(other.groups);
        self.largest.extend(other.largest);
        self.largest.sort_by_key(|key| std::cmp::Reverse(key.bytes));
        self.largest.truncate(LARGEST_MAX);
        self.keys += other.keys;
        self.listed += other.listed;
        self.measured += other.measured;
        self.tables += other.tables;
    }
}

/// Estimates the memory of the hash tables that the MEMORY USAGE of Redis and Valkey omits. Redstart's includes it.
fn uncounted_tables(info: &Info, parts: &Parts, keys: u64) -> f64 {
    if info.text("redstart_version").is_some() {
        return 0.0;
    }
    let others = parts.used() - parts.bytes(Part::Keys) - parts.bytes(Part::SearchIndexes);
    let valkey = info.text("valkey_version").unwrap_or("").split('.').map_while(|number| number.parse::<u32>().ok());
    // The overhead and MEMORY USAGE both include the header of each value, and up to 24 bytes of its table entry. Valkey
    // 8.1 has no such entries. Subtracting too little would let the tables hide keys that were missed.
    let counted_twice = if valkey.ge([8, 1]) { 16.0 } else { 40.0 };
    (info.number("used_memory_overhead").unwrap_or(0.0) - others - counted_twice * keys as f64).max(0.0)
}

#[derive(Clone, Copy)]
struct Plan {
    keys: u64,
    sample_size: u64,
    /// The server's `used_memory`.
    memory: f64,
    /// The memory of the keys that earlier databases do not explain.
    expected: f64,
    end: Option<Instant>,
    overtime_end: Instant,
}

/// The patterns whose keys a scan need not measure.
#[derive(Default)]
struct Settled {
    patterns: Patterns,
    names: BTreeSet<Vec<u8>>,
}

impl Settled {
    fn has(&self, name: &Name) -> bool {
        matches!(name, Name::Pattern(pattern) if self.names.contains(pattern))
    }
}

/// The survey of one database.
struct Database {
    plan: Plan,
    /// The totals of all keys that are not huge.
    groups: Groups,
    huge: BTreeMap<Vec<u8>, Key>,
    largest: Vec<Key>,
    listed: u64,
    measured: u64,
    /// How long measuring all keys would take, at the speed of the sample.
    full_time: Duration,
}

impl Database {
    fn new(plan: Plan) -> Database {
        let (groups, huge, largest) = (Groups::default(), BTreeMap::new(), Vec::new());
        Database { plan, groups, huge, largest, listed: 0, measured: 0, full_time: Duration::ZERO }
    }

    fn bytes(&self) -> f64 {
        self.groups.bytes() + self.huge.values().map(|key| key.bytes as f64).sum::<f64>()
    }

    /// Performs steps 1 and 2, or measures all keys if there are few.
    fn estimate(&mut self, keys: &mut dyn Keys) -> Result<(), String> {
        let is_small = self.plan.end.is_none() || self.plan.keys <= 2 * self.plan.sample_size;
        let settled = if is_small { Settled::default() } else { self.sample(keys)? };
        self.scan(keys, &settled)
    }

    /// Performs step 3.
    fn measure_all_in_time(&mut self, keys: &mut dyn Keys) -> Result<(), String> {
        let has_time = self.plan.end.is_some_and(|end| Instant::now() + self.full_time < end);
        if self.measured < self.plan.keys && (has_time || self.plan.keys <= SCAN_FACTOR_MIN * self.plan.sample_size) {
            self.scan(keys, &Settled::default())?;
        }
        Ok(())
    }

    /// Measures keys, and returns those that are not huge.
    fn measure(&mut self, keys: &mut dyn Keys, names: &[Vec<u8>]) -> Result<Vec<Key>, String> {
        let mut ordinary = Vec::new();
        for key in keys.measure(names)? {
            let rank = self.largest.partition_point(|other| other.bytes >= key.bytes);
            if rank < LARGEST_MAX && self.largest.iter().all(|other| other.name != key.name) {
                self.largest.insert(rank, key.clone());
                self.largest.truncate(LARGEST_MAX);
            }
            if key.bytes as f64 >= self.plan.memory * HUGE_SHARE {
                self.huge.insert(key.name.clone(), key);
            } else {
                ordinary.push(key);
            }
        }
        Ok(ordinary)
    }

    fn sample(&mut self, keys: &mut dyn Keys) -> Result<Settled, String> {
        let (begun, mut drawn, mut sample) = (Instant::now(), HashSet::new(), Vec::new());
        for _ in 0..self.plan.sample_size.div_ceil(BATCH_KEYS as u64) {
            let mut names = keys.random()?;
            names.retain(|name| drawn.insert(twox_hash::XxHash3_64::oneshot(name)));
            let measured = self.measure(keys, &names)?;
            sample.extend(measured.into_iter().map(|key| Key { name: Patterns::default().of(&key.name), ..key }));
        }
        self.measured = drawn.len() as u64;
        self.full_time = begun.elapsed().mul_f64(self.plan.keys as f64 / self.plan.sample_size as f64);
        let seen = sample.iter().map(|key| Seen { text: &key.name, keys: 1, bytes: key.bytes as f64 });
        let patterns = Patterns::learn(seen.collect());
        sample.iter().for_each(|key| self.groups.add(Name::Pattern(patterns.of(&key.name)), Tally::of(key)));
        self.groups.extrapolate(self.measured, self.plan.keys);
        // For a small pattern this limit is proportional to its bytes, so it also holds for a sum of patterns.
        let variance_max =
            |bytes: f64| STANDARD_ERROR_MAX.powi(2) * bytes * bytes.max(self.plan.memory * PRECISE_SHARE);
        let is_settled =
            |tally: &Tally| tally.measured >= SETTLED_KEYS_MIN && tally.variance <= variance_max(tally.bytes);
        let names = self.groups.0.iter().filter_map(|(name, tally)| match name {
            Name::Pattern(pattern) if is_settled(tally) => Some(pattern.clone()),
            _ => None,
        });
        Ok(Settled { names: names.collect(), patterns })
    }

    /// Measures the keys of all patterns but the settled ones, and replaces the totals of these patterns.
    fn scan(&mut self, keys: &mut dyn Keys, settled: &Settled) -> Result<(), String> {
        let (mut groups, mut wanted, mut pattern) = (Groups::default(), Vec::new(), Vec::new());
        let (mut cursor, mut listed, mut measured) = (0, 0, 0);
        let is_complete = loop {
            cursor = keys.scan(cursor, &mut |name| {
                listed += 1;
                settled.patterns.write(name, &mut pattern);
                if !settled.names.contains(&pattern) {
                    wanted.push(name.to_vec());
                }
            })?;
            for names in std::mem::take(&mut wanted).chunks(BATCH_KEYS) {
                measured += names.len() as u64;
                for key in self.measure(keys, names)? {
                    groups.add(Name::Pattern(Patterns::default().of(&key.name)), Tally::of(&key));
                }
            }
            if cursor == 0 || self.may_stop(&groups, listed, settled) {
                break cursor == 0;
            }
        };
        if !is_complete {
            // An earlier scan that got further has the better totals.
            if listed < self.listed {
                return Ok(());
            }
            // SCAN follows the hash values of the names, so its beginning is a random sample too.
            groups.extrapolate(listed, self.plan.keys);
        }
        self.groups.0.retain(|name, _| settled.has(name));
        self.measured = measured + self.groups.0.values().map(|tally| tally.measured).sum::<u64>();
        self.groups.merge(groups);
        self.listed = listed;
        if is_complete {
            self.plan.keys = listed;
        }
        Ok(())
    }

    /// Returns true if a scan that has found `scanned` among `listed` names should end early.
    fn may_stop(&self, scanned: &Groups, listed: u64, settled: &Settled) -> bool {
        let Plan { keys, sample_size, memory, expected, end, overtime_end } = self.plan;
        if end.is_none_or(|end| Instant::now() < end) || listed < SCAN_FACTOR_MIN * sample_size {
            return false;
        }
        let replaced: f64 =
            self.groups.0.iter().filter(|(name, _)| !settled.has(name)).map(|(_, tally)| tally.bytes).sum();
        let explained = self.bytes() - replaced + scanned.bytes() * keys as f64 / listed as f64;
        expected - explained <= memory * NOTABLE_SHARE || Instant::now() >= overtime_end
    }

    fn finish(mut self) -> Survey {
        let keys = self.plan.keys.max(self.listed);
        for key in self.huge.values() {
            let tally = Tally::of(key);
            self.groups.add(Name::Pattern(Patterns::default().of(&key.name)), tally.marked(self.listed < keys));
        }
        let (listed, measured) = (self.listed, self.measured.min(keys));
        Survey { groups: self.groups, largest: self.largest, keys, listed, measured, tables: 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// A database of names and sizes, in random order.
    struct Fake {
        names: Vec<Vec<u8>>,
        sizes: BTreeMap<Vec<u8>, u64>,
        rng: Rng,
    }

    impl Keys for Fake {
        fn random(&mut self) -> Result<Vec<Vec<u8>>, String> {
            Ok((0..BATCH_KEYS).map(|_| self.names[self.rng.index(self.names.len())].clone()).collect())
        }

        fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8])) -> Result<u64, String> {
            self.names.iter().skip(cursor as usize).take(1000).for_each(|name| visit(name));
            Ok(if cursor + 1000 < self.names.len() as u64 { cursor + 1000 } else { 0 })
        }

        fn measure(&mut self, names: &[Vec<u8>]) -> Result<Vec<Key>, String> {
            let key = |name: &Vec<u8>| Key {
                database: 0,
                name: name.clone(),
                kind: "string".to_owned(),
                bytes: self.sizes[name],
                has_ttl: false,
            };
            Ok(names.iter().map(key).collect())
        }
    }

    /// Each prefix has at least a twentieth of the memory. One key of `item:` is far larger than the others.
    fn skewed(time_limit: Duration) -> (Fake, Database) {
        let (mut rng, mut sizes) = (Rng::new(1), BTreeMap::new());
        let mut add = |prefix: &str, count: u64, size: &mut dyn FnMut(u64) -> u64| {
            sizes.extend((0..count).map(|n| (format!("{prefix}:{n}").into_bytes(), size(n))));
        };
        add("session", 20_000, &mut |_| 50 + rng.below(100));
        add("item", 20_000, &mut |n| if n == 7 { 400_000 } else { 100 });
        add("page", 500, &mut |n| 20 << (n % 9));
        add("queue", 2, &mut |_| 200_000);
        let mut names: Vec<Vec<u8>> = sizes.keys().cloned().collect();
        names.sort_by_cached_key(|_| rng.next_u64());
        let (keys, memory) = (names.len() as u64, sizes.values().sum::<u64>() as f64);
        let end = Instant::now() + time_limit;
        let plan = Plan { keys, sample_size: 4000, memory, expected: memory, end: Some(end), overtime_end: end };
        (Fake { names, sizes, rng }, Database::new(plan))
    }

    /// Returns the reported bytes of a prefix divided by the true ones, and whether they are marked as an estimate.
    fn accuracy(fake: &Fake, survey: &Survey, prefix: &str) -> (f64, bool) {
        let sizes = fake.sizes.iter().filter(|(name, _)| name.starts_with(prefix.as_bytes()));
        let tally = &survey.groups.0[&Name::Pattern(format!("{prefix}:*").into_bytes())];
        (tally.bytes / sizes.map(|(_, bytes)| *bytes as f64).sum::<f64>(), tally.is_estimate)
    }

    #[test]
    fn survey_measures_the_rare_keys_that_a_sample_misses() {
        let (mut fake, mut database) = skewed(Duration::from_secs(3600));
        database.estimate(&mut fake).unwrap();
        let survey = database.finish();
        assert_eq!(["page", "queue"].map(|prefix| accuracy(&fake, &survey, prefix)), [(1.0, false); 2]);
        let (ratio, is_estimate) = accuracy(&fake, &survey, "session");
        assert!((ratio - 1.0).abs() < 0.1 && is_estimate, "{ratio}");
        assert!(survey.listed == survey.keys && survey.measured < 5000, "{survey:?}");
    }

    #[test]
    fn survey_finds_a_large_key_among_small_ones_if_it_has_time() {
        let (mut fake, mut database) = skewed(Duration::from_secs(3600));
        database.estimate(&mut fake).unwrap();
        database.measure_all_in_time(&mut fake).unwrap();
        let survey = database.finish();
        assert_eq!((accuracy(&fake, &survey, "item"), &survey.largest[0].name[..]), ((1.0, false), &b"item:7"[..]));
    }

    #[test]
    fn survey_scans_past_its_time_limit_while_memory_is_unexplained() {
        let (mut fake, mut database) = skewed(Duration::ZERO);
        database.plan.overtime_end += Duration::from_secs(3600);
        database.estimate(&mut fake).unwrap();
        assert_eq!(accuracy(&fake, &database.finish(), "queue").0, 1.0);
    }

    #[test]
    fn survey_that_runs_out_of_time_marks_everything_as_an_estimate() {
        let (mut fake, mut database) = skewed(Duration::ZERO);
        database.estimate(&mut fake).unwrap();
        database.measure_all_in_time(&mut fake).unwrap();
        let survey = database.finish();
        assert!(survey.listed == 16_000 && survey.groups.0.values().all(|tally| tally.is_estimate), "{survey:?}");
        assert!((accuracy(&fake, &survey, "session").0 - 1.0).abs() < 0.1);
    }
}
