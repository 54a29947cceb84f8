//! An answer is complete or an error: expansions of patterns, and queries during a scan of the existing keys.

use std::assert_matches;

use super::{CREATE, call, fill, found, index_info, start, try_call};
use crate::harness::{Client, Reply, bulk, encode_request, status, wait_until};

/// Far more keys than the first slice of a scan covers, but few enough for a debug build on a busy machine.
const KEYS: i64 = 4000;
/// A field whose scan of `KEYS` documents takes hundreds of times as long as that of the other fields.
const SLOW_FIELD: &str = "v VECTOR HNSW 10 TYPE INT8 DIM 8 DISTANCE_METRIC L2 M 512 EF_CONSTRUCTION 4096";
const KNN: &str = "FT.SEARCH i *=>[KNN·1·@v·$q] PARAMS 2 q aaaaaaaa DIALECT 2";

#[track_caller]
fn total(client: &mut Client, query: &str) -> Reply {
    call(client, &format!("FT.SEARCH i {query} LIMIT 0 1 DIALECT 2")).list()[0].clone()
}

#[track_caller]
fn assert_error(reply: &Reply, part: &str) {
    assert_matches!(reply, Reply::Error(text) if text.contains(part), "{reply:?} does not mention {part}");
}

/// Checks words without `@field:` while the TEXT field `g`, in which one key has the word "fresh", is being indexed.
#[track_caller]
fn assert_searches_only_the_old_field(client: &mut Client, keys: i64) {
    for (query, count) in
        [("running", keys), ("runn*", keys), ("fresh", 0), ("fres*", 0), ("-fresh", keys), ("\"\"", 0)]
    {
        assert_eq!(total(client, query), Reply::Int(count), "{query}");
    }
    let sum = call(client, "FT.AGGREGATE i running GROUPBY 0 REDUCE COUNT 0 AS count");
    assert_eq!(sum.list()[1].list()[1], bulk(&keys.to_string()));
    let in_script = call(client, "EVAL return·redis.call('FT.SEARCH','i','running','LIMIT','0','0') 0");
    assert_eq!(in_script.list(), [Reply::Int(keys)]);
    call(client, "FT.PROFILE i SEARCH QUERY running LIMIT 0 0");
    assert_eq!(index_info(client, "indexing"), Reply::Int(1));
}

/// Sends commands in one write, so that no background work runs between them.
fn send_together(client: &mut Client, commands: &[&str]) {
    let encode = |command: &&str| encode_request(&command.split(' ').collect::<Vec<_>>());
    client.send_raw(&commands.iter().flat_map(encode).collect::<Vec<_>>());
}

#[test]
fn search_patterns_expand_completely_unless_a_limit_is_set() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    fill(client, 3000);
    for (query, count) in
        [("word*", 3000), ("w*", 3000), ("*ord*", 3000), ("*1", 300), ("w'w?rd*'", 3000), ("%%%word%%%", 1000)]
    {
        assert_eq!(total(client, query), Reply::Int(count), "{query}");
        assert_eq!(total(client, &format!("-{query}")), Reply::Int(3000 - count), "{query}");
    }
    assert_eq!(found(client, "word*·@n:[777·777]"), "d:777");
    let sum = call(client, "FT.AGGREGATE i word* GROUPBY 0 REDUCE COUNT 0 AS count");
    assert_eq!(sum.list()[1].list()[1], bulk("3000"));

    let (_server, client) = &mut start("search-max-prefix-expansions 200\nsearch-min-prefix 2\n");
    call(client, CREATE);
    fill(client, 300);
    assert_eq!([total(client, "word*"), total(client, "w*")], [Reply::Int(200), Reply::Int(0)]);
}

