//! Upper bounds of scores, which let a query skip the documents that cannot be among its best.
//!
//! An exact score searches the document's record for every term of the query. A bound does not read the record's terms.
//! It uses two facts:
//!
//! 1. Every scorer adds up, for each word that the document contains, a factor of the word (its weight in the query and
//!    its rarity) times a function that grows with the word's frequency in the document.
//! 2. No word is more frequent than the document's most frequent one, whose frequency is among its statistics.
//!
//! The sum of the factors therefore gives a bound. It is computed for a window of document ids at a time, by adding the
//! factor of each term to the documents in the term's list. Most words occur once or twice, so the bound is close.
//!
//! Invariants: a bound is never below the score. It can be NaN, and the document is then not skipped. It uses the same word
//! counts and averages as the score.
//!
//! Counterpart in C Redis: none. RediSearch scores every match.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use super::plan::{Operator, Plan};
use super::score::Scoring;
use crate::search::deadline::Deadline;
use crate::search::index::dictionary::Postings;
use crate::search::index::{DocId, Index};

/// The number of document ids in a window.
const WINDOW: u32 = 4096;
/// A term with over this many documents per match is assumed to be in every match. Its list would take too long to read.
const MAX_DOCS_PER_MATCH: usize = 16;
/// The lists of this many terms can be searched for a window in the time that scoring one document takes.
const TERMS_PER_SCORE: usize = 8;
/// Covers the rounding errors of a score, which adds the same numbers in another order.
const MARGIN: f64 = 1.0 + 1e-6;
/// Products of weights within this range neither overflow nor lose precision, in whatever order they are multiplied.
const SAFE_WEIGHTS: RangeInclusive<f64> = 1e-100..=1e100;

pub(crate) struct ScoreBounds<'a> {
    index: &'a Index,
    docs: &'a RoaringBitmap,
    scoring: Scoring,
    scale: f64,
    /// The documents of each term, with its factor.
    terms: Vec<(&'a Postings, f64)>,
    /// The sum of the factors that count for every document.
    common: f64,
    /// False if every frequency is 1, as for tags.
    has_text: bool,
    /// The first document of the current window.
    start: Option<DocId>,
    /// For each of `docs` in the window, the sum of its factors. The other items have no meaning.
    sums: Vec<f64>,
}

impl<'a> ScoreBounds<'a> {
    pub(super) fn new(
        index: &'a Index,
        docs: &'a RoaringBitmap,
        plan: &Plan<'a>,
        scoring: Scoring,
        scale: f64,
    ) -> ScoreBounds<'a> {
        let (terms, sums) = (Vec::new(), vec![0.0; WINDOW as usize]);
        let mut bounds =
            ScoreBounds { index, docs, scoring, scale, terms, common: 0.0, has_text: false, start: None, sums };
        bounds.add(plan, 1.0, docs.len() as usize * MAX_DOCS_PER_MATCH);
        bounds
    }

    /// Adds the factors of `plan`. `outer` is the product of the weights of the operators around it.
    fn add(&mut self, plan: &Plan<'a>, outer: f64, max_docs: usize) {
        let weight = (outer * plan.weight).max(*SAFE_WEIGHTS.start());
        if weight > *SAFE_WEIGHTS.end() {
            self.common = f64::INFINITY;
        }
        match &plan.operator {
            Operator::Terms(terms) => {
                self.has_text |= terms.is_text();
                for (word, postings) in terms.selected() {
                    let factor = weight * self.scoring.word_factor(word);
                    if postings.len() > max_docs {
                        self.common += factor;
                    } else {
                        self.terms.push((postings, factor));
                    }
                }
            }
            Operator::And(plans, _) | Operator::Or(plans) => {
                plans.iter().for_each(|plan| self.add(plan, weight, max_docs));
            }
            Operator::Fallback(plan, substrings) => {
                self.has_text = true;
                self.common += weight * substrings.iter().map(|substring| substring.weight).fold(0.0, f64::max);
                self.add(plan, weight, max_docs);
            }
            Operator::Optional(plan) => self.add(plan, weight, max_docs),
            operator if self.scoring.counts_as_word(operator) => self.common += weight,
            _ => {}
        }
    }

    /// Computes the sums of the window that begins with `start`.
    fn fill(&mut self, start: DocId, deadline: &mut Deadline) {
        let (window, mut matches) = (start..=start.saturating_add(WINDOW - 1), 0);
        self.start = Some(start);
        self.docs.range(window.clone()).for_each(|doc| {
            self.sums[(doc - start) as usize] = self.common;
            matches += 1;
        });
        for (postings, factor) in &self.terms {
            // With few matches, or after the timeout, give up the bounds of this window.
            if matches * TERMS_PER_SCORE < self.terms.len() || deadline.charge(1 + matches / 16) {
                return self.docs.range(window).for_each(|doc| self.sums[(doc - start) as usize] = f64::INFINITY);
            }
            postings.for_each_in(window.clone(), |doc| self.sums[(doc - start) as usize] += factor);
        }
    }

    /// Returns true if the score of `doc` is certainly below `score`. The documents must come in ascending order.
    #[inline]
    pub(crate) fn is_below(&mut self, doc: DocId, score: f64, deadline: &mut Deadline) -> bool {
        let offset = self.start.map(|start| doc - start).filter(|offset| *offset < WINDOW).unwrap_or_else(|| {
            self.fill(doc, deadline);
            0
        });
        let statistics = self.index.record(doc).statistics();
        let frequency = if self.has_text { statistics.max_frequency.max(1) } else { 1 };
        // `max_frequency` is capped at `u32::MAX`, and is then not an upper bound.
        frequency < u32::MAX
            && self.scale * self.scoring.bound(self.sums[offset as usize], frequency, statistics) * MARGIN < score
    }
}
