//! Persistence state and snapshot scheduling.
//!
//! Holds the state of saving and loading (`Persistence`), evaluates save points, and rejects writes after a failed
//! snapshot. `rdb` writes a snapshot file, `origin` identifies it, and `child` manages the background process. `start`
//! chooses the file to load at startup, `load` loads RDB data, and `sync` loads the dataset that a master sends.
//!
//! Invariants: at most one child saves at a time, and while it runs the hash tables are modified as little as possible.
//! A file under its final name is always complete. Nothing is saved during loading, because the dataset is incomplete.
//!
//! Counterpart in C Redis: the background half of `rdb.c`, `childinfo.c`, the save points of `serverCron`.

pub mod aof;
mod bgsave;
mod child;
pub(super) mod load;
mod origin;
mod rdb;
mod release;
mod shutdown_record;
pub(crate) mod slot_snapshot;
mod start;
pub(crate) mod sync;

pub use child::{ChildPurpose, SavingChild};
pub use load::Loading;

use redstart_base::millis::Millis;
use redstart_coordination::repl::freshness::Evidence;
use redstart_coordination::repl::restart::Loaded;
use redstart_os::sys::clock;
use redstart_os::sys::fork::Pid;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::{CmdError, Effects};
use redstart_store::config::Config;

use super::Server;
use super::exec::checks::SlowPathFlags;
use crate::exec::execution_unit::Deferred;
pub use redstart_coordination::repl::freshness::DataSource;

/// Seconds to wait after a failed snapshot before the next attempt.
const RETRY_DELAY: u64 = 5;

fn monotonic_secs() -> u64 {
    clock::monotonic_ns() / 1_000_000_000
}

/// Persistence state. Fields named after INFO fields hold the values that INFO reports.
#[derive(Debug)]
pub struct Persistence {
    /// The running persistence child, if any.
    pub child: Option<SavingChild>,
    /// A BGSAVE was requested when it could not start (BGSAVE SCHEDULE, or inside EXEC).
    pub bgsave_scheduled: bool,
    /// Unix time in seconds of the last successful save, or of startup if there has been none.
    pub rdb_last_save_time: i64,
    /// True if the last background save succeeded, or a SAVE has succeeded since.
    pub last_bgsave_ok: bool,
    /// Times of the last successful save and the last failed BGSAVE, in monotonic seconds. With wall clock times,
    /// setting the clock back would suspend save points.
    last_save: u64,
    last_failure: u64,
    /// Duration of the last background save, or -1 if there has been none.
    pub rdb_last_bgsave_time_sec: i64,
    /// Number of foreground and background saves started since startup.
    pub rdb_saves: u64,
    /// Peak copy-on-write size of the last background save, in bytes.
    pub rdb_last_cow_size: u64,
    /// Current and peak copy-on-write size of the running child, as of its last report.
    pub current_cow_size: u64,
    pub current_cow_peak: u64,
    /// Time of the child's last report in monotonic microseconds, or 0 if there has been none.
    cow_reported_us: u64,
    pub current_save_keys_processed: u64,
    pub current_save_keys_total: u64,
    /// Number of keys that the last RDB load skipped as expired, and number of keys that it loaded.
    pub rdb_last_load_keys_expired: u64,
    pub rdb_last_load_keys_loaded: u64,
    /// Duration of the last fork. `Stats::total_forks` counts the forks.
    pub latest_fork_usec: u64,
    /// Progress of the current load, if any.
    pub loading: Option<Loading>,
    /// True while a full sync is loading into temporary databases and clients are served from the existing ones.
    pub async_loading: bool,
    pub aof: aof::Aof,
    pub source: DataSource,
    /// True if a load has skipped or changed a module's state, such as a search index in an unknown format.
    is_load_incomplete: bool,
    /// What the start has found, without the records of a cluster node or a group.
    pub evidence: Evidence<'static>,
    /// The Unix time at which the last loaded RDB was created.
    loaded_rdb_time: Option<i64>,
    /// What the start has loaded, if a replica may have newer data that nobody has chosen to discard.
    pub loaded_after_crash: Option<Loaded>,
}

