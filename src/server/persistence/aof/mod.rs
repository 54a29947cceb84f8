//! The append-only file (AOF): the server's state and its INFO fields.
//!
//! The state machine is `redstart_store::aof::journal`; the submodules here perform its I/O. `write` writes and fsyncs
//! changes, `group_commit` does so on a background thread, `commit_delay` decides when to submit a batch, and
//! `pending_acks` tracks replies that wait for the disk. `incr_file` manages the current INCR file and its checksums,
//! and `dir` the directory and the manifest. `rewrite` produces new base files, `switch` enables and disables the AOF,
//! `load` loads it, and `lineage` tracks how the dataset relates to a disabled AOF. `history` keeps replaced files, from
//! which `recover` rebuilds earlier data. `presync` keeps what a full sync replaces, `kept` keeps files that the server
//! has not loaded, and `side_files` places all three. `reclaim` deletes them when a write finds the disk full. `update`
//! replaces the manifest in the background. `readers` and `export` serve the AOF command.
//!
//! Invariants: every file in the manifest exists on disk. The reply to a write is sent only after `Server::flush_aof`
//! has met the guarantee of `appendfsync`. Write commands are rejected while writes or fsyncs fail, and accepted again
//! after recovery. After a failed fsync the page cache cannot be trusted, so the AOF is rewritten.
//!
//! Counterpart in C Redis: `aof.c`.

mod base;
mod commit_delay;
mod contact;
mod deletion;
mod dir;
pub(crate) mod export;
mod group_commit;
mod history;
mod incr_file;
pub(super) mod kept;
mod lineage;
mod load;
mod pending_acks;
mod presync;
mod readers;
mod reclaim;
pub(crate) mod recover;
mod relocate;
mod replay;
mod rewrite;
mod side_files;
mod single_file;
mod switch;
mod update;
mod write;

pub(super) use incr_file::{LoadedChecksums, checksum_path};
pub(super) use load::AofLoadOutcome;
pub(crate) use presync::ReplacedData;
pub(crate) use reclaim::{Reclaimable, ReclaimingFile};
pub use rewrite::RewriteChild;
pub(super) use single_file::two_aofs_error;

use std::path::PathBuf;

use nix::errno::Errno;

pub use pending_acks::PendingAck;
pub use redstart_store::aof::journal::{AofOffset, State};

use redstart_base::copy;
use redstart_base::millis::Millis;
use redstart_coordination::repl::position::IncrSize;
use redstart_store::aof::journal::Journal;
use redstart_store::call::ClientRef;
use redstart_store::call::effects::{PropagationBuffer, Targets};
use redstart_store::config::Config;

use super::origin::AfterAof;
use crate::exec::propagate::{Feed, Wrap};
use incr_file::IncrFile;
use pending_acks::PendingAcks;

/// AOF state. Fields named after INFO fields hold the values that INFO reports.
#[derive(Debug, Default)]
pub struct Aof {
    /// The AOF state machine, which tracks the buffered changes, the open files and the offset up to which the AOF is
    /// fsynced.
    journal: Journal<IncrFile>,
    update: Option<update::RunningUpdate>,
    /// The error that has kept the manifest from becoming durable. Nothing is written until another update has succeeded.
    dir_sync_error: Option<Errno>,
    /// The AOF directory whose entry in its parent was last fsynced.
    synced_dir: Option<PathBuf>,
    /// True if a loaded file was shorter than its checksums, or did not match them.
    pub contradicts_checksums: bool,
    /// Set while the files on disk receive no writes, if their contents are known.
    after_aof: Option<AfterAof>,
    configured: lineage::Configured,
    pub kept: kept::KeptCopies,
    /// True if the AOF may not give the same state as the replication stream, for example after a write to a replica. A
    /// restart must then lead to a full sync.
    pub differs_from_stream: bool,
    /// True if this process found the AOF as a single file, as Redis wrote it before 7.0.
    pub was_single_file: bool,
    /// The single-file AOF that is being loaded, and is not in `dir` yet.
    single_file: Option<single_file::SingleFile>,
    /// Directory of the AOF files, set when they are opened. After `CONFIG SET dir`, the next rewrite moves the files.
    dir: PathBuf,
    /// The directory that receives the base file of the current rewrite. It is chosen when the rewrite begins.
    destination: PathBuf,
    /// The directory in which the current rewrite writes its base file, which is on the same mount as `destination`.
    temp_dir: PathBuf,
    /// True if the AOF must move to the configured `dir` without waiting for a regular rewrite, because a restart is
    /// expected to look for it there.
    move_requested: bool,
    /// The directory that the last rewrite moved the AOF out of.
    previous_dir: Option<PathBuf>,
    /// The directory in which the server will look for the AOF after a restart.
    home: Option<relocate::StartupDir>,
    feed: Feed,
    pending_acks: PendingAcks,
    group_commit: group_commit::GroupCommit,
    /// True if a WAITAOF needs an fsync that has not started yet.
    is_fsync_requested: bool,
    disk: DiskStatus,
    deletion: deletion::DeletionWatch,
    pending_restart: PendingRestart,
    timestamps: Timestamps,
    pub rewrites: Rewrites,
    pub history: history::History,
    contact: contact::Contact,
    pub presync: presync::Presync,
    pub(crate) readers: readers::Readers,
    /// Microseconds to sleep before each write: DEBUG AOF-FLUSH-SLEEP.
    pub flush_sleep_us: u64,

