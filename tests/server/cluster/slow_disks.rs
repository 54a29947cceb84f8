//! Nodes whose fsyncs hang or fail. The simulator covers the timing.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::fixtures::disk::{server_with_controlled_fsync, server_with_preload};
use crate::fixtures::nodes::{Cluster, Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{
    Reply, TEST_TIMEOUT, TempDir, binary, bulk, cluster_ports, encode_request, poll_until, status, wait_until,
};

/// Returns the masters, followed by one replica for each.
fn cluster_of(tools: &TempDir, masters: usize) -> Option<Cluster> {
    let program = server_with_controlled_fsync(tools)?;
    Some(Cluster::from_nodes((0..2 * masters).map(|_| Node::new(program.clone())).collect(), masters))
}

/// Returns two masters, and the replicas 2 and 3. Node 1 is a voter.
fn two_plus_two(tools: &TempDir) -> Option<Cluster> {
    let cluster = cluster_of(tools, 2)?;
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

/// Kills master 0, and lets replica 2 win on a disk that hangs from the moment of its vote request.
fn elect_replica_on_a_hung_disk(cluster: &mut Cluster) {
    cluster[1].dir().write("hang", "");
    cluster[0].kill();
    wait_for_log(&cluster[1], "Failover auth granted");
    assert_eq!(cluster[1].call(&["PING"]), status("PONG"));
    assert!(!cluster[2].log().contains("Failover election won"));
    cluster[2].dir().write("hang", "");
    repair(&cluster[1], "hang");
    wait_for_log(&cluster[2], "Failover election won");
}

#[test]
fn winner_answers_but_accepts_no_write_until_its_role_is_durable() {
    let tools = TempDir::new();
    let Some(mut cluster) = two_plus_two(&tools) else { return };
    let key = cluster.tag_of(0);
    elect_replica_on_a_hung_disk(&mut cluster);
    let mut writer = cluster[2].client();
    writer.send(&["SET", &key, "1"]);
    cluster[2].client().wait_server_ms(1_500);
    assert_eq!(cluster[2].call(&["EXISTS", &key]), Reply::Int(0));
    repair(&cluster[2], "hang");
    assert_eq!(writer.reply(), status("OK"));
}

#[test]
fn winner_that_is_killed_during_its_fsync_restarts_as_the_master() {
    let tools = TempDir::new();
    let Some(mut cluster) = two_plus_two(&tools) else { return };
    let key = cluster.tag_of(0);
    elect_replica_on_a_hung_disk(&mut cluster);
    wait_until("nodes.conf has the claim", || cluster[2].dir().read("nodes.conf").contains("myself,master"));
    cluster[2].kill();
    repair(&cluster[2], "hang");
    cluster[2].start();
    wait_until("the winner accepts writes", || cluster[2].call(&["SET", &key, "1"]) == status("OK"));
}

#[test]
fn replica_whose_fsync_hangs_does_not_replace_its_master_at_the_next_start() {
    let tools = TempDir::new();
    let Some(mut cluster) = cluster_of(&tools, 3) else { return };
    let key = cluster.tag_of(0);
    cluster[3].dir().write("hang", "");
    cluster[3].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_for_log(&cluster[3], "Manual failover timed out");
    assert!(!cluster[0].log().contains("Manual failover requested"));
    cluster[3].kill();
    cluster[0].call_ok(&["SET", &key, "1"]);
    repair(&cluster[3], "hang");
    cluster[3].start();
    wait_until("the replica follows its master", || cluster[3].is_replica_of(&cluster[0]));
    assert_eq!(cluster[0].call(&["GET", &key]).text(), "1");
}

#[test]
fn winner_that_has_lost_its_role_in_a_power_failure_loses_no_data() {
    let tools = TempDir::new();
    let Some(mut cluster) = cluster_of(&tools, 3) else { return };
    let key = cluster.tag_of(0);
    cluster[0].call_ok(&["SET", &key, "1"]);
    let before = cluster[3].dir().read("nodes.conf");
    cluster[3].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the master follows the winner", || cluster[0].is_replica_of(&cluster[3]));
    cluster[3].kill();
    cluster[3].dir().write("nodes.conf", &before);
    cluster[3].start();
    wait_until("a master has the key", || [0, 3].iter().any(|node| cluster[*node].call(&["GET", &key]).text() == "1"));
}

#[test]
#[ignore = "slow"]
fn master_that_is_restored_from_its_time_as_a_replica_erases_no_restarted_replica() {
    for (masters, loads_slowly) in [(2, false), (3, true)] {
        let nodes = (0..2 * masters).map(|_| Node::new(binary()).with("--appendonly yes"));
        let mut cluster = Cluster::from_nodes(nodes.collect(), masters);
        let (key, restored) = (cluster.tag_of(0), masters);
        let write = |node: &Node, value| {
            let mut client = node.client();
            wait_until("a write", || client.call(&["SET", &key, value]) == status("OK"));
            assert_eq!(client.call(&["WAITAOF", "1", "1", "0"]), Reply::Array(vec![Reply::Int(1), Reply::Int(1)]));
        };
        write(&cluster[0], "old");
        cluster[restored].signal(Signal::SIGSTOP);
        let backup = copy_of(cluster[restored].dir());
        cluster[restored].signal(Signal::SIGCONT);
        cluster[restored].call_ok(&["CLUSTER", "FAILOVER"]);
        wait_until("the master follows the winner", || cluster[0].is_replica_of(&cluster[restored]));
        (0..5).for_each(|_| write(&cluster[restored], "new"));
        [restored, 0].into_iter().for_each(|node| cluster[node].kill());
        cluster[restored].restore(&backup);
        cluster[restored].start();
        cluster[0].add_options(if loads_slowly { "--key-load-delay 500000" } else { "--key-load-delay 0" });
        cluster[0].start();
        let value = || [0, restored].map(|node| cluster[node].call(&["GET", &key]));
        wait_until("a master serves", || value().iter().any(|reply| [bulk("old"), bulk("new")].contains(reply)));
        assert!(value().contains(&bulk("new")), "{:?}", value());
    }
}

#[test]
#[ignore = "slow"]
fn master_that_is_restored_from_its_time_as_a_replica_erases_no_redis_replica() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut cluster = Cluster::form(vec![redis, binary(), binary(), binary()], 3);
    let key = cluster.tag_of(0);
    cluster[3].stop();
    let backup = copy_of(cluster[3].dir());
    cluster[3].start();
    cluster.wait_until_healthy();
    cluster[3].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the master follows the winner", || cluster[0].is_replica_of(&cluster[3]));
    wait_until("a write", || cluster[3].call(&["SET", &key, "new"]) == status("OK"));
    wait_until("the replica has the key", || cluster[0].call(&["DBSIZE"]) == Reply::Int(1));
    cluster[3].kill();
    cluster[3].restore(&backup);
    cluster[3].start();
    let is_down = || cluster[1].call(&["CLUSTER", "INFO"]).text().contains("cluster_state:fail");
    wait_until("an outage or a promotion", || is_down() || cluster[3].log().contains("does not record"));
    assert!(!cluster[3].is_master() && cluster[0].call(&["DBSIZE"]) == Reply::Int(1));
}

#[test]
#[ignore = "slow"]
fn winner_that_has_lost_its_role_in_a_power_failure_replaces_its_redis_master_again() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut cluster = Cluster::form(vec![redis, binary(), binary(), binary()], 3);
    let (key, before) = (cluster.tag_of(0), cluster[3].dir().read("nodes.conf"));
    cluster[0].call_ok(&["SET", &key, "1"]);
    cluster[3].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the master follows the winner", || cluster[0].is_replica_of(&cluster[3]));
    cluster[3].kill();
    // A candidate stores the reservation of 50 epochs before it requests votes.
    let (head, rest) = before.split_once("currentEpoch ").unwrap();
    let (epoch, rest) = rest.split_once(' ').unwrap();
    cluster[3].dir().write("nodes.conf", &format!("{head}currentEpoch {} {rest}", epoch.parse::<u64>().unwrap() + 50));
    cluster[3].start();
    wait_until("the winner serves the key", || cluster[3].call(&["GET", &key]) == bulk("1"));
}

