//! Active defragmentation releases memory after mass deletion, without changing the data, also under concurrent writes.

use crate::harness::{Client, Reply, Server, encode_request, status, wait_until};

const KEYS: usize = 60_000;

/// Sends one request for each number, and asserts that none fails.
fn send_for_each(client: &mut Client, numbers: impl Iterator<Item = usize>, request: impl Fn(usize) -> Vec<String>) {
    let numbers: Vec<usize> = numbers.collect();
    for some in numbers.chunks(1000) {
        client.send_raw(&some.iter().flat_map(|n| encode_request(&request(*n))).collect::<Vec<u8>>());
        for n in some {
            let reply = client.reply();
            assert!(!matches!(reply, Reply::Error(_)), "{n}: {reply:?}");
        }
    }
}

fn frag_bytes(client: &mut Client) -> usize {
    client.info("allocator_frag_bytes").parse().expect("a number")
}

#[test]
#[ignore = "slow"]
fn active_defrag_empties_sparse_pages_while_clients_write() {
    let server = Server::with_config(
        "activedefrag no\nactive-defrag-ignore-bytes 1mb\nactive-defrag-cycle-min 60\nenable-debug-command yes\n",
    );
    let mut client = server.client();
    let key = |n: usize| format!("key:{n}");
    send_for_each(&mut client, 0..KEYS, |n| match n % 3 {
        0 => vec!["SET".into(), key(n), "v".repeat(40 + n % 200)],
        1 => vec!["SET".into(), key(n), "v".repeat(90), "EX".into(), "1000".into()],
        _ => vec!["HSET".into(), key(n), "field".into(), "w".repeat(n % 60)],
    });
    send_for_each(&mut client, (0..KEYS).filter(|n| n % 12 != 0), |n| vec!["DEL".into(), key(n)]);
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert_eq!(client.call(&["CONFIG", "SET", "activedefrag", "yes"]), status("OK"));
    wait_until("entries have moved", || client.info("active_defrag_hits") != "0");
    send_for_each(&mut client, KEYS..KEYS + 2000, |n| vec!["SET".into(), key(n), "new".into()]);
    send_for_each(&mut client, KEYS..KEYS + 2000, |n| vec!["DEL".into(), key(n)]);
    wait_until("all passes are over", || {
        client.info("active_defrag_running") == "0" && frag_bytes(&mut client) < 3 << 20
    });
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(KEYS as i64 / 12));
}

/// Aggressive active defragmentation settings. A defragmentation pass may start while the test is still removing
/// members, so the thresholds are low enough for the remaining fragmentation to trigger another pass.
const EAGER: &str =
    "activedefrag yes\nactive-defrag-ignore-bytes 100kb\nactive-defrag-cycle-min 60\nenable-debug-command yes\n";

/// The commands that add and remove a member of each large collection.
const COLLECTIONS: [(&[&str], &str); 3] =
    [(&["HSET", "k", "", "value"], "HDEL"), (&["SADD", "k", ""], "SREM"), (&["ZADD", "k", "1", ""], "ZREM")];

fn with_member(words: &[&str], n: usize) -> Vec<String> {
    words.iter().map(|word| if word.is_empty() { format!("{n:090}") } else { word.to_string() }).collect()
}

fn info_number(client: &mut Client, field: &str) -> usize {
    client.info(field).parse().expect("a number")
}

#[test]
#[ignore = "slow"]
fn memory_of_removed_members_is_immediately_usable_under_maxmemory() {
    for (add, remove) in COLLECTIONS {
        let server = Server::start();
        let mut client = server.client();
        send_for_each(&mut client, 0..KEYS, |n| with_member(add, n));
        let limit = (info_number(&mut client, "used_memory") - 200_000).to_string();
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit]), status("OK"));
        assert!(client.call(&["SET", "other", "v"]).text().starts_with("OOM"));
        // Remove so few members that no page becomes empty and defragmentation moves nothing. New members must reuse
        // the freed space.
        send_for_each(&mut client, (0..KEYS).step_by(6), |n| with_member(&[remove, "k", ""], n));
        send_for_each(&mut client, KEYS..KEYS + KEYS / 20, |n| with_member(add, n));
    }
}

#[test]
#[ignore = "slow"]
fn shrunken_large_collection_releases_its_pages() {
    for (add, remove) in COLLECTIONS {
        let server = Server::with_config(EAGER);
        let mut client = server.client();
        let empty = info_number(&mut client, "used_memory");
        send_for_each(&mut client, 0..KEYS, |n| with_member(add, n));
        send_for_each(&mut client, (0..KEYS).filter(|n| n % 10 != 0), |n| with_member(&[remove, "k", ""], n));
        // After MOVE, the value's unused space must count for the new database, so that defragmentation releases it
        // there.
        assert_eq!(client.call(&["MOVE", "k", "1"]), Reply::Int(1));
        client.call(&["SELECT", "1"]);
        let digest = client.call(&["DEBUG", "DIGEST"]);
        wait_until("the pages to be released", || {
            matches!(client.call(&["MEMORY", "USAGE", "k"]), Reply::Int(..2_000_000))
        });
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);
        client.call(&["DEL", "k"]);
        wait_until("used_memory to return to its baseline", || {
            info_number(&mut client, "used_memory").abs_diff(empty) < 300_000
        });
    }
}

