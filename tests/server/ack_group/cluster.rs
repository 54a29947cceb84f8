//! `min-replicas-to-ack` in a cluster: planned and forced failovers, restarts, replicas that change shards, and slot
//! migrations. `ack_group::faults` has the tests with failure detection and partitions.

use std::assert_matches;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Reply, binary, bulk, encode_request, program, status, wait_until};

/// A key of the first shard, and its slot.
const KEY: &str = "b";
const SLOT: &str = "3300";
/// The nodes of each shard, beginning with its master.
const SHARDS: [[usize; 3]; 2] = [[0, 2, 4], [1, 3, 5]];

fn node() -> Node {
    Node::new(binary()).with("--min-replicas-to-ack 1 --min-replicas-max-lag 600")
}

/// Returns a cluster of `SHARDS` in which `KEY` has the value `kept`.
fn cluster() -> Cluster {
    let cluster = Cluster::from_nodes((0..6).map(|_| node()).collect(), 2);
    SHARDS.iter().for_each(|shard| wait_for_group(&cluster, shard));
    let can_fail_over = |node: &Node| node.call(&["CLUSTER", "INFO"]).text().contains("cluster_failover_possible:1");
    wait_until("failovers to be possible", || cluster.0.iter().all(can_fail_over));
    wait_until("the first write", || cluster[0].call(&["SET", KEY, "kept"]) == status("OK"));
    cluster
}

/// Waits until exactly these nodes are the members of a group.
#[track_caller]
fn wait_for_group(cluster: &Cluster, nodes: &[usize]) {
    wait_until("the group to form", || {
        nodes.iter().all(|node| {
            let mut client = cluster[*node].client();
            let report = client.info("ack_group_report");
            let words: Vec<&str> = report.split(' ').collect();
            client.info("ack_guarantee") == "1"
                && words[4].contains(words[0])
                && words[4].split('+').count() == nodes.len() + 1
        })
    });
}

/// Waits until a master serves `KEY` with its value, and returns that master.
#[track_caller]
fn wait_for_key(cluster: &Cluster) -> usize {
    let mut owner = None;
    wait_until("a master to serve the key", || {
        let replies =
            cluster.0.iter().enumerate().filter(|(_, node)| node.is_up()).map(|(at, it)| (at, it.call(&["GET", KEY])));
        let served: Vec<(usize, Reply)> = replies.filter(|(_, reply)| !matches!(reply, Reply::Error(_))).collect();
        assert!(served.iter().all(|(_, reply)| *reply == bulk("kept")), "{served:?}");
        owner = served.first().map(|(at, _)| *at);
        owner.is_some()
    });
    owner.unwrap()
}

fn has_logged(node: &Node, text: &str) -> bool {
    node.dir().read("stdout").contains(text)
}

