//! `presync-copy-seconds`: keeps the AOF or the snapshot that a full sync replaces, as the *pre-sync copy*.
//!
//! The copy of an AOF is a directory with a complete AOF, and that of a snapshot is one file. Both consist of hard
//! links, which are made before the old data is flushed. Without hard links, the files are renamed once they are
//! obsolete.
//!
//! Invariants: the original files and an earlier copy are removed only when the links are durable. No failure here fails
//! a sync. A write that finds the disk full removes the copy, if that frees space on this disk, and is repeated.
//!
//! Counterpart in C Redis: none.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::progress::human;
use redstart_os::sys::bio::{Bio, JobKind};
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files;
use redstart_store::aof::manifest::{Manifest, manifest_name};
use redstart_store::config::fix::shell_word;
use redstart_store::config::{Config, MasterAddr};
use redstart_store::keyspace::{KeySample, Keyspace};
use redstart_store::rdb::{Item, ReadOptions, Reader};

use super::super::rdb::create;
use super::dir::file_name;
use super::history::reserved_bytes;
use super::reclaim::{MARGIN_DIVISOR, frees_space_in};
use super::side_files::{self, paths_in};
use super::update::sync_path;
use super::{Aof, State, checksum_path};

/// The memory of a dataset is known only to about this many bytes.
const MEMORY_TOLERANCE: u64 = 1 << 20;
/// Clients also delete keys while a replica is absent, so a smaller share of missing keys is no evidence of a loss.
const LOSS_PERCENT: usize = 20;

/// The dataset that a full sync is about to replace.
#[derive(Clone, Copy, Debug)]
pub struct ReplacedData {
    /// The Unix time of the sync.
    pub time: i64,
    pub keys: u64,
    pub memory: u64,
}

/// A pre-sync copy. Its name ends in `.presync-TIME-KEYS-MEMORY`.
#[derive(Debug)]
pub struct PresyncCopy {
    pub path: PathBuf,
    pub data: ReplacedData,
    pub bytes: u64,
    is_aof: bool,
}

fn name_prefix(filename: &str) -> String {
    format!("{filename}.presync-")
}

fn file_size(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len())
}

impl PresyncCopy {
    /// Returns the copies whose paths begin with `prefix`.
    fn find(prefix: &Path) -> impl Iterator<Item = PresyncCopy> + use<> {
        let start = prefix.file_name().unwrap_or_default().to_string_lossy().into_owned();
        paths_in(files::parent_dir(prefix)).filter_map(move |path| {
            let name = path.file_name()?.to_string_lossy();
            let [time, keys, memory] = name.strip_prefix(&start)?.split('-').collect::<Vec<_>>()[..] else {
                return None;
            };
            let data =
                ReplacedData { time: time.parse().ok()?, keys: keys.parse().ok()?, memory: memory.parse().ok()? };
            let is_aof = path.is_dir();
            let bytes = if is_aof { paths_in(&path).map(|file| file_size(&file)).sum() } else { file_size(&path) };
            Some(PresyncCopy { path, data, bytes, is_aof })
        })
    }

