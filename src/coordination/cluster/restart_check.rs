//! Failover of a restarted master to a replica that has newer data than the master's files.
//!
//! Redis lets the replicas copy whatever the master has loaded, even an old snapshot or nothing. Here the master first
//! compares its replication id and offset with those of its replicas, and refuses clients and syncs for a bounded
//! time. If a replica is ahead, the master asks it for a forced failover. The master keeps voting meanwhile, so several
//! masters can do this at once.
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

/// How long a restarted master waits for its replicas to respond. This equals the time for which a Redis master refuses
/// writes after it starts.
const DISCOVERY_MS: i64 = 2_000;
/// How long a restarted master waits for its remaining replicas, which may have more data, before it chooses the
/// replica that takes over.
const CHOICE_MS: i64 = 500;
/// How long a restarted master waits for the chosen replica to win its election.
const ELECTION_MS: i64 = 3_000;
/// That wait lasts up to this long while the election waits for a disk.
const SLOW_ELECTION_MS: i64 = 15_000;
/// How long a master's request that a replica take over is valid. The master repeats the request, and waits for the
/// last one to expire before it accepts writes.
pub(super) const REQUEST_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct RestartCheck {
    /// The replication offset of the data that this master has loaded.
    offset: u64,
    /// When this master started its current wait for a replica to respond or to take over.
    since: Millis,
    /// False until the first tick. The rest of the startup, with its fsyncs, must not shorten the wait.
    has_begun: bool,
    successor: Option<Peer>,
    /// When this master chose `successor`.
    asked_at: Millis,
    /// The current epoch halfway through the usual wait for the election.
    epoch: u64,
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
        let now = facts.now;
        self.restart_check = Some(RestartCheck {
            offset,
            since: now,
            has_begun: false,
            successor: None,
            asked_at: now,
            epoch: 0,
            has_files_of_a_replica: false,
        });
        // A master that is the only voter needs no other node, so its state may be `ok` already.
        self.update_state(facts);
    }

    pub(super) fn tick_restart_check(&mut self, facts: &Facts) {
        let Some(mut restart) = self.restart_check else { return };
        // Keep resetting the wait for a replica while no quorum responds: the cluster is down and no election can
        // succeed.
        let is_present = |peer| self.is_responsive(facts, peer) || self.nodes[peer].is_displaced();
        if !restart.has_begun || !self.is_majority(is_present) {
            restart.has_begun = true;
            restart.since = facts.now;
        }
        let replicas = || self.nodes.replicas_of(MYSELF);
        let all_respond = replicas().all(|(peer, _)| self.is_responsive(facts, peer));
        let files = LoadedFiles { offset: restart.offset, ..self.data.files };
        let has_last_history = |node: &Node| {
            node.lease_header.is_some_and(|header| header.history.is_none() || header.history == files.last_history)
        };
        let is_successor = |node: &Node| {
            can_take_over(node, restart.has_files_of_a_replica)
                && should_replace(&files, restart.has_files_of_a_replica, node)
        };
        let best = replicas()
            .filter(|(_, node)| is_successor(node))
            .filter(|(peer, _)| self.is_responsive(facts, *peer))
            .max_by_key(|(_, node)| (has_last_history(node), node.offset));
        let is_useless = all_respond && best.is_none();
        if let Some((peer, node)) = best
            && restart.successor.is_none()
            && (all_respond || facts.now.since(restart.since) > CHOICE_MS)
        {
            let text = format!(
                "Replica {} has newer data than this master has loaded (replication offset {} against {}). Asking it \
                 to take over. To restore a backup, stop the replicas first.",
                node.display_name(),
                node.offset,
                restart.offset
            );
            self.log(Level::Warning, text);
            (restart.since, restart.successor) = (facts.now, Some(peer));
            restart.asked_at = facts.now;
        }
        // An election that fails keeps taking new epochs, whereas one that waits for a disk does not.
        if facts.now.since(restart.since) < ELECTION_MS / 2 {
            restart.epoch = self.current_epoch;
        }
        let awaits_disk = |peer: Peer| {
            let is_slow = restart.epoch == self.current_epoch || !self.storage.is_idle();
            self.requests_votes(facts, peer) && (is_slow || self.nodes[peer].has_unforced_request)
        };
        let limit = match restart.successor {
            None => DISCOVERY_MS,
            Some(peer) if awaits_disk(peer) => SLOW_ELECTION_MS,
            Some(_) => ELECTION_MS,
        };
        if is_useless || facts.now.since(restart.since) > limit || !self.nodes.me().owns_slots() {
            if restart.successor.is_some() {
                self.require_new_lease(facts);
            }
            return self.keep_loaded_data(facts, restart.offset);
        }
        self.restart_check = Some(restart);
        if let Some(successor) = restart.successor.filter(|_| facts.now.since(restart.since) < limit - REQUEST_MS) {
            self.send(facts, To::Peers(vec![successor]), Body::ManualFailover);
        }
    }

    /// Restarts the wait for the election, because `sender` is still making its epoch durable.
    pub(super) fn on_successor_awaits_disk(&mut self, facts: &Facts, sender: Peer) {
        let limit = self.sync_limit_ms();
        if let Some(restart) = &mut self.restart_check
            && restart.successor == Some(sender)
            && facts.now.since(restart.asked_at) < limit
        {
            restart.since = facts.now;
        }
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
