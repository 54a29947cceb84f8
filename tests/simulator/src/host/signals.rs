//! Signals between the simulated processes.
//!
//! A signal for a process is recorded for its main thread. That thread raises the real signal at the end of one of its
//! system calls, so a handler runs only during the thread's turn.

use super::lifecycle;
use super::turn::{with_thread, with_world};
use crate::calls::call::{Call, Outcome, Stop};
use crate::kernel::{self, SignalAction};
use crate::model::scheduler::signal_bit as bit;

/// The program can neither block nor handle the signals that the simulator needs.
const RESERVED: u64 = bit(libc::SIGSYS) | bit(libc::SIGSEGV);
const IGNORED_BY_DEFAULT: u64 = bit(libc::SIGCHLD) | bit(libc::SIGURG) | bit(libc::SIGWINCH);

pub fn set_action(call: &Call) -> Outcome {
    let signal = call.int(0);
    let new = call.read(1).ok().map(|action: SignalAction| SignalAction { mask: action.mask & !RESERVED, ..action });
    let old = match signal {
        libc::SIGSYS | libc::SIGSEGV => SignalAction::default(),
        _ => kernel::signal_action(signal, new.as_ref())?,
    };
    if call.is_null(2) { Ok(0) } else { call.write(2, old) }
}

/// Changes the mask that the kernel restores when the simulator's handler returns.
pub fn set_mask(call: &Call, blocked: &mut u64) -> Outcome {
    let old = *blocked;
    if let Ok(signals) = call.read::<u64>(1) {
        let new = match call.int(0) {
            libc::SIG_BLOCK => old | signals,
            libc::SIG_UNBLOCK => old & !signals,
            _ => signals,
        };
        *blocked = new & !RESERVED & !bit(libc::SIGKILL);
    }
    if call.is_null(2) { Ok(0) } else { call.write(2, old) }
}

pub fn send(call: &Call) -> Outcome {
    if call.number == libc::SYS_tgkill {
        if call.int(1) != kernel::thread_id() || call.int(2) == 0 {
            return Err(Stop::Unknown);
        }
        with_thread(|thread| thread.pending_signals |= bit(call.int(2)));
        return Ok(0);
    }
    let (pid, signal) = (call.int(0), call.int(1));
    if pid <= 0 {
        return Err(Stop::Unknown);
    }
    if signal == 0 || !with_world(|world| world.scheduler.processes.contains_key(&pid)) {
        return Err(Stop::Real);
    }
    with_world(|world| match signal {
        libc::SIGKILL if pid != call.pid => {
            world.remove_process(pid);
            kernel::kill(pid);
        }
        libc::SIGSTOP | libc::SIGCONT => {
            world.scheduler.threads_of(pid).for_each(|thread| thread.is_stopped = signal == libc::SIGSTOP);
        }
        _ => world.scheduler.signal(pid, signal),
    });
    Ok(0)
}

/// Returns the pending signals that the calling thread does not block.
pub fn deliverable(blocked: u64) -> u64 {
    with_thread(|thread| thread.pending_signals & !blocked)
}

/// Raises the deliverable signals. Their handlers run when the simulator's handler has returned.
pub fn deliver(blocked: u64) {
    let signals = deliverable(blocked);
    if signals == 0 {
        return;
    }
    with_thread(|thread| thread.pending_signals &= !signals);
    for signal in (1..=64).filter(|&signal| signals & bit(signal) != 0) {
        let has_default_action = kernel::signal_action(signal, None).is_ok_and(|it| it.handler == libc::SIG_DFL);
        if bit(signal) & RESERVED != 0 || (has_default_action && bit(signal) & IGNORED_BY_DEFAULT == 0) {
            terminate(signal);
        }
        kernel::raise(signal);
    }
}

/// Ends the calling process by a signal.
pub fn terminate(signal: i32) -> ! {
    lifecycle::leave_with_process(kernel::process_id());
    _ = kernel::signal_action(signal, Some(&SignalAction::default()));
    kernel::block_signals(!bit(signal));
    kernel::raise(signal);
    // The kernel ignores the signal in the first process of a namespace.
    kernel::exit(128 + signal)
}
