//! AOF rewrite: a child process writes the current dataset as a new base file.
//!
//! A manifest update (`update`) first lists a new INCR file. The server then switches to that file and forks. When the
//! child finishes, a second update installs the new base, and the files that it replaces are deleted. This module also
//! decides when an automatic rewrite is due, and backs off after failures.
//!
//! Invariants: a rewrite that cannot start now is started later by cron.
//!
//! Counterpart in C Redis: `rewriteAppendOnlyFileBackground`, `backgroundRewriteDoneHandler`, `aofRewriteLimited`.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use redstart_base::errors::reason;
use redstart_os::sys::fork::ExitStatus;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::log::{Level, log_raw};
use redstart_os::sys::temp_files::TempNames;
use redstart_os::sys::{clock, notify};
use redstart_store::aof::journal::{BaseOptions, JournalError, Step, UpdateOutcome};
use redstart_store::call::Caller;
use redstart_store::config::Config;
use redstart_store::metrics::stall::Cause;

use super::super::child::{ChildLabels, ChildPurpose, Reporter, describe_signal};
use super::super::rdb::{SaveError, Snapshot};
use super::dir::remove_placeholder_manifest;
use super::incr_file::checksum_path;
use super::update::{UpdateJob, UpdatePurpose, UpdateResult};
use super::{PendingRestart, Rewrites, State};
use crate::Server;
use crate::diagnostics::latency;
use crate::exec::execution_unit::NoOpenUnit;
use crate::keys::flush_wait;
use crate::persistence::aof::Aof;

const CHILD_LABELS: ChildLabels = ChildLabels { title: "redis-aof-rewrite", noun: "AOF rewrite" };

/// Number of consecutive failures after which automatic rewrites back off.
const BACKOFF_THRESHOLD: u64 = 3;
const DELAY_MAX_MINUTES: u64 = 60;
/// Seconds between rewrite attempts after a failed fsync.
const RETRY_DELAY: u64 = 1;
/// The longest time that the reply to BGREWRITEAOF waits for the fork.
const REPLY_WAIT_US: u64 = 2_000_000;

/// A function that performs a manifest update before it returns.
type RunUpdate = fn(&mut Server, UpdateJob) -> UpdateResult;

/// A rewrite in progress.
#[derive(Debug)]
pub struct RewriteChild {
    temp: PathBuf,
    /// True if the base file is in RDB format.
    rdb: bool,
}

/// The reason that a rewrite could not be started or installed.
#[derive(Debug)]
pub(super) struct RewriteError {
    pub message: String,
    pub errno: Errno,
}

impl RewriteError {
    pub fn new(message: String, error: &io::Error) -> RewriteError {
        RewriteError { message, errno: error.raw_os_error().map_or(Errno::EIO, Errno::from_raw) }
    }
}

impl From<JournalError> for RewriteError {
    fn from(JournalError { step, name, error }: JournalError) -> RewriteError {
        let (name, why) = (name.escape_ascii(), reason(&error));
        let message = match step {
            Step::Create => format!("Can't open the append-only file {name}: {why}"),
            Step::MoveIncr => format!("Error moving the AOF file {name} to the new directory: {why}"),
        };
        RewriteError::new(message, &error)
    }
}

impl From<String> for RewriteError {
    fn from(message: String) -> RewriteError {
        RewriteError { message, errno: Errno::EIO }
    }
}

/// Exponential backoff for automatic rewrites. Times are in monotonic seconds.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    delay_minutes: u64,
    /// End of the current backoff period.
    until: Option<u64>,
    last_try: Option<u64>,
}

impl Backoff {
    pub fn retry_due(&self, now: u64) -> bool {
        self.last_try.is_none_or(|tried| now.saturating_sub(tried) > RETRY_DELAY)
    }

    /// Returns true if a due rewrite must be delayed because of repeated failures.
    fn should_delay(&mut self, failures: u64, now: u64) -> bool {
        if failures < BACKOFF_THRESHOLD {
            (self.delay_minutes, self.until) = (0, None);
            return false;
        }
        if let Some(until) = self.until {
            self.until = self.until.filter(|_| now < until);
            return self.until.is_some();
        }
        self.delay_minutes = (self.delay_minutes * 2).clamp(1, DELAY_MAX_MINUTES);
        self.until = Some(now + self.delay_minutes * 60);
        log::warn!(
            "Repeated failures of the AOF rewrite have triggered the limit on retries. The next attempt is in {} \
             minutes",
            self.delay_minutes
        );
        true
    }
}

