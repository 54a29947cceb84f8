//! The origin file, `DBFILENAME.origin`: identifies the last snapshot that this server has written or loaded, and says
//! how that snapshot relates to the AOF.
//!
//! A save uses it to recognize a snapshot that it must not replace, and a start to decide which file is newer. It is not
//! a part of the snapshot, because a restored backup must not count as the last snapshot.
//!
//! The AOF directory has a second origin file while the AOF is outdated, because a backup may consist of only that
//! directory and the snapshot.
//!
//! Invariants: a new snapshot is listed before it gets its name, beside the one that it replaces. No failure here fails
//! a save: an unlisted snapshot is kept as a copy, and a start then decides by `appendonly` alone.
//!
//! Counterpart in C Redis: none.
//!
//! ```text
//! FINGERPRINT INODE MTIME in-aof [AOF_NAME_CRC INCR_SEQ INCR_BYTES]
//! FINGERPRINT INODE MTIME unrelated
//! FINGERPRINT INODE MTIME after-aof AOF_FINGERPRINT MISSING_BYTES WRITES
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::log::{Level, log_raw};
use redstart_os::sys::{files, fsync};
use redstart_store::config::Config;
use sha1::{Digest, Sha1};

use super::aof::kept;

/// The file always has this length and is overwritten in place, so that an update needs no disk space.
const FILE_BYTES: usize = 320;
/// The start of an RDB file holds its creation time, and the end holds its checksum.
const END_BYTES: u64 = 256;

/// How a snapshot relates to the AOF of the same server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The AOF has every write that the snapshot has. Holds the end of the AOF at the time of the save, if it is known.
    InAof(Option<AofEnd>),
    Unrelated,
    AfterAof(AfterAof),
}

/// The sequence number and the length of an AOF's last INCR file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AofEnd {
    /// A checksum of the AOF's name, because servers with different AOFs may share a snapshot.
    pub name: u64,
    pub seq: i64,
    pub bytes: u64,
}

/// Describes a dataset that has continued while an AOF on disk has received no writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AfterAof {
    /// The fingerprint of that AOF.
    pub aof: u64,
    /// How many bytes of that AOF the dataset may lack, because the server has loaded other data.
    pub missing_bytes: u64,
    /// The number of changes since then. A full sync sets it to the maximum, because it replaces all earlier data.
    pub writes: u64,
}

impl AfterAof {
    pub fn with_writes(self, more: u64) -> AfterAof {
        AfterAof { writes: self.writes.saturating_add(more), ..self }
    }
}

/// Returns the length of a file, and the bytes at its start and at its end.
pub(super) fn read_ends(path: &Path) -> io::Result<(u64, Vec<u8>)> {
    // Opening a named pipe would block.
    let length = fs::metadata(path)?.len();
    let mut ends = vec![0; 2 * length.min(END_BYTES) as usize];
    if length > 0 {
        let (file, (first, last)) = (File::open(path)?, ends.split_at_mut(length.min(END_BYTES) as usize));
        file.read_exact_at(first, 0)?;
        file.read_exact_at(last, length - last.len() as u64)?;
    }
    Ok((length, ends))
}

/// Identifies the contents of data files by their lengths and ends. Returns `None` if a file cannot be read.
pub(super) fn fingerprint(paths: &[impl AsRef<Path>]) -> Option<u64> {
    let mut hash = Sha1::new();
    for path in paths {
        let (length, ends) = read_ends(path.as_ref()).ok()?;
        hash.update(length.to_le_bytes());
        hash.update(ends);
    }
    hash.finalize().first_chunk().copied().map(u64::from_be_bytes)
}

/// A line of the origin file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    fingerprint: u64,
    /// The inode and the modification time distinguish the file from a copy of it.
    inode: u64,
    modified_ns: i128,
    pub relation: Relation,
}

