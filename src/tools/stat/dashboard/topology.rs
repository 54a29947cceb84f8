//! The topology of the deployment: which replica follows which master, and whether each master can be replaced.
//!
//! A cluster is described by one of its nodes, a Sentinel group by one of its sentinels, and all other servers by their
//! own INFO.
//!
//! Invariants: every monitored server appears in a group. A server that is not monitored appears if another one names
//! it. A failover counts as possible only if nothing known speaks against it. A server that rejects redis-stat is not
//! down, but is not known to be ready either. A description whose source no longer answers is marked as
//! outdated.

mod cluster;
mod replication;
mod sentinel;

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::{Value, json};

use super::sentinels::SentinelReport;
use crate::connection::Endpoint;
use crate::stat::fleet::Member;
use crate::stat::info::Info;
use crate::stat::verdicts::is_rejection;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Cluster,
    Sentinel,
    /// Servers without automatic failover, with or without replicas.
    Standalone,
}

/// Servers that fail over by the same mechanism.
#[derive(Clone, Debug)]
pub struct Group {
    pub kind: Kind,
    /// For a Sentinel group, the name of the master.
    pub name: Option<String>,
    pub shards: Vec<Shard>,
    /// The servers that belong to no shard: sentinels, cluster nodes without slots, and servers of unknown role.
    pub others: Vec<Instance>,
    pub quorum: Option<Quorum>,
    /// Whether the cluster reports that it is down.
    pub is_down: bool,
    /// If no server that describes the group answers, the time of the last description.
    pub outdated_since: Option<Instant>,
}

/// The voters or sentinels that decide on a failover.
#[derive(Clone, Copy, Debug)]
pub struct Quorum {
    pub total: usize,
    pub reachable: usize,
    pub needed: usize,
}

/// A master and its replicas.
#[derive(Clone, Debug)]
pub struct Shard {
    /// The first and last slot of each range, in a cluster.
    pub slots: Vec<(u32, u32)>,
    pub master: Instance,
    pub replicas: Vec<Instance>,
    pub failover: Failover,
}

/// Whether a master would be replaced if it failed now. Each variant holds the explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failover {
    Ready(String),
    /// The master is down, and a replica is expected to take over.
    Pending(String),
    Blocked(String),
    /// Nothing is set up to replace the master.
    Manual(String),
    /// redis-stat cannot query the servers that would know.
    Unknown(String),
}

#[derive(Clone, Debug, Default)]
pub struct Instance {
    /// The name of the monitored server, or else the address that other servers report.
    pub name: String,
    pub is_monitored: bool,
    /// Whether the server answers redis-stat or, if it is not monitored, the servers that report it.
    pub is_up: bool,
    /// Whether the server answers redis-stat only with an error, for example because of a wrong password.
    pub rejects: bool,
    /// Whether the server is not monitored, and no server that reports it answers. `is_up` then means nothing.
    pub is_unknown: bool,
    /// Whether the servers that would start a failover suspect this server or have marked it as failed.
    pub is_failed: bool,
    pub is_voter: bool,
    /// For a replica of another replica, the name of that replica.
    pub follows: Option<String>,
    /// Why the server cannot take part in a failover, as a predicate: "is in a full sync".
    pub obstacle: Option<&'static str>,
}

/// Returns the groups that the monitored servers and the sentinels describe.
pub fn groups(members: &[Member], sentinels: &[(&str, &SentinelReport)]) -> Vec<Group> {
    let mut groups = cluster::groups(members);
    groups.extend(sentinel::groups(members, sentinels));
    let placed: BTreeSet<&str> = groups.iter().flat_map(Group::instances).map(|server| server.name.as_str()).collect();
    let rest: Vec<&Member> = members.iter().filter(|member| !placed.contains(member.name.as_str())).collect();
    groups.extend((!rest.is_empty()).then(|| replication::group(&rest)));
    groups
}

impl Group {
    pub fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.shards.iter().flat_map(|shard| std::iter::once(&shard.master).chain(&shard.replicas)).chain(&self.others)
    }

    pub fn json(&self) -> Value {
        let quorum =
            |Quorum { total, reachable, needed }| json!({ "total": total, "reachable": reachable, "needed": needed });
        json!({
            "kind": match self.kind {
                Kind::Cluster => "cluster",
                Kind::Sentinel => "sentinel",
                Kind::Standalone => "standalone",
            },
            "name": self.name,
            "quorum": self.quorum.filter(|_| self.outdated_since.is_none()).map(quorum),
            "outdated_seconds": self.outdated_since.map(|at| at.elapsed().as_secs_f64()),
            "shards": self.shards.iter().map(Shard::json).collect::<Vec<_>>(),
            "others": self.others.iter().map(Instance::json).collect::<Vec<_>>(),
        })
    }
}

impl Shard {
    fn json(&self) -> Value {
        let (state, reason) = match &self.failover {
            Failover::Ready(reason) => ("ready", reason),
            Failover::Pending(reason) => ("pending", reason),
            Failover::Blocked(reason) => ("blocked", reason),
            Failover::Manual(reason) => ("manual", reason),
            Failover::Unknown(reason) => ("unknown", reason),
        };
        json!({
            "slots": self.slots,
            "master": self.master.json(),
            "replicas": self.replicas.iter().map(Instance::json).collect::<Vec<_>>(),
            "failover": { "state": state, "reason": reason },
        })
    }
}

