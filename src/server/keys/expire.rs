//! Active expiry: schedules the deletion of expired keys and hash fields.
//!
//! Expiry runs in time slices, and expire times are stored in `ds::wheel`. Polling every database for its next expire
//! time costs about as much as a short request, so it is not done in every event loop iteration, but only when
//! something may have changed and some time has passed. Keys that expire within one `POLL_INTERVAL_MS` are deleted
//! together, because a wake-up costs as much as deleting dozens of keys.
//!
//! Invariants: each slice has a bounded duration. Leftover work continues in the next iteration, which starts without
//! sleeping. The deletion of a key begins within `POLL_INTERVAL_MS` of its expire time.
//!
//! Counterpart in C Redis: `activeExpireCycle`.

use redstart_base::millis::Millis;
use redstart_os::sys::clock::{Clock, ns_since, ticks, ticks_to_ns};
use redstart_store::call::Effects;
use redstart_store::config::Config;
use redstart_store::keyspace::Keyspace;
use redstart_store::metrics::stall::Cause;

use crate::Server;
use crate::diagnostics::latency;

/// The scheduling state of active expiry.
#[derive(Default)]
pub struct Expiry {
    /// True if the last time slice of active expiry ended before all expired keys were deleted.
    pub cut_short: bool,
    /// Since when active expiry has run out of time in every time slice, in monotonic milliseconds.
    behind_since_ms: u64,
    /// True while stale records, left by deleted or modified keys, are being removed from the expiry timing wheels.
    pub sweeping: bool,
    /// The earliest expire time in any database, as of the last time that the databases were polled for it.
    next: Option<Millis>,
    /// When the databases were last polled for their earliest expire time, in monotonic milliseconds.
    polled_ms: u64,
    /// The command and change counters when the databases were last polled for their earliest expire time.
    activity: Activity,
    /// Until when a master that has restarted from an AOF postpones active expiry.
    postponed_until: Option<Millis>,
}

/// The number of commands run and of changes to the dataset. While both stay the same, no new expire time has been set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Activity {
    commands: u64,
    changes: u64,
}

/// Number of steps that active expiry runs between two checks of the elapsed time.
const STEPS: usize = 64;
// Active expiry is limited by time, not by count: a fixed number of keys per iteration can stall the event loop for 4
// ms.
/// Duration of a time slice of active expiry when it is keeping up, and the increase for each level of
/// `active-expire-effort` above 1.
const SLICE_NS: u64 = 200_000;
const EFFORT_NS: u64 = 50_000;
/// How long active expiry must have been behind, in milliseconds, for its time slice to reach full length. The slice
/// grows gradually until it may take as long as the rest of its event loop iteration.
const BACKLOG_MS: u64 = 50;
/// The maximum time added to a time slice of active expiry to catch up. The cap matters after a slow command, because
/// the slice grows with the length of the event loop iteration.
const CATCH_UP_NS_MAX: u64 = 100_000_000;
/// Number of timing wheel records that the sweep for stale records examines between two checks of the elapsed time. A
/// sweep may extend an event loop iteration by `1 / SWEEP_SHARE` of its duration, up to `SWEEP_NS_MAX`.
const SWEEP_STEPS: usize = 512;
const SWEEP_SHARE: u64 = 4;
const SWEEP_NS_MAX: u64 = 10_000_000;
/// Minimum time between two polls of the databases, in milliseconds, unless the first one has left work. It equals one
/// timing wheel slot. Each poll may cost an extra event loop iteration.
const POLL_INTERVAL_MS: u64 = 16;
/// Interval for polling the databases for their next expire time when no command has run. Polling is still needed,
/// because the clock may have been set back or keys may have been loaded.
const IDLE_POLL_INTERVAL_MS: u64 = 50;
/// How long a restarted master waits to learn whether sentinels have replaced it. They reconnect once a second.
const RESTART_GRACE_MS: i64 = 2_000;

/// Removes the timing wheel records of deleted or modified keys, without a time limit. Used during loading, when
/// the periodic sweep does not run.
pub fn sweep_all_stale_expires(ks: &mut Keyspace) {
    while ks.sweep_stale_records(SWEEP_STEPS) {}
}

impl Expiry {
    /// Postpones active expiry after a restart. If this master has been replaced, one deletion would rule out a partial
    /// resync with its successor. Commands still treat expired keys as missing.
    pub fn postpone_after_restart(&mut self, clock: &Clock) {
        self.postponed_until = Some(clock.steady().plus(RESTART_GRACE_MS));
    }

    /// Returns the duration of the next time slice of active expiry. It grows while expired keys pile up, because
    /// slices of a fixed length cannot keep up when event loop iterations are long.
    fn slice_ns(&mut self, clock: &Clock, config: &Config, awake_ns: u64) -> u64 {
        let now_ms = clock.mono_us() / 1000;
        if !self.cut_short {
            self.behind_since_ms = now_ms;
        }
        let backlog_ms = now_ms.saturating_sub(self.behind_since_ms).min(BACKLOG_MS);
        let catch_up_ns = awake_ns.min(CATCH_UP_NS_MAX) * backlog_ms / BACKLOG_MS;
        SLICE_NS + EFFORT_NS * u64::from(config.active_expire_effort.saturating_sub(1)) + catch_up_ns
    }

