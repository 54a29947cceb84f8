//! Recovery of a group whose master reports the replica role.
//!
//! Decides between restoring the master's role and a failover. This state arises when a promoted master restarts with
//! its original `replicaof`, as containers do, or when a sentinel stops in the middle of a handover.
//!
//! Invariants: the master's role is restored only if no replica may have newer data.
//!
//! Counterpart in C Redis: none; Redis always fails over, 20 seconds after `down-after-milliseconds`.

use super::core::{Facts, Level, Sentinel};
use super::fail_point::FailPoint;
use super::instance::{InstanceId, Key, Master, Replica, Role, Server};
use super::recency::{compare, seems_newer};
use crate::recency::Recency;

/// After a master has handed over its role with FAILOVER TO, the sentinel that ordered this announces the new master
/// within this time, unless it has stopped.
const ANNOUNCEMENT_MS: i64 = 1_000;

impl Sentinel {
    /// Returns true if the roles are swapped, as after FAILOVER TO: this replica reports the master role, and the
    /// monitored master replicates from it.
    pub(super) fn is_successor(&self, master: &Master, replica: &Server) -> bool {
        let is_followed = |(host, port): &(String, u16)| self.matches_address(host, *port, &replica.address);
        replica.role == Role::Master && master.server.info.master.as_ref().is_some_and(is_followed)
    }

    /// Returns true if the master has handed its role over to a replica and now replicates from it, but no sentinel has
    /// announced that replica as the new master. The master then counts as down.
    pub(super) fn has_unannounced_successor(&self, facts: &Facts, master: &Master) -> bool {
        let is_eligible =
            |it: &Replica| self.is_successor(master, &it.server) && self.ineligible_reason(facts, master, it).is_none();
        master.server.info.is_link_up
            && master.failover.as_ref().is_none_or(|failover| !failover.is_forced())
            && facts.now.since(master.server.followed_since) > ANNOUNCEMENT_MS
            && master.replicas.values().any(is_eligible)
    }

    /// Returns true if the master is in the state that an interrupted handover leaves. A process that no replica has
    /// followed as its master may have lost data in a restart, so it does not count.
    fn is_demoted_to_itself(&self, master: &Master) -> bool {
        let (server, info) = (&master.server, &master.server.info);
        let is_own = |(host, port): &(String, u16)| self.matches_address(host, *port, &server.address);
        master.followed_run_id == info.run_id && info.master.as_ref().is_some_and(is_own)
    }

    /// Returns true if the monitored master has for a while been a replica of itself or of one of its replicas, and none of
    /// these servers reports the master role.
    pub(super) fn has_no_leader(&self, facts: &Facts, master: &Master) -> bool {
        let server = &master.server;
        let Some((host, port)) = server.info.master.as_ref().filter(|_| server.role == Role::Replica) else {
            return false;
        };
        let is_master = |replica: &Replica| replica.server.role == Role::Master && replica.server.down_since.is_none();
        facts.now.since(server.followed_since) > self.times.publish_period * 4
            && !master.replicas.values().any(is_master)
            && (self.is_demoted_to_itself(master) || self.replicates_from_replica(master, server, host, *port))
    }

    /// Returns true if the monitored master and all its replicas report the replica role, and a replica may have newer
    /// data. The monitored master then counts as down, so that it is replaced.
    pub(super) fn is_behind_replica(&self, facts: &Facts, master: &Master) -> bool {
        let is_better = |replica: &Replica| {
            let server = &replica.server;
            // A connected replica only seems newer if the master has been promoted again since its last INFO.
            server.down_since.is_none()
                && !server.info.is_link_up
                && server.info.priority != 0
                && seems_newer(&server.info, &master.server.info)
        };
        self.has_no_leader(facts, master) && master.replicas.values().any(is_better)
    }

    /// If the monitored master and all its replicas report the replica role, sends REPLICAOF NO ONE to the monitored
    /// master, provided that it has the newest data.
    pub(super) fn restore_master_role(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let is_better = |replica: &Replica| seems_newer(&replica.server.info, &master.server.info);
        // A master without keys may have lost them, unless a sentinel has demoted it for a handover.
        let has_its_keys = master.server.info.keys > 0 || self.is_demoted_to_itself(master);
        let has_its_data = has_its_keys && !master.server.info.has_skipped;
        let has_newest_data = has_its_data && !master.replicas.values().any(is_better);
        // Wait after voting for a failover: the master may have the newest data only because it has just synchronized
        // with the replica that another sentinel is promoting.
        let has_voted = master.backoff.as_ref().is_some_and(|backoff| facts.now < backoff.until);
        let is_undecided = master.failover.is_some() || master.epoch_conflict_since().is_some() || has_voted;
        // With `min-replicas-to-ack`, such a master counts as down and only an election promotes it.
        if self.has_no_leader(facts, master)
            && !master.is_ack_group()
            && (has_newest_data || self.fails_at(FailPoint::RestoresStaleMaster))
            && !self.fails_at(FailPoint::NeverRestoresMaster)
            && !is_undecided
            && self.has_recent_majority(facts, master)
        {
            let text = format!(
                "'{}' and its replicas all replicate from each other. Promoting the last known \
                         master again.",
                master.name
            );
            let is_newer = |it: &Replica| compare(&it.server.info, &master.server.info) == Recency::Newer;
            debug_assert!(!master.replicas.values().any(is_newer) || self.fails_at(FailPoint::RestoresStaleMaster));
            self.log(Level::Warning, text);
            self.announce_promotion(InstanceId::Master(key));
            self.send_replicaof(InstanceId::Master(key), None);
        }
    }
}
