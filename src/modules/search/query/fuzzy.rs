//! Finds the terms of a dictionary that can be within an edit distance of a word, without reading the others.
//!
//! A term is read one character at a time by a Levenshtein automaton. Its state records, for each number of edits, which
//! prefixes of the word can be turned into the characters read so far. Once none can, no term that starts with these
//! characters matches. The dictionary is sorted, so one search skips to the next character that could still match.
//! For "cat" with one edit, no term that starts with "bb" can match, so the search continues at "bc".
//!
//! Invariants: only terms that cannot match are skipped. The caller tests the others.
//!
//! Counterpart in C Redis: `levenshtein.c` of RediSearch.

use crate::search::index::dictionary::Dictionary;

const MAX_DISTANCE: usize = 3;
/// The automaton reads only this many characters of a term, so that a set of prefixes fits in 64 bits.
const MAX_CHARACTERS: usize = 56;

struct Automaton {
    /// The start of the word.
    word: Vec<char>,
    distance: usize,
}

/// Bit n of item d is set if at most d edits turn the first n characters of the word into what has been read.
type State = [u64; MAX_DISTANCE + 1];

impl Automaton {
    /// Returns `None` if no terms can be skipped for this word.
    fn new(word: &[u8], distance: usize) -> Option<Automaton> {
        let word: Vec<_> = String::from_utf8_lossy(word).chars().take(MAX_CHARACTERS + MAX_DISTANCE + 1).collect();
        // Invalid bytes all count as the replacement character, but do not sort like it.
        let can_skip = distance <= MAX_DISTANCE && !word.contains(&char::REPLACEMENT_CHARACTER);
        can_skip.then_some(Automaton { word, distance })
    }

    /// Returns the set of all prefixes of the word.
    fn prefixes(&self) -> u64 {
        (2 << self.word.len()) - 1
    }

    /// Reads one character. A shift to the left moves on by one character of the word.
    fn step(&self, old: State, character: char) -> State {
        let equal = self.word.iter().rev().fold(0, |bits, other| bits << 1 | u64::from(*other == character));
        let mut new = old.map(|prefixes| (prefixes & equal) << 1);
        for edits in 1..=self.distance {
            let (inserted, replaced, deleted) = (old[edits - 1], old[edits - 1] << 1, new[edits - 1] << 1);
            new[edits] |= (inserted | replaced | deleted) & self.prefixes();
        }
        new
    }

    /// Returns a string after `term` such that no term from `term` up to that string matches, or `None` if `term` may match.
    fn skip(&self, term: &[u8]) -> Option<Vec<u8>> {
        let mut state: State = std::array::from_fn(|edits| ((2 << edits) - 1) & self.prefixes());
        let start = &term[..term.len().min(4 * MAX_CHARACTERS)];
        for (at, character) in start.utf8_chunks().next()?.valid().char_indices().take(MAX_CHARACTERS) {
            let next = self.step(state, character);
            if next[self.distance] == 0 {
                // All edits are used up, so only a character that continues one of the prefixes can follow.
                let following = self.word.iter().enumerate().filter(|(len, _)| state[self.distance] >> len & 1 == 1);
                return Some(match following.map(|(_, other)| *other).filter(|other| *other > character).min() {
                    Some(other) => [&term[..at], other.encode_utf8(&mut [0; 4]).as_bytes()].concat(),
                    None => [&term[..at], &[u8::MAX]].concat(),
                });
            }
            state = next;
        }
        None
    }
}

/// Iterates in byte order over the terms within `distance` edits of `word`, and over some others.
pub(super) fn candidates<'a>(
    dictionary: &'a Dictionary,
    word: &[u8],
    distance: usize,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (automaton, mut terms) = (Automaton::new(word, distance), dictionary.terms_from(b"").peekable());
    std::iter::from_fn(move || {
        let (term, _) = terms.next()?;
        if let Some(target) = automaton.as_ref().and_then(|automaton| automaton.skip(term))
            && terms.peek().is_some_and(|(next, _)| *next < &target[..])
        {
            terms = dictionary.terms_from(&target).peekable();
        }
        Some(term)
    })
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;
    use crate::search::text::is_within_edit_distance;

    #[test]
    fn search_fuzzy_word_skips_only_terms_that_do_not_match() {
        const PIECES: [&[u8]; 8] = [b"a", b"b", b"c", b"z", "ä".as_bytes(), "中".as_bytes(), b"\xe4", b"\xff"];
        let characters = |text: &[u8]| String::from_utf8_lossy(text).chars().collect::<Vec<_>>();
        let (mut rng, mut skipped) = (Rng::new(1), 0);
        for shared in [0, MAX_CHARACTERS - 3] {
            let mut text = || {
                let end = (0..rng.below(7)).flat_map(|_| PIECES[rng.index(PIECES.len())]).copied();
                std::iter::repeat_n(b'b', shared).chain(end).collect::<Vec<_>>()
            };
            let mut terms: Vec<_> = (0..400).map(|_| text()).collect();
            terms.sort();
            for distance in [1, 2, 3].repeat(15) {
                let word = text();
                let Some(automaton) = Automaton::new(&word, distance) else { continue };
                let word = characters(&word);
                let is_match: Vec<_> =
                    terms.iter().map(|term| is_within_edit_distance(&word, &characters(term), distance)).collect();
                for (at, term) in terms.iter().enumerate() {
                    let Some(target) = automaton.skip(term) else { continue };
                    let end = terms.partition_point(|other| *other < target);
                    assert!(end > at && !is_match[at..end].contains(&true), "{word:?} {term:?} {distance}");
                    skipped += 1;
                }
            }
        }
        assert!(skipped > 1000, "{skipped}");
    }
}
