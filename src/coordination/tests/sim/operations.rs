//! Seeded sequences of routine administration, with a liveness check: the cluster serves wherever Redis would.
//!
//! `scripts/operations` runs the same kinds of actions on real processes. Here each action states how long a shard may
//! be without a writable master, and a thousand seeds take minutes.

use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::{MYSELF, Slot};

use crate::scenarios::seeds;
use crate::world::{ExcusedShare, World};

/// The time allowed, in ms, for an action that does not have to wait for failure detection.
const PROMPT_MS: i64 = 2_000;
/// The topologies: masters, replicas (distributed round-robin), and masters without slots.
const SHAPES: [(usize, usize, usize); 6] = [(1, 2, 0), (1, 4, 0), (2, 1, 0), (2, 2, 0), (2, 2, 1), (3, 3, 0)];

struct Operator {
    world: World,
    is_persistent: bool,
}

type Action = fn(&mut Operator);

const ACTIONS: &[(&str, Action)] = &[
    ("stop all replicas", Operator::stop_all_replicas),
    ("lose the replicas one at a time", Operator::lose_replicas_in_turn),
    ("replace a replica", Operator::replace_replica),
    ("remove a replica and add it again", Operator::reset_replica),
    ("planned failover", |op| op.fail_over(FailoverMode::Default)),
    ("forced failover", |op| op.fail_over(FailoverMode::Force)),
    ("takeover", |op| op.fail_over(FailoverMode::Takeover)),
    ("lose a master", Operator::lose_master),
    ("freeze a master", Operator::freeze_master),
    ("restart a master", Operator::restart_master),
    ("lose all masters and take over", Operator::lose_all_masters),
    ("restart all nodes", Operator::restart_all),
    ("add a master and remove it", Operator::add_and_remove_master),
];

impl Operator {
    fn running(&self, is_wanted: impl Fn(&redstart_coordination::cluster::Node) -> bool) -> Vec<usize> {
        let nodes = &self.world.nodes;
        (0..nodes.len()).filter(|at| nodes[*at].is_up && is_wanted(nodes[*at].core.nodes().me())).collect()
    }

    fn masters(&self) -> Vec<usize> {
        self.running(|me| me.owns_slots())
    }

    fn replicas(&self) -> Vec<usize> {
        self.running(|me| !me.is_master())
    }

    fn master_of(&self, replica: usize) -> usize {
        let nodes = self.world.nodes[replica].core.nodes();
        let id = nodes[nodes.me().master.unwrap()].id;
        (0..self.world.nodes.len()).find(|at| self.world.id(*at) == id).unwrap()
    }

    /// Returns a random replica and its master.
    fn pick_shard(&mut self) -> (usize, usize) {
        let replicas = self.replicas();
        let replica = replicas[self.world.rng.index(replicas.len())];
        (replica, self.master_of(replica))
    }

    /// Runs for `ms`. No master may refuse a write in that time.
    #[track_caller]
    fn stay_writable(&mut self, ms: i64) {
        let (masters, end) = (self.masters(), self.world.now + ms);
        while self.world.now < end {
            self.world.run(10);
            self.world.until("every master stays writable", 0, |w| {
                masters.iter().all(|at| w.writes(*at) || w.holds_writes(*at))
            });
        }
    }

    /// Waits until writable masters serve all slots.
    #[track_caller]
    fn recover(&mut self, limit: i64) {
        self.world.until("all slots are writable", limit, |w| {
            let writers = (0..w.nodes.len()).filter(|at| w.writes(*at));
            writers.map(|at| w.nodes[at].core.nodes().me().slots).sum::<u32>() == 16_384
        });
    }

    /// Waits until all nodes agree and a failover is possible again, without any admin command.
    #[track_caller]
    fn converge(&mut self) {
        let limit = 4 * self.world.timeout() + 3 * PROMPT_MS;
        self.world.wait("the cluster is healthy", limit, 50, |w| {
            let is_ready = |at: usize| w.nodes[at].core.failover_blocker(&w.facts(at)).is_none();
            let masters_are_voters = |at: usize| {
                let core = &w.nodes[at].core;
                !core.has_voter_config()
                    || core.nodes().slot_owners().all(|(_, master)| core.voter_config().has(master.id))
            };
            (0..w.nodes.len()).filter(|at| w.nodes[*at].is_up).all(|at| is_ready(at) && masters_are_voters(at))
                && w.is_converged()
        });
    }

    fn start(&mut self, node: usize) {
        if !self.is_persistent {
            self.world.nodes[node].offset = 0;
        }
        self.world.start(node);
        self.world.finish_loading(node);
    }

