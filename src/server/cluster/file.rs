//! File I/O for nodes.conf and its companion files: locking, reading and atomic replacement.
//!
//! Invariants: the file under the configured name is always locked by the node that writes it. Redis 7.0 locks the same
//! file, so two nodes never share one. Only a power failure leaves it incomplete, and `backup` then has its last durable
//! version. The voter state file is replaced only after nodes.conf is durable.
//!
//! A node rewrites nodes.conf more often than Redis does, because a change of voters takes a new epoch. That write
//! cannot wait, but it must not undo the setup of an administrator who enters slots in the file and then restarts the
//! node. Each write therefore keeps the unassigned slots that were added to this master's line. Epochs, votes, roles and
//! the owners of all other slots always come from the running node.
//!
//! Counterpart in C Redis: `clusterLockConfig`, `clusterSaveConfig`.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::cluster::voters::VoterFileError;
use redstart_coordination::cluster::{Cluster, Facts, SlotSet};
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::file_lock::{FlockGuard, LockMode};
use redstart_os::sys::files::{self, Replacement, with_suffix};
use redstart_os::sys::fsync;
use redstart_store::config::Config;

use super::backup::{self, Backups};
use super::settings;

pub struct ConfigFile {
    path: PathBuf,
    /// The file lock. `None` if the file system does not support locks.
    lock: Option<FlockGuard>,
    backups: Backups,
    /// The contents of the voter state file once the running sync has finished. `None` if they are unknown.
    votes: Option<String>,
    /// The version that was written last, until its sync begins.
    unsynced: Option<Version>,
    sync: Option<RunningSync>,
    /// The contents that this process last read from nodes.conf or wrote to it. `None` after the file was found
    /// missing.
    contents: Option<Vec<u8>>,
    /// The unassigned slots that an edit has added to this node's line. The node serves them after its next start.
    added_slots: SlotSet,
}

/// One version of nodes.conf.
struct Version {
    file: File,
    text: String,
}

struct RunningSync {
    tasks: Vec<DiskTask>,
    replaces_votes: bool,
}

pub(super) const MODE: u32 = 0o644;

/// Loads the cluster state from `text`, or from `backup` if `text` is incomplete. The returned boolean is false if the
/// backup was used.
fn load_or_recover(
    path: &Path,
    text: &[u8],
    backup: Option<&str>,
    config: &Config,
    seed: u64,
    now: Millis,
) -> Result<(Cluster, bool), String> {
    let (shown, settings) = (path.display(), settings(config));
    let (is_zeroed, is_terminated) = (text.contains(&0), text.ends_with(b"\n"));
    let error = match Cluster::load(text, settings.clone(), seed, now) {
        Ok(mut core) if !is_zeroed || backup.is_none() => {
            // The variable shardId follows the epochs. An edit that only drops the final newline keeps it.
            if !is_terminated && backup.is_some() && !String::from_utf8_lossy(text).contains(" shardId") {
                log::warn!("The last line of {shown} is incomplete. This node does not vote for a while.");
                core.suspend_voting(now);
            }
            return Ok((core, true));
        }
        // A syntax error is left for the administrator to fix.
        Err(error) if !is_zeroed && is_terminated && error.line > 0 => {
            return Err(corruption(path, &error.to_string()));
        }
        Err(error) if !is_zeroed => error.to_string(),
        _ => "it contains zero bytes".to_owned(),
    };
    let recovered = backup.and_then(|backup| Cluster::load(backup.as_bytes(), settings, seed, now).ok());
    let remedy = if text.is_empty() { " To start as a new node, remove the file instead of emptying it." } else { "" };
    let mut core = recovered.ok_or_else(|| corruption(path, &format!("{error}.{remedy}")))?;
    log::warn!("{shown} is damaged ({error}). Starting from the backup of its last durable version.{remedy}");
    // The backup of an older release may lack this node's last vote. Suspend voting, so as not to vote twice in an epoch.
    core.suspend_voting(now);
    Ok((core, false))
}

fn corruption(path: &Path, error: &str) -> String {
    format!("Unrecoverable error: corrupted cluster config file {}: {error}", path.display())
}

/// Begins to fsync the files and the directory that holds `path`. The fsyncs run in parallel, so a slow disk adds the
/// time of one.
fn begin_fsyncs(path: &Path, files: impl IntoIterator<Item = io::Result<File>>) -> Vec<DiskTask> {
    let dir = files::parent_dir(path).to_owned();
    let tasks = files.into_iter().map(|file| DiskTask::start(move || fsync::all(&file?)));
    tasks.chain([DiskTask::start(move || files::fsync_dir(&dir))]).collect()
}

