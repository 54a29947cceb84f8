//! The part of `redis-cli --undo` that reads the files and computes the repaired keys (docs/internals/undo.md).
//!
//! `mistake` and `attempts` find where the replay begins. `replay` applies the later writes to `datasets` by their `rules`, and `tail`
//! supplies those that arrive meanwhile. `plan` gives redis-cli the resulting commands, which `attempt` marks.
//!
//! Invariants: no file is written. A repaired value includes every write up to the `AofEnd` of its request.
//!
//! Counterpart in C Redis: none.

mod attempt;
mod attempts;
mod bursts;
mod dataset;
mod datasets;
mod definitions;
mod lateness;
mod listing;
mod mistake;
mod moves;
mod plan;
mod replay;
mod request;
mod rules;
mod source;
mod tail;
mod write;

pub use listing::list;
pub use request::{Filter, Request, Subject};
pub use source::Source;
pub use tail::AofEnd;

use redstart_base::escape::Charset;
use redstart_base::progress::human;
use redstart_os::sys::{alloc, clock};
use redstart_store::aof::timeline::Position;

use super::scan::{AofFiles, PROGRESS_NS, Selection};
use super::units::{ExecutionUnit, UnitReader};
use super::{local_time, print_line};
use crate::Server;
use crate::exec::registry::Registry;
use crate::persistence::DataSource;
use attempts::Attempts;
use dataset::Dataset;
use datasets::Datasets;
use lateness::Lateness;
use mistake::{Kind, Mistake};
use moves::SlotMoves;
use replay::{FlushAt, Replay};
use tail::Tail;

/// Receives one row of a response to redis-cli.
pub type Respond<'a> = dyn FnMut(&[&[u8]]) + 'a;

pub enum UndoError {
    /// This node's files lack the mistake or later writes. Those of another node may have them.
    NotCovered(String),
    Other(String),
}

impl From<String> for UndoError {
    fn from(message: String) -> UndoError {
        UndoError::Other(message)
    }
}

fn check_memory(limit: u64) -> Result<(), String> {
    if alloc::used_memory() as u64 <= limit {
        return Ok(());
    }
    Err(format!(
        "Not enough memory: the undo needs more than {}, which is three quarters of what is free. Run it on another \
         machine, or for one shard at a time.",
        human(limit)
    ))
}

struct Progress {
    shown_at: u64,
}

impl Progress {
    fn new() -> Progress {
        Progress { shown_at: clock::monotonic_ns() }
    }

    fn show(&mut self, unit: &ExecutionUnit<'_>) {
        if let Some(time) = unit.time.filter(|_| clock::monotonic_ns() - self.shown_at > PROGRESS_NS) {
            print_line(format_args!("Read the writes up to {}.", local_time(time)));
            *self = Progress::new();
        }
    }
}

fn load(aof: &AofFiles, position: Position, data: &mut Dataset, memory_limit: u64) -> Result<(), String> {
    aof.with_generation(position.generation, |generation| {
        super::dataset::load(&mut data.0, generation, position, memory_limit)
    })
    .map_err(|error| check_memory(memory_limit).err().unwrap_or(error))?;
    if data.0.persistence.source == DataSource::AlteredAof {
        return Err("Some commands of the AOF have failed, so the earlier data is unknown.".to_owned());
    }
    Ok(())
}

pub struct Undo<'a> {
    replay: Replay,
    /// `None` for the pre-sync copy, which has no later writes. All its keys count as missing.
    tail: Option<Tail<'a>>,
}

const GAP: &str = "This node was down or out of contact during the period.";
const LATE_WRITES: &str = "This node may have received writes of the period only after its end.";

/// Reports whether a replica may have recorded writes late. Fails instead if another node can be read.
fn check_times(
    aof: &AofFiles,
    registry: &Registry,
    request: &Request,
    respond: &mut Respond<'_>,
) -> Result<(), UndoError> {
    let Subject::Period { from, until } = request.subject else { return Ok(()) };
    if request.refuses_gaps && aof.has_gap(&(from..until)) {
        return Err(UndoError::NotCovered(GAP.to_owned()));
    }
    // A master runs each write at once, and receives none of an earlier master.
    if request.master_since.is_some_and(|since| since < until) {
        return Ok(());
    }
    match lateness::check(aof, registry, &request.filter, &(from..until))? {
        Lateness::None => {}
        _ if request.refuses_gaps => return Err(UndoError::NotCovered(LATE_WRITES.to_owned())),
        Lateness::AfterGap => respond(&[b"late"]),
        Lateness::BurstUntil(end) => respond(&[b"late", end.to_string().as_bytes()]),
    }
    Ok(())
}

