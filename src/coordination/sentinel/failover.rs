//! [`Failover`]: the state machine from the decision to replace a master until all replicas follow the new one.
//!
//! Each state has one function, which advances to the next state when its condition is met.
//!
//! SENTINEL FAILOVER needs no votes, as in Redis. It replaces a running master only through a [`Handover`].
//!
//! Invariants: a new master is announced to clients only after its promotion, and at most one is announced per epoch.
//!
//! Counterpart in C Redis: `sentinelFailoverStateMachine`.

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::ack_group::{Ballot, Step};
use super::core::{Action, Facts, Level, Refusal, Sentinel};
use super::election::Outcome;
use super::fail_point::FailPoint;
use super::handover::Handover;
use super::instance::{FailoverBackoff, InstanceId, Key, Master, Replica, Role, Server};
use super::instance_link::InstanceLink;

/// Before starting a leader election, a sentinel waits this long multiplied by its rank (its position in id order). The
/// delay is longer than the spread of the times at which the sentinels reach ODOWN.
pub(super) const RANK_MS: i64 = 250;
/// When SENTINEL FAILOVER replaces a running master, it waits this long for a replica to connect to that master.
const LINK_MS: i64 = 10_000;
/// Replica selection waits this long for a current INFO from each replica. The longer `RUNNING_CHOICE_MS` applies while
/// the master still runs.
const CHOICE_MS: i64 = 500;
const RUNNING_CHOICE_MS: i64 = 2_000;
/// REPLICAOF NO ONE is resent this long after its reply if the replica has not become a master.
const REPEAT_MS: i64 = 2_000;
const REPLICAS_LAG: &str = "the master is healthy and no suitable replica is connected to it and has all its writes, so \
                            writes would be lost. Try again, repair the replica or its link, or stop the master.";
const MASTER_IS_SILENT: &str = "the master does not answer INFO, but is not down. Try again, or stop the master.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    WaitStart,
    SelectReplica,
    /// A running master hands over its role. This state replaces the next two.
    HandOver,
    SendReplicaofNoOne,
    WaitPromotion,
    ReconfReplicas,
}

impl State {
    /// Returns the name of the state as shown by SENTINEL MASTER.
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::WaitStart => "wait_start",
            State::SelectReplica => "select_slave",
            State::SendReplicaofNoOne => "send_slaveof_noone",
            State::HandOver | State::WaitPromotion => "wait_promotion",
            State::ReconfReplicas => "reconf_slaves",
        }
    }
}

/// Why a failover runs.
#[derive(Clone, Copy, Debug)]
enum Cause {
    /// A quorum of sentinels sees the master as down. `is_cut_off` is true if the master runs, but lacks the replicas
    /// that `min-replicas-to-ack` needs.
    Failure { is_cut_off: bool },
    /// SENTINEL FAILOVER. `may_end_guarantee` is true if a replica may be promoted even if the election of
    /// `min-replicas-to-ack` is impossible.
    Command { may_end_guarantee: bool },
}

/// How the selected replica becomes the master.
#[derive(Clone, Debug)]
pub(super) enum Protocol {
    /// The sentinel sends REPLICAOF NO ONE, and does not involve the master.
    Direct,
    /// The current attempt of a running master to hand over, or the last one.
    Handover(Handover),
    /// The servers hold an election (`min-replicas-to-ack`). It has a ballot once they have been asked for a fence.
    Election(Option<Ballot>),
}

#[derive(Clone, Debug)]
pub struct Failover {
    pub(crate) state: State,
    pub(crate) epoch: u64,
    cause: Cause,
    pub(super) protocol: Protocol,
    pub(crate) promoted: Option<Key>,
    pub(super) started: Millis,
    /// When `state` was entered.
    pub(super) since: Millis,
    /// True once the promoted replica has acknowledged REPLICAOF NO ONE.
    pub(super) is_promotion_acked: bool,
}

