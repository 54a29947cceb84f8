//! Glob matching with `*`, `?`, `[a-z]`, `[^a-z]` and `\x`, including Redis' edge cases.
//!
//! Used by KEYS, SCAN MATCH, PSUBSCRIBE, ACL key and channel patterns, and CONFIG GET. Matching works on bytes and is
//! not UTF-8 aware. The matcher backtracks only to the most recent star: letting an earlier star consume more input
//! cannot help, because it leaves less input for the rest of the pattern.
//!
//! Invariants: the time is at most the pattern length times the input length, regardless of the number of stars. There
//! is no recursion and no allocation.
//!
//! Counterpart in C Redis: `stringmatchlen`.

/// Whether matching distinguishes ASCII uppercase from lowercase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    Sensitive,
    Insensitive,
}

/// A pattern with more stars than this matches nothing. A run of stars counts once, and trailing stars do not count.
const STARS_MAX: usize = 1000;

/// Returns true if `pattern` matches the whole of `text`.
///
/// Quirks: a pattern with more than [`STARS_MAX`] stars matches nothing, because Redis stops at that nesting depth. An
/// empty string matches only the empty pattern, not `*` (see the test `empty_text_matches_only_the_empty_pattern`).
#[inline]
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    match (pattern.first(), text.first()) {
        (first, None) => first.is_none(),
        // Fast path: when many patterns are tried, most fail on the first byte.
        (Some(first), Some(byte)) if first != byte && case == Case::Sensitive && is_literal(&[*first]) => false,
        _ => matches_whole(pattern, text, case),
    }
}

fn matches_whole(pattern: &[u8], text: &[u8], case: Case) -> bool {
    let (mut p, mut t) = (0, 0);
    let (mut retry, mut stars) = (None, 0);
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            p = skip_stars(pattern, p);
            if p == pattern.len() {
                return true;
            }
            stars += 1;
            if stars > STARS_MAX {
                return false;
            }
            retry = Some((p, t));
            continue;
        }
        if p < pattern.len() {
            // Fast path: most pattern bytes are literals.
            if pattern[p] == text[t] && !matches!(pattern[p], b'[' | b'\\') {
                (p, t) = (p + 1, t + 1);
                continue;
            }
            let (hit, len) = match_one(&pattern[p..], text[t], case);
            if hit {
                p += len;
                t += 1;
                continue;
            }
        }
        let Some((after_star, tried)) = retry else {
            return false;
        };
        (p, t) = (after_star, tried + 1);
        retry = Some((p, t));
    }
    skip_stars(pattern, p) == pattern.len()
}

/// Returns true if `pattern` has no special characters, so that a direct lookup can replace a scan.
#[inline]
pub fn is_literal(pattern: &[u8]) -> bool {
    !pattern.iter().any(|b| matches!(b, b'*' | b'?' | b'[' | b'\\'))
}

fn skip_stars(pattern: &[u8], from: usize) -> usize {
    from + pattern[from..].iter().take_while(|&&b| b == b'*').count()
}

/// Matches one byte against the first element of `pattern`, which must not be empty or start with a star. Returns
/// whether it matched and the element's length, which does not depend on `byte`.
#[inline]
fn match_one(pattern: &[u8], byte: u8, case: Case) -> (bool, usize) {
    match pattern {
        [b'?', ..] => (true, 1),
        [b'[', class @ ..] => {
            let (hit, len) = match_class(class, byte, case);
            (hit, len + 1)
        }
        [b'\\', escaped, ..] => (fold(*escaped, case) == fold(byte, case), 2),
        _ => (fold(pattern[0], case) == fold(byte, case), 1),
    }
}

/// Matches one byte against a character class, given without its opening `[`. The returned length includes the closing
/// `]`, which may be missing at the end of the pattern.
///
/// Quirks, all covered by the test `character_class_edge_cases_match_redis`: an escaped member is always compared
/// case-sensitively, a `]` directly after `[` closes an empty class, and any byte after `-` ends a range, even `]`.
fn match_class(class: &[u8], byte: u8, case: Case) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut hit = false;
    loop {
        match &class[at..] {
            [] => break,
            [b'\\', member, ..] => {
                hit |= *member == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [start, b'-', end, ..] => {
                hit |= in_range(*start, *end, byte, case);
                at += 3;
            }
            [member, ..] => {
                hit |= fold(*member, case) == fold(byte, case);
                at += 1;
            }
        }
    }
    (hit != negated, at)
}

