//! `Shard`: the local node, whose files the undo reads, and its master, to which it writes. They may be the same.
//!
//! Invariants: a restart or a failover ends the undo. `Failure::Unsuitable` means that another node may succeed.

use std::cmp;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::slots::Slot;
use redstart_os::sys::clock::wall_us;

use crate::cli::clocks::ClockOffset;
use crate::cli::cluster::nodes::NodeInfo;
use crate::cli::deployment::{Failure, Info, Node, endpoint_of, text_of};
use crate::cli::options::Options;
use crate::connection::{Endpoint, ResolvedAddr, Server};

pub const NO_HISTORY: &str = "This node keeps no history, which needs appendonly yes and aof-history-seconds. If it has an \
    AOF, run CONFIG SET aof-history-seconds 86400 at once: a flush since the last rewrite can then be undone.";

const CATCH_UP_LIMIT: Duration = Duration::from_secs(10);
const CLOCK_READINGS: usize = 3;
const INFO: [&[u8]; 4] = [b"INFO", b"server", b"persistence", b"replication"];

/// The end of the local node's AOF, including the writes that are still in its buffer.
pub struct AofEnd {
    pub path: String,
    pub size: u64,
    pub now_ms: u64,
}

pub struct Shard<'a> {
    options: &'a Options,
    pub master: Node,
    /// The local node, if it is a replica.
    replica: Option<Node>,
    /// The local node's INFO at the start.
    pub info: Info,
    /// Whether the local node is unsuitable if it may have recorded writes of the period late.
    pub refuses_gaps: bool,
    /// The nodes of the cluster, if there is one.
    nodes: Vec<NodeInfo>,
}

pub fn read_info(node: &mut Node) -> Result<Info, Failure> {
    node.call(&INFO).map(|reply| Info::parse(&reply))
}

/// Returns the nodes of the cluster, or none if `node` is not in cluster mode.
pub fn read_cluster_nodes(node: &mut Node) -> Result<Vec<NodeInfo>, Failure> {
    if node.info("cluster")?.number("cluster_enabled") == 0 {
        return Ok(Vec::new());
    }
    Ok(text_of(&node.call(&[b"CLUSTER", b"NODES"])?).lines().filter_map(NodeInfo::parse).collect())
}

pub fn endpoint_of_node(node: &NodeInfo) -> Endpoint {
    let (host, port) = node.addr.rsplit_once(':').unwrap_or_default();
    endpoint_of(host, port)
}

/// Returns true if the node has an address of this machine. Only such an address can be bound.
pub fn is_on_this_machine(node: &Node) -> bool {
    let ResolvedAddr::Tcp { address, .. } = node.session.resolved_addr() else { return true };
    UdpSocket::bind(SocketAddr::new(address.ip(), 0)).is_ok()
}

/// Returns the address of a replica's master. A loopback address refers to the replica's machine.
fn master_endpoint(replica: &Node, info: &Info) -> Endpoint {
    let (master, port) = (info.text("master_host"), info.text("master_port"));
    let is_loopback = master == "localhost" || master.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match &replica.endpoint {
        Endpoint::Tcp { host, .. } if is_loopback && !is_on_this_machine(replica) => endpoint_of(host, port),
        _ => endpoint_of(master, port),
    }
}

