//! Keys by slot: counting and listing them, deleting the keys of lost slots, and redirecting blocked clients.
//!
//! Invariant: if this node owns or imports a lost slot again, its old keys are all deleted when that change is handled,
//! at the end of the running execution unit.
//!
//! Counterpart in C Redis: `countKeysInSlot`, `getKeysInSlot`, `delKeysInSlot`, `clusterRedirectBlockedClientIfNeeded`.

use redstart_coordination::cluster::{MYSELF, Slot, SlotSet};
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_store::call::{ClientRef, CmdError, DbId, Effects};
use redstart_store::command::spec::WRITE;
use redstart_store::keyspace::{Db, EntryRef, Keyspace, Removal, discard};

use super::route::Redirect;
use super::slot_records;
use crate::Server;
use crate::client::Flags;
use crate::exec::pause::PausePurpose;

/// The time per event loop iteration for deleting the keys of slots that this node has lost. `KEYS_PER_BATCH` keys are
/// deleted between two clock reads.
const SLICE_NS: u64 = 200_000;
const KEYS_PER_BATCH: usize = 16;

/// Returns the slots that have keys.
pub(super) fn filled_slots(ks: &Keyspace) -> SlotSet {
    let used_dbs = ks.dbs().iter().filter(|db| !db.is_empty());
    used_dbs.flat_map(|db| Slot::all().filter(|slot| db.entries.count_in_slot(slot.index()) > 0)).collect()
}

/// Returns the slots that have keys, except those whose keys are only left from an atomic slot migration.
pub(super) fn slots_to_keep(srv: &Server) -> SlotSet {
    let mut slots = filled_slots(&srv.ks);
    slots.subtract(&slot_records::outdated_slots(srv));
    slots
}

/// Returns an error if the loaded data has keys in a database that the clients of this cluster cannot select.
pub(super) fn check_databases(ks: &Keyspace) -> Result<(), String> {
    let last_used = ks.dbs().iter().rposition(|db| !db.is_empty());
    let Some(db) = last_used.filter(|db| *db >= ks.selectable_databases) else { return Ok(()) };
    let allowed = match ks.selectable_databases {
        1 => "0".to_owned(),
        count => format!("0 to {}", count - 1),
    };
    Err(format!(
        "This cluster node supports only DB {allowed}. DB {db} has keys: set 'cluster-databases' to at least {} on \
         all nodes. Exiting.",
        db + 1
    ))
}

/// The hash slots that this node no longer owns and whose keys are being deleted incrementally.
pub(super) struct Dropping {
    pub(super) slots: SlotSet,
    /// True if the replicas and the AOF have been told about all of `slots`.
    pub(super) is_published: bool,
    /// True if more keys can be deleted right away, so the event loop must not sleep. False while deletion is paused.
    pub(super) can_continue: bool,
}

/// Returns the number of keys of a slot in one database.
pub(super) fn count_in_database(srv: &Server, db: DbId, slot: Slot) -> usize {
    if srv.is_dropped(slot) { 0 } else { srv.ks.db(db).entries.count_in_slot(slot.index()) }
}

impl Server {
    /// Returns the number of keys of a slot in all databases.
    pub fn keys_in_slot(&self, slot: Slot) -> usize {
        if self.is_dropped(slot) { 0 } else { self.ks.count_in_slot(slot) }
    }

    /// Returns up to `count` keys of a slot in one database.
    pub fn some_keys_in_slot(&self, db: DbId, slot: Slot, count: usize) -> impl ExactSizeIterator<Item = &[u8]> {
        let count = if self.is_dropped(slot) { 0 } else { count };
        self.ks.db(db).entries.entries_in_slot(slot.index(), count).into_iter().map(EntryRef::key)
    }

    /// Returns true if this node has keys, not counting those of lost slots that are still being deleted.
    pub fn has_keys(&self) -> bool {
        let dropping = self.cluster.as_ref().and_then(|node| node.dropping.as_ref());
        let being_dropped: usize =
            dropping.map_or(0, |dropping| dropping.slots.iter().map(|slot| self.ks.count_in_slot(slot)).sum());
        self.ks.total_keys() > being_dropped
    }

    fn is_dropped(&self, slot: Slot) -> bool {
        if self.cluster.is_none() {
            return false;
        }
        let is_lost_by_master = self.replication.is_replica() && self.replication.slot_records.is_lost(slot);
        self.is_dropping(slot) || is_lost_by_master && self.ks.dbs()[0].entries.is_slot_hidden(slot.index())
    }

    fn is_dropping(&self, slot: Slot) -> bool {
        self.cluster.iter().flat_map(|node| &node.dropping).any(|dropping| dropping.slots.has(slot))
    }

    /// Schedules the keys of these slots for deletion in later event loop iterations.
    pub(super) fn drop_keys_of(&mut self, slots: &SlotSet) {
        let count = |slot: Slot| self.ks.count_in_slot(slot);
        let filled: SlotSet = slots.iter().filter(|slot| count(*slot) > 0 && !self.is_dropped(*slot)).collect();
        let Some(node) = self.cluster.as_mut().filter(|_| !filled.is_empty()) else { return };
        let keys: usize = filled.iter().map(count).sum();
        log::warn!("Deleting {keys} keys of slots that another node now owns: {filled}");
        let nothing = || Dropping { slots: SlotSet::default(), is_published: false, can_continue: true };
        let dropping = node.dropping.get_or_insert_with(nothing);
        dropping.slots.add_all(&filled);
        dropping.is_published = false;
        slot_records::hide_foreign_keys(self);
    }

