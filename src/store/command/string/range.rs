//! Substring commands: APPEND, GETRANGE, SUBSTR, SETRANGE and STRLEN.
//!
//! Invariants: a string modified by these commands reports the encoding `raw`, regardless of its length. Clients cannot
//! grow a string beyond `proto-max-bulk-len`.
//!
//! Counterpart in C Redis: `appendCommand`, `getrangeCommand`, `setrangeCommand`, `strlenCommand`.

use super::{STRING_SPEC, bytes_of, check_len, len_of};
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::keyspace::{Expire, Keyspace, NewValue, ValueBuf, string_arg};

const APPENDED: Event = Event::new(Class::STRING, "append");
const RANGE_SET: Event = Event::new(Class::STRING, "setrange");

/// The maximum spare capacity of a growing string, in bytes. A string shorter than this gets a capacity of twice its
/// length.
const MAX_PREALLOC: usize = 1 << 20;

pub(crate) const APPEND: DataCommand = Command::new(
    append,
    Spec {
        name: "append",
        arity: 3,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        since: "2.0.0",
        complexity: "O(1) amortized for a short value, because a growing string preallocates space.",
        summary: "Adds bytes to the end of a string, creating the key if needed.",
        syntax: "key value",
        undo: Undo::Repeat,
        ..STRING_SPEC
    },
);

fn append(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, tail) = (call.arg(1), call.arg(2));
    let limit = ks.settings.max_string;
    let len = match ks.write(key, call) {
        Some(mut entry) => {
            let len = len_of(entry.entry())?;
            check_len(len, tail.len(), limit, call)?;
            entry.edit_string(|bytes| {
                make_room(bytes, len + tail.len());
                bytes.extend_from_slice(tail);
            });
            len + tail.len()
        }
        None => {
            ks.set(key, string_arg(&call.args, 2), Expire::Clear, call);
            tail.len()
        }
    };
    call.modified(key, APPENDED, 1);
    call.reply.len_of(len);
    Ok(())
}

/// Ensures capacity for `len` bytes, preallocating extra space if the buffer must be reallocated.
pub(in crate::command) fn make_room(bytes: &mut Vec<u8>, len: usize) {
    if len > bytes.capacity() {
        bytes.reserve_exact(len - bytes.len() + len.min(MAX_PREALLOC));
    }
}

pub(crate) const SETRANGE: DataCommand = Command::new(
    setrange,
    Spec {
        name: "setrange",
        arity: 4,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        since: "2.2.0",
        complexity: "O(1) for a short value within the existing string. Otherwise O(M) for a value of M bytes, plus the \
                     cost of any zero padding.",
        summary: "Overwrites part of a string starting at an offset, padding with zero bytes if needed.",
        syntax: "key offset value",
        undo: Undo::Repeat,
        ..STRING_SPEC
    },
);

fn setrange(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, part) = (call.arg(1), call.arg(3));
    let Ok(offset) = usize::try_from(call.args.int(2)?) else {
        return Err(CmdError::Fixed("ERR offset is out of range"));
    };
    let limit = ks.settings.max_string;
    let entry = ks.write(key, call);
    let len = match &entry {
        Some(entry) => len_of(entry.entry())?,
        None => 0,
    };
    if part.is_empty() {
        call.reply.len_of(len);
        return Ok(());
    }
    check_len(offset, part.len(), limit, call)?;
    let end = offset + part.len();
    match entry {
        Some(mut entry) => entry.edit_string(|bytes| {
            make_room(bytes, end);
            bytes.resize(len.max(end), 0);
            bytes[offset..end].copy_from_slice(part);
        }),
        None => {
            let mut bytes = vec![0; end];
            bytes[offset..].copy_from_slice(part);
            ks.set(key, NewValue::Owned(bytes), Expire::Clear, call);
        }
    }
    call.modified(key, RANGE_SET, 1);
    call.reply.len_of(len.max(end));
    Ok(())
}

const GETRANGE_SPEC: Spec = Spec {
    arity: 4,
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    complexity: "O(N) for a returned substring of N bytes, regardless of its offset.",
    syntax: "key start end",
    ..STRING_SPEC
};

pub(crate) const GETRANGE: DataCommand = Command::new(
    getrange,
    Spec {
        name: "getrange",
        since: "2.4.0",
        summary: "Returns the bytes of a string within a range of offsets.",
        ..GETRANGE_SPEC
    },
);

pub(crate) const SUBSTR: DataCommand = Command::new(
    getrange,
    Spec {
        name: "substr",
        summary: "Returns the bytes of a string within a range of offsets. This is the original name of GETRANGE.",
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        ..GETRANGE_SPEC
    },
);

fn getrange(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (start, end) = (call.args.int(2)?, call.args.int(3)?);
    let mut buf = ValueBuf::new();
    let bytes = match ks.read_part(call.arg(1), call) {
        Some(entry) => bytes_of(entry, &mut buf)?,
        None => b"",
    };
    call.reply.bulk(substring(bytes, start, end));
    Ok(())
}

/// Returns the bytes `start..=end`. Negative indices count from the end, and the range is clamped to the string.
///
/// Quirk: if both indices are before the start of the string, the result is the first byte, unless `start > end`.
fn substring(bytes: &[u8], start: i64, end: i64) -> &[u8] {
    let len = bytes.len() as i64;
    if start < 0 && end < 0 && start > end {
        return b"";
    }
    let from_start = |i: i64| if i < 0 { (i + len).max(0) } else { i };
    let (start, end) = (from_start(start), from_start(end).min(len - 1));
    if start > end { b"" } else { &bytes[start as usize..=end as usize] }
}

pub(crate) const STRLEN: DataCommand = Command::new(
    strlen,
    Spec {
        name: "strlen",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        since: "2.2.0",
        summary: "Returns how many bytes a string contains.",
        syntax: "key",
        ..STRING_SPEC
    },
);

fn strlen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = match ks.read(call.arg(1), call) {
        Some(entry) => len_of(entry)?,
        None => 0,
    };
    call.reply.len_of(len);
    Ok(())
}
