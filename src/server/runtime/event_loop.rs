//! The event loop.
//!
//! `run` is the loop itself. `before_sleep` lists, in order, the work that must be done before the process waits for
//! events.
//!
//! Replies are normally written, and clients freed, in `before_sleep`. Loading, a busy script and shutdown keep the
//! loop from getting there, so they write replies themselves. Loading also frees clients.
//!
//! Counterpart in C Redis: `aeMain`, `beforeSleep`, `acceptCommonHandler`.

use std::collections::VecDeque;
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_os::net::stream::is_loopback;
use redstart_os::net::{self, Listener, Stream};
use redstart_os::sys::bio::Job;
use redstart_os::sys::clock::{monotonic_ns, ns_since, ticks};
use redstart_os::sys::fsync;
use redstart_store::acl::UserId;
use redstart_store::call::ClientIndex;
use redstart_store::config::Config;

use super::busy_poll::BusyPoll;
use super::links::Owner;
use crate::client::acl::AclState;
use crate::client::{Client, Flags};
use crate::cluster::slot_migration;
use crate::diagnostics::metrics;
use crate::exec::execution_unit::may_deliver;
use crate::keys::flush_wait;
use crate::replication::group;
use crate::{Server, modules};

/// The source of an I/O event. A number in a variant is the index of the client, listener or link in its own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Listener(u32),
    Client(ClientIndex),
    /// A listener for cluster bus connections.
    BusListener(u32),
    /// A connection to another server, managed by `links`.
    Link(u32),
    /// A listener for `metrics-port`, and an HTTP connection accepted from one.
    MetricsListener,
    Metrics(u32),
    /// A signal arrived or a child process exited.
    Wake,
    /// The pipe on which a child process reports its progress.
    ChildPipe,
    /// The pipe on which a child process writes the RDB for replicas.
    SyncPipe,
    /// The pipe on which a child process writes the keys of migrating slots.
    SlotPipe,
    /// The AOF writer thread completed a write.
    Appended,
}

pub type Reactor = net::Reactor<Route>;
pub type Ready = net::Ready<Route>;

/// The state of the event loop.
#[derive(Default)]
pub struct EventLoop {
    pub listeners: Vec<(Listener, mio::Token)>,
    /// Sockets of a configuration change that is not committed yet. A child forked in the meantime must close them too.
    pub uncommitted_sockets: Vec<std::os::fd::RawFd>,
    /// The process exit code. Setting it ends the loop.
    pub exit: Option<i32>,
    /// When cron runs next, in monotonic microseconds.
    pub next_cron_us: u64,
    /// A SIGTERM or SIGINT that has not been handled yet.
    pub stop_signal: Option<nix::sys::signal::Signal>,
    /// The shutdown by a signal, from its first attempt until the exit.
    pub(super) signal_stop: Option<super::stop_signal::SignalStop>,
    /// A shutdown that is waiting for replicas to catch up.
    pub pending_shutdown: Option<super::shutdown::PendingShutdown>,
    /// Set by DEBUG PAUSE-CRON.
    pub cron_paused: bool,
    /// Time of the last complete poll of the sockets, in monotonic milliseconds. All input that arrived before it has
    /// been read.
    pub last_poll_ms: u64,
    /// When to check for idle clients next, in monotonic milliseconds.
    pub next_idle_check_ms: u64,
    /// Number of event loop iterations.
    pub iterations: u64,
    /// Total time spent outside the poll call, in ticks.
    pub busy_ticks: u64,
    /// Duration of the longest iteration, excluding sleep, in ticks.
    pub longest_ticks: u64,
    awake_since: u64,
    busy_poll: BusyPoll,
    /// I/O events that were polled but not handled yet. Code that serves other clients during a slow script or a load
    /// must handle these too, because the kernel reports each event only once.
    ready: VecDeque<Ready>,
    /// Locks that keep other servers from using this server's files. They are held for the lifetime of the process.
    pub locks: Vec<redstart_os::sys::file_lock::FileLock>,
    /// True if some pending connections could not be accepted, for example for lack of file descriptors. Cron retries.
    pub accept_again: bool,
}

