//! The table of server metrics, shared by all output formats and checks.
//!
//! Defines each metric's names, unit and description, and computes it from two samples.
//!
//! Invariants: a metric that the server does not report is `Value::Unknown`, and an average over no events is
//! `Value::Idle`; neither is ever zero. Rates cover the interval between the two samples, and omit the commands
//! with which redis-stat inspects keys.

use super::durations::{Durations, is_monitoring_command};
use super::info::{Info, part_number};
use super::own_calls::LOOKUPS;
use super::sample::Sample;

/// By how many seconds rounding and delays may make a server's uptime grow more than the time between two samples.
const UPTIME_TOLERANCE_S: f64 = 3.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    Known(f64),
    /// There was nothing to measure: no command ran, or a master has no replica.
    Idle,
    Unknown,
}

impl Value {
    pub fn known(self) -> Option<f64> {
        match self {
            Value::Known(number) => Some(number),
            Value::Idle | Value::Unknown => None,
        }
    }
}

impl From<Option<f64>> for Value {
    fn from(number: Option<f64>) -> Value {
        number.map_or(Value::Unknown, Value::Known)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Count,
    Percent,
    Bytes,
    Seconds,
}

/// The calls of one command between two samples, and their total duration in microseconds.
pub struct CommandUsage<'a> {
    pub name: &'a str,
    pub calls: f64,
    pub us: f64,
}

/// Two consecutive samples of the same server process.
#[derive(Clone, Copy)]
pub struct SamplePair<'a> {
    pub now: &'a Sample,
    pub before: Option<&'a Sample>,
}

