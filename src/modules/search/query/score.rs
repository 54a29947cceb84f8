//! The scorers, which rank the documents that match a query.
//!
//! Invariants: a score depends only on the indexed documents, and not on their ids or the order of writes. A change
//! of a formula must keep the facts true that `bounds` relies on.
//!
//! Counterpart in C Redis: `ext/default.c` of RediSearch.

use super::matcher::Matcher;
use super::part;
use super::plan::{Operator, Plan};
use super::terms::{TermSet, Word};
use super::tree::Proximity;
use crate::search::index::DocId;
use crate::search::index::record::{Record, Statistics};

/// RediSearch has this constant in single precision, which shows in the last digits of scores.
const K1: f64 = 1.2f32 as f64;
const STANDARD_B: f64 = 0.75;
const LEGACY_B: f64 = 0.5;
/// The divisor of a score before BM25STD.TANH applies the hyperbolic tangent.
const TANH_FACTOR: f64 = 4.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25Standard,
    Bm25Tanh,
    /// BM25STD, divided by the highest score of the query.
    Bm25Normalized,
    /// The formula of RediSearch before version 2.8, which ignores the length of the document.
    Bm25Legacy,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
    /// Compares payloads. Queries have none, so every score is 0.
    Hamming,
}

impl Scorer {
    pub(super) const NAMES: [(&str, Scorer); 9] = [
        ("BM25STD", Scorer::Bm25Standard),
        ("BM25STD.TANH", Scorer::Bm25Tanh),
        ("BM25STD.NORM", Scorer::Bm25Normalized),
        ("BM25", Scorer::Bm25Legacy),
        ("TFIDF", Scorer::TfIdf),
        ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
        ("DISMAX", Scorer::DisMax),
        ("DOCSCORE", Scorer::DocumentScore),
        ("HAMMING", Scorer::Hamming),
    ];

    /// Returns true if a score depends on the words that the document matches.
    pub(super) fn uses_terms(self) -> bool {
        !matches!(self, Scorer::DocumentScore | Scorer::Hamming)
    }

    /// Returns true if a numeric range or a circle that a document matches adds to its score.
    pub(super) fn counts_ranges(self) -> bool {
        self.uses_terms() && !self.is_standard_bm25()
    }

    pub(super) fn is_standard_bm25(self) -> bool {
        matches!(self, Scorer::Bm25Standard | Scorer::Bm25Tanh | Scorer::Bm25Normalized)
    }
}

/// Computes the scores of one query.
#[derive(Clone, Debug)]
pub(super) struct Scoring {
    pub scorer: Scorer,
    documents: f64,
    average_length: f64,
    /// For each term that a document contains: its word, its frequency, and whether the query selects its field.
    scratch: Vec<(usize, f64, bool)>,
}

impl Scoring {
    pub(super) fn new(scorer: Scorer, index: &part::Statistics) -> Scoring {
        let average_length = index.total_length as f64 / index.documents.max(1) as f64;
        Scoring { scorer, documents: index.documents as f64, average_length, scratch: Vec::new() }
    }

