//! What was acknowledged is in the append only file, whatever happens to that meanwhile; and a reply, WAIT or WAITAOF
//! says no more than is true.
//!
//! *Duty:* switching, moving, rewriting and ending at the worst moment, seen from outside. All orders of these events
//! are tried by the tests of `aof::journal`.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use crate::aof::{ON, kill, start};
use crate::disk::{SmallDisk, shim};
use crate::harness::{Client, Folder, Reply, Server, bulk, error, run, status, wait_until};

const OFF: &str = "save \"\"\nenable-debug-command local\nenable-protected-configs yes\n";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

/// Requests that reach the server at once, and their replies.
#[track_caller]
fn ask_all(client: &mut Client, requests: &[&[&str]]) -> Vec<Reply> {
    let bytes: Vec<u8> = requests.iter().flat_map(|args| format!("{}\r\n", args.join(" ")).into_bytes()).collect();
    client.send_raw(&bytes);
    requests.iter().map(|_| client.reply()).collect()
}

/// A server whose syncs fail while the file `refuse` is in its folder (those of folders alone if something is in it),
/// and whose wall clock is late while the file `back` is.
fn on_bad_disk(config: &str) -> Option<Server> {
    let folder = Folder::new();
    let library = shim(&folder)?;
    let (refuse, log, set_back) = (folder.join("refuse"), folder.join("folders"), folder.join("back"));
    let env = [
        ("LD_PRELOAD", library.as_str()),
        ("REFUSE_SYNC", refuse.to_str().unwrap()),
        ("FOLDER_LOG", log.to_str().unwrap()),
        ("SET_BACK", set_back.to_str().unwrap()),
    ];
    let Ok(server) = Server::start_or_end(folder, config, &env) else { panic!("it did not start") };
    Some(server)
}

