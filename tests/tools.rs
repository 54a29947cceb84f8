//! End-to-end tests of redis-cli, redis-check-dump (redis-check-rdb) and redis-check-aof.
//!
//! They check the output, the exit codes and the effect on files. If the tools of Redis 7.0.15 are installed, they are
//! run on copies of the same files, and everything that they print must be printed by these tools too.

#[path = "server/prerequisites.rs"]
mod prerequisites;

#[path = "tools/check_aof.rs"]
mod check_aof;
#[path = "tools/check_aof_faults.rs"]
mod check_aof_faults;
#[path = "tools/check_dump.rs"]
mod check_dump;
#[path = "tools/checksums.rs"]
mod checksums;
#[path = "tools/cli.rs"]
mod cli;
#[path = "tools/cli_cluster.rs"]
mod cli_cluster;
#[path = "tools/cli_cluster_atomic.rs"]
mod cli_cluster_atomic;
#[path = "tools/cli_cluster_faults.rs"]
mod cli_cluster_faults;
#[path = "tools/cli_commands.rs"]
mod cli_commands;
#[path = "tools/cli_debugger.rs"]
mod cli_debugger;
#[path = "tools/cli_encoding.rs"]
mod cli_encoding;
#[path = "tools/cli_modes.rs"]
mod cli_modes;
#[path = "tools/cli_prompt.rs"]
mod cli_prompt;
#[path = "tools/harness.rs"]
mod harness;
#[path = "tools/server.rs"]
mod server;
