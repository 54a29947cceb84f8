//! Deterministic simulations of cluster and sentinel cores in virtual time.
//!
//! They cover formation, failover, partitions and restarts, and are reproducible from a seed. Tests with real sockets
//! and processes are in `tests/server/`.

#[path = "../../../../tests/common/seeds.rs"]
mod seeds;

mod ack_groups;
mod cases;
mod epochs;
mod incomplete_replicas;
mod message_filters;
mod migrations;
mod open_votes;
mod operations;
mod rejected_commands;
mod repeated_changes;
mod resets;
mod restart_waits;
mod restarts;
mod rule_mutations;
mod scenarios;
mod second_master;
mod sentinel;
mod sentinel_votes;
mod slot_assignments;
mod slow_disks;
mod slow_nodes;
mod voter_sets;
mod world;
mod write_ledger;
