//! ZPOPMIN, ZPOPMAX, ZMPOP and their blocking variants BZPOPMIN, BZPOPMAX and BZMPOP.
//!
//! A blocking pop that finds no sorted set records the keys to wait for. The server runs it again when one of them is
//! ready.
//!
//! Counterpart in C Redis: `genericZpopCommand`, `blockingGenericZpopCommand`, `zmpopGenericCommand`.

use redstart_base::num;
use redstart_base::resp::Proto;

use super::{BASE, bulk, event, int_at_least};
use crate::call::options::timeout_seconds;
use crate::call::{BlockOn, Call, CmdError, CmdResult, Event, WaitFor};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::{Keyspace, event as key_event};
use crate::value::Zset;

const POP_KEY_FLAGS: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE);

const POP_SPEC: Spec = Spec {
    arity: -2,
    flags: WRITE.or(FAST),
    keys: &[KeySpec::one(1, POP_KEY_FLAGS)],
    since: "5.0.0",
    complexity: "O(log(N)*M) for M members popped from a sorted set of N members.",
    syntax: "key [count]",
    ..BASE
};

pub(crate) const ZPOPMIN: DataCommand = Command::new(
    |ks, call| pop(ks, call, End::Min),
    Spec {
        name: "zpopmin",
        summary: "Pops one or more members from the low-score end of a sorted set.",
        undo: Undo::PopScored,
        ..POP_SPEC
    },
);

pub(crate) const ZPOPMAX: DataCommand = Command::new(
    |ks, call| pop(ks, call, End::Max),
    Spec {
        name: "zpopmax",
        summary: "Pops one or more members from the high-score end of a sorted set.",
        undo: Undo::PopScored,
        ..POP_SPEC
    },
);

pub(crate) const ZMPOP: DataCommand = Command::new(
    pop_many,
    Spec {
        name: "zmpop",
        arity: -4,
        flags: WRITE.or(MOVABLEKEYS),
        keys: &[KeySpec::numkeys(1, POP_KEY_FLAGS)],
        since: "7.0.0",
        complexity: "O(K)+O(M*log(N)) for K keys and M members popped from a sorted set of N members.",
        summary: "Pops the members with the lowest or highest scores from the first non-empty sorted set.",
        syntax: "numkeys key [key ...] <MIN|MAX> [COUNT count]",
        undo: Undo::RecordedAs(&["ZPOPMIN", "ZPOPMAX"]),
        ..BASE
    },
);

const BPOP_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(BLOCKING).or(FAST),
    keys: &[KeySpec::range(1, -2, 1, POP_KEY_FLAGS)],
    since: "5.0.0",
    complexity: "O(log(N)) with N members in the set.",
    syntax: "key [key ...] timeout",
    history: &[("6.0.0", "The timeout may be fractional.")],
    ..BASE
};

pub(crate) const BZPOPMIN: DataCommand = Command::new(
    |ks, call| blocking_pop(ks, call, End::Min),
    Spec {
        name: "bzpopmin",
        summary: "Pops the member with the lowest score from the first non-empty sorted set, blocking until one is \
                  available.",
        undo: Undo::RecordedAs(&["ZPOPMIN"]),
        ..BPOP_SPEC
    },
);

pub(crate) const BZPOPMAX: DataCommand = Command::new(
    |ks, call| blocking_pop(ks, call, End::Max),
    Spec {
        name: "bzpopmax",
        summary: "Pops the member with the highest score from the first non-empty sorted set, blocking until one is \
                  available.",
        undo: Undo::RecordedAs(&["ZPOPMAX"]),
        ..BPOP_SPEC
    },
);

pub(crate) const BZMPOP: DataCommand = Command::new(
    blocking_pop_many,
    Spec {
        name: "bzmpop",
        arity: -5,
        flags: WRITE.or(BLOCKING).or(MOVABLEKEYS),
        keys: &[KeySpec::numkeys(2, POP_KEY_FLAGS)],
        since: "7.0.0",
        complexity: "O(K)+O(M*log(N)) for K keys and M members popped from a sorted set of N members.",
        summary: "Pops the members with the lowest or highest scores from the first non-empty sorted set, blocking \
                  until one is available.",
        syntax: "timeout numkeys key [key ...] <MIN|MAX> [COUNT count]",
        undo: Undo::RecordedAs(&["ZPOPMIN", "ZPOPMAX"]),
        ..BASE
    },
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

impl End {
    const fn event(self) -> Event {
        event(if matches!(self, End::Min) { "zpopmin" } else { "zpopmax" })
    }

    fn command(self) -> &'static [u8] {
        if self == End::Min { b"ZPOPMIN" } else { b"ZPOPMAX" }
    }
}

/// The layout of the popped members in a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// The reply is `member, score, member, score, ...`.
    Flat,
    /// The reply is `[member, score], [member, score], ...`.
    Pairs,
    /// The reply is `key, member, score`.
    KeyAndFlat,
    /// The reply is `key, [[member, score], ...]`.
    KeyAndPairs,
}

