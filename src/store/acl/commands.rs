//! `Commands`: the command table as seen by ACLs, with ids, categories and subcommand relations.
//!
//! Rules refer to commands by their original names, regardless of `rename-command`.
//!
//! Invariants: a command's id is its index in the command registry, so the server needs no extra lookup to find the id.
//!
//! Counterpart in C Redis: `server.orig_commands`, `cmd->id`.

use std::collections::BTreeMap;

use crate::spec::{Categories, Spec};

/// Identifier of a command or subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CmdId(pub u16);

/// Maximum number of command ids. The last id is reserved: it stands for all commands that may be added in the future.
pub const MAX_COMMANDS: usize = 1024;

struct Entry {
    spec: &'static Spec,
    parent: Option<CmdId>,
    children: Vec<CmdId>,
    categories: Categories,
}

pub struct Commands {
    entries: Vec<Entry>,
    /// Ids by full name. A container command sorts before its subcommands.
    by_name: BTreeMap<&'static str, CmdId>,
}

impl Commands {
    /// Builds the table from the specs of all commands, given in registry order.
    pub fn new(specs: impl Iterator<Item = &'static Spec>) -> Commands {
        let entry =
            |spec: &'static Spec| Entry { spec, parent: None, children: Vec::new(), categories: spec.categories() };
        let mut entries: Vec<Entry> = specs.map(entry).collect();
        assert!(entries.len() < MAX_COMMANDS, "too many commands for the ACL bitmap; increase MAX_COMMANDS");
        let by_name: BTreeMap<_, _> = (0..).map(CmdId).zip(&entries).map(|(id, entry)| (entry.spec.name, id)).collect();
        for (name, id) in &by_name {
            let parent = name.split_once('|').and_then(|(container, _)| by_name.get(container)).copied();
            entries[id.0 as usize].parent = parent;
            if let Some(parent) = parent {
                entries[parent.0 as usize].children.push(*id);
            }
        }
        Commands { entries, by_name }
    }

    pub fn find(&self, name: &[u8]) -> Option<CmdId> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_name.get(name.as_str()).copied()
    }

    /// Iterates over all commands in name order.
    pub fn in_order(&self) -> impl Iterator<Item = CmdId> {
        self.by_name.values().copied()
    }

    pub fn spec(&self, id: CmdId) -> &'static Spec {
        self.entries[id.0 as usize].spec
    }

    pub(crate) fn parent(&self, id: CmdId) -> Option<CmdId> {
        self.entries[id.0 as usize].parent
    }

    pub(crate) fn children(&self, id: CmdId) -> &[CmdId] {
        &self.entries[id.0 as usize].children
    }

    pub fn is_in(&self, id: CmdId, category: Categories) -> bool {
        self.entries[id.0 as usize].categories.has(category)
    }

    /// Looks up a category by name, ignoring case.
    pub fn category(name: &[u8]) -> Option<Categories> {
        let bit = Categories::NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Categories(1 << bit))
    }

    /// Returns the parts of `rule` that allow a command only with a specific first argument, such as `+select|0`. Redis
    /// 7.0.15 logs a warning for these.
    pub fn first_arg_rules<'r>(&self, rule: &'r [u8]) -> Vec<&'r [u8]> {
        let inner = rule.strip_circumfix(b"(", b")").unwrap_or(rule);
        let is_first_arg_rule = |word: &&[u8]| {
            let Some(name) = word.strip_prefix(b"+") else { return false };
            let Some(bar) = name.iter().rposition(|byte| *byte == b'|') else { return false };
            self.find(&name[..bar]).is_some_and(|id| self.children(id).is_empty())
        };
        inner.split(|byte| *byte == b' ').filter(is_first_arg_rule).map(|word| &word[1..]).collect()
    }
}