/// Maximum time that the event loop waits for events, even if no timer is due sooner.
const SLEEP_MAX_US: u64 = 1_000_000;
/// Maximum number of events on links to other servers that are handled before clients are served again.
const LINK_EVENTS_PER_ITERATION: usize = 16;
/// Maximum connections accepted from one listener per iteration.
const ACCEPTS_PER_ITERATION: usize = 1000;

impl EventLoop {
    /// Returns the time spent in the current iteration so far.
    pub fn awake_ns(&self) -> u64 {
        ns_since(self.awake_since)
    }

    /// Puts I/O events back at the front of the queue, so that they are handled before all others.
    pub fn put_back(&mut self, events: Vec<Ready>) {
        events.into_iter().rev().for_each(|event| self.ready.push_front(event));
    }

    /// Resets the loop statistics for CONFIG RESETSTAT, including the time spent in the current iteration so far.
    pub fn reset_stats(&mut self) {
        (self.iterations, self.busy_ticks, self.longest_ticks) = (0, 0, 0);
        self.awake_since = ticks();
    }
}

impl AclState {
    /// Returns false if protected mode rejects the connection: it is remote and the default user has no password.
    pub fn protected_mode_allows(&self, config: &Config, stream: &Stream) -> bool {
        let open = !config.protected_mode || !self.users.default_user().nopass;
        open || stream.is_unix() || is_loopback(stream.peer())
    }
}

impl Server {
    /// Runs the event loop until `EventLoop::exit` is set, and returns the exit code.
    pub fn run(&mut self) -> i32 {
        let _serving = fsync::forbid();
        self.diagnostics.stalls.start(ticks());
        loop {
            if self.event_loop.exit.is_none() {
                self.before_sleep();
            }
            // On exit, only flush the pending output and skip `before_sleep`. Propagating a PING or an expired key
            // would move the replicas past the offset of the final snapshot, forcing a full sync after the restart.
            if let Some(code) = self.event_loop.exit {
                self.write_all_replies();
                return code;
            }
            if cfg!(debug_assertions) {
                self.check_invariants();
            }
            self.run_iteration(self.sleep_us());
        }
    }

    /// Waits up to `timeout_us` for events, handles them, and then runs the timers that are due.
    pub fn run_iteration(&mut self, timeout_us: u64) {
        self.serve_events(timeout_us);
        if self.evict.pool_peaks.needs_purge(self.clock.steady()) {
            self.bio.submit(Job::Purge);
        }
        if self.event_loop.exit.is_none() {
            self.on_timers();
        }
    }

    /// Waits up to `timeout_us` for events and handles them.
    pub fn serve_events(&mut self, timeout_us: u64) {
        let slept_at = ticks();
        self.end_timed_iteration(slept_at);
        if self.event_loop.awake_since != 0 {
            let awake = slept_at.saturating_sub(self.event_loop.awake_since);
            self.event_loop.busy_ticks += awake;
            self.event_loop.longest_ticks = self.event_loop.longest_ticks.max(awake);
        }
        if let Err(error) = self.wait_for_events(timeout_us) {
            log::error!("Waiting for events failed: {}", reason(&error));
        }
        self.event_loop.awake_since = ticks();
        self.begin_timed_iteration(slept_at, self.event_loop.awake_since, timeout_us);
        self.event_loop.iterations += 1;
        self.clock.refresh();
        self.capture_lease_deadline();
        self.ks.access.tick(self.clock.steady());
        let poll_ms = self.clock.mono_us() / 1000;
        let saw_all = self.net.fetched_all_events();
        self.requeue_deferred_events();
        while let Some(event) = self.event_loop.ready.pop_front() {
            self.serve_bus_if_late();
            self.handle_or_defer_event(event);
        }
        for _ in 0..self.clients.readers() {
            self.serve_bus_if_late();
            let Some(client_index) = self.clients.next_reader() else { break };
            self.read_client(client_index);
        }
        if saw_all {
            self.event_loop.last_poll_ms = poll_ms;
        }
    }

    /// Sleeps or polls for up to `timeout_us`, and queues the events that have arrived.
    fn wait_for_events(&mut self, timeout_us: u64) -> std::io::Result<()> {
        let EventLoop { busy_poll, ready, .. } = &mut self.event_loop;
        let window_us = self.config.busy_poll_microseconds.into();
        if window_us > 0 {
            let now_us = monotonic_ns() / 1000;
            if let Some(deadline_us) = busy_poll.deadline_us(self.stats.commands_processed, now_us, window_us) {
                return self.net.poll_until(deadline_us.min(now_us + timeout_us), ready);
            }
        }
        self.net.sleep(self.clock.mono_us(), timeout_us, ready)
    }

