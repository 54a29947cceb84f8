//! `redis-cli --restore-from`, and `--cluster backup --cluster-consistent`, whose files it restores.

use std::assert_matches;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::fixtures::nodes::Cluster;
use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Reply, Server, TempDir, binary, bulk, status, wait_until};
use crate::moving::compare_tool::{CASES, compare, load_library, redis_cli, run, uri};
use crate::moving::migration_tool::{assert_says, start};

fn cli(args: &[&str]) -> ProcessOutput {
    RunningProcess::new(&mut redis_cli(args), b"").wait_for_exit()
}

/// Restores all snapshots in `dir`.
fn restore(port: u16, dir: &TempDir, options: &[&str]) -> ProcessOutput {
    let paths = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path().display().to_string());
    let mut files: Vec<String> = paths.filter(|path| path.ends_with(".rdb")).collect();
    files.sort();
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    cli(&[&["-u", &uri(port), "--restore-from"], &files[..], options].concat())
}

fn snapshot_of(port: u16) -> TempDir {
    let dir = TempDir::new();
    assert_says(&cli(&["-u", &uri(port), "--rdb", dir.join("a.rdb").to_str().unwrap()]), 0, "success");
    dir
}

fn snapshot_after(commands: &str) -> TempDir {
    let source = Server::with_config("enable-debug-command yes\nrepl-diskless-sync-delay 0\n");
    run(&mut source.client(), commands, "");
    snapshot_of(source.port)
}

fn back_up(cluster: &Cluster, dir: &TempDir, max_pause: &str) -> ProcessOutput {
    let (address, dir) = (cluster[0].address(), dir.path().to_str().unwrap());
    cli(&["--cluster", "backup", &address, dir, "--cluster-consistent", "--max-pause", max_pause])
}

fn size(server: &Server) -> Reply {
    server.client().call(&["DBSIZE"])
}

#[test]
#[ignore = "slow"]
fn all_types_and_definitions_are_restored_into_a_cluster() {
    let (source, cluster) = (start(), Cluster::form(vec![binary(); 2], 2));
    let client = &mut source.client();
    CASES.iter().enumerate().for_each(|(number, case)| run(client, case.0, &format!("key:{number}")));
    load_library(client, "library", 1);
    run(client, "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT n NUMERIC; FT.ALIASADD alias i; FT.DICTADD words a", "");
    run(client, "FT.SYNUPDATE i group car auto; HSET d:{a} t car n 1; HSET d:{b} t car n 1", "");
    cluster.routed("HSET d:{b} t car n 1");
    let dir = snapshot_of(source.port);

    assert_says(&restore(cluster[0].port, &dir, &["--dry-run"]), 0, "Would restore the index \"i\"");
    assert_says(&restore(cluster[0].port, &dir, &["--pattern", "key:*"]), 0, "2 not selected");
    assert_eq!(cluster[0].run("FT._LIST"), Reply::Array(Vec::new()));
    assert_says(&restore(cluster[0].port, &dir, &[]), 0, "Keys: 1 restored");
    assert_says(&compare(cluster[0].port, source.port, &[]), 0, "");
    let query = ["FT.SEARCH", "alias", "auto @n:[1 1]", "LIMIT", "0", "0"];
    wait_until("both documents to be indexed", || cluster[1].call(&query) == Reply::Array(vec![Reply::Int(2)]));
    assert_eq!(cluster[1].run("FT.DICTDUMP words"), Reply::Array(vec![bulk("a")]));

    load_library(&mut cluster[0].client(), "library", 2);
    assert_says(&restore(cluster[0].port, &dir, &["--replace"]), 0, "Keys: 0 restored");
    assert_eq!(cluster[0].run("FCALL library 0"), Reply::Int(2));
}

#[test]
fn existing_keys_are_listed_and_replaced_only_on_request() {
    let dir = snapshot_after("DEBUG SET-ACTIVE-EXPIRE 0; MSET a old b old; SET c old PX 1; SELECT 3; SET d old");
    let target = start();
    let client = &mut target.client();
    run(client, "MSET a new c new", "");
    let dry_run = restore(target.port, &dir, &["--dry-run", "--replace"]);
    assert_says(&dry_run, 0, "Keys: 2 restored, 1 replaced, 0 expired, 1 removed.");
    assert_says(&restore(target.port, &dir, &["--source-db", "3"]), 0, "Keys: 1 restored, 0 kept");
    assert_eq!(size(&target), Reply::Int(2));
    assert_says(
        &restore(target.port, &dir, &[]),
        1,
        "kept: db 0 \"a\"\nIn the target: 1 missing, 1 equal, 1 different.",
    );
    assert_says(&restore(target.port, &dir, &["--accept", "kept-keys"]), 0, "are NOT restored");
    assert_says(&restore(target.port, &dir, &["--strict"]), 1, "differ from the snapshot");
    assert_eq!(client.call(&["MGET", "a", "b", "c"]).list(), [bulk("new"), bulk("old"), bulk("new")]);
    assert_says(&restore(target.port, &dir, &["--replace"]), 0, "replaced: db 0 \"a\"");
    assert_eq!(client.call(&["MGET", "a", "c"]).list(), [bulk("old"), Reply::Nil]);
    assert_says(&restore(target.port, &dir, &["--strict", "--dry-run"]), 0, "0 missing, 3 equal, 0 different.");
}

