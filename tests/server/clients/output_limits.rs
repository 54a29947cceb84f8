//! An output limit stops the reply of a running command from growing, and changes nothing else about that command.

use crate::harness::{Client, Reply, Server, bulk, encode_request, status, wait_until};

const LIMITS: [&str; 2] = ["client-output-buffer-limit normal 1mb 0 0\n", "maxmemory-clients 4mb\n"];
const MB: usize = 1 << 20;

fn start(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("save \"\"\nenable-debug-command yes\n{config}"));
    let admin = server.client();
    (server, admin)
}

/// Runs `command` 100 times on the server, with `i` counting from 1 and a string of 500 kB in `value`.
fn fill(admin: &mut Client, command: &str) {
    let script = format!("local value = string.rep('v', 500000) for i = 1, 100 do redis.call({command}) end");
    assert_eq!(admin.call(&["EVAL", &script, "0"]), Reply::Nil);
}

fn peak_rss(server: &Server) -> usize {
    server.proc_status("VmHWM").parse::<usize>().unwrap() << 10
}

/// Checks that the requests close their connection, and take far less memory than their replies of 50 MB or more.
#[track_caller]
fn assert_closed_early(server: &Server, requests: &[&[&str]]) {
    let (mut client, before) = (server.client(), peak_rss(server));
    client.send_raw(&requests.iter().flat_map(|request| encode_request(request)).collect::<Vec<_>>());
    assert!(client.read_until_closed().len() < MB, "{}", requests[0][0]);
    let growth = peak_rss(server).saturating_sub(before);
    assert!(growth < 25 * MB, "{}: {growth}", requests[0][0]);
}

#[test]
#[ignore = "slow"]
fn output_limits_stop_a_large_reply_from_growing() {
    for config in LIMITS {
        let (server, mut admin) = start(config);
        fill(&mut admin, "'RPUSH', 'list', value");
        fill(&mut admin, "'HSET', 'hash', 'field', value");
        fill(&mut admin, "'JSON.SET', 'json:' .. i, '$', '\"' .. value .. '\"'");
        assert_closed_early(&server, &[&["LRANGE", "list", "0", "-1"]]);
        let reads = vec![&["HGET", "hash", "field"][..]; 200];
        assert_closed_early(&server, &[&[&["MULTI"][..]], &reads[..], &[&["EXEC"]]].concat());
        let keys: Vec<String> = (1..=100).map(|n| format!("json:{n}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        assert_closed_early(&server, &[&[&["JSON.MGET"], &keys[..], &["$"]].concat()]);
        assert_eq!(admin.info("client_output_buffer_limit_disconnections"), "3");
    }
}

#[test]
#[ignore = "slow"]
fn output_limits_end_sort_get_and_the_conversion_of_a_lua_table() {
    for config in LIMITS {
        let (server, mut admin) = start(config);
        admin.call(&["SETRANGE", "value:1", "999999", "v"]);
        admin.call(&["EVAL", "for i = 1, 10000 do redis.call('RPUSH', 'ids', 1) end", "0"]);
        // Each of these replies would have terabytes.
        assert_closed_early(&server, &[&[&["SORT", "ids"][..], &["GET", "value:*"].repeat(1000)].concat()]);
        for wrapped in ["{t, t}", "{map = {a = t, b = t}}", "{set = {[t] = true, [{t}] = true}}"] {
            let script = format!("local t = {{}} for i = 1, 60 do t = {wrapped} end return t");
            assert_closed_early(&server, &[&["EVAL", &script, "0"]]);
        }
        assert_closed_early(&server, &[&["EVAL", "local t = {} t[1] = t t[2] = t return t", "0"]]);
        assert_eq!(admin.call(&["EVAL", "return {'a', {'b'}}", "0"]).list()[0], bulk("a"));
    }
}

#[test]
#[ignore = "slow"]
fn writes_after_the_output_limit_are_applied_and_propagated_whole() {
    let (server, mut admin) = start(&format!("appendonly yes\nrepl-diskless-sync-delay 0\n{}", LIMITS[0]));
    let (_replica, mut replica) = start(&format!("replicaof 127.0.0.1 {}\n{}", server.port, LIMITS[0]));
    wait_until("the full sync", || replica.info("master_link_status") == "up");
    fill(&mut admin, "'RPUSH', 'list', value");
    fill(&mut admin, "'XADD', 'stream', i .. '-1', 'field', i");
    admin.call(&["XGROUP", "CREATE", "stream", "group", "0"]);
    admin.call(&["XGROUP", "CREATE", "stream", "unlimited", "0"]);
    let read = |group| ["XREADGROUP", "GROUP", group, "consumer", "MAXSIZE", "1000", "STREAMS", "stream", ">"];
    admin.call(&read("unlimited"));
    let requests: [&[&str]; 7] = [
        &["MULTI"],
        &["LPOP", "list", "90"],
        &["SORT", "list", "BY", "nosort", "GET", "#", "STORE", "sorted"],
        &["EVAL", "return redis.call('SET', 'count', #redis.call('LRANGE', 'list', 0, -1))", "0"],
        &read("group"),
        &["SET", "last", "v"],
        &["EXEC"],
    ];
    let mut client = server.client();
    client.send_raw(&requests.map(encode_request).concat());
    assert!(client.read_until_closed().len() < MB);

    assert_eq!([admin.call(&["LLEN", "list"]), admin.call(&["LLEN", "sorted"])], [Reply::Int(10), Reply::Int(10)]);
    assert_eq!(admin.call(&["MGET", "count", "last"]).list(), [bulk("10"), bulk("v")]);
    assert_eq!(admin.call(&["XPENDING", "stream", "group"]), admin.call(&["XPENDING", "stream", "unlimited"]));
    wait_until("the replica to apply the transaction", || replica.call(&["GET", "last"]) == bulk("v"));
    let digest = admin.call(&["DEBUG", "DIGEST"]);
    assert_eq!(replica.call(&["DEBUG", "DIGEST"]), digest);
    assert_eq!(admin.call(&["DEBUG", "LOADAOF"]), status("OK"));
    assert_eq!(admin.call(&["DEBUG", "DIGEST"]), digest);
}

#[test]
fn suppressed_reply_beyond_the_output_limit_keeps_the_connection() {
    let (_server, mut client) = start(LIMITS[0]);
    fill(&mut client, "'RPUSH', 'list', value");
    let requests: [&[&str]; 4] =
        [&["ECHO", "before"], &["CLIENT", "REPLY", "SKIP"], &["LRANGE", "list", "0", "-1"], &["ECHO", "after"]];
    client.send_raw(&requests.map(encode_request).concat());
    assert_eq!([client.reply(), client.reply()], [bulk("before"), bulk("after")]);
}

#[test]
fn subscriber_that_reads_gets_messages_beyond_an_earlier_output_limit() {
    let (server, mut admin) = start("client-output-buffer-limit pubsub 100kb 0 0\n");
    let mut subscriber = server.client();
    subscriber.call(&["SUBSCRIBE", "news"]);
    admin.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0"]);
    let message = "m".repeat(MB);
    assert_eq!(admin.call(&["PUBLISH", "news", &message]), Reply::Int(1));
    assert!(subscriber.reply().list()[2] == bulk(&message));
}
