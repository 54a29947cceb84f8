//! Compares the data of two servers by their INFO replies.
//!
//! [`compare`] states what the replies prove. The other functions estimate, for decisions that must be made after a
//! failure even if nothing is proved.

use super::info::{Info, is_replid_set};
use super::instance::{Role, Server};
use crate::recency::Recency;

/// Returns how the data of `server` compares with that of `other`.
pub(super) fn compare(server: &Info, other: &Info) -> Recency {
    match () {
        () if lacks_data_of(other, server) => Recency::Newer,
        () if lacks_data_of(server, other) => Recency::Older,
        // Offsets are comparable only within one replication stream.
        () if server.replid != other.replid => Recency::Unknown,
        () if server.offset <= other.offset => Recency::Older,
        () if has_unknown_offset(other) && has_only_its_files(server) => Recency::Unknown,
        () => Recency::Newer,
    }
}

/// Returns true if the data of `server` is newer than that of `other`, or if its offset or its number of keys suggests
/// that.
pub(super) fn seems_newer(server: &Info, other: &Info) -> bool {
    match compare(server, other) {
        Recency::Newer => true,
        Recency::Older => false,
        Recency::Unknown => {
            let has_offsets = !(has_unknown_offset(other) && has_only_its_files(server));
            has_offsets && server.offset > other.offset || server.replid != other.replid && server.keys > other.keys
        }
    }
}

/// Returns true if `server` has no keys while `other` has some. Returns false if `server` is known to be empty because
/// the keys were deleted, not lost.
pub(super) fn lacks_data_of(server: &Info, other: &Info) -> bool {
    let continues = [&server.replid, &server.replid2].contains(&&other.replid) && server.offset >= other.offset;
    !server.has_data() && other.has_data() && !continues && !server.had_keys
}

/// Returns true if this replica has not been connected to its master since it started, so its data may be of any age.
pub(super) fn has_only_its_files(info: &Info) -> bool {
    info.role == Some(Role::Replica) && !info.is_link_up && info.link_down_ms < 0
}

/// Returns true if this replica has started from files that do not give their offset, such as an AOF after a crash.
pub(super) fn has_unknown_offset(info: &Info) -> bool {
    has_only_its_files(info) && info.offset <= 1
}

/// How a replica's data relates to its master's, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataOrigin {
    Synced,
    /// The replica has not synchronized with this master yet, but shares an earlier replication id with it.
    SharedHistory,
    /// The replica came from another group, or restarted from an AOF without knowing its replication id.
    Unrelated,
}

/// Classifies the origin of a replica's data. A server that has just become a replica still has its own data, whose
/// offset may be higher than the master's.
pub(super) fn data_origin(master: &Server, replica: &Server) -> DataOrigin {
    let (master_info, info) = (&master.info, &replica.info);
    let followed_ms = replica.info_at.map_or(0, |at| at.since(replica.followed_since));
    // The replica has synchronized if its link is up, or went down after it began to follow this master. The margin of
    // one second is needed because INFO reports the downtime in whole seconds.
    let has_synced = info.is_link_up || (0..followed_ms - 1_000).contains(&info.link_down_ms);
    let has_replid = |replid: &str| [&info.replid, &info.replid2].into_iter().any(|known| known == replid);
    match () {
        () if has_synced || !is_replid_set(&master_info.replid) || info.replid == master_info.replid => {
            DataOrigin::Synced
        }
        () if has_replid(&master_info.replid) => DataOrigin::SharedHistory,
        () if is_replid_set(&master_info.replid2) && has_replid(&master_info.replid2) => DataOrigin::SharedHistory,
        () => DataOrigin::Unrelated,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a connected replica.
    fn copy(replid: &str, offset: u64, keys: u64) -> Info {
        Info { role: Some(Role::Replica), is_link_up: true, replid: replid.to_owned(), offset, keys, ..Info::default() }
    }

    fn restarted(info: Info) -> Info {
        Info { is_link_up: false, link_down_ms: -1_000, ..info }
    }

    #[test]
    fn copies_are_compared_by_what_their_info_proves() {
        use Recency::{Newer, Older, Unknown};
        let flushed = Info { had_keys: true, ..copy("b", 90, 0) };
        let promoted_and_flushed = Info { replid2: "a".to_owned(), ..copy("b", 90, 0) };
        let loading = Info { is_loading: true, ..copy("b", 0, 0) };
        // Each row has two servers, the results in both directions, and whether the first seems newer.
        let table = [
            (copy("a", 50, 5), copy("a", 50, 5), (Older, Older), false),
            (copy("a", 60, 4), copy("a", 50, 5), (Newer, Older), true),
            (copy("a", 60, 0), copy("a", 50, 5), (Newer, Older), true),
            (copy("a", 50, 5), copy("b", 90, 0), (Newer, Older), true),
            (copy("a", 50, 5), flushed, (Unknown, Unknown), true),
            (promoted_and_flushed, copy("a", 50, 5), (Unknown, Unknown), true),
            (loading, copy("a", 50, 5), (Unknown, Unknown), false),
            (copy("a", 60, 4), copy("b", 50, 5), (Unknown, Unknown), true),
            (copy("a", 50, 5), copy("b", 50, 5), (Unknown, Unknown), false),
            (restarted(copy("a", 50, 4)), restarted(copy("b", 1, 5)), (Unknown, Unknown), false),
            (restarted(copy("a", 50, 6)), restarted(copy("b", 1, 5)), (Unknown, Unknown), true),
        ];
        for (row, (first, second, results, seems)) in table.into_iter().enumerate() {
            assert_eq!((compare(&first, &second), compare(&second, &first)), results, "row {row}");
            assert_eq!(seems_newer(&first, &second), seems, "row {row}");
        }
    }
}
