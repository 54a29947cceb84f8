//! The slot ownership table, and the handling of other nodes' slot claims.
//!
//! The claim with the higher config epoch wins, and a node with a stale claim is sent an UPDATE. If two masters have
//! the same config epoch, one of them takes a new epoch.
//!
//! Invariants: a slot has at most one owner, and only a master's claim assigns one. A claim is ranked by the config
//! epoch of the claiming master.
//!
//! Counterpart in C Redis: `clusterUpdateSlotsConfigWith`, `clusterSetNodeAsMaster`,
//! `clusterHandleConfigEpochCollision`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::slots::{SLOTS, Slot, SlotSet};

use super::NodeId;
use super::core::{Action, Cluster, Facts, Level, To, Via};
use super::nodes::{Flags, MYSELF, Nodes, Peer};
use super::wire::{Body, Message};

const UNASSIGNED: u32 = u32::MAX;
/// For this long after a node is promoted, messages that it sent as a replica may still arrive, because they can travel
/// on the other of the two bus links to that node.
const REORDER_MS: i64 = 1_000;

/// The table that maps each slot to its owner.
pub struct Owners {
    owners: Box<[u32; SLOTS]>,
    /// This node's slots as a bitmap. Every request checks ownership, and the full table is too large to stay in the
    /// CPU cache.
    own: SlotSet,
    /// Slots whose owner differs from the owner of the preceding slot.
    borders: SlotSet,
    unowned: usize,
    /// Slots that their owner no longer advertises and that no other node has advertised yet. Clients are still
    /// redirected to the old owner, which knows the new one.
    released: SlotSet,
    /// Incremented on every change of the slot ownership table.
    version: u64,
    /// Slots being migrated to another node, and (`importing`) slots being imported from another node.
    pub migrating: BTreeMap<Slot, Peer>,
    pub importing: BTreeMap<Slot, Peer>,
    /// The cache of `cached_slots_of`: the master last queried, the table version, and that master's slots.
    cache: Option<(Peer, u64, SlotSet)>,
}

/// The result of [`Owners::ranges_by_owner`].
pub struct RangesByOwner(Vec<(Slot, Slot, Peer)>);

impl RangesByOwner {
    /// Returns the first and the last slot of each of a node's ranges, in ascending order.
    pub fn of(&self, peer: Peer) -> impl ExactSizeIterator<Item = (Slot, Slot)> {
        let rest = &self.0[self.0.partition_point(|(.., owner)| *owner < peer)..];
        rest[..rest.partition_point(|(.., owner)| *owner == peer)].iter().map(|(first, last, _)| (*first, *last))
    }
}

impl Default for Owners {
    fn default() -> Owners {
        Owners {
            owners: Box::new([UNASSIGNED; SLOTS]),
            own: SlotSet::default(),
            borders: SlotSet::default(),
            unowned: SLOTS,
            released: SlotSet::default(),
            version: 0,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            cache: None,
        }
    }
}

impl Owners {
    #[inline]
    pub fn of(&self, slot: Slot) -> Option<Peer> {
        Some(self.owners[slot.index()]).filter(|owner| *owner != UNASSIGNED).map(Peer)
    }

    #[inline]
    pub fn is_own(&self, slot: Slot) -> bool {
        self.own.has(slot)
    }

    /// Returns true if the slot's owner no longer advertises it.
    pub fn is_released(&self, slot: Slot) -> bool {
        self.released.has(slot)
    }

