//! `--fuzz`: sends random commands to find crashes, hangs and protocol errors in a server.
//!
//! Uses several connections and prints the last commands sent before a failure. It does not check that replies are
//! correct.
//!
//! Invariants: each connection waits for every reply, so the last command printed is the one that got no reply.
//!
//! Counterpart in C Redis: none; `fuzzer_client.c` in Valkey.

mod commands;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::quote;
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element};
use redstart_os::sys::clock;

use super::load::Node;
use super::options::{Options, THREADS_MAX};
use super::{DEFAULT_REQUESTS, connect, output_error};
use crate::connection::{Session, elements, reason};

use commands::{Command, Generator};

pub use commands::Extras;

const DEFAULT_KEYS: u64 = 20;
/// No generated command should take longer than this.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// No generated command should produce a longer reply.
const MAX_REPLY_LEN: usize = 1 << 30;
/// The number of recent commands printed for a failed connection.
const HISTORY_LEN: usize = 10;
const MAX_SHOWN_BYTES: usize = 100;

/// The verbosity of the fuzzer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum LogLevel {
    Off,
    Errors,
    Info,
    Debug,
}

impl LogLevel {
    /// Parses the value of `--fuzz-loglevel`.
    pub fn from_name(name: &str) -> Option<LogLevel> {
        match name {
            "none" => Some(LogLevel::Off),
            "error" => Some(LogLevel::Errors),
            "info" => Some(LogLevel::Info),
            "debug" => Some(LogLevel::Debug),
            _ => None,
        }
    }
}

/// State shared by all connections.
struct Shared<'a> {
    options: &'a Options,
    limit: u64,
    end: Option<Instant>,
    /// The number of commands that the connections have sent or reserved for sending.
    issued: AtomicU64,
    stop: AtomicBool,
}

/// Counts of command outcomes on one connection.
#[derive(Default)]
struct Tally {
    answered: u64,
    errors: u64,
    /// Error replies that report a syntax error, a wrong argument count or an unknown command or option.
    syntax_errors: u64,
    closed: u64,
}

/// Runs the fuzzer. Returns an error if the server crashed, hung or violated the protocol.
pub fn run(options: &Options, nodes: &[Node], out: &mut dyn Write) -> Result<(), String> {
    let seed = options.seed.unwrap_or_else(clock::monotonic_ns);
    let began = Instant::now();
    let default_limit = if options.duration.is_some() { u64::MAX } else { DEFAULT_REQUESTS };
    let shared = Shared {
        options,
        limit: options.requests.unwrap_or(default_limit),
        end: options.duration.map(|seconds| began + Duration::from_secs_f64(seconds)),
        issued: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    };
    let count = options.clients.min(THREADS_MAX);
    let is_logged = |level: LogLevel| options.fuzz_log_level >= level;
    if is_logged(LogLevel::Info) {
        writeln!(out, "Random commands on {count} connections, --seed {seed}")
            .and_then(|()| out.flush())
            .map_err(|error| output_error(&error))?;
    }
    let (log_tx, lines) = sync_channel(1000);
    let ends: Vec<Result<Tally, String>> = thread::scope(|scope| {
        let work = |number: usize| {
            let (node, shared, log_tx) = (&nodes[number % nodes.len()], &shared, log_tx.clone());
            scope.spawn(move || {
                let done =
                    FuzzClient::new(shared, node, seed.wrapping_add(number as u64), log_tx).and_then(FuzzClient::work);
                shared.stop.fetch_or(done.is_err(), Relaxed);
                done
            })
        };
        let threads: Vec<_> = (0..count).map(work).collect();
        drop(log_tx);
        // Write errors are ignored so that fuzzing continues if standard output is closed.
        lines.iter().for_each(|line: String| drop(writeln!(out, "{line}")));
        threads.into_iter().map(|thread| thread.join().expect("a panic aborts the process")).collect()
    });
    let mut sum = Tally::default();
    let mut failures = Vec::new();
    for end in ends {
        match end {
            Ok(Tally { answered, errors, syntax_errors, closed }) => {
                sum.answered += answered;
                sum.errors += errors;
                sum.syntax_errors += syntax_errors;
                sum.closed += closed;
            }
            Err(text) => failures.push(text),
        }
    }
    if !failures.is_empty() {
        return Err(if is_logged(LogLevel::Errors) { failures.join("\n") } else { String::new() });
    }
    if is_logged(LogLevel::Info) {
        let Tally { answered, errors, syntax_errors, closed } = sum;
        let seconds = began.elapsed().as_secs_f64();
        writeln!(
            out,
            "{answered} commands in {seconds:.2} seconds: {errors} error replies, of which {syntax_errors} \
             were syntax errors; {closed} connections were closed by the server"
        )
        .map_err(|error| output_error(&error))?;
    }
    Ok(())
}

