//! RDB persistence tests: restarts, killed processes, failing saves and corrupt files.
//!
//! Covers behaviour that needs real processes: forked children, signals and the files left on disk. The `rdb` tests
//! cover the file format.

use std::assert_matches;

use crate::fixtures::huge_pages::wait_for_huge_pages;
use crate::harness::{Client, READY, Reply, Server, TempDir, bulk, error, free_port, run, status, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

/// Configuration without automatic snapshots.
const NO_SAVE_POINTS: &str = "save \"\"\n";
/// Configuration with a save point that no test reaches.
const WITH_SAVE_POINT: &str = "save 3600 1000000\n";
const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// Starts a server and waits until it has loaded its dataset.
#[track_caller]
fn start(dir: TempDir, config: &str) -> Server {
    let before = dir.read("stdout").matches(READY).count();
    let server = Server::in_dir(dir, config);
    wait_until("the data to be loaded", || server.log().matches(READY).count() > before);
    server
}

#[track_caller]
fn fill(client: &mut Client, keys: std::ops::Range<usize>, value: &str) {
    for i in keys.clone() {
        client.send(&["SET", &format!("key:{i}"), value]);
    }
    keys.for_each(|_| assert_eq!(client.reply(), status("OK")));
}

#[track_caller]
fn wait_for_log(server: &Server, message: &str) {
    wait_until(message, || server.log().contains(message));
}

/// Starts a BGSAVE, waits for its temporary file and returns the child's PID.
#[track_caller]
fn begin_bgsave(server: &Server, client: &mut Client) -> Pid {
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    wait_for_log(server, "Background saving started by pid ");
    let log = server.log();
    let (_, rest) = log.rsplit_once("Background saving started by pid ").unwrap();
    let pid: i32 = rest.lines().next().unwrap().parse().unwrap();
    wait_until("the temporary file", || !temp_files(&server.dir).is_empty());
    assert_eq!(temp_files(&server.dir), [format!("temp-{pid}.rdb")]);
    Pid::from_raw(pid)
}

fn temp_files(dir: &TempDir) -> Vec<String> {
    let names = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    names.filter(|name| name.starts_with("temp-")).collect()
}

fn dump(dir: &TempDir) -> Vec<u8> {
    fs::read(dir.join("dump.rdb")).unwrap()
}

#[test]
fn saved_data_survives_a_crash() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let mut client = server.client();
    let long = "0123456789".repeat(1000);
    client.call(&["SET", "text", "a value"]);
    client.call(&["SET", "number", "-42"]);
    client.call(&["SET", "long", &long]);
    client.call(&["SET", "soon", "x", "PX", "1"]);
    client.call(&["SET", "late", "y", "PX", "100000000"]);
    client.call(&["RPUSH", "list", "1", "two", &long]);
    client.call(&["SELECT", "9"]);
    client.call(&["SET", "text", "elsewhere"]);
    client.call(&["SELECT", "0"]);
    let expire_at = client.call(&["PEXPIRETIME", "late"]);
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    assert_matches!(client.call(&["LASTSAVE"]), Reply::Int(seconds) if seconds > 1_700_000_000);
    client.call(&["SET", "unsaved", "z"]);

    let server = start(server.into_dir(), NO_SAVE_POINTS);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "text"]), bulk("a value"));
    assert_eq!(client.call(&["INCR", "number"]), Reply::Int(-41));
    assert_eq!(client.call(&["GET", "long"]), bulk(&long));
    assert_eq!(client.call(&["EXISTS", "soon", "unsaved"]), Reply::Int(0));
    assert_eq!(client.call(&["PEXPIRETIME", "late"]), expire_at);
    let list = [bulk("1"), bulk("two"), bulk(&long)];
    assert_eq!(client.call(&["LRANGE", "list", "0", "-1"]), Reply::Array(list.to_vec()));
    client.call(&["SELECT", "9"]);
    assert_eq!(client.call(&["GET", "text"]), bulk("elsewhere"));
    wait_for_log(&server, "DB loaded from disk: ");
}

