//! A master takes a slot at the end of a key-by-key migration.

use redstart_coordination::cluster::Slot;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::slot_assignment::Readiness;

use crate::message_filters::{any, pong};
use crate::scenarios::seeds;
use crate::world::World;

const TIMEOUT: i64 = 5_000;
const SOURCE: usize = 0;
const TARGET: usize = 1;
const THIRD: usize = 2;
/// A slot of the third of three masters.
const THIRDS_SLOT: u64 = 16_000;

/// Returns a cluster in which two slots are open and the target needs a new epoch, and the target's replica.
fn migrating_cluster(masters: usize, seed: u64) -> (World, usize) {
    let mut world = World::new(2 * masters, seed, TIMEOUT);
    world.form(masters);
    world.run(3 * TIMEOUT);
    world.apply(SOURCE, |core, _| core.bump_epoch());
    open_slot(&mut world, 0, SOURCE, TARGET);
    open_slot(&mut world, 1, SOURCE, TARGET);
    world.run(TIMEOUT);
    (world, masters + TARGET)
}

/// Numbers the source's slots from its second one. The simulator's check for two writable masters compares their first
/// slots, and does not know that a source without keys redirects all writes to a migrating slot.
fn slot(number: u64) -> Slot {
    Slot::new(1 + number).unwrap()
}

fn set_slot(world: &mut World, node: usize, number: u64, action: SetSlotAction) {
    world.apply(node, |core, facts| core.set_slot(facts, slot(number), action, false)).unwrap();
}

fn take(world: &mut World, number: u64, limit: i64) -> bool {
    take_on(world, TARGET, number, limit)
}

/// Runs CLUSTER SETSLOT NODE on `node` as the server does, for at most `limit` ms. Returns true if it took the slot.
fn take_on(world: &mut World, node: usize, number: u64, limit: i64) -> bool {
    let action = SetSlotAction::Node(world.id(node));
    for round in 0..=limit / 10 {
        match world.apply(node, |core, facts| core.prepare_setslot(facts, slot(number), action, round > 0)) {
            Readiness::Waiting => world.run(10),
            Readiness::Ready => {
                set_slot(world, node, number, action);
                return true;
            }
            Readiness::Unaffected | Readiness::Superseded => break,
        }
    }
    false
}

fn open_slot(world: &mut World, number: u64, from: usize, to: usize) {
    let (source, target) = (world.id(from), world.id(to));
    set_slot(world, to, number, SetSlotAction::Importing(source));
    set_slot(world, from, number, SetSlotAction::Migrating(target));
}

fn hand_over(world: &mut World, number: u64, from: usize, to: usize) {
    let action = SetSlotAction::Node(world.id(to));
    set_slot(world, from, number, action);
}

/// Checks that all running nodes come to agree on the slot's owner, and that this node has kept the keys.
#[track_caller]
fn assert_settles_on(world: &mut World, number: u64, owner: usize) {
    world.run(4 * TIMEOUT);
    assert!(!world.nodes[owner].dropped.has(slot(number)), "the owner has deleted the slot's keys");
    world.until("the nodes agree", 4 * TIMEOUT, World::is_converged);
    assert!(sees_owner(world, owner, number, owner) && !world.nodes[owner].dropped.has(slot(number)));
}

fn sees_owner(world: &World, node: usize, number: u64, owner: usize) -> bool {
    let core = &world.nodes[node].core;
    core.owners().of(slot(number)).is_some_and(|peer| core.nodes()[peer].id == world.id(owner))
}

fn is_master(world: &World, node: usize) -> bool {
    world.nodes[node].core.nodes().me().is_master()
}

#[test]
fn other_nodes_learn_of_a_new_slot_only_after_the_replica() {
    for masters in [2, 3] {
        let (mut world, replica) = migrating_cluster(masters, 1);
        assert!(take(&mut world, 0, TIMEOUT));
        world.run(TIMEOUT);
        world.hold_rules.push((TARGET, replica, any));
        assert!(take(&mut world, 1, 0), "a second slot needs no new epoch");
        world.run(300);
        assert!(world.nodes[TARGET].core.awaits_replicas());
        assert!((0..2 * masters).all(|node| node == TARGET || sees_owner(&world, node, 1, SOURCE)));
        world.release_held(replica);
        world.until("the source learns of the move", 200, |w| sees_owner(w, SOURCE, 1, TARGET));
        assert!(sees_owner(&world, replica, 1, TARGET));
    }
}

#[test]
fn stalled_replica_delays_only_the_first_slot() {
    let (mut world, replica) = migrating_cluster(3, 1);
    world.pause(replica, 10 * TIMEOUT);
    assert!(take(&mut world, 0, 500));
    world.until("the source learns of the move", 800, |w| sees_owner(w, SOURCE, 0, TARGET));
    assert!(take(&mut world, 1, 0) && !world.nodes[TARGET].core.awaits_replicas());
}

