//! The overall status of the deployment, and the problems that explain it.
//!
//! Combines the verdicts on each server with what only the topology shows.
//!
//! Invariants: the status is `critical` only if a master is down or a server refuses clients. A replica that is down
//! makes the deployment `degraded`. A rejected login says nothing about a server's health, and is only a `warning`.

use serde_json::{Value, json};

use super::topology::{Failover, Group, Kind};
use crate::stat::fleet::Member;
use crate::stat::verdicts::{Level, current_problems, is_login_error};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Critical,
    Degraded,
    Warning,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Degraded => "degraded",
            Severity::Warning => "warning",
        }
    }
}

struct Problem {
    severity: Severity,
    what: String,
    remedy: String,
    servers: Vec<String>,
}

/// The distinct problems, each with the servers that have it.
#[derive(Default)]
struct Problems(Vec<Problem>);

impl Problems {
    fn add(&mut self, server: &str, severity: Severity, what: String, remedy: &str) {
        match self.0.iter_mut().find(|known| known.severity == severity && known.what == what) {
            Some(known) => known.servers.push(server.to_owned()),
            None => {
                self.0.push(Problem { severity, what, remedy: remedy.to_owned(), servers: vec![server.to_owned()] })
            }
        }
    }

    fn add_from_topology(&mut self, group: &Group) {
        for server in group.instances().filter(|server| !server.is_up && !server.is_monitored && !server.is_unknown) {
            let is_master = group.shards.iter().any(|shard| shard.master.name == server.name);
            let severity = if is_master { Severity::Critical } else { Severity::Degraded };
            let remedy = "check that the server is running and that the other servers can reach it";
            self.add(&server.name, severity, "reported as down".to_owned(), remedy);
        }
        if let (Kind::Sentinel, Some(_), Some(name)) = (group.kind, group.outdated_since, &group.name) {
            let remedy = "check the sentinels, and the password that redis-stat uses";
            self.add(name, Severity::Warning, "has no sentinel that redis-stat can query".to_owned(), remedy);
        }
        for shard in &group.shards {
            if let Failover::Blocked(reason) = &shard.failover {
                self.add(&shard.master.name, Severity::Warning, format!("cannot be replaced: {reason}"), "");
            }
        }
    }
}

/// Returns the status and the problems, worst first, as JSON.
pub fn status(members: &[Member], groups: &[Group]) -> Value {
    let is_no_master = |name: &str| {
        groups.iter().any(|group| {
            let replicas = group.shards.iter().flat_map(|shard| &shard.replicas);
            // The role of a standalone server that has never answered is unknown.
            let others = group.others.iter().filter(|_| group.kind != Kind::Standalone);
            replicas.chain(others).any(|server| server.name == name)
        })
    };
    let mut problems = Problems::default();
    let is_any_up = members.iter().any(|member| member.current().is_some());
    for member in members {
        let is_dispensable = member.current().is_none() && is_any_up && is_no_master(&member.name);
        let is_locked_out = member.error.as_ref().is_some_and(|(why, _)| is_login_error(why));
        for verdict in current_problems(member) {
            let severity = match verdict.level {
                _ if is_locked_out => Severity::Warning,
                Level::Error if verdict.is_critical && !is_dispensable => Severity::Critical,
                Level::Error => Severity::Degraded,
                Level::Warning | Level::Note | Level::Good => Severity::Warning,
            };
            problems.add(&member.name, severity, verdict.problem, &verdict.remedy);
        }
    }
    groups.iter().for_each(|group| problems.add_from_topology(group));
    let Problems(mut problems) = problems;
    problems.sort_by_key(|problem| problem.severity);
    let problem = |problem: &Problem| {
        let Problem { severity, what, remedy, servers } = problem;
        json!({ "severity": severity.name(), "what": what, "remedy": remedy, "servers": servers })
    };
    json!({
        "severity": problems.first().map_or("healthy", |worst| worst.severity.name()),
        "problems": problems.iter().map(problem).collect::<Vec<_>>(),
    })
}
