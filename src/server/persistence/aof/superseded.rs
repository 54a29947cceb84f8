//! The data go on without the append only file: which snapshot is newer than it.
//!
//! *Duty:* after `CONFIG SET appendonly no`, mark in the manifest each snapshot that is saved, and at a start with
//! `appendonly yes` load that one instead of the older files. *Does not know:* times of files, which anybody changes.
//! *Invariant:* a snapshot is marked only if what it holds came from these files, by way of memory or of marked
//! snapshots. So one that was made by a start without either is never taken for newer.
//! *Counterpart in C Redis:* none; there the older files are loaded, and what came later is lost.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::State;
use crate::base::crc64;
use crate::server::Server;

/// Its beginning tells when a snapshot was made, and its end what is in it: so many bytes of each.
const FINGERPRINT_BYTES: u64 = 256;

/// The snapshot that a child is to replace with one that goes on from an append only file which is off.
#[derive(Debug)]
pub struct PreviousRdb {
    path: PathBuf,
    /// None: there is no such file yet.
    identity: Option<Identity>,
}

/// Tells a file from the one that is renamed to its name later.
type Identity = (u64, u64, i64, i64);

fn identity(path: &Path) -> Option<Identity> {
    let file = std::fs::metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec()))
}

impl super::Aof {
    /// The file is off, or has no base of its own yet, and the data go on from what the files hold.
    pub fn is_superseded(&self) -> bool {
        self.superseded && self.state() != State::On
    }

    /// Another data set takes the place of the one that came from the files.
    pub fn on_dataset_replaced(&mut self) {
        self.superseded = false;
    }
}

impl Server {
    /// A snapshot was saved where the next start looks for one.
    pub(in crate::server::persistence) fn record_snapshot_in_manifest(&mut self) {
        let aof = &self.persistence.aof;
        if !aof.is_superseded() || aof.dir != self.configured_aof_dir() {
            return;
        }
        let Ok(fingerprint) = self.snapshot_fingerprint() else { return };
        let (journal, mut files) = self.journal();
        let mut manifest = journal.manifest().clone();
        manifest.newer_snapshot = Some(fingerprint);
        if let Err(failure) = journal.write_manifest(manifest, &mut files) {
            log::warn!(
                "{}. With appendonly yes the next start would load the older append only file.",
                files.error_message(&failure)
            );
        }
    }

    /// What a child that is about to begin may replace; none if its snapshot is not to be marked.
    pub(in crate::server::persistence) fn previous_rdb(&self) -> Option<PreviousRdb> {
        let path = self.snapshot_path();
        self.persistence.aof.is_superseded().then(|| PreviousRdb { identity: identity(&path), path })
    }

    /// The child has ended. Its exit code does not say whether it got as far as that: it may have been told to stop when
    /// it was through. Nor need its file be where the next start looks.
    pub(in crate::server::persistence) fn record_snapshot_if_replaced(&mut self, before: &PreviousRdb) {
        let found = identity(&before.path);
        if self.persistence.aof.superseded
            && self.snapshot_path() == before.path
            && found.is_some()
            && found != before.identity
        {
            self.record_snapshot_in_manifest();
        }
    }

    /// The manifest has been read: whether a start without the append only file goes on from it.
    pub(super) fn detect_superseded_aof(&mut self) {
        self.persistence.aof.superseded = self.has_newer_snapshot();
    }

    /// At a start: the snapshot has all that the files have, and what came later.
    pub(super) fn has_newer_snapshot(&self) -> bool {
        let recorded = self.persistence.aof.journal.manifest().newer_snapshot;
        recorded.is_some() && self.snapshot_fingerprint().ok() == recorded
    }

    /// Tells a snapshot and the files that it succeeds from all others. Another server may have been started on them in
    /// the meantime and have appended to them.
    fn snapshot_fingerprint(&self) -> io::Result<u64> {
        let mut file = File::open(self.snapshot_path())?;
        let size = file.metadata()?.len();
        let mut ends = Vec::new();
        (&mut file).take(FINGERPRINT_BYTES).read_to_end(&mut ends)?;
        file.seek(SeekFrom::Start(size.saturating_sub(FINGERPRINT_BYTES)))?;
        file.take(FINGERPRINT_BYTES).read_to_end(&mut ends)?;
        let mut appended = 0;
        for file in self.persistence.aof.journal.manifest().to_load() {
            appended += std::fs::metadata(self.aof_file_path(&file.name))?.len();
        }
        let sizes = [size.to_le_bytes(), appended.to_le_bytes()].concat();
        Ok(crc64::update(crc64::update(0, &sizes), &ends))
    }
}
