//! Loading of RDB data: at startup, for DEBUG RELOAD, as an AOF base (`aof::load`), and in a full sync (`sync`).
//!
//! Inserts the entries into the databases, periodically serves clients, and updates the loading statistics for INFO.
//! Corruption is reported with its location and cause, and the file is not modified.
//!
//! Invariants: a startup load either completes or fails. While `Persistence::loading` is set, no key expires and
//! nothing is saved. It stays set if a shutdown interrupts the load.
//!
//! Counterpart in C Redis: `rdbLoadRioWithLoadingCtx`, `rdbLoadProgressCallback`.

pub(crate) mod batch;
mod strings;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::progress::{Amount, ProgressLog};
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::group;
use redstart_modules::state::LoadedState;
use redstart_os::sys::alloc::prefault::Prefault;
use redstart_os::sys::log::{REDACTED, hides_user_data, user_data};
use redstart_os::sys::{alloc, clock, notify, preload};
use redstart_store::call::DbId;
use redstart_store::call::effects::{PropagationBuffer, Targets};
use redstart_store::config::Config;
use redstart_store::keyspace::{Db, Keyspace};
use redstart_store::rdb::{
    Checksum, Entry, Item, KeyCounts, Loaded, RdbError, RdbErrorKind, ReadOptions, Reader, type_name,
};
use redstart_store::value::Value;

use self::batch::Batch;
use super::rdb::KeyDelay;
use crate::Server;
use crate::cluster::slot_records::{self, SlotRecords};
use crate::exec::checks::SlowPathFlags;
use crate::exec::propagate::Wrap;
use crate::keys::expire::sweep_all_stale_expires;
use crate::modules;
use crate::persistence::{DataSource, Persistence};
use crate::scripting::functions::Functions;

/// A collection with at most this many bytes in the input has too few elements for an arena of its own.
const SMALL_OBJECT_BYTES: u64 = 2 << 10;

/// Progress of a load. The public fields hold the values of the INFO fields of the same name.
#[derive(Clone, Copy, Debug)]
pub struct Loading {
    /// When loading started, in Unix seconds.
    pub loading_start_time: i64,
    pub loading_total_bytes: u64,
    pub loading_loaded_bytes: u64,
    /// Memory usage of the server that wrote the file, or 0 if not known yet.
    pub loading_rdb_used_mem: u64,
    keys: KeyCounts,
    log: ProgressLog,
}

impl Loading {
    fn log_progress(&mut self) {
        let amount = progress_amount(self.loading_loaded_bytes, self.loading_total_bytes, self.keys);
        if let Some(progress) = self.log.line(clock::monotonic_ns() / 1_000_000, amount) {
            log::info!("Loading the dataset: {progress}");
        }
    }
}

/// Returns the progress through RDB data: in bytes, or in keys if the size is unknown (0), as in a diskless full sync.
pub(crate) fn progress_amount(bytes: u64, size: u64, keys: KeyCounts) -> Amount {
    match size {
        0 => Amount::Keys { done: keys.read, total: keys.announced },
        total => Amount::Bytes { done: bytes, total },
    }
}

/// The reason that a load ended early.
pub(super) enum LoadAbort {
    Corrupt(RdbError),
    /// The file is invalid, and the details have already been logged.
    Reported,
    /// The file cannot be loaded for the given reason, such as contents that this server does not support.
    Unloadable(String),
    /// The server is shutting down, and `EventLoop::exit` is set.
    Exit,
}

impl From<RdbError> for LoadAbort {
    fn from(mut error: RdbError) -> LoadAbort {
        if error.key.is_some() && hides_user_data() {
            error = error.with_key(REDACTED.as_bytes());
        }
        LoadAbort::Corrupt(error)
    }
}

impl LoadAbort {
    /// Returns the error message, or `None` if there is nothing left to report.
    pub fn into_message(self) -> Option<String> {
        match self {
            LoadAbort::Corrupt(error) => Some(error.to_string()),
            LoadAbort::Unloadable(text) => Some(text),
            LoadAbort::Reported | LoadAbort::Exit => None,
        }
    }

    /// Logs the error. `file` is the source of the data, if it was a file.
    pub(super) fn report<R: Read>(&self, file: Option<&Path>, reader: &Reader<R>) {
        match self {
            LoadAbort::Corrupt(error) => report_damage(file, reader, error),
            LoadAbort::Unloadable(text) => log::warn!("{text}"),
            LoadAbort::Reported | LoadAbort::Exit => {}
        }
    }
}

