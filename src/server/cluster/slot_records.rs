//! [`SlotRecords`]: the slots whose keys are in the dataset only because of an unfinished atomic slot migration.
//!
//! The records are part of the dataset: snapshots store them, and a master propagates their changes. Every node hides
//! the keys of a recorded slot that its shard does not own. A node that becomes a master, or restarts as one, deletes
//! these keys, because they are an outdated copy. A snapshot that is older than the migration has no record of it, so
//! every snapshot also lists the slots of its shard.
//!
//! | | Redstart | Redis | Valkey |
//! |---|---|---|---|
//! | start and end | a marker, see [`MARKER`] | `CLUSTER SYNCSLOTS CONF ASM-TASK` | `CLUSTER SYNCSLOTS ESTABLISH` and `FINISH` |
//! | cleanup | DEL | TRIMSLOTS | UNLINK |
//! | in a snapshot | the aux field `slot-import` | the aux field `cluster-asm-task` | an opcode, read as `slot-import` |
//!
//! Invariant: this node propagates a change of the records only as a marker, which every server can replay.
//!
//! Counterpart in C Redis: the replica's part of `cluster_asm.c`; in Valkey, of `cluster_migrateslots.c`.

use std::collections::BTreeMap;

use redstart_coordination::cluster::slot_migration::{JobName, Outcome, State};
use redstart_coordination::cluster::{Cluster, MYSELF, NodeId, Slot, SlotSet};
use redstart_coordination::repl::freshness::DataSource;
use redstart_store::call::effects::{PropagationBuffer, Replicate, Targets};
use redstart_store::call::{Args, Call, CmdError, CmdResult, DbId};
use redstart_store::config::AppendFsync;
use redstart_store::keyspace::{Removal, discard, event};
use redstart_store::rdb::{ORIGIN_FIELD, SLOT_IMPORT_FIELD};

use super::commands::{core, slot_of};
use super::keys::filled_slots;
use super::slot_migration::{import, on_flush, update};
use crate::Server;
use crate::exec::propagate::Wrap;

/// A marker is the command `EXISTS "<MARKER>start <name> <ranges>"` or `EXISTS "<MARKER>finish <name> <outcome>
/// <message>"`. Redis may reject CLUSTER SYNCSLOTS from a master or an AOF, but runs EXISTS without any effect. No
/// client can forge a marker, because EXISTS is never propagated otherwise.
const MARKER: &str = "redstart:slot-migration ";
/// The name of the record for the slots that the master has lost and whose keys it is deleting.
const LOST: &[u8] = b"lost";
/// Precedes a job's name in the name of the record for the slots that the master is handing over. The master may fail
/// before it learns that it has lost them.
const HANDOVER: &[u8] = b"handover-";

#[derive(Debug, Default)]
pub struct SlotRecords {
    /// The records, by the name of their migration.
    by_name: BTreeMap<Vec<u8>, Record>,
    /// The shard that saved the loaded snapshot, and the slots that it owned then.
    origin: Option<(NodeId, SlotSet)>,
}

#[derive(Debug)]
struct Record {
    slots: SlotSet,
    /// True if the migration has ended, but the master's TRIMSLOTS, which deletes the leftover keys, has not arrived
    /// yet.
    awaits_trim: bool,
    /// True if a Redis master is moving the slots to another node.
    is_export: bool,
    /// True if this node made the record and has been a master since. It then deletes the keys without the record.
    is_own: bool,
}

impl SlotRecords {
    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(super) fn has(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(name)
    }

    /// Returns true if the master has lost this slot and is deleting its keys.
    pub(super) fn is_lost(&self, slot: Slot) -> bool {
        self.by_name.get(LOST).is_some_and(|record| record.slots.has(slot))
    }

    /// Returns each record as the value of the aux field `slot-import`.
    pub fn aux_values(&self) -> Vec<String> {
        self.by_name.iter().map(|(name, record)| format!("{} {}", name.escape_ascii(), record.slots)).collect()
    }

    /// Like `aux_values`, without the slots of a handover, whose keys are still complete and current.
    pub fn aux_values_of_copies(&self) -> Vec<String> {
        self.aux_values().into_iter().filter(|value| !value.as_bytes().starts_with(HANDOVER)).collect()
    }

