//! Restarts of masters and of whole clusters: without data, with old data, with a slow load, and with a damaged
//! nodes.conf.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, cli, form, form_from, form_with, is_error, node, tool};
use crate::fixtures::nodes::{Cluster, Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, bulk, encode_request, status, wait_until};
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
    assert_start_hands_over(&mut cluster, 0, replica);
    cluster.assert_key_kept("{b}");
}

#[track_caller]
fn assert_start_hands_over(cluster: &mut Cluster, master: usize, replica: usize) {
    cluster[master].start();
    cluster.wait_at_most(PROMPTLY, "the replica serves and the old master follows it", || {
        cluster[master].is_replica_of(&cluster[replica]) && cluster.is_writable()
    });
}

/// Starts node 0, and asserts that it remains the master and that `{b}` has this value.
#[track_caller]
fn assert_start_keeps_role(cluster: &mut Cluster, value: &str) {
    cluster[0].start();
    cluster.wait_at_most(PROMPTLY, "the master serves", || cluster[0].run("SET {b}probe v") == status("OK"));
    assert_eq!(cluster[0].run("GET {b}"), bulk(value));
}

/// Forms a shard whose master has saved `{b}` as "old", and has then replicated the value "v".
fn shard_with_old_snapshot() -> Cluster {
    let cluster = form(1, 1, LONG_TIMEOUT);
    ["SET {b} old", "SAVE", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster
}

/// A full sync leaves a snapshot on the replica even without persistence.
#[test]
#[ignore = "slow"]
fn former_replica_that_restarts_from_the_snapshot_of_its_full_sync_hands_over() {
    let mut cluster = form(2, 0, LONG_TIMEOUT);
    cluster[0].ok("SET {b} old");
    let promoted = cluster.add_replica(node(LONG_TIMEOUT), 0);
    cluster.wait_for_voters(&[promoted]);
    cluster.fail_over(0, promoted);
    cluster.wait("the new master accepts writes", || cluster[promoted].run("SET {b} v") == status("OK"));
    cluster[promoted].stop();
    assert!(cluster[promoted].dir().join("dump.rdb").exists());
    assert_start_hands_over(&mut cluster, promoted, 0);
    cluster.assert_key_kept("{b}");
}

#[test]
fn master_that_crashes_after_a_snapshot_hands_over() {
    let mut cluster = shard_with_old_snapshot();
    cluster[0].kill();
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
}

#[test]
fn master_with_an_old_snapshot_hands_over_to_a_replica_whose_keys_were_all_deleted() {
    let mut cluster = shard_with_old_snapshot();
    assert_eq!(cluster[0].run("DEL {b}"), Reply::Int(1));
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    assert_start_hands_over(&mut cluster, 0, 1);
    assert_eq!(cluster.routed("GET {b}"), Reply::Nil);
}

/// The master propagates a DEL for each expired key that it loads, which takes its offset beyond that of the replica.
#[test]
fn master_whose_old_snapshot_has_expired_keys_hands_over() {
    let mut cluster = form(1, 1, LONG_TIMEOUT);
    cluster[0].ok("DEBUG SET-ACTIVE-EXPIRE 0");
    cluster[0].ok(&format!("SET {} v PX 1", "k".repeat(1000)));
    ["SET {b} old", "SAVE", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
}

fn disconnect_replica(cluster: &Cluster) {
    cluster[1].ok("CONFIG SET masteruser unknown-user masterauth wrong");
    assert_eq!(cluster[0].run("CLIENT KILL TYPE replica"), Reply::Int(1));
}

#[test]
#[ignore = "slow"]
fn master_whose_aof_lacks_writes_of_its_replica_hands_over() {
    let losses: [fn(&Node); 3] = [
        |node| node.edit_aof(|aof| aof.truncate(aof.len() - 1)),
        |node| {
            node.edit_aof(|aof| aof.truncate(aof.len() - encode_request(&["SET", "{b}", "v"]).len()));
            std::fs::remove_file(node.last_incr_file().with_extension("aof.sum")).unwrap();
        },
        |node| {
            std::fs::remove_dir_all(node.dir().join("appendonlydir")).unwrap();
            std::fs::create_dir(node.dir().join("appendonlydir")).unwrap();
            node.dir().write("appendonlydir/notes.txt", "unrelated");
        },
    ];
    for (lose, stop) in losses.into_iter().zip([Node::stop, Node::kill, Node::kill]) {
        let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --appendfsync always");
        ["SET {b} old", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
        cluster.wait_replicated(0, 1);
        stop(&mut cluster[0]);
        lose(&cluster[0]);
        assert_start_hands_over(&mut cluster, 0, 1);
        cluster.assert_key_kept("{b}");
    }
}

#[test]
#[ignore = "slow"]
fn old_copy_of_the_whole_directory_prevails_only_over_a_restarted_replica() {
    for restarts_replica in [false, true] {
        let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
        cluster[0].ok("SET {b} old");
        cluster[0].stop();
        let backup = copy_of(cluster[0].dir());
        assert_start_keeps_role(&mut cluster, "old");
        cluster[0].ok("SET {b} v");
        cluster.wait_replicated(0, 1);
        cluster[0].stop();
        cluster[0].restore(&backup);
        if restarts_replica {
            cluster[1].restart();
            assert_start_keeps_role(&mut cluster, "old");
            cluster.wait("equal data", || cluster[0].run("DEBUG DIGEST") == cluster[1].run("DEBUG DIGEST"));
        } else {
            assert_start_hands_over(&mut cluster, 0, 1);
            cluster.assert_key_kept("{b}");
        }
    }
}

/// Each WAIT adds a command to the replication stream that the AOF does not have.
#[test]
fn killed_master_with_a_whole_aof_keeps_its_role() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --appendfsync always");
    for value in ["first", "second"] {
        cluster.wait_replicated(0, 1);
        cluster[0].ok(&format!("SET {{b}} {value}"));
        let mut client = cluster[0].client();
        for _ in 0..20 {
            client.call(&["INCR", "{b}counter"]);
            assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
        }
        cluster[0].kill();
        assert_start_keeps_role(&mut cluster, value);
    }
}

/// A write to a frozen file system would block the event loop.
#[test]
fn position_file_is_not_written_for_commands_that_change_no_data() {
    let cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --repl-ping-replica-period 1");
    let mut client = cluster[0].client();
    let positions = || {
        cluster.wait_replicated(0, 1);
        // A node updates the file before it replies.
        cluster.0.iter().map(|node| (node.run("PING"), node.dir().read("nodes.conf.position"))).collect::<Vec<_>>()
    };
    client.call(&["SET", "{b}", "v"]);
    let before = positions();
    client.call(&["WAIT", "2", "1"]);
    let offset = client.info("master_repl_offset");
    wait_until("a PING", || client.info("master_repl_offset") != offset);
    assert_eq!(positions(), before);
}

/// Forms a shard with the key `{b}`, runs `commands`, stops the master and removes those commands from its AOF.
fn shard_with_undone_commands(options: &str, commands: &[&str]) -> Cluster {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, &format!("--appendonly yes --appendfsync always {options}"));
    cluster[0].ok("SET {b} wanted");
    let length = cluster[0].last_incr_file().metadata().unwrap().len() as usize;
    commands.iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster[0].stop();
    cluster[0].edit_aof(|aof| aof.truncate(length));
    cluster
}

#[test]
fn aof_without_its_flushall_prevails_over_an_empty_replica() {
    let mut cluster = shard_with_undone_commands("", &["FLUSHALL"]);
    assert_start_keeps_role(&mut cluster, "wanted");
    cluster.wait("equal data", || cluster[0].run("DEBUG DIGEST") == cluster[1].run("DEBUG DIGEST"));
}

#[test]
fn accepted_aof_prevails_over_a_running_replica() {
    for options in ["", "--aof-checksum no"] {
        let mut cluster = shard_with_undone_commands(options, &["FLUSHALL", "SET {b} later"]);
        let manifest = cluster[0].dir().join("appendonlydir/appendonly.aof.manifest");
        let accept = || tool("redis-check-aof", &format!("--accept {}", manifest.display()));
        let (is_ok, output) = accept();
        assert!(is_ok, "{output}");
        assert_start_keeps_role(&mut cluster, "wanted");
        accept();
        assert!(cluster[0].dir().join("nodes.conf.position").exists(), "the file of a running server stays");
    }
}

#[test]
fn accepting_another_aof_keeps_the_position_file_of_a_running_node() {
    let cluster = form_with(1, 0, LONG_TIMEOUT, "--appendonly yes");
    let dir = cluster[0].dir();
    cluster[0].ok("SET {b} v");
    wait_until("nodes.conf names the position file", || dir.read("nodes.conf").contains("positionFile"));
    std::fs::create_dir(dir.join("other")).unwrap();
    dir.write("other/appendonly.aof", "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
    let (is_ok, output) = tool("redis-check-aof", &format!("--accept {}", dir.join("other/appendonly.aof").display()));
    assert!(is_ok && dir.join("nodes.conf.position").exists(), "{output}");
}

#[test]
fn replica_with_a_higher_offset_of_an_earlier_history_does_not_take_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --appendfsync always");
    cluster[0].ok(&format!("MSET {{b}} old {{b}}large {}", "x".repeat(10_000)));
    cluster[0].run("BGREWRITEAOF");
    cluster.wait_replicated(0, 1);
    disconnect_replica(&cluster);
    cluster[0].kill();
    assert_start_keeps_role(&mut cluster, "old");
    for (value, stop) in ["crashed", "stopped"].into_iter().zip([Node::kill, Node::stop]) {
        cluster[0].ok(&format!("SET {{b}} {value}"));
        stop(&mut cluster[0]);
        assert_start_keeps_role(&mut cluster, value);
    }
}

#[test]
fn snapshot_prevails_over_a_replica_that_missed_several_restarts() {
    let mut cluster = shard_with_old_snapshot();
    disconnect_replica(&cluster);
    for value in ["first", "second"] {
        [&format!("SET {{b}} {value}"), "SAVE"].into_iter().for_each(|command| cluster[0].ok(command));
        cluster[0].stop();
        assert_start_keeps_role(&mut cluster, value);
    }
    cluster[0].kill();
    assert_start_keeps_role(&mut cluster, "second");
}

/// An earlier release drops the mark in nodes.conf and leaves the position file as it is.
#[test]
fn aof_of_an_earlier_release_prevails_despite_a_torn_end_and_an_old_position_file() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --appendfsync always");
    cluster[0].ok("SET {b} old");
    let old_position = cluster[0].dir().read("nodes.conf.position");
    cluster[0].stop();
    assert_start_keeps_role(&mut cluster, "old");
    cluster.wait_replicated(0, 1);
    disconnect_replica(&cluster);
    cluster[0].ok("SET {b} v");
    cluster[0].kill();
    cluster[0].edit_aof(|aof| aof.extend(b"*3\r\n$3\r\nSE"));
    let dir = cluster[0].dir();
    dir.write("nodes.conf.position", &old_position);
    dir.write("nodes.conf", &dir.read("nodes.conf").replace(" positionFile 1", ""));
    assert_start_keeps_role(&mut cluster, "v");
}

