//! Automatic, planned and forced failovers, and whether the cluster reports correctly that one is possible.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, form, form_with, is_error, node, slot_of, tool};
use crate::fixtures::nodes::Cluster;
use crate::harness::{Reply, status};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// Longer than a replica needs for an election once its master is flagged as failed.
const ELECTION_TIME: Duration = Duration::from_millis(1500);

/// Waits until every running node assigns the slot of `{b}` to `replica`.
#[track_caller]
fn wait_for_promotion(cluster: &Cluster, replica: usize) {
    let id = Some(cluster[replica].id());
    cluster.wait_at_most(PROMPTLY, "the replica is promoted", || {
        cluster.running().all(|node| node.owner_of(slot_of("b")) == id)
    });
}

/// Asserts that `replica` does not replace its dead master.
#[track_caller]
fn assert_no_promotion(cluster: &Cluster, master_id: &str, replica: usize) {
    let replica = &cluster[replica];
    cluster.wait("the master is flagged as failed", || {
        replica.is_master() || replica.column_of(master_id, 2).split(',').any(|flag| flag == "fail")
    });
    cluster.assert_holds_for(ELECTION_TIME, "the replica is not promoted", || !replica.is_master());
}

#[test]
#[ignore = "slow"]
fn failover_happens_when_the_master_dies_right_after_the_first_sync() {
    let timeout = 2 * SHORT_TIMEOUT;
    let mut cluster = form(2, 0, timeout);
    cluster.add_replica(node(timeout), 1);
    cluster.wait_for_voters(&[0, 1]);
    cluster.wait("the key is written", || cluster[0].run("SET {b} v") == status("OK"));
    let replica = cluster.add_replica(node(timeout), 0);
    cluster.wait("a failover is possible", || cluster[1].cluster_info("cluster_failover_possible") == "1");
    cluster[0].kill();
    wait_for_promotion(&cluster, replica);
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn failover_happens_when_a_new_node_takes_the_address_of_the_master() {
    let mut cluster = form(3, 1, SHORT_TIMEOUT);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    cluster[0].kill();
    let mut newcomer = node(SHORT_TIMEOUT);
    (newcomer.port, newcomer.announced_port) = (cluster[0].port, cluster[0].port);
    newcomer.start();
    wait_for_promotion(&cluster, 3);
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn restarted_replica_with_validity_factor_0_is_promoted_although_it_missed_an_epoch() {
    let mut cluster = form_with(3, 1, SHORT_TIMEOUT, "--cluster-replica-validity-factor 0");
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    cluster[3].ok("SAVE");
    cluster[3].stop();
    let (id, bumped) = (cluster[0].id(), cluster[0].text("CLUSTER BUMPEPOCH"));
    let epoch = bumped.strip_prefix("BUMPED ").expect("a new epoch");
    cluster.wait("the masters know the epoch", || cluster.running().all(|node| node.column_of(&id, 6) == epoch));
    cluster[0].kill();
    cluster[3].start();
    wait_for_promotion(&cluster, 3);
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn replica_that_has_not_synced_since_its_start_is_promoted_only_on_command() {
    let mut cluster = form(3, 1, SHORT_TIMEOUT);
    let id = cluster[0].id();
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    cluster[3].ok("SAVE");
    cluster[3].stop();
    cluster[0].kill();
    cluster[3].start();
    assert_no_promotion(&cluster, &id, 3);
    cluster[3].ok("CLUSTER FAILOVER FORCE");
    wait_for_promotion(&cluster, 3);
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn replica_with_the_data_of_another_shard_is_not_promoted() {
    let mut cluster = form_with(3, 1, SHORT_TIMEOUT, "--cluster-allow-replica-migration no");
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 3);
    for command in ["SET {c} v", "SAVE", "CONFIG SET repl-diskless-sync yes repl-diskless-sync-delay 600"] {
        cluster[1].ok(command);
    }
    let (master, replica) = (cluster[1].id(), cluster[3].id());
    cluster[3].ok(&format!("CLUSTER REPLICATE {master}"));
    cluster.wait("all know the new master", || cluster.running().all(|node| node.column_of(&replica, 3) == master));
    cluster[1].kill();
    assert_no_promotion(&cluster, &master, 3);
    cluster[1].start();
    cluster.assert_key_kept("{c}");
}

#[test]
#[ignore = "slow"]
fn planned_failover_never_answers_clusterdown() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    let (mut blocked, mut clients) = (cluster[0].client(), [cluster[0].client(), cluster[2].client()]);
    blocked.send(&["BLPOP", "{b}queue", "0"]);
    cluster.wait("the client is blocked", || clients[0].info("blocked_clients") == "1");

    cluster[2].ok("CLUSTER FAILOVER");
    // Follow each redirection at once, until the new master has accepted a write.
    let (end, mut target, mut acknowledged) = (Instant::now() + PROMPTLY, 0, 0);
    loop {
        assert!(Instant::now() < end, "the replica was not promoted");
        match clients[target].call(&["INCR", "{b}counter"]) {
            Reply::Int(value) => {
                acknowledged += 1;
                assert_eq!(value, acknowledged, "an acknowledged write is lost");
                if target == 1 {
                    break;
                }
            }
            reply if is_error(&reply, "MOVED") => target = 1 - target,
            reply => panic!("a write during the failover got {reply:?}"),
        }
    }
    let reply = blocked.reply();
    assert!(is_error(&reply, "MOVED") || is_error(&reply, "UNBLOCKED"), "BLPOP got {reply:?}");
}

#[test]
#[ignore = "slow"]
fn planned_failover_succeeds_right_after_the_replicas_restarted() {
    let mut cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    cluster[0].ok("SET {b} v");
    for replica in [2, 3] {
        cluster[replica].restart();
    }
    cluster.wait_until_healthy();
    for (master, replica) in [(0, 2), (1, 3)] {
        let id = cluster[master].id();
        cluster.wait("the bus link is up", || cluster[replica].column_of(&id, 7) == "connected");
        cluster.fail_over(master, replica);
    }
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn failover_force_right_after_the_master_died_does_not_wait_for_the_node_timeout() {
    let mut cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[]);
    cluster[0].ok("SET {b} v");
    cluster.wait_replicated(0, 2);
    cluster[0].kill();
    cluster[2].ok("CLUSTER FAILOVER FORCE");
    cluster.wait_at_most(PROMPTLY, "all shards accept writes", || cluster.is_writable());
    cluster.assert_key_kept("{b}");
}

#[test]
fn failover_force_without_a_reachable_quorum_returns_an_error() {
    let mut cluster = form_with(2, 1, SHORT_TIMEOUT, "--cluster-voters masters");
    let id = cluster[0].id();
    cluster[0].kill();
    cluster.wait("the replica suspects its master", || cluster[2].suspects(&id));
    let reply = cluster[2].run("CLUSTER FAILOVER FORCE");
    assert!(is_error(&reply, "ERR"), "{reply:?}");
    assert!(!cluster[2].is_master());
}

#[test]
#[ignore = "slow"]
fn failover_takeover_serves_without_a_majority() {
    let mut cluster = form(2, 2, SHORT_TIMEOUT);
    cluster.wait_for_voters(&[]);
    for (master, replica, key) in [(0, 2, "{b}"), (1, 3, "{a}")] {
        cluster.wait("the key is written", || cluster.routed(&format!("SET {key} v")) == status("OK"));
        cluster.wait_replicated(master, replica);
    }
    cluster.0[..2].iter_mut().for_each(|master| master.kill());
    cluster.wait("the cluster is down", || cluster.running().all(|node| node.cluster_info("cluster_state") == "fail"));
    cluster.running().for_each(|replica| replica.ok("CLUSTER FAILOVER TAKEOVER"));
    cluster.wait_writable_after_lease_expiry();
    cluster.assert_key_kept("{a}");
    cluster.assert_key_kept("{b}");
}

#[test]
#[ignore = "slow"]
fn cluster_doctor_advises_takeover_only_without_a_quorum() {
    let mut cluster = form_with(3, 1, SHORT_TIMEOUT, "--cluster-replica-no-failover yes");
    let (id, address, entry) = (cluster[0].id(), cluster[0].address(), cluster[2].address());
    let doctor = || tool("redis-cli", &format!("--cluster doctor {entry}")).1;
    let problem = format!("The master {address} is down: too few voters answer");
    cluster[0].kill();
    cluster.wait("the master is suspected", || cluster[2].suspects(&id));
    let report = doctor();
    assert!(!report.contains(&problem), "{report}");

    cluster[1].kill();
    cluster.wait("the doctor names the remedy", || {
        doctor().lines().any(|line| line.contains(&problem) && line.contains("CLUSTER FAILOVER TAKEOVER"))
    });
    cluster[3].ok("CLUSTER FAILOVER TAKEOVER");
    cluster.wait("the doctor withdraws the remedy", || !doctor().contains(&problem));
}

/// Returns whether a failover is possible according to `redis-cli --cluster doctor` and `redis-stat doctor`.
fn doctors_claims(cluster: &Cluster) -> [bool; 2] {
    let entry = cluster[0].address();
    let reports = |name: &str, args: &str, claim: &str| {
        let output = tool(name, &format!("{args} {entry}")).1;
        output.split_whitespace().collect::<Vec<_>>().join(" ").contains(claim)
    };
    [
        reports("redis-cli", "--cluster doctor", "a failover is possible"),
        reports("redis-stat", "doctor --cluster", "each master of the cluster can be replaced"),
    ]
}

#[test]
fn replica_and_both_doctors_name_a_missing_cluster_myid_permission() {
    let cluster = form(2, 1, LONG_TIMEOUT);
    cluster.running().for_each(|node| node.ok("ACL SETUSER copier on >secret +psync +replconf +ping"));
    cluster[2].ok("CONFIG SET masteruser copier masterauth secret");
    cluster[0].run("CLIENT KILL TYPE replica");
    cluster.wait("the replica's warning", || cluster[2].log().contains("needs the ACL permission +cluster|myid"));
    let name_it = || {
        [("redis-cli", "--cluster doctor"), ("redis-stat", "doctor --cluster")]
            .map(|(name, args)| tool(name, &format!("{args} {}", cluster[0].address())).1.contains("+cluster|myid"))
    };
    assert_eq!(name_it(), [true; 2]);
    cluster.running().for_each(|node| node.ok("ACL SETUSER copier +cluster|myid"));
    assert_eq!(name_it(), [false; 2]);
    cluster.running().for_each(|node| node.ok("ACL SETUSER copier -psync"));
    let (is_ok, report) = tool("redis-stat", &format!("doctor --cluster {}", cluster[0].address()));
    assert!(!is_ok && report.contains("+psync"), "{report}");
}

#[test]
fn start_and_both_doctors_warn_of_a_backlog_above_a_third_of_maxmemory() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, "--repl-backlog-size 256mb --maxmemory 250mb");
    let doctor = |name: &str, args: &str| tool(name, &format!("{args} {}", cluster[0].address())).1;
    for output in [cluster[0].log(), doctor("redis-cli", "--cluster doctor"), doctor("redis-stat", "doctor")] {
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(output.contains("repl-backlog-size (256.00M) is more than a third of maxmemory (250.00M)"), "{output}");
    }
}

