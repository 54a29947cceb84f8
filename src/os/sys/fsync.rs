//! The only functions that fsync. `clippy.toml` forbids the underlying calls elsewhere.
//!
//! Invariant: while the event loop serves clients, its thread neither fsyncs nor waits for an fsync, unless it holds an
//! [`Exemption`]. Debug builds assert this. The start needs no exemption, because it precedes [`forbid`].
//!
//! Counterpart in C Redis: `redis_fsync`, which the main thread calls freely.

#![allow(clippy::disallowed_methods)]

use std::cell::Cell;
use std::fs::File;
use std::io;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// The reasons for which the event loop may wait for the disk.
#[derive(Clone, Copy, Debug)]
pub enum Exemption {
    Shutdown,
    /// A replica loads the dataset of a full sync.
    ReplicaLoad,
    AppendfsyncAlways,
    SentinelFile,
    /// A command asks for a write to disk, as SAVE and CONFIG REWRITE do.
    Command,
    /// The AOF moves to another `dir`. No write may occur between the copy of its INCR file and the new manifest.
    AofMove,
    /// A write would fail unless the event loop waits, for a limited time, until removed files have left the disk.
    FullDisk,
    /// The thread that should do the work cannot be started.
    NoThread,
    /// The thread is the copy of the event loop's thread in a forked child.
    ForkedChild,
}

/// Restores the thread's previous rule when it is dropped.
#[derive(Debug)]
#[must_use = "the rule applies only while the guard is alive"]
pub struct Guard {
    was_forbidden: bool,
}

impl Drop for Guard {
    fn drop(&mut self) {
        IS_FORBIDDEN.set(self.was_forbidden);
    }
}

/// Marks the calling thread as a serving event loop.
pub fn forbid() -> Guard {
    Guard { was_forbidden: IS_FORBIDDEN.replace(true) }
}

/// Allows the calling thread to fsync, and to wait for fsyncs.
pub fn allow(_: Exemption) -> Guard {
    Guard { was_forbidden: IS_FORBIDDEN.replace(false) }
}

/// Call this before waiting for an fsync of another thread.
#[track_caller]
pub fn assert_allowed() {
    debug_assert!(!IS_FORBIDDEN.get(), "the event loop waits for an fsync without an exemption");
}

/// Calls `fsync`.
#[track_caller]
pub fn all(file: &File) -> io::Result<()> {
    assert_allowed();
    file.sync_all()
}

/// Calls `fdatasync`.
#[track_caller]
pub fn data(file: &File) -> io::Result<()> {
    assert_allowed();
    file.sync_data()
}

/// Calls `syncfs` for the file system that holds `file`.
#[track_caller]
pub fn file_system(file: &File) -> io::Result<()> {
    assert_allowed();
    Ok(nix::unistd::syncfs(file)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fsync_on_the_event_loop_panics_without_an_exemption() {
        let panics = || std::panic::catch_unwind(|| data(&File::open("/dev/null").unwrap()).is_ok()).is_err();
        assert!(!panics());
        let _serving = forbid();
        assert!(!std::thread::spawn(panics).join().unwrap());
        {
            let _exempt = allow(Exemption::Shutdown);
            drop(allow(Exemption::Command));
            assert!(!panics());
        }
        assert_eq!(panics(), cfg!(debug_assertions));
    }
}
