//! The FT.* commands that need the indexes, and how they look one up.
//!
//! To add a command, add it to one of the [`LISTS`].
//!
//! Invariants: a handler reaches an index only through [`Context`], which checks the caller's key permissions.
//!
//! Counterpart in C Redis: `module.c` of RediSearch.

mod config;
mod documents;
mod info;
pub(super) mod manage;
mod profile;
mod search;
mod stats;

use redstart_base::millis::Millis;
use redstart_store::call::{BlockOn, Call, CmdError, CmdResult, Origin, WaitFor};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

pub(super) use self::profile::Profile;
pub(super) use self::search::best_matches;
use super::args::{shown, unsupported};
use super::deadline::Deadline;
use super::index::Index;
use super::schema::Definition;
use super::{INDEXED_DB, aggregate, dictionaries};
use crate::context::{Context, ContextCommand, KeyAccess};

pub(crate) const ALL: &[ContextCommand] = &ContextCommand::concat::<{ ContextCommand::count(LISTS) }>(LISTS);

const LISTS: &[&[ContextCommand]] = &[
    documents::COMMANDS,
    manage::COMMANDS,
    info::COMMANDS,
    search::COMMANDS,
    aggregate::COMMANDS,
    aggregate::hybrid::COMMANDS,
    dictionaries::COMMANDS,
    config::COMMANDS,
    profile::COMMANDS,
    MISSING,
];

/// The defaults of a search command's specification.
pub(super) const SPEC: Spec = Spec { group: Group::Module, acl: Categories::SEARCH, complexity: "O(1)", ..Spec::BASE };

/// The time between two checks of a query that waits for a scan.
const SCAN_CHECK_MS: i64 = 5;
const SCAN_TIMEOUT: &str = "Timeout limit was reached while the existing keys are being indexed. Repeat the query when \
                            FT.INFO shows 'indexing' 0, or raise TIMEOUT or 'search-timeout'";
const MASTER_IS_SCANNING: &str = "a master is still indexing its keys. Repeat the query when FT.INFO shows 'indexing' 0, \
                                  or raise TIMEOUT or 'search-timeout'";
const CANNOT_WAIT_FOR_SCAN: CmdError = CmdError::Fixed(
    "ERR the existing keys are still being indexed, and a transaction or script cannot wait for that. Repeat the query \
     when FT.INFO shows 'indexing' 0",
);
const SCAN_IS_PAUSED: CmdError = CmdError::Fixed(
    "OOM the index is incomplete, because indexing is paused at 'maxmemory'. Raise that limit, or free memory: \
     MEMORY DOCTOR names the largest part",
);

pub(super) fn no_such_index(name: &[u8]) -> CmdError {
    CmdError::text(format!("{}: no such index", shown(name)))
}

impl Context<'_> {
    pub(super) fn check_access(&self, prefixes: &[Vec<u8>], access: KeyAccess) -> CmdResult {
        let error = CmdError::Fixed("NOPERM User does not have the required permissions to query the index");
        let is_allowed = |prefix: &Vec<u8>| self.env.permissions.allows_prefix(INDEXED_DB, prefix, access);
        prefixes.iter().all(is_allowed).ok_or(error)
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

    /// Fails while the index lacks existing keys that a query needs. `last_field` returns the highest position of a
    /// field that the query names. Where possible, the command then runs again until the scan or its time has ended.
    pub(super) fn require_indexed(
        &mut self,
        name: &[u8],
        call: &mut Call<'_>,
        timeout_ms: u64,
        last_field: impl FnOnce(&Definition) -> Result<usize, CmdError>,
    ) -> CmdResult {
        let index = self.index(name)?;
        if !index.is_scanning() || index.is_complete_up_to(last_field(&index.definition)?) {
            return Ok(());
        } else if self.search.is_paused {
            return Err(SCAN_IS_PAUSED);
        } else if self.env.role.scope().is_some() {
            return Err(self.not_ready(MASTER_IS_SCANNING));
        } else if call.caller.origin == Origin::Client {
            let deadline = (timeout_ms > 0).then(|| call.now.plus(timeout_ms.min(u32::MAX.into()) as i64));
            let wait = BlockOn::new(WaitFor::Background(SCAN_TIMEOUT), [].into_iter(), deadline);
            call.block_on(BlockOn { retry_at: Some(call.now.plus(SCAN_CHECK_MS)), ..wait });
        }
        Err(CANNOT_WAIT_FOR_SCAN)
    }

    /// Prepares an index for a query at the time `now`. Returns it with the keyspace, from which documents are read.
    pub(super) fn open(
        &mut self,
        name: &[u8],
        now: Millis,
        deadline: &mut Deadline,
    ) -> Result<(&Index, &Keyspace), CmdError> {
        let name = self.index(name)?.definition.name.clone();
        let index = self.search.indexes.get_mut(&name).ok_or_else(|| no_such_index(&name))?;
        index.uses += 1;
        index.expire_fields(self.ks.db(INDEXED_DB), now, deadline);
        Ok((index, self.ks))
    }
}

/// Clients detect a missing command by the words "unknown command".
fn reject(_: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let name = call.arg(0).to_ascii_uppercase();
    Err(unsupported(format!("unknown command '{0}': {0}", shown(&name))))
}

const fn missing(name: &'static str) -> ContextCommand {
    let spec = Spec { name, arity: -1, flags: READONLY, summary: "Is not supported, and returns an error.", ..SPEC };
    Command::new(reject, spec)
}

const MISSING: &[ContextCommand] = &[missing("ft.spellcheck")];