#[test]
fn bgsave_writes_point_in_time_snapshot() {
    let server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}rdb-key-save-delay 500\n"));
    let mut client = server.client();
    fill(&mut client, 0..1000, "before");
    begin_bgsave(&server, &mut client);
    assert_eq!(client.call(&["BGSAVE"]), error("ERR Background save already in progress"));
    assert_eq!(client.call(&["SAVE"]), error("ERR Background save already in progress"));
    fill(&mut client, 0..2000, "after");
    wait_for_log(&server, "Background saving terminated with success");
    assert_eq!(temp_files(&server.dir), [""; 0]);

    let server = start(server.into_dir(), NO_SAVE_POINTS);
    let mut client = server.client();
    for i in 0..1000 {
        assert_eq!(client.call(&["GET", &format!("key:{i}")]), bulk("before"));
    }
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1000));
}

#[test]
fn killed_bgsave_child_keeps_old_rdb_and_causes_misconf() {
    let server = start(TempDir::new(), &format!("{WITH_SAVE_POINT}rdb-key-save-delay 1000\n"));
    let mut client = server.client();
    client.call(&["SET", "old", "1"]);
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let old = dump(&server.dir);
    fill(&mut client, 0..1000, "new");

    let child = begin_bgsave(&server, &mut client);
    kill(child, Signal::SIGUSR1).unwrap();
    wait_for_log(&server, "Background saving terminated by signal 10");
    assert_eq!(client.call(&["SET", "a", "asked to stop is no error"]), status("OK"));

    let child = begin_bgsave(&server, &mut client);
    kill(child, Signal::SIGKILL).unwrap();
    wait_for_log(&server, "Background saving terminated by signal 9");
    // The server logs before it removes the file, and answers afterwards.
    assert_eq!(client.info("rdb_last_bgsave_status"), "err");
    assert_eq!(temp_files(&server.dir), [""; 0]);
    assert_eq!(dump(&server.dir), old);
    let refused = client.call(&["SET", "a", "b"]).text();
    assert!(refused.starts_with("MISCONF Redis is configured to save RDB snapshots"), "{refused}");
    assert_eq!(client.call(&["GET", "old"]), bulk("1"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    assert_eq!(client.call(&["SET", "a", "b"]), status("OK"));
}

#[test]
fn bgsave_child_dies_with_server_and_restart_removes_temp_file() {
    let server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}rdb-key-save-delay 1000\n"));
    let mut client = server.client();
    fill(&mut client, 0..100, "old");
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let old = dump(&server.dir);
    fill(&mut client, 0..5000, "new");
    let child = begin_bgsave(&server, &mut client);
    let dir = server.into_dir();
    // An unreaped zombie process counts as terminated.
    wait_until("the child to end", || {
        let text = fs::read_to_string(format!("/proc/{child}/status")).unwrap_or_default();
        text.is_empty() || text.contains("State:\tZ")
    });
    assert_eq!(temp_files(&dir), [format!("temp-{child}.rdb")]);
    assert_eq!(dump(&dir), old);

    let server = start(dir, NO_SAVE_POINTS);
    assert_eq!(temp_files(&server.dir), [""; 0]);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "key:7"]), bulk("old"));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(100));
}

/// Starts a server on an RDB file that it must reject and returns the server's output.
#[track_caller]
fn assert_rdb_rejected(dir: &TempDir, bytes: &[u8]) -> String {
    fs::write(dir.join("dump.rdb"), bytes).unwrap();
    // Use a new port, because another process may have taken the one in redis.conf.
    let mut ended = run(dir, &["redis.conf", "--port", &free_port().to_string()]);
    while ended.output.contains("in use") {
        ended = run(dir, &["redis.conf", "--port", &free_port().to_string()]);
    }
    assert_eq!(ended.code, Some(1), "{}", ended.output);
    assert_eq!(dump(dir), bytes, "the damaged file was changed");
    let output = ended.output;
    for line in ["RDB ERROR DETECTED", "Terminating server after rdb file reading failure."] {
        assert!(output.contains(line), "{line} is missing in:\n{output}");
    }
    assert!(!output.contains(READY), "{output}");
    output
}

