//! Turns the words, phrases and patterns of a Chinese query into operands for the terms of segmented documents.
//!
//! Invariants: an operand also matches as it is written, because an index can hold documents in other languages, whose
//! text is not segmented.
//!
//! Counterpart in C Redis: `expandCn` of RediSearch.

use std::ops::Range;

use redstart_store::call::CmdError;

use super::{Parsed, Parser, combine, open_words, phrase_of};
use crate::search::chinese;
use crate::search::query::tree::{FieldMask, Kind, Node, Pattern, Substring};
use crate::search::text::Language;

/// The weight of a substring, which is so low that every match of whole words ranks higher.
const PARTIAL_WEIGHT: f64 = 1e-6;
/// The weight of a substring that stands for a whole word, such as a synonym.
const WORD_WEIGHT: f64 = 1.0;
/// The most words that a synonym can be segmented into and still be recognized inside a longer text.
const MAX_SYNONYM_WORDS: usize = 8;
/// A look-up reads all synonyms of the index, and the timeout does not interrupt parsing.
const MAX_SYNONYM_LOOKUPS: usize = 256;

/// Returns the operand that matches `node` or else one of the substrings.
pub(super) fn with_fallback(node: Option<Node>, substrings: Vec<Substring>) -> Option<Node> {
    if substrings.is_empty() {
        return node;
    }
    Some(Kind::Fallback(Box::new(node.unwrap_or(Kind::Nothing.into())), substrings).into())
}

/// Returns true if the word at position `at` is also searched inside the words of documents. Adjacent single characters
/// are not: they are usually a word that the dictionary lacks, and each occurs in many unrelated words.
fn matches_inside_words(words: &[Vec<u8>], places: &[Range<usize>], at: usize) -> bool {
    let is_character = |word: &Vec<u8>| chinese::has_han(word) && chinese::unigrams(word).nth(1).is_none();
    if !is_character(&words[at]) {
        return !chinese::has_han(&words[at]) || chinese::simplified(&words[at]).is_some();
    }
    let joins_previous = at > 0 && is_character(&words[at - 1]) && places[at - 1].end == places[at].start;
    let joins_next = words.get(at + 1).is_some_and(is_character) && places[at].end == places[at + 1].start;
    !joins_previous && !joins_next
}

