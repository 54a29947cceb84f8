//! Decides when the fsyncs of one disk end, and which other calls wait for them.

use super::random::Random;
use super::{MICROSECOND, MILLISECOND, Time};

/// How long an fsync takes on a healthy disk.
const FASTEST_FSYNC: Time = 100 * MICROSECOND;
const SLOWEST_FSYNC: Time = 3 * MILLISECOND;

/// A call that can wait for the fsyncs of other threads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Waiter {
    Fsync,
    /// The creation of a file or a directory.
    Create,
    /// The last `close` of a file that has been replaced or removed, which frees its blocks.
    Close,
}

/// If fsyncs wait for each other, the disk runs one flush at a time. As in a journaling file system, a flush completes
/// all fsyncs that began before it, and later ones share the next flush.
#[derive(Default)]
pub struct DiskQueue {
    pub waiters: Vec<Waiter>,
    extra_time: Time,
    /// The start of the flush in progress.
    running: Option<Time>,
    /// The start of the last complete flush.
    completed: Option<Time>,
}

impl DiskQueue {
    /// Sets the time that each flush takes in addition to that of a healthy disk. It applies to a running flush too.
    pub fn set_extra_time(&mut self, time: Time, now: Time) {
        self.advance(now);
        self.extra_time = time;
    }

    /// Returns the time until which an fsync that began at `started` must wait, or `None` if it is complete.
    pub fn fsync_waits_until(&mut self, started: Time, now: Time) -> Option<Time> {
        if !self.waiters.contains(&Waiter::Fsync) {
            return Some(self.end_of_flush(started)).filter(|&end| now < end);
        }
        self.advance(now);
        if self.completed.is_some_and(|flush| started <= flush) {
            return None;
        }
        let flush = *self.running.get_or_insert(now);
        Some(self.end_of_flush(flush))
    }

    /// Returns the end of the flush that was running at `started`, if this kind of call must still wait for it.
    pub fn waits_until(&mut self, waiter: Waiter, started: Time, now: Time) -> Option<Time> {
        self.advance(now);
        let flush = self.running.filter(|&flush| flush <= started && self.waiters.contains(&waiter))?;
        Some(self.end_of_flush(flush))
    }

    fn advance(&mut self, now: Time) {
        if self.running.is_some_and(|flush| self.end_of_flush(flush) <= now) {
            self.completed = self.running.take();
        }
    }

    fn end_of_flush(&self, start: Time) -> Time {
        // Each attempt of a call must compute the same time.
        start + Random::new(start).between(FASTEST_FSYNC, SLOWEST_FSYNC) + self.extra_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::SECOND;

    /// Returns a disk that needs 10 s for a flush, and on which an fsync has begun at second 0.
    fn busy_disk(waiters: &[Waiter]) -> DiskQueue {
        let mut queue = DiskQueue { waiters: waiters.to_vec(), ..DiskQueue::default() };
        queue.set_extra_time(10 * SECOND, 0);
        queue.fsync_waits_until(0, 0);
        queue
    }

    /// Returns the second in which an fsync ends.
    fn fsync_end(queue: &mut DiskQueue, started: Time) -> Time {
        let mut now = started;
        while let Some(until) = queue.fsync_waits_until(started, now) {
            now = until;
        }
        now / SECOND
    }

    #[test]
    fn fsyncs_overlap_without_a_queue() {
        assert_eq!(fsync_end(&mut busy_disk(&[]), SECOND), 11);
    }

    #[test]
    fn queued_fsyncs_share_the_next_flush() {
        let mut queue = busy_disk(&[Waiter::Fsync]);
        assert_eq!(fsync_end(&mut queue, SECOND), 20);
        assert_eq!(queue.fsync_waits_until(2 * SECOND, 21 * SECOND), None);
    }

    #[test]
    fn other_calls_wait_only_for_the_flush_that_they_meet() {
        let mut queue = busy_disk(&[Waiter::Fsync, Waiter::Close]);
        assert_eq!(queue.waits_until(Waiter::Create, SECOND, SECOND), None);
        let end = queue.waits_until(Waiter::Close, SECOND, SECOND).unwrap();
        assert_eq!(end / SECOND, 10);
        assert!(queue.fsync_waits_until(2 * SECOND, end).is_some());
        assert_eq!(queue.waits_until(Waiter::Close, SECOND, end), None);
    }

    #[test]
    fn repair_ends_a_running_flush() {
        let mut queue = busy_disk(&[Waiter::Fsync]);
        queue.set_extra_time(0, SECOND);
        assert_eq!(queue.fsync_waits_until(0, SECOND), None);
    }
}
