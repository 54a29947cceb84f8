//! The look at a data set while it is being received.
//!
//! *Duty:* a thread reads the file right behind the loop that writes it, forces it to disk, and says whether the data
//! set can be loaded here. So the old one is given up for nothing less than a good one, and the loop neither sums up,
//! nor checks, nor waits for the disk. *Does not know:* what becomes of the answer.
//! *Invariants:* the thread reads no further than it was told, owns nothing that the loop sees, and ends by itself when
//! the transfer is given up. *Counterpart in C Redis:* none; there, a bad data set is found out when the old one is
//! gone.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

use crate::base::errors::reason;
use crate::rdb::ReadOptions;
use crate::repl::replica::LoadFailure;
use crate::server::persistence::sync::{SyncLoadError, ValidatedRdb, validate_rdb};
use crate::sys::lookup::BackgroundTask;

/// Bytes after which the thread hears of what has come.
const NOTIFY_EVERY: u64 = 1 << 20;
/// Bytes after which the file is forced to disk, so that the last time is short.
const SYNC_EVERY: u64 = 8 << 20;

enum FileProgress {
    /// The file is so long now.
    Grown(u64),
    Complete,
}

/// A data set that is looked at.
pub(super) struct RdbValidator {
    sender: Sender<FileProgress>,
    notified_len: u64,
    thread: BackgroundTask<Result<ValidatedRdb, SyncLoadError>>,
}

impl RdbValidator {
    /// Begins with the file at `path`, for a server with so many databases.
    pub fn start(path: &Path, options: ReadOptions, databases: usize) -> io::Result<RdbValidator> {
        RdbValidator::spawn(path, move |reader| {
            let validated = validate_rdb(&mut *reader, options, databases)?;
            reader.wait_and_fsync(validated.len)?;
            if reader.len != validated.len {
                let more = reader.len - validated.len;
                return Err((LoadFailure::Corrupt, format!("{more} bytes follow the end of the MASTER's data set")));
            }
            Ok(validated)
        })
    }

    /// Of the copy of a data set that is loaded meanwhile: it is only forced to disk.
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
        Ok(RdbValidator { sender, notified_len: 0, thread })
    }

    /// The file has `len` bytes by now.
    pub fn on_grown(&mut self, len: u64) {
        if len - self.notified_len >= NOTIFY_EVERY {
            self.notified_len = len;
            // A thread that has found out enough listens no more.
            let _ = self.sender.send(FileProgress::Grown(len));
        }
    }

    /// The file has `len` bytes, and no more will come.
    pub fn on_complete(&mut self, len: u64) {
        let _ = self.sender.send(FileProgress::Grown(len));
        let _ = self.sender.send(FileProgress::Complete);
    }

    pub fn poll_result(&self) -> Option<Result<ValidatedRdb, SyncLoadError>> {
        let aborted = || Err((LoadFailure::Storage, "The look at the MASTER's data set was cut short".to_owned()));
        self.thread.try_result().map(|answer| answer.unwrap_or_else(aborted))
    }
}

/// Reads a file that still grows.
struct GrowingFileReader {
    file: File,
    at: u64,
    synced: u64,
    /// How long the file is, as far as we heard.
    len: u64,
    is_complete: bool,
    receiver: Receiver<FileProgress>,
}

impl GrowingFileReader {
    /// Hears what there is to hear; waits for it if all that is known was read.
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
                None => return Err(io::Error::other("the transfer was given up")),
            }
        }
        Ok(())
    }

    /// Nothing behind `end` is of interest: waits until the file has ended, and until the disk has it.
    fn wait_and_fsync(&mut self, end: u64) -> Result<(), SyncLoadError> {
        self.at = end;
        let mut wait = || {
            while !self.is_complete {
                self.at = self.at.max(self.len);
                self.fsync_if_due()?;
                self.receive_progress()?;
            }
            self.file.sync_all()
        };
        wait().map_err(|error| {
            let why = reason(&error);
            let text = format!("Failed to read or sync the temp DB in MASTER <-> REPLICA synchronization: {why}");
            (LoadFailure::Storage, text)
        })
    }

    fn fsync_if_due(&mut self) -> io::Result<()> {
        if self.at - self.synced >= SYNC_EVERY {
            self.file.sync_data()?;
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
