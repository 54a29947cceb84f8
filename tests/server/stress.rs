//! What happens in the middle: of a script, a transaction, a reply, a wait, a full sync.
//!
//! *Duty:* small scenarios, each of one thing that must not come between two others (`units`), reach somebody else
//! (`served`) or mean something else on a replica or after a restart (`copies`); and a random run of everything at once
//! (`storm`). *Does not know:* how the server keeps them apart. *Invariants:* a 7.0.15 passes them all, less what is
//! said beside [`is_redis`].

#[path = "stress/actors.rs"]
mod actors;
#[path = "stress/atomicity.rs"]
mod atomicity;
#[path = "stress/commands.rs"]
mod commands;
#[path = "stress/comparison.rs"]
mod comparison;
#[path = "stress/consistency.rs"]
mod consistency;
#[path = "stress/context.rs"]
mod context;
#[path = "stress/delivery.rs"]
mod delivery;
#[path = "stress/jobs.rs"]
mod jobs;
#[path = "stress/random_workload.rs"]
mod random_workload;

use std::io::{self, ErrorKind};

use crate::harness::{Client, Server, wait_until};

/// A function for scripts: keeps the server busy for so many milliseconds of its processor, as TIME stands still.
const SPIN: &str = "local function spin(ms) local from = os.clock() repeat until (os.clock() - from) * 1000 >= ms end ";

/// Whether this is a 7.0.15. It has faults of its own, and no commands of ours.
fn is_redis(client: &mut Client) -> bool {
    client.info("redstart_version").is_empty()
}

/// Nothing came in time, and the connection is still there.
fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// A replica of `master` that has its data set.
#[track_caller]
fn start_replica(master: &Server, config: &str) -> Server {
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n{config}", master.port));
    wait_for_link(&mut replica.client());
    replica
}

/// `maxmemory`: what is used now, and so much more.
fn limit_memory(client: &mut Client, more: u64) {
    let limit = client.info("used_memory").parse::<u64>().unwrap() + more;
    client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]);
}

#[track_caller]
fn wait_for_link(replica: &mut Client) {
    wait_until("the link to be up", || replica.info("master_link_status") == "up");
}

/// Until the replica has all that the master sent; nobody may write meanwhile.
#[track_caller]
fn wait_for_offset_sync(master: &mut Client, replica: &mut Client) {
    wait_for_link(replica);
    wait_until("the replica to have all", || master.info("master_repl_offset") == replica.info("slave_repl_offset"));
}
