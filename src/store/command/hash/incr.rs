//! HINCRBY and HINCRBYFLOAT.
//!
//! Invariants: HINCRBYFLOAT is propagated as a write of the resulting string, so that floating-point differences
//! between machines cannot change the value. Incrementing a field keeps its TTL.
//!
//! Counterpart in C Redis: `hincrbyCommand`, `hincrbyfloatCommand`.

use redstart_base::longdouble::LongDouble;
use redstart_base::num::{self, IntBuf};

use super::{HASH_SPEC, delete_expired_fields};
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::Hash;

const INCREMENTED: Event = Event::new(Class::HASH, "hincrby");
const FLOAT_INCREMENTED: Event = Event::new(Class::HASH, "hincrbyfloat");

const COUNTER_SPEC: Spec = Spec {
    arity: 4,
    flags: WRITE.or(DENYOOM).or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    ..HASH_SPEC
};

pub(crate) const HINCRBY: DataCommand = Command::new(
    hincrby,
    Spec {
        name: "hincrby",
        summary: "Adds an integer to the value of a hash field. A missing field counts as 0.",
        syntax: "key field increment",
        undo: Undo::Repeat,
        ..COUNTER_SPEC
    },
);

fn hincrby(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, field, limits) = (call.arg(1), call.arg(2), ks.settings.limits);
    let delta = call.args.int(3)?;
    let mut hash = ks.write_or_create::<Hash>(key, call)?;
    delete_expired_fields(&mut hash, key, [field].into_iter(), call);
    let old = match hash.as_ref().get(field) {
        None => 0,
        Some(Elem::Int(i)) => i,
        Some(Elem::Str(bytes)) => num::parse_i64(bytes).ok_or(CmdError::Fixed("ERR hash value is not an integer"))?,
    };
    let sum = old.checked_add(delta).ok_or(CmdError::Overflow)?;
    hash.set_value(field, num::format_i64(sum, &mut IntBuf::default()), &limits);
    drop(hash);
    call.modified_fields(key, INCREMENTED, 1, [field]);
    call.reply.int(sum);
    Ok(())
}

pub(crate) const HINCRBYFLOAT: DataCommand = Command::new(
    hincrbyfloat,
    Spec {
        name: "hincrbyfloat",
        since: "2.6.0",
        summary: "Adds a floating-point number to the value of a hash field. A missing field counts as 0.",
        syntax: "key field increment:double",
        undo: Undo::RecordedAs(&["HSET"]),
        ..COUNTER_SPEC
    },
);

fn hincrbyfloat(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, field, limits) = (call.arg(1), call.arg(2), ks.settings.limits);
    let delta = LongDouble::parse(call.arg(3)).ok_or(CmdError::NotFloat)?;
    if !delta.is_finite() {
        return Err(CmdError::Fixed("ERR value is NaN or Infinity"));
    }
    let mut hash = ks.write_or_create::<Hash>(key, call)?;
    delete_expired_fields(&mut hash, key, [field].into_iter(), call);
    let old = match hash.as_ref().get(field) {
        None => LongDouble::from_i64(0),
        Some(Elem::Int(i)) => LongDouble::from_i64(i),
        Some(Elem::Str(bytes)) => LongDouble::parse(bytes).ok_or(CmdError::Fixed("ERR hash value is not a float"))?,
    };
    let sum = old.add(delta);
    if !sum.is_finite() {
        return Err(CmdError::Fixed("ERR increment would produce NaN or Infinity"));
    }
    let mut text = Vec::with_capacity(32);
    sum.write_human(&mut text);
    hash.set_value(field, &text, &limits);
    let expires = hash.as_ref().expire_at(field).is_some();
    drop(hash);
    call.modified_fields(key, FLOAT_INCREMENTED, 1, [field]);
    call.reply.bulk(&text);
    if expires {
        call.replicate_as(&[b"HSETEX", key, b"KEEPTTL", b"FIELDS", b"1", field, &text]);
    } else if call.fx.mask.history {
        // By the repeated field, an undo recognizes a sum, which depends on the earlier value.
        call.replicate_as(&[b"HSET", key, field, &text, field, &text]);
    } else {
        call.replicate_as(&[b"HSET", key, field, &text]);
    }
    Ok(())
}
