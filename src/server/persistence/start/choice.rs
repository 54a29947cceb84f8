//! [`choose`]: which data file a start loads.
//!
//! The start loads the newest data that this server has written, unless the operator has evidently asked for something
//! else: by putting other files in place, or by turning the AOF off. File modification times do not decide which file is
//! newer, because other programs change them.
//!
//! Invariants: a snapshot that this server has not written never takes precedence over an enabled AOF that has held data,
//! and always takes precedence over a disabled one.
//!
//! Counterpart in C Redis: `loadDataFromDisk`, which decides by `appendonly` alone.

use crate::persistence::origin::{AfterAof, AofEnd, Relation};

/// The typical size of a write in the AOF.
const WRITE_BYTES: u64 = 100;

/// What a start has found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    pub appendonly: bool,
    pub aof: Option<AofFacts>,
    pub snapshot: SnapshotFacts,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct AofFacts {
    pub layout: Layout,
    /// `None` if a file cannot be read.
    pub fingerprint: Option<u64>,
    pub bytes: u64,
    pub end: Option<AofEnd>,
    /// A server without data has created the AOF, and has written nothing to it.
    pub is_unused: bool,
    /// CONFIG SET has enabled this AOF, and no command has disabled it or rewritten the configuration since.
    pub is_enabled_by_command: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// A manifest lists the files. A single file beside them has no newer writes.
    #[default]
    Manifest,
    /// There is only a single file, as Redis wrote it before 7.0.
    SingleFile,
    /// Both exist, and each may have writes that the other lacks.
    Conflicting,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum SnapshotFacts {
    /// There is no file, or an empty one.
    #[default]
    Missing,
    /// There is no origin file. The snapshot may be a restored one, or an outdated one of release 0.7.0 or of Redis.
    Unknown,
    /// The file is not the last snapshot that this server has written or loaded.
    Foreign,
    Own {
        relation: Relation,
        bytes: u64,
        /// The file has the contents of the last snapshot, but is a copy, such as a restored backup.
        is_copy: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Load the snapshot, if there is one. The AOF is missing or disabled.
    Snapshot,
    /// Load the snapshot, keep a copy of the older AOF, and begin a new AOF.
    NewerSnapshot,
    /// Load the snapshot, and replace the AOF, which has never held data.
    RestoredSnapshot,
    /// Load the AOF and continue it. With `keeps_snapshot`, the snapshot may have data that the AOF lacks.
    Aof {
        keeps_snapshot: bool,
    },
    /// Load the AOF and continue it although `appendonly` is no, and keep a copy of the older snapshot.
    NewerAof,
    RefuseTwoAofs,
}

pub fn choose(facts: &Facts) -> Choice {
    let Some(aof) = &facts.aof else { return Choice::Snapshot };
    let is_snapshot_newer = matches!(facts.snapshot,
        SnapshotFacts::Own { relation: Relation::AfterAof(after), bytes, .. } if outweighs_aof(after, bytes, aof));
    if !facts.appendonly {
        let is_restored = matches!(
            facts.snapshot,
            SnapshotFacts::Unknown | SnapshotFacts::Foreign | SnapshotFacts::Own { is_copy: true, .. }
        );
        let is_aof_whole = aof.layout == Layout::Manifest && aof.fingerprint.is_some();
        let is_aof_current = aof.is_enabled_by_command && is_aof_whole && !is_snapshot_newer;
        return if is_aof_current && !is_restored { Choice::NewerAof } else { Choice::Snapshot };
    }
    match () {
        () if aof.layout == Layout::Conflicting => Choice::RefuseTwoAofs,
        () if is_snapshot_newer => Choice::NewerSnapshot,
        () if aof.is_unused && is_from_elsewhere(&facts.snapshot) => Choice::RestoredSnapshot,
        () => Choice::Aof { keeps_snapshot: may_have_other_data(&facts.snapshot, aof) },
    }
}

/// Returns true if the operator has evidently put the snapshot's data beside an unused AOF. A server that shares the
/// directory has not, and neither has a server whose keys were deleted before it created the AOF.
fn is_from_elsewhere(snapshot: &SnapshotFacts) -> bool {
    match *snapshot {
        SnapshotFacts::Missing
        | SnapshotFacts::Unknown
        | SnapshotFacts::Own { relation: Relation::InAof(None), .. } => false,
        SnapshotFacts::Foreign => true,
        SnapshotFacts::Own { relation: Relation::AfterAof(after), is_copy: false, .. } => after.missing_bytes > 0,
        SnapshotFacts::Own { is_copy, .. } => is_copy,
    }
}

/// Returns true if a snapshot of this size was saved after the last write to `aof`, and should be loaded instead.
///
/// If the dataset did not come from the AOF, each file may have writes that the other lacks. The snapshot must then have
/// more of them. If it has nothing of the AOF, it must also have half its size. Otherwise a start without the
/// configuration file would replace the real data.
fn outweighs_aof(after: AfterAof, bytes: u64, aof: &AofFacts) -> bool {
    let has_more_writes = after.writes > 0 && after.writes.saturating_mul(WRITE_BYTES) >= after.missing_bytes;
    let has_enough_data = after.missing_bytes < aof.bytes || bytes >= aof.bytes / 2 || after.writes == u64::MAX;
    Some(after.aof) == aof.fingerprint && has_more_writes && has_enough_data
}

/// Returns true unless `aof` is known to have every write of the snapshot.
fn may_have_other_data(snapshot: &SnapshotFacts, aof: &AofFacts) -> bool {
    match *snapshot {
        SnapshotFacts::Missing => false,
        SnapshotFacts::Unknown | SnapshotFacts::Foreign | SnapshotFacts::Own { is_copy: true, .. } => true,
        SnapshotFacts::Own { relation, .. } => match relation {
            Relation::InAof(saved) => saved
                .zip(aof.end)
                .is_some_and(|(saved, end)| saved.name == end.name && (end.seq, end.bytes) < (saved.seq, saved.bytes)),
            Relation::Unrelated => true,
            Relation::AfterAof(after) => {
                Some(after.aof) != aof.fingerprint || after.writes > 0 || after.missing_bytes > 0
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::Choice::*;
    use super::SnapshotFacts::{Foreign, Missing, Own, Unknown};
    use super::*;

    const END: AofEnd = AofEnd { name: 1, seq: 2, bytes: 3 };
    const AOF: AofFacts = AofFacts {
        layout: Layout::Manifest,
        fingerprint: Some(7),
        bytes: 10_000,
        end: Some(END),
        is_unused: false,
        is_enabled_by_command: false,
    };
    const KEEPING: Choice = Aof { keeps_snapshot: true };
    const PLAIN: Choice = Aof { keeps_snapshot: false };

    fn own(relation: Relation) -> SnapshotFacts {
        Own { relation, bytes: 5000, is_copy: false }
    }

    fn after(missing_bytes: u64, writes: u64) -> SnapshotFacts {
        own(Relation::AfterAof(AfterAof { aof: 7, missing_bytes, writes }))
    }

    #[test]
    fn start_loads_the_newest_data_that_the_operator_has_not_replaced() {
        let by_command = AofFacts { is_enabled_by_command: true, ..AOF };
        let changed = AofFacts { fingerprint: Some(8), ..AOF };
        let incomplete = AofFacts { fingerprint: None, ..by_command };
        let unused = AofFacts { is_unused: true, ..AOF };
        let single = AofFacts { layout: Layout::SingleFile, ..AOF };
        let two = AofFacts { layout: Layout::Conflicting, ..by_command };
        let (usual, later) = (own(Relation::InAof(None)), after(0, 1));
        let last_backup = Own { relation: Relation::InAof(None), bytes: 5000, is_copy: true };
        let copied = Own { relation: Relation::Unrelated, bytes: 5000, is_copy: true };
        let saved_at = |end| own(Relation::InAof(Some(end)));
        let small = |missing_bytes, writes| Own {
            relation: Relation::AfterAof(AfterAof { aof: 7, missing_bytes, writes }),
            bytes: 4999,
            is_copy: false,
        };
        // The last two columns are the choices with `appendonly yes` and `appendonly no`.
        let table = [
            ("new server", None, Missing, Snapshot, Snapshot),
            ("no AOF yet", None, Foreign, Snapshot, Snapshot),
            ("no snapshot", Some(AOF), Missing, PLAIN, Snapshot),
            ("usual restart", Some(AOF), usual, PLAIN, Snapshot),
            ("restored or seeded snapshot", Some(AOF), Foreign, KEEPING, Snapshot),
            ("restore on a new installation", Some(unused), Foreign, RestoredSnapshot, Snapshot),
            ("upgrade, AOF created after deletions", Some(unused), Unknown, KEEPING, Snapshot),
            ("restart of a new installation", Some(unused), usual, PLAIN, Snapshot),
            ("restored AOF", Some(AOF), own(Relation::Unrelated), KEEPING, Snapshot),
            ("copied directory on a new installation", Some(unused), copied, RestoredSnapshot, Snapshot),
            (
                "restore with appendonly no on a new installation",
                Some(unused),
                after(88, 0),
                RestoredSnapshot,
                Snapshot,
            ),
            ("copied directory, AOF created after deletions", Some(unused), last_backup, KEEPING, Snapshot),
            ("idle server, shared snapshot", Some(unused), own(Relation::Unrelated), KEEPING, Snapshot),
            ("no write since the save", Some(AOF), saved_at(END), PLAIN, Snapshot),
            ("shortened AOF", Some(AOF), saved_at(AofEnd { bytes: 4, ..END }), KEEPING, Snapshot),
            ("older AOF", Some(AOF), saved_at(AofEnd { seq: 3, bytes: 0, ..END }), KEEPING, Snapshot),
            ("shared snapshot", Some(AOF), saved_at(AofEnd { name: 9, seq: 3, ..END }), PLAIN, Snapshot),
            ("busy stray start", Some(AOF), small(10_000, 1000), KEEPING, Snapshot),
            ("kill, keys deleted without AOF", Some(AOF), small(9999, 1000), NewerSnapshot, Snapshot),
            ("AOF disabled, one write", Some(AOF), later, NewerSnapshot, Snapshot),
            ("AOF disabled, no write", Some(AOF), after(0, 0), PLAIN, Snapshot),
            ("AOF changed after the save", Some(changed), later, KEEPING, Snapshot),
            ("kill, many writes without AOF", Some(AOF), after(10_000, 100), NewerSnapshot, Snapshot),
            ("kill, full sync without AOF", Some(AOF), small(10_000, u64::MAX), NewerSnapshot, Snapshot),
            ("stray start, few writes", Some(AOF), after(10_000, 99), KEEPING, Snapshot),
            ("stray start, no write", Some(AOF), after(1, 0), KEEPING, Snapshot),
            ("CONFIG SET, crash", Some(by_command), usual, PLAIN, NewerAof),
            ("CONFIG SET, never saved", Some(by_command), Missing, PLAIN, NewerAof),
            ("CONFIG SET, restored snapshot", Some(by_command), Foreign, KEEPING, Snapshot),
            ("CONFIG SET, never saved, restored snapshot", Some(by_command), Unknown, KEEPING, Snapshot),
            ("CONFIG SET, last backup restored", Some(by_command), last_backup, KEEPING, Snapshot),
            ("CONFIG SET, failing AOF, save", Some(by_command), later, NewerSnapshot, Snapshot),
            ("CONFIG SET, deleted AOF file", Some(incomplete), usual, PLAIN, Snapshot),
            ("AOF of Redis 6", Some(single), Foreign, KEEPING, Snapshot),
            ("stale AOF of Redis 6", Some(single), after(10_000, 100), NewerSnapshot, Snapshot),
            ("two AOFs", Some(two), later, RefuseTwoAofs, Snapshot),
            ("two AOFs", Some(two), Missing, RefuseTwoAofs, Snapshot),
        ];
        for (name, aof, snapshot, with_aof, without_aof) in table {
            let choices = [true, false].map(|appendonly| choose(&Facts { appendonly, aof, snapshot }));
            assert_eq!(choices, [with_aof, without_aof], "{name}");
        }
    }
}
