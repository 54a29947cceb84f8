//! Availability of small clusters after node failures and network partitions, with real processes.
//!
//! `SCENARIOS` has one entry for each failure. `src/coordination/tests/sim/cases.rs` simulates the same scenarios and
//! measures their timing. These tests do not check the data.

use nix::sys::signal::Signal;

use crate::fixtures::netns::{cut_link, restore_link, with_netns};
use crate::fixtures::nodes::{Cluster, NODE_TIMEOUT, Node};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, binary, poll_until, status, wait_until};

const MACHINES: [&str; 4] = ["10.9.0.1", "10.9.0.2", "10.9.0.3", "10.9.0.4"];

/// Indexes of the roles: two masters and their replicas. Both masters and the first replica vote in failover elections.
const M1: usize = 0;
const M2: usize = 1;
const S1: usize = 2;
const S2: usize = 3;

/// The expected outcome for a master's slots.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    /// The master keeps its slots and accepts writes.
    MasterKept,
    /// The replica accepts writes and the old master does not.
    FailedOver,
    /// No node accepts writes for these slots until a failed node returns.
    Unavailable,
}
use Outcome::{FailedOver, MasterKept, Unavailable};

enum Fault {
    Kill(&'static [usize]),
    /// Kills the first node, waits until it has been replaced (also as a voter), and then kills the second.
    KillInSequence(usize, usize),
    /// Partitions these nodes from the others.
    Split(&'static [usize]),
    Cut(usize, usize),
    Suspend(usize),
}
use Fault::{Cut, Kill, KillInSequence, Split, Suspend};

const SCENARIOS: &[(Fault, [Outcome; 2])] = &[
    (Kill(&[M1]), [FailedOver, MasterKept]),
    (Kill(&[M2]), [MasterKept, FailedOver]),
    (Kill(&[S1]), [MasterKept, MasterKept]),
    (Kill(&[S2]), [MasterKept, MasterKept]),
    (Kill(&[M1, S2]), [FailedOver, MasterKept]),
    (Kill(&[S1, S2]), [MasterKept, MasterKept]),
    (Kill(&[M2, S2]), [MasterKept, Unavailable]),
    (Kill(&[M1, M2]), [Unavailable, Unavailable]),
    (Kill(&[M1, S1]), [Unavailable, Unavailable]),
    (Kill(&[M2, S1]), [Unavailable, Unavailable]),
    (KillInSequence(M1, M2), [FailedOver, FailedOver]),
    (Split(&[M1]), [FailedOver, MasterKept]),
    (Split(&[M1, S1]), [MasterKept, Unavailable]),
    (Split(&[M1, M2]), [MasterKept, MasterKept]),
    (Split(&[M1, S2]), [FailedOver, MasterKept]),
    (Cut(M1, M2), [MasterKept, MasterKept]),
    (Suspend(M1), [FailedOver, MasterKept]),
];

/// Returns the sorted voters as `node` sees them, or an empty list while the set of voters is changing.
fn voters_at(node: &Node) -> Vec<String> {
    let reply = node.call(&["CLUSTER", "VOTERS"]);
    let mut voters: Vec<String> = reply.list()[5].list().iter().map(Reply::text).collect();
    voters.sort_unstable();
    if reply.list()[7].list().is_empty() { voters } else { Vec::new() }
}

/// The cluster and the current role of each node.
struct Fixture {
    cluster: Cluster,
    roles: [usize; 4],
    /// One key in the slots of each master.
    keys: [String; 2],
    cuts: Vec<(usize, usize)>,
}

impl Fixture {
    #[track_caller]
    fn new() -> Fixture {
        let cluster = Cluster::on_hosts(&MACHINES, vec![binary(); 4], 2, NODE_TIMEOUT);
        let keys = [0, 1].map(|master| format!("{{{}}}", cluster.tag_of(master)));
        Fixture { cluster, roles: [M1, M2, S1, S2], keys, cuts: Vec::new() }
    }

    fn node(&self, role: usize) -> &Node {
        &self.cluster.0[self.roles[role]]
    }

    fn accepts_writes(&self, role: usize, shard: usize) -> bool {
        let node = self.node(role);
        node.is_up() && node.call(&["SET", &self.keys[shard], "x"]) == status("OK")
    }

    /// Waits until the cluster is healthy, determines the current roles, and makes both masters and the first replica
    /// the voters again.
    #[track_caller]
    fn prepare(&mut self) {
        self.cluster.wait_until_healthy();
        self.cluster.0.iter().for_each(|node| node.call_ok(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]));
        let can_lose_one = |node: &Node| node.call(&["CLUSTER", "INFO"]).text().contains("cluster_voters_reachable:3");
        wait_until("three reachable voters", || self.cluster.0.iter().all(can_lose_one));
        let nodes = &self.cluster.0;
        let is_replica = |node: &&Node| nodes.iter().any(|master| node.is_replica_of(master));
        wait_until("two replicas in sync", || nodes.iter().filter(is_replica).count() == 2);
        let masters = [0, 1].map(|shard| {
            let has_slot = |node: &Node| node.call(&["SET", &self.keys[shard], "x"]) == status("OK");
            nodes.iter().position(has_slot).expect("a master for each key")
        });
        let replicas = masters.map(|master| nodes.iter().position(|node| node.is_replica_of(&nodes[master])).unwrap());
        self.roles = [masters[0], masters[1], replicas[0], replicas[1]];
        let ids = [M1, M2, S1].map(|role| self.node(role).id());
        let mut wanted = ids.to_vec();
        wanted.sort_unstable();
        // A `fail` flag left from the previous scenario makes the masters replace the flagged voter. A partition during
        // that change would leave neither side with a quorum, so wait until the voter configuration is stable.
        let sees_failure = |node: &Node| node.call(&["CLUSTER", "NODES"]).text().contains("fail");
        let is_unstable = || nodes.iter().any(|node| sees_failure(node) || voters_at(node) != wanted);
        wait_until("both masters and the first replica to be the voters", || {
            let is_right = !poll_until(NODE_TIMEOUT / 2, is_unstable);
            if !is_right {
                // Ignore the reply: CLUSTER VOTERS fails if the node is not a voter, or while another voter change is
                // in progress.
                _ = self.node(M1).call(&["CLUSTER", "VOTERS", &ids[0], &ids[1], &ids[2]]);
            }
            is_right
        });
    }

    fn cut(&mut self, one: usize, other: usize) {
        let (one, other) = (self.roles[one], self.roles[other]);
        cut_link(MACHINES[one], MACHINES[other]);
        self.cuts.push((one, other));
    }

    #[track_caller]
    fn inject(&mut self, inject: &Fault) {
        match inject {
            Kill(roles) => roles.iter().for_each(|role| self.cluster.0[self.roles[*role]].kill()),
            KillInSequence(first, second) => {
                let (lost, id) = (self.roles[*first], self.node(*first).id());
                self.cluster.0[lost].kill();
                let is_replaced = |node: &Node| {
                    let has_three = node.call(&["CLUSTER", "INFO"]).text().contains("cluster_voters_reachable:3");
                    let voters = voters_at(node);
                    has_three && !voters.is_empty() && !voters.contains(&id)
                };
                wait_until("the voter to be replaced", || is_replaced(self.node(*second)));
                self.cluster.0[self.roles[*second]].kill();
            }
            Split(side) => {
                let others: Vec<usize> = (0..4).filter(|role| !side.contains(role)).collect();
                side.iter().for_each(|one| others.iter().for_each(|other| self.cut(*one, *other)));
            }
            Cut(one, other) => self.cut(*one, *other),
            Suspend(role) => self.node(*role).signal(Signal::SIGSTOP),
        }
    }

    #[track_caller]
    fn heal(&mut self) {
        self.cuts.drain(..).for_each(|(one, other)| restore_link(MACHINES[one], MACHINES[other]));
        for node in &mut self.cluster.0 {
            if !node.is_up() {
                node.start();
            }
        }
    }

    /// Returns true if the shard currently shows the given outcome.
    fn has_outcome(&self, shard: usize, outcome: Outcome) -> bool {
        let (master, replica) = ([M1, M2][shard], [S1, S2][shard]);
        let writes = [master, replica].map(|role| self.accepts_writes(role, shard));
        writes == [outcome == MasterKept, outcome == FailedOver]
    }
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_has_the_expected_availability_after_each_fault() {
    with_netns(&MACHINES, || {
        let mut fixture = Fixture::new();
        for (number, (fault, outcomes)) in SCENARIOS.iter().enumerate() {
            fixture.prepare();
            fixture.inject(fault);
            // Wait long enough for an unwanted failover to happen.
            poll_until(2 * NODE_TIMEOUT, || false);
            if let Suspend(role) = fault {
                wait_until("the failover of the suspended master", || fixture.accepts_writes(S1, 0));
                fixture.node(*role).signal(Signal::SIGCONT);
            }
            for (shard, outcome) in outcomes.iter().enumerate() {
                let what = format!("scenario {number}, master {}: {outcome:?}", shard + 1);
                wait_until(&what, || fixture.has_outcome(shard, *outcome));
            }
            println!("scenario {number}: {outcomes:?}");
            fixture.heal();
        }
    });
}

#[test]
#[ignore = "slow"]
fn redis_replica_that_has_synced_at_offset_0_is_promoted() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let masters = (0..3).map(|_| Node::new(binary()).with("--repl-ping-replica-period 3600"));
    let mut cluster = Cluster::from_nodes(masters.collect(), 3);
    cluster[0].call_ok(&["SET", &cluster.tag_of(0), "1"]);
    let replica = cluster.join(Node::new(redis));
    cluster[replica].call_ok(&["CLUSTER", "REPLICATE", &cluster[0].id()]);
    wait_until("the sync", || cluster[replica].client().info("master_link_status") == "up");
    cluster.wait_until_healthy();
    assert_eq!(cluster[replica].client().info("slave_repl_offset"), "0");
    cluster[0].kill();
    wait_until("the failover", || cluster[replica].is_master());
}
