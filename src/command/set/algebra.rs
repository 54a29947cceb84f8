//! Set algebra: SINTER, SINTERCARD, SUNION, SDIFF and their STORE variants.
//!
//! Invariants: all source keys are looked up and type-checked first. The destination, which may also be a source, is
//! written only after the result is complete. A result starts as an intset and is converted as its members require.
//!
//! Counterpart in C Redis: `sinterGenericCommand`, `sunionDiffGenericCommand`.

use super::{SET_SPEC, drop_set, read_sets, reply_member, reply_set, store};
use crate::base::num;
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::set::{DistinctMembers, Lookup, MAX_BATCH, MemberProbe};
use crate::value::{Limits, Set, SetRef};

const SOURCES: KeySpec = KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS));
const STORE_SOURCES: KeySpec = KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS));
const TARGET: KeySpec = KeySpec::one(1, KeyFlags::OW.or(KeyFlags::UPDATE));

const READ_SPEC: Spec = Spec {
    arity: -2,
    flags: READONLY,
    keys: &[SOURCES],
    syntax: "key [key ...]",
    tips: &["nondeterministic_output_order"],
    complexity: "O(N) for N members in all input sets together.",
    ..SET_SPEC
};

const STORE_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(DENYOOM),
    keys: &[TARGET, STORE_SOURCES],
    syntax: "destination key [key ...]",
    complexity: "O(N) for N members in all input sets together.",
    ..SET_SPEC
};

const INTERSECTION: &str = "O(N*K) at most, with N members in the smallest of K sets.";

pub(crate) const SINTER: DataCommand = Command::new(
    sinter,
    Spec {
        name: "sinter",
        complexity: INTERSECTION,
        summary: "Returns the members that several sets have in common.",
        ..READ_SPEC
    },
);

fn sinter(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let limits = ks.settings.limits;
    let sets = read_sets(ks, call.args.from(1), call)?;
    let mark = call.reply.defer();
    let mut len = 0;
    intersect(sets, &limits, |member| {
        reply_member(call.reply, member);
        len += 1;
        true
    });
    call.reply.close_set(mark, len);
    Ok(())
}

pub(crate) const SINTERSTORE: DataCommand = Command::new(
    sinterstore,
    Spec {
        name: "sinterstore",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE)), STORE_SOURCES],
        complexity: INTERSECTION,
        summary: "Stores the members that several sets have in common.",
        ..STORE_SPEC
    },
);

fn sinterstore(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let limits = ks.settings.limits;
    let sets = read_sets(ks, call.args.from(2), call)?;
    let mut members = Vec::new();
    intersect(sets, &limits, |member| {
        members.push(member);
        true
    });
    let result = Set::from_distinct(&members, &limits);
    store(ks, call, call.arg(1), result, Event::new(Class::SET, "sinterstore"));
    Ok(())
}

pub(crate) const SINTERCARD: DataCommand = Command::new(
    sintercard,
    Spec {
        name: "sintercard",
        arity: -3,
        flags: READONLY.or(MOVABLEKEYS),
        keys: &[KeySpec::numkeys(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "7.0.0",
        complexity: INTERSECTION,
        summary: "Returns the number of members that several sets have in common, up to an optional limit.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        ..SET_SPEC
    },
);

fn sintercard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    let count = match num::parse_i64(args.get(1)) {
        Some(count) if count > 0 => count as usize,
        _ => return Err(CmdError::Fixed("ERR numkeys should be greater than 0")),
    };
    if count > args.len() - 2 {
        return Err(CmdError::Fixed("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    for i in (2 + count..args.len()).step_by(2) {
        let value = args.opt(i + 1).filter(|_| args.is(i, "LIMIT")).ok_or(CmdError::Syntax)?;
        limit = match num::parse_i64(value) {
            Some(limit) if limit >= 0 => limit as u64,
            _ => return Err(CmdError::Fixed("ERR LIMIT can't be negative")),
        };
    }
    let limits = ks.settings.limits;
    let sets = read_sets(ks, args.from(2).take(count), call)?;
    let mut found = 0;
    intersect(sets, &limits, |_| {
        found += 1;
        found != limit
    });
    call.reply.int(found as i64);
    Ok(())
}

/// Calls `visit` for each member of the intersection until it returns false. A missing set counts as empty.
fn intersect<'a>(sets: Vec<Option<SetRef<'a>>>, limits: &Limits, mut visit: impl FnMut(Elem<'a>) -> bool) {
    let Some(mut sets) = sets.into_iter().collect::<Option<Vec<_>>>() else {
        return;
    };
    // Sort by size: the smallest set is iterated, and its members are looked up in the smaller sets first, which are
    // the most likely to lack them.
    sets.sort_by_key(|set| set.len());
    let (first, others) = sets.split_first().expect("the request has at least one key");
    let others = others.iter().filter(|set| !set.ptr_eq(*first));
    let mut others: Vec<Lookup<'a>> = others.map(|set| Lookup::new(*set, first.len(), limits.seed)).collect();
    for member in first.iter() {
        let mut wanted = MemberProbe::new(member);
        if others.iter_mut().all(|set| set.has(&mut wanted)) && !visit(wanted.member()) {
            return;
        }
    }
}

pub(crate) const SUNION: DataCommand = Command::new(
    |ks, call| collect(ks, call, union),
    Spec { name: "sunion", summary: "Returns the members that are in at least one of the given sets.", ..READ_SPEC },
);

pub(crate) const SUNIONSTORE: DataCommand = Command::new(
    |ks, call| collect_and_store(ks, call, union, Event::new(Class::SET, "sunionstore")),
    Spec {
        name: "sunionstore",
        summary: "Stores the members that are in at least one of the given sets.",
        ..STORE_SPEC
    },
);

pub(crate) const SDIFF: DataCommand = Command::new(
    |ks, call| collect(ks, call, difference),
    Spec {
        name: "sdiff",
        summary: "Returns the members of the first set that are in none of the other sets.",
        ..READ_SPEC
    },
);

pub(crate) const SDIFFSTORE: DataCommand = Command::new(
    |ks, call| collect_and_store(ks, call, difference, Event::new(Class::SET, "sdiffstore")),
    Spec {
        name: "sdiffstore",
        summary: "Stores the members of the first set that are in none of the other sets.",
        ..STORE_SPEC
    },
);

/// The result of a union or a difference.
enum Combined<'a> {
    /// Distinct members, borrowed from the source sets.
    Members(Vec<Elem<'a>>),
    Set(Set),
}

/// A set operation: union or difference.
type Combine = for<'a> fn(&[Option<SetRef<'a>>], &Limits) -> Combined<'a>;

fn combined<'a>(
    ks: &'a mut Keyspace,
    call: &mut Call<'_>,
    keys: impl Iterator<Item = &'a [u8]> + Clone,
    combine: Combine,
) -> Result<Combined<'a>, CmdError> {
    let limits = ks.settings.limits;
    Ok(combine(&read_sets(ks, keys, call)?, &limits))
}

