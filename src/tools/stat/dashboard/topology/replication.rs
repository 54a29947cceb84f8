//! The topology of servers without a cluster or sentinels, from INFO.
//!
//! Invariants: a replica of a replica belongs to the shard of the master at the top of the chain. Replicas that follow
//! each other in a circle form one shard.

use std::collections::BTreeMap;

use super::{Failover, Group, Instance, Kind, Shard, address, last_info, sync_obstacle};
use crate::stat::fleet::Member;
use crate::stat::info::{Info, part};

/// A server that has reported its role.
struct Known<'a> {
    member: &'a Member,
    info: &'a Info,
    /// For a replica, the name or address of its master.
    master: Option<String>,
}

pub fn group(members: &[&Member]) -> Group {
    let with_role = |member: &Member| last_info(member).is_some_and(|info| info.text("role").is_some());
    let (servers, others): (Vec<&Member>, Vec<&Member>) = members.iter().partition(|member| with_role(member));
    let known = servers.iter().filter_map(|&member| {
        let info = last_info(member)?;
        Some(Known { member, info, master: info.is("role", "slave").then(|| master_name(member, info, members)) })
    });
    let known: Vec<Known<'_>> = known.collect();
    let mut by_root: BTreeMap<&str, Vec<&Known<'_>>> = BTreeMap::new();
    for server in &known {
        by_root.entry(root(server, &known)).or_default().push(server);
    }
    let shards = by_root.iter().map(|(root, servers)| shard(root, servers, members)).collect();
    let others = others.into_iter().filter(|member| !by_root.contains_key(member.name.as_str()));
    let others = others.map(Instance::of).collect();
    Group { kind: Kind::Standalone, name: None, shards, others, quorum: None, is_down: false, outdated_since: None }
}

/// Returns the name of a replica's master. The replica may know a monitored master under another address; the port and
/// the replication id then identify it.
fn master_name(replica: &Member, info: &Info, members: &[&Member]) -> String {
    let address = address(info.text("master_host"), info.text("master_port"));
    if members.iter().any(|member| member.name == address) {
        return address;
    }
    let is_source = |other: &Info| {
        other.text("tcp_port") == info.text("master_port")
            && info.text("master_replid").is_some_and(|id| other.is("master_replid", id))
            && other.replicas().any(|parts| part(parts, "port") == info.text("tcp_port"))
    };
    let sources = members.iter().filter(|other| other.name != replica.name && last_info(other).is_some_and(is_source));
    sources.max_by_key(|source| source.is_master()).map_or(address, |source| source.name.clone())
}

/// Returns the name of the server at the top of a chain of replicas.
fn root<'a>(server: &'a Known<'_>, known: &'a [Known<'_>]) -> &'a str {
    let (mut name, mut chain) = (server.member.name.as_str(), Vec::new());
    while let Some(master) =
        known.iter().find(|known| known.member.name == name).and_then(|known| known.master.as_ref())
    {
        if let Some(start) = chain.iter().position(|seen| *seen == name) {
            return chain[start..].iter().copied().min().unwrap_or(name);
        }
        chain.push(name);
        name = master;
    }
    name
}

fn shard(root: &str, servers: &[&Known<'_>], members: &[&Member]) -> Shard {
    let replicas_of = |name: &str| -> Vec<&Known<'_>> {
        servers.iter().copied().filter(|server| server.master.as_deref() == Some(name)).collect()
    };
    let mut witnesses = replicas_of(root);
    witnesses.retain(|replica| replica.member.current().is_some());
    let is_linked = witnesses.iter().any(|replica| replica.info.is("master_link_status", "up"));
    let master = match members.iter().find(|member| member.name == root) {
        Some(member) => Instance::of(member),
        None => Instance::new(root.to_owned(), None, !is_linked).with_current_report(!witnesses.is_empty()),
    };
    let mut replicas = Vec::new();
    for server in servers {
        let name = &server.member.name;
        if name != root {
            let follows = server.master.clone().filter(|master| master != root);
            let replica = Instance::of(server.member).with_obstacle(sync_obstacle(Some(server.member), &master));
            replicas.push(Instance { follows, ..replica });
        }
        let follows = (name != root).then(|| name.clone());
        let unmonitored = unmonitored_replicas(server.member, &replicas_of(name));
        replicas.extend(unmonitored.into_iter().map(|replica| Instance { follows: follows.clone(), ..replica }));
    }
    let reason = if replicas.is_empty() {
        "no replica follows this master"
    } else if replicas.iter().all(|replica| replica.obstacle.is_some()) {
        "no replica is in sync"
    } else {
        "no sentinel is known, so an administrator would have to promote a replica"
    };
    let failover = if servers.iter().any(|server| server.info.is("cluster_enabled", "1")) {
        Failover::Unknown(
            "this is a cluster node, but redis-stat may not run CLUSTER INFO and CLUSTER NODES".to_owned(),
        )
    } else if servers.iter().all(|server| server.member.current().is_none()) {
        Failover::Unknown("neither this master nor a replica of it can be queried".to_owned())
    } else {
        Failover::Manual(reason.to_owned())
    };
    Shard { slots: Vec::new(), master, replicas, failover }
}

/// Returns the replicas that `master` lists, except those in `monitored`.
fn unmonitored_replicas(master: &Member, monitored: &[&Known<'_>]) -> Vec<Instance> {
    let name = |parts: &str| address(part(parts, "ip"), part(parts, "port"));
    let mut listed: Vec<&str> = master.current().iter().flat_map(|sample| sample.info.replicas()).collect();
    let renamed: Vec<_> =
        monitored.iter().filter(|replica| listed.iter().all(|parts| name(parts) != replica.member.name)).collect();
    listed.retain(|parts| monitored.iter().all(|replica| name(parts) != replica.member.name));
    // A replica that is monitored under another address accounts for one entry with its port.
    for replica in renamed {
        if let Some(at) = listed.iter().position(|parts| part(parts, "port") == replica.info.text("tcp_port")) {
            listed.remove(at);
        }
    }
    let instance = |parts: &str| {
        let is_syncing = part(parts, "state") != Some("online");
        Instance::new(name(parts), None, false).with_obstacle(is_syncing.then_some("is in a full sync"))
    };
    listed.into_iter().map(instance).collect()
}
