//! BITCOUNT and BITPOS: counting and searching bits in a range of bytes or bits.
//!
//! Invariants: the arguments are validated before the key is looked up. Ranges are inclusive and are clamped to the
//! string.
//!
//! Counterpart in C Redis: `bitcountCommand`, `bitposCommand`.

use std::ops::RangeInclusive;

use super::{BITMAP_SPEC, words};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::command::string::bytes_of;
use crate::keyspace::{Keyspace, ValueBuf};

const UNIT_HISTORY: &[(&str, &str)] = &[("7.0.0", "The range may be given in bytes or bits, with `BYTE` or `BIT`.")];

pub(crate) const BITCOUNT: DataCommand = Command::new(
    bitcount,
    Spec {
        name: "bitcount",
        arity: -2,
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Returns the number of 1 bits in a string or in a range of it.",
        syntax: "key [(start end [<BYTE|BIT>:index_unit@7.0.0]):index]",
        history: UNIT_HISTORY,
        ..BITMAP_SPEC
    },
);

fn bitcount(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    // As in Redis 7.2 and later, report invalid arguments regardless of what the key holds.
    let range = match call.args.len() {
        2 => None,
        4 | 5 => Some((call.args.int(2)?, call.args.int(3)?, unit_is_bit(call.args, 4)?)),
        _ => return Err(CmdError::Syntax),
    };
    let mut buf = ValueBuf::new();
    let bytes = match ks.read_part(call.arg(1), call) {
        Some(entry) => bytes_of(entry, &mut buf)?,
        None => b"",
    };
    let count = match range {
        None => words::count_ones(bytes),
        // A reversed range of negative indices is empty, even if both ends would be clamped to the first byte.
        Some((start @ ..0, end @ ..0, _)) if start > end => 0,
        Some((start, end, in_bits)) => {
            bit_range(start, end, bytes.len(), in_bits).map_or(0, |range| words::count_ones_in(bytes, range))
        }
    };
    call.reply.int(count as i64);
    Ok(())
}

pub(crate) const BITPOS: DataCommand = Command::new(
    bitpos,
    Spec {
        name: "bitpos",
        arity: -3,
        since: "2.8.7",
        complexity: "O(N)",
        summary: "Returns the position of the first 1 or 0 bit in a string or in a range of it.",
        syntax: "key bit [(start [(end [<BYTE|BIT>:index_unit@7.0.0]):end_index]):index]",
        history: UNIT_HISTORY,
        ..BITMAP_SPEC
    },
);

fn bitpos(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    let bit = match args.int(2)? {
        0 => false,
        1 => true,
        _ => return Err(CmdError::Fixed("ERR The bit argument must be 1 or 0.")),
    };
    let (start, end, in_bits) = match args.len() {
        3 => (0, -1, false),
        4..=6 => {
            let (start, in_bits) = (args.int(3)?, unit_is_bit(args, 5)?);
            (start, if args.len() > 4 { args.int(4)? } else { -1 }, in_bits)
        }
        _ => return Err(CmdError::Syntax),
    };
    let mut buf = ValueBuf::new();
    let bytes = match ks.read_part(call.arg(1), call) {
        Some(entry) => bytes_of(entry, &mut buf)?,
        None => {
            call.reply.int(if bit { -1 } else { 0 });
            return Ok(());
        }
    };
    let range = bit_range(start, end, bytes.len(), in_bits);
    let open_end = args.len() < 5;
    let position = match range {
        None => None,
        // Without an explicit end, the string is treated as padded with zero bits on the right.
        Some(range) => words::find(bytes, range, bit).or((open_end && !bit).then_some(bytes.len() as u64 * 8)),
    };
    call.reply.int(position.map_or(-1, |at| at as i64));
    Ok(())
}

/// Parses the optional BYTE or BIT argument at index `i`. Returns true for BIT.
fn unit_is_bit(args: Args<'_>, i: usize) -> Result<bool, CmdError> {
    match args.opt(i) {
        None => Ok(false),
        Some(_) if args.is(i, "bit") => Ok(true),
        Some(_) if args.is(i, "byte") => Ok(false),
        Some(_) => Err(CmdError::Syntax),
    }
}

/// Converts a byte or bit range to bit offsets. Negative indices count from the end. Returns `None` if the range is
/// empty.
fn bit_range(start: i64, end: i64, len: usize, in_bits: bool) -> Option<RangeInclusive<u64>> {
    let total = if in_bits { len as i64 * 8 } else { len as i64 };
    let from_start = |i: i64| if i < 0 { (i + total).max(0) } else { i };
    let (start, end) = (from_start(start), from_start(end).min(total - 1));
    if start > end {
        return None;
    }
    let (start, end) = (start as u64, end as u64);
    Some(if in_bits { start..=end } else { start * 8..=end * 8 + 7 })
}