    fn forget(&mut self, node: usize) {
        let id = self.world.id(node);
        for at in self.running(|me| me.id != id) {
            if self.world.nodes[at].knows(id) {
                self.world.apply(at, |core, facts| core.forget(facts, id)).unwrap();
            }
        }
    }

    fn join(&mut self, node: usize, master: Option<usize>) {
        let address = self.world.address(self.masters()[0]);
        self.world.apply(node, |core, facts| core.meet(facts, address));
        let (running, id) = (self.running(|_| true), self.world.id(node));
        self.world.until("all nodes know each other", 10 * self.world.timeout(), |w| {
            running.iter().all(|at| w.nodes[*at].knows(id) && w.nodes[node].knows(w.id(*at)))
        });
        if let Some(id) = master.map(|master| self.world.id(master)) {
            self.world.apply(node, |core, facts| core.replicate(facts, id, false)).unwrap();
        }
    }

    fn stop_all_replicas(&mut self) {
        let replicas = self.replicas();
        replicas.iter().for_each(|replica| self.world.stop(*replica));
        self.stay_writable(3 * self.world.timeout());
        replicas.into_iter().for_each(|replica| self.start(replica));
        self.stay_writable(PROMPT_MS);
    }

    fn lose_replicas_in_turn(&mut self) {
        let replicas = self.replicas();
        for replica in &replicas {
            self.world.kill(*replica);
            self.stay_writable(600);
        }
        self.stay_writable(2 * self.world.timeout());
        replicas.into_iter().for_each(|replica| self.start(replica));
    }

    /// Replaces a replica with a node that has a new id, at the old address or at a new one.
    fn replace_replica(&mut self) {
        let (replica, master) = self.pick_shard();
        self.world.kill(replica);
        let same_address = (self.world.rng.below(2) == 0).then_some(replica);
        let new = self.world.add_node(same_address);
        self.join(new, Some(master));
        self.stay_writable(self.world.timeout());
        self.forget(replica);
        self.stay_writable(PROMPT_MS);
    }

    fn reset_replica(&mut self) {
        let (replica, master) = self.pick_shard();
        self.forget(replica);
        self.world.apply(replica, |core, facts| core.reset(facts, true));
        self.stay_writable(2 * self.world.timeout());
        self.join(replica, Some(master));
    }

    /// Runs a manual failover. Half of the time the old master is stopped as soon as it has been replaced.
    fn fail_over(&mut self, mode: FailoverMode) {
        let (replica, master) = self.pick_shard();
        self.world.fail_over(replica, mode).unwrap();
        self.world.until("the replica takes over", PROMPT_MS, |w| {
            if w.nodes.iter().any(|node| node.is_up && !node.core.state().is_ok) {
                w.fail("CLUSTERDOWN in a planned failover");
            }
            w.writes(replica) && !w.nodes[master].core.nodes().me().is_master()
        });
        if self.world.rng.below(2) == 0 {
            self.world.stop(master);
            self.stay_writable(2 * self.world.timeout());
            self.start(master);
        }
    }

    /// Kills a master. Either it restarts later with its disk, or a new node appears at its address at once.
    fn lose_master(&mut self) {
        let (_, master) = self.pick_shard();
        let (slot, offset) = (self.world.first_slot(master).unwrap(), self.world.nodes[master].offset);
        self.world.kill(master);
        let new = (self.world.rng.below(2) == 0).then(|| self.world.add_node(Some(master)));
        self.recover(self.world.timeout() + 1_200);
        let successor = self.owner(slot);
        assert!(self.world.nodes[successor].offset + 20 >= offset, "the successor lacks data");
        self.stay_writable(PROMPT_MS);
        match new {
            Some(new) => {
                self.join(new, Some(successor));
                self.forget(master);
            }
            None => self.start(master),
        }
    }

    fn owner(&self, slot: Slot) -> usize {
        self.masters().into_iter().find(|at| self.world.nodes[*at].core.owners().of(slot) == Some(MYSELF)).unwrap()
    }

    fn freeze_master(&mut self) {
        let masters = self.masters();
        let master = masters[self.world.rng.index(masters.len())];
        let ms = self.world.rng.below(2 * self.world.timeout() as u64) as i64;
        self.world.pause(master, ms);
        self.world.run(ms);
        self.recover(PROMPT_MS);
    }