    /// Returns true if a crash has left the copy of an AOF without its manifest, or without a file that it lists.
    fn is_incomplete(&self, filename: &str) -> bool {
        let is_missing = |name: &[u8]| self.path.join(file_name(name)).try_exists().is_ok_and(|exists| !exists);
        self.is_aof
            && match fs::read(self.path.join(manifest_name(filename))) {
                Ok(text) => Manifest::parse(&text).map_or(true, |it| it.to_load().any(|file| is_missing(&file.name))),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }

    fn remove(self, bio: &Bio, level: log::Level, why: &str) {
        log::log!(level, "Removing the pre-sync copy {}, because {why}.", self.path.display());
        side_files::remove(bio, &self.path);
    }

    /// Returns true if this copy has less than half the data of `other`.
    fn is_much_smaller_than(&self, other: &PresyncCopy) -> bool {
        if self.is_aof {
            // The size of an AOF depends mostly on the time of its last rewrite.
            self.data.keys * 2 < other.data.keys || (self.data.memory + MEMORY_TOLERANCE) * 2 < other.data.memory
        } else {
            // A snapshot may have far fewer keys than the dataset had.
            self.bytes * 2 < other.bytes
        }
    }

    /// Returns the shell commands that write the keys of this copy to `master`, or else to this server.
    fn restore_commands(&self, config: &Config, config_file: &Path, master: Option<&MasterAddr>) -> Vec<String> {
        let word = |path: &Path| shell_word(&path.to_string_lossy());
        let master = master.map(|master| format!("-h {} -p {}", shell_word(&master.host), master.port));
        let address = master.unwrap_or(format!("-p {}", config.main_port()));
        let restore = |file: &str| format!("redis-cli {address} --restore-from {file}");
        if !self.is_aof {
            return vec![restore(&word(&self.path))];
        }
        let output = format!("presync-{}-{}.rdb", config.main_port(), self.data.time);
        let mut recover = format!("redis-server --recover {} --until end --output {output}", word(&self.path));
        if config_file.is_file() {
            recover += &format!(" --config {}", word(config_file));
        }
        vec![recover, restore(&output)]
    }
}

/// A copy that is not complete yet.
#[derive(Debug)]
struct NewCopy {
    copy: PresyncCopy,
    originals: Vec<PathBuf>,
    /// The path and the text of the manifest, for the copy of an AOF.
    manifest: Option<(PathBuf, Vec<u8>)>,
    commands: Vec<String>,
}

impl NewCopy {
    /// Links or renames the original files into the copy.
    fn add_files(&self, add: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        for original in &self.originals {
            if !self.copy.is_aof {
                return add(original, &self.copy.path);
            }
            side_files::create_dir(&self.copy.path, files::parent_dir(original))?;
            let target = self.copy.path.join(original.file_name().unwrap_or_default());
            add(original, &target)?;
            if checksum_path(original).exists() {
                add(&checksum_path(original), &checksum_path(&target))?;
            }
        }
        Ok(())
    }

    fn write_manifest(&self) -> io::Result<()> {
        self.manifest.iter().try_for_each(|(path, text)| create(path, &FileAccess::NO_DATA)?.write_all(text))
    }

    /// Starts the fsyncs in the background, so that the load need not wait for them.
    fn start_sync(&self) -> CopySync {
        let inner = self.manifest.iter().flat_map(|(manifest, _)| [manifest.clone(), self.copy.path.clone()]);
        let paths: Vec<PathBuf> = inner.chain([files::parent_dir(&self.copy.path).to_owned()]).collect();
        let to_sync = paths.clone();
        let task =
            DiskTask::start(move || to_sync.iter().try_for_each(|path| sync_path(path)).map_err(io::Error::other));
        CopySync { paths, task }
    }
}

/// The fsyncs that make a new copy durable.
#[derive(Debug)]
struct CopySync {
    paths: Vec<PathBuf>,
    task: DiskTask,
}

/// Returns false if the snapshot is missing or has no keys. Reads only up to the first database.
fn snapshot_has_keys(path: &Path) -> bool {
    let Some(file) = path.is_file().then(|| File::open(path).ok()).flatten() else { return false };
    let mut reader = Reader::new(file, ReadOptions::default());
    loop {
        match reader.next_item() {
            Ok(Item::Eof(_)) => return false,
            Ok(Item::SelectDb(_) | Item::Entry(_)) | Err(_) => return true,
            Ok(_) => {}
        }
    }
}

#[derive(Debug, Default)]
pub struct Presync {
    copy: Option<PresyncCopy>,
    /// The fsyncs of `copy`, until their result has been handled.
    sync: Option<CopySync>,
    /// The copy that `copy` replaces. It stays until `copy` is durable.
    earlier: Option<PresyncCopy>,
    /// The next copy, while its files are still in use and cannot be linked.
    to_rename: Option<NewCopy>,
    /// Some keys of the copy, or `None` if an earlier run has made it. The sample is emptied if the master has them.
    sample: Option<KeySample>,
    /// True while the background thread may still be freeing the blocks of a removed copy.
    pub(super) is_freeing: bool,
}

impl Presync {
    pub fn copy(&self) -> Option<&PresyncCopy> {
        self.copy.as_ref()
    }

