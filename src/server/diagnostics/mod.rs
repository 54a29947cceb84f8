//! Per-call diagnostics: the slow log, the command logs, the latency monitor, the stall log and MONITOR.
//!
//! After a call, this module decides which of them must record it. Their commands are in `commands/slowlog.rs` and
//! `commands/latency.rs`.
//!
//! Invariants: `exec::call` comes here only if the call's duration reaches `Exec::slow_ticks` or its size reaches
//! `Exec::large_bytes`. Each threshold is the minimum over all consumers: zero while a monitor is attached, slot
//! statistics are enabled or hot keys are tracked. Code that changes a consumer's settings
//! must call `Server::refresh_diagnostics`.
//!
//! Counterpart in C Redis: the end of `call`, `slowlog.c`, `latency.c`, `replicationFeedMonitors`.

mod crash_info;
mod flush_log;
pub mod hotkeys;
pub mod info;
pub mod latency;
pub mod metrics;
mod monitor;
mod redact;
mod report;
pub mod slowlog;
mod stalls;
pub mod stats;

pub use crash_info::register_crash_sections;
pub use report::{doctor, graph};

use redstart_base::resp::encode;
use redstart_os::sys::clock::{ns_to_ticks, ticks_to_ns, wall_us};
use redstart_store::call::{Args, Caller, ClientIndex, ClientRef};
use redstart_store::command::spec::{FAST, SKIP_SLOWLOG};
use redstart_store::config::Config;
use redstart_store::metrics::stall::Cause;

use super::Server;
use super::commands::client;
use super::exec::registry::CommandId;
use latency::Latency;
use slowlog::SlowLog;

#[derive(Default)]
pub struct Diagnostics {
    pub slowlog: SlowLog,
    pub large_requests: SlowLog,
    pub large_replies: SlowLog,
    pub latency: Latency,
    pub stalls: stalls::Stalls,
    pub flush_log: flush_log::FlushLog,
    /// The current or last session of HOTKEYS.
    pub hotkeys: Option<Box<hotkeys::Session>>,
    pub metrics: metrics::Endpoint,
    /// Clients in MONITOR mode, in the order in which they attached.
    pub monitors: Vec<ClientRef>,
    /// Minimum duration of a call that a log, the latency monitor or MONITOR needs to see. Unlike
    /// `Exec::slow_ticks`, it is not lowered to zero for slot statistics and hot keys, which need every call.
    slow_ticks: u64,
}

/// The kinds of command log: slow commands, large requests and large replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    Slow,
    LargeRequest,
    LargeReply,
}

impl LogKind {
    /// Returns the log's threshold (-1 if it is disabled) and its maximum length.
    fn limits(self, config: &Config) -> (i64, u64) {
        match self {
            LogKind::Slow => (config.slowlog_log_slower_than, config.slowlog_max_len),
            LogKind::LargeRequest => (config.commandlog_request_larger_than, config.commandlog_large_request_max_len),
            LogKind::LargeReply => (config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len),
        }
    }
}

impl Diagnostics {
    pub fn log(&mut self, log: LogKind) -> &mut SlowLog {
        match log {
            LogKind::Slow => &mut self.slowlog,
            LogKind::LargeRequest => &mut self.large_requests,
            LogKind::LargeReply => &mut self.large_replies,
        }
    }

    pub fn tracks_hot_keys(&self) -> bool {
        self.hotkeys.as_ref().is_some_and(|session| session.is_active())
    }

    /// Records this node's work for a command that the cluster node `peer` coordinates.
    pub fn record_step(
        &mut self,
        config: &Config,
        (name, args): (&'static str, Args<'_>),
        ticks: u64,
        peer: impl FnOnce() -> String,
    ) {
        let cost = ticks_to_ns(ticks) / 1000;
        self.record_latency(config, latency::COMMAND, cost);
        let (least, max_len) = LogKind::Slow.limits(config);
        if u64::try_from(least).is_ok_and(|least| cost >= least) {
            let args = slowlog::truncate_args(&redact::redacted_args(name, args));
            let (unix_s, name) = (wall_us() / 1_000_000, b"cluster-query".to_vec());
            self.slowlog.push(slowlog::Call { unix_s, cost, args, peer: peer(), name }, max_len);
        }
    }

    /// Reports work that has blocked the event loop for `us`, to the stall log and as a latency sample for `event`.
    #[inline]
    pub fn record_work(&mut self, config: &Config, cause: Cause, event: &'static str, us: u64) {
        self.stalls.charge(cause, us);
        self.record_latency(config, event, us);
    }

    /// Records a latency sample for `event` if `us` reaches `latency-monitor-threshold`.
    pub fn record_latency(&mut self, config: &Config, event: &'static str, us: u64) {
        let threshold = config.latency_monitor_threshold;
        if threshold > 0 && us / 1000 >= threshold {
            self.latency.add(event, us / 1000, wall_us() / 1_000_000);
        }
    }
}

