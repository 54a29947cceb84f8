//! `Groups`: the totals of keys by the pattern of their names.
//!
//! Invariants: merging or reducing groups changes no total. The number of groups is bounded.

use std::collections::{BTreeMap, BTreeSet};

use super::patterns::{Patterns, Seen, first_prefix};
use super::probe::Key;

/// When there are this many groups, they are reduced to a quarter.
const GROUPS_MAX: usize = 20_000;
/// Redis usually stores a smaller collection in one allocation, whose size it knows.
const SAMPLED_BYTES_MIN: u64 = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    Pattern(Vec<u8>),
    /// The keys with this prefix that are in no other group.
    Others(Vec<u8>),
}

#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of keys that were measured. `keys` is the number that they stand for.
    pub measured: u64,
    pub keys: f64,
    pub bytes: f64,
    pub bytes_without_ttl: f64,
    pub bytes_by_type: BTreeMap<String, f64>,
    /// The part of `bytes` in collections that the server has estimated from a few of their elements.
    pub sampled_bytes: f64,
    pub databases: BTreeSet<u32>,
    /// The sum of the squared sizes of the measured keys.
    squares: f64,
    /// The variance of `bytes` that is due to sampling.
    pub variance: f64,
    pub is_estimate: bool,
}

impl Tally {
    pub fn of(key: &Key) -> Tally {
        let bytes = key.bytes as f64;
        Tally {
            measured: 1,
            keys: 1.0,
            bytes,
            bytes_without_ttl: if key.has_ttl { 0.0 } else { bytes },
            bytes_by_type: BTreeMap::from([(key.kind.clone(), bytes)]),
            sampled_bytes: if key.kind != "string" && key.bytes >= SAMPLED_BYTES_MIN { bytes } else { 0.0 },
            databases: BTreeSet::from([key.database]),
            squares: bytes * bytes,
            ..Tally::default()
        }
    }

    pub fn marked(self, is_estimate: bool) -> Tally {
        Tally { is_estimate, ..self }
    }

    fn add(&mut self, other: Tally) {
        self.measured += other.measured;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.bytes_without_ttl += other.bytes_without_ttl;
        for (kind, bytes) in other.bytes_by_type {
            *self.bytes_by_type.entry(kind).or_default() += bytes;
        }
        self.sampled_bytes += other.sampled_bytes;
        self.databases.extend(other.databases);
        self.squares += other.squares;
        self.variance += other.variance;
        self.is_estimate |= other.is_estimate;
    }

    /// Lets each measured key stand for `weight` keys.
    fn extrapolate(&mut self, weight: f64) {
        self.keys *= weight;
        self.scale_bytes(weight);
        self.variance = weight * (weight - 1.0) * self.squares;
        self.is_estimate = true;
    }

    pub fn scale_bytes(&mut self, factor: f64) {
        self.bytes *= factor;
        self.sampled_bytes *= factor;
        self.bytes_without_ttl *= factor;
        self.bytes_by_type.values_mut().for_each(|bytes| *bytes *= factor);
    }
}

#[derive(Clone, Debug, Default)]
pub struct Groups(pub BTreeMap<Name, Tally>);

impl Groups {
    pub fn add(&mut self, name: Name, tally: Tally) {
        self.insert(name, tally);
        if self.0.len() >= GROUPS_MAX {
            self.collapse();
            self.reduce(GROUPS_MAX / 4);
        }
    }

    fn insert(&mut self, name: Name, tally: Tally) {
        self.0.entry(name).or_default().add(tally);
    }

    pub fn merge(&mut self, other: Groups) {
        other.0.into_iter().for_each(|(name, tally)| self.add(name, tally));
    }

    pub fn bytes(&self) -> f64 {
        self.0.values().map(|tally| tally.bytes).sum()
    }

    /// Turns the totals of `measured` random keys into estimates for `all` keys.
    pub fn extrapolate(&mut self, measured: u64, all: u64) {
        let weight = (all as f64 / measured.max(1) as f64).max(1.0);
        self.0.values_mut().for_each(|tally| tally.extrapolate(weight));
    }

    /// Merges the groups whose patterns differ only in IDs.
    pub fn collapse(&mut self) {
        let seen = self.0.iter().filter_map(|(name, tally)| match name {
            Name::Pattern(text) => Some(Seen { text, keys: tally.measured, bytes: tally.bytes }),
            Name::Others(_) => None,
        });
        let patterns = Patterns::learn(seen.collect());
        for (name, tally) in std::mem::take(&mut self.0) {
            match name {
                Name::Pattern(text) => self.insert(Name::Pattern(patterns.of(&text)), tally),
                others @ Name::Others(_) => self.insert(others, tally),
            }
        }
    }

    /// Leaves at most `max` groups. Small groups are merged by their first prefix, and the smallest into one group.
    pub fn reduce(&mut self, max: usize) {
        if self.0.len() <= max {
            return;
        }
        let mut small = std::mem::take(self).into_ranked();
        self.0.extend(small.drain(..max * 2 / 3));
        let mut by_prefix: BTreeMap<Vec<u8>, Groups> = BTreeMap::new();
        for (name, tally) in small {
            let (Name::Pattern(text) | Name::Others(text)) = &name;
            by_prefix.entry(first_prefix(text).to_vec()).or_default().insert(name, tally);
        }
        let mut merged = Groups::default();
        for (prefix, groups) in by_prefix {
            let is_alone = groups.0.len() == 1;
            for (name, tally) in groups.0 {
                merged.insert(if is_alone { name } else { Name::Others(prefix.clone()) }, tally);
            }
        }
        for (name, tally) in merged.into_ranked() {
            self.insert(if self.0.len() + 1 < max { name } else { Name::Others(Vec::new()) }, tally);
        }
    }

    /// Returns the groups, largest first.
    pub fn into_ranked(self) -> Vec<(Name, Tally)> {
        let mut ranked: Vec<_> = self.0.into_iter().collect();
        ranked.sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes));
        ranked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_key_groups_are_merged_by_prefix() {
        let mut groups = Groups::default();
        let mut add = |name: String, bytes| {
            groups.add(Name::Pattern(name.into_bytes()), Tally { measured: 1, bytes, ..Tally::default() });
        };
        for letter in 'g'..='z' {
            add(format!("cache:{letter}"), 10.0);
            add(format!("{letter}:*"), 1.0);
        }
        add("large".to_owned(), 500.0);
        groups.reduce(6);
        assert_eq!((groups.0.len(), groups.bytes()), (6, 720.0));
        let others = |prefix: &str| groups.0[&Name::Others(prefix.into())].bytes;
        assert_eq!((others("cache:"), others("")), (170.0, 20.0));
    }
}
