//! The `latency` mode: measures round trips, and names the cause of each slow interval.
//!
//! Sends PING to each server about 100 times per second and shows the result next to the server's own statistics for
//! the same interval.
//!
//! Invariants: each server has its own thread, so one server cannot delay another. If a server version does not report
//! enough to find the cause, the output says so.

use std::io::{self, Write};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::resp::reader::Element;
use redstart_os::sys::scheduler::ThreadStats;

use super::metrics::{SamplePair, Unit, format_short};
use super::options::Options;
use super::sample::{Connection, Sample, SampleOptions};
use super::slowness::{self, RoundTrips};
use super::stalls::StallMonitor;
use super::table::wrapped;
use super::{DEFAULT_INTERVAL, ExitError, Screen, bars, screen, servers, time_of_day};
use crate::benchmark::latency::Latencies;
use crate::connection::{Server, elements};
use crate::printable;

/// The pause between two PINGs.
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// The measurements of one server in one interval.
struct Row {
    server: usize,
    begun: Instant,
    trips: Latencies,
    local_waits: LocalWaits,
    before: Option<Sample>,
    now: Result<Sample, String>,
}

/// How long the measuring thread has waited for a CPU during its PINGs, in microseconds.
#[derive(Default)]
struct LocalWaits {
    total: u64,
    longest: u64,
}

impl Row {
    /// `local_stall` is the longest stall of the local machine in seconds, if it was measured.
    fn round_trips(&self, local_stall: Option<f64>) -> RoundTrips {
        let (count, us) = (self.trips.count() as f64, |ns: u64| ns as f64 / 1e3);
        RoundTrips {
            count,
            min: us(self.trips.min()),
            median: us(self.trips.percentile(50.0).ns),
            max: us(self.trips.max()),
            local_median: self.local_waits.total as f64 / count.max(1.0),
            local_max: (self.local_waits.longest as f64).max(local_stall.unwrap_or(0.0) * 1e6),
        }
    }
}

pub fn run(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    let (interval, (sender, rows)) = (options.interval.unwrap_or(DEFAULT_INTERVAL), channel());
    let servers = servers(options);
    for (number, server) in servers.iter().cloned().enumerate() {
        let sender = sender.clone();
        // The thread runs until the program exits.
        thread::spawn(move || measure(number, server, interval, &sender));
    }
    let names = servers.iter().map(|server| printable(server.endpoint().to_string().as_bytes())).collect();
    let machine = options.intrinsic.then(StallMonitor::start);
    let mut report =
        Report { screen: screen(options), names, machine, verbose: options.verbose, logscale: options.logscale };
    let (mut causes, mut printed, mut has_answered) = (vec![None; servers.len()], 0, false);
    for row in rows {
        if printed % 20 == 0 {
            report.header(out)?;
        }
        has_answered |= row.now.is_ok();
        report.row(&row, &mut causes[row.server], out)?;
        out.flush()?;
        printed += 1;
        if options.count.is_some_and(|count| printed >= count * servers.len() as u64) {
            break;
        }
    }
    Ok(if has_answered { 0 } else { 2 })
}

struct Report {
    screen: Screen,
    names: Vec<String>,
    /// Measures stalls of the machine that redis-stat runs on (`--intrinsic`).
    machine: Option<StallMonitor>,
    verbose: bool,
    logscale: bool,
}

impl Report {
    fn is_single(&self) -> bool {
        self.names.len() == 1
    }

    /// Returns true if there is room for the p99.9 column.
    fn shows_p999(&self) -> bool {
        self.is_single() && self.machine.is_none()
    }

    /// Returns the width of the first column. It shows the time if there is one server, and otherwise the last
    /// characters of the server's name.
    fn first_column_width(&self) -> usize {
        if self.is_single() { 8 } else { 14 }
    }

    fn header(&self, out: &mut dyn Write) -> io::Result<()> {
        let first = self.first_column_width();
        if self.is_single() {
            writeln!(out, "{}", self.names[0])?;
        }
        writeln!(out, "{:first$} {:<40} in the server", "", "round trip")?;
        let p999 = if self.shows_p999() { "p99.9 " } else { "" };
        let here = if self.machine.is_some() { "  here" } else { "" };
        writeln!(
            out,
            "{:<first$} ping   min   avg   p50   p99 {p999}  max   p50   p99  turn busy{here} slow",
            if self.is_single() { "time" } else { "server" }
        )
    }

