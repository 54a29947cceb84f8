//! Writing and fsyncing the AOF buffer.
//!
//! `Server::flush_aof` issues one write for all changes of an event loop iteration, followed by the fsync that
//! `appendfsync` requires. This module also handles disk errors and recovery. Writes here block the event loop;
//! `group_commit` has the non-blocking path.
//!
//! Invariants: a write is in the file before its reply is sent, and with `always` also on disk. Otherwise the reply is
//! replaced with an error (`pending_acks`). With `everysec`, the fsync runs on a background thread.
//!
//! Counterpart in C Redis: `flushAppendOnlyFile`.

use std::io;

use redstart_base::errors::reason;
use redstart_os::sys::bio::{Bio, Job, JobKind};
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::config::AppendFsync;
use redstart_store::metrics::stall::Cause;

use super::incr_file::AppendError;
use super::update::DIR_SYNC_FAILED;
use super::{Aof, AofOffset, DiskStatus, State};
use crate::Server;
use crate::diagnostics::latency;

/// Minimum number of seconds between log messages for the same error.
const ERROR_LOG_EVERY: u64 = 30;
/// Maximum capacity of an AOF buffer that is kept for reuse after it has been written.
pub(super) const MAX_REUSED_BUFFER: usize = 1 << 20;

impl Server {
    /// Writes the buffered changes to the AOF, and fsyncs them as `appendfsync` requires. Without `force`, leaves a
    /// write that could wait for a background fsync or for the writer thread to the end of the event loop iteration.
    pub(crate) fn flush_aof(&mut self, force: bool) {
        if self.persistence.aof.group_commit.in_progress() {
            if !force {
                return;
            }
            self.wait_for_batch();
        }
        if !self.persistence.aof.nothing_to_flush() {
            self.flush_pending_aof(force);
        }
    }

    #[cold]
    fn flush_pending_aof(&mut self, force: bool) {
        if !self.check_aof_dir_synced() || !self.write_previous_tail() {
            return;
        }
        let syncing = self.bio.pending(JobKind::Fsync) > 0;
        let now = self.clock.mono_secs();
        if !self.persistence.aof.journal.buffer().is_empty() {
            let everysec = self.config.appendfsync == AppendFsync::Everysec;
            if everysec && syncing && !force || !self.write_aof_buffer(syncing) {
                return;
            }
        }
        match self.fsync_policy() {
            AppendFsync::Always => self.fsync_aof_now(),
            // The end of a running fsync wakes the event loop. All requests until then share the next fsync.
            _ if self.persistence.aof.is_fsync_requested && !syncing => {
                self.persistence.aof.fsync_in_background(&self.bio);
                self.persistence.aof.timestamps.last_fsync = now;
            }
            AppendFsync::Everysec if now > self.persistence.aof.timestamps.last_fsync => {
                if !syncing {
                    self.persistence.aof.fsync_in_background(&self.bio);
                }
                self.persistence.aof.timestamps.last_fsync = now;
            }
            AppendFsync::Everysec | AppendFsync::No => {}
        }
    }

    /// `no-appendfsync-on-rewrite` skips the fsync, which could block for long while a child is writing to the disk.
    fn fsync_policy(&self) -> AppendFsync {
        let skips_fsync = self.config.no_appendfsync_on_rewrite && self.persistence.child.is_some();
        if skips_fsync { AppendFsync::No } else { self.config.appendfsync }
    }

    /// Returns false, and records the error, while the manifest is not known to be durable.
    pub(super) fn check_aof_dir_synced(&mut self) -> bool {
        let aof = &self.persistence.aof;
        let Some(errno) = aof.dir_sync_error.filter(|_| aof.is_on()) else { return true };
        self.record_aof_error(DIR_SYNC_FAILED, &errno.into());
        false
    }

    /// Writes the bytes that still belong in the previous INCR file. Returns false on a disk error.
    fn write_previous_tail(&mut self) -> bool {
        let (journal, mut files) = self.persistence.aof.journal_and_dir(&self.bio, &self.config);
        let Some((file, tail)) = journal.previous_tail() else { return true };
        let (whole, appended) = (tail.len(), file.append(tail));
        let written = appended.as_ref().map_or_else(|failed| failed.kept, |()| whole);
        journal.on_previous_tail_written(written, &mut files);
        self.persistence.aof.aof_current_size += written as u64;
        if let Err(failed) = appended {
            self.record_aof_error("Error writing to the AOF file", &failed.error);
            return false;
        }
        self.on_aof_io_success();
        true
    }

