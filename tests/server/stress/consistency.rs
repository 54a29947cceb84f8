//! Tests that a command has the same effect on the master, on its replicas and during AOF replay.
//!
//! Covers commands that access expired keys or fields, commands that choose an order, and commands in the AOF of an
//! older server. Active expiry is disabled where a key must be expired but not yet deleted.

use super::{is_redis, limit_memory, start_replica, wait_for_offset_sync};
use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, status};
use crate::persistence::crash::start;

/// Starts a server from a pre-7.0 single-file AOF that contains `requests`.
fn start_with_legacy_aof(requests: &[&[&str]]) -> Server {
    let dir = TempDir::new();
    let bytes: Vec<u8> = requests.iter().flat_map(|args| encode_request(args)).collect();
    std::fs::write(dir.join("appendonly.aof"), bytes).unwrap();
    start(dir, "save \"\"\nappendonly yes\n")
}

#[test]
fn script_in_legacy_aof_can_call_select_and_ping() {
    let server = start_with_legacy_aof(&[
        &["SELECT", "0"],
        &["SET", "before", "1"],
        &["EVAL", "redis.call('SELECT', 5) redis.call('SET', KEYS[1], 1) return redis.call('PING')", "1", "inside"],
        &["SET", "behind", "1"],
    ]);
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "before", "behind"]), Reply::Int(2));
    client.call(&["SELECT", "5"]);
    assert_eq!(client.call(&["EXISTS", "inside"]), Reply::Int(1));
}

#[test]
fn script_in_legacy_aof_sees_keys_that_have_since_expired() {
    let server = start_with_legacy_aof(&[
        &["SELECT", "0"],
        &["SET", "counter", "5"],
        &["PEXPIREAT", "counter", "1600000000000"],
        &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "counter"],
        &["PERSIST", "counter"],
    ]);
    assert_eq!(server.client().call(&["GET", "counter"]), bulk("6"));
}

/// Starts a master with active expiry disabled and a replica. Returns both servers and a client of each.
fn pair_without_active_expiry() -> (Server, Server, Client, Client) {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n");
    let replica = start_replica(&server, "enable-debug-command yes\n");
    let (mut client, replica_client) = (server.client(), replica.client());
    assert_eq!(client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]), status("OK"));
    (server, replica, client, replica_client)
}

#[test]
fn sort_store_by_expired_field_matches_on_replica() {
    let (_server, _replica, mut client, mut replica_client) = pair_without_active_expiry();
    if is_redis(&mut client) {
        return; // Redis 7.0 has no hash field expiry.
    }
    for n in 1..=9 {
        client.call(&["RPUSH", "list", &n.to_string()]);
        client.call(&["HSET", &format!("h:{n}"), "weight", &(100 - n).to_string(), "stays", "1"]);
        client.call(&["HPEXPIRE", &format!("h:{n}"), "20", "FIELDS", "1", "weight"]);
    }
    client.wait_server_ms(20);
    client.call(&["SORT", "list", "BY", "h:*->weight", "STORE", "sorted"]);
    wait_for_offset_sync(&mut client, &mut replica_client);
    let sorted = ["LRANGE", "sorted", "0", "-1"];
    assert_eq!(client.call(&sorted), replica_client.call(&sorted));
}

#[test]
fn sort_store_with_equal_weights_matches_on_replica() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let mut client = server.client();
    if is_redis(&mut client) {
        return; // Redis 7.0 leaves strings with equal weights in hash table order.
    }
    client.call(&["EVAL", "for i = 1, 500 do redis.call('SADD', 'set', 'member:' .. i * 7919 % 1000) end", "0"]);
    // The replica builds its set from the RDB, so its insertion order differs.
    let replica = start_replica(&server, "");
    let mut replica_client = replica.client();
    let option_sets = [&["BY", "weight:*"][..], &["BY", "weight:*", "ALPHA"], &["BY", "nosort"]];
    for options in option_sets {
        client.call(&[&["SORT", "set"], options, &["STORE", "sorted"]].concat());
        wait_for_offset_sync(&mut client, &mut replica_client);
        let sorted = ["LRANGE", "sorted", "0", "-1"];
        assert_eq!(client.call(&sorted), replica_client.call(&sorted), "{options:?}");
    }
}

