//! The part of `redis-cli --undo` that reads the files and computes the repaired keys (docs/internals/undo.md).
//!
//! `mistake` finds where the replay begins. `replay` applies the later writes to `datasets`, and `tail` supplies those
//! that arrive meanwhile. redis-cli sends the resulting commands, which `attempt` marks.
//!
//! Invariants: no file is written. A repaired value includes every write up to the `AofEnd` of its request.
//!
//! Counterpart in C Redis: none.

mod attempt;
mod datasets;
mod listing;
mod mistake;
mod replay;
mod request;
mod source;
mod tail;

pub use request::{Filter, Request, Subject};
pub use source::Source;
pub use tail::AofEnd;

use redstart_base::escape::Charset;
use redstart_base::millis::Millis;
use redstart_base::progress::human;
use redstart_os::sys::{alloc, clock};
use redstart_store::aof::timeline::Position;
use redstart_store::config::Config;
use redstart_store::keyspace::{EntryRef, ValueBuf};
use redstart_store::rdb::{self, View};

use super::scan::{AofFiles, PROGRESS_NS, Selection};
use super::units::{ExecutionUnit, UnitReader};
use super::{dataset, local_time, print_line};
use crate::Server;
use crate::exec::registry::Registry;
use crate::persistence::DataSource;
use datasets::{Dataset, Datasets, Key, command_for, restore_command};
use mistake::{Kind, Mistake};
use replay::Replay;
use tail::Tail;

/// The estimated memory of a key without its name and value.
const KEY_OVERHEAD: usize = 64;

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
         node of the shard, or use redis-server --recover on another machine.",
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

pub fn list(config: &Config, registry: &Registry, request: &Request) -> Result<(), String> {
    if request.end.size > 0 {
        return listing::print(request.source.open_aof(&request.end)?, config, registry, request);
    }
    listing::print_presync_copy(request);
    Ok(())
}

