//! Guarantees of a Sentinel group with a master and its replicas: one scenario per test, and randomized fault
//! injection.

pub mod ack_group;
mod administration;
mod checks;
mod default_lease;
mod discovery;
mod handover;
mod incomplete_data;
mod own_address;
mod rule_mutations;
mod server;
mod slow_nodes;
mod world;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::sentinel::SimulatedFailure;

use crate::seeds::seed_range;
use world::{DOWN_AFTER, World};

/// The maximum outage during a failover: `down-after-milliseconds` plus one second.
const FAILOVER: i64 = DOWN_AFTER + 1_000;

/// Returns the seeds for a scenario. A mutation test runs the scenario with one seed at a time.
fn seeds(usual: u64) -> std::ops::Range<u64> {
    rule_mutations::seed().map_or_else(|| seed_range(0, usual), |seed| seed..seed + 1)
}

#[test]
#[ignore = "slow"]
fn dead_master_is_replaced_in_time_and_rejoins_as_replica() {
    let (mut longest, mut back) = (0, 0);
    for seed in 0..30 {
        // A master that restarts with an old snapshot looks like a promoted replica for 8 seconds, unless its lease
        // file shows otherwise.
        let mut world = World::formed_with(3, 3, seed, seed % 2 == 1);
        (world.servers[0].is_persistent, world.servers[0].has_old_snapshot) = (seed % 3 != 0, seed % 3 == 1);
        world.kill(0);
        let took = world.until("a replica takes over", 30_000, |w| w.advertised_master(0) != Some(0));
        longest = longest.max(took);
        world.until("all agree", 10_000, World::is_converged);
        world.run(seed as i64 * 500);
        world.start(0);
        back = back.max(world.until("it comes back as a replica", 20_000, |w| w.servers[0].master.is_some()));
        world.until("all agree again", 10_000, World::is_converged);
    }
    println!("replaced after {longest} ms at most, a replica again after {back} ms");
    assert!(longest <= FAILOVER, "{longest}");
    assert!(back <= 2_000, "{back}");
}

#[test]
#[ignore = "slow"]
fn manual_failover_loses_no_write() {
    for seed in seeds(30) {
        println!("REDSTART_SEED={seed}");
        let mut world = World::formed(2 + seed as usize % 2, 3, seed);
        world.apply(1, |core, facts| core.failover(facts, world::NAME)).unwrap();
        let took = world
            .until("all agree on another master", 10_000, |w| w.advertised_master(0) != Some(0) && w.is_converged());
        world.run(1_000);
        let master = &world.servers[world.advertised_master(0).unwrap()];
        let lost = world.acknowledged.iter().filter(|(write, _)| !master.writes.contains(write)).count();
        assert_eq!(lost, 0, "seed {seed}, {took} ms");
        assert_eq!(master.disk, None, "seed {seed}: after a restart the new master would replicate the old one");
    }
}

#[test]
fn manual_failover_works_if_master_lacks_failover_command() {
    for seed in 0..10 {
        let mut world = World::formed(3, 3, seed);
        world.servers[0].supports_failover = false;
        world.apply(2, |core, facts| core.failover(facts, world::NAME)).unwrap();
        world.until("all agree on another master", 10_000, |w| w.advertised_master(0) != Some(0) && w.is_converged());
    }
}

/// A sentinel has missed a failover. It knows only the old master, which is running again, and sees the new master as a
/// misconfigured replica.
#[test]
#[ignore = "slow"]
fn sentinel_that_missed_a_failover_does_not_demote_new_master() {
    for seed in seeds(20) {
        println!("REDSTART_SEED={seed}");
        let mut world = World::formed(3, 3, seed);
        for server in &mut world.servers {
            server.is_persistent = seed % 2 == 0;
        }
        for round in 0..2 {
            let old = world.advertised_master(0).unwrap();
            world.kill(3);
            world.kill(old);
            world.until("the others have a master", 5_000, |w| {
                w.advertised_master(1) != Some(old) && w.advertised_master(2) == w.advertised_master(1)
            });
            world.start(old);
            world.start(3);
            let new = world.advertised_master(1).unwrap();
            let end = world.now + 15_000;
            while world.now < end {
                world.run(10);
                assert_eq!(world.servers[new].master, None, "seed {seed}, round {round}: the new master was demoted");
            }
            assert!(world.is_converged());
        }
    }
}

#[test]
fn delayed_hello_does_not_undo_a_failover() {
    for seed in seeds(3) {
        let mut world = World::formed(3, 3, seed);
        let replace = |world: &mut World, old: usize| {
            world.kill(old);
            world.until("all agree on another master", 30_000, World::is_converged);
            world.run(5_000);
            world.advertised_master(0).unwrap()
        };
        let first = replace(&mut world, 0);
        let sender = &world.sentinels[1].core;
        let epoch = sender.master(world::NAME).unwrap().config_epoch();
        let from = format!("{},{},{}", world::ip(4), sender.settings.port, sender.id());
        let hello = format!("{from},{epoch},{},{},{},{epoch}", world::NAME, world::ip(first), server::PORT);
        let second = replace(&mut world, first);
        world.apply(0, |core, facts| core.on_hello(facts, hello.as_bytes()));
        assert_eq!(world.advertised_master(0), Some(second), "seed {seed}: the failover was undone");
    }
}

