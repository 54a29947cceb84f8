//! Atomic slot migration under random faults, with and without voters.
//!
//! Most faults hit the source or the target right after a step of the protocol. `Driver` checks every write. At the
//! end of a run, each slot must be whole at exactly one owner, without any repair by an administrator.

use redstart_base::ids::RunId;
use redstart_coordination::cluster::SlotSet;
use redstart_coordination::cluster::data::LoadedFiles;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::slot_migration::{Outcome, State};

use crate::scenarios::{AdminCommands, inject_fault, seeds};
use crate::world::migration_driver::{Driver, TRACKED, tracked_slot};
use crate::world::{ExcusedShare, TIMEOUT, World};

/// The two nodes of a job perform about this many steps in all.
const STEPS_PER_JOB: u64 = 16;

/// Starts to move one or two slots to a random other master. Returns the source and the target.
fn start_migration(driver: &mut Driver) -> Option<[usize; 2]> {
    let count = driver.world.nodes.len();
    let indexes = [(); 2].map(|()| driver.world.rng.index(TRACKED));
    let source = (0..count).find(|node| driver.is_writable(*node, indexes[0]))?;
    let slots: SlotSet = indexes.into_iter().filter(|index| driver.owns(source, *index)).map(tracked_slot).collect();
    let world = &mut driver.world;
    let is_target = |node: &usize| *node != source && world.nodes[*node].core.nodes().me().is_master();
    let targets: Vec<usize> = (0..count).filter(is_target).collect();
    let target = *targets.get(world.rng.index(targets.len().max(1)))?;
    let (name, id) = (RunId::random(&mut world.rng), world.id(target));
    // The command fails if an earlier job still moves one of the slots.
    world.apply(source, |core, facts| core.start_export(facts, name, id, slots)).ok()?;
    println!("{:>7} migration from node {source} to node {target}", world.elapsed());
    Some([source, target])
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Cancel,
    ManualFailover,
    ConnectionReset,
    Isolation,
    /// A partition separates the source and the target from all other nodes.
    PairIsolation,
    Kill,
    Restart,
    Freeze,
    /// One of the faults of the other scenarios, which may also hit another node.
    Other,
}

const FAULTS: [Fault; 9] = [
    Fault::Cancel,
    Fault::ManualFailover,
    Fault::ConnectionReset,
    Fault::Isolation,
    Fault::PairIsolation,
    Fault::Kill,
    Fault::Restart,
    Fault::Freeze,
    Fault::Other,
];

/// Lets the jobs perform `steps` more steps, and then injects a fault at `pair[side]`.
fn disturb(driver: &mut Driver, steps: u64, fault: Fault, pair: [usize; 2], side: usize) {
    let (step, node) = (driver.transitions + steps, pair[side]);
    driver.run_until(TIMEOUT, |driver| driver.transitions > step);
    let world = &mut driver.world;
    match fault {
        Fault::Other => inject_fault(world, Some(node), AdminCommands::VoterChanges),
        _ if !world.nodes[node].is_up => {}
        Fault::Cancel => _ = world.apply(node, |core, facts| core.cancel_migrations(facts, |_| true)),
        Fault::ManualFailover => {
            let follows = |other: &usize| {
                let nodes = world.nodes[*other].core.nodes();
                world.nodes[*other].is_up && nodes.me().master.is_some_and(|master| nodes[master].id == world.id(node))
            };
            if let Some(replica) = (0..world.nodes.len()).find(follows) {
                // The command fails if the master is unreachable.
                _ = world.fail_over(replica, FailoverMode::Default);
            }
        }
        Fault::ConnectionReset => driver.reset_connections(node),
        Fault::Isolation => world.split(&[node]),
        Fault::PairIsolation => world.split(&pair),
        Fault::Kill => world.kill(node),
        Fault::Restart => world.restart(node),
        Fault::Freeze => {
            let ms = world.rng.below(5 * TIMEOUT as u64) as i64;
            world.pause(node, ms);
        }
    }
    let world = &driver.world;
    let down: Vec<usize> = (0..world.nodes.len()).filter(|node| !world.nodes[*node].is_up).collect();
    println!("{:>7} {fault:?} at node {node}; down: {down:?}, cuts: {:?}", world.elapsed(), world.cuts);
}