fn load(aof: &AofFiles, position: Position, data: &mut Dataset, memory_limit: u64) -> Result<(), String> {
    aof.with_generation(position.generation, |generation| {
        dataset::load(&mut data.0, generation, position, memory_limit)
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
        let (aof, mistake) = if is_copy {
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
            (aof, mistake)
        };
        let start = mistake.range.start;
        let data = Datasets { actual, repaired, diverged: Default::default(), converged: Default::default() };
        let mut replay =
            Replay { data, mistake, memory_limit, time: Millis(0), notes: Default::default(), definitions: Vec::new() };
        print_line("Loading the earlier data.");
        if !is_copy {
            load(&aof, start, &mut replay.data.actual, memory_limit)?;
        }
        if let Kind::Sync(before) = replay.mistake.kind {
            load(&aof, before, &mut replay.data.repaired, memory_limit)?;
            replay.compare_with_synced_data()?;
        }
        let (mut reader, mut progress) = (UnitReader::new(registry, start), Progress::new());
        reader.read(&aof, aof.end(), &mut |unit| {
            progress.show(unit);
            replay.apply(unit)
        })?;
        replay.notes.iter().for_each(|note| print_line(format_args!("Note: {note}")));
        request.source.report_free_space(&aof, respond)?;
        replay.definitions.iter().for_each(|snapshot| respond(&[b"definitions", snapshot]));
        let Mistake { kind, filter, attempt, .. } = &replay.mistake;
        match kind {
            Kind::Period => respond(&[b"selection", filter.selection(&attempt.seconds).as_bytes()]),
            Kind::Flushes => {
                respond(&[b"selection", format!("last-flush{}", filter.options()).as_bytes()]);
                respond(&[b"flush-time", attempt.seconds.start.to_string().as_bytes()]);
            }
            Kind::Sync(_) | Kind::Revert => {}
        }
        Ok(Undo { replay, tail: (!is_copy).then(|| Tail::new(request.source, aof, reader)) })
    }

    fn catch_up(&mut self, end: &AofEnd) -> Result<(), String> {
        self.tail.as_mut().map_or(Ok(()), |tail| tail.read_to(end, &mut |unit| self.replay.apply(unit)))
    }

    /// Returns the reason why a key that differs must stay as it is. Fails if the whole undo must stop.
    fn obstacle(&mut self, key: &Key) -> Result<Option<&'static str>, String> {
        let data = &mut self.replay.data;
        let found = &data.diverged[key];
        if let Some(&id) = found.replaced_by.last() {
            let (writer, advice) = match id {
                0 => (
                    "A RESTORE, as from --restore-from --replace,".to_owned(),
                    "Select it too, with --command RESTORE and a later --until",
                ),
                id => {
                    (format!("undo-{id}, an undo of other writes,"), "Revert it, select both mistakes in one command")
                }
            };
            return Err(format!(
                "{writer} has replaced the key {} since the mistake. It is unknown which writes its value includes. \
                 {advice}, or exclude such keys with --pattern.",
                Charset::Ascii.quoted(&key.name)
            ));
        }
        // The AOF does not show the writes of a compaction rule.
        if data.actual.get(key).is_some_and(|entry| entry.type_name() == "TSDB-TYPE") {
            let info = data.actual.run_words(key.db, &[&b"TS.INFO"[..], &key.name])?;
            if !String::from_utf8_lossy(&info).contains("sourceKey\r\n$-1") {
                return Ok(Some("a compaction rule writes to the time series"));
            }
        }
        Ok(found.obstacle)
    }

    /// Responds with the database, name, effect, present size and repaired size of each diverged key. For a key that
    /// cannot be repaired, the reason takes the place of the effect.
    pub fn plan(&mut self, end: &AofEnd, respond: &mut Respond<'_>) -> Result<(), String> {
        self.catch_up(end)?;
        let now = Millis(end.now_ms);
        let keys = self.replay.data.diverged.iter().map(|(key, found)| (key.clone(), found.was_recreated));
        for (key, was_recreated) in keys.collect::<Vec<_>>() {
            if !self.replay.data.compare(&key, now) {
                let effect = if was_recreated { "overwritten" } else { "equal" };
                respond(&[key.db.to_string().as_bytes(), &key.name, effect.as_bytes(), b"0", b"0"]);
                continue;
            }
            let obstacle = self.obstacle(&key)?;
            let entries =
                [&self.replay.data.actual, &self.replay.data.repaired].map(|data| data.get_unexpired(&key, now));
            let effect = obstacle.unwrap_or(match entries {
                [None, _] => "return",
                [_, None] => "go",
                _ if was_recreated => "merge",
                _ => "change",
            });
            let [old_size, size] = entries.map(|entry| entry.map_or(0, estimated_memory).to_string());
            respond(&[
                key.db.to_string().as_bytes(),
                &key.name,
                effect.as_bytes(),
                old_size.as_bytes(),
                size.as_bytes(),
            ]);
        }
        Ok(())
    }

    /// Responds with the commands of the transaction that repairs these keys.
    pub fn repair(
        &mut self,
        end: &AofEnd,
        db: u64,
        names: &[Vec<u8>],
        respond: &mut Respond<'_>,
    ) -> Result<(), String> {
        self.catch_up(end)?;
        let now = Millis(end.now_ms);
        let mut commands = Vec::new();
        for name in names {
            let key = Key { db, name: name[..].into() };
            // The plan has compared the values. Doing so again would give clients more time to change the key.
            if !self.replay.data.diverged.contains_key(&key) || self.obstacle(&key)?.is_some() {
                continue;
            }
            let entry = self.replay.data.repaired.get_unexpired(&key, now);
            // The mark needs a RESTORE in the AOF, and one whose TTL has just ended is propagated as a DEL.
            if commands.is_empty() && entry.is_none_or(|entry| entry.expires_at().is_some()) {
                commands.push(restore_command(name, None, rdb::dump_payload(View::Str(b""), false)));
            }
            commands.push(entry.map_or_else(|| vec!["UNLINK".into(), name.clone()], command_for));
        }
        if let Some(first) = commands.first_mut() {
            first.extend(self.replay.mistake.attempt.mark());
        }
        commands.iter().for_each(|command| respond(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()));
        Ok(())
    }
}

fn estimated_memory(entry: EntryRef<'_>) -> usize {
    let value = match entry.view(&mut ValueBuf::new()) {
        View::Int(_) => 0,
        View::Str(bytes) => bytes.len(),
        View::Object(object) => object.memory(),
    };
    KEY_OVERHEAD + entry.key().len() + value
}