fn migrate(cluster: &Cluster, source: usize, target: usize) -> Reply {
    cluster[source].call(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", &cluster[target].id()])
}

fn job_has(node: &Node, text: &str) -> bool {
    let jobs = node.call(&["CLUSTER", "GETSLOTMIGRATIONS"]);
    jobs.list().first().is_some_and(|job| job.list().contains(&bulk(text)))
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert_matches!(&reply, Reply::Error(text) if text.contains(part), "{reply:?}");
}

#[test]
fn planned_failover_keeps_the_guarantee() {
    let cluster = cluster();
    cluster[2].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the old master to follow", || !cluster[0].is_master());
    wait_for_group(&cluster, &SHARDS[0]);
    assert_ne!(wait_for_key(&cluster), 0);
    assert!(!cluster.0.iter().any(|node| has_logged(node, "has ended") || has_logged(node, "leaves its group")));
}

#[test]
#[ignore = "slow"]
fn master_that_restarts_without_its_data_hands_over_to_a_replica() {
    for loses_group_file in [false, true] {
        let mut cluster = cluster();
        cluster[0].kill();
        std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir")).unwrap();
        if loses_group_file {
            std::fs::remove_file(cluster[0].dir().join(&format!("ack-group-{}", cluster[0].port))).unwrap();
        }
        cluster[0].start();
        assert_ne!(wait_for_key(&cluster), 0);
        wait_for_group(&cluster, &SHARDS[0]);
    }
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_from_its_files_after_all_nodes_were_killed() {
    let mut cluster = cluster();
    cluster.0.iter().for_each(|node| node.signal(Signal::SIGSTOP));
    cluster.0.iter_mut().for_each(Node::kill);
    cluster.0.iter_mut().for_each(Node::start);
    assert_eq!(wait_for_key(&cluster), 0);
    SHARDS.iter().for_each(|shard| wait_for_group(&cluster, shard));
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_after_all_nodes_were_killed_at_the_start_of_a_rewrite() {
    let mut cluster = cluster();
    cluster.0.iter().for_each(|node| node.signal(Signal::SIGSTOP));
    cluster.0.iter_mut().for_each(Node::kill);
    let (dir, manifest) = (cluster[0].dir(), "appendonlydir/appendonly.aof.manifest");
    dir.write("appendonlydir/appendonly.aof.9.incr.aof", "");
    dir.write(manifest, &(dir.read(manifest) + "file appendonly.aof.9.incr.aof seq 9 type i\n"));
    cluster.0.iter_mut().for_each(Node::start);
    assert_eq!(wait_for_key(&cluster), 0);
}

#[test]
#[ignore = "slow"]
fn cluster_recovers_if_the_group_file_names_the_incr_file_from_before_a_rewrite() {
    let mut cluster = cluster();
    let group_file = cluster[0].dir().join(&format!("ack-group-{}", cluster[0].port));
    let before = std::fs::read(&group_file).unwrap();
    cluster[0].call_ok(&["CONFIG", "SET", "rdb-key-save-delay", "600000000"]);
    cluster[0].call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || cluster[0].client().info("aof_rewrite_in_progress") == "1");
    cluster[0].call_ok(&["SET", "{b}later", "written"]);
    cluster.0.iter().for_each(|node| node.signal(Signal::SIGSTOP));
    cluster.0.iter_mut().for_each(Node::kill);
    std::fs::write(&group_file, before).unwrap();
    cluster.0.iter_mut().for_each(Node::start);
    assert_eq!(wait_for_key(&cluster), 0);
    assert_eq!(cluster[0].call(&["GET", "{b}later"]), bulk("written"));
}

#[test]
#[ignore = "slow"]
fn takeover_without_a_quorum_serves_writes_and_logs_the_end_of_the_guarantee() {
    let mut cluster = cluster();
    [0, 2].into_iter().for_each(|node| cluster[node].kill());
    cluster[4].call_ok(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    wait_until("a write", || cluster[4].call(&["SET", KEY, "new"]) == status("OK"));
    assert!(has_logged(&cluster[4], "The guarantee of min-replicas-to-ack has ended"));
    assert_eq!(cluster[4].client().info("ack_guarantee"), "0");
    [0, 2].into_iter().for_each(|node| cluster[node].start());
    wait_for_group(&cluster, &SHARDS[0]);
    assert_eq!(cluster[4].call(&["GET", KEY]), bulk("new"));
}

#[test]
#[ignore = "slow"]
fn replica_that_changes_its_shard_joins_the_other_group() {
    let mut cluster = cluster();
    let (spare, empty) = (cluster.join(node()), cluster.join(node()));
    for (master, members) in [(0, &[0, 2, 4, spare][..]), (1, &[1, 3, 5, spare]), (empty, &[empty, spare])] {
        cluster[spare].call_ok(&["CLUSTER", "REPLICATE", &cluster[master].id()]);
        wait_for_group(&cluster, members);
    }
    SHARDS.iter().for_each(|shard| wait_for_group(&cluster, shard));
}

#[test]
#[ignore = "slow"]
fn slots_move_only_atomically_and_only_to_a_shard_with_replicas() {
    let mut cluster = cluster();
    let (source, target) = (cluster[0].id(), cluster[1].id());
    let refusal = "slots move only by atomic slot migration";
    assert_error(cluster[0].call(&["CLUSTER", "SETSLOT", SLOT, "MIGRATING", &target]), refusal);
    assert_error(cluster[1].call(&["CLUSTER", "SETSLOT", SLOT, "IMPORTING", &source]), refusal);
    assert_error(cluster[1].call(&["CLUSTER", "SETSLOT", SLOT, "NODE", &target]), refusal);

    let (plain, alone) = (cluster.join(Node::new(binary())), cluster.join(node()));
    assert_error(migrate(&cluster, 0, plain), "min-replicas-to-ack must be set on both nodes");
    // Tools read a new master and copy functions to it before it has replicas.
    assert_eq!(cluster[alone].call(&["DBSIZE"]), Reply::Int(0));
    assert_eq!(cluster[alone].call(&["FUNCTION", "FLUSH"]), status("OK"));
    assert_eq!(migrate(&cluster, 0, alone), status("OK"));
    wait_until("the migration to fail", || job_has(&cluster[0], "failed"));
    assert_eq!(wait_for_key(&cluster), 0);

    assert_eq!(migrate(&cluster, 0, 1), status("OK"));
    wait_until("the migration to succeed", || job_has(&cluster[0], "success"));
    assert_eq!(wait_for_key(&cluster), 1);
    wait_until("the source to delete the key", || {
        SHARDS[0].iter().all(|it| cluster[*it].call(&["DBSIZE"]) == Reply::Int(0))
    });
}

#[test]
#[ignore = "slow"]
fn next_master_of_the_source_completes_an_open_handover() {
    let mut cluster = cluster();
    // The frozen replicas keep the source from committing its offer, until it ignores the target's messages.
    [2, 4].into_iter().for_each(|node| cluster[node].signal(Signal::SIGSTOP));
    assert_eq!(migrate(&cluster, 0, 1), status("OK"));
    let has_offer = |node: &Node| node.client().info("ack_group_report").contains(&format!(":{SLOT};"));
    wait_until("the offer", || has_offer(&cluster[0]));
    cluster[0].call_ok(&["DEBUG", "DROP-CLUSTER-PACKET-FILTER", "9"]);
    [2, 4].into_iter().for_each(|node| cluster[node].signal(Signal::SIGCONT));
    wait_until("the target's verdict", || !cluster[1].client().info("ack_group_report").ends_with(';'));
    assert!(has_offer(&cluster[0]));
    cluster[0].kill();
    std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir")).unwrap();
    cluster[0].start();

    // The target refuses an offer that arrives too late, so either shard can end up with the slot.
    wait_until("the handover to end", || !SHARDS[0].iter().any(|node| has_offer(&cluster[*node])));
    let owner = wait_for_key(&cluster);
    let other = SHARDS.iter().find(|shard| !shard.contains(&owner)).unwrap();
    wait_until("the other shard to delete the key", || {
        other.iter().all(|it| cluster[*it].call(&["DBSIZE"]) == Reply::Int(0))
    });
}

fn doctor(cluster: &Cluster) -> String {
    let mut command = Command::new(program("redis-cli"));
    let output = command.args(["--cluster", "doctor", &format!("127.0.0.1:{}", cluster[0].port)]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn cluster_forget_ends_a_membership_and_the_doctor_reports_each_state() {
    let mut cluster = cluster();
    assert!(!doctor(&cluster).contains("would stop the writes"));
    let ids = [cluster[4].id(), cluster[2].id()];
    cluster[4].stop();
    assert!(doctor(&cluster).contains("No replica could replace"));
    wait_until("the master's verdict", || cluster[0].call(&["CLUSTER", "INFO"]).text().contains("failover_possible:0"));
    cluster[0].call_ok(&["CLUSTER", "FORGET", &ids[0]]);
    wait_for_group(&cluster, &[0, 2]);
    let report = doctor(&cluster);
    assert!(report.contains("would stop the writes") && !report.contains("No replica could replace"), "{report}");

    cluster[2].stop();
    cluster[0].call_ok(&["CLUSTER", "FORGET", &ids[1]]);
    let mut new = node();
    new.start();
    new.call_ok(&["CLUSTER", "MEET", "127.0.0.1", &cluster[0].port.to_string()]);
    wait_until("the new node to follow", || new.call(&["CLUSTER", "REPLICATE", &cluster[0].id()]) == status("OK"));
    wait_until("a write", || cluster[0].call(&["APPEND", KEY, "!"]) == Reply::Int(5));
}

#[test]
#[ignore = "slow"]
fn master_serves_slots_that_were_added_to_its_nodes_conf() {
    let mut cluster = cluster();
    cluster[0].call_ok(&["CLUSTER", "DELSLOTS", "0"]);
    wait_until("the record to change", || cluster[0].client().info("ack_group_report").contains(";1-"));
    cluster.0.iter_mut().rev().for_each(Node::stop);
    let text = cluster[0].dir().read("nodes.conf").replace("connected 1-", "connected 0-");
    cluster[0].dir().write("nodes.conf", &text);
    cluster.0.iter_mut().for_each(Node::start);
    assert_eq!(wait_for_key(&cluster), 0);
    wait_until("the slot to be recorded", || cluster[2].client().info("ack_group_report").contains(";0-"));
}

#[test]
#[ignore = "slow"]
fn master_is_restored_beside_replicas_that_may_not_fail_over() {
    let mut cluster = cluster();
    let set_no_failover = |cluster: &Cluster, value: &str| {
        for replica in [2, 4] {
            cluster[replica].call_ok(&["CONFIG", "SET", "cluster-replica-no-failover", value]);
        }
    };
    set_no_failover(&cluster, "yes");
    cluster[0].stop();
    std::fs::remove_file(cluster[0].dir().join(&format!("ack-group-{}", cluster[0].port))).unwrap();
    cluster[0].start();
    assert_eq!(wait_for_key(&cluster), 0);
    set_no_failover(&cluster, "no");
    wait_for_group(&cluster, &SHARDS[0]);
}

#[test]
#[ignore = "slow"]
fn doctor_reports_whether_the_guarantee_holds() {
    let cluster = cluster();
    let doctor = || doctor(&cluster);
    assert!(doctor().contains("the guarantee of min-replicas-to-ack holds"));
    cluster[2].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "0"]);
    assert!(doctor().contains("min-replicas-to-ack is 0 on this node, but 1 on another"));
    wait_until("the master's reason", || {
        doctor().contains("The guarantee of min-replicas-to-ack does not hold: replica")
    });
}

#[test]
#[ignore = "slow"]
fn master_that_gets_the_directive_at_an_empty_restart_hands_over_to_a_replica() {
    let mut cluster = cluster();
    cluster[0].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "0"]);
    for replica in [2, 4] {
        let has_left = || cluster[replica].client().info("ack_group_members") == "0" && cluster[replica].is_healthy();
        wait_until("the replica to leave the group", has_left);
    }
    cluster[0].kill();
    std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir")).unwrap();
    cluster[0].start();
    assert_ne!(wait_for_key(&cluster), 0);
}

#[test]
#[ignore = "slow"]
fn master_without_a_write_quorum_keeps_its_slots_and_serves_reads() {
    let mut cluster = cluster();
    // A clean shutdown takes the replicas out of the voters, so that the master keeps its write lease.
    [2, 4].into_iter().for_each(|node| cluster[node].stop());
    wait_until("writes to be rejected", || cluster[0].client().info("ack_rejects_writes") == "1");
    assert_error(migrate(&cluster, 0, 1), "too few replicas to migrate slots");
    let new = cluster.join(node());
    cluster[new].call_ok(&["CLUSTER", "REPLICATE", &cluster[0].id()]);
    wait_until("the new replica to get its marker", || cluster[new].client().info("ack_group_members") == "3");
    assert_eq!(wait_for_key(&cluster), 0);
}

#[test]
#[ignore = "slow"]
fn search_command_waits_for_the_replicas_of_other_shards() {
    let cluster = cluster();
    cluster[1].call_ok(&["FT.CREATE", "index", "SCHEMA", "text", "TEXT"]);
    [2, 4].into_iter().for_each(|node| cluster[node].signal(Signal::SIGSTOP));
    let mut writer = cluster[0].client();
    writer.try_send(&encode_request(&["HSET", "{b}document", "text", "word"])).unwrap();
    wait_until("the reply to be held", || cluster[0].client().info("ack_held_replies") != "0");
    let reply = cluster[1].call(&["FT.SEARCH", "index", "word", "TIMEOUT", "200"]);
    assert_matches!(reply, Reply::Error(_), "{reply:?}");
    [2, 4].into_iter().for_each(|node| cluster[node].signal(Signal::SIGCONT));
    let found = Reply::Array(vec![Reply::Int(1), bulk("{b}document")]);
    wait_until("the document", || cluster[1].call(&["FT.SEARCH", "index", "word", "NOCONTENT"]) == found);
}

#[test]
#[ignore = "slow"]
fn node_with_a_new_nodes_conf_ignores_its_group_file() {
    let mut cluster = cluster();
    cluster[1].kill();
    ["nodes.conf", "nodes.conf.voters"]
        .iter()
        .for_each(|name| std::fs::remove_file(cluster[1].dir().join(name)).unwrap());
    cluster[1].start();
    cluster[1].call_ok(&["CLUSTER", "ADDSLOTS", "1"]);
}

#[test]
#[ignore = "slow"]
fn cluster_info_works_right_after_a_replica_without_a_record_is_forgotten() {
    let cluster = cluster();
    // The wrong password keeps this replica from getting a record.
    let mut new = node().with("--masterauth wrong");
    new.start();
    new.call_ok(&["CLUSTER", "MEET", "127.0.0.1", &cluster[0].port.to_string()]);
    wait_until("the new node to follow", || new.call(&["CLUSTER", "REPLICATE", &cluster[0].id()]) == status("OK"));
    wait_until("its report", || new.call(&["CLUSTER", "INFO"]).text().contains("messages_module_sent"));
    let mut client = cluster[0].client();
    client.send_raw(format!("CLUSTER FORGET {}\r\nCLUSTER INFO\r\n", new.id()).as_bytes());
    assert_eq!(client.reply(), status("OK"));
    assert!(client.reply().text().contains("cluster_state:ok"));
}

#[test]
#[ignore = "slow"]
fn slots_that_are_moved_in_every_nodes_conf_stay_with_their_keys() {
    let mut cluster = cluster();
    cluster.0.iter_mut().rev().for_each(Node::stop);
    for node in &cluster.0 {
        let text = node.dir().read("nodes.conf").replace(" 0-8191", " 0-9999").replace(" 8192-", " 10000-");
        node.dir().write("nodes.conf", &text);
    }
    cluster.0.iter_mut().for_each(Node::start);
    wait_until("the refusal", || has_logged(&cluster[0], "Ignoring the slots 8192-9999"));
    wait_until("the old layout", || {
        cluster.0.iter().all(|it| it.call(&["CLUSTER", "NODES"]).text().contains(" 8192-16383"))
    });
    assert_eq!(wait_for_key(&cluster), 0);
}

#[test]
#[ignore = "slow"]
fn forgotten_replica_that_syncs_again_is_no_member() {
    let mut cluster = cluster();
    let id = cluster[4].id();
    cluster[4].stop();
    for node in [0, 1, 2, 3, 5] {
        wait_until("the node to forget it", || {
            cluster[node].call(&["CLUSTER", "FORGET", &id]);
            !cluster[node].call(&["CLUSTER", "NODES"]).text().contains(&id)
        });
    }
    wait_for_group(&cluster, &[0, 2]);
    let new = cluster.join(node());
    cluster[4].start();
    wait_until("its marker", || cluster[4].client().info("ack_group_members") == "2");
    // The master decides on new members before it adds a later replica.
    cluster[new].call_ok(&["CLUSTER", "REPLICATE", &cluster[0].id()]);
    wait_for_group(&cluster, &[0, 2, new]);
}

#[test]
#[ignore = "slow"]
fn doctor_names_the_running_replica_if_no_election_is_possible() {
    let mut cluster = cluster();
    wait_until("the replica to have the key", || cluster[4].call(&["DBSIZE"]) == Reply::Int(1));
    [0, 2].into_iter().for_each(|node| cluster[node].kill());
    for node in [0, 2] {
        std::fs::remove_dir_all(cluster[node].dir().join("appendonlydir")).unwrap();
        cluster[node].start();
    }
    wait_until("the reason", || cluster[0].client().info("ack_guarantee_reason").contains("have restarted, are"));
    assert!(cluster[0].call(&["CLUSTER", "INFO"]).text().contains("cluster_state:fail"));
    let advice = format!("127.0.0.1:{} (1 keys) probably has the newest data", cluster[4].port);
    wait_until("the advice", || doctor(&cluster).contains(&advice));
    assert!(doctor(&cluster).contains("run CLUSTER FAILOVER TAKEOVER on it"));
    let mut check = Command::new(program("redis-cli"));
    let output = check.args(["--cluster", "check", &format!("127.0.0.1:{}", cluster[1].port)]).output().unwrap();
    assert!(String::from_utf8(output.stdout).unwrap().contains("serves no data until an election"));
    assert_eq!(output.status.code(), Some(1));
    cluster[4].call_ok(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    assert_eq!(wait_for_key(&cluster), 4);
}

#[test]
#[ignore = "slow"]
fn only_replica_waits_for_a_master_that_has_continued_without_it() {
    let node = || node().with("--cluster-node-timeout 2000");
    let mut cluster = Cluster::from_nodes((0..6).map(|_| node()).collect(), 3);
    wait_for_group(&cluster, &[0, 3]);
    cluster[3].stop();
    cluster[0].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "0"]);
    wait_until("a write", || cluster[0].call(&["SET", KEY, "kept"]) == status("OK"));
    cluster[0].stop();
    cluster[3].start();
    wait_until("the refusal", || has_logged(&cluster[3], "may have continued without this replica"));
    // The master returns, and crashes before the replica has synced.
    let waits = |node: &Node| node.client().info("ack_guarantee_reason").contains("may have continued");
    cluster[3].call_ok(&["CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong"]);
    cluster[0].start();
    wait_until("the master's return", || !waits(&cluster[3]));
    cluster[0].kill();
    wait_until("the second refusal", || waits(&cluster[3]));
    cluster[3].call_ok(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]);
    cluster[0].start();
    wait_for_group(&cluster, &[0, 3]);
    wait_for_key(&cluster);
}

