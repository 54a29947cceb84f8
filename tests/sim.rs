//! Worlds of cluster cores, and of sentinel cores, on virtual time: formation, failover, partitions, restarts, for a seed.
//!
//! *Duty:* one test binary for what no single core can show. *Does not know:* sockets and processes; `tests/server/` has
//! those.

#[path = "sim/cases.rs"]
mod cases;
#[path = "sim/operations.rs"]
mod operations;
#[path = "sim/rule_mutations.rs"]
mod rule_mutations;
#[path = "sim/scenarios.rs"]
mod scenarios;
#[path = "sim/sentinel.rs"]
mod sentinel;
#[path = "sim/sentinel_votes.rs"]
mod sentinel_votes;
#[path = "sim/world.rs"]
mod world;
