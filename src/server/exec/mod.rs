//! Command execution: calls handlers and applies the effects of an execution unit.
//!
//! `call` runs a handler, times and counts it, and turns its error into a reply. `finish_unit` applies the effects:
//! propagation, watchers, notifications, blocked clients and lazy freeing.
//!
//! Invariants: every call of a handler starts here.
//!
//! Counterpart in C Redis: `call`, `afterCommand`, `postExecutionUnitOperations`.

pub mod blocking;
pub mod checks;
pub mod dispatch;
pub mod execution_unit;
pub mod pause;
pub mod prefetch;
pub mod propagate;
pub mod registry;

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::bio::Job;
use redstart_os::sys::clock::{Clock, ns_since, ticks};
use redstart_store::call::effects::{Counts, Replicate, Targets, Touched};
use redstart_store::call::{
    Args, Call, Caller, ClientRef, CmdError, CmdResult, EffectMask, Effects, Garbage, Origin, RemovalMark,
};
use redstart_store::command::spec::{READONLY, TOUCHES_ARBITRARY_KEYS};
use redstart_store::config::Config;

use crate::Server;
use crate::client::Buffers;
use crate::client::clients::Clients;
use crate::diagnostics::stats::Stats;
use crate::diagnostics::{CompletedCall, latency};
use crate::exec::checks::SlowPathFlags;
use crate::exec::execution_unit::ExecutionUnits;
use crate::exec::propagate::Wrap;
use crate::exec::registry::{CommandId, Handler};
use crate::keys::flush_wait::FlushWaits;

/// The state of command execution that persists from one command to the next.
#[derive(Default)]
pub struct Exec {
    pub buffers: Buffers,
    /// The nesting of open execution units (commands, transactions, scripts), and the work deferred until they end.
    pub units: ExecutionUnits,
    pub flush_waits: FlushWaits,
    /// Which side effects of commands need recording because something consumes them, such as watching clients or
    /// subscribers. See `Server::refresh_effect_mask`.
    pub effect_mask: EffectMask,
    /// The server states that can require pre-execution checks. See `checks::remaining_flags`.
    pub slow_path_flags: SlowPathFlags,
    /// Number of changes to the dataset since the last successful save.
    pub dirty: u64,
    /// Like `dirty`, but no save resets it.
    pub total_changes: u64,
    /// Size in bytes of the client input being processed. It is an upper bound on the size of the current request.
    pub input_len: usize,
    /// Commands that take at least this many ticks are reported to the slow log and the other diagnostics. See
    /// `Server::refresh_diagnostics`.
    pub slow_ticks: u64,
    /// Commands whose input or reply has at least this many bytes are reported to the command logs, even if they are
    /// fast.
    pub large_bytes: usize,
    /// True if a reply to a write guarantees that this server is still the master.
    pub tracks_write_acks: bool,
    /// Cached value of `latency-tracking`.
    pub tracks_latency: bool,
    /// The client that caused the changes whose side effects are being applied, or `None` if the server itself made
    /// them.
    pub(super) current: Option<ClientRef>,
    /// When the previous call ended, in ticks. Also used as the start time of the next call.
    last_ticks: u64,
}

/// The execution state of a slow script or other long-running command, saved while other clients are served.
#[must_use]
pub struct SavedExecState {
    buffers: Buffers,
    input_len: usize,
    current: Option<ClientRef>,
    last_ticks: u64,
}

impl Exec {
    /// Saves the state of the running execution unit so that other clients can be served. `Exec::restore_state`
    /// restores it.
    pub fn save_state(&mut self) -> SavedExecState {
        SavedExecState {
            buffers: std::mem::take(&mut self.buffers),
            input_len: std::mem::take(&mut self.input_len),
            current: self.current.take(),
            last_ticks: self.last_ticks,
        }
    }

    pub fn restore_state(&mut self, saved: SavedExecState) {
        let SavedExecState { buffers, input_len, current, last_ticks } = saved;
        (self.buffers, self.input_len, self.current) = (buffers, input_len, current);
        self.last_ticks = last_ticks;
    }

