//! Applying the replication stream on a replica.
//!
//! While the stream runs, the master is represented by a client. Its commands are executed, appended to this server's
//! backlog, counted in the offset and acknowledged.
//!
//! Invariants: bytes are forwarded and counted only after their command has been executed, and a transaction only as a
//! whole. An incomplete command or transaction is discarded with the connection. No reply is ever sent to the master.
//!
//! Counterpart in C Redis: `replicationCreateMasterClient`, `commandProcessed`,
//! `replicationFeedStreamFromMasterStream`.

use redstart_base::num;
use redstart_base::quote::repr;
use redstart_base::resp::request::{self, End};
use redstart_base::resp::{Batch, Limits, Proto, ReplyBuf};
use redstart_coordination::repl::replica::CloseReason;
use redstart_coordination::repl::replica::link_failure::quote;
use redstart_os::sys::log::user_data;
use redstart_store::call::{Args, ClientIndex, ClientRef, CmdError, Effects};
use redstart_store::command::spec::WRITE;
use redstart_store::config::Config;
use redstart_store::config::values::PropagationErrorBehavior;

use super::LinkState;
use crate::Server;
use crate::client::clients::Clients;
use crate::client::{BatchScratch, Flags};
use crate::cluster::slot_records;
use crate::exec::checks::SlowPathFlags;
use crate::exec::dispatch;
use crate::exec::prefetch::Prefetcher;
use crate::exec::registry::{CommandId, Unknown};
use crate::replication::Replication;
use crate::runtime::links::Released;
use crate::scripting::legacy;

/// The protocol limits for commands from the master. They are permissive, because the master may forward anything that
/// its own limits allowed.
const LIMITS: Limits = Limits { max_bulk: u32::MAX as u64 / 2, authenticated: true };
/// The minimum interval between two warnings about applying commands while writes to disk fail.
const DISK_WARNING_MS: i64 = 10_000;
/// Rate limit for logging errors of the master's commands: of every this many errors, only the first ten are logged.
const ERROR_LOG_PERIOD: u64 = 1000;
/// When a command from the master fails, this many preceding bytes of the replication stream are logged with the error.
const LOGGED_STREAM_BYTES: u64 = 256;

impl Replication {
    pub(super) fn forget_unapplied(&mut self) {
        if let Some(replica) = &mut self.replica_state {
            replica.unapplied = Vec::new();
        }
    }

    /// Records that a command from the master was skipped. ACKs no longer advance past this offset, because the dataset
    /// now differs from the master's.
    fn record_skipped_command(&mut self, name: &str) {
        let Some(link) = self.replica_state.as_mut().map(|replica| &mut replica.link) else { return };
        if link.skipped_at.is_none() {
            link.skipped_at = link.offset();
            self.ids.mark_diverged(self.ids.id);
            let (host, port) = (&link.address().host, link.address().port);
            log::warn!(
                "This replica skipped a command from its master ('{name}'), so its data is incomplete. WAIT \
                 no longer counts it, and an automatic failover does not promote it. To force a full sync while the \
                 master is running, restart this replica. Outside a cluster, you can instead send it \
                 'REPLICAOF NO ONE' and then 'REPLICAOF {host} {port}'."
            );
        }
    }

    /// Records why the connection is closing, if the client is the master.
    pub(crate) fn record_master_close_reason(
        &mut self,
        clients: &Clients,
        client_index: ClientIndex,
        reason: CloseReason,
    ) {
        if clients[client_index].flags.contains(Flags::MASTER)
            && let Some(replica) = &mut self.replica_state
        {
            replica.close_reason = Some(reason);
        }
    }

    fn on_invalid_stream(&mut self, clients: &mut Clients, client_index: ClientIndex, what: String) {
        log::warn!("Invalid replication stream from the master. Disconnecting and requesting a full sync: {what}");
        self.record_master_close_reason(clients, client_index, CloseReason::InvalidStream(what));
        clients.close_asap(client_index);
    }

    /// Disconnects from the master because its command uses a database that this server does not have. Continuing would
    /// apply writes to the wrong database.
    fn on_missing_database(
        &mut self,
        clients: &mut Clients,
        config: &Config,
        client_index: ClientIndex,
        args: Args<'_>,
    ) {
        let directive = if config.cluster_enabled { "cluster-databases" } else { "databases" };
        let words: Vec<String> = args.iter().take(4).map(quote).collect();
        self.on_invalid_stream(
            clients,
            client_index,
            format!("'{}' requires a higher '{directive}' setting", words.join(" ")),
        );
    }
}

