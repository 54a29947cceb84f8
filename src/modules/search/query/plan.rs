//! The plan of a query, and its evaluation for all documents at once. `matcher` evaluates it for one document.
//!
//! [`Plan::select`] combines sets of document ids. An intersection starts with its most selective operand, and passes
//! the result on to the others. An operand that would produce many more documents than that tests their records instead.
//!
//! Invariants: both evaluations agree. After the deadline has passed, `select` may omit documents but never adds a
//! wrong one.
//!
//! Counterpart in C Redis: the iterators in `index.c` of RediSearch.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use redstart_store::call::CmdError;
use roaring::RoaringBitmap;

use super::matcher::{Matcher, has_value};
use super::substring::SubstringPlan;
use super::terms::{Resolver, TermSet};
use super::tree::{Kind, Node, NumberRange, Proximity, VectorClause, VectorLimit};
use crate::search::deadline::Deadline;
use crate::search::geo::Circle;
use crate::search::index::prefetch::{Prefetching, RecordPart};
use crate::search::index::ranges::{RangeIndex, number_key};
use crate::search::index::record::Record;
use crate::search::index::vectors::VectorSearch;
use crate::search::index::{DocId, FieldContents, Index};
use crate::search::schema::{FieldKind, HnswSpec};

/// How many documents can be taken from a range index in the time that testing one record takes.
const RECORD_TEST_COST: usize = 4;
/// How many terms can be looked up in a record in the time that searching it for a substring takes.
const SUBSTRING_COST: usize = 16;
/// The most VECTOR_RANGE clauses in a query. Each holds the distances of its documents.
pub(crate) const MAX_VECTOR_RANGES: usize = 64;

/// The distances that a vector clause has computed.
#[derive(Debug)]
pub(crate) struct Distances {
    /// The name under which results have the distance, if they have it.
    pub name: Option<Vec<u8>>,
    /// Sorted by document.
    pub(super) by_doc: Vec<(DocId, f64)>,
}

impl Distances {
    /// Runs a vector clause. It considers only `candidates`, if they are given.
    pub(super) fn compute(
        index: &Index,
        clause: &VectorClause,
        candidates: Option<&RoaringBitmap>,
        deadline: &mut Deadline,
    ) -> Distances {
        let mut by_doc = Vec::new();
        if let FieldKind::Vector(spec) = index.definition.fields[clause.field].kind
            && let FieldContents::Vectors(field) = &index.fields()[clause.field].contents
            && let Some(query) = field.graph.space().encode(&clause.blob)
        {
            let is_exact = clause.is_exact || spec.hnsw.is_none();
            let search = VectorSearch { index, number: clause.field, field, query, is_exact };
            let HnswSpec { ef_runtime, epsilon, .. } = spec.hnsw.unwrap_or(HnswSpec::DEFAULT);
            by_doc = match clause.limit {
                VectorLimit::Count(k) => {
                    search.nearest(k, clause.ef_runtime.unwrap_or(ef_runtime), candidates, deadline)
                }
                VectorLimit::Radius(radius) => {
                    let mut found = search.within(radius, clause.epsilon.unwrap_or(epsilon), deadline);
                    found.retain(|(doc, _)| candidates.is_none_or(|docs| docs.contains(*doc)));
                    found
                }
            };
        }
        by_doc.sort_unstable_by_key(|(doc, _)| *doc);
        Distances { name: clause.alias.clone(), by_doc }
    }

    /// Returns the distances of a KNN clause whose documents the coordinator has selected.
    pub(super) fn of_keys(index: &Index, clause: &VectorClause, nearest: &[(Vec<u8>, f64)]) -> Distances {
        let mut by_doc: Vec<_> =
            nearest.iter().filter_map(|(key, distance)| Some((index.find(key)?, *distance))).collect();
        by_doc.sort_unstable_by_key(|(doc, _)| *doc);
        Distances { name: clause.alias.clone(), by_doc }
    }

