//! Lua 5.1 scripting: the engine and its interface to the server.
//!
//! `Host` is the interface through which a script reaches the server, and `ScriptPermissions` limits what the script
//! may do. `ScriptEngine` owns the Lua state. `sandbox`, `guards` and `api` build the script's environment, `entry` and
//! `convert` pass arguments and results, and `cache` stores compiled scripts. Start with `engine`.
//!
//! This crate uses no clock, socket, file or thread, and reaches keys only through `Host`.
//!
//! Invariants: an engine holds no reference to its host after a run. Everything a script does through its host belongs
//! to the execution unit of the command that started the script, so it is replayed atomically and becomes visible to
//! other clients all at once.
//!
//! Counterpart in C Redis: `script.c`, `script_lua.c`, `eval.c`.

mod api;
pub mod cache;
mod collector;
mod command;
mod convert;
pub mod debugger;
mod engine;
mod entry;
mod expansion;
mod frames;
pub mod functions;
mod guards;
mod internals;
pub mod library;
pub(crate) mod libs;
mod memory;
pub(crate) mod raise;
mod raw;
mod sandbox;
mod scoped_host;
mod source;
mod standard;

pub use engine::ScriptEngine;
pub use entry::{KeysAndArgs, ScriptError};

use redstart_base::float::DoubleFormat;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::Args;

/// Error messages for commands that a script calls and that are rejected before they run.
pub mod refusal {
    pub const UNKNOWN: &str = "ERR Unknown Redis command called from script";
    pub const ARITY: &str = "ERR Wrong number of args calling Redis command from script";
    pub const NOT_FOR_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
    pub const ALL: [&str; 3] = [UNKNOWN, ARITY, NOT_FOR_SCRIPTS];
}

/// Restrictions on a script, derived from its flags and from the command that runs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptPermissions {
    /// Write commands are rejected (EVAL_RO, or the `no-writes` flag).
    pub read_only: bool,
    /// Commands that allocate memory run even above `maxmemory` (the `allow-oom` flag).
    pub allow_oom: bool,
    /// In cluster mode, all keys must hash to the same slot. Set if the script declares flags without
    /// `allow-cross-slot-keys`.
    pub single_slot: bool,
}

/// The server's decision on whether a running script may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Continue,
    /// The engine aborts the script with an error as soon as possible.
    Stop,
}

/// The server's interface to a running script.
pub trait Host {
    /// Executes a command and writes the reply, or the rejection error, in the buffer's protocol version. A command can
    /// take much longer than a Lua instruction, so the host may also serve other clients here, as in `on_tick`.
    fn call(&mut self, args: Args<'_>, reply: &mut ReplyBuf) -> Verdict;

    /// Called periodically while a script runs. If the script has exceeded its time limit, the host briefly serves
    /// other clients.
    fn on_tick(&mut self) -> Verdict;

    /// Implements `redis.log`. `level` ranges from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, words: Args<'_>);

    /// Sets where the script's subsequent writes are propagated (`redis.set_repl`).
    fn set_propagation(&mut self, aof: bool, replicas: bool);

    /// Returns whether the calling user may run the command (`redis.acl_check_cmd`), or `None` if the command is
    /// unknown.
    fn acl_allows(&mut self, args: Args<'_>) -> Option<bool>;

    /// Counts in the error stats an error reply that the script itself produced, as opposed to one from a command that
    /// it called.
    fn record_error(&mut self, message: &[u8]);

    /// Returns the Redis version and the format of doubles that the script is to see, or `None` for the version that
    /// the engine was created with and the default format.
    fn compat(&self) -> Option<(&'static str, DoubleFormat)> {
        None
    }
}