impl Aof {
    fn temp_base(&self, names: &TempNames, pid: u32) -> PathBuf {
        names.path(&self.temp_dir, ("temp-rewriteaof-bg-", ".aof"), pid)
    }

    /// Returns true if the rewrite must be delayed because of earlier failures.
    fn rewrite_must_wait(&mut self, now: u64, is_replica: bool) -> bool {
        let Rewrites { consecutive_failures, backoff, .. } = &mut self.rewrites;
        match self.pending_restart {
            PendingRestart::Failed(_) if !backoff.retry_due(now) => true,
            // The AOF failed to restart, and a master rejects writes until it does. Retry without the exponential
            // backoff.
            PendingRestart::Failed(_) if !is_replica => false,
            _ => backoff.should_delay(*consecutive_failures, now),
        }
    }

    fn rewrite_failed(&mut self, config: &Config) {
        self.rewrites.last_failed = true;
        self.rewrites.consecutive_failures += 1;
        // Schedule another rewrite if the AOF still has to move to a new `dir`.
        self.rewrites.scheduled |= self.must_move(config);
    }
}

impl Server {
    /// Starts a rewrite. On error, the failure has already been logged and recorded.
    pub fn rewrite_aof(&mut self) -> Result<(), String> {
        if !self.persistence.can_fork() {
            return Err("Another child is saving".to_owned());
        }
        let Some(no_open_unit) = self.between_units() else {
            self.persistence.aof.rewrites.scheduled = true;
            return Ok(());
        };
        self.persistence.aof.rewrites.backoff.last_try = Some(self.clock.mono_secs());
        self.start_rewrite(&no_open_unit).map_err(|error| self.on_rewrite_not_started(error))
    }

    /// Logs and records a failure before the fork. Returns its message.
    fn on_rewrite_not_started(&mut self, RewriteError { message, errno }: RewriteError) -> String {
        log::warn!("{message}");
        self.persistence.aof.rewrites.last_failed = true;
        self.clean_up_rewrite();
        self.record_aof_restart_failure(errno);
        message
    }

    fn start_rewrite(&mut self, no_open_unit: &NoOpenUnit) -> Result<(), RewriteError> {
        self.prepare_to_rewrite_lost_aof();
        if let Some(job) = self.prepare_rewrite()? {
            self.start_aof_update(job, UpdatePurpose::BeginRewrite, self.clock.now().secs());
            return Ok(());
        }
        self.begin_incr_file(None)?;
        self.fork_rewrite_child(no_open_unit)
    }

    /// Holds back the reply to BGREWRITEAOF and the caller's next commands until the fork, which precedes them in Redis.
    pub(crate) fn hold_rewrite_caller(&mut self, caller: &Caller) {
        if self.persistence.aof.is_updating() && flush_wait::hold(&mut self.clients, caller) {
            self.persistence.aof.rewrites.caller = Some((caller.client, self.clock.mono_us() + REPLY_WAIT_US));
        }
    }

    /// Ends the wait of `hold_rewrite_caller` if the update has ended or takes too long.
    pub(in crate::persistence) fn release_rewrite_caller_if_due(&mut self) {
        let (is_updating, now) = (self.persistence.aof.is_updating(), self.clock.mono_us());
        if let Some((client, _)) = self.persistence.aof.rewrites.caller.take_if(|(_, end)| !is_updating || now >= *end)
        {
            flush_wait::resume(&mut self.clients, &mut self.blocking, client);
        }
    }

