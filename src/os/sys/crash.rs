//! The crash report that a fatal signal or a panic writes to the log.
//!
//! Handlers for SIGSEGV, SIGBUS, SIGFPE, SIGILL and SIGABRT, and a panic hook, write a report in Redis's format:
//! signal, stack trace, registers, and the sections that the server has registered (INFO, CLIENT LIST, configuration).
//! The process then terminates with the same signal.
//!
//! Invariants: the parts that need no allocation come first, so that a corrupt heap still yields a stack trace. A
//! second fault, or a ten-second timeout (for example on a lock that the crashed code held), ends the report and the
//! process. The handler runs on an alternate stack, so stack overflows are reported too.
//!
//! Counterpart in C Redis: `debug.c`: `sigsegvHandler`, `bugReportStart`, `bugReportEnd`, `_serverAssert`.

#![allow(unsafe_code)]

use std::fmt;
use std::panic::PanicHookInfo;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering::SeqCst};

use crate::sys::fork::exit_now;
use crate::sys::log::{self, Level};
use crate::sys::path_slot::PathSlot;
use crate::sys::stack_text::StackText;

mod dump;
mod symbols;
pub mod watchdog;

const SIGNALS: [libc::c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGABRT];
const STACK_SIZE: usize = 1 << 20;
const SECONDS_TO_REPORT: u32 = 10;
const MAX_SECTIONS: usize = 8;

static VERSION: OnceLock<&'static str> = OnceLock::new();
static SECTIONS: [OnceLock<Section>; MAX_SECTIONS] = [const { OnceLock::new() }; MAX_SECTIONS];
static ENABLED: AtomicBool = AtomicBool::new(false);
static EXITS: AtomicBool = AtomicBool::new(false);
static STARTED: AtomicBool = AtomicBool::new(false);
static FAULTS: AtomicU32 = AtomicU32::new(0);
static FIRST_SIGNAL: AtomicI32 = AtomicI32::new(0);
static PIDFILE: PathSlot = PathSlot::empty();

struct Section {
    title: &'static str,
    text: Box<dyn Fn() -> String + Send + Sync>,
}

/// Installs the panic hook and, if `crash_log_enabled` is set, the signal handlers. `version` appears in the report.
pub fn install(version: &'static str, crash_log_enabled: bool) {
    // A second call keeps the first version and only updates `crash_log_enabled`.
    let _ = VERSION.set(version);
    use_alternate_stack();
    std::panic::set_hook(Box::new(on_panic));
    set_enabled(crash_log_enabled);
}

/// Applies `crash-log-enabled`. When it is off, fatal signals have their default action, and a panic logs only its
/// message and location.
pub fn set_enabled(enabled: bool) {
    ENABLED.store(enabled, SeqCst);
    for signal in SIGNALS {
        if enabled {
            install_handler(signal, on_signal);
        } else {
            reset(signal);
        }
    }
}

/// Applies `use-exit-on-panic`, which makes a panic exit with status 1 instead of raising SIGABRT.
pub fn set_exit_on_panic(exit: bool) {
    EXITS.store(exit, SeqCst);
}

/// Adds a report section, printed under `------ title ------` in registration order. `text` runs in the signal handler
/// after the stack trace; if it faults, the report ends there. `state` must not move or be dropped until the process
/// exits.
pub fn register_section<T: 'static>(title: &'static str, state: &T, text: fn(&T) -> String) {
    let at = std::ptr::from_ref(state) as usize;
    // SAFETY: the caller keeps `state` at this address. The crashed thread or a running one may have left `state`
    // inconsistent. If reading it causes a second fault, the crash report ends there.
    let text = Box::new(move || text(unsafe { &*(at as *const T) }));
    let free = SECTIONS.iter().find(|slot| slot.get().is_none());
    free.and_then(|slot| slot.set(Section { title, text }).ok()).expect("at most MAX_SECTIONS sections are registered");
}

/// Sets the pid file to remove on a crash. `None` leaves the file in place.
pub fn set_pidfile(path: Option<&Path>) {
    match path {
        Some(path) => PIDFILE.set(path),
        None => PIDFILE.clear(),
    }
}

/// Triggers a segmentation fault by writing to an unmapped address (DEBUG SEGFAULT).
#[inline(never)]
pub fn fault() {
    let address = std::hint::black_box(0x10usize);
    // SAFETY: the first page is never mapped, so the write has no effect other than the intended SIGSEGV.
    unsafe { (address as *mut u8).write_volatile(1) };
}

/// Gives the calling thread an alternate signal stack for the crash report. Its pages use no memory until they are
/// touched.
pub(crate) fn use_alternate_stack() {
    // SAFETY: a new anonymous mapping, which is never unmapped, becomes the alternate stack of this thread.
    unsafe {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK;
        let stack = libc::mmap(std::ptr::null_mut(), STACK_SIZE, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0);
        if stack != libc::MAP_FAILED {
            let stack = libc::stack_t { ss_sp: stack, ss_flags: 0, ss_size: STACK_SIZE };
            libc::sigaltstack(&stack, std::ptr::null_mut());
        }
    }
}

type Handler = extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void);

fn install_handler(signal: libc::c_int, handler: Handler) {
    // SAFETY: an all-zero sigaction is valid; the handler has the signature that SA_SIGINFO asks for.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
        libc::sigaction(signal, &action, std::ptr::null_mut());
    }
}

