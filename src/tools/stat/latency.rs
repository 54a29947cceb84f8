//! The `latency` mode: compares round-trip time with the server's execution time and names the slow part.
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

use super::metrics::{SamplePair, Unit, format_short};
use super::options::Options;
use super::sample::{Connection, Sample, SampleOptions};
use super::stalls::StallMonitor;
use super::table::wrapped;
use super::{DEFAULT_INTERVAL, ExitError, Screen, bars, screen, servers, time_of_day};
use crate::benchmark::latency::Latencies;
use crate::connection::{Server, elements};
use crate::printable;

/// The pause between two PINGs.
const PING_INTERVAL: Duration = Duration::from_millis(10);
/// The thresholds for a slow median round trip and for a single slow round trip, in seconds.
const SLOW_MEDIAN_S: f64 = 0.001;
const SLOW_MAX_S: f64 = 0.01;

/// The measurements of one server in one interval.
struct Row {
    server: usize,
    begun: Instant,
    trips: Latencies,
    before: Option<Sample>,
    now: Result<Sample, String>,
}

#[derive(Clone, Debug, PartialEq)]
enum Cause {
    Fast,
    /// The latency is caused by a slow command. Holds its name and the upper bound of its duration in microseconds.
    Command(String, u64),
    /// The latency is caused by the machine that runs redis-stat, which stalled for this many seconds.
    Machine(f64),
    Queue,
    Network,
    /// The cause of the latency is unknown, because this server version does not report per-command durations.
    Unclear,
}

impl Cause {
    /// Determines the cause of high latency from the `median` and `max` round-trip times, in seconds. `local_stall` is
    /// the longest stall of the local machine, if it was measured.
    fn of(median: f64, max: f64, local_stall: Option<f64>, pair: &SamplePair<'_>) -> Cause {
        let trip = match (median >= SLOW_MEDIAN_S, max >= SLOW_MAX_S) {
            (true, _) => median,
            (_, true) => max,
            _ => return Cause::Fast,
        };
        let durations = pair.durations();
        // LATENCY HISTOGRAM has power-of-two buckets, so a command's duration is known only to within a factor of two.
        let slowest = durations
            .as_ref()
            .and_then(|durations| durations.slowest())
            .filter(|(_, us)| *us as f64 / 1e6 >= trip / 2.0);
        match slowest {
            Some((name, us)) => Cause::Command(name.to_owned(), us),
            None if local_stall.is_some_and(|local_stall| local_stall >= trip / 2.0) => {
                Cause::Machine(local_stall.unwrap_or_default())
            }
            None if pair.busy().is_some_and(|busy| busy >= 80.0) => Cause::Queue,
            None if durations.is_none() => Cause::Unclear,
            None => Cause::Network,
        }
    }

