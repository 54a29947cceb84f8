//! An open INCR file and its checksum file.
//!
//! `IncrFile` appends data, rolls back partial writes, provides descriptors for background writes and fsyncs, and can
//! move to another directory. It also maintains the checksum file (`aof-checksum`), whose format is defined in
//! `aof::checksum`. The caller decides when to write and fsync.
//!
//! Invariants: the file ends with a complete group of commands, or the next write completes that group. Checksums are
//! written after the data that they cover and are not fsynced; a missing record only leaves the tail unverified.
//!
//! Counterpart in C Redis: `server.aof_fd`, `aofWrite`, the truncation in `flushAppendOnlyFile`.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::appender::write_all_counted;
use redstart_os::sys::data_files::{self, FileAccess};
use redstart_os::sys::{files, fsync};
use redstart_store::aof::CHECKSUM_SUFFIX;
use redstart_store::aof::checksum::{HEADER, RECORD_BYTES, RunningChecksum};

use super::super::rdb::create;
use super::update::sync_path;

/// A checksum record is added each time this many bytes have been appended to the INCR file, and by `flush_checksums`.
const CHECKSUM_INTERVAL: u64 = 64 << 10;
/// Maximum number of bytes of checksum records that are buffered in memory.
const CHECKSUM_BUFFER_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct IncrFile {
    file: File,
    pub path: PathBuf,
    /// File size in bytes.
    pub size: u64,
    /// File size when this process opened the file.
    pub initial_size: u64,
    /// File size up to which an fsync has been requested.
    pub sync_requested: u64,
    checksums: Option<ChecksumFile>,
    /// Cached duplicate of the file descriptor, for the writer thread. It is `None` while that thread is writing a
    /// batch.
    writer_handle: Option<File>,
}

#[derive(Debug)]
struct ChecksumFile {
    file: File,
    checksum: RunningChecksum,
    /// Checksum records that are not written to the checksum file yet.
    pending: Vec<u8>,
    /// Size of the checksum file in bytes.
    size: u64,
}

/// Checksum state from loading the last INCR file, needed to continue appending to it.
#[derive(Clone, Copy, Debug)]
pub(in crate::persistence) struct LoadedChecksums {
    /// The running checksum of the whole INCR file.
    pub checksum: RunningChecksum,
    /// Length of the valid prefix of the checksum file.
    pub valid_len: u64,
}

/// Returns the path of the checksum file for the AOF file at `path`.
pub(in crate::persistence) fn checksum_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(CHECKSUM_SUFFIX);
    PathBuf::from(name)
}

impl IncrFile {
    /// Creates an empty INCR file. An existing file of that name is a leftover that is not in any manifest, and is
    /// replaced.
    pub fn create(path: PathBuf, access: &FileAccess, with_checksums: bool) -> io::Result<IncrFile> {
        let file = create(&path, access)?;
        let mut incr =
            IncrFile { file, path, size: 0, initial_size: 0, sync_requested: 0, checksums: None, writer_handle: None };
        // A checksum file left from an older file of this name would not match the new one.
        remove_if_exists(&checksum_path(&incr.path))?;
        if with_checksums {
            let mut file = create(&checksum_path(&incr.path), access)?;
            file.write_all(&HEADER)?;
            let size = HEADER.len() as u64;
            incr.checksums = Some(ChecksumFile { file, checksum: RunningChecksum::new(), pending: Vec::new(), size });
        }
        Ok(incr)
    }

    /// Opens a loaded INCR file for appending.
    pub fn reopen(path: PathBuf, loaded: Option<LoadedChecksums>, with_checksums: bool) -> io::Result<IncrFile> {
        let open = |path: &Path| OpenOptions::new().append(true).custom_flags(libc::O_NOFOLLOW).open(path);
        let file = open(&path)?;
        let size = file.metadata()?.len();
        let mut incr = IncrFile {
            file,
            path,
            size,
            initial_size: size,
            sync_requested: size,
            checksums: None,
            writer_handle: None,
        };
        // An INCR file without checksums was written by another server, which may append to it again. Add checksums
        // only from the next rewrite on.
        let Some(LoadedChecksums { checksum, valid_len }) =
            loaded.filter(|loaded| with_checksums && loaded.checksum.offset() == size)
        else {
            // Remove the checksum file: it will not be updated, so it would make new data look corrupt.
            if checksum_path(&incr.path).try_exists()? {
                remove_if_exists(&checksum_path(&incr.path))?;
                sync_removal_of_checksums(files::parent_dir(&incr.path));
            }
            return Ok(incr);
        };
        let file = open(&checksum_path(&incr.path))?;
        // Cut off the records of lost data, and a partial record, which would misalign all later ones.
        if file.metadata()?.len() != valid_len {
            file.set_len(valid_len)?;
            sync_removal_of_checksums(&checksum_path(&incr.path));
        }
        // A kill or power failure right after its creation may have left the checksum file without a header.
        let pending = if valid_len == 0 { HEADER.to_vec() } else { Vec::new() };
        incr.checksums = Some(ChecksumFile { file, checksum, pending, size: valid_len });
        incr.flush_checksums();
        Ok(incr)
    }

