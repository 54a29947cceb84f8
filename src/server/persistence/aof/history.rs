//! `aof-history-seconds`: keeps the AOF files that rewrites and full syncs replace, for `--recover`.
//!
//! Each replaced base file and its INCR files form a *generation*. It is kept as a complete AOF with its own manifest,
//! in `APPENDDIRNAME.APPENDFILENAME.history/NUMBER-FIRST-LAST/` (see `side_files`).
//!
//! Invariants: a generation is hard-linked before the manifest drops its files, so neither a crash nor a reader misses
//! it. No failure here fails a write or a rewrite. A server that has history disabled never deletes any.
//!
//! Counterpart in C Redis: none.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::bio::{Bio, JobKind};
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files::{self, Replacement};
use redstart_store::aof::Annotation;
use redstart_store::aof::manifest::{Manifest, manifest_name};
use redstart_store::aof::timeline::{GAP, MASTER_PREFIX};
use redstart_store::config::Config;

use super::dir::file_name;
use super::incr_file::checksum_path;
use super::reclaim::{MARGIN_DIVISOR, SMALL_FILES_BYTES};
use super::side_files::{self, paths_in};
use super::{Aof, State};

/// The most disk space that stays free in addition to the space for a rewrite and a snapshot.
const MAX_MARGIN: u64 = 1 << 30;

/// A generation in the history directory.
#[derive(Debug)]
pub(super) struct KeptGeneration {
    pub path: PathBuf,
    number: u64,
    /// The first timestamp in the files, or 0 if that is unknown.
    pub first: i64,
    /// The Unix time at which the files were replaced.
    pub last: i64,
    pub bytes: u64,
}

impl KeptGeneration {
    fn at(path: PathBuf) -> Option<KeptGeneration> {
        let [number, first, last] = path.file_name()?.to_str()?.split('-').collect::<Vec<_>>()[..] else { return None };
        let bytes = paths_in(&path).filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        Some(KeptGeneration {
            number: number.parse().ok()?,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            bytes,
            path,
        })
    }

    /// Returns true if this generation holds a hard link to `file`.
    pub fn has_file(&self, file: &fs::Metadata) -> bool {
        paths_in(&self.path)
            .any(|path| path.metadata().is_ok_and(|kept| (kept.dev(), kept.ino()) == (file.dev(), file.ino())))
    }
}

/// A generation that is about to be added to the history.
#[derive(Clone, Debug)]
pub(super) struct NewGeneration {
    pub path: PathBuf,
    manifest: Manifest,
}

impl NewGeneration {
    /// Creates the links and the manifest, and waits until they are on disk.
    pub fn link(&self, aof_dir: &Path, filename: &str) -> io::Result<()> {
        side_files::create_dir(&self.path, aof_dir)?;
        for file in self.manifest.to_load() {
            let [original, link] = [aof_dir, &self.path].map(|dir| dir.join(file_name(&file.name)));
            fs::hard_link(&original, &link)?;
            if checksum_path(&original).exists() {
                fs::hard_link(checksum_path(&original), checksum_path(&link))?;
            }
        }
        let manifest =
            Replacement::with_text(&self.path.join(manifest_name(filename)), &self.manifest.to_text(), 0o644)?;
        // The links, this directory and the history directory all have new names.
        let start = |dir: PathBuf| DiskTask::start(move || files::fsync_dir(&dir));
        let tasks = self.path.ancestors().take(3).map(Path::to_owned).map(start).collect();
        manifest.commit_after(|| DiskTask::wait_for_all(tasks))
    }
}

fn history_name(filename: &str) -> String {
    format!("{filename}.history")
}

