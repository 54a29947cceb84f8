//! Notices that files of the open AOF have been deleted, and writes the AOF again.
//!
//! Appends to a deleted file succeed, so cron looks the files up by name. Nothing counts as durable while
//! one is missing. The recovery closes the AOF and enables it again. That frees the space of the deleted files, and no
//! manifest is written until the new base file is complete.
//!
//! Invariants: an operator may delete the AOF, put a backup in its place and restart the server. The server therefore
//! writes the AOF again only after a further write or at a shutdown, and never over or beside such a backup.
//!
//! Counterpart in C Redis: none.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use redstart_base::errors::reason;
use redstart_os::sys::bio::JobKind;
use redstart_os::sys::data_files;
use redstart_os::sys::files;
use redstart_store::aof::manifest::{self, Manifest};
use redstart_store::config::AppendFsync;

use super::incr_file::checksum_path;
use super::{Aof, PendingRestart, State};
use crate::persistence::origin;
use crate::{Server, startup};

/// The time between two checks, in microseconds. A deletion must outlast it, because a backup may be about to follow.
const CHECK_EVERY_US: u64 = 1_000_000;
/// A file that has changed this recently may be a part of a backup that is still being copied.
const COPY_PAUSE: Duration = Duration::from_secs(2);
/// A snapshot counts as a restored backup if it has appeared at most this many seconds before the AOF's deletion.
const RESTORE_SECONDS: i64 = 60;

#[derive(Debug, Default)]
pub(super) struct DeletionWatch {
    /// The time of the next check, in monotonic microseconds.
    next_check_us: u64,
    /// The value of `total_changes` at the last check. Expiries and evictions do not change it.
    changes: u64,
    loss: Option<Loss>,
}

/// What the server knew when it first missed a file.
#[derive(Clone, Copy, Debug)]
struct Loss {
    /// The Unix time in seconds.
    noticed_at: i64,
    /// True if a write command has followed the deletion.
    has_later_write: bool,
    is_replaced: bool,
}

/// The state of the files that a restart would load.
#[derive(Debug, PartialEq, Eq)]
enum Files {
    Intact,
    /// This file is missing.
    Deleted(PathBuf),
    /// Another program has put this file in the place of the AOF.
    Replaced(PathBuf),
}

fn is_missing(path: &Path) -> bool {
    path.try_exists().is_ok_and(|exists| !exists)
}

impl Aof {
    /// Returns true if a restart would load every write that the AOF accepts, as far as the last check has shown.
    pub(crate) fn is_loadable(&self) -> bool {
        self.state() == State::On && !self.has_lost_files()
    }

    /// Returns true from the check that misses a file until the AOF has been written again.
    pub(crate) fn has_lost_files(&self) -> bool {
        self.journal.has_lost_files()
    }

    /// Returns the INFO field `aof_files_status`.
    pub(crate) fn files_status(&self) -> &'static str {
        match self.deletion.loss {
            _ if !self.has_lost_files() => "ok",
            Some(Loss { is_replaced: true, .. }) => "replaced",
            _ => "deleted",
        }
    }

    pub(super) fn forget_lost_files(&mut self) {
        self.deletion.loss = None;
        self.journal.set_lost_files(false);
    }

    /// Returns true if the INCR file has changed since the last removal from the AOF directory, or of that directory.
    fn is_newer_than_deletion(&self) -> bool {
        let modified = |file: io::Result<Metadata>| file.and_then(|file| file.modified()).ok();
        let deleted_at = self.dir.ancestors().find_map(|dir| modified(dir.metadata()));
        self.buffer_len() > 0 || self.journal.current_incr().and_then(|incr| modified(incr.metadata())) >= deleted_at
    }

    /// Returns true if a file in the AOF directory has just changed, other than those that this server appends to.
    fn is_being_restored(&self) -> bool {
        let own = self.journal.current_incr().map(|incr| [incr.path.clone(), checksum_path(&incr.path)]);
        let is_recent = |file: Metadata| file.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age < COPY_PAUSE));
        let mut entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.any(|it| !own.iter().flatten().any(|own| *own == it.path()) && it.metadata().is_ok_and(is_recent))
    }
}