impl SamplePair<'_> {
    fn info(&self) -> &Info {
        &self.now.info
    }

    /// Returns the increase of a counter, or `None` if it is missing or was reset.
    pub fn delta(&self, field: &str) -> Option<f64> {
        let lookups = || LOOKUPS.iter().map(|name| self.own_calls(name)).sum::<f64>();
        let own = match field {
            "total_commands_processed" => {
                self.info().with_prefix("cmdstat_").map(|(name, _)| self.own_calls(name)).sum::<f64>()
            }
            // redis-stat looks up keys that it has just listed, so nearly all of its lookups are hits.
            "keyspace_hits" => lookups(),
            "keyspace_misses" => (lookups() - self.reported_delta("keyspace_hits").unwrap_or(0.0)).max(0.0),
            _ => 0.0,
        };
        Some((self.reported_delta(field)? - own).max(0.0))
    }

    /// Returns the increase of the `part` of a command's entry in INFO commandstats.
    fn command_delta(&self, name: &str, part: &str) -> Option<f64> {
        let field = format!("cmdstat_{name}");
        let of = |sample: &Sample| part_number(sample.info.text(&field)?, part);
        Some((of(self.now)? - of(self.before?).unwrap_or(0.0)).max(0.0))
    }

    /// Returns the calls of a command with which redis-stat has inspected keys in the interval.
    fn own_calls(&self, name: &str) -> f64 {
        let bound = self.before.map_or(0.0, |before| self.now.own_calls.since(&before.own_calls, name));
        if bound > 0.0 { bound.min(self.command_delta(name, "calls").unwrap_or(0.0)) } else { 0.0 }
    }

    fn reported_delta(&self, field: &str) -> Option<f64> {
        let delta = self.now.info.number(field)? - self.before?.info.number(field)?;
        (delta >= 0.0).then_some(delta)
    }

    /// Returns the length of the interval, or `None` if the server has seen much more time pass. The local monotonic
    /// clock stops while the machine is suspended, but the counters of a remote server keep growing.
    pub fn seconds(&self) -> Option<f64> {
        let passed = self.now.at.duration_since(self.before?.at).as_secs_f64();
        let agrees = self.delta("uptime_in_seconds").is_none_or(|uptime| uptime <= passed + UPTIME_TOLERANCE_S);
        (passed > 0.0 && agrees).then_some(passed)
    }

    pub fn rate(&self, field: &str) -> Option<f64> {
        Some(self.delta(field)? / self.seconds()?)
    }

    /// Returns the durations of the commands that ran in the interval.
    pub fn durations(&self) -> Option<Durations> {
        let (Ok(now), Ok(before)) = (&self.now.durations, &self.before?.durations) else { return None };
        let total_us =
            |name: &str| self.commands()?.iter().find(|it| it.name.eq_ignore_ascii_case(name)).map(|it| it.us);
        let is_own = |name: &str| {
            let own = self.own_calls(name);
            own > 0.0 && Some(own) == self.command_delta(name, "calls")
        };
        Some(now.since(before).without(is_own).with_long_calls(total_us))
    }

    pub fn percentile(&self, percent: f64) -> Value {
        match self.durations() {
            None => Value::Unknown,
            Some(durations) => durations.percentile(percent).map_or(Value::Idle, |us| Value::Known(us as f64 / 1e6)),
        }
    }

    /// Returns what each command did in the interval, or `None` if that is unknown. Uses INFO commandstats, which exists
    /// since Redis 2.6.
    pub fn commands(&self) -> Option<Vec<CommandUsage<'_>>> {
        let usage = |(name, _)| {
            let (all, us) = (self.command_delta(name, "calls")?, self.command_delta(name, "usec")?);
            let own = self.own_calls(name);
            Some(CommandUsage { name, calls: all - own, us: us * (1.0 - own / all.max(1.0)) })
        };
        let all: Vec<_> = self.now.info.with_prefix("cmdstat_").filter_map(usage).collect();
        (!all.is_empty()).then_some(all)
    }

    /// Returns the mean duration of all commands except monitoring commands.
    fn mean(&self) -> Value {
        let Some(commands) = self.commands() else { return Value::Unknown };
        let counted = commands.iter().filter(|command| !is_monitoring_command(command.name));
        let (calls, us) = counted.fold((0.0, 0.0), |(calls, us), command| (calls + command.calls, us + command.us));
        if calls == 0.0 { Value::Idle } else { Value::Known(us / calls / 1e6) }
    }

    fn hit_percent(&self) -> Value {
        match (self.delta("keyspace_hits"), self.delta("keyspace_misses")) {
            (Some(0.0), Some(0.0)) => Value::Idle,
            (Some(hits), Some(misses)) => Value::Known(hits / (hits + misses) * 100.0),
            _ => Value::Unknown,
        }
    }

    /// Returns the bytes that the slowest replica of a master has not acknowledged.
    pub fn behind(&self) -> Option<f64> {
        let end = self.info().number("master_repl_offset")?;
        let offsets = self.info().replicas().filter_map(|parts| part_number(parts, "offset"));
        offsets.map(|offset| (end - offset).max(0.0)).reduce(f64::max)
    }

    /// Returns the mean duration of an event loop iteration (Redis 7.2 and Redstart).
    pub fn mean_iteration(&self) -> Value {
        match (self.delta("eventloop_duration_sum"), self.delta("eventloop_cycles")) {
            (Some(_), Some(0.0)) => Value::Idle,
            (Some(us), Some(iterations)) => Value::Known(us / iterations / 1e6),
            _ => Value::Unknown,
        }
    }

    /// Returns the CPU usage of the main thread, in percent of one core.
    pub fn busy(&self) -> Option<f64> {
        let main = |kind: &str| {
            self.rate(&format!("used_cpu_{kind}_main_thread")).or_else(|| self.rate(&format!("used_cpu_{kind}")))
        };
        Some((main("user")? + main("sys")?) * 100.0)
    }
}

fn keys(info: &Info) -> f64 {
    info.databases().filter_map(|(_, parts)| part_number(parts, "keys")).fold(0.0, |sum, keys| sum + keys)
}

