//! Cached wall and monotonic clocks, and a tick counter for timing commands.
//!
//! `Clock` is refreshed once per event loop iteration, after a command that leaves it stale (`Clock::is_stale`), and at
//! the start and end of a transaction or script. All other code reads the cached values. `ticks` costs a few
//! nanoseconds, so each command can be timed without a clock call.
//!
//! Invariants: time is constant between refreshes, and the monotonic clock never goes backwards. Ticks come from the
//! TSC only if the CPU reports it as invariant and the kernel accepts it, and are nanoseconds otherwise. The monotonic
//! clock includes time in suspend, which timeouts, leases and votes rely on.
//!
//! Counterpart in C Redis: `monotonic.c`, `updateCachedTime`.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use redstart_base::millis::Millis;

/// Nanoseconds per tick, times 2^32. One tick is one nanosecond until calibration.
static NS_PER_TICK: AtomicU64 = AtomicU64::new(1 << 32);

/// Whether ticks come from the time-stamp counter. Set once, by the first [`Clock::new`].
static TSC: AtomicBool = AtomicBool::new(false);

/// How long the first calibration spins. Two clock readings have a combined error of about 50 ns, so the measured tick
/// rate is accurate to 1 part in 20,000.
const FIRST_SPIN_NS: u64 = 1_000_000;

/// The tick rate is recalibrated each time the uptime has doubled, until the uptime reaches this value. The rate is
/// then accurate to 1 part in 10^9.
const LONGEST_SPAN_NS: u64 = 64_000_000_000;

/// Interval between reads of the kernel clocks. In between, time is extrapolated from ticks, which costs a quarter as
/// much and is off by at most 50 ns.
const READ_EVERY_NS: u64 = 1_000_000;

/// Age at which the cached time is stale and must be refreshed. A TTL computed from an older time, such as that of a
/// client's lock key, would expire too early.
const STALE_NS: u64 = 1_000_000;

/// The cached time of the current event loop iteration.
pub struct Clock {
    wall: Millis,
    wall_us: i64,
    mono_ns: u64,
    /// Wall clock minus monotonic clock at startup, in milliseconds.
    ahead_ms: i64,
    /// The same difference now. It changes only when the wall clock is set.
    wall_offset_ms: i64,
    /// The last reading of the kernel's clocks, and the ticks at that moment.
    read: Frozen,
    read_ticks: u64,
    /// Tick count at which the cached time becomes stale. `stale_after` is `STALE_NS` in ticks.
    stale_at: u64,
    stale_after: u64,
    calibration: Calibration,
}

/// A saved reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Frozen {
    wall_us: i64,
    mono_ns: u64,
}

impl Frozen {
    fn read() -> Frozen {
        Frozen { wall_us: wall_us(), mono_ns: monotonic_ns() }
    }

    /// Returns the wall clock minus the monotonic clock.
    fn offset_ms(self) -> i64 {
        (self.wall_us - (self.mono_ns / 1000) as i64).div_euclid(1000)
    }
}

impl Clock {
    /// Reads the wall and monotonic clocks, and calibrates the tick counter, which takes a millisecond.
    pub fn new() -> Clock {
        let calibration = Calibration::start();
        let read = Frozen::read();
        let (read_ticks, stale_after) = (ticks(), ns_to_ticks(STALE_NS));
        let ahead_ms = read.wall_us / 1000 - (read.mono_ns / 1_000_000) as i64;
        let (wall, wall_us, mono_ns, stale_at) = (Millis(0), 0, 0, 0);
        let wall_offset_ms = read.offset_ms();
        let mut clock = Clock {
            wall,
            wall_us,
            mono_ns,
            ahead_ms,
            wall_offset_ms,
            read,
            read_ticks,
            stale_at,
            stale_after,
            calibration,
        };
        clock.refresh();
        clock
    }

    /// Updates the cached time, which then stays constant until the next call.
    pub fn refresh(&mut self) {
        self.refresh_at(ticks());
    }

