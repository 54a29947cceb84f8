//! INCR, DECR, INCRBY, DECRBY and INCRBYFLOAT.
//!
//! Invariants: an integer is updated in place, with one lookup and no allocation. INCRBYFLOAT is propagated as a SET of
//! the resulting string, so that floating-point differences between machines cannot change the value.
//!
//! Counterpart in C Redis: `incrDecrCommand`, `incrbyfloatCommand`.

use redstart_base::longdouble::LongDouble;
use redstart_base::num;

use super::STRING_SPEC;
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, EntryRef, Expire, Keyspace, NewValue, ValueBuf, View, discard};

/// The keyspace event of all commands that increment an integer, including DECR and DECRBY.
pub(super) const INCREMENTED: Event = Event::new(Class::STRING, "incrby");
pub(super) const FLOAT_INCREMENTED: Event = Event::new(Class::STRING, "incrbyfloat");

pub(super) const COUNTER_SPEC: Spec = Spec {
    flags: WRITE.or(DENYOOM).or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    ..STRING_SPEC
};

pub const INCR: DataCommand = Command::new(
    |ks, call| add(ks, call, 1),
    Spec {
        name: "incr",
        arity: 2,
        summary: "Adds one to the integer stored at a key. A missing key counts as 0.",
        syntax: "key",
        undo: Undo::Repeat,
        ..COUNTER_SPEC
    },
);

pub(crate) const DECR: DataCommand = Command::new(
    |ks, call| add(ks, call, -1),
    Spec {
        name: "decr",
        arity: 2,
        summary: "Subtracts one from the integer stored at a key. A missing key counts as 0.",
        syntax: "key",
        undo: Undo::Repeat,
        ..COUNTER_SPEC
    },
);

pub(crate) const INCRBY: DataCommand = Command::new(
    |ks, call| add(ks, call, call.args.int(2)?),
    Spec {
        name: "incrby",
        arity: 3,
        summary: "Adds a given amount to the integer stored at a key. A missing key counts as 0.",
        syntax: "key increment",
        undo: Undo::Repeat,
        ..COUNTER_SPEC
    },
);

pub(crate) const DECRBY: DataCommand = Command::new(
    decrby,
    Spec {
        name: "decrby",
        arity: 3,
        summary: "Subtracts a given amount from the integer stored at a key. A missing key counts as 0.",
        syntax: "key decrement",
        undo: Undo::Repeat,
        ..COUNTER_SPEC
    },
);

fn decrby(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    match call.args.int(2)?.checked_neg() {
        Some(delta) => add(ks, call, delta),
        None => Err(CmdError::Fixed("ERR decrement would overflow")),
    }
}

fn add(ks: &mut Keyspace, call: &mut Call<'_>, delta: i64) -> CmdResult {
    let key = call.arg(1);
    let sum = match ks.write(key, call) {
        Some(mut entry) => {
            let old = integer(entry.entry())?;
            let sum = old.checked_add(delta).ok_or(CmdError::Overflow)?;
            if !entry.set_int(sum) {
                replace(entry, NewValue::Int(sum), call);
            }
            sum
        }
        None => {
            ks.set(key, NewValue::Int(delta), Expire::Clear, call);
            delta
        }
    };
    call.modified(key, INCREMENTED, 1);
    call.reply.int(sum);
    Ok(())
}

/// Parses a string value as an integer.
#[inline]
pub(super) fn integer(entry: EntryRef<'_>) -> Result<i64, CmdError> {
    match entry.view(&mut ValueBuf::new()) {
        View::Int(i) => Ok(i),
        View::Str(bytes) => num::parse_i64(bytes).ok_or(CmdError::NotInteger),
        View::Object(_) => Err(CmdError::WrongType),
    }
}

/// Parses a string value as a floating-point number.
pub(super) fn float(entry: EntryRef<'_>) -> Result<LongDouble, CmdError> {
    match entry.view(&mut ValueBuf::new()) {
        View::Int(i) => Ok(LongDouble::from_i64(i)),
        View::Str(bytes) => LongDouble::parse(bytes).ok_or(CmdError::NotFloat),
        View::Object(_) => Err(CmdError::WrongType),
    }
}

/// Replaces the entry's value, keeping its TTL.
fn replace(mut entry: EntryMut<'_>, value: NewValue<'_>, call: &mut Call<'_>) {
    let (expire_meta, access) = (entry.entry().expire_meta(), entry.entry().access());
    // A numeric string is always cheap to free, so never free it lazily.
    discard(entry.replace(expire_meta, access, value), false, call.fx);
}

pub(crate) const INCRBYFLOAT: DataCommand = Command::new(
    incrbyfloat,
    Spec {
        name: "incrbyfloat",
        arity: 3,
        since: "2.6.0",
        summary: "Adds a floating-point amount to the number stored at a key. A missing key counts as 0.",
        syntax: "key increment:double",
        undo: Undo::RecordedAs(&["SET"]),
        ..COUNTER_SPEC
    },
);

fn incrbyfloat(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let entry = ks.write(key, call);
    let old = entry.as_ref().map_or(Ok(LongDouble::from_i64(0)), |entry| float(entry.entry()))?;
    let delta = LongDouble::parse(call.arg(2)).ok_or(CmdError::NotFloat)?;
    let sum = old.add(delta);
    if !sum.is_finite() {
        return Err(CmdError::Fixed("ERR increment would produce NaN or Infinity"));
    }
    let mut text = Vec::with_capacity(32);
    sum.write_human(&mut text);
    // Store the sum as a string even if it is an integer. The difference is visible through OBJECT ENCODING.
    match entry {
        Some(entry) => replace(entry, NewValue::Bytes(&text), call),
        None => ks.set(key, NewValue::Bytes(&text), Expire::Clear, call),
    }
    call.modified(key, FLOAT_INCREMENTED, 1);
    call.reply.bulk(&text);
    call.replicate_as(&[b"SET", key, &text, b"KEEPTTL"]);
    Ok(())
}
