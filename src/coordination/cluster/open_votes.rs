//! Votes whose outcome is unknown, under the standard quorum of Redis.
//!
//! A candidate may have won although no other node has heard from it. Its claim can arrive at any later time, and would
//! then erase what the old master has written meanwhile. A vote therefore stays open, and denies the shard's other nodes
//! this voter's part of a write lease, until the voter learns one of these outcomes:
//!
//! - The candidate has won, or has given up.
//! - The master has won an election for its own slots in a higher epoch (reconfirmation), which overrides that claim.
//!
//! A winner accepts no write before a majority has answered it as a master, so a reconfirmation loses none.
//!
//! Invariants: a master's lease does not count the answer of a voter that has an open vote against it. A winner takes
//! the epoch in which a majority has voted for it.
//!
//! Counterpart in C Redis: none.

use std::fmt;

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::slots::SlotSet;

use super::NodeId;
use super::core::{Cluster, Facts};
use super::election::FORCED_VOTE_GAP_MS;
use super::manual_failover::TIMEOUT_MS;
use super::nodes::{MYSELF, Node, Peer};
use super::voters::Rule;
use super::wire::Message;

#[derive(Debug)]
pub(super) struct OpenVote {
    candidate: NodeId,
    epoch: u64,
    slots: SlotSet,
}

impl OpenVote {
    /// Parses `ID,EPOCH,SLOTS,SLOTS...`.
    pub fn parse(text: &[u8]) -> Option<OpenVote> {
        let words: Vec<&[u8]> = text.split(|b| *b == b',').collect();
        let [candidate, epoch, slots @ ..] = words.as_slice() else { return None };
        let (candidate, epoch) = (NodeId::parse(candidate)?, num::parse_u64(epoch)?);
        Some(OpenVote { candidate, epoch, slots: SlotSet::parse(slots)? })
    }
}

impl fmt::Display for OpenVote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.candidate, self.epoch, self.slots.to_string().replace(' ', ","))
    }
}

impl Node {
    /// Returns true for a node that neither reports its candidacy nor votes in a reconfirmation. Such a node runs
    /// Redis or Valkey.
    fn ignores_open_votes(&self) -> bool {
        self.cannot_pair()
    }
}

impl Cluster {
    /// Returns true if open votes decide about the lease of `master`. Otherwise no reconfirmation could succeed, so an
    /// open vote would stop the shard for as long as its candidate is away.
    pub(super) fn uses_open_votes(&self, master: Peer) -> bool {
        let takes_part = |node: &Node| node.owns_slots() || node.master == Some(master);
        !self.has_voter_config()
            && self.nodes.slot_owners().nth(1).is_some()
            && !self.nodes.iter().any(|(_, node)| takes_part(node) && node.ignores_open_votes())
    }

    /// Returns true if this replica must not count votes from its earlier ballots. It would win in an epoch that those
    /// voters do not know, and that a reconfirmation therefore need not exceed.
    pub(super) fn needs_votes_of_one_epoch(&self) -> bool {
        self.uses_open_votes(self.shard_master()) && !self.rule_disabled(Rule::VotesCountForOneEpoch)
    }

    /// Returns true if this node's latest vote on the slots of `master` is open and was for the sender, which needs it
    /// again in each new epoch.
    pub(super) fn may_repeat_vote(&self, master: Peer, request: &Message) -> bool {
        let latest = self.open_votes.iter().rfind(|vote| vote.slots.intersects(&request.slots));
        latest.is_some_and(|vote| vote.candidate == request.sender) && self.uses_open_votes(master)
    }

    /// Records this node's vote for the request of `candidate`.
    pub(super) fn open_vote(&mut self, candidate: Peer, request: &Message) {
        if !self.nodes[candidate].ignores_open_votes() && !self.rule_disabled(Rule::VoteStaysOpen) {
            let (candidate, epoch, slots) = (request.sender, self.current_epoch, request.slots.clone());
            self.open_votes.retain(|vote| vote.candidate != candidate);
            self.open_votes.push(OpenVote { candidate, epoch, slots });
        }
    }

    /// Closes the vote for the sender if its message shows that it has given up.
    pub(super) fn close_lost_vote(&mut self, message: &Message) {
        // A message from before the request has a lower current epoch.
        let is_lost = |vote: &OpenVote| {
            vote.candidate == message.sender
                && message.current_epoch >= vote.epoch
                && message.config_epoch < vote.epoch
                && !message.lease_header.is_some_and(|header| header.is_candidate)
        };
        if let Some(index) = self.open_votes.iter().position(is_lost) {
            self.open_votes.remove(index);
            self.save_later();
        }
    }

    /// Returns true if the candidate's claim could still override an owner.
    fn is_undecided(&self, vote: &OpenVote) -> bool {
        let is_exposed = |(peer, node): (Peer, &Node)| {
            node.config_epoch < vote.epoch && self.owners.slots_of(peer).intersects(&vote.slots)
        };
        self.nodes.find(vote.candidate).is_some() && self.nodes.slot_owners().any(is_exposed)
    }

    pub(super) fn close_decided_votes(&mut self) {
        let mut votes = std::mem::take(&mut self.open_votes);
        votes.retain(|vote| self.is_undecided(vote));
        self.open_votes = votes;
    }

