//! Shutdown by SIGTERM or SIGINT, which stays pending until the data is saved.
//!
//! The sender of a signal gets no error, and a service manager sends no second signal before it kills the server. After
//! a failed save, the server therefore tries again until it succeeds or SHUTDOWN ABORT cancels the shutdown. Meanwhile it
//! serves reads, and pauses the writes that a kill would lose.
//!
//! Counterpart in C Redis: `shutdown_asap` in `serverCron`, which tries once.

use std::path::PathBuf;

use nix::sys::signal::Signal;
use redstart_base::millis::Millis;
use redstart_coordination::repl::master::PeerState;
use redstart_os::sys::{files, fork, notify, signals};
use redstart_store::config::{Config, ShutdownFlags};

use super::shutdown::{ShutdownOptions, ShutdownSave};
use crate::Server;
use crate::exec::pause::{PausePurpose, PauseScope};

/// The time between two checks for a change that could let the save succeed.
const CHECK_MS: i64 = 500;
/// The shortest time between two attempts if the server has seen no such change.
const RETRY_MS: i64 = 5_000;
/// A save blocks all clients, so the time until the next attempt is at least this multiple of the last one's duration.
const RETRY_FACTOR: i64 = 10;

/// A shutdown that a signal has requested.
pub struct SignalStop {
    signal: Signal,
    /// `None` during an attempt.
    retry: Option<Retry>,
    pub(super) has_failed: bool,
    /// True if a wait for replicas has timed out. Retries then do not wait, because each wait pauses writes.
    pub(super) has_timed_out: bool,
}

/// When to repeat a shutdown whose save has failed.
struct Retry {
    due: Millis,
    next_check: Millis,
    conditions: SaveConditions,
}

/// What an operator changes to let a save succeed.
struct SaveConditions {
    snapshot: PathBuf,
    has_save_points: bool,
    free_bytes: u64,
}

impl SaveConditions {
    fn of(config: &Config) -> SaveConditions {
        let free_bytes = files::available_bytes(&config.data_dir()).unwrap_or(0);
        SaveConditions { snapshot: config.snapshot_path(), has_save_points: !config.save.is_empty(), free_bytes }
    }

    fn may_be_better_than(&self, old: &SaveConditions) -> bool {
        // Ignore the small changes of the free space that other programs cause all the time.
        let has_more_space = self.free_bytes > old.free_bytes + old.free_bytes / 8;
        has_more_space || self.snapshot != old.snapshot || self.has_save_points != old.has_save_points
    }
}

impl SignalStop {
    /// Returns the time of the next attempt, if the last one has failed.
    pub(super) fn retry_time(&self) -> Option<Millis> {
        self.retry.as_ref().map(|retry| retry.due)
    }
}

fn options_of(flags: ShutdownFlags) -> ShutdownOptions {
    let saving = match (flags.save, flags.nosave) {
        (true, _) => ShutdownSave::Yes,
        (_, true) => ShutdownSave::No,
        _ => ShutdownSave::ByConfig,
    };
    ShutdownOptions { saving, force: flags.force, now: flags.now, safe: flags.safe, failover: flags.failover }
}

impl Server {
    /// Handles the signals received since the last event loop iteration.
    pub fn on_signals(&mut self) {
        let pending = signals::take_pending();
        if pending.child {
            self.reap_child();
            fork::reap_unknown_children(|pid| self.is_child(pid));
        }
        let Some(signal) = pending.terminate else { return };
        self.event_loop.stop_signal = Some(signal);
        log::warn!("Received {signal} scheduling shutdown...");
    }

    /// Starts or repeats a shutdown that a signal has requested. Called in every event loop iteration.
    #[inline]
    pub fn handle_stop_signal(&mut self) {
        if self.event_loop.stop_signal.is_some() || self.event_loop.signal_stop.is_some() {
            self.continue_signal_stop();
        }
    }