/// The sentinels are partitioned from both the old and the new master. When the partition heals, the old master
/// responds first.
#[test]
#[ignore = "slow"]
fn old_master_that_returns_first_does_not_take_over() {
    for seed in seeds(60) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(2, 3, seed);
        world.split(&[0]);
        world.until("the other takes over", 5_000, |w| (0..3).all(|number| w.advertised_master(number) == Some(1)));
        let since = world.now;
        world.run(5_000);
        world.cuts.clear();
        world.split(&[0, 1]);
        world.cuts.extend([(0, 1), (1, 0)]);
        world.run(3_000 + seed as i64 * 10);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        world.run(1_000);
        assert_no_lost_writes(&world, since);
        assert_eq!(world.advertised_master(0), Some(1), "seed {seed}");
    }
}

/// The sentinels that voted for the failover leader stop waiting for it as soon as they see that it is down, whichever
/// step of the failover it had reached.
#[test]
#[ignore = "slow"]
fn failover_completes_after_its_leader_dies() {
    for seed in 0..20 {
        let mut world = World::formed(3, 3, seed);
        let failure = SimulatedFailure { crash_after_election: seed % 2 == 0, crash_after_promotion: seed % 2 != 0 };
        // Make whichever sentinel leads the failover crash. Only the first leader must crash, so this is switched off
        // below.
        (0..3).for_each(|number| world.apply(number, |core, _| core.simulate_failure(failure)));
        world.kill(0);
        world.until("a leader dies", 5_000, |w| w.sentinels.iter().any(|watcher| !watcher.is_up));
        (0..3).for_each(|number| world.apply(number, |core, _| core.simulate_failure(SimulatedFailure::default())));
        world.until("the others have a master", 3 * FAILOVER, |w| w.is_converged() && w.ledger.failovers > 0);
    }
}