#[test]
#[ignore = "slow"]
fn copy_of_a_master_at_another_address_causes_no_failover() {
    let cluster = Cluster::form(vec![binary(); 6], 3);
    let (master, key) = (&cluster[0], cluster.tag_of(0));
    master.call_ok(&["SET", &key, "old"]);
    master.call_ok(&["SAVE"]);
    let mut client = master.client();
    assert_eq!([client.call(&["SET", &key, "new"]), client.call(&["WAIT", "1", "0"])], [status("OK"), Reply::Int(1)]);
    let mut copy = Node::new(binary()).with("--appendonly no");
    for name in ["dump.rdb", "nodes.conf"] {
        fs::copy(master.dir().join(name), copy.dir().join(name)).unwrap();
    }
    copy.start();
    wait_for_log(&copy, "Asking it to take over");
    // The copy repeats its request ten times a second, and the replica may obey after one second.
    wait_until("fifty requests", || {
        let info = cluster[3].call(&["CLUSTER", "INFO"]).text();
        let count = info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_mfstart_received:"));
        count.is_some_and(|count| count.parse::<u32>().unwrap() >= 50) || !master.is_master()
    });
    assert!(master.is_master() && !cluster[3].log().contains("Starting a forced failover"));
}

#[test]
#[ignore = "slow"]
fn busy_replica_takes_over_from_a_master_that_has_restarted_at_another_address() {
    let cluster = Cluster::with_timeout(vec![binary(); 6], 3, Duration::from_secs(60));
    let (master, replica, key) = (&cluster[0], &cluster[3], cluster.tag_of(0));
    let knows_roles = |node: &Node| node.call(&["CLUSTER", "NODES"]).text().matches("slave").count() == 3;
    wait_until("all nodes to know the replicas", || cluster.0.iter().all(knows_roles));
    master.call_ok(&["SET", &key, "old"]);
    master.call_ok(&["SAVE"]);
    let mut client = master.client();
    assert_eq!([client.call(&["SET", &key, "new"]), client.call(&["WAIT", "1", "0"])], [status("OK"), Reply::Int(1)]);
    // The connections of a frozen process stay open, like those of a machine that has lost power.
    master.signal(Signal::SIGSTOP);
    let mut moved = Node::new(binary()).with("--appendonly no");
    for name in ["dump.rdb", "nodes.conf"] {
        fs::copy(master.dir().join(name), moved.dir().join(name)).unwrap();
    }
    moved.start();
    wait_until("the end of the requests", || {
        replica.call_ok(&["DEBUG", "SLEEP", "0.35"]);
        replica.client().wait_server_ms(300);
        replica.is_master() || moved.log().contains("No replica has taken over")
    });
    wait_until("the replica serves the newer value", || replica.call(&["GET", &key]) == bulk("new"));
}

