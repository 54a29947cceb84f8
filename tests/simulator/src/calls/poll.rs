//! `poll` and epoll.

use super::call::{Call, OnSignal, Outcome, Stop};
use super::descriptor;
use crate::model::descriptors::{ALWAYS_REPORTED, Epoll, Interest, Kind, READABLE, WRITABLE};
use crate::model::scheduler::Subject;
use crate::model::world::World;
use crate::model::{MICROSECOND, MILLISECOND, NEVER, Time};

/// Even a timeout of zero takes this long, so that a busy loop lets time pass at an affordable cost.
const SHORTEST_WAIT: Time = 50 * MICROSECOND;

/// Waits for the subjects, or returns 0 if the timeout has passed. A negative timeout never passes.
pub fn no_events(world: &World, call: &Call, subjects: Vec<Subject>, timeout_ms: i32) -> Outcome {
    let until = Time::try_from(timeout_ms).map_or(NEVER, |ms| call.started + (ms * MILLISECOND).max(SHORTEST_WAIT));
    if world.now >= until { Ok(0) } else { Err(Stop::Wait { subjects, until, on_signal: OnSignal::Fail }) }
}

pub fn poll(world: &mut World, call: &Call) -> Outcome {
    let mut subjects = Vec::new();
    let mut ready = 0;
    for polled in call.array::<libc::pollfd>(0, call.arguments[1])? {
        // The events of `poll` have the same values as those of epoll.
        let events = match world.scheduler.process(call.pid).descriptors.get(&polled.fd) {
            Some(&id) => {
                subjects.push(Subject::Description(id));
                world.readiness(id)
            }
            None if polled.fd < 0 => 0,
            None => READABLE | WRITABLE,
        };
        polled.revents = (events & (polled.events as u32 | ALWAYS_REPORTED)) as i16;
        ready += i64::from(polled.revents != 0);
    }
    if ready > 0 { Ok(ready) } else { no_events(world, call, subjects, call.int(2)) }
}

pub fn epoll_create(world: &mut World, call: &Call) -> Outcome {
    let flags = if call.number == libc::SYS_epoll_create1 { call.int(0) } else { 0 };
    descriptor::create(world, call, Kind::Epoll(Epoll::default()), flags)
}

pub fn epoll_control(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let watched = descriptor::lookup(world, call, 2).map_err(|_| libc::EBADF)?;
    let number = call.int(2);
    let epoll = world.epoll(id).ok_or(libc::EINVAL)?;
    let is_watched = epoll.interests.get(&number).is_some_and(|interest| interest.description == watched);
    match call.int(1) {
        libc::EPOLL_CTL_ADD if is_watched => return Err(libc::EEXIST.into()),
        libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL if !is_watched => return Err(libc::ENOENT.into()),
        libc::EPOLL_CTL_DEL => {
            epoll.interests.remove(&number);
            world.description(watched).watchers.retain(|watcher| *watcher != (id, number));
            return Ok(0);
        }
        _ => {}
    }
    let libc::epoll_event { events, u64: data } = call.read(3)?;
    if events & libc::EPOLLONESHOT as u32 != 0 {
        return Err(Stop::Unknown);
    }
    epoll.interests.insert(number, Interest { description: watched, events, data });
    if !epoll.candidates.contains(&number) {
        epoll.candidates.push(number);
    }
    if !is_watched {
        world.description(watched).watchers.push((id, number));
    }
    world.scheduler.wake(Subject::Description(id));
    Ok(0)
}

pub fn epoll_wait(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let ready = world.take_ready(id, call.int(2) as usize);
    if ready.is_empty() {
        return no_events(world, call, vec![Subject::Description(id)], call.int(3));
    }
    for (slot, &(events, data)) in call.array(1, ready.len())?.iter_mut().zip(&ready) {
        *slot = libc::epoll_event { events, u64: data };
    }
    Ok(ready.len() as i64)
}
