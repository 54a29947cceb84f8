//! The data set that the master sends.
//!
//! *Duty:* receive it into a file and load that, or load it as it comes (`repl-diskless-load`); give way to it with the
//! old data set, no earlier than necessary. *Does not know:* the format, where the payload ends. *Invariants:* a file
//! is loaded only when it was read to its end and found good (`examine`), and until then the data set from before
//! stays, in memory and on disk; a file that could not be loaded never takes the place of the snapshot. With `swapdb`
//! the old data set stays until the new one is whole. Whatever comes, the server goes on. *Counterpart in C Redis:*
//! `readSyncBulkPayload`, `replicationAttachToNewMaster`.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::base_copy::{self, BaseCopy};
use super::socket_reader::SocketPayloadReader;
use super::validate::RdbValidator;
use super::{LinkState, seconds};
use crate::base::errors::reason;
use crate::call::Effects;
use crate::config::values::ReplDisklessLoad;
use crate::keyspace::Db;
use crate::rdb::ReadOptions;
use crate::repl::replica::transfer::Kind;
use crate::repl::replica::{LoadError, LoadFailure};
use crate::server::Server;
use crate::server::functions::Functions;
use crate::server::links::Released;
use crate::server::persistence::sync::{LoadTarget, LoadedDataset, SyncLoadError, ValidatedRdb};
use crate::sys::{files, temp_files};

/// As 7.0.15 makes the file; the umask says who may read it.
const FILE_MODE: u32 = 0o644;

/// A data set on its way into a file.
pub(super) struct IncomingRdb {
    path: PathBuf,
    file: File,
    len: u64,
    validator: RdbValidator,
}

