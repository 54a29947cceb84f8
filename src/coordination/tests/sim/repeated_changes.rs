//! A second proposer repeats a change of the voters that node 0 has already committed. The repeated change has a higher
//! version, but a node rejects it if that node has made a promise in a still later epoch.

use redstart_coordination::cluster::voters::ConfigVersion;

use crate::message_filters::{accept, accepted, any, commit, promise};
use crate::scenarios::seeds;
use crate::world::{MessageFilter, TIMEOUT, World};

fn version(world: &World, node: usize) -> ConfigVersion {
    world.nodes[node].core.voter_config().version
}

fn propose(world: &mut World, voters: [usize; 3]) {
    let ids = voters.map(|node| world.id(node));
    world.apply(0, |core, facts| core.set_voters(facts, &ids, false)).unwrap();
}

/// Drops the messages that match a rule, which consists of a sender, a receiver and a filter, until `holds` is true.
fn drop_until(world: &mut World, rules: &[(usize, usize, MessageFilter)], what: &str, holds: impl Fn(&World) -> bool) {
    for _ in 0..10 * TIMEOUT {
        if holds(world) {
            return;
        }
        world.hold_rules.extend(rules);
        world.run(1);
        world.take_held();
    }
    panic!("timed out: {what}");
}

/// Changes the voters from `old` to `new`. Afterwards, only node 0 has the committed configuration, and `proposer` has the
/// joint one in a later epoch. The nodes in `uninformed` have the joint configuration of the first epoch.
fn repeat_change(world: &mut World, old: [usize; 3], new: [usize; 3], proposer: usize, uninformed: &[usize]) {
    propose(world, old);
    world.run(2 * TIMEOUT);
    let mut rules: Vec<(usize, usize, MessageFilter)> = vec![(0, proposer, any)];
    for node in 1..world.nodes.len() {
        rules.push((0, node, commit));
        rules.push((node, 0, accept));
        rules.push((node, proposer, accepted));
        rules.extend(uninformed.iter().map(|to| (node, *to, accept as MessageFilter)));
    }
    propose(world, new);
    drop_until(world, &rules, "the change is committed and repeated", |w| {
        let has_repeated_change = |node: usize| uninformed.contains(&node) || version(w, node) > version(w, 0);
        version(w, 0).is_committed && (1..w.nodes.len()).all(has_repeated_change)
    });
}

/// A tie-breaker gives up its vote when it shuts down.
fn restart_cleanly(world: &mut World, node: usize) {
    world.stop(node);
    world.start(node);
    world.finish_loading(node);
}

/// Returns a single master with four replicas, and these replicas. The first one is the proposer among them.
fn single_master(seed: u64) -> (World, [usize; 4]) {
    let world = World::formed(1, 4, seed);
    let mut replicas = [1, 2, 3, 4];
    replicas.sort_by_key(|node| world.id(*node));
    (world, replicas)
}

#[test]
fn masters_serve_after_the_voters_of_a_rejected_change_have_left() {
    for seed in seeds(3) {
        let mut world = World::formed(2, 1, seed);
        repeat_change(&mut world, [0, 2, 3], [0, 1, 3], 1, &[]);
        propose(&mut world, [0, 2, 3]);
        restart_cleanly(&mut world, 2);
        restart_cleanly(&mut world, 3);
        world.run(3 * TIMEOUT);
        assert!(world.writes(0) && world.writes(1));
    }
}

#[test]
fn single_master_serves_after_the_voters_of_a_rejected_change_have_left() {
    for seed in seeds(3) {
        let (mut world, [proposer, new, old_1, old_2]) = single_master(seed);
        repeat_change(&mut world, [0, old_1, old_2], [0, proposer, new], proposer, &[]);
        propose(&mut world, [0, old_1, old_2]);
        restart_cleanly(&mut world, old_1);
        restart_cleanly(&mut world, old_2);
        world.run(3 * TIMEOUT);
        assert!(world.writes(0));
    }
}

#[test]
fn master_serves_after_a_restart_although_the_voters_of_a_rejected_change_were_forgotten() {
    for seed in seeds(3) {
        let (mut world, [proposer, new, old_1, old_2]) = single_master(seed);
        repeat_change(&mut world, [0, old_1, old_2], [0, proposer, new], proposer, &[]);
        propose(&mut world, [0, old_1, old_2]);
        for gone in [old_1, old_2] {
            world.kill(gone);
            let id = world.id(gone);
            for node in [0, proposer, new] {
                world.apply(node, |core, facts| core.forget(facts, id)).unwrap();
            }
        }
        restart_cleanly(&mut world, 0);
        world.run(10 * TIMEOUT);
        assert!(world.writes(0));
    }
}

/// After a fallback, the master would need no lease, while a partition could let these voters elect another master.
#[test]
fn master_does_not_fall_back_while_its_own_voters_can_hold_an_election() {
    for seed in seeds(3) {
        let (mut world, [proposer, old, new_1, new_2]) = single_master(seed);
        repeat_change(&mut world, [0, proposer, old], [0, new_1, new_2], proposer, &[new_1, new_2]);
        let committed = version(&world, 0);
        let mut rules: Vec<(usize, usize, MessageFilter)> = Vec::new();
        for new in [new_1, new_2] {
            rules.extend([(proposer, new, accept as MessageFilter), (old, new, accept), (new, 0, promise)]);
        }
        propose(&mut world, [0, proposer, old]);
        restart_cleanly(&mut world, proposer);
        restart_cleanly(&mut world, old);
        let end = world.elapsed() + 2 * TIMEOUT;
        drop_until(&mut world, &rules, "the end of the test", |w| w.elapsed() >= end);
        assert_eq!(version(&world, 0), committed);
        assert!(world.writes(0));
    }
}

#[test]
fn new_voters_store_a_change_although_its_repetition_reaches_them_first() {
    for seed in seeds(3) {
        let mut world = World::formed(1, 4, seed);
        propose(&mut world, [0, 1, 2]);
        world.run(2 * TIMEOUT);
        let mut rules: Vec<(usize, usize, MessageFilter)> = Vec::new();
        for from in 0..3 {
            rules.extend([(from, 3, accept as MessageFilter), (from, 4, accept)]);
        }
        propose(&mut world, [0, 3, 4]);
        drop_until(&mut world, &rules, "the change is stored", |w| !version(w, 0).is_committed);
        let joint = version(&world, 0);
        rules.extend((1..5).map(|from| (from, 0, promise as MessageFilter)));
        drop_until(&mut world, &rules, "a second retry", |w| w.nodes[1].core.last_vote_epoch() > joint.epoch + 1);
        restart_cleanly(&mut world, 1);
        restart_cleanly(&mut world, 2);
        world.run(3 * TIMEOUT);
        assert!(world.writes(0));
    }
}

#[test]
fn old_voter_helps_to_complete_a_change_that_it_has_rejected() {
    for seed in seeds(3) {
        let mut world = World::formed(2, 1, seed);
        repeat_change(&mut world, [0, 2, 3], [0, 1, 3], 1, &[2]);
        world.kill(3);
        let repeated = version(&world, 1);
        let mut rules: Vec<(usize, usize, MessageFilter)> = vec![(1, 0, accept), (1, 2, accept), (2, 1, promise)];
        rules.push((0, 2, accept));
        drop_until(&mut world, &rules, "a later promise", |w| w.nodes[2].core.last_vote_epoch() > repeated.epoch);
        rules.pop();
        drop_until(&mut world, &rules, "the old voter has the first commit", |w| version(w, 2).is_committed);
        world.run(15 * TIMEOUT);
        assert!(world.writes(0) && world.writes(1));
    }
}
