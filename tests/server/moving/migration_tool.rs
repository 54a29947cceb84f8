//! `redis-cli --migrate-from` loses no acknowledged write, can be run again, and never overwrites other data.
//!
//! `scripts/check-migration` runs it against Redis and Valkey.

use std::assert_matches;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fixtures::nodes::Cluster;
use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Client, Reply, Server, TempDir, binary, build_preload_library, bulk, status, wait_until};
use crate::memory::evict::SET_BACK;
use crate::moving::compare_tool::{CASES, compare, load_library, redis_cli, run, uri};
use crate::sentinel::basics::redstart_sentinel;

pub fn command(target: u16, source: u16, options: &[&str]) -> Command {
    let mut command = redis_cli(&["-u", &uri(target), "--migrate-from", &uri(source)]);
    // The default limit is too short for a busy test machine.
    command.args(["--max-pause", "60"]).args(options);
    command
}

pub fn migrate(target: u16, source: u16, options: &[&str]) -> ProcessOutput {
    RunningProcess::new(&mut command(target, source, options), b"").wait_for_exit()
}

#[track_caller]
pub fn assert_says(output: &ProcessOutput, code: i32, text: &str) {
    assert!(output.code == Some(code) && (output.out.contains(text) || output.error.contains(text)), "{output:?}");
}

pub fn start() -> Server {
    Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n")
}

/// Starts a source with keys of all types in two databases, a library and an index. `rules` restrict its user.
fn start_source(rules: &str) -> Server {
    let source = start();
    let mut client = source.client();
    for db in ["3", "0"] {
        run(&mut client, "SELECT @", db);
        CASES.iter().enumerate().for_each(|(number, case)| run(&mut client, case.0, &format!("key:{number}")));
    }
    load_library(&mut client, "library", 1);
    let fields = "t TEXT WEIGHT 2 NOSTEM SORTABLE g AS tags TAG SEPARATOR | CASESENSITIVE INDEXEMPTY SORTABLE \
        n NUMERIC SORTABLE v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8 INDEXMISSING";
    run(&mut client, "FT.CREATE index PREFIX 2 a: b: LANGUAGE german NOFREQS STOPWORDS 1 the SCHEMA @", fields);
    run(&mut client, "FT.SYNUPDATE index group car auto; FT.CREATE json ON JSON SCHEMA $.t AS t TAG", "");
    run(&mut client, "ACL SETUSER default @", rules);
    source
}

/// Increments `counter` and delivers an entry of the stream `jobs`, until the source rejects a write. Returns how often
/// it has acknowledged each.
fn write_until_rejected(mut client: Client) -> (i64, i64) {
    let (mut counter, mut deliveries) = (0, 0);
    while let Some(Reply::Int(value)) = client.try_call(&[&["INCR", "{a}counter"]]) {
        counter = value;
        // This command changes the stream without an invalidation.
        if let Some(Reply::Array(_)) = client.try_call(&[&["XCLAIM", "{a}jobs", "g", "c", "0", "1-1"]]) {
            deliveries += 1;
        }
    }
    (counter, deliveries)
}

/// Cuts over while a client writes to `writer`, and checks that `reader` then has every acknowledged write.
fn cut_over_under_writes(target: u16, source: u16, writer: u16, reader: u16) -> ProcessOutput {
    let mut client = Client::connect(writer);
    run(&mut client, "XADD @ 1-1 a b; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >", "{a}jobs");
    let writes = thread::spawn(|| write_until_rejected(client));
    let output = migrate(target, source, &["--cutover", "--accept", "aliases"]);
    assert_says(&output, 0, "The migration is complete");
    let ((counter, deliveries), mut client) = (writes.join().unwrap(), Client::connect(reader));
    assert_eq!(client.call(&["INCR", "{a}counter"]), Reply::Int(counter + 1));
    let pending = client.call(&["XPENDING", "{a}jobs", "g", "-", "+", "1"]);
    assert_eq!(pending.list()[0].list()[3], Reply::Int(deliveries + 1));
    assert_eq!(client.call(&["FUNCTION", "LIST", "LIBRARYNAME", "redstart*"]).list(), []);
    output
}

#[test]
#[ignore = "slow"]
fn migration_loses_no_write_and_demotes_the_source_only_after_replication() {
    for (rules, method, role) in
        [("on", "Copying by replication", "slave"), ("-psync -sync", "Copying by scan", "master")]
    {
        let (source, target) = (start_source(rules), start());
        let output = cut_over_under_writes(target.port, source.port, source.port, target.port);
        assert_says(&output, 0, method);
        assert!(!output.out.contains("Not comparable"), "{output:?}");
        assert_eq!(target.client().call(&["FCALL", "library", "0"]), Reply::Int(1));
        assert_eq!(source.client().info("role"), role);
        assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "Nothing was changed");
    }
}