#[test]
fn restore_lists_and_replaces_exactly_the_keys_that_differ() {
    let source = start();
    let cases = CASES.iter().filter(|case| !matches!(case.2, "missing" | "extra")).enumerate();
    let numbers: String = (0..600).map(|number| format!(" {number}")).collect();
    for command in ["RPUSH", "SADD", "HSET", "ZADD", "PFADD"] {
        run(&mut source.client(), &format!("@ @ {numbers}"), command);
    }
    run(&mut source.client(), "SET number 7", "");
    cases.clone().for_each(|(number, case)| run(&mut source.client(), case.0, &format!("key:{number}")));
    let dir = snapshot_of(source.port);
    assert_says(&restore(source.port, &dir, &["--strict"]), 0, " 0 different");

    // The limits give equal values different encodings.
    let target =
        Server::with_config("hash-max-listpack-entries 0\nzset-max-listpack-entries 0\nset-max-intset-entries 0\n");
    assert_says(&restore(target.port, &dir, &["--strict", "--dry-run"]), 1, "still differs");
    assert_says(&restore(target.port, &dir, &["--strict"]), 0, " 0 equal");
    cases.clone().for_each(|(number, case)| run(&mut target.client(), case.1, &format!("key:{number}")));
    let output = restore(target.port, &dir, &["--replace"]);
    assert_says(&output, 0, "0 missing, 6 equal");
    cases.for_each(|(number, _)| assert_says(&output, 0, &format!("replaced: db 0 \"key:{number}\"")));
    assert_says(&restore(target.port, &dir, &["--strict"]), 0, " 0 different");
}

#[test]
fn tdigest_with_the_same_size_and_range_is_replaced() {
    let (dir, target) = (snapshot_after("TDIGEST.CREATE t; TDIGEST.ADD t 0 10 100"), start());
    run(&mut target.client(), "TDIGEST.CREATE t; TDIGEST.ADD t 0 90 100", "");
    assert_says(&restore(target.port, &dir, &["--replace"]), 0, "1 replaced");
    assert_says(&restore(target.port, &dir, &["--strict"]), 0, "1 equal");
}

#[test]
fn key_that_cannot_be_read_counts_as_different() {
    let dir = snapshot_after("SET a 1");
    let target = Server::with_config("user default on nopass ~* +@all -getrange -memory\n");
    run(&mut target.client(), "SET a 1", "");
    assert_says(&restore(target.port, &dir, &["--strict"]), 1, "could not be compared: NOPERM");
}

#[test]
fn last_copy_of_a_key_wins_even_if_the_target_had_its_value() {
    let (dir, target) = (snapshot_after("SET key first"), start());
    run(&mut target.client(), "SET key last", "");
    fs::copy(snapshot_of(target.port).join("a.rdb"), dir.join("b.rdb")).unwrap();
    assert_says(&restore(target.port, &dir, &["--replace"]), 0, "2 replaced");
    assert_eq!(target.client().call(&["GET", "key"]), bulk("last"));
}

#[test]
fn piped_backup_with_an_eof_mark_is_restored() {
    let (dir, target) = (snapshot_after("SET a 1; FT.CREATE i SCHEMA t TEXT"), start());
    let snapshot = fs::read(dir.join("a.rdb")).unwrap();
    for (tail, code, text) in [(b'*', 1, "40 bytes follow"), (b'e', 0, "the target lacks the index \"i\"")] {
        fs::write(dir.join("a.rdb"), [&snapshot[..], &[tail; 40]].concat()).unwrap();
        assert_says(&restore(target.port, &dir, &["--pattern", "a"]), code, text);
    }
    assert_eq!(size(&target), Reply::Int(1));
}

#[test]
fn unusable_input_changes_nothing() {
    let dir = snapshot_after("SET a value; SELECT 3; SET b value");
    let target = Server::with_config("databases 2\n");
    assert_says(&restore(target.port, &dir, &[]), 1, "database 3, which the target lacks");
    let intact = fs::read(dir.join("a.rdb")).unwrap();
    let mut changed = intact.clone();
    changed[intact.len() - 10] ^= 1;
    for damaged in [&changed[..], &intact[..intact.len() - 1], &[&intact[..], b"*1\r\n"].concat(), b""] {
        fs::write(dir.join("b.rdb"), damaged).unwrap();
        assert_says(&restore(target.port, &dir, &["--source-db", "0"]), 1, "Nothing was changed");
    }
    assert_says(&restore(target.port, &dir, &["-n", "0"]), 1, "Use --source-db");
    assert_says(&restore(target.port, &dir, &["--pattern", "a", "--pattern", "b"]), 1, "takes one pattern");
    assert_says(&cli(&["-u", &uri(target.port), "--dry-run", "SET", "a", "1"]), 1, "require --restore-from");
    assert_eq!(size(&target), Reply::Int(0));
}

