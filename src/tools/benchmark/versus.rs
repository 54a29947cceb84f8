//! `--vs`: runs the same load against two servers alternately and compares the results.
//!
//! Each test consists of several pairs of runs. One line per test shows the throughput, the servers' CPU time and the
//! ratios.
//!
//! Invariants: one server is idle while the other is measured. The server that runs first alternates, and the first
//! pair is discarded. The reported ratio is the median over the pairs, so brief outside load on the machine affects one
//! pair and not the result.

use std::fs;
use std::io::{self, Write};

use redstart_base::resp::reader::Element;
use serde_json::json;

use super::load::{Load, Node};
use super::options::Output;
use super::pool::{Job, WorkerPool, with_pool};
use super::report::rounded;
use crate::connection::{Session, elements};

/// The number of measured pairs of runs per test. A pair is one run against each of the two servers.
pub const PAIRS: u64 = 9;

/// A local process whose CPU time can be read.
#[derive(Clone, Copy, Debug)]
pub struct Process(u64);

impl Process {
    /// Returns the server's process, if the server runs on this machine.
    pub fn of(session: &mut Session) -> Option<Process> {
        if !session.resolved_addr().is_local() {
            return None;
        }
        let reply = session.call(&[b"INFO", b"server"]).ok()?;
        let (Element::Bulk(text) | Element::Verbatim { text, .. }) = *elements(&reply).first()? else { return None };
        let text = String::from_utf8_lossy(text);
        let id = text.lines().find_map(|line| line.strip_prefix("process_id:"))?.trim().parse().ok()?;
        Process(id).cpu_ns().map(|_| Process(id))
    }

    /// Returns the CPU time of all threads in nanoseconds. The resolution is 10 ms if the kernel has no `schedstat`.
    fn cpu_ns(self) -> Option<u64> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.0)).ok()?;
        let of_thread =
            |path: std::path::PathBuf| fs::read_to_string(path).ok()?.split(' ').next()?.parse::<u64>().ok();
        let sum = threads.flatten().filter_map(|thread| of_thread(thread.path().join("schedstat"))).sum();
        if sum > 0 {
            return Some(sum);
        }
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0)).ok()?;
        // Skip the process name, which may contain spaces. User and system time are the 12th and 13th fields after it.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
        let mut ticks = || fields.next()?.parse::<u64>().ok();
        Some((ticks()? + ticks()?) * 10_000_000)
    }
}

/// The result of one run against one server.
#[derive(Clone, Copy, Debug)]
struct Run {
    per_second: f64,
    /// The server's CPU time per request, in microseconds.
    cpu_us: Option<f64>,
}

fn measure_run(pool: &mut WorkerPool<'_>, job: Job, process: Option<Process>) -> Result<Run, String> {
    let before = process.and_then(Process::cpu_ns);
    let done = pool.run(job, &mut |_| ())?;
    let used = process.and_then(Process::cpu_ns).zip(before).map(|(after, before)| after.saturating_sub(before));
    // Zero CPU time means that this process is not the server that handled the requests.
    let cpu_us = used.filter(|ns| *ns > 0).map(|ns| ns as f64 / 1000.0 / done.requests().max(1) as f64);
    Ok(Run { per_second: done.per_second(), cpu_us })
}

/// The median, minimum and maximum of an odd number of values.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

fn spread(mut values: Vec<f64>) -> Option<Spread> {
    values.sort_by(f64::total_cmp);
    let median = *values.get(values.len() / 2)?;
    Some(Spread { median, min: *values.first()?, max: *values.last()? })
}

/// One metric for two servers: the median of each, and the ratio of the first to the second.
struct MetricComparison {
    first: f64,
    second: f64,
    ratio: Spread,
}

fn compare(pairs: &[[Run; 2]], of: impl Fn(&Run) -> Option<f64>) -> Option<MetricComparison> {
    let values: Vec<[f64; 2]> = pairs.iter().map(|[a, b]| Some([of(a)?, of(b)?])).collect::<Option<_>>()?;
    let all = |which: usize| spread(values.iter().map(|pair| pair[which]).collect());
    let ratio = spread(values.iter().map(|[a, b]| a / b).collect())?;
    Some(MetricComparison { first: all(0)?.median, second: all(1)?.median, ratio })
}

/// Prints the table header.
pub fn print_header(output: Output, nodes: [&Node; 2], out: &mut dyn Write) -> io::Result<()> {
    match output {
        Output::Json => Ok(()),
        Output::Csv => writeln!(
            out,
            "\"test\",\"rps_a\",\"rps_b\",\"rps_ratio\",\"rps_ratio_min\",\"rps_ratio_max\",\
             \"cpu_us_a\",\"cpu_us_b\",\"cpu_ratio\",\"cpu_ratio_min\",\"cpu_ratio_max\""
        ),
        Output::Blocks | Output::Quiet => {
            writeln!(out, "A is {}, B is {}; {PAIRS} pairs of runs, median [min-max]\n", nodes[0].name, nodes[1].name)?;
            let (rates, cpu) = ("requests per second", "server's CPU, us per request");
            writeln!(out, "{:<24} {rates:<41}   {cpu}", "")?;
            let columns = format!("{:>10} {:>10} {:<19}", "A", "B", "A/B");
            writeln!(out, "{:<24} {columns}   {}", "test", columns.trim_end())
        }
    }?;
    out.flush()
}

/// The result of one test: requests per second, and CPU time per request if it is known for both servers.
pub struct Comparison {
    rates: MetricComparison,
    cpu: Option<MetricComparison>,
}

