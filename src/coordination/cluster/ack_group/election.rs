//! The group's election, which a shard's master runs whenever it has no term: after a failover and after a restart.
//!
//! The master does what a sentinel does for its group. It fences its replicas and leads if none of them has newer data.
//! Otherwise it asks the newest to take over, and that node runs the election again. A replica of a failed master asks
//! for the cluster's votes only if it expects to win this election too.
//!
//! Invariant: a master fences only if it expects to win, because a fence stops a working replication link.

use redstart_base::millis::Millis;
use redstart_base::slots::Slot;

use super::{GroupContext, GroupRequest, REPORT_VALIDITY_MS};
use crate::cluster::core::{Cluster, Facts, Level};
use crate::cluster::manual_failover::TIMEOUT_MS;
use crate::cluster::nodes::{MYSELF, Node, Peer};
use crate::repl::group::{Report, Store, Term, Voter, choose};

/// How long a master waits for the reports of all nodes that may be running.
const DISCOVERY_MS: i64 = 500;
/// How long a master waits for a newer replica to take over, if the other nodes are enough to elect the master.
const TAKEOVER_MS: i64 = 2_000;
/// How long a master that was promoted by force tries to win an election, before it begins a term without one.
const FORCE_MS: i64 = 1_000;

/// Another node of this group, with its latest report.
struct GroupPeer<'a> {
    peer: Peer,
    report: &'a Report,
    /// False if the node must not be promoted.
    is_eligible: bool,
}

#[derive(Default)]
pub(super) struct Election {
    /// Since when this master has needed a term, or this replica's master has been unresponsive.
    since: Option<Millis>,
    /// This master has ended its wait for the first reports.
    has_discovered: bool,
    /// The term for which this master fences its replicas.
    term: Option<Term>,
    /// The replica that this master asks to take over.
    successor: Option<Peer>,
    /// This replica expects to win.
    may_stand: bool,
    /// Why no node can be elected.
    problem: Option<String>,
    /// The end of this replica's CLUSTER FAILOVER FORCE or TAKEOVER.
    forced_until: Option<Millis>,
    /// That command has promoted this master.
    is_forced: bool,
}

impl Election {
    pub fn is_running(&self) -> bool {
        self.since.is_some()
    }

    pub fn is_forced(&self) -> bool {
        self.is_forced
    }

    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    pub fn request_for(&self, peer: Peer) -> GroupRequest {
        match self.successor {
            Some(successor) if successor == peer => GroupRequest::TakeOver,
            Some(_) => GroupRequest::Report,
            None => self.term.map_or(GroupRequest::Report, GroupRequest::Fence),
        }
    }
}

/// The inputs from the cluster's election.
impl Cluster {
    /// Returns true if this replica may replace its master only with the consent of the group.
    pub(in crate::cluster) fn needs_group_election(&self) -> bool {
        self.settings.has_ack_group && (self.group.has_members || !self.nodes[self.shard_master()].lacks_ack_group())
    }

    /// Returns the reason why this replica could not win the group's election, whatever the other nodes report.
    pub(in crate::cluster) fn group_election_blocker(&self) -> Option<&'static str> {
        (!self.group.has_position || self.has_foreign_record()).then_some(
            "This replica may lack acknowledged writes, because it has not synchronized with its master since it \
             started or changed masters (min-replicas-to-ack).",
        )
    }

    /// Returns true if this replica must not ask for votes, because it would lose the group's election.
    pub(in crate::cluster) fn would_lose_group_election(&self) -> bool {
        self.needs_group_election() && !self.group.election.may_stand
    }

    /// Records whether an administrator has forced the manual failover that begins now.
    pub(in crate::cluster) fn set_failover_forced(&mut self, facts: &Facts, is_forced: bool) {
        self.group.election.forced_until = is_forced.then(|| facts.now.plus(TIMEOUT_MS));
    }

    /// Ends the election, because this node is promoted or gets another master.
    pub(in crate::cluster) fn on_shard_master_changed(&mut self, now: Millis) {
        if self.nodes.me().is_master() && self.has_foreign_record() {
            self.group.must_leave = true;
            self.group.record = None;
        }
        let is_forced = self.group.election.forced_until.is_some_and(|until| now <= until);
        self.group.election = Election { is_forced: is_forced && self.nodes.me().is_master(), ..Election::default() };
        self.group.is_leading = false;
        self.group.is_committed = false;
        self.group.is_master_alone = None;
        self.group.must_poll = true;
    }

    /// Returns true if this newly promoted node takes over a slot that the slot table assigns to its old master.
    pub(in crate::cluster) fn inherits_slot(&self, slot: Slot) -> bool {
        let record = self.group.record.as_ref().filter(|_| self.nodes.me().is_master() || !self.has_foreign_record());
        record.is_none_or(|record| match self.group.election.is_forced {
            // The record may be outdated, because this node need not have the newest data.
            true => !self.owners.is_released(slot) && !record.handover.as_ref().is_some_and(|it| it.slots.has(slot)),
            false => record.slots.has(slot),
        })
    }
}

