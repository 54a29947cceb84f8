//! Saves the dataset that a full sync is about to replace, so that the pre-sync copy of a server without an AOF is complete.
//!
//! Invariants: if the master's data goes to a file, the save begins after that, so it cannot take that disk space. Its
//! failure fails neither the sync nor later writes.
//!
//! Counterpart in C Redis: none.

use redstart_store::config::values::ReplDisklessLoad;

use crate::Server;
use crate::persistence::aof::State;
use crate::persistence::sync::ValidatedRdb;

/// A received RDB whose load waits for the background save of the old dataset.
pub(super) struct PendingLoad {
    pub validated: ValidatedRdb,
    pub save: PresyncSave,
}

/// The background save of the old dataset, if one was needed.
#[derive(Clone, Copy)]
pub(super) struct PresyncSave {
    pub is_saving: bool,
    was_last_save_ok: bool,
}

impl Server {
    /// Returns true if the full sync in progress replaces keys that the master may lack.
    pub(super) fn sync_may_lose_keys(&self) -> bool {
        self.ks.total_keys() > 0
            && (self.persistence.aof.differs_from_stream || !self.replication.is_only_behind_master())
    }

    fn needs_presync_save(&self) -> bool {
        let config = &self.config;
        let keeps_snapshot =
            config.presync_copy_seconds > 0 && !config.save.is_empty() && self.persistence.aof.state() != State::On;
        // A diskless load replaces the dataset without a new snapshot.
        let may_be_unsaved = self.exec.dirty > 0 || config.repl_diskless_load != ReplDisklessLoad::Disabled;
        keeps_snapshot && may_be_unsaved && self.sync_may_lose_keys()
    }

    /// Saves the old dataset in the foreground, if that is needed.
    pub(super) fn save_before_sync(&mut self) {
        if self.needs_presync_save() && self.save_now().is_err() {
            log_failure();
        }
    }

    /// Starts to save the old dataset in the background, if that is needed. A foreground save of a large dataset would
    /// make the master and the sentinels time out.
    pub(super) fn begin_presync_save(&mut self) -> PresyncSave {
        let (was_last_save_ok, is_saving) = (self.persistence.last_bgsave_ok, self.needs_presync_save());
        if is_saving {
            log::info!("MASTER <-> REPLICA sync: Saving the old data for the pre-sync copy");
            if self.persistence.rdb_bgsave_in_progress() {
                self.kill_child();
            }
            if self.bgsave().is_err() {
                self.save_before_sync();
            }
        }
        PresyncSave { is_saving, was_last_save_ok }
    }

    pub(super) fn must_wait_for_save(&self, save: PresyncSave) -> bool {
        save.is_saving && self.persistence.rdb_bgsave_in_progress()
    }

    /// Returns true if a diskless load need not wait for the save. Cron does not reap a child during a load.
    pub(super) fn poll_presync_save(&mut self, save: PresyncSave) -> bool {
        if self.must_wait_for_save(save) {
            self.reap_child_now();
        }
        !self.must_wait_for_save(save) || !self.replication.is_replica()
    }

    /// Keeps a failure of the save from blocking writes.
    pub(super) fn end_presync_save(&mut self, save: PresyncSave) {
        if save.was_last_save_ok && !self.persistence.last_bgsave_ok {
            log_failure();
            self.persistence.last_bgsave_ok = true;
            self.update_disk_error_flag();
        }
    }
}

fn log_failure() {
    log::warn!("Can't save the data that the full sync replaces. The pre-sync copy may lack the latest writes.");
}