    /// Writes the buffer to the current INCR file. Returns false if the write fails.
    fn write_aof_buffer(&mut self, syncing: bool) -> bool {
        let aof = &mut self.persistence.aof;
        if aof.flush_sleep_us > 0 {
            std::thread::sleep(std::time::Duration::from_micros(aof.flush_sleep_us));
        }
        let began = ticks();
        let mut bytes = aof.journal.take_buffer(Vec::new());
        let Some(incr) = aof.journal.current_incr_mut() else { return false };
        let appended = incr.append(&bytes);
        let appended = aof.retry_append_without_history(&self.bio, &bytes, appended);
        let spent_us = ns_since(began) / 1000;
        let event = match (syncing, self.persistence.child.is_some()) {
            (true, _) => latency::AOF_WRITE_PENDING_FSYNC,
            (_, true) => latency::AOF_WRITE_ACTIVE_CHILD,
            _ => latency::AOF_WRITE_ALONE,
        };
        self.diagnostics.record_latency(&self.config, event, spent_us);
        self.diagnostics.record_work(&self.config, Cause::Disk, latency::AOF_WRITE, spent_us);
        let whole = self.on_aof_appended(&bytes, appended);
        if whole && bytes.capacity() <= MAX_REUSED_BUFFER {
            bytes.clear();
            self.persistence.aof.journal.reuse(bytes);
        }
        whole
    }

    /// Records the result of appending `bytes`, and puts any unwritten part back at the front of the buffer. Returns
    /// false if the write failed.
    pub(super) fn on_aof_appended(&mut self, bytes: &[u8], appended: Result<(), AppendError>) -> bool {
        let aof = &mut self.persistence.aof;
        let written = match &appended {
            Ok(()) => bytes.len(),
            Err(failed) => failed.kept,
        };
        aof.aof_current_size += written as u64;
        aof.journal.on_appended(bytes, written);
        match appended {
            Ok(()) => {
                self.on_aof_io_success();
                true
            }
            Err(failed) => {
                self.record_aof_error("Error writing to the AOF file", &failed.error);
                false
            }
        }
    }

    fn fsync_aof_now(&mut self) {
        let _exempt = fsync::allow(Exemption::AppendfsyncAlways);
        if !self.persistence.aof.journal.earlier_files_synced() {
            // Wait for the background fsync of the previous INCR file, which is still pending.
            let began = ticks();
            self.bio.drain(JobKind::Fsync);
            self.diagnostics.stalls.charge(Cause::Fsync, ns_since(began) / 1000);
            self.poll_background_fsyncs();
        }
        let began = ticks();
        let aof = &mut self.persistence.aof;
        let upto = aof.journal.written_offset();
        let Some(incr) = aof.journal.current_incr_mut() else { return };
        let synced = incr.sync();
        let (size, spent_ns) = (incr.size, ns_since(began));
        self.on_aof_synced(synced, (size, upto), spent_ns);
        self.persistence.aof.record_inline_fsync(&self.clients, spent_ns);
    }

    /// Records the result of an fsync that covers the first `size` bytes of the INCR file, which end at AOF offset
    /// `upto`.
    pub(super) fn on_aof_synced(&mut self, synced: io::Result<()>, (size, upto): (u64, AofOffset), spent_ns: u64) {
        self.diagnostics.stalls.charge_background(Cause::Fsync, spent_ns / 1000);
        let now = self.clock.mono_secs();
        let aof = &mut self.persistence.aof;
        let Some(incr) = aof.journal.current_incr_mut() else { return };
        incr.flush_checksums();
        match synced {
            Ok(()) => {
                incr.sync_requested = size;
                aof.journal.on_synced(upto);
                aof.timestamps.last_fsync = now;
                self.diagnostics.record_latency(&self.config, latency::AOF_FSYNC_ALWAYS, spent_ns / 1000);
            }
            Err(error) => self.on_aof_sync_failed(&error, upto),
        }
    }

    /// Collects the results of completed background fsyncs, and updates how much of the AOF is durable.
    pub(crate) fn poll_background_fsyncs(&mut self) {
        let fsync = self.bio.fsync_state();
        if fsync.errno != 0 {
            if self.bio.pending(JobKind::Fsync) == 0 {
                self.bio.clear_fsync_error();
            }
            self.on_aof_sync_failed(&io::Error::from_raw_os_error(fsync.errno), AofOffset(fsync.failed_upto));
        }
        self.persistence.aof.journal.on_background_synced(AofOffset(fsync.synced_upto));
    }

    /// Handles a failed fsync. The kernel may have dropped the dirty pages, so only a rewrite can recover.
    pub(super) fn on_aof_sync_failed(&mut self, error: &io::Error, upto: AofOffset) {
        if self.persistence.aof.journal.on_sync_failed(upto) {
            self.record_aof_error("Error syncing the AOF file", error);
        }
    }

    pub(super) fn record_aof_error(&mut self, context: &str, error: &io::Error) {
        let now = self.clock.mono_secs();
        let aof = &mut self.persistence.aof;
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        if aof.disk.errno != errno
            || aof.disk.error_logged.is_none_or(|logged| now.saturating_sub(logged) > ERROR_LOG_EVERY)
        {
            aof.disk.error_logged = Some(now);
            log::warn!("{context}: {}", reason(error));
            log::warn!("Write commands are rejected (MISCONF) until the AOF can be written again.");
        }
        aof.disk.errno = errno;
        self.update_disk_error_flag();
    }

