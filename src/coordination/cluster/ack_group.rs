//! `min-replicas-to-ack` in a cluster, where each shard is an acknowledgement group (`repl::group`).
//!
//! The cluster's own election decides which node of a shard is its master. That master serves data only after it has
//! also won the group's election (`election`). The shard's slots are part of the group's replicated state (`record`),
//! and `slots` moves them between groups. This file holds the state and exchanges the nodes' reports.
//! `docs/internals/ack-group.md` describes the protocol.
//!
//! Invariant: only the group's rules decide whether a node may acknowledge writes or replace another node's data. A
//! wrong or outdated view of the cluster can therefore delay writes, but cannot lose them.
//!
//! Counterpart in C Redis: none.

mod election;
mod record;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::slots::SlotSet;

use super::core::{Cluster, Facts, Level, To};
use super::nodes::{MYSELF, Node, Peer};
use super::wire::{Body, GroupMessage, GroupRequest, Message};
use crate::repl::group::{Group, Record, Store, Term};
use record::ShardRecord;

/// The interval at which a master with a term asks its replicas for their reports. In an election or a handover, a node
/// asks at every tick.
const IDLE_POLL_MS: i64 = 500;
/// How long a report counts.
const REPORT_VALIDITY_MS: i64 = 1_000;

/// This node's part in its group, which the server owns.
pub struct GroupContext<'a, S: Store> {
    pub group: &'a mut Group,
    pub store: &'a mut S,
    /// The argument of `Group::report`.
    pub applied: Option<u64>,
    /// The replication offset at the end of the last write.
    pub last_write: u64,
    /// This master has a term, and enough of its replicas are connected to commit writes.
    pub accepts_writes: bool,
}

/// The latest message from another node.
struct PeerReport {
    message: GroupMessage,
    record: Option<ShardRecord>,
    received_at: Millis,
    /// When the node has last asked for this node's report. A replica does so only while it cannot reach its master.
    asked_at: Option<Millis>,
}

#[derive(Default)]
pub(super) struct GroupState {
    /// The attachment of this node's `Record`, and its parsed form. This and the following flags are copied from the
    /// `Group` by `read_group`.
    attachment: String,
    record: Option<ShardRecord>,
    has_members: bool,
    has_position: bool,
    is_leading: bool,
    is_resuming: bool,
    awaits_disk: bool,
    /// The last tick at which the group file was durable.
    durable_at: Option<Millis>,
    is_committed: bool,
    accepts_writes: bool,
    /// A master of another shard has claimed slots of this master, with a higher config epoch.
    has_rival: bool,
    reports: BTreeMap<Peer, PeerReport>,
    /// The nodes whose latest message `advance_group` has not seen yet.
    unread: BTreeSet<Peer>,
    /// This replica's master has begun a term since the last call of `advance_group`.
    has_master_begun_term: bool,
    /// Whether this replica's master continues without members. `None` until that master has sent a report.
    is_master_alone: Option<bool>,
    /// True if the requests to other nodes should be sent without waiting for the next tick.
    must_poll: bool,
    has_ticked: bool,
    polled_at: Option<Millis>,
    /// An admin command has taken this node out of its shard.
    must_leave: bool,
    election: election::Election,
    /// This master's slots when its record was last updated, and the term of that update.
    seen_slots: Option<(Term, SlotSet)>,
    /// The slots that nodes.conf gave this master at its start, although its record lacks them. `None` until checked.
    configured_slots: Option<SlotSet>,
    owners_version: u64,
}

impl Node {
    /// Returns true if the node is known to have `min-replicas-to-ack` set.
    pub(super) fn has_ack_group(&self) -> bool {
        self.lease_header.is_some_and(|header| header.has_ack_group)
    }

    /// Returns true if the node is known to run without `min-replicas-to-ack`.
    pub(super) fn lacks_ack_group(&self) -> bool {
        self.data_received.is_some() && !self.has_ack_group()
    }
}

