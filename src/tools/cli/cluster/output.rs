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

use redstart_base::errors::reason;

use crate::cli::CliError;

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

/// A line on the terminal that shows how many keys have moved. Dropping the bar erases the line.
pub struct ProgressBar {
    text: String,
}

impl ProgressBar {
    const WIDTH: i64 = 24;

    /// Returns `None` if standard output is not a terminal.
    pub fn on_terminal() -> Option<ProgressBar> {
        io::stdout().is_terminal().then(|| ProgressBar { text: String::new() })
    }

    pub fn draw(&mut self, keys: i64, total: i64, state: &str) {
        // Clients add and delete keys meanwhile, so `keys` can exceed `total`.
        let share = |whole: i64| whole.saturating_mul(keys.clamp(0, total.max(0))) / total.max(1);
        let (bar, width) = ("#".repeat(share(Self::WIDTH) as usize), Self::WIDTH as usize);
        self.replace(format!("[{bar:.<width$}] {:3}% of {total} keys, {state}", share(100)));
    }

    fn replace(&mut self, text: String) {
        if text != self.text {
            // Spaces overwrite the old text, because not every terminal has escape sequences.
            write(&format!("\r{:width$}\r{text}", "", width = self.text.len()));
            self.text = text;
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        self.replace(String::new());
    }
}
