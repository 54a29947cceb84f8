//! Replicating a Redis 8 or Valkey 9 master during an atomic slot migration.
//!
//! This server does not start such migrations, but it encounters them in replication streams and files:
//!
//! | | Redis | Valkey |
//! |---|---|---|
//! | start and end | `CLUSTER SYNCSLOTS CONF ASM-TASK` | `CLUSTER SYNCSLOTS ESTABLISH` and `FINISH`, on the target only |
//! | imported keys | ordinary writes, and RESTORE without a checksum | ordinary writes |
//! | cleanup | TRIMSLOTS | UNLINK |
//! | in a snapshot | the aux field `cluster-asm-task` | an opcode, which the reader reports as an aux field |
//!
//! This module runs these commands and tracks unfinished migrations. A replica that takes over in the middle of a
//! migration holds an outdated copy of slots that another node serves, and must delete that copy.
//!
//! Invariant: deletions are propagated as DEL, which every server can replay.
//!
//! Counterpart in C Redis: the replica's part of `cluster_asm.c`; in Valkey, of `cluster_migrateslots.c`.

use std::collections::BTreeMap;

use super::commands::{core, slot_of};
use super::keys::filled_slots;
use crate::call::effects::Replicate;
use crate::call::{Args, Call, CmdError, CmdResult, DbId};
use crate::cluster::admin::SetSlotAction;
use crate::cluster::{MYSELF, Slot, SlotSet};
use crate::keyspace::{Removal, discard, event};
use crate::rdb::SLOT_IMPORT_FIELD;
use crate::server::Server;

/// The atomic slot migrations, by id, whose leftover keys have not been deleted from this dataset yet.
#[derive(Debug, Default)]
pub struct AtomicMigrations(BTreeMap<Vec<u8>, Migration>);

#[derive(Debug)]
struct Migration {
    slots: SlotSet,
    /// True if the migration has ended, but the master's TRIMSLOTS, which deletes the leftover keys, has not arrived
    /// yet.
    awaits_trim: bool,
}

impl AtomicMigrations {
    /// Records the atomic slot migration that an RDB aux field describes, if any.
    pub fn read_aux_field(&mut self, name: &[u8], value: &[u8]) {
        if name == b"cluster-asm-task" {
            self.update_redis_task(value, None);
        } else if name == SLOT_IMPORT_FIELD {
            let words: Vec<&[u8]> = value.split(|byte| *byte == b' ').collect();
            if let Some((id, ranges)) = words.split_first()
                && let Some(slots) = SlotSet::parse(ranges)
            {
                log::warn!(
                    "This snapshot was saved during an atomic slot migration to this node. It may hold \
                            only some keys of slots {slots}."
                );
                self.start(id, slots);
            }
        }
    }

    fn start(&mut self, id: &[u8], slots: SlotSet) {
        self.0.insert(id.to_vec(), Migration { slots, awaits_trim: false });
    }

    /// Applies a Redis migration task, given as `id:source:target:operation:state:ranges`. `filled` holds the slots
    /// that have keys, if that is known.
    fn update_redis_task(&mut self, task: &[u8], filled: Option<&SlotSet>) {
        let fields: Vec<&[u8]> = task.split(|byte| *byte == b':').collect();
        let [id, _, _, operation, state, ranges, ..] = fields[..] else { return };
        let ranges: Vec<&[u8]> = ranges.split(|byte| *byte == b' ').collect();
        let Some(slots) = SlotSet::parse(&ranges) else { return };
        let keeps_slots = match state {
            b"completed" => operation == b"import",
            b"failed" | b"canceled" => operation != b"import",
            _ => return self.start(id, slots),
        };
        self.0.remove(id);
        // Wait for TRIMSLOTS only for slots that have keys, because the master may send none for empty slots.
        let slots: SlotSet = slots.iter().filter(|slot| filled.is_some_and(|filled| filled.has(*slot))).collect();
        if !keeps_slots && !slots.is_empty() {
            self.0.insert(id.to_vec(), Migration { slots, awaits_trim: true });
        }
    }

