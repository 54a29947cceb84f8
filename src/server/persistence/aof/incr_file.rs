//! [`IncrFile`]: the file that grows, and the sums beside it.
//!
//! *Duty:* append, undo an append that the disk took only half, hand the descriptor to whoever syncs, follow into another
//! folder; keep the side file with the sums (`aof-checksum`), whose format is `aof::sums`. *Does not know:* when to
//! write or sync.
//! *Invariants:* the file ends with a whole group of commands, or the rest of one is written next. Sums are written
//! behind what they are about and are never synced: a missing one only leaves a tail unverified.
//! *Counterpart in C Redis:* `server.aof_fd`, `aofWrite`, the truncation in `flushAppendOnlyFile`.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::super::rdb::create;
use crate::aof::CHECKSUM_SUFFIX;
use crate::aof::checksum::{HEADER, RECORD_BYTES, RunningChecksum};
use crate::base::errors::reason;
use crate::sys::appender::write_all_counted;

/// While much is written there is a sum for so many bytes; beyond that there is one whenever sums are written out.
const CHECKSUM_INTERVAL: u64 = 64 << 10;
/// Sums wait in memory up to this many bytes.
const CHECKSUM_BUFFER_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct IncrFile {
    file: File,
    pub path: PathBuf,
    /// Bytes in the file.
    pub size: u64,
    /// Of these, for how many an fsync was asked for.
    pub sync_requested: u64,
    checksums: Option<ChecksumFile>,
    /// A second descriptor, for groups that another thread writes; with one of them while that is under way.
    writer_handle: Option<File>,
}

#[derive(Debug)]
struct ChecksumFile {
    file: File,
    checksum: RunningChecksum,
    /// Records that are not written yet.
    pending: Vec<u8>,
    /// Bytes in the side file.
    size: u64,
}

/// What loading found out about the file that is to grow on.
#[derive(Clone, Copy, Debug)]
pub(in crate::server::persistence) struct LoadedChecksums {
    /// The sum over all of its bytes.
    pub checksum: RunningChecksum,
    /// Bytes of the side file that hold.
    pub valid_len: u64,
}

/// The side file of an append only file.
pub(super) fn checksum_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(CHECKSUM_SUFFIX);
    PathBuf::from(name)
}

impl IncrFile {
    /// A new file. Whatever has its name stands in no manifest: it was left behind.
    pub fn create(path: PathBuf, with_checksums: bool) -> io::Result<IncrFile> {
        let file = create(&path)?;
        let mut incr = IncrFile { file, path, size: 0, sync_requested: 0, checksums: None, writer_handle: None };
        // What was left of an older file of this name would contradict the new one.
        remove_if_exists(&checksum_path(&incr.path))?;
        if with_checksums {
            let mut file = create(&checksum_path(&incr.path))?;
            file.write_all(&HEADER)?;
            let size = HEADER.len() as u64;
            incr.checksums = Some(ChecksumFile { file, checksum: RunningChecksum::new(), pending: Vec::new(), size });
        }
        Ok(incr)
    }

    /// Goes on with a file that was loaded.
    pub fn reopen(path: PathBuf, loaded: Option<LoadedChecksums>, with_checksums: bool) -> io::Result<IncrFile> {
        let open = |path: &Path| OpenOptions::new().append(true).custom_flags(libc::O_NOFOLLOW).open(path);
        let file = open(&path)?;
        let size = file.metadata()?.len();
        let mut incr = IncrFile { file, path, size, sync_requested: size, checksums: None, writer_handle: None };
        // A file without sums was written by somebody else, who may come back to it. The next rewrite begins one with.
        let Some(LoadedChecksums { checksum, valid_len }) =
            loaded.filter(|loaded| with_checksums && loaded.checksum.offset() == size)
        else {
            // Sums that nobody carries on would accuse what is written now.
            remove_if_exists(&checksum_path(&incr.path))?;
            return Ok(incr);
        };
        let file = open(&checksum_path(&incr.path))?;
        // A record that was cut off would put those behind it in the wrong place.
        file.set_len(valid_len)?;
        // A process that was killed early, or a power failure, may have left none of the header.
        let pending = if valid_len == 0 { HEADER.to_vec() } else { Vec::new() };
        incr.checksums = Some(ChecksumFile { file, checksum, pending, size: valid_len });
        incr.flush_checksums();
        Ok(incr)
    }