    /// Deletes keys of slots that this node no longer owns, for a bounded time.
    pub(super) fn continue_dropping_keys(&mut self) {
        // Delete nothing while writes are paused, because the replication offset must not advance then. A replica
        // deletes nothing either: it receives the deletions from its master.
        let may_change = self.between_units().is_some() && !self.pause.freezes_dataset();
        let Some(node) = &mut self.cluster else { return };
        if !node.core.nodes().me().is_master() {
            node.dropping = None;
            return slot_records::hide_foreign_keys(self);
        }
        let may_change = may_change && !node.core.awaits_term();
        let Some(dropping) = &mut node.dropping else { return };
        dropping.can_continue = may_change;
        if may_change && !dropping.is_published {
            // The replicas must learn that the slots are lost before they delete any key.
            slot_records::publish(self);
        }
        let start = ticks();
        while may_change && ns_since(start) < SLICE_NS {
            let dropping = self.cluster.as_ref().and_then(|node| node.dropping.as_ref());
            let Some(slot) = dropping.and_then(|dropping| dropping.slots.iter().next()) else { return };
            if self.drop_keys_in_slot(slot, KEYS_PER_BATCH) == 0 {
                self.finish_dropping_slot(slot);
            }
        }
    }

    /// Removes a lost slot from the set of slots to empty, once all its keys are deleted.
    fn finish_dropping_slot(&mut self, slot: Slot) {
        let Some(node) = &mut self.cluster else { return };
        if let Some(dropping) = &mut node.dropping {
            dropping.slots.remove(slot);
        }
        if node.dropping.take_if(|dropping| dropping.slots.is_empty()).is_some() {
            slot_records::hide_foreign_keys(self);
        }
    }

    /// Deletes up to `count` keys of a slot, from the first database that has any. Returns the number of keys deleted.
    fn drop_keys_in_slot(&mut self, slot: Slot, count: usize) -> usize {
        let has_keys = |db: &Db| db.entries.count_in_slot(slot.index()) > 0;
        let Some(db) = self.ks.dbs().iter().position(has_keys).map(|index| DbId(index as u32)) else { return 0 };
        let keys = self.ks.stored_keys_in_slot(db, slot, count);
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        for key in &keys {
            let Some(removed) = self.ks.remove(db, key, Removal::Migrated) else { continue };
            discard(removed, true, &mut fx);
            fx.dirty += 1;
            fx.also_propagate(db, &[b"DEL", key]);
            fx.touch(db, key);
        }
        self.drain_server_side(&mut fx);
        keys.len()
    }

    /// Handles a change of slot ownership or of the cluster state.
    pub(crate) fn owners_changed(&mut self) {
        self.leave_lost_channels();
        self.purge_reacquired_slots();
        slot_records::hide_foreign_keys(self);
        self.reset_costs_of_lost_slots();
        let waiting = self.blocking.clients();
        for client_ref in waiting {
            if let Some(error) = self.blocked_client_redirect(client_ref) {
                self.reject_blocked(client_ref, &error);
            }
        }
    }

    /// Deletes the leftover keys of slots that this node owns or imports again, before any client can see them.
    fn purge_reacquired_slots(&mut self) {
        let Some(node) = &self.cluster else { return };
        let Some(dropping) = &node.dropping else { return };
        let owners = node.core.owners();
        let comes_back = |slot: &Slot| owners.of(*slot) == Some(MYSELF) || owners.importing.contains_key(slot);
        let back: Vec<Slot> = dropping.slots.iter().filter(comes_back).collect();
        for slot in back {
            while self.drop_keys_in_slot(slot, KEYS_PER_BATCH) > 0 {}
            self.finish_dropping_slot(slot);
            debug_assert!(self.ks.count_in_slot(slot) == 0 && !self.is_dropping(slot));
        }
    }

    /// Returns the error for a blocked client whose keys are no longer served by this node.
    fn blocked_client_redirect(&self, client_ref: ClientRef) -> Option<CmdError> {
        let core = &self.cluster.as_ref()?.core;
        let client = self.clients.get(client_ref.index)?;
        let blocked = client.blocked.as_ref()?;
        let reads =
            client.flags.contains(Flags::READONLY) && !self.registry.entry(blocked.command_id()).spec.flags.has(WRITE);
        let (owners, me) = (core.owners(), core.nodes().me());
        let redirect = blocked.keys().map(Slot::of).find_map(|slot| match owners.of(slot) {
            _ if owners.importing.contains_key(&slot) && (me.is_master() || reads) => None,
            None => Some(Redirect::NotServed),
            Some(owner) if owner == MYSELF || reads && me.master == Some(owner) => None,
            Some(owner) => Some(Redirect::Moved(slot, owner)),
        });
        // During a manual failover, do not report CLUSTERDOWN. The client is redirected, if needed, when it ends.
        let is_down = !core.state().is_ok && !self.pause.is_on_for(PausePurpose::Failover);
        let why = match redirect {
            Some(moved @ Redirect::Moved(..)) => moved,
            // Report CLUSTERDOWN even with `cluster-allow-reads-when-down`: only a write could unblock the client.
            _ if is_down => Redirect::IsDown,
            other => other?,
        };
        Some(self.redirection(why, self.transport_of(client)))
    }
}