impl Failover {
    /// Decides on an automatic failover. `votes` is the number of `voters` that could vote for it.
    fn automatic(master: &Instance, replicas: &[Instance], votes: usize, needed: usize, voters: &str) -> Failover {
        let candidates: Vec<&Instance> = replicas.iter().filter(|replica| replica.obstacle.is_none()).collect();
        // Only a replica itself reports whether it has synced.
        let (rejecting, candidates): (Vec<&Instance>, Vec<&Instance>) =
            candidates.into_iter().partition(|replica| replica.rejects);
        let successor = match (&candidates[..], replicas) {
            (_, []) => return Failover::Blocked("no replica follows this master".to_owned()),
            ([], _) if rejecting.is_empty() => {
                let reason = |replica: &Instance| Some(format!("{} {}", replica.name, replica.obstacle?));
                return Failover::Blocked(replicas.iter().filter_map(reason).collect::<Vec<_>>().join("; "));
            }
            ([only], _) => only.name.clone(),
            (several, _) => format!("one of {} replicas", several.len()),
        };
        if votes < needed {
            Failover::Blocked(format!("{needed} {voters} must agree, but only {votes} could vote"))
        } else if candidates.is_empty() {
            let reason = |replica: &&Instance| format!("{} rejects redis-stat, and may not have synced", replica.name);
            Failover::Unknown(rejecting.iter().map(reason).collect::<Vec<_>>().join("; "))
        } else if master.obstacle.is_none() {
            Failover::Ready(format!("{successor} can take over"))
        } else if master.is_failed {
            Failover::Pending(format!("{successor} is expected to take over"))
        } else {
            Failover::Pending(format!("{successor} takes over if the {voters} cannot reach the master either"))
        }
    }
}

impl Instance {
    /// Describes the server at `address`. `is_failed` is the opinion of the server that reports it.
    fn new(address: String, member: Option<&Member>, is_failed: bool) -> Instance {
        let rejects = member.and_then(|member| member.error.as_ref()).is_some_and(|(why, _)| is_rejection(why));
        let is_up = member.map_or(!is_failed, |member| member.current().is_some() || rejects);
        Instance {
            name: member.map_or(address, |member| member.name.clone()),
            is_monitored: member.is_some(),
            is_up,
            rejects,
            is_failed,
            obstacle: if is_up { is_failed.then_some("is marked as failed") } else { Some("does not answer") },
            ..Instance::default()
        }
    }

    fn of(member: &Member) -> Instance {
        Instance::new(String::new(), Some(member), false)
    }

    /// Discards the opinion of the server that reports this one, unless that opinion `is_current`.
    fn with_current_report(self, is_current: bool) -> Instance {
        if is_current {
            return self;
        }
        let obstacle = self.obstacle.filter(|_| self.is_monitored && !self.is_up);
        Instance { is_unknown: !self.is_monitored, obstacle, ..self }
    }

    /// Records an obstacle unless an earlier one is known.
    fn with_obstacle(self, obstacle: Option<&'static str>) -> Instance {
        Instance { obstacle: self.obstacle.or(obstacle), ..self }
    }

    fn json(&self) -> Value {
        json!({
            "name": self.name,
            "is_monitored": self.is_monitored,
            "is_up": self.is_up,
            "rejects": self.rejects,
            "is_unknown": self.is_unknown,
            "is_voter": self.is_voter,
            "follows": self.follows,
            "obstacle": self.obstacle,
        })
    }
}

/// Returns why a replica lacks current data, according to its own INFO.
fn sync_obstacle(replica: Option<&Member>, master: &Instance) -> Option<&'static str> {
    let info = &replica?.current()?.info;
    if !info.is("master_link_status", "down") {
        None
    } else if info.is("master_sync_in_progress", "1") {
        Some("is in a full sync")
    } else if info.is("master_link_down_since_seconds", "-1") {
        Some("has not synced yet")
    } else {
        // Every replica of a failed master has lost its link.
        master.obstacle.is_none().then_some("has no link to its master")
    }
}

/// Formats an address in the same way as the name of a monitored server.
fn address(host: Option<&str>, port: Option<&str>) -> String {
    let (host, port) = (host.unwrap_or("?").to_owned(), port.and_then(|port| port.parse().ok()).unwrap_or(0));
    Endpoint::Tcp { host, port }.to_string()
}

/// Returns the last INFO of a server, even if the server no longer answers.
fn last_info(member: &Member) -> Option<&Info> {
    member.now.as_ref().map(|sample| &sample.info)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn replica_that_rejects_redis_stat_is_no_known_successor() {
        let server = |name: &str, rejects| Instance { name: name.to_owned(), rejects, ..Instance::default() };
        let failed = Instance { is_failed: true, obstacle: Some("does not answer"), ..server("m", false) };
        let replicas = [server("a", true), server("b", false)];
        for master in [server("m", false), failed] {
            let failover = |count: usize, votes| Failover::automatic(&master, &replicas[..count], votes, 2, "voters");
            assert_matches!(failover(1, 2), Failover::Unknown(why) if why.starts_with("a rejects"));
            assert_matches!(failover(1, 1), Failover::Blocked(_));
            assert_matches!(failover(2, 2), Failover::Ready(why) | Failover::Pending(why) if why.starts_with("b "));
        }
    }
}
