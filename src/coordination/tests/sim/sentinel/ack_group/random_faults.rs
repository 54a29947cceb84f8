//! Seeded runs with random faults, for 1 to 4 eligible replicas and K = 1 or 2.
//!
//! A run has several episodes. Each one injects faults, repairs the network and the disks, starts the stopped machines,
//! and then checks that the group recovers without an administrator. The safety checks apply all the time. The last
//! episode destroys any number of copies, so it checks only safety.
//!
//! Partitions, lag, freezes, lost connections, faults of sentinels and changes of K are never limited. [`Damage`]
//! states the other limits. All episodes exclude these cases:
//!
//! - Two servers that have no promise at the same time. `recreate_replicas` covers that between the episodes.
//! - A change of K that the running replicas cannot satisfy, because the master must then reject writes.
//! - A lossy restart of a master that an administrator has promoted by force and that has no members yet. Its full
//!   syncs may have emptied the former members, so the administrator may have to promote it again.
//! - Sentinels that lose their configuration. They forget the replicas, which only a working master lists again.

use std::collections::BTreeSet;

use redstart_coordination::repl::group::FailPoint;
use redstart_coordination::sentinel::SimulatedFailure;

use super::super::seeds;
use super::super::world::{NAME, World};
use super::SENTINELS;
use super::node::Restart;

/// The number of eligible replicas and K.
const SHAPES: [(usize, usize); 8] = [(2, 1), (1, 1), (3, 1), (4, 2), (2, 1), (2, 2), (3, 2), (4, 1)];
const RESTARTS: [Restart; 5] =
    [Restart::Aof, Restart::FinalSnapshot, Restart::OldSnapshot, Restart::Empty, Restart::NoFiles];
/// The time in which a group must recover. It covers a sentinel's longest backoff, twice `failover-timeout`, followed
/// by the `failover-timeout` after which it corrects a replica.
const RECOVERY_MS: i64 = 90_000;

/// The copies of the data that an episode may destroy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    /// Any number of servers restart, also all at once, but each one keeps its AOF. The last master can then be
    /// elected.
    None,
    /// At most K members are absent or cannot prove their position, because an election needs the other N - K. That
    /// counts restarts of every kind, failing disks, full syncs, removed replicas, members whose priority becomes 0,
    /// and added replicas, which the sentinels may not know yet. K + 1 members keep their id and stay in the group,
    /// because a change of the membership needs a write quorum of the old set.
    Limited,
    Unlimited,
}

struct Episode<'a> {
    world: &'a mut World,
    damage: Damage,
    /// The value that the episode may give to K.
    next_acks: usize,
    /// The servers that count against the limit, and that limit.
    victims: BTreeSet<usize>,
    max_victims: usize,
    /// How many more members may lose their id or leave the group.
    spare_members: usize,
    /// The servers that have lost their id or have left. They get no second fault, which would cost a second member.
    replaced: BTreeSet<usize>,
    /// The servers that the repair starts.
    stopped: BTreeSet<usize>,
    added: Option<usize>,
    has_manual_failovers: bool,
}