#[test]
fn corrupt_rdb_is_rejected_and_left_unmodified() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let mut client = server.client();
    fill(&mut client, 0..100, "some value");
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let dir = server.into_dir();
    let good = dump(&dir);

    let cut = good.len() / 2;
    let output = assert_rdb_rejected(&dir, &good[..cut]);
    assert!(output.contains("Short read or OOM loading DB"), "{output}");
    // The reported offset is the start of the truncated field. It varies because the key order differs between runs.
    let (_, rest) = output.split_once("[offset ").unwrap();
    let offset: usize = rest.split(']').next().unwrap().parse().unwrap();
    assert!((cut - 11..=cut).contains(&offset), "cut at {cut}: {output}");

    let mut flipped = good.clone();
    let at = good.windows(10).position(|w| w == b"some value").unwrap();
    flipped[at] ^= 1;
    let output = assert_rdb_rejected(&dir, &flipped);
    assert!(output.contains("CRC error") && output.contains("wrong checksum"), "{output}");

    let mut magic = good.clone();
    magic[0] = b'X';
    let output = assert_rdb_rejected(&dir, &magic);
    assert!(output.contains("Wrong signature trying to load DB from file"), "{output}");

    fs::write(dir.join("dump.rdb"), &good).unwrap();
    assert_eq!(start(dir, NO_SAVE_POINTS).client().call(&["DBSIZE"]), Reply::Int(100));
}

#[test]
fn failed_bgsave_rejects_writes_until_a_save_succeeds() {
    let dir = TempDir::new();
    let data = dir.join("data");
    fs::create_dir(&data).unwrap();
    let server = start(dir, &format!("dir {}\n{WITH_SAVE_POINT}", data.display()));
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    let mut queued = server.client();
    queued.call(&["MULTI"]);
    assert_eq!(queued.call(&["SET", "a", "3"]), status("QUEUED"));
    fs::remove_dir_all(&data).unwrap();
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    wait_for_log(&server, "Background saving error");
    assert!(server.log().contains("Failed opening the temp RDB file temp-"));
    assert!(client.call(&["SET", "a", "2"]).text().starts_with("MISCONF "));
    let refused = queued.call(&["EXEC"]).text();
    assert!(refused.starts_with("EXECABORT Transaction discarded because of: MISCONF "), "{refused}");
    assert!(client.call(&["SAVE"]).text().starts_with("ERR "));
    fs::create_dir(&data).unwrap();
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    wait_for_log(&server, "Background saving terminated with success");
    assert_eq!(client.call(&["SET", "a", "2"]), status("OK"));
}

#[test]
fn save_does_not_follow_symlink_at_temp_file_path() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let victim = server.dir.join("victim");
    fs::write(&victim, "precious").unwrap();
    symlink(&victim, server.dir.join(&format!("temp-{}.rdb", server.pid()))).unwrap();
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    assert_eq!(fs::read(&victim).unwrap(), b"precious");
    let saved = fs::symlink_metadata(server.dir.join("dump.rdb")).unwrap();
    assert!(saved.is_file() && saved.size() > 0);
    assert_eq!(temp_files(&server.dir), [""; 0]);
}

#[test]
fn clients_get_replies_during_rdb_load() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let mut client = server.client();
    fill(&mut client, 0..3000, &"x".repeat(100));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let slow = "rdbcompression no\nkey-load-delay 300\nloading-process-events-interval-bytes 1024\n";
    let server = Server::start_loading(server.into_dir(), &format!("{NO_SAVE_POINTS}{slow}"));
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "key:1"]), error(LOADING));
    assert_eq!(client.call(&["PING"]), error(LOADING));
    assert_matches!(client.call(&["LASTSAVE"]), Reply::Int(_));
    // Short-lived connections must not disturb the load.
    (0..5).for_each(|_| drop(server.client()));
    wait_until("the end of loading", || client.call(&["GET", "key:1"]) == bulk(&"x".repeat(100)));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(3000));
}