impl Cluster {
    /// Copies the state that the other inputs depend on from this node's `Group`.
    pub fn read_group(&mut self, group: &Group, applied: Option<u64>) {
        let (state, record) = (&mut self.group, group.record());
        if state.attachment != record.attachment {
            state.attachment.clone_from(&record.attachment);
            state.record = ShardRecord::parse(&record.attachment);
        }
        let is_committed = group.is_attachment_committed();
        state.must_poll |= state.is_leading != group.is_leading() || state.is_committed != is_committed;
        if std::mem::replace(&mut state.awaits_disk, group.awaits_disk()) && !state.awaits_disk {
            // The report may have a new promise, for which an election waits.
            state.must_poll = true;
            state.unread.extend(self.nodes.me().master);
        }
        state.is_leading = group.is_leading();
        state.is_committed = is_committed;
        state.is_resuming = group.is_resuming();
        state.has_members = !record.membership.is_empty();
        state.has_position = group.offset(applied).is_some();
        debug_assert!(state.is_leading || !state.is_committed, "only a master commits its record");
    }

    /// Runs the group's elections and handovers. Must be called after every other input and after the group has
    /// committed an offset, between commands and once the server has the role that the queued actions have given it.
    pub fn advance_group(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        if std::mem::take(&mut self.group.must_leave) {
            cx.group.reset(facts.now, cx.store);
        }
        if std::mem::take(&mut self.group.has_master_begun_term) {
            cx.group.on_master_elected();
        }
        self.read_group(cx.group, cx.applied);
        self.read_configured_slots(cx.group.record());
        self.group.accepts_writes = cx.accepts_writes && self.group.is_leading;
        self.group.has_rival &= !self.group.accepts_writes && self.nodes.me().is_master();
        let state = &self.group;
        if state.must_poll
            || state.has_ticked
            || !state.unread.is_empty()
            || state.owners_version != self.owners.version()
        {
            self.group.reports.retain(|_, report| facts.now.since(report.received_at) <= REPORT_VALIDITY_MS);
            for peer in std::mem::take(&mut self.group.unread) {
                self.answer_group_request(facts, cx, peer);
            }
            self.run_group_election(facts, cx);
            if self.nodes.me().is_master() {
                self.forget_removed_members(cx.group);
                self.update_shard_record(facts, cx);
                self.yield_to_rivals(facts);
            }
            self.send_group_requests(facts, cx);
            self.group.owners_version = self.owners.version();
            self.group.awaits_disk = cx.group.awaits_disk();
        }
    }

    /// Ends the membership of the nodes that have left the shard, for example through CLUSTER FORGET. The cluster does not
    /// store the members' ids, so that is known only when all remaining nodes have reported theirs.
    fn forget_removed_members(&self, group: &mut Group) {
        debug_assert!(self.nodes.me().is_master());
        let member_id = |(peer, _): (Peer, &Node)| {
            let record = &self.group.reports.get(&peer)?.message.report.record;
            // A node that is loading reports a temporary id and no term.
            (record.term == group.record().term).then_some(record.id)
        };
        let remaining: Option<Vec<_>> = self.shard_peers().map(member_id).collect();
        // A master without a term changes no membership.
        _ = group.forget_members(|id| remaining.as_ref().is_some_and(|remaining| !remaining.contains(&id)));
    }

    /// Removes the report of a node that leaves the table.
    pub(super) fn drop_group_report(&mut self, peer: Peer) {
        self.group.reports.remove(&peer);
    }

    pub(super) fn tick_group(&mut self) {
        if self.settings.has_ack_group {
            self.group.has_ticked = true;
            if !self.group.awaits_disk {
                self.group.durable_at = Some(self.stall_detector.last_tick);
            }
        } else {
            self.group = GroupState::default();
        }
    }

    /// Returns true for a master that has `min-replicas-to-ack` set and no term. It must neither serve nor change data.
    pub fn awaits_term(&self) -> bool {
        self.settings.has_ack_group && self.nodes.me().is_master() && !self.group.is_leading
    }