#[test]
#[ignore = "slow"]
fn restore_stops_before_the_target_evicts_and_can_be_run_again() {
    let (dir, target) = (snapshot_after("DEBUG POPULATE 2000 key 5000"), start());
    let client = &mut target.client();
    let limit = client.info("used_memory").parse::<u64>().unwrap() + 5_000_000;
    run(client, "CONFIG SET maxmemory @ maxmemory-policy allkeys-lru", &limit.to_string());
    for options in [&["--dry-run"][..], &[]] {
        assert_says(&restore(target.port, &dir, options), 1, "too close to its maxmemory");
    }
    assert_matches!(size(&target), Reply::Int(100..1000));
    assert_eq!(client.info("evicted_keys"), "0");
    run(client, "CONFIG SET maxmemory 0", "");
    assert_says(&restore(target.port, &dir, &[]), 0, "equal, 0 different");
    assert_eq!(size(&target), Reply::Int(2000));
}

#[test]
fn index_that_may_not_fit_needs_allow_eviction() {
    let (dir, target) = (snapshot_after("FT.CREATE i SCHEMA t TEXT"), Server::with_config("maxmemory 30mb\n"));
    run(&mut target.client(), "SETRANGE key 5000000 x", "");
    assert_says(&restore(target.port, &dir, &[]), 1, "Indexing the existing keys may");
    assert_says(&restore(target.port, &dir, &["--allow-eviction"]), 0, "Restored the index");
}

#[test]
#[ignore = "slow"]
fn refused_key_or_definition_does_not_stop_the_others() {
    let source = start();
    run(&mut source.client(), "SET small 1; FT.CREATE i SCHEMA t TEXT", "");
    let script = "for n = 1, 40000 do redis.call('APPEND', 'large', redis.sha1hex(n)) end";
    assert_eq!(source.client().call(&["EVAL", script, "0"]), Reply::Nil);
    let dir = snapshot_of(source.port);
    let target = Server::with_config("proto-max-bulk-len 1mb\nuser default on nopass ~* +@all -@search\n");
    let output = restore(target.port, &dir, &[]);
    for text in ["failed: the index \"i\"", "failed: db 0 \"large\"", "Keys: 1 restored"] {
        assert_says(&output, 1, text);
    }
}

#[test]
fn copies_of_an_unfinished_slot_migration_are_skipped() {
    let (cluster, target) = (Cluster::form(vec![binary(); 2], 2), start());
    cluster[0].ok("CONFIG SET repl-diskless-sync-delay 0");
    cluster[0].ok("SET {b} own");
    cluster[1].ok("SET {a} moving");
    cluster[1].ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    cluster[0].run("CLUSTER MIGRATION IMPORT 15495 15495");
    wait_until("the snapshot to have the copy", || {
        restore(target.port, &snapshot_of(cluster[0].port), &[]).out.contains("1 skipped as copies")
    });
    assert_eq!(target.client().call(&["KEYS", "*"]).list(), [bulk("{b}")]);
}

#[test]
fn consistent_backup_shows_one_instant() {
    let (cluster, target, dir) = (Cluster::form(vec![binary(); 2], 2), start(), TempDir::new());
    let (mut first, mut second, is_done) = (cluster[0].client(), cluster[1].client(), AtomicBool::new(false));
    let mut increment_both = || assert_eq!(first.call(&["INCR", "{b}"]), second.call(&["INCR", "{a}"]));
    increment_both();
    let output = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                increment_both();
            }
        });
        let output = back_up(&cluster, &dir, "60");
        is_done.store(true, Ordering::Relaxed);
        output
    });
    assert_says(&output, 0, "The writes were paused");
    assert_says(&restore(target.port, &dir, &[]), 0, "Keys: 2 restored");
    let counter = |key| target.client().call(&["GET", key]).text().parse::<i64>().unwrap();
    assert_matches!(counter("{b}") - counter("{a}"), 0 | 1);

    assert_says(&back_up(&cluster, &dir, "60"), 1, "already has snapshots");
    cluster[0].ok("SAVE");
    fs::copy(cluster[0].dir().join("dump.rdb"), dir.join("other.rdb")).unwrap();
    assert_says(&restore(target.port, &dir, &[]), 1, "cover the same slots");
}

#[test]
fn failed_consistent_backup_writes_no_file_and_lifts_only_its_own_pause() {
    let (cluster, dir) = (Cluster::form(vec![binary(); 2], 2), TempDir::new());
    cluster[1].ok("ACL SETUSER default -client|unpause");
    assert_says(&back_up(&cluster, &dir, "3600"), 1, "CLIENT UNPAUSE must be allowed");
    cluster[1].ok("ACL SETUSER default +@all -psync");
    assert_says(&back_up(&cluster, &dir, "3600"), 1, "NOPERM");
    assert!(["SET {a} 1", "SET {b} 1"].iter().all(|write| cluster.routed(write) == status("OK")));
    cluster[1].ok("CLIENT PAUSE 3600000 WRITE");
    assert_says(&back_up(&cluster, &dir, "60"), 1, "already paused");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
