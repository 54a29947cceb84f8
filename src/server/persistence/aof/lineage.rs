//! How the dataset in memory relates to the AOF on disk, while that AOF does not receive every write.
//!
//! Each save stores this in the origin file (`origin`), so that a start can tell which file is newer. A rewrite uses it
//! to recognize an AOF of which it must keep a copy (`kept`).
//!
//! Invariants: an AOF counts as this server's own only while its files have the fingerprint with which the server left
//! or loaded them.
//!
//! Counterpart in C Redis: none.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use redstart_base::crc64;
use redstart_base::errors::reason;
use redstart_coordination::repl::position::IncrSize;
use redstart_os::sys::bio::Bio;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::file_lock::{FileLock, LockError, LockInfo, LockMode};
use redstart_os::sys::{files, fsync};
use redstart_store::config::Config;
use redstart_store::rdb::{Item, ReadOptions, Reader};

use super::kept::StoredAof;
use super::update::sync_path;
use super::{Aof, State, checksum_path};
use crate::persistence::origin::{self, AfterAof, AofEnd, Relation, SnapshotTarget, fingerprint, read_ends};
use crate::persistence::rdb::create;

/// A larger file is assumed to have data. The annotations of an idle server take a few bytes for each start.
const UNUSED_FILE_BYTES: u64 = 64 << 10;

/// The settings with which the server will start next: those of its own start, or of the last CONFIG REWRITE.
#[derive(Debug, Default)]
pub(super) struct Configured {
    pub snapshot: PathBuf,
    appendonly: bool,
}

/// What an update must record once it has installed the first base file of an enabled AOF.
#[derive(Debug)]
pub(super) struct FirstBase {
    snapshot: PathBuf,
    /// The marker to create, if only CONFIG SET has enabled the AOF.
    marker: Option<PathBuf>,
}

impl FirstBase {
    /// Returns a line for the log on failure.
    pub fn record(&self) -> Result<(), String> {
        let changed = origin::find(&self.snapshot).and_then(|_| origin::claim(&self.snapshot, Relation::InAof(None)));
        let Some(marker) = &self.marker else { return Ok(()) };
        let created =
            create(marker, &FileAccess::NO_DATA).and_then(|_| changed.map_or(Ok(()), |file| fsync::data(&file)));
        created.map_err(|error| format!("Can't create {}: {}", marker.display(), reason(&error)))?;
        sync_path(files::parent_dir(marker))
    }
}

/// Returns true if an RDB file has no keys, functions or indexes.
fn is_empty_snapshot(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut reader = Reader::new(file, ReadOptions::default());
    loop {
        match reader.next_item() {
            Ok(Item::Aux { .. }) => {}
            item => return matches!(item, Ok(Item::Eof(_))),
        }
    }
}

fn aof_end(config: &Config, IncrSize { seq, bytes }: IncrSize) -> AofEnd {
    let name = format!("{}/{}", config.appenddirname, config.appendfilename);
    AofEnd { name: crc64::update(0, name.as_bytes()), seq, bytes }
}

impl Aof {
    /// Records that the next start will use `config`.
    pub(crate) fn set_configured(&mut self, config: &Config) {
        self.configured = Configured { snapshot: config.snapshot_path(), appendonly: config.appendonly };
        if config.appendonly {
            self.remove_marker(config);
        }
    }

    pub(crate) fn configured_snapshot(&self) -> &Path {
        &self.configured.snapshot
    }

    /// Returns the path of an empty file which says that only CONFIG SET has enabled the AOF. The name includes
    /// `dbfilename`, because servers may share a directory.
    fn marker_path(&self, config: &Config) -> PathBuf {
        let snapshot = self.configured.snapshot.file_name().unwrap_or_default().display();
        config.aof_dir().join(format!(".{}.{snapshot}.enabled", config.appendfilename))
    }

    /// Lets a start with `appendonly no` load the snapshot again.
    pub(in crate::persistence) fn remove_marker(&self, config: &Config) {
        // The file usually does not exist.
        let _ = fs::remove_file(self.marker_path(config));
    }

