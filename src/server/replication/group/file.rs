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

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use redstart_base::crc64;
use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::freshness::{Evidence, Freshness, GroupEvidence, GroupShutdown, assess};
use redstart_coordination::repl::group::{Record, Store};
use redstart_os::sys::files;
use redstart_store::config::Config;

use crate::persistence::Persistence;
use crate::persistence::aof::Aof;

/// The smallest size of a slot. It is a multiple of the block size, so that the slots share no block.
const SLOT_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(super) struct GroupFile {
    path: PathBuf,
    /// The value of the `data` line, which is written only with the record of a master.
    data: Option<String>,
    /// The value of the `data` line on disk.
    saved_data: Option<String>,
    /// True if the record of a lone master gets the `aof` line.
    has_used_aof: bool,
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
    pub fn new(config: &Config) -> GroupFile {
        let path = config.ack_group_path();
        GroupFile { path: std::path::absolute(&path).unwrap_or(path), ..GroupFile::default() }
    }

    /// Returns the record and what the file says about the loaded dataset, or `None` if there is no valid file.
    pub fn load(&mut self, config: &Config, persistence: &Persistence) -> Option<(Record, Freshness)> {
        let (record, text) = match self.read() {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                let path = self.path.display();
                log::warn!("Ignoring '{path}': {}. This server joins its group as a new node.", reason(&error));
                return None;
            }
        };
        let loaded = match persistence.aof.complete_file() {
            Some(path) => [aof_identity(path, true), aof_identity(path, false)],
            None if config.appendonly => [None, None],
            None => [snapshot_identity(&config.snapshot_path()), None],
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
        let bytes = std::fs::read(&self.path)?;
        let text = valid_text(&bytes).unwrap_or_default();
        let record = value(text, "record ").and_then(|record| record.parse().ok());
        let record = record.ok_or_else(|| io::Error::other("it is damaged"))?;
        // A running server may have made promises since the copy. A stopped one has been moved to another disk.
        let is_copy = value(text, "inode ") != Some(&std::fs::metadata(&self.path)?.ino().to_string());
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
        self.error.is_some() && self.saved_data.is_some() && self.saved_data != self.data
    }

    pub fn save_at_shutdown(&self, record: &Record, offset: Option<u64>, position: Option<RdbReplInfo>) {
        let position = position.map_or_else(|| "-".to_owned(), position_text);
        let offset = offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
        if let Err(error) = self.write(&format!("{}shutdown {offset}\nposition {position}\n", self.lines(record))) {
            log::warn!(
                "Can't write '{}': {}. The next start is as after a crash.",
                self.path.display(),
                reason(&error)
            );
        }
    }

    pub fn remove(&self) {
        if self.path.exists()
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            log::warn!("Can't remove '{}': {}.", self.path.display(), reason(&error));
        }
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

    fn write(&self, lines: &str) -> io::Result<()> {
        let Ok(file) = File::options().read(true).write(true).open(&self.path) else { return self.replace(lines) };
        let metadata = file.metadata()?;
        let size = metadata.len() as usize / 2;
        let slot = encode_slot(metadata.ino(), lines, size);
        if slot.len() != size {
            return self.replace(lines);
        }
        // The slot that a start would read is overwritten last.
        let mut first = vec![0; size];
        file.read_exact_at(&mut first, 0)?;
        let positions = if decode_slot(&first).is_some() { [size, 0] } else { [0, size] };
        for position in positions {
            file.write_all_at(&slot, position as u64)?;
            file.sync_data()?;
        }
        Ok(())
    }

    /// Creates a file whose slots are large enough for `lines`.
    fn replace(&self, lines: &str) -> io::Result<()> {
        let temporary = self.path.with_extension("tmp");
        // An earlier process may have left a temporary file.
        let _ = std::fs::remove_file(&temporary);
        let mut file = files::create_new_private(&temporary)?;
        let slot = encode_slot(file.metadata()?.ino(), lines, 2 * lines.len());
        file.write_all(&slot.repeat(2))?;
        file.sync_all()?;
        files::rename_durable(&temporary, &self.path)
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

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name))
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
fn valid_text(file: &[u8]) -> Option<&str> {
    let (first, second) = file.split_at(file.len() / 2);
    let unchecked = str::from_utf8(file).ok().filter(|text| text.ends_with('\n') && !text.contains("checksum "));
    decode_slot(first).or_else(|| decode_slot(second)).or(unchecked)
}

impl Store for GroupFile {
    fn save(&mut self, record: &Record) -> bool {
        let result = self.write(&self.lines(record));
        if result.is_ok() {
            self.saved_data = self.data.clone().filter(|_| record.has_led());
        }
        let error = result.err().map(|error| format!("can't write '{}': {}", self.path.display(), reason(&error)));
        if let Some(text) = error.as_ref().filter(|_| self.error.is_none()) {
            log::warn!("This server cannot take part in an election or in a change of its group: {text}.");
        }
        self.error = error;
        self.error.is_none()
    }
}

#[cfg(test)]
mod tests {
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
