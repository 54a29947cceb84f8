//! Shutdown by SHUTDOWN, SIGTERM or SIGINT.
//!
//! The server first waits up to `shutdown-timeout`, with writes paused, for replicas to catch up or, with FAILOVER,
//! for one of them to take over. It then kills any child, saves if save points or the caller require it, removes the
//! pid file and Unix socket, and exits the event loop. A failed save keeps the server running unless the shutdown is
//! forced; a failed final AOF write does not.
//!
//! A signal only requests the shutdown. `stop_signal` performs it, and repeats it after a failed save. SHUTDOWN ABORT
//! cancels a shutdown that is waiting for replicas or for its next attempt.
//!
//! Invariants: a client that sent SHUTDOWN is `BLOCKED` during the wait for replicas and gets a reply only on failure.
//!
//! Counterpart in C Redis: `prepareForShutdown`, `finishShutdown`, `abortShutdown`.

use std::path::Path;
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_coordination::repl::shutdown_record::EarlierPositions;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::{crash, notify, process, signals};
use redstart_store::call::{ClientIndex, ClientRef};

use crate::Server;
use crate::cluster::shutdown_failover::{self, ShutdownFailover};
use crate::exec::checks::SlowPathFlags;
use crate::exec::pause::{PausePurpose, PauseScope};
use crate::persistence::Persistence;
use crate::persistence::aof::State;
use crate::replication::Replication;
use crate::replication::master::log_line;
use crate::runtime::event_loop::EventLoop;

/// Whether the dataset is saved at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShutdownSave {
    /// Save if save points are configured.
    #[default]
    ByConfig,
    Yes,
    No,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownOptions {
    pub saving: ShutdownSave,
    /// Exit even if saving fails.
    pub force: bool,
    /// Do not wait for replicas.
    pub now: bool,
    /// Keep running while this server is a cluster master with slots.
    pub safe: bool,
    /// Hand the slots of this cluster master over to a replica.
    pub failover: bool,
}

/// A shutdown that is waiting for replicas to catch up.
pub struct PendingShutdown {
    options: ShutdownOptions,
    deadline: Millis,
    /// The replication offset at the start of the wait.
    start_offset: u64,
    /// Clients that sent SHUTDOWN.
    requesters: Vec<ClientRef>,
    /// True if a signal also requested the shutdown. Unlike a client, the sender of a signal cannot be sent an error.
    by_signal: bool,
    /// The failover that the shutdown waits for instead of the replicas' offsets.
    failover: Option<ShutdownFailover>,
}

const FAILED: &[u8] = b"ERR Errors trying to SHUTDOWN. Check logs.";

/// Handles a failure to write the data at shutdown. Returns the error, so that the server keeps running, unless the
/// shutdown is forced.
fn fail_shutdown_unless_forced(error: String, options: ShutdownOptions) -> Result<(), String> {
    if options.force {
        log::warn!("Exiting anyway, as requested.");
        return Ok(());
    }
    log::warn!("Errors trying to shut down the server. The lines above give the reason.");
    signals::set_stopping(false);
    crate::startup::notify_supervisor("STATUS=Error trying to save the data, can't exit\n");
    Err(error)
}

/// Returns an error if a SAFE shutdown would leave slots without a master, unless the shutdown is forced.
fn check_safe(srv: &Server, options: ShutdownOptions) -> Result<(), String> {
    if !options.safe || !shutdown_failover::owns_slots(srv) {
        return Ok(());
    }
    if options.force {
        log::warn!("This master still has slots. Exiting anyway, as requested.");
        return Ok(());
    }
    log::warn!("This master still has slots, can't exit safely. Let a replica take over or move the slots first.");
    signals::set_stopping(false);
    Err("this master still has slots".to_owned())
}

