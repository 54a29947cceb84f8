//! FUNCTION and FCALL: loading, calling and dumping libraries, and their persistence and replication.
//!
//! The first two tests also pass on Redis 7.0.15 (`REDSTART_TEST_SERVER`). The function registry and the dump payload
//! have their own unit tests.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const CONFIG: &str = "save \"\"\nenable-debug-command local\n";
const LIBRARY: &str = "#!lua name=lib
local function add(a) return a + 1 end
redis.register_function('two', function() return add(1) end)
redis.register_function('put', function(keys, args) return redis.call('SET', keys[1], args[1]) end)
redis.register_function{function_name = 'see', callback = function(keys) return redis.call('GET', keys[1]) end,
  description = 'reads', flags = {'no-writes'}}";

fn load(client: &mut Client, code: &str) -> Reply {
    client.call(&["FUNCTION", "LOAD", code])
}

/// Returns the error that FUNCTION LOAD gives for a library with this code.
fn load_error(client: &mut Client, code: &str) -> String {
    match load(client, &format!("#!lua name=bad\n{code}")) {
        Reply::Error(text) => text,
        other => panic!("{code}: {other:?}"),
    }
}

/// Sends FUNCTION RESTORE with a binary payload.
fn restore(client: &mut Client, payload: &[u8], policy: &str) -> Reply {
    let mut request = format!("*4\r\n$8\r\nFUNCTION\r\n$7\r\nRESTORE\r\n${}\r\n", payload.len()).into_bytes();
    request.extend_from_slice(payload);
    request.extend_from_slice(format!("\r\n${}\r\n{policy}\r\n", policy.len()).as_bytes());
    client.send_raw(&request);
    client.reply()
}

fn library_names(client: &mut Client) -> Vec<String> {
    let list = client.call(&["FUNCTION", "LIST"]);
    let mut names: Vec<String> = list.list().iter().map(|library| library.list()[1].text()).collect();
    names.sort();
    names
}

#[test]
fn function_load_and_fcall_match_redis_7_0() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    assert_eq!(load(&mut client, LIBRARY), bulk("lib"));
    assert_eq!(load(&mut client, LIBRARY), error("ERR Library 'lib' already exists"));
    assert_eq!(client.call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]), bulk("lib"));
    assert_eq!(client.call(&["FCALL", "TWO", "0"]), Reply::Int(2));
    assert_eq!(client.call(&["FCALL", "put", "1", "k", "v"]), status("OK"));
    assert_eq!(client.call(&["FCALL_RO", "see", "1", "k"]), bulk("v"));
    let calls = [
        (&["FCALL", "nope", "x"][..], "ERR Function not found"),
        (&["FCALL", "two", "x"], "ERR Bad number of keys provided"),
        (&["FCALL", "two", "-1"], "ERR Number of keys can't be negative"),
        (&["FCALL", "two", "3", "a"], "ERR Number of keys can't be greater than number of args"),
        (&["FCALL_RO", "two", "0"], "ERR Can not execute a script with write flag using *_ro command."),
    ];
    for (call, text) in calls {
        assert_eq!(client.call(call), error(text));
    }
    let before = "ERR Error registering functions: ERR ";
    let at_load = [
        ("redis.register_function()", "wrong number of arguments to redis.register_function"),
        ("redis.register_function('f', 'g')", "second argument to redis.register_function must be a function"),
        ("redis.register_function{flags = {'zz'}}", "unknown flag given"),
        ("redis.register_function{zork = 1}", "unknown argument given to redis.register_function"),
        ("redis.call('PING')", "user_function:2: Script attempted to access nonexistent global variable 'call'"),
        ("return math", "user_function:2: Script attempted to access nonexistent global variable 'math'"),
        ("\na = 1", "user_function:3: Attempt to modify a readonly table"),
        ("redis.x = 1", "user_function:2: Attempt to modify a readonly table"),
        ("while true do end", "FUNCTION LOAD timeout"),
    ];
    for (code, text) in at_load {
        assert_eq!(load_error(&mut client, code), format!("{before}{text}"), "{code}");
    }
    assert_eq!(load_error(&mut client, "return 1"), "ERR No functions registered");
    assert_eq!(
        load_error(&mut client, "bad script"),
        "ERR Error compiling function: user_function:2: '=' expected near 'script'"
    );
    let taken = load_error(&mut client, "redis.register_function('Two', function() end)");
    assert_eq!(taken, "ERR Function Two already exists");
    assert_eq!(library_names(&mut client), ["lib"]);
    assert_eq!(client.call(&["FCALL", "two", "0"]), Reply::Int(2), "failed loads must not affect the existing library");
}