    pub fn start_timing(&mut self) {
        self.last_ticks = ticks();
    }

    /// Returns the start time of the current or next call, in ticks.
    pub fn last_ticks(&self) -> u64 {
        self.last_ticks
    }

    pub fn has_flag(&self, flag: SlowPathFlags) -> bool {
        self.slow_path_flags.intersects(flag)
    }

    pub fn set_flag(&mut self, flag: SlowPathFlags, on: bool) {
        self.slow_path_flags.set(flag, on);
    }

    /// Refreshes the cached clock if it is stale, so that the next command in this event loop iteration sees the
    /// current time. A cluster master needs this to notice that its write lease has expired.
    #[inline(always)]
    pub(super) fn refresh_clock_if_stale(&mut self, clock: &mut Clock) {
        if clock.is_stale(self.last_ticks) && !self.units.is_open() {
            clock.refresh();
        }
    }
}

impl Clients {
    /// Recomputes the size limit of the reply buffer and its format of doubles. The last command may have changed the
    /// client state or the configuration that they depend on.
    #[inline]
    fn configure_reply(&self, config: &Config, caller: &Caller, reply: &mut ReplyBuf) {
        // Do not raise the limit of a full buffer, because a command has already truncated its reply.
        if matches!(caller.origin, Origin::Client | Origin::Exec) && !reply.is_full() {
            reply.limit = self.reply_limit(config, caller.client.index).saturating_add(reply.sent);
            reply.doubles = config.compat_version.doubles();
        }
    }
}

impl Stats {
    /// Replaces the partial reply that a failed command handler wrote with `error`.
    #[cold]
    fn reply_error(&mut self, error: &CmdError, start: usize, reply: &mut ReplyBuf) {
        let message = error.message();
        reply.truncate(start);
        reply.error(&message);
        if !matches!(error, CmdError::Counted(_)) {
            self.count_error(&message);
        }
    }

    /// Moves the counters accumulated in `fx` into the server's statistics.
    pub fn flush_counts(&mut self, fx: &mut Effects) {
        let counts = std::mem::take(&mut fx.counts);
        self.keyspace_hits += counts.hits;
        self.keyspace_misses += counts.misses;
        self.expired_keys += counts.expired;
        self.expired_fields += counts.expired_fields;
        self.payloads_checked += counts.payloads_checked;
    }
}

impl Server {
    /// Runs one handler. If it fails, the error replaces anything it had written to the reply.
    #[inline(always)]
    pub fn call(
        &mut self,
        command_id: CommandId,
        args: Args<'_>,
        caller: &Caller,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        self.call_or_rerun(command_id, args, caller, None, reply, fx);
    }