impl Persistence {
    /// Rejects a client's SHUTDOWN while the initial AOF is being written, as Redis 7.0 does. Signals are exempt
    /// because their sender cannot see the error.
    fn reject_during_initial_aof(&self, options: ShutdownOptions) -> Result<(), String> {
        let aof = &self.aof;
        let ends = options.force || options.saving == ShutdownSave::No;
        if ends || aof.has_lost_files() || aof.state() != State::WaitRewrite || !self.aof_rewrite_in_progress() {
            return Ok(());
        }
        log::warn!("Writing initial AOF, can't exit.");
        fail_shutdown_unless_forced("the append only file is being written for the first time".to_owned(), options)
    }
}

impl Replication {
    fn earlier_positions(&self) -> EarlierPositions {
        // In a group, a REPLCONF GETACK may be a marker, which a replica must not miss.
        let last_write = if self.group.is_on() { self.last_write_offset() } else { self.backlog.data_offset() };
        EarlierPositions {
            last_write: (last_write < self.backlog.offset()).then_some(last_write),
            previous: self.ids.second_with_all_writes(last_write).filter(|_| !self.is_replica()),
            complete: (!self.is_replica()).then(|| self.ids.complete_position(self.backlog.offset_before_messages())),
        }
    }
}

impl EventLoop {
    /// Returns true if a shutdown by a signal is pending because its save has failed.
    pub fn has_failed_stop(&self) -> bool {
        self.signal_stop.as_ref().is_some_and(|stop| stop.has_failed)
    }

    /// Returns the milliseconds left to wait for replicas or for the next attempt, or `None` if no shutdown is pending.
    pub fn shutdown_in_ms(&self, clock: &Clock) -> Option<i64> {
        let retry = || Some(self.signal_stop.as_ref()?.retry_time()?.since(clock.steady()).max(0));
        self.pending_shutdown.as_ref().map(|pending| pending.deadline.since(clock.steady())).or_else(retry)
    }
}

impl Server {
    /// Shuts the server down, or starts waiting for replicas. On error, the server keeps running.
    pub fn shutdown(&mut self, mut options: ShutdownOptions, requester: Option<ClientRef>) -> Result<(), String> {
        if self.sentinel.is_some() {
            options.saving = ShutdownSave::No;
        }
        if self.event_loop.pending_shutdown.is_none() {
            // A signal sets this itself. A retry does not, so that a SIGINT which happens to meet it discards no data.
            if requester.is_some() {
                signals::set_stopping(true);
            }
            log::warn!("User requested shutdown...");
            let wait_secs = i64::from(self.config.shutdown_timeout);
            let failover = options.failover.then(|| ShutdownFailover::start(self)).flatten();
            if failover.is_none() && !options.force {
                check_safe(self, options)?;
            }
            // Do not wait during a slow script, because the timers that end the wait do not run then.
            if options.now
                || wait_secs == 0
                || self.exec.has_flag(SlowPathFlags::BUSY)
                || failover.is_none() && self.replicas_caught_up()
            {
                return self.finish_shutdown(options, requester.is_some());
            }
            let start_offset = self.replication.backlog.offset();
            if !self.pause.is_on() {
                self.request_replica_acks();
            }
            self.pause_clients(PausePurpose::Shutdown, PauseScope::Writes, Millis(i64::MAX));
            log::info!("Waiting for replicas before shutting down.");
            let deadline = self.clock.steady().plus(wait_secs * 1000);
            self.event_loop.pending_shutdown = Some(PendingShutdown {
                options,
                deadline,
                start_offset,
                requesters: Vec::new(),
                by_signal: false,
                failover,
            });
        }
        let has_failed_stop = self.event_loop.has_failed_stop();
        let Some(pending) = &mut self.event_loop.pending_shutdown else { return Ok(()) };
        pending.by_signal |= requester.is_none();
        if has_failed_stop {
            // SHUTDOWN NOSAVE and FORCE must also end the server while a retry waits for replicas.
            pending.options.force |= options.force;
            if options.saving == ShutdownSave::No {
                pending.options.saving = ShutdownSave::No;
            }
        }
        if let Some(client_ref) = requester {
            pending.requesters.push(client_ref);
            self.clients.park(client_ref.index);
        }
        Ok(())
    }