/// Options for loading RDB data.
#[derive(Clone, Copy)]
pub(super) struct LoadMode {
    /// Loaded keys replace existing ones. Otherwise a duplicate key counts as corruption.
    pub merge: bool,
    /// Serve clients during the load. Must be false if a client's command performs the load.
    pub serve: bool,
    /// Load keys even if they have already expired.
    pub keep_expired: bool,
    /// Propagate a deletion for each expired key that the load skips, because replicas may still have that key.
    pub propagate_expired: bool,
    /// The data is a full sync.
    pub from_master: bool,
}

impl LoadMode {
    /// Returns the number of databases that the data may use.
    fn databases(self, srv: &Server) -> usize {
        if self.from_master { srv.ks.selectable_databases } else { srv.ks.databases }
    }
}

/// The unparsed replication aux fields of an RDB file.
#[derive(Default)]
struct ReplAuxFields {
    id: Option<Vec<u8>>,
    offset: Option<Vec<u8>>,
    db: Option<Vec<u8>>,
}

/// State of an RDB load in progress.
pub(super) struct Loader {
    mode: LoadMode,
    /// Temporary databases that an async load fills while clients keep reading the server's own databases.
    pub temp_dbs: Option<Vec<Db>>,
    /// Temporary function libraries, used together with `temp_dbs`.
    pub temp_functions: Option<Functions>,
    /// The modules' state in the file. With `temp_dbs`, the caller installs it together with the databases.
    pub modules: LoadedState,
    repl_aux: ReplAuxFields,
    /// The time against which expire times are checked: a loaded key with an earlier expire time counts as expired.
    now: Millis,
    db: usize,
    loaded: u64,
    expired: u64,
    empty: u64,
    delay: KeyDelay,
    /// The input offset at which the load next pauses to serve clients. `serve_every` is the interval in bytes.
    serve_at: u64,
    serve_every: u64,
}

impl Persistence {
    fn report_load_stats(&mut self, loader: &Loader) {
        let (loaded, expired, empty) = (loader.loaded, loader.expired, loader.empty);
        self.rdb_last_load_keys_loaded = loaded;
        self.rdb_last_load_keys_expired = expired;
        if empty > 0 {
            log::warn!(
                "Done loading RDB, keys loaded: {loaded}, keys expired: {expired}, empty keys skipped: {empty}."
            );
        } else {
            log::info!("Done loading RDB, keys loaded: {loaded}, keys expired: {expired}.");
        }
    }
}

pub(crate) fn read_options(ks: &Keyspace, config: &Config, size: Option<u64>) -> ReadOptions {
    ReadOptions {
        checksum: config.rdbchecksum && ks.settings.checksums,
        limit: size,
        limits: ks.settings.limits,
        ..ReadOptions::default()
    }
}

impl Server {
    /// Loads the snapshot at startup. Returns false if there is none.
    pub(super) fn load_snapshot(&mut self) -> Result<bool, String> {
        let began = clock::monotonic_ns();
        let path = self.config.snapshot_path();
        let replica = self.replication.is_replica();
        let mode = LoadMode {
            merge: false,
            serve: true,
            keep_expired: replica,
            propagate_expired: !replica,
            from_master: false,
        };
        if !replica {
            // Activate the replication backlog, so that it receives the deletions of keys that have expired since the
            // save.
            self.replication.backlog.activate();
        }
        let found = self.load_file(&path, mode)?;
        if self.persistence.loading.is_some() {
            return Ok(true);
        }
        self.persistence.evidence.snapshot_position = found.flatten();
        if found.is_some() {
            self.persistence.source = DataSource::Snapshot;
            let seconds = (clock::monotonic_ns() - began) as f64 / 1e9;
            log::info!("DB loaded from disk: {seconds:.3} seconds");
        }
        Ok(found.is_some())
    }

    /// Reloads the snapshot for DEBUG RELOAD. A missing file is an error.
    pub(super) fn reload(&mut self, merge: bool) -> Result<(), String> {
        let path = self.config.snapshot_path();
        // Keep expired keys, so that normal expiration deletes them shortly afterwards and propagates the DEL.
        let mode = LoadMode { merge, serve: false, keep_expired: true, propagate_expired: false, from_master: false };
        match self.load_file(&path, mode)? {
            Some(_) => Ok(()),
            None => Err(format!("there is no file {}", path.display())),
        }
    }