    /// Continues a rewrite after the update that lists its INCR file.
    pub(super) fn on_incr_listed(&mut self, result: UpdateResult, may_fork: bool) {
        let begun = match result.outcome {
            UpdateOutcome::Unchanged => self.persistence.aof.apply_update(&self.bio, &self.config, result),
            _ => self.begin_incr_file(Some(result)),
        };
        let forked = begun.and_then(|()| match self.between_units() {
            Some(no_open_unit) if may_fork => self.fork_rewrite_child(&no_open_unit),
            _ => {
                self.persistence.aof.rewrites.scheduled = true;
                self.clean_up_rewrite();
                Ok(())
            }
        });
        if let Err(error) = forked {
            self.on_rewrite_not_started(error);
            self.persistence.aof.rewrite_failed(&self.config);
        }
        self.release_rewrite_caller_if_due();
    }

    fn fork_rewrite_child(&mut self, no_open_unit: &NoOpenUnit) -> Result<(), RewriteError> {
        let forked = self.fork_child(no_open_unit, CHILD_LABELS, write_base);
        let (pid, reports) = forked.map_err(|error| {
            RewriteError::new(format!("Can't rewrite append only file in background: fork: {}", reason(&error)), &error)
        })?;
        log::info!("Background append only file rewriting started by pid {pid}");
        self.persistence.aof.rewrites.scheduled = false;
        let temp = self.persistence.aof.temp_base(&self.identity.temp_names, pid.as_raw() as u32);
        let rdb = self.config.aof_use_rdb_preamble;
        self.register_child(pid, reports, ChildPurpose::Rewrite(RewriteChild { temp, rdb }));
        Ok(())
    }

    /// Chooses the directory of a rewrite. Returns the update that must precede `begin_incr_file`, if any.
    fn prepare_rewrite(&mut self) -> Result<Option<UpdateJob>, RewriteError> {
        if !self.persistence.aof.is_open() && self.persistence.aof.dir != self.config.aof_dir() {
            // Read the manifest first: the directory may already hold AOF files, whose names must not be reused.
            self.persistence.aof.read_manifest(&self.bio, &self.config)?;
        }
        self.persistence.aof.choose_rewrite_destination(&self.config);
        let destination = self.persistence.aof.destination.clone();
        if self.persistence.aof.is_outside(&destination) {
            self.persistence.aof.avoid_names_in_destination(&self.config);
        } else {
            self.persistence.aof.use_directory(&self.config, destination)?;
        }
        self.persistence.aof.make_room_for_small_files(&self.bio, &self.persistence.aof.dir.clone());
        let (journal, mut files) = self.persistence.aof.journal_and_dir(&self.bio, &self.config);
        let ops = journal.prepare_rewrite(files.filename, &mut files)?;
        // Backup jobs compare this counter before and after their copy, so it must rise before the manifest changes.
        self.persistence.aof.rewrites.started += 1;
        Ok(ops.map(|ops| self.persistence.aof.new_job(&self.config, ops)))
    }

    /// Directs further changes to a new INCR file. `listed` is the result of the update from `prepare_rewrite`.
    fn begin_incr_file(&mut self, listed: Option<UpdateResult>) -> Result<(), RewriteError> {
        let now = self.clock.now().secs();
        let was_recording = self.persistence.aof.history.is_recording;
        self.persistence.aof.end_period(now);
        self.wait_for_batch();
        if let Some(result) = listed {
            self.flush_aof(true);
            self.persistence.aof.apply_update(&self.bio, &self.config, result)?;
        }
        let (journal, mut files) = self.persistence.aof.journal_and_dir(&self.bio, &self.config);
        journal.begin_rewrite(files.filename, &mut files)?;
        self.persistence.aof.history.first_since_rewrite = None;
        if was_recording {
            self.persistence.aof.begin_period(now);
        }
        self.persistence.aof.timestamps.last_fsync = self.clock.mono_secs();
        self.refresh_effect_mask();
        Ok(())
    }

    /// Clears the state of a finished rewrite. If the rewrite was meant to enable the AOF and failed, discards its INCR
    /// file and schedules a new attempt.
    fn clean_up_rewrite(&mut self) {
        if self.persistence.aof.state() == State::WaitRewrite {
            self.wait_for_batch();
        }
        let (journal, mut files) = self.persistence.aof.journal_and_dir(&self.bio, &self.config);
        journal.abort_rewrite(&mut files);
        if self.persistence.aof.state() == State::WaitRewrite {
            self.persistence.aof.rewrites.scheduled = true;
            // Any AOF write error concerned the INCR file that was just discarded, so it no longer applies.
            self.clear_aof_error();
        }
        self.persistence.aof.rewrites.scheduled |= self.persistence.aof.must_move(&self.config);
        self.refresh_effect_mask();
    }

