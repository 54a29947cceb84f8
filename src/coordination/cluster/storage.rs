//! Tracks which state is durable, and holds back the answers that depend on it.
//!
//! A change applies in memory at once and gets a sequence number. The driver fsyncs the newest state in the background,
//! one sync at a time, and reports each completion. Pings, PONGs and write leases continue meanwhile.
//!
//! Invariant: a vote, promise or acceptance is sent only when the state that records it is durable.
//!
//! Counterpart in C Redis: the fsync in `clusterBeforeSleep`, which blocks the event loop.

use redstart_base::millis::Millis;

use super::NodeId;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{MYSELF, Peer};
use super::voters::Rule;
use super::wire::Body;

/// A disk counts as failed if one sync takes longer than this, and longer than the election timeout.
const SYNC_LIMIT_MIN_MS: i64 = 10_000;

/// Numbers the changes that need an fsync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sequence(u64);

#[derive(Debug, Default)]
pub(super) struct Storage {
    newest: Sequence,
    durable: Sequence,
    /// The current epoch of the durable state.
    pub durable_epoch: u64,
    running: Option<RunningSync>,
    answers: Vec<(Sequence, Answer)>,
}

#[derive(Debug)]
struct RunningSync {
    sequence: Sequence,
    epoch: u64,
    since: Millis,
    has_timed_out: bool,
}

/// A vote, promise or acceptance.
#[derive(Debug, PartialEq)]
pub(super) struct Answer {
    pub to: NodeId,
    pub epoch: u64,
    pub body: Body,
    /// For a vote that also grants a write lease, the time of the request on the candidate's clock.
    pub lease_from: Option<u64>,
}

impl Storage {
    /// Asks for an fsync of the state as it is after the current input.
    pub fn request_sync(&mut self) -> Sequence {
        self.newest.0 += 1;
        self.newest
    }

    /// Drops the running sync and the held answers, for a caller that saves the state itself. The numbering continues,
    /// because a sequence number from before would otherwise look like a change that is not durable yet.
    pub fn reset(&mut self) {
        *self = Storage { newest: self.newest, durable: self.newest, ..Storage::default() };
    }

    pub fn is_durable(&self, sequence: Sequence) -> bool {
        sequence <= self.durable
    }

    pub fn is_idle(&self) -> bool {
        self.is_durable(self.newest)
    }

    /// Returns true if the driver must start a sync now.
    pub fn begin_sync(&mut self, epoch: u64, now: Millis) -> bool {
        let is_due = self.running.is_none() && !self.is_idle();
        if is_due {
            self.running = Some(RunningSync { sequence: self.newest, epoch, since: now, has_timed_out: false });
        }
        is_due
    }

    pub fn has_timed_out(&self) -> bool {
        self.running.as_ref().is_some_and(|sync| sync.has_timed_out)
    }

    /// Returns the answers to this node that wait for the disk.
    pub fn answers_to(&self, node: NodeId) -> impl Iterator<Item = &Answer> {
        self.answers.iter().map(|(_, answer)| answer).filter(move |answer| answer.to == node)
    }
}

impl Cluster {
    /// Returns true from an [`Action::BeginSync`] until its completion.
    pub fn awaits_sync(&self) -> bool {
        self.storage.running.is_some()
    }

    /// Handles the completion of [`Action::BeginSync`].
    pub fn on_synced(&mut self, facts: &Facts) {
        let Some(sync) = self.storage.running.take() else { return };
        let was_durable = std::mem::replace(&mut self.storage.durable, sync.sequence);
        debug_assert!(was_durable < sync.sequence && sync.sequence <= self.storage.newest);
        self.storage.durable_epoch = sync.epoch;
        if sync.has_timed_out {
            self.log(Level::Notice, "The fsync of the cluster state has completed.");
        }
        for (sequence, answer) in std::mem::take(&mut self.storage.answers) {
            self.send_when_durable(facts, sequence, answer);
        }
        debug_assert!(self.storage.answers.iter().all(|(sequence, _)| !self.storage.is_durable(*sequence)));
        self.apply_durable_claim(facts);
        self.advance_change(facts);
        if self.promotion > was_durable {
            self.update_state(facts);
        }
        if self.reserved_epochs.is_some_and(|reserved| reserved.sequence > was_durable) {
            self.tick_manual_failover(facts);
            self.run_election(facts);
        }
    }

    pub(super) fn send_when_durable(&mut self, facts: &Facts, sequence: Sequence, answer: Answer) {
        if !self.storage.is_durable(sequence) && !self.rule_disabled(Rule::AnswerOnDiskFirst) {
            if self.storage.answers_to(answer.to).all(|held| *held != answer) {
                self.storage.answers.push((sequence, answer));
            }
            return;
        }
        let Some(peer) = self.nodes.find(answer.to).filter(|_| !self.is_bus_suspended(facts)) else { return };
        debug_assert!(self.storage.is_durable(sequence) || self.rule_disabled(Rule::AnswerOnDiskFirst));
        let mut message = self.message(facts, answer.body);
        message.current_epoch = answer.epoch;
        if let (Some(header), Some(request_time)) = (&mut message.lease_header, answer.lease_from) {
            header.request_time = request_time;
            header.is_granted = true;
        }
        self.omit_control_commands(facts, &mut message, Some(peer));
        self.push_action(Action::Send(To::Peers(vec![peer]), message));
    }

    /// Returns the current epoch to report in the answer to a ping. A master takes a voter's epoch as its consent to a
    /// slot migration, so the voter reports only a durable one. Every master with slots does so too, because the other
    /// master may have returned to Redis' standard rule, under which they all vote.
    pub(super) fn epoch_for_pong(&mut self, to: Option<Peer>) -> u64 {
        let is_to_master = to.and_then(|peer| self.nodes.get(peer)).is_some_and(|node| node.is_master());
        let is_voter = self.is_voting_member(MYSELF);
        let may_count = is_voter || self.nodes.me().owns_slots();
        if !is_to_master || !may_count || self.rule_disabled(Rule::PongHasDurableEpoch) {
            return self.current_epoch;
        }
        // A failed sync silences the node, so only a node whose consent is needed begins one.
        if is_voter && self.storage.durable_epoch < self.current_epoch && self.storage.is_idle() {
            self.storage.request_sync();
        }
        self.storage.durable_epoch
    }

    pub(super) fn sync_limit_ms(&self) -> i64 {
        self.election_ms().max(SYNC_LIMIT_MIN_MS)
    }

    /// Suspends the bus if the disk hangs. This node cannot vote then, so the others must find it failed and replace it.
    pub(super) fn check_sync_timeout(&mut self, facts: &Facts) {
        let limit = self.sync_limit_ms();
        if let Some(sync) = &mut self.storage.running
            && !sync.has_timed_out
            && facts.now.since(sync.since) > limit
        {
            sync.has_timed_out = true;
            let text = format!(
                "The fsync of the cluster state has taken more than {limit} ms. This node sends no cluster bus messages \
                 until it completes."
            );
            self.log(Level::Warning, text);
        }
    }
}