    /// Like `Server::call`, but if `woken_by` is set, reruns a command that was blocked on that key. A rerun is not
    /// counted as a new call.
    #[inline(always)]
    pub fn call_or_rerun(
        &mut self,
        command_id: CommandId,
        args: Args<'_>,
        caller: &Caller,
        woken_by: Option<&[u8]>,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        let (start, dirty, began) = (reply.len(), fx.dirty, self.exec.last_ticks);
        let first_run = woken_by.is_none();
        debug_assert!(!self.ks.has_changes(), "key changes are delivered before the next command");
        fx.mask = self.exec.effect_mask;
        fx.replicate = Replicate::Verbatim;
        let mut call = Call { args, caller, now: self.clock.now(), woken_by, reply, fx };
        let result: CmdResult = match self.registry.entry(command_id).run {
            Handler::Data(run) => run(&mut self.ks, &mut call),
            other => {
                let result = other.run(self, &mut call);
                self.clients.configure_reply(&self.config, caller, reply);
                result
            }
        };
        self.subscribers.deliver(&mut self.ks);
        let failed = result.is_err();
        if let Err(error) = result {
            if caller.origin == Origin::Master {
                self.on_master_command_error(command_id, &error);
            }
            self.stats.reply_error(&error, start, reply);
        }
        let now = ticks();
        let spent = now.saturating_sub(began);
        self.exec.last_ticks = now;
        // Commands never block inside EXEC or a script.
        let parked = fx.block.is_some() && caller.origin == Origin::Client;
        let entry = self.registry.entry_mut(command_id);
        entry.stats.ticks += spent;
        entry.stats.failed += failed as u64;
        if first_run {
            entry.stats.calls += 1;
            self.stats.commands_processed += 1;
        }
        if self.exec.tracks_latency && !parked {
            entry.durations.get_or_insert_default().record(spent);
        }
        let is_needed = fx.mask.ops && (fx.dirty > dirty || entry.is_removal && self.logs_removals(caller) && !failed);
        if is_needed && fx.replicate == Replicate::Verbatim {
            self.record_verbatim(command_id, args, caller, dirty, fx);
        }
        if let Some(wait) = fx.block.take_if(|_| !parked) {
            // The command cannot block here, so it replies with null.
            if wait.null_if_cannot_block { reply.null() } else { reply.null_array() }
        }
        self.exec.refresh_clock_if_stale(&mut self.clock);
        // `input_len` covers the whole pipelined batch. It is only a first filter: `observe` checks this request's
        // size.
        let reply_bytes = reply.len().saturating_sub(start);
        if spent >= self.exec.slow_ticks || self.exec.input_len.max(reply_bytes) >= self.exec.large_bytes {
            self.observe(&CompletedCall {
                command_id,
                args,
                caller: *caller,
                ticks: spent,
                reply_bytes,
                first_run,
                parked,
            });
        }
    }

    /// Records a command for propagation. `old_dirty` is the number of changes before it ran.
    #[inline(always)]
    fn record_verbatim(&self, id: CommandId, args: Args<'_>, caller: &Caller, old_dirty: u64, fx: &mut Effects) {
        fx.ops.push(caller.db, Targets::ALL, args.iter());
        // A master's command keeps the mark that it has.
        if self.registry.entry(id).is_removal && !caller.must_obey() {
            fx.mark_removal(if fx.dirty > old_dirty { RemovalMark::Explicit } else { RemovalMark::NothingFound });
        }
    }

    /// Returns true if a removal must be propagated for a later undo, although it has changed nothing.
    #[cold]
    fn logs_removals(&self, caller: &Caller) -> bool {
        // A writable replica lacks `EffectMask::history`, but it needs the removals of its master.
        self.config.aof_history_seconds > 0 && (self.exec.effect_mask.history || caller.must_obey())
    }

    /// Runs a command from the AOF, without updating statistics or diagnostics.
    #[inline]
    pub(super) fn replay(
        &mut self,
        command_id: CommandId,
        args: Args<'_>,
        caller: &Caller,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        let start = reply.len();
        let mut call = Call { args, caller, now: self.clock.now(), woken_by: None, reply, fx };
        let result: CmdResult = match self.registry.entry(command_id).run {
            Handler::Data(run) => run(&mut self.ks, &mut call),
            other => other.run(self, &mut call),
        };
        self.subscribers.deliver(&mut self.ks);
        if let Err(error) = result {
            reply.truncate(start);
            reply.error(&error.message());
        }
        fx.block = None;
        if !fx.is_quiet() {
            self.drain_server_side(fx);
        }
        fx.counts = Counts::default();
    }

    /// Applies the side effects collected in `fx` by a command, transaction or script, such as propagation and keyspace
    /// notifications. Leaves `fx` empty.
    #[inline]
    pub fn finish_unit(&mut self, command_id: CommandId, args: Args<'_>, caller: &Caller, fx: &mut Effects) {
        if fx.dirty != 0 {
            self.exec.dirty += fx.dirty;
            self.exec.total_changes += fx.dirty;
            self.registry.count_changes(command_id, caller, fx.dirty);
            fx.dirty = 0;
        }
        if !fx.is_quiet() {
            self.drain(command_id, args, caller, fx);
        }
    }

