//! Console output and prompts of `--cluster`.
//!
//! Writes to standard output, in colour on a terminal.
//!
//! Invariants: write errors, such as a closed pipe, never abort an operation, because that could leave a slot half
//! migrated.
//!
//! Counterpart in C Redis: `clusterManagerLog`, `confirmWithYes`.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use crate::base::errors::reason;
use crate::tools::cli::CliError;

fn write(text: &str) {
    let mut out = io::stdout().lock();
    // Ignore errors, because aborting could leave a slot half migrated.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn coloured(colour: &str, text: impl Display) {
    let has_colours = io::stdout().is_terminal() && std::env::var("TERM").is_ok_and(|term| term.contains("xterm"));
    write(&if has_colours { format!("\x1b[{colour}m{text}\x1b[0m\n") } else { format!("{text}\n") });
}

/// Prints a line in bold to announce the next step.
pub fn step(text: impl Display) {
    coloured("29;1", text);
}

pub fn success(text: impl Display) {
    coloured("32;1", text);
}

pub fn warn(text: impl Display) {
    coloured("33;1", text);
}

pub fn error(text: impl Display) {
    coloured("31;1", text);
}

pub fn line(text: impl Display) {
    write(&format!("{text}\n"));
}

/// Prints `text` without a newline.
pub fn partial_line(text: impl Display) {
    write(&text.to_string());
}

/// Prints a fatal error to standard output, where scripts expect it, and returns an error with no further message.
pub fn fatal(text: impl Display) -> CliError {
    error(text);
    CliError::new("")
}

/// Prompts until the user enters a non-empty answer.
pub fn prompt(question: &str) -> Result<String, CliError> {
    loop {
        partial_line(question);
        match read_answer()? {
            None => return Err(CliError::new("\nStandard input was closed before an answer was given.")),
            Some(text) if text.is_empty() => {}
            Some(text) => return Ok(text),
        }
    }
}

/// Prompts once and returns true if the answer is `yes`.
pub fn confirm(question: &str) -> Result<bool, CliError> {
    partial_line(question);
    Ok(read_answer()?.as_deref() == Some("yes"))
}

/// Reads one trimmed line from standard input, or returns `None` at EOF.
fn read_answer() -> Result<Option<String>, CliError> {
    let mut text = String::new();
    let len = io::stdin().read_line(&mut text);
    let len = len.map_err(|error| CliError::new(format!("Error reading from stdin: {}", reason(&error))))?;
    Ok((len > 0).then(|| text.trim_start_matches('\u{feff}').trim().to_owned()))
}
