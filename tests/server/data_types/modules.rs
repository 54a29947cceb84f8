//! The features that all module types share, each tested with every type, and the detection of the built-in modules.
//!
//! The commands of each family have their own tests.

use std::assert_matches;
use std::process::Command;

use redstart_base::crc64;

use crate::fixtures::nodes::Cluster;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, error, run, status, wait_until};

/// One value of a module type. In its commands, `@` stands for the key.
struct Case {
    key: &'static str,
    type_name: &'static str,
    category: &'static str,
    /// The commands that create the value, separated by `; `. `LONG` stands for a JSON string of 2,000 bytes.
    create: &'static str,
    /// A command that changes the reply to `read` each time it runs.
    write: &'static str,
    read: &'static str,
}

const CASES: &[Case] = &[
    Case {
        key: "small",
        type_name: "ReJSON-RL",
        category: "json",
        create: r#"JSON.SET @ $ {"n":1,"list":[2.5,"x",null]}"#,
        write: "JSON.NUMINCRBY @ $.n 1",
        read: "JSON.GET @",
    },
    Case {
        key: "large",
        type_name: "ReJSON-RL",
        category: "json",
        create: r#"JSON.SET @ $ {"n":1,"list":[LONG,{"a":LONG}]}"#,
        write: "JSON.ARRAPPEND @ $.list true",
        read: "JSON.GET @",
    },
    Case {
        key: "bloom",
        type_name: "MBbloom--",
        category: "bloom",
        create: "BF.RESERVE @ 0.0001 2; BF.MADD @ a b c d e",
        write: "BF.ADD @ UNIQUE",
        read: "BF.CARD @",
    },
    Case {
        key: "cuckoo",
        type_name: "MBbloomCF",
        category: "cuckoo",
        create: "CF.RESERVE @ 4; CF.INSERT @ ITEMS a b c d e f g",
        write: "CF.ADD @ a",
        read: "CF.COUNT @ a",
    },
    Case {
        key: "cms",
        type_name: "CMSk-TYPE",
        category: "cms",
        create: "CMS.INITBYDIM @ 100 4; CMS.INCRBY @ a 3 b 5",
        write: "CMS.INCRBY @ a 1",
        read: "CMS.QUERY @ a b",
    },
    Case {
        key: "topk",
        type_name: "TopK-TYPE",
        category: "topk",
        create: "TOPK.RESERVE @ 3 4 3 0.9; TOPK.INCRBY @ a 50; TOPK.ADD @ b c d e f b c b g h",
        write: "TOPK.ADD @ a a a UNIQUE",
        read: "TOPK.LIST @ WITHCOUNT",
    },
    Case {
        key: "series",
        type_name: "TSDB-TYPE",
        category: "timeseries",
        create: "TS.ADD @ 10 1.5 CHUNK_SIZE 48 DUPLICATE_POLICY SUM LABELS room hall; TS.MADD @ 30 0.1 @ 20 nan",
        write: "TS.ADD @ 10 1",
        read: "TS.RANGE @ - +",
    },
    Case {
        key: "tdigest",
        type_name: "TDIS-TYPE",
        category: "tdigest",
        create: "TDIGEST.CREATE @; TDIGEST.ADD @ 1 2 3.5",
        write: "TDIGEST.ADD @ 2",
        read: "TDIGEST.RANK @ 3",
    },
];

const CONFIG: &str = "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n";

/// Splits a command at spaces and replaces its placeholders. `UNIQUE` becomes a word that no earlier call returned.
fn words(command: &str, key: &str) -> Vec<String> {
    thread_local!(static COUNTER: std::cell::Cell<u32> = const { std::cell::Cell::new(0) });
    let unique = format!("item{}", COUNTER.replace(COUNTER.get() + 1));
    let long = format!("\"{}\"", "x".repeat(2000));
    let expand =
        |word: &str| if word == "@" { key.into() } else { word.replace("LONG", &long).replace("UNIQUE", &unique) };
    command.split(' ').map(expand).collect()
}

fn try_call(client: &mut Client, command: &str, key: &str) -> Reply {
    client.call(&words(command, key).iter().map(String::as_str).collect::<Vec<_>>())
}

