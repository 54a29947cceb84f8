//! Routine administration of Sentinel groups, on real processes.
//!
//! *Duty:* one test for each operation that once went worse than on Redis. *Does not know:* how long an outage lasts;
//! `tests/sim/` and `scripts/operations` measure that. Where a test must show that a write does not wait for a timeout, the
//! timeout is far longer than the test's own time limit.

mod failover;
mod files;
mod fixture;
mod lease;
