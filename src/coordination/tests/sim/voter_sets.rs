//! Voter sets in which the masters are not a quorum by themselves, and voter state that is newer than nodes.conf.

use redstart_base::slots::SlotSet;
use redstart_coordination::cluster::core::Facts;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::wire::{Body, ReconfigMsg};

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

#[test]
fn replica_is_pinged_again_after_it_has_dropped_a_ping() {
    for seed in seeds(3) {
        let mut world = World::formed(3, 1, seed);
        world.hold_rules.push((0, 3, |message| matches!(message.body, Body::Ping(_))));
        world.until("the first ping", 20 * TIMEOUT, |w| w.held_count() == 1);
        world.until("the second ping", 2 * TIMEOUT, |w| w.held_count() == 2);
    }
}

#[test]
fn replica_can_become_a_voter_after_a_firewall_has_forgotten_the_links_to_it() {
    for seed in seeds(3) {
        let mut world = World::formed(2, 1, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| voters_of(w, 0).len() == 3);
        let (tie_breaker, spare) = if voters_of(&world, 0).contains(&world.id(2)) { (2, 3) } else { (3, 2) };
        [0, 1, tie_breaker].into_iter().for_each(|node| world.forget_connection(node, spare));
        world.run(3 * TIMEOUT);
        world.kill(tie_breaker);
        world.until("the replica votes", 10 * TIMEOUT, |w| voters_of(w, 0).contains(&w.id(spare)));
    }
}

#[test]
fn link_with_a_pubsub_backlog_is_kept_until_its_replica_must_vote() {
    for seed in seeds(3) {
        let mut world = World::formed(2, 1, seed);
        world.until("a voter set", 10 * TIMEOUT, |w| voters_of(w, 0).len() == 3);
        let (tie_breaker, spare) = if voters_of(&world, 0).contains(&world.id(2)) { (2, 3) } else { (3, 2) };
        let links = |w: &World| {
            let tables = [0, 1].map(|master| w.nodes[master].core.nodes());
            tables.map(|nodes| nodes[nodes.find(w.id(spare)).unwrap()].link)
        };
        let before = links(&world);
        for master in [0, 1] {
            world.hold_rules.push((master, spare, |message| matches!(message.body, Body::Publish { .. })));
            world.apply(master, |core, facts| core.publish(facts, false, b"channel", b"message"));
        }
        world.run(5 * TIMEOUT);
        assert_eq!(links(&world), before);
        world.kill(tie_breaker);
        world.until("the replica votes", 10 * TIMEOUT, |w| voters_of(w, 0).contains(&w.id(spare)));
    }
}

#[test]
fn failed_replica_recovers_although_a_firewall_has_forgotten_the_link_to_it() {
    for seed in seeds(3) {
        let mut world = World::formed(3, 1, seed);
        let has_failed = |w: &World| {
            let nodes = w.nodes[0].core.nodes();
            nodes[nodes.find(w.id(3)).unwrap()].has_failed()
        };
        world.pause(3, 3 * TIMEOUT);
        world.until("the replica has failed", 3 * TIMEOUT, has_failed);
        while world.is_paused(3) {
            world.forget_connection(0, 3);
            world.run(1);
        }
        world.until("the replica has recovered", 3 * TIMEOUT, |w| !has_failed(w));
    }
}

#[test]
fn takeover_resumes_writes_although_an_earlier_change_of_the_voters_arrives_afterwards() {
    for seed in seeds(6) {
        let mut world = World::new(3, seed, TIMEOUT);
        let is_accept: MessageFilter = |message| matches!(message.body, Body::Voters(ReconfigMsg::Accept(..)));
        world.hold_rules.extend([(0, 1), (0, 2), (1, 0), (1, 2)].map(|(from, to)| (from, to, is_accept)));
        world.form(2);
        world.until("the first change has begun", 10 * TIMEOUT, |w| w.held_count() > 0);
        world.kill(0);
        world.fail_over(2, FailoverMode::Takeover).unwrap();
        world.run(200);
        world.release_held(2);
        world.run(3 * TIMEOUT);
        world.until("both masters accept writes", TIMEOUT, |w| w.writes(1) && w.writes(2));
    }
}

#[test]
fn only_voter_accepts_no_write_between_its_load_and_the_comparison_with_its_replica() {
    let mut world = World::formed(1, 1, 1);
    world.kill(0);
    world.start(0);
    world.apply(0, |core, facts| {
        core.tick(facts);
        assert!(core.state().is_ok);
        core.loaded(&Facts { has_keys: true, ..*facts }, &SlotSet::default());
        assert!(core.may_have_old_data() && !core.state().is_ok);
    });
}