/// Returns true if `byte` is in the range from `start` to `end`.
///
/// Quirks: bytes are compared as signed values, like C's `char` on x86, so `0x80` is the lowest. Reversed bounds are
/// swapped before case folding. Redis orders bytes above `0x7f` differently when it ignores case; that is not
/// reproduced, because case-insensitive matching is used only for ASCII names.
fn in_range(start: u8, end: u8, byte: u8, case: Case) -> bool {
    let (low, high) = if start as i8 > end as i8 { (end, start) } else { (start, end) };
    let signed = |b| fold(b, case) as i8;
    (signed(low)..=signed(high)).contains(&signed(byte))
}

#[inline]
fn fold(byte: u8, case: Case) -> u8 {
    match case {
        Case::Sensitive => byte,
        Case::Insensitive => byte.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_with_more_than_1000_stars_matches_nothing() {
        let text = b"a".repeat(5_000);
        assert!(matches(&b"*?".repeat(1_000), &text, Case::Sensitive));
        assert!(!matches(&b"*?".repeat(1_001), &text, Case::Sensitive));
    }

    fn exact(pattern: &[u8], text: &[u8]) -> bool {
        matches(pattern, text, Case::Sensitive)
    }

    #[test]
    fn glob_matches_documented_patterns() {
        for (pattern, yes, no) in [
            (&b"h?llo"[..], &b"hallo"[..], &b"hllo"[..]),
            (b"h*llo", b"hllo", b"hllox"),
            (b"h*llo", b"heeeello", b"heeeell"),
            (b"h[ae]llo", b"hello", b"hillo"),
            (b"h[^e]llo", b"hallo", b"hello"),
            (b"h[a-b]llo", b"hbllo", b"hcllo"),
            (b"h[b-a]llo", b"hallo", b"hcllo"),
            (b"h\\?llo", b"h?llo", b"hello"),
            (b"user:*:name", b"user::name", b"user:name"),
            (b"*a*b*", b"xxaxxbxx", b"xxbxxaxx"),
            (b"a**", b"a", b"ba"),
            (b"*aab", b"aaaab", b"aaaba"),
            (b"*[0-9]?z", b"1z5yz", b"1z5y"),
            (b"", b"", b"a"),
        ] {
            let name = String::from_utf8_lossy(pattern);
            assert!(exact(pattern, yes), "{name}");
            assert!(!exact(pattern, no), "{name}");
        }
    }

    #[test]
    fn empty_text_matches_only_the_empty_pattern() {
        assert!(exact(b"", b""));
        assert!(!exact(b"*", b""));
        assert!(!exact(b"**", b""));
        assert!(!exact(b"?", b""));
    }

    #[test]
    fn character_class_edge_cases_match_redis() {
        for (pattern, text, expected) in [
            (&b"[]"[..], &b"]"[..], false),
            (b"[]]", b"]", false),
            (b"[^]", b"x", true),
            (b"[", b"[", false),
            (b"[^", b"x", true),
            (b"[a", b"a", true),
            (b"[ab", b"b", true),
            (b"[a-", b"-", true),
            (b"[a-]", b"_", true),
            (b"[a-]", b"-", false),
            (b"[a-]x", b"_x", false),
            (b"[a\\]]", b"]", true),
            (b"[\\", b"\\", true),
            (b"[\\a-c]", b"b", false),
            (b"[\\a-c]", b"-", true),
            (b"\\", b"\\", true),
            (b"a\\", b"a\\", true),
            (b"[a-\xff]", b"\xff", true),
            (b"[a-\xff]", b"A", true),
            (b"[a-\xff]", b"z", false),
            (b"[\x80-\x90]", b"\x85", true),
        ] {
            assert_eq!(exact(pattern, text), expected, "{}", pattern.escape_ascii());
        }
        assert!(!matches(b"[\\a]", b"A", Case::Insensitive));
        assert!(!matches(b"[Z-a]", b"Z", Case::Insensitive));
        assert!(matches(b"[A-C]\\X?", b"bxZ", Case::Insensitive));
        assert!(matches(b"MaxMemory*", b"maxmemory", Case::Insensitive));
        assert!(!matches(b"MaxMemory*", b"maxmemory", Case::Sensitive));
    }

    #[test]
    fn glob_with_many_stars_is_not_exponential() {
        let pattern = b"a*".repeat(STARS_MAX);
        let text = [b"a".repeat(30_000), b"b".to_vec()].concat();
        assert!(exact(&pattern, &text));
        assert!(!exact(&[&pattern[..], b"c"].concat(), &text));
    }

    #[test]
    fn literals_are_recognised() {
        assert!(is_literal(b"user:1]^-"));
        assert!(is_literal(b""));
        for pattern in [&b"a*"[..], b"?", b"[a]", b"\\a"] {
            assert!(!is_literal(pattern));
        }
    }
}
