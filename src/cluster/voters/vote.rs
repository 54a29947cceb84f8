//! Elections by the list: a replica, or a master that was not heard for long, asks for the slots of its shard.
//!
//! *Duty:* when this node stands, when it votes, what it does with a majority. *Does not know:* how the list changes.
//! *Invariants:* one vote in an epoch, on disk before it leaves; nobody gets a vote for slots that somebody else may still
//! write, as far as the voter has allowed it. *Counterpart in C Redis:* `clusterHandleSlaveFailover`.

use std::collections::BTreeMap;

use super::{Grant, Number, Rule};
use crate::base::millis::Millis;
use crate::cluster::NodeId;
use crate::cluster::core::{Action, Cluster, Facts, Level, To};
use crate::cluster::election::FORCED_VOTE_GAP_MS;
use crate::cluster::nodes::{MYSELF, Peer};
use crate::cluster::slots::SlotSet;
use crate::cluster::wire::{Body, Message, Stamp};

/// Without a majority the next epoch follows after so long, and some more.
const EPOCH_MS: i64 = 200;
const EPOCH_RANDOM_MS: u64 = 200;
/// The first epochs in vain double it. A vote is on disk before it leaves, and where that takes longer than an epoch lasts,
/// all votes would come too late for ever.
const DOUBLINGS: u32 = 3;
/// Better replicas begin earlier. Their lead must outlast the voters' last grants, which are up to one ping interval younger
/// than the replicas' last contact with the master.
const DELAY_PER_RANK_MS: i64 = 1_000;

/// This node stands for its shard.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    begins: Option<Millis>,
    epoch: u64,
    epoch_at: Option<Millis>,
    epoch_ends: Option<Millis>,
    /// Epochs until now.
    attempts: u32,
    list: Number,
    /// This master asks while it holds a lease. No other node can write then, so the voters need not wait, but their votes
    /// count only while the lease lasts.
    relies_on_lease: bool,
    /// Who has voted, and when he was asked.
    votes: BTreeMap<Peer, Millis>,
    obstacle: Option<&'static str>,
}

impl Cluster {
    pub(in crate::cluster) fn stand_by_list(&mut self, facts: &Facts) {
        let shard = self.shard_master();
        if !self.wants_votes(facts, shard) {
            self.voters.candidate = Candidate::default();
            return;
        }
        let is_ordered = self.handover.may_begin();
        let obstacle = if shard == MYSELF { None } else { self.obstacle(facts, is_ordered) };
        if let Some(obstacle) = obstacle {
            if self.voters.candidate.obstacle.replace(obstacle) != Some(obstacle) {
                self.log(Level::Warning, format!("Currently unable to failover: {obstacle}"));
            }
            return;
        }
        let limit = self.settings.node_timeout;
        let is_heard = |at: Option<Millis>| at.is_some_and(|at| facts.now.since(at) <= limit);
        if self.is_behind()
            || !self.is_majority(|peer| self.has_say(peer) && (peer == MYSELF || is_heard(self.nodes[peer].heard)))
        {
            return;
        }
        let begins = match self.voters.candidate.begins {
            Some(begins) => begins,
            None => {
                let rank = if shard == MYSELF || is_ordered { 0 } else { self.rank(facts, shard) };
                let begins = facts.now.plus(rank as i64 * (DELAY_PER_RANK_MS + self.grants_end() - limit));
                self.voters.candidate.begins = Some(begins);
                begins
            }
        };
        if facts.now >= begins {
            self.ask_the_list(facts, is_ordered);
        }
    }

    pub(in crate::cluster) fn end_candidature(&mut self) {
        self.voters.candidate = Candidate::default();
    }

