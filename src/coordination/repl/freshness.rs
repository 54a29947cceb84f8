//! [`assess`]: how current the files are that a node has loaded at startup.
//!
//! | Record | Written | Shows |
//! |---|---|---|
//! | A snapshot's aux fields | with the snapshot | its exact position in the replication stream |
//! | The AOF's checksums | with the AOF | that the AOF has lost its end, or was edited |
//! | The shutdown record | at a clean shutdown | the exact position of the files that match it |
//! | The position file | by a cluster node, as the AOF grows | the last replication id, and an estimate of the offset |
//! | nodes.conf | by a cluster node | whether the last program maintained the position file and the AOF |
//! | The group file | with `min-replicas-to-ack` | which files had every acknowledged write |
//!
//! The server reads these records into an [`Evidence`]. Replication, the cluster and an acknowledgement group each act
//! on their fields of the [`Freshness`].
//!
//! Invariant: an estimate only decides which copy of the data a shard keeps. It is not exact after a truncation or a
//! power failure, so a partial resync never uses it.
//!
//! Counterpart in C Redis: none.

use redstart_base::ids::RunId;

use super::RdbReplInfo;
use super::group::Files;
use super::position::{AofAlignment, IncrSize, Position};
use super::shutdown_record::{EarlierPositions, Fingerprint, ShutdownRecord};

/// The files from which the dataset was loaded at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataSource {
    #[default]
    Nothing,
    Snapshot,
    Aof,
    /// An AOF that was edited, that ended within a command or transaction, or in which a command failed.
    AlteredAof,
    /// An AOF whose checksum file shows that it has lost its end.
    ShortenedAof,
}

impl DataSource {
    pub fn is_aof(self) -> bool {
        !matches!(self, DataSource::Nothing | DataSource::Snapshot)
    }
}

/// What a node has found at its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence<'a> {
    pub source: DataSource,
    /// The number of keys that were loaded.
    pub keys: usize,
    /// The load has skipped keys that had expired.
    pub had_expired_keys: bool,
    /// The position in the aux fields of the loaded snapshot.
    pub snapshot_position: Option<RdbReplInfo>,
    /// An AOF file was shorter than its checksums, or did not match them.
    pub contradicts_checksums: bool,
    pub shutdown_record: Option<ShutdownRecord>,
    /// The fingerprints of the files on disk. They are needed only if the shutdown record has one to compare.
    pub aof: Option<Fingerprint>,
    pub snapshot: Option<Fingerprint>,
    pub cluster: ClusterEvidence<'a>,
    pub group: GroupEvidence,
}

/// The records that only a cluster node has.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterEvidence<'a> {
    /// The contents of the position file. `redis-check-aof` removes that file to mark the AOF as wanted.
    pub position: Option<Position>,
    pub incr_files: &'a [IncrSize],
    /// nodes.conf says that the position file is current. Redis and earlier releases drop that variable.
    pub has_position_file: bool,
    /// nodes.conf says that the AOF lacks writes. Only Redstart 0.2.0 writes that variable.
    pub is_aof_stale: bool,
    /// The AOF was a single file, as Redis wrote it before 7.0.
    pub was_single_file: bool,
}

/// The contents of the group file.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupEvidence {
    /// The file that is named as having every acknowledged write is the one that was loaded.
    pub names_loaded_file: bool,
    /// The AOF has held this master's whole dataset at some time since the master last had members.
    pub has_used_aof: bool,
    pub shutdown: Option<GroupShutdown>,
}

/// What a member of a group has recorded at a clean shutdown.
#[derive(Clone, Copy, Debug)]
pub struct GroupShutdown {
    /// The offset that the member reported to its group.
    pub offset: u64,
    /// The replication id and offset in the shutdown record of the same shutdown.
    pub position: (RunId, u64),
}

/// What follows from an [`Evidence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// The files are those of the shutdown record. This does not show that the earlier process had every write, because
    /// it may itself have started from incomplete files.
    pub matches_shutdown: bool,
    /// The exact position of the files, from which a partial resync may continue.
    pub resume: Option<RdbReplInfo>,
    /// Further positions from which a replica may continue.
    pub earlier: EarlierPositions,
    /// The loaded snapshot was saved at the same shutdown at which the AOF ended.
    pub snapshot_replaces_aof: bool,
    /// The AOF has lost its end, or another program has changed or replaced it.
    pub is_aof_edited: bool,

    /// The replication id and offset that a cluster node compares with those of other nodes. It may be an estimate.
    pub(crate) end: Option<(RunId, u64)>,
    /// The replication id that a cluster node had when it stopped.
    pub last_id: Option<RunId>,
    /// The files are an AOF that is not known to lack anything.
    pub(crate) is_intact_aof: bool,
    /// The files are an AOF from which keys were loaded.
    pub(crate) is_aof_with_keys: bool,
    pub position_file: PositionUpdate,

    pub group_files: Files,
    /// The loaded file is still the one that has every write that the group has acknowledged.
    pub is_named_by_group: bool,
    /// The files are not older than the data with which a master has continued without its members.
    pub may_resume_alone: bool,
}

