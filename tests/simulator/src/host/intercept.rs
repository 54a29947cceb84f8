//! Intercepts a program's system calls and its readings of the time.

use std::ffi::c_void;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RIP, REG_RSI, siginfo_t, ucontext_t};

use super::turn::{self, Turn, with_thread, with_world};
use super::{lifecycle, signals};
use crate::calls::call::{Call, OnSignal, Outcome, Stop, to_timespec};
use crate::calls::{self, clock, control};
use crate::kernel;
use crate::model::machine::{Clock, TEST_MACHINE};
use crate::model::scheduler::Subject;
use crate::model::{MICROSECOND, SECOND, Time};

const PR_SET_SYSCALL_USER_DISPATCH: usize = 59;
const PR_SYS_DISPATCH_ON: usize = 1;
/// The C library's code that returns from a signal handler ends with a system call within this many bytes.
const RESTORER_LENGTH: usize = 16;
/// The length of the instruction SYSCALL.
const SYSCALL_LENGTH: i64 = 2;
/// The instructions RDTSC and RDTSCP.
const COUNTER_READS: [&[u8]; 2] = [&[0x0f, 0x31], &[0x0f, 0x01, 0xf9]];

const CALL_TIME: Time = MICROSECOND;
/// A server's thread is preempted after one in this many simulated calls, so that its threads interleave in many ways.
const CALLS_PER_PREEMPTION: usize = 32;
const LONGEST_PREEMPTION: Time = 200 * MICROSECOND;

/// The address of the code that returns from a signal handler. It is 0 until the process is part of the simulation.
static RESTORER: AtomicUsize = AtomicUsize::new(0);

pub fn is_started() -> bool {
    RESTORER.load(Relaxed) != 0
}

pub fn start_in_process() {
    set_handler(libc::SIGSYS, on_system_call);
    set_handler(libc::SIGSEGV, on_fault);
    RESTORER.store(kernel::signal_action(libc::SIGSYS, None).expect("SIGSYS exists").restorer, Relaxed);
    kernel::trap_timestamp_counter(true);
    start_in_thread(turn::current());
    turn::current().is_intercepting.store(1, Relaxed);
}

fn set_handler(signal: i32, handler: extern "C" fn(i32, *mut siginfo_t, *mut c_void)) {
    // SAFETY: zeros are a valid `sigaction`, and the handler has the signature that SA_SIGINFO requires.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO;
        // The program's own handlers must not run while the thread waits for its turn.
        libc::sigfillset(&mut action.sa_mask);
        libc::sigaction(signal, &action, std::ptr::null_mut());
    }
}

/// Enables syscall user dispatch, which neither a new thread nor a child inherits. It must be the thread's turn.
pub fn start_in_thread(turn: &Turn) {
    let selector = turn.is_intercepting.as_ptr() as usize;
    let arguments =
        [PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_ON, RESTORER.load(Relaxed), RESTORER_LENGTH, selector];
    // SAFETY: the selector is never freed.
    if unsafe { kernel::syscall(libc::SYS_prctl, &arguments) } != 0 {
        turn::fail("the kernel lacks syscall user dispatch, which came with Linux 5.11");
    }
}

extern "C" fn on_system_call(_: i32, _: *mut siginfo_t, context: *mut c_void) {
    turn::current().is_intercepting.store(0, Relaxed);
    // SAFETY: the kernel passes the interrupted context, and restores the thread from it when the handler returns.
    let context = unsafe { &mut *context.cast::<ucontext_t>() };
    // SAFETY: the kernel uses the first 64 bits of a `sigset_t`.
    let blocked_signals = unsafe { &mut *(&raw mut context.uc_sigmask).cast::<u64>() };
    let registers = &mut context.uc_mcontext.gregs;
    let arguments =
        [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9].map(|index| registers[index as usize] as usize);
    match complete(new_call(registers[REG_RAX as usize], arguments), blocked_signals) {
        Some(result) => registers[REG_RAX as usize] = result,
        None => registers[REG_RIP as usize] -= SYSCALL_LENGTH,
    }
    signals::deliver(*blocked_signals);
    // After a fork, this is another thread than at the start.
    turn::current().is_intercepting.store(1, Relaxed);
}

pub fn new_call(number: i64, arguments: [usize; 6]) -> Call {
    let (pid, machine) = with_thread(|thread| (thread.pid, thread.machine));
    let (started, sequence) = with_world(|world| (world.now, world.files.sequence));
    Call { number, arguments, pid, machine, started, sequence, has_waited: false, was_woken: false }
}

