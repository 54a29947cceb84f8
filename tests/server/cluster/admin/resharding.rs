//! Slot migration: to new masters, interrupted, and with commands in an unusual order.

use super::fixture::{
    LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, cli, close_slot, form, form_with, is_error, migrate, node, open_slot,
    slot_of, tool,
};
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Reply, bulk, encode_request, error, status};
use std::time::Duration;

/// A node timeout that is short enough to wait out after a node has joined, and long enough for a migration on a loaded
/// machine.
const MEDIUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets one node timeout pass, so that any write lease that the new node at index `added` got when it joined has
/// expired.
#[track_caller]
fn let_new_master_idle(cluster: &Cluster, added: usize) {
    cluster.assert_holds_for(MEDIUM_TIMEOUT, "the new node is a master", || cluster[added].is_master());
    cluster.wait_until_healthy();
}

/// Waits until every node agrees that `owner` has the slot.
#[track_caller]
fn wait_for_owner(cluster: &Cluster, slot: u16, owner: usize) {
    let id = Some(cluster[owner].id());
    cluster.wait_at_most(PROMPTLY, &format!("all nodes assign slot {slot} to node {owner}"), || {
        cluster.running().all(|node| node.owner_of(slot) == id)
    });
}

#[test]
#[ignore = "slow"]
fn rebalance_to_a_third_master_keeps_all_keys() {
    let mut cluster = form(2, 2, MEDIUM_TIMEOUT);
    cluster.wait_for_voters(&[]);
    // Rebalancing takes the lowest slots of each master.
    let keys_from = |first: u16| -> Vec<String> {
        let is_wanted = |key: &String| (first..first + 20).contains(&slot_of(key));
        (0..).map(|number| format!("key{number}")).filter(is_wanted).take(50).collect()
    };
    let keys = [keys_from(0), keys_from(8192)];
    cluster[0].set_all(&keys[0]);
    cluster[1].set_all(&keys[1]);

    let mut added = node(MEDIUM_TIMEOUT);
    added.start();
    let (entry, id) = (cluster[0].address(), added.id());
    cli(&format!("--cluster add-node {} {entry}", added.address()));
    cluster.0.push(added);
    cluster.wait("all nodes know the new one", || cluster.running().all(|node| node.knows_all_of(&cluster)));
    let_new_master_idle(&cluster, 4);
    // With this small weight, the rebalance moves about 40 slots instead of 5,461.
    cli(&format!("--cluster rebalance {entry} --cluster-use-empty-masters --cluster-weight {id}=0.005"));

    for slot in [0, 8192] {
        wait_for_owner(&cluster, slot, 4);
    }
    keys.iter().flatten().for_each(|key| cluster.assert_key_kept(key));
    assert!(cluster[4].is_master() && cluster.is_writable());
}

/// Moves one slot by hand from the last master to a node that has just joined.
fn move_slot_to_new_master(masters: usize) {
    let mut cluster = form(masters, 2, MEDIUM_TIMEOUT);
    cluster.wait_for_voters(&[]);
    let added = cluster.join(node(MEDIUM_TIMEOUT));
    let_new_master_idle(&cluster, added);
    let (source, target, slot) = (&cluster[masters - 1], &cluster[added], slot_of("a"));
    source.ok("MSET {a}1 v {a}2 v");
    open_slot(slot, source, target);
    migrate("{a}1", source, target);
    migrate("{a}2", source, target);
    // The target must become the slot's owner even before the source receives CLUSTER SETSLOT NODE.
    let assign = format!("CLUSTER SETSLOT {slot} NODE {}", target.id());
    target.ok(&assign);
    wait_for_owner(&cluster, slot, added);
    source.ok(&assign);

    // Adding a master changes which nodes vote. The slot must keep its new owner through that change.
    match masters {
        1 => cluster.wait_for_voters(&[0, added]),
        _ => cluster.wait("the masters vote", || cluster.running().all(|node| node.voting_rule() == "masters")),
    }
    cluster.wait_at_most(PROMPTLY, "all shards accept writes", || cluster.is_writable());
    cluster.assert_key_kept("{a}1");
    cluster.assert_key_kept("{a}2");
    assert_eq!(source.owner_of(slot), Some(target.id()));
}

#[test]
#[ignore = "slow"]
fn slot_moved_by_hand_to_a_second_master_keeps_its_keys() {
    move_slot_to_new_master(1);
}

#[test]
#[ignore = "slow"]
fn slot_moved_by_hand_to_a_third_master_keeps_its_keys() {
    move_slot_to_new_master(2);
}

