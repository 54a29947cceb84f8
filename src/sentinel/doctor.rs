//! SENTINEL DOCTOR: whether a failover would succeed now, and if not, why.
//!
//! Detects problems before a master fails, and logs when the diagnosis changes.
//!
//! Invariants: the diagnosis uses the same checks as a real failover.

use super::core::{Facts, Level, Refusal, Sentinel};
use super::instance::{Key, Master, Role};
use crate::base::millis::Millis;

/// How long a SENTINEL DOCTOR diagnosis must stay the same before it is logged. The delay hides the failures that every
/// check reports briefly at startup.
const LOG_DELAY_MS: i64 = 5_000;
const PERIOD_MS: i64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    pub would_succeed: bool,
    pub text: String,
}

/// The latest SENTINEL DOCTOR diagnosis of a master, and the last one that was logged.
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
            let text = format!("'{name}' is a cluster node. Its failover is handled by the cluster, not by Sentinel.");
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
            reasons.push("this sentinel was stalled and is in TILT mode".to_string());
        }
        if quorum > all {
            reasons.push(format!("the quorum is {quorum}, but only {all} sentinels are known"));
        } else if reachable < quorum.max(master.majority()) {
            let needed = quorum.max(master.majority());
            let unreachable = unreachable.join(", ");
            reasons.push(format!("{needed} of {all} sentinels are needed, but these are unreachable: {unreachable}"));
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
                format!("no replica is eligible: {}", ineligible.join(", "))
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

    /// Returns a message if the monitored master is actually a replica of another server.
    fn master_is_replica_message(&self, master: &Master) -> Option<String> {
        let server = &master.server;
        let followed = server.info.master.as_ref().filter(|_| server.role == Role::Replica);
        followed.map(|(host, port)| {
            format!("{} is itself a replica of {host}:{port}", self.display_address(&server.address))
        })
    }

    /// Returns the reply to SENTINEL DOCTOR: the diagnosis, and whether the old master would stop accepting writes
    /// after a failover.
    pub fn doctor_report(&self, facts: &Facts, name: &str) -> Result<String, Refusal> {
        let mut text = self.doctor(facts, name)?.text;
        let Some(master) = self.master(name).filter(|master| !master.server.info.is_cluster_node) else {
            return Ok(text);
        };
        text += &match self.lease_status(master).strip_prefix("off: ") {
            Some(why) => format!(
                "\n\
                 The old master would accept writes until it learns of the failover, because it has no lease: \
                 {why}."
            ),
            None => "\nThe old master would stop accepting writes, because it has a lease.".to_string(),
        };
        let best = self.select_replica(facts, master).map(|replica| &master.replicas[&replica]);
        if let Some(message) = self.master_is_replica_message(master).filter(|_| best.is_some()) {
            text += &format!("\n{message}: monitor that server instead.");
        }
        if self.is_tied(facts, master) {
            text += &format!(
                "\n\
                 Other sentinels report a different master in the same epoch, and neither has a majority. Run \
                 'SENTINEL FAILOVER {name}' on one side to resolve the conflict. Writes that only the other \
                 master has will be lost."
            );
        }
        if let Some(best) = best.filter(|best| best.lacks_leases) {
            let best = self.display_address(&best.server.address);
            text += &format!(
                "\n\
                 {best} does not support leases, so it would accept writes immediately after its promotion and \
                 have no lease."
            );
        }
        Ok(text)
    }

    /// Logs a master's SENTINEL DOCTOR diagnosis once it has changed and then stayed the same for `LOG_DELAY_MS`. A
    /// change in which replica would be promoted is ignored, because it happens all the time.
    pub(super) fn check_health(&mut self, facts: &Facts, key: Key) {
        let health = &self.masters[&key].health;
        if health.checked_at.is_some_and(|at| facts.now.since(at) < PERIOD_MS) {
            return;
        }
        let current = self.diagnose(facts, &self.masters[&key]);
        let is_same = |a: &Diagnosis, b: &Diagnosis| a.would_succeed && b.would_succeed || a == b;
        let health = &mut self.masters.get_mut(&key).expect("master exists").health;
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
