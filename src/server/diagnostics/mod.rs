//! [`Diagnostics`]: what the server remembers of calls that took long, and who watches it at work.
//!
//! *Duty:* decide after a call whether anybody wants to hear of it (slow log, latency events, MONITOR), and tell them.
//! *Does not know:* what commands do; how the answers look (`commands/slowlog.rs`, `commands/latency.rs`).
//! *Invariant:* `exec::call` compares the time that a call took with one number, `Exec::slow_ticks`, the bytes at hand with
//! another, `Exec::large_bytes`, and comes here only if there was more. Each number is the least of all that is asked for:
//! zero while somebody monitors or costs are put down to slots, the greatest there is while nobody asks for anything.
//! Whatever changes what is asked for calls [`Server::refresh_diagnostics`].
//! *Counterpart in C Redis:* the end of `call`, `slowlog.c`, `latency.c`, `replicationFeedMonitors`.

mod crash_info;
pub mod latency;
mod monitor;
mod redact;
mod report;
pub mod slowlog;

pub use crash_info::register_crash_sections;
pub use report::{doctor, graph};

use super::Server;
use super::commands::client;
use super::registry::CommandId;
use crate::call::{Args, Caller, ClientRef};
use crate::command::spec::{FAST, SKIP_SLOWLOG};
use crate::config::Config;
use crate::resp::encode;
use crate::sys::clock::{ns_to_ticks, ticks_to_ns, wall_us};
use latency::Latency;
use slowlog::SlowLog;

#[derive(Default)]
pub struct Diagnostics {
    pub slowlog: SlowLog,
    pub large_requests: SlowLog,
    pub large_replies: SlowLog,
    pub latency: Latency,
    /// Clients in MONITOR, in the order in which they came.
    pub monitors: Vec<ClientRef>,
    /// `Exec::slow_ticks` of all but the slots, which pay for each call.
    slow_ticks: u64,
}

/// The logs of calls that cost much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    Slow,
    LargeRequest,
    LargeReply,
}

impl LogKind {
    /// From which cost on a call is kept (-1: none is), and how many are.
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
}

/// A call that is over, as those hear of it who watch.
pub struct CompletedCall<'a> {
    pub command_id: CommandId,
    pub args: Args<'a>,
    pub caller: Caller,
    /// How long it took, in ticks.
    pub ticks: u64,
    /// Bytes of its reply.
    pub reply_bytes: usize,
    /// Not the second run of a command that waited.
    pub first_run: bool,
    /// It found nothing and its client waits: how long it takes is known when the wait is over.
    pub parked: bool,
}

impl Server {
    /// Finds out anew from which time on a call is worth telling of.
    pub fn refresh_diagnostics(&mut self) {
        let (slower_than_us, threshold_ms) =
            (self.config.slowlog_log_slower_than, self.config.latency_monitor_threshold);
        let mut least_us = u64::try_from(slower_than_us).unwrap_or(u64::MAX);
        if threshold_ms > 0 {
            least_us = least_us.min(threshold_ms.saturating_mul(1000));
        }
        if !self.diagnostics.monitors.is_empty() {
            least_us = 0;
        }
        self.diagnostics.slow_ticks = match least_us {
            u64::MAX => u64::MAX,
            // A little less: the rate of the tick counter is refined as time goes on.
            us => ns_to_ticks(us.saturating_mul(999)),
        };
        let counts_slots = self.config.cluster_enabled && self.config.cluster_slot_stats_enabled;
        self.exec.slow_ticks = if counts_slots { 0 } else { self.diagnostics.slow_ticks };
        self.exec.tracks_latency = self.config.latency_tracking;
        let least_bytes = |log: LogKind| usize::try_from(log.limits(&self.config).0).unwrap_or(usize::MAX);
        self.exec.large_bytes = least_bytes(LogKind::LargeRequest).min(least_bytes(LogKind::LargeReply));
        // While a log is off, what is in it stays, as in 7.0.15.
        for log in [LogKind::Slow, LogKind::LargeRequest, LogKind::LargeReply] {
            let (least, max_len) = log.limits(&self.config);
            if least >= 0 {
                self.diagnostics.log(log).trim(max_len);
            }
        }
    }

    /// A call took long enough for somebody to hear of it.
    #[cold]
    pub(super) fn observe(&mut self, call: &CompletedCall<'_>) {
        self.charge_slot(call);
        if call.ticks < self.diagnostics.slow_ticks && self.exec.input_len.max(call.reply_bytes) < self.exec.large_bytes
        {
            return;
        }
        let us = ticks_to_ns(call.ticks) / 1000;
        let flags = self.registry.entry(call.command_id).spec.flags;
        let event = match call.first_run {
            false => latency::COMMAND_UNBLOCKING,
            true if flags.has(FAST) => latency::FAST_COMMAND,
            true => latency::COMMAND,
        };
        self.record_latency(event, us);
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

    /// Remembers a call that cost as much as its log asks for, or more.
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
            peer: self.peer_name(call.caller.client.slot as usize),
            name,
        };
        self.diagnostics.log(log).push(entry, max_len);
    }

    /// Something took so long: a sample, if that is as long as `latency-monitor-threshold` or longer.
    pub fn record_latency(&mut self, event: &'static str, us: u64) {
        let threshold = self.config.latency_monitor_threshold;
        if threshold > 0 && us / 1000 >= threshold {
            self.diagnostics.latency.add(event, us / 1000, wall_us() / 1_000_000);
        }
    }

    /// A connection's peer as it is written where clients are told apart: `127.0.0.1:6000`, `/path/of/socket:0`.
    pub fn peer_name(&mut self, slot: usize) -> String {
        self.clients[slot].cache_addrs();
        client::peer(self, &self.clients[slot])
    }
}