    pub aof_current_size: u64,
    /// The size of the AOF after the last rewrite or load.
    pub aof_base_size: u64,
    pub aof_delayed_fsync: u64,
    /// The dataset was loaded from an RDB file because there was no AOF.
    pub aof_bootstrapped_from_rdb: bool,
}

/// The current AOF write or fsync error.
#[derive(Debug, Default)]
struct DiskStatus {
    /// The errno of the last write or fsync, or 0 if it succeeded.
    errno: i32,
    /// Time at which an error was last logged, in monotonic seconds.
    error_logged: Option<u64>,
}

/// Whether the AOF was stopped for a full sync and must be restarted with the master's dataset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PendingRestart {
    #[default]
    NotNeeded,
    Needed,
    /// The last attempt to create the new AOF failed.
    Failed(Errno),
}

/// Times of AOF events, in monotonic seconds unless stated otherwise.
#[derive(Debug, Default)]
struct Timestamps {
    last_fsync: u64,
    /// The Unix time in seconds of the last timestamp annotation written to the AOF (`aof-timestamp-enabled`).
    annotated: i64,
}

/// AOF rewrite state and statistics for INFO.
#[derive(Debug, Default)]
pub struct Rewrites {
    /// A rewrite is to start as soon as possible.
    pub scheduled: bool,
    pub started: u64,
    pub consecutive_failures: u64,
    pub last_failed: bool,
    /// Duration of the last rewrite in seconds, or `None` if there has been none.
    pub last_duration_secs: Option<i64>,
    pub last_cow_bytes: u64,
    backoff: rewrite::Backoff,
    /// The client whose BGREWRITEAOF waits for the fork, and the end of that wait in monotonic microseconds.
    caller: Option<(ClientRef, u64)>,
}

impl Aof {
    pub fn state(&self) -> State {
        self.journal.state()
    }

