//! Signal handlers that record a signal and wake the event loop.
//!
//! SIGTERM and SIGINT request a graceful shutdown, SIGCHLD reports a child's exit, and SIGHUP and SIGPIPE are ignored.
//! A SIGINT during shutdown exits immediately with status 1. The event loop polls `wake_fd` and calls `take_pending`.
//!
//! Invariants: the handler takes no locks and preserves errno. It only stores atomics, writes to an eventfd, or unlinks
//! a file and exits. A forked child is terminated by SIGTERM and SIGUSR1, and ignores SIGINT, which a terminal sends to
//! the whole process group.
//!
//! Counterpart in C Redis: `setupSignalHandlers`, `sigShutdownHandler`, `setupChildSignalHandlers`.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::{BorrowedFd, IntoRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};

use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use crate::sys::fork::exit_now;
use crate::sys::path_slot::PathSlot;

static TERMINATE: AtomicI32 = AtomicI32::new(0);
static CHILD: AtomicBool = AtomicBool::new(false);
static STOPPING: AtomicBool = AtomicBool::new(false);
static WAKE_FD: AtomicI32 = AtomicI32::new(-1);
static TEMP_FILE: PathSlot = PathSlot::empty();

/// The signals received since the last call to `take_pending`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// The first SIGTERM or SIGINT received.
    pub terminate: Option<Signal>,
    /// A child has exited. Use `fork::wait_nohang` to get its status.
    pub child: bool,
}

/// Installs the handlers and unblocks all signals, since the parent process may have blocked some. Call this once,
/// before the first fork. SIGXFSZ is ignored, so that exceeding the file size limit fails the write instead of killing
/// the process.
pub fn install() -> io::Result<()> {
    if WAKE_FD.load(SeqCst) < 0 {
        let wake = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        // Never close the eventfd, because a signal handler may write to it at any time.
        WAKE_FD.store(OwnedFd::from(wake).into_raw_fd(), SeqCst);
    }
    let handler = SigHandler::Handler(on_signal);
    set(&[Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD], handler, SaFlags::SA_RESTART | SaFlags::SA_NOCLDSTOP)?;
    set(&[Signal::SIGHUP, Signal::SIGPIPE, Signal::SIGXFSZ], SigHandler::SigIgn, SaFlags::empty())?;
    Ok(SigSet::empty().thread_set_mask()?)
}

fn set(signals: &[Signal], handler: SigHandler, flags: SaFlags) -> io::Result<()> {
    let action = SigAction::new(handler, flags, SigSet::empty());
    for &signal in signals {
        // SAFETY: `on_signal` is async-signal-safe, and the ignore and default actions run no code.
        unsafe { sigaction(signal, &action) }?;
    }
    Ok(())
}

/// Returns the descriptor that becomes readable when a signal arrives, or `None` before `install`.
pub fn wake_fd() -> Option<BorrowedFd<'static>> {
    let fd = WAKE_FD.load(SeqCst);
    // SAFETY: once stored, the descriptor is never closed.
    (fd >= 0).then(|| unsafe { BorrowedFd::borrow_raw(fd) })
}

/// Wakes the event loop. Can be called from a signal handler or from any thread.
pub(crate) fn wake() {
    let one = 1u64.to_ne_bytes();
    // SAFETY: the buffer holds the eight bytes that an eventfd requires. Errors (a full counter or a missing
    // descriptor) are harmless.
    unsafe { libc::write(WAKE_FD.load(SeqCst), one.as_ptr().cast(), one.len()) };
}

/// Returns true if a SIGTERM or SIGINT is pending.
pub fn shutdown_requested() -> bool {
    TERMINATE.load(SeqCst) != 0
}

/// Returns and clears the pending signals. Also drains the descriptor, so that the next signal wakes the event loop
/// again.
pub fn take_pending() -> Pending {
    let mut count = [0u8; 8];
    // Drain the eventfd before reading the signal flags, so that a signal in between causes a spurious wake-up rather
    // than being missed.
    // SAFETY: the buffer has room for the eight bytes that an eventfd returns.
    unsafe { libc::read(WAKE_FD.load(SeqCst), count.as_mut_ptr().cast(), count.len()) };
    let terminate = match TERMINATE.swap(0, SeqCst) {
        0 => None,
        number => Signal::try_from(number).ok(),
    };
    Pending { terminate, child: CHILD.swap(false, SeqCst) }
}

/// Sets whether a shutdown is in progress. The first SIGTERM or SIGINT sets this automatically. SHUTDOWN should set it,
/// and an aborted shutdown should clear it.
pub fn set_stopping(stopping: bool) {
    STOPPING.store(stopping, SeqCst);
}

/// Sets the temporary file to remove if a SIGINT ends the process during a foreground save.
pub fn set_temp_file(path: Option<&Path>) {
    match path {
        Some(path) => TEMP_FILE.set(path),
        None => TEMP_FILE.clear(),
    }
}