    fn restart_master(&mut self) {
        let (_, master) = self.pick_shard();
        let (slot, offset) = (self.world.first_slot(master).unwrap(), self.world.nodes[master].offset);
        self.world.kill(master);
        self.start(master);
        self.recover(PROMPT_MS);
        assert!(self.world.nodes[self.owner(slot)].offset + 20 >= offset, "the shard has lost its data");
    }

    fn lose_all_masters(&mut self) {
        let mut successors = self.replicas();
        successors.sort_by_key(|replica| self.master_of(*replica));
        successors.dedup_by_key(|replica| self.master_of(*replica));
        let masters: Vec<usize> = successors.iter().map(|replica| self.master_of(*replica)).collect();
        masters.iter().for_each(|master| self.world.kill(*master));
        for replica in successors {
            self.world.fail_over(replica, FailoverMode::Takeover).unwrap();
            self.world.run(50);
        }
        self.recover(PROMPT_MS);
        self.stay_writable(2 * self.world.timeout());
        masters.into_iter().for_each(|master| self.start(master));
    }

    /// Stops all nodes, cleanly or not, and starts them again, both in random order.
    fn restart_all(&mut self) {
        let (mut running, mut stopped) = (self.running(|_| true), Vec::new());
        while !running.is_empty() {
            let node = running.swap_remove(self.world.rng.index(running.len()));
            if self.world.rng.below(2) == 0 {
                self.world.stop(node)
            } else {
                self.world.kill(node)
            }
            stopped.push(node);
            let ms = self.world.rng.below(100) as i64;
            self.world.run(ms);
        }
        while !stopped.is_empty() {
            let ms = self.world.rng.below(self.world.timeout() as u64) as i64;
            self.world.run(ms);
            let node = stopped.swap_remove(self.world.rng.index(stopped.len()));
            self.start(node);
        }
        // A Redis master refuses writes for two seconds after its start.
        self.recover(2_000 + PROMPT_MS);
    }

    fn add_and_remove_master(&mut self) {
        let (source, new) = (self.masters()[0], self.world.add_node(None));
        self.join(new, None);
        self.world.until("the new node is up", PROMPT_MS, |w| w.nodes[new].core.state().is_ok);
        // Move the last slot, because the check for two writers identifies a shard by its first slot.
        let owners = self.world.nodes[source].core.owners();
        let slot = Slot::all().filter(|slot| owners.of(*slot) == Some(MYSELF)).last().unwrap();
        self.move_slot(slot, source, new);
        self.world.until("the new master is writable", 100, |w| w.writes(new));
        self.stay_writable(2 * self.world.timeout());
        assert_eq!(self.owner(slot), new, "the source has taken the slot back");
        self.move_slot(slot, new, source);
        self.stay_writable(self.world.timeout());
        self.forget(new);
        self.world.stop(new);
        self.stay_writable(PROMPT_MS);
    }

    fn move_slot(&mut self, slot: Slot, from: usize, to: usize) {
        let (source, target) = (self.world.id(from), self.world.id(to));
        let steps = [
            (to, SetSlotAction::Importing(source)),
            (from, SetSlotAction::Migrating(target)),
            (to, SetSlotAction::Node(target)),
        ];
        for (node, step) in steps {
            self.world.apply(node, |core, facts| core.set_slot(facts, slot, step, false)).unwrap();
        }
        self.world.run(10);
    }
}

#[test]
#[ignore = "slow"]
fn routine_operations_keep_the_cluster_serving() {
    let mut excused = ExcusedShare::default();
    // With seed 1033, replicas synchronize with their restarted master before it answers them on the bus.
    for seed in seeds(40).chain([1033]) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim routine_operations --nocapture");
        let (masters, replicas, witnesses) = SHAPES[seed as usize % SHAPES.len()];
        // With the longer node timeout, even one needless wait for that timeout exceeds the allowed downtime and fails
        // the test.
        let mut world = World::new(masters + replicas, seed, if seed % 5 < 2 { 1_000 } else { 5_000 });
        world.form(masters);
        let mut operator = Operator { world, is_persistent: seed / 6 % 2 == 0 };
        for _ in 0..witnesses {
            let witness = operator.world.add_node(None);
            operator.join(witness, None);
        }
        for _ in 0..10 {
            operator.converge();
            // Clients write for a moment, so that each shard has data.
            operator.stay_writable(300);
            let (name, action) = ACTIONS[operator.world.rng.index(ACTIONS.len())];
            println!("{name} at {}", operator.world.elapsed());
            action(&mut operator);
        }
        operator.converge();
        excused.add(&operator.world);
    }
    excused.report("routine_operations", 25.0);
}
