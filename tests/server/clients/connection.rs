//! Connection and server commands: HELLO, AUTH, RESET, CLIENT, DEBUG, FLUSHALL and MODULE.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{MsgFlags, send};

use crate::harness::{Client, Reply, Server, bulk, encode_request, error, status, wait_until};

const DEBUG: &str = "enable-debug-command local\nsave \"\"\n";

/// Returns one field of this connection's CLIENT INFO.
fn client_info_field(client: &mut Client, field: &str) -> String {
    field_of(&client.call(&["CLIENT", "INFO"]).text(), field)
}

fn field_of(line: &str, field: &str) -> String {
    let value = line.split_whitespace().find_map(|f| f.strip_prefix(&format!("{field}=")));
    value.unwrap_or_else(|| panic!("{field} in {line}")).to_string()
}

#[test]
fn hello_switches_the_protocol_and_describes_the_server() {
    let server = Server::start();
    let mut client = server.client();
    let Reply::Map(map) = client.call(&["HELLO", "3", "SETNAME", "me"]) else { panic!("a map") };
    assert_eq!(map[..4], [bulk("server"), bulk("redis"), bulk("version"), bulk("7.4.0")]);
    assert_eq!(map[4..6], [bulk("proto"), Reply::Int(3)]);
    assert_eq!(map[8..12], [bulk("mode"), bulk("standalone"), bulk("role"), bulk("master")]);
    assert_eq!(map[12..], [bulk("modules"), client.call(&["MODULE", "LIST"])]);
    assert_eq!(client.call(&["CLIENT", "GETNAME"]), bulk("me"));
    assert_eq!(
        (client_info_field(&mut client, "resp"), client_info_field(&mut client, "name")),
        ("3".into(), "me".into())
    );
    assert_matches!(client.call(&["HELLO", "2"]), Reply::Array(_));
    assert_eq!(client.call(&["HELLO", "4"]), error("NOPROTO unsupported protocol version"));
    assert_eq!(client.call(&["HELLO", "3", "NOSUCH"]), error("ERR Syntax error in HELLO option 'NOSUCH'"));
    assert_eq!(client_info_field(&mut client, "resp"), "2");
}

#[test]
fn cluster_commands_fail_without_cluster_mode() {
    let server = Server::start();
    let mut client = server.client();
    for command in ["READONLY", "READWRITE", "ASKING"] {
        assert_eq!(client.call(&[command]), error("ERR This instance has cluster support disabled"));
    }
    assert_eq!(client.call(&["READONLY", "1"]), error("ERR wrong number of arguments for 'readonly' command"));
    for request in [&["CLUSTER", "SLOTS"][..], &["CLUSTER", "HELP"], &["cluster", "keyslot", "a"]] {
        assert_eq!(client.call(request), error("ERR This instance has cluster support disabled"));
    }
    assert_eq!(client.call(&["CLUSTER"]), error("ERR wrong number of arguments for 'cluster' command"));
    assert_eq!(client.call(&["CLUSTER", "X"]), error("ERR unknown subcommand 'X'. Try CLUSTER HELP."));
    let misused = error("ERR wrong number of arguments for 'cluster|slots' command");
    assert_eq!(client.call(&["CLUSTER", "SLOTS", "x"]), misused);
    let rules = ["ACL", "SETUSER", "bob", "on", "nopass", "+readonly", "+cluster", "-cluster|reset"];
    assert_eq!(client.call(&rules), status("OK"));
    assert_eq!(client.call(&["ACL", "DRYRUN", "bob", "CLUSTER", "SLOTS"]), status("OK"));
    assert_eq!(client.call(&["ACL", "DRYRUN", "bob", "READONLY"]), status("OK"));
}

#[test]
fn rejected_exec_replies_execabort_even_without_multi() {
    let server = Server::start();
    let mut client = server.client();
    let misused = "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    assert_eq!(client.call(&["EXEC", "x"]), error(misused));
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["EXEC", "x"]), error(misused));
    assert_eq!(client.call(&["EXEC"]), error("ERR EXEC without MULTI"));
    client.call(&["CONFIG", "SET", "requirepass", "secret"]);
    let noauth = error("EXECABORT Transaction discarded because of: NOAUTH Authentication required.");
    assert_eq!(server.client().call(&["EXEC"]), noauth);
}