#[test]
fn key_expiry_is_propagated_despite_repl_none_in_script() {
    let (_server, _replica, mut client, mut replica_client) = pair_without_active_expiry();
    client.call(&["SET", "counter", "5", "PX", "20"]);
    client.wait_server_ms(20);
    let script = "redis.set_repl(redis.REPL_NONE) redis.call('GET', KEYS[1]) redis.set_repl(redis.REPL_ALL) \
                  return redis.call('INCR', KEYS[1])";
    assert_eq!(client.call(&["EVAL", script, "1", "counter"]), Reply::Int(1));
    wait_for_offset_sync(&mut client, &mut replica_client);
    assert_eq!(replica_client.call(&["GET", "counter"]), bulk("1"));
    assert_eq!(replica_client.call(&["TTL", "counter"]), Reply::Int(-1));
}

#[test]
#[ignore = "slow"]
fn replica_output_buffer_does_not_cause_eviction() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nmaxmemory-policy allkeys-random\n");
    let replica = start_replica(&server, "");
    let (mut client, mut replica_client) = (server.client(), replica.client());
    limit_memory(&mut client, 2 << 20);
    // Write eight times as much as `maxmemory` leaves free. All of it is also buffered for the replica.
    client.call(&["EVAL", "for i = 1, 16000 do redis.call('SET', 'k' .. i, string.rep('x', 1000)) end", "0"]);
    wait_for_offset_sync(&mut client, &mut replica_client);
    client.call(&["SET", "k", "1"]);
    let Reply::Int(keys) = client.call(&["DBSIZE"]) else { panic!("no size") };
    assert!(keys > 100, "{keys} keys are left");
}

#[test]
fn xreadgroup_history_read_propagates_new_consumer() {
    let server = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let replica = start_replica(&server, "");
    let (mut client, mut replica_client) = (server.client(), replica.client());
    if is_redis(&mut client) {
        return; // Redis 7.0 replicates a new consumer only once an entry is delivered to it.
    }
    client.call(&["XADD", "s", "1-1", "a", "b"]);
    client.call(&["XGROUP", "CREATE", "s", "g", "0"]);
    client.call(&["XREADGROUP", "GROUP", "g", "consumer", "STREAMS", "s", "0"]);
    client.call(&["SET", "behind", "1"]);
    wait_for_offset_sync(&mut client, &mut replica_client);
    let count = |client: &mut Client| client.call(&["XINFO", "CONSUMERS", "s", "g"]).list().len();
    assert_eq!(count(&mut client), count(&mut replica_client));
}

/// On the replica, deleting the last field deletes the hash along with its TTL. The master must therefore not keep the
/// key's TTL for the recreated hash either.
#[test]
fn hash_recreated_after_last_field_expires_has_no_ttl_on_master_or_replica() {
    let (_master, _replica, mut client, mut replica_client) = pair_without_active_expiry();
    if is_redis(&mut client) {
        return; // Redis 7.0 has no hash field expiry.
    }
    client.call(&["HSETEX", "h", "PX", "10", "FIELDS", "1", "f", "5"]);
    client.call(&["EXPIRE", "h", "1000"]);
    client.wait_server_ms(10);
    assert_eq!(client.call(&["HINCRBY", "h", "f", "1"]), Reply::Int(1));
    wait_for_offset_sync(&mut client, &mut replica_client);
    assert_eq!((client.call(&["TTL", "h"]), replica_client.call(&["TTL", "h"])), (Reply::Int(-1), Reply::Int(-1)));
}
