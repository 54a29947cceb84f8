//! The data for the replies to SENTINEL MASTERS, REPLICAS, SENTINELS and INFO-CACHE, and for INFO.
//!
//! The fields of an instance are in the same order as in Redis, because some clients read them by position.
//!
//! Counterpart in C Redis: `addReplySentinelRedisInstance`, `sentinelInfoCommand`.

use redstart_base::millis::Millis;

use super::core::{Facts, Sentinel};
use super::fail_point::FailPoint;
use super::failover::Failover;
use super::instance::{Master, Peer, Reconf, Replica, Role, Server};
use super::instance_link::InstanceLink;

#[derive(Clone, Copy, Debug)]
pub enum Instance<'a> {
    Master(&'a Master),
    Replica(&'a Replica),
    Peer(&'a Peer),
}

/// The age in milliseconds and the text of a cached INFO reply.
pub type CachedInfo<'a> = (i64, Option<&'a [u8]>);

pub type Fields = Vec<(&'static str, String)>;

/// The line for one master in the `sentinel` section of INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub name: String,
    /// `ok`, `sdown` or `odown`.
    pub status: &'static str,
    /// The master's address, such as `10.0.0.1:6379`.
    pub address: String,
    pub replicas: usize,
    /// The number of known sentinels, including this one.
    pub sentinels: usize,
    /// How many of the replicas and sentinels are not down.
    pub reachable_replicas: usize,
    pub reachable_sentinels: usize,
}

impl Sentinel {
    pub fn masters(&self) -> impl Iterator<Item = &Master> {
        self.masters.values()
    }

    pub fn master(&self, name: &str) -> Option<&Master> {
        self.find_master(name).map(|key| &self.masters[&key])
    }

    /// Returns the replicas of a master, except those configured with `replica-announced no`.
    pub fn replicas(&self, name: &str) -> Option<impl Iterator<Item = &Replica>> {
        let all = self.master(name)?.replicas.values();
        Some(all.filter(|replica| replica.server.info.is_announced))
    }

    pub fn peers(&self, name: &str) -> Option<impl Iterator<Item = &Peer>> {
        Some(self.master(name)?.peers.values())
    }

    /// Returns the host and port for SENTINEL GET-MASTER-ADDR-BY-NAME.
    pub fn master_address(&self, name: &str) -> Option<(String, u16)> {
        let master = self.master(name)?;
        let address = match master.failover().and_then(|failover| failover.promoted) {
            Some(selected) if self.fails_at(FailPoint::AdvertisesBeforePromotion) => {
                &master.replicas.get(&selected)?.server.address
            }
            _ => master.current_address(),
        };
        Some((self.display_host(address).into_owned(), address.port))
    }

    pub fn summaries(&self) -> Vec<Summary> {
        let summary = |master: &Master| Summary {
            name: master.name.clone(),
            status: match (master.odown_since, master.server.down_since) {
                (Some(_), _) => "odown",
                (None, Some(_)) => "sdown",
                (None, None) => "ok",
            },
            address: format!("{}:{}", self.display_host(&master.server.address), master.server.address.port),
            replicas: master.replicas.len(),
            sentinels: master.peers.len() + 1,
            reachable_replicas: master.replicas.values().filter(|replica| replica.server.down_since.is_none()).count(),
            reachable_sentinels: master.peers.values().filter(|peer| peer.down_since.is_none()).count() + 1,
        };
        self.masters.values().map(summary).collect()
    }

    /// Returns the data for SENTINEL INFO-CACHE: the last INFO reply of the master and then of each replica, with its
    /// age.
    pub fn infos(&self, facts: &Facts, name: &str) -> Option<Vec<CachedInfo<'_>>> {
        let master = self.master(name)?;
        let replicas = master.replicas.values().map(|replica| &replica.server);
        let info = |server: &Server| server.info_at.map(|at| facts.now.since(at));
        let all = [&master.server].into_iter().chain(replicas);
        Some(all.map(|server| (info(server).unwrap_or(0), info(server).map(|_| server.raw_info.as_slice()))).collect())
    }

    pub fn describe<'a>(&self, facts: &Facts, instance: Instance<'a>) -> Fields {
        let age = |at: Option<Millis>| at.map_or(0, |at| facts.now.since(at)).to_string();
        let server_fields = |server: &'a Server, name: String| {
            let id = server.info.run_id.clone().unwrap_or_default();
            (name, &server.address, id, server.instance_link, server.down_since)
        };
        let (name, address, run_id, link, down_since) = match instance {
            Instance::Master(master) => server_fields(&master.server, master.name.clone()),
            Instance::Replica(replica) => server_fields(&replica.server, self.display_address(&replica.server.address)),
            Instance::Peer(peer) => {
                (peer.id.clone(), &peer.address, peer.id.clone(), peer.instance_link, peer.down_since)
            }
        };
        let link = &self.instance_links[&link];
        let master = match instance {
            Instance::Master(master) => Some(master),
            _ => None,
        };
        let mut fields = vec![
            ("name", name),
            ("ip", self.display_host(address).into_owned()),
            ("port", address.port.to_string()),
            ("runid", run_id),
            ("flags", self.flags(instance, link).join(",")),
            ("link-pending-commands", link.pending_requests.len().to_string()),
            ("link-refcount", link.users.len().to_string()),
        ];
        if let Some(failover) = master.and_then(|master| master.failover.as_ref()) {
            fields.push(("failover-state", failover.state.name().to_string()));
        }
        fields.push(("last-ping-sent", age(link.ping_since)));
        fields.push(("last-ok-ping-reply", age(Some(link.available_at))));
        fields.push(("last-ping-reply", age(Some(link.answered_at))));
        if down_since.is_some() {
            fields.push(("s-down-time", age(down_since)));
        }
        if let Some(since) = master.and_then(|master| master.odown_since) {
            fields.push(("o-down-time", age(Some(since))));
        }
        fields.push(("down-after-milliseconds", self.down_after(instance).to_string()));
        match instance {
            Instance::Master(master) => {
                fields.extend(role_fields(&master.server, age));
                fields.extend(master_fields(master));
                fields.push(("lease", self.lease_status(master)));
            }
            Instance::Replica(replica) => {
                fields.extend(role_fields(&replica.server, age));
                fields.extend(replica_fields(&replica.server));
            }
            Instance::Peer(peer) => {
                fields.push(("last-hello-message", age(Some(peer.hello_received_at))));
                fields.push(("voted-leader", peer.vote.leader.clone().unwrap_or("?".to_string())));
                fields.push(("voted-leader-epoch", peer.vote.epoch.to_string()));
            }
        }
        fields
    }

    fn down_after(&self, instance: Instance<'_>) -> i64 {
        let has = |master: &&Master| match instance {
            Instance::Master(it) => it.name == master.name,
            Instance::Replica(it) => master.replicas.contains_key(&it.key),
            Instance::Peer(it) => master.peers.values().any(|peer| std::ptr::eq(peer, it)),
        };
        self.masters.values().find(has).map_or(self.times.default_down_after, |master| master.config.down_after)
    }

    fn flags(&self, instance: Instance<'_>, link: &InstanceLink) -> Vec<&'static str> {
        let mut flags = Vec::new();
        let mut add = |is: bool, name| flags.extend(is.then_some(name));
        let is_disconnected = !link.is_up();
        match instance {
            Instance::Master(master) => {
                let failover = master.failover.as_ref();
                add(master.server.down_since.is_some(), "s_down");
                add(master.odown_since.is_some(), "o_down");
                add(true, "master");
                add(is_disconnected, "disconnected");
                add(failover.is_some(), "failover_in_progress");
                add(failover.is_some_and(Failover::is_forced), "force_failover");
                add(master.server.is_script_killed, "script_kill_sent");
            }
            Instance::Replica(replica) => {
                let promoted = self.masters.values().filter_map(|master| master.failover.as_ref()?.promoted);
                add(replica.server.down_since.is_some(), "s_down");
                add(true, "slave");
                add(is_disconnected, "disconnected");
                add(promoted.into_iter().any(|key| key == replica.key), "promoted");
                add(matches!(replica.reconf, Some(Reconf::Sent { .. })), "reconf_sent");
                add(replica.reconf == Some(Reconf::InProgress), "reconf_inprog");
                add(replica.reconf == Some(Reconf::Done), "reconf_done");
                add(replica.server.is_script_killed, "script_kill_sent");
            }
            Instance::Peer(peer) => {
                add(peer.down_since.is_some(), "s_down");
                add(true, "sentinel");
                add(is_disconnected, "disconnected");
                add(peer.sees_master_down, "master_down");
            }
        }
        flags
    }
}

