//! Command dispatch: runs, queues or rejects a request.
//!
//! Looks up the command and applies the pre-execution checks. The command is then queued if the client is in MULTI, and
//! otherwise run as one execution unit.
//!
//! Counterpart in C Redis: `processCommand`.

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_coordination::sentinel::HELLO_CHANNEL;
use redstart_store::call::{Args, ClientIndex, CmdError, Effects};
use redstart_store::command::spec::WRITE;

use crate::Server;
use crate::client::acl::context_of;
use crate::client::acl::db_context;
use crate::client::{Flags, Transaction};
use crate::cluster::is_redirect_error;
use crate::cluster::slot_migration::import;
use crate::exec::checks::{self, CheckContext, SlowPathFlags};
use crate::exec::prefetch::Prefetched;
use crate::exec::registry::Registry;
use crate::exec::registry::{CommandId, Unknown};
use crate::persistence::aof::PendingAck;

/// Runs, queues or rejects one request of the client at `client_index`.
// The whole path from the batch to the handler is inlined, so that arguments stay in registers.
#[inline(always)]
pub fn dispatch(
    srv: &mut Server,
    client_index: ClientIndex,
    prefetched: Prefetched,
    args: Args<'_>,
    reply: &mut ReplyBuf,
    fx: &mut Effects,
) {
    let (command_id, args) = match prefetched.command_id(&srv.registry, args) {
        Ok(found) => found,
        Err(unknown) => return reject_unknown(srv, client_index, unknown, args, reply),
    };
    let client = &mut srv.clients[client_index];
    client.last_command = Some(command_id);
    let (caller, spec) = (client.caller(client_index), srv.registry.entry(command_id).spec);
    let is_valid = client.flags.contains(Flags::AUTHENTICATED) && spec.arity_fits(args.len());
    let mut offset = None;
    if !is_valid
        || client.flags.intersects(Flags::SLOW_PATH | Flags::RESTRICTED)
        || !srv.exec.slow_path_flags.is_empty()
    {
        let flags =
            if is_valid { checks::remaining_flags(srv, client_index, command_id, args) } else { SlowPathFlags::all() };
        if !flags.is_empty() {
            return dispatch_slow_path(srv, client_index, (command_id, flags), args, reply, fx);
        }
        let is_group_write = srv.exec.has_flag(SlowPathFlags::ACK_GROUP) && spec.flags.has(WRITE);
        offset = is_group_write.then(|| srv.replication.backlog.offset());
    }
    #[cfg(debug_assertions)]
    checks::assert_fast_path_passes(srv, client_index, command_id, args);
    srv.run_unit(command_id, args, &caller, false, reply, fx);
    srv.replication.replicate_empty_write(offset);
}

#[cold]
fn reject_unknown(srv: &mut Server, client_index: ClientIndex, unknown: Unknown, args: Args<'_>, reply: &mut ReplyBuf) {
    if unknown == Unknown::Command && is_http(args.get(0)) {
        return srv.close_http_client(client_index);
    }
    let error = unknown_command(&srv.registry, unknown, args);
    if srv.clients[client_index].flags.contains(Flags::IMPORT) {
        return import::reject(srv, client_index, args, &error);
    }
    let (before, holds_replies) = (reply.len(), srv.exec.has_flag(SlowPathFlags::ACK_GROUP));
    if holds_replies {
        begin_held_command(srv, client_index, None, args, reply);
    }
    begin_reply_mode(&mut srv.clients[client_index].flags);
    let is_replica = srv.clients[client_index].flags.contains(Flags::REPLICA);
    reject(srv, client_index, None, &error, reply);
    if is_replica {
        srv.refuse_reply_to_replica(client_index, None, before, reply);
    }
    clear_asking_flag(srv, client_index, None);
    let flags = &mut srv.clients[client_index].flags;
    if !flags.contains(Flags::MULTI) {
        flags.remove(Flags::TRACKING_CACHING);
    }
    apply_reply_mode(srv, client_index, before, reply);
    if holds_replies {
        srv.replication.group.held.end_command(&srv.clients[client_index], client_index, reply, false);
    }
}

