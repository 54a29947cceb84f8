//! The SCRIPT command: manages the script cache and the running script.
//!
//! The handlers delegate to `server/scripting/mod.rs`.
//!
//! Counterpart in C Redis: `scriptCommand` in `eval.c`.

use redstart_script::cache::{Retention, digest, format_digest, parse_digest};
use redstart_store::call::{Call, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::scripting::host::ScriptKind;
use crate::scripting::ldb::DebugMode;

pub const COMMANDS: &[ServerCommand] = &[SCRIPT, DEBUG, EXISTS, FLUSH, HELP, KILL, LOAD, SHOW];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Scripting, acl: Categories::SCRIPTING, ..spec })
}

pub const SCRIPT: ServerCommand = Command::new(
    |_, call| Err(redstart_store::command::help::unknown_subcommand(call)),
    Spec {
        name: "script",
        arity: -2,
        group: Group::Scripting,
        since: "2.6.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage Lua scripts.",
        ..Spec::BASE
    },
);

pub const LOAD: ServerCommand = command(
    load,
    Spec {
        name: "script|load",
        arity: 3,
        flags: NOSCRIPT.or(STALE),
        since: "2.6.0",
        complexity: "O(N) for a script of N bytes.",
        summary: "Compiles a script and adds it to the script cache without running it.",
        syntax: "script",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::BASE
    },
);

fn load(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let digest = digest(call.arg(2));
    srv.load_script(digest, call.arg(2), Retention::Permanent)?;
    call.reply.bulk(format_digest(&digest).as_bytes());
    Ok(())
}

pub const EXISTS: ServerCommand = command(
    exists,
    Spec {
        name: "script|exists",
        arity: -3,
        flags: NOSCRIPT,
        since: "2.6.0",
        complexity: "O(N) for N given digests.",
        summary: "Checks which of the given scripts are in the script cache.",
        syntax: "sha1 [sha1 ...]",
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        ..Spec::BASE
    },
);

fn exists(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.array(call.args.len() - 2);
    for name in call.args.from(2) {
        let known = parse_digest(name).is_some_and(|digest| srv.scripts.cache().get(&digest).is_some());
        call.reply.int(known.into());
    }
    Ok(())
}

pub const SHOW: ServerCommand = command(
    |srv, call| {
        let source = parse_digest(call.arg(2)).and_then(|digest| srv.scripts.cache().source(&digest));
        call.reply.bulk(source.ok_or(CmdError::Fixed("NOSCRIPT No matching script."))?);
        Ok(())
    },
    Spec {
        name: "script|show",
        arity: 3,
        flags: NOSCRIPT.or(STALE),
        since: "8.0.0",
        complexity: "O(N) for a script of N bytes.",
        summary: "Returns the source of a cached script.",
        syntax: "sha1",
        ..Spec::BASE
    },
);

pub const FLUSH: ServerCommand = command(
    flush,
    Spec {
        name: "script|flush",
        arity: -2,
        flags: NOSCRIPT,
        since: "2.6.0",
        complexity: "O(N) for N cached scripts.",
        summary: "Empties the script cache and resets the Lua state.",
        syntax: "[<ASYNC|SYNC>:async@6.2.0]",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        history: &[("6.2.0", "New options: `ASYNC` and `SYNC`.")],
        ..Spec::BASE
    },
);

/// Implements SCRIPT FLUSH. ASYNC behaves like SYNC, because a Lua state cannot be moved to another thread.
fn flush(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mode_is_known = call.args.len() == 2 || call.args.is(2, "async") || call.args.is(2, "sync");
    if call.args.len() > 3 || !mode_is_known {
        return Err(CmdError::Fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    srv.scripts.flush();
    call.reply.ok();
    Ok(())
}

pub const KILL: ServerCommand = command(
    kill,
    Spec {
        name: "script|kill",
        arity: 2,
        flags: NOSCRIPT.or(ALLOW_BUSY),
        since: "2.6.0",
        complexity: "O(1)",
        summary: "Stops the running script.",
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..Spec::BASE
    },
);

fn kill(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.script_run.kill(ScriptKind::Script)?;
    call.reply.ok();
    Ok(())
}

pub const DEBUG: ServerCommand = command(
    debug,
    Spec {
        name: "script|debug",
        arity: 3,
        flags: NOSCRIPT,
        since: "3.2.0",
        complexity: "O(1)",
        summary: "Sets the debug mode for the next EVAL.",
        syntax: "<YES|SYNC|NO>",
        ..Spec::BASE
    },
);

fn debug(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    // Reject SCRIPT DEBUG in a transaction, whose other replies would be mixed into the Lua debugging session.
    if call.caller.origin != Origin::Client {
        return Err(CmdError::Fixed("ERR SCRIPT DEBUG must be called outside a pipeline"));
    }
    let mode = match () {
        () if call.args.is(2, "no") => None,
        () if call.args.is(2, "yes") => Some(DebugMode::Forked),
        () if call.args.is(2, "sync") => Some(DebugMode::Synchronous),
        () => return Err(CmdError::Fixed("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    };
    srv.set_debug_mode(call.caller.client, mode);
    call.reply.ok();
    Ok(())
}

pub const HELP: ServerCommand =
    command(|_, call| help(call), Spec { name: "script|help", since: "5.0.0", ..Spec::HELP });

fn help(call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "DEBUG (YES|SYNC|NO)",
            "    Run this connection's next EVAL in the Lua debugger, either in a forked process (YES)",
            "    or in the server itself, blocking it (SYNC).",
            "EXISTS <sha1> [<sha1> ...]",
            "    Check which of the given scripts are in the script cache.",
            "FLUSH [ASYNC|SYNC]",
            "    Empty the script cache and reset the Lua state.",
            "KILL",
            "    Stop the running script, if it has not written anything yet.",
            "LOAD <script>",
            "    Compile a script and add it to the script cache without running it.",
            "SHOW <sha1>",
            "    Return the source of a cached script.",
        ],
    );
    Ok(())
}