    /// Waits up to `at_most` for events, and handles only those of links to other servers. Other events stay queued.
    pub fn serve_link_events(&mut self, at_most: Duration) {
        if let Err(error) = self.net.wait(at_most, &mut self.event_loop.ready) {
            log::error!("Waiting for events failed: {}", reason(&error));
        }
        self.clock.refresh();
        for event in std::mem::take(&mut self.event_loop.ready) {
            match event.route {
                Route::Link(_) | Route::BusListener(_) => self.on_ready(event),
                _ => self.event_loop.ready.push_back(event),
            }
        }
        self.serve_links();
    }

    pub fn on_ready(&mut self, event: Ready) {
        match event.route {
            Route::Client(client_index) => self.client_ready(client_index, event),
            Route::Listener(index) => self.accept_clients(index as usize),
            Route::BusListener(index) => self.accept_nodes(index as usize),
            Route::MetricsListener => metrics::accept(self),
            Route::Metrics(index) => metrics::serve(self, index as usize),
            Route::Wake => self.on_wake(),
            Route::ChildPipe => self.persistence.on_child_report(&self.clock),
            Route::SyncPipe => self.pump_sync_pipe(),
            Route::Link(_) => self.links.on_ready(&mut self.net, &event, self.clock.mono_us()),
            // These events only wake the loop. Their results are collected at the end of the iteration.
            Route::Appended | Route::SlotPipe => {}
        }
    }

    fn on_timers(&mut self) {
        if self.blocking.timer_count() > 0 {
            self.handle_blocked_timeouts(self.clock.steady());
        }
        if self.pause.postpones_commands() {
            self.end_elapsed_pauses();
        }
        self.time_out_ack_waits();
        self.serve_links();
        if self.coordinator.has_work() {
            modules::continue_commands(self);
        }
        self.serve_bus_if_late();
        self.tick_cluster();
        self.tick_sentinel();
        self.poll_rdb_validator();
        self.poll_restart_check();
        if !self.persistence.aof.readers.is_empty() {
            self.serve_aof_readers();
        }
        if self.clock.mono_us() >= self.event_loop.next_cron_us {
            self.cron();
        }
        if self.clock.mono_us() >= self.defrag.due_us {
            self.defrag_slice();
        }
        if self.clock.mono_us() >= self.conversion.due_us {
            self.conversion.run_slice(&mut self.ks, &self.persistence, self.clock.mono_us());
        }
        self.continue_eviction();
        if self.subscribers.modules.has_work() {
            modules::work(self);
        }
        self.handle_stop_signal();
    }

    /// Delivers the pending events of links to other servers to the owning subsystem.
    pub fn serve_links(&mut self) {
        self.links.tick(&mut self.net, self.clock.mono_us());
        for _ in 0..LINK_EVENTS_PER_ITERATION {
            let between = self.between_units().is_some();
            let next = self.links.next(&mut self.net, |owner| may_deliver(owner, between));
            let Some((id, owner, event)) = next else { return };
            match owner {
                Owner::Master => self.on_master_link(id, event),
                Owner::MasterProbe => self.on_master_probe(id, &event),
                Owner::Bus(end) => self.on_bus_link(id, end, event),
                Owner::Migration(name) => slot_migration::export::on_link_event(self, name, event),
                Owner::Modules => modules::on_link_event(self, id, event),
                Owner::Watched(link) => self.on_sentinel_link(id, link, event),
            }
        }
    }

