//! Restarts of masters and of whole clusters: without data, with a slow load, and with a damaged nodes.conf.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, form, form_from, form_with, is_error, node};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, bulk, status};
use crate::nodes::{Cluster, Node};
use std::time::Duration;

/// Options that make a node take three seconds to load the keys of `slow_keys`. The node replies to clients while it
/// loads.
const SLOW_LOAD: &str = "--key-load-delay 3000 --loading-process-events-interval-bytes 1024";

fn slow_keys() -> Vec<String> {
    (0..1000).map(|number| format!("{{b}}{number}")).collect()
}

/// Restarts node 0 without its data, and asserts that `replica` takes over with the data.
#[track_caller]
fn assert_empty_master_hands_over(mut cluster: Cluster, replica: usize) {
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, replica);
    cluster[0].kill();
    cluster[0].start();
    cluster.wait_at_most(PROMPTLY, "the replica serves and the old master follows it", || {
        cluster[0].is_replica_of(&cluster[replica]) && cluster.is_writable()
    });
    cluster.assert_key_kept("{b}");
}

#[test]
fn master_restarted_empty_hands_over_at_once_with_three_masters() {
    assert_empty_master_hands_over(form(3, 1, LONG_TIMEOUT), 3);
}

#[test]
fn master_restarted_empty_hands_over_at_once_with_a_voter_list() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    assert_empty_master_hands_over(cluster, 2);
}

#[test]
fn master_restarted_empty_hands_over_at_once_in_a_cluster_of_two_nodes() {
    assert_empty_master_hands_over(form(1, 1, LONG_TIMEOUT), 1);
}

#[test]
fn master_restarted_empty_does_not_wait_for_a_redis_replica() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut nodes: Vec<Node> = (0..4).map(|_| node(LONG_TIMEOUT)).collect();
    nodes[3].program = redis;
    let mut cluster = form_from(nodes, 3);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    cluster[0].kill();
    cluster[0].start();
    cluster.wait_at_most(PROMPTLY, "the master serves", || cluster.is_writable());
}

/// A replica keeps the RDB of its last full sync even without persistence, so it can restart with stale data while its
/// master restarts empty.
#[test]
fn full_restart_without_persistence_does_not_promote_a_stale_replica() {
    let mut cluster = form(1, 1, LONG_TIMEOUT);
    cluster[0].ok("SET {b} old");
    cluster.wait_replicated(0, 1);
    cluster[1].ok("SAVE");
    cluster[0].ok("SET {b} new");
    cluster.0.iter_mut().for_each(Node::kill);
    cluster.0.iter_mut().rev().for_each(Node::start);
    cluster.wait_at_most(PROMPTLY, "the cluster serves", || cluster.is_writable());
    assert_eq!(cluster.routed("GET {b}"), Reply::Nil);
}

#[test]
fn two_of_three_masters_restarted_empty_hand_over_together() {
    let mut cluster = form(3, 2, LONG_TIMEOUT);
    for (master, replica, key) in [(0, 3, "{b}"), (1, 4, "{c}")] {
        cluster[master].ok(&format!("SET {key} v"));
        cluster.wait_replicated(master, replica);
    }
    cluster.0[..2].iter_mut().for_each(Node::stop);
    cluster.0[..2].iter_mut().for_each(Node::start);
    cluster.wait_at_most(PROMPTLY, "all shards accept writes", || cluster.is_writable());
    cluster.assert_key_kept("{b}");
    cluster.assert_key_kept("{c}");
}

/// Restarts every node of a cluster of two masters and two replicas without its data.
#[track_caller]
fn assert_serves_after_empty_restart(mut cluster: Cluster) {
    for (master, replica, key) in [(0, 2, "{b}"), (1, 3, "{a}")] {
        cluster[master].ok(&format!("SET {key} v"));
        cluster.wait_replicated(master, replica);
    }
    cluster.0.iter_mut().for_each(Node::kill);
    cluster.0.iter_mut().for_each(Node::start);
    cluster.wait_at_most(PROMPTLY, "all shards accept writes", || cluster.is_writable());
}

#[test]
fn full_restart_without_persistence_serves_an_empty_dataset() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    assert_serves_after_empty_restart(cluster);
}

#[test]
fn full_restart_without_persistence_serves_with_redis_replicas() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut nodes: Vec<Node> = (0..4).map(|_| node(LONG_TIMEOUT)).collect();
    nodes[2..].iter_mut().for_each(|replica| replica.program = redis.clone());
    assert_serves_after_empty_restart(form_from(nodes, 2));
}