#[test]
fn switching_off_keeps_what_came_behind_a_rewrite_that_has_ended() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    let off = ["CONFIG", "SET", "appendonly", "no"];
    let all: [&[&str]; 5] =
        [&["SET", "a", "1"], &["BGREWRITEAOF"], &["SET", "b", "2"], &["DEBUG", "SLEEP", "0.5"], &off];
    assert_eq!(ask_all(&mut client, &all)[4], status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn the_first_file_follows_a_new_dir() {
    let server = start(Folder::new(), OFF);
    let mut client = server.client();
    let new = server.folder().join("new");
    fs::create_dir(&new).unwrap();
    client.ask(&["SET", "before", "1"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "500000"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    assert_eq!(client.ask(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.ask(&["SET", "after", "2"]);
    wait_until("the files to be there", || {
        new.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0"
    });
    client.ask(&["SET", "later", "3"]);
    let _old = kill(server);
    let moved = Server::in_folder(Folder::new(), &format!("{ON}dir {}\n", new.display()));
    wait_until("the data", || moved.client().ask(&["EXISTS", "before", "after", "later"]) == Reply::Int(3));
}

#[test]
fn the_files_follow_to_another_disk_when_they_are_whole_there() {
    let folder = Folder::new();
    let Some(disk) = SmallDisk::new(folder.join("small")) else { return };
    let (log, other) = (folder.join("log"), folder.join("other"));
    fs::create_dir(&other).unwrap();
    let options = ["--appendonly", "yes", "--enable-protected-configs", "yes"];
    let begin = |delay: &str| {
        let server = disk.start_with(&log, &options);
        let mut client = Client::connect(server.port);
        client.ask(&["SET", "before", "1"]);
        client.ask(&["CONFIG", "SET", "rdb-key-save-delay", delay]);
        assert_eq!(client.ask(&["CONFIG", "SET", "dir", other.to_str().unwrap()]), status("OK"));
        client.ask(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
        client.ask(&["SET", "meanwhile", "2"]);
        (server, client)
    };
    // Killed on the way: the old folder has everything.
    drop(begin("30000000"));
    let server = disk.start_with(&log, &options);
    assert_eq!(Client::connect(server.port).ask(&["EXISTS", "before", "meanwhile"]), Reply::Int(2));
    drop(server);
    let (server, mut client) = begin("300000");
    wait_until("the files to follow", || {
        other.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0"
    });
    client.ask(&["SET", "after", "3"]);
    drop(server);
    let moved = Server::in_folder(Folder::new(), &format!("{ON}dir {}\n", other.display()));
    wait_until("the data", || moved.client().ask(&["EXISTS", "before", "meanwhile", "after"]) == Reply::Int(3));
}

#[test]
fn the_end_writes_a_first_file_that_had_to_wait() {
    let mut server = start(Folder::new(), OFF);
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "30000000"]);
    client.ask(&["BGSAVE"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "0", "appendonly", "yes"]);
    client.ask(&["SET", "b", "2"]);
    assert_eq!(server.stop(), Some(0));
    let server = start(server.into_folder(), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn a_message_promises_nothing_that_a_disk_could_refuse() {
    let config = format!("{ON}appendfsync always\n");
    let Some(server) = on_bad_disk(&config) else { return };
    let (mut reader, mut writer) = (server.client(), server.client());
    reader.ask(&["SET", "key", "value"]);
    assert_eq!(reader.ask(&["PUBLISH", "channel", "message"]), Reply::Int(0));
    fs::write(server.folder().join("refuse"), "").unwrap();
    // Both are served in the same turn: the server stands still meanwhile.
    server.signal(Signal::SIGSTOP);
    reader.send(&["GET", "key"]);
    writer.send(&["SET", "other", "1"]);
    server.signal(Signal::SIGCONT);
    assert_eq!(reader.reply(), bulk("value"));
    let refused = writer.reply().text();
    assert!(refused.starts_with("MISCONF Errors writing to the AOF file") && refused.contains("do not repeat"));
    let refused = writer.ask(&["SET", "other", "2"]).text();
    assert!(refused.starts_with("MISCONF") && !refused.contains("do not repeat"), "this one was not made: {refused}");
    assert_eq!(writer.ask(&["GET", "other"]), bulk("1"));
}

#[test]
fn a_reply_that_nobody_wants_is_no_promise() {
    let Some(server) = on_bad_disk(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.ask(&["SET", "key", "value"]);
    fs::write(server.folder().join("refuse"), "").unwrap();
    client.send_raw(b"CLIENT REPLY SKIP\r\nSET other 1\r\nGET key\r\nGET other\r\n");
    assert_eq!([client.reply(), client.reply()], [bulk("value"), bulk("1")]);
}

#[test]
fn no_ok_leaves_with_the_end_for_what_the_disk_refused() {
    let Some(mut server) = on_bad_disk(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.ask(&["SET", "key", "value"]);
    fs::write(server.folder().join("refuse"), "").unwrap();
    client.send_raw(b"SET other 1\r\nSHUTDOWN\r\n");
    let said = String::from_utf8(client.until_closed()).unwrap();
    assert!(said.starts_with("-MISCONF") && said.matches("\r\n").count() == 1, "{said}");
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn waitaof_answers_behind_a_change_of_files_and_not_before_there_is_one() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["BGREWRITEAOF"]);
    assert_eq!(client.ask(&["WAITAOF", "1", "0", "10000"]), Reply::Array(vec![Reply::Int(1), Reply::Int(0)]));
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);

    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "30000000"]);
    client.ask(&["BGSAVE"]);
    client.ask(&["CONFIG", "SET", "appendonly", "yes"]);
    client.ask(&["SET", "b", "2"]);
    // A start would not find it yet.
    assert_eq!(client.ask(&["WAITAOF", "1", "0", "300"]), Reply::Array(vec![Reply::Int(0), Reply::Int(0)]));
    client.send(&["WAITAOF", "1", "0", "0"]);
    let mut other = server.client();
    wait_until("it to wait", || other.info("blocked_clients") == "1");
    other.ask(&["CONFIG", "SET", "appendonly", "no"]);
    let gone = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
    assert_eq!(client.reply(), error(gone));
}

#[test]
fn wait_counts_replicas_that_have_what_others_wrote() {
    let master = Server::start();
    let config = format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port);
    let replica = Server::in_folder(Folder::new(), &config);
    let (mut writer, mut other) = (master.client(), master.client());
    wait_until("the replica", || writer.ask(&["WAIT", "1", "100"]) == Reply::Int(1));
    replica.signal(Signal::SIGSTOP);
    writer.ask(&["SET", "a", "1"]);
    assert_eq!(other.ask(&["WAIT", "1", "200"]), Reply::Int(0));
    replica.signal(Signal::SIGCONT);
    assert_eq!(other.ask(&["WAIT", "1", "0"]), Reply::Int(1));
    // Nothing has been written since, so there is nothing to wait for, whatever else is in the stream.
    replica.signal(Signal::SIGSTOP);
    master.client().ask(&["CONFIG", "SET", "repl-ping-replica-period", "1"]);
    let offset = other.info("master_repl_offset");
    wait_until("a PING", || other.info("master_repl_offset") != offset);
    assert_eq!(other.ask(&["WAIT", "1", "1"]), Reply::Int(1));
    replica.signal(Signal::SIGCONT);
}

#[test]
fn a_wait_ends_with_the_role() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    client.ask(&["SET", "a", "1"]);
    client.send(&["WAIT", "1", "0"]);
    wait_until("it to wait", || other.info("blocked_clients") == "1");
    other.send_raw(b"REPLICAOF 127.0.0.1 1\r\nREPLICAOF NO ONE\r\n");
    assert!(client.reply().text().starts_with("UNBLOCKED force unblock from blocking operation"));
    assert_eq!(client.until_closed(), b"");
}

#[test]
fn a_save_that_others_overtook_makes_up_for_nothing() {
    let config = "save 3600 1000000\nenable-debug-command local\nenable-protected-configs yes\n";
    for overtakes in ["FLUSHALL", "CONFIG SET dir new", "CONFIG SET dbfilename new.rdb"] {
        let server = start(Folder::new(), config);
        fs::create_dir(server.folder().join("new")).unwrap();
        let mut client = server.client();
        let many = "SET key value\r\n".repeat(500);
        client.send_raw(format!("{many}BGSAVE\r\nDEBUG SLEEP 0.3\r\n{overtakes}\r\n{many}").as_bytes());
        (0..1003).for_each(|_| assert!(matches!(client.reply(), Reply::Status(_))));
        wait_until("the child to be gone", || client.info("rdb_bgsave_in_progress") == "0");
        let unsaved: usize = client.info("rdb_changes_since_last_save").parse().unwrap();
        assert!(unsaved >= 500, "{overtakes}: {unsaved}");
    }
}

#[test]
fn a_refused_change_is_in_a_new_base_and_nowhere_else() {
    let folder = Folder::new();
    let Some(disk) = SmallDisk::new(folder.join("small")) else { return };
    let log = folder.join("log");
    let server = disk.start_with(&log, &["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = Client::connect(server.port);
    client.ask(&["SELECT", "3"]);
    client.ask(&["RPUSH", "list", "first"]);
    // Room for the files of a rewrite, and not for the change.
    disk.run("head -c 40000 /dev/zero > room; cat /dev/zero > full 2> /dev/null; rm room");
    let refused = client.ask(&["RPUSH", "list", &"x".repeat(100_000)]).text();
    assert!(refused.starts_with("MISCONF"), "{refused}");
    // The server tries to write the change again now and then, and for that moment it takes the room.
    wait_until("a rewrite that has room", || {
        assert_eq!(client.ask(&["BGREWRITEAOF"]), status("Background append only file rewriting started"));
        wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
        client.info("aof_last_bgrewrite_status") == "ok"
    });
    disk.run("rm full");
    wait_until("service to resume", || client.ask(&["SET", "after", "1"]) == status("OK"));
    drop(server);
    let server = disk.start_with(&log, &["--appendonly", "yes"]);
    let mut client = Client::connect(server.port);
    assert_eq!(client.ask(&["DBSIZE"]), Reply::Int(0), "nothing is in another database");
    client.ask(&["SELECT", "3"]);
    assert_eq!(client.ask(&["LLEN", "list"]), Reply::Int(2));
    assert_eq!(client.ask(&["EXISTS", "after"]), Reply::Int(1));
}

#[test]
fn a_full_disk_keeps_nobody_from_ending() {
    for way in ["SIGTERM", "SHUTDOWN", "SHUTDOWN NOSAVE"] {
        let folder = Folder::new();
        let Some(disk) = SmallDisk::new(folder.join("small")) else { return };
        let log = folder.join("log");
        let mut server = disk.start_with(&log, &["--appendonly", "yes", "--appendfsync", "always"]);
        let mut client = Client::connect(server.port);
        disk.run("cat /dev/zero > full 2> /dev/null; true");
        assert!(client.ask(&["SET", "key", &"x".repeat(10_000)]).text().starts_with("MISCONF"));
        match way {
            "SIGTERM" => send(Pid::from_raw(server.child.id() as i32), Signal::SIGTERM).unwrap(),
            _ => client.send_raw(format!("{way}\r\n").as_bytes()),
        }
        let mut code = None;
        wait_until("the end", || {
            code = server.child.try_wait().unwrap();
            code.is_some()
        });
        assert_eq!(code.unwrap().code(), Some(0), "{way}");
        let said = fs::read_to_string(&log).unwrap();
        assert!(said.contains("bytes of changes are not in it"), "{way}: {said}");
    }
}

#[test]
fn service_resumes_when_a_full_disk_has_room_for_the_first_file() {
    let folder = Folder::new();
    let Some(disk) = SmallDisk::new(folder.join("small")) else { return };
    let server = disk.start_with(&folder.join("log"), &["--enable-debug-command", "local"]);
    let mut client = Client::connect(server.port);
    client.ask(&["SET", "key", "value"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "300000"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    disk.run("cat /dev/zero > full 2> /dev/null; true");
    client.ask(&["SET", "large", &"x".repeat(100_000)]);
    wait_until("three failures", || client.info("aof_rewrites_consecutive_failures").parse::<u32>().unwrap() >= 3);
    disk.run("rm full");
    wait_until("service to resume", || client.ask(&["SET", "after", "1"]) == status("OK"));
}

#[test]
fn a_clock_that_is_set_back_stops_no_sync() {
    let Some(server) = on_bad_disk(ON) else { return };
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    fs::write(server.folder().join("back"), "").unwrap();
    let time = |client: &mut Client| client.ask(&["TIME"]).list()[0].text().parse::<u64>().unwrap();
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    wait_until("the clock to be late", || time(&mut client) < now - 3000);
    client.ask(&["SET", "b", "2"]);
    assert_eq!(client.ask(&["WAITAOF", "1", "0", "10000"]), Reply::Array(vec![Reply::Int(1), Reply::Int(0)]));
}

/// The manifest was replaced, and then the folder could not be synced: what it names must stay.
#[test]
fn a_folder_that_cannot_be_synced_names_only_what_is_there() {
    let Some(server) = on_bad_disk(&format!("{ON}enable-protected-configs yes\n")) else { return };
    let synced = fs::read_to_string(server.folder().join("folders")).unwrap();
    let above = fs::canonicalize(server.folder().path()).unwrap();
    assert!(synced.lines().any(|line| Path::new(line) == above), "the folder above the new one: {synced}");
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);
    fs::write(server.folder().join("refuse"), "folders").unwrap();
    client.ask(&["CONFIG", "SET", "appendonly", "yes"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["GET", "a"]), bulk("1"));
}

/// As a disk leaves it that refused the rest of an increment when the next had begun.
#[test]
fn an_increment_with_empty_ones_behind_it_may_end_torn() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "kept", "1"]);
    client.ask(&["SET", "torn", "2"]);
    let folder = kill(server);
    let files = folder.join("appendonlydir");
    let first = files.join("appendonly.aof.1.incr.aof");
    let whole = fs::read(&first).unwrap();
    fs::write(&first, &whole[..whole.len() - 3]).unwrap();
    fs::write(files.join("appendonly.aof.2.incr.aof"), "").unwrap();
    let mut manifest = fs::read_to_string(folder.join(MANIFEST)).unwrap();
    manifest.push_str("file appendonly.aof.2.incr.aof seq 2 type i\n");
    fs::write(folder.join(MANIFEST), manifest).unwrap();
    let server = start(folder, ON);
    let mut client = server.client();
    assert_eq!(client.ask(&["EXISTS", "kept", "torn"]), Reply::Int(1));
    client.ask(&["SET", "after", "3"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "kept", "after"]), Reply::Int(2));
}

#[test]
fn files_without_their_manifest_are_loaded_or_left_alone() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
    client.ask(&["SET", "b", "2"]);
    let folder = kill(server);
    fs::remove_file(folder.join(MANIFEST)).unwrap();
    let server = start(folder, ON);
    assert!(server.log().contains("The files beside it leave no doubt"));
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));

    let folder = kill(server);
    fs::remove_file(folder.join(MANIFEST)).unwrap();
    let files = folder.join("appendonlydir");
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
    let refused = run(&folder, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--save", ""]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("may belong together in more than one way"), "{}", refused.output);
    assert_eq!(all(), before);
    // Nor does a server that begins a file of its own there write over them.
    let server = start(folder, OFF);
    let mut client = server.client();
    client.ask(&["CONFIG", "SET", "appendonly", "yes"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    let after = all();
    assert!(before.iter().all(|file| after.contains(file)));
}

fn is_lock(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "lock")
}

#[test]
fn a_snapshot_of_what_came_after_the_file_is_newer_than_it() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);
    client.ask(&["SET", "b", "2"]);
    client.ask(&["BGSAVE"]);
    wait_until("the snapshot", || {
        server.folder().join("dump.rdb").exists() && client.info("rdb_bgsave_in_progress") == "0"
    });
    // Also by way of a start without the file.
    let server = start(kill(server), OFF);
    let mut client = server.client();
    assert_eq!(client.ask(&["EXISTS", "a", "b"]), Reply::Int(2));
    client.ask(&["SET", "c", "3"]);
    client.ask(&["SAVE"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b", "c"]), Reply::Int(3), "they are in the file now");

    // A snapshot that knows nothing of the file is no newer one.
    let folder = kill(server);
    fs::remove_file(folder.join("dump.rdb")).unwrap();
    let server = start(folder, OFF);
    assert_eq!(server.client().ask(&["SAVE"]), status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
}

#[test]
fn a_snapshot_that_began_before_the_file_was_switched_off_is_no_newer_one() {
    let server = start(Folder::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "300000"]);
    client.ask(&["BGSAVE"]);
    assert_eq!(client.ask(&["SET", "b", "2"]), status("OK"));
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);
    assert_eq!(client.info("rdb_bgsave_in_progress"), "1");
    wait_until("the snapshot", || client.info("rdb_bgsave_in_progress") == "0");
    assert!(server.folder().join("dump.rdb").exists());
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn a_snapshot_is_newer_until_the_file_that_was_switched_on_again_has_a_base() {
    let server = start(Folder::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);
    client.ask(&["SET", "a", "2"]);
    client.ask(&["SAVE"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "10000000"]);
    client.ask(&["CONFIG", "SET", "appendonly", "yes"]);
    client.ask(&["SET", "b", "1"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    assert_eq!(client.ask(&["SAVE"]), status("OK"));
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["MGET", "a", "b"]), Reply::Array(vec![bulk("2"), bulk("1")]));
}

/// After a failure the files are where they were, and may go there later.
#[test]
fn a_folder_that_was_too_small_is_no_other_servers() {
    let folder = Folder::new();
    let Some(disk) = SmallDisk::new(folder.join("small")) else { return };
    let (log, home, small) = (folder.join("log"), folder.join("home"), folder.join("small"));
    fs::create_dir(&home).unwrap();
    let options = ["--appendonly", "yes", "--enable-protected-configs", "yes", "--dir", home.to_str().unwrap()];
    let move_there = ["CONFIG", "SET", "dir", small.to_str().unwrap()];
    let server = disk.start_with(&log, &options);
    let mut client = Client::connect(server.port);
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "300000"]);
    assert_eq!(client.ask(&move_there), status("OK"));
    client.ask(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
    client.ask(&["SET", "large", &"x".repeat(3_000_000)]);
    wait_until("it does not fit", || client.info("aof_last_bgrewrite_status") == "err");
    drop(server);
    let server = disk.start_with(&log, &options);
    let mut client = Client::connect(server.port);
    assert_eq!(client.ask(&["EXISTS", "a", "large"]), Reply::Int(2));
    assert_eq!(client.ask(&move_there), status("OK"));
}

