//! Admin commands: CLUSTER MEET, FORGET, ADDSLOTS, SETSLOT, REPLICATE, RESET and related subcommands.
//!
//! Each command is validated against the cluster state and then applied. The caller parses the arguments and reports
//! whether a slot has keys.
//!
//! Invariant: a rejected command changes nothing.
//!
//! Counterpart in C Redis: the second half of `clusterCommand`, `clusterReset`,
//! `clusterBumpConfigEpochWithoutConsensus`.

use redstart_base::ids::RunId;
use redstart_base::slots::{Slot, SlotSet};

use super::NodeId;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{Address, Flags, MYSELF, Node, Peer};
use super::voters::Voters;
use super::wire::Body;

/// How long a forgotten node cannot be added again through gossip.
const FORGOTTEN_MS: i64 = 60_000;

/// The action of CLUSTER SETSLOT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetSlotAction {
    Migrating(NodeId),
    Importing(NodeId),
    Stable,
    Node(NodeId),
}

impl Cluster {
    pub fn meet(&mut self, facts: &Facts, address: Address) {
        self.start_handshake(facts, address, None);
        // nodes.conf must be written once the handshake completes. Write it now too, so that a disk error is reported
        // to the client that sent CLUSTER MEET.
        self.save_later();
    }

    pub(super) fn find_member(&self, id: NodeId, error_prefix: &str) -> Result<Peer, String> {
        self.nodes
            .find(id)
            .filter(|peer| !self.nodes[*peer].is_in_handshake())
            .ok_or_else(|| format!("{error_prefix} {id}"))
    }

    pub fn forget(&mut self, facts: &Facts, id: NodeId) -> Result<(), String> {
        let Some(peer) = self.nodes.find(id) else {
            // Gossip about a CLUSTER FORGET sent to another node may already have removed the node with this id.
            let is_done = self.nodes.is_forgotten(id, facts.now);
            return is_done.ok_or_else(|| format!("Unknown node {id}"));
        };
        if peer == MYSELF {
            return Err("I tried hard but I can't forget myself...".to_owned());
        }
        if self.nodes.me().master == Some(peer) {
            return Err("Can't forget my master!".to_owned());
        }
        self.nodes.forget(id, facts.now.plus(FORGOTTEN_MS));
        self.drop_node(peer);
        // Send the blacklist entry to the peers now, before one of them reintroduces the forgotten node by gossip.
        for other in self.linked_peers(Node::supports_7_2_extensions) {
            self.ping(facts, other);
        }
        self.on_forgotten(facts, id);
        self.update_state(facts);
        Ok(())
    }

    /// Assigns unassigned slots to this node.
    pub fn add_slots(&mut self, facts: &Facts, slots: &SlotSet) -> Result<(), String> {
        self.check_slots_may_change()?;
        if let Some(busy) = slots.iter().find(|slot| self.owners.of(*slot).is_some()) {
            return Err(format!("Slot {busy} is already busy"));
        }
        for slot in slots.iter() {
            self.owners.importing.remove(&slot);
            self.owners.assign(&mut self.nodes, slot, Some(MYSELF));
        }
        self.request_lease(facts);
        self.owners_changed(facts);
        self.broadcast_pong(facts, |_| true);
        Ok(())
    }

    /// Marks these slots as unassigned.
    pub fn delete_slots(&mut self, facts: &Facts, slots: &SlotSet) -> Result<(), String> {
        self.check_slots_may_change()?;
        if let Some(free) = slots.iter().find(|slot| self.owners.of(*slot).is_none()) {
            return Err(format!("Slot {free} is already unassigned"));
        }
        for slot in slots.iter() {
            self.owners.assign(&mut self.nodes, slot, None);
        }
        self.owners_changed(facts);
        Ok(())
    }

    pub fn flush_slots(&mut self, facts: &Facts) {
        for slot in self.owners.slots_of(MYSELF).iter() {
            self.owners.assign(&mut self.nodes, slot, None);
        }
        self.owners_changed(facts);
    }

    pub(super) fn owners_changed(&mut self, facts: &Facts) {
        self.owners.bump_version();
        self.save_later();
        self.push_action(Action::OwnersChanged);
        self.update_state(facts);
    }

