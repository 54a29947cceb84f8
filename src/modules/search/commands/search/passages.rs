//! Finds the words of a query in a text, and writes the text with tags around them, or only the passages that have them.
//!
//! Invariants: the text is split into the same words as for the index. Time and memory are linear in the text. Valid
//! UTF-8 is cut only between characters.
//!
//! Counterpart in C Redis: `fragmenter.c` of RediSearch.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use redstart_store::call::CmdResult;

use super::allowance::Allowance;
use crate::search::chinese;
use crate::search::query::{OperandId, QueryWords, TextField};
use crate::search::schema::Definition;
use crate::search::text::{self, Language, MIN_STEMMED_BYTES};

/// The bytes that one word of LEN stands for. With this value, passages are as long as those of RediSearch.
const BYTES_PER_WORD: usize = 6;
/// A match belongs to the passage of the previous one if it is at most this many words further on.
const MAX_MATCH_DISTANCE: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Tags<'a> {
    pub open: &'a [u8],
    pub close: &'a [u8],
}

impl Default for Tags<'_> {
    fn default() -> Self {
        Tags { open: b"<b>", close: b"</b>" }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Summary<'a> {
    pub passages: usize,
    /// The words of a passage that are not matches.
    pub context_words: usize,
    /// Follows each passage.
    pub separator: &'a [u8],
}

impl Default for Summary<'_> {
    fn default() -> Self {
        Summary { passages: 3, context_words: 20, separator: b"... " }
    }
}

/// Collects a rewritten text.
pub(super) struct Output<'a> {
    pub bytes: Vec<u8>,
    pub allowance: &'a mut Allowance,
}

impl Output<'_> {
    fn push_text(&mut self, text: &[u8], joins_spaces: bool) {
        if !joins_spaces {
            return self.bytes.extend_from_slice(text);
        }
        for run in text.chunk_by(|left, right| left.is_ascii_whitespace() && right.is_ascii_whitespace()) {
            self.bytes.push(if run[0].is_ascii_whitespace() { b' ' } else { run[0] });
        }
    }
}

/// Bytes of the text that match the query.
struct Mark {
    bytes: Range<usize>,
    /// The numbers of the words that contain the bytes.
    words: Range<usize>,
    operand: OperandId,
}

/// Consecutive marks that are close to each other.
struct Passage<'t> {
    marks: &'t [Mark],
    /// The number of different operands that they match.
    variety: usize,
}

impl Passage<'_> {
    fn bytes(&self) -> Range<usize> {
        self.marks[0].bytes.start..self.marks[self.marks.len() - 1].bytes.end
    }

    /// Returns the number of words between the marks.
    fn other_words(&self) -> usize {
        self.marks.windows(2).map(|pair| pair[1].words.start.saturating_sub(pair[0].words.end)).sum()
    }
}

/// Iterates over the bytes that the words of [`text::for_each_word`] take in `text`.
fn word_places(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    // The length of the word byte or the escaped byte at a position, if there is one.
    let unit_len = |at: usize| match text[at..] {
        [b'\\', byte, ..] if text::is_escapable(byte) => Some(2),
        [byte, ..] if text::is_word_byte(byte) => Some(1),
        _ => None,
    };
    std::iter::from_fn(move || {
        let start = (end..text.len()).find(|at| unit_len(*at).is_some())?;
        end = start;
        while let Some(len) = unit_len(end) {
            end += len;
        }
        Some(start..end)
    })
}

/// A text with the places of its words and of its matches.
pub(super) struct MarkedText<'t> {
    text: &'t [u8],
    language: Language,
    words: Vec<Range<usize>>,
    /// In the order of the text. They neither overlap nor touch.
    marks: Vec<Mark>,
}

