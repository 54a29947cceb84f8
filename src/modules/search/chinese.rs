//! Word segmentation for Chinese, which is written without spaces.
//!
//! The crate jieba-rs cuts a run of Chinese characters into the most probable sequence of *words* of its dictionary. A
//! compound word consists of *parts*, which take one position each, so that a phrase can start or end inside it.
//!
//! Invariants: documents and queries use the same functions. Only Chinese characters need the dictionary. Text need not
//! be valid UTF-8.
//!
//! Counterpart in C Redis: `tokenize_cn.c` of RediSearch.

mod simplified;
mod unigrams;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::LazyLock;

use jieba_rs::Jieba;

pub(super) use self::simplified::simplified;
pub(super) use self::unigrams::{Unigram, is_plain_unigram, unigrams};
use super::text::{fold_case, is_escapable, is_word_byte};

/// The most characters that are segmented at once. It bounds the memory for a text without punctuation.
const MAX_RUN: usize = 1024;
/// The distance between a full-width letter or digit and its ASCII form.
const FULL_WIDTH_OFFSET: u32 = 0xfee0;

/// A use waits if another thread is loading the dictionary, and loads it if none has.
static DICTIONARY: LazyLock<Jieba> = LazyLock::new(Jieba::new);

/// Returns when the dictionary is loaded.
pub(super) fn load_dictionary() {
    simplified::load_table();
    LazyLock::force(&DICTIONARY);
}

/// The bytes that a word takes in the text, and its normalized form.
type Word = (Range<usize>, Vec<u8>);

/// A character of a text, normalized except for its case.
enum Unit {
    Han(char),
    /// A letter or a digit of another script.
    Letter(char),
    /// A byte that is escaped or not valid UTF-8. It counts as a letter.
    Byte(u8),
    Separator,
}

fn is_han(character: char) -> bool {
    matches!(character, '\u{3007}' | '\u{3400}'..='\u{4dbf}' | '\u{4e00}'..='\u{9fff}' | '\u{f900}'..='\u{faff}')
        || matches!(character, '\u{20000}'..='\u{3ffff}')
}

/// Returns true if `text` contains a Chinese character.
pub(super) fn has_han(text: &[u8]) -> bool {
    text.utf8_chunks().any(|chunk| chunk.valid().chars().any(is_han))
}

fn normalize(character: char) -> char {
    match character {
        '０'..='９' | 'Ａ'..='Ｚ' | 'ａ'..='ｚ' => char::from((u32::from(character) - FULL_WIDTH_OFFSET) as u8),
        _ => character,
    }
}

/// Returns `text` with ASCII for full-width letters and digits.
pub(super) fn normalized(text: &[u8]) -> Vec<u8> {
    let convert = |text: &str| text.chars().map(normalize).collect::<String>().into_bytes();
    std::str::from_utf8(text).map_or_else(|_| text.to_vec(), convert)
}

/// Returns the character at the start of `text`, if it is valid UTF-8.
#[inline]
fn first_character(text: &[u8]) -> Option<char> {
    match *text {
        // Nearly all Chinese characters have this form, which needs no further validation.
        [first @ 0xe1..=0xec, second @ 0x80..=0xbf, third @ 0x80..=0xbf, ..] => {
            char::from_u32(u32::from(first & 0x0f) << 12 | u32::from(second & 0x3f) << 6 | u32::from(third & 0x3f))
        }
        _ => text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next(),
    }
}

