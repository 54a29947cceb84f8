//! Tracks how much of the replication stream is fsynced to a replica's AOF, for the master's WAITAOF.
//!
//! Maps replication offsets to AOF offsets, and reports the fsynced offset in ACKs.
//!
//! Invariants: a mark is recorded only after its commands have been fed to the AOF, so once the AOF is fsynced up to
//! the mark, the stream is too. During the first AOF rewrite nothing counts as fsynced, because the loaded dataset is
//! in no file yet.
//!
//! Counterpart in C Redis: `fsynced_reploff`, `fsynced_reploff_pending` (7.2).

use std::collections::VecDeque;

use crate::Server;
use crate::persistence::aof::{AofOffset, State};
use crate::replication::GETACK_FSYNC;

/// The maximum number of marks, each of which pairs a replication offset with an AOF offset. At the limit, a new mark
/// replaces the last one.
const MAX_MARKS: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct FsyncTracker {
    marks: VecDeque<Mark>,
    /// The replication offset at which the master sent GETACK, if the AOF was not yet fsynced that far. Until it is, an
    /// ACK follows each fsync, because the master may also wait for lower offsets.
    pending_ack: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The offset in the AOF.
    aof_offset: AofOffset,
    /// The replication offset that corresponds to `aof_offset`.
    offset: u64,
}

impl FsyncTracker {
    fn record(&mut self, mark: Mark) {
        let full = self.marks.len() >= MAX_MARKS;
        match self.marks.back_mut() {
            Some(last) if last.aof_offset == mark.aof_offset || full => *last = mark,
            _ => self.marks.push_back(mark),
        }
    }

    /// Removes the recorded pairs of AOF offset and replication offset that an fsync now covers. Returns the new
    /// fsynced replication offset, if it has advanced.
    fn advance(&mut self, is_fsynced: impl Fn(AofOffset) -> bool) -> Option<u64> {
        let mut reached = None;
        while let Some(mark) = self.marks.front().filter(|mark| is_fsynced(mark.aof_offset)) {
            reached = Some(mark.offset);
            self.marks.pop_front();
        }
        reached
    }
}

impl Server {
    /// Records that the stream has been applied and fed to the AOF up to the current offset.
    pub(super) fn record_applied_offset(&mut self) {
        let aof_offset = self.persistence.aof.end_offset();
        if let Some(replica) = &mut self.replication.replica_state
            && self.persistence.aof.is_on()
            && let Some(offset) = replica.link.offset()
        {
            replica.on_disk.record(Mark { aof_offset, offset });
        }
    }

    /// Handles REPLCONF GETACK.
    pub(super) fn on_getack(&mut self, argument: &[u8]) {
        if argument == GETACK_FSYNC {
            self.persistence.aof.request_fsync();
        }
        let now = self.clock.steady();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.send_ack(now);
            replica.on_disk.pending_ack = replica.link.offset().filter(|offset| replica.link.on_disk < Some(*offset));
        }
        self.run_master_link_actions();
    }

    /// Updates the replication offset up to which this replica's AOF is fsynced, and sends an ACK if the master is
    /// waiting for that offset. Called from `before_sleep`.
    pub(in crate::replication) fn update_fsynced_repl_offset(&mut self) {
        let Some(replica) = &self.replication.replica_state else { return };
        if replica.on_disk.pending_ack.is_some() && self.persistence.aof.is_on() {
            self.poll_background_fsyncs();
        }
        let now = self.clock.steady();
        let Some(replica) = &mut self.replication.replica_state else { return };
        match self.persistence.aof.state() {
            State::On => {}
            State::WaitRewrite => return,
            State::Off => {
                replica.on_disk = FsyncTracker::default();
                replica.link.on_disk = None;
                return;
            }
        }
        if let Some(reached) = replica.on_disk.advance(|point| self.persistence.aof.is_durable(point)) {
            replica.link.on_disk = Some(reached);
            if let Some(awaited) = replica.on_disk.pending_ack {
                replica.on_disk.pending_ack = (awaited > reached).then_some(awaited);
                replica.link.send_ack(now);
                self.run_master_link_actions();
            }
        }
    }

    /// Resets the fsynced replication offset, because a full sync replaces the dataset that is on disk.
    pub(super) fn reset_fsynced_repl_offset(&mut self) {
        self.persistence.aof.on_dataset_replaced();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.on_disk = FsyncTracker::default();
            replica.link.on_disk = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fsynced_repl_offset_follows_the_aof_offset() {
        let mut on_disk = FsyncTracker::default();
        for (fed, offset) in [(10, 100), (20, 200), (20, 214), (30, 300)] {
            on_disk.record(Mark { aof_offset: AofOffset(fed), offset });
        }
        let upto = |end: u64| move |point: AofOffset| point.0 <= end;
        assert_eq!(on_disk.advance(upto(9)), None);
        assert_eq!(on_disk.advance(upto(20)), Some(214), "a PING counts as fsynced as soon as the preceding write is");
        assert_eq!(on_disk.advance(upto(29)), None);
        assert_eq!(on_disk.advance(upto(35)), Some(300));
        for at in 0..2 * MAX_MARKS as u64 {
            on_disk.record(Mark { aof_offset: AofOffset(at), offset: at });
        }
        assert_eq!(on_disk.marks.len(), MAX_MARKS);
        assert_eq!(on_disk.advance(upto(2 * MAX_MARKS as u64)), Some(2 * MAX_MARKS as u64 - 1));
    }
}
