//! Taking a higher config epoch for a slot migration, without an election.
//!
//! A master that took an epoch unannounced and then failed could be replaced by a replica with the same or a lower
//! epoch. On its return it would take back all its slots, and the writes since the failover would be lost. The claim of
//! a target in a minority partition would likewise override the source's successor. The master therefore first raises
//! only the cluster's current epoch, and waits until a quorum has echoed it without having voted for a replica.
//!
//! For a key-by-key migration, the echoes of all its replicas suffice too. Its source accepts no more writes to the slot,
//! so only the target's own successor could be overridden.
//!
//! Invariant: an election that replaces a master after the consent has a higher epoch than the one that it takes here.
//!
//! Counterpart in Valkey: `clusterBumpConfigEpochWithoutConsensus`, which does not wait.

use std::collections::BTreeSet;

use redstart_base::millis::Millis;

use super::PING_INTERVAL_MS;
use crate::cluster::core::{Cluster, Facts, Via};
use crate::cluster::epoch::Ballot;
use crate::cluster::wire::{Body, LeaseHeader, Message};
use crate::cluster::{MYSELF, NodeId, Peer};

/// A config epoch that this master is about to take.
#[derive(Debug)]
pub(super) struct Reservation {
    ballot: Ballot,
    /// By how much the ballot's epoch exceeded all epochs before it.
    margin: u64,
    pinged_at: Millis,
    /// The replicas of this master that have passed the ballot's epoch.
    replicas: BTreeSet<Peer>,
    /// A key-by-key migration needs the epoch too, so the reservation outlasts the jobs.
    pub is_shared: bool,
}

impl Cluster {
    /// Returns true if this master's claim would override that of `other`, and no replica can have replaced it.
    fn outranks(&self, facts: &Facts, other: Option<NodeId>) -> bool {
        let (me, other) = (self.nodes.me(), other.and_then(|id| self.nodes.find(id)));
        self.may_take_epoch(facts) && other.is_some_and(|other| me.config_epoch > self.nodes[other].config_epoch)
    }

    /// Like `outranks`, but otherwise works towards a higher epoch. The caller repeats the call.
    pub(in crate::cluster) fn try_to_outrank(&mut self, facts: &Facts, other: Option<NodeId>) -> bool {
        let outranks = self.outranks(facts, other);
        if !outranks && !self.has_unsettled_handover() {
            self.try_to_take_epoch(facts, 1);
        }
        outranks
    }

    /// Works towards a config epoch that exceeds every known epoch by `margin`. Returns it once a quorum consents.
    pub(super) fn try_to_take_epoch(&mut self, facts: &Facts, margin: u64) -> Option<u64> {
        if !self.may_take_epoch(facts) {
            self.cancel_reservation();
            return None;
        }
        self.advance_reservation(facts, margin, false)
    }

    /// Like `try_to_take_epoch`, for a master that knows that it has not been replaced. Its replicas can also consent.
    pub(in crate::cluster) fn try_to_take_epoch_with_shard(&mut self, facts: &Facts) -> Option<u64> {
        if self.has_unsettled_handover() {
            return None;
        }
        let epoch = self.advance_reservation(facts, 1, self.is_followed_by_all_replicas(facts));
        if let Some(reservation) = &mut self.migrations.reservation {
            reservation.is_shared = true;
        }
        epoch
    }

    /// Returns true if a new epoch would also renew this node's claim to slots that it may have handed over.
    fn has_unsettled_handover(&self) -> bool {
        self.migrations.pausing().next().is_some()
    }

    pub(in crate::cluster) fn cancel_reservation(&mut self) {
        self.migrations.reservation = None;
    }

    fn advance_reservation(&mut self, facts: &Facts, margin: u64, replicas_suffice: bool) -> Option<u64> {
        // Another master may have overtaken the reservation.
        let taken = self.highest_config_epoch();
        let earlier = self.migrations.reservation.take();
        let is_valid =
            |it: &Reservation| it.ballot.epoch > taken && margin <= it.margin && self.is_ballot_current(&it.ballot);
        let mut reservation = earlier.filter(is_valid).unwrap_or_else(|| {
            let ballot = self.open_ballot(facts, margin);
            // A voter still votes in its current epoch, so it must move past the reserved one.
            self.new_epoch(1);
            let pinged_at = facts.now.plus(-PING_INTERVAL_MS);
            Reservation { ballot, margin, pinged_at, replicas: BTreeSet::new(), is_shared: false }
        });
        let replicas_consent = || self.nodes.replicas_of(MYSELF).all(|(peer, _)| reservation.replicas.contains(&peer));
        if self.has_consent(&reservation.ballot, |peer| peer == MYSELF) || replicas_suffice && replicas_consent() {
            // Only a current epoch above the reserved one keeps the voters from electing a replica in it.
            debug_assert!((taken + 1..self.current_epoch).contains(&reservation.ballot.epoch));
            self.claim_epoch(facts, reservation.ballot.epoch, false);
            return Some(reservation.ballot.epoch);
        }
        if facts.now.since(reservation.pinged_at) >= PING_INTERVAL_MS {
            reservation.pinged_at = facts.now;
            self.linked_peers(|_| true).into_iter().for_each(|peer| self.ping(facts, peer));
        }
        self.migrations.reservation = Some(reservation);
        None
    }

    /// Counts the answer to a ping as consent if its sender has passed the reserved epoch, and has not voted to replace
    /// this master. Redis and Valkey nodes do not report their votes.
    pub(super) fn record_echo(&mut self, via: Via, message: &Message) {
        let (Via::Outgoing(peer), Body::Pong(_)) = (via, &message.body) else { return };
        let needs_grant = self.has_voter_config() && self.nodes.me().owns_slots();
        let consents = |header: LeaseHeader| if needs_grant { header.is_granted } else { !header.needs_new_epoch };
        let Some(reservation) =
            self.migrations.reservation.as_mut().filter(|it| message.current_epoch > it.ballot.epoch)
        else {
            return;
        };
        if message.lease_header.is_none_or(consents) {
            reservation.ballot.consents.insert(peer);
        }
        if message.master == Some(self.nodes.me().id) {
            reservation.replicas.insert(peer);
        }
    }
}
