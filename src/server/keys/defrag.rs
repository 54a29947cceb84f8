//! Active defragmentation: schedules the moving of entries out of sparse pages.
//!
//! Starts passes of `crate::keyspace::compact` and splits them into time slices, between which clients are served.
//! Without `activedefrag`, a pass starts only when fragmentation is high.
//!
//! Invariants: nothing is moved while a child process exists, because that would trigger copy-on-write.
//!
//! Counterpart in C Redis: `activeDefragCycle`.

use crate::config::Config;
use crate::keyspace::compact::CompactionThreshold;
use crate::server::Server;
use crate::server::diagnostics::latency;
use crate::sys::clock::{ns_since, ticks};

/// Duration of one time slice of active defragmentation, in microseconds.
const SLICE_US: u64 = 500;
/// Number of hash table buckets defragmented between two checks of the elapsed time.
const BUCKETS: usize = 16;

/// The thresholds for starting defragmentation, and its CPU budget.
struct DefragSettings {
    /// Amount of fragmentation in bytes below which no defragmentation pass starts.
    ignored_bytes: usize,
    /// The two fragmentation levels, as percentages of used memory, at which the minimum and the maximum CPU share
    /// apply.
    idle_percent: (u32, u32),
    /// The minimum and the maximum share of one CPU that defragmentation uses, in percent.
    cpu_percent: (u32, u32),
}

/// Defragmentation settings used when `activedefrag` is off. They suffice for a cache that is always full of keys of
/// varying sizes.
const DEFAULT_SETTINGS: DefragSettings =
    DefragSettings { ignored_bytes: 4 << 20, idle_percent: (25, 100), cpu_percent: (3, 15) };

impl DefragSettings {
    fn of(config: &Config) -> DefragSettings {
        match config.activedefrag {
            false => DEFAULT_SETTINGS,
            true => DefragSettings {
                ignored_bytes: config.active_defrag_ignore_bytes as usize,
                idle_percent: (config.active_defrag_threshold_lower, config.active_defrag_threshold_upper),
                cpu_percent: (config.active_defrag_cycle_min, config.active_defrag_cycle_max),
            },
        }
    }

    /// Returns the CPU percentage to spend on defragmentation, interpolated linearly from the fragmentation
    /// `idle_percent`.
    fn effort(&self, idle_percent: u32) -> u32 {
        let ((from, to), (least, greatest)) = (self.idle_percent, self.cpu_percent);
        let (above, span) = (idle_percent.saturating_sub(from), to.saturating_sub(from).max(1));
        least + greatest.saturating_sub(least) * above.min(span) / span
    }
}

#[derive(Debug)]
pub struct Defrag {
    /// When the next defragmentation time slice is due, in monotonic microseconds, or `u64::MAX` if no pass is running.
    pub due_us: u64,
    /// CPU percentage that the current defragmentation pass may use.
    cpu_percent: u32,
    began_us: u64,
    /// Total duration of the completed defragmentation passes.
    spent_us: u64,
}

impl Default for Defrag {
    fn default() -> Defrag {
        Defrag { due_us: u64::MAX, cpu_percent: 0, began_us: 0, spent_us: 0 }
    }
}

impl Defrag {
    /// Returns the CPU percentage of the current defragmentation pass, or 0 if none is running.
    pub fn running_percent(&self) -> u64 {
        if self.due_us == u64::MAX { 0 } else { u64::from(self.cpu_percent) }
    }

    /// Returns the duration of the current defragmentation pass and the total duration of all passes, in microseconds.
    pub fn times(&self, now_us: u64) -> (u64, u64) {
        let current = if self.due_us == u64::MAX { 0 } else { now_us.saturating_sub(self.began_us) };
        (current, self.spent_us + current)
    }
}

impl Server {
    /// Starts a defragmentation pass over the keyspace if there is enough fragmentation. Called ten times per second.
    pub fn start_defrag_if_needed(&mut self) {
        let can_start = self.persistence.child.is_none() && self.persistence.loading.is_none();
        if self.defrag.due_us != u64::MAX || !can_start {
            return;
        }
        let plan = DefragSettings::of(&self.config);
        self.ks.begin_compacting(CompactionThreshold {
            idle_bytes: plan.ignored_bytes,
            percent: plan.idle_percent.0 as usize,
        });
        if self.ks.compaction.is_running() {
            let now_us = self.clock.mono_us();
            (self.defrag.due_us, self.defrag.began_us) = (now_us, now_us);
            self.defrag.cpu_percent = self.defrag_effort();
        }
    }

    fn defrag_effort(&self) -> u32 {
        let idle_percent = self.ks.spare_bytes() * 100 / self.used_memory().max(1);
        DefragSettings::of(&self.config).effort(idle_percent as u32)
    }

    pub fn reset_defrag_stats(&mut self) {
        (self.ks.compaction.moves.scanned, self.ks.compaction.moves.moved) = (0, 0);
        (self.defrag.spent_us, self.defrag.began_us) = (0, self.clock.mono_us());
    }

    /// Runs one time slice of the current defragmentation pass.
    pub fn defrag_slice(&mut self) {
        let now_us = self.clock.mono_us();
        if self.persistence.child.is_some() {
            self.defrag.due_us = now_us + 100_000;
            return;
        }
        let began = ticks();
        let taken_us = loop {
            (0..BUCKETS).for_each(|_| self.ks.compact_step());
            let taken_us = ns_since(began) / 1000;
            if taken_us >= SLICE_US || !self.ks.compaction.is_running() {
                break taken_us;
            }
        };
        self.diagnostics.record_latency(&self.config, latency::ACTIVE_DEFRAG_CYCLE, taken_us);
        if self.ks.compaction.is_running() {
            self.defrag.cpu_percent = self.defrag_effort();
            self.defrag.due_us = now_us + taken_us * 100 / u64::from(self.defrag.cpu_percent.max(1));
        } else {
            self.defrag.spent_us = self.defrag.times(now_us).1;
            self.defrag.due_us = u64::MAX;
            // Start the next pass at once if one is needed, so that INFO does not report defragmentation as finished
            // between passes.
            self.start_defrag_if_needed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defrag_effort_grows_with_fragmentation() {
        assert_eq!([0, 25, 62, 100, 900].map(|idle| DEFAULT_SETTINGS.effort(idle)), [3, 3, 8, 15, 15]);
        let odd = DefragSettings { idle_percent: (50, 10), cpu_percent: (9, 1), ..DEFAULT_SETTINGS };
        assert_eq!([0, 50, 900].map(|idle| odd.effort(idle)), [9, 9, 9]);
    }
}
