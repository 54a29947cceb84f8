//! Fencing on default settings: the lease stops a master that is cut off, and delays nothing else.

use redstart_base::millis::Millis;

use super::administration::{LONG, longest_outage, set};
use super::world::{DOWN_AFTER, World};
use super::{FAILOVER, assert_no_lost_writes, recent_writes, seeds};

fn holds_lease(world: &World, server: usize) -> bool {
    world.servers[server].lease.is_held(Millis(world.clock(server)))
}

/// Returns three servers and their sentinels, with clients that keep writing to any server that accepts writes.
fn group(sentinels: usize, seed: u64) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(3, sentinels, seed);
    assert!(holds_lease(&world, 0));
    world.has_sticky_clients = true;
    world
}

fn set_on_all(world: &mut World, option: &str, value: &str) {
    (0..world.sentinels.len()).for_each(|sentinel| set(world, sentinel, option, value));
}

/// Writes to a master for `ms`. The simulated clients would first ask a sentinel for its address.
fn write_directly(world: &mut World, server: usize, ms: i64) {
    for _ in 0..ms / 50 {
        world.write_to(server);
        world.run(50);
    }
}

/// Shuts down the sentinel and the server with this number cleanly, as if they shared a machine.
fn stop_machine(world: &mut World, number: usize) {
    world.apply(number, |core, _| core.stop());
    world.run(10);
    world.kill(3 + number);
    world.kill(number);
}

/// Longer than the time after which a replica or sentinel that is down counts as retired.
const RETIREMENT: i64 = DOWN_AFTER * 14;

#[test]
fn default_lease_stops_a_partitioned_master() {
    for seed in seeds(5) {
        let mut world = group(3, seed);
        world.ledger.counts_all = true;
        world.split(&[0, 3]);
        let cut = world.now;
        world.run(8_000);
        world.cuts.clear();
        world.until("all agree", 20_000, World::is_converged);
        world.run(1_000);
        assert_no_lost_writes(&world, cut + DOWN_AFTER * 6 / 10);
        assert!(holds_lease(&world, world.advertised_master(0).unwrap()));
    }
}

#[test]
fn default_lease_stops_a_master_that_was_replaced_while_stalled_or_down() {
    for seed in seeds(10) {
        let mut world = group(3, seed);
        let since = world.now;
        if seed % 2 == 0 {
            world.pause(0, 5_000)
        } else {
            world.kill(0)
        }
        world.run(5_000 + seed as i64 * 100);
        world.start(0);
        world.run(10_000);
        assert!(world.is_converged());
        assert_no_lost_writes(&world, since);
    }
}

#[test]
fn default_lease_stops_a_master_only_without_most_sentinels_and_a_replica() {
    let mut world = group(3, 0);
    let since = world.now;
    for machines in [&[1, 2, 3][..], &[3, 4, 5]] {
        machines.iter().for_each(|machine| world.kill(*machine));
        write_directly(&mut world, 0, 5_000);
        machines.iter().for_each(|machine| world.start(*machine));
        world.run(3_000);
    }
    assert!(longest_outage(&world, since) < 300);
    [2, 4, 5].into_iter().for_each(|machine| world.kill(machine));
    world.run(3_000);
    assert_eq!(recent_writes(&world), 0);
}

/// The other sentinels have granted long leases, and only the leader sees the master as down.
#[test]
fn default_lease_does_not_delay_a_failover() {
    for seed in seeds(5) {
        let mut world = group(5, seed);
        set_on_all(&mut world, "down-after-milliseconds", LONG);
        set_on_all(&mut world, "quorum", "1");
        world.run(2_000);
        set(&mut world, 0, "down-after-milliseconds", "1000");
        world.kill(0);
        let since = world.now;
        world.run(10_000);
        // The leader's rank delays its election by up to a second.
        assert!(longest_outage(&world, since) < FAILOVER + 1_000);
    }
}

#[test]
fn default_lease_is_granted_at_once_after_a_power_cut_that_a_machine_does_not_survive() {
    for seed in seeds(5) {
        let mut world = group(3, seed);
        set_on_all(&mut world, "down-after-milliseconds", LONG);
        (0..6).for_each(|machine| world.kill(machine));
        world.run(3_000);
        [0, 1, 3, 4].into_iter().for_each(|machine| world.start(machine));
        world.until("a lease", 500, |w| holds_lease(w, 0));
    }
}