    pub(super) fn check_setslot(&self, slot: Slot, action: SetSlotAction) -> Result<(), String> {
        if !self.nodes.me().is_master() {
            return Err("Please use SETSLOT only with masters.".to_owned());
        }
        self.migrations.check_setslot(slot, action)?;
        self.check_group_setslot(slot, action)
    }

    /// Handles CLUSTER SETSLOT. A caller that can wait calls `prepare_setslot` first. Otherwise a new slot may need an
    /// epoch without consent, and an fsync that blocks the node.
    pub fn set_slot(&mut self, facts: &Facts, slot: Slot, action: SetSlotAction, has_keys: bool) -> Result<(), String> {
        self.check_setslot(slot, action)?;
        if self.would_take(slot, action) {
            if !self.has_epoch_for(slot)
                && let Some(epoch) = self.bump_epoch()
            {
                self.log(Level::Notice, format!("configEpoch updated after importing slot {slot}: {epoch}"));
            }
            self.take_slot(facts, slot);
            return Ok(());
        }
        let owner = self.owners.of(slot);
        let master = |cluster: &Cluster, id, error_prefix| match cluster.find_member(id, error_prefix)? {
            peer if cluster.nodes[peer].is_master() => Ok(peer),
            _ => Err("Target node is not a master".to_owned()),
        };
        match action {
            SetSlotAction::Migrating(id) => {
                if owner != Some(MYSELF) {
                    return Err(format!("I'm not the owner of hash slot {slot}"));
                }
                let to = master(self, id, "I don't know about node")?;
                if to == MYSELF {
                    return Err(format!("Can't migrate hash slot {slot} to myself"));
                }
                self.owners.migrating.insert(slot, to);
            }
            SetSlotAction::Importing(id) => {
                if owner == Some(MYSELF) {
                    return Err(format!("I'm already the owner of hash slot {slot}"));
                }
                let from = master(self, id, "I don't know about node")?;
                if from == MYSELF {
                    return Err(format!("Can't import hash slot {slot} from myself"));
                }
                self.owners.importing.insert(slot, from);
            }
            SetSlotAction::Stable => {
                self.owners.importing.remove(&slot);
                self.owners.migrating.remove(&slot);
            }
            SetSlotAction::Node(id) => {
                let to = master(self, id, "Unknown node")?;
                if owner == Some(MYSELF) && to != MYSELF && has_keys {
                    return Err(format!(
                        "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
                    ));
                }
                self.assign(facts, slot, to);
            }
        }
        self.cancel_assignment(slot);
        self.ping_replicas(facts);
        self.owners_changed(facts);
        Ok(())
    }

    /// Applies a CLUSTER SETSLOT from the replication stream. A Valkey master propagates each CLUSTER SETSLOT, possibly
    /// before applying it, so that a promoted replica can continue the slot migration.
    pub fn apply_replicated_setslot(&mut self, facts: &Facts, slot: Slot, action: SetSlotAction) {
        let other = match action {
            SetSlotAction::Migrating(id) | SetSlotAction::Importing(id) | SetSlotAction::Node(id) => {
                self.nodes.find(id)
            }
            SetSlotAction::Stable => None,
        };
        match (action, other) {
            (SetSlotAction::Migrating(_), Some(to)) => _ = self.owners.migrating.insert(slot, to),
            (SetSlotAction::Importing(_), Some(from)) => _ = self.owners.importing.insert(slot, from),
            (SetSlotAction::Stable | SetSlotAction::Node(_), _) => {
                self.owners.importing.remove(&slot);
                self.owners.migrating.remove(&slot);
                if other.is_some() {
                    self.owners.assign(&mut self.nodes, slot, other);
                }
            }
            // The node named in SETSLOT is not known yet; gossip will introduce it.
            (_, None) => {}
        }
        self.owners_changed(facts);
    }

    /// Assigns a slot to another master, or confirms that this one has it.
    fn assign(&mut self, facts: &Facts, slot: Slot, to: Peer) {
        self.owners.migrating.remove(&slot);
        let was_mine = self.owners.of(slot) == Some(MYSELF);
        if to == MYSELF {
            self.owners.importing.remove(&slot);
        }
        self.owners.assign(&mut self.nodes, slot, Some(to));
        if was_mine && to != MYSELF && self.nodes[to].supports_extensions() {
            let (node, config_epoch) = (self.nodes[to].id, self.nodes[to].config_epoch);
            let handoff = Body::Update { node, config_epoch, slots: std::iter::once(slot).collect() };
            self.send(facts, To::Peers(vec![to]), handoff);
        }
        if was_mine && self.nodes.me().slots == 0 && self.settings.allow_migration {
            self.follow_new_master(facts, to, false);
        }
    }

