//! Replication lag: how many seconds a replica's data is behind.
//!
//! Converts replication offsets into an age by remembering when each offset was first seen.
//!
//! Invariants: a replica that has applied everything has lag 0, however long its master has been idle, unless an
//! acknowledgement or a heartbeat is late.

use std::collections::VecDeque;
use std::time::Instant;

use super::info::{Info, part, part_number};
use super::metrics::Value;
use super::sample::Sample;

/// The default of `repl-ping-replica-period`: an idle master sends nothing for this long.
pub const DEFAULT_PING_PERIOD_S: f64 = 10.0;
/// Replicas acknowledge their offset at this interval.
const ACK_PERIOD_S: f64 = 1.0;
/// INFO reports times in whole seconds, so a reported time can be too large by this many seconds.
const ROUNDING_S: f64 = 1.0;
/// The maximum number of unapplied replication offsets to remember. It bounds the memory used for a stuck replica.
const MAX_PENDING: usize = 4096;

/// Offsets of the replication stream that a replica has not applied yet, each with the time it was first seen.
#[derive(Clone, Debug, Default)]
pub struct PendingOffsets(VecDeque<(Instant, f64)>);

impl PendingOffsets {
    /// Records the latest replication offset from `info`, and removes the offsets that the replica has applied.
    pub fn record(&mut self, at: Instant, info: &Info) {
        let Some((end, applied)) = offsets(info) else { return self.0.clear() };
        if self.0.len() < MAX_PENDING && self.0.back().is_none_or(|(_, last)| *last < end) {
            self.0.push_back((at, end));
        }
        self.0.retain(|(_, offset)| applied < *offset && *offset <= end);
    }

    /// Returns when the oldest replication offset that the replica has not applied was first seen.
    pub fn oldest(&self) -> Option<Instant> {
        self.0.front().map(|(at, _)| *at)
    }
}

/// Returns the latest replication offset that this server knows, and the offset that the slowest replica has applied.
fn offsets(info: &Info) -> Option<(f64, f64)> {
    if info.is("role", "slave") {
        return info.number("slave_read_repl_offset").zip(info.number("slave_repl_offset"));
    }
    let online = info.replicas().filter(|parts| part(parts, "state") == Some("online"));
    info.number("master_repl_offset").zip(online.filter_map(|parts| part_number(parts, "offset")).reduce(f64::min))
}

/// Returns the lag in whole seconds, or [`Value::Idle`] for a master that has no replica or has one in a full sync.
pub fn seconds(sample: &Sample) -> Value {
    let info = &sample.info;
    let age = sample.pending.oldest().map_or(0.0, |at| sample.at.duration_since(at).as_secs_f64());
    // Subtract one ACK period, because a replica may have applied an offset that long before it acknowledges it.
    let age = (age - ACK_PERIOD_S).max(0.0).floor();
    // If the master or replica has sent nothing for longer than its heartbeat period, the two may have been out of sync
    // for all that time. The lag is then at least `silence` seconds.
    let with_silence = |silence: f64, period: f64| if silence > period + ROUNDING_S { age.max(silence) } else { age };
    match info.text("role") {
        Some("slave") if info.is("master_link_status", "up") => {
            let period = sample.probes.ping_period.unwrap_or(0.0).max(DEFAULT_PING_PERIOD_S);
            info.number("master_last_io_seconds_ago").map(|silence| with_silence(silence, period)).into()
        }
        Some("slave") => info.number("master_link_down_since_seconds").filter(|seconds| *seconds >= 0.0).into(),
        Some(_) if info.replicas().any(|parts| part(parts, "state") != Some("online")) => Value::Idle,
        Some(_) => {
            let silence = info.replicas().filter_map(|parts| part_number(parts, "lag")).reduce(f64::max);
            silence.map_or(Value::Idle, |silence| Value::Known(with_silence(silence, ACK_PERIOD_S)))
        }
        None => Value::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::tests::two_samples;
    use super::*;
    use std::time::Duration;

    /// Returns the lag after each of these samples, which are taken two seconds apart.
    fn lags(samples: &[impl AsRef<str>]) -> Vec<Option<f64>> {
        let ([mut sample, _], mut lags) = (two_samples("", ""), Vec::new());
        for text in samples {
            sample.at += Duration::from_secs(2);
            sample.info = Info::parse(text.as_ref().replace(' ', "\n").as_bytes());
            sample.pending.record(sample.at, &sample.info);
            lags.push(seconds(&sample).known());
        }
        lags
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_unacknowledged_offset() {
        let samples = [(10, 5), (20, 5), (30, 5), (40, 25), (40, 40)].map(|(end, acked)| {
            format!("role:master master_repl_offset:{end} slave0:state=online,offset={acked},lag=0")
        });
        assert_eq!(lags(&samples), [0.0, 1.0, 3.0, 1.0, 0.0].map(Some));
        assert_eq!(lags(&["role:master master_repl_offset:9 slave0:state=wait_bgsave,offset=0,lag=0"]), [None]);
    }

    #[test]
    fn lag_counts_silence_only_after_a_missed_heartbeat() {
        let samples = [9, 11, 12].map(|s| format!("role:slave master_link_status:up master_last_io_seconds_ago:{s}"));
        assert_eq!(lags(&samples), [0.0, 0.0, 12.0].map(Some));
    }
}