#[test]
#[ignore = "slow"]
fn migration_moves_a_cluster_into_another_number_of_masters() {
    let (source, target) = (Cluster::form(vec![binary(); 2], 1), Cluster::form(vec![binary(); 2], 2));
    (0..50).for_each(|key| run(&mut source[0].client(), "SET @ 1", &key.to_string()));
    source[0].call_ok(&["FT.CREATE", "i", "PREFIX", "1", "d:", "SCHEMA", "t", "TEXT"]);
    // The slot of {a} belongs to the second half.
    let output = cut_over_under_writes(target[0].port, source[1].port, source[0].port, target[1].port);
    assert!(output.out.contains("Copying by stream") && !output.out.contains("Starting again"), "{output:?}");
    assert!(target.0.iter().all(|node| node.call(&["FT._LIST"]).list() == [status("i")]));
    assert_eq!(source[1].client().config("min-replicas-to-write"), "1000000", "a promoted replica rejects writes");
    let single = start();
    assert_says(&migrate(single.port, target[0].port, &[]), 0, "Keys read: 52. Differences: 0.");
}

#[test]
#[ignore = "slow"]
fn migration_finds_the_master_of_a_sentinel_group_and_keeps_its_role() {
    let (source, target) = (start(), start());
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", source.port));
    assert_says(&cut_over_under_writes(target.port, sentinel.port, source.port, target.port), 0, "NOREPLICAS");
    assert_eq!(source.client().info("role"), "master");
}

#[test]
fn migration_copies_indexall() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "HSET d n 1; FT.CREATE i INDEXALL ENABLE SCHEMA n NUMERIC", "");
    let output = migrate(target.port, source.port, &["--no-psync", "--cutover", "--accept", "aliases"]);
    assert_says(&output, 0, "The migration is complete");
    let info = target.client().call(&["FT.INFO", "i"]);
    assert!(info.list()[5].list().ends_with(&[status("indexes_all"), status("true")]), "{info:?}");
}

#[test]
fn migration_copies_an_index_in_a_missing_language_but_none_with_another_missing_feature() {
    let source = start();
    run(&mut source.client(), "_FT._CREATEIFNX i LANGUAGE tagalog SCHEMA t TEXT; HSET d t running", "");
    for (rules, method) in [("on", "Copying by stream"), ("-psync", "Copying by scan")] {
        let target = start();
        // A target that may not be configured cannot become a replica.
        run(&mut target.client(), "ACL SETUSER default -config|set", "");
        run(&mut source.client(), "ACL SETUSER default @", rules);
        let output = migrate(target.port, source.port, &[]);
        assert_says(&output, 0, method);
        assert_says(&output, 0, "The target cannot stem the language of the index \"i\".");
        let found = |word| target.client().call(&["FT.SEARCH", "i", word]).list()[0].clone();
        assert_eq!([found("running"), found("run")], [Reply::Int(1), Reply::Int(0)]);
    }
    run(&mut source.client(), "_FT._CREATEIFNX j LANGUAGE malay SCHEMA g GEOSHAPE", "");
    assert_says(&migrate(start().port, source.port, &[]), 1, "GEOSHAPE is not supported");
}