impl Failover {
    /// Returns true if SENTINEL FAILOVER has started this failover, which then needs no votes.
    pub(crate) fn is_forced(&self) -> bool {
        matches!(self.cause, Cause::Command { .. })
    }

    /// Returns true if the selected replica has already been promoted.
    pub(crate) fn is_promoted(&self) -> bool {
        self.state >= State::ReconfReplicas
    }

    /// Returns true if an election among the servers must choose another server than the master.
    pub(super) fn excludes_master(&self) -> bool {
        !matches!(self.cause, Cause::Failure { is_cut_off: false })
    }

    pub(super) fn ballot(&self) -> Option<Ballot> {
        match self.protocol {
            Protocol::Election(ballot) => ballot,
            _ => None,
        }
    }

    /// Returns the handover that is in progress.
    pub(super) fn handover(&self) -> Option<&Handover> {
        match &self.protocol {
            Protocol::Handover(handover) if self.state == State::HandOver => Some(handover),
            _ => None,
        }
    }

    /// Returns true if a running master has been asked to hand over.
    pub(super) fn has_tried_handover(&self) -> bool {
        matches!(self.protocol, Protocol::Handover(_))
    }

    pub(super) fn enter(&mut self, state: State, now: Millis) {
        (self.state, self.since) = (state, now);
    }
}

impl Sentinel {
    /// Handles SENTINEL FAILOVER.
    pub fn failover(&mut self, facts: &Facts, name: &str) -> Result<(), Refusal> {
        let refuse = |text: &str| Err(Refusal(text.to_string()));
        let Some(key) = self.find_master(name) else { return refuse("ERR No such master with that name") };
        let master = &self.masters[&key];
        if master.failover.is_some() {
            return refuse("INPROG Failover already in progress");
        }
        let can_force = master.has_members() && self.replica_to_force(facts, key).is_some();
        if !can_force && self.select_forced_replica(facts, master).is_none() {
            return refuse("NOGOODSLAVE No suitable replica to promote");
        }
        self.log(Level::Warning, format!("Executing user requested FAILOVER of '{name}'"));
        self.begin_failover(facts, key, true);
        Ok(())
    }

    /// Re-evaluates a master after new input. Updates ODOWN, then starts or advances a failover, or an election that
    /// confirms the current master in a new epoch.
    pub(super) fn evaluate_master(&mut self, facts: &Facts, key: Key) {
        if self.tilt_since.is_some() {
            return;
        }
        self.check_odown(facts, key);
        self.expire_final_offset(key);
        if self.may_start_failover(facts, key) {
            self.begin_failover(facts, key, false);
        }
        self.advance_failover(facts, key);
        self.advance_reconfirmation(facts, key);
    }

    fn may_start_failover(&mut self, facts: &Facts, key: Key) -> bool {
        let master = &self.masters[&key];
        let Some(since) = master.odown_since.filter(|_| master.failover.is_none()) else { return false };
        let usable = 1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count();
        let has_candidate = || match master.is_ack_group() {
            true => self.predict_election(facts, key, false).is_ok(),
            false => self.select_replica(facts, master).is_some(),
        };
        let cannot_succeed = usable < master.majority() || (master.failures > 0 && !has_candidate());
        // A sentinel that reaches no replica is the last to start an election: it could not promote a replica, so if it
        // won, the failover would only be delayed.
        let is_reachable = |replica: &Replica| replica.server.down_since.is_none() && self.is_up(&replica.server);
        let is_last = !master.replicas.values().any(is_reachable);
        let rank = self.rank(master) + if is_last { master.peers.len() as i64 + 1 } else { 0 };
        if cannot_succeed || !self.may_vote() || self.rank_wait_ms(facts, since) < rank * RANK_MS {
            return false;
        }
        let Some(backoff) = &master.backoff else { return true };
        let is_down = |id: &String| master.find_peer(id).is_some_and(|peer| master.peers[&peer].down_since.is_some());
        if facts.now >= backoff.until || backoff.leader.as_ref().is_some_and(is_down) {
            return true;
        }
        if !backoff.is_logged {
            let seconds = backoff.until.since(facts.now) / 1_000;
            let text = format!("Next failover delay: I will not start a failover of '{}' for {seconds} s", master.name);
            self.log(Level::Warning, text);
            let master = self.masters.get_mut(&key).expect("master exists");
            master.backoff.iter_mut().for_each(|backoff| backoff.is_logged = true);
        }
        false
    }

