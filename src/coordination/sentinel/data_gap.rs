//! [`DataGap`]: what a replica is known to lack, beyond the last writes of a master that has crashed.
//!
//! Invariants: a replica with a gap is not promoted automatically while the master may return with better data.
//!
//! Counterpart in C Redis: none.

use super::core::Sentinel;
use super::fail_point::FailPoint;
use super::info::Info;
use super::instance::{InstanceId, Master, Role, Server};
use super::recency::{data_origin, has_only_its_files, has_unknown_offset, lacks_data_of, seems_newer};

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
        // An INFO from before the master's failure may predate its first keys.
        let has_returned = master.restart.is_some()
            || master.server.final_offset.is_some_and(|(_, at)| master.server.info_at > Some(at));
        let has_master_less = own.is_behind_replica
            || has_returned && lacks_data_of(own, info)
            || own.role == Some(Role::Replica) && seems_newer(info, own);
        self.data_gap(master, replica).filter(|gap| *gap == DataGap::Empty || !has_master_less)
    }

    /// Returns the gap of a replica that only a new sync can close. A connected replica may merely be catching up.
    pub(super) fn lasting_gap(&self, instance: InstanceId) -> Option<DataGap> {
        let InstanceId::Replica(key, _) = instance else { return None };
        let replica = self.server(instance)?;
        missed_writes(&self.masters[&key], replica).filter(|gap| *gap == DataGap::Skipped || !replica.info.is_link_up)
    }
}

impl Server {
    /// Keeps what the current INFO proves about the server's data, if the next one no longer shows it.
    pub(super) fn keep_evidence(&mut self, next: &Info, gap: Option<DataGap>) {
        let has_synced = next.role == Some(Role::Replica) && !has_only_its_files(next);
        self.earlier_gap = gap.filter(|_| !has_synced);
        if !next.is_loading {
            self.info_before_load = None;
        } else if self.info_at.is_some() && !self.info.is_loading {
            self.info_before_load = Some(Box::new(self.info.clone()));
        }
    }
}

fn running_replicas(master: &Master) -> impl Iterator<Item = &Server> {
    master.replicas.values().map(|replica| &replica.server).filter(|server| server.down_since.is_none())
}

fn missed_writes(master: &Master, replica: &Server) -> Option<DataGap> {
    if replica.info.has_skipped || replica.earlier_gap == Some(DataGap::Skipped) {
        return Some(DataGap::Skipped);
    }
    let (announced, _) = master.server.final_offset.filter(|(announced, _)| announced.offset.is_some())?;
    if has_unknown_offset(&replica.info) { replica.earlier_gap } else { announced.gap_of(&replica.info) }
}

/// Returns true if a replica has no keys, and the master's deletions do not explain that.
fn is_empty(master: &Master, replica: &Server) -> bool {
    let (own, info) = (&master.server, &replica.info);
    // The last INFO of a connected replica may predate the master's first write.
    if info.is_link_up && own.down_since.is_none() {
        return false;
    }
    // The old snapshot of a restarted master may have deleted keys, so only another replica can show a loss.
    if own.info.is_behind_replica && !has_only_its_files(info) {
        return master.replicas.values().any(|other| lacks_data_of(info, &other.server.info));
    }
    // A sentinel that has started after the master's failure cannot know that the master was empty too.
    let is_unexplained = own.info_at.is_none() && !info.has_data() && has_unknown_offset(info);
    // A load shows only that the master has a file. Its earlier INFO shows which keys it had, and at which offset.
    let own = own.info_before_load.as_deref().unwrap_or(&own.info);
    let mut others = running_replicas(master).map(|other| &other.info).chain([own]);
    is_unexplained || others.any(|other| lacks_data_of(info, other))
}
