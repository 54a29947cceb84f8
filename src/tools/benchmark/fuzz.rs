//! `--fuzz`: random commands, to find what a server cannot take.
//!
//! *Duty:* send them on several connections, and notice a server that ends, hangs or talks nonsense; tell the commands
//! before it. *Does not know:* which commands (`commands`), and whether a reply is right. *Invariant:* a connection waits
//! for each reply, so the last command is the one that had none. *Counterpart in C Redis:* none; `fuzzer_client.c` of
//! Valkey.

mod commands;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use super::load::Node;
use super::options::{Options, THREADS_MAX};
use super::{REQUESTS, enter, told};
use crate::base::quote;
use crate::resp::encode;
use crate::resp::reader::{self, Element};
use crate::sys::clock;
use crate::tools::connection::{Session, elements, reason};

use commands::{Command, Generator};

pub use commands::Extras;

const KEYS: u64 = 20;
/// No command that is sent takes longer.
const PATIENCE: Duration = Duration::from_secs(15);
/// No reply that is asked for is longer.
const LONGEST_REPLY: usize = 1 << 30;
/// So many commands are told of a connection that has failed.
const REMEMBERED: usize = 10;
const SHOWN: usize = 100;

/// What is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum Told {
    Nothing,
    Errors,
    Info,
    Everything,
}

impl Told {
    /// As `--fuzz-loglevel` names it.
    pub fn named(name: &str) -> Option<Told> {
        match name {
            "none" => Some(Told::Nothing),
            "error" => Some(Told::Errors),
            "info" => Some(Told::Info),
            "debug" => Some(Told::Everything),
            _ => None,
        }
    }
}

/// What all connections have in common.
struct Shared<'a> {
    options: &'a Options,
    limit: u64,
    end: Option<Instant>,
    /// Commands that somebody has taken upon himself.
    issued: AtomicU64,
    stop: AtomicBool,
}

/// What became of the commands of a connection.
#[derive(Default)]
struct Tally {
    answered: u64,
    refused: u64,
    /// Refused since the words are no command, as far as the server says.
    misread: u64,
    closed: u64,
}

/// Sends the commands; an error is a server that could not take them.
pub fn run(options: &Options, nodes: &[Node], out: &mut dyn Write) -> Result<(), String> {
    let seed = options.seed.unwrap_or_else(clock::monotonic_ns);
    let began = Instant::now();
    let endless = if options.duration.is_some() { u64::MAX } else { REQUESTS };
    let shared = Shared {
        options,
        limit: options.requests.unwrap_or(endless),
        end: options.duration.map(|seconds| began + Duration::from_secs_f64(seconds)),
        issued: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    };
    let count = options.clients.min(THREADS_MAX);
    let tells = |least: Told| options.fuzz_told >= least;
    if tells(Told::Info) {
        writeln!(out, "Random commands on {count} connections, --seed {seed}")
            .and_then(|()| out.flush())
            .map_err(|error| told(&error))?;
    }
    let (tell, lines) = sync_channel(1000);
    let ends: Vec<Result<Tally, String>> = thread::scope(|scope| {
        let work = |number: usize| {
            let (node, shared, tell) = (&nodes[number % nodes.len()], &shared, tell.clone());
            scope.spawn(move || {
                let done = Talk::new(shared, node, seed.wrapping_add(number as u64), tell).and_then(Talk::work);
                shared.stop.fetch_or(done.is_err(), Relaxed);
                done
            })
        };
        let threads: Vec<_> = (0..count).map(work).collect();
        drop(tell);
        // Where nobody reads them the commands are sent all the same.
        lines.iter().for_each(|line: String| drop(writeln!(out, "{line}")));
        threads.into_iter().map(|thread| thread.join().expect("a panic has ended the program")).collect()
    });
    let mut sum = Tally::default();
    let mut failures = Vec::new();
    for end in ends {
        match end {
            Ok(Tally { answered, refused, misread, closed }) => {
                sum.answered += answered;
                sum.refused += refused;
                sum.misread += misread;
                sum.closed += closed;
            }
            Err(text) => failures.push(text),
        }
    }
    if !failures.is_empty() {
        return Err(if tells(Told::Errors) { failures.join("\n") } else { String::new() });
    }
    if tells(Told::Info) {
        let Tally { answered, refused, misread, closed } = sum;
        let seconds = began.elapsed().as_secs_f64();
        writeln!(
            out,
            "{answered} commands in {seconds:.2} seconds: {refused} were refused, {misread} of them as no command; \
             {closed} connections were closed by the server"
        )
        .map_err(|error| told(&error))?;
    }
    Ok(())
}