    /// Loads an RDB file. Returns `None` if the file does not exist. Otherwise returns `Some` with the replication id
    /// and offset stored in the file, if there are any.
    fn load_file(&mut self, path: &Path, mode: LoadMode) -> Result<Option<Option<RdbReplInfo>>, String> {
        let fatal = |error: io::Error| format!("Fatal error loading the DB: {}. Exiting.", reason(&error));
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(fatal)?,
        };
        let size = file.metadata().map_err(fatal)?.len();
        self.begin_loading(size);
        let mut loader = self.new_loader(mode);
        let mut reader = Reader::new(file, read_options(&self.ks, &self.config, Some(size)));
        match loader.run(self, &mut reader) {
            Ok(()) => {
                self.end_loading(&loader);
                Ok(Some(loader.saved()))
            }
            Err(LoadAbort::Exit) => Ok(Some(None)),
            Err(stop) => {
                self.clear_loading_state();
                stop.report(Some(path), &reader);
                Err("Terminating server after rdb file reading failure.".to_owned())
            }
        }
    }

    /// Loads the RDB preamble of an AOF file as part of a load in progress. Returns the offset at which the preamble
    /// ends.
    pub(super) fn load_preamble(&mut self, path: &Path, file: File, serve: bool) -> Result<u64, LoadAbort> {
        let size = file.metadata().map_err(|error| LoadAbort::Unloadable(reason(&error)))?.len();
        // Keep expired keys, because the commands after the preamble may still refer to them.
        let mut loader = self.new_loader(LoadMode {
            merge: false,
            serve,
            keep_expired: true,
            propagate_expired: false,
            from_master: false,
        });
        let mut reader = Reader::new(file, read_options(&self.ks, &self.config, Some(size)));
        match loader.run(self, &mut reader) {
            Ok(()) => {
                self.persistence.report_load_stats(&loader);
                Ok(reader.file_offset())
            }
            Err(LoadAbort::Exit) => Err(LoadAbort::Exit),
            Err(stop) => {
                stop.report(Some(path), &reader);
                Err(LoadAbort::Reported)
            }
        }
    }

    pub(super) fn new_loader(&self, mode: LoadMode) -> Loader {
        let serve_every = self.config.loading_process_events_interval_bytes.max(1);
        Loader {
            mode,
            temp_dbs: None,
            temp_functions: None,
            modules: self.subscribers.modules.begin_load(),
            repl_aux: ReplAuxFields::default(),
            now: self.clock.now(),
            db: 0,
            loaded: 0,
            expired: 0,
            empty: 0,
            delay: KeyDelay::new(self.config.key_load_delay),
            serve_at: serve_every,
            serve_every,
        }
    }

    /// Clears the loading state, whether or not the load has completed.
    pub(super) fn clear_loading_state(&mut self) {
        self.persistence.loading = None;
        self.persistence.async_loading = false;
        self.exec.set_flag(SlowPathFlags::LOADING, false);
        self.exec.set_flag(SlowPathFlags::ASYNC_LOADING, false);
        self.diagnostics.stalls.note_end_of_load();
        self.clock.refresh();
    }

    /// Records that `loaded` bytes have been loaded, and serves clients if `serve` is set.
    pub(super) fn loading_progress(&mut self, loaded: u64, serve: bool) -> Result<(), LoadAbort> {
        if let Some(loading) = &mut self.persistence.loading {
            loading.loading_loaded_bytes = loaded;
            loading.log_progress();
        }
        self.between_load_steps(serve)
    }

    /// Does the periodic work of a load, and serves clients if `serve` is set.
    fn between_load_steps(&mut self, serve: bool) -> Result<(), LoadAbort> {
        notify::extend_timeout();
        // A file may create and delete far more keys than remain at the end, so regularly purge deleted keys from the
        // expiry index.
        sweep_all_stale_expires(&mut self.ks);
        crate::diagnostics::metrics::poll(self);
        if serve {
            self.serve_while_loading();
            if self.event_loop.exit.is_some() {
                return Err(LoadAbort::Exit);
            }
        }
        Ok(())
    }

    pub(super) fn begin_loading(&mut self, size: u64) {
        self.clock.refresh();
        self.ks.access.tick(self.clock.steady());
        self.persistence.loading = Some(Loading {
            loading_start_time: self.clock.now().secs(),
            loading_total_bytes: size,
            loading_loaded_bytes: 0,
            loading_rdb_used_mem: 0,
            keys: KeyCounts::default(),
            log: ProgressLog::new(clock::monotonic_ns() / 1_000_000),
        });
        self.exec.set_flag(SlowPathFlags::LOADING, true);
    }

    pub(super) fn end_loading(&mut self, loader: &Loader) {
        self.persistence.report_load_stats(loader);
        self.clear_loading_state();
    }

    /// Runs one non-blocking event loop iteration during a load. Replies to pending commands and frees closing clients,
    /// but does not expire keys.
    fn serve_while_loading(&mut self) {
        self.run_iteration(0);
        self.flush_aof(true);
        self.write_replies();
        self.free_closing();
    }
}

