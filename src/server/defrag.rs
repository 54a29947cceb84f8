//! Active defragmentation: when entries move out of sparse pages, and how much time that gets.
//!
//! *Duty:* begins passes of [`crate::keyspace::compact`] and cuts them into slices between which clients are served.
//! *Invariants:* nothing moves while a child shares the memory, since that would copy it. Without `activedefrag` it
//! begins only when much is idle. *Counterpart in C Redis:* `activeDefragCycle`.

use super::Server;
use super::diagnostics::latency;
use crate::config::Config;
use crate::keyspace::compact::CompactionThreshold;
use crate::sys::clock::{ns_since, ticks};

/// What one slice takes.
const SLICE_US: u64 = 500;
/// Buckets between two looks at the clock.
const BUCKETS: usize = 16;

/// From where on memory is worth moving entries for, and how much time that gets.
struct DefragSettings {
    /// Idle bytes that are not worth it.
    ignored_bytes: usize,
    /// Shares of the memory in use, in hundredths, that lie idle: for the least and for the greatest effort.
    idle_percent: (u32, u32),
    /// These efforts, in hundredths of one processor.
    cpu_percent: (u32, u32),
}

/// Without `activedefrag`: enough for a cache that is always full of keys of changing sizes.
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

    /// The more is idle, the more time it gets.
    fn effort(&self, idle_percent: u32) -> u32 {
        let ((from, to), (least, greatest)) = (self.idle_percent, self.cpu_percent);
        let (above, span) = (idle_percent.saturating_sub(from), to.saturating_sub(from).max(1));
        least + greatest.saturating_sub(least) * above.min(span) / span
    }
}

#[derive(Debug)]
pub struct Defrag {
    /// The next slice, in monotonic microseconds; never while there is no pass.
    pub due_us: u64,
    /// The share of a processor that the pass under way gets, in hundredths.
    cpu_percent: u32,
    began_us: u64,
    /// Time with a pass under way, those before this one.
    spent_us: u64,
}

impl Default for Defrag {
    fn default() -> Defrag {
        Defrag { due_us: u64::MAX, cpu_percent: 0, began_us: 0, spent_us: 0 }
    }
}

impl Defrag {
    /// The share of a processor that it gets now.
    pub fn running_percent(&self) -> u64 {
        if self.due_us == u64::MAX { 0 } else { u64::from(self.cpu_percent) }
    }

    /// For how long a pass has been under way, and for how long with those before it, in microseconds.
    pub fn times(&self, now_us: u64) -> (u64, u64) {
        let current = if self.due_us == u64::MAX { 0 } else { now_us.saturating_sub(self.began_us) };
        (current, self.spent_us + current)
    }
}

impl Server {
    /// Ten times a second.
    pub(super) fn start_defrag_if_needed(&mut self) {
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

    /// A slice of the pass under way.
    pub(super) fn defrag_slice(&mut self) {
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
        self.record_latency(latency::ACTIVE_DEFRAG_CYCLE, taken_us);
        if self.ks.compaction.is_running() {
            self.defrag.cpu_percent = self.defrag_effort();
            self.defrag.due_us = now_us + taken_us * 100 / u64::from(self.defrag.cpu_percent.max(1));
        } else {
            self.defrag.spent_us = self.defrag.times(now_us).1;
            self.defrag.due_us = u64::MAX;
            // One pass may not be enough, and nobody shall take the end of the first for that of the work.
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