#[test]
#[ignore = "slow"]
fn migration_by_scan_finds_no_difference_in_indexes_that_keep_growing() {
    let source = start();
    (0..4).for_each(|index| run(&mut source.client(), "FT.CREATE @ SCHEMA n NUMERIC", &format!("i{index}")));
    run(&mut source.client(), "ACL SETUSER default -psync", "");
    let mut writer = source.client();
    std::thread::scope(|scope| {
        let moves = scope.spawn(|| [(); 4].map(|()| migrate(start().port, source.port, &["--no-psync"])));
        for number in (0..).take_while(|_| !moves.is_finished()) {
            writer.call(&["HSET", &format!("d{number}"), "n", "1"]);
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        for output in moves.join().unwrap() {
            assert!(output.code == Some(0) && !format!("{output:?}").contains("number of documents"), "{output:?}");
        }
    });
}

#[test]
#[ignore = "slow"]
fn migration_warns_if_an_index_has_another_number_of_documents() {
    let (source, target) = (Cluster::form(vec![binary(); 2], 2), start());
    source[0].call_ok(&["FT.CREATE", "i", "SCHEMA", "n", "NUMERIC"]);
    run(&mut source[0].client(), "HSET b n 1", "");
    run(&mut source[1].client(), "HSET a n 1", "");
    let output = migrate(target.port, source[0].port, &[]);
    assert!(output.code == Some(0) && !format!("{output:?}").contains("number of documents"), "{output:?}");

    let (source, target) = (start(), start());
    run(&mut source.client(), "HSET a n 1; FT.CREATE i SKIPINITIALSCAN SCHEMA n NUMERIC; HSET b n 1", "");
    let output = migrate(target.port, source.port, &["--no-psync", "--cutover", "--accept", "aliases"]);
    assert_says(&output, 0, "documents in the index \"i\" differs: 1 in the source, 2 in the target.");
}

#[test]
fn migration_leaves_a_source_paused_that_allows_nothing_else() {
    let (source, target) = (start_source("-psync -config -replicaof"), start());
    assert_says(
        &migrate(target.port, source.port, &["--cutover", "--accept", "aliases,durability"]),
        0,
        "stay paused for 24 hours",
    );
    let mut writer = source.client();
    writer.send(&["SET", "late", "1"]);
    wait_until("the write to wait", || source.client().info("blocked_clients") == "1");
    assert_says(&migrate(start().port, source.port, &["--cutover"]), 1, "already paused");
    run(&mut source.client(), "CLIENT UNPAUSE", "");
    assert_eq!(writer.reply(), status("OK"));
    // The source is still a master, but the target no longer counts as a copy.
    assert_says(&migrate(target.port, source.port, &[]), 1, "which is not empty");
}

#[test]
fn migration_names_settings_that_differ_or_are_unknown() {
    let (source, target) = (start(), start());
    let settings = "CONFIG SET notify-keyspace-events xE maxmemory-policy allkeys-lru";
    let policy = "maxmemory-policy is 'allkeys-lru' in the source and 'noeviction' in the target";
    run(&mut source.client(), settings, "");
    let output = migrate(target.port, source.port, &[]);
    assert_says(&output, 0, "Set its notify-keyspace-events to 'xE'.");
    assert_says(&output, 0, policy);

    run(&mut target.client(), settings, "");
    let output = migrate(target.port, source.port, &[]);
    assert!(
        output.code == Some(0) && !output.out.contains("maxmemory-policy") && !output.out.contains("--accept"),
        "{output:?}"
    );

    run(&mut source.client(), "ACL SETUSER default -config", "");
    let output = migrate(start().port, source.port, &[]);
    assert_says(&output, 0, "The source refuses CONFIG GET");
    assert_says(&output, 0, policy);
}

#[test]
fn cutover_starts_again_if_another_client_lifts_the_pause() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "CONFIG SET repl-ping-replica-period 3600; SET early 1", "");
    assert_says(&migrate(target.port, source.port, &[]), 0, "keeps following");
    // This holds the cutover between its short pause and its commit, where it writes the marker.
    run(&mut target.client(), "CLIENT PAUSE 600000 WRITE", "");
    let cutover = RunningProcess::new(&mut command(target.port, source.port, &["--cutover"]), b"");
    wait_until("the promotion", || target.client().info("role") == "master");
    run(&mut source.client(), "CLIENT UNPAUSE; SET late 1", "");
    run(&mut target.client(), "CLIENT UNPAUSE", "");
    assert_says(&cutover.wait_for_exit(), 0, "Starting again");
    assert_eq!(target.client().call(&["GET", "late"]), bulk("1"));
}

#[test]
fn migration_copies_by_stream_if_the_link_does_not_come_up() {
    let (source, gone) = (start_source("on"), TempDir::new());
    // The target cannot store a snapshot in a directory that no longer exists.
    let target = Server::with_config(&format!("save \"\"\ndir {}\n", gone.path().display()));
    drop(gone);
    let output = migrate(target.port, source.port, &[]);
    assert_says(&output, 0, "The target cannot replicate the source");
    assert_says(&output, 0, "Copying by stream");
    assert!(!output.out.contains("Copying by scan") && !output.out.contains("Not comparable"), "{output:?}");
}