/// Runs one test against both servers alternately. The first run on each server is the `warmup` job, whose result is
/// discarded.
pub fn test(loads: &[Load; 2], processes: [Option<Process>; 2], warmup: Job, job: Job) -> Result<Comparison, String> {
    let pairs = with_pool(&loads[0], |first| {
        with_pool(&loads[1], |second| {
            let mut pairs = Vec::new();
            for pair in 0..=PAIRS {
                let job = if pair == 0 { warmup } else { job };
                let runs = if pair % 2 == 0 {
                    let a = measure_run(first, job, processes[0])?;
                    [a, measure_run(second, job, processes[1])?]
                } else {
                    let b = measure_run(second, job, processes[1])?;
                    [measure_run(first, job, processes[0])?, b]
                };
                if pair > 0 {
                    pairs.push(runs);
                }
            }
            Ok(pairs)
        })
    })?;
    let rates = compare(&pairs, |run| Some(run.per_second)).ok_or("nothing was measured")?;
    Ok(Comparison { rates, cpu: compare(&pairs, |run| run.cpu_us) })
}

impl Comparison {
    pub fn print(&self, output: Output, title: &str, out: &mut dyn Write) -> io::Result<()> {
        match output {
            Output::Csv => self.csv(title, out),
            Output::Json => self.json(title, out),
            Output::Blocks | Output::Quiet => self.text(title, out),
        }?;
        out.flush()
    }

    fn text(&self, title: &str, out: &mut dyn Write) -> io::Result<()> {
        let cell = |of: &MetricComparison, digits: usize| {
            let Spread { median, min, max } = of.ratio;
            let ratio = format!("{median:.2} [{min:.2}-{max:.2}]");
            format!("{:>10.digits$} {:>10.digits$} {ratio:<19}", of.first, of.second)
        };
        let cpu = self.cpu.as_ref().map_or(format!("{:>10} {:>10}", "-", "-"), |cpu| cell(cpu, 3));
        // Drop the parenthesized part of the title.
        let title: String = title.split(" (").next().unwrap_or(title).chars().take(24).collect();
        writeln!(out, "{title:<24} {}   {}", cell(&self.rates, 0), cpu.trim_end())
    }

    fn csv(&self, title: &str, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "\"{}\"", title.replace('"', "\"\""))?;
        for (of, digits) in [(Some(&self.rates), 2), (self.cpu.as_ref(), 3)] {
            let Some(MetricComparison { first, second, ratio }) = of else {
                write!(out, ",\"\",\"\",\"\",\"\",\"\"")?;
                continue;
            };
            write!(out, ",\"{first:.digits$}\",\"{second:.digits$}\"")?;
            write!(out, ",\"{:.3}\",\"{:.3}\",\"{:.3}\"", ratio.median, ratio.min, ratio.max)?;
        }
        writeln!(out)
    }

    fn json(&self, title: &str, out: &mut dyn Write) -> io::Result<()> {
        let mut object = json!({ "test": title });
        for (name, of, digits) in [("rps", Some(&self.rates), 2), ("cpu_us", self.cpu.as_ref(), 3)] {
            let Some(MetricComparison { first, second, ratio }) = of else { continue };
            object[name] = json!({
                "a": rounded(*first, digits),
                "b": rounded(*second, digits),
                "ratio": rounded(ratio.median, 3),
                "ratio_min": rounded(ratio.min, 3),
                "ratio_max": rounded(ratio.max, 3),
            });
        }
        writeln!(out, "{object}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs() -> Vec<[Run; 2]> {
        let run = |per_second: f64, cpu_us| Run { per_second, cpu_us };
        vec![
            [run(300.0, Some(1.0)), run(100.0, Some(2.0))],
            [run(200.0, Some(1.0)), run(200.0, Some(4.0))],
            [run(400.0, Some(1.5)), run(200.0, Some(2.0))],
        ]
    }

    #[test]
    fn ratio_is_median_over_pairs() {
        let rates = compare(&pairs(), |run| Some(run.per_second)).unwrap();
        assert_eq!((rates.first, rates.second), (300.0, 200.0));
        assert_eq!(rates.ratio, Spread { median: 2.0, min: 1.0, max: 3.0 });
        assert!(spread(Vec::new()).is_none());
        let mut pairs = pairs();
        pairs[1][0].cpu_us = None;
        assert!(compare(&pairs, |run| run.cpu_us).is_none());
    }

    #[test]
    fn comparison_is_printed_in_each_format() {
        let render = |output, with_cpu: bool| {
            let rates = compare(&pairs(), |run| Some(run.per_second)).unwrap();
            let comparison = Comparison { rates, cpu: compare(&pairs(), |run| run.cpu_us).filter(|_| with_cpu) };
            let mut out = Vec::new();
            comparison.print(output, "GET", &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            render(Output::Blocks, true),
            "GET                             300        200 2.00 [1.00-3.00]           1.000      2.000 0.50 [0.25-0.75]\n"
        );
        assert!(render(Output::Quiet, false).ends_with("          -          -\n"));
        let csv = "\"GET\",\"300.00\",\"200.00\",\"2.000\",\"1.000\",\"3.000\",\"1.000\",\"2.000\",\"0.500\",\"0.250\",\"0.750\"\n";
        assert_eq!(render(Output::Csv, true), csv);
        let rates = json!({ "a": 300.0, "b": 200.0, "ratio": 2.0, "ratio_min": 1.0, "ratio_max": 3.0 });
        assert_eq!(render(Output::Json, false), format!("{}\n", json!({ "test": "GET", "rps": rates })));
    }

    #[test]
    fn process_cpu_time_is_readable() {
        let own = Process(u64::from(std::process::id()));
        assert!(own.cpu_ns().is_some_and(|ns| ns > 0));
        assert!(Process(u64::MAX).cpu_ns().is_none());
    }
}