    /// Returns true if the dataset evidently lacks keys that the copy has.
    pub(crate) fn are_keys_missing(&self, ks: &Keyspace, now: Millis) -> bool {
        match &self.sample {
            Some(sample) => sample.missing_percent(ks, now) >= LOSS_PERCENT,
            None => self.copy.as_ref().is_some_and(|copy| ks.total_keys() as u64 * 2 < copy.data.keys),
        }
    }

    /// Compares the master's data with the sample, so that later deletions do not look like a loss.
    pub(crate) fn on_sync_loaded(&mut self, ks: &Keyspace, now: Millis) {
        if !self.are_keys_missing(ks, now) {
            self.sample = Some(KeySample::default());
        }
    }

    /// Returns the paths of the copies, oldest first.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.earlier.iter().chain(&self.copy).map(|copy| copy.path.as_path())
    }

    fn remove(&mut self, bio: &Bio, level: log::Level, why: &str) {
        for copy in [self.earlier.take(), self.copy.take()].into_iter().flatten() {
            self.sync = None;
            copy.remove(bio, level, why);
            self.is_freeing = true;
        }
    }

    /// Returns true if there was an earlier copy.
    fn remove_earlier(&mut self, bio: &Bio) -> bool {
        let Some(earlier) = self.earlier.take() else { return false };
        earlier.remove(bio, log::Level::Warn, "a full sync has made a newer one");
        self.is_freeing = true;
        true
    }

    /// Returns the paths that must be fsynced before the original files are removed. Removes the earlier copy if the new
    /// one has become durable.
    pub(super) fn poll_sync(&mut self, bio: &Bio) -> Vec<PathBuf> {
        let Some(sync) = self.sync.take_if(|sync| sync.task.is_finished()) else {
            return self.sync.as_ref().map(|sync| sync.paths.clone()).unwrap_or_default();
        };
        match sync.task.wait() {
            Ok(()) => _ = self.remove_earlier(bio),
            Err(error) => log::warn!("{error}. The pre-sync copy may not survive a power failure."),
        }
        Vec::new()
    }

    /// Makes a new copy of the snapshot durable before it returns. A manifest update does that for the copy of an AOF.
    pub(crate) fn sync_snapshot_copy(&mut self, bio: &Bio) {
        if self.copy.as_ref().is_some_and(|copy| !copy.is_aof) {
            self.poll_sync(bio).iter().filter_map(|path| sync_path(path).err()).for_each(|error| log::warn!("{error}"));
        }
    }

    /// Removes the copy if that frees space on the full disk of `dir`. Returns true if it was removed.
    pub(super) fn remove_for_full_disk(&mut self, bio: &Bio, dir: &Path) -> bool {
        let frees_space = self.paths().any(|path| frees_space_in(path, dir));
        if frees_space && !self.remove_earlier(bio) {
            self.remove(bio, log::Level::Warn, "the disk is full");
        }
        frees_space
    }

    fn install(&mut self, bio: &Bio, config: &Config, new: NewCopy, added: io::Result<()>) {
        let path = new.copy.path.display();
        if let Err(error) = added.and_then(|()| new.write_manifest()) {
            log::warn!("Can't keep the data that the full sync replaces in {path}: {}.", reason(&error));
            return side_files::remove(bio, &new.copy.path);
        }
        self.remove_earlier(bio);
        (self.earlier, self.sync) = (self.copy.take(), Some(new.start_sync()));
        let what = match new.copy.is_aof {
            true => format!("The AOF with these {} keys", new.copy.data.keys),
            false => "The last snapshot".to_owned(),
        };
        log::warn!(
            "The full sync replaces data that the master may lack. {what} ({}) is kept for {} seconds \
             (presync-copy-seconds) in {path}. If keys are missing, run redis-cli -p {} --undo presync on this machine, \
             after REPLICAOF NO ONE if the master is the wrong server. Without a preview, these commands add them to the \
             master. Both ways also bring back keys that were deleted on purpose. Add your options for a password or TLS \
             to redis-cli.",
            human(new.copy.bytes),
            config.presync_copy_seconds,
            config.main_port()
        );
        new.commands.iter().for_each(|command| log::warn!("    {command}"));
        self.copy = Some(new.copy);
    }

