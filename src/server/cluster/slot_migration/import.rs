//! The incoming connection of an import: applies the source's snapshot and writes.
//!
//! The source is a client with `Flags::IMPORT`. Its commands skip the usual checks, get no reply, and are propagated
//! like this node's own writes. The source can change only keys of the job's slots, and function libraries if this node
//! has asked for them. Any error about a key fails the job. The connection is not read while its input could not be
//! applied at once.
//!
//! Invariants: a job has one incoming connection. Only a master stores imported keys.
//!
//! Counterpart in Valkey: the `slot_migration_job` cases of `processCommand`.

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, ReplyBuf, encode};
use redstart_coordination::cluster::slot_migration::{JobName, Progress, Signal, State};
use redstart_coordination::cluster::{Slot, SlotSet};
use redstart_store::acl::selector::{Access, Selector};
use redstart_store::aof::rewrite;
use redstart_store::call::{Args, Caller, ClientIndex, ClientRef, CmdError, Effects, Origin};
use redstart_store::command::spec::{DENYOOM, MOVABLEKEYS, WRITE};
use redstart_store::config::AppendFsync;
use redstart_store::keyspace::discard as discard_value;
use redstart_store::rdb::{Item, Reader};

use super::{fail, update};
use crate::Server;
use crate::client::Flags;
use crate::client::acl::db_context;
use crate::cluster::keys::filled_slots;
use crate::exec::checks::SlowPathFlags;
use crate::exec::registry::{CommandId, Registry};
use crate::persistence::aof::AofOffset;
use crate::persistence::load::batch::{self, Batch};
use crate::persistence::load::read_options;

/// The reply to ESTABLISH with which a target offers to accept `CLUSTER SYNCSLOTS KEYS`.
pub(super) const BATCHES_ACCEPTED: &str = "+OK KEYS";
/// An import waits while the replicas have more than this many bytes outstanding beyond the backlog. Otherwise it could
/// overflow their output buffers and cause a full sync.
const REPLICA_LAG_MAX: u64 = 16 << 20;
/// An import stops waiting for replicas that have not caught up within this time.
const REPLICA_WAIT_MS: i64 = 10_000;

pub(super) struct Incoming {
    name: JobName,
    client: ClientRef,
    slots: SlotSet,
    /// True from the reply to ESTABLISH until PAUSED.
    accepts_writes: bool,
    /// True if this node has asked the source for its function libraries.
    takes_functions: bool,
    /// The position that the last `Step::Persist` waits for.
    persist: Option<Position>,
    /// Since when the replicas have been lagging.
    lagging_since: Option<Millis>,
}

#[derive(Clone, Copy)]
struct Position {
    stream: u64,
    /// The AOF offset to wait for if there is no replica.
    aof: Option<AofOffset>,
}

fn all(srv: &Server) -> impl Iterator<Item = &Incoming> {
    srv.cluster.iter().flat_map(|node| &node.transfers.incoming)
}

fn find(srv: &mut Server, name: JobName) -> Option<&mut Incoming> {
    srv.cluster.as_mut()?.transfers.incoming.iter_mut().find(|incoming| incoming.name == name)
}

fn of_client(srv: &Server, client_index: ClientIndex) -> Option<&Incoming> {
    all(srv).find(|incoming| incoming.client.index == client_index)
}

/// Makes the client that sent ESTABLISH the job's connection.
pub(super) fn attach(srv: &mut Server, name: JobName, client: ClientRef, slots: SlotSet) {
    debug_assert!(all(srv).all(|incoming| incoming.name != name));
    // The snapshot's commands would add to any keys that are left from earlier.
    srv.drop_keys_of(&slots);
    srv.clients[client.index].flags.insert(Flags::IMPORT | Flags::NO_EVICT);
    if let Some(node) = &mut srv.cluster {
        let incoming = Incoming {
            name,
            client,
            slots,
            accepts_writes: false,
            takes_functions: false,
            persist: None,
            lagging_since: None,
        };
        node.transfers.incoming.push(incoming);
    }
}

