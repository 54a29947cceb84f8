//! LATENCY GRAPH and LATENCY DOCTOR: human-readable latency reports.
//!
//! The graph has the same layout as in Redis 7.0. The doctor's text is specific to Redstart and omits advice that does
//! not apply to it.
//!
//! Counterpart in C Redis: `latencyCommandGenSparkeline`, `sparkline.c`, `createLatencyReport`.

use std::fmt::Write;

use redstart_store::config::Config;

use super::latency::{self, Latency, Series};

/// Samples per line before the graph wraps.
const COLUMNS: usize = 80;
const ROWS: u64 = 4;
/// Characters for a partly filled cell, from low to high. A full cell is drawn as `BAR`.
const LEVELS: [char; 3] = ['_', 'o', '#'];
const BAR: char = '|';

pub fn graph(event: &str, series: &Series, now_s: i64) -> String {
    let stats = series.stats(now_s);
    let mut out = format!(
        "{event} - high {} ms, low {} ms (all time high {} ms)\n{}\n",
        stats.max_ms,
        stats.min_ms,
        series.max_ms,
        "-".repeat(COLUMNS)
    );
    let steps = ROWS * LEVELS.len() as u64;
    let range = (stats.max_ms - stats.min_ms).max(1);
    let heights = series.samples().map(|s| ((s.ms - stats.min_ms) * steps / range).min(steps - 1));
    let heights: Vec<u64> = heights.collect();
    let labels: Vec<String> = series.samples().map(|s| age(now_s - s.unix_s)).collect();
    for (i, (heights, labels)) in heights.chunks(COLUMNS).zip(labels.chunks(COLUMNS)).enumerate() {
        if i > 0 {
            out.push('\n');
        }
        bars(heights, &mut out);
        legend(labels, &mut out);
    }
    out
}

fn bars(heights: &[u64], out: &mut String) {
    for floor in (0..ROWS).rev().map(|row| row * LEVELS.len() as u64) {
        out.extend(heights.iter().map(|height| match height.checked_sub(floor) {
            None => ' ',
            Some(level) => LEVELS.get(level as usize).copied().unwrap_or(BAR),
        }));
        out.push('\n');
    }
}

/// Writes each label vertically under its bar.
fn legend(labels: &[String], out: &mut String) {
    out.extend(labels.iter().map(|_| ' '));
    out.push('\n');
    for line in 0..labels.iter().map(String::len).max().unwrap_or(0) {
        out.extend(labels.iter().map(|label| label.as_bytes().get(line).map_or(' ', |&b| b as char)));
        out.push('\n');
    }
}

fn age(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A piece of LATENCY DOCTOR advice, with the latency events and configurations to which it applies.
struct Advice {
    events: &'static [&'static str],
    applies: fn(&Config) -> bool,
    text: &'static str,
}

const fn advice(events: &'static [&'static str], text: &'static str) -> Advice {
    Advice { events, applies: |_| true, text }
}

const ADVICE: &[Advice] = &[
    Advice {
        applies: |config| config.slowlog_log_slower_than < 0,
        ..advice(
            &[latency::COMMAND],
            "The slow log is disabled, so the slow commands cannot be identified. Enable it with CONFIG SET \
             slowlog-log-slower-than <microseconds>.",
        )
    },
    Advice {
        applies: |config| config.slowlog_log_slower_than / 1000 > config.latency_monitor_threshold as i64,
        ..advice(
            &[latency::COMMAND],
            "Some commands that caused latency spikes are below the slow log threshold: lower \
             slowlog-log-slower-than to match latency-monitor-threshold.",
        )
    },
    advice(&[latency::COMMAND], "Use SLOWLOG GET to see the slow commands, with their arguments and clients."),
    advice(
        &[latency::COMMAND],
        "Commands that iterate over large collections or all keys (such as KEYS, SORT, SMEMBERS and LRANGE 0 \
         -1) take time proportional to the data size. Request less data per call, or use the SCAN family.",
    ),
    advice(
        &[latency::FAST_COMMAND],
        "Normally fast commands were slow, which means that the process was waiting for a CPU. Check what else \
         runs on this machine, or on its host if it is a virtual machine. `redis-cli --intrinsic-latency 100` \
         measures the scheduling delay.",
    ),
    advice(
        &[latency::FORK],
        "A fork copies the page tables, which takes time proportional to the memory in use and is slower on \
         some virtual machines. Take fewer snapshots (see `save`) or use smaller instances.",
    ),
    advice(
        &[latency::RDB_UNLINK_TEMP_FILE, "aof-fstat", "aof-rename", "aof-write", "aof-write-pending-fsync"],
        "The disk is busy or remote. Keep the data files on a local disk that other programs do not use heavily.",
    ),
    Advice {
        applies: |config| !config.no_appendfsync_on_rewrite,
        ..advice(
            &["aof-write-active-child"],
            "The AOF is fsynced while a child process writes another file. If losing a few seconds of writes \
             in a crash is acceptable, enable no-appendfsync-on-rewrite.",
        )
    },
    advice(
        &["aof-fsync-always"],
        "With `appendfsync always`, every write waits for the disk. `everysec` avoids that wait.",
    ),
    advice(
        &["eviction-cycle", "eviction-del"],
        "Many keys had to be evicted at once. This happens after maxmemory is lowered or when large values \
         arrive in a burst. Keep some headroom below the limit.",
    ),
];

