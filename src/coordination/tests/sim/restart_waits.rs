//! How long a restarted master waits for a replica that may have newer data.

use redstart_coordination::cluster::core::Via;
use redstart_coordination::cluster::wire::Body;

use crate::world::disks::{Shard, Writes};
use crate::world::{MessageFilter, World};

const NODE_TIMEOUT: i64 = 6_000;
/// The wait for a replica that is down or not needed, and the time to reach the voters.
const SHORT_WAIT: i64 = 2_700;
/// Two masters have a voter set, and three vote themselves. The replica of node 0 has this number too.
const MASTERS: [usize; 2] = [2, 3];

fn write_for(shard: &mut Shard, ms: i64) {
    shard.has_clients = true;
    shard.run(ms);
    shard.has_clients = false;
    shard.run(300);
}

/// Returns a shard whose master has saved only some of its writes, unless it has an AOF, and those writes.
fn shard_with_writes(masters: usize, replicas: usize, has_aof: bool) -> (Shard, Writes) {
    let mut world = World::new(masters * (replicas + 1), 1, NODE_TIMEOUT);
    world.form(masters);
    let mut shard = Shard::of(world, masters, has_aof);
    write_for(&mut shard, 300);
    shard.save(0);
    write_for(&mut shard, 300);
    let writes = shard.members[0].writes.clone();
    (shard, writes)
}

fn crash_master(shard: &mut Shard) {
    shard.world.kill(0);
    shard.start(0);
}

/// Runs until node 0 accepts writes, and returns how long that took.
#[track_caller]
fn await_old_master(shard: &mut Shard) -> i64 {
    let began = shard.world.now;
    assert_eq!(shard.await_master(), 0);
    shard.world.now - began
}

#[test]
fn crashed_master_waits_for_a_stalled_replica_even_if_it_is_restarted_meanwhile() {
    for (masters, is_restarted) in [(2, false), (3, false), (3, true)] {
        let (mut shard, writes) = shard_with_writes(masters, 1, false);
        shard.world.pause(masters, NODE_TIMEOUT - 1_000);
        crash_master(&mut shard);
        if is_restarted {
            shard.run(300);
            shard.stop(0);
            shard.start(0);
        }
        assert_eq!((shard.await_master(), &shard.members[masters].writes), (masters, &writes));
    }
}

#[test]
fn crashed_master_waits_for_a_stalled_replica_although_a_lagging_one_answers() {
    for masters in MASTERS {
        let (mut shard, _) = shard_with_writes(masters, 2, false);
        let (lagging, complete) = (masters, 2 * masters);
        shard.world.nodes[lagging].is_stream_stalled = true;
        write_for(&mut shard, 300);
        let writes = shard.members[0].writes.clone();
        shard.world.pause(complete, NODE_TIMEOUT - 1_000);
        crash_master(&mut shard);
        assert_eq!((shard.await_master(), &shard.members[complete].writes), (complete, &writes));
    }
}

#[test]
fn crashed_master_asks_the_other_replica_if_its_pings_do_not_reach_one() {
    for masters in MASTERS {
        let (mut shard, writes) = shard_with_writes(masters, 2, false);
        shard.world.hold_rules.push((0, masters, |message| matches!(message.body, Body::Ping(_))));
        crash_master(&mut shard);
        let successor = 2 * masters;
        assert_eq!((shard.await_master(), &shard.members[successor].writes), (successor, &writes));
    }
}

#[test]
fn crashed_master_waits_for_an_election_that_is_delayed() {
    for masters in MASTERS {
        let (mut shard, writes) = shard_with_writes(masters, 1, false);
        let is_vote: MessageFilter = |message| message.body == Body::Vote;
        let voters = 0..shard.world.nodes.len();
        shard.world.hold_rules = voters.map(|voter| (voter, masters, is_vote)).collect();
        crash_master(&mut shard);
        shard.run(4_000);
        shard.world.release_held(masters);
        assert_eq!((shard.await_master(), &shard.members[masters].writes), (masters, &writes));
    }
}