#[test]
fn node_keeps_its_identity_and_slots_if_all_files_since_the_last_fsync_are_damaged() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let node = &mut Node::new(program);
    node.start();
    node.call_ok(&["CLUSTER", "ADDSLOTSRANGE", "0", "100"]);
    type Damage = fn(&[u8]) -> Vec<u8>;
    let damages: [Damage; 4] = [
        |_| Vec::new(),
        |bytes| bytes[..bytes.len() / 2].to_vec(),
        |bytes| vec![0; bytes.len()],
        |bytes| [&bytes[..45], &[0; 20], &bytes[65..]].concat(),
    ];
    let id = node.id();
    for (slot, damage) in damages.into_iter().enumerate() {
        let slot = slot.to_string();
        node.call_ok(&["CLUSTER", "DELSLOTS", &slot]);
        node.call_ok(&["CLUSTER", "SAVECONFIG"]);
        node.dir().write("hang", "");
        let (slots, durable) = (own_slots(node), copy_of(node.dir()));
        for command in ["ADDSLOTS", "DELSLOTS", "ADDSLOTS", "DELSLOTS"] {
            node.call_ok(&["CLUSTER", command, &slot]);
            node.client().wait_server_ms(150);
        }
        node.kill();
        repair(node, "hang");
        for name in ["nodes.conf", "nodes.conf.before", "nodes.conf.before2"] {
            let bytes = fs::read(node.dir().join(name)).unwrap();
            if fs::read(durable.join(name)).ok().as_ref() != Some(&bytes) {
                fs::write(node.dir().join(name), damage(&bytes)).unwrap();
            }
        }
        node.start();
        assert_eq!((node.id(), own_slots(node)), (id.clone(), slots));
    }
    node.kill();
    node.dir().write("nodes.conf", "");
    node.start();
    assert!(node.log().contains("To start as a new node, remove the file"));
}

fn own_slots(node: &Node) -> String {
    node.myself_line().split_once("connected").unwrap().1.to_owned()
}

