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
use super::examine::Examination;
use super::from_link::FromLink;
use super::{Way, seconds};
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
use crate::server::persistence::sync::{Arrived, Examined, NotLoaded, Target};
use crate::sys::{files, temp_files};

/// As 7.0.15 makes the file; the umask says who may read it.
const FILE_MODE: u32 = 0o644;

/// A data set on its way into a file.
pub(super) struct Receiving {
    path: PathBuf,
    file: File,
    len: u64,
    examination: Examination,
}

impl Receiving {
    pub fn take_in(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.file.write_all(bytes).map_err(|error| {
            let why = reason(&error);
            format!("Write error or short write writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {why}")
        })?;
        self.len += bytes.len() as u64;
        self.examination.grown(self.len);
        Ok(())
    }

    /// All has come. `None`: it is still being read, or brought to disk.
    pub fn look_whether_settled(&mut self) -> Option<Result<Examined, NotLoaded>> {
        // Heard more than once, this changes nothing.
        self.examination.whole(self.len);
        self.examination.answer()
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
            Some(target) => self.load_from_link(kind, target),
            None => self.open_transfer_file(kind.size()),
        }
    }

    /// Where a data set goes that is loaded as it comes; `None`: to a file first.
    fn diskless_target(&self) -> Option<Target> {
        match self.config.repl_diskless_load {
            ReplDisklessLoad::Disabled => None,
            ReplDisklessLoad::OnEmptyDb => (self.ks.total_keys() == 0).then_some(Target::Place),
            ReplDisklessLoad::Swapdb => {
                // What is here is an older state of the same history: as good as what a stale replica shows.
                let link = self.replication.follow.as_ref().map(|follow| &follow.link);
                let same = link.and_then(|link| link.transfer_id()) == Some(self.replication.ids.id);
                Some(Target::Spare { serve: same })
            }
        }
    }

    fn open_transfer_file(&mut self, size: Option<u64>) {
        // Whatever the configuration says of files: this one comes from elsewhere, and costs what is here.
        let options = ReadOptions { checksum: true, ..self.read_options(size) };
        let opened = self.make_file(|path| Examination::begin(path, options, self.ks.databases));
        let Some(follow) = &mut self.replication.follow else { return };
        match opened {
            Ok(receiving) => follow.receiving = Some(receiving),
            Err(error) => {
                let why = reason(&error);
                self.transfer_failed(format!(
                    "Opening the temp file needed for MASTER <-> REPLICA synchronization: {why}"
                ));
            }
        }
    }

    fn make_file(&self, examine: impl FnOnce(&Path) -> io::Result<Examination>) -> io::Result<Receiving> {
        let path = self.temp_path(&format!("temp-{}.", seconds(self.clock.now())), std::process::id(), ".rdb");
        let file = temp_files::create(&path, FILE_MODE)?;
        match examine(&path) {
            Ok(examination) => Ok(Receiving { path, file, len: 0, examination }),
            Err(error) => {
                // Nothing stands in it.
                let _ = std::fs::remove_file(&path);
                Err(error)
            }
        }
    }

    pub(super) fn abort_transfer(&mut self) {
        if let Some(receiving) = self.replication.follow.as_mut().and_then(|follow| follow.receiving.take()) {
            receiving.discard();
        }
    }

    /// All has come. It is loaded when the look at it has come to its end as well.
    pub(super) fn end_transfer_file(&mut self) {
        let Some(follow) = &mut self.replication.follow else { return };
        if let Some(receiving) = &mut follow.receiving {
            receiving.examination.whole(receiving.len);
        }
        if let Way::Link(id) = follow.way {
            self.links.hold(id);
        }
    }

    /// Part of each turn: whether the data set on its way is known to be good, or bad.
    pub(in crate::server) fn look_at_examination(&mut self) {
        let Some(follow) = &mut self.replication.follow else { return };
        let Some(answer) = follow.receiving.as_ref().and_then(|receiving| receiving.examination.answer()) else {
            return;
        };
        match answer {
            Ok(examined) => self.load_received_file(&examined),
            Err(why) => self.transfer_is_worthless(why),
        }
        self.carry_out_link();
        // The head of the stream may have come with the end of the data set.
        self.show_input();
    }

    fn load_received_file(&mut self, examined: &Examined) {
        let Some(receiving) = self.replication.follow.as_mut().and_then(|follow| follow.receiving.take()) else {
            return;
        };
        let result = self.load_file_of_master(&receiving, examined);
        if result.is_err() {
            // The reason has been found; the file has nothing to add.
            let _ = std::fs::remove_file(&receiving.path);
        }
        let now = self.clock.steady();
        if let Some(follow) = &mut self.replication.follow {
            follow.link.on_load_result(now, result);
        }
    }

    fn load_file_of_master(&mut self, file: &Receiving, examined: &Examined) -> Result<Option<u32>, LoadError> {
        let mut spare = Functions::default();
        for code in &examined.libraries {
            self.load_saved_library(code, false, Some(&mut spare)).map_err(|error| {
                let why = error.message().escape_ascii().to_string();
                let text = format!("Failed loading a function library of the MASTER: {why}");
                LoadError { why: LoadFailure::Damaged, text, old_data_kept: true }
            })?;
        }
        drop(spare);
        self.give_way();
        // A start would read bytes that follow the dataset as commands.
        let suits_aof = self.config.appendonly && file.len == examined.len;
        let path = self.temp_path("temp-rewriteaof-", std::process::id(), ".aof");
        let copy = suits_aof.then(|| BaseCopy::start(&file.path, path).inspect_err(base_copy::log_failure));
        let mut copy = copy.and_then(Result::ok);
        // Redis loads a small dataset without serving clients, so they never get a LOADING error for it.
        if let Some(copy) = copy.as_mut().filter(|_| file.len < self.config.loading_process_events_interval_bytes) {
            copy.wait();
        }
        let arrived = self.load_received(&file.path, || copy.as_mut().is_none_or(BaseCopy::poll));
        let arrived = arrived.map_err(|failed| self.emptied_after(failed))?;
        self.keep_file(&file.path);
        if let Some(base) = copy.as_ref().and_then(BaseCopy::completed) {
            self.begin_aof_with(base);
        }
        Ok(arrived.stream_db)
    }

    /// The received file becomes the snapshot, or is removed.
    fn keep_file(&mut self, path: &Path) {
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
    fn give_way(&mut self) {
        self.leave_history();
        log::info!("MASTER <-> REPLICA sync: Flushing old data");
        self.empty_all();
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
    }

    fn leave_history(&mut self) {
        if self.persistence.aof.is_on() {
            self.stop_aof();
        }
        self.drop_replicas();
        self.replication.own.clear();
        self.forget_on_disk();
        self.replication.backlog.deactivate();
    }

    fn empty_all(&mut self) {
        let lazy = self.config.replica_lazy_flush;
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs.len(), lazy, &mut fx);
        self.flush_functions();
        fx.ops.clear();
        self.drain_server_side(&mut fx);
    }

    /// What was loaded of a data set that is not whole goes too.
    fn emptied_after(&mut self, (why, text): NotLoaded) -> LoadError {
        self.empty_all();
        LoadError { why, text, old_data_kept: false }
    }

    /// Loads the payload as it comes.
    fn load_from_link(&mut self, kind: Kind, target: Target) {
        let timeout_ms = u64::from(self.config.repl_timeout) * 1000;
        let Some(follow) = &mut self.replication.follow else { return };
        let Some(transfer) = follow.link.parser_takes_over() else { return };
        let Way::Link(id) = follow.way else { return };
        let Some(Released { stream, unread, unsent }) = self.links.release(&mut self.net, id) else { return };
        follow.way = Way::None;
        let source = FromLink::new(stream, unread, transfer, timeout_ms, self.begin_copy());
        let size = kind.size();
        if target == Target::Place {
            self.give_way();
        } else {
            log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        }
        let (mut source, mut loaded) = self.load_arriving(source, (size, None), target, FromLink::is_settled);
        if loaded.is_ok()
            && let Err(error) = source.finish()
        {
            let text = format!("Replication stream's EOF marker is broken: {}", reason(&error));
            loaded = Err((LoadFailure::Damaged, text));
        }
        self.stats.net_repl_input_bytes += source.read;
        let copy = source.copy.take();
        let result = self.take_over(loaded, target, copy.as_ref());
        // The append only file has a name of its own for it.
        copy.into_iter().for_each(Receiving::discard);
        if let (Some(follow), Some(result)) = (&mut self.replication.follow, result) {
            let (stream, unread) = source.into_connection();
            follow.way = Way::Loaded(Released { stream, unread, unsent });
            follow.link.on_load_result(self.clock.steady(), result);
        }
    }

    /// With an append only file the data set goes to disk too while it is loaded. So the file can begin with it, and needs
    /// no child that writes all of it once more.
    fn begin_copy(&self) -> Option<Receiving> {
        let begun = self.config.appendonly.then(|| self.make_file(Examination::of_copy))?;
        begun.inspect_err(|error| log::info!("No copy is made of the MASTER's data set: {}", reason(error))).ok()
    }

    /// What was loaded as it came becomes the data set. `None`: nobody asks for it any more.
    fn take_over(
        &mut self,
        loaded: Result<Arrived, NotLoaded>,
        target: Target,
        copy: Option<&Receiving>,
    ) -> Option<Result<Option<u32>, LoadError>> {
        if self.replication.follow.is_none() && matches!(target, Target::Spare { .. }) {
            // A promotion meanwhile: what has been written since must not go.
            log::info!("MASTER <-> REPLICA sync: Discarding temporary DB, as this server follows nobody any more");
            return None;
        }
        let arrived = match (loaded, target) {
            (Ok(arrived), _) => arrived,
            (Err(failed), Target::Place) => return Some(Err(self.emptied_after(failed))),
            (Err((why, text)), Target::Spare { .. }) => {
                log::info!("MASTER <-> REPLICA sync: Discarding temporary DB in background");
                return Some(Err(LoadError { why, text, old_data_kept: true }));
            }
        };
        let (len, stream_db) = (arrived.len, arrived.stream_db);
        if let Target::Spare { .. } = target {
            self.swap_in(arrived);
        }
        if let Some(copy) = copy.filter(|copy| copy.len == len) {
            self.begin_aof_with(&copy.path);
        }
        Some(Ok(stream_db))
    }

    /// The new data set takes the place of the old one.
    fn swap_in(&mut self, arrived: Arrived) {
        self.leave_history();
        log::info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
        let spare: Vec<Db> = arrived.spare.unwrap_or_default();
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        self.empty_databases(0..self.ks.dbs.len(), true, &mut fx);
        for (db, new) in self.ks.dbs.iter_mut().zip(spare) {
            *db = new;
        }
        self.functions = arrived.spare_functions.unwrap_or_default();
        fx.ops.clear();
        self.drain_server_side(&mut fx);
        self.signal_dataset_replaced();
        log::info!("MASTER <-> REPLICA sync: Discarding old DB in background");
    }
}
