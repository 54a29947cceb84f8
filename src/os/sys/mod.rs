//! Interfaces to Linux, except for networking.
//!
//! Provides the clock, memory accounting, logging, fork, signals, crash reports, process and file utilities, and the
//! background threads. Nothing here depends on the keyspace, clients or configuration; `server` decides what to
//! write, when to fork and how to handle a signal.
//!
//! Invariants: only the main thread logs and forks. The other threads block all signals except crash signals. Code that
//! runs in a forked child takes no lock that another thread could hold.
//!
//! Counterpart in C Redis: `zmalloc.c`, `bio.c`, `childinfo.c`, `monotonic.c`, `setproctitle.c`, `syscheck.c`, and the
//! parts of `server.c` and `debug.c` that call the kernel.

pub mod affinity;
pub mod alloc;
pub mod appender;
pub mod bio;
pub mod clock;
pub mod collate;
pub mod crash;
pub mod daemon;
pub mod data_files;
pub mod disk_task;
pub mod file_lock;
pub mod files;
pub mod fork;
pub mod fsync;
pub mod huge_pages;
pub mod kernel;
pub mod log;
pub mod lookup;
pub mod memory_test;
pub mod notify;
pub(crate) mod path_slot;
pub mod pipe;
pub mod preload;
pub mod process;
pub mod procfs;
pub mod random;
pub mod scheduler;
pub mod signals;
pub mod socket;
pub(crate) mod spake2;
pub(crate) mod stack_text;
pub(crate) mod syslog;
pub mod temp_files;
pub mod terminal;
pub mod title;
pub(crate) mod x509;
