//! The read-eval-print loop, for lines from a terminal or a pipe.
//!
//! A line is a server command, optionally preceded by a repeat count, or one of redis-cli's built-in commands.
//!
//! Counterpart in C Redis: the body of `repl`.

use std::collections::VecDeque;
use std::env;
use std::io::{self, BufRead, IsTerminal, Write};
use std::time::{Duration, Instant};

use redstart_base::errors::reason;
use redstart_base::{quote, text_file};

use super::client::Client;
use super::format::Output;
use super::keynames::KeySource;
use super::options::{Options, parse_int};
use super::repl::Repl;
use super::stdio::{LenientStdout, eprint_line};
use super::{CliError, prompt, utf8_text};

/// What the loop does after a line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ControlFlow {
    Continue,
    Quit,
    /// Restart the Lua debugging session.
    Restart,
}

/// The hint and completion settings for the next input line.
#[derive(Default)]
pub struct InputHelp {
    /// Whether to show the remaining arguments as a hint.
    pub hints: bool,
    /// The server that Tab asks for names, if that is enabled.
    pub keys: Option<KeySource>,
}

/// A source of input lines.
pub trait LineSource {
    /// Reads the next line without its line ending, or returns `None` at the end of input. Only interactive sources use
    /// `prompt` and `help`.
    fn read_line(&mut self, prompt: &str, help: InputHelp) -> Result<Option<Vec<u8>>, CliError>;

    /// Returns true if a line is already buffered, so that the caller should not wait for Pub/Sub messages.
    fn has_line(&self) -> bool {
        false
    }

    /// Fetches the server's additional commands for hints and completion. Does nothing for non-interactive sources.
    fn load_server_commands(&mut self, _: &mut Client) {}
}

/// Standard input that is not a terminal.
struct Pipe {
    is_first_line: bool,
    /// Lines that have been read but not returned yet. Used only for input whose lines end with CR alone.
    pending: VecDeque<Vec<u8>>,
}

impl LineSource for Pipe {
    fn read_line(&mut self, _: &str, _: InputHelp) -> Result<Option<Vec<u8>>, CliError> {
        if let Some(line) = self.pending.pop_front() {
            return Ok(Some(line));
        }
        let mut line = Vec::new();
        let read = io::stdin().lock().read_until(b'\n', &mut line);
        let len = read.map_err(|error| CliError::new(format!("Reading failed: {}", reason(&error))))?;
        if std::mem::take(&mut self.is_first_line) {
            utf8_text(&line, "standard input")?;
            // The whole input has no LF and ends with CR, so split it into lines at each CR.
            if let Some(lines) = line.strip_suffix(b"\r") {
                self.pending = lines.split(|byte| *byte == b'\r').map(<[u8]>::to_vec).collect();
                return Ok(self.pending.pop_front());
            }
        }
        line.pop_if(|last| *last == b'\n');
        Ok((len > 0).then_some(line))
    }
}

/// Returns the line source for standard input. Loads the user's preferences if the source is interactive.
pub fn open_source(repl: &mut Repl<'_>) -> Result<Box<dyn LineSource>, CliError> {
    let source: Box<dyn LineSource> = match io::stdin().is_terminal() {
        true => {
            repl.is_at_terminal = true;
            Box::new(prompt::LineEditor::new()?)
        }
        false if env::var_os("FAKETTY_WITH_PROMPT").is_some() => Box::new(prompt::FakeTty::new()),
        false => return Ok(Box::new(Pipe { is_first_line: true, pending: VecDeque::new() })),
    };
    repl.preferences.load()?;
    Ok(source)
}

/// Runs all lines of standard input.
pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut repl = Repl::new(options, true);
    let mut source = open_source(&mut repl)?;
    match repl.client.open() {
        Ok(()) => source.load_server_commands(&mut repl.client),
        Err(text) => eprint_line(text),
    }
    run_loop(&mut repl, source.as_mut()).map(|_| 0)
}

