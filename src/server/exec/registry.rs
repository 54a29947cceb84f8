//! The command table: all commands, looked up by name.
//!
//! `Registry` handles lookup, renaming, subcommands and per-command statistics. It joins each specification with its
//! handler; `specs` explains why they are stored separately.
//!
//! Counterpart in C Redis: `server.commands`, `lookupCommand`, `redisCommand.calls`.

use std::cell::OnceCell;

use redstart_base::histogram::Histogram;
use redstart_base::resp::{Proto, ReplyBuf};
use redstart_modules::CONTEXT_COMMANDS;
use redstart_modules::context::{ContextCommand, ContextHandler};
use redstart_os::sys::clock::ticks_to_ns;
use redstart_store::aof::timeline::ResolveName;
use redstart_store::call::args::word_of;
use redstart_store::call::{Args, Call, Caller, CmdResult};
use redstart_store::command::spec::names::{NameIndex, lower_case, lowercase_word, tails_match};
use redstart_store::command::spec::{DataCommand, DataHandler, Spec};
use redstart_store::config::Mode;

use crate::commands::specs;
use crate::commands::{SERVER_FAMILIES, ServerCommand, ServerHandler};
use crate::{Server, modules};

/// Index of an entry in the command table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommandId(pub u16);

#[derive(Clone, Copy)]
pub enum Handler {
    Data(DataHandler),
    Server(ServerHandler),
    Context(ContextHandler),
}

impl Handler {
    /// Runs a handler of any type. Callers run a data handler themselves. This function is not inlined, so that they
    /// need only one comparison to recognise one.
    #[inline(never)]
    pub(super) fn run(self, srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
        match self {
            Handler::Data(run) => run(&mut srv.ks, call),
            Handler::Server(run) => run(srv, call),
            Handler::Context(run) => modules::run(srv, run, call),
        }
    }
}

/// A registered command or subcommand.
pub struct CommandEntry {
    pub spec: &'static Spec,
    pub run: Handler,
    /// True for a data command, which needs only the keyspace and was registered with a `DataHandler`.
    is_data: bool,
    /// Cached value of `Undo::is_removal`, which every call tests while commands are propagated.
    pub is_removal: bool,
    /// The name that clients use, in lower case. For a subcommand it excludes the parent's name. Only `set_name` may
    /// change it.
    pub name: Vec<u8>,
    /// The first eight bytes of `name` as an integer, for fast comparison. See `word_of`.
    word: u64,
    pub container: Option<CommandId>,
    pub subcommands: Vec<CommandId>,
    pub stats: CommandStats,
    /// The changes to the dataset that clients have made with this command. CONFIG RESETSTAT keeps them.
    changes: u64,
    /// Histogram of call durations in ticks. `None` until `latency-tracking` has recorded a call.
    pub durations: Option<Box<Histogram>>,
    /// The indexes of the first and last key arguments and the step between keys. All zero if no key has a fixed
    /// position.
    pub key_range: (i64, i64, i64),
}

impl CommandEntry {
    /// Returns true if the command may appear in an AOF.
    pub fn belongs_in_aof(&self) -> bool {
        self.spec.belongs_in_aof(self.is_data)
    }

    fn set_name(&mut self, name: &[u8]) {
        self.name = name.to_ascii_lowercase();
        self.word = word_of(&self.name);
    }

    /// Returns the given percentiles of the call duration, in nanoseconds.
    pub fn percentiles(&self, percents: &[f64]) -> Option<Vec<u64>> {
        Some(self.durations.as_ref()?.percentiles_in_ns(percents, ticks_to_ns))
    }
}

/// The INFO commandstats counters of one command. Time is in ticks of the timestamp counter.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandStats {
    pub calls: u64,
    pub ticks: u64,
    pub rejected: u64,
    pub failed: u64,
}

