//! nodes.conf and its companion files, and the atomic replacement of nodes.conf.
//!
//! `load` reads the files at the start, `sync` makes a write durable, and `edits` handles changes by other programs.
//!
//! Each version is locked before it gets the configured name. Redis 7.0 locks the same file, so two nodes do not share
//! one. If the lock fails, as on a file system without locks, the node continues without it.
//!
//! Counterpart in C Redis: `clusterSaveConfig`.

mod edits;
mod load;
mod sync;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use redstart_coordination::cluster::{Cluster, Facts, SlotSet};
use redstart_os::sys::file_lock::{FlockGuard, LockMode};
use redstart_os::sys::files;
use redstart_os::sys::fsync;

use super::backup::Backups;

pub struct ConfigFile {
    path: PathBuf,
    /// The file lock. `None` if the file system does not support locks.
    lock: Option<FlockGuard>,
    backups: Backups,
    /// The contents of the voter state file once the running sync has finished. `None` if they are unknown.
    votes: Option<String>,
    /// The version that was written last, until its sync begins.
    unsynced: Option<Version>,
    sync: Option<sync::RunningSync>,
    /// The contents that this process last read from nodes.conf or wrote to it. `None` after the file was found
    /// missing.
    contents: Option<Vec<u8>>,
    /// The unassigned slots that an edit has added to this node's line. The node serves them after its next start.
    added_slots: SlotSet,
}

/// One version of nodes.conf.
struct Version {
    file: File,
    text: String,
}

pub(super) const MODE: u32 = 0o644;

/// Returns the path of the file that records the voting nodes. Storing that state in nodes.conf would make nodes.conf
/// unreadable for Redis and Valkey.
fn voters_path(path: &Path) -> PathBuf {
    path.with_added_extension("voters")
}

impl ConfigFile {
    pub fn position_path(&self) -> PathBuf {
        self.path.with_added_extension("position")
    }

    pub fn key_path(&self) -> PathBuf {
        self.path.with_added_extension("key")
    }

    /// Atomically replaces nodes.conf, without an fsync.
    pub fn write(&mut self, core: &Cluster, facts: &Facts) -> io::Result<()> {
        self.replace(core, facts, false)
    }

    /// `fsyncs_first` is for the start, when there may be no backup.
    fn replace(&mut self, core: &Cluster, facts: &Facts, fsyncs_first: bool) -> io::Result<()> {
        let temp_path = self.path.with_added_extension(format!("tmp-{}", std::process::id()));
        let written = self.write_and_rename(&temp_path, core, facts, fsyncs_first);
        if written.is_err() {
            // Remove the incomplete temporary file.
            let _ = std::fs::remove_file(&temp_path);
        }
        written
    }

    /// Writes the next version of nodes.conf to `temp_path`.
    fn write_temp(&mut self, temp_path: &Path, core: &Cluster, facts: &Facts) -> io::Result<Version> {
        self.drop_unavailable_slots(core);
        let text = core.config_text_with_slots(facts, &self.added_slots);
        let mut file = File::options().write(true).create(true).truncate(true).mode(MODE).open(temp_path)?;
        // The writeback would wait for the running sync, and block the event loop when the next version replaces this one.
        if self.is_syncing() {
            files::avoid_writeback_at_rename(&file, text.len());
        }
        file.write_all(text.as_bytes())?;
        Ok(Version { file, text })
    }

    fn write_and_rename(
        &mut self,
        temp_path: &Path,
        core: &Cluster,
        facts: &Facts,
        fsyncs_first: bool,
    ) -> io::Result<()> {
        let mut version = self.write_temp(temp_path, core, facts)?;
        // Checking after the write also finds an edit that was made during it.
        if self.read_manual_edit(core) {
            version = self.write_temp(temp_path, core, facts)?;
            if !self.added_slots.is_empty() {
                log::warn!(
                    "The added slots {} stay in {}, and this node will serve them after a restart. All other changes \
                     are discarded, including the removal of slots. CLUSTER SAVECONFIG also discards the added slots.",
                    self.added_slots,
                    self.path.display()
                );
            }
        }
        if fsyncs_first {
            fsync::all(&version.file)?;
        }
        // Lock before renaming, so that the file is never unlocked under its final name.
        let lock = FlockGuard::acquire(temp_path, LockMode::Exclusive).ok();
        std::fs::rename(temp_path, &self.path)?;
        self.contents = Some(version.text.clone().into());
        self.unsynced = Some(version);
        self.lock = lock;
        Ok(())
    }
}