pub(super) fn accept(srv: &mut Server, name: JobName) {
    let Some(core) = srv.cluster.as_ref().map(|node| &node.core) else { return };
    let Some(job) = core.migrations.find(name) else { return };
    let source = job.other.and_then(|id| core.nodes().find(id));
    let is_redstart = source.is_some_and(|source| core.nodes()[source].supports_extensions());
    let mut reply = format!("{}\r\n", if is_redstart { BATCHES_ACCEPTED } else { "+OK" }).into_bytes();
    // Redis' command copies the functions, and Valkey's does not. `rename-command` may have hidden FUNCTION.
    let takes_functions =
        job.is_requested && srv.registry.lookup(Args::of(&Argv::from_args(&[b"FUNCTION", b"LOAD"]))).is_ok();
    if takes_functions {
        encode::request(&mut reply, ["CLUSTER", "SYNCSLOTS", "CAPA", "FUNCTIONS"].map(str::as_bytes).into_iter());
    }
    if let Some(incoming) = find(srv, name) {
        (incoming.accepts_writes, incoming.takes_functions) = (true, takes_functions);
    }
    send(srv, name, &reply);
}

/// Sends bytes to the source, if the job has an incoming connection.
pub(super) fn send(srv: &mut Server, name: JobName, bytes: &[u8]) {
    let Some(client) = find(srv, name).map(|incoming| incoming.client) else { return };
    if let Some(out) = srv.clients.find(client).and_then(|client| client.push_buffer()) {
        out.raw(bytes);
        srv.clients.schedule_write(client.index);
    }
}

pub(super) fn close(srv: &mut Server, name: JobName) {
    let Some(transfers) = srv.cluster.as_mut().map(|node| &mut node.transfers) else { return };
    let Some(at) = transfers.incoming.iter().position(|incoming| incoming.name == name) else { return };
    let client = transfers.incoming.remove(at).client;
    transfers.has_deferred_read &= !transfers.incoming.is_empty();
    if srv.clients.find(client).is_some() {
        srv.clients.close_asap(client.index);
    }
}

/// Handles the end of a connection that has `Flags::IMPORT`.
pub(crate) fn on_disconnect(srv: &mut Server, client_index: ClientIndex) {
    if let Some(name) = of_client(srv, client_index).map(|incoming| incoming.name) {
        let message = "Connection lost to source. Its CLUSTER GETSLOTMIGRATIONS may show the reason.";
        fail(srv, name, message);
    }
}

/// Fails the imports of any of these slots. The source keeps its copy of the keys.
pub(crate) fn fail_overlapping(srv: &mut Server, slots: &SlotSet, message: &str) {
    let overlapping = all(srv).filter(|incoming| incoming.slots.intersects(slots));
    for name in overlapping.map(|incoming| incoming.name).collect::<Vec<_>>() {
        fail(srv, name, message);
    }
}

pub(super) fn discard(srv: &mut Server, name: JobName) {
    let Some(core) = srv.cluster.as_ref().map(|node| &node.core) else { return };
    let slots = core.migrations.find(name).into_iter().flat_map(|job| job.slots.iter());
    let foreign: SlotSet = slots.filter(|slot| !core.owners().is_own(*slot)).collect();
    srv.drop_keys_of(&foreign);
}

pub(super) fn persist(srv: &mut Server, name: JobName, fsync: bool) {
    srv.flush_aof(true);
    let has_keys = |incoming: &Incoming| incoming.name == name && filled_slots(&srv.ks).intersects(&incoming.slots);
    let syncs =
        fsync && srv.persistence.aof.is_on() && srv.config.appendfsync != AppendFsync::No && all(srv).any(has_keys);
    let position =
        Position { stream: srv.replication.last_write_offset(), aof: syncs.then(|| srv.persistence.aof.end_offset()) };
    find(srv, name).into_iter().for_each(|incoming| incoming.persist = Some(position));
    srv.request_replica_acks();
}