#[test]
#[ignore = "slow"]
fn event_loop_runs_while_one_large_key_loads() {
    let config = "save \"\"\nrdbcompression no\nloading-process-events-interval-bytes 1024\n";
    for write in ["'APPEND', 'k', value", "'ZADD', 'k', i, value", "'HSET', 'k', i, value", "'RPUSH', 'k', value"] {
        let first = start(TempDir::new(), config);
        let script = format!("for i = 1, 3000 do local value = string.rep('v', 10000) .. i redis.call({write}) end");
        assert_eq!(first.client().call(&["EVAL", &script, "0"]), Reply::Nil);
        assert_eq!(first.client().call(&["SAVE"]), status("OK"));
        let dir = TempDir::new();
        fs::write(dir.join("dump.rdb"), dump(&first.dir)).unwrap();
        // The server reads the 30 MB in pieces of 256 KiB.
        let iterations: u64 = start(dir, config).client().info("eventloop_cycles").parse().unwrap();
        assert!(iterations > 100, "{iterations} iterations for {write}");
    }
}

#[test]
fn sigterm_during_rdb_load_exits_without_saving() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let mut client = server.client();
    fill(&mut client, 0..3000, &"x".repeat(100));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let dir = server.into_dir();
    let original = dump(&dir);
    let slow = "rdbcompression no\nkey-load-delay 1000\nloading-process-events-interval-bytes 1024\n";
    let mut server = Server::start_loading(dir, &format!("{WITH_SAVE_POINT}{slow}"));
    assert_eq!(server.client().call(&["PING"]), error(LOADING));
    assert_eq!(server.stop(), Some(0));
    assert_eq!(dump(&server.dir), original);
}

#[test]
fn sigterm_saves_when_there_are_save_points() {
    let mut server = start(TempDir::new(), WITH_SAVE_POINT);
    server.client().call(&["SET", "a", "1"]);
    assert_eq!(server.stop(), Some(0));
    assert!(server.log().contains("Saving the final RDB snapshot before exiting."));
    let mut server = start(server.into_dir(), NO_SAVE_POINTS);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "a"]), bulk("1"));
    client.call(&["SET", "a", "2"]);
    assert_eq!(server.stop(), Some(0));
    let server = start(server.into_dir(), NO_SAVE_POINTS);
    assert_eq!(server.client().call(&["GET", "a"]), bulk("1"));
}

#[test]
fn sigterm_kills_bgsave_child() {
    let mut server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}rdb-key-save-delay 1000\n"));
    let mut client = server.client();
    fill(&mut client, 0..5000, "value");
    begin_bgsave(&server, &mut client);
    assert_eq!(server.stop(), Some(0));
    assert!(server.log().contains("There is a child saving an .rdb. Killing it!"));
    assert_eq!(temp_files(&server.dir), [""; 0]);
    assert!(!server.dir.join("dump.rdb").exists());
}

#[test]
fn save_point_triggers_bgsave() {
    let server = start(TempDir::new(), "save 1 3\n");
    let mut client = server.client();
    fill(&mut client, 0..2, "too few");
    client.wait_server_ms(2_500);
    assert!(!server.dir.join("dump.rdb").exists());
    fill(&mut client, 2..3, "enough");
    wait_for_log(&server, "3 changes in 1 seconds. Saving...");
    wait_for_log(&server, "Background saving terminated with success");
    assert!(server.dir.join("dump.rdb").exists());
}

