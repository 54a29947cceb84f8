//! The file that holds the [`ShutdownRecord`] from a clean shutdown until the next start has loaded the data.
//!
//! An AOF does not contain its position in the replication stream, and its bytes cannot give that position, because the
//! stream also has commands such as PING and PUBLISH. The record stores the position beside a fingerprint of the files.
//!
//! Invariants: the record is written after the last fsync of the files. It is used only if the loaded files match it,
//! and only after it has been removed durably. Files that later return to the same contents do not count as complete.
//!
//! Counterpart in C Redis: none. Redis needs a full sync after every start from an AOF.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redstart_base::crc64;
use redstart_base::errors::reason;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::freshness::{Evidence, Freshness, assess};
use redstart_coordination::repl::shutdown_record::{EarlierPositions, Fingerprint, ShutdownRecord};
use redstart_os::sys::files;
use redstart_store::aof::checksum::whole_file_crc;
use redstart_store::config::Config;

use super::aof::checksum_path;
use super::{DataSource, Persistence};

/// The time that a shutdown or a start may spend on reading files that have no stored checksum.
const READ_LIMIT: Duration = Duration::from_secs(2);

/// The record is outside the AOF directory, so that a backup of that directory does not include it. The name includes
/// `dbfilename`, because servers may share a directory.
fn record_path(config: &Config) -> PathBuf {
    config.data_dir().join(format!("{}.shutdown", config.dbfilename))
}

/// Returns the last `N` bytes of a file.
fn read_end<const N: usize>(file: &File) -> Option<[u8; N]> {
    let mut end = [0; N];
    file.read_exact_at(&mut end, file.metadata().ok()?.len().checked_sub(N as u64)?).ok()?;
    Some(end)
}

/// Returns the stored checksum of a whole file, if there is one that the loader verifies.
fn stored_checksum(config: &Config, path: &Path, file: &File, length: u64) -> Option<u64> {
    if path == config.snapshot_path() || path.as_os_str().as_encoded_bytes().ends_with(b".base.rdb") {
        let checksum = u64::from_le_bytes(read_end(file)?);
        return (config.rdbchecksum && checksum != 0).then_some(checksum);
    }
    let last_record = read_end(&File::open(checksum_path(path)).ok()?)?;
    whole_file_crc(&last_record, length).filter(|_| config.aof_checksum)
}

fn computed_checksum(mut file: &File, deadline: Instant) -> io::Result<u64> {
    let mut buffer = vec![0; 1 << 16];
    let mut checksum = 0;
    while Instant::now() < deadline {
        match file.read(&mut buffer)? {
            0 => return Ok(checksum),
            read => checksum = crc64::update(checksum, &buffer[..read]),
        }
    }
    Err(io::Error::other("it has no stored checksum, and reading it takes too long"))
}

fn fingerprint(config: &Config, paths: &[PathBuf]) -> Option<Fingerprint> {
    let deadline = Instant::now() + READ_LIMIT;
    let mut fingerprint = Fingerprint::default();
    for path in paths {
        let added = File::open(path).and_then(|file| {
            let length = file.metadata()?.len();
            let checksum = match stored_checksum(config, path, &file, length) {
                Some(checksum) => checksum,
                None => computed_checksum(&file, deadline)?,
            };
            fingerprint.add_file(length, checksum);
            Ok(())
        });
        if let Err(error) = added {
            log::info!("The shutdown record does not apply to {}: {}.", path.display(), reason(&error));
            return None;
        }
    }
    Some(fingerprint)
}

/// Reads the record and removes its file durably.
fn take_record(path: &Path) -> io::Result<ShutdownRecord> {
    let text = std::fs::read(path)?;
    std::fs::remove_file(path)?;
    files::fsync_dir(files::parent_dir(path))?;
    String::from_utf8_lossy(&text).parse().map_err(|_| io::Error::other("it is damaged"))
}

impl Persistence {
    /// Writes the record, if the next start can use it. The AOF must have been fsynced. `has_saved` is true if the
    /// shutdown has saved a snapshot, and `has_streamed` if the replication offset has advanced.
    pub(crate) fn write_shutdown_record(
        &self,
        config: &Config,
        keys: usize,
        position: Option<RdbReplInfo>,
        earlier: EarlierPositions,
        has_saved: bool,
        has_streamed: bool,
    ) {
        if has_saved && config.snapshot_path() == self.aof.configured_snapshot() {
            // The snapshot has all data, so a start with `appendonly no` need not load the AOF.
            self.aof.remove_marker(config);
        }
        // Without a record, the next start would count as a crash, and yield to a replica with newer data. A replica
        // needs none for that, and its record could hide the crash of a master in the same directory.
        // A master has no position while its replicas are long away, and an empty snapshot looks like a lost dataset.
        let has_had_replicas = position.is_some() || has_streamed || self.evidence.shutdown_record.is_some();
        let may_have_replicas = (has_had_replicas || has_saved && keys == 0) && config.replicaof.is_none();
        let position = position.filter(|_| !self.aof.differs_from_stream);
        let earlier = position.map(|_| earlier).unwrap_or_default();
        let has_aof = self.aof.has_whole_dataset(config);
        // A snapshot contains its position, but a group of `min-replicas-to-ack` must know that it was the last one.
        let has_group = config.min_replicas_to_ack > 0 || config.ack_group_path().exists();
        let is_useful = match has_aof {
            true => position.is_some() || has_saved || has_group,
            false => has_saved && (has_group || earlier != EarlierPositions::default()),
        };
        if !is_useful && !may_have_replicas {
            return;
        }
        let aof = if has_aof { fingerprint(config, &self.aof.file_paths()) } else { None };
        let snapshot = if has_saved { fingerprint(config, &[config.snapshot_path()]) } else { None };
        let record = ShutdownRecord { keys, aof, snapshot, position, earlier };
        let path = record_path(config);
        if let Err(error) = files::replace_file(&path, record.to_string().as_bytes(), 0o600) {
            log::warn!("Can't write {}: {}. The next start may need a full sync.", path.display(), reason(&error));
        }
    }

    /// Removes the record, gathers the evidence about the files that have just been loaded, and assesses it.
    pub(super) fn assess_files(&mut self, config: &Config, keys: usize) -> Freshness {
        let path = record_path(config);
        let record = match take_record(&path) {
            Ok(record) => Some(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                log::warn!("Ignoring {}: {}.", path.display(), reason(&error));
                None
            }
        };
        let recorded_snapshot = record.and_then(|it| it.snapshot).filter(|_| self.source == DataSource::Snapshot);
        self.evidence = Evidence {
            source: self.source,
            keys,
            had_expired_keys: self.rdb_last_load_keys_expired > 0,
            contradicts_checksums: self.aof.contradicts_checksums,
            shutdown_record: record,
            aof: record.and_then(|it| it.aof).and_then(|_| fingerprint(config, &self.aof.file_paths())),
            snapshot: recorded_snapshot.and_then(|_| fingerprint(config, &[config.snapshot_path()])),
            ..self.evidence
        };
        let freshness = assess(&self.evidence);
        if record.is_some() && !freshness.matches_shutdown {
            log::info!("The loaded data is not that of the last shutdown, so {} is ignored.", path.display());
        }
        freshness
    }

    /// Returns true if the snapshot is the one that the last shutdown has saved. Call this after `assess_files`.
    pub(super) fn is_final_snapshot(&self, config: &Config) -> bool {
        let recorded = self.evidence.shutdown_record.and_then(|record| record.snapshot);
        recorded.is_some() && recorded == fingerprint(config, &[config.snapshot_path()])
    }
}
