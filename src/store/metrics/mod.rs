//! Prometheus metrics, shared by the server's `metrics-port` and by redis-stat.
//!
//! Both describe a server as a [`Source`]: its INFO fields, and the few [`Details`] that INFO lacks. `names` maps the
//! fields to the metric names of `redis_exporter`, so that its dashboards and alerts work. [`render`] produces the text.
//!
//! Invariants: a metric that a server does not report is omitted. No metric contains a key name, a value or a secret.
//!
//! Counterpart in C Redis: none.

mod families;
pub mod info;
pub mod lag;
pub mod memory;
mod names;
pub mod stall;
mod text;

pub use families::render;
use info::Info;

/// The upper bounds of the latency buckets in microseconds, as LATENCY HISTOGRAM reports them. Every histogram has all
/// of these buckets, because Prometheus can only add up histograms that have the same buckets.
pub const BUCKETS_USEC: [u64; 21] = [
    1, 2, 4, 8, 16, 33, 66, 132, 264, 528, 1056, 2113, 4227, 8454, 16908, 33816, 67633, 135_266, 270_532, 541_065,
    1_073_741,
];

/// The state of one server that answers.
pub struct Source<'a> {
    /// The value of the label `server`. It is needed only if one text describes several servers.
    pub name: Option<&'a str>,
    /// The fields of INFO ALL.
    pub info: &'a Info,
    /// The fields of CLUSTER INFO.
    pub cluster: Option<&'a Info>,
    pub details: &'a Details,
    pub histograms: Vec<CommandHistogram<'a>>,
    /// See [`lag::seconds`].
    pub lag_seconds: Option<f64>,
}

/// The latency histogram of one command.
pub struct CommandHistogram<'a> {
    pub command: &'a str,
    /// The number of calls that took at most the corresponding time in [`BUCKETS_USEC`].
    pub cumulative: [u64; BUCKETS_USEC.len()],
    pub calls: u64,
}

/// The state that INFO does not report.
#[derive(Clone, Debug, Default)]
pub struct Details {
    /// The values of the directives `io-threads` and `databases`.
    pub io_threads: Option<u32>,
    pub databases: Option<u32>,
    /// True while a script or function has exceeded `busy-reply-threshold`. Only `metrics-port` can report this,
    /// because a busy server rejects INFO.
    pub script_busy: Option<bool>,
    pub slowlog: Option<SlowlogSummary>,
    pub spikes: Vec<LatencySpike>,
    pub masters: Vec<MonitoredMaster>,
}

/// The length of the slow log, and the id and duration of its newest entry. All are 0 if the log is empty.
#[derive(Clone, Copy, Debug)]
pub struct SlowlogSummary {
    pub len: u64,
    pub last_id: u64,
    pub last_us: u64,
}

/// The latest sample of one event of the latency monitor.
#[derive(Clone, Debug)]
pub struct LatencySpike {
    pub event: String,
    pub unix_s: i64,
    pub ms: u64,
}

/// A sentinel's view of one master.
#[derive(Clone, Debug)]
pub struct MonitoredMaster {
    pub name: String,
    pub address: String,
    /// The number of sentinels that are not down, including this one.
    pub ok_sentinels: usize,
    pub ok_replicas: usize,
    /// The status or error that SENTINEL CKQUORUM returns.
    pub quorum: Result<String, String>,
    /// The diagnosis of SENTINEL DOCTOR, which only Redstart has.
    pub failover_possible: Option<bool>,
}
