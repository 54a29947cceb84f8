//! Union, intersection and difference of sorted sets.
//!
//! Combines several sets into one sorted list of members, applying weights and an aggregate function. The caller looks
//! up the keys and uses the result.
//!
//! Invariants: except for a difference, the inputs are processed from smallest to largest, because floating-point sums
//! depend on the order. Members are borrowed, not copied.

use redstart_base::hash::HashSeed;

use crate::ds::element::{DigitBuf, Elem};
use crate::ds::pack::Index;
use crate::value::set::{DistinctMembers, Lookup, MemberProbe};
use crate::value::zset::score_at;
use crate::value::{SetRef, ZsetRef};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Union,
    Inter,
    Diff,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
    /// `AGGREGATE COUNT` (Redis 8.8 and later): the score is the sum of the weights of the input sets that contain the
    /// member.
    Count,
}

impl Aggregate {
    pub const NAMES: [(&str, Aggregate); 4] =
        [("SUM", Aggregate::Sum), ("MIN", Aggregate::Min), ("MAX", Aggregate::Max), ("COUNT", Aggregate::Count)];

    /// Returns what one input set contributes to a member's score, given the member's score in that set and the set's
    /// weight.
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { weight * score }
    }

    fn apply(self, present: f64, more: f64) -> f64 {
        match self {
            // The sum of +inf and -inf is defined as 0.
            Aggregate::Sum | Aggregate::Count => not_nan(present + more),
            Aggregate::Min if more < present => more,
            Aggregate::Max if more > present => more,
            Aggregate::Min | Aggregate::Max => present,
        }
    }
}

fn not_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input set of ZUNION, ZINTER or ZDIFF.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Nothing,
    Zset(ZsetRef<'a>),
    /// A plain set, whose members all have the score 1.
    Set(SetRef<'a>),
}

#[derive(Clone, Copy)]
pub struct Weighted<'a> {
    pub source: Source<'a>,
    pub weight: f64,
}

impl<'a> Source<'a> {
    fn len(self) -> usize {
        match self {
            Source::Nothing => 0,
            Source::Zset(zset) => zset.len(),
            Source::Set(set) => set.len(),
        }
    }

    /// Returns true if both inputs are the value of the same key.
    fn is(self, other: Source<'_>) -> bool {
        match (self, other) {
            (Source::Zset(one), Source::Zset(other)) => one.ptr_eq(other),
            (Source::Set(one), Source::Set(other)) => one.ptr_eq(other),
            _ => false,
        }
    }

