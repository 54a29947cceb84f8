//! Backup and restore procedures that work with Redis must not lose data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use crate::harness::{Client, Reply, Server, TempDir, bulk, program, status, wait_until};
use crate::persistence::aof::{ON, kill, start};

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

/// Returns a server with the key `before` in its AOF, a client, and an empty second directory.
fn server_and_directory() -> (Server, Client, PathBuf) {
    let server = start(TempDir::new(), &format!("{ON}enable-protected-configs yes\n"));
    let (mut client, other) = (server.client(), server.dir.join("other"));
    fs::create_dir(&other).unwrap();
    client.call(&["SET", "before", "1"]);
    (server, client, other)
}

#[track_caller]
fn set_dir(client: &mut Client, directory: &Path) {
    assert_eq!(client.call(&["CONFIG", "SET", "dir", directory.to_str().unwrap()]), status("OK"));
}

#[track_caller]
fn wait_for_children(client: &mut Client) {
    let idle = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", "rdb_bgsave_in_progress:0"];
    wait_until("rewrites and saves to end", || {
        let info = client.call(&["INFO", "persistence"]).text();
        idle.iter().all(|field| info.contains(field))
    });
}

/// Returns the sorted keys that a server with an AOF loads from this directory.
fn keys_in(directory: &Path) -> Vec<String> {
    let server = start(TempDir::new(), &format!("{ON}dir {}\n", directory.display()));
    let mut keys: Vec<String> = server.client().call(&["KEYS", "*"]).list().iter().map(Reply::text).collect();
    keys.sort();
    keys
}

#[test]
fn config_set_dir_and_bgsave_leave_the_aof_in_place() {
    for sets_dir_back in [true, false] {
        let (mut server, mut client, backup) = server_and_directory();
        set_dir(&mut client, &backup);
        assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
        wait_for_children(&mut client);
        assert_eq!(client.info("aof_rewrites"), "0");
        if sets_dir_back {
            set_dir(&mut client, server.dir.path());
            let names: Vec<_> = fs::read_dir(&backup).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(names, ["dump.rdb"]);
        }
        client.call(&["SET", "later", "1"]);
        assert_eq!(server.stop(), Some(0));
        assert!(!backup.join(MANIFEST).exists());
        assert_eq!(keys_in(server.dir.path()), ["before", "later"]);
    }
}

#[test]
fn config_set_dir_does_not_redirect_a_rewrite_in_progress() {
    let (server, mut client, backup) = server_and_directory();
    // Send both commands in one write, so that the server handles both before it reaps the AOF rewrite child.
    client.send_raw(format!("BGREWRITEAOF\r\nCONFIG SET dir {}\r\n", backup.display()).as_bytes());
    assert_eq!([client.reply(), client.reply()][1], status("OK"));
    wait_for_children(&mut client);
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    client.call(&["SET", "later", "1"]);
    assert!(!backup.join(MANIFEST).exists());
    assert_eq!(keys_in(kill(server).path()), ["before", "later"]);
}

#[test]
fn config_rewrite_moves_the_aof_to_the_new_dir() {
    let (mut server, mut client, new) = server_and_directory();
    set_dir(&mut client, &new);
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    client.call(&["SET", "later", "1"]);
    assert_eq!(server.stop(), Some(0));
    assert_eq!(keys_in(&new), ["before", "later"]);
}

#[test]
fn the_aof_moves_back_when_dir_returns() {
    let (server, mut client, backup) = server_and_directory();
    set_dir(&mut client, &backup);
    client.call(&["BGREWRITEAOF"]);
    wait_for_children(&mut client);
    assert!(backup.join(MANIFEST).exists());
    set_dir(&mut client, server.dir.path());
    wait_for_children(&mut client);
    client.call(&["SET", "later", "1"]);
    let home = kill(server);
    assert_eq!(keys_in(home.path()), ["before", "later"]);
}

#[test]
fn the_aof_moves_back_when_dir_returns_during_the_move() {
    let (server, mut client, backup) = server_and_directory();
    let (away, home) = (backup.display(), server.dir.path().display());
    client.send_raw(format!("CONFIG SET dir {away}\r\nBGREWRITEAOF\r\nCONFIG SET dir {home}\r\n").as_bytes());
    assert_eq!([client.reply(), client.reply(), client.reply()][2], status("OK"));
    wait_for_children(&mut client);
    client.call(&["SET", "later", "1"]);
    assert_eq!(keys_in(kill(server).path()), ["before", "later"]);
}

