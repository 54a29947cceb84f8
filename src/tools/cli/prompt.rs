//! The interactive prompt: a line editor with history, completion and hints.
//!
//! The lines are executed in `lines.rs`.
//!
//! Invariants: no line that was typed ahead or pasted is lost, unless it follows bytes that are not UTF-8. The user
//! is then told so.
//!
//! Counterpart in C Redis: `repl`, `linenoise.c`.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::termios::{FlushArg, tcflush};
use redstart_base::errors::reason;
use redstart_base::quote::split_args;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, Helper};

use super::client::Client;
use super::completion::complete_argument;
use super::history::{self, History};
use super::lines::{InputHelp, LineSource};
use super::repl::Repl;
use super::server_commands::{self, ServerCommand};
use super::stdio::eprint_line;
use super::{CliError, help};
use crate::connection::Endpoint;

/// A line source that reads from a terminal with line editing.
pub struct LineEditor {
    editor: Editor<CommandHelper, MemHistory>,
    history: History,
    /// The remaining lines of a multi-line paste.
    pasted: VecDeque<String>,
}

fn terminal_error(error: ReadlineError) -> CliError {
    CliError::new(format!("Terminal error: {error}"))
}

const NOT_UTF8: &str = "The input is not UTF-8, so this line and any input after it were not run. Set the terminal to \
                        UTF-8, or write other bytes in double quotes, as in \"\\xbf\\xe2\".";

/// Discards input until it pauses, so that the rest of an abandoned line or paste does not run as a command.
fn discard_input() {
    const PAUSE_MS: u16 = 200;
    let stdin = io::stdin();
    loop {
        let has_more = poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PAUSE_MS) == Ok(1);
        if tcflush(&stdin, FlushArg::TCIFLUSH).is_err() || !has_more {
            return;
        }
    }
}

impl LineEditor {
    pub fn new() -> Result<LineEditor, CliError> {
        let config = Config::builder().max_history_size(history::MAX_LINES).map_err(terminal_error)?.build();
        let lines = MemHistory::with_config(&config);
        let mut editor = Editor::with_history(config, lines).map_err(terminal_error)?;
        editor.set_helper(Some(CommandHelper { help: InputHelp::default(), server_commands: Vec::new() }));
        let history = History::for_current_user();
        for line in history.lines() {
            editor.add_history_entry(line).map_err(terminal_error)?;
        }
        Ok(LineEditor { editor, history, pasted: VecDeque::new() })
    }
}

impl LineSource for LineEditor {
    fn has_line(&self) -> bool {
        !self.pasted.is_empty()
    }

    fn read_line(&mut self, prompt: &str, help: InputHelp) -> Result<Option<Vec<u8>>, CliError> {
        if let Some(helper) = self.editor.helper_mut() {
            helper.help = help;
        }
        let line = match self.pasted.pop_front() {
            Some(line) => {
                writeln!(io::stdout(), "{prompt}{line}")?;
                line
            }
            None => match self.editor.readline(prompt) {
                Ok(text) => {
                    let mut lines = text.split('\n').map(str::to_owned);
                    let first = lines.next().unwrap_or_default();
                    self.pasted.extend(lines.filter(|line| !line.trim().is_empty()));
                    first
                }
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(None),
                Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    discard_input();
                    eprint_line(NOT_UTF8);
                    String::new()
                }
                Err(error) => return Err(terminal_error(error)),
            },
        };
        if !line.is_empty() && self.history.add(&line) {
            self.editor.add_history_entry(&line).map_err(terminal_error)?;
        }
        Ok(Some(line.into_bytes()))
    }

    fn load_server_commands(&mut self, client: &mut Client) {
        if let Some(helper) = self.editor.helper_mut() {
            helper.server_commands = server_commands::fetch(client);
        }
    }
}

/// A line source for tests (FAKETTY_WITH_PROMPT) that shows the prompt but reads from a pipe, without line editing.
pub struct FakeTty {
    history: History,
    /// Whether the last line ended with CR, so that a following LF must be skipped.
    had_return: bool,
}

