//! Integration tests that run the built server as a process, with real sockets, files, signals and exit codes.
//!
//! All modules under `tests/server/` share one test binary, so they need only one link step. Behaviour that can be
//! tested without a process belongs in unit tests.

#[path = "../common/harness.rs"]
mod harness;
#[path = "../common/seeds.rs"]
mod seeds;

mod ack_group;
mod clients;
mod cluster;
mod config;
mod data_types;
mod deployment;
mod fixtures;
mod format_samples;
mod memory;
mod monitoring;
mod moving;
mod persistence;
mod process;
mod replication;
mod scripting;
mod search;
mod security;
mod sentinel;
mod stress;