impl Entry {
    fn of(path: &Path, relation: Relation) -> Option<Entry> {
        let file = fs::metadata(path).ok()?;
        let modified_ns = i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec());
        Some(Entry { fingerprint: fingerprint(&[path])?, inode: file.ino(), modified_ns, relation })
    }

    pub fn describes_copy(&self, snapshot: &Path) -> bool {
        Entry::of(snapshot, self.relation) != Some(*self)
    }

    fn parse(line: &str) -> Option<Entry> {
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let words: Vec<&str> = line.split_whitespace().collect();
        let ([fingerprint, inode, modified_ns], relation) = words.split_first_chunk()?;
        let relation = match *relation {
            ["in-aof"] => Relation::InAof(None),
            ["in-aof", name, seq, bytes] => {
                Relation::InAof(Some(AofEnd { name: hex(name)?, seq: seq.parse().ok()?, bytes: bytes.parse().ok()? }))
            }
            ["unrelated"] => Relation::Unrelated,
            ["after-aof", aof, missing_bytes, writes] => Relation::AfterAof(AfterAof {
                aof: hex(aof)?,
                missing_bytes: missing_bytes.parse().ok()?,
                writes: writes.parse().ok()?,
            }),
            _ => return None,
        };
        let (inode, modified_ns) = (inode.parse().ok()?, modified_ns.parse().ok()?);
        Some(Entry { fingerprint: hex(fingerprint)?, inode, modified_ns, relation })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} {} {} ", self.fingerprint, self.inode, self.modified_ns)?;
        match self.relation {
            Relation::InAof(None) => f.write_str("in-aof"),
            Relation::InAof(Some(AofEnd { name, seq, bytes })) => write!(f, "in-aof {name:016x} {seq} {bytes}"),
            Relation::Unrelated => f.write_str("unrelated"),
            Relation::AfterAof(AfterAof { aof, missing_bytes, writes }) => {
                write!(f, "after-aof {aof:016x} {missing_bytes} {writes}")
            }
        }
    }
}

fn origin_path(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension("origin")
}

/// Returns the path of the origin file in the AOF directory. Its name differs, because that may be the data directory.
pub(super) fn path_in_aof_dir(config: &Config) -> PathBuf {
    config.aof_dir().join(format!("{}.newer", config.dbfilename))
}

pub(super) fn has_file(snapshot: &Path) -> bool {
    origin_path(snapshot).exists()
}

/// Returns the entry of the snapshot, or `None` if it is not the last one that this server has written or loaded.
pub(super) fn find(snapshot: &Path) -> Option<Entry> {
    find_in(&origin_path(snapshot), snapshot)
}

/// Returns the entry of the snapshot in the origin file at `path`.
pub(super) fn find_in(path: &Path, snapshot: &Path) -> Option<Entry> {
    let text = fs::read_to_string(path).ok()?;
    let found = Entry::of(snapshot, Relation::Unrelated)?;
    // Two saves within a second can give equal contents. The inode then shows which of them the file is.
    let entries = text.lines().filter_map(Entry::parse).filter(|entry| entry.fingerprint == found.fingerprint);
    entries.min_by_key(|entry| entry.inode != found.inode)
}

fn write(snapshot: &Path, entries: &[Entry]) -> io::Result<File> {
    write_to(&origin_path(snapshot), entries)
}

fn write_to(path: &Path, entries: &[Entry]) -> io::Result<File> {
    let open = || File::options().write(true).create(true).custom_flags(libc::O_NOFOLLOW).open(path);
    // A start as another user may have left a file that this server cannot write.
    let file = open().or_else(|error| fs::remove_file(path).map_err(|_| error).and_then(|()| open()))?;
    let lines: String = entries.iter().map(|entry| format!("{entry}\n")).collect();
    file.write_all_at(format!("{lines:FILE_BYTES$}").as_bytes(), 0)?;
    Ok(file)
}

/// Lists the snapshot as this server's own. Returns the origin file if it has changed.
pub(super) fn claim(snapshot: &Path, relation: Relation) -> Option<File> {
    let entry = Entry::of(snapshot, relation).filter(|entry| find(snapshot) != Some(*entry))?;
    // The directory may be read-only. No save can replace the snapshot then.
    write(snapshot, &[entry]).ok()
}

/// Like [`claim`], but the entry survives a power failure.
pub(super) fn claim_durably(snapshot: &Path, relation: Relation) {
    let Some(file) = claim(snapshot, relation) else { return };
    if let Err(error) = fsync::data(&file).and_then(|()| files::fsync_dir(files::parent_dir(snapshot))) {
        log::warn!("Can't write {}: {}.", origin_path(snapshot).display(), reason(&error));
    }
}

