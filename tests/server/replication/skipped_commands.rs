//! Tests that a replica that cannot execute a command from its master reports this and is not counted as up to date.
//!
//! Covers INFO, WAIT, a restart and a Sentinel failover. `rename-command` simulates an older version that lacks the
//! command.

use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, status, wait_until};
use crate::sentinel::basics::{master_port, redstart_sentinel};

fn replica_config(master: &Server, more: &str) -> String {
    format!("replicaof 127.0.0.1 {}\n{more}", master.port)
}

/// Returns a master and a replica that has skipped an LPUSH inside a transaction.
fn diverged_pair(more: &str) -> (Server, Server) {
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&replica_config(&master, &format!("rename-command LPUSH \"\"\n{more}")));
    let mut client = master.client();
    client.call(&["SET", "before", "v"]);
    wait_until("the replica to acknowledge", || client.call(&["WAIT", "1", "100"]) == Reply::Int(1));
    assert_eq!(replica.client().info("slave_skipped_commands"), "");
    client.try_call(&[&["MULTI"], &["LPUSH", "list", "x"], &["SET", "within", "v"], &["EXEC"], &["SET", "after", "v"]]);
    wait_until("the later write", || replica.client().call(&["EXISTS", "after"]) == Reply::Int(1));
    (master, replica)
}

fn acknowledged(client: &mut Client) -> Reply {
    client.call(&["SET", "probe", "v"]);
    client.call(&["WAIT", "1", "300"])
}

#[test]
fn replica_that_skipped_a_command_is_not_counted_until_a_full_sync() {
    let (master, replica) = diverged_pair("");
    let mut client = master.client();
    assert_eq!(replica.client().info("slave_skipped_commands"), "1");
    assert_eq!(acknowledged(&mut client), Reply::Int(0));
    client.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait_until("a partial resynchronization", || client.info("sync_partial_ok") == "1");
    assert_eq!(acknowledged(&mut client), Reply::Int(0));
    assert_eq!(replica.client().call(&["SAVE"]), status("OK"));
    let replica = Server::in_dir(replica.into_dir(), &replica_config(&master, ""));
    wait_until("the replica to acknowledge", || acknowledged(&mut client) == Reply::Int(1));
    assert_eq!(replica.client().call(&["EXISTS", "list", "within"]), Reply::Int(2));
}

#[test]
fn replica_that_skipped_a_command_is_repaired_by_the_commands_in_its_log() {
    let (master, replica) = diverged_pair("");
    let port = master.port.to_string();
    let advice = format!("'REPLICAOF NO ONE' and then 'REPLICAOF 127.0.0.1 {port}'");
    wait_until("the advice", || replica.log().contains(&advice));
    assert_eq!(replica.client().call(&["REPLICAOF", "NO", "ONE"]), status("OK"));
    assert_eq!(replica.client().call(&["REPLICAOF", "127.0.0.1", &port]), status("OK"));
    wait_until("the replica to acknowledge", || acknowledged(&mut master.client()) == Reply::Int(1));
    assert_eq!(replica.client().call(&["EXISTS", "list", "within"]), Reply::Int(2));
}

#[test]
fn replica_that_skipped_a_command_is_not_chosen_by_a_sentinel() {
    let (master, _diverged) = diverged_pair("replica-priority 1\n");
    let complete = Server::with_config(&replica_config(&master, ""));
    wait_until("the second replica", || complete.client().info("master_link_status") == "up");
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", master.port));
    let mut client = sentinel.client();
    let choice = format!("127.0.0.1:{} would take over", complete.port);
    wait_until("the sentinel's choice", || client.call(&["SENTINEL", "DOCTOR", "main"]).text().contains(&choice));
    let reason = "is not eligible, because it has skipped a command from its master. To force a full sync, send";
    wait_until("the reason", || client.call(&["SENTINEL", "DOCTOR", "main"]).text().contains(reason));
    assert_eq!(client.call(&["SENTINEL", "FAILOVER", "main"]), status("OK"));
    wait_until("a new master", || master_port(&sentinel) != master.port);
    assert_eq!(master_port(&sentinel), complete.port);
}

#[test]
fn sub_replica_of_a_replica_that_skipped_a_command_uses_the_right_database() {
    let (master, diverged) = diverged_pair("repl-diskless-sync-delay 0\n");
    let in_db3 = |server: &Server, command: &[&str]| server.client().try_call(&[&["SELECT", "3"], command]);
    in_db3(&master, &["SET", "first", "v"]);
    wait_until("the first write", || in_db3(&diverged, &["EXISTS", "first"]) == Some(Reply::Int(1)));
    let sub_replica = Server::with_config(&replica_config(&diverged, ""));
    wait_until("the full sync", || sub_replica.client().info("master_link_status") == "up");
    assert_ne!(sub_replica.client().info("master_replid"), master.client().info("master_replid"), "their data differs");
    in_db3(&master, &["SET", "second", "v"]);
    wait_until("the second write", || in_db3(&sub_replica, &["EXISTS", "second"]) == Some(Reply::Int(1)));
}

/// Redis 8.8 propagates commands with combined conditions, such as IFEQ with XX, as its clients sent them. The test
/// loads them from an AOF, which is replayed by the same rules as a master's stream.
#[test]
fn combined_conditions_of_a_newer_master_are_executed() {
    let commands: [&[&str]; 4] = [
        &["SET", "s", "1"],
        &["SET", "s", "2", "IFEQ", "1", "XX"],
        &["SET", "new", "v", "IFNE", "x", "NX"],
        &["MSETEX", "1", "q", "1", "NX", "NX"],
    ];
    let directory = TempDir::new();
    std::fs::write(directory.join("appendonly.aof"), commands.map(encode_request).concat()).unwrap();
    let server = Server::in_dir(directory, "appendonly yes\n");
    assert_eq!(server.client().call(&["MGET", "s", "new", "q"]).list(), ["2", "v", "1"].map(bulk));
}
