//! The commands that start, list and cancel atomic slot migrations, in Valkey's and in Redis' syntax.
//!
//! Invariant: a rejected request starts no job. CLUSTER MIGRATESLOTS can hold several requests, and checks them all
//! first. Only a refusal because of `min-replicas-to-ack` can follow the start of an earlier one.
//!
//! Counterpart in Valkey: `clusterCommandMigrateSlots`, `clusterCommandSyncSlots`; in C Redis: `clusterMigrationCommand`.

use redstart_base::resp::ReplyBuf;
use redstart_coordination::cluster::slot_migration::{Job, JobName, Outcome, Progress, Signal, State};
use redstart_coordination::cluster::{Cluster, Facts, NodeId, Slot, SlotSet};
use redstart_store::call::{Args, Call, CmdError, CmdResult, Origin};
use redstart_store::command::help;

use super::{apply_config, export, import, update};
use crate::Server;
use crate::cluster::commands::{core, slot_of, slots_from};
use crate::cluster::slot_records;

fn refusal(text: String) -> CmdError {
    CmdError::text(format!("ERR {text}"))
}

fn start(srv: &mut Server, input: impl FnOnce(&mut Cluster, &Facts) -> Result<(), String>) -> CmdResult {
    let jobs = core(srv)?.migrations.active().len();
    let checked = |core: &mut Cluster, facts: &Facts| {
        input(core, facts).inspect_err(|_| debug_assert_eq!(core.migrations.active().len(), jobs))
    };
    update(srv, checked).unwrap_or(Ok(())).map_err(refusal)
}

/// Parses pairs of a first and a last slot, from argument `at` up to the first word that is not a number. Returns the
/// slots and the position of that word.
fn parse_ranges(args: Args<'_>, mut at: usize) -> Result<(SlotSet, usize), CmdError> {
    let (mut slots, mut ranges) = (SlotSet::default(), Vec::<(Slot, Slot)>::new());
    while at < args.len() && args.int(at).is_ok() {
        let first = slot_of(args.get(at))?;
        let last = slot_of(args.opt(at + 1).ok_or(CmdError::Fixed("ERR No end slot for final slot range"))?)?;
        if first > last {
            return Err(refusal(format!("Start slot number {first} is greater than end slot number {last}.")));
        }
        if Slot::range(first, last).any(|slot| slots.has(slot))
            && let Some((from, to)) = ranges.iter().find(|(from, to)| *from <= last && first <= *to)
        {
            return Err(refusal(format!("Slot range {first}-{last} overlaps with previous range {from}-{to}.")));
        }
        slots.insert_range(first, last);
        ranges.push((first, last));
        at += 2;
    }
    if ranges.is_empty() { Err(CmdError::Fixed("ERR No slot ranges specified")) } else { Ok((slots, at)) }
}

/// Handles `CLUSTER MIGRATESLOTS SLOTSRANGE first last [first last ...] NODE id [SLOTSRANGE ...]`.
pub fn migrate_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (core, args) = (core(srv)?, call.args);
    core.check_may_migrate().map_err(refusal)?;
    let (mut exports, mut taken, mut at) = (Vec::new(), SlotSet::default(), 2);
    while at < args.len() {
        if !args.is(at, "SLOTSRANGE") {
            return Err(CmdError::Syntax);
        }
        let (slots, end) = parse_ranges(args, at + 1)?;
        core.check_export(&slots).map_err(refusal)?;
        if taken.intersects(&slots) {
            return Err(CmdError::Fixed("ERR Slot ranges in migrations overlap"));
        }
        let id = args.opt(end + 1).filter(|_| args.is(end, "NODE")).ok_or(CmdError::Syntax)?;
        let target = NodeId::parse(id).ok_or_else(|| refusal(format!("Invalid node name: {}", id.escape_ascii())))?;
        core.export_target(target).map_err(refusal)?;
        taken.add_all(&slots);
        exports.push((target, slots));
        at = end + 2;
    }
    for (target, slots) in exports {
        let name = JobName::random(&mut srv.ks.rng);
        start(srv, |core, facts| core.start_export(facts, name, target, slots))?;
    }
    call.reply.ok();
    Ok(())
}

