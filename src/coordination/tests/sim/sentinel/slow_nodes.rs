//! Failover by sentinels whose disks or network stay slow.
//!
//! Each run draws its delay from a range that lies on both sides of the delay between the sentinels' elections. The
//! range for disks also lies on both sides of the stall that starts TILT mode.

use super::seeds;
use super::world::{NAME, World};

const DOWN_AFTER: i64 = 5_000;

/// `slow_down` changes the world, and returns the delay that it has drawn.
fn check_failover(slow_down: impl Fn(&mut World) -> i64) {
    for seed in seeds(20) {
        let mut world = World::formed(3, 3, seed);
        let setting = [b"down-after-milliseconds".to_vec(), DOWN_AFTER.to_string().into_bytes()];
        for number in 0..world.sentinels.len() {
            world.apply(number, |core, facts| core.set(facts, NAME, &setting)).unwrap();
        }
        let delay = slow_down(&mut world);
        println!("REDSTART_SEED={seed}, delay {delay} ms");
        world.run(2 * DOWN_AFTER);
        assert!(world.is_converged() && world.advertised_master(0) == Some(0), "the healthy master was replaced");
        world.kill(0);
        let is_replaced = |w: &World| w.advertised_master(0) != Some(0) && w.is_converged();
        world.until("a replica takes over", DOWN_AFTER + 4_000 + 10 * delay, is_replaced);
    }
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_the_sentinels_disks_are_slow() {
    check_failover(|world| {
        let save_ms = 50 + world.rng.below(3_500) as i64;
        world.sentinels.iter_mut().for_each(|sentinel| sentinel.save_ms = save_ms);
        save_ms
    });
}

#[test]
#[ignore = "slow"]
fn replica_takes_over_while_the_network_is_slow() {
    check_failover(|world| {
        world.delay = 20 + world.rng.below(700) as i64;
        world.delay
    });
}

/// CONFIG REWRITE blocks the promoted replica, in some runs for longer than `down-after-milliseconds`.
#[test]
#[ignore = "slow"]
fn replica_takes_over_while_the_servers_disks_are_slow() {
    check_failover(|world| {
        let rewrite_ms = 1_000 + world.rng.below(6_000) as i64;
        world.servers.iter_mut().for_each(|server| server.rewrite_ms = rewrite_ms);
        // The limit leaves time for one rewrite on each replica, but not for a repeated one.
        rewrite_ms / 5
    });
}
