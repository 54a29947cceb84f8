//! What this node has of its shard's data, and the pings that it leaves unanswered while it loads them.
//!
//! *Counterpart in C Redis:* `verifyClusterConfigWithData`.

use std::collections::BTreeMap;

use super::NodeId;
use super::core::{Cluster, Facts, Level};
use super::nodes::MYSELF;
use super::slots::SlotSet;
use crate::base::millis::Millis;

/// The minimum time without votes after a start from a damaged nodes.conf.
const NO_VOTE_MIN_MS: i64 = 5_000;
/// A queue that is empty now and then is no change worth a line in the file.
const EMPTY_MS: i64 = 10_000;

#[derive(Debug, Default)]
pub struct DataState {
    /// The data of this replica are those of another shard.
    pub is_foreign: bool,
    /// This node had keys when its file was written; since when it has none.
    pub had_keys: bool,
    empty_since: Option<Millis>,
    /// Whether the peers were last told that this replica is eligible for election.
    announced_eligible: bool,
    /// The data set was loaded at the start.
    has_loaded: bool,
    /// Whether this node kept silent at the last look, and who has asked since it does.
    pub was_bus_suspended: bool,
    unanswered: BTreeMap<u64, Option<NodeId>>,
}

impl Cluster {
    /// Its file says that there are keys.
    pub fn had_keys(&self) -> bool {
        self.data.had_keys
    }

    /// Up to where this node has the stream of its shard, as others are told; 0: it has nothing of use. What a replica has
    /// from its own file, or is about to have at its start, may be of no known place there, but it is more than nothing.
    pub fn advertised_offset(&self, facts: &Facts) -> u64 {
        let is_replica = self.nodes.me().master.is_some();
        let is_initial_load = facts.is_loading && !self.data.has_loaded;
        let has_nothing = self.data.is_foreign || is_replica && facts.is_loading && !is_initial_load;
        if has_nothing { 0 } else { facts.offset.max(u64::from(is_replica && (facts.has_keys || is_initial_load))) }
    }

    /// What this node has of its shard's data.
    pub fn update_data_state(&mut self, facts: &Facts) {
        if facts.is_in_sync && std::mem::take(&mut self.data.is_foreign) {
            self.save_later();
        }
        let is_eligible = self.is_eligible(facts);
        if std::mem::replace(&mut self.data.announced_eligible, is_eligible) != is_eligible {
            self.broadcast_pong(facts, |node| node.is_revision_2());
        }
        if facts.is_loading || self.has_restarted_empty() {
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

    /// At a clean shutdown nodes.conf records exactly whether there are keys.
    pub(super) fn record_final_data_state(&mut self, facts: &Facts) {
        if self.data.had_keys && !facts.has_keys && !facts.is_loading && !self.has_restarted_empty() {
            self.data.had_keys = false;
            self.save_later();
        }
    }

    /// What was asked and what would have been asked while this node kept silent.
    pub(super) fn resume_bus(&mut self, facts: &Facts) {
        let is_suspended = self.is_bus_suspended(facts);
        if std::mem::replace(&mut self.data.was_bus_suspended, is_suspended) && !is_suspended {
            for (link, sender) in std::mem::take(&mut self.data.unanswered) {
                // The sender may have been forgotten meanwhile.
                self.send_pong(facts, link, sender.and_then(|id| self.nodes.find(id)), None);
            }
            for peer in self.linked_peers(|_| true) {
                self.nodes[peer].ping_sent = None;
                self.ping(facts, peer);
            }
        }
    }

    /// Somebody waits for an answer that this node will give as soon as it speaks.
    pub(super) fn defer_pong(&mut self, link: u64, sender: Option<NodeId>) {
        self.data.was_bus_suspended = true;
        self.data.unanswered.insert(link, sender);
    }

    /// The dataset has been loaded at startup, or there was none.
    pub fn loaded(&mut self, facts: &Facts, filled: &SlotSet) {
        self.data.has_loaded = true;
        self.claim_slots_with_keys(filled);
        let me = self.nodes.me();
        let has_replicas = self.nodes.replicas_of(MYSELF).next().is_some();
        if self.data.had_keys && !facts.has_keys && me.owns_slots() && has_replicas {
            self.begin_empty_restart(facts);
        }
    }

    /// Keys of slots that nobody owns make them this master's. Those of another's slots are for the administrator to move
    /// or to drop, and `redis-cli --cluster check` finds them by the mark.
    pub fn claim_slots_with_keys(&mut self, filled: &SlotSet) {
        if !self.nodes.me().is_master() {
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

    /// The file did not tell how this node voted last. Until every election of that time is over it casts no vote.
    pub fn suspend_voting(&mut self, now: Millis) {
        self.no_vote_until = Some(now.plus(NO_VOTE_MIN_MS.max(4 * self.settings.node_timeout)));
    }
}