#[test]
#[ignore = "slow"]
fn switching_the_directive_off_does_not_erase_a_replica_that_kept_running() {
    let mut cluster = cluster();
    let length = cluster[0].last_incr_file().metadata().unwrap().len() as usize;
    cluster[0].call_ok(&["SET", "{b}late", "1"]);
    wait_until("the replica to have both keys", || cluster[4].call(&["DBSIZE"]) == Reply::Int(2));
    [0, 2].into_iter().for_each(|node| cluster[node].kill());
    cluster[0].edit_aof(|bytes| bytes.truncate(length));
    // The copy has another inode. As after a power loss, the group file does not show that it is complete.
    let (aof, copy) = (cluster[0].last_incr_file(), cluster[0].dir().join("copy"));
    std::fs::copy(&aof, &copy).unwrap();
    std::fs::rename(&copy, &aof).unwrap();
    cluster[0].start();
    wait_until("the replica's report", || cluster[0].client().info("ack_guarantee_reason").contains("restarted, are"));
    let switch_off = ["CONFIG", "SET", "min-replicas-to-ack", "0"];
    let refusal = format!("127.0.0.1:{} has kept running", cluster[4].port);
    assert_error(cluster[0].call(&switch_off), &refusal);
    cluster[4].call_ok(&["CONFIG", "SET", "cluster-replica-no-failover", "yes"]);
    wait_until("the flag", || cluster[0].call(&["CLUSTER", "NODES"]).text().contains("nofailover"));
    assert_error(cluster[0].call(&switch_off), &refusal);
    cluster[4].stop();
    wait_until("the master to accept it", || cluster[0].call(&switch_off) == status("OK"));
}

