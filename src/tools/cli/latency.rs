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

/// The labels of the heat map's logarithmic axis, one for each power of ten.
const DECADES: [&str; 8] = ["10us", "100us", "1ms", "10ms", "100ms", "1s", "10s", "100s"];
const COLUMNS_PER_DECADE: usize = 8;
const COLUMNS: usize = (DECADES.len() - 1) * COLUMNS_PER_DECADE + 1;
/// For each shade of a cell: the largest percentage of the samples that it stands for, and its colour and its grey in
/// the terminal's palette of 256.
const SHADES: [(u64, u8, u8); 6] =
    [(0, 16, 16), (2, 25, 239), (10, 37, 243), (25, 76, 247), (50, 220, 251), (100, 202, 231)];
/// With the two lines of the legend, this many rows fit on a screen of 24 lines.
const ROWS_PER_LEGEND: usize = 20;

/// Runs `--latency-dist`, which prints one row of a heat map per interval.
pub fn spectrum(options: &Options) -> Result<i32, CliError> {
    let span = Duration::from_micros(if options.interval_us == 0 { 1_000_000 } else { options.interval_us });
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    loop {
        writeln!(out, "{}", legend(options.monochrome))?;
        for _ in 0..ROWS_PER_LEGEND {
            let (mut counts, begun) = ([0; COLUMNS], Instant::now());
            while begun.elapsed() < span || counts == [0; COLUMNS] {
                let sent_at = Instant::now();
                client.call(&[b"PING"])?;
                counts[column(sent_at.elapsed())] += 1;
                thread::sleep(SAMPLE_INTERVAL);
            }
            let total = counts.iter().sum();
            writeln!(out, "{}", counts.map(|count| cell(count, total, options.monochrome)).concat())?;
        }
    }
}

/// Returns the column for `latency`. The outermost columns include everything beyond them.
fn column(latency: Duration) -> usize {
    let decades = (latency.as_nanos() as f64 / 10_000.0).max(1.0).log10();
    ((decades * COLUMNS_PER_DECADE as f64) as usize).min(COLUMNS - 1)
}

/// Returns a space whose background shows the share of `count` in `total`.
fn cell(count: u64, total: u64, is_grey: bool) -> String {
    let (_, colour, grey) = SHADES[SHADES.partition_point(|(percent, ..)| percent * total < count * 100)];
    format!("\x1b[48;5;{}m \x1b[0m", if is_grey { grey } else { colour })
}

fn legend(is_grey: bool) -> String {
    let shades = SHADES.map(|(percent, ..)| format!("{} {percent}%", cell(percent, 100, is_grey))).join("  ");
    let axis = DECADES.map(|label| format!("{:COLUMNS_PER_DECADE$}", format!("|{label}"))).concat();
    format!("Share of samples, up to: {shades}\n{}", axis.trim_end())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_dist_columns_match_the_axis() {
        let axis = legend(false).lines().last().unwrap().to_owned();
        for (us, label) in [(0, "|10us"), (11, "|10us"), (1100, "|1ms"), (1_100_000, "|1s"), (u64::MAX, "|100s")] {
            assert!(axis[column(Duration::from_micros(us))..].starts_with(label), "{us}");
        }
    }

    #[test]
    fn latency_dist_shows_a_single_sample() {
        for is_grey in [false, true] {
            let [none, one, all] = [0, 1, 100_000].map(|count| cell(count, 100_000, is_grey));
            assert!(none != one && one != all && all.ends_with("\x1b[0m"));
        }
    }
}
