//! Keeps a replica whose data is known to be incomplete from being promoted automatically.
//!
//! That is a replica that has skipped a command, is empty although its master has keys, or lacks writes of a master that
//! has shut down with its data on disk. Such a master announces the offset of its last write to all nodes. A replica
//! that missed the announcement is refused by the voters, which pass the announcement on to it.
//!
//! Invariants: a report holds until the master answers a later ping. A manual failover ignores it.
//!
//! Counterpart in C Redis: none.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;

use super::core::{Cluster, Facts, Level, To};
use super::nodes::{MYSELF, Node, Peer};
use super::wire::{Body, DataReport, HistoryTag, LeaseHeader, Message};

const FORCE_ADVICE: &str = "To promote this replica anyway, run CLUSTER FAILOVER FORCE on it.";
const TAKEOVER_ADVICE: &str = "Too few voters are reachable for an election. To promote this replica anyway, run CLUSTER FAILOVER TAKEOVER on it.";

/// What a replica holds, according to its header.
struct ReplicaData {
    offset: u64,
    is_empty: bool,
    history: Option<HistoryTag>,
    /// The replication id from which the replica has moved on in a sync.
    left_history: Option<HistoryTag>,
}

impl ReplicaData {
    fn of_candidate(request: &Message, master: &Node) -> ReplicaData {
        // Redis and Valkey send only an offset. A full sync leaves that at 0 until the master's stream begins.
        let bare = LeaseHeader { is_empty: request.offset == 0 && master.offset > 0, ..LeaseHeader::default() };
        let LeaseHeader { is_empty, history, previous_history, has_synced, .. } = request.lease_header.unwrap_or(bare);
        ReplicaData { offset: request.offset, is_empty, history, left_history: previous_history.filter(|_| has_synced) }
    }

    fn lacks(&self, report: &DataReport) -> bool {
        // The master has restarted since the report, and the replica has synced with it.
        if report.history.is_some() && self.left_history == report.history {
            return false;
        }
        // A higher offset in another history proves nothing, because a restart can reset the master's offset.
        let is_comparable = self.history.is_none()
            || report.history.is_none()
            || [report.history, report.equal_history].contains(&self.history);
        let is_behind = self.offset < report.offset;
        if report.is_final { is_behind || !is_comparable } else { is_behind && self.is_empty }
    }
}

impl Node {
    /// Returns the report that shows that a replica of this master lacks data, and the time at which it was true.
    fn report_against(&self, replica: &ReplicaData) -> Option<(DataReport, Millis)> {
        let last_header = self.lease_header.filter(|header| !header.is_empty).map(|header| DataReport {
            // A master that has never had a replica has keys at offset 0.
            offset: self.offset.max(1),
            history: header.history,
            equal_history: None,
            is_final: false,
        });
        self.data_report.into_iter().chain(last_header.zip(self.data_received)).find(|(it, _)| replica.lacks(it))
    }

    /// Returns true if this node has answered a ping that was sent after `at`. The arrival of a PONG does not show that,
    /// because it may have been delayed.
    pub(super) fn has_run_since(&self, at: Millis) -> bool {
        let ping_sent = if self.supports_extensions() { self.echoed_ping_sent } else { self.acked_ping_sent };
        ping_sent > Some(at)
    }
}

impl Cluster {
    /// Announces the replication offset after this master's last write. Call this at a shutdown that keeps the dataset
    /// on disk. A replica with the id `equal_id` has the same data at that offset.
    pub fn announce_final_offset(&mut self, facts: &Facts, offset: u64, equal_id: Option<RunId>) {
        if !self.nodes.me().owns_slots() || facts.is_loading {
            return;
        }
        let (history, equal_history) = (self.data.history, equal_id.map(HistoryTag::of));
        let loaded = self.data.files.last_write.unwrap_or(self.data.files.offset);
        let report = match self.may_have_old_data() {
            // A replica with another history may have newer data than these files.
            true => DataReport { offset: loaded, history: None, equal_history: None, is_final: true },
            false => DataReport { offset, history, equal_history, is_final: true },
        };
        self.broadcast_report(facts, report);
    }

