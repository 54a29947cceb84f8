//! Records each stall of the event loop with its cause, for `INFO stalls`.
//!
//! A stall is an iteration, or a delay in waking up, of at least `THRESHOLD_US`. During an iteration, the subsystems
//! report the work that they time anyway (`Stalls::charge`), and `exec` reports slow calls. `cause` weighs these reports
//! against the kernel's scheduler statistics.
//!
//! Invariants: no setting affects the record. An ordinary command does no work here. An ordinary iteration reads no
//! clock, and the scheduler statistics are read about once per `THRESHOLD_US` at most.
//!
//! Counterpart in C Redis: none. Its latency monitor is off by default, and knows neither clients nor the scheduler.

mod cause;
mod log;

use redstart_os::sys::clock::{ns_to_ticks, ticks_to_ns, wall_us};
use redstart_os::sys::scheduler::{ThreadStats, ThreadTimes};
use redstart_script::cache::{digest, format_digest};
use redstart_store::command::spec::{ADMIN, extract_keys};
use redstart_store::metrics::stall::{Cause, SlowCall, Stall, THRESHOLD_US};

use self::cause::{CpuUse, LongestCall, Measurements};
use self::log::StallLog;
use super::CompletedCall;
use super::info::InfoWriter;
use super::slowlog::truncate_arg;
use crate::Server;
use crate::exec::checks::SlowPathFlags;

/// A shorter call cannot account for half of a stall.
pub(super) const CALL_MIN_US: u64 = THRESHOLD_US / 2;
/// The number of bytes that are kept of a key, a function's name or a client's name.
const NAME_LEN_MAX: usize = 64;

type TimedTotals = [u64; Cause::TIMED.len()];

#[derive(Default)]
pub struct Stalls {
    pub log: StallLog,
    /// The microseconds spent on each of `Cause::TIMED` since the start.
    timed_us: TimedTotals,
    /// The tick count from which the end of an iteration or of a sleep is examined.
    due: u64,
    /// The start of the current iteration in ticks, and the totals at that time.
    began: u64,
    timed_us_before: TimedTotals,
    commands_before: u64,
    /// True if a load has ended in the current iteration.
    has_loaded: bool,
    longest_call: Option<(LongestCall, Box<SlowCall>)>,
    scheduler: ThreadStats,
    /// The last reading of the scheduler statistics, and its tick count.
    times: Option<ThreadTimes>,
    times_at: u64,
}

fn us_between(from_ticks: u64, to_ticks: u64) -> u64 {
    ticks_to_ns(to_ticks.saturating_sub(from_ticks)) / 1000
}

impl Stalls {
    /// Starts the record on the event loop's thread. `now` is in ticks.
    pub fn start(&mut self, now: u64) {
        self.scheduler = ThreadStats::of_this_thread();
        (self.began, self.timed_us_before, self.longest_call) = (now, self.timed_us, None);
        self.read_scheduler(now, now);
    }

    /// Reports work that clients have waited for. `cause` is one of `Cause::TIMED`.
    #[inline]
    pub fn charge(&mut self, cause: Cause, us: u64) {
        self.timed_us[cause as usize] += us;
    }

    /// Like `charge`, for work that may have delayed replies from another thread, while the event loop was idle.
    pub fn charge_background(&mut self, cause: Cause, us: u64) {
        self.charge(cause, us);
        if us >= THRESHOLD_US {
            self.due = 0;
        }
    }

    /// Reports the end of a load, so that its last part is not taken for a stall with an unknown cause.
    pub fn note_end_of_load(&mut self) {
        self.has_loaded = true;
    }

    /// Returns the use of the CPU from the tick count `from` until `now`.
    fn read_scheduler(&mut self, from: u64, now: u64) -> Option<CpuUse> {
        let before = std::mem::replace(&mut self.times, self.scheduler.read());
        let earlier_us = us_between(std::mem::replace(&mut self.times_at, now), from);
        self.due = now.saturating_add(ns_to_ticks(THRESHOLD_US * 1000));
        let (before, times) = (before?, self.times?);
        let waited_us = times.waited_us.saturating_sub(before.waited_us);
        Some(CpuUse {
            ran_at_most_us: times.ran_us.saturating_sub(before.ran_us),
            waited_at_least_us: waited_us.saturating_sub(earlier_us),
            waited_at_most_us: waited_us,
        })
    }

    /// Records a stall if the thread waited for a CPU after it was woken, or slept beyond `timeout_us`.
    #[cold]
    fn examine_sleep(&mut self, from: u64, now: u64, timeout_us: u64) {
        let cpu = self.read_scheduler(from, now);
        let waited_us = cpu.map_or(0, |cpu| cpu.waited_at_least_us);
        let late_us = us_between(from, now).saturating_sub(timeout_us);
        self.record(&Measurements { us: waited_us.max(late_us), cpu, ..Measurements::default() }, None);
    }

    fn record(&mut self, measured: &Measurements, call: Option<Box<SlowCall>>) {
        if measured.us < THRESHOLD_US {
            return;
        }
        let cause = measured.cause();
        self.log.push(Stall {
            cause,
            unix_ms: wall_us() / 1000,
            us: measured.us,
            cpu_wait_us: measured.cpu.map_or(0, |cpu| cpu.waited_at_least_us.min(measured.us)),
            commands: measured.commands,
            call: call.filter(|_| matches!(cause, Cause::Command | Cause::Script)),
        });
    }

