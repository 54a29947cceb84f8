//! `Node`, a connection to one cluster node together with its parsed CLUSTER NODES output.
//!
//! Counterpart in C Redis: `clusterManagerNode`, `clusterManagerNodeLoadInfo`.

use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::resp::encode;
use redstart_base::slots::{Slot, SlotSet};

use super::output;
use crate::cli::CliError;
use crate::cli::client::Client;
use crate::cli::options::Options;
use crate::cli::reply::Reply;
use crate::connection::{Endpoint, ResolvedAddr};

/// The timeout of a request. If a node is blocked for this long, the cluster will already have failed it over.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep reconnecting to a node that keeps closing the connection.
const RECONNECT_WINDOW: Duration = Duration::from_secs(15);

/// The error prefix of a node that is still loading its dataset.
const LOADING_PREFIX: &[u8] = b"LOADING ";

/// A migrating or importing slot, with the ID of the other node.
#[derive(Clone, Debug, PartialEq)]
pub struct OpenSlot {
    pub slot: Slot,
    pub peer: String,
}

/// One parsed line of CLUSTER NODES.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeInfo {
    pub id: String,
    /// The client address as `host:port`, without the bus port.
    pub addr: String,
    /// The cluster bus port.
    pub bus_port: u16,
    pub flags: Vec<String>,
    pub master: Option<String>,
    pub epoch: u64,
    /// Whether the node that answered CLUSTER NODES has a cluster bus link to the node on this line.
    pub is_linked: bool,
    pub slots: SlotSet,
    pub migrating: Vec<OpenSlot>,
    pub importing: Vec<OpenSlot>,
}

impl NodeInfo {
    pub fn parse(text: &str) -> Option<NodeInfo> {
        let words: Vec<&str> = text.split(' ').collect();
        let [id, address, flags, master, _, _, epoch, link, slots @ ..] = words.as_slice() else { return None };
        let (open, owned): (Vec<&str>, Vec<&str>) = slots.iter().partition(|word| word.starts_with('['));
        let open_slots = |mark: &str| -> Vec<OpenSlot> {
            let parts = open.iter().filter_map(|word| word.trim_matches(['[', ']']).split_once(mark));
            parts.filter_map(|(slot, peer)| Some(OpenSlot { slot: slot_of(slot)?, peer: peer.to_owned() })).collect()
        };
        let mut address = address.split(['@', ',']);
        let addr = address.next()?;
        // Redis 3 does not list the bus port, which is always the client port plus 10000.
        let default_bus_port = || Some(addr.rsplit_once(':')?.1.parse::<u16>().ok()?.saturating_add(10_000));
        Some(NodeInfo {
            id: (*id).to_owned(),
            addr: addr.to_owned(),
            bus_port: address.next().and_then(|port| port.parse().ok()).or_else(default_bus_port)?,
            flags: flags.split(',').map(str::to_owned).collect(),
            master: Some((*master).to_owned()).filter(|master| master != "-"),
            epoch: epoch.parse().ok()?,
            is_linked: *link == "connected",
            slots: SlotSet::parse(&owned.iter().map(|word| word.as_bytes()).collect::<Vec<_>>())?,
            migrating: open_slots("->-"),
            importing: open_slots("-<-"),
        })
    }

    /// Returns the client address. A node that does not know its own IP address gets `default_host`.
    pub fn endpoint(&self, default_host: &str) -> Option<Endpoint> {
        let (host, port) = self.addr.rsplit_once(':')?;
        let host = if host.is_empty() { default_host } else { host };
        Some(Endpoint::Tcp { host: host.to_owned(), port: port.parse().ok()? })
    }

    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|found| found == flag)
    }

    pub fn is_master(&self) -> bool {
        self.has("master")
    }

    /// Returns true for a master without slots.
    pub fn is_witness(&self) -> bool {
        self.master.is_none() && self.slots.is_empty()
    }
}

fn slot_of(text: &str) -> Option<Slot> {
    Slot::new(text.parse().ok()?)
}

/// Formats slots as ranges, such as `[0-5460],[7000]`.
pub fn ranges(slots: &SlotSet) -> String {
    let text = |(first, last): (Slot, Slot)| match first == last {
        true => format!("[{first}]"),
        false => format!("[{first}-{last}]"),
    };
    slots.ranges().into_iter().map(text).collect::<Vec<_>>().join(",")
}

pub struct Node {
    pub client: Client,
    /// The `host:port` used to connect.
    pub addr: String,
    /// The node's own line in CLUSTER NODES.
    pub myself: NodeInfo,
    pub others: Vec<NodeInfo>,
    /// Whether a key-by-key migration has given up waiting for this replica.
    pub is_lagging: bool,
    /// Whether `call_slow` has given up waiting for the node. It then gets no more requests.
    is_abandoned: bool,
    /// The timeout of a request, which also limits its retries.
    timeout: Duration,
}

impl Node {
    pub fn open(options: &Options, addr: &str) -> Result<Node, CliError> {
        Node::open_with_timeout(options, addr, REQUEST_TIMEOUT)
    }

