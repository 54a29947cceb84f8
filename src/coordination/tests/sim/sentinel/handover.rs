//! SENTINEL FAILOVER of a running master loses no write, whatever disturbs the handover.

use redstart_base::ids::RunId;

use super::administration::{LONG, failover, group, longest_outage};
use super::world::{NAME, World};
use super::{assert_no_lost_writes, recent_writes, seeds};

const SERVERS: usize = 3;

/// Disturbs a server or a connection for at most three seconds, which makes no sentinel flag a server as down.
fn disturb(world: &mut World) {
    let (server, other) = (world.rng.index(SERVERS), world.rng.index(SERVERS + 3));
    let ms = world.rng.below(3_000) as i64;
    match world.rng.below(6) {
        0 => world.pause(server, ms),
        1 => world.cuts.extend([(server, other), (other, server)]),
        2 => world.servers[server].is_lagging = true,
        3 => world.reset_connections(server),
        4 => world.delay = 1 + ms / 5,
        _ => {
            world.reset_connections(server);
            world.cuts.insert((other, server));
        }
    }
}

fn heal(world: &mut World) {
    world.cuts.clear();
    world.delay = 2;
    world.servers.iter_mut().for_each(|server| server.is_lagging = false);
}

#[test]
#[ignore = "slow"]
fn manual_failover_loses_no_write_beside_random_disturbances() {
    let mut moved = 0;
    for seed in seeds(300) {
        let mut world = group(seed, LONG);
        world.servers[0].supports_failover = seed % 3 != 0;
        let start = world.rng.index(4);
        for step in 0..4 {
            if step == start {
                // The sentinel refuses the command if no replica is eligible just then.
                _ = world.apply(0, |core, facts| core.failover(facts, NAME));
            }
            let limit = [20, 200, 1_500][world.rng.index(3)];
            let ms = world.rng.below(limit) as i64;
            world.run(ms);
            disturb(&mut world);
        }
        world.run(3_000);
        heal(&mut world);
        world.run(20_000);
        world.until("all agree", 60_000, World::is_converged);
        assert_no_lost_writes(&world, 0);
        assert!(recent_writes(&world) > 3);
        moved += u64::from(world.advertised_master(0) != Some(0));
    }
    assert!(2 * moved >= seeds(300).count() as u64, "only {moved} failovers have succeeded");
}

