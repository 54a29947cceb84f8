//! Scripted faults in a group with two replicas and K = 1. Server 2 has the better priority.

use redstart_base::millis::Millis;
use redstart_coordination::repl::group::Files;
use redstart_coordination::sentinel::Address;

use super::super::seeds;
use super::super::server::PORT;
use super::super::world::{DOWN_AFTER, NAME, World, ip};
use super::SENTINELS;
use super::node::{Handover, Restart};
use super::nodes::MAX_LAG_MS;

/// The longest interruption of writes after a single fault.
pub const OUTAGE_MS: i64 = DOWN_AFTER + 3_000;

pub fn groups(count: u64) -> impl Iterator<Item = World> {
    seeds(count).map(|seed| World::with_ack_group(&[100, 10], 1, seed))
}

pub fn isolate_master(world: &mut World) {
    world.split(&[0]);
}

/// Lets server 2 miss the writes of half a second.
fn delay_preferred_replica(world: &mut World) {
    world.cuts.insert((0, 2));
    world.run(500);
}

pub fn isolate_master_while_preferred_replica_lags(world: &mut World) {
    delay_preferred_replica(world);
    world.split(&[0]);
}

pub fn isolate_master_with_replica(world: &mut World) {
    world.split(&[0, 1]);
}

pub fn separate_master_from_sentinels(world: &mut World) {
    for number in 0..SENTINELS {
        let sentinel = world.sentinel_machine(number);
        world.cuts.extend([(0, sentinel), (sentinel, 0)]);
    }
}

pub fn restart_master_empty(world: &mut World) {
    world.restart_server(0, Restart::Empty);
}

/// Leaves only server 2 with a known offset. The latest acknowledged writes are in the stopped master's AOF alone.
pub fn lose_master_and_newest_replica(world: &mut World) {
    delay_preferred_replica(world);
    world.stop_server(0, Restart::Aof);
    world.restart_server(1, Restart::Empty);
}

pub fn restart_sentinels(world: &mut World) {
    for number in 0..SENTINELS {
        world.kill(world.sentinel_machine(number));
        world.start(world.sentinel_machine(number));
    }
}

/// Ends the partitions, starts the original servers and checks the recovery.
#[track_caller]
pub fn repair(world: &mut World) {
    world.cuts.clear();
    (0..3).for_each(|number| world.start_server(number));
    world.check_recovery(40_000);
}

#[test]
fn isolated_master_is_replaced_without_loss() {
    for mut world in groups(5) {
        isolate_master(&mut world);
        world.until_writes_resume(OUTAGE_MS);
        assert_ne!(world.nodes().leader(), Some(0));
        repair(&mut world);
    }
}

#[test]
fn election_ends_although_each_promise_takes_seconds_to_store() {
    for delay_ms in [6_000, 14_000] {
        for mut world in groups(2) {
            world.nodes_mut().all.iter_mut().for_each(|node| node.file.delay_ms = delay_ms);
            isolate_master(&mut world);
            world.until_writes_resume(OUTAGE_MS + 8 * delay_ms);
        }
    }
}

#[test]
fn manual_failover_keeps_the_guarantee_if_an_automatic_one_replaces_it() {
    for mut world in groups(3) {
        world.nodes_mut().all[1].file.delay_ms = 6_000;
        world.stop_server(0, Restart::Aof);
        world.run(300);
        world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until_writes_resume(OUTAGE_MS + 30_000);
        assert_eq!(world.nodes().ledger.forced_promotions, 0);
    }
}

#[test]
fn newest_replica_wins_over_lagging_replica_with_better_priority() {
    for mut world in groups(5) {
        isolate_master_while_preferred_replica_lags(&mut world);
        world.until_writes_resume(OUTAGE_MS);
        assert_eq!(world.nodes().leader(), Some(1));
        repair(&mut world);
    }
}

#[test]
fn priority_decides_between_equally_new_replicas() {
    for mut world in groups(5) {
        world.nodes_mut().has_clients = false;
        world.until("the streams are idle", 2_000, |w| w.now % 1_000 / 100 == 5 && w.nodes().have_same_data());
        world.stop_server(0, Restart::Aof);
        world.nodes_mut().has_clients = true;
        world.until_writes_resume(OUTAGE_MS);
        assert_eq!(world.nodes().leader(), Some(2));
    }
}

#[test]
fn master_that_is_isolated_with_a_replica_is_not_replaced() {
    for mut world in groups(5) {
        isolate_master_with_replica(&mut world);
        world.run(8_000);
        world.until_writes_resume(200);
        assert_eq!((world.nodes().leader(), world.nodes().ledger.terms), (Some(0), 1));
        assert!(world.sentinels.iter().any(|it| it.has_logged("2 of the group's 3 members must take part")));
        repair(&mut world);
    }
}