    /// Returns the offset that the replicas should acknowledge before the exit. It excludes each PING and REPLCONF GETACK
    /// that is sent during the wait, because a replica acknowledges those only a second later.
    fn offset_to_replicate(&self) -> u64 {
        match &self.event_loop.pending_shutdown {
            Some(pending) => pending.start_offset.max(self.replication.last_write_offset()),
            None => self.replication.backlog.offset(),
        }
    }

    fn replicas_caught_up(&self) -> bool {
        self.replication.replicas.all_acked(self.offset_to_replicate())
    }

    /// Finishes a pending shutdown once the replicas have caught up, the failover has ended or `shutdown-timeout` has
    /// elapsed. Called from cron and on each replica ACK.
    pub fn continue_shutdown(&mut self) {
        let Some(pending) = &self.event_loop.pending_shutdown else { return };
        let (may_wait, failover) = (pending.deadline > self.clock.steady(), pending.failover);
        let next =
            failover.filter(|_| may_wait && self.event_loop.exit.is_none()).and_then(|state| state.advance(self));
        let waits = if failover.is_some() { next.is_some() } else { !self.replicas_caught_up() };
        let Some(pending) = &mut self.event_loop.pending_shutdown else { return };
        pending.failover = next;
        if self.event_loop.exit.is_some() || may_wait && waits {
            // The wait for replicas is bounded by `shutdown-timeout`, so ask the service manager not to kill the
            // process meanwhile.
            notify::extend_timeout();
            return;
        }
        let (options, by_client) = (pending.options, !pending.requesters.is_empty() && !pending.by_signal);
        if let Some(stop) = &mut self.event_loop.signal_stop {
            stop.has_timed_out |= !may_wait;
        }
        if self.finish_shutdown(options, by_client).is_err() {
            self.cancel_pending_shutdown();
        }
    }

    /// Cancels the pending shutdown, fails the waiting SHUTDOWN commands and unpauses writes.
    fn cancel_pending_shutdown(&mut self) {
        let Some(pending) = self.event_loop.pending_shutdown.take() else { return };
        for client_ref in pending.requesters {
            if self.clients.find(client_ref).is_some() {
                self.clients.unpark(client_ref.index);
                self.reply_to_blocked(client_ref.index, |_, reply| reply.error(FAILED));
                self.stats.count_error(FAILED);
                self.blocking.resume(client_ref);
            }
        }
        self.unpause_clients(PausePurpose::Shutdown);
    }

    /// Removes a closing client from the clients waiting on SHUTDOWN.
    pub fn drop_shutdown_requester(&mut self, client_index: ClientIndex) {
        let client_ref = self.clients[client_index].reference(client_index);
        let Some(pending) = &mut self.event_loop.pending_shutdown else { return };
        if let Some(at) = pending.requesters.iter().position(|requester| *requester == client_ref) {
            pending.requesters.remove(at);
            self.clients.unpark(client_index);
        }
    }