#[test]
fn aof_that_was_truncated_to_a_timestamp_prevails_over_a_running_replica() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes --aof-timestamp-enabled yes");
    cluster[0].ok("SET {b} wanted");
    let time = cluster[0].run("TIME").list()[0].text();
    cluster[0].client().wait_server_ms(1001);
    cluster[0].ok("SET {b} mistake");
    cluster[0].stop();
    let manifest = cluster[0].dir().join("appendonlydir/appendonly.aof.manifest");
    let (is_ok, output) = tool("redis-check-aof", &format!("--truncate-to-timestamp {time} {}", manifest.display()));
    assert!(is_ok, "{output}");
    assert_start_keeps_role(&mut cluster, "wanted");
}

#[test]
#[ignore = "slow"]
fn master_that_was_replaced_while_its_keys_expired_resyncs_partially() {
    let mut cluster = form_with(2, 2, LONG_TIMEOUT, "--appendonly yes");
    ["DEBUG SET-ACTIVE-EXPIRE 0", "SET {b}short v PX 1", "SET {b} v"]
        .into_iter()
        .for_each(|command| cluster[0].ok(command));
    cluster[0].stop();
    cluster[2].ok("CLUSTER FAILOVER TAKEOVER");
    assert_start_hands_over(&mut cluster, 0, 2);
    assert_eq!(cluster[2].client().info("sync_full"), "0");
}

