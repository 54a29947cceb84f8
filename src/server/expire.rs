//! Active expiry: when the loop looks for overdue keys and fields, and for how long.
//!
//! *Duty:* run slices of it, and say when the next one is due. *Does not know:* how deadlines are kept (`ds::wheel`).
//! *Invariants:* a slice ends after a bounded time, whatever there is to do; what it left is done in the next turn,
//! which comes at once. A deadline that a command has set is known to the loop after [`POLL_INTERVAL_MS`] at the latest.
//! *Counterpart in C Redis:* `activeExpireCycle`.
//!
//! To ask all databases for their next deadline touches memory of each, which costs as much as a short request does. So
//! it is not done in every turn while requests come one by one, but when something may have changed and some time has
//! passed.

use super::Server;
use super::diagnostics::latency;
use crate::base::millis::Millis;
use crate::call::Effects;
use crate::sys::clock::{ns_since, ticks, ticks_to_ns};

/// What is known of deadlines.
#[derive(Default)]
pub struct Expiry {
    /// There is more to do than one slice allowed.
    pub cut_short: bool,
    /// Since when every slice has been cut short, in monotonic milliseconds.
    behind_since_ms: u64,
    /// Deadlines that count no more have left much behind.
    pub sweeping: bool,
    /// The next deadline of all databases when they were last asked.
    next: Option<Millis>,
    /// When that was, in monotonic milliseconds.
    polled_ms: u64,
    /// What had been done until then.
    activity: Activity,
}

/// Commands and changes since the start, or since they were last set back. While both stay what they are no command has
/// set a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Activity {
    commands: u64,
    changes: u64,
}

/// Steps between two looks at the time.
const STEPS: usize = 64;
// A fixed number of keys in a turn, instead of a time, held the loop up for 4 ms.
/// The length of a slice without a backlog, and its increase for each step of `active-expire-effort` above one.
const SLICE_NS: u64 = 200_000;
const EFFORT_NS: u64 = 50_000;
/// A slice grows with the age of the backlog. At this age it may take as long as the rest of its event loop iteration.
const BACKLOG_MS: u64 = 50;
/// The upper limit of that growth, which matters after a slow command.
const CATCH_UP_NS_MAX: u64 = 100_000_000;
/// Leftovers looked at between two looks at the time; the share of a turn that a sweep adds to it, and the most.
const SWEEP_STEPS: usize = 512;
const SWEEP_SHARE: u64 = 4;
const SWEEP_NS_MAX: u64 = 10_000_000;
/// The databases are asked so long after something was done, in milliseconds: a slot of the wheel. Each time
/// may take a turn of its own.
const POLL_INTERVAL_MS: u64 = 16;
/// They are asked now and then although no command has run: time may have been set back, or keys loaded.
const IDLE_POLL_INTERVAL_MS: u64 = 50;

impl Server {
    /// Takes overdue keys out, if there may be any.
    #[inline]
    pub(super) fn expire_when_due(&mut self) {
        let expiry = &self.expiry;
        let age = self.ms_since_expiry_poll();
        let is_due = expiry.next.is_some_and(|at| at <= self.clock.now());
        let outdated =
            age >= POLL_INTERVAL_MS && (age >= IDLE_POLL_INTERVAL_MS || expiry.activity != self.activity_counters());
        if expiry.cut_short || expiry.sweeping || is_due || outdated {
            self.expire_slice();
            self.sweep_stale_expires();
            self.poll_next_expiry();
        }
    }

    /// When the loop must be awake for the sake of deadlines, in microseconds from now.
    pub(super) fn next_expiry_us(&self) -> Option<u64> {
        let until = |at: Millis| at.since(self.clock.now()).max(0) as u64 * 1000;
        let next = self.expiry.next.map(until);
        if self.expiry.activity == self.activity_counters() {
            return next;
        }
        let poll_us = POLL_INTERVAL_MS.saturating_sub(self.ms_since_expiry_poll()) * 1000;
        Some(next.map_or(poll_us, |next| next.min(poll_us)))
    }