    /// Like `open`, but the node counts as unreachable if it does not reply within `timeout`.
    pub fn open_with_timeout(options: &Options, addr: &str, timeout: Duration) -> Result<Node, CliError> {
        let mut node = Node::connect(options, addr, timeout).map_err(CliError::new)?;
        match node.refresh() {
            Ok(()) => Ok(node),
            Err(text) if text.contains("cluster support disabled") => {
                Err(output::fatal(format!("[ERR] Node {} is not configured as a cluster node.", node.addr)))
            }
            Err(text) => Err(output::fatal(format!("[ERR] Node {} {text}", node.addr))),
        }
    }

    /// Connects without loading the node's view of the cluster.
    pub fn connect(options: &Options, addr: &str, timeout: Duration) -> Result<Node, String> {
        let (host, port) = split_addr(addr).ok_or_else(|| format!("Invalid address format: {addr}"))?;
        let mut server = options.server.clone();
        (server.host, server.port, server.socket) = (host.to_owned(), port, None);
        server.login.database = 0;
        let mut client = Client::new(server, options.protocol);
        client.timeout = Some(timeout);
        client.open()?;
        let addr = addr.split('@').next().unwrap_or(addr).to_owned();
        Ok(Node {
            client,
            addr,
            myself: NodeInfo::default(),
            others: Vec::new(),
            is_lagging: false,
            is_abandoned: false,
            timeout,
        })
    }

    /// Reloads the node's view of the cluster with CLUSTER NODES.
    pub fn refresh(&mut self) -> Result<(), String> {
        let text = self.call_for_string(&["CLUSTER", "NODES"])?;
        let (own, others) =
            text.lines().filter_map(NodeInfo::parse).partition::<Vec<NodeInfo>, _>(|line| line.has("myself"));
        self.myself = own.into_iter().next().ok_or("does not list itself in CLUSTER NODES")?;
        self.others = others;
        Ok(())
    }

    pub fn is_master(&self) -> bool {
        self.myself.is_master()
    }

    /// Sends one command, reconnecting if needed. An error reply is returned as `Err`.
    pub fn call<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<Reply, String> {
        self.with_retry(|node| node.call_once(words))
    }

    /// Like `call`, for a slow command. Each time `limit` elapses, calls `is_replaced` to check whether the node has
    /// been failed over. Such a node may never reply, so the wait ends and the node gets no further requests.
    pub fn call_slow(
        &mut self,
        words: &[&[u8]],
        limit: Duration,
        mut is_replaced: impl FnMut() -> bool,
    ) -> Result<Reply, String> {
        let done = self.with_retry(|node| {
            node.client.send(words).map_err(|error| error.0)?;
            while !node.client.is_readable(limit).map_err(|error| error.0)? {
                if is_replaced() {
                    node.is_abandoned = true;
                    return Err(format!("{} is unresponsive and has been failed over", node.addr));
                }
            }
            no_error(node.read_replies(1)?.remove(0))
        });
        if self.is_abandoned {
            self.client.close();
        }
        done
    }

    /// Calls `request`, retrying for a while after a lost connection or a LOADING error. The request may therefore run
    /// more than once.
    ///
    /// A master that was briefly partitioned closes the connections on which it received writes, and on a busy machine
    /// this can happen repeatedly. A restarted node replies with LOADING until it has loaded its data.
    fn with_retry<T>(&mut self, mut request: impl FnMut(&mut Node) -> Result<T, String>) -> Result<T, String> {
        if self.is_abandoned {
            return Err(format!("{} is unresponsive", self.addr));
        }
        let begun = Instant::now();
        // A timeout also closes the connection, but must not cause a retry.
        let reconnect_window = RECONNECT_WINDOW.min(self.timeout / 2);
        if !self.client.is_open() {
            self.client.open()?;
        }
        loop {
            match request(self) {
                Err(text) if !self.client.is_open() && begun.elapsed() < reconnect_window => {
                    self.client.open().map_err(|_| text)?;
                }
                Err(text) if text.as_bytes().starts_with(LOADING_PREFIX) && begun.elapsed() < self.timeout => {
                    thread::sleep(Duration::from_millis(100));
                }
                done => return done,
            }
        }
    }

    pub fn call_once<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<Reply, String> {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        no_error(self.client.call(&words).map_err(|error| error.0)?)
    }

    pub fn call_for_string(&mut self, words: &[&str]) -> Result<String, String> {
        Ok(String::from_utf8_lossy(self.call(words)?.text().unwrap_or_default()).into_owned())
    }

    /// Like `call`, but an error is printed and is fatal.
    pub fn call_or_fail<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<Reply, CliError> {
        self.call(words).map_err(|text| self.fatal_error(&text))
    }

    pub fn fatal_error(&self, text: &str) -> CliError {
        output::fatal(format!("Node {} replied with error:\n{text}", self.addr))
    }

    /// Sends `count` pipelined requests and returns their replies, which may be error replies.
    pub fn call_pipelined(&mut self, requests: &[u8], count: usize) -> Result<Vec<Reply>, String> {
        self.with_retry(|node| {
            node.client.send_bytes(requests).map_err(|error| error.0)?;
            let replies = node.read_replies(count)?;
            match replies.iter().find(|reply| reply.error().is_some_and(|text| text.starts_with(LOADING_PREFIX))) {
                Some(loading) => no_error(loading.clone()).map(|_| Vec::new()),
                None => Ok(replies),
            }
        })
    }