/// Redis 6.2 and older write the AOF as a single file.
#[test]
fn master_that_restarts_from_a_single_file_aof_keeps_its_role() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    cluster[0].ok("SET {b} old");
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir")).unwrap();
    std::fs::write(cluster[0].dir().join("appendonly.aof"), encode_request(&["SET", "{b}", "only in the AOF"]))
        .unwrap();
    assert_start_keeps_role(&mut cluster, "only in the AOF");
}

#[test]
fn master_that_restarts_from_an_empty_single_file_aof_hands_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    std::fs::remove_dir_all(cluster[0].dir().join("appendonlydir")).unwrap();
    cluster[0].dir().write("appendonly.aof", "");
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
}

#[test]
fn master_that_restarts_from_an_aof_that_it_had_stopped_writing_hands_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    ["SET {b} old", "CONFIG SET appendonly no", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
}

#[test]
fn master_whose_aof_was_marked_as_stale_by_an_earlier_release_hands_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    ["SET {b} old", "CONFIG SET appendonly no", "SET {b} v"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    let dir = cluster[0].dir();
    dir.write("nodes.conf", &dir.read("nodes.conf").replace("positionFile", "staleAof"));
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
    cluster.wait("the AOF is current again", || !cluster[0].dir().read("nodes.conf").contains("staleAof"));
}