    fn activity_counters(&self) -> Activity {
        Activity { commands: self.stats.commands_processed, changes: self.exec.dirty }
    }

    fn ms_since_expiry_poll(&self) -> u64 {
        (self.clock.mono_us() / 1000).saturating_sub(self.expiry.polled_ms)
    }

    fn poll_next_expiry(&mut self) {
        let now = self.clock.now();
        let idle = !self.ks.settings.active_expire || self.ks.settings.hide_expired;
        self.expiry.next = if idle { None } else { self.ks.dbs.iter().filter_map(|db| db.next_expire_time(now)).min() };
        let own = self.replication.local_expires.next_expiry().filter(|_| !self.pause.is_on());
        self.expiry.next = self.expiry.next.or(own);
        self.expiry.polled_ms = self.clock.mono_us() / 1000;
        self.expiry.activity = self.activity_counters();
    }

    /// Goes on throwing out what the deadlines of keys that were deleted, evicted or changed have left behind. A replica
    /// does so too: to it, a key that expires is one that is deleted.
    fn sweep_stale_expires(&mut self) {
        let start = ticks();
        // The more was done in this turn, the more may have been left behind.
        let limit_ns = SLICE_NS.max(self.event_loop.awake_ns() / SWEEP_SHARE).min(SWEEP_NS_MAX);
        loop {
            self.expiry.sweeping = self.ks.sweep_stale_records(SWEEP_STEPS);
            if !self.expiry.sweeping || ns_since(start) > limit_ns {
                return;
            }
        }
    }

    /// The same, to its end: during a load nobody else does it.
    pub(super) fn sweep_all_stale_expires(&mut self) {
        while self.ks.sweep_stale_records(SWEEP_STEPS) {}
    }

    /// Returns the time that the next slice may take. A fixed time falls behind when iterations are long.
    fn slice_ns(&mut self) -> u64 {
        let now_ms = self.clock.mono_us() / 1000;
        if !self.expiry.cut_short {
            self.expiry.behind_since_ms = now_ms;
        }
        let backlog_ms = now_ms.saturating_sub(self.expiry.behind_since_ms).min(BACKLOG_MS);
        let catch_up_ns = self.event_loop.awake_ns().min(CATCH_UP_NS_MAX) * backlog_ms / BACKLOG_MS;
        SLICE_NS + EFFORT_NS * u64::from(self.config.active_expire_effort.saturating_sub(1)) + catch_up_ns
    }

    /// Deletes expired keys for a bounded time. A replica deletes only those that its own clients wrote.
    fn expire_slice(&mut self) {
        let has_own_keys = !self.replication.local_expires.is_empty() && !self.pause.is_on();
        if !has_own_keys && !self.ks.may_expire() {
            self.expiry.cut_short = false;
            return;
        }
        let (start, expired_before, slice_ns) = (ticks(), self.stats.expired_keys, self.slice_ns());
        loop {
            let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
            self.expiry.cut_short = match has_own_keys {
                true => self.expire_local_keys(STEPS, &mut fx),
                false => self.ks.expire_slice(self.clock.now(), STEPS, &mut fx),
            };
            self.flush_counts(&mut fx);
            if fx.dirty != 0 || !fx.is_quiet() {
                self.drain_server_side(&mut fx);
            }
            if !self.expiry.cut_short || ns_since(start) > slice_ns {
                break;
            }
        }
        if self.expiry.cut_short || self.stats.expired_keys != expired_before {
            let spent = ticks().saturating_sub(start);
            self.stats.expire_ticks += spent;
            self.stats.expire_slices_cut += self.expiry.cut_short as u64;
            self.record_latency(latency::EXPIRE_CYCLE, ticks_to_ns(spent) / 1000);
        }
    }
}
