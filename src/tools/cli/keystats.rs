//! `--keystats`: memory usage and length statistics of all keys, from a single scan.
//!
//! Reports the largest keys, the totals per type and the distribution of sizes. Ctrl-C stops the scan but still prints
//! the report, with the cursor to resume from.
//!
//! Counterpart in C Redis: `keyStats`, since 8.0.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use redstart_base::units;

use super::CliError;
use super::escape::Charset;
use super::format::Output;
use super::keys::{CommandWords, KeyScan, KeyType, builtin_types, percentage, throttle};
use super::options::Options;
use crate::benchmark::latency::Latencies;

const HEADER: &str = "
# Measuring the size and length of every key, to report the largest keys and the distributions.
# -i 0.1        pauses for 0.1 seconds after every 100 SCAN calls, to reduce the load on the server.
# --cursor <n>  resumes an interrupted scan at cursor <n>.
# --top <n>     lists the <n> largest keys instead of 10.
# Ctrl-C ends the scan early and prints the results so far.
";

/// The reply timeout, which is needed because Ctrl-C does not interrupt a read.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The accumulated statistics of one key type.
#[derive(Default)]
struct TypeTotals {
    keys: u64,
    bytes: u64,
    /// The total number of elements, or of bytes for strings.
    length: u64,
    largest: Option<(u64, String)>,
    longest: Option<(u64, String)>,
}

struct Stats {
    kinds: Vec<KeyType>,
    sums: Vec<TypeTotals>,
    /// The largest keys, as size, type index and name.
    top: Vec<(u64, usize, String)>,
    top_limit: usize,
    sizes: Latencies,
    squares: f64,
    names: Latencies,
}

fn update_max(found: &mut Option<(u64, String)>, value: u64, key: &str) {
    if found.as_ref().is_none_or(|(before, _)| *before < value) {
        *found = Some((value, key.to_owned()));
    }
}

fn human(bytes: u64) -> String {
    let mut text = Vec::new();
    units::write_human(&mut text, bytes);
    String::from_utf8_lossy(&text).into_owned()
}

/// Formats a key's length, such as `16 items`, or as a size for a string.
fn length(kind: &KeyType, count: u64) -> String {
    match kind.unit {
        "bytes" => human(count),
        _ => format!("{count} {}", if count == 1 { singular(kind.unit) } else { kind.unit }),
    }
}

fn singular(unit: &str) -> &str {
    if unit == "entries" { "entry" } else { unit.trim_end_matches('s') }
}

impl Stats {
    fn new(top_limit: usize) -> Stats {
        let (sizes, names) = (Latencies::new(3), Latencies::new(3));
        Stats { kinds: builtin_types(), sums: Vec::new(), top: Vec::new(), top_limit, sizes, squares: 0.0, names }
    }

    fn add(&mut self, kind: usize, key: &[u8], bytes: u64, length: u64, charset: Charset) {
        if self.sums.len() <= kind {
            self.sums.resize_with(kind + 1, TypeTotals::default);
        }
        let (name, sum) = (charset.quoted(key), &mut self.sums[kind]);
        (sum.keys, sum.bytes, sum.length) = (sum.keys + 1, sum.bytes + bytes, sum.length + length);
        update_max(&mut sum.largest, bytes, &name);
        update_max(&mut sum.longest, length, &name);
        self.sizes.record(bytes, 1);
        self.squares += (bytes as f64).powi(2);
        self.names.record(key.len() as u64, 1);
        let rank = self.top.partition_point(|(other, ..)| *other >= bytes);
        if rank < self.top_limit {
            self.top.insert(rank, (bytes, kind, name));
            self.top.truncate(self.top_limit);
        }
    }

    fn bytes(&self) -> u64 {
        self.sums.iter().map(|sum| sum.bytes).sum()
    }

    fn print_report(&self, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "Keys sampled: {}\nKeys size:    {}\n", self.sizes.count(), human(self.bytes()))?;
        writeln!(out, "--- Top {} key sizes ---", self.top_limit)?;
        for (at, (bytes, kind, name)) in self.top.iter().enumerate() {
            writeln!(out, "{:>3} {:>8} {:<10} {name}", at + 1, human(*bytes), self.kinds[*kind].name)?;
        }
        let known = || self.kinds.iter().zip(&self.sums).filter(|(_, sum)| sum.keys > 0);
        writeln!(out, "\n--- Top size per type ---")?;
        for (kind, sum) in known() {
            let (bytes, name) = sum.largest.as_ref().expect("the type has at least one key");
            writeln!(out, "{:<10} {name} is {}", kind.name, human(*bytes))?;
        }
        writeln!(out, "\n--- Top length and cardinality per type ---")?;
        for (kind, sum) in known() {
            let (count, name) = sum.longest.as_ref().expect("the type has at least one key");
            writeln!(out, "{:<10} {name} has {}", kind.name, length(kind, *count))?;
        }
        writeln!(out, "\nKey size Percentile Total keys\n-------- ---------- -----------")?;
        print_distribution(&self.sizes, 8, out)?;
        let (mean, count) = (self.sizes.mean(), self.sizes.count().max(1) as f64);
        let deviation = (self.squares / count - mean * mean).max(0.0).sqrt();
        writeln!(out, "Mean: {}, StdDeviation: {}", human(mean as u64), human(deviation as u64))?;
        writeln!(out, "\nKey name length Percentile Total keys\n--------------- ---------- -----------")?;
        print_distribution(&self.names, 15, out)?;
        let total = (self.names.mean() * self.names.count() as f64).round() as u64;
        writeln!(out, "Total key length is {} ({} avg)\n", human(total), human(self.names.mean() as u64))?;
        writeln!(out, "Type        Total keys  Keys % Tot size Avg size  Total length/card Avg ln/card")?;
        writeln!(out, "--------- ------------ ------- -------- -------- ------------------ -----------")?;
        for (kind, sum) in known() {
            let average = match kind.unit {
                "bytes" => human(sum.length / sum.keys),
                _ => format!("{:.2}", sum.length as f64 / sum.keys as f64),
            };
            let (percent, bytes) =
                (percentage(sum.keys, self.sizes.count()), [sum.bytes, sum.bytes / sum.keys].map(human));
            let (keys, length) = (sum.keys, length(kind, sum.length));
            let [total, mean] = bytes;
            writeln!(
                out,
                "{:<9} {keys:>12} {percent:>6.2}% {total:>8} {mean:>8} {length:>18} {average:>11}",
                kind.name
            )?;
        }
        Ok(())
    }
}