#[test]
#[ignore = "slow"]
fn minority_does_not_fail_over_and_learns_new_master_later() {
    for seed in 0..20 {
        let mut world = World::formed(3, 3, seed);
        // One side has the master and one sentinel. The other has both replicas and two sentinels.
        world.split(&[0, 3]);
        world.until("the majority has another master", FAILOVER + 500, |w| {
            w.advertised_master(1) != Some(0) && w.advertised_master(2) != Some(0)
        });
        world.run(10_000);
        assert_eq!(world.advertised_master(0), Some(0), "seed {seed}: the minority has decided");
        world.cuts.clear();
        world.until("all agree", 10_000, World::is_converged);
        assert_ne!(world.advertised_master(0), Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn replica_priority_outranks_offset_and_zero_is_never_promoted() {
    for seed in 0..20 {
        let mut world = World::formed(4, 3, seed);
        (world.servers[1].priority, world.servers[2].priority, world.servers[3].priority) = (0, 200, 50);
        world.run(11_000);
        world.kill(0);
        world.until("a replica takes over", FAILOVER, |w| w.advertised_master(0) != Some(0));
        assert_eq!(world.advertised_master(0), Some(3), "seed {seed}");
        world.kill(3);
        world.until("the next takes over", 2 * FAILOVER, |w| w.advertised_master(0) == Some(2));
        world.kill(2);
        world.run(10_000);
        assert_eq!(world.advertised_master(0), Some(2), "seed {seed}: a replica with priority 0 was promoted");
    }
}

/// The replica has just come from another master and has not completed its full sync.
#[test]
#[ignore = "slow"]
fn replica_with_unrelated_data_is_the_last_choice() {
    for seed in 0..20 {
        let (servers, is_manual) = (2 + seed as usize % 2, seed % 4 == 1);
        let (mut world, stray) = (World::formed(servers, 3, seed), servers - 1);
        world.kill(stray);
        world.servers[stray].writes = (0..5_000).map(|write| u64::MAX - write).collect();
        world.servers[stray].replid = RunId::random(&mut world.rng);
        world.cuts.extend([(0, stray), (stray, 0)]);
        world.start(stray);
        world.run(15_000);
        if is_manual {
            world.apply(1, |core, facts| core.failover(facts, world::NAME)).unwrap();
        } else {
            world.kill(0);
        }
        world.run(10_000);
        // As in Redis, even a replica with unrelated data replaces a dead master if it is the only replica.
        assert_eq!(world.advertised_master(0), Some(1), "seed {seed}");
    }
}

/// The master is healthy and has acknowledged writes that the replica has not received.
#[test]
#[ignore = "slow"]
fn manual_failover_does_not_promote_disconnected_replica() {
    for seed in 0..20 {
        let mut world = World::formed(2, 3, seed);
        world.servers[0].supports_failover = seed % 2 == 0;
        world.cuts.extend([(0, 1), (1, 0)]);
        world.run(5_000);
        world.apply(1, |core, facts| core.failover(facts, world::NAME)).unwrap();
        world.run(11_000);
        assert!(world.advertised_master(0) == Some(0) && world.sentinels[1].has_logged("is aborted"), "seed {seed}");
        world.cuts.clear();
        world.run(2_000);
        world.apply(1, |core, facts| core.failover(facts, world::NAME)).unwrap();
        world.until("it takes over", 10_000, |w| w.advertised_master(0) == Some(1) && w.is_converged());
        assert_eq!(lost_writes(&world, 0), 0, "seed {seed}");
    }
}

/// Unless the sentinels reconfigure it, the replica would keep trying to reach a dead master forever.
#[test]
#[ignore = "slow"]
fn replica_of_wrong_master_is_reconfigured() {
    for seed in 0..10 {
        let mut world = World::formed(4, 3, seed);
        world.kill(1);
        let now = world.now;
        world.servers[2].follow(1, now, now);
        world.until("it follows the master again", 25_000, World::is_converged);
    }
}

/// A master and its successor were both killed before their config files recorded the handover. With odd seeds the
/// sentinels are down for a while too, so that every server's data is too old for a normal failover.
#[test]
#[ignore = "slow"]
fn replication_cycle_gets_a_master_again() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = World::formed(3, 3, seed);
        let machines = if seed % 2 == 0 { 0..2 } else { 0..6 };
        machines.clone().for_each(|machine| world.kill(machine));
        world.servers[0].disk = Some(1);
        (0..3).for_each(|server| world.start(server));
        world.run(20_000 * (seed as i64 % 2));
        machines.for_each(|machine| world.start(machine));
        world.run(5_000);
        assert!(!world.is_converged());
        world.until("one server is the master", 15_000, World::is_converged);
        assert_eq!((world.advertised_master(0), lost_writes(&world, 0)), (Some(0), 0), "seed {seed}");
    }
}

/// The sentinels choose the old master again. It never changed its role, but it had been replaced, so it accepts writes
/// again only after an explicit promotion.
#[test]
#[ignore = "slow"]
fn reselected_old_master_is_promoted_explicitly() {
    for seed in seeds(30) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(2, 3, seed);
        world.split(&[0]);
        let writes = |w: &World, it: usize| {
            w.advertised_master(0) == Some(it) && w.servers[it].lease.is_held(Millis(w.clock(it)))
        };
        world.until("the other takes writes", 5_000, |w| writes(w, 1));
        world.run(1_000);
        world.kill(1);
        world.cuts.clear();
        // The promotion command may be lost when its connection breaks.
        world.loss = 100;
        world.until("the old one takes writes again", 30_000, |w| writes(w, 0));
        world.run(1_000);
    }
}

/// No sentinel saw the master die, so none can rule out that newer data exists. An administrator can promote the
/// replica anyway.
#[test]
#[ignore = "slow"]
fn stale_replica_takes_over_after_manual_promotion() {
    for seed in 0..10 {
        let mut world = World::formed(3, 3, seed);
        [0, 3, 4, 5].into_iter().for_each(|machine| world.kill(machine));
        world.run(20_000);
        [3, 4, 5].into_iter().for_each(|machine| world.start(machine));
        world.run(15_000);
        let text = world.sentinels[0].core.doctor(&world.facts(), world::NAME).unwrap().text;
        assert!(!world.is_converged() && text.contains("10.0.0.2:6379 has stale data"), "seed {seed}: {text}");
        let clock = world.clock(1);
        world.servers[1].promote(clock, &mut world.rng);
        world.until("all follow it", 15_000, |w| w.is_converged() && w.advertised_master(0) == Some(1));
    }
}

#[test]
fn doctor_reports_why_a_failover_would_fail() {
    let mut world = World::formed(2, 3, 1);
    let ask = |world: &World| {
        let diagnosis = world.sentinels[0].core.doctor(&world.facts(), world::NAME).unwrap();
        (diagnosis.would_succeed, diagnosis.text)
    };
    assert_eq!(ask(&world), (true, "A failover of 'm' would succeed: 10.0.0.2:6379 would take over.".to_string()));
    world.kill(1);
    world.run(10_000);
    let text = "A failover of 'm' would not succeed: no replica is eligible: 10.0.0.2:6379 is down.";
    assert_eq!(ask(&world), (false, text.to_string()));
    assert!(world.sentinels[0].has_logged(text), "the log does not have it");
    world.start(1);
    [3, 4].into_iter().for_each(|sentinel| world.kill(sentinel));
    world.run(10_000);
    let (would_succeed, text) = ask(&world);
    assert!(!would_succeed && text.contains("2 of 3 sentinels are needed"), "{text}");
}

