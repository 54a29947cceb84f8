//! `--ldb`: a script that is run line by line, by somebody who asks it questions meanwhile.
//!
//! *Duty:* begin a session, pass lines on to the server, show in colours what it says, and begin anew.
//! *Does not know:* the commands of the debugger; the server has them. *Invariant:* when the session has ended, lines are
//! commands for the server as ever, on a new connection. *Counterpart in C Redis:* `evalMode`, and what `repl` and
//! `cliFormatReplyRaw` do for it.

use std::io::{self, Write};

use super::client::Trouble;
use super::format::{self, Output};
use super::lines::{self, Help, Source, Then};
use super::options::{Debugging, Options};
use super::outlet::complain;
use super::reply::Reply;
use super::talk::Talk;
use super::{Stop, script};
use crate::base::{quote, text_file};

const GREETING: &str = "\
Lua debugging session started, please use:
quit    -- End the session.
restart -- Restart the script in debug mode again.
help    -- Show Lua script debugging commands.

";

/// What the server says last, before the reply of the script.
const END: &[u8] = b"<endsession>";

pub fn run(options: &Options, file: &[u8], how: Debugging) -> Result<i32, Stop> {
    let mut talk = Talk::new(options, true);
    let mut source = lines::source(&mut talk)?;
    loop {
        print(GREETING.as_bytes())?;
        // Read anew, since it may have been mended.
        let command = script(options, file)?;
        talk.client.open().map_err(Stop::with)?;
        let mode = if how == Debugging::InPlace { b"sync".as_slice() } else { b"yes" };
        if let Reply::Error(text) = talk.client.ask(&[b"SCRIPT", b"DEBUG", mode])? {
            return Err(Stop::with(format!("SCRIPT DEBUG failed: {}", String::from_utf8_lossy(&text))));
        }
        if let Some(result) = tell(&mut talk, &command)? {
            print(b"Eval debugging session can't start:\n")?;
            print(&standard(&result, options))?;
            return Ok(0);
        }
        let mut then = debug(&mut talk, source.as_mut(), how)?;
        if then == Then::GoOn {
            if let Err(text) = talk.client.open() {
                complain(text);
            }
            then = lines::converse(&mut talk, source.as_mut())?;
        }
        if then != Then::Restart {
            return Ok(0);
        }
        print(b"\n")?;
    }
}

/// Lines for the debugger. [`ControlFlow::Continue`]: the session has ended.
fn debug(talk: &mut Talk<'_>, source: &mut dyn Source, how: Debugging) -> Result<Then, Stop> {
    while let Some(line) = source.line("lua debugger> ", Help::default())? {
        let Some((args, times)) = lines::taken_apart(words(&line))? else { continue };
        match args[0].to_ascii_lowercase().as_slice() {
            b"quit" | b"exit" => return Ok(Then::Quit),
            b"restart" => return Ok(Then::Restart),
            _ => {}
        }
        for _ in 0..times {
            let result = match tell(talk, &args) {
                Ok(None) => continue,
                Ok(Some(result)) => result,
                Err(Trouble(text)) => {
                    complain(format_args!("Error: {text}"));
                    return Ok(Then::GoOn);
                }
            };
            print(&standard(&result, talk.options))?;
            let fate = if how == Debugging::InPlace { "" } else { " -- dataset changes rolled back" };
            print(format!("\n(Lua debugging session ended{fate})\n\n").as_bytes())?;
            return Ok(Then::GoOn);
        }
    }
    Ok(Then::Quit)
}

/// The arguments of a line. Lua code is one, whatever quotes it has.
fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let line = text_file::strip_bom(line).trim_ascii_start();
    match line.iter().position(|byte| *byte == b' ').map(|at| line.split_at(at)) {
        Some((name @ (b"e" | b"eval"), code)) => Some(vec![name.to_vec(), code[1..].to_vec()]),
        _ => quote::split_args(line),
    }
}

/// Sends a command and shows the answer. `Some`: the session has ended, with this reply of the script.
fn tell(talk: &mut Talk<'_>, command: &[Vec<u8>]) -> Result<Option<Reply>, Trouble> {
    let client = &mut talk.client;
    client.send(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    let answer = client.read()?;
    let lines = if matches!(answer, Reply::Array(_)) { answer.parts() } else { std::slice::from_ref(&answer) };
    let has_ended = lines.last().and_then(Reply::text) == Some(END);
    let mut text = Vec::new();
    for line in &lines[..lines.len() - usize::from(has_ended)] {
        match line {
            Reply::Status(line) => text.extend([b"\x1b[", colour(line), b"m", line, b"\x1b[0m\n"].concat()),
            other => text.extend(format::whole(other, Output::Raw, false, &talk.options.marks)),
        }
    }
    if has_ended {
        text.push(b'\n');
    }
    print(&text).map_err(|error| Trouble::of(&error))?;
    if has_ended { client.read().map(Some) } else { Ok(None) }
}

/// Lines of the source have one of their own if they are next or have a breakpoint; others say by a tag what they are.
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
    format::whole(reply, Output::Standard, false, &options.marks)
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
        let words = |line: &str| words(line.as_bytes()).map(|words| words.concat());
        assert_eq!(super::words(b" eval a  \"b").unwrap(), [b"eval".as_slice(), b"a  \"b"]);
        assert_eq!(words("redis set k \"a b\"").as_deref(), Some(b"redissetka b".as_slice()));
        assert_eq!((words("evaluate \"x"), words("")), (None, Some(Vec::new())));
    }

    #[test]
    fn a_tag_in_the_source_does_not_colour_it() {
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
