//! CLIENT PAUSE and CLIENT UNPAUSE.
//!
//! This file parses the arguments. The pause itself is implemented in `server/exec/pause.rs`.
//!
//! Counterpart in C Redis: the PAUSE branch of `clientCommand`.

use redstart_base::millis::Millis;
use redstart_store::call::options::timeout_millis;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::command::spec::*;

use super::{ADMIN_SPEC, command};
use crate::Server;
use crate::commands::ServerCommand;
use crate::exec::pause::{PausePurpose, PauseScope};

pub const PAUSE: ServerCommand = command(
    pause,
    Spec {
        name: "client|pause",
        arity: -3,
        since: "2.9.50",
        summary: "Suspends all commands, or only writes, for a given time.",
        syntax: "timeout:integer [<WRITE|ALL>:mode@6.2.0]",
        history: &[("6.2.0", "New options: `WRITE` and `ALL`.")],
        ..ADMIN_SPEC
    },
);

fn pause(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let scope = match call.args.len() {
        3 => PauseScope::Everything,
        4 if call.args.is(3, "WRITE") => PauseScope::Writes,
        4 if call.args.is(3, "ALL") => PauseScope::Everything,
        4 => return Err(CmdError::Fixed("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(unknown_or_misused(call)),
    };
    // A timeout of 0 ends the pause immediately.
    let until = timeout_millis(call.arg(2), srv.clock.steady())?.unwrap_or_default();
    // Blocking commands accept an infinite timeout, but CLIENT PAUSE does not, because it affects all other clients.
    if until == Millis(i64::MAX) {
        return Err(CmdError::Fixed("ERR timeout is out of range"));
    }
    srv.pause_clients(PausePurpose::Command, scope, until);
    call.reply.ok();
    Ok(())
}

pub const UNPAUSE: ServerCommand = command(
    |srv, call| {
        srv.unpause_clients(PausePurpose::Command);
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "client|unpause",
        arity: 2,
        since: "6.2.0",
        complexity: "O(N) for N paused clients.",
        summary: "Ends a pause and resumes the postponed commands.",
        ..ADMIN_SPEC
    },
);
