//! Enabling and disabling the AOF: at startup, through CONFIG SET, around a full sync, and at shutdown.
//!
//! Keeps the journal's `State`, and the state that depends on it, consistent with `appendonly`.
//!
//! Invariants: errors and pending replies are cleared when the AOF is closed.
//!
//! Counterpart in C Redis: `startAppendOnly`, `stopAppendOnly`, `aofOpenIfNeededOnServerStart`.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::sys::bio::{Bio, Job, JobKind};
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::aof::Manifest;
use redstart_store::config::Config;
use redstart_store::rdb;

use super::incr_file::{IncrFile, LoadedChecksums, remove_if_exists};
use super::update::sync_path;
use super::{PendingRestart, State};
use crate::Server;
use crate::persistence::aof::Aof;

impl Aof {
    /// Returns true if the AOF base file and the RDB snapshot are hard links to one file. Redstart 0.1.0 linked them
    /// after a full sync.
    fn base_is_linked_to_snapshot(&self, config: &Config) -> bool {
        let id = |path: &Path| std::fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
        let base = self.journal.manifest().base.as_ref();
        base.and_then(|base| id(&self.file_path(&base.name)))
            .is_some_and(|base| id(&config.snapshot_path()) == Some(base))
    }

    /// Opens the INCR file named `existing`, or adds a new one, and writes `manifest` if it differs from the one on disk.
    fn open_incr(
        &mut self,
        bio: &Bio,
        config: &Config,
        mut manifest: Manifest,
        existing: Option<Vec<u8>>,
        loaded: Option<LoadedChecksums>,
    ) -> Result<(), String> {
        let with_checksums = config.aof_checksum;
        let (name, opened) = match &existing {
            Some(name) => (name.clone(), IncrFile::reopen(self.file_path(name), loaded, with_checksums)),
            None => {
                let name = manifest.new_incr(&config.appendfilename).name.clone();
                let path = self.file_path(&name);
                (name, IncrFile::create(path, &self.next_file_access(), with_checksums))
            }
        };
        let failed = |error| format!("Can't open the append-only file {}: {}", name.escape_ascii(), reason(&error));
        let opened = opened.map_err(failed)?;
        // Do not rewrite an unchanged manifest, so that the server can start on a full disk.
        if manifest != *self.journal.manifest() {
            self.write_manifest_now(bio, config, manifest)?;
        }
        if opened.size == 0 {
            self.journal.open(opened);
        } else {
            // A killed server has not fsynced its last writes, and this one may never append to the file.
            let fd = opened.descriptor().map_err(failed)?;
            bio.submit(Job::Fsync { fd, upto: self.journal.open_unsynced(opened).0 });
        }
        let verb = if existing.is_some() { "Opening" } else { "Creating" };
        log::info!("{verb} AOF incr file {} on server start", name.escape_ascii());
        Ok(())
    }
}

impl Server {
    /// Opens the INCR file at startup, after loading. `loaded` is the checksum state of that file.
    pub(in crate::persistence) fn open_aof(&mut self, loaded: Option<LoadedChecksums>) -> Result<(), String> {
        self.persistence.aof.create_dir(&self.config)?;
        self.persistence.aof.remove_temp_files(&self.config);
        let mut manifest = self.persistence.aof.journal.manifest().clone();
        if manifest.is_empty() {
            self.write_base_at_start(&mut manifest)?;
        }
        manifest.forget_snapshot();
        let last = manifest.last_incr().map(|file| file.name.clone());
        // Do not append to a file that has a second hard link. That would also change a backup, or the copy in a
        // previous AOF directory.
        let is_own = |name: &Vec<u8>| {
            std::fs::metadata(self.persistence.aof.file_path(name)).map_or(true, |file| file.nlink() == 1)
        };
        let own = last.clone().filter(is_own);
        // The linked file becomes the previous one, and no write to its successor is durable without it.
        if let Some(linked) = last.as_ref().filter(|_| own.is_none())
            && let Err(error) = sync_path(&self.persistence.aof.file_path(linked))
        {
            log::warn!("{error}");
        }
        let unchanged = self.persistence.aof.journal.manifest().clone();
        let needs_space = own.is_none() || manifest != unchanged;
        match self.persistence.aof.open_incr(&self.bio, &self.config, manifest, own, loaded) {
            Err(error) if needs_space && last.is_some() => {
                log::warn!("{error}. Continuing with the existing manifest and INCR file.");
                self.persistence.aof.open_incr(&self.bio, &self.config, unchanged, last, loaded)?;
            }
            opened => opened?,
        }
        self.persistence.aof.timestamps.last_fsync = self.clock.mono_secs();
        self.persistence.aof.remove_obsolete_files(&self.bio, &self.config);
        self.refresh_effect_mask();
        if self.persistence.aof.base_is_linked_to_snapshot(&self.config) {
            log::info!("The AOF base is a hard link to {}. An AOF rewrite ends the link.", self.config.dbfilename);
            self.persistence.aof.schedule_rewrite();
        }
        Ok(())
    }

