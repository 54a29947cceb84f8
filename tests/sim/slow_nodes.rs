//! Failover of two masters and two replicas whose disks, commands or network stay slow.
//!
//! Each run draws its delays from ranges that lie on both sides of the limits for a stall and for an election attempt.

use crate::seeds::seed_range;
use crate::world::World;

const NODE_TIMEOUT: i64 = 5_000;
const MASTER: usize = 0;
const REPLICA: usize = 2;

fn two_plus_two(seed: u64) -> World {
    let mut world = World::new(4, seed, NODE_TIMEOUT);
    world.form(2);
    world.until("a voter set", 10 * NODE_TIMEOUT, |w| w.nodes.iter().all(|node| node.core.has_voter_config()));
    world.run(2 * NODE_TIMEOUT);
    world
}

/// Runs the world until the replica accepts writes or `limit_ms` has passed. Meanwhile, every node executes commands
/// that block it for up to `command_ms`. Returns true if the replica has taken over.
fn takes_over_within(world: &mut World, limit_ms: i64, command_ms: i64) -> bool {
    let end = world.now + limit_ms;
    let mut next_command = [world.now; 4];
    while world.now < end && !world.writes(REPLICA) {
        for (node, next) in next_command.iter_mut().enumerate() {
            if command_ms > 0 && world.now >= *next && !world.is_paused(node) {
                world.pause(node, command_ms);
                *next = world.now + command_ms + 10 + world.rng.below(100) as i64;
            }
        }
        world.run(10);
    }
    world.writes(REPLICA)
}

/// `slow_down` changes the world, and returns the duration of its commands.
fn check_failover(slow_down: impl Fn(&mut World) -> i64) {
    for seed in seed_range(0, 12) {
        let mut world = two_plus_two(seed);
        let command_ms = slow_down(&mut world);
        let delays = format!("seed {seed}: fsync {}, command {command_ms}, network {} ms", world.disk_ms, world.delay);
        assert!(!takes_over_within(&mut world, 2 * NODE_TIMEOUT, command_ms), "healthy master replaced, {delays}");
        world.kill(MASTER);
        let killed_at = world.now;
        assert!(takes_over_within(&mut world, 4 * NODE_TIMEOUT, command_ms), "no failover, {delays}");
        println!("{delays}: replaced after {} ms", world.now - killed_at);
    }
}

/// The delay is that of a whole save. A server needs up to four fsyncs for it, so each of them takes up to 250 ms.
#[test]
#[ignore = "slow"]
fn replica_takes_over_while_disks_are_slow() {
    check_failover(|world| {
        world.disk_ms = 100 + world.rng.below(900) as i64;
        0
    });
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_commands_are_slow() {
    check_failover(|world| 100 + world.rng.below(500) as i64);
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_the_network_is_slow() {
    check_failover(|world| {
        world.delay = 20 + world.rng.below(380) as i64;
        0
    });
}