impl Persistence {
    pub fn new(now: Millis) -> Persistence {
        Persistence {
            child: None,
            bgsave_scheduled: false,
            rdb_last_save_time: now.secs(),
            last_bgsave_ok: true,
            last_save: monotonic_secs(),
            last_failure: 0,
            rdb_last_bgsave_time_sec: -1,
            rdb_saves: 0,
            rdb_last_cow_size: 0,
            current_cow_size: 0,
            current_cow_peak: 0,
            cow_reported_us: 0,
            current_save_keys_processed: 0,
            current_save_keys_total: 0,
            rdb_last_load_keys_expired: 0,
            rdb_last_load_keys_loaded: 0,
            latest_fork_usec: 0,
            loading: None,
            async_loading: false,
            aof: aof::Aof::default(),
            source: DataSource::Nothing,
            is_load_incomplete: false,
            evidence: Evidence::default(),
            loaded_rdb_time: None,
            loaded_after_crash: None,
        }
    }

    /// Records a successful save.
    fn record_save_success(&mut self) {
        self.rdb_last_save_time = clock::wall_us() / 1_000_000;
        self.last_save = monotonic_secs();
        self.last_bgsave_ok = true;
    }

    /// Records a failed background save.
    fn record_save_failure(&mut self) {
        (self.last_bgsave_ok, self.last_failure) = (false, monotonic_secs());
    }

    /// Returns false while a child runs, or an update of the AOF manifest that precedes or follows one.
    pub fn can_fork(&self) -> bool {
        self.child.is_none() && !self.aof.is_updating()
    }

    /// Returns the Unix time at which the running background save began.
    fn bgsave_start(&self) -> Option<i64> {
        let saves =
            |child: &&SavingChild| matches!(child.purpose, ChildPurpose::Snapshot { .. } | ChildPurpose::Replicas);
        self.child.as_ref().filter(saves).map(|child| child.started)
    }

    /// Returns the Unix time at which the running AOF rewrite began.
    fn rewrite_start(&self) -> Option<i64> {
        let child = self.child.as_ref().filter(|child| matches!(child.purpose, ChildPurpose::Rewrite(_)));
        child.map(|child| child.started).or(self.aof.updating_rewrite_start())
    }

    pub fn rdb_bgsave_in_progress(&self) -> bool {
        self.bgsave_start().is_some()
    }

    /// Returns the name of the slot migration for which the child works, if it does.
    pub fn slot_snapshot_job(&self) -> Option<redstart_coordination::cluster::slot_migration::JobName> {
        if let ChildPurpose::Slots { name, .. } = self.child.as_ref()?.purpose { Some(name) } else { None }
    }

    pub fn aof_rewrite_in_progress(&self) -> bool {
        self.rewrite_start().is_some()
    }

    /// Returns the seconds since the background save started, or -1 if none is running.
    pub fn rdb_current_bgsave_time_sec(&self, now: Millis) -> i64 {
        self.bgsave_start().map_or(-1, |started| now.secs() - started)
    }

    /// Returns the seconds since the AOF rewrite started, or -1 if none is running.
    pub fn aof_current_rewrite_time_sec(&self, now: Millis) -> i64 {
        self.rewrite_start().map_or(-1, |started| now.secs() - started)
    }

    /// Returns the seconds since the child last reported its copy-on-write size.
    pub fn current_cow_size_age(&self, mono_us: u64) -> u64 {
        match self.cow_reported_us {
            0 => 0,
            reported => mono_us.saturating_sub(reported) / 1_000_000,
        }
    }

    /// Resets the statistics for CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        (self.rdb_saves, self.latest_fork_usec) = (0, 0);
        self.aof.reset_stats();
    }

    /// Returns true if writes are rejected because the last snapshot failed.
    pub(super) fn snapshot_error_blocks_writes(&self, config: &Config) -> bool {
        let failing = !self.last_bgsave_ok;
        failing && config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }
}

impl Server {
    /// Runs from cron. Reaps a finished child, runs the periodic AOF work, and starts a background save if one is due.
    pub(super) fn persistence_cron(&mut self) {
        self.release_rewrite_caller_if_due();
        if self.persistence.loading.is_some() {
            return;
        }
        self.reap_child();
        self.update_disk_error_flag();
        self.aof_cron();
        self.persistence.aof.kept_copies_cron(&self.bio, &self.config, self.clock.now().secs());
        if self.persistence.can_fork() {
            self.save_if_due();
        }
        // This comes last, so that repeated failures do not prevent rewrites and saves.
        self.retry_aof_manifest();
    }

