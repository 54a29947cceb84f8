//! `Node`, a pipelined connection to one server of a source or target, and `Info`, its parsed INFO.
//!
//! Invariants: every read and write has a timeout. Messages name a command, but never its arguments, which can be
//! passwords. After a `Failure`, replies may be outstanding, so the caller must call `abandon_replies` before it
//! uses the connection again.
//!
//! Counterpart in C Redis: none.

use std::io::{self, BufRead, ErrorKind};
use std::time::{Duration, Instant};

use redstart_base::resp::{encode, reader};
use redstart_store::metrics::info::{self, part};

use crate::cli::CliError;
use crate::cli::client::ConnectionError;
use crate::cli::reply::Reply;
use crate::connection::{self, Endpoint, Server, Session};
use crate::printable;

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Half of the shortest `timeout` after which a server can close an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// The error codes that end after a failover, a resharding or a load.
const TRANSIENT_ERRORS: [&[u8]; 7] =
    [b"MOVED ", b"ASK ", b"TRYAGAIN ", b"CLUSTERDOWN ", b"LOADING ", b"MASTERDOWN ", b"BUSY "];
/// A command in a script gets one of these errors instead of `CLUSTERDOWN`.
const SCRIPT_CLUSTER_DOWN_ERRORS: [&[u8]; 2] = [
    b"ERR Script attempted to execute a command while the cluster is down",
    b"ERR Script attempted to execute a write command while the cluster is down",
];

fn is_transient(error: &[u8]) -> bool {
    TRANSIENT_ERRORS.iter().chain(&SCRIPT_CLUSTER_DOWN_ERRORS).any(|prefix| error.starts_with(prefix))
}

#[derive(Debug)]
pub enum Failure {
    /// Another attempt would fail in the same way.
    Fatal(String),
    /// Another attempt with new connections may succeed.
    Transient(String),
    /// This way to copy cannot succeed, but another one may.
    Unsuitable(String),
}

impl Failure {
    pub fn text(&self) -> &str {
        let (Failure::Fatal(text) | Failure::Transient(text) | Failure::Unsuitable(text)) = self;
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
    is_source: bool,
    pub session: Session,
    queued: Vec<u8>,
    queued_commands: usize,
    /// The number of sent commands whose replies have not been read, and how many of the oldest are to be skipped.
    unanswered: usize,
    abandoned: usize,
    /// Whether a request or a reply was transferred only in part.
    is_broken: bool,
    last_sent: Instant,
    deadline: Option<Instant>,
}

impl Node {
    /// Connects to `endpoint` with the credentials and TLS settings of `server`.
    pub fn open(side: &str, server: &Server, endpoint: &Endpoint) -> Result<Node, Failure> {
        let mut node = Node::open_within(side, server, endpoint, TIMEOUT)?;
        node.set_deadline(None);
        Ok(node)
    }