#[test]
fn config_set_dir_replaces_neither_an_earlier_aof_backup_nor_a_restored_aof() {
    let (server, mut client, backup) = server_and_directory();
    let mut visit = |directory: &Path, command: &[&str]| {
        set_dir(&mut client, directory);
        client.call(command);
        wait_for_children(&mut client);
    };
    visit(&backup, &["BGREWRITEAOF"]);
    visit(server.dir.path(), &["PING"]);
    let saved = fs::read(backup.join(MANIFEST)).unwrap();
    visit(&backup, &["BGSAVE"]);
    assert_eq!(fs::read(backup.join(MANIFEST)).unwrap(), saved);
    visit(&backup, &["BGREWRITEAOF"]);
    let restored = "file other.aof seq 1 type i\n";
    fs::rename(server.dir.write("restored", restored), server.dir.join(MANIFEST)).unwrap();
    visit(server.dir.path(), &["PING"]);
    assert_eq!(server.dir.read(MANIFEST), restored);
}

#[test]
fn startup_keeps_a_temp_rdb_that_ends_with_a_diskless_eof_marker() {
    let server = start(TempDir::new(), "");
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    let directory = kill(server);
    let backup = directory.join("temp-20240131.rdb");
    fs::write(&backup, [fs::read(directory.join("dump.rdb")).unwrap(), vec![b'a'; 40]].concat()).unwrap();
    let _server = start(directory, "");
    assert!(backup.exists());
}

#[test]
fn only_bgrewriteaof_replaces_another_aof_in_the_new_dir() {
    let other = start(TempDir::new(), ON);
    other.client().call(&["SET", "theirs", "1"]);
    let other = kill(other);
    let theirs = other.read(MANIFEST);
    let (server, mut client, _) = server_and_directory();
    set_dir(&mut client, other.path());
    client.call(&["CONFIG", "SET", "auto-aof-rewrite-min-size", "1", "auto-aof-rewrite-percentage", "1"]);
    wait_until("an automatic rewrite", || client.info("aof_rewrites") != "0");
    client.call(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"]);
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    wait_for_children(&mut client);
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    assert_eq!(other.read(MANIFEST), theirs);
    assert!(server.log().contains("holds another AOF"));
    client.call(&["BGREWRITEAOF"]);
    wait_for_children(&mut client);
    drop(server);
    assert_eq!(keys_in(other.path()), ["before"]);
}

#[test]
fn a_small_full_sync_with_an_aof_causes_no_loading_errors() {
    let master = start(TempDir::new(), "save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "synced", "1"]);
    let replica = start(TempDir::new(), ON);
    let mut client = replica.client();
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the full sync", || {
        // Send many requests per poll, so that some arrive while the replica is loading the master's dataset.
        let replies: Vec<Reply> = (0..500).map(|_| client.call(&["GET", "synced"])).collect();
        assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Error(_))), None);
        replies.last() != Some(&Reply::Nil)
    });
}