/// Handles CLUSTER CANCELSLOTMIGRATIONS.
pub fn cancel_exports(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    core(srv)?;
    if update(srv, |core, facts| core.cancel_migrations(facts, |job| job.is_export)) == Some(0) {
        return Err(CmdError::Fixed("ERR No migrations ongoing"));
    }
    call.reply.ok();
    Ok(())
}

/// Returns the source and the target of a job, if this node takes part in it.
fn ends(core: &Cluster, job: &Job) -> Option<(NodeId, NodeId)> {
    let (me, other) = (core.nodes().me().id, job.other?);
    Some(if job.is_export { (me, other) } else { (other, me) })
}

fn ranges_text(slots: &SlotSet) -> String {
    slots.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ")
}

fn text_field(reply: &mut ReplyBuf, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn number_field(reply: &mut ReplyBuf, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.int(value);
}

/// Handles CLUSTER GETSLOTMIGRATIONS.
pub fn list_jobs(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    apply_config(srv);
    let (core, reply) = (core(srv)?, &mut *call.reply);
    reply.array(core.migrations.jobs().count());
    for job in core.migrations.jobs() {
        let ends = ends(core, job);
        reply.map(if ends.is_some() { 12 } else { 10 });
        text_field(reply, "name", job.name.as_str());
        text_field(reply, "operation", if job.is_export { "EXPORT" } else { "IMPORT" });
        text_field(reply, "slot_ranges", &ranges_text(&job.slots));
        if let Some((source, target)) = ends {
            text_field(reply, "target_node", target.as_str());
            text_field(reply, "source_node", source.as_str());
        }
        number_field(reply, "create_time", job.created.secs());
        number_field(reply, "last_update_time", job.updated.secs());
        number_field(reply, "last_ack_time", job.acked.secs());
        text_field(reply, "state", job.state.name());
        text_field(reply, "message", &job.message);
        number_field(reply, "cow_size", job.cow_bytes as i64);
        let mut progress = Progress::default();
        export::report(srv, job.name, &mut progress);
        number_field(reply, "remaining_repl_size", progress.unsent as i64);
    }
    Ok(())
}

/// Handles `CLUSTER MIGRATION IMPORT first last [first last ...]` and `CLUSTER MIGRATION <STATUS|CANCEL> <ID id|ALL>`.
pub fn migration(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    core(srv)?;
    let (args, arity) = (call.args, || CmdError::Arity("cluster|migration".into()));
    if args.is(2, "IMPORT") {
        if args.len() % 2 == 0 {
            return Err(arity());
        }
        let (name, slots) = (JobName::random(&mut srv.ks.rng), slots_from(args, 3, true)?);
        start(srv, |core, facts| core.request_import(facts, name, slots))?;
        call.reply.bulk(name.as_bytes());
        return Ok(());
    }
    if !(args.is(2, "STATUS") || args.is(2, "CANCEL")) || !(args.is(3, "ID") || args.is(3, "ALL")) {
        return Err(CmdError::Fixed("ERR unknown argument"));
    }
    if args.len() != 4 + usize::from(args.is(3, "ID")) {
        return Err(arity());
    }
    let is_selected = |job: &Job| args.opt(4).is_none_or(|id| id == job.name.as_bytes());
    if args.is(2, "CANCEL") {
        call.reply.len_of(update(srv, |core, facts| core.cancel_migrations(facts, is_selected)).unwrap_or(0));
        return Ok(());
    }
    apply_config(srv);
    let core = core(srv)?;
    let jobs: Vec<&Job> = core.migrations.jobs().filter(|job| is_selected(job)).collect();
    call.reply.array(jobs.len());
    jobs.into_iter().for_each(|job| reply_task(call.reply, core, job));
    Ok(())
}

/// Describes a job as Redis describes a task.
fn reply_task(reply: &mut ReplyBuf, core: &Cluster, job: &Job) {
    let ends = ends(core, job);
    let state = match job.state {
        State::Finished(Outcome::Success) => "completed",
        State::Finished(Outcome::Cancelled) => "canceled",
        state => state.name(),
    };
    reply.map(12);
    text_field(reply, "id", job.name.as_str());
    text_field(reply, "slots", &ranges_text(&job.slots));
    text_field(reply, "source", ends.as_ref().map_or("", |(source, _)| source.as_str()));
    text_field(reply, "dest", ends.as_ref().map_or("", |(_, target)| target.as_str()));
    text_field(reply, "operation", if job.is_export { "migrate" } else { "import" });
    text_field(reply, "state", state);
    text_field(reply, "last_error", &job.message);
    number_field(reply, "retries", 0);
    number_field(reply, "create_time", job.created.0);
    number_field(reply, "start_time", job.created.0);
    number_field(reply, "end_time", if matches!(job.state, State::Finished(_)) { job.updated.0 } else { -1 });
    number_field(reply, "write_pause_ms", job.pause_ms);
}

/// Handles CLUSTER SYNCSLOTS, except on the connection of a running import.
pub fn sync_slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.caller.must_obey() {
        return slot_records::sync_slots(srv, call);
    }
    core(srv)?.check_may_migrate().map_err(refusal)?;
    if call.args.is(2, "ESTABLISH") {
        let (name, source, slots) = parse_opening(call.args, "SOURCE")?;
        if call.caller.origin != Origin::Client {
            return Err(CmdError::Fixed("ERR Command not allowed inside a transaction"));
        }
        start(srv, |core, facts| core.start_import(facts, name, source, slots.clone()))?;
        // The job sends the reply once this node is ready for the keys.
        import::attach(srv, name, call.caller.client, slots);
    } else if call.args.is(2, "EXPORT") {
        let (name, target, slots) = parse_opening(call.args, "TARGET")?;
        start(srv, |core, facts| core.start_export(facts, name, target, slots))?;
        call.reply.ok();
    } else if call.args.is(2, "CAPA") {
        call.reply.ok();
    } else {
        let signal = Signal::parse(call.arg(2)).ok_or(CmdError::Syntax)?.name();
        return Err(refusal(format!("CLUSTER SYNCSLOTS {signal} should only be used by slot migration clients")));
    }
    Ok(())
}

