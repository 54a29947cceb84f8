//! SLOWLOG GET, LEN, RESET and HELP.
//!
//! Entries are recorded in `diagnostics`.
//!
//! Counterpart in C Redis: `slowlogCommand`.

use redstart_base::num;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::diagnostics::slowlog::{Entry, SlowLog};

pub const COMMANDS: &[ServerCommand] = &[SLOWLOG, SLOWLOG_GET, SLOWLOG_HELP, SLOWLOG_LEN, SLOWLOG_RESET];

/// Number of entries that SLOWLOG GET returns when no count is given.
const DEFAULT_COUNT: usize = 10;

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the SLOWLOG subcommands.
const BASE_SPEC: Spec = Spec { flags: ADMIN.or(LOADING).or(STALE), since: "2.2.12", ..Spec::BASE };

pub const SLOWLOG: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "slowlog",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect the slow log.",
        ..BASE_SPEC
    },
);

pub const SLOWLOG_GET: ServerCommand = command(
    get,
    Spec {
        name: "slowlog|get",
        arity: -2,
        complexity: "O(N) for N returned entries.",
        summary: "Returns slow log entries, newest first.",
        syntax: "[count]",
        tips: &["nondeterministic_output", "request_policy:all_nodes"],
        history: &[("4.0.0", "Added the client's address and name.")],
        ..BASE_SPEC
    },
);

fn get(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let log = &srv.diagnostics.slowlog;
    let count = match (call.args.len(), call.args.opt(2)) {
        (2, _) => DEFAULT_COUNT,
        (3, Some(count)) => parse_count(count, log)?,
        _ => return Err(help::unknown_or_misused(call)),
    };
    write_entries(log, count, call.reply);
    Ok(())
}

/// Parses an entry count, where -1 means all entries.
pub(super) fn parse_count(count: &[u8], log: &SlowLog) -> Result<usize, CmdError> {
    match num::parse_i64(count) {
        Some(-1) => Ok(log.len()),
        Some(count @ 0..) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(CmdError::Fixed("ERR count should be greater than or equal to -1")),
    }
}

/// Writes the newest `count` log entries, each with its id, Unix time, duration or size, arguments, client address and
/// client name.
pub(super) fn write_entries(log: &SlowLog, count: usize, reply: &mut ReplyBuf) {
    reply.array(count.min(log.len()));
    for Entry { id, call } in log.iter().take(count) {
        reply.array(6);
        reply.int(*id as i64);
        reply.int(call.unix_s);
        reply.int(call.cost as i64);
        reply.array(call.args.len());
        call.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(call.peer.as_bytes());
        reply.bulk(&call.name);
    }
}

pub const SLOWLOG_LEN: ServerCommand = command(
    |srv, call| {
        call.reply.len_of(srv.diagnostics.slowlog.len());
        Ok(())
    },
    Spec {
        name: "slowlog|len",
        arity: 2,
        complexity: "O(1)",
        summary: "Returns the number of slow log entries.",
        tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:agg_sum"],
        ..BASE_SPEC
    },
);

pub const SLOWLOG_RESET: ServerCommand = command(
    |srv, call| {
        srv.diagnostics.slowlog.reset();
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "slowlog|reset",
        arity: 2,
        complexity: "O(N) for N removed entries.",
        summary: "Clears the slow log.",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..BASE_SPEC
    },
);

pub const SLOWLOG_HELP: ServerCommand = command(
    help,
    Spec {
        name: "slowlog|help",
        arity: 2,
        flags: LOADING.or(STALE),
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Lists the subcommands.",
        ..BASE_SPEC
    },
);

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "GET [<count>]",
            "    Return the newest <count> entries (default: 10, -1 for all). Each has",
            "    an id, the Unix time, the duration in microseconds, the arguments, and the",
            "    client's address and name.",
            "LEN",
            "    Return the number of entries.",
            "RESET",
            "    Clear the slow log.",
        ],
    );
    Ok(())
}
