//! The software watchdog, which logs a stack trace when the event loop stalls.
//!
//! `rearm` restarts a timer. If the timer expires, the signal handler logs the stack addresses and execution continues.
//! The function names are logged by the next call to `rearm`.
//!
//! Invariants: the handler takes no locks and does not allocate, because it can interrupt any code.
//!
//! Counterpart in C Redis: `watchdogSignalHandler`, `watchdogScheduleSignal`, `applyWatchdogPeriod`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use super::symbols::SymbolTable;
use super::{Level, dump, install_handler, line, raw};

static ON: AtomicBool = AtomicBool::new(false);

/// Maximum number of frames whose names are logged.
const FRAMES: usize = 64;
/// The stack addresses captured when the watchdog last fired, followed by zeros. They are kept until their function
/// names have been logged.
static STACK: [AtomicUsize; FRAMES] = [const { AtomicUsize::new(0) }; FRAMES];

/// Restarts the watchdog timer, which expires unless this is called again within `period_ms`. A period of 0 disables
/// the watchdog.
pub fn rearm(period_ms: u32) {
    if STACK[0].load(SeqCst) != 0 {
        log_function_names();
    }
    let on = period_ms > 0;
    if ON.swap(on, SeqCst) != on && on {
        install_handler(libc::SIGALRM, on_alarm);
    }
    let period = libc::timeval { tv_sec: (period_ms / 1000).into(), tv_usec: (period_ms % 1000 * 1000).into() };
    let once = libc::itimerval { it_interval: libc::timeval { tv_sec: 0, tv_usec: 0 }, it_value: period };
    // SAFETY: the timer value is valid, and the old value is not requested. The call fails only for invalid arguments.
    unsafe { libc::setitimer(libc::ITIMER_REAL, &once, std::ptr::null_mut()) };
    if !on {
        // Keep the handler installed although the watchdog is now disabled, because a SIGALRM that is already pending
        // would otherwise kill the process.
        install_handler(libc::SIGALRM, on_alarm);
    }
}

/// Logs the function names of the stack that was captured when the timer expired.
fn log_function_names() {
    let stack = STACK.iter().map(|slot| slot.swap(0, SeqCst)).take_while(|&at| at != 0);
    let stack: Vec<usize> = stack.collect();
    match SymbolTable::load() {
        Ok(names) => {
            line(Level::Warning, format_args!("Stack when the watchdog timer expired, innermost function first:"));
            for at in stack {
                let offset = dump::offset(at);
                let name = names.at(offset as u64);
                raw(&format!("{offset:#x} {}\n", name.as_deref().unwrap_or("<outside the executable>")));
            }
        }
        Err(error) => {
            line(Level::Warning, format_args!("Can't resolve the function names of the watchdog stack trace: {error}"))
        }
    }
}

extern "C" fn on_alarm(_: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    if !ON.load(SeqCst) {
        return;
    }
    // SAFETY: the address of this thread's errno is always valid.
    let errno = unsafe { *libc::__errno_location() };
    // SAFETY: the kernel passes valid pointers to a handler installed with SA_SIGINFO.
    let (info, context) = unsafe { (&*info, &*context.cast::<libc::ucontext_t>()) };
    line(Level::Warning, format_args!("--- WATCHDOG TIMER EXPIRED ---"));
    // SAFETY: the field is always readable. It is zero for a timer, and otherwise the sender's pid.
    match unsafe { info.si_pid() } {
        0 => {
            raw("\n------ STACK TRACE ------\n");
            let mut slots = STACK.iter();
            dump::each_address(dump::instruction_pointer(context), |at| {
                if let Some(slot) = slots.next() {
                    slot.store(at, SeqCst);
                }
            });
        }
        pid => line(Level::Warning, format_args!("Received SIGALRM from process {pid}, not from the watchdog timer")),
    }
    line(Level::Warning, format_args!("--------"));
    // SAFETY: the address of this thread's errno is always valid.
    unsafe { *libc::__errno_location() = errno };
}
