//! [`Timer`]: what ends the sleep of a loop that is mostly woken earlier by somebody else.
//!
//! *Duty:* be readable no later than asked, and be set seldom. *Does not know:* what is due. *Why not a time limit for
//! each wait:* the kernel starts a timer for it and takes that back when a request comes. Each may reprogram the
//! processor's timer, for which a virtual machine needs its host.
//! *Invariant:* while `ends_us` says a time, the event is still to come; else a wait without a limit might never end.

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::sys::clock::monotonic_ns;

/// Waits are rounded up to this, as those of epoll are.
const STEP_US: u64 = 1000;

pub struct Timer {
    fd: TimerFd,
    /// Monotonic microseconds.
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

    /// Sees to it that the event comes within so many microseconds, which are more than 0. `now_us` may be a while ago.
    #[inline]
    pub fn fire_within(&mut self, now_us: u64, span_us: u64) -> nix::Result<()> {
        let span_us = span_us.next_multiple_of(STEP_US);
        if self.ends_us.is_some_and(|ends_us| ends_us <= now_us + span_us + STEP_US) {
            return Ok(());
        }
        self.fd.set(Expiration::OneShot(Duration::from_micros(span_us).into()), TimerSetTimeFlags::empty())?;
        self.ends_us = Some(monotonic_ns() / 1000 + span_us);
        Ok(())
    }

    /// Its event has come. Nothing need be read: to be set again clears it.
    pub fn on_fired(&mut self) {
        self.ends_us = None;
    }
}