    fn on_trim(&mut self, trimmed: &SlotSet) {
        self.0.retain(|_, migration| {
            if migration.awaits_trim {
                migration.slots.subtract(trimmed);
            }
            !migration.slots.is_empty()
        });
    }
}

/// Parses the arguments from `first` up to `end` as pairs of a first and a last slot.
fn parse_ranges(args: Args<'_>, first: usize, end: usize) -> Result<SlotSet, CmdError> {
    let mut slots = SlotSet::default();
    for at in (first..end - 1).step_by(2) {
        let (from, to) = (slot_of(args.get(at))?, slot_of(args.get(at + 1))?);
        if from > to {
            return Err(CmdError::text(format!("ERR start slot number {from} is greater than end slot number {to}")));
        }
        slots.insert_range(from, to);
    }
    Ok(slots)
}

/// Handles CLUSTER SYNCSLOTS. Most of its subcommands are exchanged between the source and target masters of a slot
/// migration, and Valkey propagates them to replicas unfiltered.
pub fn sync_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if !call.caller.must_obey() {
        core(srv)?;
        return Err(CmdError::Fixed(
            "ERR This node does not support atomic slot migration. Move the slots with CLUSTER SETSLOT and MIGRATE.",
        ));
    }
    let args = call.args;
    let after = |word: &str| (3..args.len() - 1).find(|at| args.is(*at, word)).map(|at| at + 1);
    let migrations = &mut srv.replication.atomic_migrations;
    if let (true, Some(task)) = (args.is(2, "CONF"), after("ASM-TASK")) {
        migrations.update_redis_task(args.get(task), Some(&filled_slots(&srv.ks)));
    } else if let (true, Some(id), Some(first)) = (args.is(2, "ESTABLISH"), after("NAME"), after("SLOTSRANGE")) {
        let end = (first..args.len()).find(|at| args.int(*at).is_err()).unwrap_or(args.len());
        migrations.start(args.get(id), parse_ranges(args, first, end)?);
    } else if let (true, Some(id)) = (args.is(2, "FINISH"), after("NAME")) {
        migrations.0.remove(args.get(id));
    }
    call.reply.ok();
    Ok(())
}

/// Handles `TRIMSLOTS RANGES count first last [first last ...]`.
pub fn trim_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    // Skip the ownership check for a command from the master or the AOF. The master's view of who owns a slot may be
    // newer than this node's.
    let owners = if call.caller.must_obey() { None } else { Some(core(srv)?.owners()) };
    if !call.args.is(1, "RANGES") {
        return Err(CmdError::Fixed("ERR missing ranges argument"));
    }
    if call.args.int(2)?.checked_mul(2) != Some(call.args.len() as i64 - 3) {
        return Err(CmdError::Fixed("ERR invalid number of ranges"));
    }
    let slots = parse_ranges(call.args, 3, call.args.len())?;
    if let Some(slot) = owners.and_then(|owners| slots.iter().find(|slot| owners.is_own(*slot))) {
        return Err(CmdError::text(format!("ERR the slot {slot} is served by this node")));
    }
    // The keys still exist on another node, so no keyspace event is sent.
    delete_slots(srv, call, &slots, true, false);
    srv.replication.atomic_migrations.on_trim(&slots);
    call.reply.ok();
    Ok(())
}

/// Handles `CLUSTER FLUSHSLOT slot [ASYNC|SYNC]`.
pub fn flush_slot(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if !call.caller.must_obey() {
        core(srv)?;
    }
    let slots: SlotSet = std::iter::once(slot_of(call.arg(2))?).collect();
    let lazy = match call.args.len() {
        3 => srv.config.lazyfree_lazy_user_flush,
        4 if call.args.is(3, "ASYNC") => true,
        4 if call.args.is(3, "SYNC") => false,
        _ => return Err(CmdError::Syntax),
    };
    delete_slots(srv, call, &slots, lazy, true);
    call.reply.ok();
    Ok(())
}

