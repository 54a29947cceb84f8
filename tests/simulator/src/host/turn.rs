//! Lets the threads of all processes run one at a time.

use std::fs::OpenOptions;
use std::io::Write;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};

use super::heap;
use crate::calls::control;
use crate::kernel;
use crate::model::scheduler::{Subject, Thread, ThreadId};
use crate::model::world::World;
use crate::model::{Pid, Time};

/// The exit status of the first process when the simulation cannot go on.
pub const FAILURE_STATUS: i32 = 70;
/// The run fails if one thread keeps its turn for this many real seconds.
const LONGEST_TURN_SECONDS: i64 = 60;

/// A thread's connection to the scheduler and to the kernel. Its address is the thread's id, so it is never freed.
#[derive(Default)]
pub struct Turn {
    /// A futex that is 1 when the thread may run.
    is_granted: AtomicU32,
    /// The kernel reads this byte at each system call of the thread, and raises SIGSYS if it is 1.
    pub is_intercepting: AtomicU8,
}

/// A thread or process that has passed on its turn, and is about to exit.
#[derive(Clone, Copy)]
pub enum Exiting {
    Thread { pid: Pid, tid: Pid },
    Process(Pid),
}

pub struct Shared {
    world: World,
    current: &'static Turn,
    /// The main thread of the first process, which watches over the others while it waits.
    first: &'static Turn,
    exiting: Option<Exiting>,
    turns: AtomicU64,
    has_failed: AtomicBool,
}

fn shared() -> *mut Shared {
    // SAFETY: `start` maps the heap before anything else runs.
    unsafe { (*heap::header()).shared }
}

/// Creates the world, with the calling thread as the one whose turn it is.
pub fn create(world: World) {
    let first = Turn::new();
    let turns = AtomicU64::new(0);
    let shared = Shared { world, current: first, first, exiting: None, turns, has_failed: AtomicBool::new(false) };
    // SAFETY: the heap is mapped, and no other thread exists yet.
    unsafe { (*heap::header()).shared = Box::into_raw(Box::new(shared)) };
}

/// Gives access to the world. Only the thread whose turn it is may call this, and it must not pass on its turn meanwhile.
pub fn with_world<T>(access: impl FnOnce(&mut World) -> T) -> T {
    // SAFETY: no other thread runs, and no caller nests these calls.
    access(unsafe { &mut (*shared()).world })
}

pub fn with_thread<T>(access: impl FnOnce(&mut Thread) -> T) -> T {
    with_world(|world| access(world.scheduler.thread(current().id())))
}

/// Returns the thread whose turn it is, which is the calling thread.
pub fn current() -> &'static Turn {
    // SAFETY: only the thread whose turn it is changes this field.
    unsafe { (*shared()).current }
}

impl Turn {
    pub fn new() -> &'static Turn {
        Box::leak(Box::default())
    }

    pub fn id(&self) -> ThreadId {
        &raw const *self as usize
    }

    fn grant(&self) {
        self.is_granted.store(1, Release);
        kernel::futex_wake(&self.is_granted);
    }

    /// Sleeps until it is this thread's turn.
    pub fn take(&self) {
        // SAFETY: `first` never changes, and the other two fields are atomic.
        let (first, turns, has_failed) = unsafe { ((*shared()).first, &(*shared()).turns, &(*shared()).has_failed) };
        let timeout = (self.id() == first.id()).then_some(LONGEST_TURN_SECONDS);
        while self.is_granted.swap(0, Acquire) == 0 {
            let earlier_turns = turns.load(Relaxed);
            if kernel::futex_wait(&self.is_granted, timeout) == Err(libc::ETIMEDOUT)
                && turns.load(Relaxed) == earlier_turns
            {
                // The thread whose turn it is must not use the world any more.
                kernel::kill_all_others();
                let pid = with_thread(|thread| thread.pid);
                fail(&format!(
                    "process {pid} has not yielded for {LONGEST_TURN_SECONDS} s. It loops, or has died unnoticed"
                ));
            }
        }
        if has_failed.load(Relaxed) {
            kernel::exit(FAILURE_STATUS);
        }
        // Otherwise the results of `waitpid` and `pthread_join` would depend on the real scheduler.
        // SAFETY: it is this thread's turn.
        match unsafe { (*shared()).exiting.take() } {
            Some(Exiting::Thread { pid, tid }) => kernel::await_thread_exit(pid, tid),
            Some(Exiting::Process(pid)) => kernel::await_process_exit(pid),
            None => {}
        }
    }
}

fn choose_next() -> &'static Turn {
    let Some(next) = with_world(World::next_thread) else { fail("all threads wait, and none has a timeout") };
    // SAFETY: a thread's id is the address of its `Turn`, and it is still the caller's turn.
    unsafe {
        (*shared()).current = &*(next as *const Turn);
        (*shared()).turns.fetch_add(1, Relaxed);
    }
    current()
}

/// Lets other threads run until a subject changes or the time has come. Returns true in the first case.
pub fn wait(subjects: Vec<Subject>, until: Time) -> bool {
    let own = current();
    with_thread(|thread| {
        thread.waits_for = subjects;
        // Zero stands for a thread that was woken.
        thread.wake_at = until.max(1);
    });
    let next = choose_next();
    if next.id() != own.id() {
        next.grant();
        own.take();
    }
    with_thread(|thread| thread.wake_at == 0)
}

/// Passes on the turn for good. The caller must have left the world, and must then exit without allocating.
pub fn leave(exiting: Exiting) {
    // SAFETY: it is still the caller's turn.
    unsafe { (*shared()).exiting = Some(exiting) };
    choose_next().grant();
}

/// Ends the whole simulation with a message, after saving its files.
pub fn fail(message: &str) -> ! {
    // The watchdog calls this during the turn of another thread, and its own calls must not be simulated.
    current().is_intercepting.store(0, Relaxed);
    let exported = with_world(|world| control::export(&world.files));
    if let Ok(mut errors) = OpenOptions::new().append(true).open("/proc/1/fd/2") {
        _ = writeln!(errors, "simulator: {message}");
        _ = exported.map_err(|error| writeln!(errors, "simulator: cannot save the files: {error}"));
    }
    // SAFETY: `first` never changes, and `has_failed` is atomic.
    unsafe {
        (*shared()).has_failed.store(true, Relaxed);
        // The kernel kills all other processes when the first one exits.
        (*shared()).first.grant();
    }
    kernel::exit(FAILURE_STATUS)
}
