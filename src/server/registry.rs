//! [`Registry`]: all commands as they are registered: data and server rows in one table, found by name.
//!
//! *Duty:* lookup, renames, subcommands, and the statistics of each row; here specifications and handlers come together
//! again (`specs` says why they were apart). *Does not know:* how a row is run.
//! *Counterpart in C Redis:* `server.commands`, `lookupCommand`, `redisCommand.calls`.

use std::cell::OnceCell;

use crate::base::histogram::Histogram;
use crate::call::Args;
use crate::call::args::word_of;
use crate::command::FAMILIES;
use crate::command::spec::names::{Names, end_alike, lower_case, word_in_any_case};
use crate::command::spec::{DataCommand, DataHandler, MAY_REPLICATE, Spec, WRITE};
use crate::config::Mode;
use crate::resp::{Proto, ReplyBuf};
use crate::server::commands::{SERVER_FAMILIES, ServerCommand, ServerHandler};
use crate::server::specs;
use crate::sys::clock::ticks_to_ns;

/// Index of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RowId(pub u16);

#[derive(Clone, Copy)]
pub enum Run {
    Data(DataHandler),
    Server(ServerHandler),
}

/// A registered command or subcommand.
pub struct Row {
    pub spec: &'static Spec,
    pub run: Run,
    /// It came with a [`DataHandler`], whatever runs it here.
    is_data: bool,
    /// The name under which clients call it: lower case, without the container. Changed by `set_name` only.
    pub name: Vec<u8>,
    /// Its first bytes, see [`word_of`].
    word: u64,
    pub container: Option<RowId>,
    pub subcommands: Vec<RowId>,
    pub stats: RowStats,
    /// How long calls took, in ticks; none while no call was tracked.
    pub durations: Option<Box<Histogram>>,
    /// First and last argument that is a key, and the step between keys; zeros when there is none at a fixed place.
    pub key_range: (i64, i64, i64),
}

impl Row {
    /// Whether it leaves each string as it is that is not overdue, and has nothing to do with the connection.
    pub fn only_reads(&self) -> bool {
        match self.run {
            Run::Data(_) => !self.spec.flags.has(WRITE.or(MAY_REPLICATE)),
            Run::Server(_) => matches!(self.spec.name, "ping" | "echo"),
        }
    }

    /// Whether an append only file may hold it.
    pub fn belongs_in_aof(&self) -> bool {
        self.spec.belongs_in_aof(self.is_data)
    }

    fn set_name(&mut self, name: &[u8]) {
        self.name = name.to_ascii_lowercase();
        self.word = word_of(&self.name);
    }

    /// What these percentages of calls took at most, in nanoseconds.
    pub fn percentiles(&self, percents: &[f64]) -> Option<Vec<u64>> {
        Some(self.durations.as_ref()?.percentiles_in_ns(percents, ticks_to_ns))
    }

    /// How long calls took, as it is reported.
    pub fn latencies(&self) -> Option<Histogram> {
        Some(self.durations.as_ref()?.in_ns(ticks_to_ns))
    }
}

/// INFO commandstats of one row. Time in ticks of the time-stamp counter.
#[derive(Clone, Copy, Debug, Default)]
pub struct RowStats {
    pub calls: u64,
    pub ticks: u64,
    pub rejected: u64,
    pub failed: u64,
}

pub struct Registry {
    rows: Vec<Row>,
    /// Of top-level commands that can be called.
    names: Names,
    /// How many those are.
    callable: usize,
    /// What each row's description is as a reply, see [`Registry::described`].
    described: Vec<[InBothProtocols; 2]>,
}

type InBothProtocols = [OnceCell<Box<[u8]>>; 2];

/// What COMMAND INFO tells of a row, or COMMAND DOCS.
#[derive(Clone, Copy)]
pub enum Description {
    Info,
    Docs,
}

static DATA_HANDLERS: [DataHandler; specs::DATA_COUNT] = DataCommand::handlers(FAMILIES);
static SERVER_HANDLERS: [ServerHandler; specs::SERVER_COUNT] = ServerCommand::handlers(SERVER_FAMILIES);

/// Why a name leads to no row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    Command,
    Subcommand(RowId),
}

