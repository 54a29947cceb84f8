//! HIMPORT and the lifetime of its fieldsets.

use crate::harness::{Client, Reply, Server, bulk, error, status};

const UNKNOWN: &str = "ERR no such fieldset";

fn call(client: &mut Client, request: &str) -> Reply {
    client.call(&request.split_whitespace().collect::<Vec<_>>())
}

#[test]
fn himport_set_replaces_a_hash_also_in_the_aof() {
    let server = Server::with_config("appendonly yes\nenable-debug-command yes\n");
    let client = &mut server.client();
    for request in ["HSET h old 1", "EXPIRE h 1000", "SET s v"] {
        call(client, request);
    }
    assert_eq!(call(client, "HIMPORT PREPARE f name id age"), status("OK"));
    assert_eq!(call(client, "HIMPORT PREPARE f a b a"), error("ERR duplicate field name in fieldset"));
    assert_eq!(call(client, "HIMPORT SET h f ann"), error("ERR value count does not match fieldset field count"));
    assert!(call(client, "HIMPORT SET s f ann 1 30").text().starts_with("WRONGTYPE"));
    assert_eq!(call(client, "HIMPORT SET h f ann 1 30"), status("OK"));
    for _ in 0..2 {
        assert_eq!(call(client, "HGETALL h").list(), ["id", "1", "age", "30", "name", "ann"].map(bulk));
        assert_eq!(call(client, "TTL h"), Reply::Int(-1));
        assert_eq!(call(client, "DEBUG LOADAOF"), status("OK"));
    }
}

#[test]
fn fieldsets_belong_to_one_connection_or_script() {
    let server = Server::start();
    let client = &mut server.client();
    for name in ["f", "g", "h"] {
        call(client, &format!("HIMPORT PREPARE {name} a"));
    }
    assert_eq!(call(&mut server.client(), "HIMPORT SET k f 1"), error(UNKNOWN));
    let (prepare, set) =
        ("redis.call('HIMPORT', 'PREPARE', 'f', 'b')", "return redis.pcall('HIMPORT', 'SET', 'k', 'f', 2)");
    assert_eq!(client.call(&["EVAL", &format!("{prepare} {set}"), "0"]), status("OK"));
    assert_eq!(client.call(&["EVAL", set, "0"]), error(UNKNOWN));
    assert_eq!(call(client, "HIMPORT SET k f 1"), status("OK"));
    assert_eq!(call(client, "HKEYS k").list(), [bulk("a")]);
    assert_eq!(call(client, "HIMPORT DISCARD f"), Reply::Int(1));
    assert_eq!(call(client, "HIMPORT DISCARD f"), Reply::Int(0));
    assert_eq!(call(client, "HIMPORT DISCARDALL"), Reply::Int(2));
    call(client, "HIMPORT PREPARE f a");
    call(client, "RESET");
    assert_eq!(call(client, "HIMPORT SET k f 1"), error(UNKNOWN));
}

#[test]
fn fieldsets_count_towards_maxmemory_clients() {
    let server = Server::with_config("maxmemory-clients 1mb\n");
    let (mut client, field) = (server.client(), "f".repeat(10_000));
    let mut prepare = |name: &str| client.try_call(&[&["HIMPORT", "PREPARE", name, &field]]).is_some();
    assert!((0..200).all(|_| prepare("same")));
    assert!(!(0..200).all(|i| prepare(&i.to_string())));
    assert_eq!(server.client().info("evicted_clients"), "1");
}