#[test]
fn crashed_master_asks_another_replica_if_the_first_one_fails() {
    let (mut shard, writes) = shard_with_writes(3, 2, false);
    for replica in [3, 6] {
        shard.world.hold_rules.push((0, replica, |message| message.body == Body::ManualFailover));
    }
    crash_master(&mut shard);
    shard.run(1_000);
    let is_asked =
        |node: &usize| shard.world.nodes[0].log.concat().contains(&format!("Replica {}", shard.world.id(*node)));
    let (asked, other) = if is_asked(&3) { (3, 6) } else { (6, 3) };
    shard.world.kill(asked);
    shard.world.release_held(other);
    assert_eq!((shard.await_master(), &shard.members[other].writes), (other, &writes));
}

#[test]
fn replica_that_returns_late_does_not_act_on_the_old_request() {
    for masters in MASTERS {
        let (mut shard, _) = shard_with_writes(masters, 1, false);
        shard.world.hold_rules.push((0, masters, |message| message.body == Body::ManualFailover));
        crash_master(&mut shard);
        while shard.world.held_count() == 0 {
            shard.run(1);
        }
        shard.world.pause(masters, 2 * NODE_TIMEOUT);
        shard.world.release_held(masters);
        assert!((NODE_TIMEOUT - 500..NODE_TIMEOUT + 1_000).contains(&await_old_master(&mut shard)));
        write_for(&mut shard, 300);
        let writes = shard.members[0].writes.clone();
        assert_eq!((shard.settle(), &shard.members[masters].writes), (0, &writes));
    }
}

#[test]
fn replica_takes_over_although_its_pings_do_not_reach_the_crashed_master() {
    for masters in MASTERS {
        let (mut shard, writes) = shard_with_writes(masters, 1, false);
        shard.world.hold_rules.push((masters, 0, |message| matches!(message.body, Body::Ping(_))));
        crash_master(&mut shard);
        let began = shard.world.now;
        assert_eq!((shard.await_master(), &shard.members[masters].writes), (masters, &writes));
        assert!(shard.world.now - began < NODE_TIMEOUT);
    }
}

#[test]
fn replica_that_cannot_reach_its_master_does_not_act_on_delayed_requests() {
    for masters in MASTERS {
        let (mut shard, _) = shard_with_writes(masters, 1, false);
        shard.world.hold_rules.push((0, masters, |message| message.body == Body::ManualFailover));
        crash_master(&mut shard);
        shard.run(1_500);
        shard.world.cuts.extend([(0, masters), (masters, 0)]);
        await_old_master(&mut shard);
        let requests = shard.world.take_held();
        assert!(requests.len() > 1);
        let address = shard.world.address(0).host;
        let via = Via::Incoming { link: 0, remote: address, local: shard.world.address(masters).host };
        for request in requests {
            shard.world.apply(masters, |core, facts| core.on_message(facts, via, &request));
        }
        shard.run(2_000);
        assert_eq!(shard.master(), Some(0));
    }
}

#[test]
fn master_waits_only_briefly_for_a_replica_that_is_down_or_not_needed() {
    let incidents: [fn(&mut Shard); 3] = [
        |shard| [3, 0].into_iter().for_each(|node| shard.world.kill(node)),
        |shard| {
            shard.world.split(&[3]);
            shard.run(2 * NODE_TIMEOUT);
            shard.world.kill(0);
        },
        |shard| {
            shard.world.split(&[3]);
            shard.stop(0);
        },
    ];
    for (number, incident) in incidents.into_iter().enumerate() {
        let (mut shard, _) = shard_with_writes(3, 1, true);
        incident(&mut shard);
        shard.start(0);
        assert!(await_old_master(&mut shard) < SHORT_WAIT, "incident {number}");
    }
}

/// The master holds no lease while it waits, so only the comparison of the offsets keeps the voters from replacing it.
#[test]
fn lagging_replica_that_cannot_reach_its_waiting_master_is_not_elected() {
    let (mut shard, _) = shard_with_writes(2, 1, true);
    shard.world.cuts.extend([(0, 2), (2, 0)]);
    write_for(&mut shard, 300);
    shard.world.kill(0);
    shard.run(1_500);
    shard.start(0);
    await_old_master(&mut shard);
}
