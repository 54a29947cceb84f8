//! Debug checks of the invariants that the module headers state, for those that no single change can assert.
//!
//! The checks cover one node's state and messages, and hold whatever peers and clients send. The simulator checks the
//! invariants that span several nodes.

use super::core::{Cluster, Facts};
use super::manual_failover::{ManualFailover, TIMEOUT_MS};
use super::nodes::{MYSELF, Node, Peer};
use super::voters::Rule;
use super::wire::{Body, Message, ReconfigMsg};

impl Cluster {
    /// Checks the state at the end of a tick.
    pub(super) fn check_state(&self, facts: &Facts) {
        if cfg!(debug_assertions) {
            self.check_nodes();
            self.check_lease(facts);
            self.check_manual_failover(facts);
        }
    }

    fn check_nodes(&self) {
        let peers = || self.nodes.iter().map(|(peer, _)| peer);
        assert!(peers().next() == Some(MYSELF) && peers().is_sorted_by(|a, b| a < b), "a handle has been reused");
        let mut masters = self.nodes.iter().filter_map(|(_, node)| node.master);
        assert!(masters.all(|master| self.nodes.get(master).is_some()), "a replica's master is not in the table");
        let owned: usize = self.nodes.iter().map(|(_, node)| node.slots as usize).sum();
        assert_eq!(owned + self.owners.unowned(), super::SLOTS, "a slot does not count for exactly one owner");
    }

    fn check_lease(&self, facts: &Facts) {
        if self.has_voter_config() || self.is_awaiting_voter_config() || !self.may_write(facts.now) {
            return;
        }
        let has_answered = |node: &Node| {
            node.is_displaced() || node.renewed_from.is_some_and(|at| facts.now.since(at) < self.settings.node_timeout)
        };
        let supports = |peer: Peer| match peer {
            MYSELF => !self.has_voted_for_rival(),
            _ => has_answered(&self.nodes[peer]),
        };
        assert!(!self.manual_failover.is_paused(), "a paused master holds a lease");
        assert!(self.is_master_majority(supports), "a lease lacks the answers of a majority");
    }

    fn check_manual_failover(&self, facts: &Facts) {
        match self.manual_failover {
            ManualFailover::CatchingUp { ends, .. } | ManualFailover::Ready { ends, .. } => {
                assert!(ends.since(facts.now) <= TIMEOUT_MS, "an attempt lasts too long");
            }
            ManualFailover::Paused { ends, .. } => {
                assert!(facts.now.since(ends) < TIMEOUT_MS, "a pause lasts too long")
            }
            _ => {}
        }
    }

    /// Checks a message that this node is about to send.
    pub(super) fn check_message(&self, message: &Message) {
        let is_consent = matches!(message.body, Body::Vote | Body::Voters(ReconfigMsg::Promise(_)));
        debug_assert!(
            !is_consent
                || message.current_epoch <= self.storage.durable_epoch
                || self.rule_disabled(Rule::AnswerOnDiskFirst),
            "a vote or promise is not durable"
        );
    }
}
