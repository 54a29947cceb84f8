//! `sentinel discovery no`: a sentinel learns of a failover only from direct hellos, and must not undo one that it has
//! missed.

use super::world::{NAME, World};
use super::{FAILOVER, assert_no_lost_writes, inject_fault, seeds};

/// The time in which a sentinel reconfigures every server that it may reconfigure.
const SETTLE_MS: i64 = 35_000;

fn disable_discovery(world: &mut World, sentinel: usize) {
    world.apply(sentinel, |core, _| core.config_set(b"discovery", b"no")).unwrap();
}

fn without_discovery(seed: u64) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(3, 3, seed);
    (0..3).for_each(|sentinel| disable_discovery(&mut world, sentinel));
    world
}

#[test]
fn replaced_sentinel_rejoins_without_discovery() {
    for seed in seeds(4) {
        let mut world = without_discovery(seed);
        world.kill(3);
        world.start_with_initial_config(0);
        if seed % 2 == 0 {
            disable_discovery(&mut world, 0);
        }
        world.run(8_000);
        assert!(world.sentinels.iter().all(|it| it.core.peers(NAME).unwrap().count() == 2));
        world.kill(0);
        world.until("a failover", FAILOVER, |w| w.advertised_master(0) != Some(0));
        world.run(5_000);
        world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
        world.run(5_000);
        assert!(world.is_converged());
    }
}

/// Replaces the master, and lets it return while only sentinel 0, which has missed that failover, is running.
fn assert_failover_is_kept(mut world: World) {
    world.kill(0);
    world.until("a failover", 2 * FAILOVER, |w| w.advertised_master(1) != Some(0));
    world.run(5_000);
    let new = world.advertised_master(1).unwrap();
    assert_eq!(world.advertised_master(0), Some(0));
    [4, 5].into_iter().for_each(|machine| world.kill(machine));
    world.start(0);
    world.run(SETTLE_MS);
    assert_eq!([world.servers[new].master, world.servers[3 - new].master], [None, Some(new)], "it was undone");
    assert!(world.sentinels[0].has_logged("Not reconfiguring"));
    world.cuts.clear();
    [4, 5].into_iter().for_each(|machine| world.start(machine));
    world.until("all agree", 20_000, World::is_converged);
    assert_eq!(world.advertised_master(0), Some(new));
}

fn cut_off_first_sentinel(world: &mut World) {
    world.cuts.extend([(3, 4), (4, 3), (3, 5), (5, 3)]);
}

#[test]
fn sentinel_that_knows_fewer_than_its_quorum_does_not_undo_a_failover() {
    for seed in seeds(2) {
        let mut world = without_discovery(seed);
        cut_off_first_sentinel(&mut world);
        world.kill(3);
        world.start_with_initial_config(0);
        disable_discovery(&mut world, 0);
        world.run(5_000);
        assert_eq!(world.sentinels[0].core.peers(NAME).unwrap().count(), 0);
        assert_failover_is_kept(world);
    }
}

#[test]
fn sentinel_that_receives_no_direct_hellos_does_not_undo_a_failover() {
    for seed in seeds(2) {
        let mut world = without_discovery(seed);
        cut_off_first_sentinel(&mut world);
        assert_failover_is_kept(world);
    }
}

/// Returns a group whose only sentinel has a quorum of 2, so that it fails over only on command.
fn with_single_sentinel(seed: u64, has_discovery: bool) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(3, 1, seed);
    world.apply(0, |core, facts| core.set(facts, NAME, &[b"quorum".to_vec(), b"2".to_vec()])).unwrap();
    if !has_discovery {
        disable_discovery(&mut world, 0);
    }
    world
}

#[test]
fn single_sentinel_below_its_quorum_completes_its_own_failover() {
    for seed in seeds(4) {
        let mut world = with_single_sentinel(seed, seed % 2 == 0);
        [0, 2].into_iter().for_each(|server| world.kill(server));
        world.run(3_000);
        world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
        world.run(3_000);
        if seed % 4 < 2 {
            world.kill(3);
            world.start(3);
        }
        world.start(2);
        world.until("the absent replica follows", SETTLE_MS, World::is_converged);
        world.start(0);
        world.until("the old master follows", 10_000, World::is_converged);
        assert_eq!(world.advertised_master(0), Some(1));
    }
}

#[test]
fn single_sentinel_below_its_quorum_reattaches_a_replica_that_restarts_as_a_master() {
    for seed in seeds(2) {
        let mut world = with_single_sentinel(seed, seed % 2 == 0);
        world.kill(1);
        world.servers[1].disk = None;
        world.start(1);
        world.until("it follows again", 15_000, World::is_converged);
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn single_sentinel_with_discovery_reattaches_a_detached_replica() {
    let mut world = with_single_sentinel(0, true);
    let clock = world.clock(1);
    world.servers[1].promote(clock, &mut world.rng);
    world.until("it follows again", 20_000, World::is_converged);
}

#[test]
fn last_sentinel_without_discovery_demotes_the_master_that_it_has_replaced() {
    let mut world = without_discovery(0);
    [0, 4, 5].into_iter().for_each(|machine| world.kill(machine));
    world.run(5_000);
    world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
    world.run(5_000);
    world.start(0);
    world.until("the old master follows", 10_000, World::is_converged);
}

#[test]
#[ignore = "slow"]
fn sentinels_without_discovery_converge_after_faults_and_a_replacement() {
    for seed in seeds(30).chain([731_060]) {
        let mut world = without_discovery(seed);
        world.loss = 500;
        for round in 0..20 {
            inject_fault(&mut world, true);
            if round == seed % 20 {
                world.kill(3);
                world.start_with_initial_config(0);
                disable_discovery(&mut world, 0);
            }
            let ms = world.rng.below(3_000) as i64;
            world.run(ms);
        }
        world.cuts.clear();
        world.loss = 0;
        (0..6).for_each(|machine| world.start(machine));
        world.until("all agree", 120_000, World::is_converged);
    }
}