    /// Returns how long the process may sleep: until the next timer, or 0 if work is pending.
    fn sleep_us(&self) -> u64 {
        if self.exec.units.has_events() || self.subscribers.modules.has_work() || self.coordinator.has_work() {
            return 0;
        }
        let waits = self.blocking.has_resumed() || self.pause.has_released() || self.tracking.keys.has_unregistered();
        let expires = self.expiry.cut_short || self.expiry.sweeping;
        if self.clients.busy() || expires || self.evict.running || waits || self.links.has_pending_events() {
            return 0;
        }
        let now = self.clock.steady();
        let until = |at: redstart_base::millis::Millis| (at.since(now).max(0) as u64).saturating_mul(1000);
        let cron = self.event_loop.next_cron_us.saturating_sub(self.clock.mono_us());
        let links = self.links.due_us().saturating_sub(self.clock.mono_us());
        let node = self
            .cluster
            .as_ref()
            .map_or(u64::MAX, |node| node.due_us(self.clock.mono_us()).saturating_sub(self.clock.mono_us()));
        let watch = self.sentinel.as_ref().map_or(u64::MAX, |node| node.due_us().saturating_sub(self.clock.mono_us()));
        let slices = self.defrag.due_us.min(self.conversion.due_us).saturating_sub(self.clock.mono_us());
        let mut sleep = cron.min(links).min(node).min(watch).min(slices).min(SLEEP_MAX_US);
        if let Some(at) = self.blocking.next_deadline() {
            sleep = sleep.min(until(at));
        }
        if !self.exec.flush_waits.is_empty() {
            sleep = sleep.min(flush_wait::POLL_US);
        }
        if let Some(at) = self.pause.end() {
            sleep = sleep.min(until(at));
        }
        if let Some(at) = self.replication.master.next_deadline() {
            sleep = sleep.min(until(at));
        }
        if let Some(us) = self.next_expiry_us() {
            sleep = sleep.min(us);
        }
        if let Some(at) = self.persistence.aof.next_wakeup() {
            sleep = sleep.min(at.saturating_sub(monotonic_ns()) / 1000);
        }
        sleep
    }

    /// Does the work required before the process waits for events. The order matters.
    fn before_sleep(&mut self) {
        self.run_deferred();
        slot_migration::drive(self);
        self.record_first_cluster_key();
        self.flush_cluster_config();
        // Expire keys before writing replies, so that replies and keyspace events are consistent.
        self.expire_when_due();
        if !self.exec.flush_waits.is_empty() {
            self.exec.flush_waits.release(&mut self.clients, &mut self.blocking, &self.bio);
        }
        // Run the commands that unblocked clients had pipelined after the blocking one.
        while let Some(client_ref) = self.blocking.next_resumed() {
            self.serve_bus_if_late();
            let client_index = client_ref.index;
            if self.clients.find(client_ref).is_some_and(|c| !c.flags.intersects(Flags::STOPPED) && !c.input.is_empty())
            {
                self.process_input(client_index);
            }
        }
        self.run_released();
        if self.tracking.prefixes.has_pending() {
            self.broadcast_invalidations();
        }
        self.replication.group.poll_file();
        if self.replication.group.is_on() {
            group::update(self);
            if self.cluster.is_some() {
                group::cluster::advance(self);
            }
        }
        // Flush the AOF before sending the replies that acknowledge its writes.
        let replies_wait = self.flush_aof_before_sleep();
        self.serve_replicas();
        if let Some(node) = &mut self.cluster {
            node.record_position(&self.bio, &self.replication, &self.persistence.aof);
        }
        let may_reply = self.check_lease_before_replies();
        if replies_wait {
            self.hold_replies(may_reply);
        } else if may_reply {
            self.write_replies();
        }
        // Free clients last, because the steps above assume that every client they refer to still exists.
        if self.clients.over_memory_limit() {
            self.evict_clients();
        }
        self.free_closing();
        if self.tracking.keys.has_unregistered() {
            self.purge_closed_trackers();
        }
    }

    /// Writes all pending replies. The caller must ensure that the writes they acknowledge are as durable as required.
    pub fn write_replies(&mut self) {
        self.flush_cluster_config();
        self.release_aof_replies();
        self.write_scheduled_clients();
    }

    /// Writes the output of all clients that have any, except what is held.
    #[inline]
    pub fn write_scheduled_clients(&mut self) {
        let writers = self.clients.take_writers_in_order();
        writers.iter().for_each(|client_index| self.write_client(*client_index));
        self.clients.return_writers(writers);
    }

    /// Writes replies until no more progress is made. Used at exit, when no later iteration can send the remainder.
    fn write_all_replies(&mut self) {
        loop {
            let sent = self.stats.net_output_bytes;
            self.write_replies();
            if self.stats.net_output_bytes == sent {
                return;
            }
        }
    }