fn collect(ks: &mut Keyspace, call: &mut Call<'_>, combine: Combine) -> CmdResult {
    match combined(ks, call, call.args.from(1), combine)? {
        Combined::Members(members) => {
            call.reply.set(members.len());
            members.into_iter().for_each(|member| reply_member(call.reply, member));
        }
        Combined::Set(result) => {
            reply_set(call.reply, result.as_ref());
            drop_set(result, call);
        }
    }
    Ok(())
}

fn collect_and_store(ks: &mut Keyspace, call: &mut Call<'_>, combine: Combine, stored: Event) -> CmdResult {
    let limits = ks.settings.limits;
    let result = match combined(ks, call, call.args.from(2), combine)? {
        Combined::Members(members) => Set::from_distinct(&members, &limits),
        Combined::Set(result) => result,
    };
    store(ks, call, call.arg(1), result, stored);
    Ok(())
}

fn union<'a>(sources: &[Option<SetRef<'a>>], limits: &Limits) -> Combined<'a> {
    let sets = || sources.iter().flatten().copied();
    let members = sets().map(SetRef::len).sum();
    if members <= MAX_BATCH && !sets().all(|set| matches!(set, SetRef::Ints(_))) {
        let mut gathered = DistinctMembers::new(members, limits.seed);
        sets().flat_map(SetRef::iter).for_each(|member| _ = gathered.insert(member));
        return Combined::Members(gathered.into_members());
    }
    let mut result = Set::default();
    sets().flat_map(SetRef::iter).for_each(|member| _ = result.insert_elem(member, limits));
    Combined::Set(result)
}

fn difference<'a>(sources: &[Option<SetRef<'a>>], limits: &Limits) -> Combined<'a> {
    let Some(first) = sources[0] else {
        return Combined::Members(Vec::new());
    };
    let mut others: Vec<SetRef<'_>> = sources[1..].iter().flatten().copied().collect();
    if others.iter().any(|set| set.ptr_eq(first)) {
        return Combined::Members(Vec::new());
    }
    let probes = first.len() * (others.len() + 1) / 2;
    let members = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if probes <= members {
        // Look up each member of the first set in the other sets, starting with the largest.
        others.sort_by_key(|set| std::cmp::Reverse(set.len()));
        let mut others: Vec<_> = others.into_iter().map(|set| Lookup::new(set, first.len(), limits.seed)).collect();
        let mut members = Vec::new();
        for member in first.iter() {
            let mut wanted = MemberProbe::new(member);
            if !others.iter_mut().any(|set| set.has(&mut wanted)) {
                members.push(wanted.member());
            }
        }
        Combined::Members(members)
    } else {
        // Copy the first set and remove the members of the other sets from the copy.
        let mut result = Set::default();
        first.iter().for_each(|member| _ = result.insert_elem(member, limits));
        let mut digits = Default::default();
        for member in others.iter().flat_map(|set| set.iter()) {
            result.remove(member.to_bytes(&mut digits));
            if result.is_empty() {
                break;
            }
        }
        Combined::Set(result)
    }
}