#[test]
fn requirepass_rejects_unauthenticated_clients() {
    let server = Server::with_config("requirepass secret\n");
    let mut client = server.client();
    let noauth = error("NOAUTH Authentication required.");
    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    assert_eq!(client.call(&["GET", "a"]), noauth);
    assert!(client.call(&["HELLO", "3"]).text().starts_with("NOAUTH HELLO must be called"));
    assert_eq!(client.call(&["AUTH", "secre"]), wrong);
    assert_eq!(client.call(&["AUTH", "other", "secret"]), wrong);
    assert_eq!(client.call(&["AUTH", "default", "secret"]), status("OK"));
    assert_eq!(client.call(&["GET", "a"]), Reply::Nil);
    assert_eq!(client.call(&["RESET"]), status("RESET"));
    assert_eq!(client.call(&["GET", "a"]), noauth);
    assert_matches!(client.call(&["HELLO", "3", "AUTH", "default", "secret"]), Reply::Map(_));
    assert_eq!(client.call(&["GET", "a"]), Reply::Nil);
}

#[test]
fn unauthenticated_client_has_a_small_output_buffer_limit() {
    let server = Server::with_config("requirepass secret\n");
    let send_pings = |count| {
        let mut client = server.client();
        client.send_raw(&b"PING\r\n".repeat(count));
        client.half_close();
        client.read_until_closed()
    };
    let refusal = b"-NOAUTH Authentication required.\r\n";
    assert_eq!(send_pings(400), refusal.repeat(400));
    assert_eq!(send_pings(600), b"");
    let mut client = server.client();
    client.call(&["AUTH", "secret"]);
    assert_eq!(client.info("client_output_buffer_limit_disconnections"), "1");
    client.send_raw(&b"PING\r\n".repeat(4000));
    assert!((0..4000).all(|_| client.reply() == status("PONG")));
}

#[test]
fn auth_reports_that_no_password_is_configured() {
    let server = Server::start();
    let mut client = server.client();
    assert!(client.call(&["AUTH", "x"]).text().starts_with("ERR AUTH <password> called without any password"));
    assert_eq!(client.call(&["AUTH", "default", "x"]), status("OK"));
}

#[test]
fn ping_replies_with_an_array_to_a_resp2_subscriber() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SUBSCRIBE", "news"]);
    assert_eq!(client.call(&["PING"]), Reply::Array(vec![bulk("pong"), bulk("")]));
    assert_eq!(client.call(&["PING", "x"]), Reply::Array(vec![bulk("pong"), bulk("x")]));
    assert_eq!(client.call(&["RESET"]), status("RESET"));
    assert_eq!(client.call(&["PING"]), status("PONG"));
}

#[test]
fn reset_clears_the_connection_state() {
    let server = Server::start();
    let mut client = server.client();
    for command in ["SELECT 3", "CLIENT SETNAME me", "CLIENT NO-TOUCH on", "WATCH a", "MULTI", "GET a"] {
        client.call(&command.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(client.call(&["RESET"]), status("RESET"));
    let line = client.call(&["CLIENT", "INFO"]).text();
    let fields = ["db", "name", "flags", "multi"].map(|f| field_of(&line, f));
    assert_eq!(fields, ["0", "", "N", "-1"]);
    assert_eq!(client.call(&["EXEC"]), error("ERR EXEC without MULTI"));
}

#[test]
fn quit_closes_the_connection_even_with_client_reply_off() {
    let server = Server::start();
    let mut client = server.client();
    client.send_raw(b"QUIT\r\nPING\r\n");
    assert_eq!(client.read_until_closed(), b"+OK\r\n");
    let mut silent = server.client();
    silent.send_raw(b"CLIENT REPLY OFF\r\nQUIT\r\n");
    assert_eq!(silent.read_until_closed(), b"");
}

#[test]
fn client_reply_skip_and_off_suppress_replies() {
    let server = Server::start();
    let mut client = server.client();
    client.send_raw(b"CLIENT REPLY SKIP\r\nPING a\r\nPING b\r\n");
    assert_eq!(client.reply(), bulk("b"));
    client.send_raw(b"CLIENT REPLY SKIP\r\nNOSUCH\r\nPING c\r\n");
    assert_eq!(client.reply(), bulk("c"));
    client.send_raw(b"CLIENT REPLY OFF\r\nPING d\r\nNOSUCH\r\nCLIENT REPLY SKIP\r\nCLIENT REPLY ON\r\nPING e\r\n");
    assert_eq!((client.reply(), client.reply()), (status("OK"), bulk("e")));
}

#[test]
fn client_list_shows_each_connection_in_one_line() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["CLIENT", "SETINFO", "lib-name", "redis-x"]);
    client.call(&["CLIENT", "SETINFO", "LIB-VER", "1.2"]);
    assert_eq!(
        client.call(&["CLIENT", "SETINFO", "lib-ver", "a b"]),
        error("ERR lib-ver cannot contain spaces, newlines or special characters.")
    );
    other.call(&["PSUBSCRIBE", "x*"]);
    let text = client.call(&["CLIENT", "LIST"]).text();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    let names: Vec<&str> = lines[0].split_whitespace().map(|f| f.split_once('=').unwrap().0).collect();
    let wanted = "id addr laddr fd name age idle flags db sub psub ssub multi qbuf qbuf-free argv-mem multi-mem rbs rbp \
                  obl oll omem tot-mem events cmd user redir resp lib-name lib-ver watch tot-net-in tot-net-out tot-cmds";
    assert_eq!(names, wanted.split_whitespace().collect::<Vec<_>>());
    let mine = ["qbuf", "argv-mem", "cmd", "lib-name", "lib-ver"].map(|f| field_of(lines[0], f));
    assert_eq!(mine, ["26", "10", "client|list", "redis-x", "1.2"]);
    let theirs = ["flags", "psub", "cmd"].map(|f| field_of(lines[1], f));
    assert_eq!(theirs, ["P", "1", "psubscribe"]);
    let listeners = client.call(&["CLIENT", "LIST", "TYPE", "pubsub"]).text();
    assert_eq!(field_of(&listeners, "id"), field_of(lines[1], "id"));
    let no_match = client.call(&["CLIENT", "LIST", "ID", "999", "998"]);
    assert_eq!(no_match, bulk(""));
}

