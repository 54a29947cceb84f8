//! What a sentinel reports about its group, and the choice of a server if an administrator forces a promotion.

use std::cmp::Reverse;

use super::lineage::Relation;
use crate::repl::group::{DataRank, Outage, outage_without};
use crate::sentinel::core::{Facts, Level, Sentinel};
use crate::sentinel::instance::{InstanceId, Key, Server};

/// A reachable server of the group.
struct RankedServer<'a> {
    rank: DataRank,
    instance: InstanceId,
    server: &'a Server,
}

impl Sentinel {
    /// Returns the reachable servers of the group, beginning with the one that probably has the newest data.
    fn servers_by_data(&self, facts: &Facts, key: Key) -> Vec<RankedServer<'_>> {
        let master = &self.masters[&key];
        let has_master = self.is_reachable(facts, &master.server) && master.server.down_since.is_none();
        let mut ranked = Vec::new();
        for (instance, server) in master.servers(key).filter(|(_, server)| self.is_reachable(facts, server)) {
            let Some(report) = &server.info.ack_report else { continue };
            // An administrator may just have replaced a master that does not answer by promoting this server.
            let is_forced = report.record.is_lone_master() && !server.info.ack_rejects_writes;
            let rank = match master.relation(server) {
                Relation::OtherGroup => continue,
                Relation::DetachedCopy if has_master || server.info.is_link_up => continue,
                Relation::DetachedCopy if !is_forced => DataRank::without_term(server.info.keys),
                _ => DataRank::new(report, server.info.keys),
            };
            ranked.push(RankedServer { rank, instance, server });
        }
        ranked.sort_by_key(|RankedServer { rank, instance, server }| {
            (Reverse(*rank), *instance != InstanceId::Master(key), server.info.priority == 0, server.info.priority)
        });
        ranked
    }

    /// Returns the reachable servers that may have the newest data.
    fn newest_servers(&self, facts: &Facts, key: Key) -> Vec<RankedServer<'_>> {
        let mut ranked = self.servers_by_data(facts, key).into_iter().filter(|it| it.rank.has_data);
        let Some(first) = ranked.next() else { return Vec::new() };
        let best = first.rank;
        [first].into_iter().chain(ranked.filter(|it| it.rank.may_be_ahead_of(best))).collect()
    }

    /// Returns true if the master is reachable, and a promotion without an election could discard data that it has.
    pub(in crate::sentinel) fn has_master_newest_data(&self, facts: &Facts, key: Key) -> bool {
        let master = &self.masters[&key];
        let server = &master.server;
        // Right after a failover or a start of this sentinel, the master has not sent its INFO yet.
        if server.info_at.is_none() || server.info.is_loading || !self.is_reachable(facts, server) {
            return self.is_up(server) && (server.down_since.is_none() || self.is_reachable(facts, server));
        }
        self.newest_servers(facts, key).iter().any(|it| it.instance == InstanceId::Master(key))
    }

    /// Returns the replica that SENTINEL FAILOVER promotes if no election is possible.
    pub(in crate::sentinel) fn replica_to_force(&self, facts: &Facts, key: Key) -> Option<Key> {
        if self.has_master_newest_data(facts, key) {
            return None;
        }
        for RankedServer { instance, server, .. } in self.servers_by_data(facts, key) {
            if let InstanceId::Replica(_, replica) = instance
                && server.info.priority != 0
            {
                return Some(replica);
            }
        }
        let master = &self.masters[&key];
        self.select_among(facts, master, |server| !master.is_foreign(server))
    }

    /// Returns the command that resumes service with the smallest loss if no election is possible, as a sentence.
    pub(in crate::sentinel) fn recovery_advice(&self, facts: &Facts, key: Key) -> String {
        let master = &self.masters[&key];
        let name = &master.name;
        if master.servers(key).any(|(_, server)| server.info.is_loading && self.is_reachable(facts, server)) {
            return "Wait until all servers have loaded their data.".to_owned();
        }
        // A forced promotion would add a second master to the one from which the monitored server replicates.
        if let Some((host, port)) = master.server.upstream()
            && self.is_reachable(facts, &master.server)
            && !master.is_foreign(&master.server)
        {
            return match self.upstream_address(master) {
                Some(_) => format!(
                    "The master is now {host}:{port}. To monitor it, run 'SENTINEL RESET {name}' on each sentinel."
                ),
                None => format!(
                    "The monitored server replicates {host}:{port}, which is not known as a master of this group. If it \
                     is the intended master, run 'SENTINEL REMOVE {name}' on each sentinel, and then SENTINEL MONITOR \
                     with that address and SENTINEL SET with your settings."
                ),
            };
        }
        let (instance, server) = match &self.newest_servers(facts, key)[..] {
            [] if master.is_foreign(&master.server) => return "Start the old members, if they exist.".to_owned(),
            [] if master.servers(key).all(|(_, server)| self.is_reachable(facts, server)) => {
                return "No server has any data. To start empty, run 'REPLICAOF NO ONE' on the master.".to_owned();
            }
            [] if self.is_reachable(facts, &master.server) => {
                return format!("Start the missing servers. If they are gone for good, run 'SENTINEL RESET {name}'.");
            }
            [] => return "Start the missing servers.".to_owned(),
            [newest] => (newest.instance, newest.server),
            several => {
                let describe = |it: &RankedServer<'_>| {
                    format!("{} ({} keys)", self.display_address(&it.server.address), it.server.info.keys)
                };
                return format!(
                    "It is unknown which of these servers has the latest writes: {}. Compare their files and logs, and \
                     stop all but the best one. This message then names the next step.",
                    several.iter().map(describe).collect::<Vec<_>>().join(", ")
                );
            }
        };
        let command = match instance {
            InstanceId::Master(_) if master.report_of(server).is_some_and(|report| report.is_leading) => {
                return "The master keeps its role. Try again when its replicas have caught up.".to_owned();
            }
            InstanceId::Master(_) => "run 'REPLICAOF NO ONE' on it".to_owned(),
            _ if server.info.priority == 0 => format!("give it a replica-priority and run 'SENTINEL FAILOVER {name}'"),
            _ => format!("run 'SENTINEL FAILOVER {name}'"),
        };
        format!(
            "Of the servers that answer, {} has the newest data ({} keys). A missing server may have more. To continue \
             with that data only, {command}.",
            self.display_address(&server.address),
            server.info.keys
        )
    }

    /// Logs the advice for a server that is outside the group. Called before the server's next INFO is stored, because the
    /// master has reported a change of its own by then.
    pub(in crate::sentinel) fn confirm_foreign_server(&mut self, instance: InstanceId) {
        let advice = self.foreign_server_advice(instance);
        let Some(server) = self.server_mut(instance).filter(|server| server.advice != advice) else { return };
        server.advice.clone_from(&advice);
        if let Some(text) = advice {
            self.log(Level::Warning, format!("{text}."));
        }
    }

    fn foreign_server_advice(&self, instance: InstanceId) -> Option<String> {
        let (server, master) = (self.server(instance)?, &self.masters[&instance.master()]);
        let follow = |to: &Server| format!("'REPLICAOF {} {}'", self.display_host(&to.address), to.address.port);
        let (reset, join) = (format!("'SENTINEL RESET {}' on each sentinel", master.name), follow(&master.server));
        let has_master = master.server.down_since.is_none() && !master.is_foreign(&master.server);
        let is_refused = has_master && master.refuses(server) && !master.is_foreign(server);
        let advice = match instance {
            InstanceId::Master(_) if master.is_foreign(server) => {
                let switch = |(host, port): &(String, u16)| format!(". That makes {host}:{port} the monitored master");
                let effect = server.upstream().map(switch).unwrap_or_default();
                format!(
                    "If you have restored or recreated this master, and the old members are gone, run {reset}{effect}"
                )
            }
            _ if !master.has_foreign_data(server) && !is_refused => return None,
            _ if !has_master => "It takes no part in the failover".to_owned(),
            _ if server.group_id() == master.group_id && server.info.master.is_none() => {
                format!("To discard its data, run {join} on it. To discard the master's, run {} there", follow(server))
            }
            _ => format!("If it belongs elsewhere, run {reset}. To discard its data instead, run {join} on it"),
        };
        let address = self.display_address(&server.address);
        Some(format!("{address} is outside the group of '{}' (min-replicas-to-ack). {advice}", master.name))
    }

    /// Returns a sentence that names the servers whose failure would stop writes, if there are any.
    pub(in crate::sentinel) fn write_outage_warning(&self, facts: &Facts, key: Key) -> Option<String> {
        let (instances, voters) = self.voters(facts, key, |_, server, _| self.is_reachable(facts, server));
        let mut critical = Vec::new();
        for (index, instance) in instances.into_iter().enumerate() {
            if outage_without(&voters, &[index]) == Some(Outage::NoWrites) {
                critical.push(self.display_address(self.address_of(instance)?));
            }
        }
        let has_excluded = self.masters[&key].replicas.values().any(|replica| replica.server.info.priority == 0);
        let advice = match has_excluded {
            true => {
                " A replica with replica-priority 0 does not count. To steer a failover, give it a high value instead."
            }
            false => "",
        };
        (!critical.is_empty()).then(|| {
            format!(
                "The failure of {} would stop writes, because too few replicas would remain for \
                 min-replicas-to-ack.{advice}",
                critical.join(" or ")
            )
        })
    }

    /// Returns the sentence of SENTINEL DOCTOR about the guarantee, if a server has `min-replicas-to-ack` set.
    pub(in crate::sentinel) fn guarantee_report(&self, key: Key) -> Option<String> {
        let master = self.masters.get(&key).filter(|master| master.has_ack_reports())?;
        let known = master.servers(key).filter(|(_, it)| it.info_at.is_some() && it.down_since.is_none());
        let problems = known.filter_map(|(_, server)| {
            let address = self.display_address(&server.address);
            match &server.info.ack_report {
                None => Some(format!("{address} is a Redis or Valkey server or does not have the directive")),
                Some(_) if master.is_foreign(server) => Some(format!("{address} is not in the master's group")),
                Some(_) => server.info.ack_problem.as_ref().map(|problem| format!("{address} says: {problem}")),
            }
        });
        let peers = master.peers.values().filter(|peer| peer.holds_elections == Some(false)).map(|peer| {
            format!(
                "the sentinel at {} would promote a replica without an election",
                self.display_address(&peer.address)
            )
        });
        let mut reasons: Vec<String> = problems.chain(peers).collect();
        if master.server.down_since.is_some() {
            reasons.push("the master is down or waits for an election".to_owned());
        }
        Some(match reasons.is_empty() {
            true => "The guarantee of min-replicas-to-ack holds: a failover loses no acknowledged write.".to_owned(),
            false => format!("The guarantee of min-replicas-to-ack needs attention: {}.", reasons.join("; ")),
        })
    }
}
