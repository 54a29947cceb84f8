//! Failover of a master that restarts without its data to a replica that still has the data.
//!
//! Redis lets the replicas copy the empty dataset. Here the master refuses clients and synchronization for a bounded
//! time, and asks its best replica for a forced failover. It keeps voting meanwhile, so several masters can do this at
//! once.

use super::core::{Cluster, Facts, Level, To};
use super::nodes::{Flags, MYSELF, Node, Peer};
use super::wire::{Body, LeaseHeader};
use crate::base::millis::Millis;

/// How long a master that restarted without its data waits to find a replica with data. This equals the time for which
/// a Redis master refuses writes after it starts.
const DISCOVERY_MS: i64 = 2_000;
/// How long a master that restarted without its data waits for its remaining replicas, which may have more data, before
/// it chooses the replica that takes over.
const CHOICE_MS: i64 = 500;
/// How long a master that restarted without its data waits for the chosen replica to win its election.
const ELECTION_MS: i64 = 3_000;
/// How long a master's request that a replica take over is valid. The master repeats the request, and waits for the
/// last one to expire before it accepts writes.
pub(super) const REQUEST_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct EmptyRestart {
    /// When this master started its current wait for a replica to respond or to take over.
    since: Millis,
    successor: Option<Peer>,
}

impl Cluster {
    /// Returns true while this master refuses clients and replicas because it has restarted without its data.
    pub fn has_restarted_empty(&self) -> bool {
        self.empty_restart.is_some()
    }

    pub(super) fn begin_empty_restart(&mut self, facts: &Facts) {
        let text = "This master had keys but restarted with an empty dataset. Asking a replica that has the data to take \
                    over.";
        self.log(Level::Warning, text);
        self.empty_restart = Some(EmptyRestart { since: facts.now, successor: None });
    }

    /// Returns true if the replica chosen to take over runs Redstart 0.1.0 (protocol revision 1). Such a replica takes
    /// over only if this master stops responding on the bus.
    pub(super) fn must_appear_failed(&self) -> bool {
        let successor = self.empty_restart.and_then(|restart| self.nodes.get(restart.successor?));
        successor.is_some_and(|node| !node.is_revision_2())
    }

    pub(super) fn check_empty_restart(&mut self, facts: &Facts) {
        let Some(mut restart) = self.empty_restart else { return };
        let must_appear_failed = self.must_appear_failed();
        // Keep resetting the wait for a replica while no quorum responds: the cluster is down and no election can
        // succeed.
        let is_present = |peer| self.is_responsive(facts, peer) || self.nodes[peer].is_displaced();
        if !must_appear_failed && !self.is_majority(is_present) {
            restart.since = facts.now;
        }
        let replicas = || self.nodes.replicas_of(MYSELF);
        let all_respond = replicas().all(|(peer, _)| self.is_responsive(facts, peer));
        let can_fail_over = self.is_majority(|peer| peer != MYSELF && self.is_responsive(facts, peer));
        let with_data =
            || replicas().filter(|(peer, node)| self.is_responsive(facts, *peer) && can_take_over(node, can_fail_over));
        let is_useless = all_respond && with_data().next().is_none();
        if restart.successor.is_none() && (all_respond || facts.now.since(restart.since) > CHOICE_MS) {
            let best = with_data().max_by_key(|(_, node)| (node.offset, node.is_revision_2()));
            restart = best.map_or(restart, |(peer, _)| EmptyRestart { since: facts.now, successor: Some(peer) });
        }
        let limit = match restart.successor {
            None => DISCOVERY_MS,
            Some(_) if must_appear_failed => ELECTION_MS + 2 * self.settings.node_timeout,
            Some(_) => ELECTION_MS,
        };
        if is_useless || facts.now.since(restart.since) > limit || !self.nodes.me().owns_slots() {
            self.log(Level::Warning, "No replica has taken over. This master continues with an empty dataset.");
            self.empty_restart = None;
            return;
        }
        self.empty_restart = Some(restart);
        if let Some(successor) = restart.successor.filter(|_| facts.now.since(restart.since) < limit - REQUEST_MS) {
            self.send(facts, To::Peers(vec![successor]), Body::ManualFailover);
        }
    }
}

/// Returns true if this replica has data and can be asked to take over. `can_fail_over` is true if the other voters
/// have a quorum without this master.
///
/// Redis and Valkey replicas are never chosen, because this node cannot know whether they would start an election. They
/// behave as they would with a Redis master.
fn can_take_over(replica: &Node, can_fail_over: bool) -> bool {
    let has_keys =
        |stamp: LeaseHeader| if stamp.is_revision_2 { stamp.has_keys } else { can_fail_over && replica.offset > 0 };
    replica.lease_header.is_some_and(has_keys) && !replica.flags.has(Flags::NO_FAILOVER)
}