#[test]
fn killed_blocked_client_does_not_consume_an_element() {
    let server = Server::start();
    let (mut client, mut waiter) = (server.client(), server.client());
    let Reply::Int(id) = waiter.call(&["CLIENT", "ID"]) else { panic!("an id") };
    waiter.send(&["BLPOP", "queue", "0"]);
    wait_until("the client to block", || {
        field_of(&client.call(&["CLIENT", "LIST", "ID", &id.to_string(), "0"]).text(), "flags") == "b"
    });
    client.send_raw(format!("CLIENT KILL ID {id}\r\nRPUSH queue kept\r\nLRANGE queue 0 -1\r\n").as_bytes());
    assert_eq!((client.reply(), client.reply()), (Reply::Int(1), Reply::Int(1)));
    assert_eq!(client.reply(), Reply::Array(vec![bulk("kept")]));
    assert_eq!(waiter.read_until_closed(), b"");
}

#[test]
fn client_kill_matches_addresses_and_replies_before_closing_itself() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.call(&["CLIENT", "KILL", "1.2.3.4:5"]), error("ERR No such client"));
    assert_eq!(client.call(&["CLIENT", "KILL", "MAXAGE", "1000", "SKIPME", "no"]), Reply::Int(0));
    let addr = client_info_field(&mut client, "addr");
    assert_eq!(client.call(&["CLIENT", "KILL", "ADDR", &addr]), Reply::Int(0));
    assert_eq!(client.call(&["CLIENT", "KILL", &addr]), status("OK"));
    assert_eq!(client.read_until_closed(), b"");
}

#[test]
fn client_list_reports_traffic_and_command_counters() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    let fields = ["watch", "tot-net-in", "tot-net-out", "tot-cmds"];
    let mut listed = |id: &str| {
        let text = client.call(&["CLIENT", "LIST", "ID", id]).text();
        fields.map(|name| field_of(&text, name).parse::<usize>().unwrap())
    };
    let Reply::Int(id) = other.call(&["CLIENT", "ID"]) else { panic!("an id") };
    let id = id.to_string();
    let [_, received, sent, commands] = listed(&id);
    assert_eq!((received, commands), (encode_request(&["CLIENT", "ID"]).len(), 1));
    // The value is larger than a single read.
    let value = "x".repeat(300_000);
    other.call(&["SET", "k", &value]);
    other.call(&["WATCH", "k", "l", "k"]);
    other.call(&["GET", "k"]);
    let requests = [
        encode_request(&["SET", "k", &value]),
        encode_request(&["WATCH", "k", "l", "k"]),
        encode_request(&["GET", "k"]),
    ];
    let replies = "+OK\r\n+OK\r\n$300000\r\n\r\n".len() + value.len();
    assert_eq!(listed(&id), [2, received + requests.concat().len(), sent + replies, commands + 3]);
    // The client's command count in CLIENT LIST does not include a blocked command until it completes.
    other.send(&["BLPOP", "q", "0"]);
    wait_until("the client to block", || listed(&id)[1] > received + requests.concat().len());
    assert_eq!(listed(&id)[3], commands + 3);
    server.client().call(&["RPUSH", "q", "v"]);
    other.reply();
    assert_eq!(listed(&id)[3], commands + 4);
}

