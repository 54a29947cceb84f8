//! The last phase of a failover: points the other replicas at the new master, and then monitors that master.
//!
//! Counterpart in C Redis: `sentinelFailoverReconfNextSlave`, `sentinelFailoverDetectEnd`.

use super::core::{Facts, Level, Sentinel};
use super::fail_point::FailPoint;
use super::failover::Failover;
use super::instance::{InstanceId, Key, Reconf, Replica};

/// After a slow promotion, the new master is flagged as down until its next PONG, which takes at most this long.
const PONG_MS: i64 = 1_000;

impl Sentinel {
    /// Points the other replicas at the new master, `parallel-syncs` at a time.
    pub(super) fn reconfigure_replicas(&mut self, facts: &Facts, key: Key, failover: &Failover, promoted: Key) {
        let master = &self.masters[&key];
        let to = master.replicas[&promoted].server.address.clone();
        let is_late = facts.now.since(failover.since) > master.config.failover_timeout;
        let is_in_progress = |reconf: Option<Reconf>| matches!(reconf, Some(Reconf::Sent { .. } | Reconf::InProgress));
        let mut in_progress = master.replicas.values().filter(|replica| is_in_progress(replica.reconf)).count() as i64;
        let limit = if is_late { i64::MAX } else { master.config.parallel_syncs };
        let others: Vec<Key> = master.replicas.keys().copied().filter(|replica| *replica != promoted).collect();
        for replica in others {
            let instance = InstanceId::Replica(key, replica);
            let it = &self.masters[&key].replicas[&replica];
            let (is_up, reconf) = (self.is_up(&it.server), it.reconf);
            let reconf = match reconf {
                Some(Reconf::Sent { at }) if facts.now.since(at) > self.times.replica_reconf_timeout => {
                    self.emit(Level::Notice, "-slave-reconf-sent-timeout", instance, "");
                    in_progress -= 1;
                    Reconf::Done
                }
                None if in_progress < limit && is_up && self.send_replicaof(instance, Some(&to)) => {
                    let name = if is_late { "+slave-reconf-sent-be" } else { "+slave-reconf-sent" };
                    self.emit(Level::Notice, name, instance, "");
                    in_progress += 1;
                    Reconf::Sent { at: facts.now }
                }
                _ => continue,
            };
            let master = self.masters.get_mut(&key).expect("master exists");
            master.replicas.get_mut(&replica).expect("replica exists").reconf = Some(reconf);
        }
        if !failover.is_promotion_acked {
            self.resend_promotion(facts, key, promoted, failover.since);
        }
        self.finish_failover_if_done(facts, key, failover, promoted, is_late);
    }

    fn finish_failover_if_done(&mut self, facts: &Facts, key: Key, failover: &Failover, promoted: Key, is_late: bool) {
        let master = &self.masters[&key];
        let is_pending = |(key, replica): (&Key, &Replica)| {
            *key != promoted && replica.reconf != Some(Reconf::Done) && replica.server.down_since.is_none()
        };
        // If the new master is down too, end this failover now: the new master can itself be failed over only once it
        // is monitored as the master.
        let is_settled = facts.now.since(failover.since) > PONG_MS;
        let is_down = is_settled && master.replicas[&promoted].server.down_since.is_some();
        // Wait until the new master has acknowledged REPLICAOF NO ONE and rewritten its configuration, because ending
        // the failover closes the connection to it.
        let is_unacked = !failover.is_promotion_acked && !self.fails_at(FailPoint::EndsBeforePromotionAck);
        if !is_late && !is_down && (is_unacked || master.replicas.iter().any(is_pending)) {
            return;
        }
        let to = master.replicas[&promoted].server.address.clone();
        if is_late {
            self.emit(Level::Warning, "+failover-end-for-timeout", InstanceId::Master(key), "");
        }
        self.emit(Level::Warning, "+failover-end", InstanceId::Master(key), "");
        self.emit_switch_master(key, &to);
        self.switch_master(facts, key, to);
    }
}