#[test]
fn bgsave_inside_multi_is_deferred_until_after_exec() {
    let server = start(TempDir::new(), NO_SAVE_POINTS);
    let mut client = server.client();
    assert_eq!(client.call(&["MULTI"]), status("OK"));
    assert_eq!(client.call(&["BGSAVE"]), status("QUEUED"));
    assert_eq!(client.call(&["SET", "a", "1"]), status("QUEUED"));
    let replies = [status("Background saving scheduled"), status("OK")];
    assert_eq!(client.call(&["EXEC"]), Reply::Array(replies.to_vec()));
    wait_for_log(&server, "Background saving terminated with success");
    let server = start(server.into_dir(), NO_SAVE_POINTS);
    assert_eq!(server.client().call(&["GET", "a"]), bulk("1"));
    assert_eq!(server.client().call(&["BGSAVE", "NOW"]), error("ERR syntax error"));
}

#[test]
fn access_frequencies_survive_a_restart() {
    let lfu = format!("{NO_SAVE_POINTS}maxmemory-policy allkeys-lfu\nlfu-log-factor 0\nlfu-decay-time 0\n");
    let server = start(TempDir::new(), &lfu);
    let mut client = server.client();
    client.call(&["SET", "busy", "1"]);
    client.call(&["SET", "idle", "1"]);
    (0..50).for_each(|_| assert_eq!(client.call(&["GET", "busy"]), bulk("1")));
    let busy = client.call(&["OBJECT", "FREQ", "busy"]);
    assert_matches!(busy, Reply::Int(50..=60), "{busy:?}");
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let server = start(server.into_dir(), &lfu);
    let mut client = server.client();
    assert_eq!(client.call(&["OBJECT", "FREQ", "busy"]), busy);
    assert_eq!(client.call(&["OBJECT", "FREQ", "idle"]), Reply::Int(5));
}

#[test]
fn flushall_kills_bgsave_child_and_saves_empty_rdb() {
    let server = start(TempDir::new(), &format!("{WITH_SAVE_POINT}rdb-key-save-delay 300\n"));
    let mut client = server.client();
    fill(&mut client, 0..2000, "value");
    begin_bgsave(&server, &mut client);
    assert_eq!(client.call(&["FLUSHALL"]), status("OK"));
    assert_eq!(client.info("rdb_changes_since_last_save"), "0");
    wait_for_log(&server, "Background saving terminated by signal 10");
    assert_eq!(client.info("rdb_last_bgsave_status"), "ok");
    assert_eq!(temp_files(&server.dir), [""; 0]);
    let server = start(server.into_dir(), NO_SAVE_POINTS);
    assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(0));
}

#[test]
fn flushall_without_save_points_leaves_changes_unsaved() {
    let server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}rdb-key-save-delay 300\n"));
    let mut client = server.client();
    fill(&mut client, 0..2000, "value");
    begin_bgsave(&server, &mut client);
    assert_eq!(client.info("rdb_bgsave_in_progress"), "1");
    assert_eq!(client.call(&["FLUSHALL"]), status("OK"));
    wait_until("the child to end", || client.info("rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("rdb_changes_since_last_save"), "4000");
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    assert!(!server.dir.join("dump.rdb").exists());
    client.call(&["BGSAVE"]);
    wait_until("a complete save", || client.info("rdb_changes_since_last_save") == "0");
    assert!(server.dir.join("dump.rdb").exists());
}

#[test]
#[ignore = "slow"]
fn info_reports_bgsave_progress_and_load_stats() {
    let server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}rdb-key-save-delay 500\n"));
    let mut client = server.client();
    fill(&mut client, 0..5000, "value");
    client.call(&["SET", "gone", "soon", "PX", "1"]);
    begin_bgsave(&server, &mut client);
    assert_eq!(client.info("total_forks"), "1");
    wait_until("a progress report", || client.info("current_save_keys_processed").parse::<u64>().unwrap() > 1000);
    assert!(client.info("current_save_keys_total").parse::<u64>().unwrap() >= 5000);
    assert!(client.info("current_cow_size").parse::<u64>().unwrap() > 0);
    wait_until("the end of the BGSAVE", || client.info("rdb_bgsave_in_progress") == "0");
    assert!(client.info("rdb_last_cow_size").parse::<u64>().unwrap() > 0);
    assert_eq!(client.info("current_save_keys_processed"), "0");
    assert!(client.info("rdb_last_bgsave_time_sec").parse::<i64>().unwrap() >= 1);

    let server = start(server.into_dir(), NO_SAVE_POINTS);
    let mut client = server.client();
    assert_eq!(client.info("rdb_last_load_keys_loaded"), "5000");
    assert_eq!(client.info("loading"), "0");
}