    /// Returns the slots that this node's shard has lost to other nodes since it saved the loaded snapshot. The keys in
    /// a snapshot of another shard may be the only copy, so no slot counts as lost then.
    pub(super) fn lost_since_snapshot(&self, core: &Cluster, source: DataSource) -> SlotSet {
        let (master, owners) = (core.shard_master(), core.owners());
        // A replica has no importing marks, so the keys in its AOF may belong to a slot that is moving back.
        if !core.nodes().me().is_master() && source.is_aof() {
            return SlotSet::default();
        }
        let origin = self.origin.iter().filter(|(shard, _)| core.nodes().me().shard == Some(*shard));
        let is_lost =
            |slot: &Slot| owners.of(*slot).is_some_and(|owner| owner != master) && !owners.importing.contains_key(slot);
        origin.flat_map(|(_, slots)| slots.iter()).filter(is_lost).collect()
    }

    /// Returns true if this node's shard has received no slot since it saved the loaded snapshot.
    pub(super) fn snapshot_covers_shard(&self, core: &Cluster) -> bool {
        let mut received = core.owners().slots_of(core.shard_master());
        if let Some((_, saved)) = &self.origin {
            received.subtract(saved);
        }
        received.is_empty()
    }

    /// Records the atomic slot migration or the origin that an RDB aux field describes, if any.
    pub fn read_aux_field(&mut self, name: &[u8], value: &[u8]) {
        if name == b"cluster-asm-task" {
            self.update_redis_task(value, None);
        } else if name == ORIGIN_FIELD {
            let words: Vec<&[u8]> = value.split(|byte| *byte == b' ').collect();
            self.origin =
                words.split_first().and_then(|(shard, ranges)| NodeId::parse(shard).zip(SlotSet::parse(ranges)));
        } else if name == SLOT_IMPORT_FIELD
            && let Some(record) = self.start_from_text(value)
            && !value.starts_with(LOST)
            && !value.starts_with(HANDOVER)
        {
            log::warn!(
                "This snapshot was saved during an atomic slot migration to this node. It may hold only some keys \
                     of slots {}.",
                record.slots
            );
        }
    }

    /// Adds the record that is given as `name ranges`.
    fn start_from_text(&mut self, text: &[u8]) -> Option<&Record> {
        let words: Vec<&[u8]> = text.split(|byte| *byte == b' ').collect();
        let (name, ranges) = words.split_first().filter(|(name, _)| name.is_ascii())?;
        self.start(name, SlotSet::parse(ranges)?);
        self.by_name.get(*name)
    }

    fn start(&mut self, name: &[u8], slots: SlotSet) {
        self.by_name.insert(name.to_vec(), Record { slots, awaits_trim: false, is_export: false, is_own: false });
    }

    /// Applies a Redis migration task, given as `id:source:target:operation:state:ranges`. `filled` holds the slots
    /// that have keys, if that is known. Returns the name and the outcome of a task that has ended.
    fn update_redis_task(&mut self, task: &[u8], filled: Option<&SlotSet>) -> Option<(JobName, Outcome)> {
        let fields: Vec<&[u8]> = task.split(|byte| *byte == b':').collect();
        let [id, _, _, operation, state, ranges, ..] = fields[..] else { return None };
        let ranges: Vec<&[u8]> = ranges.split(|byte| *byte == b' ').collect();
        let slots = SlotSet::parse(&ranges).filter(|_| id.iter().all(u8::is_ascii_graphic))?;
        let is_export = operation != b"import";
        let (outcome, keeps_slots) = match state {
            b"completed" => (Outcome::Success, !is_export),
            b"failed" => (Outcome::Failed, is_export),
            b"canceled" => (Outcome::Cancelled, is_export),
            _ => {
                self.by_name.insert(id.to_vec(), Record { slots, awaits_trim: false, is_export, is_own: false });
                return None;
            }
        };
        self.by_name.remove(id);
        // Wait for TRIMSLOTS only for slots that have keys, because the master may send none for empty slots.
        let slots: SlotSet = slots.iter().filter(|slot| filled.is_some_and(|filled| filled.has(*slot))).collect();
        if !keeps_slots && !slots.is_empty() {
            self.by_name.insert(id.to_vec(), Record { slots, awaits_trim: true, is_export, is_own: false });
        }
        Some((JobName::parse(id)?, outcome))
    }

