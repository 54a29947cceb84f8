//! Byte-exact tests of redis-cli's output and exit code for every kind of reply.
//!
//! Runs the command lines in `cli.txt` against a mock server with the replies given there, and compares standard
//! output, standard error and exit code. If redis-cli 7.0.15 is installed, it must print the same, except for blocks
//! marked `ours`. `BLESS=1` rewrites the expected output, using Redis's tool if it is installed.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use redstart_base::quote::split_args;

use crate::harness::redis7_binary;

pub const CLI: &str = env!("CARGO_BIN_EXE_redis-cli");
const TRANSCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/cli.txt");

/// Canned replies by command name. An empty reply closes the connection.
pub type Replies = HashMap<Vec<u8>, Vec<u8>>;

fn serve(mut stream: TcpStream, replies: &Replies) -> Option<()> {
    let mut input = BufReader::new(stream.try_clone().ok()?);
    let number = |input: &mut BufReader<TcpStream>| {
        let mut line = String::new();
        input.read_line(&mut line).ok()?;
        line.get(1..)?.trim_end().parse::<usize>().ok()
    };
    loop {
        let mut args = Vec::new();
        for _ in 0..number(&mut input)? {
            let mut arg = vec![0; number(&mut input)? + 2];
            input.read_exact(&mut arg).ok()?;
            arg.truncate(arg.len() - 2);
            args.push(arg);
        }
        let reply = replies.get(&args[0]).map_or(b"-ERR unknown command\r\n".as_slice(), |reply| reply);
        stream.write_all(reply).ok()?;
        // A truncated reply also closes the connection.
        if !reply.ends_with(b"\r\n") {
            return None;
        }
    }
}

/// Starts a mock server with canned replies and returns its port. It runs until the process exits.
pub fn listen(replies: Replies) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        thread::scope(|scope| {
            for stream in listener.incoming().flatten() {
                scope.spawn(|| serve(stream, &replies));
            }
        });
    });
    port
}

/// One test case: the command line, the standard input and the expected output.
struct Block {
    line: String,
    input: String,
    printed: String,
}

impl Block {
    fn is_ours(&self) -> bool {
        self.line.starts_with("ours")
    }

    fn run(&self, program: &Path, port: &str, other: &str) -> String {
        let args = split_args(self.line.split_once('$').unwrap().1.as_bytes()).unwrap();
        let mut child = Command::new(program)
            .args(["-p", port])
            .args(args.iter().map(|arg| str::from_utf8(arg).unwrap()))
            .env_remove("REDISCLI_AUTH")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let typed = split_args(format!("\"{}\"", self.input).as_bytes()).unwrap().remove(0);
        // The write fails if the program exits without reading its input.
        let _ = child.stdin.take().unwrap().write_all(&typed);
        let output = child.wait_with_output().unwrap();
        let mut printed = String::new();
        for (mark, bytes) in [('|', &output.stdout), ('!', &output.stderr)] {
            for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
                let text = piece.escape_ascii().to_string().replace(port, "PORT").replace(other, "OTHER");
                // Each output line becomes one transcript line. A trailing backslash marks a missing newline.
                match text.strip_suffix("\\n") {
                    Some(text) => writeln!(printed, "{mark}{text}").unwrap(),
                    None => writeln!(printed, "{mark}{text}\\").unwrap(),
                }
            }
        }
        writeln!(printed, "={}", output.status.code().unwrap()).unwrap();
        printed
    }
}

#[test]
#[ignore = "slow"]
fn each_kind_of_reply_is_printed_as_redis_cli_prints_it() {
    let text = std::fs::read_to_string(TRANSCRIPT).unwrap();
    let (mut head, mut blocks) = (String::new(), Vec::<Block>::new());
    let mut replies = [Replies::new(), Replies::new()];
    for line in text.lines() {
        match (line.split_once('$'), blocks.last_mut()) {
            (Some((before, _)), _) if before.is_empty() || before == "ours " => {
                blocks.push(Block { line: line.to_owned(), input: String::new(), printed: String::new() });
            }
            (_, Some(block)) if line.starts_with('<') => block.input = line[1..].to_owned(),
            (_, Some(block)) if !line.is_empty() => block.printed += &format!("{line}\n"),
            (_, None) => {
                head += &format!("{line}\n");
                let words = split_args(line.as_bytes()).unwrap();
                if let [kind @ (b"reply" | b"other"), name, reply] =
                    words.iter().map(Vec::as_slice).collect::<Vec<_>>()[..]
                {
                    replies[usize::from(kind == b"other")].insert(name.to_vec(), reply.to_vec());
                }
            }
            _ => {}
        }
    }
    let [mut replies, others] = replies;
    let other = listen(others).to_string();
    for reply in replies.values_mut() {
        if let Some(at) = reply.windows(5).position(|part| part == b"OTHER") {
            reply.splice(at..at + 5, other.bytes());
        }
    }
    let (port, redis_tool) = (listen(replies).to_string(), redis7_binary("redis-cli"));
    let bless = std::env::var_os("BLESS").is_some();
    let (mut written, mut wrong) = (head, Vec::new());
    for block in &blocks {
        let ours = block.run(CLI.as_ref(), &port, &other);
        let theirs =
            redis_tool.as_ref().filter(|_| !block.is_ours()).map(|redis_tool| block.run(redis_tool, &port, &other));
        if bless {
            let input = if block.input.is_empty() { String::new() } else { format!("<{}\n", block.input) };
            written += &format!("{}\n{input}{}\n", block.line, theirs.as_ref().unwrap_or(&ours));
            continue;
        }
        if ours != block.printed {
            wrong.push(format!(
                "{}
{ours}instead of
{}",
                block.line, block.printed
            ));
        }
        if theirs.is_some_and(|theirs| theirs != ours) {
            wrong.push(format!(
                "{}
redis-cli 7.0.15 differs",
                block.line
            ));
        }
    }
    if bless {
        std::fs::write(TRANSCRIPT, written.trim_end().to_owned() + "\n").unwrap();
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