#[test]
fn failover_returns_to_a_source_with_another_password() {
    let (source, target) = (start(), start());
    let (mut old, mut new) = (source.client(), target.client());
    run(&mut old, "CONFIG SET requirepass first-secret", "");
    run(&mut new, "CONFIG SET requirepass second-secret", "");
    let mut command = command(target.port, source.port, &["--cutover"]);
    command.env("REDISCLI_SOURCE_AUTH", "first-secret").env("REDISCLI_AUTH", "second-secret");
    let output = RunningProcess::new(&mut command, b"").wait_for_exit();
    assert!(output.code == Some(0) && !format!("{output:?}").contains("secret"), "{output:?}");
    wait_until("the source to follow", || new.call(&["INFO", "replication"]).text().contains("state=online"));
    run(&mut new, "SET later 1; FAILOVER", "");
    wait_until("the source to be a master", || old.info("role") == "master");
    assert_eq!(old.call(&["GET", "later"]), bulk("1"));
}

/// A migration that reads the user's answers from a pipe. It is killed on drop.
pub struct Waiting(Child, TempDir);

impl Waiting {
    fn start(target: &Server, source: &Server) -> Waiting {
        Waiting::between(target.port, source.port)
    }

    /// Returns when the migration has asked the user to stop the writers.
    fn between(target: u16, source: u16) -> Waiting {
        Waiting::accepting(target, source, "aliases")
    }

    fn accepting(target: u16, source: u16, risks: &str) -> Waiting {
        let waiting = Waiting::spawn(&mut command(target, source, &["--cutover", "--accept", risks]));
        waiting.wait_for_question(1);
        waiting
    }

    pub fn spawn(command: &mut Command) -> Waiting {
        let dir = TempDir::new();
        let out = std::fs::File::create_new(dir.join("out")).unwrap();
        let child = command.stdin(Stdio::piped()).stderr(out.try_clone().unwrap()).stdout(out).spawn().unwrap();
        Waiting(child, dir)
    }

    fn wait_for_question(&self, number: usize) {
        self.wait_for("type 'yes'", number);
    }

    pub fn wait_for(&self, text: &str, count: usize) {
        wait_until(text, || self.1.read("out").matches(text).count() >= count);
    }

    pub fn send(&mut self, input: &str) {
        self.0.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id() as i32), signal).unwrap();
    }

    /// Sends the last input, closes the pipe, and waits for the exit.
    pub fn end_with(mut self, input: &str) -> ProcessOutput {
        self.send(input);
        self.0.stdin = None;
        self.wait_for_exit()
    }

    pub fn wait_for_exit(mut self) -> ProcessOutput {
        wait_until("the migration to end", || self.0.try_wait().unwrap().is_some());
        ProcessOutput { code: self.0.wait().unwrap().code(), out: self.1.read("out"), error: String::new() }
    }

    fn confirm(self) -> ProcessOutput {
        self.end_with("yes\n")
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.1.read("out"));
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "slow"]
fn killed_migration_leaves_the_source_unchanged_and_can_be_run_again() {
    for rules in ["-client|pause", "-client|pause -psync"] {
        let (source, target) = (start_source(rules), start());
        let first = Waiting::start(&target, &source);
        assert_says(&migrate(target.port, source.port, &[]), 1, "Another migration is connected");
        drop(first);
        wait_until("its connections to end", || {
            !target.client().call(&["CLIENT", "LIST"]).text().contains("migration")
        });
        run(&mut source.client(), "DEL key:0; SET new 1", "");
        assert_says(&Waiting::start(&target, &source).confirm(), 0, "The migration is complete");
        assert_eq!(target.client().info("role"), "master");
        assert_says(&compare(target.port, source.port, &[]), 0, "Differences: 0.");
    }
}

#[test]
#[ignore = "slow"]
fn migration_scans_again_after_a_lost_feed_or_a_flush() {
    let (source, target) = (start_source("-client|pause -psync"), start());
    let (waiting, mut client) = (Waiting::start(&target, &source), source.client());
    run(&mut client, "MULTI; CLIENT KILL TYPE normal; DEL key:0; EXEC", "");
    waiting.wait_for_question(2);
    run(&mut client, "SELECT 3; FLUSHDB", "");
    waiting.wait_for_question(3);
    run(&mut client, "SELECT 7; SET new 1; SELECT 0; XACK key:14 g 1-1; FT.DROPINDEX json", "");
    assert_says(&waiting.confirm(), 0, "The migration is complete");
    assert_says(&compare(target.port, source.port, &[]), 0, "Differences: 0.");
}

