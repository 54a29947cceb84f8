//! Tests for the comparison of a replica's data with a restarted master's files.

use redstart_base::ids::RunId;
use redstart_base::rng::Rng;

use super::*;
use crate::cluster::wire::HistoryTag;

/// Returns the tag of a made-up replication id, or `None` for 0.
fn history(number: u64) -> Option<HistoryTag> {
    (number > 0).then(|| HistoryTag::of(RunId::random(&mut Rng::new(number))))
}

/// Returns a snapshot at offset 100 of the history `own`, whose master has stopped in the history `last`.
fn snapshot(own: u64, last: u64) -> LoadedFiles {
    LoadedFiles { offset: 100, history: history(own), last_history: history(last), ..LoadedFiles::default() }
}

fn synced(own: u64, previous: u64) -> Option<LeaseHeader> {
    let (history, previous_history) = (history(own), history(previous));
    Some(LeaseHeader { has_synced: true, history, previous_history, ..LeaseHeader::default() })
}

#[test]
fn recency_follows_histories_and_offsets() {
    use Recency::{Newer, Older, Unknown};
    let aof = LoadedFiles { is_intact_aof: true, is_aof_with_keys: true, ..snapshot(1, 1) };
    let empty = synced(1, 0).map(|header| LeaseHeader { is_empty: true, ..header });
    let restarted = synced(2, 0).map(|header| LeaseHeader { has_synced: false, ..header });
    for (name, files, predate_promotion, header, offset, expected) in [
        ("ahead in the same history", snapshot(1, 1), false, synced(1, 0), 101, Newer),
        ("equal", snapshot(1, 1), false, synced(1, 0), 100, Older),
        ("behind in the same history", snapshot(1, 1), false, synced(1, 0), 99, Older),
        ("flushed after a snapshot", snapshot(1, 1), false, empty, 101, Newer),
        ("flushed, and the AOF has keys", aof, false, empty, 101, Older),
        ("Redis beside a snapshot", snapshot(1, 1), false, None, 101, Unknown),
        ("Redis beside an intact AOF", aof, false, None, 101, Older),
        ("files without a history", snapshot(0, 0), false, synced(1, 0), 101, Unknown),
        ("in the master's last history", snapshot(1, 2), false, synced(2, 0), 1, Newer),
        ("in the history after that of the files", snapshot(1, 1), false, synced(2, 1), 1, Newer),
        ("in a later history without data", snapshot(1, 2), false, synced(2, 0), 0, Older),
        ("files of the master's last run", snapshot(1, 1), false, synced(2, 0), 101, Older),
        ("neither copy from the last run", snapshot(1, 3), false, synced(2, 0), 101, Unknown),
        ("restarted beside a master's files", snapshot(1, 1), false, restarted, 101, Older),
        ("restarted beside a replica's files", snapshot(1, 1), true, restarted, 101, Unknown),
        ("running beside a replica's files", snapshot(1, 1), true, synced(1, 0), 101, Newer),
    ] {
        assert_eq!(compare(&files, predate_promotion, header, offset), expected, "{name}");
    }
}