impl Episode<'_> {
    fn new(world: &mut World, damage: Damage, has_manual_failovers: bool) -> Episode<'_> {
        let leader = world.nodes().leader().unwrap();
        let (absent, present) = world.nodes().absent_and_present_members(leader);
        let acks = world.nodes().all[leader].acks;
        let next_acks = if world.rng.below(3) == 0 && present > 2 { 3 - acks } else { acks };
        Episode {
            world,
            damage,
            next_acks,
            victims: BTreeSet::new(),
            max_victims: acks.min(next_acks).saturating_sub(absent),
            spare_members: present - acks.max(next_acks) - 1,
            replaced: BTreeSet::new(),
            stopped: BTreeSet::new(),
            added: None,
            has_manual_failovers,
        }
    }

    fn below(&mut self, limit: i64) -> i64 {
        self.world.rng.below(limit as u64) as i64
    }

    /// Returns a server, and prefers the master.
    fn pick_server(&mut self) -> usize {
        let any = self.world.rng.index(self.world.servers.len());
        self.world.nodes().leader().filter(|_| self.below(5) < 2).unwrap_or(any)
    }

    /// Returns true if the limits allow a server to lose its position, and with `leaves` its membership too.
    fn try_damage(&mut self, number: usize, leaves: bool) -> bool {
        if self.damage != Damage::Limited {
            return self.damage == Damage::Unlimited;
        }
        let nodes = self.world.nodes();
        let unproven = nodes.running().filter(|(other, node)| {
            node.priority != 0 && (node.core.offset(node.applied()).is_none() || nodes.is_in_full_sync(*other))
        });
        let victims: BTreeSet<usize> = unproven.map(|(other, _)| other).chain([number]).collect();
        let is_allowed = self.victims.union(&victims).count() <= self.max_victims
            && !self.replaced.contains(&number)
            && (!leaves || self.spare_members > 0 && self.keeps_write_quorums(number));
        if is_allowed {
            self.victims.insert(number);
            self.spare_members -= usize::from(leaves);
            self.replaced.extend(leaves.then_some(number));
        }
        is_allowed
    }

    /// Returns true if each recorded set that has this server keeps a write quorum without it. The master removes
    /// absent members, so such a set can be smaller than the one at the start of the episode.
    fn keeps_write_quorums(&self, number: usize) -> bool {
        let all = &self.world.nodes().all;
        let id = all[number].file.record.as_ref().unwrap_or(all[number].core.record()).id;
        let records = || all.iter().filter_map(|node| node.file.record.as_ref());
        let mut sets = records().flat_map(|record| &record.membership.0).filter(|set| set.nodes.contains(&id));
        sets.all(|set| {
            let remaining = records().filter(|record| record.id != id && set.nodes.contains(&record.id));
            remaining.count() > set.acks.max(self.next_acks)
        })
    }

    /// Returns true if every server of the group except `number` has a promise on disk.
    fn others_have_promised(&self, number: usize) -> bool {
        let nodes = self.world.nodes().all.iter().enumerate();
        let mut others = nodes.filter(|(at, node)| *at != number && (node.is_up || self.stopped.contains(at)));
        others.all(|(_, node)| node.file.record.as_ref().is_some_and(|record| !record.promised.is_none()))
    }

    fn stop_server(&mut self, number: usize) {
        let restart = if self.damage == Damage::None { Restart::Aof } else { RESTARTS[self.below(5) as usize] };
        let node = &self.world.nodes().all[number];
        let loses_id = restart == Restart::NoFiles || node.file.record.is_none();
        let is_alone = node.file.record.as_ref().is_some_and(|record| record.is_lone_master());
        let keeps_data = matches!(restart, Restart::Aof | Restart::FinalSnapshot) && node.configured_master.is_none();
        if !node.is_up || is_alone && !keeps_data || loses_id && !self.others_have_promised(number) {
            return;
        }
        if self.damage == Damage::None || self.try_damage(number, loses_id) {
            self.world.stop_server(number, restart);
            self.stopped.insert(number);
            if self.below(5) == 0 && !is_alone {
                self.world.restore_original_config(number);
            }
        }
    }

    fn start_machines(&mut self) {
        std::mem::take(&mut self.stopped).into_iter().for_each(|number| self.world.start_server(number));
        (0..SENTINELS).for_each(|number| self.world.start(self.world.sentinel_machine(number)));
    }

    fn add_replica(&mut self) {
        let is_unused = |number: &usize| !self.world.servers[*number].is_up && !self.stopped.contains(number);
        let (unused, leader) = ((0..self.world.servers.len()).find(is_unused), self.world.nodes().leader());
        let (Some(number), Some(leader), None) = (unused, leader, self.added) else { return };
        if self.others_have_promised(number) && (self.damage == Damage::None || self.try_damage(number, false)) {
            let node = &mut self.world.nodes_mut().all[number];
            node.stop(Restart::NoFiles);
            (node.configured_master, node.priority, self.added) = (Some(leader), 100, Some(number));
            node.original_master = Some(leader);
            self.world.start_server(number);
        }
    }

    /// Stops a replica permanently, or changes its priority to or from 0.
    fn change_replica(&mut self, number: usize) {
        let node = &self.world.nodes().all[number];
        if !node.is_up || node.master.is_none() || node.is_loading() {
            return;
        }
        let is_eligible = node.priority != 0;
        if !self.try_damage(number, is_eligible) {
            return;
        }
        if is_eligible && self.below(2) == 0 {
            return self.world.stop_server(number, Restart::NoFiles);
        }
        self.world.nodes_mut().set_priority(number, if is_eligible { 0 } else { 100 });
    }

    fn inject_network_fault(&mut self) {
        let (server, other) = (self.pick_server(), self.pick_server());
        let machine = self.world.rng.index(self.world.servers.len() + SENTINELS);
        let (ms, sentinels) = (self.below(3_000), self.world.servers.len()..self.world.sentinel_machine(SENTINELS));
        match self.below(10) {
            0 => self.world.split(&[server]),
            1 => self.world.split(&[server, other]),
            2 => self.world.split(&[server, other, machine]),
            3 => self.world.cuts.extend([(server, other), (machine, server)]),
            4 => self.world.cuts.extend(sentinels.map(|sentinel| (server, sentinel))),
            5 => self.world.nodes_mut().all[server].lag.0 = ms,
            6 => self.world.nodes_mut().all[server].lag.1 = ms,
            7 => self.world.pause(if ms % 2 == 0 { server } else { machine }, ms),
            _ => self.world.cuts.clear(),
        }
    }

    fn inject_sentinel_fault(&mut self) {
        let number = self.world.rng.index(SENTINELS);
        let (machine, choice) = (self.world.sentinel_machine(number), self.below(5));
        if !self.world.sentinels[number].is_up {
            return self.world.start(machine);
        }
        match choice {
            0 | 1 if self.has_manual_failovers => {
                let result = self.world.apply(number, |core, facts| core.failover(facts, NAME));
                self.world.nodes_mut().ledger.allows_force |= result.is_ok();
            }
            0 | 2 => {
                let failure =
                    SimulatedFailure { crash_after_election: choice == 0, crash_after_promotion: choice == 2 };
                self.world.apply(number, |core, _| core.simulate_failure(failure));
            }
            _ => {
                self.world.kill(machine);
                self.world.start(machine);
            }
        }
    }

    /// Runs until a server makes a promise, then a little longer, so that the next fault interrupts an election.
    fn run_into_election(&mut self) {
        let promise = |world: &World| world.nodes().running().map(|(_, node)| node.core.record().promised).max();
        let (before, end) = (promise(self.world), self.world.now + 2_500);
        while promise(self.world) <= before && self.world.now < end {
            self.world.run(5);
        }
        let ms = self.below(150);
        self.world.run(ms);
        let is_leader = |number: &usize| self.world.sentinels[*number].is_up && self.world.is_failing_over(*number);
        if let Some(number) = (0..SENTINELS).find(is_leader).filter(|_| ms % 3 == 0) {
            self.world.kill(self.world.sentinel_machine(number));
        }
    }

    /// Lets some replicas fall behind, then stops or isolates the master and perhaps restarts one of the other
    /// replicas. The election then has to find writes that only few servers have.
    fn lose_master_while_replicas_lag(&mut self) {
        let Some(leader) = self.world.nodes().leader() else { return };
        let mut replicas: Vec<usize> = self.world.nodes().all[leader].peers.iter().map(|peer| peer.number).collect();
        while replicas.len() > self.world.nodes().all[leader].acks {
            let lagging = replicas.swap_remove(self.world.rng.index(replicas.len()));
            self.world.cuts.insert((leader, lagging));
        }
        let ms = self.below(600);
        self.world.run(ms);
        match self.below(3) {
            0 => self.stop_server(leader),
            1 => self.world.split(&[leader]),
            _ => self.world.cuts.extend((0..SENTINELS).map(|at| (leader, self.world.servers.len() + at))),
        }
        if let Some(replica) = replicas.pop().filter(|_| self.below(2) == 0) {
            self.stop_server(replica);
            if self.stopped.remove(&replica) {
                self.world.start_server(replica);
            }
        }
        self.run_into_election();
    }

    fn inject_fault(&mut self) {
        let number = self.pick_server();
        match self.below(24) {
            20.. => self.lose_master_while_replicas_lag(),
            0..=6 => self.inject_network_fault(),
            7 | 8 => self.inject_sentinel_fault(),
            9 | 10 => self.stop_server(number),
            11 | 12 => {
                self.stop_server(number);
                self.start_machines();
            }
            13 => self.start_machines(),
            14 if self.damage != Damage::Limited => {
                (0..self.world.servers.len()).for_each(|number| self.stop_server(number));
                if self.below(2) == 0 {
                    (0..SENTINELS).for_each(|number| self.world.kill(self.world.sentinel_machine(number)));
                }
                self.start_machines();
            }
            15 => self.add_replica(),
            16 => self.change_replica(number),
            17 if self.try_damage(number, false) => {
                self.world.add_trace(number, "cannot write its group file");
                self.world.nodes_mut().all[number].file.is_failing = true;
            }
            _ => self.world.nodes_mut().all[number].acks = self.next_acks,
        }
    }

    fn inject_faults(&mut self) {
        self.world.add_trace(0, &format!("episode with damage {:?} and next K {}", self.damage, self.next_acks));
        (self.world.loss, self.world.delay) = (1_000, [2, 2, 40][self.below(3) as usize]);
        for _ in 0..4 + self.below(10) {
            self.inject_fault();
            let ms = [0, self.below(200), self.below(2_000)][self.below(3) as usize];
            if self.below(4) == 0 { self.run_into_election() } else { self.world.run(ms) }
        }
    }

    fn repair(&mut self) {
        self.world.add_trace(0, "the faults end");
        self.world.cuts.clear();
        (self.world.loss, self.world.delay) = (0, 2);
        for node in &mut self.world.nodes_mut().all {
            (node.lag, node.file.is_failing, node.acks) = ((0, 0), false, self.next_acks);
        }
        self.start_machines();
        for number in 0..SENTINELS {
            self.world.apply(number, |core, _| core.simulate_failure(SimulatedFailure::default()));
        }
    }

    /// Points the added replica at the current master until the sentinels know it. As in Redis, the sentinels cannot
    /// reconfigure a replica that no master has listed to them.
    fn finish_adding_replica(&mut self) {
        let Some(number) = self.added else { return };
        let end = self.world.now + RECOVERY_MS;
        let is_done = |w: &World| !w.servers[number].is_up || w.is_discovered(number) || w.is_healthy();
        while !is_done(self.world) && self.world.now < end {
            let nodes = self.world.nodes_mut();
            if let Some(leader) = nodes.leader().filter(|it| *it != number && !nodes.all[number].is_loading()) {
                nodes.follow_master(number, leader);
                nodes.all[number].configured_master = Some(leader);
            }
            self.world.run(500);
        }
    }
}

