//! Write leases: a master accepts writes only while a quorum of the voters has granted it a lease.
//!
//! A ping doubles as a lease request, and its PONG carries the grant.
//!
//! Invariants: the master measures a lease from when it sent the request, and the voter measures its grant from when it
//! replied. A voter grants no lease for slots on which it has voted in a newer epoch.

use redstart_base::millis::Millis;

use super::{Grant, Rule};
use crate::cluster::core::{Cluster, Facts};
use crate::cluster::nodes::{MYSELF, Peer};
use crate::cluster::storage::Answer;
use crate::cluster::wire::{Body, LeaseHeader, Message};

impl Cluster {
    /// Decides whether this voter grants the write lease that a master requests in `ping`. Returns the lease header for
    /// the PONG.
    pub(in crate::cluster) fn handle_lease_request(
        &mut self,
        facts: &Facts,
        sender: Option<Peer>,
        ping: &Message,
    ) -> LeaseHeader {
        let request_time = ping.lease_header.map_or(0, |header| header.request_time);
        let is_acceptable = sender.is_some_and(|sender| self.accepts_claim(facts, sender, ping));
        let is_outvoted = |sender| self.has_voted_to_replace(facts, sender, ping.config_epoch, &ping.slots);
        let needs_new_epoch = (is_acceptable || !self.has_voter_config())
            && sender.is_some_and(is_outvoted)
            && !self.rule_disabled(Rule::GrantChecksVotes)
            && (self.storage.is_idle() || !self.rule_disabled(Rule::GrantChecksPendingVotes));
        let is_granted = is_acceptable && !needs_new_epoch;
        if let Some(sender) = sender {
            if is_granted {
                debug_assert!(
                    ping.config_epoch >= self.last_vote_epoch_for(&ping.slots)
                        || self.rule_disabled(Rule::GrantChecksVotes)
                        || self.rule_disabled(Rule::GrantChecksPendingVotes)
                );
                let grant = Grant { at: facts.now, request_time, slots: ping.slots.clone() };
                self.nodes[sender].grant_given = Some(grant);
                self.voters.candidate.has_granted_lease |= sender == self.shard_master();
            } else if ping.lease_header.is_some_and(|header| header.is_released) {
                self.revoke_grant(sender, request_time);
            }
        }
        let unanswered = sender.and_then(|sender| self.unanswered_request_time(sender));
        let request_time = unanswered.map_or(request_time, |time| time.min(request_time));
        LeaseHeader { request_time, is_granted, needs_new_epoch, ..self.build_lease_header(facts) }
    }

    /// Returns the time of the latest request of a candidate or proposer, if this node's answer waits for the disk. A
    /// PONG echoes no later time, because `request_status` would take that as a refusal.
    fn unanswered_request_time(&self, peer: Peer) -> Option<u64> {
        let node = &self.nodes[peer];
        let is_proposer = self.voters.promised_to == Some(node.id);
        let is_awaited = |answer: &Answer| match answer.body {
            Body::Vote => answer.epoch > node.config_epoch,
            _ => is_proposer,
        };
        let is_unanswered = self.storage.answers_to(node.id).any(is_awaited);
        (is_unanswered && !self.rule_disabled(Rule::PongShowsPendingAnswer)).then_some(node.consent_request_time)
    }

    /// Revokes the write lease that this voter granted to `master`, which has given it up. A lease that the master
    /// requested after giving up the old one is kept.
    fn revoke_grant(&mut self, master: Peer, request_time: u64) {
        let is_any = self.rule_disabled(Rule::ReleaseIsNewer);
        self.nodes[master].grant_given.take_if(|grant| grant.request_time < request_time || is_any);
    }

    fn accepts_claim(&self, facts: &Facts, sender: Peer, ping: &Message) -> bool {
        let Some(header) = ping.lease_header.filter(|header| !header.is_released) else { return false };
        let node = &self.nodes[sender];
        let is_owner = |slot| self.owners.of(slot) == Some(sender);
        // Grant no write lease to a master that does not answer this node's pings. Such a master will lose its lease
        // anyway, and renewing the lease would only delay the election of its successor.
        let is_recent = |at: Millis| facts.now.since(at) <= self.settings.node_timeout / 2;
        self.has_voter_config()
            && !self.is_awaiting_voter_config()
            && self.own_voter_id().is_some()
            && (header.config_version == self.voters.config.version || self.rule_disabled(Rule::GrantForSameConfig))
            && node.owns_slots()
            && ping.slots.iter().all(is_owner)
            && node.acked_ping_sent.is_some_and(is_recent)
    }

