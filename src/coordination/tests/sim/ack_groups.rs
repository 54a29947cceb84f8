//! Clusters with `min-replicas-to-ack 1`: single faults, interrupted handovers, broken rules and random faults.

use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::slot_migration::{Outcome, State};
use redstart_coordination::cluster::{Slot, SlotSet};
use redstart_coordination::repl::group::FailPoint;

use crate::scenarios::seeds;
use crate::sentinel::ack_group::STEP_MS;
use crate::sentinel::ack_group::node::Restart;
use crate::world::ack_group_driver::{Shards, TRACKED, tracked_slot};
use crate::world::{TIMEOUT, World};

const RECOVERY_MS: i64 = 40_000;
const LOSSES: [Restart; 5] =
    [Restart::Aof, Restart::FinalSnapshot, Restart::OldSnapshot, Restart::Empty, Restart::NoFiles];

/// Returns a cluster with two replicas for each master. With two masters, the replicas vote too.
fn cluster(masters: usize, seed: u64, mutation: Option<FailPoint>) -> Shards {
    println!("REDSTART_SEED={seed}");
    let mut shards = Shards::new(World::formed(masters, 2, seed), mutation);
    shards.run(500 + seed as i64 % 50 * STEP_MS);
    shards
}

/// Returns the master of the tracked slots and its two replicas.
fn shard(shards: &Shards) -> (usize, [usize; 2]) {
    let master = shards.owner(0).unwrap();
    (master, shards.replicas_of(master).try_into().unwrap())
}

fn restart(shards: &mut Shards, node: usize, restart: Restart) {
    shards.stop(node, restart);
    shards.start(node);
}

fn isolate_master(shards: &mut Shards) {
    shards.world.split(&[shard(shards).0]);
}

fn isolate_master_with_replica(shards: &mut Shards) {
    let (master, [replica, other]) = shard(shards);
    shards.world.cuts.insert((master, other));
    shards.run(300);
    shards.world.split(&[master, replica]);
}

fn restart_master_empty(shards: &mut Shards) {
    restart(shards, shard(shards).0, Restart::Empty);
}

#[test]
#[ignore = "slow"]
fn writes_resume_within_the_node_timeout_plus_three_seconds_after_any_single_fault() {
    let faults: [fn(&mut Shards); 8] = [
        isolate_master,
        restart_master_empty,
        |shards| shards.stop(shard(shards).0, Restart::Aof),
        |shards| shards.world.pause(shard(shards).0, 10_000),
        |shards| restart(shards, shard(shards).0, Restart::Aof),
        |shards| restart(shards, shard(shards).0, Restart::NoFiles),
        |shards| shards.stop(shard(shards).1[0], Restart::Empty),
        |shards| shards.world.fail_over(shard(shards).1[0], FailoverMode::Default).unwrap(),
    ];
    let mut longest = 0;
    for seed in seeds(4) {
        for fault in faults {
            let mut shards = cluster(2 + seed as usize % 2, seed, None);
            fault(&mut shards);
            longest = longest.max(shards.until_writes_resume(TIMEOUT + 3_000));
            shards.repair();
            shards.check_recovery(RECOVERY_MS);
        }
    }
    println!("the longest outage was {longest} ms");
}

#[test]
#[ignore = "slow"]
fn replica_does_not_replace_a_master_that_is_cut_off_with_the_other_replica() {
    let mut shards = cluster(3, 1, None);
    let (_, [_, alone]) = shard(&shards);
    isolate_master_with_replica(&mut shards);
    shards.run(5 * TIMEOUT);
    let core = &shards.world.nodes[alone].core;
    assert!(!core.nodes().me().is_master());
    assert!(core.group_problem().unwrap().starts_with("2 of the group's 3 members must take part"));
    shards.repair();
    shards.check_recovery(RECOVERY_MS);
}

#[test]
#[ignore = "slow"]
fn master_that_is_cut_off_from_its_replicas_is_replaced() {
    for seed in seeds(4) {
        let mut shards = cluster(2 + seed as usize % 2, seed, None);
        let (master, [first, second]) = shard(&shards);
        shards.world.cuts.extend([(master, first), (first, master)]);
        shards.run(6 * TIMEOUT);
        assert_eq!(shards.owner(0), Some(master));
        shards.world.cuts.extend([(master, second), (second, master)]);
        shards.until_writes_resume(5 * TIMEOUT + 3_000);
        shards.repair();
        shards.check_recovery(RECOVERY_MS);
    }
}

