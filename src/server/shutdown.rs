//! The end: SHUTDOWN, SIGTERM, SIGINT.
//!
//! *Duty:* let replicas catch up, for `shutdown-timeout` at most and with writes paused; end a child, save if save
//! points ask for it (or the caller does), remove pidfile and socket, and leave the loop. A save that fails keeps the
//! server up, unless it was told to go at any price; changes that a full disk keeps out of the append only file do not.
//! A signal asks; the timers of the same turn act; SHUTDOWN ABORT calls it off until then, and while replicas are waited
//! for. *Does not know:* who lags. *Invariant:* who asked by SHUTDOWN is `BLOCKED` while replicas are waited for, and
//! hears only of a failure. *Counterpart in C Redis:* `prepareForShutdown`, `finishShutdown`, `abortShutdown`.

use std::path::Path;
use std::time::Duration;

use super::Server;
use super::checks::SlowPathFlags;
use super::pause::{PausePurpose, PauseScope};
use super::persistence::aof::State;
use super::replication::master::log_line;
use crate::base::errors::reason;
use crate::base::millis::Millis;
use crate::call::ClientRef;
use crate::config::ShutdownFlags;
use crate::sys::{crash, fork, notify, process, signals};
use nix::sys::signal::Signal;

/// Whether the data set is saved on the way out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownSave {
    /// If there are save points.
    ByConfig,
    Yes,
    No,
}

#[derive(Clone, Copy, Debug)]
pub struct ShutdownOptions {
    pub saving: ShutdownSave,
    /// Go although saving failed.
    pub force: bool,
    /// Do not wait for replicas.
    pub now: bool,
}

/// A shutdown that waits for replicas.
pub struct PendingShutdown {
    options: ShutdownOptions,
    deadline: Millis,
    /// Clients that asked for it.
    requesters: Vec<ClientRef>,
    /// So did a signal, whose sender hears of no refusal.
    by_signal: bool,
}

const FAILED: &[u8] = b"ERR Errors trying to SHUTDOWN. Check logs.";

impl Server {
    /// Ends the server, or begins to wait for replicas. `Err`: the server stays, for the reason given.
    pub fn shutdown(&mut self, mut options: ShutdownOptions, requester: Option<ClientRef>) -> Result<(), String> {
        if self.sentinel.is_some() {
            options.saving = ShutdownSave::No;
        }
        if self.event_loop.pending_shutdown.is_none() {
            signals::set_stopping(true);
            log::warn!("User requested shutdown...");
            let wait_secs = i64::from(self.config.shutdown_timeout);
            // Beside a script that does not end nothing looks at the wait.
            if options.now || wait_secs == 0 || self.exec.has_flag(SlowPathFlags::BUSY) || self.replicas_caught_up() {
                return self.finish_shutdown(options, requester.is_some());
            }
            if !self.pause.is_on() {
                self.request_replica_acks();
            }
            self.pause_clients(PausePurpose::Shutdown, PauseScope::Writes, Millis(i64::MAX));
            log::info!("Waiting for replicas before shutting down.");
            let deadline = self.clock.steady().plus(wait_secs * 1000);
            self.event_loop.pending_shutdown =
                Some(PendingShutdown { options, deadline, requesters: Vec::new(), by_signal: false });
        }
        let Some(pending) = &mut self.event_loop.pending_shutdown else { return Ok(()) };
        pending.by_signal |= requester.is_none();
        if let Some(client_ref) = requester {
            pending.requesters.push(client_ref);
            self.clients.park(client_ref.slot as usize);
        }
        Ok(())
    }

    /// How long the end waits for replicas still, in milliseconds; None while there is none to come.
    pub fn shutdown_in_ms(&self) -> Option<i64> {
        self.event_loop.pending_shutdown.as_ref().map(|pending| pending.deadline.since(self.clock.steady()))
    }

    fn replicas_caught_up(&self) -> bool {
        self.replication.replicas.all_acked(self.replication.backlog.offset())
    }

    /// Part of cron, and asked when a replica has told how far it is: ends the wait for replicas.
    pub(super) fn continue_shutdown(&mut self) {
        let Some(pending) = &self.event_loop.pending_shutdown else { return };
        if self.event_loop.exit.is_some() || (pending.deadline > self.clock.steady() && !self.replicas_caught_up()) {
            // This wait has an end of its own.
            notify::extend_timeout();
            return;
        }
        let (options, by_client) = (pending.options, !pending.requesters.is_empty() && !pending.by_signal);
        if self.finish_shutdown(options, by_client).is_err() {
            self.cancel_pending_shutdown();
        }
    }

