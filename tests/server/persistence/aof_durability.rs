//! Durability of acknowledged writes in the AOF, and accuracy of replies, WAIT and WAITAOF.
//!
//! These tests enable, disable, move and rewrite the AOF, or stop the server, at the worst moment. The unit tests of
//! `aof::journal` cover all orderings of these events.

use std::assert_matches;
use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use crate::fixtures::disk::{server_with_controlled_fsync, server_with_preload};
use crate::harness::{Client, Reply, Server, TempDir, bulk, error, free_port, run, status, wait_until};
use crate::persistence::aof::{ON, kill, start};
use crate::persistence::disk_errors::{SmallDisk, shim};

const OFF: &str = "save \"\"\nenable-debug-command local\nenable-protected-configs yes\n";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

/// Sends the requests as one pipeline and returns their replies.
#[track_caller]
fn pipeline(client: &mut Client, requests: &[&[&str]]) -> Vec<Reply> {
    let bytes: Vec<u8> = requests.iter().flat_map(|args| format!("{}\r\n", args.join(" ")).into_bytes()).collect();
    client.send_raw(&bytes);
    requests.iter().map(|_| client.reply()).collect()
}

/// Starts a server with fault injection, controlled by files in its directory.
///
/// While a file named `refuse` exists, fsync fails. If that file is not empty, only the fsync of directories fails.
/// While a file named `back` exists, the wall clock is set back.
fn start_with_faults(config: &str) -> Option<Server> {
    let dir = TempDir::new();
    let library = shim(&dir)?;
    let (refuse, log, set_back) = (dir.join("refuse"), dir.join("directories"), dir.join("back"));
    let env = [
        ("LD_PRELOAD", library.as_str()),
        ("REFUSE_SYNC", refuse.to_str().unwrap()),
        ("DIR_LOG", log.to_str().unwrap()),
        ("SET_BACK", set_back.to_str().unwrap()),
    ];
    let Ok(server) = Server::try_start(dir, config, &env) else { panic!("the server did not start") };
    Some(server)
}