    /// Returns true if this replica should replace its master, or this master needs a new epoch to get its lease back.
    fn wants_votes(&self, facts: &Facts, shard: Peer) -> bool {
        let limit = self.settings.node_timeout;
        let is_late = |at: Millis| facts.now.since(at) > limit;
        if shard == MYSELF && self.has_released_lease() {
            return false;
        }
        if shard == MYSELF && self.nodes.me().is_voter() && !self.is_mute(facts) && self.is_outvoted(facts) {
            return !self.supports_other(facts, 2 * FORCED_VOTE_GAP_MS);
        }
        if self.nodes[shard].slots == 0 || !is_late(self.watch.started) || self.is_mute(facts) {
            return self.nodes[shard].slots > 0 && self.handover.may_begin();
        }
        if shard == MYSELF {
            // A last resort, and needed for voters of revision 1, which do not say why they refuse. On a slow disk an earlier
            // election would only delay the grants.
            let expired_at = self.state.writable_until.unwrap_or(self.watch.started);
            return facts.now.since(expired_at) > 3 * limit;
        }
        // A new master may not have been pinged for long, because it was a replica.
        let has_timed_out = self.nodes[shard].reached.is_none_or(is_late) && !self.is_responsive(facts, shard);
        self.handover.may_begin() || has_timed_out && !self.supports_other(facts, self.grants_end())
    }

    /// Returns true if this node has voted within `ms` for another node of its shard. If it stood too, each might end up
    /// with the other's vote and without its own.
    fn supports_other(&self, facts: &Facts, ms: i64) -> bool {
        let (own, slots) = (self.nodes.me().id, self.owners.slots_of(self.shard_master()));
        let is_for_other = |(at, whom): (Millis, NodeId)| whom != own && facts.now.since(at) <= ms;
        self.voters.voted.iter().any(|voted| voted.last.is_some_and(is_for_other) && voted.slots.meets(&slots))
    }

    /// Returns true if a voter has voted on this master's slots in an election that had no winner. That voter grants no
    /// lease until the master has won a newer epoch.
    fn is_outvoted(&self, facts: &Facts) -> bool {
        let refuses = |peer: Peer| match peer {
            MYSELF => self.nodes.me().config_epoch < self.voted_about(&self.owners.slots_of(MYSELF)),
            _ => self.nodes[peer].needs_new_epoch && self.is_responsive(facts, peer),
        };
        self.voters.list.all().filter_map(|seat| self.peer_of(seat)).any(refuses)
    }

    fn ask_the_list(&mut self, facts: &Facts, is_ordered: bool) {
        let candidate = &self.voters.candidate;
        let is_over = candidate.epoch_ends.is_none_or(|at| facts.now >= at);
        let is_leased = self.nodes.me().is_voter() && self.may_write(facts.now);
        if is_over || self.is_for_another_list() {
            self.current_epoch += 1;
            let lasts = EPOCH_MS + self.rng.below(EPOCH_RANDOM_MS) as i64;
            let candidate = &mut self.voters.candidate;
            let ends = facts.now.plus(lasts << candidate.attempts.min(DOUBLINGS));
            candidate.attempts += 1;
            (candidate.epoch, candidate.epoch_at, candidate.epoch_ends) =
                (self.current_epoch, Some(facts.now), Some(ends));
            candidate.list = self.voters.list.number;
            candidate.relies_on_lease = is_leased;
            candidate.votes.clear();
            self.log(Level::Notice, format!("Starting a failover election for epoch {}.", self.current_epoch));
            self.save_now();
        }
        let peers = self.linked(|node| self.voters.list.has(node.id));
        let mut request = self.message(facts, Body::VoteRequest);
        request.is_forced = is_ordered || self.voters.candidate.relies_on_lease;
        request.current_epoch = self.voters.candidate.epoch;
        self.act(Action::Send(To::Peers(peers), request));
        self.count_votes(facts);
    }

    /// Votes that were given for one list do not count for the next.
    fn is_for_another_list(&self) -> bool {
        self.voters.candidate.list != self.voters.list.number && !self.lacks(Rule::VotesCountForOneList)
    }