impl<'t> MarkedText<'t> {
    /// Analyses `text`. `searched` has the words to mark, and the field that the text belongs to.
    pub(super) fn new(
        text: &'t [u8],
        language: Language,
        definition: &Definition,
        searched: Option<(&QueryWords, TextField)>,
    ) -> MarkedText<'t> {
        let mut marked = MarkedText { text, language, words: Vec::new(), marks: Vec::new() };
        if language == Language::CHINESE {
            marked.read_chinese(definition, searched);
        } else {
            marked.read_spaced(definition, searched);
        }
        marked
    }

    fn read_spaced(&mut self, definition: &Definition, searched: Option<(&QueryWords, TextField)>) {
        let (text, language) = (self.text, self.language);
        let mut previous: Option<Range<usize>> = None;
        for (number, place) in word_places(text).enumerate() {
            self.words.push(place.clone());
            let Some((query, field)) = searched else { continue };
            text::for_each_word(&text[place.clone()], |word| {
                let is_stemmed = field.is_stemmed && word.len() >= MIN_STEMMED_BYTES;
                let stem = || (is_stemmed && query.has_stems()).then(|| language.marked_stem(word))?;
                if !definition.is_stop_word(word) {
                    let pair = self.mark_first_of_pair(previous.replace(place.clone()), word, (query, field));
                    let operand = pair.or_else(|| query.find(word, field)).or_else(|| query.find(&stem()?, field));
                    self.mark(place.clone(), number, operand);
                }
            });
        }
    }

    fn read_chinese(&mut self, definition: &Definition, searched: Option<(&QueryWords, TextField)>) {
        let text = self.text;
        let mut previous: Option<Range<usize>> = None;
        let (mut unigrams, mut unigram_places) = (Vec::new(), Vec::new());
        for (number, (place, word)) in chinese::words(text).enumerate() {
            self.words.push(place.clone());
            let needs_unigrams = searched.is_some_and(|(query, _)| query.has_substrings());
            if needs_unigrams && (!definition.is_stop_word(&word) || chinese::is_single_letter(&word)) {
                // The bytes come from the original word, whose length can differ from that of the normalized one.
                for ((_, unigram), (range, _)) in chinese::unigrams(&word).zip(chinese::unigrams(&text[place.clone()]))
                {
                    unigrams.push(unigram);
                    unigram_places.push(place.start + range.start..place.start + range.end);
                }
            }
            let Some((query, field)) = searched.filter(|_| !definition.is_stop_word(&word)) else { continue };
            chinese::for_each_term(&word, |range, is_part| {
                // Normalization can change the length of a word, but not of one that has several terms.
                let is_whole = range.len() == word.len();
                let bytes = if is_whole { place.clone() } else { place.start + range.start..place.start + range.end };
                let first = if is_part { previous.replace(bytes.clone()) } else { None };
                let term = &word[range];
                let pair = self.mark_first_of_pair(first, term, (query, field));
                self.mark(bytes, number, pair.or_else(|| query.find(term, field)));
            });
        }
        let Some((query, field)) = searched else { return };
        let simplified = chinese::simplified_words(text).into_iter();
        let mut found: Vec<_> =
            simplified.filter_map(|(bytes, word)| Some((bytes, query.find(&word, field)?))).collect();
        for start in 0..unigrams.len() {
            if let Some((len, operand)) = query.find_substring(&unigrams[start..], field) {
                found.extend(unigram_places[start..start + len].iter().map(|bytes| (bytes.clone(), operand)));
            }
        }
        self.merge_marks(found);
    }

    /// Adds marks that are in any order, and that can span several words.
    fn merge_marks(&mut self, found: Vec<(Range<usize>, OperandId)>) {
        let mut marks = std::mem::take(&mut self.marks);
        for (bytes, operand) in found {
            let first = self.words.partition_point(|word| word.end <= bytes.start);
            let end = self.words.partition_point(|word| word.start < bytes.end);
            marks.push(Mark { bytes, words: first..end, operand });
        }
        marks.sort_by_key(|mark| mark.bytes.start);
        marks.into_iter().for_each(|mark| self.push_mark(mark));
    }

    /// Marks the bytes `first` if a phrase has them before `second`, and in that case returns the operand.
    fn mark_first_of_pair(
        &mut self,
        first: Option<Range<usize>>,
        second: &[u8],
        (query, field): (&QueryWords, TextField),
    ) -> Option<OperandId> {
        let first = first?;
        let operand = query.find_pair(&self.text[first.clone()], second, field)?;
        let word = self.words.iter().rposition(|word| word.start <= first.start)?;
        self.mark(first, word, Some(operand));
        Some(operand)
    }

    /// Marks bytes of the word with this number if they match an operand.
    fn mark(&mut self, bytes: Range<usize>, word: usize, operand: Option<OperandId>) {
        let Some(operand) = operand else { return };
        self.push_mark(Mark { bytes, words: word..word + 1, operand });
    }

    /// Appends a mark, and joins it with those that it overlaps or touches.
    fn push_mark(&mut self, mut mark: Mark) {
        let span = |left: &Range<usize>, right: &Range<usize>| left.start.min(right.start)..left.end.max(right.end);
        while let Some(last) = self.marks.pop_if(|last| mark.bytes.start <= last.bytes.end) {
            mark = Mark { bytes: span(&last.bytes, &mark.bytes), words: span(&last.words, &mark.words), ..last };
        }
        self.marks.push(mark);
    }

    /// Writes the whole text.
    pub(super) fn highlight(&self, tags: Option<Tags<'_>>, output: &mut Output<'_>) -> CmdResult {
        self.write(0..self.text.len(), tags, false, output)
    }

    /// Writes the bytes `range` of the text, with tags around the marks that it contains.
    fn write(
        &self,
        range: Range<usize>,
        tags: Option<Tags<'_>>,
        joins_spaces: bool,
        output: &mut Output<'_>,
    ) -> CmdResult {
        let mut written = range.start;
        if let Some(Tags { open, close }) = tags {
            let first = self.marks.partition_point(|mark| mark.bytes.start < range.start);
            let marks = self.marks[first..].iter().take_while(|mark| mark.bytes.end <= range.end);
            output.allowance.add_markup(marks.clone().count().saturating_mul(open.len() + close.len()))?;
            for Mark { bytes, .. } in marks {
                output.push_text(&self.text[written..bytes.start], joins_spaces);
                [open, &self.text[bytes.clone()], close].iter().for_each(|part| output.push_text(part, false));
                written = bytes.end;
            }
        }
        output.push_text(&self.text[written..range.end], joins_spaces);
        Ok(())
    }

    /// Returns the `count` passages that match the most operands, in the order of the text.
    fn best_passages(&self, count: usize) -> Vec<Passage<'_>> {
        let groups = self.marks.chunk_by(|left, right| right.words.start < left.words.end + MAX_MATCH_DISTANCE);
        let variety = |marks: &[Mark]| marks.iter().map(|mark| mark.operand).collect::<BTreeSet<_>>().len();
        let mut passages: Vec<_> = groups.map(|marks| Passage { marks, variety: variety(marks) }).collect();
        if count < passages.len() {
            passages.select_nth_unstable_by_key(count, |passage| (Reverse(passage.variety), passage.bytes().start));
            passages.truncate(count);
            passages.sort_unstable_by_key(|passage| passage.bytes().start);
        }
        passages
    }

    /// Returns the end of the last word that ends at or before `limit`, or 0 if there is none.
    fn word_end_before(&self, limit: usize) -> usize {
        self.words[..self.words.partition_point(|word| word.end <= limit)].last().map_or(0, |word| word.end)
    }

    /// Extends `core` by the whole words within `margin` bytes of each side, but not beyond `bounds`.
    fn with_context(&self, core: Range<usize>, margin: usize, bounds: Range<usize>) -> Range<usize> {
        let earliest = core.start.saturating_sub(margin).max(bounds.start);
        let first = self.words.get(self.words.partition_point(|word| word.start < earliest));
        let start = first.map_or(core.start, |word| word.start.min(core.start));
        // As in RediSearch, whose clients test for it, a word of the context must be followed by a separator.
        let last_end = self.text.len() - usize::from(self.language != Language::CHINESE);
        let end = self.word_end_before(core.end.saturating_add(margin).min(bounds.end).min(last_end));
        let keeps_separator = margin > 0 && core.end < bounds.end && !text::is_word_byte(self.text[core.end]);
        start..end.max(core.end + usize::from(keeps_separator))
    }

    /// Writes the best passages, or the start of a text without matches. A run of white space becomes one space.
    pub(super) fn summarize(&self, summary: Summary<'_>, tags: Option<Tags<'_>>, output: &mut Output<'_>) -> CmdResult {
        if self.marks.is_empty() {
            let words = summary.passages.saturating_mul(summary.context_words).saturating_add(1);
            let len = words.saturating_mul(BYTES_PER_WORD);
            let end = if len < self.text.len() { self.word_end_before(len) } else { self.text.len() };
            return self.write(0..end, None, true, output);
        }
        let (passages, mut written) = (self.best_passages(summary.passages), 0);
        output.allowance.add_markup(passages.len().saturating_mul(summary.separator.len()))?;
        for (at, passage) in passages.iter().enumerate() {
            let next = passages.get(at + 1).map_or(self.text.len(), |next| next.bytes().start);
            let words_per_side = summary.context_words.saturating_sub(passage.other_words()) / 2;
            let range =
                self.with_context(passage.bytes(), words_per_side.saturating_mul(BYTES_PER_WORD), written..next);
            written = range.end;
            self.write(range, tags, true, output)?;
            output.push_text(summary.separator, false);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_word_places_are_those_of_the_indexed_words() {
        let whole = "Up-hill, a\\-b \\\\ snake_case c\\d\nÄRGER\\".as_bytes();
        for text in (0..whole.len()).flat_map(|cut| [&whole[..cut], &whole[cut..]]) {
            let (mut indexed, mut placed) = (Vec::new(), Vec::new());
            text::for_each_word(text, |word| indexed.push(word.to_vec()));
            word_places(text).for_each(|place| text::for_each_word(&text[place], |word| placed.push(word.to_vec())));
            assert_eq!(placed, indexed);
        }
    }
}
