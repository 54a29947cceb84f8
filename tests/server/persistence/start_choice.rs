//! Which data file a start loads, and the copies of the files that the server has not loaded.
//!
//! The unit test of `persistence::start::choice` has the whole table of decisions.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::fixtures::disk::{server_with_controlled_fsync, server_with_preload};
use crate::fixtures::nodes::Node;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, free_port, program, status, wait_until};
use crate::persistence::aof::{kill, start};
use crate::persistence::aof_history::send;
use crate::persistence::disk_errors::SmallDisk;

const YES: &str = "save 3600 1\nappendonly yes\n";
const NO: &str = "save 3600 1\nappendonly no\nenable-protected-configs yes\n";
const KEPT_SNAPSHOT: &str = "dump.rdb.kept-1";
const KEPT_AOF: &str = "appendonlydir.appendonly.aof.kept-1";
const INCR: &str = "appendonlydir/appendonly.aof.1.incr.aof";

fn stop(mut server: Server) -> TempDir {
    assert_eq!(server.stop(), Some(0));
    server.into_dir()
}

/// Starts a server in `dir`, and sends it commands that are separated by semicolons.
fn run(dir: TempDir, config: &str, commands: &str) -> Server {
    let server = start(dir, config);
    send(server.client(), commands);
    server
}

/// Returns the sorted keys, separated by spaces.
fn keys(server: &Server) -> String {
    let mut keys: Vec<String> = server.client().call(&["KEYS", "*"]).list().iter().map(Reply::text).collect();
    keys.sort();
    keys.join(" ")
}

/// Returns the directory of a stopped server that has run `commands`.
fn backup(commands: &str) -> TempDir {
    stop(run(TempDir::new(), YES, commands))
}

fn restore_snapshot(backup: &TempDir, dir: &TempDir) {
    fs::copy(backup.join("dump.rdb"), dir.join("new")).unwrap();
    fs::rename(dir.join("new"), dir.join("dump.rdb")).unwrap();
}

fn restore_aof(backup: &Path, dir: &TempDir) {
    let _ = fs::remove_dir_all(dir.join("appendonlydir"));
    assert!(Command::new("cp").arg("-r").arg(backup).arg(dir.join("appendonlydir")).status().unwrap().success());
}

fn keys_of_copy(copy: &Path) -> String {
    let dir = TempDir::new();
    match copy.is_dir() {
        true => restore_aof(copy, &dir),
        false => _ = fs::copy(copy, dir.join("dump.rdb")).unwrap(),
    }
    keys(&start(dir, YES))
}

fn copies(dir: &TempDir) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.to_string_lossy().contains(".kept-")).collect()
}

fn await_rewrite(server: &Server) {
    let mut client = server.client();
    wait_until("the rewrite", || {
        ["in_progress", "scheduled"].iter().all(|it| client.info(&format!("aof_rewrite_{it}")) == "0")
    });
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
}

fn await_save(server: &Server) {
    wait_until("the save", || server.client().info("rdb_changes_since_last_save") == "0");
}

#[test]
fn routine_restarts_and_saves_keep_no_copy() {
    for config in [YES, NO, &format!("{YES}appenddirname .\n")] {
        let mut dir = TempDir::new();
        for end in [stop, kill, stop, kill] {
            let server = run(dir, config, "INCR a;SAVE;INCR a;BGSAVE");
            await_save(&server);
            send(server.client(), "INCR a;CONFIG SET appendonly yes");
            await_rewrite(&server);
            send(server.client(), "CONFIG SET appendonly no;INCR a;CONFIG SET appendonly yes");
            await_rewrite(&server);
            if config == NO {
                send(server.client(), "CONFIG SET appendonly no;SAVE");
            }
            dir = end(server);
        }
        let server = start(dir, config);
        assert_eq!(server.client().call(&["GET", "a"]), bulk("16"));
        assert_eq!(copies(&stop(server)), [] as [PathBuf; 0], "{config}");
    }
}

#[test]
fn snapshot_beside_an_aof_is_not_loaded_but_kept_once() {
    let (seed, mut dir) = (backup("SET seeded 1"), backup("SET present 1"));
    // An init container copies the same snapshot into the directory before each start.
    for _ in 0..3 {
        restore_snapshot(&seed, &dir);
        let server = start(dir, YES);
        assert_eq!(keys(&server), "present");
        dir = stop(server);
    }
    assert_eq!(copies(&dir), [dir.join(KEPT_SNAPSHOT)]);
    assert_eq!(keys_of_copy(&dir.join(KEPT_SNAPSHOT)), "seeded");
}

