//! XCLAIM and XAUTOCLAIM: transferring pending entries to another consumer.
//!
//! Both commands claim the entries that have been idle long enough, and remove entries that were deleted from the
//! stream from the pending entries list (PEL).
//!
//! Invariants: all arguments are parsed before anything is modified. Each change is propagated as an idempotent XCLAIM.
//!
//! Counterpart in C Redis: `xclaimCommand`, `xautoclaimCommand`.

use redstart_base::num;

use super::read::{advance, get_or_create_consumer, replicate_position};
use super::{id_arg, lookup_with_stats, no_group_of_key, replicate_pending, reply_entry, reply_id, start_arg};
use crate::call::effects::Replicate;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Stream;
use crate::value::stream::{Group as ConsumerGroup, Log, Pending, StreamId};

const CLAIM: Spec = Spec {
    arity: -6,
    flags: WRITE.or(FAST),
    acl: Categories::STREAM,
    group: Group::Stream,
    tips: &["nondeterministic_output"],
    ..Spec::BASE
};

pub(crate) const XCLAIM: DataCommand = Command::new(
    xclaim,
    Spec {
        name: "xclaim",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        since: "5.0.0",
        complexity: "O(log N) per ID, for a group with N pending entries.",
        summary: "Transfers pending entries to a consumer.",
        syntax: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] \
                 [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        undo: Undo::MoveGroup { name_index: 2 },
        ..CLAIM
    },
);

pub(crate) const XAUTOCLAIM: DataCommand = Command::new(
    xautoclaim,
    Spec {
        name: "xautoclaim",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        since: "6.2.0",
        complexity: "O(1) for a small COUNT.",
        summary: "Transfers pending entries that have been idle for a minimum time to a consumer.",
        syntax: "key group consumer min-idle-time start:string [COUNT count] [JUSTID]",
        history: &[(
            "7.0.0",
            "The reply has a third element: the pending IDs whose entries were deleted from the stream.",
        )],
        undo: Undo::RecordedAs(&["XCLAIM"]),
        ..CLAIM
    },
);

/// Parses an integer argument, failing with the given error message.
fn int_arg(arg: &[u8], error: &'static str) -> Result<i64, CmdError> {
    num::parse_i64(arg).ok_or(CmdError::Fixed(error))
}

