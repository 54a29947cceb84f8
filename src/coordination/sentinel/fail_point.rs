//! [`FailPoint`]: breaks one rule of Sentinel or its leases, so that the simulator can show that the rule is needed.
//!
//! Invariant: a fail point has an effect only in a build with debug assertions or with the Cargo feature `fail-points`.

use super::{Lease, Sentinel};
use crate::fail_points::{HAS_FAIL_POINTS, expect_supported};

/// `tests/sim/sentinel/rule_mutations.rs` shows what goes wrong with each fail point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// A sentinel votes for several candidates in one epoch.
    VotesTwice,
    /// One vote wins an election.
    MinorityElects,
    /// A sentinel adopts the master of any hello, even if its configuration epoch is not newer.
    AdoptsOlderConfig,
    /// The leader gives clients the selected replica's address before that replica is promoted.
    AdvertisesBeforePromotion,
    /// A sentinel demotes an unexpected master at once, although another sentinel may have promoted it.
    DemotesWithoutWaiting,
    /// A former master can be promoted as soon as it reconnects.
    OldMasterEligibleAtOnce,
    /// A failover ends before the new master has acknowledged REPLICAOF NO ONE.
    EndsBeforePromotionAck,
    /// SENTINEL FAILOVER promotes the replica if the master has not handed over within a second.
    PromotesBesideSilentMaster,
    /// If all servers replicate from each other, the master does not get its role back.
    NeverRestoresMaster,
    /// If all servers replicate from each other, the master gets its role back even if it lacks data.
    RestoresStaleMaster,
    /// A replica that is known to lack data is treated like any other.
    PromotesIncompleteData,
    /// An election with an unknown result does not trigger a reconfirmation.
    NoReconfirmationAfterElection,
    /// Two masters in one epoch do not trigger a reconfirmation.
    NoReconfirmationAfterConflict,
    /// A sentinel reconfigures servers while two masters share an epoch.
    ReconfiguresDuringConflict,
    /// A sentinel treats the master's second address as another server.
    DemotesMasterAlias,
    /// A sentinel starts and quickly retries reconfirmations that it cannot win.
    ReconfirmsWithoutQuorum,
    /// A sentinel grants a lease while its grant to another server is valid.
    GrantsToTwoServers,
    /// A restarted sentinel does not wait for its earlier grants to expire.
    GrantsRightAfterStart,
    /// A sentinel keeps renewing the lease after it has voted for a failover.
    GrantsAfterVote,
    /// A sentinel reports only the number of sentinels that it knows, even if the quorum is higher.
    GroupSizeIgnoresQuorum,
    /// A sentinel does not list replicas that are down as failover candidates.
    OmitsDownCandidates,
    /// The leader does not notify the promoted replica that it needs a lease.
    UnannouncedPromotion,
    /// The leader does not wait for the old master's lease to expire.
    PromotesDuringLease,
    /// The leader assumes that a sentinel which sees the master down has stopped renewing, even without its vote.
    TrustsNonVoters,
    /// A master counts a grant from its arrival, and not from its timestamp.
    LeaseFromArrival,
    /// A master holds the lease with the grant of one sentinel.
    OneGrantSuffices,
    /// A master accepts the smallest reported number of sentinels at once, and keeps the lease with half of them.
    TrustsSmallestGroupSize,
    /// A master forgets in a restart that it needs a lease.
    NoLeaseFile,
    /// A master acknowledges writes at once although its renewals are late.
    IgnoresLateRenewals,
    /// A new master that does not know the failover candidates assumes that there are none.
    AssumesNoCandidates,
}

impl Sentinel {
    /// Breaks one rule, or none. For tests only.
    pub fn set_fail_point(&mut self, fail_point: Option<FailPoint>) {
        self.fail_point = expect_supported(fail_point);
    }

    pub(super) fn fails_at(&self, fail_point: FailPoint) -> bool {
        HAS_FAIL_POINTS && self.fail_point == Some(fail_point)
    }
}

impl Lease {
    /// Breaks one rule, or none. For tests only.
    pub fn set_fail_point(&mut self, fail_point: Option<FailPoint>) {
        self.fail_point = expect_supported(fail_point);
    }

    pub(super) fn fails_at(&self, fail_point: FailPoint) -> bool {
        HAS_FAIL_POINTS && self.fail_point == Some(fail_point)
    }
}
