//! Suggestions for invalid configuration lines.
//!
//! Finds the most similar directive name, and corrects save points with a missing space, comments that follow a value
//! and the mistakes of `typing_errors`. Unambiguous corrections are returned as a complete line, which `fix` writes.
//!
//! Invariants: a corrected line is returned only if the invalid line has exactly one interpretation.

use redstart_base::quote;

use super::finding::redact;
use super::parse::check_line;
use super::table::table;
use super::trailing_comment;
use super::typing_errors::{RULES, warning};

/// Valid directive names that are not in the directive table.
pub(crate) const NON_TABLE_DIRECTIVES: [&str; 5] = ["include", "rename-command", "user", "loadmodule", "sentinel"];

/// Every save point that has appeared in the shipped Redis configuration or its built-in defaults.
const KNOWN_SAVE_POINTS: [(&str, &str); 5] =
    [("900", "1"), ("300", "10"), ("60", "10000"), ("3600", "1"), ("300", "100")];

/// A corrected line and the reason for the correction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Repair {
    pub line: String,
    pub why: String,
}

impl Repair {
    /// Returns the reason and, unless it holds a secret, the corrected line.
    pub fn suggestion(&self) -> String {
        if redact(&self.line) == self.line {
            format!("{}, did you mean: {}", self.why, self.line)
        } else {
            self.why.clone()
        }
    }
}

/// Returns the correction of an invalid line, if it is unambiguous.
pub(crate) fn repair(line: &[u8]) -> Option<Repair> {
    without_typing_errors(line).or_else(|| without_comment(line)).or_else(|| {
        let words = quote::split_args(line)?;
        let (name, values) = words.split_first()?;
        split_save_point(name, values)
    })
}

/// Applies the rules for typing errors one after the other, until the line is valid.
fn without_typing_errors(line: &[u8]) -> Option<Repair> {
    let (mut line, mut advice) = (str::from_utf8(line).ok()?.to_owned(), Vec::new());
    for rule in RULES {
        let Some(new) = (rule.rewrite)(&line).filter(|new| *new != line) else { continue };
        line = new;
        advice.push(rule.advice);
        if !line.is_empty() && check_line(line.as_bytes()).is_empty() && warning(&line).is_none() {
            return Some(Repair { line, why: advice.join("; ") });
        }
    }
    None
}

/// Corrects `save 9001` to `save 900 1`, if the digits match exactly one known save point.
fn split_save_point(name: &[u8], values: &[Vec<u8>]) -> Option<Repair> {
    let [digits] = values else { return None };
    if !name.eq_ignore_ascii_case(b"save") {
        return None;
    }
    let runs_together =
        |(seconds, changes): &&(&str, &str)| [seconds.as_bytes(), changes.as_bytes()].concat() == *digits;
    let mut candidates = KNOWN_SAVE_POINTS.iter().filter(runs_together);
    let (seconds, changes) = candidates.next()?;
    let unique = candidates.next().is_none();
    unique.then(|| Repair {
        line: format!("save {seconds} {changes}"),
        why: "seconds and changes ran together".to_owned(),
    })
}

/// Corrects `port 6379 # text` to `port 6379`, if the result is valid.
fn without_comment(line: &[u8]) -> Option<Repair> {
    let kept = str::from_utf8(trailing_comment::strip(line)?).ok()?;
    let is_valid = check_line(kept.as_bytes()).is_empty() && warning(kept).is_none();
    is_valid.then(|| Repair { line: kept.to_owned(), why: trailing_comment::ADVICE.to_owned() })
}

/// Returns the directive name most similar to `name`, if one is close enough.
pub(crate) fn nearest_name(name: &[u8]) -> Option<&'static str> {
    nearest(name, table().flat_map(|directive| directive.names()).chain(NON_TABLE_DIRECTIVES))
}

/// Returns the entry of `known` most similar to `name`, ignoring case, if one is close enough. Used for directive names
/// and missing files.
pub fn nearest<'a>(name: &[u8], known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_ascii_lowercase();
    let max_distance = (name.len() / 4).clamp(1, 4);
    // Skip names whose length differs too much. The edit distance is at least that difference, and is much slower to
    // compute.
    let known = known.filter(|known| known.len().abs_diff(name.len()) <= max_distance);
    let ranked = known.map(|known| (distance(&name, known.to_ascii_lowercase().as_bytes()), known));
    ranked
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

