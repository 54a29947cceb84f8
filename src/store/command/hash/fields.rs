//! Argument parsing for the field TTL commands: `FIELDS numfields field ...`, options and expire times.
//!
//! Invariants: `numfields` is always validated against the actual number of arguments.
//!
//! Counterpart in C Redis: the argument parsing in `hexpireGenericCommand`, `httlGenericCommand` and related functions
//! of Redis 7.4 and 8.

use std::ops::Range;

use redstart_base::millis::Millis;
use redstart_base::num;

use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError};

/// The latest allowed expire time of a field: 2^46 ms, or about 2,200 years. Redis stores field expire times in that
/// many bits.
const MAX_EXPIRE_TIME: i64 = 0xffff_ffff_fffe >> 2;

/// Parses `FIELDS numfields field ...` at argument `at` and returns the fields.
pub(super) fn parse_fields<'a>(
    call: &Call<'a>,
    at: usize,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a>, CmdError> {
    if !call.args.is(at, "FIELDS") {
        return Err(CmdError::Fixed("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = call.args.opt(at + 1).and_then(num::parse_i64).filter(|&n| n >= 1);
    let count = count.ok_or(CmdError::Fixed("ERR Number of fields must be a positive integer"))?;
    let fields = call.args.from(at + 2);
    if count as u64 != fields.len() as u64 {
        return Err(CmdError::Fixed("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(fields)
}

/// The commands that accept options before and after their fields. Their errors differ, as they do in Redis 8.8.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldCommand {
    /// HEXPIRE and its variants.
    Expire,
    GetEx,
    SetEx,
}

impl FieldCommand {
    /// Parses the `numfields` at argument `at`, and returns the number of arguments that the fields take.
    fn field_arguments(self, call: &Call<'_>, at: usize) -> Result<usize, CmdError> {
        let count = call.args.opt(at).map(|count| num::parse_i64(count).filter(|n| (1..=i32::MAX as i64).contains(n)));
        match (self, count) {
            (FieldCommand::Expire, _) if at + 1 >= call.args.len() => {
                Err(CmdError::Fixed("ERR FIELDS requires at least numfields and one field argument"))
            }
            (FieldCommand::SetEx, None) => Err(CmdError::Arity("hsetex".into())),
            (_, None) => Err(CmdError::Arity("hgetex".into())),
            (FieldCommand::Expire, Some(None)) => {
                Err(CmdError::Fixed("ERR Parameter `numFields` should be greater than 0"))
            }
            (_, Some(None)) => Err(CmdError::Fixed("ERR invalid number of fields")),
            (FieldCommand::SetEx, Some(Some(count))) => Ok(2 * count as usize),
            (_, Some(Some(count))) => Ok(count as usize),
        }
    }
}

/// Parses `FIELDS numfields ...` with options before or after it in any order, as Redis 8.8 and later allow. Returns
/// the argument range of the fields, including the values of HSETEX. The callback `option` parses the option at a given
/// argument index. It returns the number of arguments consumed, or 0 for an unknown option.
pub(super) fn parse_fields_and_options(
    call: &Call<'_>,
    command: FieldCommand,
    mut option: impl FnMut(usize) -> Result<usize, CmdError>,
) -> Result<Range<usize>, CmdError> {
    let mut fields: Option<Range<usize>> = None;
    let mut at = if command == FieldCommand::Expire { 3 } else { 2 };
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
        at = first + command.field_arguments(call, at + 1)?;
        if at > call.args.len() {
            return Err(CmdError::Fixed("ERR wrong number of arguments"));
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
