//! HSET, HMSET, HSETNX and HDEL.
//!
//! Invariants: deleting the last field of a hash deletes the key.
//!
//! Counterpart in C Redis: `hsetCommand`, `hsetnxCommand`, `hdelCommand`.

use super::{HASH_SPEC, REMOVED, SET_EVENT, delete_expired_fields};
use crate::call::effects::Subkeys;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::Hash;

const SET_SPEC: Spec = Spec {
    arity: -4,
    flags: WRITE.or(DENYOOM).or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
    complexity: "O(1) per field-value pair.",
    syntax: "key field value [field value ...]",
    ..HASH_SPEC
};

pub(crate) const HSET: DataCommand = Command::new(
    hset,
    Spec {
        name: "hset",
        summary: "Sets the values of hash fields and returns the number of new fields.",
        history: &[("4.0.0", "Several fields may be set at once.")],
        undo: Undo::SetFields,
        ..SET_SPEC
    },
);

fn hset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let created = set_pairs(ks, call, "hset")?;
    call.reply.int(created);
    Ok(())
}

pub const HMSET: DataCommand = Command::new(
    hmset,
    Spec {
        name: "hmset",
        summary: "Sets the values of hash fields.",
        deprecated: Some(("4.0.0", "`HSET` with multiple field-value pairs")),
        undo: Undo::Repeat,
        ..SET_SPEC
    },
);

fn hmset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    set_pairs(ks, call, "hmset")?;
    call.reply.ok();
    Ok(())
}

/// Sets all field-value pairs of the request and returns the number of new fields.
fn set_pairs(ks: &mut Keyspace, call: &mut Call<'_>, name: &'static str) -> Result<i64, CmdError> {
    if call.args.len() % 2 == 1 {
        return Err(CmdError::Arity(name.into()));
    }
    let (key, limits) = (call.arg(1), ks.settings.limits);
    let mut hash = ks.write_or_create::<Hash>(key, call)?;
    delete_expired_fields(&mut hash, key, call.args.from(2).step_by(2), call);
    hash.reserve_for(call.args.from(2), &limits);
    let mut created = 0;
    for i in (2..call.args.len()).step_by(2) {
        created += hash.set(call.arg(i), call.arg(i + 1), &limits) as i64;
    }
    drop(hash);
    call.modified_fields(key, SET_EVENT, (call.args.len() as u64 - 2) / 2, call.args.from(2).step_by(2));
    Ok(created)
}

pub(crate) const HSETNX: DataCommand = Command::new(
    hsetnx,
    Spec {
        name: "hsetnx",
        arity: 4,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        complexity: "O(1)",
        summary: "Sets a hash field if it does not exist yet.",
        syntax: "key field value",
        undo: Undo::Repeat,
        ..SET_SPEC
    },
);

fn hsetnx(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, limits) = (call.arg(1), ks.settings.limits);
    let mut hash = ks.write_or_create::<Hash>(key, call)?;
    delete_expired_fields(&mut hash, key, [call.arg(2)].into_iter(), call);
    if hash.as_ref().contains(call.arg(2)) {
        call.reply.int(0);
        return Ok(());
    }
    hash.set(call.arg(2), call.arg(3), &limits);
    drop(hash);
    call.modified_fields(key, SET_EVENT, 1, [call.arg(2)]);
    call.reply.int(1);
    Ok(())
}

pub(crate) const HDEL: DataCommand = Command::new(
    hdel,
    Spec {
        name: "hdel",
        arity: -3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(N) for N fields to be removed.",
        summary: "Removes fields from a hash. The key is deleted when the hash becomes empty.",
        syntax: "key field [field ...]",
        history: &[("2.4.0", "Several fields may be given at once.")],
        undo: Undo::RemoveElements,
        ..HASH_SPEC
    },
);

fn hdel(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let Some(mut hash) = ks.write_typed::<Hash>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    delete_expired_fields(&mut hash, key, call.args.from(2), call);
    let mut fields = Subkeys::new(call.fx.mask);
    let removed = call.args.from(2).filter(|field| hash.remove(field)).inspect(|field| fields.add(field)).count();
    let is_empty = hash.is_empty();
    drop(hash);
    if removed > 0 {
        call.modified_fields(key, REMOVED, removed as u64, fields.take());
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    call.reply.len_of(removed);
    Ok(())
}