pub(super) fn report(srv: &mut Server, name: JobName, progress: &mut Progress) {
    if find(srv, name).and_then(|incoming| incoming.persist?.aof).is_some() && srv.persistence.aof.is_on() {
        srv.poll_background_fsyncs();
    }
    let Some(incoming) = all(srv).find(|incoming| incoming.name == name) else { return };
    progress.received = srv.clients.get(incoming.client.index).map_or(0, |client| client.received);
    progress.is_frozen = srv.pause.freezes_dataset() || srv.cluster.iter().any(|node| node.waits_for_disk());
    let is_dropping =
        srv.cluster.iter().flat_map(|node| &node.dropping).any(|lost| lost.slots.intersects(&incoming.slots));
    progress.is_prepared = !is_dropping && srv.replication.slot_records.has(name.as_bytes());
    // A failover chooses the replica with the most data, so one replica suffices.
    let (replicas, group) = (&srv.replication.replicas, &srv.replication.group);
    progress.is_persisted = incoming.persist.is_some_and(|position| match replicas.count_acks(0) {
        _ if group.is_on() => group.held.is_committed(position.stream),
        0 => position.aof.is_none_or(|offset| srv.persistence.aof.is_durable(offset)),
        _ => replicas.count_acks(position.stream) > 0,
    });
}

/// Returns the size of the input buffers of all imports.
pub(crate) fn buffer_memory(srv: &Server) -> usize {
    all(srv).filter_map(|incoming| srv.clients.get(incoming.client.index)).map(|client| client.input.capacity()).sum()
}

fn must_wait(srv: &Server) -> bool {
    let now = srv.clock.mono_ms();
    let waits_for_replicas =
        |incoming: &Incoming| incoming.lagging_since.is_some_and(|at| now.since(at) < REPLICA_WAIT_MS);
    // The snapshot arrives faster than keys are evicted, and would otherwise take memory far beyond `maxmemory`.
    let waits_for_eviction = srv.evict.running && all(srv).any(|incoming| incoming.persist.is_none());
    srv.between_units().is_none()
        || srv.pause.freezes_dataset()
        || waits_for_eviction
        || all(srv).any(waits_for_replicas)
}

/// Returns true if an import's connection must not be read now. [`resume_reading`] then schedules the read.
pub(crate) fn defer_read(srv: &mut Server) -> bool {
    let waits = must_wait(srv);
    if let Some(node) = &mut srv.cluster {
        node.transfers.has_deferred_read |= waits;
    }
    waits
}

pub(super) fn resume_reading(srv: &mut Server) {
    let Some(node) = &mut srv.cluster else { return };
    let (is_lagging, now) = (srv.replication.backlog.memory().not_counted > REPLICA_LAG_MAX, srv.clock.mono_ms());
    for incoming in &mut node.transfers.incoming {
        let is_snapshot = node.core.migrations.find(incoming.name).is_some_and(|job| job.state == State::Receiving);
        incoming.lagging_since = (is_lagging && is_snapshot).then(|| incoming.lagging_since.unwrap_or(now));
    }
    if node.transfers.has_deferred_read
        && !must_wait(srv)
        && let Some(node) = &mut srv.cluster
    {
        node.transfers.has_deferred_read = false;
        node.transfers.incoming.iter().for_each(|incoming| srv.clients.schedule_read(incoming.client.index));
    }
}

/// Runs a command from the source.
pub(crate) fn dispatch(
    srv: &mut Server,
    client_index: ClientIndex,
    command_id: CommandId,
    args: Args<'_>,
    reply: &mut ReplyBuf,
    fx: &mut Effects,
) {
    let spec = srv.registry.entry(command_id).spec;
    let result = match spec.name {
        _ if !spec.arity_fits(args.len()) => Err(CmdError::Arity(spec.name.into())),
        "cluster|syncslots" => sync_slots(srv, client_index, args, fx),
        // No client can see the slots yet, so a transaction need not be atomic.
        "multi" | "exec" | "ping" | "publish" | "spublish" => Ok(()),
        // The keys are usable without a library, so its failure does not stop them.
        "function|load" if of_client(srv, client_index).is_some_and(|incoming| incoming.takes_functions) => {
            if let Err(error) = run_write(srv, client_index, command_id, args, reply, fx) {
                let why = error.message();
                log::warn!("A slot import could not copy a function library: {}", String::from_utf8_lossy(&why));
            }
            Ok(())
        }
        "function|load" => Err(FOREIGN_KEY),
        _ => run_write(srv, client_index, command_id, args, reply, fx),
    };
    if let Err(error) = result {
        reject(srv, client_index, args, &error);
    }
}