/// Returns the kept generations of the AOF `filename`, oldest first.
pub(super) fn list(aof_dir: &Path, filename: &str) -> Vec<KeptGeneration> {
    let mut roots = side_files::possible_paths(aof_dir, &history_name(filename));
    // The input of `--recover` may be `.` or a symbolic link.
    if !roots.iter().any(|root| root.exists())
        && let Ok(real_dir) = aof_dir.canonicalize()
    {
        roots = side_files::possible_paths(&real_dir, &history_name(filename));
    }
    // Redstart 0.3.0 kept the history in this subdirectory.
    roots.push(aof_dir.join(history_name(filename)));
    let directories = roots.iter().flat_map(|root| paths_in(root)).filter(|path| !path.is_symlink());
    let mut generations: Vec<_> = directories.filter_map(KeptGeneration::at).collect();
    generations.sort_by_key(|generation| generation.number);
    generations
}

/// Returns the free disk space below which the server removes history: room for a rewrite and a snapshot, plus a margin
/// for new writes.
pub(super) fn reserved_bytes(aof_bytes: u64, history_bytes: u64) -> u64 {
    2 * aof_bytes + history_bytes.min(MAX_MARGIN)
}

fn generation_path(aof_dir: &Path, filename: &str, number: u64, (first, last): (i64, i64)) -> PathBuf {
    side_files::path_for(aof_dir, &history_name(filename)).join(format!("{number:06}-{first}-{last}"))
}

/// Moves the history of Redstart 0.3.0 out of the AOF directory. Generations that cannot be moved are used in place.
fn migrate(aof_dir: &Path, filename: &str) -> io::Result<()> {
    let old_root = aof_dir.join(history_name(filename));
    if !old_root.symlink_metadata().is_ok_and(|root| root.is_dir()) {
        return Ok(());
    }
    let (old, moved): (Vec<_>, Vec<_>) =
        list(aof_dir, filename).into_iter().partition(|generation| generation.path.starts_with(&old_root));
    // After a rollback to that release, its numbers have started again at 1.
    let mut number = moved.last().map_or(0, |newest| newest.number);
    for generation in old {
        number = generation.number.max(number.saturating_add(1));
        let path = generation_path(aof_dir, filename, number, (generation.first, generation.last));
        side_files::create_dir(files::parent_dir(&path), aof_dir)?;
        fs::rename(&generation.path, &path)?;
        log::info!("Moved the AOF history {} to {}", generation.path.display(), path.display());
    }
    fs::remove_dir(old_root)
}

/// A flush that has removed keys.
#[derive(Clone, Copy, Debug)]
pub struct LastFlush {
    pub time: i64,
    pub keys: u64,
}

#[derive(Debug, Default)]
pub struct History {
    /// The AOF directory that `generations` describes.
    listed_dir: Option<PathBuf>,
    generations: VecDeque<KeptGeneration>,
    /// The number of the newest generation, even if that was removed or could not be kept. Numbers start at 1.
    last_number: u64,
    /// The size of the removed generations whose blocks the background thread may still be freeing.
    pub(super) bytes_being_freed: u64,
    /// True from the timestamp that begins a recoverable period until the gap that ends it.
    pub(super) is_recording: bool,
    /// The first timestamp in the files of the manifest.
    pub(super) first_in_aof: Option<i64>,
    /// The first timestamp since the last rewrite began.
    pub(super) first_since_rewrite: Option<i64>,
    /// The last timestamp that the AOF loader has read.
    pub(super) loaded_time: Option<i64>,
    last_flush: Option<LastFlush>,
}

impl History {
    /// Records a flush of `keys` keys. `time` is `None` for one that the AOF loader replays.
    pub fn record_flush(&mut self, time: Option<i64>, keys: u64) {
        if let Some(time) = time.or(self.loaded_time).filter(|_| keys > 0) {
            self.last_flush = Some(LastFlush { time, keys });
        }
    }

    /// Returns the last flush, if the history still has it.
    pub fn last_flush(&self) -> Option<LastFlush> {
        self.last_flush.filter(|flush| self.oldest_time().is_some_and(|oldest| oldest - 1 <= flush.time))
    }

