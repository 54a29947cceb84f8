//! `--recover --changes`, and the manual's recipes for a flush.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Reply, Server, TempDir, binary, bulk, wait_until};
use crate::moving::migration_tool::assert_says;
use crate::persistence::aof_history::{HISTORY, START, TestClock, Viewer, aof_of, aof_with, rewrite, send};

fn changes(aof: &Path, options: &str) -> ProcessOutput {
    let mut command = Command::new(binary());
    command.arg("--recover").arg(aof).arg("--changes").args(options.split_whitespace());
    RunningProcess::new(command.env("TZ", "UTC0").env("LC_ALL", "C.UTF-8"), b"").wait_for_exit()
}

/// Returns the printed lines with single spaces, and with only the seconds of a time in the first minute of 1970.
#[track_caller]
fn lines(aof: &Path, options: &str) -> Vec<String> {
    let output = changes(aof, options);
    assert_says(&output, 0, "");
    let text = output.out.replace("1970-01-01 00:00:", "").replace("+00:00", "");
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

fn aof_from(log: &str) -> TempDir {
    aof_with(&log.split(';').collect::<Vec<_>>())
}

/// Runs a script in `dir`, with a `redis-cli` that connects to `server`.
fn shell(dir: &TempDir, server: &Server, script: &str) -> ProcessOutput {
    let setup = format!("PATH=$PROGRAMS:$PATH; redis-cli() {{ command redis-cli -p {} \"$@\"; }}", server.port);
    let mut command = Command::new("bash");
    command.arg("-ec").arg(format!("cd \"$WORK\"; {setup}\n{script}")).env("WORK", dir.path());
    command.env("PROGRAMS", binary().parent().unwrap()).env("DATA", server.dir().path());
    RunningProcess::new(&mut command, b"").wait_for_exit()
}

/// Returns the commands under a heading of the manual, with the variables for a flush.
fn recipe(heading: &str) -> String {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/undo.md")).unwrap();
    let section = page.split_once(&format!("## {heading}\n")).unwrap().1.split_once("\n#").unwrap().0;
    let steps: Vec<&str> = section.lines().filter(|line| line.starts_with("    ")).collect();
    format!("start=last-flush end=last-flush keys='*'\n{}", steps.join("\n").replace("/var/lib/redis", "\"$DATA\""))
}

const LOG: &str = "SET,early,a;#TS:10;SELECT,2;set,名,\x1b[2J\n;#TS:11;DEL,a,b;del,c;FLUSHDB;\
                   MULTI;INCR,a;SELECT,3;INCR,z;EXEC;#TS:12;MULTI;INCR,a";

#[test]
fn changes_are_escaped_selected_and_counted() {
    let aof = aof_from(LOG);
    let lines = |options| lines(aof.path(), options);
    assert_eq!(lines("--until 11"), [r#"unknown time db 0 SET "early" "a""#, r#"10 db 2 SET "名" "\x1b[2J\n""#]);
    assert_eq!(lines("--from 11 --until last-flush"), [r#"11 db 2 DEL "a" "b""#, r#"11 db 2 DEL "c""#]);
    let transaction = ["11 db 2 MULTI", r#"11 db 2 INCR "a""#, r#"11 db 3 INCR "z""#, "11 db 3 EXEC"];
    assert_eq!(lines("--from last-flush --pattern z"), transaction);
    assert_eq!(lines("--from 1 --until flush-1 --count"), ["10 db 2 SET 1 calls 1 keys", "11 db 2 DEL 2 calls 3 keys"]);
    let counts = ["11 db 2 DEL 1 calls 1 keys", "11 db 2 FLUSHDB 1 calls 0 keys", "11 db 2 INCR 1 calls 1 keys"];
    assert_eq!(lines("--pattern a --count"), counts);
}

#[test]
fn changes_of_a_single_file_can_be_piped_into_a_server() {
    let (aof, server) = (aof_from(LOG), Server::start());
    fs::rename(aof.join("appendonly.aof.1.incr.aof"), aof.join("old.aof")).unwrap();
    let script = "redis-server --recover old.aof --changes --from last-flush --pipe | redis-cli --pipe
                  redis-cli -n 2 get a; redis-cli -n 3 get z";
    assert_says(&shell(&aof, &server, script), 0, "errors: 0, replies: 6\n1\n1\n");
    assert_eq!(Viewer::new().load(&aof.join("old.aof"), "end").call(&["GET", "early"]), bulk("a"));
}

#[test]
fn changes_refuses_bad_options_and_an_incomplete_replay() {
    for (log, options, message) in [
        (LOG, "--count --pipe", "either"),
        (LOG, "--output file", "takes no --output"),
        (LOG, "--from yesterday", "Invalid value for --from"),
        (LOG, "--from 12 --until 11", "later than"),
        (LOG, "--from 1 --pipe", "not covered"),
        (LOG, "--pattern a --pipe", "cannot limit"),
        ("#\r\ngarbage", "", "only its intact parts"),
        ("DEL,a", "--from 1", "No time is covered"),
        ("DEL,a;#SYNC:5;DEL,b", "--pipe", "a full sync"),
        ("DEL,a;#\r\ngarbage;DEL,b", "--pipe", "damaged"),
    ] {
        let output = changes(aof_from(log).path(), options);
        assert_says(&output, 1, message);
        assert_eq!(output.out, "", "{options}");
    }
}

#[test]
fn changes_span_rewrites_but_not_a_missing_generation() {
    let Some(clock) = TestClock::new() else { return };
    let mut server = clock.start(TempDir::new(), &format!("{HISTORY}aof-use-rdb-preamble no\n"));
    for step in 1..=3 {
        clock.set(START + 10 * step, [server.client()]);
        send(server.client(), "INCR key");
        rewrite(server.client());
    }
    send(server.client(), "CONFIG SET appendonly no");
    let aof = aof_of(&server);
    assert_says(&changes(&aof, "--pipe"), 1, "has stopped its AOF");
    server.stop();
    assert_eq!(lines(&aof, "").len(), 3);
    assert_eq!(changes(&aof, &format!("--from {} --pipe", START + 15)).out.matches("INCR").count(), 2);
    let second = format!("appendonlydir.appendonly.aof.history/000002-{}-{}", START + 10, START + 20);
    fs::remove_dir_all(server.dir().join(&second)).unwrap();
    assert_says(&changes(&aof, ""), 1, "the history has a gap");
    assert_says(&changes(&aof, "--pipe"), 1, "the history has a gap");
}

#[test]
fn replay_is_refused_if_the_aof_was_off_for_less_than_a_second() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), HISTORY);
    send(server.client(), "INCR key;CONFIG SET appendonly no;INCR key;CONFIG SET appendonly yes;INCR key");
    wait_until("the new AOF", || server.client().info("aof_history_size") != "0");
    assert_says(&changes(&aof_of(&server), "--pipe"), 1, "the history has a gap");
}

#[test]
fn key_that_the_replay_removes_can_be_restored() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), &format!("{HISTORY}appendfsync always\n"));
    send(server.client(), "SET key old EX 50;FLUSHALL");
    clock.set(START + 100, [server.client()]);
    send(server.client(), "SET key new NX");
    let dir = TempDir::new();
    assert_says(&shell(&dir, &server, &recipe("Replay the later writes")), 0, "1 removed");
    assert_says(&shell(&dir, &server, "redis-cli --restore-from unrepaired.rdb"), 0, "1 restored");
    assert_eq!(server.client().call(&["GET", "key"]), bulk("new"));
}

