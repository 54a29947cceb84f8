//! AOF files that are deleted or replaced while the server runs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, status, wait_until};
use crate::persistence::disk_errors::SmallDisk;

const CONFIG: &str = "save \"\"\nappendonly yes\n";
const PARTS: [&str; 4] = [
    "appendonlydir",
    "appendonlydir/appendonly.aof.1.base.rdb",
    "appendonlydir/appendonly.aof.1.incr.aof",
    "appendonlydir/appendonly.aof.manifest",
];

/// Starts a server with one key, and waits until the time of a changed file differs from that of this write.
fn start_with(key: &str, config: &str) -> (Server, Client) {
    let server = Server::with_config(config);
    let mut client = server.client();
    client.call(&["SET", key, "1"]);
    let changed = |path: &Path| path.metadata().unwrap().ctime();
    let written = changed(&server.dir.join(PARTS[2]));
    wait_until("the next second", || changed(Path::new(&server.dir.write("clock", "tick"))) > written);
    (server, client)
}

fn delete(server: &Server, name: &str) {
    let path = server.dir.join(name);
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
}

fn wait_for_log(server: &Server, text: &str) {
    wait_until(text, || server.log().contains(text));
}

fn keys_after_restart(server: Server) -> Vec<String> {
    let server = Server::in_dir(server.into_dir(), CONFIG);
    let mut keys: Vec<String> = server.client().call(&["KEYS", "*"]).list().iter().map(Reply::text).collect();
    keys.sort();
    keys
}

#[test]
fn deleted_aof_is_written_again_after_a_write() {
    std::thread::scope(|scope| {
        for (part, waits) in PARTS.into_iter().flat_map(|part| [(part, false), (part, true)]) {
            scope.spawn(move || {
                let (server, mut client) = start_with("before", CONFIG);
                delete(&server, part);
                if waits {
                    wait_for_log(&server, "has been deleted");
                }
                assert_eq!(client.call(&["SET", "deleted", "1"]), status("OK"));
                wait_for_log(&server, "AOF rewrite finished successfully");
                assert_eq!(client.call(&["SET", "later", "1"]), status("OK"));
                assert!(server.dir.join("appendonlydir/.appendonly.aof.lock").exists(), "{part}");
                assert_eq!(keys_after_restart(server), ["before", "deleted", "later"], "{part}");
            });
        }
    });
}

#[test]
fn deleted_aof_accepts_writes_during_the_rewrite_unless_appendfsync_is_always() {
    for fsync in ["everysec", "always"] {
        let config = format!("{CONFIG}appendfsync {fsync}\nrdb-key-save-delay 600000000\n");
        let (server, mut client) = start_with("before", &config);
        delete(&server, PARTS[0]);
        client.call(&["SET", "key", "1"]);
        wait_for_log(&server, "rewriting started by pid");
        assert_eq!(client.call(&["SET", "key", "2"]).text().starts_with("MISCONF"), fsync == "always");
        assert_eq!(client.call(&["WAITAOF", "1", "0", "1"]).list()[0], Reply::Int(0));
        assert_eq!(client.call(&["GET", "before"]), bulk("1"));
    }
}

#[test]
fn deleted_aof_rejects_writes_while_it_cannot_be_written_again() {
    let (server, mut client) = start_with("before", CONFIG);
    let obstacle = server.dir.join("appendonlydir/appendonly.aof.2.incr.aof");
    fs::create_dir(&obstacle).unwrap();
    delete(&server, PARTS[1]);
    wait_until("writes to be rejected", || client.call(&["SET", "key", "1"]).text().starts_with("MISCONF"));
    assert_eq!(client.info("aof_last_write_status"), "err");
    fs::remove_dir(obstacle).unwrap();
    wait_until("writes to resume", || client.call(&["SET", "key", "1"]) == status("OK"));
    assert_eq!(keys_after_restart(server), ["before", "key"]);
}

#[test]
fn deleted_aof_is_written_again_at_shutdown() {
    std::thread::scope(|scope| {
        for part in PARTS {
            scope.spawn(move || {
                let (mut server, _) = start_with("before", CONFIG);
                delete(&server, part);
                assert_eq!(server.stop(), Some(0));
                assert_eq!(keys_after_restart(server), ["before"], "{part}");
            });
        }
    });
}

#[test]
fn deleted_dir_does_not_prevent_a_shutdown() {
    for (by_signal, writes) in [(true, false), (false, false), (true, true)] {
        let logs = TempDir::new();
        let (mut server, mut client) = start_with("before", CONFIG);
        // The link keeps the log readable.
        fs::hard_link(server.dir.join("stdout"), logs.join("log")).unwrap();
        fs::remove_dir_all(server.dir.path()).unwrap();
        if writes {
            wait_until("writes to be rejected", || client.call(&["SET", "key", "1"]).text().starts_with("MISCONF"));
            assert!(client.call(&["SET", "key", "1"]).text().contains("No such file or directory"));
        }
        if by_signal {
            assert_eq!(server.stop(), Some(0));
        } else {
            client.send(&["SHUTDOWN"]);
            assert_eq!(server.wait(), Some(0));
        }
        assert!(fs::read_to_string(logs.join("log")).unwrap().contains("Its data is lost"));
        assert!(!server.dir.path().exists());
    }
}

#[test]
fn deleted_aof_stays_deleted_without_a_write_and_with_nosave() {
    let (mut server, mut client) = start_with("before", CONFIG);
    delete(&server, PARTS[0]);
    wait_for_log(&server, "has been deleted");
    client.wait_server_ms(1_500);
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.wait(), Some(0));
    assert!(!server.dir.join(PARTS[0]).exists());
}