    fn begin_failover(&mut self, facts: &Facts, key: Key, is_forced: bool) {
        let now = facts.now;
        let epoch = self.next_epoch(key);
        let cause = match is_forced {
            true => Cause::Command { may_end_guarantee: !self.has_master_newest_data(facts, key) },
            false => Cause::Failure { is_cut_off: self.masters[&key].cut_off_since.is_some() },
        };
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover = Some(Failover {
            state: State::WaitStart,
            epoch,
            cause,
            protocol: Protocol::Direct,
            promoted: None,
            started: now,
            since: now,
            is_promotion_acked: false,
        });
        // Replica selection needs a current INFO from every server.
        for replica in master.replicas.values_mut() {
            (replica.server.info_sent_at, replica.reconf) = (None, None);
        }
        master.server.info_sent_at = None;
        master.peers.values_mut().for_each(|peer| peer.asked_at = None);
        self.emit(Level::Warning, "+try-failover", InstanceId::Master(key), "");
        if is_forced {
            self.unblock_master_link(key);
            // The hello message carries the new epoch, which makes the other sentinels poll INFO more often.
            self.broadcast_hello(facts, key);
            self.poll(facts, InstanceId::Master(key));
        } else {
            // The voters can then withdraw an outdated final offset before it excludes a replica.
            for peer in Vec::from_iter(self.masters[&key].peers.keys().copied()) {
                self.relay_final_offset(facts, InstanceId::Peer(key, peer));
            }
            self.vote(facts, key, epoch, &self.id.clone());
            self.ask_peers(facts, key);
        }
        for replica in self.masters[&key].replicas.keys().copied().collect::<Vec<_>>() {
            self.poll(facts, InstanceId::Replica(key, replica));
        }
    }

    pub(super) fn next_epoch(&mut self, key: Key) -> u64 {
        self.current_epoch = self.current_epoch.saturating_add(1);
        self.push_action(Action::Save { sync: true });
        self.emit_text(Level::Warning, "+new-epoch", key, self.current_epoch.to_string());
        self.current_epoch
    }

    /// Runs the step of the current state. Each step reads a copy of the failover, and changes the original through
    /// `update_failover`.
    pub(super) fn advance_failover(&mut self, facts: &Facts, key: Key) {
        let Some(failover) = &self.masters[&key].failover.clone() else { return };
        match (failover.state, failover.promoted) {
            (State::WaitStart, _) if failover.is_forced() => self.on_elected(facts, key),
            (State::WaitStart, _) => self.wait_for_votes(facts, key, failover),
            (State::SelectReplica, _) if self.needs_election(facts, &self.masters[&key], failover) => {
                self.elect_candidate(facts, key, failover);
            }
            (State::SelectReplica, _) if self.replaces_running_master(&self.masters[&key], failover) => {
                self.select_target(facts, key, failover);
            }
            (State::SelectReplica, _) => self.select_candidate(facts, key, failover),
            (State::HandOver, _) => self.check_handover(facts, key, failover),
            (State::SendReplicaofNoOne, Some(replica)) => self.promote(facts, key, failover, replica),
            (State::WaitPromotion, Some(replica)) => self.wait_for_promotion(facts, key, failover, replica),
            (State::ReconfReplicas, Some(replica)) => self.reconfigure_replicas(facts, key, failover, replica),
            (_, None) => debug_assert!(false, "the states after the selection have a replica"),
        }
    }

