//! The output of one test: the progress line and the result in each format.
//!
//! Prints the lines of redis-benchmark 7.0.15, or the same statistics as JSON.
//!
//! Invariants: a title may contain any character and is always quoted correctly in CSV and JSON.
//!
//! Counterpart in C Redis: `showThroughput`, `showLatencyReport`.

use std::io::{self, Write};

use serde_json::{Value, json};

use super::latency::{CumulativeCount, Latencies};
use super::load::Load;
use super::options::Output;
use super::pool::{Outcome, Progress};
use super::topology::NodeSelection;

pub const CSV_HEADER: &str = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\
                            \"p95_latency_ms\",\"p99_latency_ms\",\"max_latency_ms\"";

/// The persistence settings that a server reports.
#[derive(Clone, Debug, Default)]
pub struct Persistence {
    pub save: String,
    pub appendonly: String,
}

fn ms(ns: u64) -> f64 {
    ns as f64 / 1e6
}

/// The progress line, which is overwritten in place.
#[derive(Default)]
pub struct ProgressLine {
    printed: usize,
    last: Progress,
}

impl ProgressLine {
    pub fn print(&mut self, title: &str, now: Progress, out: &mut dyn Write) -> io::Result<()> {
        let rate = |requests: u64, ns: u64| requests as f64 * 1e9 / ns.max(1) as f64;
        let mean = |latency_ns: u64, requests: u64| ms(latency_ns) / requests.max(1) as f64;
        // A worker updates its request count and latency sum separately, so the sum may lag slightly behind the count.
        let (requests, latency) =
            (now.requests.saturating_sub(self.last.requests), now.latency_ns.saturating_sub(self.last.latency_ns));
        let line = format!(
            "{title}: rps={:.1} (overall: {:.1}) avg_msec={:.3} (overall: {:.3})",
            rate(requests, now.ns.saturating_sub(self.last.ns)),
            rate(now.requests, now.ns),
            mean(latency, requests),
            mean(now.latency_ns, now.requests)
        );
        self.clear(out)?;
        write!(out, "{line}\r")?;
        (self.printed, self.last) = (line.len(), now);
        out.flush()
    }

    /// Overwrites the line with spaces, so that a shorter line can follow.
    pub fn clear(&self, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "{:1$}\r", " ", self.printed)
    }
}

/// Prints the result of a test.
pub fn print_result(
    output: Output,
    load: &Load,
    persistence: &[Option<Persistence>],
    done: &Outcome,
    out: &mut dyn Write,
) -> io::Result<()> {
    let (title, latencies) = (&load.test.title, &done.latencies);
    let percentile = |percent: f64| ms(latencies.percentile(percent).ns);
    let stats = [
        ("avg", latencies.mean() / 1e6),
        ("min", ms(latencies.min())),
        ("p50", percentile(50.0)),
        ("p95", percentile(95.0)),
        ("p99", percentile(99.0)),
        ("max", ms(latencies.max())),
    ];
    match output {
        Output::Quiet => {
            writeln!(out, "{title}: {:.2} requests per second, p50={:.3} msec", done.per_second(), stats[2].1)?;
        }
        Output::Csv => {
            write!(out, "\"{}\",\"{:.2}\"", title.replace('"', "\"\""), done.per_second())?;
            stats.iter().try_for_each(|(_, ms)| write!(out, ",\"{ms:.3}\""))?;
            writeln!(out)?;
        }
        Output::Json => {
            let latencies = stats.iter().copied().chain([("p99.9", percentile(99.9))]);
            let object = json!({
                "test": title,
                "requests": done.requests(),
                "seconds": rounded(done.ns as f64 / 1e9, 6),
                "rps": rounded(done.per_second(), 2),
                "latency_ms": latencies.map(|(name, ms)| (name, rounded(ms, 6))).collect::<Value>(),
            });
            writeln!(out, "{object}")?;
        }
        Output::Blocks => {
            print_setup(load, persistence, done, out)?;
            print_distribution(latencies, out)?;
            writeln!(out, "Summary:\n  throughput summary: {:.2} requests per second", done.per_second())?;
            writeln!(out, "  latency summary (msec):")?;
            let names: String = stats.iter().map(|(name, _)| format!(" {name:>9}")).collect();
            let values: String = stats.iter().map(|(_, ms)| format!(" {ms:>9.3}")).collect();
            writeln!(out, "   {names}\n   {values}")?;
        }
    }
    out.flush()
}