    /// Writes the AOF base file now if the next start would not find one, because the AOF was just enabled, must move
    /// to a new `dir`, or has been deleted. The data would otherwise be lost.
    fn write_initial_aof_if_needed(&mut self, saving: ShutdownSave) -> Result<(), String> {
        if saving != ShutdownSave::No {
            self.prepare_to_replace_deleted_aof();
        } else if self.persistence.aof.has_lost_files() {
            // An operator who deletes the AOF and then uses NOSAVE wants to discard the data.
            return Ok(());
        }
        if self.is_aof_deleted_with_dir() {
            // Without `dir`, every later attempt would fail too, so the shutdown would stay pending forever.
            log::warn!(
                "The AOF cannot be written again, because the whole directory {} has been deleted. Its data is lost \
                 when the server exits.",
                self.config.data_dir().display()
            );
            return Ok(());
        }
        let aof = &self.persistence.aof;
        let has_base = aof.state() != State::WaitRewrite && !aof.must_move(&self.config);
        if has_base || self.persistence.loading.is_some() {
            return Ok(());
        }
        if self.exec.has_flag(SlowPathFlags::BUSY) {
            // Do not persist the dataset, because it may hold only some of the running script's writes.
            log::warn!("Not writing the initial AOF because a script is still running.");
            return Ok(());
        }
        log::info!("Writing initial AOF before exiting.");
        crate::startup::notify_supervisor("STATUS=Writing the initial AOF\n");
        self.write_first_base().inspect_err(|error| log::warn!("Error writing initial AOF, can't exit: {error}"))
    }

    fn saves_snapshot_at_shutdown(&self, options: ShutdownOptions) -> bool {
        let save = match options.saving {
            ShutdownSave::ByConfig => !self.config.save.is_empty() && !self.keeps_snapshot_of_crash(),
            ShutdownSave::Yes => true,
            ShutdownSave::No => false,
        };
        // Do not save while an RDB or AOF is being loaded, because only part of the dataset is in memory.
        save && self.persistence.loading.is_none()
    }

    /// Writes the base file of the AOF and the final snapshot, as far as they are needed. Returns true if it has saved
    /// a snapshot.
    fn save_for_shutdown(&mut self, options: ShutdownOptions) -> Result<bool, String> {
        if let Err(error) = self.write_initial_aof_if_needed(options.saving) {
            fail_shutdown_unless_forced(
                error,
                ShutdownOptions { force: options.force || options.saving == ShutdownSave::No, ..options },
            )?;
        }
        self.persistence.aof.record_leftover_at_exit(&self.config);
        if !self.saves_snapshot_at_shutdown(options) {
            return Ok(false);
        }
        log::info!("Saving the final RDB snapshot before exiting.");
        crate::startup::notify_supervisor("STATUS=Saving the final RDB snapshot\n");
        self.fsync_aof_before_save();
        let Err(error) = self.save_now() else { return Ok(true) };
        log::warn!("Error trying to save the DB, can't exit: {error}");
        fail_shutdown_unless_forced(error, options).map(|()| false)
    }