/// Returns a group whose sentinels have `lease yes` and have granted the master a write lease, and whose clients keep writing to any server
/// that accepts writes.
fn leased(servers: usize, sentinels: usize, seed: u64) -> World {
    let mut world = World::formed_with(servers, sentinels, seed, true);
    world.until("the master has a lease", 5_000, |w| w.servers[0].lease.is_held(Millis(w.clock(0))));
    world.has_sticky_clients = true;
    world
}

/// Returns the number of writes acknowledged since `since` that the current master does not have.
fn lost_writes(world: &World, since: i64) -> usize {
    let master = &world.servers[world.advertised_master(0).unwrap()];
    world.acknowledged.iter().filter(|(write, at)| *at >= since && !master.writes.contains(write)).count()
}

#[track_caller]
fn assert_no_lost_writes(world: &World, since: i64) {
    assert_eq!(lost_writes(world, since), 0, "acknowledged writes were lost");
}

/// The sentinel learns of its full disk when it saves its vote, which in some runs is a vote for itself.
#[test]
#[ignore = "slow"]
fn sentinel_with_a_full_disk_does_not_delay_a_failover_and_follows_it() {
    for seed in seeds(30) {
        println!("REDSTART_SEED={seed}");
        let (mut world, full) = (leased(3, 3, seed), seed as usize % 3);
        world.sentinels[full].is_disk_full = true;
        world.kill(0);
        world.until("all follow a new master", FAILOVER + 1_000, |w| {
            (0..3).all(|number| w.advertised_master(number) != Some(0))
        });
        world.until("all agree", 10_000, World::is_converged);
        world.run(5_000);
        world.sentinels[full].is_disk_full = false;
        world.sentinels[full].save();
        world.run(1_000);
        assert!(!world.sentinels[full].has_logged("+elected-leader") && !world.sentinels[full].has_logged("+tilt"));
    }
}

#[test]
#[ignore = "slow"]
fn sentinels_with_full_disks_keep_the_lease_and_elect_no_leader() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.sentinels[..2].iter_mut().for_each(|sentinel| sentinel.is_disk_full = true);
        world.sentinels[0].save();
        if seed % 2 == 0 {
            world.sentinels[1].save();
        }
        world.run(5_000);
        assert!(world.servers[0].lease.is_held(Millis(world.clock(0))));
        world.kill(0);
        world.run(15_000);
        assert!(world.sentinels.iter().all(|sentinel| !sentinel.has_logged("+elected-leader")));
        world.sentinels[1].is_disk_full = false;
        world.sentinels[1].save();
        world.until("a failover", 15_000, |w| w.advertised_master(0) != Some(0) && w.is_converged());
    }
}

#[test]
#[ignore = "slow"]
fn stalled_master_accepts_no_write_after_it_was_replaced() {
    let mut longest = 0;
    for seed in seeds(60) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        let slept = world.now;
        world.pause(0, 3_000 + seed as i64 % 100 * 20);
        let writes = |w: &World| {
            w.advertised_master(1).is_some_and(|it| it != 0 && w.servers[it].lease.is_held(Millis(w.clock(it))))
        };
        longest = longest.max(world.until("another takes writes", 10_000, writes));
        world.run(10_000);
        assert!(world.is_converged(), "seed {seed}");
        assert_no_lost_writes(&world, slept);
    }
    println!("another takes writes after {longest} ms at most");
    assert!(longest <= FAILOVER, "{longest}");
}

#[test]
#[ignore = "slow"]
fn partitioned_master_stops_before_successor_accepts_writes() {
    for seed in seeds(40) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        // The master's side of the partition has one sentinel and its clients.
        world.split(&[0, 3]);
        let cut = world.now;
        world.run(8_000);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        world.run(1_000);
        // Writes that the master acknowledged before its write lease renewals became late may not have been replicated.
        println!("{} writes lost", lost_writes(&world, 0));
        assert_no_lost_writes(&world, cut + DOWN_AFTER * 6 / 10);
    }
}

/// Renewals wait in the sockets of a stalled master, which is partitioned before it reads them.
#[test]
#[ignore = "slow"]
fn delayed_renewals_do_not_extend_the_lease() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        let stalled_at = world.now;
        world.pause(0, DOWN_AFTER * 8 / 10);
        world.run(300);
        world.split(&[0]);
        world.run(5_000);
        assert_ne!(world.advertised_master(0), Some(0));
        assert_no_lost_writes(&world, stalled_at);
    }
}

/// A sentinel that has lost its configuration knows no other sentinel, or only an unreachable one. It therefore
/// believes that it alone makes up at least half of all sentinels.
#[test]
#[ignore = "slow"]
fn sentinel_that_lost_its_config_cannot_sustain_a_lease_alone() {
    for seed in seeds(20) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.kill(3);
        // With even seeds, the reset sentinel discovers one other sentinel before the partition.
        let meets = seed % 2 == 0;
        if meets {
            world.cuts.extend([(3, 5), (5, 3), (0, 5), (5, 0), (1, 5), (5, 1), (2, 5), (5, 2)]);
            world.start_with_initial_config(0);
            world.until("they meet", 5_000, |w| w.sentinels[0].core.peers(world::NAME).unwrap().count() == 1);
            world.cuts.clear();
        }
        world.split(&[0, 3]);
        let cut = world.now;
        if !meets {
            world.start_with_initial_config(0);
        }
        world.run(25_000);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        assert_no_lost_writes(&world, cut + DOWN_AFTER);
    }
}