    /// Records that the AOF could not be restarted after a full sync or a deletion. A master then rejects writes, as
    /// after a failed AOF write.
    fn record_aof_restart_failure(&mut self, errno: Errno) {
        if self.persistence.aof.pending_restart == PendingRestart::NotNeeded {
            return;
        }
        let already_logged = matches!(self.persistence.aof.pending_restart, PendingRestart::Failed(_));
        self.persistence.aof.pending_restart = PendingRestart::Failed(errno);
        if !already_logged {
            log::warn!(
                "The append only file could not be created {}. Retrying; a master rejects writes (MISCONF) until \
                 this succeeds.",
                if self.persistence.aof.has_lost_files() { "again" } else { "after the last full sync" }
            );
        }
        self.update_disk_error_flag();
    }

    /// Writes the AOF's first base file in the foreground if the server shuts down before one exists, because the data
    /// would otherwise be lost. On a replica, a failure is tolerated if its connected master has the data.
    pub(crate) fn write_first_base(&mut self) -> Result<(), String> {
        let master_has_data = self.persistence.aof.pending_restart != PendingRestart::NotNeeded
            && self.replication.replica_state.as_ref().is_some_and(|follow| follow.is_up());
        let rdb = self.config.aof_use_rdb_preamble;
        let write = |srv: &Server, base: &Path| {
            let access = srv.persistence.aof.next_file_access();
            Snapshot::of(srv).write_base(base, access, |_| notify::extend_timeout()).map_err(|error| error.to_string())
        };
        match self.make_first_base(rdb, |_, job| job.run(), write) {
            Err(error) if master_has_data => {
                log::warn!("{error}. Continuing without an append only file, because the master has the data.");
                Ok(())
            }
            made => made,
        }
    }

    /// Creates and installs the first base file without forking. `write` produces the file, and `rdb` is true if it is
    /// in RDB format. `run` performs the update that installs it.
    pub(super) fn make_first_base(
        &mut self,
        rdb: bool,
        run: RunUpdate,
        write: impl FnOnce(&Server, &Path) -> Result<(), String>,
    ) -> Result<(), String> {
        self.wait_for_aof_update();
        let begun = self.prepare_rewrite().and_then(|job| self.begin_incr_file(job.map(|job| job.run())));
        begun.map_err(|failed| failed.message)?;
        let rewrite =
            RewriteChild { temp: self.persistence.aof.temp_base(&self.identity.temp_names, std::process::id()), rdb };
        let written = write(self, &rewrite.temp);
        let installed = written.and_then(|()| self.install_base_now(&rewrite, run).map_err(|failed| failed.message));
        if installed.is_err() {
            self.bio.remove_in_background(&rewrite.temp);
            self.clean_up_rewrite();
        }
        installed
    }

    pub(in crate::persistence) fn rewrite_ended(&mut self, status: ExitStatus, rewrite: RewriteChild, started: i64) {
        match status {
            ExitStatus::Code(0) => {
                log::info!("Background AOF rewrite terminated with success");
                return self.install_base(rewrite, started);
            }
            ExitStatus::Code(_) | ExitStatus::Lost => {
                log::warn!("Background AOF rewrite terminated with error");
                self.persistence.aof.rewrite_failed(&self.config);
                let errno = if let ExitStatus::Code(errno) = status { errno } else { libc::EIO };
                self.record_aof_restart_failure(Errno::from_raw(errno));
            }
            ExitStatus::Signal(signal) => {
                log::warn!("Background AOF rewrite terminated by {}", describe_signal(signal));
                // The server sends SIGUSR1 to stop a child, so this signal is not a failure.
                if signal != Signal::SIGUSR1 as i32 {
                    self.persistence.aof.rewrite_failed(&self.config);
                    self.record_aof_restart_failure(Errno::EINTR);
                }
            }
        }
        self.end_rewrite(&rewrite, None, started);
    }

