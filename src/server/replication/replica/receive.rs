//! Receiving and loading the RDB of a full sync.
//!
//! The RDB is either written to a file and then loaded, or loaded directly from the socket (`repl-diskless-load`). The
//! old dataset is discarded as late as possible.
//!
//! Invariants: a file is loaded only after it has been validated to its end (`validate`); until then the old dataset
//! stays in memory and on disk. A file that failed to load never replaces the snapshot. With `swapdb`, the old dataset
//! stays until the new one is complete. No input from the master terminates the server.
//!
//! Counterpart in C Redis: `readSyncBulkPayload`, `replicationAttachToNewMaster`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::progress::ProgressLog;
use redstart_coordination::repl::replica::transfer::Kind;
use redstart_coordination::repl::replica::{LoadError, LoadFailure};
use redstart_os::sys::bio::Bio;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::temp_files;
use redstart_store::call::Effects;
use redstart_store::config::Config;
use redstart_store::config::values::ReplDisklessLoad;
use redstart_store::keyspace::Db;
use redstart_store::rdb::ReadOptions;

use super::base_copy::{self, BaseCopy};
use super::presync_save::PendingLoad;
use super::socket_reader::SocketPayloadReader;
use super::validate::RdbValidator;
use super::{LinkState, seconds};
use crate::Server;
use crate::persistence::Persistence;
use crate::persistence::aof::{ReclaimingFile, ReplacedData};
use crate::persistence::load::progress_amount;
use crate::persistence::load::read_options;
use crate::persistence::sync::{LoadTarget, LoadedDataset, SyncLoadError, ValidatedRdb, ValidationDepth};
use crate::replication::Replication;
use crate::runtime::links::Released;
use crate::scripting::functions::Functions;

/// An RDB that is being received into a temporary file.
pub(super) struct IncomingRdb {
    path: PathBuf,
    file: ReclaimingFile,
    len: u64,
    validator: RdbValidator,
    log: ProgressLog,
    pending_load: Option<PendingLoad>,
}

impl IncomingRdb {
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.file.write_all(bytes).map_err(|error| {
            let why = reason(&error);
            format!("Cannot write the master's snapshot to disk: {why}")
        })?;
        self.len += bytes.len() as u64;
        self.validator.on_grown(self.len);
        Ok(())
    }

    /// Notifies the validator thread that the RDB file is fully received, and returns its result. Returns `None` while
    /// the thread is still reading or fsyncing the file.
    pub fn poll_complete(&mut self) -> Option<Result<ValidatedRdb, SyncLoadError>> {
        // This runs on every poll. Notifying the validator more than once is harmless.
        self.validator.on_complete(self.len);
        self.validator.poll_result()
    }

    /// Logs the progress of a long transfer. `size` is the RDB's length, or 0 if the master did not announce it.
    pub fn log_progress(&mut self, size: u64, now_ms: u64) {
        let amount = progress_amount(self.len, size, self.validator.key_counts());
        if let Some(progress) = self.log.line(now_ms, amount) {
            log::info!("MASTER <-> REPLICA sync: Receiving the RDB: {progress}");
        }
    }

    pub fn discard(self) {
        // The file is no longer needed, so a failure to remove it is ignored.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Persistence {
    /// Makes the snapshot the pre-sync copy, if that had to wait because the file system has no hard links.
    fn on_snapshot_outdated(&mut self, bio: &Bio, config: &Config) {
        self.aof.presync.rename_obsolete(bio, config, |path| path == config.snapshot_path());
    }

    /// Renames the received RDB file to the snapshot path. With `rdb-del-sync-files` and no persistence, removes the
    /// file instead.
    fn install_received_rdb(&mut self, bio: &Bio, config: &Config, path: &Path) {
        let no_persistence = config.save.is_empty() && !config.appendonly;
        if config.rdb_del_sync_files && no_persistence {
            log::info!("Deleting the master's RDB file, because persistence is off");
            let target = self.aof.unrelated_snapshot_target(config);
            target.keep_if_foreign();
            self.aof.list_kept_copies(config);
            for file in [path, &target.path] {
                // Ignore errors, because the file may not exist.
                let _ = std::fs::remove_file(file);
            }
            return;
        }
        self.stop_save_child(bio);
        self.aof.presync.sync_snapshot_copy(bio);
        // An enabled AOF gets the same data next, so the sync need not wait for the fsync of a relation.
        let target = match config.appendonly {
            true => self.aof.unrelated_snapshot_target(config),
            false => self.aof.snapshot_target(config, 0),
        };
        let installed = target.install(path);
        self.aof.list_kept_copies(config);
        if let Err(error) = &installed {
            log::warn!(
                "Failed trying to rename the temp DB into {} after a full sync: {}",
                config.dbfilename,
                reason(error)
            );
            // The dataset has already been loaded, so a failure to remove the file is ignored.
            let _ = std::fs::remove_file(path);
        }
    }
}

