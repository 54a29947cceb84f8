//! [`Ranking`]: finds the keys with the highest total cost in bounded memory.
//!
//! This is the Space-Saving algorithm (Metwally et al., 2005) with weights. A full table drops its lower half at once,
//! so an update takes amortized constant time. The sketch of TOPK.ADD does not fit here: its 32-bit counts overflow
//! after 4 GB of traffic, and each update scans its heap.
//!
//! Invariants: a reported total is never too high. It is exact if the key has stayed in the table since its first use,
//! and otherwise too low by at most `2 / CAPACITY` of the sum of all costs.
//!
//! Counterpart in C Redis: `chk.c`.

use std::cmp::Reverse;
use std::collections::HashMap;

use crate::diagnostics::slowlog::truncate_arg;

/// The number of keys that are counted at a time.
const CAPACITY: usize = 2048;
/// Longer key names are stored truncated, which bounds the memory of the table.
const MAX_NAME_LEN: usize = 1024;

struct Counter {
    name: Box<[u8]>,
    /// The cost since the key entered the table.
    total: u64,
    /// An upper bound on the cost before the key entered the table.
    missed: u64,
}

impl Counter {
    fn upper_bound(&self) -> u64 {
        self.total + self.missed
    }
}

#[derive(Default)]
pub struct Ranking {
    /// The counters, by the 64-bit hash of the whole key.
    counters: HashMap<u64, Counter>,
    /// An upper bound on the total cost of any key that is not in the table.
    floor: u64,
}

impl Ranking {
    pub fn add(&mut self, hash: u64, key: &[u8], cost: u64) {
        if let Some(counter) = self.counters.get_mut(&hash) {
            counter.total += cost;
            return;
        }
        let missed = self.floor;
        if self.counters.len() == CAPACITY {
            self.drop_lower_half();
        }
        self.counters.insert(hash, Counter { name: truncate_arg(key, MAX_NAME_LEN).into(), total: cost, missed });
    }

    /// Returns the `count` keys with the highest totals, the highest first.
    pub fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<_> = self.counters.values().map(|counter| (&*counter.name, counter.total)).collect();
        keys.sort_unstable_by_key(|&(name, total)| (Reverse(total), name));
        keys.truncate(count);
        keys
    }

    fn drop_lower_half(&mut self) {
        let mut bounds: Vec<u64> = self.counters.values().map(Counter::upper_bound).collect();
        let median = *bounds.select_nth_unstable(CAPACITY / 2).1;
        self.counters.retain(|_, counter| counter.upper_bound() > median);
        self.floor = self.floor.max(median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranking_finds_a_late_hot_key_among_many_cold_keys_in_bounded_memory() {
        let mut ranking = Ranking::default();
        for i in 0..100_000u64 {
            ranking.add(i, &i.to_le_bytes(), 10);
            if i >= 50_000 && i % 100 == 0 {
                ranking.add(u64::MAX, b"hot", 10);
            }
            assert!(ranking.counters.len() <= CAPACITY);
        }
        let (name, total) = ranking.top(1)[0];
        assert_eq!(name, b"hot");
        assert!((4000..=5000).contains(&total), "{total}");
    }
}