    fn on_trim(&mut self, trimmed: &SlotSet) {
        self.by_name.retain(|_, record| {
            if record.awaits_trim {
                record.slots.subtract(trimmed);
            }
            !record.slots.is_empty()
        });
    }
}

/// Called when the AOF imports a key. With `appendfsync always`, the AOF also has the deletions of any later move, so the
/// keys that remain in this slot are not outdated. They belong to a move back to this node that nodes.conf has lost in a
/// power failure. With `min-replicas-to-ack`, no slot moves key by key.
pub(crate) fn on_replayed_import(srv: &mut Server, key: &[u8]) {
    if srv.config.appendfsync == AppendFsync::Always && srv.config.min_replicas_to_ack == 0 {
        srv.replication.slot_records.origin.iter_mut().for_each(|(_, slots)| slots.remove(Slot::of(key)));
    }
}

/// Returns true if this node has loaded keys of slots that its shard has given away since. It may delete those keys.
pub(crate) fn has_keys_of_moved_slots(srv: &Server) -> bool {
    let lost = srv
        .cluster
        .as_ref()
        .map(|node| srv.replication.slot_records.lost_since_snapshot(&node.core, srv.persistence.source));
    lost.is_some_and(|lost| lost.intersects(&filled_slots(&srv.ks)))
}

/// Returns the value of [`ORIGIN_FIELD`] for a new snapshot, if this node's shard has slots.
pub(crate) fn origin_value(srv: &Server) -> Option<String> {
    let core = &srv.cluster.as_ref()?.core;
    let (shard, slots) = (core.nodes().me().shard?, core.owners().slots_of(core.shard_master()));
    (!slots.is_empty() && !core.awaits_former_owner()).then(|| format!("{shard} {slots}"))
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

/// Handles CLUSTER SYNCSLOTS from a master or an AOF. Most of its subcommands are exchanged between the source and the
/// target of a migration, and Valkey propagates them to replicas unfiltered.
pub(super) fn sync_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    let after = |word: &str| (3..args.len() - 1).find(|at| args.is(*at, word)).map(|at| at + 1);
    let text = |word: &str| after(word).map(|at| String::from_utf8_lossy(args.get(at))).unwrap_or_default();
    let mut change = None;
    if let (true, Some(task)) = (args.is(2, "CONF"), after("ASM-TASK")) {
        let ended = srv.replication.slot_records.update_redis_task(args.get(task), Some(&filled_slots(&srv.ks)));
        if let Some((name, outcome)) = ended {
            let message = if outcome == Outcome::Failed { "The master's log has the reason" } else { "" };
            update(srv, |core, facts| core.finish_followed_import(facts, name, outcome, message));
        }
        on_change(srv);
    } else if let (true, Some(first)) = (args.is(2, "ESTABLISH"), after("SLOTSRANGE")) {
        let end = (first..args.len()).find(|at| args.int(*at).is_err()).unwrap_or(args.len());
        change = Some(format!("start {} {}", text("NAME"), parse_ranges(args, first, end)?));
    } else if args.is(2, "FINISH") {
        change = Some(format!("finish {} {} {}", text("NAME"), text("STATE"), text("MESSAGE")));
    }
    if let Some(marker) = change.map(|change| format!("{MARKER}{change}")) {
        apply_marker(srv, marker.as_bytes());
        call.fx.also_propagate(call.db(), &[b"EXISTS", marker.as_bytes()]);
    }
    call.reply.ok();
    Ok(())
}

/// Returns the argument of the marker that starts the record with this aux value.
pub(crate) fn start_marker(aux_value: &str) -> String {
    format!("{MARKER}start {aux_value}")
}

/// Returns true if the arguments of EXISTS from a master or an AOF make it a marker.
pub(crate) fn is_marker(args: Args<'_>) -> bool {
    args.len() == 2 && args.get(1).starts_with(MARKER.as_bytes())
}