#[test]
fn snapshot_that_is_restored_under_a_running_server_survives_each_kind_of_save() {
    let master = Server::with_config("repl-diskless-sync-delay 0\n");
    for save in ["SAVE", "BGSAVE", "FLUSHALL", &format!("REPLICAOF 127.0.0.1 {}", master.port)] {
        // The backup is the server's own previous snapshot.
        let (server, backup) = (run(TempDir::new(), NO, "SET earlier 1;SAVE"), TempDir::new());
        fs::copy(server.dir().join("dump.rdb"), backup.join("dump.rdb")).unwrap();
        send(server.client(), "DEL earlier;SAVE");
        restore_snapshot(&backup, server.dir());
        send(server.client(), save);
        wait_until("the copy", || server.client().info("kept_copies_size") != "0");
        assert_eq!(keys_of_copy(&server.dir().join(KEPT_SNAPSHOT)), "earlier", "{save}");
    }
}

#[test]
fn advice_of_the_log_and_the_doctor_restores_the_keys() {
    let server = run(TempDir::new(), NO, "SET present 1");
    restore_snapshot(&backup("SET in-snapshot 1"), server.dir());
    restore_aof(&backup("SET in-aof 1").join("appendonlydir"), server.dir());
    send(server.client(), "SAVE;CONFIG SET appendonly yes");
    await_rewrite(&server);
    let doctor = Command::new(program("redis-stat")).args(["doctor", "-p", &server.port.to_string()]).output().unwrap();
    let doctor = String::from_utf8(doctor.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    let (log, work) = (server.log(), TempDir::new());
    for (_, commands) in log.lines().filter_map(|line| line.split_once("deleted on purpose, run: ")) {
        assert!(doctor.contains(commands), "{doctor}");
        let path = format!("{}:/usr/bin:/bin", binary().parent().unwrap().display());
        let output = Command::new("sh").args(["-c", commands]).env("PATH", path).current_dir(work.path()).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    }
    assert_eq!(keys(&server), "in-aof in-snapshot present");
    fs::remove_file(server.dir().join(KEPT_SNAPSHOT)).unwrap();
    fs::remove_dir_all(server.dir().join(KEPT_AOF)).unwrap();
    wait_until("INFO to omit the deleted copies", || server.client().info("kept_copies_size") == "0");
}

#[test]
fn kept_copies_are_limited_and_the_largest_stay() {
    let server = start(TempDir::new(), NO);
    for commands in ["MSET a 1 b 1 c 1 d 1", "SET e 1", "MSET f 1 g 1", "MSET h 1 i 1 j 1", "SET k 1"] {
        restore_snapshot(&backup(&commands.replace(" 1", " a-value-of-some-length")), server.dir());
        send(server.client(), "SAVE");
    }
    let mut kept: Vec<String> = copies(server.dir()).iter().map(|copy| keys_of_copy(copy)).collect();
    kept.sort();
    assert_eq!(kept, ["a b c d", "h i j", "k"]);
}

#[test]
fn backup_script_that_changes_the_snapshot_path_leaves_no_other_files() {
    let (server, target) = (start(TempDir::new(), NO), TempDir::new());
    target.write("dump.rdb", "the backup of yesterday");
    let commands =
        format!("CONFIG SET dir {};SAVE;CONFIG SET dir {}", target.path().display(), server.dir().path().display());
    send(server.client(), &commands);
    assert_eq!(fs::read_dir(target.path()).unwrap().count(), 1);
    // The next start uses a path that CONFIG REWRITE has stored.
    fs::copy(backup("SET restored 1").join("dump.rdb"), server.dir().join("other.rdb")).unwrap();
    send(server.client(), "CONFIG SET dbfilename other.rdb;CONFIG REWRITE");
    assert_eq!(keys_of_copy(&stop(server).join("other.rdb.kept-1")), "restored");
}

#[test]
fn writes_of_a_run_without_the_aof_outlast_it() {
    let dir = kill(run(TempDir::new(), YES, "SET early 1;SAVE;SET unsaved 1"));
    let dir = stop(run(dir, NO, "SET late 1"));
    // A further run has no writes of its own.
    let server = start(stop(start(dir, NO)), YES);
    assert_eq!(keys(&server), "early late");
    assert_eq!(keys_of_copy(&server.dir().join(KEPT_AOF)), "early unsaved");
    send(server.client(), "SET last 1");
    assert_eq!(keys(&start(kill(server), YES)), "early last late");
}

#[test]
fn copy_of_only_the_snapshot_and_a_disabled_aof_loads_the_snapshot() {
    let original = backup("SET early 1;CONFIG SET appendonly no;SET late 1");
    let copy_with = |snapshot: &TempDir| {
        let dir = TempDir::new();
        restore_snapshot(snapshot, &dir);
        restore_aof(&original.join("appendonlydir"), &dir);
        dir
    };
    let server = start(copy_with(&original), YES);
    assert_eq!(keys(&server), "early late");
    assert_eq!(keys_of_copy(&server.dir().join(KEPT_AOF)), "early");
    assert_eq!(keys(&start(stop(run(copy_with(&original), NO, "SET last 1")), YES)), "early last late");
    assert_eq!(keys(&start(copy_with(&backup("SET other 1")), YES)), "early");
}

#[test]
fn deletions_of_a_run_without_the_aof_outlast_it_after_a_clean_stop() {
    let server = run(TempDir::new(), YES, &format!("SETRANGE large 1000 x;SET small {}", "x".repeat(1000)));
    send(server.client(), "CONFIG SET rdbcompression no;BGREWRITEAOF");
    await_rewrite(&server);
    let dir = stop(run(stop(server), NO, "FLUSHALL"));
    assert_eq!(keys(&start(dir, YES)), "");
}

#[test]
fn full_sync_without_the_aof_outlasts_it() {
    let master = run(TempDir::new(), "repl-diskless-sync-delay 0\n", "SET synced 1");
    let replica = run(backup("SET old 1"), NO, &format!("REPLICAOF 127.0.0.1 {}", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
    assert_eq!(keys(&start(kill(replica), YES)), "synced");
}

#[test]
fn stray_start_without_the_configuration_does_not_replace_the_aof() {
    let many: String = (0..30).map(|_| ";INCR late").collect();
    for (saves, stray) in [(";SAVE", "PING"), (";SAVE", "SET stray 1"), ("", "PING"), ("", "SET stray 1")] {
        let dir = kill(run(TempDir::new(), YES, &format!("SET early 1{saves}{many}")));
        let server = start(stop(run(dir, "", stray)), YES);
        assert_eq!(keys(&server), "early late", "{saves} {stray}");
        // A stray start that changes nothing may save nothing.
        let copy = stop(server);
        let has_stray_key =
            copy.join(KEPT_SNAPSHOT).exists() && keys_of_copy(&copy.join(KEPT_SNAPSHOT)).contains("stray");
        assert_eq!(has_stray_key, stray != "PING");
    }
}

#[test]
fn busy_stray_start_does_not_replace_the_aof() {
    let dir = kill(run(TempDir::new(), YES, &format!("SET present {}", "x".repeat(1000))));
    let dir = stop(run(dir, "", &vec!["INCR hits"; 50].join(";")));
    assert_eq!(keys(&start(dir, YES)), "present");
}

#[test]
fn snapshot_that_is_restored_with_its_origin_file_is_kept() {
    let (old, dir) = (backup("SET restored 1"), backup("SET present 1;SET present 2"));
    restore_snapshot(&old, &dir);
    fs::copy(old.join("dump.rdb.origin"), dir.join("dump.rdb.origin")).unwrap();
    assert_eq!(keys_of_copy(&stop(start(dir, YES)).join(KEPT_SNAPSHOT)), "restored");
}

/// Without the record, a start after a power cut would count as another restore, and erase the replicas' newer data.
#[test]
fn start_fsyncs_its_record_of_a_restored_snapshot_once() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let mut dir = TempDir::new();
    restore_snapshot(&backup("SET restored 1"), &dir);
    // The failure makes the fsync visible in the log.
    dir.write("dump.rdb.origin.fail", "");
    for is_restored in [true, false] {
        dir.write("stdout", "");
        let mut command = Command::new(&program);
        command.args(["--bind", "127.0.0.1"]);
        let server = Server::on_port(dir, &mut command, free_port()).ok().expect("the server starts");
        assert_eq!(server.log().contains(".origin: Input/output error"), is_restored, "{}", server.log());
        dir = kill(server);
    }
}

#[test]
fn snapshot_beside_an_older_restored_aof_is_kept() {
    let (dir, old) = (backup("SET early 1"), TempDir::new());
    restore_aof(&dir.join("appendonlydir"), &old);
    let dir = kill(run(dir, YES, "SET late 1;SAVE"));
    restore_aof(&old.join("appendonlydir"), &dir);
    assert_eq!(keys_of_copy(&stop(start(dir, YES)).join(KEPT_SNAPSHOT)), "early late");
}

#[test]
fn restored_snapshot_does_not_replace_an_aof_with_an_index() {
    let server = run(TempDir::new(), NO, "FT.CREATE index SCHEMA title TEXT;CONFIG SET appendonly yes");
    await_rewrite(&server);
    let dir = kill(server);
    restore_snapshot(&backup("SET seeded 1"), &dir);
    assert_eq!(start(dir, YES).client().call(&["FT._LIST"]).list().len(), 1);
}

#[test]
fn empty_snapshot_file_does_not_prevent_a_start_from_an_unused_aof() {
    let dir = stop(start(TempDir::new(), YES));
    dir.write("dump.rdb", "");
    assert_eq!(keys(&start(dir, YES)), "");
}

#[test]
fn look_at_a_backup_without_the_aof_does_not_replace_the_aof() {
    let dir = backup("SET present 1;SET present 2;SET present 3");
    restore_snapshot(&backup("SET restored 1"), &dir);
    assert_eq!(keys(&start(stop(run(dir, NO, "SET stray 1")), YES)), "present");
}

#[test]
fn snapshot_of_another_server_in_the_directory_does_not_replace_the_aof() {
    const AOF_ONLY: &str = "save \"\"\nappendonly yes\n";
    let first = run(TempDir::new(), AOF_ONLY, "SET own 1");
    let config = format!("{NO}dir {}\n", first.dir().path().display());
    stop(run(TempDir::new(), &config, "MSET a 1 b 1 c 1 d 1 e 1"));
    assert_eq!(keys(&start(stop(first), AOF_ONLY)), "own");
}

#[test]
fn snapshot_that_is_restored_on_a_new_installation_is_loaded() {
    for settings in ["", "aof-history-seconds 60\n", "aof-use-rdb-preamble no\n"] {
        let config = format!("{YES}{settings}");
        let dir = stop(start(stop(start(TempDir::new(), &config)), &config));
        restore_snapshot(&backup("SET restored 1"), &dir);
        let server = start(kill(start(dir, &config)), &config);
        assert_eq!(keys(&server), "restored", "{settings}");
        // The AOF has held data now, so a seed no longer replaces it.
        send(server.client(), "FLUSHALL;BGREWRITEAOF");
        await_rewrite(&server);
        let dir = stop(server);
        restore_snapshot(&backup("SET seeded 1"), &dir);
        assert_eq!(keys(&start(dir, &config)), "", "{settings}");
    }
}

#[test]
fn shared_snapshot_without_an_origin_file_is_not_loaded_by_an_idle_server() {
    let idle = format!("{YES}appenddirname idle\n");
    let dir = stop(run(stop(start(TempDir::new(), &idle)), YES, "SET other 1"));
    // Release 0.7.0 did not write this file.
    fs::remove_file(dir.join("dump.rdb.origin")).unwrap();
    let server = start(dir, &idle);
    assert_eq!(keys(&server), "");
    let dir = stop(server);
    assert_eq!(keys_of_copy(&dir.join(KEPT_SNAPSHOT)), "other");
}

#[test]
fn flushed_snapshot_without_an_origin_file_does_not_replace_an_unused_aof() {
    let server =
        run(stop(run(TempDir::new(), NO, "SET flushed 1")), "save \"\"\n", "FLUSHALL;CONFIG SET appendonly yes");
    await_rewrite(&server);
    let mut dir = stop(server);
    // Release 0.7.0 did not write this file.
    fs::remove_file(dir.join("dump.rdb.origin")).unwrap();
    for _ in 0..2 {
        let server = start(dir, "save \"\"\nappendonly yes\n");
        assert_eq!(keys(&server), "");
        dir = stop(server);
    }
    assert_eq!(keys_of_copy(&stop(start(dir, YES)).join(KEPT_SNAPSHOT)), "flushed");
}

#[test]
fn snapshot_that_is_restored_on_a_new_installation_without_save_points_is_loaded() {
    let config = "save \"\"\nappendonly yes\n";
    let dir = stop(start(TempDir::new(), config));
    restore_snapshot(&backup("SET restored 1"), &dir);
    assert_eq!(keys(&start(dir, config)), "restored");
}

#[test]
fn aof_that_is_restored_under_a_running_server_is_loaded() {
    for config in [NO, YES] {
        let server = run(TempDir::new(), config, "SET present 1");
        restore_aof(&backup("SET restored 1").join("appendonlydir"), server.dir());
        let server = start(stop(server), YES);
        assert_eq!(keys(&server), "restored");
        assert_eq!(keys_of_copy(&stop(server).join(KEPT_SNAPSHOT)), "present");
    }
}

#[test]
fn rewrite_keeps_an_aof_that_is_restored_under_a_running_server() {
    for config in [NO, YES] {
        let server = run(TempDir::new(), config, "SET present 1");
        restore_aof(&backup("SET restored 1").join("appendonlydir"), server.dir());
        send(server.client(), "BGREWRITEAOF");
        await_rewrite(&server);
        assert_eq!(keys_of_copy(&server.dir().join(KEPT_AOF)), "restored");
        assert_eq!(keys(&start(kill(server), YES)), "present");
    }
}

#[test]
fn rewrite_keeps_an_aof_that_arrives_while_it_runs() {
    let other = backup("SET restored 1");
    let server =
        run(TempDir::new(), &format!("{NO}rdb-key-save-delay 600000000\n"), "SET present 1;CONFIG SET appendonly yes");
    for file in fs::read_dir(other.join("appendonlydir")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), server.dir().join("appendonlydir").join(file.file_name())).unwrap();
    }
    assert_eq!(server.client().info("aof_rewrite_in_progress"), "1");
    // The shutdown completes the first base file.
    send(server.client(), "CONFIG SET rdb-key-save-delay 0");
    assert_eq!(keys_of_copy(&stop(server).join(KEPT_AOF)), "restored");
}

