//! HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT: setting the expire time of hash fields.
//!
//! Invariants: the command is propagated as HPEXPIREAT for the fields that were updated, or as HDEL if the time is in
//! the past. For commands from the master or the AOF, a past expire time is set like any other.
//!
//! Counterpart in C Redis: `hexpireGenericCommand` in Redis 7.4.

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::num::{self, IntBuf};
use redstart_base::resp::{Argv, ReplyBuf};

use super::fields::{FieldCommand, parse_expire_time, parse_fields_and_options};
use super::{EXPIRES, HASH_SPEC, REMOVED, delete_expired_fields};
use crate::call::effects::Replicate;
use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::{Hash, Limits};

/// The codes that HEXPIRE and its variants reply with for each field.
const NO_FIELD: i64 = -2;
const CONDITION_FAILED: i64 = 0;
const SET: i64 = 1;
const WAS_PAST: i64 = 2;

const EXPIRE_SPEC: Spec = Spec {
    arity: -6,
    flags: WRITE.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
    since: "7.4.0",
    complexity: "O(N) for N given fields.",
    ..HASH_SPEC
};

pub(crate) const HEXPIRE: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::Seconds, "hexpire"),
    Spec {
        name: "hexpire",
        summary: "Sets the TTL of hash fields in seconds.",
        syntax: "key seconds [<NX|XX|GT|LT>] FIELDS numfields field [field ...]",
        undo: Undo::RecordedAs(&["HPEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const HPEXPIRE: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::Millis, "hpexpire"),
    Spec {
        name: "hpexpire",
        summary: "Sets the TTL of hash fields in milliseconds.",
        syntax: "key milliseconds [<NX|XX|GT|LT>] FIELDS numfields field [field ...]",
        undo: Undo::RecordedAs(&["HPEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const HEXPIREAT: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::UnixSeconds, "hexpireat"),
    Spec {
        name: "hexpireat",
        summary: "Makes hash fields expire at a given Unix time in seconds.",
        syntax: "key unix-time-seconds [<NX|XX|GT|LT>] FIELDS numfields field [field ...]",
        undo: Undo::RecordedAs(&["HPEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const HPEXPIREAT: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::UnixMillis, "hpexpireat"),
    Spec {
        name: "hpexpireat",
        summary: "Makes hash fields expire at a given Unix time in milliseconds.",
        syntax: "key unix-time-milliseconds [<NX|XX|GT|LT>] FIELDS numfields field [field ...]",
        undo: Undo::Repeat,
        ..EXPIRE_SPEC
    },
);

/// A predicate that decides whether a field's expire time may be replaced by a new one. `None` means that the field
/// never expires.
type Condition = fn(Option<Millis>, Millis) -> bool;

fn condition(word: &[u8]) -> Option<Condition> {
    let conditions: [(&str, Condition); 4] = [
        ("NX", |old, _| old.is_none()),
        ("XX", |old, _| old.is_some()),
        ("GT", |old, new| old.is_some_and(|old| new > old)),
        ("LT", |old, new| old.is_none_or(|old| new < old)),
    ];
    conditions.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, holds)| holds)
}

fn expire(ks: &mut Keyspace, call: &mut Call<'_>, unit: ExpireUnit, name: &'static str) -> CmdResult {
    let (key, seed) = (call.arg(1), ks.settings.limits.seed);
    let hash = ks.write_typed::<Hash>(key, call)?;
    let at = parse_expire_time(call, 2, unit, name)?;
    let (mut chosen, mut conflicts) = (None::<&[u8]>, false);
    let fields = parse_fields_and_options(call, FieldCommand::Expire, |i| {
        let word = call.arg(i);
        if condition(word).is_none() {
            return Ok(0);
        }
        conflicts |= chosen.replace(word).is_some_and(|other| !other.eq_ignore_ascii_case(word));
        Ok(1)
    })?;
    if conflicts {
        return Err(CmdError::Fixed("ERR Multiple condition flags specified"));
    }
    let holds = chosen.and_then(condition);
    let fields = call.args.from(fields.start).take(fields.len());
    call.reply.array(fields.len());
    let Some(mut hash) = hash else {
        fields.for_each(|_| call.reply.int(NO_FIELD));
        return Ok(());
    };
    delete_expired_fields(&mut hash, key, fields.clone(), call);
    let mut update = ExpireUpdate::new(at, seed, call);
    set_expire_times(&mut hash, &fields.collect::<Vec<_>>(), holds, &mut update, call.reply);
    let is_empty = hash.is_empty();
    drop(hash);
    update.notify_and_propagate(key, call);
    if is_empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}

/// Sets the expire time of each field that meets the NX, XX, GT or LT condition, and replies with a code per field.
fn set_expire_times<'a>(
    hash: &mut Hash,
    mut fields: &[&'a [u8]],
    holds: Option<Condition>,
    update: &mut ExpireUpdate<'a>,
    reply: &mut ReplyBuf,
) {
    let at = update.at;
    while let [field, rest @ ..] = fields {
        if !update.is_past
            && hash.try_set_expires_batched(fields, at, update.seed, |field, old| {
                let result = match old {
                    None => NO_FIELD,
                    Some(old) if holds.is_some_and(|holds| !holds(old, at)) => CONDITION_FAILED,
                    Some(_) => SET,
                };
                reply.int(result);
                update.fields.extend((result == SET).then_some(field));
                result == SET
            })
        {
            return;
        }
        reply.int(if holds.is_some_and(|holds| !holds(hash.as_ref().expire_at(field), at)) {
            if hash.as_ref().contains(field) { CONDITION_FAILED } else { NO_FIELD }
        } else if !update.apply(hash, field) {
            NO_FIELD
        } else if update.is_past {
            WAS_PAST
        } else {
            SET
        });
        fields = rest;
    }
}

/// A new expire time for hash fields, and the fields that have received it so far.
pub(super) struct ExpireUpdate<'a> {
    at: Millis,
    /// Whether the expire time is in the past, in which case the fields are deleted immediately.
    is_past: bool,
    seed: HashSeed,
    fields: Vec<&'a [u8]>,
}

impl<'a> ExpireUpdate<'a> {
    pub(super) fn new(at: Millis, seed: HashSeed, call: &Call<'_>) -> ExpireUpdate<'a> {
        ExpireUpdate { at, is_past: at <= Keyspace::field_clock(call), seed, fields: Vec::new() }
    }

    pub(super) fn at(&self) -> Millis {
        self.at
    }

    pub(super) fn is_past(&self) -> bool {
        self.is_past
    }

    /// Sets the field's expire time, or deletes the field if that time is in the past. Returns false if the field does
    /// not exist.
    pub(super) fn apply(&mut self, hash: &mut Hash, field: &'a [u8]) -> bool {
        let existed = if self.is_past { hash.remove(field) } else { hash.set_expire(field, Some(self.at), self.seed) };
        if existed {
            self.fields.push(field);
        }
        existed
    }

    /// Like `apply` for each field, but searches a small hash only once if it can. The time must not be in the past.
    pub(super) fn apply_all(&mut self, hash: &mut Hash, mut fields: &[&'a [u8]]) {
        while let [field, rest @ ..] = fields {
            let record = |field, old: Option<_>| {
                self.fields.extend(old.map(|_| field));
                true
            };
            if hash.try_set_expires_batched(fields, self.at, self.seed, record) {
                return;
            }
            self.apply(hash, field);
            fields = rest;
        }
    }

    /// Like `apply`, but first sets the field to `value`.
    pub(super) fn apply_with(&mut self, hash: &mut Hash, field: &'a [u8], value: &[u8], limits: &Limits) {
        if self.is_past {
            hash.set_value(field, value, limits);
            hash.remove(field);
        } else {
            hash.set_with_expire(field, value, self.at, limits);
        }
        self.fields.push(field);
    }

    /// Emits the keyspace event, and propagates the updated fields as HPEXPIREAT, or as HDEL if they were deleted.
    pub(super) fn notify_and_propagate(&self, key: &[u8], call: &mut Call<'_>) {
        call.fx.replicate = Replicate::Rewritten;
        if self.fields.is_empty() {
            return;
        }
        let event = if self.is_past { REMOVED } else { EXPIRES };
        call.modified_fields(key, event, self.fields.len() as u64, self.fields.iter().copied());
        if !call.needs_propagation() {
            return;
        }
        let mut argv = Argv::new();
        if self.is_past {
            [b"HDEL", key].iter().for_each(|arg| argv.push(arg));
        } else {
            let (mut at, mut count) = (IntBuf::default(), IntBuf::default());
            argv.push(b"HPEXPIREAT");
            argv.push(key);
            argv.push(num::format_i64(self.at.0, &mut at));
            argv.push(b"FIELDS");
            argv.push(num::format_i64(self.fields.len() as i64, &mut count));
        }
        self.fields.iter().for_each(|field| argv.push(field));
        call.replicate_argv(argv);
    }
}