impl Replication {
    /// Returns true if the full sync in progress continues this server's replication history, so that the master has
    /// received every write that this server has.
    pub(super) fn is_only_behind_master(&self) -> bool {
        self.replica_state.as_ref().is_some_and(|replica| {
            replica.link.transfer_id() == Some(self.ids.id)
                && replica.link.transfer_offset().is_some_and(|offset| offset >= self.backlog.offset())
        })
    }

    fn incoming_rdb(&mut self) -> Option<&mut IncomingRdb> {
        self.replica_state.as_mut()?.receiving.as_mut()
    }

    pub(super) fn abort_transfer(&mut self) {
        if let Some(receiving) = self.replica_state.as_mut().and_then(|replica| replica.receiving.take()) {
            receiving.discard();
        }
    }
}

impl Server {
    pub(super) fn begin_transfer(&mut self, kind: Kind) {
        let target = self.diskless_target();
        super::write_log(&kind.log(target.is_some()));
        match target {
            Some(target) => self.load_rdb_from_socket(kind, target),
            None => self.open_transfer_file(kind.size()),
        }
    }

    /// Returns where a diskless load puts the data, or `None` if the RDB goes to a file first.
    fn diskless_target(&self) -> Option<LoadTarget> {
        match self.config.repl_diskless_load {
            ReplDisklessLoad::Disabled => None,
            ReplDisklessLoad::OnEmptyDb => (self.ks.total_keys() == 0).then_some(LoadTarget::InPlace),
            ReplDisklessLoad::Swapdb => {
                // If the master's replication id is unchanged, the old dataset is an earlier state of the master's
                // data. Clients may then read it during the load, as on a stale replica.
                let link = self.replication.replica_state.as_ref().map(|replica| &replica.link);
                let same = link.and_then(|link| link.transfer_id()) == Some(self.replication.ids.id);
                Some(LoadTarget::TempDbs { serve: same })
            }
        }
    }

    /// Returns true if a failed load would lose keys, function libraries or search indexes.
    fn has_data_to_lose(&self) -> bool {
        self.ks.total_keys() > 0
            || !self.functions.libraries().is_empty()
            || self.subscribers.modules.to_commands().next().is_some()
    }

    fn start_validator(&self, path: &Path, size: Option<u64>) -> io::Result<RdbValidator> {
        // Verify the checksum regardless of the configuration: this file comes from the network and replaces the
        // current dataset.
        let options = ReadOptions { checksum: true, ..read_options(&self.ks, &self.config, size) };
        let depth = if self.has_data_to_lose() { ValidationDepth::Values } else { ValidationDepth::Structure };
        RdbValidator::start(path, options, self.ks.selectable_databases, depth)
    }

    fn open_transfer_file(&mut self, size: Option<u64>) {
        let opened = self.create_incoming_rdb(|path| self.start_validator(path, size));
        let Some(replica) = &mut self.replication.replica_state else { return };
        match opened {
            Ok(receiving) => replica.receiving = Some(receiving),
            Err(error) => {
                let why = reason(&error);
                self.replication.transfer_failed(
                    &self.clock,
                    format!("Opening the temp file needed for MASTER <-> REPLICA synchronization: {why}"),
                );
            }
        }
    }