#[test]
fn master_without_a_quorum_takes_a_slot_if_its_replica_answers() {
    let (mut world, replica) = migrating_cluster(3, 1);
    [SOURCE, 2, 3, 5].into_iter().for_each(|node| world.kill(node));
    world.run(3 * TIMEOUT);
    assert!(take(&mut world, 0, 500));
    world.kill(replica);
    world.run(TIMEOUT);
    assert!(!take(&mut world, 1, TIMEOUT));
}

#[test]
fn later_setslot_supersedes_one_that_waits() {
    let (mut world, _) = migrating_cluster(2, 1);
    assert!(!take(&mut world, 0, 0));
    set_slot(&mut world, TARGET, 0, SetSlotAction::Stable);
    let action = SetSlotAction::Node(world.id(TARGET));
    let readiness = world.apply(TARGET, |core, facts| core.prepare_setslot(facts, slot(0), action, true));
    assert_eq!(readiness, Readiness::Superseded);
}

#[test]
fn target_that_is_replaced_before_it_has_the_slot_follows_its_successor() {
    for (seed, is_handoff) in seeds(4).flat_map(|seed| [(seed, false), (seed, true)]) {
        println!("REDSTART_SEED={seed}, handoff: {is_handoff}");
        let (mut world, replica) = migrating_cluster(2 + seed as usize % 2, seed);
        // The fsync outlasts the failover.
        world.disk_ms = 20 * TIMEOUT;
        world.fast_disks = (0..world.nodes.len()).filter(|node| *node != TARGET).collect();
        if is_handoff {
            let action = SetSlotAction::Node(world.id(TARGET));
            set_slot(&mut world, SOURCE, 0, action);
        } else {
            assert!(!take(&mut world, 0, TIMEOUT));
        }
        world.until("the replica takes over", 8 * TIMEOUT, |w| is_master(w, replica));
        world.disk_ms = 0;
        world.run(40 * TIMEOUT);
        assert!(is_master(&world, replica) && !is_master(&world, TARGET));
    }
}

#[test]
fn restarted_master_passes_on_its_open_slots_only_if_it_keeps_its_role() {
    let (mut world, replica) = migrating_cluster(3, 1);
    let imports = |world: &World, node: usize| world.nodes[node].core.owners().importing.contains_key(&slot(2));
    // Without its replica's answer, the master cannot end the comparison of their data.
    world.restart(TARGET);
    world.hold_rules.push((replica, TARGET, pong));
    world.wait("the comparison begins", TIMEOUT, 1, |w| w.nodes[TARGET].core.may_have_old_data());
    world.apply(TARGET, |core, _| core.claim_slots_with_keys(&std::iter::once(slot(2)).collect()));
    world.run(1_000);
    assert!(world.nodes[TARGET].core.may_have_old_data() && imports(&world, TARGET) && !imports(&world, replica));
    world.release_held(TARGET);
    world.until("the master continues", TIMEOUT, |w| !w.nodes[TARGET].core.may_have_old_data());
    world.until("the replica learns of the slot", TIMEOUT, |w| imports(w, replica) || is_master(w, replica));
}

#[test]
fn target_keeps_a_slot_whose_source_takes_a_newer_epoch_before_the_announcement() {
    for (seed, is_source_told) in seeds(4).flat_map(|seed| [(seed, false), (seed, true)]) {
        println!("REDSTART_SEED={seed}, source told: {is_source_told}");
        let (mut world, replica) = migrating_cluster(3, seed);
        open_slot(&mut world, THIRDS_SLOT, THIRD, SOURCE);
        world.pause(replica, TIMEOUT / 2);
        assert!(take(&mut world, 0, 500));
        world.run(150);
        assert!(take_on(&mut world, SOURCE, THIRDS_SLOT, 500));
        if is_source_told {
            hand_over(&mut world, 0, SOURCE, TARGET);
        }
        assert_settles_on(&mut world, 0, TARGET);
        assert_settles_on(&mut world, THIRDS_SLOT, SOURCE);
    }
}

#[test]
fn moves_that_end_at_the_same_time_keep_their_keys() {
    for seed in seeds(24) {
        println!("REDSTART_SEED={seed}");
        let (mut world, _) = migrating_cluster(3, seed);
        // The source gets a slot from the third master, or from the target itself.
        let (other, number) = if seed % 2 == 0 { (THIRD, THIRDS_SLOT) } else { (TARGET, 8_000) };
        open_slot(&mut world, number, other, SOURCE);
        world.disk_ms = world.rng.below(10) as i64;
        let mut waiting = vec![(TARGET, 0, 0), (SOURCE, number, world.rng.below(16))];
        for ms in 0..1_000 {
            waiting.retain(|&(node, number, start)| ms < start || !take_if_ready(&mut world, node, number));
            world.run(1);
        }
        assert!(waiting.is_empty());
        assert_settles_on(&mut world, 0, TARGET);
        assert_settles_on(&mut world, number, SOURCE);
    }
}

fn take_if_ready(world: &mut World, node: usize, number: u64) -> bool {
    let action = SetSlotAction::Node(world.id(node));
    let readiness = world.apply(node, |core, facts| core.prepare_setslot(facts, slot(number), action, false));
    (readiness == Readiness::Ready).then(|| set_slot(world, node, number, action)).is_some()
}