impl IncomingRdb {
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.file.write_all(bytes).map_err(|error| {
            let why = reason(&error);
            format!("Write error or short write writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {why}")
        })?;
        self.len += bytes.len() as u64;
        self.validator.on_grown(self.len);
        Ok(())
    }

    /// All has come. `None`: it is still being read, or brought to disk.
    pub fn poll_complete(&mut self) -> Option<Result<ValidatedRdb, SyncLoadError>> {
        // Heard more than once, this changes nothing.
        self.validator.on_complete(self.len);
        self.validator.poll_result()
    }

    pub fn discard(self) {
        // Whatever else became of it, it is worth nothing.
        let _ = std::fs::remove_file(&self.path);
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

    /// Where a data set goes that is loaded as it comes; `None`: to a file first.
    fn diskless_target(&self) -> Option<LoadTarget> {
        match self.config.repl_diskless_load {
            ReplDisklessLoad::Disabled => None,
            ReplDisklessLoad::OnEmptyDb => (self.ks.total_keys() == 0).then_some(LoadTarget::InPlace),
            ReplDisklessLoad::Swapdb => {
                // What is here is an older state of the same history: as good as what a stale replica shows.
                let link = self.replication.replica_state.as_ref().map(|replica| &replica.link);
                let same = link.and_then(|link| link.transfer_id()) == Some(self.replication.ids.id);
                Some(LoadTarget::TempDbs { serve: same })
            }
        }
    }

    fn open_transfer_file(&mut self, size: Option<u64>) {
        // Whatever the configuration says of files: this one comes from elsewhere, and costs what is here.
        let options = ReadOptions { checksum: true, ..self.read_options(size) };
        let opened = self.create_incoming_rdb(|path| RdbValidator::start(path, options, self.ks.databases));
        let Some(replica) = &mut self.replication.replica_state else { return };
        match opened {
            Ok(receiving) => replica.receiving = Some(receiving),
            Err(error) => {
                let why = reason(&error);
                self.transfer_failed(format!(
                    "Opening the temp file needed for MASTER <-> REPLICA synchronization: {why}"
                ));
            }
        }
    }

    fn create_incoming_rdb(
        &self,
        start_validator: impl FnOnce(&Path) -> io::Result<RdbValidator>,
    ) -> io::Result<IncomingRdb> {
        let path = self.temp_path(&format!("temp-{}.", seconds(self.clock.now())), std::process::id(), ".rdb");
        let file = temp_files::create(&path, FILE_MODE)?;
        match start_validator(&path) {
            Ok(validator) => Ok(IncomingRdb { path, file, len: 0, validator }),
            Err(error) => {
                // Nothing stands in it.
                let _ = std::fs::remove_file(&path);
                Err(error)
            }
        }
    }

    pub(super) fn abort_transfer(&mut self) {
        if let Some(receiving) = self.replication.replica_state.as_mut().and_then(|replica| replica.receiving.take()) {
            receiving.discard();
        }
    }

    /// All has come. It is loaded when the look at it has come to its end as well.
    pub(super) fn end_transfer_file(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        if let Some(receiving) = &mut replica.receiving {
            receiving.validator.on_complete(receiving.len);
        }
        if let LinkState::Link(id) = replica.link_state {
            self.links.hold(id);
        }
    }

    /// Part of each turn: whether the data set on its way is known to be good, or bad.
    pub(in crate::server) fn poll_rdb_validator(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        let Some(result) = replica.receiving.as_ref().and_then(|receiving| receiving.validator.poll_result()) else {
            return;
        };
        match result {
            Ok(validated) => self.load_received_file(&validated),
            Err(why) => self.reject_received_rdb(why),
        }
        self.run_master_link_actions();
        // The head of the stream may have come with the end of the data set.
        self.process_master_link_input();
    }

    fn load_received_file(&mut self, validated: &ValidatedRdb) {
        let Some(receiving) = self.replication.replica_state.as_mut().and_then(|replica| replica.receiving.take())
        else {
            return;
        };
        let result = self.load_master_rdb(&receiving, validated);
        if result.is_err() {
            // The reason has been found; the file has nothing to add.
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
        self.flush_for_full_sync();
        // A start would read bytes that follow the dataset as commands.
        let suits_aof = self.config.appendonly && file.len == validated.len;
        let path = self.temp_path("temp-rewriteaof-", std::process::id(), ".aof");
        let copy = suits_aof.then(|| BaseCopy::start(&file.path, path).inspect_err(base_copy::log_failure));
        let mut copy = copy.and_then(Result::ok);
        // Redis loads a small dataset without serving clients, so they never get a LOADING error for it.
        if let Some(copy) = copy.as_mut().filter(|_| file.len < self.config.loading_process_events_interval_bytes) {
            copy.wait();
        }
        let arrived = self.load_sync_file(&file.path, || copy.as_mut().is_none_or(BaseCopy::poll));
        let arrived = arrived.map_err(|failed| self.flush_after_failed_load(failed))?;
        self.install_received_rdb(&file.path);
        if let Some(base) = copy.as_ref().and_then(BaseCopy::completed) {
            self.begin_aof_with(base);
        }
        Ok(arrived.stream_db)
    }

    /// The received file becomes the snapshot, or is removed.
    fn install_received_rdb(&mut self, path: &Path) {
        let no_persistence = self.config.save.is_empty() && !self.config.appendonly;
        if self.config.rdb_del_sync_files && no_persistence {
            log::info!("Removing the RDB file obtained from the master. This replica has persistence disabled");
            let snapshot = self.snapshot_path();
            for file in [path, &snapshot] {
                // It may not be there.
                let _ = std::fs::remove_file(file);
            }
            return;
        }
        self.stop_save_child();
        let snapshot = self.snapshot_path();
        if let Err(error) = &files::rename_durable(path, &snapshot) {
            log::warn!(
                "Failed trying to rename the temp DB into {} in MASTER <-> REPLICA synchronization: {}",
                self.config.dbfilename,
                reason(error)
            );
            // The data set is in memory all the same.
            let _ = std::fs::remove_file(path);
        }
    }

    /// The data set from before goes, and with it all that hangs on its history.
    fn flush_for_full_sync(&mut self) {
        self.discard_repl_history();
        log::info!("MASTER <-> REPLICA sync: Flushing old data");
        self.flush_data_and_functions();
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
    }

    fn discard_repl_history(&mut self) {
        if self.persistence.aof.is_on() {
            self.stop_aof();
        }
        self.drop_replicas();
        self.replication.local_expires.clear();
        self.reset_fsynced_repl_offset();
        self.replication.backlog.deactivate();
    }

    fn flush_data_and_functions(&mut self) {
        let lazy = self.config.replica_lazy_flush;
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs.len(), lazy, &mut fx);
        self.flush_functions();
        fx.ops.clear();
        self.drain_server_side(&mut fx);
    }

    /// What was loaded of a data set that is not whole goes too.
    fn flush_after_failed_load(&mut self, (why, text): SyncLoadError) -> LoadError {
        self.flush_data_and_functions();
        LoadError { why, text, old_data_kept: false }
    }

    /// Loads the payload as it comes.
    fn load_rdb_from_socket(&mut self, kind: Kind, target: LoadTarget) {
        let timeout_ms = u64::from(self.config.repl_timeout) * 1000;
        let Some(replica) = &mut self.replication.replica_state else { return };
        let Some(transfer) = replica.link.begin_diskless_load() else { return };
        let LinkState::Link(id) = replica.link_state else { return };
        let Some(Released { stream, unread, unsent }) = self.links.release(&mut self.net, id) else { return };
        replica.link_state = LinkState::None;
        let source = SocketPayloadReader::new(stream, unread, transfer, timeout_ms, self.start_aof_base_copy());
        let size = kind.size();
        if target == LoadTarget::InPlace {
            self.flush_for_full_sync();
        } else {
            log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        }
        let (mut source, mut loaded) =
            self.load_sync_stream(source, (size, None), target, SocketPayloadReader::poll_copy_done);
        if loaded.is_ok()
            && let Err(error) = source.finish()
        {
            let text = format!("Replication stream's EOF marker is broken: {}", reason(&error));
            loaded = Err((LoadFailure::Corrupt, text));
        }
        self.stats.net_repl_input_bytes += source.read;
        let copy = source.copy.take();
        let result = self.finish_diskless_load(loaded, target, copy.as_ref());
        // The append only file has a name of its own for it.
        copy.into_iter().for_each(IncomingRdb::discard);
        if let (Some(replica), Some(result)) = (&mut self.replication.replica_state, result) {
            let (stream, unread) = source.into_connection();
            replica.link_state = LinkState::Loaded(Released { stream, unread, unsent });
            replica.link.on_load_result(self.clock.steady(), result);
        }
    }

    /// With an append only file the data set goes to disk too while it is loaded. So the file can begin with it, and needs
    /// no child that writes all of it once more.
    fn start_aof_base_copy(&self) -> Option<IncomingRdb> {
        let begun = self.config.appendonly.then(|| self.create_incoming_rdb(RdbValidator::start_fsync_only))?;
        begun.inspect_err(|error| log::info!("No copy is made of the MASTER's data set: {}", reason(error))).ok()
    }

    /// What was loaded as it came becomes the data set. `None`: nobody asks for it any more.
    fn finish_diskless_load(
        &mut self,
        loaded: Result<LoadedDataset, SyncLoadError>,
        target: LoadTarget,
        copy: Option<&IncomingRdb>,
    ) -> Option<Result<Option<u32>, LoadError>> {
        if self.replication.replica_state.is_none() && matches!(target, LoadTarget::TempDbs { .. }) {
            // A promotion meanwhile: what has been written since must not go.
            log::info!("MASTER <-> REPLICA sync: Discarding temporary DB, as this server follows nobody any more");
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
        Some(Ok(stream_db))
    }

    /// The new data set takes the place of the old one.
    fn swap_in(&mut self, arrived: LoadedDataset) {
        self.discard_repl_history();
        log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
        let spare: Vec<Db> = arrived.temp_dbs.unwrap_or_default();
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs.len(), true, &mut fx);
        for (db, new) in self.ks.dbs.iter_mut().zip(spare) {
            *db = new;
        }
        self.functions = arrived.temp_functions.unwrap_or_default();
        fx.ops.clear();
        self.drain_server_side(&mut fx);
        self.signal_dataset_replaced();
        log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
    }
}