/// Reads and executes lines until the input ends or the user quits or restarts.
pub fn run_loop(repl: &mut Repl<'_>, source: &mut dyn LineSource) -> Result<ControlFlow, CliError> {
    loop {
        let interrupted_by_input = !source.has_line() && repl.print_messages()?;
        let mut line = source.read_line(&prompt::text(repl), repl.input_help())?;
        if interrupted_by_input && line.as_ref().is_some_and(Vec::is_empty) {
            // The user pressed Enter only to interrupt the display of Pub/Sub messages, so skip this empty line.
            line = source.read_line(&prompt::text(repl), repl.input_help())?;
        }
        let Some(line) = line else { return Ok(ControlFlow::Quit) };
        match execute_line(repl, &line)? {
            ControlFlow::Continue => {}
            flow => return Ok(flow),
        }
    }
}

/// Splits off the optional repeat count and returns the arguments and the count. Returns `None` for an empty line, or
/// after printing an error.
pub fn split_repeat_count(words: Option<Vec<Vec<u8>>>) -> io::Result<Option<(Vec<Vec<u8>>, i64)>> {
    let Some(mut args) = words else {
        writeln!(LenientStdout, "Invalid argument(s)")?;
        return Ok(None);
    };
    let mut times = 1;
    if args.len() > 1 && is_number(&args[0]) {
        let number = args.remove(0);
        times = str::from_utf8(&number).ok().and_then(|text| text.trim_ascii_start().parse().ok()).unwrap_or(0);
        if times <= 0 {
            writeln!(LenientStdout, "Invalid redis-cli repeat command option value.")?;
            return Ok(None);
        }
    }
    Ok((!args.is_empty()).then_some((args, times)))
}

pub fn execute_line(repl: &mut Repl<'_>, line: &[u8]) -> Result<ControlFlow, CliError> {
    let mut out = LenientStdout;
    // Concatenated files and pasted text can have a byte order mark on any line.
    let line = text_file::strip_bom(line);
    let Some((args, times)) = split_repeat_count(quote::split_args(line))? else { return Ok(ControlFlow::Continue) };
    match (args[0].to_ascii_lowercase().as_slice(), args.len()) {
        (b"quit" | b"exit", _) => return Ok(ControlFlow::Quit),
        (b"connect", 3) => {
            repl.client.server.host = String::from_utf8_lossy(&args[1]).into_owned();
            repl.client.server.port = u16::try_from(parse_int(&args[2])).unwrap_or(0);
            repl.client.server.socket = None;
            if let Err(text) = repl.open() {
                eprint_line(text);
            }
        }
        (b"clear", 1) => {
            out.write_all(b"\x1b[H\x1b[2J")?;
            out.flush()?;
        }
        (b"restart", _) if repl.options.debugging.is_some() => return Ok(ControlFlow::Restart),
        (b"restart", _) => writeln!(out, "Use 'restart' only in Lua debugging mode.")?,
        ([b':', ..], _) => match repl.preferences.execute(&args, repl.subscriptions.is_subscribed()) {
            Ok(None) => {}
            Ok(Some(value)) => writeln!(out, "{}", u8::from(value))?,
            Err(text) => writeln!(out, "{text}")?,
        },
        // With a repeat count before it, `peek` is sent to the server like any other command.
        (b"peek", 2) if repl.is_at_terminal && line.trim_ascii_start()[..4].eq_ignore_ascii_case(b"peek") => {
            repl.peek(&args[1])?;
        }
        _ => {
            let begun = Instant::now();
            repl.pager_time = Duration::ZERO;
            repl.command(&args, times)?;
            let seconds = begun.elapsed().saturating_sub(repl.pager_time).as_secs_f64();
            if seconds >= 0.5 && repl.options.output == Output::Standard {
                writeln!(out, "({seconds:.2}s)")?;
            }
        }
    }
    Ok(ControlFlow::Continue)
}

/// Returns true if `strtol` would consume all of `text`. An empty string counts as 0.
fn is_number(text: &[u8]) -> bool {
    let digits = text.trim_ascii_start();
    let digits = digits.strip_prefix(b"+").or_else(|| digits.strip_prefix(b"-")).unwrap_or(digits);
    text.is_empty() || !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}
