//! Tests that an execution unit (script, function or EXEC) is atomic and that its reply goes to its caller.
//!
//! Covers full syncs, eviction, the replication stream, RDB loading and DEBUG RELOAD during an execution unit, and an
//! execution unit that starts while earlier replies are still being sent.

use std::assert_matches;
use std::time::{Duration, Instant};

use super::{SPIN, limit_memory, start_replica, wait_for_link, wait_for_offset_sync};
use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const BUSY: &str = "BUSY Redis is busy running a script. Wait, or stop it with SCRIPT KILL or SHUTDOWN NOSAVE.";

/// Lua function `hold()`, which busy-waits until a new client has connected since the script started.
const HOLD: &str = "local function clients() return string.match(redis.call('INFO', 'clients'), 'connected_clients:%d+') end \
                    local before = clients() local function hold() repeat until clients() ~= before end ";

/// Sends a script that calls `hold()` and waits until `other` gets BUSY errors.
#[track_caller]
fn start_busy_script(caller: &mut Client, other: &mut Client, script: &str) {
    caller.send(&["EVAL", &format!("{HOLD}{script}"), "0"]);
    wait_until("the script to be slow", || other.call(&["PING"]) == error(BUSY));
}

#[track_caller]
fn assert_same_data(master: &mut Client, replica: &mut Client) {
    wait_for_offset_sync(master, replica);
    let sizes = [master.call(&["DBSIZE"]), replica.call(&["DBSIZE"])];
    assert_eq!(sizes[0], sizes[1], "keys of master and replica");
    assert_eq!(master.call(&["DEBUG", "DIGEST"]), replica.call(&["DEBUG", "DIGEST"]));
}

#[test]
fn full_sync_waits_for_end_of_exec() {
    let server = Server::with_config(
        "save \"\"\nappendonly yes\nenable-debug-command yes\nrepl-diskless-sync-delay 0\nrdb-key-save-delay 300\n",
    );
    let mut client = server.client();
    client.call(&["DEBUG", "POPULATE", "20000", "k", "10"]);
    assert_matches!(client.call(&["BGREWRITEAOF"]), Reply::Status(_));
    let replica = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let mut other = replica.client();
    other.call(&["REPLICAOF", "127.0.0.1", &server.port.to_string()]);
    // The full sync waits for the AOF rewrite child. The transaction below kills that child by disabling the AOF.
    wait_until("the replica to wait for a full sync", || client.info("slave0").contains("wait_bgsave"));
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    client.call(&["MULTI"]);
    client.call(&["INCRBY", "counter", "100"]);
    client.call(&["RPUSH", "list", "a"]);
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    client.call(&["INCRBY", "counter", "1"]);
    client.call(&["EXEC"]);
    wait_for_link(&mut other);
    wait_for_offset_sync(&mut client, &mut other);
    assert_eq!(client.call(&["GET", "counter"]), bulk("101"));
    assert_eq!(other.call(&["GET", "counter"]), bulk("101"), "the replica's counter");
    assert_eq!(other.call(&["LLEN", "list"]), Reply::Int(1), "the replica's list");
}

#[test]
fn nothing_is_evicted_in_the_middle_of_a_script() {
    let server = Server::with_config(
        "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\nbusy-reply-threshold 10\n\
         maxmemory-policy allkeys-random\n",
    );
    let replica = start_replica(&server, "enable-debug-command yes\n");
    let (mut client, mut other, mut replica_client) = (server.client(), server.client(), replica.client());
    limit_memory(&mut client, 1 << 20);
    // The script exceeds `maxmemory` before other clients send commands, which are rejected with BUSY.
    start_busy_script(
        &mut client,
        &mut other,
        "for i = 1, 2000 do redis.call('SET', 'k' .. i, string.rep('x', 1000)) end hold() return 'done'",
    );
    (0..20).for_each(|_| assert_eq!(other.call(&["GET", "k1"]), error(BUSY)));
    let _releases_hold = server.client();
    assert_eq!(client.reply(), bulk("done"));
    // Stop eviction while the two servers are compared.
    client.call(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_same_data(&mut client, &mut replica_client);
}

#[test]
#[ignore = "slow"]
fn busy_script_preserves_partially_sent_earlier_reply() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 10\n");
    let (mut client, mut other) = (server.client(), server.client());
    let big = "0123456789abcdef".repeat(2 << 20);
    client.call(&["SET", "big", &big]);
    client.send(&["GET", "big"]);
    wait_until("the reply to be partially sent", || {
        let list = other.call(&["CLIENT", "LIST"]).text();
        list.lines().any(|line| line.contains("cmd=get") && !line.contains(" omem=0 "))
    });
    start_busy_script(&mut client, &mut other, "hold() return 'done'");
    let _releases_hold = server.client();
    assert!(client.reply() == bulk(&big), "the earlier reply is corrupted");
    assert_eq!(client.reply(), bulk("done"));
    assert_eq!(client.call(&["ECHO", "next"]), bulk("next"));
}

