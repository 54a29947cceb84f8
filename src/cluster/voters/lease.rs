//! Leases: a master writes only as long as a majority of the list has let it.
//!
//! *Duty:* what this node lets others do, and until when it may write itself. *Does not know:* elections.
//! *Invariants:* a lease is counted from when the question was sent, what was allowed from when the answer was. Nobody is
//! allowed anything whose slots have been voted about in a newer epoch.

use super::{Grant, Rule};
use crate::base::millis::Millis;
use crate::cluster::core::{Cluster, Facts};
use crate::cluster::nodes::{MYSELF, Peer};
use crate::cluster::wire::{Message, Stamp};

impl Cluster {
    /// The stamp of the answer to a ping.
    pub(in crate::cluster) fn answer_stamp(&mut self, facts: &Facts, sender: Option<Peer>, ping: &Message) -> Stamp {
        let asked = ping.stamp.map_or(0, |stamp| stamp.time);
        let is_acceptable = sender.is_some_and(|sender| self.accepts_claim(facts, sender, ping));
        let needs_new_epoch =
            is_acceptable && ping.config_epoch < self.voted_about(&ping.slots) && !self.lacks(Rule::GrantKnowsVotes);
        let is_granted = is_acceptable && !needs_new_epoch;
        if let Some(sender) = sender {
            if is_granted {
                let grant = Grant { at: facts.now, asked, slots: ping.slots.clone() };
                self.nodes[sender].granted = Some(grant);
            } else if ping.stamp.is_some_and(|stamp| stamp.is_released) {
                self.take_back(sender, asked);
            }
        }
        Stamp { time: asked, is_granted, needs_new_epoch, ..self.stamp(facts) }
    }

    /// The master has stopped, and asks for nothing that it was allowed before.
    fn take_back(&mut self, master: Peer, asked: u64) {
        let is_any = self.lacks(Rule::ReleaseIsNewer);
        self.nodes[master].granted.take_if(|grant| grant.asked < asked || is_any);
    }

    fn accepts_claim(&self, facts: &Facts, sender: Peer, ping: &Message) -> bool {
        let Some(stamp) = ping.stamp.filter(|stamp| !stamp.is_released) else { return false };
        let node = &self.nodes[sender];
        let is_owner = |slot| self.owners.of(slot) == Some(sender);
        // One that hears nobody stops anyway, and its successor has to wait less.
        let hears = |at: Millis| facts.now.since(at) <= self.settings.node_timeout / 2;
        self.has_list()
            && !self.is_behind()
            && self.own_seat().is_some()
            && (stamp.list == self.voters.list.number || self.lacks(Rule::GrantForSameList))
            && node.is_voter()
            && ping.slots.iter().all(is_owner)
            && node.reached.is_some_and(hears)
    }

    /// A node has answered a ping, and said whether this one may write.
    pub(in crate::cluster) fn note_grant(&mut self, by: Peer, stamp: &Stamp) {
        let asked = Millis(stamp.time as i64);
        self.nodes[by].needs_new_epoch = stamp.needs_new_epoch;
        let is_released =
            self.voters.released_at.is_some_and(|at| asked <= at) && !self.lacks(Rule::ReleaseVoidsAnswers);
        // Whoever has said so before he had the list may not know what it hands on.
        let is_older = stamp.list < self.voters.list.number && !self.lacks(Rule::ListEmptiesGrants);
        if stamp.is_granted && asked >= self.watch.started && !is_released && !is_older {
            let asked = match () {
                _ if self.lacks(Rule::AnswerTellsQuestion) => self.nodes[by].pinged,
                _ if self.lacks(Rule::LeaseFromQuestion) => Some(self.watch.looked),
                _ => Some(asked),
            };
            self.nodes[by].grant = self.nodes[by].grant.max(asked);
        }
    }

    /// Until when the list lets this node write.
    pub(in crate::cluster) fn renew_listed_lease(&mut self, facts: &Facts) {
        let slots = self.owners.claim_of(MYSELF);
        let is_own_good = self.nodes.me().config_epoch >= self.voted_about(&slots);
        let granted = |seat: &super::Seat| match self.peer_of(seat)? {
            MYSELF => is_own_good.then_some(facts.now),
            peer => self.nodes[peer].grant,
        };
        if let Some(at) = self.voters.list.since(granted) {
            let until = Some(at.plus(self.settings.node_timeout));
            self.state.writable_until = self.state.writable_until.max(until);
        }
    }

    /// This master has stopped for its successor. If nothing comes of it, it asks anew.
    pub(in crate::cluster) fn release_lease(&mut self, facts: &Facts) {
        if self.has_list() {
            self.voters.released_at = Some(facts.now);
            self.state.writable_until = None;
            self.nodes.iter_mut().for_each(|(_, node)| node.grant = None);
        }
    }

    /// Returns true while this master waits for a replica to take over, and asks for no lease.
    pub(in crate::cluster) fn has_released_lease(&self) -> bool {
        self.handover.is_paused() || self.has_restarted_empty()
    }

    /// This node has become a master with slots, or resumes after a manual failover. If it has no lease it asks the voters
    /// now, and writes wait for the replies instead of being refused.
    pub(in crate::cluster) fn request_lease(&mut self, facts: &Facts) {
        self.renew_lease(facts);
        if self.has_list() && self.nodes.me().is_voter() && !self.may_write(facts.now) {
            self.state.writable_until = Some(facts.now);
            for peer in self.linked(|node| self.voters.list.has(node.id)) {
                self.ping(facts, peer);
            }
        }
    }

    /// Returns true if the voters should be asked at every tick, because half of the lease has passed without a renewal.
    pub(in crate::cluster) fn is_lease_short(&self, facts: &Facts) -> bool {
        let is_needed = self.has_list() && self.nodes.me().is_voter() && !self.has_released_lease();
        is_needed && !self.may_write(facts.now.plus(self.settings.node_timeout / 2))
    }

    /// Records CLUSTER FAILOVER TAKEOVER: if the voters grant no lease, `fallback` ends the voter set.
    pub(in crate::cluster) fn record_takeover(&mut self, facts: &Facts) {
        (self.voters.unvoted, self.voters.takeover_at) = (self.has_list() || self.is_behind(), Some(facts.now));
        self.release_lease(facts);
    }

    /// The list has just ended, and this master has no lease. A replica that was voted for in its place may still
    /// have one.
    pub(in crate::cluster) fn awaits_others(&self, facts: &Facts) -> bool {
        let is_leased = self.state.writable_until.is_some_and(|until| facts.now < until);
        let epoch = self.nodes.me().config_epoch.max(1);
        !is_leased && self.has_just_stored(facts) && self.voted_about(&self.owners.slots_of(MYSELF)) > epoch
    }
}
