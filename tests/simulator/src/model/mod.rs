//! The simulated world.
//!
//! All processes share these structures, and each process has the library's code at a different address. So they must
//! not contain function pointers, trait objects or references to constants.

pub mod content;
pub mod descriptors;
pub mod disk_queue;
pub mod file_system;
pub mod machine;
pub mod names;
pub mod network;
pub mod random;
pub mod scheduler;
pub mod world;

/// Nanoseconds, either since the start of the simulation or as a duration.
pub type Time = u64;
pub const MICROSECOND: Time = 1_000;
pub const MILLISECOND: Time = 1_000_000;
pub const SECOND: Time = 1_000_000_000;
pub const NEVER: Time = Time::MAX;

pub type Errno = i32;
pub type Pid = i32;

/// Identifies an open file description: a socket, a pipe, an open file and so on. Several descriptors can share one.
pub type DescriptionId = u64;
