//! SENTINEL DOCTOR: whether a failover would succeed now, and if not, why.
//!
//! *Duty:* find out before a master is lost what would be missing then, and tell when that changes. *Does not know:* how to
//! mend it. *Invariants:* it judges with the questions that a failover asks itself.

use super::core::{Facts, Level, Refusal, Sentinel};
use super::instance::{Key, Master, Role};
use crate::base::millis::Millis;

/// So long a finding must last before the log has it: at a start everything is missing for a moment.
const LOG_DELAY_MS: i64 = 5_000;
const PERIOD_MS: i64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    pub would_succeed: bool,
    pub text: String,
}

/// What was found at the last look, and what the log has.
#[derive(Clone, Debug, Default)]
pub struct Health {
    logged: Option<Diagnosis>,
    latest: Option<(Diagnosis, Millis)>,
    checked_at: Option<Millis>,
}

impl Sentinel {
    pub fn doctor(&self, facts: &Facts, name: &str) -> Result<Diagnosis, Refusal> {
        let master = self.master(name).ok_or_else(|| Refusal("ERR No such master with that name".to_string()))?;
        Ok(self.diagnose(facts, master))
    }

    fn diagnose(&self, facts: &Facts, master: &Master) -> Diagnosis {
        if master.server.info.is_cluster_node {
            let name = &master.name;
            let text = format!("'{name}' is a node of a cluster: no sentinel replaces it, the other nodes do.");
            return Diagnosis { would_succeed: false, text };
        }
        let (all, quorum) = (master.peers.len() + 1, master.config.quorum as usize);
        let unreachable: Vec<String> = master
            .peers
            .values()
            .filter(|peer| peer.down_since.is_some())
            .map(|peer| self.display_address(&peer.address))
            .collect();
        let reachable = all - unreachable.len();
        let mut reasons = Vec::new();
        if self.tilt_since.is_some() {
            reasons.push("this sentinel did not run for a while and is in tilt mode".to_string());
        }
        if quorum > all {
            reasons.push(format!("the quorum is {quorum}, but only {all} sentinels are known"));
        } else if reachable < quorum.max(master.majority()) {
            let needed = quorum.max(master.majority());
            let unreachable = unreachable.join(", ");
            reasons.push(format!("{needed} of {all} sentinels are needed, and these are not there: {unreachable}"));
        }
        let is_recent = |at: Millis| facts.now.since(at) < self.times.publish_period * 3;
        if let Some((duplicate, _)) = self.duplicate_id.as_ref().filter(|(_, at)| is_recent(*at)) {
            reasons.push(format!("the sentinel at {duplicate} has the same id as this one"));
        }
        let best = self.select_replica(facts, master);
        if best.is_none() {
            reasons.extend(self.master_is_replica_message(master));
            let ineligible = master.replicas.values().filter_map(|replica| {
                let why = self.ineligible_reason(facts, master, replica)?;
                Some(format!("{} {why}", self.display_address(&replica.server.address)))
            });
            let ineligible: Vec<String> = ineligible.collect();
            let none = "no replica is known".to_string();
            reasons.push(if ineligible.is_empty() {
                none
            } else {
                format!("no replica is fit: {}", ineligible.join(", "))
            });
        }
        let name = &master.name;
        let text = match best.filter(|_| reasons.is_empty()) {
            Some(best) => {
                let best = self.display_address(&master.replicas[&best].server.address);
                format!("A failover of '{name}' would succeed: {best} would take over.")
            }
            None => format!("A failover of '{name}' would not succeed: {}.", reasons.join("; ")),
        };
        Diagnosis { would_succeed: reasons.is_empty(), text }
    }

    /// A replica is watched in the place of a master.
    fn master_is_replica_message(&self, master: &Master) -> Option<String> {
        let server = &master.server;
        let followed = server.info.master.as_ref().filter(|_| server.role == Role::Replica);
        followed.map(|(host, port)| {
            format!("{} is itself a replica, of {host}:{port}", self.display_address(&server.address))
        })
    }

    /// SENTINEL DOCTOR: the diagnosis, and whether the master would stop when it is replaced.
    pub fn doctor_report(&self, facts: &Facts, name: &str) -> Result<String, Refusal> {
        let mut text = self.doctor(facts, name)?.text;
        let Some(master) = self.master(name).filter(|master| !master.server.info.is_cluster_node) else {
            return Ok(text);
        };
        text += &match self.lease_status(master).strip_prefix("off: ") {
            Some(why) => format!("\nThe old master would take writes until it hears of it, as it has no lease: {why}."),
            None => "\nThe old master would take no writes any more: it has a lease.".to_string(),
        };
        let best = self.select_replica(facts, master).map(|replica| &master.replicas[&replica]);
        if let Some(message) = self.master_is_replica_message(master).filter(|_| best.is_some()) {
            text += &format!("\n{message}: that one is the master to watch.");
        }
        if self.is_tied(facts, master) {
            text += &format!(
                "\nOther sentinels have another master in the same epoch, and no majority settles that. 'SENTINEL FAILOVER \
                 {name}' on one side settles it: what only the other master has is lost."
            );
        }
        if let Some(best) = best.filter(|best| best.lacks_leases) {
            let best = self.display_address(&best.server.address);
            text +=
                &format!("\n{best} would take writes from its promotion on, and have no lease: it does not know them.");
        }
        Ok(text)
    }

    /// Logs what has changed for longer than a moment. Which replica is the best changes all the time, and does not count.
    pub(super) fn check_health(&mut self, facts: &Facts, key: Key) {
        let health = &self.masters[&key].health;
        if health.checked_at.is_some_and(|at| facts.now.since(at) < PERIOD_MS) {
            return;
        }
        let current = self.diagnose(facts, &self.masters[&key]);
        let is_same = |a: &Diagnosis, b: &Diagnosis| a.would_succeed && b.would_succeed || a == b;
        let health = &mut self.masters.get_mut(&key).expect("the caller has it").health;
        health.checked_at = Some(facts.now);
        let since = match &health.latest {
            Some((found, since)) if is_same(found, &current) => *since,
            _ => facts.now,
        };
        health.latest = Some((current.clone(), since));
        let is_logged = health.logged.as_ref().is_some_and(|logged| is_same(logged, &current));
        if !is_logged && facts.now.since(since) >= LOG_DELAY_MS {
            health.logged = Some(current.clone());
            let level = if current.would_succeed { Level::Notice } else { Level::Warning };
            self.log(level, current.text);
        }
    }
}
