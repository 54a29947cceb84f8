//! Set algebra: SINTER, SUNION, SDIFF and their STORE and CARD variants.
//!
//! Invariants: all source keys are looked up and type-checked first. The destination, which may also be a source, is
//! written only after the result is complete. A result starts as an intset and is converted as its members require.
//!
//! Counterpart in C Redis: `sinterGenericCommand`, `sunionDiffGenericCommand`.

use redstart_base::num;

use super::{SET_SPEC, drop_set, read_sets, reply_member, reply_set, store};
use crate::call::{Args, Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::set::{DistinctMembers, Lookup, MAX_BATCH, MemberProbe};
use crate::value::{Limits, Set, SetRef, hll};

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
        undo: Undo::Repeat,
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

const CARD_SPEC: Spec = Spec {
    arity: -3,
    flags: READONLY.or(MOVABLEKEYS),
    keys: &[KeySpec::numkeys(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    since: "8.10.0",
    syntax: "numkeys key [key ...] [LIMIT limit]",
    tips: &[],
    ..READ_SPEC
};

/// The parsed arguments of SINTERCARD, SUNIONCARD and SDIFFCARD.
struct CardArgs {
    keys: usize,
    /// The count at which to stop, or `usize::MAX`.
    limit: usize,
    is_approximate: bool,
}

impl CardArgs {
    fn parse(args: Args<'_>, accepts_approx: bool) -> Result<CardArgs, CmdError> {
        let keys = match num::parse_i64(args.get(1)) {
            Some(count) if count > 0 => count as usize,
            _ => return Err(CmdError::Fixed("ERR numkeys should be greater than 0")),
        };
        if keys > args.len() - 2 {
            return Err(CmdError::Fixed("ERR Number of keys can't be greater than number of args"));
        }
        let mut parsed = CardArgs { keys, limit: usize::MAX, is_approximate: false };
        let mut options = 2 + keys..args.len();
        while let Some(i) = options.next() {
            if accepts_approx && args.is(i, "APPROX") {
                parsed.is_approximate = true;
                continue;
            }
            let value = options.next().filter(|_| args.is(i, "LIMIT")).ok_or(CmdError::Syntax)?;
            parsed.limit = match num::parse_i64(args.get(value)) {
                Some(0) => usize::MAX,
                Some(limit @ 1..) => limit as usize,
                _ => return Err(CmdError::Fixed("ERR LIMIT can't be negative")),
            };
        }
        Ok(parsed)
    }
}

pub(crate) const SINTERCARD: DataCommand = Command::new(
    sintercard,
    Spec {
        name: "sintercard",
        since: "7.0.0",
        complexity: INTERSECTION,
        summary: "Returns the number of members that several sets have in common, up to an optional limit.",
        ..CARD_SPEC
    },
);

fn sintercard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (args, limits) = (CardArgs::parse(call.args, false)?, ks.settings.limits);
    let sets = read_sets(ks, call.args.from(2).take(args.keys), call)?;
    let mut found = 0;
    intersect(sets, &limits, |_| {
        found += 1;
        found != args.limit
    });
    call.reply.len_of(found);
    Ok(())
}

pub(crate) const SUNIONCARD: DataCommand = Command::new(
    sunioncard,
    Spec {
        name: "sunioncard",
        summary: "Counts or estimates the members that are in at least one of the given sets, up to an optional limit.",
        syntax: "numkeys key [key ...] [APPROX] [LIMIT limit]",
        ..CARD_SPEC
    },
);

fn sunioncard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (args, limits) = (CardArgs::parse(call.args, true)?, ks.settings.limits);
    let sets = read_sets(ks, call.args.from(2).take(args.keys), call)?.into_iter().flatten().collect::<Vec<_>>();
    let count =
        if args.is_approximate { estimate_union(&sets, args.limit) } else { count_union(&sets, args.limit, &limits) };
    call.reply.len_of(count.min(args.limit));
    Ok(())
}

/// Returns the size of the union, or any number from `limit` on if it is that large. Only the members that the largest
/// set lacks need temporary memory.
fn count_union(sets: &[SetRef<'_>], limit: usize, limits: &Limits) -> usize {
    let Some(largest) = sets.iter().copied().max_by_key(|set| set.len()) else { return 0 };
    let others = || sets.iter().copied().filter(|set| !set.ptr_eq(largest));
    let (mut count, probes) = (largest.len(), others().map(SetRef::len).sum::<usize>());
    if count >= limit {
        return count;
    }
    let mut lookup = Lookup::new(largest, probes, limits.seed);
    let mut counted = DistinctMembers::new(probes.min(limit - count).min(MAX_BATCH), limits.seed);
    for member in others().flat_map(SetRef::iter) {
        if !lookup.has(&mut MemberProbe::new(member)) && counted.insert(member).is_none() {
            count += 1;
            if count == limit {
                break;
            }
        }
    }
    count
}

/// Estimates the size of the union with a HyperLogLog. May stop once the estimate has reached `limit`.
fn estimate_union(sets: &[SetRef<'_>], limit: usize) -> usize {
    /// The minimum number of members between two estimates, each of which reads all registers.
    const MIN_INTERVAL: usize = 1024;
    let (mut registers, mut digits, mut next_estimate) = ([0; hll::REGISTERS], Default::default(), limit);
    for (member, added) in sets.iter().flat_map(|set| set.iter()).zip(1..) {
        let (index, value) = hll::register_for(member.to_bytes(&mut digits));
        registers[index] = value.max(registers[index]);
        if added == next_estimate {
            match limit.saturating_sub(hll::count_registers(&registers) as usize) {
                0 => return limit,
                missing => next_estimate += missing.max(MIN_INTERVAL),
            }
        }
    }
    hll::count_registers(&registers) as usize
}

pub(crate) const SDIFFCARD: DataCommand = Command::new(
    sdiffcard,
    Spec {
        name: "sdiffcard",
        summary: "Counts the members of the first set that are in none of the other sets, up to an optional limit.",
        ..CARD_SPEC
    },
);

fn sdiffcard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (args, limits) = (CardArgs::parse(call.args, false)?, ks.settings.limits);
    let sets = read_sets(ks, call.args.from(2).take(args.keys), call)?;
    match difference_until(&sets, args.limit, &limits) {
        Combined::Members(members) => call.reply.len_of(members.len()),
        Combined::Set(result) => {
            call.reply.len_of(result.len().min(args.limit));
            drop_set(result, call);
        }
    }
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
        undo: Undo::Repeat,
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
        undo: Undo::Repeat,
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
    difference_until(sources, usize::MAX, limits)
}

/// Computes the difference. A result of the form `Combined::Members` ends after `limit` members.
fn difference_until<'a>(sources: &[Option<SetRef<'a>>], limit: usize, limits: &Limits) -> Combined<'a> {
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
                if members.len() == limit {
                    break;
                }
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
