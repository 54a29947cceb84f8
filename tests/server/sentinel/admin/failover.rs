//! Automatic and manual failovers choose the server with the data, and the new master accepts writes.

use nix::sys::signal::Signal;

use super::fixture::*;
use crate::harness::{Client, Reply, Server, TEST_TIMEOUT, TempDir, binary, bulk, free_port, status, wait_until};
use crate::sentinel::basics::{field, info_has_line, master_port};

/// Writes a key and waits until both replicas have it.
#[track_caller]
fn write_replicated(port: u16) {
    wait_until("a replicated write", || {
        let client = Client::try_connect(port, TEST_TIMEOUT);
        let reply = client.and_then(|mut client| client.try_call(&[&["SET", "kept", "1"], &["WAIT", "2", "1000"]]));
        reply == Some(Reply::Int(2)) && accepts_write(port)
    });
}

#[track_caller]
fn wait_for_master_with_data(sentinel: &Server) {
    wait_until("the master to accept writes", || accepts_write(master_port(sentinel)));
    let mut reply = None;
    wait_until("a reply", || {
        reply = Client::connect(master_port(sentinel)).try_call(&[&["GET", "kept"]]);
        reply.is_some()
    });
    assert_eq!(reply, Some(bulk("1")));
}

#[test]
#[ignore = "slow"]
fn replicas_that_restart_from_their_aof_replace_a_dead_master() {
    const AOF: &str = "--appendonly yes --appendfsync always";
    let mut group = Group::servers(2, AOF);
    let has_aof = |server: &Server| server.client().info("aof_rewrite_in_progress") == "0";
    wait_until("the AOF of each server", || group.servers.iter().all(has_aof));
    group = group.monitored(false, [3_000; 3]);
    write_replicated(group.first);
    let crash = |server: Server| (server.port, server.into_dir());
    let sentinels: Vec<_> = group.sentinels.drain(..).map(crash).collect();
    let servers: Vec<_> = group.servers.drain(..).map(crash).collect();
    let args = format!("{AOF} {}", replicaof(group.first));
    group.servers.extend(servers.into_iter().skip(1).map(|(port, directory)| data_server(directory, port, &args)));
    let restart = |(port, directory)| start_sentinel(&binary(), directory, "", port);
    group.sentinels.extend(sentinels.into_iter().skip(1).map(restart));
    wait_for_master_with_data(&group.sentinels[0]);
}

#[test]
#[ignore = "slow"]
fn promoted_master_that_restarts_empty_with_its_first_replicaof_is_replaced() {
    let mut group = Group::start(false, NEVER);
    manual_failover(&group.sentinels[0]);
    let promoted = wait_for_new_master(&group.sentinels[0], group.first);
    let has_switched = |sentinel: &Server| {
        field(&sentinel.client().call(&["SENTINEL", "MASTER", "main"]), "port") == promoted.to_string()
    };
    wait_until("the end of the failover", || group.sentinels.iter().all(has_switched));
    write_replicated(promoted);
    group.kill(promoted);
    group.servers.push(data_server(TempDir::new(), promoted, &replicaof(group.first)));
    wait_for_master_with_data(&group.sentinels[0]);
}

#[test]
#[ignore = "slow"]
fn manual_failover_without_a_majority_gives_a_writable_master() {
    for has_lease_yes in [false, true] {
        let mut group = Group::start(has_lease_yes, NEVER);
        group.kill(group.first);
        group.sentinels.truncate(1);
        manual_failover(&group.sentinels[0]);
        let new = wait_for_new_master(&group.sentinels[0], group.first);
        assert_eq!(info_has_line(new, "sentinel_lease:lost"), Some(false));
        wait_until("a write", || accepts_write(new));
    }
}

