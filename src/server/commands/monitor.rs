//! The MONITOR command.
//!
//! Commands are sent to monitors by `diagnostics/monitor.rs`.
//!
//! Counterpart in C Redis: `monitorCommand`.

use redstart_store::call::{Call, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;

pub const COMMANDS: &[ServerCommand] = &[MONITOR];

pub const MONITOR: ServerCommand = Command::new(
    monitor as ServerHandler,
    Spec {
        name: "monitor",
        arity: 1,
        flags: ADMIN.or(NOSCRIPT).or(LOADING).or(STALE),
        group: Group::Server,
        complexity: "",
        summary: "Streams every command that the server runs.",
        ..Spec::BASE
    },
);

fn monitor(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.caller.origin != Origin::Client {
        return Err(CmdError::Fixed("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let client_ref = call.caller.client;
    // As in Redis 7.0, MONITOR from a monitor or a replica gets no reply, because that connection already carries a
    // stream of commands.
    let streaming = ClientFlags::MONITOR | ClientFlags::REPLICA;
    if !srv.clients[client_ref.index].flags.intersects(streaming) {
        srv.start_monitor(client_ref);
        call.reply.ok();
    }
    Ok(())
}
