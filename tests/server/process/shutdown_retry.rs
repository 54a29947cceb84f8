//! A SIGTERM or SIGINT whose final save fails. A directory called `dump.rdb` makes the save fail.

use std::fs;

use nix::sys::signal::Signal;

use crate::fixtures::nodes::Cluster;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, error, status, wait_until};
use crate::persistence::disk_errors::SmallDisk;

const CONFIG: &str = "save 3600 1000000\nenable-protected-configs yes\nrepl-diskless-sync-delay 0\n";
const PENDING: &str = "stays pending";

fn fail_stop(server: &Server, signal: Signal) {
    let _ = fs::remove_file(server.dir.join("dump.rdb"));
    fs::create_dir(server.dir.join("dump.rdb")).unwrap();
    server.signal(signal);
    wait_until("the shutdown to fail", || server.log().contains(PENDING));
}

fn start_with_failed_stop(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("{CONFIG}{config}"));
    let mut client = server.client();
    client.call(&["SET", "before", "1"]);
    fail_stop(&server, Signal::SIGTERM);
    (server, client)
}

fn start_paused_write(port: u16) -> Client {
    let mut writer = Client::connect(port);
    writer.send(&["SET", "paused", "1"]);
    wait_until("the write to be paused", || Client::connect(port).info("blocked_clients") == "1");
    writer
}

#[test]
fn failed_stop_pauses_writes_and_exits_when_the_disk_has_room() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let mut server = disk.start_with(&dir.join("log"), &["--save", "3600", "1000000"]);
    let mut client = Client::connect(server.port);
    client.call(&["SET", "before", "1"]);
    disk.fill();
    server.signal(Signal::SIGTERM);
    wait_until("the shutdown to fail", || dir.read("log").contains("stays pending, and writes are paused"));
    let mut writer = start_paused_write(server.port);
    assert_eq!([client.call(&["PING"]), client.call(&["GET", "before"])], [status("PONG"), bulk("1")]);
    assert_eq!(client.info("paused_reason"), "shutdown_in_progress");
    disk.run("rm filler");
    assert_eq!(writer.read_until_closed(), b"");
    assert!(server.child.wait().unwrap().success());
    let server = disk.start_with(&dir.join("log"), &[]);
    assert_eq!(Client::connect(server.port).call(&["KEYS", "*"]).list(), [bulk("before")]);
}

#[test]
fn failed_stop_is_repeated_without_any_sign_of_a_repair() {
    let (mut server, mut client) = start_with_failed_stop("");
    assert_eq!(client.call(&["SHUTDOWN"]), error("ERR Errors trying to SHUTDOWN. Check logs."));
    let _writer = start_paused_write(server.port);
    fs::remove_dir(server.dir.join("dump.rdb")).unwrap();
    assert_eq!(server.wait(), Some(0));
    assert!(server.dir.join("dump.rdb").is_file());
}

#[test]
fn failed_stop_is_cancelled_by_shutdown_abort() {
    let (server, mut client) = start_with_failed_stop("");
    let mut writer = start_paused_write(server.port);
    assert_eq!(client.call(&["SHUTDOWN", "ABORT"]), status("OK"));
    assert_eq!(writer.reply(), status("OK"));
    assert_eq!(client.call(&["SHUTDOWN", "ABORT"]), error("ERR No shutdown in progress."));
}

#[test]
fn failed_stop_ends_after_a_command_of_the_operator() {
    let other = TempDir::new();
    let commands: [&[&str]; 4] = [
        &["SHUTDOWN", "NOSAVE"],
        &["SHUTDOWN", "FORCE"],
        &["CONFIG", "SET", "save", ""],
        &["CONFIG", "SET", "dir", other.path().to_str().unwrap()],
    ];
    for command in commands {
        let (mut server, mut client) = start_with_failed_stop("");
        client.send(command);
        assert_eq!(server.wait(), Some(0), "{command:?}");
    }
    assert!(other.join("dump.rdb").is_file());
}

