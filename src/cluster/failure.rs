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
const ASKS_MS: i64 = 1_000;
/// From one look at the time to the next: something has kept this node busy.
const STALL_MS: i64 = 300;
/// How long masters wait for news of a successor: after a start, and after having been alone.
const STARTS_MS: i64 = 2_000;
const RETURNS_MS: std::ops::RangeInclusive<i64> = 500..=5_000;

/// Reports and judgements hold for so many times `cluster-node-timeout`.
const HOLDS: i64 = 2;

/// Whether the cluster can be used, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub is_ok: bool,
    pub why: Why,
    /// Until when this node may write, if nobody answers any more.
    pub writable_until: Option<Millis>,
}

/// Why it cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Why {
    #[default]
    Starting,
    /// This node has lost its data, and its replicas have them.
    RestartedEmpty,
    /// Slots that nobody owns.
    Uncovered(usize),
    /// Slots whose owner has failed.
    Failed(usize),
    /// Who decides stands in a list that only others have.
    NoList,
    /// So many masters of so many answer.
    Minority(usize, usize),
    /// All is well again, but somebody may still have to tell that this master was replaced.
    Returning,
    None,
}

impl std::fmt::Display for Why {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Why::Starting => f.write_str("it has just started and has not heard of a majority of the masters yet"),
            Why::RestartedEmpty => {
                f.write_str("this master has restarted without its data and waits for a replica to take over")
            }
            Why::Uncovered(1) => f.write_str("1 slot belongs to nobody"),
            Why::Uncovered(slots) => write!(f, "{slots} slots belong to nobody"),
            Why::Failed(slots) => write!(f, "the master of {slots} slots has failed"),
            Why::NoList => f.write_str("others have a list of voters, and this node waits for it"),
            Why::Minority(some, all) if some == all => f.write_str(
                "no quorum of the voters confirms this node; start the voters that are down, or \
                 remove them with CLUSTER FORGET",
            ),
            Why::Minority(some, all) => write!(f, "only {some} of {all} masters can be reached"),
            Why::Returning => f.write_str("it has just come back, and others may have replaced it"),
            Why::None => f.write_str("nothing is missing"),
        }
    }
}

/// When this node looked at the time, and was alone.
#[derive(Debug)]
pub struct Watch {
    pub started: Millis,
    pub looked: Millis,
    /// The first look after a long time without any, and how long that was.
    pub woke: Millis,
    slept: i64,
    /// When this master last reached no majority.
    alone_at: Option<Millis>,
}

impl Watch {
    pub fn new(now: Millis) -> Watch {
        Watch { started: now, looked: now, woke: now, slept: 0, alone_at: None }
    }
}