    pub(crate) fn get(&self, doc: DocId) -> Option<f64> {
        self.by_doc.binary_search_by_key(&doc, |(doc, _)| *doc).ok().map(|at| self.by_doc[at].1)
    }

    pub(super) fn docs(&self) -> RoaringBitmap {
        self.by_doc.iter().map(|(doc, _)| *doc).collect()
    }
}

#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub operator: Operator<'a>,
    pub weight: f64,
    /// The approximate number of matching documents.
    estimate: usize,
}

#[derive(Debug)]
pub(super) enum Operator<'a> {
    All,
    Terms(TermSet<'a>),
    /// Ranges of keys, which are sorted and do not overlap.
    Numeric(usize, &'a RangeIndex, Vec<RangeInclusive<u64>>),
    Geo(usize, &'a RangeIndex, Circle),
    /// The documents that lack a field.
    Missing(&'a RoaringBitmap),
    /// The documents within a vector range.
    Near(RoaringBitmap),
    And(Vec<Plan<'a>>, Proximity),
    Or(Vec<Plan<'a>>),
    Not(Box<Plan<'a>>),
    Optional(Box<Plan<'a>>),
    Fallback(Box<Plan<'a>>, Vec<SubstringPlan<'a>>),
}

fn key_range((low, high): NumberRange) -> RangeInclusive<u64> {
    // The keys of the infinities are far from the ends of the range of integers.
    let key = |bound, step: i64, unbounded| match bound {
        Bound::Included(value) => number_key(value),
        Bound::Excluded(value) => number_key(value).saturating_add_signed(step),
        Bound::Unbounded => unbounded,
    };
    key(low, 1, 0)..=key(high, -1, u64::MAX)
}

/// Returns the union of `plans`, with one operand for all numeric ranges of a field. Testing a document then takes one
/// binary search, and not one step per range. The ranges must not add to the score.
fn union_with_merged_ranges(plans: Vec<Plan<'_>>) -> Operator<'_> {
    let (mut operands, mut by_field) = (Vec::new(), BTreeMap::new());
    for plan in plans {
        if let Operator::Numeric(number, ranges, keys) = plan.operator {
            let (_, all_keys, estimate) =
                by_field.entry(number).or_insert((ranges, Vec::<RangeInclusive<u64>>::new(), 0));
            all_keys.extend(keys.into_iter().filter(|keys| !keys.is_empty()));
            *estimate += plan.estimate;
        } else {
            operands.push(plan);
        }
    }
    let has_one_operand = operands.is_empty() && by_field.len() == 1;
    for (number, (ranges, mut keys, estimate)) in by_field {
        keys.sort_unstable_by_key(|keys| *keys.start());
        keys.dedup_by(|next, kept| {
            let overlaps = next.start() <= kept.end();
            if overlaps {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            overlaps
        });
        let operator = Operator::Numeric(number, ranges, keys);
        if has_one_operand {
            return operator;
        }
        operands.push(Plan { operator, weight: 1.0, estimate });
    }
    Operator::Or(operands)
}

pub(super) struct Planner<'a, 'q> {
    pub resolver: Resolver<'a, 'q>,
    pub needs_scores: bool,
    pub distances: Vec<Distances>,
    /// For a part of an index, the number of documents of each word that has been planned.
    pub word_documents: Vec<u64>,
}

impl<'a> Planner<'a, '_> {
    pub(super) fn plan(&mut self, node: &Node) -> Result<Plan<'a>, CmdError> {
        let operator = match &node.kind {
            Kind::And(nodes, proximity) => Operator::And(self.plan_all(nodes)?, *proximity),
            Kind::Or(nodes) if self.needs_scores && self.resolver.options.scorer.counts_ranges() => {
                Operator::Or(self.plan_all(nodes)?)
            }
            Kind::Or(nodes) => union_with_merged_ranges(self.plan_all(nodes)?),
            Kind::Not(node) => Operator::Not(Box::new(self.plan(node)?)),
            Kind::Optional(node) => Operator::Optional(Box::new(self.plan(node)?)),
            Kind::Fallback(node, substrings) => {
                let plan = |substring| SubstringPlan::new(self.resolver.index, substring, self.resolver.deadline);
                let substrings: Vec<_> = substrings.iter().filter_map(plan).collect();
                self.resolver.hold(substrings.iter().map(SubstringPlan::memory).sum())?;
                Operator::Fallback(Box::new(self.plan(node)?), substrings)
            }
            leaf => self.plan_leaf(leaf)?,
        };
        let estimate = match &operator {
            Operator::Terms(terms) => terms.estimate(),
            Operator::Numeric(_, ranges, keys) => keys.iter().map(|keys| ranges.estimate(keys.clone())).sum(),
            Operator::Geo(_, ranges, circle) => {
                let keys = circle.key_ranges().take_while(|_| !self.resolver.deadline.tick());
                keys.map(|keys| ranges.estimate(keys)).sum()
            }
            Operator::Missing(docs) => docs.len() as usize,
            Operator::Near(docs) => docs.len() as usize,
            Operator::And(plans, _) => plans.iter().map(|plan| plan.estimate).min().unwrap_or(0),
            Operator::Or(plans) => plans.iter().map(|plan| plan.estimate).sum(),
            Operator::Fallback(plan, substrings) => {
                substrings.iter().map(SubstringPlan::estimate).fold(plan.estimate, usize::max)
            }
            Operator::All | Operator::Not(_) | Operator::Optional(_) => self.resolver.index.len(),
        };
        let is_unscored = self.resolver.options.is_hybrid && matches!(node.kind, Kind::Tag(..));
        Ok(Plan { operator, weight: if is_unscored { 0.0 } else { node.weight }, estimate })
    }

    fn plan_all(&mut self, nodes: &[Node]) -> Result<Vec<Plan<'a>>, CmdError> {
        nodes.iter().map(|node| self.plan(node)).collect()
    }

    fn plan_leaf(&mut self, kind: &Kind) -> Result<Operator<'a>, CmdError> {
        let index = self.resolver.index;
        let ranges = |number: usize| match &index.fields()[number].contents {
            FieldContents::Numbers(ranges) | FieldContents::Points(ranges) => Ok(ranges),
            _ => Err(CmdError::Syntax),
        };
        let mut terms = match *kind {
            Kind::Text(..) if self.resolver.deadline.has_passed() => return Ok(Operator::Or(Vec::new())),
            Kind::Text(mask, ref pattern) => self.resolver.text(mask, pattern)?,
            Kind::Tag(number, ref patterns) => self.resolver.tags(number, patterns)?,
            Kind::All => return Ok(Operator::All),
            Kind::Numeric(number, range) => {
                return Ok(Operator::Numeric(number, ranges(number)?, vec![key_range(range)]));
            }
            Kind::Geo(number, circle) => return Ok(Operator::Geo(number, ranges(number)?, circle)),
            Kind::Missing(number) => return Ok(Operator::Missing(&index.fields()[number].missing)),
            Kind::VectorRange(_) if self.distances.len() == MAX_VECTOR_RANGES => {
                return Err(CmdError::text(format!(
                    "Syntax error: the query has over {MAX_VECTOR_RANGES} vector ranges"
                )));
            }
            Kind::VectorRange(ref clause) => {
                let distances = Distances::compute(index, clause, None, self.resolver.deadline);
                let docs = distances.docs();
                self.distances.push(distances);
                return Ok(Operator::Near(docs));
            }
            _ => return Ok(Operator::Or(Vec::new())),
        };
        if self.needs_scores {
            self.count_documents(&mut terms);
        }
        Ok(Operator::Terms(terms))
    }

    fn count_documents(&mut self, terms: &mut TermSet<'a>) {
        let Some(part) = &self.resolver.options.part else {
            return terms.count_documents(&RoaringBitmap::new(), self.resolver.deadline);
        };
        match &part.totals.statistics {
            Some(statistics) => {
                let counts = statistics.word_documents.get(self.word_documents.len()..).unwrap_or_default();
                terms.words.iter_mut().zip(counts).for_each(|(word, count)| word.documents = *count);
            }
            None => terms.count_documents(&part.foreign, self.resolver.deadline),
        }
        self.word_documents.extend(terms.words.iter().map(|word| word.documents));
    }
}

/// Collects document ids that arrive in any order, until the deadline.
fn collect(docs: impl Iterator<Item = DocId>, deadline: &mut Deadline) -> RoaringBitmap {
    const BATCH: usize = 1 << 16;
    let (mut docs, mut all) = (docs.peekable(), RoaringBitmap::new());
    while docs.peek().is_some() && !deadline.has_passed() {
        let mut batch: Vec<_> = docs.by_ref().take(BATCH).collect();
        deadline.charge(batch.len());
        // Setting bits is faster than sorting, unless the ids are far apart.
        let bytes = batch.iter().max().map_or(0, |last| *last as usize / 8 + 1);
        all |= if bytes <= size_of::<u64>() * batch.len() {
            let mut bits = vec![0u8; bytes];
            batch.iter().for_each(|doc| bits[*doc as usize / 8] |= 1 << (doc % 8));
            RoaringBitmap::from_lsb0_bytes(0, &bits)
        } else {
            batch.sort_unstable();
            batch.dedup();
            RoaringBitmap::from_sorted_iter(batch).expect("the batch is sorted")
        };
    }
    all
}

/// Returns those of `docs` whose records pass a test, which reads `part` and costs `cost` steps of the deadline.
fn retain<'a>(
    index: &'a Index,
    docs: &RoaringBitmap,
    (part, cost): (RecordPart, usize),
    deadline: &mut Deadline,
    mut keep: impl FnMut(DocId, &'a Record) -> bool,
) -> RoaringBitmap {
    let docs = Prefetching::new(index, docs.iter(), part).take_while(|_| !deadline.charge(cost));
    docs.filter(|doc| keep(*doc, index.record(*doc))).collect()
}

impl Plan<'_> {
    /// Returns the matching documents. If `within` is given, returns only those that are in it.
    pub(super) fn select(
        &self,
        index: &Index,
        within: Option<&RoaringBitmap>,
        deadline: &mut Deadline,
    ) -> RoaringBitmap {
        let universe = within.unwrap_or(index.docs());
        if deadline.charge(1 + self.estimate / 64) {
            return RoaringBitmap::new();
        }
        let tests_records = within.is_some_and(|docs| docs.len() as usize * RECORD_TEST_COST < self.estimate);
        match &self.operator {
            Operator::All | Operator::Optional(_) => universe.clone(),
            Operator::Terms(terms) => terms.select(within, deadline),
            Operator::Numeric(..) | Operator::Geo(..) if tests_records => {
                retain(index, universe, (RecordPart::Values, 1), deadline, |_, record| {
                    has_value(&self.operator, record)
                })
            }
            // `flat_map` adds to the cost of each document.
            Operator::Numeric(_, ranges, keys) if keys.len() == 1 => {
                collect(ranges.docs(keys[0].clone()), deadline) & universe
            }
            Operator::Numeric(_, ranges, keys) => {
                collect(keys.iter().flat_map(|keys| ranges.docs(keys.clone())), deadline) & universe
            }
            Operator::Geo(_, ranges, circle) => {
                let near = collect(circle.key_ranges().flat_map(|keys| ranges.docs(keys)), deadline) & universe;
                retain(index, &near, (RecordPart::Values, 1), deadline, |_, record| has_value(&self.operator, record))
            }
            Operator::Missing(docs) => *docs & universe,
            Operator::Near(docs) => docs & universe,
            Operator::And(plans, proximity) => select_all(plans, *proximity, index, within, deadline),
            Operator::Or(plans) => {
                plans.iter().fold(RoaringBitmap::new(), |docs, plan| docs | plan.select(index, within, deadline))
            }
            Operator::Fallback(plan, substrings) => {
                let mut docs = plan.select(index, within, deadline);
                substrings.iter().for_each(|substring| substring.add_to(&mut docs, index, within, deadline));
                docs
            }
            Operator::Not(plan) => {
                let excluded = plan.select(index, within, deadline);
                if deadline.has_passed() { RoaringBitmap::new() } else { universe - excluded }
            }
        }
    }

    /// Returns true if all matching documents match in the same way, so that only their statistics affect their scores.
    pub(super) fn is_uniform(&self) -> bool {
        match &self.operator {
            Operator::Terms(terms) => !terms.is_text() && terms.words.len() <= 1,
            Operator::And(plans, _) => plans.iter().all(Plan::is_uniform),
            Operator::Or(_) | Operator::Optional(_) | Operator::Fallback(..) => false,
            _ => true,
        }
    }

    /// Returns true if no operand adds to a standard BM25 score.
    pub(super) fn is_filter(&self) -> bool {
        match &self.operator {
            Operator::And(plans, _) | Operator::Or(plans) => plans.iter().all(Plan::is_filter),
            Operator::All | Operator::Terms(_) | Operator::Optional(_) | Operator::Fallback(..) => false,
            _ => true,
        }
    }

    /// Returns the number of leaves, which is proportional to the time that testing one document takes.
    pub(super) fn size(&self) -> usize {
        match &self.operator {
            Operator::And(plans, _) | Operator::Or(plans) => 1 + plans.iter().map(Plan::size).sum::<usize>(),
            Operator::Not(plan) | Operator::Optional(plan) => plan.size(),
            Operator::Fallback(plan, substrings) => plan.size() + SUBSTRING_COST * substrings.len(),
            _ => 1,
        }
    }
}

fn select_all(
    plans: &[Plan<'_>],
    proximity: Proximity,
    index: &Index,
    within: Option<&RoaringBitmap>,
    deadline: &mut Deadline,
) -> RoaringBitmap {
    let mut ordered: Vec<_> = plans.iter().collect();
    ordered.sort_by_key(|plan| plan.estimate);
    let mut docs: Option<RoaringBitmap> = None;
    for plan in ordered {
        let remaining = plan.select(index, docs.as_ref().or(within), deadline);
        if docs.insert(remaining).is_empty() {
            break;
        }
    }
    let docs = docs.unwrap_or_default();
    if proximity == Proximity::default() {
        return docs;
    }
    let mut matcher = Matcher::new(deadline);
    let docs =
        retain(index, &docs, (RecordPart::Terms, plans.iter().map(Plan::size).sum()), deadline, |doc, record| {
            !matcher.deadline.has_interrupted()
                && matcher.matches_nearby(plans, proximity, doc, record)
                && !matcher.deadline.has_interrupted()
        });
    if matcher.deadline.has_timed_out() {
        deadline.check();
    }
    docs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_and_sparse_ids_are_collected_in_any_order() {
        // 4,096 ids are the limit between the two forms of a bitmap's container.
        for (count, step) in [(0, 1), (1, 1), (4096, 1), (4097, 16), (65_536, 1), (70_000, 3), (500, 1000)] {
            let ids = (0..count).map(|number| number * step);
            let (expected, mut deadline) = (RoaringBitmap::from_iter(ids.clone()), Deadline::NEVER);
            assert!(collect(ids.clone().rev().chain(ids), &mut deadline).iter().eq(&expected), "{count} {step}");
        }
    }
}