pub struct Registry {
    entries: Vec<CommandEntry>,
    /// Index by name of the top-level commands that clients can call.
    names: NameIndex,
    /// Number of top-level commands that clients can call, which excludes those disabled by `rename-command`.
    callable: usize,
    /// Cached COMMAND INFO and COMMAND DOCS replies of each entry. See `Registry::cached_description`.
    descriptions: Vec<[InBothProtocols; 2]>,
    /// Lets the undo worker look up the commands that another server has renamed.
    pub resolve_name: Option<ResolveName>,
}

type InBothProtocols = [OnceCell<Box<[u8]>>; 2];

/// Selects the COMMAND INFO or the COMMAND DOCS description of a command.
#[derive(Clone, Copy)]
pub enum Description {
    Info,
    Docs,
}

static DATA_HANDLERS: [DataHandler; specs::DATA_COUNT] = DataCommand::handlers(specs::DATA_FAMILIES);
static SERVER_HANDLERS: [ServerHandler; specs::SERVER_COUNT] = ServerCommand::handlers(SERVER_FAMILIES);
static CONTEXT_HANDLERS: [ContextHandler; specs::CONTEXT_COUNT] = ContextCommand::handlers(&CONTEXT_COMMANDS);

/// The reason a command lookup failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    Command,
    Subcommand(CommandId),
}

