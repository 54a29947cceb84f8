//! Simulation tests of replication: links lost at every point, id changes, backlog boundaries and promotions.
//!
//! The simulator checks after each frame that every replica has exactly the data that the master had at that id and
//! offset. The tests check that all servers converge once the faults stop, and that full syncs happen only when
//! required.

mod node;
mod world;

use super::failover::FailoverArgs;
use super::ids::{self, Decision, Request};
use world::World;

/// Returns a master with some writes and `replicas` replicas in sync with it.
fn in_sync(replicas: usize, backlog_size: u64, seed: u64) -> World {
    let mut world = World::new(replicas + 1, backlog_size, seed);
    for at in 1..=replicas {
        world.replicaof(at, 0);
    }
    for _ in 0..20 {
        world.write(0);
        world.run(50);
    }
    world.run_until_converged(0, "the beginning");
    world
}

fn syncs(world: &World) -> (u32, u32) {
    (world.nodes.iter().map(|n| n.full).sum(), world.nodes.iter().map(|n| n.partial).sum())
}

#[test]
fn replicas_sync_once_without_faults() {
    for seed in 0..10 {
        let world = in_sync(3, 1 << 20, seed);
        assert_eq!(syncs(&world), (3, 0), "seed {seed}");
    }
}

/// Cuts the link at byte positions in either direction, from the first PING to the running stream.
#[test]
#[ignore = "slow"]
fn link_loss_at_any_byte_costs_at_most_one_extra_sync() {
    let scenario = |cut_after: Option<u64>| {
        let mut world = World::new(2, 1 << 20, 7);
        world.cut_after = cut_after;
        world.replicaof(1, 0);
        for _ in 0..40 {
            world.write(0);
            world.run(50);
        }
        world
    };
    let bytes = scenario(None).delivered;
    assert!(bytes > 2_000, "{bytes}");
    let (mut again, mut continued) = (0, 0);
    for cut_after in (1..bytes).step_by(3).chain(1..400) {
        let mut world = scenario(Some(cut_after));
        world.run_until_converged(0, &format!("cut after {cut_after}"));
        assert_eq!(world.cut_after, None, "the cut happened");
        match syncs(&world) {
            (1, 0) => {}
            (2, 0) => again += 1,
            (1, 1) => continued += 1,
            other => panic!("cut after {cut_after}: {other:?} syncs"),
        }
        let was_online = world.nodes[1].log.iter().position(|line| line.contains("Finished with success"));
        let lost = world.nodes[1].log.iter().position(|line| line.contains("Connection with master lost"));
        if let (Some(online), Some(lost)) = (was_online, lost) {
            assert!(online > lost || syncs(&world) == (1, 1), "cut after {cut_after}: a stream was not continued");
        }
    }
    assert!(again > 100 && continued > 100, "{again} syncs again, {continued} continuations");
}

#[test]
fn partial_resync_succeeds_exactly_when_the_backlog_covers_the_offset() {
    for seed in 0..30 {
        let mut world = in_sync(1, 16 << 10, seed);
        let conn = world.conn_of(1);
        world.blackhole(conn);
        let offset = world.nodes[1].backlog.offset();
        let writes = 100 + world.rng.below(1_600);
        for _ in 0..writes {
            world.write(0);
        }
        world.cut(conn);
        world.run(100);
        let reaches = world.nodes[0].backlog.first() <= offset;
        world.run_until_converged(0, "after the loss");
        assert_eq!(syncs(&world), if reaches { (1, 1) } else { (2, 0) }, "seed {seed}, {writes} writes");
    }
}

#[test]
fn blackholed_link_times_out_and_resyncs_partially() {
    let mut world = in_sync(1, 1 << 20, 3);
    let conn = world.conn_of(1);
    world.blackhole(conn);
    world.write(0);
    world.run(i64::from(world::TIMEOUT_SECS) * 1_000 + 3_000);
    world.run_until_converged(0, "after the silence");
    assert_eq!(syncs(&world), (1, 1));
    assert!(world.nodes[1].log.iter().any(|line| line.contains("MASTER timeout: no data nor PING received")));
}

