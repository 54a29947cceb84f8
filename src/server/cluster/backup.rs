//! The two backups of nodes.conf, one of which always holds its last durable version.
//!
//! The event loop replaces nodes.conf without an fsync, so a power failure can leave it empty, truncated or partly
//! zeroed. Each sync therefore also stores the text in the older backup. Two files need no rename between two fsyncs,
//! so a sync takes the time of one.
//!
//! A process cannot tell which of the backups that it finds is durable. Its predecessor may have been killed during a
//! sync, and a second fsync also succeeds if the first one has failed and the kernel has dropped the data. The first
//! backup of a process therefore gets its name only after its fsync.
//!
//! Invariant: a node's last durable backup is removed only after this process has made a newer one durable.
//!
//! Counterpart in C Redis: none.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};

use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files;
use redstart_os::sys::fsync;

use super::file::MODE;

/// The variable at the end of a backup's `vars` line that orders the backups. Every release ignores it.
const NUMBER_VARIABLE: &str = " backupNumber ";

/// The number of the only backup of an older release. A start replaces that backup, so it is newer than any other.
const UNNUMBERED: u64 = u64::MAX;

pub(super) struct Backups {
    older: PathBuf,
    newer: PathBuf,
    /// The highest number of a backup, apart from one that is being written.
    number: u64,
    /// `None` once this process has made a backup durable. Until then, the channel closes when the latest attempt ends.
    last_attempt: Option<Receiver<()>>,
    /// True if a backup has been written since the last `on_durable`.
    is_written: bool,
}

/// Returns the number of a backup and its text without that number, or `None` if the backup is missing or incomplete.
fn read(path: &Path) -> Option<(u64, String)> {
    let text = std::fs::read_to_string(path).ok().filter(|text| text.ends_with('\n') && !text.contains('\0'))?;
    match text.rsplit_once(NUMBER_VARIABLE) {
        Some((rest, number)) => Some((number.trim_end().parse().ok()?, format!("{rest}\n"))),
        None => text.contains("\nvars ").then_some((UNNUMBERED, text)),
    }
}

/// Writes a new file. An overwritten file could mix two versions after a power failure, whereas a new one is visibly
/// incomplete.
fn recreate(path: &Path, text: &str) -> io::Result<File> {
    let _ = std::fs::remove_file(path);
    let mut file = files::create_new(path, MODE)?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

impl Backups {
    /// Finds the backups of the nodes.conf at `path`. Also returns the text of the newer one, if it is complete.
    pub fn find(path: &Path) -> (Backups, Option<String>) {
        let mut found = ["before", "before2"].map(|extension| {
            let path = path.with_added_extension(extension);
            (read(&path), path)
        });
        found.sort();
        let numbers = found.iter().filter_map(|(contents, _)| Some(contents.as_ref()?.0));
        let number = numbers.filter(|number| *number != UNNUMBERED).max().unwrap_or(0);
        let [(_, older), (contents, newer)] = found;
        let backups = Backups { older, newer, number, last_attempt: Some(channel().1), is_written: false };
        (backups, contents.map(|(_, text)| text))
    }

    pub fn exist(&self) -> bool {
        self.older.exists() || self.newer.exists()
    }

    pub fn remove(&mut self) {
        self.number = 0;
        for path in [&self.older, &self.newer] {
            // The file usually does not exist. Any other error also fails the next write, which reports it.
            let _ = std::fs::remove_file(path);
        }
    }

    /// Begins to store `text` in a backup. The caller then begins to fsync the directory, and calls `on_durable` if both
    /// have succeeded.
    pub fn write(&mut self, text: &str) -> DiskTask {
        let text = format!("{}{NUMBER_VARIABLE}{}\n", text.trim_end(), self.number + 1);
        self.is_written = true;
        let Some(last_attempt) = self.last_attempt.take() else {
            let file = recreate(&self.older, &text);
            return DiskTask::start(move || fsync::all(&file?));
        };
        let (path, (running, attempt)) = (self.newer.clone(), channel());
        self.last_attempt = Some(attempt);
        DiskTask::start(move || {
            let _running = running;
            // The attempt of an abandoned sync must not rename its older text over this one.
            let _ = last_attempt.recv();
            let temp = path.with_added_extension("tmp");
            fsync::all(&recreate(&temp, &text)?)?;
            files::rename_durable(&temp, &path)
        })
    }

    pub fn on_durable(&mut self) {
        debug_assert!(self.is_written, "the next write would replace the only durable backup");
        self.is_written = false;
        if self.last_attempt.take().is_none() {
            std::mem::swap(&mut self.older, &mut self.newer);
        }
        self.number += 1;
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
        let store = |backups: &mut Backups, epoch: u64| {
            backups.write(&version(epoch)).wait().unwrap();
            backups.on_durable();
            assert_eq!(read(&backups.newer), Some((epoch, version(epoch))));
        };
        for epoch in (1..12).step_by(2) {
            let (mut backups, text) = Backups::find(&path);
            assert_eq!(text, (epoch > 1).then(|| version(epoch - 1)));
            store(&mut backups, epoch);
            backups.write(&version(epoch + 1)).wait().unwrap();
            let whole = std::fs::read(&backups.older).unwrap();
            for length in 0..whole.len() {
                let mut zeroed = whole.clone();
                zeroed[length] = 0;
                for damaged in [&whole[..length], &zeroed] {
                    std::fs::write(&backups.older, damaged).unwrap();
                    assert_eq!(Backups::find(&path).1, Some(version(epoch)));
                }
            }
            store(&mut backups, epoch + 1);
        }
        std::fs::write(path.with_added_extension("before"), version(0)).unwrap();
        let (mut backups, text) = Backups::find(&path);
        assert_eq!(text, Some(version(0)), "an older release has run last");
        backups.write(&version(20)).wait().unwrap();
        assert_eq!(Backups::find(&path).1, Some(version(20)));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn overlapping_first_attempts_end_in_their_order() {
        let dir = std::env::temp_dir().join(format!("redstart-backup-attempts-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("nodes.conf");
        let (mut backups, _) = Backups::find(&path);
        let attempts = (1..=20).map(|epoch| backups.write(&format!("node\nvars currentEpoch {epoch}\n"))).collect();
        DiskTask::wait_for_all(attempts).unwrap();
        assert_eq!(Backups::find(&path).1.unwrap(), "node\nvars currentEpoch 20\n");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