    /// Gives this node the highest config epoch, without consensus. Returns `None` if it already has the highest.
    pub fn bump_epoch(&mut self) -> Option<u64> {
        let own = self.nodes.me().config_epoch;
        if own != 0 && own == self.newest_epoch() {
            return None;
        }
        let epoch = self.new_epoch(1);
        self.raise_config_epoch(epoch);
        self.save_now();
        Some(epoch)
    }

    pub fn set_config_epoch(&mut self, epoch: u64) -> Result<(), &'static str> {
        if self.nodes.len() > 1 {
            return Err("The user can assign a config epoch only when the node does not know any other node.");
        }
        if self.nodes.me().config_epoch != 0 {
            return Err("Node config epoch is already non-zero");
        }
        self.nodes.me_mut().config_epoch = epoch;
        self.current_epoch = self.current_epoch.max(epoch);
        self.save_now();
        Ok(())
    }

    pub fn replicate(&mut self, facts: &Facts, id: NodeId, has_keys: bool) -> Result<(), String> {
        let master = self.find_member(id, "Unknown node")?;
        if master == MYSELF {
            return Err("Can't replicate myself".to_owned());
        }
        if !self.nodes[master].is_master() {
            return Err("I can only replicate a master, not a replica.".to_owned());
        }
        let me = self.nodes.me();
        if me.is_master() && (me.slots > 0 || has_keys) {
            return Err("To set a master the node must be empty and without assigned slots.".to_owned());
        }
        // The new master may belong to this replica's own shard, for example if the replica has missed a failover. In
        // that case the replica's data is an earlier state of the new master's data.
        let is_same_shard = me.master.is_some() && me.shard.is_some() && me.shard == self.nodes[master].shard;
        self.become_replica_of(facts, master, is_same_shard);
        // Broadcast the new role, because periodic pings would spread it slowly.
        self.broadcast_pong(facts, |_| true);
        Ok(())
    }

    /// Makes this replica a master without slots, in a shard of its own. The caller has deleted its keys.
    pub fn stop_replicating(&mut self, facts: &Facts) {
        self.leave_shard(facts);
        self.save_now();
        self.push_action(Action::OwnersChanged);
        self.update_state(facts);
        self.broadcast_pong(facts, |_| true);
    }

    /// Drops this node's role as a replica, and everything that it holds for its master.
    fn leave_shard(&mut self, facts: &Facts) {
        if self.nodes.me().master.is_some() {
            self.set_master_role(MYSELF);
            self.push_action(Action::Promote);
            self.nodes.me_mut().shard = Some(RunId::random(&mut self.rng));
        }
        self.leave_group();
        self.cancel_claim();
        self.end_election();
        self.reset_manual_failover(facts);
        self.data.is_foreign = false;
        (self.owners.migrating, self.owners.importing) = Default::default();
    }

    /// Forgets all other nodes and all slots. With `hard`, also resets this node's id and epochs.
    pub fn reset(&mut self, facts: &Facts, hard: bool) {
        self.leave_shard(facts);
        self.voters = Voters::new(self.rng.next_u64());
        self.open_votes.clear();
        self.storage.reset();
        self.reserved_epochs = None;
        (self.assignments, self.recent_imports) = Default::default();
        self.cancel_reservation();
        self.restart_check = None;
        self.access.is_closed = false;
        let all: Vec<Peer> = self.nodes.iter().map(|(peer, _)| peer).filter(|peer| *peer != MYSELF).collect();
        all.into_iter().for_each(|peer| self.drop_node(peer));
        self.nodes.clear_blacklist();
        self.flush_slots(facts);
        if hard {
            (self.current_epoch, self.last_vote_epoch) = (0, 0);
            let id = RunId::random(&mut self.rng);
            self.log(Level::Notice, format!("Node hard reset, now I'm {id}"));
            self.nodes.rename(MYSELF, id);
            let me = self.nodes.me_mut();
            me.shard = Some(RunId::random(&mut self.rng));
            me.config_epoch = 0;
            me.flags.set(Flags::MIGRATE_TO, false);
        }
        self.save_now();
        self.update_state(facts);
    }
}