/// Runs commands that are separated by `; ` and must succeed. Returns the last reply.
#[track_caller]
fn call(client: &mut Client, commands: &str, key: &str) -> Reply {
    let mut reply = Reply::Nil;
    for command in commands.split("; ") {
        reply = try_call(client, command, key);
        assert!(!matches!(reply, Reply::Error(_)), "{command} ({key}): {reply:?}");
    }
    reply
}

fn start_filled(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("{CONFIG}{config}"));
    let mut client = server.client();
    CASES.iter().for_each(|case| _ = call(&mut client, case.create, case.key));
    (server, client)
}

/// Returns the digest, then the expire time and the content of each key.
fn state(client: &mut Client) -> Vec<Reply> {
    let mut state = vec![client.call(&["DEBUG", "DIGEST"])];
    for case in CASES {
        state.extend([call(client, "PEXPIRETIME @", case.key), call(client, case.read, case.key)]);
    }
    state
}

fn write_all(client: &mut Client) {
    CASES.iter().for_each(|case| _ = call(client, case.write, case.key));
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> Reply {
    let mut request = Vec::new();
    redstart_base::resp::encode::request(&mut request, [b"RESTORE", key.as_bytes(), b"0", payload].into_iter());
    client.send_raw(&request);
    client.reply()
}

fn dump(client: &mut Client, key: &str) -> Vec<u8> {
    let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} has no payload") };
    payload
}

fn with_footer(body: &[u8]) -> Vec<u8> {
    let bytes = [body, &[10, 0]].concat();
    [&bytes[..], &crc64::update(0, &bytes).to_le_bytes()].concat()
}

