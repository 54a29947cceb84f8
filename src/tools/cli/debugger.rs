//! `--ldb`, the client side of the Lua debugger.
//!
//! Starts a debugging session, forwards input lines to the server, which implements the debugger commands, and prints
//! its output in colour. The session can be restarted.
//!
//! Invariants: after the session ends, input lines are ordinary commands on a new connection.
//!
//! Counterpart in C Redis: `evalMode`, and the debugger parts of `repl` and `cliFormatReplyRaw`.

use std::io::{self, Write};

use redstart_base::{quote, text_file};

use super::client::ConnectionError;
use super::format::{self, Output};
use super::lines::{self, ControlFlow, InputHelp, LineSource};
use super::options::{DebugMode, Options};
use super::repl::Repl;
use super::reply::Reply;
use super::stdio::eprint_line;
use super::{CliError, eval_command};

const BANNER: &str = "\
Lua debugging session started.
help    -- List the debugger's commands.
restart -- Run the script again from its first line.
quit    -- Leave the debugger.

";

/// The last line that the debugger sends before the script's reply.
const END_SESSION: &[u8] = b"<endsession>";

pub fn run(options: &Options, file: &[u8], debug_mode: DebugMode) -> Result<i32, CliError> {
    let mut repl = Repl::new(options, true);
    let mut source = lines::open_source(&mut repl)?;
    loop {
        print(BANNER.as_bytes())?;
        // Reread the script on every restart, because it may have been edited.
        let command = eval_command(options, file)?;
        repl.client.open().map_err(CliError::new)?;
        let mode = if debug_mode == DebugMode::Sync { b"sync".as_slice() } else { b"yes" };
        if let Reply::Error(text) = repl.client.call(&[b"SCRIPT", b"DEBUG", mode])? {
            return Err(CliError::new(format!("SCRIPT DEBUG failed: {}", String::from_utf8_lossy(&text))));
        }
        if let Some(result) = send_and_print(&mut repl, &command)? {
            print(b"Eval debugging session can't start:\n")?;
            print(&standard(&result, options))?;
            return Ok(0);
        }
        let mut flow = debug(&mut repl, source.as_mut(), debug_mode)?;
        if flow == ControlFlow::Continue {
            if let Err(text) = repl.client.open() {
                eprint_line(text);
            }
            flow = lines::run_loop(&mut repl, source.as_mut())?;
        }
        if flow != ControlFlow::Restart {
            return Ok(0);
        }
        print(b"\n")?;
    }
}

/// Runs the debugger prompt. Returns `ControlFlow::Continue` when the session has ended.
fn debug(repl: &mut Repl<'_>, source: &mut dyn LineSource, debug_mode: DebugMode) -> Result<ControlFlow, CliError> {
    while let Some(line) = source.read_line("lua debugger> ", InputHelp::default())? {
        let Some((args, times)) = lines::split_repeat_count(split_line(&line))? else { continue };
        match args[0].to_ascii_lowercase().as_slice() {
            b"quit" | b"exit" => return Ok(ControlFlow::Quit),
            b"restart" => return Ok(ControlFlow::Restart),
            _ => {}
        }
        for _ in 0..times {
            let result = match send_and_print(repl, &args) {
                Ok(None) => continue,
                Ok(Some(result)) => result,
                Err(ConnectionError(text)) => {
                    eprint_line(format_args!("Error: {text}"));
                    return Ok(ControlFlow::Continue);
                }
            };
            print(&standard(&result, repl.options))?;
            let suffix = if debug_mode == DebugMode::Sync { "" } else { " -- dataset changes rolled back" };
            print(format!("\n(Lua debugging session ended{suffix})\n\n").as_bytes())?;
            return Ok(ControlFlow::Continue);
        }
    }
    Ok(ControlFlow::Quit)
}

