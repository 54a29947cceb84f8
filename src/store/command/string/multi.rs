//! Multi-key string commands: MGET, MSET, MSETNX and MSETEX.
//!
//! Invariants: MSETNX and MSETEX set either all of their keys or none. A key that is given twice gets the last value,
//! and both writes emit an event.
//!
//! Counterpart in C Redis: `mgetCommand`, `msetGenericCommand`.

use redstart_base::num;

use super::set::ExpireOption;
use super::{SET_EVENT, STRING_SPEC, reply_string};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Expire, Keyspace, event, string_arg};

pub(crate) const MGET: DataCommand = Command::new(
    mget,
    Spec {
        name: "mget",
        arity: -2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        complexity: "O(N) for N keys.",
        summary: "Returns the strings stored at several keys.",
        syntax: "key [key ...]",
        tips: &["request_policy:multi_shard"],
        ..STRING_SPEC
    },
);

fn mget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    call.reply.array(call.args.len() - 1);
    for key in call.args.from(1) {
        let value = ks.read(key, call).filter(|entry| entry.is_string());
        match value {
            Some(entry) => reply_string(call.reply, entry)?,
            None => call.reply.null(),
        }
    }
    Ok(())
}

const MSET_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(DENYOOM),
    since: "1.0.1",
    complexity: "O(N) for N keys.",
    syntax: "key value [key value ...]",
    ..STRING_SPEC
};

pub(crate) const MSET: DataCommand = Command::new(
    mset,
    Spec {
        name: "mset",
        keys: &[KeySpec::range(1, -1, 2, KeyFlags::OW.or(KeyFlags::UPDATE))],
        summary: "Sets several keys to string values.",
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        undo: Undo::SetKeys { if_all_missing: false },
        ..MSET_SPEC
    },
);

fn mset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_pairs(call, "mset")?;
    set_pairs(ks, call);
    call.reply.ok();
    Ok(())
}

pub(crate) const MSETNX: DataCommand = Command::new(
    msetnx,
    Spec {
        name: "msetnx",
        keys: &[KeySpec::range(1, -1, 2, KeyFlags::OW.or(KeyFlags::INSERT))],
        summary: "Sets several keys to string values if none of the keys exists.",
        // A client that split the command among shards would set some keys although others exist.
        tips: &[],
        undo: Undo::SetKeys { if_all_missing: true },
        ..MSET_SPEC
    },
);

fn msetnx(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_pairs(call, "msetnx")?;
    if call.args.from(1).step_by(2).any(|key| ks.write(key, call).is_some()) {
        call.reply.int(0);
        return Ok(());
    }
    set_pairs(ks, call);
    call.reply.int(1);
    Ok(())
}

pub(crate) const MSETEX: DataCommand = Command::new(
    msetex,
    Spec {
        name: "msetex",
        arity: -4,
        flags: MSET_SPEC.flags.or(MOVABLEKEYS),
        keys: &[KeySpec {
            begin: Begin::Index(1),
            find: Find::KeyNum { count_at: 0, first: 1, step: 2 },
            flags: KeyFlags::OW.or(KeyFlags::UPDATE),
        }],
        since: "8.4.0",
        summary: "Sets several keys to string values, with an optional shared TTL and a condition that all keys must \
                  meet.",
        syntax: "numkeys key value [key value ...] [<NX|XX>] [<EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL>]",
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        undo: Undo::RecordedAs(&["SET"]),
        ..MSET_SPEC
    },
);

/// Handles MSETEX. The command is propagated as one SET per key, which every Redis release supports.
fn msetex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = num::parse_i64(call.arg(1)).filter(|count| (1..=i32::MAX as i64).contains(count));
    let count = count.ok_or(CmdError::Fixed("ERR invalid numkeys value"))? as usize;
    if call.args.len() < 2 + 2 * count {
        return Err(CmdError::Fixed("ERR wrong number of key-value pairs"));
    }
    let (mut expiry, mut present) = (ExpireOption::None, None);
    let mut words = call.args.from(2 + 2 * count);
    while let Some(word) = words.next() {
        match present {
            None | Some(false) if word.eq_ignore_ascii_case(b"NX") => present = Some(false),
            None | Some(true) if word.eq_ignore_ascii_case(b"XX") => present = Some(true),
            _ if expiry.parse_option(word, &mut words, "KEEPTTL") => {}
            _ => return Err(CmdError::Syntax),
        }
    }
    let expire_at = expiry.expire_at(call.now, "msetex")?;
    let pairs = (0..count).map(|i| 2 + 2 * i).collect::<Vec<_>>();
    if present.is_some_and(|wanted| pairs.iter().any(|i| ks.write(call.arg(*i), call).is_some() != wanted)) {
        call.reply.int(0);
        return Ok(());
    }
    let expire = match expire_at {
        Some(at) => Expire::At(at),
        None if expiry == ExpireOption::KeepTtlOrPersist => Expire::Keep,
        None => Expire::Clear,
    };
    for i in pairs {
        let (key, value) = (call.arg(i), call.arg(i + 1));
        ks.set(key, string_arg(&call.args, i + 1), expire, call);
        call.modified(key, SET_EVENT, 1);
        let mut digits = [0; num::MAX_DECIMAL_LEN];
        match expire_at {
            Some(at) => {
                call.notify(key, event::EXPIRE);
                call.replicate_as(&[b"SET", key, value, b"PXAT", num::format_i64(at.0, &mut digits)]);
            }
            None if expiry == ExpireOption::KeepTtlOrPersist => call.replicate_as(&[b"SET", key, value, b"KEEPTTL"]),
            None => call.replicate_as(&[b"SET", key, value]),
        }
    }
    call.reply.int(1);
    Ok(())
}

fn check_pairs(call: &Call<'_>, command: &'static str) -> CmdResult {
    if call.args.len().is_multiple_of(2) { Err(CmdError::Arity(command.into())) } else { Ok(()) }
}

fn set_pairs(ks: &mut Keyspace, call: &mut Call<'_>) {
    for i in (1..call.args.len()).step_by(2) {
        let key = call.arg(i);
        ks.set(key, string_arg(&call.args, i + 1), Expire::Clear, call);
        call.modified(key, SET_EVENT, 1);
    }
}