#[test]
fn first_start_that_is_interrupted_during_an_fsync_leaves_no_damaged_file() {
    let (tools, dir) = (TempDir::new(), TempDir::new());
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    dir.write("hang", "");
    let mut command = Command::new(program);
    command.args(["--cluster-enabled", "yes", "--port", &cluster_ports(1).to_string()]);
    let mut child = command.current_dir(dir.path()).stdout(Stdio::null()).spawn().unwrap();
    let temp = format!("nodes.conf.tmp-{}", child.id());
    let is_waiting = poll_until(TEST_TIMEOUT, || dir.read(&temp).contains("myself"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(is_waiting && dir.read("nodes.conf").is_empty());
    assert!(!dir.join("nodes.conf.before").exists() && !dir.join("nodes.conf.before2").exists());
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
    // If the replica has already reconnected, this reply waits for its acknowledgement too.
    let mut admin = master.client();
    admin.send(&["CONFIG", "SET", "min-replicas-to-ack", "1"]);
    wait_for_log(master, "Accepting writes (min-replicas-to-ack)");
    let mut writer = master.client();
    writer.send(&["SET", &key, "1"]);
    wait_until("the replica has the write", || replica.call(&["INFO", "keyspace"]).text().contains("keys=1"));
    let received: u64 = replica.client().info("slave_repl_offset").parse().unwrap();
    let link = master.client().info("slave0");
    let acknowledged: u64 = link.split(',').find_map(|it| it.strip_prefix("offset=")).unwrap().parse().unwrap();
    assert!(acknowledged < received, "{link}");
    repair(replica, "hang");
    assert_eq!([admin.reply(), writer.reply()], [status("OK"), status("OK")]);
}

/// After a failed fsync, a file stays readable and its next fsync succeeds, although the disk lacks its data.
#[test]
fn starts_after_an_unfinished_sync_keep_the_last_durable_backup() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let node = &mut Node::new(program);
    node.start();
    node.call_ok(&["CLUSTER", "ADDSLOTSRANGE", "0", "100"]);
    node.call_ok(&["CLUSTER", "SAVECONFIG"]);
    node.dir().write("hang", "");
    node.call_ok(&["CLUSTER", "ADDSLOTS", "101"]);
    let (mut unsynced, mut durable) = ("nodes.conf.before", "nodes.conf.before2");
    wait_until("a backup whose fsync hangs", || {
        std::mem::swap(&mut unsynced, &mut durable);
        node.dir().read(unsynced).contains(" 0-101\n")
    });
    node.kill();
    repair(node, "hang");
    let text = node.dir().read(durable);
    assert!(text.contains(" 0-100\n"), "{text}");

    node.dir().write("fail", "");
    node.start();
    assert!(node.call(&["CLUSTER", "SAVECONFIG"]).text().starts_with("ERR"));
    node.kill();
    assert_eq!(node.dir().read(durable), text);

    // Only the fsyncs of new backups still fail.
    let faults = [unsynced, durable].map(|name| format!("{name}.tmp.fail"));
    faults.iter().for_each(|fault| _ = node.dir().write(fault, ""));
    repair(node, "fail");
    node.start();
    node.call_ok(&["CLUSTER", "ADDSLOTS", "102"]);
    assert!(node.call(&["CLUSTER", "SAVECONFIG"]).text().starts_with("ERR"));
    assert_eq!(node.dir().read(durable), text);

    // The second durable backup replaces the old one.
    faults.iter().for_each(|fault| repair(node, fault));
    for name in [unsynced, durable] {
        node.call_ok(&["CLUSTER", "SAVECONFIG"]);
        wait_until("a new backup", || node.dir().read(name).contains(" 0-102\n"));
    }
}

#[test]
fn backup_whose_fsync_fails_does_not_count_as_durable() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let node = &mut Node::new(program);
    node.start();
    node.call_ok(&["CLUSTER", "ADDSLOTS", "0"]);
    node.call_ok(&["CLUSTER", "SAVECONFIG"]);
    let backups = ["nodes.conf.before", "nodes.conf.before2"];
    backups.iter().for_each(|name| _ = node.dir().write(&format!("{name}.fail"), ""));
    node.call_ok(&["CLUSTER", "ADDSLOTS", "1"]);
    for _ in 0..2 {
        assert!(node.call(&["CLUSTER", "SAVECONFIG"]).text().starts_with("ERR"));
    }
    assert!(backups.iter().any(|name| node.dir().read(name).contains("connected 0\n")));
}