    pub(super) fn update_failover(&mut self, key: Key, update: impl FnOnce(&mut Failover)) {
        if let Some(failover) = self.masters.get_mut(&key).and_then(|master| master.failover.as_mut()) {
            update(failover);
        }
    }

    pub(super) fn enter_failover_state(&mut self, facts: &Facts, key: Key, state: State) {
        self.update_failover(key, |failover| failover.enter(state, facts.now));
    }

    fn reaches_majority(&self, master: &Master) -> bool {
        1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count() >= master.majority()
    }

    fn wait_for_votes(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        if self.masters[&key].vote.epoch < failover.epoch {
            self.vote(facts, key, failover.epoch, &self.id.clone());
        }
        let master = &self.masters[&key];
        let waited = facts.now.since(failover.started);
        let limit = self.times.election_timeout.min(master.config.failover_timeout);
        let outcome = self.outcome(master, failover.epoch);
        match outcome {
            // The votes may predate a network partition, so a majority of the sentinels must also be reachable now.
            Outcome::Won if self.reaches_majority(master) => self.on_elected(facts, key),
            Outcome::Undecided | Outcome::Won if waited <= limit => {}
            _ => {
                let leader = master.leader_of(failover.epoch).filter(|_| outcome == Outcome::Lost);
                let rank = self.rank(master);
                self.abort_failover(facts, key, "-failover-abort-not-elected", leader);
                if outcome == Outcome::Split {
                    // Every sentinel sees the split vote. Retry soon, with a delay that differs for each sentinel. On a
                    // slow disk or network, a vote request takes longer than `RANK_MS`, but not longer than this
                    // election took.
                    let until = facts.now.plus(RANK_MS / 2 + rank * (RANK_MS + waited.min(limit)));
                    let master = self.masters.get_mut(&key).expect("master exists");
                    master.backoff = Some(FailoverBackoff { until, leader: None, is_logged: true });
                }
            }
        }
    }

    fn on_elected(&mut self, facts: &Facts, key: Key) {
        self.emit(Level::Warning, "+elected-leader", InstanceId::Master(key), "");
        if self.simulated.crash_after_election {
            self.push_action(Action::Crash);
        }
        self.enter_failover_state(facts, key, State::SelectReplica);
        self.emit(Level::Warning, "+failover-state-select-slave", InstanceId::Master(key), "");
        self.advance_failover(facts, key);
    }

    fn replaces_running_master(&self, master: &Master, failover: &Failover) -> bool {
        failover.is_forced() && !self.has_master_failed(master, failover)
    }

    /// Returns true if the failover must hold an election among the servers. A master that answers hands over instead.
    fn needs_election(&self, facts: &Facts, master: &Master, failover: &Failover) -> bool {
        let is_silent =
            master.server.info_at < Some(failover.started) && facts.now.since(failover.since) > RUNNING_CHOICE_MS;
        let hands_over = self.replaces_running_master(master, failover) && master.server.role == Role::Master;
        matches!(failover.protocol, Protocol::Election(_)) || master.is_ack_group() && (is_silent || !hands_over)
    }

    fn elect_candidate(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        self.set_ballot(key, failover.ballot());
        let why = match self.advance_election(facts, key, failover) {
            Step::Waiting => return,
            Step::Promote(replica) => return self.promote_selected(facts, key, replica),
            Step::MasterElected => return self.reinstate_master(facts, key),
            Step::Impossible(why) => why,
        };
        self.set_ballot(key, None);
        let master = &self.masters[&key];
        let name = &master.name;
        // The election of another sentinel has replaced this one, and may still succeed.
        let is_replaced = failover.ballot().is_some() && master.vote.epoch > failover.epoch;
        if matches!(failover.cause, Cause::Command { may_end_guarantee: true })
            && !is_replaced
            && let Some(replica) = self.replica_to_force(facts, key)
        {
            let text = format!("SENTINEL FAILOVER of '{name}' ends the guarantee of min-replicas-to-ack: {why}.");
            self.log(Level::Warning, text);
            return self.promote_selected(facts, key, replica);
        }
        let text = format!(
            "No failover of '{name}', because it could lose acknowledged writes (min-replicas-to-ack): {why}. {}",
            self.recovery_advice(facts, key)
        );
        self.log(Level::Warning, text);
        self.abort_failover(facts, key, "-failover-abort-no-good-slave", None);
    }

