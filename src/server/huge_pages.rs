//! When memory is gathered into huge pages.
//!
//! *Duty:* starts a pass ([`crate::sys::huge_pages`]) when the data are many, have come to rest and have changed since the
//! last one; keeps children and passes apart. *Does not know:* how pages are gathered.
//! *Invariant:* an idle server does nothing here. *Counterpart in C Redis:* none.
//!
//! The page tables are what a fork copies: for 256 MB 8.8 ms of standstill with pages of 4 KiB, 0.4 ms with huge ones.
//! Tried: to leave it to the kernel and jemalloc (`thp:always`), which grew the process and gathered a fifth of it.

use super::Server;
use crate::base::errors::reason;
use crate::sys::huge_pages;

/// With less than this a fork is short anyway.
const USED_MIN: usize = 16 << 20;
/// Memory that grew or shrank by less than this in a tenth of a second is at rest.
const STABLE_DELTA: usize = 1 << 20;
/// A pass is worth it when the memory changed by this share since the last one...
const CHANGED_SHARE: usize = 64;
/// ... and by this much.
const CHANGED_MIN: usize = 4 << 20;

/// What the last look and the last pass met.
#[derive(Debug, Default)]
pub struct HugePageState {
    used_before: usize,
    used_at_pass: usize,
    forks_at_pass: u64,
    given_up: bool,
}

impl HugePageState {
    /// Whether a pass should begin, as of the memory in use and the number of forks until now. Asked ten times a second.
    fn is_due(&mut self, used: usize, forks: u64) -> bool {
        let is_stable = used.abs_diff(std::mem::replace(&mut self.used_before, used)) < STABLE_DELTA;
        // After a fork each page that was written to has left its huge one.
        let changed = used.abs_diff(self.used_at_pass) >= CHANGED_MIN.max(self.used_at_pass / CHANGED_SHARE);
        used >= USED_MIN && is_stable && (changed || forks != self.forks_at_pass)
    }
}

impl Server {
    /// Ten times a second.
    pub(super) fn huge_pages_cron(&mut self) {
        let (used, forks) = (self.used_memory(), self.stats.total_forks);
        let can_start = self.persistence.child.is_none() && self.persistence.loading.is_none();
        if self.huge_pages.given_up || !self.config.huge_pages || !self.huge_pages.is_due(used, forks) || !can_start {
            return;
        }
        if let Some(error) = huge_pages::last_error() {
            log::info!("Memory stays in small pages: {}", reason(&error));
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
        assert!(due(95 * MB, 1) && !due(95 * MB, 1), "a fork took the pages apart");
        assert!(
            !due(10 << 30, 1) && due(10 << 30, 1) && !due((10 << 30) + 100 * MB, 1) && !due((10 << 30) + 100 * MB, 1)
        );
    }
}