impl<'a> Undo<'a> {
    /// Replays the files to their present end. Both servers must be empty, and have no persistence of their own.
    pub fn start(
        servers: [Box<Server>; 2],
        registry: &'a Registry,
        request: &Request,
        memory_limit: u64,
        respond: &mut Respond<'_>,
    ) -> Result<Undo<'a>, UndoError> {
        let [actual, repaired] = servers.map(Dataset);
        let is_copy = request.subject == Subject::PresyncCopy;
        let (mut aof, mistake) = if is_copy {
            let path =
                request.presync_copy.as_ref().ok_or(UndoError::NotCovered("This node has no pre-sync copy.".into()))?;
            let mut aof = request.source.open_presync_copy(path)?;
            aof.scan(&actual.0.config, Selection::None);
            aof.require_intact()?;
            let mistake = Mistake::of_sync(request, request.presync_time, aof.end(), aof.end());
            (aof, mistake)
        } else {
            let mut aof = request.source.open_aof(&request.end)?;
            let mistake = aof.find_mistake(&actual.0.config, registry, request).map_err(UndoError::NotCovered)?;
            check_times(&aof, registry, request, respond)?;
            (aof, mistake)
        };
        let own_start = mistake.range.start;
        let (attempts, start) = Attempts::read(&mut aof, &actual.0.config, registry, &mistake.attempt, own_start)?;
        let mut replay = Replay::new(Datasets::new(actual, repaired), mistake, attempts, memory_limit);
        if !is_copy {
            load(&aof, start, &mut replay.data.actual, memory_limit)?;
        }
        if let Kind::Sync(before) = replay.mistake.kind {
            load(&aof, before, &mut replay.data.repaired, memory_limit)?;
            replay.compare_with_synced_data()?;
        }
        let mut progress = Progress::new();
        if start < own_start {
            UnitReader::new(registry, start).read(&aof, own_start, &mut |unit| {
                progress.show(unit);
                replay.apply(unit)
            })?;
        }
        replay.moves = SlotMoves::default();
        replay.moves.add_migrations(&replay.data.actual);
        let mut reader = UnitReader::new(registry, own_start);
        reader.read(&aof, aof.end(), &mut |unit| {
            progress.show(unit);
            replay.mistake.check_time(unit).map_err(UndoError::NotCovered)?;
            replay.mistake.add_to_checksum(registry, unit);
            replay.apply(unit).map_err(UndoError::Other)
        })?;
        replay.finish();
        request.source.report_free_space(&aof, respond)?;
        summarize(&replay, respond);
        replay.later_flush.into_iter().for_each(|later| report_later_flush(&aof, &replay, later, respond));
        for time in
            aof.timeline.flushes.iter().filter_map(|flush| flush.time).filter(|_| request.filter.has_only_flushes())
        {
            respond(&[b"flush", time.to_string().as_bytes(), local_time(time).to_string().as_bytes()]);
        }
        Ok(Undo { replay, tail: (!is_copy).then(|| Tail::new(request.source, aof, reader)) })
    }

    fn catch_up(&mut self, end: &AofEnd) -> Result<(), String> {
        self.tail.as_mut().map_or(Ok(()), |tail| tail.read_to(end, &mut |unit| self.replay.apply(unit)))
    }
}

/// Responds with the values of `--from` and `--until` that select a later flush, and the flushes of the mistake too.
fn report_later_flush(aof: &AofFiles, replay: &Replay, later: FlushAt, respond: &mut Respond<'_>) {
    // The selection of both flushes replaces this run, which is right only if that has selected nothing else.
    let has_only_flushes = replay.mistake.kind == Kind::Flushes || replay.mistake.filter.has_only_flushes();
    let own_flush = replay.own_flush.filter(|_| has_only_flushes);
    let first = own_flush.unwrap_or(later);
    let number = |(_, at): FlushAt| aof.timeline.flushes.partition_point(|flush| flush.position <= at);
    let [from, until] = match replay.mistake.kind {
        Kind::Flushes => [first, later].map(|flush| format!("flush-{}", number(flush))),
        _ => [first.0, later.0 + 1].map(|time| time.to_string()),
    };
    let kind: &[u8] = if own_flush.is_some() { b"all-flushes" } else { b"later-flush" };
    respond(&[kind, from.as_bytes(), until.as_bytes()]);
}

fn summarize(replay: &Replay, respond: &mut Respond<'_>) {
    replay.notes.iter().for_each(|(kind, text)| respond(&[kind.as_bytes(), text.as_bytes()]));
    replay.definitions.report(respond);
    if !replay.attempts.is_repetition(&replay.mistake.attempt) && !replay.mistake.attempt.is_for_sync() {
        plan::report_marked_restore(&replay.mistake.attempt, respond);
    }
    if let Some((count, first)) = &replay.outside_pattern {
        let first = Charset::Utf8.quoted(&first.name);
        let note = format!(
            "The selected commands also wrote keys outside the pattern, which stay as they are: {count} ({first}, ...)"
        );
        respond(&[b"note", note.as_bytes()]);
    }
    // An application removes a few of the lost keys on purpose. If most are removed again, the job has probably run twice.
    for (command, removals) in &replay.removals {
        if removals.by_mistake > 1 && 2 * removals.repeated > removals.by_mistake {
            let problem = format!(
                "A later {} names {} of the {} removed keys or elements again, so those do not return. If the mistake was \
                 repeated, use --until {}.",
                command.to_ascii_uppercase(),
                removals.repeated,
                removals.by_mistake,
                removals.repeated_until
            );
            respond(&[b"problem", problem.as_bytes()]);
        }
    }
    respond(&[b"slots", replay.moves.imported.as_bytes(), replay.moves.owned.as_bytes()]);
    if replay.attempts.others.values().any(|other| replay.mistake.attempt.has_same_mistake(other)) {
        respond(&[b"earlier-attempt"]);
    }
    if replay.has_match {
        respond(&[b"match"]);
    }
    let seconds = &replay.mistake.attempt.seconds;
    let (from, until) = (seconds.start.to_string(), seconds.end.to_string());
    match replay.mistake.kind {
        Kind::Period => {
            let text = format!("from {} until {}", local_time(seconds.start), local_time(seconds.end));
            respond(&[b"period", from.as_bytes(), until.as_bytes(), text.as_bytes()]);
        }
        Kind::Flushes => respond(&[b"flush-time", from.as_bytes()]),
        Kind::Sync(_) | Kind::Revert => {}
    }
}