/// Returns true if the command name is the start of an HTTP POST request line or of a Host header.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// Handles a request that `flags` can affect.
#[cold]
fn dispatch_slow_path(
    srv: &mut Server,
    client_index: ClientIndex,
    (command_id, flags): (CommandId, SlowPathFlags),
    args: Args<'_>,
    reply: &mut ReplyBuf,
    fx: &mut Effects,
) {
    if srv.exec.has_flag(SlowPathFlags::EXITING) {
        // The server is exiting. Drop the command without a reply; the connection closes with the process.
        return;
    }
    if srv.clients[client_index].flags.contains(Flags::IMPORT) {
        return import::dispatch(srv, client_index, command_id, args, reply, fx);
    }
    begin_reply_mode(&mut srv.clients[client_index].flags);
    if !srv.exec.units.is_open() {
        srv.prepare_for_command(flags, reply);
        if srv.clients[client_index].flags.contains(Flags::CLOSE_ASAP) {
            return;
        }
    }
    if flags.contains(SlowPathFlags::CLUSTER) {
        srv.revalidate_leadership();
    }
    let is_replica = srv.clients[client_index].flags.contains(Flags::REPLICA);
    let passed = checks::run_checks(srv, client_index, command_id, args, flags);
    // Push messages generated before the command runs must precede its reply.
    srv.clients.append_pending_pushes(client_index, reply);
    let before = reply.len();
    let is_in_group = srv.exec.has_flag(SlowPathFlags::ACK_GROUP);
    // Replies wait for replicas by default, so an ordinary command that uses the dataset needs no decision.
    let holds_replies =
        is_in_group && (passed.is_err() || flags.intersects(SlowPathFlags::ACK_GROUP | SlowPathFlags::CLIENT));
    let subscribes_to_hellos =
        holds_replies && begin_held_command(srv, client_index, passed.is_ok().then_some(command_id), args, reply);
    if let Err(error) = passed {
        reject_failed_check(srv, client_index, command_id, args, error, reply);
    } else if srv.must_postpone(client_index, command_id, args) {
        return postpone(srv, client_index, args);
    } else if srv.clients[client_index].flags.contains(Flags::MULTI)
        && !runs_inside_multi(srv.registry.entry(command_id).spec.name)
    {
        queue(srv, client_index, command_id, args);
        reply.raw(b"+QUEUED\r\n");
    } else if let Some(error) = srv.sort_acl_error(client_index, srv.clients[client_index].db, command_id, args) {
        reject(srv, client_index, Some(command_id), &error, reply);
    } else {
        let caller = srv.clients[client_index].caller(client_index);
        let offset = is_in_group.then(|| CheckContext::new(srv, client_index, command_id, args).offset_if_write());
        // Restart the timer, so that the command's duration excludes the pre-execution checks.
        srv.exec.start_timing();
        srv.run_unit(command_id, args, &caller, true, reply, fx);
        srv.replication.replicate_empty_write(offset.flatten());
        srv.remember_keys(client_index, command_id, args);
    }
    if is_replica {
        srv.refuse_reply_to_replica(client_index, Some(command_id), before, reply);
    }
    clear_caching_flag(srv, client_index, command_id);
    clear_asking_flag(srv, client_index, Some(command_id));
    apply_reply_mode(srv, client_index, before, reply);
    if holds_replies {
        srv.replication.group.held.end_command(&srv.clients[client_index], client_index, reply, subscribes_to_hellos);
    }
}

fn reject_failed_check(
    srv: &mut Server,
    client_index: ClientIndex,
    command_id: CommandId,
    args: Args<'_>,
    error: CmdError,
    reply: &mut ReplyBuf,
) {
    if matches!(error, CmdError::NoPermission(_)) {
        let client = &srv.clients[client_index];
        let db = client.db_for(srv.registry.entry(command_id).spec);
        srv.log_denied(client_index, db, command_id, args, context_of(client.flags));
    }
    let is_exec = srv.registry.entry(command_id).spec.name == "exec";
    let error = if is_exec { abort_rejected_exec(srv, client_index, error) } else { error };
    reject(srv, client_index, Some(command_id), &error, reply);
}

/// Decides whether the reply to a command waits for replicas. `accepted` is `None` if the command is rejected. Returns
/// true if the command subscribes a sentinel to the hello channel.
fn begin_held_command(
    srv: &mut Server,
    client_index: ClientIndex,
    accepted: Option<CommandId>,
    args: Args<'_>,
    reply: &ReplyBuf,
) -> bool {
    let uses_data = accepted.is_some_and(|command_id| checks::uses_data(srv, client_index, command_id, args));
    let client = &srv.clients[client_index];
    srv.replication.group.held.begin_command(client, client_index, reply, uses_data);
    accepted.is_some_and(|command_id| srv.registry.entry(command_id).spec.name == "subscribe")
        && args.from(1).eq([HELLO_CHANNEL])
        && !client.flags.contains(Flags::SUBSCRIBED)
        && reply.proto == Proto::Resp2
}

