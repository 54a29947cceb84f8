//! Regression tests for routine administration of Sentinel groups, with real processes.
//!
//! Each test checks that an operation works at least as well as on Redis. `src/coordination/tests/sim/` and
//! `scripts/operations` measure the length of outages. To show that a write does not wait for a timeout, a test sets
//! that timeout far above its own time limit.

mod discovery;
mod doctor;
mod failover;
mod files;
mod fixture;
mod full_disk;
mod handover;
mod hello;
mod lease;