/// Returns the edit distance from `a` to `b`, counting insertions, deletions, substitutions and adjacent
/// transpositions.
fn distance(a: &[u8], b: &[u8]) -> usize {
    let mut before_last: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=b.len()).collect();
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let replaced = last[j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut best = replaced.min(last[j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(before_last[j - 2] + 1);
            }
            row.push(best);
        }
        before_last = std::mem::replace(&mut last, row);
    }
    last[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(line: &str) -> Option<String> {
        repair(line.as_bytes()).map(|repair| repair.line)
    }

    #[test]
    fn missing_space_in_known_save_point_is_restored() {
        for (bad, good) in [
            ("save 9001", "save 900 1"),
            ("save\t30010", "save 300 10"),
            ("SAVE 6010000", "save 60 10000"),
            ("save 36001", "save 3600 1"),
            ("save \"300100\"", "save 300 100"),
        ] {
            assert_eq!(repaired(bad).as_deref(), Some(good));
        }
        for unclear in ["save 1234", "save 9001 1", "save 900", "port 9001", "save"] {
            assert_eq!(repaired(unclear), None, "{unclear}");
        }
    }

    #[test]
    fn typing_errors_are_corrected() {
        for (bad, good) in [
            ("maxmemory=100mb", "maxmemory 100mb"),
            ("maxmemory = 100mb", "maxmemory 100mb"),
            ("port: 6380", "port 6380"),
            ("requirepass=\u{201c}secret\u{201d}", "requirepass \"secret\""),
            ("maxmemory\u{a0}100mb", "maxmemory 100mb"),
            ("\u{3000}maxmemory\u{3000}=\u{3000}\u{ff11}gb\u{200b}", "maxmemory 1gb"),
            ("\u{3000}# text", "# text"),
            ("save \u{201c}\u{201d}", "save \"\""),
            ("appendonly \u{2018}yes\u{2019}", "appendonly 'yes'"),
            ("requirepass \u{201c}it\u{2019}s me\u{ff01}\u{201d}", "requirepass \"it\u{2019}s me\u{ff01}\""),
            ("requirepass\u{a0}\"a\u{a0}b\"", "requirepass \"a\u{a0}b\""),
            ("replicaof 127.0.0.1:6380", "replicaof 127.0.0.1 6380"),
            ("slaveof=db1\u{ff1a}6380", "slaveof db1 6380"),
            ("replicaof [::1]:6380", "replicaof ::1 6380"),
        ] {
            assert_eq!(repaired(bad).as_deref(), Some(good));
        }
        for unclear in
            ["replicaof ::1:6380", "replicaof :6380", "replicaof a:b", "maxmemory=1xb", "nothing=1", "\u{a0}"]
        {
            assert_eq!(repaired(unclear), None, "{unclear}");
        }
    }

    #[test]
    fn known_save_points_are_unambiguous_without_the_space() {
        let mut joined = KNOWN_SAVE_POINTS.map(|(seconds, changes)| format!("{seconds}{changes}"));
        joined.sort();
        assert!(joined.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn trailing_comment_is_removed_if_the_rest_is_valid() {
        assert_eq!(repaired("save 900 1 # text").as_deref(), Some("save 900 1"));
        assert_eq!(repaired("port 6379\t#text").as_deref(), Some("port 6379"));
        assert_eq!(repaired("requirepass \"a #b\" #c").as_deref(), Some("requirepass \"a #b\""));
        assert_eq!(repaired("port x # text"), None);
        assert_eq!(repaired("nonsense 1 # text"), None);
    }

    #[test]
    fn nearest_name_finds_only_similar_names() {
        assert_eq!(nearest_name(b"maxmemroy"), Some("maxmemory"));
        assert_eq!(nearest_name(b"max-memory"), Some("maxmemory"));
        assert_eq!(nearest_name(b"Prot"), Some("port"));
        assert_eq!(nearest_name(b"slave-of"), Some("slaveof"));
        assert_eq!(nearest_name(b"includes"), Some("include"));
        assert_eq!(nearest_name(b"rabbitmq-url"), None);
        assert_eq!(nearest_name(b""), None);
        assert_eq!(nearest_name(b"maxmemory-policy1234"), Some("maxmemory-policy"));
        assert_eq!(nearest_name(b"maxmemory-policy12345"), None);
    }

    #[test]
    fn file_name_with_em_dash_matches_hyphenated_name() {
        let files = ["redis.conf", "redis-test.conf"];
        assert_eq!(nearest("redis\u{2014}test.conf".as_bytes(), files.into_iter()), Some("redis-test.conf"));
    }
}
