//! Nodes that come and go.
//!
//! *Duty:* `add-node` and `del-node`. *Does not know:* slots; a new master has none, and one that goes must have none.
//! *Invariant:* a node with data or other acquaintances is not taken in.
//! *Counterpart in C Redis:* `clusterManagerCommandAddNode`, `clusterManagerCommandDeleteNode`.

use super::all::Cluster;
use super::nodes::Node;
use super::voice;
use crate::tools::cli::Stop;
use crate::tools::cli::keys::field;
use crate::tools::cli::outlet::complain;

/// Refuses a node that has keys or knows others.
pub fn refuse_used(node: &mut Node) -> Result<(), Stop> {
    let mut ask = |words: &[&str]| node.text(words).map_err(|text| node.refusal(&text));
    let (info, state) = (ask(&["INFO", "keyspace"])?, ask(&["CLUSTER", "INFO"])?);
    if !info.contains("db0:") && field(&state, "cluster_known_nodes") == Some(1) {
        return Ok(());
    }
    Err(voice::refuse(format!(
        "[ERR] Node {} is not empty. Either the node already knows other nodes (check with CLUSTER NODES) or contains some \
        key in database 0.",
        node.place
    )))
}

impl Cluster<'_> {
    /// Takes in the node at `place`, as a master without slots or as a replica.
    pub fn add(&mut self, place: &str) -> Result<i32, Stop> {
        if !self.check(false)? {
            return Ok(1);
        }
        let choices = &self.options.cluster;
        let master = match &choices.master {
            _ if !choices.adds_replica => None,
            Some(id) => Some(self.find(id).ok_or_else(|| voice::refuse(format!("[ERR] No such master ID {id}")))?),
            None => {
                let master = self.needs_replica(None).ok_or_else(|| voice::refuse("[ERR] There is no master."))?;
                voice::line(format!("Automatically selected master {}", self.nodes[master].place));
                Some(master)
            }
        };
        let mut node = Node::open(self.options, place).map_err(|Stop { text }| {
            if !text.is_empty() {
                complain(text);
                voice::bad(format!("[ERR] Sorry, can't connect to node {place}"));
            }
            Stop::with("")
        })?;
        refuse_used(&mut node)?;
        // A replica has them from its master.
        if master.is_none() {
            self.hand_functions(&mut node)?;
        }
        voice::step(format!(">>> Send CLUSTER MEET to node {place} to make it join the cluster."));
        // Each of them, since some may not listen to talk of it: for a minute after they had to forget it.
        for member in &mut self.nodes {
            let there = member.meeting_point();
            node.must(&[vec!["CLUSTER".to_owned(), "MEET".to_owned()], there].concat())?;
        }
        self.nodes.push(node);
        voice::line("Waiting for the cluster to join");
        self.wait_for_join(|_, _| true)?;
        if let Some(master) = master {
            let (id, place) = (self.nodes[master].own.id.clone(), &self.nodes[master].place);
            voice::step(format!(">>> Configure node as replica of {place}."));
            let last = self.nodes.len() - 1;
            self.nodes[last].must(&["CLUSTER", "REPLICATE", &id])?;
        }
        voice::good("[OK] New node added correctly.");
        Ok(0)
    }

    fn hand_functions(&mut self, node: &mut Node) -> Result<(), Stop> {
        voice::step(">>> Getting functions from cluster");
        let functions = match self.nodes[0].ask(&["FUNCTION", "DUMP"]) {
            Ok(reply) => reply.text().unwrap_or_default().to_vec(),
            Err(text) => {
                voice::step(format!(">>> The cluster has no functions, as its version does not know them ('{text}')"));
                return Ok(());
            }
        };
        let place = node.place.clone();
        voice::step(format!(">>> Send FUNCTION LIST to {place} to verify there is no functions in it"));
        if !node.must(&["FUNCTION", "LIST"])?.parts().is_empty() {
            return Err(voice::refuse(
                ">>> New node already contains functions and can not be added to the cluster. Use FUNCTION FLUSH and try \
                again.",
            ));
        }
        voice::step(format!(">>> Send FUNCTION RESTORE to {place}"));
        node.must(&[b"FUNCTION".as_slice(), b"RESTORE", &functions]).map(drop)
    }

    /// Makes all others forget a node without slots, and the node forget them if it can be reached.
    pub fn remove(&mut self, id: &str) -> Result<i32, Stop> {
        let gone = self.find(id);
        let (place, id) = self.removable(id, gone)?;
        voice::step(">>> Sending CLUSTER FORGET messages to the cluster...");
        // First of all, since a node of ours tells all others to forget too, and a replica keeps its master.
        for at in 0..self.nodes.len() {
            if self.nodes[at].own.master.as_ref() != Some(&id) {
                continue;
            }
            let master = self.needs_replica(gone).ok_or_else(|| voice::refuse("[ERR] It is the only master."))?;
            let (master, id) = (self.nodes[master].place.clone(), self.nodes[master].own.id.clone());
            voice::step(format!(">>> {} as replica of {master}", self.nodes[at].place));
            self.nodes[at].must(&["CLUSTER", "REPLICATE", &id])?;
            self.nodes[at].own.master = Some(id);
        }
        for at in (0..self.nodes.len()).filter(|at| Some(*at) != gone) {
            match self.nodes[at].ask(&["CLUSTER", "FORGET", &id]) {
                // Another one has told it.
                Err(text) if text.contains("Unknown node") => {}
                done => {
                    done.map_err(|text| self.nodes[at].refusal(&text))?;
                }
            }
        }
        let Some(gone) = gone else {
            voice::warn(format!(
                "*** Node {place} is unreachable and was not reset. If it comes back, send it CLUSTER RESET."
            ));
            return Ok(0);
        };
        voice::step(">>> Sending CLUSTER RESET SOFT to the deleted node.");
        self.nodes[gone].must(&["CLUSTER", "RESET", "SOFT"])?;
        Ok(0)
    }

    /// Returns the address and the id of a node that owns no slots. `reached` is its index, if it answers.
    fn removable(&self, id: &str, reached: Option<usize>) -> Result<(String, String), Stop> {
        if let Some(node) = reached.map(|at| &self.nodes[at]) {
            let place = node.place.clone();
            if !node.own.slots.is_empty() {
                return Err(voice::refuse(format!(
                    "[ERR] Node {place} is not empty! Reshard data away and try again."
                )));
            }
            return Ok((place, node.own.id.clone()));
        }
        // The node cannot speak for itself, so all others must agree that it has no slots.
        let views = || self.nodes.iter().flat_map(|node| &node.others).filter(|line| line.id.eq_ignore_ascii_case(id));
        let line = views().next().ok_or_else(|| voice::refuse(format!("[ERR] No such node ID {id}")))?;
        if views().any(|line| !line.slots.is_empty()) {
            return Err(voice::refuse(format!(
                "[ERR] Node {} is unreachable and still owns slots. Fail over to one of its replicas, or reassign the \
                slots with --cluster fix --cluster-fix-with-unreachable-masters, and try again.",
                line.place
            )));
        }
        Ok((line.place.clone(), line.id.clone()))
    }
}