    fn word(&self) -> &'static str {
        match self {
            Cause::Fast => "quick",
            Cause::Command(..) => "command",
            Cause::Machine(_) => "machine",
            Cause::Queue => "queue",
            Cause::Network => "network",
            Cause::Unclear => "slow",
        }
    }

    fn explanation(&self) -> Option<String> {
        Some(match self {
            Cause::Fast => return None,
            Cause::Command(name, us) => {
                let took = format_short(Unit::Seconds, *us as f64 / 1e6);
                format!("command: {name} took up to {took} and blocked all other clients; see SLOWLOG GET")
            }
            Cause::Machine(seconds) => {
                let stall = format_short(Unit::Seconds, *seconds);
                format!("machine: the local machine stalled for up to {stall}, so the server may not be the cause")
            }
            Cause::Queue => "queue: each command is fast, but the server is saturated; spread the load".to_owned(),
            Cause::Network => {
                "network: the server itself was fast. The time was lost in the network, or the client or \
                 server machine is busy; --intrinsic checks the local machine"
                    .to_owned()
            }
            Cause::Unclear => {
                "slow: servers before 7.0 do not report command durations; SLOWLOG GET may show the cause".to_owned()
            }
        })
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
    let (mut causes, mut printed, mut has_answered) = (vec![Cause::Fast; servers.len()], 0, false);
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

    /// Prints one row. `cause` holds the cause of high latency found in the previous interval, and is updated.
    fn row(&mut self, row: &Row, cause: &mut Cause, out: &mut dyn Write) -> io::Result<()> {
        let (name, first) = (&self.names[row.server], self.first_column_width());
        let end = name.chars().skip(name.chars().count().saturating_sub(first)).collect::<String>();
        let head = if self.is_single() { time_of_day() } else { format!("{end:<first$}") };
        let now = match &row.now {
            Ok(now) => now,
            Err(why) => return writeln!(out, "{head}! no answer: {}", printable(why.as_bytes())),
        };
        let pair = SamplePair { now, before: row.before.as_ref() };
        let local_stall = self.machine.as_mut().map(|machine| machine.worst_since(row.begun).as_secs_f64());
        let found =
            Cause::of(ns_to_seconds(row.trips.percentile(50.0).ns), ns_to_seconds(row.trips.max()), local_stall, &pair);
        let stall =
            local_stall.map_or(String::new(), |seconds| format!(" {:>5}", format_short(Unit::Seconds, seconds)));
        writeln!(out, "{head} {}{stall} {}", format_stats(&row.trips, &pair, self.shows_p999()), found.word())?;
        // Explain the cause of the latency only when it differs from that of the previous interval.
        if found.word() != cause.word() {
            let text = found.explanation().map(|text| printable(text.as_bytes()));
            for line in text.iter().flat_map(|text| wrapped(text, self.screen.columns - 2)) {
                writeln!(out, "? {line}")?;
            }
        }
        *cause = found;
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
    loop {
        let (mut trips, begun) = (Latencies::new(2), Instant::now());
        let mut failed = None;
        if before.is_none() {
            match conn.sample(SampleOptions::default()) {
                Ok(sample) => before = Some(sample),
                Err(why) => failed = Some(why),
            }
        }
        while begun.elapsed() < interval {
            if failed.is_none() {
                let sent_at = Instant::now();
                match conn.call(&[b"PING"]).as_deref().map(elements).as_deref() {
                    Ok([Element::Status(_)]) => trips.record(sent_at.elapsed().as_nanos() as u64, 1),
                    Ok([Element::Error(text)]) => failed = Some(String::from_utf8_lossy(text).into_owned()),
                    Ok(_) => failed = Some("unexpected reply to PING".to_owned()),
                    Err(why) => failed = Some(why.to_string()),
                }
            }
            thread::sleep(PING_INTERVAL.min(interval.saturating_sub(begun.elapsed())));
        }
        let now = match failed {
            Some(why) => {
                conn.disconnect();
                Err(why)
            }
            None => conn.sample(SampleOptions::default()),
        };
        let next = now.as_ref().ok().cloned();
        if rows.send(Row { server: number, begun, trips, before: before.take(), now }).is_err() {
            return;
        }
        before = next;
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::tests::two_samples;
    use super::*;
    use crate::stat::durations::Durations;

    fn cause(p99: f64, most: f64, busy_seconds: f64, slowest_us: Option<u64>) -> Cause {
        let now = format!("used_cpu_user:{busy_seconds} used_cpu_sys:0");
        let [mut before, mut now] = two_samples("used_cpu_user:0 used_cpu_sys:0", &now);
        if let Some(us) = slowest_us {
            let reply = format!(
                "*2\r\n$4\r\nkeys\r\n*4\r\n$5\r\ncalls\r\n:1\r\n$14\r\nhistogram_usec\r\n*2\r\n:{us}\r\n:1\r\n"
            );
            before.durations = Ok(Durations::default());
            now.durations = Ok(Durations::parse(&elements(reply.as_bytes())).unwrap());
        }
        Cause::of(p99, most, Some(0.002), &SamplePair { now: &now, before: Some(&before) })
    }

    #[test]
    fn latency_cause_is_identified() {
        assert_eq!(cause(0.0002, 0.002, 2.0, Some(4)), Cause::Fast);
        assert_eq!(cause(0.0002, 0.3, 0.1, Some(268_435)), Cause::Command("keys".to_owned(), 268_435));
        assert_eq!(cause(0.005, 0.006, 1.9, Some(264)), Cause::Queue);
        assert_eq!(cause(0.005, 0.006, 0.1, Some(264)), Cause::Network);
        assert_eq!(cause(0.005, 0.006, 0.1, None), Cause::Unclear);
        assert_eq!(cause(0.0035, 0.006, 1.9, Some(264)), Cause::Machine(0.002));
    }
}
