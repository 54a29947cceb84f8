//! Selection of the replica to promote.
//!
//! Excludes the replicas that cannot be promoted and ranks the others.
//!
//! Invariants: only SENTINEL FAILOVER promotes a replica that is known to lack data which the master may still have.
//!
//! Counterpart in C Redis: `sentinelSelectSlave`.

use std::cmp::Reverse;

use redstart_base::millis::Millis;

use super::core::{Facts, Sentinel};
use super::fail_point::FailPoint;
use super::instance::{Key, Master, Replica, Role, Server};
use super::instance_link::InstanceLink;
use super::recency::{data_origin, has_only_its_files, has_unknown_offset};

impl Sentinel {
    pub(super) fn is_up(&self, server: &Server) -> bool {
        self.instance_links.get(&server.instance_link).is_some_and(|link| link.is_up())
    }

    /// Returns the reason why a replica cannot be promoted now, if there is one.
    pub(super) fn ineligible_reason(&self, facts: &Facts, master: &Master, replica: &Replica) -> Option<&'static str> {
        let (server, times) = (&replica.server, &self.times);
        let (info, is_master_down) = (&server.info, master.server.down_since.is_some());
        let info_age = server.info_at.map_or(i64::MAX, |at| facts.now.since(at));
        let info_max = if is_master_down { times.ping_period * 5 } else { times.info_period * 3 };
        let silence =
            self.instance_links.get(&server.instance_link).map_or(i64::MAX, |link| facts.now.since(link.available_at));
        // A master accepts no writes once it reports the replica role, so treat the time since its demotion as master
        // downtime when judging whether a replica is stale.
        let demoted_at = (master.server.role == Role::Replica).then_some(master.server.role_since);
        let missed_since = master.server.down_since.into_iter().chain(demoted_at).min();
        let down_ms = missed_since.map_or(0, |since| facts.now.since(since));
        let link_down_max = master.config.down_after.saturating_mul(10).saturating_add(down_ms);
        // After a partition, a former master may become reachable before the current master does. Promote the former
        // master only after four ping periods of being connected: by then the current master has replied if it is
        // alive.
        let is_old_master = info.role == Some(Role::Master) && !replica.has_followed;
        let is_recent = |at: Millis| facts.now.since(at) < times.ping_period * 4;
        let is_new =
            self.instance_links.get(&server.instance_link).and_then(InstanceLink::connected_at).is_none_or(is_recent);
        match () {
            () if server.down_since.is_some() => Some("is down"),
            () if !self.is_up(server) => Some("is not connected"),
            () if silence > times.ping_period * 5 => Some("has not replied to PING recently"),
            () if is_old_master && is_new && !self.fails_at(FailPoint::OldMasterEligibleAtOnce) => {
                Some("is a former master that has only just reconnected")
            }
            () if info.priority == 0 => Some("has priority 0"),
            () if info_age > info_max => Some("has not replied to INFO recently"),
            () if info.link_down_ms > link_down_max && !self.has_no_leader(facts, master) => Some("has stale data"),
            () => None,
        }
    }

    /// Returns the best replica for an automatic failover, if any is eligible.
    pub(super) fn select_replica(&self, facts: &Facts, master: &Master) -> Option<Key> {
        self.select_among(facts, master, |server| self.excluding_gap(master, server).is_none())
    }

    /// Returns the best replica for SENTINEL FAILOVER, which accepts a loss of data if the master has failed.
    pub(super) fn select_forced_replica(&self, facts: &Facts, master: &Master) -> Option<Key> {
        self.select_among(facts, master, |_| true)
    }

    /// Returns the best replica to promote among those for which `accepts` returns true. Replicas with suspect data
    /// rank last. The rest is as in Redis: the lowest priority, the highest offset, then the lowest run id.
    pub(super) fn select_among(
        &self,
        facts: &Facts,
        master: &Master,
        accepts: impl Fn(&Server) -> bool,
    ) -> Option<Key> {
        let is_eligible =
            |replica: &&Replica| accepts(&replica.server) && self.ineligible_reason(facts, master, replica).is_none();
        let eligible: Vec<&Replica> = master.replicas.values().filter(is_eligible).collect();
        let rank = |replica: &&Replica| {
            let (server, info) = (&replica.server, &replica.server.info);
            let role = (!self.is_successor(master, server), info.role == Some(Role::Master));
            let data = (self.data_gap(master, server), role, data_origin(&master.server, server));
            // Replicas that restarted from an AOF all report the offset 1, so rank them by their number of keys.
            let keys = if info.offset <= 1 { info.keys } else { 0 };
            (data, info.priority, Reverse((info.offset, keys)), info.run_id.is_none(), info.run_id.clone())
        };
        let best = eligible.iter().copied().min_by_key(rank)?;
        if !has_only_its_files(&best.server.info) || has_unknown_offset(&best.server.info) {
            return Some(best.key);
        }
        // A replica that the master's last INFO no longer listed has stopped before one that it did list.
        let was_connected = |replica: &Replica| {
            let is_replica = |(host, port): &(String, u16)| self.matches_address(host, *port, &replica.server.address);
            master.server.info.replicas.iter().any(is_replica)
        };
        let may_be_newer = |replica: &&Replica| was_connected(replica) || !was_connected(best);
        // An unknown offset is not a low one: `best` may have been stopped long before another replica crashed. Only
        // the numbers of keys can be compared. A tie favours the crash, which may be the one that the master had too.
        let crashed = eligible.iter().copied().filter(|replica| has_unknown_offset(&replica.server.info));
        let rank_by_keys = |replica: &&Replica| {
            let ((gap, ..), priority, ..) = rank(replica);
            (gap, priority, Reverse(replica.server.info.keys))
        };
        let crashed = crashed.filter(may_be_newer).min_by_key(rank);
        crashed.into_iter().chain([best]).min_by_key(rank_by_keys).map(|replica| replica.key)
    }
}
