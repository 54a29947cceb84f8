//! Nodes whose fsyncs hang or fail. The simulator covers the timing.

use std::fs;

use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{TempDir, binary, build_preload_library, status, wait_until};

/// An fsync waits while the node's directory has the file `hang`, and fails while it has the file `fail`.
const CONTROLLED_FSYNC: &str = "#include <errno.h>
#include <unistd.h>
int fsync(int fd) {
    while (access(\"hang\", F_OK) == 0) usleep(5000);
    if (access(\"fail\", F_OK) != 0) return 0;
    errno = EIO;
    return -1;
}
int fdatasync(int fd) { return fsync(fd); }
";

/// Returns two masters, and the replicas 2 and 3. Node 1 is a voter.
fn two_plus_two(tools: &TempDir) -> Option<Cluster> {
    let library = build_preload_library(tools, CONTROLLED_FSYNC)?;
    let script = format!("#!/bin/sh\nLD_PRELOAD='{library}' exec '{}' \"$@\"\n", binary().display());
    let program = tools.write_executable("redis-server", &script);
    let cluster = Cluster::from_nodes((0..4).map(|_| Node::new(program.clone().into())).collect(), 2);
    let has_voters = |node: usize| cluster[node].dir().read("nodes.conf.voters").contains("settled");
    wait_until("all nodes have stored the voters", || (0..4).all(has_voters));
    Some(cluster)
}

fn repair(node: &Node, fault: &str) {
    fs::remove_file(node.dir().join(fault)).unwrap();
}

fn wait_for_log(node: &Node, text: &str) {
    wait_until(text, || node.log().contains(text));
}

#[test]
fn nodes_answer_while_a_vote_and_a_claim_wait_for_the_disk() {
    let tools = TempDir::new();
    let Some(mut cluster) = two_plus_two(&tools) else { return };
    cluster[1].dir().write("hang", "");
    cluster[2].dir().write("hang", "");
    cluster[0].kill();
    wait_for_log(&cluster[1], "Failover auth granted");
    assert_eq!(cluster[1].call(&["PING"]), status("PONG"));
    assert!(!cluster[2].log().contains("Failover election won"));

    repair(&cluster[1], "hang");
    wait_for_log(&cluster[2], "Failover election won");
    assert!(!cluster[2].is_master());
    repair(&cluster[2], "hang");
    wait_until("the replica takes over", || cluster[2].is_master() && cluster[2].is_healthy());
}

#[test]
fn winner_that_is_killed_during_its_fsync_restarts_as_the_master() {
    let tools = TempDir::new();
    let Some(mut cluster) = two_plus_two(&tools) else { return };
    let key = cluster.tag_of(0);
    cluster[2].dir().write("hang", "");
    cluster[0].kill();
    wait_until("nodes.conf has the claim", || cluster[2].dir().read("nodes.conf").contains("myself,master"));
    cluster[2].kill();
    repair(&cluster[2], "hang");
    cluster[2].start();
    wait_until("the winner accepts writes", || cluster[2].call(&["SET", &key, "1"]) == status("OK"));
}

#[test]
fn voter_whose_fsync_fails_votes_only_after_the_disk_has_recovered() {
    let tools = TempDir::new();
    let Some(mut cluster) = two_plus_two(&tools) else { return };
    cluster[1].dir().write("fail", "");
    cluster[0].kill();
    wait_for_log(&cluster[1], "sends no cluster bus messages");
    assert!(!cluster[2].log().contains("Failover election won"));
    repair(&cluster[1], "fail");
    wait_until("the replica takes over", || cluster[2].is_master() && cluster[2].is_healthy());
}

#[test]
fn replica_acknowledges_nothing_until_its_group_file_is_durable() {
    let tools = TempDir::new();
    let Some(cluster) = two_plus_two(&tools) else { return };
    let (master, replica, key) = (&cluster[0], &cluster[2], cluster.tag_of(0));
    replica.call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "1"]);
    replica.dir().write("hang", "");
    master.call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "1"]);
    wait_for_log(master, "Accepting writes (min-replicas-to-ack)");
    let mut writer = master.client();
    writer.send(&["SET", &key, "1"]);
    wait_until("the replica has the write", || replica.call(&["INFO", "keyspace"]).text().contains("keys=1"));
    let received: u64 = replica.client().info("slave_repl_offset").parse().unwrap();
    let link = master.client().info("slave0");
    let acknowledged: u64 = link.split(',').find_map(|it| it.strip_prefix("offset=")).unwrap().parse().unwrap();
    assert!(acknowledged < received, "{link}");
    repair(replica, "hang");
    assert_eq!(writer.reply(), status("OK"));
}