    /// Calls `visit` with every member until it returns `false`.
    fn visit(self, mut visit: impl FnMut(Elem<'a>, f64) -> bool) {
        match self {
            Source::Nothing => {}
            Source::Zset(zset) => _ = zset.iter().all(|(member, score)| visit(member, score)),
            Source::Set(set) => _ = set.iter().all(|member| visit(member, 1.0)),
        }
    }
}

/// An input set of ZUNION, ZINTER or ZDIFF, prepared for many lookups of a score by member.
enum Scores<'a> {
    Nothing,
    Zset(ZsetRef<'a>),
    Indexed(Index<'a, 2>),
    Set(Lookup<'a>),
}

impl<'a> Scores<'a> {
    fn new(source: Source<'a>, lookups: usize, seed: HashSeed) -> Scores<'a> {
        match source {
            Source::Nothing => Scores::Nothing,
            Source::Zset(zset @ ZsetRef::Packed(pack)) => {
                Index::new(pack, lookups, seed).map_or(Scores::Zset(zset), Scores::Indexed)
            }
            Source::Zset(zset) => Scores::Zset(zset),
            Source::Set(set) => Scores::Set(Lookup::new(set, lookups, seed)),
        }
    }

    #[inline]
    fn score_of(&mut self, member: Elem<'a>) -> Option<f64> {
        match self {
            Scores::Nothing => None,
            Scores::Zset(zset) => zset.score(member.to_bytes(&mut DigitBuf::default())),
            Scores::Indexed(index) => index.find(member.canonical()).map(|at| score_at(index.pack(), at)),
            Scores::Set(set) => set.has(&mut MemberProbe::new(member)).then_some(1.0),
        }
    }
}

/// Returns the first input set, and the other input sets prepared for looking up each member of the first.
fn split<'a>(sources: &[Weighted<'a>], seed: HashSeed) -> (Weighted<'a>, Vec<(Scores<'a>, f64)>) {
    let (first, others) = sources.split_first().expect("there is at least one input");
    let ready = |other: &Weighted<'a>| (Scores::new(other.source, first.source.len(), seed), other.weight);
    (*first, others.iter().map(ready).collect())
}

fn by_size(mut sources: Vec<Weighted<'_>>) -> Vec<Weighted<'_>> {
    sources.sort_by_key(|input| input.source.len());
    sources
}

/// Returns the members of the result with their scores, in sorted set order.
pub(crate) fn combine(
    sources: Vec<Weighted<'_>>,
    op: Op,
    aggregate: Aggregate,
    seed: HashSeed,
) -> Vec<(Elem<'_>, f64)> {
    let mut result = match op {
        Op::Union if sources.len() > 1 => union(&by_size(sources), aggregate, seed),
        // A single input set has no duplicates to merge, so its union is computed as an intersection.
        Op::Union | Op::Inter => intersect(&by_size(sources), aggregate, seed),
        Op::Diff => subtract(&sources, seed),
    };
    // The stable sort takes advantage of runs that are already sorted.
    result.sort_by(|(one, one_score), (other, other_score)| {
        let by_name = || one.to_bytes(&mut DigitBuf::default()).cmp(other.to_bytes(&mut DigitBuf::default()));
        one_score.partial_cmp(other_score).expect("scores are never NaN").then_with(by_name)
    });
    result
}

/// Returns the number of members that all inputs have in common, up to `limit`.
pub(crate) fn count_shared(sources: Vec<Weighted<'_>>, limit: usize, seed: HashSeed) -> usize {
    let mut sources = by_size(sources);
    sources.dedup_by(|next, input| next.source.is(input.source));
    let ((first, mut others), mut shared) = (split(&sources, seed), 0);
    if others.is_empty() {
        return first.source.len().min(limit);
    }
    first.source.visit(|member, _| {
        shared += usize::from(others.iter_mut().all(|(other, _)| other.score_of(member).is_some()));
        shared < limit
    });
    shared
}

fn union<'a>(sources: &[Weighted<'a>], aggregate: Aggregate, seed: HashSeed) -> Vec<(Elem<'a>, f64)> {
    let largest = sources.last().map_or(0, |input| input.source.len());
    let (mut members, mut result) = (DistinctMembers::new(largest, seed), Vec::<(_, f64)>::with_capacity(largest));
    for input in sources {
        input.source.visit(|member, score| {
            let weighted = not_nan(aggregate.weigh(score, input.weight));
            match members.insert(member) {
                Some(number) => result[number].1 = aggregate.apply(result[number].1, weighted),
                None => result.push((member, weighted)),
            }
            true
        });
    }
    result
}

fn intersect<'a>(sources: &[Weighted<'a>], aggregate: Aggregate, seed: HashSeed) -> Vec<(Elem<'a>, f64)> {
    let ((first, mut others), mut result) = (split(sources, seed), Vec::new());
    first.source.visit(|member, score| {
        let shared =
            others.iter_mut().try_fold(not_nan(aggregate.weigh(score, first.weight)), |present, (other, weight)| {
                other.score_of(member).map(|more| aggregate.apply(present, aggregate.weigh(more, *weight)))
            });
        result.extend(shared.map(|score| (member, score)));
        true
    });
    result
}

fn subtract<'a>(sources: &[Weighted<'a>], seed: HashSeed) -> Vec<(Elem<'a>, f64)> {
    let (first, others) = (sources[0].source, &sources[1..]);
    if others.iter().any(|other| other.source.is(first)) {
        return Vec::new();
    }
    // There are two strategies. One looks up each member of the first set in every other set. The other builds a hash
    // index of the first set (costing about four lookups per member) and reads every other set once. Start with
    // lookups, and switch once they have cost as much as indexing would.
    let mut budget = 1 + 4 * first.len() + others.iter().map(|other| other.source.len()).sum::<usize>();
    let ((_, mut lookups), mut remaining) = (split(sources, seed), Vec::new());
    first.visit(|member, score| {
        let mut is_excluded = false;
        if budget > 0 {
            let found = lookups.iter_mut().position(|(other, _)| other.score_of(member).is_some());
            budget = budget.saturating_sub(found.unwrap_or(others.len().saturating_sub(1)));
            is_excluded = found.is_some();
        }
        remaining.extend((!is_excluded).then_some((member, score)));
        true
    });
    if budget == 0 {
        remove_members_of(&mut remaining, others, seed);
    }
    remaining
}

