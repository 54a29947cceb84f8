//! Queries: parsing, planning, evaluation and scoring.
//!
//! [`run`] returns the set of matching documents. The caller iterates over it, asks for the scores and distances that it
//! needs, and reads other values through `document`.
//!
//! Invariants: a query does not change the index. The result never includes a logically expired key.
//!
//! Counterpart in C Redis: `query.c` of RediSearch.

mod bounds;
mod explain;
mod fuzzy;
mod lexer;
mod matcher;
mod nearest;
mod options;
mod parser;
mod part;
mod plan;
mod proximity;
mod score;
mod substring;
mod terms;
mod tree;
mod wildcard;
mod words;

use std::collections::BTreeSet;

use redstart_base::codec::codec;
use redstart_base::millis::Millis;
use redstart_store::call::CmdError;
use roaring::RoaringBitmap;

pub(crate) use self::bounds::ScoreBounds;
use self::matcher::Matcher;
pub(crate) use self::nearest::VectorQuery;
pub(crate) use self::options::{FieldFilter, QueryOptions};
use self::part::{Expansion, Statistics};
pub(crate) use self::part::{Survey, Totals};
use self::plan::{Distances, Operator, Plan, Planner};
use self::score::{Scorer, Scoring};
use self::terms::Resolver;
pub(crate) use self::tree::VectorLimit;
use self::tree::{ALL_FIELDS, FieldMask, Kind, Proximity, Query};
pub(crate) use self::words::{OperandId, QueryWords, TextField};
use super::args::shown;
use super::deadline::Deadline;
use super::index::{DocId, Index};
use super::schema::{Definition, Field};
use super::text::STEM_MARK;

/// The warning for [`Matches::is_truncated`].
pub(crate) const TRUNCATED: &str = "Max prefix expansions limit was reached";

/// The documents that match a query.
#[derive(Debug)]
pub(crate) struct Matches<'a> {
    /// The order of the ids is arbitrary. A caller that returns only some documents must break ties by key.
    pub docs: RoaringBitmap,
    /// True if a pattern matched more terms than `search-max-prefix-expansions` allows.
    pub is_truncated: bool,
    /// The work of computing one score, for [`Deadline::charge`].
    pub score_cost: usize,
    index: &'a Index,
    plan: Plan<'a>,
    scoring: Scoring,
    matcher: Matcher<'a>,
    /// The factor that every score is multiplied with.
    scale: f64,
    /// The highest score before scaling, if the scorer needs it.
    highest_score: f64,
    /// The distances that have a name. Those of the KNN clause come first.
    distances: Vec<Distances>,
}

/// The best results of a query.
#[derive(Debug, Default)]
pub(crate) struct Ranking {
    /// Keys with their scores or distances, in any order.
    pub hits: Vec<(Vec<u8>, f64)>,
    /// See [`Matches::is_truncated`].
    pub is_truncated: bool,
}
codec!(struct Ranking { hits, is_truncated });

fn parse(text: &[u8], definition: &Definition, options: &QueryOptions<'_>) -> Result<Query, CmdError> {
    let Query { root, knn } = parser::parse(text, definition, options)?;
    let mut nodes = options.filter_nodes(definition)?;
    if nodes.is_empty() {
        return Ok(Query { root, knn });
    }
    nodes.insert(0, root);
    Ok(Query { root: Kind::And(nodes, Proximity::default()).into(), knn })
}

/// Returns the highest position in the schema of a field that a query names, or 0 if it names none. A word without
/// `@field:` needs no particular field, because it skips those that fail [`Index::is_complete_up_to`].
pub(crate) fn last_field(definition: &Definition, text: &[u8], options: &QueryOptions<'_>) -> Result<usize, CmdError> {
    let Query { root, knn } = parse(text, definition, options)?;
    let (mut last, mut text_mask, mut nodes) = (knn.map_or(0, |knn| knn.field), FieldMask::MIN, vec![&root]);
    while let Some(node) = nodes.pop() {
        match &node.kind {
            Kind::All | Kind::Nothing | Kind::Text(ALL_FIELDS, _) => {}
            Kind::Text(mask, _) => text_mask |= mask,
            Kind::Tag(number, _) | Kind::Numeric(number, _) | Kind::Geo(number, _) | Kind::Missing(number) => {
                last = last.max(*number)
            }
            Kind::VectorRange(clause) => last = last.max(clause.field),
            Kind::And(operands, _) | Kind::Or(operands) => nodes.extend(operands),
            Kind::Not(operand) | Kind::Optional(operand) => nodes.push(operand),
            Kind::Fallback(operand, substrings) => {
                let masks = substrings.iter().map(|substring| substring.fields);
                masks.filter(|mask| *mask != ALL_FIELDS).for_each(|mask| text_mask |= mask);
                nodes.push(operand);
            }
        }
    }
    let text_fields = (0..definition.fields.len()).filter(|number| definition.fields[*number].is_text()).enumerate();
    Ok(text_fields.filter(|(bit, _)| text_mask >> bit & 1 == 1).map(|(_, number)| number).fold(last, usize::max))
}

