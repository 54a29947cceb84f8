//! The two backups of nodes.conf, one of which always holds its last durable version.
//!
//! The event loop replaces nodes.conf without an fsync, so a power failure can leave it empty, truncated or partly
//! zeroed. Each sync therefore also stores the text in the older backup. Two files need no rename between two fsyncs,
//! so a sync takes the time of one.
//!
//! Invariant: the newer backup is not touched until the other one is durable.
//!
//! Counterpart in C Redis: none.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use redstart_os::sys::files::{self, with_suffix};
use redstart_os::sys::fsync;

use super::file::MODE;

/// The variable at the end of a backup's `vars` line that orders the backups. Every release ignores it.
const NUMBER_VARIABLE: &str = " backupNumber ";

/// The number of the only backup of an older release. A start replaces that backup, so it is newer than any other.
const UNNUMBERED: u64 = u64::MAX;

pub(super) struct Backups {
    older: PathBuf,
    newer: PathBuf,
    /// The number of the newer backup.
    number: u64,
    /// True if the older backup has been replaced since the last `on_durable`.
    is_replaced: bool,
}

/// Returns the number of a backup and its text without that number, or `None` if the backup is missing or incomplete.
fn read(path: &Path) -> Option<(u64, String)> {
    let text = std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n') && !text.contains('\0'))?;
    match text.rsplit_once(NUMBER_VARIABLE) {
        Some((rest, number)) => Some((number.trim_end().parse().ok()?, format!("{rest}\n"))),
        None => text.contains("\nvars ").then_some((UNNUMBERED, text)),
    }
}

/// Fsyncs a new backup, and empties it after a failure. The next start would otherwise take it for a durable one.
pub(super) fn fsync(file: &File) -> io::Result<()> {
    fsync::all(file).inspect_err(|_| _ = file.set_len(0))
}

impl Backups {
    /// Finds the backups of the nodes.conf at `path`. Also returns the text of the newer one, if it is complete.
    pub fn find(path: &Path) -> (Backups, Option<String>) {
        let mut found = [".before", ".before2"].map(|suffix| {
            let path = with_suffix(path, suffix);
            (read(&path), path)
        });
        found.sort();
        let [(_, older), (contents, newer)] = found;
        let (number, text) = contents.unzip();
        (Backups { older, newer, number: number.unwrap_or(0), is_replaced: false }, text)
    }

    pub fn newer_path(&self) -> &Path {
        &self.newer
    }

    pub fn exist(&self) -> bool {
        self.older.exists() || self.newer.exists()
    }

    pub fn are_numbered(&self) -> bool {
        self.number != UNNUMBERED
    }

    pub fn remove(&mut self) {
        self.number = 0;
        for path in [&self.older, &self.newer] {
            // The file usually does not exist. Any other error also fails the next write, which reports it.
            let _ = std::fs::remove_file(path);
        }
    }

    pub fn remove_older(&self) -> io::Result<()> {
        std::fs::remove_file(&self.older)?;
        files::fsync_dir(files::parent_dir(&self.older))
    }

    /// Replaces the older backup. The caller fsyncs the returned file and its directory, and then calls `on_durable`.
    pub fn write(&mut self, text: &str) -> io::Result<File> {
        // An overwritten file could mix two versions after a power failure, whereas a new one is visibly incomplete.
        let _ = std::fs::remove_file(&self.older);
        let mut file = files::create_new(&self.older, MODE)?;
        file.write_all(format!("{}{NUMBER_VARIABLE}{}\n", text.trim_end(), self.number.wrapping_add(1)).as_bytes())?;
        self.is_replaced = true;
        Ok(file)
    }

    pub fn on_durable(&mut self) {
        debug_assert!(self.is_replaced, "the next write would replace the only durable backup");
        self.is_replaced = false;
        std::mem::swap(&mut self.older, &mut self.newer);
        self.number = self.number.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_to_an_unfinished_backup_leaves_the_durable_one() {
        let dir = std::env::temp_dir().join(format!("redstart-backups-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("nodes.conf");
        let version = |epoch: u64| format!("node\nvars currentEpoch {epoch}\n");
        Backups::find(&path).0.write(&version(1)).unwrap();
        for epoch in 2..12 {
            let (mut backups, text) = Backups::find(&path);
            assert_eq!(text, Some(version(epoch - 1)));
            backups.write(&version(epoch)).unwrap();
            let whole = std::fs::read(&backups.older).unwrap();
            for length in 0..whole.len() {
                let mut zeroed = whole.clone();
                zeroed[length] = 0;
                for damaged in [&whole[..length], &zeroed] {
                    std::fs::write(&backups.older, damaged).unwrap();
                    assert_eq!(Backups::find(&path).1, text);
                }
            }
            backups.write(&version(epoch)).unwrap();
            backups.on_durable();
            assert_eq!(read(backups.newer_path()), Some((epoch, version(epoch))));
        }
        std::fs::write(with_suffix(&path, ".before"), version(0)).unwrap();
        assert_eq!(Backups::find(&path).1, Some(version(0)), "an older release has run last");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
