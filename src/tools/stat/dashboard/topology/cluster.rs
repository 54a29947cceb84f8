//! The topology of clusters, from CLUSTER NODES.
//!
//! Invariants: each cluster is described by the node that knows the latest change of a slot's owner, so a master that
//! returns with an outdated configuration does not undo a failover.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use redstart_base::escape::without_info_separators;

use super::{Failover, Group, Instance, Kind, Quorum, Shard, sync_obstacle};
use crate::stat::fleet::Member;
use crate::stat::sample::{Cluster, Node, Sample};

/// One node's description of its cluster.
struct View<'a> {
    sample: &'a Sample,
    cluster: &'a Cluster,
    is_current: bool,
}

pub fn groups(members: &[Member]) -> Vec<Group> {
    let mut views: Vec<View<'_>> = members.iter().filter_map(View::of).collect();
    views.sort_by_cached_key(|View { cluster, is_current, .. }| {
        let epoch = cluster.masters().map(|master| master.epoch).max();
        Reverse((*is_current, epoch, cluster.info.is("cluster_state", "ok"), cluster.nodes.len()))
    });
    let mut described = BTreeSet::new();
    views.retain(|view| {
        let is_new = view.cluster.myself().is_some_and(|own| !described.contains(&own.id));
        if is_new {
            described.extend(view.cluster.nodes.iter().map(|node| node.id.clone()));
        }
        is_new
    });
    views.iter().map(|view| view.group(members)).collect()
}

impl<'a> View<'a> {
    fn of(member: &'a Member) -> Option<View<'a>> {
        let sample = member.now.as_ref()?;
        Some(View { sample, cluster: sample.cluster.as_ref()?, is_current: member.current().is_some() })
    }

    fn group(&self, members: &[Member]) -> Group {
        let by_id: BTreeMap<&str, &Member> =
            members.iter().filter_map(|member| Some((member.id.as_deref()?, member))).collect();
        // The id of a server that has never answered is unknown.
        let by_address = |node: &Node| {
            let address = node.address.to_string();
            members.iter().find(|member| member.id.is_none() && member.name == address)
        };
        let member = |node: &Node| by_id.get(node.id.as_str()).copied().or_else(|| by_address(node));
        let instance = |node: &Node| Instance {
            is_voter: match &self.sample.probes.voters {
                Some(voters) => voters.contains(&node.id),
                None => node.is("master") && node.slots > 0,
            },
            ..Instance::new(node.address.to_string(), member(node), node.has_failed())
                .with_current_report(self.is_current)
        };
        let mut nodes: Vec<&Node> = self.cluster.nodes.iter().filter(|node| !node.is("handshake")).collect();
        nodes.sort_by_cached_key(|node| (node.ranges.first().copied(), node.address.to_string()));
        let quorum = self.quorum(nodes.iter().map(|node| instance(node)));
        let mut by_master: BTreeMap<&str, Vec<&Node>> =
            self.cluster.masters().map(|master| (master.id.as_str(), Vec::new())).collect();
        let (mut masters, mut others) = (Vec::new(), Vec::new());
        for node in nodes {
            if by_master.contains_key(node.id.as_str()) {
                masters.push(node);
            } else if let Some(replicas) = node.master.as_deref().and_then(|id| by_master.get_mut(id)) {
                replicas.push(node);
            } else {
                others.push(instance(node));
            }
        }
        let shard = |node: &Node| {
            let master = instance(node);
            let replica = |replica: &&Node| {
                instance(replica)
                    .with_obstacle(sync_obstacle(member(replica), &master))
                    .with_obstacle(replica.is("nofailover").then_some("has cluster-replica-no-failover set"))
            };
            let replicas: Vec<Instance> = by_master[node.id.as_str()].iter().map(replica).collect();
            Shard {
                slots: node.ranges.clone(),
                failover: self.failover(node, &master, &replicas, quorum),
                master,
                replicas,
            }
        };
        Group {
            kind: Kind::Cluster,
            name: None,
            shards: masters.into_iter().map(shard).collect(),
            others,
            quorum: Some(quorum),
            is_down: !self.cluster.info.is("cluster_state", "ok"),
            outdated_since: (!self.is_current).then_some(self.sample.at),
        }
    }

    fn quorum(&self, instances: impl Iterator<Item = Instance>) -> Quorum {
        let count = |field| self.cluster.info.number(field).map(|count| count as usize);
        // A Redstart node reports the counts even if the user may not list the voters.
        if let (None, Some(total), Some(reachable), Some(needed)) = (
            &self.sample.probes.voters,
            count("cluster_voters"),
            count("cluster_voters_reachable"),
            count("cluster_quorum"),
        ) {
            return Quorum { total, reachable, needed };
        }
        let voters: Vec<Instance> = instances.filter(|instance| instance.is_voter).collect();
        let total = count("cluster_voters").unwrap_or(voters.len());
        Quorum {
            total,
            reachable: voters.iter().filter(|voter| voter.obstacle.is_none()).count(),
            needed: total / 2 + 1,
        }
    }

    fn failover(&self, node: &Node, master: &Instance, replicas: &[Instance], quorum: Quorum) -> Failover {
        if !self.is_current {
            return Failover::Unknown("no node of this cluster can be queried".to_owned());
        }
        // A failed master does not vote for its successor.
        let votes = quorum.reachable.saturating_sub(usize::from(master.is_voter && master.obstacle.is_none()));
        // A Redstart node also knows whether the replicas that redis-stat does not monitor have synced.
        let reported =
            self.sample.info.text("cluster_failover").and_then(|text| reason_for(&node.address.to_string(), text));
        match (Failover::automatic(master, replicas, votes, quorum.needed, "voters"), reported) {
            (Failover::Ready(_) | Failover::Unknown(_), Some(reason)) => Failover::Blocked(reason),
            (failover, _) => failover,
        }
    }
}

/// Returns the reason in the value of `cluster_failover`, if the value is about the master at `address`.
fn reason_for(address: &str, cluster_failover: &str) -> Option<String> {
    // The server writes an IPv6 address without brackets.
    let address = address.replace(['[', ']'], "");
    let prefix = without_info_separators(&format!("no failover is possible for {address}: "));
    cluster_failover.strip_prefix(&prefix).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::reason_for;

    #[test]
    fn cluster_failover_is_matched_by_address() {
        for (address, reported) in [("10.0.0.1:7000", "10.0.0.1 7000 -"), ("[::1]:7000", "__1 7000 -")] {
            let text = format!("no failover is possible for {reported} its replica is down");
            assert_eq!(reason_for(address, &text).as_deref(), Some("its replica is down"), "{text}");
            assert_eq!(reason_for("10.0.0.1:700", &text), None, "{text}");
        }
    }
}