/// Returns whether a failover is possible according to each running node and both doctors.
fn failover_claims(cluster: &Cluster) -> Vec<bool> {
    let doctors = doctors_claims(cluster);
    cluster.running().map(|node| node.cluster_info("cluster_failover_possible") == "1").chain(doctors).collect()
}

#[test]
#[ignore = "slow"]
fn failover_possible_and_both_doctors_require_a_synced_replica_for_each_master() {
    let mut cluster = form(2, 1, LONG_TIMEOUT);
    let unsynced = cluster.join(node(LONG_TIMEOUT).with("--masteruser unknown --masterauth wrong"));
    let (master, replica) = (cluster[1].id(), cluster[unsynced].id());
    cluster[unsynced].ok(&format!("CLUSTER REPLICATE {master}"));
    cluster.wait("all know the replica", || cluster.running().all(|node| node.column_of(&replica, 3) == master));
    cluster.wait_for_voters(&[]);
    cluster.wait_at_most(PROMPTLY, "no node or doctor reports a failover as possible", || {
        !failover_claims(&cluster).contains(&true)
    });

    cluster[1].ok("ACL SETUSER unknown on >wrong +@all");
    cluster.wait("all nodes and doctors report a failover as possible", || !failover_claims(&cluster).contains(&false));
}

