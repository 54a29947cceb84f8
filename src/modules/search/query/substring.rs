//! Finds a [`Substring`] in Chinese documents, regardless of the words that they are segmented into.
//!
//! The candidates are the documents that have all unigrams of the substring. One that passes the filter of its bigrams is
//! verified with its record, whose parts give the unigrams of the text in their order.
//!
//! Invariants: a substring uses no statistics of words, which the masters of a cluster exchange by their order in a plan.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::tree::Substring;
use crate::search::chinese::{self, Unigram};
use crate::search::deadline::{Deadline, SoftDeadline};
use crate::search::index::dictionary::{Dictionary, Postings};
use crate::search::index::record::{Record, Role};
use crate::search::index::{DocId, FieldContents, Index};

/// The documents that have a unigram as a term, and those that have it inside a term.
type UnigramPostings<'a> = [Option<&'a Postings>; 2];

fn count(postings: &UnigramPostings<'_>) -> usize {
    postings.iter().flatten().map(|postings| postings.len()).sum()
}

/// A field that has all unigrams of the substring.
#[derive(Debug)]
struct SearchedField<'a> {
    number: usize,
    frequency_step: u32,
    dictionary: &'a Dictionary,
    /// The rarest unigram comes first.
    postings: Vec<UnigramPostings<'a>>,
}

impl SearchedField<'_> {
    fn is_candidate(&self, doc: DocId, sequence: &[Unigram]) -> bool {
        match sequence {
            [_] => self.postings[0].iter().flatten().any(|postings| postings.contains(doc)),
            _ => self.dictionary.may_contain(doc, sequence),
        }
    }

    fn candidates(&self, within: Option<&RoaringBitmap>, deadline: &mut Deadline) -> RoaringBitmap {
        let mut docs = None;
        for postings in &self.postings {
            let mut remaining = RoaringBitmap::new();
            postings.iter().flatten().for_each(|postings| postings.add_to(&mut remaining, docs.as_ref().or(within)));
            if docs.insert(remaining).is_empty() || deadline.charge(count(postings)) {
                return RoaringBitmap::new();
            }
        }
        docs.unwrap_or_default()
    }
}

/// The Knuth-Morris-Pratt automaton of a sequence of unigrams. It keeps the time linear for repetitive text.
#[derive(Debug)]
struct Automaton {
    sequence: Vec<Unigram>,
    /// For each length of a prefix, the length of the longest shorter prefix that it ends with.
    failure: Vec<usize>,
}

impl Automaton {
    fn new(sequence: Vec<Unigram>) -> Automaton {
        let mut automaton = Automaton { sequence, failure: vec![0, 0] };
        for len in 1..automaton.sequence.len() {
            automaton.failure.push(automaton.advance(automaton.failure[len], automaton.sequence[len]));
        }
        automaton
    }

    /// Returns the length of the matched prefix if `unigram` follows a prefix of the length `matched`.
    fn advance(&self, mut matched: usize, unigram: Unigram) -> usize {
        while matched > 0 && self.sequence.get(matched) != Some(&unigram) {
            matched = self.failure[matched];
        }
        matched + usize::from(self.sequence[matched] == unigram)
    }
}

#[derive(Debug)]
pub(super) struct SubstringPlan<'a> {
    pub weight: f64,
    automaton: Automaton,
    /// A Bloom filter of the unigrams, which excludes most parts of a document before they are sorted.
    filter: u128,
    fields: Vec<SearchedField<'a>>,
}

fn filter_bit(unigram: Unigram) -> u128 {
    1 << (unigram % 128)
}

