//! Changes of the list: who should decide, and how all come to agree on it.
//!
//! *Duty:* be elected to change the list; write the record with both lists and then the new one. *Does not know:* which
//! list is better (`wanted`), nor what the voters decide. *Invariants:* only who was elected in an epoch writes a record
//! with it; a change that somebody has begun is brought to its end before the next; a new voter knows the votes and owners
//! that the old ones knew.
//!
//! ```text
//! proposer  Ask ──> voters     Agree(what they know) ──> Record(both lists) ──> all     Stored ──> Record(new list) ──> all
//! ```

use std::collections::BTreeSet;

use super::fallback::STARTUP_GRACE_MS;
use super::{List, Number, Policy, Rule, Seat};
use crate::base::millis::Millis;
use crate::cluster::NodeId;
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::nodes::{MYSELF, Node, Peer};
use crate::cluster::wire::voters::Knowledge;
use crate::cluster::wire::{Message, Word};

/// A cluster that is put together has one master first, then two, and so on.
const SETTLES_MS: i64 = 1_000;
/// Between two attempts of one node; the first failures double it.
const PAUSE_MS: i64 = 500;
const DOUBLINGS: u32 = 3;
const PAUSE_RANDOM_MS: u64 = 500;

/// This node wants to change the list.
#[derive(Debug)]
pub(super) struct Change {
    wanted: List,
    epoch: u64,
    list: Number,
    ends: Millis,
    agreed: BTreeSet<Peer>,
    known: Knowledge,
    /// The record with both lists, and who has it on disk.
    record: Option<(List, BTreeSet<Peer>)>,
}

impl Cluster {
    /// Once in each look at the time.
    pub(super) fn mind_the_list(&mut self, facts: &Facts) {
        if let Some(change) = &self.voters.change {
            if facts.now < change.ends {
                return self.go_on_changing(facts);
            }
            self.voters.change = None;
        }
        if self.is_mute(facts) || self.is_behind() || !self.is_proposer(facts) {
            return;
        }
        if !self.voters.list.number.is_settled && !self.lacks(Rule::ListBegunIsFinished) {
            return self.begin_change(facts, self.voters.list.clone());
        }
        let wanted = self.wanted_list(facts);
        self.voters.misfits_since = wanted.as_ref().map(|_| self.voters.misfits_since.unwrap_or(facts.now));
        if let (Some(wanted), Some(since)) = (wanted, self.voters.misfits_since)
            && (wanted.is_urgent || facts.now.since(since) >= SETTLES_MS)
        {
            self.begin_change(facts, wanted.list);
        }
    }

    /// Returns true if this node is the one voter that proposes changes, so that proposals do not compete. Masters go
    /// first, because their view of the other nodes decides whether they can write.
    fn is_proposer(&self, facts: &Facts) -> bool {
        let is_up_to_date = |node: &Node| node.stamp.is_some_and(|stamp| stamp.list >= self.voters.list.number);
        let is_able = |(peer, node): &(Peer, &Node)| {
            let is_current = *peer == MYSELF || node.is_revision_2() && is_up_to_date(node);
            is_current && self.has_say(*peer) && self.is_responsive(facts, *peer)
        };
        let first = self.nodes.iter().filter(is_able).min_by_key(|(_, node)| (!node.is_voter(), node.id));
        first.is_some_and(|(peer, _)| peer == MYSELF) && facts.now.since(self.watch.started) > STARTUP_GRACE_MS
    }

