//! `Node`, a pipelined connection to one server of a source or target, and `Info`, its parsed INFO.
//!
//! Invariants: every read and write has a timeout. Messages name a command, but never its arguments, which can be
//! passwords. After a `Failure`, replies may be outstanding, so the caller must not use the connection again.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use crate::resp::{encode, reader};
use crate::tools::cli::CliError;
use crate::tools::cli::client::ConnectionError;
use crate::tools::cli::reply::Reply;
use crate::tools::connection::{self, Endpoint, Server, Session};
use crate::tools::printable;

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The error codes that end after a failover, a resharding or a load.
const TRANSIENT_ERRORS: [&[u8]; 7] =
    [b"MOVED ", b"ASK ", b"TRYAGAIN ", b"CLUSTERDOWN ", b"LOADING ", b"MASTERDOWN ", b"BUSY "];

#[derive(Debug)]
pub enum Failure {
    /// Another attempt would fail in the same way.
    Fatal(String),
    /// Another attempt with new connections may succeed.
    Transient(String),
}

impl Failure {
    pub fn text(&self) -> &str {
        let (Failure::Fatal(text) | Failure::Transient(text)) = self;
        text
    }
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> CliError {
        CliError::new(format!("Error: {}", failure.text()))
    }
}

pub struct Node {
    pub endpoint: Endpoint,
    /// The side and address for messages, such as `the source 10.0.0.1:6379`.
    pub name: String,
    pub session: Session,
    queued: Vec<u8>,
    deadline: Option<Instant>,
}

impl Node {
    /// Connects to `endpoint` with the credentials and TLS settings of `server`.
    pub fn open(side: &str, server: &Server, endpoint: &Endpoint) -> Result<Node, Failure> {
        let name = format!("the {side} {endpoint}");
        let session = Session::open_with_keepalive(endpoint, TIMEOUT, server.connect_options)
            .and_then(|session| session.set_timeout(TIMEOUT).map(|()| session))
            .map_err(|error| {
                Failure::Transient(format!("Cannot connect to {name}: {}.", connection::reason(&error)))
            })?;
        let mut node = Node { endpoint: endpoint.clone(), name, session, queued: Vec::new(), deadline: None };
        if let Some(auth) = server.login.auth() {
            let reply = node.try_call(&auth)?;
            // A sentinel often needs no password although its master does.
            if reply.error().is_some() && !text_of(&node.try_call(&[b"INFO", b"server"])?).contains("_mode:sentinel") {
                return Err(Failure::Fatal(format!("Cannot log in to {}: wrong user or password.", node.name)));
            }
        }
        Ok(node)
    }

    /// Makes reads and writes fail from `deadline` on. `None` restores the ordinary timeout.
    pub fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
        // A socket that refuses this fails at its next use.
        let _ = self.session.set_timeout(TIMEOUT);
    }

    fn apply_deadline(&self) -> Result<(), Failure> {
        let Some(deadline) = self.deadline else { return Ok(()) };
        match deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(self.lost(&ErrorKind::WouldBlock.into())),
            rest => self.session.set_timeout(rest).map_err(|error| self.lost(&error)),
        }
    }

    pub fn queue(&mut self, args: &[&[u8]]) {
        encode::request(&mut self.queued, args.iter().copied());
    }

    /// Sends the queued commands.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.apply_deadline()?;
        let queued = std::mem::take(&mut self.queued);
        self.session.send(&queued).map_err(|error| self.lost(&error))
    }

    /// Reads the next reply or push message. An error reply is a `Failure` only if it is transient.
    pub fn read(&mut self) -> Result<Reply, Failure> {
        self.apply_deadline()?;
        let bytes = reader::read(self.session.input(), usize::MAX).map_err(|error| self.lost(&error))?;
        match Reply::parse(&bytes).ok_or_else(|| self.lost(&ErrorKind::InvalidData.into()))? {
            Reply::Error(text) if TRANSIENT_ERRORS.iter().any(|code| text.starts_with(code)) => {
                Err(Failure::Transient(format!("Reply of {}: {}", self.name, printable(&text))))
            }
            reply => Ok(reply),
        }
    }

    fn lost(&self, error: &io::Error) -> Failure {
        let reason = match error.kind() {
            ErrorKind::WouldBlock if self.deadline.is_some() => {
                return Failure::Fatal(format!("The last changes did not reach {} within the pause.", self.name));
            }
            ErrorKind::WouldBlock => format!("No reply within {} seconds", TIMEOUT.as_secs()),
            _ => ConnectionError::from_io(error).0,
        };
        Failure::Transient(format!("Lost the connection to {}: {reason}.", self.name))
    }

    /// Sends one command and returns its reply, which may be an error.
    pub fn try_call(&mut self, args: &[&[u8]]) -> Result<Reply, Failure> {
        self.queue(args);
        self.flush()?;
        self.read()
    }

    /// Like `try_call`, but an error reply is a `Failure`.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Failure> {
        let reply = self.try_call(args)?;
        self.accept(args[0], reply)
    }

    /// Returns a `Failure` if `reply`, the reply to `command`, is an error.
    pub fn accept(&self, command: &[u8], reply: Reply) -> Result<Reply, Failure> {
        let Reply::Error(text) = &reply else { return Ok(reply) };
        // The error for an unknown command repeats the arguments.
        let text = if is_unknown(&reply) { b"unknown command".as_slice() } else { text };
        Err(Failure::Fatal(format!("{} failed on {}: {}", printable(command), self.name, printable(text))))
    }

    pub fn info(&mut self, section: &str) -> Result<Info, Failure> {
        let text = text_of(&self.call(&[b"INFO", section.as_bytes()])?);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Info(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }
}

/// Returns true if `reply` says that the server has no such command.
pub fn is_unknown(reply: &Reply) -> bool {
    reply.error().is_some_and(|text| text.starts_with(b"ERR unknown"))
}

/// Returns the bytes of a string or integer reply. They are empty for any other reply.
pub fn bytes_of(reply: &Reply) -> Vec<u8> {
    match reply {
        Reply::Int(number) => number.to_string().into_bytes(),
        _ => reply.text().unwrap_or_default().to_vec(),
    }
}

pub fn text_of(reply: &Reply) -> String {
    String::from_utf8_lossy(&bytes_of(reply)).into_owned()
}

pub struct Info(BTreeMap<String, String>);

impl Info {
    /// Returns the value of a field, which is empty if the field is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a numeric field, or 0 if the field is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub fn is_replica(&self) -> bool {
        self.text("role") == "slave"
    }

    /// For each field such as `db3:keys=5,expires=0` with the prefix `db`, returns the rest of the name and the first
    /// number, here `("3", 5)`.
    pub fn counts<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        self.0.iter().filter_map(move |(name, value)| {
            Some((name.strip_prefix(prefix)?, value.split([',', '=']).nth(1)?.parse().ok()?))
        })
    }

    /// Returns each database that has keys, with the number of keys.
    pub fn databases(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts("db").filter_map(|(db, keys)| Some((db.parse().ok()?, keys))).filter(|(_, keys)| *keys > 0)
    }
}