/// Runs a tool that must succeed, and returns its output.
#[track_caller]
fn tool(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn module_values_work_with_the_generic_commands() {
    let (_server, mut client) = start_filled("");
    let client = &mut client;
    for Case { key, type_name, write, read, .. } in CASES {
        assert_eq!(call(client, "TYPE @", key), status(type_name));
        assert_eq!(call(client, "OBJECT ENCODING @", key), bulk("raw"));
        assert!(call(client, "DEBUG OBJECT @", key).text().contains(" encoding:raw "));
        assert_matches!(call(client, "MEMORY USAGE @", key), Reply::Int(40..100_000), "{key}");
        let found = call(client, &format!("SCAN 0 COUNT 100 MATCH @ TYPE {type_name}"), key);
        assert_eq!(found.list()[1].list(), [bulk(key)]);
        let (content, digest) = (call(client, read, key), call(client, "DEBUG DIGEST-VALUE @", key));
        call(client, "COPY @ copy REPLACE", key);
        assert_eq!(call(client, "DEBUG DIGEST-VALUE copy", key), digest);
        call(client, write, "copy");
        assert_ne!(call(client, read, "copy"), content, "{key}");
        assert_ne!(call(client, "DEBUG DIGEST-VALUE copy", key), digest, "{key}");
        call(client, "EXPIRE @ 9000; RENAME @ other; MOVE other 1; SELECT 1; RENAME other @; MOVE @ 0; SELECT 0", key);
        assert_eq!(call(client, read, key), content, "{key}");
        call(client, write, key);
        assert_matches!(call(client, "TTL @", key), Reply::Int(1..), "a write keeps the TTL of {key}");
    }
}

#[test]
fn module_values_and_other_types_reject_each_others_commands() {
    let (_server, mut client) = start_filled("");
    call(&mut client, "SET string 1; RPUSH list a", "");
    let before = state(&mut client);
    for case in CASES {
        for command in ["GET @", "INCR @", "LPUSH @ a", "LRANGE @ 0 -1", "HGET @ f", "SORT @", "XLEN @"] {
            assert!(try_call(&mut client, command, case.key).text().starts_with("WRONGTYPE"), "{command} {}", case.key);
        }
        let others = CASES.iter().filter(|other| other.type_name != case.type_name).map(|other| other.key);
        for key in others.chain(["string", "list"]) {
            assert_matches!(try_call(&mut client, case.write, key), Reply::Error(_), "{} on {key}", case.write);
        }
    }
    assert_eq!(state(&mut client), before);
}

#[test]
fn module_values_survive_dump_and_restore_and_damaged_payloads_are_rejected() {
    let (_server, mut client) = start_filled("");
    let client = &mut client;
    for Case { key, type_name, read, .. } in CASES {
        let payload = dump(client, key);
        let body = &payload[..payload.len() - 10];
        assert_eq!((body[0], &with_footer(body)), (7, &payload), "{key} has RDB type 7 and version 10");
        assert_eq!(restore(client, "copy", &payload), status("OK"));
        assert_eq!(call(client, read, "copy"), call(client, read, key));
        call(client, "DEL copy", "");
        for len in 0..body.len().min(200) {
            assert!(restore(client, "copy", &with_footer(&body[..len])).text().starts_with("ERR Bad data format"));
        }
        let extra_item = [&body[..body.len() - 1], &[2, 1, 0]].concat();
        let mut newer = body.to_vec();
        newer[9] = 0xff;
        for (body, reason) in [(extra_item, "expected the end of the value"), (newer, "version")] {
            let text = restore(client, "copy", &with_footer(&body)).text();
            assert!(text.contains(type_name) && text.contains(reason), "{text}");
        }
    }
    let unknown = restore(client, "copy", &with_footer(b"\x07\x81\x69\xc9\x9e\xfa\xdc\xa9\x78\x00\x02\x02\x00"));
    assert!(unknown.text().contains("module type 'acme-type'"), "{unknown:?}");
}

#[test]
fn module_values_survive_a_snapshot_that_redis_check_rdb_accepts() {
    let (server, mut client) = start_filled("");
    call(&mut client, "EXPIRE small 9000; EXPIRE cms 9000", "");
    let before = state(&mut client);
    call(&mut client, "DEBUG RELOAD", "");
    assert_eq!(state(&mut client), before);
    call(&mut client, "BGSAVE", "");
    wait_until("the snapshot is saved", || client.info("rdb_bgsave_in_progress") == "0");
    let dir = server.into_dir();
    let path = dir.join("dump.rdb");
    assert!(std::fs::read(&path).unwrap().starts_with(b"REDIS0010"));
    let check = |option| tool(env!("CARGO_BIN_EXE_redis-check-dump"), &[path.to_str().unwrap(), option]);
    let (keys, stats) = (check("--keys"), check("--stats"));
    assert!(CASES.iter().all(|case| keys.contains(case.type_name)), "{keys}");
    let totals = stats.lines().find(|line| line.starts_with("db.0.keys.total")).unwrap();
    assert_eq!(totals.split_whitespace().nth(6), Some(CASES.len().to_string().as_str()), "{stats}");
    assert_eq!(state(&mut Server::in_dir(dir, CONFIG).client()), before);
}

#[test]
fn module_values_survive_an_aof_that_redis_check_aof_accepts() {
    for (preamble, rewrites) in [("yes", false), ("yes", true), ("no", true)] {
        let config = format!("appendonly yes\nappendfsync always\naof-use-rdb-preamble {preamble}\n");
        let (server, mut client) = start_filled(&config);
        call(&mut client, "EXPIRE large 9000; EXPIRE bloom 9000; EXPIRE topk 9000", "");
        if rewrites {
            call(&mut client, "BGREWRITEAOF", "");
            wait_until("the AOF is rewritten", || client.info("aof_rewrite_in_progress") == "0");
            assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
        }
        write_all(&mut client);
        let before = state(&mut client);
        let dir = server.into_dir();
        let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
        tool(env!("CARGO_BIN_EXE_redis-check-aof"), &[manifest.to_str().unwrap()]);
        let server = Server::in_dir(dir, &format!("{CONFIG}{config}"));
        assert_eq!(state(&mut server.client()), before, "preamble {preamble}, rewritten: {rewrites}");
    }
}

#[test]
fn module_values_reach_replicas_by_full_sync_and_by_the_stream() {
    let (server, mut master) = start_filled("");
    for (diskless_sync, load) in [("no", "disabled"), ("yes", "disabled"), ("yes", "swapdb"), ("yes", "on-empty-db")] {
        call(&mut master, "CONFIG SET repl-diskless-sync @", diskless_sync);
        let config = format!("{CONFIG}repl-diskless-load {load}\nreplicaof 127.0.0.1 {}\n", server.port);
        let replica_server = Server::with_config(&config);
        let mut replica = replica_server.client();
        wait_until("the full sync", || replica.info("master_link_status") == "up");
        assert_eq!(state(&mut replica), state(&mut master), "{load}");
        write_all(&mut master);
        CASES
            .iter()
            .for_each(|case| _ = call(&mut master, case.create, &format!("{}-{diskless_sync}-{load}", case.key)));
        wait_until("the replica has the writes", || {
            master.info("master_repl_offset") == replica.info("slave_repl_offset")
        });
        assert_eq!(state(&mut replica), state(&mut master), "{load}");
        for case in CASES {
            assert!(try_call(&mut replica, case.write, case.key).text().starts_with("READONLY"));
        }
    }
}

#[test]
fn module_commands_run_in_transactions_and_scripts() {
    let (server, mut client) = start_filled("");
    let (client, mut other) = (&mut client, server.client());
    for Case { key, write, read, .. } in CASES {
        let before = call(client, read, key);
        let replies = call(client, &format!("MULTI; {write}; {read}; EXEC"), key);
        let after = call(client, read, key);
        assert!(replies.list()[1] == after && after != before, "{key}: {replies:?}");
        let script = |name: &str, command: &str| format!("{name} return(redis.call(unpack(ARGV))) 1 @ {command}");
        call(client, &script("EVAL", write), key);
        assert_ne!(call(client, &script("EVAL_RO", read), key), after, "{key}");
        assert!(try_call(client, &script("EVAL_RO", write), key).text().contains("Write commands are not allowed"));
        for (command, aborts) in [(read, false), (write, true)] {
            call(client, "WATCH @", key);
            call(&mut other, command, key);
            assert_eq!(call(client, "MULTI; PING; EXEC", key) == Reply::Nil, aborts, "{command}");
        }
    }
}

#[test]
fn module_writes_invalidate_client_side_caches() {
    let (server, mut writer) = start_filled("");
    let mut reader = server.client();
    call(&mut reader, "HELLO 3; CLIENT TRACKING ON", "");
    for Case { key, write, read, .. } in CASES {
        call(&mut reader, read, key);
        call(&mut writer, write, key);
        assert_eq!(reader.reply(), Reply::Push(vec![bulk("invalidate"), Reply::Array(vec![bulk(key)])]));
    }
}

#[test]
fn module_events_are_in_the_notification_class_d() {
    let (server, mut client) = start_filled("notify-keyspace-events Eg\n");
    let mut subscriber = server.client();
    call(&mut subscriber, "PSUBSCRIBE __keyevent@0__:*", "");
    call(&mut client, "JSON.SET a $ 1; CONFIG SET notify-keyspace-events Ed; BF.ADD b x; JSON.SET c $ 1", "");
    assert_eq!(subscriber.reply().list()[2..], [bulk("__keyevent@0__:json.set"), bulk("c")]);
}

#[test]
fn module_keys_are_routed_and_migrated_in_a_cluster() {
    let cluster = Cluster::form(vec![binary(); 2], 2);
    let (mut source, mut target) = (cluster[0].client(), cluster[1].client());
    let tag = format!("{{{}}}", cluster.tag_of(0));
    let mut contents = Vec::new();
    for case in CASES {
        let key = format!("{tag}{}", case.key);
        call(&mut source, case.create, &key);
        contents.push((case.read, call(&mut source, case.read, &key), key.clone()));
        for command in [case.read, case.write] {
            assert!(try_call(&mut target, command, &key).text().starts_with("MOVED "), "{command}");
        }
    }
    for command in ["JSON.MGET @ b $", "JSON.MSET @ $ 1 b $ 2", "CMS.MERGE @ 1 b", "TDIGEST.MERGE @ 1 b"] {
        assert!(try_call(&mut source, command, &tag).text().starts_with("CROSSSLOT"), "{command}");
    }
    let Reply::Int(slot) = call(&mut source, "CLUSTER KEYSLOT @", &tag) else { panic!("a slot is an integer") };
    call(&mut target, &format!("CLUSTER SETSLOT {slot} IMPORTING @"), &cluster[0].id());
    call(&mut source, &format!("CLUSTER SETSLOT {slot} MIGRATING @"), &cluster[1].id());
    for (read, content, key) in contents {
        call(&mut source, &format!("MIGRATE 127.0.0.1 {} @ 0 60000", cluster[1].port), &key);
        assert!(try_call(&mut source, read, &key).text().starts_with("ASK "), "{key}");
        assert_eq!(call(&mut target, &format!("ASKING; {read}"), &key), content);
    }
}

#[test]
fn large_module_values_are_freed_in_the_background() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    let creations = ["BF.RESERVE @ 0.01 1000000", "CF.RESERVE @ 1000000", "CMS.INITBYDIM @ 100000 4"];
    for (done, create) in creations.into_iter().enumerate() {
        call(&mut client, &format!("{create}; UNLINK @"), "key");
        wait_until("the value is freed", || client.info("lazyfreed_objects") == (done + 1).to_string());
    }
}

