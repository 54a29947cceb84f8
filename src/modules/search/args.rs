//! A cursor over the arguments of a search command, and the errors that these commands share.
//!
//! Invariants: as in RediSearch, most error messages have no error code, because clients compare their text.
//!
//! Counterpart in C Redis: `ArgsCursor` and `QueryError` of RediSearch.

use std::fmt::Display;

use redstart_base::{float, num};
use redstart_store::call::{Args, CmdError};

/// The most bytes of an argument that an error message repeats.
const MAX_SHOWN_BYTES: usize = 128;

/// Returns the start of `bytes` for use in an error message.
pub(crate) fn shown(bytes: &[u8]) -> impl Display {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_SHOWN_BYTES)])
}

/// Returns the error for a feature of RediSearch that is not implemented.
pub(crate) fn unsupported(feature: impl Display) -> CmdError {
    CmdError::text(format!("ERR {feature} is not supported by this server"))
}

/// Returns the error for the invalid value of an option.
pub(crate) fn bad_value(option: &str, reason: &str) -> CmdError {
    CmdError::text(format!("Bad arguments for {option}: {reason}"))
}

pub(crate) fn out_of_bounds(option: &str) -> CmdError {
    bad_value(option, "Value is outside acceptable bounds")
}

/// Returns true if `arg` is `keyword`, ignoring case.
pub(crate) fn is_keyword(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Returns the value that `table` has for the keyword `arg`, ignoring case.
pub(crate) fn find_keyword<T: Copy>(table: &[(&str, T)], arg: &[u8]) -> Option<T> {
    table.iter().find(|(keyword, _)| is_keyword(arg, keyword)).map(|(_, value)| *value)
}

/// The arguments that have not been read yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArgCursor<'s, 'a>(&'s [&'a [u8]]);

/// Returns the arguments of a command from position `first` on, for use with [`ArgCursor::new`].
pub(crate) fn collect(args: Args<'_>, first: usize) -> Vec<&[u8]> {
    args.iter().skip(first).collect()
}

impl<'s, 'a> ArgCursor<'s, 'a> {
    pub(crate) fn new(args: &'s [&'a [u8]]) -> ArgCursor<'s, 'a> {
        ArgCursor(args)
    }

    pub(crate) fn peek(&self) -> Option<&'a [u8]> {
        self.0.first().copied()
    }

    /// Consumes and returns the next argument.
    pub(crate) fn take(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Consumes the next argument if it is `keyword`. Returns true if it was.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.peek().is_some_and(|arg| is_keyword(arg, keyword)) && self.take().is_some()
    }

    /// Consumes the next argument if it is a keyword of `table`, and returns the keyword's value.
    pub(crate) fn accept_one_of<T: Copy>(&mut self, table: &[(&str, T)]) -> Option<T> {
        let value = find_keyword(table, self.peek()?)?;
        self.take();
        Some(value)
    }

    /// Returns the next argument, which is the value of `option`.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], CmdError> {
        self.take().ok_or_else(|| bad_value(option, "Expected an argument, but none provided"))
    }

    pub(crate) fn integer(&mut self, option: &str) -> Result<i64, CmdError> {
        num::parse_i64(self.value(option)?).ok_or_else(|| not_convertible(option))
    }

    /// Returns the next argument as an integer that is not negative.
    pub(crate) fn count(&mut self, option: &str) -> Result<usize, CmdError> {
        usize::try_from(self.integer(option)?).map_err(|_| out_of_bounds(option))
    }

    pub(crate) fn number(&mut self, option: &str) -> Result<f64, CmdError> {
        float::parse_f64(self.value(option)?).ok_or_else(|| not_convertible(option))
    }

    /// Reads a count, and returns that many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'s [&'a [u8]], CmdError> {
        let count = self.count(option)?;
        self.0.split_off(..count).ok_or_else(|| bad_value(option, "Expected an argument, but none provided"))
    }
}

fn not_convertible(option: &str) -> CmdError {
    bad_value(option, "Could not convert argument to expected type")
}