#[test]
fn overwriting_the_snapshot_after_a_full_sync_leaves_the_aof_intact() {
    let master = start(TempDir::new(), "save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "synced", "1"]);
    let replica = start(TempDir::new(), &format!("{ON}replicaof 127.0.0.1 {}\n", master.port));
    let mut client = replica.client();
    wait_until("the full sync", || client.info("master_link_status") == "up");
    assert!(replica.log().contains("Using the RDB file from the master as the base"));
    let directory = kill(replica);
    assert!(directory.read("dump.rdb").starts_with("REDIS"));
    assert!(
        fs::read_dir(directory.path()).unwrap().all(|entry| !entry
            .unwrap()
            .file_name()
            .to_string_lossy()
            .starts_with("temp-"))
    );
    directory.write("dump.rdb", "overwritten in place");
    assert_eq!(keys_in(directory.path()), ["synced"]);
}

#[test]
fn a_base_that_is_a_hard_link_to_the_snapshot_is_rewritten_at_startup() {
    let (server, mut client, _) = server_and_directory();
    client.call(&["BGREWRITEAOF"]);
    wait_for_children(&mut client);
    let directory = kill(server);
    fs::hard_link(directory.join("appendonlydir/appendonly.aof.2.base.rdb"), directory.join("dump.rdb")).unwrap();
    let server = start(directory, ON);
    wait_for_children(&mut server.client());
    let directory = kill(server);
    directory.write("dump.rdb", "overwritten in place");
    assert_eq!(keys_in(directory.path()), ["before"]);
}

#[test]
fn startup_removes_only_unfinished_files_with_a_temporary_name() {
    // The numbers in these file names exceed the largest possible process id, so they never match a running process.
    let config = format!("{ON}dbfilename temp-20240130.rdb\n");
    let server = start(TempDir::new(), &config);
    server.client().call(&["SET", "key", "value"]);
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    let directory = kill(server);
    let snapshot = fs::read(directory.join("temp-20240130.rdb")).unwrap();
    let files: [(&str, &[u8], bool); 7] = [
        ("temp-20240130.rdb", b"", true),
        ("temp-20240131.rdb", &snapshot, true),
        ("temp-2024.20240131.rdb", b"an encrypted backup", true),
        ("appendonlydir/appendonly.aof.tar.sum", b"the output of sha256sum", true),
        ("temp-20240201.rdb", &snapshot[..20], false),
        ("temp-20240202.rdb", b"", false),
        ("temp-rewriteaof-bg-20240203.aof", &snapshot, false),
    ];
    files.iter().for_each(|(name, bytes, _)| fs::write(directory.join(name), bytes).unwrap());
    let server = start(directory, &config);
    for (name, _, is_kept) in files {
        assert_eq!(server.dir.join(name).exists(), is_kept, "{name}");
    }
}

const INCR: &str = "appendonlydir/appendonly.aof.1.incr.aof";

/// Returns the directory of a server that ran these commands and stopped. Its AOF checksum file is complete.
fn dir_after_commands(commands: &[&[&str]]) -> TempDir {
    let mut server = start(TempDir::new(), ON);
    commands.iter().for_each(|command| _ = server.client().call(command));
    assert_eq!(server.stop(), Some(0));
    server.into_dir()
}

/// Replaces a file as `tar` or `rsync -a` does, so that its modification time is older than that of the AOF checksum
/// file.
fn restore(path: &Path, bytes: &str) {
    fs::write(path, bytes).unwrap();
    fs::File::options().write(true).open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
}

fn check_aof(options: &[&str], directory: &TempDir) -> Option<i32> {
    let mut command = Command::new(program("redis-check-aof"));
    command.args(options).arg(directory.join(MANIFEST)).output().unwrap().status.code()
}

#[test]
fn a_backup_restored_over_stale_checksums_loads() {
    let backup = dir_after_commands(&[&["SET", "first", "a longer value"], &["SET", "second", "2"]]);
    let directory = dir_after_commands(&[&["SET", "probe", "1"]]);
    restore(&directory.join(INCR), &backup.read(INCR));
    assert_eq!(check_aof(&[], &directory), Some(0));
    for _ in 0..2 {
        assert_eq!(keys_in(directory.path()), ["first", "second"]);
    }
}

#[test]
fn a_copy_whose_checksums_were_copied_later_loads_without_aof_load_truncated() {
    for has_next_incr in [false, true] {
        let directory = dir_after_commands(&[&["SET", "copied", "1"], &["SET", "missed", "1"]]);
        let incr = directory.read(INCR);
        restore(&directory.join(INCR), &incr[..incr.rfind('*').unwrap()]);
        if has_next_incr {
            directory.write("appendonlydir/appendonly.aof.2.incr.aof", "*2\r\n$3\r\nDEL\r\n$1\r\nx\r\n");
            directory.write(MANIFEST, &(directory.read(MANIFEST) + "file appendonly.aof.2.incr.aof seq 2 type i\n"));
        }
        assert_eq!(check_aof(&[], &directory), Some(0));
        let server = start(directory, &format!("{ON}aof-load-truncated no\n"));
        assert_eq!(server.client().call(&["KEYS", "*"]).list(), [bulk("copied")]);
        assert!(server.log().contains("shorter than its checksums: "));
    }
}

#[test]
fn an_edit_that_looks_like_damage_loads_after_check_aof_accept() {
    let directory = dir_after_commands(&[&["SET", "key1", "1"]]);
    restore(&directory.join(INCR), &directory.read(INCR).replace("key1", "key2"));
    let Err((directory, exited)) = Server::try_start(directory, ON, &[]) else { panic!("the server started") };
    assert!(exited.output.contains("redis-check-aof --accept"), "{}", exited.output);
    assert_eq!(check_aof(&["--accept"], &directory), Some(0));
    assert_eq!(keys_in(directory.path()), ["key2"]);
}

#[test]
fn an_unusable_checksum_file_does_not_prevent_startup() {
    let directory = dir_after_commands(&[&["SET", "key", "1"]]);
    directory.write(&format!("{INCR}.sum"), "this is not a checksum file");
    assert_eq!(keys_in(directory.path()), ["key"]);
}