    #[cold]
    fn continue_signal_stop(&mut self) {
        if self.event_loop.cron_paused || self.event_loop.exit.is_some() {
            return;
        }
        let is_retry = self.event_loop.stop_signal.is_none();
        if let Some(signal) = self.event_loop.stop_signal.take().or_else(|| self.signal_to_retry()) {
            let has_failed = self.event_loop.has_failed_stop();
            let has_timed_out = is_retry && self.event_loop.signal_stop.as_ref().is_some_and(|stop| stop.has_timed_out);
            self.event_loop.signal_stop = Some(SignalStop { signal, retry: None, has_failed, has_timed_out });
            let flags = match signal {
                Signal::SIGINT => self.config.shutdown_on_sigint,
                _ => self.config.shutdown_on_sigterm,
            };
            let options = ShutdownOptions { now: flags.now || has_timed_out, ..options_of(flags) };
            if self.shutdown(options, None).is_err() && !has_failed {
                log::warn!(
                    "{signal} received but errors trying to shut down the server, which keeps running. The lines \
                     above give the reason."
                );
            }
        }
        let is_over = self.event_loop.pending_shutdown.is_none() && self.event_loop.exit.is_none();
        if is_over && self.event_loop.signal_stop.as_ref().is_some_and(|stop| stop.retry.is_none()) {
            // The option SAFE has refused the shutdown.
            self.cancel_signal_stop();
        }
        self.refresh_stop_pause();
    }

    /// Returns the signal whose shutdown must be repeated now.
    fn signal_to_retry(&mut self) -> Option<Signal> {
        let now = self.clock.steady();
        // An attempt would kill the child, which may be saving the data or sending it to a replica.
        let may_try = self.persistence.can_fork() && self.event_loop.pending_shutdown.is_none();
        let stop = self.event_loop.signal_stop.as_mut().filter(|_| may_try)?;
        let retry = stop.retry.as_mut().filter(|retry| now >= retry.next_check)?;
        retry.next_check = now.plus(CHECK_MS);
        let has_changed = SaveConditions::of(&self.config).may_be_better_than(&retry.conditions);
        if !has_changed && now < retry.due {
            return None;
        }
        // Attempts that only repeat a failure must not extend the service manager's time limit forever.
        notify::allow_extensions(has_changed);
        Some(stop.signal)
    }

    /// Keeps the shutdown pending after a failed save that began at `begun`, if a signal has requested it.
    pub(super) fn retry_signal_stop_later(&mut self, begun: Millis) {
        notify::allow_extensions(true);
        let Some(stop) = &mut self.event_loop.signal_stop else { return };
        self.clock.refresh();
        let now = self.clock.steady();
        let delay = RETRY_MS.max(RETRY_FACTOR * now.since(begun));
        let conditions = SaveConditions::of(&self.config);
        stop.retry = Some(Retry { due: now.plus(delay), next_check: now.plus(CHECK_MS), conditions });
        stop.has_failed = true;
        let signal = stop.signal;
        self.refresh_stop_pause();
        log::warn!(
            "The shutdown by {signal} stays pending{}. The server tries again in {} seconds, or when {} has more free \
             space. SHUTDOWN NOSAVE exits without saving, and SHUTDOWN ABORT cancels the shutdown.",
            if self.pause.is_on_for(PausePurpose::FailedStop) { ", and writes are paused" } else { "" },
            delay / 1000,
            self.config.data_dir().display()
        );
    }

    /// Returns false if no signal had requested a shutdown.
    pub(super) fn cancel_signal_stop(&mut self) -> bool {
        let was_pending = self.event_loop.stop_signal.take().is_some() | self.event_loop.signal_stop.take().is_some();
        notify::allow_extensions(true);
        self.refresh_stop_pause();
        was_pending
    }

    /// Returns true if new writes would survive a kill: in the AOF, on the master, or on a replica in a cluster. Outside a
    /// cluster, only some replicas keep their data from a master that restarts with its old files.
    fn writes_survive_kill(&self) -> bool {
        let has_replica = self.replication.replicas.iter().any(|replica| replica.state == PeerState::Online);
        self.persistence.aof.is_loadable() || self.replication.is_replica() || self.cluster.is_some() && has_replica
    }

    fn refresh_stop_pause(&mut self) {
        let has_failed = self.event_loop.has_failed_stop();
        let must_pause = has_failed && !self.writes_survive_kill();
        match (must_pause, self.pause.is_on_for(PausePurpose::FailedStop)) {
            (true, false) => self.pause_clients(PausePurpose::FailedStop, PauseScope::Writes, Millis(i64::MAX)),
            (false, true) => self.unpause_clients(PausePurpose::FailedStop),
            _ => {}
        }
    }
}