/// A replica learns of a slot migration later than its master. If replicas listed migrating or importing slots,
/// `--cluster check` would find stale ones there.
#[test]
#[ignore = "slow"]
fn replicas_show_no_open_slots_and_check_passes_right_after_reshard() {
    let cluster = form(3, 2, LONG_TIMEOUT);
    let entry = cluster[0].address();
    let has_open_slot = |node: &Node| node.text("CLUSTER NODES").contains('[');
    open_slot(0, &cluster[0], &cluster[1]);
    for (master, replica, key) in [(0, 3, "{b}"), (1, 4, "{c}")] {
        cluster[master].ok(&format!("SET {key} v"));
        cluster.wait_replicated(master, replica);
        assert!(has_open_slot(&cluster[master]));
    }
    cluster.assert_holds_for(SHORT_TIMEOUT / 2, "no replica shows an open slot", || {
        !cluster.0[3..].iter().any(has_open_slot)
    });
    cluster.0[..2].iter().for_each(|master| master.ok("CLUSTER SETSLOT 0 STABLE"));

    let (from, to) = (cluster[0].id(), cluster[1].id());
    let options = "--cluster-slots 5 --cluster-yes --cluster-key-by-key";
    cli(&format!("--cluster reshard {entry} --cluster-from {from} --cluster-to {to} {options}"));
    assert!(!cluster.running().any(has_open_slot));
    wait_for_owner(&cluster, 4, 1);
    cli(&format!("--cluster check {entry}"));
}

#[test]
fn setslot_node_at_the_source_alone_completes_the_migration() {
    let cluster = form(3, 0, LONG_TIMEOUT);
    let slot = slot_of("b");
    open_slot(slot, &cluster[0], &cluster[1]);
    cluster[0].ok(&format!("CLUSTER SETSLOT {slot} NODE {}", cluster[1].id()));
    cluster.wait_at_most(PROMPTLY, "the target serves the slot", || cluster[1].run("SET {b} v") == status("OK"));
    wait_for_owner(&cluster, slot, 1);
}

#[test]
fn setslot_migrating_to_the_node_itself_is_refused() {
    let mut master = node(LONG_TIMEOUT);
    master.start();
    master.ok("CLUSTER ADDSLOTS 0");
    for command in ["0 MIGRATING", "1 IMPORTING"] {
        let reply = master.run(&format!("CLUSTER SETSLOT {command} {}", master.id()));
        assert!(is_error(&reply, "ERR"), "{command}: {reply:?}");
    }
    assert!(!master.myself_line().contains('['));
}

#[test]
fn config_set_allow_replica_migration_applies_to_the_next_pipelined_command() {
    let mut cluster = form(3, 0, LONG_TIMEOUT);
    let small = cluster.join(node(LONG_TIMEOUT));
    open_slot(0, &cluster[0], &cluster[small]);
    close_slot(0, &cluster[0], &cluster[small]);
    wait_for_owner(&cluster, 0, small);

    open_slot(0, &cluster[small], &cluster[0]);
    let mut client = cluster[small].client();
    let disable = encode_request(&["CONFIG", "SET", "cluster-allow-replica-migration", "no"]);
    client.send_raw(&[disable, encode_request(&["CLUSTER", "SETSLOT", "0", "NODE", &cluster[0].id()])].concat());
    assert_eq!((client.reply(), client.reply()), (status("OK"), status("OK")));
    assert!(cluster[small].is_master(), "the master became a replica when it gave up its last slot");
}

#[test]
#[ignore = "slow"]
fn promoted_replica_continues_an_open_migration_and_keeps_a_slot_just_imported() {
    let mut cluster = form(3, 1, SHORT_TIMEOUT);
    let (leaving, arriving) = (slot_of("b"), slot_of("c"));
    cluster[0].ok("MSET {b}moved v {b}left v");
    cluster[1].ok("SET {c} v");
    open_slot(leaving, &cluster[0], &cluster[1]);
    migrate("{b}moved", &cluster[0], &cluster[1]);
    open_slot(arriving, &cluster[1], &cluster[0]);
    migrate("{c}", &cluster[1], &cluster[0]);
    cluster.wait_replicated(0, 3);
    close_slot(arriving, &cluster[1], &cluster[0]);
    cluster[0].kill();

    wait_for_owner(&cluster, arriving, 3);
    cluster.assert_key_kept("{c}");
    cluster.assert_key_kept("{b}left");
    let mut reply = Reply::Nil;
    cluster.wait("the new master serves", || {
        reply = cluster[3].run("GET {b}moved");
        !is_error(&reply, "CLUSTERDOWN")
    });
    assert_eq!(reply, error(&format!("ASK {leaving} {}", cluster[1].address())));
}