/// Reports ext4 while the node's directory has the file `ext4`, and XFS otherwise. `fallocate` creates the file
/// `allocated`. An fsync that finds the file `hang` creates `hanging`, and waits.
const MARKED_ALLOCATIONS: &str = r#"#include <fcntl.h>
#include <linux/magic.h>
#include <unistd.h>
int fstatfs64(int fd, long *type) {
    *type = access("ext4", F_OK) == 0 ? EXT4_SUPER_MAGIC : XFS_SUPER_MAGIC;
    return 0;
}
int fallocate(int fd, int mode, off_t offset, off_t length) { return close(creat("allocated", 0600)); }
int fsync(int fd) {
    if (access("hang", F_OK) == 0) close(creat("hanging", 0600));
    while (access("hang", F_OK) == 0) usleep(5000);
    return 0;
}
"#;

/// The allocation keeps slot commands from blocking the event loop on ext4, but would block it on XFS.
#[test]
fn nodes_conf_is_preallocated_only_on_ext4_during_a_sync() {
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, MARKED_ALLOCATIONS) else { return };
    let mut node = Node::new(program).with("--appendonly no");
    node.start();
    let has = |name| node.dir().join(name).exists();
    node.dir().write("ext4", "");
    node.call_ok(&["CLUSTER", "SAVECONFIG"]);
    assert!(!has("allocated"), "SAVECONFIG begins its own sync");

    fs::remove_file(node.dir().join("ext4")).unwrap();
    node.dir().write("hang", "");
    node.call_ok(&["CLUSTER", "ADDSLOTS", "0"]);
    wait_until("a sync that nothing waits for", || has("hanging"));
    node.call_ok(&["CLUSTER", "ADDSLOTS", "1"]);
    assert!(!has("allocated"));

    node.dir().write("ext4", "");
    // The hanging fsync may be another file's. The sync of nodes.conf then begins at the next tick.
    let mut slot = 1;
    wait_until("an allocation", || {
        slot += 1;
        node.call_ok(&["CLUSTER", "ADDSLOTS", &slot.to_string()]);
        has("allocated")
    });
    assert!(node.dir().read("nodes.conf").contains(&format!(" 0-{slot}\n")));
}

/// Delays the replacement of a backup, and marks it with the file `unsynced`. A directory's fsync renames that file.
const MARKED_BACKUPS: &str = r#"#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
int unlink(const char *path) {
    if (strstr(path, "nodes.conf.before")) {
        usleep(100000);
        close(creat("unsynced", 0600));
    }
    return unlinkat(AT_FDCWD, path, 0);
}
int fsync(int fd) {
    struct stat file;
    if (fstat(fd, &file) == 0 && S_ISDIR(file.st_mode)) rename("unsynced", "synced");
    return 0;
}
"#;

#[test]
fn directory_is_fsynced_after_a_backup_was_replaced() {
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, MARKED_BACKUPS) else { return };
    let mut node = Node::new(program).with("--appendonly no");
    node.start();
    node.call_ok(&["CLUSTER", "SAVECONFIG"]);
    wait_until("the fsync of the directory", || !node.dir().join("unsynced").exists());
    assert!(node.dir().join("synced").exists());
}

/// Opens slots 0 to `count - 1` from node 0 to node 1, which then needs a new epoch to take them. Returns the requests
/// that end their migration.
fn open_slots(cluster: &Cluster, count: usize) -> Vec<Vec<u8>> {
    let (source, target) = (cluster[0].id(), cluster[1].id());
    let bumped = cluster[0].call(&["CLUSTER", "BUMPEPOCH"]).text();
    let epoch = bumped.split_once(' ').unwrap().1;
    wait_until("the target knows the source's epoch", || cluster[1].column_of(&source, 6) == epoch);
    let open = |slot: String| {
        cluster[1].call_ok(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source]);
        cluster[0].call_ok(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target]);
        encode_request(&["CLUSTER", "SETSLOT", &slot, "NODE", &target])
    };
    (0..count).map(|slot| slot.to_string()).map(open).collect()
}

