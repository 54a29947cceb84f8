//! [`DataGap`]: what a replica is known to lack, beyond the last writes of a master that has crashed.
//!
//! Invariants: a replica with a gap is not promoted automatically while the master may return with better data.
//!
//! Counterpart in C Redis: none.

use super::core::Sentinel;
use super::fail_point::FailPoint;
use super::instance::{Master, Role, Server};
use super::recency::{data_origin, has_unknown_offset, lacks_data_of, seems_newer};

/// The variants are ordered from the smallest likely loss to the largest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataGap {
    Behind,
    Skipped,
    /// Nothing shows that the replica's data is better than that of a replica with one of the gaps above.
    Unsynced,
    Empty,
}

impl DataGap {
    pub(super) fn text(self) -> &'static str {
        match self {
            DataGap::Behind => "lacks writes that the master has saved at its shutdown",
            DataGap::Skipped => "has skipped a command from its master",
            DataGap::Unsynced => "has not synced with the master",
            DataGap::Empty => "is empty and may lack the master's keys",
        }
    }
}

impl Sentinel {
    pub(super) fn data_gap(&self, master: &Master, replica: &Server) -> Option<DataGap> {
        let origin = |server: &Server| (data_origin(&master.server, server), has_unknown_offset(&server.info));
        let is_better = |other: &Server| origin(other) < origin(replica) && missed_writes(master, other).is_some();
        match () {
            () if self.fails_at(FailPoint::PromotesIncompleteData) => None,
            () if is_empty(master, replica) => Some(DataGap::Empty),
            () => missed_writes(master, replica)
                .or_else(|| running_replicas(master).any(is_better).then_some(DataGap::Unsynced)),
        }
    }

    /// Returns the gap that excludes a replica from an automatic failover. Waiting gains nothing if the master has
    /// already returned with less data than the replica has.
    pub(super) fn excluding_gap(&self, master: &Master, replica: &Server) -> Option<DataGap> {
        let (own, info) = (&master.server.info, &replica.info);
        let has_master_less = own.is_behind_replica
            || own.role.is_some() && lacks_data_of(own, info)
            || own.role == Some(Role::Replica) && seems_newer(info, own);
        self.data_gap(master, replica).filter(|gap| *gap == DataGap::Empty || !has_master_less)
    }
}

fn running_replicas(master: &Master) -> impl Iterator<Item = &Server> {
    master.replicas.values().map(|replica| &replica.server).filter(|server| server.down_since.is_none())
}

fn missed_writes(master: &Master, replica: &Server) -> Option<DataGap> {
    let is_behind = master.server.final_offset.is_some_and(|(announced, _)| announced.is_ahead_of(&replica.info));
    if replica.info.has_skipped { Some(DataGap::Skipped) } else { is_behind.then_some(DataGap::Behind) }
}

/// Returns true if a replica has no keys, and the master's deletions do not explain that.
fn is_empty(master: &Master, replica: &Server) -> bool {
    let (own, info) = (&master.server, &replica.info);
    // The last INFO of a connected replica may predate the master's first write.
    if info.is_link_up && own.down_since.is_none() {
        return false;
    }
    // A sentinel that has started after the master's failure cannot know that the master was empty too.
    let is_unexplained = own.info_at.is_none() && !info.has_data() && has_unknown_offset(info);
    // A loading master may have an old snapshot, whose keys this replica has since deleted on its behalf.
    let may_load_old_keys = own.info.is_loading && info.replid == own.info.replid2 && info.offset > 1;
    let mut others = running_replicas(master).chain((!may_load_old_keys).then_some(own));
    is_unexplained || others.any(|other| lacks_data_of(info, &other.info))
}
