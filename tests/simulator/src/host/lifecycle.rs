//! Starts and ends threads and processes. They are real, and the world only records them.

use std::ffi::c_void;
use std::sync::atomic::Ordering::Relaxed;

use super::intercept;
use super::turn::{self, Exiting, Turn, with_thread, with_world};
use crate::calls::call::{Call, Outcome, Stop};
use crate::kernel;
use crate::model::Pid;
use crate::model::scheduler::Subject;

/// Treats `vfork` as `fork`, because a child that shares the stack would overwrite this handler's frame.
pub fn fork(call: &Call) -> Outcome {
    let mut call = call.clone();
    match call.number {
        libc::SYS_clone if call.int(0) & libc::CLONE_VM != 0 => return Err(Stop::Unknown),
        libc::SYS_vfork => call.number = libc::SYS_fork,
        _ => {}
    }
    let turn = Turn::new();
    let child = call.execute()?;
    if child == 0 {
        turn.take();
        intercept::start_in_thread(turn);
    } else {
        with_world(|world| world.fork(call.pid, child as Pid, turn.id()));
    }
    Ok(child)
}

/// The new program keeps the turn, and `start` runs in it.
pub fn execute(call: &Call, blocked_signals: u64) -> Outcome {
    if with_world(|world| world.scheduler.threads_of(call.pid).count()) > 1 || call.pid == 1 {
        return Err(Stop::Unknown);
    }
    // The dynamic linker reads the counter before this library can handle that.
    kernel::trap_timestamp_counter(false);
    kernel::block_signals(blocked_signals);
    let failure = call.execute();
    kernel::block_signals(u64::MAX);
    kernel::trap_timestamp_counter(true);
    failure
}

pub fn exit_thread(call: &Call) -> Outcome {
    let own = turn::current().id();
    with_world(|world| {
        world.scheduler.threads.retain(|thread| thread.id != own);
        // The kernel wakes the caller of `pthread_join` through a futex. The others can handle a spurious wakeup.
        for thread in world.scheduler.threads_of(call.pid) {
            if matches!(thread.waits_for[..], [Subject::Futex(..)]) {
                thread.wake();
            }
        }
    });
    turn::leave(Exiting::Thread { pid: call.pid, tid: kernel::thread_id() });
    call.execute()
}

pub fn exit_process(call: &Call) -> Outcome {
    leave_with_process(call.pid);
    call.execute()
}

/// Removes the calling process from the world, and passes on the turn. The simulation ends with the first process.
pub fn leave_with_process(pid: Pid) {
    if pid != 1 {
        with_world(|world| world.remove_process(pid));
        turn::leave(Exiting::Process(pid));
    }
}

type ThreadFunction = extern "C" fn(*mut c_void) -> *mut c_void;
type CreateThread =
    extern "C" fn(*mut libc::pthread_t, *const libc::pthread_attr_t, ThreadFunction, *mut c_void) -> i32;

struct NewThread {
    turn: &'static Turn,
    function: ThreadFunction,
    argument: *mut c_void,
}

/// Replaces the C library's function, because a signal handler cannot execute the `clone` call that starts a thread.
#[unsafe(no_mangle)]
extern "C" fn pthread_create(
    handle: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    function: ThreadFunction,
    argument: *mut c_void,
) -> i32 {
    let was_intercepting = turn::current().is_intercepting.swap(0, Relaxed);
    // SAFETY: the C library has a function of this name and type.
    let create: CreateThread = unsafe { std::mem::transmute(libc::dlsym(libc::RTLD_NEXT, c"pthread_create".as_ptr())) };
    let turn = Turn::new();
    let error =
        create(handle, attributes, run_thread, Box::into_raw(Box::new(NewThread { turn, function, argument })).cast());
    if error == 0 {
        let pid = with_thread(|thread| thread.pid);
        with_world(|world| world.scheduler.add_thread(turn.id(), pid));
    }
    turn::current().is_intercepting.store(was_intercepting, Relaxed);
    error
}

extern "C" fn run_thread(new: *mut c_void) -> *mut c_void {
    let new = new.cast::<NewThread>();
    // SAFETY: `pthread_create` passes a box that belongs to this thread, which frees it only during its turn.
    let NewThread { turn, function, argument } = unsafe {
        (*new).turn.take();
        *Box::from_raw(new)
    };
    intercept::start_in_thread(turn);
    turn.is_intercepting.store(1, Relaxed);
    function(argument)
}
