//! COMMANDLOG GET, LEN, RESET and HELP: the logs of slow commands, large requests and large replies.
//!
//! Entries are recorded in `diagnostics` and formatted by `slowlog`.
//!
//! Counterpart in C Redis: none; `commandlogCommand` in Valkey.

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::slowlog::{parse_count, write_entries};
use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::diagnostics::LogKind;

pub const COMMANDS: &[ServerCommand] = &[COMMANDLOG, GET, HELP, LEN, RESET];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the COMMANDLOG subcommands.
const BASE_SPEC: Spec =
    Spec { flags: ADMIN.or(LOADING).or(STALE), since: "8.1.0", complexity: "O(N) for N entries.", ..Spec::BASE };
const KIND: &str = "<SLOW|LARGE-REQUEST|LARGE-REPLY>";

const COMMANDLOG: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "commandlog",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect the logs of slow and large commands.",
        ..BASE_SPEC
    },
);

const GET: ServerCommand = command(
    |srv, call| {
        let log = srv.diagnostics.log(kind(call.arg(3))?);
        write_entries(log, parse_count(call.arg(2), log)?, call.reply);
        Ok(())
    },
    Spec {
        name: "commandlog|get",
        arity: 4,
        summary: "Returns the entries of a command log, newest first.",
        syntax: "count <SLOW|LARGE-REQUEST|LARGE-REPLY>",
        tips: &["nondeterministic_output", "request_policy:all_nodes"],
        ..BASE_SPEC
    },
);

const LEN: ServerCommand = command(
    |srv, call| {
        call.reply.len_of(srv.diagnostics.log(kind(call.arg(2))?).len());
        Ok(())
    },
    Spec {
        name: "commandlog|len",
        arity: 3,
        complexity: "O(1)",
        summary: "Counts the entries of a command log.",
        syntax: KIND,
        tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:agg_sum"],
        ..BASE_SPEC
    },
);

const RESET: ServerCommand = command(
    |srv, call| {
        srv.diagnostics.log(kind(call.arg(2))?).reset();
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "commandlog|reset",
        arity: 3,
        summary: "Clears a command log.",
        syntax: KIND,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..BASE_SPEC
    },
);

const HELP: ServerCommand = command(
    help,
    Spec {
        name: "commandlog|help",
        arity: 2,
        flags: LOADING.or(STALE),
        complexity: "O(1)",
        summary: "Lists the subcommands.",
        ..BASE_SPEC
    },
);

fn kind(word: &[u8]) -> Result<LogKind, CmdError> {
    let kinds = [
        (&b"slow"[..], LogKind::Slow),
        (b"large-request", LogKind::LargeRequest),
        (b"large-reply", LogKind::LargeReply),
    ];
    let found = kinds.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name));
    let unknown = CmdError::Fixed("ERR type should be one of the following: SLOW, LARGE-REQUEST, LARGE-REPLY");
    found.map(|(_, log)| log).ok_or(unknown)
}

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "GET <count> <type>",
            "    Return the newest <count> entries (-1 for all). Each has an id, the Unix",
            "    time, duration in microseconds or size in bytes, arguments, and the client's",
            "    address and name. Types are SLOW, LARGE-REQUEST and LARGE-REPLY.",
            "LEN <type>",
            "    Return the number of entries.",
            "RESET <type>",
            "    Clear the log.",
        ],
    );
    Ok(())
}
