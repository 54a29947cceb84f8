//! The safety invariants that are checked after every step, based on the nodes' messages and disks.
//!
//! The ledger records votes, election winners, voter configurations and writes, and panics at the first conflict.
//!
//! Invariant: a node that is down still counts with its persisted state, because it may restart.

use std::collections::{BTreeMap, BTreeSet};

use redstart::base::ids::RunId;
use redstart::cluster::voters::{ConfigVersion, VoterConfig, VoterId};
use redstart::cluster::wire::{Body, ReconfigMsg};
use redstart::cluster::{MYSELF, Message, Slot, To};

use super::{EPOCH, World};

#[derive(Default)]
pub struct Ledger {
    /// For each node and epoch: the candidate that the node voted for, and the node's incarnation number at the time.
    votes: BTreeMap<(usize, u64), (RunId, u32)>,
    /// The node that won the election of each epoch, for a failover or for a change of the voter configuration.
    won: BTreeMap<u64, usize>,
    configs: BTreeMap<ConfigVersion, VoterConfig>,
    /// For each shard, identified by its first slot: the node that last accepted a write, and the times of all writes.
    written: BTreeMap<Slot, (usize, Vec<i64>)>,
}

impl World {
    pub fn fail(&self, what: &str) -> ! {
        // A test that disables a safety rule expects a failure, so it does not need the logs.
        if self.disabled_rule.is_none() {
            self.show();
        }
        panic!("{what} at {}", self.now - EPOCH);
    }

    pub fn show(&self) {
        for (number, node) in self.nodes.iter().enumerate() {
            println!("node {number} {}\n{}\n{}", node.core.nodes().me().id, node.log.join("\n"), node.votes);
        }
    }

    /// Checks that an outgoing vote is persisted and is the sender's only vote in its epoch.
    pub(super) fn check_vote(&mut self, from: usize, to: &To, message: &Message) {
        let (Body::Vote | Body::Voters(ReconfigMsg::Promise(_)), To::Peers(peers)) = (&message.body, to) else {
            return;
        };
        let (node, epoch) = (&self.nodes[from], message.current_epoch);
        let candidate = node.core.nodes()[peers[0]].id;
        let is_about_slots = message.body == Body::Vote && node.core.has_voter_config();
        let is_kept = node.disk.contains(&format!("lastVoteEpoch {epoch}"))
            && (!is_about_slots || node.votes.contains(&format!("voted {epoch} ")));
        if !is_kept {
            self.fail(&format!("node {from} gives a vote that is not on disk"));
        }
        self.count_vote(from, epoch, candidate);
        self.last_transition = Some(from);
    }

    fn count_vote(&mut self, from: usize, epoch: u64, candidate: RunId) {
        if self.ledger.votes.insert((from, epoch), (candidate, self.nodes[from].incarnation)).is_some() {
            self.fail(&format!("node {from} votes twice in epoch {epoch}"));
        }
    }

    /// Checks that an epoch has only one election winner, and that a quorum of the voters in `config` voted for that
    /// node. The winner's own vote is counted if needed.
    pub(super) fn check_winner(&mut self, number: usize, epoch: u64, config: &VoterConfig) {
        if self.has_unelected_epoch {
            return;
        }
        if let Some(other) = self.ledger.won.insert(epoch, number) {
            self.fail(&format!("nodes {other} and {number} win epoch {epoch}"));
        }
        let own = self.nodes[number].core.nodes().me().id;
        // A vote counts only if it was cast with the incarnation number that the voter configuration lists for that
        // node.
        let voted = |voter_id: &VoterId| {
            let voter = self.nodes.iter().position(|node| node.core.nodes().me().id == voter_id.node);
            voter.is_some_and(|voter| self.ledger.votes.get(&(voter, epoch)) == Some(&(own, voter_id.incarnation)))
        };
        if !config.is_active() || config.has_quorum(voted) {
            return;
        }
        let is_own_id =
            |voter_id: &VoterId| voter_id.node == own && voter_id.incarnation == self.nodes[number].incarnation;
        if !config.has_quorum(|voter_id| is_own_id(voter_id) || voted(voter_id)) {
            self.fail(&format!("node {number} wins epoch {epoch} without a majority"));
        }
        self.count_vote(number, epoch, own);
    }

