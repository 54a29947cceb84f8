//! Leader election: in each epoch, at most one sentinel wins a majority and may fail over a master.
//!
//! Casts and counts votes, and detects when an election is decided.
//!
//! Invariants: a sentinel votes once per master and epoch, and the vote is on disk before it is sent. A sentinel
//! without `lease yes` also votes if the write fails, as in Redis.
//!
//! Counterpart in C Redis: `sentinelVoteLeader`, `sentinelGetLeader`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;

use super::core::{Action, Facts, Level, Purpose, Sentinel};
use super::fail_point::FailPoint;
use super::failover::State;
use super::instance::{FailoverBackoff, Key, Master, Vote};
use super::settings::LeaseMode;

/// The maximum random delay added to the failover backoff after this sentinel votes, so that the sentinels do not all
/// start a failover at once.
const DESYNC_MS: u64 = 1_000;

/// The reply to SENTINEL IS-MASTER-DOWN-BY-ADDR.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsMasterDownReply {
    pub is_down: bool,
    /// The id of the sentinel voted for, or `*` if no vote was requested or none is known.
    pub leader: String,
    pub leader_epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Won,
    /// Another sentinel has won the leader election.
    Lost,
    /// A split vote: no sentinel can get enough votes in this epoch any more.
    Split,
    Undecided,
}

impl Master {
    /// Returns the epoch in which this sentinel is requesting votes for itself, if it is doing so.
    pub(super) fn candidacy_epoch(&self) -> Option<u64> {
        let election = self.failover.as_ref().filter(|it| it.state == State::WaitStart && !it.is_forced());
        election.map(|failover| failover.epoch).or(self.reconfirmation_epoch())
    }
}

impl Sentinel {
    /// Returns true if a master has `lease yes`, whose guarantee depends on the saved votes. The default must not
    /// let full disks prevent a failover.
    pub fn needs_saved_votes(&self) -> bool {
        self.masters.values().any(|master| master.config.lease == LeaseMode::Yes)
    }

    /// Returns false while a sentinel with `lease yes` cannot write sentinel.conf. It would forget its vote in a
    /// restart, and could then vote twice in one epoch.
    pub fn may_vote(&self) -> bool {
        !self.is_unsaved || !self.needs_saved_votes()
    }

    /// Handles the result of a write of sentinel.conf. If this sentinel may no longer vote, it withdraws from its own
    /// elections.
    pub fn on_saved(&mut self, is_saved: bool, duration_ms: i64) {
        self.is_unsaved = !is_saved;
        self.saving_ms += duration_ms;
        // The write covered the current state, which includes the changes of all queued saves.
        self.cancel_saves();
        if self.may_vote() {
            return;
        }
        let mut links = Vec::new();
        for master in self.masters.values_mut().filter(|master| master.candidacy_epoch().is_some()) {
            master.failover.take_if(|failover| failover.state == State::WaitStart && !failover.is_forced());
            master.reconfirmation = None;
            links.extend(master.peers.values().map(|peer| peer.instance_link));
        }
        // The queued vote requests must not be sent, because a peer that votes then waits for this sentinel's failover.
        // Closing the connections also discards the records of the replies that are expected.
        for key in links {
            if let Some(conn) = &self.instance_links[&key].commands {
                self.cancel_requests(conn.link);
                self.close(key, Purpose::Commands);
            }
        }
    }

    /// Handles SENTINEL IS-MASTER-DOWN-BY-ADDR, which also requests a vote unless `run_id` is `*`. The caller must
    /// execute the queued actions, which save the vote, before it sends the reply. If [`Sentinel::may_vote`] is false
    /// by then, it must not send the vote.
    pub fn is_master_down(
        &mut self,
        facts: &Facts,
        ip: &str,
        port: i64,
        epoch: i64,
        run_id: &str,
    ) -> IsMasterDownReply {
        let no_vote = IsMasterDownReply { is_down: false, leader: "*".to_string(), leader_epoch: 0 };
        let Some(address) = u16::try_from(port).ok().and_then(|port| self.resolve_cached(ip, port)) else {
            return no_vote;
        };
        let found = self.masters.iter().find(|(_, master)| master.server.address.is_same(&address));
        let Some((key, master)) = found.map(|(key, master)| (*key, master)) else { return no_vote };
        let is_down = self.tilt_since.is_none() && master.server.down_since.is_some();
        if run_id == "*" || !self.may_vote() {
            return IsMasterDownReply { is_down, ..no_vote };
        }
        let voted_in = master.vote.epoch;
        self.vote(facts, key, epoch.max(0) as u64, run_id);
        let vote = &self.masters[&key].vote;
        debug_assert!(vote.epoch == voted_in || self.has_queued_save(), "a new vote is saved before the reply");
        IsMasterDownReply { is_down, leader: vote.leader.clone().unwrap_or(no_vote.leader), leader_epoch: vote.epoch }
    }

