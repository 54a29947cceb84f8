//! The SHUTDOWN command.
//!
//! This file parses the options, and `server::runtime::shutdown` does the work. On success there is no reply: the connection
//! closes.
//!
//! Counterpart in C Redis: `shutdownCommand`.

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::runtime::shutdown::{ShutdownOptions, ShutdownSave};

pub const COMMANDS: &[ServerCommand] = &[SHUTDOWN];

pub const SHUTDOWN: ServerCommand = Command::new(
    shutdown as ServerHandler,
    Spec {
        name: "shutdown",
        arity: -1,
        flags: ADMIN.or(NOSCRIPT).or(LOADING).or(STALE).or(NO_MULTI).or(ALLOW_BUSY),
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(1), or O(N) for N keys if the dataset is saved.",
        summary: "Saves the dataset if requested or configured, then shuts the server down.",
        syntax: "[<NOSAVE|SAVE>] [NOW]@7.0.0 [FORCE]@7.0.0 [ABORT]@7.0.0 [SAFE]@9.0.0 [FAILOVER]@9.0.0",
        history: &[
            ("7.0.0", "New options: `NOW`, `FORCE` and `ABORT`."),
            ("9.0.0", "New options: `SAFE` and `FAILOVER`."),
        ],
        ..Spec::BASE
    },
);

fn shutdown(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mut how = ShutdownOptions::default();
    let mut abort = false;
    for word in call.args.from(1) {
        match word.to_ascii_lowercase().as_slice() {
            b"nosave" if how.saving != ShutdownSave::Yes => how.saving = ShutdownSave::No,
            b"save" if how.saving != ShutdownSave::No => how.saving = ShutdownSave::Yes,
            b"now" => how.now = true,
            b"force" => how.force = true,
            b"safe" => how.safe = true,
            b"failover" => how.failover = true,
            b"abort" => abort = true,
            _ => return Err(CmdError::Syntax),
        }
    }
    if abort {
        if how != ShutdownOptions::default() {
            return Err(CmdError::Syntax);
        }
        if !srv.abort_shutdown() {
            return Err(CmdError::Fixed("ERR No shutdown in progress."));
        }
        call.reply.ok();
        return Ok(());
    }
    if how.failover && srv.cluster.is_none() {
        return Err(CmdError::Fixed("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
    }
    // A running script may have made only part of its writes, which must not be saved. Allow only SHUTDOWN NOSAVE.
    if let Some(error) = srv.busy_with_script().filter(|_| how.saving != ShutdownSave::No) {
        return Err(error);
    }
    srv.shutdown(how, Some(call.caller.client))
        .map_err(|_| CmdError::Fixed("ERR Errors trying to SHUTDOWN. Check logs."))
}
