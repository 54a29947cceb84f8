//! Decides when to collapse memory into huge pages, and when to split them again.
//!
//! In this module, used memory is what `alloc::paged` counts. A pass (`redstart_os::sys::huge_pages`) starts
//! when it is large, stable, and has changed since the last pass. Once huge pages exist, a pass also starts when parts
//! of them may have been unmapped: after a fork, and after the allocator has returned memory to the kernel. No pass
//! starts while a child process exists.
//!
//! Huge pages shorten forks, which copy the page tables: for 256 MB the stall is 8.8 ms with 4 KiB pages and 0.4 ms
//! with huge pages. Leaving this to the kernel and jemalloc (`thp:always`) grew the process and converted only a fifth
//! of it.
//!
//! Invariants: an idle server starts no pass.
//!
//! Counterpart in C Redis: none.

use std::thread::JoinHandle;

use redstart_base::errors::reason;
use redstart_os::sys::alloc;
use redstart_os::sys::huge_pages::{self, HugeRanges, PassResult};

use crate::Server;

/// Minimum used memory for a huge-page collapse pass. Huge pages speed up forks, and below this size forks are fast
/// anyway.
const USED_MIN: usize = 16 << 20;
/// A huge-page collapse pass waits until memory usage is stable, which means that it changed by less than this in 100
/// ms.
const STABLE_DELTA: usize = 1 << 20;
/// A new huge-page collapse pass requires used memory to have changed by at least `1 / CHANGED_SHARE` since the last
/// pass.
const CHANGED_SHARE: usize = 64;
/// A new huge-page collapse pass requires used memory to have changed by at least this many bytes since the last pass.
const CHANGED_MIN: usize = 4 << 20;
/// A pass starts when the allocator has returned `1 / PURGED_SHARE` of the used memory to the kernel, and at least
/// `PURGED_MIN` bytes. That bounds the memory that partly unmapped huge pages can hold.
const PURGED_SHARE: usize = 256;
const PURGED_MIN: usize = 1 << 20;
/// A pass also starts after one purge for this many huge pages, because even the smallest purge makes the kernel map a
/// whole huge page with ordinary page table entries.
const PAGES_PER_PURGE: usize = 16;
/// Up to this many purges start no pass. A pass frees its own buffers, and their purge must not start the next one.
const IGNORED_PURGES: usize = 8;
/// The minimum time between two readings of the allocator's statistics, in microseconds.
const PURGE_CHECK_US: u64 = 500_000;

/// A load starts a pass when it has reserved a table for this many keys.
const LOAD_KEYS_MIN: u64 = 1 << 20;

/// The state that decides when to collapse memory into huge pages: memory usage at the last check and at the last
/// collapse pass.
#[derive(Debug, Default)]
pub struct HugePageState {
    used_before: usize,
    used_at_pass: usize,
    forks_at_pass: u64,
    purged_at_pass: alloc::Purged,
    next_purge_check_us: u64,
    given_up: bool,
    /// The huge pages as of the last pass.
    ranges: HugeRanges,
    pass: Option<JoinHandle<PassResult>>,
}

impl HugePageState {
    /// Returns true if a huge-page collapse pass should start, given the used memory and the total number of forks.
    /// Called ten times per second.
    fn is_due(&mut self, used: usize, forks: u64) -> bool {
        let is_stable = used.abs_diff(std::mem::replace(&mut self.used_before, used)) < STABLE_DELTA;
        // A fork also calls for a new collapse pass, because copy-on-write splits every huge page that is written to.
        let changed = used.abs_diff(self.used_at_pass) >= CHANGED_MIN.max(self.used_at_pass / CHANGED_SHARE);
        (used >= USED_MIN || self.bytes() > 0) && is_stable && (changed || forks != self.forks_at_pass)
    }

    /// Returns true if existing huge pages may hold memory that the process no longer maps.
    fn may_hold_unmapped_memory(&mut self, used: usize, forks: u64, now_us: u64) -> bool {
        if self.bytes() == 0 || now_us < self.next_purge_check_us {
            return false;
        }
        self.next_purge_check_us = now_us + PURGE_CHECK_US;
        forks != self.forks_at_pass || self.has_purged_much(alloc::purged(), used)
    }

