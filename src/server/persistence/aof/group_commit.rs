//! AOF group commit: writes batches of changes on a background thread while the event loop continues.
//!
//! Submits the changes of an event loop iteration to the writer thread (`sys::appender`), holds the replies that depend
//! on them, and releases those replies when the batch completes. `commit_delay` decides how long to accumulate a batch.
//!
//! With `appendfsync always`, a batch is complete only once it is fsynced. With `everysec`, a batch is submitted only
//! while an earlier fsync is running, so that the event loop does not block and killing the process loses no
//! acknowledged write. If that write takes longer than `HOLD_NS`, replies are sent before it completes, as in Redis
//! 7.0, unless the disk is nearly full.
//!
//! Invariants: at most one batch is in progress, and nothing else writes to the file meanwhile. A reply is sent only
//! after all earlier changes of all clients have completed. Replies produced before a batch was submitted are released
//! with that batch, and later replies with the next one.
//!
//! Counterpart in C Redis: none. Redis blocks the event loop (`always`) or keeps the changes in memory (`everysec`).

use std::io;

use redstart_base::errors::reason;
use redstart_os::sys::appender::{AppendRequest, AppendResult, Appender};
use redstart_os::sys::bio::JobKind;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::{clock, files};
use redstart_store::config::AppendFsync;
use redstart_store::metrics::stall::Cause;

use super::commit_delay::CommitPacer;
use super::pending_acks::PendingAcks;
use super::write::MAX_REUSED_BUFFER;
use super::{AofOffset, State};
use crate::Server;
use crate::client::clients::Clients;
use crate::client::held_replies::HeldReplies;
use crate::persistence::aof::Aof;
use crate::runtime::event_loop::Route;

/// With `everysec`, the maximum time that replies wait for a write to complete. A write usually takes microseconds.
const HOLD_NS: u64 = 10_000_000;
/// With `appendfsync everysec`, the event loop blocks on a background write that has been pending this long, so that
/// the AOF buffer cannot grow without bound.
const STUCK_NS: u64 = 2_000_000_000;

/// Replies precede a slow write only if the disk has at least this much room besides the unwritten changes. A file
/// system can take longer than `HOLD_NS` to report that it is full.
const EARLY_REPLY_FREE_BYTES: u64 = 16 << 20;

/// Delay before retrying after the writer thread could not be started. Meanwhile the main thread writes.
const RETRY_NS: u64 = 1_000_000_000;

/// The state of AOF group commit: the batch that the writer thread is writing, and the replies that are held back.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    appender: Option<Appender>,
    /// After the writer thread failed to start, the main thread writes the AOF itself until this time, in monotonic
    /// nanoseconds.
    disabled_until: u64,
    current: Option<WriteBatch>,
    /// The output that waits for a batch. Its offsets are the numbers of the batches.
    held: HeldReplies,
    /// The number of the last batch that was submitted, and of the last one whose replies may be sent.
    submitted: u64,
    completed: u64,
    pacer: CommitPacer,
    /// An empty buffer kept for reuse.
    spare: Vec<u8>,
    /// Deadline for submitting the batch that is being accumulated, in monotonic nanoseconds.
    submit_deadline: Option<u64>,
    /// The replies that were released because a write exceeded `HOLD_NS`. Those that one client gets in one event loop
    /// iteration count as one.
    pub early_replies: u64,
}

#[derive(Debug)]
struct WriteBatch {
    /// The AOF offset at which this batch of writes ends.
    upto: AofOffset,
    bytes: usize,
    number: u64,
    /// The number of clients whose replies wait for this batch.
    clients: usize,
    pending_acks: PendingAcks,
    began: u64,
    /// Whether the batch includes an fsync.
    sync: bool,
    /// True if the write took so long that replies no longer wait for this batch (`appendfsync everysec` only).
    timed_out: bool,
}

impl GroupCommit {
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.current.is_none() && !self.held.is_on()
    }

    pub fn in_progress(&self) -> bool {
        self.current.is_some()
    }

    pub fn bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |batch| batch.bytes)
    }

    fn clients_in_batch(&self) -> usize {
        self.current.as_ref().map_or(0, |batch| batch.clients)
    }

    fn clients_in_next_batch(&self) -> usize {
        self.held.clients_waiting_for(self.submitted + 1)
    }

    /// Returns the time, in monotonic nanoseconds, at which the event loop must wake up even without events.
    pub fn next_wakeup(&self) -> Option<u64> {
        match &self.current {
            Some(batch) => (!batch.sync && !batch.timed_out).then_some(batch.began + HOLD_NS),
            None => self.submit_deadline,
        }
    }
}