/// Returns the call's result as the kernel would, or `None` if the call is to be restarted after a signal handler.
pub fn complete(mut call: Call, blocked_signals: &mut u64) -> Option<i64> {
    loop {
        let result = match attempt(&call, blocked_signals) {
            Ok(value) => value,
            Err(Stop::Error(error)) => -i64::from(error),
            // SAFETY: the program has chosen these arguments.
            Err(Stop::Real) => return Some(unsafe { kernel::syscall(call.number, &call.arguments) }),
            Err(Stop::Unknown) => fail_unknown(&call),
            Err(Stop::Wait { subjects, until, on_signal }) => {
                match (on_signal, signals::deliverable(*blocked_signals) != 0) {
                    (OnSignal::Fail, true) => return Some(-i64::from(libc::EINTR)),
                    (OnSignal::Restart, true) => return None,
                    _ => call.was_woken = wait_and_count(&call, subjects, until),
                }
                call.has_waited = true;
                continue;
            }
        };
        preempt_sometimes(&call);
        return Some(result);
    }
}

/// Waits like [`turn::wait`], and counts the time in which an event loop waits for its disk.
fn wait_and_count(call: &Call, subjects: Vec<Subject>, until: Time) -> bool {
    if !matches!(subjects[..], [Subject::Disk(_)]) {
        return turn::wait(subjects, until);
    }
    let thread = with_thread(|thread| thread.id);
    let start = with_world(|world| world.now);
    let was_woken = turn::wait(subjects, until);
    with_world(|world| {
        if world.scheduler.is_event_loop(thread, call.pid) {
            world.costs.blocked_time += world.now - start;
        }
    });
    was_woken
}

fn attempt(call: &Call, blocked_signals: &mut u64) -> Outcome {
    use libc::*;
    match call.number {
        SYS_clone | SYS_fork | SYS_vfork => lifecycle::fork(call),
        SYS_execve => lifecycle::execute(call, *blocked_signals),
        SYS_exit => lifecycle::exit_thread(call),
        SYS_exit_group => lifecycle::exit_process(call),
        SYS_rt_sigaction => signals::set_action(call),
        SYS_rt_sigprocmask => signals::set_mask(call, blocked_signals),
        SYS_kill | SYS_tgkill => signals::send(call),
        _ => with_world(|world| {
            world.run_timers();
            calls::attempt(world, call)
        }),
    }
}

fn preempt_sometimes(call: &Call) {
    let until = with_world(|world| {
        world.now += CALL_TIME;
        if call.machine == TEST_MACHINE {
            return None;
        }
        let is_held = world.machines[call.machine].held_until > world.now;
        let random = &mut world.scheduler.random;
        (is_held || random.one_in(CALLS_PER_PREEMPTION)).then(|| world.now + random.between(0, LONGEST_PREEMPTION))
    });
    if let Some(until) = until {
        turn::wait(Vec::new(), until);
    }
}

fn fail_unknown(call: &Call) -> ! {
    let Call { number, arguments, pid, machine, .. } = call;
    if *number == control::NUMBER {
        turn::fail(&format!("unknown command {:?}", call.text(0).unwrap_or_default()));
    }
    turn::fail(&format!("process {pid} of machine {machine} made the unknown system call {number} with {arguments:x?}"))
}

/// Emulates a timestamp counter of 1 GHz. Any other fault ends the process.
extern "C" fn on_fault(_: i32, info: *mut siginfo_t, context: *mut c_void) {
    // SAFETY: as in `on_system_call`.
    let registers = unsafe { &mut (*context.cast::<ucontext_t>()).uc_mcontext.gregs };
    // SAFETY: SI_KERNEL means that the processor has read the instruction and refused it. More code follows it.
    let code =
        unsafe { ((*info).si_code == libc::SI_KERNEL).then(|| *(registers[REG_RIP as usize] as *const [u8; 3])) };
    let Some(instruction) = code.and_then(|code| COUNTER_READS.into_iter().find(|read| code.starts_with(read))) else {
        turn::current().is_intercepting.store(0, Relaxed);
        signals::terminate(libc::SIGSEGV);
    };
    let ticks = read_clock(Clock::Monotonic);
    registers[REG_RAX as usize] = i64::from(ticks as u32);
    registers[REG_RDX as usize] = (ticks >> 32) as i64;
    registers[REG_RIP as usize] += instruction.len() as i64;
}

/// Returns 0 to the constructors of libraries that run before this one.
fn read_clock(clock: Clock) -> Time {
    if !is_started() {
        return 0;
    }
    let machine = with_thread(|thread| thread.machine);
    with_world(|world| clock::read(world, machine, clock))
}

// The C library reads the time without a system call, so these functions replace its own.

#[unsafe(no_mangle)]
extern "C" fn clock_gettime(id: libc::clockid_t, time: &mut libc::timespec) -> i32 {
    *time = to_timespec(read_clock(clock::clock_of(id)));
    0
}

#[unsafe(no_mangle)]
extern "C" fn gettimeofday(time: Option<&mut libc::timeval>, _zone: *mut c_void) -> i32 {
    let now = to_timespec(read_clock(Clock::Wall));
    if let Some(time) = time {
        *time = libc::timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1000 };
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn time(copy: Option<&mut libc::time_t>) -> libc::time_t {
    let seconds = (read_clock(Clock::Wall) / SECOND) as libc::time_t;
    if let Some(copy) = copy {
        *copy = seconds;
    }
    seconds
}
