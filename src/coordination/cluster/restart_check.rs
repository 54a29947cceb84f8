//! Failover of a restarted master to a replica that has newer data than the master's files.
//!
//! Redis lets the replicas copy whatever the master has loaded, even an old snapshot or nothing. Here the master first
//! compares its replication id and offset with those of its replicas, and refuses clients and syncs meanwhile.
//! If a replica is ahead, the master asks it for a forced failover. The master keeps voting meanwhile, so several
//! masters can do this at once.
//!
//! The master waits until each replica has proved not to be ahead, or has been silent for the node timeout. It waits
//! only for a ping if the replica is known to be down, or if the operator has chosen the files.
//!
//! Only a replica that has synchronized since its own start counts. After a full restart or a restore from a backup,
//! the master's files therefore prevail. An AOF with keys also prevails over an empty replica, because removing a
//! FLUSHALL from the AOF is the usual way to undo that command.
//!
//! The exception is a master whose files are from before its promotion. Any replica with a higher offset then counts.

use redstart_base::millis::Millis;

use super::core::{Cluster, Facts, Level, To};
use super::data::LoadedFiles;
use super::nodes::{Flags, MYSELF, Node, Peer};
use super::wire::{Body, LeaseHeader};
use crate::recency::Recency;

/// An election needs this many fsyncs in sequence. The check lasts at most as long as they may take.
const ELECTION_SYNCS: i64 = 3;
/// How long a master's request that a replica take over is valid. The master repeats the request, and waits for the
/// last one to expire before it accepts writes.
pub(super) const REQUEST_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct RestartCheck {
    /// The replication offset of the data that this master has loaded.
    pub(super) offset: u64,
    /// Since when a quorum has responded. `None` until the first tick, because the rest of the startup, with its fsyncs,
    /// must not shorten the wait.
    since: Option<Millis>,
    /// The replica that this master has last asked to take over, and when.
    request: Option<(Peer, Millis)>,
    /// This master has repeated a promotion that its files do not record.
    pub(super) has_files_of_a_replica: bool,
}

impl Cluster {
    /// Returns true while this restarted master refuses clients and replicas, because a replica may have newer data.
    pub fn may_have_old_data(&self) -> bool {
        self.restart_check.is_some()
    }

    /// Returns true if this replica has kept running, and has newer data than the files that this master has loaded.
    pub(super) fn is_ahead_of_files(&self, replica: &Node) -> bool {
        replica.lease_header.is_some_and(|header| header.has_synced) && should_replace(&self.data.files, false, replica)
    }

    pub(super) fn begin_restart_check(&mut self, facts: &Facts, offset: u64) {
        self.restart_check = Some(RestartCheck { offset, since: None, request: None, has_files_of_a_replica: false });
        // A master that is the only voter needs no other node, so its state may be `ok` already.
        self.update_state(facts);
    }

    pub(super) fn tick_restart_check(&mut self, facts: &Facts) {
        let Some(mut restart) = self.restart_check else { return };
        self.nodes[MYSELF].paused_at = Some(facts.now);
        // Keep resetting the wait while no quorum responds: the cluster is down and no election can succeed.
        let has_quorum = self.is_majority(|peer| self.is_responsive(facts, peer) || self.nodes[peer].is_displaced());
        let since = restart.since.filter(|_| has_quorum).unwrap_or(facts.now);
        restart.since = Some(since);
        // A displaced master does not stop the cluster, but casts no vote either.
        let can_elect = self.is_majority(|peer| self.is_responsive(facts, peer));
        let limit = if can_elect { ELECTION_SYNCS.saturating_mul(self.sync_limit_ms()) } else { self.ping_limit() };
        let waits = facts.now.since(since) <= limit
            && self.nodes.replicas_of(MYSELF).any(|(peer, _)| self.waits_for_replica(facts, &restart, since, peer));
        let has_open_request = restart.request.is_some_and(|(_, at)| facts.now.since(at) <= REQUEST_MS);
        if !(waits || has_open_request) || !self.nodes.me().owns_slots() {
            if restart.request.is_some() {
                self.require_new_lease(facts);
            }
            return self.keep_loaded_data(facts, restart.offset);
        }
        if let Some(successor) = self.choose_successor(facts, &restart, since).filter(|_| waits) {
            if restart.request.replace((successor, facts.now)).is_none_or(|(asked, _)| asked != successor) {
                let text = format!(
                    "Replica {} has newer data than this master has loaded (replication offset {} against {}). Asking \
                     it to take over. To restore a backup, stop the replicas first.",
                    self.nodes[successor].display_name(),
                    self.nodes[successor].offset,
                    restart.offset
                );
                self.log(Level::Warning, text);
            }
            self.send(facts, To::Peers(vec![successor]), Body::ManualFailover);
        }
        self.restart_check = Some(restart);
    }

