//! Locking and loading nodes.conf and the voter state file at the start.
//!
//! Only a power failure leaves nodes.conf incomplete, and `backup` then has its last durable version. That version
//! records every vote that the node has sent, so the node may vote as after any other restart. The backup may lack
//! a vote only if Redis or a release before 0.6.0 ran last.
//!
//! Counterpart in C Redis: `clusterLockConfig`, `clusterLoadConfig`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::cluster::voters::VoterFileError;
use redstart_coordination::cluster::{Cluster, Facts, SlotSet};
use redstart_os::sys::file_lock::{FlockGuard, LockMode};
use redstart_store::config::Config;

use super::edits::keep_copy;
use super::{ConfigFile, Version, voters_path};
use crate::cluster::backup::Backups;
use crate::cluster::settings;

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
    let load_backup = || backup.and_then(|backup| Cluster::load(backup.as_bytes(), settings.clone(), seed, now).ok());
    let error = match Cluster::load(text, settings.clone(), seed, now) {
        Ok(mut core) if !is_zeroed || backup.is_none() => {
            // The variable shardId follows the epochs. An edit that only drops the final newline keeps it.
            if !is_terminated
                && !String::from_utf8_lossy(text).contains(" shardId")
                && let Some(durable) = load_backup()
            {
                log::warn!(
                    "The last line of {shown} is incomplete. Using the epochs of its backup if they are higher."
                );
                core.raise_epochs_to(&durable);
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
    let remedy = if text.is_empty() { " To start as a new node, remove the file instead of emptying it." } else { "" };
    let core = load_backup().ok_or_else(|| corruption(path, &format!("{error}.{remedy}")))?;
    log::warn!("{shown} is damaged ({error}). Starting from the backup of its last durable version.{remedy}");
    Ok((core, false))
}

fn corruption(path: &Path, error: &str) -> String {
    format!("Unrecoverable error: corrupted cluster config file {}: {error}", path.display())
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
                log::warn!("The damaged {shown} will be overwritten. {}", keep_copy(&path, "damaged", &text));
            }
            log::info!("Node configuration loaded, I'm {}", core.nodes().me().id);
            (core, is_good)
        };
        let votes = load_voter_file(&path, &mut core);
        let contents = Some(text);
        let added_slots = SlotSet::default();
        let mut file = ConfigFile { path, lock, backups, votes, unsynced: None, sync: None, contents, added_slots };
        if let Err(error) = file.store_loaded_state(&core, facts, is_good) {
            log::warn!("Can't write {} or its voter state file: {}", file.path.display(), reason(&error));
        }
        Ok((file, core))
    }

    /// Makes the loaded state durable in nodes.conf and in a backup, because the previous process may have been killed
    /// during a sync. `is_good` is true if nodes.conf holds that state.
    fn store_loaded_state(&mut self, core: &Cluster, facts: &Facts, is_good: bool) -> io::Result<()> {
        if !is_good {
            self.replace(core, facts, true)?;
        }
        self.unsynced = Some(Version { file: File::open(&self.path)?, text: core.config_text(facts) });
        // A new voter stores its incarnation number now, or it would be another voter after its next start.
        self.begin_sync(Some(self.votes.clone().unwrap_or_else(|| core.voters_text())));
        self.finish_sync()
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
}