fn print_setup(
    load: &Load,
    persistence: &[Option<Persistence>],
    done: &Outcome,
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(out, "====== {} ======", load.test.title)?;
    writeln!(out, "  {} requests completed in {:.2} seconds", done.requests(), done.ns as f64 / 1e9)?;
    writeln!(out, "  {} parallel clients", load.clients)?;
    writeln!(out, "  {} bytes payload", load.test.payload)?;
    writeln!(out, "  keep alive: {}", u8::from(load.keepalive))?;
    let known = persistence.iter().enumerate().filter_map(|(node, known)| Some((node, known.as_ref()?)));
    if load.nodes[0].tag.is_some() {
        let nodes = match load.selection {
            NodeSelection::Masters => "masters",
            NodeSelection::Replicas => "replicas",
            NodeSelection::All => "nodes",
        };
        writeln!(out, "  cluster mode: yes ({} {nodes})", load.nodes.len())?;
        for (node, Persistence { save, appendonly }) in known {
            let save = if save.is_empty() { "NONE" } else { save };
            writeln!(out, "  node [{node}] configuration:\n    save: {save}\n    appendonly: {appendonly}")?;
        }
    } else {
        for (_, Persistence { save, appendonly }) in known {
            writeln!(out, "  host configuration \"save\": {save}")?;
            writeln!(out, "  host configuration \"appendonly\": {appendonly}")?;
        }
    }
    if load.reports_threads {
        writeln!(out, "  multi-thread: yes\n  threads: {}\n", load.threads)
    } else {
        writeln!(out, "  multi-thread: no\n")
    }
}

/// Prints two distributions: by percentile, halving the distance to 100% at each step, and by latency, in steps of 0.1
/// ms up to 2 ms and of 1 ms above.
fn print_distribution(latencies: &Latencies, out: &mut dyn Write) -> io::Result<()> {
    let line = |percent: f64, upto: CumulativeCount, out: &mut dyn Write| {
        writeln!(out, "{percent:.3}% <= {:.3} milliseconds (cumulative count {})", ms(upto.ns), upto.count)
    };
    writeln!(out, "Latency by percentile distribution:")?;
    let (mut percent, mut printed) = (0.0, 0);
    while printed < latencies.count() {
        let upto = latencies.percentile(percent);
        if upto.count > printed {
            line(percent, upto, out)?;
        }
        printed = upto.count;
        percent += (100.0 - percent) / 2.0;
    }
    line(100.0, latencies.percentile(100.0), out)?;
    writeln!(out, "\nCumulative distribution of latencies:")?;
    let (mut ns, mut printed) = (100_000, None);
    while printed < Some(latencies.count()) {
        let upto = CumulativeCount { ns, count: latencies.count_up_to(ns) };
        if printed != Some(upto.count) {
            line(upto.count as f64 * 100.0 / latencies.count() as f64, upto, out)?;
        }
        printed = Some(upto.count);
        ns += if ns < 2_000_000 { 100_000 } else { 1_000_000 };
    }
    writeln!(out)
}

/// Returns `value` as a JSON number with at most `digits` decimals, or `null` if it is not finite.
pub fn rounded(value: f64, digits: usize) -> Value {
    format!("{value:.digits$}").parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distribution_matches_redis_benchmark_format() {
        let mut latencies = Latencies::new(3);
        (0..1000).for_each(|n| latencies.record(n * 5000, 1));
        let mut out = Vec::new();
        print_distribution(&latencies, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let (first, second) = text.split_once("\n\n").unwrap();
        let first: Vec<&str> = first.lines().collect();
        assert_eq!(
            first[..2],
            ["Latency by percentile distribution:", "0.000% <= 0.000 milliseconds (cumulative count 1)"]
        );
        assert!(first[2].starts_with("50.000% <= 2.") && first[3].starts_with("75.000% <= 3."), "{text}");
        assert_eq!(*first.last().unwrap(), "100.000% <= 4.995 milliseconds (cumulative count 1000)");
        let second: Vec<&str> = second.trim_end().lines().collect();
        assert_eq!(second[1], "2.100% <= 0.100 milliseconds (cumulative count 21)");
        let last = [
            "80.100% <= 4.000 milliseconds (cumulative count 801)",
            "100.000% <= 5.000 milliseconds (cumulative count 1000)",
        ];
        assert_eq!(second[second.len() - 2..], last, "{text}");
    }

    #[test]
    fn progress_line_overwrites_previous_line() {
        let (mut running, mut out) = (ProgressLine::default(), Vec::new());
        let progress = |ns, requests, latency_ns| Progress { ns, requests, latency_ns, clients: 1 };
        running.print("GET", progress(250_000_000, 1000, 50_000_000), &mut out).unwrap();
        running.print("GET", progress(500_000_000, 3000, 100_000_000), &mut out).unwrap();
        let first = "GET: rps=4000.0 (overall: 4000.0) avg_msec=0.050 (overall: 0.050)";
        let second = "GET: rps=8000.0 (overall: 6000.0) avg_msec=0.025 (overall: 0.033)";
        let expected = format!(" \r{first}\r{}\r{second}\r", " ".repeat(first.len()));
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn json_numbers_are_rounded() {
        assert_eq!([1.236, f64::INFINITY].map(|value| rounded(value, 2).to_string()), ["1.24", "null"]);
    }
}
