//! A replica whose data is known to be incomplete is not promoted automatically, and a complete one still is.

use redstart_base::ids::RunId;
use redstart_coordination::sentinel::FinalOffset;

use super::administration::{failover, set};
use super::world::{NAME, World};
use super::{FAILOVER, assert_no_lost_writes, seeds};

/// Interrupts the replication between the first master and a replica. The sentinels still reach both.
fn disconnect(world: &mut World, replica: usize) {
    world.cuts.extend([(0, replica), (replica, 0)]);
}

fn restart(world: &mut World, machine: usize) {
    world.kill(machine);
    world.start(machine);
}

/// Restarts a replica with the data of another group, whose offset is higher.
fn restart_with_foreign_data(world: &mut World, replica: usize) {
    disconnect(world, replica);
    world.servers[replica].writes = (0..50_000).map(|write| u64::MAX - write).collect();
    world.servers[replica].replid = RunId::random(&mut world.rng);
    restart(world, replica);
}

/// Each start gives a Redis master a new replication id, and it forgets the one that its replicas have.
#[test]
fn master_that_crashes_twice_before_a_sync_is_not_replaced_by_foreign_data() {
    for seed in seeds(3) {
        let mut world = World::formed(3, 3, seed);
        (0..3).for_each(|sentinel| set(&mut world, sentinel, "down-after-milliseconds", "3000"));
        disconnect(&mut world, 1);
        restart(&mut world, 1);
        restart_with_foreign_data(&mut world, 2);
        world.servers[0].restores_offset = false;
        for _ in 0..2 {
            restart(&mut world, 0);
            world.run(2_000);
        }
        world.kill(0);
        world.until("a new master", 10_000, |world| world.advertised_master(0) != Some(0));
        assert_eq!(world.advertised_master(0), Some(1), "seed {seed}");
    }
}

/// Lets the first master announce its final offset, and blocks it as the final save does.
fn begin_shutdown(world: &mut World) -> FinalOffset {
    let announced = world.servers[0].final_offset(world.now);
    world.publish(0, |message| message.status(&announced.to_string()));
    world.pause(0, 100);
    world.run(50);
    announced
}

fn stop_cleanly(world: &mut World) {
    begin_shutdown(world);
    world.kill(0);
}

/// Repeats an announcement as a sentinel does that has only just read it.
fn relay_to_all(world: &mut World, announced: FinalOffset) {
    let hello = format!("{announced} 0 {NAME}");
    (0..3).for_each(|sentinel| world.apply(sentinel, |core, facts| core.on_hello(facts, hello.as_bytes())));
}

/// Returns a group whose first replica has missed the writes of the last second.
fn with_lagging_replica(servers: usize, seed: u64) -> World {
    println!("REDSTART_SEED={seed}");
    let mut world = World::formed(servers, 3, seed);
    disconnect(&mut world, 1);
    world.run(1_000);
    world
}

/// Returns a group whose only replica has restarted with a new disk.
fn with_empty_replica(seed: u64) -> World {
    let mut world = with_lagging_replica(2, seed);
    world.servers[1].is_persistent = false;
    restart(&mut world, 1);
    world
}

/// Returns a group in which the sentinels have never seen a key.
fn without_keys(seed: u64) -> World {
    let mut world = World::formed(2, 3, seed);
    world.servers.iter_mut().for_each(|server| server.delete_keys());
    (2..5).for_each(|sentinel| restart(&mut world, sentinel));
    world.run(5_000);
    world
}

#[track_caller]
fn assert_no_failover(world: &mut World, reason: &str) {
    world.run(8_000);
    assert_eq!(world.ledger.failovers, 0, "an incomplete replica was promoted");
    for sentinel in 0..3 {
        let report = world.apply(sentinel, |core, facts| core.doctor_report(facts, NAME)).unwrap();
        assert!(report.contains(reason) && report.contains("'SENTINEL FAILOVER m' promotes 10.0.0.2:6379"), "{report}");
        assert!(world.sentinels[sentinel].has_logged(reason));
    }
}