impl Aof {
    /// Returns the INFO field `aof_early_replies`.
    pub(crate) fn early_replies(&self) -> u64 {
        self.group_commit.early_replies
    }

    fn disable_group_commit(&mut self, error: &io::Error, for_ns: u64) -> Option<WriteBatch> {
        log::warn!("The AOF writer thread is unavailable: {}. Writing from the main thread instead.", reason(error));
        self.group_commit.disabled_until = clock::monotonic_ns().saturating_add(for_ns);
        None
    }

    /// Returns the number of clients whose replies wait for the next AOF write batch, not for the one being written.
    pub(super) fn waiting_clients(&self, clients: &Clients) -> usize {
        self.group_commit.clients_in_next_batch() + clients.writers()
    }

    /// Returns the held output, and the number of the batch that new output must wait for.
    #[inline]
    pub(crate) fn held_replies(&mut self) -> (&mut HeldReplies, u64) {
        (&mut self.group_commit.held, self.group_commit.submitted + 1)
    }

    fn is_disk_nearly_full(&self) -> bool {
        files::available_bytes(&self.dir).is_some_and(|free| free < self.buffer_len() as u64 + EARLY_REPLY_FREE_BYTES)
    }

    fn retire_batch(&mut self, clients: &Clients, sync_ns: u64) {
        let now = clock::monotonic_ns();
        let waiting = self.waiting_clients(clients);
        let Some(batch) = self.group_commit.current.take() else { return };
        if batch.sync {
            self.group_commit.pacer.on_batch_released(now, sync_ns, batch.clients, waiting);
        }
        if self.disk.errno == 0 {
            self.group_commit.completed = batch.number;
        } else {
            // The write or fsync failed, so this batch's replies stay held and tracked, together with all later ones.
            self.pending_acks.put_back(batch.pending_acks);
        }
    }

    /// Adds an fsync done by the main thread to the measurements that determine the group commit delay. All clients
    /// waited for that fsync.
    pub(super) fn record_inline_fsync(&mut self, clients: &Clients, sync_ns: u64) {
        let clients = self.waiting_clients(clients);
        self.group_commit.pacer.on_batch_released(clock::monotonic_ns(), sync_ns, clients, 0);
    }
}

impl Server {
    /// Writes the AOF buffer, or submits it to the writer thread, at the end of an event loop iteration. Returns true
    /// if replies must wait for a batch. The caller must then call `hold_replies`.
    #[inline]
    pub(crate) fn flush_aof_before_sleep(&mut self) -> bool {
        if self.persistence.aof.is_idle() { false } else { self.submit_or_flush_aof() }
    }

    /// Releases all replies that are held for an AOF write. The caller guarantees that none of them has to wait for the
    /// disk any longer.
    pub(crate) fn release_aof_replies(&mut self) {
        let aof = &mut self.persistence.aof;
        if let Some(batch) = aof.group_commit.current.as_mut().filter(|batch| !batch.pending_acks.is_empty()) {
            // The batch has timed out. Its replies are sent now, so a later failure must not replace their bytes.
            aof.pending_acks.put_back(std::mem::take(&mut batch.pending_acks));
        }
        if !aof.pending_acks.is_empty() {
            self.resolve_pending_acks();
        }
        let group_commit = &mut self.persistence.aof.group_commit;
        if group_commit.held.is_on() {
            group_commit.held.switch_off(&mut self.clients);
            // Skip the number that the released clients have waited for, so that they no longer count as waiting.
            group_commit.submitted += 1;
        }
    }

    #[cold]
    fn submit_or_flush_aof(&mut self) -> bool {
        self.persistence.aof.group_commit.submit_deadline = None;
        if let Some(result) = self.persistence.aof.group_commit.appender.as_ref().and_then(Appender::try_wait) {
            self.complete_batch(result);
        }
        if self.persistence.aof.group_commit.in_progress() {
            if !self.batch_wait_is_over() {
                return true;
            }
            let group_commit = &mut self.persistence.aof.group_commit;
            if group_commit.in_progress() {
                group_commit.early_replies += (group_commit.held.count() + self.clients.writers()) as u64;
                return false;
            }
        }
        if let Some(sync) = self.should_submit_batch() {
            let waiting = self.persistence.aof.waiting_clients(&self.clients);
            if sync && self.persistence.aof.group_commit.pacer.should_wait(clock::monotonic_ns(), waiting) {
                self.persistence.aof.group_commit.submit_deadline =
                    Some(self.persistence.aof.group_commit.pacer.deadline());
                return true;
            }
            if let Some(batch) = self.submit_batch(sync) {
                self.persistence.aof.group_commit.current = Some(batch);
                return true;
            }
        }
        self.flush_aof(true);
        self.resolve_pending_acks();
        false
    }

