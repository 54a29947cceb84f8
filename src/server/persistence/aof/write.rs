//! From the buffer to the disk.
//!
//! *Duty:* [`Server::flush_aof`]: one write for all changes of a turn, and the fsync that `appendfsync` asks for;
//! errors of the disk, and the way back from them. *Does not know:* who made the changes, or what they are. Whether the
//! loop goes on meanwhile is `flight`'s matter; here it waits. *Invariants:* `always`: what a reply promises is on disk
//! before it leaves; if it cannot be brought there the reply becomes an error. `everysec`: an fsync runs on the other
//! thread; where a write cannot fly it waits for the fsync, two seconds at most. *Counterpart in C Redis:*
//! `flushAppendOnlyFile`.

use std::io;

use super::increment::AppendError;
use super::{Aof, Disk, Point, State};
use crate::aof::journal::Folder;
use crate::base::errors::reason;
use crate::config::AppendFsync;
use crate::server::Server;
use crate::server::diagnostics::latency;
use crate::sys::bio::{Job, Kind};
use crate::sys::clock::{ns_since, ticks};

/// Seconds between two lines about errors.
const ERROR_LOG_EVERY: u64 = 30;
/// A write waits so many seconds for an fsync.
const POSTPONE_SECONDS: u64 = 2;
/// The buffer is kept for the next turn up to this size.
pub(super) const BUFFER_KEPT: usize = 1 << 20;

impl Server {
    /// Brings changes to the file and, as `appendfsync` says, to the disk. `force`: at once, even if an fsync or a
    /// group on its way must be waited for.
    pub(in crate::server) fn flush_aof(&mut self, force: bool) {
        if self.persistence.aof.flights.under_way() {
            if !force {
                return;
            }
            self.land_flight();
        }
        if !self.persistence.aof.nothing_to_flush() {
            self.flush_what_waits(force);
        }
    }

    /// Seconds for the intervals between syncs, rewrites and lines of the log.
    pub(super) fn aof_seconds(&self) -> u64 {
        self.clock.mono_us() / 1_000_000
    }

    #[cold]
    fn flush_what_waits(&mut self, force: bool) {
        if !self.settle_past() {
            return;
        }
        let syncing = self.bio.pending(Kind::Fsync) > 0;
        let now = self.aof_seconds();
        if !self.persistence.aof.journal.buffer().is_empty() {
            let everysec = self.config.appendfsync == AppendFsync::Everysec;
            if everysec && syncing && !force {
                if self.persistence.aof.postpone(now) {
                    return;
                }
                self.tell_slow_fsync();
            }
            if !self.write_buffer(syncing) {
                return;
            }
        }
        // Others write to the disk, and syncing would wait for them.
        if self.config.no_appendfsync_on_rewrite && self.persistence.child.is_some() {
            return;
        }
        match self.config.appendfsync {
            AppendFsync::Always => self.sync_now(),
            AppendFsync::Everysec if now > self.persistence.aof.clocks.last_fsync => {
                if !syncing {
                    self.sync_in_background();
                }
                self.persistence.aof.clocks.last_fsync = now;
            }
            AppendFsync::Everysec | AppendFsync::No => {}
        }
    }

    /// What must be on disk before anything new: the folder's names, and the rest of the increment before this one.
    /// `false`: the disk does not take it.
    fn settle_past(&mut self) -> bool {
        let (journal, mut files) = self.journal();
        if journal.owes_names() {
            if let Err(error) = files.sync_names() {
                self.disk_failed("Error syncing the folder of the AOF file", &error);
                return false;
            }
            journal.names_synced(&mut files);
            self.takes_again();
        }
        let (journal, mut files) = self.journal();
        let Some((file, rest)) = journal.rest() else { return true };
        let (whole, appended) = (rest.len(), file.append(rest));
        let written = appended.as_ref().map_or_else(|failed| failed.kept, |()| whole);
        journal.rest_written(written, &mut files);
        self.persistence.aof.aof_current_size += written as u64;
        if let Err(failed) = appended {
            self.disk_failed("Error writing to the AOF file", &failed.error);
            return false;
        }
        self.takes_again();
        true
    }

