//! SHUTDOWN FAILOVER and SHUTDOWN SAFE. The node timeout is long, so only the handover can promote a replica in time.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, form, form_from, form_with, is_error, node};
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, bulk, error, poll_until, status};
use nix::sys::signal::Signal;
use std::thread;
use std::time::{Duration, Instant};

const REFUSED: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// Increments `b` at node 0 while `stop` shuts that node down. Asserts that one of `replicas` then serves the last
/// acknowledged value, and returns the reply that ended the increments.
#[track_caller]
fn stop_during_writes(cluster: &mut Cluster, replicas: &[usize], stop: impl FnOnce(&Node)) -> Option<Reply> {
    let mut client = cluster[0].client();
    let writer = thread::spawn(move || {
        let mut acknowledged = 0;
        loop {
            match client.try_call(&[&["INCR", "b"]]) {
                Some(Reply::Int(value)) => acknowledged = value,
                last => return (acknowledged, last),
            }
        }
    });
    cluster.wait("the writes have started", || cluster[0].run("GET b") != Reply::Nil);
    stop(&cluster[0]);
    cluster[0].wait_for_exit();
    let (acknowledged, last) = writer.join().unwrap();
    let successor = || replicas.iter().find(|replica| cluster[**replica].run("SET {b}probe v") == status("OK"));
    cluster.wait_at_most(PROMPTLY, "a replica accepts writes", || successor().is_some());
    // The reply to the last increment may be lost when the connection closes.
    let kept: i64 = cluster[*successor().unwrap()].text("GET b").parse().unwrap();
    assert!((acknowledged..=acknowledged + 1).contains(&kept), "{acknowledged} acknowledged, {kept} kept");
    last
}

#[test]
fn shutdown_failover_hands_over_in_a_cluster_of_one_master_and_redirects_its_clients() {
    let mut cluster = form(1, 1, LONG_TIMEOUT);
    let last = stop_during_writes(&mut cluster, &[1], |master| master.client().send(&["SHUTDOWN", "FAILOVER", "SAFE"]));
    assert!(last.as_ref().is_some_and(|reply| is_error(reply, "MOVED")), "{last:?}");
}

#[test]
#[ignore = "slow"]
fn shutdown_failover_on_sigterm_works_with_voters_with_and_without_waiting() {
    for timeout in [30, 0] {
        let options = format!("--shutdown-on-sigterm failover --shutdown-timeout {timeout}");
        let mut cluster = form_with(1, 2, LONG_TIMEOUT, &options);
        cluster.wait_for_voters(&[0, 1, 2]);
        stop_during_writes(&mut cluster, &[1, 2], |master| master.signal(Signal::SIGTERM));
    }
}

#[test]
fn shutdown_safe_keeps_a_master_running_until_it_has_no_slots() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--shutdown-timeout 1");
    assert_eq!(cluster[0].run("SHUTDOWN SAFE"), error(REFUSED));
    cluster[1].signal(Signal::SIGSTOP);
    assert_eq!(cluster[0].run("SHUTDOWN FAILOVER SAFE"), error(REFUSED));
    cluster[0].ok("SET b v");
    cluster[1].signal(Signal::SIGCONT);
    cluster.wait_replicated(0, 1);
    assert!(cluster[0].is_master());
    for (index, options) in [(1, "NOW"), (0, "FORCE")] {
        cluster[index].client().send(&["SHUTDOWN", "SAFE", options]);
        cluster[index].wait_for_exit();
    }
}

#[test]
fn message_published_just_before_shutdown_reaches_other_nodes() {
    let mut cluster = form(2, 0, LONG_TIMEOUT);
    let mut subscriber = cluster[1].client();
    subscriber.call(&["SUBSCRIBE", "news"]);
    cluster[0].client().send_raw(b"PUBLISH news last\r\nSHUTDOWN NOSAVE\r\n");
    cluster[0].wait_for_exit();
    assert_eq!(subscriber.reply().list(), [bulk("message"), bulk("news"), bulk("last")]);
}

fn has_received_request(replica: &Node) -> bool {
    replica.text("INFO commandstats").contains("cluster|failover")
}

/// Restarts node 0 after `SHUTDOWN FAILOVER`, and waits until it has accepted a write.
#[track_caller]
fn restart_and_write(cluster: &mut Cluster, options: &[&str]) {
    cluster[0].client().send(&[&["SHUTDOWN", "FAILOVER"], options].concat());
    cluster[0].wait_for_exit();
    cluster[0].start();
    assert!(poll_until(PROMPTLY, || cluster[0].run("SET b v") == status("OK")), "the master accepts no writes");
}

/// Waits until a replica has the write of `restart_and_write`.
#[track_caller]
fn wait_for_new_value(cluster: &Cluster, replica: usize) {
    cluster.wait("the replica has the write", || {
        let mut client = cluster[replica].client();
        client.call(&["READONLY"]);
        client.call(&["GET", "b"]) == bulk("v")
    });
}