#[test]
fn master_that_restarts_from_an_aof_that_its_last_run_did_not_use_hands_over() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--appendonly yes");
    cluster[0].ok("SET {b} old");
    cluster.wait_replicated(0, 1);
    cluster[0].call_ok(&["CONFIG", "SET", "save", "3600 1"]);
    cluster[0].stop();
    cluster[0].add_options("--appendonly no");
    assert_start_keeps_role(&mut cluster, "old");
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 1);
    cluster[0].kill();
    std::fs::remove_file(cluster[0].dir().join("dump.rdb")).unwrap();
    cluster[0].add_options("--appendonly yes");
    assert_start_hands_over(&mut cluster, 0, 1);
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn master_keeps_its_role_against_a_replica_that_was_disconnected_for_longer_than_the_backlog_ttl() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--repl-backlog-ttl 1");
    cluster[0].ok("SET {b} old");
    cluster.wait_replicated(0, 1);
    disconnect_replica(&cluster);
    cluster.assert_holds_for(Duration::from_secs(3), "the master keeps its backlog", || {
        cluster[0].client().info("repl_backlog_active") == "1"
    });
    ["SET {b} v", "SAVE"].into_iter().for_each(|command| cluster[0].ok(command));
    cluster[0].kill();
    assert_start_keeps_role(&mut cluster, "v");
}

#[test]
fn restarted_master_refuses_reads_of_its_old_snapshot_despite_allow_reads_when_down() {
    let mut cluster = form_with(2, 2, LONG_TIMEOUT, "--cluster-allow-reads-when-down yes");
    ["SET {b} old", "SAVE"].into_iter().for_each(|command| cluster[0].ok(command));
    // Without a quorum, the master waits for its replica indefinitely.
    (0..4).for_each(|node| cluster[node].kill());
    cluster[0].start();
    assert!(is_error(&cluster[0].call(&["GET", "{b}"]), "CLUSTERDOWN"));
}

#[test]
fn restarted_only_master_refuses_queries_on_its_old_snapshot() {
    let mut cluster = form(1, 2, LONG_TIMEOUT);
    let has_voters = |node: &Node| node.dir().read("nodes.conf.voters").contains("settled");
    wait_until("the voters", || cluster.0.iter().all(has_voters));
    ["FT.CREATE index SCHEMA title TEXT", "SET {b} old", "SAVE"].into_iter().for_each(|command| cluster[0].ok(command));
    (0..3).for_each(|node| cluster[node].kill());
    cluster[0].start();
    assert!(is_error(&cluster[0].call(&["FT.SEARCH", "index", "*"]), "CLUSTERDOWN"));
}

