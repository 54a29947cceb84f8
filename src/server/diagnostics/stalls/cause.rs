//! Decides the cause of a stall from what was measured during it.
//!
//! Invariants: a cause is named only if it accounts for at least half of the stall.

use redstart_store::metrics::stall::{Cause, THRESHOLD_US};

/// Commands that take no longer than this on average, with their network I/O, are not slow themselves.
const ORDINARY_COMMAND_US: u64 = 100;

/// The use of the CPU during a stall. The kernel's counters were last read some time before the stall, so only bounds
/// are known.
#[derive(Clone, Copy, Debug)]
pub struct CpuUse {
    pub ran_at_most_us: u64,
    pub waited_at_least_us: u64,
    pub waited_at_most_us: u64,
}

/// The longest call of an iteration.
#[derive(Clone, Copy, Debug)]
pub struct LongestCall {
    pub cause: Cause,
    pub us: u64,
    /// True if the command waits by design, for example for a disk or for another server.
    pub may_wait: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Measurements {
    /// The duration of the stall.
    pub us: u64,
    /// The time for each of `Cause::TIMED`.
    pub timed_us: [u64; Cause::TIMED.len()],
    pub call: Option<LongestCall>,
    pub commands: u64,
    /// The time from the start of the iteration to the end of its last command.
    pub serving_us: u64,
    pub cpu: Option<CpuUse>,
    pub is_loading: bool,
}

impl Measurements {
    pub fn cause(&self) -> Cause {
        let explains = |us: u64| us >= self.us / 2;
        let starved = self.cpu.filter(|cpu| explains(cpu.waited_at_least_us));
        // A wait for the CPU prolongs whatever runs. That work is the cause only if it is a stall without the wait.
        if starved.is_some_and(|cpu| self.us.saturating_sub(cpu.waited_at_most_us) < THRESHOLD_US) {
            return Cause::Cpu;
        }
        // Timed work comes before the call, because it can be part of one, as a fork is of BGSAVE.
        let timed = Cause::TIMED.into_iter().zip(self.timed_us).max_by_key(|(_, us)| *us);
        if let Some((cause, _)) = timed.filter(|(_, us)| explains(*us)) {
            return cause;
        }
        // A stopped process, or one that waits for swapped memory, makes even GET look slow.
        let has_run = |divisor: u64| self.cpu.is_none_or(|cpu| cpu.ran_at_most_us >= self.us / divisor);
        let is_queue = self.commands > 1
            && (explains(self.serving_us) || explains(self.commands.saturating_mul(ORDINARY_COMMAND_US)));
        // The CPU time can include up to one threshold from before the stall.
        let has_worked = has_run(4) || starved.is_some_and(|cpu| cpu.ran_at_most_us >= 2 * THRESHOLD_US);
        match self.call {
            Some(call) if explains(call.us) && (call.may_wait || has_worked) => call.cause,
            _ if starved.is_some() => Cause::Cpu,
            _ if self.is_loading => Cause::Loading,
            _ if is_queue && has_run(3) => Cause::Queue,
            _ => Cause::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a stall of 100 ms in which the thread ran and waited for so many milliseconds.
    fn stall(ran: u64, waited: u64) -> Measurements {
        let (ran_at_most_us, waited_us) = (ran * 1000, waited * 1000);
        let cpu = Some(CpuUse { ran_at_most_us, waited_at_least_us: waited_us, waited_at_most_us: waited_us });
        Measurements { us: 100_000, cpu, ..Measurements::default() }
    }

    #[test]
    fn stall_is_blamed_on_a_command_only_if_that_was_slow_itself() {
        let call = |may_wait| Some(LongestCall { cause: Cause::Command, us: 99_000, may_wait });
        for (ran, waited, may_wait, expected) in [
            (99, 0, false, Cause::Command),
            (30, 70, false, Cause::Command),
            (2, 98, false, Cause::Cpu),
            (21, 79, false, Cause::Command),
            (10, 80, false, Cause::Cpu),
            (10, 0, false, Cause::Unknown),
            (0, 0, true, Cause::Command),
            (99, 0, true, Cause::Command),
        ] {
            assert_eq!(Measurements { call: call(may_wait), ..stall(ran, waited) }.cause(), expected, "{ran} {waited}");
        }
        let timed_us = [90_000, 0, 0, 0, 0, 0];
        assert_eq!(Measurements { call: call(false), timed_us, ..stall(99, 0) }.cause(), Cause::Fork);
    }

    #[test]
    fn stall_without_a_dominant_part_is_unknown() {
        assert_eq!(Measurements { timed_us: [0, 30_000, 0, 30_000, 0, 0], ..stall(70, 0) }.cause(), Cause::Unknown);
        assert_eq!(Measurements { commands: 5000, ..stall(99, 0) }.cause(), Cause::Queue);
        assert_eq!(Measurements { commands: 5000, ..stall(5, 0) }.cause(), Cause::Unknown);
        assert_eq!(Measurements { commands: 3, ..stall(99, 0) }.cause(), Cause::Unknown);
    }
}