#[test]
fn replicas_switch_to_promoted_replica_without_full_sync() {
    for seed in 0..30 {
        let mut world = in_sync(3, 1 << 20, seed);
        // A sub-replica learns the new replication id through its own master.
        world.replicaof(3, 1);
        world.run_until_converged(0, "the chain");
        let before = syncs(&world).0;
        world.crash(0);
        world.promote(1);
        world.replicaof(2, 1);
        for _ in 0..10 {
            world.write(1);
            world.run(30);
        }
        world.restart(0, Some(1));
        world.run_until_converged(1, "after the promotion");
        // The old master has no snapshot, so it restarts empty and needs a full sync. The others resync partially.
        assert_eq!(syncs(&world).0, before + 1, "seed {seed}");
    }
}

#[test]
fn old_master_needs_full_sync_only_if_it_diverged() {
    for (seed, writes_on) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = in_sync(2, 1 << 20, seed);
        world.promote(1);
        world.replicaof(2, 1);
        if writes_on {
            // Both servers accept writes, under different replication ids.
            (0..5).for_each(|_| world.write(0));
            (0..5).for_each(|_| world.write(1));
        }
        let before = syncs(&world).0;
        let ahead = world.nodes[0].backlog.offset() > i64_to_offset(world.nodes[1].ids.second_offset());
        world.replicaof(0, 1);
        world.run_until_converged(1, "the old master follows");
        assert_eq!(syncs(&world).0 - before, u32::from(ahead), "seed {seed} writes_on {writes_on}");
        assert!(!writes_on || ahead);
    }
}

fn i64_to_offset(byte: i64) -> u64 {
    u64::try_from(byte - 1).unwrap()
}

#[test]
fn replica_ahead_of_promoted_replica_needs_full_sync() {
    let mut world = in_sync(2, 1 << 20, 5);
    let conn = world.conn_of(1);
    world.blackhole(conn);
    for _ in 0..10 {
        world.write(0);
        world.run(20);
    }
    assert!(world.nodes[2].backlog.offset() > world.nodes[1].backlog.offset());
    world.crash(0);
    world.promote(1);
    world.replicaof(2, 1);
    world.run(2_000);
    world.restart(0, Some(1));
    world.run_until_converged(1, "after the promotion");
    assert!(world.nodes[1].log.iter().any(|line| line.contains("of the previous replication ID, which ends at")));
    assert_eq!(world.nodes[1].full, 2);
}

#[test]
fn restart_resyncs_partially_from_the_snapshot() {
    for seed in 0..20 {
        let mut world = in_sync(2, 1 << 20, seed);
        // A replica restarts.
        world.save(1);
        world.crash(1);
        (0..5).for_each(|_| world.write(0));
        world.run(500);
        world.restart(1, Some(0));
        world.run_until_converged(0, "the replica is back");
        assert_eq!(syncs(&world).0, 2, "seed {seed}");

        // The master restarts; nothing was written since its snapshot.
        world.save(0);
        world.crash(0);
        world.run(500);
        world.restart(0, None);
        (0..5).for_each(|_| world.write(0));
        world.run_until_converged(0, "the master is back");
        assert_eq!(syncs(&world).0, 2, "seed {seed}");

        // The master restarts from an old snapshot. The replicas have writes that it lost, and must discard them in a
        // full sync.
        world.save(0);
        (0..5).for_each(|_| world.write(0));
        world.run_until_converged(0, "more writes");
        world.crash(0);
        world.run(500);
        world.restart(0, None);
        world.run_until_converged(0, "the master is back with less");
        assert_eq!(syncs(&world).0, 4, "seed {seed}");
    }
}

#[test]
fn failover_rotates_the_master_without_full_sync() {
    for seed in 0..20 {
        let mut world = in_sync(2, 1 << 20, seed);
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            for _ in 0..10 {
                world.write(from);
                world.run(10);
            }
            let options =
                FailoverArgs { target: Some(("sim".to_string(), to as i64)), timeout_ms: 60_000, force: false };
            world.failover(from, options).unwrap();
            assert!(world.nodes[from].paused);
            for _ in 0..300 {
                world.write(from);
                world.write(to);
                world.run(20);
            }
            assert!(world.nodes[to].is_master() && !world.nodes[from].is_master(), "seed {seed}");
            assert!(!world.nodes[from].paused && !world.nodes[from].failover.is_active());
            let third = 3 - from - to;
            world.replicaof(third, to);
            world.run_until_converged(to, "after the failover");
        }
        assert_eq!(syncs(&world).0, 2, "seed {seed}");
    }
}