/// Returns the syntax tree of a query as text.
pub(crate) fn explain(
    definition: &Definition,
    text: &[u8],
    options: &QueryOptions<'_>,
    deadline: Deadline,
) -> Result<String, CmdError> {
    explain::print(&parse(text, definition, options)?, definition, options, deadline)
}

/// A plan, and what the planner has found on the way.
struct Planned<'a> {
    plan: Plan<'a>,
    is_truncated: bool,
    /// The distances of the VECTOR_RANGE clauses.
    distances: Vec<Distances>,
    /// The following two are set only for a [`part`] of an index.
    expansions: Vec<Expansion>,
    word_documents: Vec<u64>,
}

fn make_plan<'a>(
    index: &'a Index,
    query: &Query,
    options: &QueryOptions<'_>,
    needs_scores: bool,
    deadline: &mut Deadline,
) -> Result<Planned<'a>, CmdError> {
    let resolver = Resolver::new(index, options, deadline);
    let mut planner = Planner { resolver, needs_scores, distances: Vec::new(), word_documents: Vec::new() };
    let plan = planner.plan(&query.root)?;
    let Planner { resolver: Resolver { is_truncated, expansions, .. }, distances, word_documents, .. } = planner;
    Ok(Planned { plan, is_truncated, distances, expansions, word_documents })
}

/// Returns the matching documents, and their distances if the query has a KNN clause.
fn select(
    index: &Index,
    query: &Query,
    plan: &Plan<'_>,
    options: &QueryOptions<'_>,
    now: Millis,
    deadline: &mut Deadline,
) -> (RoaringBitmap, Option<Distances>) {
    let totals = options.totals();
    let listed: Option<RoaringBitmap> = match totals.and_then(|totals| totals.only_keys.as_ref()) {
        Some(keys) => Some(keys.iter().filter_map(|key| index.find(key)).collect()),
        None => options.in_keys.map(|keys| keys.iter().filter_map(|key| index.find(key)).collect()),
    };
    let mut hidden = index.expired_docs(now);
    options.part.iter().for_each(|part| hidden |= &part.foreign);
    let Some(knn) = &query.knn else { return (plan.select(index, listed.as_ref(), deadline) - hidden, None) };
    if let Some(nearest) = totals.and_then(|totals| totals.nearest.as_ref()) {
        let distances = Distances::of_keys(index, knn, nearest);
        let chosen = listed.map_or_else(|| distances.docs(), |listed| listed & distances.docs());
        return (plan.select(index, Some(&chosen), deadline) - hidden, Some(distances));
    }
    let is_unfiltered = matches!(plan.operator, Operator::All) && listed.is_none() && hidden.is_empty();
    let candidates = (!is_unfiltered).then(|| plan.select(index, listed.as_ref(), deadline) - hidden);
    let distances = Distances::compute(index, knn, candidates.as_ref(), deadline);
    (distances.docs(), Some(distances))
}

/// Parses and evaluates a query. [`Matches::score`] may be used only if `needs_scores` is true. If the deadline passes,
/// the result lacks some documents, and `deadline.has_passed()` returns true.
pub(crate) fn run<'a>(
    index: &'a Index,
    text: &[u8],
    options: &QueryOptions<'_>,
    needs_scores: bool,
    now: Millis,
    deadline: &mut Deadline,
) -> Result<Matches<'a>, CmdError> {
    let query = parse(text, &index.definition, options)?;
    let Planned { plan, is_truncated, mut distances, .. } = make_plan(index, &query, options, needs_scores, deadline)?;
    let (docs, nearest) = select(index, &query, &plan, options, now, deadline);
    distances.splice(..0, nearest);
    distances.retain(|distances| distances.name.is_some());
    check_distance_names(&index.definition, &distances)?;

    let is_wildcard = matches!(plan.operator, Operator::All);
    let (totals, own_statistics) = (options.totals(), Statistics::of(index));
    let statistics = totals.and_then(|totals| totals.statistics.as_ref()).unwrap_or(&own_statistics);
    let mut matches = Matches {
        docs,
        is_truncated,
        score_cost: plan.size(),
        index,
        plan,
        scoring: Scoring::new(options.scorer, statistics),
        matcher: Matcher::new(deadline),
        highest_score: 0.0,
        scale: if is_wildcard && query.knn.is_some() && options.scorer != Scorer::DocumentScore { 0.0 } else { 1.0 },
        distances,
    };
    if needs_scores && options.scorer == Scorer::Bm25Normalized {
        let known = totals.and_then(|totals| totals.highest_score);
        matches.highest_score = known.unwrap_or_else(|| matches.find_highest_score(deadline));
        if matches.highest_score.is_normal() {
            matches.scale = matches.highest_score.recip();
        }
    }
    Ok(matches)
}