#[test]
#[ignore = "slow"]
fn former_members_do_not_replace_a_lone_master_while_it_loads() {
    let node = || node().with("--cluster-node-timeout 2000");
    let mut cluster = Cluster::from_nodes((0..6).map(|_| node()).collect(), 2);
    SHARDS.iter().for_each(|shard| wait_for_group(&cluster, shard));
    let can_fail_over = |node: &Node| node.call(&["CLUSTER", "INFO"]).text().contains("cluster_failover_possible:1");
    wait_until("failovers to be possible", || cluster.0.iter().all(can_fail_over));
    [2, 4].into_iter().for_each(|node| cluster[node].stop());
    cluster[0].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "0"]);
    let value = "x".repeat(1024);
    for number in 0..800 {
        wait_until("a write", || cluster[0].call(&["SET", &format!("{{b}}{number}"), &value]) == status("OK"));
    }
    cluster[0].call_ok(&["SET", KEY, "kept"]);
    cluster[0].stop();
    // The load takes four node timeouts.
    cluster[0].add_options("--key-load-delay 10000 --loading-process-events-interval-bytes 1024");
    cluster[0].start_loading();
    [2, 4].into_iter().for_each(|node| cluster[node].start());
    wait_for_group(&cluster, &SHARDS[0]);
    assert_eq!(wait_for_key(&cluster), 0);
}