    /// Like `refresh`, for a caller that has just read `ticks`.
    pub fn refresh_at(&mut self, ticks: u64) {
        self.stale_at = ticks.saturating_add(self.stale_after);
        let passed = ticks_to_ns(ticks.wrapping_sub(self.read_ticks));
        if passed < READ_EVERY_NS {
            self.wall_us = self.read.wall_us + (passed / 1000) as i64;
            self.mono_ns = self.mono_ns.max(self.read.mono_ns + passed);
        } else {
            self.read_clocks(ticks);
        }
        self.wall = Millis(self.wall_us.div_euclid(1000));
    }

    fn read_clocks(&mut self, ticks: u64) {
        self.read = Frozen::read();
        self.read_ticks = ticks;
        self.wall_us = self.read.wall_us;
        self.mono_ns = self.mono_ns.max(self.read.mono_ns);
        // Preemption between the two clock calls also changes the offset, so a second reading must confirm a change.
        let differs = |read: &Frozen| read.offset_ms().abs_diff(self.wall_offset_ms) > 1;
        if let Some(read) = differs(&self.read).then(Frozen::read).filter(differs) {
            self.wall_offset_ms = read.offset_ms();
        }
        if self.mono_ns >= self.calibration.next_ns {
            self.calibration.refine();
        }
    }

    /// Returns true if the cached time is stale at tick count `ticks`. This happens when the commands of one event loop
    /// iteration take long in total.
    #[inline]
    pub fn is_stale(&self, ticks: u64) -> bool {
        ticks >= self.stale_at
    }

    /// Saves the cached time, so that `thaw` can restore it after a nested event loop iteration.
    pub fn freeze(&self) -> Frozen {
        Frozen { wall_us: self.wall_us, mono_ns: self.mono_ns }
    }

    pub fn thaw(&mut self, frozen: Frozen) {
        (self.wall_us, self.mono_ns) = (frozen.wall_us, frozen.mono_ns);
        self.wall = Millis(self.wall_us.div_euclid(1000));
    }

    /// Sets the cached wall clock back to `time`, until the next refresh.
    pub fn set_back(&mut self, time: Millis) {
        self.wall = self.wall.min(time);
        self.wall_us = self.wall.0 * 1000;
    }

    /// Returns the cached wall clock time.
    #[inline]
    pub fn now(&self) -> Millis {
        self.wall
    }

    /// Returns the wall clock time at a constant distance from `mono_ms`, so that a past monotonic time always converts
    /// to the same wall clock time. `now` and `mono_ms` are rounded separately, and their distance varies by 1 ms.
    pub fn aligned_wall(&self) -> Millis {
        self.mono_ms().plus(self.wall_offset_ms)
    }

    /// Returns the wall clock time without any adjustments made since startup. Use it to measure durations.
    #[inline]
    pub fn steady(&self) -> Millis {
        Millis(self.ahead_ms + (self.mono_ns / 1_000_000) as i64)
    }

    /// Converts a wall clock time to the `steady` clock, so that later clock adjustments do not change the length of a
    /// wait.
    pub fn to_steady(&self, at: Millis) -> Millis {
        self.steady().plus(at.since(self.wall))
    }

    /// Returns the cached wall clock time in Unix microseconds (TIME, SLOWLOG).
    #[inline]
    pub fn now_us(&self) -> i64 {
        self.wall_us
    }

    /// Returns the cached monotonic time in microseconds.
    #[inline]
    pub fn mono_us(&self) -> u64 {
        self.mono_ns / 1000
    }

    /// Describes the clock source for the `monotonic clock: ...` log line at startup.
    pub fn description(&self) -> String {
        if TSC.load(Relaxed) {
            let ticks_per_us = (1000u64 << 32) as f64 / NS_PER_TICK.load(Relaxed) as f64;
            format!("X86 TSC @ {ticks_per_us:.0} ticks/us")
        } else {
            "POSIX clock_gettime".to_string()
        }
    }

    /// Returns the monotonic time in milliseconds.
    pub fn mono_ms(&self) -> Millis {
        Millis((self.mono_us() / 1000) as i64)
    }