#[track_caller]
fn assert_promoted(world: &mut World, replica: usize) {
    world.until("a new master", FAILOVER + 1_500, |world| world.advertised_master(0) != Some(0));
    assert_eq!(world.advertised_master(0), Some(replica));
}

fn start_master_and_converge(world: &mut World) {
    world.start(0);
    world.run(3_000);
    world.cuts.clear();
    world.until("all agree", 10_000, World::is_converged);
    assert_eq!(world.ledger.failovers, 0);
}

#[test]
fn empty_replica_waits_for_its_master() {
    for seed in seeds(4) {
        let mut world = with_empty_replica(seed);
        world.kill(0);
        if seed % 2 == 1 {
            (2..5).for_each(|sentinel| restart(&mut world, sentinel));
        }
        assert_no_failover(&mut world, "is empty");
        start_master_and_converge(&mut world);
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn empty_replica_replaces_a_dead_master_on_command() {
    let mut world = with_empty_replica(0);
    world.kill(0);
    assert_no_failover(&mut world, "is empty");
    failover(&mut world, 0);
    assert_promoted(&mut world, 1);
}

#[test]
fn empty_replica_replaces_a_master_that_has_deleted_its_keys() {
    let mut world = World::formed(2, 3, 0);
    world.kill(0);
    world.servers[1].delete_keys();
    assert_promoted(&mut world, 1);
}

/// The sentinels have never seen the replica with keys, and count the loading master as down.
#[test]
fn empty_replica_that_has_followed_the_master_replaces_it_during_a_load() {
    let mut world = World::formed(2, 3, 0);
    world.servers[1].delete_keys();
    for sentinel in 0..3 {
        restart(&mut world, 2 + sentinel);
        set(&mut world, sentinel, "master-reboot-down-after-period", "500");
    }
    world.run(5_000);
    world.servers[0].loads_until = world.now + 60_000;
    restart(&mut world, 0);
    assert_promoted(&mut world, 1);
}

#[test]
fn empty_replica_that_has_missed_the_first_keys_waits_for_a_loading_master() {
    for crashes_again in [false, true] {
        let mut world = without_keys(0);
        for sentinel in 0..3 {
            set(&mut world, sentinel, "down-after-milliseconds", "5000");
            set(&mut world, sentinel, "master-reboot-down-after-period", "500");
        }
        disconnect(&mut world, 1);
        world.servers[0].reports_keys = true;
        world.run(11_000);
        world.servers[0].loads_until = world.now + 60_000;
        restart(&mut world, 0);
        world.run(3_000);
        if crashes_again {
            world.kill(0);
        }
        assert_no_failover(&mut world, "is empty");
    }
}

#[test]
fn lagging_replica_waits_for_a_stopped_master_whose_last_info_had_no_keys() {
    for seed in seeds(4) {
        let mut world = without_keys(seed);
        world.servers.iter_mut().for_each(|server| server.reports_keys = true);
        world.run(300);
        disconnect(&mut world, 1);
        world.run(300);
        stop_cleanly(&mut world);
        assert_no_failover(&mut world, "lacks writes that the master has saved");
    }
}

#[test]
fn lagging_replica_waits_for_a_master_that_has_restarted_twice_before_its_stop() {
    let mut world = with_lagging_replica(2, 0);
    (0..3).for_each(|sentinel| set(&mut world, sentinel, "down-after-milliseconds", "3000"));
    for _ in 0..2 {
        stop_cleanly(&mut world);
        world.start(0);
        world.run(2_000);
    }
    stop_cleanly(&mut world);
    world.run(5_000);
    assert_no_failover(&mut world, "has not synced");
}

#[test]
fn lagging_replica_that_crashes_still_waits_for_a_stopped_master() {
    let mut world = with_lagging_replica(2, 0);
    stop_cleanly(&mut world);
    world.run(3_000);
    world.servers[1].restores_offset = false;
    restart(&mut world, 1);
    assert_no_failover(&mut world, "lacks writes that the master has saved");
}

/// The last INFO of the replica is older than the master's last write, which it has received nevertheless.
#[test]
fn connected_replica_that_crashes_replaces_a_stopped_master() {
    let mut world = World::formed(2, 3, 0);
    stop_cleanly(&mut world);
    world.servers[1].restores_offset = false;
    restart(&mut world, 1);
    assert_promoted(&mut world, 1);
}

#[test]
fn replica_that_skipped_a_command_and_restarts_is_eligible_only_after_a_sync() {
    let mut world = World::formed(2, 3, 0);
    world.servers[1].has_skipped = true;
    world.kill(0);
    world.run(3_000);
    world.servers[1].has_skipped = false;
    disconnect(&mut world, 1);
    restart(&mut world, 1);
    assert_no_failover(&mut world, "has skipped a command");
    start_master_and_converge(&mut world);
    world.kill(0);
    world.until("a new master", 30_000, |world| world.advertised_master(0) == Some(1));
}

#[test]
fn replica_that_skipped_a_command_is_promoted_only_on_command() {
    let mut world = World::formed(3, 3, 0);
    world.servers[1].has_skipped = true;
    restart_with_foreign_data(&mut world, 2);
    world.kill(0);
    assert_no_failover(&mut world, "has skipped a command");
    failover(&mut world, 0);
    assert_promoted(&mut world, 1);
}

#[test]
fn replica_that_skipped_a_command_replaces_a_master_that_returns_empty() {
    let mut world = World::formed(2, 3, 0);
    world.servers[1].has_skipped = true;
    (world.servers[0].is_persistent, world.servers[0].disk) = (false, Some(1));
    disconnect(&mut world, 1);
    restart(&mut world, 0);
    world.until("a new master", 15_000, |world| world.advertised_master(0) == Some(1));
}

#[test]
pub(super) fn lagging_replica_waits_for_a_stopped_master() {
    for seed in seeds(20) {
        let mut world = with_lagging_replica(2, seed);
        stop_cleanly(&mut world);
        assert_no_failover(&mut world, "lacks writes that the master has saved");
        // The master returns at different points between two ticks of the sentinels.
        world.run(seed as i64 * 53);
        start_master_and_converge(&mut world);
        assert_no_lost_writes(&world, 0);
    }
}

#[test]
fn restarted_sentinel_learns_the_final_offset_from_the_others() {
    let mut world = with_lagging_replica(2, 0);
    stop_cleanly(&mut world);
    for sentinel in 2..5 {
        restart(&mut world, sentinel);
        world.run(3_000);
    }
    assert_no_failover(&mut world, "lacks writes that the master has saved");
}

#[test]
fn final_offset_of_an_earlier_run_does_not_exclude_a_complete_replica() {
    let mut world = World::formed(2, 3, 0);
    stop_cleanly(&mut world);
    // This sentinel misses the later runs of the master, and keeps repeating the announcement.
    world.cuts.extend([(0, 4), (4, 0)]);
    world.start(0);
    world.run(3_000);
    restart(&mut world, 0);
    world.run(12_000);
    world.kill(0);
    assert_promoted(&mut world, 1);
}

/// Each sentinel is the one that is cut off in turn, so that it also leads the failover.
#[test]
fn sentinel_that_has_missed_the_return_of_the_master_does_not_delay_a_later_failover() {
    for (seed, machine) in seeds(4).flat_map(|seed| (2..5).map(move |machine| (seed, machine))) {
        println!("REDSTART_SEED={seed}, machine {machine}");
        let mut world = World::formed(2, 3, seed);
        (0..3).for_each(|sentinel| set(&mut world, sentinel, "down-after-milliseconds", "5000"));
        stop_cleanly(&mut world);
        world.cuts.extend([(0, machine), (machine, 0), (1, machine), (machine, 1)]);
        world.start(0);
        world.run(3_000);
        restart(&mut world, 0);
        world.run(12_000);
        world.kill(0);
        world.cuts.clear();
        world.until("a new master", 6_500, |world| (0..3).any(|it| world.advertised_master(it) == Some(1)));
    }
}

#[test]
fn sentinel_that_has_missed_two_restarts_learns_the_final_offset_from_the_others() {
    let mut world = World::formed(2, 3, 0);
    world.cuts.extend([(0, 4), (4, 0)]);
    for _ in 0..2 {
        restart(&mut world, 0);
        world.run(5_000);
    }
    disconnect(&mut world, 1);
    world.run(1_000);
    stop_cleanly(&mut world);
    world.run(8_000);
    let report = world.apply(2, |core, facts| core.doctor_report(facts, NAME)).unwrap();
    assert!(report.contains("lacks writes that the master has saved"), "{report}");
}

#[test]
fn later_final_offset_replaces_the_one_that_a_cut_off_sentinel_has_heard() {
    let mut world = World::formed(2, 3, 0);
    stop_cleanly(&mut world);
    world.cuts.extend([(0, 4), (4, 0)]);
    disconnect(&mut world, 1);
    world.start(0);
    world.run(3_000);
    stop_cleanly(&mut world);
    world.run(8_000);
    let report = world.apply(2, |core, facts| core.doctor_report(facts, NAME)).unwrap();
    assert!(report.contains("lacks writes that the master has saved"), "{report}");
}

#[test]
fn late_copy_of_an_earlier_final_offset_does_not_replace_the_last_one() {
    let mut world = World::formed(2, 3, 0);
    let earlier = world.servers[0].final_offset(world.now);
    restart(&mut world, 0);
    world.run(3_000);
    disconnect(&mut world, 1);
    world.run(1_000);
    begin_shutdown(&mut world);
    world.publish(0, |message| message.status(&earlier.to_string()));
    world.run(20);
    world.kill(0);
    relay_to_all(&mut world, earlier);
    assert_no_failover(&mut world, "lacks writes that the master has saved");
}

#[test]
fn late_copy_of_an_earlier_final_offset_does_not_prevent_the_failover_after_a_crash() {
    let mut world = World::formed(2, 3, 0);
    let earlier = world.servers[0].final_offset(world.now);
    for _ in 0..2 {
        restart(&mut world, 0);
        world.run(3_000);
    }
    world.kill(0);
    world.run(20);
    relay_to_all(&mut world, earlier);
    assert_promoted(&mut world, 1);
}

#[test]
fn master_without_a_write_since_its_start_excludes_a_replica_that_has_not_synced() {
    let mut world = with_lagging_replica(2, 0);
    world.servers[0].restores_offset = false;
    restart(&mut world, 0);
    world.run(3_000);
    let announced = FinalOffset { offset: Some(0), ..world.servers[0].final_offset(world.now) };
    world.publish(0, |message| message.status(&announced.to_string()));
    world.run(50);
    world.kill(0);
    assert_no_failover(&mut world, "has not synced");
}

#[test]
fn complete_replica_replaces_a_stopped_master_despite_its_priority() {
    let mut world = with_lagging_replica(3, 0);
    world.servers[1].priority = 1;
    stop_cleanly(&mut world);
    assert_promoted(&mut world, 2);
    assert_no_lost_writes(&world, 0);
}

#[test]
fn lagging_replica_replaces_a_master_that_has_withdrawn_its_final_offset() {
    let mut world = with_lagging_replica(2, 0);
    let withdrawal = FinalOffset { offset: None, ..begin_shutdown(&mut world) };
    world.publish(0, |message| message.status(&withdrawal.to_string()));
    world.run(50);
    world.kill(0);
    assert_promoted(&mut world, 1);
}

#[test]
fn final_offset_that_a_client_publishes_is_ignored() {
    let mut world = with_lagging_replica(2, 0);
    let forged = world.servers[0].final_offset(world.now);
    for text in [forged.to_string(), format!("{forged} {NAME}")] {
        world.publish(0, |message| message.bulk(text.as_bytes()));
    }
    world.run(50);
    world.kill(0);
    assert_promoted(&mut world, 1);
}