    /// Returns true if the last message of `replica` shows that it can and should take over.
    fn is_successor(&self, restart: &RestartCheck, replica: &Node) -> bool {
        let files = LoadedFiles { offset: restart.offset, ..self.data.files };
        can_take_over(replica, restart.has_files_of_a_replica)
            && should_replace(&files, restart.has_files_of_a_replica, replica)
    }

    /// Returns true if this replica has newer data, or may have, and has not been silent for too long.
    fn waits_for_replica(&self, facts: &Facts, restart: &RestartCheck, since: Millis, peer: Peer) -> bool {
        let node = &self.nodes[peer];
        let is_successor = self.is_successor(restart, node);
        if self.is_responsive(facts, peer) {
            return is_successor;
        }
        let silent_since = node.data_received.filter(|_| is_successor).map_or(since, |at| at.max(since));
        // A replica whose process has ended loses its claim, because it will not have synced since its next start.
        let is_gone = node.refuses_connections || node.is_failing() || node.is_displaced();
        let is_unneeded = !is_successor && (self.data.files.is_deliberate || node.flags.has(Flags::NO_FAILOVER));
        facts.now.since(silent_since)
            <= if is_gone || is_unneeded { self.ping_limit() } else { self.settings.node_timeout }
    }

    /// Returns the replica to ask now. The choice changes only if that replica fails, so that elections do not compete.
    fn choose_successor(&self, facts: &Facts, restart: &RestartCheck, since: Millis) -> Option<Peer> {
        let replicas = || self.nodes.replicas_of(MYSELF);
        // A silent replica may have more data than those that answer. Its own pings renew `waits_for_replica`,
        // so the node timeout bounds this wait.
        let is_awaited = |peer| !self.is_responsive(facts, peer) && self.waits_for_replica(facts, restart, since, peer);
        let may_wait = restart.request.is_none() && facts.now.since(since) <= self.settings.node_timeout;
        if may_wait && replicas().any(|(peer, _)| is_awaited(peer)) {
            return None;
        }
        let has_last_history = |node: &Node| {
            let last = self.data.files.last_history;
            node.lease_header.is_some_and(|header| header.history.is_none() || header.history == last)
        };
        let is_asked = |peer: Peer| restart.request.is_some_and(|(asked, _)| asked == peer);
        replicas()
            .filter(|(peer, node)| self.is_responsive(facts, *peer) && self.is_successor(restart, node))
            .max_by_key(|(peer, node)| (is_asked(*peer), has_last_history(node), node.offset))
            .map(|(peer, _)| peer)
    }

