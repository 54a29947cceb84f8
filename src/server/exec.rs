//! Execution: one call of a handler, and what follows from a unit of calls.
//!
//! *Duty:* `call` runs a handler, times it, counts it and turns its error into a reply; `finish_unit` drains the
//! effects: propagation, watchers, notifications, blocked clients, garbage. *Invariant:* nobody else runs a handler.
//! *Counterpart in C Redis:* `call`, `afterCommand`, `postExecutionUnitOperations`.

use crate::call::effects::{Counts, Replicate, Targets, Touched};
use crate::call::{Args, Call, Caller, ClientRef, CmdError, CmdResult, Effects, Garbage, Origin, Wants};
use crate::command::spec::TOUCHES_ARBITRARY_KEYS;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::client::Buffers;
use crate::server::gates::Alarm;
use crate::server::observation::{Done, latency};
use crate::server::propagate::Wrap;
use crate::server::registry::{RowId, Run};
use crate::server::unit::Units;
use crate::sys::bio::Job;
use crate::sys::clock::{ns_since, ticks};

/// State of execution that outlives a call.
#[derive(Default)]
pub struct Exec {
    pub buffers: Buffers,
    /// Whether a unit is open, and what waits for its end.
    pub units: Units,
    /// Who listens to effects; see [`Server::refresh_wants`].
    pub wants: Wants,
    /// States in which some commands are refused; 0 opens the short way through `dispatch`.
    pub alarms: u32,
    /// Changes since the last successful save.
    pub dirty: u64,
    /// Bytes of the input that is being dealt with, the request that runs included.
    pub reading: usize,
    /// A call that takes so many ticks or more is told to whoever watches; see [`Server::refresh_observation`].
    pub slow_ticks: u64,
    /// With so many bytes read or to be sent a call is told to whoever watches too.
    pub large_bytes: usize,
    /// A reply to a change promises something: that it is on disk (`appendfsync always`), or that this is the master still.
    pub promises: bool,
    /// `latency-tracking`.
    pub tracks_latency: bool,
    /// Whose unit is being drained; `None`: the server's own.
    pub(super) current: Option<ClientRef>,
    /// When the previous call ended, in ticks: where the next one begins.
    last_ticks: u64,
}

/// What belongs to the unit that runs, while others are served in the middle of it.
#[must_use]
pub struct Aside {
    buffers: Buffers,
    reading: usize,
    current: Option<ClientRef>,
    last_ticks: u64,
}

impl Exec {
    /// Puts the unit that runs aside, so that others can be served. [`Exec::bring_back`] brings all of it back.
    pub fn put_aside(&mut self) -> Aside {
        Aside {
            buffers: std::mem::take(&mut self.buffers),
            reading: std::mem::take(&mut self.reading),
            current: self.current.take(),
            last_ticks: self.last_ticks,
        }
    }

    pub fn bring_back(&mut self, aside: Aside) {
        let Aside { buffers, reading, current, last_ticks } = aside;
        (self.buffers, self.reading, self.current) = (buffers, reading, current);
        self.last_ticks = last_ticks;
    }

    pub fn start_timing(&mut self) {
        self.last_ticks = ticks();
    }

    /// Where the call that runs, or the next one, begins.
    pub fn last_ticks(&self) -> u64 {
        self.last_ticks
    }

    pub fn has_alarm(&self, alarm: Alarm) -> bool {
        self.alarms & alarm.0 != 0
    }

    pub fn set_alarm(&mut self, alarm: Alarm, on: bool) {
        if on { self.alarms |= alarm.0 } else { self.alarms &= !alarm.0 }
    }
}

impl Server {
    /// Runs one handler. An error becomes the reply; nothing of what the handler wrote before it remains.
    #[inline(always)]
    pub fn call(&mut self, row: RowId, args: Args<'_>, caller: &Caller, reply: &mut ReplyBuf, fx: &mut Effects) {
        self.call_again(row, args, caller, None, reply, fx);
    }