#[test]
fn appendonly_no_keeps_writes_made_after_an_unreaped_rewrite() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    let off = ["CONFIG", "SET", "appendonly", "no"];
    let all: [&[&str]; 5] =
        [&["SET", "a", "1"], &["BGREWRITEAOF"], &["SET", "b", "2"], &["DEBUG", "SLEEP", "0.5"], &off];
    assert_eq!(pipeline(&mut client, &all)[4], status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn initial_aof_rewrite_follows_config_set_dir() {
    let server = start(TempDir::new(), OFF);
    let mut client = server.client();
    let new = server.dir().join("new");
    fs::create_dir(&new).unwrap();
    client.call(&["SET", "before", "1"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "500000"]);
    assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.call(&["SET", "after", "2"]);
    wait_until("the AOF to exist in the new directory", || {
        new.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0"
    });
    client.call(&["SET", "later", "3"]);
    let _old = kill(server);
    let moved = Server::in_dir(TempDir::new(), &format!("{ON}dir {}\n", new.display()));
    wait_until("the data", || moved.client().call(&["EXISTS", "before", "after", "later"]) == Reply::Int(3));
}

#[test]
fn aof_moves_to_another_filesystem_only_after_the_rewrite_completes() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let (log, other) = (dir.join("log"), dir.join("other"));
    fs::create_dir(&other).unwrap();
    let options = ["--appendonly", "yes", "--enable-protected-configs", "yes"];
    let start_move = |delay: &str| {
        let server = disk.start_with(&log, &options);
        let mut client = Client::connect(server.port);
        client.call(&["SET", "before", "1"]);
        client.call(&["CONFIG", "SET", "rdb-key-save-delay", delay]);
        assert_eq!(client.call(&["CONFIG", "SET", "dir", other.to_str().unwrap()]), status("OK"));
        client.call(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
        client.call(&["SET", "meanwhile", "2"]);
        (server, client)
    };
    // Kill the server while it moves the AOF to a new `dir`. The old directory must still have all data.
    drop(start_move("30000000"));
    let server = disk.start_with(&log, &options);
    assert_eq!(Client::connect(server.port).call(&["EXISTS", "before", "meanwhile"]), Reply::Int(2));
    drop(server);
    let (server, mut client) = start_move("300000");
    wait_until("the AOF to move", || other.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0");
    client.call(&["SET", "after", "3"]);
    drop(server);
    let moved = Server::in_dir(TempDir::new(), &format!("{ON}dir {}\n", other.display()));
    wait_until("the data", || moved.client().call(&["EXISTS", "before", "meanwhile", "after"]) == Reply::Int(3));
}

#[test]
fn shutdown_writes_an_initial_aof_that_was_still_scheduled() {
    let mut server = start(TempDir::new(), OFF);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "30000000"]);
    client.call(&["BGSAVE"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0", "appendonly", "yes"]);
    client.call(&["SET", "b", "2"]);
    assert_eq!(server.stop(), Some(0));
    let server = start(server.into_dir(), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn fsync_failure_fails_the_writer_but_not_a_client_that_only_published() {
    let config = format!("{ON}appendfsync always\n");
    let Some(server) = start_with_faults(&config) else { return };
    let (mut reader, mut writer) = (server.client(), server.client());
    reader.call(&["SET", "key", "value"]);
    assert_eq!(reader.call(&["PUBLISH", "channel", "message"]), Reply::Int(0));
    fs::write(server.dir().join("refuse"), "").unwrap();
    // Suspend the server so that it handles both commands in the same event loop iteration when it resumes.
    server.signal(Signal::SIGSTOP);
    reader.send(&["GET", "key"]);
    writer.send(&["SET", "other", "1"]);
    server.signal(Signal::SIGCONT);
    assert_eq!(reader.reply(), bulk("value"));
    let refused = writer.reply().text();
    assert!(refused.starts_with("MISCONF Errors writing to the AOF file") && refused.contains("Do not retry it"));
    let refused = writer.call(&["SET", "other", "2"]).text();
    assert!(
        refused.starts_with("MISCONF") && !refused.contains("Do not retry it"),
        "the second write must be rejected before it runs: {refused}"
    );
    assert_eq!(writer.call(&["GET", "other"]), bulk("1"));
}

#[test]
fn fsync_failure_adds_no_error_for_a_skipped_reply() {
    let Some(server) = start_with_faults(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.call(&["SET", "key", "value"]);
    fs::write(server.dir().join("refuse"), "").unwrap();
    client.send_raw(b"CLIENT REPLY SKIP\r\nSET other 1\r\nGET key\r\nGET other\r\n");
    assert_eq!([client.reply(), client.reply()], [bulk("value"), bulk("1")]);
}

#[test]
fn shutdown_does_not_acknowledge_a_write_whose_fsync_failed() {
    let Some(mut server) = start_with_faults(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.call(&["SET", "key", "value"]);
    fs::write(server.dir().join("refuse"), "").unwrap();
    client.send_raw(b"SET other 1\r\nSHUTDOWN\r\n");
    let output = String::from_utf8(client.read_until_closed()).unwrap();
    assert!(output.starts_with("-MISCONF") && output.matches("\r\n").count() == 1, "{output}");
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn waitaof_succeeds_across_a_rewrite_but_not_before_the_aof_exists() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["BGREWRITEAOF"]);
    assert_eq!(client.call(&["WAITAOF", "1", "0", "10000"]), Reply::Array(vec![Reply::Int(1), Reply::Int(0)]));
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
    client.call(&["CONFIG", "SET", "appendonly", "no"]);

    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "30000000"]);
    client.call(&["BGSAVE"]);
    client.call(&["CONFIG", "SET", "appendonly", "yes"]);
    client.call(&["SET", "b", "2"]);
    // The first AOF is not complete yet, so a restart would not load this write and WAITAOF must not confirm it.
    assert_eq!(client.call(&["WAITAOF", "1", "0", "300"]), Reply::Array(vec![Reply::Int(0), Reply::Int(0)]));
    client.send(&["WAITAOF", "1", "0", "0"]);
    let mut other = server.client();
    wait_until("the client to block", || other.info("blocked_clients") == "1");
    other.call(&["CONFIG", "SET", "appendonly", "no"]);
    let gone = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
    assert_eq!(client.reply(), error(gone));
}

#[test]
fn wait_covers_writes_of_other_clients() {
    let master = Server::start();
    let config = format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port);
    let replica = Server::in_dir(TempDir::new(), &config);
    let (mut writer, mut other) = (master.client(), master.client());
    wait_until("the replica", || writer.call(&["WAIT", "1", "100"]) == Reply::Int(1));
    replica.signal(Signal::SIGSTOP);
    writer.call(&["SET", "a", "1"]);
    assert_eq!(other.call(&["WAIT", "1", "200"]), Reply::Int(0));
    replica.signal(Signal::SIGCONT);
    assert_eq!(other.call(&["WAIT", "1", "0"]), Reply::Int(1));
    // There has been no write since the last WAIT, so the next WAIT succeeds at once, even with an unacknowledged PING
    // in the replication stream.
    replica.signal(Signal::SIGSTOP);
    master.client().call(&["CONFIG", "SET", "repl-ping-replica-period", "1"]);
    let offset = other.info("master_repl_offset");
    wait_until("a PING", || other.info("master_repl_offset") != offset);
    assert_eq!(other.call(&["WAIT", "1", "1"]), Reply::Int(1));
    replica.signal(Signal::SIGCONT);
}

#[test]
fn wait_is_unblocked_by_a_role_change() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["SET", "a", "1"]);
    client.send(&["WAIT", "1", "0"]);
    wait_until("the client to block", || other.info("blocked_clients") == "1");
    other.send_raw(b"REPLICAOF 127.0.0.1 1\r\nREPLICAOF NO ONE\r\n");
    assert!(client.reply().text().starts_with("UNBLOCKED force unblock from blocking operation"));
    assert_eq!(client.read_until_closed(), b"");
}