#[test]
fn search_waits_for_the_scan_and_keeps_the_order_of_a_pipeline() {
    let (server, client) = &mut start("");
    fill(client, 2000);
    for (query, expected) in [
        ("FT.SEARCH i * LIMIT 0 0", "Int(2000)"),
        ("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 WITHCURSOR", "Int(1)"),
        ("FT.PROFILE i SEARCH QUERY running LIMIT 0 0", "Int(2000)"),
        ("FT.TAGVALS i g", "Array("),
    ] {
        send_together(client, &[CREATE, query, query, "FT.DROPINDEX i"]);
        assert_eq!(client.reply(), status("OK"));
        let (waited, repeated) = (client.reply(), client.reply());
        assert!(format!("{waited:?}").contains(expected), "{query}: {waited:?}");
        assert_eq!(waited.list()[0], repeated.list()[0], "{query}");
        assert_eq!(client.reply(), status("OK"));
    }

    call(client, CREATE);
    let closing = &mut server.client();
    send_together(closing, &["SWAPDB 0 1", "SWAPDB 0 1", "FT.SEARCH i * LIMIT 0 0"]);
    closing.half_close();
    assert_eq!(closing.read_until_closed(), b"+OK\r\n+OK\r\n*1\r\n:2000\r\n");
}

#[test]
fn search_waits_for_the_scan_in_resp3() {
    let (_server, client) = &mut start("");
    fill(client, 2000);
    call(client, "HELLO 3");
    send_together(client, &[CREATE, "FT.SEARCH i word* LIMIT 0 0"]);
    assert_eq!(client.reply(), status("OK"));
    let waited = client.reply();
    assert!(format!("{waited:?}").contains("Int(2000)"), "{waited:?}");
    assert_eq!(waited, call(client, "FT.SEARCH i word* LIMIT 0 0"));
}

#[test]
fn search_on_a_replica_waits_for_the_scan_while_replication_continues() {
    let (server, master) = &mut start("");
    fill(master, KEYS as usize);
    let (replica_server, replica) = &mut start(&format!("replicaof 127.0.0.1 {}\n", server.port));
    wait_until("the replica is in sync", || replica.info("master_link_status") == "up");
    // The limit holds the scan until the query arrives.
    call(replica, "CONFIG SET replica-ignore-maxmemory no maxmemory 1");
    call(master, &format!("{CREATE}; WAIT 1 0"));
    assert_error(&try_call(replica, "FT.SEARCH i *"), "paused at 'maxmemory'");
    send_together(replica, &["CONFIG SET maxmemory 0", "FT.SEARCH i * LIMIT 0 0"]);
    assert_eq!([replica.reply(), replica.reply()], [status("OK"), Reply::Array(vec![Reply::Int(KEYS)])]);

    call(master, &format!("FT.ALTER i SCHEMA ADD {SLOW_FIELD}; WAIT 1 0"));
    let waiter = &mut replica_server.client();
    waiter.send(&["FT.SEARCH", "i", "*=>[KNN 1 @v $q]", "PARAMS", "2", "q", "aaaaaaaa", "DIALECT", "2"]);
    wait_until("the query waits", || replica.info("blocked_clients") == "1");
    call(master, "FT.DROPINDEX i");
    assert_error(&waiter.reply(), "no such index");
}

#[test]
fn search_during_a_scan_fails_at_its_timeout_or_if_it_cannot_wait() {
    let (server, client) = &mut start("search-timeout 20\n");
    fill(client, KEYS as usize);
    call(client, &format!("{CREATE} {SLOW_FIELD}"));
    let hybrid = "FT.HYBRID i SEARCH running VSIM @v $q PARAMS 2 q aaaaaaaa";
    for query in ["FT.SEARCH i *", "FT.AGGREGATE i * WITHCURSOR", "FT.TAGVALS i g", hybrid] {
        assert_error(&try_call(client, query), "Timeout limit was reached while the existing keys");
    }
    assert_error(&try_call(client, "EVAL return·redis.call('FT.SEARCH','i','*') 0"), "still being indexed");
    assert_error(&call(client, "MULTI; FT.SEARCH i *; EXEC").list()[0], "still being indexed");

    let waiter = &mut server.client();
    let Reply::Int(id) = call(waiter, "CLIENT ID") else { panic!("an id is a number") };
    for (command, error) in [(&format!("CLIENT UNBLOCK {id}")[..], "Timeout"), ("FT.DROPINDEX i", "no such index")] {
        send_together(waiter, &["FT.SEARCH i * TIMEOUT 0"]);
        wait_until("the query waits", || client.info("blocked_clients") == "1");
        call(client, command);
        assert_error(&waiter.reply(), error);
    }
}