#[test]
#[ignore = "slow"]
fn silently_dropped_bus_link_between_members_is_replaced() {
    let mut shards = cluster(3, 1, None);
    let (master, [replica, _]) = shard(&shards);
    shards.world.forget_connection(master, replica);
    shards.run(4 * TIMEOUT);
    assert_eq!(shards.world.apply(master, |core, facts| core.failover_blocker(facts)), None);
}

#[test]
fn master_accepts_writes_after_all_its_replicas_were_recreated() {
    let mut shards = cluster(3, 1, None);
    for replica in shard(&shards).1 {
        restart(&mut shards, replica, Restart::NoFiles);
    }
    shards.check_recovery(RECOVERY_MS);
}

#[test]
#[ignore = "slow"]
fn forced_failover_resumes_writes_without_a_quorum() {
    for mode in [FailoverMode::Force, FailoverMode::Takeover] {
        let mut shards = cluster(3, 1, None);
        let (master, [replica, alone]) = shard(&shards);
        [master, replica].into_iter().for_each(|node| shards.stop(node, Restart::Aof));
        shards.allows_loss = true;
        shards.run(3 * TIMEOUT);
        shards.world.fail_over(alone, mode).unwrap();
        shards.until_writes_resume(2_000);
        assert!(shards.world.nodes[alone].log.iter().any(|line| line.contains("min-replicas-to-ack has ended")));
        shards.repair();
        shards.until("the group forms again", RECOVERY_MS, Shards::is_healthy);
        assert_eq!(shards.owner(0), Some(alone));
    }
}

#[test]
#[ignore = "slow"]
fn forced_master_keeps_its_writes_after_a_restart() {
    for (seed, kind) in seeds(4).zip([Restart::FinalSnapshot, Restart::Aof].into_iter().cycle()) {
        let mut shards = cluster(3, seed, None);
        let (master, [replica, alone]) = shard(&shards);
        [master, replica].into_iter().for_each(|node| shards.stop(node, Restart::FinalSnapshot));
        shards.allows_loss = true;
        shards.run(3 * TIMEOUT);
        shards.world.fail_over(alone, FailoverMode::Takeover).unwrap();
        shards.until_writes_resume(2_000);
        shards.run(TIMEOUT);
        let writes = shards.servers.all[alone].data.writes.clone();
        restart(&mut shards, alone, kind);
        shards.repair();
        shards.until("the group forms again", RECOVERY_MS, Shards::is_healthy);
        assert!(shards.servers.all[master].data.writes.starts_with(&writes));
    }
}

/// Moves all slots of `master` to node 0, and makes the nodes of its shard replicas of node 0.
fn merge_into_first_shard(shards: &mut Shards, master: usize, slots: SlotSet) {
    let (name, id) = (shards.migrate(master, 0, slots).unwrap(), shards.world.id(0));
    shards.until("the slots move", RECOVERY_MS, |it| {
        it.job_state(master, name) == Some(State::Finished(Outcome::Success))
    });
    let count = shards.replicas_of(0).len() + shards.replicas_of(master).len() + 1;
    shards.world.apply(master, |core, facts| core.replicate(facts, id, false)).unwrap();
    shards.until("the nodes follow", RECOVERY_MS, |it| it.replicas_of(0).len() == count);
    shards.run(TIMEOUT);
}