/// Returns the arguments that move slot 0, which has the key `{06S}`, from the first master to the second.
fn reshard_first_slot(cluster: &Cluster) -> String {
    let (entry, from, to) = (cluster[0].address(), cluster[0].id(), cluster[1].id());
    format!("--cluster reshard {entry} --cluster-from {from} --cluster-to {to} --cluster-slots 1 --cluster-yes")
}

/// Gives a node a base file that lists its shard's slots.
fn rewrite_aof(cluster: &Cluster, index: usize) {
    cluster[index].run("BGREWRITEAOF");
    cluster.wait("the rewrite ends", || {
        let info = cluster[index].text("INFO persistence");
        info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
    });
}

fn wait_until_first_master_is_empty(cluster: &Cluster) {
    cluster.wait("the source deletes its copy", || cluster[0].text("INFO keyspace").trim() == "# Keyspace");
}

#[test]
fn reshard_saves_a_target_that_relies_on_save_points() {
    for method in ["--cluster-use-atomic-slot-migration", "--cluster-key-by-key"] {
        let mut cluster = form_with(2, 0, LONG_TIMEOUT, "--save 3600 1");
        cluster[0].ok("SET {06S} v");
        // This snapshot lacks the moved key, so redis-cli must begin another one.
        cluster[1].ok("SET {a} v");
        cluster[1].ok("CONFIG SET rdb-key-save-delay 300000");
        cluster[1].run("BGSAVE");
        cli(&format!("{} {method}", reshard_first_slot(&cluster)));
        cluster[1].kill();
        cluster[1].start();
        assert_eq!(cluster[1].run("CLUSTER COUNTKEYSINSLOT 0"), Reply::Int(1), "{method}");
    }
}

#[test]
fn reshard_saves_neither_a_cache_nor_a_target_with_an_aof() {
    for options in ["", "--save 3600 1 --appendonly yes"] {
        let cluster = form_with(2, 0, LONG_TIMEOUT, options);
        cluster[0].ok("SET {06S} v");
        let output = cli(&reshard_first_slot(&cluster));
        assert!(!output.contains("WARNING") && !cluster[1].dir().join("dump.rdb").exists(), "{output}");
    }
}

#[test]
fn reshard_fails_if_the_snapshot_fails_and_warns_if_it_is_refused() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, "--save 3600 1");
    cluster[0].ok("SET {06S} v");
    cluster[1].ok("ACL SETUSER default -bgsave");
    let output = cli(&reshard_first_slot(&cluster));
    assert!(output.contains("has saved the moved keys (NOPERM"), "{output}");

    cluster[1].ok("ACL SETUSER default +bgsave");
    std::fs::create_dir_all(cluster[1].dir().join("dump.rdb/in-the-way")).unwrap();
    let (succeeded, output) = tool("redis-cli", &reshard_first_slot(&cluster));
    assert!(!succeeded && output.contains("the snapshot has failed"), "{output}");
}

/// A power cut can remove `SETSLOT IMPORTING` from nodes.conf, although the AOF has the keys that followed it.
#[test]
fn former_owner_keeps_returned_keys_although_nodes_conf_lacks_the_import() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, "--appendonly yes --appendfsync always");
    cluster[0].ok("SET {06S} old");
    rewrite_aof(&cluster, 0);
    cli(&format!("{} --cluster-key-by-key", reshard_first_slot(&cluster)));
    cluster[0].ok("CLUSTER SAVECONFIG");
    let path = cluster[0].dir().join("nodes.conf");
    let before_import = std::fs::read(&path).unwrap();
    cluster[1].ok("SET {06S} new EX 3600");
    open_slot(0, &cluster[1], &cluster[0]);
    migrate("{06S}", &cluster[1], &cluster[0]);
    cluster[0].kill();
    std::fs::write(&path, before_import).unwrap();

    cluster[0].start();
    assert!(cluster[0].myself_line().contains("[0-<-"), "{}", cluster[0].myself_line());
    cluster.wait_until_healthy();
    cli(&format!("--cluster fix {} --cluster-yes", cluster[0].address()));
    assert_eq!(cluster.routed("GET {06S}"), bulk("new"));
}