/// Ends all faults, and checks that every slot becomes writable at exactly one node, which has all its keys.
fn heal(driver: &mut Driver) {
    let world = &mut driver.world;
    world.cuts.clear();
    world.delay = 2;
    let down: Vec<usize> = (0..world.nodes.len()).filter(|node| !world.nodes[*node].is_up).collect();
    down.into_iter().for_each(|node| world.start(node));
    println!("{:>7} heal", world.elapsed());
    let has_one_owner = |driver: &Driver, index| {
        let owners: Vec<usize> = (0..driver.world.nodes.len()).filter(|node| driver.owns(*node, index)).collect();
        matches!(owners[..], [owner] if driver.is_writable(owner, index))
    };
    let is_healthy = |driver: &Driver| {
        driver.is_idle() && (0..TRACKED).all(|index| has_one_owner(driver, index)) && driver.world.is_converged()
    };
    let begun = driver.world.now;
    while !is_healthy(driver) {
        if driver.world.now - begun > 90 * TIMEOUT {
            driver.world.fail("a slot does not become writable at exactly one owner");
        }
        driver.run(TIMEOUT / 4);
    }
    for (node, index) in (0..driver.world.nodes.len()).flat_map(|node| (0..TRACKED).map(move |index| (node, index))) {
        if driver.owns(node, index) {
            driver.check_complete(node, index);
        }
    }
}

/// Returns a cluster with `masters` shards and, with `has_empty_master`, a master without slots.
fn cluster(masters: usize, replicas: usize, has_empty_master: bool, seed: u64) -> Driver {
    let mut world = World::formed(masters, replicas, seed);
    if has_empty_master {
        world.join_empty_master();
        // A master that loses its last slot stays a master, so that it can be a target again.
        world.nodes.iter_mut().for_each(|node| node.core.settings.allow_migration = false);
    }
    world.loss = 200;
    world.disk_ms = [0, 0, 5, 50][world.rng.index(4)];
    for node in 0..world.nodes.len() {
        let drift = world.rng.below(21) as i64 - 10;
        world.set_clock(node, drift);
    }
    let mut driver = Driver::new(world);
    driver.run(TIMEOUT);
    driver
}

/// Checks that nothing is left over from earlier jobs that would keep a new one from succeeding promptly.
fn migrate_without_faults(driver: &mut Driver) {
    driver.world.loss = 0;
    driver.run(5 * TIMEOUT);
    heal(driver);
    let [source, _] = start_migration(driver).expect("a healthy cluster can start a migration");
    driver.run_until(TIMEOUT, Driver::is_idle);
    let job = driver.world.nodes[source].core.migrations.jobs().next().unwrap();
    if job.state != State::Finished(Outcome::Success) || !driver.is_idle() {
        driver.world.fail("a migration without faults does not succeed");
    }
    heal(driver);
}

fn migrate_under_faults(name: &str, masters: usize, replicas: usize, has_empty_master: bool) {
    let mut excused = ExcusedShare::default();
    for seed in seeds(12) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim {name} --nocapture");
        let mut driver = cluster(masters, replicas, has_empty_master, seed);
        for _ in 0..10 {
            let Some(pair) = start_migration(&mut driver) else { continue };
            for _ in 0..1 + driver.world.rng.below(2) {
                let rng = &mut driver.world.rng;
                let (steps, fault, side) = (rng.below(STEPS_PER_JOB), FAULTS[rng.index(FAULTS.len())], rng.index(2));
                disturb(&mut driver, steps, fault, pair, side);
            }
            let ms = driver.world.rng.below(6 * TIMEOUT as u64) as i64;
            driver.run(ms);
            heal(&mut driver);
        }
        migrate_without_faults(&mut driver);
        excused.add(&driver.world);
    }
    excused.report(name, 25.0);
}

#[test]
#[ignore = "slow"]
fn slot_migration_between_three_masters_loses_no_write() {
    migrate_under_faults("slot_migration_between_three_masters_loses", 3, 1, false);
}

#[test]
#[ignore = "slow"]
fn slot_migration_between_two_masters_with_voters_loses_no_write() {
    migrate_under_faults("slot_migration_between_two_masters", 2, 1, false);
}

