//! Validation of a full sync's RDB while it is being received.
//!
//! A background thread reads the file as the event loop writes it, fsyncs it, and reports whether this server can load
//! it. The old dataset is therefore discarded only for a valid RDB, and the event loop does not compute checksums,
//! validate or wait for the disk. A server without data leaves the contents of the values to the load, which checks
//! them in the same way.
//!
//! Invariants: the thread reads only up to the length it has been sent, shares no state with the event loop, and exits
//! by itself when the transfer is aborted.
//!
//! Counterpart in C Redis: none; Redis detects a bad RDB only after the old dataset has been flushed.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel, sync_channel};

use redstart_base::errors::reason;
use redstart_coordination::repl::replica::LoadFailure;
use redstart_os::sys::fsync;
use redstart_os::sys::lookup::BackgroundTask;
use redstart_store::rdb::{KeyCounts, ReadOptions};

use crate::persistence::sync::{SyncLoadError, ValidatedRdb, ValidationDepth, validate_rdb};

/// The validator thread is notified each time the received RDB file has grown by this many bytes.
const NOTIFY_EVERY: u64 = 1 << 20;
/// The file is fsynced after this many bytes, so that the final fsync is short.
const SYNC_EVERY: u64 = 8 << 20;

enum FileProgress {
    /// The file has grown to this length.
    Grown(u64),
    Complete,
}

/// The handle of the thread that validates an RDB file.
pub(super) struct RdbValidator {
    pub depth: ValidationDepth,
    sender: Sender<FileProgress>,
    notified_len: u64,
    /// The thread's progress reports, or `None` if the thread does not parse the file.
    reports: Option<Receiver<KeyCounts>>,
    keys: KeyCounts,
    thread: BackgroundTask<Result<ValidatedRdb, SyncLoadError>>,
}

impl RdbValidator {
    /// Starts validating the file at `path` for a server with `databases` databases.
    pub fn start(
        path: &Path,
        options: ReadOptions,
        databases: usize,
        depth: ValidationDepth,
    ) -> io::Result<RdbValidator> {
        // A report is dropped while the previous one is unread.
        let (reporter, reports) = sync_channel(1);
        let validator = RdbValidator::spawn(path, move |reader| {
            let validated = validate_rdb(&mut *reader, options, databases, depth, |keys| _ = reporter.try_send(keys))?;
            reader.wait_and_fsync(validated.len)?;
            if reader.len != validated.len {
                let more = reader.len - validated.len;
                return Err((
                    LoadFailure::Corrupt,
                    format!("{more} unexpected bytes follow the end of the MASTER's RDB"),
                ));
            }
            Ok(validated)
        })?;
        Ok(RdbValidator { depth, reports: Some(reports), ..validator })
    }

    /// Starts a thread that fsyncs the file without validating it. Used for the on-disk copy of an RDB that is loaded
    /// directly from the socket.
    pub fn start_fsync_only(path: &Path) -> io::Result<RdbValidator> {
        RdbValidator::spawn(path, |reader| {
            reader.wait_and_fsync(0)?;
            Ok(ValidatedRdb { len: reader.len, libraries: Vec::new() })
        })
    }

    fn spawn(
        path: &Path,
        work: impl FnOnce(&mut GrowingFileReader) -> Result<ValidatedRdb, SyncLoadError> + Send + 'static,
    ) -> io::Result<RdbValidator> {
        let file = File::open(path)?;
        let (sender, receiver) = channel();
        let thread = BackgroundTask::spawn("examiner", move || {
            work(&mut GrowingFileReader { file, at: 0, synced: 0, len: 0, is_complete: false, receiver })
        })?;
        Ok(RdbValidator {
            depth: ValidationDepth::Structure,
            sender,
            notified_len: 0,
            reports: None,
            keys: KeyCounts::default(),
            thread,
        })
    }

    /// Notifies the validator thread that the RDB file has grown to `len` bytes.
    pub fn on_grown(&mut self, len: u64) {
        if len - self.notified_len >= NOTIFY_EVERY {
            self.notified_len = len;
            // Ignore errors: sending fails only if the validator thread has already finished.
            let _ = self.sender.send(FileProgress::Grown(len));
        }
    }

    /// Notifies the validator thread that the RDB file is complete at `len` bytes.
    pub fn on_complete(&mut self, len: u64) {
        let _ = self.sender.send(FileProgress::Grown(len));
        let _ = self.sender.send(FileProgress::Complete);
    }

    /// Returns how many keys the thread had reached at about the time of the previous call.
    pub fn key_counts(&mut self) -> KeyCounts {
        self.keys = self.reports.as_ref().and_then(|reports| reports.try_recv().ok()).unwrap_or(self.keys);
        self.keys
    }

    pub fn poll_result(&self) -> Option<Result<ValidatedRdb, SyncLoadError>> {
        let aborted =
            || Err((LoadFailure::Storage, "The validation of the MASTER's RDB ended unexpectedly".to_owned()));
        self.thread.try_result().map(|answer| answer.unwrap_or_else(aborted))
    }
}

/// A reader for a file that is still being written.
struct GrowingFileReader {
    file: File,
    at: u64,
    synced: u64,
    /// The length of the file as last reported by the event loop, which is writing it.
    len: u64,
    is_complete: bool,
    receiver: Receiver<FileProgress>,
}

impl GrowingFileReader {
    /// Receives the event loop's pending messages about the file's length. Blocks for a message if the file has been
    /// read up to its last known length.
    fn receive_progress(&mut self) -> io::Result<()> {
        while !self.is_complete {
            let progress = match self.receiver.try_recv() {
                Err(TryRecvError::Empty) if self.at < self.len => return Ok(()),
                Err(TryRecvError::Empty) => self.receiver.recv().ok(),
                other => other.ok(),
            };
            match progress {
                Some(FileProgress::Grown(len)) => self.len = len,
                Some(FileProgress::Complete) => self.is_complete = true,
                None => return Err(io::Error::other("the transfer was aborted")),
            }
        }
        Ok(())
    }

    /// Skips the data after `end`, waits until the file is complete, and fsyncs it.
    fn wait_and_fsync(&mut self, end: u64) -> Result<(), SyncLoadError> {
        self.at = end;
        let mut wait = || {
            while !self.is_complete {
                self.at = self.at.max(self.len);
                self.fsync_if_due()?;
                self.receive_progress()?;
            }
            fsync::all(&self.file)
        };
        wait().map_err(|error| {
            let why = reason(&error);
            let text = format!("Failed to read or sync the temp DB in MASTER <-> REPLICA synchronization: {why}");
            (LoadFailure::Storage, text)
        })
    }

    fn fsync_if_due(&mut self) -> io::Result<()> {
        if self.at - self.synced >= SYNC_EVERY {
            fsync::data(&self.file)?;
            self.synced = self.at;
        }
        Ok(())
    }
}

impl Read for GrowingFileReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.receive_progress()?;
        let room = (self.len - self.at).min(out.len() as u64) as usize;
        let got = self.file.read_at(&mut out[..room], self.at)?;
        self.at += got as u64;
        self.fsync_if_due()?;
        Ok(got)
    }
}
