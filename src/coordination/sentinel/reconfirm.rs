//! Reconfirmation: an election that confirms the current master in a new epoch.
//!
//! It runs when the master may have been failed over without the knowledge of a majority. A configuration that surfaces
//! later then has an older epoch, and cannot undo the writes that the master has accepted in the meantime.
//!
//! There are two triggers. First, the winner of an election may have promoted a replica and been partitioned away with
//! it before announcing the promotion. Second, two masters may share an epoch, because SENTINEL FAILOVER needs no
//! votes, and because a sentinel that has lost its configuration can vote twice in an epoch. Without a newer epoch that
//! conflict would never end.
//!
//! Invariants: the new epoch needs a majority, as for a failover. No reconfirmation starts if a peer is a Redis or
//! Valkey sentinel.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;

use super::core::{Action, Facts, Level, Sentinel};
use super::election::Outcome;
use super::fail_point::FailPoint;
use super::failover::RANK_MS;
use super::instance::{Key, Master};

/// The timeout for collecting votes in an election that confirms the current master in a new epoch.
const VOTE_TIMEOUT_MS: i64 = 1_000;
/// How long to wait, in addition to `down-after-milliseconds`, after an election to confirm the master got too few
/// votes. The sentinels that voted resume granting the master's write lease before this wait ends.
const BACKOFF_MS: i64 = 10_000;
/// If sentinels announce two different masters in the same epoch for this long, neither master is backed by a majority
/// of the sentinels.
const TIE_MS: i64 = 10_000;

/// This sentinel's latest attempt to win an election that confirms the current master in a new epoch.
#[derive(Clone, Copy, Debug)]
pub struct Reconfirmation {
    epoch: u64,
    since: Millis,
    /// The number of consecutive failed attempts before this one.
    failures: u32,
    /// `None` while the attempt is running; afterwards, the earliest time for the next attempt.
    next_at: Option<Millis>,
}

/// A record that other sentinels' hellos name a different master in the current configuration epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochConflict {
    pub epoch: u64,
    pub since: Millis,
    pub seen_at: Millis,
}

impl Master {
    /// Returns the epoch in which this sentinel is requesting votes to confirm the current master, if it is doing so.
    pub(super) fn reconfirmation_epoch(&self) -> Option<u64> {
        self.reconfirmation.filter(|attempt| attempt.next_at.is_none()).map(|attempt| attempt.epoch)
    }

    /// Returns when another sentinel began to announce a different master in the current configuration epoch. During
    /// such a conflict it is undecided which master remains.
    pub(super) fn epoch_conflict_since(&self) -> Option<Millis> {
        self.epoch_conflict.filter(|conflict| conflict.epoch == self.config_epoch).map(|conflict| conflict.since)
    }
}

impl Sentinel {
    /// Starts an election that confirms the current master in a new epoch if one is needed, or advances the running
    /// one.
    pub(super) fn advance_reconfirmation(&mut self, facts: &Facts, key: Key) {
        // Forget the epoch conflict once no hello names the other master any more, as when its sender was removed.
        let master = self.masters.get_mut(&key).expect("master exists");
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
        let is_contested = master.has_other_votes(attempt.epoch) || self.fails_at(FailPoint::ReconfirmsWithoutQuorum);
        match self.outcome(master, attempt.epoch) {
            Outcome::Won if is_wanted => self.commit_reconfirmation(facts, key, attempt.epoch),
            Outcome::Undecided if is_wanted => {}
            // Several sentinels started an election at once. Retry with a different delay on each sentinel and
            // exponential backoff: each vote is fsynced, so frequent retries would make a slow disk slower.
            Outcome::Split if is_wanted && is_contested => {
                let delay = self.rank(master) * RANK_MS;
                self.abort_reconfirmation(key, facts.now.plus((RANK_MS / 2 + delay) << attempt.failures.min(8)));
            }
            _ => {
                // A split vote ends here too if a sentinel follows another master, so the retries must differ in time.
                let pause = BACKOFF_MS + master.config.down_after + self.rank(master) * RANK_MS;
                self.abort_reconfirmation(key, facts.now.plus(pause));
            }
        }
    }

