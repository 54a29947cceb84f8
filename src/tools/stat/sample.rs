//! `Sample`: the state of one server at one moment.
//!
//! Queries INFO, LATENCY HISTOGRAM and, on a cluster node, its view of the cluster.
//!
//! Invariants: only INFO must succeed. Data that the server version lacks or the user may not read is left out of the
//! sample, with the reason. Sampling never modifies a server or scans its keys.

use std::io;
use std::time::{Duration, Instant};

use redstart_base::resp::encode;
use redstart_base::resp::reader::Element;
use redstart_store::metrics::Details;

use super::durations::{Durations, RECORDED_MAX_US};
use super::info::Info;
use super::lag::{self, PendingOffsets};
use super::own_calls::{Ledger, OwnCalls};
use super::printable::{logged_argument, printable};
use super::prometheus::details;
use super::slowness::StallHistory;
use crate::cli::cluster::nodes::NodeInfo;
use crate::connection::{Endpoint, Server, Session, elements, reason};

/// The timeout for connecting and for each reply.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the reply to a test write before concluding that writes are paused (CLIENT PAUSE).
const PAUSE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Optional data to include in a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct SampleOptions {
    /// Whether to fetch what only the web page shows: the latest slow log entries and the voters of a cluster.
    pub for_page: bool,
    /// Whether to query what only the Prometheus metrics need.
    pub details: bool,
    /// Whether to query the stalls that the server remembers.
    pub stalls: bool,
}

#[derive(Clone)]
pub struct Sample {
    pub at: Instant,
    pub info: Info,
    /// The command durations, or the reason why they are not available.
    pub durations: Result<Durations, String>,
    pub cluster: Option<Cluster>,
    pub slow: Vec<SlowlogEntry>,
    pub probes: Probes,
    pub details: Details,
    pub stalls: StallHistory,
    /// The replication offsets that a replica has not applied yet. `Fleet` fills this in from this sample and earlier
    /// ones.
    pub pending: PendingOffsets,
    pub own_calls: OwnCalls,
}

/// Server state that INFO does not report. Each field is queried only when INFO shows that it is relevant.
#[derive(Clone, Debug, Default)]
pub struct Probes {
    /// The status or error that PING returned. PING reveals MISCONF and MASTERDOWN, because it is rejected with these
    /// errors like other commands.
    pub ping: Option<String>,
    /// The value of `min-replicas-to-write`.
    pub min_replicas: Option<f64>,
    /// The value of `repl-ping-replica-period`.
    pub ping_period: Option<f64>,
    /// Whether a test write showed that the server has paused writes. See [`writes_are_paused`].
    pub writes_paused: bool,
    /// The ids of the nodes that vote in a failover, from CLUSTER VOTERS (Redstart).
    pub voters: Option<Vec<String>>,
    /// Why the slow log could not be read.
    pub slow_log_error: Option<String>,
}

/// A slow log entry. Its strings come from clients and are untrusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowlogEntry {
    pub id: i64,
    pub unix_s: i64,
    pub us: i64,
    pub command: String,
    pub client: String,
}

/// One node's view of its cluster.
#[derive(Clone)]
pub struct Cluster {
    pub info: Info,
    pub nodes: Vec<Node>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: String,
    pub address: Endpoint,
    pub flags: String,
    /// For a replica, the id of its master.
    pub master: Option<String>,
    /// The config epoch.
    pub epoch: u64,
    pub slots: u32,
    /// The first and last slot of each range.
    pub ranges: Vec<(u32, u32)>,
}

impl Node {
    pub fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|own| own == flag)
    }

    pub fn has_failed(&self) -> bool {
        self.is("fail") || self.is("fail?")
    }
}

impl Cluster {
    pub fn myself(&self) -> Option<&Node> {
        self.nodes.iter().find(|node| node.is("myself"))
    }

    /// Returns the masters that own slots, which are the ones that vote in a failover.
    pub fn masters(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is("master") && node.slots > 0)
    }
}

/// The parts of a sample from which rates and durations are computed.
struct Counters {
    at: Instant,
    info: Info,
    durations: Result<Durations, String>,
    /// The longest time that one of the replies took.
    longest_wait: Duration,
}

