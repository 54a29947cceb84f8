//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! A transaction's state is stored in its client. EXEC runs the queue as one execution unit, with one reply and one set
//! of effects.
//!
//! Counterpart in C Redis: `multi.c`.

use redstart_store::call::effects::Replicate;
use redstart_store::call::{Args, Call, Caller, ClientIndex, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Keyspace, ValueBuf};
use redstart_store::spec::conditions::{self, Condition};

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;

pub const COMMANDS: &[ServerCommand] = &[DISCARD, EXEC, MULTI, UNWATCH, WATCH];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Transactions, acl: Categories::TRANSACTION, ..spec })
}

const COMMON_FLAGS: Flags = NOSCRIPT.or(LOADING).or(STALE).or(FAST).or(ALLOW_BUSY);

pub const MULTI: ServerCommand = command(
    multi,
    Spec {
        name: "multi",
        arity: 1,
        flags: COMMON_FLAGS,
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Starts a transaction: the commands that follow are queued.",
        ..Spec::BASE
    },
);

fn multi(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let flags = &mut srv.clients[call.caller.client.index].flags;
    if flags.contains(ClientFlags::MULTI) {
        return Err(CmdError::NestedMulti);
    }
    flags.insert(ClientFlags::MULTI);
    call.reply.ok();
    Ok(())
}

pub const DISCARD: ServerCommand = command(
    discard,
    Spec {
        name: "discard",
        arity: 1,
        flags: COMMON_FLAGS,
        since: "2.0.0",
        complexity: "O(N) for N queued commands.",
        summary: "Discards a transaction without running it.",
        ..Spec::BASE
    },
);

fn discard(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    if !srv.clients[client_index].flags.contains(ClientFlags::MULTI) {
        return Err(CmdError::Fixed("ERR DISCARD without MULTI"));
    }
    srv.discard_transaction(client_index);
    call.reply.ok();
    Ok(())
}

pub const WATCH: ServerCommand = command(
    watch,
    Spec {
        name: "watch",
        arity: -2,
        flags: COMMON_FLAGS,
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        since: "2.2.0",
        complexity: "O(N) for N given keys.",
        summary: "Watches keys, so that the next transaction aborts if they change.",
        syntax: "key [key ...]",
        ..Spec::BASE
    },
);

fn watch(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    if srv.clients[client_index].flags.contains(ClientFlags::MULTI) {
        return Err(CmdError::Fixed("ERR WATCH inside MULTI is not allowed"));
    }
    // Once a watched key has changed, EXEC is certain to fail, so there is no need to watch more keys.
    if !srv.clients[client_index].flags.contains(ClientFlags::DIRTY_CAS) {
        call.args.from(1).for_each(|key| srv.watch_key(client_index, key));
    }
    call.reply.ok();
    Ok(())
}

pub const UNWATCH: ServerCommand = command(
    unwatch,
    Spec {
        name: "unwatch",
        arity: 1,
        flags: COMMON_FLAGS,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Stops watching all keys.",
        ..Spec::BASE
    },
);

fn unwatch(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    srv.unwatch(client_index);
    srv.clients[client_index].flags.remove(ClientFlags::DIRTY_CAS);
    call.reply.ok();
    Ok(())
}