#[test]
fn copy_of_the_last_snapshot_in_place_of_a_deleted_aof_is_a_restore() {
    let (server, saved) = (run(TempDir::new(), YES, "SET restored 1;SAVE;FLUSHDB"), TempDir::new());
    fs::copy(server.dir().join("dump.rdb"), saved.join("dump.rdb")).unwrap();
    let last_save = server.client().info("rdb_last_save_time").parse::<u64>().unwrap();
    wait_until("a later second", || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() > last_save + 1);
    restore_snapshot(&saved, server.dir());
    fs::remove_dir_all(server.dir().join("appendonlydir")).unwrap();
    send(server.client(), "SET later 1");
    wait_until("the server to notice", || server.client().info("aof_files_status") == "replaced");
    assert_eq!(keys(&start(kill(server), YES)), "restored");
}

#[test]
fn snapshot_beside_a_shortened_aof_is_kept() {
    let dir = kill(run(TempDir::new(), YES, "SET first 1"));
    let length = fs::metadata(dir.join(INCR)).unwrap().len();
    let dir = stop(run(dir, YES, "SET second 1"));
    fs::File::options().write(true).open(dir.join(INCR)).unwrap().set_len(length).unwrap();
    // The first start adjusts the checksums, so the second one cannot see that the AOF was shortened.
    let server = start(kill(start(dir, YES)), YES);
    assert_eq!(keys(&server), "first");
    assert_eq!(keys_of_copy(&stop(server).join(KEPT_SNAPSHOT)), "first second");
}

