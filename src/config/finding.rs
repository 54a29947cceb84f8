//! [`Finding`]: one thing to say about a configuration, and how it is said.
//!
//! *Duty:* carry where something stands, how bad it is, why, and what would be better; print it as a line or, when
//! it ends the start, as the block that Redis prints on the standard error.
//! *Does not know:* where it is printed, and which findings there can be.
//! *Counterpart in C Redis:* the `loaderr` end of `loadServerConfigFromString`, which knows one error only.

use super::parse::{ARGUMENTS, STDIN};
use super::repair::nearest_name;
use super::table::is_secret;
use super::values::Origin;
use std::borrow::Cow;
use std::fmt;

/// How bad a finding is, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The server does not start.
    Error,
    Warning,
    Note,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }
}

/// One thing to say about a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    pub source: String,
    /// Counted from 1; 0 when no single line is meant.
    pub line: u32,
    /// The line, without surrounding blanks.
    pub text: String,
    pub reason: String,
    pub suggestion: Option<String>,
}

impl Finding {
    pub fn new(severity: Severity, origin: &Origin, reason: impl Into<String>) -> Finding {
        Finding {
            severity,
            source: origin.source.clone(),
            line: origin.line,
            text: origin.text.clone(),
            reason: reason.into(),
            suggestion: None,
        }
    }

    pub fn with_suggestion(self, suggestion: Option<String>) -> Finding {
        Finding { suggestion, ..self }
    }

    /// Returns true if the finding points at a line of a file, not at arguments or standard input.
    pub fn is_in_file(&self) -> bool {
        self.line > 0 && ![ARGUMENTS, STDIN].contains(&self.source.as_str())
    }

    /// The block that announces a fatal finding. `main` is the name of the configuration file proper, whose lines
    /// need no further name; `version` is the release that is announced.
    pub fn fatal_block(&self, main: &str, version: &str) -> String {
        let mut block = format!("\n*** FATAL CONFIG FILE ERROR (Redis {version}) ***\n");
        // Scripts match the other lines as Redis prints them, and take the last one for the reason.
        if self.is_in_file() {
            block += &format!("Location: {}:{}\n", self.source, self.line);
        }
        if self.line > 0 {
            let source_suffix = if self.source == main { String::new() } else { format!(" of {}", self.source) };
            let text = redact(&self.text);
            block += &format!("Reading the configuration file, at line {}{source_suffix}\n>>> '{text}'\n", self.line);
        }
        block += &format!("{}\n", self.reason);
        if let Some(suggestion) = &self.suggestion {
            block += &format!("{suggestion}\n");
        }
        block
    }
}

/// A line without what must not be read by whoever reads the log: a password, also behind a name that is misspelt, and
/// the rules of a user.
fn redact(line: &str) -> Cow<'_, str> {
    let name = line.split_whitespace().next().unwrap_or_default();
    let intended = nearest_name(name.as_bytes()).unwrap_or(name);
    let is_user = intended.eq_ignore_ascii_case("user");
    if intended.eq_ignore_ascii_case("sentinel") {
        let option = line.split_whitespace().nth(1).unwrap_or_default().to_ascii_lowercase();
        return if option.contains("pass") { format!("{name} {option} (redacted)").into() } else { line.into() };
    }
    if is_user || [name, intended].iter().any(|name| is_secret(name.as_bytes())) {
        return format!("{name} (redacted)").into();
    }
    line.into()
}

/// One line: `redis.conf:9: error: Invalid save parameters (…)`.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.source.is_empty() {
            write!(f, "{}:", self.source)?;
            if self.line > 0 {
                write!(f, "{}:", self.line)?;
            }
            f.write_str(" ")?;
        }
        write!(f, "{}: {}", self.severity.name(), self.reason)?;
        match &self.suggestion {
            Some(suggestion) => write!(f, " ({suggestion})"),
            None => Ok(()),
        }
    }
}

/// The fatal blocks of all errors among `findings`; empty when there is none.
pub fn fatal_text(findings: &[Finding], main: &str, version: &str) -> String {
    let errors = findings.iter().filter(|finding| finding.severity == Severity::Error);
    errors.map(|finding| finding.fatal_block(main, version)).collect()
}

/// Whether the server must not start.
pub fn is_fatal(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.severity == Severity::Error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted() {
        let cases = [
            ("requirepass a b", "requirepass (redacted)"),
            ("REQUIREPAS a", "REQUIREPAS (redacted)"),
            ("primaryauth \"a", "primaryauth (redacted)"),
            ("tls-key-file-pass a b", "tls-key-file-pass (redacted)"),
            ("user bob on >a", "user (redacted)"),
            ("port a", "port a"),
            ("", ""),
        ];
        for (line, expected) in cases {
            assert_eq!(redact(line), expected);
        }
    }
}
