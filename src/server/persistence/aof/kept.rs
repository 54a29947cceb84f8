//! Kept copies: snapshots and AOFs that may have data which the server has not loaded, or is about to delete.
//!
//! A copy is named after its original, with the suffix `.kept-N`. It consists of hard links where possible. The copy of
//! an AOF is a directory with a complete AOF.
//!
//! Invariants: there are at most `SLOTS` copies of each kind, and no two have the same contents. No failure here fails a
//! save or a rewrite. The copies are removed, after the history and the pre-sync copy, if a write needs their space.
//!
//! Counterpart in C Redis: none. Redis overwrites such files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::progress::human;
use redstart_os::sys::bio::{Bio, JobKind};
use redstart_os::sys::log::{Level, log_raw};
use redstart_os::sys::{data_files, files, fsync};
use redstart_store::aof::kept::{KeptKind, restore_advice};
use redstart_store::aof::manifest::{Manifest, manifest_name};
use redstart_store::config::Config;

use super::dir::file_name;
use super::reclaim::{SMALL_FILES_BYTES, frees_space_in};
use super::side_files::{self, paths_in};
use super::update::sync_path;
use super::{Aof, checksum_path};
use crate::persistence::origin::fingerprint;

const SLOTS: u32 = 3;

fn slot_names(filename: &str) -> impl Iterator<Item = String> {
    (1..=SLOTS).map(move |number| format!("{filename}.kept-{number}"))
}

fn snapshot_slots(snapshot: &Path) -> Vec<PathBuf> {
    slot_names(&snapshot.file_name().unwrap_or_default().to_string_lossy())
        .map(|it| snapshot.with_file_name(it))
        .collect()
}

/// Returns the size of a file or of a directory of files, or `None` if it does not exist.
fn size_of(path: &Path) -> Option<u64> {
    let entry = path.symlink_metadata().ok()?;
    Some(if entry.is_dir() { paths_in(path).filter_map(|file| size_of(&file)).sum() } else { entry.len() })
}

/// Returns a free slot. If there is none, removes the smallest copy, and adds a line to `log`.
fn free_slot<'a>(slots: &'a [PathBuf], log: &mut Vec<String>) -> io::Result<&'a Path> {
    let modified = |slot: &Path| slot.metadata().and_then(|entry| entry.modified()).ok();
    let slot = slots.iter().min_by_key(|slot| (size_of(slot), modified(slot))).expect("there are slots");
    if size_of(slot).is_some() {
        side_files::remove_now(slot)?;
        log.push(format!("Removed {}, the smallest of {SLOTS} kept copies, to keep another one.", slot.display()));
    }
    Ok(slot)
}

fn describe(kind: KeptKind, original: &Path, why: &str, port: u16, kept: io::Result<&Path>) -> String {
    let original = original.display();
    match kept {
        Ok(copy) => {
            let (size, advice) = (human(size_of(copy).unwrap_or(0)), restore_advice(kind, copy, &format!("-p {port}")));
            format!(
                "Keeping {original} ({size}) as {}, because {why}. The copy is not loaded: {advice}",
                copy.display()
            )
        }
        Err(error) => format!("Can't keep a copy of {original}, although {why}: {}.", reason(&error)),
    }
}

/// Keeps a snapshot that the server no longer needs under its name, and logs where it is. A child process may call this.
pub(in crate::persistence) fn keep_snapshot(snapshot: &Path, why: &str, port: u16) {
    link_snapshot(snapshot, why, port, |slot| fs::rename(snapshot, slot));
}

/// Like `keep_snapshot`, for a snapshot that the next start must still find.
pub(in crate::persistence) fn keep_loaded_snapshot(snapshot: &Path, why: &str, port: u16) {
    link_snapshot(snapshot, why, port, |slot| {
        let copied = data_files::copy(snapshot, slot).and_then(|copy| fsync::all(&copy));
        copied.inspect_err(|_| _ = fs::remove_file(slot))
    });
}

fn link_snapshot(snapshot: &Path, why: &str, port: u16, without_link: impl FnOnce(&Path) -> io::Result<()>) {
    // Replacing a symbolic link leaves its target unchanged.
    if !snapshot.symlink_metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        return;
    }
    let (slots, contents) = (snapshot_slots(snapshot), fingerprint(&[snapshot]));
    if contents.is_some() && slots.iter().any(|slot| fingerprint(&[slot]) == contents) {
        return;
    }
    let mut log = Vec::new();
    let kept = free_slot(&slots, &mut log).and_then(|slot| {
        // Linux refuses a link to another user's file, and some file systems have no links.
        fs::hard_link(snapshot, slot).or_else(|_| without_link(slot))?;
        log.extend(sync_path(files::parent_dir(slot)).err());
        Ok(slot)
    });
    log.push(describe(KeptKind::Snapshot, snapshot, why, port, kept));
    log.iter().for_each(|line| log_raw(Level::Warning, line));
}

/// An AOF on disk.
#[derive(Debug)]
pub(super) struct StoredAof {
    dir: PathBuf,
    /// The value of `appendfilename`.
    filename: String,
    pub manifest: Manifest,
}

impl StoredAof {
    /// Returns `None` unless `dir` has a valid manifest that lists files.
    pub fn read(dir: &Path, filename: &str) -> Option<StoredAof> {
        let manifest = Manifest::parse(&fs::read(dir.join(manifest_name(filename))).ok()?).ok()?;
        (!manifest.is_empty()).then(|| StoredAof { dir: dir.to_owned(), filename: filename.to_owned(), manifest })
    }