#[test]
#[ignore = "slow"]
fn module_values_survive_defragmentation() {
    let (_server, mut client) = start_filled("");
    let fill = "for i = 1, 20000 do redis.call('JSON.SET', 'k' .. i, '$', cjson.encode({n = i, s = ARGV[1]})) end";
    let thin = "for i = 1, 20000 do if i % 10 > 0 then redis.call('DEL', 'k' .. i) end end";
    assert_eq!(client.call(&["EVAL", fill, "0", &"x".repeat(150)]), Reply::Nil);
    assert_eq!(client.call(&["EVAL", thin, "0"]), Reply::Nil);
    let before = state(&mut client);
    call(&mut client, "CONFIG SET active-defrag-ignore-bytes 1 active-defrag-cycle-min 25 activedefrag yes", "");
    wait_until("entries are moved", || client.info("active_defrag_hits") != "0");
    wait_until("defragmentation ends", || client.info("active_defrag_running") == "0");
    assert_eq!(state(&mut client), before);
}

#[test]
fn module_allocations_are_checked_against_maxmemory_except_on_a_replica() {
    let server = Server::with_config(CONFIG);
    let config = format!("{CONFIG}maxmemory 10mb\nreplicaof 127.0.0.1 {}\n", server.port);
    let replica_server = Server::with_config(&config);
    let (mut master, mut replica) = (server.client(), replica_server.client());
    wait_until("the full sync", || replica.info("master_link_status") == "up");
    let creations = [
        "BF.RESERVE @ 0.01 20000000",
        "CF.RESERVE @ 20000000",
        "CMS.INITBYDIM @ 2000000 4",
        "TOPK.RESERVE @ 10 1000000 4 0.9",
    ];
    for create in creations {
        for policy in ["noeviction", "allkeys-lru"] {
            call(&mut master, "CONFIG SET maxmemory 20mb maxmemory-policy @", policy);
            assert!(try_call(&mut master, create, "key").text().starts_with("OOM"), "{create}");
        }
        call(&mut master, &format!("CONFIG SET maxmemory 0; {create}; WAIT 1 0"), "key");
        assert_eq!(call(&mut replica, "EXISTS key", ""), Reply::Int(1), "{create}");
        call(&mut master, "DEL key", "");
        wait_until("the value is freed", || master.info("lazyfree_pending_objects") == "0");
    }
    assert!(try_call(&mut master, "CMS.INITBYDIM key 1000000000 10", "").text().contains("3 GiB"));
}