/// All that a sentinel has to say, subcommands included. It alone has `sentinel`.
const OF_SENTINEL: [&str; 15] = [
    "acl",
    "auth",
    "client",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "publish",
    "punsubscribe",
    "role",
    "sentinel",
    "shutdown",
    "subscribe",
    "unsubscribe",
];

fn is_of(mode: Mode, spec: &Spec) -> bool {
    let container = spec.name.split('|').next().unwrap_or_default();
    match mode {
        Mode::Server => container != "sentinel",
        Mode::Sentinel => OF_SENTINEL.contains(&container),
    }
}

impl Registry {
    pub fn new(mode: Mode) -> Registry {
        let mut registry =
            Registry { rows: Vec::new(), names: Names::new(std::iter::empty()), callable: 0, described: Vec::new() };
        for (spec, run) in specs::DATA.iter().zip(DATA_HANDLERS).filter(|(spec, _)| is_of(mode, spec)) {
            registry.register(spec, Run::Data(run));
        }
        for (spec, run) in specs::SERVER.iter().zip(SERVER_HANDLERS).filter(|(spec, _)| is_of(mode, spec)) {
            registry.register(spec, Run::Server(run));
        }
        registry.adopt_subcommands();
        registry.index_names();
        registry
    }

    fn register(&mut self, spec: &'static Spec, run: Run) {
        self.rows.push(Row {
            spec,
            run,
            is_data: matches!(run, Run::Data(_)),
            name: spec.short_name().as_bytes().to_vec(),
            word: word_of(spec.short_name().as_bytes()),
            container: None,
            subcommands: Vec::new(),
            stats: RowStats::default(),
            durations: None,
            key_range: spec.key_range(false),
        });
        self.described.push(Default::default());
    }

    fn adopt_subcommands(&mut self) {
        for i in 0..self.rows.len() {
            let Some((container, _)) = self.rows[i].spec.name.split_once('|') else {
                continue;
            };
            let parent = self.rows.iter().position(|r| r.spec.name == container);
            let parent = parent.expect("a subcommand's container is a row");
            self.rows[parent].subcommands.push(RowId(i as u16));
            self.rows[i].container = Some(RowId(parent as u16));
        }
    }

    fn index_names(&mut self) {
        let callable = |(_, row): &(usize, &Row)| row.container.is_none() && !row.name.is_empty();
        let rows = self.rows.iter().enumerate().filter(callable);
        self.names = Names::new(rows.map(|(place, row)| (place, row.name.as_slice())));
        self.callable = self.commands().count();
    }

    /// Renames a top-level command; an empty new name hides it. `false`: there is no such command, or the new name
    /// is another one's.
    pub fn rename(&mut self, old: &[u8], new: &[u8]) -> bool {
        let Some(id) = self.command(old) else { return false };
        if self.command(new).is_some_and(|taken| taken != id) {
            return false;
        }
        self.row_mut(id).set_name(new);
        self.index_names();
        true
    }

    /// The top-level command of this name.
    pub fn command(&self, name: &[u8]) -> Option<RowId> {
        self.at_word(word_in_any_case(name), name)
    }

    /// The top-level command of this name, which begins with `word` in lower case.
    #[inline(always)]
    fn at_word(&self, word: u64, name: &[u8]) -> Option<RowId> {
        let is_it = |place: usize| {
            let row = &self.rows[place];
            row.word == word && row.name.len() == name.len() && end_alike(&row.name, name)
        };
        self.names.find(word, name.len(), is_it).map(|place| RowId(place as u16))
    }

    /// The row that a request means: the command, or the container's subcommand.
    #[inline(always)]
    pub fn lookup(&self, args: Args<'_>) -> Result<RowId, Unknown> {
        match self.at_word(lower_case(args.name_word()), args.get(0)) {
            Some(id) if self.row(id).subcommands.is_empty() => Ok(id),
            Some(id) => self.lookup_within(id, args.opt(1)),
            None => Err(Unknown::Command),
        }
    }

    /// Whether the name alone says which row is meant.
    pub fn is_plain(&self, id: RowId) -> bool {
        self.row(id).container.is_none() && self.row(id).subcommands.is_empty()
    }

    #[inline(never)]
    fn lookup_within(&self, container: RowId, first: Option<&[u8]>) -> Result<RowId, Unknown> {
        match first {
            Some(name) => self.subcommand(container, name).ok_or(Unknown::Subcommand(container)),
            None => Ok(container),
        }
    }