#[test]
fn wrong_bulk_length_closes_the_connection_before_the_command_runs() {
    let server = Server::start();
    let mut other = server.client();
    let long = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\n{}", "x".repeat(120));
    for request in ["*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nvalue\r\n", &long] {
        let mut client = server.client();
        client.send_raw(format!("PING\r\n{request}*1\r\n$4\r\nPING\r\n").as_bytes());
        let answer = "+PONG\r\n-ERR Protocol error: bulk string is not terminated by CRLF at its declared length\r\n";
        assert_eq!(String::from_utf8(client.read_until_closed()).unwrap(), answer);
        assert_eq!(other.call(&["EXISTS", "k"]), Reply::Int(0));
    }
}

#[test]
fn client_unblock_supports_timeout_and_error() {
    let server = Server::start();
    let (mut client, mut waiter) = (server.client(), server.client());
    let Reply::Int(id) = waiter.call(&["CLIENT", "ID"]) else { panic!("an id") };
    let id = id.to_string();
    assert_eq!(client.call(&["CLIENT", "UNBLOCK", &id]), Reply::Int(0));
    for (why, answer) in [("TIMEOUT", Reply::Nil), ("ERROR", error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))] {
        waiter.send(&["BLPOP", "nothing", "0"]);
        wait_until("CLIENT UNBLOCK to succeed", || client.call(&["CLIENT", "UNBLOCK", &id, why]) == Reply::Int(1));
        assert_eq!(waiter.reply(), answer);
    }
}

#[test]
fn flush_aborts_watch_only_if_the_key_existed() {
    let server = Server::with_config(DEBUG);
    let (mut client, mut watcher) = (server.client(), server.client());
    let mut commits = |prepare: &[&str], flush: &str| {
        client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
        client.call(prepare);
        client.call(&["DEBUG", "SLEEP", "0.01"]);
        watcher.call(&["WATCH", "a"]);
        assert_eq!(client.call(&[flush]), status("OK"));
        watcher.call(&["MULTI"]);
        watcher.call(&["PING"]);
        watcher.call(&["EXEC"]) != Reply::Nil
    };
    assert!(!commits(&["SET", "a", "1"], "FLUSHALL"));
    assert!(!commits(&["SET", "a", "1"], "FLUSHDB"));
    assert!(commits(&["SET", "b", "1"], "FLUSHALL"));
    // The key had already expired when WATCH ran, so FLUSHALL does not abort the transaction.
    assert!(commits(&["SET", "a", "1", "PX", "1"], "FLUSHALL"));
}

#[test]
fn debug_requires_enable_debug_command() {
    let server = Server::start();
    let mut client = server.client();
    client.send(&["DEBUG", "SLEEP", "0"]);
    let refused = client.reply().text();
    assert!(refused.starts_with("ERR DEBUG command not allowed. Restart the server with enable-debug-command"));
    // In a transaction, the command is rejected when it is queued, and the transaction is aborted.
    for forbidden in [&["DEBUG", "SLEEP", "0"][..], &["MODULE", "LOAD", "x.so"]] {
        let mut client = server.client();
        client.call(&["MULTI"]);
        client.send(forbidden);
        assert!(
            client.reply().text().contains("command not allowed. Restart the server with enable-"),
            "{forbidden:?}"
        );
        assert_eq!(client.call(&["SET", "k", "v"]), status("QUEUED"));
        assert_eq!(client.call(&["EXEC"]), error("EXECABORT Transaction discarded because of previous errors."));
        assert_eq!(client.call(&["EXISTS", "k"]), Reply::Int(0));
    }
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    assert_eq!(client.call(&["DEBUG", "SLEEP", "0"]), status("OK"));
    assert_eq!(
        client.call(&["DEBUG", "NOSUCH"]),
        error("ERR unknown subcommand or wrong number of arguments for 'NOSUCH'. Try DEBUG HELP.")
    );
}

