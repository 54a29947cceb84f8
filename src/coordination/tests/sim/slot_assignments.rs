//! A master takes a slot at the end of a key-by-key migration.

use redstart_coordination::cluster::Slot;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::slot_assignment::Readiness;

use crate::message_filters::{any, pong};
use crate::scenarios::seeds;
use crate::world::World;

const TIMEOUT: i64 = 5_000;
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Returns a cluster in which two slots are open and the target needs a new epoch, and the target's replica.
fn migrating_cluster(masters: usize, seed: u64) -> (World, usize) {
    let mut world = World::new(2 * masters, seed, TIMEOUT);
    world.form(masters);
    world.run(3 * TIMEOUT);
    world.apply(SOURCE, |core, _| core.bump_epoch());
    let (source, target) = (world.id(SOURCE), world.id(TARGET));
    for number in [0, 1] {
        set_slot(&mut world, TARGET, number, SetSlotAction::Importing(source));
        set_slot(&mut world, SOURCE, number, SetSlotAction::Migrating(target));
    }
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

/// Runs CLUSTER SETSLOT NODE on the target as the server does, for at most `limit` ms. Returns true if it took the slot.
fn take(world: &mut World, number: u64, limit: i64) -> bool {
    let action = SetSlotAction::Node(world.id(TARGET));
    for round in 0..=limit / 10 {
        match world.apply(TARGET, |core, facts| core.prepare_setslot(facts, slot(number), action, round > 0)) {
            Readiness::Waiting => world.run(10),
            Readiness::Ready => {
                set_slot(world, TARGET, number, action);
                return true;
            }
            Readiness::Unaffected | Readiness::Superseded => break,
        }
    }
    false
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
