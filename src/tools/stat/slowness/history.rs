//! `StallHistory`: the stalls that a server remembers.
//!
//! Redstart reports them in `INFO stalls`. For other servers, they are derived from the slow log, the latency
//! histograms, the latency monitor and INFO, and the history says what those cannot show.

use redstart_store::metrics::info::part_number;
use redstart_store::metrics::stall::{Cause, SlowCall, Stall, THRESHOLD_US};

use crate::cli::reply::Reply;
use crate::stat::durations::{Durations, RECORDED_MAX_US, is_monitoring_command};
use crate::stat::info::Info;
use crate::stat::prometheus::details;
use crate::stat::sample::{Connection, string_reply};

/// What the history of a server lacks, and how to get more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub what: String,
    pub remedy: &'static str,
    /// True if the server does not time its fsyncs.
    pub hides_disk: bool,
}

#[derive(Clone, Debug, Default)]
pub struct StallHistory {
    /// Each stall, with a name that identifies it in later samples. Its time is 0 if it is unknown.
    stalls: Vec<(String, Stall)>,
    /// The names of the histogram buckets that the slow log explains. They are not new when the log drops their entries.
    explained: Vec<String>,
    /// The fields of `INFO stalls`.
    pub(super) fields: Info,
    pub limits: Option<Limits>,
}

impl StallHistory {
    /// Queries the server whose INFO is `info`. Fails only if the connection fails.
    pub fn query(conn: &mut Connection, info: &Info, durations: Option<&Durations>) -> Result<StallHistory, String> {
        if info.text("redstart_version").is_some() {
            let fields = Info::parse(&string_reply(&conn.call(&[b"INFO", b"stalls"])?).unwrap_or_default());
            if fields.text("stall_threshold_usec").is_some() {
                return Ok(StallHistory::from_section(fields));
            }
        }
        if info.text("sentinel_masters").is_some() {
            return Ok(StallHistory::default());
        }
        let mut ask = |command, argument| details::call(conn, command, argument).map(|reply| Reply::parse(&reply));
        let (slow_log, events) = (ask(["SLOWLOG", "GET"], Some("128"))?, ask(["LATENCY", "LATEST"], None)?);
        let threshold = ask(["CONFIG", "GET"], Some("latency-monitor-threshold"))?;
        let is_monitored = events.is_some()
            && threshold.is_some_and(|reply| reply.elements().get(1).and_then(Reply::text) > Some(&b"0"[..]));
        let mut stalls: Vec<_> = slow_log.iter().flat_map(Reply::elements).filter_map(from_slow_log).collect();
        // The slow log is short, and Redis does not log EXEC.
        let (explained, unlogged): (Vec<_>, Vec<_>) = durations
            .into_iter()
            .flat_map(slow_buckets)
            .partition(|bucket| stalls.iter().any(|(_, logged)| bucket.contains(logged)));
        let explained = explained.iter().map(Bucket::id).collect();
        let long_calls = durations.cloned().unwrap_or_default().with_long_calls(|name| total_us(info, name));
        stalls.extend(unlogged.iter().map(|bucket| (bucket.id(), bucket.stall(&long_calls))));
        stalls.extend(events.iter().flat_map(Reply::elements).filter_map(from_latency_event));
        if stalls.iter().all(|(_, stall)| stall.cause != Cause::Fork) {
            stalls.extend(latest_fork(info));
        }
        stalls.retain(|(_, stall)| stall.us >= THRESHOLD_US);
        Ok(StallHistory {
            stalls,
            explained,
            fields: Info::default(),
            limits: Some(limits(slow_log.is_some(), is_monitored)),
        })
    }

    pub(super) fn from_section(fields: Info) -> StallHistory {
        let stalls = fields.with_prefix("stall").filter_map(|(id, line)| Some((id.to_owned(), Stall::parse(line)?)));
        let stalls = stalls.collect();
        StallHistory { stalls, fields, ..StallHistory::default() }
    }

    pub fn all(&self) -> impl Iterator<Item = &Stall> {
        self.stalls.iter().map(|(_, stall)| stall)
    }

    /// Returns the stalls that an earlier history lacks.
    pub(super) fn since<'a>(&'a self, before: &'a StallHistory) -> impl Iterator<Item = &'a Stall> {
        let is_new = move |(id, _): &&(String, Stall)| {
            !before.explained.contains(id) && before.stalls.iter().all(|(known, _)| known != id)
        };
        self.stalls.iter().filter(is_new).map(|(_, stall)| stall)
    }
}

fn limits(has_slow_log: bool, is_monitored: bool) -> Limits {
    let events = if is_monitored { "" } else { "fsyncs, expiry, eviction or " };
    let log = if has_slow_log { "" } else { ", and its slow log cannot be read" };
    let remedy = match is_monitored {
        true => "run redis-cli --intrinsic-latency 100 on the server's machine to measure the waits",
        false => "CONFIG SET latency-monitor-threshold 10 makes it time fsyncs, expiry and eviction",
    };
    let what = format!("this server does not report stalls from {events}waits for the CPU{log}");
    Limits { what, remedy, hides_disk: !is_monitored }
}