/// Removes from `members` every member of `others`.
fn remove_members_of<'a>(members: &mut Vec<(Elem<'a>, f64)>, others: &[Weighted<'a>], seed: HashSeed) {
    let (mut gathered, mut stays) = (DistinctMembers::new(members.len(), seed), vec![true; members.len()]);
    members.iter().for_each(|(member, _)| _ = gathered.insert(*member));
    for other in others {
        other.source.visit(|member, _| {
            gathered.index_of(member).into_iter().for_each(|number| stays[number] = false);
            true
        });
    }
    let mut stays = stays.into_iter();
    members.retain(|_| stays.next() == Some(true));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use redstart_base::rng::Rng;

    use super::*;
    use crate::value::{Limits, Set, Zset};

    type Model = BTreeMap<Vec<u8>, f64>;

    /// Generates a random model of a set. It has string members and integer members, which listpacks and hash tables
    /// store differently. Many members have the same score.
    fn random_model(rng: &mut Rng, is_set: bool) -> Model {
        let (len, strings) = ([0, 3, 20, 200][rng.index(4)], rng.below(2));
        let mut pair = || {
            let member = format!("{}{}", if rng.below(2) < strings { "m" } else { "" }, rng.below(150));
            (member.into_bytes(), if is_set { 1.0 } else { rng.below(6) as f64 / 2.0 })
        };
        (0..len).map(|_| pair()).collect()
    }

    fn expected(op: Op, models: &[Model; 3]) -> Vec<(Vec<u8>, f64)> {
        let mut sums = Model::new();
        models.iter().flatten().for_each(|(member, score)| *sums.entry(member.clone()).or_default() += score);
        sums.retain(|member, _| match op {
            Op::Union => true,
            Op::Inter => models.iter().all(|model| model.contains_key(member)),
            Op::Diff => models[1..].iter().all(|model| !model.contains_key(member)),
        });
        let mut sorted: Vec<_> = sums.into_iter().collect();
        sorted.sort_by(|one, other| one.1.total_cmp(&other.1));
        sorted
    }

    /// This test would not finish if ZDIFF visited the members of every input set or allocated space for them.
    #[test]
    #[ignore = "slow"]
    fn zdiff_is_fast_with_many_large_or_many_small_inputs() {
        let limits = Limits::new(HashSeed::new(3));
        let of = |members: std::ops::Range<i64>| {
            let mut zset = Zset::new();
            members.for_each(|member| _ = zset.insert(member.to_string().as_bytes(), 0.0, &limits));
            zset
        };
        let all = of(0..100_000);
        for (other, left) in [(of(3..100_000), 3), (of(99_998..100_001), 99_998)] {
            let input = |zset| Weighted { source: Source::Zset(Zset::as_ref(zset)), weight: 1.0 };
            let sources = std::iter::once(input(&all)).chain(std::iter::repeat_n(input(&other), 100_000));
            assert_eq!(combine(sources.collect(), Op::Diff, Aggregate::Sum, limits.seed).len(), left);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn zset_algebra_matches_model_for_all_encodings() {
        let (mut rng, limits) = (Rng::new(3), Limits::new(HashSeed::new(3)));
        for round in 0..400 {
            let models = [0, 1, 2].map(|at| random_model(&mut rng, at == round % 3));
            let (mut zsets, mut set): ([Zset; 3], Set) = Default::default();
            for (zset, model) in zsets.iter_mut().zip(&models) {
                model.iter().for_each(|(member, score)| _ = zset.insert(member, *score, &limits));
            }
            models[round % 3].keys().for_each(|member| _ = set.insert(member, &limits));
            let mut sources = zsets.each_ref().map(|zset| Source::Zset(zset.as_ref()));
            sources[round % 3] = Source::Set(set.as_ref());
            let sources = sources.map(|source| Weighted { source, weight: 1.0 }).to_vec();
            for op in [Op::Union, Op::Inter, Op::Diff] {
                let (result, expected) =
                    (combine(sources.clone(), op, Aggregate::Sum, limits.seed), expected(op, &models));
                let stored = Zset::from_sorted(&result, &limits);
                assert!(result.iter().map(|(member, score)| (member.to_vec(), *score)).eq(expected.clone()), "{round}");
                assert!(stored.as_ref().iter().map(|(member, score)| (member.to_vec(), score)).eq(expected), "{round}");
                assert_eq!(matches!(stored, Zset::Packed(_)), stored.len() <= limits.zset_max_listpack_entries);
            }
            let twice = vec![sources[0]; 2];
            assert!(combine(twice.clone(), Op::Diff, Aggregate::Sum, limits.seed).is_empty());
            assert_eq!(count_shared(twice, 7, limits.seed), models[0].len().min(7));
            assert_eq!(count_shared(sources, 7, limits.seed), expected(Op::Inter, &models).len().min(7));
        }
    }
}