#[test]
fn source_keeps_its_old_snapshot_before_it_deletes_the_moved_keys() {
    let mut cluster = form(2, 0, LONG_TIMEOUT);
    cluster[0].ok("SET {06S} v");
    cluster[0].ok("SAVE");
    let snapshot = std::fs::read(cluster[0].dir().join("dump.rdb")).unwrap();
    cli(&reshard_first_slot(&cluster));
    cluster[0].ok("CLUSTER SAVECONFIG");
    cluster[0].kill();
    cluster[0].start();
    wait_until_first_master_is_empty(&cluster);
    cluster[0].ok("SAVE");
    assert_eq!(std::fs::read(cluster[0].dir().join("dump.rdb.kept-1")).unwrap(), snapshot);
}

#[test]
fn replica_that_is_promoted_before_it_has_synced_deletes_the_moved_keys_of_its_snapshot() {
    let mut cluster = form(2, 1, LONG_TIMEOUT);
    let moved_keys = |cluster: &Cluster| cluster[2].run("CLUSTER COUNTKEYSINSLOT 0");
    cluster[0].ok("SET {06S} v");
    cluster.wait("the replica has the key", || moved_keys(&cluster) == Reply::Int(1));
    cluster[2].ok("SAVE");
    let snapshot = std::fs::read(cluster[2].dir().join("dump.rdb")).unwrap();
    cli(&reshard_first_slot(&cluster));
    wait_for_owner(&cluster, 0, 1);
    cluster[2].ok("CLUSTER SAVECONFIG");
    [2, 0].into_iter().for_each(|index| cluster[index].kill());

    cluster[2].start();
    cluster[2].ok("CLUSTER FAILOVER TAKEOVER");
    assert!(!cluster[2].myself_line().contains('['), "{}", cluster[2].myself_line());
    cluster.wait("the moved key is gone", || moved_keys(&cluster) == Reply::Int(0));
    assert_eq!(std::fs::read(cluster[2].dir().join("dump.rdb.kept-1")).unwrap(), snapshot);
}

#[test]
fn replica_that_is_promoted_before_it_has_synced_keeps_the_keys_of_a_slot_that_is_moving_back() {
    let mut cluster = form_with(2, 1, LONG_TIMEOUT, "--appendonly yes");
    let has_key = |cluster: &Cluster| cluster[2].run("CLUSTER COUNTKEYSINSLOT 0") == Reply::Int(1);
    cluster[0].ok("SET {06S} v");
    cluster.wait("the replica has the key", || has_key(&cluster));
    rewrite_aof(&cluster, 2);
    cli(&reshard_first_slot(&cluster));
    wait_for_owner(&cluster, 0, 1);
    wait_until_first_master_is_empty(&cluster);
    cluster.wait("the replica has deleted the key", || cluster[2].run("DBSIZE") == Reply::Int(0));
    open_slot(0, &cluster[1], &cluster[0]);
    migrate("{06S}", &cluster[1], &cluster[0]);
    cluster.wait("the replica has the key again", || has_key(&cluster));
    cluster[0].kill();
    cluster[2].restart();

    cluster[2].ok("CLUSTER FAILOVER TAKEOVER");
    assert!(cluster[2].myself_line().contains("[0-<-"), "{}", cluster[2].myself_line());
    assert!(has_key(&cluster));
}

/// A power cut can remove the move from the source's AOF, although nodes.conf has it. An earlier import of the key must
/// not pass for a move back.
#[test]
fn source_keeps_its_aof_before_it_deletes_the_moved_keys() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, "--appendonly yes --aof-checksum no");
    rewrite_aof(&cluster, 0);
    // A standalone server sends RESTORE, so the key comes from a cluster node of its own.
    let other = form(1, 0, LONG_TIMEOUT);
    other[0].ok("SET {06S} v");
    migrate("{06S}", &other[0], &cluster[0]);
    cluster.wait("the AOF has the key", || {
        std::fs::read(cluster[0].last_incr_file()).unwrap().windows(5).any(|it| it == b"{06S}")
    });
    let incr_file = cluster[0].last_incr_file();
    let before_move = std::fs::read(&incr_file).unwrap();
    cli(&format!("{} --cluster-key-by-key", reshard_first_slot(&cluster)));
    cluster[0].ok("CLUSTER SAVECONFIG");
    cluster[0].kill();
    std::fs::write(&incr_file, &before_move).unwrap();

    cluster[0].start();
    wait_until_first_master_is_empty(&cluster);
    let copy = cluster[0].dir().join("appendonlydir.appendonly.aof.kept-1").join(incr_file.file_name().unwrap());
    assert_eq!(std::fs::read(copy).unwrap(), before_move);
}