impl Cluster {
    pub(super) fn run_group_election(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        let (own, master) = (cx.group.report(cx.applied), self.shard_master());
        let is_needed = match master {
            MYSELF if cx.group.is_resuming() => false,
            MYSELF => !own.is_leading || self.has_fenced_replica(&own),
            _ => self.needs_group_election() && (self.nodes[master].is_failing() || !self.is_responsive(facts, master)),
        };
        let election = &mut self.group.election;
        if !is_needed {
            *election = Election { forced_until: election.forced_until, ..Election::default() };
            return;
        }
        self.group.must_poll |= election.since.is_none();
        let waited = facts.now.since(*election.since.get_or_insert(facts.now));
        if master != MYSELF {
            return self.predict_election(facts, &own, waited);
        }
        let is_awaited = |(peer, node): (Peer, &Node)| {
            let may_run = node.acked_ping_sent.is_none() || self.is_responsive(facts, peer);
            may_run && !node.is_failing() && !self.group.reports.contains_key(&peer)
        };
        if waited < DISCOVERY_MS && self.shard_peers().any(is_awaited) {
            return;
        }
        self.group.election.has_discovered = true;
        if self.is_restored_beside_replicas(facts, &own) {
            return self.begin_forced_term(facts, cx);
        }
        let is_forced = self.group.election.is_forced;
        let mut winner = self.elect(&own, |_| true, !is_forced);
        if waited > TAKEOVER_MS {
            winner = self.elect(&own, |_| true, false).or(winner);
        }
        match winner {
            _ if is_forced && (winner.is_err() || waited > FORCE_MS) => self.begin_forced_term(facts, cx),
            Ok(MYSELF) => self.fence_and_lead(cx),
            Ok(replica) => self.ask_to_take_over(replica),
            Err(why) => {
                self.group.election.successor = None;
                let has_group = self.group.has_members || self.group_reports().any(|it| it.report.offset.is_some());
                self.set_election_problem((has_group && !own.is_leading && waited >= DISCOVERY_MS).then_some(why));
            }
        }
    }

    /// Returns true if an administrator has restored this master from a backup: it has keys but no record, and all its
    /// replicas have `cluster-replica-no-failover` set. No election could end that state.
    fn is_restored_beside_replicas(&self, facts: &Facts, own: &Report) -> bool {
        if facts.is_loading || !facts.has_keys || !own.record.promised.is_none() {
            return false;
        }
        let declines = |peer: Peer| self.group.reports.get(&peer).is_some_and(|report| !report.message.is_eligible);
        let has_group = self.group_reports().any(|it| !it.report.record.promised.is_none());
        has_group && self.shard_peers().all(|(peer, node)| node.master == Some(MYSELF) && declines(peer))
    }

    /// Returns true if the replicas of this master could not elect a successor.
    pub(in crate::cluster) fn group_blocks_failover(&self) -> bool {
        if !self.group.is_leading || !self.nodes.me().owns_slots() || !self.has_replicas() {
            return false;
        }
        let mut voters = Vec::new();
        for GroupPeer { report, is_eligible, .. } in self.group_reports() {
            voters.push(Voter { report, priority: is_eligible.then_some(0), is_master: false });
        }
        choose(&voters).is_err()
    }