    fn paths_in(&self, dir: &Path) -> Vec<PathBuf> {
        self.manifest.to_load().map(|file| dir.join(file_name(&file.name))).collect()
    }

    pub fn fingerprint(&self) -> Option<u64> {
        fingerprint(&self.paths_in(&self.dir))
    }

    /// Keeps a durable copy. Returns the lines for the log, because any thread may call this.
    pub fn keep(&self, why: &str, port: u16) -> Vec<String> {
        let slots: Vec<PathBuf> = slot_names(&self.filename).map(|it| side_files::path_for(&self.dir, &it)).collect();
        let contents = self.fingerprint();
        let has_contents =
            |slot: &PathBuf| StoredAof::read(slot, &self.filename).and_then(|it| it.fingerprint()) == contents;
        let mut log = Vec::new();
        if contents.is_none() || !slots.iter().any(has_contents) {
            let kept = free_slot(&slots, &mut log).and_then(|slot| {
                self.copy_to(slot).inspect_err(|_| _ = side_files::remove_now(slot))?;
                Ok(slot)
            });
            log.push(describe(KeptKind::Aof, &self.dir, why, port, kept));
        }
        log
    }

    fn copy_to(&self, slot: &Path) -> io::Result<()> {
        side_files::create_dir(slot, &self.dir)?;
        for (original, copy) in self.paths_in(&self.dir).into_iter().zip(self.paths_in(slot)) {
            for (original, copy) in [(checksum_path(&original), checksum_path(&copy)), (original, copy)] {
                if original.exists() && fs::hard_link(&original, &copy).is_err() {
                    data_files::copy(&original, &copy)?;
                    sync_path(&copy).map_err(io::Error::other)?;
                }
            }
        }
        let text = self.manifest.standalone().to_text();
        files::replace_file(&slot.join(manifest_name(&self.filename)), &text, 0o644)?;
        files::fsync_dir(files::parent_dir(slot))
    }
}

#[derive(Debug)]
pub struct KeptCopy {
    pub kind: KeptKind,
    pub path: PathBuf,
    pub bytes: u64,
}

/// The copies that exist, as of the last `Aof::list_kept_copies`.
#[derive(Debug, Default)]
pub struct KeptCopies {
    /// Largest first, which is the order of removal.
    pub copies: Vec<KeptCopy>,
    /// The time of the last check from cron, in Unix seconds.
    checked: i64,
    /// True while the background thread may still be freeing the blocks of a removed copy.
    pub(super) is_freeing: bool,
}

impl KeptCopies {
    /// Removes one copy if that frees space on the disk of `dir`. Returns true if a copy was removed.
    pub(super) fn remove_for_full_disk(&mut self, bio: &Bio, dir: &Path) -> bool {
        let Some(at) = self.copies.iter().position(|copy| frees_space_in(&copy.path, dir)) else { return false };
        let path = self.copies.remove(at).path;
        log::warn!("Removing the kept copy {}, because the server needs its disk space.", path.display());
        side_files::remove(bio, &path);
        self.is_freeing = true;
        true
    }
}

impl Aof {
    /// Keeps a copy of the AOF's files at startup, and logs where it is.
    pub(in crate::persistence) fn keep_files(&self, config: &Config, why: &str) {
        if let Some(stored) = StoredAof::read(&self.dir, &config.appendfilename) {
            stored.keep(why, config.main_port()).iter().for_each(|line| log::warn!("{line}"));
        }
    }

    /// Finds the copies. Call this after anything that may have made one, which can be another process.
    pub(crate) fn list_kept_copies(&mut self, config: &Config) {
        let snapshots = snapshot_slots(&self.configured.snapshot).into_iter().map(|path| (KeptKind::Snapshot, path));
        let dir = if self.is_open() { self.dir.clone() } else { config.aof_dir() };
        let aofs = slot_names(&config.appendfilename).flat_map(|name| side_files::possible_paths(&dir, &name));
        let slots = snapshots.chain(aofs.map(|path| (KeptKind::Aof, path)));
        self.kept.copies =
            slots.filter_map(|(kind, path)| Some(KeptCopy { kind, bytes: size_of(&path)?, path })).collect();
        self.kept.copies.sort_by_key(|copy| std::cmp::Reverse(copy.bytes));
    }

    /// Runs from cron. On a replica or a cluster node, removes a copy if the copies leave no room for another snapshot.
    /// The writes of a full sync and of nodes.conf cannot free space themselves.
    pub(in crate::persistence) fn kept_copies_cron(&mut self, bio: &Bio, config: &Config, now: i64) {
        self.kept.is_freeing = self.kept.is_freeing && bio.pending(JobKind::Close) > 0;
        if self.kept.copies.is_empty() || std::mem::replace(&mut self.kept.checked, now) == now {
            return;
        }
        self.list_kept_copies(config);
        if config.replicaof.is_none() && !config.cluster_enabled {
            return;
        }
        let dir = files::parent_dir(&self.configured.snapshot).to_owned();
        let needed = size_of(&self.configured.snapshot).unwrap_or(0) + SMALL_FILES_BYTES;
        let removable = self.kept.copies.iter().filter(|copy| frees_space_in(&copy.path, &dir));
        let removable: u64 = removable.map(|copy| copy.bytes).sum();
        // The free space includes a removed file only once the background thread has closed it.
        let is_next = bio.pending(JobKind::Close) == 0 && self.reclaimable().len() == self.kept.copies.len();
        if is_next && files::available_bytes(&dir).is_some_and(|free| free < needed && free + removable >= needed) {
            self.kept.remove_for_full_disk(bio, &dir);
        }
    }
}
