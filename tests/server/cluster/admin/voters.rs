//! Voter selection in clusters of one or two masters, and the availability of a healthy master that loses its replicas.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, SHORT_TIMEOUT, form, form_from, is_error, node};
use crate::fixtures::nodes::{Cluster, Node};
use nix::sys::signal::Signal;

#[test]
#[ignore = "slow"]
fn voters_are_both_masters_and_a_tie_breaker_after_each_failover() {
    let cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[0, 1]);
    cluster.fail_over(0, 2);
    cluster.wait_for_voters(&[2, 1]);
    cluster.fail_over(1, 3);
    cluster.wait_for_voters(&[2, 3]);
}

#[test]
#[ignore = "slow"]
fn two_masters_serve_without_their_replicas_after_a_failover() {
    let mut cluster = form(2, 2, SHORT_TIMEOUT);
    cluster.wait_for_voters(&[0, 1]);
    // Promote the replica that is not a voter. Unless the set of voters then changes, two of the voters would be
    // replicas.
    let (master, replica) = if cluster[0].voter_list().contains(&cluster[2].id()) { (1, 3) } else { (0, 2) };
    cluster.fail_over(master, replica);
    cluster.0.iter_mut().filter(|node| !node.is_master()).for_each(Node::stop);
    cluster.wait_writable_after_lease_expiry();
}

#[test]
#[ignore = "slow"]
fn node_without_slots_that_joins_later_becomes_the_tie_breaker() {
    // Each of two machines has a master and the replica of the other master.
    let at = |host| {
        let mut node = node(SHORT_TIMEOUT);
        node.host = host;
        node
    };
    let mut cluster = form_from(["127.0.0.2", "127.0.0.3", "127.0.0.3", "127.0.0.2"].map(at).into(), 2);
    cluster.wait_for_voters(&[]);
    let first_voters = cluster[0].voter_list();
    let witness = cluster.join(at("127.0.0.4"));
    cluster.wait_for_voters(&[0, 1, witness]);

    // Simulate the loss of the machine that had two of the first three voters.
    let lost = if first_voters.contains(&cluster[2].id()) { [1, 2] } else { [0, 3] };
    lost.into_iter().for_each(|index| cluster[index].kill());
    cluster.wait_writable_after_lease_expiry();
}

fn one_master_with_two_replicas() -> Cluster {
    let cluster = form(1, 2, SHORT_TIMEOUT);
    cluster.wait_for_voters(&[0, 1, 2]);
    cluster
}

#[track_caller]
fn wait_until_only_masters_vote(cluster: &Cluster) {
    cluster
        .wait_at_most(PROMPTLY, "only masters vote", || cluster.running().all(|node| node.voting_rule() == "masters"));
}

/// Kills both replicas before either can notice the other's death, and waits until the master rejects writes.
#[track_caller]
fn kill_both_replicas_at_once(cluster: &mut Cluster) {
    cluster.0[1..].iter().for_each(|replica| replica.signal(Signal::SIGKILL));
    cluster.0[1..].iter_mut().for_each(Node::kill);
    // Poll with reads. A write just as the master's write lease expires would get its connection closed instead of an
    // error.
    cluster.wait("the master stops", || is_error(&cluster[0].run("GET key"), "CLUSTERDOWN"));
    assert!(is_error(&cluster[0].run("SET key v"), "CLUSTERDOWN"));
}

#[test]
#[ignore = "slow"]
fn single_master_serves_after_its_replicas_shut_down_in_turn_or_together() {
    let mut cluster = one_master_with_two_replicas();
    cluster.0[1..].iter_mut().for_each(Node::stop);
    wait_until_only_masters_vote(&cluster);
    cluster.wait_writable_after_lease_expiry();

    cluster.0[1..].iter_mut().for_each(Node::start);
    cluster.wait_for_voters(&[0, 1, 2]);
    cluster.0[1..].iter().for_each(|replica| replica.signal(Signal::SIGTERM));
    cluster.0[1..].iter_mut().for_each(Node::wait_for_exit);
    wait_until_only_masters_vote(&cluster);
    cluster.wait_writable_after_lease_expiry();
}

