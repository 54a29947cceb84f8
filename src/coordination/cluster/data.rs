//! The state of this node's dataset, and the replies to pings that are deferred while the dataset loads.
//!
//! Counterpart in C Redis: `verifyClusterConfigWithData`.

use std::collections::BTreeMap;
use std::ops::Range;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::slots::SlotSet;

use super::NodeId;
use super::core::{Cluster, Facts, Level};
use super::nodes::{MYSELF, Peer};
use super::wire::{HistoryTag, LeaseHeader, Message};
use crate::repl::freshness::{ClusterEvidence, Freshness};

/// How long the dataset must stay empty before nodes.conf records that this node has no keys. The delay avoids
/// rewriting the file for a job queue that is empty now and then.
const EMPTY_MS: i64 = 10_000;
/// The replication offset that a replica advertises if it has data, or is loading it, but does not know its offset.
pub(super) const UNKNOWN_OFFSET: u64 = 1;

/// What is known about the files that this node loaded at startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadedFiles {
    /// The replication offset of the files, or 0 if it is unknown.
    pub offset: u64,
    /// The replication id to which that offset refers.
    pub(crate) history: Option<HistoryTag>,
    /// The offset of the last write in the files, if a clean shutdown has recorded it.
    pub(crate) last_write: Option<u64>,
    /// The replication id that this node had when it stopped.
    pub(crate) last_history: Option<HistoryTag>,
    /// The files are an AOF that is not known to lack anything.
    pub(crate) is_intact_aof: bool,
    pub(crate) is_aof_with_keys: bool,
    /// The files were written after this node's shard had received all of its slots.
    pub(crate) has_slot_data: bool,
    /// The files are those of a clean shutdown, or a snapshot that the operator has put in place.
    pub is_deliberate: bool,
}

impl LoadedFiles {
    /// `snapshot_covers_shard` is true if the shard has received no slot since the loaded snapshot was saved.
    pub fn new(freshness: &Freshness, snapshot_covers_shard: bool) -> LoadedFiles {
        LoadedFiles {
            // A replica with keys advertises at least 1, so the same minimum applies here.
            offset: freshness.end.map_or(0, |(_, offset)| offset.max(1)),
            history: freshness.end.map(|(id, _)| HistoryTag::of(id)),
            last_write: freshness.end.and(freshness.earlier.complete).map(|(_, offset)| offset.max(1)),
            last_history: freshness.last_id.map(HistoryTag::of),
            is_intact_aof: freshness.is_intact_aof,
            is_aof_with_keys: freshness.is_aof_with_keys,
            has_slot_data: freshness.is_intact_aof || snapshot_covers_shard,
            is_deliberate: freshness.matches_shutdown,
        }
    }
}

#[derive(Debug, Default)]
pub struct DataState {
    /// This replica's data belongs to another shard.
    pub is_foreign: bool,
    /// This node had keys when nodes.conf was last written.
    pub(crate) had_keys: bool,
    empty_since: Option<Millis>,
    /// nodes.conf says that the AOF lacks writes. Only Redstart 0.2.0 sets this flag.
    pub(crate) is_aof_stale: bool,
    /// nodes.conf says that the position file is current. Servers that do not maintain that file drop this flag.
    pub(crate) has_position_file: bool,
    /// nodes.conf says that this master was shut down during its restart check, so a replica may still be ahead.
    pub(crate) has_unchecked_files: bool,
    pub(crate) files: LoadedFiles,
    /// The current epoch in nodes.conf at the start, which includes the epochs that a candidate has reserved.
    pub(super) loaded_epoch: u64,
    /// Since when every other master has been responsive.
    pub(crate) masters_respond_since: Option<Millis>,
    /// This node's replication id, and the one before it.
    pub(crate) history: Option<HistoryTag>,
    pub(crate) previous_history: Option<HistoryTag>,
    /// The replication offsets at the end of the stream that hold no write, only commands such as PING.
    control_range: Range<u64>,
    /// The slots that have moved to other shards since the loaded snapshot was saved, and whose keys are still here.
    /// A replica keeps this set until it has synced, because it may be promoted first.
    pub(crate) moved_slots: SlotSet,
    /// Whether this replica could stand for a failover election, as last announced to its peers.
    announced_eligible: bool,
    /// The initial load of the dataset has finished.
    has_loaded: bool,
    /// At the last check, this node was deliberately sending nothing on the cluster bus. `unanswered` holds the
    /// incoming links that await a PONG, each with its sender and the header of that PONG.
    pub(crate) was_bus_suspended: bool,
    unanswered: BTreeMap<u64, (Option<NodeId>, Option<LeaseHeader>)>,
}