    /// `false`: the disk did not take it.
    fn write_buffer(&mut self, syncing: bool) -> bool {
        let aof = &mut self.persistence.aof;
        if aof.flush_sleep_us > 0 {
            std::thread::sleep(std::time::Duration::from_micros(aof.flush_sleep_us));
        }
        let began = ticks();
        let mut bytes = aof.journal.take_buffer(Vec::new());
        let Some(increment) = aof.journal.growing_mut() else { return false };
        let appended = increment.append(&bytes);
        let spent_us = ns_since(began) / 1000;
        let how = match (syncing, self.persistence.child.is_some()) {
            (true, _) => latency::AOF_WRITE_PENDING_FSYNC,
            (_, true) => latency::AOF_WRITE_ACTIVE_CHILD,
            _ => latency::AOF_WRITE_ALONE,
        };
        self.record_latency(how, spent_us);
        self.record_latency(latency::AOF_WRITE, spent_us);
        let whole = self.note_appended(&bytes, appended);
        if whole && bytes.capacity() <= BUFFER_KEPT {
            bytes.clear();
            self.persistence.aof.journal.reuse(bytes);
        }
        whole
    }

    /// Bytes that were taken out of the buffer have been appended, or not: then what is missing of them is put back in
    /// front of what came since. `false`: the disk did not take them.
    pub(super) fn note_appended(&mut self, bytes: &[u8], appended: Result<(), AppendError>) -> bool {
        let aof = &mut self.persistence.aof;
        aof.clocks.postponed_since = None;
        let written = match &appended {
            Ok(()) => bytes.len(),
            Err(failed) => failed.kept,
        };
        aof.aof_current_size += written as u64;
        aof.journal.appended(bytes, written);
        match appended {
            Ok(()) => {
                self.takes_again();
                true
            }
            Err(failed) => {
                self.disk_failed("Error writing to the AOF file", &failed.error);
                false
            }
        }
    }

    fn sync_now(&mut self) {
        if !self.persistence.aof.journal.is_unbroken() {
            // The increment before this one is with the other thread still.
            self.bio.drain();
            self.hear_of_syncs();
        }
        let began = ticks();
        let aof = &mut self.persistence.aof;
        let upto = aof.journal.written();
        let Some(increment) = aof.journal.growing_mut() else { return };
        let synced = increment.sync();
        let (size, spent_ns) = (increment.size, ns_since(began));
        self.note_synced(synced, (size, upto), spent_ns);
        self.note_pace(spent_ns);
    }

    /// The file was synced up to a size, and so to a point in history, or not.
    pub(super) fn note_synced(&mut self, synced: io::Result<()>, (size, upto): (u64, Point), spent_ns: u64) {
        let now = self.aof_seconds();
        let aof = &mut self.persistence.aof;
        let Some(increment) = aof.journal.growing_mut() else { return };
        increment.write_seals();
        match synced {
            Ok(()) => {
                increment.sync_asked = size;
                aof.journal.synced(upto);
                aof.clocks.last_fsync = now;
                self.record_latency(latency::AOF_FSYNC_ALWAYS, spent_ns / 1000);
            }
            Err(error) => self.sync_failed(&error, upto),
        }
    }

    fn sync_in_background(&mut self) {
        let aof = &mut self.persistence.aof;
        let upto = aof.journal.written().0;
        let Some(increment) = aof.journal.growing_mut() else { return };
        increment.write_seals();
        match increment.descriptor() {
            Ok(fd) => {
                increment.sync_asked = increment.size;
                self.bio.submit(Job::Fsync { fd, upto });
            }
            Err(error) => log::warn!("The AOF file cannot be synced in the background: {}", reason(&error)),
        }
    }

