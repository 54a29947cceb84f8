//! Turns key names into patterns, so that `session:9f3a61` and `session:07bc2e` both become `session:*`.
//!
//! A name consists of fields, as in `user:17:cart`, and a field of words, as in `order_2024-05`. A word is an ID if it
//! looks like one, or if many different words occur in its place, as user names do. `*` replaces an ID. The words
//! after a number, hash or UUID stay. Other IDs can contain separators, so `*` also replaces the rest of their field.
//!
//! Invariants: the pattern of a pattern is that pattern. Its length is bounded. No UTF-8 character is split.

use std::collections::{BTreeMap, BTreeSet};

/// The chance that a longer word is no ID is small.
const WORD_LEN_MAX: usize = 40;
const TOKEN_LEN_MIN: usize = 16;
const WORDS_MAX: usize = 12;
const UUID_LEN: usize = 36;
/// If more rare words than this occur in one place, they are IDs.
const RARE_WORDS_MAX: usize = 30;
/// A word is rare if fewer keys than this have it.
const COMMON_KEYS_MIN: u64 = 10;
/// If even more common words than this occur in one place, they are IDs too.
const COMMON_WORDS_MAX: usize = 200;
/// A word stays among IDs if its keys have this share of the bytes in that place.
const LARGE_SHARE: f64 = 0.04;
/// The full-width colon of Chinese and Japanese text.
const WIDE_COLON: &[u8] = "：".as_bytes();

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    Word,
    Field,
}

/// Splits `text` after its first word or field. Returns that unit, its separator and the rest.
fn cut(text: &[u8], unit: Unit) -> (&[u8], &[u8], &[u8]) {
    let mut at = 0;
    while at < text.len() {
        let len = match text[at] {
            b':' | b'|' | b'{' | b'}' | b'#' | b',' => 1,
            b'-' | b'_' | b'.' | b'/' | b'@' | b'=' | b'+' | b' ' if matches!(unit, Unit::Word) => 1,
            0x80.. if text[at..].starts_with(WIDE_COLON) => WIDE_COLON.len(),
            _ => 0,
        };
        if len > 0 {
            return (&text[..at], &text[at..at + len], &text[at + len..]);
        }
        at += 1;
    }
    (text, &[], &[])
}

/// Returns true if `word` is binary or very long.
fn is_opaque(word: &[u8]) -> bool {
    let is_plain = word.iter().all(|byte| matches!(byte, b' '..=b'~'));
    word.len() > WORD_LEN_MAX || !is_plain && !str::from_utf8(word).is_ok_and(|text| !text.contains(char::is_control))
}

/// Returns true for a long word with several numbers, such as a ULID. The spelling of other tokens does not tell them
/// from names such as `getUserByIdV2Cache`.
fn is_token(word: &[u8]) -> bool {
    let numbers = word.split(|byte| !byte.is_ascii_digit()).filter(|digits| !digits.is_empty());
    word.len() >= TOKEN_LEN_MIN && word.is_ascii() && numbers.count() >= 3
}

/// If `word` looks like an ID or ends with one, returns the length of the text before the ID. A word with a few inner
/// digits can be a name such as `web3wallet` or a token, so only [`Patterns::learn`] can tell.
fn id_start(word: &[u8]) -> Option<usize> {
    let (len, suffix) = (word.len(), word.iter().rev().take_while(|byte| byte.is_ascii_digit()).count());
    let is_hex =
        word.iter().all(u8::is_ascii_hexdigit) && (len >= 8 || len >= 6 && word.iter().any(u8::is_ascii_digit));
    if is_hex || is_token(word) || is_opaque(word) {
        return Some(0);
    }
    // A single letter with a single digit is usually a version, such as `v2`.
    (suffix > 0 && (len, suffix) != (2, 1)).then_some(len - suffix)
}

fn starts_with_uuid(text: &[u8]) -> bool {
    let fits = |(at, byte): (usize, &u8)| {
        if matches!(at, 8 | 13 | 18 | 23) { *byte == b'-' } else { byte.is_ascii_hexdigit() }
    };
    text.get(..UUID_LEN).is_some_and(|start| start.iter().enumerate().all(fits))
}

/// Skips the first word of `text` and the IDs that follow it in its field, as in a date. Returns the next separator and
/// the rest.
fn skip_ids(mut text: &[u8]) -> (&[u8], &[u8]) {
    loop {
        let unit = if is_opaque(cut(text, Unit::Word).0) { Unit::Field } else { Unit::Word };
        let (_, separator, rest) = cut(if starts_with_uuid(text) { &text[UUID_LEN..] } else { text }, unit);
        let (ends_field, next) = (cut(separator, Unit::Field).0.is_empty(), cut(rest, Unit::Word).0);
        let continues = next.first().is_some_and(u8::is_ascii_digit) || id_start(next) == Some(0);
        if ends_field || !continues {
            return (separator, rest);
        }
        text = rest;
    }
}

