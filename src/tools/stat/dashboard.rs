//! `Dashboard`: the data of the web page.
//!
//! After each round of sampling, derives the topology, the events and the problems of the deployment, and collects the
//! results of the key inspections. The files in `dashboard/assets/` render this data in the browser.
//!
//! Invariants: an update performs no I/O, so a hanging server cannot delay it. No key is inspected unless the command
//! line asks for it.

pub mod assets;
mod big_keys;
mod commands;
mod history;
mod hot_keys;
mod memory;
mod problems;
mod sentinels;
mod stalls;
mod timeline;
mod topology;
mod workers;

use std::time::Duration;

use redstart_os::sys::clock::wall_us;
use serde_json::{Value, json};

use super::fleet::{Fleet, Member};
use super::options::Options;
use super::sentinel::Sentinels;
use big_keys::BigKeys;
use commands::CommandTimes;
use history::{History, Round, SERIES};
use hot_keys::HotKeys;
use memory::MemoryPanel;
use sentinels::SentinelWatch;
use timeline::Timeline;
use topology::Group;
use workers::Workers;

/// How long the key inspections of a server outlast an outage. Without this, every slow command would restart the scan.
const OUTAGE_GRACE: Duration = Duration::from_secs(30);

pub struct Dashboard {
    interval: Duration,
    /// Tells an open page that redis-stat has restarted, so that the page discards its history.
    run_id: String,
    /// The Unix time of the last update, in milliseconds.
    updated_ms: u64,
    /// The sentinels that `--sentinel` names.
    named_sentinels: Option<Sentinels>,
    sentinels: Workers<SentinelWatch>,
    hot_keys: Option<Workers<HotKeys>>,
    big_keys: Option<Workers<BigKeys>>,
    memory: MemoryPanel,
    timeline: Timeline,
    commands: CommandTimes,
}

/// The data of the page after one round of sampling.
pub struct Snapshot {
    /// A JSON object with the current state and the events.
    overview: String,
    round: Round,
}

/// What the HTTP server keeps to answer requests for `/state`.
#[derive(Default)]
pub struct PageState {
    /// The JSON texts of the latest overview and the latest samples.
    latest: Option<(String, String)>,
    history: History,
}

impl PageState {
    /// Stores a round. `servers` is the JSON array of its samples, as in `--json`.
    pub fn update(&mut self, snapshot: Snapshot, servers: String) {
        self.latest = Some((snapshot.overview, servers));
        self.history.push(snapshot.round);
    }

    /// Returns the latest state with the history after the Unix time `after_ms`, or `null` before the first round.
    pub fn json(&self, after_ms: u64) -> String {
        let Some((overview, servers)) = &self.latest else { return "null".to_owned() };
        format!("{{\"overview\":{overview},\"servers\":{servers},\"history\":{}}}", self.history.json_after(after_ms))
    }
}

impl Dashboard {
    pub fn new(options: &Options, interval: Duration) -> Dashboard {
        Dashboard {
            interval,
            run_id: format!("{}-{}", std::process::id(), wall_us()),
            updated_ms: 0,
            named_sentinels: options.sentinels.clone(),
            sentinels: Workers::new(),
            hot_keys: options.hot_keys.then(Workers::new),
            big_keys: options.big_keys.then(Workers::new),
            memory: MemoryPanel::new(options.prefixes),
            timeline: Timeline::default(),
            commands: CommandTimes::default(),
        }
    }

    /// Processes the latest samples, which were taken at the Unix time `now_ms`.
    pub fn update(&mut self, fleet: &Fleet, now_ms: u64) -> Snapshot {
        // The charts need increasing times, even if the clock is set back.
        self.updated_ms = now_ms.max(self.updated_ms + 1);
        let time = self.updated_ms as f64 / 1e3;
        self.update_workers(&fleet.members);
        let sentinels: Vec<_> = self.sentinels.reports().collect();
        let groups = topology::groups(&fleet.members, &sentinels);
        self.timeline.observe(time, &fleet.members, &groups);
        self.commands.observe(&fleet.members);
        let overview = json!({
            "run_id": self.run_id,
            "time": time,
            "interval": self.interval.as_secs_f64(),
            "series": SERIES.iter().map(|(name, _)| *name).collect::<Vec<_>>(),
            "status": problems::status(&fleet.members, &groups),
            "groups": groups.iter().map(Group::json).collect::<Vec<_>>(),
            "stalls": stalls::json(&fleet.members),
            "events": self.timeline.json(),
            "commands": self.commands.json(),
            "commands_seconds": self.commands.seconds(),
            "memory": self.memory.update(&fleet.members),
            "hot_keys": self.hot_keys.as_ref().map(|workers| by_server(workers.reports())),
            "big_keys": self.big_keys.as_ref().map(|workers| by_server(workers.reports())),
        });
        Snapshot { overview: overview.to_string(), round: Round::new(self.updated_ms, &fleet.members, &groups) }
    }

    /// Starts and stops the background queries so that they match the servers and their roles.
    fn update_workers(&mut self, members: &[Member]) {
        let named = self.named_sentinels.iter().flat_map(|sentinels| &sentinels.servers);
        let monitored = members.iter().filter(|member| member.is_sentinel()).map(|member| &member.server);
        let name = self.named_sentinels.as_ref().map(|sentinels| &sentinels.name);
        self.sentinels.update(named.chain(monitored), |server| SentinelWatch::new(server, name.cloned()));

        let is_alive = |member: &Member| {
            member.now.is_some() && member.error.as_ref().is_none_or(|(_, since)| since.elapsed() < OUTAGE_GRACE)
        };
        let with_data = || members.iter().filter(|member| is_alive(member) && !member.is_sentinel());
        if let Some(workers) = &mut self.hot_keys {
            workers.forget_restarted(members);
            workers.inspect(with_data(), HotKeys::new);
        }
        if let Some(workers) = &mut self.big_keys {
            // Replicas have the keys of their masters, so they are scanned only if no master is monitored.
            let has_master = members.iter().any(Member::is_master);
            let scanned = with_data().filter(|member| member.is_master() || !has_master);
            workers.forget_restarted(members);
            workers.inspect(scanned, BigKeys::new);
        }
    }
}

fn by_server<'a>(reports: impl Iterator<Item = (&'a str, &'a Value)>) -> Value {
    reports.map(|(server, report)| (server, report.clone())).collect()
}
