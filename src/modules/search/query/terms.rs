//! Resolves the patterns of a query to the terms of an index, and finds those terms in documents.
//!
//! Each field has its own dictionary. A *word* is the text of a term, which several fields can share. As in RediSearch,
//! scorers count a word in all TEXT fields, also if the query selects only some of them.
//!
//! Invariants: with a limit, a pattern expands to the first words in byte order, whatever the order of writes was.
//!
//! Counterpart in C Redis: `Query_EvalTokenNode`, `Query_EvalPrefixNode` and `DefaultExpander` of RediSearch.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::codec::Codec;
use redstart_store::call::{CmdError, CmdResult};
use roaring::RoaringBitmap;

use super::part::Expansion;
use super::tree::{FieldMask, Pattern};
use super::{QueryOptions, fuzzy, wildcard};
use crate::search::deadline::Deadline;
use crate::search::index::dictionary::{Dictionary, Postings, TermId};
use crate::search::index::record::{self, Occurrence, Record};
use crate::search::index::{FieldContents, Index};
use crate::search::memory::maxmemory_hint;
use crate::search::schema::{Definition, Field, FieldOptions};
use crate::search::text::{STEM_MARK, is_within_edit_distance};

/// The most bytes of the terms that one query refers to. Each operand can stand for all terms of each field.
const MAX_MEMORY: usize = 128 << 20;

/// Returns the steps that [`expand_word`] takes to find the synonyms of `word`, for which it reads all synonyms.
pub(super) fn synonym_cost(word: &[u8], definition: &Definition) -> usize {
    if definition.synonyms.contains_key(word) { definition.synonyms.len() } else { 0 }
}

/// Returns the words that `word` stands for, each with true if it applies only to fields that are stemmed.
pub(super) fn expand_word(word: &[u8], definition: &Definition, options: &QueryOptions<'_>) -> BTreeMap<Vec<u8>, bool> {
    let mut words = BTreeMap::new();
    if !options.is_verbatim {
        if let Some(stem) = options.language.unwrap_or(definition.language).marked_stem(word) {
            // A word that is its own stem is indexed only as a word.
            words.extend([(stem[1..].to_vec(), true), (stem, true)]);
        }
        words.extend(definition.synonyms_of(word).map(|synonym| (synonym.clone(), false)));
    }
    words.insert(word.to_vec(), false);
    words
}

/// The terms of one field that a query operand refers to.
#[derive(Debug)]
struct FieldTerms<'a> {
    number: usize,
    field: &'a Field,
    dictionary: &'a Dictionary,
    /// Sorted by id.
    terms: Vec<Term>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Term {
    id: TermId,
    /// The position in `TermSet::words`.
    pub word: usize,
    /// False if the term only adds to the frequency of a word that matches in another field.
    pub is_selected: bool,
    /// What one occurrence adds to the word's frequency.
    pub step: u32,
}

#[derive(Debug)]
pub(super) struct Word {
    pub text: Vec<u8>,
    /// The number of documents that contain the word. Set by [`TermSet::count_documents`].
    pub documents: u64,
    /// True if only a pattern for several words has found it. Only the best such word of a document adds to its score.
    pub is_expansion: bool,
}

/// The terms that one operand of a query matches.
#[derive(Debug)]
pub(super) struct TermSet<'a> {
    pub words: Vec<Word>,
    fields: Vec<FieldTerms<'a>>,
    /// The most steps that [`TermSet::for_each_in`] takes.
    pub cost: usize,
}

/// Builds the term sets of one query.
pub(super) struct Resolver<'a, 'q> {
    pub index: &'a Index,
    pub options: &'q QueryOptions<'q>,
    pub deadline: &'q mut Deadline,
    /// True if a pattern had more expansions than the limit allows.
    pub is_truncated: bool,
    /// For a part of an index, the expansions that were looked up in it.
    pub expansions: Vec<Expansion>,
    /// The bytes that [`Resolver::hold`] has counted.
    memory: usize,
}

impl<'a, 'q> Resolver<'a, 'q> {
    pub(super) fn new(index: &'a Index, options: &'q QueryOptions<'q>, deadline: &'q mut Deadline) -> Self {
        Resolver { index, options, deadline, is_truncated: false, expansions: Vec::new(), memory: 0 }
    }