/// The commands available in sentinel mode, with their subcommands. `sentinel` exists only in that mode.
const SENTINEL_COMMANDS: [&str; 15] = [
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

fn is_available_in(mode: Mode, spec: &Spec) -> bool {
    let container = spec.name.split('|').next().unwrap_or_default();
    match mode {
        Mode::Server => container != "sentinel",
        Mode::Sentinel => SENTINEL_COMMANDS.contains(&container),
    }
}

impl Registry {
    pub fn new(mode: Mode) -> Registry {
        let mut registry = Registry {
            entries: Vec::new(),
            names: NameIndex::new(std::iter::empty()),
            callable: 0,
            descriptions: Vec::new(),
            resolve_name: None,
        };
        let data = specs::DATA.iter().zip(DATA_HANDLERS.map(Handler::Data));
        let server = specs::SERVER.iter().zip(SERVER_HANDLERS.map(Handler::Server));
        let context = specs::CONTEXT.iter().zip(CONTEXT_HANDLERS.map(Handler::Context));
        for (spec, run) in data.chain(server).chain(context).filter(|(spec, _)| is_available_in(mode, spec)) {
            registry.register(spec, run);
        }
        registry.link_subcommands();
        registry.index_names();
        registry
    }

    /// Counts changes to the dataset for `client_changes`, unless they come from another server or from the AOF.
    #[inline]
    pub fn count_changes(&mut self, command_id: CommandId, caller: &Caller, changes: u64) {
        if !caller.must_obey() {
            self.entry_mut(command_id).changes += changes;
        }
    }

    /// Returns how many changes ordinary clients have made since the server started. With this number,
    /// `redis-cli --migrate-from` detects other writers.
    pub fn client_changes(&self) -> u64 {
        // These commands move keys within a cluster, or update a cached result.
        let keeps_data = |name: &str| matches!(name, "migrate" | "pfcount");
        let used = self.entries.iter().filter(|entry| entry.changes > 0);
        let counted =
            used.filter(|entry| !specs::is_sent_by_migration(entry.spec.name) && !keeps_data(entry.spec.name));
        counted.map(|entry| entry.changes).sum()
    }

    fn register(&mut self, spec: &'static Spec, run: Handler) {
        self.entries.push(CommandEntry {
            spec,
            run,
            changes: 0,
            is_data: matches!(run, Handler::Data(_)),
            is_removal: spec.undo.is_removal(),
            name: spec.short_name().as_bytes().to_vec(),
            word: word_of(spec.short_name().as_bytes()),
            container: None,
            subcommands: Vec::new(),
            stats: CommandStats::default(),
            durations: None,
            key_range: spec.key_range(false),
        });
        self.descriptions.push(Default::default());
    }

    fn link_subcommands(&mut self) {
        for i in 0..self.entries.len() {
            let Some((container, _)) = self.entries[i].spec.name.split_once('|') else {
                continue;
            };
            let parent = self.entries.iter().position(|r| r.spec.name == container);
            let parent = parent.expect("every subcommand's container is registered");
            self.entries[parent].subcommands.push(CommandId(i as u16));
            self.entries[i].container = Some(CommandId(parent as u16));
        }
    }

    fn index_names(&mut self) {
        let callable = |(_, entry): &(usize, &CommandEntry)| entry.container.is_none() && !entry.name.is_empty();
        let entries = self.entries.iter().enumerate().filter(callable);
        self.names = NameIndex::new(entries.map(|(index, entry)| (index, entry.name.as_slice())));
        self.callable = self.commands().count();
    }

    /// Renames a top-level command, or hides it if `new` is empty. Returns false if the command does not exist or the
    /// new name is taken.
    pub fn rename(&mut self, old: &[u8], new: &[u8]) -> bool {
        let Some(id) = self.command(old) else { return false };
        if self.command(new).is_some_and(|taken| taken != id) {
            return false;
        }
        self.entry_mut(id).set_name(new);
        self.index_names();
        true
    }

    /// Looks up a top-level command by name.
    pub fn command(&self, name: &[u8]) -> Option<CommandId> {
        self.find_by_word(lowercase_word(name), name)
    }

    /// Looks up a top-level command by name. `word` holds the name's first eight bytes in lower case.
    #[inline(always)]
    fn find_by_word(&self, word: u64, name: &[u8]) -> Option<CommandId> {
        let is_match = |index: usize| {
            let entry = &self.entries[index];
            entry.word == word && entry.name.len() == name.len() && tails_match(&entry.name, name)
        };
        self.names.find(word, name.len(), is_match).map(|index| CommandId(index as u16))
    }

    /// Returns the command or subcommand that a request names.
    #[inline(always)]
    pub fn lookup(&self, args: Args<'_>) -> Result<CommandId, Unknown> {
        match self.find_by_word(lower_case(args.name_word()), args.get(0)) {
            Some(id) if self.entry(id).subcommands.is_empty() => Ok(id),
            Some(id) => self.lookup_within(id, args.opt(1)),
            None => self.lookup_renamed(args.get(0), args.opt(1)),
        }
    }

    #[cold]
    #[inline(never)]
    fn lookup_renamed(&self, name: &[u8], first: Option<&[u8]>) -> Result<CommandId, Unknown> {
        let original = self.resolve_name.and_then(|resolve| resolve(name)).ok_or(Unknown::Command)?;
        let (id, entry) = self.entries().find(|(_, entry)| entry.spec.name == original).ok_or(Unknown::Command)?;
        self.lookup_within(id, first.filter(|_| !entry.subcommands.is_empty()))
    }

    /// Returns true if the first word of a request identifies this command: it has no subcommands and is not a
    /// subcommand.
    pub fn is_plain(&self, id: CommandId) -> bool {
        self.entry(id).container.is_none() && self.entry(id).subcommands.is_empty()
    }

    #[inline(never)]
    fn lookup_within(&self, container: CommandId, first: Option<&[u8]>) -> Result<CommandId, Unknown> {
        match first {
            Some(name) => self.subcommand(container, name).ok_or(Unknown::Subcommand(container)),
            None => Ok(container),
        }
    }

    pub fn subcommand(&self, container: CommandId, name: &[u8]) -> Option<CommandId> {
        let ids = &self.entry(container).subcommands;
        ids.iter().copied().find(|id| self.entry(*id).name.eq_ignore_ascii_case(name))
    }

    /// Looks up a command by its full name as used by ACL and COMMAND INFO, such as `get` or `config|set`.
    pub fn by_full_name(&self, name: &[u8]) -> Option<CommandId> {
        match name.iter().position(|&b| b == b'|') {
            None => self.command(name),
            Some(bar) => self.subcommand(self.command(&name[..bar])?, &name[bar + 1..]),
        }
    }

    #[inline]
    pub fn entry(&self, id: CommandId) -> &CommandEntry {
        &self.entries[id.0 as usize]
    }

    #[inline]
    pub fn entry_mut(&mut self, id: CommandId) -> &mut CommandEntry {
        &mut self.entries[id.0 as usize]
    }

    pub fn entries(&self) -> impl Iterator<Item = (CommandId, &CommandEntry)> {
        self.entries.iter().enumerate().map(|(i, entry)| (CommandId(i as u16), entry))
    }

    /// Iterates over the callable top-level commands.
    pub fn commands(&self) -> impl Iterator<Item = (CommandId, &CommandEntry)> {
        self.entries().filter(|(_, entry)| entry.container.is_none() && !entry.name.is_empty())
    }

    /// Returns the number of callable top-level commands.
    pub fn count(&self) -> usize {
        self.callable
    }

    /// Returns a command's encoded COMMAND INFO or COMMAND DOCS reply, calling `write` on first use for each protocol.
    /// The reply is cached because it never changes and some clients request all commands on every connection.
    pub fn cached_description(
        &self,
        id: CommandId,
        which: Description,
        proto: Proto,
        write: impl FnOnce(&mut ReplyBuf),
    ) -> &[u8] {
        self.descriptions[id.0 as usize][which as usize][(proto == Proto::Resp3) as usize].get_or_init(|| {
            let mut reply = ReplyBuf::new(proto);
            write(&mut reply);
            reply.bytes().into()
        })
    }

    pub fn reset_stats(&mut self) {
        for entry in &mut self.entries {
            (entry.stats, entry.durations) = (CommandStats::default(), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_ignores_case_and_finds_renamed_commands_by_new_name_only() {
        let mut registry = Registry::new(Mode::Server);
        let get = registry.command(b"GeT").expect("GET is registered");
        assert_eq!(registry.entry(get).spec.name, "get");
        assert!(registry.rename(b"get", b"fetch"));
        assert_eq!((registry.command(b"get"), registry.command(b"FETCH")), (None, Some(get)));
        assert!(!registry.rename(b"set", b"fetch"));
        assert!(registry.rename(b"fetch", b""));
        assert_eq!(registry.command(b""), None);
    }

    #[test]
    #[ignore = "slow"]
    fn lookup_rejects_names_that_differ_by_one_bit() {
        let registry = Registry::new(Mode::Server);
        for (id, entry) in registry.commands() {
            let upper = entry.name.to_ascii_uppercase();
            assert_eq!(registry.command(&upper), Some(id));
            for i in 0..entry.name.len() {
                for bit in 0..8 {
                    let mut other = upper.clone();
                    other[i] ^= 1 << bit;
                    let found = registry.commands().find(|(_, entry)| entry.name.eq_ignore_ascii_case(&other));
                    assert_eq!(registry.command(&other), found.map(|(id, _)| id), "{}", other.escape_ascii());
                }
            }
            assert_eq!(registry.command(&[&upper, b"\0".as_slice()].concat()), None);
        }
    }

    #[test]
    fn every_command_is_found_by_its_full_name() {
        for registry in [Registry::new(Mode::Server), Registry::new(Mode::Sentinel)] {
            for (id, entry) in registry.entries() {
                assert_eq!(registry.by_full_name(entry.spec.name.as_bytes()), Some(id), "{}", entry.spec.name);
            }
        }
    }

    #[test]
    fn sentinel_and_server_modes_have_their_own_command_sets() {
        let (server, sentinel) = (Registry::new(Mode::Server), Registry::new(Mode::Sentinel));
        assert_eq!(sentinel.commands().count(), SENTINEL_COMMANDS.len());
        assert_eq!((server.command(b"sentinel"), sentinel.command(b"get")), (None, None));
    }
}
