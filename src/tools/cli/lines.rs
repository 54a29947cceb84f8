//! Lines with a command each, from a person or a pipe.
//!
//! *Duty:* what a line asks for: a command, a command with a number of times before it, or one of the few words for the
//! program itself. *Does not know:* where a line comes from. *Counterpart in C Redis:* the body of `repl`.

use std::collections::VecDeque;
use std::env;
use std::io::{self, BufRead, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::client::Client;
use super::format::Output;
use super::keynames::Shelf;
use super::options::{Options, whole};
use super::outlet::{Onward, complain};
use super::talk::Talk;
use super::{Stop, prompt, utf8_text};
use crate::base::errors::reason;
use crate::base::{quote, text_file};

/// What comes after a line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Then {
    GoOn,
    Quit,
    /// The script is debugged once more.
    Restart,
}

/// What helps a person to type a command.
#[derive(Default)]
pub struct Help {
    /// The arguments that are to come are shown.
    pub hints: bool,
    /// Names of keys are completed from here.
    pub keys: Option<Shelf>,
}

/// Where lines come from.
pub trait Source {
    /// The next line, without its end. `None`: there are no more. A person sees the prompt, and has help.
    fn line(&mut self, prompt: &str, help: Help) -> Result<Option<Vec<u8>>, Stop>;

    /// Whether there is a line already, which is not to wait for a message.
    fn has_line(&self) -> bool {
        false
    }

    /// Looks which further commands the server has. Only a person is helped by that.
    fn learn(&mut self, _: &mut Client) {}
}

/// Standard input that is no terminal.
struct Pipe {
    is_first_line: bool,
    /// The remaining lines of an input with CR line ends.
    pending: VecDeque<Vec<u8>>,
}

impl Source for Pipe {
    fn line(&mut self, _: &str, _: Help) -> Result<Option<Vec<u8>>, Stop> {
        if let Some(line) = self.pending.pop_front() {
            return Ok(Some(line));
        }
        let mut line = Vec::new();
        let read = io::stdin().lock().read_until(b'\n', &mut line);
        let len = read.map_err(|error| Stop::with(format!("Reading failed: {}", reason(&error))))?;
        if std::mem::take(&mut self.is_first_line) {
            utf8_text(&line, "standard input")?;
            // The input has no LF and ends with CR, so CR is its line end.
            if let Some(lines) = line.strip_suffix(b"\r") {
                self.pending = lines.split(|byte| *byte == b'\r').map(<[u8]>::to_vec).collect();
                return Ok(self.pending.pop_front());
            }
        }
        line.pop_if(|last| *last == b'\n');
        Ok((len > 0).then_some(line))
    }
}

/// Where the lines of standard input come from. Preferences are those of a person.
pub fn source(talk: &mut Talk<'_>) -> Result<Box<dyn Source>, Stop> {
    let source: Box<dyn Source> = match io::stdin().is_terminal() {
        true => {
            talk.is_before_person = true;
            Box::new(prompt::Person::new()?)
        }
        false if env::var_os("FAKETTY_WITH_PROMPT").is_some() => Box::new(prompt::Keys::new()),
        false => return Ok(Box::new(Pipe { is_first_line: true, pending: VecDeque::new() })),
    };
    talk.preferences.load()?;
    Ok(source)
}

/// All lines of standard input.
pub fn run(options: &Options) -> Result<i32, Stop> {
    let mut talk = Talk::new(options, true);
    let mut source = source(&mut talk)?;
    match talk.client.open() {
        Ok(()) => source.learn(&mut talk.client),
        Err(text) => complain(text),
    }
    converse(&mut talk, source.as_mut()).map(|_| 0)
}

/// Lines until there are no more, or somebody has enough.
pub fn converse(talk: &mut Talk<'_>, source: &mut dyn Source) -> Result<Then, Stop> {
    loop {
        let has_called = !source.has_line() && talk.messages()?;
        let mut line = source.line(&prompt::text(talk), talk.help())?;
        if has_called && line.as_ref().is_some_and(Vec::is_empty) {
            // That was the Enter which called for the prompt.
            line = source.line(&prompt::text(talk), talk.help())?;
        }
        let Some(line) = line else { return Ok(Then::Quit) };
        match obey(talk, &line)? {
            Then::GoOn => {}
            then => return Ok(then),
        }
    }
}

/// The words of a line, and how often they are meant: a number may stand before them. `None`: there is nothing to do, and
/// the reason has been told.
pub fn taken_apart(words: Option<Vec<Vec<u8>>>) -> io::Result<Option<(Vec<Vec<u8>>, i64)>> {
    let Some(mut args) = words else {
        writeln!(Onward, "Invalid argument(s)")?;
        return Ok(None);
    };
    let mut times = 1;
    if args.len() > 1 && is_number(&args[0]) {
        let number = args.remove(0);
        times = str::from_utf8(&number).ok().and_then(|text| text.trim_ascii_start().parse().ok()).unwrap_or(0);
        if times <= 0 {
            writeln!(Onward, "Invalid redis-cli repeat command option value.")?;
            return Ok(None);
        }
    }
    Ok((!args.is_empty()).then_some((args, times)))
}

pub fn obey(talk: &mut Talk<'_>, line: &[u8]) -> Result<Then, Stop> {
    let mut out = Onward;
    // Concatenated files and pasted text can have a byte order mark on any line.
    let line = text_file::strip_bom(line);
    let Some((args, times)) = taken_apart(quote::split_args(line))? else { return Ok(Then::GoOn) };
    match (args[0].to_ascii_lowercase().as_slice(), args.len()) {
        (b"quit" | b"exit", _) => return Ok(Then::Quit),
        (b"connect", 3) => {
            talk.client.server.host = String::from_utf8_lossy(&args[1]).into_owned();
            talk.client.server.port = u16::try_from(whole(&args[2])).unwrap_or(0);
            talk.client.server.socket = None;
            if let Err(text) = talk.open() {
                complain(text);
            }
        }
        (b"clear", 1) => {
            out.write_all(b"\x1b[H\x1b[2J")?;
            out.flush()?;
        }
        (b"restart", _) if talk.options.debugging.is_some() => return Ok(Then::Restart),
        (b"restart", _) => writeln!(out, "Use 'restart' only in Lua debugging mode.")?,
        ([b':', ..], _) => match talk.preferences.obey(&args, talk.channels.are_open()) {
            Ok(None) => {}
            Ok(Some(value)) => writeln!(out, "{}", u8::from(value))?,
            Err(text) => writeln!(out, "{text}")?,
        },
        // With a number before it, it is a command for the server as any other.
        (b"peek", 2) if talk.is_before_person && line.trim_ascii_start()[..4].eq_ignore_ascii_case(b"peek") => {
            talk.peek(&args[1])?;
        }
        _ => {
            let begun = Instant::now();
            talk.reading = Duration::ZERO;
            talk.command(&args, times)?;
            let seconds = begun.elapsed().saturating_sub(talk.reading).as_secs_f64();
            if seconds >= 0.5 && talk.options.output == Output::Standard {
                writeln!(out, "({seconds:.2}s)")?;
            }
        }
    }
    Ok(Then::GoOn)
}

/// As `strtol` sees it, to which an empty text is 0.
fn is_number(text: &[u8]) -> bool {
    let digits = text.trim_ascii_start();
    let digits = digits.strip_prefix(b"+").or_else(|| digits.strip_prefix(b"-")).unwrap_or(digits);
    text.is_empty() || !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}
