//! Machine-readable output: CSV and JSON.
//!
//! Produces one row or object per server and interval, with unscaled numbers in bytes, seconds or percent.
//!
//! Invariants: strings from a server are always quoted correctly. A metric that the server does not report is omitted
//! from JSON and empty in CSV. `null` means that there was nothing to measure.

use serde_json::{Value as Json, json};

use super::fleet::Member;
use super::metrics::{METRICS, Metric, Value};
use super::table::pair;
use super::verdicts::current_problems;

/// The default CSV columns: those of the redis-stat Ruby gem, then the additional ones.
const CSV_COLUMNS: &[&str] = &[
    "us", "sy", "cl", "bcl", "mem", "rss", "keys", "cmd/s", "exp/s", "evt/s", "hit%/s", "hit/s", "mis/s", "aofcs",
    "p50", "p99", "avg", "lag", "slots",
];

fn columns(verbose: bool) -> impl Iterator<Item = &'static Metric> {
    let rest = METRICS.iter().filter(move |metric| verbose && !CSV_COLUMNS.contains(&metric.column));
    CSV_COLUMNS.iter().filter_map(|name| Metric::from_name(name)).chain(rest)
}

pub fn csv_header(verbose: bool) -> String {
    let names: Vec<&str> = columns(verbose).map(|metric| metric.column).collect();
    format!("time,{},server\n", names.join(","))
}

/// Returns the CSV row of a server. An unreachable server gets a row with empty cells.
pub fn csv_row(member: &Member, time: &str, verbose: bool) -> String {
    let cell = |metric: &Metric| {
        let value = pair(member).and_then(|pair| metric.of(&pair).known());
        value.map(plain).unwrap_or_default()
    };
    let cells: Vec<String> = columns(verbose).map(cell).collect();
    format!("{time},{},\"{}\"\n", cells.join(","), member.name.replace('"', "\"\""))
}

/// Formats a number for JSON and CSV, with at most six decimals (one microsecond).
fn plain(value: f64) -> String {
    let text = format!("{value:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Returns a JSON number with the digits of `plain`, so that a count stays an integer.
fn number(value: f64) -> Json {
    plain(value).parse().unwrap_or_default()
}

/// Returns the JSON object of a server. `seconds` is the Unix time of the sample.
pub fn json(member: &Member, seconds: f64) -> String {
    let time = (seconds * 1e3).round() / 1e3;
    let mut object = json!({ "time": time, "server": member.name, "answers": member.current().is_some() });
    if let Some(pair) = pair(member) {
        let role = pair.now.info.text("role").map(str::to_owned);
        for (key, value) in [("version", pair.now.info.version()), ("role", role)] {
            if let Some(value) = value {
                object[key] = value.into();
            }
        }
        for metric in METRICS {
            match metric.of(&pair) {
                Value::Known(value) => object[metric.key] = number(value),
                Value::Idle => object[metric.key] = Json::Null,
                Value::Unknown => {}
            }
        }
    }
    // The slow log is fetched only when the web page is served. Otherwise this list is empty.
    let slow = member.current().map_or(&[][..], |now| &now.slow).iter().map(|slow| {
        json!({ "id": slow.id, "time": slow.unix_s, "us": slow.us, "command": slow.command, "client": slow.client })
    });
    if slow.len() > 0 {
        object["slow"] = slow.collect();
    }
    if let Some(why) = member.current().and_then(|now| now.probes.slow_log_error.as_deref()) {
        object["slow_error"] = why.into();
    }
    let verdicts = current_problems(member).into_iter().map(|verdict| {
        json!({ "level": verdict.level.word().to_ascii_lowercase(), "what": verdict.problem, "remedy": verdict.remedy })
    });
    object["wrong"] = verdicts.collect();
    object.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_unscaled_and_counts_are_integers() {
        assert_eq!([0.0, 20.0, 0.000_264, 1.5, 1e15].map(plain), ["0", "20", "0.000264", "1.5", "1000000000000000"]);
        assert_eq!([20.0, 1.5, f64::NAN].map(|value| number(value).to_string()), ["20", "1.5", "null"]);
    }

    #[test]
    fn csv_starts_with_ruby_gem_columns() {
        let head = csv_header(false);
        assert!(
            head.starts_with("time,us,sy,cl,bcl,mem,rss,keys,cmd/s,exp/s,evt/s,hit%/s,hit/s,mis/s,aofcs,p50"),
            "{head}"
        );
        assert_eq!(csv_header(true).split(',').count(), METRICS.len() + 2);
    }
}
