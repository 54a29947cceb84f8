//! The lines and words of an ACL file, and the mistakes that editors and web pages leave in them.
//!
//! Invariants: the password of a user who may run commands has exactly the bytes that Redis reads. No message contains text of a line, which may hold a
//! password.
//!
//! Counterpart in C Redis: the splitting in `ACLLoadFromFile`, where only spaces separate words.

use redstart_base::text_file::{self, is_curly_quote, is_unusual_space};

use crate::config::{Finding, Origin, Severity};

/// Calls `visit` with the number and the words of each line that is neither blank nor a comment.
pub fn for_each_line(text: &[u8], mut visit: impl FnMut(u32, &[&[u8]])) {
    for (number, line) in (1..).zip(text_file::normalize(text).split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        // Redis 8 allows comment lines in ACL files.
        if line.first().is_none_or(|first| *first == b'#') {
            continue;
        }
        let grants =
            |word: &&[u8]| matches!(word, [b'+', ..] | [b'(', b'+', ..]) || word.eq_ignore_ascii_case(b"allcommands");
        // A tab may belong to a password that is in use, unless that user could run no command.
        let (words, other_words) = (words_of(line, true), words_of(line, false));
        let words = if !words.iter().any(grants) && other_words.iter().any(grants) { other_words } else { words };
        visit(number, &words);
    }
}

fn words_of(line: &[u8], keeps_passwords: bool) -> Vec<&[u8]> {
    let mut words = Vec::new();
    for word in line.split(|byte| *byte == b' ') {
        match word.trim_ascii() {
            // An empty word may be the name of a user.
            whole if word.is_empty() || keeps_passwords && matches!(whole, [b'>' | b'<', ..]) => words.push(whole),
            other => words.extend(other.split(|byte| *byte == b'\t').filter(|part| !part.is_empty())),
        }
    }
    words
}

/// Describes the first word of a line that probably does not mean what its author sees.
pub(super) fn typing_error(words: &[&[u8]]) -> Option<&'static str> {
    words.iter().find_map(|word| {
        let word = String::from_utf8_lossy(word);
        let value = word.trim_prefix(['>', '<', '~', '&']);
        let is_quoted = |quote: char| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
        if word.contains(is_unusual_space) {
            Some("an invisible character, such as a no-break or full-width space, is part of a word; use ordinary spaces")
        } else if word.contains('\t') {
            Some("a tab and the text after it are part of a password; end the password with a space")
        } else if value.starts_with(is_curly_quote) || value.ends_with(is_curly_quote) {
            Some("curly quotes are part of a word; remove them, because an ACL file has no quoting")
        } else if is_quoted('"') || is_quoted('\'') {
            Some("quotes are part of a word; remove them, because an ACL file has no quoting")
        } else {
            (word == "#").then_some("a comment follows the rules; put it on a line of its own")
        }
    })
}

/// Returns a warning for each line of the ACL file `name` that probably has a typing error.
pub fn warnings(text: &[u8], name: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for_each_line(text, |line, words| {
        let origin = Origin { source: name.to_owned(), line, text: String::new() };
        found.extend(typing_error(words).map(|reason| Finding::new(Severity::Warning, &origin, reason)));
    });
    found
}
