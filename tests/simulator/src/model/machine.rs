//! A machine's power and clocks.

use super::{SECOND, Time};

pub type MachineId = usize;

/// The machine of the test itself.
pub const TEST_MACHINE: MachineId = 0;
pub const MACHINES: usize = 128;

/// The wall clock time at which every simulation starts, in January 2027.
pub const WALL_CLOCK_START: Time = 1_800_000_000 * SECOND;
/// The monotonic clock's time when a machine has booted.
const UPTIME_AFTER_BOOT: Time = 30 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    Wall,
    Monotonic,
}

#[derive(Clone, Default)]
pub struct Machine {
    pub is_off: bool,
    pub boots: u64,
    pub booted_at: Time,
    /// The nanoseconds by which the wall clock is ahead.
    pub clock_offset: i64,
    /// No thread of the machine runs before this time.
    pub held_until: Time,
}

impl Machine {
    pub fn read_clock(&self, clock: Clock, now: Time) -> Time {
        match clock {
            Clock::Wall => (WALL_CLOCK_START + now).saturating_add_signed(self.clock_offset),
            Clock::Monotonic => UPTIME_AFTER_BOOT + now - self.booted_at,
        }
    }

    /// Returns the simulation's time at which the clock shows `reading`, or `now` if that has passed.
    pub fn time_of(&self, clock: Clock, reading: Time, now: Time) -> Time {
        now.saturating_add(reading.saturating_sub(self.read_clock(clock, now)))
    }
}
