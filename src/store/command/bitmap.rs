//! Bitmap commands, which treat a string as an array of bits. Bit 0 is the most significant bit of the first byte.
//!
//! This file has the family's command table and parses bit offsets. Strings are edited through the keyspace, as in
//! SETRANGE. The inner loops are in `words`.
//!
//! Invariants: a string written by these commands reports the encoding `raw`, even if no bit changed. Only the master
//! or the AOF may address a bit at or beyond `proto-max-bulk-len` bytes.
//!
//! Counterpart in C Redis: `bitops.c`.

use redstart_base::num;

use super::spec::*;
use crate::call::{Call, Class, CmdError, Event};

mod bit;
mod field;
mod op;
mod range;
mod words;

pub const COMMANDS: &[DataCommand] =
    &[range::BITCOUNT, field::BITFIELD, field::BITFIELD_RO, op::BITOP, range::BITPOS, bit::GETBIT, bit::SETBIT];

/// Default specification fields for the bitmap commands.
const BITMAP_SPEC: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::BITMAP,
    group: Group::Bitmap,
    complexity: "O(1)",
    ..Spec::BASE
};

/// The keyspace event of every command that changes bits in place.
const BITS_SET: Event = Event::new(Class::STRING, "setbit");

/// Parses a bit offset. If `width` is given, the form `#n` means `n` fields of `width` bits.
fn bit_offset(arg: &[u8], width: Option<u32>, limit: u64, call: &Call<'_>) -> Result<u64, CmdError> {
    let bad = CmdError::Fixed("ERR bit offset is not an integer or out of range");
    let (digits, unit) = match (arg.strip_prefix(b"#"), width) {
        (Some(digits), Some(width)) => (digits, width as i64),
        _ => (arg, 1),
    };
    // As in Redis 7.0, the multiplication wraps on overflow and may produce a valid offset.
    let offset = num::parse_i64(digits).map(|n| n.wrapping_mul(unit));
    match offset.and_then(|n| u64::try_from(n).ok()) {
        Some(offset) if call.caller.skips_size_limits() || offset >> 3 < limit => Ok(offset),
        _ => Err(bad),
    }
}