/// The snapshot from before is there still, and was written in the same second.
#[test]
fn a_snapshot_that_was_called_off_is_no_newer_one() {
    let server = start(Folder::new(), &format!("{ON}enable-protected-configs yes\nrdb-key-save-delay 10000\n"));
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["SAVE"]);
    client.ask(&["SET", "b", "2"]);
    client.ask(&["CONFIG", "SET", "appendonly", "no", "rdb-key-save-delay", "10000000"]);
    client.ask(&["BGSAVE"]);
    assert_eq!(client.ask(&["BGSAVE", "CANCEL"]), status("Background saving cancelled"));
    wait_until("the end of the child", || client.info("rdb_bgsave_in_progress") == "0");
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

/// Another server has gone on with the file, as 7.0.15 does, which does not know the mark.
#[test]
fn a_file_that_has_grown_since_is_newer_than_the_snapshot() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "a", "1"]);
    client.ask(&["CONFIG", "SET", "appendonly", "no"]);
    client.ask(&["SAVE"]);
    let folder = kill(server);
    assert!(folder.read(MANIFEST).contains("#newer-snapshot"));
    let grown = folder.join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut bytes = fs::read(&grown).unwrap();
    bytes.extend(b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n2\r\n");
    fs::write(&grown, bytes).unwrap();
    assert_eq!(start(folder, ON).client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn the_end_brings_the_files_to_a_new_dir() {
    let mut server = start(Folder::new(), &format!("{ON}enable-protected-configs yes\nrdb-key-save-delay 10000000\n"));
    let mut client = server.client();
    let new = server.folder().join("new");
    fs::create_dir(&new).unwrap();
    client.ask(&["SET", "a", "1"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.ask(&["BGREWRITEAOF"]);
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    assert_eq!(server.stop(), Some(0));
    let moved = Server::in_folder(Folder::new(), &format!("{ON}dir {}\n", new.display()));
    assert_eq!(moved.client().ask(&["EXISTS", "a"]), Reply::Int(1));
}

/// Who waits has no reply yet, so there is none that the disk could refuse.
#[test]
fn who_waits_gets_no_word_about_the_disk() {
    let Some(server) = on_bad_disk(&format!("{ON}appendfsync always\n")) else { return };
    let mut client = server.client();
    client.ask(&["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]);
    server.folder().write("refuse", "");
    client.send(&["XREADGROUP", "GROUP", "g", "new", "BLOCK", "200", "STREAMS", "s", ">"]);
    assert_eq!(client.reply(), Reply::Nil);
    assert_eq!(client.ask(&["ECHO", "a"]), bulk("a"));
}

/// A file that has moved is in both folders until the next rewrite. Whoever starts in one does not write into the other.
#[test]
fn either_folder_goes_on_by_itself() {
    let server = start(Folder::new(), &format!("{ON}enable-protected-configs yes\n"));
    let mut client = server.client();
    let new = server.folder().join("new");
    fs::create_dir(&new).unwrap();
    client.ask(&["SET", "common", "1"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.ask(&["BGREWRITEAOF"]);
    wait_until("the files follow", || new.join(MANIFEST).exists() && client.info("aof_rewrite_in_progress") == "0");
    let mut old = kill(server);
    let there = format!("{ON}dir {}\n", new.display());
    for _ in 0..2 {
        let mut servers = [start(old, ON), Server::in_folder(Folder::new(), &there)];
        for (server, own) in servers.iter().zip(["old", "new"]) {
            let mut client = server.client();
            assert_eq!(client.ask(&["SET", own, "1"]), status("OK"));
            assert_eq!(client.ask(&["EXISTS", "common", "old", "new"]), Reply::Int(2), "{own}");
        }
        servers.iter_mut().for_each(|server| _ = server.stop());
        let [first, _] = servers;
        old = first.into_folder();
    }
}
