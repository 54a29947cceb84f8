//! The INFO command.
//!
//! The sections are generated in `server/diagnostics/info/`.
//!
//! Counterpart in C Redis: `infoCommand`.

use redstart_store::call::{Call, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::diagnostics::info;

pub const COMMANDS: &[ServerCommand] = &[INFO];

pub const INFO: ServerCommand = Command::new(
    info as ServerHandler,
    Spec {
        name: "info",
        arity: -1,
        flags: LOADING.or(STALE),
        acl: Categories::DANGEROUS,
        group: Group::Server,
        complexity: "O(1)",
        summary: "Returns server information and statistics.",
        syntax: "[section [section ...]]",
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        history: &[("7.0.0", "Multiple sections can be requested at once.")],
        ..Spec::BASE
    },
);

fn info(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    // Peak memory is only sampled periodically. Update it now, so that INFO never reports a usage above the peak.
    srv.stats.peak_memory = srv.stats.peak_memory.max(srv.used_memory());
    let text = info::generate(srv, call.args.from(1), Some(call.caller.client));
    call.reply.verbatim("txt", &text);
    Ok(())
}