#[test]
fn target_whose_fsync_hangs_serves_clients_and_takes_the_slot_only_afterwards() {
    let tools = TempDir::new();
    let Some(cluster) = two_plus_two(&tools) else { return };
    let (target, id, requests) = (&cluster[1], cluster[1].id(), open_slots(&cluster, 2));
    target.dir().write("hang", "");
    let reply = target.call(&["CLUSTER", "SETSLOT", "0", "NODE", &id, "TIMEOUT", "100"]);
    assert!(reply.text().starts_with("ERR Timed out"), "{reply:?}");
    let mut admins = [target.client(), target.client()];
    admins.iter_mut().zip(&requests).for_each(|(admin, request)| admin.send_raw(request));
    wait_until("both commands wait", || target.client().info("blocked_clients") == "2");
    target.call_ok(&["CLUSTER", "SETSLOT", "1", "STABLE"]);
    assert!(admins[1].reply().text().starts_with("ERR Another CLUSTER SETSLOT"));
    assert_eq!(target.owner_of(0), Some(cluster[0].id()));
    repair(target, "hang");
    assert_eq!(admins[0].reply(), status("OK"));
    assert_eq!([target.owner_of(0), target.owner_of(1)], [Some(id), Some(cluster[0].id())]);
}

#[test]
#[ignore = "slow"]
fn target_whose_fsync_hangs_until_its_replica_takes_over_becomes_a_replica() {
    let tools = TempDir::new();
    let Some(cluster) = two_plus_two(&tools) else { return };
    let (target, heir, requests) = (&cluster[1], &cluster[3], open_slots(&cluster, 1));
    target.dir().write("hang", "");
    let mut admin = target.client();
    admin.send_raw(&requests[0]);
    let key = cluster.tag_of(1);
    wait_until("the replica takes over", || heir.call(&["SET", &key, "1"]) == status("OK"));
    repair(target, "hang");
    assert_ne!(admin.reply(), status("OK"));
    wait_until("the target follows its successor", || target.is_replica_of(heir));
    heir.call_ok(&["CLUSTER", "SETSLOT", "0", "NODE", &heir.id()]);
    wait_until("the source gives the slot up", || cluster[0].owner_of(0) == Some(heir.id()));
    assert_eq!(heir.call(&["GET", &key]), bulk("1"));
}

#[test]
fn setslot_node_is_answered_in_a_pipeline_a_transaction_and_beside_a_stalled_replica() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 2, Duration::from_secs(60));
    let (target, id, requests) = (&cluster[1], cluster[1].id(), open_slots(&cluster, 22));
    let mut admin = target.client();
    admin.send_raw(&[encode_request(&["MULTI"]), requests[0].clone(), encode_request(&["EXEC"])].concat());
    let replies = [admin.reply(), admin.reply(), admin.reply()];
    assert_eq!(replies, [status("OK"), status("QUEUED"), Reply::Array(vec![status("OK")])]);
    admin.send_raw(&requests[1..20].concat());
    (1..20).for_each(|_| assert_eq!(admin.reply(), status("OK")));
    assert!(target.dir().read("nodes.conf").contains(" 0-19 "));
    cluster[3].signal(Signal::SIGSTOP);
    admin.send_raw(&[&requests[20..].concat()[..], &encode_request(&["QUIT"])].concat());
    (0..3).for_each(|_| assert_eq!(admin.reply(), status("OK")));
    wait_until("the source gives the slots up", || cluster[0].owner_of(21).as_ref() == Some(&id));
    cluster[3].signal(Signal::SIGCONT);
    wait_until("the replica knows the slots", || cluster[3].owner_of(21).as_ref() == Some(&id));
}

/// While the file `slow` exists, replacing nodes.conf takes two seconds.
const SLOW_REPLACEMENT: &str = r#"#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>
int rename(const char *from, const char *to) {
    if (strstr(from, "nodes.conf.tmp") && access("slow", F_OK) == 0) sleep(2);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
"#;

#[test]
#[ignore = "slow"]
fn failure_flags_are_stored_later_after_a_slow_write() {
    let tools = TempDir::new();
    let Some(program) = server_with_preload(&tools, SLOW_REPLACEMENT) else { return };
    let mut cluster = Cluster::form(vec![program, binary()], 2);
    cluster[0].dir().write("slow", "");
    cluster[0].call_ok(&["CLUSTER", "SAVECONFIG"]);
    cluster[1].kill();
    cluster[0].call_ok(&["CONFIG", "SET", "cluster-node-timeout", "500"]);
    let is_stored = || cluster[0].dir().read("nodes.conf").contains(",fail");
    wait_until("the flag", || cluster[0].call(&["CLUSTER", "NODES"]).text().contains(",fail"));
    assert!(!is_stored());
    repair(&cluster[0], "slow");
    wait_until("the write of the flag", is_stored);
}
