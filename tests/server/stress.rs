//! Stress tests for events that occur in the middle of a script, transaction, reply, blocking command or full sync.
//!
//! Small scenarios check that execution units are atomic (`atomicity`), that replies reach the right client
//! (`delivery`), and that commands have the same effect on replicas and after a restart (`consistency`).
//! `random_workload` runs everything concurrently.
//!
//! Invariants: Redis 7.0.15 passes all of these tests, except for the cases guarded by `is_redis`.

mod actors;
mod atomicity;
mod commands;
mod comparison;
mod consistency;
mod context;
mod delivery;
mod jobs;
mod random_workload;

use std::io::{self, ErrorKind};

use crate::harness::{Client, Server, wait_until};

/// Lua function `spin(ms)`, which busy-waits for `ms` milliseconds. It measures CPU time, because TIME is frozen in
/// scripts.
const SPIN: &str = "local function spin(ms) local from = os.clock() repeat until (os.clock() - from) * 1000 >= ms end ";

/// Returns true if the server is Redis 7.0.15, which has known bugs and lacks the newer commands.
fn is_redis(client: &mut Client) -> bool {
    client.info("redstart_version").is_empty()
}

/// Returns true if the error is a read timeout on a connection that is still open.
fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Starts a replica of `master` and waits for the full sync.
#[track_caller]
fn start_replica(master: &Server, config: &str) -> Server {
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n{config}", master.port));
    wait_for_link(&mut replica.client());
    replica
}

/// Sets `maxmemory` to the current memory usage plus `more` bytes.
fn limit_memory(client: &mut Client, more: u64) {
    let limit = client.info("used_memory").parse::<u64>().unwrap() + more;
    client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]);
}

#[track_caller]
fn wait_for_link(replica: &mut Client) {
    wait_until("the link to be up", || replica.info("master_link_status") == "up");
}

/// Waits until the replica has reached the master's replication offset. No client may write meanwhile.
#[track_caller]
fn wait_for_offset_sync(master: &mut Client, replica: &mut Client) {
    wait_for_link(replica);
    wait_until("the replica to catch up", || master.info("master_repl_offset") == replica.info("slave_repl_offset"));
}