#[test]
fn debug_reload_preserves_data_and_honors_options() {
    let server = start(TempDir::new(), &format!("{NO_SAVE_POINTS}enable-debug-command yes\n"));
    let mut client = server.client();
    fill(&mut client, 0..100, "value");
    client.call(&["SET", "late", "y", "PX", "100000000"]);
    let expire_at = client.call(&["PEXPIRETIME", "late"]);
    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(101));
    assert_eq!(client.call(&["PEXPIRETIME", "late"]), expire_at);
    client.call(&["SET", "key:1", "newer"]);
    client.call(&["SET", "more", "newer"]);
    assert_eq!(client.call(&["DEBUG", "RELOAD", "NOSAVE", "NOFLUSH", "MERGE"]), status("OK"));
    assert_eq!(client.call(&["GET", "key:1"]), bulk("value"));
    assert_eq!(client.call(&["GET", "more"]), bulk("newer"));
    assert_eq!(client.call(&["DEBUG", "RELOAD", "NOSAVE"]), status("OK"));
    assert_eq!(client.call(&["EXISTS", "more"]), Reply::Int(0));
}

#[test]
fn bgsave_cancel_stops_running_and_scheduled_saves() {
    let server = Server::with_config("rdb-key-save-delay 100000\n");
    let mut client = server.client();
    let nothing = error("ERR Background saving is currently not in progress or scheduled");
    assert_eq!(client.call(&["BGSAVE", "CANCEL"]), nothing);
    (0..100).for_each(|i| _ = client.call(&["SET", &i.to_string(), "v"]));
    begin_bgsave(&server, &mut client);
    assert_eq!(client.call(&["BGSAVE", "CANCEL"]), status("Background saving cancelled"));
    wait_until("the child to be gone", || client.info("rdb_bgsave_in_progress") == "0");
    wait_until("its file to be gone", || temp_files(&server.dir).is_empty());
    assert_eq!(client.call(&["BGSAVE", "CANCEL"]), nothing);
    assert!(!server.dir.join("dump.rdb").exists());
    // A BGSAVE that was deferred inside MULTI can also be cancelled.
    client.call(&["MULTI"]);
    client.call(&["BGSAVE"]);
    client.call(&["BGSAVE", "CANCEL"]);
    assert_eq!(client.call(&["EXEC"]).list()[1], status("Scheduled background saving cancelled"));
}

#[test]
#[ignore = "slow"]
fn idle_memory_collapses_into_huge_pages_and_data_survives_fork() {
    let server = start(TempDir::new(), "save \"\"\nenable-debug-command yes\n");
    let mut client = server.client();
    assert_eq!(client.call(&["DEBUG", "POPULATE", "200000", "mass", "100"]), status("OK"));
    let digest = client.call(&["DEBUG", "DIGEST"]);
    if !wait_for_huge_pages(&server, 10 << 20) {
        return;
    }
    // Write keys while their memory pages are shared with the BGSAVE child.
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    fill(&mut client, 0..5000, "other");
    wait_until("the end of the BGSAVE", || client.info("rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("rdb_last_bgsave_status"), "ok");
    client.call(&["CONFIG", "SET", "huge-pages", "no"]);
    (0..5000).for_each(|i| assert_eq!(client.call(&["DEL", &format!("key:{i}")]), Reply::Int(1)));
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);
}
