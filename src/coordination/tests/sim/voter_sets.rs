//! Voter sets in which the masters are not a quorum by themselves, and voter state that is newer than nodes.conf.

use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::wire::Body;

use crate::scenarios::{seeds, voters_of};
use crate::world::{MessageFilter, TIMEOUT, World};

fn fail_over(world: &mut World, replica: usize) {
    world.fail_over(replica, FailoverMode::Default).unwrap();
    world.until("the roles are swapped", 2 * TIMEOUT, |w| {
        w.nodes[replica].core.nodes().me().owns_slots() && w.is_converged()
    });
}

/// The simulator checks throughout that no slot has two writers.
fn partition_and_heal(world: &mut World, masters: &[usize]) {
    world.split(masters);
    world.run(7 * TIMEOUT);
    world.cuts.clear();
    world.until("the cluster converges", 10 * TIMEOUT, World::is_converged);
}

/// Returns a cluster with the masters 1 and 2, whose replicas 3 and 0 are a quorum of the chosen voters.
fn chosen_voters_after_failover(seed: u64) -> World {
    let mut world = World::formed(2, 1, seed);
    let chosen = [0, 1, 3].map(|node| world.id(node));
    world.apply(0, |core, facts| core.set_voters(facts, &chosen, false)).unwrap();
    world.run(2 * TIMEOUT);
    fail_over(&mut world, 2);
    world.run(2 * TIMEOUT);
    assert!(!voters_of(&world, 2).contains(&world.id(2)));
    world
}

#[test]
#[ignore = "slow"]
fn chosen_voters_cause_no_split_brain_after_a_failover() {
    for seed in seeds(3) {
        partition_and_heal(&mut chosen_voters_after_failover(seed), &[1, 2]);
    }
}

#[test]
fn masters_serve_after_their_chosen_voters_shut_down_together() {
    let mut world = chosen_voters_after_failover(1);
    [0, 3].into_iter().for_each(|node| world.stop(node));
    world.run(3 * TIMEOUT);
    assert!(world.writes(1) && world.writes(2));
}

/// Until the voters have been changed, the old master and the other replica are a quorum.
#[test]
#[ignore = "slow"]
fn partition_right_after_a_failover_causes_no_split_brain() {
    for seed in seeds(3) {
        let mut world = World::formed(2, 1, seed);
        let (replica, other_master) = if voters_of(&world, 0).contains(&world.id(2)) { (3, 0) } else { (2, 1) };
        let is_change: MessageFilter = |message| matches!(message.body, Body::Voters(_));
        world.hold_rules.extend((0..4).map(|node| (other_master, node, is_change)));
        fail_over(&mut world, replica);
        world.take_held();
        partition_and_heal(&mut world, &[replica, other_master]);
    }
}

#[test]
#[ignore = "slow"]
fn single_master_survives_the_loss_of_any_two_of_four_replicas() {
    for (first, second) in (1..5).flat_map(|first| (first + 1..5).map(move |second| (first, second))) {
        let mut world = World::formed(1, 4, 1);
        [first, second].into_iter().for_each(|node| world.kill(node));
        for _ in 0..300 {
            world.run(10);
            assert!(world.writes(0));
        }
        world.kill(0);
        world.until("a replica takes over", 3 * TIMEOUT, |w| (1..5).any(|node| w.writes(node)));
    }
}

/// The master must not replace the two voters with the two other replicas, which are stopping too.
#[test]
#[ignore = "slow"]
fn single_master_serves_after_voters_and_other_replicas_shut_down_together() {
    for gap_ms in (0..200).step_by(20) {
        let mut world = World::new(5, 1, TIMEOUT);
        world.form(1);
        world.run(2 * TIMEOUT);
        let chosen = [0, 1, 2].map(|node| world.id(node));
        world.apply(0, |core, facts| core.set_voters(facts, &chosen, false)).unwrap();
        world.run(TIMEOUT);
        [1, 2].into_iter().for_each(|node| world.stop(node));
        world.run(gap_ms);
        [3, 4].into_iter().for_each(|node| world.stop(node));
        world.run(3 * TIMEOUT);
        assert!(world.writes(0), "gap of {gap_ms} ms");
    }
}

/// The backup has no voter state files, so each node keeps its own. They hold votes for the failover.
#[test]
#[ignore = "slow"]
fn cluster_restored_from_before_a_failover_serves_at_once() {
    for (masters, replicas, promoted, starts_replicas) in
        [(2, 1, 2, true), (2, 1, 3, true), (2, 1, 2, false), (2, 1, 3, false), (1, 2, 1, true)]
    {
        let count = masters * (replicas + 1);
        let mut world = World::new(count, 1, 15 * TIMEOUT);
        world.form(masters);
        world.run(3 * TIMEOUT);
        let backup = world.back_up();
        fail_over(&mut world, promoted);
        world.run(TIMEOUT);
        world.restore(backup);
        for node in 0..if starts_replicas { count } else { masters } {
            world.start(node);
            world.finish_loading(node);
        }
        // A restarted master waits 2 seconds for replicas that do not respond.
        let limit = if starts_replicas { TIMEOUT } else { 2_000 + TIMEOUT };
        world.until("the restored masters accept writes", limit, |w| (0..masters).all(|node| w.writes(node)));
        if starts_replicas {
            world.run(2 * TIMEOUT);
            world.kill(0);
            world.until("a replica takes over", 20 * TIMEOUT, |w| w.writes(masters) || masters == 1 && w.writes(2));
        }
    }
}

#[test]
fn chosen_voters_are_replaced_if_a_restore_has_discarded_them() {
    let mut world = World::new(3, 1, 15 * TIMEOUT);
    world.form(1);
    world.run(3 * TIMEOUT);
    let ids = [0, 1, 2].map(|node| world.id(node));
    world.apply(0, |core, facts| core.set_voters(facts, &ids, false)).unwrap();
    world.run(TIMEOUT);
    let backup = world.back_up();
    fail_over(&mut world, 1);
    world.run(TIMEOUT);
    world.restore(backup);
    for node in (0..3).rev() {
        world.start(node);
        world.finish_loading(node);
    }
    world.until("the restored master accepts writes", 5 * TIMEOUT, |w| w.writes(0));
    world.run(5 * TIMEOUT);
    world.kill(0);
    world.until("a replica takes over", 40 * TIMEOUT, |w| w.writes(1) || w.writes(2));
}
