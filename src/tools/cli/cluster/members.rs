//! The `add-node` and `del-node` subcommands.
//!
//! Neither moves slots: a new master has none, and a node to be removed must have none.
//!
//! Invariants: a node that has data or knows other nodes is never added.
//!
//! Counterpart in C Redis: `clusterManagerCommandAddNode`, `clusterManagerCommandDeleteNode`.

use super::nodes::Node;
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;
use crate::cli::keys::field;
use crate::cli::stdio::eprint_line;

/// Returns an error if the node has keys or knows other nodes.
pub fn require_empty_node(node: &mut Node) -> Result<(), CliError> {
    let mut ask = |words: &[&str]| node.call_for_string(words).map_err(|text| node.fatal_error(&text));
    let (info, state) = (ask(&["INFO", "keyspace"])?, ask(&["CLUSTER", "INFO"])?);
    if !info.contains(":keys=") && field(&state, "cluster_known_nodes") == Some(1) {
        return Ok(());
    }
    Err(output::fatal(format!(
        "[ERR] Node {} is not empty. Either the node already knows other nodes (check with CLUSTER NODES) or contains \
         some key in database 0.",
        node.addr
    )))
}

impl Cluster<'_> {
    /// Adds the node at `addr` to the cluster, as a replica or as a master without slots.
    pub fn add(&mut self, addr: &str) -> Result<i32, CliError> {
        if !self.check(false)? {
            return Ok(1);
        }
        let cluster_options = &self.options.cluster;
        let master = match &cluster_options.master {
            _ if !cluster_options.add_as_replica => None,
            Some(id) => Some(self.find(id).ok_or_else(|| output::fatal(format!("[ERR] No such master ID {id}")))?),
            None => {
                let master =
                    self.master_with_fewest_replicas(None).ok_or_else(|| output::fatal("[ERR] There is no master."))?;
                output::line(format!("Automatically selected master {}", self.nodes[master].addr));
                Some(master)
            }
        };
        let mut node = Node::open(self.options, addr).map_err(|CliError { text }| {
            if !text.is_empty() {
                eprint_line(text);
                output::error(format!("[ERR] Sorry, can't connect to node {addr}"));
            }
            CliError::new("")
        })?;
        require_empty_node(&mut node)?;
        // Copy the function libraries only to a new master. A replica gets them through replication.
        if master.is_none() {
            self.copy_functions(&mut node)?;
        }
        output::step(format!(">>> Send CLUSTER MEET to node {addr} to make it join the cluster."));
        // Make the new node meet every member directly, because nodes ignore gossip about a node for a minute after
        // CLUSTER FORGET.
        for member in &mut self.nodes {
            let meet_args = member.meet_args();
            node.call_or_fail(&[vec!["CLUSTER".to_owned(), "MEET".to_owned()], meet_args].concat())?;
        }
        self.nodes.push(node);
        output::line("Waiting for the cluster to join");
        self.wait_for_join(|_, _| true)?;
        if let Some(master) = master {
            let (id, addr) = (self.nodes[master].myself.id.clone(), &self.nodes[master].addr);
            output::step(format!(">>> Configure node as replica of {addr}."));
            let last = self.nodes.len() - 1;
            self.nodes[last].call_or_fail(&["CLUSTER", "REPLICATE", &id])?;
        }
        output::success("[OK] New node added correctly.");
        Ok(0)
    }

    fn copy_functions(&mut self, node: &mut Node) -> Result<(), CliError> {
        output::step(">>> Getting functions from cluster");
        let functions = match self.nodes[0].call(&["FUNCTION", "DUMP"]) {
            Ok(reply) => reply.text().unwrap_or_default().to_vec(),
            Err(text) => {
                output::step(format!(
                    ">>> No functions to copy: the cluster's version does not support them ('{text}')"
                ));
                return Ok(());
            }
        };
        let addr = node.addr.clone();
        output::step(format!(">>> Checking that {addr} has no functions"));
        if !node.call_or_fail(&["FUNCTION", "LIST"])?.elements().is_empty() {
            return Err(output::fatal(
                ">>> New node already contains functions. Delete them with FUNCTION FLUSH before you add it.",
            ));
        }
        output::step(format!(">>> Copying the functions to {addr}"));
        node.call_or_fail(&[b"FUNCTION".as_slice(), b"RESTORE", &functions]).map(drop)
    }

    /// Removes a node without slots: all other nodes forget it, and it is reset if it is reachable.
    pub fn remove(&mut self, id: &str) -> Result<i32, CliError> {
        let removed = self.find(id);
        let (addr, id) = self.removable(id, removed)?;
        output::step(">>> Sending CLUSTER FORGET messages to the cluster...");
        // First assign the node's replicas to other masters. A replica cannot forget its own master, and a Redstart
        // node broadcasts CLUSTER FORGET to all other nodes.
        for at in 0..self.nodes.len() {
            if self.nodes[at].myself.master.as_ref() != Some(&id) {
                continue;
            }
            let master = self
                .master_with_fewest_replicas(removed)
                .ok_or_else(|| output::fatal("[ERR] It is the only master."))?;
            let (master, id) = (self.nodes[master].addr.clone(), self.nodes[master].myself.id.clone());
            output::step(format!(">>> {} as replica of {master}", self.nodes[at].addr));
            self.nodes[at].call_or_fail(&["CLUSTER", "REPLICATE", &id])?;
            self.nodes[at].myself.master = Some(id);
        }
        for at in (0..self.nodes.len()).filter(|at| Some(*at) != removed) {
            match self.nodes[at].call(&["CLUSTER", "FORGET", &id]) {
                // Not an error: another node has already broadcast the CLUSTER FORGET to this one.
                Err(text) if text.contains("Unknown node") => {}
                done => {
                    done.map_err(|text| self.nodes[at].fatal_error(&text))?;
                }
            }
        }
        let Some(removed) = removed else {
            output::warn(format!(
                "*** Node {addr} is unreachable and was not reset. If it comes back, send it CLUSTER RESET."
            ));
            return Ok(0);
        };
        output::step(">>> Sending CLUSTER RESET SOFT to the deleted node.");
        self.nodes[removed].call_or_fail(&["CLUSTER", "RESET", "SOFT"])?;
        Ok(0)
    }

    /// Checks that the node owns no slots, and returns its address and ID. `reached` is its index, if it is reachable.
    fn removable(&self, id: &str, reached: Option<usize>) -> Result<(String, String), CliError> {
        if let Some(node) = reached.map(|at| &self.nodes[at]) {
            let addr = node.addr.clone();
            if !node.myself.slots.is_empty() {
                return Err(output::fatal(format!("[ERR] Node {addr} is not empty! Reshard data away and try again.")));
            }
            return Ok((addr, node.myself.id.clone()));
        }
        // The node is unreachable, so all other nodes must agree that it has no slots.
        let views = || self.nodes.iter().flat_map(|node| &node.others).filter(|line| line.id.eq_ignore_ascii_case(id));
        let line = views().next().ok_or_else(|| output::fatal(format!("[ERR] No such node ID {id}")))?;
        if views().any(|line| !line.slots.is_empty()) {
            return Err(output::fatal(format!(
                "[ERR] Node {} is unreachable and still owns slots. Fail over to one of its replicas, or reassign the \
                slots with --cluster fix --cluster-fix-with-unreachable-masters, and try again.",
                line.addr
            )));
        }
        Ok((line.addr.clone(), line.id.clone()))
    }
}
