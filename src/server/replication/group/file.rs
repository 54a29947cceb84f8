//! The group file, which holds a node's `Record` across restarts.
//!
//! The file has two slots of equal size with the same text. They are overwritten in place, one after the other, so a
//! change needs no free disk space and a crash damages at most one. A slot has these lines, followed by spaces:
//!
//! | Line | Value |
//! |---|---|
//! | `inode` | The file's own inode number, by which a copy is recognized |
//! | `record` | The record |
//! | `data` | On a master, the AOF that has every acknowledged write. It counts after a crash |
//! | `aof` | On a lone master, `used` once the AOF has held the whole dataset in this term |
//! | `shutdown` | From a clean shutdown until the next start, the node's offset or `-` |
//! | `position` | With `shutdown`, the replication ID and offset by which the matching shutdown record is recognized |
//! | `checksum` | The CRC-64 of the lines above |
//!
//! Earlier releases write only the first three lines, once. They can read this format.
//!
//! Counterpart in C Redis: none; Redis ignores the file.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::freshness::{Evidence, Freshness, GroupEvidence, GroupShutdown, assess};
use redstart_coordination::repl::group::{Record, Store};
use redstart_store::config::Config;

use super::writer::{Change, Writer, valid_text};
use crate::persistence::Persistence;
use crate::persistence::aof::Aof;

#[derive(Debug, Default)]
pub(super) struct GroupFile {
    pub writer: Writer,
    /// The value of the `data` line, which is written only with the record of a master.
    data: Option<String>,
    /// The value of the `data` line in the last accepted write.
    saved_data: Option<String>,
    /// True if the record of a lone master gets the `aof` line.
    has_used_aof: bool,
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

/// Returns the `data` value that earlier releases write for the snapshot of a shutdown.
fn snapshot_identity(path: &Path) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    Some(format!("rdb {} {} {}.{}", identity(&file), file.len(), file.mtime(), file.mtime_nsec()))
}

/// Returns the inode number and the creation time. File systems reuse the number of a deleted file.
fn identity(file: &Metadata) -> String {
    let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    format!("{} {}", file.ino(), created.map_or(0, |time| time.as_nanos()))
}

impl GroupFile {
    /// Forgets what is known about the file. A write in progress continues.
    pub fn reopen(&mut self, config: &Config) -> &mut GroupFile {
        *self = GroupFile { writer: std::mem::take(&mut self.writer), ..GroupFile::default() };
        let path = config.ack_group_path();
        self.writer.path = std::path::absolute(&path).unwrap_or(path);
        self
    }

    /// Returns the record and what the file says about the loaded dataset, or `None` if there is no valid file.
    pub fn load(&mut self, config: &Config, persistence: &Persistence) -> Option<(Record, Freshness)> {
        let (record, text) = match self.read() {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                let path = self.writer.path.display();
                log::warn!("Ignoring '{path}': {}. This server joins its group as a new node.", reason(&error));
                return None;
            }
        };
        self.writer.sync_existing_file();
        let loaded = match persistence.aof.complete_file() {
            Some(_) => {
                // The line names the previous INCR file for a moment after a rewrite has begun a new one.
                let files = persistence.aof.incr_files();
                files.flat_map(|path| [aof_identity(&path, true), aof_identity(&path, false)]).collect()
            }
            None if config.appendonly => Vec::new(),
            None => vec![snapshot_identity(&config.snapshot_path())],
        };
        self.saved_data = value(&text, "data ").map(str::to_owned);
        let names_loaded_file = self.saved_data.is_some() && loaded.contains(&self.saved_data);
        let has_used_aof = value(&text, "aof ").or(value(&text, "data aof ")).is_some();
        let group = GroupEvidence { names_loaded_file, has_used_aof, shutdown: parse_shutdown(&text) };
        let freshness = assess(&Evidence { group, ..persistence.evidence });
        self.data = self.saved_data.clone().filter(|_| freshness.is_named_by_group);
        self.has_used_aof = has_used_aof;
        Some((record, freshness))
    }

    /// Returns the record, if there is a valid file.
    pub fn record(&self) -> Option<Record> {
        self.read().ok().map(|(record, _)| record)
    }

    /// Replaces the file with the record of a master that continues without the directive. That record does not change
    /// any more, so it is written as at a shutdown, which keeps it valid in a moved directory.
    pub fn save_final(&mut self, record: &Record, aof: &Aof) {
        self.data = None;
        self.has_used_aof |= aof.complete_file().is_some();
        self.save_at_shutdown(record, None, None);
    }

    /// Returns the record and the text of its slot.
    fn read(&self) -> io::Result<(Record, String)> {
        let bytes = std::fs::read(&self.writer.path)?;
        let text = valid_text(&bytes).unwrap_or_default();
        let record = value(text, "record ").and_then(|record| record.parse().ok());
        let record = record.ok_or_else(|| io::Error::other("it is damaged"))?;
        // A running server may have made promises since the copy. A stopped one has been moved to another disk.
        let is_copy = value(text, "inode ") != Some(&std::fs::metadata(&self.writer.path)?.ino().to_string());
        if is_copy && value(text, "shutdown ").is_none() {
            return Err(io::Error::other("it is a copy that was not made after a clean shutdown"));
        }
        Ok((record, text.to_owned()))
    }

    /// Changes the `data` line.
    pub fn set_data(&mut self, data: Option<String>, record: &Record) {
        // An AOF that stops during a lone term is still newer than the data of the former members.
        self.has_used_aof = data.is_some() || self.has_used_aof && record.is_lone_master();
        self.data = data;
        if record.has_led() && self.data != self.saved_data {
            self.save(record);
        }
    }

    /// Returns true if the file has a `data` line that no longer applies, because it could not be replaced.
    pub fn has_outdated_data_line(&self) -> bool {
        self.writer.error.is_some() && self.saved_data.is_some() && self.saved_data != self.data
    }

    pub fn save_at_shutdown(&mut self, record: &Record, offset: Option<u64>, position: Option<RdbReplInfo>) {
        let position = position.map_or_else(|| "-".to_owned(), position_text);
        let offset = offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
        self.writer.submit(Change::Write(format!("{}shutdown {offset}\nposition {position}\n", self.lines(record))));
    }

    pub fn remove(&mut self) {
        self.writer.submit(Change::Remove);
    }

    fn lines(&self, record: &Record) -> String {
        let mut lines = format!("record {record}\n");
        if let Some(data) = self.data.as_ref().filter(|_| record.has_led()) {
            lines += &format!("data {data}\n");
        }
        if self.has_used_aof && record.is_lone_master() {
            lines += "aof used\n";
        }
        lines
    }
}

fn position_text(position: RdbReplInfo) -> String {
    format!("{} {}", position.id, position.offset)
}

fn parse_shutdown(text: &str) -> Option<GroupShutdown> {
    let (id, offset) = value(text, "position ")?.split_once(' ')?;
    let position = (RunId::parse(id.as_bytes())?, offset.parse().ok()?);
    Some(GroupShutdown { offset: value(text, "shutdown ")?.parse().ok()?, position })
}

pub(super) fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name))
}

impl Store for GroupFile {
    fn save(&mut self, record: &Record) -> bool {
        let is_accepted = self.writer.submit(Change::Write(self.lines(record)));
        if is_accepted {
            self.saved_data = self.data.clone().filter(|_| record.has_led());
        }
        is_accepted
    }

    fn is_pending(&self) -> bool {
        self.writer.is_pending()
    }
}