    pub fn unowned(&self) -> usize {
        self.unowned
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn slots_of(&self, peer: Peer) -> SlotSet {
        if peer == MYSELF {
            return self.own.clone();
        }
        let mut slots = SlotSet::default();
        self.ranges().filter(|(.., owner)| *owner == peer).for_each(|(first, last, _)| slots.insert_range(first, last));
        slots
    }

    /// Returns the assigned slots as ascending ranges: first slot, last slot and owner.
    pub fn ranges(&self) -> impl Iterator<Item = (Slot, Slot, Peer)> {
        self.borders.split_ranges().filter_map(|(first, last)| Some((first, last, self.of(first)?)))
    }

    /// Returns the same ranges as `ranges`, sorted by owner first.
    pub fn ranges_by_owner(&self) -> RangesByOwner {
        let mut ranges: Vec<_> = self.ranges().collect();
        ranges.sort_by_key(|(.., owner)| *owner);
        RangesByOwner(ranges)
    }

    fn write_owner(&mut self, slot: Slot, owner: Option<Peer>) {
        self.owners[slot.index()] = owner.map_or(UNASSIGNED, |peer| peer.0);
        for border in [slot.index().max(1), slot.index() + 1].into_iter().filter_map(|at| Slot::new(at as u64)) {
            if self.owners[border.index() - 1] == self.owners[border.index()] {
                self.borders.remove(border);
            } else {
                self.borders.insert(border);
            }
        }
    }

    /// Like `slots_of`, but caches the result, because the header of every outgoing bus message contains a slot bitmap.
    pub(crate) fn cached_slots_of(&mut self, peer: Peer) -> SlotSet {
        match &self.cache {
            _ if peer == MYSELF => self.own.clone(),
            Some((cached_peer, version, slots)) if (*cached_peer, *version) == (peer, self.version) => slots.clone(),
            _ => {
                let slots = self.slots_of(peer);
                self.cache = Some((peer, self.version, slots.clone()));
                slots
            }
        }
    }

    /// Assigns a slot to a node, or unassigns it. Returns the previous owner.
    pub(crate) fn assign(&mut self, nodes: &mut Nodes, slot: Slot, to: Option<Peer>) -> Option<Peer> {
        let before = self.of(slot);
        if before == to {
            return before;
        }
        self.write_owner(slot, to);
        self.released.remove(slot);
        if to == Some(MYSELF) {
            self.own.insert(slot)
        } else {
            self.own.remove(slot)
        }
        self.version += 1;
        for (owner, change) in [(before, -1), (to, 1)] {
            match owner {
                Some(peer) => nodes[peer].slots = nodes[peer].slots.wrapping_add_signed(change),
                None => self.unowned = self.unowned.wrapping_add_signed(change as isize),
            }
        }
        if let Some(peer) = to {
            nodes[peer].successor = None;
        }
        // In a cluster that has replicas, a new master becomes a target for replica migration.
        if let Some(peer) = to.filter(|peer| nodes[*peer].slots == 1)
            && nodes.iter().any(|(_, node)| node.master.is_some())
        {
            nodes[peer].flags.set(Flags::MIGRATE_TO, true);
        }
        before
    }

    /// Forces the slots that other nodes advertise to be processed again, even if they are unchanged. Call this when a
    /// slot's migration state or an owner's config epoch changes.
    pub(crate) fn bump_version(&mut self) {
        self.version += 1;
    }

    /// Marks as released the slots that the table assigns to `owner` but that are missing from `claim`, the slots that
    /// `owner` now advertises.
    fn update_released(&mut self, owner: Peer, claim: &SlotSet) {
        for slot in self.slots_of(owner).iter() {
            let is_released = !claim.has(slot);
            if is_released != self.released.has(slot) {
                if is_released {
                    self.released.insert(slot)
                } else {
                    self.released.remove(slot)
                }
                self.version += 1;
            }
        }
    }

    /// Unassigns the slots of a node that is being removed, and cancels migrations to and from it.
    pub(crate) fn remove_node(&mut self, peer: Peer) {
        for slot in self.slots_of(peer).iter() {
            self.write_owner(slot, None);
            self.released.remove(slot);
            self.unowned += 1;
            self.version += 1;
        }
        self.migrating.retain(|_, to| *to != peer);
        self.importing.retain(|_, from| *from != peer);
    }
}

impl Cluster {
    /// Returns true if the sender sent this message before it took its config epoch, so that its role and slots may
    /// have changed since. Such a message can arrive late on another link. Its slots would be ranked by the new epoch,
    /// and could override their real owner.
    pub(super) fn is_outdated(&self, facts: &Facts, sender: Peer, message: &Message) -> bool {
        let node = &self.nodes[sender];
        // The larger epoch counts, because a voter's PONG has its durable epoch, which may be below the config epoch.
        if message.current_epoch.max(message.config_epoch) < node.config_epoch {
            return true;
        }
        // A candidate's current epoch already equals the config epoch that it is about to win.
        let is_recent = node.promoted_at.is_some_and(|at| facts.now.since(at) < REORDER_MS);
        is_recent && node.owns_slots() && message.master.is_some() && message.config_epoch < node.config_epoch
    }