#[test]
fn fcall_errors_include_the_function_name_and_line() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    let code = "#!lua name=lib
local r = redis
redis.register_function('again', function() r.register_function('n', function() end) end)
redis.register_function('boom', function() error('x') end)
redis.register_function('unknown', function() return redis.call('nope') end)
redis.register_function('missing', function() return zork end)
redis.register_function('global', function() zork = 1 end)
redis.register_function('nil', function() return redis.register_function('x', function() end) end)
redis.register_function('json', function(keys, args) return cjson.decode(args[1]) end)
redis.register_function('caught', function() local ok, e = pcall(cjson.decode, '[') return e end)
redis.register_function('wide', function() local t = {unpack({1, 2, 3}, 0, 2147483647)} return t end)";
    assert_eq!(load(&mut client, code), bulk("lib"));
    let cases = [
        ("again", "redis.register_function can only be called on FUNCTION LOAD command script: again", 3),
        ("boom", "user_function:4: x script: boom", 4),
        ("unknown", "Unknown Redis command called from script script: unknown", 5),
        (
            "missing",
            "user_function:6: Script attempted to access nonexistent global variable 'zork' script: missing",
            6,
        ),
        ("global", "user_function:7: Attempt to modify a readonly table script: global", 7),
        ("wide", "user_function:11: too many results to unpack script: wide", 11),
        ("nil", "user_function:8: attempt to call field 'register_function' (a nil value) script: nil", 8),
    ];
    for (name, text, line) in cases {
        let expected = format!("ERR {text}, on @user_function:{line}.");
        assert_eq!(client.call(&["FCALL", name, "0"]), error(&expected));
    }
    let expected = "ERR user_function:9: Expected value but found T_END at character 2 script: json, on \
                    @user_function:9.";
    assert_eq!(client.call(&["FCALL", "json", "0", "["]), error(expected));
    assert_eq!(client.call(&["FCALL", "caught", "0"]), bulk("Expected value but found T_END at character 2"));
}

#[test]
fn function_restore_is_atomic() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    load(&mut client, LIBRARY);
    load(&mut client, "#!lua name=other\nredis.register_function('three', function() return 3 end)");
    let Reply::Bulk(payload) = client.call(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    assert_eq!(restore(&mut client, &payload, "APPEND"), error("ERR Library lib already exists"));
    assert_eq!(restore(&mut client, &payload[1..], "FLUSH"), error("ERR DUMP payload version or checksum are wrong"));
    assert_eq!(library_names(&mut client), ["lib", "other"]);
    client.call(&["FUNCTION", "FLUSH"]);
    load(&mut client, "#!lua name=mine\nredis.register_function('Three', function() return 33 end)");
    assert_eq!(restore(&mut client, &payload, "REPLACE"), error("ERR Function three already exists"));
    assert_eq!(library_names(&mut client), ["mine"]);
    assert_eq!(client.call(&["FCALL", "three", "0"]), Reply::Int(33));
    assert_eq!(restore(&mut client, &payload, "FLUSH"), status("OK"));
    assert_eq!(library_names(&mut client), ["lib", "other"]);
    assert_eq!(client.call(&["FCALL", "three", "0"]), Reply::Int(3));
    assert_eq!(client.call(&["FUNCTION", "DELETE", "lib"]), status("OK"));
    assert_eq!(client.call(&["FCALL", "two", "0"]), error("ERR Function not found"));
    assert_eq!((client.info("number_of_libraries"), client.info("number_of_functions")), ("1".into(), "1".into()));
}

