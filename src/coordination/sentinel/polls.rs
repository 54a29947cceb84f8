//! Scheduling of the periodic commands: PING, INFO and hello messages.
//!
//! Counterpart in C Redis: `sentinelSendPeriodicCommands`.

use redstart_base::millis::Millis;

use super::core::{Facts, Sentinel};
use super::failover::State;
use super::instance::{InstanceId, Role};
use super::instance_link::PendingRequest;

/// The INFO polling period while waiting for a server to change its role. It is short because it adds directly to the
/// time in which no master accepts writes.
const URGENT_MS: i64 = 50;

impl Sentinel {
    pub(super) fn poll(&mut self, facts: &Facts, instance: InstanceId) {
        if self.is_overloaded(instance) {
            return;
        }
        self.test_permissions(facts, instance);
        let is_due = |at: Option<Millis>, period: i64| at.is_none_or(|at| facts.now.since(at) >= period);
        let info_period = self.info_period(facts, instance);
        if let Some(server) = self.server(instance)
            && !server.is_info_pending
            && is_due(server.info_sent_at, info_period)
            && self.send_request(instance, PendingRequest::Info, vec![b"INFO".to_vec()])
        {
            let server = self.server_mut(instance).expect("server exists");
            (server.info_sent_at, server.is_info_pending) = (Some(facts.now), true);
        }
        let Some(master) = self.masters.get(&instance.master()) else { return };
        // Ping often enough that a single lost reply is not mistaken for a failure.
        let ping_period = self.times.ping_period.min((master.config.down_after / 4).max(1));
        let Some(link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get(&key)) else { return };
        if facts.now.since(link.answered_at) >= ping_period && is_due(link.pinged_at, ping_period / 2) {
            self.ping(facts, instance);
        }
        // A peer's reply shows whether it votes, which is more urgent to know once this sentinel does not.
        let is_urgent = matches!(instance, InstanceId::Peer(..)) && !self.may_vote();
        if is_due(self.hello_sent_at(instance), self.times.publish_period / if is_urgent { 2 } else { 1 }) {
            self.send_hello(facts, instance);
        }
    }

    /// Requests a server's INFO now, or at the next poll if a request is unanswered.
    pub(super) fn request_info(&mut self, facts: &Facts, instance: InstanceId) {
        if let Some(server) = self.server_mut(instance) {
            server.info_sent_at = None;
            self.poll(facts, instance);
        }
    }

    fn hello_sent_at(&self, instance: InstanceId) -> Option<Millis> {
        match instance {
            InstanceId::Peer(master, peer) => self.masters.get(&master)?.peers.get(&peer)?.hello_sent_at,
            _ => self.server(instance)?.hello_sent_at,
        }
    }

    fn info_period(&self, facts: &Facts, instance: InstanceId) -> i64 {
        // Request INFO more often after a new epoch: a failover has begun somewhere, and the sentinel that runs it may
        // stop before announcing the result.
        let is_new_epoch = self.epoch_change.1.is_some_and(|at| facts.now.since(at) < self.times.info_period);
        let normal = if is_new_epoch { self.times.info_period.min(1_000) } else { self.times.info_period };
        let Some(master) = self.masters.get(&instance.master()) else { return normal };
        // A master that has become a replica is restored, replaced or followed according to its last INFO.
        let is_demoted = matches!(instance, InstanceId::Master(_)) && master.server.role == Role::Replica;
        // The first sync after a restart shows in the replication ids, and it may change that of the master too.
        let awaits_sync = master.restart.is_some();
        let normal = if master.has_ack_reports() || is_demoted || awaits_sync { normal.min(1_000) } else { normal };
        let failover = master.failover.as_ref();
        let is_electing = failover.is_some_and(|it| it.state == State::SelectReplica && master.is_ack_group());
        let is_handing_over = failover.is_some_and(|it| it.has_tried_handover() && !it.is_promoted());
        let is_awaited = failover.is_some_and(|failover| failover.state == State::WaitPromotion);
        let is_new = |since: Millis| (0..1_000).contains(&facts.now.since(since));
        match instance {
            _ if self.awaits_release(facts, instance) || is_electing || is_handing_over => URGENT_MS,
            InstanceId::Master(_) if master.needs_election_since.is_some() => 2 * URGENT_MS,
            // A current INFO is needed to decide whether to confirm this master in a new epoch.
            InstanceId::Master(_) if self.election_deadline(master).is_some_and(is_new) => URGENT_MS,
            InstanceId::Replica(_, key)
                if is_awaited && failover.and_then(|failover| failover.promoted) == Some(key) =>
            {
                URGENT_MS
            }
            InstanceId::Replica(_, key) => {
                let server = master.replicas.get(&key).map(|replica| &replica.server);
                let is_abnormal = |info: &super::info::Info| info.link_down_ms != 0 || info.role == Some(Role::Master);
                let is_failing_over = master.server.down_since.is_some() || failover.is_some();
                let needs_fast_polling = is_failing_over || server.is_some_and(|server| is_abnormal(&server.info));
                if needs_fast_polling { normal.min(1_000) } else { normal }
            }
            _ => normal,
        }
    }
}
