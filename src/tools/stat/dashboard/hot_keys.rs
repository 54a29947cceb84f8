//! `--hotkeys`: finds the most used keys of a server with short HOTKEYS sessions.
//!
//! A server has only one session, and starting a session discards the results of the previous one.
//!
//! Invariants: a session is started only if the server has neither a session nor results. Another user's session is
//! shown, but never stopped or reset. Each session has a duration, so it ends even if redis-stat is killed.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::workers::Job;
use crate::resp::reader::Element;
use crate::tools::connection::{Server, elements};
use crate::tools::stat::printable::printable;
use crate::tools::stat::sample::{Connection, list_field};
use crate::tools::{STAT_HOTKEYS_RATIO, STAT_HOTKEYS_SECONDS};

/// The time between two sessions, in which other users can start theirs.
const REST: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const KEYS_MAX: usize = 10;

pub struct HotKeys {
    conn: Connection,
    report: Value,
    resume_at: Instant,
}

impl HotKeys {
    pub fn new(server: &Server) -> HotKeys {
        HotKeys { conn: Connection::new(server.clone()), report: json!({}), resume_at: Instant::now() }
    }

    /// Starts a session or reads the existing one. Returns the time until the next poll.
    fn poll(&mut self) -> Result<Duration, String> {
        let reply = self.conn.call_checked(&[b"HOTKEYS", b"GET"])?;
        let reply = elements(&reply);
        if matches!(reply[..], [Element::Null | Element::NullBulk | Element::NullArray]) {
            let (ratio, seconds) = (STAT_HOTKEYS_RATIO.to_string(), STAT_HOTKEYS_SECONDS.to_string());
            let start: [&[u8]; 6] = [b"HOTKEYS", b"START", b"METRICS", b"2", b"CPU", b"NET"];
            let limits: [&[u8]; 4] = [b"DURATION", seconds.as_bytes(), b"SAMPLE", ratio.as_bytes()];
            self.conn.call_checked(&[&start[..], &limits].concat())?;
            return Ok(Duration::ZERO);
        }
        let is_own = number(&reply, "sample-ratio") == Some(STAT_HOTKEYS_RATIO as i64);
        if is_own && number(&reply, "tracking-active") != Some(0) {
            return Ok(Duration::ZERO);
        }
        self.report = report(&reply, is_own).ok_or("unexpected reply to HOTKEYS GET")?;
        if is_own {
            // If another user has just started a session, the server rejects this command.
            self.conn.call(&[b"HOTKEYS", b"RESET"])?;
            // The server's `timeout` might close the idle connection.
            self.conn.disconnect();
        }
        Ok(if is_own { REST } else { Duration::ZERO })
    }
}

impl Job for HotKeys {
    type Report = Value;

    fn step(&mut self) -> (Value, Duration) {
        if Instant::now() >= self.resume_at {
            let rest = self.poll().unwrap_or_else(|why| {
                self.conn.disconnect();
                let why = if why.starts_with("ERR unknown command") { "HOTKEYS is not supported" } else { &why };
                self.report = json!({ "error": why });
                REST
            });
            self.resume_at = Instant::now() + rest;
        }
        (self.report.clone(), POLL_INTERVAL)
    }
}

/// Converts the reply of HOTKEYS GET. The figures of a key are estimates, scaled by the sample ratio.
fn report(reply: &[Element<'_>], is_own: bool) -> Option<Value> {
    let seconds = number(reply, "collection-duration-ms")?.max(1) as f64 / 1e3;
    let ratio = number(reply, "sample-ratio")? as f64;
    let (by_cpu, by_network) = (ranking(reply, "by-cpu-time-us"), ranking(reply, "by-net-bytes"));
    let only_by_network = by_network.iter().filter(|(name, _)| by_cpu.iter().all(|(other, _)| other != name));
    let key = |(name, _): &(&[u8], i64)| {
        let rate = |ranking: &[(&[u8], i64)]| {
            ranking.iter().find(|(other, _)| other == name).map(|(_, total)| *total as f64 * ratio / seconds)
        };
        json!({ "name": printable(name), "cpu": rate(&by_cpu).map(|us| us / 1e6), "network": rate(&by_network) })
    };
    Some(json!({
        "is_own": is_own,
        "time": number(reply, "collection-start-time-unix-ms")? as f64 / 1e3 + seconds,
        "keys": by_cpu.iter().chain(only_by_network).map(key).collect::<Vec<_>>(),
    }))
}

/// Returns the value of a numeric field. These fields precede the rankings, so a key cannot be mistaken for one.
fn number(reply: &[Element<'_>], field: &str) -> Option<i64> {
    reply.windows(2).find_map(|pair| match pair {
        [Element::Bulk(name), Element::Int(value)] if *name == field.as_bytes() => Some(*value),
        _ => None,
    })
}

/// Returns the first keys of a ranking, each with its total.
fn ranking<'a>(reply: &[Element<'a>], field: &str) -> Vec<(&'a [u8], i64)> {
    let entry = |pair: &[Element<'a>]| match *pair {
        [Element::Bulk(name), Element::Int(total)] => Some((name, total)),
        _ => None,
    };
    list_field(reply, field).unwrap_or_default().chunks(2).filter_map(entry).take(KEYS_MAX).collect()
}