/// Returns the reason that a server with `databases` databases cannot load `item`, or `None` if it can.
pub(super) fn unloadable_reason(item: &Item<'_>, databases: usize) -> Option<String> {
    match item {
        Item::SelectDb(id) => (*id >= databases as u64).then(|| {
            format!(
                "FATAL: The data file uses more than {databases} databases. Raise 'databases', or 'cluster-databases' \
                 in cluster mode. Exiting"
            )
        }),
        Item::Unsupported { key, module, .. } => {
            let (key, module) = (user_data(key.escape_ascii()), module.escape_ascii());
            Some(format!("Key '{key}' is of the module type '{module}', which this server cannot load"))
        }
        Item::ModuleAux { module, is_optional: false } => {
            let name = module.escape_ascii();
            Some(format!("Cannot load the RDB file: it has auxiliary data of the unknown module '{name}'"))
        }
        _ => None,
    }
}

/// Pages that are shared with a child process must not be copied, and a server above `maxmemory` has none to spare.
#[inline]
fn may_prefault(srv: &Server) -> bool {
    let limit = srv.config.maxmemory;
    srv.persistence.child.is_none() && (limit == 0 || alloc::used_memory() as u64 <= limit)
}

impl Loader {
    pub(super) fn run<R: Read>(&mut self, srv: &mut Server, reader: &mut Reader<R>) -> Result<(), LoadAbort> {
        self.run_with_keepalive(srv, reader, |_| {})
    }

    /// Like [`Loader::run`], but calls `keepalive` regularly during the steps that do not read the input.
    pub(super) fn run_with_keepalive<R: Read>(
        &mut self,
        srv: &mut Server,
        reader: &mut Reader<R>,
        keepalive: fn(&mut R),
    ) -> Result<(), LoadAbort> {
        if self.temp_dbs.is_none() && !(self.mode.from_master && srv.config.replica_lazy_flush) {
            self.await_flushed_memory(srv, || keepalive(reader.input()))?;
        }
        srv.ks.set_loading(self.temp_dbs.is_none());
        let result = self.read_items(srv, reader).and_then(|()| self.build_indexes(srv, reader, keepalive));
        srv.ks.set_loading(false);
        srv.subscribers.deliver(&mut srv.ks);
        if result.is_ok() && self.temp_dbs.is_none() {
            modules::install(srv, std::mem::take(&mut self.modules));
        }
        result
    }

    /// Waits until the background thread has freed the previous dataset, so that the new one can reuse its memory.
    fn await_flushed_memory(&self, srv: &mut Server, mut keepalive: impl FnMut()) -> Result<(), LoadAbort> {
        /// Clients are served only after this time, so that replacing a small dataset causes no LOADING errors.
        const SERVE_AFTER_NS: u64 = 100_000_000;
        let (position, began) = (srv.bio.free_position(), clock::monotonic_ns());
        while !srv.bio.has_freed(position) {
            std::thread::sleep(std::time::Duration::from_millis(1));
            if clock::monotonic_ns() - began > SERVE_AFTER_NS {
                keepalive();
                srv.between_load_steps(self.mode.serve)?;
            }
        }
        Ok(())
    }