#[test]
fn failed_stop_is_repeated_by_a_second_sigint_which_discards_nothing() {
    let mut server = Server::with_config(CONFIG);
    fail_stop(&server, Signal::SIGINT);
    fs::remove_dir(server.dir.join("dump.rdb")).unwrap();
    server.signal(Signal::SIGINT);
    assert_eq!(server.wait(), Some(0));
    assert!(server.dir.join("dump.rdb").is_file());
}

#[test]
fn failed_stop_does_not_pause_the_writes_that_an_aof_stores() {
    let (server, mut client) = start_with_failed_stop("appendonly yes\n");
    assert_eq!(client.call(&["SET", "after", "1"]), status("OK"));
    let dir = server.into_dir();
    fs::remove_dir(dir.join("dump.rdb")).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    assert_eq!(server.client().call(&["EXISTS", "before", "after"]), Reply::Int(2));
}

#[test]
fn failed_stop_lets_a_replica_follow_its_master_until_it_is_promoted() {
    let master = Server::with_config(CONFIG);
    let replica = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", master.port));
    let mut client = replica.client();
    wait_until("the sync", || client.info("master_link_status") == "up");
    fail_stop(&replica, Signal::SIGTERM);
    master.client().call(&["SET", "key", "1"]);
    wait_until("the write to arrive", || client.call(&["GET", "key"]) == bulk("1"));
    client.call(&["REPLICAOF", "NO", "ONE"]);
    start_paused_write(replica.port);
}

#[test]
fn failed_stop_pauses_a_cluster_master_only_without_a_replica() {
    let mut cluster = Cluster::form(vec![binary(); 2], 1);
    cluster[0].call_ok(&["CONFIG", "SET", "appendonly", "no", "save", "3600 1000000"]);
    wait_until("the sync", || cluster[0].client().info("slave0").contains("state=online"));
    let snapshot = cluster[0].dir().join("dump.rdb");
    let _ = fs::remove_file(&snapshot);
    fs::create_dir(snapshot).unwrap();
    cluster[0].signal(Signal::SIGTERM);
    wait_until("the shutdown to fail", || cluster[0].log().contains(PENDING));
    cluster[0].call_ok(&["SET", "key", "1"]);
    cluster[1].kill();
    wait_until("the pause", || cluster[0].client().info("paused_actions") == "write");
}

#[test]
fn failed_stop_lets_a_slow_full_sync_rescue_the_data() {
    let (master, mut client) = start_with_failed_stop("");
    // The transfer takes longer than the time between two attempts.
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "6000000"]);
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    wait_until("the sync", || replica.client().call(&["GET", "before"]) == bulk("1"));
    assert!(!master.log().contains("Killing it"));
}

#[test]
fn failed_stop_ends_with_nosave_while_a_retry_waits_for_replicas() {
    let mut master = Server::with_config(CONFIG);
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    let mut client = master.client();
    wait_until("the sync", || client.info("slave0").contains("state=online"));
    replica.signal(Signal::SIGSTOP);
    client.call(&["SET", "key", "1"]);
    client.call(&["CONFIG", "SET", "shutdown-timeout", "0"]);
    fail_stop(&master, Signal::SIGTERM);
    client.call(&["CONFIG", "SET", "shutdown-timeout", "600"]);
    master.signal(Signal::SIGTERM);
    wait_until("the retry to wait", || master.log().contains("Waiting for replicas"));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    client.wait_until_read();
    replica.signal(Signal::SIGCONT);
    assert_eq!(master.wait(), Some(0));
}

#[test]
fn failed_stop_waits_for_a_stalled_replica_only_once() {
    let master = Server::with_config(&format!("{CONFIG}appendonly yes\nshutdown-timeout 1\n"));
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    let mut client = master.client();
    wait_until("the sync", || client.info("slave0").contains("state=online"));
    replica.signal(Signal::SIGSTOP);
    client.call(&["SET", "key", "1"]);
    fail_stop(&master, Signal::SIGTERM);
    wait_until("the retry", || master.log().matches(PENDING).count() > 1);
    assert_eq!(master.log().matches("Waiting for replicas").count(), 1);
    assert_eq!([client.info("shutdown_save_failed"), client.info("paused_actions")], ["1", "none"]);
}
