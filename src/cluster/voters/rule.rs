//! [`Rule`]: what a test can take away from a node, to see that it is missed.
//!
//! *Duty:* name the rules that the promises of the voters rest on. *Does not know:* what they say: that stands where
//! [`Cluster::lacks`] asks. *Invariants:* a node has all rules unless a test takes one away, and a release build has them
//! always. *Counterpart in C Redis:* none.

use crate::cluster::core::Cluster;

/// `tests/sim/rule_mutations.rs` tells what goes wrong without each.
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
    /// For tests.
    pub fn disable_rule(&mut self, rule: Option<Rule>) {
        self.voters.disabled_rule = rule;
    }

    pub(in crate::cluster) fn rule_disabled(&self, rule: Rule) -> bool {
        cfg!(debug_assertions) && self.voters.disabled_rule == Some(rule)
    }
}