    /// Indexes the loaded keys for the file's search indexes, and serves clients meanwhile.
    fn build_indexes<R: Read>(
        &mut self,
        srv: &mut Server,
        reader: &mut Reader<R>,
        keepalive: fn(&mut R),
    ) -> Result<(), LoadAbort> {
        let now_ms = || clock::monotonic_ns() / 1_000_000;
        let (mut current_task, mut progress_log) = ("", ProgressLog::new(now_ms()));
        loop {
            let dbs = self.temp_dbs.as_deref().unwrap_or(srv.ks.dbs());
            if self.modules.build(dbs, clock::monotonic_ns) {
                self.modules.take_warnings().iter().for_each(|warning| log::warn!("{warning}"));
                srv.persistence.is_load_incomplete |= self.modules.is_incomplete();
                return Ok(());
            }
            let (task, amount) = self.modules.progress(dbs);
            if task != current_task {
                (current_task, progress_log) = (task, ProgressLog::new(now_ms()));
            }
            if let Some(progress) = progress_log.line(now_ms(), amount) {
                log::info!("{task}: {progress}");
            }
            if let Some(loading) = &mut srv.persistence.loading {
                loading.loading_loaded_bytes = reader.file_offset();
            }
            self.delay.pause();
            keepalive(reader.input());
            srv.between_load_steps(self.mode.serve)?;
        }
    }

    fn read_items<R: Read>(&mut self, srv: &mut Server, reader: &mut Reader<R>) -> Result<(), LoadAbort> {
        reader.header()?;
        let mut migrations = SlotRecords::default();
        let (mut batch, mut prefault) = (Batch::default(), Prefault::new(srv.stats.peak_memory));
        loop {
            let strings = if batch.is_empty() { self.load_strings(srv, reader)? } else { 0 };
            let item_start = reader.offset();
            let item = self.next_item(srv, reader)?;
            let is_object = matches!(item, Item::Entry(Entry { value: Loaded::Object(_), .. }));
            if !matches!(item, Item::Entry(_)) {
                prefault.interrupt();
                self.insert_batch(srv, &mut batch)?;
            }
            match item {
                Item::Entry(entry) => {
                    self.add_entry(srv, entry, &mut batch);
                    batch.set_last_offset(reader.offset());
                    self.delay.pause();
                }
                Item::ModuleRecord { record, .. } => {
                    self.modules.add_record(record);
                    preload::start(self.modules.preload());
                }
                Item::Aux { name, value } if self.modules.add_aux_field(name, value) => {}
                Item::Aux { name, value } => {
                    migrations.read_aux_field(name, value);
                    self.aux(srv, name, value);
                }
                Item::SelectDb(id) if id < self.mode.databases(srv) as u64 => {
                    srv.ks.database(id).into_iter().for_each(|db| self.select(srv, db));
                }
                Item::ResizeDb { keys, .. } => {
                    self.target(srv).entries.reserve(keys as usize);
                    srv.huge_pages.on_table_reserved(keys, srv.config.huge_pages && srv.persistence.child.is_none());
                }
                Item::EmptyKey { key } => {
                    self.empty += 1;
                    log::warn!("Loading the RDB, skipping empty key: {}", user_data(key.escape_ascii()));
                }
                Item::Function(code) => self.load_library(srv, code)?,
                Item::Eof(checksum) => {
                    if checksum == Checksum::NotWritten {
                        log::warn!("RDB file was saved with checksum disabled: no check performed.");
                    }
                    reader.warnings().for_each(|warning| log::warn!("{warning}"));
                    slot_records::install(srv, migrations);
                    return Ok(());
                }
                Item::ModuleAux { module, is_optional: true } => {
                    log::info!("Skipping the RDB record of the module type '{}'", module.escape_ascii());
                }
                item @ (Item::SelectDb(_) | Item::Unsupported { .. } | Item::ModuleAux { .. }) => {
                    let reason = unloadable_reason(&item, self.mode.databases(srv));
                    return Err(LoadAbort::Unloadable(reason.unwrap_or_default()));
                }
            }
            if is_object && reader.offset() - item_start > SMALL_OBJECT_BYTES || !may_prefault(srv) {
                prefault.interrupt();
            }
            prefault.advance();
            // After many strings, more are likely to follow. Mixed types load faster in full batches.
            if strings >= batch::KEYS {
                self.insert_batch(srv, &mut batch)?;
            }
            self.after_item(srv, reader, &mut batch)?;
        }
    }

    fn load_library(&mut self, srv: &mut Server, code: &[u8]) -> Result<(), LoadAbort> {
        srv.load_saved_library(code, self.mode.merge, self.temp_functions.as_mut()).map_err(|error| {
            let why = error.message();
            let why = why.trim_prefix(b"ERR ");
            LoadAbort::Unloadable(format!("Failed loading a function library: {}", why.escape_ascii()))
        })
    }

