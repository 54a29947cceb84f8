//! Matches terms against the wildcard pattern of `w'...'`, which has `*`, `?` and escaped punctuation.
//!
//! Invariants: the time is at most the length of the pattern times that of the term.
//!
//! Counterpart in C Redis: `wildcard.c` of RediSearch.

use crate::search::text::is_escapable;

/// Returns true if `pattern` matches the whole term. As in RediSearch, `?` stands for a character in a TEXT field, and
/// for a byte in a tag.
pub(super) fn matches(mut pattern: &[u8], mut term: &[u8], is_text: bool) -> bool {
    let first_len = |text: &[u8]| if is_text { character_len(text) } else { 1 };
    // The pattern after the last star, and the part of the term that this star has not consumed.
    let mut retry = None;
    while let Some(byte) = term.first() {
        let step = match pattern {
            [b'*'] => return true,
            [b'*', rest @ ..] => {
                retry = Some((rest, term));
                retry
            }
            [b'?', rest @ ..] => Some((rest, &term[first_len(term)..])),
            [b'\\', literal, rest @ ..] if is_escapable(*literal) => (literal == byte).then_some((rest, &term[1..])),
            [literal, rest @ ..] => (literal == byte).then_some((rest, &term[1..])),
            [] => None,
        };
        if step.is_none() {
            retry = retry.map(|(after_star, rest)| (after_star, &rest[first_len(rest)..]));
        }
        let Some(next) = step.or(retry) else { return false };
        (pattern, term) = next;
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// Returns the length of the first character of a text that is not empty, or 1 if that is not valid UTF-8.
fn character_len(text: &[u8]) -> usize {
    let len = text[0].leading_ones() as usize;
    if len > 1 && text.get(..len).is_some_and(|bytes| str::from_utf8(bytes).is_ok()) { len } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_whole_characters() {
        let is_match = |pattern: &str, term: &str| matches(pattern.as_bytes(), term.as_bytes(), true);
        for (pattern, term) in
            [("北?", "北京"), ("*?河", "北戴河"), ("*", ""), ("[a]\\?\\", "[a]?\\"), ("*ab*c", "aabbc")]
        {
            assert!(is_match(pattern, term), "{pattern}");
        }
        for (pattern, term) in
            [("北???", "北京"), ("*??", "北"), ("*??a", "北a"), ("\\*", "a"), ("?", ""), ("*a", "ab")]
        {
            assert!(!is_match(pattern, term), "{pattern}");
        }
        assert!(matches(b"????", b"\xff\xe5a\xe5", true));
    }
}