    /// A node asks for the slots of its shard.
    pub(in crate::cluster) fn on_listed_request(&mut self, facts: &Facts, candidate: Peer, message: &Message) {
        if self.own_seat().is_none() || self.is_mute(facts) {
            return;
        }
        if let Some(reason) = self.refusal_by_list(facts, candidate, message) {
            let text = format!("Failover auth denied to {}: {reason}", self.nodes[candidate].shown());
            return self.log(Level::Debug, text);
        }
        let asked = message.stamp.map_or(0, |stamp| stamp.time);
        self.vote(facts, candidate, message.current_epoch, &message.slots, asked);
        let text =
            format!("Failover auth granted to {} for epoch {}", self.nodes[candidate].shown(), message.current_epoch);
        self.log(Level::Notice, text);
        let mut vote = self.message(facts, Body::Vote);
        vote.stamp = Some(Stamp { time: asked, is_granted: true, ..self.stamp(facts) });
        vote.current_epoch = message.current_epoch;
        self.act(Action::Send(To::Peers(vec![candidate]), vote));
    }

    fn vote(&mut self, facts: &Facts, candidate: Peer, epoch: u64, slots: &SlotSet, asked: u64) {
        self.last_vote_epoch = epoch;
        let id = self.nodes[candidate].id;
        self.remember_vote(epoch, slots, Some((facts.now, id)));
        // A vote is the first thing that the successor is allowed.
        self.nodes[candidate].granted = Some(Grant { at: facts.now, asked, slots: slots.clone() });
        if self.lacks(Rule::VoteOnDiskFirst) {
            return self.save_later();
        }
        self.save_now();
    }

