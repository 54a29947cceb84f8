//! Runs a query on one master's part of an index, so that the parts together give the answer of a single server.
//!
//! Four things depend on the whole index: the words that a pattern stands for, the statistics in scores, the nearest
//! documents of a KNN clause, and the highest score. The coordinator collects those that the query needs in [`Totals`],
//! one [`Survey`] after the other, and sends them along with the query.
//!
//! Invariants: all masters have the same definition and expansions, so they plan the same words in the same order.

use std::collections::BTreeMap;

use redstart_base::codec::codec;
use redstart_base::millis::Millis;
use redstart_store::call::CmdError;
use roaring::RoaringBitmap;

use super::score::Scorer;
use super::tree::{Kind, Node, Pattern, VectorLimit};
use super::{QueryOptions, make_plan, parse, run, select};
use crate::search::deadline::Deadline;
use crate::search::index::Index;
use crate::search::schema::Definition;
use crate::search::settings::NO_EXPANSION_LIMIT;

/// A pattern with its fields, in encoded form, and the first words that match it.
pub(super) type Expansion = (Vec<u8>, Vec<Vec<u8>>);

/// What a master needs to know to answer for its part.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// The documents that other masters answer for.
    pub(super) foreign: RoaringBitmap,
    pub(super) totals: Totals,
}

/// The coordinator's settings, and the facts about the whole index that are known so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Totals {
    dialect: u32,
    max_expansions: usize,
    min_affix: usize,
    timeout_ms: u64,
    /// Sorted by pattern.
    expansions: Vec<Expansion>,
    pub(super) statistics: Option<Statistics>,
    /// The keys that the KNN clause selects, with their distances.
    pub(super) nearest: Option<Vec<(Vec<u8>, f64)>>,
    pub(super) highest_score: Option<f64>,
    /// If set, no other key matches.
    pub only_keys: Option<Vec<Vec<u8>>>,
}
codec!(struct Totals {
    dialect, max_expansions, min_affix, timeout_ms, expansions, statistics, nearest, highest_score, only_keys,
});

#[derive(Clone, Debug, Default)]
pub(super) struct Statistics {
    pub documents: u64,
    pub total_length: u64,
    /// For each word of the plan, the number of documents that contain it.
    pub word_documents: Vec<u64>,
}
codec!(struct Statistics { documents, total_length, word_documents });

/// A question whose answers add to the [`Totals`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Survey {
    Expansions,
    /// The statistics if scores are needed, and the `nearest` documents if the query has a KNN clause.
    Counts {
        needs_scores: bool,
        nearest: Option<usize>,
    },
    HighestScore,
}
codec!(enum Survey { 0 => Expansions, 1 => Counts { needs_scores, nearest }, 2 => HighestScore });

impl QueryOptions<'_> {
    /// Restricts the query to the documents other than `foreign`, and makes it use `totals`.
    pub(crate) fn set_part(&mut self, foreign: RoaringBitmap, totals: Totals) {
        (self.dialect, self.timeout_ms) = (totals.dialect, totals.timeout_ms);
        (self.max_expansions, self.min_affix) = (totals.max_expansions, totals.min_affix);
        self.fails_on_timeout = true;
        self.part = Some(Box::new(Part { foreign, totals }));
    }

    pub(super) fn totals(&self) -> Option<&Totals> {
        self.part.as_ref().map(|part| &part.totals)
    }
}

fn has_expanding_pattern(node: &Node) -> bool {
    let expands = |pattern: &Pattern| !matches!(pattern, Pattern::Word(_) | Pattern::Exact(_));
    match &node.kind {
        Kind::Text(_, pattern) => expands(pattern),
        Kind::Tag(_, patterns) => patterns.iter().any(expands),
        Kind::And(nodes, _) | Kind::Or(nodes) => nodes.iter().any(has_expanding_pattern),
        Kind::Not(node) | Kind::Optional(node) | Kind::Fallback(node, _) => has_expanding_pattern(node),
        _ => false,
    }
}

impl Survey {
    /// Returns the surveys that a query needs, in their order.
    pub(crate) fn needed_for(
        definition: &Definition,
        text: &[u8],
        options: &QueryOptions<'_>,
        needs_scores: bool,
    ) -> Result<Vec<Survey>, CmdError> {
        let query = parse(text, definition, options)?;
        let nearest = query.knn.and_then(|knn| if let VectorLimit::Count(k) = knn.limit { Some(k) } else { None });
        let needs_scores = needs_scores && options.scorer.uses_terms();
        // Without scores and without a limit, each master needs only its own words.
        let shares_words = needs_scores || options.max_expansions < NO_EXPANSION_LIMIT as usize;
        let surveys = [
            (shares_words && has_expanding_pattern(&query.root)).then_some(Survey::Expansions),
            (needs_scores || nearest.is_some()).then_some(Survey::Counts { needs_scores, nearest }),
            (needs_scores && options.scorer == Scorer::Bm25Normalized).then_some(Survey::HighestScore),
        ];
        Ok(surveys.into_iter().flatten().collect())
    }

