//! The promotion of a replica to the master of its shard.
//!
//! The winner of an election first announces its new role, and then stores it. In the other order, a crash could leave
//! a claim in nodes.conf that no other node knows. The old master would continue, and the claim would replace it with
//! old data at the next start. In this order, a power failure can make the winner forget a role that it has announced.
//! That loses no write, because the winner accepts none until its role is durable.
//!
//! Counterpart in C Redis: `clusterFailoverReplaceYourMaster`, which fsyncs before it announces.

use redstart_base::slots::SlotSet;

use super::core::{Action, Cluster, Facts, Level};
use super::data::UNKNOWN_OFFSET;
use super::nodes::{MYSELF, Peer};
use super::voters::Rule;
use super::wire::Message;

impl Cluster {
    /// Replaces this replica's master in `epoch`, unless the shard has changed since the election began.
    pub(super) fn promote(&mut self, facts: &Facts, epoch: u64) {
        let master = &self.nodes[self.shard_master()];
        let is_overtaken = !master.is_master() || master.config_epoch > epoch;
        if is_overtaken || facts.is_loading {
            let reason = if is_overtaken { "the shard has a newer epoch" } else { "this replica is loading data" };
            self.log(Level::Warning, format!("The failover in epoch {epoch} is cancelled: {reason}."));
            return self.end_election();
        }
        self.discard_grants();
        self.promotion = self.storage.request_sync();
        self.take_over(facts, epoch);
        self.require_new_lease(facts);
        self.push_action(Action::FlushMessages);
    }

    /// Returns true while this node must not accept writes, because a power failure could undo its promotion.
    pub(super) fn is_storing_promotion(&self) -> bool {
        self.nodes.me().is_master()
            && !self.storage.is_durable(self.promotion)
            && !self.rule_disabled(Rule::PromotionOnDiskFirst)
    }

    /// Makes this replica a master with its old master's slots. The caller makes that durable.
    pub(super) fn take_over(&mut self, facts: &Facts, epoch: u64) {
        let Some(master) = self.nodes.me().master else { return };
        self.update_slots_lost_by_master();
        // A replica that has not synced since its start may lack slots that its shard received while it was down.
        self.data.files.has_slot_data &= facts.data_age.is_some();
        self.set_master_role(MYSELF);
        self.on_shard_master_changed(facts.now);
        let inherited = self.inherited_slots(master);
        for slot in self.owners.slots_of(master).iter() {
            self.owners.assign(&mut self.nodes, slot, inherited.has(slot).then_some(MYSELF));
        }
        self.log(Level::Notice, format!("configEpoch set to {epoch} after successful failover"));
        self.reset_manual_failover(facts);
        self.end_election();
        self.raise_config_epoch(epoch);
        self.push_action(Action::Promote);
        self.push_action(Action::OwnersChanged);
        self.request_lease(facts);
        self.update_state(facts);
        self.broadcast_pong(facts, |_| true);
    }

    /// Returns the slots that this node gets if it replaces `master`.
    fn inherited_slots(&self, master: Peer) -> SlotSet {
        let slots = self.owners.slots_of(master);
        slots.iter().filter(|slot| !self.migrations.lost_by_master.has(*slot) && self.inherits_slot(*slot)).collect()
    }

    /// Returns true if this replica's master replicates this node in a newer epoch. This node has then announced a
    /// promotion, and has lost the record of it.
    pub(super) fn shows_forgotten_promotion(&self, sender: Peer, message: &Message) -> bool {
        let (me, node) = (self.nodes.me(), &self.nodes[sender]);
        let is_own_master = me.master == Some(sender) && node.is_master();
        is_own_master && message.master == Some(me.id) && message.config_epoch > node.config_epoch
    }

    /// Returns true if a repeated promotion would not erase newer data of the sender. A Redstart node takes over if its
    /// offset is higher, so neither node may be loading its files.
    pub(super) fn may_repeat_promotion(&self, facts: &Facts, message: &Message) -> bool {
        let is_safe = match message.lease_header {
            Some(header) => header.has_synced || message.offset != UNKNOWN_OFFSET,
            // Redis would not take over, so the files must be from the election. A backup from before the election
            // has a lower epoch, until this node stores a later one.
            None => self.data.loaded_epoch > message.config_epoch,
        };
        is_safe && !facts.is_loading
    }

    /// Repeats a forgotten promotion, because the shard would otherwise have no master.
    pub(super) fn repeat_promotion(&mut self, facts: &Facts, old_master: Peer, message: &Message) {
        let text =
            "This node's master has become its replica in a failover that nodes.conf does not record. Taking over.";
        self.log(Level::Warning, text);
        self.promote(facts, message.config_epoch);
        self.learn_role(facts, old_master, message);
        // This node is now a restarted master, whose files may be older than the data of its replicas.
        if facts.data_age.is_none() && !self.is_group_member() {
            self.begin_restart_check(facts, self.data.files.offset);
            self.restart_check.iter_mut().for_each(|check| check.has_files_of_a_replica = true);
        }
    }
}
