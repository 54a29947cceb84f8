//! Interfaces to Linux, except for networking.
//!
//! Provides the clock, memory accounting, logging, fork, signals, crash reports, process and file utilities, and the
//! background threads. Nothing here depends on the keyspace, clients or configuration; `server` decides what to
//! write, when to fork and how to handle a signal. `unsafe` is allowed only here and in three files of the I/O-free
//! modules.
//!
//! Invariants: only the main thread logs and forks. The other threads block all signals except crash signals. Code that
//! runs in a forked child takes no lock that another thread could hold.
//!
//! Counterpart in C Redis: `zmalloc.c`, `bio.c`, `childinfo.c`, `monotonic.c`, `setproctitle.c`, `syscheck.c`, and the
//! parts of `server.c` and `debug.c` that call the kernel.

pub(crate) mod affinity;
pub mod alloc;
pub(crate) mod appender;
pub(crate) mod bio;
pub(crate) mod clock;
pub(crate) mod collate;
pub(crate) mod crash;
pub(crate) mod daemon;
pub(crate) mod file_lock;
pub(crate) mod files;
pub(crate) mod fork;
pub(crate) mod huge_pages;
pub(crate) mod kernel;
pub(crate) mod log;
pub mod lookup;
pub(crate) mod memory_test;
pub(crate) mod notify;
pub(crate) mod path_slot;
pub(crate) mod pipe;
pub mod preload;
pub mod process;
pub(crate) mod procfs;
pub(crate) mod random;
pub(crate) mod signals;
pub(crate) mod socket;
pub(crate) mod stack_text;
pub(crate) mod syslog;
pub(crate) mod temp_files;
pub(crate) mod terminal;
pub(crate) mod title;
pub(crate) mod x509;