/// One sentinel has never been able to reach the new master, and the restarted sentinels have lost their in-memory
/// state.
#[test]
#[ignore = "slow"]
fn sentinel_that_cannot_reach_the_master_does_not_end_the_lease() {
    for seed in 0..10 {
        let mut world = leased(3, 3, seed);
        world.cuts.extend([(3, 1), (1, 3), (3, 2), (2, 3)]);
        world.kill(0);
        world.until("a new master is advertised", 5_000, |w| w.advertised_master(1).is_some_and(|it| it != 0));
        [4, 5].into_iter().for_each(|sentinel| world.kill(sentinel));
        [4, 5].into_iter().for_each(|sentinel| world.start(sentinel));
        world.run(25_000);
        let master = world.advertised_master(1).unwrap();
        assert!(world.servers[master].lease.is_held(Millis(world.clock(master))), "seed {seed}");
    }
}

/// Two of five sentinels cannot reach the master. The other three vote for a failover, although they and the clients
/// still reach the master.
#[test]
#[ignore = "slow"]
fn master_reachable_by_majority_has_no_lease_when_replaced() {
    for seed in seeds(20) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 5, seed);
        for sentinel in 0..5 {
            world
                .apply(sentinel, |core, facts| core.set(facts, world::NAME, &[b"quorum".to_vec(), b"2".to_vec()]))
                .unwrap();
        }
        let cut = world.now;
        for sentinel in [3, 4] {
            world.cuts.extend([(0, sentinel), (sentinel, 0)]);
        }
        world.until("it is replaced", 10_000, |w| w.advertised_master(4).is_some_and(|it| it != 0));
        world.run(5_000);
        assert_no_lost_writes(&world, cut);
    }
}

/// Clients connect to the old master before any sentinel has demoted it.
#[test]
#[ignore = "slow"]
fn master_replaced_while_down_accepts_no_write_after_restart() {
    for seed in seeds(60) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        let ended = world.now;
        world.kill(0);
        world.until("a new master is advertised", 5_000, |w| w.advertised_master(1).is_some_and(|it| it != 0));
        world.run(seed as i64 * 100);
        world.start(0);
        world.run(10_000);
        assert!(world.is_converged(), "seed {seed}");
        assert_no_lost_writes(&world, ended);
    }
}

/// The restarted sentinel has forgotten the write lease that it granted to the old master, which it can still reach.
#[test]
#[ignore = "slow"]
fn restarted_sentinel_waits_before_granting_lease_to_new_master() {
    for seed in seeds(20) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.cuts.extend([(0, 3), (3, 0)]);
        world.run(2 * DOWN_AFTER);
        world.apply(0, |core, facts| core.failover(facts, world::NAME)).unwrap();
        world.run(seed as i64 % 10 * 20);
        world.kill(4);
        world.start(4);
        world.until("another takes writes", 5_000, |w| {
            w.advertised_master(0).is_some_and(|it| w.servers[it].lease.is_held(Millis(w.clock(it))))
                && w.advertised_master(0) != Some(0)
        });
        assert!(!world.servers[0].lease.is_held(Millis(world.clock(0))), "seed {seed}: two may write");
    }
}

/// Replicas that do not support write leases accept writes as soon as they are promoted. The sentinels must therefore
/// delay the promotion until the old master's lease has expired.
#[test]
#[ignore = "slow"]
fn replica_without_lease_support_is_promoted_after_lease_expires() {
    let mut failovers = 0;
    for seed in seeds(40) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.ledger.counts_all = true;
        world.servers[1..].iter_mut().for_each(|server| server.supports_leases = false);
        let end = world.now + 20_000;
        while world.now < end && world.ledger.failovers == 0 {
            let sentinel = 3 + world.rng.index(3);
            if world.rng.below(3) == 0 {
                world.cuts.retain(|(from, to)| ![*from, *to].contains(&sentinel));
            } else {
                world.cuts.extend([(0, sentinel), (sentinel, 0)]);
            }
            let ms = world.rng.below(500) as i64;
            world.run(ms);
        }
        world.run(2 * DOWN_AFTER);
        failovers += world.ledger.failovers;
    }
    println!("{failovers} failovers");
    assert!(failovers > 0);
}

