//! `redis-cli --compare` finds each kind of difference, and none between a master and its replica under writes.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;

use crate::fixtures::nodes::Cluster;
use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Client, Reply, Server, SetOnDrop, binary, free_port, program, wait_until};
use crate::security::tls;

pub fn uri(port: u16) -> String {
    format!("redis://127.0.0.1:{port}")
}

pub fn redis_cli(args: &[&str]) -> Command {
    let mut command = Command::new(program("redis-cli"));
    command.args(args);
    command
}

pub fn compare(target: u16, source: u16, options: &[&str]) -> ProcessOutput {
    RunningProcess::new(redis_cli(&["-u", &uri(target), "--compare", &uri(source)]).args(options), b"").wait_for_exit()
}

/// Runs commands that are separated by semicolons. `@` stands for `key`.
#[track_caller]
pub fn run(client: &mut Client, commands: &str, key: &str) {
    for command in commands.split(';').filter(|command| !command.is_empty()) {
        let reply = client.call(&command.replace('@', key).split_whitespace().collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    }
}

pub fn load_library(client: &mut Client, name: &str, result: u8) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)");
    assert_eq!(client.call(&["FUNCTION", "LOAD", "REPLACE", &code]).text(), name);
}

const STREAM: &str = "XADD @ 1-1 a b; XADD @ 2-1 c d; XGROUP CREATE @ g 0; XREADGROUP GROUP g c COUNT 1 STREAMS @ >";

/// The commands that create a key, those that then change it in the target, and the kind of the difference.
pub const CASES: [(&str, &str, &str); 34] = [
    ("SET @ a", "DEL @", "missing"),
    ("", "SET @ a", "extra"),
    ("SET @ a", "DEL @; SADD @ a", "type"),
    ("SET @ abc", "SETRANGE @ 1 x", "value"),
    ("SETRANGE @ 100000 a", "SETRANGE @ 99999 x", "value"),
    ("RPUSH @ a b", "LMOVE @ @ LEFT RIGHT", "value"),
    ("SADD @ 1 2", "SREM @ 2; SADD @ 3", "value"),
    ("HSET @ a 1 b 2", "HSET @ a 2 b 1", "value"),
    ("ZADD @ 0.1 a inf b", "ZADD @ 0.10000000000000002 a", "value"),
    ("SET @ a", "EXPIRE @ 5000", "ttl"),
    ("SET @ a EX 5000", "PERSIST @", "ttl"),
    ("SET @ a EX 5000", "EXPIRE @ 9000", "ttl"),
    ("HSET @ a 1 b 2; HEXPIRE @ 5000 FIELDS 1 a", "HEXPIRE @ 9000 FIELDS 1 a", "field-ttl"),
    ("HSET @ a 1 b 2; HEXPIRE @ 5000 FIELDS 1 a", "HPERSIST @ FIELDS 1 a; HEXPIRE @ 5000 FIELDS 1 b", "field-ttl"),
    (STREAM, "XDEL @ 2-1", "value"),
    (STREAM, "XSETID @ 9-9", "value"),
    (STREAM, "XGROUP CREATE @ h 0", "groups"),
    (STREAM, "XGROUP SETID @ g 2-1", "groups"),
    (STREAM, "XACK @ g 1-1", "groups"),
    (STREAM, "XCLAIM @ g other 0 1-1 JUSTID", "groups"),
    (STREAM, "XCLAIM @ g c 0 1-1", "groups"),
    ("ARSET @ 7 a", "ARSET @ 8 a; ARDEL @ 7", "value"),
    ("ARINSERT @ a", "ARSEEK @ 5", "value"),
    ("JSON.SET @ $ {\"a\":[1,2]}", "JSON.SET @ $.a[1] 3", "value"),
    ("TS.ADD @ 1 1", "TS.ADD @ 1 2 ON_DUPLICATE LAST", "value"),
    ("TS.ADD @ 1 1 LABELS a b", "TS.ALTER @ LABELS a c", "value"),
    ("VADD @ VALUES 2 1 2 e", "DEL @; VADD @ VALUES 2 2 1 e", "value"),
    ("VADD @ VALUES 2 1 2 e", "VSETATTR @ e {\"a\":1}", "value"),
    ("BF.ADD @ a", "BF.ADD @ b", "not-comparable"),
    ("CF.ADD @ a", "CF.ADD @ b", "not-comparable"),
    ("CMS.INITBYDIM @ 10 2", "CMS.INCRBY @ a 1", "not-comparable"),
    ("TDIGEST.CREATE @; TDIGEST.ADD @ 1 2", "TDIGEST.ADD @ 3", "not-comparable"),
    ("FT.SUGADD @ word 1", "FT.SUGADD @ other 1", "not-comparable"),
    ("TOPK.RESERVE @ 2", "TOPK.ADD @ a", "not-comparable"),
];