impl Server {
    /// Turns the connection to the master into a client whose commands are the replication stream.
    pub(super) fn begin_stream(&mut self, db: Option<u32>) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        replica.unapplied.clear();
        replica.close_reason = None;
        let released = match std::mem::replace(&mut replica.link_state, LinkState::None) {
            LinkState::Link(id) => self.links.release(&mut self.net, id),
            LinkState::Loaded(released) => Some(released),
            LinkState::None | LinkState::Unconfirmed | LinkState::Stream(_) => None,
        };
        let Some(Released { stream, unread, unsent }) = released else { return };
        replica.head = unread;
        let Some(client_index) = self.register_client(stream) else {
            on_master_registration_failed(self);
            return;
        };
        let selected = self.ks.selectable_database(db.unwrap_or(0).into());
        let client = &mut self.clients[client_index];
        client.flags.insert(Flags::AUTHENTICATED);
        client.flags.insert(Flags::MASTER);
        client.flags.remove(Flags::RESTRICTED);
        client.user = None;
        client.db = selected.unwrap_or_default();
        // The socket options do not affect correctness, so errors are ignored.
        let _ = client.stream.set_client_options(self.config.tcp_keepalive);
        client.reply.raw(&unsent);
        let client_ref = client.reference(client_index);
        self.clients.schedule_write(client_index);
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link_state = LinkState::Stream(client_ref);
            replica.lacks_database = selected.is_none();
        }
    }

    /// Processes the start of the stream, which was received together with the RDB or the PSYNC reply.
    pub(super) fn process_stream_head(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        let head = std::mem::take(&mut replica.head);
        let LinkState::Stream(client_ref) = replica.link_state else { return };
        replica.link.on_stream_read(self.clock.steady(), head.len() as u64);
        let client_index = client_ref.index;
        if let Some(client) = self.clients.find(client_ref)
            && !head.is_empty()
        {
            client.input.extend_from_slice(&head);
            self.process_input(client_index);
        }
    }

    /// Accounts for bytes received from the master, moving them from the client input stats to the replication stats.
    pub(crate) fn on_master_input(&mut self, bytes: usize) {
        self.stats.net_input_bytes -= bytes as u64;
        self.stats.net_repl_input_bytes += bytes as u64;
        let now = self.clock.steady();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.on_stream_read(now, bytes as u64);
        }
    }

    /// Notifies `MasterLink` that the connection is closed, after the client that represents the master was freed.
    pub(crate) fn master_client_freed(&mut self, client_ref: ClientRef) {
        let now = self.clock.steady();
        let Some(replica) = &mut self.replication.replica_state else { return };
        if !matches!(replica.link_state, LinkState::Stream(current) if current == client_ref) {
            return;
        }
        replica.link_state = LinkState::None;
        let lost = replica.close_reason.take().unwrap_or(CloseReason::Killed);
        replica.link.on_closed(now, lost);
        self.run_master_link_actions();
    }

    /// Executes the complete commands of the replication stream in `buf`. Returns the number of bytes consumed.
    pub(crate) fn process_stream(&mut self, client_index: ClientIndex, buf: &mut [u8]) -> usize {
        let mut scratch = self.exec.buffers.scratch.take().unwrap_or_default();
        let BatchScratch { batch, prefetcher, fx } = &mut *scratch;
        let mut reply = ReplyBuf::new(Proto::Resp2);
        let mut partial = self.clients[client_index].partial.take();
        self.exec.start_timing();
        self.exec.input_len = buf.len();
        let mut at = 0;
        loop {
            let begin = at;
            let progress = request::parse(buf, at, &mut partial, LIMITS, batch);
            prefetcher.prepare(&self.registry, &self.ks.db(self.clients[client_index].db).entries, buf, batch);
            match self.run_stream_batch(
                client_index,
                &buf[..progress.consumed],
                begin,
                (batch, prefetcher),
                &mut reply,
                fx,
            ) {
                Ok(()) => at = progress.consumed,
                Err(end) => {
                    partial = None;
                    at = end;
                    break;
                }
            }
            match progress.end {
                End::BatchFull => {}
                End::NeedMore => break,
                End::Error(error) => {
                    let text = String::from_utf8_lossy(&error.message()).into_owned();
                    let head = quote(&buf[at..buf.len().min(at + 64)]);
                    self.replication.on_invalid_stream(&mut self.clients, client_index, format!("{text}: '{head}'"));
                    at = buf.len();
                    break;
                }
            }
        }
        self.stats.flush_counts(fx);
        self.exec.buffers.scratch = Some(scratch);
        self.clients[client_index].partial = partial;
        self.record_applied_offset();
        at
    }

    /// Executes a batch of commands. Returns `Err(end)` if processing must stop; the bytes from `end` on have not been
    /// consumed.
    fn run_stream_batch(
        &mut self,
        client_index: ClientIndex,
        buf: &[u8],
        begin: usize,
        (batch, prefetcher): (&Batch, &Prefetcher),
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) -> Result<(), usize> {
        let mut start = begin;
        for i in 0..batch.len() {
            let command = batch.command(i);
            let end = command.end as usize;
            let first = buf[start..end].iter().find(|byte| !matches!(byte, b'\r' | b'\n'));
            if first != Some(&b'*') {
                let head = quote(&buf[start..end]);
                self.replication.on_invalid_stream(
                    &mut self.clients,
                    client_index,
                    format!("an inline command: '{head}'"),
                );
                return Err(buf.len());
            }
            let args = Args::new(buf, batch.spans(command));
            let known = prefetcher.get(i).command_id(&self.registry, args);
            if known.is_ok_and(|(command_id, _)| self.stream_must_wait(client_index, command_id, args)) {
                return Err(start);
            }
            self.run_stream_command(client_index, known, args, reply, fx);
            reply.truncate(0);
            self.on_master_command_applied(client_index, &buf[start..end]);
            start = end;
            if self.clients[client_index].flags.intersects(Flags::STOPPED) {
                return Err(end);
            }
        }
        Ok(())
    }

    /// Returns true, and parks the master's client until the pause ends, if a client pause applies to this command. The
    /// dataset must not change during a pause.
    fn stream_must_wait(&mut self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) -> bool {
        let waits = self.pause.is_on() && self.must_postpone(client_index, command_id, args);
        if waits {
            self.pause.park_stream(&mut self.clients, client_index);
        }
        waits
    }

    fn run_stream_command(
        &mut self,
        client_index: ClientIndex,
        known: Result<(CommandId, Args<'_>), Unknown>,
        args: Args<'_>,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        if args.len() >= 2 && args.is(0, "REPLCONF") && args.is(1, "GETACK") {
            let text = args.opt(2).unwrap_or_default();
            self.replication.on_marker(&mut self.clients, client_index, text);
            return self.on_getack(text);
        }
        let (command_id, args) = match known {
            Ok(known) => known,
            Err(unknown) => {
                let error = dispatch::unknown_command(&self.registry, unknown, args);
                return self.reject_master_command(client_index, "<unknown>", &error);
            }
        };
        let spec = &self.registry.entry(command_id).spec;
        let name = spec.name;
        if !spec.arity_fits(args.len()) {
            return self.reject_master_command(client_index, name, &CmdError::Arity(name.into()));
        }
        if self.targets_missing_database(command_id, args) {
            // Disconnect now, before MULTI can queue the command, or later commands would go to the wrong database.
            return self.replication.on_missing_database(&mut self.clients, &self.config, client_index, args);
        }
        if matches!(name, "eval" | "evalsha" | "script|load") {
            // A master before Redis 7.0 may later send only the script's digest, and the AOF does not store scripts.
            self.persistence.aof.differs_from_stream = true;
        }
        let client = &mut self.clients[client_index];
        client.last_command = Some(command_id);
        client.requests += 1;
        if client.flags.contains(Flags::MULTI) && !dispatch::runs_inside_multi(name) {
            return dispatch::queue(self, client_index, command_id, args);
        }
        if name == "exists" && slot_records::is_marker(args) {
            return slot_records::propagate_marker(self, args.get(1));
        }
        if self.exec.has_flag(SlowPathFlags::DISK_ERROR) {
            self.warn_replica_disk_error();
        }
        self.perform_evictions(None);
        let caller = self.clients[client_index].caller(client_index);
        self.call(command_id, args, &caller, reply, fx);
        self.finish_unit(command_id, args, &caller, fx);
        if reply.bytes().first() == Some(&b'-') {
            let text = quote(reply.bytes().trim_ascii_end());
            let lacks_database = text.contains("DB index") || text.contains("not allowed in cluster mode");
            if ["swapdb", "move", "copy"].contains(&name) && lacks_database {
                return self.replication.on_missing_database(&mut self.clients, &self.config, client_index, args);
            }
            self.log_master_command_error(name, &text);
        }
    }

    /// Returns true if the command selects or writes to a database that does not exist on this server.
    fn targets_missing_database(&mut self, command_id: CommandId, args: Args<'_>) -> bool {
        let Some(replica) = &mut self.replication.replica_state else { return false };
        let spec = self.registry.entry(command_id).spec;
        if spec.name != "select" {
            return replica.lacks_database && spec.flags.has(WRITE);
        }
        replica.lacks_database = num::parse_u64(args.get(1)).is_none_or(|db| db >= self.ks.selectable_databases as u64);
        replica.lacks_database
    }

    /// Handles a command from the master that is unknown or has the wrong arity, and so cannot be executed.
    fn reject_master_command(&mut self, client_index: ClientIndex, name: &str, error: &CmdError) {
        let flags = &mut self.clients[client_index].flags;
        if flags.contains(Flags::MULTI) {
            flags.insert(Flags::DIRTY_EXEC);
        }
        self.replication.record_skipped_command(name);
        let message = error.message();
        self.log_master_command_error(name, &quote(message.trim_prefix(b"ERR ")));
    }

    /// Handles an error returned by a command from the master. If the error indicates an option or payload of a newer
    /// Redis version, the command is recorded as skipped, which marks this replica's data as incomplete. Other errors
    /// may be harmless, such as those of a script that an old master replicates verbatim.
    #[cold]
    pub(crate) fn on_master_command_error(&mut self, command_id: CommandId, error: &CmdError) {
        let name = self.registry.entry(command_id).spec.name;
        let has_own_errors = ["restore", "restore-asking", "function|restore", "hsetex", "hgetex"].contains(&name);
        let is_lost_script = name.starts_with("eval") && legacy::fails_only_here(&error.message());
        if matches!(error, CmdError::Syntax)
            || is_lost_script
            || has_own_errors && !self.replication.is_writable_replica(&self.config)
        {
            self.replication.record_skipped_command(name);
        }
    }

    /// Logs an error returned by a command from the master, and panics if `propagation-error-behavior` requires it. The
    /// datasets have diverged, or one of the two servers has a bug.
    fn log_master_command_error(&mut self, name: &str, text: &str) {
        let count = self.stats.unexpected_error_replies;
        self.stats.unexpected_error_replies += 1;
        if count % ERROR_LOG_PERIOD < 10 {
            log::warn!(
                "== CRITICAL == This replica is sending an error to its master: '{}' after processing the command '{name}'",
                user_data(text.trim_start_matches('-')),
            );
            let mut before = Vec::new();
            repr(&mut before, &self.replication.backlog.tail(LOGGED_STREAM_BYTES));
            log::warn!("Latest backlog is: '{}'", user_data(String::from_utf8_lossy(&before)));
        }
        let should_panic = matches!(
            self.config.propagation_error_behavior,
            PropagationErrorBehavior::Panic | PropagationErrorBehavior::PanicOnReplicas
        );
        if should_panic && self.config.is_read_only_as_replica() {
            panic!("This replica panicked sending an error to its master after processing the command '{name}'");
        }
    }

    /// Logs a rate-limited warning if writes to disk are failing. The master's command is applied anyway, so that the
    /// dataset matches the master's. Redis 7.0.15 exits here unless it is configured to ignore the error.
    fn warn_replica_disk_error(&mut self) {
        let now = self.clock.steady();
        let Some(replica) = &self.replication.replica_state else { return };
        let warned_recently = replica.disk_warning_at.is_some_and(|at| now.since(at) < DISK_WARNING_MS);
        if !warned_recently && self.check_writable(&[SlowPathFlags::DISK_ERROR]).is_err() {
            log::warn!("This replica cannot write to its disk, but continues to apply the master's commands.");
            if let Some(replica) = &mut self.replication.replica_state {
                replica.disk_warning_at = Some(now);
            }
        }
    }

    /// Appends an executed command from the master to the backlog and advances the replication offset. Inside a
    /// transaction, buffers the bytes until EXEC.
    fn on_master_command_applied(&mut self, client_index: ClientIndex, bytes: &[u8]) {
        let client = &self.clients[client_index];
        let (open, db) = (client.flags.contains(Flags::MULTI), client.db.0);
        let replication = &mut self.replication;
        let Some(replica) = &mut replication.replica_state else { return };
        if open {
            replica.unapplied.extend_from_slice(bytes);
            return;
        }
        if !replica.unapplied.is_empty() {
            let before = std::mem::take(&mut replica.unapplied);
            replication.backlog.append(&before);
            replica.link.on_applied(before.len() as u64, db);
        }
        let opened = replication.backlog.append(bytes);
        replica.link.on_applied(bytes.len() as u64, db);
        if opened {
            self.check_replicas_output();
        }
    }
}

fn on_master_registration_failed(srv: &mut Server) {
    let now = srv.clock.steady();
    if let Some(replica) = &mut srv.replication.replica_state {
        replica.link.on_closed(
            now,
            CloseReason::Io(
                "the connection could not be registered with the event \
                                                   loop"
                    .to_owned(),
            ),
        );
    }
}
