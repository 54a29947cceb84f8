//! Groups of changes on their way to the disk while the loop goes on.
//!
//! *Duty:* hand a turn's changes to the other thread (`sys::appender`), hold back the replies that must not leave
//! before they have landed, let them go, and bring what came back in line with the rest of the state. *Does not know:*
//! how long to gather (`pace`), what is in the file (`increment`). *Invariants:* one group is under way at a time, and
//! while it is nobody else writes to the file. A reply leaves only when all changes before it have landed, whoever made
//! them: replies produced before the group took off go with it ([`Mark`]), all others with the next. `always`: landed
//! is synced, without exception. `everysec`: a group flies only while an older fsync is under way, so that a killed
//! process has lost nothing although the loop does not wait for the disk; if the kernel does not take it within
//! [`HOLD_NS`], replies leave as they do in 7.0.15, ahead of the file. *Counterpart in C Redis:* none; there the loop
//! waits (`always`), or keeps the changes in memory (`everysec`).

use std::io;

use super::commit_delay::CommitPacer;
use super::pending_acks::PendingAcks;
use super::write::MAX_REUSED_BUFFER;
use super::{AofOffset, State};
use crate::base::errors::reason;
use crate::call::ClientRef;
use crate::config::AppendFsync;
use crate::server::Server;
use crate::server::client::{Client, Flags};
use crate::server::event_loop::Route;
use crate::sys::appender::{AppendRequest, AppendResult, Appender};
use crate::sys::bio::JobKind;
use crate::sys::clock;

/// `everysec`: replies wait so long for the kernel to take a write. It mostly does within microseconds.
const HOLD_NS: u64 = 10_000_000;
/// `everysec`: the loop itself waits for a write that takes so long, or memory would fill with changes.
const STUCK_NS: u64 = 2_000_000_000;

/// The other thread could not be started: it is tried again then. Meanwhile the loop writes by itself, as 7.0.15 does.
const RETRY_NS: u64 = 1_000_000_000;

/// Replies of a client, up to here, that may leave when a group has landed.
type ReplyMark = (ClientRef, usize);

/// What there is of groups on their way.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    appender: Option<Appender>,
    /// Until then the loop does all by itself: monotonic nanoseconds.
    disabled_until: u64,
    current: Option<WriteBatch>,
    /// Clients with replies that go with the next group. Their `WRITE_PENDING` is set; no list of `Clients` names them.
    held: Vec<ClientRef>,
    /// Clients whose group has landed.
    completed: Vec<ReplyMark>,
    pacer: CommitPacer,
    /// An empty buffer, to be used again.
    spare: Vec<u8>,
    /// The group that gathers takes off then, at the latest: monotonic nanoseconds.
    submit_deadline: Option<u64>,
}

#[derive(Debug)]
struct WriteBatch {
    /// Where in the history of changes it ends.
    upto: AofOffset,
    bytes: usize,
    marks: Vec<ReplyMark>,
    pending_acks: PendingAcks,
    began: u64,
    /// Whether it was to be synced.
    sync: bool,
    /// Replies wait for it no more (`everysec` only).
    timed_out: bool,
}

impl GroupCommit {
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.current.is_none() && self.held.is_empty() && self.completed.is_empty()
    }

    pub fn in_progress(&self) -> bool {
        self.current.is_some()
    }

    pub fn bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |batch| batch.bytes)
    }

    fn clients_in_batch(&self) -> usize {
        self.current.as_ref().map_or(0, |batch| batch.marks.len())
    }

    /// Monotonic nanoseconds at which the loop must look again although nothing has happened.
    pub fn next_wakeup(&self) -> Option<u64> {
        match &self.current {
            Some(batch) => (!batch.sync && !batch.timed_out).then_some(batch.began + HOLD_NS),
            None => self.submit_deadline,
        }
    }
}

impl Server {
    /// At the end of a turn: brings its changes on their way. `true`: replies must wait.
    #[inline]
    pub(in crate::server) fn flush_aof_before_sleep(&mut self) -> bool {
        if self.persistence.aof.is_idle() { false } else { self.submit_or_flush_aof() }
    }

    #[cold]
    fn submit_or_flush_aof(&mut self) -> bool {
        self.persistence.aof.group_commit.submit_deadline = None;
        if let Some(result) = self.persistence.aof.group_commit.appender.as_ref().and_then(Appender::try_wait) {
            self.complete_batch(result);
        }
        if self.persistence.aof.group_commit.in_progress() {
            if !self.batch_wait_is_over() {
                self.hold_replies(None);
                self.wait_for_more_commands();
                return true;
            }
            if self.persistence.aof.group_commit.in_progress() {
                return false;
            }
        }
        if let Some(sync) = self.should_submit_batch() {
            let waiting = self.waiting_clients();
            if sync && self.persistence.aof.group_commit.pacer.should_wait(clock::monotonic_ns(), waiting) {
                self.persistence.aof.group_commit.submit_deadline =
                    Some(self.persistence.aof.group_commit.pacer.deadline());
                self.hold_replies(None);
                self.wait_for_more_commands();
                return true;
            }
            if let Some(batch) = self.submit_batch(sync) {
                self.hold_replies(Some(batch));
                self.wait_for_more_commands();
                return true;
            }
        }
        self.flush_aof(false);
        self.resolve_pending_acks(true);
        false
    }