#[test]
pub(super) fn manual_failover_waits_for_a_busy_master() {
    for seed in seeds(2) {
        let mut world = group(seed, "5000");
        (1..SERVERS).for_each(|replica| world.servers[replica].is_lagging = true);
        world.run(100);
        failover(&mut world, 0);
        world.until("the request", 1_000, |world| world.sentinels[0].has_logged("wait-promotion"));
        world.pause(0, 2_000);
        world.run(2_000);
        heal(&mut world);
        world.until("a new master", 10_000, |world| world.advertised_master(0) != Some(0) && world.is_converged());
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn master_without_the_failover_command_resumes_if_the_replicas_lag() {
    let mut world = group(0, "5000");
    world.servers[0].supports_failover = false;
    (1..SERVERS).for_each(|replica| world.servers[replica].is_lagging = true);
    world.run(100);
    let since = world.now;
    failover(&mut world, 0);
    world.run(7_000);
    assert!(world.advertised_master(0) == Some(0) && world.sentinels[0].has_logged("is aborted"));
    assert!(longest_outage(&world, since) < 3_000);
    assert_no_lost_writes(&world, 0);
}

#[test]
fn master_resumes_if_the_target_fails_after_the_demotion() {
    for supports_failover in [false, true] {
        let mut world = World::formed(2, 3, 1);
        world.servers[0].supports_failover = supports_failover;
        let since = world.now;
        failover(&mut world, 0);
        while world.servers[0].master.is_none() {
            world.run(1);
        }
        world.kill(1);
        world.run(5_000);
        assert!(world.advertised_master(0) == Some(0) && longest_outage(&world, since) < 500);
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn other_sentinels_restore_a_master_whose_sentinel_stops_after_the_demotion() {
    let mut world = group(0, LONG);
    world.servers[0].supports_failover = false;
    let since = world.now;
    failover(&mut world, 2);
    while world.servers[0].master.is_none() {
        world.run(1);
    }
    world.kill(SERVERS + 2);
    world.run(15_000);
    assert!(world.is_converged() && longest_outage(&world, since) < 11_000);
    assert_no_lost_writes(&world, 0);
}

#[test]
fn master_that_starts_with_less_data_as_its_own_replica_waits_for_its_replica() {
    for remaining in [0, 10] {
        let mut world = World::formed(2, 3, 1);
        let kept = world.servers[1].writes.clone();
        (0..5).for_each(|machine| world.kill(machine));
        world.servers[0].writes.truncate(remaining);
        world.servers[0].disk = Some(0);
        [0, 2, 3, 4].into_iter().for_each(|machine| world.start(machine));
        world.run(15_000);
        world.start(1);
        world.until("a master", 30_000, World::is_converged);
        assert!(world.servers[1].master.is_none() && world.servers[1].writes.starts_with(&kept));
    }
}

#[test]
fn restart_without_data_excuses_no_loss_once_a_replica_has_synced() {
    let mut world = group(0, "5000");
    (world.servers[0].is_persistent, world.servers[0].supports_failover) = (false, false);
    world.kill(0);
    world.start(0);
    let since = world.now + 1;
    world.run(3_000);
    (1..SERVERS).for_each(|replica| world.servers[replica].is_lagging = true);
    world.run(100);
    failover(&mut world, 0);
    world.run(7_000);
    assert_eq!(world.advertised_master(0), Some(0));
    assert_no_lost_writes(&world, since);
}

#[test]
fn manual_failover_saves_the_data_of_a_master_that_has_restarted_twice_from_an_old_snapshot() {
    let mut world = group(0, LONG);
    world.run(10_000);
    let kept = world.servers[1].writes.clone();
    world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
    for _ in 0..2 {
        world.kill(0);
        world.servers[0].writes.truncate(kept.len() / 2);
        world.start(0);
        world.run(1_000);
    }
    failover(&mut world, 0);
    world.until("a new master", 1_000, |world| world.advertised_master(0) != Some(0));
    assert!(world.servers[world.advertised_master(0).unwrap()].writes.starts_with(&kept));
}

/// Restarts the master with half of its keys and a load of `load_ms`, while the replicas cannot reach it.
fn restart_with_half_of_the_keys(world: &mut World, load_ms: i64) {
    world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
    world.kill(0);
    let half = world.servers[0].writes.len() / 2;
    world.servers[0].writes.truncate(half);
    world.servers[0].loads_until = world.now + load_ms;
    world.start(0);
}

#[test]
fn manual_failover_saves_the_data_of_a_master_that_has_loaded_an_old_snapshot_slowly() {
    let mut world = group(0, LONG);
    world.run(60_000);
    let kept = world.servers[1].writes.clone();
    restart_with_half_of_the_keys(&mut world, 63_000);
    world.run(63_500);
    failover(&mut world, 0);
    world.until("a new master", 1_000, |world| world.advertised_master(0) != Some(0));
    assert!(world.servers[world.advertised_master(0).unwrap()].writes.starts_with(&kept));
}

#[test]
fn deletions_before_a_restart_excuse_no_loss() {
    let mut world = group(0, LONG);
    world.run(60_000);
    restart_with_half_of_the_keys(&mut world, 2_000);
    let (remaining, since) = (world.servers[0].writes.clone(), world.now + 1);
    // The other replica has missed the deletions. It has restarted, because the model derives offsets from keys.
    world.servers[1].writes = remaining;
    (world.servers[2].restores_offset, world.servers[2].priority) = (false, 1);
    world.kill(2);
    world.start(2);
    world.run(2_500);
    failover(&mut world, 0);
    world.run(11_000);
    assert_eq!(world.advertised_master(0), Some(0));
    assert_no_lost_writes(&world, since);
}

#[test]
fn demoted_master_is_restored_although_the_former_master_is_dead() {
    let mut world = World::formed(3, 3, 1);
    world.servers[1].priority = 1;
    world.kill(0);
    world.until("a new master", 10_000, World::is_converged);
    world.run(3_000);
    let (now, clock) = (world.now, world.clock(1));
    world.servers[1].follow(1, now, clock);
    world.until("the master role", 20_000, World::is_converged);
}

#[test]
fn successor_that_restarts_empty_and_follows_itself_does_not_erase_its_predecessor() {
    for (starts_as_master, restarts_sentinels) in [(false, false), (true, false), (true, true)] {
        let mut world = World::formed(2, 3, 1);
        world.kill(0);
        let kept = world.servers[0].writes.clone();
        world.until("a new master", 10_000, World::is_converged);
        world.run(3_000);
        world.kill(1);
        (world.servers[1].is_persistent, world.servers[1].disk) = (false, (!starts_as_master).then_some(1));
        for sentinel in (2..5).filter(|_| restarts_sentinels) {
            world.kill(sentinel);
            world.start(sentinel);
        }
        world.start(1);
        world.run(500);
        let (now, clock) = (world.now, world.clock(1));
        world.servers[1].follow(1, now, clock);
        world.run(15_000);
        world.start(0);
        world.until("a master", 30_000, World::is_converged);
        assert!(world.servers[1].writes.starts_with(&kept));
    }
}

#[test]
fn master_is_restored_after_a_reset_in_the_middle_of_its_demotion() {
    let mut world = group(0, LONG);
    world.servers[0].supports_failover = false;
    let since = world.now;
    failover(&mut world, 2);
    while world.servers[0].master.is_none() {
        world.run(1);
    }
    (0..3).for_each(|sentinel| _ = world.apply(sentinel, |core, facts| core.reset(facts, NAME.as_bytes())));
    world.run(15_000);
    assert!(world.is_converged() && longest_outage(&world, since) < 11_000);
    assert_no_lost_writes(&world, 0);
}

/// Redis changes its replication id when its first replica syncs.
#[test]
fn master_that_is_demoted_soon_after_its_restart_and_first_sync_is_restored() {
    let mut world = group(0, LONG);
    world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
    world.kill(0);
    world.start(0);
    world.run(500);
    world.servers[0].replid = RunId::random(&mut world.rng);
    heal(&mut world);
    world.run(2_500);
    let (now, clock) = (world.now, world.clock(0));
    world.servers[0].follow(0, now, clock);
    world.until("the master role", 20_000, |world| world.servers[0].master.is_none());
}

#[test]
fn repeated_reset_follows_a_switch_by_hand() {
    let reset = |world: &mut World| {
        (0..3).for_each(|sentinel| _ = world.apply(sentinel, |core, facts| core.reset(facts, NAME.as_bytes())));
        world.run(4_000);
    };
    for (is_early, resets) in [(false, 1), (false, 2), (true, 1)] {
        let mut world = group(0, "5000");
        world.ledger.shared.insert(0);
        let (now, clock) = (world.now, world.clock(1));
        world.servers[1].promote(clock, &mut world.rng);
        if is_early {
            reset(&mut world);
        }
        [0, 2].into_iter().for_each(|server| world.servers[server].follow(1, now, clock));
        (0..resets).for_each(|_| reset(&mut world));
        world.until("all agree", 10_000, World::is_converged);
        assert_eq!(world.advertised_master(0), Some(1));
    }
}