impl FakeTty {
    pub fn new() -> FakeTty {
        FakeTty { history: History::for_current_user(), had_return: false }
    }
}

impl LineSource for FakeTty {
    fn read_line(&mut self, prompt: &str, _: InputHelp) -> Result<Option<Vec<u8>>, CliError> {
        let mut out = io::stdout();
        write!(out, "{prompt}")?;
        out.flush()?;
        let (mut line, mut end) = (Vec::new(), None);
        for byte in io::stdin().lock().bytes() {
            match byte.map_err(|error| CliError::new(format!("Reading failed: {}", reason(&error))))? {
                b'\n' if self.had_return && line.is_empty() => self.had_return = false,
                byte @ (b'\r' | b'\n') => {
                    end = Some(byte);
                    break;
                }
                byte => line.push(byte),
            }
        }
        self.had_return = end == Some(b'\r');
        let shown = String::from_utf8_lossy(&line);
        writeln!(out, "{shown}")?;
        if !line.is_empty() {
            self.history.add(&shown);
        }
        Ok((end.is_some() || !line.is_empty()).then_some(line))
    }
}

/// Returns the prompt, such as `127.0.0.1:6379[3](TX)> ` or `127.0.0.1:6379(subscribed mode)> `.
pub fn text(repl: &Repl<'_>) -> String {
    if !repl.client.is_open() {
        return "not connected> ".to_owned();
    }
    let endpoint = match repl.client.server.endpoint() {
        Endpoint::Unix(path) => format!("redis {}", path.display()),
        endpoint => endpoint.to_string(),
    };
    let database = match repl.client.database {
        0 => String::new(),
        number => format!("[{number}]"),
    };
    let transaction = if repl.multi.is_some() { "(TX)" } else { "" };
    let channels = if repl.subscriptions.is_subscribed() { "(subscribed mode)" } else { "" };
    format!("{endpoint}{database}{transaction}{channels}> ")
}

/// The rustyline helper that provides hints and completions.
struct CommandHelper {
    help: InputHelp,
    server_commands: Vec<ServerCommand>,
}

/// A hint with the remaining arguments. It is only displayed and cannot be accepted as a completion.
struct ArgumentHint(String);

impl Hint for ArgumentHint {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for CommandHelper {
    type Hint = ArgumentHint;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<ArgumentHint> {
        if self.help.hints && pos == line.len() {
            remaining_arguments(line, &self.server_commands).map(ArgumentHint)
        } else {
            None
        }
    }
}

fn remaining_arguments(line: &str, server_commands: &[ServerCommand]) -> Option<String> {
    let words = split_args(line.as_bytes())?;
    let is_named = |name: &str, len: usize| {
        let name: Vec<&str> = name.split('|').collect();
        name.len() == len
            && words.len() >= len
            && name.iter().zip(&words).all(|(part, word)| part.as_bytes().eq_ignore_ascii_case(word))
    };
    let of_name = |len: usize| {
        let own = help::commands().find(|spec| is_named(spec.name, len)).map(help::arguments);
        let other = || Some(server_commands.iter().find(|command| is_named(&command.name, len))?.arguments.clone());
        Some((own.or_else(other)?, len))
    };
    let (arguments, len) = [2, 1].into_iter().find_map(of_name)?;
    let (typed, is_search) = (&words[len..], words[0].to_ascii_lowercase().starts_with(b"ft."));
    let done = if is_search { finished_search_arguments(&arguments, typed) } else { typed.len() };
    let arguments = arguments.into_iter().skip(done).collect::<Vec<_>>().join(" ");
    let between = if line.ends_with(' ') { "" } else { " " };
    (!arguments.is_empty()).then(|| format!("{between}{arguments}"))
}

/// Returns how many of a search command's `arguments` to omit from the hint. These commands have many options of several
/// words each, so the last keyword that was typed shows the position better than the number of words does.
fn finished_search_arguments(arguments: &[String], typed: &[Vec<u8>]) -> usize {
    let starts_with = |argument: &str, word: &[u8]| {
        let first = argument.trim_start_matches('[').split([' ', ']']).next().unwrap_or_default();
        first.as_bytes() == word.to_ascii_uppercase()
    };
    let last_keyword = typed.iter().rev().enumerate().find_map(|(values, word)| {
        let at = arguments.iter().position(|argument| starts_with(argument, word))?;
        Some(at + usize::from(values + 1 >= arguments[at].split(' ').count()))
    });
    last_keyword.unwrap_or(typed.len())
}

impl Completer for CommandHelper {
    type Candidate = String;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..pos];
        let (start, names) = candidates(typed, &self.server_commands);
        if !names.is_empty() {
            return Ok((start, names));
        }
        Ok(complete_argument(typed, self.help.keys.as_ref()).unwrap_or((start, names)))
    }
}