#[test]
fn module_commands_are_in_their_acl_categories() {
    let (server, mut admin) = start_filled("");
    let mut client = server.client();
    for case in CASES {
        call(&mut admin, &format!("ACL SETUSER user on nopass ~* -@all +@{} +@search -@write", case.category), "");
        call(&mut client, "AUTH user any", "");
        for other in CASES {
            let is_denied = |reply| matches!(reply, Reply::Error(text) if text.starts_with("NOPERM"));
            assert_eq!(is_denied(try_call(&mut client, other.read, other.key)), other.category != case.category);
            assert!(is_denied(try_call(&mut client, other.write, other.key)), "{}", other.write);
        }
    }
}

#[test]
fn modules_are_named_by_module_list_info_and_command() {
    let server = Server::start();
    let mut client = server.client();
    let (list, info) = (call(&mut client, "MODULE LIST", ""), call(&mut client, "INFO", "").text());
    for (name, version, command) in [
        ("ReJSON", 20808, "json.set"),
        ("bf", 20805, "cms.incrby"),
        ("timeseries", 11205, "ts.add"),
        ("vectorset", 1, "vadd"),
    ] {
        let fields = [bulk("name"), bulk(name), bulk("ver"), Reply::Int(version), bulk("path"), bulk(""), bulk("args")];
        assert!(list.list().iter().any(|module| module.list()[..7] == fields), "{list:?}");
        assert!(info.contains(&format!("\r\nmodule:name={name},ver={version},api=1,")), "{info}");
        let commands = call(&mut client, "COMMAND LIST FILTERBY MODULE @", name);
        assert!(commands.list().contains(&bulk(command)) && !commands.list().contains(&bulk("get")));
        let flags = call(&mut client, "COMMAND INFO @", command).list()[0].list()[2].clone();
        assert_eq!(flags.list(), ["write", "denyoom", "module"].map(status));
        assert!(call(&mut client, "COMMAND DOCS @", command).list()[1].list().contains(&bulk(name)));
    }
    assert_eq!(list.list().len(), 5);
}