    /// CLUSTER VOTERS: these nodes are to decide. `forced`: from now on, because most of those who do are gone for good.
    pub fn set_voters(&mut self, facts: &Facts, ids: &[NodeId], forced: bool) -> Result<(), String> {
        if !forced && matches!(self.settings.voters, Policy::These(_)) {
            return Err("'cluster-voters' says who decides: change it at all nodes".to_owned());
        }
        let mut next = Vec::new();
        for id in ids {
            let unknown = || format!("Unknown node {id}");
            let peer = self.nodes.find(*id).filter(|peer| !self.nodes[*peer].is_in_handshake()).ok_or_else(unknown)?;
            let seat = self.seat_of(peer).filter(|_| self.is_responsive(facts, peer));
            next.push(seat.ok_or_else(|| format!("Node {id} does not answer, or knows no voters"))?);
        }
        next.sort_unstable();
        next.dedup();
        if next.len() != ids.len() || next.len().is_multiple_of(2) {
            return Err("Voters are an odd number of different nodes".to_owned());
        }
        if forced && self.needs_no_list(facts) {
            return Err("The masters vote in this cluster, and all of them respond. See 'cluster-voters'".to_owned());
        }
        if forced {
            self.force_list(facts, next);
            return Ok(());
        }
        if !self.has_list() || !self.decides(MYSELF) {
            return Err("There is no list of voters, or this node is none of them".to_owned());
        }
        if !self.may_reach_quorum(facts) {
            return Err("Too few voters are reachable to agree on a change. Add FORCE if they are down".to_owned());
        }
        // What has been begun may be in force elsewhere.
        if !self.voters.list.number.is_settled {
            return Err("The voters are being changed: try again in a moment".to_owned());
        }
        let seats = self.voters.list.seats.clone();
        self.begin_change(facts, List { seats, next, is_pinned: true, ..List::default() });
        Ok(())
    }

    /// A node has been forgotten. If it was a voter it is replaced at once, because the next one may follow immediately.
    pub(in crate::cluster) fn on_forgotten(&mut self, facts: &Facts, id: NodeId) {
        if self.voters.list.has(id) {
            self.check_fallback(facts);
            self.mind_the_list(facts);
        }
    }

    fn begin_change(&mut self, facts: &Facts, wanted: List) {
        self.current_epoch += 1;
        let epoch = self.current_epoch;
        let pause = PAUSE_MS << self.voters.attempts.min(DOUBLINGS);
        let ends = facts.now.plus(pause + self.rng.below(PAUSE_RANDOM_MS) as i64);
        self.voters.attempts += 1;
        let list = self.voters.list.number;
        let (agreed, known) = (BTreeSet::new(), Knowledge::default());
        self.voters.change = Some(Change { wanted, epoch, list, ends, agreed, known, record: None });
        self.save_now();
        self.go_on_changing(facts);
    }

    fn go_on_changing(&mut self, facts: &Facts) {
        let Some(change) = &self.voters.change else { return };
        if let Some((record, stored)) = &change.record {
            let (record, missing) = (record.clone(), self.linked_but(stored));
            let known = change.known.clone();
            return self.say(facts, missing, Word::Record(record, known));
        }
        let peers = self.linked_but(&change.agreed);
        let peers = peers.into_iter().filter(|peer| self.decides(*peer)).collect();
        self.say(facts, peers, Word::Ask(Vec::new()));
        self.count_agreement(facts);
    }

    fn linked_but(&self, done: &BTreeSet<Peer>) -> Vec<Peer> {
        self.linked(|node| node.stamp.is_some()).into_iter().filter(|peer| !done.contains(peer)).collect()
    }

    /// A voter proposes a change. One of revision 1 names the voters that it wants to remove for not responding.
    pub(super) fn on_ask(&mut self, facts: &Facts, from: Peer, message: &Message, silent: &[Seat]) {
        let is_older = message.stamp.is_none_or(|stamp| stamp.list < self.voters.list.number);
        // A node that lacks the newest record answers too: it may have refused that record, and only a new one ends its wait.
        if self.is_mute(facts) || is_older || !self.has_say(MYSELF) {
            return;
        }
        let answers = |peer: Peer| self.is_responsive(facts, peer);
        let is_refused = self.refusal_of_epoch(message.current_epoch).is_some()
            || self.no_vote_until.is_some_and(|until| facts.now < until)
            || silent.iter().any(|seat| self.peer_of(seat).is_some_and(answers));
        if !is_refused {
            self.last_vote_epoch = message.current_epoch;
            self.save_now();
            let known = self.knowledge();
            self.say(facts, vec![from], Word::Agree(known));
        }
    }