/// Deletes the keys of `slots` in all databases. The deletion is not incremental, because the next command of the
/// replication stream may add keys to one of these slots.
fn delete_slots(srv: &mut Server, call: &mut Call<'_>, slots: &SlotSet, lazy: bool, notify: bool) {
    call.fx.replicate = Replicate::Rewritten;
    let why = if notify { Removal::Deleted } else { Removal::Migrated };
    let mut deleted = 0;
    for db in (0..srv.ks.dbs().len() as u32).map(DbId) {
        let entries = &srv.ks.db(db).entries;
        let keys: Vec<Box<[u8]>> = if srv.ks.settings.cluster {
            let in_slots = slots.iter().flat_map(|slot| entries.entries_in_slot(slot.index(), usize::MAX));
            in_slots.map(|entry| entry.key().into()).collect()
        } else {
            // A standalone replica of a cluster node does not index its keys by slot, so scan all keys.
            entries.iter().filter(|entry| slots.has(Slot::of(entry.key()))).map(|entry| entry.key().into()).collect()
        };
        for key in keys {
            let Some(removed) = srv.ks.remove(db, &key, why) else { continue };
            discard(removed, lazy, call.fx);
            call.fx.also_propagate(db, &[b"DEL", &key]);
            call.fx.touch(db, &key);
            if notify {
                call.fx.notify(db, event::DEL, &key);
            }
            deleted += 1;
        }
    }
    call.fx.dirty += deleted;
    if deleted > 0 {
        let command = if notify { "CLUSTER FLUSHSLOT" } else { "TRIMSLOTS" };
        log::info!("{command} deleted {deleted} keys of slots {slots}.");
    }
}

impl Server {
    /// Once this node is a master, deletes the keys that unfinished atomic migrations left in slots that other nodes
    /// own.
    pub(super) fn abort_atomic_migrations(&mut self) {
        if self.replication.atomic_migrations.0.is_empty() || self.replication.is_replica() {
            return;
        }
        let facts = self.cluster_facts();
        let Some(node) = self.cluster.as_mut().filter(|node| node.core.nodes().me().is_master()) else { return };
        let migrations = std::mem::take(&mut self.replication.atomic_migrations.0);
        let is_foreign = |slot: &Slot| node.core.owners().of(*slot).is_some_and(|owner| owner != MYSELF);
        let foreign: SlotSet =
            migrations.values().flat_map(|migration| migration.slots.iter()).filter(is_foreign).collect();
        // A new master marks other nodes' slots as importing if it has keys for them, because it may hold the only
        // copy. These keys are only leftovers of a migration, so clear that mark.
        for slot in foreign.iter() {
            if node.core.owners().importing.contains_key(&slot) {
                node.core.apply_replicated_setslot(&facts, slot, SetSlotAction::Stable);
            }
        }
        if !foreign.is_empty() {
            log::warn!(
                "The atomic migration of slots {foreign} was interrupted by a failover. The slots are not \
                 imported, and their keys are deleted from this node."
            );
            self.drop_keys_of(&foreign);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracked(migrations: &AtomicMigrations) -> Vec<usize> {
        migrations.0.values().flat_map(|migration| migration.slots.iter()).map(Slot::index).collect()
    }

    #[test]
    fn redis_task_is_tracked_until_its_keys_are_owned_or_trimmed() {
        let filled = SlotSet::parse(&[b"7"]).unwrap();
        let cases: [(&str, &[usize]); 6] = [
            ("import:completed", &[]),
            ("import:failed", &[7]),
            ("import:canceled", &[7]),
            ("migrate:completed", &[7]),
            ("migrate:failed", &[]),
            ("migrate:canceled", &[]),
        ];
        for (end, left) in cases {
            let mut migrations = AtomicMigrations::default();
            migrations.read_aux_field(b"cluster-asm-task", b"id:a:b:import:accumulate-buffer:7-8 10-10");
            migrations.on_trim(&filled);
            assert_eq!(tracked(&migrations), [7, 8, 10]);
            migrations.update_redis_task(format!("id:a:b:{end}:7-8 10-10").as_bytes(), Some(&filled));
            assert_eq!(tracked(&migrations), left, "{end}");
            migrations.on_trim(&filled);
            assert!(migrations.0.is_empty(), "{end}");
        }
    }
}