#[test]
#[ignore = "slow"]
fn shutdown_failover_is_not_forced_by_a_stalled_replica_after_the_master_has_restarted() {
    // The master notices the stall while it waits. With NOW, only the replica can notice it.
    for (options, notices, reason) in [(&[][..], 0, "no replica responds"), (&["NOW"], 3, "has stalled")] {
        let mut cluster = form_with(3, 1, LONG_TIMEOUT, "--appendonly yes --shutdown-timeout 3");
        cluster[0].ok("SET b old");
        cluster.wait_replicated(0, 3);
        cluster[0].run("WAIT 1 0");
        cluster[3].signal(Signal::SIGSTOP);
        let resumes = Instant::now() + Duration::from_millis(2100);
        restart_and_write(&mut cluster, options);
        thread::sleep(resumes.saturating_duration_since(Instant::now()));
        cluster[3].signal(Signal::SIGCONT);
        wait_for_new_value(&cluster, 3);
        assert!(cluster[notices].dir().read("stdout").contains(reason), "node {notices} did not log '{reason}'");
    }
}

#[test]
#[ignore = "slow"]
fn shutdown_failover_is_not_forced_after_a_short_stall_and_a_restart_of_the_master() {
    let mut cluster = form_with(3, 1, LONG_TIMEOUT, "--appendonly yes");
    cluster[0].ok("SET b old");
    cluster.wait_replicated(0, 3);
    cluster[0].run("WAIT 1 0");
    cluster[3].signal(Signal::SIGSTOP);
    restart_and_write(&mut cluster, &["NOW"]);
    cluster[3].signal(Signal::SIGCONT);
    wait_for_new_value(&cluster, 3);
    assert!(cluster[0].is_master() && !cluster[3].is_master());
}

#[test]
fn shutdown_failover_is_cancelled_if_the_master_restarts_during_the_election() {
    // The replica cannot win without the vote of the only master.
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    cluster[0].ok("SET b old");
    cluster.wait_replicated(0, 1);
    cluster[0].run("WAIT 1 0");
    restart_and_write(&mut cluster, &["NOW"]);
    assert!(has_received_request(&cluster[1]));
    cluster.assert_holds_for(Duration::from_secs(1), "the master keeps its write", || {
        cluster[0].run("GET b") == bulk("v")
    });
}

#[test]
fn shutdown_failover_stops_waiting_for_a_replica_that_has_exited() {
    let mut cluster = form(1, 1, LONG_TIMEOUT);
    // The master drops the replica's MFSTART message, so that the failover cannot finish.
    cluster[0].ok("DEBUG DROP-CLUSTER-PACKET-FILTER 8");
    let mut client = cluster[0].client();
    client.send(&["SHUTDOWN", "FAILOVER", "SAFE"]);
    cluster.wait("the replica is asked to take over", || has_received_request(&cluster[1]));
    cluster[1].kill();
    assert_eq!(client.reply(), error(REFUSED));
    assert!(cluster[0].dir().read("stdout").contains("has disconnected without taking over"));
}

/// Starts a stopped master and its replica, and asserts that the replica continues without a full sync.
#[track_caller]
fn assert_partial_resync_after_start(cluster: &mut Cluster) {
    (0..2).for_each(|index| cluster[index].start());
    cluster.wait("the master accepts a write", || cluster[0].run("SET b v") == status("OK"));
    wait_for_new_value(cluster, 1);
    assert_eq!(cluster[0].client().info("sync_full"), "0");
}

#[test]
#[ignore = "slow"]
fn shutdown_failover_request_that_the_replica_misses_causes_no_full_sync() {
    for options in ["--appendonly yes", "--save 3600 1"] {
        let mut cluster = form_with(1, 1, LONG_TIMEOUT, &format!("{options} --shutdown-on-sigterm failover"));
        cluster[0].ok("SET b old");
        cluster.wait_replicated(0, 1);
        // The replica exits without having read the master's requests.
        cluster[1].client().send_raw(b"DEBUG SLEEP 1\r\nSHUTDOWN\r\n");
        cluster[0].stop();
        cluster[1].wait_for_exit();
        assert_partial_resync_after_start(&mut cluster);
    }
}

#[test]
fn shutdown_failover_request_after_the_final_snapshot_causes_no_full_sync() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--save 3600 1");
    cluster[0].ok("SET b old");
    cluster.wait_replicated(0, 1);
    cluster[0].run("WAIT 1 0");
    cluster[0].client().send(&["SHUTDOWN", "FAILOVER", "NOW"]);
    cluster[0].wait_for_exit();
    cluster.wait("the replica is asked to take over", || has_received_request(&cluster[1]));
    cluster[1].stop();
    assert_partial_resync_after_start(&mut cluster);
}

#[test]
fn shutdown_failover_sends_nothing_to_a_redis_replica() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let replica = Node::new(redis).with("--cluster-node-timeout 30000");
    let mut cluster = form_from(vec![node(LONG_TIMEOUT), replica], 1);
    cluster[0].client().send(&["SHUTDOWN", "FAILOVER"]);
    cluster[0].wait_for_exit();
    cluster.wait("the link is down", || cluster[1].client().info("master_link_status") == "down");
    assert_eq!(cluster[1].client().info("unexpected_error_replies"), "0");
}
