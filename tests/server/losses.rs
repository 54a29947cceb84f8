//! What each loss costs a cluster of two masters, with real processes and wires that are cut.
//!
//! *Duty:* one row for each situation; `tests/sim/cases.rs` has the same ones with their times. *Does not know:* data.

use nix::sys::signal::Signal;

use crate::harness::{Reply, binary, comes_true, status, wait_until};
use crate::machines::{cut, mend, with_machines};
use crate::nodes::{Cluster, NODE_TIMEOUT, Node};

const MACHINES: [&str; 4] = ["10.9.0.1", "10.9.0.2", "10.9.0.3", "10.9.0.4"];

/// Two masters and their replicas. The voters are both masters and the first replica.
const M1: usize = 0;
const M2: usize = 1;
const S1: usize = 2;
const S2: usize = 3;

/// What becomes of the slots of a master.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    /// He has them still, and takes writes.
    Stays,
    /// His replica takes writes, and he does not.
    Passes,
    /// Nobody takes writes until somebody comes back.
    Waits,
}
use Fate::{Passes, Stays, Waits};

enum Strike {
    Kill(&'static [usize]),
    /// The second one after the first one has been replaced in every respect.
    KillInTurn(usize, usize),
    /// These are cut off from the others.
    Split(&'static [usize]),
    Cut(usize, usize),
    Sleep(usize),
}
use Strike::{Cut, Kill, KillInTurn, Sleep, Split};

const ROWS: &[(Strike, [Fate; 2])] = &[
    (Kill(&[M1]), [Passes, Stays]),
    (Kill(&[M2]), [Stays, Passes]),
    (Kill(&[S1]), [Stays, Stays]),
    (Kill(&[S2]), [Stays, Stays]),
    (Kill(&[M1, S2]), [Passes, Stays]),
    (Kill(&[S1, S2]), [Stays, Stays]),
    (Kill(&[M2, S2]), [Stays, Waits]),
    (Kill(&[M1, M2]), [Waits, Waits]),
    (Kill(&[M1, S1]), [Waits, Waits]),
    (Kill(&[M2, S1]), [Waits, Waits]),
    (KillInTurn(M1, M2), [Passes, Passes]),
    (Split(&[M1]), [Passes, Stays]),
    (Split(&[M1, S1]), [Stays, Waits]),
    (Split(&[M1, M2]), [Stays, Stays]),
    (Split(&[M1, S2]), [Passes, Stays]),
    (Cut(M1, M2), [Stays, Stays]),
    (Sleep(M1), [Passes, Stays]),
];

/// Who decides, as a node knows it. Nobody while that changes.
fn voters_at(node: &Node) -> Vec<String> {
    let reply = node.ask(&["CLUSTER", "VOTERS"]);
    let mut voters: Vec<String> = reply.list()[5].list().iter().map(Reply::text).collect();
    voters.sort_unstable();
    if reply.list()[7].list().is_empty() { voters } else { Vec::new() }
}

/// The cluster, and which of its nodes has which part now.
struct Stage {
    cluster: Cluster,
    parts: [usize; 4],
    /// A key of each master's slots.
    keys: [String; 2],
    cuts: Vec<(usize, usize)>,
}

impl Stage {
    #[track_caller]
    fn new() -> Stage {
        let cluster = Cluster::at(&MACHINES, vec![binary(); 4], 2);
        let keys = [0, 1].map(|master| format!("{{{}}}", cluster.tag_of(master)));
        Stage { cluster, parts: [M1, M2, S1, S2], keys, cuts: Vec::new() }
    }

    fn node(&self, part: usize) -> &Node {
        &self.cluster.0[self.parts[part]]
    }

    fn takes_writes(&self, part: usize, shard: usize) -> bool {
        let node = self.node(part);
        node.is_up() && node.ask(&["SET", &self.keys[shard], "x"]) == status("OK")
    }

    /// Waits until all is well, and finds out who is what now.
    #[track_caller]
    fn set(&mut self) {
        self.cluster.until_well();
        self.cluster.0.iter().for_each(|node| node.obeys(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]));
        let can_lose_one = |node: &Node| node.ask(&["CLUSTER", "INFO"]).text().contains("cluster_voters_reachable:3");
        wait_until("three voters that answer", || self.cluster.0.iter().all(can_lose_one));
        let nodes = &self.cluster.0;
        let is_replica = |node: &&Node| nodes.iter().any(|master| node.follows(master));
        wait_until("two replicas in sync", || nodes.iter().filter(is_replica).count() == 2);
        let masters = [0, 1].map(|shard| {
            let has_slot = |node: &Node| node.ask(&["SET", &self.keys[shard], "x"]) == status("OK");
            nodes.iter().position(has_slot).expect("a master for each key")
        });
        let replicas = masters.map(|master| nodes.iter().position(|node| node.follows(&nodes[master])).unwrap());
        self.parts = [masters[0], masters[1], replicas[0], replicas[1]];
        let ids = [M1, M2, S1].map(|part| self.node(part).id());
        let mut wanted = ids.to_vec();
        wanted.sort_unstable();
        // A failure flag from the previous row makes the masters replace that voter. A partition during the change leaves
        // neither side with a quorum, so the set has to be stable first.
        let sees_failure = |node: &Node| node.ask(&["CLUSTER", "NODES"]).text().contains("fail");
        let is_unsettled = || nodes.iter().any(|node| sees_failure(node) || voters_at(node) != wanted);
        wait_until("both masters and the first replica to be the voters", || {
            let is_right = !comes_true(NODE_TIMEOUT / 2, is_unsettled);
            if !is_right {
                // Refused by who is no voter, and while another change is under way.
                _ = self.node(M1).ask(&["CLUSTER", "VOTERS", &ids[0], &ids[1], &ids[2]]);
            }
            is_right
        });
    }

    fn cut(&mut self, one: usize, other: usize) {
        let (one, other) = (self.parts[one], self.parts[other]);
        cut(MACHINES[one], MACHINES[other]);
        self.cuts.push((one, other));
    }

    #[track_caller]
    fn strike(&mut self, strike: &Strike) {
        match strike {
            Kill(parts) => parts.iter().for_each(|part| self.cluster.0[self.parts[*part]].kill()),
            KillInTurn(first, second) => {
                let (lost, id) = (self.parts[*first], self.node(*first).id());
                self.cluster.0[lost].kill();
                let is_replaced = |node: &Node| {
                    let has_three = node.ask(&["CLUSTER", "INFO"]).text().contains("cluster_voters_reachable:3");
                    let voters = voters_at(node);
                    has_three && !voters.is_empty() && !voters.contains(&id)
                };
                wait_until("another voter", || is_replaced(self.node(*second)));
                self.cluster.0[self.parts[*second]].kill();
            }
            Split(side) => {
                let others: Vec<usize> = (0..4).filter(|part| !side.contains(part)).collect();
                side.iter().for_each(|one| others.iter().for_each(|other| self.cut(*one, *other)));
            }
            Cut(one, other) => self.cut(*one, *other),
            Sleep(part) => self.node(*part).signal(Signal::SIGSTOP),
        }
    }

    #[track_caller]
    fn heal(&mut self) {
        self.cuts.drain(..).for_each(|(one, other)| mend(MACHINES[one], MACHINES[other]));
        for node in &mut self.cluster.0 {
            if !node.is_up() {
                node.start();
            }
        }
    }

    /// The fate of a master's slots, if it shows.
    fn has_met(&self, shard: usize, fate: Fate) -> bool {
        let (master, replica) = ([M1, M2][shard], [S1, S2][shard]);
        let writes = [master, replica].map(|part| self.takes_writes(part, shard));
        writes == [fate == Stays, fate == Passes]
    }
}

#[test]
fn each_loss_costs_what_it_must() {
    with_machines(&MACHINES, || {
        let mut stage = Stage::new();
        for (number, (strike, fates)) in ROWS.iter().enumerate() {
            stage.set();
            stage.strike(strike);
            // Long enough for a failover that should not be.
            comes_true(2 * NODE_TIMEOUT, || false);
            if let Sleep(part) = strike {
                stage.node(*part).signal(Signal::SIGCONT);
            }
            for (shard, fate) in fates.iter().enumerate() {
                let what = format!("row {number}, master {}: {fate:?}", shard + 1);
                wait_until(&what, || stage.has_met(shard, *fate));
            }
            println!("row {number}: {fates:?}");
            stage.heal();
        }
    });
}