/// Returns a server whose AOF only CONFIG SET has enabled. The snapshot has `early`, and the AOF also has `late`.
fn enabled_by_command(config: &str) -> Server {
    let server = run(TempDir::new(), config, "SET early 1;SAVE;CONFIG SET appendonly yes");
    await_rewrite(&server);
    send(server.client(), "SET late 1");
    server
}

#[test]
fn aof_that_only_config_set_has_enabled_is_loaded_after_a_crash() {
    const UNSAVED: &str = "save \"\"\n";
    let server = start(kill(start(kill(enabled_by_command(UNSAVED)), UNSAVED)), UNSAVED);
    assert_eq!((keys(&server), server.client().info("aof_enabled")), ("early late".to_owned(), "1".to_owned()));
    assert_eq!(copies(server.dir()), [server.dir().join(KEPT_SNAPSHOT)]);
    assert_eq!(keys_of_copy(&server.dir().join(KEPT_SNAPSHOT)), "early");
    send(server.client(), "DEL early;SET last 1");
    let server = start(stop(server), UNSAVED);
    assert_eq!(keys(&server), "last late");
    send(server.client(), "CONFIG SET appendonly no");
    assert_eq!(start(stop(server), UNSAVED).client().info("aof_enabled"), "0");
}

#[test]
fn appendonly_no_loads_the_snapshot_that_the_operator_has_chosen() {
    let dir = kill(enabled_by_command(NO));
    restore_snapshot(&backup("SET restored 1"), &dir);
    let server = run(dir, NO, "CONFIG SET appendonly yes");
    await_rewrite(&server);
    assert_eq!(keys(&server), "restored");
    assert_eq!(keys_of_copy(&server.dir().join(KEPT_AOF)), "early late");

    let dir = kill(enabled_by_command(NO));
    restore_snapshot(&dir, &dir);
    assert_eq!(keys(&start(dir, NO)), "early", "a backup of the last snapshot");
    let dir = kill(enabled_by_command(NO));
    fs::remove_file(dir.join(INCR)).unwrap();
    assert_eq!(keys(&start(dir, NO)), "early", "a deleted AOF file");
    for command in ["CONFIG REWRITE", "CONFIG SET appendonly no"] {
        let server = enabled_by_command(NO);
        send(server.client(), command);
        assert_eq!(keys(&start(kill(server), NO)), "early", "{command}");
    }
}