#[test]
fn replay_after_a_flush_gives_the_digest_of_a_server_without_it() {
    let [server, control] = [(); 2].map(|()| Server::with_config(&format!("{HISTORY}appendfsync always\n")));
    let send_to_both = |commands| [&server, &control].map(|server| send(server.client(), commands));
    send_to_both("SET count 300;HSET user name Li;SET idle 1;XADD events 1-1 a b;XGROUP CREATE events g 0");
    send(server.client(), "FLUSHALL;XGROUP CREATE events g 0 MKSTREAM");
    send_to_both("MULTI;INCR count;HINCRBY user points 1;EXEC;XADD events 2-1 c d;SET new 1;INCR new");
    rewrite(server.client());
    let dir = TempDir::new();
    assert_says(&shell(&dir, &server, &recipe("Restore the missing keys")), 1, "1 missing, 0 equal, 3 different");
    send_to_both("INCR idle");
    assert_says(&shell(&dir, &server, &recipe("Replay the later writes")), 0, "0 missing, 2 equal, 3 different");
    assert_eq!(server.client().call(&["DEBUG", "DIGEST"]), control.client().call(&["DEBUG", "DIGEST"]));
}

#[test]
fn replay_keeps_a_key_whose_ttl_was_extended_in_time() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), &format!("{HISTORY}appendfsync always\n"));
    send(server.client(), "SET key 1 EX 50;FLUSHALL;INCR key;EXPIREAT key 9000000000");
    clock.set(START + 100, [server.client()]);
    assert_says(&shell(&TempDir::new(), &server, &recipe("Replay the later writes")), 0, "1 replaced");
    assert_eq!(server.client().call(&["GET", "key"]), bulk("2"));
}

#[test]
fn undo_of_flushdb_restores_only_the_flushed_databases() {
    let server = Server::with_config(&format!("{HISTORY}appendfsync always\n"));
    send(server.client(), "RPUSH payments 1;SET other 1;SELECT 1;SET a 1;SELECT 2;SET b 1");
    send(server.client(), "MULTI;SELECT 1;FLUSHDB;SELECT 2;FLUSHDB;EXEC;SELECT 0;LPOP payments");
    let dir = TempDir::new();
    assert_says(&shell(&dir, &server, &recipe("Restore the missing keys")), 0, "2 restored, 0 kept, 0 expired, 2 not");
    assert_says(&shell(&dir, &server, &recipe("Replay the later writes")), 0, "only database 1 and 2");
    assert_eq!(server.client().call(&["LLEN", "payments"]), Reply::Int(0));
    assert_says(&shell(&dir, &server, "redis-cli --restore-from before.rdb --source-db all"), 0, "1 restored");
}

#[test]
fn full_sync_is_a_point_with_every_write_before_it() {
    let master = Server::with_config("repl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&format!("{HISTORY}appendfsync always\n"));
    send(replica.client(), &format!("SET key old;REPLICAOF 127.0.0.1 {}", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
    send(master.client(), "SET key new");
    let aof = aof_of(&replica);
    wait_until("the write", || changes(&aof, "--from sync-1 --pipe").out.ends_with("new\r\n"));
    assert_eq!(Viewer::new().get(&aof, "sync-1"), bulk("old"));
    assert_says(&changes(&aof, "--pipe"), 1, "a full sync replaced the data");
}