#[test]
fn restarted_master_without_a_quorum_sends_its_snapshot_to_redis_cli() {
    let mut cluster = form(2, 2, LONG_TIMEOUT);
    ["SET {b} v", "SAVE"].into_iter().for_each(|command| cluster[0].ok(command));
    (0..4).for_each(|node| cluster[node].kill());
    cluster[0].start();
    let copy = cluster[0].dir().join("copy.rdb");
    cli(&format!("-p {} --rdb {}", cluster[0].port, copy.display()));
    assert!(std::fs::read(copy).unwrap().windows(3).any(|bytes| bytes == b"{b}"));
}

#[test]
fn master_that_saves_at_shutdown_keeps_its_role() {
    let mut cluster = shard_with_old_snapshot();
    cluster[0].call_ok(&["CONFIG", "SET", "save", "3600 1"]);
    cluster[0].stop();
    assert_start_keeps_role(&mut cluster, "v");
    cluster.wait("the replica has resynchronized", || cluster[0].client().info("sync_partial_ok") == "1");
}

#[test]
fn master_whose_files_are_ahead_of_its_replica_keeps_its_role() {
    for (options, persist) in [("", "SAVE"), ("--appendonly yes", "CONFIG SET appendfsync always")] {
        let mut cluster = form_with(1, 1, LONG_TIMEOUT, options);
        cluster[0].ok("SET {b} old");
        cluster.wait_replicated(0, 1);
        disconnect_replica(&cluster);
        ["SET {b} v", persist].into_iter().for_each(|command| cluster[0].ok(command));
        cluster[0].kill();
        assert_start_keeps_role(&mut cluster, "v");
    }
}

/// The replica starts first and has a newer snapshot, which is the worst order for a restore.
#[test]
fn backup_restored_while_the_replica_is_stopped_replaces_its_data() {
    let mut cluster = shard_with_old_snapshot();
    cluster[1].ok("SAVE");
    cluster.0.iter_mut().rev().for_each(Node::stop);
    cluster[1].start();
    assert_start_keeps_role(&mut cluster, "old");
    cluster.wait_replicated(0, 1);
    let mut client = cluster[1].client();
    client.call(&["READONLY"]);
    cluster.wait("the replica has the restored value", || client.call(&["GET", "{b}"]) == bulk("old"));
}

#[test]
fn backup_restored_while_the_replica_may_not_fail_over_replaces_its_data() {
    let mut cluster = shard_with_old_snapshot();
    cluster[1].ok("CONFIG SET cluster-replica-no-failover yes");
    cluster.wait("the replica announces it", || cluster[1].myself_line().contains("nofailover"));
    cluster[0].stop();
    assert_start_keeps_role(&mut cluster, "old");
}

#[test]
fn master_restarted_empty_hands_over_at_once_with_three_masters() {
    assert_empty_master_hands_over(form(3, 1, LONG_TIMEOUT), 3);
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
fn full_restart_without_persistence_serves_an_empty_dataset() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    assert_serves_after_empty_restart(cluster);
}

#[test]
#[ignore = "slow"]
fn full_restart_without_persistence_serves_with_redis_replicas() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut nodes: Vec<Node> = (0..4).map(|_| node(LONG_TIMEOUT)).collect();
    nodes[2..].iter_mut().for_each(|replica| replica.program = redis.clone());
    assert_serves_after_empty_restart(form_from(nodes, 2));
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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
    // The node starts from the previous version of the file, which must already list the other nodes.
    cluster[1].ok("CLUSTER SAVECONFIG");
    cluster[1].kill();
    let text = cluster[1].dir().read("nodes.conf");
    cluster[1].dir().write("nodes.conf", &text[..text.find("\nvars").unwrap() + "\nva".len()]);
    cluster[1].start();
    assert_eq!(cluster[1].id(), id);
    cluster.wait("all shards accept writes", || cluster.is_writable());
}
