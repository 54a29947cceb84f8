//! Writing a snapshot to its file.
//!
//! Writes and fsyncs a temporary file, then renames it. On failure the temporary file is removed, and the error names
//! the failed step. Runs in the server (SAVE, SHUTDOWN) or in a child.
//!
//! Invariants: the final file is replaced atomically by a complete one, or not at all. A temporary file is always newly
//! created and never follows an existing link. Temporary names contain the process id, so the child and the server
//! never share one.
//!
//! Counterpart in C Redis: `rdbSave`, `rdbSaveRio`.

use std::fmt;
use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::group::GroupId;
use redstart_coordination::repl::master::Filter;
use redstart_modules::state::State;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::fork::PageReleaser;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::{clock, files, notify, signals, temp_files};
use redstart_script::library::Libraries;
use redstart_store::config::Config;
use redstart_store::keyspace::{EntryRef, Keyspace, ValueBuf};
use redstart_store::rdb::{
    ARRAY_VERSION, Access, AuxFields, EXPIRING_VERSION, PRODUCERS_VERSION, ReplicationAux, VALKEY_VERSION, VERSION,
    WriteOptions, Writer,
};
use redstart_store::value::module::AuxPosition;

use super::aof::{self, Reclaimable, ReclaimingFile};
use super::child::ChildPurpose;
use super::origin::SnapshotTarget;
use crate::Server;
use crate::cluster::slot_records::origin_value;
use crate::runtime::identity::Identity;
use crate::runtime::version::REDIS_VERSION;

/// Number of bytes between fsyncs with `rdb-save-incremental-fsync`, which keeps the final fsync short.
const SYNC_EVERY: u64 = 4 << 20;

/// The progress callback runs after this many keys or `REPORT_BYTES` bytes, whichever comes first.
pub(super) const REPORT_KEYS: u64 = 128;
pub(super) const REPORT_BYTES: u64 = 256 << 10;

/// The kind of eviction metadata that is saved with each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SavedAccess {
    Nothing,
    Idle,
    Frequency,
}

/// The dataset and all settings needed to write a snapshot.
pub(super) struct Snapshot<'a> {
    pub ks: &'a Keyspace,
    pub libraries: &'a Libraries,
    pub modules: &'a State,
    /// The unfinished slot migrations, as values of the aux field `slot-import`.
    pub slot_records: Vec<String>,
    /// In cluster mode, the id and the slots of this node's shard.
    origin: Option<String>,
    /// The databases whose FLUSHDB this snapshot undoes, if `--recover` writes it.
    pub flushed_dbs: Vec<u64>,
    options: WriteOptions,
    saved_access: SavedAccess,
    /// `rdb-key-save-delay` in microseconds. A negative value `-n` sleeps one microsecond for one in `n` keys.
    pub key_delay: i32,
    pub sync_every: u64,
    pub created: Millis,
    used_memory: u64,
    /// The value of `aof-rewrite-incremental-fsync`: whether an AOF base file is fsynced in steps while it is written.
    sync_base: bool,
    /// The value of `aof-timestamp-enabled`: whether to write timestamp annotations to the AOF.
    pub annotate: bool,
    base_format: BaseFormat,
    /// The replication id and offset that the snapshot corresponds to.
    saved: Option<RdbReplInfo>,
    /// True if the dataset differs from the history of that replication id.
    has_diverged: bool,
    group: Option<GroupId>,
    /// Present in a child process, which releases each value after writing it.
    pub(super) pages: Option<PageReleaser>,
    /// The files to delete if the disk is full.
    reclaimable: Vec<Reclaimable>,
}

/// A writer that only counts.
struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The format of an AOF base file.
#[derive(Clone, Copy, Debug)]
enum BaseFormat {
    Snapshot,
    /// AOF format, optionally with a checksum file. The RDB format needs none, because it ends with its own checksum.
    Commands {
        with_checksums: bool,
    },
}

