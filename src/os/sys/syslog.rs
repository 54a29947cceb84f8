//! Logging to syslog.
//!
//! Wraps `openlog` and `syslog`. The `log` module passes each message without its prefix, because syslog adds its own.
//!
//! Invariants: only the main thread calls syslog, so glibc's lock is free in a forked child. The crash report checks
//! `busy` first, because the crash may have happened inside syslog.
//!
//! Counterpart in C Redis: the `syslog` calls of `serverLogRaw`.

#![allow(unsafe_code)]

use std::ffi::CString;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static OPEN: AtomicBool = AtomicBool::new(false);
static BUSY: AtomicBool = AtomicBool::new(false);

/// The facilities that `syslog-facility` accepts.
const FACILITIES: [(&str, libc::c_int); 9] = [
    ("user", libc::LOG_USER),
    ("local0", libc::LOG_LOCAL0),
    ("local1", libc::LOG_LOCAL1),
    ("local2", libc::LOG_LOCAL2),
    ("local3", libc::LOG_LOCAL3),
    ("local4", libc::LOG_LOCAL4),
    ("local5", libc::LOG_LOCAL5),
    ("local6", libc::LOG_LOCAL6),
    ("local7", libc::LOG_LOCAL7),
];

/// Looks up a facility by name, ignoring case.
pub(crate) fn facility(name: &str) -> Option<libc::c_int> {
    FACILITIES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|&(_, number)| number)
}

/// Opens the connection to the system log, which enables `write`.
pub fn open(ident: &str, facility: libc::c_int) {
    // The C library keeps the pointer until the process exits, so the string is leaked on purpose.
    let ident = CString::new(ident.replace('\0', "")).unwrap_or_default().into_raw();
    // SAFETY: `ident` is a C string that is never freed.
    unsafe { libc::openlog(ident, libc::LOG_PID | libc::LOG_NDELAY | libc::LOG_NOWAIT, facility) };
    OPEN.store(true, Relaxed);
}

pub fn is_open() -> bool {
    OPEN.load(Relaxed)
}

/// Returns true while a line is being sent. A signal handler must not call syslog in that case.
pub fn busy() -> bool {
    BUSY.load(Relaxed)
}

/// Sends one line, unless [`open`] was never called.
pub fn write(priority: libc::c_int, text: &str) {
    if !is_open() {
        return;
    }
    BUSY.store(true, Relaxed);
    let len = libc::c_int::try_from(text.len()).unwrap_or(libc::c_int::MAX);
    // SAFETY: the format prints `len` bytes of `text` and stops earlier at a zero byte; it takes no other argument.
    unsafe { libc::syslog(priority, c"%.*s".as_ptr(), len, text.as_ptr()) };
    BUSY.store(false, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facility_names_match_syslog_facility_directive() {
        assert_eq!(facility("local0"), Some(libc::LOG_LOCAL0));
        assert_eq!(facility("LOCAL7"), Some(libc::LOG_LOCAL7));
        assert_eq!(facility("user"), Some(libc::LOG_USER));
        assert_eq!(facility("daemon"), None);
    }

    #[test]
    fn nothing_is_sent_before_open() {
        // No test opens syslog in this process, so the write does nothing.
        write(libc::LOG_NOTICE, "never seen");
        assert!(!is_open() && !busy());
    }
}
