//! The position file, from which a master estimates after a crash how far its AOF reaches in the replication stream.
//!
//! The AOF and the stream grow by the same bytes, except for commands such as PING. The file stores the replication id
//! and the difference between the two lengths, so it is rewritten only when one of those changes. Adding the length of
//! the loaded AOF gives an offset that is lower than a replica's if the AOF has lost writes that the replica has.
//!
//! Invariant: the estimate only decides which copy of the data a shard keeps (`cluster::restart_check`). It is not exact
//! after a truncation or a power failure, so a partial resync never uses it.
//!
//! Counterpart in C Redis: none.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use super::ClusterNode;
use crate::base::errors::reason;
use crate::base::ids::RunId;
use crate::cluster::data::LoadedFiles;
use crate::cluster::wire::HistoryTag;
use crate::server::persistence::aof::{Aof, IncrSize};
use crate::server::persistence::{DataSource, Persistence};
use crate::server::replication::Replication;
use crate::sys::bio::{Bio, Job};

/// The line is padded to this length, so that one write within a disk sector replaces it, even on a full disk.
const LINE_BYTES: usize = 95;
/// The minimum time between fsyncs while only the difference changes, which can happen with every WAIT.
const FSYNC_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    replication_id: RunId,
    /// `None` while the AOF does not receive every write.
    aof: Option<AofAlignment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AofAlignment {
    /// The sequence number of the current INCR file.
    seq: i64,
    /// The replication offset minus the length of that file.
    difference: i64,
}

impl AofAlignment {
    /// Returns the replication offset at the end of `files`, or `None` if they do not include the recorded INCR file.
    fn offset_after(self, files: &[IncrSize]) -> Option<u64> {
        let first = files.iter().position(|file| file.seq == self.seq)?;
        files[first..].iter().map(|file| file.bytes).sum::<u64>().checked_add_signed(self.difference)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = match self.aof {
            Some(AofAlignment { seq, difference }) => format!("{} {seq} {difference}", self.replication_id),
            None => self.replication_id.to_string(),
        };
        writeln!(f, "{line:LINE_BYTES$}")
    }
}

impl FromStr for Position {
    type Err = ();

    fn from_str(text: &str) -> Result<Position, ()> {
        let number = |word: &str| word.parse().map_err(drop);
        let (id, aof) = match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            [id] => (id, None),
            [id, seq, difference] => (id, Some(AofAlignment { seq: number(seq)?, difference: number(difference)? })),
            _ => return Err(()),
        };
        Ok(Position { replication_id: RunId::parse(id.as_bytes()).ok_or(())?, aof })
    }
}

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
    pub(in crate::server) fn record_position(&mut self, bio: &Bio, replication: &Replication, aof: &Aof) {
        let alignment = aof.current_incr_size().map(|IncrSize { seq, bytes }| {
            // Without a backlog, the offset does not advance, and no replica has this replication id.
            let backlog = &replication.backlog;
            AofAlignment {
                seq,
                difference: if backlog.is_active() { backlog.offset() as i64 - bytes as i64 } else { 0 },
            }
        });
        let position = Position { replication_id: replication.ids.id, aof: alignment };
        // The position of the previous run stays until it has been compared, in case this node restarts again.
        if self.position.written != Some(position) && self.core.has_accepted_files() {
            self.core.set_replication_id(position.replication_id);
            self.position.store(bio, position);
        }
    }

    /// Returns what is known about the files loaded at startup, and their replication offset.
    pub(super) fn locate_files(
        &mut self,
        bio: &Bio,
        replication: &Replication,
        persistence: &Persistence,
    ) -> (LoadedFiles, Option<u64>) {
        let incr_files = persistence.aof.incr_sizes();
        let is_aof = !matches!(persistence.source, DataSource::Nothing | DataSource::Snapshot);
        // Redis and earlier releases update neither the position file nor the shutdown record.
        let has_other_program_run =
            !self.core.data_state().has_position_file || is_aof && persistence.aof.was_single_file;
        if has_other_program_run {
            self.position.remove();
        }
        // A power failure right after a rewrite can leave the position of the previous AOF.
        let is_before_rewrite = |aof: AofAlignment| is_aof && incr_files.iter().all(|file| file.seq > aof.seq);
        let last = self.position.read().filter(|position| !position.aof.is_some_and(is_before_rewrite));
        let last_history = last.map(|last| HistoryTag::of(last.replication_id));
        let is_current_aof = is_aof && !self.core.data_state().is_aof_stale;
        let estimate = last.and_then(|last| last.aof?.offset_after(&incr_files)).filter(|_| is_current_aof);
        // A snapshot or a shutdown record gives the exact position, which a master keeps under its second id.
        let exact = replication.ids.offset_of_second_id().filter(|_| !(is_aof && has_other_program_run));
        let (history, offset) = match exact {
            Some(offset) => (Some(HistoryTag::of(replication.ids.second_id())), Some(offset)),
            None => (last_history.filter(|_| estimate.is_some()), estimate),
        };
        let is_intact_aof =
            is_current_aof && persistence.source != DataSource::ShortenedAof && (last.is_none() || offset.is_some());
        if estimate.is_none() && !is_intact_aof {
            // This start may have created or repaired an AOF, which the next start must not take for an intact one.
            let replication_id = last.map_or(replication.ids.id, |last| last.replication_id);
            self.position.store(bio, Position { replication_id, aof: None });
        }
        let has_slot_data = is_intact_aof || replication.slot_records.snapshot_covers_shard(&self.core);
        (LoadedFiles { history, last_history, is_intact_aof, has_slot_data }, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::samples;

    #[test]
    fn position_matches_format_samples() {
        samples::check("cluster.Position", samples::text::<Position>);
    }

    #[test]
    fn estimate_counts_the_recorded_file_and_later_ones() {
        let files = [(3, 500), (4, 60), (5, 7)].map(|(seq, bytes)| IncrSize { seq, bytes });
        let estimate = |seq, difference| AofAlignment { seq, difference }.offset_after(&files);
        assert_eq!(estimate(4, 1000), Some(1067));
        assert_eq!(estimate(4, -60), Some(7));
        assert_eq!(estimate(4, -68), None, "the AOF ends before this replication id began");
        assert_eq!(estimate(6, 1000), None, "the AOF is older than the last rewrite");
    }
}