    /// Counts bytes that are kept until the end of the query. Fails if they exceed the limit.
    pub(super) fn hold(&mut self, bytes: usize) -> CmdResult {
        self.memory += bytes;
        let max_memory = MAX_MEMORY.min(self.options.max_memory);
        if self.memory > max_memory {
            let (limit, hint) = (max_memory >> 20, maxmemory_hint(max_memory, MAX_MEMORY));
            return Err(CmdError::text(format!(
                "The terms of the query need more than {limit} MiB of memory. Use fewer or more specific operands{hint}"
            )));
        }
        Ok(())
    }

    /// Calls [`expand_word`], and charges the deadline for it.
    pub(super) fn expand_word(&mut self, word: &[u8]) -> BTreeMap<Vec<u8>, bool> {
        self.deadline.charge(synonym_cost(word, &self.index.definition));
        expand_word(word, &self.index.definition, self.options)
    }

    fn field_terms(&self, number: usize) -> Option<FieldTerms<'a>> {
        let FieldContents::Terms(dictionary) = &self.index.fields()[number].contents else { return None };
        Some(FieldTerms { number, field: &self.index.definition.fields[number], dictionary, terms: Vec::new() })
    }

    pub(super) fn text(&mut self, mask: FieldMask, pattern: &Pattern) -> Result<TermSet<'a>, CmdError> {
        let numbers = self.index.definition.fields.iter().enumerate().filter(|(_, field)| field.is_text());
        let fields = numbers.filter_map(|(number, _)| self.field_terms(number)).collect();
        self.resolve(fields, mask, std::slice::from_ref(pattern))
    }

    pub(super) fn tags(&mut self, number: usize, patterns: &[Pattern]) -> Result<TermSet<'a>, CmdError> {
        self.resolve(Vec::from_iter(self.field_terms(number)), 1, patterns)
    }

    /// Looks up `patterns` in `fields`, of which `mask` selects those that can match.
    fn resolve(
        &mut self,
        mut fields: Vec<FieldTerms<'a>>,
        mask: FieldMask,
        patterns: &[Pattern],
    ) -> Result<TermSet<'a>, CmdError> {
        let is_in_mask = |bit: usize| mask >> bit & 1 == 1;
        let expands = patterns.iter().any(|pattern| !matches!(pattern, Pattern::Word(_) | Pattern::Exact(_)));
        let (mut words, mut exact) = (Vec::new(), BTreeSet::<&Vec<u8>>::new());
        for pattern in patterns {
            let start = words.len();
            match pattern {
                _ if self.deadline.charge(fields.len()) => break,
                Pattern::Word(word) => words.extend(self.expand_word(word)),
                Pattern::Exact(word) => {
                    words.push((word.clone(), false));
                    exact.extend(expands.then_some(word));
                }
                _ => {
                    let selected = fields.iter().enumerate().filter(|(bit, _)| is_in_mask(*bit));
                    let found = self.expand(pattern, &selected.map(|(_, field)| field).collect::<Vec<_>>())?;
                    self.is_truncated |= found.len() > self.options.max_expansions;
                    words.extend(found.into_iter().take(self.options.max_expansions).map(|word| (word, false)));
                }
            }
            self.hold(words[start..].iter().map(|(text, _)| size_of::<Word>() + text.len()).sum())?;
        }
        // The words of one pattern are already distinct and in order.
        if patterns.len() > 1 {
            words.sort();
            words.dedup();
        }
        // The incomplete fields are the last ones, so the others keep their bits.
        fields.retain(|field| self.index.is_complete_up_to(field.number));
        let mut cost = 1;
        for (bit, FieldTerms { field, dictionary, terms, .. }) in fields.iter_mut().enumerate() {
            let mut find = dictionary.ascending_finder();
            for (word, (text, needs_stemming)) in words.iter().enumerate().take_while(|_| !self.deadline.tick()) {
                let Some(id) = find(text) else { continue };
                let is_selected = is_in_mask(bit) && !(*needs_stemming && field.has(FieldOptions::NO_STEM));
                let step = field.frequency_step(text.first() == Some(&STEM_MARK));
                terms.push(Term { id, word, is_selected, step });
            }
            if !terms.is_empty() {
                terms.sort_unstable_by_key(|term| term.id);
                self.hold(size_of::<FieldTerms<'_>>() + terms.capacity() * size_of::<Term>())?;
                cost += terms.len();
            }
        }
        fields.retain(|field| !field.terms.is_empty());
        fields.shrink_to_fit();
        let is_expansion = |text: &Vec<u8>| expands && !exact.contains(text);
        let words = words.into_iter().map(|(text, _)| Word { is_expansion: is_expansion(&text), text, documents: 0 });
        Ok(TermSet { words: words.collect(), fields, cost })
    }

    /// Like [`Resolver::find_words`], but for the whole index if this server has only a part of it.
    fn expand(&mut self, pattern: &Pattern, fields: &[&FieldTerms<'a>]) -> Result<Vec<Vec<u8>>, CmdError> {
        let complete: Vec<_> =
            fields.iter().copied().filter(|field| self.index.is_complete_up_to(field.number)).collect();
        let Some(totals) = self.options.totals() else { return Ok(self.find_words(pattern, &complete)) };
        // This lists the incomplete fields too, because it must be equal on masters whose scans end at different times.
        let identity = (pattern.clone(), fields.iter().map(|field| field.number).collect::<Vec<_>>()).encode();
        if let Some(words) = totals.expansion(&identity) {
            self.deadline.charge(words.len());
            return Ok(words.clone());
        }
        let words = self.find_words(pattern, &complete);
        self.hold(identity.len() + words.iter().map(|word| size_of_val(word) + word.len()).sum::<usize>())?;
        self.expansions.push((identity, words.clone()));
        Ok(words)
    }

    /// Returns the words of `fields` that match a pattern for several words, up to one more than the limit on expansions.
    fn find_words(&mut self, pattern: &Pattern, fields: &[&FieldTerms<'a>]) -> Vec<Vec<u8>> {
        if matches!(pattern, Pattern::Affix { text, .. } if text.len() < self.options.min_affix) {
            return Vec::new();
        }
        let (matcher, limit) = (Matcher::new(pattern), self.options.max_expansions.min(usize::MAX - 1));
        let mut words = Vec::new();
        for field in fields {
            let is_stem = |text: &[u8]| field.field.is_text() && text.first() == Some(&STEM_MARK);
            let continues = |text: &&[u8]| !is_stem(text) && !self.deadline.charge(1 + text.len() / 64);
            let matches = |text: &&[u8]| matcher.matches(text, field.field.is_text());
            if let Matcher::Fuzzy(text, distance) = matcher {
                let terms = fuzzy::candidates(field.dictionary, text, distance);
                words.extend(terms.take_while(continues).filter(matches).take(limit + 1));
            } else {
                let terms = field.dictionary.with_prefix(matcher.prefix()).map(|(text, _)| text);
                words.extend(terms.take_while(continues).filter(matches).take(limit + 1));
            }
        }
        if self.deadline.has_passed() {
            return Vec::new();
        }
        if fields.len() > 1 {
            // The words of each field are in order, and the stable sort only merges such runs.
            words.sort();
            words.dedup();
        }
        words.into_iter().take(limit + 1).take_while(|_| !self.deadline.tick()).map(<[u8]>::to_vec).collect()
    }
}

/// A pattern that is prepared for testing many terms.
enum Matcher<'p> {
    Prefix(&'p [u8]),
    Suffix(&'p [u8]),
    Infix(Box<memchr::memmem::Finder<'p>>),
    Fuzzy(&'p [u8], usize),
    Wildcard(&'p [u8]),
}

impl<'p> Matcher<'p> {
    fn new(pattern: &'p Pattern) -> Matcher<'p> {
        match pattern {
            Pattern::Affix { text, open_start: true, open_end: true } => {
                Matcher::Infix(Box::new(memchr::memmem::Finder::new(text)))
            }
            Pattern::Affix { text, open_start: true, .. } => Matcher::Suffix(text),
            Pattern::Affix { text, .. } => Matcher::Prefix(text),
            Pattern::Word(text) | Pattern::Exact(text) => Matcher::Fuzzy(text, 0),
            Pattern::Fuzzy(text, distance) => Matcher::Fuzzy(text, *distance),
            Pattern::Wildcard(text) => Matcher::Wildcard(text),
        }
    }

    /// Returns the bytes that every matching term starts with.
    fn prefix(&self) -> &[u8] {
        match self {
            Matcher::Prefix(text) => text,
            Matcher::Wildcard(text) => text.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            _ => b"",
        }
    }

    fn matches(&self, term: &[u8], is_text: bool) -> bool {
        let characters = |text: &[u8]| String::from_utf8_lossy(text).chars().collect::<Vec<_>>();
        match *self {
            Matcher::Prefix(text) => term.starts_with(text),
            Matcher::Suffix(text) => term.ends_with(text),
            Matcher::Infix(ref finder) => finder.find(term).is_some(),
            Matcher::Fuzzy(text, distance) if text.len().abs_diff(term.len()) > 4 * distance => false,
            Matcher::Fuzzy(text, distance) if text.is_ascii() && term.is_ascii() => {
                is_within_edit_distance(text, term, distance)
            }
            Matcher::Fuzzy(text, distance) => is_within_edit_distance(&characters(text), &characters(term), distance),
            Matcher::Wildcard(pattern) => wildcard::matches(pattern, term, is_text),
        }
    }
}

impl<'a> TermSet<'a> {
    /// Iterates over the terms that make a document match, each as its word and its documents.
    pub(super) fn selected(&self) -> impl Iterator<Item = (&Word, &'a Postings)> {
        self.fields.iter().flat_map(move |field| {
            let (dictionary, terms) = (field.dictionary, field.terms.iter().filter(|term| term.is_selected));
            terms.map(move |term| (&self.words[term.word], dictionary.postings(term.id)))
        })
    }

    /// Returns an upper bound of the number of matching documents.
    pub(super) fn estimate(&self) -> usize {
        self.selected().map(|(_, postings)| postings.len()).sum()
    }

    /// Returns the matching documents. If `within` is given, returns only those that are in it.
    pub(super) fn select(&self, within: Option<&RoaringBitmap>, deadline: &mut Deadline) -> RoaringBitmap {
        let mut docs = RoaringBitmap::new();
        for (_, postings) in self.selected() {
            postings.add_to(&mut docs, within);
            if deadline.charge(postings.len()) {
                break;
            }
        }
        docs
    }

    /// Sets the number of documents of each word, without those in `foreign`.
    pub(super) fn count_documents(&mut self, foreign: &RoaringBitmap, deadline: &mut Deadline) {
        let mut lists = Vec::new();
        for field in &self.fields {
            lists.extend(field.terms.iter().map(|term| (term.word, field.dictionary.postings(term.id))));
        }
        lists.sort_unstable_by_key(|(word, _)| *word);
        for lists in lists.chunk_by_mut(|a, b| a.0 == b.0) {
            // The longest list is not copied. Only the documents that the others add to it are counted.
            lists.sort_by_key(|(_, postings)| postings.len());
            let Some((&(word, longest), lists)) = lists.split_last().filter(|_| !deadline.tick()) else { return };
            let word = &mut self.words[word];
            word.documents = longest.len() as u64 - if foreign.is_empty() { 0 } else { longest.count_in(foreign) };
            if !lists.is_empty() && !deadline.charge(longest.len()) {
                let mut others = RoaringBitmap::new();
                lists.iter().for_each(|(_, postings)| postings.add_to(&mut others, None));
                others -= foreign;
                word.documents += others.len() - longest.count_in(&others);
            }
        }
    }

    /// Calls `visit` with each term that the document contains, and its occurrences.
    #[inline]
    pub(super) fn for_each_in<'r>(&self, record: &'r Record, mut visit: impl FnMut(&Term, &'r [Occurrence])) {
        for FieldTerms { number, terms, .. } in &self.fields {
            let occurrences = record.occurrences(*number);
            if terms.len() <= occurrences.len() {
                for term in terms {
                    if let group @ [_, ..] = record::occurrences_of(occurrences, term.id) {
                        visit(term, group);
                    }
                }
            } else {
                for group in occurrences.chunk_by(|a, b| record::term_of(a) == record::term_of(b)) {
                    let found = terms.binary_search_by_key(&record::term_of(&group[0]), |term| term.id);
                    found.into_iter().for_each(|at| visit(&terms[at], group));
                }
            }
        }
    }

    /// Returns true if the terms belong to TEXT fields, and therefore have positions.
    pub(super) fn is_text(&self) -> bool {
        self.fields.first().is_some_and(|field| field.field.is_text())
    }
}