    /// Returns true if an INCR file is open, so that propagated commands are appended to the AOF.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.journal.current_incr().is_some()
    }

    pub fn is_on(&self) -> bool {
        self.journal.state() != State::Off
    }

    /// Returns the offset of the end of the AOF, including buffered changes. Once this offset is fsynced, all changes
    /// made so far are durable.
    pub fn end_offset(&self) -> AofOffset {
        self.journal.end_offset()
    }

    /// Returns true if all changes up to `offset` would survive a restart, even after a power failure.
    pub fn is_durable(&self, offset: AofOffset) -> bool {
        self.journal.is_durable(offset)
    }

    /// Appends the propagated commands of an execution unit to the AOF buffer.
    #[inline(always)]
    pub fn feed(&mut self, ops: &mut PropagationBuffer, wrap: Wrap, now: Millis, config: &Config) {
        let has_history = config.aof_history_seconds > 0;
        let mut annotate = (has_history || config.aof_timestamp_enabled) && self.timestamps.annotated != now.secs();
        if annotate && has_history && !self.history.is_recording {
            self.begin_period(now.secs());
            annotate = false;
        }
        if self.journal.take_needs_select() {
            self.feed.restart();
        }
        let (feed, annotated) = (&mut self.feed, &mut self.timestamps.annotated);
        self.journal.append(|buffer| {
            if !annotate
                && buffer.is_empty()
                && let Some(command) = feed.selected().and_then(|db| ops.take_large_command(db, Targets::AOF))
            {
                *buffer = command;
                return;
            }
            if !annotate {
                return feed.write(ops, wrap, Targets::AOF, |bytes| copy::append(buffer, bytes));
            }
            let before = buffer.len();
            buffer.extend_from_slice(format!("#TS:{}\r\n", now.secs()).as_bytes());
            let annotation = buffer.len();
            feed.write(ops, wrap, Targets::AOF, |bytes| copy::append(buffer, bytes));
            if buffer.len() == annotation {
                buffer.truncate(before);
            } else {
                *annotated = now.secs();
            }
        });
    }

    /// Schedules a rewrite that cannot start now. An explicit request also resets the backoff from earlier failures.
    pub fn schedule_rewrite(&mut self) {
        self.rewrites.scheduled = true;
        self.rewrites.consecutive_failures = 0;
    }

    /// Returns the offset up to which the AOF has been written to its files, with or without an fsync.
    pub fn written_offset(&self) -> AofOffset {
        self.journal.written_offset()
    }

    /// Returns the path of the file that is being appended to, if the AOF describes the whole dataset.
    pub fn complete_file(&self) -> Option<&std::path::Path> {
        let is_complete = self.state() == State::On && self.error().is_none();
        self.journal.current_incr().filter(|_| is_complete).map(|file| file.path.as_path())
    }

    pub fn incr_files(&self) -> impl Iterator<Item = PathBuf> {
        self.journal.manifest().incr.iter().map(|file| self.file_path(&file.name))
    }

    pub fn buffer_len(&self) -> usize {
        self.journal.buffer().len() + self.group_commit.bytes()
    }

    /// Returns the time, in monotonic nanoseconds, at which the event loop must wake up even without events.
    pub fn next_wakeup(&self) -> Option<u64> {
        self.group_commit.next_wakeup()
    }

    /// Returns true if there is nothing to write or fsync, and no reply is being held.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.nothing_to_flush() && self.group_commit.is_idle() && self.pending_acks.is_empty()
    }

    /// Returns true if the buffer is empty and an fsync has been requested for every written byte.
    #[inline]
    fn nothing_to_flush(&self) -> bool {
        self.journal
            .current_incr()
            .is_none_or(|file| self.journal.buffer().is_empty() && file.sync_requested == file.size)
    }

    /// Returns true if every change has been written to the AOF in the configured directory, and no fsync has failed.
    pub(super) fn has_whole_dataset(&self, config: &Config) -> bool {
        let is_healthy = self.state() == State::On && self.error().is_none() && !self.journal.needs_rewrite();
        is_healthy && self.buffer_len() == 0 && self.dir == config.aof_dir()
    }

    /// Returns the current INCR file with its buffered changes, if the AOF receives every write.
    pub fn current_incr_size(&self) -> Option<IncrSize> {
        let file = self.journal.current_incr().filter(|_| self.state() == State::On)?;
        let seq = self.journal.manifest().last_incr()?.seq;
        Some(IncrSize { seq, bytes: file.initial_size + self.journal.added_to_current_incr() })
    }

    /// Returns the INCR files as they are on disk.
    pub fn incr_sizes(&self) -> Vec<IncrSize> {
        let size_of = |name: &[u8]| self.file_path(name).metadata().map_or(0, |file| file.len());
        self.journal.manifest().incr.iter().map(|file| IncrSize { seq: file.seq, bytes: size_of(&file.name) }).collect()
    }

    pub fn buffer_memory(&self) -> usize {
        self.journal.buffer().capacity()
    }

    /// Returns the error that currently prevents changes from being persisted.
    pub fn error(&self) -> Option<Errno> {
        match self.pending_restart {
            PendingRestart::Failed(errno) if self.is_on() => Some(errno),
            _ => self.disk_error(),
        }
    }

    /// Like `error`, but returns only write and fsync errors of the open AOF.
    fn disk_error(&self) -> Option<Errno> {
        (self.is_on() && self.disk.errno != 0).then(|| Errno::from_raw(self.disk.errno))
    }

    /// Returns true if write commands must be rejected because of an AOF error. A replica that has yet to create its
    /// AOF accepts writes, because its master has the data.
    pub fn rejects_writes(&self, is_replica: bool) -> bool {
        if is_replica { self.disk_error().is_some() } else { self.error().is_some() }
    }

    /// Resets the statistics for CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        (self.rewrites.started, self.aof_delayed_fsync, self.group_commit.early_replies) = (0, 0, 0);
    }
}
