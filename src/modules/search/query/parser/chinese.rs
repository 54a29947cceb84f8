//! Turns the words, phrases and patterns of a Chinese query into operands for the terms of segmented documents.
//!
//! Invariants: an operand also matches as it is written, because an index can hold documents in other languages, whose
//! text is not segmented.
//!
//! Counterpart in C Redis: `expandCn` of RediSearch.

use super::{Parsed, Parser, combine, phrase_of};
use crate::call::CmdError;
use crate::modules::search::chinese;
use crate::modules::search::query::tree::{FieldMask, Kind, Node, Pattern};
use crate::modules::search::text::Language;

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
        let (mut operands, mut written) = (Vec::new(), Some(written));
        for (_, word) in chinese::words(text) {
            self.count_operand()?;
            written.take_if(|written| *written == word);
            if self.options.keeps_stop_words || !self.definition.is_stop_word(&word) {
                let parts = chinese::parts(&word);
                let mut forms = vec![self.text(mask, Pattern::Word(word))?];
                if parts.len() > 1 {
                    parts.iter().try_for_each(|_| self.count_operand())?;
                    forms.extend(phrase_of(mask, parts.into_iter().map(Pattern::Exact)));
                }
                operands.extend(combine(forms, Kind::Or));
            }
        }
        let Some(all) = self.intersection(operands) else { return Ok(None) };
        let written = written.map(|written| self.text(mask, Pattern::Word(written))).transpose()?;
        Ok(combine(written.into_iter().chain([all]).collect(), Kind::Or))
    }

    /// Returns the terms that `text` has at consecutive positions of a document.
    fn chinese_parts(&mut self, text: &[u8]) -> Result<Vec<Vec<u8>>, CmdError> {
        let mut parts = Vec::new();
        for (_, word) in chinese::words(text) {
            for part in chinese::parts(&word) {
                self.count_operand()?;
                parts.extend((!self.definition.is_stop_word(&word)).then_some(part));
            }
        }
        Ok(parts)
    }

    /// Returns the operand for the phrase `text`. `written` are its words without segmentation.
    pub(super) fn chinese_phrase(&mut self, text: &[u8], written: Vec<Vec<u8>>, mask: FieldMask) -> Parsed {
        let parts = self.chinese_parts(text)?;
        let written = (!parts.is_empty() && parts != written).then_some(written);
        let forms = written.into_iter().chain([parts]);
        let phrases = forms.filter_map(|words| phrase_of(mask, words.into_iter().map(Pattern::Exact)));
        Ok(combine(phrases.collect(), Kind::Or))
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
                let parts = self.chinese_parts(text)?;
                let count = parts.len();
                let patterns = parts.into_iter().enumerate().filter(|(_, part)| part != text).map(|(number, text)| {
                    match (open_start && number == 0, open_end && number + 1 == count) {
                        (false, false) => Pattern::Exact(text),
                        (open_start, open_end) => Pattern::Affix { text, open_start, open_end },
                    }
                });
                phrase_of(mask, patterns)
            }
            _ => None,
        })
    }
}