    /// Applies CONFIG SET appendonly by enabling or disabling the AOF.
    pub(crate) fn switch_aof(&mut self) -> Result<(), String> {
        match (self.config.appendonly, self.persistence.aof.state()) {
            // A full sync is pending. The AOF will start with the master's dataset, not with the current one.
            (true, State::Off) if self.persistence.aof.pending_restart != PendingRestart::NotNeeded => Ok(()),
            (true, State::Off) => {
                self.await_first_base();
                let begun = self.begin_first_base();
                if begun.is_err() {
                    self.drop_aof();
                }
                begun
            }
            // The AOF still has no base file. Repeating `CONFIG SET appendonly yes` retries creating it immediately.
            (true, State::WaitRewrite) => self.begin_first_base(),
            (true, State::On) => Ok(()),
            (false, State::Off) => {
                self.persistence.aof.pending_restart = PendingRestart::NotNeeded;
                Ok(())
            }
            (false, State::On | State::WaitRewrite) => {
                // As in Redis, a rewrite has ended when the command replies, so that BGSAVE can follow.
                let _exempt = fsync::allow(Exemption::Command);
                self.wait_for_aof_update();
                self.stop_aof();
                self.persistence.aof.remove_marker(&self.config);
                Ok(())
            }
        }
    }

    /// Starts the AOF with the RDB file of a full sync as its base, so that the AOF is valid from the first write on.
    /// `received` must be a temporary name that the caller removes. If this fails, `resume_aof` starts a rewrite to
    /// create the base file.
    pub(crate) fn begin_aof_with(&mut self, received: &Path) {
        if !self.config.appendonly || self.persistence.aof.is_on() {
            return;
        }
        self.await_first_base();
        self.persistence.aof.pending_restart = PendingRestart::Needed;
        let mut is_redis7_compatible = false;
        let begun = self.make_first_base(true, Server::run_aof_update_serving_bus, |_, base| {
            let mut head = [0; 9];
            let linked = File::open(received).and_then(|mut file| file.read_exact(&mut head)).and_then(|()| {
                is_redis7_compatible = rdb::is_redis7_compatible(&head);
                // An earlier process with the same PID may have left a file of this name.
                remove_if_exists(base)?;
                std::fs::hard_link(received, base)
            });
            linked.map_err(|error| format!("Can't create a hard link to {}: {}", received.display(), reason(&error)))
        });
        match begun {
            Ok(()) => {
                log::info!("Using the RDB file from the master as the base of the append only file");
                let rewrites = &mut self.persistence.aof.rewrites;
                rewrites.consecutive_failures = 0;
                rewrites.scheduled |= !is_redis7_compatible || !self.config.aof_use_rdb_preamble;
            }
            Err(error) => log::info!("{error}. Falling back to a background AOF rewrite."),
        }
    }

