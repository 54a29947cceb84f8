//! `Check`: a `--check` condition on a server's metrics.
//!
//! Parses conditions such as `p99<5ms` and evaluates them.
//!
//! Invariants: an unknown metric neither passes nor fails. A metric with nothing to measure in the interval passes.

use redstart_base::units::parse_memory;

use super::metrics::{METRICS, Metric, Unit, Value};

/// The result of `--check` or `redis-stat doctor`, in ascending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    Ok,
    /// A threshold is exceeded or something is wrong, but clients are served.
    Failed,
    /// The server does not report a metric, or rejects the credentials.
    Unknown,
    /// Clients are refused or kept waiting.
    Critical,
}

impl Status {
    pub(crate) fn exit_code(self) -> i32 {
        match self {
            Status::Ok => 0,
            Status::Failed => 1,
            Status::Unknown | Status::Critical => 2,
        }
    }

    /// Returns the status as the word that starts the report, such as `OK` or `CRITICAL`.
    pub fn word(self) -> &'static str {
        match self {
            Status::Ok => "OK",
            Status::Failed => "FAILED",
            Status::Unknown => "UNKNOWN",
            Status::Critical => "CRITICAL",
        }
    }
}

#[derive(Clone, Copy)]
pub enum Check {
    /// The server has no problems (`--check well`).
    Healthy,
    Limit(Limit),
}

#[derive(Clone, Copy)]
pub struct Limit {
    pub metric: &'static Metric,
    holds: fn(f64, f64) -> bool,
    value: f64,
}

impl Limit {
    pub(crate) fn is_on_lag(&self) -> bool {
        self.metric.column == "lag"
    }

    /// Returns whether `value` meets the limit, or `None` if the value is unknown.
    pub fn holds(&self, value: Value) -> Option<bool> {
        match value {
            Value::Known(value) => Some((self.holds)(value, self.value)),
            Value::Idle => Some(true),
            Value::Unknown => None,
        }
    }
}

impl Check {
    pub fn parse(text: &str) -> Result<Check, String> {
        let invalid = |why: String| format!("Invalid check \"{text}\": {why}");
        if text == "well" {
            return Ok(Check::Healthy);
        }
        let at = text.find(['<', '>']).ok_or_else(|| invalid("expected NAME<VALUE, NAME>VALUE or well".to_owned()))?;
        let (name, rest) = text.split_at(at);
        let metric = Metric::from_name(name.trim()).ok_or_else(|| {
            let names: Vec<&str> = METRICS.iter().map(|metric| metric.column).collect();
            invalid(format!("unknown metric \"{}\"; valid names are {}", name.trim(), names.join(" ")))
        })?;
        let (holds, value): (fn(f64, f64) -> bool, &str) = match rest.as_bytes() {
            [b'<', b'=', ..] => (|a, b| a <= b, &rest[2..]),
            [b'>', b'=', ..] => (|a, b| a >= b, &rest[2..]),
            [b'<', ..] => (|a, b| a < b, &rest[1..]),
            _ => (|a, b| a > b, &rest[1..]),
        };
        let value = number(metric.unit, value.trim()).ok_or_else(|| {
            let example = match metric.unit {
                Unit::Count => "1000",
                Unit::Percent => "80",
                Unit::Bytes => "2gb",
                Unit::Seconds => "5ms, 200us or 1s",
            };
            invalid(format!("expected a value like {example} after the operator"))
        })?;
        Ok(Check::Limit(Limit { metric, holds, value }))
    }
}

fn number(unit: Unit, text: &str) -> Option<f64> {
    let plain = |text: &str| text.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0);
    match unit {
        Unit::Count => plain(text),
        Unit::Percent => plain(text.trim_suffix('%')),
        Unit::Bytes => parse_memory(text.as_bytes()).map(|bytes| bytes as f64),
        // A time requires a unit, because a bare number would be ambiguous.
        Unit::Seconds => [("us", 1e6), ("ms", 1e3), ("s", 1.0)]
            .iter()
            .find_map(|(suffix, parts)| Some(plain(text.strip_suffix(suffix)?.trim_end())? / parts)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(text: &str, value: Value) -> Option<bool> {
        match Check::parse(text).unwrap_or_else(|error| panic!("{error}")) {
            Check::Limit(limit) => limit.holds(value),
            Check::Healthy => panic!("{text}"),
        }
    }

    #[test]
    fn limit_is_parsed_in_the_unit_of_its_metric() {
        for (text, value, expected) in [
            ("p99<5ms", 0.004_227, true),
            ("p99 < 5 ms", 0.008_454, false),
            ("lag<=1s", 1.0, true),
            ("lag<1s", 1.0, false),
            ("mem<2kb", 2047.0, true),
            ("hit%/s>80%", 80.0, false),
            ("HIT%/S>=80", 80.0, true),
            ("clients<1000", 1000.0, false),
        ] {
            assert_eq!(holds(text, Value::Known(value)), Some(expected), "{text}");
        }
        assert_eq!((holds("p99<5ms", Value::Idle), holds("p99<5ms", Value::Unknown)), (Some(true), None));
    }

    #[test]
    fn invalid_check_is_rejected_with_an_example() {
        for (text, words) in [
            ("p99", "NAME<VALUE"),
            ("speed>1", "unknown metric \"speed\"; valid names are us sy"),
            ("p99<5", "a value like 5ms"),
            ("p99<", "a value like 5ms"),
            ("mem<much", "a value like 2gb"),
            ("cl<nan", "a value like 1000"),
            ("cl=5", "NAME<VALUE"),
        ] {
            let error = Check::parse(text).err().unwrap();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