impl<'a> Shard<'a> {
    pub fn open(options: &'a Options, endpoint: &Endpoint) -> Result<Shard<'a>, Failure> {
        let mut local = Node::open("server", &options.server, endpoint)?;
        let info = read_info(&mut local)?;
        let nodes = read_cluster_nodes(&mut local)?;
        if !info.is_replica() || options.undo.is_listing() {
            return Ok(Shard { options, master: local, replica: None, info, refuses_gaps: false, nodes });
        }
        let master = Node::open("master", &options.server, &master_endpoint(&local, &info))?;
        Ok(Shard { options, master, replica: Some(local), info, refuses_gaps: false, nodes })
    }

    /// Replaces the connections, which the servers may have closed as idle during the replay or the question.
    pub fn reconnect(&mut self) -> Result<(), Failure> {
        let endpoint = self.local_node().endpoint.clone();
        let Shard { master, replica, nodes, .. } = Shard::open(self.options, &endpoint)?;
        (self.master, self.replica, self.nodes) = (master, replica, nodes);
        self.aof_end().map(drop)
    }

    pub fn local_node(&mut self) -> &mut Node {
        self.replica.as_mut().unwrap_or(&mut self.master)
    }

    pub fn local_endpoint(&self) -> &Endpoint {
        &self.replica.as_ref().unwrap_or(&self.master).endpoint
    }

    /// Returns the most precise of several readings of the local node's clock.
    pub fn measure_clock(&mut self) -> Result<ClockOffset, Failure> {
        let mut read = || {
            let sent_us = wall_us();
            Ok(ClockOffset::new(sent_us, self.local_node().info("server")?.number("server_time_usec") as i64))
        };
        let first = read()?;
        (1..CLOCK_READINGS).try_fold(first, |best, _| Ok(cmp::min_by_key(best, read()?, ClockOffset::uncertainty_ms)))
    }

    pub fn master_options(&self) -> Server {
        match self.master.endpoint.clone() {
            Endpoint::Tcp { host, port } => Server { host, port, socket: None, ..self.options.server.clone() },
            Endpoint::Unix(_) => self.options.server.clone(),
        }
    }

    pub fn has_history(&self) -> bool {
        self.info.number("aof_history_configured_seconds") > 0
    }

    pub fn is_standalone_replica(&self) -> bool {
        self.replica.is_some() && self.nodes.is_empty()
    }

    /// Returns the master of this shard, in a cluster.
    pub fn cluster_master(&self) -> Option<&NodeInfo> {
        let own = self.nodes.iter().find(|node| node.has("myself"))?;
        self.nodes.iter().find(|node| Some(&node.id) == own.master.as_ref()).or(Some(own))
    }

    pub fn slot_of(&self, key: &[u8]) -> Option<Slot> {
        (!self.nodes.is_empty()).then(|| Slot::of(key))
    }

    /// Returns a position of the local AOF that follows every write that the master has run so far.
    pub fn aof_end(&mut self) -> Result<AofEnd, Failure> {
        let undo = &self.options.undo;
        let needs_aof = !undo.is_presync_copy() && (self.has_history() || !undo.is_listing());
        if needs_aof && !self.has_history() {
            return Err(Failure::Unsuitable(NO_HISTORY.to_owned()));
        }
        let master = read_info(&mut self.master)?;
        if master.is_replica() && !undo.is_listing() {
            return Err(Failure::Unsuitable(format!("Cannot write to {}, which is a replica.", self.master.name)));
        }
        let (stream, offset) = (master.replication_id().to_owned(), master.number("master_repl_offset"));
        let started = Instant::now();
        let mut local = self.replica.as_mut().map_or(Ok(master), read_info)?;
        loop {
            if ["run_id", "master_host", "master_port"].iter().any(|name| local.text(name) != self.info.text(name)) {
                return Err(Failure::Transient("The server has restarted, or its master has changed.".to_owned()));
            }
            let has_caught_up = local.replication_id() == stream && local.number("slave_repl_offset") >= offset;
            let size = local.number("aof_current_file_size");
            let problem = if needs_aof && self.replica.is_some() && !has_caught_up {
                "This replica has not caught up with its master."
            } else if local.replication_id() != stream && local.text("master_link_status") == "up" {
                "From this machine, the address of the replica's master leads to another server."
            } else if needs_aof && size == 0 {
                "This node reports no AOF with exactly the shard's writes. It may be syncing, have a disk error, or be \
                 a replica with writes of its own."
            } else {
                let path = local.text("aof_current_file").to_owned();
                return Ok(AofEnd { path, size, now_ms: local.number("server_time_usec") / 1000 });
            };
            if started.elapsed() > CATCH_UP_LIMIT {
                return Err(Failure::Unsuitable(problem.to_owned()));
            }
            thread::sleep(started.elapsed() / 10);
            local = read_info(self.local_node())?;
        }
    }

    /// Adds the other nodes of the shard to a failure that concerns only this node.
    pub fn with_other_nodes(&self, failure: Failure) -> Failure {
        let Failure::Unsuitable(mut text) = failure else { return failure };
        for endpoint in self.other_nodes() {
            text += &format!("\nTry {endpoint}:\n    {}", self.options.undo.command_for(&endpoint));
        }
        Failure::Fatal(text)
    }

    /// Returns the nodes of the shard besides the local one, as far as that node knows them.
    pub fn other_nodes(&self) -> Vec<Endpoint> {
        if let Some(master) = self.cluster_master() {
            let members = self.nodes.iter().filter(|node| *node.master.as_ref().unwrap_or(&node.id) == master.id);
            members.filter(|node| !node.has("myself")).map(endpoint_of_node).collect()
        } else if self.replica.is_some() {
            vec![self.master.endpoint.clone()]
        } else {
            self.info.replicas().map(|replica| replica.endpoint).collect()
        }
    }

    /// Returns the masters of the cluster's other shards.
    pub fn other_masters(&self) -> Vec<Endpoint> {
        let Some(own) = self.cluster_master() else { return Vec::new() };
        self.nodes.iter().filter(|node| node.id != own.id && !node.slots.is_empty()).map(endpoint_of_node).collect()
    }
}