    #[cold]
    fn drain(&mut self, command_id: CommandId, args: Args<'_>, caller: &Caller, fx: &mut Effects) {
        if let Some(block) = fx.block.take() {
            self.block_client(command_id, args, *caller, *block);
        }
        if caller.origin != Origin::Master && self.replication.is_writable_replica(&self.config) {
            self.record_local_expires(&fx.touched);
            // PFCOUNT stores its result in the value, as it does on a read-only replica.
            let is_read = self.registry.entry(command_id).spec.flags.has(READONLY);
            if !is_read && (!fx.touched.is_empty() || fx.ops.iter().any(|op| op.to.has(Targets::AOF))) {
                self.replication.record_replica_write(&mut self.persistence.aof);
            }
        }
        self.exec.current = Some(caller.client);
        let scattered = self.registry.entry(command_id).spec.flags.has(TOUCHES_ARBITRARY_KEYS);
        self.drain_as(if scattered { Wrap::Never } else { Wrap::IfMultiple }, fx);
        self.exec.current = None;
    }

    /// Applies the side effects of changes made by the server itself, such as expiry and eviction. The propagated
    /// commands are not wrapped in MULTI/EXEC.
    pub fn drain_server_side(&mut self, fx: &mut Effects) {
        self.drain_as(Wrap::Never, fx);
    }

    /// Applies the effects in `fx`. `wrap` selects whether the propagated commands are wrapped in MULTI/EXEC.
    pub(crate) fn drain_as(&mut self, wrap: Wrap, fx: &mut Effects) {
        let Effects {
            mask: _,
            dirty,
            ops,
            replicate: _,
            touched,
            invalidated,
            events,
            block,
            garbage,
            counts: _,
            swapped,
        } = fx;
        self.subscribers.deliver(&mut self.ks);
        self.exec.total_changes += *dirty;
        self.exec.dirty += std::mem::take(dirty);
        debug_assert!(block.is_none(), "only a client's command can block");
        self.propagate(ops, wrap);
        let (touched, events, swapped) = (std::mem::take(touched), std::mem::take(events), std::mem::take(swapped));
        for garbage in garbage.drain(..) {
            self.free(garbage);
        }
        self.ks.record_modifications(&touched);
        for Touched { db, key, .. } in &touched {
            self.touch_watchers(*db, key);
            self.blocking.signal_key_ready(*db, key);
        }
        self.invalidate(&touched[std::mem::take(invalidated)..], self.exec.current);
        for (first, second) in swapped {
            self.databases_swapped(first, second);
        }
        for event in &events {
            self.publish_keyspace_event(event);
        }
        self.serve_blocked();
    }

    fn free(&mut self, garbage: Garbage) {
        let Garbage { what: value, objects, bytes, timed } = garbage;
        if !timed {
            return self.bio.submit(Job::Drop { value, objects, bytes });
        }
        let began = ticks();
        drop(value);
        self.diagnostics.record_latency(&self.config, latency::EXPIRE_DEL, ns_since(began) / 1000);
    }

    /// Recomputes which side effects of commands must be recorded because something consumes them. Must be called
    /// whenever watching clients, blocked clients, subscribers or the configured keyspace event classes change.
    pub fn refresh_effect_mask(&mut self) {
        self.exec.tracks_write_acks = self.must_track_write_acks();
        self.exec.effect_mask = self.needed_effects();
    }

    pub fn must_track_write_acks(&self) -> bool {
        self.config.cluster_enabled || self.replication.lease.is_on()
    }

    pub fn needed_effects(&self) -> EffectMask {
        EffectMask {
            ops: self.propagates(),
            // On a replica, a client's removal that finds nothing must not count as a write of its own.
            history: self.config.aof_history_seconds > 0
                && self.persistence.aof.is_open()
                && !self.replication.is_writable_replica(&self.config),
            touched: !self.watch.is_empty()
                || !self.blocking.is_empty()
                || self.tracking.is_active()
                || self.config.maxmemory_policy.is_lrm()
                || self.replication.is_writable_replica(&self.config),
            events: self.wanted_events(),
            time_frees: self.config.latency_monitor_threshold > 0,
        }
    }
}