impl Cluster {
    /// Returns true if nodes.conf records that this node has keys.
    pub fn had_keys(&self) -> bool {
        self.data.had_keys
    }

    /// Returns true if the node table lists a replica of this node, whether or not it is connected.
    pub fn has_replicas(&self) -> bool {
        self.nodes.replicas_of(MYSELF).next().is_some()
    }

    /// Returns the replication offset that this node advertises, or 0 if it has no usable data.
    ///
    /// A replica that has loaded its own files, or is loading them at startup, may not know its offset. It advertises
    /// the estimate for its files, and at least 1, to rank above an empty replica.
    pub fn advertised_offset(&self, facts: &Facts) -> u64 {
        if let Some(check) = &self.restart_check {
            return check.offset;
        }
        let is_replica = self.nodes.me().master.is_some();
        let is_initial_load = facts.is_loading && !self.data.has_loaded;
        let has_nothing = is_replica && (self.data.is_foreign || facts.is_loading && !is_initial_load);
        match facts.offset {
            _ if has_nothing => 0,
            0 if is_replica && facts.has_keys && facts.data_age.is_none() => self.data.files.offset.max(UNKNOWN_OFFSET),
            0 if is_replica && (facts.has_keys || is_initial_load) => UNKNOWN_OFFSET,
            offset => offset,
        }
    }

    pub fn set_control_range(&mut self, range: Range<u64>) {
        self.data.control_range = range;
    }

    /// Makes a disconnected replica report the offset of its last write to its master. The master may have restarted
    /// from an AOF, which lacks the PINGs after that write.
    pub(super) fn omit_control_commands(&self, facts: &Facts, message: &mut Message, to: Option<Peer>) {
        let range = &self.data.control_range;
        if to.is_some() && to == self.nodes.me().master && !facts.is_in_sync && message.offset == range.end {
            message.offset = range.start.max(1).min(range.end);
        }
    }