    /// Ends a rewrite that had a child. `installed` is `None` if the child has produced no usable base file.
    pub(super) fn end_rewrite(
        &mut self,
        rewrite: &RewriteChild,
        installed: Option<Result<(), RewriteError>>,
        started: i64,
    ) {
        match installed {
            Some(Ok(())) => self.rewrite_succeeded(),
            Some(Err(RewriteError { message, errno })) => {
                log::warn!("{message}");
                self.persistence.aof.rewrite_failed(&self.config);
                self.record_aof_restart_failure(errno);
            }
            None => {}
        }
        self.bio.remove_in_background(&checksum_path(&rewrite.temp));
        self.bio.remove_in_background(&rewrite.temp);
        self.persistence.aof.rewrites.last_duration_secs = Some(clock::wall_us() / 1_000_000 - started);
        // Clean up whether the rewrite succeeded or failed.
        self.clean_up_rewrite();
    }

    fn rewrite_succeeded(&mut self) {
        let aof = &mut self.persistence.aof;
        aof.rewrites.last_failed = false;
        aof.rewrites.consecutive_failures = 0;
        let buffer_is_empty = aof.journal.buffer().is_empty();
        log::info!("Background AOF rewrite finished successfully");
        if buffer_is_empty {
            self.on_aof_io_success();
        }
    }

    /// Starts to install the file written by the rewrite child as the AOF base.
    fn install_base(&mut self, rewrite: RewriteChild, started: i64) {
        if self.persistence.aof.is_outside(&self.persistence.aof.destination) {
            let _exempt = fsync::allow(Exemption::AofMove);
            let installed = self.install_base_now(&rewrite, |_, job| job.run());
            return self.end_rewrite(&rewrite, Some(installed), started);
        }
        match self.prepare_base(&rewrite, false) {
            Ok(job) => self.start_aof_update(job, UpdatePurpose::EndRewrite(rewrite), started),
            Err(error) => self.end_rewrite(&rewrite, Some(Err(error)), started),
        }
    }

    /// Installs a base file before it returns, and moves the AOF if the rewrite has another destination.
    fn install_base_now(&mut self, rewrite: &RewriteChild, run: RunUpdate) -> Result<(), RewriteError> {
        self.wait_for_batch();
        let aof = &self.persistence.aof;
        let old = aof.is_outside(&aof.destination).then(|| aof.dir.clone());
        if old.is_some() && aof.history.is_recording {
            // The old directory stays locked, so `--recover` would take its open period for that of an idle server.
            let now = self.clock.now().secs();
            self.persistence.aof.end_period(now);
            self.flush_aof(true);
            self.persistence.aof.begin_period(now);
        }
        let installed = self.prepare_base(rewrite, old.is_some()).and_then(|job| {
            let result = run(self, job);
            self.apply_base(rewrite, result, old.clone())
        });
        if let Some(old) = old.filter(|_| installed.is_err()) {
            self.persistence.aof.dir = old;
            remove_placeholder_manifest(&self.config, &self.persistence.aof.destination);
        }
        self.check_aof_dir_synced();
        self.update_disk_error_flag();
        installed
    }

    /// Returns the update that installs a base file.
    fn prepare_base(&mut self, rewrite: &RewriteChild, moves: bool) -> Result<UpdateJob, RewriteError> {
        let (aof, bio, config) = (&mut self.persistence.aof, &self.bio, &self.config);
        let destination = aof.destination.clone();
        aof.make_room_for_small_files(bio, &destination);
        if moves {
            aof.use_directory(config, destination)?;
        }
        // An open AOF whose files are no longer in place has been closed before the rewrite.
        let foreign = if moves || aof.state() == State::On { None } else { aof.take_over_foreign_files(config) };
        let generation = if moves { None } else { aof.plan_generation(bio, config, self.clock.now().secs()) };
        let options = BaseOptions { rdb: rewrite.rdb, moves, removes_obsolete: !config.aof_disable_auto_gc };
        let (journal, mut files) = aof.journal_and_dir(bio, config);
        let ops = journal.prepare_base(files.filename, options, &mut files)?;
        let mut job = aof.new_job(config, ops);
        job.sync_first.extend(aof.presync.poll_sync(bio));
        job.to_keep = foreign.map(|aof| (aof, config.main_port()));
        (job.base, job.generation, job.first_base) = (rewrite.temp.clone(), generation, aof.first_base(config));
        Ok(job)
    }