/// A connection that reconnects on demand.
pub struct Connection {
    server: Server,
    session: Option<Session>,
    /// The error that this server returned for LATENCY HISTOGRAM, cached so that the command is not sent again.
    durations_error: Option<String>,
    pub rejected: details::Rejected,
    ledger: Ledger,
}

impl Connection {
    pub fn new(server: Server) -> Connection {
        Connection::with_ledger(server, Ledger::default())
    }

    /// Returns a connection whose inspections of keys are known to the samples of all connections with this `ledger`.
    pub fn with_ledger(server: Server, ledger: Ledger) -> Connection {
        Connection { server, session: None, durations_error: None, rejected: details::Rejected::new(), ledger }
    }

    /// Takes a sample. After any error the connection is closed, and the next call opens a new one.
    pub fn sample(&mut self, options: SampleOptions) -> Result<Sample, String> {
        let was_connected = self.session.is_some();
        let mut result = self.try_sample(options);
        // A closed connection does not mean that the server is down. A sentinel closes all client connections of a
        // server when it changes the server's role.
        if was_connected && self.session.is_none() {
            result = self.try_sample(options);
        }
        if result.is_err() {
            self.session = None;
        }
        result
    }

    /// Queries INFO and LATENCY HISTOGRAM.
    fn counters(&mut self) -> Result<Counters, String> {
        let begun = Instant::now();
        let info = super::memory::query_info(self)?;
        if info.text("redis_version").is_none() {
            return Err(
                "INFO has no redis_version: this is not a Redis server, or the user may not run INFO".to_owned()
            );
        }
        let at = Instant::now();
        let durations = match &self.durations_error {
            Some(why) => Err(why.clone()),
            None => durations(&self.call(&[b"LATENCY", b"HISTOGRAM"])?),
        };
        // If LATENCY HISTOGRAM is unknown or not permitted, cache the error, so that the command is not sent again on
        // this connection.
        self.durations_error =
            durations.as_ref().err().filter(|why| why.starts_with("ERR") || why.starts_with("NOPERM")).cloned();
        Ok(Counters { at, info, durations, longest_wait: at.elapsed().max(at - begun) })
    }

    fn try_sample(&mut self, options: SampleOptions) -> Result<Sample, String> {
        let (counters, own_calls) = self.ledger.clone().around(|| match self.counters() {
            // After a long wait, the replies may describe different moments, and neither need describe the moment `at`.
            Ok(counters) if counters.longest_wait > Duration::from_micros(RECORDED_MAX_US) => self.counters(),
            result => result,
        });
        let Counters { at, info, durations, .. } = counters?;
        let cluster = if info.is("cluster_enabled", "1") { self.cluster()? } else { None };
        let mut probes = self.probes(&info)?;
        let mut slow = Vec::new();
        if options.for_page && info.text("sentinel_masters").is_none() {
            let reply = details::call(self, ["SLOWLOG", "GET"], Some("8"))?;
            (slow, probes.slow_log_error) = (slow_entries(&reply), slow_log_error(&reply));
        }
        if options.for_page && cluster.as_ref().is_some_and(|cluster| cluster.info.text("cluster_voters").is_some()) {
            probes.voters = self.voters()?;
        }
        let details = if options.details { details::query(self, &info)? } else { Details::default() };
        let stalls = options.stalls.then(|| StallHistory::query(self, &info, durations.as_ref().ok()));
        let stalls = stalls.transpose()?.unwrap_or_default();
        Ok(Sample {
            at,
            info,
            durations,
            cluster,
            slow,
            probes,
            details,
            stalls,
            pending: PendingOffsets::default(),
            own_calls,
        })
    }