#[test]
#[ignore = "slow"]
fn slot_migration_between_masters_without_replicas_loses_no_write() {
    migrate_under_faults("slot_migration_between_masters_without_replicas", 3, 0, false);
}

#[test]
#[ignore = "slow"]
fn slot_migration_between_single_master_and_empty_master_loses_no_write() {
    migrate_under_faults("slot_migration_between_single_master", 1, 2, true);
}

#[test]
#[ignore = "slow"]
fn slot_migration_between_three_masters_and_empty_master_loses_no_write() {
    migrate_under_faults("slot_migration_between_three_masters_and_empty", 3, 1, true);
}

/// The source's replica takes over on the other side of the partition, and accepts writes to the slots. The target's
/// claim must not override that when the partition ends.
#[test]
#[ignore = "slow"]
fn slot_migration_to_empty_master_survives_a_partition_at_each_step() {
    for seed in seeds(1) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim partition_at_each --nocapture");
        for (masters, replicas) in [(1, 2), (3, 1)] {
            for steps in 0..STEPS_PER_JOB {
                let mut world = World::formed(masters, replicas, seed);
                world.run(3 * TIMEOUT);
                let target = world.join_empty_master();
                let (source, name, id) = (masters - 1, RunId::random(&mut world.rng), world.id(target));
                let slots = [tracked_slot(0)].into_iter().collect();
                let mut driver = Driver::new(world);
                driver.run(TIMEOUT / 5);
                driver.world.apply(source, |core, facts| core.start_export(facts, name, id, slots)).unwrap();
                disturb(&mut driver, steps, Fault::PairIsolation, [source, target], 0);
                driver.run(12 * TIMEOUT);
                heal(&mut driver);
            }
        }
    }
}

#[test]
fn slot_migration_source_resumes_at_once_after_a_manual_failover_of_the_target() {
    let mut driver = cluster(3, 1, false, 1);
    driver.world.loss = 0;
    driver.world.nodes.iter_mut().for_each(|node| node.core.migrations.settings.prevent_failover = true);
    let [source, target] = start_migration(&mut driver).unwrap();
    let state = |driver: &Driver| driver.world.nodes[source].core.migrations.jobs().next().unwrap().state;
    assert!(driver.run_until(TIMEOUT, |driver| state(driver) == State::Granted));
    let replica = target + 3;
    driver.world.fail_over(replica, FailoverMode::Default).unwrap();
    assert!(driver.run_until(TIMEOUT, |driver| state(driver) == State::Finished(Outcome::Failed)));
    heal(&mut driver);
}

/// Starts to move a tracked slot from `source` to `target`.
fn start_export(driver: &mut Driver, index: usize, [source, target]: [usize; 2]) {
    let (name, id) = (RunId::random(&mut driver.world.rng), driver.world.id(target));
    let slots = [tracked_slot(index)].into_iter().collect();
    driver.world.apply(source, |core, facts| core.start_export(facts, name, id, slots)).unwrap();
}

/// The target has restarted from a snapshot of the time when it owned the slot, and has not yet heard from the owner.
#[test]
fn slot_migration_ends_the_decision_about_the_old_keys_of_its_target() {
    for is_importing in [false, true] {
        let mut world = World::formed(3, 0, 1);
        let (slot, name, source) = (tracked_slot(0), RunId::random(&mut world.rng), world.id(2));
        let slots: SlotSet = [slot].into_iter().collect();
        world.apply(0, |core, facts| {
            core.describe_files(LoadedFiles::default(), slots.clone());
            if is_importing {
                core.start_import(facts, name, source, slots).unwrap();
            }
        });
        world.run(500);
        let target = &world.nodes[0];
        let has_decided = target.dropped.has(slot) || target.core.owners().importing.contains_key(&slot);
        assert_eq!(has_decided, !is_importing);
    }
}

