//! The parts of [`Deployment`] that form, check and reshard a cluster.

use std::time::Duration;

use super::deployment::{ADDRESSES, Deployment, PORT, SENTINELS, connect, field, request};
use super::history::{LIST, SLOT};
use crate::harness::{Reply, TEST_TIMEOUT, status, wait_until};

pub const SECOND_SHARD: [usize; 3] = SENTINELS;
const THIRD_MASTER: usize = 7;

/// Returns the node to which `node` redirects requests for the clients' keys, or `node` itself.
pub fn ask_for_slot_owner(node: usize, timeout: Duration) -> Option<usize> {
    match request(&mut connect(node, timeout)?, &["TYPE", LIST])? {
        Reply::Error(text) => ADDRESSES.iter().position(|address| text == format!("MOVED {SLOT} {address}:{PORT}")),
        _ => Some(node),
    }
}

impl Deployment {
    pub fn form_cluster(&mut self, has_third_master: bool) {
        let masters = [(0, "0", "8000"), (SECOND_SHARD[0], "8001", "16382"), (THIRD_MASTER, "16383", "16383")];
        for (node, first, last) in masters {
            let node = if node == THIRD_MASTER && !has_third_master { SECOND_SHARD[0] } else { node };
            if !self.running().contains(&node) {
                self.add_server(node, None);
                self.command(node, &["CLUSTER", "SET-CONFIG-EPOCH", &(node + 1).to_string()]);
            }
            self.command(node, &["CLUSTER", "ADDSLOTSRANGE", first, last]);
            self.meet(node, 0);
        }
        [1, 2].into_iter().for_each(|node| self.add_server(node, Some(0)));
        SECOND_SHARD[1..].iter().for_each(|node| self.add_server(*node, Some(SECOND_SHARD[0])));
    }

    /// Sends a command until the node replies OK. A node that has just started may still be loading.
    #[track_caller]
    fn command(&self, node: usize, words: &[&str]) {
        wait_until(&words.join(" "), || self.call(node, words) == Some(status("OK")));
    }

    fn text(&self, node: usize, words: &[&str]) -> String {
        self.call(node, words).filter(|reply| matches!(reply, Reply::Bulk(_))).map(|it| it.text()).unwrap_or_default()
    }

    pub fn node_id(&self, node: usize) -> String {
        wait_until("the node's id", || !self.text(node, &["CLUSTER", "MYID"]).is_empty());
        self.text(node, &["CLUSTER", "MYID"])
    }

    /// Repeats MEET until both nodes know each other, because a handshake that exceeds the node timeout is abandoned.
    fn meet(&self, node: usize, other: usize) {
        wait_until("two nodes to meet", || {
            let knows = |from: usize, to: usize| self.text(from, &["CLUSTER", "NODES"]).contains(&self.node_id(to));
            let is_known = knows(node, other) && knows(other, node);
            if !is_known {
                self.command(node, &["CLUSTER", "MEET", ADDRESSES[other], &PORT.to_string()]);
            }
            is_known
        });
    }

    /// Makes `node` a replica of `master`, or of the node that has replaced it.
    pub fn join_shard(&self, node: usize, master: usize) {
        self.meet(node, master);
        wait_until("CLUSTER REPLICATE to succeed", || {
            let info = self.info(master);
            let successor = ADDRESSES.iter().position(|address| *address == field(&info, "master_host"));
            self.call(node, &["CLUSTER", "REPLICATE", &self.node_id(successor.unwrap_or(master))]) == Some(status("OK"))
        });
    }

    pub fn master_of(&self, shard: &[usize]) -> Option<usize> {
        shard.iter().copied().find(|node| field(&self.info(*node), "role") == "master")
    }

    /// Returns the master of the first shard if both shards are complete and all nodes agree.
    pub fn check_cluster_health(&self) -> Result<usize, String> {
        let (mut masters, running) = (Vec::new(), self.running());
        for shard in [&self.servers()[..], &SECOND_SHARD] {
            let master = self.master_of(shard).ok_or("a shard has no master")?;
            self.check_group(master, shard)?;
            masters.push(master);
        }
        let owner = self.slot_owner().ok_or("the slot has no owner")?;
        for node in running.iter().copied() {
            let (info, view) = (self.text(node, &["CLUSTER", "INFO"]), self.text(node, &["CLUSTER", "NODES"]));
            let is_ok = field(&info, "cluster_state") == "ok"
                && field(&info, "cluster_failover_possible") == "1"
                && view.lines().filter(|line| line.contains(" connected") && !line.contains("fail")).count()
                    == running.len()
                && (node == THIRD_MASTER || ask_for_slot_owner(node, TEST_TIMEOUT) == Some(owner));
            if !is_ok || !masters.contains(&owner) || self.is_migrating(node) {
                return Err(format!("{} reports:\n{info}\n{view}", ADDRESSES[node]));
            }
        }
        Ok(masters[0])
    }

    /// Returns the master that serves the clients' keys.
    pub fn slot_owner(&self) -> Option<usize> {
        ask_for_slot_owner(SECOND_SHARD[0], TEST_TIMEOUT)
    }

    /// Returns the state of each of the node's migration jobs.
    pub fn job_states(&self, node: usize) -> Vec<String> {
        let Some(Reply::Array(jobs)) = self.call(node, &["CLUSTER", "GETSLOTMIGRATIONS"]) else { return Vec::new() };
        let state = |job: &Reply| Some(job.list().chunks(2).find(|pair| pair[0].text() == "state")?[1].text());
        jobs.iter().filter_map(state).collect()
    }

    pub fn is_migrating(&self, node: usize) -> bool {
        self.job_states(node).iter().any(|state| !["success", "failed", "cancelled"].contains(&state.as_str()))
    }

    /// Asks `source` to move the clients' keys to the node with the id `target`. The request may be refused.
    pub fn start_migration(&self, source: usize, target: &str) {
        self.call(source, &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target]);
    }
}