    /// Applies the update from `prepare_base`. `old` is the directory that it moves the AOF out of, if any.
    pub(super) fn apply_base(
        &mut self,
        rewrite: &RewriteChild,
        result: UpdateResult,
        old: Option<PathBuf>,
    ) -> Result<(), RewriteError> {
        let (began, base) = (clock::monotonic_ns(), result.renamed_base.clone().unwrap_or_default());
        if result.outcome != UpdateOutcome::Unchanged {
            log::info!(
                "Successfully renamed the temporary AOF base file {} into {}",
                rewrite.temp.display(),
                base.file_name().unwrap_or_default().display()
            );
        }
        let applied = self.persistence.aof.apply_update(&self.bio, &self.config, result);
        self.diagnostics.record_work(
            &self.config,
            Cause::Disk,
            latency::AOF_RENAME,
            (clock::monotonic_ns() - began) / 1000,
        );
        applied.inspect_err(|_| self.persistence.aof.remove_unreplaced_generation(&self.bio))?;
        self.base_installed(&base);
        self.persistence.aof.unlock_previous_dir(&mut self.event_loop.locks, old);
        Ok(())
    }

    fn base_installed(&mut self, base: &Path) {
        self.persistence.aof.history.first_in_aof = self.persistence.aof.history.first_since_rewrite;
        if self.persistence.aof.state() == State::On {
            self.persistence.aof.pending_restart = PendingRestart::NotNeeded;
            self.persistence.aof.forget_lost_files();
            self.update_disk_error_flag();
            let base_size = self.diagnostics.aof_file_size(&self.config, base).unwrap_or(0);
            let aof = &mut self.persistence.aof;
            aof.aof_current_size = base_size + aof.journal.current_incr().map_or(0, |incr| incr.size);
            aof.aof_base_size = aof.aof_current_size;
        }
        self.persistence.aof.on_base_installed();
    }

    /// Runs from cron. Starts a scheduled rewrite, or an automatic one if the AOF has grown enough.
    pub(super) fn rewrite_if_due(&mut self) {
        let aof = &self.persistence.aof;
        if !self.persistence.can_fork() || !aof.is_on() && !aof.rewrites.scheduled {
            return;
        }
        let (percentage, min_size) = (self.config.auto_aof_rewrite_percentage, self.config.auto_aof_rewrite_min_size);
        let growth = aof.aof_current_size * 100 / aof.aof_base_size.max(1);
        let grown = aof.state() == State::On
            && percentage > 0
            && aof.aof_current_size > min_size
            && growth >= 100 + percentage as u64;
        if !aof.rewrites.scheduled && !grown {
            return;
        }
        if self.persistence.aof.rewrite_must_wait(self.clock.mono_secs(), self.replication.is_replica()) {
            return;
        }
        if !self.persistence.aof.rewrites.scheduled {
            log::info!("Starting automatic rewriting of AOF on {}% growth", growth.saturating_sub(100));
        }
        if self.rewrite_aof().is_err() {
            self.persistence.aof.rewrite_failed(&self.config);
        }
    }
}

/// Writes the base file in the child process. Returns the exit code.
fn write_base(srv: &Server, mut reporter: Reporter) -> i32 {
    let temp = srv.persistence.aof.temp_base(&srv.identity.temp_names, std::process::id());
    let access = srv.persistence.aof.next_file_access();
    match Snapshot::in_child(srv).write_base(&temp, access, |keys| reporter.progress(keys)) {
        Ok(()) => {
            log_raw(Level::Notice, &format!("Successfully created the temporary AOF base file {}", temp.display()));
            reporter.finish();
            0
        }
        Err(error) => {
            log_raw(Level::Warning, &format!("Write error writing append only file on disk: {error}"));
            errno_of(&error) as i32
        }
    }
}

/// Returns the errno for `error`, which the child reports to the server as its exit code.
fn errno_of(error: &SaveError) -> Errno {
    match error {
        SaveError::Open { error, .. } | SaveError::Write { error, .. } | SaveError::Move { error, .. } => {
            error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
        }
        SaveError::Loading => Errno::EIO,
    }
}
