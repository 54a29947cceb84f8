//! The position file of a cluster node. `repl::position` has its format, and `repl::freshness` interprets it.
//!
//! Counterpart in C Redis: none.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use redstart_base::errors::reason;
use redstart_coordination::repl::freshness::{ClusterEvidence, Evidence, Freshness, PositionUpdate, assess};
use redstart_coordination::repl::position::Position;
use redstart_os::sys::bio::{Bio, Job};

use super::ClusterNode;
use crate::persistence::Persistence;
use crate::persistence::aof::Aof;
use crate::replication::Replication;

/// The minimum time between fsyncs while only the difference changes, which can happen with each write after a WAIT.
const FSYNC_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PositionFile {
    path: PathBuf,
    file: Option<File>,
    /// The position that this process last tried to write.
    written: Option<Position>,
    fsynced_at: Instant,
}

impl PositionFile {
    pub fn new(path: PathBuf) -> PositionFile {
        PositionFile { path, file: None, written: None, fsynced_at: Instant::now() }
    }

    fn read(&self) -> Option<Position> {
        std::fs::read_to_string(&self.path).ok()?.parse().ok()
    }

    fn remove(&self) {
        // The file usually does not exist. If the directory is not writable, saving nodes.conf reports that.
        let _ = std::fs::remove_file(&self.path);
    }

    #[cold]
    fn store(&mut self, bio: &Bio, position: Position) {
        let had_failed = self.written.is_some() && self.file.is_none();
        let is_new_history = self.written.replace(position).is_none_or(|old| {
            old.replication_id != position.replication_id
                || old.aof.map(|aof| aof.seq) != position.aof.map(|aof| aof.seq)
        });
        let needs_fsync = is_new_history || had_failed || self.fsynced_at.elapsed() >= FSYNC_INTERVAL;
        if let Err(error) = self.write(bio, position, needs_fsync) {
            if !had_failed {
                log::warn!("Can't write {}: {}.", self.path.display(), reason(&error));
            }
            // An outdated position could make a replica with older data take over.
            self.remove();
        }
    }

    fn write(&mut self, bio: &Bio, position: Position, needs_fsync: bool) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let mut options = File::options();
                options.write(true).create(true).mode(0o644).custom_flags(libc::O_NOFOLLOW).open(&self.path)?
            }
        };
        file.write_all_at(position.to_string().as_bytes(), 0)?;
        if needs_fsync {
            self.fsynced_at = Instant::now();
            bio.submit(Job::Close { fd: file.try_clone()?.into(), fsync: true });
        }
        self.file = Some(file);
        Ok(())
    }
}

impl ClusterNode {
    /// Updates the position file. Called before new writes are sent to replicas or acknowledged.
    #[inline]
    pub(crate) fn record_position(&mut self, bio: &Bio, replication: &Replication, aof: &Aof) {
        let backlog = &replication.backlog;
        self.core.set_control_range(backlog.data_offset()..backlog.offset());
        let offset = backlog.is_active().then(|| backlog.data_offset());
        let position = Position::new(replication.ids.id, offset, aof.current_incr_size());
        // The position of the previous run stays until it has been compared, in case this node restarts again.
        if self.position.written != Some(position) && self.core.has_accepted_files() {
            self.core.set_replication_id(position.replication_id);
            self.position.store(bio, position);
        }
    }

    /// Assesses the files loaded at startup, and prepares the position file for another restart.
    pub(super) fn assess_files(
        &mut self,
        bio: &Bio,
        replication: &Replication,
        persistence: &Persistence,
    ) -> Freshness {
        let cluster = ClusterEvidence {
            position: self.position.read(),
            incr_files: &persistence.aof.incr_sizes(),
            was_single_file: persistence.aof.was_single_file,
            ..self.core.evidence()
        };
        let freshness = assess(&Evidence { cluster, ..persistence.evidence });
        match freshness.position_file {
            PositionUpdate::Keep => {}
            PositionUpdate::Remove => self.position.remove(),
            PositionUpdate::MarkIncomplete => {
                self.position.store(bio, Position::new(freshness.last_id.unwrap_or(replication.ids.id), None, None));
            }
        }
        freshness
    }
}