    pub fn subcommand(&self, container: RowId, name: &[u8]) -> Option<RowId> {
        let rows = &self.row(container).subcommands;
        rows.iter().copied().find(|id| self.row(*id).name.eq_ignore_ascii_case(name))
    }

    /// The row of a name as ACL and COMMAND INFO spell it: `get`, `config|set`.
    pub fn by_full_name(&self, name: &[u8]) -> Option<RowId> {
        match name.iter().position(|&b| b == b'|') {
            None => self.command(name),
            Some(bar) => self.subcommand(self.command(&name[..bar])?, &name[bar + 1..]),
        }
    }

    #[inline]
    pub fn row(&self, id: RowId) -> &Row {
        &self.rows[id.0 as usize]
    }

    #[inline]
    pub fn row_mut(&mut self, id: RowId) -> &mut Row {
        &mut self.rows[id.0 as usize]
    }

    pub fn rows(&self) -> impl Iterator<Item = (RowId, &Row)> {
        self.rows.iter().enumerate().map(|(i, row)| (RowId(i as u16), row))
    }

    /// Top-level commands that can be called.
    pub fn commands(&self) -> impl Iterator<Item = (RowId, &Row)> {
        self.rows().filter(|(_, row)| row.container.is_none() && !row.name.is_empty())
    }

    /// How many [`Registry::commands`] there are.
    pub fn count(&self) -> usize {
        self.callable
    }

    /// A description of a row as `write` has written it for the first who asked in this protocol: nothing that it tells
    /// changes, and some clients ask for all rows with each connection.
    pub fn described(&self, id: RowId, which: Description, proto: Proto, write: impl FnOnce(&mut ReplyBuf)) -> &[u8] {
        self.described[id.0 as usize][which as usize][(proto == Proto::Resp3) as usize].get_or_init(|| {
            let mut reply = ReplyBuf::new(proto);
            write(&mut reply);
            reply.bytes().into()
        })
    }

    pub fn reset_stats(&mut self) {
        for row in &mut self.rows {
            (row.stats, row.durations) = (RowStats::default(), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_any_case_and_renamed_ones_under_the_new_name_only() {
        let mut registry = Registry::new(Mode::Server);
        let get = registry.command(b"GeT").expect("GET is registered");
        assert_eq!(registry.row(get).spec.name, "get");
        assert!(registry.rename(b"get", b"fetch"));
        assert_eq!((registry.command(b"get"), registry.command(b"FETCH")), (None, Some(get)));
        assert!(!registry.rename(b"set", b"fetch"));
        assert!(registry.rename(b"fetch", b""));
        assert_eq!(registry.command(b""), None);
    }

    #[test]
    fn a_name_is_its_letters_and_nothing_like_them() {
        let registry = Registry::new(Mode::Server);
        for (id, row) in registry.commands() {
            let upper = row.name.to_ascii_uppercase();
            assert_eq!(registry.command(&upper), Some(id));
            for i in 0..row.name.len() {
                for bit in 0..8 {
                    let mut other = upper.clone();
                    other[i] ^= 1 << bit;
                    let found = registry.commands().find(|(_, row)| row.name.eq_ignore_ascii_case(&other));
                    assert_eq!(registry.command(&other), found.map(|(id, _)| id), "{}", other.escape_ascii());
                }
            }
            assert_eq!(registry.command(&[&upper, b"\0".as_slice()].concat()), None);
        }
    }

    #[test]
    fn every_row_is_found_by_its_own_name() {
        for registry in [Registry::new(Mode::Server), Registry::new(Mode::Sentinel)] {
            for (id, row) in registry.rows() {
                assert_eq!(registry.by_full_name(row.spec.name.as_bytes()), Some(id), "{}", row.spec.name);
            }
        }
    }

    #[test]
    fn a_sentinel_has_the_commands_of_sentinels_and_nobody_else_has_sentinel() {
        let (server, sentinel) = (Registry::new(Mode::Server), Registry::new(Mode::Sentinel));
        assert_eq!(sentinel.commands().count(), OF_SENTINEL.len());
        assert_eq!((server.command(b"sentinel"), sentinel.command(b"get")), (None, None));
    }
}