    /// Continues removing the stale timing wheel records of deleted, evicted or modified keys. Replicas need this too:
    /// the master's DEL of an expired key leaves such a record behind.
    fn sweep_stale_expires(&mut self, ks: &mut Keyspace, awake_ns: u64) {
        let start = ticks();
        // A longer event loop iteration may have left more stale timing wheel records, so allow more time to remove
        // them.
        let limit_ns = SLICE_NS.max(awake_ns / SWEEP_SHARE).min(SWEEP_NS_MAX);
        loop {
            self.sweeping = ks.sweep_stale_records(SWEEP_STEPS);
            if !self.sweeping || ns_since(start) > limit_ns {
                return;
            }
        }
    }

    /// Returns the milliseconds until the next poll of the databases, or `None` if no poll is foreseen.
    #[inline]
    fn ms_until_poll(&self, now: Millis, age_ms: u64, activity: Activity) -> Option<u64> {
        let earliest = POLL_INTERVAL_MS.saturating_sub(age_ms);
        if self.activity != activity {
            return Some(earliest);
        }
        self.next.map(|at| earliest.max(at.since(now).max(0) as u64))
    }

    fn ms_since_expiry_poll(&self, clock: &Clock) -> u64 {
        (clock.mono_us() / 1000).saturating_sub(self.polled_ms)
    }
}

impl Server {
    /// Runs one time slice of active expiry if any key may have expired.
    #[inline]
    pub fn expire_when_due(&mut self) {
        let expiry = &self.expiry;
        let age = self.expiry.ms_since_expiry_poll(&self.clock);
        let is_due = expiry.ms_until_poll(self.clock.now(), age, self.activity_counters()) == Some(0);
        if expiry.cut_short || expiry.sweeping || is_due || age >= IDLE_POLL_INTERVAL_MS {
            let is_postponed = expiry.postponed_until.is_some_and(|until| self.clock.steady() < until);
            if is_postponed && self.replication.is_at_loaded_position() {
                self.expiry.polled_ms = self.clock.mono_us() / 1000;
                return;
            }
            self.expiry.postponed_until = None;
            self.ks.begin_expiry_poll(self.clock.now());
            self.expire_slice();
            self.expiry.sweep_stale_expires(&mut self.ks, self.event_loop.awake_ns());
            self.poll_next_expiry();
        }
    }

    /// Returns the microseconds until the event loop must wake up for active expiry.
    pub fn next_expiry_us(&self) -> Option<u64> {
        let age = self.expiry.ms_since_expiry_poll(&self.clock);
        self.expiry.ms_until_poll(self.clock.now(), age, self.activity_counters()).map(|ms| ms * 1000)
    }

    fn activity_counters(&self) -> Activity {
        Activity { commands: self.stats.commands_processed, changes: self.exec.dirty }
    }

    fn poll_next_expiry(&mut self) {
        // The databases of unfinished work must stay selected for the next iteration.
        let continues = self.expiry.cut_short || self.expiry.sweeping;
        self.expiry.next = if continues { None } else { self.ks.end_expiry_poll(self.clock.now()) };
        let own = self.replication.local_expires.next_expiry().filter(|_| !self.pause.is_on());
        self.expiry.next = self.expiry.next.or(own);
        self.expiry.polled_ms = self.clock.mono_us() / 1000;
        self.expiry.activity = self.activity_counters();
    }

    /// Deletes expired keys for a bounded time. A replica deletes only keys that its own clients wrote; the master
    /// deletes the others.
    fn expire_slice(&mut self) {
        let has_own_keys = !self.replication.local_expires.is_empty() && !self.pause.is_on();
        if !has_own_keys && !self.ks.may_expire() {
            self.expiry.cut_short = false;
            return;
        }
        let (start, expired_before) = (ticks(), self.stats.expired_keys);
        let slice_ns = self.expiry.slice_ns(&self.clock, &self.config, self.event_loop.awake_ns());
        loop {
            let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
            self.expiry.cut_short = match has_own_keys {
                true => self.expire_local_keys(STEPS, &mut fx),
                false => self.ks.expire_slice(self.clock.now(), STEPS, &mut fx),
            };
            self.stats.flush_counts(&mut fx);
            if fx.dirty != 0 || !fx.is_quiet() || self.ks.has_changes() {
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
            self.diagnostics.record_work(&self.config, Cause::Expiry, latency::EXPIRE_CYCLE, ticks_to_ns(spent) / 1000);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_polls_at_most_once_per_interval() {
        let (idle, busy) = (Activity::default(), Activity { commands: 1, changes: 0 });
        let wait = |next: Option<i64>, age_ms, activity| {
            Expiry { next: next.map(Millis), ..Expiry::default() }.ms_until_poll(Millis(1_000), age_ms, activity)
        };
        assert_eq!(wait(Some(999), 1, idle), Some(POLL_INTERVAL_MS - 1));
        assert_eq!(wait(Some(999), POLL_INTERVAL_MS, idle), Some(0));
        assert_eq!(wait(Some(1_003), POLL_INTERVAL_MS, idle), Some(3));
        assert_eq!(wait(Some(1_500), 0, idle), Some(500));
        assert_eq!(wait(Some(1_500), 0, busy), Some(POLL_INTERVAL_MS));
        assert_eq!(wait(None, 0, idle), None);
    }
}
