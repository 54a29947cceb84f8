//! Voters: a list of nodes who decide, so that a cluster of one or two masters can replace one that is lost.
//!
//! *Duty:* the state ([`Voters`]) and which rule is in force: the quorum of a voter set, or without one that of the masters
//! with slots. `lease` decides which master may write, `vote` which replica takes over, `wanted` which set fits, `change` how
//! it comes into force, `fallback` what happens without a quorum, and `file` what is on disk.
//! *Does not know:* slots beyond sets of them. *Invariants:* a voter persists each decision before it replies; a change of
//! the set needs a majority of the old and of the new one, except in `fallback`. *Counterpart in C Redis:* none.

mod change;
mod fallback;
mod file;
mod lease;
mod list;
mod rule;
mod vote;
mod wanted;

use super::NodeId;
use super::core::{Cluster, Facts, To};
use super::nodes::{MYSELF, Peer};
use super::slots::SlotSet;
use super::wire::{Body, Message, Stamp, Word};
use crate::base::millis::Millis;
use crate::base::rng::Rng;

pub use file::Lost;
pub use list::{List, Number, Policy, Seat};
pub use rule::Rule;
pub use wanted::NoList;

#[derive(Debug, Default)]
pub struct Voters {
    /// Made with the file.
    pub token: u32,
    pub list: List,
    voted: Vec<Voted>,
    /// This node was promoted by CLUSTER FAILOVER TAKEOVER and has not held a lease since.
    unvoted: bool,
    takeover_at: Option<Millis>,
    stored_at: Option<Millis>,
    /// What this node was granted until then counts no more.
    released_at: Option<Millis>,
    /// The newest list that others have.
    heard: Number,
    candidate: vote::Candidate,
    change: Option<change::Change>,
    /// To change the list, since it was last changed.
    attempts: u32,
    /// Since when the list does not fit.
    misfits_since: Option<Millis>,
    /// For tests.
    without: Option<Rule>,
}

/// A vote about slots.
#[derive(Clone, Debug)]
struct Voted {
    epoch: u64,
    slots: SlotSet,
    /// Since the last start.
    last: Option<(Millis, NodeId)>,
}

/// What this node has allowed a master.
#[derive(Clone, Debug)]
pub struct Grant {
    at: Millis,
    /// The master's own time of the question.
    asked: u64,
    slots: SlotSet,
}

impl Voters {
    pub fn new(seed: u64) -> Voters {
        Voters { token: Rng::new(seed ^ 2).next_u64() as u32 | 1, ..Voters::default() }
    }
}

impl Cluster {
    /// Whether a list decides.
    pub fn has_list(&self) -> bool {
        self.voters.list.is_on()
    }

    pub fn voters_list(&self) -> &List {
        &self.voters.list
    }

    /// Whether this node takes part in decisions.
    pub fn decides(&self, peer: Peer) -> bool {
        if !self.has_list() {
            return self.nodes[peer].is_voter();
        }
        self.voters.list.has(self.nodes[peer].id)
    }

    /// The same, and it has not lost what it must remember for that.
    pub fn has_say(&self, peer: Peer) -> bool {
        self.decides(peer) && (!self.has_list() || self.voters.list.all().any(|seat| self.peer_of(seat) == Some(peer)))
    }

    /// Whether those nodes are a majority of those who decide.
    pub(super) fn is_majority(&self, holds: impl Fn(Peer) -> bool) -> bool {
        if !self.has_list() {
            return self.masters_agree(holds);
        }
        self.voters.list.agrees(|seat| self.nodes.find(seat.node).is_some_and(&holds))
    }

    /// So long after an answer its receiver has stopped writing, even if the clocks of both run one in a hundred wrong.
    fn grants_end(&self) -> i64 {
        let reserve = if self.lacks(Rule::VoteWaitsLongerThanLease) { 0 } else { self.settings.node_timeout / 32 + 1 };
        self.settings.node_timeout + reserve
    }

    /// Others have a list and this node has none: until it is here this node neither renews its lease nor votes. With an
    /// older list it is of use to those who have an older one too.
    pub fn is_behind(&self) -> bool {
        !self.has_list() && self.voters.heard > self.voters.list.number
    }