#[test]
#[ignore = "slow"]
fn old_master_follows_the_target_after_its_shard_was_removed() {
    for is_stopped in [true, false] {
        let mut shards = cluster(3, 1, None);
        let (old, _) = shard(&shards);
        if is_stopped {
            shards.stop(old, Restart::Aof)
        } else {
            shards.world.split(&[old])
        }
        shards.until_writes_resume(RECOVERY_MS);
        let source = shards.owner(0).unwrap();
        let slots = shards.world.nodes[source].core.recorded_slots().unwrap();
        merge_into_first_shard(&mut shards, source, slots);
        shards.repair();
        shards.check_recovery(RECOVERY_MS);
        assert_eq!(shards.servers.all[old].master, Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn source_learns_the_verdict_after_the_target_was_removed() {
    let mut world = World::formed(3, 2, 1);
    let target = world.join_empty_master();
    for _ in 0..2 {
        let (replica, id) = (world.join_empty_master(), world.id(target));
        world.apply(replica, |core, facts| core.replicate(facts, id, false).unwrap());
    }
    let mut shards = Shards::new(world, None);
    let (source, slots) = (shard(&shards).0, || std::iter::once(tracked_slot(0)).collect());
    let name = shards.migrate(source, target, slots()).unwrap();
    while shards.job_state(target, name) != Some(State::Claimed) {
        shards.run(STEP_MS);
    }
    let source_shard = [shards.replicas_of(source), vec![source]].concat();
    shards.world.split(&source_shard);
    shards.until("the target's job ends", RECOVERY_MS, |it| it.job_state(target, name) != Some(State::Claimed));
    merge_into_first_shard(&mut shards, target, slots());
    assert!(shards.world.nodes[source].core.open_handover().is_some());
    shards.repair();
    shards.check_recovery(RECOVERY_MS);
    assert_eq!(shards.owner(0), Some(0));
}

fn recorded_slots(shards: &Shards, master: usize) -> SlotSet {
    shards.world.nodes[master].core.recorded_slots().unwrap()
}

/// Returns a slot of `master` to which no client writes.
fn untracked_slot_of(shards: &Shards, master: usize) -> Slot {
    recorded_slots(shards, master).iter().find(|slot| (0..TRACKED).all(|index| tracked_slot(index) != *slot)).unwrap()
}

/// Runs CLUSTER SETSLOT NODE on the new owner.
fn assign_slot(shards: &mut Shards, slot: Slot, owner: usize) {
    let action = SetSlotAction::Node(shards.world.id(owner));
    shards.world.apply(owner, |core, facts| core.set_slot(facts, slot, action, false)).unwrap();
}

#[test]
#[ignore = "slow"]
fn source_keeps_the_offered_slots_that_no_other_shard_has() {
    let mut shards = cluster(3, 1, None);
    let (source, target) = (shard(&shards).0, 0);
    let third = shards.masters().into_iter().find(|master| ![source, target].contains(master)).unwrap();
    let [empty, other] = [source, third].map(|master| untracked_slot_of(&shards, master));
    let name = shards.migrate(source, target, [tracked_slot(0), empty].into_iter().collect()).unwrap();
    while shards.world.nodes[source].core.open_handover().is_none() {
        shards.run(STEP_MS);
    }
    [shards.replicas_of(target), vec![target]]
        .concat()
        .into_iter()
        .for_each(|node| shards.stop(node, Restart::NoFiles));
    let has_ended = |it: &Shards, node, name| matches!(it.job_state(node, name), Some(State::Finished(_)));
    shards.until("the job ends", RECOVERY_MS, |it| has_ended(it, source, name));
    shards.run(2 * TIMEOUT);

    // A later migration gives the third shard a higher number. The administrator then assigns it one offered slot.
    let name = shards.migrate(third, source, std::iter::once(other).collect()).unwrap();
    shards.until("the second job ends", RECOVERY_MS, |it| has_ended(it, third, name));
    assign_slot(&mut shards, empty, third);
    shards.until("the source gives up that slot", RECOVERY_MS, |it| !recorded_slots(it, source).has(empty));
    assert!(recorded_slots(&shards, source).has(tracked_slot(0)));
}

#[test]
#[ignore = "slow"]
fn target_refuses_a_late_offer_although_it_was_assigned_one_of_the_slots() {
    let mut shards = cluster(3, 1, None);
    let (source, target) = (shard(&shards).0, 0);
    let empty = untracked_slot_of(&shards, source);
    let name = shards.migrate(source, target, [tracked_slot(0), empty].into_iter().collect()).unwrap();
    while shards.world.nodes[source].core.open_handover().is_none() {
        shards.run(STEP_MS);
    }
    shards.world.split(&[shards.replicas_of(source), vec![source]].concat());
    shards
        .until("the job fails", RECOVERY_MS, |it| it.job_state(target, name) == Some(State::Finished(Outcome::Failed)));
    shards.run(2 * TIMEOUT);
    assign_slot(&mut shards, empty, target);
    shards.run(TIMEOUT);
    shards.repair();
    shards.check_recovery(RECOVERY_MS);
    assert!(recorded_slots(&shards, shards.owner(0).unwrap()).has(tracked_slot(0)) && shards.owner(0) != Some(target));
}

#[test]
#[ignore = "slow"]
fn source_does_not_take_back_slots_that_moved_on_after_the_verdict_was_lost() {
    assert!(!takes_back_moved_slot(None));
    assert!(takes_back_moved_slot(Some(FailPoint::RefusesMovedSlots)));
}

/// Returns true if the source has a slot again that the target has passed on after a forced promotion.
fn takes_back_moved_slot(mutation: Option<FailPoint>) -> bool {
    let mut shards = cluster(5, 1, mutation);
    let (source, target, third) = (shard(&shards).0, 0, 1);
    let [current, lagging] = shards.replicas_of(target).try_into().unwrap();
    let name = shards.migrate(source, target, (0..2).map(tracked_slot).collect()).unwrap();
    while shards.job_state(target, name) != Some(State::Claimed) {
        shards.run(STEP_MS);
    }
    // The source and one replica of the target never learn the verdict.
    shards.servers.all[lagging].lag.0 = 10 * RECOVERY_MS;
    let source_shard = [shards.replicas_of(source), vec![source]].concat();
    shards.world.split(&source_shard);
    shards.run(4 * TIMEOUT);
    shards.allows_loss = true;
    shards.stop(target, Restart::NoFiles);
    shards.stop(current, Restart::NoFiles);
    shards.servers.all[lagging].lag.0 = 0;
    shards.run(TIMEOUT);
    shards.world.fail_over(lagging, FailoverMode::Takeover).unwrap();
    shards.run(2 * TIMEOUT);
    shards.start(target);
    shards.start(current);
    shards.run(5 * TIMEOUT);
    assert!(shards.servers.report(lagging).ends_with(';'), "the record has a verdict");

    let name = shards.migrate(lagging, third, std::iter::once(tracked_slot(0)).collect()).unwrap();
    shards.until("the slot moves on", RECOVERY_MS, |it| {
        it.job_state(lagging, name) == Some(State::Finished(Outcome::Success))
    });
    // The source reaches the target before it reaches the new owner.
    shards.world.cuts.retain(|(from, to)| *from == third || *to == third);
    shards.run(10 * TIMEOUT);
    shards.repair();
    shards.run(5 * TIMEOUT);
    if source_shard.iter().any(|node| recorded_slots(&shards, *node).has(tracked_slot(0))) {
        return true;
    }
    assert_eq!([shards.owner(0), shards.owner(1)], [Some(third), Some(lagging)]);
    false
}

#[test]
fn replica_does_not_replace_the_master_of_a_shard_that_it_has_not_joined() {
    let mut shards = cluster(3, 1, None);
    let (master, [moved, _]) = shard(&shards);
    [shards.replicas_of(0), vec![0]].concat().into_iter().for_each(|node| shards.stop(node, Restart::Aof));
    let id = shards.world.id(0);
    shards.world.apply(moved, |core, facts| core.replicate(facts, id, false)).unwrap();
    shards.run(5 * TIMEOUT);
    assert_eq!((shards.servers.all[moved].master, shards.owner(0)), (Some(0), Some(master)));
}

/// Stops or isolates either master at each moment of a handover.
#[test]
#[ignore = "slow"]
fn handover_survives_the_failure_of_either_master() {
    let (mut moved, mut interrupted) = (0, 0);
    for (seed, delay) in (0..12).map(|step| (step, step as i64 * STEP_MS)) {
        for fails_source in [true, false] {
            let mut shards = cluster(2 + seed as usize % 2, seed, None);
            let (source, target) = (shard(&shards).0, 0);
            let name = shards.migrate(source, target, (0..2).map(tracked_slot).collect()).unwrap();
            while shards.job_state(source, name) != Some(State::Granted) {
                shards.run(STEP_MS);
            }
            shards.run(delay);
            let failing = if fails_source { source } else { target };
            if seed % 3 == 0 {
                shards.world.split(&[failing])
            } else {
                shards.stop(failing, Restart::Empty)
            }
            shards.until_writes_resume(10_000);
            shards.check_owners();
            shards.repair();
            shards.check_recovery(RECOVERY_MS);
            moved += usize::from(shards.owner(0) != shards.owner(2));
            interrupted += shards.migration_counts().1;
        }
    }
    assert!((1..24).contains(&moved) && interrupted > 0, "{moved} slots moved, {interrupted} handovers interrupted");
}

/// Returns true if an acknowledged write is lost after the fault.
fn loses_writes(mutation: Option<FailPoint>, fault: fn(&mut Shards), seed: u64) -> bool {
    let mut shards = cluster(3, seed, mutation);
    fault(&mut shards);
    shards.run(4_000);
    shards.repair();
    shards.run(3_000);
    shards.check_owners();
    shards.violation.is_some()
}

#[test]
#[ignore = "slow"]
fn breaking_any_rule_loses_writes() {
    let cases: [(_, fn(&mut Shards)); 4] = [
        (FailPoint::ReplyBeforeCommit, isolate_master),
        (FailPoint::NoElection, isolate_master_with_replica),
        (FailPoint::RestartedMasterLeads, restart_master_empty),
        (FailPoint::AsynchronousFallback, isolate_master),
    ];
    for (mutation, fault) in cases {
        assert!(!loses_writes(None, fault, 1));
        assert!((1..4).any(|seed| loses_writes(Some(mutation), fault, seed)), "no write is lost with {mutation:?}");
    }
}

#[test]
#[ignore = "slow"]
fn new_master_acknowledges_writes_only_when_its_term_is_durable() {
    // With voters, the promotion takes as long to become durable as the term, which would hide the mutation.
    for (masters, mutation) in [(2, None), (3, None), (3, Some(FailPoint::ActsBeforeFsync))] {
        let mut shards = cluster(masters, 1, mutation);
        shards.world.disk_ms = 1_500;
        shards.stop(shard(&shards).0, Restart::Aof);
        shards.until_writes_resume(RECOVERY_MS);
        assert_eq!(shards.violation.is_some(), mutation.is_some(), "{:?}", shards.violation);
    }
}

#[test]
#[ignore = "slow"]
fn master_whose_group_file_hangs_is_replaced() {
    let mut shards = cluster(3, 1, None);
    let (master, _) = shard(&shards);
    shards.world.disk_ms = 1_000_000;
    shards.world.fast_disks = (0..9).filter(|node| *node != master).collect();
    shards
        .world
        .apply(master, |core, facts| core.delete_slots(facts, &[tracked_slot(TRACKED)].into_iter().collect()))
        .unwrap();
    shards.until("another master", RECOVERY_MS, |it| it.owner(0).is_some_and(|owner| owner != master));
}

/// What the restarts of one episode may lose.
#[derive(Clone, Copy, PartialEq)]
enum Damage {
    /// Any node restarts with its AOF.
    None,
    /// Only this node restarts, with or without its files, or moves to another shard.
    Node(usize),
    /// Any node loses any files, so the cluster need not recover.
    Unlimited,
}

fn pick<T: Copy>(shards: &mut Shards, items: &[T]) -> T {
    items[shards.world.rng.index(items.len())]
}

/// Starts a migration of some tracked slots, and often runs until its handover. Returns one of its masters.
fn move_slots(shards: &mut Shards) -> Option<usize> {
    let first = shards.world.rng.index(TRACKED);
    let source = shards.owner(first)?;
    let count = 1 + shards.world.rng.index(TRACKED - first);
    let slots = (first..first + count).filter(|index| shards.owner(*index) == Some(source)).map(tracked_slot).collect();
    let target = pick(shards, &shards.masters());
    let name = shards.migrate(source, target, slots).ok()?;
    for _ in 0..shards.world.rng.below(4) * 50 {
        if matches!(shards.job_state(source, name), Some(State::Granted | State::Finished(_))) {
            break;
        }
        shards.run(STEP_MS);
    }
    let steps = shards.world.rng.below(12) as i64;
    shards.run(steps * STEP_MS);
    Some(pick(shards, &[source, target]))
}

/// Moves a replica to another shard with CLUSTER REPLICATE, if two replicas remain in its own.
fn move_replica(shards: &mut Shards, node: usize) {
    let master = pick(shards, &shards.masters());
    if shards.servers.all[node].master.is_some_and(|own| own != master && shards.replicas_of(own).len() > 2) {
        shards.note(node, &format!("moves to {master}"));
        let id = shards.world.id(master);
        _ = shards.world.apply(node, |core, facts| core.replicate(facts, id, false));
    }
}

fn inject_fault(shards: &mut Shards, damage: Damage) {
    let all: Vec<usize> = (0..shards.world.nodes.len()).collect();
    let (any, other) = (pick(shards, &all), pick(shards, &all));
    let index = shards.world.rng.index(TRACKED);
    // Most faults affect the shard of a tracked slot, or a migration.
    let node = match shards.world.rng.below(6) {
        0 | 1 => move_slots(shards),
        2 | 3 => shards.owner(index),
        4 => shards.owner(index).and_then(|owner| shards.replicas_of(owner).last().copied()),
        _ => None,
    };
    let node = node.unwrap_or(any);
    let (stopped, loss) = match damage {
        Damage::None => (node, Restart::Aof),
        Damage::Node(only) => (only, pick(shards, &LOSSES)),
        Damage::Unlimited => (node, pick(shards, &LOSSES)),
    };
    let (kind, ms) = (shards.world.rng.below(13), shards.world.rng.below(3 * TIMEOUT as u64) as i64);
    shards.note(node, &format!("fault {kind} with node {other} and {ms} ms"));
    match kind {
        0 => shards.world.split(&[node]),
        1 => shards.world.split(&[node, other]),
        2 => shards.world.cuts.extend([(node, other), (other, node)]),
        3 => shards.world.pause(node, ms),
        4 | 5 => shards.stop(stopped, loss),
        6 | 7 => restart(shards, stopped, loss),
        8 => shards.servers.all[node].lag = pick(shards, &[(ms / 4, 0), (0, ms / 4)]),
        9 => shards.world.loss = 300,
        10 if shards.world.nodes[other].is_up => _ = shards.world.fail_over(other, FailoverMode::Default),
        11 if damage == Damage::None => all.iter().for_each(|node| shards.stop(*node, Restart::Aof)),
        _ => shards.repair(),
    }
    let wait = pick(shards, &[ms / 20, ms]);
    shards.run(wait);
}

fn run_episode(shards: &mut Shards, damage: Damage) {
    if let Damage::Node(node) = damage
        && shards.world.rng.below(3) == 0
    {
        move_replica(shards, node);
    }
    for _ in 0..2 + shards.world.rng.below(5) {
        inject_fault(shards, damage);
    }
    shards.repair();
}

/// Returns a cluster with a spare replica, and for some seeds a further shard without slots.
fn random_cluster(seed: u64) -> Shards {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(2 + seed as usize % 2, 2, seed);
    let spare = world.nodes.len();
    let masters =
        if seed.is_multiple_of(3) { vec![Some(1), None, Some(spare + 1), Some(spare + 1)] } else { vec![Some(1)] };
    for master in masters {
        let node = world.join_empty_master();
        if let Some(id) = master.map(|master| world.id(master)) {
            world.apply(node, |core, facts| core.replicate(facts, id, false).unwrap());
        }
    }
    world.disk_ms = [0, 20, 300][world.rng.index(3)];
    Shards::new(world, None)
}

#[test]
#[ignore = "slow"]
fn cluster_loses_no_write_and_recovers_after_random_faults() {
    let mut totals = [0; 4];
    for seed in seeds(20) {
        let mut shards = random_cluster(seed);
        for _ in 0..2 {
            let candidates = [shards.owner(0).unwrap(), shards.world.rng.index(shards.world.nodes.len())];
            let node = pick(&mut shards, &candidates);
            let damage = pick(&mut shards, &[Damage::None, Damage::Node(node)]);
            run_episode(&mut shards, damage);
            shards.check_recovery(RECOVERY_MS);
        }
        run_episode(&mut shards, Damage::Unlimited);
        shards.run(4 * TIMEOUT);
        shards.check_owners();
        let (moves, interrupted) = shards.migration_counts();
        let counts = [shards.acknowledged_count(), shards.terms, moves, interrupted];
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    let [writes, terms, moves, interrupted] = totals;
    println!(
        "{writes} acknowledged writes, {terms} elections, {moves} migrations, {interrupted} interrupted handovers"
    );
}
