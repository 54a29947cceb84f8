//! The arguments of commands on the deadlines of fields: `FIELDS numfields field ...`, options, times.
//!
//! *Invariant:* the number of fields is believed only if it is what is there. *Counterpart in C Redis:* the argument
//! halves of `hexpireGenericCommand`, `httlGenericCommand` and their neighbours in 7.4 and 8.

use std::ops::Range;

use crate::base::millis::Millis;
use crate::base::num;
use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError};

/// No deadline of a field is later than this (2^46 ms, some 2,200 years): the reference keeps them in so many bits.
const MAX_EXPIRE_TIME: i64 = 0xffff_ffff_fffe >> 2;

/// What HTTL and the like say to a wrong `numfields`.
pub(super) const NOT_POSITIVE: CmdError = CmdError::Fixed("ERR Number of fields must be a positive integer");
/// What HEXPIRE and the like say to it.
pub(super) const NOT_ABOVE_ZERO: CmdError = CmdError::Fixed("ERR Parameter `numFields` should be greater than 0");
const WRONG_COUNT: CmdError = CmdError::Fixed("ERR The `numfields` parameter must match the number of arguments");

/// The fields after the word FIELDS, which must be argument `at`.
pub(super) fn parse_fields<'a>(
    call: &Call<'a>,
    at: usize,
    bad_count: CmdError,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a>, CmdError> {
    if !call.args.is(at, "FIELDS") {
        return Err(CmdError::Fixed("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = call.args.opt(at + 1).and_then(num::parse_i64).filter(|&n| n >= 1).ok_or(bad_count)?;
    let fields = call.args.from(at + 2);
    if count as u64 == fields.len() as u64 { Ok(fields) } else { Err(WRONG_COUNT) }
}

/// The fields of a command whose options stand before or behind them, in any order, as since 8.8. Each field takes
/// `width` arguments. `option` gets the place of a word and tells how many arguments belong to it, 0 if it is unknown.
pub(super) fn parse_fields_and_options(
    call: &Call<'_>,
    from: usize,
    width: usize,
    bad_count: CmdError,
    mut option: impl FnMut(usize) -> Result<usize, CmdError>,
) -> Result<Range<usize>, CmdError> {
    let mut fields: Option<Range<usize>> = None;
    let mut at = from;
    while let Some(word) = call.args.opt(at) {
        if !call.args.is(at, "FIELDS") {
            match option(at)? {
                0 => return Err(CmdError::text([b"ERR unknown argument: ", word].concat())),
                consumed => at += consumed,
            }
            continue;
        }
        if fields.is_some() {
            return Err(CmdError::Fixed("ERR FIELDS keyword specified multiple times"));
        }
        let first = at + 2;
        let count = call.args.opt(at + 1).and_then(num::parse_i64).filter(|n| (1..=i32::MAX as i64).contains(n));
        at = first + width * count.ok_or(bad_count.clone())? as usize;
        if at > call.args.len() {
            return Err(WRONG_COUNT);
        }
        fields = Some(first..at);
    }
    fields.ok_or(CmdError::Fixed("ERR missing FIELDS argument"))
}

/// A point in time, as argument `at` gives it in this unit.
pub(super) fn parse_expire_time(
    call: &Call<'_>,
    at: usize,
    unit: ExpireUnit,
    command: &'static str,
) -> Result<Millis, CmdError> {
    let value = call.args.int(at)?;
    if value < 0 {
        return Err(CmdError::Fixed("ERR invalid expire time, must be >= 0"));
    }
    match unit.expire_at(value, call.now, true, command)? {
        Millis(at) if at > MAX_EXPIRE_TIME => Err(CmdError::InvalidExpire(command)),
        at => Ok(at),
    }
}
