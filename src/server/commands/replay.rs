//! REPLAY, with which `redis-cli --migrate-from` applies another server's replication stream to a master.
//!
//! The command runs as it would on a replica: it sees expired keys, and a script follows the rules of old releases.
//!
//! Invariants: no key expires while a connection that has sent REPLAY is open, because a later command of the stream may
//! extend its TTL. Replayed commands are not counted under their own names, so that INFO commandstats shows whether
//! another client has written. The checks for permissions and slots still apply.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;
use redstart_base::resp::Argv;
use redstart_store::call::effects::Replicate;
use redstart_store::call::{Args, Call, Caller, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;

use super::ServerCommand;
use crate::Server;
use crate::scripting::legacy;

pub const COMMANDS: &[ServerCommand] = &[REPLAY];

pub const REPLAY: ServerCommand = Command::new(
    replay,
    Spec {
        name: "replay",
        arity: -2,
        flags: WRITE.or(DENYOOM).or(ADMIN).or(NOSCRIPT).or(NO_MULTI),
        group: Group::Server,
        since: "7.0.0",
        complexity: "That of the given command.",
        summary: "Applies a command of another server's replication stream. Used by redis-cli --migrate-from.",
        syntax: "unix-time-milliseconds [arg [arg ...]]",
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

/// Runs the command at the given time, or at the current time for 0. The reply is that of the command. For a script it
/// is 1, or 0 after an error that may also have occurred on the other server.
fn replay(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.caller.origin != Origin::Client {
        return Err(CmdError::Fixed("ERR Only a client can send REPLAY"));
    }
    let client = call.caller.client.index;
    if !srv.pause.replaying_clients.contains(&client) {
        // The caller is trusted like a master, so a user that merely has +@write must not get this command.
        let replicaof = srv.registry.entries().find(|(_, entry)| entry.spec.name == "replicaof").map(|(id, _)| id);
        let sample = Argv::from_args(&[b"replicaof", b"no", b"one"]);
        if replicaof.is_some_and(|id| srv.recheck_permissions(client, id, Args::of(&sample)).is_err()) {
            return Err(CmdError::Fixed("NOPERM REPLAY also needs the permission for REPLICAOF"));
        }
    }
    let time = call.args.int(1)?;
    if srv.pause.replaying_clients.insert(client) {
        srv.refresh_hide_expired();
    }
    if call.args.len() == 2 {
        call.reply.ok();
        return Ok(());
    }
    let unsupported = || CmdError::Fixed("ERR This command cannot be replayed");
    if u32::try_from(call.args.total_len()).is_err() {
        return Err(unsupported());
    }
    let argv = Argv::from_args(&call.args.from(2).collect::<Vec<_>>());
    let args = Args::of(&argv);
    let command_id = srv.registry.lookup(args).map_err(|_| unsupported())?;
    let spec = srv.registry.entry(command_id).spec;
    let is_script = matches!(spec.name, "eval" | "evalsha");
    if !spec.arity_fits(args.len()) || !(is_script || is_data_command(spec)) {
        return Err(unsupported());
    }
    if is_script && srv.ldb.debug_mode_of(call.caller.client).is_some() {
        return Err(unsupported());
    }
    if srv.recheck_permissions(client, command_id, args).is_err() {
        return Err(CmdError::Fixed("NOPERM This user may not run the replayed command, or not on these keys"));
    }
    srv.check_cluster_redirect(client, command_id, args)?;

    let caller = Caller { origin: Origin::Exec, replayed: true, is_import_source: true, ..*call.caller };
    let start = call.reply.len();
    srv.script_run.refused_replay = None;
    srv.exec.open_unit(&mut srv.clock);
    if time > 0 {
        srv.clock.set_back(Millis(time));
    }
    srv.call(command_id, args, &caller, call.reply, call.fx);
    srv.exec.close_unit(&mut srv.clock);
    srv.registry.entry_mut(command_id).stats.calls -= 1;
    call.fx.replicate = Replicate::Rewritten;

    if let Some(refusal) = srv.script_run.refused_replay.take() {
        return Err(CmdError::Counted(refusal));
    }
    match call.reply.error_since(start) {
        Some(error) if !is_script || legacy::fails_only_here(&error) => return Err(CmdError::Counted(error)),
        error if is_script => {
            call.reply.truncate(start);
            call.reply.int(error.is_none().into());
        }
        _ => {}
    }
    Ok(())
}

fn is_data_command(spec: &Spec) -> bool {
    match spec.name {
        // PFCOUNT is replicated when it updates its cache. SCAN finds the keys that a flush of some slots must delete.
        "pfcount" | "scan" | "swapdb" => true,
        "migrate" => false,
        _ => spec.flags.has(WRITE) && !spec.keys.is_empty(),
    }
}