#[test]
fn superseded_bgsave_does_not_reset_the_dirty_counter() {
    let config = "save 3600 1000000\nenable-debug-command local\nenable-protected-configs yes\n";
    for superseding_command in ["FLUSHALL", "CONFIG SET dir new", "CONFIG SET dbfilename new.rdb"] {
        let server = start(TempDir::new(), config);
        fs::create_dir(server.dir().join("new")).unwrap();
        let mut client = server.client();
        let many = "SET key value\r\n".repeat(500);
        client.send_raw(format!("{many}BGSAVE\r\nDEBUG SLEEP 0.3\r\n{superseding_command}\r\n{many}").as_bytes());
        (0..1003).for_each(|_| assert_matches!(client.reply(), Reply::Status(_)));
        wait_until("the child to be gone", || client.info("rdb_bgsave_in_progress") == "0");
        let unsaved: usize = client.info("rdb_changes_since_last_save").parse().unwrap();
        assert!(unsaved >= 500, "{superseding_command}: {unsaved}");
    }
}

#[test]
fn write_that_hit_a_full_disk_is_stored_only_in_the_rewritten_base() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let log = dir.join("log");
    let server = disk.start_with(&log, &["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = Client::connect(server.port);
    client.call(&["SELECT", "3"]);
    client.call(&["RPUSH", "list", "first"]);
    // Leave enough disk space for a rewrite, but not for the large write.
    disk.run("head -c 40000 /dev/zero > room; cat /dev/zero > full 2> /dev/null; rm room");
    let refused = client.call(&["RPUSH", "list", &"x".repeat(100_000)]).text();
    assert!(refused.starts_with("MISCONF"), "{refused}");
    // Retry the rewrite, because the server's periodic retry of the failed AOF write briefly uses up the free space.
    wait_until("a rewrite to find enough disk space", || {
        assert_eq!(client.call(&["BGREWRITEAOF"]), status("Background append only file rewriting started"));
        wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
        client.info("aof_last_bgrewrite_status") == "ok"
    });
    disk.run("rm full");
    wait_until("service to resume", || client.call(&["SET", "after", "1"]) == status("OK"));
    drop(server);
    let server = disk.start_with(&log, &["--appendonly", "yes"]);
    let mut client = Client::connect(server.port);
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(0), "nothing is in another database");
    client.call(&["SELECT", "3"]);
    assert_eq!(client.call(&["LLEN", "list"]), Reply::Int(2));
    assert_eq!(client.call(&["EXISTS", "after"]), Reply::Int(1));
}

#[test]
fn full_disk_does_not_prevent_shutdown() {
    for method in ["SIGTERM", "SHUTDOWN", "SHUTDOWN NOSAVE"] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
        let log = dir.join("log");
        let mut server = disk.start_with(&log, &["--appendonly", "yes", "--appendfsync", "always"]);
        let mut client = Client::connect(server.port);
        disk.run("cat /dev/zero > full 2> /dev/null; true");
        assert!(client.call(&["SET", "key", &"x".repeat(10_000)]).text().starts_with("MISCONF"));
        match method {
            "SIGTERM" => send(Pid::from_raw(server.child.id() as i32), Signal::SIGTERM).unwrap(),
            _ => client.send_raw(format!("{method}\r\n").as_bytes()),
        }
        let mut code = None;
        wait_until("the server to exit", || {
            code = server.child.try_wait().unwrap();
            code.is_some()
        });
        assert_eq!(code.unwrap().code(), Some(0), "{method}");
        let output = fs::read_to_string(&log).unwrap();
        assert!(output.contains("bytes of changes were not written"), "{method}: {output}");
    }
}