#[test]
fn master_restarted_after_its_queue_was_drained_serves_empty() {
    let mut cluster = form(3, 1, LONG_TIMEOUT);
    assert_eq!(cluster[0].run("RPUSH {b}queue job"), Reply::Int(1));
    cluster.wait_replicated(0, 3);
    // Restart the replica while it still has the key, so that it reports over a new cluster bus link that it has data.
    cluster[3].restart();
    cluster.wait_until_healthy();
    assert_eq!(cluster[0].run("LPOP {b}queue"), bulk("job"));
    cluster.wait_replicated(0, 3);
    cluster[0].kill();
    cluster[0].start();
    cluster.wait_at_most(PROMPTLY, "all shards accept writes", || cluster.is_writable());
}

#[test]
fn full_restart_keeps_fsynced_writes_when_a_stale_replica_loads_first() {
    let mut cluster = form_with(3, 1, SHORT_TIMEOUT, "--appendonly yes");
    cluster[0].set_all(&slow_keys());
    cluster.wait_replicated(0, 3);
    cluster[3].stop();
    cluster[0].ok("CONFIG SET appendfsync always");
    cluster.wait("the late write is accepted", || cluster[0].run("SET {b}late v") == status("OK"));
    cluster.0[..3].iter_mut().for_each(Node::stop);

    cluster[0].add_options(SLOW_LOAD);
    cluster[0].start_loading();
    cluster.0[1..].iter_mut().for_each(Node::start);
    cluster.wait("the master has loaded", || cluster[0].client().info("loading") == "0");
    cluster.wait_until_healthy();
    cluster.assert_key_kept("{b}late");
}

#[test]
fn loading_master_reports_the_topology_and_survives_forget_of_another_node() {
    let mut cluster = form(3, 2, LONG_TIMEOUT);
    cluster[0].set_all(&slow_keys());
    cluster[0].ok("SAVE");
    let (master, forgotten) = (cluster[0].id(), cluster[4].id());
    cluster[0].stop();
    cluster.wait("the bus link is down", || cluster[4].column_of(&master, 7) == "disconnected");
    cluster[0].add_options(SLOW_LOAD);
    cluster[0].start_loading();
    for subcommand in ["SLOTS", "SHARDS", "NODES"] {
        let reply = cluster[0].run(&format!("CLUSTER {subcommand}"));
        assert!(!matches!(reply, Reply::Error(_)), "CLUSTER {subcommand}: {reply:?}");
    }

    cluster.wait("the node has pinged the loading master", || {
        !matches!(cluster[0].cluster_info("cluster_stats_messages_ping_received").as_str(), "" | "0")
            && cluster[4].column_of(&master, 7) == "connected"
    });
    cluster[4].stop();
    cluster.0[1..4].iter().for_each(|node| node.ok(&format!("CLUSTER FORGET {forgotten}")));
    cluster.assert_key_kept("{b}0");
    cluster.wait("the master has forgotten the node", || cluster[0].column_of(&forgotten, 0).is_empty());
}

#[test]
fn restarted_master_accepts_no_write_before_a_majority_has_answered() {
    let mut cluster = form(3, 0, LONG_TIMEOUT);
    cluster.0.iter_mut().for_each(Node::kill);
    cluster[0].start();
    // A restarted Redis master would accept writes after two seconds, so check for longer than that.
    cluster.assert_holds_for(Duration::from_millis(2500), "the cluster is down", || {
        is_error(&cluster[0].run("SET {b} v"), "CLUSTERDOWN") && cluster[0].cluster_info("cluster_state") == "fail"
    });
    cluster[1].start();
    cluster.wait("the master accepts writes", || cluster[0].run("SET {b} v") == status("OK"));
}

#[test]
fn node_keeps_its_identity_when_the_last_line_of_nodes_conf_is_truncated() {
    let mut cluster = form(3, 0, LONG_TIMEOUT);
    let id = cluster[1].id();
    cluster[1].kill();
    let text = cluster[1].dir().read("nodes.conf");
    cluster[1].dir().write("nodes.conf", &text[..text.find("\nvars").unwrap() + "\nva".len()]);
    cluster[1].start();
    assert_eq!(cluster[1].id(), id);
    cluster.wait("all shards accept writes", || cluster.is_writable());
}