/// Returns the path of the file that records the voting nodes. Storing that state in nodes.conf would make nodes.conf
/// unreadable for Redis and Valkey.
fn voters_path(path: &Path) -> PathBuf {
    with_suffix(path, ".voters")
}

/// Saves a copy of a nodes.conf that is about to be overwritten. Returns a sentence for the log that says where the
/// copy is.
fn keep_copy(path: &Path, suffix: &str, text: &[u8]) -> String {
    let copy = with_suffix(path, suffix);
    // Only the latest copy is kept.
    let _ = std::fs::remove_file(&copy);
    let written = files::create_new(&copy, MODE).and_then(|mut file| {
        file.write_all(text)?;
        Ok(begin_fsyncs(&copy, [Ok(file)]))
    });
    match written {
        Ok(_) => format!("A copy of the overwritten file is kept as {}.", copy.display()),
        Err(error) => format!("The file's old contents could not be kept as {}: {}.", copy.display(), reason(&error)),
    }
}

/// Loads the voter state file into the cluster state machine and returns its contents. Returns `None` if the file is
/// missing or invalid. The node has then forgotten its votes, so it gets a new random incarnation number and no longer
/// counts as the voter that it was.
fn load_voter_file(path: &Path, core: &mut Cluster) -> Option<String> {
    let path = voters_path(path);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => {
            log::warn!(
                "Can't read {}: {}. This node has lost its voter state and joins as a new voter.",
                path.display(),
                reason(&error)
            );
            return None;
        }
    };
    match core.load_voter_state(&text) {
        Ok(()) => String::from_utf8(text).ok(),
        Err(VoterFileError(line)) => {
            log::warn!(
                "{} is damaged at line {line}. This node has lost its voter state and joins as a new voter.",
                path.display()
            );
            None
        }
    }
}

impl ConfigFile {
    pub fn position_path(&self) -> PathBuf {
        with_suffix(&self.path, ".position")
    }

    pub fn key_path(&self) -> PathBuf {
        with_suffix(&self.path, ".key")
    }

