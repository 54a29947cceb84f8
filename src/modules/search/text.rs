//! Text analysis: splitting text into words, case folding, stop words and stemming.
//!
//! Invariants: documents and queries use the same functions. Text need not be valid UTF-8.
//!
//! Counterpart in C Redis: `tokenize.c`, `stopwords.c` and `stemmer.c` of RediSearch.

use frostem::{Algorithm, Stemmer};

/// The stop words of an index that has none of its own, in ascending order.
#[rustfmt::skip]
const DEFAULT_STOP_WORDS: [&[u8]; 33] = [
    b"a", b"an", b"and", b"are", b"as", b"at", b"be", b"but", b"by", b"for", b"if", b"in", b"into", b"is", b"it", b"no",
    b"not", b"of", b"on", b"or", b"such", b"that", b"the", b"their", b"then", b"there", b"these", b"they", b"this",
    b"to", b"was", b"will", b"with",
];

/// Shorter words of a document are not stemmed.
pub(super) const MIN_STEMMED_BYTES: usize = 4;
/// Longer words are not stemmed, because a stemmer can take quadratic time.
const MAX_STEMMED_BYTES: usize = 128;

/// The first byte of a stem in a dictionary. It does not occur in UTF-8, and sorts the stems after the words.
pub(super) const STEM_MARK: u8 = 0xff;

pub(super) fn is_default_stop_word(word: &[u8]) -> bool {
    word.len() <= 5 && DEFAULT_STOP_WORDS.binary_search(&word).is_ok()
}

/// Returns true if `byte` belongs to a word without being escaped.
#[inline]
pub(super) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Returns true if a backslash escapes `byte`. Before any other byte, a backslash is an ordinary character. Non-ASCII
/// letters can be escaped, because many programs escape everything outside `[A-Za-z0-9_]`.
#[inline]
pub(super) fn is_escapable(byte: u8) -> bool {
    !byte.is_ascii_alphanumeric()
}

/// Returns true if a backslash escapes the start of `rest` in a value that programs pass as it is stored, such as a
/// quoted tag. There, a backslash before a letter or digit of any script is an ordinary character.
pub(super) fn is_escapable_in_value(rest: &[u8]) -> bool {
    let first = rest[..rest.len().min(4)].utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next());
    first.is_some_and(|character| !character.is_alphanumeric())
}

/// Iterates over the bytes of `text` without the backslashes that escape one, each with true if it was escaped.
#[inline]
pub(super) fn unescaped_bytes(text: &[u8]) -> impl Iterator<Item = (u8, bool)> {
    let mut bytes = text.iter().copied().peekable();
    std::iter::from_fn(move || {
        let byte = bytes.next()?;
        let escaped = if byte == b'\\' { bytes.next_if(|next| is_escapable(*next)) } else { None };
        Some((escaped.unwrap_or(byte), escaped.is_some()))
    })
}

/// Returns for the start and for the end of `text` whether a word of [`for_each_word`] touches it.
pub(super) fn ends_in_words(text: &[u8]) -> (bool, bool) {
    let is_in_word = |(byte, is_escaped)| is_escaped || is_word_byte(byte);
    (unescaped_bytes(text).next().is_some_and(is_in_word), unescaped_bytes(text).last().is_some_and(is_in_word))
}

/// Converts `text` to lower case. If it is not valid UTF-8, converts only its ASCII letters.
pub(crate) fn fold_case(text: &mut Vec<u8>) {
    if !text.is_ascii()
        && let Ok(valid) = std::str::from_utf8(text)
    {
        *text = valid.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes();
    } else {
        text.make_ascii_lowercase();
    }
}

/// Returns `text` in lower case.
pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    let mut text = text.to_vec();
    fold_case(&mut text);
    text
}

/// Returns a prefix of what [`folded`] returns: all of it, or at least `len` bytes.
pub(super) fn folded_start(text: &[u8], len: usize) -> Vec<u8> {
    match std::str::from_utf8(text) {
        Ok(valid) => folded(&text[..valid.char_indices().nth(len).map_or(text.len(), |(end, _)| end)]),
        Err(_) => text[..len.min(text.len())].to_ascii_lowercase(),
    }
}