/// Returns the unit at the start of `text`, and its length in bytes.
fn first_unit(text: &[u8]) -> Option<(Unit, usize)> {
    Some(match *text {
        [] => return None,
        // An escaped Chinese character would be left out of the segmentation.
        [b'\\', byte, ..] if is_escapable(byte) && !first_character(&text[1..]).is_some_and(is_han) => {
            (Unit::Byte(byte), 2)
        }
        [byte, ..] if !is_word_byte(byte) => (Unit::Separator, 1),
        [byte, ..] if byte.is_ascii() => (Unit::Letter(byte.into()), 1),
        [byte, ..] => match first_character(text) {
            Some(character) if is_han(character) => (Unit::Han(character), character.len_utf8()),
            Some(character) if character.is_alphanumeric() => {
                (Unit::Letter(normalize(character)), character.len_utf8())
            }
            Some(character) => (Unit::Separator, character.len_utf8()),
            None => (Unit::Byte(byte), 1),
        },
    })
}

struct Words<'a> {
    text: &'a [u8],
    /// The end of the last word that was found.
    offset: usize,
    found: VecDeque<Word>,
}

impl Words<'_> {
    fn read_han(&mut self) {
        let (mut run, mut count) = (String::new(), 0);
        while count < MAX_RUN
            && let Some((Unit::Han(character), _)) = first_unit(&self.text[self.offset + run.len()..])
        {
            run.push(character);
            count += 1;
        }
        // Unknown words are not guessed, because a guess depends on the context and would differ in a query.
        let mut words = DICTIONARY.cut(&run, false);
        if count == MAX_RUN {
            // The limit may have cut a word, so the last words are segmented again with the text that follows.
            words.truncate(words.len() - words.len() / 16);
        }
        for token in words {
            let start = self.offset;
            self.offset += token.word.len();
            self.found.push_back((start..self.offset, token.word.into()));
        }
    }

    fn read_letters(&mut self) {
        let (start, mut word) = (self.offset, Vec::new());
        while let Some((unit, len)) = first_unit(&self.text[self.offset..]) {
            match unit {
                Unit::Letter(character) => word.extend(character.encode_utf8(&mut [0; 4]).bytes()),
                Unit::Byte(byte) => word.push(byte),
                Unit::Han(_) | Unit::Separator => break,
            }
            self.offset += len;
        }
        fold_case(&mut word);
        self.found.push_back((start..self.offset, word));
    }
}

impl Iterator for Words<'_> {
    type Item = Word;

    fn next(&mut self) -> Option<Word> {
        while self.found.is_empty() {
            match first_unit(&self.text[self.offset..])? {
                (Unit::Han(_), _) => self.read_han(),
                (Unit::Letter(_) | Unit::Byte(_), _) => self.read_letters(),
                (Unit::Separator, len) => self.offset += len,
            }
        }
        self.found.pop_front()
    }
}

/// Iterates over the words of `text`, normalized and in lower case, each with its bytes in `text`. A backslash makes the
/// next ASCII character a letter.
pub(super) fn words(text: &[u8]) -> impl Iterator<Item = Word> {
    Words { text, offset: 0, found: VecDeque::new() }
}

/// Chooses the parts of `compound` among the `inner` words. Of two that overlap, the shorter or else the more frequent
/// one is chosen.
fn choose_parts(compound: &str, inner: &[Range<usize>]) -> Vec<Range<usize>> {
    let (mut candidates, mut parts) = (inner.to_vec(), Vec::<Range<usize>>::new());
    candidates.sort_by_cached_key(|word| (word.len(), Reverse(DICTIONARY.suggest_freq(&compound[word.clone()]))));
    let characters = compound.char_indices().map(|(start, character)| start..start + character.len_utf8());
    for candidate in candidates.into_iter().chain(characters) {
        if parts.iter().all(|part| part.end <= candidate.start || candidate.end <= part.start) {
            parts.push(candidate);
        }
    }
    parts.sort_by_key(|part| part.start);
    parts
}

