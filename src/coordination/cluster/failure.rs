//! Failure detection and the cluster state.
//!
//! This node marks a peer as PFAIL when a ping times out, and as FAIL when a majority reports the same. This module
//! also clears those flags and computes the cluster state that clients see.
//!
//! Invariant: without a voter configuration, this node accepts writes only while a majority of the masters with slots
//! has answered a ping sent within the last `cluster-node-timeout`. This node and displaced ones need no ping. After a
//! restart, a stall or a partition it must therefore contact the masters first.
//!
//! Counterpart in C Redis: `markNodeAsFailingIfNeeded`, `clearNodeFailureIfNeeded`, `clusterUpdateState`.

use redstart_base::millis::Millis;

use super::NodeId;
use super::core::{Action, Cluster, Facts, Level, To};
use super::nodes::{Flags, Link, MYSELF, Node, Peer};
use super::voters::Rule;
use super::wire::Body;

/// How long a master whose write lease has expired waits for a majority of the voting nodes to reply, before it reports
/// the cluster as down. Writes are paused meanwhile.
const REVALIDATION_MS: i64 = 1_000;
/// If two cluster timer ticks are further apart than this, this node counts as having stalled.
const STALL_MS: i64 = 300;
/// How long a master waits to learn whether it was replaced: after a start, and (`REJOIN_DELAY_MS`) after being in a
/// minority partition.
const STARTUP_DELAY_MS: i64 = 2_000;
const REJOIN_DELAY_MS: std::ops::RangeInclusive<i64> = 500..=5_000;

/// Failure reports and FAIL flags are valid for this multiple of `cluster-node-timeout`.
const FAIL_VALIDITY_MULT: i64 = 2;

/// The cluster state as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub is_ok: bool,
    pub reason: DownReason,
    /// When this master must stop accepting writes, unless a majority of the voting nodes renews its write lease.
    pub writable_until: Option<Millis>,
}

/// The reason why the cluster is down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownReason {
    #[default]
    Starting,
    /// This master has restarted, and a replica may have newer data.
    MayHaveOldData,
    /// This node has been promoted, but the fsync of its new role has timed out.
    PromotionNotDurable,
    /// Some slots are unassigned. Holds their number.
    Uncovered(usize),
    /// The owners of some slots have failed. Holds the number of those slots.
    Failed(usize),
    /// Other nodes use a voter configuration (an explicit set of voting nodes) that this node has not received yet.
    AwaitingVoterConfig,
    /// No quorum is reachable. Holds the number of reachable masters and the number of all masters.
    Minority(usize, usize),
    /// Under the standard quorum, this master's lease has ended before any other master has timed out.
    NoLease,
    /// Another node of this shard has received votes, and may have won. Holds that node, if it is known.
    OpenVote(Option<NodeId>),
    /// The cluster looks healthy again, but this master may not have learned yet that it was replaced.
    Rejoining,
    None,
}

impl std::fmt::Display for DownReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DownReason::Starting => {
                f.write_str("this node has just started and has not reached a majority of the masters yet")
            }
            DownReason::MayHaveOldData => {
                f.write_str("this master has restarted and waits for its replicas because they may have newer data")
            }
            DownReason::PromotionNotDurable => {
                f.write_str("the disk has not completed the fsync of this node's promotion")
            }
            DownReason::Uncovered(1) => f.write_str("1 slot is unassigned"),
            DownReason::Uncovered(slots) => write!(f, "{slots} slots are unassigned"),
            DownReason::Failed(slots) => write!(f, "the master of {slots} slots has failed"),
            DownReason::AwaitingVoterConfig => {
                f.write_str("this node is waiting to receive the voter set from other nodes")
            }
            DownReason::Minority(some, all) if some == all => f.write_str(
                "no quorum of the voters has granted this node a lease; start the voters that are down, or \
                 remove them with CLUSTER FORGET",
            ),
            DownReason::Minority(some, all) => write!(f, "only {some} of {all} masters can be reached"),
            DownReason::NoLease => f.write_str(
                "no majority of the masters has renewed this master's lease; check its cluster bus connections",
            ),
            DownReason::OpenVote(replica) => write!(
                f,
                "{} has received votes to replace this master, and the outcome is not known yet; bring back that \
                 replica or the unreachable masters, or run CLUSTER BUMPEPOCH here, which discards any writes that the \
                 replica has accepted",
                replica.map_or("a replica".to_owned(), |id| format!("replica {id}"))
            ),
            DownReason::Rejoining => f.write_str("this node has just rejoined the cluster and may have been replaced"),
            DownReason::None => f.write_str("nothing is missing"),
        }
    }
}