    /// Returns true if a replica that can answer has not sent its INFO since the failover began.
    fn awaits_replica_info(&self, master: &Master, failover: &Failover) -> bool {
        let is_awaited = |it: &Server| it.down_since.is_none() && self.is_up(it) && it.info_at < Some(failover.started);
        master.replicas.values().any(|replica| is_awaited(&replica.server))
    }

    /// Selects the replica that replaces a failed master.
    fn select_candidate(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        let master = &self.masters[&key];
        if facts.now.since(failover.since) < CHOICE_MS && self.awaits_replica_info(master, failover) {
            return;
        }
        let selected = match failover.is_forced() {
            true => self.select_forced_replica(facts, master),
            false => self.select_replica(facts, master),
        };
        let Some(replica) = selected else {
            if let Some(advice) = self.forcing_advice(facts, master) {
                let why = self.lack_of_replicas(facts, master);
                self.log(Level::Warning, format!("No failover of '{}', because {why}. {advice}", master.name));
            }
            return self.abort_failover(facts, key, "-failover-abort-no-good-slave", None);
        };
        self.update_failover(key, |failover| failover.protocol = Protocol::Direct);
        self.promote_selected(facts, key, replica);
    }

    /// Selects the replica that replaces a running master, and begins the handover.
    fn select_target(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        let (master, waited) = (&self.masters[&key], facts.now.since(failover.since));
        let is_current = |server: &Server| server.info_at >= Some(failover.started);
        // A master that is silent or is shutting down may soon count as failed, and is then replaced at once.
        let may_fail = waited <= master.config.failover_timeout;
        if !is_current(&master.server) {
            if !may_fail {
                self.abort_to_keep_writes(key, MASTER_IS_SILENT);
            }
            return;
        }
        let has_members = master.has_members();
        let is_in_group = |server: &Server| master.report_of(server).is_some_and(|it| it.offset.is_some());
        let accepts = |server: &Server| {
            is_current(server)
                && self.may_succeed_running_master(master, server)
                && (!has_members || is_in_group(server))
        };
        let target = self.select_among(facts, master, accepts);
        let is_late = match &failover.protocol {
            Protocol::Handover(earlier) => facts.now >= earlier.deadline,
            _ => waited >= LINK_MS && target.is_none(),
        };
        match target {
            _ if is_late && may_fail && master.server.info.is_stopping => {}
            _ if is_late => self.abort_to_keep_writes(key, REPLICAS_LAG),
            _ if waited < RUNNING_CHOICE_MS
                && self.awaits_replica_info(master, failover)
                && !failover.has_tried_handover() => {}
            None => {}
            Some(target) if master.server.role == Role::Replica => {
                self.update_failover(key, |failover| failover.protocol = Protocol::Direct);
                self.promote_selected(facts, key, target);
            }
            Some(target) => {
                self.on_selected(key, target);
                self.begin_handover(facts, key, failover, target);
            }
        }
    }

    fn on_selected(&mut self, key: Key, replica: Key) {
        let instance = InstanceId::Replica(key, replica);
        self.emit(Level::Warning, "+selected-slave", instance, "");
        self.update_failover(key, |failover| failover.promoted = Some(replica));
        self.emit(Level::Notice, "+failover-state-send-slaveof-noone", instance, "");
        self.announce_promotion(instance);
    }