#[test]
#[ignore = "slow"]
fn doctor_advises_no_takeover_while_the_master_loads() {
    let mut cluster = cluster();
    let value = "x".repeat(1024);
    (0..3_000).for_each(|number| cluster[0].call_ok(&["SET", &format!("{{b}}{number}"), &value]));
    [2, 0].into_iter().for_each(|node| cluster[node].kill());
    cluster[0].add_options("--key-load-delay 10000 --loading-process-events-interval-bytes 1024");
    cluster[0].start_loading();
    wait_until("the advice", || doctor(&cluster).contains("Wait until all nodes have loaded their data"));
}

#[test]
#[ignore = "slow"]
fn doctor_names_a_machine_with_two_nodes_of_a_shard() {
    let mut nodes = vec![node(), node(), node()];
    nodes[1..].iter_mut().for_each(|node| node.host = "127.0.0.2");
    let cluster = Cluster::from_nodes(nodes, 1);
    wait_for_group(&cluster, &[0, 1, 2]);
    let report = doctor(&cluster);
    assert!(report.contains("Machine 127.0.0.2 has 2 nodes of the shard"), "{report}");
}

#[test]
#[ignore = "slow"]
fn doctor_names_the_remedy_for_a_replica_that_has_missed_a_new_group() {
    let mut cluster = cluster();
    cluster[4].stop();
    cluster[0].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", "0"]);
    wait_until("the replica to leave", || has_logged(&cluster[2], "leaves its group") && cluster[2].is_healthy());
    wait_until("its link", || cluster[2].client().info("master_link_status") == "up");
    cluster[2].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the old master to follow", || !cluster[0].is_master());
    cluster[0].restart();
    wait_for_group(&cluster, &[0, 2]);
    cluster[4].start();
    wait_until("the remedy", || doctor(&cluster).contains("run CONFIG SET min-replicas-to-ack 0 and set it back"));
    ["0", "1"].iter().for_each(|acks| cluster[4].call_ok(&["CONFIG", "SET", "min-replicas-to-ack", acks]));
    wait_for_group(&cluster, &SHARDS[0]);
}