    /// Records a failover request of this replica's restarted master, and returns true if that master still waits. One
    /// request does not show that: it may have been delayed until after the check, or come from a copy of the master.
    ///
    /// A master that this replica can reach must confirm the request in a recent PONG. Any other must keep repeating
    /// it, because delayed requests arrive all at once.
    pub(super) fn confirm_restart_request(&mut self, facts: &Facts, master: Peer) -> bool {
        let series = self.nodes[master].request_series.filter(|(_, last)| facts.now.since(*last) <= self.ping_limit());
        let first = series.map_or(facts.now, |(first, _)| first);
        self.nodes[master].request_series = Some((first, facts.now));
        let (node, max_age_ms) = (&self.nodes[master], REQUEST_MS.max(self.settings.node_timeout / 2));
        // `is_responsive` restarts its count after each stall of this replica, so it may never fail on a busy one. A
        // single stall that exceeds the ping limit also ends the series.
        let is_ping_late = node.ping_sent.is_some_and(|at| facts.now.since(at) > self.ping_limit());
        node.has_replied_without_lease && node.has_run_since(facts.now.plus(-max_age_ms))
            || (is_ping_late || !self.is_responsive(facts, master)) && facts.now.since(first) > REQUEST_MS
    }

    /// Ends the wait without a failover, and logs a warning if that is known to lose data.
    fn keep_loaded_data(&mut self, facts: &Facts, offset: u64) {
        self.restart_check = None;
        let files = LoadedFiles { offset, ..self.data.files };
        if offset == 0 && !facts.has_keys {
            self.log(Level::Warning, "No replica has taken over. This master continues with an empty dataset.");
        } else if self.nodes.replicas_of(MYSELF).any(|(_, node)| should_replace(&files, false, node)) {
            let text = "No replica has taken over. This master continues with the data of its files, which will replace \
                        the newer data of a replica.";
            self.log(Level::Warning, text);
        }
    }
}

/// Returns how the data of a replica, which has sent `header` and `offset`, relates to a master's `files`. With
/// `predate_promotion`, the master has written those files as a replica.
fn compare(files: &LoadedFiles, predate_promotion: bool, header: Option<LeaseHeader>, offset: u64) -> Recency {
    let newer_if = |is_newer| if is_newer { Recency::Newer } else { Recency::Older };
    // Both copies are the files of a replica, and either may be of any age.
    if predate_promotion && header.is_some_and(|header| !header.has_synced) {
        return Recency::Unknown;
    }
    let header = header.unwrap_or_default();
    if files.is_aof_with_keys && header.is_empty {
        return Recency::Older;
    }
    if header.history.is_none() {
        // The replica does not send its replication id. A start from an AOF may have reset this master's offset, so
        // a higher offset is no evidence against an intact AOF.
        return if files.is_intact_aof { Recency::Older } else { Recency::Unknown };
    }
    if files.history.is_none() {
        return Recency::Unknown;
    }
    if header.history == files.history {
        return newer_if(offset > files.offset);
    }
    // The ids differ. The replica's is the later one if this master had it last, or if it followed that of the files.
    if header.history == files.last_history || header.previous_history == files.history {
        return newer_if(offset > 0);
    }
    if files.history == files.last_history { Recency::Older } else { Recency::Unknown }
}

/// Returns true if the data of `replica` should replace `files`.
fn should_replace(files: &LoadedFiles, predate_promotion: bool, replica: &Node) -> bool {
    match compare(files, predate_promotion, replica.lease_header, replica.offset) {
        Recency::Newer => true,
        Recency::Older => false,
        // A higher offset does not prove that the replica is newer, but a lower one is reason enough to keep the files.
        Recency::Unknown => replica.offset > files.offset,
    }
}

/// Returns true if this replica can be asked to take over. It needs data from the running cluster, unless the master's
/// files `predate_promotion`.
///
/// Redis and Valkey replicas are never chosen, because this node cannot know whether they would start an election. They
/// behave as they would with a Redis master.
fn can_take_over(replica: &Node, predate_promotion: bool) -> bool {
    let Some(header) = replica.lease_header else { return false };
    if header.has_synced { !replica.flags.has(Flags::NO_FAILOVER) } else { predate_promotion }
}

#[cfg(test)]
mod tests;
