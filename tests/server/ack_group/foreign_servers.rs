//! Members and sentinels that meet a server from outside their group, and the commands that resolve that.

use std::fs;

use super::standalone::{call, group, kill, replica_of, report, sentinel_for, start, stop, wait_for, wait_for_text};
use crate::harness::{Server, TempDir, bulk, status, wait_until};
use crate::sentinel::basics::master_port;

/// Returns a group in which every server has the key `a`.
fn group_with_data(replicas: usize, options: &str) -> (Server, Vec<Server>) {
    let (master, replicas) = group(replicas, options);
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    wait_until("the write", || replicas.iter().all(|replica| call(replica, "GET a") == bulk("1")));
    (master, replicas)
}

/// Checks that a replica keeps its data and names a command, and that it syncs after that command.
#[track_caller]
fn assert_syncs_only_on_command(replica: &Server, master: &Server) {
    let command = format!("REPLICAOF 127.0.0.1 {}", master.port);
    wait_for_text(replica, &format!("run {command} on this replica"));
    assert_eq!(call(replica, "GET a"), bulk("1"));
    assert!(replica.log().contains(&format!("run {command}")));
    call(replica, &command);
    wait_for(replica, "master_link_status", "up");
}

#[test]
fn member_keeps_its_data_if_its_master_is_recreated() {
    for (options, command) in [("--min-replicas-to-ack 0", "PING"), ("", "REPLICAOF NO ONE")] {
        let (master, replicas) = group_with_data(1, "");
        let master = start(TempDir::new(), kill(master).1, options);
        call(&master, command);
        assert_syncs_only_on_command(&replicas[0], &master);
    }
}

#[test]
fn transaction_of_a_sentinel_moves_no_data_to_another_group() {
    let (_master, replicas) = group_with_data(1, "");
    let (other, _other_replicas) = group(1, "");
    let mut sentinel = replicas[0].client();
    sentinel.call(&["MULTI"]);
    sentinel.call(&["SLAVEOF", "127.0.0.1", &other.port.to_string()]);
    sentinel.call(&["EXEC"]);
    assert_syncs_only_on_command(&replicas[0], &other);
}

#[test]
fn member_follows_its_own_master_without_the_directive() {
    for restarts in [false, true] {
        let (mut master, replicas) = group_with_data(1, "--appendonly yes");
        if restarts {
            let (dir, port) = stop(master);
            master = start(dir, port, "--appendonly yes --min-replicas-to-ack 0");
        }
        assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
        assert_eq!(call(&master, "SET a 2"), status("OK"));
        wait_until("the write", || call(&replicas[0], "GET a") == bulk("2"));
    }
}

#[test]
#[ignore = "slow"]
fn sentinel_replaces_a_master_that_is_recreated_without_the_directive() {
    let (master, _replicas) = group_with_data(2, "");
    let sentinel = sentinel_for(&master);
    let empty = start(TempDir::new(), kill(master).1, "--min-replicas-to-ack 0");
    wait_until("a failover", || master_port(&sentinel) != empty.port);
    wait_until("the sync", || call(&empty, "GET a") == bulk("1"));
}

#[test]
#[ignore = "slow"]
fn sentinel_accepts_a_new_group_only_from_a_snapshot_of_its_own_or_after_a_reset() {
    for is_own in [true, false] {
        let (master, replicas) = group_with_data(2, "");
        let sentinel = sentinel_for(&master);
        let (other, _other_replicas) = group_with_data(1, "");
        let (source, dir) = (if is_own { &master } else { &other }, TempDir::new());
        assert_eq!(call(source, "SAVE"), status("OK"));
        fs::copy(source.dir().join("dump.rdb"), dir.join("dump.rdb")).unwrap();
        drop(replicas);
        let master = start(dir, kill(master).1, "");
        let _replica = replica_of(&master, "");
        wait_for(&master, "ack_guarantee", "1");
        assert_eq!(call(&sentinel, "SENTINEL SET main down-after-milliseconds 1000"), status("OK"));
        let id = report(&master)[7].replace('@', "");
        let has_id = || sentinel.dir().read("sentinel.conf").contains(&id);
        if !is_own {
            wait_until("the old members are down", || {
                sentinel.dir().read("sentinel.log").matches("+sdown slave").count() >= 2
            });
            wait_until("the advice", || {
                call(&sentinel, "SENTINEL DOCTOR main").text().contains("run 'SENTINEL RESET main' on")
            });
            assert!(!has_id());
            call(&sentinel, "SENTINEL RESET main");
        }
        wait_until("the new id", has_id);
    }
}
