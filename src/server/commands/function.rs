//! FUNCTION, FCALL and FCALL_RO.
//!
//! The handlers call into `server/scripting/functions.rs` and format the replies of FUNCTION LIST and STATS.
//!
//! Invariants: commands that change the libraries are propagated to the AOF and to replicas in a format that Redis 7.0
//! can execute.
//!
//! Counterpart in C Redis: `functionLoadCommand` and related functions in `functions.c`.

use redstart_base::resp::ReplyBuf;
use redstart_script::library::{Library, Policy, RegisteredFunction};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::rdb::{FunctionsError, downgrade_functions, dump_functions, parse_functions};

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::scripting::ScriptMode;
use crate::scripting::functions::Source;
use crate::scripting::host::ScriptKind;

pub const COMMANDS: &[ServerCommand] =
    &[FCALL, FCALL_RO, FUNCTION, DELETE, DUMP, FLUSH, HELP, KILL, LIST, LOAD, RESTORE, STATS];

const COMMON_FLAGS: Flags = NOSCRIPT.or(SKIP_MONITOR).or(NO_MANDATORY_KEYS).or(STALE).or(MOVABLEKEYS);
const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    let since = "7.0.0";
    Command::new(run, Spec { group: Group::Scripting, acl: Categories::SCRIPTING, since, ..spec })
}

const CALL: Spec = Spec {
    arity: -3,
    complexity: "That of the function's code and the commands that it calls.",
    syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
    ..Spec::BASE
};

