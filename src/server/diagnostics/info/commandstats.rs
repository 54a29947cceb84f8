//! INFO commandstats, errorstats and latencystats.
//!
//! There is one line per command that was called or rejected, and one per error code that was returned.
//!
//! Counterpart in C Redis: `genRedisInfoStringCommandStats`.

use std::fmt::Write;

use redstart_os::sys::clock;

use super::InfoWriter;
use crate::Server;
use crate::exec::registry::CommandStats;

pub fn commands(srv: &Server, out: &mut InfoWriter) {
    for (_, command) in srv.registry.entries() {
        let CommandStats { calls, ticks, rejected, failed } = command.stats;
        if calls == 0 && rejected == 0 && failed == 0 {
            continue;
        }
        let us = clock::ticks_to_ns(ticks) as f64 / 1000.0;
        let mean = if calls == 0 { 0.0 } else { us / calls as f64 };
        out.line(
            format_args!("cmdstat_{}", command.spec.name),
            format_args!(
                "calls={calls},usec={us:.0},usec_per_call={mean:.2},rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

pub fn errors(srv: &Server, out: &mut InfoWriter) {
    for (prefix, count) in &srv.stats.errors {
        out.sanitized_line("errorstat_", prefix, format_args!("count={count}"));
    }
}

/// Writes the latency percentiles of each command.
pub fn latencies(srv: &Server, out: &mut InfoWriter) {
    if !srv.config.latency_tracking {
        return;
    }
    let percents = &srv.config.latency_tracking_info_percentiles;
    let names: Vec<String> = percents.iter().map(|percent| format_percentile(*percent)).collect();
    let mut shown = String::new();
    for (_, command) in srv.registry.entries() {
        let Some(found) = command.percentiles(percents) else { continue };
        shown.clear();
        for (name, ns) in names.iter().zip(found) {
            let comma = if shown.is_empty() { "" } else { "," };
            // Writing to a `String` cannot fail.
            let _ = write!(shown, "{comma}p{name}={}.{:03}", ns / 1000, ns % 1000);
        }
        out.line(format_args!("latency_percentiles_usec_{}", command.spec.name), &shown);
    }
}

/// Formats a percentile with up to six decimals and no trailing zeros.
fn format_percentile(percent: f64) -> String {
    let text = format!("{percent:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