    /// Appends a group of complete commands. On error the write is rolled back. If the rollback fails too,
    /// `AppendError::kept` is the number of bytes left in the file.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), AppendError> {
        let (written, failure) = write_all_counted(&mut self.file, bytes);
        self.on_appended(bytes, written, failure)
    }

    /// Records that the main thread or the writer thread appended the first `written` of `bytes`. Rolls back a partial
    /// write.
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

    /// Rolls back the bytes that a failed append left in the file.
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

    /// Writes checksum records up to the end of the file. If the write fails, the records stay buffered. If a partial
    /// write cannot be rolled back, checksumming stops for this file, because a partial record would misalign later
    /// ones.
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
                    "Writing the checksums of {} failed: {}. Further writes to this file are not protected by \
                     checksums.",
                    self.path.display(),
                    reason(&error)
                );
                self.checksums = None;
            }
            Err(_) => {
                // Checksums are cumulative, so keeping only the last record loses no coverage and bounds the buffer.
                let header = if checksums.size == 0 { HEADER.len() } else { 0 };
                let last = checksums.pending.len() - RECORD_BYTES;
                if last > header {
                    checksums.pending.drain(header..last);
                }
            }
        }
    }

    /// Returns the metadata of the open file, which `path` may no longer name.
    pub fn metadata(&self) -> io::Result<std::fs::Metadata> {
        self.file.metadata()
    }

    /// Returns a duplicate descriptor for a background fsync.
    pub fn descriptor(&self) -> io::Result<OwnedFd> {
        Ok(self.file.try_clone()?.into())
    }

    /// Returns false if another file has taken this file's name, and `None` if no file has that name.
    pub fn is_in_place(&self) -> Option<bool> {
        Some(self.path.metadata().ok()?.ino() == self.metadata().ok()?.ino())
    }

    /// Returns a descriptor for the writer thread. Pass it to `return_writer_handle` when the batch completes.
    pub fn take_writer_handle(&mut self) -> io::Result<File> {
        self.writer_handle.take().map_or_else(|| self.file.try_clone(), Ok)
    }

    pub fn return_writer_handle(&mut self, file: File) {
        self.writer_handle = Some(file);
    }

    /// Flushes the file's data to disk with `fdatasync`.
    pub fn sync(&mut self) -> io::Result<()> {
        fsync::data(&self.file)?;
        self.sync_requested = self.size;
        Ok(())
    }

    /// Flushes the checksums and returns the descriptor, which the caller must fsync and close.
    pub fn into_descriptor(mut self) -> OwnedFd {
        self.flush_checksums();
        self.file.into()
    }

    /// Hard-links the file into another directory, so that both directories hold a complete log. Across file systems
    /// the file is copied instead, which blocks the event loop. The file holds only the changes made since the rewrite
    /// began.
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
            initial_size: self.initial_size,
            sync_requested: self.sync_requested,
            checksums,
            writer_handle: None,
        })
    }
}

/// Without this fsync, a power failure could restore the removed checksums. They would not match the later writes.
fn sync_removal_of_checksums(path: &Path) {
    if let Err(error) = sync_path(path) {
        log::warn!("{error}");
    }
}

fn link_or_copy_file(file: &File, from: &Path, to: &Path) -> io::Result<File> {
    remove_if_exists(to)?;
    match std::fs::hard_link(from, to) {
        Ok(()) => file.try_clone(),
        // The target is on another file system, or the file system does not support hard links.
        Err(_) => {
            let copy = data_files::copy(from, to)?;
            fsync::all(&copy)?;
            Ok(copy)
        }
    }
}

/// An append that failed.
#[derive(Debug)]
pub(super) struct AppendError {
    pub error: io::Error,
    /// Number of written bytes that could not be rolled back. The next append must write only the remaining bytes.
    pub kept: usize,
}

/// Truncates a file to `size` and moves the write position there.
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