    /// Performs the final saves and sets the event loop's exit code. On error, the server keeps running.
    fn finish_shutdown(&mut self, options: ShutdownOptions, by_client: bool) -> Result<(), String> {
        let _exempt = fsync::allow(Exemption::Shutdown);
        let begun = self.clock.steady();
        self.replication.replicas.lag_report(self.offset_to_replicate(), begun).into_iter().for_each(log_line);
        check_safe(self, options)?;
        if by_client {
            self.persistence.reject_during_initial_aof(options)?;
        }
        // The replies of this event loop iteration are sent at the exit. A stall may have let another server take
        // over, and a shutdown cannot wait for a renewal of the lease.
        if !self.check_lease_before_early_replies() {
            self.drop_write_replies();
        }
        let keeps_data = self.config.appendonly || self.saves_snapshot_at_shutdown(options);
        // Notify the cluster state machine of the shutdown first. The final save may take so long that this master's
        // write lease expires.
        self.shut_down_cluster(keeps_data);
        if self.persistence.aof_rewrite_in_progress() {
            log::warn!("There is a child rewriting the AOF. Killing it!");
        }
        self.kill_child();
        // The sentinels may replace this master during a long save. Without files, waiting for its return gains nothing.
        // During a load the offset is unknown, and the announcement of the previous shutdown still holds.
        let has_announced = keeps_data && self.persistence.loading.is_none() && self.announce_final_offset();
        let saved = self.save_for_shutdown(options).inspect_err(|_| {
            if has_announced {
                self.withdraw_final_offset();
            }
            self.retry_signal_stop_later(begun);
        })?;
        // The writes of an unfinished script are in memory and in the snapshot, but not in the AOF or the stream.
        let mut is_clean = self.persistence.loading.is_none() && !self.exec.has_flag(SlowPathFlags::BUSY);
        // A restored AOF does not end at this server's replication offset.
        is_clean &= !self.is_aof_replaced() && !self.persistence.aof.has_lost_files();
        // A restart must not put outdated data in charge.
        is_clean &= !self.replication.restart.is_behind() && self.unconfirmed_data().is_none();
        if let Err(error) = self.finish_aof() {
            // Exit although the final AOF write failed. The clients of those writes have received errors.
            log::warn!("{error}. Exiting anyway.");
            is_clean = false;
        }
        if has_announced && !saved && !(is_clean && self.config.appendonly) {
            self.withdraw_final_offset();
        }
        self.stop_sentinel();
        // Set the exit code first, because `serve_replicas` calls `continue_shutdown`, which would start over.
        self.event_loop.exit = Some(0);
        if options.failover {
            shutdown_failover::force_at_exit(self, begun);
        }
        self.serve_replicas();
        self.write_replies();
        // Close the listeners first, so that a client that sees its connection close cannot reconnect.
        self.stop_listening();
        if is_clean {
            let (keys, earlier) = (self.ks.total_keys(), self.replication.earlier_positions());
            let (position, has_streamed) = (self.rdb_repl_info(), self.replication.backlog.offset() > 0);
            self.persistence.write_shutdown_record(&self.config, keys, position, earlier, saved, has_streamed);
        }
        self.replication.record_group_shutdown(self.rdb_repl_info());
        crate::startup::notify_supervisor("STOPPING=1\n");
        log::warn!("{} is now ready to exit, bye bye...", if self.sentinel.is_some() { "Sentinel" } else { "Redis" });
        self.exec.set_flag(SlowPathFlags::EXITING, true);
        Ok(())
    }

    /// Re-executes the server in this process with its original command line, for DEBUG RESTART and CRASH-AND-RECOVER.
    /// Returns only on failure, with the reason.
    pub fn restart_process(&mut self, gracefully: bool, delay: Duration) -> String {
        let _exempt = fsync::allow(Exemption::Shutdown);
        let program = Path::new(&self.identity.executable).to_owned();
        if !process::may_execute(&program) {
            return format!("this process has no permissions to execute {}", program.display());
        }
        if gracefully {
            if !self.identity.config_file.as_os_str().is_empty()
                && let Err(error) = self.rewrite_config(false)
            {
                let reason = String::from_utf8_lossy(&error.message()).into_owned();
                return format!("configuration rewrite process failed: {reason}");
            }
            if let Err(reason) = self.shutdown(ShutdownOptions { now: true, ..ShutdownOptions::default() }, None) {
                return format!("error preparing for shutdown: {reason}");
            }
        } else {
            // Kill any forked child now, because the restarted server would never reap it.
            self.kill_child();
        }
        // Disarm the watchdog, because its timer would survive the exec but its signal handler would not.
        crash::watchdog::rearm(0);
        std::thread::sleep(delay);
        let error = process::exec_program(&program, &self.identity.argv);
        // The exec failed. The server has already shut down, so it cannot resume.
        log::warn!("Failed to restart {}: {}", program.display(), reason(&error));
        redstart_os::sys::fork::exit_now(1)
    }

    /// Implements SHUTDOWN ABORT. Returns false if no shutdown was pending.
    pub fn abort_shutdown(&mut self) -> bool {
        let was_pending = self.cancel_signal_stop() | self.event_loop.pending_shutdown.is_some();
        if was_pending {
            self.cancel_pending_shutdown();
            signals::set_stopping(false);
            log::info!("Shutdown manually aborted.");
            crate::startup::notify_supervisor("STATUS=Ready to accept connections\n");
        }
        was_pending
    }
}
