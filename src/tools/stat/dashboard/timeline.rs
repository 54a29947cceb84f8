//! `Timeline`: the events of the deployment, derived from the differences between two rounds of sampling.
//!
//! Invariants: the number of events is limited, and routine events such as snapshots are dropped first, so that they
//! never displace a failover. An event has the time of the round that revealed it.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::topology::{Group, Instance, Shard};
use crate::stat::fleet::Member;
use crate::stat::info::Info;
use crate::stat::metrics::format_span;

const EVENTS_MAX: usize = 200;
/// Evictions count as stopped after this many seconds without one.
const EVICTION_GAP_S: f64 = 60.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Failover,
    Unreachable,
    Rejected,
    Reachable,
    Restart,
    ClusterDown,
    ClusterUp,
    FullSync,
    Snapshot,
    SnapshotFailed,
    AofRewrite,
    EvictionsStarted,
    EvictionsStopped,
}

impl Kind {
    /// Returns the title, and the tone that selects the colour on the page.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Kind::Failover => ("Failover", "failover"),
            Kind::Unreachable => ("Unreachable", "critical"),
            Kind::Rejected => ("Rejects redis-stat", "warning"),
            Kind::Reachable => ("Reachable again", "healthy"),
            Kind::Restart => ("Restart", "warning"),
            Kind::ClusterDown => ("Cluster down", "critical"),
            Kind::ClusterUp => ("Cluster up", "healthy"),
            Kind::FullSync => ("Full sync", "notice"),
            Kind::Snapshot => ("Snapshot saved", "routine"),
            Kind::SnapshotFailed => ("Snapshot failed", "critical"),
            Kind::AofRewrite => ("AOF rewrite", "routine"),
            Kind::EvictionsStarted => ("Evictions started", "warning"),
            Kind::EvictionsStopped => ("Evictions stopped", "routine"),
        }
    }
}

struct Event {
    time: f64,
    kind: Kind,
    server: Option<String>,
    detail: String,
}

/// What the timeline remembers about a monitored server, also while the server is unreachable.
struct Seen {
    info: Info,
    last_eviction: Option<f64>,
}

#[derive(Default)]
pub struct Timeline {
    events: VecDeque<Event>,
    /// The Unix time of the current round.
    now: f64,
    groups: Vec<Group>,
    servers: BTreeMap<String, Seen>,
    down_since: BTreeMap<String, f64>,
}

impl Timeline {
    /// Records the events since the previous call.
    pub fn observe(&mut self, now: f64, members: &[Member], groups: &[Group]) {
        self.now = now;
        let mut servers = BTreeMap::new();
        for member in members {
            let seen = match (self.servers.remove(&member.name), member.current()) {
                (Some(seen), Some(sample)) => Some(self.compare(&member.name, seen, &sample.info)),
                (None, Some(sample)) => Some(Seen { info: sample.info.clone(), last_eviction: None }),
                (seen, None) => seen,
            };
            servers.extend(seen.map(|seen| (member.name.clone(), seen)));
        }
        self.servers = servers;
        self.compare_reachability(members, groups);
        let before = std::mem::replace(&mut self.groups, groups.to_vec());
        for group in groups {
            group.shards.iter().for_each(|shard| self.detect_failover(shard, &before));
            self.compare_cluster_state(group, &before);
        }
    }

    /// Records the events that the INFO of one server reveals.
    fn compare(&mut self, name: &str, seen: Seen, info: &Info) -> Seen {
        let Seen { info: before, mut last_eviction } = seen;
        let (now, server) = (self.now, Some(name));
        if info.text("run_id") != before.text("run_id") {
            let uptime = before.number("uptime_in_seconds").unwrap_or(0.0);
            let detail = match (before.version(), info.version()) {
                (Some(old), Some(new)) if old != new => format!("the version changed from {old} to {new}"),
                _ => format!("the previous process ran for {}", format_span(uptime)),
            };
            self.push(Kind::Restart, server, detail);
            return Seen { info: info.clone(), last_eviction: None };
        }
        let increase = |field| Some(info.number(field)? - before.number(field)?).filter(|more| *more > 0.0);
        if let Some(count) = increase("sync_full") {
            let replicas = if count == 1.0 { "a replica".to_owned() } else { format!("{count} replicas") };
            self.push(Kind::FullSync, server, format!("sends its whole dataset to {replicas}"));
        }
        if info.is("rdb_last_bgsave_status", "err") && !before.is("rdb_last_bgsave_status", "err") {
            self.push(Kind::SnapshotFailed, server, "the server's log has the reason".to_owned());
        } else if increase("rdb_last_save_time").is_some() {
            self.push(Kind::Snapshot, server, String::new());
        }
        if increase("aof_rewrites").is_some() {
            self.push(Kind::AofRewrite, server, String::new());
        }
        if increase("evicted_keys").is_some() {
            if last_eviction.replace(now).is_none() {
                let policy = info.text("maxmemory_policy").unwrap_or("unknown");
                self.push(Kind::EvictionsStarted, server, format!("at maxmemory, with {policy}"));
            }
        } else if last_eviction.take_if(|last| now - *last >= EVICTION_GAP_S).is_some() {
            self.push(Kind::EvictionsStopped, server, String::new());
        }
        Seen { info: info.clone(), last_eviction }
    }