    /// Returns an error if this restarted master would erase the newer data of a running replica by continuing without
    /// `min-replicas-to-ack`.
    pub fn check_group_may_end(&self) -> Result<(), String> {
        if !self.awaits_term() || self.group.has_position {
            return Ok(());
        }
        if self.group.has_members && !self.group.election.has_discovered {
            return Err("this master is still comparing its data with its replicas. Try again in a second".to_owned());
        }
        let replicas = self.group_reports().filter(|it| it.report.offset.is_some()).map(|it| &self.nodes[it.peer]);
        match replicas.filter(|node| self.is_ahead_of_files(node)).max_by_key(|node| node.offset) {
            Some(Node { address, .. }) => Err(format!(
                "replica {}:{} has kept running and has newer data. Run CLUSTER FAILOVER TAKEOVER on it, or stop it \
                 first to discard its data",
                address.host, address.port
            )),
            None => Ok(()),
        }
    }

    fn group_reports(&self) -> impl Iterator<Item = GroupPeer<'_>> {
        let own_group = self.group.reports.iter().filter(|(peer, report)| self.is_in_own_group(**peer, report));
        own_group.map(|(peer, it)| GroupPeer {
            peer: *peer,
            report: &it.message.report,
            is_eligible: it.message.is_eligible,
        })
    }

    /// Returns true if an election that this master did not win has made a replica refuse it.
    fn has_fenced_replica(&self, own: &Report) -> bool {
        // A node that was promoted by force forgets its term when it becomes a replica again.
        let refuses =
            |report: &Report| !report.record.is_lone_master() && !own.record.term.admits(report.record.promised);
        self.group_reports().any(|it| refuses(it.report))
    }

    /// Applies the election rules to this node and to the others whose reports satisfy `takes_part`. This node wins a
    /// tie. Without `may_choose_other`, it is the only candidate.
    fn elect(
        &self,
        own: &Report,
        takes_part: impl Fn(&Report) -> bool,
        may_choose_other: bool,
    ) -> Result<Peer, String> {
        let mut peers = vec![MYSELF];
        let mut voters = vec![Voter { report: own, priority: Some(0), is_master: true }];
        for GroupPeer { peer, report, is_eligible } in self.group_reports().filter(|it| takes_part(it.report)) {
            let is_candidate = may_choose_other && is_eligible && peer != self.shard_master();
            peers.push(peer);
            voters.push(Voter { report, priority: is_candidate.then_some(0), is_master: false });
        }
        choose(&voters).map(|index| peers[index])
    }

    /// Decides whether this replica should replace its unresponsive master.
    fn predict_election(&mut self, facts: &Facts, own: &Report, waited: i64) {
        let master = self.shard_master();
        let mut winner = self.elect(own, |_| true, true);
        debug_assert!(master != MYSELF);
        // A pair's only way to keep writing without the replica is an administrator's command, which this node may have
        // missed. Its promotion would erase those writes.
        let may_be_outdated = self.group.is_master_alone.unwrap_or(facts.data_age.is_none());
        if own.record.membership.is_pair() && may_be_outdated {
            winner =
                Err("the master may have continued without this replica; start the master or run CLUSTER FAILOVER \
                          FORCE"
                    .to_owned());
        }
        self.group.election.may_stand = winner == Ok(MYSELF);
        self.set_election_problem(winner.err().filter(|_| self.nodes[master].is_failing() && waited >= DISCOVERY_MS));
        if self.group.election.may_stand && self.is_eligible(facts) && self.nodes[master].has_failed() {
            self.replace_master_without_slots(facts, master);
        }
        // The other masters still reach this one, so the cluster would never declare it failed.
        let has_waited = waited > 2 * self.settings.node_timeout && !self.nodes[master].has_failed();
        if has_waited
            && self.group.election.may_stand
            && !self.settings.no_failover
            && self.is_master_cut_off(facts, own)
        {
            self.take_over_on_request(facts, "The master cannot reach its replicas. Starting a forced failover.");
        }
    }

    /// Returns true if so many replicas have lost the master that it can commit no write, whereas they could.
    fn is_master_cut_off(&self, facts: &Facts, own: &Report) -> bool {
        let mut cut_off = vec![own.record.id];
        for (peer, report) in &self.group.reports {
            let is_asking = report.asked_at.is_some_and(|at| facts.now.since(at) <= REPORT_VALIDITY_MS);
            if is_asking && !self.nodes[*peer].is_master() {
                cut_off.push(report.message.report.record.id);
            }
        }
        let membership = &own.record.membership;
        self.nodes[self.shard_master()].is_failing()
            && self.is_majority(|peer| self.is_responsive(facts, peer))
            && membership.has_election_quorum(|id| cut_off.contains(&id))
            && membership.has_write_quorum(|id| cut_off.contains(&id))
    }

    /// Promotes this replica if its master has no slots, for which the cluster holds no election. The shard still needs
    /// a master with a term, because it may be the target of a handover.
    fn replace_master_without_slots(&mut self, facts: &Facts, master: Peer) -> bool {
        let has_no_slots = self.nodes[master].slots == 0 && self.nodes[master].is_master();
        if has_no_slots {
            self.log(Level::Notice, "Replacing the master, which has no slots (min-replicas-to-ack).");
            let epoch = self.new_epoch(1);
            self.promote(facts, epoch);
        }
        has_no_slots
    }

    pub(super) fn take_over_from_older_master(&mut self, facts: &Facts, master: Peer) {
        if !self.replace_master_without_slots(facts, master) {
            self.take_over_on_request(facts, "The master may lack acknowledged writes. Starting a forced failover.");
        }
    }

    fn ask_to_take_over(&mut self, replica: Peer) {
        debug_assert!(replica != MYSELF);
        self.set_election_problem(None);
        if self.group.election.successor.replace(replica) != Some(replica) {
            let name = self.nodes[replica].display_name();
            self.log(Level::Warning, format!("Replica {name} has the newest data. Asking it to take over."));
            self.group.must_poll = true;
        }
    }

    fn fence_and_lead(&mut self, cx: &mut GroupContext<'_, impl Store>) {
        debug_assert!(self.nodes.me().is_master(), "replicas accept a fence only from their master");
        self.set_election_problem(None);
        self.group.election.successor = None;
        let promises = self.group_reports().map(|it| it.report.record.promised);
        let highest = promises.fold(cx.group.record().promised, Term::max);
        if self.group.election.term != Some(highest) {
            let term = highest.next(self.rng.next_u64());
            if cx.group.fence(term, cx.last_write, cx.store).is_err() {
                return;
            }
            self.log(Level::Notice, format!("Starting an election for term {term} (min-replicas-to-ack)."));
            self.group.election.term = Some(term);
            self.group.must_poll = true;
        }
        let own = cx.group.report(cx.applied);
        let term = own.record.promised;
        let has_won =
            !cx.group.awaits_disk() && self.elect(&own, |report| report.record.promised == term, false).is_ok();
        let position = own.offset.filter(|_| has_won).map(|offset| (own.record.term, offset));
        if position.is_some_and(|position| cx.group.lead(term, position, cx.applied, cx.store).is_ok()) {
            self.log(
                Level::Notice,
                format!("This master has all acknowledged writes, and is elected for term {term}."),
            );
            self.on_term_begun();
        }
        self.read_group(cx.group, cx.applied);
    }

    fn begin_forced_term(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        let text = "The guarantee of min-replicas-to-ack has ended: this node became the master without an election, so \
                    it may lack acknowledged writes. The guarantee applies again once enough replicas follow it.";
        self.log(Level::Warning, text);
        let term = cx.group.record().promised.forced(facts.wall.0.max(0) as u64, self.rng.next_u64());
        let mut record = self.group.record.clone();
        if let Some(record) = &mut record {
            record.slots = self.owners.slots_of(MYSELF);
        }
        cx.group.force(term, cx.last_write, record.map(|record| record.to_string()), cx.store);
        self.on_term_begun();
        self.read_group(cx.group, cx.applied);
    }

    fn on_term_begun(&mut self) {
        self.group.election = Election::default();
        self.group.polled_at = None;
    }

    fn set_election_problem(&mut self, problem: Option<String>) {
        if let Some(why) = problem.as_ref().filter(|_| problem != self.group.election.problem) {
            let what = if self.nodes.me().is_master() { "This master serves no data" } else { "No failover" };
            let text = format!("{what}, because it could lose acknowledged writes (min-replicas-to-ack): {why}.");
            self.log(Level::Warning, text);
        }
        self.group.election.problem = problem;
    }
}
