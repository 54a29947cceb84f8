//! Redstart: a redis-server replacement for Linux.
//!
//! The cores decide and the shell performs the I/O. The pure modules (`base` to `command`) use no clock, socket, file
//! or thread. The system modules (`sys`, `net`) know nothing about Redis. `server` connects the two. See
//! docs/internals/architecture.md for the module map, the invariants and a reading order.
//!
//! This library is internal to the programs and tests of this package and has no stable API. An item is `pub` only if
//! they need it, so that the compiler can report unused code.

pub(crate) mod acl;
pub mod aof;
pub mod base;
pub mod call;
pub mod cluster;
pub mod command;
pub mod config;
pub mod ds;
pub mod keyspace;
pub(crate) mod metrics;
pub mod modules;
pub mod net;
pub(crate) mod pubsub;
pub mod rdb;
pub(crate) mod repl;
pub mod resp;
pub(crate) mod script;
pub mod sentinel;
pub mod server;
pub mod spec;
pub mod sys;
pub mod tools;
pub(crate) mod tracking;
pub mod value;
pub mod vector;

/// The core of `min-replicas-to-ack`, for the simulation.
pub use repl::group as ack_group;

/// What the simulator needs to model a node's files.
#[doc(hidden)]
pub mod files {
    pub use crate::repl::RdbReplInfo;
    pub use crate::repl::freshness::*;
    pub use crate::repl::position::{IncrSize, Position};
    pub use crate::repl::shutdown_record::{Fingerprint, ShutdownRecord};
}
