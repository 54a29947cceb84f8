//! The background fsyncs that make a version of nodes.conf, its backup and the voter state file durable.
//!
//! Invariant: the voter state file is replaced only after nodes.conf is durable.
//!
//! Counterpart in C Redis: the fsync in `clusterSaveConfig`.

use std::fs::File;
use std::io;
use std::path::Path;

use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files::{self, Replacement};
use redstart_os::sys::fsync;

use super::{ConfigFile, MODE, Version, voters_path};

pub(super) struct RunningSync {
    tasks: Vec<DiskTask>,
    replaces_votes: bool,
}

/// Begins to fsync the files and the directory that holds `path`. The fsyncs run in parallel, so a slow disk adds the
/// time of one.
pub(super) fn begin_fsyncs(path: &Path, files: impl IntoIterator<Item = io::Result<File>>) -> Vec<DiskTask> {
    let dir = files::parent_dir(path).to_owned();
    let tasks = files.into_iter().map(|file| DiskTask::start(move || fsync::all(&file?)));
    tasks.chain([DiskTask::start(move || files::fsync_dir(&dir))]).collect()
}

impl ConfigFile {
    /// Begins to make the last write durable, unless that has begun. Also replaces the voter state file if `votes` differ
    /// from it, which adds the time of a second fsync.
    pub fn begin_sync(&mut self, votes: Option<String>) {
        debug_assert!(!self.is_syncing());
        debug_assert!(votes.is_none() || self.unsynced.is_some(), "the votes are stored only after nodes.conf");
        let Some(Version { file, text }) = self.unsynced.take() else { return };
        // The backup must exist before the fsync of its directory begins.
        let backup = self.backups.write(&text);
        let mut tasks = begin_fsyncs(&self.path, [Ok(file)]);
        tasks.push(backup);
        let Some(votes) = votes.filter(|votes| self.votes.as_ref() != Some(votes)) else {
            self.sync = Some(RunningSync { tasks, replaces_votes: false });
            return;
        };
        self.votes = Some(votes.clone());
        let path = voters_path(&self.path);
        // A voter state file that is ahead of nodes.conf would look like a restore from a backup.
        let replace = move || {
            Replacement::with_text(&path, votes.as_bytes(), MODE)?.commit_after(|| DiskTask::wait_for_all(tasks))
        };
        self.sync = Some(RunningSync { tasks: vec![DiskTask::start(replace)], replaces_votes: true });
    }

    pub fn is_syncing(&self) -> bool {
        self.sync.is_some()
    }

    /// Returns the result of the running sync if it has finished.
    pub fn poll_sync(&mut self) -> Option<io::Result<()>> {
        self.sync.as_mut()?.tasks.iter_mut().all(DiskTask::is_finished).then(|| self.finish_sync())
    }

    /// Waits for the running sync, if there is one.
    pub fn finish_sync(&mut self) -> io::Result<()> {
        let Some(sync) = self.sync.take() else { return Ok(()) };
        let result = DiskTask::wait_for_all(sync.tasks);
        match result {
            Ok(()) => self.backups.on_durable(),
            Err(_) if sync.replaces_votes => self.votes = None,
            Err(_) => {}
        }
        result
    }

    /// Makes way for a newer sync. Waits only if the running one will still rename a file.
    pub fn abandon_sync(&mut self) {
        if self.sync.as_ref().is_some_and(|sync| sync.replaces_votes) {
            // The newer sync stores whatever this one has failed to store.
            let _ = self.finish_sync();
        }
        self.sync = None;
    }
}