    fn needs_reconfirmation(&self, facts: &Facts, master: &Master) -> bool {
        let is_backoff_over = master.reconfirmation.is_none_or(|last| last.next_at <= Some(facts.now));
        let is_healthy = self.looks_sane(facts, master) && !master.server.info.is_handing_over;
        let usable = 1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count();
        let can_win = usable >= master.majority().max(master.config.quorum as usize)
            || self.fails_at(FailPoint::ReconfirmsWithoutQuorum);
        // Do not ask Redis sentinels to vote: they would then start no failover for a long time, even if the master
        // fails.
        let is_mixed = master.peers.values().any(|peer| peer.supports_leases == Some(false));
        let may_try = master.failover.is_none() && is_backoff_over && can_win && !is_mixed;
        if !may_try || !self.may_vote() || !is_healthy || !self.has_recent_majority(facts, master) {
            return false;
        }
        let delay = self.rank(master) * RANK_MS;
        // If two masters share an epoch, confirm this one in a new epoch. The sentinels that follow the other master
        // will not vote, because they do not monitor a master at this address.
        let is_conflict_due = |since: Millis| self.rank_wait_ms(facts, since) >= delay;
        // The master's INFO must be newer than the end of the election, because the master may already have been
        // demoted.
        let is_missed =
            |since: Millis| master.server.info_at >= Some(since) && self.rank_wait_ms(facts, since) >= delay;
        (master.epoch_conflict_since().is_some_and(is_conflict_due)
            && !self.fails_at(FailPoint::NoReconfirmationAfterConflict))
            || (self.election_deadline(master).is_some_and(is_missed)
                && !self.fails_at(FailPoint::NoReconfirmationAfterElection))
    }

    /// Returns true if sentinels have announced two different masters in the same epoch for so long that only an
    /// administrator can resolve the conflict.
    pub(super) fn is_tied(&self, facts: &Facts, master: &Master) -> bool {
        master.epoch_conflict_since().is_some_and(|since| facts.now.since(since) >= TIE_MS)
    }

    fn start_reconfirmation(&mut self, facts: &Facts, key: Key) {
        debug_assert!(self.masters[&key].peers.values().all(|peer| peer.supports_leases != Some(false)));
        let epoch = self.next_epoch(key);
        let master = self.masters.get_mut(&key).expect("master exists");
        let failures = master.reconfirmation.map_or(0, |last| last.failures.saturating_add(1));
        master.reconfirmation = Some(Reconfirmation { epoch, since: facts.now, failures, next_at: None });
        master.peers.values_mut().for_each(|peer| peer.asked_at = None);
        let text = format!(
            "Master '{}' may have been failed over without this sentinel's knowledge. Requesting votes to \
             confirm the current master in a new epoch.",
            master.name
        );
        self.log(Level::Notice, text);
        self.vote(facts, key, epoch, &self.id.clone());
        self.ask_peers(facts, key);
    }

    fn abort_reconfirmation(&mut self, key: Key, next_at: Millis) {
        let master = self.masters.get_mut(&key).expect("master exists");
        master.reconfirmation.iter_mut().for_each(|attempt| attempt.next_at = Some(next_at));
    }

    fn commit_reconfirmation(&mut self, facts: &Facts, key: Key, epoch: u64) {
        debug_assert!(self.outcome(&self.masters[&key], epoch) == Outcome::Won, "the new epoch needs a majority");
        let master = self.masters.get_mut(&key).expect("master exists");
        (master.config_epoch, master.backoff, master.reconfirmation) = (epoch, None, None);
        let text = format!(
            "The sentinels voted to keep the current master of '{}': its role was confirmed in epoch \
                            {epoch}",
            master.name
        );
        self.log(Level::Notice, text);
        self.push_action(Action::Save { sync: true });
        self.broadcast_hello(facts, key);
        self.renew_now(facts, key);
    }
}