    /// Prints one row. `cause` holds what the server's previous row has named, and is updated.
    fn row(&mut self, row: &Row, cause: &mut Option<String>, out: &mut dyn Write) -> io::Result<()> {
        let (name, first) = (&self.names[row.server], self.first_column_width());
        let end = name.chars().skip(name.chars().count().saturating_sub(first)).collect::<String>();
        let head = if self.is_single() { time_of_day() } else { format!("{end:<first$}") };
        let now = match &row.now {
            Ok(now) => now,
            Err(why) => {
                // A long stall can be the reason, so the next row lists the earlier stalls again.
                *cause = None;
                return writeln!(out, "{head}! no answer: {}", printable(why.as_bytes()));
            }
        };
        let pair = SamplePair { now, before: row.before.as_ref() };
        let local_stall = self.machine.as_mut().map(|machine| machine.worst_since(row.begun).as_secs_f64());
        let stall =
            local_stall.map_or(String::new(), |seconds| format!(" {:>5}", format_short(Unit::Seconds, seconds)));
        let found = row.round_trips(local_stall).explain(&pair);
        let word = found.as_ref().map_or("quick", |found| found.word);
        writeln!(out, "{head} {}{stall} {word}", format_stats(&row.trips, &pair, self.shows_p999()))?;
        let mut notes = Vec::new();
        if let (None, Some(before)) = (&cause, &row.before) {
            let earlier = slowness::summary(before).into_iter();
            notes.extend(earlier.map(|(_, verdict)| format!("earlier, {}; {}", verdict.problem, verdict.remedy)));
        }
        // A cause is explained again only if it concerns another call.
        let subject = match &found {
            Some(found) if matches!(word, "command" | "script") => found.what.split(" from ").next().unwrap_or(word),
            _ => word,
        };
        if cause.replace(subject.to_owned()).as_deref() != Some(subject) {
            notes.extend(found.as_ref().map(|found| format!("{word}: {}; {}", found.what, found.remedy)));
        }
        for line in notes.iter().flat_map(|text| wrapped(&printable(text.as_bytes()), self.screen.columns - 2)) {
            writeln!(out, "? {line}")?;
        }
        if self.verbose {
            let buckets = row
                .trips
                .power_of_two_buckets()
                .into_iter()
                .map(|(upto, count)| (format_short(Unit::Seconds, ns_to_seconds(upto)), count));
            for line in bars::lines(&buckets.collect::<Vec<_>>(), self.screen.unicode, self.logscale) {
                writeln!(out, "{line}")?;
            }
        }
        Ok(())
    }
}

fn ns_to_seconds(ns_to_seconds: u64) -> f64 {
    ns_to_seconds as f64 / 1e9
}

fn format_stats(trips: &Latencies, pair: &SamplePair<'_>, with_p999: bool) -> String {
    let time = |seconds: Option<f64>| seconds.map_or("-".to_owned(), |seconds| format_short(Unit::Seconds, seconds));
    let trip = |percent| time(Some(ns_to_seconds(trips.percentile(percent).ns)));
    let durations = pair.durations();
    let own = |percent| time(durations.as_ref().and_then(|d| d.percentile(percent)).map(|us| us as f64 / 1e6));
    let busy = pair.busy().map_or("-".to_owned(), |busy| format!("{busy:.0}%"));
    format!(
        "{:>4} {:>5} {:>5} {:>5} {:>5} {}{:>5} {:>5} {:>5} {:>5} {busy:>4}",
        trips.count(),
        time(Some(ns_to_seconds(trips.min()))),
        time(Some(trips.mean() / 1e9)),
        trip(50.0),
        trip(99.0),
        if with_p999 { format!("{:>5} ", trip(99.9)) } else { String::new() },
        time(Some(ns_to_seconds(trips.max()))),
        own(50.0),
        own(99.0),
        time(pair.mean_iteration().known()),
    )
}

/// Measures one server until the receiver of `rows` is dropped.
fn measure(number: usize, server: Server, interval: Duration, rows: &Sender<Row>) {
    let (mut conn, mut before) = (Connection::new(server), None);
    let wants = SampleOptions { stalls: true, ..SampleOptions::default() };
    let scheduler = ThreadStats::of_this_thread();
    let waited_us = || scheduler.read().map_or(0, |times| times.waited_us);
    loop {
        let (mut trips, begun) = (Latencies::new(2), Instant::now());
        let (mut failed, mut local_waits) = (None, LocalWaits::default());
        if before.is_none() {
            match conn.sample(wants) {
                Ok(sample) => before = Some(sample),
                Err(why) => failed = Some(why),
            }
        }
        while begun.elapsed() < interval {
            if failed.is_none() {
                let (waited_before, sent_at) = (waited_us(), Instant::now());
                match conn.call(&[b"PING"]).as_deref().map(elements).as_deref() {
                    Ok([Element::Status(_)]) => trips.record(sent_at.elapsed().as_nanos() as u64, 1),
                    Ok([Element::Error(text)]) => failed = Some(String::from_utf8_lossy(text).into_owned()),
                    Ok(_) => failed = Some("unexpected reply to PING".to_owned()),
                    Err(why) => failed = Some(why.to_string()),
                }
                let waited = waited_us().saturating_sub(waited_before);
                local_waits =
                    LocalWaits { total: local_waits.total + waited, longest: local_waits.longest.max(waited) };
            }
            thread::sleep(PING_INTERVAL.min(interval.saturating_sub(begun.elapsed())));
        }
        let now = match failed {
            Some(why) => {
                conn.disconnect();
                Err(why)
            }
            None => conn.sample(wants),
        };
        let next = now.as_ref().ok().cloned();
        if rows.send(Row { server: number, begun, trips, local_waits, before: before.take(), now }).is_err() {
            return;
        }
        before = next;
    }
}
