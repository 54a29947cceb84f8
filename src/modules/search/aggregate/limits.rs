//! The limits of an aggregation, and the [`Meter`] that enforces those on time and memory.
//!
//! Invariants: code that loops over rows or values reports its work to the meter, so that the time between two
//! readings of the clock is bounded.

use redstart_store::call::CmdError;

use crate::search::deadline::Deadline;
pub(super) use crate::search::deadline::{TIMEOUT, TIMEOUT_MESSAGE};
use crate::search::memory;

/// The longest expression in bytes, including the values of its parameters.
pub(super) const MAX_EXPRESSION_LEN: usize = 64 << 10;
/// The deepest nesting of parentheses, function calls and operators in an expression.
pub(super) const MAX_EXPRESSION_DEPTH: usize = 128;
/// The most APPLY, FILTER, GROUPBY, LOAD, SORTBY and LIMIT steps in a request.
pub(super) const MAX_STEPS: usize = 256;
/// The most properties in a row, and the most arguments of a step.
pub(super) const MAX_PROPERTIES: usize = 4096;
/// The most bytes that all expressions together may produce for one row.
pub(super) const MAX_COMPUTED_BYTES: usize = 64 << 20;
/// The largest size of a RANDOM_SAMPLE.
pub(super) const MAX_SAMPLE: usize = 1000;

/// The work between two readings of the clock. The unit is roughly the processing of one byte.
const WORK_PER_CLOCK_READING: usize = 64 << 10;
/// The work that one row may still take after the timeout, before the request fails in the middle of that row.
const WORK_AFTER_TIMEOUT: usize = 16 << 20;

pub(super) fn too_many_properties() -> CmdError {
    CmdError::text(format!("A row has more than {MAX_PROPERTIES} properties"))
}

/// Counts the work and the memory of one command.
pub struct Meter {
    deadline: Deadline,
    /// The work since the last reading of the clock.
    work: usize,
    /// The bytes that expressions have produced for the current row.
    computed: usize,
    /// The bytes of the rows and groups that are held.
    held: usize,
    max_held: usize,
}

impl Default for Meter {
    /// Returns a meter without a time limit, whose memory limit is the same on every server.
    fn default() -> Meter {
        Meter::new(Deadline::NEVER, memory::MAX_BYTES)
    }
}

impl Meter {
    /// `max_held` is the most bytes of rows and groups that the command may hold at a time.
    pub(super) fn new(deadline: Deadline, max_held: usize) -> Meter {
        Meter { deadline, work: 0, computed: 0, held: 0, max_held }
    }

    /// Returns true if the deadline had passed when the clock was last read. Callers check this between rows.
    pub(super) fn has_timed_out(&self) -> bool {
        self.deadline.has_passed()
    }

    /// Fails if [`Meter::has_timed_out`].
    pub(super) fn check_timeout(&self) -> Result<(), CmdError> {
        if self.has_timed_out() { Err(TIMEOUT) } else { Ok(()) }
    }

    /// Records work. Fails only well after the timeout, so that an ordinary row is completed.
    pub(super) fn work(&mut self, amount: usize) -> Result<(), CmdError> {
        self.work = self.work.saturating_add(amount);
        if self.has_timed_out() {
            return if self.work > WORK_AFTER_TIMEOUT { Err(TIMEOUT) } else { Ok(()) };
        }
        if self.work >= WORK_PER_CLOCK_READING {
            self.work = 0;
            self.deadline.check();
        }
        Ok(())
    }

    pub(super) fn start_row(&mut self) {
        self.computed = 0;
    }

    /// Records bytes that an expression produces.
    pub(super) fn compute(&mut self, bytes: usize) -> Result<(), CmdError> {
        self.computed = self.computed.saturating_add(bytes);
        if self.computed > MAX_COMPUTED_BYTES {
            let limit = MAX_COMPUTED_BYTES >> 20;
            return Err(CmdError::text(format!("Expressions produce more than {limit} MiB for one row")));
        }
        self.work(bytes)
    }

    /// Records bytes that are kept until [`Meter::release`].
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), CmdError> {
        self.held = self.held.saturating_add(bytes);
        if self.held > self.max_held {
            let (limit, hint) = (self.max_held >> 20, memory::maxmemory_hint(self.max_held, memory::MAX_BYTES));
            return Err(CmdError::text(format!(
                "The aggregation needs more than {limit} MiB of memory. Match fewer documents, load fewer fields or \
                 form fewer groups. Without GROUPBY, LIMIT or WITHCURSOR can also help{hint}"
            )));
        }
        self.work(bytes)
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held = self.held.saturating_sub(bytes);
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }
}
