//! Machine-readable output: CSV and JSON.
//!
//! Produces one row or object per server and interval, with unscaled numbers in bytes, seconds or percent.
//!
//! Invariants: strings from a server are always quoted correctly. A metric that the server does not report is omitted
//! from JSON and empty in CSV. `null` means that there was nothing to measure.

use redstart_base::quote;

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

pub fn json_string(text: &str) -> String {
    let mut quoted = Vec::new();
    quote::json(&mut quoted, text.as_bytes());
    String::from_utf8_lossy(&quoted).into_owned()
}

/// Returns the JSON object of a server. `seconds` is the Unix time of the sample.
pub fn json(member: &Member, seconds: f64) -> String {
    let mut text = format!("{{\"time\":{seconds:.3},\"server\":{}", json_string(&member.name));
    text += &format!(",\"answers\":{}", member.current().is_some());
    if let Some(pair) = pair(member) {
        let role = pair.now.info.text("role").map(str::to_owned);
        for (key, value) in [("version", pair.now.info.version()), ("role", role)] {
            if let Some(value) = value {
                text += &format!(",\"{key}\":{}", json_string(&value));
            }
        }
        for metric in METRICS {
            match metric.of(&pair) {
                Value::Known(value) => text += &format!(",\"{}\":{}", metric.key, plain(value)),
                Value::Idle => text += &format!(",\"{}\":null", metric.key),
                Value::Unknown => {}
            }
        }
    }
    // The slow log is fetched only when the web page is served. Otherwise this list is empty.
    let slow = member.current().map_or(&[][..], |now| &now.slow).iter().map(|slow| {
        let (command, client) = (json_string(&slow.command), json_string(&slow.client));
        format!(
            "{{\"id\":{},\"time\":{},\"us\":{},\"command\":{command},\"client\":{client}}}",
            slow.id, slow.unix_s, slow.us
        )
    });
    let slow: Vec<String> = slow.collect();
    if !slow.is_empty() {
        text += &format!(",\"slow\":[{}]", slow.join(","));
    }
    let verdicts = current_problems(member).into_iter().map(|verdict| {
        let (what, remedy) = (json_string(&verdict.problem), json_string(&verdict.remedy));
        format!("{{\"level\":\"{}\",\"what\":{what},\"remedy\":{remedy}}}", verdict.level.word().to_ascii_lowercase())
    });
    text + &format!(",\"wrong\":[{}]}}", verdicts.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_unscaled_and_strings_are_escaped() {
        assert_eq!([0.0, 20.0, 0.000_264, 1.5, 1e15].map(plain), ["0", "20", "0.000264", "1.5", "1000000000000000"]);
        assert_eq!(json_string("<img>\"\\\n\u{1}é"), "\"<img>\\\"\\\\\\n\\u0001é\"");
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
