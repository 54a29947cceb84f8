//! HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME and HPERSIST: reading and removing the expire time of hash fields.
//!
//! Invariants: the reply is -2 for a missing field and -1 for a field without a TTL. A missing key is treated as an
//! empty hash.
//!
//! Counterpart in C Redis: `httlGenericCommand` and `hpersistCommand` in Redis 7.4.

use redstart_base::millis::Millis;

use super::fields::parse_fields;
use super::{HASH_SPEC, PERSISTED, delete_expired_fields, read};
use crate::call::effects::Subkeys;
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::Hash;
use crate::value::hash::Lookup;

const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;

const TTL_SPEC: Spec = Spec {
    arity: -5,
    flags: READONLY.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    since: "7.4.0",
    complexity: "O(N) for N given fields.",
    syntax: "key FIELDS numfields field [field ...]",
    ..HASH_SPEC
};

pub(crate) const HTTL: DataCommand = Command::new(
    |ks, call| reply_field_ttls(ks, call, |at, now| (at.since(now) + 999) / 1000),
    Spec {
        name: "httl",
        summary: "Returns the remaining TTL of hash fields in seconds.",
        tips: &["nondeterministic_output"],
        ..TTL_SPEC
    },
);

pub(crate) const HPTTL: DataCommand = Command::new(
    |ks, call| reply_field_ttls(ks, call, |at, now| at.since(now)),
    Spec {
        name: "hpttl",
        summary: "Returns the remaining TTL of hash fields in milliseconds.",
        tips: &["nondeterministic_output"],
        ..TTL_SPEC
    },
);

pub(crate) const HEXPIRETIME: DataCommand = Command::new(
    |ks, call| reply_field_ttls(ks, call, |at, _| (at.0 + 999) / 1000),
    Spec { name: "hexpiretime", summary: "Returns the Unix time in seconds at which hash fields expire.", ..TTL_SPEC },
);

pub(crate) const HPEXPIRETIME: DataCommand = Command::new(
    |ks, call| reply_field_ttls(ks, call, |at, _| at.0),
    Spec {
        name: "hpexpiretime",
        summary: "Returns the Unix time in milliseconds at which hash fields expire.",
        ..TTL_SPEC
    },
);

fn reply_field_ttls(ks: &mut Keyspace, call: &mut Call<'_>, convert: fn(Millis, Millis) -> i64) -> CmdResult {
    let seed = ks.settings.limits.seed;
    let hash = read(ks, call)?;
    let fields = parse_fields(call, 2)?;
    let mut hash = hash.map(|hash| Lookup::new(hash, fields.len(), seed));
    call.reply.array(fields.len());
    for field in fields {
        call.reply.int(match hash.as_mut().and_then(|hash| hash.expire_at(field)) {
            None => NO_FIELD,
            Some(expire_at) => expire_at.map_or(NO_TTL, |at| convert(at, call.now)),
        });
    }
    Ok(())
}

pub(crate) const HPERSIST: DataCommand = Command::new(
    hpersist,
    Spec {
        name: "hpersist",
        arity: -5,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        summary: "Removes the TTL of hash fields so that they no longer expire.",
        undo: Undo::Repeat,
        ..TTL_SPEC
    },
);

fn hpersist(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, seed) = (call.arg(1), ks.settings.limits.seed);
    let hash = ks.write_typed::<Hash>(key, call)?;
    let fields = parse_fields(call, 2)?;
    call.reply.array(fields.len());
    let Some(mut hash) = hash else {
        fields.for_each(|_| call.reply.int(NO_FIELD));
        return Ok(());
    };
    delete_expired_fields(&mut hash, key, fields.clone(), call);
    let (mut persisted, mut subkeys) = (0, Subkeys::new(call.fx.mask));
    // A mutable borrow makes the guard store the hash again, which a hash without TTLs does not need.
    let has_ttls = hash.as_ref().expire_lower_bound().is_some();
    for field in fields {
        if has_ttls && hash.set_expire(field, None, seed) {
            persisted += 1;
            subkeys.add(field);
            call.reply.int(1);
        } else {
            call.reply.int(if hash.as_ref().contains(field) { NO_TTL } else { NO_FIELD });
        }
    }
    let is_empty = hash.is_empty();
    drop(hash);
    if persisted > 0 {
        call.modified_fields(key, PERSISTED, persisted, subkeys.take());
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}
