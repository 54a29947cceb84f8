//! How a master takes a single slot, after CLUSTER SETSLOT NODE or when the source of a key-by-key migration hands it over.
//!
//! A replica that replaced the master without knowing of the slot would leave that slot behind, and the old master would
//! return with it as a second master of the shard. The master therefore proceeds in three steps, none of which blocks it:
//!
//! 1. It makes sure that no replica has replaced it, and that it has a durable epoch which outranks the slot's owner. One
//!    epoch serves all slots, until another node takes a newer one.
//! 2. It takes the slot in memory, and tells its replicas.
//! 3. Once they have confirmed that, it writes nodes.conf and tells the other nodes. It waits only briefly, because a
//!    stalled replica must not stop a resharding.
//!
//! If the source's claim overtakes this one, the master returns to step 1; see `recent_imports`.
//!
//! Invariant: between steps 2 and 3, no message with this master's claim leaves for a node outside its shard.
//!
//! Counterpart in Valkey: `clusterCommandSetSlot`, which replicates the command before it applies it.

use redstart_base::millis::Millis;
use redstart_base::slots::{Slot, SlotSet};

use super::admin::SetSlotAction;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{MYSELF, Node, Peer};
use super::wire::{Body, Message};

/// The longest wait for the replicas. It delays the renewal of the write lease, so it is also at most a tenth of the
/// node timeout.
const REPLICA_WAIT_MS: i64 = 500;
/// The shortest interval between pings to a replica whose answer step 1 needs.
const PING_INTERVAL_MS: i64 = 5;
/// After this long in step 1, handed-over slots are reported in the log and retried less often.
const LONG_WAIT_MS: i64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Assignments {
    /// The slots for which a CLUSTER SETSLOT NODE has begun step 1, and which no SETSLOT has changed since. A command that
    /// times out leaves its slot here, because another one may still wait for it.
    requested: SlotSet,
    /// The importing slots that wait in step 1 without a command: their owner has handed them over, or their import has
    /// been resumed.
    handed_over: SlotSet,
    /// When those slots began to wait.
    waiting_since: Option<Millis>,
    /// When they were last tried, once the wait is long.
    retried_at: Option<Millis>,
    /// When this master last resumed an import.
    resumed_at: Option<Millis>,
    /// This master's config epoch and the newest known epoch, when the former became durable.
    claimed_in: (u64, u64),
    announcement: Option<Announcement>,
}

/// The slots that are between steps 2 and 3.
#[derive(Debug)]
struct Announcement {
    slots: SlotSet,
    since: Millis,
    /// The replicas that have not confirmed all of the slots.
    awaited: Vec<Peer>,
    /// The messages for other nodes, in order.
    held_back: Vec<(To, Box<Message>)>,
}

/// What the driver does with a client's CLUSTER SETSLOT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It calls `set_slot`, which takes no slot or rejects the command.
    Unaffected,
    /// It calls `set_slot`, and holds the reply while `awaits_replicas` is true.
    Ready,
    /// It asks again shortly.
    Waiting,
    /// It rejects the command, because a later one has changed the slot meanwhile.
    Superseded,
}

impl Cluster {
    /// Advances step 1 for a CLUSTER SETSLOT. `is_repeated` is false in the first call for a command.
    pub fn prepare_setslot(
        &mut self,
        facts: &Facts,
        slot: Slot,
        action: SetSlotAction,
        is_repeated: bool,
    ) -> Readiness {
        if !self.would_take(slot, action) || self.check_setslot(slot, action).is_err() {
            return Readiness::Unaffected;
        }
        if is_repeated && !self.assignments.requested.has(slot) {
            return Readiness::Superseded;
        }
        self.assignments.requested.insert(slot);
        if self.prepare_to_take(facts, slot) { Readiness::Ready } else { Readiness::Waiting }
    }

    pub(super) fn would_take(&self, slot: Slot, action: SetSlotAction) -> bool {
        action == SetSlotAction::Node(self.nodes.me().id) && !self.owners.is_own(slot)
    }

    /// Ends step 1 for this slot.
    pub(super) fn cancel_assignment(&mut self, slot: Slot) {
        self.assignments.requested.remove(slot);
        self.assignments.handed_over.remove(slot);
    }

    /// Returns how long a command may wait in step 1. A new epoch needs a sync on a voter, and then one on this node.
    pub fn assignment_limit_ms(&self) -> i64 {
        2 * self.sync_limit_ms()
    }

    /// Handles a message in which the owner of `slots` hands them over to this node. If this node is importing the
    /// slots, it finishes the migration. Without that, the two nodes would redirect clients to each other.
    pub(super) fn on_handoff(&mut self, facts: &Facts, from: Peer, slots: &SlotSet) {
        let imported: SlotSet = slots.iter().filter(|slot| self.owners.importing.get(slot) == Some(&from)).collect();
        self.assignments.handed_over.add_all(&imported);
        if !imported.is_empty() {
            self.assignments.resumed_at = None;
        }
        self.advance_assignments(facts);
    }

