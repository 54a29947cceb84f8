//! Reports the likely mistakes in one node's files. redis-cli joins those of several shards, and prints them.
//!
//! Each row begins with its kind, a Unix time, and that time as text.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use redstart_store::aof::timeline::Position;
use redstart_store::call::{Args, RemovalMark};
use redstart_store::config::Config;
use redstart_store::spec::{Spec, Undo, extract_keys};

use super::super::scan::{AofFiles, Selection};
use super::super::units::UnitReader;
use super::super::{describe_flush, local_time};
use super::attempt::Mark;
use super::bursts::Activity;
use super::write::{mark_of, srem_spec};
use super::{Filter, Progress, Request, Respond, Subject};
use crate::exec::registry::Registry;

/// A job that deletes in batches may wait this many seconds between them.
pub(super) const MAX_REMOVAL_PAUSE: i64 = 5;

fn respond_with_event(respond: &mut Respond<'_>, kind: &str, time: i64, details: &[&[u8]]) {
    let (unix, text) = (time.to_string(), local_time(time).to_string());
    respond(&[&[kind.as_bytes(), unix.as_bytes(), text.as_bytes()], details].concat());
}

pub fn list(config: &Config, registry: &Registry, request: &Request, respond: &mut Respond<'_>) -> Result<(), String> {
    if request.end.size > 0 {
        let mut aof = request.source.open_aof(&request.end)?;
        if let Subject::List { since, until } = request.subject {
            aof.scan_since(config, since);
            list_writes(&aof, registry, request, since..until, respond)?;
        } else {
            aof.scan(config, Selection::BackToLastFlush);
        }
        for flush in &aof.timeline.flushes {
            respond_with_event(respond, "flush", flush.time.unwrap_or(0), &[describe_flush(flush).as_bytes()]);
        }
        aof.timeline.full_syncs.iter().for_each(|sync| respond_with_event(respond, "sync", sync.time, &[]));
    }
    if request.presync_copy.is_some() {
        respond_with_event(respond, "presync", request.presync_time, &[]);
    }
    Ok(())
}

/// Returns the command for which a write counts. Expiries, migrations and removals that found nothing are no mistakes.
pub(super) fn counted_spec(registry: &Registry, args: Args<'_>) -> Option<&'static Spec> {
    let spec = Some(registry.entry(registry.lookup(args).ok()?).spec).filter(|spec| spec.arity_fits(args.len()))?;
    match mark_of(spec, args) {
        Some(RemovalMark::Expiry | RemovalMark::NothingFound | RemovalMark::Migration) => None,
        None if spec.undo == (Undo::Restore { is_migration: true }) => None,
        Some(RemovalMark::EmptiedSet) => Some(srem_spec()),
        Some(RemovalMark::Explicit) | None => Some(spec),
    }
}

impl Filter {
    /// Returns the command for which a write counts, if that is selected, and the selected keys of the write.
    pub(super) fn select<'a>(&self, registry: &Registry, args: Args<'a>) -> Option<(&'static Spec, Vec<&'a [u8]>)> {
        let spec = counted_spec(registry, args).filter(|spec| self.has_command(spec.name))?;
        let keys = extract_keys(spec, args).into_iter().map(|(at, _)| args.get(at));
        Some((spec, keys.filter(|key| self.has_key(key)).collect()))
    }
}

/// Responds with the start of the history, the bursts, the last attempt, and those of `seconds` that have selected writes.
fn list_writes(
    aof: &AofFiles,
    registry: &Registry,
    request: &Request,
    seconds: Range<i64>,
    respond: &mut Respond<'_>,
) -> Result<(), String> {
    let mut commands: BTreeMap<&str, (&Spec, Activity)> = BTreeMap::new();
    let (mut last_attempt, mut progress, filter) = (None, Progress::new(), &request.filter);
    let mut busy_seconds = BTreeSet::new();
    UnitReader::new(registry, Position::default()).read::<String>(aof, aof.end(), &mut |unit| {
        progress.show(unit);
        let mark = Mark::of(unit);
        if let Some(Mark::Description(attempt)) = &mark {
            last_attempt = Some(attempt.id);
        }
        let Some(time) = unit.time.filter(|_| mark.is_none()) else { return Ok(()) };
        for (spec, keys) in unit.commands.iter().filter_map(|(_, argv)| filter.select(registry, Args::of(argv))) {
            let (_, activity) = commands.entry(spec.name).or_insert((spec, Activity::default()));
            if seconds.contains(&time) && (!keys.is_empty() || matches!(spec.undo, Undo::Flush { .. })) {
                busy_seconds.insert(time);
            }
            keys.into_iter().for_each(|key| activity.add(key, time));
        }
        Ok(())
    })?;
    busy_seconds.into_iter().for_each(|second| respond_with_event(respond, "second", second, &[]));
    let now = request.end.now_ms / 1000;
    let first = aof.timeline.covered().next().map_or(now, |period| period.first);
    respond_with_event(respond, "since", first, &[]);
    for (spec, activity) in commands.values() {
        let (kind, max_pause) = if spec.undo.is_removal() { ("removals", MAX_REMOVAL_PAUSE) } else { ("writes", 0) };
        for burst in activity.bursts(&(first..now), max_pause) {
            let (until, keys) = (burst.seconds.end.to_string(), burst.keys.to_string());
            let mut details = vec![until.as_bytes(), spec.name.as_bytes(), keys.as_bytes()];
            details.extend(burst.prefixes);
            respond_with_event(respond, kind, burst.seconds.start, &details);
        }
    }
    if let Some(id) = last_attempt {
        respond_with_event(respond, "undo", id / 1000, &[id.to_string().as_bytes()]);
    }
    Ok(())
}