/// How a metric is computed.
#[derive(Clone, Copy)]
enum Source {
    Field(&'static str),
    Rate(&'static str),
    /// The metric is the growth rate of this CPU time field of INFO, in percent of one core.
    Cpu(&'static str),
    Computed(fn(&SamplePair<'_>) -> Value),
}

pub struct Metric {
    /// The column title, which is also the name for `--check`.
    pub column: &'static str,
    /// The key in JSON output.
    pub key: &'static str,
    pub unit: Unit,
    /// Whether the values of several servers can be summed.
    pub is_additive: bool,
    pub help: &'static str,
    source: Source,
}

impl Metric {
    pub fn of(&self, pair: &SamplePair<'_>) -> Value {
        match self.source {
            Source::Field(name) => pair.info().number(name).into(),
            Source::Rate(name) => pair.rate(name).into(),
            Source::Cpu(name) => pair.rate(name).map(|share| share * 100.0).into(),
            Source::Computed(of) => of(pair),
        }
    }

    pub fn from_name(name: &str) -> Option<&'static Metric> {
        METRICS.iter().find(|metric| metric.column.eq_ignore_ascii_case(name) || metric.key == name)
    }
}

const fn metric(
    column: &'static str,
    key: &'static str,
    unit: Unit,
    is_additive: bool,
    source: Source,
    help: &'static str,
) -> Metric {
    Metric { column, key, unit, is_additive, help, source }
}

use Source::{Computed, Cpu, Field, Rate};
use Unit::{Bytes, Count, Percent, Seconds};

/// All metrics, in column order.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    metric("us", "cpu_user_percent", Percent, true, Cpu("used_cpu_user"), "user CPU time, in percent of one core"),
    metric("sy", "cpu_system_percent", Percent, true, Cpu("used_cpu_sys"), "system CPU time, in percent of one core"),
    metric("cl", "clients", Count, true, Field("connected_clients"), "connected clients"),
    metric("bcl", "blocked_clients", Count, true, Field("blocked_clients"), "clients blocked in a command such as BLPOP"),
    metric("mem", "memory_bytes", Bytes, true, Field("used_memory"), "memory used by the data and the server"),
    metric("rss", "memory_rss_bytes", Bytes, true, Field("used_memory_rss"), "resident set size of the process"),
    metric("frag", "fragmentation_ratio", Count, false, Field("mem_fragmentation_ratio"), "rss divided by mem"),
    metric("keys", "keys", Count, true, Computed(|pair| Value::Known(keys(pair.info()))), "keys in all databases"),
    metric("cmd/s", "commands_per_second", Count, true, Rate("total_commands_processed"), "commands per second, including those of redis-stat"),
    metric("cmd", "commands", Count, true, Field("total_commands_processed"), "commands since startup"),
    metric("p50", "p50_seconds", Seconds, false, Computed(|pair| pair.percentile(50.0)), "median command execution time in the server"),
    metric("p99", "p99_seconds", Seconds, false, Computed(|pair| pair.percentile(99.0)), "99th percentile of command execution time in the server"),
    metric("avg", "mean_seconds", Seconds, false, Computed(|pair| pair.mean()), "mean command execution time in the server"),
    metric("exp/s", "expired_per_second", Count, true, Rate("expired_keys"), "expired keys per second"),
    metric("exp", "expired", Count, true, Field("expired_keys"), "expired keys since startup"),
    metric("evt/s", "evicted_per_second", Count, true, Rate("evicted_keys"), "keys evicted per second because of maxmemory"),
    metric("evt", "evicted", Count, true, Field("evicted_keys"), "evicted keys since startup"),
    metric("hit%/s", "hit_percent", Percent, false, Computed(|pair| pair.hit_percent()), "percentage of lookups that found their key"),
    metric("hit/s", "hits_per_second", Count, true, Rate("keyspace_hits"), "keyspace hits per second"),
    metric("hit", "hits", Count, true, Field("keyspace_hits"), "keyspace hits since startup"),
    metric("mis/s", "misses_per_second", Count, true, Rate("keyspace_misses"), "keyspace misses per second"),
    metric("mis", "misses", Count, true, Field("keyspace_misses"), "keyspace misses since startup"),
    metric("aofcs", "aof_bytes", Bytes, true, Field("aof_current_size"), "size of the AOF"),
    metric("aofbs", "aof_base_bytes", Bytes, true, Field("aof_base_size"), "size of the AOF after the last rewrite"),
    metric("chsv", "changes_unsaved", Count, true, Field("rdb_changes_since_last_save"), "changes since the last snapshot"),
    metric("psch", "channels", Count, true, Field("pubsub_channels"), "Pub/Sub channels with subscribers"),
    metric("psp", "channel_patterns", Count, true, Field("pubsub_patterns"), "Pub/Sub patterns with subscribers"),
    metric("lag", "lag_seconds", Seconds, false, Computed(|pair| super::lag::seconds(pair.now)), "replication lag of a replica; on a master, that of its slowest replica"),
    metric("behind", "behind_bytes", Bytes, false, Computed(|pair| pair.behind().into()), "on a master, bytes that its slowest replica has not acknowledged"),
    metric("slots", "slots", Count, true, Computed(|pair| pair.now.cluster.as_ref().and_then(|c| c.myself()).map(|own| f64::from(own.slots)).into()), "hash slots owned by a cluster node"),
    metric("turn", "turn_seconds", Seconds, false, Computed(|pair| pair.mean_iteration()), "mean duration of an event loop iteration"),
    metric("busy", "busy_percent", Percent, false, Computed(|pair| pair.busy().into()), "CPU time of the main thread, in percent of one core"),
    metric("conn", "connections", Count, true, Field("total_connections_received"), "connections since startup"),
    metric("rep", "replicas", Count, false, Field("connected_slaves"), "connected replicas"),
    metric("fork", "fork_seconds", Seconds, false, Computed(|pair| pair.info().number("latest_fork_usec").map(|us| us / 1e6).into()), "duration of the last fork"),
];

/// Formats a value in at most five characters where possible: `12.3k`, `1.5G`, `264us`.
pub fn format_short(unit: Unit, value: f64) -> String {
    let scaled = |step: f64, units: &[&str]| {
        let mut rest = value;
        let mut unit = 0;
        // Switch to the next larger unit if the value would round up to `step` (1000 or 1024).
        while rest.abs() >= step - 0.5 && unit + 1 < units.len() {
            (rest, unit) = (rest / step, unit + 1);
        }
        let digits = usize::from(unit > 0 && rest.abs() < 99.95) + usize::from(unit > 0 && rest.abs() < 9.995);
        let text = format!("{rest:.digits$}");
        let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
        format!("{text}{}", units[unit])
    };
    match unit {
        Unit::Count if value.abs() < 10.0 && value.fract() != 0.0 => {
            let text = format!("{value:.1}");
            text.trim_suffix(".0").to_owned()
        }
        Unit::Count => scaled(1000.0, &["", "k", "M", "G", "T", "P"]),
        Unit::Percent => format!("{value:.0}"),
        Unit::Bytes => scaled(1024.0, &["", "K", "M", "G", "T", "P"]),
        Unit::Seconds if value == 0.0 => "0".to_owned(),
        Unit::Seconds if value < 0.000_999_5 => format!("{:.0}us", (value * 1e6).max(1.0)),
        Unit::Seconds if value < 0.999_5 => {
            let ms = value * 1e3;
            if ms < 9.95 { format!("{ms:.1}ms") } else { format!("{ms:.0}ms") }
        }
        Unit::Seconds if value < 9.95 => {
            let text = format!("{value:.1}");
            format!("{}s", text.trim_suffix(".0"))
        }
        Unit::Seconds => format_span(value),
    }
}

/// Formats a duration as `45s`, `12m`, `3h` or `40d`.
pub fn format_span(seconds: f64) -> String {
    match seconds {
        s if s < 99.5 => format!("{s:.0}s"),
        s if s < 5_970.0 => format!("{:.0}m", s / 60.0),
        s if s < 172_800.0 => format!("{:.0}h", s / 3600.0),
        s => format!("{:.0}d", s / 86_400.0),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    /// Returns two samples, two seconds apart, with the given INFO fields.
    pub fn two_samples(before: &str, now: &str) -> [Sample; 2] {
        let at = Instant::now();
        [(before, at), (now, at + Duration::from_secs(2))].map(|(text, at)| Sample {
            at,
            info: Info::parse(text.replace(' ', "\n").as_bytes()),
            durations: Err("not in this release".to_owned()),
            cluster: None,
            slow: Vec::new(),
            probes: Default::default(),
            details: Default::default(),
            stalls: Default::default(),
            pending: Default::default(),
            own_calls: Default::default(),
        })
    }

    fn value(name: &str, [before, now]: &[Sample; 2]) -> Value {
        Metric::from_name(name).unwrap().of(&SamplePair { now, before: Some(before) })
    }

    #[test]
    fn rates_are_unknown_after_this_machine_was_suspended() {
        let rate = |uptime: u32| {
            let now = format!("uptime_in_seconds:{uptime} total_commands_processed:100");
            value("cmd/s", &two_samples("uptime_in_seconds:10 total_commands_processed:0", &now))
        };
        assert_eq!([13, 3600].map(rate), [Value::Known(50.0), Value::Unknown]);
    }

    #[test]
    fn metrics_cover_the_interval() {
        let samples = two_samples(
            "total_commands_processed:10 used_cpu_user:1.5 keyspace_hits:4 keyspace_misses:1 expired_keys:9 \
             cmdstat_get:calls=4,usec=100 cmdstat_info:calls=4,usec=9000",
            "total_commands_processed:50 used_cpu_user:2.5 keyspace_hits:7 keyspace_misses:2 expired_keys:3 \
             cmdstat_get:calls=8,usec=140 cmdstat_info:calls=5,usec=90000 cmdstat_set:calls=1,usec=10",
        );
        let known = |name: &str| value(name, &samples).known();
        assert_eq!((known("cmd/s"), known("cmd"), known("us")), (Some(20.0), Some(50.0), Some(50.0)));
        assert_eq!((known("hit%/s"), known("hit_percent")), (Some(75.0), Some(75.0)));
        assert_eq!(known("avg"), Some(0.000_01));
        // `exp/s` is unknown because its counter was reset, and `p99` because this server does not report it.
        assert_eq!((value("exp/s", &samples), value("p99", &samples)), (Value::Unknown, Value::Unknown));
        assert_eq!((value("slots", &samples), value("evt", &samples)), (Value::Unknown, Value::Unknown));
    }

    #[test]
    fn averages_are_idle_without_activity() {
        let text = "keyspace_hits:4 keyspace_misses:1 cmdstat_get:calls=4,usec=100";
        let samples = two_samples(text, text);
        assert_eq!((value("hit%/s", &samples), value("avg", &samples)), (Value::Idle, Value::Idle));
        assert_eq!(value("hit/s", &samples), Value::Known(0.0));
    }

    #[test]
    fn lag_is_reported_for_master_and_replica() {
        let of = |text: &str| {
            let samples = two_samples(text, text);
            [value("lag", &samples), value("behind", &samples)].map(Value::known)
        };
        let replicas = "slave0:state=online,offset=90,lag=1 slave1:state=online,offset=40,lag=3";
        assert_eq!(of(&format!("role:master master_repl_offset:100 {replicas}")), [Some(3.0), Some(60.0)]);
        assert_eq!(of("role:master master_repl_offset:100"), [None, None]);
        assert_eq!(of("role:slave master_link_status:up master_last_io_seconds_ago:4")[0], Some(0.0));
        let down = "role:slave master_link_status:down master_last_io_seconds_ago:-1 master_link_down_since_seconds:77";
        assert_eq!(of(down)[0], Some(77.0));
    }

    #[test]
    fn short_format_fits_column_width() {
        let render =
            |unit, values: &[f64]| values.iter().map(|value| format_short(unit, *value)).collect::<Vec<_>>().join(" ");
        assert_eq!(
            render(Count, &[0.0, 0.5, 2.0, 999.0, 999.6, 1234.0, 12_345.0, 123_456.0, 999_999.0]),
            "0 0.5 2 999 1k 1.23k 12.3k 123k 1M"
        );
        assert_eq!(render(Bytes, &[0.0, 512.0, 1536.0, 1_048_576.0, 1e12]), "0 512 1.5K 1M 931G");
        assert_eq!(
            render(Seconds, &[0.0, 1e-6, 0.000_264, 0.0012, 0.0125, 1.0, 1.25, 45.0, 600.0]),
            "0 1us 264us 1.2ms 12ms 1s 1.2s 45s 10m"
        );
        assert_eq!(render(Percent, &[0.4, 99.6]), "0 100");
        for value in (0..60).map(|step| 1.7f64.powi(step)) {
            assert!(format_short(Count, value).len() <= 5 && format_short(Bytes, value).len() <= 5, "{value}");
        }
    }

    #[test]
    fn metric_names_are_unique() {
        for (at, metric) in METRICS.iter().enumerate() {
            for name in [metric.column, metric.key] {
                assert!(std::ptr::eq(Metric::from_name(name).unwrap(), &METRICS[at]), "{name}");
            }
        }
    }
}
