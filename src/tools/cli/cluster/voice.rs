//! What `--cluster` says while it works.
//!
//! *Duty:* lines on standard output, coloured in a terminal; questions and their answers. *Does not know:* what they are
//! about. *Invariant:* nobody who stops reading stops the work: a slot would stay half moved.
//! *Counterpart in C Redis:* `clusterManagerLog`, `confirmWithYes`.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use crate::base::errors::reason;
use crate::tools::cli::Stop;

fn write(text: &str) {
    let mut out = io::stdout().lock();
    // See the invariant.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn coloured(colour: &str, text: impl Display) {
    let has_colours = io::stdout().is_terminal() && std::env::var("TERM").is_ok_and(|term| term.contains("xterm"));
    write(&if has_colours { format!("\x1b[{colour}m{text}\x1b[0m\n") } else { format!("{text}\n") });
}

/// The next step.
pub fn step(text: impl Display) {
    coloured("29;1", text);
}

pub fn good(text: impl Display) {
    coloured("32;1", text);
}

pub fn warn(text: impl Display) {
    coloured("33;1", text);
}

pub fn bad(text: impl Display) {
    coloured("31;1", text);
}

pub fn line(text: impl Display) {
    write(&format!("{text}\n"));
}

/// The beginning or a piece of a line.
pub fn part(text: impl Display) {
    write(&text.to_string());
}

/// Tells why the program ends. Scripts look for it on standard output.
pub fn refuse(text: impl Display) -> Stop {
    bad(text);
    Stop::with("")
}

/// Asks until there is an answer.
pub fn ask(question: &str) -> Result<String, Stop> {
    loop {
        part(question);
        match answer()? {
            None => return Err(Stop::with("\nStandard input has ended before the answer.")),
            Some(text) if text.is_empty() => {}
            Some(text) => return Ok(text),
        }
    }
}

/// Whether the answer is yes.
pub fn agrees(question: &str) -> Result<bool, Stop> {
    part(question);
    Ok(answer()?.as_deref() == Some("yes"))
}

/// `None`: the input is at its end.
fn answer() -> Result<Option<String>, Stop> {
    let mut text = String::new();
    let len = io::stdin().read_line(&mut text);
    let len = len.map_err(|error| Stop::with(format!("Error reading from stdin: {}", reason(&error))))?;
    Ok((len > 0).then(|| text.trim_start_matches('\u{feff}').trim().to_owned()))
}
