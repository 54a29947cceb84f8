//! Replica migration: a master with no working replica receives one from a master that has several.
//!
//! Every replica runs the same selection, so that exactly one of them moves.
//!
//! Counterpart in C Redis: `clusterHandleSlaveMigration`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;

use super::core::{Cluster, Facts, Level};
use super::nodes::{Flags, Node, Peer};

/// How long a master must be orphaned before a replica migrates to it. Its replica may recover, or a failover may be in
/// progress.
const MIGRATION_DELAY_MS: i64 = 5_000;

impl Cluster {
    /// Returns the replicas of a master that have not failed.
    fn working_replicas(&self, master: Peer) -> impl Iterator<Item = (Peer, &Node)> {
        self.nodes.replicas_of(master).filter(|(_, node)| !node.has_failed())
    }

    pub(super) fn migrate_to_orphan_if_needed(&mut self, facts: &Facts) {
        // An acknowledgement group needs its spare replica for elections, and an orphan could not admit a new member.
        if self.settings.has_ack_group {
            return;
        }
        let mut replicas: BTreeMap<Peer, usize> = BTreeMap::new();
        for master in self.nodes.iter().filter(|(_, node)| !node.has_failed()).filter_map(|(_, node)| node.master) {
            *replicas.entry(master).or_default() += 1;
        }
        let masters: Vec<(Peer, usize)> = self
            .nodes
            .slot_owners()
            .filter(|(_, node)| !node.has_failed())
            .map(|(peer, _)| (peer, replicas.get(&peer).copied().unwrap_or(0)))
            .collect();
        for (peer, replicas) in &masters {
            let node = &mut self.nodes[*peer];
            let is_orphan = *replicas == 0 && node.flags.has(Flags::MIGRATE_TO);
            node.orphaned_at = is_orphan.then(|| node.orphaned_at.unwrap_or(facts.now));
        }
        let most = masters.iter().map(|(_, replicas)| *replicas).max().unwrap_or(0);
        let Some(own) = self.nodes.me().master else { return };
        let has_spare_replica =
            self.working_replicas(own).count() == most && most >= 2.max(self.settings.migration_barrier + 1);
        if !has_spare_replica || !self.settings.allow_migration || !self.state.is_ok {
            return;
        }
        // Of all replicas that could migrate, the one with the smallest id does.
        let donors = masters.iter().filter(|(_, replicas)| *replicas == most);
        let first = donors.flat_map(|(peer, _)| self.working_replicas(*peer)).map(|(_, node)| node.id).min();
        let waits = |at: Option<Millis>| at.is_some_and(|at| facts.now.since(at) > MIGRATION_DELAY_MS);
        let target = masters.iter().find(|(peer, _)| waits(self.nodes[*peer].orphaned_at));
        if let (Some((target, _)), true) = (target, first == Some(self.nodes.me().id)) {
            let text = format!("Migrating to orphaned master {}", self.nodes[*target].display_name());
            self.log(Level::Notice, text);
            self.become_replica_of(facts, *target, false);
        }
    }
}
