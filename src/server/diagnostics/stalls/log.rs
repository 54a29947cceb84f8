//! `StallLog`: the latest stalls, and the longest earlier ones.
//!
//! Invariants: ids are never reused. A series of short stalls does not displace a long one of the last day.

use redstart_store::metrics::stall::Stall;

/// The number of latest stalls that are kept, whatever their duration.
const LATEST: usize = 32;
const LEN_MAX: usize = 2 * LATEST;
/// After this time, the duration of a stall no longer keeps it in the log.
const RETENTION_MS: i64 = 86_400_000;

pub struct StallLog {
    /// Each stall with its id, oldest first.
    entries: Vec<(u64, Stall)>,
    next_id: u64,
}

impl Default for StallLog {
    /// Allocates all entries, so that a stall of an idle server does not change `used_memory`.
    fn default() -> StallLog {
        StallLog { entries: Vec::with_capacity(LEN_MAX), next_id: 0 }
    }
}

impl StallLog {
    pub fn push(&mut self, stall: Stall) {
        if self.entries.len() == LEN_MAX {
            let worth = |old: &Stall| if stall.unix_ms - old.unix_ms > RETENTION_MS { 0 } else { old.us };
            let least = (0..=LEN_MAX - LATEST).min_by_key(|at| worth(&self.entries[*at].1));
            self.entries.remove(least.unwrap_or(0));
        }
        self.entries.push((self.next_id, stall));
        self.next_id += 1;
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    pub fn entries(&self) -> &[(u64, Stall)] {
        &self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_stall_outlasts_short_ones_for_a_day() {
        let mut log = StallLog::default();
        log.push(Stall { us: 900, ..Stall::default() });
        (0..500).for_each(|_| log.push(Stall { us: 10, ..Stall::default() }));
        let ids: Vec<u64> = log.entries().iter().map(|(id, _)| *id).collect();
        assert_eq!((ids.len(), ids[0], ids[1], ids[63]), (64, 0, 438, 500));
        log.push(Stall { unix_ms: RETENTION_MS + 1, ..Stall::default() });
        assert_eq!(log.entries()[0].0, 438);
    }
}