    pub(super) fn on_agreement(&mut self, facts: &Facts, from: Peer, message: &Message, known: &Knowledge) {
        let Some(change) = &mut self.voters.change else { return };
        if change.record.is_some() || message.current_epoch != change.epoch {
            return;
        }
        change.agreed.insert(from);
        change.known.add(known);
        self.count_agreement(facts);
    }

    fn count_agreement(&mut self, facts: &Facts) {
        let Some(change) = &self.voters.change else { return };
        let (epoch, list) = (change.epoch, change.list);
        let agreed = &change.agreed;
        let has_majority = match self.has_list() {
            true => self.have_said_so(facts, &self.voters.list, agreed),
            false => self.is_majority(|peer| peer == MYSELF || agreed.contains(&peer) || self.is_foreign(facts, peer)),
        };
        if list != self.voters.list.number || !(has_majority || self.lacks(Rule::ListByElection)) {
            return;
        }
        if self.has_say(MYSELF) {
            if self.refusal_of_epoch(epoch).is_some() {
                self.voters.change = None;
                return;
            }
            self.last_vote_epoch = epoch;
        }
        let (own, lacks_both) = (self.knowledge(), self.lacks(Rule::ListByBothMajorities));
        let Some(change) = &mut self.voters.change else { return };
        change.known.add(&own);
        let mut record = List { number: Number { epoch, is_settled: false }, ..change.wanted.clone() };
        if lacks_both {
            record.seats.clone_from(&record.next);
        }
        change.record = Some((record.clone(), BTreeSet::new()));
        let known = change.known.clone();
        self.store(facts, &record, &known);
        self.count_stored(facts);
        self.go_on_changing(facts);
    }

    /// The list is this, says somebody who was elected to change it, or who has it from him.
    pub(super) fn on_record(&mut self, facts: &Facts, from: Peer, list: &List, known: &Knowledge) {
        let is_late = !list.number.is_settled && list.number.epoch < self.last_vote_epoch;
        if list.number > self.voters.list.number && (!is_late || self.lacks(Rule::ListNotByLateWinner)) {
            self.store(facts, list, known);
        }
        // Who has gone on to a later change does not speak for this one.
        let own = self.voters.list.number;
        let is_its_own = own.epoch == list.number.epoch || self.lacks(Rule::ListConfirmedByItsOwn);
        if is_its_own && own >= list.number {
            self.say(facts, vec![from], Word::Stored(list.number));
        }
    }

    pub(super) fn on_stored(&mut self, facts: &Facts, from: Peer, number: Number) {
        let Some(Change { record: Some((record, stored)), .. }) = &mut self.voters.change else { return };
        if record.number == number {
            stored.insert(from);
            self.count_stored(facts);
        }
    }

    fn count_stored(&mut self, facts: &Facts) {
        let Some(Change { record: Some((record, stored)), known, .. }) = &self.voters.change else { return };
        if self.voters.list.number != record.number || !self.have_said_so(facts, record, stored) {
            return;
        }
        let (settled, known) = (record.settled(), known.clone());
        self.voters.change = None;
        self.store(facts, &settled, &known);
        let all = self.linked(|node| node.stamp.is_some());
        self.say(facts, all, Word::Record(settled, known));
    }

    /// Whether those and this node are a majority of a list. Other kinds of nodes cannot say anything.
    fn have_said_so(&self, facts: &Facts, list: &List, peers: &BTreeSet<Peer>) -> bool {
        list.agrees(|seat| match self.peer_of(seat) {
            Some(peer) => peer == MYSELF || peers.contains(&peer),
            None => self.nodes.find(seat.node).is_some_and(|peer| self.is_foreign(facts, peer)),
        })
    }