#[test]
fn writes_resume_when_the_disk_has_space_for_the_initial_aof() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--enable-debug-command", "local"]);
    let mut client = Client::connect(server.port);
    client.call(&["SET", "key", "value"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "300000"]);
    assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    disk.run("cat /dev/zero > full 2> /dev/null; true");
    client.call(&["SET", "large", &"x".repeat(100_000)]);
    wait_until("three failures", || client.info("aof_rewrites_consecutive_failures").parse::<u32>().unwrap() >= 3);
    disk.run("rm full");
    wait_until("service to resume", || client.call(&["SET", "after", "1"]) == status("OK"));
}

#[test]
fn aof_fsync_continues_after_the_clock_is_set_back() {
    let Some(server) = start_with_faults(ON) else { return };
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    fs::write(server.dir().join("back"), "").unwrap();
    let time = |client: &mut Client| client.call(&["TIME"]).list()[0].text().parse::<u64>().unwrap();
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    wait_until("the clock to be set back", || time(&mut client) < now - 3000);
    client.call(&["SET", "b", "2"]);
    assert_eq!(client.call(&["WAITAOF", "1", "0", "10000"]), Reply::Array(vec![Reply::Int(1), Reply::Int(0)]));
}

/// If the directory fsync fails after the manifest was replaced, the files that the manifest lists must be kept.
#[test]
fn directory_fsync_failure_keeps_the_files_listed_in_the_manifest() {
    let Some(server) = start_with_faults(&format!("{ON}enable-protected-configs yes\n")) else { return };
    let synced = fs::read_to_string(server.dir().join("directories")).unwrap();
    let parent = fs::canonicalize(server.dir().path()).unwrap();
    assert!(
        synced.lines().any(|line| Path::new(line) == parent),
        "the parent of the AOF directory was not fsynced: {synced}"
    );
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    fs::write(server.dir().join("refuse"), "directories").unwrap();
    client.call(&["CONFIG", "SET", "appendonly", "yes"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["GET", "a"]), bulk("1"));
}

/// An INCR file can be left truncated if the write of its last bytes fails after the next INCR file has been created.
#[test]
fn truncated_incr_file_loads_if_later_incr_files_are_empty() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "kept", "1"]);
    client.call(&["SET", "torn", "2"]);
    let dir = kill(server);
    let files = dir.join("appendonlydir");
    let first = files.join("appendonly.aof.1.incr.aof");
    let whole = fs::read(&first).unwrap();
    fs::write(&first, &whole[..whole.len() - 3]).unwrap();
    fs::write(files.join("appendonly.aof.2.incr.aof"), "").unwrap();
    let mut manifest = fs::read_to_string(dir.join(MANIFEST)).unwrap();
    manifest.push_str("file appendonly.aof.2.incr.aof seq 2 type i\n");
    fs::write(dir.join(MANIFEST), manifest).unwrap();
    let server = start(dir, ON);
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "kept", "torn"]), Reply::Int(1));
    client.call(&["SET", "after", "3"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "kept", "after"]), Reply::Int(2));
}

