//! The invariant that a rejected admin command changes nothing.

use redstart_base::ids::RunId;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::{Cluster, Facts, Slot};

use crate::world::World;

#[test]
fn rejected_command_changes_nothing() {
    let mut world = World::formed(3, 1, 1);
    let (own, other, replica, slot) = (world.id(0), world.id(1), world.id(3), Slot::new(0).unwrap());
    let mut check = |name: &str, is_rejected: &dyn Fn(&mut Cluster, &Facts) -> bool| {
        world.apply(0, |core, facts| {
            let before = (core.config_text(facts), core.voters_text());
            assert!(is_rejected(core, facts), "{name}");
            assert_eq!((core.config_text(facts), core.voters_text()), before, "{name}");
            assert_eq!(core.take_action(), None, "{name}");
        });
    };
    check("FORGET", &|core, facts| [own, RunId::ZERO].into_iter().all(|id| core.forget(facts, id).is_err()));
    check("ADDSLOTS", &|core, facts| core.add_slots(facts, &Slot::all().collect()).is_err());
    check("REPLICATE", &|core, facts| {
        [own, other, replica].into_iter().all(|id| core.replicate(facts, id, true).is_err())
    });
    check("SET-CONFIG-EPOCH", &|core, _| core.set_config_epoch(9).is_err());
    check("FAILOVER", &|core, facts| core.fail_over(facts, FailoverMode::Takeover).is_err());
    check("VOTERS", &|core, facts| core.set_voters(facts, &[own, other], true).is_err());
    for action in [SetSlotAction::Migrating(own), SetSlotAction::Importing(other), SetSlotAction::Node(other)] {
        check("SETSLOT", &|core, facts| core.set_slot(facts, slot, action, true).is_err());
    }
}