/// Resets signal handling in a forked child, so that SIGTERM and SIGUSR1 terminate it and SIGINT is ignored.
pub(crate) fn reset_in_child() {
    let defaults = [Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGCHLD];
    // `sigaction` fails only for invalid signal numbers.
    let _ = set(&defaults, SigHandler::SigDfl, SaFlags::empty());
    let _ = set(&[Signal::SIGINT], SigHandler::SigIgn, SaFlags::empty());
    TEMP_FILE.clear();
}

extern "C" fn on_signal(signal: libc::c_int) {
    // SAFETY: the address of this thread's errno is always valid.
    let errno = unsafe { *libc::__errno_location() };
    if signal == libc::SIGCHLD {
        CHILD.store(true, SeqCst);
    } else if STOPPING.swap(true, SeqCst) && signal == libc::SIGINT {
        TEMP_FILE.unlink();
        exit_now(1);
    } else {
        // Keep the first signal until `take_pending` clears it.
        let _ = TERMINATE.compare_exchange(0, signal, SeqCst, SeqCst);
    }
    wake();
    // SAFETY: the address of this thread's errno is always valid.
    unsafe { *libc::__errno_location() = errno };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};
    use crate::sys::fork::{ExitStatus, fork_child, wait, wait_nohang};
    use nix::sys::signal::{kill, raise};

    /// Runs `test` in its own child process, because signal handlers are process-wide.
    fn in_own_process(test: impl FnOnce()) {
        let code = in_child(|| {
            install().unwrap();
            test();
            0
        });
        assert_eq!(code, 0);
    }

    fn readable() -> bool {
        let fd = std::os::fd::AsRawFd::as_raw_fd(&wake_fd().unwrap());
        let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer refers to one valid `pollfd`, and the count is 1.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }

    #[test]
    fn signal_is_reported_once_and_wakes_event_loop() {
        if passed_in_own_process() {
            return;
        }
        in_own_process(|| {
            assert!(!readable());
            assert_eq!(take_pending(), Pending::default());
            raise(Signal::SIGTERM).unwrap();
            assert!(readable());
            assert_eq!(take_pending(), Pending { terminate: Some(Signal::SIGTERM), child: false });
            assert!(!readable());
            assert_eq!(take_pending(), Pending::default());
        });
    }

    #[test]
    fn hangup_broken_pipes_and_full_files_are_ignored() {
        if passed_in_own_process() {
            return;
        }
        in_own_process(|| {
            raise(Signal::SIGHUP).unwrap();
            raise(Signal::SIGPIPE).unwrap();
            raise(Signal::SIGXFSZ).unwrap();
            assert!(!readable());
        });
    }

    #[test]
    fn a_signal_that_was_blocked_by_the_parent_arrives() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            SigSet::all().thread_set_mask().unwrap();
            raise(Signal::SIGTERM).unwrap();
            install().unwrap();
            i32::from(take_pending().terminate != Some(Signal::SIGTERM))
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn child_exit_is_reported() {
        if passed_in_own_process() {
            return;
        }
        in_own_process(|| {
            let pid = fork_child(|| 3).unwrap();
            while !readable() {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
            assert!(take_pending().child);
            assert_eq!(wait_nohang(pid), Some(ExitStatus::Code(3)));
        });
    }

    #[test]
    fn a_second_interrupt_ends_at_once_and_removes_the_temp_file() {
        if passed_in_own_process() {
            return;
        }
        let path = std::env::temp_dir().join(format!("redstart-temp-{}.rdb", std::process::id()));
        std::fs::write(&path, "half").unwrap();
        let code = in_child(|| {
            install().unwrap();
            set_temp_file(Some(&path));
            raise(Signal::SIGTERM).unwrap();
            raise(Signal::SIGTERM).unwrap();
            assert_eq!(take_pending().terminate, Some(Signal::SIGTERM));
            raise(Signal::SIGINT).unwrap();
            0
        });
        assert_eq!((code, path.exists()), (1, false));
    }

    #[test]
    fn shutdown_can_be_requested_again_after_abort() {
        if passed_in_own_process() {
            return;
        }
        in_own_process(|| {
            raise(Signal::SIGINT).unwrap();
            assert!(take_pending().terminate.is_some());
            set_stopping(false);
            raise(Signal::SIGINT).unwrap();
            assert_eq!(take_pending().terminate, Some(Signal::SIGINT));
        });
    }

    #[test]
    fn child_dies_on_sigterm_and_sigusr1_but_ignores_sigint() {
        if passed_in_own_process() {
            return;
        }
        in_own_process(|| {
            for (signal, dies) in [(Signal::SIGTERM, true), (Signal::SIGUSR1, true), (Signal::SIGINT, false)] {
                let (mut reports, mut started) = crate::sys::fork::report_pipe().unwrap();
                let pid = fork_child(move || {
                    started.send(&Default::default()).unwrap();
                    std::thread::sleep(std::time::Duration::from_millis(if dies { 60_000 } else { 100 }));
                    0
                })
                .unwrap();
                while reports.latest().is_none() {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
                kill(pid, signal).unwrap();
                let expected = if dies { ExitStatus::Signal(signal as i32) } else { ExitStatus::Code(0) };
                assert_eq!(wait(pid), expected);
            }
        });
    }
}
