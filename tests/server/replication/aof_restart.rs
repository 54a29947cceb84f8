//! Restarts from an AOF: a partial resync follows a clean shutdown, and a full sync follows anything that may have made
//! the data differ.

mod random;

use std::time::{Duration, Instant};

use crate::fixtures::nodes::{Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, binary, bulk, encode_request, wait_until};

fn server(options: &str) -> Node {
    let mut node = Node::new(binary()).with("--cluster-enabled no").with(options);
    node.start();
    node
}

fn replica_of(master: &Node, options: &str) -> Node {
    server(&format!("--replicaof 127.0.0.1 {} {options}", master.port))
}

/// Starts a master and a replica whose replication offset differs from the length of their AOFs.
fn pair(options: &str) -> (Node, Node) {
    let master = server(options);
    let replica = replica_of(&master, options);
    assert_converges(&master, &replica);
    master.ok("SET key value-1");
    master.run("PUBLISH news hello");
    assert_converges(&master, &replica);
    master.ok("CONFIG RESETSTAT");
    (master, replica)
}

#[track_caller]
fn assert_converges(master: &Node, replica: &Node) {
    let position = |node: &Node| ["master_replid", "master_repl_offset"].map(|field| node.client().info(field));
    wait_until("the replica to have the master's position and digest", || {
        replica.client().info("master_link_status") == "up"
            && position(master) == position(replica)
            && master.run("DEBUG DIGEST") == replica.run("DEBUG DIGEST")
    });
}

