//! The vector set commands other than VADD and VSIM.
//!
//! Counterpart in C Redis: the `V*_RedisCommand` functions in `vset.c`.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;
use redstart_store::call::{Call, CmdError, CmdResult, Event};
use redstart_store::command::repeats::reply_with_repeats;
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::quantization::{Quantization, split_range};
use super::set::VectorSet;
use super::similarity::{VADD, VSIM};

pub(super) const ALL: &[DataCommand] =
    &[VADD, VCARD, VDIM, VEMB, VGETATTR, VINFO, VISMEMBER, VLINKS, VRANDMEMBER, VRANGE, VREM, VSETATTR, VSIM];

pub(super) const READ_SPEC: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    group: Group::Module,
    since: "8.0.0",
    ..Spec::BASE
};
pub(super) const WRITE_SPEC: Spec = Spec {
    flags: WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    ..READ_SPEC
};
const LOGARITHMIC: &str = "O(log(N)) for a set of N elements.";

pub(super) fn wrong_arity(name: &'static str) -> CmdError {
    CmdError::Arity(name.into())
}

/// Replies with the similarity for a cosine distance: 1 for the same direction and 0 for the opposite one.
pub(super) fn reply_score(reply: &mut ReplyBuf, distance: f64) {
    reply.double(1.0 - distance.clamp(0.0, 2.0) / 2.0);
}

pub(super) fn reply_optional(reply: &mut ReplyBuf, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => reply.bulk(bytes),
        None => reply.null(),
    }
}

/// Returns the set that the first argument names, and the slot of the element that the second names.
fn find<'a>(ks: &'a mut Keyspace, call: &mut Call<'_>) -> Result<Option<(&'a VectorSet, u32)>, CmdError> {
    let set = ks.read_typed::<VectorSet>(call.arg(1), call)?;
    Ok(set.and_then(|set| Some((set, set.members.find(call.arg(2))?))))
}

/// Changes the element that the arguments name, and replies whether it exists. Deletes a set that becomes empty.
fn update(ks: &mut Keyspace, call: &mut Call<'_>, change: impl FnOnce(&mut VectorSet, u32)) -> CmdResult {
    let key = call.arg(1);
    let remaining = ks.write_typed::<VectorSet>(key, call)?.and_then(|mut set| {
        let slot = set.members.find(call.arg(2))?;
        change(&mut set, slot);
        Some(set.len())
    });
    if remaining == Some(0) {
        ks.delete(key, call);
    }
    if remaining.is_some() {
        call.modified(key, Event::NONE, 1);
    }
    call.reply.boolean(remaining.is_some());
    Ok(())
}

const VREM: DataCommand = Command::new(
    vrem,
    Spec {
        name: "vrem",
        arity: 3,
        complexity: LOGARITHMIC,
        summary: "Deletes an element and its vector from a vector set.",
        syntax: "key element",
        undo: Undo::RemoveElements,
        ..WRITE_SPEC
    },
);

fn vrem(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    update(ks, call, VectorSet::remove)
}

const VSETATTR: DataCommand = Command::new(
    vsetattr,
    Spec {
        name: "vsetattr",
        arity: 4,
        flags: WRITE.or(FAST),
        complexity: LOGARITHMIC,
        summary: "Sets or removes the JSON attributes of an element of a vector set.",
        syntax: "key element json",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn vsetattr(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let attributes = call.arg(3);
    update(ks, call, |set, slot| set.set_attributes(slot, attributes))
}

const VGETATTR: DataCommand = Command::new(
    vgetattr,
    Spec {
        name: "vgetattr",
        arity: 3,
        flags: READONLY.or(FAST),
        complexity: LOGARITHMIC,
        summary: "Returns the JSON attributes of an element of a vector set.",
        syntax: "key element",
        ..READ_SPEC
    },
);

fn vgetattr(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let attributes = find(ks, call)?.and_then(|(set, slot)| set.members.get(slot).attributes());
    reply_optional(call.reply, attributes);
    Ok(())
}

const VISMEMBER: DataCommand = Command::new(
    vismember,
    Spec {
        name: "vismember",
        arity: 3,
        since: "8.2.0",
        complexity: LOGARITHMIC,
        summary: "Determines whether an element belongs to a vector set.",
        syntax: "key element",
        ..READ_SPEC
    },
);

fn vismember(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let exists = find(ks, call)?.is_some();
    call.reply.boolean(exists);
    Ok(())
}

const VCARD: DataCommand = Command::new(
    vcard,
    Spec {
        name: "vcard",
        arity: 2,
        flags: READONLY.or(FAST),
        complexity: "O(1)",
        summary: "Counts the elements of a vector set.",
        syntax: "key",
        ..READ_SPEC
    },
);

fn vcard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<VectorSet>(call.arg(1), call)?.map_or(0, VectorSet::len);
    call.reply.len_of(len);
    Ok(())
}

const VDIM: DataCommand = Command::new(
    vdim,
    Spec {
        name: "vdim",
        arity: 2,
        flags: READONLY.or(FAST),
        complexity: "O(1)",
        summary: "Returns the dimension of the vectors in a vector set.",
        syntax: "key",
        ..READ_SPEC
    },
);

fn vdim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let set = ks.read_typed::<VectorSet>(call.arg(1), call)?.ok_or(CmdError::Fixed("ERR key does not exist"))?;
    call.reply.len_of(set.dimension());
    Ok(())
}

