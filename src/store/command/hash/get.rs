//! Read-only hash commands: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS and HSTRLEN.
//!
//! Invariants: a missing key is treated as an empty hash.
//!
//! Counterpart in C Redis: `hgetCommand`, `genericHgetallCommand` and related functions.

use super::{HASH_SPEC, read, reply_elem, reply_optional};
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::hash::Lookup;

/// Defaults for the command table entries of commands that return hash contents.
const GET_SPEC: Spec =
    Spec { flags: READONLY.or(FAST), keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))], ..HASH_SPEC };

/// Defaults for the command table entries of commands that return only metadata, such as HLEN.
const METADATA_SPEC: Spec = Spec { keys: &[KeySpec::one(1, KeyFlags::RO)], ..GET_SPEC };

/// Defaults for the command table entries of commands that read the whole hash.
const ALL_SPEC: Spec = Spec {
    arity: 2,
    flags: READONLY,
    complexity: "O(N) for N fields in the hash.",
    syntax: "key",
    tips: &["nondeterministic_output_order"],
    ..GET_SPEC
};

pub(crate) const HGET: DataCommand = Command::new(
    hget,
    Spec { name: "hget", arity: 3, summary: "Returns the value of one hash field.", syntax: "key field", ..GET_SPEC },
);

fn hget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let field = call.arg(2);
    let value = read(ks, call)?.and_then(|hash| hash.get(field));
    reply_optional(call.reply, value);
    Ok(())
}

pub(crate) const HMGET: DataCommand = Command::new(
    hmget,
    Spec {
        name: "hmget",
        arity: -3,
        complexity: "O(N) for N requested fields.",
        summary: "Returns the values of several fields of a hash.",
        syntax: "key field [field ...]",
        ..GET_SPEC
    },
);

fn hmget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (fields, seed) = (call.args.from(2), ks.settings.limits.seed);
    let mut hash = read(ks, call)?.map(|hash| Lookup::new(hash, fields.len(), seed));
    call.reply.array(fields.len());
    for field in fields {
        reply_optional(call.reply, hash.as_mut().and_then(|hash| hash.get(field)));
    }
    Ok(())
}

pub(crate) const HGETALL: DataCommand = Command::new(
    hgetall,
    Spec { name: "hgetall", summary: "Returns all fields of a hash with their values.", ..ALL_SPEC },
);

fn hgetall(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let Some(hash) = read(ks, call)? else {
        call.reply.map(0);
        return Ok(());
    };
    call.reply.map(hash.len());
    for (field, value) in hash.iter() {
        reply_elem(call.reply, field);
        reply_elem(call.reply, value);
    }
    Ok(())
}

pub(crate) const HKEYS: DataCommand = Command::new(
    |ks, call| list(ks, call, |call, field, _| reply_elem(call.reply, field)),
    Spec { name: "hkeys", summary: "Lists the field names of a hash.", ..ALL_SPEC },
);

pub(crate) const HVALS: DataCommand = Command::new(
    |ks, call| list(ks, call, |call, _, value| reply_elem(call.reply, value)),
    Spec { name: "hvals", summary: "Lists the field values of a hash, without the field names.", ..ALL_SPEC },
);

/// Implements HKEYS and HVALS: `reply_half` writes either the field or the value of each pair to the reply.
fn list(ks: &mut Keyspace, call: &mut Call<'_>, reply_half: impl Fn(&mut Call<'_>, Elem<'_>, Elem<'_>)) -> CmdResult {
    let Some(hash) = read(ks, call)? else {
        call.reply.array(0);
        return Ok(());
    };
    call.reply.array(hash.len());
    hash.iter().for_each(|(field, value)| reply_half(call, field, value));
    Ok(())
}

pub(crate) const HLEN: DataCommand = Command::new(
    hlen,
    Spec {
        name: "hlen",
        arity: 2,
        summary: "Returns how many fields a hash contains.",
        syntax: "key",
        ..METADATA_SPEC
    },
);

fn hlen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = read(ks, call)?.map_or(0, |hash| hash.len());
    call.reply.len_of(len);
    Ok(())
}

pub(crate) const HEXISTS: DataCommand = Command::new(
    hexists,
    Spec {
        name: "hexists",
        arity: 3,
        summary: "Returns whether a hash contains a field.",
        syntax: "key field",
        ..METADATA_SPEC
    },
);

fn hexists(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let found = read(ks, call)?.is_some_and(|hash| hash.contains(call.arg(2)));
    call.reply.int(found as i64);
    Ok(())
}

pub(crate) const HSTRLEN: DataCommand = Command::new(
    hstrlen,
    Spec {
        name: "hstrlen",
        arity: 3,
        since: "3.2.0",
        summary: "Returns the length in bytes of a hash field's value.",
        syntax: "key field",
        ..METADATA_SPEC
    },
);

fn hstrlen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let value = read(ks, call)?.and_then(|hash| hash.get(call.arg(2)));
    call.reply.len_of(value.map_or(0, Elem::str_len));
    Ok(())
}
