//! Rule: retired words do not appear in code, comments, messages or the manual.
//!
//! The project once used these words in place of the standard terms. Only words without an ordinary use here are
//! listed. They are matched as whole words and as parts of `snake_case` and `CamelCase` names, ignoring case.

use crate::source::{Finding, Source};

/// Each retired word, with the term to use instead. A plural in `s` is rejected too.
const RETIRED: &[(&str, &str)] = &[
    ("anew", "again"),
    ("bereft", "restarted empty"),
    ("folder", "directory"),
    ("he", "it, or the noun"),
    ("heir", "failover candidate"),
    ("him", "it, or the noun"),
    ("his", "its"),
    ("kin", "Redstart peer"),
    ("lend", "borrow, or zero-copy reply"),
    ("lent", "borrowed, or zero-copy"),
    ("loan", "borrow, or zero-copy reply"),
    ("outlived", "stale, or superseded"),
    ("overdue", "expired"),
    ("retold", "downgraded"),
    ("sake", "purpose"),
    ("somebody", "the client, node or caller that is meant"),
    ("stranger", "the kind of client or peer that is meant"),
    ("unsaid", "unspecified"),
    ("whoever", "the client, node or caller that is meant"),
];

/// Strings that must keep a retired word, each with the file that contains it.
const EXCEPTIONS: &[(&str, &str)] = &[
    // This text is written to disk, and compared byte for byte when it is read back.
    ("src/store/aof/manifest.rs", "They are whole in the folder where they were before."),
    // The same log message as in Redis.
    ("src/server/exec/dispatch.rs", "It looks like somebody is sending POST or Host:"),
];

/// Returns the uses of retired words in one file.
pub fn retired(source: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    if source.path == "tests/tidy/words.rs" {
        return findings;
    }
    for (number, line) in source.text.lines().enumerate() {
        if EXCEPTIONS.iter().any(|(path, text)| *path == source.path && line.contains(text)) {
            continue;
        }
        for word in words(line) {
            let singular = word.strip_suffix('s').unwrap_or(&word);
            if let Some((_, term)) = RETIRED.iter().find(|(old, _)| *old == word || *old == singular) {
                findings.push(source.finding(number + 1, format!("'{word}' is a retired word; use: {term}")));
            }
        }
    }
    findings
}

/// Splits a line into lowercase words. A capital after a lowercase letter starts a new word.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut previous = ' ';
    for c in line.chars() {
        if !c.is_alphanumeric() || (previous.is_lowercase() && c.is_uppercase()) {
            words.push(String::new());
        }
        // The letter of an escape sequence such as `\n` is not part of the next word.
        if c.is_alphanumeric() && previous != '\\' {
            words.last_mut().unwrap().push(c.to_ascii_lowercase());
        }
        previous = c;
    }
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        retired(&Source::new(path, text)).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn retired_words_are_found_in_prose_and_names() {
        let text = "// Two folders.\nfn is_overdue() {}\nstruct AofFolder;\nconst HEIR_MS: u8 = 0;\n\"a\\nFolder\"";
        assert_eq!(lines("src/a.rs", text), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn longer_words_that_contain_a_retired_word_pass() {
        assert_eq!(lines("docs/a.md", "The history of their kind is silent, unlike this calendar."), [0; 0]);
    }

    #[test]
    fn exception_applies_only_to_its_file() {
        let (path, text) = EXCEPTIONS[0];
        assert_eq!(lines(path, text), [0; 0]);
        assert_eq!(lines("src/a.rs", text), [1]);
    }
}
