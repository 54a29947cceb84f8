//! `--latency`, `--latency-history`, `--latency-dist` and `--intrinsic-latency`.
//!
//! The first three measure the round-trip time of PING. The last measures scheduling stalls on the local machine.
//!
//! Counterpart in C Redis: `latencyMode`, `latencyDistMode`, `intrinsicLatencyMode`.

use std::hint::black_box;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use super::format::Output;
use super::options::Options;
use super::{CliError, connect};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
struct LatencyStats {
    min: u64,
    max: u64,
    total: u64,
    count: u64,
}

impl LatencyStats {
    fn add(&mut self, ms: u64) {
        self.min = if self.count == 0 { ms } else { self.min.min(ms) };
        (self.max, self.total, self.count) = (self.max.max(ms), self.total + ms, self.count + 1);
    }

    fn print(&self, output: Output, out: &mut impl Write) -> io::Result<()> {
        let LatencyStats { min, max, count, .. } = self;
        let average = self.total as f64 / *count as f64;
        match output {
            // Overwrite the previous line.
            Output::Standard => {
                write!(out, "\x1b[0G\x1b[2Kmin: {min}, max: {max}, avg: {average:.2} ({count} samples)")
            }
            Output::Csv => writeln!(out, "{min},{max},{average:.2},{count}"),
            Output::Raw => writeln!(out, "{min} {max} {average:.2} {count}"),
            Output::Json | Output::QuotedJson => {
                writeln!(out, "{{\"min\": {min}, \"max\": {max}, \"avg\": {average:.2}, \"count\": {count}}}")
            }
        }?;
        out.flush()
    }
}

/// Runs `--latency` or `--latency-history`. Only `--latency` with a non-standard output format exits by itself, after
/// one interval.
pub fn run(options: &Options, is_history: bool) -> Result<i32, CliError> {
    let interval = |default_s| match options.interval_us {
        0 => Duration::from_secs(default_s),
        us => Duration::from_micros(us),
    };
    let span = interval(if is_history { 15 } else { 1 });
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    let (mut stats, mut begun) = (LatencyStats::default(), Instant::now());
    loop {
        let sent_at = Instant::now();
        client.call(&[b"PING"])?;
        stats.add(sent_at.elapsed().as_millis() as u64);
        let is_over = begun.elapsed() > span;
        if options.output == Output::Standard || is_history || is_over {
            stats.print(options.output, &mut out)?;
        }
        if is_over && is_history {
            writeln!(out, " -- {:.2} seconds range", begun.elapsed().as_secs_f64())?;
            (stats, begun) = (LatencyStats::default(), Instant::now());
        } else if is_over && options.output != Output::Standard {
            return Ok(0);
        }
        thread::sleep(SAMPLE_INTERVAL);
    }
}

/// The characters of the spectrum, each with its upper latency bound in microseconds. The last one has no bound.
const BUCKETS: &[(char, u64)] = &[
    ('.', 10),
    ('-', 125),
    ('*', 250),
    ('#', 500),
    ('1', 1_000),
    ('2', 2_000),
    ('3', 3_000),
    ('4', 4_000),
    ('5', 5_000),
    ('6', 6_000),
    ('7', 7_000),
    ('8', 8_000),
    ('9', 9_000),
    ('A', 10_000),
    ('B', 20_000),
    ('C', 30_000),
    ('D', 40_000),
    ('E', 50_000),
    ('F', 100_000),
    ('G', 200_000),
    ('H', 300_000),
    ('I', 400_000),
    ('J', 500_000),
    ('K', 1_000_000),
    ('L', 2_000_000),
    ('M', 4_000_000),
    ('N', 8_000_000),
    ('O', 16_000_000),
    ('P', 30_000_000),
    ('Q', 60_000_000),
    ('?', u64::MAX),
];

/// The terminal colours for a bucket's share of the samples, from 0 to 100%.
const PALETTE: &[u8] = &[0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 144, 143, 142, 184, 226, 214, 208, 202, 196];
/// The greyscale palette for `--mono`.
const GREYS: &[u8] = &[0, 233, 234, 235, 237, 239, 241, 243, 245, 247, 249, 251, 253];

const LEGEND: &str = "\
---------------------------------------------
. - * #          .01 .125 .25 .5 milliseconds
1,2,3,...,9      from 1 to 9     milliseconds
A,B,C,D,E        10,20,30,40,50  milliseconds
F,G,H,I,J        .1,.2,.3,.4,.5       seconds
K,L,M,N,O,P,Q,?  1,2,4,8,16,30,60,>60 seconds
From 0 to 100%: ";

pub fn spectrum(options: &Options) -> Result<i32, CliError> {
    let span = Duration::from_micros(if options.interval_us == 0 { 1_000_000 } else { options.interval_us });
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    let palette = if options.monochrome { GREYS } else { PALETTE };
    let (mut counts, mut begun, mut lines) = (vec![0u64; BUCKETS.len()], Instant::now(), 0);
    loop {
        let sent_at = Instant::now();
        client.call(&[b"PING"])?;
        let us = sent_at.elapsed().as_micros() as u64;
        counts[BUCKETS.iter().position(|(_, max)| us <= *max).unwrap_or_default()] += 1;
        if begun.elapsed() > span {
            if lines % 20 == 0 {
                let colours: String = palette.iter().map(|colour| format!("\x1b[48;5;{colour}m ")).collect();
                writeln!(out, "{LEGEND}{colours}\x1b[0m\n{}", &LEGEND[..45])?;
            }
            let total: u64 = counts.iter().sum();
            write!(out, "\x1b[38;5;0m")?;
            for ((letter, _), count) in BUCKETS.iter().zip(&mut counts) {
                let shade = (*count as f64 / total as f64 * (palette.len() - 1) as f64).ceil();
                write!(out, "\x1b[48;5;{}m{letter}", palette[shade as usize])?;
                *count = 0;
            }
            writeln!(out, "\x1b[0m")?;
            (begun, lines) = (Instant::now(), lines + 1);
        }
        thread::sleep(SAMPLE_INTERVAL);
    }
}

/// Runs a busy loop and reports the longest gap, during which the kernel ran something else.
pub fn intrinsic(seconds: u64) -> Result<i32, CliError> {
    let (begun, mut out) = (Instant::now(), io::stdout().lock());
    let (mut runs, mut worst_ns) = (0u64, 0);
    let mut last = begun;
    while last - begun < Duration::from_secs(seconds) {
        black_box((0..50u64).fold(runs, |sum, step| black_box(sum.rotate_left(7) ^ step)));
        let now = Instant::now();
        let ns = (now - last).as_nanos() as u64;
        if ns > worst_ns {
            if ns / 1000 > worst_ns / 1000 {
                writeln!(out, "Max latency so far: {} microseconds.", ns / 1000)?;
            }
            worst_ns = ns;
        }
        (last, runs) = (now, runs + 1);
    }
    let average_ns = (last - begun).as_nanos() as f64 / runs.max(1) as f64;
    let (average_us, times) = (average_ns / 1000.0, worst_ns as f64 / average_ns.max(1.0));
    writeln!(
        out,
        "\n{runs} total runs (avg latency: {average_us:.4} microseconds / {average_ns:.2} nanoseconds per run)."
    )?;
    writeln!(out, "Worst run took {times:.0}x longer than the average latency.")?;
    Ok(0)
}