pub const FCALL: ServerCommand = command(
    |srv, call| fcall(srv, call, ScriptMode::ReadWrite),
    Spec {
        name: "fcall",
        flags: COMMON_FLAGS,
        keys: &[KeySpec::numkeys(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
        summary: "Calls a function.",
        undo: Undo::Script,
        ..CALL
    },
);

pub const FCALL_RO: ServerCommand = command(
    |srv, call| fcall(srv, call, ScriptMode::ReadOnly),
    Spec {
        name: "fcall_ro",
        flags: COMMON_FLAGS.or(READONLY),
        keys: &[KeySpec::numkeys(2, KeyFlags::RO.or(KeyFlags::ACCESS))],
        summary: "Calls a read-only function.",
        ..CALL
    },
);

fn fcall(srv: &mut Server, call: &mut Call<'_>, mode: ScriptMode) -> CmdResult {
    srv.show_script_to_monitors(call);
    srv.call_function(call, mode)
}

pub const FUNCTION: ServerCommand = Command::new(
    |_, call| Err(redstart_store::command::help::unknown_subcommand(call)),
    Spec {
        name: "function",
        arity: -2,
        group: Group::Scripting,
        since: "7.0.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage function libraries.",
        ..Spec::BASE
    },
);

/// Increments the dirty counter for a change to the function libraries, and propagates the command verbatim.
fn propagate_change(call: &mut Call<'_>) {
    call.fx.dirty += 1;
    call.replicate_argv(call.args.to_argv());
}

pub const LOAD: ServerCommand = command(
    load,
    Spec {
        name: "function|load",
        arity: -3,
        flags: WRITE.or(DENYOOM).or(NOSCRIPT),
        complexity: "O(N) to compile N bytes of source code, plus the time to run the library's top-level code.",
        summary: "Loads a library.",
        syntax: "[REPLACE] function-code",
        tips: ALL_SHARDS,
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

/// Returns the origin of a function library: either a client, or the replication stream or AOF.
fn source_of(call: &Call<'_>) -> Source {
    if call.caller.must_obey() { Source::Trusted } else { Source::Client }
}

fn load(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let last = call.args.len() - 1;
    let mut replace = false;
    for at in 2..last {
        if !call.args.is(at, "replace") {
            let text = [b"ERR Unknown option given: ".as_slice(), call.arg(at)].concat();
            return Err(CmdError::Text(text));
        }
        replace = true;
    }
    let name = srv.load_library(call.arg(last), replace, source_of(call))?;
    propagate_change(call);
    call.reply.bulk(name.as_bytes());
    Ok(())
}

pub const DELETE: ServerCommand = command(
    delete,
    Spec {
        name: "function|delete",
        arity: 3,
        flags: WRITE.or(NOSCRIPT),
        complexity: "O(1)",
        summary: "Removes a library, including all functions that it registered.",
        syntax: "library-name",
        tips: ALL_SHARDS,
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

fn delete(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if !srv.functions.delete_library(call.arg(2)) {
        return Err(CmdError::Fixed("ERR Library not found"));
    }
    propagate_change(call);
    call.reply.ok();
    Ok(())
}

pub const FLUSH: ServerCommand = command(
    flush,
    Spec {
        name: "function|flush",
        arity: -2,
        flags: WRITE.or(NOSCRIPT),
        complexity: "O(N) for N loaded functions.",
        summary: "Deletes all libraries.",
        syntax: "[<ASYNC|SYNC>:async]",
        tips: ALL_SHARDS,
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

/// Implements FUNCTION FLUSH. ASYNC behaves like SYNC, because a Lua state cannot be moved to another thread.
fn flush(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 3 {
        return Err(redstart_store::command::help::unknown_or_misused(call));
    }
    if call.args.len() == 3 && !call.args.is(2, "sync") && !call.args.is(2, "async") {
        return Err(CmdError::Fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    srv.functions.flush();
    propagate_change(call);
    call.reply.ok();
    Ok(())
}

pub const LIST: ServerCommand = command(
    list,
    Spec {
        name: "function|list",
        arity: -2,
        flags: NOSCRIPT,
        complexity: "O(N) for N loaded functions.",
        summary: "Lists the libraries and their functions.",
        syntax: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
        tips: &["nondeterministic_output_order"],
        ..Spec::BASE
    },
);

fn list(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (mut pattern, mut with_code) = (None, false);
    let mut at = 2;
    while at < call.args.len() {
        if !with_code && call.args.is(at, "withcode") {
            with_code = true;
        } else if pattern.is_none() && call.args.is(at, "libraryname") {
            at += 1;
            let given = call.args.opt(at);
            pattern = Some(given.ok_or(CmdError::Fixed("ERR library name argument was not given"))?);
        } else {
            return Err(CmdError::Text([b"ERR Unknown argument ".as_slice(), call.arg(at)].concat()));
        }
        at += 1;
    }
    let libraries: Vec<&Library> = srv.functions.matching(pattern).collect();
    call.reply.array(libraries.len());
    for library in libraries {
        call.reply.map(if with_code { 4 } else { 3 });
        call.reply.bulk(b"library_name");
        call.reply.bulk(library.name.as_bytes());
        call.reply.bulk(b"engine");
        call.reply.bulk(b"LUA");
        call.reply.bulk(b"functions");
        call.reply.array(library.functions.len());
        library.functions.iter().for_each(|function| write_function(call.reply, function));
        if with_code {
            call.reply.bulk(b"library_code");
            call.reply.bulk(&library.code);
        }
    }
    Ok(())
}

fn write_function(reply: &mut ReplyBuf, function: &RegisteredFunction) {
    reply.map(3);
    reply.bulk(b"name");
    reply.bulk(function.name.as_bytes());
    reply.bulk(b"description");
    match &function.description {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
    reply.bulk(b"flags");
    let flags: Vec<&str> = function.flags.names().collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.status(flag));
}

pub const STATS: ServerCommand = command(
    stats,
    Spec {
        name: "function|stats",
        arity: 2,
        flags: NOSCRIPT.or(ALLOW_BUSY),
        complexity: "O(1)",
        summary: "Returns the running function and the number of libraries and functions.",
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        ..Spec::BASE
    },
);

fn stats(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let running = srv.script_run.running.as_ref();
    if let Some(script) = running.filter(|running| running.kind == ScriptKind::Script) {
        return Err(script.kind.busy_error());
    }
    let reply = &mut *call.reply;
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        Some(function) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(function.name.as_bytes());
            reply.bulk(b"command");
            let command = Args::of(&function.command);
            reply.array(command.len());
            command.iter().for_each(|arg| reply.bulk(arg));
            reply.bulk(b"duration_ms");
            reply.int(function.elapsed_ms() as i64);
        }
        None => reply.null(),
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.int(srv.functions.libraries().len() as i64);
    reply.bulk(b"functions_count");
    reply.int(srv.functions.libraries().function_count() as i64);
    Ok(())
}

pub const KILL: ServerCommand = command(
    kill,
    Spec {
        name: "function|kill",
        arity: 2,
        flags: NOSCRIPT.or(ALLOW_BUSY),
        complexity: "O(1)",
        summary: "Stops the running function.",
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..Spec::BASE
    },
);

fn kill(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.script_run.kill(ScriptKind::Function)?;
    call.reply.ok();
    Ok(())
}

pub const DUMP: ServerCommand = command(
    dump,
    Spec {
        name: "function|dump",
        arity: 2,
        flags: NOSCRIPT,
        complexity: "O(N) for N bytes of source code in all libraries.",
        summary: "Serializes all libraries into one payload.",
        ..Spec::BASE
    },
);

fn dump(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let sources = srv.functions.libraries().iter().map(|library| &library.code[..]);
    call.reply.bulk(&dump_functions(sources, srv.config.rdbcompression));
    Ok(())
}

pub const RESTORE: ServerCommand = command(
    restore,
    Spec {
        name: "function|restore",
        arity: -3,
        flags: WRITE.or(DENYOOM).or(NOSCRIPT),
        complexity: "That of FUNCTION LOAD for each library in the payload.",
        summary: "Restores the libraries from a FUNCTION DUMP payload.",
        syntax: "serialized-value [<FLUSH|APPEND|REPLACE>:policy]",
        tips: ALL_SHARDS,
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

fn restore(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 4 {
        return Err(redstart_store::command::help::unknown_or_misused(call));
    }
    let policy = match call.args.opt(3) {
        None => Policy::Append,
        Some(_) if call.args.is(3, "append") => Policy::Append,
        Some(_) if call.args.is(3, "replace") => Policy::Replace,
        Some(_) if call.args.is(3, "flush") => Policy::Flush,
        Some(_) => {
            return Err(CmdError::Fixed(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let sources = parse_functions(call.arg(2)).map_err(|error| match error {
        FunctionsError::VersionOrChecksum => CmdError::Fixed("ERR DUMP payload version or checksum are wrong"),
        FunctionsError::NoFunction => CmdError::Fixed("ERR given type is not a function"),
        FunctionsError::PreRelease => CmdError::Fixed("ERR Pre-release function format not supported"),
        FunctionsError::BadData(_) => CmdError::Fixed("ERR Failed loading library data"),
    })?;
    srv.restore_libraries(&sources, policy, source_of(call))?;
    let downgraded = downgrade_functions(call.arg(2));
    let mut args: Vec<&[u8]> = call.args.iter().collect();
    args[2] = downgraded.as_deref().unwrap_or(args[2]);
    call.fx.dirty += 1;
    call.replicate_as(&args);
    call.reply.ok();
    Ok(())
}

pub const HELP: ServerCommand = command(help, Spec { name: "function|help", ..Spec::HELP });

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "LOAD [REPLACE] <FUNCTION CODE>",
            "    Load a library. With REPLACE, overwrite an existing library of the same name.",
            "DELETE <LIBRARY NAME>",
            "    Delete a library and its functions.",
            "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
            "    List the name, engine and functions of all libraries, or of those that match PATTERN.",
            "    WITHCODE also returns the source code.",
            "STATS",
            "    Return the name, command and duration of the running function, and the number of",
            "    libraries and functions.",
            "KILL",
            "    Stop the running function, if it has not written anything yet.",
            "FLUSH [ASYNC|SYNC]",
            "    Delete all libraries.",
            "DUMP",
            "    Serialize all libraries into one payload for FUNCTION RESTORE.",
            "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
            "    Atomically restore the libraries in a payload. FLUSH deletes the existing libraries first.",
            "    On a name conflict, APPEND (the default) fails and REPLACE overwrites the existing library.",
        ],
    );
    Ok(())
}
