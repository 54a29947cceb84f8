//! The process title, as shown by `ps` and `/proc/PID/cmdline`.
//!
//! The title overwrites the memory in which the kernel placed the arguments and the environment.
//!
//! Invariants: `init` runs first in `main`, before any other thread exists, and moves the environment to the heap.
//! After `set` or `overwrite_args`, only `original_args` returns the arguments of the start.
//!
//! Counterpart in C Redis: `setproctitle.c`.

#![allow(unsafe_code)]

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// The memory from the first argument to the end of the environment.
struct Area {
    start: usize,
    len: usize,
}

impl Area {
    /// Returns true if this memory area starts with the arguments. It does not under an emulator such as valgrind: the
    /// kernel then reports the emulator's own arguments, which must not be overwritten.
    fn starts_with_args(&self) -> bool {
        let mut expected: Vec<u8> = Vec::new();
        for arg in std::env::args_os() {
            expected.extend_from_slice(arg.as_bytes());
            expected.push(0);
        }
        // SAFETY: the kernel reports this area as the process's mapped arguments, and nothing writes to it at this
        // point.
        let shown = unsafe { std::slice::from_raw_parts(self.start as *const u8, self.len) };
        shown.starts_with(&expected)
    }

    /// Overwrites the start of the area. `text` may reach the environment only after `init` has moved it.
    fn write(&self, text: impl Iterator<Item = u8>) {
        // SAFETY: the area is this process's stack memory above `main`, which stays valid and writable for the life of
        // the process. No reference to the written part exists, and no other thread writes it. Atomic stores make
        // concurrent reads by the kernel or `std::env::args` harmless.
        let place = unsafe { std::slice::from_raw_parts(self.start as *const AtomicU8, self.len) };
        for (place, byte) in place.iter().zip(text) {
            place.store(byte, Relaxed);
        }
    }
}

static AREA: OnceLock<Area> = OnceLock::new();

/// Returns the arguments with which the process was started.
pub fn original_args() -> &'static [OsString] {
    static ARGS: OnceLock<Vec<OsString>> = OnceLock::new();
    ARGS.get_or_init(|| std::env::args_os().collect())
}

/// Shows `args` in the process list. Each must be as long as the original argument. Call this before `set`.
pub fn overwrite_args(args: &[Vec<u8>]) {
    assert!(args.iter().map(Vec::len).eq(original_args().iter().map(|arg| arg.len())));
    if let Some(area) = find().filter(Area::starts_with_args) {
        area.write(args.join(&0).into_iter());
    }
}

/// Locates the argument area, moves the environment out of it, and returns a copy of the arguments. Call this first in
/// `main`.
pub fn init() -> Vec<OsString> {
    let args = original_args().to_vec();
    if let (None, Some(area)) = (AREA.get(), find().filter(Area::starts_with_args)) {
        move_environment();
        // This cannot fail, because `AREA` was just found empty and there is only one thread.
        let _ = AREA.set(area);
    }
    args
}

/// Sets the process title, truncating it if necessary. Returns false if `init` was not called or found no usable area.
pub fn set(title: &str) -> bool {
    let Some(area) = AREA.get() else { return false };
    area.write(title.bytes().take(area.len - 1).chain(std::iter::repeat(0)));
    true
}

/// Reads the bounds of the arguments and the environment from fields 48 to 51 of `/proc/self/stat`.
fn find() -> Option<Area> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // Skip field 2, the process name in parentheses, which may contain spaces and parentheses itself.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<usize>().ok();
    let (arg_start, arg_end, env_start, env_end) = (field(48)?, field(49)?, field(50)?, field(51)?);
    let end = if env_start == arg_end { env_end } else { arg_end };
    (arg_start != 0 && end > arg_start + 1).then_some(Area { start: arg_start, len: end - arg_start })
}

fn move_environment() {
    let variables: Vec<(OsString, OsString)> = std::env::vars_os().collect();
    // SAFETY: called first in `main`, so no other thread reads the environment. clearenv forgets the old strings;
    // set_var stores copies.
    unsafe {
        libc::clearenv();
        for (name, value) in variables {
            std::env::set_var(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};

    fn cmdline() -> String {
        let bytes = std::fs::read("/proc/self/cmdline").unwrap();
        String::from_utf8(bytes).unwrap().trim_end_matches('\0').to_string()
    }

    #[test]
    fn the_title_is_shown_and_the_environment_survives() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            let environment: Vec<_> = std::env::vars_os().collect();
            assert!(!set("too early"));
            let args = init();
            assert!(!args.is_empty());
            assert!(set("redis-server 127.0.0.1:6379 [cluster]"));
            assert_eq!(cmdline(), "redis-server 127.0.0.1:6379 [cluster]");
            assert!(set("redis-server *:0"));
            assert_eq!(cmdline(), "redis-server *:0");
            let kept: Vec<_> = std::env::vars_os().collect();
            i32::from(kept.len() != environment.len() || !environment.iter().all(|pair| kept.contains(pair)))
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn a_title_that_is_too_long_is_cut() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            init();
            set(&"x".repeat(1 << 20));
            let shown = cmdline();
            i32::from(!(shown.len() > 10 && shown.bytes().all(|byte| byte == b'x')))
        });
        assert_eq!(code, 0);
    }
}
