//! CLIENT PAUSE and CLIENT UNPAUSE.
//!
//! This file parses the arguments. The pause itself is implemented in `server/exec/pause.rs`.
//!
//! Counterpart in C Redis: the PAUSE branch of `clientCommand`.

use redstart_base::millis::Millis;
use redstart_store::call::options::timeout_millis;
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};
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
        summary: "Suspends all commands, or only writes, for a given time. WRITE SKIPME exempts the caller.",
        syntax: "timeout:integer [<WRITE|ALL>:mode@6.2.0] [SKIPME]",
        history: &[("6.2.0", "New options: `WRITE` and `ALL`.")],
        ..ADMIN_SPEC
    },
);

fn pause(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let skips_caller = call.args.len() == 5 && call.args.is(3, "WRITE") && call.args.is(4, "SKIPME");
    let scope = match call.args.len() {
        3 => PauseScope::Everything,
        4 if call.args.is(3, "WRITE") => PauseScope::Writes,
        4 if call.args.is(3, "ALL") => PauseScope::Everything,
        4 => return Err(CmdError::Fixed("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        5 if skips_caller => PauseScope::Writes,
        _ => return Err(unknown_or_misused(call)),
    };
    // A timeout of 0 ends the pause immediately.
    let until = timeout_millis(call.arg(2), srv.clock.steady())?.unwrap_or_default();
    // Blocking commands accept an infinite timeout, but CLIENT PAUSE does not, because it affects all other clients.
    if until == Millis(i64::MAX) {
        return Err(CmdError::Fixed("ERR timeout is out of range"));
    }
    if skips_caller {
        pause_others(srv, call.caller.client.index, until)?;
    } else {
        srv.pause_clients(PausePurpose::Command, scope, until);
    }
    call.reply.ok();
    Ok(())
}

fn pause_others(srv: &mut Server, caller: ClientIndex, until: Millis) -> CmdResult {
    let has_other_owner = srv.pause.exclusive_owner().is_some_and(|owner| owner != caller);
    if until == Millis::default() {
        if !has_other_owner {
            srv.end_exclusive_pause();
        }
    } else if has_other_owner {
        // Two such pauses would postpone the writes of both owners.
        return Err(CmdError::Fixed("ERR Another client has paused writes with SKIPME"));
    } else {
        srv.begin_exclusive_pause(caller, until);
    }
    Ok(())
}

pub const UNPAUSE: ServerCommand = command(
    |srv, call| {
        srv.unpause_clients(PausePurpose::Command);
        srv.end_exclusive_pause();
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