#[test]
#[ignore = "slow"]
fn memory_of_expired_hash_fields_is_released() {
    let server = Server::with_config(EAGER);
    let mut client = server.client();
    send_for_each(&mut client, 0..KEYS, |n| {
        with_member(&["HSETEX", "k", "PX", if n % 10 == 0 { "1000000" } else { "2000" }, "FIELDS", "1", "", "v"], n)
    });
    wait_until("the pages to be released", || {
        client.call(&["HLEN", "k"]) == Reply::Int(KEYS as i64 / 10)
            && matches!(client.call(&["MEMORY", "USAGE", "k"]), Reply::Int(..4_000_000))
    });
    assert_eq!(client.call(&["DEL", "k"]), Reply::Int(1));
}

/// Runs `add` for each element `n` of each key `k`, with a string `v` of `len` bytes. Neighbouring blocks then belong to
/// different keys. Deletes three quarters of the keys, and asserts that defragmentation releases their slabs.
fn assert_slabs_are_released(add: &str, keys: usize, elements: usize, len: usize) {
    let server = Server::with_config("activedefrag yes\nactive-defrag-cycle-min 60\nenable-debug-command yes\n");
    let mut client = server.client();
    let fill = format!(
        "local v = string.rep('v', {len}) for n = 1, {elements} do for k = 1, {keys} do redis.call({add}) end end"
    );
    assert_eq!(client.call(&["EVAL", &fill, "0"]), Reply::Nil, "{add}");
    let thin_out = format!("for k = 1, {keys} do if k % 4 > 0 then redis.call('DEL', k) end end");
    assert_eq!(client.call(&["EVAL", &thin_out, "0"]), Reply::Nil);
    // The replies show the order of a table, which the digest ignores.
    let state = |client: &mut Client| {
        [&["DEBUG", "DIGEST"][..], &["HKEYS", "4"], &["SMEMBERS", "4"]].map(|request| client.call(request))
    };
    let before = state(&mut client);
    wait_until(&format!("fragmentation after {add}"), || frag_bytes(&mut client) > 5 << 20);
    client.call(&["CONFIG", "SET", "active-defrag-ignore-bytes", "100kb"]);
    wait_until(&format!("defragmentation after {add}"), || frag_bytes(&mut client) < 3 << 20);
    assert!(state(&mut client) == before, "{add}");
    assert_eq!(client.call(&["FLUSHALL", "SYNC"]), status("OK"));
}

#[test]
#[ignore = "slow"]
fn active_defrag_moves_hashes_and_sets_without_changing_their_order() {
    assert_slabs_are_released("'HSET', k, n, v", 1000, 40, 300);
    assert_slabs_are_released("'HSET', k, n, v", 4, 3000, 1100);
    assert_slabs_are_released("'HSETEX', k, 'EX', 9000, 'FIELDS', 1, n .. v, 'x'", 200, 100, 300);
    assert_slabs_are_released("'SADD', k, n .. v", 200, 200, 300);
}

#[test]
#[ignore = "slow"]
fn active_defrag_moves_small_and_large_sorted_sets_lists_and_streams() {
    assert_slabs_are_released("'ZADD', k, n, n .. v", 1000, 40, 300);
    assert_slabs_are_released("'ZADD', k, n, n .. v", 4, 3000, 1100);
    for (keys, elements) in [(1200, 2), (4, 600)] {
        assert_slabs_are_released("'RPUSH', k, v", keys, elements, 4500);
        assert_slabs_are_released("'XADD', k, n, 'f', v", keys, elements, 4500);
    }
}

#[test]
#[ignore = "slow"]
fn active_defrag_moves_json_documents() {
    assert_slabs_are_released("'JSON.SET', k, '$', cjson.encode({v})", 10_000, 1, 1100);
}

#[test]
fn active_defrag_keeps_the_rules_of_time_series() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["TS.CREATE", "source"]);
    client.call(&["TS.CREATE", "sums"]);
    assert_eq!(client.call(&["TS.CREATERULE", "source", "sums", "AGGREGATION", "sum", "10"]), status("OK"));
    let state = |client: &mut Client| ["source", "sums"].map(|key| client.call(&["TS.INFO", key]));
    let before = state(&mut client);
    let eager = ["active-defrag-ignore-bytes", "1", "active-defrag-threshold-lower", "0", "activedefrag", "yes"];
    assert_eq!(client.call(&[&["CONFIG", "SET"][..], &eager].concat()), status("OK"));
    wait_until("a pass to end", || {
        client.info("active_defrag_hits") != "0" && client.info("active_defrag_running") == "0"
    });
    assert_eq!(state(&mut client), before);
}
