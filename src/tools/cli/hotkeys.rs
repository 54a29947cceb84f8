//! `--hotkeys` on a server without an LFU policy: measures the keys with the HOTKEYS command.
//!
//! Invariants: a server has one tracking session. If another client has started it, this mode only prints its results.
//! The exception is a periodic session of redis-stat, which is replaced once it has ended. A session that this mode
//! starts is removed at the end, also after Ctrl-C, SIGTERM or SIGHUP, and stops by itself if the program is killed.
//!
//! Counterpart in C Redis: none; `findHotKeys` requires an LFU policy.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use redstart_base::glob::{self, Case};
use redstart_os::sys::clock::wall_us;

use super::client::Client;
use super::keys::{self, HOTTEST, percentage};
use super::options::Options;
use super::reply::Reply;
use super::stdio::eprint_line;
use super::terminal::Interrupts;
use super::{CliError, connect};
use crate::{STAT_HOTKEYS_RATIO, STAT_HOTKEYS_SECONDS};

const MEASURING_TIME: Duration = Duration::from_secs(3);
/// The request that starts a session. COUNT is the maximum, so that `--pattern` has keys to select from. DURATION is
/// longer than `MEASURING_TIME`, so that no other client can start a session before this one is removed.
const START: &str = "HOTKEYS START METRICS 2 CPU NET COUNT 64 DURATION 10";
/// The reply timeout during a session. It also limits how long a server that hangs can delay a signal.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A HOTKEYS GET reply. It has no fields if the server has no session.
struct Report(Reply);

impl Report {
    fn fetch(client: &mut Client) -> Result<Report, CliError> {
        Ok(Report(client.call(&[b"HOTKEYS", b"GET"])?))
    }

    fn field(&self, name: &str) -> Option<&Reply> {
        self.0.elements().first()?.field(name)
    }

    fn number(&self, name: &str) -> u64 {
        self.field(name).and_then(Reply::int).unwrap_or(0) as u64
    }

    /// Returns the start time, which identifies the session.
    fn session(&self) -> Option<i64> {
        self.field("collection-start-time-unix-ms")?.int()
    }

    fn is_active(&self) -> bool {
        self.number("tracking-active") == 1
    }

    /// Returns true if the session has the sample ratio of redis-stat and has not outlasted the sessions of redis-stat.
    fn is_from_redis_stat(&self) -> bool {
        self.number("sample-ratio") == STAT_HOTKEYS_RATIO
            && self.number("collection-duration-ms") / 1000 <= STAT_HOTKEYS_SECONDS
    }

    fn seconds_since_end(&self) -> u64 {
        let end_ms = self.number("collection-start-time-unix-ms").saturating_add(self.number("collection-duration-ms"));
        ((wall_us() / 1000) as u64).saturating_sub(end_ms) / 1000
    }

    fn print(&self, options: &Options, out: &mut impl Write) -> io::Result<()> {
        let (seconds, ratio) = (self.number("collection-duration-ms") as f64 / 1000.0, self.number("sample-ratio"));
        let sampling = if ratio > 1 { format!(", sampling 1 in {ratio} commands") } else { String::new() };
        writeln!(out, "\n-------- summary -------\n\nTracked the keys for {seconds:.1} seconds{sampling}.")?;
        let metrics = [
            ("CPU time", "us", "by-cpu-time-us", "all-commands-all-slots-us"),
            ("network traffic", "bytes", "by-net-bytes", "net-bytes-all-commands-all-slots"),
        ];
        let is_wanted = |key: &[u8]| options.pattern.as_ref().is_none_or(|p| glob::matches(p, key, Case::Sensitive));
        for (title, unit, list, total) in metrics {
            let Some(list) = self.field(list) else { continue };
            let keys = list.elements().as_chunks().0.iter().filter_map(|[key, cost]| key.text().zip(cost.int()));
            let keys: Vec<_> = keys.filter(|(key, _)| is_wanted(key)).take(HOTTEST).collect();
            writeln!(out, "\nHot keys by {title}:{}", if keys.is_empty() { " none" } else { "" })?;
            for (key, cost) in keys {
                let share = percentage((cost as u64).saturating_mul(ratio), self.number(total)).min(100.0);
                writeln!(out, "{cost:>12} {unit} {share:>6.2}%  {}", options.style.charset.quoted(key))?;
            }
        }
        Ok(())
    }
}

/// Runs `--hotkeys`. Scans the LFU counters if the server has them, or if it does not offer HOTKEYS to this client.
pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut client = connect(options)?;
    if !lacks_lfu_policy(&mut client)? {
        return keys::find_hot_keys(options);
    }
    let mut report = Report::fetch(&mut client)?;
    if report.0.error().is_some() {
        return keys::find_hot_keys(options);
    }
    let mut out = io::stdout().lock();
    if report.is_from_redis_stat() && report.is_active() {
        writeln!(out, "\n# Waiting up to {STAT_HOTKEYS_SECONDS} seconds for the session of redis-stat to end.")?;
        while report.is_from_redis_stat() && report.is_active() {
            thread::sleep(POLL_INTERVAL);
            report = Report::fetch(&mut client)?;
        }
    }
    if report.session().is_none() || report.is_from_redis_stat() {
        let seconds = MEASURING_TIME.as_secs();
        writeln!(out, "\n# Tracking the keys of all databases for {seconds} seconds. Press Ctrl-C to stop earlier.")?;
        report = measure(&mut client)?;
    } else if report.is_active() {
        writeln!(out, "\n# Another client is tracking hot keys. These are its results so far.")?;
    } else {
        let age = report.seconds_since_end();
        writeln!(out, "\n# These are the results of an earlier session, which ended {age} seconds ago.")?;
        writeln!(out, "# To measure again, first run HOTKEYS RESET.")?;
    }
    report.print(options, &mut out)?;
    Ok(0)
}

fn lacks_lfu_policy(client: &mut Client) -> Result<bool, CliError> {
    let reply = client.call(&[b"INFO", b"memory"])?;
    let info = String::from_utf8_lossy(reply.text().unwrap_or_default());
    Ok(info.lines().any(|line| line.starts_with("maxmemory_policy:") && !line.contains("lfu")))
}

/// Runs a tracking session, removes it from the server and returns its results.
fn measure(client: &mut Client) -> Result<Report, CliError> {
    client.timeout = Some(REPLY_TIMEOUT);
    let interrupts = Interrupts::watch_with(&[Signal::SIGTERM, Signal::SIGHUP])?;
    let start: Vec<&[u8]> = START.split(' ').map(str::as_bytes).collect();
    if let Some(error) = client.call(&start)?.error() {
        return Err(CliError::new(format!("Error: {}", String::from_utf8_lossy(error))));
    }
    let own = Report::fetch(client)?.session();
    interrupts.wait(MEASURING_TIME)?;
    // The server's `timeout` may have closed the idle connection.
    if client.is_closed_by_server() {
        client.open().map_err(CliError::new)?;
    }
    let report = Report::fetch(client)?;
    if report.session().is_none() || report.session() != own {
        return Err(CliError::new("Error: another client has replaced or removed the tracking session"));
    }
    if report.is_active() {
        client.call(&[b"HOTKEYS", b"STOP"])?;
    }
    if let Some(error) = client.call(&[b"HOTKEYS", b"RESET"])?.error() {
        eprint_line(format_args!("Warning: cannot remove the tracking session: {}", String::from_utf8_lossy(error)));
    }
    Ok(report)
}
