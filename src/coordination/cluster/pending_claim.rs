//! A new config epoch, from the decision to take it until it is durable.
//!
//! nodes.conf gets the epoch at once, and for a replica also the master role and the slots. The node keeps its old role
//! and epoch in memory until the fsync has completed, so no message or reply shows a claim that a power failure could
//! undo.
//!
//! Invariant: the shard loses no slot to a claim below the pending epoch, because a restart would take that slot back.

use redstart_base::millis::Millis;
use redstart_base::slots::SlotSet;

use super::core::{Cluster, Facts, Level};
use super::nodes::{MYSELF, Peer};
use super::storage::Sequence;
use super::voters::Rule;

#[derive(Debug)]
pub(super) struct PendingClaim {
    epoch: u64,
    sequence: Sequence,
    since: Millis,
    is_elected: bool,
    /// The importing slots that their owner has handed over, and that this master takes with the epoch.
    pub imported: SlotSet,
}

impl Cluster {
    /// Returns the config epoch that this node takes as soon as it is durable.
    pub fn pending_epoch(&self) -> Option<u64> {
        self.pending_claim.as_ref().map(|claim| claim.epoch)
    }

    /// Returns the epoch that a claim must exceed to take a slot from `owner`.
    pub(super) fn epoch_to_exceed(&self, owner: Peer) -> u64 {
        let pending = self.pending_epoch().filter(|_| owner == self.shard_master());
        self.nodes[owner].config_epoch.max(pending.unwrap_or(0))
    }

    /// Begins to make `epoch` this node's config epoch. A replica thereby replaces its master.
    pub(super) fn claim_epoch(&mut self, facts: &Facts, epoch: u64, is_elected: bool) {
        debug_assert!(self.pending_claim.is_none());
        let sequence = self.storage.request_sync();
        let imported = SlotSet::default();
        self.pending_claim = Some(PendingClaim { epoch, sequence, since: facts.now, is_elected, imported });
        self.apply_durable_claim(facts);
    }

    pub(super) fn cancel_claim(&mut self) {
        if self.pending_claim.take().is_some() {
            self.storage.request_sync();
        }
    }

    /// Leaves the shard to its other nodes, if one of them runs. They could not replace a master that has exited before
    /// they have synchronized with it.
    pub(super) fn cancel_takeover_at_exit(&mut self, facts: &Facts) {
        let Some(master) = self.nodes.me().master else { return };
        let has_other_candidate =
            self.nodes.replicas_of(master).any(|(peer, node)| peer != MYSELF && self.is_candidate(facts, peer, node));
        if has_other_candidate || self.is_responsive(facts, master) {
            self.cancel_claim();
        }
    }

    /// Repeats the winner's vote request, so that the voters and a paused master keep waiting for its claim.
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
        let shard = self.shard_master();
        let is_overtaken = !self.nodes[shard].is_master() || self.nodes[shard].config_epoch > claim.epoch;
        if shard != MYSELF && (is_overtaken || facts.is_loading) {
            let reason = if is_overtaken { "the shard has a newer epoch" } else { "this replica is loading data" };
            self.log(Level::Warning, format!("The failover in epoch {} is cancelled: {reason}.", claim.epoch));
            self.storage.request_sync();
            return self.end_election();
        }
        if claim.is_elected {
            self.use_votes_as_grants();
        }
        if shard != MYSELF {
            return self.take_over(facts, claim.epoch, claim.since);
        }
        self.raise_config_epoch(claim.epoch);
        self.finish_imports(facts, &claim.imported);
        self.update_state(facts);
        self.broadcast_pong(facts, |_| true);
    }
}
