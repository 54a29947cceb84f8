//! CLUSTER RESET of nodes that have taken part in failovers.

use redstart_base::slots::Slot;
use redstart_coordination::cluster::manual_failover::FailoverMode;

use crate::world::World;

#[test]
fn cluster_reset_leaves_a_former_winner_able_to_write() {
    for hard in [false, true] {
        let mut world = World::formed(3, 1, 1);
        world.fail_over(3, FailoverMode::Default).unwrap();
        world.until("the replica takes over", 10_000, |w| w.writes(3));
        (0..6).filter(|node| *node != 3).for_each(|node| world.kill(node));
        world.apply(3, |core, facts| core.reset(facts, hard));
        world.apply(3, |core, facts| core.add_slots(facts, &Slot::all().collect())).unwrap();
        world.until("the node accepts writes", 10_000, |w| w.writes(3));
    }
}

#[test]
fn cluster_reset_hard_drops_the_epochs_of_a_manual_failover() {
    let mut world = World::formed(3, 1, 1);
    world.disk_ms = 1_000;
    world.fail_over(3, FailoverMode::Default).unwrap();
    world.apply(3, |core, facts| core.reset(facts, true));
    assert_eq!(world.nodes[3].core.epoch_to_store(), 0);
}