    /// Sleeps for a fraction of the fsync time, so that commands accumulate in the sockets. While all replies wait for
    /// an fsync, reading each command immediately gains nothing and costs both sides a wake-up.
    fn wait_for_more_commands(&mut self) {
        let group_commit = &self.persistence.aof.group_commit;
        let syncs = group_commit.current.as_ref().is_none_or(|batch| batch.sync);
        let Some(interval) = group_commit.pacer.poll_interval().filter(|_| syncs) else { return };
        match &group_commit.appender {
            Some(appender) if group_commit.in_progress() => {
                if let Some(result) = appender.wait_timeout(interval) {
                    self.complete_batch(result);
                }
            }
            _ => std::thread::sleep(interval),
        }
    }

    /// Returns `Some` if the AOF buffer should go to the writer thread. The value is true if the thread must also
    /// fsync.
    fn should_submit_batch(&self) -> Option<bool> {
        let aof = &self.persistence.aof;
        let disabled = aof.group_commit.disabled_until > 0 && clock::monotonic_ns() < aof.group_commit.disabled_until;
        let must_write_inline = aof.disk.errno != 0 || aof.has_lost_files() || disabled || aof.flush_sleep_us > 0;
        if must_write_inline || aof.journal.buffer().is_empty() || aof.state() == State::Off {
            return None;
        }
        if aof.journal.needs_dir_sync() || aof.journal.has_previous_tail() {
            return None;
        }
        match self.config.appendfsync {
            // Use the writer thread only without replicas, which must not receive changes that are not on the local
            // disk yet. Also skip it if all writing clients are already waiting, because the event loop then has no
            // work to overlap with the fsync.
            AppendFsync::Always => {
                let syncs = !(self.config.no_appendfsync_on_rewrite && self.persistence.child.is_some());
                let all_waiting =
                    self.persistence.aof.waiting_clients(&self.clients) >= aof.group_commit.pacer.active_writers();
                (syncs && !all_waiting && !self.replication.is_propagating() && aof.journal.earlier_files_synced())
                    .then_some(true)
            }
            AppendFsync::Everysec => (self.bio.pending(JobKind::Fsync) > 0).then_some(false),
            AppendFsync::No => None,
        }
    }

    /// Submits the buffer to the writer thread. Returns `None` if that fails.
    fn submit_batch(&mut self, sync: bool) -> Option<WriteBatch> {
        if self.persistence.aof.group_commit.appender.is_none() {
            let started = Appender::start().and_then(|appender| {
                use std::os::fd::AsRawFd;
                self.net.add_fd(appender.wake_fd().as_raw_fd(), Route::Appended)?;
                Ok(appender)
            });
            match started {
                Ok(appender) => self.persistence.aof.group_commit.appender = Some(appender),
                Err(error) => return self.persistence.aof.disable_group_commit(&error, RETRY_NS),
            }
        }
        let aof = &mut self.persistence.aof;
        let (Some(appender), Some(incr)) = (&aof.group_commit.appender, aof.journal.current_incr_mut()) else {
            return None;
        };
        let file = match incr.take_writer_handle() {
            Ok(file) => file,
            Err(error) => return self.persistence.aof.disable_group_commit(&error, RETRY_NS),
        };
        let bytes = aof.journal.take_buffer(std::mem::take(&mut aof.group_commit.spare));
        let len = bytes.len();
        if let Err(group) = appender.submit(AppendRequest { file, bytes, sync }) {
            aof.journal.on_appended(&group.bytes, 0);
            return self.persistence.aof.disable_group_commit(&io::Error::other("the thread has exited"), u64::MAX);
        }
        let (upto, began) = (aof.end_offset(), clock::monotonic_ns());
        let pending_acks = std::mem::take(&mut aof.pending_acks);
        let number = aof.group_commit.submitted + 1;
        Some(WriteBatch { upto, bytes: len, number, clients: 0, pending_acks, began, sync, timed_out: false })
    }

