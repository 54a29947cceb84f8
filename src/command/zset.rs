//! Sorted set commands.
//!
//! *Duty:* the table of the family, its events, and how members and scores are written in replies. The commands
//! stand in the files below. *Does not know:* which form a set has; see [`crate::value::zset`].
//! *Counterpart in C Redis:* `t_zset.c`.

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

use super::spec::*;
use crate::base::{float, num};
use crate::call::{Call, Class, CmdError, Event};
use crate::ds::element::Elem;
use crate::resp::{Proto, ReplyBuf};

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

/// What all rows of the family share.
const BASE: Spec = Spec { acl: Categories::SORTEDSET, group: Group::SortedSet, ..Spec::BASE };

pub(super) const fn event(name: &'static str) -> Event {
    Event::new(Class::ZSET, name)
}

/// A member as a bulk string.
#[inline(always)]
pub(super) fn bulk(reply: &mut ReplyBuf, member: Elem<'_>) {
    match member {
        Elem::Str(bytes) => reply.bulk(bytes),
        Elem::Int(value) => reply.bulk_int(value),
    }
}

/// Members, or members with scores: an array of pairs in RESP3, all in one array in RESP2. The head of the array.
fn pairs_head(reply: &mut ReplyBuf, members: usize, with_scores: bool) {
    let flat = with_scores && reply.proto == Proto::Resp2;
    reply.array(if flat { 2 * members } else { members });
}

/// One of those that [`pairs_head`] announced.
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
    // Most scores are whole, and a double holds these exactly.
    const EXACT: u64 = 1 << 53;
    match num::parse_i64(arg) {
        Some(whole) if whole.unsigned_abs() <= EXACT => Ok(whole as f64),
        _ => float::parse_f64(arg).ok_or(CmdError::NotFloat),
    }
}

/// An integer of at least `least`; everything else is refused with `otherwise`.
pub(super) fn int_at_least(call: &Call<'_>, at: usize, min: i64, error: &'static str) -> Result<i64, CmdError> {
    num::parse_i64(call.arg(at)).filter(|&n| n >= min).ok_or(CmdError::Fixed(error))
}