#[test]
#[ignore = "slow"]
fn migration_never_overwrites_other_data() {
    let (source, other) = (start_source("-psync"), start());
    for (commands, from, reason) in [
        ("SET mine 1", &source, "another client has written"),
        ("SET mine 1; CONFIG RESETSTAT", &source, "another client has written"),
        ("", &other, "a copy of another source"),
        ("FT.CREATE mine SCHEMA t TEXT", &source, "index \"mine\" is not the source's"),
    ] {
        let target = start();
        assert_says(&migrate(target.port, source.port, &[]), 0, "Differences: 0.");
        run(&mut target.client(), commands, "");
        let keys = target.client().call(&["DBSIZE"]);
        assert_says(&migrate(target.port, from.port, &["--cutover"]), 1, reason);
        assert_eq!(target.client().call(&["DBSIZE"]), keys);
    }
}

#[test]
fn cutover_fails_if_another_client_has_written_to_the_target() {
    let (source, target) = (start_source("-client|pause -psync"), start());
    let waiting = Waiting::start(&target, &source);
    run(&mut target.client(), "SET mine 1", "");
    assert_says(&waiting.wait_for_exit(), 1, "Another client has written");
    assert_eq!(source.client().call(&["SET", "new", "1"]), status("OK"));
}

#[test]
#[ignore = "slow"]
fn migration_changes_nothing_if_a_check_fails() {
    for (rules, on_source, target_config, reason) in [
        ("-psync -client|tracking", "", "", "CLIENT TRACKING"),
        ("-psync -dump", "", "", "DUMP failed on the source"),
        ("on", "CONFIG SET maxmemory 4mb", "", "--allow-eviction"),
        ("on", "SETRANGE large 9000000 a", "maxmemory 8mb", "the target's maxmemory"),
        ("on", "", "databases 2", "database 3"),
        ("on", "", "replicaof 127.0.0.1 0", "must be a master"),
    ] {
        let (source, target) = (start_source(rules), Server::with_config(&format!("save \"\"\n{target_config}\n")));
        run(&mut source.client(), on_source, "");
        let output = migrate(target.port, source.port, &["--cutover"]);
        assert_says(&output, 1, reason);
        assert_says(&output, 1, "Nothing was changed");
        assert_eq!(target.client().info("rdb_changes_since_last_save"), "0");
    }
}

#[test]
fn migration_keeps_ttls_if_the_clocks_differ() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, SET_BACK) else { return };
    let set_back = dir.write("set-back", "");
    let args = |_: &TempDir, port: u16| ["--port", &port.to_string(), "--save", ""].map(str::to_owned).to_vec();
    let source = Server::launch(dir, args, &[("LD_PRELOAD", library.as_str()), ("SET_BACK", set_back.as_str())]);
    // Without a correction, these expire times would be in the target's past.
    run(&mut source.client(), "SET key 1 EX 1000; HSET hash f v; HEXPIRE hash 1000 FIELDS 1 f", "");
    let target = start();
    assert_says(&migrate(target.port, source.port, &[]), 0, "the clocks differ");
    let mut client = target.client();
    assert_eq!(client.call(&["HGET", "hash", "f"]), bulk("v"));
    for ttl in [client.call(&["TTL", "key"]), client.call(&["HTTL", "hash", "FIELDS", "1", "f"]).list()[0].clone()] {
        assert_matches!(ttl, Reply::Int(1..=1001), "{ttl:?}");
    }
}

#[test]
#[ignore = "slow"]
fn cutover_keeps_the_source_a_master_if_following_the_target_could_empty_it() {
    for (on_source, on_target, text) in [
        ("", "CONFIG SET replica-announce-port 1", "The source does not follow the target"),
        ("CONFIG SET appendonly yes", "", "as durable as the source's"),
        ("CONFIG SET appendonly yes appendfsync always", "CONFIG SET appendonly yes", "as durable as the source's"),
    ] {
        let (source, target) = (start(), start());
        run(&mut source.client(), on_source, "");
        run(&mut target.client(), on_target, "");
        let output = migrate(target.port, source.port, &["--cutover", "--accept", "durability"]);
        ["Copying by replication", "NOREPLICAS", text].iter().for_each(|text| assert_says(&output, 0, text));
        assert_eq!(source.client().info("role"), "master");
    }
}

#[test]
fn migration_refuses_a_writable_replica_and_a_configured_one() {
    let source = start();
    let target =
        Server::with_config(&format!("save \"\"\nreplica-read-only no\nreplicaof 127.0.0.1 {}\n", source.port));
    wait_until("the link to be up", || target.client().info("master_link_status") == "up");
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "writable replica");
    run(&mut target.client(), "CONFIG SET replica-read-only yes", "");
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "--accept replicaof");
}