    /// Holds back the replies of this event loop iteration. If `may_release` is true, sends the replies whose AOF write
    /// batch has completed.
    pub(crate) fn hold_replies(&mut self, may_release: bool) {
        let group_commit = &mut self.persistence.aof.group_commit;
        group_commit.held.switch_on();
        if may_release {
            group_commit.held.release(&mut self.clients, Some(group_commit.completed));
        }
        self.write_scheduled_clients();
        let group_commit = &mut self.persistence.aof.group_commit;
        // The replies that were just held belong to a batch that was submitted in this iteration, if there is one. Later
        // replies wait for the next batch.
        let latest = group_commit.current.as_ref().map_or(group_commit.completed, |batch| batch.number);
        if latest > group_commit.submitted {
            let clients = group_commit.clients_in_next_batch();
            group_commit.current.iter_mut().for_each(|batch| batch.clients = clients);
            group_commit.submitted = latest;
        }
        let waiting = group_commit.clients_in_next_batch() + group_commit.clients_in_batch();
        group_commit.pacer.observe_waiting(clock::monotonic_ns(), waiting);
        self.wait_for_more_commands();
    }

    /// Returns true if replies no longer have to wait for the current AOF write batch, because it has completed or has
    /// taken too long.
    fn batch_wait_is_over(&mut self) -> bool {
        let always = self.config.appendfsync == AppendFsync::Always;
        let Some(batch) = &mut self.persistence.aof.group_commit.current else { return true };
        let age = clock::monotonic_ns().saturating_sub(batch.began);
        if batch.sync || age < HOLD_NS && !batch.timed_out {
            return false;
        }
        let is_first_timeout = !std::mem::replace(&mut batch.timed_out, true);
        if always || age >= STUCK_NS || is_first_timeout && self.persistence.aof.is_disk_nearly_full() {
            // Wait for the writer thread if `appendfsync` changed to `always` after the batch was submitted, if changes
            // have accumulated in memory for too long, or if the write is likely to fail.
            if age >= STUCK_NS {
                self.persistence.aof.report_slow_fsync();
            }
            self.wait_for_batch();
        }
        true
    }

    /// Blocks until the writer thread has completed its current batch, if any. The replies held for that batch are sent
    /// the next time that replies are written.
    pub(super) fn wait_for_batch(&mut self) {
        if !self.persistence.aof.group_commit.in_progress() {
            return;
        }
        let began = clock::ticks();
        let result = self.persistence.aof.group_commit.appender.as_ref().and_then(Appender::wait);
        // `complete_batch` reports the duration of any other batch.
        if self.persistence.aof.group_commit.current.as_ref().is_some_and(|batch| batch.timed_out) {
            self.diagnostics.stalls.charge(Cause::Disk, clock::ns_since(began) / 1000);
        }
        match result {
            Some(result) => self.complete_batch(result),
            None => {
                // How much of the batch reached the file is unknown. Treat this as a failed fsync, so that the AOF is
                // rewritten from memory.
                self.persistence.aof.group_commit.appender = None;
                let error = io::Error::other("the writer thread has exited");
                self.persistence.aof.disable_group_commit(&error, u64::MAX);
                self.on_aof_sync_failed(&error, self.persistence.aof.end_offset());
                self.persistence.aof.retire_batch(&self.clients, 0);
            }
        }
    }

    /// Processes the result of a batch from the writer thread.
    fn complete_batch(&mut self, result: AppendResult) {
        let AppendResult { file, mut bytes, written, failure, mut synced, write_ns, sync_ns } = result;
        // Replies have waited for the whole write, unless the batch has timed out.
        let batch = self.persistence.aof.group_commit.current.as_ref();
        let waited_ns = if batch.is_some_and(|batch| batch.timed_out) { HOLD_NS } else { write_ns };
        self.diagnostics.stalls.charge_background(Cause::Disk, waited_ns / 1000);
        let aof = &mut self.persistence.aof;
        if let Some(incr) = aof.journal.current_incr_mut() {
            incr.return_writer_handle(file);
            let mut appended = incr.on_appended(&bytes, written, failure);
            let mut size = incr.size;
            if appended.is_err() {
                appended = aof.retry_append_without_history(&self.bio, &bytes, appended);
                if let Some(incr) = aof.journal.current_incr_mut().filter(|_| appended.is_ok()) {
                    size = incr.size;
                    // The writer thread does not fsync after a failed write.
                    if aof.group_commit.current.as_ref().is_some_and(|batch| batch.sync) {
                        let _exempt = fsync::allow(Exemption::AppendfsyncAlways);
                        synced = incr.sync();
                    }
                }
            }
            if self.on_aof_appended(&bytes, appended) {
                bytes.clear();
                let group_commit = &mut self.persistence.aof.group_commit;
                if bytes.capacity() <= MAX_REUSED_BUFFER {
                    group_commit.spare = bytes;
                }
                if let Some(upto) = group_commit.current.as_ref().filter(|batch| batch.sync).map(|batch| batch.upto) {
                    self.on_aof_synced(synced, (size, upto), sync_ns);
                }
            }
        }
        self.persistence.aof.retire_batch(&self.clients, sync_ns);
    }
}