    fn promote_selected(&mut self, facts: &Facts, key: Key, replica: Key) {
        let master = &self.masters[&key];
        let is_planned =
            |it: &Failover| matches!(it.protocol, Protocol::Direct) && self.replaces_running_master(master, it);
        debug_assert!(master.server.role == Role::Replica || !master.failover().is_some_and(is_planned));
        self.on_selected(key, replica);
        self.enter_failover_state(facts, key, State::SendReplicaofNoOne);
        self.advance_failover(facts, key);
    }

    fn promote(&mut self, facts: &Facts, key: Key, failover: &Failover, replica: Key) {
        let master = &self.masters[&key];
        let instance = InstanceId::Replica(key, replica);
        // Until its lease expires, a master that only seems to be down may acknowledge writes.
        let is_lease_over = self.is_lease_over(master, failover.epoch, facts.now.since(failover.since));
        if !failover.is_forced() && !is_lease_over && !self.fails_at(FailPoint::PromotesDuringLease) {
            return;
        }
        if self.is_up(&master.replicas[&replica].server) && self.send_replicaof(instance, None) {
            self.emit(Level::Notice, "+failover-state-wait-promotion", instance, "");
            return self.enter_failover_state(facts, key, State::WaitPromotion);
        }
        self.check_promotion_timeout(facts, key, replica, failover.since);
    }

    /// Aborts the failover if the selected replica is down or `failover-timeout` has elapsed. The next attempt can
    /// select another replica. One that still accepts connections may only be busy with its promotion.
    fn check_promotion_timeout(&mut self, facts: &Facts, key: Key, replica: Key, since: Millis) {
        let master = &self.masters[&key];
        let server = &master.replicas[&replica].server;
        let is_busy = |link: &InstanceLink| !link.is_unreachable && link.answered_at <= link.available_at;
        let is_down =
            server.down_since.is_some() && !self.instance_links.get(&server.instance_link).is_some_and(is_busy);
        if is_down || facts.now.since(since) > master.config.failover_timeout {
            self.abort_failover(facts, key, "-failover-abort-slave-timeout", None);
        }
    }

    fn wait_for_promotion(&mut self, facts: &Facts, key: Key, failover: &Failover, replica: Key) {
        let master = &self.masters[&key];
        if failover.ballot().is_some_and(|ballot| ballot.is_lost_by(&master.replicas[&replica].server)) {
            return self.abort_failover(facts, key, "-failover-abort-slave-timeout", None);
        }
        self.resend_promotion(facts, key, replica, failover.since);
        self.check_promotion_timeout(facts, key, replica, failover.since);
    }

    /// Resends REPLICAOF NO ONE if its connection was lost, or if it was answered without effect. It is never repeated
    /// while the reply is outstanding, because each CONFIG REWRITE that comes with it blocks the replica for two fsyncs.
    pub(super) fn resend_promotion(&mut self, facts: &Facts, key: Key, replica: Key, since: Millis) {
        let it = &self.masters[&key].replicas[&replica];
        let sent_at = it.corrected_at.map_or(since, |at| at.max(since));
        let Some(link) = self.instance_links.get(&it.server.instance_link) else { return };
        let is_lost = link.connected_at().is_some_and(|at| at > sent_at);
        if link.awaits_promotion() || !is_lost && facts.now.since(sent_at) <= REPEAT_MS {
            return;
        }
        let instance = InstanceId::Replica(key, replica);
        self.announce_promotion(instance);
        if self.send_replicaof(instance, None) {
            let master = self.masters.get_mut(&key).expect("master exists");
            master.replicas.get_mut(&replica).expect("replica exists").corrected_at = Some(facts.now);
        }
    }