    /// Returns true for a master that waits for a term, although the nodes that answer cannot elect a master.
    pub fn is_group_election_blocked(&self) -> bool {
        self.awaits_term() && self.group.election.problem().is_some()
    }

    /// Returns true if this master cannot commit, because its group file has waited for longer than two slow writes.
    pub(super) fn has_group_file_timed_out(&self, facts: &Facts) -> bool {
        let is_late = self.group.durable_at.is_some_and(|at| facts.now.since(at) > 2 * self.sync_limit_ms());
        self.group.awaits_disk && is_late && !self.group.is_committed && self.nodes.me().is_master()
    }

    /// Returns true while this master loads writes that none of its replicas has received.
    pub(super) fn is_resuming_alone(&self) -> bool {
        self.group.is_resuming
    }

    pub(super) fn is_group_member(&self) -> bool {
        self.group.has_members
    }

    /// Returns true if this node has been assigned to another shard, and has not left the group of its old one yet.
    fn has_foreign_record(&self) -> bool {
        let shard = self.nodes[self.shard_master()].shard;
        self.data.is_foreign && self.group.record.as_ref().is_some_and(|record| Some(record.shard) != shard)
    }

    /// Returns true if a replica with this record comes from another shard, and must leave its group before it syncs.
    pub fn is_of_other_shard(&self, replica: &Record) -> bool {
        let (me, theirs) = (self.nodes.me(), ShardRecord::parse(&replica.attachment));
        let own = self.group.record.as_ref().map(|record| record.shard).or(me.shard);
        me.is_master() && theirs.is_some_and(|theirs| Some(theirs.shard) != own)
    }

    /// Returns what delays an election or voids the guarantee, if this node knows of anything.
    pub fn group_problem(&self) -> Option<&str> {
        let has_open_slots = !self.owners.migrating.is_empty() || !self.owners.importing.is_empty();
        self.group.election.problem().or(has_open_slots.then_some("a key-by-key slot migration is in progress"))
    }

    /// Takes this node out of its group, for CLUSTER RESET and CLUSTER REPLICATE NO ONE. With a new shard id, the node
    /// cannot be mistaken for a master of that group.
    pub(super) fn leave_group(&mut self) {
        if self.settings.has_ack_group {
            self.group = GroupState { must_leave: true, ..GroupState::default() };
            self.nodes.me_mut().shard = Some(RunId::random(&mut self.rng));
        }
    }

    pub(super) fn on_group_message(&mut self, facts: &Facts, sender: Peer, header: &Message, message: &GroupMessage) {
        if !self.settings.has_ack_group || self.nodes.get(sender).is_none() {
            return;
        }
        let (previous, report) = (self.group.reports.remove(&sender), &message.report);
        let had_led = previous.as_ref().is_some_and(|it| it.message.report.is_leading);
        let asked_at = match message.request {
            GroupRequest::None => previous.as_ref().and_then(|it| it.asked_at),
            _ => Some(facts.now),
        };
        let record = match previous {
            Some(previous) if previous.message.report.record.attachment == report.record.attachment => previous.record,
            _ => ShardRecord::parse(&report.record.attachment),
        };
        let me = self.nodes.me();
        let is_own_group = record.as_ref().is_some_and(|theirs| match &self.group.record {
            Some(own) => own.group == theirs.group,
            // A master that has lost its group file follows a claim of its slots instead, if it has any.
            None => me.shard == Some(theirs.shard) && me.is_master() && me.slots == 0,
        });
        self.group
            .reports
            .insert(sender, PeerReport { message: message.clone(), record, received_at: facts.now, asked_at });
        self.group.unread.insert(sender);
        // A new master may claim no slots, so its claim alone would not always make the others follow it.
        let shard = self.shard_master();
        let is_newer_master = header.master.is_none() && header.config_epoch > self.nodes[shard].config_epoch;
        if is_own_group
            && is_newer_master
            && sender != shard
            && !self.has_foreign_record()
            && !self.is_outdated(facts, sender, header)
        {
            self.on_update(facts, header.sender, header.config_epoch, &header.slots);
            if self.shard_master() != sender && self.nodes[sender].is_master() {
                self.follow_new_master(facts, sender, true);
            }
        }
        let is_new = report.is_leading && !had_led && self.shard_master() == sender && !facts.is_in_sync;
        self.group.has_master_begun_term |= is_new;
        if self.shard_master() == sender {
            self.group.is_master_alone = Some(report.record.is_resumable());
        }
    }

