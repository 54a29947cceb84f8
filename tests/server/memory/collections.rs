//! The memory of collections of medium size, and the compatibility of small hashes with long values.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, encode_request, status, wait_until};

const KEYS: usize = 200;
/// An upper bound on the bytes of a key besides the buffer of its elements. It is less than a step between the size
/// classes in these tests.
const KEY_OVERHEAD: usize = 250;

/// Runs `command` with `arguments` on each key.
fn call_on_keys(client: &mut Client, command: &str, arguments: &[String]) {
    for number in 0..KEYS {
        let mut request = vec![command.to_owned(), format!("key:{number}")];
        request.extend_from_slice(arguments);
        client.send_raw(&encode_request(&request));
        let reply = client.reply();
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    }
}

/// Deletes all keys, and returns the bytes per key that this frees.
fn flush(client: &mut Client) -> usize {
    let before: usize = client.info("used_memory").parse().unwrap();
    assert_eq!(client.call(&["FLUSHALL", "SYNC"]), status("OK"));
    before.saturating_sub(client.info("used_memory").parse().unwrap()) / KEYS
}

#[test]
#[ignore = "slow"]
fn medium_collections_take_the_smallest_size_class() {
    let server = Server::with_config("enable-debug-command yes\n");
    let client = &mut server.client();
    let member = |number: usize| format!("m{number:059}");
    for (add, remove) in [("HSET", "HDEL"), ("SADD", "SREM"), ("ZADD", "ZREM"), ("RPUSH", "LTRIM"), ("LPUSH", "LTRIM")]
    {
        let element = |number: usize| match add {
            "HSET" => vec![member(number), "1".into()],
            "ZADD" => vec!["1".into(), member(number)],
            _ => vec![member(number)],
        };
        let elements = |count: usize| (0..count).flat_map(element).collect::<Vec<_>>();
        for history in ["bulk", "single", "deleted", "reloaded"] {
            let initial = match history {
                "single" => 33,
                "deleted" => 60,
                _ => 36,
            };
            call_on_keys(client, add, &elements(initial));
            match history {
                "single" => (33..36).for_each(|number| call_on_keys(client, add, &element(number))),
                "deleted" if remove == "LTRIM" => call_on_keys(client, remove, &["0".into(), "35".into()]),
                "deleted" => call_on_keys(client, remove, &(36..60).map(member).collect::<Vec<_>>()),
                "reloaded" => assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK")),
                _ => {}
            }
            let bytes = flush(client);
            assert!(bytes <= 2560 + KEY_OVERHEAD, "{add}, {history}: {bytes}");
        }
    }
}

#[test]
fn large_element_takes_the_smallest_size_class() {
    let server = Server::start();
    let client = &mut server.client();
    let value = "v".repeat(4200);
    call_on_keys(client, "XADD", &["*".into(), "field".into(), value.clone()]);
    assert!(flush(client) < 6144);
    call_on_keys(client, "LPUSH", &[value.clone(), value]);
    assert!(flush(client) < 5120 + 6144);
}

#[test]
fn small_hash_with_a_long_value_is_packed_but_appears_as_a_hashtable() {
    const RDB_TYPE_HASH: i64 = 4;
    let server = Server::with_config("enable-debug-command yes\n");
    let client = &mut server.client();
    let rdb_type = ["EVAL", "return redis.call('DUMP', KEYS[1]):byte(1)", "1", "h"];
    for len in [65, 3000] {
        let long = "v".repeat(len);
        client.call(&["DEL", "h"]);
        client.call(&["HSET", "h", "id", "1", "data", &long]);
        for _ in 0..2 {
            assert_eq!(client.call(&["OBJECT", "ENCODING", "h"]), bulk("hashtable"));
            assert_eq!(client.call(&rdb_type), Reply::Int(RDB_TYPE_HASH));
            assert_matches!(client.call(&["MEMORY", "USAGE", "h"]), Reply::Int(bytes) if bytes < len as i64 + 160);
            assert!(client.call(&["DEBUG", "HTSTATS-KEY", "h"]).text().contains("number of elements: 2"));
            assert_eq!(client.call(&["HSCAN", "h", "0"]).list()[1].list(), ["id", "1", "data", &long].map(bulk));
            assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
        }
        // As in Redis, only loading the hash converts it back.
        client.call(&["HDEL", "h", "data"]);
        client.call(&["COPY", "h", "copy", "REPLACE"]);
        client.call(&["HEXPIRE", "copy", "1000", "FIELDS", "1", "id"]);
        for key in ["h", "copy"] {
            assert_eq!(client.call(&["OBJECT", "ENCODING", key]), bulk("hashtable"));
        }
        assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
        assert_eq!(client.call(&["OBJECT", "ENCODING", "h"]), bulk("listpack"));
    }
}

#[test]
fn hash_that_shrinks_into_its_entry_keeps_its_ttls() {
    let server = Server::start();
    let client = &mut server.client();
    let fields: Vec<String> = (0..30).map(|number| format!("f{number:030}")).collect();
    client.call(&["MULTI"]);
    fields.iter().for_each(|field| _ = client.call(&["HSET", "h", field, "v"]));
    client.call(&["EXPIREAT", "h", "9000000000"]);
    client.call(&["HPEXPIRE", "h", "20", "FIELDS", "1", &fields[0]]);
    fields[2..].iter().for_each(|field| _ = client.call(&["HDEL", "h", field]));
    client.call(&["EXEC"]);
    wait_until("the field has expired", || client.info("expired_subkeys") == "1");
    assert_eq!(client.call(&["HKEYS", "h"]).list(), [bulk(&fields[1])]);
    assert_eq!(client.call(&["EXPIRETIME", "h"]), Reply::Int(9_000_000_000));
}

#[test]
fn capped_list_at_the_inline_limit_stays_outside_its_entry() {
    let server = Server::start();
    let client = &mut server.client();
    let element = "x".repeat(31);
    // Sixteen elements take 514 bytes. A copy is inline whenever it fits.
    (0..16).for_each(|_| _ = client.call(&["RPUSH", "list", &element]));
    for (last, is_inline) in [("14", false), ("12", true)] {
        client.call(&["LTRIM", "list", "0", last]);
        client.call(&["COPY", "list", "copy", "REPLACE"]);
        let usage = client.call(&["MEMORY", "USAGE", "list"]);
        assert_eq!(usage == client.call(&["MEMORY", "USAGE", "copy"]), is_inline, "{last}: {usage:?}");
    }
}

#[test]
fn packed_set_has_table_statistics() {
    let server = Server::with_config("enable-debug-command yes\n");
    let client = &mut server.client();
    client.call(&["SADD", "s", "1", &"x".repeat(100)]);
    assert!(client.call(&["DEBUG", "HTSTATS-KEY", "s"]).text().contains("number of elements: 2"));
}
