//! `Cluster`, the set of reachable nodes that a `--cluster` subcommand works on.
//!
//! Holds one connection per node, answers queries about masters and replicas, and waits until the nodes agree.
//!
//! Invariants: the first node is the one named on the command line.
//!
//! Counterpart in C Redis: `clusterManagerLoadInfoFromNode`, `clusterManagerWaitForClusterJoin`.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::slots::Slot;

use super::nodes::{Node, NodeInfo};
use super::output;
use crate::cli::CliError;
use crate::cli::options::Options;
use crate::cli::stdio::eprint_line;

/// How long to wait for the nodes to agree. Nodes that can reach each other need only seconds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Cluster<'a> {
    pub options: &'a Options,
    pub nodes: Vec<Node>,
    /// The nodes that the first node knows but that are unreachable.
    pub unreachable: Vec<NodeInfo>,
    /// The number of problems that `check` has found.
    pub error_count: usize,
    /// Moved slots whose new owner (an index into `nodes`) has not been broadcast to all masters yet.
    pub unannounced: BTreeMap<Slot, usize>,
    /// The masters that may have received keys, as indices into `nodes`.
    pub unsaved_targets: BTreeSet<usize>,
}

impl<'a> Cluster<'a> {
    /// Connects to the node at `addr` and to every node that it knows.
    pub fn open(options: &'a Options, addr: &str) -> Result<Cluster<'a>, CliError> {
        let first = Node::open(options, addr)?;
        let others = first.others.clone();
        let mut cluster = Cluster::new(options, vec![first]);
        for line in others {
            let is_down = |line: &NodeInfo| line.has("noaddr") || line.has("fail");
            let found = if is_down(&line) { None } else { cluster.try_connect(&line.addr) };
            match found {
                // A node whose address has changed may be listed twice for a while.
                Some(node) if cluster.nodes.iter().any(|known| known.myself.id == node.myself.id) => {}
                Some(node) => cluster.nodes.push(node),
                None => cluster.unreachable.push(line),
            }
        }
        for node in &cluster.nodes {
            if let Some(master) = &node.myself.master
                && cluster.find(master).is_none()
            {
                let addr = &node.addr;
                output::warn(format!("*** WARNING: {addr} claims to be slave of unknown node ID {master}."));
            }
        }
        Ok(cluster)
    }

    pub fn new(options: &'a Options, nodes: Vec<Node>) -> Cluster<'a> {
        let (unannounced, unsaved_targets) = Default::default();
        Cluster { options, nodes, unreachable: Vec::new(), error_count: 0, unannounced, unsaved_targets }
    }

    fn try_connect(&self, addr: &str) -> Option<Node> {
        let opened = Node::open(self.options, addr);
        opened
            .map_err(|CliError { text }| {
                if !text.is_empty() {
                    eprint_line(text)
                }
            })
            .ok()
    }

    /// Returns the unreachable nodes, without leftover entries that have neither an address nor slots.
    pub fn absent_members(&self) -> impl Iterator<Item = &NodeInfo> {
        self.unreachable.iter().filter(|line| !line.slots.is_empty() || !(line.has("noaddr") || line.has("handshake")))
    }

    pub fn find(&self, id: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.myself.id.eq_ignore_ascii_case(id))
    }

    pub fn masters(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_master()).collect()
    }

    pub fn replicas(&self, master: &str) -> usize {
        self.nodes.iter().filter(|node| node.myself.master.as_deref() == Some(master)).count()
    }

    /// Returns the master with the fewest replicas, other than `except`.
    pub fn master_with_fewest_replicas(&self, except: Option<usize>) -> Option<usize> {
        let masters = self.masters().into_iter().filter(|at| Some(*at) != except);
        masters.min_by_key(|at| self.replicas(&self.nodes[*at].myself.id))
    }

    /// Returns true if all nodes agree on the slot owners.
    pub fn is_consistent(&self) -> bool {
        self.nodes.iter().all(|node| node.slot_owners() == self.nodes[0].slot_owners())
    }

    /// Waits until all nodes know each other, agree on the slot owners and satisfy `is_ready`.
    pub fn wait_for_join(&mut self, is_ready: impl Fn(usize, &Node) -> bool) -> Result<(), CliError> {
        let begun = Instant::now();
        while !self.has_joined(&is_ready)? {
            if begun.elapsed() > JOIN_TIMEOUT {
                self.report_broken_links();
                return Err(CliError::new("[ERR] Timed out waiting for the nodes to join the cluster."));
            }
            output::partial_line(".");
            thread::sleep(Duration::from_millis(200));
        }
        output::line("");
        Ok(())
    }

    /// Waits until all nodes know each other, because a node rejects slot assignments to a node that it has not met
    /// yet.
    pub fn wait_for_new_nodes(&mut self) -> Result<(), CliError> {
        if self.has_joined(&|_, _| true)? {
            return Ok(());
        }
        output::line("Waiting until all nodes know each other");
        self.wait_for_join(|_, _| true)
    }

    fn has_joined(&mut self, is_ready: &dyn Fn(usize, &Node) -> bool) -> Result<bool, CliError> {
        for node in &mut self.nodes {
            node.refresh().map_err(|text| node.fatal_error(&text))?;
        }
        // During a handshake, nodes list each other under temporary random IDs.
        let ids: BTreeSet<&str> = self.nodes.iter().map(|node| node.myself.id.as_str()).collect();
        let knows_all = |node: &Node| {
            let known = node.others.iter().map(|line| line.id.as_str()).filter(|id| ids.contains(id));
            known.collect::<BTreeSet<_>>().len() + 1 == ids.len()
        };
        let mut nodes = self.nodes.iter().enumerate();
        Ok(nodes.all(|(at, node)| knows_all(node) && is_ready(at, node)) && self.is_consistent())
    }

    fn report_broken_links(&self) {
        output::line("");
        for node in &self.nodes {
            let is_broken = |line: &&NodeInfo| !line.is_linked || line.has("handshake");
            for line in node.others.iter().filter(is_broken) {
                let host = line.addr.rsplit_once(':').map_or(line.addr.as_str(), |(host, _)| host);
                let (bus, from) = (line.bus_port, &node.addr);
                output::error(format!(" - The port {bus} of node {host} may be unreachable from:\n   {from}"));
            }
        }
        output::error(
            "Each node must be able to reach the cluster bus port of every other node, in addition to the client \
             port. All nodes need the same password, and the same cluster-secret if they have one. To admit Redis or \
             Valkey to a closed bus, set cluster-bus-port-protected-mode no on every node.",
        );
    }
}