impl Parser<'_> {
    /// Returns true if `text` must be segmented, which requires an index that can hold Chinese documents. Without
    /// LANGUAGE, Chinese characters are segmented in any such index.
    pub(super) fn is_chinese(&self, text: &[u8]) -> bool {
        self.definition.can_hold_chinese()
            && match self.options.language {
                Some(language) => language == Language::CHINESE,
                None => self.definition.language == Language::CHINESE || chinese::has_han(text),
            }
    }

    /// Returns the operand that needs all words of `text`, in any order. `written` is the whole text as one word.
    pub(super) fn chinese_words(&mut self, text: &[u8], written: Vec<u8>, mask: FieldMask) -> Parsed {
        let (mut places, mut words) = (Vec::new(), Vec::new());
        for (place, word) in chinese::words(text) {
            self.count_operand()?;
            places.push(place);
            words.push(word);
        }
        let mut operands = Vec::new();
        for (at, mut substrings) in self.inner_synonyms(&words, mask)?.into_iter().enumerate() {
            if self.options.keeps_stop_words || !self.definition.is_stop_word(&words[at]) {
                if matches_inside_words(&words, &places, at) {
                    substrings.extend(self.substring(&text[places[at].clone()], mask, PARTIAL_WEIGHT)?);
                }
                operands.extend(with_fallback(self.chinese_word(&words[at], mask)?, substrings));
            }
        }
        let Some(all) = self.intersection(operands) else { return Ok(None) };
        let (mut forms, mut substrings) = (vec![all], Vec::new());
        if !words.contains(&written) {
            forms.insert(0, Kind::Text(mask, Pattern::Word(written.clone())).into());
        }
        if words.len() > 1 {
            substrings = self.synonyms(&written, false, mask)?;
            if substrings.is_empty() {
                substrings = self.synonyms(&words.concat(), false, mask)?;
            }
            if self.has_stop_letter(text) {
                // As an alternative, the substring adds to the score of the documents that have the letter.
                forms.extend(with_fallback(None, Vec::from_iter(self.substring(text, mask, WORD_WEIGHT)?)));
            } else {
                substrings.extend(self.substring(text, mask, PARTIAL_WEIGHT)?);
            }
        }
        Ok(with_fallback(combine(forms, Kind::Or), substrings))
    }

    /// Returns the operand that matches a word or the phrase of its parts.
    fn chinese_word(&mut self, word: &[u8], mask: FieldMask) -> Parsed {
        let parts = chinese::parts(word);
        let mut forms = vec![Kind::Text(mask, Pattern::Word(word.to_vec())).into()];
        if parts.len() > 1 {
            parts.iter().try_for_each(|_| self.count_operand())?;
            forms.extend(phrase_of(mask, parts.into_iter().map(Pattern::Exact)));
        }
        Ok(combine(forms, Kind::Or))
    }

    /// Returns the substring for `text`, or `None` if it has only stop words.
    fn substring(&mut self, text: &[u8], fields: FieldMask, weight: f64) -> Result<Option<Substring>, CmdError> {
        let mut words = Vec::new();
        for (_, word) in chinese::words(text) {
            if !self.definition.is_stop_word(&word) || chinese::is_single_letter(&word) {
                chinese::unigrams(&word).try_for_each(|_| self.count_operand())?;
                words.push(word);
            }
        }
        let has_content = words.iter().any(|word| !self.definition.is_stop_word(word));
        Ok(has_content.then_some(Substring { fields, words, weight }))
    }

    /// Returns true if `text` has Chinese characters and a stop word of one letter.
    fn has_stop_letter(&self, text: &[u8]) -> bool {
        let is_stop_letter = |word: &[u8]| chinese::is_single_letter(word) && self.definition.is_stop_word(word);
        chinese::has_han(text) && chinese::words(text).any(|(_, word)| is_stop_letter(&word))
    }

    /// Returns the synonyms of `text` as substrings. If `text` is one word, omits those that its term is expanded to.
    fn synonyms(&mut self, text: &[u8], is_one_word: bool, mask: FieldMask) -> Result<Vec<Substring>, CmdError> {
        let (definition, mut substrings) = (self.definition, Vec::new());
        if self.options.is_verbatim || !definition.synonyms.contains_key(text) {
            return Ok(substrings);
        } else if self.synonym_lookups == MAX_SYNONYM_LOOKUPS {
            return Err(CmdError::text(format!(
                "More than {MAX_SYNONYM_LOOKUPS} words of the query have synonyms. Shorten it, or add VERBATIM"
            )));
        }
        self.synonym_lookups += 1;
        for synonym in definition.synonyms_of(text) {
            self.count_bytes(synonym.len())?;
            let is_term = chinese::words(synonym).next().is_some_and(|(_, word)| word == *synonym);
            if !(is_one_word && is_term) {
                substrings.extend(self.substring(synonym, mask, WORD_WEIGHT)?);
            }
        }
        Ok(substrings)
    }

    /// Returns for each word its synonyms, and those of the runs of words around it that are shorter than the text.
    fn inner_synonyms(&mut self, words: &[Vec<u8>], mask: FieldMask) -> Result<Vec<Vec<Substring>>, CmdError> {
        let mut synonyms = vec![Vec::new(); words.len()];
        if self.definition.synonyms.is_empty() {
            return Ok(synonyms);
        }
        for len in 1..=words.len().saturating_sub(1).clamp(1, MAX_SYNONYM_WORDS) {
            for (start, run) in words.windows(len).enumerate() {
                let found = self.synonyms(&run.concat(), len == 1, mask)?;
                synonyms[start..start + len].iter_mut().for_each(|synonyms| synonyms.extend_from_slice(&found));
            }
        }
        Ok(synonyms)
    }

    /// Returns the terms that `text` has at consecutive positions of a document, each with true if its word is a stop word.
    fn chinese_parts(&mut self, text: &[u8]) -> Result<Vec<(Vec<u8>, bool)>, CmdError> {
        let mut parts = Vec::new();
        for (_, word) in chinese::words(text) {
            for part in chinese::parts(&word) {
                self.count_operand()?;
                parts.push((part, self.definition.is_stop_word(&word)));
            }
        }
        Ok(parts)
    }

    /// Returns the operand for the phrase `text`. `written` are its words without segmentation.
    pub(super) fn chinese_phrase(&mut self, text: &[u8], written: Vec<Vec<u8>>, mask: FieldMask) -> Parsed {
        if self.has_stop_letter(text) {
            // The phrase of the parts would ignore the letter.
            let substring = self.substring(text, mask, WORD_WEIGHT)?;
            return Ok(with_fallback(
                phrase_of(mask, written.into_iter().map(Pattern::Exact)),
                Vec::from_iter(substring),
            ));
        }
        let parts = self.chinese_parts(text)?.into_iter().filter(|(_, is_stop_word)| !is_stop_word);
        let parts: Vec<_> = parts.map(|(part, _)| part).collect();
        let written = (!parts.is_empty() && parts != written).then_some(written);
        let forms = written.into_iter().chain([parts]);
        let phrases = forms.filter_map(|words| phrase_of(mask, words.into_iter().map(Pattern::Exact)));
        let substring = self.substring(text, mask, PARTIAL_WEIGHT)?;
        Ok(with_fallback(combine(phrases.collect(), Kind::Or), Vec::from_iter(substring)))
    }

    /// Returns the substring for an infix, or for another affix of several words, if it has Chinese characters.
    pub(super) fn affix_substring(
        &mut self,
        pattern: &Pattern,
        mask: FieldMask,
    ) -> Result<Option<Substring>, CmdError> {
        let Pattern::Affix { ref text, open_start, open_end } = *pattern else { return Ok(None) };
        if !self.is_chinese(text) || !chinese::has_han(text) || text.len() < self.options.min_affix {
            return Ok(None);
        }
        // The substring would omit an open stop word, which stands for longer words.
        let omits_open_word = chinese::words(text).any(|(place, word)| {
            let is_open = open_start && place.start == 0 || open_end && place.end == text.len();
            is_open && self.definition.is_stop_word(&word) && !chinese::is_single_letter(&word)
        });
        let substring = if omits_open_word { None } else { self.substring(text, mask, PARTIAL_WEIGHT)? };
        Ok(substring.filter(|substring| open_start && open_end || substring.words.len() > 1))
    }

    /// Returns another operand for an affix, a fuzzy word or a wildcard pattern, unless the pattern needs none. An affix
    /// of several words becomes a phrase whose outer words are open.
    pub(super) fn chinese_pattern(&mut self, pattern: &Pattern, mask: FieldMask) -> Parsed {
        let changed = |text: &[u8]| Some(chinese::normalized(text)).filter(|normalized| normalized != text);
        let node = |pattern| Node::from(Kind::Text(mask, pattern));
        Ok(match *pattern {
            Pattern::Fuzzy(ref text, distance) if self.is_chinese(text) => {
                changed(text).map(|text| node(Pattern::Fuzzy(text, distance)))
            }
            Pattern::Wildcard(ref text) if self.is_chinese(text) => changed(text).map(Pattern::Wildcard).map(node),
            Pattern::Affix { ref text, open_start, open_end } if !text.is_ascii() && self.is_chinese(text) => {
                let mut parts = self.chinese_parts(text)?;
                parts.retain(|(part, _)| part != text);
                let open_start = open_start && chinese::words(text).next().is_some_and(|(place, _)| place.start == 0);
                let open_end =
                    open_end && chinese::words(text).last().is_some_and(|(place, _)| place.end == text.len());
                phrase_of(mask, open_words(parts, open_start, open_end))
            }
            _ => None,
        })
    }
}