    /// While all replies wait for a sync, nobody gains if each command is read the moment it comes, and both sides pay
    /// for a wake-up each. So commands gather at the sockets for a part of the time that a sync takes.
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

    /// How many clients have replies that wait, apart from those of the group under way.
    pub(super) fn waiting_clients(&self) -> usize {
        self.persistence.aof.group_commit.held.len() + self.clients.writers()
    }

    /// Whether what is in the buffer should fly, and if so be synced as well.
    fn should_submit_batch(&self) -> Option<bool> {
        let aof = &self.persistence.aof;
        let disabled = aof.group_commit.disabled_until > 0 && clock::monotonic_ns() < aof.group_commit.disabled_until;
        let must_write_inline = aof.disk.errno != 0 || disabled || aof.flush_sleep_us > 0;
        if must_write_inline || aof.journal.buffer().is_empty() || aof.state() == State::Off {
            return None;
        }
        if aof.journal.needs_dir_sync() || aof.journal.has_previous_tail() {
            return None;
        }
        match self.config.appendfsync {
            // Replicas get nothing that is not on this disk. And if all that write wait, there is nothing to do
            // meanwhile.
            AppendFsync::Always => {
                let syncs = !(self.config.no_appendfsync_on_rewrite && self.persistence.child.is_some());
                let all_waiting = self.waiting_clients() >= aof.group_commit.pacer.active_writers();
                (syncs && !all_waiting && !self.replication.is_propagating() && aof.journal.earlier_files_synced())
                    .then_some(true)
            }
            AppendFsync::Everysec => (self.bio.pending(JobKind::Fsync) > 0).then_some(false),
            AppendFsync::No => None,
        }
    }

    /// Hands the buffer to the other thread. `None`: it cannot be done.
    fn submit_batch(&mut self, sync: bool) -> Option<WriteBatch> {
        if self.persistence.aof.group_commit.appender.is_none() {
            let started = Appender::start().and_then(|appender| {
                use std::os::fd::AsRawFd;
                self.net.add_fd(appender.wake_fd().as_raw_fd(), Route::Appended)?;
                Ok(appender)
            });
            match started {
                Ok(appender) => self.persistence.aof.group_commit.appender = Some(appender),
                Err(error) => return self.disable_group_commit(&error, RETRY_NS),
            }
        }
        let aof = &mut self.persistence.aof;
        let (Some(appender), Some(incr)) = (&aof.group_commit.appender, aof.journal.current_incr_mut()) else {
            return None;
        };
        let file = match incr.take_writer_handle() {
            Ok(file) => file,
            Err(error) => return self.disable_group_commit(&error, RETRY_NS),
        };
        let bytes = aof.journal.take_buffer(std::mem::take(&mut aof.group_commit.spare));
        let len = bytes.len();
        if let Err(group) = appender.submit(AppendRequest { file, bytes, sync }) {
            aof.journal.on_appended(&group.bytes, 0);
            return self.disable_group_commit(&io::Error::other("the thread is gone"), u64::MAX);
        }
        let (upto, began) = (aof.end_offset(), clock::monotonic_ns());
        let pending_acks = aof.pending_acks.take(upto);
        Some(WriteBatch { upto, bytes: len, marks: Vec::new(), pending_acks, began, sync, timed_out: false })
    }

    fn disable_group_commit(&mut self, error: &io::Error, for_ns: u64) -> Option<WriteBatch> {
        log::warn!("The thread that writes the AOF file cannot be used: {}. The main thread does it.", reason(error));
        self.persistence.aof.group_commit.disabled_until = clock::monotonic_ns().saturating_add(for_ns);
        None
    }

