//! ZCARD, ZSCORE, ZMSCORE, ZRANK, ZREVRANK, ZSCAN.
//!
//! *Counterpart in C Redis:* the commands of these names in `t_zset.c`.

use redstart_base::float;
use redstart_base::float::DoubleFormat;

use super::{BASE, bulk};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::scanning::{self, Filter};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::{Zset, ZsetRef};

const READ_SPEC: Spec = Spec {
    flags: READONLY.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    complexity: "O(1)",
    ..BASE
};

pub(crate) const ZCARD: DataCommand = Command::new(
    card,
    Spec {
        name: "zcard",
        arity: 2,
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        since: "1.2.0",
        summary: "Returns how many members a sorted set contains.",
        syntax: "key",
        ..READ_SPEC
    },
);

pub(crate) const ZSCORE: DataCommand = Command::new(
    score,
    Spec {
        name: "zscore",
        arity: 3,
        since: "1.2.0",
        summary: "Returns the score of a sorted set member.",
        syntax: "key member",
        ..READ_SPEC
    },
);

pub(crate) const ZMSCORE: DataCommand = Command::new(
    scores,
    Spec {
        name: "zmscore",
        arity: -3,
        since: "6.2.0",
        complexity: "O(N) for N requested members.",
        summary: "Returns the scores of several sorted set members.",
        syntax: "key member [member ...]",
        ..READ_SPEC
    },
);

const RANK_SPEC: Spec = Spec {
    arity: -3,
    since: "2.0.0",
    complexity: "O(log(N))",
    syntax: "key member [WITHSCORE@7.2.0]",
    history: &[("7.2.0", "Added the `WITHSCORE` option.")],
    ..READ_SPEC
};

pub(crate) const ZRANK: DataCommand = Command::new(
    |ks, call| rank(ks, call, "zrank", false),
    Spec {
        name: "zrank",
        summary: "Returns a member's zero-based rank in a sorted set, counted from the lowest score.",
        ..RANK_SPEC
    },
);

pub(crate) const ZREVRANK: DataCommand = Command::new(
    |ks, call| rank(ks, call, "zrevrank", true),
    Spec {
        name: "zrevrank",
        summary: "Returns a member's zero-based rank in a sorted set, counted from the highest score.",
        ..RANK_SPEC
    },
);

pub(crate) const ZSCAN: DataCommand = Command::new(
    scan,
    Spec {
        name: "zscan",
        arity: -3,
        flags: READONLY,
        since: "2.8.0",
        complexity: "O(1) per call; O(N) for a full iteration over N members.",
        summary: "Iterates incrementally over the members of a sorted set, using a cursor.",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        tips: &["nondeterministic_output"],
        ..READ_SPEC
    },
);

fn card(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<Zset>(call.arg(1), call)?.map_or(0, ZsetRef::len);
    call.reply.len_of(len);
    Ok(())
}

fn score(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    match ks.read_typed::<Zset>(call.arg(1), call)?.and_then(|zset| zset.score(call.arg(2))) {
        Some(score) => call.reply.double(score),
        None => call.reply.null(),
    }
    Ok(())
}

fn scores(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let zset = ks.read_typed::<Zset>(call.arg(1), call)?;
    let members = call.args.from(2);
    call.reply.array(members.len());
    for member in members {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => call.reply.double(score),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn rank(ks: &mut Keyspace, call: &mut Call<'_>, name: &'static str, reverse: bool) -> CmdResult {
    let with_score = match call.args.len() {
        3 => false,
        4 if call.args.is(3, "WITHSCORE") => true,
        4 => return Err(CmdError::Syntax),
        _ => return Err(CmdError::Arity(name.into())),
    };
    let zset = ks.read_typed::<Zset>(call.arg(1), call)?;
    let found = zset.and_then(|zset| zset.rank(call.arg(2)).map(|(rank, score)| (zset.len(), rank, score)));
    let Some((len, rank, score)) = found else {
        if with_score {
            call.reply.null_array();
        } else {
            call.reply.null();
        }
        return Ok(());
    };
    if with_score {
        call.reply.array(2);
    }
    call.reply.len_of(if reverse { len - 1 - rank } else { rank });
    if with_score {
        call.reply.double(score);
    }
    Ok(())
}

fn scan(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let cursor = scanning::parse_cursor(call.arg(2))?;
    let Some(zset) = ks.read_typed::<Zset>(call.arg(1), call)? else {
        scanning::reply_empty(call.reply);
        return Ok(());
    };
    let filter = Filter::parse_for_collection(call, Some("NOSCORES"))?;
    let mut kept = Vec::new();
    let next = filter.walk(cursor, 2, |cursor, visited| {
        zset.scan(cursor, |member, score| {
            *visited += 1;
            if filter.matches_elem(member) {
                kept.push((member, score));
            }
        })
    });
    scanning::reply_head(call.reply, next, if filter.names_only { 1 } else { 2 } * kept.len());
    let mut text = Vec::new();
    for (member, score) in kept {
        bulk(call.reply, member);
        if filter.names_only {
            continue;
        }
        text.clear();
        // Quirk: ZSCAN returns scores as strings even in RESP3. Large integer scores are formatted differently in the
        // listpack and tree encodings, as in Redis. Even Redis 8 prints 17 digits for the tree encoding.
        match zset {
            ZsetRef::Packed(_) if call.reply.doubles == DoubleFormat::Short => {
                DoubleFormat::Short.write(&mut text, score)
            }
            ZsetRef::Packed(_) => float::write_f64_stored(&mut text, score),
            ZsetRef::Tree(_) => float::write_f64(&mut text, score),
        }
        call.reply.bulk(&text);
    }
    Ok(())
}