impl<'a> SubstringPlan<'a> {
    /// Returns `None` if no field has all unigrams, or if the deadline has passed.
    pub(super) fn new(index: &'a Index, substring: &Substring, deadline: &mut Deadline) -> Option<SubstringPlan<'a>> {
        let distinct: BTreeMap<_, _> = substring.unigrams().collect();
        let mut fields = Vec::new();
        let text_fields = index.definition.fields.iter().enumerate().filter(|(_, field)| field.is_text());
        let text_fields = text_fields.take_while(|(number, _)| index.is_complete_up_to(*number));
        for (_, (number, field)) in text_fields.enumerate().filter(|(bit, _)| substring.fields >> bit & 1 == 1) {
            let FieldContents::Terms(dictionary) = &index.fields()[number].contents else { continue };
            let postings = distinct.iter().map(|(unigram, text)| {
                let term = dictionary.find(chinese::simplified(text).as_deref().unwrap_or(text));
                let postings = [term.map(|term| dictionary.postings(term)), dictionary.unigram_postings(*unigram)];
                (count(&postings) > 0 && !deadline.tick()).then_some(postings)
            });
            if let Some(mut postings) = postings.collect::<Option<Vec<_>>>() {
                postings.sort_by_cached_key(count);
                fields.push(SearchedField {
                    number,
                    frequency_step: field.frequency_step(false),
                    dictionary,
                    postings,
                });
            }
        }
        (!fields.is_empty()).then(|| SubstringPlan {
            weight: substring.weight,
            automaton: Automaton::new(substring.unigrams().map(|(unigram, _)| unigram).collect()),
            filter: distinct.keys().fold(0, |filter, unigram| filter | filter_bit(*unigram)),
            fields,
        })
    }

    /// Returns an upper bound of the number of matching documents.
    pub(super) fn estimate(&self) -> usize {
        self.fields.iter().map(|field| count(&field.postings[0])).sum()
    }

    /// Returns the approximate bytes that the plan holds.
    pub(super) fn memory(&self) -> usize {
        let postings: usize = self.fields.iter().map(|field| size_of_val(&field.postings[..])).sum();
        postings + size_of_val(&self.automaton.sequence[..]) + size_of_val(&self.automaton.failure[..])
    }

    /// Returns false if every candidate matches.
    fn needs_verification(&self) -> bool {
        self.automaton.sequence.len() > 1
    }

    /// Adds the matching documents to `docs`. If `within` is given, adds only those that are in it.
    pub(super) fn add_to(
        &self,
        docs: &mut RoaringBitmap,
        index: &Index,
        within: Option<&RoaringBitmap>,
        deadline: &mut Deadline,
    ) {
        for field in &self.fields {
            let mut found = field.candidates(within, deadline);
            if self.needs_verification() {
                let candidates = std::mem::take(&mut found) - &*docs;
                for doc in &candidates {
                    if deadline.tick() {
                        break;
                    } else if field.dictionary.may_contain(doc, &self.automaton.sequence) {
                        let record = index.record(doc);
                        deadline.charge(record.occurrences(field.number).len());
                        if !self.positions(field, record).is_empty() {
                            found.insert(doc);
                        }
                    }
                }
            }
            *docs |= found;
        }
    }

    /// Returns the frequency of one occurrence in the matching field with the highest weight, or `None` without a match.
    pub(super) fn frequency(&self, doc: DocId, record: &Record, deadline: &mut SoftDeadline) -> Option<u32> {
        let fields = self.fields.iter().filter(|field| field.is_candidate(doc, &self.automaton.sequence));
        let matching = fields.filter(|field| {
            !self.needs_verification()
                || !deadline.charge(record.occurrences(field.number).len()) && !self.positions(field, record).is_empty()
        });
        matching.map(|field| field.frequency_step).max()
    }

    /// Returns the positions of the matching parts in all fields, or `None` without a match.
    pub(super) fn all_positions(
        &self,
        doc: DocId,
        record: &Record,
        deadline: &mut SoftDeadline,
    ) -> Option<RoaringBitmap> {
        let mut all: Option<RoaringBitmap> = None;
        for field in self.fields.iter().filter(|field| field.is_candidate(doc, &self.automaton.sequence)) {
            if deadline.charge(record.occurrences(field.number).len()) {
                return None;
            }
            let positions = self.positions(field, record);
            if !self.needs_verification() || !positions.is_empty() {
                all.get_or_insert_default().extend(positions);
            }
        }
        all
    }

    /// Returns the positions of the parts that overlap an occurrence of the substring.
    fn positions(&self, field: &SearchedField<'_>, record: &Record) -> Vec<u32> {
        let is_relevant =
            |text: &[u8]| chinese::unigrams(text).any(|(_, unigram)| self.filter & filter_bit(unigram) != 0);
        let parts = field.dictionary.parts(record.occurrences(field.number));
        // An omitted part leaves a gap in the positions, which ends a match. A stop letter would leave none.
        let mut parts: Vec<_> =
            parts.filter(|(_, role, text)| *role == Role::StopLetter || is_relevant(text)).collect();
        parts.sort_unstable();
        let len = self.automaton.sequence.len();
        // `pending` has the position of each unigram since the last match.
        let (mut found, mut pending) = (Vec::new(), Vec::new());
        let (mut matched, mut previous) = (0, 0);
        for (position, role, text) in parts {
            let is_adjacent = position == previous + u32::from(role == Role::Part);
            if !is_adjacent {
                matched = 0;
            }
            previous = position;
            for (_, unigram) in chinese::unigrams(text) {
                pending.push(position);
                matched = self.automaton.advance(matched, unigram);
                if matched == len {
                    found.extend_from_slice(&pending[pending.len().saturating_sub(len)..]);
                    pending.clear();
                }
            }
        }
        found
    }
}
