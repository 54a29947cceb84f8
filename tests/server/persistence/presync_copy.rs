//! `presync-copy-seconds`: the files that a full sync replaces. `cluster::admin::recovery` has the cluster test.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::aof_history::{START, TestClock, Viewer, rewrite, send};
use super::disk_errors::SmallDisk;
use crate::harness::{
    Client, Reply, Server, TempDir, binary, build_preload_library, bulk, free_port, program, wait_until,
};
use crate::sentinel::basics::redstart_sentinel;

const AOF: &str = "save \"\"\nappendonly yes\n";
const SNAPSHOTS: &str = "save 3600 1\n";
const KEYS: i64 = 200;

const NO_HARD_LINKS: &str = r#"
#include <errno.h>
int link(const char *from, const char *to) { errno = EPERM; return -1; }
int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) { errno = EPERM; return -1; }
"#;

/// Starts a master without data and without persistence.
fn master_on(dir: TempDir, port: u16) -> Server {
    let mut command = Command::new(binary());
    command.args(["--save", "", "--repl-diskless-sync-delay", "0", "--rdbcompression", "no"]);
    command.args(["--repl-backlog-size", "16384"]);
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
}

pub fn new_master() -> Server {
    master_on(TempDir::new(), free_port())
}

fn set_keys(count: i64) -> String {
    (0..count).fold("MSET".to_owned(), |command, n| command + &format!(" key:{n} value:{n}"))
}

/// Writes `count` keys, and saves a snapshot.
fn fill(client: Client, count: i64) {
    send(client, &format!("{};SAVE", set_keys(count)));
}

fn wait_for_rewrite(client: &mut Client) {
    wait_until("the new AOF", || {
        client.info("aof_rewrite_scheduled") == "0" && client.info("aof_rewrite_in_progress") == "0"
    });
}

fn wait_for_sync(replica: &mut Client, master: &Server) {
    wait_until("the sync", || {
        let mut master = master.client();
        replica.info("master_link_status") == "up"
            && ["master_replid", "master_repl_offset"].iter().all(|name| replica.info(name) == master.info(name))
    });
}

/// Replaces the data of the server on `port` with that of `master`, and promotes the server again.
pub fn replace_data(port: u16, master: &Server) {
    send(Client::connect(port), &format!("REPLICAOF 127.0.0.1 {}", master.port));
    wait_for_sync(&mut Client::connect(port), master);
    send(Client::connect(port), "REPLICAOF NO ONE");
}

/// Runs the commands of the last pre-sync copy in `log`, as a user would paste them into a shell.
#[track_caller]
pub fn run_logged_commands(log: &str) {
    let (_, after) = log.rsplit_once("these commands add them to the master").unwrap_or_else(|| panic!("{log}"));
    let commands: Vec<&str> = after.lines().filter_map(|line| Some(line.split_once(" #     ")?.1)).collect();
    let dir = TempDir::new();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", &commands.join("\n")]).env("PATH", binary().parent().unwrap()).current_dir(dir.path());
    let output = shell.output().unwrap();
    assert!(!commands.is_empty() && output.status.success(), "{commands:?}: {output:?}");
}

/// Returns the copies in the server's directory.
fn copies(server: &Server) -> Vec<PathBuf> {
    let paths = fs::read_dir(server.dir().path()).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.file_name().unwrap().to_string_lossy().contains(".presync-")).collect()
}

#[track_caller]
fn assert_has_all_keys(master: &Server) {
    assert_eq!(master.client().call(&["DBSIZE"]), Reply::Int(KEYS));
    assert_eq!(master.client().call(&["GET", "key:7"]), bulk("value:7"));
}

/// Lets `replica` copy a master that then comes back empty. Returns the empty master.
fn lose_all_keys(replica: &Server, mut master: Server) -> Server {
    let port = master.port;
    send(replica.client(), &format!("REPLICAOF 127.0.0.1 {port}"));
    wait_for_sync(&mut replica.client(), &master);
    // Without hard links, a child process writes the base file after a sync.
    wait_for_rewrite(&mut replica.client());
    send(master.client(), &set_keys(KEYS));
    wait_for_sync(&mut replica.client(), &master);
    if !replica.client().config("save").is_empty() {
        send(replica.client(), "SAVE");
    }
    assert!(copies(replica).is_empty(), "an empty node keeps nothing");
    // After a crash, the replica's data would prevail.
    assert_eq!(master.stop(), Some(0));
    let master = master_on(master.into_dir(), port);
    wait_for_sync(&mut replica.client(), &master);
    assert_eq!(replica.client().call(&["DBSIZE"]), Reply::Int(0));
    master
}

