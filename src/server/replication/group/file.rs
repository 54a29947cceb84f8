//! The group file, which holds a node's `Record` across restarts.
//!
//! The file has up to three lines. `inode` is the file's own inode number: a copy from a backup or from another node has
//! a different one and is ignored. `record` is the record. `data` names a data file that holds every write that this
//! node has acknowledged as a master.
//!
//! Counterpart in C Redis: none; Redis ignores the file.

use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::base::errors::reason;
use crate::config::Config;
use crate::repl::group::{Record, Store};
use crate::sys::files;

#[derive(Debug, Default)]
pub(super) struct GroupFile {
    path: PathBuf,
    /// The value of the `data` line, which is written only with the record of a master.
    pub data: Option<String>,
    /// Why the last write failed, if it did.
    pub error: Option<String>,
}

/// Returns the `data` value for an AOF file that is being appended to. Unless each write is fsynced, the value includes
/// the id of the current boot, because a power loss can remove the end of the file.
pub(super) fn aof_identity(path: &Path, is_fsynced: bool) -> Option<String> {
    let boot = match is_fsynced {
        true => "fsynced".to_owned(),
        false => std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?,
    };
    Some(format!("aof {} {}", identity(&std::fs::metadata(path).ok()?), boot.trim()))
}

/// Returns the `data` value for a snapshot that was written at shutdown.
pub(super) fn snapshot_identity(path: &Path) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    Some(format!("rdb {} {} {}.{}", identity(&file), file.len(), file.mtime(), file.mtime_nsec()))
}

/// Returns the inode number and the creation time. File systems reuse the number of a deleted file.
fn identity(file: &Metadata) -> String {
    let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    format!("{} {}", file.ino(), created.map_or(0, |time| time.as_nanos()))
}

impl GroupFile {
    /// The name includes the port, because servers may share a directory.
    pub fn new(config: &Config) -> GroupFile {
        let path = config.data_dir().join(format!("ack-group-{}", config.main_port()));
        GroupFile { path: std::path::absolute(&path).unwrap_or(path), data: None, error: None }
    }

    /// Returns the record and the `data` value, or `None` if there is no valid file.
    pub fn read(&self) -> Option<(Record, Option<String>)> {
        let problem = match read_original(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => reason(&error),
            Ok(None) => "it is a copy".to_owned(),
            Ok(Some(text)) => {
                let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
                match value("record ").and_then(|text| text.parse().ok()) {
                    Some(record) => return Some((record, value("data ").map(str::to_owned))),
                    None => "it is damaged".to_owned(),
                }
            }
        };
        log::warn!("Ignoring '{}': {problem}. This server joins its group as a new node.", self.path.display());
        None
    }

    /// Changes the `data` line. If the old line cannot be replaced, the file is removed, because that line is now wrong.
    pub fn set_data(&mut self, data: Option<String>, record: &Record) {
        if self.data == data {
            return;
        }
        let had_data = std::mem::replace(&mut self.data, data).is_some();
        if record.has_led && !self.save(record) && had_data {
            self.remove();
        }
    }

    /// Removes the file, and returns true if there was one.
    pub fn remove(&self) -> bool {
        let exists = self.path.exists();
        if exists && let Err(error) = std::fs::remove_file(&self.path) {
            log::warn!("Can't remove '{}': {}.", self.path.display(), reason(&error));
        }
        exists
    }

    fn write(&self, record: &Record) -> io::Result<()> {
        let temporary = self.path.with_extension("tmp");
        // An earlier process may have left a temporary file.
        let _ = std::fs::remove_file(&temporary);
        let mut file = files::create_new_private(&temporary)?;
        let mut text = format!("inode {}\nrecord {record}\n", file.metadata()?.ino());
        text.extend(self.data.iter().filter(|_| record.has_led).map(|data| format!("data {data}\n")));
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        files::rename_durable(&temporary, &self.path)
    }
}

/// Returns the text of the file, or `None` if the file is a copy.
fn read_original(path: &Path) -> io::Result<Option<String>> {
    let (mut file, mut text) = (File::open(path)?, String::new());
    file.read_to_string(&mut text)?;
    let first_line = format!("inode {}\n", file.metadata()?.ino());
    Ok(text.starts_with(&first_line).then_some(text))
}

impl Store for GroupFile {
    fn save(&mut self, record: &Record) -> bool {
        let error =
            self.write(record).err().map(|error| format!("can't write '{}': {}", self.path.display(), reason(&error)));
        if let Some(text) = error.as_ref().filter(|_| self.error.is_none()) {
            log::warn!("This server cannot take part in an election or in a change of its group: {text}.");
        }
        self.error = error;
        self.error.is_none()
    }
}
