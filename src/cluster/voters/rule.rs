//! [`Rule`]: what a test can take away from a node, to see that it is missed.
//!
//! *Duty:* name the rules that the promises of the voters rest on. *Does not know:* what they say: that stands where
//! [`Cluster::lacks`] asks. *Invariants:* a node has all rules unless a test takes one away, and a release build has them
//! always. *Counterpart in C Redis:* none.

use crate::cluster::core::Cluster;

/// `tests/sim/stories.rs` tells what goes wrong without each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    VoteWaitsForGrants,
    VoteWaitsForOwnLease,
    VoteWaitsAfterStart,
    VoteWaitsAfterList,
    VoteWaitsLongerThanLease,
    OneVoteInAnEpoch,
    VoteOnDiskFirst,
    VoteForSameList,
    VoteForNewestOwner,
    VotesCountForOneList,
    GrantKnowsVotes,
    GrantForSameList,
    LeaseFromQuestion,
    AnswerTellsQuestion,
    ReleaseVoidsAnswers,
    ReleaseIsNewer,
    ListByElection,
    ListByBothMajorities,
    ListBegunIsFinished,
    ListNotByLateWinner,
    ListConfirmedByItsOwn,
    ListEmptiesGrants,
    ListHandsOnVotes,
    ListHandsOnOwners,
    SeatHasToken,
    NodesConfKnowsTheList,
}

impl Cluster {
    /// For tests.
    pub fn take_away(&mut self, rule: Option<Rule>) {
        self.voters.without = rule;
    }

    pub(in crate::cluster) fn lacks(&self, rule: Rule) -> bool {
        cfg!(debug_assertions) && self.voters.without == Some(rule)
    }
}
