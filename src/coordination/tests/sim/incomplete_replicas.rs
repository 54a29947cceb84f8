//! A replica whose data is known to be incomplete is promoted only on command.

use redstart_coordination::cluster::manual_failover::FailoverMode;

use crate::scenarios::seeds;
use crate::world::disks::Shard;
use crate::world::{TIMEOUT, World};

/// Two masters have a voter set, and three vote themselves. The replica of node 0 has this number too.
const MASTERS: [usize; 2] = [2, 3];

fn is_master(world: &World, node: usize) -> bool {
    world.nodes[node].core.nodes().me().is_master()
}

fn write_for(shard: &mut Shard, ms: i64) {
    shard.has_clients = true;
    shard.run(ms);
    shard.has_clients = false;
}

/// Returns a shard whose first replica lacks the master's last writes.
fn lagging_shard(masters: usize, replicas: usize, seed: u64) -> Shard {
    let mut shard = Shard::formed(masters, replicas, true, seed);
    write_for(&mut shard, 300);
    shard.world.nodes[masters].is_stream_stalled = true;
    write_for(&mut shard, 300);
    shard.run(300);
    shard
}

#[track_caller]
fn assert_not_promoted(world: &mut World, replica: usize, reason: &str) {
    world.run(8 * TIMEOUT);
    let (node, facts) = (&world.nodes[replica], world.facts(replica));
    let log = node.log.join("\n");
    assert!(!is_master(world, replica), "{log}");
    assert!(node.core.promotion_blocker(&facts).is_some_and(|text| text.contains(reason)), "{log}");
    assert!(node.log.iter().any(|line| line.contains(reason) && line.contains("CLUSTER FAILOVER FORCE")), "{log}");
}

#[test]
fn replica_behind_a_stopped_master_waits_for_it_even_if_it_misses_the_announcement() {
    for (seed, masters) in seeds(4).flat_map(|seed| MASTERS.map(|masters| (seed, masters))) {
        let mut shard = lagging_shard(masters, 1, seed);
        let writes = shard.members[0].writes.clone();
        if seed % 2 == 0 {
            shard.world.split(&[masters]);
        }
        shard.stop(0);
        shard.run(100);
        shard.world.cuts.clear();
        assert_not_promoted(&mut shard.world, masters, "saved at its shutdown");
        shard.world.nodes[masters].is_stream_stalled = false;
        shard.start(0);
        assert_eq!((shard.settle(), &shard.members[masters].writes), (0, &writes), "seed {seed}");

        shard.world.kill(0);
        assert_eq!(shard.await_master(), masters, "the announcement has outlived the master's return");
    }
}

#[test]
fn replica_behind_a_stopped_master_takes_over_on_command() {
    for masters in MASTERS {
        for mode in [FailoverMode::Force, FailoverMode::Takeover] {
            let mut shard = lagging_shard(masters, 1, 1);
            shard.stop(0);
            shard.run(3 * TIMEOUT);
            shard.world.apply(masters, |core, facts| core.fail_over(facts, mode)).unwrap();
            assert_eq!(shard.await_master(), masters);
        }
    }
}

#[test]
fn stopped_master_is_replaced_by_the_replica_that_lacks_only_pings() {
    for masters in [1, 2, 3] {
        let mut shard = lagging_shard(masters, 2, 1);
        shard.world.nodes[2 * masters].is_stream_stalled = true;
        shard.run(300);
        shard.stop(0);
        assert_eq!(shard.await_master(), 2 * masters);
    }
}

#[test]
fn failed_shutdown_does_not_prevent_a_later_failover() {
    for masters in MASTERS {
        let mut shard = lagging_shard(masters, 1, 1);
        shard.world.apply(0, |core, facts| core.announce_final_offset(facts, facts.offset, None));
        shard.run(TIMEOUT);
        shard.world.kill(0);
        assert_eq!(shard.await_master(), masters);
    }
}

#[test]
fn lagging_replica_replaces_a_master_that_has_exited_after_a_failed_save() {
    for masters in MASTERS {
        let mut shard = lagging_shard(masters, 1, 1);
        shard.world.apply(0, |core, facts| core.announce_final_offset(facts, facts.offset, None));
        shard.world.apply(0, |core, facts| core.withdraw_final_offset(facts));
        shard.world.kill(0);
        assert_eq!(shard.await_master(), masters);
    }
}

#[test]
fn replica_that_has_skipped_a_command_is_not_promoted() {
    for masters in MASTERS {
        let mut world = World::formed(masters, 1, 1);
        world.nodes[masters].has_skipped_command = true;
        world.kill(0);
        assert!(world.apply(masters, |core, facts| core.replace_exited_master(facts)).is_err());
        assert_not_promoted(&mut world, masters, "skipped a command");
    }
}

#[test]
fn empty_replica_of_a_master_with_keys_is_not_promoted() {
    for masters in MASTERS {
        let mut world = World::formed(masters, 1, 1);
        world.kill(0);
        // A full sync has flushed the replica, and has then failed.
        world.nodes[masters].offset = 0;
        assert_not_promoted(&mut world, masters, "is empty");
    }
}

/// The replica has not heard from its master since its start, so only the voters know of the keys.
#[test]
fn replica_that_restarts_empty_is_not_promoted_despite_validity_factor_0() {
    let mut world = World::formed(3, 1, 1);
    world.nodes[3].core.settings.validity_factor = 0;
    world.kill(0);
    world.nodes[3].offset = 0;
    world.restart(3);
    assert_not_promoted(&mut world, 3, "is empty");
}

#[test]
fn replica_that_is_empty_after_a_flush_is_promoted() {
    for masters in MASTERS {
        let mut shard = Shard::formed(masters, 1, true, 1);
        write_for(&mut shard, TIMEOUT);
        // The voters do not learn that the master has become empty.
        shard.world.split(&[0, masters]);
        shard.flush(0);
        shard.run(150);
        shard.world.kill(0);
        shard.world.cuts.clear();
        assert_eq!(shard.await_master(), masters);
    }
}