    /// Restarts the AOF after a full sync has replaced the dataset, or after this replica was promoted. If the AOF
    /// cannot be created now, cron retries.
    pub(crate) fn resume_aof(&mut self) {
        match self.persistence.aof.state() {
            State::On => return,
            State::WaitRewrite => {}
            State::Off => {
                self.await_first_base();
                self.persistence.aof.pending_restart = PendingRestart::Needed;
            }
        }
        self.persistence.aof.rewrites.consecutive_failures = 0;
        if let Err(error) = self.begin_first_base() {
            log::warn!("Failed enabling the AOF after successful master synchronization: {error}");
        }
    }

    pub(super) fn await_first_base(&mut self) {
        if self.persistence.aof_rewrite_in_progress() {
            log::warn!("Restarting the running AOF rewrite, because the AOF has been enabled.");
            // The AOF was off when the rewrite child forked, so the changes since then are in no file. Its result is
            // unusable.
            let _exempt = fsync::allow(Exemption::Command);
            self.kill_child();
        }
        self.persistence.aof.journal.switch_on();
        self.refresh_effect_mask();
    }

    fn begin_first_base(&mut self) -> Result<(), String> {
        if self.persistence.aof_rewrite_in_progress() {
            return Ok(());
        }
        if !self.persistence.can_fork() || self.between_units().is_none() {
            log::warn!("AOF background was scheduled: the rewrite that enables the AOF starts as soon as possible.");
            self.persistence.aof.rewrites.scheduled = true;
            return Ok(());
        }
        self.rewrite_aof().map_err(|_| {
            log::warn!(
                "Cannot enable the AOF, because its first rewrite did not start. The lines above give the reason."
            );
            "Unable to turn on AOF. Check server logs.".to_owned()
        })
    }

    /// Flushes and disables the AOF, and waits for the exit of a rewrite child. No manifest update may be running. The
    /// last fsync runs in the background. Also used before a full sync replaces the dataset.
    pub(crate) fn stop_aof(&mut self) {
        self.persistence.aof.annotate_stop(&self.config, &self.clock);
        self.persistence.aof.end_period(self.clock.now().secs());
        // Changes that cannot be written are dropped.
        self.flush_aof(true);
        self.persistence.aof.on_closing();
        self.drop_aof();
        if self.config.appendonly {
            self.persistence.aof.pending_restart = PendingRestart::Needed;
        }
        if self.persistence.aof_rewrite_in_progress() {
            // Stop the rewrite child: its base file is no longer needed, even if it is already complete.
            self.kill_child();
        }
    }

    /// Closes the AOF and clears all state that refers to it.
    fn drop_aof(&mut self) {
        let (journal, mut files) = self.persistence.aof.journal_and_dir(&self.bio, &self.config);
        journal.switch_off(&mut files);
        let aof = &mut self.persistence.aof;
        aof.pending_acks.clear();
        aof.forget_lost_files();
        aof.pending_restart = PendingRestart::NotNeeded;
        aof.rewrites.scheduled = false;
        self.clear_aof_error();
        self.refresh_effect_mask();
    }

    /// Writes and fsyncs all remaining data at shutdown. Returns an error if either step fails.
    pub(crate) fn finish_aof(&mut self) -> Result<(), String> {
        self.retry_aof_manifest();
        self.wait_for_aof_update();
        self.persistence.aof.end_period(self.clock.now().secs());
        self.flush_aof(true);
        // A pending fsync may be that of a closed INCR file. Or it may fail, which Linux reports to only one caller.
        self.bio.drain(JobKind::Fsync);
        let aof = &mut self.persistence.aof;
        let waiting = aof.journal.buffer().len();
        let Some(incr) = aof.journal.current_incr_mut() else { return Ok(()) };
        let synced = incr.sync();
        incr.flush_checksums();
        self.poll_background_fsyncs();
        if let Err(error) = synced {
            return Err(format!("Fail to fsync the AOF file: {}", reason(&error)));
        }
        match self.persistence.aof.disk_error() {
            Some(errno) if waiting > 0 => Err(format!(
                "Error writing to the AOF file: {}. The last {waiting} bytes of changes were not written",
                reason(&errno.into())
            )),
            Some(errno) => Err(format!("Error syncing the AOF file: {}", reason(&errno.into()))),
            None => Ok(()),
        }
    }
}
