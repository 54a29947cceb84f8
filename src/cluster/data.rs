//! The state of this node's dataset, and the replies to pings that are deferred while the dataset loads.
//!
//! Counterpart in C Redis: `verifyClusterConfigWithData`.

use std::collections::BTreeMap;

use super::NodeId;
use super::core::{Cluster, Facts, Level};
use super::nodes::MYSELF;
use super::slots::SlotSet;
use crate::base::millis::Millis;

/// The minimum time for which a node does not vote after starting from a damaged nodes.conf.
const NO_VOTE_MIN_MS: i64 = 5_000;
/// How long the dataset must stay empty before nodes.conf records that this node has no keys. The delay avoids
/// rewriting the file for a job queue that is empty now and then.
const EMPTY_MS: i64 = 10_000;

#[derive(Debug, Default)]
pub struct DataState {
    /// This replica's data belongs to another shard.
    pub is_foreign: bool,
    /// This node had keys when nodes.conf was last written.
    pub had_keys: bool,
    empty_since: Option<Millis>,
    /// This node has found an AOF at startup, or has written one since.
    pub has_aof: bool,
    /// The AOF lacks writes that this node or its shard has, as it does between a full sync and the following rewrite.
    /// An AOF holds no replication offset, so only this flag in nodes.conf can show that after a restart.
    pub is_aof_stale: bool,
    /// Whether this replica could stand for a failover election, as last announced to its peers.
    announced_eligible: bool,
    /// The initial load of the dataset has finished.
    has_loaded: bool,
    /// At the last check, this node was deliberately sending nothing on the cluster bus. `unanswered` holds the
    /// incoming links, and their senders, that await a PONG.
    pub was_bus_suspended: bool,
    unanswered: BTreeMap<u64, Option<NodeId>>,
}

impl Cluster {
    /// Returns true if nodes.conf records that this node has keys.
    pub(crate) fn had_keys(&self) -> bool {
        self.data.had_keys
    }

    /// Returns true if the node table lists a replica of this node, whether or not it is connected.
    pub(crate) fn has_replicas(&self) -> bool {
        self.nodes.replicas_of(MYSELF).next().is_some()
    }

    /// Returns the replication offset that this node advertises, or 0 if it has no usable data.
    ///
    /// A replica that has loaded its own files, or is loading them at startup, may not know its offset. It advertises
    /// at least 1, to rank above an empty replica.
    pub(crate) fn advertised_offset(&self, facts: &Facts) -> u64 {
        let is_replica = self.nodes.me().master.is_some();
        let is_initial_load = facts.is_loading && !self.data.has_loaded;
        let has_nothing = self.data.is_foreign || is_replica && facts.is_loading && !is_initial_load;
        if has_nothing { 0 } else { facts.offset.max(u64::from(is_replica && (facts.has_keys || is_initial_load))) }
    }

    /// Updates this node's record of whether it has keys. Notifies the peers if this replica has become able or unable
    /// to stand for a failover election.
    pub(crate) fn update_data_state(&mut self, facts: &Facts) {
        if facts.is_in_sync && std::mem::take(&mut self.data.is_foreign) {
            self.save_later();
        }
        let is_eligible = self.is_eligible(facts);
        if std::mem::replace(&mut self.data.announced_eligible, is_eligible) != is_eligible {
            self.broadcast_pong(facts, |node| node.is_revision_2());
        }
        if facts.is_loading || self.may_have_old_data() {
            return;
        }
        let empty_since = (!facts.has_keys).then(|| self.data.empty_since.unwrap_or(facts.now));
        self.data.empty_since = empty_since;
        let has_keys = empty_since.is_none_or(|since| self.data.had_keys && facts.now.since(since) < EMPTY_MS);
        if self.data.had_keys != has_keys {
            self.data.had_keys = has_keys;
            self.save_later();
        }
    }

    /// Records that an AOF exists at startup. One that is not in use misses the coming writes.
    pub(crate) fn found_aof(&mut self, is_in_use: bool) {
        self.data.has_aof = true;
        if !is_in_use && !std::mem::replace(&mut self.data.is_aof_stale, true) {
            self.save_later();
        }
    }

    /// Records for nodes.conf whether the AOF is stale. `is_appending` is true if it has the whole dataset and receives
    /// every write.
    pub(crate) fn update_aof_state(&mut self, is_appending: bool) {
        self.data.has_aof |= is_appending;
        let is_stale = self.data.has_aof && (!is_appending || self.may_have_old_data());
        if self.data.has_loaded && self.data.is_aof_stale != is_stale {
            self.data.is_aof_stale = is_stale;
            self.save_later();
        }
    }