#[test]
fn second_server_does_not_load_the_aof_of_a_running_one() {
    let first = enabled_by_command("save \"\"\n");
    let second = start(TempDir::new(), &format!("save \"\"\ndir {}\n", first.dir().path().display()));
    assert_eq!(keys(&second), "early");
}

#[test]
fn damaged_end_of_the_aof_is_not_served() {
    for unrecorded in ["", "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n"] {
        let dir = stop(run(backup("SET first 1"), YES, "SET account balance=00012345,00"));
        dir.write(INCR, &(dir.read(INCR).replace("00012345", "########") + unrecorded));
        let Err((dir, exit)) = Server::try_start(dir, YES, &[]) else { panic!("the damaged value is served") };
        assert!(exit.output.contains("checksum mismatch"), "{}", exit.output);
        let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
        assert!(!Command::new(program("redis-check-aof")).arg(manifest).output().unwrap().status.success());
    }
}

#[test]
fn kept_copy_gives_way_to_a_save_and_to_an_append() {
    for commands in [&["SAVE"][..], &["SET", "large", &"x".repeat(300_000)]] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
        let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes", "--appendfsync", "always"]);
        let mut client = Client::connect(server.port);
        disk.run("head -c 500000 /dev/zero > dump.rdb");
        assert_eq!(client.call(&["SAVE"]), status("OK"));
        assert_eq!(client.info("kept_copies_size"), "500000");
        disk.run("cat /dev/zero > full 2> /dev/null; true");
        assert_eq!(client.call(commands), status("OK"));
        disk.run("test ! -e dump.rdb.kept-1");
    }
}