    /// Returns slots to the source whose claim has overtaken this shard's, but keeps their keys and takes them again.
    pub(super) fn resume_import(&mut self, facts: &Facts, slots: &SlotSet, source: Peer) {
        if slots.is_empty() {
            return;
        }
        for slot in slots.iter() {
            self.owners.migrating.remove(&slot);
            self.owners.importing.insert(slot, source);
            self.owners.assign(&mut self.nodes, slot, Some(source));
        }
        self.owners_changed(facts);
        if self.nodes.me().is_master() {
            let name = self.nodes[source].display_name();
            let text =
                format!("Node {name} took a newer epoch before it gave up the slots {slots}. Importing them again.");
            self.log(Level::Notice, text);
            self.assignments.handed_over.add_all(slots);
            self.assignments.resumed_at = Some(facts.now);
            self.ping_replicas(facts);
            self.ping_sources(facts, slots);
        }
    }

    /// Returns true if step 1 is complete, and otherwise advances it.
    fn prepare_to_take(&mut self, facts: &Facts, slot: Slot) -> bool {
        if self.pending_claim.is_some() {
            return false;
        }
        // Without a quorum, an administrator must still be able to assign the slots of lost shards.
        let is_in_charge = self.may_take_epoch(facts) || self.is_followed_by_all_replicas(facts);
        if is_in_charge && self.has_epoch_for(slot) {
            return true;
        }
        if is_in_charge && let Some(epoch) = self.try_to_take_epoch_with_shard(facts) {
            self.log(Level::Notice, format!("configEpoch updated after importing slot {slot}: {epoch}"));
            return false;
        }
        let is_due = |node: &Node| node.pinged.is_none_or(|at| facts.now.since(at) >= PING_INTERVAL_MS);
        for peer in self.linked_peers(|node| node.master == Some(MYSELF) && node.ping_sent.is_none() && is_due(node)) {
            self.ping(facts, peer);
        }
        false
    }

    /// Returns true if every replica has recently answered this master, and none is trying to replace it.
    pub(super) fn is_followed_by_all_replicas(&self, facts: &Facts) -> bool {
        let is_within = |time: Option<Millis>, limit: i64| time.is_some_and(|at| facts.now.since(at) <= limit);
        !self.has_released_lease()
            && self.nodes.replicas_of(MYSELF).all(|(_, node)| {
                is_within(node.acked_ping_sent, self.settings.node_timeout / 2)
                    && !is_within(node.failover_requested_at, self.election_ms())
            })
    }

    /// Returns true if the other nodes would accept this master's claim to the slot. The epochs that they opened while
    /// this master stored its own do not count, or two masters on slow disks could keep overtaking each other.
    pub(super) fn has_epoch_for(&self, slot: Slot) -> bool {
        let (own, newest) = (self.nodes.me().config_epoch, self.newest_epoch());
        let owner_epoch = self.owners.of(slot).map_or(0, |owner| self.nodes[owner].config_epoch);
        own > owner_epoch && (own == newest || self.assignments.claimed_in == (own, newest))
    }

    pub(super) fn on_claim_durable(&mut self, facts: &Facts) {
        self.assignments.claimed_in = (self.nodes.me().config_epoch, self.newest_epoch());
        self.advance_assignments(facts);
    }

    fn replica_wait_ms(&self) -> i64 {
        REPLICA_WAIT_MS.min(self.settings.node_timeout / 10)
    }

    /// Returns the replicas for which step 3 waits. One that is already late costs no further wait. Redis and Valkey
    /// answer a ping before they apply it, so their answer confirms nothing.
    pub fn replicas_to_await(&self, facts: &Facts) -> Vec<Peer> {
        let is_on_time = |node: &Node| node.ping_sent.is_none_or(|at| facts.now.since(at) < self.replica_wait_ms());
        self.linked_peers(|node| node.master == Some(MYSELF) && node.supports_extensions() && is_on_time(node))
    }

    /// Performs step 2.
    pub(super) fn take_slot(&mut self, facts: &Facts, slot: Slot) {
        debug_assert!(self.nodes.me().is_master());
        self.cancel_assignment(slot);
        self.record_import(facts, slot);
        self.owners.importing.remove(&slot);
        self.owners.migrating.remove(&slot);
        self.owners.assign(&mut self.nodes, slot, Some(MYSELF));
        let awaited = self.replicas_to_await(facts);
        let announcement = self.assignments.announcement.get_or_insert_with(|| Announcement {
            slots: SlotSet::default(),
            since: facts.now,
            awaited: Vec::new(),
            held_back: Vec::new(),
        });
        announcement.slots.insert(slot);
        announcement.awaited = awaited;
        self.ping_replicas(facts);
        if self.nodes.me().slots == 1 {
            self.request_lease(facts);
        }
        self.push_action(Action::OwnersChanged);
        self.update_state(facts);
        self.announce_slots_if_due(facts);
    }