/// Calls `visit` with each word of `text`, in lower case. An escaped byte is part of the word.
pub(super) fn for_each_word(text: &[u8], mut visit: impl FnMut(&[u8])) {
    let (mut word, mut bytes) = (Vec::new(), unescaped_bytes(text));
    loop {
        match bytes.next() {
            Some((byte, is_escaped)) if is_escaped || is_word_byte(byte) => word.push(byte),
            separator => {
                if !word.is_empty() {
                    fold_case(&mut word);
                    visit(&word);
                    word.clear();
                }
                if separator.is_none() {
                    return;
                }
            }
        }
    }
}

/// A language, identified by its number in RDB files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Language(u8);

/// The languages of RediSearch by number, each with its stemmer if there is one.
const LANGUAGES: [(&str, Option<Algorithm>); 31] = [
    ("english", Some(Algorithm::English)),
    ("arabic", Some(Algorithm::Arabic)),
    ("basque", Some(Algorithm::Basque)),
    ("catalan", Some(Algorithm::Catalan)),
    ("chinese", None),
    ("danish", Some(Algorithm::Danish)),
    // RediSearch uses Snowball 2.1. Snowball 3 has given the name `Dutch` to a different algorithm.
    ("dutch", Some(Algorithm::DutchPorter)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("greek", Some(Algorithm::Greek)),
    ("hindi", Some(Algorithm::Hindi)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("italian", Some(Algorithm::Italian)),
    ("indonesian", Some(Algorithm::Indonesian)),
    ("irish", Some(Algorithm::Irish)),
    ("lithuanian", Some(Algorithm::Lithuanian)),
    ("nepali", Some(Algorithm::Nepali)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
    ("armenian", Some(Algorithm::Armenian)),
    ("serbian", Some(Algorithm::Serbian)),
    ("yiddish", Some(Algorithm::Yiddish)),
    ("tagalog", None),
    ("malay", None),
];

impl Language {
    pub(super) const CHINESE: Language = Language(4);

    pub(super) fn from_name(name: &[u8]) -> Option<Language> {
        LANGUAGES.iter().position(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|i| Language(i as u8))
    }

    pub(super) fn from_number(number: u64) -> Option<Language> {
        (number < LANGUAGES.len() as u64).then_some(Language(number as u8))
    }

    pub(super) fn number(self) -> u64 {
        self.0.into()
    }

    pub(super) fn name(self) -> &'static str {
        LANGUAGES[usize::from(self.0)].0
    }

    pub(super) fn is_supported(self) -> bool {
        self == Language::CHINESE || LANGUAGES[usize::from(self.0)].1.is_some()
    }

    /// Returns the stem of a lower-case word, preceded by [`STEM_MARK`], or `None` if the word cannot be stemmed.
    pub(super) fn marked_stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = std::str::from_utf8(word).ok().filter(|word| (1..=MAX_STEMMED_BYTES).contains(&word.len()))?;
        let stem = Stemmer::new(LANGUAGES[usize::from(self.0)].1?).stem(word);
        // A stemmer can remove a whole word. An empty stem would match unrelated words and empty fields.
        (!stem.is_empty()).then(|| [&[STEM_MARK], stem.as_bytes()].concat())
    }
}

/// Returns true if at most `limit` insertions, deletions and substitutions turn `left` into `right`.
pub(super) fn is_within_edit_distance<T: PartialEq>(left: &[T], right: &[T], limit: usize) -> bool {
    if left.len().abs_diff(right.len()) > limit {
        return false;
    }
    let common = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    let (left, right) = (&left[common..], &right[common..]);
    if left.is_empty() || right.is_empty() {
        return true;
    }
    let edits = [(&left[1..], &right[1..]), (&left[1..], right), (left, &right[1..])];
    limit > 0 && edits.iter().any(|(left, right)| is_within_edit_distance(left, right, limit - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_text_is_split_at_punctuation_unless_it_is_escaped() {
        let mut words = Vec::new();
        for_each_word("Up-hill, a\\-b snake_case\nÄRGER\\".as_bytes(), |word| words.push(word.to_vec()));
        assert_eq!(words, ["up", "hill", "a-b", "snake_case", "ärger"].map(str::as_bytes));
        assert!(DEFAULT_STOP_WORDS.is_sorted());
    }

    #[test]
    fn search_edit_distance_counts_a_transposition_twice() {
        assert!(is_within_edit_distance(b"boats", b"bots", 1));
        assert!(!is_within_edit_distance(b"boats", b"baots", 1));
        assert!(is_within_edit_distance(b"boats", b"baots", 2));
    }
}
