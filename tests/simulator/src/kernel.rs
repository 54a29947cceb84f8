//! Real system calls. They bypass the C library, so that they change neither `errno` nor any lock of the program.

#![allow(unsafe_code)]

use std::arch::asm;
use std::sync::atomic::AtomicU32;

use crate::model::{Errno, Pid};

/// Returns the kernel's result, which is a negated error number after a failure.
///
/// # Safety
///
/// The arguments must be valid for the call. Missing ones are zero.
pub unsafe fn syscall(number: i64, given: &[usize]) -> i64 {
    let mut arguments = [0; 6];
    arguments[..given.len()].copy_from_slice(given);
    let result;
    // SAFETY: this is the calling convention of x86-64 Linux, and the caller vouches for the arguments.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") arguments[0], in("rsi") arguments[1], in("rdx") arguments[2],
            in("r10") arguments[3], in("r8") arguments[4], in("r9") arguments[5],
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
    }
    result
}

pub fn checked(result: i64) -> Result<i64, Errno> {
    if (-4095..0).contains(&result) { Err(-result as Errno) } else { Ok(result) }
}

/// Makes a call that accesses no memory of this process.
fn plain(number: i64, arguments: &[usize]) -> i64 {
    // SAFETY: the callers in this file pass only numbers.
    unsafe { syscall(number, arguments) }
}

pub fn process_id() -> Pid {
    plain(libc::SYS_getpid, &[]) as Pid
}

pub fn thread_id() -> Pid {
    plain(libc::SYS_gettid, &[]) as Pid
}

/// Opens a real descriptor, which reserves its number for a simulated one.
pub fn reserve_descriptor(closes_on_exec: bool) -> Result<i32, Errno> {
    let flags = if closes_on_exec { libc::EFD_CLOEXEC } else { 0 };
    Ok(checked(plain(libc::SYS_eventfd2, &[0, flags as usize]))? as i32)
}

pub fn is_open(descriptor: i32) -> bool {
    plain(libc::SYS_fcntl, &[descriptor as usize, libc::F_GETFD as usize]) >= 0
}

/// Sends a signal to the calling thread.
pub fn raise(signal: i32) {
    plain(libc::SYS_tgkill, &[process_id() as usize, thread_id() as usize, signal as usize]);
}

pub fn exit(status: i32) -> ! {
    loop {
        plain(libc::SYS_exit_group, &[status as usize]);
    }
}

/// Kills another process, and waits for its exit.
pub fn kill(pid: Pid) {
    plain(libc::SYS_kill, &[pid as usize, libc::SIGKILL as usize]);
    await_process_exit(pid);
}

/// Kills all other processes of the PID namespace. Only its first process may call this.
pub fn kill_all_others() {
    assert_eq!(process_id(), 1);
    plain(libc::SYS_kill, &[usize::MAX, libc::SIGKILL as usize]);
}

/// Waits until the parent of a process has been notified of its exit.
pub fn await_process_exit(pid: Pid) {
    let Ok(descriptor) = checked(plain(libc::SYS_pidfd_open, &[pid as usize])) else { return };
    let mut polled = libc::pollfd { fd: descriptor as i32, events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer refers to one `pollfd`.
    while unsafe { syscall(libc::SYS_poll, &[&raw mut polled as usize, 1, usize::MAX]) } <= 0 {}
    plain(libc::SYS_close, &[descriptor as usize]);
    // The kernel sends SIGCHLD just after it has woken `poll`, under a lock that `waitid` takes too.
    plain(libc::SYS_waitid, &[libc::P_ALL as usize, 0, 0, (libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) as usize]);
}

pub fn await_thread_exit(pid: Pid, thread: Pid) {
    while plain(libc::SYS_tgkill, &[pid as usize, thread as usize, 0]) == 0 {
        plain(libc::SYS_sched_yield, &[]);
    }
}

/// Sleeps while the word is zero, for at most that many seconds.
pub fn futex_wait(word: &AtomicU32, seconds: Option<i64>) -> Result<i64, Errno> {
    let timeout = seconds.map(|tv_sec| libc::timespec { tv_sec, tv_nsec: 0 });
    let timeout = timeout.as_ref().map_or(0, |timeout| &raw const *timeout as usize);
    // SAFETY: both pointers are valid during the call.
    checked(unsafe { syscall(libc::SYS_futex, &[word.as_ptr() as usize, libc::FUTEX_WAIT as usize, 0, timeout]) })
}

pub fn futex_wake(word: &AtomicU32) {
    // SAFETY: the kernel only uses the address to find the waiter.
    unsafe { syscall(libc::SYS_futex, &[word.as_ptr() as usize, libc::FUTEX_WAKE as usize, 1]) };
}

/// Replaces the calling thread's set of blocked signals.
pub fn block_signals(mask: u64) {
    // SAFETY: the kernel reads the eight bytes of `mask`.
    unsafe { syscall(libc::SYS_rt_sigprocmask, &[libc::SIG_SETMASK as usize, &raw const mask as usize, 0, 8]) };
}

/// Returns the calling thread's set of blocked signals.
pub fn blocked_signals() -> u64 {
    let mut mask = 0;
    // SAFETY: the kernel writes the eight bytes of `mask`.
    unsafe { syscall(libc::SYS_rt_sigprocmask, &[libc::SIG_BLOCK as usize, 0, &raw mut mask as usize, 8]) };
    mask
}

/// The kernel's `struct sigaction`, which differs from that of the C library.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct SignalAction {
    pub handler: usize,
    pub flags: u64,
    pub restorer: usize,
    pub mask: u64,
}

/// Returns the signal's action, and replaces it if a new one is given.
pub fn signal_action(signal: i32, new: Option<&SignalAction>) -> Result<SignalAction, Errno> {
    let mut old = SignalAction::default();
    let new = new.map_or(0, |action| &raw const *action as usize);
    // SAFETY: both pointers refer to a `SignalAction`.
    checked(unsafe { syscall(libc::SYS_rt_sigaction, &[signal as usize, new, &raw mut old as usize, 8]) })?;
    Ok(old)
}

/// Decides whether the RDTSC instruction raises SIGSEGV in the calling thread and its future children.
pub fn trap_timestamp_counter(is_trapped: bool) {
    let mode = if is_trapped { libc::PR_TSC_SIGSEGV } else { libc::PR_TSC_ENABLE };
    plain(libc::SYS_prctl, &[libc::PR_SET_TSC as usize, mode as usize]);
}