/// One connection, made anew when the server closes it.
struct Talk<'a> {
    shared: &'a Shared<'a>,
    node: &'a Node,
    session: Session,
    generator: Generator,
    last: VecDeque<String>,
    /// Where each command goes with its reply, if all are to be told.
    tell: SyncSender<String>,
    tally: Tally,
}

impl<'a> Talk<'a> {
    fn new(shared: &'a Shared<'a>, node: &'a Node, seed: u64, tell: SyncSender<String>) -> Result<Talk<'a>, String> {
        let options = shared.options;
        let prefix = node.tag.as_ref().map_or(&[][..], <[u8; 5]>::as_slice);
        let generator = Generator::new(seed, options.range.unwrap_or(KEYS), prefix, options.fuzz);
        let session = enter(&options.server, &node.door.endpoint())?;
        Ok(Talk { shared, node, session, generator, last: VecDeque::new(), tell, tally: Tally::default() })
    }

    fn work(mut self) -> Result<Tally, String> {
        let Shared { limit, end, issued, stop, .. } = self.shared;
        while !stop.load(Relaxed) && end.is_none_or(|end| Instant::now() < end) {
            for command in self.generator.next() {
                if issued.fetch_add(1, Relaxed) >= *limit {
                    return Ok(self.tally);
                }
                if !self.send(&command)? {
                    // What is left of a transaction has no beginning any more.
                    break;
                }
            }
        }
        Ok(self.tally)
    }

    /// `false`: the server has closed the connection, and another one is there.
    fn send(&mut self, command: &Command) -> Result<bool, String> {
        if self.last.len() == REMEMBERED {
            self.last.pop_front();
        }
        self.last.push_back(shown(command));
        match self.ask(command) {
            Ok(reply) => {
                self.count(&reply);
                Ok(true)
            }
            Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut) => {
                Err(self.failure(&error))
            }
            // A server may close a connection that asks for too much. One that has ended takes no other.
            Err(error) => match enter(&self.shared.options.server, &self.node.door.endpoint()) {
                Ok(session) => {
                    self.session = session;
                    self.tally.closed += 1;
                    Ok(false)
                }
                Err(_) => Err(self.failure(&error)),
            },
        }
    }

    fn ask(&mut self, command: &Command) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, command.iter().map(Vec::as_slice));
        self.session.send(&bytes)?;
        match self.session.wait(false, Some(PATIENCE))? {
            Some(_) => reader::read(self.session.input(), LONGEST_REPLY),
            None => Err(ErrorKind::TimedOut.into()),
        }
    }

    fn count(&mut self, reply: &[u8]) {
        let elements = elements(reply);
        self.tally.answered += 1;
        if let Some(Element::Error(text)) = elements.first() {
            let text = String::from_utf8_lossy(text);
            self.tally.refused += 1;
            let is_misread =
                ["syntax error", "wrong number of arguments", "unknown "].iter().any(|word| text.contains(word));
            self.tally.misread += u64::from(is_misread);
        }
        if self.shared.options.fuzz_told == Told::Everything
            && let Some(command) = self.last.back()
        {
            // Who listens does so to the end.
            let _ = self.tell.send(format!("{command} -> {}", brief(reply)));
        }
    }

    fn failure(&self, error: &io::Error) -> String {
        let why = match error.kind() {
            ErrorKind::InvalidData => "what it says is no reply".to_owned(),
            ErrorKind::TimedOut => format!("no reply within {} seconds", PATIENCE.as_secs()),
            ErrorKind::UnexpectedEof => "it has closed the connection, and takes no other".to_owned(),
            _ => reason(error),
        };
        let last: Vec<&str> = self.last.iter().map(String::as_str).collect();
        format!("Error: {}: {why}. The last commands of this connection:\n    {}", self.node.name, last.join("\n    "))
    }
}

/// A command as it could be typed, cut where it is long.
fn shown(command: &Command) -> String {
    let word = |word: &Vec<u8>| {
        let mut text = Vec::new();
        quote::repr(&mut text, word.get(..SHOWN).unwrap_or(word));
        let dots = if word.len() > SHOWN { "..." } else { "" };
        String::from_utf8_lossy(&text).into_owned() + dots
    };
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}

fn brief(reply: &[u8]) -> String {
    reply.get(..SHOWN).unwrap_or(reply).escape_ascii().to_string()
}