    fn answer_group_request(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>, peer: Peer) {
        let Some(report) = self.group.reports.get(&peer) else { return };
        // Only this node's master may fence it. An outdated master would otherwise break a working replication link.
        let is_from_master = self.nodes.me().master == Some(peer);
        match report.message.request {
            GroupRequest::None => return,
            GroupRequest::Fence(term) if is_from_master && self.is_in_own_group(peer, report) => {
                if cx.group.fence(term, cx.last_write, cx.store) == Ok(true) {
                    self.log(Level::Notice, format!("The master has started an election for term {term}."));
                }
            }
            GroupRequest::TakeOver if is_from_master => self.take_over_from_older_master(facts, peer),
            GroupRequest::Report | GroupRequest::Fence(_) | GroupRequest::TakeOver => {}
        }
        self.send_group_message(facts, cx, peer, GroupRequest::None);
    }

    /// Returns true if the sender of `report` belongs to this node's group. A node that has lost its group file knows
    /// only its shard id.
    fn is_in_own_group(&self, peer: Peer, report: &PeerReport) -> bool {
        match (&self.group.record, &report.record) {
            (Some(own), Some(theirs)) => own.group == theirs.group,
            (None, Some(theirs)) => self.nodes.me().shard == Some(theirs.shard),
            (_, None) => self.nodes[peer].master == Some(MYSELF),
        }
    }

    /// Returns the other nodes that seem to be in this node's shard.
    fn shard_peers(&self) -> impl Iterator<Item = (Peer, &Node)> {
        let shard = self.group.record.as_ref().map(|record| record.shard).or(self.nodes.me().shard);
        let is_in_shard =
            move |peer: Peer| peer == self.shard_master() || self.nodes.get(peer).is_some_and(|it| it.shard == shard);
        self.nodes.iter().filter(move |(peer, node)| {
            *peer != MYSELF && !node.lacks_ack_group() && (is_in_shard(*peer) || node.master.is_some_and(is_in_shard))
        })
    }

    fn send_group_requests(&mut self, facts: &Facts, cx: &GroupContext<'_, impl Store>) {
        let has_ticked = std::mem::take(&mut self.group.has_ticked);
        if !std::mem::take(&mut self.group.must_poll) && !has_ticked {
            return;
        }
        let mut peers = self.handover_peers();
        let is_idle_poll =
            self.nodes.me().is_master() && self.group.polled_at.is_none_or(|at| facts.now.since(at) >= IDLE_POLL_MS);
        if is_idle_poll || self.group.election.is_running() {
            self.group.polled_at = Some(facts.now);
            peers.extend(self.shard_peers().map(|(peer, _)| peer));
        }
        for peer in peers {
            self.send_group_message(facts, cx, peer, self.group.election.request_for(peer));
        }
    }

    fn send_group_message(
        &mut self,
        facts: &Facts,
        cx: &GroupContext<'_, impl Store>,
        to: Peer,
        request: GroupRequest,
    ) {
        let message = GroupMessage {
            report: cx.group.report(cx.applied),
            is_committed: cx.group.is_attachment_committed(),
            is_eligible: !self.settings.no_failover,
            request,
        };
        if Cluster::is_linked(&self.nodes[to]) {
            self.send(facts, To::Peers(vec![to]), Body::AckGroup(Box::new(message)));
        }
    }
}
