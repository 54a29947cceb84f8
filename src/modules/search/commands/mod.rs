//! The FT.* commands that need the indexes, and the context in which they run.
//!
//! To add a command, add it to a list in [`FAMILIES`]. The server registers every command listed there.
//!
//! Invariants: a handler reaches an index only through [`Context`], which checks the caller's key permissions.
//!
//! Counterpart in C Redis: `module.c` of RediSearch.

mod info;
mod manage;
mod search;

use super::args::{shown, unsupported};
use super::deadline::{Clock, Deadline};
use super::index::Index;
use super::{INDEXED_DB, Search, aggregate, dictionaries};
use crate::base::millis::Millis;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;

pub(crate) type SearchHandler = fn(&mut Context<'_>, &mut Call<'_>) -> CmdResult;
pub(crate) type SearchCommand = Command<SearchHandler>;

pub(crate) const FAMILIES: &[&[SearchCommand]] =
    &[manage::COMMANDS, info::COMMANDS, search::COMMANDS, aggregate::COMMANDS, dictionaries::COMMANDS, MISSING];

/// The defaults of a search command's specification.
pub(super) const SPEC: Spec = Spec { group: Group::Module, acl: Categories::SEARCH, complexity: "O(1)", ..Spec::BASE };

/// What a command does with the keys of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyAccess {
    Read,
    Delete,
}

/// What a search command can use besides its `Call`.
pub(crate) struct Context<'a> {
    pub ks: &'a mut Keyspace,
    pub search: &'a mut Search,
    pub clock: Clock,
    /// Returns true if the caller has this access to every key with a prefix.
    pub allows_prefix: &'a dyn Fn(&[u8], KeyAccess) -> bool,
    /// True in a cluster that has more than one master.
    pub is_sharded: bool,
}

pub(super) fn no_such_index(name: &[u8]) -> CmdError {
    CmdError::text(format!("{}: no such index", shown(name)))
}

impl Context<'_> {
    fn check_access(&self, prefixes: &[Vec<u8>], access: KeyAccess) -> CmdResult {
        let error = CmdError::Fixed("NOPERM User does not have the required permissions to query the index");
        if prefixes.iter().all(|prefix| (self.allows_prefix)(prefix, access)) { Ok(()) } else { Err(error) }
    }

    /// Returns the index with this name or alias, if there is one. Fails if the caller may not read its keys.
    pub(super) fn find(&mut self, name: &[u8]) -> Result<Option<&mut Index>, CmdError> {
        let Some(name) = self.search.resolve(name).cloned() else { return Ok(None) };
        self.check_access(&self.search.indexes[&name].definition.prefixes, KeyAccess::Read)?;
        Ok(self.search.indexes.get_mut(&name))
    }

    /// Like [`Context::find`], but fails if there is no such index.
    pub(super) fn index(&mut self, name: &[u8]) -> Result<&mut Index, CmdError> {
        self.find(name)?.ok_or_else(|| no_such_index(name))
    }

    /// Prepares an index for a query at the time `now`. Returns it with the keyspace, from which documents are read.
    pub(super) fn open(
        &mut self,
        name: &[u8],
        now: Millis,
        deadline: &mut Deadline,
    ) -> Result<(&Index, &Keyspace), CmdError> {
        let name = self.index(name)?.definition.name.clone();
        if self.is_sharded {
            return Err(SHARDED);
        }
        let index = self.search.indexes.get_mut(&name).ok_or_else(|| no_such_index(&name))?;
        index.uses += 1;
        index.expire_fields(self.ks.db(INDEXED_DB), now, deadline);
        Ok((index, self.ks))
    }
}

const SHARDED: CmdError = CmdError::Fixed(
    "ERR search indexes are not supported in a cluster with several masters, because a query would see only the keys \
     of one node",
);

/// Clients detect a missing command by the words "unknown command".
fn reject(_: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let name = call.arg(0).to_ascii_uppercase();
    Err(unsupported(format!("unknown command '{0}': {0}", shown(&name))))
}

const fn missing(name: &'static str) -> SearchCommand {
    let spec = Spec { name, arity: -1, flags: READONLY, summary: "Is not supported, and returns an error.", ..SPEC };
    Command::new(reject, spec)
}

const MISSING: &[SearchCommand] =
    &[missing("ft.config"), missing("ft.hybrid"), missing("ft.profile"), missing("ft.spellcheck")];
