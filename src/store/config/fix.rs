//! Automatic correction of a configuration file, for `--check-config FILE --fix`.
//!
//! Replaces invalid lines whose intent is unambiguous and disables obsolete ones. The old line is kept as a comment.
//! The caller performs the I/O; included files must be fixed separately.
//!
//! Invariants: all other bytes are preserved, so a text that needs no correction is returned unchanged. Fixing is
//! idempotent. Ambiguous lines are left for the parser to report.
//!
//! Counterpart in C Redis: none.

use redstart_base::{quote, text_file};

use super::finding::{Finding, Severity, is_fatal, redact};
use super::obsolete;
use super::parse::{Mode, check_line};
use super::repair::repair;
use super::trailing_comment;
use super::values::Origin;

/// Corrects the configuration file `text` for `--fix`. Returns the corrected text and one note per corrected line.
pub fn fix(text: &[u8], source: &str) -> (Vec<u8>, Vec<Finding>) {
    if text_file::is_utf16(text) {
        return (text.to_vec(), Vec::new());
    }
    let text = text_file::convert_cr_line_ends(text);
    let mut fixed = Vec::with_capacity(text.len());
    let mut findings = Vec::new();
    for (index, line) in text.split_inclusive(|&byte| byte == b'\n').enumerate() {
        let Some(correction) = correct(line) else {
            fixed.extend(line);
            continue;
        };
        let end = line_end(line);
        let old = line[..line.len() - end.len()].trim_prefix(b"\xef\xbb\xbf");
        fixed.extend([b"# ", old.trim_ascii(), b"   # ", correction.why.as_bytes(), end].concat());
        if let Some(new) = &correction.line {
            fixed.extend(separator(end, &fixed));
            fixed.extend([new.as_bytes(), end].concat());
        }
        let text = String::from_utf8_lossy(old.trim_ascii()).into_owned();
        let number = u32::try_from(index + 1).unwrap_or(u32::MAX);
        let origin = Origin { source: source.to_owned(), line: number, text };
        let done = correction.line.map_or("commented out".to_owned(), |new| format!("now: {}", redact(&new)));
        findings.push(Finding::new(Severity::Note, &origin, correction.why).with_suggestion(Some(done)));
    }
    (fixed, findings)
}

/// Returns advice to run `--check-config FILE --fix`, for each file in which that would correct one of the `findings`.
pub fn hints(findings: &[Finding], mode: Mode) -> Vec<String> {
    let mut files: Vec<&str> = Vec::new();
    for finding in findings {
        if finding.is_in_file() && !files.contains(&&*finding.source) && correct(finding.text.as_bytes()).is_some() {
            files.push(&finding.source);
        }
    }
    let option = if mode == Mode::Sentinel { " --sentinel" } else { "" };
    let hint = |file| {
        let file = shell_word(file);
        format!("To correct the unambiguous config mistakes, run: redis-server --check-config {file} --fix{option}")
    };
    files.into_iter().map(hint).collect()
}

/// Quotes `text` for a shell, if that is necessary.
pub fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The correction of one line.
struct Correction {
    why: String,
    /// The replacement to insert below the commented-out old line, if any.
    line: Option<String>,
}

fn correct(line: &[u8]) -> Option<Correction> {
    let line = line.trim_prefix(b"\xef\xbb\xbf").trim_ascii();
    if line.is_empty() || line.starts_with(b"#") {
        return None;
    }
    let words = quote::split_args(line).unwrap_or_default();
    if let Some(obsolete) = words.first().and_then(|name| obsolete::find(name)) {
        return Some(Correction { why: format!("obsolete: {}", obsolete.advice), line: None });
    }
    if !is_fatal(&check_line(line)) && !trailing_comment::is_taken_as_values(line) {
        return None;
    }
    let repair = repair(line)?;
    Some(Correction { why: repair.why, line: Some(repair.line) })
}

/// Returns the line ending of `line`: `\n`, `\r\n`, or nothing for an unterminated last line.
fn line_end(line: &[u8]) -> &[u8] {
    let body = line.strip_suffix(b"\n").map_or(line, |body| body.trim_suffix(b"\r"));
    &line[body.len()..]
}

/// Returns the line ending to insert between a commented-out line and its replacement, if the original line had no line
/// ending.
fn separator(end: &[u8], fixed: &[u8]) -> &'static [u8] {
    match end {
        [] if fixed.contains(&b'\r') => b"\r\n",
        [] => b"\n",
        _ => b"",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed(text: &str) -> String {
        String::from_utf8(fix(text.as_bytes(), "redis.conf").0).unwrap()
    }

    #[test]
    fn run_together_save_points_are_split() {
        let text = "port 6379\nsave\t9001\nsave 30010\n# save 9001\n";
        let expected = "port 6379\n# save\t9001   # seconds and changes ran together\nsave 900 1\n\
                        # save 30010   # seconds and changes ran together\nsave 300 10\n# save 9001\n";
        assert_eq!(fixed(text), expected);
        assert_eq!(fixed(expected), expected);
    }

    #[test]
    fn typing_errors_are_fixed_only_in_invalid_lines() {
        let expected = "# port=1   # separate the name and the value with a space\nport 1\n";
        assert_eq!((fixed("port=1\n").as_str(), fixed(expected).as_str()), (expected, expected));
        for valid in ["requirepass \u{201c}a\u{201d}\n", "requirepass =a\n", "requirepass a\u{a0}\n"] {
            assert_eq!(fixed(valid), valid);
        }
    }

    #[test]
    fn obsolete_lines_are_commented_out() {
        let expected = "# glueoutputbuf yes   # obsolete: replies are always batched before they are sent\n";
        assert_eq!(fixed("glueoutputbuf yes\n"), expected);
    }

    #[test]
    fn each_correction_is_reported() {
        let (_, findings) = fix(b"\nsave 9001\nvm-enabled no\n", "redis.conf");
        let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
        assert_eq!(lines[0], "redis.conf:2: note: seconds and changes ran together (now: save 900 1)");
        assert!(lines[1].starts_with("redis.conf:3: note: obsolete: "), "{}", lines[1]);
        assert_eq!(lines.len(), 2);
    }

    #[test]
    fn valid_and_ambiguous_lines_are_unchanged() {
        for text in
            ["", "port 6379", "save 1234\n", "maxmemroy 1gb\n", "maxmemory 100xb\r\n", "save \"\"\n", "user \"x\n"]
        {
            assert_eq!(fixed(text), text);
        }
    }

    #[test]
    fn line_endings_are_preserved_and_added_where_needed() {
        let comment = "# save 9001   # seconds and changes ran together";
        assert_eq!(fixed("save 9001\r\nport 1\r\n"), format!("{comment}\r\nsave 900 1\r\nport 1\r\n"));
        assert_eq!(fixed("save 9001"), format!("{comment}\nsave 900 1"));
        assert_eq!(fixed("port 1\r\nsave 9001"), format!("port 1\r\n{comment}\r\nsave 900 1"));
    }
}