/// Tracks when this node started, when its cluster timer last ran, when it last stalled, and when it was last in a
/// minority partition.
#[derive(Debug)]
pub struct StallDetector {
    pub started: Millis,
    pub last_tick: Millis,
    /// The time of the first tick after the last stall. `stall_ms` is the length of that stall.
    pub resumed_at: Millis,
    stall_ms: i64,
    /// When this master last failed to reach a majority of the voting nodes.
    minority_at: Option<Millis>,
}

impl StallDetector {
    pub fn new(now: Millis) -> StallDetector {
        StallDetector { started: now, last_tick: now, resumed_at: now, stall_ms: 0, minority_at: None }
    }

    /// Returns true if a stall longer than `limit_ms` has ended less than `limit_ms` ago.
    pub fn has_just_stalled(&self, now: Millis, limit_ms: i64) -> bool {
        now.since(self.last_tick) > limit_ms || self.stall_ms > limit_ms && now.since(self.resumed_at) < limit_ms
    }
}

impl Cluster {
    /// Records a run of the cluster timer, and detects whether this node has stalled since the previous run.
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

    /// Handles a PONG from `peer`.
    pub(super) fn on_pong(&mut self, facts: &Facts, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.pong_received = Some(facts.now);
        node.round_trip = node.ping_sent.map_or(node.round_trip, |at| facts.now.since(at));
        node.acked_ping_sent = node.ping_sent.take().or(node.acked_ping_sent);
        if node.flags.has(Flags::PFAIL) {
            node.flags.set(Flags::PFAIL, false);
            self.save_failure_flags();
        }
        self.clear_failure_if_needed(facts, peer);
        self.drop_outdated_report(peer);
        self.record_renewal(peer);
        self.renew_lease(facts);
        // A PONG extends this node's write lease, counted from the send time of the oldest unanswered ping. After an
        // outage that time is too old to be useful, so ping again at once.
        if self.nodes[peer].acked_ping_sent.is_some_and(|at| facts.now.since(at) > self.settings.node_timeout / 2) {
            self.ping(facts, peer);
        }
    }

    /// Decides whether the PONG that `peer` has just sent counts towards this node's write lease.
    fn record_renewal(&mut self, peer: Peer) {
        let is_refused = self.nodes[peer].lease_header.is_some_and(|header| header.needs_new_epoch);
        let is_refused = is_refused && self.uses_open_votes(MYSELF);
        let node = &mut self.nodes[peer];
        let ping_sent = if node.supports_extensions() { node.echoed_ping_sent } else { node.acked_ping_sent };
        if is_refused {
            node.renewed_from = None;
        } else if ping_sent > node.last_void_ping {
            // If several pings were outstanding, this PONG may answer an older one than `acked_ping_sent` suggests.
            node.renewed_from = node.acked_ping_sent.min(ping_sent);
        }
    }

    /// Makes this master's writes wait until a majority has answered a new ping. An earlier answer says nothing about a
    /// failover that has happened since. Under a voter configuration, `request_lease` does this.
    pub(super) fn require_new_lease(&mut self, facts: &Facts) {
        if self.has_voter_config() || !self.nodes.me().owns_slots() {
            return;
        }
        if !self.rule_disabled(Rule::RoleChangeVoidsPongs) {
            for (_, node) in self.nodes.iter_mut() {
                (node.renewed_from, node.last_void_ping) = (None, node.pinged);
            }
        }
        self.state.writable_until = Some(facts.now);
        self.renew_lease(facts);
        for peer in self.linked_peers(Node::owns_slots) {
            self.ping(facts, peer);
        }
    }

    /// Returns true if this master pings `node` at every tick, because the node's last answer has not renewed the lease.
    pub(super) fn awaits_renewal_by(&self, node: &Node) -> bool {
        let needs_lease = !self.has_voter_config() && self.nodes.me().owns_slots() && !self.manual_failover.is_paused();
        node.renewed_from.is_none() && node.owns_slots() && needs_lease
    }