    /// Returns true if the AOF belongs to another running server that shares the directory.
    fn is_used_by_another_server(&self, config: &Config) -> bool {
        let probe = || FileLock::probe(&self.dir.join(&config.appendfilename), LockMode::Exclusive);
        // This server can still hold the lock after CONFIG SET has disabled its AOF.
        let is_other = |holder: Option<&LockInfo>| holder.is_none_or(|it| it.pid as u32 != std::process::id());
        !config.appendonly && matches!(probe(), Err(LockError::Held { holder, .. }) if is_other(holder.as_ref()))
    }

    /// Returns true if only CONFIG SET has enabled the AOF on disk, and its server is no longer running.
    pub(super) fn is_enabled_by_command(&self, config: &Config) -> bool {
        self.marker_path(config).exists() && !self.is_used_by_another_server(config)
    }

    /// Returns true if the AOF still has its first base file, and no file has data or commands.
    pub(super) fn has_never_held_data(&self) -> bool {
        let has_no_data = |path: &PathBuf| match path.extension().is_some_and(|it| it == "rdb") {
            true => is_empty_snapshot(path),
            false => fs::read_to_string(path).is_ok_and(|text| text.lines().all(|line| line.starts_with('#'))),
        };
        let is_small = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() <= UNUSED_FILE_BYTES);
        let is_first = self.journal.manifest().base.as_ref().is_some_and(|base| base.seq == 1);
        // Beside an AOF of Redis, which has no checksum file, a foreign snapshot may be an older one of the same server.
        let is_own = self.file_paths().iter().any(|path| checksum_path(path).exists());
        is_first && is_own && self.file_paths().iter().all(|path| is_small(path) && has_no_data(path))
    }

    /// Returns the end of the files on disk.
    pub(in crate::persistence) fn stored_end(&self, config: &Config) -> Option<AofEnd> {
        self.incr_sizes().pop().map(|last| aof_end(config, last))
    }

    /// Returns how many bytes the files have after `end`, or `None` if they do not include that position.
    pub(in crate::persistence) fn bytes_after(&self, config: &Config, end: AofEnd) -> Option<u64> {
        self.stored_end(config).filter(|stored| stored.name == end.name)?;
        let later: Vec<IncrSize> = self.incr_sizes().into_iter().skip_while(|file| file.seq != end.seq).collect();
        (later.first()?.bytes >= end.bytes).then(|| later.iter().map(|file| file.bytes).sum::<u64>() - end.bytes)
    }

    /// Records how the loaded data relates to the files, which receive no writes.
    pub(in crate::persistence) fn continue_after(&mut self, config: &Config, after: Option<AfterAof>) {
        self.after_aof = after.filter(|_| !self.is_used_by_another_server(config));
    }

    pub(super) fn first_base(&self, config: &Config) -> Option<FirstBase> {
        let marker = (!self.configured.appendonly).then(|| self.marker_path(config));
        // A deletion of the AOF directory removes the marker too.
        let is_needed =
            self.state() == State::WaitRewrite || self.is_on() && marker.as_ref().is_some_and(|it| !it.exists());
        is_needed.then(|| FirstBase { snapshot: self.configured.snapshot.clone(), marker })
    }

    /// Returns false if another program has deleted or replaced the current INCR file.
    fn has_incr_in_place(&self) -> bool {
        self.journal.current_incr().is_some_and(|incr| incr.is_in_place() == Some(true))
    }

    /// Describes a dataset that has all data of the present files, and later writes.
    fn after_present_files(&self) -> Option<AfterAof> {
        fingerprint(&self.file_paths()).map(|aof| AfterAof { aof, missing_bytes: 0, writes: 1 })
    }

    /// Records that the AOF stops receiving writes. Call this after its last write.
    pub(super) fn on_closing(&mut self) {
        if self.state() == State::On {
            self.after_aof = if self.has_incr_in_place() { self.after_present_files() } else { None };
        }
    }

    pub(super) fn on_base_installed(&mut self) {
        self.after_aof = if self.state() == State::On { None } else { self.after_present_files() };
    }

    /// Records that a full sync has replaced the dataset.
    pub fn on_dataset_replaced(&mut self) {
        self.differs_from_stream = false;
        self.on_saved(u64::MAX);
    }

    /// Records that the dirty counter no longer includes this many changes.
    pub(in crate::persistence) fn on_saved(&mut self, changes: u64) {
        self.after_aof = self.after_aof.map(|after| after.with_writes(changes));
    }

    /// Returns the target for a snapshot of the present dataset, which has `unsaved` changes.
    pub(crate) fn snapshot_target(&self, config: &Config, unsaved: u64) -> SnapshotTarget {
        let after = |after: Option<AfterAof>| after.map_or(Relation::Unrelated, Relation::AfterAof);
        let relation = match self.state() {
            State::Off | State::WaitRewrite => after(
                self.after_aof.filter(|_| !self.is_used_by_another_server(config)).map(|it| it.with_writes(unsaved)),
            ),
            State::On if !self.has_incr_in_place() => Relation::Unrelated,
            State::On if self.error().is_some() => after(self.after_present_files()),
            State::On => Relation::InAof(self.current_incr_size().map(|last| aof_end(config, last))),
        };
        let is_after_aof = matches!(relation, Relation::AfterAof(_));
        SnapshotTarget {
            relation,
            needs_fsync: true,
            aof_files: if is_after_aof { self.incr_files().collect() } else { Vec::new() },
            origin_in_aof_dir: is_after_aof.then(|| origin::path_in_aof_dir(config)),
            ..self.unrelated_snapshot_target(config)
        }
    }

    /// Returns the target for a snapshot that a start is not to prefer to the AOF.
    pub(crate) fn unrelated_snapshot_target(&self, config: &Config) -> SnapshotTarget {
        let (path, port) = (config.snapshot_path(), config.main_port());
        let is_tracked = path == self.configured.snapshot && !config.dbfilename.is_empty();
        SnapshotTarget {
            path,
            is_tracked,
            relation: Relation::Unrelated,
            needs_fsync: false,
            aof_files: vec![],
            origin_in_aof_dir: None,
            port,
        }
    }

    /// Precedes the first base file in `dir`. Returns the AOF there if it is not this server's own, and adopts its
    /// manifest, so that the new files get other names. A backup can arrive at any time during the rewrite.
    pub(super) fn take_over_foreign_files(&mut self, config: &Config) -> Option<StoredAof> {
        let stored = StoredAof::read(&self.dir, &config.appendfilename)?;
        let own = self.after_aof.filter(|after| after.missing_bytes == 0).map(|after| after.aof);
        let contents = stored.fingerprint();
        let is_own_remainder =
            self.has_lost_files() && contents.is_none() && stored.manifest == *self.journal.manifest();
        if is_own_remainder || own.is_some() && own == contents {
            return None;
        }
        self.journal.set_manifest(stored.manifest.clone());
        Some(stored)
    }

    /// Marks the AOF's files as obsolete at startup, because a snapshot has been loaded instead. Keeps a copy of any data.
    pub(in crate::persistence) fn retire_files(&mut self, bio: &Bio, config: &Config, now: i64) {
        if !self.file_paths().is_empty() && !self.has_never_held_data() {
            self.keep_files(config, "a newer snapshot is loaded instead");
        }
        self.keep_generation(bio, config, now);
        self.journal.mark_superseded();
    }

    /// Returns true if the manifest has a line of an earlier release that describes this snapshot. The snapshot then has
    /// all data of the AOF.
    pub(in crate::persistence) fn manifest_names_snapshot(&self, snapshot: &Path) -> bool {
        self.journal.manifest().newer_snapshot.is_some_and(|recorded| {
            let aof_bytes: Option<u64> = self.file_paths().iter().map(|path| Some(path.metadata().ok()?.len())).sum();
            read_ends(snapshot).ok().zip(aof_bytes).is_some_and(|((length, ends), aof_bytes)| {
                crc64::update(0, &[&length.to_le_bytes(), &aof_bytes.to_le_bytes(), &ends[..]].concat()) == recorded
            })
        })
    }
}
