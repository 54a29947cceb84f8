//! Decides which master answers for which keys in a query over the whole cluster.
//!
//! The node that has received the query divides the slots among the masters, according to its own slot table. That table
//! may be out of date, and a slot may be in migration. Each master therefore answers only for the keys that it has, and
//! names the nodes that have the rest, as MOVED and ASK do for one key. Those nodes are asked afterwards.
//!
//! Invariants: every key belongs to exactly one answer. A key-by-key migration moves keys only from the source to the
//! target, and the target is asked after the source, so no key is missed. The target skips the keys that the source has
//! covered, so no key is counted twice.

use std::collections::BTreeMap;

use redstart_base::codec::codec;

use super::{Cluster, MYSELF, Node, NodeId, Peer, SLOTS, Slot, SlotSet};

/// The keys for which a master is asked to answer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    pub(crate) slots: SlotSet,
    /// The master that is migrating these slots to the asked one, and has already answered for its own keys in them.
    pub(crate) source: Option<NodeId>,
    /// The keys of these slots that an earlier answer has covered.
    pub covered_keys: Vec<Vec<u8>>,
    /// False if the assignment comes from the slot table of the node that has received the query.
    pub is_referral: bool,
}
codec!(struct Assignment { slots, source, covered_keys, is_referral });

/// How a master divides an assignment between itself and other nodes.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The slots for which this node answers with the keys that it has.
    pub own: SlotSet,
    /// Those of these slots whose keys are moving to another node.
    pub migrating: SlotSet,
    referrals: Vec<(NodeId, Assignment)>,
}

impl Coverage {
    /// Returns the nodes that must be asked next. `covered_keys` are the keys in `migrating` that this node has covered.
    pub fn into_referrals(mut self, covered_keys: &[Vec<u8>]) -> Vec<(NodeId, Assignment)> {
        for (_, rest) in &mut self.referrals {
            rest.covered_keys.extend(covered_keys.iter().filter(|key| rest.slots.has(Slot::of(key))).cloned());
        }
        self.referrals
    }
}

impl Node {
    /// Returns true if the node is known to run a server that does not take part in queries over the cluster.
    pub fn lacks_shard_queries(&self) -> bool {
        self.data_received.is_some() && !self.supports_extensions()
    }
}

impl Cluster {
    /// Returns true if this node has every key of `slot`, or of the whole cluster if no slot is given.
    pub fn has_all_keys(&self, slot: Option<Slot>) -> bool {
        let shard = self.shard_master();
        let Some(slot) = slot else {
            let is_alone = self.nodes[shard].owns_slots() || self.nodes.len() == 1;
            let has_other_owner = self.nodes.slot_owners().any(|(peer, _)| peer != shard);
            let lacks_slots = self.settings.require_full_coverage && (1..SLOTS).contains(&self.owners.unowned());
            return is_alone && !has_other_owner && !lacks_slots && self.owners.migrating.is_empty();
        };
        self.has_all_keys(None) || self.owners.of(slot) == Some(shard) && !self.owners.migrating.contains_key(&slot)
    }

    /// Assigns `slot`, or all slots, to the masters that own them. Returns `None` if a slot has no owner.
    pub fn assignments(&self, slot: Option<Slot>) -> Option<Vec<(NodeId, Assignment)>> {
        let mut by_owner: BTreeMap<Peer, Assignment> = BTreeMap::new();
        match slot {
            Some(slot) => by_owner.entry(self.owners.of(slot)?).or_default().slots.insert(slot),
            None if self.owners.unowned() > 0 => return None,
            None => {
                for (first, last, owner) in self.owners.ranges() {
                    by_owner.entry(owner).or_default().slots.insert_range(first, last);
                }
            }
        }
        Some(by_owner.into_iter().map(|(owner, assignment)| (self.nodes[owner].id, assignment)).collect())
    }

    /// Divides an assignment that this node has received. Returns `None` if a slot has no owner.
    pub fn cover(&self, assignment: &Assignment) -> Option<Coverage> {
        let (mut own, mut foreign) = (assignment.slots.clone(), assignment.slots.clone());
        foreign.subtract(&self.owners.slots_of(MYSELF));
        own.subtract(&foreign);

        let mut moved: BTreeMap<Peer, Assignment> = BTreeMap::new();
        let source = assignment.source.and_then(|id| self.nodes.find(id));
        for slot in foreign.iter() {
            let owner = if self.nodes.me().is_master() { self.owners.of(slot)? } else { self.shard_master() };
            let is_target = source == Some(owner) || source.is_some() && self.owners.importing.contains_key(&slot);
            if is_target && self.nodes.me().is_master() {
                own.insert(slot);
            } else {
                let referral = || Assignment { slots: SlotSet::default(), is_referral: true, ..assignment.clone() };
                moved.entry(owner).or_insert_with(referral).slots.insert(slot);
            }
        }

        debug_assert_eq!(own.len() + moved.values().map(|it| it.slots.len()).sum::<usize>(), assignment.slots.len());

        let mut migrating: BTreeMap<Peer, Assignment> = BTreeMap::new();
        let is_answered_as_owner = |slot: Slot| own.has(slot) && self.owners.is_own(slot);
        for (slot, target) in self.owners.migrating.iter().filter(|(slot, _)| is_answered_as_owner(**slot)) {
            let referral = migrating.entry(*target).or_insert_with(|| Assignment {
                slots: SlotSet::default(),
                source: Some(self.nodes.me().id),
                covered_keys: assignment.covered_keys.clone(),
                is_referral: true,
            });
            referral.slots.insert(*slot);
        }
        let migrating_slots = migrating.values().flat_map(|referral| referral.slots.iter()).collect();
        let referrals = moved.into_iter().chain(migrating).map(|(peer, rest)| Some((self.nodes.get(peer)?.id, rest)));
        Some(Coverage { own, migrating: migrating_slots, referrals: referrals.collect::<Option<_>>()? })
    }

    /// Returns true if this node is a master, and is not about to be replaced because it has restarted with older data.
    pub fn is_settled_master(&self) -> bool {
        self.nodes.me().is_master() && !self.may_have_old_data() && !self.awaits_term()
    }

    /// Returns the other nodes that take part in queries over the cluster and can be reached.
    pub fn query_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|(peer, node)| *peer != MYSELF && is_available(node)).map(|(_, node)| node)
    }

    /// Returns the masters among the [`Cluster::query_nodes`].
    pub fn query_peers(&self) -> impl Iterator<Item = &Node> {
        self.query_nodes().filter(|node| node.is_master())
    }

    /// Returns the master that puts the changes of search definitions in order: the available one with the lowest slot.
    pub fn query_leader(&self) -> NodeId {
        let mut owners = self.owners.ranges().map(|(.., owner)| owner);
        self.nodes[owners.find(|owner| *owner == MYSELF || is_available(&self.nodes[*owner])).unwrap_or(MYSELF)].id
    }
}

fn is_available(node: &Node) -> bool {
    node.supports_extensions() && Cluster::is_linked(node) && !node.is_failing() && !node.is_in_handshake()
}

#[cfg(test)]
crate::samples::codec_samples!(cluster: Assignment);
