//! State shared by the actors of the random workload, and a connection type that reconnects automatically.
//!
//! The context provides unique numbers, the stop flag, the detected failures (a count and one example per kind), and a
//! journal of the most recent commands on each key, taken from MONITOR.
//!
//! Invariants: a failure closes the affected connection but does not stop the run, so that one kind of failure does not
//! hide others. An unreachable server stops the run. No actor waits longer than `PATIENCE` for a reply.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::commands::{Request, words};
use super::is_timeout;
use crate::harness::{Client, Reply, TEST_TIMEOUT, encode_request};

/// Number of recent MONITOR lines kept per key, for failure reports.
const KEPT_LINES: usize = 12;
/// Maximum length, in characters, of a recorded MONITOR line or failure example.
const KEPT_LENGTH: usize = 300;

pub struct StressContext {
    pub port: u16,
    /// True if the server is Redis 7.0.15, which lacks some commands and has known bugs.
    pub against_redis: bool,
    stop: AtomicBool,
    numbers: AtomicU64,
    replies: AtomicU64,
    journal: Mutex<BTreeMap<String, VecDeque<String>>>,
    /// The count and first example of each kind of failure.
    findings: Mutex<BTreeMap<&'static str, (u64, String)>>,
}

impl StressContext {
    pub fn new(port: u16, against_redis: bool) -> StressContext {
        StressContext {
            port,
            against_redis,
            stop: AtomicBool::new(false),
            numbers: AtomicU64::new(1),
            replies: AtomicU64::new(0),
            journal: Mutex::default(),
            findings: Mutex::default(),
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub fn unique_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    pub fn request_stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn record_failure(&self, kind: &'static str, example: String) {
        let mut findings = self.findings.lock().unwrap();
        findings.entry(kind).or_insert((0, shorten(&example, KEPT_LENGTH))).0 += 1;
    }

    /// Returns the number of replies received, excluding BUSY errors.
    pub fn reply_count(&self) -> u64 {
        self.replies.load(Ordering::Relaxed)
    }

    /// Records a failure of the given kind unless `ok` is true. Returns `ok`.
    pub fn check(&self, ok: bool, kind: &'static str, example: impl FnOnce() -> String) -> bool {
        if !ok {
            self.record_failure(kind, example());
        }
        ok
    }

    pub fn findings(&self) -> Vec<String> {
        let findings = self.findings.lock().unwrap();
        findings.iter().map(|(kind, (count, example))| format!("{kind} ({count} times), first {example}")).collect()
    }

    /// Records the most recent MONITOR lines for each key, until the test run stops.
    pub fn record_journal(&self) {
        while !self.is_stopped() {
            let Some(mut client) = Client::try_connect(self.port, Duration::from_millis(200)) else { continue };
            let mut is_open = client.try_send(b"CLIENT NO-EVICT ON\r\nMONITOR\r\n").is_ok();
            while is_open {
                match client.try_reply() {
                    Ok(Reply::Status(line)) => self.add_to_journal(&line),
                    Ok(_) => {}
                    Err(e) => is_open = is_timeout(&e) && !self.is_stopped(),
                }
            }
        }
    }

    fn add_to_journal(&self, line: &str) {
        // MONITOR quotes each argument. A key consists of a letter, a colon and a number.
        let is_key = |word: &&str| word.len() > 2 && word.as_bytes()[1] == b':' && word.as_bytes()[2].is_ascii_digit();
        let keys: Vec<String> = line.split('"').filter(is_key).map(str::to_owned).collect();
        let line = shorten(line, KEPT_LENGTH);
        let mut journal = self.journal.lock().unwrap();
        for key in keys {
            let lines = journal.entry(key).or_default();
            if lines.len() == KEPT_LINES {
                lines.pop_front();
            }
            lines.push_back(line.clone());
        }
    }

    /// Returns the most recent commands that named `key`, one per line.
    pub fn last_commands(&self, key: &str) -> String {
        let journal = self.journal.lock().unwrap();
        journal.get(key).map_or(String::new(), |lines| lines.iter().map(|line| format!("\n      {line}")).collect())
    }
}

/// Guard that stops all actors if the current thread panics.
pub struct StopIfPanicking<'a>(pub &'a StressContext);

impl Drop for StopIfPanicking<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.request_stop();
        }
    }
}

/// A client connection that reconnects after the server closes it.
pub struct Connection<'a> {
    ctx: &'a StressContext,
    port: u16,
    client: Option<Client>,
    /// Commands sent at the start of each connection.
    setup: Vec<Request>,
}

impl<'a> Connection<'a> {
    pub fn new(ctx: &'a StressContext, setup: &[&str]) -> Connection<'a> {
        Connection::with_port(ctx, ctx.port, setup)
    }

    pub fn with_port(ctx: &'a StressContext, port: u16, setup: &[&str]) -> Connection<'a> {
        Connection { ctx, port, client: None, setup: setup.iter().map(|text| words(text)).collect() }
    }

    /// Returns the client, reconnecting if necessary. Returns `None` if the run stops before a connection is made.
    pub fn client(&mut self) -> Option<&mut Client> {
        while self.client.is_none() && !self.ctx.is_stopped() {
            self.client = self.connect();
        }
        self.client.as_mut()
    }

    fn connect(&self) -> Option<Client> {
        let Some(mut client) = Client::try_connect(self.port, TEST_TIMEOUT) else {
            self.ctx.record_failure("a server is unreachable", format!("port {}", self.port));
            self.ctx.request_stop();
            return None;
        };
        let accepted = |request: &Request| {
            client
                .try_send(&encode_request(request))
                .and_then(|()| client.try_reply())
                .is_ok_and(|reply| !is_error(&reply))
        };
        if self.setup.iter().all(accepted) {
            return Some(client);
        }
        // The setup commands are rejected while a script is busy, so back off before the next attempt.
        std::thread::sleep(Duration::from_millis(2));
        None
    }

    pub fn disconnect(&mut self) {
        self.client = None;
    }

    /// Sends `requests`. Returns false if there is no connection or the write fails.
    pub fn send(&mut self, requests: &[Request]) -> bool {
        let bytes: Vec<u8> = requests.iter().flat_map(|request| encode_request(request)).collect();
        let sent = self.client().is_some_and(|client| client.try_send(&bytes).is_ok());
        if !sent {
            self.disconnect();
        }
        sent
    }

    /// Reads the next reply. Returns `None` if the server closed the connection or the read timed out.
    pub fn reply(&mut self, to: &Request) -> Option<Reply> {
        let reply = self.client.as_mut()?.try_reply();
        if reply.as_ref().is_err_and(is_timeout) {
            self.ctx.record_failure("a reply timed out", format!("to {to:?}"));
        }
        if reply.is_err() {
            self.disconnect();
        }
        if reply.as_ref().is_ok_and(|reply| !is_busy(reply)) {
            self.ctx.replies.fetch_add(1, Ordering::Relaxed);
        }
        reply.ok()
    }

    /// Like `reply`, but records a failure if no reply arrives, because the server has no reason to close this
    /// connection.
    pub fn expect_reply(&mut self, to: &Request) -> Option<Reply> {
        let reply = self.reply(to);
        if reply.is_none() {
            self.ctx.record_failure("a connection was closed unexpectedly", format!("after {to:?}"));
        }
        reply
    }

    pub fn call(&mut self, request: &Request) -> Option<Reply> {
        if !self.send(std::slice::from_ref(request)) {
            return None;
        }
        self.reply(request)
    }
}

pub fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// Returns true if the reply is a BUSY error, caused by another client's script.
pub fn is_busy(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("BUSY"))
}

pub fn shorten(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}