/// Creates an origin file without entries if there is no snapshot, so that a later one is known to be restored.
pub(super) fn record_absence(snapshot: &Path) {
    if !snapshot.exists() && !has_file(snapshot) {
        // Without the file, a start decides by `appendonly` alone.
        let _ = write(snapshot, &[]);
    }
}

/// Makes the next save keep the snapshot, because it may have data that the server has not loaded.
pub(super) fn disown(snapshot: &Path) {
    let _ = fs::remove_file(origin_path(snapshot));
}

/// How a new snapshot takes the place of the previous one. A child process can use it.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotTarget {
    pub path: PathBuf,
    /// False for a path that only CONFIG SET has chosen, as backup scripts do. Such a file is simply replaced.
    pub is_tracked: bool,
    pub relation: Relation,
    /// True if the entry must survive a power failure. Without it, the snapshot would count as a restored backup.
    pub needs_fsync: bool,
    /// The AOF files whose fingerprint is in `relation`. A power failure could change it until they are fsynced.
    pub aof_files: Vec<PathBuf>,
    /// The origin file in the AOF directory, if the snapshot may be newer than the AOF.
    pub origin_in_aof_dir: Option<PathBuf>,
    /// The server's port, for the advice in the log.
    pub port: u16,
}

impl SnapshotTarget {
    /// Keeps a copy of the present snapshot if this server has neither written nor loaded it. Otherwise returns its entry.
    pub fn keep_if_foreign(&self) -> Option<Entry> {
        let entry = find(&self.path);
        if entry.is_none() && self.is_tracked {
            kept::keep_snapshot(&self.path, "the server has not loaded it", self.port);
        }
        entry
    }

    /// Durably renames the complete and fsynced file `new` to the snapshot's path.
    pub fn install(&self, new: &Path) -> io::Result<()> {
        let Some(entry) = self.is_tracked.then(|| Entry::of(new, self.relation)).flatten() else {
            return files::rename_durable(new, &self.path);
        };
        let entries = Vec::from_iter([entry].into_iter().chain(self.keep_if_foreign()));
        let listed = write(&self.path, &entries).and_then(|file| match self.needs_fsync {
            true => fsync::data(&file),
            false => Ok(()),
        });
        if let Err(error) = listed {
            log_raw(Level::Warning, &format!("Can't write {}: {}.", origin_path(&self.path).display(), reason(&error)));
        }
        for path in &self.aof_files {
            // The server reports the errors of the AOF itself.
            let _ = File::open(path).and_then(|file| fsync::data(&file));
        }
        files::rename_durable(new, &self.path)?;
        // From now on, the previous snapshot can only return as a restored backup.
        let _ = write(&self.path, &[entry]);
        if let Some(path) = &self.origin_in_aof_dir {
            let _ = write_to(path, &[entry]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_entries_match_their_stored_format() {
        let after = |missing_bytes, writes| Relation::AfterAof(AfterAof { aof: 0xab, missing_bytes, writes });
        for (relation, text) in [
            (Relation::InAof(None), "in-aof"),
            (Relation::InAof(Some(AofEnd { name: 0xcd, seq: 6, bytes: 78 })), "in-aof 00000000000000cd 6 78"),
            (Relation::Unrelated, "unrelated"),
            (after(0, 9), "after-aof 00000000000000ab 0 9"),
            (after(u64::MAX, u64::MAX), "after-aof 00000000000000ab 18446744073709551615 18446744073709551615"),
        ] {
            let entry = Entry { fingerprint: 0x12, inode: 3, modified_ns: 45, relation };
            let line = format!("0000000000000012 3 45 {text}");
            assert_eq!((entry.to_string(), Entry::parse(&line)), (line.clone(), Some(entry)));
            let longest = Entry { inode: u64::MAX, modified_ns: i128::from(i64::MIN) * 1_000_000_000, ..entry };
            assert!(2 * (longest.to_string().len() + 1) <= FILE_BYTES);
        }
    }
}
