//! [`QueryWords`]: the words that a query searches for in TEXT fields, which HIGHLIGHT and SUMMARIZE look for.
//!
//! Invariants: excluded words and tags are not among them. Patterns are expanded once, so testing a word of a document
//! takes one look-up, however many patterns the query has.
//!
//! Counterpart in C Redis: the term offsets of `RSIndexResult` in RediSearch.

use std::collections::BTreeMap;

use redstart_store::call::{CmdError, CmdResult};

use super::QueryOptions;
use super::terms::Resolver;
use super::tree::{FieldMask, Kind, Node, Pattern, Proximity, Substring};
use crate::search::chinese::{self, Unigram};
use crate::search::deadline::Deadline;
use crate::search::index::Index;
use crate::search::text::STEM_MARK;

/// A longer substring is looked up in overlapping windows of this many unigrams, which bounds the look-ups per character.
const MAX_WINDOW: usize = 8;

/// The number of an operand of the query. A word shares it with its stem and its synonyms.
pub(crate) type OperandId = usize;

/// A TEXT field in which words are looked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TextField {
    /// The position among the TEXT fields of the schema.
    pub number: usize,
    pub is_stemmed: bool,
}

/// Where a word counts as a match.
#[derive(Debug)]
struct Scope {
    operand: OperandId,
    fields: FieldMask,
    /// Further fields, in which the word counts only if they are stemmed.
    stemmed_fields: FieldMask,
}

impl Scope {
    fn new(operand: OperandId) -> Scope {
        Scope { operand, fields: 0, stemmed_fields: 0 }
    }

    fn operand_in(&self, field: TextField) -> Option<OperandId> {
        let mask = self.fields | if field.is_stemmed { self.stemmed_fields } else { 0 };
        (mask >> field.number & 1 == 1).then_some(self.operand)
    }
}

#[derive(Debug, Default)]
pub(crate) struct QueryWords {
    words: BTreeMap<Vec<u8>, Scope>,
    /// The neighbours in Chinese phrases, by first and second word. They count only together, because they are often
    /// single characters that occur in unrelated words too.
    pairs: BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Scope>>,
    substrings: BTreeMap<Vec<Unigram>, Scope>,
    operands: usize,
}

/// Returns the fields and the text of a node that is one Chinese word.
fn chinese_word(node: &Node) -> Option<(FieldMask, &Vec<u8>)> {
    match &node.kind {
        Kind::Text(mask, Pattern::Exact(word)) if chinese::has_han(word) => Some((*mask, word)),
        _ => None,
    }
}

impl QueryWords {
    /// Parses a query and collects its words. If the deadline passes, the result lacks some of them.
    pub(crate) fn of(
        index: &Index,
        text: &[u8],
        options: &QueryOptions<'_>,
        deadline: &mut Deadline,
    ) -> Result<QueryWords, CmdError> {
        let (query, mut words) = (super::parse(text, &index.definition, options)?, QueryWords::default());
        words.add(&query.root, &mut Resolver::new(index, options, deadline))?;
        Ok(words)
    }

    fn add(&mut self, node: &Node, resolver: &mut Resolver<'_, '_>) -> CmdResult {
        match &node.kind {
            _ if resolver.deadline.tick() => Ok(()),
            Kind::Text(mask, pattern) => self.add_pattern(*mask, pattern, resolver),
            Kind::And(nodes, Proximity::PHRASE) => self.add_phrase(nodes, resolver),
            Kind::And(nodes, _) | Kind::Or(nodes) => nodes.iter().try_for_each(|node| self.add(node, resolver)),
            Kind::Optional(node) => self.add(node, resolver),
            Kind::Fallback(node, substrings) => {
                self.add(node, resolver)?;
                substrings.iter().for_each(|substring| self.add_substring(substring));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_pattern(&mut self, mask: FieldMask, pattern: &Pattern, resolver: &mut Resolver<'_, '_>) -> CmdResult {
        let words = match pattern {
            Pattern::Word(word) => resolver.expand_word(word),
            _ => resolver.text(mask, pattern)?.words.into_iter().map(|word| (word.text, false)).collect(),
        };
        self.operands += 1;
        for (word, needs_stemming) in words.into_iter().take_while(|_| !resolver.deadline.tick()) {
            let scope = self.words.entry(word).or_insert(Scope::new(self.operands));
            *(if needs_stemming { &mut scope.stemmed_fields } else { &mut scope.fields }) |= mask;
        }
        Ok(())
    }

    fn add_phrase(&mut self, nodes: &[Node], resolver: &mut Resolver<'_, '_>) -> CmdResult {
        let mut ends_pair = false;
        for (at, node) in nodes.iter().enumerate() {
            let pair = chinese_word(node).zip(nodes.get(at + 1).and_then(chinese_word));
            if let Some(((mask, first), (_, second))) = pair {
                self.operands += 1;
                let seconds = self.pairs.entry(first.clone()).or_default();
                seconds.entry(second.clone()).or_insert(Scope::new(self.operands)).fields |= mask;
            } else if !ends_pair {
                self.add(node, resolver)?;
            }
            ends_pair = pair.is_some();
        }
        Ok(())
    }

    fn add_substring(&mut self, substring: &Substring) {
        let unigrams: Vec<_> = substring.unigrams().map(|(unigram, _)| unigram).collect();
        for window in unigrams.windows(unigrams.len().min(MAX_WINDOW)) {
            self.substrings.entry(window.to_vec()).or_insert(Scope::new(self.operands)).fields |= substring.fields;
        }
    }

    pub(crate) fn has_substrings(&self) -> bool {
        !self.substrings.is_empty()
    }

    /// Returns the length and the operand of the longest substring that `unigrams` start with.
    pub(crate) fn find_substring(&self, unigrams: &[Unigram], field: TextField) -> Option<(usize, OperandId)> {
        let find = |len: usize| Some((len, self.substrings.get(&unigrams[..len])?.operand_in(field)?));
        (1..=unigrams.len().min(MAX_WINDOW)).rev().find_map(find)
    }

    /// Returns true if the query can match a word by its stem.
    pub(crate) fn has_stems(&self) -> bool {
        self.words.last_key_value().is_some_and(|(word, _)| word.first() == Some(&STEM_MARK))
    }

    /// Returns the operand that matches a word, or a stem with its mark.
    pub(crate) fn find(&self, term: &[u8], field: TextField) -> Option<OperandId> {
        self.words.get(term)?.operand_in(field)
    }

    /// Returns the operand that matches two adjacent Chinese words.
    pub(crate) fn find_pair(&self, first: &[u8], second: &[u8], field: TextField) -> Option<OperandId> {
        self.pairs.get(first)?.get(second)?.operand_in(field)
    }
}