    /// The server stays after all.
    fn cancel_pending_shutdown(&mut self) {
        let Some(pending) = self.event_loop.pending_shutdown.take() else { return };
        for client_ref in pending.requesters {
            if self.clients.find(client_ref).is_some() {
                self.clients.unpark(client_ref.slot as usize);
                self.reply_to_blocked(client_ref.slot as usize, |_, reply| reply.error(FAILED));
                self.stats.count_error(FAILED);
                self.blocking.resume(client_ref);
            }
        }
        self.unpause_clients(PausePurpose::Shutdown);
    }

    /// Forgets that a client that goes away asked.
    pub fn drop_shutdown_requester(&mut self, slot: usize) {
        let client_ref = self.clients[slot].reference(slot);
        let Some(pending) = &mut self.event_loop.pending_shutdown else { return };
        if let Some(at) = pending.requesters.iter().position(|requester| *requester == client_ref) {
            pending.requesters.remove(at);
            self.clients.unpark(slot);
        }
    }

    /// The append only file has been switched on, or must move to a new `dir`, and the next start would find no base: nothing
    /// else has what it was to keep, so it is written now. `Err`: it cannot be.
    fn write_initial_aof_if_needed(&mut self) -> Result<(), String> {
        let has_base = self.persistence.aof.state() != State::WaitRewrite && !self.aof_must_move();
        if has_base || self.persistence.loading.is_some() {
            return Ok(());
        }
        if self.exec.has_flag(SlowPathFlags::BUSY) {
            // What is in memory is no state that anybody asked for.
            log::warn!("A script is running: there will be no initial AOF.");
            return Ok(());
        }
        log::info!("Writing initial AOF before exiting.");
        super::startup::notify_supervisor("STATUS=Writing the first append only file\n");
        self.write_first_base().inspect_err(|error| log::warn!("Error writing initial AOF, can't exit: {error}"))
    }

    /// What must be there before the process ends could not be written.
    fn fail_shutdown_unless_forced(&self, error: String, options: ShutdownOptions) -> Result<(), String> {
        if options.force {
            log::warn!("Exiting all the same, as asked.");
            return Ok(());
        }
        log::warn!("Errors trying to shut down the server. Check the logs for more information.");
        signals::set_stopping(false);
        super::startup::notify_supervisor("STATUS=Error trying to save the data, can't exit\n");
        Err(error)
    }

    /// A client who asks for the end while the first append only file is being written is told to wait, as 7.0.15 has it.
    /// Who sends a signal is not there to read that.
    fn reject_during_initial_aof(&self, options: ShutdownOptions) -> Result<(), String> {
        let aof = &self.persistence.aof;
        let ends = options.force || options.saving == ShutdownSave::No;
        if ends || aof.state() != State::WaitRewrite || !self.persistence.aof_rewrite_in_progress() {
            return Ok(());
        }
        log::warn!("Writing initial AOF, can't exit.");
        self.fail_shutdown_unless_forced("the append only file is being written for the first time".to_owned(), options)
    }

