//! The `create` subcommand, which builds a cluster from empty nodes.
//!
//! Chooses masters and replicas, assigns slots, introduces the nodes to each other and waits until they agree. Nodes
//! with data are rejected.
//!
//! Invariants: nothing is changed until the user confirms.
//!
//! Counterpart in C Redis: `clusterManagerCommandCreate`, which rejects fewer than three masters.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::slots::{SLOTS, Slot, SlotSet};

use redstart_store::metrics::info::Info;

use super::members::require_empty_node;
use super::nodes::Node;
use super::output;
use super::placement::host;
use super::topology::Cluster;
use crate::cli::CliError;
use crate::cli::keys::field;
use crate::cli::options::Options;

pub fn run(options: &Options, addrs: &[&str]) -> Result<i32, CliError> {
    let replicas = options.cluster.replicas;
    let masters = addrs.len() / (replicas + 1);
    if masters == 0 {
        return Err(output::fatal(format!(
            "*** ERROR: Invalid configuration for cluster creation.\n*** {} nodes are too few for a master with \
             {replicas} replicas. At least {} nodes are required.",
            addrs.len(),
            replicas + 1
        )));
    }
    let mut nodes = Vec::new();
    for addr in addrs {
        let mut node = Node::open(options, addr)?;
        require_empty_node(&mut node)?;
        nodes.push(node);
    }
    output::step(format!(">>> Performing hash slots allocation on {} nodes...", nodes.len()));
    let mut cluster = Cluster::new(options, interleave_by_host(nodes));
    cluster.plan_layout(masters);
    cluster.show_all();
    if masters < 3 {
        cluster.report_failover_support(masters)?;
    }
    if !options.cluster.yes && !output::confirm("Can I set the above configuration? (type 'yes' to accept): ")? {
        return Ok(0);
    }
    cluster.join()?;
    Ok(i32::from(!cluster.check(false)?))
}