/// Returns the subject, name and kind of each finding.
fn findings(output: &ProcessOutput) -> BTreeSet<String> {
    let report: Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
    let describe = |finding: &Value| ["subject", "name", "kind"].map(|name| finding[name].as_str().unwrap()).join(" ");
    report["findings"].as_array().unwrap().iter().map(describe).collect()
}

#[test]
#[ignore = "slow"]
fn compare_finds_exactly_the_planted_differences() {
    // The limits give equal values different encodings.
    let limits = "save \"\"\nhash-max-listpack-entries 0\nzset-max-listpack-entries 0\nset-max-intset-entries 0\n";
    let (source, target) = (Server::start(), Server::with_config(limits));
    let (mut clients, mut expected) = ([source.client(), target.client()], BTreeSet::new());
    for db in ["9", "1", "0"] {
        clients.iter_mut().for_each(|client| run(client, "SELECT @", db));
        for (number, (create, change, kind)) in CASES.into_iter().enumerate() {
            for key in [format!("same:{number}"), format!("{db}:{number}")] {
                clients.iter_mut().for_each(|client| run(client, create, &key));
            }
            run(&mut clients[1], change, &format!("{db}:{number}"));
            expected.insert(format!("key {db}:{number} {kind}"));
        }
    }
    for (side, client) in clients.iter_mut().enumerate() {
        load_library(client, "same", 0);
        load_library(client, "changed", side as u8);
        run(client, "FT.CREATE same PREFIX 1 none: SCHEMA t TEXT SORTABLE", "");
        run(client, "FT.CREATE changed PREFIX 1 none: SCHEMA t TEXT WEIGHT @", &(side + 1).to_string());
    }
    load_library(&mut clients[0], "lost", 0);
    run(&mut clients[1], "FT.CREATE added PREFIX 1 none: SCHEMA t TAG", "");
    clients[0].call(&["SET", "a\n\x1b", "1"]);
    let others = ["library changed value", "library lost missing", "index changed value", "index added extra"];
    expected.extend(others.into_iter().chain(["key a\\n\\x1b missing"]).map(str::to_owned));

    // The tolerance covers the time between the commands for the two sides.
    let output = compare(target.port, source.port, &["--json", "--ttl-tolerance", "600000"]);
    assert_eq!((output.code, findings(&output)), (Some(1), expected));
    let output = compare(target.port, source.port, &["--max-differences", "2"]);
    assert_eq!((output.code, output.out.lines().count()), (Some(1), 3), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn compare_reads_every_piece_of_a_large_key() {
    let (source, target) = (Server::start(), Server::start());
    let fill = "for i = 1, 5000 do
        local last = i == 5000 and ARGV[1] or ''
        redis.call('rpush', 'list', i .. last)
        redis.call('sadd', 'set', 'm' .. i .. last)
        redis.call('hset', 'hash', i, last)
        redis.call('zadd', 'zset', i, i .. last)
        redis.call('xadd', 'stream', i .. '-1', 'f', last)
        redis.call('xadd', 'pending', i .. '-1', 'f', 'v')
        redis.call('arset', 'array', 3 * i, i .. last)
        redis.call('ts.add', 'series', i, #last)
    end";
    for (server, last) in [(&source, "a"), (&target, "bb")] {
        let mut client = server.client();
        assert_eq!(client.call(&["EVAL", fill, "0", last]), Reply::Nil);
        run(&mut client, "XGROUP CREATE pending g 0; XREADGROUP GROUP g c STREAMS pending >", "");
        run(&mut client, "XCLAIM pending g @ 0 5000-1; SETRANGE string 1100000 @", last);
    }
    let values = ["list", "set", "hash", "zset", "stream", "array", "series", "string"];
    let expected = values.iter().map(|key| format!("key {key} value")).chain(["key pending groups".to_owned()]);
    assert_eq!(findings(&compare(target.port, source.port, &["--json"])), expected.collect());
}

#[test]
#[ignore = "slow"]
fn compare_finds_no_difference_between_a_master_and_its_replica_under_writes() {
    let source = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let target = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", source.port));
    wait_until("the link to be up", || target.client().info("master_link_status") == "up");
    let is_done = AtomicBool::new(false);
    let output = thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            let mut client = source.client();
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let writes = "INCR hot; SET brief:@ 1 PX 20; HINCRBY hash:@ n 1; RPUSH list @; LTRIM list -9 -1";
                run(&mut client, writes, &(number % 50).to_string());
            }
        });
        wait_until("some writes", || source.client().call(&["EXISTS", "hash:49"]) == Reply::Int(1));
        compare(target.port, source.port, &["--json"])
    });
    assert!(findings(&output).iter().all(|finding| finding.ends_with(" changing")), "{output:?}");
    let output = compare(target.port, source.port, &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
}