/// The parsed arguments of XCLAIM. The IDs start at argument 5.
#[derive(Default)]
struct Claim {
    ids: Vec<StreamId>,
    /// The delivery time to record, or `None` for the current time.
    time: Option<i64>,
    retry_count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl Claim {
    fn parse(call: &Call<'_>) -> Result<Claim, CmdError> {
        let (args, now) = (call.args, call.now.0);
        let ids: Vec<StreamId> = args.from(5).map_while(|arg| StreamId::parse(arg, 0)).collect();
        let mut i = 5 + ids.len();
        let mut claim = Claim { ids, ..Claim::default() };
        let mut time = -1;
        while i < args.len() {
            let more = i + 1 < args.len();
            if args.is(i, "FORCE") {
                claim.force = true;
            } else if args.is(i, "JUSTID") {
                claim.just_id = true;
            } else if more && args.is(i, "IDLE") {
                i += 1;
                time = now.wrapping_sub(int_arg(args.get(i), "ERR Invalid IDLE option argument for XCLAIM")?);
            } else if more && args.is(i, "TIME") {
                i += 1;
                time = int_arg(args.get(i), "ERR Invalid TIME option argument for XCLAIM")?;
            } else if more && args.is(i, "RETRYCOUNT") {
                i += 1;
                let count = int_arg(args.get(i), "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                claim.retry_count = u64::try_from(count).ok();
            } else if more && args.is(i, "LASTID") {
                i += 1;
                claim.last_id = id_arg(args.get(i), 0)?;
            } else {
                let option = args.get(i);
                return Err(CmdError::text([b"ERR Unrecognized XCLAIM option '", option, b"'"].concat()));
            }
            i += 1;
        }
        // A negative or future delivery time is assumed to come from clock skew and is not an error. The current time
        // is used instead.
        claim.time = Some(time).filter(|time| (0..=now).contains(time));
        Ok(claim)
    }
}

/// Returns true if the entry has been idle for at least `min_idle` milliseconds.
fn is_idle(pending: Pending, min_idle: i64, call: &Call<'_>) -> bool {
    min_idle == 0 || call.now.0.wrapping_sub(pending.delivery_time) >= min_idle
}

/// Removes a pending entry from the consumer group because its stream entry has been deleted, and propagates the
/// removal.
fn remove_deleted_pending(
    group: &mut ConsumerGroup,
    id: StreamId,
    id_bytes: &[u8],
    pending: Pending,
    call: &mut Call<'_>,
) {
    replicate_pending(call, call.arg(1), call.arg(2), group, id_bytes, pending);
    call.fx.dirty += 1;
    group.acknowledge(id);
}

fn xclaim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, name) = (call.arg(1), call.arg(2));
    let mut stream = lookup_with_stats(ks, key, call)?;
    let Some((log, group)) = stream.as_mut().and_then(|stream| group_of(stream, name)) else {
        return Err(no_group_of_key(key, name));
    };
    let min_idle = int_arg(call.arg(4), "ERR Invalid min-idle-time argument for XCLAIM")?.max(0);
    let claim = Claim::parse(call)?;
    call.fx.replicate = Replicate::Rewritten;
    let mut propagate_last_id = claim.last_id > group.last_id;
    // Redis 7.0 propagates each entry that XREADGROUP delivers in this form, and never the entries-read counter.
    let looks_like_delivery = propagate_last_id && claim.ids.contains(&claim.last_id);
    if looks_like_delivery && call.caller.must_obey() {
        advance(log, group, claim.last_id);
    } else if propagate_last_id {
        group.last_id = claim.last_id;
    }
    let consumer = get_or_create_consumer(group, (key, name, call.arg(3)), call);
    let mark = call.reply.defer();
    let mut sent = 0;
    for (i, id) in claim.ids.iter().enumerate() {
        let (id, id_bytes) = (*id, call.arg(5 + i));
        let before = group.pending().get(&id).copied();
        let Some(entry) = log.range(id, id).next() else {
            if let Some(pending) = before {
                remove_deleted_pending(group, id, id_bytes, pending, call);
                propagate_last_id = false;
            }
            continue;
        };
        match before {
            None if !claim.force => continue,
            Some(before) if !is_idle(before, min_idle, call) => continue,
            _ => {}
        }
        group.consumer_mut(consumer).active_time = call.now.0;
        let delivery_time = claim.time.unwrap_or(call.now.0);
        let delivery_count = match claim.retry_count {
            Some(count) => count,
            // An entry that FORCE adds to the pending entries counts as having been delivered once before.
            None if claim.just_id => before.map_or(1, |before| before.delivery_count),
            None => before.map_or(2, |before| before.next_delivery_count()),
        };
        let pending = Pending { delivery_time, delivery_count, consumer };
        group.set_pending(id, pending);
        if claim.just_id {
            reply_id(call.reply, id)
        } else {
            reply_entry(call.reply, &entry)
        }
        sent += 1;
        replicate_pending(call, key, name, group, id_bytes, pending);
        propagate_last_id = false;
        call.fx.dirty += 1;
    }
    if propagate_last_id {
        replicate_position(call, key, name, group);
        call.fx.dirty += 1;
    } else if looks_like_delivery {
        // Replicas must get this server's counter, whether or not they advance their own.
        replicate_position(call, key, name, group);
    }
    call.reply.close_array(mark, sent);
    Ok(())
}

fn group_of<'s>(stream: &'s mut Stream, name: &[u8]) -> Option<(&'s Log, &'s mut ConsumerGroup)> {
    let (log, groups) = stream.split();
    Some((log, groups.get_mut(name)?))
}