/// One sentinel reports the master as down, and then renews the master's write lease. Meanwhile a failover leader is
/// elected without that sentinel's vote.
#[test]
#[ignore = "slow"]
fn promotion_waits_for_lease_renewed_by_non_voting_sentinel() {
    for seed in seeds(20) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.ledger.counts_all = true;
        world.servers[1..].iter_mut().for_each(|server| server.supports_leases = false);
        // Sentinels start elections in order of id. The first always reaches the master, so the second becomes the
        // failover leader, after a delay.
        let mut order = [0, 1, 2];
        order.sort_by_key(|number| world.sentinels[*number].core.id().to_string());
        let [_, leader, non_voter] = order;
        let set_down_after = |world: &mut World, ms: &str| {
            let words = ["down-after-milliseconds", ms].map(|word| word.as_bytes().to_vec());
            world.apply(non_voter, |core, facts| core.set(facts, world::NAME, &words)).unwrap();
        };
        world.cuts.extend([(0, 3 + leader), (3 + leader, 0)]);
        set_down_after(&mut world, "100");
        let says = |event| move |w: &World| w.sentinels[leader].has_logged(event);
        world.until("the leader reports SDOWN", 2 * DOWN_AFTER, says("+sdown master"));
        world.pause(0, 500);
        world.until("the leader reports ODOWN", 2 * DOWN_AFTER, says("+odown"));
        world.cuts.extend([(3 + leader, 3 + non_voter), (3 + non_voter, 3 + leader)]);
        set_down_after(&mut world, "1000");
        world.until("a new master is advertised", 5_000, |w| w.advertised_master(leader) != Some(0));
        world.run(2 * DOWN_AFTER);
    }
}

/// The replica's data is old, but after its restart the replica cannot know that, so it is promoted.
#[test]
#[ignore = "slow"]
fn long_absent_replica_can_take_over_safely() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        [1, 2].into_iter().for_each(|replica| world.kill(replica));
        world.run(15_000);
        world.split(&[0, 3]);
        let cut = world.now;
        [1, 2].into_iter().for_each(|replica| world.start(replica));
        world.until("one takes over", 10_000, |w| w.advertised_master(1).is_some_and(|it| it != 0));
        world.run(5_000);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        assert_no_lost_writes(&world, cut + DOWN_AFTER);
    }
}

/// The failover leader is partitioned together with the replica that it promotes. The master stalls, resumes, and
/// continues with the other sentinels, which never learn of the promoted replica.
#[test]
#[ignore = "slow"]
fn leader_partitioned_with_promoted_replica_loses_no_writes() {
    for seed in seeds(30) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        world.pause(0, DOWN_AFTER + 700);
        let leader =
            |w: &World| (0..3).find(|number| w.sentinels[*number].has_logged("+failover-state-wait-promotion"));
        world.until("a promotion command", 5_000, |w| leader(w).is_some());
        let leader = leader(&world).unwrap();
        let promoted = (1..3)
            .find(|number| world.sentinels[leader].has_logged(&format!("+selected-slave slave 10.0.0.{}", number + 1)));
        world.split(&[promoted.unwrap(), 3 + leader]);
        let cut = world.now;
        world.run(10_000);
        assert!(recent_writes(&world) > 3, "seed {seed}: the old master has not resumed");
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        assert_no_lost_writes(&world, cut);
        assert_eq!(world.advertised_master(0), Some(0), "seed {seed}");
    }
}

/// SENTINEL FAILOVER runs on both sides of a partition. The minority side proceeds without votes, in the same epoch.
#[test]
#[ignore = "slow"]
fn epoch_conflict_keeps_the_master_of_the_majority() {
    for seed in seeds(30) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(4, 3, seed);
        world.split(&[1, 4]);
        world.run(2 * DOWN_AFTER);
        let fail_over =
            |world: &mut World, number| world.apply(number, |core, facts| core.failover(facts, world::NAME));
        fail_over(&mut world, 0).unwrap();
        fail_over(&mut world, 1).unwrap();
        world.until("each side has another master", 10_000, |w| {
            (0..3).all(|number| w.advertised_master(number) != Some(0))
        });
        let epoch = |number: usize| world.sentinels[number].core.master(world::NAME).unwrap().config_epoch();
        assert_eq!(
            (epoch(0), world.advertised_master(0) == world.advertised_master(1)),
            (epoch(1), false),
            "seed {seed}"
        );
        let master = world.advertised_master(1);
        world.run(5_000);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        assert_eq!(world.advertised_master(0), master, "seed {seed}: the master of the minority was kept");
    }
}

/// Causes an aborted failover: the master stalls while no replica can take over, and then resumes.
fn cause_aborted_failover(world: &mut World) {
    [1, 2].into_iter().for_each(|replica| world.kill(replica));
    world.pause(0, 3 * DOWN_AFTER);
    world.until("an aborted failover", 5_000, |w| {
        w.sentinels.iter().any(|it| it.has_logged("-failover-abort-no-good-slave"))
    });
}