#[test]
fn compare_exits_with_2_if_it_cannot_compare() {
    let (source, target) = (Server::start(), Server::start());
    assert_eq!(compare(target.port, free_port(), &[]).code, Some(2));
    assert_eq!(compare(target.port, source.port, &["--no-such-option"]).code, Some(2));
    assert_eq!(compare(source.port, source.port, &[]).code, Some(2));
    assert_eq!(compare(target.port, source.port, &["-a", "wrong"]).code, Some(2));
    [&source, &target].iter().for_each(|server| run(&mut server.client(), "RPUSH list a", ""));
    run(&mut source.client(), "ACL SETUSER default -lrange", "");
    let output = compare(target.port, source.port, &[]);
    assert_eq!(output.code, Some(2));
    assert!(output.out.starts_with("db 0 key \"list\": cannot be compared: NOPERM"), "{output:?}");
}

#[test]
fn compare_finds_the_master_of_each_key_in_a_cluster() {
    let (source, target) = (Server::start(), Cluster::form(vec![binary(); 2], 2));
    for node in 0..2 {
        let key = target.tag_of(node);
        run(&mut source.client(), "SET @ 1", &key);
        run(&mut target[node].client(), "SET @ 1", &key);
    }
    let output = compare(target[0].port, source.port, &[]);
    assert_eq!((output.code, output.out.as_str()), (Some(0), "Keys read: 2. Differences: 0.\n"));
}

#[test]
fn compare_keeps_the_tls_settings_and_passwords_of_the_sides_apart() {
    let port = free_port();
    let _source = Server::with_config(&format!("{}requirepass first-secret\n", tls::tls_config(port)));
    let target = Server::with_config("requirepass second-secret\n");
    let attempt = |password: &str| {
        let mut command = redis_cli(&["-u", &uri(target.port), "--compare", &format!("rediss://127.0.0.1:{port}")]);
        for (option, name) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")] {
            command.args([format!("--source-{option}"), tls::file(name)]);
        }
        command.env("REDISCLI_AUTH", "second-secret").env("REDISCLI_SOURCE_AUTH", password);
        RunningProcess::new(&mut command, b"").wait_for_exit()
    };
    assert_eq!(attempt("first-secret").code, Some(0));
    let output = attempt("wrong-secret");
    assert!(output.code == Some(2) && !format!("{output:?}").contains("secret"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn compare_does_not_count_changing_keys_as_equal() {
    let (source, target) = (Server::start(), Server::start());
    let (mut first, mut second) = (source.client(), target.client());
    run(&mut first, "SET counter 0; SET type 0", "");
    run(&mut second, "SET counter 1000000000; HSET type n 0", "");
    let is_done = AtomicBool::new(false);
    let output = thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                run(&mut first, "INCR counter; INCR type", "");
                run(&mut second, "INCR counter; HINCRBY type n 1", "");
                thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        compare(target.port, source.port, &["--json"])
    });
    // If the writer stalls, the counter is reported as a different value.
    let found = findings(&output);
    assert!(found.len() == 2 && found.contains("key type type"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn compare_never_accepts_a_busy_counter_that_has_lost_increments() {
    let source = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    let target = Server::with_config(&format!("replica-read-only no\nreplicaof 127.0.0.1 {}\n", source.port));
    let mut writer = source.client();
    run(&mut writer, "SET sold 1000", "");
    wait_until("the sync", || target.client().call(&["EXISTS", "sold"]) == Reply::Int(1));
    run(&mut target.client(), "DECRBY sold 2", "");
    let is_done = AtomicBool::new(false);
    let output = thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                run(&mut writer, "INCR sold", "");
            }
        });
        compare(target.port, source.port, &["--json"])
    });
    assert!(output.code != Some(0) && findings(&output).len() == 1, "{output:?}");
}

#[test]
fn compare_reads_the_registers_of_a_hyperloglog() {
    let (source, target) = (Server::start(), Server::with_config("hll-sparse-max-bytes 0\n"));
    run(&mut source.client(), "PFADD same a b; PFADD other a b; SET text HYLLa; PFCOUNT same", "");
    run(&mut target.client(), "PFADD same a b; PFADD other a c; SET text HYLLb", "");
    let found = findings(&compare(target.port, source.port, &["--json"]));
    assert_eq!(Vec::from_iter(found), ["key other value", "key text value"]);
}

#[test]
fn compare_checks_a_replica_in_a_cluster() {
    let cluster = Cluster::form(vec![binary(); 2], 1);
    run(&mut cluster[0].client(), "SET key 1", "");
    wait_until("the sync", || cluster[1].call(&["DBSIZE"]) == Reply::Int(1));
    assert_eq!(compare(cluster[1].port, cluster[0].port, &[]).out, "Keys read: 1. Differences: 0.\n");
}

#[test]
fn compare_does_not_take_a_renamed_command_for_the_absence_of_libraries() {
    let (source, target) = (Server::with_config("rename-command FUNCTION HIDDEN\n"), Server::start());
    assert_eq!(compare(target.port, source.port, &[]).code, Some(0));
    source.client().call(&["HIDDEN", "LOAD", "#!lua name=a\nredis.register_function('a', function() end)"]);
    assert_eq!(compare(target.port, source.port, &[]).code, Some(2));
}