    pub fn bytes(&self) -> u64 {
        self.generations.iter().map(|generation| generation.bytes).sum()
    }

    /// Returns the oldest Unix time that can be recovered.
    pub fn oldest_time(&self) -> Option<i64> {
        let kept = self.generations.iter().map(|generation| generation.first).find(|first| *first > 0);
        kept.or(self.first_in_aof).map(|first| first.saturating_add(1))
    }

    /// Returns the age of the oldest time that can be recovered.
    pub fn covered_seconds(&self, now: i64) -> u64 {
        self.oldest_time().map_or(0, |oldest| now.saturating_sub(oldest).max(0) as u64)
    }

    /// Returns true if generations are missing, and the rest covers less than `aof-history-seconds`. A new history
    /// covers less too, but needs no attention.
    pub fn is_shortened(&self, config: &Config, now: i64) -> bool {
        let lacks_generations = self.last_number > self.generations.len() as u64;
        lacks_generations && self.covered_seconds(now) < u64::from(config.aof_history_seconds)
    }

    /// Returns the directories of the generations, oldest first.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.generations.iter().map(|generation| generation.path.as_path())
    }

    pub(super) fn on_loaded(&mut self, annotation: Annotation<'_>) {
        self.first_in_aof = self.first_in_aof.or(annotation.timestamp());
        self.loaded_time = annotation.timestamp().or(self.loaded_time);
    }

    /// Returns false if there is nothing to remove.
    pub(super) fn remove_oldest(&mut self, bio: &Bio, level: log::Level, why: &str) -> bool {
        let Some(oldest) = self.generations.pop_front() else { return false };
        log::log!(level, "Removing the AOF history {}, because {why}.", oldest.path.display());
        side_files::remove(bio, &oldest.path);
        self.bytes_being_freed += oldest.bytes;
        true
    }
}

/// The annotations that delimit recoverable periods.
impl Aof {
    pub(super) fn begin_period(&mut self, now: i64) {
        if self.history.is_recording || !self.is_open() {
            return;
        }
        self.contact.master_since.get_or_insert(now);
        let role = self.master_since().map_or(String::new(), |since| format!("{MASTER_PREFIX}{since}\r\n"));
        // The previous period has no end if the server was killed.
        self.journal.append(|buffer| buffer.extend([GAP, format!("\r\n{role}#TS:{now}\r\n").as_bytes()].concat()));
        self.timestamps.annotated = now;
        self.history.is_recording = true;
        self.history.first_since_rewrite.get_or_insert(now);
        if self.state() == State::On {
            self.history.first_in_aof.get_or_insert(now);
        }
    }

    pub(super) fn end_period(&mut self, now: i64) {
        if std::mem::take(&mut self.history.is_recording) && self.is_open() {
            self.journal.append(|buffer| buffer.extend([format!("#TS:{now}\r\n").as_bytes(), GAP, b"\r\n"].concat()));
        }
        self.timestamps.annotated = 0;
    }

    /// Applies CONFIG SET aof-timestamp-enabled. Without a gap, later writes would seem to belong to the last timestamp.
    pub(crate) fn apply_timestamp_config(&mut self, config: &Config) {
        if !config.aof_timestamp_enabled && config.aof_history_seconds == 0 && self.is_open() {
            self.journal.append(|buffer| buffer.extend([GAP, b"\r\n".as_slice()].concat()));
            self.timestamps.annotated = 0;
        }
    }
}

/// Keeping and removing generations.
impl Aof {
    fn history_dir(&self, config: &Config) -> PathBuf {
        side_files::path_for(&self.dir, &history_name(&config.appendfilename))
    }

