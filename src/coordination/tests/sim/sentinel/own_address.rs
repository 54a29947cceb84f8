//! A sentinel that lists a peer at its own address removes that entry only if the entry is the sentinel itself.

use super::seeds;
use super::server::PORT;
use super::world::{self, NAME, World};

/// The time in which a sentinel notices that a peer sends no hellos.
const DETECTION_MS: i64 = 12_000;
const FIRST_SENTINEL: usize = 3;

fn peer_count(world: &World, sentinel: usize) -> usize {
    world.sentinels[sentinel].core.peers(NAME).unwrap().count()
}

fn announce(world: &mut World, sentinel: usize, machine: usize) {
    let address = world::ip(machine).to_string();
    world.apply(sentinel, |core, _| core.config_set(b"announce-ip", address.as_bytes())).unwrap();
}

/// Returns a group whose first sentinel has lost its file, and has then received a delayed hello with its former id.
fn after_delayed_own_hello(seed: u64) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(3, 3, seed);
    let former = &world.sentinels[0].core;
    let sender = format!("{},{},{}", world::ip(FIRST_SENTINEL), former.settings.port, former.id());
    let hello = format!("{sender},0,{NAME},{},{PORT},0", world::ip(0));
    world.kill(FIRST_SENTINEL);
    world.start_with_initial_config(0);
    world.until("it knows the others", 10_000, |w| peer_count(w, 0) == 2);
    world.apply(0, |core, facts| core.on_hello(facts, hello.as_bytes()));
    world
}

#[test]
fn sentinel_that_has_received_its_former_hello_does_not_reach_the_quorum_alone() {
    for seed in seeds(2) {
        let mut world = after_delayed_own_hello(seed);
        world.run(DETECTION_MS);
        world.cuts.extend([(FIRST_SENTINEL, 0), (0, FIRST_SENTINEL)]);
        world.run(10_000);
        assert!(world.sentinels[0].has_logged("+sdown master"));
        assert!(!world.sentinels[0].has_logged("+odown"));
    }
}

#[test]
fn sentinel_whose_file_lists_its_own_address_removes_that_line() {
    for seed in seeds(2) {
        let mut world = after_delayed_own_hello(seed);
        if seed % 2 == 0 {
            world.apply(0, |core, _| core.config_set(b"discovery", b"no")).unwrap();
            world.sentinels[0].save();
        }
        let restart = |world: &mut World| {
            world.kill(FIRST_SENTINEL);
            world.start(FIRST_SENTINEL);
        };
        restart(&mut world);
        assert_eq!(peer_count(&world, 0), 3);
        world.until("the entry is removed", DETECTION_MS, |w| peer_count(w, 0) == 2);
        restart(&mut world);
        assert_eq!(peer_count(&world, 0), 2);
    }
}

#[test]
fn sentinels_that_announce_equal_addresses_remove_no_peer() {
    let mut world = World::new(3, 3, 0, false);
    (0..3).for_each(|sentinel| announce(&mut world, sentinel, FIRST_SENTINEL));
    world.run(3 * DETECTION_MS);
    assert_eq!(peer_count(&world, 0), 1);
    assert!(!world.sentinels.iter().any(|it| it.has_logged("-dup-sentinel")));
}

#[test]
fn sentinel_with_an_equal_address_fails_over_alone_as_in_redis() {
    let mut world = World::new(3, 2, 0, false);
    for sentinel in 0..2 {
        announce(&mut world, sentinel, FIRST_SENTINEL);
        let down_after = [b"down-after-milliseconds".to_vec(), DETECTION_MS.to_string().into_bytes()];
        world.apply(sentinel, |core, facts| core.set(facts, NAME, &down_after)).unwrap();
    }
    world.run(DETECTION_MS);
    [0, FIRST_SENTINEL + 1].into_iter().for_each(|machine| world.kill(machine));
    world.until("a failover", 2 * DETECTION_MS, |w| w.advertised_master(0) != Some(0));
}

#[test]
fn sentinel_keeps_a_silent_peer_whose_address_it_announces_by_mistake() {
    let mut world = World::formed(3, 2, 0);
    let peer = FIRST_SENTINEL + 1;
    announce(&mut world, 0, peer);
    world.run(DETECTION_MS);
    // The peer now sends its direct hellos to itself, so it can reach the first sentinel only through the servers.
    world.cuts.extend((0..3).flat_map(|server| [(server, peer), (peer, server)]));
    world.run(3 * DETECTION_MS);
    assert_eq!(peer_count(&world, 0), 1);
}