/// The quorum needs all sentinels, and one is down. No election can therefore confirm the current master in a new
/// epoch, and the attempts must not keep revoking the master's write lease.
#[test]
#[ignore = "slow"]
fn lost_election_with_high_quorum_does_not_stop_the_master() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        let words = ["quorum", "3"].map(|word| word.as_bytes().to_vec());
        (0..3).for_each(|number| world.apply(number, |core, facts| core.set(facts, world::NAME, &words)).unwrap());
        cause_aborted_failover(&mut world);
        world.kill(5);
        world.run(15_000);
        assert!(recent_writes(&world) > 3, "seed {seed}: it has stopped");
    }
}

/// One sentinel monitors the master at a different address, and then learns the other address with a newer epoch.
#[test]
#[ignore = "slow"]
fn master_with_two_addresses_does_not_replicate_itself() {
    for seed in seeds(10) {
        println!("REDSTART_SEED={seed}");
        let mut world = leased(3, 3, seed);
        let ip: std::net::IpAddr = "10.0.9.1".parse().unwrap();
        let address = redstart_coordination::sentinel::Address { host: ip.to_string(), ip, port: 6379 };
        world.apply(0, |core, facts| {
            core.remove(world::NAME).unwrap();
            core.monitor(facts, world::NAME, address, 2).unwrap();
            core.set(facts, world::NAME, &[b"lease".to_vec(), b"yes".to_vec()]).unwrap();
        });
        world.run(5_000);
        cause_aborted_failover(&mut world);
        world.until("the master to be kept", 10_000, |w| {
            w.sentinels.iter().any(|it| it.has_logged("was confirmed in epoch"))
        });
        for _ in 0..150 {
            world.run(100);
            assert_eq!(world.servers[0].master, None, "seed {seed}: the master replicates itself");
        }
    }
}

/// There is one sentinel on each side of the partition, so neither side has a majority.
#[test]
fn epoch_conflict_without_majority_is_resolved_by_manual_failover() {
    for seed in 0..10 {
        let mut world = World::formed(4, 2, seed);
        let fail_over =
            |world: &mut World, number| world.apply(number, |core, facts| core.failover(facts, world::NAME));
        world.split(&[0, 1, 4]);
        world.run(2 * DOWN_AFTER);
        (0..2).for_each(|number| fail_over(&mut world, number).unwrap());
        world.until("each has another master", 20_000, |w| {
            w.advertised_master(0) == Some(1) && w.advertised_master(1) > Some(1)
        });
        world.cuts.clear();
        world.run(15_000);
        let advice = |number: usize| world.sentinels[number].core.doctor_report(&world.facts(), world::NAME).unwrap();
        assert!(
            (0..2).all(|number| advice(number).contains("on one side to resolve the conflict")),
            "seed {seed}: {}",
            advice(0)
        );
        world.until("a replica to be fit", 20_000, |w| {
            w.sentinels[1].core.doctor(&w.facts(), world::NAME).unwrap().would_succeed
        });
        fail_over(&mut world, 1).unwrap();
        world.until("all agree", 20_000, World::is_converged);
    }
}

#[test]
fn epoch_conflict_without_majority_demotes_neither_master() {
    for seed in seeds(3) {
        let mut world = World::formed(4, 2, seed);
        world.split(&[0, 1, 4]);
        world.run(2 * DOWN_AFTER);
        (0..2).for_each(|number| world.apply(number, |core, facts| core.failover(facts, world::NAME)).unwrap());
        world.run(20_000);
        let masters = [0, 1].map(|number| world.advertised_master(number).unwrap());
        assert_ne!(masters[0], masters[1], "seed {seed}");
        world.cuts.clear();
        world.run(25_000);
        assert!(masters.iter().all(|it| world.servers[*it].master.is_none()), "seed {seed}: a master was demoted");
    }
}

/// Returns the number of writes acknowledged in the last second.
fn recent_writes(world: &World) -> usize {
    world.acknowledged.iter().filter(|(_, at)| *at > world.now - 1_000).count()
}

#[test]
#[ignore = "slow"]
fn group_recovers_after_all_machines_restart() {
    let mut longest = 0;
    for seed in 0..20 {
        let mut world = leased(3, 3, seed);
        (0..6).for_each(|machine| world.kill(machine));
        world.run(3_000);
        (0..6).for_each(|machine| world.start(machine));
        longest = longest.max(world.until("writes", 10_000, |w| recent_writes(w) > 0));
        world.run(10_000);
        assert!(world.is_converged() && world.advertised_master(0) == Some(0), "seed {seed}");
    }
    println!("writes after {longest} ms at most");
    assert!(longest < 1_000, "{longest}");
}

#[test]
fn restarted_master_resumes_writes_without_sentinels() {
    for seed in 0..5 {
        let mut world = leased(3, 3, seed);
        [3, 4, 5].into_iter().for_each(|sentinel| world.kill(sentinel));
        let restart = |world: &mut World| {
            world.kill(0);
            world.start(0);
            let (began, before) = (world.now, world.acknowledged.len());
            while world.now - began < 100_000 && world.acknowledged.len() == before {
                world.write_to(0);
                world.run(100);
            }
            world.now - began
        };
        let waited = restart(&mut world);
        assert!(waited < 1_000, "seed {seed}: {waited} ms with all replicas");
        world.kill(1);
        let waited = restart(&mut world);
        assert!(
            (60_000..61_000).contains(&waited),
            "seed {seed}: {waited} ms without a replica that may have been promoted"
        );
        let waited = restart(&mut world);
        assert!(waited < 1_000, "seed {seed}: {waited} ms although the master has already waited once");
    }
}