    /// Returns true for a Redis or Valkey node that responds. It cannot confirm a change, and follows the masters' rule.
    fn is_foreign(&self, facts: &Facts, peer: Peer) -> bool {
        peer != MYSELF && !self.nodes[peer].is_kin() && self.is_responsive(facts, peer)
    }

    pub(super) fn store(&mut self, facts: &Facts, list: &List, known: &Knowledge) {
        for (node, epoch, slots) in &known.owners {
            self.on_update(facts, *node, *epoch, slots);
        }
        for (epoch, slots) in &known.voted {
            let mut slots = slots.clone();
            let newer = self.voters.voted.iter().filter(|voted| voted.epoch >= *epoch);
            newer.for_each(|voted| slots.take_away(&voted.slots));
            self.remember_vote(*epoch, &slots, None);
        }
        self.current_epoch = self.current_epoch.max(list.number.epoch);
        let had_list = self.has_list();
        self.voters.list = list.clone();
        self.voters.heard = self.voters.heard.max(list.number);
        self.voters.stored_at = Some(facts.now);
        // Where the disk is slow, a record that was only begun needs more time at the next attempt.
        if list.number.is_settled {
            self.voters.attempts = 0;
        }
        // What was granted by others counts for the list for which it was.
        if !self.lacks(Rule::ListEmptiesGrants) {
            self.nodes.iter_mut().for_each(|(_, node)| node.grant = None);
        }
        self.save_now();
        if list.number.is_settled && (had_list || list.is_on()) {
            let name = |seat: &Seat| match self.nodes.find(seat.node).map(|peer| self.nodes[peer].address) {
                Some(address) => format!("{} ({}:{})", seat.node, address.host, address.port),
                None => seat.node.to_string(),
            };
            let names: Vec<String> = list.seats.iter().map(name).collect();
            let text = match list.is_on() {
                true => format!("Voter set changed in epoch {}: {}", list.number.epoch, names.join(", ")),
                false => format!("Voter set ended in epoch {}: only masters with slots vote.", list.number.epoch),
            };
            self.log(Level::Notice, text);
        }
        self.update_state(facts);
        // The new voters are asked at once.
        for peer in self.linked(|node| node.stamp.is_some()) {
            self.ping(facts, peer);
        }
    }

    pub(super) fn send_record(&mut self, facts: &Facts, to: Vec<Peer>) {
        let (list, known) = (self.voters.list.clone(), self.knowledge());
        self.say(facts, to, Word::Record(list, known));
    }

    /// What this node knows of slots.
    pub(super) fn knowledge(&mut self) -> Knowledge {
        let owners: Vec<(Peer, u64)> = self.nodes.voters().map(|(peer, node)| (peer, node.config_epoch)).collect();
        let owners = owners.into_iter().map(|(peer, epoch)| (self.nodes[peer].id, epoch, self.owners.slots_of(peer)));
        let voted = self.voters.voted.iter().map(|voted| (voted.epoch, voted.slots.clone()));
        let mut known = Knowledge { owners: owners.collect(), voted: voted.collect() };
        if self.lacks(Rule::ListHandsOnOwners) {
            known.owners.clear();
        }
        if self.lacks(Rule::ListHandsOnVotes) {
            known.voted.clear();
        }
        known
    }
}

impl Knowledge {
    /// The newest of each.
    fn add(&mut self, other: &Knowledge) {
        for (node, epoch, slots) in &other.owners {
            match self.owners.iter_mut().find(|known| known.0 == *node) {
                Some(known) if known.1 < *epoch => *known = (*node, *epoch, slots.clone()),
                Some(_) => {}
                None => self.owners.push((*node, *epoch, slots.clone())),
            }
        }
        for voted in &other.voted {
            if !self.voted.contains(voted) {
                self.voted.push(voted.clone());
            }
        }
    }
}
