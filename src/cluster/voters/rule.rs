//! `Rule`: the safety rules of the voter protocol, which a test can disable one at a time (fail points).
//!
//! Each rule is implemented where `Cluster::rule_disabled` checks for it.
//!
//! Invariant: all rules are enabled unless a test disables one. That needs the cargo feature `fail-points`, which
//! only test builds have.
//!
//! Counterpart in C Redis: none.

use crate::cluster::core::Cluster;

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
    VoteOnDiskFirst,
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
}

impl Cluster {
    /// Disables one safety rule, or none. For tests only.
    #[cfg(feature = "fail-points")]
    pub fn disable_rule(&mut self, rule: Option<Rule>) {
        self.voters.disabled_rule = rule;
    }

    pub(in crate::cluster) fn rule_disabled(&self, rule: Rule) -> bool {
        cfg!(feature = "fail-points") && self.voters.disabled_rule == Some(rule)
    }
}