    /// Returns true if the purges since the last pass call for another pass.
    fn has_purged_much(&self, purged: alloc::Purged, used: usize) -> bool {
        purged.bytes >= self.purged_at_pass.bytes + PURGED_MIN.max(used / PURGED_SHARE)
            || purged.calls > self.purged_at_pass.calls + IGNORED_PURGES.max(self.ranges.count() / PAGES_PER_PURGE)
    }

    /// Returns the bytes in huge pages.
    pub fn bytes(&self) -> usize {
        self.ranges.bytes()
    }

    /// Starts a pass for the empty table of a load. Each loaded key goes to a random bucket, and with ordinary pages
    /// nearly every such access misses the TLB.
    pub fn on_table_reserved(&mut self, keys: u64, is_allowed: bool) {
        self.collect_pass();
        if is_allowed && keys >= LOAD_KEYS_MIN && !self.given_up && self.pass.is_none() {
            self.pass = huge_pages::start_pass(self.ranges.clone(), true).ok();
        }
    }

    /// Takes the result of a pass that has ended.
    fn collect_pass(&mut self) {
        let Some(Ok(result)) = self.pass.take_if(|pass| pass.is_finished()).map(JoinHandle::join) else { return };
        self.ranges = result.ranges;
        // With huge pages in use, an error is temporary, such as a lack of file descriptors. Later passes must still
        // split those pages.
        if let Err(error) = result.status
            && self.bytes() == 0
        {
            log::info!("Cannot collapse memory into huge pages, so regular pages are used: {}", reason(&error));
            self.given_up = true;
        }
    }
}

impl Server {
    /// Starts a pass that collapses and splits huge pages, if one is due. Called ten times per second.
    pub fn huge_pages_cron(&mut self) {
        let (used, forks, is_enabled) = (alloc::paged::total_bytes(), self.stats.total_forks, self.config.huge_pages);
        let state = &mut self.huge_pages;
        state.collect_pass();
        let has_changed = state.is_due(used, forks);
        let is_busy = state.pass.is_some() || self.persistence.child.is_some() || self.persistence.loading.is_some();
        if state.given_up || is_busy {
            return;
        }
        let is_due = match is_enabled {
            true => has_changed || state.may_hold_unmapped_memory(used, forks, self.clock.mono_us()),
            false => state.bytes() > 0,
        };
        if is_due {
            (state.used_at_pass, state.forks_at_pass, state.purged_at_pass) = (used, forks, alloc::purged());
            state.pass = huge_pages::start_pass(state.ranges.clone(), is_enabled).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    #[test]
    fn purge_of_the_buffers_of_a_pass_starts_no_pass() {
        let state = HugePageState::default();
        assert!(!state.has_purged_much(alloc::Purged { bytes: 64 << 10, calls: 3 }, 20 * MB));
        assert!(state.has_purged_much(alloc::Purged { bytes: 64 << 10, calls: 16 }, 20 * MB));
        assert!(state.has_purged_much(alloc::Purged { bytes: MB, calls: 1 }, 20 * MB));
    }

    #[test]
    fn huge_page_pass_needs_stable_and_changed_memory() {
        let mut state = HugePageState::default();
        let mut due = |used, forks| {
            let due = state.is_due(used, forks);
            if due {
                (state.used_at_pass, state.forks_at_pass) = (used, forks);
            }
            due
        };
        assert!(!due(3 * MB, 0) && !due(3 * MB, 0), "too little");
        assert!(!due(50 * MB, 0) && !due(90 * MB, 0), "it grows");
        assert!(due(90 * MB, 0) && !due(90 * MB, 0), "once");
        assert!(!due(93 * MB, 0) && !due(93 * MB, 0), "not much new");
        assert!(!due(95 * MB, 0) && due(95 * MB, 0));
        assert!(due(95 * MB, 1) && !due(95 * MB, 1), "a fork splits huge pages");
        assert!(
            !due(10 << 30, 1) && due(10 << 30, 1) && !due((10 << 30) + 100 * MB, 1) && !due((10 << 30) + 100 * MB, 1)
        );
    }
}