    /// Reads `count` replies, skipping push messages.
    pub fn read_replies(&mut self, count: usize) -> Result<Vec<Reply>, String> {
        let mut replies = Vec::with_capacity(count);
        while replies.len() < count {
            if count > 1 {
                self.client.wait_for_pipelined_reply().map_err(|error| error.0)?;
            }
            match self.client.read().map_err(|error| error.0)? {
                Reply::Push(_) => {}
                reply => replies.push(reply),
            }
        }
        Ok(replies)
    }

    /// Returns the number of keys in each of `slots`, in the selected database.
    pub(super) fn count_keys_in_selected_database(&mut self, slots: &[Slot]) -> Result<Vec<i64>, CliError> {
        let mut counts = Vec::with_capacity(slots.len());
        for some in slots.chunks(1000) {
            let mut requests = Vec::new();
            for slot in some {
                let slot = slot.to_string();
                encode::request(
                    &mut requests,
                    [b"CLUSTER".as_slice(), b"COUNTKEYSINSLOT", slot.as_bytes()].into_iter(),
                );
            }
            for reply in self.call_pipelined(&requests, some.len()).map_err(|text| self.fatal_error(&text))? {
                let to_error = || {
                    self.fatal_error(&String::from_utf8_lossy(reply.error().unwrap_or(b"the reply is not an integer")))
                };
                counts.push(reply.int().ok_or_else(to_error)?);
            }
        }
        Ok(counts)
    }

    /// Returns the IP address of the connection's peer.
    pub fn address(&mut self) -> Option<IpAddr> {
        match self.client.with_session(|session| Ok(session.resolved_addr().clone())).ok()? {
            ResolvedAddr::Tcp { address, .. } => Some(address.ip()),
            ResolvedAddr::Unix(_) => None,
        }
    }

    /// Returns the CLUSTER MEET arguments for this node: its address, its port and, if not the default, its bus port.
    pub fn meet_args(&mut self) -> Vec<String> {
        let port = self.client.server.port;
        let address = self.address().map_or(self.client.server.host.clone(), |address| address.to_string());
        let bus = (port.checked_add(10_000) != Some(self.myself.bus_port)).then(|| self.myself.bus_port.to_string());
        [address, port.to_string()].into_iter().chain(bus).collect()
    }

    /// Returns the slots of each owner in this node's view, sorted by node ID.
    pub fn slot_owners(&self) -> Vec<(&str, &SlotSet)> {
        let owners = self.others.iter().chain([&self.myself]).filter(|line| !line.slots.is_empty());
        let mut owners: Vec<_> = owners.map(|line| (line.id.as_str(), &line.slots)).collect();
        owners.sort_by_key(|(id, _)| *id);
        owners
    }
}

/// Converts an error reply to `Err`.
pub fn no_error(reply: Reply) -> Result<Reply, String> {
    match reply.error() {
        Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
        None => Ok(reply),
    }
}

/// Splits `host:port` or `host:port@bus` into host and port. An IPv6 address may be in brackets.
pub fn split_addr(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = addr.split('@').next()?.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    Some((host.trim_matches(['[', ']']), port)).filter(|(host, _)| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_nodes_line_is_parsed() {
        let text = "ab 10.0.0.1:7000@17000,host myself,master - 0 0 3 connected 0-5460 7000 [8->-cd] [9-<-ef]";
        let line = NodeInfo::parse(text).unwrap();
        assert_eq!(
            (line.addr.as_str(), line.bus_port, line.slots.len(), line.epoch),
            ("10.0.0.1:7000", 17000, 5462, 3)
        );
        assert!(line.master.is_none() && line.is_master() && line.is_linked);
        assert_eq!(ranges(&line.slots), "[0-5460],[7000]");
        let open = |slot, peer: &str| [OpenSlot { slot: Slot::new(slot).unwrap(), peer: peer.to_owned() }];
        assert_eq!((line.migrating.as_slice(), line.importing.as_slice()), (&open(8, "cd")[..], &open(9, "ef")[..]));
        assert_eq!(
            NodeInfo::parse("cd :0@0 slave,noaddr ab 0 0 1 disconnected").unwrap().master.as_deref(),
            Some("ab")
        );
        assert_eq!(NodeInfo::parse("cd 10.0.0.1:7000 slave ab 0 0 1 connected").unwrap().bus_port, 17000);
        assert_eq!(NodeInfo::parse("vars currentEpoch 0"), None);
    }

    #[test]
    fn address_is_split_into_host_and_port() {
        assert_eq!(split_addr("a.b:7000@17000"), Some(("a.b", 7000)));
        assert_eq!((split_addr("::1:7"), split_addr("[::1]:7")), (Some(("::1", 7)), Some(("::1", 7))));
        assert_eq!([split_addr("host"), split_addr("host:x"), split_addr(":7"), split_addr("host:0")], [None; 4]);
    }
}