/// Changes the records as the argument of a marker says.
pub(crate) fn apply_marker(srv: &mut Server, marker: &[u8]) {
    let change = &marker[MARKER.len()..];
    if let Some(record) = change.strip_prefix(b"start ") {
        let started = srv.replication.slot_records.start_from_text(record);
        if let Some(slots) = started.filter(|_| record.starts_with(LOST)).map(|record| record.slots.clone()) {
            update(srv, |core, facts| core.record_slots_lost_by_master(facts, &slots));
        }
    } else if let [b"finish", name, outcome, message] = change.splitn(4, |byte| *byte == b' ').collect::<Vec<_>>()[..] {
        srv.replication.slot_records.by_name.remove(name);
        let outcome = if outcome.eq_ignore_ascii_case(b"success") { Outcome::Success } else { Outcome::Failed };
        if let Some(name) = JobName::parse(name) {
            let message = String::from_utf8_lossy(message);
            update(srv, |core, facts| core.finish_followed_import(facts, name, outcome, &message));
        }
    }
    on_change(srv);
}

/// Applies a marker, and passes it to the AOF and, on a master, to the replicas.
pub(crate) fn propagate_marker(srv: &mut Server, marker: &[u8]) {
    debug_assert!(marker.starts_with(MARKER.as_bytes()), "a replica would not recognize the marker");
    apply_marker(srv, marker);
    let mut ops = PropagationBuffer::default();
    ops.push(DbId(0), Targets::ALL, [b"EXISTS".as_slice(), marker].into_iter());
    srv.propagate(&mut ops, Wrap::Never);
}

/// Replaces the records with those of a loaded file.
pub(crate) fn install(srv: &mut Server, records: SlotRecords) {
    // A job cannot continue on other data. A deletion does continue, so it needs its record again.
    on_flush(srv);
    srv.cluster.iter_mut().flat_map(|node| &mut node.dropping).for_each(|dropping| dropping.is_published = false);
    srv.replication.slot_records = records;
    on_change(srv);
}

/// Updates the hidden slots and the list of imports that this node's master runs.
fn on_change(srv: &mut Server) {
    hide_foreign_keys(srv);
    let is_running_import = |record: &Record| !record.is_own && !record.is_export && !record.awaits_trim;
    let inherited = srv.replication.slot_records.by_name.iter().filter(|(_, record)| is_running_import(record));
    let imports: Vec<_> =
        inherited.filter_map(|(name, record)| Some((JobName::parse(name)?, record.slots.clone()))).collect();
    update(srv, |core, facts| core.follow_imports(facts, &imports));
}

/// Hides the keys of the recorded slots and of those that are being emptied, unless this node's shard serves them.
pub(super) fn hide_foreign_keys(srv: &mut Server) {
    let Some(node) = &srv.cluster else { return };
    let (records, owners) = (srv.replication.slot_records.by_name.values(), node.core.owners());
    let all = records.map(|record| &record.slots).chain(node.dropping.iter().map(|dropping| &dropping.slots));
    let is_foreign =
        |slot: &Slot| owners.of(*slot) != Some(node.core.shard_master()) && !owners.importing.contains_key(slot);
    let hidden: Vec<usize> = all.flat_map(SlotSet::iter).filter(is_foreign).map(Slot::index).collect();
    srv.ks.hide_slots(&hidden);
}

/// Returns the recorded slots whose keys are certainly an outdated copy, because another node advertises the slot or
/// because this node's former master had begun to delete them.
pub(super) fn outdated_slots(srv: &Server) -> SlotSet {
    let Some(core) = srv.cluster.as_ref().map(|node| &node.core) else { return SlotSet::default() };
    let (owners, recorded) = (core.owners(), core.recorded_slots());
    let is_outdated = |slot: &Slot| {
        if let Some(recorded) = &recorded {
            return !recorded.has(*slot);
        }
        let is_foreign = owners.of(*slot).is_some_and(|owner| owner != MYSELF);
        let is_partial = owners.of(*slot).is_none()
            && core.migrations.lost_by_master.has(*slot)
            && srv.replication.slot_records.is_lost(*slot);
        (is_foreign && !owners.is_released(*slot) || is_partial) && !owners.importing.contains_key(slot)
    };
    let inherited = srv.replication.slot_records.by_name.values().filter(|record| !record.is_own);
    inherited.flat_map(|record| record.slots.iter()).filter(is_outdated).collect()
}