    /// Returns true if this node has voted to replace `node` and has not learned the outcome of the election yet.
    ///
    /// The outcome is known once the candidate announces itself as a master, or sends any message after the election
    /// timeout. If a partition separates this node from the candidate, the outcome stays unknown.
    fn has_unresolved_vote(&self, node: &Node) -> bool {
        let Some((at, candidate)) = node.failover_vote else { return false };
        let is_late = |received_at: Millis| received_at.since(at) > self.election_ms();
        let is_known =
            |candidate_node: &Node| candidate_node.is_master() || candidate_node.data_received.is_some_and(is_late);
        !self.nodes.get(candidate).is_none_or(is_known)
    }

    /// Recomputes until when this master may accept writes (its lease), from the PONGs of a majority of the voting
    /// nodes.
    pub(super) fn renew_lease(&mut self, facts: &Facts) {
        if self.is_storing_promotion() {
            // A lease that has just ended makes writes wait. They are rejected only if the disk hangs.
            self.state.writable_until = (!self.storage.has_timed_out()).then_some(facts.now);
            return;
        }
        if self.has_voter_config() || self.is_awaiting_voter_config() {
            return self.renew_lease_from_grants(facts);
        }
        if self.manual_failover.is_paused() {
            self.state.writable_until = None;
            return;
        }
        // A master that this node has voted to replace does not count towards the majority while the outcome is
        // unknown, because it may no longer be a master.
        let reached = |(peer, node): (Peer, &Node)| match peer {
            MYSELF => (!self.has_voted_for_rival()).then_some(facts.now),
            _ if node.is_displaced() => Some(facts.now),
            _ => node.renewed_from.filter(|_| !self.has_unresolved_vote(node)),
        };
        let mut times: Vec<Millis> = self.nodes.slot_owners().filter_map(reached).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let newest = times.get(self.nodes.quorum() - 1).filter(|_| !self.awaits_successor_lease(facts));
        // A change in the set of masters can shorten the write lease. End the lease now rather than in the past, so
        // that writes are paused until the next PONGs arrive instead of being rejected.
        let ended = self.state.writable_until.map(|until| until.min(facts.now));
        self.state.writable_until = newest.map(|at| at.plus(self.settings.node_timeout)).max(ended);
    }