/// Prints the distribution of `sizes` at the percentiles 0, 50, 75, 87.5 and so on, until all keys are covered.
fn print_distribution(sizes: &Latencies, width: usize, out: &mut impl Write) -> io::Result<()> {
    let (mut percent, mut printed) = (0.0, 0);
    while printed < sizes.count() {
        let upto = sizes.percentile(percent);
        if upto.count > printed {
            let reached = percentage(upto.count, sizes.count());
            writeln!(out, "{:>width$} {reached:>9.4}% {:>11}", human(upto.ns), upto.count)?;
            printed = upto.count;
        }
        percent = if percent == 0.0 { 50.0 } else { 100.0 - (100.0 - percent) / 2.0 };
    }
    Ok(())
}

pub fn run(options: &Options, samples: Option<i64>) -> Result<i32, CliError> {
    let mut scanner = KeyScan::start(options)?;
    scanner.client.timeout = Some(REPLY_TIMEOUT);
    let (total, mut stats, mut rounds) = (scanner.total()?, Stats::new(options.top), 0);
    let (mut out, samples) = (io::stdout().lock(), samples.map(|samples| samples.to_string().into_bytes()));
    let extra_args: Vec<&[u8]> = samples.iter().flat_map(|samples| [b"SAMPLES".as_slice(), samples]).collect();
    writeln!(out, "{HEADER}")?;
    let interrupts: SigSet = [Signal::SIGINT].into_iter().collect();
    let signal_fd = interrupts.thread_block().and_then(|()| SignalFd::with_flags(&interrupts, SfdFlags::SFD_NONBLOCK));
    let signal_fd = signal_fd.map_err(io::Error::from)?;
    let show_progress = options.output == Output::Standard && out.is_terminal();
    let mut is_interrupted = false;
    while !is_interrupted {
        let known = scanner.next_typed(&mut stats.kinds)?;
        let names = || known.iter().map(|(_, key)| key);
        let commands: Vec<CommandWords> = known.iter().map(|(kind, _)| stats.kinds[*kind].size_command).collect();
        let bytes = scanner.call_for_each(names(), |_| vec![b"MEMORY".as_slice(), b"USAGE"], &extra_args)?;
        let lengths = scanner.call_for_each(names(), |index| commands[index].to_vec(), &[])?;
        for ((kind, key), (bytes, length)) in known.iter().zip(bytes.iter().zip(&lengths)) {
            // Skip a key that was deleted (no size) or changed its type (no length) during the scan.
            if let (Some(bytes), Some(length)) = (bytes.int(), length.int()) {
                stats.add(*kind, key, bytes.unsigned_abs(), length.unsigned_abs(), options.style.charset);
            }
        }
        if show_progress {
            write!(out, "\r{:6.2}% keys scanned", percentage(stats.sizes.count(), total).min(100.0))?;
            out.flush()?;
        }
        rounds += 1;
        if scanner.is_done() {
            break;
        }
        throttle(options, rounds);
        is_interrupted = signal_fd.read_signal().map_err(io::Error::from)?.is_some();
    }
    writeln!(out, "\r{:6.2}% keys scanned", percentage(stats.sizes.count(), total).min(100.0))?;
    stats.print_report(&mut out)?;
    if is_interrupted {
        let cursor = String::from_utf8_lossy(&scanner.cursor).into_owned();
        writeln!(out, "\nThe scan was interrupted. Resume it with --cursor {cursor}")?;
    }
    Ok(i32::from(is_interrupted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_summed_up_by_type() {
        let mut stats = Stats::new(2);
        for (kind, key, bytes, length) in [(2, "a", 100, 40), (2, "b", 3000, 2900), (0, "l", 200, 1), (3, "x", 50, 1)] {
            stats.add(kind, key.as_bytes(), bytes, length, Charset::Ascii);
        }
        let mut out = Vec::new();
        stats.print_report(&mut out).expect("memory");
        let text = String::from_utf8(out).expect("text");
        for line in [
            "Keys size:    3.27K",
            "  1    2.93K string     \"b\"",
            "  2     200B list       \"l\"",
            "stream     \"x\" has 1 entry",
            "string     \"b\" is 2.93K",
            "     50B   25.0000%           1",
            "   2.93K  100.0000%           4",
            "list                 1  25.00%     200B     200B             1 item        1.00",
            "string               2  50.00%    3.03K    1.51K              2.87K       1.44K",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        assert!(!text.contains("zset"));
    }
}