    fn accept_clients(&mut self, index: usize) {
        for _ in 0..ACCEPTS_PER_ITERATION {
            // A listener may have been closed since its event came (CONFIG SET bind).
            let Some((listener, _)) = self.event_loop.listeners.get(index) else {
                return;
            };
            match listener.accept() {
                Ok(Some(stream)) if listener.is_tls() => {
                    let Some(acceptor) = &self.tls.acceptor else { continue };
                    match stream.accept_tls(acceptor) {
                        Ok(stream) => self.admit(stream),
                        Err(error) => log::warn!("Error accepting a client connection: {}", reason(&error)),
                    }
                }
                Ok(Some(stream)) => self.admit(stream),
                Ok(None) => return,
                Err(error) => {
                    log::warn!("Accepting client connection: {}", reason(&error));
                    self.event_loop.accept_again = true;
                    return;
                }
            }
        }
        self.event_loop.accept_again = true;
    }

    /// Retries all listeners after file descriptors ran out or the per-iteration accept limit was reached.
    pub fn retry_accepts(&mut self) {
        if std::mem::take(&mut self.event_loop.accept_again) {
            (0..self.event_loop.listeners.len()).for_each(|i| self.accept_clients(i));
            (0..self.cluster.as_ref().map_or(0, |node| node.listener_count())).for_each(|i| self.accept_nodes(i));
        }
    }

    /// Accepts a connection as a client, or rejects it with an error.
    pub fn admit(&mut self, mut stream: Stream) {
        if self.clients.open_count() >= self.config.maxclients as usize {
            stream.write_best_effort(b"-ERR max number of clients reached\r\n");
            self.stats.rejected_connections += 1;
            return;
        }
        let peer = stream.peer();
        // A TLS client cannot receive the error before the handshake, so its protected mode check runs after the
        // handshake.
        if !stream.is_tls() && !self.acl.protected_mode_allows(&self.config, &stream) {
            stream.write_best_effort(PROTECTED);
            self.stats.rejected_connections += 1;
            return;
        }
        if let Err(error) = stream.set_client_options(self.config.tcp_keepalive) {
            log::debug!("Setting the options of a new connection failed: {}", reason(&error));
        }
        if self.register_client(stream).is_none() {
            return;
        }
        self.stats.connections_received += 1;
        match peer {
            Some(address) => log::debug!("Accepted {address}"),
            None => log::debug!("Accepted connection to {}", self.config.unixsocket),
        }
    }

    /// Registers a connection with the event loop and creates its client. Returns the client's index in the client
    /// table.
    pub fn register_client(&mut self, mut stream: Stream) -> Option<ClientIndex> {
        let client_index = self.clients.vacant_index();
        match self.net.add(&mut stream, Route::Client(client_index)) {
            Ok(token) => Some(self.insert_client(stream, token)),
            Err(error) => {
                log::warn!("Error registering a new connection: {}", reason(&error));
                None
            }
        }
    }

    fn insert_client(&mut self, stream: Stream, token: mio::Token) -> ClientIndex {
        let now_ms = self.clock.mono_us() / 1000;
        let mut flags = Flags::default();
        if self.acl.allows_anonymous() {
            flags.insert(Flags::AUTHENTICATED);
        }
        if !self.acl.users.default_user().is_unrestricted() {
            flags.insert(Flags::RESTRICTED);
        }
        if stream.is_unix() {
            flags.insert(Flags::UNIX_SOCKET);
        }
        let id = self.clients.next_id();
        let user = Some(UserId::DEFAULT);
        let client_index = self.clients.insert(Client { flags, user, ..Client::new(id, stream, token, now_ms) });
        // New clients usually send a command immediately, so their first bytes may already be here.
        self.clients.schedule_read(client_index);
        client_index
    }
}

pub const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled and no \
    password is set for the default user. Only clients on the loopback interface may connect. Set a password with \
    'requirepass' or ACL SETUSER. If only trusted clients can reach this server, you can set 'protected-mode no' \
    instead. Use the configuration file, the command line, or CONFIG SET and CONFIG REWRITE from the server's \
    machine.\r\n";