    fn compare_reachability(&mut self, members: &[Member], groups: &[Group]) {
        // A sentinel appears in one group for each of its masters.
        let servers: BTreeMap<&str, &Instance> =
            groups.iter().flat_map(Group::instances).map(|server| (server.name.as_str(), server)).collect();
        self.down_since.retain(|name, _| servers.contains_key(name.as_str()));
        for (name, server) in servers.into_iter().filter(|(_, server)| !server.is_unknown) {
            let is_up = server.is_up && !server.rejects;
            if is_up && let Some(since) = self.down_since.remove(name) {
                self.push(Kind::Reachable, Some(name), format!("after {}", format_span(self.now - since)));
            } else if !is_up && !self.down_since.contains_key(name) {
                self.down_since.insert(name.to_owned(), self.now);
                let error = members.iter().find(|member| member.name == name).and_then(|member| member.error.as_ref());
                let kind = if server.rejects { Kind::Rejected } else { Kind::Unreachable };
                self.push(kind, Some(name), error.map_or("reported as down", |(why, _)| why).to_owned());
            }
        }
    }

    /// Records a failover if the master of `shard` was a replica in the previous round.
    fn detect_failover(&mut self, shard: &Shard, before: &[Group]) {
        let name = &shard.master.name;
        let was_replica = |old: &&Shard| old.replicas.iter().any(|replica| replica.name == *name);
        let Some(old) = before.iter().flat_map(|group| &group.shards).find(was_replica) else { return };
        let slots: u32 = shard.slots.iter().map(|(first, last)| last - first + 1).sum();
        let slots = if slots == 0 { String::new() } else { format!(" of {slots} slots") };
        self.push(Kind::Failover, Some(name), format!("took over from {} as master{slots}", old.master.name));
    }

    fn compare_cluster_state(&mut self, group: &Group, before: &[Group]) {
        let Some(first) = group.instances().next() else { return };
        let old = before.iter().find(|old| old.kind == group.kind && old.instances().any(|old| old.name == first.name));
        match (old.map(|old| old.is_down), group.is_down) {
            (Some(false), true) => {
                self.push(Kind::ClusterDown, None, "commands are refused with CLUSTERDOWN".to_owned())
            }
            (Some(true), false) => self.push(Kind::ClusterUp, None, "commands are served again".to_owned()),
            _ => {}
        }
    }

    fn push(&mut self, kind: Kind, server: Option<&str>, detail: String) {
        self.events.push_back(Event { time: self.now, kind, server: server.map(str::to_owned), detail });
        if self.events.len() > EVENTS_MAX {
            let routine = self.events.iter().position(|event| event.kind.describe().1 == "routine");
            self.events.remove(routine.unwrap_or(0));
        }
    }

    /// Returns the events, oldest first.
    pub fn json(&self) -> Value {
        let event = |Event { time, kind, server, detail }: &Event| {
            let (title, tone) = kind.describe();
            json!({ "time": time, "title": title, "tone": tone, "server": server, "detail": detail })
        };
        self.events.iter().map(event).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_do_not_displace_a_failover() {
        let mut timeline = Timeline::default();
        timeline.push(Kind::Failover, None, String::new());
        for kind in [Kind::Snapshot, Kind::Restart, Kind::Snapshot] {
            (1..EVENTS_MAX).for_each(|_| timeline.push(kind, None, String::new()));
        }
        assert_eq!((timeline.events.len(), timeline.events[0].kind), (EVENTS_MAX, Kind::Failover));
    }

    #[test]
    fn evictions_stop_only_after_a_minute_without_one() {
        let info = |evicted: u32| Info::parse(format!("evicted_keys:{evicted}").as_bytes());
        let (mut timeline, mut seen) = (Timeline::default(), Seen { info: info(0), last_eviction: None });
        for (now, evicted) in [(1.0, 5), (30.0, 5), (40.0, 6), (99.0, 6), (100.0, 6), (200.0, 6)] {
            timeline.now = now;
            seen = timeline.compare("db", seen, &info(evicted));
        }
        let events: Vec<_> = timeline.events.iter().map(|event| (event.time, event.kind)).collect();
        assert_eq!(events, [(1.0, Kind::EvictionsStarted), (100.0, Kind::EvictionsStopped)]);
    }
}