#[test]
#[ignore = "slow"]
fn presync_copy_restores_the_keys_of_a_master_that_came_back_empty() {
    let library_dir = TempDir::new();
    let library = build_preload_library(&library_dir, NO_HARD_LINKS);
    for preload in [Some(""), library.as_deref()].into_iter().flatten() {
        for (files, load) in [(AOF, "disabled"), (AOF, "swapdb"), (SNAPSHOTS, "disabled"), (SNAPSHOTS, "swapdb")] {
            let config = format!("{files}repl-diskless-load {load}\n");
            let replica = Server::try_start(TempDir::new(), &config, &[("LD_PRELOAD", preload)]).ok().unwrap();
            let master = lose_all_keys(&replica, new_master());
            wait_until("the copy", || replica.client().info("presync_copy_size") != "0");
            assert_eq!(copies(&replica), [PathBuf::from(replica.client().info("presync_copy_path"))]);
            send(replica.client(), "SAVE");
            run_logged_commands(&replica.log());
            assert_has_all_keys(&master);
        }
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_restores_the_keys_under_sentinel_and_the_doctors_show_it() {
    for files in [AOF, SNAPSHOTS] {
        let (master, metrics_port) = (new_master(), free_port());
        let replica = Server::with_config(&format!("{files}metrics-port {metrics_port}\n"));
        let sentinel = redstart_sentinel(&format!(
            "sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 600000\n",
            master.port
        ));
        send(sentinel.client(), "SENTINEL DEBUG info-period 100");
        let master = lose_all_keys(&replica, master);
        let path = replica.client().info("presync_copy_path");
        wait_until("SENTINEL DOCTOR", || {
            sentinel.client().call(&["SENTINEL", "DOCTOR", "main"]).text().contains(&path)
        });
        let doctor =
            Command::new(program("redis-stat")).arg("doctor").arg(format!("127.0.0.1:{}", replica.port)).output();
        let report: String = String::from_utf8(doctor.unwrap().stdout).unwrap().split_whitespace().collect();
        assert!(report.contains(&path), "{report}");
        let mut scraper = Client::connect(metrics_port);
        scraper.send_raw(b"GET /metrics HTTP/1.0\r\n\r\n");
        let metrics = String::from_utf8(scraper.read_until_closed()).unwrap();
        let size = replica.client().info("presync_copy_size");
        assert!(metrics.contains(&format!("\nredis_presync_copy_size_bytes {size}\n")), "{metrics}");
        run_logged_commands(&replica.log());
        assert_has_all_keys(&master);
        wait_until("no note", || !sentinel.client().call(&["SENTINEL", "DOCTOR", "main"]).text().contains(&path));
    }
}

fn doctor_names_the_copy(server: &Server) -> bool {
    wait_until("the copy", || server.client().info("presync_copy_size") != "0");
    let doctor = Command::new(program("redis-stat")).arg("doctor").arg(format!("127.0.0.1:{}", server.port)).output();
    let report: String = String::from_utf8(doctor.unwrap().stdout).unwrap().split_whitespace().collect();
    report.contains(".presync-")
}

#[test]
fn presync_copy_is_not_reported_if_the_master_has_the_keys() {
    for load in ["disabled", "swapdb"] {
        let (server, master) = (Server::with_config(&format!("{AOF}repl-diskless-load {load}\n")), new_master());
        fill(server.client(), 1000);
        fill(master.client(), 990);
        replace_data(server.port, &master);
        assert!(!doctor_names_the_copy(&server));
        send(server.client(), "SWAPDB 0 1");
        assert!(!doctor_names_the_copy(&server), "the sync has not caused this change");
        wait_for_rewrite(&mut server.client());
        assert!(!doctor_names_the_copy(&Server::in_dir(server.into_dir(), AOF)));
    }
}

#[test]
fn presync_copy_is_reported_until_the_missing_keys_are_back() {
    let (server, other) = (Server::with_config(AOF), new_master());
    fill(server.client(), KEYS);
    send(other.client(), &set_keys(2 * KEYS).replace("key:", "other:"));
    replace_data(server.port, &other);
    assert!(doctor_names_the_copy(&server));
    run_logged_commands(&server.log());
    assert!(!doctor_names_the_copy(&server));

    replace_data(server.port, &new_master());
    wait_for_rewrite(&mut server.client());
    assert!(doctor_names_the_copy(&Server::in_dir(server.into_dir(), AOF)));
}

#[test]
fn presync_copy_undoes_a_mistaken_replicaof() {
    for files in [AOF, SNAPSHOTS] {
        let (server, other) = (Server::with_config(files), new_master());
        fill(server.client(), KEYS);
        send(other.client(), "SET foreign 1");
        replace_data(server.port, &other);
        wait_until("the copy", || server.client().info("presync_copy_size") != "0");
        send(server.client(), "FLUSHALL");
        run_logged_commands(&server.log());
        assert_has_all_keys(&server);
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_is_kept_for_writes_to_a_replica_but_not_for_lag() {
    let (master, replica) = (new_master(), Server::with_config(&format!("{AOF}replica-read-only no\n")));
    fill(master.client(), KEYS);
    send(replica.client(), &format!("REPLICAOF 127.0.0.1 {}", master.port));
    wait_for_sync(&mut replica.client(), &master);
    let write = format!("SET large {};", "x".repeat(10_000));
    let overflow_backlog = format!("MULTI;CLIENT KILL TYPE replica;{}EXEC", write.repeat(50));
    for (command, syncs, kept) in [("PING", "2", 0), ("SET own 1", "3", 1)] {
        send(replica.client(), command);
        send(master.client(), &overflow_backlog);
        wait_for_sync(&mut replica.client(), &master);
        assert_eq!(master.client().info("sync_full"), syncs);
        assert_eq!(copies(&replica).len(), kept, "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_is_not_kept_if_it_is_disabled_or_no_file_has_keys() {
    let master = new_master();
    for config in ["save \"\"\n", "appendonly yes\npresync-copy-seconds 0\n"] {
        let server = Server::with_config(config);
        fill(server.client(), KEYS);
        replace_data(server.port, &master);
        assert!(copies(&server).is_empty(), "{config}");
    }
    let server = Server::with_config(SNAPSHOTS);
    send(server.client(), "SAVE");
    replace_data(server.port, &master);
    assert!(copies(&server).is_empty());
    assert_eq!(server.client().info("presync_copy_size"), "0");
}

#[test]
#[ignore = "slow"]
fn presync_copy_without_an_aof_has_the_keys_that_were_never_saved() {
    for load in ["disabled", "swapdb"] {
        let master = new_master();
        let server = Server::with_config(&format!("{SNAPSHOTS}repl-diskless-load {load}\n"));
        send(server.client(), &format!("SAVE;{}", set_keys(KEYS)));
        replace_data(server.port, &master);
        assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(0), "{load}");
        assert!(server.log().contains("Background saving terminated with success"), "{load}");
        run_logged_commands(&server.log());
        assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(KEYS), "{load}");
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_survives_a_restart_and_is_not_displaced_by_a_much_smaller_one() {
    let master = new_master();
    for files in [AOF, SNAPSHOTS] {
        let server = Server::with_config(files);
        fill(server.client(), KEYS);
        replace_data(server.port, &master);
        let first = copies(&server);
        let server = Server::in_dir(server.into_dir(), files);
        assert_eq!([PathBuf::from(server.client().info("presync_copy_path"))], first[..]);
        replace_data(server.port, &master);
        fill(server.client(), KEYS / 10);
        replace_data(server.port, &master);
        assert_eq!(copies(&server), first);
        fill(server.client(), KEYS - 10);
        replace_data(server.port, &master);
        wait_until("the durable copy replaces the first", || copies(&server).len() == 1);
        assert_ne!(copies(&server), first);
        send(server.client(), "CONFIG SET presync-copy-seconds 0");
        assert!(copies(&server).is_empty());
    }
}

#[test]
fn presync_copy_is_removed_after_a_day() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), SNAPSHOTS);
    fill(server.client(), KEYS);
    replace_data(server.port, &new_master());
    clock.set(START + 86_400, [server.client()]);
    assert_eq!(server.client().info("presync_copy_time"), START.to_string());
    clock.set(START + 86_401, [server.client()]);
    wait_until("the removal", || copies(&server).is_empty());
    assert_eq!(server.client().info("presync_copy_time"), "0");
}

#[test]
#[ignore = "slow"]
fn presync_copy_makes_no_write_save_rewrite_or_sync_fail_on_a_small_disk() {
    let (empty, large) = (new_master(), new_master());
    send(large.client(), "SETRANGE key 700000 x");
    let write = format!("SET key {}", "x".repeat(700_000));
    let sync = format!("REPLICAOF 127.0.0.1 {}", large.port);
    for (appendonly, commands) in [
        ("yes", write.as_str()),
        ("yes", "SETRANGE key 700000 x;BGREWRITEAOF"),
        ("no", "SETRANGE key 700000 x;SAVE"),
        ("no", "SETRANGE key 700000 x;BGSAVE"),
        ("no", sync.as_str()),
        ("no", "another program"),
    ] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
        let options = ["--appendonly", appendonly, "--appendfsync", "always", "--rdbcompression", "no"];
        let server = disk.start_with(&dir.join("log"), &options);
        let mut client = Client::connect(server.port);
        send(Client::connect(server.port), &format!("SET old {}", "x".repeat(450_000)));
        if appendonly == "no" {
            client.call(&["CONFIG", "SET", "save", "3600 1"]);
            client.call(&["SAVE"]);
        }
        replace_data(server.port, &empty);
        assert_ne!(client.info("presync_copy_size"), "0", "{}", dir.read("log"));
        match commands {
            "another program" => disk.run("head -c 560000 /dev/zero > other"),
            _ => send(Client::connect(server.port), commands),
        }
        wait_until("the removal and the end of the work", || {
            ["presync_copy_size", "aof_rewrite_in_progress", "rdb_bgsave_in_progress"]
                .iter()
                .all(|name| client.info(name) == "0")
        });
        if commands == sync {
            wait_for_sync(&mut client, &large);
        }
        let log = dir.read("log");
        assert!(!log.contains("No space left"), "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_stays_if_its_removal_would_free_no_space() {
    let empty = new_master();
    for history_seconds in ["0", "1000"] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
        let (small, large) = (dir.join("disk").display().to_string(), dir.path().display().to_string());
        // Without history, the copy is on another disk. With history, it shares its files.
        let data_dir = if history_seconds == "0" { &large } else { &small };
        let options = format!(
            "--appendonly yes --rdbcompression no --enable-protected-configs yes --dir {data_dir} \
             --aof-history-seconds {history_seconds}"
        );
        let server = disk.start_with(&dir.join("log"), &options.split(' ').collect::<Vec<_>>());
        let mut client = Client::connect(server.port);
        send(Client::connect(server.port), "SET key old");
        replace_data(server.port, &empty);
        send(Client::connect(server.port), &format!("CONFIG SET dir {small};SETRANGE key 2000000 x"));
        assert_matches!(client.call(&["SAVE"]), Reply::Error(_));
        assert!(!dir.read("log").contains("the pre-sync copy"), "{}", dir.read("log"));
    }
}

#[test]
#[ignore = "slow"]
fn presync_copy_needs_no_room_for_a_rewrite_of_the_replaced_data() {
    let dir = TempDir::new();
    // On a mount of its own, the AOF gets its new base file from a child process.
    let Some(disk) = SmallDisk::new(dir.join("appendonlydir")) else { return };
    let options = ["--appendonly", "yes", "--rdb-key-save-delay", "500000", "--dir", dir.path().to_str().unwrap()];
    let (server, master) = (disk.start_with(&dir.join("log"), &options), new_master());
    let mut client = Client::connect(server.port);
    send(Client::connect(server.port), &format!("SET old {}", "x".repeat(450_000)));
    send(master.client(), "SET new 1");
    replace_data(server.port, &master);
    wait_for_rewrite(&mut client);
    assert_ne!(client.info("presync_copy_size"), "0", "{}", dir.read("log"));
}

#[test]
#[ignore = "slow"]
fn aof_directory_that_is_its_own_mount_has_rewrites_a_history_and_a_presync_copy() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("appendonlydir")) else { return };
    let options = ["--appendonly", "yes", "--aof-history-seconds", "1000", "--dir", dir.path().to_str().unwrap()];
    let server = disk.start_with(&dir.join("log"), &options);
    let mut client = Client::connect(server.port);
    send(Client::connect(server.port), "SET key flushed;FLUSHALL;SET key replaced");
    rewrite(Client::connect(server.port));
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    replace_data(server.port, &new_master());
    wait_for_rewrite(&mut client);
    let copy = client.info("presync_copy_path");
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    disk.run("mkdir ../backup && cp * ../backup && cp -a . ../whole");
    let viewer = Viewer::new();
    assert_eq!(viewer.get(&dir.join("whole"), "last-flush"), bulk("flushed"));
    assert_eq!(viewer.get(&dir.join("whole").join(Path::new(&copy).file_name().unwrap()), "end"), bulk("replaced"));
}