    /// Updates this node's record of whether it has keys. Notifies the peers if this replica has become able or unable
    /// to stand for a failover election.
    pub fn update_data_state(&mut self, facts: &Facts) {
        if facts.is_in_sync {
            self.data.moved_slots = SlotSet::default();
            if std::mem::take(&mut self.data.is_foreign) {
                self.save_later();
            }
        }
        let is_eligible = self.is_eligible(facts);
        if std::mem::replace(&mut self.data.announced_eligible, is_eligible) != is_eligible {
            self.broadcast_pong(facts, |node| node.supports_extensions());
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

    pub fn data_state(&self) -> &DataState {
        &self.data
    }

    /// Returns what nodes.conf says about the other files.
    pub fn evidence(&self) -> ClusterEvidence<'static> {
        let DataState { has_position_file, is_aof_stale, .. } = self.data;
        ClusterEvidence { has_position_file, is_aof_stale, ..ClusterEvidence::default() }
    }

    /// Describes the loaded files for [`Cluster::loaded`]. The position file replaces `is_aof_stale` from now on.
    pub fn describe_files(&mut self, files: LoadedFiles, moved_slots: SlotSet) {
        let was_unchecked = std::mem::take(&mut self.data.has_unchecked_files);
        if !self.data.has_position_file || was_unchecked {
            self.save_later();
        }
        self.data.has_position_file = true;
        self.data.is_aof_stale = false;
        self.data.files = LoadedFiles { is_deliberate: files.is_deliberate && !was_unchecked, ..files };
        self.data.history = files.last_history;
        self.data.moved_slots = moved_slots;
    }

    /// Returns true once this node has loaded its files and no longer compares them with the data of its replicas.
    pub fn has_accepted_files(&self) -> bool {
        self.data.has_loaded && !self.may_have_old_data()
    }

    pub fn set_replication_id(&mut self, id: RunId) {
        let history = Some(HistoryTag::of(id));
        if history != self.data.history {
            self.data.previous_history = std::mem::replace(&mut self.data.history, history);
        }
    }

    /// Records for nodes.conf whether this node has keys, without waiting `EMPTY_MS` for an empty dataset, and whether
    /// they may be outdated. Called at a clean shutdown.
    pub(super) fn record_final_data_state(&mut self, facts: &Facts) {
        if self.may_have_old_data() && !self.data.files.is_deliberate {
            self.data.has_unchecked_files = true;
            self.save_later();
        }
        if self.data.had_keys && !facts.has_keys && !facts.is_loading && !self.may_have_old_data() {
            self.data.had_keys = false;
            self.save_later();
        }
    }

    /// Once this node may send on the cluster bus again, sends the PONGs that it deferred and pings all peers.
    pub(super) fn resume_bus(&mut self, facts: &Facts) {
        let is_suspended = self.is_bus_suspended(facts);
        if std::mem::replace(&mut self.data.was_bus_suspended, is_suspended) && !is_suspended {
            for (link, (sender, deferred)) in std::mem::take(&mut self.data.unanswered) {
                // A late PONG must not hide this node's vote against the sender.
                let header = deferred.map(|LeaseHeader { request_time, needs_new_epoch, .. }| LeaseHeader {
                    request_time,
                    needs_new_epoch,
                    ..self.build_lease_header(facts)
                });
                // CLUSTER FORGET may have removed the ping's sender while the PONG was deferred.
                self.send_pong(facts, link, sender.and_then(|id| self.nodes.find(id)), header);
            }
            for peer in self.linked_peers(|_| true) {
                self.nodes[peer].ping_sent = None;
                self.ping(facts, peer);
            }
        }
    }

    /// Defers the PONG on this link until this node may send on the cluster bus again, for example after loading its
    /// data.
    pub(super) fn defer_pong(&mut self, link: u64, sender: Option<NodeId>, header: Option<LeaseHeader>) {
        self.data.was_bus_suspended = true;
        self.data.unanswered.insert(link, (sender, header));
    }

    /// Handles the end of the initial load. Also called if there was nothing to load. `filled` holds the slots that
    /// have keys. `facts.offset` is the replication offset of the loaded files, or 0.
    pub fn loaded(&mut self, facts: &Facts, filled: &SlotSet) {
        self.data.has_loaded = true;
        // A new nodes.conf makes this a new node, to which an old group file does not apply.
        if self.nodes.len() == 1 && !self.nodes.me().owns_slots() && self.recorded_slots().is_some() {
            self.leave_group();
        }
        self.claim_slots_with_keys(filled);
        // An AOF of Redis or of an earlier release has no offset to compare. It may have fsynced writes that no replica
        // has received, so a failover could lose data.
        let is_foreign_aof = self.data.files.is_intact_aof && self.data.files.history.is_none();
        let may_lack_writes = !is_foreign_aof && (self.data.had_keys || facts.has_keys);
        // For a member of an acknowledgement group, the group's election replaces this check.
        if may_lack_writes && !self.is_group_member() && self.nodes.me().owns_slots() && self.has_replicas() {
            self.begin_restart_check(facts, facts.offset);
        }
    }

    /// Makes this master the owner of the unassigned slots in which it has keys. If such a slot belongs to another
    /// node, it is marked as importing, so that `redis-cli --cluster check` reports it and an administrator can move or
    /// delete the keys.
    pub fn claim_slots_with_keys(&mut self, filled: &SlotSet) {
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
                // `settle_moved_slots` decides about a moved slot once its owner has responded.
                Some(owner) if owner != MYSELF && !self.data.moved_slots.has(slot) => {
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
}