#[test]
fn aof_files_without_a_manifest_are_loaded_or_left_untouched() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
    client.call(&["SET", "b", "2"]);
    let dir = kill(server);
    fs::remove_file(dir.join(MANIFEST)).unwrap();
    let server = start(dir, ON);
    assert!(server.log().contains("Rebuilding it from these files"));
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));

    let dir = kill(server);
    fs::remove_file(dir.join(MANIFEST)).unwrap();
    let files = dir.join("appendonlydir");
    fs::write(files.join("appendonly.aof.9.base.rdb"), "another one").unwrap();
    let all = || -> Vec<(std::path::PathBuf, Vec<u8>)> {
        let mut paths: Vec<_> = fs::read_dir(&files).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
            .into_iter()
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .filter(|(path, _)| !is_lock(path))
            .collect()
    };
    let before = all();
    let refused = run(&dir, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--save", ""]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("file names in the AOF directory are ambiguous"), "{}", refused.output);
    assert_eq!(all(), before);
    // Enabling the AOF with CONFIG SET must not overwrite the ambiguously named AOF files either.
    let server = start(dir, OFF);
    let mut client = server.client();
    client.call(&["CONFIG", "SET", "appendonly", "yes"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    let after = all();
    assert!(before.iter().all(|file| after.contains(file)));
}

fn is_lock(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "lock")
}

#[test]
fn rdb_saved_after_appendonly_no_supersedes_the_aof() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    client.call(&["SET", "b", "2"]);
    client.call(&["BGSAVE"]);
    wait_until("the snapshot", || {
        server.dir().join("dump.rdb").exists() && client.info("rdb_bgsave_in_progress") == "0"
    });
    // The newer RDB file must still be loaded instead of the AOF after an extra restart with the AOF disabled.
    let server = start(kill(server), OFF);
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "a", "b"]), Reply::Int(2));
    client.call(&["SET", "c", "3"]);
    client.call(&["SAVE"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b", "c"]), Reply::Int(3), "the keys must be in the AOF by now");

    // An RDB file whose data did not come from this AOF must not be loaded instead of the AOF.
    let dir = kill(server);
    fs::remove_file(dir.join("dump.rdb")).unwrap();
    let server = start(dir, OFF);
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
}

#[test]
fn bgsave_started_before_appendonly_no_does_not_supersede_the_aof() {
    let server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "300000"]);
    client.call(&["BGSAVE"]);
    assert_eq!(client.call(&["SET", "b", "2"]), status("OK"));
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    assert_eq!(client.info("rdb_bgsave_in_progress"), "1");
    wait_until("the snapshot", || client.info("rdb_bgsave_in_progress") == "0");
    assert!(server.dir().join("dump.rdb").exists());
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn rdb_supersedes_a_reenabled_aof_until_the_aof_has_a_base() {
    let server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    client.call(&["SET", "a", "2"]);
    client.call(&["SAVE"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "10000000"]);
    client.call(&["CONFIG", "SET", "appendonly", "yes"]);
    client.call(&["SET", "b", "1"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["MGET", "a", "b"]), Reply::Array(vec![bulk("2"), bulk("1")]));
}

/// If moving the AOF to a new `dir` fails, the AOF stays in the old directory and the move can be retried.
#[test]
#[ignore = "slow"]
fn aof_move_can_be_retried_after_the_target_ran_out_of_space() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let (log, home, small) = (dir.join("log"), dir.join("home"), dir.join("small"));
    fs::create_dir(&home).unwrap();
    let options = ["--appendonly", "yes", "--enable-protected-configs", "yes", "--dir", home.to_str().unwrap()];
    let move_there = ["CONFIG", "SET", "dir", small.to_str().unwrap()];
    let server = disk.start_with(&log, &options);
    let mut client = Client::connect(server.port);
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "5000000"]);
    assert_eq!(client.call(&move_there), status("OK"));
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
    client.call(&["SET", "large", &"x".repeat(3_000_000)]);
    wait_until("the rewrite to run out of space", || client.info("aof_last_bgrewrite_status") == "err");
    drop(server);
    let server = disk.start_with(&log, &options);
    let mut client = Client::connect(server.port);
    assert_eq!(client.call(&["EXISTS", "a", "large"]), Reply::Int(2));
    assert_eq!(client.call(&move_there), status("OK"));
}

/// The previous RDB still exists and was written within the same second, but must not be mistaken for the result of the
/// cancelled BGSAVE.
#[test]
fn cancelled_bgsave_does_not_supersede_the_aof() {
    let server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\nrdb-key-save-delay 10000\n"));
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["SAVE"]);
    client.call(&["SET", "b", "2"]);
    client.call(&["CONFIG", "SET", "appendonly", "no", "rdb-key-save-delay", "10000000"]);
    client.call(&["BGSAVE"]);
    assert_eq!(client.call(&["BGSAVE", "CANCEL"]), status("Background saving cancelled"));
    wait_until("the child to exit", || client.info("rdb_bgsave_in_progress") == "0");
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