const VINFO: DataCommand = Command::new(
    vinfo,
    Spec {
        name: "vinfo",
        arity: 2,
        flags: READONLY.or(FAST),
        complexity: "O(1)",
        summary: "Returns the parameters and the size of a vector set.",
        syntax: "key",
        ..READ_SPEC
    },
);

fn vinfo(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let Some(set) = ks.read_typed::<VectorSet>(call.arg(1), call)? else {
        call.reply.null_array();
        return Ok(());
    };
    let numbers = [
        ("hnsw-m", set.m()),
        ("vector-dim", set.dimension()),
        ("projection-input-dim", set.projection.as_ref().map_or(0, |projection| projection.input_dimension())),
        ("size", set.len()),
        ("max-level", set.graph.links().entry().map_or(0, |(level, _)| level.into())),
        ("attributes-count", set.members.with_attributes()),
        // Redis numbers its sets to detect a replaced key while a thread works on it.
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.max_node_id.min(i64::MAX as u64) as usize),
    ];
    call.reply.map(1 + numbers.len());
    call.reply.status("quant-type");
    call.reply.status(set.quantization.name());
    for (name, number) in numbers {
        call.reply.status(name);
        call.reply.len_of(number);
    }
    Ok(())
}

const VEMB: DataCommand = Command::new(
    vemb,
    Spec {
        name: "vemb",
        arity: -3,
        flags: READONLY.or(FAST),
        complexity: LOGARITHMIC,
        summary: "Returns the vector of an element of a vector set.",
        syntax: "key element [RAW]",
        ..READ_SPEC
    },
);

fn vemb(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if !call.args.from(3).all(|option| option.eq_ignore_ascii_case(b"raw")) {
        return Err(CmdError::Fixed("ERR invalid option"));
    }
    match find(ks, call)? {
        None => call.reply.null(),
        Some((set, slot)) if call.args.len() == 3 => {
            call.reply.array(set.dimension());
            set.values(slot).into_iter().for_each(|value| call.reply.double(value.into()));
        }
        Some((set, slot)) => {
            let (blob, range) = split_range(set.graph.space(), set.graph.vector(slot));
            let has_range = set.quantization == Quantization::Q8;
            call.reply.array(3 + usize::from(has_range));
            call.reply.status(set.quantization.name());
            call.reply.bulk(blob);
            call.reply.double(set.members.get(slot).norm.into());
            if has_range {
                call.reply.double(range.into());
            }
        }
    }
    Ok(())
}

const VLINKS: DataCommand = Command::new(
    vlinks,
    Spec {
        name: "vlinks",
        arity: -3,
        flags: READONLY.or(FAST),
        complexity: LOGARITHMIC,
        summary: "Returns the neighbors of an element in each layer of a vector set's graph.",
        syntax: "key element [WITHSCORES]",
        ..READ_SPEC
    },
);

fn vlinks(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let with_scores = call.args.is(3, "withscores");
    if call.args.len() != 3 + usize::from(with_scores) {
        return Err(wrong_arity("VLINKS"));
    }
    let Some((set, slot)) = find(ks, call)? else {
        call.reply.null();
        return Ok(());
    };
    let (graph, level) = (&set.graph, set.graph.links().level(slot));
    call.reply.array(usize::from(level) + 1);
    for list in (0..=level).rev().map(|layer| graph.links().get(layer, slot)) {
        if with_scores {
            call.reply.map(list.len());
        } else {
            call.reply.array(list.len());
        }
        for &other in list {
            call.reply.bulk(set.members.get(other).name());
            if with_scores {
                reply_score(call.reply, graph.space().distance(graph.vector(slot), graph.vector(other)));
            }
        }
    }
    Ok(())
}

