//! BITFIELD and BITFIELD_RO: integers of arbitrary width at arbitrary bit offsets of a string.
//!
//! Invariants: the whole request is parsed before the key is looked up. The string is extended to fit all write
//! operations before the first one runs, even if they then fail.
//!
//! Counterpart in C Redis: `bitfieldGeneric`.

use redstart_base::num;
use redstart_base::resp::ReplyBuf;

use super::{BITMAP_SPEC, BITS_SET, bit_offset};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::command::string::{bytes_of, make_room};
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf};

const FIELD_SPEC: Spec = Spec { arity: -2, complexity: "O(N) for N operations.", ..BITMAP_SPEC };

pub(crate) const BITFIELD: DataCommand = Command::new(
    |ks, call| bitfield(ks, call, false),
    Spec {
        name: "bitfield",
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE).or(KeyFlags::VARIABLE))],
        since: "3.2.0",
        summary: "Reads, sets or increments integer fields of a given width and bit offset in a string.",
        syntax: "key [<GET encoding offset|([OVERFLOW <WRAP|SAT|FAIL>] \
                 <SET encoding offset value:integer|INCRBY encoding offset increment>:write_operation):write>:operation ...]",
        undo: Undo::Repeat,
        ..FIELD_SPEC
    },
);

pub(crate) const BITFIELD_RO: DataCommand = Command::new(
    |ks, call| bitfield(ks, call, true),
    Spec {
        name: "bitfield_ro",
        flags: READONLY.or(FAST),
        since: "6.0.0",
        summary: "Reads integer fields of a given width and bit offset from a string.",
        syntax: "key [GET encoding offset [GET encoding offset ...]]",
        ..FIELD_SPEC
    },
);

/// How to handle a result that does not fit in the field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    IncrBy(i64),
}

/// The position and integer type of a bit field.
#[derive(Clone, Copy)]
struct Field {
    signed: bool,
    /// The width in bits: 1 to 64 if signed, 1 to 63 if unsigned.
    width: u32,
    offset: u64,
}

struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