/// The AOF lacks the writes that did not fit, but another disk has room for the snapshot.
#[test]
fn snapshot_that_is_saved_while_the_aof_fails_is_loaded() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    fs::create_dir(dir.join("home")).unwrap();
    std::os::unix::fs::symlink(dir.join("small"), dir.join("home/appendonlydir")).unwrap();
    let home = dir.join("home").display().to_string();
    let start = || disk.start_with(&dir.join("log"), &["--appendonly", "yes", "--dir", &home]);
    let server = start();
    let mut client = Client::connect(server.port);
    client.call(&["SET", "large", &"x".repeat(2_000_000)]);
    wait_until("the append to fail", || client.info("aof_last_write_status") == "err");
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    // A kill could meet a retry of the append, and leave a changed AOF.
    client.send(&["SHUTDOWN", "NOSAVE"]);
    client.read_until_closed();
    drop(server);
    let server = start();
    assert_eq!(Client::connect(server.port).call(&["STRLEN", "large"]), Reply::Int(2_000_000));
}

/// Leaves the mark `fsynced` when the origin file is fsynced.
const MARKED_ORIGIN: &str = r#"#include <sys/stat.h>
int fdatasync(int fd) {
    struct stat file, origin;
    if (fstat(fd, &file) == 0 && stat("dump.rdb.origin", &origin) == 0 && file.st_ino == origin.st_ino)
        mkdir("fsynced", 0700);
    return 0;
}
"#;

/// Otherwise the server would take its own snapshot for a foreign one after a power failure, and keep a copy.
#[test]
fn save_beside_an_aof_fsyncs_the_origin_file() {
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, MARKED_ORIGIN) else { return };
    let mut node = Node::new(program).with("--cluster-enabled no");
    node.start();
    ["SET a 1", "SAVE"].into_iter().for_each(|command| node.ok(command));
    assert!(node.dir().join("fsynced").exists());
}
