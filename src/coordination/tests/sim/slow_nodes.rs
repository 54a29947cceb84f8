//! Failover of two masters and two replicas whose disks, commands or network stay slow.
//!
//! Each run draws its delays from ranges that lie on both sides of the limits for a stall and for an election attempt.

use crate::seeds::seed_range;
use crate::world::World;

const NODE_TIMEOUT: i64 = 5_000;
const MASTER: usize = 0;
const OTHER_MASTER: usize = 1;
const REPLICA: usize = 2;
const OTHER_REPLICA: usize = 3;

fn two_plus_two(seed: u64) -> World {
    let mut world = World::new(4, seed, NODE_TIMEOUT);
    world.form(2);
    world.until("a voter set", 10 * NODE_TIMEOUT, |w| w.nodes.iter().all(|node| node.core.has_voter_config()));
    world.run(2 * NODE_TIMEOUT);
    world
}

/// Runs the world until `is_reached` holds or `limit_ms` has passed, and returns true in the first case. Meanwhile,
/// every node executes commands that block it for `command_ms`.
fn happens_within(world: &mut World, limit_ms: i64, command_ms: i64, is_reached: impl Fn(&World) -> bool) -> bool {
    let end = world.now + limit_ms;
    let mut next_command = [world.now; 4];
    while world.now < end && !is_reached(world) {
        for (node, next) in next_command.iter_mut().enumerate() {
            if command_ms > 0 && world.now >= *next && !world.is_paused(node) {
                world.pause(node, command_ms);
                *next = world.now + command_ms + 10 + world.rng.below(100) as i64;
            }
        }
        world.run(10);
    }
    is_reached(world)
}

fn is_master(world: &World, node: usize) -> bool {
    world.nodes[node].core.nodes().me().is_master()
}

/// Returns true if all running nodes have replaced the dead master as a voter, so that they survive another failure.
fn has_new_voters(world: &World) -> bool {
    let dead = world.nodes[MASTER].core.nodes().me().id;
    let mut configs = world.nodes.iter().filter(|node| node.is_up).map(|node| node.core.voter_config());
    configs.all(|config| config.version.is_committed && !config.all().any(|voter| voter.node == dead))
}

/// Kills the master, and returns the time until its replica accepts writes.
fn time_failover(world: &mut World, command_ms: i64, delays: &str) -> i64 {
    // The master fails at a random moment between two pings.
    let wait_ms = world.rng.below(1_000) as i64;
    happens_within(world, wait_ms, command_ms, |_| false);
    world.kill(MASTER);
    let killed_at = world.now;
    assert!(happens_within(world, 4 * NODE_TIMEOUT, command_ms, |w| w.writes(REPLICA)), "no failover, {delays}");
    world.now - killed_at
}

/// `slow_down` changes the world, and returns the duration of its commands.
fn check_failover(slow_down: impl Fn(&mut World) -> i64) {
    for seed in seed_range(0, 12) {
        let mut world = two_plus_two(seed);
        let command_ms = slow_down(&mut world);
        let delays = format!("seed {seed}: save {}, command {command_ms}, network {} ms", world.disk_ms, world.delay);
        let is_replaced = |w: &World| is_master(w, REPLICA);
        assert!(
            !happens_within(&mut world, 2 * NODE_TIMEOUT, command_ms, is_replaced),
            "healthy master lost, {delays}"
        );
        let took = time_failover(&mut world, command_ms, &delays);
        let is_up = |w: &World| [REPLICA, OTHER_MASTER].iter().all(|node| w.nodes[*node].core.state().is_ok);
        let is_known = |w: &World| is_up(w) && w.is_converged();
        assert!(happens_within(&mut world, NODE_TIMEOUT, command_ms, is_known), "the cluster stays down, {delays}");
        // The nodes now replace the dead voter, which takes each of them several saves.
        let is_disturbed = |w: &World| !is_up(w) || is_master(w, OTHER_REPLICA);
        if happens_within(&mut world, 6 * NODE_TIMEOUT, command_ms, is_disturbed) {
            world.fail(&format!("an outage after the failover, {delays}"));
        }
        if !has_new_voters(&world) {
            world.fail(&format!("the dead master is still a voter, {delays}"));
        }
        println!("{delays}: replaced after {took} ms");
    }
}

/// The delay is that of a whole save. It takes a server as long as two fsyncs, of the files and of their directory.
#[test]
#[ignore = "slow"]
fn replica_takes_over_while_disks_are_slow() {
    check_failover(|world| {
        world.disk_ms = 100 + world.rng.below(2_100) as i64;
        0
    });
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_some_disks_are_slow() {
    check_failover(|world| {
        world.disk_ms = 100 + world.rng.below(2_100) as i64;
        world.fast_disks = (0..4).filter(|_| world.rng.below(2) == 0).collect();
        0
    });
}

/// A save of more than half a node timeout is too slow for uninterrupted service, but the failover must still happen.
#[test]
#[ignore = "slow"]
fn replica_takes_over_while_a_save_takes_most_of_the_node_timeout() {
    for seed in seed_range(0, 12) {
        let mut world = two_plus_two(seed);
        world.disk_ms = NODE_TIMEOUT / 2 - 300 + world.rng.below(2_000) as i64;
        let delays = format!("seed {seed}: save {} ms", world.disk_ms);
        println!("{delays}: replaced after {} ms", time_failover(&mut world, 0, &delays));
    }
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