#[test]
fn search_after_alter_waits_only_if_it_names_a_new_field() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT");
    fill(client, KEYS as usize);
    call(client, &format!("FT.ALTER i SCHEMA ADD n NUMERIC {SLOW_FIELD}"));
    assert_eq!(total(client, "running"), Reply::Int(KEYS));
    assert_eq!(found(client, "*·@t:running SORTBY n DESC LIMIT 0 2"), format!("d:{} d:{}", KEYS - 1, KEYS - 2));
    call(client, "FT.ALTER i SCHEMA ADD g TEXT");
    assert_eq!(total(client, "@t:running"), Reply::Int(KEYS));
    // A write indexes the new field at once, but the other keys still lack it.
    call(client, "HSET d:0 g fresh");
    assert_searches_only_the_old_field(client, KEYS);
    for query in [KNN, "FT.SEARCH i -@n:[1·2]", "FT.SEARCH i running·@g:fresh", "FT.SEARCH i fresh INFIELDS 1 g"] {
        assert_error(&try_call(client, &format!("{query} TIMEOUT 10")), "being indexed");
    }
    assert_eq!(index_info(client, "indexing"), Reply::Int(1));
}

#[test]
fn search_after_alter_uses_the_old_fields_while_the_scan_is_paused() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT");
    fill(client, KEYS as usize);
    send_together(client, &["FT.ALTER i SCHEMA ADD g TEXT", "HSET d:0 g fresh", "CONFIG SET maxmemory 1"]);
    assert_eq!([client.reply(), client.reply(), client.reply()], [status("OK"), Reply::Int(0), status("OK")]);
    assert_error(&try_call(client, "FT.SEARCH i @g:fresh"), "paused at 'maxmemory'");
    assert_searches_only_the_old_field(client, KEYS);
    call(client, "CONFIG SET maxmemory 0");
    assert_eq!([found(client, "@g:fresh"), found(client, "fresh")], ["d:0", "d:0"]);
}

#[test]
fn search_after_alter_finds_no_word_until_the_first_text_field_is_complete() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC");
    fill(client, KEYS as usize);
    call(client, &format!("FT.ALTER i SCHEMA ADD t TEXT {SLOW_FIELD}"));
    assert_eq!([total(client, "running"), total(client, "-running")], [Reply::Int(0), Reply::Int(KEYS)]);
}

#[test]
fn search_right_after_alter_finds_the_new_field_of_a_small_database() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC");
    fill(client, 128);
    send_together(client, &["FT.ALTER i SCHEMA ADD t TEXT", "FT.SEARCH i running LIMIT 0 0"]);
    assert_eq!([client.reply(), client.reply()], [status("OK"), Reply::Array(vec![Reply::Int(128)])]);
}

#[test]
fn search_fails_while_the_scan_is_paused_and_works_right_after_the_remedy() {
    let (_server, client) = &mut start("");
    fill(client, KEYS as usize);
    // The index needs about 900 kB.
    let limit = client.info("used_memory").parse::<u64>().unwrap() + 200_000;
    call(client, &format!("CONFIG SET maxmemory {limit}; {CREATE}"));
    for query in ["FT.SEARCH i *", "FT.AGGREGATE i *", "FT.TAGVALS i g"] {
        assert_error(&try_call(client, query), "paused at 'maxmemory'");
    }
    send_together(client, &["CONFIG SET maxmemory 0", "FT.SEARCH i * LIMIT 0 0"]);
    assert_eq!([client.reply(), client.reply()], [status("OK"), Reply::Array(vec![Reply::Int(KEYS)])]);
}
