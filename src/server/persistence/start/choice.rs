//! [`choose`]: which data file a start loads.
//!
//! The start loads the newest data that this server has written, unless the operator has evidently asked for something
//! else: by putting other files in place, or by turning the AOF off. File modification times do not decide which file is
//! newer, because other programs change them.
//!
//! Invariants: a snapshot that this server has not written never takes precedence over an enabled AOF, and always takes
//! precedence over a disabled one.
//!
//! Counterpart in C Redis: `loadDataFromDisk`, which decides by `appendonly` alone.

use crate::persistence::origin::{Basis, Relation};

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
    /// The size of the base file if it is in RDB format, and so comparable with that of a snapshot. Otherwise 0.
    pub rdb_base_bytes: u64,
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
    #[default]
    Missing,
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
    /// Load the AOF and continue it. With `keeps_snapshot`, the snapshot may have data that the AOF lacks.
    Aof {
        keeps_snapshot: bool,
    },
    /// Load the AOF although `appendonly` is no, and keep a copy of the older snapshot.
    NewerAof,
    RefuseTwoAofs,
}

pub fn choose(facts: &Facts) -> Choice {
    let Some(aof) = &facts.aof else { return Choice::Snapshot };
    let is_snapshot_newer = is_newer(&facts.snapshot, aof);
    if !facts.appendonly {
        let is_restored = matches!(facts.snapshot, SnapshotFacts::Foreign | SnapshotFacts::Own { is_copy: true, .. });
        let is_aof_current = aof.is_enabled_by_command && aof.layout == Layout::Manifest && !is_snapshot_newer;
        return if is_aof_current && !is_restored { Choice::NewerAof } else { Choice::Snapshot };
    }
    match facts.snapshot {
        _ if aof.layout == Layout::Conflicting => Choice::RefuseTwoAofs,
        _ if is_snapshot_newer => Choice::NewerSnapshot,
        SnapshotFacts::Missing | SnapshotFacts::Own { relation: Relation::InAof, .. } => {
            Choice::Aof { keeps_snapshot: false }
        }
        _ => Choice::Aof { keeps_snapshot: true },
    }
}

/// Returns true if the snapshot was saved after the last write to `aof`, and should be loaded instead.
///
/// If the dataset did not come from the AOF, each file may have writes that the other lacks. The snapshot then must have
/// new writes, and at least half the data. Otherwise a start without the configuration file would replace the real data.
fn is_newer(snapshot: &SnapshotFacts, aof: &AofFacts) -> bool {
    let &SnapshotFacts::Own { relation: Relation::AfterAof(after), bytes, .. } = snapshot else { return false };
    Some(after.aof) == aof.fingerprint
        && match after.basis {
            Basis::Aof => true,
            // The size of the INCR files says little about the size of the dataset.
            Basis::OtherData => after.has_writes && bytes >= aof.rdb_base_bytes / 2,
            Basis::Nothing => after.has_writes && bytes >= aof.bytes / 2,
        }
}

#[cfg(test)]
mod tests {
    use super::Choice::*;
    use super::SnapshotFacts::{Foreign, Missing, Own};
    use super::*;
    use crate::persistence::origin::AfterAof;

    const AOF: AofFacts = AofFacts {
        layout: Layout::Manifest,
        fingerprint: Some(7),
        bytes: 10_000,
        rdb_base_bytes: 1000,
        is_enabled_by_command: false,
    };
    const KEEPING: Choice = Aof { keeps_snapshot: true };
    const PLAIN: Choice = Aof { keeps_snapshot: false };

    fn own(relation: Relation) -> SnapshotFacts {
        Own { relation, bytes: 1000, is_copy: false }
    }

    fn after(basis: Basis, has_writes: bool, bytes: u64) -> SnapshotFacts {
        Own { relation: Relation::AfterAof(AfterAof { aof: 7, basis, has_writes }), bytes, is_copy: false }
    }

    #[test]
    fn start_loads_the_newest_data_that_the_operator_has_not_replaced() {
        let by_command = AofFacts { is_enabled_by_command: true, ..AOF };
        let changed = AofFacts { fingerprint: Some(8), ..AOF };
        let unreadable = AofFacts { fingerprint: None, ..AOF };
        let single = AofFacts { layout: Layout::SingleFile, ..AOF };
        let two = AofFacts { layout: Layout::Conflicting, ..by_command };
        let last_backup = Own { relation: Relation::InAof, bytes: 1000, is_copy: true };
        let later = after(Basis::Aof, true, 10);
        // The last two columns are the choices with `appendonly yes` and `appendonly no`.
        let table = [
            ("new server", None, Missing, Snapshot, Snapshot),
            ("no AOF yet", None, Foreign, Snapshot, Snapshot),
            ("no snapshot", Some(AOF), Missing, PLAIN, Snapshot),
            ("usual restart", Some(AOF), own(Relation::InAof), PLAIN, Snapshot),
            ("restored or seeded snapshot", Some(AOF), Foreign, KEEPING, Snapshot),
            ("restored AOF", Some(AOF), own(Relation::Unrelated), KEEPING, Snapshot),
            ("AOF disabled, keys deleted", Some(AOF), later, NewerSnapshot, Snapshot),
            ("AOF changed after the save", Some(changed), later, KEEPING, Snapshot),
            ("unreadable AOF", Some(unreadable), later, KEEPING, Snapshot),
            ("kill, then writes without AOF", Some(AOF), after(Basis::OtherData, true, 500), NewerSnapshot, Snapshot),
            ("stray start, no write", Some(AOF), after(Basis::OtherData, false, 1000), KEEPING, Snapshot),
            ("stray start, tiny snapshot", Some(AOF), after(Basis::OtherData, true, 499), KEEPING, Snapshot),
            ("stray start, no snapshot", Some(AOF), after(Basis::Nothing, true, 4999), KEEPING, Snapshot),
            ("new dataset without AOF", Some(AOF), after(Basis::Nothing, true, 5000), NewerSnapshot, Snapshot),
            ("CONFIG SET, crash", Some(by_command), own(Relation::InAof), PLAIN, NewerAof),
            ("CONFIG SET, never saved", Some(by_command), Missing, PLAIN, NewerAof),
            ("CONFIG SET, restored snapshot", Some(by_command), Foreign, KEEPING, Snapshot),
            ("CONFIG SET, last backup restored", Some(by_command), last_backup, PLAIN, Snapshot),
            ("CONFIG SET, crash, save", Some(by_command), later, NewerSnapshot, Snapshot),
            ("AOF of Redis 6", Some(single), Foreign, KEEPING, Snapshot),
            ("stale AOF of Redis 6", Some(single), after(Basis::OtherData, true, 10), KEEPING, Snapshot),
            ("stale AOF of Redis 6", Some(single), after(Basis::OtherData, true, 500), NewerSnapshot, Snapshot),
            ("two AOFs", Some(two), later, RefuseTwoAofs, Snapshot),
            ("two AOFs", Some(two), Missing, RefuseTwoAofs, Snapshot),
        ];
        for (name, aof, snapshot, with_aof, without_aof) in table {
            let choices = [true, false].map(|appendonly| choose(&Facts { appendonly, aof, snapshot }));
            assert_eq!(choices, [with_aof, without_aof], "{name}");
        }
    }
}
