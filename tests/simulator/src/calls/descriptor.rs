//! Creates, duplicates and closes descriptors.
//!
//! Each simulated descriptor is backed by a real one. So the kernel chooses the numbers and keeps `FD_CLOEXEC`.

use std::collections::VecDeque;

use super::call::{Call, Outcome, Stop};
use crate::kernel;
use crate::model::DescriptionId;
use crate::model::descriptors::{Description, Kind, PIPE_CAPACITY};
use crate::model::world::World;

const CHANGEABLE_FLAGS: i32 = libc::O_APPEND | libc::O_NONBLOCK;

/// Returns the description of the descriptor in an argument. If it is not simulated, the kernel executes the call.
pub fn lookup(world: &mut World, call: &Call, index: usize) -> Outcome<DescriptionId> {
    world.scheduler.process(call.pid).descriptors.get(&call.int(index)).copied().ok_or(Stop::Real)
}

pub fn require_real(world: &mut World, call: &Call, index: usize) -> Outcome {
    lookup(world, call, index).and(Err(Stop::Unknown))
}

/// Returns a descriptor for a new description. The flags are those of `open`, which all other calls share.
pub fn create(world: &mut World, call: &Call, kind: Kind, flags: i32) -> Outcome {
    let id = world.network.new_id();
    install(world, call, id, kind, flags)
}

pub fn install(world: &mut World, call: &Call, id: DescriptionId, kind: Kind, flags: i32) -> Outcome {
    let descriptor = kernel::reserve_descriptor(flags & libc::O_CLOEXEC != 0).map_err(|_| Stop::Unknown)?;
    world.descriptions.insert(id, Description::new(kind, flags & (libc::O_ACCMODE | CHANGEABLE_FLAGS)));
    world.add_descriptor(call.pid, descriptor, id);
    Ok(descriptor.into())
}

pub fn close(world: &mut World, call: &Call) -> Outcome {
    super::file::await_release(world, call)?;
    let result = call.execute()?;
    world.remove_descriptor(call.pid, call.int(0));
    Ok(result)
}

pub fn close_range(world: &mut World, call: &Call) -> Outcome {
    let result = call.execute()?;
    super::process::drop_closed_descriptors(world, call.pid);
    Ok(result)
}

pub fn duplicate(world: &mut World, call: &Call) -> Outcome {
    let copy = call.execute()?;
    match lookup(world, call, 0) {
        Ok(id) => world.add_descriptor(call.pid, copy as i32, id),
        Err(_) => world.remove_descriptor(call.pid, copy as i32),
    }
    Ok(copy)
}

pub fn control(world: &mut World, call: &Call) -> Outcome {
    match call.int(1) {
        libc::F_GETFD | libc::F_SETFD => Err(Stop::Real),
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => duplicate(world, call),
        libc::F_GETFL => lookup(world, call, 0).map(|id| world.description(id).flags.into()),
        libc::F_SETFL => set_flags(world, call, CHANGEABLE_FLAGS, call.int(2)),
        // Linux gives this answer to a user who has reached the limit for pipes.
        libc::F_SETPIPE_SZ => Err(libc::EPERM.into()),
        libc::F_GETPIPE_SZ => Ok(PIPE_CAPACITY as i64),
        _ => Err(Stop::Unknown),
    }
}

pub fn device_control(world: &mut World, call: &Call) -> Outcome {
    match call.arguments[1] as libc::Ioctl {
        libc::FIOCLEX | libc::FIONCLEX => Err(Stop::Real),
        libc::FIONBIO => set_flags(world, call, libc::O_NONBLOCK, if call.read::<i32>(2)? == 0 { 0 } else { -1 }),
        libc::TCGETS | libc::TCGETS2 | libc::TIOCGWINSZ => Err(libc::ENOTTY.into()),
        _ => Err(Stop::Unknown),
    }
}

fn set_flags(world: &mut World, call: &Call, changed: i32, values: i32) -> Outcome {
    let id = lookup(world, call, 0)?;
    let description = world.description(id);
    description.flags = description.flags & !changed | values & changed;
    Ok(0)
}

pub fn pipe(world: &mut World, call: &Call) -> Outcome {
    let reader = world.network.new_id();
    let writer = world.network.new_id();
    let reading = install(world, call, reader, Kind::PipeReader { writer, bytes: VecDeque::new() }, call.int(1))?;
    let writing = install(world, call, writer, Kind::PipeWriter { reader }, call.int(1) | libc::O_WRONLY)?;
    call.write(0, [reading as i32, writing as i32])
}

pub fn event_counter(world: &mut World, call: &Call) -> Outcome {
    if call.int(1) & libc::EFD_SEMAPHORE != 0 {
        return Err(Stop::Unknown);
    }
    create(world, call, Kind::EventCounter(call.int(0) as u64), call.int(1) | libc::O_RDWR)
}
