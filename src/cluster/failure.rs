//! Silence: who does not answer, who has failed, and whether the cluster can be used.
//!
//! *Duty:* PFAIL by one's own eyes, FAIL by a majority, back again, and the state that clients are told.
//! *Does not know:* who takes over. *Invariants:* this node takes writes only while, within `cluster-node-timeout`, it has
//! sent a ping to a majority of the masters with slots that they have answered, itself counted; so after a start, a pause
//! or a cut it asks first. *Counterpart in C Redis:* `markNodeAsFailingIfNeeded`, `clearNodeFailureIfNeeded`,
//! `clusterUpdateState`.

use super::NodeId;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{Flags, Link, MYSELF, Node, Peer};
use super::wire::Body;
use crate::base::millis::Millis;

/// How long a master that a majority has not answered of late asks it before it gives up. Its writes wait for that.
const REVALIDATION_MS: i64 = 1_000;
/// From one look at the time to the next: something has kept this node busy.
const STALL_MS: i64 = 300;
/// How long masters wait for news of a successor: after a start, and after having been alone.
const STARTUP_DELAY_MS: i64 = 2_000;
const REJOIN_DELAY_MS: std::ops::RangeInclusive<i64> = 500..=5_000;

/// Reports and judgements hold for so many times `cluster-node-timeout`.
const FAIL_VALIDITY_MULT: i64 = 2;

/// Whether the cluster can be used, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub is_ok: bool,
    pub reason: DownReason,
    /// Until when this node may write, if nobody answers any more.
    pub writable_until: Option<Millis>,
}

/// Why it cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownReason {
    #[default]
    Starting,
    /// This node has lost its data, and its replicas have them.
    RestartedEmpty,
    /// Slots that nobody owns.
    Uncovered(usize),
    /// Slots whose owner has failed.
    Failed(usize),
    /// Who decides stands in a list that only others have.
    AwaitingVoterConfig,
    /// So many masters of so many answer.
    Minority(usize, usize),
    /// All is well again, but somebody may still have to tell that this master was replaced.
    Rejoining,
    None,
}

impl std::fmt::Display for DownReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DownReason::Starting => {
                f.write_str("it has just started and has not heard of a majority of the masters yet")
            }
            DownReason::RestartedEmpty => {
                f.write_str("this master has restarted without its data and waits for a replica to take over")
            }
            DownReason::Uncovered(1) => f.write_str("1 slot belongs to nobody"),
            DownReason::Uncovered(slots) => write!(f, "{slots} slots belong to nobody"),
            DownReason::Failed(slots) => write!(f, "the master of {slots} slots has failed"),
            DownReason::AwaitingVoterConfig => f.write_str("others have a list of voters, and this node waits for it"),
            DownReason::Minority(some, all) if some == all => f.write_str(
                "no quorum of the voters confirms this node; start the voters that are down, or \
                 remove them with CLUSTER FORGET",
            ),
            DownReason::Minority(some, all) => write!(f, "only {some} of {all} masters can be reached"),
            DownReason::Rejoining => f.write_str("it has just come back, and others may have replaced it"),
            DownReason::None => f.write_str("nothing is missing"),
        }
    }
}

/// When this node looked at the time, and was alone.
#[derive(Debug)]
pub struct StallDetector {
    pub started: Millis,
    pub last_tick: Millis,
    /// The first look after a long time without any, and how long that was.
    pub resumed_at: Millis,
    stall_ms: i64,
    /// When this master last reached no majority.
    minority_at: Option<Millis>,
}

impl StallDetector {
    pub fn new(now: Millis) -> StallDetector {
        StallDetector { started: now, last_tick: now, resumed_at: now, stall_ms: 0, minority_at: None }
    }
}