fn reset(signal: libc::c_int) {
    // SAFETY: an all-zero sigaction is the default action.
    unsafe { libc::sigaction(signal, &std::mem::zeroed(), std::ptr::null_mut()) };
}

extern "C" fn on_signal(signal: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    match FAULTS.fetch_add(1, SeqCst) {
        0 => {}
        1 => {
            line(Level::Warning, format_args!("Crashed again, by signal {signal}, while writing this report"));
            give_up();
        }
        _ => die(FIRST_SIGNAL.load(SeqCst)),
    }
    FIRST_SIGNAL.store(signal, SeqCst);
    start_report_timeout();
    start();
    // SAFETY: the kernel passes valid pointers to a handler installed with SA_SIGINFO.
    let (info, context) = unsafe { (&*info, &*context.cast::<libc::ucontext_t>()) };
    let version = VERSION.get().copied().unwrap_or_default();
    let code = info.si_code;
    line(Level::Warning, format_args!("Redis {version} crashed by signal: {signal}, si_code: {code}"));
    // SAFETY: all three fields are readable. The address is meaningful for faults, and the pid and uid for signals sent
    // by a process.
    let (address, pid, uid) = unsafe { (info.si_addr() as usize, info.si_pid(), info.si_uid()) };
    let is_sent = code == libc::SI_USER;
    if !is_sent && (signal == libc::SIGSEGV || signal == libc::SIGBUS) {
        line(Level::Warning, format_args!("Accessing address: {address:#x}"));
    }
    if is_sent && pid != -1 {
        line(Level::Warning, format_args!("Killed by PID: {pid}, UID: {uid}"));
    }
    let at = dump::instruction_pointer(context);
    if let Some(at) = at {
        line(Level::Warning, format_args!("Crashed running the instruction at: {at:#x}"));
    }
    raw("\n------ STACK TRACE ------\n");
    let depth = dump::addresses(at);
    dump::registers(context);
    dump::symbols(depth);
    sections();
    finish();
    die(signal);
}

fn on_panic(info: &PanicHookInfo<'_>) {
    if FAULTS.fetch_add(1, SeqCst) > 0 {
        line(Level::Warning, format_args!("Failed again (panic) while writing this crash report: {info}"));
        give_up();
    }
    FIRST_SIGNAL.store(libc::SIGABRT, SeqCst);
    start_report_timeout();
    start();
    let text = info.payload().downcast_ref::<&str>().copied();
    let text = text.or_else(|| info.payload().downcast_ref::<String>().map(String::as_str)).unwrap_or("no message");
    line(Level::Warning, format_args!("=== ASSERTION FAILED ==="));
    match info.location() {
        Some(at) => line(Level::Warning, format_args!("==> {}:{} '{text}'", at.file(), at.line())),
        None => line(Level::Warning, format_args!("==> '{text}'")),
    }
    if ENABLED.load(SeqCst) {
        raw("\n------ STACK TRACE ------\n");
        let depth = dump::addresses(None);
        dump::symbols(depth);
        sections();
    }
    finish();
    if EXITS.load(SeqCst) {
        exit_now(1);
    }
    die(libc::SIGABRT);
}

fn sections() {
    for section in SECTIONS.iter().filter_map(OnceLock::get) {
        text(format_args!("\n------ {} ------\n", section.title));
        let body = (section.text)();
        raw(&body);
        if !body.ends_with('\n') {
            raw("\n");
        }
    }
}

fn start() {
    if !STARTED.swap(true, SeqCst) {
        raw("\n\n=== REDIS BUG REPORT START: Cut & paste starting from here ===\n");
    }
}

fn finish() {
    raw("\n=== REDIS BUG REPORT END. Make sure to include from START to END. ===\n\n");
    raw("       Please open a Redstart issue with this report and, if possible, the steps that led to the crash.\n");
    raw("       To check this machine for faulty RAM, run: redis-server --test-memory <megabytes>\n");
    PIDFILE.unlink();
}

/// Ends a report that cannot be completed.
fn give_up() -> ! {
    finish();
    die(FIRST_SIGNAL.load(SeqCst))
}

/// Terminates the process with `signal`, so that the parent sees the cause and a core dump is written if enabled.
fn die(signal: libc::c_int) -> ! {
    reset(signal);
    // SAFETY: `raise` has no preconditions. The signal is not blocked in this thread, so it ends the process before the
    // call returns. Only PID 1 survives, because the kernel protects it; it exits below with the status that a shell
    // would report.
    unsafe { libc::raise(signal) };
    exit_now(128 + signal)
}

fn start_report_timeout() {
    extern "C" fn on_time_out(_: libc::c_int, _: *mut libc::siginfo_t, _: *mut libc::c_void) {
        line(Level::Warning, format_args!("This report could not be completed in {SECONDS_TO_REPORT} seconds"));
        give_up();
    }
    install_handler(libc::SIGALRM, on_time_out);
    // SAFETY: alarm has no preconditions.
    unsafe { libc::alarm(SECONDS_TO_REPORT) };
}

/// Writes one log line with the usual prefix.
fn line(level: Level, text: fmt::Arguments<'_>) {
    log::log_raw(level, StackText::<1024>::of(text).as_str());
}

/// Writes formatted text without a prefix.
fn text(text: fmt::Arguments<'_>) {
    raw(StackText::<1024>::of(text).as_str());
}

fn raw(text: &str) {
    log::log_text(text);
}

#[cfg(test)]
mod tests;
