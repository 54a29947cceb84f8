//! The topology of Sentinel groups, from the reports of the sentinels.
//!
//! Invariants: each group is described by the sentinel that knows its latest failover.

use std::collections::BTreeMap;
use std::time::Instant;

use super::{Failover, Group, Instance, Kind, Quorum, Shard, address, last_info, sync_obstacle};
use crate::stat::dashboard::sentinels::{MonitoredMaster, SentinelReport};
use crate::stat::fleet::Member;
use crate::stat::info::Info;

/// One sentinel's description of one master.
struct View<'a> {
    sentinel: &'a str,
    is_current: bool,
    at: Option<Instant>,
    monitored: &'a MonitoredMaster,
}

pub fn groups(members: &[Member], reports: &[(&str, &SentinelReport)]) -> Vec<Group> {
    let rank = |view: &View<'_>| (view.is_current, view.monitored.master.number("config-epoch").map(|n| n as u64));
    let mut best: BTreeMap<&str, View<'_>> = BTreeMap::new();
    for &(sentinel, report) in reports {
        for monitored in &report.masters {
            let name = monitored.master.text("name").unwrap_or_default();
            let view = View { sentinel, is_current: report.answers, at: report.at, monitored };
            if best.get(name).is_none_or(|known| rank(known) < rank(&view)) {
                best.insert(name, view);
            }
        }
    }
    best.into_iter().map(|(name, view)| view.group(name, members, reports)).collect()
}

impl View<'_> {
    fn group(&self, name: &str, members: &[Member], reports: &[(&str, &SentinelReport)]) -> Group {
        let MonitoredMaster { master: record, replicas, .. } = self.monitored;
        let instance = |record: &Info| {
            Instance::new(address_of(record), member_of(record, members), is_down(record))
                .with_current_report(self.is_current)
        };
        let master = instance(record);
        let replica = |record: &Info| {
            let is_unlinked = master.obstacle.is_none() && !record.is("master-link-status", "ok");
            let member = member_of(record, members);
            instance(record)
                .with_obstacle(sync_obstacle(member, &master))
                .with_obstacle((is_unlinked && member.is_none()).then_some("has no link to its master"))
                .with_obstacle(record.is("role-reported", "master").then_some("reports that it is a master"))
                .with_obstacle(record.is("slave-priority", "0").then_some("has replica-priority 0"))
        };
        let mut replicas: Vec<Instance> = replicas.iter().map(replica).collect();
        replicas.sort_by(|a, b| a.name.cmp(&b.name));
        let sentinels = self.sentinels(members, reports);
        let quorum = Quorum {
            total: sentinels.len(),
            reachable: sentinels.iter().filter(|sentinel| sentinel.obstacle.is_none()).count(),
            // The configured quorum starts a failover, but its leader needs the votes of a majority.
            needed: (sentinels.len() / 2 + 1).max(record.number("quorum").unwrap_or(0.0) as usize),
        };
        let failover = if !self.is_current {
            Failover::Unknown("no sentinel can be queried".to_owned())
        } else if has_flag(record, "failover_in_progress") {
            Failover::Pending("the sentinels are promoting a replica".to_owned())
        } else {
            Failover::automatic(&master, &replicas, quorum.reachable, quorum.needed, "sentinels")
        };
        Group {
            kind: Kind::Sentinel,
            name: Some(name.to_owned()),
            shards: vec![Shard { slots: Vec::new(), master, replicas, failover }],
            others: sentinels,
            quorum: Some(quorum),
            is_down: false,
            outdated_since: self.at.filter(|_| !self.is_current),
        }
    }

    /// Returns this sentinel and those that it knows. A sentinel that redis-stat queries keeps the name given to it.
    fn sentinels(&self, members: &[Member], reports: &[(&str, &SentinelReport)]) -> Vec<Instance> {
        let instance = |name: &str, is_failed| {
            let member = members.iter().find(|member| member.name == name);
            let report = reports.iter().find(|(queried, _)| *queried == name).map(|(_, report)| report);
            let mut sentinel = Instance { is_voter: true, ..Instance::new(name.to_owned(), member, is_failed) };
            sentinel.rejects |= report.is_some_and(|report| report.rejects);
            sentinel.with_current_report(self.is_current || report.is_some())
        };
        let peer = |record: &Info| {
            let address = address_of(record);
            let has_id = |report: &SentinelReport| report.id.as_ref().is_some_and(|id| record.is("runid", id));
            match reports.iter().find(|(name, report)| *name == address || has_id(report)) {
                // A sentinel that has never answered may only have rejected the password.
                Some((name, report)) if !report.masters.is_empty() => {
                    instance(name, is_down(record) || !(report.answers || report.rejects))
                }
                Some((name, _)) => instance(name, is_down(record)),
                None => instance(&address, is_down(record)),
            }
        };
        let mut sentinels: Vec<Instance> = self.monitored.sentinels.iter().map(peer).collect();
        let rejects = reports.iter().any(|(name, report)| *name == self.sentinel && report.rejects);
        sentinels.push(instance(self.sentinel, !self.is_current && !rejects));
        sentinels.sort_by(|a, b| a.name.cmp(&b.name));
        sentinels
    }
}

fn address_of(record: &Info) -> String {
    address(record.text("ip"), record.text("port"))
}

/// Returns the monitored server that a sentinel's record describes, which may be monitored under another address.
fn member_of<'a>(record: &Info, members: &'a [Member]) -> Option<&'a Member> {
    let (address, run_id) = (address_of(record), record.text("runid"));
    let has_run_id = |member: &&Member| last_info(member).zip(run_id).is_some_and(|(info, id)| info.is("run_id", id));
    members.iter().find(|member| member.name == address).or_else(|| members.iter().find(has_run_id))
}

fn is_down(record: &Info) -> bool {
    has_flag(record, "s_down") || has_flag(record, "o_down")
}

fn has_flag(record: &Info, flag: &str) -> bool {
    record.text("flags").is_some_and(|flags| flags.split(',').any(|own| own == flag))
}