pub const EXEC: ServerCommand = command(
    exec,
    Spec {
        name: "exec",
        arity: -1,
        flags: NOSCRIPT.or(LOADING).or(STALE).or(SKIP_SLOWLOG).or(NO_MANDATORY_KEYS).or(MOVABLEKEYS),
        keys: &[KeySpec::unknown(KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "1.2.0",
        complexity: "The sum of the costs of the queued commands.",
        summary: "Runs the commands of a transaction, if all given conditions hold.",
        syntax: "[<IFEQ (key:key#0 value):ifeq|IFNE (key:key#0 value):ifne|NX nonexisting-key:key#0|\
                 XX existing-key:key#0>:condition ...]",
        ..Spec::BASE
    },
);

fn exec(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    let flags = srv.clients[client_index].flags;
    let Some(conditions) = conditions::parse(call.args) else {
        // Redis, whose EXEC has no arguments, replies with this error.
        return Err(srv.abort_transaction(client_index, &CmdError::Arity("exec".into())));
    };
    if !flags.contains(ClientFlags::MULTI) {
        return Err(CmdError::Fixed("ERR EXEC without MULTI"));
    }
    // Check the watched keys inside the execution unit, so that the check and the queued commands see the same state.
    srv.exec.open_unit(&mut srv.clock);
    let result = exec_queue(srv, call, flags, &conditions);
    srv.exec.close_unit(&mut srv.clock);
    result
}

/// Returns true if all conditions hold. Like WATCH, this neither touches the keys nor counts keyspace hits.
fn all_hold(conditions: &[Condition<'_>], ks: &mut Keyspace, call: &mut Call<'_>) -> Result<bool, CmdError> {
    for condition in conditions {
        let result = match (ks.inspect(call.arg(condition.key_at), call), condition.value) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(entry), Some(value)) => entry.string(&mut ValueBuf::new()).ok_or(CmdError::WrongType)? == value,
        };
        if result != condition.expected {
            return Ok(false);
        }
    }
    Ok(true)
}

fn exec_queue(srv: &mut Server, call: &mut Call<'_>, flags: ClientFlags, conditions: &[Condition<'_>]) -> CmdResult {
    let client_index = call.caller.client.index;
    let changed = flags.contains(ClientFlags::DIRTY_CAS) || srv.watched_key_expired(client_index);
    let queue = srv.clients[client_index].transaction.take().map(|t| t.queue).unwrap_or_default();
    srv.discard_transaction(client_index);
    if flags.contains(ClientFlags::DIRTY_EXEC) {
        return Err(CmdError::ExecAbort);
    }
    if changed
        || !all_hold(conditions, &mut srv.ks, call).map_err(|error| srv.abort_transaction(client_index, &error))?
    {
        call.reply.null_array();
        return Ok(());
    }
    call.reply.array(queue.len());
    let began = srv.exec.last_ticks();
    srv.script_run.outer_slot = srv.slot_of_queue(&queue);
    for (command_id, argv) in queue {
        // Rebuild `caller` each time: an earlier queued command may have changed the selected database or the protocol.
        let caller = srv.clients[client_index].caller(client_index);
        let origin = if caller.origin == Origin::Master { Origin::Master } else { Origin::Exec };
        let caller = Caller { origin, ..caller };
        if let Err(error) = srv.recheck_permissions(client_index, command_id, Args::of(&argv)) {
            let message = error.message();
            call.reply.error(&message);
            srv.stats.count_error(&message);
            continue;
        }
        srv.call(command_id, Args::of(&argv), &caller, call.reply, call.fx);
        srv.flush_invalidations(call.fx, caller.client);
        srv.remember_keys(client_index, command_id, Args::of(&argv));
    }
    srv.script_run.outer_slot = None;
    // Propagate the effects of the queued commands, not EXEC itself.
    call.fx.replicate = Replicate::Rewritten;
    srv.stats.nested_ticks += srv.exec.last_ticks().saturating_sub(began);
    Ok(())
}

impl Server {
    /// Ends a client's transaction, dropping its queued commands and watched keys.
    pub fn discard_transaction(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        client.transaction = None;
        client.flags.remove(ClientFlags::MULTI | ClientFlags::DIRTY_CAS | ClientFlags::DIRTY_EXEC);
        self.unwatch(client_index);
    }

    /// Discards the transaction because EXEC itself was rejected. Returns the EXECABORT error.
    pub fn abort_transaction(&mut self, client_index: ClientIndex, why: &CmdError) -> CmdError {
        self.discard_transaction(client_index);
        let mut text = b"EXECABORT Transaction discarded because of: ".to_vec();
        let message = why.message();
        text.extend_from_slice(message.trim_prefix(b"ERR "));
        CmdError::text(text)
    }
}