    /// What has come of the syncs of the other thread.
    pub(in crate::server) fn hear_of_syncs(&mut self) {
        let fsync = self.bio.fsync_state();
        if fsync.errno != 0 {
            if self.bio.pending(Kind::Fsync) == 0 {
                self.bio.forget_fsync_error();
            }
            self.sync_failed(&io::Error::from_raw_os_error(fsync.errno), Point(fsync.failed_upto));
        }
        self.persistence.aof.journal.synced_elsewhere(Point(fsync.synced_upto));
    }

    /// What the kernel could not write may be gone from its memory too: only writing everything anew helps.
    pub(super) fn sync_failed(&mut self, error: &io::Error, upto: Point) {
        if self.persistence.aof.journal.refused(upto) {
            self.disk_failed("Error syncing the AOF file", error);
        }
    }

    fn disk_failed(&mut self, what: &str, error: &io::Error) {
        let now = self.aof_seconds();
        let aof = &mut self.persistence.aof;
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        if aof.disk.errno != errno
            || aof.disk.error_logged.is_none_or(|logged| now.saturating_sub(logged) > ERROR_LOG_EVERY)
        {
            aof.disk.error_logged = Some(now);
            log::warn!("{what}: {}", reason(error));
            log::warn!("Changes are refused (MISCONF) until the disk takes them.");
        }
        aof.disk.errno = errno;
        self.refresh_disk_alarm();
    }

    /// The disk has taken something. That ends an error, unless what it lost before is still to be written anew.
    pub(super) fn takes_again(&mut self) {
        if self.persistence.aof.disk.errno != 0 && !self.persistence.aof.journal.is_distrusted() {
            log::warn!("AOF write error looks solved, Redis can write again.");
            self.forget_disk_error();
        }
    }

    /// The file that the error was about is gone, or takes changes again.
    pub(super) fn forget_disk_error(&mut self) {
        self.persistence.aof.disk = Disk::default();
        self.refresh_disk_alarm();
    }

    /// A write waited for an fsync for as long as it may.
    pub(super) fn tell_slow_fsync(&mut self) {
        self.persistence.aof.aof_delayed_fsync += 1;
        log::info!(
            "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for \
             fsync to complete, this may slow down Redis."
        );
    }

    /// What was fed can be read from the files.
    pub(in crate::server::persistence) fn aof_for_reading(&mut self) {
        self.flush_aof(true);
        if let Some(increment) = self.persistence.aof.journal.growing_mut() {
            increment.write_seals();
        }
    }

    /// Part of cron: what waits for time to pass.
    pub(in crate::server) fn aof_cron(&mut self) {
        if self.persistence.aof.state() == State::Off {
            // BGREWRITEAOF may have been put off all the same.
            return self.rewrite_if_due();
        }
        self.hear_of_syncs();
        if let Some(increment) = self.persistence.aof.journal.growing_mut() {
            increment.write_seals();
        }
        // Waits for an fsync, or for a disk that takes it.
        let force = self.persistence.aof.disk.errno != 0;
        self.flush_aof(force);
        if self.persistence.aof.journal.owes_names() {
            // What still stands in the way has been noted, and is tried again.
            let _ = self.settle_past();
        }
        self.regain_trust();
        self.rewrite_if_due();
    }

    /// Writes everything anew after a failed fsync, as soon as nothing stands in the way.
    fn regain_trust(&mut self) {
        let now = self.aof_seconds();
        let aof = &self.persistence.aof;
        if !aof.journal.is_distrusted() || self.persistence.child.is_some() || !aof.rewrites.backoff.retry_due(now) {
            return;
        }
        log::info!("Writing the append only file anew, as the disk has refused a part of it.");
        // What stands in the way has been logged, and the next attempt waits.
        let _ = self.rewrite_aof();
    }
}

impl Aof {
    /// Whether a write waits for the fsync that is under way.
    fn postpone(&mut self, now: u64) -> bool {
        now.saturating_sub(*self.clocks.postponed_since.get_or_insert(now)) < POSTPONE_SECONDS
    }
}