    /// Returns true while this master has slots that only its replicas may know of.
    #[inline]
    pub fn awaits_replicas(&self) -> bool {
        self.assignments.announcement.is_some()
    }

    /// Keeps a message that would reveal such slots, and returns any other action. To the receiver, this is a delay of
    /// the network.
    pub(super) fn hold_for_replicas(&mut self, action: Action) -> Option<Action> {
        let Some(announcement) = &mut self.assignments.announcement else { return Some(action) };
        let is_replica = |peer: &Peer| self.nodes.get(*peer).is_some_and(|node| node.master == Some(MYSELF));
        let stays_in_shard = |to: &To| matches!(to, To::Peers(peers) if peers.iter().all(is_replica));
        let has_claim = |body: &Body| body.ping_payload().is_some() || matches!(body, Body::Update { .. });
        match action {
            Action::Send(to, message) if has_claim(&message.body) && !stays_in_shard(&to) => {
                announcement.held_back.push((to, message));
                None
            }
            action => Some(action),
        }
    }

    /// Counts a replica's ping or PONG as its confirmation if it lists the new slots as its master's.
    pub(super) fn record_known_slots(&mut self, sender: Peer, message: &Message) {
        if let Some(announcement) = &mut self.assignments.announcement
            && announcement.slots.iter().all(|slot| message.slots.has(slot) || !self.owners.is_own(slot))
        {
            announcement.awaited.retain(|peer| *peer != sender);
        }
    }

    /// Advances the slots that wait. Called after each ping, PONG and tick.
    pub(super) fn advance_assignments(&mut self, facts: &Facts) {
        self.announce_slots_if_due(facts);
        let is_recent = |time: Option<Millis>, limit: i64| time.is_some_and(|at| facts.now.since(at) < limit);
        if !self.assignments.handed_over.is_empty() && !is_recent(self.assignments.retried_at, self.replica_wait_ms()) {
            // The source may be about to announce slots that it got from this master. Overtaking it in turn could make
            // the two alternate for ever.
            let defers_to_source = is_recent(self.assignments.resumed_at, 2 * self.replica_wait_ms());
            self.take_handed_over_slots(facts, defers_to_source);
            self.back_off_if_waiting_long(facts);
        }
        if self.assignments.handed_over.is_empty() {
            (self.assignments.waiting_since, self.assignments.retried_at) = (None, None);
        }
    }

    fn take_handed_over_slots(&mut self, facts: &Facts, defers_to_source: bool) {
        for slot in std::mem::take(&mut self.assignments.handed_over).iter() {
            if !self.nodes.me().is_master() || self.owners.is_own(slot) || !self.owners.importing.contains_key(&slot) {
                continue;
            }
            if (!defers_to_source || self.owners.is_released(slot)) && self.prepare_to_take(facts, slot) {
                self.take_slot(facts, slot);
            } else {
                self.assignments.handed_over.insert(slot);
            }
        }
    }

    fn back_off_if_waiting_long(&mut self, facts: &Facts) {
        let since = *self.assignments.waiting_since.get_or_insert(facts.now);
        let is_long = facts.now.since(since) >= LONG_WAIT_MS && !self.assignments.handed_over.is_empty();
        if is_long && self.assignments.retried_at.replace(facts.now).is_none() {
            let reason = match self.pending_claim {
                Some(_) => "its new config epoch is on disk",
                None => {
                    "a quorum of the voters or all of its replicas answer. Remove lost replicas with CLUSTER FORGET"
                }
            };
            let slots = &self.assignments.handed_over;
            self.log(Level::Warning, format!("This node cannot take the imported slots {slots} until {reason}."));
        }
    }

    fn announce_slots_if_due(&mut self, facts: &Facts) {
        let Some(announcement) = &self.assignments.announcement else { return };
        let is_late = facts.now.since(announcement.since) >= self.replica_wait_ms();
        let is_awaited = |peer: &Peer| announcement.awaited.contains(peer);
        if is_late || !self.linked_peers(|node| node.master == Some(MYSELF)).iter().any(is_awaited) {
            self.announce_slots(facts);
        }
    }

    /// Performs step 3.
    pub(super) fn announce_slots(&mut self, facts: &Facts) {
        let Some(announcement) = self.assignments.announcement.take() else { return };
        // Write nodes.conf first, so that this node still owns the slots if the process is killed. Only a change of the
        // epoch justifies the cost of an fsync.
        self.push_action(Action::SaveConfig { sync: false });
        for (to, mut message) in announcement.held_back {
            // The message may arrive after a later one on the other link, and would then seem to give slots up.
            if message.master.is_none() && message.config_epoch == self.nodes.me().config_epoch {
                message.slots = self.owners.slots_of(MYSELF);
            }
            self.push_action(Action::Send(to, message));
        }
        self.broadcast_pong(facts, |_| true);
        self.ping_sources(facts, &announcement.slots);
    }
}
