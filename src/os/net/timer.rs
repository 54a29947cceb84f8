//! `Timer`, a timerfd that bounds the sleep of an event loop that is usually woken earlier by I/O.
//!
//! The timer fires no later than requested and is rearmed rarely. With a timeout on each poll, the kernel would start a
//! timer every time and cancel it when a request arrives. Each of those steps may reprogram the hardware timer, which
//! in a virtual machine requires an exit to the host.
//!
//! Invariants: while `ends_us` is set, the timer event is still pending. Otherwise a poll without a timeout could block
//! forever.

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::sys::clock::monotonic_ns;

/// Timeouts are rounded up to this granularity, like those of epoll.
const STEP_US: u64 = 1000;

pub struct Timer {
    fd: TimerFd,
    /// When the armed timer fires, in monotonic microseconds.
    ends_us: Option<u64>,
}

impl Timer {
    pub fn new() -> nix::Result<Timer> {
        let fd = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        Ok(Timer { fd, ends_us: None })
    }

    pub fn fd(&self) -> RawFd {
        self.fd.as_fd().as_raw_fd()
    }

    /// Ensures that the timer fires within `span_us` microseconds, which must be positive. `now_us` may be slightly
    /// stale.
    #[inline]
    pub(crate) fn fire_within(&mut self, now_us: u64, span_us: u64) -> nix::Result<()> {
        let span_us = span_us.next_multiple_of(STEP_US);
        if self.ends_us.is_some_and(|ends_us| ends_us <= now_us + span_us + STEP_US) {
            return Ok(());
        }
        self.fd.set(Expiration::OneShot(Duration::from_micros(span_us).into()), TimerSetTimeFlags::empty())?;
        self.ends_us = Some(monotonic_ns() / 1000 + span_us);
        Ok(())
    }

    /// Records that the timer has fired. The descriptor need not be read, because rearming clears it.
    pub(crate) fn on_fired(&mut self) {
        self.ends_us = None;
    }
}