#[test]
#[ignore = "slow"]
fn single_master_serves_during_the_final_save_of_its_replicas() {
    let cluster = one_master_with_two_replicas();
    cluster[0].ok("SET key v");
    for replica in [1, 2] {
        cluster.wait_replicated(0, replica);
        cluster[replica].ok("CONFIG SET shutdown-on-sigterm save rdb-key-save-delay 60000000");
    }
    cluster.0[1..].iter().for_each(|replica| replica.signal(Signal::SIGTERM));
    cluster
        .wait_at_most(PROMPTLY, "only masters vote", || cluster[0].run("CLUSTER VOTERS").list()[1].text() == "masters");
    cluster[0].ok("SET key w");
}

#[test]
#[ignore = "slow"]
fn single_master_serves_after_its_replicas_are_killed_in_turn() {
    let mut cluster = one_master_with_two_replicas();
    cluster[1].kill();
    wait_until_only_masters_vote(&cluster);
    cluster[2].kill();
    cluster.wait_writable_after_lease_expiry();
    assert_eq!(cluster[0].voting_rule(), "masters");
}

#[test]
#[ignore = "slow"]
fn single_master_serves_while_its_replicas_are_replaced_in_turn() {
    let mut cluster = form(1, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[0, 1, 2]);
    let old_ids = [cluster[1].id(), cluster[2].id()];
    for old in [1, 2] {
        cluster[old].stop();
        cluster.add_replica(node(LONG_TIMEOUT), 0);
        assert!(cluster.is_writable());
    }
    old_ids.iter().for_each(|id| cluster[0].ok(&format!("CLUSTER FORGET {id}")));
    cluster.wait_for_voters(&[0, 3, 4]);
    cluster.wait_at_most(PROMPTLY, "the master accepts writes", || cluster.is_writable());
}

#[test]
#[ignore = "slow"]
fn forget_of_two_dead_voters_makes_a_single_master_writable_again() {
    let mut cluster = one_master_with_two_replicas();
    let dead_ids = [cluster[1].id(), cluster[2].id()];
    kill_both_replicas_at_once(&mut cluster);
    dead_ids.iter().for_each(|id| cluster[0].ok(&format!("CLUSTER FORGET {id}")));
    cluster.wait_at_most(PROMPTLY, "the master accepts writes", || cluster.is_writable());
}

#[test]
#[ignore = "slow"]
fn forced_voter_list_grows_back_to_three_voters() {
    let mut cluster = one_master_with_two_replicas();
    kill_both_replicas_at_once(&mut cluster);
    cluster[0].ok(&format!("CLUSTER VOTERS {} FORCE", cluster[0].id()));
    cluster.wait_at_most(PROMPTLY, "the master accepts writes", || cluster.is_writable());
    let added = [(); 2].map(|()| cluster.add_replica(node(SHORT_TIMEOUT), 0));
    cluster.wait_for_voters(&[0, added[0], added[1]]);
}

#[test]
#[ignore = "slow"]
fn single_master_serves_after_two_of_its_five_voters_are_killed_at_once() {
    let mut cluster = form(1, 4, SHORT_TIMEOUT);
    cluster.wait("there are five voters", || cluster.running().all(|node| node.voter_list().len() == 5));
    cluster.0[1..3].iter().for_each(|replica| replica.signal(Signal::SIGKILL));
    cluster.0[1..3].iter_mut().for_each(Node::kill);
    cluster.wait_writable_after_lease_expiry();
}

#[test]
#[ignore = "slow"]
fn cluster_restored_from_before_a_failover_serves_without_waiting_for_the_node_timeout() {
    let mut cluster = form(2, 2, LONG_TIMEOUT);
    cluster.wait_for_voters(&[0, 1]);
    let backup: Vec<String> = cluster.running().map(|node| node.dir().read("nodes.conf")).collect();
    cluster.fail_over(0, 2);
    cluster.wait_for_voters(&[2, 1]);
    cluster.0.iter_mut().for_each(Node::kill);
    for (node, text) in cluster.0.iter_mut().zip(backup) {
        node.dir().write("nodes.conf", &text);
        node.start();
    }
    cluster.wait_at_most(PROMPTLY, "the masters accept writes", || cluster.is_writable());
    assert!(cluster[0].is_master());
    cluster.wait_for_voters(&[0, 1]);
}