    /// Appends a group of whole commands. On an error nothing of it is in the file, or `Half` says how much is.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), AppendError> {
        let (written, failure) = write_all_counted(&mut self.file, bytes);
        self.on_appended(bytes, written, failure)
    }

    /// Takes note of a group of which `written` bytes were appended, by whomever; takes back a part of one.
    pub fn on_appended(&mut self, bytes: &[u8], written: usize, failure: Option<io::Error>) -> Result<(), AppendError> {
        if let Some(error) = failure {
            return Err(self.undo(&bytes[..written], error));
        }
        self.size += bytes.len() as u64;
        if let Some(checksums) = &mut self.checksums {
            checksums.checksum.update(bytes);
            self.checksum_if_due();
        }
        Ok(())
    }

    /// Takes back what a failed append left in the file.
    fn undo(&mut self, partial: &[u8], error: io::Error) -> AppendError {
        if partial.is_empty() || truncate(&mut self.file, self.size).is_ok() {
            return AppendError { error, kept: 0 };
        }
        self.size += partial.len() as u64;
        if let Some(checksums) = &mut self.checksums {
            checksums.checksum.update(partial);
        }
        AppendError { error, kept: partial.len() }
    }

    fn checksum_if_due(&mut self) {
        let Some(checksums) = &mut self.checksums else { return };
        if checksums.checksum.unrecorded() >= CHECKSUM_INTERVAL {
            checksums.pending.extend_from_slice(&checksums.checksum.record());
        }
        if checksums.pending.len() >= CHECKSUM_BUFFER_BYTES {
            self.flush_checksums();
        }
    }

    /// Writes the sums that wait, up to the last byte. What the disk does not take waits on. If a part of it cannot be
    /// taken back there are none from here on: half a record would spoil those behind it.
    pub fn flush_checksums(&mut self) {
        let Some(checksums) = &mut self.checksums else { return };
        if checksums.checksum.unrecorded() > 0 {
            checksums.pending.extend_from_slice(&checksums.checksum.record());
        }
        if checksums.pending.is_empty() {
            return;
        }
        match checksums.file.write_all(&checksums.pending) {
            Ok(()) => {
                checksums.size += checksums.pending.len() as u64;
                checksums.pending.clear();
            }
            Err(error) if truncate(&mut checksums.file, checksums.size).is_err() => {
                log::warn!(
                    "Writing the checksums of {} failed: {}. What follows in this file is not covered by them.",
                    self.path.display(),
                    reason(&error)
                );
                self.checksums = None;
            }
            Err(_) => {
                // The last one covers what the others do.
                let header = if checksums.size == 0 { HEADER.len() } else { 0 };
                let last = checksums.pending.len() - RECORD_BYTES;
                if last > header {
                    checksums.pending.drain(header..last);
                }
            }
        }
    }

    /// A second descriptor of the file, for whoever syncs it elsewhere.
    pub fn descriptor(&self) -> io::Result<OwnedFd> {
        Ok(self.file.try_clone()?.into())
    }

    /// A descriptor for a group that another thread writes; [`IncrFile::take_back`] when it has.
    pub fn take_writer_handle(&mut self) -> io::Result<File> {
        self.writer_handle.take().map_or_else(|| self.file.try_clone(), Ok)
    }

    pub fn return_writer_handle(&mut self, file: File) {
        self.writer_handle = Some(file);
    }

    /// Brings everything to disk.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.sync_requested = self.size;
        Ok(())
    }

    /// Gives the file up; the caller syncs and closes it.
    pub fn into_descriptor(mut self) -> OwnedFd {
        self.flush_checksums();
        self.file.into()
    }

    /// Gives the file another name.
    pub fn rename(&mut self, path: PathBuf) -> io::Result<()> {
        std::fs::rename(&self.path, &path)?;
        if self.checksums.is_some() {
            std::fs::rename(checksum_path(&self.path), checksum_path(&path))?;
        }
        self.path = path;
        Ok(())
    }

    /// The same file in another folder too, so that both hold the whole history. On another file system it is a copy,
    /// for which the loop waits: what has come since the rewrite began.
    pub fn link_or_copy(&mut self, to: PathBuf) -> io::Result<IncrFile> {
        self.flush_checksums();
        let file = link_or_copy_file(&self.file, &self.path, &to)?;
        let checksum_target = checksum_path(&to);
        let checksums = match &self.checksums {
            Some(checksums) => Some(ChecksumFile {
                file: link_or_copy_file(&checksums.file, &checksum_path(&self.path), &checksum_target)?,
                checksum: checksums.checksum,
                pending: checksums.pending.clone(),
                size: checksums.size,
            }),
            None => {
                remove_if_exists(&checksum_target)?;
                None
            }
        };
        Ok(IncrFile {
            file,
            path: to,
            size: self.size,
            sync_requested: self.sync_requested,
            checksums,
            writer_handle: None,
        })
    }
}

fn link_or_copy_file(file: &File, from: &Path, to: &Path) -> io::Result<File> {
    remove_if_exists(to)?;
    match std::fs::hard_link(from, to) {
        Ok(()) => file.try_clone(),
        // Another file system, or one without links.
        Err(_) => {
            let mut copy = create(to)?;
            io::copy(&mut File::open(from)?, &mut copy)?;
            copy.sync_all()?;
            Ok(copy)
        }
    }
}

/// An append that failed.
#[derive(Debug)]
pub(super) struct AppendError {
    pub error: io::Error,
    /// Bytes that could not be taken back: what is appended next must follow on them.
    pub kept: usize,
}

/// Shortens a file, and goes on writing there.
fn truncate(file: &mut File, size: u64) -> io::Result<()> {
    file.set_len(size)?;
    file.seek(SeekFrom::Start(size)).map(drop)
}

pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
