//! A replica that lacks writes of a master that has shut down is promoted only on command.

use super::fixture::{SHORT_TIMEOUT, form_with, tool};
use crate::fixtures::nodes::Cluster;
use crate::harness::{Reply, bulk, status};

/// Forms three shards, and stops the first master with a value of `{b}` that its replica, node 3, lacks.
fn stop_beside_lagging_replica(options: &str, command: &[&str]) -> Cluster {
    let mut cluster = form_with_lagging_replica(3, options);
    cluster[0].client().send(command);
    cluster[0].wait_for_exit();
    cluster
}

/// Forms a cluster whose first master has a value of `{b}` that its replica, node `masters`, lacks.
fn form_with_lagging_replica(masters: usize, options: &str) -> Cluster {
    let cluster = form_with(masters, 1, SHORT_TIMEOUT, &format!("--cluster-replica-validity-factor 0 {options}"));
    cluster.wait("the first write", || cluster[0].run("SET {b} old") == status("OK"));
    cluster.wait_replicated(0, masters);
    cluster[masters].ok("CONFIG SET masteruser unknown-user masterauth wrong");
    assert_eq!(cluster[0].run("CLIENT KILL TYPE replica"), Reply::Int(1));
    cluster.wait("the second write", || cluster[0].run("SET {b} v") == status("OK"));
    cluster
}

#[track_caller]
fn wait_for_refusal(cluster: &Cluster) {
    cluster.wait("the replica declines its election", || cluster[3].log().contains("saved at its shutdown"));
}

#[test]
#[ignore = "slow"]
fn replica_behind_a_stopped_master_waits_for_it_and_the_doctor_says_why() {
    let mut cluster = stop_beside_lagging_replica("--appendonly yes", &["SHUTDOWN"]);
    wait_for_refusal(&cluster);
    let (_, report) = tool("redis-cli", &format!("--cluster doctor {}", cluster[1].address()));
    assert!(report.contains("saved at its shutdown") && report.contains("CLUSTER FAILOVER FORCE"), "{report}");
    cluster[0].start();
    cluster.wait("the master serves its last write", || cluster[0].run("GET {b}") == bulk("v"));
}

#[test]
#[ignore = "slow"]
fn replica_behind_a_stopped_master_takes_over_on_command() {
    let cluster = stop_beside_lagging_replica("", &["SHUTDOWN", "SAVE"]);
    wait_for_refusal(&cluster);
    cluster[3].ok("CLUSTER FAILOVER FORCE");
    cluster.wait("the replica serves", || cluster[3].run("GET {b}") == bulk("old"));
}

#[test]
#[ignore = "slow"]
fn replica_with_every_write_takes_over_although_it_has_missed_several_restarts() {
    let options = "--cluster-replica-validity-factor 0 --appendonly yes --cluster-replica-no-failover yes";
    let mut cluster = form_with(3, 1, SHORT_TIMEOUT, options);
    cluster.wait("the write", || cluster[0].run("SET {b} v") == status("OK"));
    cluster.wait_replicated(0, 3);
    cluster[3].ok("CONFIG SET masteruser unknown-user masterauth wrong");
    assert_eq!(cluster[0].run("CLIENT KILL TYPE replica"), Reply::Int(1));
    for _ in 0..3 {
        cluster[0].stop();
        cluster[0].start();
        cluster.wait("the master serves", || cluster[0].run("GET {b}") == bulk("v"));
    }
    cluster[0].stop();
    cluster[3].ok("CONFIG SET cluster-replica-no-failover no");
    cluster.wait("the replica serves", || cluster[3].run("GET {b}") == bulk("v"));
}

#[test]
#[ignore = "slow"]
fn replica_behind_a_stopped_master_without_persistence_takes_over() {
    for (options, command) in [("", &["SHUTDOWN"][..]), ("--save 3600 1", &["SHUTDOWN", "NOSAVE"])] {
        let cluster = stop_beside_lagging_replica(options, command);
        cluster.wait("the replica serves", || cluster[3].run("GET {b}") == bulk("old"));
    }
}

#[test]
#[ignore = "slow"]
fn replica_behind_a_master_whose_final_save_has_failed_takes_over() {
    let mut cluster = form_with_lagging_replica(3, "");
    let snapshot = cluster[0].dir().join("dump.rdb");
    let _ = std::fs::remove_file(&snapshot);
    std::fs::create_dir(snapshot).unwrap();
    cluster[0].client().send(&["SHUTDOWN", "SAVE", "FORCE"]);
    cluster[0].wait_for_exit();
    cluster.wait("the replica serves", || cluster[3].run("GET {b}") == bulk("old"));
}

#[test]
#[ignore = "slow"]
fn doctor_advises_takeover_once_if_no_quorum_can_promote_the_replica() {
    let mut cluster = form_with_lagging_replica(1, "");
    cluster[0].client().send(&["SHUTDOWN", "SAVE"]);
    cluster[0].wait_for_exit();
    cluster.wait("the doctor's advice", || {
        let (_, report) = tool("redis-cli", &format!("--cluster doctor {}", cluster[1].address()));
        report.matches("saved at its shutdown").count() == 1
            && report.contains("anyway, run CLUSTER FAILOVER TAKEOVER")
            && report.contains("no failover is possible")
    });
    cluster[1].ok("CLUSTER FAILOVER TAKEOVER");
    cluster.wait("the replica serves", || cluster[1].run("GET {b}") == bulk("old"));
}