    fn create_incoming_rdb(
        &self,
        start_validator: impl FnOnce(&Path) -> io::Result<RdbValidator>,
    ) -> io::Result<IncomingRdb> {
        let path = self.identity.temp_path(
            &self.config,
            &format!("temp-{}.", seconds(self.clock.now())),
            std::process::id(),
            ".rdb",
        );
        self.persistence.aof.finish_history_removal(&self.bio);
        let file = temp_files::create(&path, FileAccess::like(&self.config.snapshot_path()))?;
        let file = ReclaimingFile { file, reclaimable: self.persistence.aof.reclaimable(), is_in_child: false };
        match start_validator(&path) {
            Ok(validator) => {
                let log = ProgressLog::new(self.clock.mono_us() / 1000);
                Ok(IncomingRdb { path, file, len: 0, validator, log, pending_load: None })
            }
            Err(error) => {
                // Remove the temporary file. Errors are ignored, because a leftover would be empty.
                let _ = std::fs::remove_file(&path);
                Err(error)
            }
        }
    }

    /// Handles the end of the RDB transfer from the master. The file is loaded once its validation has finished too.
    pub(super) fn end_transfer_file(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        if let Some(receiving) = &mut replica.receiving {
            receiving.validator.on_complete(receiving.len);
        }
        if let LinkState::Link(id) = replica.link_state {
            self.links.hold(id);
        }
    }

    /// Once the thread that validates the received RDB has a result, loads the RDB or fails the full sync. Called in
    /// every event loop iteration.
    pub(crate) fn poll_rdb_validator(&mut self) {
        let Some(receiving) = self.replication.incoming_rdb() else { return };
        let pending = match receiving.pending_load.take() {
            Some(pending) => Ok(pending),
            None => {
                let Some(mut result) = receiving.validator.poll_result() else { return };
                if result.is_ok() && receiving.validator.depth == ValidationDepth::Structure && self.has_data_to_lose()
                {
                    // Clients of a writable replica have added data since the transfer began.
                    let Err(error) = self.validate_again() else { return };
                    result =
                        Err((LoadFailure::Storage, format!("Cannot validate the MASTER's RDB: {}", reason(&error))));
                }
                result.map(|validated| PendingLoad { validated, save: self.begin_presync_save() })
            }
        };
        match pending {
            Ok(pending) if self.must_wait_for_save(pending.save) => {
                if let Some(receiving) = self.replication.incoming_rdb() {
                    receiving.pending_load = Some(pending);
                }
                return;
            }
            Ok(pending) => {
                self.end_presync_save(pending.save);
                self.load_received_file(&pending.validated);
            }
            Err(why) => self.replication.reject_received_rdb(&self.clock, why),
        }
        self.run_master_link_actions();
        // The start of the stream may have arrived together with the end of the RDB.
        self.process_master_link_input();
    }

    /// Restarts the validation of the completely received RDB.
    fn validate_again(&mut self) -> io::Result<()> {
        let Some((path, len)) = self.replication.incoming_rdb().map(|rdb| (rdb.path.clone(), rdb.len)) else {
            return Ok(());
        };
        let mut validator = self.start_validator(&path, Some(len))?;
        validator.on_complete(len);
        if let Some(receiving) = self.replication.incoming_rdb() {
            receiving.validator = validator;
        }
        Ok(())
    }