    fn save_if_due(&mut self) {
        let now = monotonic_secs();
        let state = &self.persistence;
        if !state.last_bgsave_ok && now - state.last_failure <= RETRY_DELAY {
            return;
        }
        let since_last_save = now - state.last_save;
        let due =
            self.config.save.iter().find(|point| self.exec.dirty >= point.changes && since_last_save > point.seconds);
        if let Some(point) = due {
            log::info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
        } else if self.persistence.snapshot_error_blocks_writes(&self.config) {
            log::info!("Writes are rejected because the last snapshot failed. Retrying the save...");
        } else if !state.bgsave_scheduled {
            return;
        }
        // `bgsave` logs any error, and the next attempt is delayed.
        let _ = self.bgsave();
    }

    /// Sets or clears the flag that rejects writes after snapshot or AOF errors. Also call this when `save` or
    /// `stop-writes-on-bgsave-error` changes, so that the change takes effect before the next cron run.
    pub fn update_disk_error_flag(&mut self) {
        self.exec.set_flag(SlowPathFlags::DISK_ERROR, self.disk_error_blocks_writes());
    }

    pub fn disk_error_blocks_writes(&self) -> bool {
        self.persistence.snapshot_error_blocks_writes(&self.config)
            || self.persistence.aof.rejects_writes(self.replication.is_replica())
    }

    /// Handles a wake-up of the event loop caused by a signal or by the exit of a child.
    pub(super) fn on_wake(&mut self) {
        self.reap_child();
        self.ldb.reap_children();
        self.poll_sentinel_jobs();
        self.on_signals();
    }

    /// Returns true if `pid` is a known child: a persistence child, a Lua debugging session or a Sentinel script.
    pub(super) fn is_child(&self, pid: Pid) -> bool {
        let saves = self.persistence.child.as_ref().is_some_and(|child| child.pid == pid);
        saves || self.ldb.has_child(pid) || self.sentinel.as_ref().is_some_and(|node| node.has_script(pid))
    }

    /// Ensures that no snapshot restores the data that FLUSHALL removed. Stops a running save and, if save points are
    /// configured, overwrites the last snapshot. The caller must already have added the flush's changes to
    /// `exec.dirty`, because the save resets that counter.
    pub fn on_flushall(&mut self) {
        self.persistence.stop_save_child(&self.bio);
        if !self.config.save.is_empty() {
            match self.between_units() {
                Some(_) => self.save_after_flushall(),
                None => self.exec.defer(Deferred::SaveAfterFlush),
            }
        }
    }

    /// Replaces the snapshot from before FLUSHALL, which would otherwise restore the flushed data.
    pub(super) fn save_after_flushall(&mut self) {
        // `save_now` logs any error, and the changes then remain unsaved.
        let _ = self.save_now();
    }

    /// Implements DEBUG LOADAOF: empties the dataset and loads the AOF.
    pub fn debug_load_aof(&mut self) -> Result<(), CmdError> {
        let _exempt = fsync::allow(Exemption::Command);
        self.wait_for_aof_update();
        self.flush_aof_for_reading();
        let mut fx = Effects::default();
        self.empty_databases(0..self.ks.dbs().len(), false, &mut fx);
        self.functions.flush();
        self.drain_server_side(&mut fx);
        self.persistence
            .aof
            .read_manifest(&self.bio, &self.config)
            .and_then(|()| self.load_append_only_files(false))
            .map_err(|reason| {
            log::warn!("DEBUG LOADAOF failed: {reason}");
            CmdError::Fixed("ERR Error trying to load the AOF files, check server logs")
        })?;
        self.exec.dirty = 0;
        log::warn!("Append Only File loaded by DEBUG LOADAOF");
        Ok(())
    }

    /// Implements DEBUG RELOAD: optionally saves, optionally empties the dataset, then loads the snapshot. With
    /// `merge`, loaded keys replace existing ones; otherwise a duplicate key is an error.
    pub fn debug_reload(&mut self, save: bool, flush: bool, merge: bool) -> Result<(), CmdError> {
        self.persistence.stop_save_child(&self.bio);
        self.persistence.aof.differs_from_stream |= !save;
        if save {
            self.save_now().map_err(|why| CmdError::text(format!("ERR {why}")))?;
        }
        if flush {
            let mut fx = Effects::default();
            self.empty_databases(0..self.ks.dbs().len(), false, &mut fx);
            self.functions.flush();
            self.drain_server_side(&mut fx);
        }
        self.reload(merge).map_err(|reason| {
            log::warn!("DEBUG RELOAD failed: {reason}");
            CmdError::Fixed("ERR Error trying to load the RDB dump. The server's log has the reason.")
        })?;
        log::warn!("DB reloaded by DEBUG RELOAD");
        Ok(())
    }
}