    /// Locks and loads nodes.conf. Creates a new node if the file is missing or empty.
    pub fn open(config: &Config, seed: u64, facts: &Facts) -> Result<(ConfigFile, Cluster), String> {
        let (path, now) = (config.data_dir().join(&config.cluster_config_file), facts.now);
        let (shown, was_there) = (path.display(), path.exists());
        let lock = match FlockGuard::acquire(&path, LockMode::Exclusive) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(format!(
                    "The file {shown} is already used by a different Redis Cluster node. Give each node its own 'dir' \
                     or 'cluster-config-file'."
                ));
            }
            // Locking failed although the file exists. Some file systems do not support locks.
            Err(error) if path.exists() => {
                log::warn!(
                    "Can't lock {shown}: {}. Continuing without a lock; make sure that no other node uses this file.",
                    reason(&error)
                );
                None
            }
            Err(error) => return Err(format!("Can't create {shown}: {}", reason(&error))),
        };
        let text = std::fs::read(&path).map_err(|error| format!("Can't read {shown}: {}", reason(&error)))?;
        // Start as a new node if nodes.conf was removed. If it is empty but has a backup, it was truncated instead.
        let (mut backups, backup) = Backups::find(&path);
        let is_new = text.is_empty() && !(was_there && backups.exist());
        let (mut core, is_good) = if is_new {
            backups.remove();
            let _ = std::fs::remove_file(voters_path(&path));
            let id = RunId::random(&mut Rng::new(seed));
            log::info!("No cluster configuration found, I'm {id}");
            (Cluster::new(id, settings(config), seed.rotate_left(17), now), false)
        } else {
            let (core, is_good) = load_or_recover(&path, &text, backup.as_deref(), config, seed, now)?;
            if !is_good && !text.is_empty() {
                // Keep a copy, because the damaged file may be an administrator's edit with a mistake in it.
                log::warn!("The damaged {shown} will be overwritten. {}", keep_copy(&path, ".damaged", &text));
            }
            log::info!("Node configuration loaded, I'm {}", core.nodes().me().id);
            (core, is_good)
        };
        let votes = load_voter_file(&path, &mut core);
        let has_current_backup =
            is_good && backups.are_numbered() && backup.is_some_and(|backup| backup.as_bytes() == text);
        let contents = Some(text);
        let added_slots = SlotSet::default();
        let mut file = ConfigFile { path, lock, backups, votes, unsynced: None, sync: None, contents, added_slots };
        if let Err(error) = file.store_loaded_state(&core, facts, is_good, has_current_backup) {
            log::warn!("Can't write {} or its voter state file: {}", file.path.display(), reason(&error));
        }
        Ok((file, core))
    }

    /// Makes the loaded state durable in nodes.conf and in a backup, because the previous process may have been killed
    /// during a sync. `is_good` is true if nodes.conf holds that state.
    fn store_loaded_state(
        &mut self,
        core: &Cluster,
        facts: &Facts,
        is_good: bool,
        has_current_backup: bool,
    ) -> io::Result<()> {
        if !is_good {
            self.replace(core, facts, true)?;
        }
        // The newer backup may be the only durable version. An fsync of nodes.conf proves nothing, because it also
        // succeeds if an earlier one has failed and the kernel has dropped the data.
        let newer = File::open(self.backups.newer_path()).ok().map(Ok);
        DiskTask::wait_for_all(begin_fsyncs(&self.path, newer.into_iter().chain([File::open(&self.path)])))?;
        if has_current_backup && self.votes.is_some() {
            return Ok(());
        }
        let was_numbered = self.backups.are_numbered();
        self.unsynced = Some(Version { file: File::open(&self.path)?, text: core.config_text(facts) });
        // A new voter stores its incarnation number now, or it would be another voter after its next start.
        self.begin_sync(Some(self.votes.clone().unwrap_or_else(|| core.voters_text())));
        self.finish_sync()?;
        if was_numbered { Ok(()) } else { self.backups.remove_older() }
    }

    /// Checks that the node could start from its nodes.conf. A missing file is not an error.
    pub fn check(dir: &Path, config: &Config) -> Result<(), String> {
        let path = dir.join(&config.cluster_config_file);
        match std::fs::read(&path) {
            Ok(text) if !text.is_empty() => {
                let (_, backup) = Backups::find(&path);
                load_or_recover(&path, &text, backup.as_deref(), config, 1, Millis(0)).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Begins to make the last write durable, unless that has begun. Also replaces the voter state file if `votes` differ
    /// from it, which adds the time of a second fsync.
    pub fn begin_sync(&mut self, votes: Option<String>) {
        debug_assert!(!self.is_syncing());
        let Some(Version { file, text }) = self.unsynced.take() else { return };
        // The backup must exist before the fsync of its directory begins.
        let backup = self.backups.write(&text);
        let mut tasks = begin_fsyncs(&self.path, [Ok(file)]);
        tasks.push(DiskTask::start(move || backup::fsync(&backup?)));
        let Some(votes) = votes.filter(|votes| self.votes.as_ref() != Some(votes)) else {
            self.sync = Some(RunningSync { tasks, replaces_votes: false });
            return;
        };
        self.votes = Some(votes.clone());
        let path = voters_path(&self.path);
        // A voter state file that is ahead of nodes.conf would look like a restore from a backup.
        let replace = move || {
            Replacement::with_text(&path, votes.as_bytes(), MODE)?.commit_after(|| DiskTask::wait_for_all(tasks))
        };
        self.sync = Some(RunningSync { tasks: vec![DiskTask::start(replace)], replaces_votes: true });
    }

    pub fn is_syncing(&self) -> bool {
        self.sync.is_some()
    }

    /// Returns the result of the running sync if it has finished.
    pub fn poll_sync(&mut self) -> Option<io::Result<()>> {
        self.sync.as_mut()?.tasks.iter_mut().all(DiskTask::is_finished).then(|| self.finish_sync())
    }

    /// Waits for the running sync, if there is one.
    pub fn finish_sync(&mut self) -> io::Result<()> {
        let Some(sync) = self.sync.take() else { return Ok(()) };
        let result = DiskTask::wait_for_all(sync.tasks);
        match result {
            Ok(()) => self.backups.on_durable(),
            Err(_) if sync.replaces_votes => self.votes = None,
            Err(_) => {}
        }
        result
    }

    /// Makes way for a newer sync. Waits only if the running one will still rename a file.
    pub fn abandon_sync(&mut self) {
        if self.sync.as_ref().is_some_and(|sync| sync.replaces_votes) {
            // The newer sync stores whatever this one has failed to store.
            let _ = self.finish_sync();
        }
        self.sync = None;
    }

    /// Atomically replaces nodes.conf, without an fsync.
    pub fn write(&mut self, core: &Cluster, facts: &Facts) -> io::Result<()> {
        self.replace(core, facts, false)
    }

    /// `fsyncs_first` is for the start, when there may be no backup.
    fn replace(&mut self, core: &Cluster, facts: &Facts, fsyncs_first: bool) -> io::Result<()> {
        let temp_path = with_suffix(&self.path, &format!(".tmp-{}", std::process::id()));
        let written = self.write_and_rename(&temp_path, core, facts, fsyncs_first);
        if written.is_err() {
            // Remove the incomplete temporary file.
            let _ = std::fs::remove_file(&temp_path);
        }
        written
    }

    /// Makes the next write store only the state of the running node, for CLUSTER SAVECONFIG and CLUSTER RESET.
    pub fn discard_manual_edit(&mut self, core: &Cluster) {
        self.read_manual_edit(core);
        self.added_slots = SlotSet::default();
    }

    /// Returns true, warns and keeps a copy if another program has changed nodes.conf. Comparing the bytes is cheap
    /// compared with writing the file, and unlike a timestamp check it ignores `touch`.
    fn read_manual_edit(&mut self, core: &Cluster) -> bool {
        let found = match std::fs::read(&self.path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => return false,
        };
        if found == self.contents {
            return false;
        }
        let shown = self.path.display();
        match &found {
            Some(text) => log::warn!(
                "{shown} was edited while this node was running. The node reads it only at startup and is overwriting \
                 it now. {} Use CLUSTER commands such as ADDSLOTSRANGE instead, or stop the node before editing the file.",
                keep_copy(&self.path, ".edited", text)
            ),
            None => log::warn!(
                "{shown} was removed while this node was running, and is written again. To make this a new node, use \
                 CLUSTER RESET HARD, or stop the node before removing the file."
            ),
        }
        let listed_in = |text: Option<&[u8]>| text.and_then(|text| core.own_slots_in(text)).unwrap_or_default();
        // A slot that the node has given up since the last write is still in the file, but was not added by the edit.
        let mut owned = listed_in(self.contents.as_deref());
        owned.subtract(&self.added_slots);
        self.added_slots = listed_in(found.as_deref());
        self.added_slots.subtract(&owned);
        self.contents = found;
        true
    }

    /// Forgets the added slots that this node could no longer take with CLUSTER ADDSLOTS.
    fn drop_unavailable_slots(&mut self, core: &Cluster) {
        let is_master = core.nodes().me().is_master();
        let dropped: SlotSet =
            self.added_slots.iter().filter(|slot| !is_master || core.owners().of(*slot).is_some()).collect();
        if !dropped.is_empty() {
            let why = if is_master { "they already have an owner" } else { "this node is a replica" };
            log::warn!("Ignoring the slots {dropped} that were added to {}, because {why}.", self.path.display());
            self.added_slots.subtract(&dropped);
        }
    }

    /// Writes the next version of nodes.conf to `temp_path`.
    fn write_temp(&mut self, temp_path: &Path, core: &Cluster, facts: &Facts) -> io::Result<Version> {
        self.drop_unavailable_slots(core);
        let text = core.config_text_with_slots(facts, &self.added_slots);
        let mut file = File::options().write(true).create(true).truncate(true).mode(MODE).open(temp_path)?;
        // The writeback would wait for the running sync, and block the event loop when the next version replaces this one.
        if self.is_syncing() {
            files::avoid_writeback_at_rename(&file, text.len());
        }
        file.write_all(text.as_bytes())?;
        Ok(Version { file, text })
    }

    fn write_and_rename(
        &mut self,
        temp_path: &Path,
        core: &Cluster,
        facts: &Facts,
        fsyncs_first: bool,
    ) -> io::Result<()> {
        let mut version = self.write_temp(temp_path, core, facts)?;
        // Checking after the write also finds an edit that was made during it.
        if self.read_manual_edit(core) {
            version = self.write_temp(temp_path, core, facts)?;
            if !self.added_slots.is_empty() {
                log::warn!(
                    "The added slots {} stay in {}, and this node will serve them after a restart. All other changes \
                     are discarded, including the removal of slots. CLUSTER SAVECONFIG also discards the added slots.",
                    self.added_slots,
                    self.path.display()
                );
            }
        }
        if fsyncs_first {
            fsync::all(&version.file)?;
        }
        // Lock before renaming, so that the file is never unlocked under its final name.
        let lock = FlockGuard::acquire(temp_path, LockMode::Exclusive).ok();
        std::fs::rename(temp_path, &self.path)?;
        self.contents = Some(version.text.clone().into());
        self.unsynced = Some(version);
        self.lock = lock;
        Ok(())
    }
}