    /// Withdraws the announcement, because this master has failed to save its data.
    pub fn withdraw_final_offset(&mut self, facts: &Facts) {
        // During a load or a restart check, the announcement describes files that are on disk already.
        if self.nodes.me().owns_slots() && !facts.is_loading && !self.may_have_old_data() {
            // This report replaces the previous one, and no replica is behind it.
            self.broadcast_report(facts, DataReport { offset: 0, history: None, equal_history: None, is_final: true });
        }
    }

    fn broadcast_report(&mut self, facts: &Facts, report: DataReport) {
        let peers = self.linked_peers(Node::supports_extensions);
        if !peers.is_empty() {
            self.send(facts, To::Peers(peers), Body::DataReport { master: self.nodes.me().id, age_ms: 0, report });
        }
    }

    pub(super) fn on_data_report(&mut self, facts: &Facts, master: RunId, age_ms: u32, report: DataReport) {
        let Some(master) = self.nodes.find(master).filter(|peer| *peer != MYSELF) else { return };
        let (node, at) = (&mut self.nodes[master], facts.now.plus(-i64::from(age_ms)));
        let is_better = |(known, known_at): (DataReport, Millis)| (report.is_final, at) >= (known.is_final, known_at);
        if !node.has_run_since(at) && node.data_report.is_none_or(is_better) {
            node.data_report = Some((report, at));
        }
    }

    /// Drops the report about a master that has restarted, or whose shutdown has failed. Called after each PONG.
    pub(super) fn drop_outdated_report(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.data_report = node.data_report.filter(|(_, at)| !node.has_run_since(*at));
    }

    /// Returns how this replica's data is known to be incomplete, if it is.
    pub(super) fn missing_data(&self, facts: &Facts) -> Option<&'static str> {
        // The group's election decides whether this replica has the acknowledged writes.
        let master = self.nodes.me().master.filter(|_| !self.needs_group_election())?;
        if facts.has_skipped_command {
            return Some("This replica has skipped a command of its master, and needs a full sync.");
        }
        let own = ReplicaData {
            offset: self.advertised_offset(facts),
            is_empty: !facts.has_keys,
            history: self.data.history,
            left_history: self.data.previous_history.filter(|_| facts.data_age.is_some()),
        };
        match self.nodes[master].report_against(&own)?.0.is_final {
            true => Some("This replica lacks writes that its master saved at its shutdown. Start that master."),
            // The bus can be faster than the replication link.
            false if facts.is_in_sync && self.is_responsive(facts, master) => None,
            false => Some("This replica is empty, although its master had keys."),
        }
    }

    /// Returns why this replica would not be promoted automatically, if its master is unreachable or the reason lasts.
    pub fn promotion_blocker(&self, facts: &Facts) -> Option<&'static str> {
        let master = self.nodes.me().master.filter(|master| self.nodes[*master].owns_slots())?;
        let matters = !facts.is_loading && (facts.has_skipped_command || !self.is_responsive(facts, master));
        self.election_blocker(facts, false).filter(|_| matters)
    }

    /// Returns the advice that follows the reason why this replica is not promoted.
    pub fn promotion_advice(&self, facts: &Facts) -> &'static str {
        if self.may_reach_quorum(facts) { FORCE_ADVICE } else { TAKEOVER_ADVICE }
    }

    /// Returns true if this voter must refuse the request because the candidate lacks data, and informs the candidate.
    pub(super) fn refuse_incomplete_candidate(&mut self, facts: &Facts, candidate: Peer, request: &Message) -> bool {
        let Some(master) = self.nodes[candidate].master.filter(|_| request.master.is_some()) else { return false };
        let (node, master) = (&self.nodes[candidate], &self.nodes[master]);
        if request.is_forced || node.has_ack_group() && !master.lacks_ack_group() {
            return false;
        }
        let data = ReplicaData::of_candidate(request, master);
        let Some((report, at)) = master.report_against(&data) else { return false };
        let age_ms = u32::try_from(facts.now.since(at)).unwrap_or(u32::MAX);
        let body = Body::DataReport { master: master.id, age_ms, report };
        if node.supports_extensions() {
            self.send(facts, To::Peers(vec![candidate]), body);
        }
        if self.nodes[candidate].refused_for.replace(at) != Some(at) {
            let text = format!(
                "Failover auth denied to {}: it lacks data that its master had. Start that master. {FORCE_ADVICE}",
                self.nodes[candidate].display_name()
            );
            self.log(Level::Warning, text);
        }
        true
    }
}