    /// Reads the next item, and serves clients meanwhile if the item is large.
    #[inline(always)]
    fn next_item<'r, R: Read>(&self, srv: &mut Server, reader: &'r mut Reader<R>) -> Result<Item<'r>, LoadAbort> {
        let mut served_at = reader.offset();
        // The position in a compressed file is known only between items.
        let file_offset = reader.is_compressed().then(|| reader.file_offset());
        let item = reader.next_item_observed(&mut |offset| {
            if offset - served_at < self.serve_every {
                return Ok(());
            }
            served_at = offset;
            let served = srv.loading_progress(file_offset.unwrap_or(offset), self.mode.serve);
            served.map_err(|_| io::Error::other("the server is shutting down"))
        });
        item.map_err(|error| if srv.event_loop.exit.is_some() { LoadAbort::Exit } else { error.into() })
    }

    /// Returns the replication id and offset stored in the RDB file, if they allow a partial resync.
    pub fn saved(&self) -> Option<RdbReplInfo> {
        let ReplAuxFields { id, offset, db } = &self.repl_aux;
        RdbReplInfo::parse(id.as_deref(), offset.as_deref(), db.as_deref())
    }

    /// Returns the database that is selected in the replication stream at the point of the snapshot.
    pub fn stream_db(&self) -> Option<u32> {
        self.repl_aux.db.as_deref().and_then(num::parse_u64).and_then(|db| u32::try_from(db).ok())
    }

    fn select(&mut self, srv: &mut Server, db: DbId) {
        self.db = db.0 as usize;
        if let Some(temp_dbs) = &mut self.temp_dbs {
            temp_dbs.extend(srv.ks.dbs().iter().skip(temp_dbs.len()).map(Db::empty_like));
        }
    }

    /// Returns the database that is being filled.
    #[inline]
    fn target<'s>(&'s mut self, srv: &'s mut Server) -> &'s mut Db {
        match &mut self.temp_dbs {
            Some(temp_dbs) => &mut temp_dbs[self.db],
            None => srv.ks.db_for_loading(DbId(self.db as u32)),
        }
    }

    #[inline]
    fn skips_as_expired(&self, expire: Option<Millis>) -> bool {
        !self.mode.keep_expired && expire.is_some_and(|at| at < self.now)
    }

    fn on_expired_key(&mut self, srv: &mut Server, key: &[u8]) {
        self.expired += 1;
        if self.mode.propagate_expired {
            let name: &[u8] = if srv.config.lazyfree_lazy_expire { b"UNLINK" } else { b"DEL" };
            let mut ops = PropagationBuffer::default();
            ops.push(DbId(self.db as u32), Targets::REPLICAS, [name, key].into_iter());
            srv.feed_replicas(&ops, Wrap::Never);
        }
    }

    /// Adds an entry of the current database to `batch`, unless the entry has expired.
    #[inline]
    fn add_entry(&mut self, srv: &mut Server, entry: Entry<'_>, batch: &mut Batch) {
        if entry.is_repaired {
            let key = user_data(entry.key.escape_ascii());
            log::warn!("The stored length of the stream '{key}' is wrong. Using the actual number of entries.");
        }
        if self.skips_as_expired(entry.expire) {
            return self.on_expired_key(srv, entry.key);
        }
        if let Loaded::Object(object) = &entry.value
            && let Value::Module(value) = &**object
            && let Some(warning) = value.load_warning()
        {
            log::warn!("Repaired the key '{}': {warning}.", user_data(entry.key.escape_ascii()));
        }
        let access = batch::access_bits(&srv.ks.access, &entry);
        self.loaded += 1;
        batch.push(&self.temp_dbs.as_deref().unwrap_or(srv.ks.dbs())[self.db], entry, access);
    }

    /// Inserts the batch's keys into the current database. Fails if a key is a duplicate and merging is off.
    fn insert_batch(&mut self, srv: &mut Server, batch: &mut Batch) -> Result<(), RdbError> {
        if batch.is_empty() {
            return Ok(());
        }
        let (now, db, merge) = (self.now, self.db as u64, self.mode.merge);
        match batch.insert_into(self.target(srv), now) {
            Some((key, offset)) if !merge => {
                Err(RdbError { offset, kind: RdbErrorKind::DuplicateKey { db }, key: Some(key.into()) })
            }
            _ => Ok(()),
        }
    }

    /// Inserts a full batch, and serves clients if that is due.
    #[inline]
    fn after_item<R: Read>(
        &mut self,
        srv: &mut Server,
        reader: &Reader<R>,
        batch: &mut Batch,
    ) -> Result<(), LoadAbort> {
        let offset = reader.offset();
        if batch.is_full() || offset >= self.serve_at {
            self.insert_batch(srv, batch)?;
        }
        if offset < self.serve_at {
            return Ok(());
        }
        self.serve_at = offset + self.serve_every;
        if let Some(loading) = &mut srv.persistence.loading {
            loading.keys = reader.key_counts();
        }
        srv.loading_progress(reader.file_offset(), self.mode.serve)
    }

    /// Handles an aux field of the RDB file, which is a name-value pair of metadata.
    fn aux(&mut self, srv: &mut Server, name: &[u8], value: &[u8]) {
        let number = || num::parse_i64(value).unwrap_or(0);
        match name {
            // Names that start with `%` mark informational fields, which are logged.
            [b'%', ..] => log::info!("RDB '{}': {}", name.escape_ascii(), value.escape_ascii()),
            b"redis-ver" | b"valkey-ver" => log::info!("Loading RDB produced by version {}", value.escape_ascii()),
            b"ctime" => {
                srv.persistence.loaded_rdb_time = Some(number());
                log::info!("RDB age {} seconds", (srv.clock.now().secs() - number()).max(0));
            }
            b"used-mem" => {
                let bytes = number().max(0);
                log::info!("RDB memory usage when created {:.2} Mb", bytes as f64 / (1 << 20) as f64);
                if let Some(loading) = &mut srv.persistence.loading {
                    loading.loading_rdb_used_mem = bytes as u64;
                }
            }
            b"aof-base" if number() != 0 => log::info!("RDB is base AOF"),
            b"repl-stream-db" => self.repl_aux.db = Some(value.to_vec()),
            b"repl-id" => self.repl_aux.id = Some(value.to_vec()),
            b"repl-diverged" => srv.persistence.aof.differs_from_stream = true,
            b"ack-group-id" => srv.replication.group.snapshot_group = group::parse(value),
            b"repl-offset" => self.repl_aux.offset = Some(value.to_vec()),
            b"redis-bits" | b"aof-base" => {}
            _ => log::trace!("Unrecognized RDB AUX field: '{}'", name.escape_ascii()),
        }
    }
}

