//! The slots that this shard has imported key by key, until their source can no longer override the new owner.
//!
//! The source lists a slot until it hears of the target's claim. If it takes a newer epoch before that, for whatever
//! reason, its claim wins although the keys are on the target. The target then resumes the import and takes the slot
//! again. It cannot simply ignore that claim, because the voters grant no lease for a slot that they assign to
//! another node.
//!
//! Invariant: a claim that the source made before it gave a slot up deletes no keys while that slot is recorded here.
//!
//! Redis and Valkey have no counterpart, and delete the keys.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_base::slots::{Slot, SlotSet};

use super::core::{Cluster, Facts};
use super::nodes::Peer;

#[derive(Debug, Default)]
pub(super) struct RecentImports(BTreeMap<Slot, Import>);

#[derive(Debug)]
struct Import {
    source: Peer,
    /// The record expires, because a source that has failed or become a replica never confirms the move.
    expires: Millis,
    /// The config epoch of the source's first message without the slot. A claim in a newer epoch is a move back.
    released_in: Option<u64>,
}

impl Cluster {
    /// Called when this shard gets a slot, before the slot's importing state ends.
    pub(super) fn record_import(&mut self, facts: &Facts, slot: Slot) {
        let expires = facts.now.plus(self.assignment_limit_ms());
        match self.owners.importing.get(&slot) {
            Some(&source) => self.recent_imports.0.insert(slot, Import { source, expires, released_in: None }),
            None => self.recent_imports.0.remove(&slot),
        };
    }

    /// Pings the sources of these slots, whose answers show that they have given the slots up.
    pub(super) fn ping_sources(&mut self, facts: &Facts, slots: &SlotSet) {
        let imports = slots.iter().filter_map(|slot| self.recent_imports.0.get(&slot));
        for source in imports.map(|import| import.source).collect::<BTreeSet<_>>() {
            if self.nodes.get(source).is_some_and(Cluster::is_linked) {
                self.ping(facts, source);
            }
        }
    }

    /// Handles a master's own claim. A record outlasts the source's release if an earlier claim of the source could
    /// still win, because another node may repeat that claim in an UPDATE.
    pub(super) fn settle_imports(&mut self, facts: &Facts, sender: Peer, epoch: u64, claim: &SlotSet) {
        let own_epoch = self.nodes[self.shard_master()].config_epoch;
        self.recent_imports.0.retain(|slot, import| {
            if import.source == sender && !claim.has(*slot) {
                import.released_in.get_or_insert(epoch);
            }
            facts.now < import.expires && import.released_in.is_none_or(|released_in| released_in >= own_epoch)
        });
    }

    /// Handles the promotion of a replica of `master`, which inherits that master's claims.
    pub(super) fn pass_on_imports(&mut self, master: Peer, successor: Peer) {
        if master == self.shard_master() {
            // A source that has joined this shard has the keys.
            return self.recent_imports.0.retain(|_, import| import.source != successor);
        }
        for import in self.recent_imports.0.values_mut().filter(|import| import.source == master) {
            (import.source, import.released_in) = (successor, None);
        }
    }

    /// Returns true if this claim to a slot of this shard only shows that its source had not yet heard of the move.
    pub(super) fn predates_import(&self, facts: &Facts, slot: Slot, claimant: Peer, epoch: u64) -> bool {
        let is_moving_back = self.owners.migrating.get(&slot) == Some(&claimant);
        self.recent_imports.0.get(&slot).is_some_and(|import| {
            import.source == claimant
                && facts.now < import.expires
                && import.released_in.is_none_or(|released_in| epoch <= released_in)
                && !(is_moving_back || self.owners.is_released(slot))
        })
    }
}
