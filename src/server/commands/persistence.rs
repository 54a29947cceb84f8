//! SAVE, BGSAVE, LASTSAVE and BGREWRITEAOF.
//!
//! The handlers decide whether a snapshot or rewrite starts now, is scheduled or is rejected.
//!
//! Counterpart in C Redis: `saveCommand`, `bgsaveCommand`, `lastsaveCommand`, `bgrewriteaofCommand`.

use redstart_store::call::{Call, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;

pub const COMMANDS: &[ServerCommand] = &[BGREWRITEAOF, BGSAVE, LASTSAVE, SAVE];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

const IN_PROGRESS: CmdError = CmdError::Fixed("ERR Background save already in progress");

pub const SAVE: ServerCommand = command(
    save,
    Spec {
        name: "save",
        arity: 1,
        flags: NO_ASYNC_LOADING.or(ADMIN).or(NOSCRIPT).or(NO_MULTI),
        since: "1.0.0",
        complexity: "O(N) for N keys in the dataset.",
        summary: "Synchronously saves an RDB snapshot of all databases.",
        ..Spec::BASE
    },
);

fn save(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.persistence.rdb_bgsave_in_progress() {
        return Err(IN_PROGRESS);
    }
    srv.persistence.rdb_saves += 1;
    srv.fsync_aof_before_save();
    srv.save_now().map_err(|why| CmdError::text(format!("ERR {why}")))?;
    call.reply.ok();
    Ok(())
}

pub const BGSAVE: ServerCommand = command(
    bgsave,
    Spec {
        name: "bgsave",
        arity: -1,
        flags: NO_ASYNC_LOADING.or(ADMIN).or(NOSCRIPT),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Saves an RDB snapshot of all databases in the background.",
        syntax: "[<SCHEDULE@3.2.2|CANCEL@8.1.0>]",
        history: &[("3.2.2", "New option: `SCHEDULE`."), ("8.1.0", "Added the `CANCEL` option, as in Valkey.")],
        ..Spec::BASE
    },
);

fn bgsave(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() == 2 && call.args.is(1, "CANCEL") {
        return cancel(srv, call);
    }
    if call.args.len() > 2 || call.args.opt(1).is_some_and(|arg| !arg.eq_ignore_ascii_case(b"schedule")) {
        return Err(CmdError::Syntax);
    }
    if srv.persistence.rdb_bgsave_in_progress() {
        return Err(IN_PROGRESS);
    }
    // Inside EXEC, only schedule the save: a fork now would save half of the transaction.
    if call.caller.origin == Origin::Exec || !srv.persistence.can_fork() && call.args.len() == 2 {
        srv.persistence.bgsave_scheduled = true;
        call.reply.status("Background saving scheduled");
        return Ok(());
    }
    if !srv.persistence.can_fork() {
        return Err(CmdError::Fixed(
            "ERR Another child process is active (AOF?): can't BGSAVE right now. BGSAVE SCHEDULE saves when that \
             process has ended.",
        ));
    }
    srv.bgsave().map_err(|why| CmdError::text(format!("ERR {why}")))?;
    call.reply.status("Background saving started");
    Ok(())
}

/// Implements BGSAVE CANCEL: kills the child that is saving, or cancels a scheduled save.
fn cancel(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.persistence.rdb_bgsave_in_progress() {
        srv.persistence.stop_save_child(&srv.bio);
        call.reply.status("Background saving cancelled");
    } else if std::mem::take(&mut srv.persistence.bgsave_scheduled) {
        call.reply.status("Scheduled background saving cancelled");
    } else {
        return Err(CmdError::Fixed("ERR Background saving is currently not in progress or scheduled"));
    }
    Ok(())
}

pub const BGREWRITEAOF: ServerCommand = command(
    bgrewriteaof,
    Spec {
        name: "bgrewriteaof",
        arity: 1,
        flags: NO_ASYNC_LOADING.or(ADMIN).or(NOSCRIPT),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Rewrites the append only file in the background to compact it.",
        ..Spec::BASE
    },
);

fn bgrewriteaof(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.persistence.aof_rewrite_in_progress() {
        return Err(CmdError::Fixed("ERR Background append only file rewriting already in progress"));
    }
    srv.persistence.aof.request_move();
    if !srv.persistence.can_fork() || call.caller.origin == Origin::Exec {
        srv.persistence.aof.schedule_rewrite();
        call.reply.status("Background append only file rewriting scheduled");
        return Ok(());
    }
    srv.rewrite_aof().map_err(|_| {
        CmdError::Fixed("ERR Can't execute an AOF background rewriting. The server's log has the reason.")
    })?;
    call.reply.status("Background append only file rewriting started");
    srv.hold_rewrite_caller(call.caller);
    Ok(())
}

pub const LASTSAVE: ServerCommand = command(
    lastsave,
    Spec {
        name: "lastsave",
        arity: 1,
        flags: LOADING.or(STALE).or(FAST),
        acl: Categories::ADMIN.or(Categories::DANGEROUS),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the Unix time of the last successful save.",
        tips: &["nondeterministic_output"],
        ..Spec::BASE
    },
);

fn lastsave(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.int(srv.persistence.rdb_last_save_time);
    Ok(())
}
