//! [`Table`]: all specifications, found by name, for programs that run no command.
//!
//! *Duty:* the command or subcommand that a request means, as the server itself would find it. *Does not know:*
//! `rename-command`, handlers, statistics: those are in the server's registry. *Counterpart in C Redis:* the help
//! tables of `redis-cli.c`.

use super::Spec;
use super::names::{self, NameIndex};

pub struct Table {
    entries: Vec<Entry>,
    /// Of commands, without subcommands.
    names: NameIndex,
}

pub struct Entry {
    pub spec: &'static Spec,
    /// Whether it needs nothing but the keyspace.
    pub is_data: bool,
    subcommands: Vec<usize>,
}

/// What Redis 8.6 writes of the producers of a stream, and nothing else: they are not kept here.
const STREAM_PRODUCER_COMMANDS: [&str; 2] = ["XCFGSET", "XIDMPRECORD"];

/// Whether a file or a master may say this, although there is no such command: no data are in it.
pub fn is_ignorable(name: &[u8]) -> bool {
    STREAM_PRODUCER_COMMANDS.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()))
}

/// Why a name leads to no specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupError {
    UnknownCommand,
    UnknownSubcommand,
}

impl Table {
    /// Of the commands that need nothing but the keyspace, and all others.
    pub fn new(data: &'static [Spec], others: &'static [Spec]) -> Table {
        let entry = |spec, is_data| Entry { spec, is_data, subcommands: Vec::new() };
        let data = data.iter().map(|spec| entry(spec, true));
        let mut entries: Vec<Entry> = data.chain(others.iter().map(|spec| entry(spec, false))).collect();
        for i in 0..entries.len() {
            if let Some((container, _)) = entries[i].spec.name.split_once('|') {
                let container = entries.iter_mut().find(|entry| entry.spec.name == container);
                container.expect("a subcommand's container is a row").subcommands.push(i);
            }
        }
        let commands = entries.iter().enumerate().filter(|(_, entry)| !entry.spec.name.contains('|'));
        let names = NameIndex::new(commands.map(|(index, entry)| (index, entry.spec.name.as_bytes())));
        Table { entries, names }
    }

    /// In the order in which the server lists them; a container comes with its subcommands somewhere behind it.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// What a request means that begins with these words: a command, or the subcommand of a container.
    pub fn lookup(&self, name: &[u8], first: Option<&[u8]>) -> Result<&Entry, LookupError> {
        let is_match = |index: usize| self.entries[index].spec.name.as_bytes().eq_ignore_ascii_case(name);
        let index =
            self.names.find(names::lowercase_word(name), name.len(), is_match).ok_or(LookupError::UnknownCommand)?;
        let entry = &self.entries[index];
        let Some(first) = first.filter(|_| !entry.subcommands.is_empty()) else {
            return Ok(entry);
        };
        let mut subcommands = entry.subcommands.iter().map(|index| &self.entries[*index]);
        let found = subcommands.find(|entry| entry.spec.short_name().as_bytes().eq_ignore_ascii_case(first));
        found.ok_or(LookupError::UnknownSubcommand)
    }
}
