//! Argument parsing for the field TTL commands: `FIELDS numfields field ...`, options and expire times.
//!
//! Invariants: `numfields` is always validated against the actual number of arguments.
//!
//! Counterpart in C Redis: the argument parsing in `hexpireGenericCommand`, `httlGenericCommand` and related functions
//! of Redis 7.4 and 8.

use std::ops::Range;

use crate::base::millis::Millis;
use crate::base::num;
use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError};

/// The latest allowed expire time of a field: 2^46 ms, or about 2,200 years. Redis stores field expire times in that
/// many bits.
const MAX_EXPIRE_TIME: i64 = 0xffff_ffff_fffe >> 2;

/// The error of HTTL and similar commands for an invalid `numfields`.
pub(super) const NOT_POSITIVE: CmdError = CmdError::Fixed("ERR Number of fields must be a positive integer");
/// The error of HEXPIRE and similar commands for an invalid `numfields`.
pub(super) const NOT_ABOVE_ZERO: CmdError = CmdError::Fixed("ERR Parameter `numFields` should be greater than 0");
const WRONG_COUNT: CmdError = CmdError::Fixed("ERR The `numfields` parameter must match the number of arguments");

/// Parses `FIELDS numfields field ...` at argument `at` and returns the fields.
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

/// Parses `FIELDS numfields ...` with options before or after it in any order, as Redis 8.8 and later allow. Returns
/// the argument range of the fields, each of which takes `width` arguments. The callback `option` parses the option at
/// a given argument index. It returns the number of arguments consumed, or 0 for an unknown option.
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

/// Parses argument `at` in the given unit and returns the absolute expire time.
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