    /// Keeps the replies of this turn; those whose group has landed leave. `flight` has just taken off and takes with
    /// it what is kept.
    fn hold_replies(&mut self, batch: Option<WriteBatch>) {
        let writers = self.clients.take_writers();
        let group_commit = &mut self.persistence.aof.group_commit;
        for &slot in &writers {
            // One that was freed and one that is about to be get nothing any more.
            if let Some(client) = self.clients.get(slot as usize).filter(|c| c.flags.has(Flags::WRITE_PENDING)) {
                group_commit.held.push(client.reference(slot as usize));
            }
        }
        self.clients.return_writers(writers);
        let mut completed = std::mem::take(&mut group_commit.completed);
        for (client_ref, upto) in completed.drain(..) {
            let pending = |c: &mut Client| c.flags.has(Flags::WRITE_PENDING);
            if !self.clients.find(client_ref).is_some_and(pending) {
                continue;
            }
            self.write_client_upto(client_ref.slot as usize, upto);
            // Behind what has landed there may be replies of later groups.
            if self.clients.find(client_ref).is_some_and(pending) {
                self.persistence.aof.group_commit.held.push(client_ref);
            }
        }
        let (group_commit, clients) = (&mut self.persistence.aof.group_commit, &mut self.clients);
        group_commit.completed = completed;
        if let Some(mut batch) = batch {
            let ends = group_commit
                .held
                .drain(..)
                .filter_map(|client_ref| clients.find(client_ref).map(|c| (client_ref, c.reply.len())));
            batch.marks.extend(ends);
            group_commit.current = Some(batch);
        }
        let waiting = group_commit.held.len() + group_commit.clients_in_batch();
        group_commit.pacer.observe_waiting(clock::monotonic_ns(), waiting);
    }

    /// Nothing that a reply promises is missing on the disk: all that was held back may leave.
    pub(in crate::server) fn release_replies(&mut self) {
        if !self.persistence.aof.pending_acks.is_empty() {
            // In the middle of a turn: the end, or a script that takes long.
            self.resolve_pending_acks(false);
        }
        let group_commit = &mut self.persistence.aof.group_commit;
        if group_commit.held.is_empty() && group_commit.completed.is_empty() {
            return;
        }
        let completed = group_commit.completed.drain(..).map(|(client_ref, _)| client_ref);
        for client_ref in completed.chain(group_commit.held.drain(..)) {
            if self.clients.find(client_ref).is_some_and(|c| c.flags.has(Flags::WRITE_PENDING)) {
                self.clients.requeue_write(client_ref.slot as usize);
            }
        }
    }

    /// Whether replies wait for the group under way no more, because it has landed by now or because it takes too long.
    fn batch_wait_is_over(&mut self) -> bool {
        let always = self.config.appendfsync == AppendFsync::Always;
        let Some(batch) = &mut self.persistence.aof.group_commit.current else { return true };
        let age = clock::monotonic_ns().saturating_sub(batch.began);
        if batch.sync || age < HOLD_NS && !batch.timed_out {
            return false;
        }
        if always || age >= STUCK_NS {
            // What is promised now is more than what was when it took off; or changes gather in memory for too long.
            if age >= STUCK_NS {
                self.report_slow_fsync();
            }
            self.wait_for_batch();
            return true;
        }
        batch.timed_out = true;
        let marks = std::mem::take(&mut batch.marks);
        self.persistence.aof.group_commit.completed.extend(marks);
        true
    }

    /// Waits for the group under way, if there is one. The replies that went with it leave when replies leave next.
    pub(super) fn wait_for_batch(&mut self) {
        if !self.persistence.aof.group_commit.in_progress() {
            return;
        }
        match self.persistence.aof.group_commit.appender.as_ref().and_then(Appender::wait) {
            Some(result) => self.complete_batch(result),
            None => {
                // How much of it is in the file nobody knows. What is in memory is whole, and is written anew.
                self.persistence.aof.group_commit.appender = None;
                let error = io::Error::other("the thread that writes it is gone");
                self.disable_group_commit(&error, u64::MAX);
                self.on_aof_sync_failed(&error, self.persistence.aof.end_offset());
                self.retire_batch(0);
            }
        }
    }

    /// A group has come back.
    fn complete_batch(&mut self, result: AppendResult) {
        let AppendResult { file, mut bytes, written, failure, synced, sync_ns } = result;
        let aof = &mut self.persistence.aof;
        if let Some(incr) = aof.journal.current_incr_mut() {
            incr.return_writer_handle(file);
            let appended = incr.on_appended(&bytes, written, failure);
            let size = incr.size;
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
        self.retire_batch(sync_ns);
    }

    fn retire_batch(&mut self, sync_ns: u64) {
        let now = clock::monotonic_ns();
        let waiting = self.waiting_clients();
        let aof = &mut self.persistence.aof;
        let Some(batch) = aof.group_commit.current.take() else { return };
        if batch.sync {
            aof.group_commit.pacer.on_batch_released(now, sync_ns, batch.marks.len(), waiting);
        }
        aof.group_commit.completed.extend(batch.marks);
        if aof.disk.errno != 0 {
            // What came after it is not on disk either.
            aof.pending_acks.put_back(batch.pending_acks);
        }
    }

    /// The loop has synced by itself, while all clients waited.
    pub(super) fn record_inline_fsync(&mut self, sync_ns: u64) {
        let clients = self.waiting_clients();
        self.persistence.aof.group_commit.pacer.on_batch_released(clock::monotonic_ns(), sync_ns, clients, 0);
    }
}