#[test]
fn a_replica_does_not_apply_its_stream_inside_a_script() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let replica = start_replica(&server, "busy-reply-threshold 10\n");
    let (mut client, mut replica_client, mut other) = (server.client(), replica.client(), replica.client());
    client.call(&["SET", "k", "old"]);
    wait_for_offset_sync(&mut client, &mut replica_client);
    let script = "local a = redis.call('GET', 'k') hold() return {a, redis.call('GET', 'k')}";
    start_busy_script(&mut replica_client, &mut other, script);
    client.call(&["SET", "k", "new"]);
    client.call(&["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('seven', function() return 7 end)"]);
    client.wait_until_replicas_have_read();
    let _releases_hold = replica.client();
    assert_eq!(replica_client.reply(), Reply::Array(vec![bulk("old"), bulk("old")]), "one script sees one state");
    wait_for_offset_sync(&mut client, &mut replica_client);
    assert_eq!(replica_client.call(&["GET", "k"]), bulk("new"));
    assert_eq!(
        replica_client.call(&["FUNCTION", "LIST"]).list().len(),
        1,
        "the library that arrived during the script is loaded"
    );
}

#[test]
#[ignore = "slow"]
fn full_sync_is_not_loaded_during_a_script() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    server.client().call(&["SET", "k", "master"]);
    let replica = Server::with_config("save \"\"\nrepl-diskless-load swapdb\nbusy-reply-threshold 10\n");
    let (mut client, mut other) = (replica.client(), replica.client());
    client.call(&["SET", "k", "own"]);
    other.call(&["REPLICAOF", "127.0.0.1", &server.port.to_string()]);
    client.send(&[
        "EVAL",
        &format!("{SPIN}local a = redis.call('GET', 'k') spin(700) return {{a, redis.call('GET', 'k')}}"),
        "0",
    ]);
    // New clients are either rejected or served later. None may receive the script's reply.
    let end = Instant::now() + Duration::from_millis(600);
    while Instant::now() < end {
        let reply = replica.client().call(&["ECHO", "mine"]);
        assert!(reply == error(BUSY) || reply == bulk("mine") || reply.text().starts_with("LOADING"), "{reply:?}");
    }
    let reply = client.reply();
    let is_consistent = [bulk("own"), bulk("master")].into_iter().any(|v| reply == Reply::Array(vec![v.clone(), v]));
    assert!(is_consistent, "one script sees one state: {reply:?}");
    wait_for_link(&mut other);
    assert_eq!(client.call(&["GET", "k"]), bulk("master"));
}

#[test]
fn debug_reload_in_transaction_works_with_tracking_client() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let (mut client, mut tracker) = (server.client(), server.client());
    tracker.call(&["HELLO", "3"]);
    tracker.call(&["CLIENT", "TRACKING", "ON"]);
    client.call(&["SET", "k", "1"]);
    assert_eq!(tracker.call(&["GET", "k"]), bulk("1"));
    client.call(&["MULTI"]);
    client.call(&["SET", "k", "2"]);
    client.call(&["DEBUG", "RELOAD"]);
    client.call(&["SET", "k", "3"]);
    assert_eq!(client.call(&["EXEC"]), Reply::Array(vec![status("OK"); 3]));
    assert_matches!(tracker.reply(), Reply::Push(_));
    assert_eq!(client.call(&["GET", "k"]), bulk("3"));
}

/// The child has written the RDB for a full sync. Before the server reaps that child, it saves a newer RDB under the
/// same name.
#[test]
fn replica_applies_no_write_twice_when_sync_rdb_is_overwritten() {
    let config = "save \"\"\nenable-debug-command yes\nrepl-diskless-sync no\nrdb-key-save-delay 20000\n";
    let (master, replica) = (Server::with_config(config), Server::with_config("save \"\"\n"));
    let (mut client, mut replica_client) = (master.client(), replica.client());
    client.send_raw(b"DEBUG POPULATE 10\r\n");
    client.reply();
    replica_client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the child begins", || client.info("rdb_bgsave_in_progress") == "1");
    client.send_raw(b"INCR n\r\nDEBUG SLEEP 0.5\r\nCONFIG SET rdb-key-save-delay 0\r\nDEBUG RELOAD\r\nINCR n\r\n");
    (0..5).for_each(|_| _ = client.reply());
    wait_for_link(&mut replica_client);
    wait_for_offset_sync(&mut client, &mut replica_client);
    assert_eq!(replica_client.call(&["GET", "n"]), bulk("2"));
}