/// Logs the location and cause of an RDB error. Also logs the lines that Redis logs, because external scripts match
/// them.
fn report_damage<R: Read>(file: Option<&Path>, reader: &Reader<R>, error: &RdbError) {
    match &error.kind {
        RdbErrorKind::WrongChecksum { stored, computed } => {
            log::warn!("Wrong RDB checksum expected: ({computed:x}) but got ({stored:x}). Aborting now.");
            log::warn!("RDB CRC error");
        }
        RdbErrorKind::ShortRead | RdbErrorKind::OutOfMemory(_) => {
            log::warn!("Short read or OOM loading DB. Unrecoverable error, aborting now.");
        }
        RdbErrorKind::BadSignature(_) => log::warn!("Wrong signature trying to load DB from file"),
        RdbErrorKind::UnsupportedVersion(version) => log::warn!("Can't handle RDB format version {version}"),
        _ => {}
    }
    log::warn!("Internal error in RDB reading offset {}: {}", error.offset, error.cause());
    log::warn!("--- RDB ERROR DETECTED ---");
    log::warn!("[offset {}] {}", error.offset, error.cause());
    log::warn!("[additional info] While doing: {}", reader.phase().name());
    // The loader detects a duplicate key after the reader has moved on to other keys.
    let is_duplicate = matches!(error.kind, RdbErrorKind::DuplicateKey { .. });
    if let Some((code, _)) = reader.current_entry().filter(|_| !is_duplicate) {
        if let Some(key) = &error.key {
            log::warn!("[additional info] Reading key '{}'", key.escape_ascii());
        }
        log::warn!("[additional info] Reading type {code} ({})", type_name(code).unwrap_or("unknown"));
    }
    if let Some(path) = file {
        log::warn!("The file {} was not changed.", path.display());
    }
}
