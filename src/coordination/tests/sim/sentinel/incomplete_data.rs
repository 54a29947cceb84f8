//! A replica whose data is known to be incomplete is not promoted automatically, and a complete one still is.

use redstart_base::ids::RunId;

use super::administration::set;
use super::seeds;
use super::world::World;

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
