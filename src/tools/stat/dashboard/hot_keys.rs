//! `--hotkeys`: finds the most used keys of a server with short HOTKEYS sessions.
//!
//! A server has only one session, and starting a session discards the results of the previous one.
//!
//! Invariants: a session is started only if the server has neither a session nor results. Another user's session is
//! shown, but never stopped or reset. Each session has a duration, so it ends even if redis-stat is killed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use redstart_base::resp::reader::Element;
use serde_json::{Value, json};

use super::workers::Job;
use crate::connection::elements;
use crate::stat::printable::printable;
use crate::stat::sample::{Connection, list_field};
use crate::{STAT_HOTKEYS_RATIO, STAT_HOTKEYS_SECONDS};

/// The time between two sessions, in which other users can start theirs.
const REST: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two readings of a running session of redis-stat.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const KEYS_MAX: usize = 10;
const BY_CPU: &str = "by-cpu-time-us";
const BY_NETWORK: &str = "by-net-bytes";

/// Finds the keys that a session has sampled more than once. One sample is chance, and says nothing about a key.
///
/// HOTKEYS reports no counts, but a total that grows between two readings proves a second sample.
#[derive(Default)]
struct Repeats {
    /// For each ranking and key, the first total that was read, and whether a later one was higher.
    totals: BTreeMap<(&'static str, Vec<u8>), (i64, bool)>,
}

impl Repeats {
    fn observe(&mut self, reply: &[Element<'_>]) {
        for field in [BY_CPU, BY_NETWORK] {
            for (name, total) in ranking(reply, field) {
                let (first, has_grown) = self.totals.entry((field, name.to_vec())).or_insert((total, false));
                *has_grown |= total > *first;
            }
        }
    }

    fn contains(&self, name: &[u8]) -> bool {
        [BY_CPU, BY_NETWORK]
            .into_iter()
            .any(|field| matches!(self.totals.get(&(field, name.to_vec())), Some((_, true))))
    }
}

pub struct HotKeys {
    conn: Connection,
    report: Value,
    resume_at: Instant,
    /// What the readings of the running session of redis-stat have shown, or `None` if there is no such session.
    repeats: Option<Repeats>,
}

impl HotKeys {
    pub fn new(conn: Connection) -> HotKeys {
        HotKeys { conn, report: json!({}), resume_at: Instant::now(), repeats: None }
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
            self.repeats = Some(Repeats::default());
            return Ok(Duration::ZERO);
        }
        let is_own = number(&reply, "sample-ratio") == Some(STAT_HOTKEYS_RATIO as i64);
        if is_own {
            self.repeats.get_or_insert_default().observe(&reply);
        }
        if is_own && number(&reply, "tracking-active") != Some(0) {
            return Ok(Duration::ZERO);
        }
        self.report =
            report(&reply, self.repeats.take().filter(|_| is_own)).ok_or("unexpected reply to HOTKEYS GET")?;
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
                self.repeats = None;
                let why = if why.starts_with("ERR unknown command") { "HOTKEYS is not supported" } else { &why };
                self.report = json!({ "error": why });
                REST
            });
            self.resume_at = Instant::now() + rest;
        }
        (self.report.clone(), if self.repeats.is_some() { WATCH_INTERVAL } else { POLL_INTERVAL })
    }
}

/// Converts the reply of HOTKEYS GET. The figures of a key are estimates, scaled by the sample ratio. `repeats`
/// is `None` for the session of another user, which is shown in full.
fn report(reply: &[Element<'_>], repeats: Option<Repeats>) -> Option<Value> {
    let seconds = number(reply, "collection-duration-ms")?.max(1) as f64 / 1e3;
    let ratio = number(reply, "sample-ratio")? as f64;
    let (by_cpu, by_network) = (ranking(reply, BY_CPU), ranking(reply, BY_NETWORK));
    let only_by_network = by_network.iter().filter(|(name, _)| by_cpu.iter().all(|(other, _)| other != name));
    let key = |(name, _): &(&[u8], i64)| {
        let rate = |ranking: &[(&[u8], i64)]| {
            ranking.iter().find(|(other, _)| other == name).map(|(_, total)| *total as f64 * ratio / seconds)
        };
        json!({ "name": printable(name), "cpu": rate(&by_cpu).map(|us| us / 1e6), "network": rate(&by_network) })
    };
    let is_shown = |(name, _): &&(&[u8], i64)| repeats.as_ref().is_none_or(|repeats| repeats.contains(name));
    Some(json!({
        "is_own": repeats.is_some(),
        "time": number(reply, "collection-start-time-unix-ms")? as f64 / 1e3 + seconds,
        "keys": by_cpu.iter().chain(only_by_network).filter(is_shown).map(key).collect::<Vec<_>>(),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(keys: &[(&'static str, i64)]) -> Vec<Element<'static>> {
        let fields = [("collection-duration-ms", 5000), ("sample-ratio", 13), ("collection-start-time-unix-ms", 0)];
        let pair = |&(name, value): &(&'static str, i64)| [Element::Bulk(name.as_bytes()), Element::Int(value)];
        let ranking = [Element::Bulk(BY_NETWORK.as_bytes()), Element::Array(2 * keys.len())];
        fields.iter().flat_map(pair).chain(ranking).chain(keys.iter().flat_map(pair)).collect()
    }

    #[test]
    fn hot_keys_that_were_sampled_once_are_hidden() {
        let (mut repeats, last) = (Repeats::default(), reply(&[("large", 9000), ("late", 500), ("hot", 60)]));
        repeats.observe(&reply(&[("large", 9000), ("hot", 30)]));
        repeats.observe(&last);
        let shown = report(&last, Some(repeats)).unwrap();
        assert_eq!(shown["keys"], json!([{ "name": "hot", "cpu": null, "network": 156.0 }]));
        assert_eq!(report(&last, None).unwrap()["keys"].as_array().unwrap().len(), 3);
    }
}