fn role_fields(server: &Server, age: impl Fn(Option<Millis>) -> String) -> Fields {
    vec![
        ("info-refresh", age(server.info_at)),
        ("role-reported", server.role.name().to_string()),
        ("role-reported-time", age(Some(server.role_since))),
    ]
}

fn master_fields(master: &Master) -> Fields {
    let config = &master.config;
    let mut fields = vec![
        ("config-epoch", master.config_epoch.to_string()),
        ("num-slaves", master.replicas.len().to_string()),
        ("num-other-sentinels", master.peers.len().to_string()),
        ("quorum", config.quorum.to_string()),
        ("failover-timeout", config.failover_timeout.to_string()),
        ("parallel-syncs", config.parallel_syncs.to_string()),
    ];
    fields.extend(config.notification_script.clone().map(|path| ("notification-script", path)));
    fields.extend(config.client_reconfig_script.clone().map(|path| ("client-reconfig-script", path)));
    fields
}

fn replica_fields(server: &Server) -> Fields {
    let info = &server.info;
    let is_replica = server.role == Role::Replica;
    let master = info.master.clone().filter(|_| is_replica);
    let (host, port) = master.unwrap_or(("?".to_string(), 0));
    vec![
        ("master-link-down-time", info.link_down_ms.to_string()),
        ("master-link-status", if info.is_link_up { "ok" } else { "err" }.to_string()),
        ("master-host", host),
        ("master-port", port.to_string()),
        ("slave-priority", info.priority.to_string()),
        ("slave-repl-offset", info.offset.to_string()),
        ("replica-announced", i32::from(info.is_announced).to_string()),
    ]
}
