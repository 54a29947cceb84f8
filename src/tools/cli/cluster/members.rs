//! Nodes that come and go.
//!
//! *Duty:* `add-node` and `del-node`. *Does not know:* slots; a new master has none, and one that goes must have none.
//! *Invariant:* a node with data or other acquaintances is not taken in.
//! *Counterpart in C Redis:* `clusterManagerCommandAddNode`, `clusterManagerCommandDeleteNode`.

use super::nodes::Node;
use super::output;
use super::topology::Cluster;
use crate::tools::cli::CliError;
use crate::tools::cli::keys::field;
use crate::tools::cli::stdio::eprint_line;

/// Refuses a node that has keys or knows others.
pub fn require_empty_node(node: &mut Node) -> Result<(), CliError> {
    let mut ask = |words: &[&str]| node.call_for_string(words).map_err(|text| node.fatal_error(&text));
    let (info, state) = (ask(&["INFO", "keyspace"])?, ask(&["CLUSTER", "INFO"])?);
    if !info.contains("db0:") && field(&state, "cluster_known_nodes") == Some(1) {
        return Ok(());
    }
    Err(output::fatal(format!(
        "[ERR] Node {} is not empty. Either the node already knows other nodes (check with CLUSTER NODES) or contains some \
        key in database 0.",
        node.addr
    )))
}

impl Cluster<'_> {
    /// Takes in the node at `place`, as a master without slots or as a replica.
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
        // A replica has them from its master.
        if master.is_none() {
            self.copy_functions(&mut node)?;
        }
        output::step(format!(">>> Send CLUSTER MEET to node {addr} to make it join the cluster."));
        // Each of them, since some may not listen to talk of it: for a minute after they had to forget it.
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
                output::step(format!(">>> The cluster has no functions, as its version does not know them ('{text}')"));
                return Ok(());
            }
        };
        let addr = node.addr.clone();
        output::step(format!(">>> Send FUNCTION LIST to {addr} to verify there is no functions in it"));
        if !node.call_or_fail(&["FUNCTION", "LIST"])?.elements().is_empty() {
            return Err(output::fatal(
                ">>> New node already contains functions and can not be added to the cluster. Use FUNCTION FLUSH and try \
                again.",
            ));
        }
        output::step(format!(">>> Send FUNCTION RESTORE to {addr}"));
        node.call_or_fail(&[b"FUNCTION".as_slice(), b"RESTORE", &functions]).map(drop)
    }

    /// Makes all others forget a node without slots, and the node forget them if it can be reached.
    pub fn remove(&mut self, id: &str) -> Result<i32, CliError> {
        let removed = self.find(id);
        let (addr, id) = self.removable(id, removed)?;
        output::step(">>> Sending CLUSTER FORGET messages to the cluster...");
        // First of all, since a node of ours tells all others to forget too, and a replica keeps its master.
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
                // Another one has told it.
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

    /// Returns the address and the id of a node that owns no slots. `reached` is its index, if it answers.
    fn removable(&self, id: &str, reached: Option<usize>) -> Result<(String, String), CliError> {
        if let Some(node) = reached.map(|at| &self.nodes[at]) {
            let addr = node.addr.clone();
            if !node.myself.slots.is_empty() {
                return Err(output::fatal(format!("[ERR] Node {addr} is not empty! Reshard data away and try again.")));
            }
            return Ok((addr, node.myself.id.clone()));
        }
        // The node cannot speak for itself, so all others must agree that it has no slots.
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
