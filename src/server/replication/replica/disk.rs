//! How much of the stream is in the append only file, and on disk: what a master asks for with WAITAOF.
//!
//! *Duty:* hold the stream's offsets beside the append only file's, and acknowledge. *Does not know:* how the file is
//! written and synced. *Invariants:* a mark is noted when what it tells of has been fed to the file, so that once the
//! file is on disk up to there, the stream is. While the first rewrite is under way nothing is: what was loaded is in
//! no file. *Counterpart in C Redis:* `fsynced_reploff`, `fsynced_reploff_pending` (7.2).

use std::collections::VecDeque;

use crate::server::Server;
use crate::server::persistence::aof::{AofOffset, State};

/// Marks that are kept; of more, those in between are left out.
const MAX_MARKS: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct FsyncTracker {
    marks: VecDeque<Mark>,
    /// The offset up to which the master wanted to know, when it was not on disk yet.
    pending_ack: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    /// In the history of the append only file.
    aof_offset: AofOffset,
    /// In the stream.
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

    /// The stream's offset up to which all is on disk, if that has become more.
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
    /// The stream has been applied, and fed to the append only file, up to here.
    pub(super) fn record_applied_offset(&mut self) {
        let aof_offset = self.persistence.aof.end_offset();
        if let Some(replica) = &mut self.replication.replica_state
            && self.persistence.aof.is_on()
            && let Some(offset) = replica.link.offset()
        {
            replica.on_disk.record(Mark { aof_offset, offset });
        }
    }

    /// REPLCONF GETACK.
    pub(super) fn on_getack(&mut self) {
        let now = self.clock.steady();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.send_ack(now);
            replica.on_disk.pending_ack = replica.link.offset().filter(|offset| replica.link.on_disk < Some(*offset));
        }
        self.run_master_link_actions();
    }

    /// Part of `before_sleep`: what has come to the disk meanwhile.
    pub(in crate::server::replication) fn update_fsynced_repl_offset(&mut self) {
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
            if replica.on_disk.pending_ack.is_some_and(|offset| offset <= reached) {
                replica.on_disk.pending_ack = None;
                replica.link.send_ack(now);
                self.run_master_link_actions();
            }
        }
    }

    /// Another data set takes the place of the one that is on disk.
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
        assert_eq!(on_disk.advance(upto(20)), Some(214), "a PING is on disk as soon as what stood before it");
        assert_eq!(on_disk.advance(upto(29)), None);
        assert_eq!(on_disk.advance(upto(35)), Some(300));
        for at in 0..2 * MAX_MARKS as u64 {
            on_disk.record(Mark { aof_offset: AofOffset(at), offset: at });
        }
        assert_eq!(on_disk.marks.len(), MAX_MARKS);
        assert_eq!(on_disk.advance(upto(2 * MAX_MARKS as u64)), Some(2 * MAX_MARKS as u64 - 1));
    }
}