    /// Like `open`, but gives the connection a deadline that also covers the login.
    pub fn open_within(side: &str, server: &Server, endpoint: &Endpoint, limit: Duration) -> Result<Node, Failure> {
        let name = format!("the {side} {endpoint}");
        let session = Session::open_with_keepalive(endpoint, limit, server.connect_options).map_err(|error| {
            Failure::Transient(format!("Cannot connect to {name}: {}.", connection::reason(&error)))
        })?;
        let mut node = Node {
            endpoint: endpoint.clone(),
            name,
            is_source: side == "source",
            session,
            queued: Vec::new(),
            queued_commands: 0,
            unanswered: 0,
            abandoned: 0,
            is_broken: false,
            last_sent: Instant::now(),
            deadline: Some(Instant::now() + limit),
        };
        if let Some(auth) = server.login.auth() {
            let mut reply = node.try_call(&auth)?;
            // Before Redis 6.0, AUTH takes no user name.
            if let [command, b"default", password] = auth[..]
                && reply.error().is_some_and(|text| text.starts_with(b"ERR wrong number"))
            {
                reply = node.try_call(&[command, password])?;
            }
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

    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    fn apply_deadline(&self) -> Result<(), Failure> {
        if self.is_broken {
            return Err(self.lost(&ErrorKind::UnexpectedEof.into()));
        }
        let Some(deadline) = self.deadline else { return Ok(()) };
        match deadline.saturating_duration_since(Instant::now()) {
            Duration::ZERO => Err(self.lost(&ErrorKind::WouldBlock.into())),
            rest => self.session.set_timeout(rest).map_err(|error| self.lost(&error)),
        }
    }

    pub fn queue(&mut self, args: &[&[u8]]) {
        encode::request(&mut self.queued, args.iter().copied());
        self.queued_commands += 1;
    }

    /// Queues `count` commands that are already encoded.
    pub fn queue_encoded(&mut self, commands: &[u8], count: usize) {
        self.queued.extend_from_slice(commands);
        self.queued_commands += count;
    }

    /// Drops the queued commands, and makes `read` skip the replies to all commands that were sent.
    pub fn abandon_replies(&mut self) {
        self.queued.clear();
        self.queued_commands = 0;
        self.abandoned = self.unanswered;
    }

    /// Sends a PING if the connection has been idle, without waiting for the reply.
    pub fn keep_alive(&mut self) -> Result<(), Failure> {
        let is_idle = self.queued.is_empty() && self.unanswered == self.abandoned;
        if is_idle && self.last_sent.elapsed() > KEEP_ALIVE_INTERVAL {
            self.queue(&[b"PING"]);
            self.flush()?;
            self.abandon_replies();
        }
        Ok(())
    }

    /// Sends the queued commands.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.apply_deadline()?;
        if self.queued.is_empty() {
            return Ok(());
        }
        self.unanswered += std::mem::take(&mut self.queued_commands);
        self.last_sent = Instant::now();
        let sent = self.session.send(&std::mem::take(&mut self.queued));
        self.is_broken = sent.is_err();
        sent.map_err(|error| self.lost(&error))
    }

    fn read_bytes(&mut self) -> Result<Vec<u8>, Failure> {
        self.apply_deadline()?;
        // A timeout before the first byte leaves the connection usable.
        if let Some(error) = self.session.input().fill_buf().err().filter(|e| e.kind() != ErrorKind::Interrupted) {
            return Err(self.lost(&error));
        }
        let read = reader::read(self.session.input(), usize::MAX);
        self.is_broken = read.is_err();
        let bytes = read.map_err(|error| self.lost(&error))?;
        let is_push = bytes.starts_with(b">");
        self.unanswered = self.unanswered.saturating_sub(usize::from(!is_push));
        Ok(bytes)
    }

    /// Reads the next reply or push message. An error reply is a `Failure` only if it is transient.
    pub fn read(&mut self) -> Result<Reply, Failure> {
        while self.abandoned > 0 {
            self.read_bytes()?;
            self.abandoned -= 1;
        }
        let bytes = self.read_bytes()?;
        match Reply::parse(&bytes).ok_or_else(|| self.lost(&ErrorKind::InvalidData.into()))? {
            Reply::Error(text) if is_transient(&text) => {
                Err(Failure::Transient(format!("Reply of {}: {}", self.name, printable(&text))))
            }
            reply => Ok(reply),
        }
    }

    fn lost(&self, error: &io::Error) -> Failure {
        let reason = match error.kind() {
            ErrorKind::WouldBlock if self.deadline.is_some() => {
                return Failure::Fatal(format!("No reply from {} within the time limit.", self.name));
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
        let message = format!("{} failed on {}: {}", printable(command), self.name, printable(text));
        if text.starts_with(b"NOAUTH") {
            let options = match self.is_source {
                true => "--source-askpass or REDISCLI_SOURCE_AUTH",
                false => "--askpass or REDISCLI_AUTH",
            };
            return Err(Failure::Fatal(format!("{message} Give its password with {options}.")));
        }
        Err(if is_demoted(&reply) { Failure::Transient(message) } else { Failure::Fatal(message) })
    }

    pub fn info(&mut self, section: &str) -> Result<Info, Failure> {
        self.call(&[b"INFO", section.as_bytes()]).map(|reply| Info::parse(&reply))
    }

    /// Returns the value of a directive, or `None` if the server does not show it.
    pub fn config(&mut self, name: &str) -> Result<Option<String>, Failure> {
        Ok(self.try_call(&[b"CONFIG", b"GET", name.as_bytes()])?.field(name).map(text_of))
    }

    /// Like `config`, for a numeric directive.
    pub fn config_number(&mut self, name: &str) -> Result<Option<u64>, Failure> {
        Ok(self.config(name)?.and_then(|value| value.parse().ok()))
    }

    /// Returns true if the server would accept the command. It is queued in a transaction, but never runs.
    pub fn permits(&mut self, args: &[&[u8]]) -> Result<bool, Failure> {
        if self.try_call(&[b"MULTI"])?.error().is_some() {
            return Ok(false);
        }
        let reply = self.try_call(args)?;
        self.call(&[b"DISCARD"])?;
        Ok(reply.error().is_none())
    }
}

/// Sends a command to all `nodes` before it reads a reply. An error reply is a `Failure`.
pub fn broadcast<'a>(nodes: impl IntoIterator<Item = &'a mut Node>, args: &[&[u8]]) -> Result<Vec<Reply>, Failure> {
    let mut nodes: Vec<&mut Node> = nodes.into_iter().collect();
    for node in &mut nodes {
        node.queue(args);
        node.flush()?;
    }
    let replies = nodes.iter_mut().map(|node| node.read()).collect::<Result<Vec<_>, _>>()?;
    nodes.iter().zip(replies).map(|(node, reply)| node.accept(args[0], reply)).collect()
}

/// Returns true if `reply` says that the server has no such command.
pub fn is_unknown(reply: &Reply) -> bool {
    reply.error().is_some_and(|text| text.starts_with(b"ERR unknown"))
}

/// Returns true if `reply`, the reply of a master to a write, says that it has become a replica.
pub fn is_demoted(reply: &Reply) -> bool {
    reply.error().is_some_and(|text| text.starts_with(b"READONLY "))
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

/// A major and a minor version of Redis.
pub type Version = (u32, u32);

/// A replica, as the INFO of its master lists it.
pub struct ListedReplica {
    pub endpoint: Endpoint,
    /// The offset that it has acknowledged, or `None` during a full sync.
    pub offset: Option<u64>,
}

/// An INFO reply in which a missing field reads as empty or zero.
pub struct Info(info::Info);

impl Info {
    pub fn parse(reply: &Reply) -> Info {
        Info(info::Info::parse(text_of(reply).as_bytes()))
    }

    /// Returns the release of Redis whose commands the server has. Redstart can be configured to report an older one.
    pub fn version(&self) -> Version {
        if !self.text("redstart_version").is_empty() {
            return (7, 0);
        }
        let mut numbers = self.text("redis_version").split('.').map(|number| number.parse().unwrap_or(0));
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    /// Returns the ID of the server's replication stream. Before Redis 4.0, that is its run ID.
    pub fn replication_id(&self) -> &str {
        match self.text("master_replid") {
            "" => self.text("run_id"),
            id => id,
        }
    }

    /// Returns the value of a field, which is empty if the field is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.text(name).unwrap_or_default()
    }

    /// Returns the value of a numeric field, or 0 if the field is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Returns the bytes that the server can allocate before it evicts keys or rejects writes.
    pub fn free_memory(&self) -> u64 {
        match self.number("maxmemory") {
            0 => u64::MAX,
            limit => (limit + self.number("mem_not_counted_for_evict")).saturating_sub(self.number("used_memory")),
        }
    }

    pub fn is_replica(&self) -> bool {
        self.text("role") == "slave"
    }

    /// Returns the connected replicas. It omits programs that only read the replication stream, which have no port.
    pub fn replicas(&self) -> impl Iterator<Item = ListedReplica> {
        (0..self.number("connected_slaves")).filter_map(|at| {
            let line = self.text(&format!("slave{at}"));
            let field = |name: &str| part(line, name).unwrap_or_default();
            let port = field("port").parse().ok().filter(|port| *port != 0)?;
            let offset = field("offset").parse().ok().filter(|_| field("state") == "online");
            Some(ListedReplica { endpoint: Endpoint::Tcp { host: field("ip").to_owned(), port }, offset })
        })
    }

    /// For each field such as `db3:keys=5,expires=0` with the prefix `db`, returns the rest of the name and the first
    /// number, here `("3", 5)`.
    pub fn counts<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        self.0
            .with_prefix(prefix)
            .filter_map(|(name, value)| Some((name, value.split([',', '=']).nth(1)?.parse().ok()?)))
    }

    /// Returns each database that has keys, with the number of keys.
    pub fn databases(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts("db").filter_map(|(db, keys)| Some((db.parse().ok()?, keys))).filter(|(_, keys)| *keys > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::is_transient;

    #[test]
    fn outage_of_the_cluster_is_transient_in_a_script_too() {
        assert!(is_transient(b"CLUSTERDOWN The cluster is down"));
        assert!(is_transient(b"ERR Script attempted to execute a command while the cluster is down"));
        assert!(is_transient(
            b"ERR Script attempted to execute a write command while the cluster is down and readonly"
        ));
        assert!(!is_transient(b"ERR Script attempted to access a non local key in a cluster node"));
    }
}