/// Calls `visit` with the terms under which one of the [`words`] is indexed, as ranges of its bytes. Each part comes
/// with true, and is followed by the other words of several characters that start in it, such as the whole word.
///
/// Normalization does not change Chinese characters, so a range of them also applies to the original text.
pub(super) fn for_each_term(word: &[u8], mut visit: impl FnMut(Range<usize>, bool)) {
    let is_compound = |word: &&str| word.chars().nth(2).is_some_and(is_han);
    let Some(text) = std::str::from_utf8(word).ok().filter(is_compound) else { return visit(0..word.len(), true) };
    let tokens = DICTIONARY.cut_all(text).into_iter().filter(|token| token.end - token.start > 1);
    let inner: Vec<_> = tokens.map(|token| token.byte_start..token.byte_end).collect();
    for part in choose_parts(text, &inner) {
        visit(part.clone(), true);
        for other in inner.iter().filter(|other| part.contains(&other.start) && **other != part) {
            visit(other.clone(), false);
        }
    }
}

/// Returns the parts of one of the [`words`]. Most words are their only part.
pub(super) fn parts(word: &[u8]) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    for_each_term(word, |range, is_part| parts.extend(is_part.then(|| word[range].to_vec())));
    parts
}

/// Returns the simplified forms of the words of several characters that `text` has in traditional characters, each with
/// its bytes in `text`, in the order of their starts. The dictionary lacks most of the traditional forms.
pub(super) fn simplified_words(text: &[u8]) -> Vec<Word> {
    let mut found = Vec::new();
    for (place, word) in words(&simplified(text).unwrap_or_default()).filter(|(_, word)| has_han(word)) {
        for_each_term(&word, |range, _| {
            let bytes = place.start + range.start..place.start + range.end;
            let term = &word[range];
            if !is_plain_unigram(term) && text[bytes.clone()] != *term {
                found.push((bytes, term.to_vec()));
            }
        });
    }
    found
}

/// Returns true if `word` is one ASCII letter. Substrings include it even if it is a stop word, because it is usually
/// part of a name, as in 维生素A.
pub(super) fn is_single_letter(word: &[u8]) -> bool {
    matches!(word, [b'a'..=b'z'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(words: impl IntoIterator<Item = Vec<u8>>) -> String {
        String::from_utf8_lossy(&Vec::from_iter(words).join(&b' ')).into_owned()
    }

    #[test]
    fn search_chinese_words_are_normalized_and_keep_their_place_in_the_text() {
        let text = "「苹果」ｉＰｈｏｎｅ１５手机，重171克\u{3000}Wi\\-Fi𠮷\\";
        assert_eq!(joined(words(text.as_bytes()).map(|(_, word)| word)), "苹果 iphone15 手机 重 171 克 wi-fi 𠮷");
        let places = words(text.as_bytes()).map(|(place, _)| text[place].into());
        assert_eq!(joined(places), "苹果 ｉＰｈｏｎｅ１５ 手机 重 171 克 Wi\\-Fi 𠮷");
    }

    #[test]
    fn search_chinese_compound_has_parts_and_overlapping_words() {
        let (word, mut others) = ("中华人民共和国".as_bytes(), Vec::new());
        assert_eq!(joined(parts(word)), "中华 人民 共和 国");
        for_each_term(word, |range, is_part| others.extend((!is_part).then(|| word[range].to_vec())));
        assert!(["中华人民共和国", "华人", "共和国"].iter().all(|other| others.contains(&other.as_bytes().to_vec())));
    }

    #[test]
    fn search_chinese_long_run_is_not_cut_inside_a_word() {
        let text = "保温杯".repeat(MAX_RUN);
        assert!(words(text.as_bytes()).map(|(_, word)| word).eq(vec!["保温杯".as_bytes(); MAX_RUN]));
    }

    #[test]
    fn search_chinese_text_may_be_cut_anywhere() {
        let text = "耳機\\，Ａ\\\\𠮷é保温杯〇\u{30000}".as_bytes();
        for (start, end) in (0..text.len()).flat_map(|start| (start..=text.len()).map(move |end| (start, end))) {
            words(&text[start..end]).for_each(|(_, word)| assert_eq!(parts(&word).concat(), word));
        }
    }
}
