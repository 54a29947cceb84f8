//! ZRANDMEMBER.
//!
//! Selects members uniformly at random by sampling ranks: one member, several distinct members or, with a negative
//! count, several members that may repeat.
//!
//! Counterpart in C Redis: `zrandmemberCommand`.

use std::collections::BTreeSet;

use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;

use super::{BASE, bulk, pair, pairs_head};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::repeats::reply_with_repeats;
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::{Zset, ZsetRef};

pub(crate) const ZRANDMEMBER: DataCommand = Command::new(
    random_member,
    Spec {
        name: "zrandmember",
        arity: -2,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "6.2.0",
        complexity: "O(N*log(M)) for N members returned from a sorted set of M members.",
        summary: "Returns randomly chosen members of a sorted set.",
        syntax: "key [count [WITHSCORES]]:options",
        tips: &["nondeterministic_output"],
        ..BASE
    },
);

/// If a sorted set has fewer than `FULL_SCAN_FACTOR * count` members, ZRANDMEMBER samples it by iterating over all
/// members instead of by drawing random ranks.
const FULL_SCAN_FACTOR: usize = 3;

fn random_member(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = if call.args.len() > 2 { Some(parse_count(call)?) } else { None };
    let mut rng = ks.rng.clone();
    match (ks.read_typed::<Zset>(call.arg(1), call)?, count) {
        (None, None) => call.reply.null(),
        (None, Some(_)) | (_, Some((0, _))) => call.reply.array(0),
        (Some(zset), None) => {
            let (member, _) = zset.random(&mut rng).expect("a sorted set is never empty");
            bulk(call.reply, member);
        }
        (Some(zset), Some((count, with_scores))) => {
            let wanted = count.unsigned_abs() as usize;
            if count < 0 {
                pairs_head(call.reply, wanted, with_scores);
                sample_with_replacement(zset, wanted, &mut rng, call.reply, with_scores)?;
            } else {
                pairs_head(call.reply, wanted.min(zset.len()), with_scores);
                sample_distinct(zset, wanted, &mut rng, call.reply, with_scores);
            }
        }
    }
    ks.rng = rng;
    Ok(())
}

/// Parses the count and the WITHSCORES option.
fn parse_count(call: &Call<'_>) -> Result<(i64, bool), CmdError> {
    let count = call.args.int(2)?;
    if count == i64::MIN {
        let limits = format!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX);
        return Err(CmdError::text(limits));
    }
    match call.args.len() {
        3 => Ok((count, false)),
        4 if !call.args.is(3, "WITHSCORES") => Err(CmdError::Syntax),
        4 if count.unsigned_abs() > i64::MAX as u64 / 2 => Err(CmdError::OutOfRange),
        4 => Ok((count, true)),
        _ => Err(CmdError::Syntax),
    }
}

fn sample_with_replacement(
    zset: ZsetRef<'_>,
    wanted: usize,
    rng: &mut Rng,
    reply: &mut ReplyBuf,
    with_scores: bool,
) -> CmdResult {
    if let ZsetRef::Packed(_) = zset {
        let all: Vec<_> = zset.iter().collect();
        return reply_with_repeats(reply, wanted, rng, |reply, rng| {
            let (member, score) = all[rng.index(all.len())];
            pair(reply, member, score, with_scores);
        });
    }
    reply_with_repeats(reply, wanted, rng, |reply, rng| {
        let (member, score) = zset.random(rng).expect("a sorted set is never empty");
        pair(reply, member, score, with_scores);
    })
}

fn sample_distinct(zset: ZsetRef<'_>, wanted: usize, rng: &mut Rng, reply: &mut ReplyBuf, with_scores: bool) {
    let len = zset.len();
    if wanted >= len {
        zset.range(0..len, true).for_each(|(member, score)| pair(reply, member, score, with_scores));
        return;
    }
    if wanted.saturating_mul(FULL_SCAN_FACTOR) > len || matches!(zset, ZsetRef::Packed(_)) {
        // Selection sampling: take each member with probability (members still needed) / (members not yet visited).
        // This makes all subsets equally likely.
        let mut missing = wanted;
        for ((member, score), remaining) in zset.iter().zip((1..=len).rev()) {
            if rng.index(remaining) < missing {
                pair(reply, member, score, with_scores);
                missing -= 1;
            }
        }
        return;
    }
    let mut ranks = BTreeSet::new();
    while ranks.len() < wanted {
        let rank = rng.index(len);
        if ranks.insert(rank) {
            let (member, score) = zset.range(rank..rank + 1, false).next().expect("the rank is below the length");
            pair(reply, member, score, with_scores);
        }
    }
}
