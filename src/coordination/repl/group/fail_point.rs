//! [`FailPoint`]: breaks one rule of the protocol, so that the simulator can show that the rule is needed.
//!
//! Invariant: a fail point has an effect only in a build with debug assertions or with the Cargo feature `fail-points`.

use super::Group;
use crate::fail_points::{HAS_FAIL_POINTS, expect_supported};

/// The rule numbers are those of `docs/internals/ack-group.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// Rule 1: the master replies without waiting for the commit.
    ReplyBeforeCommit,
    /// Rule 2: each node reports that it is an election quorum by itself, and all report the same offset.
    NoElection,
    /// Rule 2: a fenced node keeps its replication links.
    FenceKeepsLinks,
    /// Rule 3: a restarted master starts a new term by itself.
    RestartedMasterLeads,
    /// Rule 3: a restarted replica reports the offset of the data that it has.
    RestartedReplicaCounts,
    /// Rule 4: without a write quorum, the master accepts writes and replies at once.
    AsynchronousFallback,
    /// A node treats its record as durable as soon as the write has begun.
    ActsBeforeFsync,
    /// In a cluster, the target of a handover refuses an offer although it may have passed some of the slots on.
    RefusesMovedSlots,
}

impl Group {
    /// Breaks one rule, or none. For tests only.
    pub fn set_fail_point(&mut self, fail_point: Option<FailPoint>) {
        self.fail_point = expect_supported(fail_point);
    }

    pub(crate) fn fails_at(&self, fail_point: FailPoint) -> bool {
        HAS_FAIL_POINTS && self.fail_point == Some(fail_point)
    }
}