/// Pops up to `count` members from the sorted set at `key` and replies with them. Returns the number popped, or `None`
/// without replying if the key does not exist.
fn pop_from(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    key: &[u8],
    end: End,
    count: usize,
    shape: Shape,
) -> Result<Option<usize>, CmdError> {
    let Some(mut zset) = ks.write_typed::<Zset>(key, call)? else { return Ok(None) };
    let reply = &mut *call.reply;
    let len = zset.len();
    let popped = count.min(len);
    match shape {
        Shape::Flat => reply.array(2 * popped),
        Shape::Pairs => reply.array(popped),
        Shape::KeyAndFlat => {
            reply.array(2 * popped + 1);
            reply.bulk(key);
        }
        Shape::KeyAndPairs => {
            reply.array(2);
            reply.bulk(key);
            reply.array(popped);
        }
    }
    let mut show = |member: Elem<'_>, score: f64| {
        if matches!(shape, Shape::Pairs | Shape::KeyAndPairs) {
            reply.array(2);
        }
        bulk(reply, member);
        reply.double(score);
    };
    match end {
        End::Min => zset.remove_range(0..popped, show),
        End::Max => {
            zset.as_ref().range(len - popped..len, true).for_each(|(member, score)| show(member, score));
            zset.remove_range(len - popped..len, |_, _| ());
        }
    }
    drop(zset);
    call.modified(key, end.event(), popped as u64);
    if popped == len {
        call.notify(key, key_event::DEL);
    }
    Ok(Some(popped))
}

fn pop(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let count = match call.args.len() {
        2 => None,
        3 => Some(int_at_least(call, 2, 0, "ERR value is out of range, must be positive")?),
        _ => return Err(CmdError::Syntax),
    };
    let key = call.arg(1);
    if count == Some(0) {
        ks.write_typed::<Zset>(key, call)?;
        call.reply.array(0);
        return Ok(());
    }
    let shape = if count.is_some() && call.reply.proto == Proto::Resp3 { Shape::Pairs } else { Shape::Flat };
    if pop_from(ks, call, key, end, count.unwrap_or(1) as usize, shape)?.is_none() {
        call.reply.array(0);
    }
    Ok(())
}

/// Parses the arguments of ZMPOP, starting with `numkeys` at index `at`. Returns the number of keys, the end to pop
/// from and the count.
fn parse_many(call: &Call<'_>, at: usize) -> Result<(usize, End, usize), CmdError> {
    let keys = int_at_least(call, at, 1, "ERR numkeys should be greater than 0")? as usize;
    let end_at = keys.saturating_add(at + 1);
    let end = match end_at < call.args.len() {
        true if call.args.is(end_at, "MIN") => End::Min,
        true if call.args.is(end_at, "MAX") => End::Max,
        _ => return Err(CmdError::Syntax),
    };
    let count = match call.args.len() - end_at - 1 {
        0 => 1,
        rest if rest >= 2 && call.args.is(end_at + 1, "COUNT") => {
            let count = int_at_least(call, end_at + 2, 1, "ERR count should be greater than 0")?;
            if rest > 2 {
                return Err(CmdError::Syntax);
            }
            count as usize
        }
        _ => return Err(CmdError::Syntax),
    };
    Ok((keys, end, count))
}

fn replicate_pop(call: &mut Call<'_>, end: End, key: &[u8], count: Option<usize>) {
    match count {
        None => call.replicate_as(&[end.command(), key]),
        Some(count) => {
            let mut digits = Default::default();
            call.replicate_as(&[end.command(), key, num::format_u64(count as u64, &mut digits)]);
        }
    }
}

fn pop_many(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (keys, end, count) = parse_many(call, 1)?;
    for key in call.args.from(2).take(keys) {
        if let Some(popped) = pop_from(ks, call, key, end, count, Shape::KeyAndPairs)? {
            replicate_pop(call, end, key, Some(popped));
            return Ok(());
        }
    }
    call.reply.null_array();
    Ok(())
}

fn blocking_pop(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let last = call.args.len() - 1;
    let deadline = timeout_seconds(call.arg(last), call.now)?;
    let keys = call.args.from(1).take(last - 1);
    for key in keys.clone() {
        if call.may_serve_from(key) && pop_from(ks, call, key, end, 1, Shape::KeyAndFlat)?.is_some() {
            replicate_pop(call, end, key, None);
            return Ok(());
        }
    }
    call.block_on(BlockOn::new(WaitFor::Zset, keys, deadline));
    Ok(())
}

fn blocking_pop_many(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (count_of_keys, end, count) = parse_many(call, 2)?;
    let deadline = timeout_seconds(call.arg(1), call.now)?;
    let keys = call.args.from(3).take(count_of_keys);
    for key in keys.clone() {
        if !call.may_serve_from(key) {
            continue;
        }
        if let Some(popped) = pop_from(ks, call, key, end, count, Shape::KeyAndPairs)? {
            replicate_pop(call, end, key, Some(popped));
            return Ok(());
        }
    }
    call.block_on(BlockOn::new(WaitFor::Zset, keys, deadline));
    Ok(())
}
