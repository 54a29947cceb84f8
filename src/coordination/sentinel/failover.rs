//! [`Failover`]: the state machine from the decision to replace a master until all replicas follow the new one.
//!
//! Each state has one function, which advances to the next state when its condition is met.
//!
//! SENTINEL FAILOVER needs no election, as in Redis. It loses no writes if the master is healthy: the master is asked
//! to hand over its role (FAILOVER TO), which pauses writes until the replica has caught up. If the replica lags for
//! too long, the failover is aborted. If the master cannot hand over, the replica is promoted as after a failure.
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
use super::instance::{FailoverBackoff, InstanceId, Key, Master, Reconf, Replica, Role, Server};
use super::instance_link::{InstanceLink, PendingRequest};
use super::recency::seems_newer;

/// Before starting a leader election, a sentinel waits this long multiplied by its rank (its position in id order). The
/// delay is longer than the spread of the times at which the sentinels reach ODOWN.
pub(super) const RANK_MS: i64 = 250;
/// The time that a master has to reply to FAILOVER TO.
const REPLY_MS: i64 = 1_000;
/// When SENTINEL FAILOVER replaces a healthy master, it waits this long for a replica to connect to that master.
const LINK_MS: i64 = 10_000;
/// Replica selection waits this long for a current INFO from each server. The longer `HEALTHY_CHOICE_MS` applies while
/// the master still accepts writes.
const CHOICE_MS: i64 = 500;
const HEALTHY_CHOICE_MS: i64 = 2_000;
/// After a master has stepped down for FAILOVER TO, how long the sentinel waits before it promotes the replica itself.
const TAKEOVER_MS: i64 = 500;
/// The maximum time for which the master pauses writes during SENTINEL FAILOVER.
const PAUSE_MAX_MS: i64 = 5_000;
/// If SENTINEL FAILOVER cannot use FAILOVER TO, the sentinel pauses the master itself. The replica then has this long
/// to receive the last writes.
const CATCH_UP_MS: i64 = 200;
/// REPLICAOF NO ONE is resent this long after its reply if the replica has not become a master.
const REPEAT_MS: i64 = 2_000;
const REPLICAS_LAG: &str = "the master is healthy and no suitable replica is connected to it and has caught up, so writes \
                            would be lost. Try again, repair the replication link, or stop the master.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    WaitStart,
    SelectReplica,
    /// FAILOVER TO was sent to the master, which has not replied yet.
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
            State::HandOver | State::SendReplicaofNoOne => "send_slaveof_noone",
            State::WaitPromotion => "wait_promotion",
            State::ReconfReplicas => "reconf_slaves",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Failover {
    pub(crate) state: State,
    pub(crate) epoch: u64,
    /// True if started by SENTINEL FAILOVER, which proceeds whether or not the master is down.
    pub(crate) is_forced: bool,
    pub(crate) promoted: Option<Key>,
    pub(super) started: Millis,
    pub(super) since: Millis,
    /// True if the master promotes the replica itself, through FAILOVER TO.
    pub(super) is_handed_over: bool,
    /// The master's replication id when the replica was selected.
    master_replid: String,
    /// True once the promoted replica has acknowledged REPLICAOF NO ONE.
    pub(super) is_promotion_acked: bool,
    /// The election among the servers, once they have been asked for a fence (`min-replicas-to-ack`).
    pub(super) ballot: Option<Ballot>,
    /// False once the failover has turned to an election among the servers instead of FAILOVER TO.
    pub(super) may_hand_over: bool,
    /// True if that election must choose another server than the master.
    pub(super) excludes_master: bool,
    /// True if a replica may be promoted even if that election is impossible.
    may_end_guarantee: bool,
}

impl Failover {
    /// Returns true if the selected replica has already been promoted.
    pub(crate) fn is_promoted(&self) -> bool {
        self.state >= State::ReconfReplicas
    }