#[test]
fn libraries_survive_flushall_debug_reload_and_restart_from_rdb() {
    let mut server = Server::with_config(CONFIG);
    let mut client = server.client();
    load(&mut client, LIBRARY);
    client.call(&["FLUSHALL"]);
    client.call(&["SET", "k", "v"]);
    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.call(&["FCALL", "see", "1", "k"]), bulk("v"));
    assert!(client.call(&["DEBUG", "RELOAD", "NOFLUSH"]).text().starts_with("ERR Error trying to load the RDB"));
    assert_eq!(client.call(&["DEBUG", "RELOAD", "NOFLUSH", "MERGE"]), status("OK"));
    assert_eq!(client.call(&["FCALL", "see", "1", "k"]), bulk("v"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    server.stop();
    let server = Server::in_dir(server.into_dir(), CONFIG);
    let mut client = server.client();
    wait_until("the library is there", || library_names(&mut client) == ["lib"]);
    assert_eq!(client.call(&["FCALL", "see", "1", "k"]), bulk("v"));
}

#[test]
fn libraries_persist_in_the_aof_with_and_without_rdb_preamble() {
    for preamble in ["yes", "no"] {
        let config =
            format!("{CONFIG}appendonly yes\naof-use-rdb-preamble {preamble}\nauto-aof-rewrite-percentage 0\n");
        let server = Server::with_config(&config);
        let mut client = server.client();
        load(&mut client, LIBRARY);
        client.call(&["BGREWRITEAOF"]);
        wait_until("the rewrite is done", || {
            client.info("aof_rewrite_in_progress") == "0" && client.info("aof_rewrite_scheduled") == "0"
        });
        assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
        load(&mut client, "#!lua name=later\nredis.register_function('three', function() return 3 end)");
        load(&mut client, "#!lua name=gone\nredis.register_function('four', function() return 4 end)");
        client.call(&["FUNCTION", "DELETE", "gone"]);
        client.call(&["FCALL", "put", "1", "k", preamble]);
        let server = Server::in_dir(server.into_dir(), &config);
        let mut client = server.client();
        wait_until("all is loaded", || client.info("loading") == "0");
        assert_eq!(library_names(&mut client), ["later", "lib"]);
        assert_eq!(client.call(&["FCALL", "see", "1", "k"]), bulk(preamble));
    }
}

#[test]
fn libraries_are_replicated() {
    let (one, other) = (Server::with_config(CONFIG), Server::with_config(CONFIG));
    let (mut master, mut replica) = (one.client(), other.client());
    load(&mut master, LIBRARY);
    load(&mut replica, "#!lua name=own\nredis.register_function('own', function() end)");
    replica.call(&["REPLICAOF", "127.0.0.1", &one.port.to_string()]);
    wait_until("the full sync", || library_names(&mut replica) == ["lib"]);
    load(&mut master, "#!lua name=more\nredis.register_function('three', function() return 3 end)");
    wait_until("the library to be replicated", || library_names(&mut replica) == ["lib", "more"]);
    master.call(&["FCALL", "put", "1", "k", "v"]);
    wait_until("the function's write to be replicated", || replica.call(&["FCALL_RO", "see", "1", "k"]) == bulk("v"));
    let refused = replica.call(&["FUNCTION", "DELETE", "lib"]).text();
    assert_eq!(refused, "READONLY You can't write against a read only replica.");
    master.call(&["FUNCTION", "FLUSH"]);
    wait_until("FUNCTION FLUSH to be replicated", || library_names(&mut replica).is_empty());
}

#[test]
fn function_stats_and_kill_work_during_a_slow_function() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 10\n");
    let (mut client, mut caller) = (server.client(), server.client());
    load(&mut client, "#!lua name=lib\nredis.register_function('spin', function() while true do end end)");
    caller.send(&["FCALL", "spin", "0"]);
    let busy = "BUSY Redis is busy running a script. Wait, or stop it with FUNCTION KILL or SHUTDOWN NOSAVE.";
    wait_until("other clients to get BUSY", || client.call(&["PING"]) == error(busy));
    let stats = client.call(&["FUNCTION", "STATS"]);
    let running = stats.list()[1].list();
    assert_eq!(running[1], bulk("spin"));
    assert_eq!(running[3], Reply::Array(vec![bulk("FCALL"), bulk("spin"), bulk("0")]));
    assert_matches!(client.call(&["SCRIPT", "KILL"]), Reply::Error(text) if text.starts_with("BUSY"));
    assert_eq!(client.call(&["FUNCTION", "KILL"]), status("OK"));
    assert!(caller.reply().text().contains("Script killed by user with SCRIPT KILL"));
    wait_until("the server to accept commands again", || client.call(&["PING"]) == status("PONG"));
    assert_eq!(client.call(&["FUNCTION", "KILL"]), error("NOTBUSY No scripts in execution right now."));
}

#[test]
fn libraries_and_scripts_written_for_valkey_run() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    let library =
        "#!lua name=shop\nserver.register_function('stock', function(keys) return server.call('GET', keys[1]) end)";
    assert_eq!(load(&mut client, library), bulk("shop"));
    assert_eq!(client.call(&["SET", "apples", "3"]), status("OK"));
    assert_eq!(client.call(&["FCALL", "stock", "1", "apples"]), bulk("3"));
    let script =
        "return {type(os.clock()), tostring(server.call == redis.call), tostring(pcall(function() os.clock = 1 end))}";
    let answer = client.call(&["EVAL", script, "0"]);
    assert_eq!(answer, Reply::Array(vec![bulk("number"), bulk("true"), bulk("false")]));
}

#[test]
fn rdb_and_dump_version_depends_on_the_content() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    let version = |client: &mut Client| {
        assert_eq!(client.call(&["SAVE"]), status("OK"));
        std::fs::read(server.dir.join("dump.rdb")).unwrap()[..9].to_vec()
    };
    let footer = |client: &mut Client| match client.call(&["DUMP", "h"]) {
        Reply::Bulk(payload) => payload[payload.len() - 10],
        other => panic!("{other:?}"),
    };
    client.call(&["HSET", "h", "f", "1", "g", "2"]);
    assert_eq!((version(&mut client), footer(&mut client)), (b"REDIS0010".to_vec(), 10));
    client.call(&["HEXPIRE", "h", "1000", "FIELDS", "1", "f"]);
    assert_eq!((version(&mut client), footer(&mut client)), (b"REDIS0012".to_vec(), 12));
    client.call(&["HPERSIST", "h", "FIELDS", "1", "f"]);
    client.call(&["HDEL", "h", "f"]);
    client.call(&["DEL", "h"]);
    client.call(&["SET", "a", "1"]);
    assert_eq!(version(&mut client), b"REDIS0010".to_vec());
}
