//! Detection of a stale AOF that a later snapshot supersedes.
//!
//! After `CONFIG SET appendonly no`, the fingerprint of each saved snapshot is recorded in the manifest. A start with
//! `appendonly yes` then loads that snapshot instead of the older AOF. File modification times are not used for this,
//! because other programs can change them.
//!
//! Invariants: a snapshot is recorded only if its data descends from these AOF files, through memory or through other
//! recorded snapshots. A snapshot from an unrelated server run is therefore never treated as newer.
//!
//! Counterpart in C Redis: none. Redis loads the older AOF and loses the later changes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::State;
use crate::base::crc64;
use crate::config::Config;
use crate::sys::bio::Bio;

/// Number of bytes from each end of a snapshot that go into its fingerprint. The start holds the creation time, and the
/// end the checksum of the contents.
const FINGERPRINT_BYTES: u64 = 256;

/// The RDB file that a background save is about to replace while the AOF is stale.
#[derive(Debug)]
pub struct PreviousRdb {
    path: PathBuf,
    /// `None` if the file does not exist yet.
    identity: Option<Identity>,
}

/// Device, inode and modification time, which distinguish a file from one that later replaces it.
type Identity = (u64, u64, i64, i64);

fn identity(path: &Path) -> Option<Identity> {
    let file = std::fs::metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec()))
}

impl super::Aof {
    /// Returns true if the dataset descends from the AOF files, but the AOF is disabled or still waits for its first
    /// base.
    pub fn is_superseded(&self) -> bool {
        self.superseded && self.state() != State::On
    }

    /// Records that the dataset was replaced and no longer descends from the AOF files.
    pub fn on_dataset_replaced(&mut self) {
        self.superseded = false;
    }

    /// Returns the RDB file that a background save would replace, or `None` if the new snapshot need not be recorded in
    /// the manifest.
    pub(in crate::server::persistence) fn previous_rdb(&self, config: &Config) -> Option<PreviousRdb> {
        let path = config.snapshot_path();
        self.is_superseded().then(|| PreviousRdb { identity: identity(&path), path })
    }

    /// Returns a fingerprint of the snapshot and of the AOF files that it supersedes. The AOF size is included because
    /// another server may have appended to the files since.
    fn snapshot_fingerprint(&self, config: &Config) -> io::Result<u64> {
        let mut file = File::open(config.snapshot_path())?;
        let size = file.metadata()?.len();
        let mut ends = Vec::new();
        (&mut file).take(FINGERPRINT_BYTES).read_to_end(&mut ends)?;
        file.seek(SeekFrom::Start(size.saturating_sub(FINGERPRINT_BYTES)))?;
        file.take(FINGERPRINT_BYTES).read_to_end(&mut ends)?;
        let mut appended = 0;
        for file in self.journal.manifest().to_load() {
            appended += std::fs::metadata(self.file_path(&file.name))?.len();
        }
        let sizes = [size.to_le_bytes(), appended.to_le_bytes()].concat();
        Ok(crc64::update(crc64::update(0, &sizes), &ends))
    }

    /// Returns true if the manifest records the current snapshot as superseding the AOF.
    pub(super) fn has_newer_snapshot(&self, config: &Config) -> bool {
        let recorded = self.journal.manifest().newer_snapshot;
        recorded.is_some() && self.snapshot_fingerprint(config).ok() == recorded
    }

    /// Determines, after the manifest has been read, whether the current snapshot descends from the AOF files.
    pub(super) fn detect_superseded(&mut self, config: &Config) {
        self.superseded = self.has_newer_snapshot(config);
    }

    /// Records the snapshot's fingerprint in the manifest if the AOF is stale. Call this after saving a snapshot to the
    /// path that the next start loads.
    pub(in crate::server::persistence) fn record_snapshot_in_manifest(&mut self, bio: &Bio, config: &Config) {
        if !self.is_superseded() || self.dir != config.aof_dir() {
            return;
        }
        let Ok(fingerprint) = self.snapshot_fingerprint(config) else { return };
        let (journal, mut files) = self.journal_and_dir(bio, config);
        let mut manifest = journal.manifest().clone();
        manifest.newer_snapshot = Some(fingerprint);
        if let Err(failure) = journal.write_manifest(manifest, &mut files) {
            log::warn!(
                "{}. With appendonly yes the next start would load the older append only file.",
                files.error_message(&failure)
            );
        }
    }

    /// Records the child's snapshot in the manifest if the RDB file was actually replaced. The exit status is not
    /// enough: the child may have been stopped after its rename, or the snapshot path may have changed.
    pub(in crate::server::persistence) fn record_snapshot_if_replaced(
        &mut self,
        bio: &Bio,
        config: &Config,
        before: &PreviousRdb,
    ) {
        let found = identity(&before.path);
        if self.superseded && config.snapshot_path() == before.path && found.is_some() && found != before.identity {
            self.record_snapshot_in_manifest(bio, config);
        }
    }
}
