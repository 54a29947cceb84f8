//! The append only file: every change on disk, in the order in which it happened.
//!
//! *Duty:* the state of it ([`Aof`]) and what INFO shows of it. What is in which file, and what a start would find, is
//! the crate's `aof::journal`; here it is carried out: `write` brings operations to disk, `flight` lets the loop go on
//! meanwhile and `pace` says when, `promises` are the replies that wait for that, `increment` is the file that grows and
//! the sums beside it, `folder` the folder with its manifest, `rewrite` the child that makes a new base, `switch` CONFIG
//! SET appendonly, `load` the way back into memory, `outlived` what there is when the data went on without the file.
//! *Does not know:* the formats, which are the crate's `aof` and `rdb`.
//! *Invariants:* what stands in the manifest is on disk; a reply to a change leaves only after `Server::flush_aof`
//! did what `appendfsync` promises of it; while writing or syncing fails no change is accepted (`gates`), and once it
//! works again service resumes. A page that the disk refused once is not trusted again: after a failed fsync everything
//! is written anew, as a rewrite. *Counterpart in C Redis:* `aof.c`.

mod base;
mod commit_delay;
mod dir;
mod group_commit;
mod incr_file;
mod load;
mod pending_acks;
mod relocate;
mod replay;
mod rewrite;
mod superseded;
mod switch;
mod write;

pub(super) use load::AofLoadOutcome;
pub use rewrite::RewriteChild;
pub use superseded::PreviousRdb;

use std::path::PathBuf;

use nix::errno::Errno;

pub use crate::aof::journal::{AofOffset, State};
pub use pending_acks::PendingAck;

use crate::aof::journal::Journal;
use crate::base::millis::Millis;
use crate::call::effects::{PropagationBuffer, Targets};
use crate::server::propagate::{Feed, Wrap};
use incr_file::IncrFile;
use pending_acks::PendingAcks;

/// What is known about the append only file. Fields with a name of INFO's hold what INFO shows.
#[derive(Debug, Default)]
pub struct Aof {
    /// What was taken in, in which file it is, and what a start would find.
    journal: Journal<IncrFile>,
    /// What is in memory goes on from what the files hold, and they do not grow.
    superseded: bool,
    /// Where the files are; set when they are opened. If `dir` changes they follow with the next rewrite.
    dir: PathBuf,
    /// The directory that receives the base of the current rewrite. It is chosen when the rewrite begins.
    destination: PathBuf,
    /// The next start is expected to use the current `dir`, so the AOF must move there without waiting for a rewrite.
    move_requested: bool,
    /// From where they have come with the last rewrite.
    previous_dir: Option<PathBuf>,
    /// The directory in which the next start looks for the AOF.
    home: Option<relocate::StartupDir>,
    feed: Feed,
    pending_acks: PendingAcks,
    group_commit: group_commit::GroupCommit,
    disk: DiskStatus,
    pending_restart: PendingRestart,
    timestamps: Timestamps,
    pub rewrites: Rewrites,
    /// Microseconds to sleep before each write: DEBUG AOF-FLUSH-SLEEP.
    pub flush_sleep_us: u64,

    pub aof_current_size: u64,
    /// The size after the last rewrite or load.
    pub aof_base_size: u64,
    pub aof_delayed_fsync: u64,
    /// The data set came from an RDB because there was no append only file.
    pub aof_bootstrapped_from_rdb: bool,
}

/// What the disk did not take.
#[derive(Debug, Default)]
struct DiskStatus {
    /// The error of the last attempt to write or sync, 0 when it succeeded.
    errno: i32,
    /// When a line about an error was logged last.
    error_logged: Option<u64>,
}

/// The file gave way to a master's data set, and there is to be one about that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PendingRestart {
    #[default]
    NotNeeded,
    Needed,
    /// The last attempt to make one failed.
    Failed(Errno),
}