    /// [`Server::call`], or the second run of a command that waited for the key `woken_by`: it was counted when it
    /// came.
    #[inline(always)]
    pub fn call_again(
        &mut self,
        row: RowId,
        args: Args<'_>,
        caller: &Caller,
        woken_by: Option<&[u8]>,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        let (start, dirty, began) = (reply.len(), fx.dirty, self.exec.last_ticks);
        let lent = fx.lends.bytes();
        let first_run = woken_by.is_none();
        fx.wants = self.exec.wants;
        fx.replicate = Replicate::Verbatim;
        let mut call = Call { args, caller, now: self.clock.now(), woken_by, reply, fx };
        let result: CmdResult = match self.registry.row(row).run {
            Run::Data(run) => run(&mut self.ks, &mut call),
            Run::Server(run) => {
                let result = run(self, &mut call);
                self.limit_reply(caller, reply);
                result
            }
        };
        let failed = result.is_err();
        if let Err(error) = result {
            if caller.origin == Origin::Master {
                self.on_master_command_error(row, &error);
            }
            self.reply_error(&error, start, reply);
        }
        let now = ticks();
        let spent = now.saturating_sub(began);
        self.exec.last_ticks = now;
        // Inside EXEC or a script nobody waits.
        let parked = fx.block.is_some() && caller.origin == Origin::Client;
        let entry = self.registry.row_mut(row);
        entry.stats.ticks += spent;
        entry.stats.failed += failed as u64;
        if first_run {
            entry.stats.calls += 1;
            self.stats.commands_processed += 1;
        }
        if self.exec.tracks_latency && !parked {
            entry.durations.get_or_insert_default().record(spent);
        }
        if fx.wants.ops && fx.dirty > dirty && fx.replicate == Replicate::Verbatim {
            fx.ops.push(caller.db, Targets::ALL, args.iter());
        }
        if !parked && let Some(wait) = fx.block.take() {
            // The answer is that there is nothing.
            if wait.refused_with_null { reply.null() } else { reply.null_array() }
        }
        self.keep_up_with_time();
        // What is read may be other requests of the batch: who hears of it looks closer.
        let replied = (reply.len() + fx.lends.bytes()).saturating_sub(start + lent);
        if spent >= self.exec.slow_ticks || self.exec.reading.max(replied) >= self.exec.large_bytes {
            self.observe(&Done { row, args, caller: *caller, ticks: spent, replied, first_run, parked });
        }
    }

    /// Whoever comes next in this turn must not live in the past, a master of a cluster least of all.
    #[inline(always)]
    pub(super) fn keep_up_with_time(&mut self) {
        if self.clock.is_stale(self.exec.last_ticks) && !self.exec.units.is_open() {
            self.clock.refresh();
        }
    }

    /// A command about the connection or the configuration may have changed how much the client may be owed.
    #[inline]
    fn limit_reply(&self, caller: &Caller, reply: &mut ReplyBuf) {
        // One that is full stays full: a command has stopped in the middle of its answer.
        if matches!(caller.origin, Origin::Client | Origin::Exec) && !reply.is_full() {
            reply.limit = self.reply_limit(caller.client.slot as usize).saturating_add(reply.sent);
        }
    }

    /// The handler's error in place of what it wrote.
    #[cold]
    fn reply_error(&mut self, error: &CmdError, start: usize, reply: &mut ReplyBuf) {
        let message = error.message();
        reply.truncate(start);
        reply.error(&message);
        if !matches!(error, CmdError::Counted(_)) {
            self.stats.count_error(&message);
        }
    }