    /// Completes a copy without hard links, if `is_obsolete` says that the server no longer needs its files.
    pub(crate) fn rename_obsolete(&mut self, bio: &Bio, config: &Config, is_obsolete: impl Fn(&Path) -> bool) {
        if let Some(new) = self.to_rename.take_if(|new| is_obsolete(&new.originals[0])) {
            // On NFS, a rename can succeed and report an error. `install` would then delete the only name of the file.
            let has_moved = |from: &Path, to: &Path| to.exists() && !from.exists();
            let added = new.add_files(|from, to| {
                fs::rename(from, to).or_else(|error| if has_moved(from, to) { Ok(()) } else { Err(error) })
            });
            self.install(bio, config, new, added);
        }
    }
}

impl Aof {
    /// Finds the copy of an earlier run. A crash may have left an incomplete or a second one, which is removed.
    pub(crate) fn find_presync_copy(&mut self, bio: &Bio, config: &Config) {
        self.presync.remove_earlier(bio);
        // Files that this server does not write may belong to another server in the same directory.
        let mut prefixes = Vec::new();
        if config.appendonly {
            prefixes = side_files::possible_paths(&self.dir, &name_prefix(&config.appendfilename));
        }
        if !config.save.is_empty() {
            prefixes.push(config.data_dir().join(name_prefix(&config.dbfilename)));
        }
        let mut copies: Vec<PresyncCopy> = prefixes.iter().flat_map(|prefix| PresyncCopy::find(prefix)).collect();
        let known = self.presync.copy.take().filter(|known| known.path.exists());
        copies.extend(known.filter(|known| copies.iter().all(|copy| copy.path != known.path)));
        copies.sort_by_key(|copy| copy.data.time);
        for copy in copies {
            if copy.is_incomplete(&config.appendfilename) {
                copy.remove(bio, log::Level::Warn, "it is incomplete");
            } else {
                self.presync.remove(bio, log::Level::Info, "there is a newer one");
                self.presync.copy = Some(copy);
            }
        }
    }

    /// Chooses the files that have the most recent state of the dataset. Returns `None` if no file has keys.
    fn plan_presync_copy(&self, config: &Config, config_file: &Path, data: ReplacedData) -> Option<NewCopy> {
        let name = |filename| format!("{}{}-{}-{}", name_prefix(filename), data.time, data.keys, data.memory);
        let is_aof = self.state() == State::On || config.save.is_empty();
        let (path, originals, manifest) = if is_aof {
            let path = side_files::path_for(&self.dir, &name(&config.appendfilename));
            let manifest =
                (path.join(manifest_name(&config.appendfilename)), self.journal.manifest().standalone().to_text());
            (path, self.file_paths(), Some(manifest))
        } else {
            let snapshot = Some(config.snapshot_path()).filter(|path| snapshot_has_keys(path));
            (config.data_dir().join(name(&config.dbfilename)), Vec::from_iter(snapshot), None)
        };
        let copy = PresyncCopy { path, data, bytes: originals.iter().map(|file| file_size(file)).sum(), is_aof };
        // A REPLICAOF may have named the wrong server, which must not receive these keys.
        let is_known_master = config.cluster_enabled || self.contact.master == config.replicaof;
        let commands =
            copy.restore_commands(config, config_file, config.replicaof.as_ref().filter(|_| is_known_master));
        (!originals.is_empty()).then_some(NewCopy { copy, originals, manifest, commands })
    }

    /// Keeps the files of a dataset that the master may lack. Call this before a full sync stops the AOF.
    pub(crate) fn keep_presync_copy(
        &mut self,
        bio: &Bio,
        config: &Config,
        config_file: &Path,
        data: ReplacedData,
        ks: &Keyspace,
    ) {
        if config.presync_copy_seconds == 0 || !config.appendonly && config.save.is_empty() {
            return;
        }
        self.find_presync_copy(bio, config);
        let Some(new) = self.plan_presync_copy(config, config_file, data) else {
            return log::warn!("The full sync replaces {} keys that were never saved, so no copy is kept.", data.keys);
        };
        if let Some(old) = &self.presync.copy {
            if new.copy.is_much_smaller_than(old) {
                let (keys, path) = (data.keys, old.path.display());
                return log::warn!(
                    "The full sync replaces {keys} keys. They are not kept, because {path} is much larger."
                );
            }
            if old.path == new.copy.path {
                self.presync.remove(bio, log::Level::Info, "a full sync makes a newer one of the same name");
            }
        }
        self.presync.sample = Some(KeySample::of(ks));
        if new.add_files(|from, to| fs::hard_link(from, to)).is_ok() {
            self.presync.to_rename = None;
            self.presync.install(bio, config, new, Ok(()));
        } else {
            side_files::remove(bio, &new.copy.path);
            self.presync.to_rename = Some(new);
        }
    }

