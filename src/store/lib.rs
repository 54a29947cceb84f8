//! The data of one server: containers, value types, the keyspace and its commands, and the RDB and AOF formats. The
//! configuration and the tables of users, subscriptions and tracked keys are here too.
//!
//! This crate uses no clock, socket, file or thread. A command takes the time from its `Call`, and records there what
//! the server must do afterwards.
//!
//! Start with `ds::table`, then read `call`, `keyspace` and `command::string::set`.

pub mod acl;
pub mod aof;
pub mod call;
pub mod command;
pub mod config;
pub mod ds;
pub mod keyspace;
pub mod metrics;
pub mod pubsub;
pub mod rdb;
#[cfg(test)]
#[path = "../../tests/common/samples.rs"]
mod samples;
pub mod spec;
pub mod tracking;
pub mod value;