#[test]
fn backup_in_the_place_of_a_deleted_aof_survives_writes_and_shutdown() {
    let restore = |name: &str, command: &[&str]| {
        let mut source = Server::in_dir(TempDir::new(), CONFIG);
        source.client().call(&["SET", "backup", "1"]);
        source.client().call(command);
        wait_until("the command's child", || source.client().info("aof_rewrite_in_progress") == "0");
        assert_eq!(source.stop(), Some(0));
        let (mut server, mut client) = start_with("before", CONFIG);
        delete(&server, PARTS[0]);
        let mut copy = Command::new("cp");
        assert!(copy.arg("-a").arg(source.dir.join(name)).arg(server.dir.path()).status().unwrap().success());
        assert_eq!(client.call(&["SET", "later", "1"]), status("OK"));
        wait_for_log(&server, "has taken the place of this server's AOF");
        assert!(server.log().contains("run SHUTDOWN NOSAVE and start the server again"));
        assert_eq!(client.info("aof_files_status"), "replaced");
        assert_eq!(client.call(&["WAITAOF", "1", "0", "100"]).list()[0], Reply::Int(0));
        assert_eq!(server.stop(), Some(0));
        assert_eq!(keys_after_restart(server), ["backup"], "{name} after {command:?}");
    };
    std::thread::scope(|scope| {
        // After a rewrite, the backup's files have other names than the deleted ones.
        for (name, command) in [(PARTS[0], ["PING"]), (PARTS[0], ["BGREWRITEAOF"]), ("dump.rdb", ["SAVE"])] {
            scope.spawn(move || restore(name, &command));
        }
    });
}

#[test]
fn deleted_aof_is_written_again_beside_the_servers_own_snapshot() {
    let (server, mut client) = start_with("before", CONFIG);
    client.call(&["SAVE"]);
    let (snapshot, saved) = (server.dir.join("dump.rdb"), client.call(&["LASTSAVE"]));
    wait_until("a later change time", || {
        fs::set_permissions(&snapshot, snapshot.metadata().unwrap().permissions()).unwrap();
        matches!(saved, Reply::Int(at) if snapshot.metadata().unwrap().ctime() > at)
    });
    delete(&server, PARTS[0]);
    client.call(&["SET", "later", "1"]);
    wait_until("the new AOF", || server.dir.join(PARTS[3]).exists() && client.info("aof_files_status") == "ok");
    assert_eq!(keys_after_restart(server), ["before", "later"]);
}

#[test]
fn deleted_aof_leaves_the_snapshot_loadable_during_the_rewrite() {
    for command in [&["SET", "later", "1"][..], &["BGREWRITEAOF"]] {
        let (server, mut client) = start_with("before", CONFIG);
        client.call(&["SAVE"]);
        client.call(&["CONFIG", "SET", "rdb-key-save-delay", "600000000"]);
        delete(&server, PARTS[0]);
        client.call(command);
        wait_for_log(&server, "rewriting started by pid");
        assert_eq!(client.info("aof_files_status"), "deleted");
        assert_eq!(keys_after_restart(server), ["before"], "{command:?}");
    }
}

#[test]
fn deleted_aof_frees_the_space_of_a_full_disk() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes", "--rdbcompression", "no"]);
    let (mut client, value) = (Client::connect(server.port), "x".repeat(100_000));
    while client.call(&["SET", "key", &value]) == status("OK") {}
    disk.run("rm -r appendonlydir");
    client.call(&["BGREWRITEAOF"]);
    wait_until("writes to resume", || client.call(&["SET", "later", "1"]) == status("OK"));
    assert_eq!(client.info("aof_files_status"), "ok");
}

#[test]
fn deleted_aof_acknowledges_no_write_with_appendfsync_always() {
    for next in ["PING", "BGREWRITEAOF"] {
        let config = format!("{CONFIG}appendfsync always\nrdb-key-save-delay 600000000\n");
        let (server, mut client) = start_with("before", &config);
        delete(&server, PARTS[0]);
        wait_for_log(&server, "has been deleted");
        client.send_raw(&[encode_request(&["SET", "key", "1"]), encode_request(&[next])].concat());
        assert!(client.reply().text().starts_with("MISCONF"), "{next}");
    }
}

#[test]
fn deleted_aof_stays_deleted_when_a_key_expires() {
    let (server, mut client) = start_with("before", CONFIG);
    client.call(&["SET", "expiring", "1", "PX", "3000"]);
    client.wait_server_ms(1_500);
    delete(&server, PARTS[0]);
    wait_until("the expiry", || client.info("expired_keys") == "1");
    client.wait_server_ms(2_500);
    assert_eq!(client.info("aof_files_status"), "deleted");
    assert!(!server.dir.join(PARTS[0]).exists());
}

#[test]
fn aof_that_has_moved_with_dir_still_receives_writes() {
    let (server, mut client) = start_with("before", CONFIG);
    let other = TempDir::new();
    fs::rename(server.dir.path(), other.join("moved")).unwrap();
    client.call(&["SET", "moved", "1"]);
    client.wait_server_ms(2_500);
    assert_eq!(client.call(&["SET", "later", "1"]), status("OK"));
    assert!(!server.dir.path().exists());
    fs::rename(other.join("moved"), server.dir.path()).unwrap();
    assert_eq!(keys_after_restart(server), ["before", "later", "moved"]);
}