/// Appends the first word of `text` and its separator to `pattern`, and returns the rest. `is_id` gets the word as it
/// appears in a pattern, so that a name and its pattern have the same result.
fn advance<'a>(text: &'a [u8], pattern: &mut Vec<u8>, is_id: impl Fn(&[u8]) -> bool) -> &'a [u8] {
    let (word, mut separator, mut rest) = cut(text, Unit::Word);
    let (before, start) = (pattern.len(), id_start(word));
    pattern.extend_from_slice(&word[..start.unwrap_or(word.len())]);
    if start.is_some() {
        pattern.push(b'*');
        (separator, rest) = skip_ids(text);
    }
    if !word.is_empty() && is_id(&pattern[before..]) {
        pattern.truncate(before);
        pattern.push(b'*');
        (_, separator, rest) = cut(text, Unit::Field);
    }
    pattern.extend_from_slice(separator);
    rest
}

/// Returns the beginning of a pattern up to its first separator, such as `user:`. Returns nothing if it has only one word.
pub fn first_prefix(pattern: &[u8]) -> &[u8] {
    let mut rest = pattern;
    loop {
        let (word, separator, after) = cut(rest, Unit::Word);
        if separator.is_empty() {
            return &[];
        }
        if !word.is_empty() {
            return &pattern[..pattern.len() - after.len()];
        }
        rest = after;
    }
}

/// A name or pattern, or its end, with the number of keys that were seen with it and their bytes.
#[derive(Clone, Copy)]
pub struct Seen<'a> {
    pub text: &'a [u8],
    pub keys: u64,
    pub bytes: f64,
}

/// The places that hold IDs, each given by the pattern before it, and the words that are no IDs there.
#[derive(Default)]
pub struct Patterns(BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>);

impl Patterns {
    /// Finds the places in which many different words occur.
    pub fn learn(seen: Vec<Seen<'_>>) -> Patterns {
        let mut patterns = Patterns::default();
        patterns.learn_after(&[], seen, WORDS_MAX);
        patterns
    }

    fn learn_after(&mut self, prefix: &[u8], seen: Vec<Seen<'_>>, words_left: usize) {
        if seen.len() <= RARE_WORDS_MAX || words_left == 0 {
            return;
        }
        if let Some(kept) = words_among_ids(&seen, prefix.is_empty()) {
            self.0.insert(prefix.to_vec(), kept);
        }
        let mut longer: BTreeMap<Vec<u8>, Vec<Seen<'_>>> = BTreeMap::new();
        for one in seen {
            let mut pattern = prefix.to_vec();
            let text = self.advance(one.text, &mut pattern);
            if !text.is_empty() {
                longer.entry(pattern).or_default().push(Seen { text, ..one });
            }
        }
        longer.into_iter().for_each(|(prefix, seen)| self.learn_after(&prefix, seen, words_left - 1));
    }

    fn advance<'a>(&self, text: &'a [u8], pattern: &mut Vec<u8>) -> &'a [u8] {
        let kept = self.0.get(pattern.as_slice());
        advance(text, pattern, |word| kept.is_some_and(|kept| !kept.contains(word)))
    }

    /// Replaces the content of `pattern` with the pattern of `name`.
    pub fn write(&self, name: &[u8], pattern: &mut Vec<u8>) {
        pattern.clear();
        let (mut rest, mut words) = (name, 0);
        while !rest.is_empty() {
            if words == WORDS_MAX {
                return pattern.push(b'*');
            }
            (rest, words) = (self.advance(rest, pattern), words + 1);
        }
    }

    pub fn of(&self, name: &[u8]) -> Vec<u8> {
        let mut pattern = Vec::new();
        self.write(name, &mut pattern);
        pattern
    }
}