    /// Updates the sender's role from its message header.
    pub(super) fn learn_role(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        let Some(master) = message.master else { return self.learn_promotion(sender, &message.slots) };
        // Ignore the master that the sender names if the handshake with that master has not completed.
        let is_known = |master: &Peer| *master != sender && !self.nodes[*master].is_in_handshake();
        let master = self.nodes.find(master).filter(is_known);
        // If the sender is a master that has become a replica, its header carries the slots and config epoch of its new
        // master. Assign those slots to the new master now. The new master's own message may arrive later, and the
        // slots would be unassigned until then.
        let node = &self.nodes[sender];
        if let Some(master) = master.filter(|_| node.owns_slots() && message.config_epoch > node.config_epoch) {
            self.on_update(facts, self.nodes[master].id, message.config_epoch, &message.slots);
        }
        let node = &mut self.nodes[sender];
        if node.is_master() {
            node.flags.set(Flags::MASTER.or(Flags::MIGRATE_TO), false);
            node.flags.set(Flags::REPLICA, true);
            let text = format!("Node {} is a replica now.", node.display_name());
            self.log(Level::Debug, text);
            // A sender that has forgotten its promotion names its old master, which may be down. That master gets its
            // slots back, so that its replicas can replace it. Another master will advertise any other slots shortly,
            // so the cluster state is not re-evaluated until the next tick.
            let old_master = master.filter(|master| *master != MYSELF && self.nodes[*master].is_master());
            for slot in self.owners.slots_of(sender).iter() {
                self.owners.assign(&mut self.nodes, slot, old_master.filter(|_| message.slots.has(slot)));
            }
            self.save_later();
        }
        if master.is_some() && self.nodes[sender].master != master {
            self.nodes.set_master(sender, master);
            self.save_later();
        }
    }

    /// Records that `peer` is a master that claims these slots.
    fn learn_promotion(&mut self, peer: Peer, claim: &SlotSet) {
        if let Some(master) = self.nodes[peer].master.filter(|master| self.owners.slots_of(*master).intersects(claim)) {
            self.nodes[master].successor = Some(self.nodes[peer].id);
        }
        if let Some(master) = self.nodes[peer].master {
            self.pass_on_imports(master, peer);
        }
        self.set_master_role(peer);
    }

    pub(super) fn set_master_role(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer];
        if node.is_master() {
            return;
        }
        node.promoted_at = Some(self.stall_detector.last_tick);
        // Forget this node's votes to replace the sender: they date from when the sender was last a master.
        (node.voted_at, node.failover_vote) = (None, None);
        node.flags.set(Flags::REPLICA, false);
        node.flags.set(Flags::MASTER.or(Flags::MIGRATE_TO), true);
        self.nodes.set_master(peer, None);
        self.save_later();
    }

    /// Processes the slot bitmap in a message header, which lists the slots of the sender or of the sender's master.
    pub(super) fn learn_claims(&mut self, facts: &Facts, via: Via, sender: Peer, message: &Message) {
        let is_master = self.nodes[sender].is_master();
        // A former replica can also get slots by resharding. Only a master that stays silent counts as replaced.
        self.nodes[sender].successor = None;
        let (epoch, claim) = (message.config_epoch, message.slots.fingerprint() ^ message.config_epoch.rotate_left(32));
        if is_master {
            self.settle_imports(facts, sender, epoch, &message.slots);
        }
        // Record the version from before the claim. A claim can end an import, and then applies to that slot too.
        let inputs = Some((claim, self.owners.version()));
        if self.nodes[sender].processed_claim != inputs {
            if is_master {
                self.apply_claim(facts, sender, epoch, &message.slots);
            }
            if !self.correct_stale_claim(facts, via, sender, message) {
                self.nodes[sender].processed_claim = inputs;
            }
        }
        let me = self.nodes.me();
        // Of two masters with the same config epoch, the one with the smaller id takes a new epoch. If that master
        // holds no write lease, it must not take a new epoch, so the other master does.
        let lacks_lease = !message.slots.is_empty() && message.lease_header.is_some_and(|stamp| !stamp.is_leased);
        let collides =
            is_master && me.is_master() && epoch == me.config_epoch && (me.id < message.sender || lacks_lease);
        if collides && self.may_take_epoch(facts) {
            let epoch = self.new_epoch(1);
            self.claim_epoch(facts, epoch, false);
            let text =
                format!("WARNING: configEpoch collision with node {}. configEpoch set to {epoch}", message.sender);
            self.log(Level::Debug, text);
        }
    }

    pub(super) fn on_update(&mut self, facts: &Facts, id: NodeId, epoch: u64, slots: &SlotSet) {
        let Some(peer) = self.nodes.find(id).filter(|peer| !self.nodes[*peer].is_in_handshake()) else { return };
        // Process the slots even if the config epoch equals the recorded one, because the recorded epoch may have come
        // from a message that did not update the node's slots.
        if peer == MYSELF || self.nodes[peer].config_epoch > epoch {
            return;
        }
        self.learn_promotion(peer, slots);
        self.nodes[peer].config_epoch = epoch;
        self.save_later();
        self.apply_claim(facts, peer, epoch, slots);
    }