fn slow_call(call: SlowCall, unix_ms: i64, us: u64) -> Stall {
    Stall { cause: Cause::of_command(&call.command), unix_ms, us, call: Some(Box::new(call)), ..Stall::default() }
}

/// Returns true if the duration of the command is that of its fork, which has its own record.
fn only_forks(command: &str) -> bool {
    matches!(command, "bgsave" | "bgrewriteaof")
}

/// The slow log does not mark keys. Only a script's keys have a fixed place, so other commands are shown with their first
/// argument.
fn from_slow_log(entry: &Reply) -> Option<(String, Stall)> {
    let [id, unix_s, us, args, client @ ..] = entry.elements() else { return None };
    let text = |parts: &[Reply], at: usize| parts.get(at).and_then(Reply::text).unwrap_or_default().to_vec();
    let args = args.elements();
    let command = String::from_utf8_lossy(&text(args, 0)).to_ascii_lowercase();
    if only_forks(&command) {
        return None;
    }
    // Old releases of Redis log the password.
    let script = if command == "auth" { Vec::new() } else { text(args, 1) };
    let has_key = Cause::of_command(&command) == Cause::Script && text(args, 2) != b"0";
    let key = if has_key { text(args, 3) } else { Vec::new() };
    let call = SlowCall { command, script, key, address: text(client, 0), client_name: text(client, 1) };
    let stall = slow_call(call, unix_s.int()?.saturating_mul(1000), us.int()?.try_into().ok()?);
    Some((format!("slowlog {}", id.int()?), stall))
}

/// The calls of a command that took between half of `upto_us` and `upto_us`. The last bucket has all longer calls too.
struct Bucket<'a> {
    command: &'a str,
    upto_us: u64,
    calls: u64,
}

impl Bucket<'_> {
    fn id(&self) -> String {
        format!("{} {} {}", self.command, self.upto_us, self.calls)
    }

    fn is_last(&self) -> bool {
        self.upto_us >= RECORDED_MAX_US
    }

    /// Returns true if an entry of the slow log is one of these calls. The server rounds the bounds by up to 1 %.
    fn contains(&self, logged: &Stall) -> bool {
        let name = self.command.split('|').next();
        logged.call.as_ref().is_some_and(|call| Some(call.command.as_str()) == name)
            && logged.us >= self.upto_us / 2 - self.upto_us / 100
            && (logged.us <= self.upto_us || self.is_last())
    }

    /// Returns a stall with the duration that is certain. `long_calls` is the result of `Durations::with_long_calls`.
    fn stall(&self, long_calls: &Durations) -> Stall {
        let buckets = long_calls.commands().find(|(name, _)| *name == self.command);
        let longest_us = buckets.and_then(|(_, buckets)| buckets.keys().next_back().copied());
        let us = longest_us.filter(|us| self.is_last() && *us > self.upto_us).unwrap_or(self.upto_us / 2);
        slow_call(SlowCall { command: self.command.to_owned(), ..SlowCall::default() }, 0, us)
    }
}

fn slow_buckets(durations: &Durations) -> Vec<Bucket<'_>> {
    let mut found = Vec::new();
    for (command, buckets) in durations.commands().filter(|(name, _)| !is_monitoring_command(name) && !only_forks(name))
    {
        let slow = buckets.iter().filter(|(upto, calls)| **calls > 0 && **upto / 2 >= THRESHOLD_US);
        found.extend(slow.map(|(&upto_us, &calls)| Bucket { command, upto_us, calls }));
    }
    found
}

/// Returns the time of all calls of a command.
fn total_us(info: &Info, command: &str) -> Option<f64> {
    part_number(info.text(&format!("cmdstat_{command}"))?, "usec")
}

fn from_latency_event(event: &Reply) -> Option<(String, Stall)> {
    let [name, unix_s, ms, ..] = event.elements() else { return None };
    let (name, unix_s, ms) = (str::from_utf8(name.text()?).ok()?, unix_s.int()?, u64::try_from(ms.int()?).ok()?);
    let cause = match name {
        "fork" => Cause::Fork,
        "aof-fsync-always" => Cause::Fsync,
        "aof-write" | "aof-fstat" | "aof-rename" | "rdb-unlink-temp-file" => Cause::Disk,
        "expire-cycle" => Cause::Expiry,
        "eviction-cycle" => Cause::Eviction,
        "active-defrag-cycle" => Cause::Defrag,
        // The other events are parts of these, or are commands.
        _ => return None,
    };
    let stall = Stall { cause, unix_ms: unix_s.saturating_mul(1000), us: ms.saturating_mul(1000), ..Stall::default() };
    Some((format!("{name} {unix_s} {ms}"), stall))
}

fn latest_fork(info: &Info) -> Option<(String, Stall)> {
    let us = info.number("latest_fork_usec")? as u64;
    Some((format!("fork {us}"), Stall { cause: Cause::Fork, us, ..Stall::default() }))
}