    fn load_received_file(&mut self, validated: &ValidatedRdb) {
        let Some(receiving) = self.replication.replica_state.as_mut().and_then(|replica| replica.receiving.take())
        else {
            return;
        };
        let result = self.load_master_rdb(&receiving, validated);
        if result.is_err() {
            // Loading failed and the error has been recorded, so remove the received file.
            let _ = std::fs::remove_file(&receiving.path);
        }
        let now = self.clock.steady();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.on_load_result(now, result);
        }
    }

    fn load_master_rdb(&mut self, file: &IncomingRdb, validated: &ValidatedRdb) -> Result<Option<u32>, LoadError> {
        let mut spare = Functions::default();
        for code in &validated.libraries {
            self.load_saved_library(code, false, Some(&mut spare)).map_err(|error| {
                let why = error.message().escape_ascii().to_string();
                let text = format!("Failed loading a function library of the MASTER: {why}");
                LoadError { why: LoadFailure::Corrupt, text, old_data_kept: true }
            })?;
        }
        drop(spare);
        let _exempt = fsync::allow(Exemption::ReplicaLoad);
        self.flush_for_full_sync();
        // The file can become the AOF base only if nothing follows the end of the RDB. At startup, such bytes would be
        // read as AOF commands.
        let suits_aof = self.config.appendonly && file.len == validated.len;
        let path = self.identity.temp_path(&self.config, "temp-rewriteaof-", std::process::id(), ".aof");
        let access = self.persistence.aof.next_file_access();
        let copy = suits_aof.then(|| BaseCopy::start(&file.path, path, access).inspect_err(base_copy::log_failure));
        let mut copy = copy.and_then(Result::ok);
        // Redis loads a small dataset without serving clients, so they never get a LOADING error for it. To match that,
        // wait here until the RDB is copied to the AOF base, instead of serving clients meanwhile.
        if let Some(copy) = copy.as_mut().filter(|_| file.len < self.config.loading_process_events_interval_bytes) {
            copy.wait();
        }
        let arrived = self.load_sync_file(&file.path, || copy.as_mut().is_none_or(BaseCopy::poll));
        self.persistence.on_snapshot_outdated(&self.bio, &self.config);
        let arrived = arrived.map_err(|failed| self.flush_after_failed_load(failed))?;
        self.persistence.install_received_rdb(&self.bio, &self.config, &file.path);
        if let Some(base) = copy.as_ref().and_then(BaseCopy::completed) {
            self.begin_aof_with(base);
        }
        self.persistence.aof.presync.on_sync_loaded(&self.ks, self.clock.now());
        Ok(arrived.stream_db)
    }

    /// Flushes the old dataset and discards all state that depends on its replication history.
    fn flush_for_full_sync(&mut self) {
        self.discard_repl_history();
        log::info!("MASTER <-> REPLICA sync: Flushing old data");
        self.flush_data_and_functions();
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
    }

    fn discard_repl_history(&mut self) {
        self.wait_for_aof_update();
        if self.sync_may_lose_keys() {
            let keys = self.ks.total_keys() as u64;
            let data = ReplacedData { time: self.clock.now().secs(), keys, memory: self.memory_report().dataset };
            self.persistence.aof.keep_presync_copy(&self.bio, &self.config, &self.identity.config_file, data, &self.ks);
        }
        self.persistence.aof.record_master(&self.config);
        if self.persistence.aof.is_on() {
            self.persistence.aof.annotate_full_sync(&self.replication, &self.config, &self.clock);
            self.stop_aof();
        }
        self.drop_replicas();
        self.replication.local_expires.clear(&self.bio);
        self.reset_fsynced_repl_offset();
        self.replication.backlog.deactivate();
    }

    fn flush_data_and_functions(&mut self) {
        let lazy = self.config.replica_lazy_flush;
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs().len(), lazy, &mut fx);
        self.functions.flush();
        fx.ops.clear();
        self.drain_server_side(&mut fx);
    }

    /// Flushes a partially loaded dataset and returns the corresponding error.
    fn flush_after_failed_load(&mut self, (why, text): SyncLoadError) -> LoadError {
        self.flush_data_and_functions();
        LoadError { why, text, old_data_kept: false }
    }

    /// Loads the RDB directly from the socket.
    fn load_rdb_from_socket(&mut self, kind: Kind, target: LoadTarget) {
        let _exempt = fsync::allow(Exemption::ReplicaLoad);
        let timeout_ms = u64::from(self.config.repl_timeout) * 1000;
        let Some(replica) = &mut self.replication.replica_state else { return };
        let Some(transfer) = replica.link.begin_diskless_load() else { return };
        let LinkState::Link(id) = replica.link_state else { return };
        let Some(Released { stream, unread, unsent }) = self.links.release(&mut self.net, id) else { return };
        replica.link_state = LinkState::None;
        let source = SocketPayloadReader::new(stream, unread, transfer, timeout_ms, self.start_aof_base_copy());
        let (size, save) = (kind.size(), self.begin_presync_save());
        if target == LoadTarget::InPlace {
            self.flush_for_full_sync();
        } else {
            log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        }
        let (mut source, mut loaded) =
            self.load_sync_stream(source, (size, None), target, SocketPayloadReader::send_keepalive, |srv, source| {
                source.send_keepalive();
                srv.poll_presync_save(save) && source.poll_copy_done()
            });
        self.end_presync_save(save);
        if loaded.is_ok()
            && let Err(error) = source.finish()
        {
            let text = format!("Replication stream's EOF marker is broken: {}", reason(&error));
            loaded = Err((LoadFailure::Corrupt, text));
        }
        if loaded.is_ok() && target != LoadTarget::InPlace && !save.is_saving && self.replication.is_replica() {
            // A writable replica may have made its first own change during the load.
            self.save_before_sync();
        }
        self.stats.net_repl_input_bytes += source.read;
        let copy = source.copy.take();
        let result = self.finish_diskless_load(loaded, target, copy.as_ref());
        // Remove the RDB copy's temporary name. If the copy became the AOF base, the AOF has its own hard link to it.
        copy.into_iter().for_each(IncomingRdb::discard);
        if let (Some(replica), Some(result)) = (&mut self.replication.replica_state, result) {
            let (stream, unread) = source.into_connection();
            replica.link_state = LinkState::Loaded(Released { stream, unread, unsent });
            replica.link.on_load_result(self.clock.steady(), result);
        }
    }

    /// With AOF enabled, creates a file that receives a copy of the RDB during a diskless load. The copy becomes the
    /// AOF base, which avoids a rewrite by a child process.
    fn start_aof_base_copy(&self) -> Option<IncomingRdb> {
        let begun = self.config.appendonly.then(|| self.create_incoming_rdb(RdbValidator::start_fsync_only))?;
        begun.inspect_err(|error| log::info!("Can't create a copy of the MASTER's RDB: {}", reason(error))).ok()
    }

    /// Installs the result of a diskless load as the dataset. Returns `None` if this server has been promoted in the
    /// meantime.
    fn finish_diskless_load(
        &mut self,
        loaded: Result<LoadedDataset, SyncLoadError>,
        target: LoadTarget,
        copy: Option<&IncomingRdb>,
    ) -> Option<Result<Option<u32>, LoadError>> {
        if self.replication.replica_state.is_none() && matches!(target, LoadTarget::TempDbs { .. }) {
            // The server was promoted during the load, and the writes made since then must not be lost.
            log::info!("MASTER <-> REPLICA sync: Discarding temporary DB, because this server is no longer a replica");
            return None;
        }
        let arrived = match (loaded, target) {
            (Ok(arrived), _) => arrived,
            (Err(failed), LoadTarget::InPlace) => return Some(Err(self.flush_after_failed_load(failed))),
            (Err((why, text)), LoadTarget::TempDbs { .. }) => {
                log::info!("MASTER <-> REPLICA sync: Discarding temporary DB in background");
                return Some(Err(LoadError { why, text, old_data_kept: true }));
            }
        };
        let (len, stream_db) = (arrived.len, arrived.stream_db);
        if let LoadTarget::TempDbs { .. } = target {
            self.swap_in(arrived);
        }
        if let Some(copy) = copy.filter(|copy| copy.len == len) {
            self.begin_aof_with(&copy.path);
        }
        self.persistence.aof.presync.on_sync_loaded(&self.ks, self.clock.now());
        Some(Ok(stream_db))
    }

    /// Replaces the old dataset with the one loaded into temporary databases.
    fn swap_in(&mut self, arrived: LoadedDataset) {
        self.discard_repl_history();
        self.persistence.on_snapshot_outdated(&self.bio, &self.config);
        log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
        let spare: Vec<Db> = arrived.temp_dbs.unwrap_or_default();
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs().len(), true, &mut fx);
        self.ks.install_loaded(spare);
        self.functions = arrived.temp_functions.unwrap_or_default();
        crate::modules::install(self, arrived.modules);
        fx.ops.clear();
        self.drain_server_side(&mut fx);
        self.signal_dataset_replaced();
        log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
    }
}