    /// Returns the variables for nodes.conf. The voter state file would cost each vote a second fsync.
    pub(super) fn open_vote_vars(&self) -> String {
        self.open_votes.iter().filter(|vote| self.is_undecided(vote)).map(|vote| format!(" openVote {vote}")).collect()
    }

    /// Returns true if this node has an open vote for `candidate`. It then pings the candidate at every tick.
    pub(super) fn awaits_outcome_of(&self, candidate: NodeId) -> bool {
        self.open_votes.iter().any(|vote| vote.candidate == candidate)
    }

    /// Returns the candidates of the open votes that may override the claim of `master` to `slots`.
    pub(super) fn rivals_of(&self, master: Peer, config_epoch: u64, slots: &SlotSet) -> impl Iterator<Item = &Node> {
        let votes =
            self.open_votes.iter().filter(move |vote| vote.epoch > config_epoch && vote.slots.intersects(slots));
        let candidates = votes.filter_map(|vote| self.nodes.find(vote.candidate));
        candidates.filter(move |peer| *peer != master).map(|peer| &self.nodes[peer])
    }

    /// Returns true if this master has an open vote for another node of its shard.
    pub(super) fn has_voted_for_rival(&self) -> bool {
        !self.open_votes.is_empty()
            && self.uses_open_votes(MYSELF)
            && self.rivals_of(MYSELF, self.nodes.me().config_epoch, &self.owners.slots_of(MYSELF)).next().is_some()
    }

    /// Returns true if a rival of `master` responds and is still within the time limit of its manual failover.
    fn has_running_rival(&self, facts: &Facts, master: Peer, slots: &SlotSet) -> bool {
        let is_within = |at: Option<Millis>, ms: i64| at.is_some_and(|at| facts.now.since(at) <= ms);
        self.rivals_of(master, self.nodes[master].config_epoch, slots).any(|rival| {
            !rival.has_unforced_request
                && is_within(rival.failover_requested_at, TIMEOUT_MS)
                && is_within(rival.data_received, FORCED_VOTE_GAP_MS)
        })
    }

    /// Returns true if the masters that satisfy `consents` include one of every majority that can give a rival its
    /// lease. This master does not count, because a rival that has won counts itself in this master's place.
    pub(super) fn excludes_rivals(&self, consents: impl Fn(Peer) -> bool) -> bool {
        let others = self.nodes.slot_owners().filter(|(peer, _)| *peer != MYSELF);
        let undecided = others.filter(|(peer, node)| !consents(*peer) && !node.is_displaced()).count();
        undecided + 1 < self.nodes.quorum() || self.rule_disabled(Rule::ReconfirmationExcludesRivals)
    }

    /// Returns true if this master, or one that responds, has an open vote against this master.
    pub(super) fn meets_open_vote(&self, facts: &Facts) -> bool {
        let refuses = |(peer, node): (Peer, &Node)| node.needs_new_epoch && self.is_responsive(facts, peer);
        self.nodes.me().owns_slots()
            && (self.has_voted_for_rival() || self.nodes.slot_owners().any(refuses) && self.uses_open_votes(MYSELF))
    }

    /// Returns the replica that may have replaced this master, if this master has voted for it or has no other.
    pub(super) fn possible_winner(&self) -> Option<NodeId> {
        let (slots, mut replicas) = (self.owners.slots_of(MYSELF), self.nodes.replicas_of(MYSELF));
        let only_replica = replicas.next().filter(|_| replicas.next().is_none()).map(|(_, node)| node);
        self.rivals_of(MYSELF, self.nodes.me().config_epoch, &slots).last().or(only_replica).map(|node| node.id)
    }

    /// Starts or continues this master's reconfirmation, if a voter has an open vote against it.
    pub(super) fn run_reconfirmation(&mut self, facts: &Facts) {
        if self.pending_claim.is_some() {
            return;
        }
        if !self.meets_open_vote(facts) || self.has_released_lease() || self.is_awaiting_voter_config() {
            return self.reset_candidate();
        }
        // An attempt that cannot succeed would only overtake the epochs of other elections.
        let may_win = !self.is_bus_suspended(facts)
            && self.excludes_rivals(|peer| self.is_responsive(facts, peer))
            && !self.has_running_rival(facts, MYSELF, &self.owners.slots_of(MYSELF));
        if may_win && self.reserve_epochs(facts) {
            self.request_votes_from_voters(facts, false);
        }
    }

    /// Returns the reason why this node must not vote in the reconfirmation of `master` now, if any.
    pub(super) fn reconfirmation_refusal(
        &self,
        facts: &Facts,
        master: Peer,
        request: &Message,
    ) -> Option<&'static str> {
        if request.lease_header.is_none_or(|header| header.config_version != self.voters.config.version) {
            return Some("the candidate and this node do not have the same voter set yet");
        }
        let is_recent = |(at, _): (Millis, Peer)| facts.now.since(at) <= self.election_ms();
        let is_contested = self.nodes[master].failover_vote.is_some_and(is_recent)
            || self.has_running_rival(facts, master, &request.slots);
        is_contested.then_some("the election of one of its replicas may still succeed")
    }
}