impl<'a> Snapshot<'a> {
    pub fn of(srv: &'a Server) -> Snapshot<'a> {
        let config = &srv.config;
        let saved_access = match config.maxmemory_policy {
            policy if policy.is_lfu() => SavedAccess::Frequency,
            policy if policy.is_lru() => SavedAccess::Idle,
            _ => SavedAccess::Nothing,
        };
        let saved = srv.rdb_repl_info();
        Snapshot {
            ks: &srv.ks,
            libraries: srv.functions.libraries(),
            modules: &srv.subscribers.modules,
            slot_records: if config.cluster_enabled { srv.replication.slot_records.aux_values() } else { Vec::new() },
            origin: origin_value(srv),
            flushed_dbs: Vec::new(),
            options: WriteOptions {
                compress: config.rdbcompression,
                checksum: config.rdbchecksum,
                // Use a higher RDB version only if the data needs it. A server that lacks the feature then rejects the
                // file at its header.
                version: match &srv.ks {
                    ks if ks.has_arrays() => ARRAY_VERSION,
                    ks if ks.has_stream_producers() => PRODUCERS_VERSION,
                    ks if ks.has_expiring_hashes() => EXPIRING_VERSION,
                    _ => VERSION,
                },
            },
            saved_access,
            key_delay: config.rdb_key_save_delay,
            sync_every: if config.rdb_save_incremental_fsync { SYNC_EVERY } else { 0 },
            created: Millis(clock::wall_us() / 1000),
            used_memory: srv.used_memory() as u64,
            saved,
            group: srv.replication.group.id(),
            has_diverged: saved.is_some_and(|saved| srv.replication.ids.has_diverged_from(saved.id)),
            pages: None,
            reclaimable: srv.persistence.aof.reclaimable(),
            sync_base: config.aof_rewrite_incremental_fsync,
            annotate: config.aof_timestamp_enabled,
            base_format: match config.aof_use_rdb_preamble {
                true => BaseFormat::Snapshot,
                false => BaseFormat::Commands { with_checksums: config.aof_checksum },
            },
        }
    }

    /// Like `Snapshot::of`, for a child process. The dataset is unusable once it has been written.
    pub fn in_child(srv: &'a Server) -> Snapshot<'a> {
        Snapshot { pages: Some(PageReleaser::in_child()), ..Snapshot::of(srv) }
    }

    /// Writes an AOF base file to `path`, in RDB format or, with `aof-use-rdb-preamble no`, as commands. The caller
    /// adds the file to the manifest later. On error the file is removed.
    pub fn write_base(
        mut self,
        path: &Path,
        access: FileAccess,
        mut progress: impl FnMut(u64),
    ) -> Result<(), SaveError> {
        self.sync_every = if self.sync_base { SYNC_EVERY } else { 0 };
        let open = |error| SaveError::Open { temp: path.to_owned(), error };
        let file = temp_files::create(path, access).map_err(open)?;
        let step = |step| move |error| SaveError::Write { step, error };
        let written = match self.base_format {
            BaseFormat::Snapshot => self.write_items(file, true, &mut progress).map_err(step("rdbSaveRio")),
            BaseFormat::Commands { with_checksums } => {
                self.write_commands(file, path, with_checksums, &mut progress).map_err(step("write"))
            }
        };
        let synced = written.and_then(|file| fsync::all(&file).map_err(step("fsync")));
        if synced.is_err() {
            // Remove the partial file. Ignore errors, because the save may have failed before creating it.
            let _ = std::fs::remove_file(path);
        }
        synced
    }

    /// Writes the snapshot to `temp` and renames it. `progress` receives the number of keys written so far.
    pub fn write(&self, temp: &Path, target: &SnapshotTarget, mut progress: impl FnMut(u64)) -> Result<(), SaveError> {
        let file = temp_files::create(temp, FileAccess::like(&target.path))
            .map_err(|error| SaveError::Open { temp: temp.to_owned(), error })?;
        let written = self.write_and_rename(file, temp, target, &mut progress);
        if written.is_err() {
            // Remove the partial file. Ignore errors, because the save may have failed before creating it.
            let _ = std::fs::remove_file(temp);
        }
        written
    }

    fn write_and_rename(
        &self,
        file: File,
        temp: &Path,
        target: &SnapshotTarget,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), SaveError> {
        let step = |step| move |error| SaveError::Write { step, error };
        let file = self.write_items(file, false, progress).map_err(step("rdbSaveRio"))?;
        fsync::all(&file).map_err(step("fsync"))?;
        // Keep the file open until it is renamed, because another process may clean up a temporary file that is not
        // held open.
        let renamed = target.install(temp);
        drop(file);
        renamed.map_err(|error| {
            if temp.exists() {
                SaveError::Move { temp: temp.to_owned(), target: target.path.clone(), error }
            } else {
                SaveError::Write { step: "fsyncFileDir", error }
            }
        })
    }

    /// Writes the snapshot for a diskless sync: the line `$EOF:<mark>`, the RDB data, then `mark` again.
    pub fn write_with_eof_mark(
        &self,
        out: &mut PipeWriter,
        mark: &[u8],
        filter: Filter,
        mut progress: impl FnMut(u64),
    ) -> io::Result<()> {
        out.write_all(&[b"$EOF:", mark, b"\r\n"].concat())?;
        self.write_to(&mut *out, false, filter, &mut progress)?;
        out.write_all(mark)
    }

    pub fn write_items(&self, file: File, aof_base: bool, progress: &mut dyn FnMut(u64)) -> io::Result<File> {
        Ok(self.write_to(self.sink(file), aof_base, Filter::default(), progress)?.into_file())
    }

    pub fn sink(&self, file: File) -> Sink {
        let output = ReclaimingFile { file, reclaimable: self.reclaimable.clone(), is_in_child: self.pages.is_some() };
        Sink { output, unsynced: 0, sync_every: self.sync_every }
    }

    /// Returns the size of the snapshot's file. This encodes all data.
    pub fn file_size(&self) -> io::Result<u64> {
        Ok(self.write_to(ByteCounter(0), false, Filter::default(), &mut |_| {})?.0)
    }

    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        self.write_to(Vec::new(), false, Filter::default(), &mut |_| {})
    }

    fn write_to<W: Write>(
        &self,
        sink: W,
        aof_base: bool,
        filter: Filter,
        progress: &mut dyn FnMut(u64),
    ) -> io::Result<W> {
        let mut options = self.options;
        if filter.for_valkey {
            options.version = VALKEY_VERSION;
        }
        let mut writer = Writer::new(sink, options);
        let saved = self.saved.as_ref().filter(|_| !aof_base);
        let replication = saved.map(|saved| ReplicationAux {
            stream_db: i64::from(saved.stream_db),
            id: saved.id.as_str(),
            offset: saved.offset as i64,
        });
        writer.aux_fields(&AuxFields {
            redis_version: REDIS_VERSION,
            created: self.created,
            used_memory: self.used_memory,
            replication,
            aof_base,
        })?;
        if saved.is_some() && self.has_diverged {
            writer.aux(b"repl-diverged", b"1")?;
        }
        self.group.iter().try_for_each(|id| writer.aux(b"ack-group-id", id.to_string().as_bytes()))?;
        self.slot_records
            .iter()
            .try_for_each(|record| writer.aux(redstart_store::rdb::SLOT_IMPORT_FIELD, record.as_bytes()))?;
        self.origin.iter().try_for_each(|origin| writer.aux(redstart_store::rdb::ORIGIN_FIELD, origin.as_bytes()))?;
        for db in &self.flushed_dbs {
            writer.aux(redstart_store::rdb::FLUSHED_DB_FIELD, db.to_string().as_bytes())?;
        }
        if !filter.exclude_functions {
            self.libraries.iter().try_for_each(|library| writer.function(&library.code))?;
        }
        // Valkey's search module has a format of its own, so Valkey would reject the whole file.
        let modules = (!filter.exclude_data && !filter.for_valkey).then_some(self.modules);
        modules.iter().try_for_each(|state| state.save(AuxPosition::BeforeKeys, &mut writer))?;
        let mut delay = KeyDelay::new(self.key_delay);
        let dbs = if filter.exclude_data { &[] } else { self.ks.dbs() };
        for (id, db) in dbs.iter().enumerate() {
            writer.begin_db(id as u64, db.len() as u64, db.volatile() as u64)?;
            for entry in db.entries.iter_by_address() {
                writer.entry(
                    entry.key(),
                    entry.view(&mut ValueBuf::new()),
                    entry.expires_at(),
                    self.access_of(entry),
                )?;
                // SAFETY: a child writes one snapshot, which reads each value once.
                #[allow(unsafe_code)]
                unsafe {
                    self.release(entry)
                };
                delay.pause();
                if let Some(done) = writer.progress_every(REPORT_KEYS, REPORT_BYTES) {
                    progress(done.keys);
                }
            }
        }
        modules.iter().try_for_each(|state| state.save(AuxPosition::AfterKeys, &mut writer))?;
        progress(writer.progress().keys);
        Ok(writer.finish()?.0)
    }

    pub fn access_of(&self, entry: EntryRef<'_>) -> Option<Access> {
        let bits = entry.access();
        match self.saved_access {
            SavedAccess::Nothing => None,
            SavedAccess::Idle => Some(Access::Idle(self.ks.access.idle_seconds(bits) as u64)),
            SavedAccess::Frequency => Some(Access::Frequency(self.ks.access.frequency(bits).min(255) as u8)),
        }
    }
}

/// Creates a data file, replacing any leftover at `path`. A link at `path` is removed without affecting its target.
pub(super) fn create(path: &Path, access: &FileAccess) -> io::Result<File> {
    match access.create_new(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            std::fs::remove_file(path)?;
            access.create_new(path)
        }
        other => other,
    }
}