fn bitfield(ks: &mut Keyspace, call: &mut Call<'_>, read_only: bool) -> CmdResult {
    let operations = parse(call, ks.settings.max_string)?;
    let key = call.arg(1);
    let writes = operations.iter().filter(|operation| operation.action != Action::Get);
    let Some(len) = writes.map(|operation| operation.field.end_byte()).max() else {
        let mut buf = ValueBuf::new();
        let bytes = match ks.read_part(key, call) {
            Some(entry) => bytes_of(entry, &mut buf)?,
            None => b"",
        };
        call.reply.array(operations.len());
        operations.iter().for_each(|operation| call.reply.int(operation.field.get(bytes)));
        return Ok(());
    };
    if read_only {
        return Err(CmdError::Fixed("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let (changes, grown) = match ks.write(key, call) {
        Some(mut entry) if entry.entry().is_string() => entry.edit_string(|bytes| {
            let grown = bytes.len() < len;
            if grown {
                make_room(bytes, len);
                bytes.resize(len, 0);
            }
            (run(&operations, bytes, call.reply), grown)
        }),
        Some(_) => return Err(CmdError::WrongType),
        None => {
            let mut bytes = vec![0; len];
            let changes = run(&operations, &mut bytes, call.reply);
            ks.set(key, NewValue::Owned(bytes), Expire::Clear, call);
            (changes, true)
        }
    };
    if changes.written > 0 && (grown || changes.different > 0) {
        call.modified(key, BITS_SET, if grown { changes.written } else { changes.different });
    } else if grown {
        // All operations failed, but the string was extended. Redis 7.0 neither notifies nor propagates this. Propagate
        // it anyway, so that the AOF and the replicas have the same string.
        call.fx.dirty += 1;
    }
    Ok(())
}

fn parse(call: &Call<'_>, limit: u64) -> Result<Vec<Operation>, CmdError> {
    let args = call.args;
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut i = 2;
    while i < args.len() {
        let operands = args.len() - i - 1;
        let takes = |word: &str, count: usize| operands >= count && args.is(i, word);
        if takes("overflow", 1) {
            overflow = match args.get(i + 1) {
                word if word.eq_ignore_ascii_case(b"wrap") => Overflow::Wrap,
                word if word.eq_ignore_ascii_case(b"sat") => Overflow::Saturate,
                word if word.eq_ignore_ascii_case(b"fail") => Overflow::Fail,
                _ => return Err(CmdError::Fixed("ERR Invalid OVERFLOW type specified")),
            };
            i += 2;
            continue;
        }
        let action: fn(i64) -> Action = match () {
            () if takes("get", 2) => |_| Action::Get,
            () if takes("set", 3) => Action::Set,
            () if takes("incrby", 3) => Action::IncrBy,
            () => return Err(CmdError::Syntax),
        };
        let (signed, width) = encoding(args.get(i + 1))?;
        let field = Field { signed, width, offset: bit_offset(args.get(i + 2), Some(width), limit, call)? };
        let is_get = action(0) == Action::Get;
        let operand = if is_get { 0 } else { args.int(i + 3)? };
        operations.push(Operation { field, action: action(operand), overflow });
        i += if is_get { 3 } else { 4 };
    }
    Ok(operations)
}

/// Parses a field type such as `i16` or `u8` into `(signed, width)`.
fn encoding(arg: &[u8]) -> Result<(bool, u32), CmdError> {
    let bad = CmdError::Fixed("ERR Invalid bitfield type. The types are i1 to i64, and u1 to u63.");
    let (signed, digits) = match arg.split_first() {
        Some((b'i', digits)) => (true, digits),
        Some((b'u', digits)) => (false, digits),
        _ => return Err(bad),
    };
    // Redis 7.0 parses the type as a C string, so stop at the first NUL.
    let digits = digits.split(|&b| b == 0).next().unwrap_or(digits);
    match num::parse_i64(digits) {
        Some(width) if (1..=if signed { 64 } else { 63 }).contains(&width) => Ok((signed, width as u32)),
        _ => Err(bad),
    }
}

/// The number of fields written, and the number of those whose value changed.
#[derive(Default)]
struct Changes {
    written: u64,
    different: u64,
}

fn run(operations: &[Operation], bytes: &mut [u8], reply: &mut ReplyBuf) -> Changes {
    let mut changes = Changes::default();
    reply.array(operations.len());
    for Operation { field, action, overflow } in operations {
        let old = field.get(bytes);
        let new = match *action {
            Action::Get => {
                reply.int(old);
                continue;
            }
            Action::Set(value) => field.add_with_overflow(value, 0, *overflow),
            Action::IncrBy(increment) => field.add_with_overflow(old, increment, *overflow),
        };
        let Some(new) = new else {
            reply.null();
            continue;
        };
        reply.int(if matches!(action, Action::Set(_)) { old } else { new });
        field.set(bytes, new);
        changes.written += 1;
        changes.different += (old != new) as u64;
    }
    changes
}

impl Field {
    /// Returns the index one past the last byte that the field occupies.
    fn end_byte(self) -> usize {
        ((self.offset + self.width as u64 - 1) >> 3) as usize + 1
    }

    /// Returns the bytes that the field spans (at most nine) as one big-endian number, and the right shift that aligns
    /// the field in that number.
    fn window(self, bytes: &[u8]) -> (u128, u32) {
        let first = (self.offset >> 3) as usize;
        let end = self.end_byte();
        let number = (first..end).fold(0, |number, at| number << 8 | bytes.get(at).copied().unwrap_or(0) as u128);
        (number, (end as u64 * 8 - self.offset) as u32 - self.width)
    }

    fn mask(self) -> u64 {
        u64::MAX >> (64 - self.width)
    }

    /// Sign-extends or zero-extends the lowest `width` bits of `bits`, according to the field's type.
    fn extended(self, bits: u64) -> i64 {
        let spare = 64 - self.width;
        if self.signed { (bits << spare) as i64 >> spare } else { (bits & self.mask()) as i64 }
    }

    /// Reads the field. Bits past the end of `bytes` read as zero.
    fn get(self, bytes: &[u8]) -> i64 {
        let (number, shift) = self.window(bytes);
        self.extended((number >> shift) as u64)
    }

    /// Writes the field. `bytes` must be long enough.
    fn set(self, bytes: &mut [u8], value: i64) {
        let (number, shift) = self.window(bytes);
        let mask = (self.mask() as u128) << shift;
        let mut number = number & !mask | (value as u64 as u128) << shift & mask;
        for at in ((self.offset >> 3) as usize..self.end_byte()).rev() {
            bytes[at] = number as u8;
            number >>= 8;
        }
    }

    /// Computes `value + increment` under the overflow policy. Returns `None` if the result overflows and the policy is
    /// FAIL.
    fn add_with_overflow(self, value: i64, increment: i64, overflow: Overflow) -> Option<i64> {
        let Some(nearest) = self.exceeded_limit(value, increment) else {
            return Some(value.wrapping_add(increment));
        };
        match overflow {
            Overflow::Wrap => Some(self.extended(value.wrapping_add(increment) as u64)),
            Overflow::Saturate => Some(nearest),
            Overflow::Fail => None,
        }
    }

    /// Returns the limit at which SAT stops, or `None` if `value + increment` fits the field.
    fn exceeded_limit(self, value: i64, increment: i64) -> Option<i64> {
        let max = (self.mask() >> u32::from(self.signed)) as i64;
        let min = if self.signed { -max - 1 } else { 0 };
        // Redis treats some values of SET as too large although they are too small: any negative value for an unsigned
        // field, and one that is 2^63 or more below the maximum of a signed field of fewer than 64 bits.
        let counts_as_too_large =
            if self.signed { self.width < 64 && max.checked_sub(value).is_none() } else { value < 0 };
        let sum = i128::from(value) + i128::from(increment);
        if counts_as_too_large || sum > i128::from(max) { Some(max) } else { (sum < i128::from(min)).then_some(min) }
    }
}
