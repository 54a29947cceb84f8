//! Replaces the C library's functions for the most frequent system calls, which saves the cost of a SIGSYS for each.
//!
//! The result and the schedule are the same as with the signal.

use std::sync::atomic::Ordering::Relaxed;

use super::intercept;
use super::turn::{self, with_thread, with_world};
use crate::kernel;
use crate::model::machine::TEST_MACHINE;

/// Returns true if the calling thread can wait for its turn without blocking signals. The kernel's own SIGCHLD would run
/// a server's handler out of turn. Only a server's main thread forks, and the test has no such handler.
fn can_call_directly() -> bool {
    if !intercept::is_started() || turn::current().is_intercepting.load(Relaxed) == 0 {
        return false;
    }
    let (thread, pid, machine) = with_thread(|thread| (thread.id, thread.pid, thread.machine));
    machine == TEST_MACHINE
        || with_world(|it| it.scheduler.is_event_loop(thread, pid) && !it.scheduler.has_children(pid))
}

/// Returns the kernel's result of the call.
fn call(number: i64, arguments: [usize; 6]) -> i64 {
    while can_call_directly() {
        let is_intercepting = &turn::current().is_intercepting;
        is_intercepting.store(0, Relaxed);
        let result = intercept::complete(intercept::new_call(number, arguments), &mut kernel::blocked_signals());
        is_intercepting.store(1, Relaxed);
        if with_thread(|thread| thread.pending_signals != 0) {
            // Each intercepted call delivers the pending signals, and this one has no other effect.
            kernel::process_id();
        }
        if let Some(result) = result {
            return result;
        }
    }
    // SAFETY: the program has chosen these arguments.
    unsafe { kernel::syscall(number, &arguments) }
}

/// Converts the kernel's result to that of the C library.
fn with_errno(result: i64) -> i64 {
    kernel::checked(result).unwrap_or_else(|error| {
        // SAFETY: each thread has its own `errno`.
        unsafe { *libc::__errno_location() = error };
        -1
    })
}

/// Defines functions whose arguments are the first ones of their system call. Each argument fills one register.
macro_rules! replace {
    ($($name:ident($($argument:ident),*) = $number:ident;)*) => {$(
        #[unsafe(no_mangle)]
        #[allow(suspicious_runtime_symbol_definitions)]
        extern "C" fn $name($($argument: usize),*) -> i64 {
            let (given, mut arguments) = ([$($argument),*], [0; 6]);
            arguments[..given.len()].copy_from_slice(&given);
            with_errno(call(libc::$number, arguments))
        }
    )*};
}

replace! {
    read(descriptor, buffer, length) = SYS_read;
    recv(descriptor, buffer, length, flags) = SYS_recvfrom;
    write(descriptor, buffer, length) = SYS_write;
    writev(descriptor, buffers, count) = SYS_writev;
    send(descriptor, buffer, length, flags) = SYS_sendto;
    accept4(descriptor, address, length, flags) = SYS_accept4;
    setsockopt(descriptor, level, name, value, length) = SYS_setsockopt;
    close(descriptor) = SYS_close;
    statx(directory, path, flags, mask, result) = SYS_statx;
    epoll_ctl(descriptor, operation, watched, event) = SYS_epoll_ctl;
    epoll_wait(descriptor, events, capacity, timeout) = SYS_epoll_wait;
    timerfd_settime(descriptor, flags, new, old) = SYS_timerfd_settime;
}

/// On x86-64, a variadic function receives its integers like any other.
#[unsafe(no_mangle)]
extern "C" fn syscall(number: i64, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> i64 {
    with_errno(match number {
        libc::SYS_recvfrom | libc::SYS_sendto | libc::SYS_futex => call(number, [a, b, c, d, e, f]),
        // SAFETY: the program has chosen these arguments.
        _ => unsafe { kernel::syscall(number, &[a, b, c, d, e, f]) },
    })
}
