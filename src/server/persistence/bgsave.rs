//! BGSAVE: snapshots written by a child process.
//!
//! Starts the child and handles its exit. `child` manages the process, and `rdb` writes the snapshot.
//!
//! Invariants: a child that has been asked to stop cannot replace the RDB file, because its temporary file is removed
//! before any other save starts.
//!
//! Counterpart in C Redis: `rdbSaveBackground`, `backgroundSaveDoneHandlerDisk`, `killRDBChild`.

use std::io::{PipeReader, PipeWriter, Read};
use std::os::fd::RawFd;
use std::path::Path;

use nix::sys::signal::Signal;
use nix::unistd;
use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_coordination::repl::master::{Filter, Target};
use redstart_os::sys::bio::Bio;
use redstart_os::sys::clock;
use redstart_os::sys::fork::ExitStatus;
use redstart_os::sys::log::{Level, log_raw};
use redstart_store::metrics::stall::Cause;

use super::child::{ChildLabels, ChildPurpose, Reporter, describe_signal};
use super::origin::SnapshotTarget;
use super::rdb::Snapshot;
use crate::Server;
use crate::diagnostics::latency;
use crate::exec::execution_unit::NoOpenUnit;
use crate::persistence::Persistence;

const CHILD_LABELS: ChildLabels = ChildLabels { title: "redis-rdb-bgsave", noun: "RDB" };

impl Persistence {
    /// Asks the child to stop if it is writing a snapshot.
    pub fn stop_save_child(&mut self, bio: &Bio) {
        if self.rdb_bgsave_in_progress() {
            self.stop_child(bio);
        }
    }
}

impl Server {
    /// Starts a background save. On error, the failure has already been logged and recorded.
    pub fn bgsave(&mut self) -> Result<(), String> {
        if !self.persistence.can_fork() {
            return Err("Background save already in progress".to_owned());
        }
        let Some(no_open_unit) = self.between_units() else {
            self.persistence.bgsave_scheduled = true;
            return Ok(());
        };
        self.persistence.rdb_saves += 1;
        let target = self.persistence.aof.snapshot_target(&self.config, self.exec.dirty);
        match self.fork_child(&no_open_unit, CHILD_LABELS, move |srv: &Server, reporter| save(srv, &target, reporter)) {
            Ok((pid, reports)) => {
                log::info!("Background saving started by pid {pid}");
                self.persistence.bgsave_scheduled = false;
                let temp = self.identity.temp_file(&self.config, pid.as_raw() as u32);
                self.register_child(pid, reports, ChildPurpose::Snapshot { temp, dirty_at_start: self.exec.dirty });
                Ok(())
            }
            Err(error) => {
                let text = format!("Can't save in background: fork: {}", reason(&error));
                log::warn!("{text}");
                self.persistence.record_save_failure();
                self.update_disk_error_flag();
                Err(text)
            }
        }
    }

    pub(super) fn snapshot_ended(&mut self, status: ExitStatus, temp: &Path, dirty_at_start: u64, started: i64) {
        let now = clock::wall_us() / 1_000_000;
        let state = &mut self.persistence;
        match status {
            ExitStatus::Code(0) => {
                log::info!("Background saving terminated with success");
                self.exec.dirty = self.exec.dirty.saturating_sub(dirty_at_start);
                state.aof.on_saved(dirty_at_start);
                state.record_save_success();
            }
            ExitStatus::Code(_) | ExitStatus::Lost => {
                log::warn!("Background saving error");
                state.record_save_failure();
            }
            ExitStatus::Signal(signal) => {
                log::warn!("Background saving terminated by {}", describe_signal(signal));
                // The server sends SIGUSR1 to stop a child, so this signal is not a failure.
                if signal != Signal::SIGUSR1 as i32 {
                    state.record_save_failure();
                }
            }
        }
        state.rdb_last_bgsave_time_sec = now - started;
        if status != ExitStatus::Code(0) {
            let began = clock::monotonic_ns();
            self.bio.remove_in_background(temp);
            self.diagnostics.record_work(
                &self.config,
                Cause::Disk,
                latency::RDB_UNLINK_TEMP_FILE,
                (clock::monotonic_ns() - began) / 1000,
            );
        }
        self.persistence.aof.list_kept_copies(&self.config);
        self.sync_child_done(status == ExitStatus::Code(0), Target::Disk);
    }

    /// Starts a child for a diskless sync, which writes the dataset to `out`, framed by the EOF marker `mark`. The
    /// child closes `parent_fds` before it writes, and afterwards waits until the pipe `until` is closed.
    pub(crate) fn bgsave_to_pipe(
        &mut self,
        no_open_unit: &NoOpenUnit,
        (mut out, mut until): (PipeWriter, PipeReader),
        parent_fds: [RawFd; 2],
        mark: RunId,
        filter: Filter,
    ) -> Result<(), String> {
        self.persistence.rdb_saves += 1;
        let work = move |srv: &Server, mut reporter: Reporter| {
            for fd in parent_fds {
                // Ignore errors: this inherited descriptor is valid, and the child never uses it again.
                let _ = unistd::close(fd);
            }
            let snapshot = Snapshot::in_child(srv);
            match snapshot.write_with_eof_mark(&mut out, mark.as_bytes(), filter, |keys| reporter.progress(keys)) {
                Ok(()) => {
                    reporter.finish();
                    drop(out);
                    // Block until the server closes this pipe, which it does when all replicas have received the data.
                    let _ = until.read(&mut [0]);
                    0
                }
                Err(error) => {
                    log_raw(Level::Warning, &format!("Writing the dataset for replicas failed: {}", reason(&error)));
                    1
                }
            }
        };
        let (pid, reports) = self
            .fork_child(no_open_unit, ChildLabels { title: "redis-rdb-to-slaves", noun: "RDB" }, work)
            .map_err(|error| {
                let text = format!("Can't save in background: fork: {}", reason(&error));
                log::warn!("{text}");
                text
            })?;
        log::info!("Background RDB transfer started by pid {pid}");
        self.register_child(pid, reports, ChildPurpose::Replicas);
        Ok(())
    }

    pub(super) fn transfer_ended(&mut self, status: ExitStatus, started: i64) {
        match status {
            ExitStatus::Code(0) => log::info!("Background RDB transfer terminated with success"),
            ExitStatus::Code(_) | ExitStatus::Lost => log::warn!("Background transfer error"),
            ExitStatus::Signal(signal) => log::warn!("Background transfer terminated by {}", describe_signal(signal)),
        }
        self.persistence.rdb_last_bgsave_time_sec = clock::wall_us() / 1_000_000 - started;
        self.sync_child_done(status == ExitStatus::Code(0), Target::Sockets);
    }
}

/// Writes the snapshot in the child process. Returns the exit code.
fn save(srv: &Server, target: &SnapshotTarget, mut reporter: Reporter) -> i32 {
    let temp = srv.identity.temp_file(&srv.config, std::process::id());
    match Snapshot::in_child(srv).write(&temp, target, |keys| reporter.progress(keys)) {
        Ok(()) => {
            log_raw(Level::Notice, "DB saved on disk");
            reporter.finish();
            0
        }
        Err(error) => {
            log_raw(Level::Warning, &error.to_string());
            1
        }
    }
}