    /// Returns the monotonic time in seconds, used for the intervals between fsyncs, rewrites and log messages.
    pub fn mono_secs(&self) -> u64 {
        self.mono_us() / 1_000_000
    }
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new()
    }
}

/// Reads the monotonic clock, bypassing the cache.
pub fn monotonic_ns() -> u64 {
    nanoseconds(libc::CLOCK_BOOTTIME)
}

fn nanoseconds(clock: libc::clockid_t) -> u64 {
    let t = read(clock);
    t.tv_sec as u64 * 1_000_000_000 + t.tv_nsec as u64
}

/// Reads the wall clock in Unix microseconds, bypassing the cache.
pub fn wall_us() -> i64 {
    let t = read(libc::CLOCK_REALTIME);
    t.tv_sec * 1_000_000 + t.tv_nsec / 1000
}

/// Returns a counter for timing short intervals. Only differences are meaningful; convert them with `ticks_to_ns`.
#[inline]
pub fn ticks() -> u64 {
    #[cfg(target_arch = "x86_64")]
    if TSC.load(Relaxed) {
        return tsc();
    }
    awake_ns()
}

/// Reads CLOCK_MONOTONIC, which excludes time in suspend. It serves as the tick counter, which is read for every
/// command. CLOCK_BOOTTIME would need a system call before Linux 5.3.
fn awake_ns() -> u64 {
    nanoseconds(libc::CLOCK_MONOTONIC)
}

/// Converts a difference of two [`ticks`].
#[inline]
pub fn ticks_to_ns(delta: u64) -> u64 {
    ((u128::from(delta) * u128::from(NS_PER_TICK.load(Relaxed))) >> 32) as u64
}

/// Returns the nanoseconds since the tick count `start`. Returns 0 if the counter went backwards, which can happen
/// between CPUs or after a VM migration.
#[inline]
pub fn ns_since(start: u64) -> u64 {
    ticks_to_ns(ticks().saturating_sub(start))
}

/// Converts nanoseconds to ticks, saturating at `u64::MAX`.
pub fn ns_to_ticks(ns: u64) -> u64 {
    let ticks = (u128::from(ns) << 32) / u128::from(NS_PER_TICK.load(Relaxed).max(1));
    u64::try_from(ticks).unwrap_or(u64::MAX)
}

/// The initial TSC and clock readings from which the tick rate is computed, and when to compute it again.
struct Calibration {
    start_ticks: u64,
    start_ns: u64,
    next_ns: u64,
}

impl Calibration {
    fn start() -> Calibration {
        if !tsc_is_steady() || !kernel_trusts_tsc() {
            return Calibration { start_ticks: 0, start_ns: 0, next_ns: u64::MAX };
        }
        let (start_ticks, start_ns) = sample_tsc_and_clock();
        let mut calibration = Calibration { start_ticks, start_ns, next_ns: start_ns + FIRST_SPIN_NS };
        while monotonic_ns() < calibration.next_ns {
            std::hint::spin_loop();
        }
        calibration.refine();
        TSC.store(true, Relaxed);
        calibration
    }

    fn refine(&mut self) {
        let (ticks, ns) = sample_tsc_and_clock();
        let (span_ticks, span_ns) = (ticks.wrapping_sub(self.start_ticks), ns - self.start_ns);
        if span_ticks > 0 {
            let rate = ((u128::from(span_ns) << 32) / u128::from(span_ticks)) as u64;
            let known = NS_PER_TICK.load(Relaxed);
            // The TSC may reset when the machine resumes from suspend, so ignore a tick rate that changed by over 0.1%.
            if !TSC.load(Relaxed) || rate.abs_diff(known) <= known / 1_000 {
                NS_PER_TICK.store(rate, Relaxed);
            }
        }
        self.next_ns = if span_ns >= LONGEST_SPAN_NS { u64::MAX } else { ns + span_ns };
    }
}

