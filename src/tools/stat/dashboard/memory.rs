//! The data of the panel "Memory": the breakdown of all servers, and of each.
//!
//! With `--prefixes`, a background job surveys the keys. Its result is shown with the INFO from the time of the survey,
//! so that the rows add up.
//!
//! Invariants: a survey is not shown after a restart of its server, or after the memory or the keys have changed by a
//! tenth. The job pauses for at least four fifths of the time.

use std::time::{Duration, Instant};

use redstart_os::sys::clock::wall_us;
use redstart_store::metrics::memory::Parts;
use serde_json::{Value, json};

use super::workers::{Job, Workers};
use crate::stat::fleet::Member;
use crate::stat::info::{Info, part_number};
use crate::stat::memory::{Breakdown, Effort, Row, Survey, query_info, without_copies};
use crate::stat::sample::Connection;

const EFFORT: Effort = Effort { time_limit: Some(Duration::from_secs(60)), pause_factor: 4 };
/// The time after which a survey is repeated, even if the memory has not changed.
const SURVEY_PERIOD: Duration = Duration::from_secs(300);
const CHECK_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A change of the memory or of the keys outdates a survey if it exceeds both this share and the amount below.
const OUTDATING_SHARE: f64 = 0.1;
const OUTDATING_BYTES: f64 = 1e6;
const OUTDATING_KEYS: f64 = 100.0;

#[derive(Clone)]
struct Surveyed {
    info: Info,
    survey: Survey,
    at: Instant,
    /// The Unix time of `at`, in seconds.
    time: f64,
}

fn key_count(info: &Info) -> f64 {
    info.databases().filter_map(|(_, parts)| part_number(parts, "keys")).sum()
}

impl Surveyed {
    fn describes(&self, now: &Info) -> bool {
        let is_similar = |value: fn(&Info) -> f64, tolerated: f64| {
            (value(now) - value(&self.info)).abs() <= tolerated.max(value(&self.info) * OUTDATING_SHARE)
        };
        self.info.text("run_id") == now.text("run_id")
            && is_similar(|info| Parts::of(info).used(), OUTDATING_BYTES)
            && is_similar(key_count, OUTDATING_KEYS)
    }

    fn is_due(&self, now: &Info) -> bool {
        // A survey of a few keys is cheap, so it follows every change of their number.
        let few_have_changed = key_count(now) <= OUTDATING_KEYS && key_count(now) != key_count(&self.info);
        few_have_changed || !self.describes(now) || self.at.elapsed() >= SURVEY_PERIOD
    }
}

struct Prefixes {
    conn: Connection,
    latest: Option<Surveyed>,
}

impl Prefixes {
    /// Returns the latest survey, after repeating it if it is outdated.
    fn refresh(&mut self) -> Result<Surveyed, String> {
        let info = query_info(&mut self.conn)?;
        if let Some(latest) = self.latest.as_ref().filter(|old| !old.is_due(&info)) {
            return Ok(latest.clone());
        }
        let (at, time) = (Instant::now(), wall_us() as f64 / 1e6);
        let survey = Survey::take(&mut self.conn, &info, EFFORT)?;
        Ok(self.latest.insert(Surveyed { info, survey, at, time }).clone())
    }
}

impl Job for Prefixes {
    type Report = Result<Surveyed, String>;

    fn step(&mut self) -> (Self::Report, Duration) {
        let (begun, report) = (Instant::now(), self.refresh());
        if report.is_ok() {
            return (report, CHECK_PAUSE.max(begun.elapsed()));
        }
        self.conn.disconnect();
        // After a survey has succeeded, the error is probably an outage and not a missing permission.
        (report, if self.latest.take().is_some() { CHECK_PAUSE } else { RETRY_PAUSE })
    }
}

pub struct MemoryPanel(Option<Workers<Prefixes>>);

impl MemoryPanel {
    pub fn new(surveys_keys: bool) -> MemoryPanel {
        MemoryPanel(surveys_keys.then(Workers::new))
    }

    /// Starts and stops the surveys, and returns the data of the panel.
    pub fn update(&mut self, members: &[Member]) -> Value {
        let answering = members.iter().filter_map(|member| Some((member, &member.current()?.info)));
        let answering: Vec<(&Member, &Info)> = answering.filter(|(member, _)| !member.is_sentinel()).collect();
        let counted = without_copies(answering.clone(), |(member, info)| (&member.name, info));
        if let Some(workers) = &mut self.0 {
            // A master keeps its job while it does not answer. Otherwise each stall would start a new survey.
            let stalled = members.iter().filter(|member| member.is_master() && member.current().is_none());
            let servers = counted.iter().map(|(member, _)| *member).chain(stalled);
            workers.inspect(servers, |conn| Prefixes { conn, latest: None });
        }
        let by_server: Value = answering.iter().map(|server| (server.0.name.as_str(), self.json(&[*server]))).collect();
        json!({
            "surveys_keys": self.0.is_some(),
            "counted": counted.iter().map(|(member, _)| member.name.as_str()).collect::<Vec<_>>(),
            "all": self.json(&counted),
            "by_server": by_server,
        })
    }

    fn json(&self, servers: &[(&Member, &Info)]) -> Value {
        let (mut sources, mut errors, mut time) = (Vec::new(), Vec::new(), None::<f64>);
        for (member, info) in servers {
            let report = self.0.iter().flat_map(Workers::reports).find(|(name, _)| *name == member.name);
            match report.map(|(_, report)| report) {
                Some(Ok(surveyed)) if surveyed.describes(info) => {
                    sources.push((&surveyed.info, Some(&surveyed.survey)));
                    time = Some(surveyed.time.min(time.unwrap_or(f64::INFINITY)));
                    continue;
                }
                Some(Err(why)) => errors.push(format!("The keys of {} were not measured: {why}", member.name)),
                _ => {}
            }
            sources.push((*info, None));
        }
        let Breakdown { total, used, parts, prefixes, notes, .. } = Breakdown::of(sources);
        let rows = |rows: Vec<Row>| rows.into_iter().map(row_json).collect::<Value>();
        json!({
            "total": total, "used": used, "parts": rows(parts), "prefixes": rows(prefixes),
            "notes": notes, "errors": errors, "time": time,
        })
    }
}

fn row_json(row: Row) -> Value {
    let keys = row.keys.map(|keys| {
        json!({
            "count": keys.count, "without_ttl": keys.percent_without_ttl, "types": keys.types,
            "databases": keys.databases, "margin": keys.margin_percent,
        })
    });
    json!({ "name": row.name, "bytes": row.bytes, "is_estimate": row.is_estimate, "keys": keys })
}