    /// Writes the fields of `INFO stalls`. Keys and clients are included only if `shows_clients` is true.
    pub fn write_info(&self, shows_clients: bool, out: &mut InfoWriter) {
        out.line("stall_threshold_usec", THRESHOLD_US);
        for (cause, us) in Cause::TIMED.into_iter().zip(self.timed_us) {
            out.line(format_args!("total_{}_usec", cause.name()), us);
        }
        if let Some(times) = self.scheduler.read() {
            out.line("total_cpu_wait_usec", times.waited_us);
        }
        for (id, stall) in self.log.entries() {
            let stall = if shows_clients { stall.clone() } else { stall.redacted() };
            out.line(format_args!("stall{id}"), format_args!("{stall}"));
        }
    }
}

impl Server {
    /// Ends an iteration at the tick count `now`. The iterations within a busy script count as part of the outer one.
    #[inline]
    pub(crate) fn end_timed_iteration(&mut self, now: u64) {
        if now >= self.diagnostics.stalls.due && !self.exec.has_flag(SlowPathFlags::BUSY) {
            self.examine_iteration(now);
        }
    }

    /// Begins an iteration at the tick count `now`, after a sleep of up to `timeout_us` since `slept_at`.
    #[inline]
    pub(crate) fn begin_timed_iteration(&mut self, slept_at: u64, now: u64, timeout_us: u64) {
        if self.exec.has_flag(SlowPathFlags::BUSY) {
            return;
        }
        let stalls = &mut self.diagnostics.stalls;
        if now >= stalls.due {
            stalls.examine_sleep(slept_at, now, timeout_us);
        }
        (stalls.began, stalls.timed_us_before, stalls.has_loaded) = (now, stalls.timed_us, false);
        stalls.commands_before = self.stats.commands_processed;
    }

    #[cold]
    fn examine_iteration(&mut self, now: u64) {
        let stalls = &mut self.diagnostics.stalls;
        let cpu = stalls.read_scheduler(stalls.began, now);
        let (call, details) = stalls.longest_call.take().unzip();
        let timed_us: TimedTotals = std::array::from_fn(|at| stalls.timed_us[at] - stalls.timed_us_before[at]);
        // Work of the AOF writer thread can take longer than the iteration that collects its result.
        let us = timed_us.into_iter().fold(us_between(stalls.began, now), u64::max);
        // The load at startup has iterations before `Stalls::start`.
        if us < THRESHOLD_US || stalls.began == 0 {
            return;
        }
        let measured = Measurements {
            us,
            timed_us,
            call,
            commands: self.stats.commands_processed.saturating_sub(stalls.commands_before),
            serving_us: us_between(stalls.began, self.exec.last_ticks()),
            cpu,
            is_loading: stalls.has_loaded
                || self.exec.has_flag(SlowPathFlags::LOADING)
                || self.exec.has_flag(SlowPathFlags::ASYNC_LOADING),
        };
        stalls.record(&measured, details);
    }

    /// Remembers a call that took `us`, if it is the longest of this iteration.
    pub(super) fn note_slow_call(&mut self, call: &CompletedCall<'_>, us: u64) {
        let spec = self.registry.entry(call.command_id).spec;
        // A transaction ends after its commands. A command that took most of its time says more than EXEC does.
        let to_beat = |longest: &LongestCall| if spec.name == "exec" { 2 * longest.us } else { longest.us };
        let longest = self.diagnostics.stalls.longest_call.as_ref();
        if us < CALL_MIN_US || longest.is_some_and(|(longest, _)| us < to_beat(longest)) {
            return;
        }
        // Administrative commands, such as SAVE, CONFIG and DEBUG, use files or sleep. A flush can do so too.
        let may_wait = spec.flags.has(ADMIN) || matches!(spec.name, "migrate" | "flushall" | "flushdb");
        let longest = LongestCall { cause: Cause::of_command(spec.name), us, may_wait };
        let shortened = |bytes: &[u8]| truncate_arg(bytes, NAME_LEN_MAX);
        let argument = |at: usize| call.args.iter().nth(at).unwrap_or_default();
        let mut details = SlowCall { command: spec.name.to_owned(), ..SlowCall::default() };
        details.key = extract_keys(spec, call.args).first().map_or(Vec::new(), |(at, _)| shortened(argument(*at)));
        details.script = match spec.name {
            "eval" | "eval_ro" => format_digest(&digest(argument(1))).into_bytes(),
            _ if longest.cause == Cause::Script => shortened(argument(1)),
            _ => Vec::new(),
        };
        if let Some(client) = self.clients.find_any(call.caller.client) {
            details.client_name = shortened(client.name());
            details.address = self.peer_name(call.caller.client.index).into_bytes();
        }
        let stalls = &mut self.diagnostics.stalls;
        // The end of this iteration must be examined, so that the call is not blamed for a later one.
        (stalls.longest_call, stalls.due) = (Some((longest, Box::new(details))), 0);
    }
}