impl Server {
    fn inspect_aof_files(&self) -> Files {
        let aof = &self.persistence.aof;
        let Some(incr) = aof.journal.current_incr().filter(|_| aof.state() == State::On) else { return Files::Intact };
        if incr.is_in_place() == Some(false) {
            return Files::Replaced(incr.path.clone());
        }
        if is_missing(files::parent_dir(&aof.dir)) && incr.metadata().is_ok_and(|file| file.nlink() > 0) {
            // The files have moved with `dir`. No start succeeds until the configuration names their new place.
            return Files::Intact;
        }
        let manifest = aof.dir.join(manifest::manifest_name(&self.config.appendfilename));
        let Some(missing) = aof.file_paths().into_iter().chain([manifest.clone()]).find(|path| is_missing(path)) else {
            return Files::Intact;
        };
        let lists_other_files = |found: Manifest| found.to_load().ne(aof.journal.manifest().to_load());
        let backup = match fs::read(&manifest) {
            Ok(text) => Manifest::parse(&text).is_ok_and(lists_other_files).then_some(manifest),
            // Without a manifest, a start loads a single-file AOF or the snapshot.
            Err(_) => [files::parent_dir(&aof.dir).join(&self.config.appendfilename), self.config.snapshot_path()]
                .into_iter()
                .find(|path| self.is_restored_file(path)),
        };
        backup.map_or(Files::Deleted(missing), Files::Replaced)
    }

    /// Returns true if `path` has appeared around the time of the deletion or later, and is not the file of the last save.
    fn is_restored_file(&self, path: &Path) -> bool {
        let noticed_at = self.persistence.aof.deletion.loss.map_or(self.clock.now().secs(), |loss| loss.noticed_at);
        let since = self.persistence.rdb_last_save_time.max(noticed_at - RESTORE_SECONDS);
        let is_foreign = || origin::find(path).is_none_or(|entry| entry.describes_copy(path));
        path.metadata().is_ok_and(|file| file.is_file() && file.ctime() > since) && is_foreign()
    }

    /// Runs from cron. Starts the recovery from a deletion once a write has followed it.
    pub(super) fn check_for_deleted_aof(&mut self) {
        let (aof, now_us) = (&self.persistence.aof, self.clock.mono_us());
        let is_busy = aof.state() != State::On || aof.is_updating() || self.persistence.aof_rewrite_in_progress();
        if is_busy || now_us < aof.deletion.next_check_us {
            return;
        }
        let files = self.inspect_aof_files();
        let aof = &mut self.persistence.aof;
        aof.deletion.next_check_us = now_us + CHECK_EVERY_US;
        aof.journal.set_lost_files(files != Files::Intact);
        let has_write =
            std::mem::replace(&mut aof.deletion.changes, self.exec.total_changes) != self.exec.total_changes;
        match (files, &mut aof.deletion.loss) {
            (Files::Intact, loss) => *loss = None,
            (files, None) => {
                if let Files::Deleted(path) = files {
                    log::warn!(
                        "{} has been deleted, so a crash would lose data. The server writes the AOF again after the \
                         next write command or at shutdown. BGREWRITEAOF does so now.",
                        path.display()
                    );
                }
                let (noticed_at, has_later_write) =
                    (self.clock.now().secs(), has_write && aof.is_newer_than_deletion());
                aof.deletion.loss = Some(Loss { noticed_at, has_later_write, is_replaced: false });
            }
            (Files::Replaced(path), Some(loss)) => {
                loss.has_later_write |= has_write;
                if !std::mem::replace(&mut loss.is_replaced, true) {
                    log::warn!(
                        "{} has taken the place of this server's AOF. To load it instead of the data that is in memory \
                         now, run SHUTDOWN NOSAVE and start the server again. To keep that data, run BGREWRITEAOF.",
                        path.display()
                    );
                }
            }
            (Files::Deleted(_), Some(loss)) => {
                loss.has_later_write |= has_write;
                loss.is_replaced = false;
                if loss.has_later_write && !aof.is_being_restored() {
                    self.close_lost_aof();
                }
            }
        }
    }

