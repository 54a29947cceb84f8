//! The keys of a snapshot whose slots have since moved to another shard.
//!
//! Such keys are usually an outdated copy, from which `redis-cli --cluster fix` would restore deleted keys. If the owner
//! crashed before it saved them, they are the only copy. A restarted master therefore deletes them only after the owner
//! has confirmed that it has the data of its slots. Otherwise it marks the slots as importing, as Redis does. A
//! replica that has restarted from a snapshot does the same if it is promoted before it has synced.

use redstart_base::slots::SlotSet;

use super::core::{Action, Cluster, Facts, Level};
use super::nodes::MYSELF;

/// The time within which a responsive master has decided about its moved slots. It includes the wait for its replicas.
const DECISION_MS: i64 = 10_000;

impl Cluster {
    /// Lets a master that started without the data of some slots confirm its data again, once every other master has
    /// seen that and has decided about its keys.
    pub(super) fn restore_slot_data_flag(&mut self, facts: &Facts) {
        if self.data.files.has_slot_data {
            self.data.masters_respond_since = None;
            return;
        }
        let is_serving = self.nodes.me().is_master() && self.has_accepted_files() && self.state.is_ok;
        let all_respond =
            is_serving && self.nodes.iter().all(|(peer, node)| !node.is_master() || self.is_responsive(facts, peer));
        let since = all_respond.then(|| self.data.masters_respond_since.unwrap_or(facts.now));
        self.data.masters_respond_since = since;
        self.data.files.has_slot_data = since.is_some_and(|since| facts.now.since(since) > DECISION_MS);
    }

    /// Decides about each moved slot whose owner has responded.
    pub(super) fn settle_moved_slots(&mut self, facts: &Facts) {
        if self.data.moved_slots.is_empty() || !self.nodes.me().is_master() || self.may_have_old_data() {
            return;
        }
        let moved = std::mem::take(&mut self.data.moved_slots);
        let recorded = self.recorded_slots();
        let (mut outdated, mut kept) = (SlotSet::default(), SlotSet::default());
        for slot in moved.iter().filter(|slot| !self.owners.importing.contains_key(slot)) {
            let Some(owner) = self.owners.of(slot).filter(|owner| *owner != MYSELF) else { continue };
            if let Some(recorded) = &recorded {
                // With `min-replicas-to-ack`, the group's record decides about the slots, and none can be importing.
                if !recorded.has(slot) {
                    outdated.insert(slot);
                }
            } else if !self.is_responsive(facts, owner) {
                self.data.moved_slots.insert(slot);
            } else if self.nodes[owner].lease_header.is_some_and(|header| header.has_slot_data) {
                outdated.insert(slot);
            } else {
                kept.insert(slot);
            }
        }
        debug_assert!(!outdated.intersects(&self.owners.slots_of(MYSELF)), "this node still serves these keys");
        if !outdated.is_empty() {
            self.push_action(Action::DropKeys(outdated));
        }
        if !kept.is_empty() {
            let text = format!(
                "The snapshot has keys of slots that moved after it was saved, and the new owner may have lost them: \
                 {kept}. 'redis-cli --cluster fix' moves them again, including keys that clients have deleted since."
            );
            self.log(Level::Warning, text);
            self.claim_slots_with_keys(&kept);
        }
    }

    /// Returns true if this node may have lost the keys of imported slots, and a master that may have a copy of them has
    /// not responded since. New snapshots must then not state that they have the data of this shard's slots.
    pub fn awaits_former_owner(&self) -> bool {
        let mut other_masters = self.nodes.slot_owners().filter(|(peer, _)| *peer != MYSELF);
        !self.data.files.has_slot_data && other_masters.any(|(_, node)| node.acked_ping_sent.is_none())
    }
}
