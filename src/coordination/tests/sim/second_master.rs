//! The moment at which a single-master cluster gains a second master that is not a voter yet.
//!
//! The old master's two replicas are still a quorum of the voters then. The two masters must not fall back to their own
//! majority, but the cluster must stay available wherever a single master would.

use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::wire::Body;
use redstart_coordination::cluster::{Message, Slot};

use crate::scenarios::seeds;
use crate::world::{TIMEOUT, World};

const MASTER: usize = 0;
const REPLICAS: [usize; 2] = [1, 2];

/// Returns a cluster whose voters are one master and its replicas, and the new masters without slots.
fn cluster<const N: usize>(seed: u64) -> (World, [usize; N]) {
    println!("REDSTART_SEED={seed} REDSTART_SEEDS=1 scripts/test-sim second_master --nocapture");
    let mut world = World::formed(1, 2, seed);
    world.run(3 * TIMEOUT);
    // Keep the new masters from becoming witnesses while they join.
    hold_voter_changes(&mut world);
    let new = [(); N].map(|()| world.join_empty_master());
    world.take_held();
    assert!(new.iter().all(|node| !world.nodes[MASTER].core.voter_config().has(world.id(*node))));
    (world, new)
}

/// Keeps the master from changing the voters, by holding back its proposals.
fn hold_voter_changes(world: &mut World) {
    let is_reconfiguration: fn(&Message) -> bool = |message| matches!(message.body, Body::Voters(_));
    world.hold_rules.extend(REPLICAS.map(|replica| (MASTER, replica, is_reconfiguration)));
}

/// Moves a slot as a key-by-key migration does. Each target gets another one.
fn move_slot(world: &mut World, target: usize) {
    let (slot, from, to) = (Slot::new(16_000 + target as u64).unwrap(), world.id(MASTER), world.id(target));
    let steps = [
        (target, SetSlotAction::Importing(from)),
        (MASTER, SetSlotAction::Migrating(to)),
        (target, SetSlotAction::Node(to)),
        (MASTER, SetSlotAction::Node(to)),
    ];
    for (node, action) in steps {
        world.apply(node, |core, facts| core.set_slot(facts, slot, action, false)).unwrap();
    }
}

fn wait_until_writable(world: &mut World, masters: &[usize]) {
    world.until("the masters accept writes", 3 * TIMEOUT, |w| masters.iter().all(|node| w.writes(*node)));
    world.run(5 * TIMEOUT);
    assert!(masters.iter().all(|node| world.writes(*node)));
}

#[test]
#[ignore = "slow"]
fn second_master_in_a_partition_causes_no_split_brain() {
    for (seed, restarts) in seeds(3).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, [new]) = cluster(seed);
        world.split(&[MASTER, new]);
        move_slot(&mut world, new);
        assert!(!world.writes(new), "the second master accepts writes without a lease from the voters");
        world.until("a replica takes over", 10 * TIMEOUT, |w| REPLICAS.iter().any(|node| w.writes(*node)));
        if restarts {
            world.restart(MASTER);
            world.restart(new);
        }
        for _ in 0..50 {
            assert!(!world.writes(MASTER) && !world.writes(new), "both sides of the partition accept writes");
            world.run(TIMEOUT / 10);
        }
        world.cuts.clear();
        world.until("the cluster converges", 10 * TIMEOUT, World::is_converged);
    }
}

/// The new master never meets the replicas, and must not conclude that they have left the cluster.
#[test]
#[ignore = "slow"]
fn second_master_that_joins_during_a_partition_causes_no_split_brain() {
    for (seed, has_slot_first) in seeds(3).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, []) = cluster(seed);
        let (new, address) = (world.add_node(None), world.address(MASTER));
        world.split(&[MASTER, new]);
        let slots = [Slot::new(16_000).unwrap()].into_iter().collect();
        world.apply(MASTER, |core, facts| core.delete_slots(facts, &slots)).unwrap();
        world.apply(new, |core, facts| core.meet(facts, address));
        if !has_slot_first {
            world.until("the new master has the voters", TIMEOUT, |w| w.nodes[new].core.has_voter_config());
        }
        world.apply(new, |core, facts| core.add_slots(facts, &slots)).unwrap();
        world.until("a replica takes over", 10 * TIMEOUT, |w| REPLICAS.iter().any(|node| w.writes(*node)));
        world.run(5 * TIMEOUT);
        assert!(world.nodes[MASTER].core.has_voter_config() && !world.writes(MASTER));
    }
}

#[test]
#[ignore = "slow"]
fn second_master_keeps_serving_when_the_replicas_shut_down_at_once() {
    for seed in seeds(3) {
        let (mut world, [new]) = cluster(seed);
        hold_voter_changes(&mut world);
        move_slot(&mut world, new);
        world.until("all nodes know the second master", 2 * TIMEOUT, World::is_converged);
        REPLICAS.into_iter().for_each(|replica| world.stop(replica));
        wait_until_writable(&mut world, &[MASTER, new]);
    }
}

#[test]
#[ignore = "slow"]
fn second_master_becomes_a_voter_and_then_needs_no_replicas() {
    for seed in seeds(3) {
        let (mut world, [new]) = cluster(seed);
        move_slot(&mut world, new);
        let is_voter = |w: &World| w.nodes[MASTER].core.voter_config().members.iter().any(|v| v.node == w.id(new));
        world.until("the second master votes", 5 * TIMEOUT, is_voter);
        REPLICAS.into_iter().for_each(|replica| world.kill(replica));
        wait_until_writable(&mut world, &[MASTER, new]);
    }
}

#[test]
#[ignore = "slow"]
fn second_master_and_third_master_recover_from_lost_voters_by_force() {
    for seed in seeds(3) {
        let (mut world, [second, third]) = cluster(seed);
        REPLICAS.into_iter().for_each(|replica| world.kill(replica));
        move_slot(&mut world, second);
        move_slot(&mut world, third);
        world.run(3 * TIMEOUT);
        let id = world.id(MASTER);
        world.apply(MASTER, |core, facts| core.set_voters(facts, &[id], true)).unwrap();
        wait_until_writable(&mut world, &[MASTER, second, third]);
    }
}