    /// Clears the disk error after a successful operation, unless a failed fsync still has to be repaired.
    pub(super) fn on_aof_io_success(&mut self) {
        let aof = &self.persistence.aof;
        if aof.disk.errno != 0 && !aof.journal.needs_rewrite() && !aof.journal.needs_dir_sync() {
            log::warn!("AOF write error looks solved, Redis can write again.");
            self.clear_aof_error();
        }
    }

    /// Clears the disk error, because the affected file was discarded or is writable again.
    pub(super) fn clear_aof_error(&mut self) {
        self.persistence.aof.disk = DiskStatus::default();
        self.update_disk_error_flag();
    }

    /// Flushes the buffer and the checksums, so that all changes can be read back from the files.
    pub(in crate::persistence) fn flush_aof_for_reading(&mut self) {
        self.flush_aof(true);
        if let Some(incr) = self.persistence.aof.journal.current_incr_mut() {
            incr.flush_checksums();
        }
    }

    /// Starts the fsync that `everysec` would start during a foreground save, which blocks the event loop.
    pub(crate) fn fsync_aof_before_save(&mut self) {
        if self.fsync_policy() != AppendFsync::Everysec {
            return;
        }
        self.flush_aof(true);
        // A running fsync may lack the last writes, so one more may queue behind it.
        let aof = &mut self.persistence.aof;
        if aof.disk.errno == 0 && !aof.nothing_to_flush() && self.bio.pending(JobKind::Fsync) < 2 {
            aof.fsync_in_background(&self.bio);
        }
    }

    /// Runs the periodic AOF work from cron: fsyncs, error recovery and rewrites.
    pub(crate) fn aof_cron(&mut self) {
        let has_lease = self.cluster.as_ref().is_none_or(|node| node.core.may_write(self.clock.mono_ms()));
        self.persistence.aof.check_contact(&self.replication, &self.config, &self.clock, has_lease);
        let has_current_data = match &self.replication.replica_state {
            Some(link) => link.is_up(),
            None => self.cluster.as_ref().is_none_or(|node| node.core.has_accepted_files()),
        };
        self.persistence.aof.history_cron(&self.bio, &self.config, self.clock.now().secs(), has_current_data);
        self.persistence.aof.presync_cron(&self.bio, &self.config, self.clock.now().secs());
        if self.persistence.aof.state() == State::Off {
            // A BGREWRITEAOF can be scheduled even while the AOF is disabled.
            return self.rewrite_if_due();
        }
        self.poll_background_fsyncs();
        if let Some(incr) = self.persistence.aof.journal.current_incr_mut() {
            incr.flush_checksums();
        }
        // Retry an AOF write that failed, or start an fsync that is due.
        let force = self.persistence.aof.disk.errno != 0;
        self.flush_aof(force);
        self.check_for_deleted_aof();
        self.rewrite_after_failed_fsync();
        self.rewrite_if_due();
    }

    /// Starts a rewrite to recover from a failed fsync, as soon as one can run.
    fn rewrite_after_failed_fsync(&mut self) {
        let now = self.clock.mono_secs();
        let aof = &self.persistence.aof;
        if !aof.journal.needs_rewrite() || !self.persistence.can_fork() || !aof.rewrites.backoff.retry_due(now) {
            return;
        }
        log::info!("Rewriting the append only file, because the data on disk may be incomplete.");
        // `rewrite_aof` logs any error, and the next attempt is delayed.
        let _ = self.rewrite_aof();
    }
}

impl Aof {
    /// Requests an fsync of all changes so far, whatever `appendfsync` is, because a WAITAOF waits for it. The fsync
    /// starts when the buffer has been written.
    pub(crate) fn request_fsync(&mut self) {
        self.is_fsync_requested |= self.group_commit.in_progress() || !self.nothing_to_flush();
    }

    /// Counts and logs a write that a slow fsync has delayed for so long that the event loop waits for it.
    pub(super) fn report_slow_fsync(&mut self) {
        self.aof_delayed_fsync += 1;
        log::info!(
            "Asynchronous AOF fsync is taking too long (disk is busy?). The server blocks until the pending write \
             has completed."
        );
    }

    fn fsync_in_background(&mut self, bio: &Bio) {
        self.is_fsync_requested = false;
        let upto = self.journal.written_offset().0;
        let Some(incr) = self.journal.current_incr_mut() else { return };
        incr.flush_checksums();
        match incr.descriptor() {
            Ok(fd) => {
                incr.sync_requested = incr.size;
                bio.submit(Job::Fsync { fd, upto });
            }
            Err(error) => log::warn!("The AOF file cannot be synced in the background: {}", reason(&error)),
        }
    }
}