/// Waits until the replica equals the master, and returns the master's number of full syncs.
#[track_caller]
fn full_syncs(master: &Node, replica: &Node) -> u32 {
    assert_converges(master, replica);
    master.client().info("sync_full").parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn clean_restarts_need_no_full_sync_and_keep_the_selected_database() {
    for options in ["", "--aof-checksum no --rdbchecksum no", "--aof-use-rdb-preamble no --aof-timestamp-enabled yes"] {
        let (mut master, mut replica) = pair(options);
        let mut writer = master.client();
        writer.call(&["SELECT", "5"]);
        writer.call(&["INCR", "counter"]);
        assert_converges(&master, &replica);
        replica.stop();
        writer.call(&["INCR", "counter"]);
        replica.restore(&copy_of(replica.dir()));
        replica.start();
        assert!(!replica.dir().join("dump.rdb.shutdown").exists());
        assert_eq!(full_syncs(&master, &replica), 0, "{options}");

        master.run("BGREWRITEAOF");
        master.restart();
        master.run("INCR counter");
        assert_eq!(full_syncs(&master, &replica), 0, "{options}");
    }
}

/// Makes a master append PINGs and a REPLCONF GETACK to its stream, but no write.
fn send_control_commands(master: &Node) {
    let offset = || master.client().info("master_repl_offset");
    // A master sends these commands only while it has a replica.
    let _replica = replica_of(master, "");
    wait_until("the new replica to be online", || master.text("INFO replication").contains("state=online"));
    let before = offset();
    master.ok("CONFIG SET repl-ping-replica-period 1");
    wait_until("a PING", || offset() != before);
    master.run("WAIT 9 1");
}

#[test]
#[ignore = "slow"]
fn replica_that_stops_before_its_master_needs_a_full_sync_only_if_it_misses_a_write() {
    const SNAPSHOTS: &str = "--appendonly no --save 3600 1";
    let redis = redis7_binary("redis-server").map(|redis| (redis, SNAPSHOTS, false));
    let cases = [(binary(), "", false), (binary(), SNAPSHOTS, false), (binary(), SNAPSHOTS, true)];
    for (program, options, misses_write) in cases.into_iter().chain(redis) {
        let mut master = server(options);
        let mut replica =
            Node::new(program).with(&format!("--cluster-enabled no {options} --replicaof 127.0.0.1 {}", master.port));
        replica.start();
        assert_converges(&master, &replica);
        // The next start deletes this key, so the stream continues with a write.
        ["DEBUG SET-ACTIVE-EXPIRE 0", "SET key v", "SET short v PX 1"].into_iter().for_each(|it| master.ok(it));
        assert_eq!(master.run("WAIT 1 0"), Reply::Int(1));
        replica.stop();
        wait_until("the replica to disconnect", || master.client().info("connected_slaves") == "0");
        if misses_write {
            master.ok("SET key missed");
        }
        send_control_commands(&master);
        master.restart();
        replica.start();
        assert_eq!(full_syncs(&master, &replica), u32::from(misses_write), "{options}");
    }
}

#[test]
#[ignore = "slow"]
fn sub_replica_that_stops_first_needs_no_full_sync() {
    let (master, mut replica) = pair("");
    let mut last = replica_of(&replica, "");
    assert_converges(&replica, &last);
    last.stop();
    master.ok("CONFIG SET repl-ping-replica-period 1");
    let offset = replica.client().info("master_repl_offset");
    wait_until("a PING", || replica.client().info("master_repl_offset") != offset);
    replica.restart();
    last.start();
    assert_eq!(full_syncs(&replica, &last), 0);
}

#[test]
fn master_that_stops_right_after_its_promotion_accepts_a_partial_resync() {
    for options in ["", "--appendonly no --save 3600 1"] {
        let (mut old, mut promoted) = pair(options);
        old.stop();
        promoted.ok("REPLICAOF NO ONE");
        promoted.stop();
        promoted.add_options("--replicaof no one");
        promoted.start();
        old.add_options(&format!("--replicaof 127.0.0.1 {}", promoted.port));
        old.start();
        promoted.run("INCR counter");
        assert_eq!(full_syncs(&promoted, &old), 0, "{options}");
    }
}

#[test]
fn former_master_resyncs_partially_with_its_successor() {
    for has_expired_key in [false, true] {
        let (mut master, replica) = pair("");
        if has_expired_key {
            ["DEBUG SET-ACTIVE-EXPIRE 0", "SET short v PX 1"].into_iter().for_each(|command| master.ok(command));
        }
        master.stop();
        replica.ok("REPLICAOF NO ONE");
        replica.run("INCR counter");
        let started = Instant::now();
        master.start();
        master.client().wait_server_ms(100);
        master.ok(&format!("REPLICAOF 127.0.0.1 {}", replica.port));
        let may_have_deleted_key = has_expired_key && started.elapsed() >= Duration::from_secs(2);
        assert!(full_syncs(&replica, &master) == 0 || may_have_deleted_key);
    }
}

#[test]
#[ignore = "slow"]
fn altered_aof_needs_a_full_sync() {
    let edits: [fn(&mut Vec<u8>); 4] = [
        |aof| aof.truncate(aof.len() - 3),
        |aof| *aof.iter_mut().nth_back(2).unwrap() = b'2',
        |aof| aof.extend(encode_request(&["APPEND", "key", "x"])),
        |aof| aof.extend([encode_request(&["MULTI"]), encode_request(&["DEL", "key"])].concat()),
    ];
    for edit in edits {
        let (master, mut replica) = pair("--aof-checksum no");
        replica.stop();
        replica.edit_aof(edit);
        replica.start();
        assert_eq!(full_syncs(&master, &replica), 1);
    }
}

#[test]
fn accepted_edit_that_keeps_the_length_needs_a_full_sync() {
    let (mut master, replica) = pair("");
    master.stop();
    master.edit_aof(|aof| *aof = str::from_utf8(aof).unwrap().replace("value-1", "changed").into_bytes());
    let manifest = master.last_incr_file().with_file_name("appendonly.aof.manifest");
    let mut accept = std::process::Command::new(crate::harness::program("redis-check-aof"));
    assert!(accept.arg("--accept").arg(manifest).output().unwrap().status.success());
    master.start();
    assert_eq!(full_syncs(&master, &replica), 1);
    assert_eq!(replica.run("GET key"), bulk("changed"));
}

#[test]
fn own_writes_of_a_replica_need_a_full_sync() {
    let (master, mut replica) = pair("--replica-read-only no");
    let library = "#!lua name=own\nredis.register_function('f', function() return 1 end)";
    for write in [&["APPEND", "key", "x"][..], &["SWAPDB", "0", "1"], &["FUNCTION", "LOAD", library]] {
        assert!(!matches!(replica.call(write), Reply::Error(_)));
        replica.restart();
        assert_eq!(full_syncs(&master, &replica), 1, "{write:?}");
        master.ok("CONFIG RESETSTAT");
    }
    replica.run("GET key");
    replica.run("PUBLISH news hello");
    replica.restart();
    assert_eq!(full_syncs(&master, &replica), 0, "a writable replica that nobody has written to");
}

#[test]
fn own_writes_of_a_promoted_replica_reach_the_other_servers() {
    let (mut old, new) = pair("--replica-read-only no");
    let other = replica_of(&old, "");
    assert_converges(&old, &other);
    new.run("APPEND key x");
    old.stop();
    new.ok("REPLICAOF NO ONE");
    old.add_options(&format!("--replicaof 127.0.0.1 {}", new.port));
    old.start();
    other.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    assert_converges(&new, &other);
    assert_eq!((full_syncs(&new, &old), old.run("GET key")), (2, bulk("value-1x")));
}

/// Starts a master, a writable replica with a write of its own, and a replica of that replica, which receives the write.
fn chain_with_own_write(options: &str) -> (Node, Node, Node) {
    let (master, middle) = pair(&format!("--replica-read-only no --repl-ping-replica-period 3600 {options}"));
    middle.ok("SET own 1");
    let last = replica_of(&middle, options);
    wait_for_copy(&middle, &last);
    (master, middle, last)
}

/// Like `assert_converges`, for a replica that may have another replication ID than its master.
#[track_caller]
fn wait_for_copy(master: &Node, replica: &Node) {
    wait_until("the replica to have the master's data", || {
        replica.client().info("master_link_status") == "up" && master.run("DEBUG DIGEST") == replica.run("DEBUG DIGEST")
    });
}

#[test]
fn sub_replica_drops_the_own_write_that_its_master_has_dropped() {
    // Without an AOF, the sub-replica restarts from the file of its full sync.
    for options in ["", "--appendonly no", "--appendonly no --repl-diskless-sync no"] {
        let (master, mut middle, mut last) = chain_with_own_write(options);
        last.stop();
        middle.restart();
        assert_converges(&master, &middle);
        last.start();
        assert_converges(&master, &last);
    }
}

#[test]
fn sub_replicas_of_a_replica_with_own_writes_resync_partially() {
    let (master, middle, mut first) = chain_with_own_write("");
    middle.ok("SET own 2");
    let second = replica_of(&middle, "");
    wait_for_copy(&middle, &second);
    let id = first.client().info("master_replid");
    assert_ne!(id, second.client().info("master_replid"), "their data differs");
    first.stop();
    middle.run("CLIENT KILL TYPE replica");
    master.ok("SET own 3");
    first.start();
    wait_until("the write to arrive", || [&first, &second].iter().all(|node| node.run("GET own") == bulk("3")));
    assert_eq!((middle.client().info("sync_full"), first.client().info("master_replid")), ("2".to_owned(), id));
}

#[test]
fn sub_replica_with_an_own_write_of_its_master_needs_a_full_sync_from_another_server() {
    let (master, _middle, last) = chain_with_own_write("");
    last.ok(&format!("REPLICAOF 127.0.0.1 {}", master.port));
    assert_eq!(full_syncs(&master, &last), 1);
}

#[test]
fn own_writes_of_a_replica_are_remembered_after_a_restart_from_a_snapshot() {
    let (master, mut replica) = pair("--replica-read-only no --appendonly no --repl-ping-replica-period 3600");
    replica.ok("SET own 1");
    replica.ok("SAVE");
    replica.restart();
    wait_until("the link is up", || replica.client().info("master_link_status") == "up");
    assert_eq!((master.client().info("sync_full"), replica.run("GET own")), ("0".to_owned(), bulk("1")));
    replica.ok("REPLICAOF NO ONE");
    master.ok(&format!("REPLICAOF 127.0.0.1 {}", replica.port));
    assert_eq!(full_syncs(&replica, &master), 1);
}

#[test]
fn promoted_replica_whose_own_writes_were_replaced_accepts_a_partial_resync() {
    let (old, new) = pair("--replica-read-only no");
    new.run("APPEND key x");
    old.ok("DEBUG CHANGE-REPL-ID");
    old.run("CLIENT KILL TYPE replica");
    assert_eq!(full_syncs(&old, &new), 1);
    old.ok("CONFIG SET repl-ping-replica-period 3600");
    assert_converges(&old, &new);
    new.ok("REPLICAOF NO ONE");
    old.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    assert_eq!(full_syncs(&new, &old), 0);
}

#[test]
fn promoted_replica_that_has_only_served_pfcount_accepts_a_partial_resync() {
    let (old, new) = pair("--replica-read-only no");
    old.ok("CONFIG SET repl-ping-replica-period 3600");
    old.run("PFADD visitors a b");
    assert_converges(&old, &new);
    new.run("PFCOUNT visitors");
    new.ok("REPLICAOF NO ONE");
    old.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    wait_until("the link is up", || old.client().info("master_link_status") == "up");
    assert_eq!(new.client().info("sync_full"), "0");
}

#[test]
fn script_write_that_bypasses_the_aof_needs_a_full_sync() {
    let (mut master, replica) = pair("");
    master.call(&["EVAL", "redis.set_repl(redis.REPL_REPLICA) redis.call('APPEND', 'key', 'x')", "0"]);
    master.restart();
    assert_eq!(full_syncs(&master, &replica), 1);
}

#[test]
fn backup_that_is_started_twice_begins_two_histories() {
    let (mut master, mut replica) = pair("");
    master.stop();
    let backup = copy_of(master.dir());
    master.start();
    master.run("APPEND key a");
    assert_eq!(full_syncs(&master, &replica), 0);
    replica.stop();
    master.kill();
    master.restore(&backup);
    master.start();
    (0..5).for_each(|_| _ = master.run("APPEND key b"));
    replica.start();
    assert_eq!(full_syncs(&master, &replica), 1);
}

#[test]
fn keys_and_fields_that_expire_while_the_master_is_down_are_deleted_on_the_replica() {
    for rewrites in [false, true] {
        let (mut master, replica) = pair("");
        master.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for command in ["SET short v PX 100", "HSET hash short v long v", "HPEXPIRE hash 100 FIELDS 1 short"] {
            master.run(command);
        }
        if rewrites {
            master.run("BGREWRITEAOF");
        }
        master.stop();
        replica.client().wait_server_ms(101);
        master.start();
        wait_until("the deletions", || replica.client().info("db0").starts_with("keys=2,expires=0"));
        master.run("HSETNX hash short new");
        assert_eq!(full_syncs(&master, &replica), 0);
        assert_eq!(replica.run("HGET hash short"), bulk("new"));
    }
}

#[test]
fn redis_loads_the_directory_and_its_writes_void_the_record() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let (mut master, mut replica) = pair("");
    master.stop();
    replica.stop();
    master.program = redis;
    master.start();
    assert_eq!(master.run("APPEND key x"), Reply::Int(8));
    master.program = binary();
    master.restart();
    replica.start();
    assert_eq!(full_syncs(&master, &replica), 1);
}