/// Seconds of the monotonic clock, which nobody sets back.
#[derive(Debug, Default)]
struct Timestamps {
    last_fsync: u64,
    /// Since when a write waits for an fsync.
    postponed_since: Option<u64>,
    /// Unix seconds of the last annotation (`aof-timestamp-enabled`).
    annotated: i64,
}

/// BGREWRITEAOF, as INFO shows it.
#[derive(Debug, Default)]
pub struct Rewrites {
    /// One is to begin when nothing stands in the way.
    pub scheduled: bool,
    pub started: u64,
    pub consecutive_failures: u64,
    pub last_failed: bool,
    /// `None`: there was no rewrite.
    pub last_duration_secs: Option<i64>,
    pub last_cow_bytes: u64,
    backoff: rewrite::Backoff,
}

impl Aof {
    pub fn state(&self) -> State {
        self.journal.state()
    }

    /// Whether operations are taken in.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.journal.current_incr().is_some()
    }

    pub fn is_on(&self) -> bool {
        self.journal.state() != State::Off
    }

    /// What has happened so far: who waits for this waits for all of it.
    pub fn end_offset(&self) -> AofOffset {
        self.journal.end_offset()
    }

    /// Whether a start would find all up to this point, even after a power failure.
    pub fn is_durable(&self, offset: AofOffset) -> bool {
        self.journal.is_durable(offset)
    }

    /// Takes a unit's operations in.
    pub fn feed(&mut self, ops: &PropagationBuffer, wrap: Wrap, now: Millis, annotate: bool) {
        if self.journal.take_needs_select() {
            self.feed.restart();
        }
        let (feed, annotated) = (&mut self.feed, &mut self.timestamps.annotated);
        self.journal.append(|buffer| {
            if !annotate || *annotated == now.secs() {
                return feed.write(ops, wrap, Targets::AOF, buffer);
            }
            let before = buffer.len();
            buffer.extend_from_slice(format!("#TS:{}\r\n", now.secs()).as_bytes());
            let annotation = buffer.len();
            feed.write(ops, wrap, Targets::AOF, buffer);
            if buffer.len() == annotation {
                buffer.truncate(before);
            } else {
                *annotated = now.secs();
            }
        });
    }

    /// BGREWRITEAOF where no child can start now. Who asks need not wait for earlier failures to be forgotten.
    pub fn schedule_rewrite(&mut self) {
        self.rewrites.scheduled = true;
        self.rewrites.consecutive_failures = 0;
    }

    pub fn buffer_len(&self) -> usize {
        self.journal.buffer().len() + self.group_commit.bytes()
    }

    /// Monotonic nanoseconds at which a turn is due although nothing may have happened.
    pub fn next_wakeup(&self) -> Option<u64> {
        self.group_commit.next_wakeup()
    }

    /// Whatever was answered or may be is where it belongs.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.nothing_to_flush() && self.group_commit.is_idle() && self.pending_acks.is_empty()
    }

    /// Neither bytes that are not in the file nor any that are not known to be synced.
    #[inline]
    fn nothing_to_flush(&self) -> bool {
        self.journal
            .current_incr()
            .is_none_or(|file| self.journal.buffer().is_empty() && file.sync_requested == file.size)
    }

    pub fn buffer_memory(&self) -> usize {
        self.journal.buffer().capacity()
    }

    /// The error that keeps changes from the disk at present.
    pub fn error(&self) -> Option<Errno> {
        match self.pending_restart {
            PendingRestart::Failed(errno) if self.is_on() => Some(errno),
            _ => self.disk_error(),
        }
    }

    /// The same, as far as it is about the file that grows.
    fn disk_error(&self) -> Option<Errno> {
        (self.is_on() && self.disk.errno != 0).then(|| Errno::from_raw(self.disk.errno))
    }

    /// Whether changes must be refused. What a replica without a file is told its master has.
    pub fn rejects_writes(&self, is_replica: bool) -> bool {
        if is_replica { self.disk_error().is_some() } else { self.error().is_some() }
    }

    /// CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        (self.rewrites.started, self.aof_delayed_fsync) = (0, 0);
    }
}