    /// Records that this node's data now comes from its configured master.
    pub(crate) fn record_master(&mut self, config: &Config) {
        self.contact.master.clone_from(&config.replicaof);
    }

    /// Applies CONFIG SET presync-copy-seconds. The value 0 deletes the copy.
    pub(crate) fn apply_presync_config(&mut self, bio: &Bio, config: &Config) {
        if config.presync_copy_seconds == 0 {
            self.find_presync_copy(bio, config);
            self.presync.to_rename = None;
            self.presync.remove(bio, log::Level::Info, "presync-copy-seconds is 0");
        }
    }

    /// Runs from cron. Removes the copy if it is too old, or if the disk is nearly full.
    pub(super) fn presync_cron(&mut self, bio: &Bio, config: &Config, now: i64) {
        self.presync.poll_sync(bio);
        // A removed file occupies the disk until the background thread has closed it.
        let is_closing = bio.pending(JobKind::Close) > 0;
        self.presync.is_freeing &= is_closing;
        let Some(copy) = &self.presync.copy else { return };
        let seconds = i64::from(config.presync_copy_seconds);
        if copy.path.try_exists().is_ok_and(|exists| !exists) {
            log::info!("The pre-sync copy {} no longer exists.", copy.path.display());
            (self.presync.copy, self.presync.sync) = (self.presync.earlier.take(), None);
        } else if seconds == 0 || now.saturating_sub(copy.data.time) > seconds {
            self.presync.remove(bio, log::Level::Info, "it is older than presync-copy-seconds");
        // The history goes first, because the copy may be the only one of its keys.
        } else if !is_closing
            && self.lacks_space_for(copy, config)
            && !self.history_lacks_space()
            && !self.presync.remove_earlier(bio)
        {
            self.presync.remove(bio, log::Level::Warn, "the disk is nearly full");
        }
    }

    fn lacks_space_for(&self, copy: &PresyncCopy, config: &Config) -> bool {
        let data_bytes = if self.state() == State::On {
            self.aof_current_size
        } else if config.appendonly {
            // The new AOF has no base file yet, so the known sizes are those of the replaced data.
            0
        } else {
            // After a diskless load, the snapshot is a link to the copy until the next save.
            config.snapshot_path().metadata().map_or(0, |file| if file.nlink() > 1 { 0 } else { file.len() })
        };
        let reserved = reserved_bytes(data_bytes, copy.bytes / MARGIN_DIVISOR);
        files::available_bytes(files::parent_dir(&copy.path)).is_some_and(|free| free < reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(is_aof: bool, keys: u64, memory: u64, bytes: u64) -> PresyncCopy {
        PresyncCopy { path: PathBuf::new(), data: ReplacedData { time: 0, keys, memory }, bytes, is_aof }
    }

    #[test]
    fn presync_copies_are_compared_by_their_data() {
        let aof = copy(true, 1000, 100 << 20, 900 << 20);
        assert!(copy(true, 499, 100 << 20, 900 << 20).is_much_smaller_than(&aof), "fewer keys");
        assert!(copy(true, 1000, 1 << 20, 900 << 20).is_much_smaller_than(&aof), "smaller values");
        assert!(!copy(true, 1000, 100 << 20, 50 << 20).is_much_smaller_than(&aof), "a rewritten AOF");
        assert!(!copy(true, 10, 0, 100).is_much_smaller_than(&copy(true, 10, 1 << 20, 100)), "an inexact memory size");
        let snapshot = copy(false, 1000, 1 << 20, 50_000);
        assert!(copy(false, 1000, 1 << 20, 300).is_much_smaller_than(&snapshot), "most keys were not saved");
        assert!(!copy(false, 1, 0, 25_000).is_much_smaller_than(&snapshot));
    }
}