    fn refusal_by_list(&self, facts: &Facts, candidate: Peer, message: &Message) -> Option<&'static str> {
        let differs = |stamp: Stamp| stamp.list != self.voters.list.number && !self.lacks(Rule::VoteForSameList);
        if self.is_behind() || message.stamp.is_none_or(differs) {
            return Some("one of both does not have the list of voters yet");
        }
        let slots = &message.slots;
        let is_newer = |owner: Peer| owner != candidate && self.nodes[owner].config_epoch > message.config_epoch;
        if slots.iter().any(|slot| self.owners.of(slot).is_some_and(is_newer)) && !self.lacks(Rule::VoteForNewestOwner)
        {
            return Some("a slot that it claims has a newer owner");
        }
        // Who gives way has not asked in this epoch himself.
        let stands = candidate != MYSELF && self.voters.candidate.epoch_at.is_some();
        if stands && !message.is_forced && self.owners.slots_of(self.shard_master()).meets(slots) {
            let own = (self.told_offset(facts), self.nodes.me().id);
            if (message.offset, message.sender) < own {
                return Some("this node has more of the data");
            }
        }
        let id = self.nodes[candidate].id;
        self.refusal_of_epoch(message.current_epoch).or_else(|| self.must_wait(facts, id, slots, message.is_forced))
    }

    pub(super) fn refusal_of_epoch(&self, epoch: u64) -> Option<&'static str> {
        if epoch < self.current_epoch {
            return Some("its epoch is not the current one");
        }
        let has_voted = epoch <= self.last_vote_epoch && !self.lacks(Rule::OneVoteInAnEpoch);
        has_voted.then_some("already voted for this epoch")
    }

    /// Who decided until then may have let somebody write.
    pub(in crate::cluster) fn has_just_stored(&self, facts: &Facts) -> bool {
        let is_fresh = |at: Millis| facts.now.since(at) <= self.grants_end();
        self.voters.stored_at.is_some_and(is_fresh) && !self.lacks(Rule::VoteWaitsAfterList)
    }

    /// Returns the reason why another node may still write these slots. A forced request does not wait for leases.
    fn must_wait(&self, facts: &Facts, candidate: NodeId, slots: &SlotSet, is_forced: bool) -> Option<&'static str> {
        let limit = if is_forced { FORCED_VOTE_GAP_MS } else { self.grants_end() };
        let is_fresh = |at: Millis| facts.now.since(at) <= limit;
        let has_won = |id: NodeId| self.nodes.find(id).is_some_and(|peer| self.owners.slots_of(peer).meets(slots));
        let is_other =
            |(at, whom): (Millis, NodeId)| whom != candidate && is_fresh(at) && !(is_forced && has_won(whom));
        if self.voters.voted.iter().any(|voted| voted.last.is_some_and(is_other) && voted.slots.meets(slots)) {
            return Some("already voted for a successor of this master a moment ago");
        }
        if is_forced {
            return None;
        }
        let has_started = is_fresh(self.watch.started) && !self.lacks(Rule::VoteWaitsAfterStart);
        if has_started || self.no_vote_until.is_some_and(|until| facts.now < until) {
            return Some("this node has just started");
        }
        if self.has_just_stored(facts) {
            return Some("this node has just got its list of voters");
        }
        let counts = !self.lacks(Rule::VoteWaitsForGrants);
        let may_write = |grant: &Grant| is_fresh(grant.at) && grant.slots.meets(slots) && counts;
        let mut others = self.nodes.iter().filter(|(_, node)| node.id != candidate);
        if others.any(|(_, node)| node.granted.as_ref().is_some_and(may_write)) {
            return Some("its master had an answer from this node a moment ago, and may still write");
        }
        let is_own = self.nodes.me().id != candidate && self.owners.slots_of(MYSELF).meets(slots);
        let may_write = self.may_write(facts.now) && !self.lacks(Rule::VoteWaitsForOwnLease);
        (is_own && may_write).then_some("this node may write these slots itself")
    }

    pub(in crate::cluster) fn on_listed_vote(&mut self, facts: &Facts, by: Peer, message: &Message) {
        let Some(stamp) = message.stamp else { return };
        let asked = Millis(stamp.time as i64);
        // Who has no list yet votes by another rule.
        let is_answer = stamp.is_granted && self.voters.candidate.epoch_at.is_some_and(|at| asked >= at);
        if is_answer && message.current_epoch == self.voters.candidate.epoch {
            self.nodes[by].stamp = Some(stamp);
            self.voters.candidate.votes.insert(by, asked);
            self.count_votes(facts);
        }
    }

    /// With all others that it takes, this node votes for itself, by the same rules.
    fn count_votes(&mut self, facts: &Facts) {
        let (epoch, shard) = (self.voters.candidate.epoch, self.shard_master());
        let votes = &self.voters.candidate.votes;
        let has_voted =
            |seat: &super::Seat| self.peer_of(seat).is_some_and(|peer| peer == MYSELF || votes.contains_key(&peer));
        let relies_on_lease = self.voters.candidate.relies_on_lease;
        let has_lost_lease = relies_on_lease && !self.may_write(facts.now);
        if self.is_for_another_list() || has_lost_lease || !self.voters.list.agrees(has_voted) {
            return;
        }
        let slots = self.owners.slots_of(shard);
        if self.own_seat().is_some() {
            let own = self.nodes.me().id;
            let has_others = |seat: &super::Seat| self.peer_of(seat).is_some_and(|peer| votes.contains_key(&peer));
            let refusal = self
                .refusal_of_epoch(epoch)
                .or_else(|| self.must_wait(facts, own, &slots, relies_on_lease || self.handover.may_begin()));
            match refusal {
                Some(_) if !self.voters.list.agrees(has_others) => return,
                Some(_) => {}
                None => self.vote(facts, MYSELF, epoch, &slots, facts.now.0 as u64),
            }
        }
        let votes = std::mem::take(&mut self.voters.candidate).votes;
        if shard == MYSELF {
            self.log(Level::Notice, format!("The voters have confirmed this master in epoch {epoch}."));
            self.nodes.me_mut().config_epoch = epoch;
            self.save_now();
        }
        for (peer, node) in self.nodes.iter_mut() {
            node.grant = votes.get(&peer).copied().or(node.grant);
            node.needs_new_epoch = false;
        }
        if shard == MYSELF {
            self.update_state(facts);
            self.tell(facts, |_| true);
        } else {
            self.log(Level::Notice, "Failover election won: I'm the new master.");
            self.state.writable_until = None;
            self.take_over(facts, epoch);
        }
    }
}