#[test]
fn migration_fails_if_it_may_not_read_the_keys() {
    let (source, target) = (start_source("-@read +scan +type"), start());
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "NOPERM");
    assert_eq!(source.client().call(&["SET", "new", "1"]), status("OK"));
}

/// Makes `source` a cache with 10 MB of free memory.
fn limit_memory(source: &Server) {
    let mut client = source.client();
    let limit = client.info("used_memory").parse::<u64>().unwrap() + (10 << 20);
    run(&mut client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory @", &limit.to_string());
}

#[test]
#[ignore = "slow"]
fn comparison_of_large_elements_evicts_nothing() {
    let (source, target) = (start(), start());
    let fill = "for i = 1, 300 do redis.call('rpush', 'list', string.rep('x', 100000)) end";
    for server in [&source, &target] {
        assert_eq!(server.client().call(&["EVAL", fill, "0"]), Reply::Nil);
    }
    limit_memory(&source);
    let peak = || source.client().info("used_memory_peak").parse::<u64>().unwrap();
    let before = peak();
    assert_says(&compare(target.port, source.port, &[]), 0, "Differences: 0.");
    assert!(peak() < before + (8 << 20));
    assert_eq!(source.client().info("evicted_keys"), "0");
}

#[test]
#[ignore = "slow"]
fn stalled_target_does_not_make_the_source_evict() {
    let (source, target) = (start_source("-client|pause -psync"), start());
    limit_memory(&source);
    let (waiting, mut client) = (Waiting::start(&target, &source), source.client());
    target.signal(Signal::SIGSTOP);
    // The names in the feed add up to 30 MB.
    let name = "k".repeat(100_000);
    for _ in 0..300 {
        client.call(&["SET", &name, "1"]);
        wait_until("the feed to be read", || {
            let clients = client.call(&["CLIENT", "LIST"]).text();
            clients.lines().filter(|line| line.contains(" resp=3")).all(|line| line.contains(" omem=0 "))
        });
    }
    target.signal(Signal::SIGCONT);
    assert_says(&waiting.confirm(), 0, "The migration is complete");
    assert_eq!(client.info("evicted_keys"), "0");
}

#[test]
fn cutover_fails_if_the_source_has_evicted_keys() {
    let (source, target) = (start(), start());
    let mut client = source.client();
    run(&mut client, "SET key 1; ACL SETUSER default -client|pause", "");
    let waiting = Waiting::start(&target, &source);
    run(&mut client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1", "");
    wait_until("an eviction", || client.info("evicted_keys") == "1");
    run(&mut client, "CONFIG SET maxmemory 0", "");
    assert_says(&waiting.confirm(), 1, "The source has evicted 1 keys");
}

#[test]
fn source_follows_the_target_only_after_the_target_has_saved() {
    let config = "save 3600 1\nrepl-diskless-sync-delay 0\n";
    let (source, target) = (Server::with_config(config), Server::with_config(config));
    assert_says(&migrate(target.port, source.port, &[]), 0, "is expected to stop the writes for");
    run(&mut source.client(), "SET late 1", "");
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 0, "The source is a replica of the target");
    assert_eq!(source.client().config("min-replicas-to-write"), "0");
    target.signal(Signal::SIGKILL);
    let restarted = Server::in_dir(target.into_dir(), config);
    assert_eq!(restarted.client().call(&["GET", "late"]), bulk("1"));
}

#[test]
fn target_that_is_less_durable_than_the_source_saves_after_the_cutover() {
    let (source, target) = (start(), Server::with_config("save 3600 1\n"));
    run(&mut source.client(), "CONFIG SET appendonly yes; SET key 1", "");
    assert_says(
        &migrate(target.port, source.port, &["--cutover", "--accept", "durability"]),
        0,
        "as durable as the source's",
    );
    assert_eq!(source.client().info("role"), "master");
    wait_until("the snapshot", || target.client().info("rdb_changes_since_last_save") == "0");
}

#[test]
fn source_that_hides_its_persistence_becomes_read_only_and_keeps_its_data() {
    let (source, target) = (start_source("-config"), start());
    assert_says(
        &migrate(target.port, source.port, &["--cutover", "--accept", "durability"]),
        0,
        "a replica without a master",
    );
    assert_eq!(source.client().info("master_port"), "0");
    assert_matches!(source.client().call(&["SET", "late", "1"]), Reply::Error(_));
}

#[test]
#[ignore = "slow"]
fn cutover_does_not_pause_if_the_limit_is_too_short() {
    let (source, target) = (start(), start());
    // A copy by scan reads every stream in the pause.
    source.client().call(&["EVAL", "for i = 1, 5000 do redis.call('xadd', i, '*', 'a', 'b') end", "0"]);
    let output = migrate(target.port, source.port, &["--cutover", "--no-psync", "--max-pause", "0.001"]);
    assert_says(&output, 1, "raise --max-pause");
    assert!(!source.client().call(&["INFO", "commandstats"]).text().contains("client|pause:calls=1"));
}

#[test]
#[ignore = "slow"]
fn source_at_maxclients_is_not_left_paused() {
    for (limit, target_stalls) in [("60", false), ("4", true)] {
        let (source, target) = (start(), start());
        let mut client = source.client();
        run(&mut client, "CONFIG SET repl-ping-replica-period 3600", "");
        assert_says(&migrate(target.port, source.port, &[]), 0, "keeps following");
        // This holds the cutover inside its pause.
        run(&mut target.client(), "CLIENT PAUSE 600000 WRITE", "");
        let cutover =
            RunningProcess::new(&mut command(target.port, source.port, &["--cutover", "--max-pause", limit]), b"");
        wait_until("the promotion", || target.client().info("role") == "master");
        run(&mut client, "CONFIG SET maxclients 1", "");
        if !target_stalls {
            run(&mut target.client(), "CLIENT UNPAUSE", "");
        }
        let output = cutover.wait_for_exit();
        assert_eq!(output.code, Some(target_stalls.into()), "{output:?}");
        assert!(client.call(&["INFO", "commandstats"]).text().contains("client|unpause:calls=1"));
        assert_eq!(client.call(&["SET", "late", "1"]) == status("OK"), target_stalls);
    }
}

#[test]
fn migration_refuses_a_target_that_the_sentinels_of_the_source_know() {
    let (source, target) = (start(), start());
    run(&mut target.client(), "REPLICAOF 127.0.0.1 @", &source.port.to_string());
    wait_until("the link to be up", || target.client().info("master_link_status") == "up");
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", source.port));
    wait_until("the sentinel", || {
        [&source, &target].iter().all(|server| server.client().info("pubsub_channels") == "1")
    });
    for (on_source, on_target) in [("", ""), ("ACL SETUSER default -pubsub", ""), ("", "REPLICAOF NO ONE")] {
        run(&mut source.client(), on_source, "");
        run(&mut target.client(), on_target, "");
        assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "SENTINEL RESET");
    }
    assert_says(&migrate(target.port, sentinel.port, &["--cutover"]), 1, "Nothing was changed");
}