    /// Reads the history directory, unless it is known already.
    fn list_history(&mut self, bio: &Bio, config: &Config) {
        // An update may be adding a generation, which would look like the leftover of a failed rewrite.
        if self.history.listed_dir.as_ref() == Some(&self.dir) || self.is_updating() {
            return;
        }
        // Without the AOF, this server has no lock on the directory, which may belong to another server.
        if !config.appendonly {
            return;
        }
        self.history.listed_dir = Some(self.dir.clone());
        if config.aof_history_seconds > 0
            && let Err(error) = migrate(&self.dir, &config.appendfilename)
        {
            log::warn!("Can't move the AOF history out of {}: {}. It stays there.", self.dir.display(), reason(&error));
        }
        self.history.generations = list(&self.dir, &config.appendfilename).into();
        if config.aof_history_seconds > 0 {
            self.history.last_number = match self.history.generations.back() {
                Some(newest) => newest.number,
                // An empty history directory has had at least one generation.
                None => u64::from(self.history_dir(config).exists()),
            };
            self.remove_unreplaced_generation(bio);
        } else if let Some(oldest) = self.history.generations.front() {
            let dir = files::parent_dir(&oldest.path);
            log::warn!("aof-history-seconds is 0, so {} is never cleaned up. Remove it if unneeded.", dir.display());
            self.history.generations.clear();
        }
    }

    /// Removes the newest generation if its files are still the AOF, because their replacement failed.
    pub(super) fn remove_unreplaced_generation(&mut self, bio: &Bio) {
        if let Some(newest) = self.history.generations.back()
            && let Some(base) = self.file_paths().first()
            && base.metadata().is_ok_and(|base| newest.has_file(&base))
        {
            side_files::remove(bio, &newest.path);
            self.history.last_number = newest.number.saturating_sub(1);
            if self.history.last_number == 0 {
                let _ = fs::remove_dir(files::parent_dir(&newest.path));
            }
            self.history.generations.pop_back();
        }
    }

    /// Adds the AOF's files to the history at startup, because a newer snapshot replaces them.
    pub(super) fn keep_generation(&mut self, bio: &Bio, config: &Config, now: i64) {
        if let Some(new) = self.plan_generation(bio, config, now) {
            let linked = new.link(&self.dir, &config.appendfilename);
            self.on_generation_linked(bio, config, new.path, linked);
        }
    }

    /// Returns the files that a new base file is about to replace, if the history is to keep them.
    pub(super) fn plan_generation(&mut self, bio: &Bio, config: &Config, now: i64) -> Option<NewGeneration> {
        if config.aof_history_seconds == 0 {
            return None;
        }
        self.list_history(bio, config);
        let mut manifest = self.journal.manifest().standalone();
        if self.state() == State::On {
            // The last INCR file continues the new base file.
            manifest.incr.pop();
        }
        if manifest.is_empty() || self.history.listed_dir.as_ref() != Some(&self.dir) {
            return None;
        }
        let number = self.history.last_number.saturating_add(1);
        let first = self.history.first_in_aof.unwrap_or(0).max(0);
        let path = generation_path(&self.dir, &config.appendfilename, number, (first, now));
        Some(NewGeneration { path, manifest })
    }

    /// Records the result of `NewGeneration::link`.
    pub(super) fn on_generation_linked(&mut self, bio: &Bio, config: &Config, path: PathBuf, linked: io::Result<()>) {
        if config.aof_history_seconds == 0 {
            // The history was disabled, and so deleted, in the meantime.
            side_files::remove(bio, &path);
            let _ = fs::remove_dir(files::parent_dir(&path));
            return;
        }
        self.history.last_number = self.history.last_number.saturating_add(1);
        match linked {
            Ok(()) => {
                log::info!("Keeping the replaced AOF files in {}", path.display());
                self.history.generations.extend(KeptGeneration::at(path));
            }
            Err(error) => {
                log::warn!(
                    "Can't keep the replaced AOF in {}: {}. The history has a gap.",
                    path.display(),
                    reason(&error)
                );
                side_files::remove(bio, &path);
            }
        }
    }