    /// Assigns to the master `claimant` each slot in `claim` that is unassigned, is no longer advertised by its owner,
    /// or is owned by a node with a lower config epoch.
    fn apply_claim(&mut self, facts: &Facts, claimant: Peer, epoch: u64, claim: &SlotSet) {
        debug_assert!(self.nodes[claimant].is_master(), "only a master claims slots");
        if epoch == self.nodes[claimant].config_epoch {
            self.owners.update_released(claimant, claim);
        }
        let shard = self.shard_master();
        let is_distrusted = self.distrusts_claims_of(facts, claimant);
        let is_successor = is_distrusted && self.is_claim_of_successor(claimant, epoch, claim);
        let (mut lost, mut taken_over, mut changed) = (SlotSet::default(), 0, false);
        let (mut changed_owners, mut reopened) = (BTreeSet::new(), SlotSet::default());
        for slot in claim.iter() {
            let owner = self.owners.of(slot);
            // The owner of a slot being imported changes only through CLUSTER SETSLOT, unless the master that
            // advertises the slot has taken over all slots of the migration's source node.
            let is_importing = shard != claimant
                && self.owners.importing.contains_key(&slot)
                && !owner.is_some_and(|owner| self.owners.slots_of(owner).iter().all(|slot| claim.has(slot)));
            if owner == Some(claimant) || is_importing {
                continue;
            }
            let is_released = self.owners.released.has(slot);
            if owner.is_some_and(|owner| !is_released && self.epoch_to_exceed(owner) >= epoch) {
                continue;
            }
            if is_distrusted && !is_successor && owner == Some(MYSELF) && !self.owners.migrating.contains_key(&slot) {
                self.on_claim_ignored();
                continue;
            }
            if owner == Some(shard) && self.predates_import(facts, slot, claimant, epoch) {
                reopened.insert(slot);
                continue;
            }
            if claimant == shard {
                self.record_import(facts, slot);
            }
            taken_over += usize::from(owner == Some(shard));
            changed_owners.extend(owner);
            if owner == Some(MYSELF) {
                debug_assert!(Some(epoch) > self.pending_epoch(), "a restart would take the slot back");
                lost.insert(slot);
            }
            self.owners.migrating.remove(&slot);
            self.owners.assign(&mut self.nodes, slot, Some(claimant));
            changed = true;
        }
        self.resume_import(facts, &reopened, claimant);
        if !changed {
            return;
        }
        self.on_owners_replaced(changed_owners, claimant);
        self.save_later();
        self.push_action(Action::OwnersChanged);
        // If this shard has lost its last slot, become a replica of its new master. A master that failed during a slot
        // migration can learn of that successor first, and of the target's claim last. Without a successor, follow the
        // claimant if it has only this shard's slots, or if `cluster-allow-replica-migration` is on.
        let may_follow_claimant = taken_over == claim.len() || self.settings.allow_migration;
        if is_successor {
            self.follow_new_master(facts, claimant, true);
        } else if taken_over > 0
            && self.nodes[shard].slots == 0
            && !is_distrusted
            && reopened.is_empty()
            && let Some(master) = self.successor_of(shard).or(may_follow_claimant.then_some(claimant))
        {
            self.follow_new_master(facts, master, master == claimant && taken_over == claim.len());
        } else if !lost.is_empty() {
            self.push_action(Action::DropKeys(lost));
        }
        self.update_state(facts);
    }

    /// Updates what refers to the masters that have lost slots to `claimant`.
    fn on_owners_replaced(&mut self, mut owners: BTreeSet<Peer>, claimant: Peer) {
        // With `min-replicas-to-ack`, a new master leaves the slots that its shard may have handed over to their target.
        let is_replaced =
            |owner: &&Peer| **owner != MYSELF && self.nodes[**owner].successor == Some(self.nodes[claimant].id);
        if let Some(old) = owners.iter().find(is_replaced).filter(|_| self.nodes[claimant].has_ack_group()) {
            self.owners.update_released(*old, &SlotSet::default());
        }
        // A node that has taken over a whole shard also takes over its open slot migrations.
        owners.retain(|owner| self.nodes[*owner].slots == 0);
        let moves = self.owners.migrating.values_mut().chain(self.owners.importing.values_mut());
        moves.filter(|other| owners.contains(other)).for_each(|other| *other = claimant);
    }

    /// Like `become_replica_of`, for a change that no admin command on this node has requested.
    pub(super) fn follow_new_master(&mut self, facts: &Facts, master: Peer, is_same_dataset: bool) {
        let name = self.nodes[master].display_name();
        self.log(Level::Notice, format!("Configuration change detected. Reconfiguring myself as a replica of {name}"));
        self.become_replica_of(facts, master, is_same_dataset);
    }

