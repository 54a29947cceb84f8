//! A master that restarts with older data than its replica copies the data back, if no sentinel replaces it.

use std::assert_matches;

use nix::sys::signal::Signal;

use super::crashed_master::{add_replica, has_new_key, pair, wait_for_sync, wait_until_behind, watch};
use crate::harness::{Reply, TempDir, wait_until};

#[test]
#[ignore = "slow"]
fn crashed_master_copies_the_data_back_and_its_replicas_continue() {
    let cases = [
        ("", false),
        ("--repl-diskless-sync no --repl-diskless-load swapdb", false),
        ("--repl-diskless-load on-empty-db", true),
        ("--appendonly yes", true),
    ];
    for (options, loses_disk) in cases {
        let (mut master, replica) = pair(options);
        // A disk-based sync replaces the snapshot, which must not get the new key.
        master.run("DEL new");
        let other = add_replica(&master, options);
        master.ok("SET new 1");
        [&replica, &other].into_iter().for_each(|replica| wait_for_sync(&master, replica));
        // The master knows no password of its replicas.
        let replicas = [replica, other].map(|mut node| {
            node.change_password("secret");
            node
        });
        master.kill();
        if loses_disk {
            master.restore(&TempDir::new());
        }
        master.start();
        wait_until("the copy", || has_new_key(&master));
        master.ok("SET later 1");
        for replica in &replicas {
            wait_for_sync(&master, replica);
            assert_eq!(replica.run("DBSIZE"), Reply::Int(3), "{options}");
        }
        assert_eq!(master.client().info("sync_full"), "0", "{options}");
        assert_eq!(master.client().info("presync_copy_size") == "0", loses_disk, "{options}");
        master.restart();
        assert!(has_new_key(&master), "{options}");
    }
}

#[test]
#[ignore = "slow"]
fn master_copies_the_data_back_if_the_sentinels_do_not_act() {
    let (mut master, replica) = pair("");
    let _sentinel = watch(&replica);
    master.kill();
    master.start();
    wait_until_behind(&master);
    master.ok("CONFIG SET repl-timeout 3");
    wait_until("the grace period", || master.log().contains("No sentinel has replaced this master"));
    for command in ["PING", "SET a 1"] {
        assert_matches!(master.run(command), Reply::Error(text) if text.starts_with("LOADING"), "{command}");
    }
    wait_until("the copy", || has_new_key(&master));
}

#[test]
#[ignore = "slow"]
fn crashed_master_copies_the_data_back_after_a_clean_restart_that_its_replica_has_missed() {
    for loses_disk in [false, true] {
        let (mut master, replica) = pair("");
        replica.signal(Signal::SIGSTOP);
        master.kill();
        if loses_disk {
            master.restore(&TempDir::new());
        }
        master.start();
        master.restart();
        replica.signal(Signal::SIGCONT);
        wait_until("the copy", || has_new_key(&master));
    }
}

#[test]
#[ignore = "slow"]
fn copying_master_keeps_its_role_and_serves_its_own_data_after_three_failures() {
    let (mut master, replica) = pair("");
    replica.ok("CONFIG SET rdb-key-save-delay 100000000");
    master.kill();
    master.start();
    for attempt in 1..=3 {
        wait_until("the next attempt", || {
            replica.client().info("sync_full") == attempt.to_string()
                && replica.client().info("rdb_bgsave_in_progress") == "1"
        });
        assert_eq!(master.client().info("role"), "master");
        assert_eq!(master.run("HELLO 2").list()[11], crate::harness::bulk("master"));
        assert_eq!(master.client().config("replicaof"), "");
        replica.ok(&format!("CONFIG SET rdb-key-save-delay {}", if attempt == 3 { 0 } else { 100_000_000 }));
        replica.run("CLIENT KILL TYPE replica");
    }
    wait_for_sync(&master, &replica);
    assert!(!has_new_key(&master));
    assert_ne!(replica.client().info("presync_copy_size"), "0");
}
