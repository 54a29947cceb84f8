//! Smoke tests: PING, SET, GET, inline commands, shutdown and command-line options.

use crate::harness::{Reply, Server, TempDir, bulk, error, run, status};

#[test]
fn ping_set_get() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.call(&["PING"]), status("PONG"));
    assert_eq!(client.call(&["PING", "hello"]), bulk("hello"));
    assert_eq!(client.call(&["SET", "key", "value"]), status("OK"));
    assert_eq!(client.call(&["GET", "key"]), bulk("value"));
    assert_eq!(client.call(&["NOSUCH", "a"]).text(), "ERR unknown command 'NOSUCH', with args beginning with: 'a' ");
}

#[test]
fn inline_commands_and_quotes() {
    let server = Server::start();
    let mut client = server.client();
    client.send_raw(b"PING\r\n\r\nSET k \"a b\\n\"\nGET k\r\n");
    assert_eq!(client.reply(), status("PONG"));
    assert_eq!(client.reply(), status("OK"));
    assert_eq!(client.reply(), bulk("a b\n"));
    client.send_raw(b"SET k \"open\r\n");
    assert_eq!(client.reply(), error("ERR Protocol error: unbalanced quotes in request"));
    assert_eq!(client.read_until_closed(), b"");
}

#[test]
fn a_pipeline_is_answered_in_order() {
    let server = Server::start();
    let mut client = server.client();
    for i in 0..1000 {
        client.send(&["SET", &format!("key:{i}"), &i.to_string()]);
        client.send(&["GET", &format!("key:{i}")]);
    }
    for i in 0..1000 {
        assert_eq!(client.reply(), status("OK"));
        assert_eq!(client.reply(), bulk(&i.to_string()));
    }
}

#[test]
fn request_sent_byte_by_byte_is_parsed() {
    let server = Server::start();
    let mut client = server.client();
    for byte in b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\na\r\nb\x00\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n" {
        client.send_raw(&[*byte]);
    }
    assert_eq!(client.reply(), status("OK"));
    assert_eq!(client.reply(), bulk("a\r\nb\0"));
}

#[test]
fn http_request_closes_connection_before_body_is_executed() {
    let server = Server::with_config("save \"\"\nrequirepass secret\n");
    let heads = ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n", "*1\r\n$4\r\npost\r\n"];
    for head in heads {
        let mut browser = server.client();
        browser.send_raw(format!("AUTH secret\r\n{head}\r\nSET planted 1\r\n").as_bytes());
        browser.read_until_closed();
        let mut client = server.client();
        assert_eq!(client.call(&["AUTH", "secret"]), status("OK"));
        assert_eq!(client.call(&["GET", "planted"]), Reply::Nil, "{head}");
    }
    // The warning is rate-limited, because a client could trigger it thousands of times.
    assert_eq!(server.log().matches("Possible SECURITY ATTACK detected. ").count(), 1);
}

#[test]
fn shutdown_exits_with_0_and_logs_final_message() {
    let mut server = Server::start();
    let mut client = server.client();
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(client.read_until_closed(), b"");
    assert_eq!(server.wait(), Some(0));
    assert!(server.log().contains("ready to exit, bye bye"));
    assert!(!server.dir.join("dump.rdb").exists());
}

#[test]
fn sigterm_exits_with_0_and_saves_if_save_points_exist() {
    let mut server = Server::with_config("save 900 1\n");
    server.client().call(&["SET", "kept", "yes"]);
    assert_eq!(server.stop(), Some(0));
    assert!(server.dir.join("dump.rdb").exists());
}

/// A key used as a lock must get its full TTL, however long the earlier commands in the same event loop iteration took.
#[test]
fn slow_commands_do_not_shorten_ttl_of_later_set() {
    const TTL_MS: i64 = 1_000_000;
    let server = Server::with_config("save \"\"\nslowlog-log-slower-than -1\n");
    let mut client = server.client();
    let text = "abcdefghij".repeat(200);
    client.call(&["MSET", "a", &text, "b", &text]);
    let sent = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    client.send_raw(format!("{}SET lock me PX {TTL_MS}\r\n", "LCS a b LEN\r\n".repeat(20)).as_bytes());
    (0..20).for_each(|_| assert_eq!(client.reply(), Reply::Int(text.len() as i64)));
    assert_eq!(client.reply(), status("OK"));
    let stats = client.info("cmdstat_lcs");
    let spent_us: i64 = stats.split(['=', ',']).nth(3).unwrap().parse().unwrap();
    let Reply::Int(expire_at) = client.call(&["PEXPIRETIME", "lock"]) else { panic!("expected an expire time") };
    assert!(
        expire_at >= sent + spent_us / 1000 + TTL_MS - 2,
        "{stats}: the key expires {} ms after the request was sent",
        expire_at - sent
    );
}

#[test]
fn restart_restores_unexpired_keys() {
    let mut server = Server::with_config("");
    server.client().call(&["SET", "kept", "yes"]);
    server.client().call(&["SET", "short", "no", "PX", "1"]);
    assert_eq!(server.stop(), Some(0));
    let dir = std::mem::replace(&mut server.dir, TempDir::new());
    let again = Server::in_dir(dir, "");
    assert_eq!(again.client().call(&["GET", "kept"]), bulk("yes"));
    assert_eq!(again.client().call(&["GET", "short"]), Reply::Nil);
}

#[test]
fn version_and_help_have_their_exit_codes() {
    let dir = TempDir::new();
    let version = run(&dir, &["--version"]);
    assert_eq!(version.code, Some(0));
    assert!(version.output.starts_with("Redis server v="), "{}", version.output);
    assert_eq!(run(&dir, &["--help"]).code, Some(1));
}

#[test]
#[ignore = "slow"]
fn test_memory_and_check_system_options_run_without_server() {
    let dir = TempDir::new();
    let ended = run(&dir, &["--test-memory", "2"]);
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    assert!(ended.output.contains("Your memory passed this test."), "{}", ended.output);
    assert_eq!(run(&dir, &["--test-memory", "x"]).code, Some(1));
    let ended = run(&dir, &["--check-system"]);
    let good = ended.output.lines().filter(|line| line.ends_with("] OK")).count();
    assert_eq!(ended.code, Some(i32::from(good < 3)), "{}", ended.output);
}
