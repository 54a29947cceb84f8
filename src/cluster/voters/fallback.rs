//! Falls back to the masters' rule when the voters have no quorum and a Redis cluster would keep serving.
//!
//! `change` needs a quorum of the old voters. Without one, a master ends the voter set on its own, provided that a majority
//! of the masters responds. The cluster then has the guarantees of Redis until the masters have created a new set.

use super::{List, Policy, Seat};
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::nodes::{Flags, MYSELF, Node};

/// After a start, the time in which the other nodes connect and answer.
pub(super) const STARTUP_GRACE_MS: i64 = 500;
/// After CLUSTER FAILOVER TAKEOVER, the time in which the voters may grant a lease.
const TAKEOVER_GRACE_MS: i64 = 300;
/// A forced set skips some epochs. A regular change may be using the next one, and two sets must not share a number.
const FORCED_EPOCH_STEP: u64 = 10;

impl Cluster {
    pub(super) fn check_fallback(&mut self, facts: &Facts) {
        if self.voters.unvoted && (self.may_write(facts.now) || !self.nodes.me().is_voter()) {
            self.voters.unvoted = false;
            self.save_later();
        }
        if self.is_behind() {
            return self.check_lost_list(facts);
        }
        if let Some(reason) = self.fallback_reason(facts) {
            let text = format!("{reason}. The masters' rule applies until a new voter set can be created.");
            self.log(Level::Warning, text);
            self.voters.unvoted = false;
            self.force_list(facts, Vec::new());
        }
    }

    fn fallback_reason(&self, facts: &Facts) -> Option<&'static str> {
        let is_responsive = |peer| self.is_responsive(facts, peer);
        if !self.has_list() || !self.nodes.me().is_voter() || self.is_mute(facts) || !self.masters_agree(is_responsive)
        {
            return None;
        }
        let list = &self.voters.list;
        let responds = |seat: &Seat| self.peer_of(seat).is_some_and(is_responsive);
        let takeover_at = self.voters.takeover_at.unwrap_or(self.watch.started);
        let has_started = facts.now.since(self.watch.started) > STARTUP_GRACE_MS;
        if self.voters.unvoted && facts.now.since(takeover_at) > TAKEOVER_GRACE_MS {
            Some("The voters have granted no lease after CLUSTER FAILOVER TAKEOVER")
        } else if list.agrees(responds) {
            None
        } else if list.agrees(|seat| responds(seat) || self.has_left(facts, seat)) {
            has_started.then_some("Too many voters have left the cluster to form a quorum")
        } else {
            (has_started && self.masters_override_voters())
                .then_some("A majority of the masters responds, but no quorum of the voters")
        }
    }

    /// Returns true if a majority of the masters may end a voter set that has no quorum. By default a single master may not: it
    /// cannot tell two dead voters from two that have replaced it.
    pub(in crate::cluster) fn masters_override_voters(&self) -> bool {
        match self.settings.voters {
            Policy::Auto => self.nodes.voters().count() > 1,
            Policy::Masters => true,
            Policy::These(_) => false,
        }
    }

    /// Returns true if there is evidence that this voter will never vote again.
    fn has_left(&self, facts: &Facts, seat: &Seat) -> bool {
        let Some(peer) = self.nodes.find(seat.node) else {
            // A node that has just joined receives the set before it knows all its members.
            let known_since = self.voters.stored_at.unwrap_or(self.watch.started);
            return self.nodes.was_forgotten(seat.node) || facts.now.since(known_since) > self.settings.node_timeout;
        };
        let node = &self.nodes[peer];
        let has_other_token = (peer == MYSELF || node.heard.is_some()) && self.peer_of(seat).is_none();
        has_other_token || node.flags.has(Flags::NO_ADDRESS)
    }

    /// This node knows of a voter set that it does not have. It stops waiting if the nodes that respond lack the set too,
    /// as after a restore from a backup.
    fn check_lost_list(&mut self, facts: &Facts) {
        let others = || self.nodes.iter().filter(|(peer, _)| *peer != MYSELF && self.is_responsive(facts, *peer));
        let has_newer = |node: &Node| node.stamp.is_some_and(|stamp| stamp.list > self.voters.list.number);
        let is_isolated = self.nodes.len() > 1 && others().next().is_none() && !self.voters.unvoted;
        let has_started = facts.now.since(self.watch.started) > STARTUP_GRACE_MS;
        if has_started && !is_isolated && !others().any(|(_, node)| has_newer(node)) {
            self.voters.heard = self.voters.list.number;
            self.log(Level::Warning, "No node that responds has the voter set. The masters' rule applies.");
            self.save_now();
            self.update_state(facts);
        }
    }

    /// Puts a voter set into force without a quorum of the current one. No seats means the masters' rule.
    pub(super) fn force_list(&mut self, facts: &Facts, seats: Vec<Seat>) {
        self.current_epoch += FORCED_EPOCH_STEP;
        self.voters.change = None;
        let number = super::Number { epoch: self.current_epoch, is_settled: true };
        let known = self.knowledge();
        self.store(facts, &List { number, seats, ..List::default() }, &known);
        let peers = self.linked(Node::is_kin);
        self.send_record(facts, peers);
    }

    /// At a clean shutdown a tie-breaker of a single master gives up its vote by taking a new token, and announces that.
    /// The master can then go on even if both tie-breakers stop at the same time.
    pub(in crate::cluster) fn resign(&mut self, facts: &Facts) {
        self.check_fallback(facts);
        let masters: Vec<_> = self.nodes.voters().collect();
        // While the master is down, the vote is needed to replace it.
        let has_one_live_master = matches!(masters[..], [(peer, node)]
            if peer != MYSELF && node.is_revision_2() && Cluster::is_linked(node) && !node.is_silent());
        if has_one_live_master && self.own_seat().is_some() && self.settings.voters == Policy::Auto {
            self.voters.token = self.voters.token.wrapping_add(2);
            self.save_now();
            self.tell(facts, |_| true);
        }
    }
}
