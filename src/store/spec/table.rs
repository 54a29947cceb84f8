//! Lookup of command specifications by name, for tools that do not execute commands.
//!
//! [`Table`] resolves a request to a command or subcommand the same way the server does. `rename-command`, handlers and
//! statistics exist only in the server's registry.
//!
//! Counterpart in C Redis: the help tables of `redis-cli.c`.

use super::Spec;
use super::names::{self, NameIndex};

pub struct Table {
    entries: Vec<Entry>,
    /// The index of top-level commands. Subcommands are not included.
    names: NameIndex,
}

pub struct Entry {
    pub spec: &'static Spec,
    /// True if the command needs only the keyspace, and no other server state.
    pub is_data: bool,
    subcommands: Vec<usize>,
}

/// The reason why a lookup failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupError {
    UnknownCommand,
    UnknownSubcommand,
}

impl Table {
    /// Builds the table from the data commands, which need only the keyspace, and all other commands.
    pub fn new(data: &'static [Spec], others: impl Iterator<Item = &'static Spec>) -> Table {
        let entry = |spec, is_data| Entry { spec, is_data, subcommands: Vec::new() };
        let data = data.iter().map(|spec| entry(spec, true));
        let mut entries: Vec<Entry> = data.chain(others.map(|spec| entry(spec, false))).collect();
        for i in 0..entries.len() {
            if let Some((container, _)) = entries[i].spec.name.split_once('|') {
                let container = entries.iter_mut().find(|entry| entry.spec.name == container);
                container.expect("every subcommand's container is in the table").subcommands.push(i);
            }
        }
        let commands = entries.iter().enumerate().filter(|(_, entry)| !entry.spec.name.contains('|'));
        let names = NameIndex::new(commands.map(|(index, entry)| (index, entry.spec.name.as_bytes())));
        Table { entries, names }
    }

    /// Returns the entries in the order in which the server lists them. Subcommands come after their container, though
    /// not always directly.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Looks up the command `name` or, if that is a container command, its subcommand `first`.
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
