//! COMMANDLOG GET, LEN, RESET, HELP: the slow log and its like, by kind.
//!
//! *Duty:* the rows, and which log is meant. *Does not know:* how a log is shown (`slowlog`), what gets into it
//! (`observation`). *Counterpart in C Redis:* none; `commandlogCommand` of Valkey.

use super::slowlog::{parse_count, write_entries};
use super::{ServerCommand, ServerHandler};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::help;
use crate::command::spec::*;
use crate::server::Server;
use crate::server::diagnostics::LogKind;

pub const COMMANDS: &[ServerCommand] = &[COMMANDLOG, GET, HELP, LEN, RESET];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// What the rows have in common.
const BASE_SPEC: Spec = Spec {
    flags: ADMIN.or(LOADING).or(STALE),
    since: "8.1.0",
    complexity: "O(N) where N is the number of entries",
    ..Spec::BASE
};
const KIND: &str = "<SLOW|LARGE-REQUEST|LARGE-REPLY>";

const COMMANDLOG: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "commandlog",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Depends on subcommand.",
        summary: "A container for commands about calls that cost much.",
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
        summary: "Shows calls that took long, or were large, the newest first.",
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
        summary: "Counts the calls that are kept.",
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
        summary: "Forgets the calls that are kept.",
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
            "    Shows the newest <count> entries (all if it is -1), each with its number, Unix",
            "    time, duration in microseconds or size in bytes, arguments, and the client's",
            "    address and name. Types are SLOW, LARGE-REQUEST and LARGE-REPLY.",
            "LEN <type>",
            "    Counts the entries.",
            "RESET <type>",
            "    Forgets all entries.",
        ],
    );
    Ok(())
}