    /// Returns the score of a document that matches `plan`.
    pub(super) fn score<'a>(
        &mut self,
        plan: &Plan<'_>,
        doc: DocId,
        record: &'a Record,
        matcher: &mut Matcher<'a>,
    ) -> f64 {
        let uses_terms = self.scorer.uses_terms();
        let sum = if uses_terms { self.sum(plan, true, doc, record, matcher).unwrap_or(0.0) } else { 0.0 };
        let score = self.finish(sum, record.statistics(), || matcher.penalty(plan, doc, record));
        // Extreme weights can overflow. Adding zero turns a negative zero into a positive one.
        if score.is_nan() { 0.0 } else { score + 0.0 }
    }

    /// Turns the sum over the words of a document into its score. `penalty` returns at least 1.
    #[inline]
    fn finish(&self, sum: f64, statistics: Statistics, penalty: impl FnOnce() -> f64) -> f64 {
        let document_score = f64::from(statistics.score);
        match self.scorer {
            Scorer::Bm25Standard | Scorer::Bm25Normalized => document_score * sum,
            Scorer::Bm25Tanh => (document_score * sum / TANH_FACTOR).tanh(),
            Scorer::Bm25Legacy => document_score * sum / penalty(),
            Scorer::TfIdf => document_score * sum / f64::from(statistics.max_frequency.max(1)) / penalty(),
            Scorer::TfIdfByLength => document_score * sum / f64::from(statistics.length.max(1)) / penalty(),
            Scorer::DisMax => sum,
            Scorer::DocumentScore => document_score,
            Scorer::Hamming => 0.0,
        }
    }

    /// Returns the highest score of a document whose words have at most this sum of factors and this frequency.
    #[inline]
    pub(super) fn bound(&self, factors: f64, frequency: u32, statistics: Statistics) -> f64 {
        self.finish(factors * self.term_score(frequency.into(), 1.0, statistics), statistics, || 1.0).abs()
    }

    /// Returns the size of the factor by which the rarity of a word multiplies its score.
    pub(super) fn word_factor(&self, word: &Word) -> f64 {
        if self.scorer == Scorer::DisMax { 1.0 } else { self.inverse_frequency(word.documents).abs() }
    }

    /// Returns true if an operand without terms scores like a word with the factor 1 that occurs once.
    pub(super) fn counts_as_word(&self, operator: &Operator<'_>) -> bool {
        match operator {
            Operator::Numeric(..) | Operator::Geo(..) => !self.scorer.is_standard_bm25(),
            other => matches!(other, Operator::All),
        }
    }

    /// Returns what `plan` adds to the score, or `None` if the document does not match it. `is_match` is true if the
    /// document is known to match.
    fn sum<'a>(
        &mut self,
        plan: &Plan<'_>,
        is_match: bool,
        doc: DocId,
        record: &'a Record,
        matcher: &mut Matcher<'a>,
    ) -> Option<f64> {
        let fails = |matcher: &mut Matcher<'a>| !is_match && !matcher.matches(plan, doc, record);
        let sum = match &plan.operator {
            Operator::Terms(terms) if matcher.deadline.charge(terms.cost) => return None,
            Operator::Terms(terms) => self.terms(terms, record)?,
            Operator::And(_, proximity) if *proximity != Proximity::default() && fails(matcher) => return None,
            Operator::And(plans, _) => {
                plans.iter().map(|plan| self.sum(plan, is_match, doc, record, matcher)).sum::<Option<f64>>()?
            }
            Operator::Or(plans) => {
                let combine = if self.scorer == Scorer::DisMax { f64::max } else { |a, b| a + b };
                plans.iter().filter_map(|plan| self.sum(plan, false, doc, record, matcher)).reduce(combine)?
            }
            Operator::Optional(plan) => self.sum(plan, false, doc, record, matcher).unwrap_or(0.0),
            Operator::Fallback(plan, substrings) => self.sum(plan, false, doc, record, matcher).or_else(|| {
                let scores = substrings.iter().filter_map(|substring| {
                    let frequency = substring.frequency(doc, record, &mut matcher.deadline)?;
                    Some(substring.weight * self.term_score(frequency.into(), 1.0, record.statistics()))
                });
                scores.reduce(f64::max)
            })?,
            _ if fails(matcher) => return None,
            operator if self.counts_as_word(operator) => self.term_score(1.0, 1.0, record.statistics()),
            _ => 0.0,
        };
        Some(plan.weight * sum)
    }

    fn terms(&mut self, terms: &TermSet<'_>, record: &Record) -> Option<f64> {
        self.scratch.clear();
        terms.for_each_in(record, |term, occurrences| {
            self.scratch.push((term.word, f64::from(term.step) * occurrences.len() as f64, term.is_selected));
        });
        self.scratch.sort_unstable_by_key(|(word, ..)| *word);
        let words = self.scratch.chunk_by(|a, b| a.0 == b.0).filter(|fields| fields.iter().any(|field| field.2));
        let (mut sum, mut best): (Option<f64>, Option<f64>) = (None, None);
        for fields in words {
            let (word, frequency) = (&terms.words[fields[0].0], fields.iter().map(|(_, frequency, _)| frequency).sum());
            let score = self.term_score(frequency, self.inverse_frequency(word.documents), record.statistics());
            if word.is_expansion || self.scorer == Scorer::DisMax {
                best = Some(best.map_or(score, |best| best.max(score)));
            } else {
                sum = Some(sum.unwrap_or(0.0) + score);
            }
        }
        sum.into_iter().chain(best).reduce(|sum, best| sum + best)
    }

    /// Returns the inverse document frequency of a word that occurs in `count` documents.
    fn inverse_frequency(&self, count: u64) -> f64 {
        let count = count.max(1) as f64;
        match self.scorer.is_standard_bm25() {
            // RediSearch computes the argument in single precision, which shows in the eighth digit of a score.
            true => f64::from(1.0 + ((self.documents - count) as f32 + 0.5) / (count as f32 + 0.5)).ln(),
            false => (1.0 + self.documents / count).log2().floor(),
        }
    }

    #[inline]
    fn term_score(&self, frequency: f64, inverse_frequency: f64, statistics: Statistics) -> f64 {
        match self.scorer {
            scorer if scorer.is_standard_bm25() => {
                let length = f64::from(statistics.length);
                let relative = if self.average_length > 0.0 { length / self.average_length } else { 1.0 };
                let saturation = K1 * (1.0 - STANDARD_B + STANDARD_B * relative);
                inverse_frequency * frequency * (K1 + 1.0) / (frequency + saturation)
            }
            Scorer::Bm25Legacy => {
                inverse_frequency * frequency / (frequency + K1 * (1.0 - LEGACY_B + LEGACY_B * self.average_length))
            }
            Scorer::DisMax => frequency,
            _ => inverse_frequency * frequency,
        }
    }
}