/// A file writer that fsyncs every `sync_every` bytes, or never if that is 0.
pub(super) struct Sink {
    output: ReclaimingFile,
    unsynced: u64,
    sync_every: u64,
}

impl Sink {
    pub fn into_file(self) -> File {
        self.output.file
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.output.write(bytes)?;
        self.unsynced += written as u64;
        if self.sync_every > 0 && self.unsynced >= self.sync_every {
            self.unsynced = 0;
            fsync::data(&self.output.file)?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Per-key delay that tests use to slow down saving and loading (`rdb-key-save-delay`, `key-load-delay`). A load
/// also applies it to each slice of building search indexes.
pub(super) struct KeyDelay {
    delay: i32,
    rng: Rng,
}

impl KeyDelay {
    pub fn new(delay: i32) -> KeyDelay {
        KeyDelay { delay, rng: Rng::new(std::process::id() as u64) }
    }

    #[inline]
    pub fn pause(&mut self) {
        let micros = match self.delay {
            0 => return,
            delay @ 1.. => delay as u64,
            one_in => (self.rng.below(one_in.unsigned_abs() as u64) == 0) as u64,
        };
        if micros > 0 {
            std::thread::sleep(Duration::from_micros(micros));
        }
    }
}

/// The reason that a save failed.
#[derive(Debug)]
pub(super) enum SaveError {
    Open {
        temp: PathBuf,
        error: io::Error,
    },
    Write {
        step: &'static str,
        error: io::Error,
    },
    Move {
        temp: PathBuf,
        target: PathBuf,
        error: io::Error,
    },
    /// A load is in progress, so memory holds only part of the data that is on disk.
    Loading,
}

impl fmt::Display for SaveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SaveError::Open { temp, error } => write!(
                f,
                "Failed opening the temp RDB file {} in the directory {}: {}",
                name(temp),
                files::parent_dir(temp).display(),
                reason(error)
            ),
            SaveError::Write { step, error } => write!(f, "Write error saving DB on disk({step}): {}", reason(error)),
            SaveError::Move { temp, target, error } => write!(
                f,
                "Error moving temp DB file {} to {} in the directory {}: {}",
                name(temp),
                name(target),
                files::parent_dir(target).display(),
                reason(error)
            ),
            SaveError::Loading => write!(f, "Can't save while the dataset is still loading"),
        }
    }
}

