//! Splits words into *unigrams*: single Chinese characters, runs of digits, and runs of other letters.
//!
//! Invariants: the unigrams of a text do not depend on how it is segmented into words. Text need not be valid UTF-8.

use std::ops::Range;

use super::simplified::simplify;
use super::{first_character, is_han, normalize};

/// The code point of a Chinese character in its simplified form, or a hash of a run of letters or digits.
pub(crate) type Unigram = u64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Han(char),
    Digit,
    Letter,
}

/// Returns the class of the first character of `text`, and its length in bytes.
#[inline]
fn first_class(text: &[u8]) -> Option<(Class, usize)> {
    Some(match first_character(text) {
        Some(character) if is_han(character) => (Class::Han(character), character.len_utf8()),
        Some(character) if normalize(character).is_ascii_digit() => (Class::Digit, character.len_utf8()),
        Some(character) => (Class::Letter, character.len_utf8()),
        None if text.is_empty() => return None,
        None => (Class::Letter, 1),
    })
}

/// Iterates over the unigrams of a word, each with its bytes.
#[inline]
pub(crate) fn unigrams(word: &[u8]) -> impl Iterator<Item = (Range<usize>, Unigram)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        let (class, len) = first_class(&word[start..])?;
        end += len;
        if let Class::Han(character) = class {
            return Some((start..end, simplify(character).into()));
        }
        while let Some((_, len)) = first_class(&word[end..]).filter(|(next, _)| *next == class) {
            end += len;
        }
        Some((start..end, twox_hash::XxHash3_64::oneshot(&word[start..end])))
    })
}

/// Returns true if `word` is one unigram, and not a traditional character.
pub(crate) fn is_plain_unigram(word: &[u8]) -> bool {
    match first_class(word) {
        Some((Class::Han(character), len)) => len == word.len() && simplify(character) == character,
        _ => unigrams(word).nth(1).is_none(),
    }
}