/// A source takes a new epoch for its own import. That epoch must not override the claim of its target.
#[test]
#[ignore = "slow"]
fn slot_migrations_succeed_while_their_sources_import_other_slots() {
    let chain = [[0, 1], [2, 0]].as_slice();
    let swap = [[0, 1], [1, 0]].as_slice();
    let cycle = [[0, 1], [2, 0], [1, 2]].as_slice();
    for (seed, moves) in seeds(20).flat_map(|seed| [(seed, chain), (seed, swap), (seed, cycle)]) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim sources_import --nocapture");
        let mut driver = cluster(3, 1, false, seed);
        driver.world.loss = 0;
        // The last master has all tracked slots at first.
        for (index, [source, _]) in moves.iter().enumerate().filter(|(_, [source, _])| *source != 2) {
            start_export(&mut driver, index, [2, *source]);
            heal(&mut driver);
        }
        // The first source needs a new epoch only if its own source has a higher one.
        driver.world.apply(moves[1][0], |core, _| core.bump_epoch());
        driver.run(TIMEOUT);
        for (index, pair) in moves.iter().enumerate() {
            start_export(&mut driver, index, *pair);
            let ms = driver.world.rng.below(20) as i64;
            driver.run(ms);
        }
        heal(&mut driver);
        let mut jobs = driver.world.nodes.iter().flat_map(|node| node.core.migrations.jobs());
        if jobs.any(|job| job.state != State::Finished(Outcome::Success)) {
            driver.world.fail(&format!("one of the migrations {moves:?} has failed"));
        }
    }
}

/// The pause ends with the source's running fsync. If the source waited for that fsync, the target would need a whole
/// fsync for a higher epoch during the pause.
#[test]
#[ignore = "slow"]
fn slot_migration_pauses_for_less_than_one_fsync_while_its_source_stores_an_epoch() {
    let mut world = World::new(6, 1, 15_000);
    world.form(3);
    let mut driver = Driver::new(world);
    start_export(&mut driver, 0, [2, 0]);
    assert!(driver.run_until(5_000, Driver::is_idle));
    driver.world.apply(2, |core, _| core.bump_epoch());
    driver.run(15_000);

    driver.world.disk_ms = 4_000;
    driver.world.nodes[0].core.migrations.settings.prevent_pause = true;
    start_export(&mut driver, 0, [0, 1]);
    let export =
        |driver: &Driver| driver.world.nodes[0].core.migrations.jobs().find(|job| job.is_export).cloned().unwrap();
    assert!(driver.run_until(10_000, |driver| export(driver).state == State::WaitingToPause));
    start_export(&mut driver, 1, [2, 0]);
    assert!(driver.run_until(10_000, |driver| driver.world.nodes[0].core.pending_epoch().is_some()));
    driver.world.nodes[0].core.migrations.settings.prevent_pause = false;
    assert!(driver.run_until(30_000, Driver::is_idle));
    let pause_ms = export(&driver).pause_ms;
    assert!(pause_ms < driver.world.disk_ms, "the pause took {pause_ms} ms");
}

#[test]
#[ignore = "slow"]
fn slot_migration_cancelled_at_any_step_does_not_wait_for_the_grant_to_expire() {
    let mut driver = cluster(3, 1, false, 1);
    driver.world.loss = 0;
    for (steps, side) in (0..STEPS_PER_JOB).flat_map(|steps| [(steps, 0), (steps, 1)]) {
        let pair = start_migration(&mut driver).expect("a healthy cluster can start a migration");
        disturb(&mut driver, steps, Fault::Cancel, pair, side);
        heal(&mut driver);
        let job = driver.world.nodes[pair[0]].core.migrations.jobs().next().unwrap();
        assert!(job.pause_ms < 1_000, "a cancel at node {} after {steps} steps: {} ms", pair[side], job.pause_ms);
    }
}

/// Tries each step of the protocol in turn. The fault lasts long enough for a failover and for the end of a grant.
#[test]
#[ignore = "slow"]
fn slot_migration_survives_the_loss_of_a_master_at_each_step() {
    for seed in seeds(2) {
        println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim at_each_step --nocapture");
        let mut driver = cluster(2 + seed as usize % 2, 1, false, seed);
        for steps in 0..STEPS_PER_JOB {
            for (fault, side) in [Fault::Kill, Fault::Isolation].into_iter().flat_map(|fault| [(fault, 0), (fault, 1)])
            {
                let pair = start_migration(&mut driver).expect("a healthy cluster can start a migration");
                disturb(&mut driver, steps, fault, pair, side);
                driver.run(4 * TIMEOUT);
                heal(&mut driver);
            }
        }
    }
}
