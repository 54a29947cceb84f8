//! TTL, PTTL, EXPIRETIME, PEXPIRETIME and PERSIST: reading and removing a key's expire time.
//!
//! Counterpart in C Redis: `ttlGenericCommand`, `persistCommand`.

use redstart_base::millis::Millis;

use super::{LookupMode, read};
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, KeyEntry, Keyspace, event};

const EXPIRETIME_SPEC: Spec = Spec {
    arity: 2,
    flags: READONLY.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::KEYSPACE,
    group: Group::Generic,
    complexity: "O(1)",
    syntax: "key",
    ..Spec::BASE
};

/// Default specification fields for TTL and PTTL, whose replies depend on the current time.
const TTL_SPEC: Spec = Spec {
    tips: &["nondeterministic_output"],
    history: &[("2.8.0", "Returns -2 if the key does not exist.")],
    ..EXPIRETIME_SPEC
};

pub(crate) const TTL: DataCommand = Command::new(
    |ks, call| reply_ttl(ks, call, |at, now| seconds(remaining_ms(at, now))),
    Spec { name: "ttl", since: "1.0.0", summary: "Returns a key's remaining TTL in seconds.", ..TTL_SPEC },
);

pub(crate) const PTTL: DataCommand = Command::new(
    |ks, call| reply_ttl(ks, call, remaining_ms),
    Spec { name: "pttl", since: "2.6.0", summary: "Returns a key's remaining TTL in milliseconds.", ..TTL_SPEC },
);

pub(crate) const EXPIRETIME: DataCommand = Command::new(
    |ks, call| reply_ttl(ks, call, |at, _| seconds(at.0.max(0))),
    Spec {
        name: "expiretime",
        since: "7.0.0",
        summary: "Returns the Unix time in seconds at which a key expires.",
        ..EXPIRETIME_SPEC
    },
);

pub(crate) const PEXPIRETIME: DataCommand = Command::new(
    |ks, call| reply_ttl(ks, call, |at, _| at.0.max(0)),
    Spec {
        name: "pexpiretime",
        since: "7.0.0",
        summary: "Returns the Unix time in milliseconds at which a key expires.",
        ..EXPIRETIME_SPEC
    },
);

/// Returns the remaining TTL in milliseconds, or 0 for an expired key that a replica still holds.
fn remaining_ms(at: Millis, now: Millis) -> i64 {
    at.since(now).max(0)
}

/// Converts milliseconds to seconds, rounding half up.
fn seconds(ms: i64) -> i64 {
    ms / 1000 + (ms % 1000 >= 500) as i64
}

/// Replies with -2 if the key does not exist, -1 if it has no TTL, and otherwise `convert(expire_at, now)`.
fn reply_ttl(ks: &mut Keyspace, call: &mut Call<'_>, convert: fn(Millis, Millis) -> i64) -> CmdResult {
    let number = match read(ks, call.arg(1), call, LookupMode::NoTouch).map(EntryRef::expires_at) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => convert(at, call.now),
    };
    call.reply.int(number);
    Ok(())
}

pub(crate) const PERSIST: DataCommand = Command::new(
    persist,
    Spec {
        name: "persist",
        arity: 2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Removes a key's TTL so that the key no longer expires.",
        syntax: "key",
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

fn persist(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let volatile = |key_entry: &KeyEntry<'_>| key_entry.entry().and_then(EntryRef::expires_at).is_some();
    let expires = ks.write_entry(key, call).filter(volatile).is_some_and(|mut key_entry| key_entry.set_expire(None));
    if expires {
        call.modified(key, event::PERSIST, 1);
    }
    call.reply.int(expires as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_rounded_and_never_negative() {
        assert_eq!((seconds(499), seconds(500), seconds(1499), seconds(i64::MAX)), (0, 1, 1, i64::MAX / 1000 + 1));
        assert_eq!(remaining_ms(Millis(5), Millis(9)), 0);
        assert_eq!(remaining_ms(Millis(9), Millis(5)), 4);
    }
}
