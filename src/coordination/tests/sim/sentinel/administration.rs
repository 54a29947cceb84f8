//! Routine administration of a Sentinel group: no step may lose data or cause a longer outage than in Redis.

use redstart_base::millis::Millis;

use super::world::{DOWN_AFTER, NAME, World};
use super::{FAILOVER, assert_no_lost_writes, leased, lost_writes, recent_writes, seeds};

/// The default of `down-after-milliseconds`. With this value, any wait for a master's write lease to expire shows up as
/// a long outage.
pub(super) const LONG: &str = "30000";

pub(super) fn set(world: &mut World, sentinel: usize, option: &str, value: &str) {
    let args = [option, value].map(|arg| arg.as_bytes().to_vec());
    world.apply(sentinel, |core, facts| core.set(facts, NAME, &args)).unwrap();
}

pub(super) fn failover(world: &mut World, sentinel: usize) {
    world.apply(sentinel, |core, facts| core.failover(facts, NAME)).unwrap();
}

/// Returns a group of three servers and three sentinels. With odd seeds, the sentinels have `lease yes`.
pub(super) fn group(seed: u64, down_after: &str) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed_with(3, 3, seed, seed % 2 == 1);
    (0..3).for_each(|sentinel| set(&mut world, sentinel, "down-after-milliseconds", down_after));
    world.run(3_000);
    world
}

/// Returns the longest interval without an acknowledged write between `since` and now.
pub(super) fn longest_outage(world: &World, since: i64) -> i64 {
    let acknowledged = world.acknowledged.iter().map(|(_, at)| *at).filter(|at| *at > since);
    let times: Vec<i64> = [since].into_iter().chain(acknowledged).chain([world.now]).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
}

#[test]
fn master_with_lease_no_accepts_writes_without_sentinels_and_replicas() {
    let mut world = group(0, "1000");
    (0..3).for_each(|sentinel| set(&mut world, sentinel, "lease", "no"));
    world.run(2_000);
    let since = world.now;
    assert!(!world.servers[0].lease.is_on());
    [1, 2, 4, 5].into_iter().for_each(|machine| world.kill(machine));
    world.run(10_000);
    world.kill(0);
    world.start(0);
    world.run(10_000);
    assert!(longest_outage(&world, since) < 500);
}

#[test]
#[ignore = "slow"]
fn lease_ends_when_one_sentinel_disables_it() {
    for seed in seeds(10) {
        let mut world = leased(3, 3, seed);
        set(&mut world, 1, "lease", "no");
        world.run(1_200);
        for _ in 0..30 {
            assert!(!world.servers[0].lease.is_on(), "seed {seed}");
            world.run(1_000);
        }
    }
}

#[test]
fn lease_file_does_not_block_writes_under_a_sentinel_with_lease_no() {
    for seed in seeds(10) {
        let mut world = leased(3, 3, seed);
        (0..6).for_each(|machine| world.kill(machine));
        world.start(0);
        world.start_with_initial_config(0);
        set(&mut world, 0, "lease", "no");
        world.until("a write", 500, |world| !world.servers[0].lease.is_on());
    }
}

#[test]
#[ignore = "slow"]
pub(super) fn promoted_master_that_restarts_as_replica_keeps_role_only_with_newest_data() {
    for seed in seeds(30) {
        let mut world = group(seed, "1000");
        failover(&mut world, 0);
        world.until("a new master", 10_000, |world| world.advertised_master(0) != Some(0) && world.is_converged());
        world.run(3_000);
        let promoted = world.advertised_master(0).unwrap();
        world.kill(promoted);
        let server = &mut world.servers[promoted];
        // The server restarts with no data, with an old snapshot, or with all its data.
        server.writes.truncate([0, 10, usize::MAX][seed as usize % 3]);
        server.disk = Some(0);
        world.start(promoted);
        world.until("a master", 25_000, World::is_converged);
        assert_no_lost_writes(&world, 0);
        assert_eq!(world.advertised_master(0) == Some(promoted), seed % 3 == 2);
    }
}