/// Interleaves the nodes by host, so that the masters are spread over as many hosts as possible.
fn interleave_by_host(nodes: Vec<Node>) -> Vec<Node> {
    let mut seen = BTreeMap::<String, usize>::new();
    let mut ranked: Vec<(usize, Node)> = Vec::new();
    for node in nodes {
        let round = seen.entry(host(&node.addr).to_owned()).or_default();
        ranked.push((*round, node));
        *round += 1;
    }
    ranked.sort_by_key(|(round, _)| *round);
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Returns the first slot of master `number`. Its range ends before the first slot of the next master.
fn first_slot(number: usize, masters: usize) -> usize {
    (number as f64 * SLOTS as f64 / masters as f64).round() as usize
}

/// Returns `(replica, master)` index pairs. Replicas are spread evenly, and the nodes of a shard over many hosts.
fn assign_replicas(hosts: &[String], masters: usize) -> Vec<(usize, usize)> {
    let mut shards: Vec<usize> = (0..hosts.len()).map(|node| node % masters).collect();
    let replicas = || masters..hosts.len();
    // Each exchange lowers the number of pairs that share both a shard and a host, so the loop ends.
    loop {
        let mut counts = BTreeMap::<(usize, &str), usize>::new();
        shards.iter().zip(hosts).for_each(|(shard, host)| *counts.entry((*shard, host)).or_default() += 1);
        // The number of nodes in the shard of `a` that run on the host of `b`.
        let count = |a: usize, b: usize| counts.get(&(shards[a], &hosts[b])).copied().unwrap_or(0);
        let helps = |a: usize, b: usize| count(a, b) + count(b, a) + 2 < count(a, a) + count(b, b);
        let mut crowded = replicas().filter(|a| count(*a, *a) > 1);
        match crowded.find_map(|a| Some((a, replicas().find(|b| helps(a, *b))?))) {
            Some((a, b)) => shards.swap(a, b),
            None => return replicas().map(|replica| (replica, shards[replica])).collect(),
        }
    }
}

impl Cluster<'_> {
    /// Plans each node's role and slots in memory, without sending anything to the nodes.
    fn plan_layout(&mut self, masters: usize) {
        for (number, node) in self.nodes.iter_mut().take(masters).enumerate() {
            let (first, end) = (first_slot(number, masters), first_slot(number + 1, masters));
            output::line(format!("Master[{number}] -> Slots {first} - {}", end - 1));
            node.myself.slots = Slot::all().skip(first).take(end - first).collect::<SlotSet>();
        }
        let hosts: Vec<String> = self.nodes.iter().map(|node| host(&node.addr).to_owned()).collect();
        let mut shares_host = false;
        for (replica, master) in assign_replicas(&hosts, masters) {
            let (addr, master_place) = (&self.nodes[replica].addr, &self.nodes[master].addr);
            output::line(format!("Adding replica {addr} to {master_place}"));
            let id = self.nodes[master].myself.id.clone();
            let myself = &mut self.nodes[replica].myself;
            myself.flags.clear();
            myself.master = Some(id);
            shares_host |= hosts[replica] == hosts[master];
        }
        if shares_host {
            output::warn("[WARNING] Some slaves are in the same host as their master");
        }
    }

    /// Reports whether a cluster with one or two masters can fail over automatically.
    fn report_failover_support(&mut self, masters: usize) -> Result<(), CliError> {
        let mut can_vote = self.nodes.len() >= 3;
        for node in &mut self.nodes {
            let state = node.call_for_string(&["CLUSTER", "INFO"]).map_err(|text| node.fatal_error(&text))?;
            can_vote &= field(&state, "cluster_voters").is_some();
        }
        if masters == self.nodes.len() {
            output::warn("[WARNING] No master has a replica, so no failover is possible.");
        } else if can_vote {
            output::success(
                "[OK] The cluster tolerates the failure of any one node: three nodes vote, and a replica \
                 replaces a failed master.",
            );
            if self.nodes.iter().map(|node| host(&node.addr)).collect::<BTreeSet<_>>().len() == 2 {
                output::warn("[WARNING] To survive the crash of either machine, add a replica on a third machine.");
            }
        } else {
            output::warn(format!(
                "[WARNING] With {masters} master(s), these servers cannot fail over automatically, because \
                 that needs a majority of the masters. Use CLUSTER FAILOVER TAKEOVER to fail over manually."
            ));
        }
        Ok(())
    }

    /// Closes the bus of each node if all can prove a password. Otherwise any host could join until they close it
    /// themselves.
    fn close_bus(&mut self) -> Result<(), CliError> {
        let can_close = |node: &mut Node| {
            let info = Info::parse(node.call_for_string(&["INFO", "cluster"]).unwrap_or_default().as_bytes());
            matches!(info.text("cluster_bus_access"), Some("ready" | "closed"))
        };
        if !self.nodes.iter_mut().all(can_close) {
            // A host may have joined while the question waited for its answer.
            return self.nodes.iter_mut().try_for_each(require_empty_node);
        }
        for node in &mut self.nodes {
            match node.call_for_string(&["CLUSTER", "PROTECT"]) {
                Err(text) if !text.contains("NOPERM") => return Err(node.fatal_error(&text)),
                _ => {}
            }
        }
        Ok(())
    }

    fn join(&mut self) -> Result<(), CliError> {
        self.close_bus()?;
        for node in self.nodes.iter_mut().filter(|node| !node.myself.slots.is_empty()) {
            let slots = node.myself.slots.iter().map(|slot| slot.to_string());
            let words: Vec<String> = ["CLUSTER", "ADDSLOTS"].map(str::to_owned).into_iter().chain(slots).collect();
            node.call_or_fail(&words)?;
        }
        output::step(">>> Nodes configuration updated");
        output::step(">>> Assign a different config epoch to each node");
        for (number, node) in self.nodes.iter_mut().enumerate() {
            // Ignore the error from a node that already has a config epoch. The nodes resolve epoch collisions
            // themselves.
            let _ = node.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]);
        }
        output::step(">>> Sending CLUSTER MEET messages to join the cluster");
        let meet_args = self.nodes[0].meet_args();
        for node in &mut self.nodes[1..] {
            node.call_or_fail(&[vec!["CLUSTER".to_owned(), "MEET".to_owned()], meet_args.clone()].concat())?;
        }
        let masters: Vec<Option<String>> = self.nodes.iter().map(|node| node.myself.master.clone()).collect();
        output::line("Waiting for the cluster to join");
        self.wait_for_join(|_, _| true)?;
        for (node, master) in self.nodes.iter_mut().zip(&masters) {
            if let Some(master) = master {
                node.call_or_fail(&["CLUSTER", "REPLICATE", master])?;
            }
        }
        self.wait_for_join(|at, node| node.myself.master == masters[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_and_replicas_are_distributed_evenly() {
        assert_eq!([0, 1, 2, 3].map(|number| first_slot(number, 3)), [0, 5461, 10923, 16384]);
        let hosts = ["a", "b", "c", "a", "b", "c"].map(str::to_owned);
        let pairs = assign_replicas(&hosts, 3);
        let mut masters: Vec<usize> = pairs.iter().map(|(_, master)| *master).collect();
        masters.sort();
        assert_eq!(masters, [0, 1, 2]);
    }

    #[test]
    fn no_two_nodes_of_a_shard_share_a_host_if_that_can_be_avoided() {
        for (layout, masters) in [("abcdcd", 2), ("abcdab", 2), ("abcabc", 3), ("abcabcabc", 3), ("abab", 2)] {
            let hosts: Vec<String> = layout.chars().map(String::from).collect();
            let nodes = assign_replicas(&hosts, masters).into_iter().chain((0..masters).map(|at| (at, at)));
            let places: BTreeSet<_> = nodes.map(|(node, shard)| (shard, &hosts[node])).collect();
            assert_eq!(places.len(), hosts.len(), "{layout}: {places:?}");
        }
    }
}