/// A Kubernetes pod with a preStop hook does this: it requests a failover and then gets SIGTERM.
#[test]
#[ignore = "slow"]
fn manual_failover_followed_by_sigterm_does_not_wait_for_the_old_master() {
    for has_lease_yes in [false, true] {
        let group = Group::start(has_lease_yes, NEVER);
        write_replicated(group.first);
        manual_failover(&group.sentinels[1]);
        [&group.servers[0], &group.sentinels[0]].into_iter().for_each(|process| process.signal(Signal::SIGTERM));
        wait_for_new_master(&group.sentinels[1], group.first);
        wait_for_master_with_data(&group.sentinels[1]);
    }
}

#[test]
#[ignore = "slow"]
fn aborted_manual_failover_leaves_the_master_writable() {
    let group = Group::servers(1, "").monitored(true, [NEVER; 3]);
    let (mut master, mut replica) = (group.servers[0].client(), group.servers[1].client());
    assert_eq!(replica.call(&["CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong"]), status("OK"));
    master.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    let view = || group.sentinels[0].client().call(&["SENTINEL", "REPLICAS", "main"]);
    wait_until("the link to be down", || field(&view().list()[0], "master-link-status") == "err");
    manual_failover(&group.sentinels[0]);
    wait_until("the abort", || {
        assert_eq!(master.call(&["SET", "k", "v"]), status("OK"));
        group.sentinels[0].dir.read("sentinel.log").contains("SENTINEL FAILOVER of 'main' is aborted")
    });
    assert_eq!((master.call(&["SET", "k", "v"]), master_port(&group.sentinels[0])), (status("OK"), group.first));
}

#[test]
#[ignore = "slow"]
fn new_master_gets_its_lease_although_a_sentinel_remembers_dead_peers() {
    let mut group = Group::start(true, 3_000);
    let stale = group.sentinels.remove(0);
    let (port, directory) = (stale.port, stale.into_dir());
    let dead = (1..=4).map(|id| format!("sentinel known-sentinel main 127.0.0.1 {} {id:040}\n", free_port()));
    directory.write("sentinel.conf", &(directory.read("sentinel.conf") + &dead.collect::<String>()));
    group.sentinels.push(start_sentinel(&binary(), directory, "", port));
    group.kill(group.first);
    let new = wait_for_new_master(&group.sentinels[0], group.first);
    wait_for_info(new, "sentinel_lease:held");
    wait_until("a write", || accepts_write(new));
}

/// The master has wrong replication credentials, and its replicas have correct ones. So the only step that fails is the
/// old master's handshake with the new master, after the old master has stepped down.
#[test]
fn manual_failover_completes_when_the_master_cannot_log_in_to_the_replica() {
    let group = Group::start(false, NEVER);
    let request = ["CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong"];
    assert_eq!(group.servers[0].client().call(&request), status("OK"));
    write_replicated(group.first);
    manual_failover(&group.sentinels[0]);
    wait_for_new_master(&group.sentinels[0], group.first);
    wait_for_master_with_data(&group.sentinels[0]);
}

/// The master steps down, is refused, and is a master again before the sentinel notices.
#[test]
#[ignore = "slow"]
fn manual_failover_completes_when_the_replica_refuses_the_handover() {
    let group = Group::start(false, NEVER);
    for replica in &group.servers[1..] {
        assert_eq!(replica.client().call(&["ACL", "SETUSER", "default", "-psync"]), status("OK"));
    }
    write_replicated(group.first);
    manual_failover(&group.sentinels[0]);
    wait_for_new_master(&group.sentinels[0], group.first);
    wait_for_master_with_data(&group.sentinels[0]);
}

#[test]
fn reset_keeps_a_monitored_server_that_copies_an_unknown_one() {
    let source = data_server(TempDir::new(), free_port(), "");
    let copy = data_server(TempDir::new(), free_port(), &replicaof(source.port));
    wait_for_info(copy.port, "master_link_status:up");
    let lines = format!("sentinel monitor main 127.0.0.1 {} 2\n", copy.port);
    let sentinel = start_sentinel(&binary(), TempDir::new(), &lines, free_port());
    wait_for_diagnosis(&sentinel, "is itself a replica of");
    assert_eq!(sentinel.client().call(&["SENTINEL", "RESET", "main"]), Reply::Int(1));
    assert_eq!(master_port(&sentinel), copy.port);
}
