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

use redstart_base::crc64;
use redstart_os::sys::bio::{Bio, JobKind};
use redstart_store::config::Config;

use super::State;
use super::update::{UpdateJob, UpdatePurpose, UpdateResult};
use crate::Server;

/// Number of bytes from each end of an RDB file that go into its fingerprint. The start of the file holds the creation
/// time, and the end holds the checksum of the contents.
const FINGERPRINT_BYTES: u64 = 256;

/// The RDB file that a save is about to replace, recorded while the AOF is disabled and out of date.
#[derive(Debug)]
pub struct PreviousRdb {
    path: PathBuf,
    /// The device, inode and modification time of the RDB file, or `None` if the file does not exist yet.
    identity: Option<Identity>,
}

/// Device, inode and modification time, which distinguish a file from one that later replaces it.
type Identity = (u64, u64, i64, i64);

fn identity(path: &Path) -> Option<Identity> {
    let file = std::fs::metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec()))
}

impl PreviousRdb {
    /// Returns true if a save has replaced the file. The result of the save does not show that: it may have failed or been
    /// stopped after its rename, and the snapshot path may have changed.
    pub(in crate::persistence) fn is_replaced(&self, config: &Config) -> bool {
        let found = identity(&self.path);
        config.snapshot_path() == self.path && found.is_some() && found != self.identity
    }
}

impl super::Aof {
    /// Returns true if the AOF files are stale: the dataset came from them, but the AOF is now disabled or is still
    /// waiting for a new base file.
    pub fn is_superseded(&self) -> bool {
        self.superseded && self.state() != State::On
    }

    /// Records that the dataset was replaced, so it is no longer a later state of the data in the AOF files.
    pub fn on_dataset_replaced(&mut self) {
        self.superseded = false;
        self.differs_from_stream = false;
    }

    /// Records that the loaded snapshot has all data of the disabled AOF, so that it and later snapshots replace the AOF.
    pub(in crate::persistence) fn supersede_by_snapshot(&mut self, bio: &Bio, config: &Config) {
        self.superseded = true;
        self.record_snapshot_in_manifest(bio, config);
    }

    /// Returns the RDB file that a save would replace. Returns `None` if the AOF manifest need not record
    /// that the new snapshot supersedes the AOF.
    pub(in crate::persistence) fn previous_rdb(&self, config: &Config) -> Option<PreviousRdb> {
        let path = config.snapshot_path();
        self.is_superseded().then(|| PreviousRdb { identity: identity(&path), path })
    }

    /// Returns a fingerprint of the RDB file and of the stale AOF files that it supersedes. The AOF size is included to
    /// detect that another server has appended to those files since.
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

    /// Returns true if the AOF manifest records that the current RDB file holds newer data than the AOF.
    pub(super) fn has_newer_snapshot(&self, config: &Config) -> bool {
        let recorded = self.journal.manifest().newer_snapshot;
        recorded.is_some() && self.snapshot_fingerprint(config).ok() == recorded
    }

    /// Determines whether the current RDB file holds a later state of the data in the AOF files. Call this after
    /// reading the manifest.
    pub(super) fn detect_superseded(&mut self, config: &Config) {
        self.superseded = self.has_newer_snapshot(config);
    }

    /// If the AOF is stale, records the RDB file's fingerprint in the AOF manifest, so that a restart loads the RDB
    /// file instead. Call this after saving a snapshot to the path that a restart loads.
    pub(in crate::persistence) fn record_snapshot_in_manifest(&mut self, bio: &Bio, config: &Config) {
        if let Some(job) = self.prepare_snapshot_record(bio, config) {
            self.on_snapshot_recorded(bio, config, job.run());
        }
    }

    fn prepare_snapshot_record(&mut self, bio: &Bio, config: &Config) -> Option<UpdateJob> {
        if !self.is_superseded() || self.dir != config.aof_dir() {
            return None;
        }
        let mut manifest = self.journal.manifest().clone();
        manifest.newer_snapshot = Some(self.snapshot_fingerprint(config).ok()?);
        let ops = self.journal.prepare_manifest(manifest);
        let mut job = self.new_job(config, ops);
        // The save may have ended between its rename and its fsync of the directory.
        job.sync_first.push(config.data_dir());
        if bio.pending(JobKind::Fsync) > 0 {
            // The fingerprint includes the size of the AOF, which a power failure could still change.
            job.sync_first.extend(self.journal.manifest().incr.iter().map(|file| self.file_path(&file.name)));
        }
        Some(job)
    }

    pub(super) fn on_snapshot_recorded(&mut self, bio: &Bio, config: &Config, result: UpdateResult) {
        if let Err(error) = self.apply_update(bio, config, result) {
            log::warn!(
                "{}. With appendonly yes the next start would load the older append only file instead of the \
                 newer RDB snapshot.",
                error.message
            );
        }
    }
}

impl Server {
    /// Starts to record the result of a background save in the AOF manifest if the RDB file was actually replaced.
    pub(in crate::persistence) fn record_snapshot_if_replaced(
        &mut self,
        before: &PreviousRdb,
        started: i64,
        saved_changes: Option<u64>,
    ) {
        if before.is_replaced(&self.config)
            && let Some(job) = self.persistence.aof.prepare_snapshot_record(&self.bio, &self.config)
        {
            self.start_aof_update(job, UpdatePurpose::RecordSnapshot(saved_changes), started);
        } else {
            self.report_bgsave(saved_changes);
        }
    }
}