    /// Runs a command of the append only file: nobody listens, nothing is counted.
    #[inline]
    pub(super) fn replay(
        &mut self,
        row: RowId,
        args: Args<'_>,
        caller: &Caller,
        reply: &mut ReplyBuf,
        fx: &mut Effects,
    ) {
        let start = reply.len();
        let mut call = Call { args, caller, now: self.clock.now(), woken_by: None, reply, fx };
        let result: CmdResult = match self.registry.row(row).run {
            Run::Data(run) => run(&mut self.ks, &mut call),
            Run::Server(run) => run(self, &mut call),
        };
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

    /// Tells the rest of the server what a unit did. Everything in `fx` has been dealt with afterwards.
    #[inline]
    pub fn finish_unit(&mut self, row: RowId, args: Args<'_>, caller: &Caller, fx: &mut Effects) {
        if fx.dirty != 0 {
            self.exec.dirty += fx.dirty;
            fx.dirty = 0;
        }
        if !fx.is_quiet() {
            self.drain(row, args, caller, fx);
        }
    }

    #[cold]
    fn drain(&mut self, row: RowId, args: Args<'_>, caller: &Caller, fx: &mut Effects) {
        if let Some(block) = fx.block.take() {
            self.block_client(row, args, *caller, *block);
        }
        if caller.origin != Origin::Master && self.is_writable_replica() {
            self.remember_own_keys(&fx.touched);
        }
        self.exec.current = Some(caller.client);
        let scattered = self.registry.row(row).spec.flags.has(TOUCHES_ARBITRARY_KEYS);
        self.drain_as(if scattered { Wrap::Never } else { Wrap::Several }, fx);
        self.exec.current = None;
    }

    /// What follows from changes that nobody made as one: expiry, eviction.
    pub fn drain_server_side(&mut self, fx: &mut Effects) {
        self.drain_as(Wrap::Never, fx);
    }

    /// What follows from changes, whoever made them.
    pub(super) fn drain_as(&mut self, wrap: Wrap, fx: &mut Effects) {
        let Effects {
            wants: _,
            dirty,
            ops,
            replicate: _,
            touched,
            settled,
            events,
            block,
            garbage,
            lends: _,
            counts: _,
            swapped,
        } = fx;
        self.exec.dirty += std::mem::take(dirty);
        debug_assert!(block.is_none(), "only a client waits");
        self.propagate(ops, wrap);
        let (touched, events, swapped) = (std::mem::take(touched), std::mem::take(events), std::mem::take(swapped));
        for garbage in garbage.drain(..) {
            self.free(garbage);
        }
        for Touched { db, key, .. } in &touched {
            self.touch_watchers(*db, key);
            self.blocking.note_ready(*db, key);
        }
        self.invalidate(&touched[std::mem::take(settled)..], self.exec.current);
        for (first, second) in swapped {
            self.databases_swapped(first, second);
        }
        for notice in &events {
            self.publish_notice(notice);
        }
        self.serve_blocked();
    }

    fn free(&mut self, garbage: Garbage) {
        let Garbage { what, objects, bytes, timed } = garbage;
        if !timed {
            return self.bio.submit(Job::Drop { what, objects, bytes });
        }
        let began = ticks();
        drop(what);
        self.note_latency(latency::EXPIRE_DEL, ns_since(began) / 1000);
    }

    /// Moves the counters that calls left in `fx` to where INFO shows them.
    pub fn settle_counts(&mut self, fx: &mut Effects) {
        let counts = std::mem::take(&mut fx.counts);
        self.stats.keyspace_hits += counts.hits;
        self.stats.keyspace_misses += counts.misses;
        self.stats.expired_keys += counts.expired;
        self.stats.expired_fields += counts.expired_fields;
        self.stats.payloads_checked += counts.payloads_checked;
    }

    /// Finds out anew who listens to effects. Called whenever a watcher, a waiter, a subscriber or the event classes
    /// of the configuration change.
    pub fn refresh_wants(&mut self) {
        self.exec.promises = self.promises_disk() || self.config.cluster_enabled || self.replication.lease.is_on();
        self.exec.wants = Wants {
            ops: self.propagates(),
            touched: !self.watch.is_empty()
                || !self.blocking.is_empty()
                || self.tracking.listens()
                || self.is_writable_replica(),
            events: self.wanted_events(),
            freeing: self.config.latency_monitor_threshold > 0,
            whole_replies: self.promises_disk(),
        };
    }
}
