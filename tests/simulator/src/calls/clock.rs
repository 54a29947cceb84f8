//! Clocks, sleeps and timers.

use super::call::{Call, OnSignal, Outcome, Stop, from_timespec, to_timespec};
use super::descriptor;
use crate::model::Time;
use crate::model::descriptors::Kind;
use crate::model::machine::{Clock, MachineId};
use crate::model::world::World;

/// Reading a clock takes this long, so that a loop that waits for a clock ends.
const READING_TIME: Time = 200;

/// The clocks of CPU time count as monotonic clocks.
pub fn clock_of(id: libc::clockid_t) -> Clock {
    match id {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Clock::Wall,
        _ => Clock::Monotonic,
    }
}

pub fn read(world: &mut World, machine: MachineId, clock: Clock) -> Time {
    world.now += READING_TIME;
    world.machines[machine].read_clock(clock, world.now)
}

/// Returns when a timeout ends. It is a duration, unless the clock is given on which it is an absolute time.
pub fn deadline(world: &World, call: &Call, timeout: Time, absolute_on: Option<Clock>) -> Time {
    match absolute_on {
        Some(clock) => world.machines[call.machine].time_of(clock, timeout, world.now),
        None => call.started.saturating_add(timeout),
    }
}

pub fn get_time(world: &mut World, call: &Call) -> Outcome {
    call.write(1, to_timespec(read(world, call.machine, clock_of(call.int(0)))))
}

pub fn sleep(world: &mut World, call: &Call) -> Outcome {
    let has_clock = call.number == libc::SYS_clock_nanosleep;
    let index = if has_clock { 2 } else { 0 };
    let is_absolute = has_clock && call.int(1) & libc::TIMER_ABSTIME != 0;
    let timeout = from_timespec(call.read(index)?);
    let until = deadline(world, call, timeout, is_absolute.then(|| clock_of(call.int(0))));
    if call.has_waited && world.now >= until {
        return Ok(0);
    }
    // Signals are handled after the sleep. So the remaining time need not be reported.
    Err(Stop::Wait { subjects: Vec::new(), until, on_signal: OnSignal::KeepWaiting })
}

pub fn create_timer(world: &mut World, call: &Call) -> Outcome {
    descriptor::create(world, call, Kind::Timer { clock: clock_of(call.int(0)), expires_at: None }, call.int(1))
}

pub fn set_timer(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let setting: libc::itimerspec = call.read(2)?;
    if from_timespec(setting.it_interval) != 0 || !call.is_null(3) {
        return Err(Stop::Unknown);
    }
    let Kind::Timer { clock, expires_at: old } = world.description(id).kind else { return Err(libc::EINVAL.into()) };
    let timeout = from_timespec(setting.it_value);
    let absolute_on = (call.int(1) & libc::TFD_TIMER_ABSTIME != 0).then_some(clock);
    let expires_at = (timeout != 0).then(|| deadline(world, call, timeout, absolute_on));
    world.description(id).kind = Kind::Timer { clock, expires_at };
    if let Some(time) = old {
        world.timers.remove(&(time, id));
    }
    world.timers.extend(expires_at.map(|time| (time, id)));
    Ok(0)
}

/// Accepts only the cancellation of the timer.
pub fn set_interval_timer(call: &Call) -> Outcome {
    let timeout = call.read::<libc::itimerval>(1)?.it_value;
    Err(if timeout.tv_sec == 0 && timeout.tv_usec == 0 { Stop::Real } else { Stop::Unknown })
}