/// One fuzzing connection. It reconnects when the server closes it.
struct FuzzClient<'a> {
    shared: &'a Shared<'a>,
    node: &'a Node,
    session: Session,
    generator: Generator,
    history: VecDeque<String>,
    /// The channel to which each command and its reply are sent for logging, at log level `debug`.
    log_tx: SyncSender<String>,
    tally: Tally,
}

impl<'a> FuzzClient<'a> {
    fn new(
        shared: &'a Shared<'a>,
        node: &'a Node,
        seed: u64,
        log_tx: SyncSender<String>,
    ) -> Result<FuzzClient<'a>, String> {
        let options = shared.options;
        let prefix = node.tag.as_ref().map_or(&[][..], <[u8; 5]>::as_slice);
        let generator = Generator::new(seed, options.range.unwrap_or(DEFAULT_KEYS), prefix, options.fuzz);
        let session = connect(&options.server, &node.resolved_addr.endpoint())?;
        Ok(FuzzClient { shared, node, session, generator, history: VecDeque::new(), log_tx, tally: Tally::default() })
    }

    fn work(mut self) -> Result<Tally, String> {
        let Shared { limit, end, issued, stop, .. } = self.shared;
        while !stop.load(Relaxed) && end.is_none_or(|end| Instant::now() < end) {
            for command in self.generator.next() {
                if issued.fetch_add(1, Relaxed) >= *limit {
                    return Ok(self.tally);
                }
                if !self.send(&command)? {
                    // The fuzzer had to reconnect. The new connection is not inside MULTI, so skip the rest of the
                    // transaction.
                    break;
                }
            }
        }
        Ok(self.tally)
    }

    /// Sends a command. Returns false if the server closed the connection and a new one was opened.
    fn send(&mut self, command: &Command) -> Result<bool, String> {
        if self.history.len() == HISTORY_LEN {
            self.history.pop_front();
        }
        self.history.push_back(format_command(command));
        match self.call(command) {
            Ok(reply) => {
                self.count(&reply);
                Ok(true)
            }
            Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut) => {
                Err(self.failure(&error))
            }
            // A server may close a connection that exceeds a limit. If reconnecting fails too, the server is down.
            Err(error) => match connect(&self.shared.options.server, &self.node.resolved_addr.endpoint()) {
                Ok(session) => {
                    self.session = session;
                    self.tally.closed += 1;
                    Ok(false)
                }
                Err(_) => Err(self.failure(&error)),
            },
        }
    }

    fn call(&mut self, command: &Command) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, command.iter().map(Vec::as_slice));
        self.session.send(&bytes)?;
        match self.session.wait(false, Some(REPLY_TIMEOUT))? {
            Some(_) => reader::read(self.session.input(), MAX_REPLY_LEN),
            None => Err(ErrorKind::TimedOut.into()),
        }
    }

    fn count(&mut self, reply: &[u8]) {
        let elements = elements(reply);
        self.tally.answered += 1;
        if let Some(Element::Error(text)) = elements.first() {
            let text = String::from_utf8_lossy(text);
            self.tally.errors += 1;
            let is_syntax_error =
                ["syntax error", "wrong number of arguments", "unknown "].iter().any(|word| text.contains(word));
            self.tally.syntax_errors += u64::from(is_syntax_error);
        }
        if self.shared.options.fuzz_log_level == LogLevel::Debug
            && let Some(command) = self.history.back()
        {
            // The receiver outlives all senders, so this cannot fail.
            let _ = self.log_tx.send(format!("{command} -> {}", format_reply(reply)));
        }
    }

    fn failure(&self, error: &io::Error) -> String {
        let why = match error.kind() {
            ErrorKind::InvalidData => "the reply is not valid RESP".to_owned(),
            ErrorKind::TimedOut => format!("no reply within {} seconds", REPLY_TIMEOUT.as_secs()),
            ErrorKind::UnexpectedEof => "the server closed the connection, and reconnecting failed".to_owned(),
            _ => reason(error),
        };
        let last: Vec<&str> = self.history.iter().map(String::as_str).collect();
        format!("Error: {}: {why}. The last commands of this connection:\n    {}", self.node.name, last.join("\n    "))
    }
}

/// Formats a command as it would be typed, truncating long arguments.
fn format_command(command: &Command) -> String {
    let word = |word: &Vec<u8>| {
        let mut text = Vec::new();
        quote::repr(&mut text, word.get(..MAX_SHOWN_BYTES).unwrap_or(word));
        let dots = if word.len() > MAX_SHOWN_BYTES { "..." } else { "" };
        String::from_utf8_lossy(&text).into_owned() + dots
    };
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}

fn format_reply(reply: &[u8]) -> String {
    reply.get(..MAX_SHOWN_BYTES).unwrap_or(reply).escape_ascii().to_string()
}