    fn probes(&mut self, info: &Info) -> Result<Probes, String> {
        let mut probes = Probes::default();
        if info.is("rdb_last_bgsave_status", "err") || info.is("master_link_status", "down") {
            let reply = string_reply(&self.call(&[b"PING"])?);
            probes.ping =
                Some(reply.map_or_else(|error| error, |status| String::from_utf8_lossy(&status).into_owned()));
        }
        // Query the directives by their old `slave` names, which every Redis release knows.
        if info.is("role", "master") && info.text("min_slaves_good_slaves").is_some() {
            probes.min_replicas = self.config_number("min-slaves-to-write")?;
        }
        if info.number("master_last_io_seconds_ago").is_some_and(|seconds| seconds > lag::DEFAULT_PING_PERIOD_S) {
            probes.ping_period = self.config_number("repl-ping-slave-period")?;
        }
        Ok(probes)
    }

    /// Returns the ids of a cluster's voters, or `None` if CLUSTER VOTERS is not available.
    fn voters(&mut self) -> Result<Option<Vec<String>>, String> {
        let reply = details::call(self, ["CLUSTER", "VOTERS"], None)?;
        let reply = elements(&reply);
        Ok(list_field(&reply, "voters").map(|ids| ids.iter().filter_map(bulk_text).collect()))
    }

    /// Returns the value of a numeric directive, or `None` if CONFIG GET is not available.
    fn config_number(&mut self, name: &str) -> Result<Option<f64>, String> {
        let reply = self.call(&[b"CONFIG", b"GET", name.as_bytes()])?;
        Ok(match elements(&reply)[..] {
            [_, _, Element::Bulk(value)] => String::from_utf8_lossy(value).parse().ok(),
            _ => None,
        })
    }

    /// Sends a command and returns the raw reply. Connects first if necessary.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Vec<u8>, String> {
        let session = match &mut self.session {
            Some(session) => session,
            none => {
                // Clear the cached errors, because the new connection may reach a different server.
                self.durations_error = None;
                self.rejected.clear();
                none.insert(connect(&self.server, IO_TIMEOUT)?)
            }
        };
        let reply = self.ledger.record(command.first().copied().into_iter(), || session.call(command));
        reply.map_err(|error| {
            if matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
            ) {
                self.session = None;
            }
            describe_io_error(&error)
        })
    }

    /// Like [`Connection::call`], but returns an error reply as `Err`.
    pub fn call_checked(&mut self, command: &[&[u8]]) -> Result<Vec<u8>, String> {
        let reply = self.call(command)?;
        match elements(&reply).first() {
            Some(Element::Error(text)) => Err(String::from_utf8_lossy(text).into_owned()),
            _ => Ok(reply),
        }
    }

    /// Sends `commands` at once, and returns their raw replies. Does not reconnect, because the commands may
    /// depend on an earlier SELECT.
    pub fn pipeline(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<u8>, String> {
        let session = self.session.as_mut().ok_or("the connection is closed")?;
        let mut requests = Vec::new();
        for command in commands {
            encode::request(&mut requests, command.iter().copied());
        }
        let names = commands.iter().filter_map(|command| command.first().copied());
        self.ledger
            .record(names, || session.pipeline(&requests, commands.len()))
            .map_err(|error| describe_io_error(&error))
    }

    /// Lets this connection read the keys of a cluster's replica. A master gets READONLY too, because a failover can
    /// make it a replica.
    pub fn allow_replica_reads(&mut self, info: &Info) -> Result<(), String> {
        match (info.is("cluster_enabled", "1"), info.is("role", "slave")) {
            (true, true) => self.call_checked(&[b"READONLY"]).map(drop),
            (true, false) => self.call(&[b"READONLY"]).map(drop),
            (false, _) => Ok(()),
        }
    }

    /// Closes the connection. The next command opens a new one.
    pub fn disconnect(&mut self) {
        self.session = None;
    }

    /// Returns true if the server runs on this machine, so that its kernel settings can be checked.
    pub fn is_local(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.resolved_addr().is_local())
    }

    /// Queries CLUSTER INFO and CLUSTER NODES. Returns `None` if the user may not run them.
    fn cluster(&mut self) -> Result<Option<Cluster>, String> {
        let info = self.call(&[b"CLUSTER", b"INFO"])?;
        let nodes = self.call(&[b"CLUSTER", b"NODES"])?;
        let (Ok(info), Ok(nodes)) = (string_reply(&info), string_reply(&nodes)) else { return Ok(None) };
        let nodes = String::from_utf8_lossy(&nodes).lines().filter_map(|line| parse_node(line, &self.server)).collect();
        Ok(Some(Cluster { info: Info::parse(&info), nodes }))
    }
}