/// Returns a group whose shape, priorities and backlog size depend on the seed.
fn random_group(seed: u64) -> World {
    let (replicas, acks) = SHAPES[seed as usize % SHAPES.len()];
    let mut priorities: Vec<i64> = (0..replicas).map(|at| if (seed >> (3 + at)) & 1 == 0 { 100 } else { 10 }).collect();
    priorities.extend(seed.is_multiple_of(5).then_some(0));
    let mut world = World::with_ack_group(&priorities, acks, seed);
    world.nodes_mut().backlog_limit = [20, 200, 10_000][world.rng.index(3)];
    world
}

/// Replaces all replicas at once with servers that have their original configuration, and are empty or come from another
/// group. If one of them was the first master, they start a group of their own.
fn recreate_replicas(world: &mut World) {
    let leader = world.nodes().leader().unwrap();
    // Without this command, a member that was removed earlier could have been elected by the lost ones.
    world.nodes_mut().all[leader].core.forget_members(|_| true).unwrap();
    world.run(5_000);
    world.check_recovery(RECOVERY_MS);
    let leader = world.nodes().leader().unwrap();
    let replicas: Vec<usize> = world.nodes().running().map(|(number, _)| number).filter(|it| *it != leader).collect();
    for number in replicas {
        world.recreate_server(number);
        if world.rng.below(4) == 0 {
            world.give_foreign_files(number);
        }
    }
    world.check_recovery(RECOVERY_MS);
}

