//! Sorted set commands.
//!
//! This file has the family's command table, its events, and helpers that write members and scores to replies.
//! [`crate::value::zset`] handles the encodings.
//!
//! Counterpart in C Redis: `t_zset.c`.

pub(super) mod add;
mod algebra;
mod bounds;
mod combine;
mod lookup;
mod pop;
mod random;
mod range;
mod remove;
pub(super) mod store;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_base::{float, num};

use super::spec::*;
use crate::call::{Call, Class, CmdError, Event};
use crate::ds::element::Elem;

pub const COMMANDS: &[DataCommand] = &[
    pop::BZMPOP,
    pop::BZPOPMAX,
    pop::BZPOPMIN,
    add::ZADD,
    lookup::ZCARD,
    range::ZCOUNT,
    combine::ZDIFF,
    combine::ZDIFFSTORE,
    add::ZINCRBY,
    combine::ZINTER,
    combine::ZINTERCARD,
    combine::ZINTERSTORE,
    range::ZLEXCOUNT,
    pop::ZMPOP,
    lookup::ZMSCORE,
    pop::ZPOPMAX,
    pop::ZPOPMIN,
    random::ZRANDMEMBER,
    range::ZRANGE,
    range::ZRANGEBYLEX,
    range::ZRANGEBYSCORE,
    range::ZRANGESTORE,
    lookup::ZRANK,
    remove::ZREM,
    remove::ZREMRANGEBYLEX,
    remove::ZREMRANGEBYRANK,
    remove::ZREMRANGEBYSCORE,
    range::ZREVRANGE,
    range::ZREVRANGEBYLEX,
    range::ZREVRANGEBYSCORE,
    lookup::ZREVRANK,
    lookup::ZSCAN,
    lookup::ZSCORE,
    combine::ZUNION,
    combine::ZUNIONSTORE,
];

/// Defaults for the command table entries of the sorted set commands.
const BASE: Spec = Spec { acl: Categories::SORTEDSET, group: Group::SortedSet, ..Spec::BASE };

pub(super) const fn event(name: &'static str) -> Event {
    Event::new(Class::ZSET, name)
}

/// Replies with a member as a bulk string.
#[inline(always)]
pub(super) fn bulk(reply: &mut ReplyBuf, member: Elem<'_>) {
    match member {
        Elem::Str(bytes) => reply.bulk(bytes),
        Elem::Int(value) => reply.bulk_int(value),
    }
}

/// Writes the array header for a list of members. With scores, the pairs are nested in RESP3 and flat in RESP2.
fn pairs_head(reply: &mut ReplyBuf, members: usize, with_scores: bool) {
    let flat = with_scores && reply.proto == Proto::Resp2;
    reply.array(if flat { 2 * members } else { members });
}

/// Writes one member, and optionally its score, after [`pairs_head`].
#[inline]
fn pair(reply: &mut ReplyBuf, member: Elem<'_>, score: f64, with_scores: bool) {
    if with_scores && reply.proto == Proto::Resp3 {
        reply.array(2);
    }
    bulk(reply, member);
    if with_scores {
        reply.double(score);
    }
}

pub(super) fn score_arg(arg: &[u8]) -> Result<f64, CmdError> {
    // Fast path: most scores are integers, which a double represents exactly up to 2^53.
    const EXACT: u64 = 1 << 53;
    match num::parse_i64(arg) {
        Some(whole) if whole.unsigned_abs() <= EXACT => Ok(whole as f64),
        _ => float::parse_f64(arg).ok_or(CmdError::NotFloat),
    }
}

/// Parses argument `at` as an integer of at least `min`. Any other value fails with the message `error`.
pub(super) fn int_at_least(call: &Call<'_>, at: usize, min: i64, error: &'static str) -> Result<i64, CmdError> {
    num::parse_i64(call.arg(at)).filter(|&n| n >= min).ok_or(CmdError::Fixed(error))
}