/// If the first words of `seen` are mostly IDs, returns those that are not.
fn words_among_ids(seen: &[Seen<'_>], is_first_word: bool) -> Option<BTreeSet<Vec<u8>>> {
    let mut words: BTreeMap<&[u8], (u64, f64)> = BTreeMap::new();
    for one in seen {
        let (keys, bytes) = words.entry(cut(one.text, Unit::Word).0).or_default();
        (*keys, *bytes) = (*keys + one.keys, *bytes + one.bytes);
    }
    let common = words.values().filter(|(keys, _)| *keys >= COMMON_KEYS_MIN).count();
    if words.len() - common <= RARE_WORDS_MAX && common <= COMMON_WORDS_MAX {
        return None;
    }
    let large = seen.iter().map(|one| one.bytes).sum::<f64>() * LARGE_SHARE;
    // One large key, such as `user:alice`, belongs to the prefix before it, if it has one.
    let is_kept = |keys: u64, bytes: f64| {
        keys >= COMMON_KEYS_MIN && common <= COMMON_WORDS_MAX || bytes >= large && (keys > 1 || is_first_word)
    };
    Some(words.into_iter().filter(|(_, (keys, bytes))| is_kept(*keys, *bytes)).map(|(word, _)| word.to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(patterns: &Patterns, name: &[u8]) -> String {
        let pattern = patterns.of(name);
        assert_eq!(patterns.of(&pattern), pattern);
        String::from_utf8(pattern).unwrap()
    }

    #[test]
    fn ids_in_key_names_collapse() {
        for (name, expected) in [
            ("user:17:cart", "user:*:cart"),
            ("session:550e8400-e29b-41d4-a716-446655440000", "session:*"),
            ("session:deadbeef-abcd-41d4-a716-446655440000:data", "session:*:data"),
            ("user_12345678-abcd-41d4-a716-446655440000_cart", "user_*_cart"),
            ("user_17_feed", "user_*_feed"),
            ("shop2-session-17", "shop*-session-*"),
            ("b2border:17", "b2border:*"),
            ("oauth2AccessToken:17", "oauth2AccessToken:*"),
            ("双11活动库存:17", "双11活动库存:*"),
            ("s3PresignedUrlCache:17", "s3PresignedUrlCache:*"),
            ("getUserByIdV2Cache:17", "getUserByIdV2Cache:*"),
            ("web3wallet:17", "web3wallet:*"),
            ("app:01ARZ3NDEKTSV4RRFFQ69G5FAV:session:17", "app:*:session:*"),
            ("{user1000}.following", "{user*}.following"),
            ("api:v2:i18n:2024-05-01", "api:v2:i18n:*"),
            ("rate:10.0.0.1", "rate:*"),
            ("/shop/items/12/photo", "/shop/items/*/photo"),
            ("用户：42：购物车", "用户：*：购物车"),
            ("订单7", "订单*"),
            ("leaderboard", "leaderboard"),
            ("", ""),
        ] {
            assert_eq!(pattern(&Patterns::default(), name.as_bytes()), expected);
        }
        assert_eq!(pattern(&Patterns::default(), b"blob:\xff\x00\x01"), "blob:*");
        assert_eq!(pattern(&Patterns::default(), &[b':'; 1000]), ":".repeat(WORDS_MAX) + "*");
        assert_eq!([&b"a:b:c"[..], b"{a}b", b"a"].map(first_prefix), [&b"a:"[..], b"{a}", b""]);
    }

    #[test]
    fn tokens_with_inner_digits_are_ids_if_they_are_many() {
        let mut names: Vec<String> = (0..100).map(|n| format!("sess_Zk{n}Qw-Lm")).collect();
        names.extend(vec!["sess_shop*_cart".to_owned(); 10]);
        let seen = names.iter().map(|name| Seen { text: name.as_bytes(), keys: 1, bytes: 1.0 });
        let patterns = Patterns::learn(seen.collect());
        let found = ["sess_Zk3x9Qw-Lm", "sess_shop2_cart"].map(|name| pattern(&patterns, name.as_bytes()));
        assert_eq!(found, ["sess_*", "sess_shop*_cart"]);
    }

    #[test]
    fn many_different_words_in_one_place_are_ids() {
        let word = |n: u8| String::from_iter(['x', char::from(b'a' + n / 26), char::from(b'a' + n % 26)]);
        let names: Vec<String> = (0..100).flat_map(|n| [format!("user:{}:cart", word(n)), word(n)]).collect();
        let mut seen: Vec<_> = names.iter().map(|name| Seen { text: name.as_bytes(), keys: 1, bytes: 1.0 }).collect();
        seen.push(Seen { text: b"user:alice:cart", keys: 1, bytes: 100.0 });
        seen.push(Seen { text: b"user:settings:*", keys: 50, bytes: 1.0 });
        seen.push(Seen { text: b"queue", keys: 1, bytes: 100.0 });
        let patterns = Patterns::learn(seen);
        let found = ["user:alice:cart", "user:bob.b@x.org:cart", "user:settings:1", "queue", "xaa"];
        let found = found.map(|name| pattern(&patterns, name.as_bytes()));
        assert_eq!(found, ["user:*:cart", "user:*:cart", "user:settings:*", "queue", "*"]);
    }
}