/// What a cluster node must do with its position file, so that another restart reaches the same conclusion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionUpdate {
    Keep,
    /// Another program has run since the file was written.
    Remove,
    /// Store the replication id alone. This start may create or repair an AOF, which would then look intact.
    MarkIncomplete,
}

pub fn assess(evidence: &Evidence<'_>) -> Freshness {
    let (source, cluster) = (evidence.source, &evidence.cluster);
    let record = evidence.shutdown_record.unwrap_or_default();
    let aof_matches = record.aof.is_some() && record.aof == evidence.aof;
    let matches_shutdown = match source {
        DataSource::Aof => aof_matches && evidence.keys == record.keys,
        DataSource::Snapshot => record.snapshot.is_some() && record.snapshot == evidence.snapshot,
        _ => false,
    };
    let shutdown_position = record.position.filter(|_| matches_shutdown);
    // The record comes first, because a master requests a forced failover in the stream after its final snapshot.
    let resume = shutdown_position.or(evidence.snapshot_position.filter(|_| !source.is_aof()));

    // Redis and earlier releases update neither the position file nor the shutdown record.
    let has_other_program_run = !cluster.has_position_file || source.is_aof() && cluster.was_single_file;
    let position = cluster.position.filter(|_| !has_other_program_run);
    // A power failure right after a rewrite can leave the position of the previous AOF.
    let is_before_rewrite =
        |aof: AofAlignment| source.is_aof() && cluster.incr_files.iter().all(|file| file.seq > aof.seq);
    let last = position.filter(|position| !position.aof.is_some_and(is_before_rewrite));
    let is_current_aof = source.is_aof() && !cluster.is_aof_stale;
    let estimate = last.filter(|_| is_current_aof).and_then(|last| last.end_of(cluster.incr_files));
    // An AOF without a position file is not compared with any replica, even if it matches a shutdown record.
    let exact = resume.filter(|_| !source.is_aof() || position.is_some());
    let end = exact.map(|exact| (exact.id, exact.offset)).or(estimate);
    let is_intact_aof = is_current_aof && source != DataSource::ShortenedAof && (last.is_none() || end.is_some());
    let has_data = evidence.keys > 0 || evidence.had_expired_keys || is_intact_aof;

    let is_edited = evidence.contradicts_checksums || record.aof.is_some() && !aof_matches;
    let is_named_by_group = evidence.group.names_loaded_file && !(is_edited && source != DataSource::Snapshot);
    // A crash may leave an incomplete last command, which does not contradict the checksums.
    let is_recent_aof = source.is_aof() && evidence.group.has_used_aof && !is_edited;
    Freshness {
        matches_shutdown,
        resume,
        earlier: shutdown_position.map(|_| record.earlier).unwrap_or_default(),
        snapshot_replaces_aof: source == DataSource::Snapshot && matches_shutdown && aof_matches,
        is_aof_edited: is_edited,
        end: end.filter(|_| has_data),
        last_id: last.map(|last| last.replication_id),
        is_intact_aof,
        is_aof_with_keys: source.is_aof() && evidence.keys > 0,
        position_file: match () {
            () if estimate.is_none() && !is_intact_aof => PositionUpdate::MarkIncomplete,
            () if has_other_program_run => PositionUpdate::Remove,
            () => PositionUpdate::Keep,
        },
        group_files: group_files(evidence.group.shutdown, shutdown_position, is_named_by_group),
        is_named_by_group,
        may_resume_alone: matches_shutdown || is_recent_aof,
    }
}

fn group_files(shutdown: Option<GroupShutdown>, recorded: Option<RdbReplInfo>, is_named_by_group: bool) -> Files {
    // A restored backup may bring its own shutdown record, so the group file must be from the same shutdown.
    let recorded = recorded.map(|position| (position.id, position.offset));
    match shutdown {
        Some(shutdown) if recorded == Some(shutdown.position) => Files::OfShutdown(shutdown.offset),
        _ if is_named_by_group => Files::Intact,
        _ => Files::Unverified,
    }
}

#[cfg(test)]
mod tests;