/// A command call that has finished, as reported to the slow log, the latency monitor and MONITOR.
pub struct CompletedCall<'a> {
    pub command_id: CommandId,
    pub args: Args<'a>,
    pub caller: Caller,
    /// Duration of the call, in ticks of the CPU's timestamp counter.
    pub ticks: u64,
    /// Size of the reply in bytes.
    pub reply_bytes: usize,
    /// False if the command had blocked and this call runs it again.
    pub first_run: bool,
    /// True if the command blocked. Its duration is not known until it is unblocked.
    pub parked: bool,
}

impl Server {
    /// Recomputes the duration and size thresholds at which a command is reported to the command logs, the latency
    /// monitor and MONITOR.
    pub fn refresh_diagnostics(&mut self) {
        let (slower_than_us, threshold_ms) =
            (self.config.slowlog_log_slower_than, self.config.latency_monitor_threshold);
        let mut least_us = u64::try_from(slower_than_us).unwrap_or(u64::MAX).min(stalls::CALL_MIN_US);
        if threshold_ms > 0 {
            least_us = least_us.min(threshold_ms.saturating_mul(1000));
        }
        if !self.diagnostics.monitors.is_empty() {
            least_us = 0;
        }
        // Convert to nanoseconds with 999 instead of 1000. The slightly lower threshold ensures that no slow call is
        // missed after the tick rate is recalibrated.
        self.diagnostics.slow_ticks = ns_to_ticks(least_us * 999);
        let counts_slots = self.config.cluster_enabled && self.config.cluster_slot_stats_enabled;
        let needs_every_call = counts_slots || self.diagnostics.tracks_hot_keys();
        self.exec.slow_ticks = if needs_every_call { 0 } else { self.diagnostics.slow_ticks };
        self.exec.tracks_latency = self.config.latency_tracking;
        let least_bytes = |log: LogKind| usize::try_from(log.limits(&self.config).0).unwrap_or(usize::MAX);
        self.exec.large_bytes = least_bytes(LogKind::LargeRequest).min(least_bytes(LogKind::LargeReply));
        // A disabled command log keeps its existing entries, as the slow log does in Redis 7.0.
        for log in [LogKind::Slow, LogKind::LargeRequest, LogKind::LargeReply] {
            let (least, max_len) = log.limits(&self.config);
            if least >= 0 {
                self.diagnostics.log(log).trim(max_len);
            }
        }
    }

    /// Reports a call to the slot statistics, hot key tracking, the latency monitor, the command logs and MONITOR
    /// clients. Only calls that reached the duration or size threshold get here.
    #[cold]
    pub(super) fn observe(&mut self, call: &CompletedCall<'_>) {
        self.charge_slot(call);
        hotkeys::record(self, call);
        if call.ticks < self.diagnostics.slow_ticks && self.exec.input_len.max(call.reply_bytes) < self.exec.large_bytes
        {
            return;
        }
        let us = ticks_to_ns(call.ticks) / 1000;
        self.note_slow_call(call, us);
        let flags = self.registry.entry(call.command_id).spec.flags;
        let event = match call.first_run {
            false => latency::COMMAND_UNBLOCKING,
            true if flags.has(FAST) => latency::FAST_COMMAND,
            true => latency::COMMAND,
        };
        self.diagnostics.record_latency(&self.config, event, us);
        if !call.parked && !flags.has(SKIP_SLOWLOG) {
            let request = encode::request_len(call.args.iter());
            let costs = [
                (LogKind::Slow, us),
                (LogKind::LargeRequest, request as u64),
                (LogKind::LargeReply, call.reply_bytes as u64),
            ];
            costs.into_iter().for_each(|(log, cost)| self.log_if_over_threshold(log, call, cost));
        }
        if !self.diagnostics.monitors.is_empty() && call.first_run {
            self.feed_monitors(call);
        }
    }

    /// Adds a call to `log` if `cost`, its duration or size, reaches the log's threshold.
    fn log_if_over_threshold(&mut self, log: LogKind, call: &CompletedCall<'_>, cost: u64) {
        let (least, max_len) = log.limits(&self.config);
        if !u64::try_from(least).is_ok_and(|least| cost >= least) {
            return;
        }
        let Some(client) = self.clients.find(call.caller.client) else { return };
        let name = client.name().to_vec();
        let entry = slowlog::Call {
            unix_s: wall_us() / 1_000_000,
            cost,
            args: slowlog::truncate_args(&redact::redacted_args(
                self.registry.entry(call.command_id).spec.name,
                call.args,
            )),
            peer: self.peer_name(call.caller.client.index),
            name,
        };
        self.diagnostics.log(log).push(entry, max_len);
    }

    /// Returns a client's peer address for display, such as `127.0.0.1:6000` or `/path/of/socket:0`.
    pub fn peer_name(&mut self, client_index: ClientIndex) -> String {
        self.clients[client_index].cache_addrs();
        client::peer(self, &self.clients[client_index])
    }
}
