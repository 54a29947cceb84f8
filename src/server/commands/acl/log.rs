//! ACL LOG.
//!
//! Formats the log of denied requests, with the fields of Redis 7.2. Entries are added in `server::client::acl`.
//!
//! Counterpart in C Redis: the LOG branch of `aclCommand`.

use redstart_base::millis::Millis;
use redstart_base::resp::ReplyBuf;
use redstart_store::acl::log::Entry;
use redstart_store::call::{Call, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::command::spec::*;

use super::{ADMIN_SPEC, command};
use crate::Server;
use crate::commands::ServerCommand;

/// Number of entries returned when no count is given.
const DEFAULT_COUNT: i64 = 10;

pub const LOG: ServerCommand = command(
    log,
    Spec {
        name: "acl|log",
        arity: -2,
        complexity: "O(N) for N returned entries.",
        summary: "Lists recently denied commands and failed logins, newest first, or clears the log.",
        syntax: "[<(count)|RESET>:operation]",
        history: &[("7.2.0", "Added the entry id and the creation and last update timestamps.")],
        ..ADMIN_SPEC
    },
);

fn log(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let count = match call.args.len() {
        2 => DEFAULT_COUNT,
        3 if call.args.is(2, "RESET") => {
            srv.acl.log.clear();
            call.reply.ok();
            return Ok(());
        }
        3 => call.args.int(2)?,
        _ => return Err(unknown_or_misused(call)),
    };
    let entries = srv.acl.log.entries();
    let shown = entries.len().min(usize::try_from(count).unwrap_or(0));
    call.reply.array(shown);
    entries.take(shown).for_each(|entry| show(entry, call.now, call.reply));
    Ok(())
}

fn show(entry: &Entry, now: Millis, reply: &mut ReplyBuf) {
    let denial = &entry.denial;
    reply.map(10);
    reply.bulk(b"count");
    reply.int(entry.count as i64);
    let texts: [(&str, &[u8]); 4] = [
        ("reason", denial.reason.name().as_bytes()),
        ("context", denial.context.name().as_bytes()),
        ("object", &denial.object),
        ("username", &denial.username),
    ];
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
    reply.bulk(b"age-seconds");
    reply.double(now.since(entry.updated) as f64 / 1000.0);
    reply.bulk(b"client-info");
    reply.bulk(&denial.client);
    let numbers = [
        ("entry-id", entry.id as i64),
        ("timestamp-created", entry.created.0),
        ("timestamp-last-updated", entry.updated.0),
    ];
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.int(number);
    }
}
