//! Futexes, child processes, and what a process can find out about its host.

use super::call::{Call, OnSignal, Outcome, Plain, Stop, wait};
use super::clock;
use crate::kernel;
use crate::model::machine::Clock;
use crate::model::scheduler::Subject;
use crate::model::world::World;
use crate::model::{NEVER, Pid};

pub const MEMORY_BYTES: u64 = 8 << 30;
const PROCESSOR_MASK: u64 = 0b1111;

pub fn futex(world: &mut World, call: &Call) -> Outcome {
    let subject = Subject::Futex(call.pid, call.arguments[0]);
    let clock = if call.int(1) & libc::FUTEX_CLOCK_REALTIME != 0 { Clock::Wall } else { Clock::Monotonic };
    let absolute_on = match call.int(1) & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAIT => None,
        libc::FUTEX_WAIT_BITSET => Some(clock),
        libc::FUTEX_WAKE => return Ok(world.scheduler.wake_some(subject, call.int(2) as usize) as i64),
        _ => return Err(Stop::Unknown),
    };
    if call.has_waited {
        return if call.was_woken { Ok(0) } else { Err(libc::ETIMEDOUT.into()) };
    }
    if call.read::<i32>(0)? != call.int(2) {
        return Err(libc::EAGAIN.into());
    }
    let until = call.time(3).map_or(NEVER, |timeout| clock::deadline(world, call, timeout, absolute_on));
    wait(subject, until, OnSignal::Fail)
}

/// Asks the kernel without blocking. It knows of each exit before another thread runs.
pub fn wait_for_child(call: &Call) -> Outcome {
    /// The position of `si_pid` in a `siginfo_t`, counted in `int`s.
    const PID_FIELD: usize = 4;
    let is_waitid = call.number == libc::SYS_waitid;
    let index = if is_waitid { 3 } else { 2 };
    let options = call.int(index);
    let result = call.with_argument(index, options | libc::WNOHANG).execute()?;
    let has_exited = if is_waitid { call.array::<i32>(2, PID_FIELD + 1)?[PID_FIELD] != 0 } else { result != 0 };
    if !has_exited && options & libc::WNOHANG == 0 {
        return wait(Subject::ProcessExit, NEVER, OnSignal::Restart);
    }
    if !is_waitid && !call.is_null(3) {
        call.write(3, libc::rusage::zeroed())?;
    }
    Ok(result)
}

pub fn control(world: &mut World, call: &Call) -> Outcome {
    if call.int(0) != libc::PR_SET_PDEATHSIG {
        return Err(Stop::Real);
    }
    world.scheduler.process(call.pid).parent_death_signal = Some(call.int(1)).filter(|&signal| signal != 0);
    Ok(0)
}

/// Gives answers that depend neither on the real machine nor on its load.
pub fn describe_host(world: &mut World, call: &Call) -> Outcome {
    match call.number {
        libc::SYS_getrandom => {
            world.random.fill(call.buffer(0)?);
            Ok(call.arguments[1] as i64)
        }
        libc::SYS_getrusage => call.write(1, libc::rusage::zeroed()),
        libc::SYS_sysinfo => call
            .write(0, libc::sysinfo { totalram: MEMORY_BYTES, freeram: MEMORY_BYTES, mem_unit: 1, ..Plain::zeroed() }),
        _ => call.write(2, PROCESSOR_MASK).and(Ok(size_of_val(&PROCESSOR_MASK) as i64)),
    }
}

/// Removes the simulated descriptors whose real ones `close_range` or `execve` has closed.
pub fn drop_closed_descriptors(world: &mut World, pid: Pid) {
    for descriptor in world.scheduler.process(pid).descriptors.clone().into_keys() {
        if !kernel::is_open(descriptor) {
            world.remove_descriptor(pid, descriptor);
        }
    }
}
