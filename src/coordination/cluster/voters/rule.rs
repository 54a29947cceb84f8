//! `Rule`: the safety rules of the voter protocol, which a test can disable one at a time (fail points).
//!
//! Each rule is implemented where `Cluster::rule_disabled` checks for it.
//!
//! Invariant: all rules are enabled unless a test disables one. That needs a build with debug assertions or with the
//! Cargo feature `fail-points`.
//!
//! Counterpart in C Redis: none.

use crate::cluster::core::Cluster;
use crate::fail_points::{HAS_FAIL_POINTS, expect_supported};

/// A safety rule of the voter protocol that a test can disable. `tests/sim/rule_mutations.rs` shows what goes wrong
/// without each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    VoteWaitsForGrants,
    VoteWaitsForOwnLease,
    VoteWaitsAfterStart,
    VoteWaitsAfterConfigChange,
    VoteWaitsLongerThanLease,
    OneVoteInAnEpoch,
    AnswerOnDiskFirst,
    ClaimOnDiskFirst,
    PromotionOnDiskFirst,
    EpochOnDiskFirst,
    PongHasDurableEpoch,
    PongShowsPendingAnswer,
    GrantChecksPendingVotes,
    VoteForSameConfig,
    VoteForNewestOwner,
    VotesCountForOneConfig,
    GrantChecksVotes,
    GrantForSameConfig,
    LeaseFromRequestTime,
    GrantEchoesRequestTime,
    ReleaseVoidsGrants,
    ReleaseIsNewer,
    ChangeNeedsElection,
    ChangeNeedsBothMajorities,
    PendingChangeFinishesFirst,
    ChangeRejectsStaleProposer,
    AcceptedMatchesEpoch,
    ChangeClearsGrants,
    ChangeTransfersVotes,
    ChangeTransfersOwners,
    VoterHasIncarnation,
    NodesConfHasVotersEpoch,
    RoleChangeVoidsPongs,
    WinnerRequestsLease,
    VoteStaysOpen,
    VotesCountForOneEpoch,
    ReconfirmationExcludesRivals,
}

impl Cluster {
    /// Disables one safety rule, or none. For tests only.
    pub fn disable_rule(&mut self, rule: Option<Rule>) {
        self.voters.disabled_rule = expect_supported(rule);
    }

    /// Disables a further rule, which would otherwise hide the absence of the first one. For tests only.
    pub fn disable_second_rule(&mut self, rule: Rule) {
        self.voters.second_disabled_rule = expect_supported(Some(rule));
    }

    pub(in crate::cluster) fn rule_disabled(&self, rule: Rule) -> bool {
        HAS_FAIL_POINTS && [self.voters.disabled_rule, self.voters.second_disabled_rule].contains(&Some(rule))
    }
}