impl Cluster {
    /// This node looks at the time.
    pub(super) fn look(&mut self, now: Millis) {
        let woke = self.awake_since(now);
        if woke != self.watch.woke {
            self.watch.slept = now.since(self.watch.looked);
        }
        (self.watch.woke, self.watch.looked) = (woke, now);
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// A ping was answered.
    pub(super) fn on_pong(&mut self, facts: &Facts, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.pong_received = Some(facts.now);
        node.round_trip = node.ping_sent.map_or(node.round_trip, |at| facts.now.since(at));
        node.reached = node.ping_sent.take().or(node.reached);
        if node.flags.has(Flags::PFAIL) {
            node.flags.set(Flags::PFAIL, false);
            self.save_later();
        }
        self.may_have_recovered(facts, peer);
        self.renew_lease(facts);
        // Leases count from the oldest unanswered ping, so the first reply after an outage renews nothing.
        if self.nodes[peer].reached.is_some_and(|at| facts.now.since(at) > self.settings.node_timeout / 2) {
            self.ping(facts, peer);
        }
    }

    /// This node has voted for a successor, and has not heard what came of it: he is to say that he is a master, or, after
    /// his election, that he is a replica still. Whoever is on this side of a cut with the old master cannot know.
    fn may_be_succeeded(&self, node: &Node) -> bool {
        let Some((at, candidate)) = node.given_up else { return false };
        let is_late = |heard: Millis| heard.since(at) > self.election_ms();
        let is_known = |heir: &Node| heir.is_master() || heir.heard.is_some_and(is_late);
        !self.nodes.get(candidate).is_none_or(is_known)
    }

    /// Until when a majority that has answered lets this node write.
    pub(super) fn renew_lease(&mut self, facts: &Facts) {
        if self.has_list() || self.is_behind() {
            return self.renew_listed_lease(facts);
        }
        // Who may have been replaced, by this node's own vote, does not speak for a majority any more.
        let reached = |(peer, node): (Peer, &Node)| match peer {
            MYSELF => Some(facts.now),
            _ if node.is_displaced() => Some(facts.now),
            _ => node.reached.filter(|_| !self.may_be_succeeded(node)),
        };
        let mut times: Vec<Millis> = self.nodes.voters().filter_map(reached).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let newest = times.get(self.nodes.quorum() - 1).filter(|_| !self.awaits_others(facts));
        // A change of masters can end the lease early. It then ends now, so that writes wait for the next replies.
        let ended = self.state.writable_until.map(|until| until.min(facts.now));
        self.state.writable_until = newest.map(|at| at.plus(self.settings.node_timeout)).max(ended);
    }

    /// Who has not answered for `cluster-node-timeout` is silent for this node.
    pub(super) fn judge_silence(&mut self, facts: &Facts) {
        let limit = self.settings.node_timeout;
        // Whoever was away himself has not asked of late, and may have answers that he has not read.
        if self.watch.slept > limit / 2 && facts.now.since(self.watch.woke) < ASKS_MS {
            return;
        }
        let is_late = |at: Option<Millis>| at.is_none_or(|at| facts.now.since(at) > limit);
        let is_new = |(peer, node): &(Peer, &Node)| {
            let waits = node.ping_sent.is_some() && is_late(node.ping_sent) && is_late(node.heard);
            *peer != MYSELF && waits && !node.is_silent() && !node.is_in_handshake()
        };
        let silent: Vec<Peer> = self.nodes.iter().filter(is_new).map(|(peer, _)| peer).collect();
        for peer in &silent {
            self.nodes[*peer].flags.set(Flags::PFAIL, true);
            self.save_later();
            self.judge(facts, *peer);
        }
        // The others wait for this word, so it does not wait for the next round.
        if !silent.is_empty() && self.decides(MYSELF) {
            let list = self.voters.list.clone();
            self.tell(facts, |node| node.is_master() || list.has(node.id));
        }
    }

    /// A master says that a node answers it, or does not.
    pub(super) fn learn_report(&mut self, facts: &Facts, by: Peer, about: Peer, is_silent: bool) {
        if !(self.nodes[by].is_master() || self.decides(by)) || by == about {
            return;
        }
        let node = &mut self.nodes[about];
        node.reports.retain(|(reporter, _)| *reporter != by);
        if is_silent {
            node.reports.push((by, facts.now));
            self.judge(facts, about);
        }
    }

    /// Masters that do not reach a node.
    pub fn reports_about(&self, node: &Node, now: Millis) -> usize {
        let limit = HOLDS * self.settings.node_timeout;
        node.reports.iter().filter(|(_, at)| now.since(*at) <= limit).count()
    }

    /// A node that is silent for this one has failed if a majority says so.
    fn judge(&mut self, facts: &Facts, peer: Peer) {
        let node = &self.nodes[peer];
        if !node.flags.has(Flags::PFAIL) || node.has_failed() {
            return;
        }
        let limit = HOLDS * self.settings.node_timeout;
        let says_so = |peer: Peer| {
            let mut reports = node.reports.iter().filter(|(_, at)| facts.now.since(*at) <= limit);
            peer == MYSELF || reports.any(|(by, _)| *by == peer)
        };
        if !self.is_majority(says_so) {
            return;
        }
        let (id, text) = (node.id, format!("Marking node {} as failing (quorum reached).", node.shown()));
        self.log(Level::Notice, text);
        self.set_failed(facts, peer);
        let peers = self.linked(|_| true);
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
        let text = format!("FAIL message received from {} about {}", self.nodes[by].shown(), self.nodes[peer].shown());
        self.log(Level::Notice, text);
        self.set_failed(facts, peer);
    }

    /// Returns true if Redis or Valkey nodes take part in the election for this master. They replace a failed master even if
    /// it has returned, and keep its FAIL flag for that. Redstart nodes let it continue.
    pub(super) fn has_mixed_election(&self, master: Peer) -> bool {
        let takes_part = |node: &Node| node.is_voter() || node.master == Some(master);
        self.nodes
            .iter()
            .any(|(peer, node)| peer != MYSELF && takes_part(node) && node.heard.is_some() && !node.is_kin())
    }

    /// A failed node answers.
    fn may_have_recovered(&mut self, facts: &Facts, peer: Peer) {
        let node = &self.nodes[peer];
        let is_old = node.failed_at.is_none_or(|at| facts.now.since(at) > HOLDS * self.settings.node_timeout);
        let may_be_replaced = || self.has_mixed_election(peer) && self.has_candidate(facts, peer);
        if !node.has_failed() || node.is_voter() && !is_old && may_be_replaced() {
            return;
        }
        self.log(Level::Notice, format!("Clear FAIL state for node {}: it is reachable again.", node.shown()));
        self.nodes[peer].flags.set(Flags::FAIL, false);
        self.save_later();
    }

    /// Looks at everything that decides whether the cluster can be used.
    pub(super) fn update_state(&mut self, facts: &Facts) {
        self.renew_lease(facts);
        let why = match self.find_fault(facts) {
            Why::None if !self.state.is_ok && self.may_be_replaced(facts) => Why::Returning,
            why => why,
        };
        if matches!(why, Why::Minority(..)) && self.nodes.me().is_voter() {
            self.watch.alone_at = Some(facts.now);
        }
        let is_ok = why == Why::None;
        if is_ok != self.state.is_ok {
            let (state, level) = if is_ok { ("ok", Level::Notice) } else { ("fail", Level::Warning) };
            let reason = if is_ok { String::new() } else { format!(": {why}") };
            self.log(level, format!("Cluster state changed: {state}{reason}"));
            if matches!(why, Why::Minority(..)) && !self.has_list() && self.nodes.voters().count() < 3 {
                let text = "With fewer than three masters no replica takes over by itself. CLUSTER FAILOVER TAKEOVER on a \
                            replica makes it the master";
                self.log(Level::Warning, text.to_owned());
            }
            self.act(Action::OwnersChanged);
        }
        (self.state.is_ok, self.state.why) = (is_ok, why);
    }

    fn find_fault(&self, facts: &Facts) -> Why {
        if self.has_restarted_empty() {
            return Why::RestartedEmpty;
        }
        // A node that is serving goes on until its lease ends. The new voters wait that long before they vote.
        if self.is_behind() && !self.state.is_ok {
            return Why::NoList;
        }
        let voters: Vec<(Peer, &Node)> = self.nodes.voters().collect();
        let is_reached = |(peer, node): &&(Peer, &Node)| {
            *peer == MYSELF || node.is_displaced() || !node.is_silent() && node.reached.is_some()
        };
        let reached = voters.iter().filter(is_reached).count();
        if self.settings.require_full_coverage {
            let free = self.owners.unowned();
            if free > 0 {
                return Why::Uncovered(free);
            }
            let failed: u32 = voters
                .iter()
                .filter(|(_, node)| node.has_failed() && !node.is_displaced())
                .map(|(_, node)| node.slots)
                .sum();
            if failed > 0 {
                return Why::Failed(failed as usize);
            }
        }
        if !self.is_majority(|peer| is_reached(&&(peer, &self.nodes[peer]))) {
            let is_new =
                voters.iter().any(|(peer, node)| *peer != MYSELF && node.reached.is_none() && !node.is_silent());
            return if is_new { Why::Starting } else { Why::Minority(reached, voters.len()) };
        }
        // During a manual failover writes wait, although the lease has been released.
        let needs_lease = self.nodes.me().is_voter() && !self.handover.is_paused();
        if needs_lease && self.doubt_ends(facts.now).is_none_or(|ends| facts.now >= ends) {
            return Why::Minority(reached, voters.len());
        }
        Why::None
    }

    /// Nodes of our kind tell a master that was replaced before they answer it. Others do so when their own connection to
    /// it is there, so it waits as it would among them.
    fn may_be_replaced(&self, facts: &Facts) -> bool {
        let is_other = |(peer, node): (Peer, &Node)| peer != MYSELF && node.heard.is_some() && !node.is_kin();
        let rejoins = self.settings.node_timeout.clamp(*RETURNS_MS.start(), *RETURNS_MS.end());
        self.nodes.me().is_voter()
            && self.nodes.voters().any(is_other)
            && (facts.now.since(self.watch.started) < STARTS_MS
                || self.watch.alone_at.is_some_and(|at| facts.now.since(at) < rejoins))
    }

    /// Since when this node has looked at the time as often as it should.
    pub(super) fn awake_since(&self, now: Millis) -> Millis {
        if now.since(self.watch.looked) > STALL_MS { now } else { self.watch.woke }
    }

    /// Who could not ask has that much time from the moment on when he can.
    fn doubt_ends(&self, now: Millis) -> Option<Millis> {
        Some(self.state.writable_until?.max(self.awake_since(now)).plus(ASKS_MS))
    }

    /// Whether a majority has answered of late, so that nobody has taken this master's place.
    pub fn may_write(&self, now: Millis) -> bool {
        self.state.writable_until.is_some_and(|until| now < until)
    }

    /// Until when writes wait for the majority: it has not been asked for long, because this node was kept busy.
    pub fn asks_until(&self, now: Millis) -> Option<Millis> {
        let ends = self.doubt_ends(now)?;
        (self.state.is_ok && self.nodes.me().is_voter() && !self.may_write(now) && now < ends).then_some(ends)
    }

    /// Returns true while this master sends nothing on the bus, so that a replica takes over: while it loads its data, as a
    /// Redis master does, and for [`Cluster::must_appear_failed`].
    pub(super) fn is_mute(&self, facts: &Facts) -> bool {
        self.must_appear_failed()
            || facts.is_loading && self.nodes.me().is_master() && self.nodes.replicas_of(MYSELF).next().is_some()
    }

    /// For people: whether a link to this node is there.
    pub fn is_linked(node: &Node) -> bool {
        matches!(node.link, Link::Up { .. })
    }
}