    pub(super) fn vote(&mut self, facts: &Facts, key: Key, epoch: u64, candidate: &str) {
        self.learn_epoch(key, epoch);
        let wait = self.masters[&key].config.failover_timeout * 2 + self.rng.below(DESYNC_MS) as i64;
        let has_voted = self.masters[&key].vote.epoch >= epoch && !self.fails_at(FailPoint::VotesTwice);
        if has_voted || self.current_epoch > epoch {
            return;
        }
        debug_assert!(self.current_epoch == epoch, "a sentinel votes only in the newest epoch");
        let master = self.masters.get_mut(&key).expect("master exists");
        (master.vote.leader, master.vote.epoch) = (Some(candidate.to_string()), epoch);
        if candidate != self.id {
            let leader = Some(candidate.to_string());
            master.backoff = Some(FailoverBackoff { until: facts.now.plus(wait), leader, is_logged: false });
        }
        if self.masters[&key].reconfirmation_epoch() != Some(epoch) {
            self.withhold_lease(facts, key);
        }
        self.push_action(Action::Save { sync: true });
        self.emit_text(Level::Warning, "+vote-for-leader", key, format!("{candidate} {epoch}"));
    }

    /// Returns the state of the election in `epoch`, as seen by this sentinel.
    pub(super) fn outcome(&self, master: &Master, epoch: u64) -> Outcome {
        let needed = master.majority().max(master.config.quorum as usize);
        let needed = if self.fails_at(FailPoint::MinorityElects) { 1 } else { needed };
        let others = master.peers.values().map(|peer| &peer.vote);
        let votes: Vec<&str> = others
            .chain([&master.vote])
            .filter(|vote| vote.epoch == epoch)
            .filter_map(|vote| vote.leader.as_deref())
            .collect();
        // Count the votes that may still be cast, leaving out sentinels that are down. If one of those did vote and so
        // produced a winner unknown to this sentinel, the election in the next epoch supersedes that result.
        let may_vote = |vote: &Vote| vote.epoch != epoch || vote.leader.is_none();
        let outstanding =
            master.peers.values().filter(|peer| peer.down_since.is_none() && may_vote(&peer.vote)).count()
                + usize::from(may_vote(&master.vote));
        let mut count: BTreeMap<&str, usize> = BTreeMap::new();
        votes.iter().for_each(|candidate| *count.entry(candidate).or_default() += 1);
        let best = count.values().max().copied().unwrap_or(0);
        match () {
            () if count.get(self.id.as_str()).is_some_and(|votes| *votes >= needed) => Outcome::Won,
            () if best >= needed => Outcome::Lost,
            () if best + outstanding < needed => Outcome::Split,
            () => Outcome::Undecided,
        }
    }

    /// Returns how much of the rank delay has passed for an election that became necessary at `since`. The delay
    /// restarts after TILT mode, or sentinels that stalled together would all start their elections at once.
    pub(super) fn rank_wait_ms(&self, facts: &Facts, since: Millis) -> i64 {
        facts.now.since(self.tilt_ended_at.map_or(since, |ended| ended.max(since)))
    }

    /// Returns this sentinel's rank: its position among the reachable sentinels, sorted by id. The sentinel of rank 0
    /// starts a leader election immediately. The others wait, and start one only if none has begun.
    pub(super) fn rank(&self, master: &Master) -> i64 {
        let is_before = |id: &str| id < self.id.as_str();
        master.peers.values().filter(|peer| peer.down_since.is_none() && is_before(&peer.id)).count() as i64
    }
}
