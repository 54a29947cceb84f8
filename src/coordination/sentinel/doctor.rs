//! SENTINEL DOCTOR: whether a failover would succeed now, and if not, why.
//!
//! Detects problems before a master fails, and logs when the diagnosis changes.
//!
//! Invariants: the diagnosis uses the same checks as a real failover.

use redstart_base::millis::Millis;

use super::core::{Facts, Level, Refusal, Sentinel};
use super::data_gap::DataGap;
use super::instance::{InstanceId, Key, Master, Peer, Role, Server};
use super::instance_link::Rejection;
use super::recency::{DataOrigin, data_origin};
use super::settings::LeaseMode;

/// How long a SENTINEL DOCTOR diagnosis must stay the same before it is logged. The delay hides the failures that every
/// check reports briefly at startup.
const LOG_DELAY_MS: i64 = 5_000;
const PERIOD_MS: i64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// True if a failover would take place, and the promoted replica is known to have the master's data.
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
        let key = self.find_master(name).ok_or_else(|| Refusal("ERR No such master with that name".to_string()))?;
        Ok(self.diagnose(facts, key))
    }

    fn diagnose(&self, facts: &Facts, key: Key) -> Diagnosis {
        let master = &self.masters[&key];
        if master.server.info.is_cluster_node {
            let name = &master.name;
            let text = format!("'{name}' is a cluster node. Its failover is handled by the cluster, not by Sentinel.");
            return Diagnosis { would_succeed: false, text };
        }
        let mut reasons = Vec::new();
        if self.tilt_since.is_some() {
            reasons.push("this sentinel was stalled and is in TILT mode".to_string());
        }
        reasons.extend(self.lack_of_votes(master));
        let is_recent = |at: Millis| facts.now.since(at) < self.times.publish_period * 3;
        if let Some((duplicate, _)) = self.duplicate_id.as_ref().filter(|(_, at)| is_recent(*at)) {
            reasons.push(format!("the sentinel at {duplicate} has the same id as this one"));
        }
        let election = master.is_ack_group().then(|| self.predict_election(facts, key, true));
        let best = match &election {
            Some(Ok(InstanceId::Replica(_, replica))) => Some(*replica),
            Some(_) => None,
            None => self.select_replica(facts, master),
        };
        if let Some(Err(why)) = &election {
            reasons.push(format!("it could lose acknowledged writes (min-replicas-to-ack): {why}"));
        } else if best.is_none() {
            reasons.extend(self.master_is_replica_message(master));
            reasons.push(self.lack_of_replicas(facts, master));
        }
        let (would_succeed, result) = match best.filter(|_| reasons.is_empty()) {
            Some(best) => {
                let best = &master.replicas[&best].server;
                let address = self.display_address(&best.address);
                match self.loss_risk(master, best).filter(|_| election.is_none()) {
                    Some(gap) => (false, format!("could lose data: {address} would take over, but it {gap}")),
                    None => (true, format!("would succeed: {address} would take over")),
                }
            }
            None => (false, format!("would not succeed: {}", reasons.join("; "))),
        };
        let mut text = format!("A failover of '{}' {result}.", master.name);
        if election.is_none() && best.is_none() {
            text.extend(self.forcing_advice(facts, master).map(|advice| format!(" {advice}")));
        }
        if master.has_members()
            && let Some(warning) = self.write_outage_warning(facts, key)
        {
            text += &format!(" {warning}");
        }
        if matches!(election, Some(Err(_))) && master.has_members() {
            text += &format!(" {}", self.election_advice(facts, key));
        }
        if !self.may_vote() {
            text += " This sentinel does not vote, because it cannot write its configuration file.";
        }
        text.extend(self.instances_of(key).filter_map(|it| self.instance_problem(it)).map(|it| format!(" {it}.")));
        Diagnosis { would_succeed, text }
    }

    /// Returns why an automatic failover finds no replica to promote.
    pub(super) fn lack_of_replicas(&self, facts: &Facts, master: &Master) -> String {
        let ineligible = master.replicas.values().filter_map(|replica| {
            let gap = || self.excluding_gap(master, &replica.server).map(DataGap::text);
            let why = self.ineligible_reason(facts, master, replica).or_else(gap)?;
            Some(format!("{} {why}", self.display_address(&replica.server.address)))
        });
        match ineligible.collect::<Vec<_>>().join(", ") {
            list if list.is_empty() => "no replica is known".to_string(),
            list => format!("no replica is eligible: {list}"),
        }
    }

    /// Returns what an administrator can do if only incomplete data keeps a replica from being promoted.
    pub(super) fn forcing_advice(&self, facts: &Facts, master: &Master) -> Option<String> {
        let replica = &master.replicas[&self.select_forced_replica(facts, master)?];
        let first = match master.server.down_since {
            Some(_) => "Start the master again. If it cannot return,".to_string(),
            None => format!("{}If the master fails before a sync,", self.repair_advice(master, &replica.server)),
        };
        let (name, address) = (&master.name, self.display_address(&replica.server.address));
        Some(format!("{first} 'SENTINEL FAILOVER {name}' promotes {address}, and the data that it lacks is lost."))
    }

    /// Returns how to repair a replica that has skipped a command. Any other gap closes when the replica reconnects.
    fn repair_advice(&self, master: &Master, replica: &Server) -> String {
        if !replica.info.has_skipped || master.server.down_since.is_some() {
            return String::new();
        }
        let (address, own) = (self.display_address(&replica.address), &master.server.address);
        let (host, port) = (self.display_host(own), own.port);
        format!("To force a full sync, send {address} 'REPLICAOF NO ONE' and then 'REPLICAOF {host} {port}'. ")
    }

    /// Returns a line for each replica that an automatic failover passes over because of its data.
    fn excluded_replicas(&self, master: &Master) -> impl Iterator<Item = String> {
        master.replicas.values().filter(|it| it.server.info_at.is_some()).filter_map(move |replica| {
            let why = self.excluding_gap(master, &replica.server)?.text();
            let (address, advice) =
                (self.display_address(&replica.server.address), self.repair_advice(master, &replica.server));
            Some(format!("\n{address} is not eligible, because it {why}. {advice}").trim_end().to_string())
        })
    }

    /// Returns a master, its replicas and its other sentinels.
    fn instances_of(&self, key: Key) -> impl Iterator<Item = InstanceId> {
        let master = &self.masters[&key];
        let replicas = master.replicas.keys().map(move |replica| InstanceId::Replica(key, *replica));
        let peers = master.peers.keys().map(move |peer| InstanceId::Peer(key, *peer));
        [InstanceId::Master(key)].into_iter().chain(replicas).chain(peers)
    }

    /// Returns what an administrator can do if the servers could not elect a master.
    fn election_advice(&self, facts: &Facts, key: Key) -> String {
        match self.masters[&key].server.down_since {
            Some(_) => self.recovery_advice(facts, key),
            None => "If a replica is gone for good, run 'REPLICAOF FORGET ABSENT' on the master.".to_owned(),
        }
    }

    /// Returns a message if too few sentinels could vote in an election.
    fn lack_of_votes(&self, master: &Master) -> Option<String> {
        let (all, quorum) = (master.peers.len() + 1, master.config.quorum as usize);
        if quorum > all {
            return Some(format!("the quorum is {quorum}, but only {all} sentinels are known"));
        }
        let (down, up): (Vec<&Peer>, Vec<&Peer>) = master.peers.values().partition(|peer| peer.down_since.is_some());
        let withholding = up.iter().filter(|peer| self.instance_links[&peer.instance_link].withholds_votes).count()
            + usize::from(!self.may_vote());
        let needed = quorum.max(master.majority());
        if all - down.len() - withholding >= needed {
            return None;
        }
        let mut causes = Vec::new();
        if withholding > 0 {
            causes.push(format!("{withholding} cannot vote"));
        }
        if !down.is_empty() {
            let addresses: Vec<String> = down.iter().map(|peer| self.display_address(&peer.address)).collect();
            causes.push(format!("these are unreachable: {}", addresses.join(", ")));
        }
        Some(format!("{needed} of {all} sentinels are needed, but {}", causes.join(" and ")))
    }

    /// Returns the reason why a replica may lack more than the master's last writes, if there is one.
    fn loss_risk(&self, master: &Master, replica: &Server) -> Option<&'static str> {
        let server = &master.server;
        if let Some(gap) = self.data_gap(master, replica) {
            Some(gap.text())
        } else if server.down_since.is_none() && self.is_up(server) {
            (server.role == Role::Master && !replica.info.is_link_up).then_some("is not connected to the master")
        } else {
            (data_origin(server, replica) != DataOrigin::Synced).then_some("has not synced with the master")
        }
    }

    /// Returns a sentence with advice if an instance rejects this sentinel, does not vote or is outside the group.
    fn instance_problem(&self, instance: InstanceId) -> Option<String> {
        let link = &self.instance_links[&self.instance_link_of(instance)?];
        let (user, password) = match instance {
            InstanceId::Peer(..) => ("sentinel-user", "sentinel-pass"),
            _ => ("auth-user", "auth-pass"),
        };
        let problem = match &link.rejection {
            Some(Rejection::Password) if self.credentials(instance).1.is_none() => {
                format!("asks for a password: set '{password}'")
            }
            Some(Rejection::Password) => format!("rejects the password: check '{password}' and '{user}'"),
            Some(Rejection::Permission) => format!("does not permit PING: check '{password}' and the ACL of '{user}'"),
            Some(Rejection::Tls(why)) => format!("cannot be reached over TLS: {why}"),
            None if link.withholds_votes && link.is_up() => {
                "does not vote, because it cannot write its configuration file".to_string()
            }
            None => return self.server(instance)?.advice.clone().filter(|_| link.is_up()),
        };
        Some(format!("{} {problem}", self.display_address(self.address_of(instance)?)))
    }

    /// Returns a message if the monitored master is actually a replica of another server.
    fn master_is_replica_message(&self, master: &Master) -> Option<String> {
        let server = &master.server;
        let followed = server.info.master.as_ref().filter(|_| server.role == Role::Replica);
        followed.map(|(host, port)| {
            format!("{} is itself a replica of {host}:{port}", self.display_address(&server.address))
        })
    }

    /// Returns the reply to SENTINEL DOCTOR: the diagnosis and, with fencing, whether the old master would stop
    /// accepting writes after a failover.
    pub fn doctor_report(&self, facts: &Facts, name: &str) -> Result<String, Refusal> {
        let mut text = self.doctor(facts, name)?.text;
        let Some(master) = self.master(name).filter(|master| !master.server.info.is_cluster_node) else {
            return Ok(text);
        };
        let guarantee = self.find_master(name).and_then(|key| self.guarantee_report(key));
        text += &match self.lease_status(master).strip_prefix("off: ") {
            None if master.awaits_lease() => format!(
                "\n\
                 The master has no lease, because too few sentinels grant it. It rejects writes while a replica is \
                 unreachable. Start the missing sentinels. If you cannot, check that no replica has become a master, \
                 and run 'FAILOVER LEASE OFF' on the master.{}",
                guarantee.map(|it| format!("\n{it}")).unwrap_or_default()
            ),
            _ if guarantee.is_some() => format!("\n{}", guarantee.unwrap_or_default()),
            _ if !master.is_lease_noteworthy() => String::new(),
            Some(why) => format!(
                "\n\
                 The old master would accept writes until it learns of the failover, because it has no lease: \
                 {why}."
            ),
            None => "\nThe old master would stop accepting writes, because it has a lease.".to_string(),
        };
        let instances = self.find_master(name).into_iter().flat_map(|key| self.instances_of(key));
        text.extend(instances.filter_map(|instance| self.denial_report(instance)).map(|it| format!("\n{it}")));
        let best = self.select_replica(facts, master).map(|replica| &master.replicas[&replica]);
        if best.is_some() && !master.is_ack_group() {
            text.extend(self.excluded_replicas(master));
        }
        if let Some(message) = self.master_is_replica_message(master).filter(|_| best.is_some()) {
            let advice = if self.upstream_address(master).is_some() { ": monitor that server instead" } else { "" };
            text += &format!("\n{message}{advice}.");
        }
        if self.is_tied(facts, master) {
            text += &format!(
                "\n\
                 Other sentinels report a different master in the same epoch, and neither has a majority. Run \
                 'SENTINEL FAILOVER {name}' on one side to resolve the conflict. Writes that only the other \
                 master has will be lost."
            );
        }
        if let Some(best) = best.filter(|best| master.config.lease == LeaseMode::Yes && best.lacks_leases) {
            let best = self.display_address(&best.server.address);
            text += &format!(
                "\n\
                 {best} does not support leases, so it would accept writes immediately after its promotion and \
                 have no lease."
            );
        }
        for server in [&master.server].into_iter().chain(master.replicas.values().map(|replica| &replica.server)) {
            if let Some(path) = &server.info.presync_copy {
                let address = self.display_address(&server.address);
                text += &format!(
                    "\n\
                     {address} keeps the data that a full sync replaced in {path}. If keys are missing, run the \
                     commands in its log."
                );
            }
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
        let current = self.diagnose(facts, key);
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