    /// Records for nodes.conf whether this node has keys, without waiting `EMPTY_MS` for an empty dataset. Called at a
    /// clean shutdown.
    pub(super) fn record_final_data_state(&mut self, facts: &Facts) {
        if self.data.had_keys && !facts.has_keys && !facts.is_loading && !self.may_have_old_data() {
            self.data.had_keys = false;
            self.save_later();
        }
    }

    /// Once this node may send on the cluster bus again, sends the PONGs that it deferred and pings all peers.
    pub(super) fn resume_bus(&mut self, facts: &Facts) {
        let is_suspended = self.is_bus_suspended(facts);
        if std::mem::replace(&mut self.data.was_bus_suspended, is_suspended) && !is_suspended {
            for (link, sender) in std::mem::take(&mut self.data.unanswered) {
                // CLUSTER FORGET may have removed the ping's sender while the PONG was deferred.
                self.send_pong(facts, link, sender.and_then(|id| self.nodes.find(id)), None);
            }
            for peer in self.linked_peers(|_| true) {
                self.nodes[peer].ping_sent = None;
                self.ping(facts, peer);
            }
        }
    }

    /// Defers the PONG on this link until this node may send on the cluster bus again, for example after loading its
    /// data.
    pub(super) fn defer_pong(&mut self, link: u64, sender: Option<NodeId>) {
        self.data.was_bus_suspended = true;
        self.data.unanswered.insert(link, sender);
    }

    /// Handles the end of the initial load. Also called if there was nothing to load. `filled` holds the slots that
    /// have keys. `facts.offset` is the replication offset that the loaded file records, or 0.
    pub fn loaded(&mut self, facts: &Facts, filled: &SlotSet) {
        self.data.has_loaded = true;
        // A new nodes.conf makes this a new node, to which an old group file does not apply.
        if self.nodes.len() == 1 && !self.nodes.me().owns_slots() && self.recorded_slots().is_some() {
            self.leave_group();
        }
        self.claim_slots_with_keys(filled);
        // A current AOF may have fsynced writes that no replica has received, so a failover could lose data.
        let has_current_aof = self.data.has_aof && !self.data.is_aof_stale;
        let may_lack_writes = !has_current_aof && (self.data.had_keys || facts.has_keys);
        // For a member of an acknowledgement group, the group's election replaces this check.
        if may_lack_writes && !self.is_group_member() && self.nodes.me().owns_slots() && self.has_replicas() {
            self.begin_restart_check(facts.now, facts.offset);
        }
    }

    /// Makes this master the owner of the unassigned slots in which it has keys. If such a slot belongs to another
    /// node, it is marked as importing, so that `redis-cli --cluster check` reports it and an administrator can move or
    /// delete the keys.
    pub(crate) fn claim_slots_with_keys(&mut self, filled: &SlotSet) {
        // The record of an acknowledgement group names the shard's slots.
        if !self.nodes.me().is_master() || self.recorded_slots().is_some() {
            return;
        }
        let (mut taken, mut foreign) = (SlotSet::default(), SlotSet::default());
        for slot in filled.iter() {
            match self.owners.of(slot) {
                _ if self.owners.importing.contains_key(&slot) => {}
                None => {
                    self.owners.assign(&mut self.nodes, slot, Some(MYSELF));
                    taken.insert(slot);
                }
                Some(owner) if owner != MYSELF => {
                    self.owners.importing.insert(slot, owner);
                    foreign.insert(slot);
                }
                Some(_) => {}
            }
        }
        if !taken.is_empty() {
            self.log(
                Level::Notice,
                format!("I have keys for unassigned slots. Taking responsibility for them: {taken}"),
            );
        }
        if !foreign.is_empty() {
            let text = "I have keys for slots that are assigned to other nodes. Setting them to importing state:";
            self.log(Level::Warning, format!("{text} {foreign}"));
        }
        if !taken.is_empty() || !foreign.is_empty() {
            self.owners.bump_version();
            self.save_later();
        }
    }

    /// Suspends voting until any election from before the restart has ended. Called when the last vote could not be
    /// read from nodes.conf.
    pub(crate) fn suspend_voting(&mut self, now: Millis) {
        self.no_vote_until = Some(now.plus(NO_VOTE_MIN_MS.max(4 * self.settings.node_timeout)));
    }
}
