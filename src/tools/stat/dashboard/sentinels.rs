//! `SentinelWatch`: asks a sentinel what it knows about its masters, their replicas and the other sentinels.
//!
//! Invariants: if the sentinel stops answering, its report keeps the last known masters and says so.

use std::time::{Duration, Instant};

use redstart_base::resp::reader::Element;

use super::workers::Job;
use crate::connection::{Server, elements};
use crate::stat::info::Info;
use crate::stat::sample::string_reply;
use crate::stat::sentinel::{SentinelConnection, records};
use crate::stat::verdicts::is_rejection;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
pub struct SentinelReport {
    pub answers: bool,
    /// Whether the sentinel runs, but has rejected the last query.
    pub rejects: bool,
    /// When the sentinel last answered.
    pub at: Option<Instant>,
    /// The id by which the other sentinels know this one (Redis 6.2 and later).
    pub id: Option<String>,
    pub masters: Vec<MonitoredMaster>,
}

/// The records of SENTINEL MASTER, SENTINEL REPLICAS and SENTINEL SENTINELS for one master.
#[derive(Clone)]
pub struct MonitoredMaster {
    pub master: Info,
    pub replicas: Vec<Info>,
    pub sentinels: Vec<Info>,
}

pub struct SentinelWatch {
    conn: SentinelConnection,
    /// The only master of interest, or `None` for all.
    name: Option<Vec<u8>>,
    report: SentinelReport,
}

impl SentinelWatch {
    pub fn new(sentinel: &Server, name: Option<Vec<u8>>) -> SentinelWatch {
        SentinelWatch { conn: SentinelConnection::new(sentinel), name, report: SentinelReport::default() }
    }

    fn query(&mut self) -> Result<SentinelReport, String> {
        let id = string_reply(&self.conn.call(&[b"MYID"])?).ok().map(|id| String::from_utf8_lossy(&id).into_owned());
        let reply = match &self.name {
            Some(name) => self.conn.call(&[b"MASTER", name])?,
            None => self.conn.call(&[b"MASTERS"])?,
        };
        if let [Element::Error(why)] = elements(&reply)[..] {
            return Err(String::from_utf8_lossy(why).into_owned());
        }
        let mut masters = Vec::new();
        for master in records(&reply) {
            let name = master.text("name").unwrap_or_default().as_bytes();
            let replicas = records(&self.conn.call(&[b"SLAVES", name])?);
            let sentinels = records(&self.conn.call(&[b"SENTINELS", name])?);
            masters.push(MonitoredMaster { master, replicas, sentinels });
        }
        Ok(SentinelReport { answers: true, rejects: false, at: Some(Instant::now()), id, masters })
    }
}

impl Job for SentinelWatch {
    type Report = SentinelReport;

    fn step(&mut self) -> (SentinelReport, Duration) {
        match self.query() {
            Ok(report) => self.report = report,
            Err(why) => (self.report.answers, self.report.rejects) = (false, is_rejection(&why)),
        }
        (self.report.clone(), POLL_INTERVAL)
    }
}