/// Returns the start offset and the candidates for completing a command or group name. Command names are lowercase
/// unless `typed` contains an uppercase letter.
fn candidates(typed: &str, server_commands: &[ServerCommand]) -> (usize, Vec<String>) {
    let start = match typed.get(..5) {
        Some(word) if word.eq_ignore_ascii_case("help ") => 5,
        _ => 0,
    };
    let typed = &typed[start..];
    let begins = |name: &String| name.get(..typed.len()).is_some_and(|head| head.eq_ignore_ascii_case(typed));
    let is_lowercase = typed.bytes().all(|byte| !byte.is_ascii_uppercase());
    let mut names: Vec<String> = match typed.starts_with('@') {
        true if start > 0 => help::commands().map(|spec| format!("@{}", help::group_name(spec))).collect(),
        _ => {
            let extra = server_commands.iter().map(|command| command.name.replace('|', " ").to_ascii_uppercase());
            let names = help::commands().filter(|spec| !help::is_internal(spec)).map(help::name).chain(extra);
            names.map(|name| if is_lowercase { name.to_ascii_lowercase() } else { name }).collect()
        }
    };
    names.retain(begins);
    names.sort();
    names.dedup();
    (start, names)
}

impl Highlighter for CommandHelper {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}

impl Validator for CommandHelper {}
impl Helper for CommandHelper {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_arguments_are_hinted() {
        let server_commands =
            [ServerCommand { name: "ft.x".to_owned(), arguments: vec!["index".to_owned(), "query".to_owned()] }];
        assert_eq!(super::remaining_arguments("FT.X a ", &server_commands).as_deref(), Some("query"));
        let rest = |line| super::remaining_arguments(line, &server_commands);
        assert_eq!(rest("setex").as_deref(), Some(" key seconds value"));
        assert_eq!(rest("SETEX k ").as_deref(), Some("seconds value"));
        assert_eq!(rest("config get ").as_deref(), Some("parameter [parameter ...]"));
        assert_eq!((rest("setex a b c"), rest("nothing"), rest("get \"a"), rest("")), (None, None, None, None));
    }

    #[test]
    fn search_hints_continue_after_the_last_keyword() {
        for (line, start) in [
            ("ft.search books ", "query [NOCONTENT]"),
            ("ft.create books on json ", "[PREFIX count"),
            (
                "ft.create books on json prefix 1 b: schema a text b tag c numeric d geo ",
                "SCHEMA field [AS name] <TEXT ",
            ),
        ] {
            let hint = remaining_arguments(line, &[]).unwrap_or_default();
            assert!(hint.starts_with(start), "{line}: {hint}");
        }
    }

    #[test]
    fn names_are_completed() {
        let server_commands = [ServerCommand { name: "pfx".to_owned(), arguments: Vec::new() }];
        let candidates = |typed| super::candidates(typed, &server_commands);
        assert_eq!(candidates("PFX"), (0, vec!["PFX".to_owned()]));
        assert_eq!(candidates("pfad"), (0, vec!["pfadd".to_owned()]));
        assert_eq!(candidates("CONFIG RES"), (0, vec!["CONFIG RESETSTAT".to_owned()]));
        assert_eq!(candidates("help @hy"), (5, vec!["@hyperloglog".to_owned()]));
        assert_eq!(candidates("get x").1, Vec::<String>::new());
    }
}
