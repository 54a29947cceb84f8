//! EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT: setting a key's expire time.
//!
//! The four commands share one handler and differ only in the time unit and in whether the time is relative.
//! `keyspace::db` tracks the keys that are due to expire.
//!
//! Invariants: the command is propagated as PEXPIREAT, or as a deletion if the time has already passed.
//!
//! Counterpart in C Redis: `expireGenericCommand`.

use redstart_base::millis::Millis;
use redstart_base::num;

use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, KeyEntry, Keyspace, discard, event};

const EXPIRE_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
    acl: Categories::KEYSPACE,
    group: Group::Generic,
    complexity: "O(1)",
    history: &[("7.0.0", "Added the `NX`, `XX`, `GT` and `LT` options.")],
    ..Spec::BASE
};

pub(crate) const EXPIRE: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::Seconds, "expire"),
    Spec {
        name: "expire",
        since: "1.0.0",
        summary: "Sets a key's TTL in seconds.",
        syntax: "key seconds [<NX|XX|GT|LT>@7.0.0]",
        undo: Undo::RecordedAs(&["PEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const PEXPIRE: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::Millis, "pexpire"),
    Spec {
        name: "pexpire",
        since: "2.6.0",
        summary: "Sets a key's TTL in milliseconds.",
        syntax: "key milliseconds [<NX|XX|GT|LT>@7.0.0]",
        undo: Undo::RecordedAs(&["PEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const EXPIREAT: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::UnixSeconds, "expireat"),
    Spec {
        name: "expireat",
        since: "1.2.0",
        summary: "Makes a key expire at a given Unix time in seconds.",
        syntax: "key unix-time-seconds [<NX|XX|GT|LT>@7.0.0]",
        undo: Undo::RecordedAs(&["PEXPIREAT"]),
        ..EXPIRE_SPEC
    },
);

pub(crate) const PEXPIREAT: DataCommand = Command::new(
    |ks, call| expire(ks, call, ExpireUnit::UnixMillis, "pexpireat"),
    Spec {
        name: "pexpireat",
        since: "2.6.0",
        summary: "Makes a key expire at a given Unix time in milliseconds.",
        syntax: "key unix-time-milliseconds [<NX|XX|GT|LT>@7.0.0]",
        undo: Undo::Repeat,
        ..EXPIRE_SPEC
    },
);

/// The NX, XX, GT and LT options. The expire time is set only if all given options are satisfied.
#[derive(Clone, Copy, Debug, Default)]
struct Condition {
    /// NX: the key has no expire time.
    absent: bool,
    /// XX: the key has an expire time.
    present: bool,
    /// GT: the new expire time is later than the current one. A key without a TTL counts as having an infinite TTL.
    later: bool,
    /// LT: the new expire time is earlier than the current one, or the key has no TTL.
    earlier: bool,
}

impl Condition {
    fn parse<'a>(options: impl Iterator<Item = &'a [u8]>) -> Result<Condition, CmdError> {
        let mut condition = Condition::default();
        for option in options {
            let flag = match option.to_ascii_uppercase().as_slice() {
                b"NX" => &mut condition.absent,
                b"XX" => &mut condition.present,
                b"GT" => &mut condition.later,
                b"LT" => &mut condition.earlier,
                _ => return Err(CmdError::text([b"ERR Unsupported option ", option].concat())),
            };
            *flag = true;
        }
        let Condition { absent, present, later, earlier } = condition;
        if absent && (present || later || earlier) {
            return Err(CmdError::Fixed("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if later && earlier {
            return Err(CmdError::Fixed("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    fn allows(self, old: Option<Millis>, new: Millis) -> bool {
        !(self.absent && old.is_some()
            || self.present && old.is_none()
            || self.later && old.is_none_or(|old| new <= old)
            || self.earlier && old.is_some_and(|old| new >= old))
    }
}

fn expire(ks: &mut Keyspace, call: &mut Call<'_>, unit: ExpireUnit, name: &'static str) -> CmdResult {
    let condition = Condition::parse(call.args.from(3))?;
    let expire_at = unit.expire_at(call.args.int(2)?, call.now, true, name)?;
    let key = call.arg(1);
    let (passed, lazy) = (has_passed(expire_at, unit, ks, call), ks.settings.lazy_expire);
    let allowed =
        |key_entry: &KeyEntry<'_>| condition.allows(key_entry.entry().and_then(EntryRef::expires_at), expire_at);
    let Some(mut key_entry) = ks.write_entry(key, call).filter(allowed) else {
        let has_condition = call.args.len() > 3;
        if passed && !has_condition {
            call.replicate_deletion_of_missing(key);
        }
        call.reply.int(0);
        return Ok(());
    };
    if !passed {
        key_entry.set_expire(Some(expire_at));
        call.modified(key, event::EXPIRE, 1);
        propagate(call, unit, expire_at);
    } else if let Some(removed) = key_entry.take() {
        discard(removed, lazy, call.fx);
        call.modified(key, event::DEL, 1);
        call.replicate_as(&[if lazy { b"UNLINK" } else { b"DEL" }, key]);
    }
    call.reply.int(1);
    Ok(())
}

/// Returns true if the key should be deleted immediately. A replica or a server loading the AOF keeps the key until the
/// explicit DEL arrives, because the commands before that DEL may still use it.
fn has_passed(expire_at: Millis, unit: ExpireUnit, ks: &Keyspace, call: &Call<'_>) -> bool {
    /// September 2001, which is before the first release of Redis.
    const BEFORE_REDIS: Millis = Millis(1_000_000_000_000);
    if expire_at > call.now {
        return false;
    }
    if call.caller.replayed {
        // No DEL follows a script that is replicated as source code. These times had also passed when it first ran.
        return matches!(unit, ExpireUnit::Seconds | ExpireUnit::Millis) || expire_at < BEFORE_REDIS;
    }
    !ks.settings.hide_expired && !call.caller.must_obey()
}

/// Propagates the command as PEXPIREAT with the same options.
fn propagate(call: &mut Call<'_>, unit: ExpireUnit, expire_at: Millis) {
    if unit == ExpireUnit::UnixMillis || !call.needs_propagation() {
        return;
    }
    let mut digits = [0; 20];
    let mut args = vec![b"PEXPIREAT".as_slice(), call.arg(1), num::format_i64(expire_at.0, &mut digits)];
    args.extend(call.args.from(3));
    call.replicate_as(&args);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(options: &[&str], old: Option<i64>, new: i64) -> bool {
        let condition = Condition::parse(options.iter().map(|o| o.as_bytes())).unwrap();
        condition.allows(old.map(Millis), Millis(new))
    }

    #[test]
    fn expire_condition_treats_no_ttl_as_infinite() {
        assert!(!allows(&["gt"], None, i64::MAX));
        assert!(allows(&["lt"], None, i64::MAX));
        assert!(!allows(&["lt", "xx"], None, 5));
        assert!(allows(&["nx"], None, 5) && !allows(&["nx"], Some(9), 5));
    }

    #[test]
    fn expire_gt_and_lt_reject_equal_time() {
        assert!(!allows(&["GT"], Some(5), 5) && !allows(&["LT"], Some(5), 5));
        assert!(allows(&["GT", "XX"], Some(5), 6) && allows(&["LT", "LT"], Some(5), 4));
    }
}