#[test]
fn flush_of_one_master_deletes_only_the_keys_of_its_slots() {
    let (source, target) = (Cluster::form(vec![binary(); 2], 2), start());
    for node in 0..2 {
        let commands = "CONFIG SET repl-diskless-sync-delay 0; ACL SETUSER default -client|pause; SET @ 1";
        run(&mut source[node].client(), commands, &source.tag_of(node));
    }
    let waiting = Waiting::accepting(target.port, source[0].port, "durability");
    let mut client = source[0].client();
    run(&mut client, "FLUSHALL", "");
    assert_says(&waiting.confirm(), 0, "The migration is complete");
    assert_eq!(target.client().call(&["KEYS", "*"]).list(), [bulk(&source.tag_of(1))]);
}

#[test]
#[ignore = "slow"]
fn command_on_several_slots_is_split_or_leads_to_a_scan() {
    for (commands, questions) in [("MSET a 1 b 2 c 3; DEL a c; MSETNX d 4 e 5", 1), ("SET a 1; RENAME a b", 2)] {
        let (source, target) = (start(), Cluster::form(vec![binary(); 2], 2));
        run(&mut source.client(), "ACL SETUSER default -client|pause", "");
        let waiting = Waiting::between(target[0].port, source.port);
        run(&mut source.client(), commands, "");
        waiting.wait_for_question(questions);
        assert_says(&waiting.confirm(), 0, "The migration is complete");
        assert_says(&compare(target[0].port, source.port, &[]), 0, "Differences: 0.");
    }
}

#[test]
#[ignore = "slow"]
fn stream_follows_all_types_and_outlasts_the_idle_timeout() {
    let source = start_source("-client|pause");
    let target = Server::with_config("save \"\"\nrename-command REPLICAOF \"\"\ntimeout 3\n");
    let (waiting, mut client) = (Waiting::start(&target, &source), source.client());
    target.client().read_until_closed();
    for (number, (create, change, _)) in CASES.iter().enumerate() {
        run(&mut client, &format!("SELECT {};{create};{change}", number % 3), &format!("new:{number}"));
    }
    run(&mut client, "SWAPDB 1 2; SELECT 3; FLUSHDB; SELECT 0; FT.DROPINDEX json", "");
    load_library(&mut client, "library", 2);
    let output = waiting.confirm();
    assert!(output.code == Some(0) && !output.out.contains("Starting again"), "{output:?}");
    assert_says(&compare(target.port, source.port, &[]), 0, "Differences: 0.");
}