/// Reads the TSC and the monotonic clock at nearly the same moment. Uses the fastest of three attempts, in case the
/// thread is preempted between the reads.
fn sample_tsc_and_clock() -> (u64, u64) {
    let mut best = (u64::MAX, 0, 0);
    for _ in 0..3 {
        let before = tsc();
        let ns = monotonic_ns();
        let gap = tsc().wrapping_sub(before);
        if gap < best.0 {
            best = (gap, before.wrapping_add(gap / 2), ns);
        }
    }
    (best.1, best.2)
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn tsc() -> u64 {
    // SAFETY: RDTSC exists on every x86_64 processor; it touches no memory.
    unsafe { core::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn tsc() -> u64 {
    awake_ns()
}

/// Returns true if the TSC runs at a constant rate in all power states (CPUID 0x80000007, EDX bit 8).
#[cfg(target_arch = "x86_64")]
#[allow(unused_unsafe)]
fn tsc_is_steady() -> bool {
    const LEAF: u32 = 0x8000_0007;
    // SAFETY: CPUID exists on every x86_64 processor, and leaf 0x80000000 reports the highest supported extended leaf.
    unsafe {
        core::arch::x86_64::__cpuid(0x8000_0000).eax >= LEAF && core::arch::x86_64::__cpuid(LEAF).edx & (1 << 8) != 0
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn tsc_is_steady() -> bool {
    false
}

/// Returns true if Linux offers the TSC as a clock source. It withdraws the TSC if the counters of two CPUs differ, which
/// CPUID does not show.
fn kernel_trusts_tsc() -> bool {
    std::fs::read_to_string("/sys/devices/system/clocksource/clocksource0/available_clocksource")
        .is_ok_and(|sources| sources.split_whitespace().any(|source| matches!(source, "tsc" | "tsc-early")))
}

fn read(clock: libc::clockid_t) -> libc::timespec {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `t` is valid for writing; both clocks used here always exist, so the call cannot fail.
    unsafe { libc::clock_gettime(clock, &mut t) };
    t
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_time_is_constant_until_refresh() {
        let mut clock = Clock::new();
        let (wall, mono) = (clock.now(), clock.mono_us());
        std::thread::sleep(std::time::Duration::from_millis(3));
        assert_eq!((clock.now(), clock.mono_us()), (wall, mono));
        clock.refresh();
        assert!(clock.now().since(wall) >= 2);
        assert!(clock.mono_us() - mono >= 3000);
    }

    #[test]
    fn wall_clock_matches_system_time() {
        let system_ms = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let before = system_ms();
        let clock = Clock::new();
        let after = system_ms();
        assert!((before - 2..=after + 2).contains(&clock.now().0));
        // The thread may be preempted between its readings of the two clocks.
        assert!(clock.steady().since(clock.now()).abs() <= after - before + 2);
    }

    #[test]
    fn ticks_agree_with_monotonic_clock() {
        let mut clock = Clock::new();
        // The clock is read before and after each tick count, so the bounds hold wherever the thread is preempted.
        let sample = || (monotonic_ns(), ticks(), monotonic_ns());
        let start = sample();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let end = sample();
        let (by_ticks, least, most) = (ticks_to_ns(end.1 - start.1), end.0 - start.2, end.2 - start.0);
        let expected = least - least / 20..most + most / 20;
        assert!(expected.contains(&by_ticks), "{by_ticks} by ticks, {least} to {most} by clock");
        clock.refresh();
        let t = ticks();
        std::thread::sleep(std::time::Duration::from_millis(5));
        assert!(ticks_to_ns(ticks() - t) >= 4_900_000);
        assert!(ticks_to_ns(ns_to_ticks(1_000_000_000)).abs_diff(1_000_000_000) < 10);
        assert_eq!(ns_to_ticks(0), 0);
    }

    #[test]
    fn calibration_is_cheap() {
        let cpu_ns = || nanoseconds(libc::CLOCK_THREAD_CPUTIME_ID);
        let start = cpu_ns();
        let text = Clock::new().description();
        // Calibration spins for one millisecond.
        assert!(cpu_ns() - start < 100_000_000);
        assert!(text.starts_with("X86 TSC @ ") || text == "POSIX clock_gettime", "{text}");
    }
}
