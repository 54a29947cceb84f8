//! A master that stays gets a newer epoch when another may have been put in its place out of sight of a majority.
//!
//! *Duty:* see when that may be so, and ask for votes to keep the master. Whatever comes to light later is older then, and
//! undoes nothing that the master has taken meanwhile. *Does not know:* how votes are given (`election` has that).
//! *Invariants:* a new epoch needs a majority, as it does for a failover; sentinels of another make are not asked.
//! *Counterpart in C Redis:* none.
//!
//! Two things lead to that. The winner of an election may have promoted a replica and been cut off with it before anybody
//! heard. And two masters may have one epoch, as an ordered failover does without votes, and a sentinel that has lost its
//! configuration votes in an epoch for the second time. Without a newer one, that would stay so for ever.

use super::core::{Action, Facts, Level, Sentinel};
use super::election::Outcome;
use super::failover::RANK_MS;
use super::instance::{Key, Master};
use crate::base::millis::Millis;

/// Votes come within this time, or not at all.
const VOTE_TIMEOUT_MS: i64 = 1_000;
/// After a try without votes the next one waits so long, and for `down-after-milliseconds`: those who have voted give the
/// master its lease again before that.
const BACKOFF_MS: i64 = 10_000;
/// If two masters have one epoch for so long, no majority is for either.
const TIE_MS: i64 = 10_000;

/// The last try to keep a master.
#[derive(Clone, Copy, Debug)]
pub struct Reconfirmation {
    epoch: u64,
    since: Millis,
    /// How many came to nothing before, one after the other.
    failures: u32,
    /// It has come to nothing, or is done. The next one may begin then.
    next_at: Option<Millis>,
}

/// Hellos that name a different master in the current configuration epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochConflict {
    pub epoch: u64,
    pub since: Millis,
    pub seen_at: Millis,
}

impl Master {
    /// The epoch in which this sentinel wants votes to keep the master.
    pub(super) fn reconfirmation_epoch(&self) -> Option<u64> {
        self.reconfirmation.filter(|attempt| attempt.next_at.is_none()).map(|attempt| attempt.epoch)
    }

    /// Since when another sentinel tells of another master in the same epoch. Which one stays is open then.
    pub(super) fn epoch_conflict_since(&self) -> Option<Millis> {
        self.epoch_conflict.filter(|conflict| conflict.epoch == self.config_epoch).map(|conflict| conflict.since)
    }
}

impl Sentinel {
    /// Part of each decision.
    pub(super) fn advance_reconfirmation(&mut self, facts: &Facts, key: Key) {
        // The conflict ends with its hellos, for example when that sentinel is removed.
        let master = self.masters.get_mut(&key).expect("the caller has it");
        master.epoch_conflict.take_if(|conflict| facts.now.since(conflict.seen_at) > TIE_MS);
        let master = &self.masters[&key];
        let Some(attempt) = master.reconfirmation.filter(|attempt| attempt.next_at.is_none()) else {
            if self.needs_reconfirmation(facts, master) {
                self.start_reconfirmation(facts, key);
            }
            return;
        };
        let is_late = facts.now.since(attempt.since) > VOTE_TIMEOUT_MS;
        let is_wanted = master.failover.is_none() && self.looks_sane(facts, master) && !is_late;
        match self.outcome(master, attempt.epoch) {
            Outcome::Won if is_wanted => self.commit_reconfirmation(facts, key, attempt.epoch),
            Outcome::Undecided if is_wanted => {}
            // Several have begun at once. This time they do so one after the other, and later each time: a vote is synced to
            // disk, and where that takes long, tries would make it longer.
            Outcome::Split if is_wanted && master.has_other_votes(attempt.epoch) => {
                let delay = self.rank(master) * RANK_MS;
                self.abort_reconfirmation(key, facts.now.plus((RANK_MS / 2 + delay) << attempt.failures.min(8)));
            }
            _ => {
                let pause = BACKOFF_MS + master.config.down_after;
                self.abort_reconfirmation(key, facts.now.plus(pause));
            }
        }
    }

    fn needs_reconfirmation(&self, facts: &Facts, master: &Master) -> bool {
        let is_backoff_over = master.reconfirmation.is_none_or(|last| last.next_at <= Some(facts.now));
        let is_healthy = self.looks_sane(facts, master) && !master.server.info.is_handing_over;
        let usable = 1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count();
        let can_win = usable >= master.majority().max(master.config.quorum as usize);
        // Who votes for a failover in 7.0.15 begins none for long, also if the master dies then.
        let is_mixed = master.peers.values().any(|peer| peer.supports_leases == Some(false));
        let may_try = master.failover.is_none() && is_backoff_over && can_win && !is_mixed;
        if !may_try || !is_healthy || !self.has_recent_majority(facts, master) {
            return false;
        }
        let delay = self.rank(master) * RANK_MS;
        // Who has the other one does not know this master, and does not vote.
        let is_conflict_due = |since: Millis| facts.now.since(since) >= delay;
        // What the master says must be newer than that: it may follow another already.
        let is_missed = |since: Millis| master.server.info_at >= Some(since) && facts.now.since(since) >= delay;
        master.epoch_conflict_since().is_some_and(is_conflict_due)
            || self.election_deadline(master).is_some_and(is_missed)
    }

    /// Whether only an administrator can say which of two masters stays.
    pub(super) fn is_tied(&self, facts: &Facts, master: &Master) -> bool {
        master.epoch_conflict_since().is_some_and(|since| facts.now.since(since) >= TIE_MS)
    }

    fn start_reconfirmation(&mut self, facts: &Facts, key: Key) {
        let epoch = self.next_epoch(key);
        let master = self.masters.get_mut(&key).expect("the caller has it");
        let failures = master.reconfirmation.map_or(0, |last| last.failures.saturating_add(1));
        master.reconfirmation = Some(Reconfirmation { epoch, since: facts.now, failures, next_at: None });
        master.peers.values_mut().for_each(|peer| peer.asked_at = None);
        let text =
            format!("Another master than '{}' may have been chosen unheard: asks for votes to keep it", master.name);
        self.log(Level::Notice, text);
        self.vote(facts, key, epoch, &self.id.clone());
        self.ask_peers(facts, key);
    }

    fn abort_reconfirmation(&mut self, key: Key, next_at: Millis) {
        let master = self.masters.get_mut(&key).expect("the caller has it");
        master.reconfirmation.iter_mut().for_each(|attempt| attempt.next_at = Some(next_at));
    }

    fn commit_reconfirmation(&mut self, facts: &Facts, key: Key, epoch: u64) {
        let master = self.masters.get_mut(&key).expect("the caller has it");
        (master.config_epoch, master.backoff, master.reconfirmation) = (epoch, None, None);
        let text = format!("'{}' stays the master, in epoch {epoch}", master.name);
        self.log(Level::Notice, text);
        self.push_action(Action::Save { sync: true });
        self.broadcast_hello(facts, key);
        self.renew_now(facts, key);
    }
}