    /// Returns the former replica that has replaced `master`, if it still owns slots.
    pub(super) fn successor_of(&self, master: Peer) -> Option<Peer> {
        self.nodes.find(self.nodes[master].successor?).filter(|peer| self.nodes[*peer].owns_slots())
    }

    /// Sends an UPDATE if the sender advertises a slot whose owner has a higher config epoch. Returns true if an UPDATE
    /// was sent.
    ///
    /// The UPDATE uses the link on which the message arrived, because this node may not have an outgoing link to the
    /// sender yet.
    fn correct_stale_claim(&mut self, facts: &Facts, via: Via, sender: Peer, message: &Message) -> bool {
        let is_newer = |owner: &Peer| *owner != sender && self.nodes[*owner].config_epoch > message.config_epoch;
        let mut held = message.slots.iter().filter(|slot| !self.owners.released.has(*slot));
        let Some(owner) = held.find_map(|slot| self.owners.of(slot).filter(is_newer)) else { return false };
        let slots = self.owners.slots_of(owner).iter().filter(|slot| !self.owners.released.has(*slot)).collect();
        let (node, config_epoch) = (self.nodes[owner].id, self.nodes[owner].config_epoch);
        let to = match via {
            Via::Outgoing(peer) => To::Peers(vec![peer]),
            Via::Incoming { link, .. } => To::Incoming(link),
        };
        self.send(facts, to, Body::Update { node, config_epoch, slots });
        true
    }

    /// If this node's master is itself a replica, replicates that replica's master instead.
    pub(super) fn fix_replica_chain(&mut self, facts: &Facts) {
        let master = self.nodes.me().master.and_then(|master| self.nodes[master].master);
        if let Some(master) = master.filter(|master| *master != MYSELF && self.nodes[*master].is_master()) {
            self.log(Level::Notice, "I'm a replica of a replica. Reconfiguring myself to follow my master's master.");
            // If the new master is in the same shard, this replica's data is an earlier state of that master's data.
            let (own, theirs) = (self.nodes.me().shard, self.nodes[master].shard);
            self.become_replica_of(facts, master, own.is_some() && own == theirs);
        }
    }

    /// Makes this node a replica of `master`. `is_same_dataset` is true if the master holds the same data as this node,
    /// or a later state of that data.
    pub(super) fn become_replica_of(&mut self, facts: &Facts, master: Peer, is_same_dataset: bool) {
        if self.nodes.me().master != Some(master) {
            self.data.is_foreign |= !is_same_dataset;
        }
        self.restart_check = None;
        self.cancel_claim();
        let shard = self.nodes[master].shard;
        let me = self.nodes.me_mut();
        me.flags.set(Flags::MASTER.or(Flags::MIGRATE_TO), false);
        me.flags.set(Flags::REPLICA, true);
        me.shard = shard.or(me.shard);
        self.nodes.set_master(MYSELF, Some(master));
        self.on_shard_master_changed(facts.now);
        self.owners.migrating.clear();
        self.owners.importing.clear();
        self.owners.bump_version();
        for slot in self.owners.slots_of(MYSELF).iter() {
            self.owners.assign(&mut self.nodes, slot, None);
        }
        let (address, id) = (self.nodes[master].address, self.nodes[master].id);
        self.push_action(Action::ReplicateFrom(address));
        self.push_action(Action::OwnersChanged);
        self.reset_manual_failover(facts);
        self.end_election();
        self.save_later();
        self.update_state(facts);
        // Announce the new role to the shard, because a node forwards SPUBLISH only to the replicas that it knows.
        self.broadcast_pong(facts, |node| node.id == id || node.master == Some(master));
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn slot_ranges_match_table_after_each_change() {
        let (mut owners, mut rng) = (Owners::default(), Rng::new(2));
        for _ in 0..400 {
            let slot = Slot::new((SLOTS as u64 - 5 + rng.below(10)) % SLOTS as u64).unwrap();
            owners.write_owner(slot, [None, Some(Peer(1)), Some(Peer(2))][rng.index(3)]);
            let ranges: Vec<_> = owners.ranges().collect();
            let reported =
                ranges.iter().flat_map(|&(first, last, owner)| Slot::range(first, last).map(move |slot| (slot, owner)));
            assert!(reported.eq(Slot::all().filter_map(|slot| Some((slot, owners.of(slot)?)))));
            assert!(ranges.windows(2).all(|two| two[0].2 != two[1].2 || two[0].1.index() + 1 < two[1].0.index()));
        }
    }
}