/// Splits a line into arguments. The Lua code after `eval` is a single argument, regardless of quotes.
fn split_line(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let line = text_file::strip_bom(line).trim_ascii_start();
    match line.iter().position(|byte| *byte == b' ').map(|at| line.split_at(at)) {
        Some((name @ (b"e" | b"eval"), code)) => Some(vec![name.to_vec(), code[1..].to_vec()]),
        _ => quote::split_args(line),
    }
}

/// Sends a debugger command and prints the output. Returns the script's reply if the session has ended.
fn send_and_print(repl: &mut Repl<'_>, command: &[Vec<u8>]) -> Result<Option<Reply>, ConnectionError> {
    let client = &mut repl.client;
    client.send(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    let answer = client.read()?;
    let lines = if matches!(answer, Reply::Array(_)) { answer.elements() } else { std::slice::from_ref(&answer) };
    let has_ended = lines.last().and_then(Reply::text) == Some(END_SESSION);
    let mut text = Vec::new();
    for line in &lines[..lines.len() - usize::from(has_ended)] {
        match line {
            Reply::Status(line) => text.extend([b"\x1b[", colour(line), b"m", line, b"\x1b[0m\n"].concat()),
            other => text.extend(format::render(other, Output::Raw, false, &repl.options.style)),
        }
    }
    if has_ended {
        text.push(b'\n');
    }
    print(&text).map_err(|error| ConnectionError::from_io(&error))?;
    if has_ended { client.read().map(Some) } else { Ok(None) }
}

/// Returns the ANSI colour of a debugger output line. A source line is highlighted if it is the current line or has a
/// breakpoint. Other lines are coloured by their leading tag, such as `<error>`.
fn colour(line: &[u8]) -> &'static [u8] {
    const PLAIN: &[u8] = b"0;37;49";
    const BRIGHT: &[u8] = b"1;37;49";
    if let [first, second, third, number, _, ..] = line
        && number.is_ascii_digit()
    {
        return match (first, second, third) {
            (_, b'>', _) => b"0;33;49",
            (_, _, b'#') => BRIGHT,
            _ => PLAIN,
        };
    }
    let has = |tag: &str| line.windows(tag.len()).any(|part| part == tag.as_bytes());
    let tags: [(&str, &[u8]); 7] = [
        ("<value>", b"0;35;49"),
        ("<retval>", b"0;35;49"),
        ("<hint>", BRIGHT),
        ("<error>", b"0;31;49"),
        ("<reply>", b"0;36;49"),
        ("<redis>", b"0;32;49"),
        ("<debug>", BRIGHT),
    ];
    tags.into_iter().find(|(tag, _)| has(tag)).map_or(PLAIN, |(_, colour)| colour)
}

fn standard(reply: &Reply, options: &Options) -> Vec<u8> {
    format::render(reply, Output::Standard, false, &options.style)
}

fn print(text: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lua_code_is_one_argument() {
        let words = |line: &str| split_line(line.as_bytes()).map(|words| words.concat());
        assert_eq!(super::split_line(b" eval a  \"b").unwrap(), [b"eval".as_slice(), b"a  \"b"]);
        assert_eq!(words("redis set k \"a b\"").as_deref(), Some(b"redissetka b".as_slice()));
        assert_eq!((words("evaluate \"x"), words("")), (None, Some(Vec::new())));
    }

    #[test]
    fn tags_inside_source_lines_do_not_affect_colour() {
        for (line, code) in [
            ("-> 3   x()", "0;33;49"),
            ("->#3   x()", "0;33;49"),
            ("  #3   x()", "1;37;49"),
            ("   3   '<error>'", "0;37;49"),
            ("-> <error>", "0;31;49"),
            ("<reply> \"<redis>\"", "0;36;49"),
            ("<debug> line 1: 2", "1;37;49"),
            ("* Stopped at 1", "0;37;49"),
            ("", "0;37;49"),
        ] {
            assert_eq!(colour(line.as_bytes()), code.as_bytes(), "{line}");
        }
    }
}