/// Fails the import because a command from the source cannot be run.
pub(crate) fn reject(srv: &mut Server, client_index: ClientIndex, args: Args<'_>, error: &CmdError) {
    let Some(name) = of_client(srv, client_index).map(|incoming| incoming.name) else { return };
    if matches!(error, CmdError::Oom) {
        return fail(srv, name, "Ran out of memory (OOM) during slot import");
    }
    let (command, why) = (args.get(0), error.message());
    let (command, why) = (command[..command.len().min(64)].escape_ascii(), String::from_utf8_lossy(&why));
    fail(srv, name, &format!("Failed to process command '{command}' during slot import: {why}"));
}

fn sync_slots(srv: &mut Server, client_index: ClientIndex, args: Args<'_>, fx: &mut Effects) -> Result<(), CmdError> {
    let Some(name) = of_client(srv, client_index).map(|incoming| incoming.name) else { return Ok(()) };
    let signal = Signal::parse(args.get(2));
    if signal == Some(Signal::Paused) {
        find(srv, name).into_iter().for_each(|incoming| incoming.accepts_writes = false);
    }
    match signal {
        Some(signal) => _ = update(srv, |core, facts| core.on_migration_signal(facts, name, signal)),
        None if args.is(2, "KEYS") && args.len() == 4 => {
            check_batch_permission(srv, client_index)?;
            check_may_write(srv, client_index, true)?;
            fx.mask = srv.exec.effect_mask;
            let loaded = load_batch(srv, client_index, args.get(3), fx);
            srv.drain_server_side(fx);
            loaded?;
        }
        None if args.is(2, "CAPA") => {}
        None => return Err(CmdError::Fixed("ERR Unknown SYNCSLOTS subcommand used")),
    }
    Ok(())
}

fn check_may_write(srv: &mut Server, client_index: ClientIndex, needs_memory: bool) -> Result<(), CmdError> {
    if !of_client(srv, client_index).is_some_and(|incoming| incoming.accepts_writes) || srv.replication.is_replica() {
        return Err(CmdError::Fixed("ERR this node accepts no keys at this stage of the import"));
    }
    srv.perform_evictions(None);
    let memory = if needs_memory { SlowPathFlags::MEMORY } else { SlowPathFlags::empty() };
    srv.check_writable(&[SlowPathFlags::ACK_GROUP, memory, SlowPathFlags::DISK_ERROR])
}

/// Returns true if the source's user may overwrite any key with SET or RESTORE. No other write can do more than that.
fn may_overwrite_any_key(srv: &Server, client_index: ClientIndex) -> bool {
    let client = &srv.clients[client_index];
    let writes_all_keys = |selector: &Selector| selector.allows_prefix(b"", Access { read: false, write: true });
    let mut samples = ["set", "restore"].into_iter().filter_map(|name| sample_write(&srv.registry, name));
    !client.flags.contains(Flags::RESTRICTED)
        || samples.any(|(id, argv)| srv.has_selector_for(client, client.db, id, Args::of(&argv), writes_all_keys))
}

/// Returns a request with the command `name` for a permission check.
fn sample_write(registry: &Registry, name: &str) -> Option<(CommandId, Argv)> {
    // A lookup by name would fail after `rename-command`.
    let (command_id, _) = registry.entries().find(|(_, entry)| entry.spec.name == name)?;
    Some((command_id, Argv::from_args(&[name.as_bytes(), b"*", b"0", b""])))
}

/// A batch does not name its keys as arguments, so its user must be allowed to overwrite any key.
fn check_batch_permission(srv: &mut Server, client_index: ClientIndex) -> Result<(), CmdError> {
    if may_overwrite_any_key(srv, client_index) {
        return Ok(());
    }
    // Show the missing permission in ACL LOG.
    if let Some((set, argv)) = sample_write(&srv.registry, "set") {
        _ = srv.recheck_permissions(client_index, set, Args::of(&argv));
    }
    Err(NO_PERMISSION)
}

const FOREIGN_KEY: CmdError = CmdError::Fixed("ERR only keys of the imported slots may be written");
const NO_PERMISSION: CmdError =
    CmdError::Fixed("NOPERM the source's user lacks a permission, see ACL LOG on the target");

