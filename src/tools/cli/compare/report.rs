//! `Report`, the result of a comparison, as text and as JSON.
//!
//! Invariants: no name can control the terminal or break a line. The JSON is ASCII.
//!
//! Counterpart in C Redis: none.

use super::fingerprint::Mismatch;
use super::{BusyKey, CANNOT_COMPARE};
use crate::cli::definitions::Class;
use crate::cli::escape::Charset;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// A key in this database.
    Key(u64),
    Definition(Class),
}

#[derive(PartialEq, Eq)]
pub struct Finding {
    pub subject: Subject,
    pub name: Vec<u8>,
    /// `None` if the key changed during the checks, so that it is not verified.
    pub mismatch: Option<Mismatch>,
}

impl Finding {
    /// Returns the word for JSON and the description.
    fn describe(&self) -> (&'static str, String) {
        let (word, text) = match &self.mismatch {
            None => ("changing", "not verified: changed too often to be compared"),
            Some(Mismatch::Missing) => ("missing", "missing in the target"),
            Some(Mismatch::Extra) => ("extra", "only in the target"),
            Some(Mismatch::Type) => ("type", "different type"),
            Some(Mismatch::Value) => ("value", "different value"),
            Some(Mismatch::Groups) => ("groups", "different consumer groups or pending entries"),
            Some(Mismatch::Ttl) => ("ttl", "different TTL"),
            Some(Mismatch::FieldTtl) => ("field-ttl", "different TTL of a field"),
            Some(Mismatch::NotComparable(reason)) => {
                return ("not-comparable", format!("cannot be compared: {reason}"));
            }
        };
        (word, text.to_owned())
    }
}

#[derive(Default)]
pub struct Report {
    limit: usize,
    /// The number of the source's keys that were read.
    pub keys: u64,
    pub differences: usize,
    pub not_comparable: usize,
    pub changing: usize,
    /// Some of the changing keys, to be compared once the writes have stopped.
    pub busy_keys: Vec<BusyKey>,
    /// Whether a server has denied the permission to read something.
    pub is_denied: bool,
    /// At most `limit` findings of each of the three counted kinds.
    findings: Vec<Finding>,
}

impl Report {
    pub fn new(limit: usize) -> Report {
        Report { limit, ..Report::default() }
    }

    /// Returns true if the comparison has found as many differences as it may list.
    pub fn is_full(&self) -> bool {
        self.differences >= self.limit
    }

    pub fn add(&mut self, finding: Finding) {
        // SCAN can return a key twice.
        if self.is_full() || self.findings.contains(&finding) {
            return;
        }
        let count = match finding.mismatch {
            None => &mut self.changing,
            Some(Mismatch::NotComparable(_)) => &mut self.not_comparable,
            Some(_) => &mut self.differences,
        };
        self.is_denied |=
            matches!(&finding.mismatch, Some(Mismatch::NotComparable(text)) if text.starts_with("NOPERM"));
        *count += 1;
        if *count <= self.limit {
            self.findings.push(finding);
        }
    }

    pub fn exit_code(&self) -> i32 {
        match (self.differences, self.not_comparable + self.changing) {
            (0, 0) => 0,
            (0, _) => CANNOT_COMPARE,
            _ => 1,
        }
    }

    /// Returns a line for each finding, and a summary.
    pub fn text(&self, charset: Charset) -> String {
        let mut lines = Vec::new();
        for finding in &self.findings {
            let subject = match finding.subject {
                Subject::Key(db) => format!("db {db} key"),
                Subject::Definition(class) => class.name().to_owned(),
            };
            lines.push(format!("{subject} {}: {}", charset.quoted(&finding.name), finding.describe().1));
        }
        let mut summary = format!("Keys read: {}. Differences: {}.", self.keys, self.differences);
        for (label, count) in [("Not comparable", self.not_comparable), ("Changed too often", self.changing)] {
            if count > 0 {
                summary += &format!(" {label}: {count}.");
            }
        }
        if self.is_full() {
            summary += " The comparison ended at --max-differences.";
        }
        lines.push(summary);
        lines.join("\n")
    }

    pub fn json(&self) -> String {
        let finding = |finding: &Finding| {
            let (subject, db) = match finding.subject {
                Subject::Key(db) => ("key", Some(db)),
                Subject::Definition(class) => (class.name(), None),
            };
            let (quoted, (kind, text)) = (Charset::Ascii.quoted(&finding.name), finding.describe());
            let (name, text) = (&quoted[1..quoted.len() - 1], text.replace(|c: char| !c.is_ascii(), "?"));
            serde_json::json!({"subject": subject, "db": db, "name": name, "kind": kind, "description": text})
        };
        let result = match self.exit_code() {
            0 => "equal",
            1 => "different",
            _ => "not-comparable",
        };
        let findings: Vec<_> = self.findings.iter().map(finding).collect();
        let report = serde_json::json!({
            "result": result,
            "keys": self.keys,
            "differences": self.differences,
            "not_comparable": self.not_comparable,
            "changing": self.changing,
            "complete": !self.is_full(),
            "findings": findings,
        });
        report.to_string()
    }
}
