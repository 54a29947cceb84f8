//! EVAL, EVALSHA, EVAL_RO and EVALSHA_RO.
//!
//! The handlers parse `numkeys`, look up or compile the script, and run it through `server/scripting/mod.rs`.
//!
//! Counterpart in C Redis: `evalGenericCommand` in `eval.c`.

use redstart_script::cache::{Retention, parse_digest};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::scripting::ScriptMode;

pub const COMMANDS: &[ServerCommand] = &[EVAL, EVALSHA, EVAL_RO, EVALSHA_RO];

const COMMON_FLAGS: Flags = NOSCRIPT.or(SKIP_MONITOR).or(NO_MANDATORY_KEYS).or(STALE).or(MOVABLEKEYS);
const CHANGED: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE);
const READ: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    let complexity = "That of the script's code and the commands that it calls.";
    Command::new(run, Spec { arity: -3, group: Group::Scripting, acl: Categories::SCRIPTING, complexity, ..spec })
}

pub const EVAL: ServerCommand = command(
    |srv, call| eval(srv, call, ScriptMode::ReadWrite),
    Spec {
        name: "eval",
        flags: COMMON_FLAGS.or(MAY_REPLICATE),
        keys: &[KeySpec::numkeys(2, CHANGED)],
        since: "2.6.0",
        summary: "Runs a Lua script.",
        syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
        undo: Undo::Script,
        ..Spec::BASE
    },
);

pub const EVALSHA: ServerCommand = command(
    |srv, call| evalsha(srv, call, ScriptMode::ReadWrite),
    Spec {
        name: "evalsha",
        flags: COMMON_FLAGS.or(MAY_REPLICATE),
        keys: &[KeySpec::numkeys(2, CHANGED)],
        since: "2.6.0",
        summary: "Runs a cached Lua script by its SHA-1 digest.",
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        undo: Undo::Script,
        ..Spec::BASE
    },
);

pub const EVAL_RO: ServerCommand = command(
    |srv, call| eval(srv, call, ScriptMode::ReadOnly),
    Spec {
        name: "eval_ro",
        flags: COMMON_FLAGS.or(READONLY),
        keys: &[KeySpec::numkeys(2, READ)],
        since: "7.0.0",
        summary: "Runs a read-only Lua script.",
        syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
        ..Spec::BASE
    },
);

pub const EVALSHA_RO: ServerCommand = command(
    |srv, call| evalsha(srv, call, ScriptMode::ReadOnly),
    Spec {
        name: "evalsha_ro",
        flags: COMMON_FLAGS.or(READONLY),
        keys: &[KeySpec::numkeys(2, READ)],
        since: "7.0.0",
        summary: "Runs a cached read-only Lua script by its SHA-1 digest.",
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        ..Spec::BASE
    },
);

/// Parses and validates the `numkeys` argument.
pub fn key_count(call: &Call<'_>) -> Result<usize, CmdError> {
    let keys = call.args.int(2)?;
    if keys > call.args.len() as i64 - 3 {
        return Err(CmdError::Fixed("ERR Number of keys can't be greater than number of args"));
    }
    usize::try_from(keys).map_err(|_| CmdError::Fixed("ERR Number of keys can't be negative"))
}

fn eval(srv: &mut Server, call: &mut Call<'_>, mode: ScriptMode) -> CmdResult {
    srv.show_script_to_monitors(call);
    if let Some(session) = srv.ldb.debug_mode_of(call.caller.client) {
        return srv.debug_script(call, session, mode);
    }
    let keys = key_count(call)?;
    let digest = srv.scripts.digest_of(call.arg(1));
    // Never evict a script that came from the master or the AOF, because Redis before 7.0 propagates a script's body
    // only once (EVAL) and uses EVALSHA afterwards.
    let retention = if call.caller.must_obey() { Retention::Permanent } else { Retention::Evictable };
    srv.load_script(digest, call.arg(1), retention)?;
    srv.eval(call, &digest, keys, mode)
}

fn evalsha(srv: &mut Server, call: &mut Call<'_>, mode: ScriptMode) -> CmdResult {
    srv.show_script_to_monitors(call);
    if srv.ldb.debug_mode_of(call.caller.client).is_some() {
        return Err(CmdError::Fixed("ERR Please use EVAL instead of EVALSHA for debugging"));
    }
    let Some(digest) = parse_digest(call.arg(1)).filter(|digest| srv.scripts.cache().get(digest).is_some()) else {
        return Err(CmdError::Fixed("NOSCRIPT No matching script. Please use EVAL."));
    };
    let keys = key_count(call)?;
    srv.eval(call, &digest, keys, mode)
}