/// Simulates Redis 7.0.15 appending to an AOF that Redstart has recorded as older than the RDB file.
#[test]
fn aof_appended_to_after_the_rdb_was_saved_takes_precedence() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "a", "1"]);
    client.call(&["CONFIG", "SET", "appendonly", "no"]);
    client.call(&["SAVE"]);
    let dir = kill(server);
    assert!(dir.read("dump.rdb.origin").contains("after-aof"));
    let grown = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut bytes = fs::read(&grown).unwrap();
    bytes.extend(b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n2\r\n");
    fs::write(&grown, bytes).unwrap();
    assert_eq!(start(dir, ON).client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn shutdown_completes_an_aof_move_to_a_new_dir() {
    let mut server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\nrdb-key-save-delay 10000000\n"));
    let mut client = server.client();
    let new = server.dir().join("new");
    fs::create_dir(&new).unwrap();
    client.call(&["SET", "a", "1"]);
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.call(&["BGREWRITEAOF"]);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    assert_eq!(server.stop(), Some(0));
    let moved = Server::in_dir(TempDir::new(), &format!("{ON}dir {}\n", new.display()));
    assert_eq!(moved.client().call(&["EXISTS", "a"]), Reply::Int(1));
}

/// A failed fsync turns unsent replies to writes into errors. A blocked client has no reply yet, so it must get no
/// error.
#[test]
fn blocked_client_gets_no_error_from_an_fsync_failure() {
    let Some(server) = start_with_faults(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.call(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    server.dir().write("refuse", "");
    client.send(&["XREADGROUP", "GROUP", "g", "new", "BLOCK", "200", "STREAMS", "s", ">"]);
    assert_eq!(client.reply(), Reply::Nil);
    assert_eq!(client.call(&["ECHO", "a"]), bulk("a"));
}

/// After the AOF is moved to a new `dir`, it exists in both directories until the next rewrite. A server started in one
/// directory must not write to the AOF in the other.
#[test]
fn old_and_new_aof_directories_are_independent_after_a_move() {
    let server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    let new = server.dir().join("new");
    fs::create_dir(&new).unwrap();
    client.call(&["SET", "common", "1"]);
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.call(&["BGREWRITEAOF"]);
    wait_until("the AOF to move", || new.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0");
    let mut old = kill(server);
    let there = format!("{ON}dir {}\n", new.display());
    for _ in 0..2 {
        let mut servers = [start(old, ON), Server::in_dir(TempDir::new(), &there)];
        for (server, own) in servers.iter().zip(["old", "new"]) {
            let mut client = server.client();
            assert_eq!(client.call(&["SET", own, "1"]), status("OK"));
            assert_eq!(client.call(&["EXISTS", "common", "old", "new"]), Reply::Int(2), "{own}");
        }
        servers.iter_mut().for_each(|server| _ = server.stop());
        let [first, _] = servers;
        old = first.into_dir();
    }
}

#[test]
fn start_fsyncs_the_writes_of_a_killed_server_and_rewrites_them_if_that_fails() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let server = start(TempDir::new(), ON);
    server.client().call(&["SET", "key", "value"]);
    let dir = kill(server);
    dir.write("appendonlydir/appendonly.aof.1.incr.aof.fail", "");
    let mut command = std::process::Command::new(&program);
    command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
    let server = Server::on_port(dir, &mut command, free_port()).ok().expect("the server starts");
    let mut client = server.client();
    wait_until("the AOF is rewritten", || {
        client.info("aof_rewrites") == "1" && client.info("aof_last_write_status") == "ok"
    });
    assert!(server.log().contains("Error syncing the AOF file"), "{}", server.log());
    assert_eq!(client.call(&["SET", "key", "new", "GET"]), bulk("value"));
}

#[test]
fn start_fsyncs_a_linked_incr_file_before_it_begins_a_new_one() {
    const INCR: &str = "appendonlydir/appendonly.aof.1.incr.aof";
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let server = start(TempDir::new(), ON);
    server.client().call(&["SET", "key", "value"]);
    let dir = kill(server);
    fs::hard_link(dir.join(INCR), dir.join("backup")).unwrap();
    // The failure makes the fsync visible in the log.
    dir.write(&format!("{INCR}.fail"), "");
    let mut command = std::process::Command::new(&program);
    command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
    let server = Server::on_port(dir, &mut command, free_port()).ok().expect("the server starts");
    assert!(server.log().contains("1.incr.aof: Input/output error"), "{}", server.log());
}

/// A power cut during a long save would otherwise lose writes that are older than a second.
#[test]
fn foreground_save_is_preceded_by_an_fsync_of_the_aof() {
    const RECORDING_FSYNC: &str = "#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>
int fdatasync(int fd) {
    char link[32], path[4096] = {0};
    sprintf(link, \"/proc/self/fd/%d\", fd);
    readlink(link, path, 4000);
    int list = open(\"fsyncs\", O_WRONLY | O_APPEND);
    dprintf(list, \"%s\\n\", path);
    close(list);
    while (access(\"hang\", F_OK) == 0) usleep(5000);
    return 0;
}
";
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, RECORDING_FSYNC) else { return };
    for request in ["SAVE", "SHUTDOWN SAVE"] {
        let mut command = std::process::Command::new(&program);
        // The save does not end during the test.
        command.args(["--bind", "127.0.0.1", "--appendonly", "yes", "--rdb-key-save-delay", "1000000000"]);
        let server = Server::on_port(TempDir::new(), &mut command, free_port()).ok().expect("the server starts");
        let (dir, mut client) = (server.dir(), server.client());
        let fsyncs = || dir.read("fsyncs").matches("incr.aof").count();
        ["fsyncs", "hang"].iter().for_each(|name| _ = dir.write(name, ""));
        client.call(&["SET", "key", "1"]);
        wait_until("an fsync that lacks the next write", || fsyncs() == 1);
        client.send_raw(format!("SET key 2\r\n{request}\r\n").as_bytes());
        wait_until("the save", || dir.join(&format!("temp-{}.rdb", server.pid())).exists());
        fs::remove_file(dir.join("hang")).unwrap();
        wait_until("the next fsync", || fsyncs() == 2);
    }
}

#[test]
fn repeated_saves_queue_only_one_fsync_behind_a_hung_one() {
    const HUNG_BACKGROUND_FSYNC: &str = "#define _GNU_SOURCE
#include <unistd.h>
int fdatasync(int fd) {
    while (gettid() != getpid() && access(\"hang\", F_OK) == 0) usleep(5000);
    return 0;
}
";
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, HUNG_BACKGROUND_FSYNC) else { return };
    let mut command = std::process::Command::new(&program);
    command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
    let server = Server::on_port(TempDir::new(), &mut command, free_port()).ok().expect("the server starts");
    server.dir().write("hang", "");
    let mut client = server.client();
    for _ in 0..5 {
        assert_eq!(pipeline(&mut client, &[&["INCR", "count"], &["SAVE"]])[1], status("OK"));
    }
    assert_eq!(client.info("aof_pending_bio_fsync"), "2");
}

#[test]
fn shutdown_reports_a_background_fsync_that_fails_after_its_snapshot() {
    const LATE_FAILURE: &str = "#define _GNU_SOURCE
#include <errno.h>
#include <unistd.h>
int fdatasync(int fd) {
    if (gettid() == getpid() || access(\"fail\", F_OK) != 0) return 0;
    while (access(\"dump.rdb\", F_OK) != 0) usleep(5000);
    usleep(200000);
    errno = EIO;
    return -1;
}
";
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, LATE_FAILURE) else { return };
    let mut command = std::process::Command::new(&program);
    command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
    let mut server = Server::on_port(TempDir::new(), &mut command, free_port()).ok().expect("the server starts");
    server.dir().write("fail", "");
    server.client().send_raw(b"SET key value\r\nSHUTDOWN SAVE\r\n");
    server.wait();
    assert!(server.log().contains("Error syncing the AOF file"), "{}", server.log());
}

/// A second power failure could otherwise bring back checksums that contradict the later writes.
#[test]
fn start_fsyncs_the_removal_of_the_checksums_of_lost_writes() {
    const INCR: &str = "appendonlydir/appendonly.aof.1.incr.aof";
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let mut server = start(TempDir::new(), ON);
    server.client().call(&["SET", "lost", "1"]);
    server.stop();
    let mut dir = server.into_dir();
    let text = dir.read(INCR);
    dir.write(INCR, &text[..text.len() - 5]);
    // The failure makes the fsync visible in the log.
    dir.write(&format!("{INCR}.sum.fail"), "");
    for has_lost_writes in [true, false] {
        dir.write("stdout", "");
        let mut command = std::process::Command::new(&program);
        command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
        let server = Server::on_port(dir, &mut command, free_port()).ok().expect("the server starts");
        assert_eq!(server.log().contains(".sum: Input/output error"), has_lost_writes, "{}", server.log());
        dir = kill(server);
    }
}
