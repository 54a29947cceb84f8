//! Writes the two slots of the group file, whose format `file` describes, and fsyncs them in the background.
//!
//! Invariants: one write runs at a time, and only the newest of the changes behind it is kept. A slot is overwritten
//! only after the other one has been fsynced.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redstart_base::crc64;
use redstart_base::errors::reason;
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files::{self, Replacement};
use redstart_os::sys::fsync;

/// The smallest size of a slot. It is a multiple of the block size, so that the slots share no block.
const SLOT_BYTES: usize = 8 << 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    Write(String),
    Remove,
}

#[derive(Debug, Default)]
pub(super) struct Writer {
    pub path: PathBuf,
    running: Option<(Change, DiskTask)>,
    /// The change that waits for the running one, or for a retry.
    queued: Option<Change>,
    failed_at: Option<Instant>,
    /// Why the last write failed, if it did.
    pub error: Option<String>,
}

impl Writer {
    /// Returns true until the last accepted change is durable.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.running.is_some() || self.queued.is_some()
    }

    /// Returns false if the change fails at once. After a later failure, it is repeated until it succeeds.
    pub fn submit(&mut self, change: Change) -> bool {
        if self.is_pending() {
            self.queued = Some(change);
            return true;
        }
        self.start(change).is_ok()
    }

    /// Collects the result of the running write if it has finished, and starts the next one.
    pub fn poll(&mut self) {
        if self.running.as_mut().is_none_or(|(_, task)| task.is_finished()) {
            self.finish_running();
            if self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
                self.start_queued();
            }
        }
    }

    /// Waits until the last change is durable or has failed.
    pub fn flush(&mut self) {
        self.finish_running();
        self.start_queued();
        self.finish_running();
    }

    /// Fsyncs the file and its name at the start, because the previous process may have been killed during a write.
    pub fn sync_existing_file(&mut self) {
        let synced = File::open(&self.path).and_then(|file| fsync::data(&file));
        if let Err(error) = synced.and_then(|()| files::fsync_dir(files::parent_dir(&self.path))) {
            self.record_failure(&error);
        }
    }

    fn start_queued(&mut self) {
        self.queued = self.queued.take().and_then(|change| self.start(change).err());
    }

    fn start(&mut self, change: Change) -> Result<(), Change> {
        let started = match &change {
            Change::Remove if !self.path.exists() => return Ok(()),
            Change::Remove => Ok(begin_remove(&self.path)),
            // After a failure, it is unknown which slot is durable, and whether the name is. A full disk has no room for
            // a new file, though.
            Change::Write(lines) if self.error.is_some() => {
                begin_replace(&self.path, lines).or_else(|_| begin_write(&self.path, lines))
            }
            Change::Write(lines) => begin_write(&self.path, lines),
        };
        match started {
            Ok(task) => {
                self.running = Some((change, task));
                Ok(())
            }
            Err(error) => {
                self.record_failure(&error);
                Err(change)
            }
        }
    }

    fn finish_running(&mut self) {
        let Some((change, task)) = self.running.take() else { return };
        match task.wait() {
            Ok(()) => self.error = None,
            Err(error) => {
                self.record_failure(&error);
                self.queued.get_or_insert(change);
            }
        }
    }

    fn record_failure(&mut self, error: &io::Error) {
        let text = format!("can't write '{}': {}", self.path.display(), reason(error));
        if self.error.is_none() {
            log::warn!("This server cannot take part in an election or in a change of its group: {text}.");
        }
        self.error = Some(text);
        self.failed_at = Some(Instant::now());
    }
}

/// Removes the file, and returns the task that makes the removal durable.
fn begin_remove(path: &Path) -> DiskTask {
    if let Err(error) = std::fs::remove_file(path) {
        log::warn!("Can't remove '{}': {}.", path.display(), reason(&error));
    }
    let dir = files::parent_dir(path).to_owned();
    DiskTask::start(move || files::fsync_dir(&dir))
}

/// Does the work before the first fsync, which finds most errors, and returns the task that does the rest.
fn begin_write(path: &Path, lines: &str) -> io::Result<DiskTask> {
    let Ok(file) = File::options().read(true).write(true).open(path) else { return begin_replace(path, lines) };
    let metadata = file.metadata()?;
    let size = metadata.len() / 2;
    let slot = encode_slot(metadata.ino(), lines, size as usize);
    if slot.len() as u64 != size {
        return begin_replace(path, lines);
    }
    // A start reads the first slot, so that one comes first, unless the second one is damaged.
    let mut second = vec![0; slot.len()];
    file.read_exact_at(&mut second, size)?;
    let position = if decode_slot(&second).is_some() { 0 } else { size };
    file.write_all_at(&slot, position)?;
    Ok(DiskTask::start(move || {
        fsync::data(&file)?;
        file.write_all_at(&slot, size - position)?;
        fsync::data(&file)
    }))
}

/// Creates a file whose slots are large enough for `lines`.
fn begin_replace(path: &Path, lines: &str) -> io::Result<DiskTask> {
    let mut replacement = Replacement::create(path, path.with_extension("tmp"))?;
    let slot = encode_slot(replacement.file.metadata()?.ino(), lines, 2 * lines.len());
    replacement.file.write_all(&slot.repeat(2))?;
    Ok(DiskTask::start(move || replacement.commit()))
}

/// Returns a slot of at least `min_size` bytes.
fn encode_slot(inode: u64, lines: &str, min_size: usize) -> Vec<u8> {
    let text = format!("inode {inode}\n{lines}");
    let mut slot = format!("{text}checksum {:016x}\n", crc64::update(0, text.as_bytes())).into_bytes();
    slot.resize(slot.len().max(min_size).next_multiple_of(SLOT_BYTES), b' ');
    slot
}

/// Returns the lines before the checksum, if they match it.
fn decode_slot(slot: &[u8]) -> Option<&str> {
    let (text, rest) = str::from_utf8(slot).ok()?.split_once("checksum ")?;
    let checksum = u64::from_str_radix(rest.lines().next()?, 16).ok()?;
    (checksum == crc64::update(0, text.as_bytes())).then_some(text)
}

/// Returns the text of the first valid slot, or the whole text of a file of an earlier release.
pub(super) fn valid_text(file: &[u8]) -> Option<&str> {
    let (first, second) = file.split_at(file.len() / 2);
    let unchecked = str::from_utf8(file).ok().filter(|text| text.ends_with('\n') && !text.contains("checksum "));
    decode_slot(first).or_else(|| decode_slot(second)).or(unchecked)
}

#[cfg(test)]
mod tests {
    use super::super::file::value;
    use super::*;
    use crate::samples;

    #[test]
    fn group_file_survives_damage_to_one_slot() {
        let mut file = [encode_slot(1, "record old\n", 0), encode_slot(1, "record new\n", 0)].concat();
        assert_eq!(valid_text(&file), Some("inode 1\nrecord old\n"));
        file[16] ^= 1;
        assert_eq!(valid_text(&file), Some("inode 1\nrecord new\n"));
        file[SLOT_BYTES + 16] ^= 1;
        assert_eq!(valid_text(&file), None);
    }

    #[test]
    fn group_file_matches_format_samples() {
        samples::check("ack-group.File", |bytes| {
            let text = valid_text(bytes)?;
            let slot = encode_slot(value(text, "inode ")?.parse().ok()?, text.split_once('\n')?.1, 0);
            Some((format!("{text:?}"), slot.repeat(2)))
        });
    }
}