    /// Applies CONFIG SET aof-history-seconds. Disabling the history deletes it.
    pub(crate) fn apply_history_config(&mut self, bio: &Bio, config: &Config, now: i64) {
        if config.aof_history_seconds == 0 {
            self.end_period(now);
            while self.history.remove_oldest(bio, log::Level::Info, "aof-history-seconds was set to 0") {}
            // With the empty directory, the next history would count as shortened.
            if std::mem::take(&mut self.history.last_number) > 0 {
                let _ = fs::remove_dir(self.history_dir(config));
            }
        } else {
            self.timestamps.annotated = 0;
            self.history.listed_dir = None;
            self.list_history(bio, config);
        }
    }

    /// Runs from cron. `has_current_data` is false while the node may lack writes that another node has accepted.
    pub(super) fn history_cron(&mut self, bio: &Bio, config: &Config, now: i64, has_current_data: bool) {
        if bio.pending(JobKind::Close) == 0 {
            self.history.bytes_being_freed = 0;
        }
        self.list_history(bio, config);
        if config.aof_history_seconds == 0 {
            return;
        }
        if has_current_data {
            self.begin_period(now);
        } else {
            self.end_period(now);
        }
        self.trim_history(bio, config, now);
    }

    /// Removes the oldest generation if it is too old, or if the history takes too much space.
    fn trim_history(&mut self, bio: &Bio, config: &Config, now: i64) {
        let Some(oldest) = self.history.generations.front() else { return };
        if oldest.path.try_exists().is_ok_and(|exists| !exists) {
            log::info!("The AOF history {} no longer exists.", oldest.path.display());
            self.history.generations.pop_front();
        } else if now.saturating_sub(oldest.last) > i64::from(config.aof_history_seconds) {
            self.history.remove_oldest(bio, log::Level::Info, "it is older than aof-history-seconds");
        } else if self.history_exceeds_max_size(config) {
            self.history.remove_oldest(bio, log::Level::Warn, "the history exceeds aof-history-max-size");
        // A removed file occupies the disk until the background thread has closed it.
        } else if bio.pending(JobKind::Close) == 0 && self.history_lacks_space() && !self.can_spare_history() {
            self.history.remove_oldest(bio, log::Level::Warn, "the disk is nearly full");
        }
    }

    /// Returns true if the history is over its limit. A share of the disk always allows one generation, because the same
    /// setting must suit disks of any size.
    fn history_exceeds_max_size(&self, config: &Config) -> bool {
        let limit = config.aof_history_max_size.unsigned_abs();
        let is_percentage = config.aof_history_max_size < 0;
        if is_percentage {
            self.history.generations.len() > 1
                && files::total_bytes(&self.dir).is_some_and(|disk| self.history.bytes() > disk / 100 * limit)
        } else {
            limit > 0 && self.history.bytes() > limit
        }
    }

    /// Returns true if only the newest generation is left, and its space is not needed yet. It may be the only copy of
    /// flushed data, so it may use the room for a rewrite or a snapshot until one of them fills the disk.
    fn can_spare_history(&self) -> bool {
        let generations = &self.history.generations;
        let Some(newest) = generations.back().filter(|_| generations.len() == 1) else { return false };
        // Files that the pre-sync copy shares could not be freed by deleting either of the two.
        let is_shared = self.presync.copy().is_some_and(|copy| {
            paths_in(&copy.path).any(|path| path.metadata().is_ok_and(|file| newest.has_file(&file)))
        });
        let margin = (newest.bytes / MARGIN_DIVISOR).clamp(SMALL_FILES_BYTES, MAX_MARGIN);
        !is_shared && files::available_bytes(&self.dir).is_some_and(|free| free >= margin)
    }

    /// Returns true if there is a history, and the disk is nearly full.
    pub(super) fn history_lacks_space(&self) -> bool {
        let reserved = reserved_bytes(self.aof_current_size, self.history.bytes());
        !self.history.generations.is_empty() && files::available_bytes(&self.dir).is_some_and(|free| free < reserved)
    }
}
