//! Frees disk space for a write that would otherwise fail, by deleting the AOF history, then the pre-sync copy, and
//! then the kept copies.
//!
//! Cron usually removes them before the disk is full. This module covers writes that fill it between two runs of cron.
//!
//! Counterpart in C Redis: none.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redstart_os::sys::bio::{Bio, JobKind};
use redstart_os::sys::files;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::log::{Level, log_raw};

use super::Aof;
use super::history::reserved_bytes;
use super::incr_file::AppendError;
use super::side_files::{is_disk_full, paths_in, remove_now};

/// The size of the pre-sync copy or of the newest generation, divided by this, stays free for new writes.
pub(super) const MARGIN_DIVISOR: u64 = 8;
/// Enough disk space for a manifest and a new INCR file.
pub(super) const SMALL_FILES_BYTES: u64 = 64 << 10;
/// The longest time that a snapshot or a base file waits for the server to free the blocks of the history or the copy.
const FREE_WAIT: Duration = Duration::from_secs(2);
/// The same for an INCR file or a manifest. It is longer, because a failed append makes the server reject writes.
const APPEND_FREE_WAIT: Duration = Duration::from_secs(10);

/// Returns true if deleting `path` frees space on the file system `device`. It frees none while its files
/// have other hard links, as when the history and the pre-sync copy share them.
fn frees_space_on(path: &Path, device: u64) -> bool {
    // On an overlay file system, files and directories report different devices.
    let is_dir_on_device = files::parent_dir(path).metadata().is_ok_and(|dir| dir.dev() == device);
    let data_files = paths_in(path).filter(|file| file.extension().is_none_or(|extension| extension != "manifest"));
    data_files
        .chain([path.to_owned()])
        .filter_map(|file| file.metadata().ok())
        .any(|file| file.is_file() && file.nlink() == 1 && (is_dir_on_device || file.dev() == device))
}

/// Like `frees_space_on`, for the file system of `dir`.
pub(super) fn frees_space_in(path: &Path, dir: &Path) -> bool {
    dir.metadata().is_ok_and(|dir| frees_space_on(path, dir.dev()))
}

/// A generation of the history, the pre-sync copy, or a kept copy.
#[derive(Clone, Debug)]
pub(crate) struct Reclaimable {
    description: &'static str,
    path: PathBuf,
}

impl Reclaimable {
    /// Deletes the files if that frees space on `device`. Returns true if they were deleted.
    fn delete_from(&self, device: u64) -> bool {
        let Reclaimable { description, path } = self;
        if !frees_space_on(path, device) {
            return false;
        }
        let removed = remove_now(path);
        if removed.is_ok() {
            log_raw(Level::Warning, &format!("Removed {description} {}, because the disk is full.", path.display()));
        }
        removed.is_ok()
    }
}

impl Aof {
    /// Returns what a `ReclaimingFile` may delete, in the order of deletion.
    pub(crate) fn reclaimable(&self) -> Vec<Reclaimable> {
        let entry = |description, path: &Path| Reclaimable { description, path: path.to_owned() };
        let history = self.history.paths().map(|path| entry("the AOF history", path));
        let presync = self.presync.paths().map(|path| entry("the pre-sync copy", path));
        history.chain(presync).chain(self.kept.copies.iter().map(|copy| entry("the kept copy", &copy.path))).collect()
    }

    /// Waits until removed history has left the disk, if a snapshot or a base file may need its space. A child process
    /// would otherwise inherit the open files, and keep their blocks in use until it exits.
    pub(crate) fn finish_history_removal(&self, bio: &Bio) {
        let removed = self.history.bytes_being_freed;
        let reserved = reserved_bytes(self.aof_current_size, removed);
        if removed > 0 && files::available_bytes(&self.dir).is_some_and(|free| free < reserved) {
            let _exempt = fsync::allow(Exemption::FullDisk);
            bio.drain_within(JobKind::Close, FREE_WAIT);
        }
    }

    /// Removes history, and then the copies, while the disk of `dir` has no room even for a manifest.
    pub(super) fn make_room_for_small_files(&mut self, bio: &Bio, dir: &Path) {
        while files::available_bytes(dir).is_some_and(|free| free < SMALL_FILES_BYTES) && self.free_space(bio, dir) {}
    }

    /// Completes the removals that are under way, or else removes one generation or one copy from the full disk
    /// of `dir`. Returns false if nothing is left to remove, or if the removal takes too long.
    fn free_space(&mut self, bio: &Bio, dir: &Path) -> bool {
        let is_freeing = (self.history.is_recording || self.presync.is_freeing || self.kept.is_freeing)
            && bio.pending(JobKind::Close) > 0;
        let has_removed = is_freeing
            || !self.is_outside(dir) && self.history.remove_oldest(bio, log::Level::Warn, "the disk is full")
            || self.presync.remove_for_full_disk(bio, dir)
            || self.kept.remove_for_full_disk(bio, dir);
        let _exempt = fsync::allow(Exemption::FullDisk);
        has_removed && bio.drain_within(JobKind::Close, APPEND_FREE_WAIT)
    }

    /// If appending `bytes` has failed for lack of space, removes history, and then the copies, until the
    /// append succeeds. Another program can fill the disk between two runs of cron, and a quota does not show in the
    /// free space.
    pub(super) fn retry_append_without_history(
        &mut self,
        bio: &Bio,
        bytes: &[u8],
        mut appended: Result<(), AppendError>,
    ) -> Result<(), AppendError> {
        // The server already rejects writes. Waiting again at each retry would block the reads too.
        if self.disk.errno != 0 && bio.pending(JobKind::Close) > 0 {
            return appended;
        }
        while let Err(AppendError { error, kept: 0 }) = &appended
            && is_disk_full(error)
            && self.free_space(bio, &self.dir.clone())
            && let Some(incr) = self.journal.current_incr_mut()
        {
            appended = incr.append(bytes);
        }
        appended
    }
}

/// A snapshot or a base file that is being written. If its disk is full, it deletes the entries of `reclaimable` until
/// it can continue. This also works in a child process.
pub(crate) struct ReclaimingFile {
    pub file: File,
    pub reclaimable: Vec<Reclaimable>,
    pub is_in_child: bool,
}

impl Write for ReclaimingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = self.file.write(bytes);
        if self.reclaimable.is_empty() || !written.as_ref().is_err_and(is_disk_full) {
            return written;
        }
        // Cron keeps removing files while a child runs. The blocks of those that it has removed may not be free yet.
        let may_wait = self.is_in_child || self.reclaimable.iter().any(|entry| !entry.path.exists());
        let deadline = Instant::now() + if may_wait { FREE_WAIT } else { Duration::ZERO };
        let device = self.file.metadata()?.dev();
        while written.as_ref().is_err_and(is_disk_full) {
            let has_deleted = self.reclaimable.iter().any(|entry| entry.delete_from(device));
            if !has_deleted {
                if Instant::now() >= deadline {
                    self.reclaimable.clear();
                    break;
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            written = self.file.write(bytes);
        }
        self.reclaimable.retain(|entry| entry.path.exists());
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
