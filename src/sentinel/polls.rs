//! What is asked and told regularly: PING, INFO, greetings.
//!
//! *Duty:* when each is due. *Does not know:* what the answers mean. *Counterpart in C Redis:*
//! `sentinelSendPeriodicCommands`.

use super::core::{Facts, Sentinel};
use super::failover::State;
use super::instance::{Role, Who};
use super::lines::Question;
use crate::base::millis::Millis;

/// While a promotion is awaited, that is what the interruption lasts.
const URGENT_MS: i64 = 50;

impl Sentinel {
    pub(super) fn poll(&mut self, facts: &Facts, who: Who) {
        if self.is_overloaded(who) {
            return;
        }
        let is_due = |at: Option<Millis>, period: i64| at.is_none_or(|at| facts.now.since(at) >= period);
        let info_period = self.info_period(facts, who);
        if let Some(server) = self.server(who)
            && !server.is_info_awaited
            && is_due(server.info_asked, info_period)
            && self.ask(who, Question::Info, vec![b"INFO".to_vec()])
        {
            let server = self.server_mut(who).expect("it was asked");
            (server.info_asked, server.is_info_awaited) = (Some(facts.now), true);
        }
        let Some(master) = self.masters.get(&who.master()) else { return };
        // So often that one lost answer is not taken for a failure.
        let ping_period = self.times.ping_period.min((master.rules.down_after / 4).max(1));
        let Some(line) = self.line_of(who).and_then(|key| self.lines.get(&key)) else { return };
        if facts.now.since(line.answered_at) >= ping_period && is_due(line.pinged_at, ping_period / 2) {
            self.ping(facts, who);
        }
        if is_due(self.greeted_at(who), self.times.publish_period) {
            self.greet(facts, who);
        }
    }

    fn greeted_at(&self, who: Who) -> Option<Millis> {
        match who {
            Who::Peer(master, peer) => self.masters.get(&master)?.peers.get(&peer)?.greeted_at,
            _ => self.server(who)?.greeted_at,
        }
    }

    fn info_period(&self, facts: &Facts, who: Who) -> i64 {
        // A new epoch means that a failover has begun somewhere, and its sentinel may stop before announcing the result.
        let is_new_epoch = self.epoch_change.1.is_some_and(|at| facts.now.since(at) < self.times.info_period);
        let usual = if is_new_epoch { self.times.info_period.min(1_000) } else { self.times.info_period };
        let Some(master) = self.masters.get(&who.master()) else { return usual };
        let failover = master.failover.as_ref();
        let is_awaited = failover.is_some_and(|failover| failover.state == State::WaitPromotion);
        let is_new = |since: Millis| (0..1_000).contains(&facts.now.since(since));
        match who {
            _ if self.awaits_release(facts, who) => URGENT_MS,
            Who::Master(_) if is_awaited && failover.is_some_and(|failover| failover.is_handed_over) => URGENT_MS,
            // Whether it is to be kept depends on what it says now.
            Who::Master(_) if self.winner_missed_since(master).is_some_and(is_new) => URGENT_MS,
            Who::Replica(_, key) if is_awaited && failover.and_then(|failover| failover.promoted) == Some(key) => {
                URGENT_MS
            }
            Who::Replica(_, key) => {
                let server = master.replicas.get(&key).map(|replica| &replica.server);
                let is_odd = |info: &super::info::Info| info.link_down_ms != 0 || info.role == Some(Role::Master);
                let is_moving = master.server.down_since.is_some() || failover.is_some();
                let is_close = is_moving || server.is_some_and(|server| is_odd(&server.info));
                if is_close { usual.min(1_000) } else { usual }
            }
            _ => usual,
        }
    }
}