    /// Saves what must be saved and sets the loop's exit code. `Err`: the server stays, for the reason given.
    fn finish_shutdown(&mut self, options: ShutdownOptions, by_client: bool) -> Result<(), String> {
        let replication = &self.replication;
        replication
            .replicas
            .lag_report(replication.backlog.offset(), self.clock.steady())
            .into_iter()
            .for_each(log_line);
        if by_client {
            self.reject_during_initial_aof(options)?;
        }
        // Before the final save, which may outlast the master's lease.
        self.shut_down_cluster();
        if self.persistence.aof_rewrite_in_progress() {
            log::warn!("There is a child rewriting the AOF. Killing it!");
        }
        self.kill_child();
        if let Err(error) = self.write_initial_aof_if_needed() {
            self.fail_shutdown_unless_forced(
                error,
                ShutdownOptions { force: options.force || options.saving == ShutdownSave::No, ..options },
            )?;
        }
        let save = match options.saving {
            ShutdownSave::ByConfig => !self.config.save.is_empty(),
            ShutdownSave::Yes => true,
            ShutdownSave::No => false,
        };
        // In the middle of loading, what is in memory is less than what the file holds.
        let save = save && self.persistence.loading.is_none();
        let mut saved = save;
        if save {
            log::info!("Saving the final RDB snapshot before exiting.");
            super::startup::notify_supervisor("STATUS=Saving the final RDB snapshot\n");
            if let Err(error) = self.save_now() {
                log::warn!("Error trying to save the DB, can't exit: {error}");
                self.fail_shutdown_unless_forced(error, options)?;
                saved = false;
            }
        }
        if let Err(error) = self.finish_aof() {
            // Whoever made these changes was told so, and waiting would bring them no nearer to the disk.
            log::warn!("{error}. Exiting all the same.");
            saved = false;
        }
        self.stop_sentinel();
        self.serve_replicas();
        self.write_replies();
        // Who finds its connection closed shall not find somebody who listens.
        self.stop_listening();
        if saved {
            self.record_equal_snapshot();
        }
        super::startup::notify_supervisor("STOPPING=1\n");
        log::warn!("{} is now ready to exit, bye bye...", if self.sentinel.is_some() { "Sentinel" } else { "Redis" });
        self.event_loop.exit = Some(0);
        self.exec.set_flag(SlowPathFlags::EXITING, true);
        Ok(())
    }

    /// DEBUG RESTART and CRASH-AND-RECOVER: the program starts again in this process, with the command line that it
    /// had. Returns only to say why it cannot.
    pub fn restart_process(&mut self, gracefully: bool, delay: Duration) -> String {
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
            if let Err(reason) =
                self.shutdown(ShutdownOptions { saving: ShutdownSave::ByConfig, force: false, now: true }, None)
            {
                return format!("error preparing for shutdown: {reason}");
            }
        } else {
            // Nobody would wait for it.
            self.kill_child();
        }
        // The timer would outlive its handler.
        crash::watchdog::rearm(0);
        std::thread::sleep(delay);
        let error = process::exec_program(&program, &self.identity.argv);
        // After a shutdown there is no way back.
        log::warn!("Starting {} again failed: {}", program.display(), reason(&error));
        crate::sys::fork::exit_now(1)
    }

    /// What signals have asked for since the last turn.
    pub fn on_signals(&mut self) {
        let pending = signals::take_pending();
        if pending.child {
            self.reap_child();
            fork::reap_unknown_children(|pid| self.is_child(pid));
        }
        let Some(signal) = pending.terminate else { return };
        self.event_loop.stop_signal = Some(signal);
        match signal {
            Signal::SIGINT => log::warn!("Received SIGINT scheduling shutdown..."),
            _ => log::warn!("Received SIGTERM scheduling shutdown..."),
        }
    }

    /// Part of each turn: does what a signal has asked for.
    pub(super) fn handle_stop_signal(&mut self) {
        let waits = self.event_loop.cron_paused || self.event_loop.exit.is_some();
        let Some(signal) = self.event_loop.stop_signal.take_if(|_| !waits) else { return };
        let (name, flags) = match signal {
            Signal::SIGINT => ("SIGINT", self.config.shutdown_on_sigint),
            _ => ("SIGTERM", self.config.shutdown_on_sigterm),
        };
        if self.shutdown(by_signal(flags), None).is_err() {
            log::warn!(
                "{name} received but errors trying to shut down the server, check the logs for more information"
            );
        }
    }
}

impl Server {
    /// SHUTDOWN ABORT. `false`: nobody has asked for a shutdown.
    pub fn abort_shutdown(&mut self) -> bool {
        let was_pending = self.event_loop.stop_signal.take().is_some() | self.event_loop.pending_shutdown.is_some();
        if was_pending {
            self.cancel_pending_shutdown();
            signals::set_stopping(false);
            log::info!("Shutdown manually aborted.");
        }
        was_pending
    }
}

fn by_signal(flags: ShutdownFlags) -> ShutdownOptions {
    let saving = match (flags.save, flags.nosave) {
        (true, _) => ShutdownSave::Yes,
        (_, true) => ShutdownSave::No,
        _ => ShutdownSave::ByConfig,
    };
    ShutdownOptions { saving, force: flags.force, now: flags.now }
}
