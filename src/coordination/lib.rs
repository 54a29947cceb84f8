//! The state machines by which servers cooperate: replication, the cluster and Sentinel.
//!
//! Each state machine takes events and the current time, and queues actions for the server to perform. This crate uses
//! no clock, socket, file or thread, and it has no access to the keys. The simulator in `tests/sim/` can therefore run
//! whole deployments in virtual time.
//!
//! Start with `repl::replica`, then read `cluster::core` and `sentinel`.

#![forbid(unsafe_code)]

pub mod cluster;
mod fail_points;
mod recency;
pub mod repl;
#[cfg(test)]
#[path = "../../tests/common/samples.rs"]
mod samples;
pub mod sentinel;
