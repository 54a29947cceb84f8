//! Decides when to collapse memory into huge pages.
//!
//! A pass (`crate::sys::huge_pages`) starts when the dataset is large, its size is stable, and it has changed since the
//! last pass. No pass starts while a child process exists.
//!
//! Huge pages shorten forks, which copy the page tables: for 256 MB the stall is 8.8 ms with 4 KiB pages and 0.4 ms
//! with huge pages. Leaving this to the kernel and jemalloc (`thp:always`) grew the process and converted only a fifth
//! of it.
//!
//! Invariants: an idle server does no work here.
//!
//! Counterpart in C Redis: none.

use crate::base::errors::reason;
use crate::server::Server;
use crate::sys::huge_pages;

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

/// The state that decides when to collapse memory into huge pages: memory usage at the last check and at the last
/// collapse pass.
#[derive(Debug, Default)]
pub struct HugePageState {
    used_before: usize,
    used_at_pass: usize,
    forks_at_pass: u64,
    given_up: bool,
}

impl HugePageState {
    /// Returns true if a huge-page collapse pass should start, given the used memory and the total number of forks.
    /// Called ten times per second.
    fn is_due(&mut self, used: usize, forks: u64) -> bool {
        let is_stable = used.abs_diff(std::mem::replace(&mut self.used_before, used)) < STABLE_DELTA;
        // A fork also calls for a new collapse pass, because copy-on-write splits every huge page that is written to.
        let changed = used.abs_diff(self.used_at_pass) >= CHANGED_MIN.max(self.used_at_pass / CHANGED_SHARE);
        used >= USED_MIN && is_stable && (changed || forks != self.forks_at_pass)
    }
}

impl Server {
    /// Starts collapsing memory into huge pages if that is due. Called ten times per second.
    pub fn huge_pages_cron(&mut self) {
        let (used, forks) = (self.used_memory(), self.stats.total_forks);
        let can_start = self.persistence.child.is_none() && self.persistence.loading.is_none();
        if self.huge_pages.given_up || !self.config.huge_pages || !self.huge_pages.is_due(used, forks) || !can_start {
            return;
        }
        if let Some(error) = huge_pages::last_error() {
            log::info!("Cannot collapse memory into huge pages, so regular pages are used: {}", reason(&error));
            self.huge_pages.given_up = true;
        } else if !huge_pages::is_collapsing() && huge_pages::start_collapse().is_ok() {
            (self.huge_pages.used_at_pass, self.huge_pages.forks_at_pass) = (used, forks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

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