    /// Checks the voter configuration that a node has just persisted against all other voter configurations.
    pub(super) fn check_configs(&mut self, number: usize, before: &VoterConfig) {
        let config = self.nodes[number].config.clone();
        if config.version.epoch == 0 {
            return;
        }
        if self.has_two_writers && self.has_unelected_epoch {
            return;
        }
        match self.ledger.configs.insert(config.version, config.clone()) {
            Some(known) if known != config => {
                self.fail(&format!("two voter configurations have the version {:?}", config.version))
            }
            None if !config.version.is_committed => self.check_winner(number, config.version.epoch, before),
            _ => {}
        }
        let configs: Vec<VoterConfig> =
            self.nodes.iter().map(|node| node.config.clone()).filter(VoterConfig::is_active).collect();
        for (at, one) in configs.iter().enumerate() {
            let others = configs[at + 1..].iter().filter(|other| other.version != one.version);
            if others.into_iter().any(|other| self.have_disjoint_quorums(one, other)) {
                self.fail("two voter configurations have disjoint quorums");
            }
        }
    }

    /// Returns true if two voter configurations can each form a quorum with no node in common. A node that has a newer
    /// configuration does not count towards the quorum of an older one.
    fn have_disjoint_quorums(&self, one: &VoterConfig, other: &VoterConfig) -> bool {
        let helps = |config: &VoterConfig, number: usize| {
            let node = &self.nodes[number];
            let id = node.core.nodes().me().id;
            node.config.version <= config.version
                && config.all().any(|voter_id| voter_id.node == id && voter_id.incarnation == node.incarnation)
        };
        let agrees = |config: &VoterConfig, set: u32| {
            let is_in = |number: usize| set >> number & 1 == 1 && helps(config, number);
            let find = |id| (0..self.nodes.len()).find(|number| self.nodes[*number].core.nodes().me().id == id);
            config.has_quorum(|voter_id| find(voter_id.node).is_some_and(is_in))
        };
        (0..1u32 << self.nodes.len()).any(|set| agrees(one, set) && agrees(other, !set))
    }

    /// Returns a node's first slot. It identifies the shard, because these tests move shards only as a whole.
    pub fn first_slot(&mut self, number: usize) -> Option<Slot> {
        let node = &mut self.nodes[number];
        let owners = node.core.owners();
        if node.first_slot.0 != owners.version() {
            node.first_slot = (owners.version(), Slot::all().find(|slot| owners.of(*slot) == Some(MYSELF)));
        }
        node.first_slot.1
    }

    /// Checks that no slot is writable on two nodes at the same time.
    pub(super) fn check_writers(&mut self) {
        let mut writers = BTreeMap::new();
        for number in 0..self.nodes.len() {
            if !self.writes(number) {
                continue;
            }
            let slot = self.first_slot(number);
            // If only masters vote, then as in Redis a manual failover does not wait for the old master to stop
            // accepting writes.
            let is_manual = |other: usize| {
                self.has_unelected_epoch && [other, number].iter().all(|at| !self.nodes[*at].config.is_active())
            };
            let is_excused = |other: usize| is_manual(other) || self.count_different_masters(other, number);
            if let Some(other) = writers.insert(slot, number).filter(|other| !is_excused(*other)) {
                self.fail(&format!("nodes {other} and {number} write the same slots"));
            }
        }
    }

    /// Returns true if two nodes both let only masters vote, and disagree on which nodes are the masters of the other
    /// shards. This happens when a partition hides an earlier failover from one of the two. The majorities that they
    /// count then need not overlap.
    fn count_different_masters(&self, one: usize, other: usize) -> bool {
        let masters = |at: usize| {
            let ids = self.nodes[at].core.nodes().slot_owners().map(|(_, node)| node.id);
            ids.filter(|id| *id != self.id(one) && *id != self.id(other)).collect::<BTreeSet<_>>()
        };
        !self.nodes[one].config.is_active() && !self.nodes[other].config.is_active() && masters(one) != masters(other)
    }

    /// Records a write. If a different node now accepts the shard's writes, checks that this node lacks only the most
    /// recent writes.
    pub(super) fn record_write(&mut self, number: usize) {
        let (now, Some(slot)) = (self.now, self.first_slot(number)) else { return };
        let had_until = std::mem::replace(&mut self.nodes[number].synced_until, now);
        let (writer, times) = self.ledger.written.entry(slot).or_insert_with(|| (number, Vec::new()));
        let is_other = std::mem::replace(writer, number) != number;
        let missing = &times[times.partition_point(|at| *at <= had_until)..];
        let lost_ms = if let [first, .., last] = missing { last - first } else { 0 };
        times.push(now);
        if is_other && self.max_lost_ms.is_some_and(|limit| lost_ms > limit) {
            self.fail(&format!("node {number} takes over without the last {lost_ms} ms of writes"));
        }
    }
}