#[test]
#[ignore = "slow"]
pub(super) fn replicas_that_restart_from_an_aof_replace_a_dead_master() {
    for seed in seeds(20) {
        let mut world = group(seed, "1000");
        world.servers.iter_mut().for_each(|server| server.restores_offset = false);
        // The replica with the better priority has lost its disk.
        (world.servers[1].is_persistent, world.servers[1].priority) = (false, 1);
        let sentinels = if seed % 4 < 2 { 3..6 } else { 0..0 };
        (0..3).chain(sentinels).for_each(|machine| world.kill(machine));
        (1..5).for_each(|machine| world.start(machine));
        world.until("a new master", FAILOVER + 1_500, |world| world.advertised_master(1) != Some(0));
        assert_eq!(world.advertised_master(1), Some(2), "the empty replica was promoted");
        assert_no_lost_writes(&world, 0);
    }
}

/// Stops replica 1 and later kills the master and replica 2, which does not know its offset after a restart.
fn crash_after_maintenance(seed: u64) -> World {
    let mut world = group(seed, "1000");
    world.kill(1);
    world.run(1_000);
    [0, 2].into_iter().for_each(|server| world.servers[server].restores_offset = false);
    [0, 2].into_iter().for_each(|server| world.kill(server));
    world
}

#[test]
fn replica_that_crashed_with_its_master_precedes_one_that_was_stopped_earlier() {
    for seed in [0, 2] {
        let mut world = crash_after_maintenance(seed);
        let sentinels = if seed == 0 { 3..6 } else { 0..0 };
        sentinels.for_each(|machine| world.kill(machine));
        (1..6).for_each(|machine| world.start(machine));
        world.until("a new master", FAILOVER + 1_500, |world| world.advertised_master(1) != Some(0));
        assert_eq!(world.advertised_master(1), Some(2));
    }
}

#[test]
fn replica_that_was_stopped_last_precedes_one_that_crashed_earlier() {
    let mut world = group(0, "1000");
    world.servers[1].restores_offset = false;
    world.kill(1);
    world.run(1_000);
    [0, 2].into_iter().for_each(|server| world.kill(server));
    (1..3).for_each(|server| world.start(server));
    world.until("a new master", FAILOVER + 1_500, |world| world.advertised_master(1) != Some(0));
    assert_eq!(world.advertised_master(1), Some(2));
}

#[test]
fn replica_that_the_master_listed_last_precedes_a_crashed_one_with_more_keys() {
    let mut world = group(0, "1000");
    world.servers[1].restores_offset = false;
    world.kill(1);
    world.run(11_000);
    [0, 2].into_iter().for_each(|server| world.kill(server));
    // The number of keys is that of the writes, so this stands for keys that the master has deleted since.
    world.servers[1].writes = world.servers[2].writes.repeat(2);
    (1..3).for_each(|server| world.start(server));
    world.until("a new master", FAILOVER + 1_500, |world| world.advertised_master(1) != Some(0));
    assert_eq!(world.advertised_master(1), Some(2));
}

#[test]
#[ignore = "slow"]
fn crashed_master_that_starts_as_a_replica_precedes_a_replica_that_was_stopped_earlier() {
    let mut world = crash_after_maintenance(0);
    let writes = world.servers[0].writes.clone();
    world.servers[0].disk = Some(1);
    (0..3).for_each(|server| world.start(server));
    world.until("one server is the master", 30_000, World::is_converged);
    assert_eq!(world.advertised_master(0), Some(0));
    assert!(world.servers[0].writes.starts_with(&writes));
}

#[test]
#[ignore = "slow"]
fn sentinels_with_new_files_vote_at_once() {
    for seed in seeds(10) {
        let mut world = group(seed, "1000");
        for sentinel in 0..3 {
            world.kill(3 + sentinel);
            world.start_with_initial_config(sentinel);
        }
        world.run(2_500);
        world.kill(0);
        let since = world.now;
        world.run(10_000);
        assert!(longest_outage(&world, since) <= FAILOVER + 500);
    }
}

