//! GET, GETDEL and GETEX.
//!
//! Invariants: GETDEL and GETEX are propagated as their effect (DEL, PEXPIREAT or PERSIST), and not at all if they
//! changed nothing.
//!
//! Counterpart in C Redis: `getCommand`, `getdelCommand`, `getexCommand`.

use redstart_base::millis::Millis;
use redstart_base::num;

use super::compare::deletion;
use super::set::ExpireOption;
use super::{STRING_SPEC, reply_string};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};

pub(crate) const GET: DataCommand = Command::new(
    get,
    Spec {
        name: "get",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        summary: "Returns the string stored at a key.",
        syntax: "key",
        ..STRING_SPEC
    },
);

fn get(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    match ks.read(key, call) {
        Some(entry) => reply_string(call.reply, entry)?,
        None => call.reply.null(),
    }
    Ok(())
}

pub(crate) const GETDEL: DataCommand = Command::new(
    getdel,
    Spec {
        name: "getdel",
        arity: 2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        since: "6.2.0",
        summary: "Returns the string stored at a key and deletes the key.",
        syntax: "key",
        undo: Undo::RecordedAs(&["DEL"]),
        ..STRING_SPEC
    },
);

fn getdel(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let Some(entry) = ks.read(key, call) else {
        call.reply.null();
        call.replicate_deletion_of_missing(key);
        return Ok(());
    };
    reply_string(call.reply, entry)?;
    let lazy = ks.settings.lazy_user_del;
    ks.delete_with_lazyfree(call.db(), key, lazy, call);
    call.modified(key, event::DEL, 1);
    call.replicate_as(&[deletion(lazy), key]);
    Ok(())
}

pub(crate) const GETEX: DataCommand = Command::new(
    getex,
    Spec {
        name: "getex",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
        since: "6.2.0",
        summary: "Returns the string stored at a key and optionally sets or removes its TTL.",
        syntax: "key [<EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST>]",
        undo: Undo::RecordedAs(&["PEXPIREAT", "PERSIST"]),
        ..STRING_SPEC
    },
);

fn getex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut expiry = ExpireOption::None;
    let mut words = call.args.from(2);
    while let Some(word) = words.next() {
        if !expiry.parse_option(word, &mut words, "PERSIST") {
            return Err(CmdError::Syntax);
        }
    }
    let key = call.arg(1);
    let Some(entry) = ks.read(key, call) else {
        call.reply.null();
        return Ok(());
    };
    if !entry.is_string() {
        return Err(CmdError::WrongType);
    }
    let expire_at = expiry.expire_at(call.now, "getex")?;
    let volatile = entry.expires_at().is_some();
    reply_string(call.reply, entry)?;
    match expire_at {
        Some(expire_at) if expiry.is_absolute() && is_past(expire_at, ks, call) => {
            ks.delete(key, call);
            call.modified(key, event::DEL, 1);
            call.replicate_as(&[deletion(ks.settings.lazy_expire), key]);
        }
        Some(expire_at) => {
            ks.set_expire(key, Some(expire_at), call);
            call.modified(key, event::EXPIRE, 1);
            let mut digits = [0; num::MAX_DECIMAL_LEN];
            call.replicate_as(&[b"PEXPIREAT", key, num::format_i64(expire_at.0, &mut digits)]);
        }
        None if expiry == ExpireOption::KeepTtlOrPersist && volatile => {
            ks.set_expire(key, None, call);
            call.modified(key, event::PERSIST, 1);
            call.replicate_as(&[b"PERSIST", key]);
        }
        None => {}
    }
    Ok(())
}

/// Returns true if a key with this expire time should be deleted immediately. A replica or a server loading the AOF
/// waits for the explicit DEL instead.
pub(super) fn is_past(expire_at: Millis, ks: &Keyspace, call: &Call<'_>) -> bool {
    expire_at <= call.now && !ks.settings.hide_expired && !call.caller.must_obey()
}