#[test]
fn debug_digest_depends_only_on_the_data() {
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    let empty = client.call(&["DEBUG", "DIGEST"]);
    assert_eq!(empty, status(&"0".repeat(40)));
    client.call(&["MSET", "a", "1", "b", "2"]);
    let digest = client.call(&["DEBUG", "DIGEST"]);
    client.call(&["FLUSHALL"]);
    client.call(&["SET", "b", "2"]);
    assert_ne!(client.call(&["DEBUG", "DIGEST"]), digest);
    client.call(&["SET", "a", "1"]);
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);
    client.call(&["SET", "c", "1"]);
    let values = client.call(&["DEBUG", "DIGEST-VALUE", "a", "b", "c"]);
    assert!(values.list()[0] == values.list()[2] && values.list()[0] != values.list()[1]);
}

#[test]
fn debug_digest_matches_redis() {
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    for command in [
        "SET a 12 PXAT 4102444800000",
        "RPUSH l one 2 3",
        "SADD s a 7 bc",
        "HSET h f v g 2",
        "ZADD z 1.1 m -inf n",
        "XADD x 1-2 f v",
    ] {
        client.call(&command.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), status("a31149a86344814a63c1c31a938c50dad69be599"));
    let missing = client.call(&["DEBUG", "DIGEST-VALUE", "none", "x"]);
    assert_eq!(missing.list(), [status(&"0".repeat(40)), status("e447c781d6afa47d4b7e754569e4d422c853f851")]);
}

#[test]
fn incr_updates_the_value_in_place() {
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    client.call(&["SET", "n", "20000"]);
    let mut address = || {
        let line = client.call(&["DEBUG", "OBJECT", "n"]).text();
        client.call(&["INCR", "n"]);
        line.split(' ').nth(1).unwrap().to_string()
    };
    assert_eq!(address(), address());
    assert_eq!(client.call(&["DEBUG", "OBJECT", "none"]), error("ERR no such key"));
}

#[test]
fn debug_populate_creates_keys_and_keeps_existing_ones() {
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    client.call(&["SET", "k:1", "mine"]);
    assert_eq!(client.call(&["DEBUG", "POPULATE", "1000", "k", "10"]), status("OK"));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1000));
    assert_eq!(client.call(&["GET", "k:1"]), bulk("mine"));
    assert_eq!(client.call(&["GET", "k:999"]), bulk("value:999\0"));
}

#[test]
#[ignore = "slow"]
fn debug_segfault_and_panic_crash_with_a_report() {
    for (subcommand, word) in [("SEGFAULT", "crashed by signal: 11"), ("PANIC", "DEBUG PANIC called at Unix time")] {
        let mut server = Server::with_config(DEBUG);
        let mut client = server.client();
        client.send(&["DEBUG", subcommand]);
        assert_eq!(client.read_until_closed(), b"");
        assert_eq!(server.wait(), None, "the server must be killed by a signal");
        assert!(server.log().contains(word), "{subcommand}");
        let names_functions =
            server.log().split("Backtrace:").nth(1).is_some_and(|trace| trace.contains("debugCommand"));
        assert!(names_functions, "{}", server.log());
        assert!(server.log().contains("=== REDIS BUG REPORT END."), "{}", server.log());
    }
}

#[test]
fn module_load_is_protected_and_fails_for_other_modules() {
    let server = Server::start();
    let mut client = server.client();
    assert!(client.call(&["MODULE", "HELP"]).list().len() > 8);
    for request in [["MODULE", "LOAD", "/x.so"], ["MODULE", "LOADEX", "/x.so"], ["MODULE", "UNLOAD", "x"]] {
        let refused = client.call(&request).text();
        assert!(
            refused.starts_with("ERR MODULE command not allowed. Restart the server with enable-module-command"),
            "{refused}"
        );
    }
    let server = Server::with_config("enable-module-command local\n");
    let mut client = server.client();
    let loaded = client.call(&["MODULE", "LOAD", "/x.so"]);
    assert_eq!(loaded, error("ERR Error loading the extension. Only the built-in modules are supported."));
    let unloaded = client.call(&["MODULE", "UNLOAD", "x"]);
    assert_eq!(unloaded, error("ERR Error unloading module: no such module with that name"));
}

#[test]
fn input_after_tcp_urgent_data_is_read_immediately() {
    let server = Server::with_config(DEBUG);
    let mut client = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    // Keep the server asleep until all bytes have arrived. Its read then stops at the TCP urgent byte, and the kernel
    // sends no further readiness event for the bytes after it.
    let mut sleeper = server.client();
    sleeper.send(&["DEBUG", "SLEEP", "0.3"]);
    sleeper.wait_until_read();
    client.write_all(b"PI").unwrap();
    send(client.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap();
    client.write_all(b"NG\r\n").unwrap();
    let mut reply = [0; 7];
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}