    /// Marks as PFAIL the nodes that have not responded for `cluster-node-timeout`.
    pub(super) fn check_node_timeouts(&mut self, facts: &Facts) {
        let limit = self.settings.node_timeout;
        // Mark no node right after this node has stalled: it has not sent pings recently, and replies may be waiting
        // unread.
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
            self.save_failure_flags();
            self.mark_failed_if_quorum(facts, *peer);
        }
        // Broadcast the new PFAIL flags now, because the other voting nodes need a quorum of reports to set FAIL.
        if !timed_out.is_empty() && self.is_voting_member(MYSELF) {
            let config = self.voters.config.clone();
            self.broadcast_pong(facts, |node| node.is_master() || config.has(node.id));
        }
    }

    /// Adds or removes the failure report of the voter or master `by` about the node `about`, according to its gossip.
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

    /// Returns the number of unexpired failure reports for a node.
    pub fn count_failure_reports(&self, node: &Node, now: Millis) -> usize {
        let limit = FAIL_VALIDITY_MULT * self.settings.node_timeout;
        node.reports.iter().filter(|(_, at)| now.since(*at) <= limit).count()
    }

    /// Changes a node from PFAIL to FAIL if a majority reports it as failing.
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
        self.save_failure_flags();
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

    /// Returns true if Redis or Valkey nodes take part in the election to replace `master`. Such nodes replace a failed
    /// master even if it has recovered, and keep its FAIL flag for that purpose. Redstart nodes let a recovered master
    /// continue.
    pub(super) fn has_mixed_election(&self, master: Peer) -> bool {
        let takes_part = |node: &Node| node.owns_slots() || node.master == Some(master);
        self.nodes.iter().any(|(peer, node)| {
            peer != MYSELF && takes_part(node) && node.data_received.is_some() && !node.supports_extensions()
        })
    }

    /// Clears the FAIL flag of a node that responds again, unless a replica may still be about to replace that node.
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
        self.save_failure_flags();
    }

    /// Recomputes the cluster state (`ok` or `fail`), and writes a log line if it has changed.
    pub(super) fn update_state(&mut self, facts: &Facts) {
        self.renew_lease(facts);
        let why = match self.down_reason(facts) {
            DownReason::None if !self.state.is_ok && self.may_be_replaced(facts) => DownReason::Rejoining,
            why => why,
        };
        let is_minority = matches!(why, DownReason::Minority(..) | DownReason::NoLease);
        if is_minority && self.nodes.me().owns_slots() {
            self.stall_detector.minority_at = Some(facts.now);
        }
        let is_ok = why == DownReason::None;
        if is_ok != self.state.is_ok {
            let (state, level) = if is_ok { ("ok", Level::Notice) } else { ("fail", Level::Warning) };
            let reason = if is_ok { String::new() } else { format!(": {why}") };
            self.log(level, format!("Cluster state changed: {state}{reason}"));
            if is_minority && !self.has_voter_config() && self.nodes.slot_owners().count() < 3 {
                self.log(Level::Warning, self.no_config_reason(facts).no_failover_warning());
            }
            self.push_action(Action::OwnersChanged);
        }
        (self.state.is_ok, self.state.reason) = (is_ok, why);
    }

    fn down_reason(&self, facts: &Facts) -> DownReason {
        if self.may_have_old_data() {
            return DownReason::MayHaveOldData;
        }
        if self.is_storing_promotion() && self.storage.has_timed_out() {
            return DownReason::PromotionNotDurable;
        }
        // While this node waits for a new voter configuration, it keeps serving until its write lease ends. That is
        // safe, because the new voters wait at least that long before they elect a replacement.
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
        // A master in a manual failover has given up its write lease on purpose, so that does not take the cluster
        // down.
        let needs_lease = self.nodes.me().owns_slots() && !self.manual_failover.is_paused();
        if needs_lease && self.revalidation_deadline(facts.now).is_none_or(|ends| facts.now >= ends) {
            return match () {
                _ if self.meets_open_vote(facts) => DownReason::OpenVote(self.possible_winner()),
                _ if reached == voters.len() && !self.has_voter_config() => DownReason::NoLease,
                _ => DownReason::Minority(reached, voters.len()),
            };
        }
        DownReason::None
    }

    /// Returns true while this master must wait to learn whether it was replaced.
    ///
    /// Redstart nodes send a replaced master an UPDATE before they answer its ping. Redis and Valkey nodes send the
    /// UPDATE only once their own link to that master is up. With such peers, this master therefore waits as long as a
    /// Redis master would.
    fn may_be_replaced(&self, facts: &Facts) -> bool {
        let is_other =
            |(peer, node): (Peer, &Node)| peer != MYSELF && node.data_received.is_some() && !node.supports_extensions();
        let rejoins = self.settings.node_timeout.clamp(*REJOIN_DELAY_MS.start(), *REJOIN_DELAY_MS.end());
        self.nodes.me().owns_slots()
            && self.nodes.slot_owners().any(is_other)
            && (facts.now.since(self.stall_detector.started) < STARTUP_DELAY_MS
                || self.stall_detector.minority_at.is_some_and(|at| facts.now.since(at) < rejoins))
    }

    /// Returns the time since which this node has been running without a stall.
    pub(super) fn awake_since(&self, now: Millis) -> Millis {
        if now.since(self.stall_detector.last_tick) > STALL_MS { now } else { self.stall_detector.resumed_at }
    }

    /// Returns the time until which this master waits for its expired write lease to be renewed. After a stall, the
    /// wait starts when this node resumes.
    fn revalidation_deadline(&self, now: Millis) -> Option<Millis> {
        Some(self.state.writable_until?.max(self.awake_since(now)).plus(REVALIDATION_MS))
    }

    /// Returns true if this master holds a write lease: a majority of the voting nodes has replied recently, so no
    /// other node can have replaced this master.
    pub fn may_write(&self, now: Millis) -> bool {
        self.state.writable_until.is_some_and(|until| now < until)
    }

    /// If this master's write lease has expired, for example during a stall, returns the time until which writes wait
    /// for the voting nodes to renew the lease.
    pub fn revalidating_until(&self, now: Millis) -> Option<Millis> {
        let ends = self.revalidation_deadline(now)?;
        (self.state.is_ok && self.nodes.me().owns_slots() && !self.may_write(now) && now < ends).then_some(ends)
    }

    /// Returns true while this node deliberately sends nothing on the bus, so that it appears failed and is replaced.
    /// A master does so while it loads its data, as in Redis, unless it has continued without its group.
    pub(super) fn is_bus_suspended(&self, facts: &Facts) -> bool {
        self.storage.has_timed_out()
            || self.has_group_file_timed_out(facts)
            || facts.is_loading && self.nodes.me().is_master() && self.has_replicas() && !self.is_resuming_alone()
    }

    /// Returns true if the outgoing link to this node is up.
    pub fn is_linked(node: &Node) -> bool {
        matches!(node.link, Link::Up { .. })
    }
}
