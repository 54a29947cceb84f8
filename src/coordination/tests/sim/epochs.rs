//! Config epochs, and above all the races between a failover and a master that takes one without an election.
//!
//! The replica that wins must keep the slots. If the old master's epoch ended up higher, it would take them back, and
//! the writes that the replica has acknowledged would be lost.

use redstart_base::ids::RunId;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::slot_migration::State;
use redstart_coordination::cluster::voters::Policy;
use redstart_coordination::cluster::wire::Body;
use redstart_coordination::cluster::{Slot, SlotSet, Via};

use crate::message_filters::pong;
use crate::scenarios::seeds;
use crate::world::migration_driver::{Driver, tracked_slot};
use crate::world::{MessageFilter, TIMEOUT, World};

const TARGET: usize = 0;

/// An import that waits just before its claim. The source is the last master.
struct Import {
    driver: Driver,
    source: usize,
    replica: usize,
}

impl Import {
    fn new(masters: usize, seed: u64) -> Import {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim epochs --nocapture");
        let mut world = World::new(2 * masters, seed, 5 * TIMEOUT);
        world.form(masters);
        world.run(3 * TIMEOUT);
        world.nodes[TARGET].core.migrations.settings.prevent_failover = true;
        let (source, name, id) = (masters - 1, RunId::random(&mut world.rng), world.id(TARGET));
        let slots = [tracked_slot(0)].into_iter().collect();
        let mut driver = Driver::new(world);
        driver.world.apply(source, |core, facts| core.start_export(facts, name, id, slots)).unwrap();
        let is_granted = |driver: &Driver| {
            driver.world.nodes[TARGET].core.migrations.find(name).is_some_and(|job| job.state == State::FailoverGranted)
        };
        assert!(driver.run_until(TIMEOUT, is_granted));
        Import { driver, source, replica: masters }
    }

    /// Starts the failover, and holds back the election's messages that match `filter`. The source then takes a higher
    /// epoch, as for an import of its own, so that the target needs another one.
    fn raise_epoch_during_failover(&mut self, mode: FailoverMode, filter: MessageFilter) {
        let (world, replica) = (&mut self.driver.world, self.replica);
        let others = (0..world.nodes.len()).filter(|node| ![TARGET, replica].contains(node));
        world.hold_rules.extend(others.flat_map(|node| [(replica, node, filter), (node, replica, filter)]));
        world.hold_rules.extend([(replica, TARGET, filter), (TARGET, replica, filter)]);
        world.fail_over(replica, mode).unwrap();
        assert!(self.driver.run_until(TIMEOUT, |driver| driver.world.held_count() > 0));
        let epoch = self.driver.world.nodes[replica].core.current_epoch();
        self.driver.run(5);
        while config_epoch(&self.driver.world, self.source) < epoch {
            self.driver.world.apply(self.source, |core, facts| core.bump_epoch().map(|_| core.tick(facts)));
            self.driver.run(20);
        }
        self.driver.run(400);
    }

    fn check_that_the_winner_stays(mut self) {
        let (world, replica) = (&mut self.driver.world, self.replica);
        (0..world.nodes.len()).for_each(|node| world.release_held(node));
        let is_master = |driver: &Driver| driver.world.nodes[replica].core.nodes().me().owns_slots();
        assert!(self.driver.run_until(5 * TIMEOUT, is_master), "the replica does not win");
        if self.driver.run_until(3 * TIMEOUT, |driver| !is_master(driver)) {
            self.driver.world.fail("the old master has undone the failover");
        }
        assert!(self.driver.world.writes(replica));
    }
}

fn config_epoch(world: &World, node: usize) -> u64 {
    world.nodes[node].core.nodes().me().config_epoch
}

#[test]
#[ignore = "slow"]
fn import_does_not_undo_a_manual_failover() {
    let filters: [MessageFilter; 2] =
        [|message| message.body == Body::VoteRequest, |message| message.body == Body::Vote];
    for seed in seeds(2) {
        for (masters, mode) in [2, 3].into_iter().flat_map(|n| [(n, FailoverMode::Default), (n, FailoverMode::Force)]) {
            for filter in filters {
                let mut import = Import::new(masters, seed);
                import.raise_epoch_during_failover(mode, filter);
                import.check_that_the_winner_stays();
            }
        }
    }
}

/// The target has not heard of the election, so only the voters can keep it from taking an epoch.
#[test]
#[ignore = "slow"]
fn import_does_not_undo_a_forced_failover_that_the_master_has_missed() {
    for (seed, masters) in seeds(2).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        let mut import = Import::new(masters, seed);
        import.driver.world.cuts.insert((import.replica, TARGET));
        import.raise_epoch_during_failover(FailoverMode::Force, |message| message.body == Body::Vote);
        import.driver.world.cuts.clear();
        import.check_that_the_winner_stays();
    }
}