    /// Records the write lease, if any, that the voter `by` has granted to this master in a PONG.
    pub(in crate::cluster) fn record_grant(&mut self, by: Peer, header: &LeaseHeader, voter_epoch: u64) {
        let request_time = Millis(header.request_time as i64);
        self.nodes[by].echoed_ping_sent = Some(request_time);
        // Ignore a request for a new epoch unless the voter's epoch is above this master's config epoch. Otherwise each
        // late answer would start another election.
        self.nodes[by].needs_new_epoch = header.needs_new_epoch && voter_epoch > self.nodes.me().config_epoch;
        let is_released = self.voters.released_at.is_some_and(|at| request_time <= at)
            && !self.rule_disabled(Rule::ReleaseVoidsGrants);
        // Ignore a write lease granted under an older voter configuration. The voter may not know yet about the votes
        // and slot owners that come with the new configuration.
        let is_older =
            header.config_version < self.voters.config.version && !self.rule_disabled(Rule::ChangeClearsGrants);
        if header.is_granted && request_time >= self.stall_detector.started && !is_released && !is_older {
            let request_time = match () {
                _ if self.rule_disabled(Rule::GrantEchoesRequestTime) => self.nodes[by].pinged,
                _ if self.rule_disabled(Rule::LeaseFromRequestTime) => Some(self.stall_detector.last_tick),
                _ => Some(request_time),
            };
            self.nodes[by].grant_received = self.nodes[by].grant_received.max(request_time);
        }
    }

    /// Extends this master's write lease up to the time that a quorum of the voters has granted.
    pub(in crate::cluster) fn renew_lease_from_grants(&mut self, facts: &Facts) {
        // A node without slots holds no lease, so that an earlier one cannot cover the slots that it gains later.
        if !self.nodes.me().owns_slots() {
            self.state.writable_until = None;
            return;
        }
        let slots = self.owners.cached_slots_of(MYSELF);
        let is_own_good = self.nodes.me().config_epoch >= self.last_vote_epoch_for(&slots);
        let granted = |voter: &super::VoterId| match self.peer_of(voter)? {
            MYSELF => is_own_good.then_some(facts.now),
            peer => self.nodes[peer].grant_received,
        };
        if let Some(at) = self.voters.config.quorum_time(granted) {
            let until = Some(at.plus(self.settings.node_timeout));
            self.state.writable_until = self.state.writable_until.max(until);
        }
    }

    /// Gives up this master's write lease, so that a replica can take over. If the failover does not happen, the master
    /// must request a new lease.
    pub(in crate::cluster) fn release_lease(&mut self, facts: &Facts) {
        if self.has_voter_config() {
            self.voters.released_at = Some(facts.now);
            self.state.writable_until = None;
            self.nodes.iter_mut().for_each(|(_, node)| node.grant_received = None);
        } else {
            self.renew_lease(facts);
        }
    }

    /// Returns true while this master has given up its write lease and waits for a replica to take over. It requests no
    /// new lease meanwhile.
    pub(in crate::cluster) fn has_released_lease(&self) -> bool {
        self.manual_failover.is_paused() || self.may_have_old_data()
    }

    /// Requests a write lease from the voters at once if this master has less than half of one, so that writes wait for
    /// the replies instead of being rejected. Called when this node becomes a master with slots, or resumes after a
    /// manual failover.
    pub(in crate::cluster) fn request_lease(&mut self, facts: &Facts) {
        self.renew_lease(facts);
        let is_short = !self.may_write(facts.now.plus(self.settings.node_timeout / 2));
        if self.has_voter_config() && self.nodes.me().owns_slots() && is_short {
            self.state.writable_until = self.state.writable_until.max(Some(facts.now));
            for peer in self.linked_peers(|node| self.voters.config.has(node.id)) {
                self.ping(facts, peer);
            }
        }
    }

    /// Returns true if half of this master's write lease has passed without a renewal. The voters are then pinged at
    /// every tick.
    pub(in crate::cluster) fn is_lease_short(&self, facts: &Facts) -> bool {
        let is_needed = self.has_voter_config() && self.nodes.me().owns_slots() && !self.has_released_lease();
        is_needed && !self.may_write(facts.now.plus(self.settings.node_timeout / 2))
    }

    /// Records a CLUSTER FAILOVER TAKEOVER. If the voters then grant this node no write lease, the `fallback` module
    /// ends the voter configuration.
    pub(in crate::cluster) fn record_takeover(&mut self, facts: &Facts) {
        (self.voters.is_unconfirmed_takeover, self.voters.takeover_at) =
            (self.has_voter_config() || self.is_awaiting_voter_config(), Some(facts.now));
        self.release_lease(facts);
    }

    /// Returns true if this master has no write lease and must not take one yet. The voter configuration has just
    /// ended, and a replica that the old voters elected to replace this master may still hold a lease.
    pub(in crate::cluster) fn awaits_successor_lease(&self, facts: &Facts) -> bool {
        let is_leased = self.state.writable_until.is_some_and(|until| facts.now < until);
        let epoch = self.nodes.me().config_epoch.max(1);
        !is_leased
            && self.config_changed_recently(facts)
            && self.last_vote_epoch_for(&self.owners.slots_of(MYSELF)) > epoch
    }
}
