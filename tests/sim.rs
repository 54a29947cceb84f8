//! Deterministic simulations of cluster and sentinel cores in virtual time.
//!
//! They cover formation, failover, partitions and restarts, and are reproducible from a seed. Tests with real sockets
//! and processes are in `tests/server/`.

#[path = "sim/cases.rs"]
mod cases;
#[path = "sim/migrations.rs"]
mod migrations;
#[path = "sim/operations.rs"]
mod operations;
#[path = "sim/rule_mutations.rs"]
mod rule_mutations;
#[path = "sim/scenarios.rs"]
mod scenarios;
#[path = "sim/second_master.rs"]
mod second_master;
#[path = "sim/sentinel.rs"]
mod sentinel;
#[path = "sim/sentinel_votes.rs"]
mod sentinel_votes;
#[path = "sim/world.rs"]
mod world;
#[path = "sim/write_ledger.rs"]
mod write_ledger;
