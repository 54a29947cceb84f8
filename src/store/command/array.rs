//! Array commands.
//!
//! Invariants: a command validates all its indexes before it changes anything. Its cost depends on the elements in a
//! range and on the size of its reply, not on the width of the range.
//!
//! Counterpart in C Redis: `t_array.c`.

mod aggregate;
mod cursor;
mod grep;
mod info;
mod read;
mod regex;
mod write;

use std::ops::ControlFlow;

use redstart_base::num;
use redstart_base::resp::ReplyBuf;

use super::list::write_element;
use super::spec::*;
use crate::call::{Call, CmdError};
use crate::ds::element::Elem;
use crate::value::array::{ArrayRef, MAX_INDEX};

#[rustfmt::skip]
pub const COMMANDS: &[DataCommand] = &[
    info::ARCOUNT, write::ARDEL, write::ARDELRANGE, read::ARGET, read::ARGETRANGE, grep::ARGREP, info::ARINFO,
    cursor::ARINSERT, cursor::ARLASTITEMS, info::ARLEN, read::ARMGET, write::ARMSET, cursor::ARNEXT, aggregate::AROP,
    cursor::ARRING, read::ARSCAN, cursor::ARSEEK, write::ARSET,
];

const READ: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::ARRAY,
    group: Group::Array,
    since: "8.8.0",
    ..Spec::BASE
};
const UPDATE: Spec =
    Spec { flags: WRITE.or(DENYOOM).or(FAST), keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))], ..READ };

const INVALID_INDEX: CmdError = CmdError::Fixed("ERR invalid array index");

/// Parses an unsigned number. Like Redis, accepts every spelling that `strtoull` does, except a plain negative `i64`.
#[inline]
fn parse_unsigned(text: &[u8]) -> Option<u64> {
    num::parse_u64(text).or_else(|| parse_unusual(text))
}

#[cold]
fn parse_unusual(text: &[u8]) -> Option<u64> {
    if num::parse_i64(text).is_some() {
        return None;
    }
    let text = text.split(|&byte| byte == 0).next()?;
    match text.trim_ascii_start() {
        [b'-', digits @ ..] if digits.first()?.is_ascii_digit() => num::parse_u64_lax(digits).map(u64::wrapping_neg),
        _ => num::parse_u64_lax(text),
    }
}

#[inline]
fn parse_index(text: &[u8]) -> Result<u64, CmdError> {
    parse_unsigned(text).filter(|&index| index <= MAX_INDEX).ok_or(INVALID_INDEX)
}

fn check_indexes<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> Result<(), CmdError> {
    args.try_for_each(|arg| parse_index(arg).map(drop))
}

/// Parses the value of a LIMIT option at argument `i`.
fn limit_arg(call: &Call<'_>, i: usize) -> Result<usize, CmdError> {
    usize::try_from(call.args.int(i)?)
        .ok()
        .filter(|&limit| limit > 0)
        .ok_or(CmdError::Fixed("ERR LIMIT must be positive"))
}

/// An inclusive range of indexes with a direction.
#[derive(Clone, Copy)]
struct IndexRange {
    low: u64,
    high: u64,
    is_reversed: bool,
}

impl IndexRange {
    fn new(start: u64, end: u64) -> IndexRange {
        IndexRange { low: start.min(end), high: start.max(end), is_reversed: start > end }
    }

    /// Parses the arguments `i` and `i + 1`.
    fn parse(call: &Call<'_>, i: usize) -> Result<IndexRange, CmdError> {
        Ok(IndexRange::new(parse_index(call.arg(i))?, parse_index(call.arg(i + 1))?))
    }

    fn width(self) -> u64 {
        self.high - self.low + 1
    }

    /// Visits the elements in the range, in its direction, until `visit` breaks.
    #[inline]
    fn scan<'a>(self, array: ArrayRef<'a>, mut visit: impl FnMut(u64, Elem<'a>) -> ControlFlow<()>) {
        let mut elements = array.range(self.low, self.high);
        let visit = |(index, elem)| visit(index, elem);
        let _ = if self.is_reversed { elements.rev().try_for_each(visit) } else { elements.try_for_each(visit) };
    }

    /// Writes one reply for each index in the range: its element, or a null.
    fn write_positions(self, array: Option<ArrayRef<'_>>, reply: &mut ReplyBuf) {
        let mut written = 0;
        if let Some(array) = array {
            self.scan(array, |index, elem| {
                let position = if self.is_reversed { self.high - index } else { index - self.low };
                (written..position).for_each(|_| reply.null());
                write_element(reply, elem);
                written = position + 1;
                ControlFlow::Continue(())
            });
        }
        (written..self.width()).for_each(|_| reply.null());
    }

    /// Replies with the first `limit` elements that `select` accepts: their indexes, or pairs of index and value.
    #[inline]
    fn reply_selected(
        self,
        array: Option<ArrayRef<'_>>,
        limit: usize,
        with_values: bool,
        reply: &mut ReplyBuf,
        mut select: impl FnMut(Elem<'_>) -> bool,
    ) {
        let Some(array) = array else { return reply.array(0) };
        let (mark, mut count) = (reply.defer(), 0);
        self.scan(array, |index, elem| {
            if select(elem) {
                if with_values {
                    reply.array(2);
                    reply.unsigned(index);
                    write_element(reply, elem);
                } else {
                    reply.unsigned(index);
                }
                count += 1;
            }
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        reply.close_array(mark, count);
    }
}
