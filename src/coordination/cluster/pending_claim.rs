//! A master's new config epoch, from the decision to take it until it is durable.
//!
//! nodes.conf gets the epoch at once. The master keeps its old epoch in memory until the fsync has completed, so no
//! message or reply shows an epoch that a power failure could undo. A replica announces first; see `promotion`.
//!
//! Invariant: the master loses no slot to a claim below the pending epoch, because a restart would take that slot back.

use redstart_base::millis::Millis;

use super::core::{Cluster, Facts};
use super::nodes::{MYSELF, Peer};
use super::storage::Sequence;
use super::voters::Rule;

#[derive(Debug)]
pub(super) struct PendingClaim {
    epoch: u64,
    sequence: Sequence,
    is_elected: bool,
    pub since: Millis,
}

impl Cluster {
    /// Returns the config epoch that this master takes as soon as it is durable.
    pub fn pending_epoch(&self) -> Option<u64> {
        self.pending_claim.as_ref().map(|claim| claim.epoch)
    }

    /// Returns the epoch that a claim must exceed to take a slot from `owner`.
    pub(super) fn epoch_to_exceed(&self, owner: Peer) -> u64 {
        let pending = self.pending_epoch().filter(|_| owner == MYSELF);
        self.nodes[owner].config_epoch.max(pending.unwrap_or(0))
    }

    /// Begins to make `epoch` this master's config epoch.
    pub(super) fn claim_epoch(&mut self, facts: &Facts, epoch: u64, is_elected: bool) {
        debug_assert!(self.pending_claim.is_none());
        let sequence = self.storage.request_sync();
        self.pending_claim = Some(PendingClaim { epoch, sequence, is_elected, since: facts.now });
        self.apply_durable_claim(facts);
    }

    pub(super) fn cancel_claim(&mut self) {
        if self.pending_claim.take().is_some() {
            self.storage.request_sync();
        }
    }

    /// Repeats the winner's vote request, so that the voters keep waiting for its claim.
    pub(super) fn tick_pending_claim(&mut self, facts: &Facts) {
        if let Some(claim) = self.pending_claim.as_ref().filter(|claim| claim.is_elected) {
            self.send_vote_request(facts, claim.epoch, false);
        }
    }

    pub(super) fn apply_durable_claim(&mut self, facts: &Facts) {
        let skips_wait = self.rule_disabled(Rule::ClaimOnDiskFirst);
        let Some(claim) = self.pending_claim.take_if(|claim| self.storage.is_durable(claim.sequence) || skips_wait)
        else {
            return;
        };
        debug_assert!(self.nodes.me().is_master(), "a demotion cancels the claim");
        if claim.is_elected {
            self.use_votes_as_grants();
        }
        self.raise_config_epoch(claim.epoch);
        self.update_state(facts);
        self.broadcast_pong(facts, |_| true);
        self.on_claim_durable(facts);
    }
}
