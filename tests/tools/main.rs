//! End-to-end tests of redis-cli, redis-check-dump (redis-check-rdb) and redis-check-aof.
//!
//! They check the output, the exit codes and the effect on files. If the tools of Redis 7.0.15 are installed, they are
//! run on copies of the same files, and everything that they print must be printed by these tools too.

#[path = "../common/ports.rs"]
mod ports;
#[path = "../common/prerequisites.rs"]
mod prerequisites;

mod check_aof;
mod check_aof_faults;
mod check_dump;
mod check_dump_target;
mod checksums;
mod cli;
mod cli_cluster;
mod cli_cluster_atomic;
mod cli_cluster_faults;
mod cli_commands;
mod cli_debugger;
mod cli_encoding;
mod cli_modes;
mod cli_prompt;
mod cli_reference;
mod directive_reference;
mod harness;
mod server;