/// Parses the options of ESTABLISH or EXPORT. `role` is the option that gives the sender's id.
fn parse_opening(args: Args<'_>, role: &str) -> Result<(JobName, NodeId, SlotSet), CmdError> {
    let (mut name, mut sender, mut slots, mut at) = (None, None, None, 3);
    while at < args.len() {
        if args.is(at, "SLOTSRANGE") && slots.is_none() {
            let (parsed, end) = parse_ranges(args, at + 1)?;
            (slots, at) = (Some(parsed), end);
            continue;
        }
        let option = if args.is(at, "NAME") { &mut name } else { &mut sender };
        if option.is_some() || !(args.is(at, "NAME") || args.is(at, role)) {
            return Err(CmdError::Syntax);
        }
        *option = Some(args.opt(at + 1).and_then(NodeId::parse).ok_or(CmdError::Syntax)?);
        at += 2;
    }
    match (name, sender, slots) {
        (Some(name), Some(sender), Some(slots)) => Ok((name, sender, slots)),
        _ => Err(CmdError::Syntax),
    }
}

/// Handles `DEBUG SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>`.
pub fn debug_switch(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    core(srv)?;
    let is_on = call.args.int(3)? != 0;
    match srv.cluster.as_mut().map(|node| &mut node.core.migrations.settings) {
        Some(settings) if call.args.is(2, "PREVENT-PAUSE") => settings.prevent_pause = is_on,
        Some(settings) if call.args.is(2, "PREVENT-FAILOVER") => settings.prevent_failover = is_on,
        _ => return Err(help::unknown_or_misused(call)),
    }
    call.reply.ok();
    Ok(())
}