#[test]
fn migration_continues_after_the_loss_of_the_named_node() {
    let (source, target) = (Cluster::form(vec![binary(); 2], 1), start());
    for node in &source.0 {
        run(&mut node.client(), "CONFIG SET repl-diskless-sync-delay 0; ACL SETUSER default -client|pause", "");
    }
    let waiting = Waiting::accepting(target.port, source[1].port, "durability,source-replicas");
    source[1].client().try_call(&[&["SHUTDOWN", "NOSAVE", "NOW"]]);
    run(&mut source[0].client(), "CLIENT KILL TYPE normal", "");
    waiting.wait_for_question(2);
    assert_says(&waiting.confirm(), 0, "The migration is complete");
}

#[test]
#[ignore = "slow"]
fn second_run_replaces_its_copy_without_flushall() {
    let source = start_source("-psync");
    let target = Server::with_config("save \"\"\nrename-command FLUSHALL \"\"\n");
    assert_says(&migrate(target.port, source.port, &[]), 0, "Differences: 0.");
    run(&mut source.client(), "DEL key:0", "");
    assert_says(&migrate(target.port, source.port, &["--cutover", "--accept", "aliases"]), 0, "Differences: 0.");
}

#[test]
fn key_that_is_too_large_for_the_target_is_named() {
    let (source, target) = (start(), Server::with_config("proto-max-bulk-len 1mb\n"));
    run(&mut source.client(), "CONFIG SET rdbcompression no; SETRANGE large 2000000 a", "");
    assert_says(&migrate(target.port, source.port, &["--no-psync"]), 1, "The key \"large\" takes");
}

#[test]
#[ignore = "slow"]
fn scan_dumps_neither_idle_databases_nor_each_change_of_a_large_key() {
    let (source, target) = (start(), start());
    let mut client = source.client();
    (0..16).rev().for_each(|db| run(&mut client, "SELECT @; SET idle 1", &db.to_string()));
    run(&mut client, "SETRANGE large 2000000 a; ACL SETUSER default -psync -client|pause", "");
    let waiting = Waiting::start(&target, &source);
    run(&mut client, "CONFIG RESETSTAT", "");
    for round in (0..10).map(|round| round.to_string()) {
        run(&mut client, "APPEND large a; SET small @", &round);
        wait_until("the copy", || target.client().call(&["GET", "small"]) == bulk(&round));
    }
    let stats = client.call(&["INFO", "commandstats"]).text();
    let dumps = stats.split_once("cmdstat_dump:calls=").unwrap().1.split(',').next().unwrap();
    assert!(dumps.parse::<u32>().unwrap() < 17, "{stats}");
    assert_says(&waiting.confirm(), 0, "The migration is complete");
    assert_eq!(target.client().call(&["STRLEN", "large"]), Reply::Int(2_000_011));
}

#[test]
fn cutover_needs_a_target_that_can_save() {
    let (source, target) = (start_source("-psync"), Server::with_config("save 3600 1\n"));
    std::fs::create_dir(target.dir.join("dump.rdb")).unwrap();
    assert_says(
        &migrate(target.port, source.port, &["--cutover", "--accept", "aliases"]),
        1,
        "BGSAVE has not succeeded",
    );
    run(&mut source.client(), "SET later 1", "");
}

#[test]
fn source_that_cannot_save_is_not_asked_for_another_snapshot() {
    let (source, target) = (Server::with_config("save \"\"\nrepl-diskless-sync no\n"), start());
    std::fs::create_dir(source.dir.join("dump.rdb")).unwrap();
    run(&mut source.client(), "SET key 1; BGSAVE", "");
    wait_until("the snapshot to fail", || source.client().info("rdb_last_bgsave_status") == "err");
    assert_says(&migrate(target.port, source.port, &[]), 0, "cannot write a snapshot");
    assert_eq!(source.client().info("sync_full"), "0");
}

#[test]
fn cutover_warns_about_the_replicas_of_a_single_source() {
    let (source, target) = (start(), start());
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", source.port));
    wait_until("the replica", || replica.client().info("master_link_status") == "up");
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 0, "The source has replicas");
}
