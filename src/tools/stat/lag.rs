//! The replication lag of a sampled server. `redstart_store::metrics::lag` has the computation.

use std::time::Instant;

use redstart_store::metrics::lag;

use super::info::{Info, part, part_number};
use super::metrics::Value;
use super::sample::Sample;

pub use lag::DEFAULT_PING_PERIOD_S;

pub type PendingOffsets = lag::PendingOffsets<Instant>;

/// Returns the latest replication offset that this server knows, and the offset that the slowest replica has applied.
pub fn offsets(info: &Info) -> Option<(u64, u64)> {
    let (end, applied) = if info.is("role", "slave") {
        (info.number("slave_read_repl_offset"), info.number("slave_repl_offset"))
    } else {
        let online = info.replicas().filter(|parts| part(parts, "state") == Some("online"));
        (info.number("master_repl_offset"), online.filter_map(|parts| part_number(parts, "offset")).reduce(f64::min))
    };
    Some((end? as u64, applied? as u64))
}

/// Returns the lag in whole seconds, or [`Value::Idle`] for a master that has no replica or has one in a full sync.
pub fn seconds(sample: &Sample) -> Value {
    let pending_s = sample.pending.oldest().map_or(0.0, |at| sample.at.duration_since(at).as_secs_f64());
    match lag::seconds(&sample.info, pending_s, sample.probes.ping_period.unwrap_or(0.0)) {
        None if sample.info.is("role", "master") => Value::Idle,
        seconds => seconds.into(),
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
            sample.pending.record(sample.at, offsets(&sample.info));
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