impl Cluster {
    /// This node looks at the time.
    pub(super) fn record_tick(&mut self, now: Millis) {
        let resumed_at = self.awake_since(now);
        if resumed_at != self.stall_detector.resumed_at {
            self.stall_detector.stall_ms = now.since(self.stall_detector.last_tick);
        }
        (self.stall_detector.resumed_at, self.stall_detector.last_tick) = (resumed_at, now);
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// A ping was answered.
    pub(super) fn on_pong(&mut self, facts: &Facts, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.pong_received = Some(facts.now);
        node.round_trip = node.ping_sent.map_or(node.round_trip, |at| facts.now.since(at));
        node.acked_ping_sent = node.ping_sent.take().or(node.acked_ping_sent);
        if node.flags.has(Flags::PFAIL) {
            node.flags.set(Flags::PFAIL, false);
            self.save_later();
        }
        self.clear_failure_if_needed(facts, peer);
        self.renew_lease(facts);
        // Leases count from the oldest unanswered ping, so the first reply after an outage renews nothing.
        if self.nodes[peer].acked_ping_sent.is_some_and(|at| facts.now.since(at) > self.settings.node_timeout / 2) {
            self.ping(facts, peer);
        }
    }

    /// This node has voted for a successor, and has not heard what came of it: he is to say that he is a master, or, after
    /// his election, that he is a replica still. Whoever is on this side of a cut with the old master cannot know.
    fn has_unresolved_vote(&self, node: &Node) -> bool {
        let Some((at, candidate)) = node.failover_vote else { return false };
        let is_late = |received_at: Millis| received_at.since(at) > self.election_ms();
        let is_known =
            |candidate_node: &Node| candidate_node.is_master() || candidate_node.data_received.is_some_and(is_late);
        !self.nodes.get(candidate).is_none_or(is_known)
    }

    /// Until when a majority that has answered lets this node write.
    pub(super) fn renew_lease(&mut self, facts: &Facts) {
        if self.has_voter_config() || self.is_awaiting_voter_config() {
            return self.renew_lease_from_grants(facts);
        }
        // Who may have been replaced, by this node's own vote, does not speak for a majority any more.
        let reached = |(peer, node): (Peer, &Node)| match peer {
            MYSELF => Some(facts.now),
            _ if node.is_displaced() => Some(facts.now),
            _ => node.acked_ping_sent.filter(|_| !self.has_unresolved_vote(node)),
        };
        let mut times: Vec<Millis> = self.nodes.slot_owners().filter_map(reached).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let newest = times.get(self.nodes.quorum() - 1).filter(|_| !self.awaits_successor_lease(facts));
        // A change of masters can end the lease early. It then ends now, so that writes wait for the next replies.
        let ended = self.state.writable_until.map(|until| until.min(facts.now));
        self.state.writable_until = newest.map(|at| at.plus(self.settings.node_timeout)).max(ended);
    }

    /// Who has not answered for `cluster-node-timeout` is silent for this node.
    pub(super) fn check_node_timeouts(&mut self, facts: &Facts) {
        let limit = self.settings.node_timeout;
        // Whoever was away himself has not asked of late, and may have answers that he has not read.
        if self.stall_detector.stall_ms > limit / 2 && facts.now.since(self.stall_detector.resumed_at) < REVALIDATION_MS
        {
            return;
        }
        let is_late = |at: Option<Millis>| at.is_none_or(|at| facts.now.since(at) > limit);
        let is_new = |(peer, node): &(Peer, &Node)| {
            let waits = node.ping_sent.is_some() && is_late(node.ping_sent) && is_late(node.data_received);
            *peer != MYSELF && waits && !node.is_failing() && !node.is_in_handshake()
        };
        let timed_out: Vec<Peer> = self.nodes.iter().filter(is_new).map(|(peer, _)| peer).collect();
        for peer in &timed_out {
            self.nodes[*peer].flags.set(Flags::PFAIL, true);
            self.save_later();
            self.mark_failed_if_quorum(facts, *peer);
        }
        // The others wait for this word, so it does not wait for the next round.
        if !timed_out.is_empty() && self.is_voting_member(MYSELF) {
            let config = self.voters.config.clone();
            self.broadcast_pong(facts, |node| node.is_master() || config.has(node.id));
        }
    }

    /// A master says that a node answers it, or does not.
    pub(super) fn update_failure_report(&mut self, facts: &Facts, by: Peer, about: Peer, is_failing: bool) {
        if !(self.nodes[by].is_master() || self.is_voting_member(by)) || by == about {
            return;
        }
        let node = &mut self.nodes[about];
        node.reports.retain(|(reporter, _)| *reporter != by);
        if is_failing {
            node.reports.push((by, facts.now));
            self.mark_failed_if_quorum(facts, about);
        }
    }

    /// Masters that do not reach a node.
    pub fn count_failure_reports(&self, node: &Node, now: Millis) -> usize {
        let limit = FAIL_VALIDITY_MULT * self.settings.node_timeout;
        node.reports.iter().filter(|(_, at)| now.since(*at) <= limit).count()
    }

    /// A node that is silent for this one has failed if a majority says so.
    fn mark_failed_if_quorum(&mut self, facts: &Facts, peer: Peer) {
        let node = &self.nodes[peer];
        if !node.flags.has(Flags::PFAIL) || node.has_failed() {
            return;
        }
        let limit = FAIL_VALIDITY_MULT * self.settings.node_timeout;
        let has_reported = |peer: Peer| {
            let mut reports = node.reports.iter().filter(|(_, at)| facts.now.since(*at) <= limit);
            peer == MYSELF || reports.any(|(by, _)| *by == peer)
        };
        if !self.is_majority(has_reported) {
            return;
        }
        let (id, text) = (node.id, format!("Marking node {} as failing (quorum reached).", node.display_name()));
        self.log(Level::Notice, text);
        self.set_failed(facts, peer);
        let peers = self.linked_peers(|_| true);
        self.send(facts, To::Peers(peers), Body::Fail(id));
    }

    fn set_failed(&mut self, facts: &Facts, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.flags.set(Flags::PFAIL, false);
        node.flags.set(Flags::FAIL, true);
        node.failed_at = Some(facts.now);
        self.save_later();
        self.update_state(facts);
    }

    pub(super) fn on_fail(&mut self, facts: &Facts, by: Peer, id: NodeId) {
        let Some(peer) = self.nodes.find(id) else { return };
        if peer == MYSELF || self.nodes[peer].has_failed() || self.nodes[peer].is_in_handshake() {
            return;
        }
        let text = format!(
            "FAIL message received from {} about {}",
            self.nodes[by].display_name(),
            self.nodes[peer].display_name()
        );
        self.log(Level::Notice, text);
        self.set_failed(facts, peer);
    }

    /// Returns true if Redis or Valkey nodes take part in the election for this master. They replace a failed master even if
    /// it has returned, and keep its FAIL flag for that. Redstart nodes let it continue.
    pub(super) fn has_mixed_election(&self, master: Peer) -> bool {
        let takes_part = |node: &Node| node.owns_slots() || node.master == Some(master);
        self.nodes.iter().any(|(peer, node)| {
            peer != MYSELF && takes_part(node) && node.data_received.is_some() && !node.supports_extensions()
        })
    }

    /// A failed node answers.
    fn clear_failure_if_needed(&mut self, facts: &Facts, peer: Peer) {
        let node = &self.nodes[peer];
        let is_old =
            node.failed_at.is_none_or(|at| facts.now.since(at) > FAIL_VALIDITY_MULT * self.settings.node_timeout);
        let may_be_replaced = || self.has_mixed_election(peer) && self.has_candidate(facts, peer);
        if !node.has_failed() || node.owns_slots() && !is_old && may_be_replaced() {
            return;
        }
        self.log(Level::Notice, format!("Clear FAIL state for node {}: it is reachable again.", node.display_name()));
        self.nodes[peer].flags.set(Flags::FAIL, false);
        self.save_later();
    }

    /// Looks at everything that decides whether the cluster can be used.
    pub(super) fn update_state(&mut self, facts: &Facts) {
        self.renew_lease(facts);
        let why = match self.down_reason(facts) {
            DownReason::None if !self.state.is_ok && self.may_be_replaced(facts) => DownReason::Rejoining,
            why => why,
        };
        if matches!(why, DownReason::Minority(..)) && self.nodes.me().owns_slots() {
            self.stall_detector.minority_at = Some(facts.now);
        }
        let is_ok = why == DownReason::None;
        if is_ok != self.state.is_ok {
            let (state, level) = if is_ok { ("ok", Level::Notice) } else { ("fail", Level::Warning) };
            let reason = if is_ok { String::new() } else { format!(": {why}") };
            self.log(level, format!("Cluster state changed: {state}{reason}"));
            if matches!(why, DownReason::Minority(..))
                && !self.has_voter_config()
                && self.nodes.slot_owners().count() < 3
            {
                let text = "With fewer than three masters no replica takes over by itself. CLUSTER FAILOVER TAKEOVER on a \
                            replica makes it the master";
                self.log(Level::Warning, text.to_owned());
            }
            self.push_action(Action::OwnersChanged);
        }
        (self.state.is_ok, self.state.reason) = (is_ok, why);
    }

    fn down_reason(&self, facts: &Facts) -> DownReason {
        if self.has_restarted_empty() {
            return DownReason::RestartedEmpty;
        }
        // A node that is serving goes on until its lease ends. The new voters wait that long before they vote.
        if self.is_awaiting_voter_config() && !self.state.is_ok {
            return DownReason::AwaitingVoterConfig;
        }
        let voters: Vec<(Peer, &Node)> = self.nodes.slot_owners().collect();
        let is_reached = |(peer, node): &&(Peer, &Node)| {
            *peer == MYSELF || node.is_displaced() || !node.is_failing() && node.acked_ping_sent.is_some()
        };
        let reached = voters.iter().filter(is_reached).count();
        if self.settings.require_full_coverage {
            let free = self.owners.unowned();
            if free > 0 {
                return DownReason::Uncovered(free);
            }
            let failed: u32 = voters
                .iter()
                .filter(|(_, node)| node.has_failed() && !node.is_displaced())
                .map(|(_, node)| node.slots)
                .sum();
            if failed > 0 {
                return DownReason::Failed(failed as usize);
            }
        }
        if !self.is_majority(|peer| is_reached(&&(peer, &self.nodes[peer]))) {
            let is_new = voters
                .iter()
                .any(|(peer, node)| *peer != MYSELF && node.acked_ping_sent.is_none() && !node.is_failing());
            return if is_new { DownReason::Starting } else { DownReason::Minority(reached, voters.len()) };
        }
        // During a manual failover writes wait, although the lease has been released.
        let needs_lease = self.nodes.me().owns_slots() && !self.manual_failover.is_paused();
        if needs_lease && self.revalidation_deadline(facts.now).is_none_or(|ends| facts.now >= ends) {
            return DownReason::Minority(reached, voters.len());
        }
        DownReason::None
    }

    /// Nodes of our kind tell a master that was replaced before they answer it. Others do so when their own connection to
    /// it is there, so it waits as it would among them.
    fn may_be_replaced(&self, facts: &Facts) -> bool {
        let is_other =
            |(peer, node): (Peer, &Node)| peer != MYSELF && node.data_received.is_some() && !node.supports_extensions();
        let rejoins = self.settings.node_timeout.clamp(*REJOIN_DELAY_MS.start(), *REJOIN_DELAY_MS.end());
        self.nodes.me().owns_slots()
            && self.nodes.slot_owners().any(is_other)
            && (facts.now.since(self.stall_detector.started) < STARTUP_DELAY_MS
                || self.stall_detector.minority_at.is_some_and(|at| facts.now.since(at) < rejoins))
    }

    /// Since when this node has looked at the time as often as it should.
    pub(super) fn awake_since(&self, now: Millis) -> Millis {
        if now.since(self.stall_detector.last_tick) > STALL_MS { now } else { self.stall_detector.resumed_at }
    }

    /// Who could not ask has that much time from the moment on when he can.
    fn revalidation_deadline(&self, now: Millis) -> Option<Millis> {
        Some(self.state.writable_until?.max(self.awake_since(now)).plus(REVALIDATION_MS))
    }

    /// Whether a majority has answered of late, so that nobody has taken this master's place.
    pub fn may_write(&self, now: Millis) -> bool {
        self.state.writable_until.is_some_and(|until| now < until)
    }

    /// Until when writes wait for the majority: it has not been asked for long, because this node was kept busy.
    pub fn revalidating_until(&self, now: Millis) -> Option<Millis> {
        let ends = self.revalidation_deadline(now)?;
        (self.state.is_ok && self.nodes.me().owns_slots() && !self.may_write(now) && now < ends).then_some(ends)
    }

    /// Returns true while this master sends nothing on the bus, so that a replica takes over: while it loads its data, as a
    /// Redis master does, and for [`Cluster::must_appear_failed`].
    pub(super) fn is_bus_suspended(&self, facts: &Facts) -> bool {
        self.must_appear_failed()
            || facts.is_loading && self.nodes.me().is_master() && self.nodes.replicas_of(MYSELF).next().is_some()
    }

    /// For people: whether a link to this node is there.
    pub fn is_linked(node: &Node) -> bool {
        matches!(node.link, Link::Up { .. })
    }
}
