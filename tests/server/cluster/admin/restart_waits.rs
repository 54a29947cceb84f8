//! How long a restarted master waits for a replica that may have newer data.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, form, form_with, is_error};
use crate::fixtures::nodes::Cluster;
use crate::harness::{bulk, status};
use nix::sys::signal::Signal;
use std::time::Duration;

/// Forms a shard whose master has saved `{b}` as "old", and has then replicated the value "v".
fn shard_with_old_snapshot(timeout: Duration) -> Cluster {
    let cluster = form(1, 1, timeout);
    cluster.wait("the first write", || cluster[0].run("SET {b} old") == status("OK"));
    ["SAVE", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster
}

#[track_caller]
fn wait_for_value(cluster: &Cluster, limit: Duration, value: &str) {
    cluster.wait_at_most(limit, "the master serves", || cluster[0].run("GET {b}") == bulk(value));
}

#[test]
#[ignore = "slow"]
fn crashed_master_waits_for_a_stalled_replica_even_if_it_is_restarted_meanwhile() {
    let mut cluster = shard_with_old_snapshot(LONG_TIMEOUT);
    cluster[1].signal(Signal::SIGSTOP);
    cluster[0].kill();
    cluster[0].add_options("--save 3600 1");
    cluster[0].start();
    cluster[0].restart();
    cluster.assert_holds_for(Duration::from_secs(3), "the master waits", || {
        is_error(&cluster[0].run("GET {b}"), "CLUSTERDOWN")
    });
    cluster[1].signal(Signal::SIGCONT);
    cluster.wait("the replica takes over", || cluster[0].is_replica_of(&cluster[1]));
    cluster.assert_key_kept("{b}");
}

/// A resharding tool would otherwise move only the snapshot's keys, and then assign the slot to its target.
#[test]
fn waiting_master_does_not_list_the_keys_of_its_slots() {
    let mut cluster = form(2, 1, LONG_TIMEOUT);
    cluster.wait("the first write", || cluster[0].run("SET {b} v") == status("OK"));
    cluster[0].ok(&format!("CLUSTER SETSLOT 16000 IMPORTING {}", cluster[1].id()));
    cluster[0].ok("CLUSTER SAVECONFIG");
    cluster.wait_replicated(0, 2);
    cluster[2].signal(Signal::SIGSTOP);
    cluster[0].kill();
    cluster[0].start();
    let is_refused = |slot| is_error(&cluster[0].run(&format!("CLUSTER GETKEYSINSLOT {slot} 10")), "CLUSTERDOWN");
    assert_eq!([3300, 16000, 16001].map(is_refused), [true, true, false]);
    cluster[2].signal(Signal::SIGCONT);
    cluster.wait("the replica takes over", || cluster[2].is_master());
    assert_eq!(cluster[2].run("CLUSTER GETKEYSINSLOT 3300 10").list(), [bulk("{b}")]);
}

#[test]
fn master_with_an_old_snapshot_serves_if_its_replica_does_not_answer() {
    let mut cluster = shard_with_old_snapshot(SHORT_TIMEOUT);
    cluster[1].signal(Signal::SIGSTOP);
    cluster[0].kill();
    cluster[0].start();
    wait_for_value(&cluster, PROMPTLY, "old");
}

#[test]
#[ignore = "slow"]
fn master_with_an_old_snapshot_serves_if_its_replica_cannot_win_the_election() {
    let mut cluster = shard_with_old_snapshot(SHORT_TIMEOUT);
    // Type 6 is FAILOVER_AUTH_ACK, a vote.
    cluster[1].ok("DEBUG DROP-CLUSTER-PACKET-FILTER 6");
    cluster[0].kill();
    cluster[0].start();
    wait_for_value(&cluster, Duration::from_secs(60), "old");
}

#[test]
fn crashed_master_does_not_wait_for_a_replica_that_refuses_connections() {
    let mut cluster = shard_with_old_snapshot(LONG_TIMEOUT);
    (0..2).for_each(|node| cluster[node].kill());
    cluster[0].start();
    wait_for_value(&cluster, PROMPTLY, "old");
}

#[test]
fn master_does_not_wait_for_a_stalled_replica_after_a_clean_stop() {
    for options in ["--appendonly yes", "--save 3600 1"] {
        let mut cluster = form_with(1, 1, LONG_TIMEOUT, options);
        cluster[0].ok("SET {b} v");
        cluster.wait_replicated(0, 1);
        cluster[1].signal(Signal::SIGSTOP);
        cluster[0].client().send(&["SHUTDOWN", "NOW"]);
        cluster[0].wait_for_exit();
        cluster[0].start();
        wait_for_value(&cluster, PROMPTLY, "v");
    }
}

#[test]
fn master_does_not_wait_for_a_stalled_replica_with_a_snapshot_that_was_put_in_place() {
    let mut cluster = shard_with_old_snapshot(LONG_TIMEOUT);
    cluster[1].ok("SAVE");
    cluster[1].signal(Signal::SIGSTOP);
    cluster[0].kill();
    std::fs::copy(cluster[1].dir().join("dump.rdb"), cluster[0].dir().join("dump.rdb")).unwrap();
    cluster[0].start();
    wait_for_value(&cluster, PROMPTLY, "v");
}