/// Parses the reply of LATENCY HISTOGRAM, or returns the reason why there are no durations.
fn durations(reply: &[u8]) -> Result<Durations, String> {
    let elements = elements(reply);
    if let Some(Element::Error(text)) = elements.first() {
        return Err(String::from_utf8_lossy(text).into_owned());
    }
    Durations::parse(&elements).ok_or_else(|| "unexpected reply to LATENCY HISTOGRAM".to_owned())
}

/// Returns true if the server holds back writes, as after CLIENT PAUSE WRITE.
///
/// The test queues a PUBLISH in a transaction that is never executed. If writes are paused, even the QUEUED reply is
/// delayed.
pub fn writes_are_paused(server: &Server) -> bool {
    let Ok(mut session) = connect(server, PAUSE_PROBE_TIMEOUT) else { return false };
    if !session.call(&[b"MULTI"]).is_ok_and(|reply| reply == b"+OK\r\n") {
        return false;
    }
    // Closing the connection discards the transaction.
    let queued = session.call(&[b"PUBLISH", b"redis-stat", b"probe"]);
    queued.is_err_and(|error| matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut))
}

/// Opens a connection and authenticates.
fn connect(server: &Server, timeout: Duration) -> Result<Session, String> {
    let mut session =
        Session::open_with_timeout(&server.endpoint(), timeout).map_err(|error| describe_io_error(&error))?;
    if let Some(auth) = server.login.auth() {
        let reply = session.call(&auth).map_err(|error| describe_io_error(&error))?;
        if let Some(Element::Error(text)) = elements(&reply).first() {
            let text = String::from_utf8_lossy(text);
            // These errors do not mean that the password is wrong: the server rejects the connection, or every command,
            // regardless of the password.
            if ["ERR max number of clients", "DENIED", "BUSY", "LOADING"].iter().any(|start| text.starts_with(start)) {
                return Err(text.into_owned());
            }
            return Err(format!("the server rejected the password: {text}"));
        }
    }
    Ok(session)
}

/// Returns the message for a connection error.
fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => format!("no answer within {} s", IO_TIMEOUT.as_secs()),
        io::ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
        io::ErrorKind::InvalidData => "the peer does not speak the Redis protocol".to_owned(),
        _ => reason(error),
    }
}

/// Returns the contents of a bulk, verbatim or status reply, or the error message.
pub fn string_reply(reply: &[u8]) -> Result<Vec<u8>, String> {
    match elements(reply).first() {
        Some(Element::Bulk(text) | Element::Verbatim { text, .. } | Element::Status(text)) => Ok(text.to_vec()),
        Some(Element::Error(text)) => Err(String::from_utf8_lossy(text).into_owned()),
        _ => Err("unexpected reply".to_owned()),
    }
}

/// Returns the elements of the flat list that follows the name `field` in a reply.
pub fn list_field<'a, 'b>(reply: &'a [Element<'b>], field: &str) -> Option<&'a [Element<'b>]> {
    reply.windows(2).enumerate().find_map(|(at, pair)| match pair {
        [Element::Bulk(name), Element::Array(len)] if *name == field.as_bytes() => reply[at + 2..].get(..*len),
        _ => None,
    })
}