/// Returns the LATENCY DOCTOR report. `huge_pages` returns the bytes of this process that are in transparent huge
/// pages.
pub fn doctor(latency: &Latency, config: &Config, huge_pages: fn() -> u64, now_s: i64) -> String {
    if latency.is_empty() && config.latency_monitor_threshold == 0 {
        return "Latency monitoring is off, so there is nothing to report. CONFIG SET latency-monitor-threshold \
                <milliseconds> turns it on.\n"
            .to_owned();
    }
    let mut advice: Vec<&str> = ADVICE
        .iter()
        .filter(|advice| (advice.applies)(config) && latency.iter().any(|(event, _)| advice.events.contains(&event)))
        .map(|advice| advice.text)
        .collect();
    if huge_pages() > 0 {
        advice.push(
            "The kernel gives this process transparent huge pages even for sparsely used memory, which can raise \
             latency and memory use. Restrict them (echo madvise > /sys/kernel/mm/transparent_hugepage/enabled) and \
             restart the server.",
        );
    }
    let mut out = String::new();
    if latency.is_empty() {
        out.push_str("Nothing took longer than the latency threshold since monitoring began.\n");
    } else {
        out.push_str("These events reached or exceeded the latency threshold:\n\n");
    }
    for (number, (event, series)) in latency.iter().enumerate() {
        let stats = series.stats(now_s);
        let period = stats.span_s as f64 / stats.count as f64;
        writeln!(
            out,
            "{}. {event}: {} latency spikes (average {}ms, mean deviation {}ms, period {period:.2} sec). Worst all \
             time event {}ms.",
            number + 1,
            stats.count,
            stats.average_ms,
            stats.deviation_ms,
            series.max_ms
        )
        .expect("writing to a String cannot fail");
    }
    if !advice.is_empty() {
        out.push_str("\nSuggestions:\n\n");
        advice.iter().for_each(|text| writeln!(out, "- {text}").expect("writing to a String cannot fail"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> Latency {
        let mut latency = Latency::default();
        for (second, ms) in [(10, 5), (11, 30), (12, 2), (13, 17), (15, 60), (16, 11)] {
            latency.add("command", ms, second);
        }
        latency
    }

    /// The expected output is what Redis 7.0.15 draws for the same samples.
    #[test]
    fn latency_graph_has_a_bar_and_an_age_per_sample() {
        let latency = command();
        let text = graph("command", latency.get(b"command").unwrap().1, 17);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "command - high 60 ms, low 2 ms (all time high 60 ms)");
        assert_eq!(lines[1], "-".repeat(80));
        assert_eq!(lines[2..], ["    # ", "    | ", " # _| ", "_|_||o", "      ", "765421", "ssssss"]);
    }

    #[test]
    fn latency_graph_wraps_after_80_samples() {
        let mut latency = Latency::default();
        (0..81).for_each(|second| latency.add("fork", 7, second));
        let text = graph("fork", latency.get(b"fork").unwrap().1, 100);
        let widths: Vec<usize> = text.lines().skip(2).map(str::len).collect();
        assert_eq!(widths, [80, 80, 80, 80, 80, 80, 80, 80, 0, 1, 1, 1, 1, 1, 1, 1, 1]);
    }

    #[test]
    fn latency_doctor_reports_events_and_applicable_advice() {
        let mut config = Config::default();
        assert!(doctor(&Latency::default(), &config, || 0, 1).contains("monitoring is off"));
        config.latency_monitor_threshold = 1;
        assert!(doctor(&Latency::default(), &config, || 0, 1).starts_with("Nothing took"));
        let report = doctor(&command(), &config, || 0, 17);
        assert!(report.contains("1. command: 6 latency spikes (average 20ms, mean deviation 15ms, period 1.17 sec)."));
        assert!(report.contains("lower slowlog-log-slower-than") && !report.contains("huge pages"));
        config.slowlog_log_slower_than = 0;
        let report = doctor(&command(), &config, || 4096, 17);
        assert!(!report.contains("lower slowlog-log-slower-than") && report.contains("huge pages"));
    }
}
