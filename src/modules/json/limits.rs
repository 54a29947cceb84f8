//! The limits on nesting and on the work of one command.
//!
//! A short path can describe an amount of work that is exponential in its length. Each command therefore has a `Budget`
//! that grows with the size of the document. The manual lists these limits in `docs/json.md`.
//!
//! Invariants: the limits on nesting depend only on the contents of a document, so all servers agree on them. A budget
//! also depends on the memory layout, so commands from a master or the AOF run with an unlimited one.

use redstart_store::call::CmdError;

use super::path::Patterns;

/// The most arrays and objects that may enclose each other. This is what serde_json parses, here and in RedisJSON.
pub(super) const MAX_DEPTH: usize = 127;
pub(super) const MAX_PATH_SIZE: usize = 4 << 20;
/// The most filters, parentheses and function calls that may enclose each other in a path.
pub(super) const MAX_PATH_NESTING: usize = 64;
/// The most levels that a path and the filters within it may descend in total. Bounds the evaluator's stack.
pub(super) const MAX_DESCENT: usize = 3 * (MAX_DEPTH + 1);

pub(super) const TOO_DEEP: CmdError =
    CmdError::Fixed("ERR recursion limit exceeded: a document can have at most 127 nested arrays and objects");

/// The work that one command may still do.
#[derive(Clone, Debug)]
pub struct Budget {
    /// Visited values, and the equivalent in comparisons and regular expression matching.
    steps: usize,
    matches: usize,
    /// Bytes of reply.
    output: usize,
    /// Bytes added by copying a new value to more than one match.
    copies: usize,
    /// The part of `copies` that has been used.
    pub(super) copied: usize,
    /// The regular expressions compiled so far. A command pays for each only once, however many documents it reads.
    pub(super) patterns: Option<Box<Patterns>>,
}

fn subtract(remaining: &mut usize, amount: usize, message: &'static str) -> Result<(), CmdError> {
    *remaining = remaining.checked_sub(amount).ok_or(CmdError::Fixed(message))?;
    Ok(())
}

impl Budget {
    pub(crate) const UNLIMITED: Budget = Budget {
        steps: usize::MAX,
        matches: usize::MAX,
        output: usize::MAX,
        copies: usize::MAX,
        copied: 0,
        patterns: None,
    };

    /// Returns the budget for a document that takes `size` bytes.
    #[inline]
    pub fn for_document(size: usize) -> Budget {
        let mut budget = Budget {
            steps: 4_000_000,
            matches: 1_000_000,
            output: 64 << 20,
            copies: 256 << 20,
            copied: 0,
            patterns: None,
        };
        budget.add_document(size);
        budget
    }

    /// Adds the part of the budget that is proportional to the `size` of a document.
    #[inline]
    pub(super) fn add_document(&mut self, size: usize) {
        self.matches = self.matches.saturating_add(size);
        for remaining in [&mut self.steps, &mut self.output, &mut self.copies] {
            *remaining = remaining.saturating_add(32 * size);
        }
    }

    #[inline]
    pub(super) fn charge_steps(&mut self, steps: usize) -> Result<(), CmdError> {
        subtract(&mut self.steps, steps, "ERR the path takes too many steps to evaluate on this document")
    }

    #[inline]
    pub(super) fn charge_match(&mut self) -> Result<(), CmdError> {
        subtract(&mut self.matches, 1, "ERR the path has too many matches in this document")
    }

    #[inline]
    pub(super) fn charge_output(&mut self, bytes: usize) -> Result<(), CmdError> {
        subtract(&mut self.output, bytes, "ERR the reply would be too large for the size of this document")
    }

    pub(super) fn remaining_output(&self) -> usize {
        self.output
    }

    /// Accounts for writing a value of `size` bytes to `targets` places.
    pub(super) fn charge_copies(&mut self, targets: usize, size: usize) -> Result<(), CmdError> {
        let bytes = targets.saturating_sub(1).saturating_mul(size);
        self.copied = self.copied.saturating_add(bytes);
        subtract(&mut self.copies, bytes, "ERR the value would be copied to too many matches")
    }
}

/// Fails if a value of the given depth cannot be stored inside `containers` arrays and objects.
#[inline]
pub(super) fn check_depth(containers: usize, value_depth: usize) -> Result<(), CmdError> {
    if containers + value_depth > MAX_DEPTH { Err(TOO_DEEP) } else { Ok(()) }
}