#[test]
fn master_that_restarts_empty_is_replaced_without_loss() {
    for restart in [Restart::Empty, Restart::NoFiles, Restart::OldSnapshot] {
        for mut world in groups(3) {
            world.restart_server(0, restart);
            world.until_writes_resume(OUTAGE_MS);
            assert_ne!(world.nodes().leader(), Some(0));
            repair(&mut world);
        }
    }
}

#[test]
fn failover_waits_for_the_only_copy_of_a_write() {
    for mut world in groups(3) {
        lose_master_and_newest_replica(&mut world);
        world.run(8_000);
        assert_eq!(world.nodes().leader(), None);
        repair(&mut world);
    }
}

/// The restarted sentinels reach no member, so no report shows them that the group has formed.
#[test]
fn replica_without_record_is_not_promoted_while_members_are_unreachable() {
    for mut world in groups(3) {
        isolate_master_with_replica(&mut world);
        world.restart_server(2, Restart::NoFiles);
        restart_sentinels(&mut world);
        world.run(8_000);
        assert_eq!(world.nodes().all[2].master, Some(0));
        repair(&mut world);
    }
}

#[test]
fn last_master_leads_after_all_machines_restart() {
    for restart in [Restart::Aof, Restart::FinalSnapshot] {
        for mut world in groups(3) {
            (0..3).for_each(|number| world.restart_server(number, restart));
            restart_sentinels(&mut world);
            world.until_writes_resume(OUTAGE_MS);
            assert_eq!(world.nodes().leader(), Some(0));
            repair(&mut world);
        }
    }
}

#[test]
fn last_master_leads_after_all_servers_restart_with_their_original_config() {
    for mut world in groups(3) {
        isolate_master(&mut world);
        world.until_writes_resume(OUTAGE_MS);
        repair(&mut world);
        let leader = world.nodes().leader();
        for number in 0..3 {
            world.restore_original_config(number);
            world.restart_server(number, Restart::Aof);
        }
        world.until("the last master leads", OUTAGE_MS, |w| w.nodes().leader() == leader);
        repair(&mut world);
    }
}