#[test]
fn target_keeps_a_slot_whose_source_fails_over_before_the_announcement() {
    for (seed, masters) in seeds(4).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        println!("REDSTART_SEED={seed}, {masters} masters");
        let (mut world, replica) = migrating_cluster(masters, seed);
        world.pause(replica, if seed % 2 == 0 { TIMEOUT / 2 } else { 20 * TIMEOUT });
        assert!(take(&mut world, 0, 500));
        let heir = masters + SOURCE;
        world.fail_over(heir, FailoverMode::Default).unwrap();
        world.until("the source's replica takes over", 4 * TIMEOUT, |w| is_master(w, heir));
        world.until("it gives the slot up", 2 * TIMEOUT, |w| sees_owner(w, heir, 0, TARGET));
        world.run(20 * TIMEOUT);
        assert_settles_on(&mut world, 0, TARGET);
    }
}

#[test]
fn new_master_and_its_replica_keep_their_only_slot_when_the_source_overtakes_them() {
    let (mut world, _) = migrating_cluster(3, 1);
    let (master, replica) = (world.join_empty_master(), world.join_empty_master());
    let id = world.id(master);
    world.apply(replica, |core, facts| core.replicate(facts, id, false)).unwrap();
    world.run(TIMEOUT);
    open_slot(&mut world, 2, SOURCE, master);
    world.run(TIMEOUT);
    assert!(take_on(&mut world, master, 2, 500));
    (0..6).for_each(|node| world.hold_rules.push((master, node, any)));
    world.until("the replica knows the slot", 100, |w| sees_owner(w, replica, 2, master));
    world.apply(SOURCE, |core, _| core.bump_epoch());
    world.until("the source's claim wins", TIMEOUT, |w| sees_owner(w, master, 2, SOURCE));
    (0..6).for_each(|node| world.release_held(node));
    assert_settles_on(&mut world, 2, master);
    assert!(!world.nodes[replica].log.iter().any(|line| line.contains("Configuration change detected")));
}

#[test]
fn slot_can_return_to_its_source_at_once() {
    for (seed, is_opened) in seeds(4).flat_map(|seed| [(seed, false), (seed, true)]) {
        println!("REDSTART_SEED={seed}, opened: {is_opened}");
        let (mut world, _) = migrating_cluster(3, seed);
        assert!(take(&mut world, 0, 500));
        world.wait("the source gives the slot up", 500, 1, |w| sees_owner(w, SOURCE, 0, TARGET));
        world.nodes[SOURCE].dropped = Default::default();
        if is_opened {
            open_slot(&mut world, 0, TARGET, SOURCE);
        }
        assert!(take_on(&mut world, SOURCE, 0, 500));
        assert_settles_on(&mut world, 0, SOURCE);
    }
}

#[test]
fn target_that_cannot_outrank_the_source_reopens_the_slot_and_keeps_its_keys() {
    let (mut world, replica) = migrating_cluster(3, 1);
    world.pause(replica, 20 * TIMEOUT);
    assert!(take(&mut world, 0, 500));
    // The target still hears the source, but no node hears the target.
    (0..6).filter(|node| *node != TARGET).for_each(|node| world.hold_rules.push((TARGET, node, any)));
    world.apply(SOURCE, |core, _| core.bump_epoch());
    world.run(6 * TIMEOUT);
    assert!(sees_owner(&world, TARGET, 0, SOURCE));
    let target = &world.nodes[TARGET];
    assert!(target.core.owners().importing.contains_key(&slot(0)) && !target.dropped.has(slot(0)));
}

#[test]
fn handed_over_slot_waits_quietly_for_a_lost_replica() {
    let mut world = World::new(11, 1, TIMEOUT);
    world.form(5);
    let (lost, id) = (10, world.id(TARGET));
    world.apply(lost, |core, facts| core.replicate(facts, id, false)).unwrap();
    world.run(3 * TIMEOUT);
    open_slot(&mut world, 0, SOURCE, TARGET);
    [2, 3, 4, 7, 8, 9, lost].into_iter().for_each(|node| world.kill(node));
    world.run(3 * TIMEOUT);
    let count_messages = |world: &mut World| {
        let before = world.messages;
        world.run(4 * TIMEOUT);
        world.messages - before
    };
    let idle = count_messages(&mut world);
    hand_over(&mut world, 0, SOURCE, TARGET);
    world.run(TIMEOUT);
    let waiting = count_messages(&mut world);
    assert!(waiting < idle + 100, "{waiting} messages instead of {idle}");
    assert_eq!(world.nodes[TARGET].log.iter().filter(|line| line.contains("CLUSTER FORGET")).count(), 1);
    let id = world.id(lost);
    world.apply(TARGET, |core, facts| core.forget(facts, id)).unwrap();
    world.until("the target takes the slot", TIMEOUT, |w| sees_owner(w, TARGET, 0, TARGET));
}
