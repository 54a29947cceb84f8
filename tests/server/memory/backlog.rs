//! The memory of the replication backlog: it counts as used, no child inherits it, and it returns to the kernel.

use super::pressure::{MB, anonymous_bytes, number};
use crate::harness::{Client, Reply, Server, status, wait_until};

/// Returns a master with a full backlog of 64 MB, whose replica has left.
fn master_with_full_backlog() -> (Server, Client) {
    let master = Server::with_config("save \"\"\nrepl-backlog-size 64mb\nrepl-diskless-sync-delay 0\n");
    let mut client = master.client();
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the replica", || client.call(&["INFO", "replication"]).text().contains("state=online"));
    drop(replica);
    wait_until("the replica to leave", || client.info("connected_slaves") == "0");
    let value = "v".repeat(MB / 2);
    for _ in 0..140 {
        assert_eq!(client.call(&["SET", "key", &value]), status("OK"));
    }
    (master, client)
}

#[test]
fn backlog_counts_as_used_memory_until_it_shrinks() {
    let (master, mut client) = master_with_full_backlog();
    assert_eq!(number(&mut client, "mem_replication_backlog") / MB, 64);
    for field in ["used_memory", "allocator_allocated", "allocator_resident"] {
        wait_until(field, || number(&mut client, field) > 64 * MB);
    }
    let full = anonymous_bytes(master.pid());
    client.call(&["CONFIG", "SET", "repl-backlog-size", "1mb"]);
    assert!(number(&mut client, "used_memory") < 10 * MB);
    wait_until("the memory to be returned", || anonymous_bytes(master.pid()) < full - 60 * MB);
}

#[test]
fn snapshot_child_does_not_inherit_the_backlog() {
    let (master, mut client) = master_with_full_backlog();
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "100000000"]);
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    let log = master.log();
    let child = log.split("Background saving started by pid ").nth(1).unwrap().lines().next().unwrap();
    assert!(anonymous_bytes(child) + 50 * MB < anonymous_bytes(master.pid()));
}

#[test]
fn forked_lua_debugger_can_write_on_a_master_with_a_backlog() {
    let (_master, mut client) = master_with_full_backlog();
    assert_eq!(client.call(&["SCRIPT", "DEBUG", "YES"]), status("OK"));
    client.call(&["EVAL", "return redis.call('INCR', 'counter')", "0"]);
    client.call(&["continue"]);
    assert_eq!(client.reply(), Reply::Int(1));
}