const VRANDMEMBER: DataCommand = Command::new(
    vrandmember,
    Spec {
        name: "vrandmember",
        arity: -2,
        tips: &["nondeterministic_output"],
        complexity: "O(N) for N returned elements.",
        summary: "Returns random elements of a vector set.",
        syntax: "key [count]",
        ..READ_SPEC
    },
);

fn vrandmember(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = match call.args.len() {
        2 => None,
        3 => Some(call.args.int(2).map_err(|_| CmdError::Fixed("ERR COUNT value is not an integer"))?),
        _ => return Err(wrong_arity("VRANDMEMBER")),
    };
    if count == Some(i64::MIN) {
        return Err(CmdError::OutOfRange);
    }
    let mut rng = Rng::new(ks.rng.next_u64());
    let set = if count == Some(0) { None } else { ks.read_typed::<VectorSet>(call.arg(1), call)? };
    match (set, count) {
        (None, None) => call.reply.null(),
        (None, Some(_)) => call.reply.array(0),
        (Some(set), None) => call.reply.bulk(set.members.get(rng.index(set.len()) as u32).name()),
        (Some(set), Some(count)) if count < 0 => {
            let count = count.unsigned_abs() as usize;
            call.reply.array(count);
            reply_with_repeats(call.reply, count, &mut rng, |reply, rng| {
                reply.bulk(set.members.get(rng.index(set.len()) as u32).name());
            })?;
        }
        (Some(set), Some(count)) => reply_sample(set, count as usize, &mut rng, call.reply),
    }
    Ok(())
}

/// Replies with `count` different elements, or with all elements if the set has no more than that.
fn reply_sample(set: &VectorSet, count: usize, rng: &mut Rng, reply: &mut ReplyBuf) {
    let len = set.len().min(count);
    // The changed positions of a partial Fisher-Yates shuffle of all slots.
    let mut moved = BTreeMap::new();
    reply.array(len);
    for position in 0..len {
        let (chosen, displaced) = (position + rng.index(set.len() - position), moved.get(&position).copied());
        let slot = moved.insert(chosen, displaced.unwrap_or(position)).unwrap_or(chosen);
        reply.bulk(set.members.get(slot as u32).name());
    }
}

const VRANGE: DataCommand = Command::new(
    vrange,
    Spec {
        name: "vrange",
        arity: -4,
        since: "8.4.0",
        complexity: "O(log(N)+M) with N elements in the set and M of them returned.",
        summary: "Returns the elements of a vector set within a lexicographical range.",
        syntax: "key start:string end:string [count]",
        ..READ_SPEC
    },
);

fn parse_bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', name @ ..] if !name.is_empty() => Some(Bound::Included(name)),
        [b'(', name @ ..] if !name.is_empty() => Some(Bound::Excluded(name)),
        _ => None,
    }
}

fn vrange(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = match call.args.len() {
        4 => -1,
        5 => call.args.int(4).map_err(|_| CmdError::Fixed("ERR invalid COUNT value"))?,
        _ => return Err(wrong_arity("VRANGE")),
    };
    let start = parse_bound(call.arg(2)).ok_or(CmdError::Fixed("ERR invalid start range format"))?;
    let end = parse_bound(call.arg(3)).ok_or(CmdError::Fixed("ERR invalid end range format"))?;
    if call.arg(2) == b"+" || call.arg(3) == b"-" {
        return Err(CmdError::Fixed("ERR '-' can only be used as first argument, '+' only as second"));
    }
    let set = ks.read_typed::<VectorSet>(call.arg(1), call)?;
    let names = set.into_iter().flat_map(|set| set.members.starting_at(start)).map(|(name, _)| name);
    let in_range = names.take_while(|name| RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), *name));
    let (mark, mut len) = (call.reply.defer(), 0);
    for name in in_range.take(usize::try_from(count).unwrap_or(usize::MAX)) {
        call.reply.bulk(name);
        len += 1;
    }
    call.reply.close_array(mark, len);
    Ok(())
}