#[test]
#[ignore = "slow"]
fn manual_failover_does_not_wait_for_a_master_that_stops() {
    for seed in seeds(60) {
        let mut world = group(seed, LONG);
        let since = world.now;
        // The master stops either before SENTINEL FAILOVER or at any point during the failover.
        if seed % 6 < 2 {
            world.kill(0);
        }
        failover(&mut world, 1);
        world.run(seed as i64 % 30 * 5);
        [0, 3].into_iter().for_each(|machine| world.kill(machine));
        world.run(40_000);
        assert!(longest_outage(&world, since) < 1_000 && world.is_converged());
        assert!(world.servers[world.advertised_master(1).unwrap()].lease.is_on());
    }
}

#[test]
#[ignore = "slow"]
fn manual_failover_works_without_a_majority() {
    for seed in seeds(10) {
        let mut world = group(seed, "1000");
        [0, 3, 4].into_iter().for_each(|machine| world.kill(machine));
        world.run(2 * DOWN_AFTER);
        let since = world.now;
        failover(&mut world, 2);
        world.run(20_000);
        assert!(longest_outage(&world, since) < 1_000);
        // Redis demotes the old master after 8 seconds, no matter how many sentinels are unreachable.
        world.start(0);
        world.until("the old master to be demoted", 10_000, World::is_converged);
    }
}