/// Ends the transaction of a rejected EXEC and returns the error to reply with. A redirection is returned unchanged.
/// Any other error becomes EXECABORT, even without a preceding MULTI, because clients look for that code.
fn abort_rejected_exec(srv: &mut Server, client_index: ClientIndex, error: CmdError) -> CmdError {
    if is_redirect_error(&error) || error.message().starts_with(b"REDIRECT ") {
        srv.discard_transaction(client_index);
        return error;
    }
    srv.abort_transaction(client_index, &error)
}

/// Postpones the command until the client pause ends. A pending CLIENT REPLY SKIP is kept so that it applies when the
/// command runs.
fn postpone(srv: &mut Server, client_index: ClientIndex, args: Args<'_>) {
    let flags = &mut srv.clients[client_index].flags;
    if flags.contains(Flags::REPLY_SKIP) {
        flags.remove(Flags::REPLY_SKIP);
        flags.insert(Flags::REPLY_SKIP_NEXT);
    }
    srv.pause.postpone(&mut srv.clients, client_index, args);
}

/// Clears the CLIENT CACHING flag, which lasts for one command or one whole transaction.
fn clear_caching_flag(srv: &mut Server, client_index: ClientIndex, command_id: CommandId) {
    let flags = &mut srv.clients[client_index].flags;
    if flags.contains(Flags::TRACKING_CACHING) && !flags.contains(Flags::MULTI) {
        let command = srv.registry.entry(command_id);
        let is_client = command.container.is_some_and(|container| srv.registry.entry(container).spec.name == "client");
        if !is_client {
            flags.remove(Flags::TRACKING_CACHING);
        }
    }
}

/// Clears the ASKING flag, which lasts for one command or one whole transaction.
fn clear_asking_flag(srv: &mut Server, client_index: ClientIndex, command_id: Option<CommandId>) {
    let flags = &mut srv.clients[client_index].flags;
    if flags.contains(Flags::ASKING) && !flags.contains(Flags::MULTI) {
        let is_asking = command_id.is_some_and(|command_id| srv.registry.entry(command_id).spec.name == "asking");
        if !is_asking {
            flags.remove(Flags::ASKING);
        }
    }
}

/// Applies a preceding CLIENT REPLY SKIP to the command that is starting.
fn begin_reply_mode(flags: &mut Flags) {
    if flags.contains(Flags::REPLY_SKIP_NEXT) {
        flags.remove(Flags::REPLY_SKIP_NEXT);
        flags.insert(Flags::REPLY_SKIP);
    }
}

/// Discards the reply that was just written if CLIENT REPLY is OFF or SKIP.
pub fn apply_reply_mode(srv: &mut Server, client_index: ClientIndex, before: usize, reply: &mut ReplyBuf) {
    let flags = &mut srv.clients[client_index].flags;
    if flags.intersects(Flags::REPLY_OFF | Flags::REPLY_SKIP) {
        reply.truncate(before);
    }
    // A blocked command has not replied yet, so SKIP must stay set for its eventual reply.
    let flags = &mut srv.clients[client_index].flags;
    if !flags.contains(Flags::BLOCKED) {
        flags.remove(Flags::REPLY_SKIP);
    }
}

fn reject(
    srv: &mut Server,
    client_index: ClientIndex,
    command_id: Option<CommandId>,
    error: &CmdError,
    reply: &mut ReplyBuf,
) {
    let message = error.message();
    reply.error(&message);
    srv.stats.count_error(&message);
    if let Some(command_id) = command_id {
        srv.registry.entry_mut(command_id).stats.rejected += 1;
    }
    let flags = &mut srv.clients[client_index].flags;
    if flags.contains(Flags::MULTI) {
        flags.insert(Flags::DIRTY_EXEC);
    }
}