    /// Answers the survey for this master's part. Only the fields that the survey asks for are set.
    pub(crate) fn answer(
        self,
        index: &Index,
        text: &[u8],
        options: &QueryOptions<'_>,
        now: Millis,
        deadline: &mut Deadline,
    ) -> Result<Totals, CmdError> {
        let mut answer = Totals::default();
        match self {
            Survey::Expansions => {
                let query = parse(text, &index.definition, options)?;
                answer.expansions = make_plan(index, &query, options, false, deadline)?.expansions;
            }
            Survey::Counts { needs_scores, nearest } => {
                let query = parse(text, &index.definition, options)?;
                let planned = make_plan(index, &query, options, needs_scores, deadline)?;
                if nearest.is_some() {
                    let (_, distances) = select(index, &query, &planned.plan, options, now, deadline);
                    let found = distances.iter().flat_map(|distances| &distances.by_doc);
                    answer.nearest = Some(found.map(|(doc, distance)| (index.key(*doc).to_vec(), *distance)).collect());
                }
                let part = options.part.as_ref().filter(|_| needs_scores);
                let statistics = part.map(|part| Statistics::without(index, &part.foreign));
                answer.statistics = statistics.map(|own| Statistics { word_documents: planned.word_documents, ..own });
            }
            Survey::HighestScore => {
                answer.highest_score = Some(run(index, text, options, true, now, deadline)?.highest_score)
            }
        }
        Ok(answer)
    }
}

impl Statistics {
    /// Returns the statistics of one server's index, without those of words.
    pub(super) fn of(index: &Index) -> Statistics {
        Statistics { documents: index.len() as u64, total_length: index.total_length(), word_documents: Vec::new() }
    }

    /// Like [`Statistics::of`], without the documents in `foreign`.
    fn without(index: &Index, foreign: &RoaringBitmap) -> Statistics {
        let length =
            |docs: &RoaringBitmap| docs.iter().map(|doc| u64::from(index.record(doc).statistics().length)).sum::<u64>();
        let documents = index.len() as u64 - foreign.len();
        // The target of a migration answers a referral for only a few of its documents.
        let total_length = if documents < foreign.len() {
            length(&(index.docs() - foreign))
        } else {
            index.total_length() - length(foreign)
        };
        Statistics { documents, total_length, word_documents: Vec::new() }
    }

    fn add(mut self, other: Statistics) -> Statistics {
        self.documents += other.documents;
        self.total_length += other.total_length;
        self.word_documents.iter_mut().zip(other.word_documents).for_each(|(sum, count)| *sum += count);
        self
    }
}

impl Totals {
    pub(crate) fn new(options: &QueryOptions<'_>) -> Totals {
        let QueryOptions { dialect, max_expansions, min_affix, timeout_ms, .. } = *options;
        Totals { dialect, max_expansions, min_affix, timeout_ms, ..Totals::default() }
    }

    pub(super) fn expansion(&self, pattern: &[u8]) -> Option<&Vec<Vec<u8>>> {
        self.expansions.binary_search_by(|(known, _)| known[..].cmp(pattern)).ok().map(|at| &self.expansions[at].1)
    }

    /// Combines the answers of all masters to a survey.
    pub(crate) fn add(&mut self, survey: Survey, mut answers: Vec<Totals>) {
        match survey {
            Survey::Expansions => {
                let mut all: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
                for (pattern, words) in answers.into_iter().flat_map(|answer| answer.expansions) {
                    all.entry(pattern).or_default().extend(words);
                }
                for words in all.values_mut() {
                    words.sort();
                    words.dedup();
                    // One word beyond the limit shows that the limit was reached.
                    words.truncate(self.max_expansions.saturating_add(1));
                }
                self.expansions = all.into_iter().collect();
            }
            Survey::Counts { nearest, .. } => {
                self.statistics =
                    answers.iter_mut().filter_map(|answer| answer.statistics.take()).reduce(Statistics::add);
                self.nearest = nearest.map(|k| {
                    let mut all: Vec<_> = answers.into_iter().filter_map(|answer| answer.nearest).flatten().collect();
                    all.sort_unstable_by(|left, right| left.1.total_cmp(&right.1).then_with(|| left.0.cmp(&right.0)));
                    all.truncate(k);
                    all
                });
            }
            Survey::HighestScore => {
                self.highest_score = answers.iter().filter_map(|answer| answer.highest_score).reduce(f64::max);
            }
        }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(query: Totals, Statistics, Survey);