#[test]
#[ignore = "slow"]
fn aborted_manual_failover_does_not_pause_writes() {
    for seed in seeds(10) {
        let mut world = group(seed, LONG);
        world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
        let since = world.now;
        world.run(100);
        failover(&mut world, 0);
        world.run(40_000);
        assert!(longest_outage(&world, since) < 200 && world.advertised_master(0) == Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn sentinels_that_restart_in_turn_do_not_pause_writes() {
    for seed in seeds(20) {
        let mut world = group(seed, LONG);
        world.kill(2);
        let since = world.now;
        for sentinel in 0..3 {
            world.apply(sentinel, |core, _| core.stop());
            world.run(10);
            world.kill(3 + sentinel);
            if seed % 4 < 2 {
                world.start(3 + sentinel)
            } else {
                world.start_with_initial_config(sentinel)
            }
            world.run(1_000);
        }
        world.run(40_000);
        assert!(longest_outage(&world, since) < 200);
        assert!(world.servers[0].lease.is_held(Millis(world.clock(0))));
    }
}

#[test]
fn different_timeouts_do_not_pause_writes() {
    let mut world = group(1, "5000");
    set(&mut world, 2, "down-after-milliseconds", LONG);
    world.kill(2);
    let since = world.now;
    world.run(40_000);
    assert!(longest_outage(&world, since) < 200 && recent_writes(&world) > 3);
}

#[test]
#[ignore = "slow"]
fn manual_failover_keeps_data_if_master_restarted_with_less_or_is_loading() {
    for seed in seeds(12) {
        let mut world = group(seed, LONG);
        let kept = world.servers[1].writes.clone();
        world.kill(0);
        world.servers[0].writes.truncate([0, 10, usize::MAX][seed as usize % 3]);
        world.servers[0].loads_until = if seed % 3 == 2 { world.now + 60_000 } else { 0 };
        // Cut the restarted master off from its replicas, so that they do not begin a full sync before the failover.
        world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
        world.start(0);
        world.run(1_500);
        failover(&mut world, 0);
        world.until("a new master", 1_000, |world| world.advertised_master(0) != Some(0));
        assert!(world.servers[world.advertised_master(0).unwrap()].writes.starts_with(&kept));
    }
}

/// The replica's files have more keys than the master, as after deletions.
#[test]
fn manual_failover_does_not_promote_a_restarted_replica_with_more_keys() {
    for restores_offset in [false, true] {
        let mut world = World::formed(2, 3, 1);
        world.kill(1);
        world.servers[1].restores_offset = restores_offset;
        world.servers[1].writes.extend(1_000_000..1_010_000);
        // The cut stands for a long full sync.
        world.cuts.extend([(0, 1), (1, 0)]);
        world.start(1);
        world.run(1_500);
        failover(&mut world, 0);
        world.run(15_000);
        assert_eq!((world.advertised_master(0), lost_writes(&world, 0)), (Some(0), 0));
        assert!(world.sentinels[0].has_logged("is aborted: the master is healthy"));
    }
}

/// Starts the master empty and its replica `ms` later, and runs SENTINEL FAILOVER before that replica has synced.
fn fail_over_after_empty_start(world: &mut World, ms: i64) {
    world.servers[0].is_persistent = false;
    world.servers[1].writes.extend(1_000_000..1_010_000);
    [0, 1].into_iter().for_each(|server| world.kill(server));
    world.cuts.extend([(0, 1), (1, 0)]);
    world.start(0);
    world.run(ms);
    world.start(1);
    world.run(1_500);
    failover(world, 0);
}

#[test]
fn manual_failover_promotes_a_replica_that_returns_long_after_its_empty_master() {
    let mut world = World::formed(2, 3, 1);
    let kept = world.servers[1].writes.clone();
    fail_over_after_empty_start(&mut world, 20 * DOWN_AFTER);
    world.until("a new master", 1_000, |world| world.advertised_master(0) == Some(1));
    assert!(world.servers[1].writes.starts_with(&kept));
}

#[test]
fn manual_failover_keeps_the_writes_of_a_master_that_started_empty_over_a_minute_ago() {
    let mut world = World::formed(2, 3, 1);
    let since = world.now + 1;
    fail_over_after_empty_start(&mut world, 61_000);
    world.run(11_000);
    assert_eq!((world.advertised_master(0), lost_writes(&world, since)), (Some(0), 0));
}

#[test]
#[ignore = "slow"]
fn handover_is_completed_when_its_sentinel_stops_or_is_reset() {
    for seed in seeds(20) {
        let mut world = group(seed, LONG);
        let since = world.now;
        failover(&mut world, 2);
        world.until("the handover", 1_000, |world| world.servers[0].master.is_some());
        let successor = world.servers[0].master;
        match seed % 4 < 2 {
            true => world.kill(5),
            false => _ = world.apply(2, |core, facts| core.reset(facts, b"*")),
        }
        world.run(10_000);
        assert!(longest_outage(&world, since) < 4_000, "{}", longest_outage(&world, since));
        assert_eq!((world.advertised_master(0), lost_writes(&world, 0)), (successor, 0));
    }
}

#[test]
fn reset_during_a_failover_keeps_the_promoted_replica() {
    let mut world = group(0, "1000");
    world.kill(0);
    failover(&mut world, 0);
    world.until("the promotion", 2_000, |world| world.advertised_master(0) != Some(0));
    let promoted = world.advertised_master(0);
    assert!(world.sentinels[0].core.master(NAME).unwrap().failover().is_some());
    world.apply(0, |core, facts| core.reset(facts, b"*"));
    assert_eq!(world.advertised_master(0), promoted);
    world.until("all agree", 30_000, World::is_converged);
    assert_eq!(world.advertised_master(0), promoted);
}

/// Server 1 copies the data of server 0, which belongs to another group, and is then promoted.
#[test]
fn reset_does_not_adopt_the_unknown_source_of_a_monitored_replica() {
    let mut world = World::new(3, 3, 0, false);
    world.ledger.shared.insert(0);
    world.servers[2].master = Some(1);
    (0..3).for_each(|sentinel| world.sentinels[sentinel].core = world.new_sentinel(3 + sentinel, 1));
    world.run(3_000);
    let report = world.apply(0, |core, facts| core.doctor_report(facts, NAME)).unwrap();
    assert!(report.contains("is itself a replica") && !report.contains("monitor that server"), "{report}");
    (0..3).for_each(|sentinel| _ = world.apply(sentinel, |core, facts| core.reset(facts, b"*")));
    let clock = world.clock(1);
    world.servers[1].promote(clock, &mut world.rng);
    world.run(15_000);
    assert!((0..3).all(|sentinel| world.advertised_master(sentinel) == Some(1)));
    assert_eq!(world.servers[1].master, None);
}

#[test]
fn manual_failover_is_aborted_while_the_replicas_lag() {
    for seed in seeds(2) {
        let mut world = group(seed, "5000");
        (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
        world.run(1_000);
        failover(&mut world, 0);
        world.run(7_000);
        assert!(world.advertised_master(0) == Some(0) && world.sentinels[0].has_logged("is aborted"));
        assert!(recent_writes(&world) > 3);
        (1..3).for_each(|replica| world.servers[replica].is_lagging = false);
        failover(&mut world, 0);
        world.until("a new master", 10_000, |world| world.advertised_master(0) != Some(0) && world.is_converged());
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn manual_failover_does_not_promote_the_replica_of_a_lagging_replica() {
    let mut world = group(0, LONG);
    world.servers[1].is_lagging = true;
    (world.servers[2].master, world.servers[2].priority) = (Some(1), 1);
    world.run(1_000);
    failover(&mut world, 0);
    world.run(7_000);
    assert!(world.advertised_master(0) == Some(0) && world.sentinels[0].has_logged("is aborted"));
}

/// Without the hellos of other sentinels, the Pub/Sub connection to the master is idle during the handover.
#[test]
fn manual_failover_of_an_only_sentinel_is_aborted_while_the_replicas_lag() {
    for seed in seeds(4) {
        let mut world = group(seed, "30000");
        (4..6).for_each(|sentinel| world.kill(sentinel));
        world.run(16_000 + 500 * (seed as i64 % 4));
        (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
        world.run(1_000);
        failover(&mut world, 0);
        // A script repeats the command as soon as the sentinel accepts it.
        for _ in 0..1_500 {
            world.run(10);
            world.apply(0, |core, facts| _ = core.failover(facts, NAME));
        }
        assert!(world.advertised_master(0) == Some(0) && world.sentinels[0].has_logged("is aborted"));
    }
}

#[test]
fn manual_failover_is_aborted_while_the_master_waits_for_another_one() {
    let mut world = group(0, "5000");
    (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
    world.run(1_000);
    failover(&mut world, 0);
    world.until("the handover", 1_000, |world| world.servers[0].failover.is_some());
    failover(&mut world, 1);
    world.run(7_000);
    assert!(world.advertised_master(1) == Some(0) && world.sentinels[1].has_logged("is aborted"));
}

#[test]
fn manual_failover_is_aborted_although_the_connection_to_the_waiting_master_was_reset() {
    let mut world = group(0, "5000");
    (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
    world.run(1_000);
    failover(&mut world, 0);
    world.until("the handover", 1_000, |world| world.sentinels[0].has_logged("wait-promotion"));
    world.reset_connections(0);
    world.run(7_000);
    assert!(world.advertised_master(0) == Some(0) && world.sentinels[0].has_logged("is aborted"));
}

#[test]
fn manual_failover_continues_with_a_master_that_restarts_at_once() {
    let mut world = group(0, LONG);
    (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
    world.run(1_000);
    failover(&mut world, 0);
    world.until("the handover", 1_000, |world| world.sentinels[0].has_logged("wait-promotion"));
    world.kill(0);
    world.start(0);
    world.run(500);
    (1..3).for_each(|replica| world.servers[replica].is_lagging = false);
    world.until("a new master", 1_000, |world| world.advertised_master(0) != Some(0));
    assert_no_lost_writes(&world, 0);
}

#[test]
fn aborted_manual_failovers_do_not_delay_an_automatic_one() {
    let mut world = group(0, "1000");
    (1..3).for_each(|replica| world.servers[replica].is_lagging = true);
    for sentinel in (0..3).cycle().take(21) {
        world.run(2_500);
        failover(&mut world, sentinel);
    }
    world.run(2_500);
    assert_eq!(world.advertised_master(0), Some(0));
    (1..3).for_each(|replica| world.servers[replica].is_lagging = false);
    world.run(200);
    world.kill(0);
    world.until("a new master", FAILOVER, |world| world.advertised_master(0) != Some(0));
}

#[test]
fn manual_failover_skips_a_frozen_replica() {
    let mut world = group(0, LONG);
    world.servers[1].priority = 1;
    world.run(11_000);
    world.pause(1, 20_000);
    let since = world.now;
    failover(&mut world, 0);
    world.run(5_000);
    assert!(world.advertised_master(0) == Some(2) && longest_outage(&world, since) < 500);
}

#[test]
fn replica_that_replicated_a_flush_precedes_a_stale_one() {
    let mut world = group(0, "1000");
    world.servers[1].restores_offset = false;
    world.kill(1);
    world.kill(0);
    world.servers[2].delete_keys();
    world.start(1);
    world.until("a new master", FAILOVER, |world| world.advertised_master(0) == Some(2));
}