    /// Closes the files that a restart would not load, and schedules the rewrite that enables the AOF again.
    fn close_lost_aof(&mut self) {
        log::info!("Closing the append only file to write it again, because a restart would not load it.");
        self.restore_aof_dir();
        self.flush_aof(true);
        let aof = &mut self.persistence.aof;
        // Otherwise keep serving during the rewrite, as when the AOF is enabled. MISCONF also fails PING, and a health
        // check that restarts the server then would destroy the only copy of the data.
        let error = aof.disk_error().or((self.config.appendfsync == AppendFsync::Always).then_some(Errno::ENOENT));
        let unsent = std::mem::take(&mut aof.pending_acks);
        self.stop_aof();
        self.await_first_base();
        let aof = &mut self.persistence.aof;
        aof.pending_acks.put_back(unsent);
        aof.journal.set_lost_files(true);
        aof.schedule_rewrite();
        if let Some(errno) = error {
            log::warn!("Write commands are rejected (MISCONF) until the AOF has been written again.");
            aof.pending_restart = PendingRestart::Failed(errno);
            self.update_disk_error_flag();
        }
    }

    /// Precedes each rewrite, whose first manifest would otherwise list files that are gone.
    pub(super) fn prepare_to_rewrite_lost_aof(&mut self) {
        if self.inspect_aof_files() != Files::Intact {
            self.close_lost_aof();
        } else if self.persistence.aof.has_lost_files() {
            // An earlier attempt may have been unable to create the directory.
            self.restore_aof_dir();
        }
    }

    /// Closes a deleted AOF, so that the shutdown writes it again.
    pub(crate) fn prepare_to_replace_deleted_aof(&mut self) {
        let Files::Deleted(path) = self.inspect_aof_files() else { return };
        log::warn!("{} has been deleted. Writing the AOF again before exiting.", path.display());
        self.wait_for_aof_update();
        self.close_lost_aof();
        // The new base file may need the space that the background thread frees by closing the deleted file.
        self.bio.drain(JobKind::Fsync);
    }

    /// Returns true if the AOF has been deleted together with `dir`, which the server never creates again.
    pub(crate) fn is_aof_deleted_with_dir(&self) -> bool {
        // `dir` is the working directory, which still has a path if it has only been renamed.
        self.persistence.aof.has_lost_files() && is_missing(&self.config.data_dir()) && std::env::current_dir().is_err()
    }

    /// Returns true if a backup has taken the place of the AOF.
    pub(crate) fn is_aof_replaced(&self) -> bool {
        matches!(self.inspect_aof_files(), Files::Replaced(_))
    }

    /// Creates the AOF directory and its lock file again, if they have been deleted too.
    fn restore_aof_dir(&mut self) {
        let aof = &mut self.persistence.aof;
        if is_missing(&aof.dir) {
            aof.synced_dir = None;
            if let Err(error) = data_files::create_dir(&aof.dir) {
                return log::warn!("Can't create {}: {}", aof.dir.display(), reason(&error));
            }
        }
        let locks = &mut self.event_loop.locks;
        if locks.extract_if(.., |lock| is_missing(lock.path())).count() > 0 {
            let file = Some(self.identity.config_file.as_path()).filter(|path| !path.as_os_str().is_empty());
            if let Err(error) =
                startup::lock_data(&self.config, file, &self.persistence.aof_directories_in_use(), locks)
            {
                log::warn!("{error}");
            }
        }
    }
}
