//! Location of the AOF after `CONFIG SET dir`.
//!
//! As in Redis, the AOF stays in its directory until a rewrite begins while `dir` names another one, so `dir` can point
//! at a backup directory for the duration of a snapshot. The server starts that rewrite itself only when the next start
//! would otherwise miss the AOF. Until the new base is complete, the old directory holds all data.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use redstart_os::sys::files;
use redstart_store::aof::manifest;
use redstart_store::config::Config;

use super::dir::infer_manifest;
use super::{State, side_files};
use crate::persistence::Persistence;
use crate::persistence::aof::Aof;

/// The AOF directory according to the configuration file or the command line. The server will use it after a restart.
#[derive(Debug)]
pub(super) struct StartupDir {
    directory: PathBuf,
    /// The inode and modification time of the manifest that stayed in this directory when the AOF moved elsewhere.
    left_manifest: Option<(u64, SystemTime)>,
}

fn manifest_identity(config: &Config, directory: &Path) -> io::Result<(u64, SystemTime)> {
    let meta = std::fs::metadata(directory.join(manifest::manifest_name(&config.appendfilename)))?;
    Ok((meta.ino(), meta.modified()?))
}

impl Aof {
    /// Returns true if the AOF is open in a directory other than `directory`.
    pub(super) fn is_outside(&self, directory: &Path) -> bool {
        let id = |path: &Path| std::fs::metadata(path).map(|meta| (meta.dev(), meta.ino())).ok();
        // Also compare device and inode, because two different paths may name the same directory.
        self.is_open() && self.dir != directory && id(&self.dir) != id(directory)
    }

    /// Returns true if a requested move of the AOF to the configured `dir` is not complete yet.
    pub(crate) fn must_move(&self, config: &Config) -> bool {
        self.move_requested && self.is_outside(&config.aof_dir())
    }

    /// Records that the AOF is in `directory` from now on.
    pub(super) fn record_directory(&mut self, config: &Config, directory: PathBuf) {
        let old = std::mem::replace(&mut self.dir, directory.clone());
        let left_manifest = manifest_identity(config, &old).ok();
        let home = self.home.get_or_insert(StartupDir { directory, left_manifest: None });
        if home.directory == old {
            home.left_manifest = left_manifest;
        }
    }

    /// Returns true if the AOF may move back to `directory`: a restart would look for it there, and no other AOF has
    /// been put there since this one moved away.
    fn may_return_to(&self, config: &Config, directory: &Path) -> bool {
        let Some(home) = self.home.as_ref().filter(|home| home.directory == directory) else {
            return false;
        };
        match manifest_identity(config, directory) {
            // Also accept the directory if the AOF is still in it, which is the case while a rewrite is about to move
            // the AOF away.
            Ok(identity) => home.left_manifest == Some(identity) || self.dir == directory,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Makes the next rewrite move the AOF to `dir`, even if that replaces another AOF, as BGREWRITEAOF does in Redis.
    pub(crate) fn request_move(&mut self) {
        self.move_requested = true;
    }

    /// Returns true, and logs a warning, if moving the AOF to the configured `dir` was not requested and would
    /// overwrite a backup or the AOF of another server.
    fn move_is_blocked(&self, config: &Config) -> bool {
        let new = config.aof_dir();
        if self.move_requested {
            return false;
        }
        let is_blocked = match std::fs::read(new.join(manifest::manifest_name(&config.appendfilename))) {
            Ok(text) => !manifest::is_placeholder(&text),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        if is_blocked {
            log::warn!(
                "{} holds another AOF, so this server's AOF stays in {}. A restart with the current 'dir' would load \
                 the other AOF. Run BGREWRITEAOF to replace it with this server's data, or set 'dir' back.",
                new.display(),
                self.dir.display()
            );
        }
        is_blocked
    }

    /// Chooses the directory that receives the base file of the AOF rewrite that begins now.
    pub(super) fn choose_rewrite_destination(&mut self, config: &Config) {
        let stays = self.is_outside(&config.aof_dir()) && self.move_is_blocked(config);
        self.destination = if stays { self.dir.clone() } else { config.aof_dir() };
        let is_own_mount = side_files::is_own_mount(&self.destination);
        self.temp_dir = if is_own_mount { &self.destination } else { files::parent_dir(&self.destination) }.to_owned();
    }

    /// Gives the files of a move higher numbers than those of an AOF in the destination. That AOF must stay intact until
    /// its manifest is replaced.
    pub(super) fn avoid_names_in_destination(&mut self, config: &Config) {
        if let Ok(found) = infer_manifest(&self.destination, &config.appendfilename) {
            let mut manifest = self.journal.manifest().clone();
            manifest.skip_numbers_of(&found.unwrap_or_else(|ambiguous| *ambiguous));
            self.journal.set_manifest(manifest);
        }
    }
}

impl Persistence {
    fn schedule_aof_move(&mut self, config: &Config) {
        let (old, new) = (self.aof.dir.clone(), config.aof_dir());
        log::info!("The AOF stays in {} until a rewrite has completed in {}.", old.display(), new.display());
        // If a rewrite is in progress, do nothing: when it ends, it schedules another one if the AOF still has to move.
        if !self.aof_rewrite_in_progress() {
            self.aof.schedule_rewrite();
        }
    }

    /// Handles `CONFIG SET dir`. The AOF moves to the new directory at once if it has no base file yet, or if that is
    /// the directory in which a restart would look for it.
    pub(crate) fn aof_dir_changed(&mut self, config: &Config) {
        let new = config.aof_dir();
        self.aof.move_requested = self.aof.may_return_to(config, &new) || self.aof.state() == State::WaitRewrite;
        if self.aof.must_move(config) {
            self.schedule_aof_move(config);
        } else if self.aof.is_outside(&new) {
            let (old, new) = (self.aof.dir.display(), new.display());
            log::info!("The AOF stays in {old} until it is rewritten. BGREWRITEAOF moves it to {new} now.");
        }
    }

    /// Moves the AOF to the configured `dir` after CONFIG REWRITE, because a restart will now look for it there.
    pub(crate) fn aof_dir_saved(&mut self, config: &Config) {
        if self.aof.is_outside(&config.aof_dir()) && !self.aof.move_is_blocked(config) {
            self.aof.request_move();
            self.schedule_aof_move(config);
        }
        self.aof.home = Some(StartupDir { directory: config.aof_dir(), left_manifest: None });
    }
}