/// Another election overtakes the candidate's epoch. Votes for the higher epoch must not elect it in the lower one.
#[test]
fn replica_wins_with_the_epoch_of_its_latest_vote() {
    let (mut world, replica) = (World::formed(3, 1, 1), 3);
    world
        .hold_rules
        .extend([1, 2].map(|voter| (replica, voter, (|message| message.body == Body::VoteRequest) as MessageFilter)));
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the election starts", TIMEOUT, |w| w.held_count() > 0);
    let epoch = world.nodes[replica].core.current_epoch();
    world.until("the epoch spreads", TIMEOUT, |w| w.nodes[1].core.current_epoch() >= epoch);
    world.fail_over(4, FailoverMode::Takeover).unwrap();
    world.run(10);
    world.take_held();
    world.until("the replica wins", TIMEOUT, |w| w.writes(replica));
    assert!(config_epoch(&world, replica) > config_epoch(&world, 4));
}

/// Each master refuses the other a lease because of the disputed slot, and neither may take an epoch without a lease.
#[test]
fn masters_without_leases_end_an_epoch_collision_with_an_election() {
    for seed in seeds(2) {
        let mut world = World::formed(2, 1, seed);
        // An automatic set of voters would be dissolved after the loss of both replicas.
        let voters = Policy::Explicit([0, 1, 3].map(|node| world.id(node)).to_vec());
        world.nodes.iter_mut().for_each(|node| node.core.settings.voters = voters.clone());
        world.run(3 * TIMEOUT);
        let disputed: SlotSet = Slot::all().take(1).collect();
        [2, 3].into_iter().for_each(|replica| world.kill(replica));
        world.split(&[0]);
        let epochs = [0, 1].map(|master| world.apply(master, |core, _| core.bump_epoch()).unwrap());
        assert_eq!(epochs[0], epochs[1]);
        world.until("both leases expire", 2 * TIMEOUT, |w| !w.writes(0) && !w.writes(1));
        for master in [0, 1] {
            world.apply(master, |core, facts| core.delete_slots(facts, &disputed)).unwrap();
            world.apply(master, |core, facts| core.add_slots(facts, &disputed)).unwrap();
        }
        world.cuts.clear();
        world.until("both masters accept writes", 10 * TIMEOUT, |w| w.writes(0) && w.writes(1) && w.is_converged());
    }
}

/// Master 1 is not a voter. Master 0 may fall back to Redis' standard rule first, and then counts its PONG as consent.
#[test]
fn master_that_is_not_a_voter_reports_only_a_durable_epoch() {
    let mut world = World::formed(2, 1, 1);
    let voters = Policy::Explicit([0, 2, 3].map(|node| world.id(node)).to_vec());
    world.nodes.iter_mut().for_each(|node| node.core.settings.voters = voters.clone());
    world.run(3 * TIMEOUT);
    assert!(!world.nodes[1].core.voter_config().has(world.id(1)));
    world.back_up();
    let epoch = world.apply(0, |core, _| core.bump_epoch()).unwrap();
    world.until("the epoch spreads", TIMEOUT, |w| w.nodes[1].core.current_epoch() >= epoch);
    world.run(TIMEOUT);
    world.hold_rules.push((1, 0, pong));
    world.until("a PONG is held", TIMEOUT, |w| w.held_count() > 0);
    let reported = world.take_held()[0].current_epoch;
    assert!(reported < epoch, "the master needs no working disk for an epoch that nobody waits for");
    world.power_off(1);
    world.start(1);
    assert!(world.nodes[1].core.current_epoch() >= reported);
}

/// The PONG of a voter has its durable epoch, which may be lower than the config epoch in the same message.
#[test]
fn pong_with_a_current_epoch_below_its_config_epoch_is_not_outdated() {
    let mut world = World::formed(3, 0, 1);
    world.hold_rules.push((0, 1, pong));
    world.until("a PONG is held", TIMEOUT, |w| w.held_count() > 0);
    let mut message = (*world.take_held()[0]).clone();
    message.current_epoch = message.config_epoch - 1;
    let slot = Slot::all().next().unwrap();
    world.apply(1, |core, facts| {
        let sender = core.nodes().find(message.sender).unwrap();
        core.delete_slots(facts, &[slot].into_iter().collect()).unwrap();
        core.on_message(facts, Via::Outgoing(sender), &message);
        assert_eq!(core.owners().of(slot), Some(sender));
    });
}