#[test]
fn default_lease_does_not_outlast_a_restart_without_sentinels() {
    let mut world = group(3, 0);
    (0..6).for_each(|machine| world.kill(machine));
    world.start(0);
    let since = world.now;
    write_directly(&mut world, 0, 5_000);
    assert!(longest_outage(&world, since) < 1_700 && !world.servers[0].lease.is_on());
}

#[test]
fn default_lease_resumes_at_once_after_an_election_without_an_eligible_replica() {
    for seed in seeds(5) {
        let mut world = group(3, seed);
        [1, 2].into_iter().for_each(|replica| world.kill(replica));
        world.run(3_000);
        world.kill(0);
        world.until("an aborted failover", 5_000, |w| {
            w.sentinels.iter().any(|it| it.has_logged("-failover-abort-no-good-slave"))
        });
        world.start(0);
        let since = world.now;
        world.run(10_000);
        assert!(longest_outage(&world, since) < 1_200);
    }
}

#[test]
fn default_sentinels_with_full_disks_fail_over_and_grant_the_lease() {
    for seed in seeds(3) {
        let mut world = group(3, seed);
        world.sentinels.iter_mut().for_each(|sentinel| sentinel.is_disk_full = true);
        world.kill(0);
        world.until("a new master with a lease", FAILOVER + 500, |w| holds_lease(w, 1) || holds_lease(w, 2));
    }
}

#[test]
fn default_lease_is_off_with_one_sentinel_or_a_short_timeout() {
    let mut short = group(3, 0);
    set_on_all(&mut short, "down-after-milliseconds", "500");
    for mut world in [short, World::formed(3, 1, 0)] {
        world.run(2_000);
        assert!(!world.servers[0].lease.is_on() && recent_writes(&world) > 3);
    }
}

#[test]
fn default_lease_survives_clean_stops_around_a_failover_or_a_restart() {
    for seed in seeds(6) {
        let mut world = group(3, seed);
        if seed % 2 == 0 {
            stop_machine(&mut world, 0);
        } else {
            stop_machine(&mut world, 2);
            world.kill(0);
            world.start(0);
        }
        world.run(10_000);
        let master = world.advertised_master(1).unwrap();
        assert!(holds_lease(&world, master));
        stop_machine(&mut world, if master == 1 { 2 } else { 1 });
        let since = world.now;
        write_directly(&mut world, master, 5_000);
        assert!(longest_outage(&world, since) < 300);
    }
}

#[test]
fn default_lease_does_not_outlast_a_restart_with_one_sentinel() {
    for seed in seeds(3) {
        let mut world = group(3, seed);
        (0..6).for_each(|machine| world.kill(machine));
        world.run(100);
        [0, 3].into_iter().for_each(|machine| world.start(machine));
        let since = world.now;
        write_directly(&mut world, 0, 5_000);
        assert!(longest_outage(&world, since) < 1_700);
    }
}

#[test]
fn default_lease_does_not_depend_on_a_retired_replica() {
    let mut world = group(3, 0);
    world.kill(2);
    world.run(RETIREMENT);
    (3..6).for_each(|sentinel| world.kill(sentinel));
    let since = world.now;
    write_directly(&mut world, 0, 5_000);
    assert!(longest_outage(&world, since) < 300 && world.servers[0].lease.is_on());
}

#[test]
fn default_lease_does_not_depend_on_retired_sentinels() {
    let mut world = group(5, 0);
    set_on_all(&mut world, "quorum", "2");
    [6, 7].into_iter().for_each(|sentinel| world.kill(sentinel));
    // The master adopts a smaller number of sentinels after ten seconds.
    world.run(RETIREMENT + 10_000);
    [2, 5].into_iter().for_each(|machine| world.kill(machine));
    world.run(5_000);
    assert!(holds_lease(&world, 0));
}

#[test]
fn default_lease_stops_a_partitioned_master_although_one_of_three_sentinels_was_long_down() {
    let mut world = group(3, 0);
    world.kill(5);
    world.run(RETIREMENT + 10_000);
    world.split(&[0, 3]);
    world.run(DOWN_AFTER * 2);
    assert!(world.servers[0].lease.is_on() && !holds_lease(&world, 0));
}

#[test]
fn minority_in_a_long_partition_retires_no_member() {
    for seed in seeds(3) {
        let mut world = group(5, seed);
        set_on_all(&mut world, "quorum", "2");
        world.split(&[0, 3, 4]);
        world.run(RETIREMENT + 15_000);
        let lease = &world.servers[0].lease;
        assert!(lease.is_on() && !holds_lease(&world, 0) && lease.candidates().unwrap().len() == 2);
    }
}