/// Runs an episode without limits, and gives the sentinels time to promote a server afterwards.
fn run_unlimited_episode(world: &mut World) {
    let mut episode = Episode::new(world, Damage::Unlimited, false);
    episode.inject_faults();
    episode.repair();
    world.run(5_000);
}

/// Returns true if the safety check fails when random faults meet servers that break a rule.
pub fn detects(mutation: FailPoint, seed: u64) -> bool {
    let mut world = random_group(seed);
    world.nodes_mut().set_mutation(Some(mutation));
    run_unlimited_episode(&mut world);
    world.nodes().ledger.violation.is_some()
}

#[test]
#[ignore = "slow"]
fn group_loses_no_write_and_recovers_after_random_faults() {
    let mut totals = [0; 5];
    for seed in seeds(40) {
        let mut world = random_group(seed);
        for _ in 0..3 {
            let damage = if world.rng.below(3) == 0 { Damage::None } else { Damage::Limited };
            let mut episode = Episode::new(&mut world, damage, seed.is_multiple_of(3));
            episode.inject_faults();
            episode.repair();
            episode.finish_adding_replica();
            world.check_recovery(RECOVERY_MS);
        }
        recreate_replicas(&mut world);
        run_unlimited_episode(&mut world);
        let (nodes, ledger) = (world.nodes(), &world.nodes().ledger);
        let counts = [
            ledger.acknowledged_count(),
            ledger.terms,
            ledger.forced_promotions,
            nodes.full_syncs,
            nodes.partial_syncs,
        ];
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    let [writes, terms, forced, full, partial] = totals;
    println!("{writes} acknowledged writes, {terms} terms ({forced} forced), {full} full and {partial} partial syncs");
}
