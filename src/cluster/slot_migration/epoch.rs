//! Taking a higher config epoch for a slot migration, without an election.
//!
//! A master that took an epoch unannounced and then failed could be replaced by a replica with the same or a lower
//! epoch. On its return it would take back all its slots, and the writes since the failover would be lost. The claim of
//! a target in a minority partition would likewise override the source's successor. The master therefore first raises
//! only the cluster's current epoch, and waits until a quorum has echoed it.
//!
//! Invariant: every election that succeeds after a master has taken an epoch here has a higher epoch.
//!
//! Counterpart in Valkey: `clusterBumpConfigEpochWithoutConsensus`, which does not wait.

use super::{PING_INTERVAL_MS, State};
use crate::base::millis::Millis;
use crate::cluster::core::{Cluster, Facts};
use crate::cluster::wire::Message;
use crate::cluster::{MYSELF, NodeId};

/// A config epoch that this master is about to take.
#[derive(Debug)]
pub(super) struct Reservation {
    epoch: u64,
    /// By how much `epoch` exceeded all epochs before it.
    margin: u64,
    /// The nodes whose current epoch is known to be higher.
    echoed: Vec<NodeId>,
    pinged_at: Millis,
}

impl Cluster {
    /// Returns true if this master's claim would override that of `other`, and no replica can have replaced it.
    fn outranks(&self, facts: &Facts, other: Option<NodeId>) -> bool {
        let (me, other) = (self.nodes.me(), other.and_then(|id| self.nodes.find(id)));
        let is_current = !me.owns_slots() || self.may_write(facts.now);
        is_current && other.is_some_and(|other| me.config_epoch > self.nodes[other].config_epoch)
    }

    /// Like `outranks`, but otherwise works towards a higher epoch. The caller repeats the call.
    pub(super) fn try_to_outrank(&mut self, facts: &Facts, other: Option<NodeId>) -> bool {
        // A new epoch would also renew this node's claim to slots whose handover is not settled.
        let is_unsettled =
            self.migrations.active.iter().any(|job| matches!(job.state, State::Granted | State::Claimed));
        self.outranks(facts, other) || !is_unsettled && self.try_to_take_epoch(facts, 1)
    }

    /// Works towards a config epoch that exceeds every known epoch by `margin`. Returns true once this node has it.
    pub(super) fn try_to_take_epoch(&mut self, facts: &Facts, margin: u64) -> bool {
        if self.nodes.me().owns_slots() && !self.may_write(facts.now) {
            self.migrations.reservation = None;
            return false;
        }
        // Another master may have overtaken the reservation.
        let taken = self.nodes.iter().map(|(_, node)| node.config_epoch).max().unwrap_or(0);
        let highest = taken.max(self.current_epoch);
        let is_valid = |it: &Reservation| it.epoch > taken && margin <= it.margin;
        let mut reservation = self.migrations.reservation.take().filter(is_valid).unwrap_or_else(|| {
            self.current_epoch = highest + margin + 1;
            let pinged_at = facts.now.plus(-PING_INTERVAL_MS);
            Reservation { epoch: highest + margin, margin, echoed: Vec::new(), pinged_at }
        });
        let has_echoed = |peer| peer == MYSELF || reservation.echoed.contains(&self.nodes[peer].id);
        if self.is_majority(has_echoed) {
            self.nodes.me_mut().config_epoch = reservation.epoch;
            self.save_now();
            self.broadcast_pong(facts, |_| true);
            return true;
        }
        if facts.now.since(reservation.pinged_at) >= PING_INTERVAL_MS {
            reservation.pinged_at = facts.now;
            self.linked_peers(|_| true).into_iter().for_each(|peer| self.ping(facts, peer));
        }
        self.migrations.reservation = Some(reservation);
        false
    }

    pub(super) fn record_echo(&mut self, message: &Message) {
        if let Some(reservation) = &mut self.migrations.reservation
            && message.current_epoch > reservation.epoch
            && !reservation.echoed.contains(&message.sender)
        {
            reservation.echoed.push(message.sender);
        }
    }
}