fn run_write(
    srv: &mut Server,
    client_index: ClientIndex,
    command_id: CommandId,
    args: Args<'_>,
    reply: &mut ReplyBuf,
    fx: &mut Effects,
) -> Result<(), CmdError> {
    let command = srv.registry.entry(command_id);
    let (spec, (first, last, _)) = (command.spec, command.key_range);
    let (is_function, writes_keys) = (spec.name == "function|load", !matches!(spec.name, "select" | "function|load"));
    if writes_keys {
        let is_imported =
            |key: &&[u8]| of_client(srv, client_index).is_some_and(|incoming| incoming.slots.has(Slot::of(key)));
        let has_valid_keys = if first == 1 && last == 1 && !spec.flags.has(MOVABLEKEYS) {
            is_imported(&args.get(1))
        } else {
            let keys = srv.registry.keys_of(command_id, args);
            !keys.is_empty() && keys.iter().all(is_imported)
        };
        // PFCOUNT is propagated when it updates the cached cardinality.
        let is_propagated = spec.flags.has(WRITE) && spec.name != "migrate" || spec.name == "pfcount";
        if !has_valid_keys || !is_propagated {
            return Err(FOREIGN_KEY);
        }
    }
    if writes_keys || is_function {
        check_may_write(srv, client_index, spec.flags.has(DENYOOM))?;
    }
    // The source also sends commands that a replication user usually lacks, such as RESTORE, SORT and PFCOUNT.
    let client = &srv.clients[client_index];
    let is_denied = client.flags.contains(Flags::RESTRICTED)
        && srv.acl.check(&srv.registry, client.user, db_context(&srv.ks, client.db), command_id, args).is_err();
    if !(is_denied && writes_keys && may_overwrite_any_key(srv, client_index)) {
        srv.recheck_permissions(client_index, command_id, args).map_err(|_| NO_PERMISSION)?;
    }
    // As inside EXEC, the command cannot block. As from a master, it sees expired keys, which the source deletes.
    // A library keeps the time limit that applies to clients.
    let caller =
        Caller { origin: Origin::Exec, replayed: !is_function, ..srv.clients[client_index].caller(client_index) };
    let start = reply.len();
    srv.call(command_id, args, &caller, reply, fx);
    fx.events.clear();
    srv.finish_unit(command_id, args, &caller, fx);
    let error = reply.since(start).strip_prefix(b"-").map(|text| CmdError::text(text.trim_ascii_end().to_vec()));
    reply.truncate(start);
    error.map_or(Ok(()), Err)
}

/// Stores the keys of an RDB batch in the client's database, and records them for propagation as ordinary commands.
fn load_batch(srv: &mut Server, client_index: ClientIndex, payload: &[u8], fx: &mut Effects) -> Result<(), CmdError> {
    debug_assert!(!srv.replication.is_replica());
    let slots = of_client(srv, client_index).map(|incoming| incoming.slots.clone()).unwrap_or_default();
    let (db, now, ks) = (srv.clients[client_index].db, srv.clock.now(), &mut srv.ks);
    let mut reader = Reader::new(payload, read_options(ks, &srv.config, Some(payload.len() as u64)));
    let mut commands = fx.mask.ops.then(|| rewrite::Writer::new(Vec::new()));
    let mut batch = Batch::default();
    let result = loop {
        let end = match reader.next_item() {
            Ok(Item::Entry(entry)) if slots.has(Slot::of(entry.key)) => {
                if let Some(commands) = &mut commands {
                    commands
                        .moved_entry(entry.key, entry.value.as_ref(), entry.expire)
                        .expect("writing to a Vec cannot fail");
                }
                let access = batch::access_bits(&ks.access, &entry);
                batch.push(ks.db(db), entry, access);
                fx.dirty += 1;
                None
            }
            Ok(Item::Eof(_)) => Some(Ok(())),
            Ok(_) => Some(Err(FOREIGN_KEY)),
            Err(error) => Some(Err(CmdError::text(format!("ERR Bad data format: {error}")))),
        };
        if batch.is_full() || end.is_some() {
            batch.store(ks, db, now, |replaced| discard_value(replaced, true, fx));
        }
        if let Some(result) = end {
            break result;
        }
    };
    if let Some((bytes, 1..)) = commands.and_then(|commands| commands.finish().ok()) {
        fx.ops.push_encoded(db, &bytes);
    }
    result
}