/// The master may serve without a write lease from the sentinels here. This is safe because a replica must disconnect
/// in order to be promoted, and each write is replicated before it is acknowledged.
#[test]
#[ignore = "slow"]
fn master_without_sentinel_majority_serves_while_all_replicas_follow() {
    for seed in 0..10 {
        let mut world = leased(3, 3, seed);
        [4, 5].into_iter().for_each(|sentinel| world.kill(sentinel));
        world.run(5_000);
        assert!(recent_writes(&world) > 3, "seed {seed}: it has stopped");
        world.kill(2);
        world.run(5_000);
        assert_eq!(recent_writes(&world), 0, "seed {seed}: the lost replica may have been promoted");
        world.start(4);
        world.run(5_000);
        assert!(recent_writes(&world) > 3, "seed {seed}: the master has not resumed");
    }
}

/// Injects one random fault or recovery.
fn inject_fault(world: &mut World, with_manual_failovers: bool) {
    let (servers, sentinels) = (world.servers.len(), world.sentinels.len());
    let machine = world.rng.index(servers + sentinels);
    let other = world.rng.index(servers + sentinels);
    match world.rng.below(if with_manual_failovers { 12 } else { 11 }) {
        0 | 1 => world.kill(world.rng.clone().index(servers)),
        2 => world.kill(machine),
        3 | 4 => (0..servers + sentinels).for_each(|machine| world.start(machine)),
        5 => world.split(&[machine, other]),
        6 => {
            world.cuts.insert((machine, other));
        }
        7 | 8 => world.cuts.clear(),
        9 => {
            let ms = world.rng.below(4_000) as i64;
            world.pause(machine, ms);
        }
        10 => {
            let number = world.rng.index(sentinels);
            world.kill(servers + number);
            world.start(servers + number);
        }
        _ => {
            let number = world.rng.index(sentinels);
            if world.sentinels[number].is_up {
                // Ignore errors: the sentinel may legitimately refuse SENTINEL FAILOVER.
                _ = world.apply(number, |core, facts| core.failover(facts, world::NAME));
            }
        }
    }
}

/// Injects random faults while checking the safety invariants, and then checks that the group converges. `regressions`
/// lists seeds that once found a bug.
fn run_random_faults(
    servers: usize,
    sentinels: usize,
    with_manual_failovers: bool,
    has_lease: bool,
    count: u64,
    regressions: &[u64],
) {
    let mut failovers = 0;
    for seed in seeds(count).chain(regressions.iter().copied()) {
        println!("REDSTART_SEED={seed}");
        let mut world = World::formed_with(servers, sentinels, seed, has_lease);
        world.loss = 500;
        world.has_sticky_clients = true;
        world.disturb_clocks();
        // A replica promoted by a manual failover without votes may accept writes without a write lease. So writes
        // without a lease are checked only in runs without manual failovers.
        world.ledger.counts_all = has_lease && !with_manual_failovers;
        let mut renewed_at = 0;
        let end = world.now + 30_000;
        while world.now < end {
            inject_fault(&mut world, with_manual_failovers);
            // Reset a sentinel's configuration at most every 15 s: two sentinels that lose it at once can undo a
            // majority decision.
            if world.rng.below(12) == 0 && world.now - renewed_at > 15_000 {
                renewed_at = world.now;
                let number = world.rng.index(sentinels);
                world.kill(servers + number);
                world.start_with_initial_config(number);
            }
            let ms = world.rng.below(3_000) as i64;
            world.run(ms);
        }
        world.cuts.clear();
        world.loss = 0;
        (0..servers + sentinels).for_each(|machine| world.start(machine));
        world.until("all agree", 120_000, World::is_converged);
        failovers += world.ledger.failovers;
    }
    println!("{failovers} failovers");
}

#[test]
#[ignore = "slow"]
fn three_sentinels_converge_after_faults() {
    run_random_faults(3, 3, false, true, 100, &[16, 498, 5_106, 200_122]);
}

#[test]
#[ignore = "slow"]
fn five_sentinels_converge_after_faults() {
    run_random_faults(3, 5, false, true, 40, &[281]);
}

#[test]
#[ignore = "slow"]
fn leased_group_converges_after_faults_and_manual_failovers() {
    run_random_faults(4, 3, true, true, 60, &[596, 100_166, 100_586, 100_753, 100_776]);
}

#[test]
#[ignore = "slow"]
fn default_sentinels_converge_after_faults_and_manual_failovers() {
    run_random_faults(3, 3, true, false, 60, &[]);
}