#[test]
fn failover_is_rolled_back_if_target_is_already_a_master() {
    let mut world = in_sync(2, 1 << 20, 9);
    let options = FailoverArgs { target: Some(("sim".to_string(), 1)), timeout_ms: 300, force: true };
    let conn = world.conn_of(1);
    world.blackhole(conn);
    world.write(0);
    world.failover(0, options).unwrap();
    // The failover target is promoted manually before it receives PSYNC FAILOVER.
    world.promote(1);
    world.run(3_000);
    assert!(world.nodes[0].is_master() && !world.nodes[0].paused);
    assert!(world.nodes[0].log.iter().any(|line| line.contains("aborted: Failover target rejected psync request")));
    world.replicaof(1, 0);
    world.run_until_converged(0, "the roles are as before");
}

#[test]
fn corrupt_snapshots_are_retried_until_one_loads() {
    for seed in 0..10 {
        let mut world = World::new(3, 1 << 20, seed);
        world.corrupt_one_in = 2;
        world.replicaof(1, 0);
        world.replicaof(2, 0);
        for _ in 0..100 {
            world.write(0);
            world.run(200);
        }
        world.corrupt_one_in = 0;
        world.run_until_converged(0, "after the corruption stopped");
    }
}

/// Combines all kinds of faults. After each replicated write, the simulator checks that the replica's data matches the
/// master's at that offset. All servers must converge at the end.
#[test]
#[ignore = "slow"]
fn random_faults_never_corrupt_data_and_all_servers_converge() {
    for seed in 0..30 {
        let mut world = in_sync(3, 16 << 10, seed);
        world.corrupt_one_in = 40;
        for _ in 0..600 {
            let (at, other) = (world.rng.index(4), world.rng.index(4));
            let conns = world.conns();
            match world.rng.below(60) {
                0 if !conns.is_empty() => world.cut(conns[at % conns.len()]),
                1 if !conns.is_empty() => world.blackhole(conns[at % conns.len()]),
                2 if world.nodes[at].alive => world.crash(at),
                3 | 4 if !world.nodes[at].alive => {
                    let master = (at != other && world.rng.below(3) > 0).then_some(other);
                    world.restart(at, master);
                }
                5 if world.nodes[at].alive && at != other => world.replicaof(at, other),
                6 if world.nodes[at].alive => world.promote(at),
                7 | 8 if world.nodes[at].alive => world.save(at),
                9 if world.nodes[at].alive => {
                    _ = world.failover(at, FailoverArgs { timeout_ms: 2_000, ..FailoverArgs::default() })
                }
                10 => world.nodes[at].backlog.resize(16 << world.rng.below(8)),
                _ => {}
            }
            for _ in 0..world.rng.below(8) {
                let at = world.rng.index(4);
                world.write(at);
            }
            world.run(100);
        }
        world.corrupt_one_in = 0;
        for at in 0..4 {
            if !world.nodes[at].alive {
                world.restart(at, (at != 0).then_some(0));
            }
            _ = world.nodes[at].failover.abort();
        }
        world.run(100);
        world.promote(0);
        // A chain: two replicas of the master, and one sub-replica.
        world.replicaof(1, 0);
        world.replicaof(2, 0);
        world.replicaof(3, 1);
        world.write(0);
        world.run_until_converged(0, &format!("seed {seed}"));
    }
}

/// Checks the choice between a partial and a full resync for every offset in and around a promoted replica's backlog.
#[test]
fn psync_continues_only_within_the_history() {
    let mut world = in_sync(1, 16 << 10, 2);
    world.promote(1);
    (0..50).for_each(|_| world.write(1));
    let node = &world.nodes[1];
    let shared = i64_to_offset(node.ids.second_offset());
    for (id, end) in [(node.ids.id, node.backlog.offset()), (node.ids.second_id(), shared)] {
        for offset in (0..node.backlog.offset() + 50).step_by(1) {
            let request = Request { id: id.as_bytes(), byte: offset as i64 + 1 };
            let continued = matches!(ids::decide(&request, &node.ids, &node.backlog), Decision::Continue { .. });
            assert_eq!(continued, (node.backlog.first()..=end).contains(&offset), "{offset}");
        }
    }
}