/// On a master, brings the records in line with the running jobs and the deletion of lost slots.
pub(super) fn publish(srv: &mut Server) {
    let Some(node) = &srv.cluster else { return };
    if srv.replication.is_replica() || !node.core.nodes().me().is_master() {
        return srv.replication.slot_records.by_name.values_mut().for_each(|record| record.is_own = false);
    }
    // The replication offset must not advance during a pause. A master without a term may have outdated records.
    if srv.pause.freezes_dataset() || node.core.awaits_term() {
        return;
    }
    if srv.replication.slot_records.by_name.values().any(|record| !record.is_own) {
        srv.drop_keys_of(&outdated_slots(srv));
    }
    // The keys that a job leaves behind must be in the record of lost slots before the job's record ends.
    let dropping = srv.cluster.as_mut().and_then(|node| node.dropping.as_mut());
    if let Some(dropping) = dropping.filter(|dropping| !dropping.is_published) {
        dropping.is_published = true;
        let slots = dropping.slots.clone();
        start_own_record(srv, LOST, &slots);
    }
    for marker in finish_markers(srv) {
        propagate_marker(srv, marker.as_bytes());
    }
    let imports = srv.cluster.iter().flat_map(|node| node.core.migrations.active()).filter(|job| job.is_importing());
    let needed = imports.map(|job| (job.name.as_bytes().to_vec(), &job.slots)).chain(handovers(srv));
    let unrecorded = needed.filter(|(name, _)| !srv.replication.slot_records.has(name));
    for (name, slots) in unrecorded.map(|(name, slots)| (name, slots.clone())).collect::<BTreeMap<_, _>>() {
        start_own_record(srv, &name, &slots);
    }
}

/// Returns the record name and the slots of each export that is in its handover.
fn handovers(srv: &Server) -> impl Iterator<Item = (Vec<u8>, &SlotSet)> {
    let exports = srv.cluster.iter().flat_map(|node| node.core.migrations.pausing()).filter(|job| job.is_export);
    // With `min-replicas-to-ack`, a handover can outlast its job.
    let open = srv.cluster.iter().filter_map(|node| node.core.open_handover());
    let all = exports.map(|job| (job.name, &job.slots)).chain(open);
    all.map(|(name, slots)| ([HANDOVER, name.as_bytes()].concat(), slots))
}

fn start_own_record(srv: &mut Server, name: &[u8], slots: &SlotSet) {
    propagate_marker(srv, start_marker(&format!("{} {slots}", name.escape_ascii())).as_bytes());
    srv.replication.slot_records.by_name.get_mut(name).into_iter().for_each(|record| record.is_own = true);
}

/// Returns the markers that end the records which this master no longer needs.
fn finish_markers(srv: &Server) -> Vec<String> {
    let Some(node) = &srv.cluster else { return Vec::new() };
    let ended = srv.replication.slot_records.by_name.iter().filter_map(|(name, record)| {
        let job = JobName::parse(name).and_then(|name| node.core.migrations.find(name)).filter(|_| record.is_own);
        let outcome = match job {
            _ if name == LOST && record.is_own && node.dropping.is_some() => return None,
            _ if record.is_own && handovers(srv).any(|(handover, _)| handover == *name) => return None,
            Some(job) if job.is_importing() => return None,
            Some(job) if matches!(job.state, State::Claimed | State::Finished(Outcome::Success)) => {
                "success ".to_owned()
            }
            Some(job) => format!("failed {}", job.message),
            None if record.is_own || name == LOST => "failed ".to_owned(),
            None => "failed A failover occurred during slot import, or the node restarted".to_owned(),
        };
        Some([MARKER, "finish ", &String::from_utf8_lossy(name), " ", &outcome].concat())
    });
    ended.collect()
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
    srv.replication.slot_records.on_trim(&slots);
    on_change(srv);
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
        import::fail_overlapping(srv, slots, &format!("{command} deleted imported keys"));
        log::info!("{command} deleted {deleted} keys of slots {slots}.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracked(migrations: &SlotRecords) -> Vec<usize> {
        migrations.by_name.values().flat_map(|migration| migration.slots.iter()).map(Slot::index).collect()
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
            let mut migrations = SlotRecords::default();
            migrations.read_aux_field(b"cluster-asm-task", b"id:a:b:import:accumulate-buffer:7-8 10-10");
            migrations.on_trim(&filled);
            assert_eq!(tracked(&migrations), [7, 8, 10]);
            migrations.update_redis_task(format!("id:a:b:{end}:7-8 10-10").as_bytes(), Some(&filled));
            assert_eq!(tracked(&migrations), left, "{end}");
            migrations.on_trim(&filled);
            assert!(migrations.by_name.is_empty(), "{end}");
        }
    }
}