#[test]
fn loadmodule_accepts_built_in_files_and_applies_their_arguments() {
    let lines = "loadmodule /missing/rejson.so\nloadmodule ./redisbloom.so INITIAL_SIZE 400 error_rate 0.5 OTHER\n";
    let server = Server::with_config(&format!("{lines}bf-error-rate 0.125\nenable-module-command yes\n"));
    let mut client = server.client();
    assert_eq!([client.config("bf-initial-size"), client.config("bf-error-rate")], ["400", "0.125"]);
    assert!(server.log().contains("ignores the arguments 'OTHER'"), "{}", server.log());
    assert_eq!(call(&mut client, "BF.ADD @ a; BF.INFO @ CAPACITY", "key").list(), [Reply::Int(400)]);
    call(&mut client, "CONFIG REWRITE", "");
    let text = server.dir.read("redis.conf");
    assert!(text.contains(lines) && !text.contains("bf-initial-size"), "{text}");
    call(&mut client, "CONFIG SET bf-initial-size 100; CONFIG REWRITE", "");
    assert!(server.dir.read("redis.conf").contains("bf-initial-size 100"));

    call(
        &mut client,
        "MODULE LOAD libjson.so; MODULE LOADEX redisbloom.so CONFIG cf-bucket-size 4 ARGS INITIAL_SIZE 7",
        "",
    );
    assert!(
        try_call(&mut client, "MODULE LOAD redisbloom.so INITIAL_SIZE 8 ERROR_RATE 2", "").text().contains("below 1")
    );
    assert_eq!([client.config("bf-initial-size"), client.config("cf-bucket-size")], ["7", "4"]);
    assert_eq!(client.call(&["MODULE", "UNLOAD", "bf"]), error("ERR Error unloading module: the module is built in"));

    let args =
        |port: u16| ["--port", &port.to_string(), "--loadmodule", "/x/rejson.so", "a"].map(String::from).to_vec();
    Server::with_args(TempDir::new(), args);
    for (line, reason) in
        [("redisgraph.so", "'redisgraph.so' is not built in"), ("redisbloom.so ERROR_RATE 1", "below 1")]
    {
        let dir = TempDir::new();
        let ended = run(&dir, &["--check-config", &dir.write("redis.conf", &format!("loadmodule {line}\n"))]);
        assert!(ended.code == Some(1) && ended.output.contains(reason), "{}", ended.output);
    }
}

#[test]
fn unused_modules_leave_the_configuration_and_the_users_loadable_by_redis_7_0() {
    let server = Server::with_config("save \"\"\n");
    let mut client = server.client();
    call(&mut client, "ACL SETUSER a on nopass ~* +@all -@write; ACL SETUSER b on nopass +@read -@fast", "");
    call(&mut client, "CONFIG SET cf-bucket-size 4; CONFIG SET cf-bucket-size 2; CONFIG REWRITE; SAVE", "");
    let Some(program) = redis7_binary("redis-server") else { return };
    let dir = server.into_dir();
    let mut command = Command::new(program);
    command.arg(dir.join("redis.conf"));
    let redis = Server::from_command(dir, &mut command).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    assert_eq!(call(&mut redis.client(), "ACL USERS", "").list().len(), 3);
}

#[test]
#[ignore = "slow"]
fn redis_cli_measures_module_keys() {
    let (server, _client) = start_filled("");
    let port = server.port.to_string();
    for option in ["--bigkeys", "--memkeys", "--keystats"] {
        let text = tool(env!("CARGO_BIN_EXE_redis-cli"), &["-p", &port, option]);
        assert!(CASES.iter().all(|case| text.contains(case.type_name)) && !text.contains("Warning"), "{text}");
    }
    let text = tool(env!("CARGO_BIN_EXE_redis-stat"), &["keys", "-p", &port]);
    assert!(text.contains("ReJSON-RL"), "{text}");
}