fn name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

impl Identity {
    /// Returns the path of a temporary file in the data directory, named with `before`, the process id and `after`.
    pub(crate) fn temp_path(&self, config: &Config, before: &str, pid: u32, after: &str) -> PathBuf {
        self.temp_names.path(&config.data_dir(), (before, after), pid)
    }

    /// Returns the path of the temporary RDB file of process `pid`.
    pub(super) fn temp_file(&self, config: &Config, pid: u32) -> PathBuf {
        self.temp_path(config, "temp-", pid, ".rdb")
    }
}

impl Server {
    /// Marks a running BGSAVE as outdated, so that its success does not reduce the dirty counter. Call this when a
    /// later save has covered its changes, or when a restart would no longer load its file. If replicas are waiting for
    /// that file, the child is stopped, because they would otherwise be sent the wrong file.
    pub(crate) fn invalidate_running_bgsave(&mut self) {
        if let Some(ChildPurpose::Snapshot { dirty_at_start, .. }) =
            self.persistence.child.as_mut().map(|child| &mut child.purpose)
        {
            *dirty_at_start = 0;
            if self.replication.replicas.wait_for_file() {
                self.persistence.stop_save_child(&self.bio);
            }
        }
    }

    /// Saves in the foreground, for SAVE, shutdown, FLUSHALL and DEBUG RELOAD. Logs the outcome, and also returns any
    /// error to the caller.
    pub fn save_now(&mut self) -> Result<(), String> {
        let _exempt = fsync::allow(Exemption::Command);
        self.persistence.aof.finish_history_removal(&self.bio);
        let temp = self.identity.temp_file(&self.config, std::process::id());
        if self.persistence.aof.state() != aof::State::On {
            // The update may install a base file, which changes how the snapshot relates to the AOF.
            self.wait_for_aof_update();
        }
        let target = self.persistence.aof.snapshot_target(&self.config, self.exec.dirty);
        signals::set_temp_file(Some(&temp));
        let saved = match self.persistence.loading {
            Some(_) => Err(SaveError::Loading),
            None => Snapshot::of(self).write(&temp, &target, |_| notify::extend_timeout()),
        };
        signals::set_temp_file(None);
        self.persistence.aof.list_kept_copies(&self.config);
        if let Err(error) = saved {
            log::warn!("{error}");
            return Err(error.to_string());
        }
        log::info!("DB saved on disk");
        self.persistence.aof.on_saved(std::mem::take(&mut self.exec.dirty));
        self.invalidate_running_bgsave();
        self.persistence.record_save_success();
        self.update_disk_error_flag();
        Ok(())
    }
}