    /// Handles the reply to the transaction that contains REPLICAOF NO ONE.
    pub(super) fn on_promotion_reply(
        &mut self,
        facts: &Facts,
        instance: InstanceId,
        epoch: u64,
        reply: &[Element<'_>],
    ) {
        let InstanceId::Replica(key, replica) = instance else { return };
        let Some(master) = self.masters.get_mut(&key) else { return };
        if let Some(failover) = master.failover.as_mut().filter(|it| it.epoch == epoch && it.promoted == Some(replica))
            && let Some(promoted) = master.replicas.get_mut(&replica)
        {
            promoted.corrected_at = Some(facts.now);
            failover.is_promotion_acked |= matches!(reply, [Element::Array(_), Element::Status(_), ..]);
        }
    }

    /// Handles an INFO in which the selected replica reports the master role. This does not prove that it has received
    /// REPLICAOF NO ONE, because it may have been a master already. The failover therefore does not end until that
    /// command has been acknowledged.
    pub(super) fn on_promoted(&mut self, facts: &Facts, key: Key, replica: Key) {
        let master = self.masters.get_mut(&key).expect("master exists");
        let is_awaited = |state| matches!(state, State::HandOver | State::WaitPromotion);
        let Some(failover) = master.failover.as_mut().filter(|it| is_awaited(it.state)) else { return };
        debug_assert!(master.replicas[&replica].server.role == Role::Master, "only a master is announced");
        let has_promoted_itself = failover.handover().is_some_and(|it| !it.has_sent_promotion());
        master.config_epoch = failover.epoch;
        failover.enter(State::ReconfReplicas, facts.now);
        let has_voted = failover.ballot().is_some() && master.server.info_at >= Some(failover.started);
        let (old, new) = (master.server.address.clone(), master.replicas[&replica].server.address.clone());
        let is_old_reachable = master.server.down_since.is_none() || master.server.role == Role::Replica || has_voted;
        self.push_action(Action::Save { sync: true });
        self.emit(Level::Warning, "+promoted-slave", InstanceId::Replica(key, replica), "");
        if self.simulated.crash_after_promotion {
            self.push_action(Action::Crash);
        }
        self.emit(Level::Warning, "+failover-state-reconf-slaves", InstanceId::Master(key), "");
        self.run_reconfig_script(key, "leader", &old, &new);
        self.begin_lease(facts, InstanceId::Replica(key, replica));
        if is_old_reachable {
            // Demote the old master so that it accepts no writes that would be lost. Do this before sending the hello,
            // because PUBLISH blocks on a paused master and would delay the demotion.
            self.send_replicaof(InstanceId::Master(key), Some(&new));
        }
        self.broadcast_hello(facts, key);
        if has_promoted_itself {
            // Also make the new master rewrite its configuration and disconnect its clients, so that they reconnect to
            // write.
            self.send_replicaof(InstanceId::Replica(key, replica), None);
        }
        self.advance_failover(facts, key);
    }

    /// Aborts the failover, emits the event `name` and delays the next attempt. `leader` is the sentinel that won the
    /// election instead, if any.
    fn abort_failover(&mut self, facts: &Facts, key: Key, name: &'static str, leader: Option<String>) {
        self.emit(Level::Warning, name, InstanceId::Master(key), "");
        self.abandon_failover(key);
        let master = self.masters.get_mut(&key).expect("master exists");
        let max_wait = master.config.failover_timeout * 2;
        master.failures = master.failures.saturating_add(1);
        let wait = match leader {
            Some(_) => max_wait,
            // Exponential backoff with jitter, so that the sentinels do not retry at the same time.
            None => ((500 + self.rng.below(1_000) as i64) << (master.failures - 1).min(20)).min(max_wait),
        };
        master.backoff = Some(FailoverBackoff { until: facts.now.plus(wait), leader, is_logged: false });
    }

    pub(super) fn abandon_failover(&mut self, key: Key) {
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover = None;
        master.replicas.values_mut().for_each(|replica| replica.reconf = None);
    }
}
