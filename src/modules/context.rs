//! [`Context`]: what a module's command may use if the keyspace is not enough.
//!
//! The caller, which is the server or a test, describes its side in an [`Environment`]. A handler therefore runs the
//! same way with and without a server.
//!
//! Invariants: a context lasts for one call of a handler. Whatever must outlast the call, such as a cursor, is kept in
//! the [`State`].
//!
//! Counterpart in C Redis: `RedisModuleCtx`.

use redstart_store::call::{Call, CmdResult, DbId};
use redstart_store::command::spec::Command;
use redstart_store::config::Config;
use redstart_store::keyspace::Keyspace;

use super::search::Search;
use super::shards::Role;
use super::state::State;
use super::timeseries::LabelIndex;

/// The handler of a command that needs the state of the modules.
pub type ContextHandler = fn(&mut Context<'_>, &mut Call<'_>) -> CmdResult;
pub type ContextCommand = Command<ContextHandler>;

/// A function that returns monotonic nanoseconds.
pub type Clock = fn() -> u64;

/// What a command does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    Read,
    Delete,
}

/// The caller's access to what the request does not name, and what the server therefore has not checked.
pub trait Permissions {
    /// Returns true if the caller may read `key`.
    fn may_read(&self, db: DbId, key: &[u8]) -> bool;
    /// Returns true if the caller has this access to every key that begins with `prefix`.
    fn allows_prefix(&self, db: DbId, prefix: &[u8], access: KeyAccess) -> bool;
    /// Returns true if the caller may run the command with this full name.
    fn may_run(&self, name: &str) -> bool;
}

/// The permissions of a caller that may do everything.
pub struct Unrestricted;

impl Permissions for Unrestricted {
    fn may_read(&self, _: DbId, _: &[u8]) -> bool {
        true
    }

    fn allows_prefix(&self, _: DbId, _: &[u8], _: KeyAccess) -> bool {
        true
    }

    fn may_run(&self, _: &str) -> bool {
        true
    }
}

/// What only the server knows about a call.
pub struct Environment<'a> {
    /// The clock for time limits. Unlike `Call::now`, it advances during the call.
    pub clock: Clock,
    pub permissions: &'a dyn Permissions,
    /// A command may change only the directives of its module, which the server need not apply.
    pub config: &'a mut Config,
    pub role: Role<'a>,
}

/// What a [`ContextHandler`] can use besides its `Call`.
pub struct Context<'a> {
    pub(super) ks: &'a mut Keyspace,
    pub(super) search: &'a mut Search,
    pub(super) labels: &'a LabelIndex,
    pub(super) env: Environment<'a>,
}

impl<'a> Context<'a> {
    pub fn new(ks: &'a mut Keyspace, state: &'a mut State, env: Environment<'a>) -> Context<'a> {
        Context { ks, search: &mut state.search, labels: &state.labels, env }
    }
}