/// Returns true if the command runs immediately inside MULTI instead of being queued.
pub fn runs_inside_multi(name: &str) -> bool {
    matches!(name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
}

pub fn queue(srv: &mut Server, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) {
    let client = &mut srv.clients[client_index];
    if srv.registry.entry(command_id).spec.name == "select"
        && let Some(db) = args.opt(1).and_then(|word| db_context(&srv.ks, client.db).named(word))
    {
        client.transaction.get_or_insert_default().selected = Some(db);
    }
    // Do not store commands of a transaction that is certain to fail.
    if client.flags.intersects(Flags::DIRTY_EXEC | Flags::DIRTY_CAS) {
        return;
    }
    let argv = args.to_argv();
    let transaction = client.transaction.get_or_insert_with(|| Box::new(Transaction::default()));
    transaction.memory += argv.memory();
    transaction.argument_bytes += args.total_len();
    transaction.queue.push((command_id, argv));
}

/// Builds the unknown-command error of Redis 7.0: the name and up to 128 bytes of arguments.
pub fn unknown_command(registry: &Registry, unknown: Unknown, args: Args<'_>) -> CmdError {
    if let Unknown::Subcommand(container) = unknown {
        let mut text = b"ERR unknown subcommand '".to_vec();
        text.extend_from_slice(clip(args.get(1), 128));
        let container = String::from_utf8_lossy(&registry.entry(container).name).to_ascii_uppercase();
        text.extend_from_slice(format!("'. Try {container} HELP.").as_bytes());
        return CmdError::text(text);
    }
    let mut shown = Vec::new();
    for arg in args.from(1) {
        if shown.len() >= 128 {
            break;
        }
        let room = 128 - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(clip(arg, room));
        shown.extend_from_slice(b"' ");
    }
    let mut text = b"ERR unknown command '".to_vec();
    text.extend_from_slice(clip(args.get(0), 128));
    text.extend_from_slice(b"', with args beginning with: ");
    text.extend_from_slice(&shown);
    CmdError::text(text)
}

fn clip(bytes: &[u8], max: usize) -> &[u8] {
    &bytes[..bytes.len().min(max)]
}

/// Minimum interval between two warnings about HTTP requests, in microseconds.
const HTTP_WARNING_US: u64 = 60_000_000;

impl Server {
    /// Closes a client that speaks HTTP, before the request body is processed. This blocks cross-protocol attacks, in
    /// which a web page makes a browser send commands to the server. The warning starts with the same text as in Redis,
    /// which log filters match.
    fn close_http_client(&mut self, client_index: ClientIndex) {
        self.clients.close_asap(client_index);
        let now_us = self.clock.mono_us();
        if now_us >= self.stats.next_http_warning_us {
            self.stats.next_http_warning_us = now_us + HTTP_WARNING_US;
            log::warn!(
                "Possible SECURITY ATTACK detected. A client sent an HTTP request (POST or Host:) to this port, as a \
                 browser or a scraper does. Its connection was closed ({}).",
                self.describe(client_index)
            );
        }
    }
}

impl Server {
    /// Does the work required before a command may run: deferred actions, eviction, and trimming of the CLIENT TRACKING
    /// table.
    fn prepare_for_command(&mut self, flags: SlowPathFlags, reply: &ReplyBuf) {
        if self.exec.has_flag(SlowPathFlags::DEFERRED) {
            self.run_deferred();
        }
        if self.exec.has_flag(SlowPathFlags::CLIENT_MEMORY) {
            self.evict_clients();
        }
        // Evict keys only after evicting clients, because disconnecting clients may already free enough memory.
        if flags.contains(SlowPathFlags::MEMORY) {
            self.perform_evictions(Some(reply));
        }
        if self.exec.has_flag(SlowPathFlags::TRACKING) {
            self.trim_tracking();
        }
    }

    /// Records the reply to a command that has propagated something. The reply is sent only if the AOF can store the
    /// write, and if this server is known to still be the master.
    #[inline(always)]
    pub fn register_write_ack(&mut self, ack: PendingAck, fx: &Effects) {
        if self.persistence.aof.is_open() && fx.ops.has_aof_write() {
            self.persistence.aof.track_ack(ack);
        }
        if self.exec.tracks_write_acks {
            self.record_writer(ack.client);
        }
    }

    /// Runs one client request as an execution unit: calls the handler and applies its effects. `may_skip_reply` is
    /// false if CLIENT REPLY is known to be ON.
    #[inline(always)]
    fn run_unit(
        &mut self,
        command_id: CommandId,
        args: Args<'_>,
        caller: &redstart_store::call::Caller,
        may_skip_reply: bool,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        let start = reply.len();
        self.call(command_id, args, caller, reply, fx);
        if !fx.ops.is_empty() {
            let is_skipped = may_skip_reply
                && self.clients[caller.client.index].flags.intersects(Flags::REPLY_OFF | Flags::REPLY_SKIP);
            let end = if is_skipped { start } else { reply.len() };
            self.register_write_ack(PendingAck { client: caller.client, command_id, start, end }, fx);
        }
        self.finish_unit(command_id, args, caller, fx);
    }
}
