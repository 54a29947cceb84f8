//! Time limits for queries and for slices of background work.
//!
//! Invariants: a deadline that has passed stays passed. The server supplies the clock.
//!
//! Counterpart in C Redis: `TimedOut_WithCounter` of RediSearch.

use redstart_store::call::CmdError;

use crate::context::Clock;

/// The warning of a partial result. Clients recognize the errors by the same words.
pub(super) const TIMEOUT_MESSAGE: &str = "Timeout limit was reached";
pub(super) const TIMEOUT: CmdError =
    CmdError::Fixed("Timeout limit was reached. Narrow the query, or raise TIMEOUT or 'search-timeout'");

/// The length of one slice of background work. A slice ends with the document that exceeds this time, so the value
/// leaves room below 2 ms.
const SLICE_NS: u64 = 1_000_000;

/// The number of cheap steps between two readings of the clock.
const STEPS_PER_CHECK: usize = 128;

/// The same for a [`SoftDeadline`], whose callers also charge an ordinary deadline between two documents.
const STEPS_PER_SOFT_CHECK: usize = 4096;
/// The steps that a [`SoftDeadline`] allows after the time has ended. They take some milliseconds.
const STEPS_AFTER_TIMEOUT: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Deadline {
    clock: Clock,
    end_ns: u64,
    steps: usize,
    has_passed: bool,
}

impl Deadline {
    pub(crate) const NEVER: Deadline = Deadline { clock: || 0, end_ns: u64::MAX, steps: 0, has_passed: false };

    /// Returns a deadline `ms` milliseconds from now. As in the TIMEOUT option, 0 means no limit.
    pub(crate) fn after_ms(clock: Clock, ms: u64) -> Deadline {
        if ms == 0 { Deadline::NEVER } else { Deadline::after_ns(clock, ms.saturating_mul(1_000_000)) }
    }

    /// Returns the deadline of a slice of background work that starts now.
    pub(crate) fn slice(clock: Clock) -> Deadline {
        Deadline::after_ns(clock, SLICE_NS)
    }

    fn after_ns(clock: Clock, ns: u64) -> Deadline {
        Deadline { clock, end_ns: clock().saturating_add(ns), ..Deadline::NEVER }
    }

    /// Reads the clock. Returns true if the deadline has passed.
    pub(crate) fn check(&mut self) -> bool {
        self.steps = 0;
        self.has_passed = self.has_passed || (self.clock)() >= self.end_ns;
        self.has_passed
    }

    /// Counts one cheap step, and reads the clock only occasionally. Returns true if the deadline has passed.
    #[inline]
    pub(crate) fn tick(&mut self) -> bool {
        self.charge(1)
    }

    /// Like [`Deadline::tick`], for work that equals `steps` cheap steps.
    #[inline]
    pub(crate) fn charge(&mut self, steps: usize) -> bool {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHECK { self.check() } else { self.has_passed }
    }

    /// Returns true if an earlier check has found that the deadline has passed.
    pub(crate) fn has_passed(&self) -> bool {
        self.has_passed
    }
}

/// A deadline for the work within a document. It interrupts that work only well after the timeout, so that a query
/// still scores the ordinary documents that it returns.
#[derive(Debug)]
pub(crate) struct SoftDeadline {
    deadline: Deadline,
    /// The steps since the last reading of the clock. The clock is not read again after the timeout.
    steps: usize,
}

impl SoftDeadline {
    pub(crate) fn new(deadline: &Deadline) -> SoftDeadline {
        SoftDeadline { deadline: deadline.clone(), steps: 0 }
    }

    /// Counts cheap steps. Returns true if the caller must abandon the document.
    #[inline]
    pub(crate) fn charge(&mut self, steps: usize) -> bool {
        self.steps += steps;
        self.steps >= STEPS_PER_SOFT_CHECK && self.check()
    }

    #[cold]
    fn check(&mut self) -> bool {
        if !self.deadline.has_passed {
            self.deadline.check();
            self.steps = 0;
        }
        self.has_interrupted()
    }

    /// Returns true if a reading of the clock has found that the time has ended.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.deadline.has_passed
    }

    /// Returns true if [`SoftDeadline::charge`] has returned true.
    #[inline]
    pub(crate) fn has_interrupted(&self) -> bool {
        self.steps > STEPS_AFTER_TIMEOUT
    }
}
