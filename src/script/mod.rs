//! Scripts: a Lua 5.1 state, and the boundary between it and the server that runs it.
//!
//! *Duty:* [`Host`], all that an engine can ask of the server; [`ScriptPermissions`], what a script may do; the engine itself
//! ([`ScriptEngine`]), what scripts find around them (`sandbox`, `guards`, `api`), the way into a script and out of it
//! (`entry`, `convert`), and the scripts that are known (`cache`). *Does not know:* the server, its clients, the
//! keyspace.
//! *Invariants:* an engine keeps no reference to its host beyond one run. Whatever a script does through its host
//! belongs to one unit, that of the command that runs the script: it is replayed as one, and seen by others at once.
//! *Counterpart in C Redis:* `script.c`, `script_lua.c`, `eval.c`.

mod api;
pub mod cache;
mod command;
mod convert;
pub mod debugger;
mod engine;
mod entry;
mod frames;
pub mod functions;
mod guards;
pub mod library;
pub mod libs;
mod memory;
pub mod raise;
mod raw;
mod sandbox;
mod scoped_host;
mod standard;

pub use engine::ScriptEngine;
pub use entry::{KeysAndArgs, ScriptError};
pub use mlua::Function;

use crate::call::Args;
use crate::resp::ReplyBuf;

/// Why a command is not even tried.
pub mod refusal {
    pub const UNKNOWN: &str = "ERR Unknown Redis command called from script";
    pub const ARITY: &str = "ERR Wrong number of args calling Redis command from script";
    pub const NOT_FOR_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
    pub const ALL: [&str; 3] = [UNKNOWN, ARITY, NOT_FOR_SCRIPTS];
}

/// What a script may do, as it or the command that runs it says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptPermissions {
    /// Commands that write are refused (EVAL_RO, the flag `no-writes`).
    pub read_only: bool,
    /// Commands that take memory run even above `maxmemory` (the flag `allow-oom`).
    pub allow_oom: bool,
    /// On a node of a cluster all its keys must be of one slot: it says something about itself, and not the flag
    /// `allow-cross-slot-keys`.
    pub single_slot: bool,
}

/// Whether a script that takes long goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Continue,
    /// The engine ends the script with an error, as soon as it can.
    Stop,
}

/// The server, as a script sees it.
pub trait Host {
    /// Runs a command. The reply is in the protocol of the buffer; a refusal is an error reply too. Commands may take
    /// longer than instructions, so others may be answered here as well.
    fn call(&mut self, args: Args<'_>, reply: &mut ReplyBuf) -> Verdict;

    /// Many instructions have run: if that took longer than it should, others are answered for a moment.
    fn on_tick(&mut self) -> Verdict;

    /// `redis.log`: 0 is debug, 3 a warning.
    fn log(&mut self, level: u8, words: Args<'_>);

    /// Who hears of what the script writes from here on (`redis.set_repl`).
    fn set_propagation(&mut self, aof: bool, replicas: bool);

    /// Whether the caller may run this command (`redis.acl_check_cmd`); `None`: there is no such command.
    fn acl_allows(&mut self, args: Args<'_>) -> Option<bool>;

    /// The script answers with this error, which no command has raised.
    fn record_error(&mut self, message: &[u8]);
}