/// Returns the text of a bulk string.
pub fn bulk_text(element: &Element<'_>) -> Option<String> {
    match element {
        Element::Bulk(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        _ => None,
    }
}

/// Parses a line of CLUSTER NODES. A node that reports no IP address gets the host of `queried`.
fn parse_node(line: &str, queried: &Server) -> Option<Node> {
    let node = NodeInfo::parse(line)?;
    let ranges = node.slots.ranges().into_iter().map(|(first, last)| (first.index() as u32, last.index() as u32));
    let ranges: Vec<(u32, u32)> = ranges.collect();
    let slots = ranges.iter().map(|(first, last)| last - first + 1).sum();
    let (address, flags) = (node.endpoint(&queried.host)?, node.flags.join(","));
    Some(Node { id: node.id, address, flags, master: node.master, epoch: node.epoch, slots, ranges })
}

/// Returns why `reply` is not a slow log. The reply is empty if the server has rejected the command for good.
fn slow_log_error(reply: &[u8]) -> Option<String> {
    match reply.first() {
        Some(b'*') => None,
        Some(_) => Some(format!("the server replied: {}", string_reply(reply).err().unwrap_or_default())),
        None => Some("SLOWLOG GET is denied or disabled".to_owned()),
    }
}

/// Parses the reply of SLOWLOG GET. Before Redis 4.0 the entries have no client.
fn slow_entries(reply: &[u8]) -> Vec<SlowlogEntry> {
    let all = elements(reply);
    let (mut rest, mut found) = (all.get(1..).unwrap_or_default(), Vec::new());
    while let [
        Element::Array(parts),
        Element::Int(id),
        Element::Int(unix_s),
        Element::Int(us),
        Element::Array(args),
        ..,
    ] = *rest
    {
        let Some((words, remaining)) = rest[5..].split_at_checked(args) else { break };
        let Some((client, remaining)) = remaining.split_at_checked(parts.saturating_sub(4)) else { break };
        let joined = |parts: &[Element<'_>], show: fn(&[u8]) -> String| {
            let shown = |part: &Element<'_>| if let Element::Bulk(bytes) = part { Some(show(bytes)) } else { None };
            parts.iter().filter_map(shown).collect::<Vec<_>>().join(" ").trim_end().to_owned()
        };
        let command = joined(words, logged_argument);
        let client = joined(client, |text| if text.is_empty() { String::new() } else { printable(text) });
        found.push(SlowlogEntry { id, unix_s, us, command, client });
        rest = remaining;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_nodes_lines_of_all_versions_are_parsed() {
        let queried = Server::new(None);
        let read = |line: &str| parse_node(line, &queried);
        let node = read("aa :7000@17000 myself,master - 0 0 1 connected 0-5460 7000 [5->-bb]").unwrap();
        assert_eq!(
            (node.address.to_string(), node.slots, node.master.as_deref()),
            ("127.0.0.1:7000".into(), 5462, None)
        );
        assert!(node.is("myself") && node.is("master") && !node.has_failed());
        let node = read("bb ::1:7001@17001,name slave,fail? aa 0 0 1 connected").unwrap();
        assert_eq!((node.address.to_string(), node.master.as_deref()), ("[::1]:7001".into(), Some("aa")));
        assert!(node.has_failed() && node.slots == 0);
        assert_eq!(read("cc 10.0.0.1:7 master - 0 0 1 connected 9-3").unwrap().slots, 0);
        assert!(read("nonsense").is_none() && read("").is_none());
    }

    #[test]
    fn slowlog_entries_are_parsed_with_and_without_client() {
        let new = b"*2\r\n*6\r\n:5\r\n:17\r\n:2000\r\n*2\r\n$3\r\nGET\r\n$3\r\n<i>\r\n$4\r\nip:1\r\n$1\r\nn\r\n\
            *6\r\n:4\r\n:16\r\n:9\r\n*1\r\n$4\r\nKEYS\r\n$4\r\nip:2\r\n$0\r\n\r\n";
        let read = slow_entries(new);
        assert_eq!((read.len(), read[0].command.as_str(), read[0].client.as_str()), (2, "GET <i>", "ip:1 n"));
        assert_eq!((read[1].us, read[1].client.as_str()), (9, "ip:2"));
        let old = b"*1\r\n*4\r\n:5\r\n:17\r\n:2000\r\n*1\r\n$3\r\nGET\r\n";
        assert_eq!((slow_entries(old)[0].us, slow_entries(old)[0].client.as_str()), (2000, ""));
        assert!(slow_entries(b"-NOPERM\r\n").is_empty() && slow_entries(b"*1\r\n*4\r\n:5\r\n").is_empty());
    }
}
