//! What CLUSTER SHARDS, LINKS, INFO and MYSHARDID report as the cluster changes.

use super::fixture::{LONG_TIMEOUT, SHORT_TIMEOUT, field, form, is_error, node, slot_of};
use crate::fixtures::nodes::Node;
use crate::harness::{Reply, bulk, status};

#[test]
#[ignore = "slow"]
fn cluster_shards_keeps_a_failed_master_in_its_shard() {
    let mut cluster = form(3, 1, SHORT_TIMEOUT);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    let (failed, promoted) = (cluster[0].id(), cluster[3].id());
    cluster[0].kill();
    cluster.wait("the replica is promoted", || {
        cluster.running().all(|node| node.owner_of(slot_of("b")).as_ref() == Some(&promoted))
    });
    for node in cluster.running() {
        let shards = node.run("CLUSTER SHARDS");
        assert_eq!(shards.list().len(), 3, "number of shards at port {}", node.port);
        let has = |shard: &Reply, id: &str| field(shard, "nodes").list().iter().any(|n| *field(n, "id") == bulk(id));
        let shard = shards.list().iter().find(|shard| has(shard, &promoted)).unwrap();
        assert!(has(shard, &failed) && !field(shard, "slots").list().is_empty(), "{shard:?}");
    }
}

/// The cluster answers the new node's MEET, but abandons its own handshake because it receives no PONG.
#[test]
#[ignore = "slow"]
fn meet_that_succeeds_on_one_side_only_is_completed_later() {
    let mut cluster = form(1, 0, SHORT_TIMEOUT);
    cluster.0.push(node(LONG_TIMEOUT));
    cluster[1].start();
    cluster[0].ok("DEBUG DROP-CLUSTER-PACKET-FILTER 1");
    cluster[1].ok(&format!("CLUSTER MEET {} {}", cluster[0].host, cluster[0].port));
    cluster.wait("only the new node has completed its handshake", || {
        cluster[1].knows_all_of(&cluster) && cluster[0].cluster_info("cluster_known_nodes") == "1"
    });
    cluster[0].ok("DEBUG DROP-CLUSTER-PACKET-FILTER -1");
    cluster.wait("both nodes know each other", || cluster.running().all(|node| node.knows_all_of(&cluster)));

    // A node that kept sending MEET would undo CLUSTER FORGET and CLUSTER RESET.
    cluster.wait("both nodes send PING", || {
        cluster
            .running()
            .all(|node| !matches!(node.cluster_info("cluster_stats_messages_ping_sent").as_str(), "" | "0"))
    });
}

#[test]
fn cluster_reset_gives_a_former_replica_a_new_shard_id() {
    let cluster = form(1, 2, LONG_TIMEOUT);
    let shard = cluster[0].text("CLUSTER MYSHARDID");
    for (replica, mode) in [(&cluster[1], "SOFT"), (&cluster[2], "HARD")] {
        cluster.wait("the replica is in its master's shard", || replica.text("CLUSTER MYSHARDID") == shard);
        replica.ok(&format!("CLUSTER RESET {mode}"));
        assert_ne!(replica.text("CLUSTER MYSHARDID"), shard, "CLUSTER RESET {mode}");
    }
}

#[test]
fn cluster_replicate_no_one_makes_a_replica_an_empty_master() {
    let cluster = form(2, 1, LONG_TIMEOUT);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 2);
    assert!(is_error(&cluster[2].run("CLUSTER REPLICATE NO TWO"), "ERR wrong number of arguments"));
    [0, 2].into_iter().for_each(|index| cluster[index].ok("CLUSTER REPLICATE NO ONE"));
    assert_eq!((cluster[0].run("GET {b}"), cluster[2].run("DBSIZE")), (bulk("v"), Reply::Int(0)));
    assert!(is_error(&cluster[2].run("GET {b}"), "MOVED"));
    assert_ne!(cluster[2].text("CLUSTER MYSHARDID"), cluster[0].text("CLUSTER MYSHARDID"));
    let id = cluster[2].id();
    cluster.wait("all nodes know the new role", || cluster.running().all(|node| node.column_of(&id, 3) == "-"));

    cluster[2].ok(&format!("CLUSTER REPLICATE {}", cluster[0].id()));
    cluster.wait("the replica has the key again", || cluster[2].run("DBSIZE") == Reply::Int(1));
}

#[test]
fn replica_that_leaves_and_rejoins_its_master_in_one_transaction_resynchronizes() {
    let cluster = form(1, 1, LONG_TIMEOUT);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 1);
    let (mut client, master) = (cluster[1].client(), cluster[0].id());
    client.call(&["MULTI"]);
    client.call(&["CLUSTER", "REPLICATE", "NO", "ONE"]);
    client.call(&["CLUSTER", "REPLICATE", &master]);
    assert_eq!(client.call(&["EXEC"]).list(), [status("OK"), status("OK")]);
    cluster.wait("the replica has the key again", || cluster[1].run("DBSIZE") == Reply::Int(1));
}

#[test]
fn cluster_setslot_accepts_a_timeout() {
    let cluster = form(2, 0, LONG_TIMEOUT);
    let open = format!("CLUSTER SETSLOT 0 MIGRATING {}", cluster[1].id());
    assert!(is_error(&cluster[0].run(&format!("{open} TIMEOUT -1")), "ERR timeout is negative"));
    assert!(is_error(&cluster[0].run(&format!("{open} TIMEOUT")), "ERR Invalid CLUSTER SETSLOT"));
    cluster[0].ok(&format!("{open} TIMEOUT 100"));
    assert!(cluster[0].myself_line().contains("[0->-"));
    cluster[0].ok("CLUSTER SETSLOT 0 STABLE TIMEOUT 0");
    assert!(!cluster[0].myself_line().contains('['));
}

/// The test suite of redis-py relies on this order.
#[test]
fn cluster_links_lists_both_links_of_a_peer_together() {
    let cluster = form(4, 0, LONG_TIMEOUT);
    for node in cluster.running() {
        let mut peers = Vec::new();
        cluster.wait("all links are up", || {
            peers = node.run("CLUSTER LINKS").list().iter().map(|link| field(link, "node").text()).collect();
            peers.len() == 6
        });
        assert!(peers.chunks(2).all(|pair| pair[0] == pair[1]), "{peers:?}");
    }
}

/// redis-py splits each line at the colon, and redis_exporter parses each value as a number.
#[test]
fn cluster_info_has_only_numeric_values_also_while_a_master_is_down() {
    let assert_numeric = |node: &Node| {
        for line in node.text("CLUSTER INFO").lines() {
            let (name, value) = line.split_once(':').unwrap();
            let is_state = name == "cluster_state" && matches!(value, "ok" | "fail");
            assert!(is_state || value.parse::<u64>().is_ok(), "{line}");
        }
    };
    let mut cluster = form(3, 0, SHORT_TIMEOUT);
    assert_numeric(&cluster[0]);
    cluster[2].kill();
    cluster.wait("the cluster is down", || cluster[0].cluster_info("cluster_state") == "fail");
    assert_numeric(&cluster[0]);
}