/// The target of the handover and the sentinel that has requested it stop, so no FAILOVER ABORT reaches the master.
#[test]
fn master_that_is_elected_during_its_handover_accepts_writes() {
    for mut world in groups(3) {
        world.apply(1, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until("the master steps down", 1_000, |w| w.nodes().all[0].handover == Some(Handover::InProgress));
        world.stop_server(2, Restart::Aof);
        world.kill(world.sentinel_machine(1));
        world.until_writes_resume(OUTAGE_MS);
        assert_eq!(world.nodes().leader(), Some(0));
        repair(&mut world);
    }
}

#[test]
fn manual_failover_of_healthy_master_keeps_the_guarantee() {
    for mut world in groups(5) {
        world.apply(1, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until("the master hands over", 1_000, |w| w.nodes().leader() == Some(2));
        world.until_writes_resume(1_000);
        repair(&mut world);
        assert_eq!((world.nodes().leader(), world.nodes().ledger.forced_promotions), (Some(2), 0));
    }
}

#[test]
fn recreated_replicas_do_not_replace_the_master() {
    for mut world in groups(5) {
        world.apply(1, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until("the master hands over", 1_000, |w| w.nodes().leader() == Some(2));
        repair(&mut world);
        // A sentinel that has not seen the old master as a replica would demote it before it starts a group.
        world.run(3_000);
        world.recreate_server(0);
        world.recreate_server(1);
        world.until("they start a group", 5_000, |w| w.nodes().all[1].core.record().group_id().is_some());
        restart_sentinels(&mut world);
        repair(&mut world);
        assert_eq!(world.nodes().leader(), Some(2));
    }
}

/// Fails over to server 2 and stops all servers, which will start without files and with server 0 as their master.
fn erase_group_after_failover(world: &mut World) {
    world.apply(1, |core, facts| core.failover(facts, NAME)).unwrap();
    world.until("the master hands over", 1_000, |w| w.nodes().leader() == Some(2));
    repair(world);
    world.run(3_000);
    world.ledger.shared.insert(1);
    world.nodes_mut().ledger = Default::default();
    for server in 0..3 {
        world.restore_original_config(server);
        world.stop_server(server, Restart::NoFiles);
    }
}

fn reset_sentinels(world: &mut World, pause_ms: i64) {
    for sentinel in 0..SENTINELS {
        world.apply(sentinel, |core, facts| core.reset(facts, b"*"));
        world.run(pause_ms);
    }
}

#[test]
fn reset_finds_the_master_of_a_group_that_was_recreated_after_a_failover() {
    for (mut world, pause_ms) in groups(3).zip([0, 1_000, 30_000].into_iter().cycle()) {
        erase_group_after_failover(&mut world);
        (0..3).for_each(|server| world.start_server(server));
        world.run(10_000);
        assert!(world.sentinels[0].has_logged("run 'SENTINEL RESET m' on each sentinel"));
        reset_sentinels(&mut world, pause_ms);
        world.check_recovery(10_000);
        assert_eq!(world.nodes().leader(), Some(0));
        world.run(5_000);
        world.stop_server(0, Restart::Aof);
        world.until_writes_resume(OUTAGE_MS);
    }
}

#[test]
fn reset_before_the_start_of_a_recreated_group_finds_its_master() {
    for mut world in groups(1) {
        erase_group_after_failover(&mut world);
        reset_sentinels(&mut world, 0);
        (0..3).for_each(|server| world.start_server(server));
        world.check_recovery(20_000);
        assert_eq!(world.nodes().leader(), Some(0));
    }
}

#[test]
fn doctor_advises_no_promotion_of_a_monitored_server_that_has_a_master() {
    let monitor = |world: &mut World, server: usize| {
        for sentinel in 0..SENTINELS {
            world.apply(sentinel, |core, facts| {
                core.remove(NAME).unwrap();
                let address = Address { host: ip(server).to_string(), ip: ip(server), port: PORT };
                core.monitor(facts, NAME, address, 2).unwrap();
            });
        }
    };
    for mut world in groups(1) {
        erase_group_after_failover(&mut world);
        world.ledger.shared.insert(0);
        monitor(&mut world, 2);
        (0..3).for_each(|server| world.start_server(server));
        world.run(10_000);
        let advice = world.apply(0, |core, facts| core.doctor_report(facts, NAME)).unwrap();
        assert!(advice.contains("run 'SENTINEL REMOVE m' on each") && !advice.contains("NO ONE"), "{advice}");
        monitor(&mut world, 0);
        world.check_recovery(10_000);
    }
}

#[test]
#[ignore = "slow"]
fn recreated_master_does_not_erase_the_last_copy() {
    for mut world in groups(3) {
        world.nodes_mut().has_clients = false;
        world.until("the streams are idle", 2_000, |w| w.nodes().have_same_data());
        world.split(&[1]);
        world.recreate_server(0);
        world.recreate_server(2);
        world.until("they start a group", 5_000, |w| w.nodes().all[2].core.record().group_id().is_some());
        restart_sentinels(&mut world);
        world.cuts.clear();
        world.run(30_000);
        let advice = format!("{}:{PORT} has the newest data", ip(1));
        assert!(world.sentinels.iter().any(|it| it.has_logged(&advice)));

        world.nodes_mut().ledger.allows_force = true;
        world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until("the group is healthy", 40_000, World::is_healthy);
        assert_eq!(world.nodes().lost_writes(0), 0);
    }
}

#[test]
fn server_of_another_group_is_not_elected() {
    for mut world in groups(3) {
        world.recreate_server(2);
        world.give_foreign_files(2);
        world.stop_server(0, Restart::Aof);
        restart_sentinels(&mut world);
        world.run(8_000);
        assert_eq!(world.nodes().leader(), None);
        repair(&mut world);
    }
}

#[test]
fn manual_failover_fails_if_only_the_reachable_master_has_the_writes() {
    for mut world in groups(3) {
        delay_preferred_replica(&mut world);
        world.stop_server(1, Restart::Aof);
        world.apply(0, |core, facts| core.failover(facts, NAME)).unwrap();
        world.until("the failover ends", 15_000, |w| !w.is_failing_over(0));
        assert_eq!(world.nodes().leader(), Some(0));
        repair(&mut world);
    }
}

#[test]
fn master_that_is_cut_off_from_its_replicas_is_replaced() {
    for mut world in groups(3) {
        world.cuts.extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
        world.until_writes_resume(MAX_LAG_MS + 2_000 + OUTAGE_MS);
        repair(&mut world);
    }
}

#[test]
fn doctor_warns_if_one_failure_would_stop_writes() {
    for (priorities, warns) in [(&[100][..], true), (&[100, 100], false)] {
        let mut world = World::with_ack_group(priorities, 1, 1);
        let report = world.apply(0, |core, facts| core.doctor_report(facts, NAME)).unwrap();
        assert_eq!(report.contains("would stop writes"), warns, "{report}");
    }
}

#[test]
fn doctor_explains_that_a_replica_with_priority_zero_does_not_count() {
    let mut world = World::with_ack_group(&[100, 0], 1, 1);
    let report = world.apply(0, |core, facts| core.doctor_report(facts, NAME)).unwrap();
    assert!(report.contains("would stop writes") && report.contains("replica-priority 0 does not count"), "{report}");
}

#[test]
fn replicas_elect_a_master_after_their_clean_restart() {
    for mut world in groups(3) {
        world.stop_server(0, Restart::NoFiles);
        world.restart_server(1, Restart::FinalSnapshot);
        world.restart_server(2, Restart::FinalSnapshot);
        world.until_writes_resume(OUTAGE_MS);
        repair(&mut world);
    }
}

#[test]
fn master_of_another_group_at_the_masters_address_is_replaced() {
    for mut world in groups(3) {
        world.nodes_mut().has_clients = false;
        world.restart_server(0, Restart::NoFiles);
        world.until("it has loaded", 1_000, |w| !w.nodes().all[0].is_loading());
        let node = &mut world.nodes_mut().all[0];
        let (term, next) = ("99999999999999.1.0", "99999999999999.2.0".parse().unwrap());
        let record = format!("f {term} {term} 0 1+e+f @7").parse().unwrap();
        node.core.restore(Some(record), Files::OfShutdown(0), Millis(0), &mut node.file);
        node.core.fence(next, 0, &mut node.file).unwrap();
        node.core.lead(next, Default::default(), Some(0), &mut node.file).unwrap();
        // The ledger must not take that term for one of this group.
        while node.core.take_action().is_some() {}
        world.until("a replica leads", 2 * OUTAGE_MS, |w| (1..3).any(|it| w.nodes().all[it].core.is_leading()));
        assert_eq!((world.nodes().lost_writes(1), world.nodes().lost_writes(2)), (0, 0));
    }
}

#[test]
fn sentinels_accept_a_restored_master_although_they_list_a_stopped_replica() {
    for mut world in groups(2) {
        let id = world.nodes().all[0].core.record().group_id();
        (0..3).for_each(|number| world.stop_server(number, Restart::OldSnapshot));
        (0..2).for_each(|number| world.nodes_mut().all[number].file.record = None);
        world.nodes_mut().ledger = Default::default();
        (0..2).for_each(|number| world.start_server(number));
        world.nodes_mut().all[0].restored_from = id;
        restart_sentinels(&mut world);
        world.run(8_000);
        for number in 0..SENTINELS {
            let report = world.apply(number, |core, facts| core.doctor_report(facts, NAME)).unwrap();
            assert!(report.contains("would succeed") && !report.contains("outside the group"), "{report}");
        }
    }
}

#[test]
fn restarted_master_shows_no_write_that_no_replica_has() {
    for mut world in groups(2) {
        world.stop_server(2, Restart::FinalSnapshot);
        world.cuts.extend([(0, 1), (1, 0)]);
        world.run(200);
        world.restart_server(0, Restart::Aof);
        world.until("it is elected again", 2 * OUTAGE_MS, |w| w.nodes().leader() == Some(0));
        world.run(200);
        world.stop_server(0, Restart::Aof);
        world.start_server(2);
        world.until_writes_resume(40_000);
        repair(&mut world);
    }
}

type Fault = fn(&mut World, usize);

const SINGLE_FAULTS: [(&str, Fault); 11] = [
    ("kill", |world, number| world.stop_server(number, Restart::Aof)),
    ("freeze", |world, number| world.pause(number, 20_000)),
    ("partition", |world, number| world.split(&[number])),
    ("loss of output", |world, number| world.cuts.extend((0..7).map(|other| (number, other)))),
    ("loss of input", |world, number| world.cuts.extend((0..7).map(|other| (other, number)))),
    ("restart with the AOF", |world, number| world.restart_server(number, Restart::Aof)),
    ("clean restart", |world, number| world.restart_server(number, Restart::FinalSnapshot)),
    ("restart with an old snapshot", |world, number| world.restart_server(number, Restart::OldSnapshot)),
    ("restart without data", |world, number| world.restart_server(number, Restart::Empty)),
    ("restart without files", |world, number| world.restart_server(number, Restart::NoFiles)),
    ("kill of a sentinel", |world, number| world.kill(world.sentinel_machine(number))),
];

/// Injects each single fault at a server, and checks the longest interval without an acknowledged write after it.
fn check_single_faults(number: usize, count: u64, limit: i64) {
    for (name, fault) in SINGLE_FAULTS {
        let mut longest = 0;
        for mut world in groups(count) {
            fault(&mut world, number);
            let end = world.now + OUTAGE_MS;
            while world.now < end {
                longest = longest.max(world.until_writes_resume(limit));
            }
        }
        println!("{name} at server {number}: writes stop for at most {longest} ms");
        assert!(longest <= limit);
    }
}

#[test]
#[ignore = "slow"]
fn writes_resume_in_time_after_each_fault_of_the_master() {
    check_single_faults(0, 4, OUTAGE_MS);
}

/// The limit covers the clients' random pauses between writes.
#[test]
fn writes_continue_after_each_fault_of_a_replica() {
    check_single_faults(2, 1, 300);
}