#[test]
#[ignore = "slow"]
fn both_doctors_notice_a_hung_replica_before_the_nodes_do() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait("all nodes and doctors report a failover as possible", || !failover_claims(&cluster).contains(&false));
    cluster[3].signal(Signal::SIGSTOP);
    assert_eq!(doctors_claims(&cluster), [false, false]);
    cluster[3].signal(Signal::SIGCONT);
    cluster.wait("both doctors report a failover as possible", || doctors_claims(&cluster) == [true, true]);
}

#[test]
#[ignore = "slow"]
fn failover_possible_and_both_doctors_require_enough_reachable_voters() {
    let mut cluster = form(3, 1, SHORT_TIMEOUT);
    cluster.wait("a failover is possible", || cluster[0].cluster_info("cluster_failover_possible") == "1");
    // After node 2 is killed, node 0 still has a replica, but only one other master is left to vote for that replica.
    cluster[2].kill();
    cluster.wait_at_most(PROMPTLY, "no node or doctor reports a failover as possible", || {
        !failover_claims(&cluster).contains(&true)
    });
}

#[test]
#[ignore = "slow"]
fn slow_commands_in_a_row_cause_no_failover() {
    let options = format!("--cluster-secret {} --cluster-bus-port-protected-mode yes", "1f".repeat(16));
    let cluster = form_with(2, 2, Duration::from_secs(3), &options);
    cluster.wait("a failover is possible", || {
        cluster.running().all(|node| node.cluster_info("cluster_failover_possible") == "1")
    });
    let id = cluster[0].id();
    let assert_master_stays = || assert!(!cluster[1].suspects(&id) && !cluster[2].is_master());

    // One command per event loop iteration. Each arrives while the previous one runs.
    let mut client = cluster[0].client();
    client.send(&["DEBUG", "SLEEP", "1"]);
    for _ in 0..12 {
        cluster.assert_holds_for(Duration::from_millis(300), "the master stays", || !cluster[1].suspects(&id));
        client.send(&["DEBUG", "SLEEP", "1"]);
        assert_eq!(client.reply(), status("OK"));
    }
    assert_eq!(client.reply(), status("OK"));
    assert_master_stays();

    // Many commands in one iteration.
    let mut clients: Vec<_> = (0..14).map(|_| cluster[0].client()).collect();
    clients.iter_mut().for_each(|client| client.send(&["DEBUG", "SLEEP", "0.5"]));
    clients.iter_mut().for_each(|client| assert_eq!(client.reply(), status("OK")));
    assert_master_stays();
    cluster[0].ok("SET b v");
}
