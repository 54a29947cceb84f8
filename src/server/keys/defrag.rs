//! Active defragmentation: schedules the moving of entries out of sparse pages.
//!
//! Starts passes of `redstart_store::keyspace::compact` and splits them into time slices, between which clients are
//! served. Without `activedefrag`, a pass starts only when fragmentation is high.
//!
//! Invariants: nothing is moved while a child process exists, because that would trigger copy-on-write.
//!
//! Counterpart in C Redis: `activeDefragCycle`.

use redstart_os::sys::alloc::slabs;
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_store::config::Config;
use redstart_store::keyspace::Keyspace;
use redstart_store::keyspace::compact::CompactionThreshold;
use redstart_store::keyspace::compression::PassReason;
use redstart_store::metrics::stall::Cause;

use crate::Server;
use crate::diagnostics::latency;

/// Duration of one time slice of active defragmentation, in microseconds.
const SLICE_US: u64 = 500;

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

/// The fragmentation that is tolerated while compression is being switched on or off, as a percentage of `maxmemory`, or
/// of the used memory if that is more.
const CONVERSION_IDLE_PERCENT: u32 = 5;

impl DefragSettings {
    fn of(config: &Config, ks: &Keyspace, used_memory: usize) -> DefragSettings {
        // A conversion frees blocks in all pages at once, and new keys take the saved memory. Defragmentation therefore
        // starts early, and takes over the conversion's share of the CPU.
        if let Some((reason @ PassReason::ModeChanged, _)) = ks.conversion_pass() {
            let tolerated = used_memory.max(config.maxmemory as usize) / 100 * CONVERSION_IDLE_PERCENT as usize;
            let cpu_percent = super::conversion::cpu_percent(reason);
            return DefragSettings {
                ignored_bytes: tolerated.max(DEFAULT_SETTINGS.ignored_bytes),
                idle_percent: (CONVERSION_IDLE_PERCENT, 100),
                cpu_percent: (cpu_percent, cpu_percent),
            };
        }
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
    /// The unused bytes in the allocator's slabs when the current slab pass began, or 0 if none is running.
    slab_bytes: usize,
    /// The unused bytes in slabs that the last slab pass could not release.
    unreclaimed_slab_bytes: usize,
}

impl Default for Defrag {
    fn default() -> Defrag {
        Defrag { due_us: u64::MAX, cpu_percent: 0, began_us: 0, spent_us: 0, slab_bytes: 0, unreclaimed_slab_bytes: 0 }
    }
}

impl Defrag {
    /// Starts a slab pass if the blocks outside the arenas are fragmented. No pass may be running.
    fn start_slab_pass_if_needed(&mut self, ks: &mut Keyspace, plan: &DefragSettings, used_memory: usize) {
        let before_last_pass = std::mem::take(&mut self.slab_bytes);
        if !ks.has_heap_values() {
            return;
        }
        let unused = slabs::unused_bytes();
        // Not every block can be moved. After an ineffective pass, only new fragmentation counts.
        if before_last_pass > 0 && unused > before_last_pass / 4 * 3 {
            self.unreclaimed_slab_bytes = before_last_pass;
        }
        self.unreclaimed_slab_bytes = self.unreclaimed_slab_bytes.min(unused);
        let is_new = unused > self.unreclaimed_slab_bytes + self.unreclaimed_slab_bytes / 4;
        if is_new && unused >= plan.ignored_bytes && unused * 100 >= used_memory * plan.idle_percent.0 as usize {
            self.slab_bytes = unused;
            ks.compaction.begin_slab_pass(slabs::largest_block());
        }
    }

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
        let used_memory = self.used_memory();
        let plan = DefragSettings::of(&self.config, &self.ks, used_memory);
        self.defrag.start_slab_pass_if_needed(&mut self.ks, &plan, used_memory);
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
        let used_memory = self.used_memory();
        let idle_percent = (self.ks.spare_bytes() + self.defrag.slab_bytes) * 100 / used_memory.max(1);
        DefragSettings::of(&self.config, &self.ks, used_memory).effort(idle_percent as u32)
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
        let is_slab_pass = self.ks.compaction.is_in_slab_pass();
        let mut run = || loop {
            self.ks.compact_step();
            if ns_since(began) / 1000 >= SLICE_US || !self.ks.compaction.is_running() {
                break;
            }
        };
        if is_slab_pass {
            slabs::without_thread_cache(run)
        } else {
            run()
        }
        let taken_us = ns_since(began) / 1000;
        self.diagnostics.record_work(&self.config, Cause::Defrag, latency::ACTIVE_DEFRAG_CYCLE, taken_us);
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