const COUNT: usize = 100;
const COUNT_MAX: i64 = i64::MAX / 16;
/// XAUTOCLAIM examines at most this many times COUNT pending entries.
const ATTEMPTS: usize = 10;

/// The result of XAUTOCLAIM.
#[derive(Default)]
struct Claimed {
    ids: Vec<StreamId>,
    deleted: Vec<StreamId>,
    /// The cursor for the next XAUTOCLAIM call.
    next: StreamId,
}

fn xautoclaim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let min_idle = int_arg(call.arg(4), "ERR Invalid min-idle-time argument for XAUTOCLAIM")?.max(0);
    let start = start_arg(call.arg(5))?;
    let (mut count, mut just_id) = (COUNT, false);
    let mut i = 6;
    while i < call.args.len() {
        if call.args.is(i, "COUNT") && i + 1 < call.args.len() {
            i += 1;
            let given = num::parse_i64(call.arg(i)).filter(|count| (1..=COUNT_MAX).contains(count));
            count = given.ok_or(CmdError::Fixed("ERR COUNT must be > 0"))? as usize;
        } else if call.args.is(i, "JUSTID") {
            just_id = true;
        } else {
            return Err(CmdError::Syntax);
        }
        i += 1;
    }
    let (key, name) = (call.arg(1), call.arg(2));
    let mut stream = lookup_with_stats(ks, key, call)?;
    let Some((log, group)) = stream.as_mut().and_then(|stream| group_of(stream, name)) else {
        return Err(no_group_of_key(key, name));
    };
    call.fx.replicate = Replicate::Rewritten;
    let claimed = claim_idle(log, group, start, count, (min_idle, just_id), call);
    call.reply.array(3);
    reply_id(call.reply, claimed.next);
    call.reply.array(claimed.ids.len());
    for id in claimed.ids {
        match log.range(id, id).next() {
            Some(entry) if !just_id => reply_entry(call.reply, &entry),
            _ => reply_id(call.reply, id),
        }
    }
    call.reply.array(claimed.deleted.len());
    claimed.deleted.into_iter().for_each(|id| reply_id(call.reply, id));
    Ok(())
}

fn claim_idle(
    log: &Log,
    group: &mut ConsumerGroup,
    start: StreamId,
    mut count: usize,
    (min_idle, just_id): (i64, bool),
    call: &mut Call<'_>,
) -> Claimed {
    let (key, name) = (call.arg(1), call.arg(2));
    let mut claimed = Claimed::default();
    let consumer = get_or_create_consumer(group, (key, name, call.arg(3)), call);
    let mut attempts = count * ATTEMPTS;
    let mut from = Some(start);
    let next_of = |group: &ConsumerGroup, from: Option<StreamId>| {
        group.pending().range(from?..).next().map(|(id, pending)| (*id, *pending))
    };
    while attempts > 0 && count > 0 {
        let Some((id, before)) = next_of(group, from) else { break };
        attempts -= 1;
        from = id.next();
        if !log.contains(id) {
            remove_deleted_pending(group, id, &id.to_formatted(), before, call);
            claimed.deleted.push(id);
            count -= 1;
            continue;
        }
        if !is_idle(before, min_idle, call) {
            continue;
        }
        group.consumer_mut(consumer).active_time = call.now.0;
        let delivery_count = if just_id { before.delivery_count } else { before.next_delivery_count() };
        let pending = Pending { delivery_time: call.now.0, delivery_count, consumer };
        group.set_pending(id, pending);
        claimed.ids.push(id);
        count -= 1;
        if call.needs_propagation() {
            replicate_pending(call, key, name, group, &id.to_formatted(), pending);
        }
        call.fx.dirty += 1;
    }
    claimed.next = next_of(group, from).map_or(StreamId::MIN, |(id, _)| id);
    claimed
}
