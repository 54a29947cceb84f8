//! Replication lag: how many seconds a replica's data is behind.
//!
//! Converts replication offsets into an age by remembering when each offset was first seen.
//!
//! Invariants: a replica that has applied everything has lag 0, however long its master has been idle, unless an
//! acknowledgement or a heartbeat is late.

use std::collections::VecDeque;

use super::info::{Info, part, part_number};

/// The default of `repl-ping-replica-period`: an idle master sends nothing for this long.
pub const DEFAULT_PING_PERIOD_S: f64 = 10.0;
/// Replicas acknowledge their offset at this interval.
const ACK_PERIOD_S: f64 = 1.0;
/// INFO reports times in whole seconds, so a reported time can be too large by this many seconds.
const ROUNDING_S: f64 = 1.0;
/// The maximum number of unapplied replication offsets to remember. It bounds the memory used for a stuck replica.
const MAX_PENDING: usize = 4096;

/// Offsets of the replication stream that a replica has not applied yet, each with the time it was first seen.
#[derive(Clone, Debug)]
pub struct PendingOffsets<Time>(VecDeque<(Time, u64)>);

impl<Time> Default for PendingOffsets<Time> {
    fn default() -> Self {
        PendingOffsets(VecDeque::new())
    }
}

impl<Time: Copy> PendingOffsets<Time> {
    /// Records the latest replication offset, and removes the offsets that the slowest replica has applied. `offsets`
    /// has these two offsets, or is `None` if nothing is being replicated.
    pub fn record(&mut self, at: Time, offsets: Option<(u64, u64)>) {
        let Some((end, applied)) = offsets else { return self.0.clear() };
        if self.0.len() < MAX_PENDING && self.0.back().is_none_or(|(_, last)| *last < end) {
            self.0.push_back((at, end));
        }
        self.0.retain(|(_, offset)| applied < *offset && *offset <= end);
    }

    /// Returns when the oldest replication offset that the replica has not applied was first seen.
    pub fn oldest(&self) -> Option<Time> {
        self.0.front().map(|(at, _)| *at)
    }
}

/// Returns the lag in whole seconds. Returns `None` for a replica that has never been connected, and for a master that
/// has no replica or has one in a full sync. `pending_s` is the age of [`PendingOffsets::oldest`], and `ping_period_s`
/// the value of `repl-ping-replica-period`.
pub fn seconds(info: &Info, pending_s: f64, ping_period_s: f64) -> Option<f64> {
    // Subtract one ACK period, because a replica may have applied an offset that long before it acknowledges it.
    let age = (pending_s - ACK_PERIOD_S).max(0.0).floor();
    // If the master or replica has sent nothing for longer than its heartbeat period, the two may have been out of sync
    // for all that time. The lag is then at least `silence` seconds.
    let with_silence = |silence: f64, period: f64| if silence > period + ROUNDING_S { age.max(silence) } else { age };
    match info.text("role")? {
        "slave" if info.is("master_link_status", "up") => {
            Some(with_silence(info.number("master_last_io_seconds_ago")?, ping_period_s.max(DEFAULT_PING_PERIOD_S)))
        }
        "slave" => info.number("master_link_down_since_seconds").filter(|seconds| *seconds >= 0.0),
        _ if info.replicas().any(|parts| part(parts, "state") != Some("online")) => None,
        _ => {
            let silence = info.replicas().filter_map(|parts| part_number(parts, "lag")).reduce(f64::max)?;
            Some(with_silence(silence, ACK_PERIOD_S))
        }
    }
}
