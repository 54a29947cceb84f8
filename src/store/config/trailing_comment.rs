//! Finds a comment after a directive's values. As in Redis, the parser reads such a comment as further values.
//!
//! Counterpart in C Redis: none.

use redstart_base::quote;

use super::parse::check_line;

pub(super) const ADVICE: &str = "a comment needs a line of its own";

/// The ways in which tutorials start a comment. The last is a full-width `#`.
const MARKERS: [&str; 3] = ["#", "//", "\u{ff03}"];

/// Checking a marker parses the line up to it, so this limit keeps the time linear.
const MAX_MARKERS: usize = 16;

/// Returns the part of `line` before its trailing comment, if it has one.
pub(super) fn strip(line: &[u8]) -> Option<&[u8]> {
    let markers = (0..line.len()).filter_map(|at| {
        let text = MARKERS.iter().find_map(|marker| line[at..].strip_prefix(marker.as_bytes()))?;
        Some((at, text))
    });
    let (at, _) = markers.take(MAX_MARKERS).find(|(at, text)| starts_comment(line, *at, text))?;
    Some(line[..at].trim_ascii_end())
}

/// Returns true if `line` has a comment that the parser accepts, because the values are checked only when they are used.
pub(super) fn is_taken_as_values(line: &[u8]) -> bool {
    has_name(line, &["bind", "metrics-bind", "user", "sentinel"]) && strip(line).is_some()
}

/// Returns true if the marker at the offset `at`, which is followed by `text`, starts a comment.
fn starts_comment(line: &[u8], at: usize, text: &[u8]) -> bool {
    // Splitting fails if the marker is inside quotes.
    let Some(words) = quote::split_args(&line[..at]) else { return false };
    if !line[..at].last().is_some_and(u8::is_ascii_whitespace) {
        // `yes#text` is invalid as a whole, unlike a password or a path that contains a marker.
        let word_len = line[at..].iter().take_while(|byte| !byte.is_ascii_whitespace()).count();
        let is_valid = |end: usize| check_line(&line[..end]).is_empty();
        let has_quote = line[at..at + word_len].iter().any(|byte| b"'\"".contains(byte));
        return words.len() > 1 && !has_quote && is_valid(at) && !is_valid(at + word_len);
    }
    // A marker alone can be the name of a sentinel's master or of a renamed command.
    let is_rename = words.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"rename-command"));
    if has_name(line, &["sentinel"]) && words.len() < if is_rename { 5 } else { 3 } {
        return false;
    }
    // A password, its hash or a path may itself start with a marker.
    let may_be_value = words.len() == 1 || has_name(line, &["user", "sentinel"]);
    !may_be_value || text.first().is_some_and(u8::is_ascii_whitespace)
}

fn has_name(line: &[u8], names: &[&str]) -> bool {
    let first = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    names.iter().any(|name| first.eq_ignore_ascii_case(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::fix::fix;
    use crate::config::parse::{Loader, Mode, parse_lines};

    #[test]
    fn trailing_comments_are_explained_and_fixed() {
        for (kept, comment) in [
            ("bind 127.0.0.1", " # 127.0.0.2"),
            ("cluster-enabled yes", " //开启集群，重启"),
            ("appendonly yes", "#AOF"),
            ("port 6379", " \u{ff03}端口"),
            ("port 6379", " # don't change"),
            ("dir //data", " // here"),
            ("requirepass a#b", " # secret"),
            ("rename-command KEYS \"\"", " # slow"),
            ("user app on nopass", " # the shop"),
            ("sentinel monitor m 127.0.0.1 6379 2", " # quorum"),
        ] {
            let line = format!("{kept}{comment}");
            let mut loader = Loader::new(Mode::Sentinel);
            parse_lines(line.as_bytes(), "file", &mut loader, &mut |_| Ok(Vec::new()));
            assert!(loader.finish().findings.iter().any(|finding| finding.to_string().contains(ADVICE)), "{line}");
            let fixed = String::from_utf8(fix(line.as_bytes(), "file").0).unwrap();
            assert_eq!(fixed.lines().last(), Some(kept));
        }
    }

    #[test]
    fn a_trailing_comment_does_not_hide_a_misspelled_name() {
        let mut loader = Loader::new(Mode::Sentinel);
        parse_lines(b"prot 6379 # text", "file", &mut loader, &mut |_| Ok(Vec::new()));
        assert!(loader.finish().findings.iter().any(|finding| finding.to_string().contains("did you mean: port")));
    }

    #[test]
    fn markers_in_values_start_no_comment() {
        for line in [
            "requirepass #a b",
            "requirepass a#b c",
            "requirepass a#b'c",
            "requirepass \"a # b\" c",
            "user app on #5e884898 ~http://*",
            "sentinel auth-pass m #secret",
            "sentinel monitor # 127.0.0.1 6379 2",
            "sentinel rename-command m # new",
        ] {
            assert_eq!(strip(line.as_bytes()), None, "{line}");
        }
    }
}