fn check_distance_names(definition: &Definition, distances: &[Distances]) -> Result<(), CmdError> {
    for (number, name) in distances.iter().filter_map(|distances| distances.name.as_ref()).enumerate() {
        if definition.field(name).is_some() {
            return Err(CmdError::text(format!("Property `{}` already exists in schema", shown(name))));
        } else if distances[..number].iter().any(|earlier| earlier.name.as_ref() == Some(name)) {
            return Err(CmdError::text(format!("Property `{}` specified more than once", shown(name))));
        }
    }
    Ok(())
}

impl<'a> Matches<'a> {
    pub(crate) fn index(&self) -> &'a Index {
        self.index
    }

    pub(crate) fn key(&self, doc: DocId) -> &'a [u8] {
        self.index.key(doc)
    }

    /// Returns the score of one of `docs`, which is never NaN. Returns `None` if the query's deadline has interrupted
    /// this or an earlier computation.
    pub(crate) fn score(&mut self, doc: DocId) -> Option<f64> {
        if self.scale == 0.0 {
            return Some(0.0);
        }
        let score = self.scoring.score(&self.plan, doc, self.index.record(doc), &mut self.matcher);
        (!self.is_interrupted()).then_some(self.scale * score)
    }

    /// Returns true if the deadline has interrupted the computation of a score.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.matcher.deadline.has_interrupted()
    }

    /// Returns upper bounds of the scores of `docs`, which must be among the matches.
    pub(crate) fn score_bounds<'d>(&self, docs: &'d RoaringBitmap) -> ScoreBounds<'d>
    where
        'a: 'd,
    {
        ScoreBounds::new(self.index, docs, &self.plan, self.scoring.clone(), self.scale)
    }

    /// Returns true if all matches have the same score, and no distance.
    pub(crate) fn rank_equally(&self) -> bool {
        let Definition { score_field, fields, .. } = &self.index.definition;
        let has_equal_statistics = score_field.is_none() && !fields.iter().any(Field::is_text);
        let has_no_score = self.scoring.scorer.is_standard_bm25() && self.plan.is_filter();
        self.distances.is_empty() && (has_no_score || has_equal_statistics && self.plan.is_uniform())
    }

    /// Returns true if the score of a match is a monotonic function of the document's length, and it has no distance.
    pub(crate) fn rank_by_length(&self) -> bool {
        let has_equal_weights = self.index.definition.score_field.is_none() && self.plan.is_uniform();
        has_equal_weights && self.scoring.scorer.is_standard_bm25() && self.distances.is_empty()
    }

    fn find_highest_score(&mut self, deadline: &mut Deadline) -> f64 {
        let (docs, mut highest) = (self.docs.clone(), 0.0f64);
        let mut bounds = self.score_bounds(&docs);
        for doc in &docs {
            if deadline.tick() {
                break;
            } else if !bounds.is_below(doc, highest, deadline) && !deadline.charge(self.score_cost) {
                let Some(score) = self.score(doc) else {
                    deadline.check();
                    break;
                };
                highest = score.max(highest);
            }
        }
        highest
    }

    /// Iterates over the names under which the query's vector clauses yield distances.
    pub(crate) fn distance_names(&self) -> impl Iterator<Item = &[u8]> {
        self.distances.iter().filter_map(|distances| distances.name.as_deref())
    }

    /// Returns the distance of a document for the name at position `number` of [`Matches::distance_names`].
    pub(crate) fn distance(&self, number: usize, doc: DocId) -> Option<f64> {
        self.distances.get(number)?.get(doc)
    }

    /// Returns the words and tags of the query that the document contains.
    pub(crate) fn matched_terms(&self, doc: DocId) -> Vec<Vec<u8>> {
        let (mut found, mut seen, mut plans) = (Vec::new(), BTreeSet::new(), vec![&self.plan]);
        while let Some(plan) = plans.pop() {
            match &plan.operator {
                Operator::Terms(terms) => {
                    // A record lists its terms by id, and ids depend on the order of writes.
                    let mut words = BTreeSet::new();
                    terms.for_each_in(self.index.record(doc), |term, _| {
                        words.extend(term.is_selected.then_some(term.word))
                    });
                    for text in words.into_iter().map(|word| &terms.words[word].text) {
                        let text =
                            text.strip_prefix(&[STEM_MARK]).map_or_else(|| text.clone(), |stem| [b"+", stem].concat());
                        found.extend(seen.insert(text.clone()).then_some(text));
                    }
                }
                Operator::And(operands, _) | Operator::Or(operands) => plans.extend(operands.iter().rev()),
                Operator::Optional(operand) | Operator::Fallback(operand, _) => plans.push(operand),
                _ => {}
            }
        }
        found
    }
}

#[cfg(test)]
crate::samples::codec_samples!(query: Ranking);
