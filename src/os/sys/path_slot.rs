//! Static storage for a path that a signal handler can unlink.
//!
//! Holds the NUL-terminated path of the pid file or of a foreground save's temporary file.
//!
//! Invariants: only the main thread writes the slot. The first byte is cleared first and stored last, so a handler that
//! interrupts an update sees no path rather than a partial one.
//!
//! Counterpart in C Redis: `rdbRemoveTempFile(pid, from_signal)`, which formats the name inside the handler.

#![allow(unsafe_code)]

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering::Release, compiler_fence};

const CAPACITY: usize = 4096;

pub struct PathSlot([AtomicU8; CAPACITY]);

impl PathSlot {
    pub const fn empty() -> PathSlot {
        PathSlot([const { AtomicU8::new(0) }; CAPACITY])
    }

    /// Stores `path`, or leaves the slot empty if it does not fit. The caller must pass a path that stays valid if the
    /// working directory changes; otherwise `unlink` does not find the file.
    pub fn set(&self, path: &Path) {
        self.clear();
        let bytes = path.as_os_str().as_bytes();
        if bytes.is_empty() || bytes.len() >= CAPACITY {
            return;
        }
        compiler_fence(Release);
        for (cell, byte) in self.0.iter().zip(bytes.iter().chain(&[0])).skip(1) {
            cell.store(*byte, Release);
        }
        compiler_fence(Release);
        self.0[0].store(bytes[0], Release);
    }

    pub fn clear(&self) {
        self.0[0].store(0, Release);
    }

    /// Unlinks the file if a path is set, and returns true on success. Async-signal-safe.
    pub(crate) fn unlink(&self) -> bool {
        // SAFETY: the bytes are NUL-terminated, either by `set` or by their initial zeros.
        !self.is_empty() && unsafe { libc::unlink(self.0.as_ptr().cast()) } == 0
    }

    fn is_empty(&self) -> bool {
        self.0[0].load(std::sync::atomic::Ordering::Acquire) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_path_set_is_unlinked() {
        let base = std::env::temp_dir().join(format!("redstart-slot-{}", std::process::id()));
        let (long, short) = (base.with_extension("much-longer"), base.with_extension("s"));
        std::fs::write(&long, "").unwrap();
        std::fs::write(&short, "").unwrap();
        let slot = PathSlot::empty();
        assert!(!slot.unlink());
        slot.set(&long);
        slot.set(&short);
        assert!(slot.unlink());
        assert!(long.exists() && !short.exists());
        slot.set(&long);
        slot.clear();
        assert!(!slot.unlink());
        std::fs::remove_file(&long).unwrap();
    }

    #[test]
    fn a_path_that_does_not_fit_is_not_kept() {
        let slot = PathSlot::empty();
        slot.set(Path::new(&"x".repeat(CAPACITY)));
        assert!(slot.is_empty());
    }
}