    fn enter(&mut self, state: State, now: Millis) {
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
        if !can_force && self.select_replica(facts, master).is_none() {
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
        let may_end_guarantee = is_forced && !self.has_master_newest_data(facts, key);
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover = Some(Failover {
            state: State::WaitStart,
            epoch,
            is_forced,
            promoted: None,
            started: now,
            since: now,
            is_handed_over: false,
            master_replid: String::new(),
            is_promotion_acked: false,
            ballot: None,
            may_hand_over: true,
            excludes_master: is_forced || master.cut_off_since.is_some(),
            may_end_guarantee,
        });
        // Replica selection needs a current INFO from every server.
        for replica in master.replicas.values_mut() {
            (replica.server.info_sent_at, replica.reconf) = (None, None);
        }
        master.server.info_sent_at = None;
        master.peers.values_mut().for_each(|peer| peer.asked_at = None);
        self.emit(Level::Warning, "+try-failover", InstanceId::Master(key), "");
        if is_forced {
            // The hello message carries the new epoch, which makes the other sentinels poll INFO more often.
            self.broadcast_hello(facts, key);
            self.poll(facts, InstanceId::Master(key));
        } else {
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

    fn advance_failover(&mut self, facts: &Facts, key: Key) {
        let Some(failover) = &self.masters[&key].failover else { return };
        match failover.state {
            State::WaitStart if failover.is_forced => self.on_elected(facts, key),
            State::WaitStart => self.wait_for_votes(facts, key, failover.clone()),
            State::SelectReplica if self.needs_election(facts, &self.masters[&key]) => {
                self.elect_candidate(facts, key, failover.clone());
            }
            State::SelectReplica => self.select_candidate(facts, key, failover.clone()),
            State::HandOver
                if facts.now.since(failover.since) > REPLY_MS
                    || !self.is_answering(facts, &self.masters[&key].server) =>
            {
                self.log(Level::Warning, "The master has not replied to FAILOVER TO. Continuing without it.");
                self.skip_handover(facts, key);
            }
            State::HandOver => {}
            State::SendReplicaofNoOne => self.promote(facts, key),
            State::WaitPromotion => self.wait_for_promotion(facts, key, failover.clone()),
            State::ReconfReplicas => self.reconfigure_replicas(facts, key),
        }
    }

    fn enter_failover_state(&mut self, facts: &Facts, key: Key, state: State) {
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover.iter_mut().for_each(|failover| failover.enter(state, facts.now));
    }

    fn reaches_majority(&self, master: &Master) -> bool {
        1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count() >= master.majority()
    }

    fn wait_for_votes(&mut self, facts: &Facts, key: Key, failover: Failover) {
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

    /// Like `is_up`, but a recent INFO reply makes up for the Pub/Sub connection. A handover leaves that connection idle, so
    /// the sentinel may just be reopening it.
    fn is_answering(&self, facts: &Facts, server: &Server) -> bool {
        let Some(link) = self.instance_links.get(&server.instance_link) else { return false };
        let has_answered = server.info_at.is_some_and(|at| facts.now.since(at) <= REPLY_MS);
        link.is_up() || link.connected_at().is_some() && has_answered
    }

    /// Returns true if SENTINEL FAILOVER is replacing a master that still accepts writes.
    fn replaces_healthy_master(&self, facts: &Facts, master: &Master) -> bool {
        let server = &master.server;
        let is_healthy = server.down_since.is_none() && server.role == Role::Master && self.is_answering(facts, server);
        is_healthy && !server.info.is_loading && master.failover.as_ref().is_some_and(|failover| failover.is_forced)
    }

    /// Returns true if promoting this replica could lose the writes of a healthy master, because the replica is not
    /// connected to it. Returns false if the master has restarted with less data than the replica.
    fn would_lose_writes(&self, facts: &Facts, master: &Master, replica: &Server) -> bool {
        let is_disconnected = has_lost_link(replica) || self.follows_other_replica(master, replica);
        // A restart gives the master a new replication id. A replica that has synced with the current id has nothing
        // that the master lost, even if it has more keys.
        let has_synced = replica.info.synced_replid.as_ref() == Some(&master.server.info.replid);
        let has_lost_data = !has_synced && seems_newer(&replica.info, &master.server.info);
        self.replaces_healthy_master(facts, master) && is_disconnected && !has_lost_data
    }

    /// Returns true if a replica replicates from another one, as it does if it has missed the last failover.
    fn follows_other_replica(&self, master: &Master, replica: &Server) -> bool {
        let Some((host, port)) = replica.upstream() else { return false };
        let is_source =
            |it: &Server| it.info.role == Some(Role::Replica) && self.matches_address(host, *port, &it.address);
        master.replicas.values().any(|other| is_source(&other.server))
    }

    /// Returns true if a healthy master has accepted FAILOVER TO, but has never stepped down. A master that has stepped
    /// down and was refused by the replica has a new replication id.
    fn has_waited_for_lagging_replica(&self, facts: &Facts, master: &Master) -> bool {
        let has_waited = |it: &Failover| it.is_handed_over && it.master_replid == master.server.info.replid;
        self.replaces_healthy_master(facts, master) && master.failover.as_ref().is_some_and(has_waited)
    }

    /// Returns true if the failover must hold an election among the servers. A healthy master hands over instead.
    fn needs_election(&self, facts: &Facts, master: &Master) -> bool {
        let has_begun = master.failover.as_ref().is_some_and(|failover| !failover.may_hand_over);
        has_begun || master.is_ack_group() && !self.replaces_healthy_master(facts, master)
    }

    fn elect_candidate(&mut self, facts: &Facts, key: Key, failover: Failover) {
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover.iter_mut().for_each(|failover| failover.may_hand_over = false);
        let why = match self.advance_election(facts, key, failover.started) {
            Step::Waiting => return,
            Step::Promote(replica) => return self.on_selected(facts, key, replica),
            Step::MasterElected => return self.reinstate_master(facts, key),
            Step::Impossible(why) => why,
        };
        self.set_ballot(key, None);
        let master = &self.masters[&key];
        let name = &master.name;
        // The election of another sentinel has replaced this one, and may still succeed.
        let is_replaced = failover.ballot.is_some() && master.vote.epoch > failover.epoch;
        if failover.may_end_guarantee
            && !is_replaced
            && let Some(replica) = self.replica_to_force(facts, key)
        {
            let text = format!("SENTINEL FAILOVER of '{name}' ends the guarantee of min-replicas-to-ack: {why}.");
            self.log(Level::Warning, text);
            return self.on_selected(facts, key, replica);
        }
        let text = format!(
            "No failover of '{name}', because it could lose acknowledged writes (min-replicas-to-ack): {why}. {}",
            self.recovery_advice(facts, key)
        );
        self.log(Level::Warning, text);
        self.abort_failover(facts, key, "-failover-abort-no-good-slave", None);
    }

    fn select_candidate(&mut self, facts: &Facts, key: Key, failover: Failover) {
        let (master, waited) = (&self.masters[&key], facts.now.since(failover.since));
        let is_healthy = self.replaces_healthy_master(facts, master);
        let is_current = |server: &Server| server.info_at >= Some(failover.started);
        let is_awaited = |server: &Server| server.down_since.is_none() && self.is_up(server) && !is_current(server);
        let awaits_replica = master.replicas.values().any(|replica| is_awaited(&replica.server));
        let limit = if is_healthy && is_current(&master.server) { HEALTHY_CHOICE_MS } else { CHOICE_MS };
        if waited < limit && (awaits_replica || is_healthy && is_awaited(&master.server)) {
            return;
        }
        let has_members = master.has_members();
        let is_in_group = |server: &Server| master.report_of(server).is_some_and(|it| it.offset.is_some());
        let accepts = |server: &Server| {
            (!is_healthy || is_current(server))
                && !self.would_lose_writes(facts, master, server)
                && (!has_members || is_in_group(server) && server.info.is_link_up)
        };
        let replica = match self.select_among(facts, master, accepts) {
            Some(replica) => replica,
            None if is_healthy && waited < LINK_MS => return,
            None if is_healthy => return self.abort_to_keep_writes(key, REPLICAS_LAG),
            None => return self.abort_failover(facts, key, "-failover-abort-no-good-slave", None),
        };
        self.on_selected(facts, key, replica);
    }

    fn on_selected(&mut self, facts: &Facts, key: Key, replica: Key) {
        let instance = InstanceId::Replica(key, replica);
        self.emit(Level::Warning, "+selected-slave", instance, "");
        let master = self.masters.get_mut(&key).expect("master exists");
        if let Some(failover) = &mut master.failover {
            failover.promoted = Some(replica);
            failover.master_replid.clone_from(&master.server.info.replid);
        }
        self.emit(Level::Notice, "+failover-state-send-slaveof-noone", instance, "");
        self.announce_promotion(instance);
        let state =
            if self.request_handover(facts, key, replica) { State::HandOver } else { State::SendReplicaofNoOne };
        if state == State::SendReplicaofNoOne && self.elect_instead_of_handover(facts, key) {
            return;
        }
        self.enter_failover_state(facts, key, state);
        self.advance_failover(facts, key);
    }

    /// Sends FAILOVER TO to a healthy master, asking it to hand over to this replica. Returns true if the request was
    /// sent.
    fn request_handover(&mut self, facts: &Facts, key: Key, replica: Key) -> bool {
        let master = &self.masters[&key];
        let may_hand_over =
            |failover: &&Failover| failover.may_hand_over && self.replaces_healthy_master(facts, master);
        let Some(failover) = master.failover.as_ref().filter(may_hand_over) else {
            return false;
        };
        if has_lost_link(&master.replicas[&replica].server) {
            return false;
        }
        let (host, port) = self.announced_address(master, &master.replicas[&replica]);
        let (epoch, pause) = (failover.epoch, handover_ms(master).to_string());
        let args = ["FAILOVER", "TO", host, &port.to_string(), "TIMEOUT", &pause];
        let request = args.iter().map(|word| word.as_bytes().to_vec()).collect();
        self.send_request(InstanceId::Master(key), PendingRequest::HandOver { epoch }, request)
    }

    pub(super) fn on_handover_reply(&mut self, facts: &Facts, instance: InstanceId, epoch: u64, reply: Element<'_>) {
        let key = instance.master();
        let master = self.masters.get_mut(&key);
        let failover = master.and_then(|master| master.failover.as_mut());
        let Some(failover) = failover.filter(|it| it.epoch == epoch && it.state == State::HandOver) else { return };
        let promoted = failover.promoted;
        if let Element::Error(text) = reply {
            if text.ends_with(b"already in progress.") {
                return self.abort_to_keep_writes(key, "the master is running another FAILOVER. Wait for its result.");
            }
            let text = format!(
                "The master rejected FAILOVER TO, so writes may be lost during this failover: {}",
                String::from_utf8_lossy(text)
            );
            self.log(Level::Warning, text);
            return self.skip_handover(facts, key);
        }
        failover.is_handed_over = true;
        self.enter_failover_state(facts, key, State::WaitPromotion);
        if let Some(promoted) = promoted {
            self.emit(Level::Notice, "+failover-state-wait-promotion", InstanceId::Replica(key, promoted), "");
        }
    }

    fn promote(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let Some((replica, since)) = master.failover.as_ref().and_then(|it| Some((it.promoted?, it.since))) else {
            return;
        };
        let instance = InstanceId::Replica(key, replica);
        if !self.may_promote(facts, master) {
            return;
        }
        if self.is_up(&master.replicas[&replica].server) && self.send_replicaof(instance, None) {
            self.emit(Level::Notice, "+failover-state-wait-promotion", instance, "");
            return self.enter_failover_state(facts, key, State::WaitPromotion);
        }
        self.check_promotion_timeout(facts, key, replica, since);
    }

    /// Returns true once the replica can be promoted without losing writes that the old master is still acknowledging.
    /// For SENTINEL FAILOVER, that is after the pause in which the replica catches up. Otherwise it is after the
    /// master's write lease has expired.
    fn may_promote(&self, facts: &Facts, master: &Master) -> bool {
        let Some(failover) = &master.failover else { return false };
        let waited = facts.now.since(failover.since);
        match failover.is_forced {
            true => master.server.down_since.is_some() || waited >= CATCH_UP_MS,
            false => {
                self.is_lease_over(master, failover.epoch, waited) || self.fails_at(FailPoint::PromotesDuringLease)
            }
        }
    }

    fn abort_to_keep_writes(&mut self, key: Key, why: &str) {
        self.log(Level::Warning, format!("SENTINEL FAILOVER of '{}' is aborted: {why}", self.masters[&key].name));
        // There is no backoff, which would delay the automatic failover if the master now stops.
        self.emit(Level::Warning, "-failover-abort-no-good-slave", InstanceId::Master(key), "");
        self.abandon_failover(key);
    }

    /// Returns to the selection of a replica, now by an election, if a direct promotion would end the guarantee of
    /// `min-replicas-to-ack`. Returns false if it would not, or if the failover has already tried an election.
    fn elect_instead_of_handover(&mut self, facts: &Facts, key: Key) -> bool {
        let master = self.masters.get_mut(&key).expect("master exists");
        let is_ack_group = master.is_ack_group();
        let Some(failover) = master.failover.as_mut().filter(|it| is_ack_group && it.may_hand_over) else {
            return false;
        };
        (failover.may_hand_over, failover.is_handed_over, failover.promoted) = (false, false, None);
        failover.started = facts.now;
        failover.enter(State::SelectReplica, facts.now);
        true
    }

    /// Promotes the selected replica directly, as the fallback when FAILOVER TO is not possible. Pauses the master's
    /// writes first. Aborts instead if the replica is known to lack writes of a healthy master.
    fn skip_handover(&mut self, facts: &Facts, key: Key) {
        if self.elect_instead_of_handover(facts, key) {
            return;
        }
        let master = &self.masters[&key];
        let selected = master.failover.as_ref().and_then(|failover| master.replicas.get(&failover.promoted?));
        let is_disconnected = selected.is_some_and(|it| self.would_lose_writes(facts, master, &it.server));
        if is_disconnected || self.has_waited_for_lagging_replica(facts, master) {
            return self.abort_to_keep_writes(key, REPLICAS_LAG);
        }
        let ms = handover_ms(master).to_string().into_bytes();
        self.send_request(
            InstanceId::Master(key),
            PendingRequest::Ignored,
            vec![b"CLIENT".to_vec(), b"PAUSE".to_vec(), ms, b"WRITE".to_vec()],
        );
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover.iter_mut().for_each(|failover| failover.is_handed_over = false);
        self.enter_failover_state(facts, key, State::SendReplicaofNoOne);
        self.advance_failover(facts, key);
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

    fn wait_for_promotion(&mut self, facts: &Facts, key: Key, failover: Failover) {
        let Some(replica) = failover.promoted else { return };
        let waited = facts.now.since(failover.since);
        let master = &self.masters[&key];
        if failover.ballot.is_some_and(|ballot| ballot.is_lost_by(&master.replicas[&replica].server)) {
            return self.abort_failover(facts, key, "-failover-abort-slave-timeout", None);
        }
        // FAILOVER TO can stall after the master has sent all its writes and stepped down, for example if the master
        // cannot authenticate to the replica.
        let is_stuck = master.server.role == Role::Replica && facts.now.since(master.server.role_since) > TAKEOVER_MS;
        // A lost connection alone does not show that the master has stopped. A failed reconnection does.
        let cannot_reconnect = |link: &InstanceLink| link.commands.is_none() && link.tried_at >= Some(failover.since);
        let has_stopped = self.instance_links.get(&master.server.instance_link).is_some_and(cannot_reconnect);
        let has_restarted = master.server.role == Role::Master && master.server.info.replid != failover.master_replid;
        let is_late = waited > handover_ms(master) + REPLY_MS || has_stopped || has_restarted;
        if failover.is_handed_over && (is_stuck || is_late) {
            self.log(Level::Notice, "The master has not completed the handover (FAILOVER TO).");
            self.send_request(
                InstanceId::Master(key),
                PendingRequest::Ignored,
                vec![b"FAILOVER".to_vec(), b"ABORT".to_vec()],
            );
            return self.skip_handover(facts, key);
        }
        if !failover.is_handed_over {
            self.resend_promotion(facts, key, replica, failover.since);
        }
        self.check_promotion_timeout(facts, key, replica, failover.since);
    }

    /// Resends REPLICAOF NO ONE if its connection was lost, or if it was answered without effect. It is never repeated
    /// while the reply is outstanding, because each CONFIG REWRITE that comes with it blocks the replica for two fsyncs.
    fn resend_promotion(&mut self, facts: &Facts, key: Key, replica: Key, since: Millis) {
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
        let Some(failover) = master.failover.as_mut().filter(|it| it.state == State::WaitPromotion) else { return };
        master.config_epoch = failover.epoch;
        failover.enter(State::ReconfReplicas, facts.now);
        let (is_handed_over, started) = (failover.is_handed_over, failover.started);
        let has_voted = failover.ballot.is_some() && master.server.info_at >= Some(started);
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
        if is_handed_over {
            // Also make the new master rewrite its configuration and disconnect its clients, so that they reconnect to
            // write.
            self.send_replicaof(InstanceId::Replica(key, replica), None);
        }
        self.advance_failover(facts, key);
    }

    /// Points the other replicas at the new master, `parallel-syncs` at a time.
    fn reconfigure_replicas(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let Some((failover, promoted)) = master.failover.as_ref().and_then(|it| Some((it, it.promoted?))) else {
            return;
        };
        let (since, is_promotion_acked) = (failover.since, failover.is_promotion_acked);
        let to = master.replicas[&promoted].server.address.clone();
        let is_late = facts.now.since(since) > master.config.failover_timeout;
        let is_in_progress = |reconf: Option<Reconf>| matches!(reconf, Some(Reconf::Sent { .. } | Reconf::InProgress));
        let mut in_progress = master.replicas.values().filter(|replica| is_in_progress(replica.reconf)).count() as i64;
        let limit = if is_late { i64::MAX } else { master.config.parallel_syncs };
        let others: Vec<Key> = master.replicas.keys().copied().filter(|replica| *replica != promoted).collect();
        for replica in others {
            let instance = InstanceId::Replica(key, replica);
            let it = &self.masters[&key].replicas[&replica];
            let (is_up, reconf) = (self.is_up(&it.server), it.reconf);
            let reconf = match reconf {
                Some(Reconf::Sent { at }) if facts.now.since(at) > self.times.replica_reconf_timeout => {
                    self.emit(Level::Notice, "-slave-reconf-sent-timeout", instance, "");
                    in_progress -= 1;
                    Reconf::Done
                }
                None if in_progress < limit && is_up && self.send_replicaof(instance, Some(&to)) => {
                    let name = if is_late { "+slave-reconf-sent-be" } else { "+slave-reconf-sent" };
                    self.emit(Level::Notice, name, instance, "");
                    in_progress += 1;
                    Reconf::Sent { at: facts.now }
                }
                _ => continue,
            };
            let master = self.masters.get_mut(&key).expect("master exists");
            master.replicas.get_mut(&replica).expect("replica exists").reconf = Some(reconf);
        }
        if !is_promotion_acked {
            self.resend_promotion(facts, key, promoted, since);
        }
        self.finish_failover_if_done(facts, key, promoted, is_late);
    }

    fn finish_failover_if_done(&mut self, facts: &Facts, key: Key, promoted: Key, is_late: bool) {
        let master = &self.masters[&key];
        let is_pending = |(key, replica): (&Key, &Replica)| {
            *key != promoted && replica.reconf != Some(Reconf::Done) && replica.server.down_since.is_none()
        };
        // If the new master is down too, end this failover now: the new master can itself be failed over only once it
        // is monitored as the master. After a slow promotion, it is flagged as down until its next PONG.
        let is_settled = master.failover.as_ref().is_some_and(|failover| facts.now.since(failover.since) > REPLY_MS);
        let is_down = is_settled && master.replicas[&promoted].server.down_since.is_some();
        // Wait until the new master has acknowledged REPLICAOF NO ONE and rewritten its configuration, because ending
        // the failover closes the connection to it.
        let is_unacked = master.failover.as_ref().is_some_and(|failover| !failover.is_promotion_acked)
            && !self.fails_at(FailPoint::EndsBeforePromotionAck);
        if !is_late && !is_down && (is_unacked || master.replicas.iter().any(is_pending)) {
            return;
        }
        let to = master.replicas[&promoted].server.address.clone();
        if is_late {
            self.emit(Level::Warning, "+failover-end-for-timeout", InstanceId::Master(key), "");
        }
        self.emit(Level::Warning, "+failover-end", InstanceId::Master(key), "");
        self.emit_switch_master(key, &to);
        self.switch_master(facts, key, to);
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

fn has_lost_link(replica: &Server) -> bool {
    replica.info.role == Some(Role::Replica) && !replica.info.is_link_up
}

/// Returns how long the master may pause writes while the replica catches up. The pause is short enough that other
/// sentinels do not flag the master as down.
fn handover_ms(master: &Master) -> i64 {
    (master.config.down_after / 2).clamp(1, PAUSE_MAX_MS)
}