    /// The epoch of the list, for a node that finds this in nodes.conf and has lost the list itself.
    pub(super) fn newest_list(&self) -> Option<u64> {
        let list = &self.voters.list;
        if list.is_on() { Some(list.number.epoch) } else { self.is_behind().then_some(self.voters.heard.epoch) }
    }

    /// There is a list of at least this epoch. Until it is here this node neither writes nor votes.
    pub(super) fn expect_list(&mut self, epoch: u64) {
        self.voters.heard = Number { epoch, is_settled: false };
    }

    /// What each message of this node says of it.
    pub(super) fn stamp(&self, facts: &Facts) -> Stamp {
        Stamp {
            list: self.voters.list.number,
            time: facts.now.0 as u64,
            token: self.voters.token,
            is_granted: false,
            is_released: self.has_released_lease(),
            is_leased: self.may_write(facts.now),
            is_revision_2: true,
            is_eligible: self.is_eligible(facts),
            // Keys from a file may be of any age: a replica keeps the RDB of its last full sync even without persistence.
            has_keys: facts.has_keys && facts.data_age.is_some() && !facts.is_loading && !self.data.is_foreign,
            needs_new_epoch: false,
        }
    }

    /// What each message says of its sender.
    pub(super) fn note_stamp(&mut self, facts: &Facts, sender: Peer, message: &Message) {
        let Some(stamp) = message.stamp else { return };
        if matches!(message.body, Body::Ping(_) | Body::Meet(_)) {
            self.nodes[sender].ping_token = Some(stamp.token);
        }
        if stamp.list < self.voters.list.number {
            if !matches!(message.body, Body::Voters(Word::Stored(_))) {
                self.send_record(facts, vec![sender]);
            }
        } else if stamp.list > self.voters.heard {
            self.voters.heard = stamp.list;
        }
    }

    pub(super) fn on_word(&mut self, facts: &Facts, sender: Peer, message: &Message, word: &Word) {
        match word {
            Word::Ask(silent) => self.on_ask(facts, sender, message, silent),
            Word::Agree(knowledge) => self.on_agreement(facts, sender, message, knowledge),
            Word::Record(list, knowledge) => self.on_record(facts, sender, list, knowledge),
            Word::Stored(number) => self.on_stored(facts, sender, *number),
        }
    }

    pub(super) fn say(&mut self, facts: &Facts, peers: Vec<Peer>, word: Word) {
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::Voters(word));
        }
    }

    /// The newest epoch in which this node has voted about one of these slots.
    fn voted_about(&self, slots: &SlotSet) -> u64 {
        let voted = self.voters.voted.iter().filter(|voted| voted.slots.meets(slots));
        voted.map(|voted| voted.epoch).max().unwrap_or(0)
    }

    fn remember_vote(&mut self, epoch: u64, slots: &SlotSet, last: Option<(Millis, NodeId)>) {
        if slots.is_empty() {
            return;
        }
        for voted in self.voters.voted.iter_mut().filter(|voted| voted.epoch <= epoch) {
            voted.slots.take_away(slots);
        }
        self.voters.voted.retain(|voted| !voted.slots.is_empty());
        self.voters.voted.push(Voted { epoch, slots: slots.clone(), last });
    }

    /// Time has passed.
    pub(super) fn tick_voters(&mut self, facts: &Facts) {
        self.check_fallback(facts);
        if self.has_list() {
            self.stand_by_list(facts);
        }
        self.mind_the_list(facts);
    }

    /// Returns false for a master without a lease. It may have been replaced, and a new epoch would take its slots back.
    pub(super) fn may_take_epoch(&self, facts: &Facts) -> bool {
        !self.has_list() || !self.nodes.me().is_voter() || self.may_write(facts.now)
    }

    /// Of this node, with its token.
    fn own_seat(&self) -> Option<Seat> {
        let own = Seat { node: self.nodes.me().id, token: self.voters.token };
        let is_own = |seat: &Seat| *seat == own || seat.node == own.node && self.lacks(Rule::SeatHasToken);
        self.voters.list.all().any(is_own).then_some(own)
    }

    fn peer_of(&self, seat: &Seat) -> Option<Peer> {
        self.nodes.find(seat.node).filter(|peer| {
            let token =
                if *peer == MYSELF { Some(self.voters.token) } else { self.nodes[*peer].stamp.map(|s| s.token) };
            token == Some(seat.token) || token.is_some() && self.lacks(Rule::SeatHasToken)
        })
    }
}
