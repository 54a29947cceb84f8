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
mod options;
mod parser;
mod plan;
mod proximity;
mod score;
mod terms;
mod tree;
mod words;

use roaring::RoaringBitmap;

pub(crate) use self::bounds::ScoreBounds;
pub(crate) use self::options::{FieldFilter, QueryOptions};
use self::plan::{Distances, Operator, Plan, Planner};
use self::score::{Scorer, Scoring};
use self::terms::Resolver;
use self::tree::{Kind, Proximity, Query};
pub(crate) use self::words::{OperandId, QueryWords, TextField};
use super::args::shown;
use super::deadline::Deadline;
use super::index::{DocId, Index};
use super::schema::{Definition, Field};
use super::text::STEM_MARK;
use crate::base::millis::Millis;
use crate::call::CmdError;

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
    /// The factor that every score is multiplied with.
    scale: f64,
    /// The distances that have a name. Those of the KNN clause come first.
    distances: Vec<Distances>,
}

fn parse(text: &[u8], definition: &Definition, options: &QueryOptions<'_>) -> Result<Query, CmdError> {
    let Query { root, knn } = parser::parse(text, definition, options)?;
    let mut nodes = options.filter_nodes(definition)?;
    if nodes.is_empty() {
        return Ok(Query { root, knn });
    }
    nodes.insert(0, root);
    Ok(Query { root: Kind::And(nodes, Proximity::default()).into(), knn })
}

/// Returns the syntax tree of a query as text.
pub(crate) fn explain(definition: &Definition, text: &[u8], options: &QueryOptions<'_>) -> Result<String, CmdError> {
    explain::print(&parse(text, definition, options)?, definition, options)
        .ok_or(CmdError::Fixed("ERR the query is too large to explain"))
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
    let resolver = Resolver { index, options, deadline, is_truncated: false };
    let mut planner = Planner { resolver, needs_scores, distances: Vec::new() };
    let plan = planner.plan(&query.root)?;
    let Planner { resolver: Resolver { is_truncated, .. }, mut distances, .. } = planner;

    let listed = options.in_keys.map(|keys| keys.iter().filter_map(|key| index.find(key)).collect::<RoaringBitmap>());
    let expired = index.expired_docs(now);
    let is_wildcard = matches!(plan.operator, Operator::All);
    let is_unfiltered_knn = query.knn.is_some() && is_wildcard && listed.is_none() && expired.is_empty();
    let mut docs = (!is_unfiltered_knn).then(|| plan.select(index, listed.as_ref(), deadline) - expired);
    if let Some(knn) = &query.knn {
        distances.insert(0, Distances::compute(index, knn, docs.as_ref(), deadline));
        docs = Some(distances[0].docs());
    }
    distances.retain(|distances| distances.name.is_some());
    check_distance_names(&index.definition, &distances)?;

    let mut matches = Matches {
        docs: docs.unwrap_or_default(),
        is_truncated,
        score_cost: plan.size(),
        index,
        plan,
        scoring: Scoring::new(options.scorer, index),
        scale: if is_wildcard && query.knn.is_some() && options.scorer != Scorer::DocumentScore { 0.0 } else { 1.0 },
        distances,
    };
    if needs_scores && options.scorer == Scorer::Bm25Normalized {
        matches.normalize_scores(deadline);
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

    /// Returns the score of one of `docs`. It is never NaN.
    pub(crate) fn score(&mut self, doc: DocId) -> f64 {
        if self.scale == 0.0 { 0.0 } else { self.scale * self.scoring.score(&self.plan, doc, self.index.record(doc)) }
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
        has_equal_statistics && self.distances.is_empty() && self.plan.is_uniform()
    }

    fn normalize_scores(&mut self, deadline: &mut Deadline) {
        let (docs, mut highest) = (self.docs.clone(), 0.0f64);
        let mut bounds = self.score_bounds(&docs);
        for doc in &docs {
            if deadline.tick() {
                break;
            } else if !bounds.is_below(doc, highest, deadline) && !deadline.charge(self.score_cost) {
                highest = self.score(doc).max(highest);
            }
        }
        if highest.is_normal() {
            self.scale = highest.recip();
        }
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
        let (mut found, mut plans) = (Vec::new(), vec![&self.plan]);
        while let Some(plan) = plans.pop() {
            match &plan.operator {
                Operator::Terms(terms) => terms.for_each_in(self.index.record(doc), |term, _| {
                    let text = &terms.words[term.word].text;
                    let text =
                        text.strip_prefix(&[STEM_MARK]).map_or_else(|| text.clone(), |stem| [b"+", stem].concat());
                    found.extend((term.is_selected && !found.contains(&text)).then_some(text));
                }),
                Operator::And(operands, _) | Operator::Or(operands) => plans.extend(operands.iter().rev()),
                Operator::Optional(operand) => plans.push(operand),
                _ => {}
            }
        }
        found
    }
}
