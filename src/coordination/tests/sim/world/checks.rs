//! The safety invariants that are checked after every step, based on the nodes' messages and disks.
//!
//! The ledger records votes, election winners, voter configurations and writes, and panics at the first conflict.
//!
//! Invariant: a node that is down still counts with its persisted state, because it may restart.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::ids::RunId;
use redstart_coordination::cluster::voters::{ConfigVersion, Policy, VoterConfig, VoterId};
use redstart_coordination::cluster::wire::{Body, ReconfigMsg};
use redstart_coordination::cluster::{MYSELF, Message, Slot, To};

use super::excuses::Excuse;
use super::{EPOCH, World};

#[derive(Default)]
pub struct Ledger {
    /// For each node and epoch: the candidate that the node voted for, and the node's incarnation number at the time.
    votes: BTreeMap<(usize, u64), (RunId, u32)>,
    /// The node that won the election of each epoch, for a failover or for a change of the voter configuration.
    won: BTreeMap<u64, usize>,
    /// The nodes that have requested votes, by node and epoch, and whether the request was forced.
    requests: BTreeMap<(usize, u64), bool>,
    /// The nodes that have had each config epoch.
    holders: BTreeMap<u64, BTreeSet<usize>>,
    /// The config epochs that a node has taken without an election.
    unelected: BTreeSet<u64>,
    configs: BTreeMap<ConfigVersion, VoterConfig>,
    /// For each pair of masters of one shard: for how many ms both have accepted writes.
    overlaps: BTreeMap<(usize, usize), i64>,
    checked_at: Option<i64>,
    /// For each shard, identified by its first slot: the node that last accepted a write, and the times of all writes.
    written: BTreeMap<Slot, (usize, Vec<i64>)>,
}

impl Ledger {
    pub fn forget_elections(&mut self) {
        (self.votes, self.won, self.requests) = Default::default();
    }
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

    /// Runs the checks that apply at every moment.
    pub(super) fn check_invariants(&mut self) {
        let ms = self.now - self.ledger.checked_at.replace(self.now).unwrap_or(self.now);
        if self.excuse() == Excuse::None && std::mem::take(&mut self.is_unchecked) {
            self.check_owners();
        }
        let has_two_writers = !self.has_ack_groups && self.check_writers(ms);
        self.update_excuses(ms, has_two_writers);
    }

    /// Checks that no election has given a slot two owners with the same config epoch.
    fn check_owners(&self) {
        let mut epochs = BTreeMap::new();
        for (number, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_up) {
            let (me, owners) = (node.core.nodes().me(), node.core.owners());
            let is_elected = me.config_epoch > 0 && !self.ledger.unelected.contains(&me.config_epoch);
            if me.owns_slots()
                && is_elected
                && let Some(before) = epochs.insert(me.config_epoch, number)
            {
                let other = self.nodes[before].core.owners();
                if Slot::all().any(|slot| owners.of(slot) == Some(MYSELF) && other.of(slot) == Some(MYSELF)) {
                    self.fail(&format!("nodes {before} and {number} own a slot in epoch {}", me.config_epoch));
                }
            }
        }
    }

    /// Checks a node's new config epoch. Without an election, a master may take one only for a command, for an import,
    /// or if another node has had its old epoch too.
    pub(super) fn check_new_epoch(&mut self, number: usize, before: u64, epoch: u64, was_importing: bool) {
        let core = &self.nodes[number].core;
        let is_checked = self.is_formed && core.nodes()[core.shard_master()].owns_slots();
        // A node may repeat a promotion that it has forgotten in a power failure.
        if !self.ledger.holders.entry(epoch).or_default().insert(number)
            && self.nodes[number].syncs.promoted_in == epoch
        {
            return;
        }
        let Some(&is_forced) = self.ledger.requests.get(&(number, epoch)) else {
            self.ledger.unelected.insert(epoch);
            let has_collided = self.ledger.holders.get(&before).is_none_or(|holders| holders.len() > 1);
            if is_checked && !(self.is_command || was_importing || has_collided) {
                self.fail(&format!("node {number} takes epoch {epoch} without an election"));
            }
            return;
        };
        let config = self.nodes[number].config.clone();
        if is_checked && config.is_active() {
            self.check_winner(number, epoch, &config);
        }
        if is_forced {
            self.excuse_manual_failover(number);
        }
    }

    /// Checks that an outgoing vote is the sender's only vote in its epoch.
    pub(super) fn check_vote(&mut self, from: usize, to: &To, message: &Message) {
        if message.body == Body::VoteRequest {
            *self.ledger.requests.entry((from, message.current_epoch)).or_default() |= message.is_forced;
        }
        let (Body::Vote | Body::Voters(ReconfigMsg::Promise(_)), To::Peers(peers)) = (&message.body, to) else {
            return;
        };
        let (node, epoch) = (&self.nodes[from], message.current_epoch);
        let candidate = node.core.nodes()[peers[0]].id;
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
    fn check_winner(&mut self, number: usize, epoch: u64, config: &VoterConfig) {
        if self.excuse() != Excuse::None {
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

    /// Checks the voter configuration that a node has just adopted against all other voter configurations.
    pub(super) fn check_configs(&mut self, number: usize, before: &VoterConfig, had_taken_over: bool) {
        let config = self.nodes[number].config.clone();
        if config.version.epoch == 0 {
            return;
        }
        // A configuration that first appears without a joint configuration before it has had no quorum. If a change
        // follows it at once, it shows only in that change's old voters.
        let joint = ConfigVersion { is_committed: false, ..config.version };
        let known = self.ledger.configs.insert(config.version, config.clone());
        let nodes = self.nodes[number].core.nodes();
        let is_master = |voter: &VoterId| nodes.find(voter.node).is_some_and(|peer| nodes[peer].owns_slots());
        let has_other_base = config.version == joint
            && before.is_active()
            && config.members != before.members
            && config.members.iter().all(is_master);
        if known.is_none() && (has_other_base || !self.ledger.configs.contains_key(&joint)) {
            let is_requested = self.nodes[number].core.settings.voters == Policy::Masters;
            if self.is_command || had_taken_over || is_requested { self.excuse_force() } else { self.excuse_briefly(0) }
        }
        if self.excuse() != Excuse::None {
            return;
        }
        match known {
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
        let voters: Vec<usize> = (0..self.nodes.len()).filter(|at| helps(one, *at) || helps(other, *at)).collect();
        let agrees = |config: &VoterConfig, set: u32| {
            let is_in = |at: usize| set >> at & 1 == 1 && helps(config, voters[at]);
            config.has_quorum(|voter_id| voters.iter().position(|at| self.id(*at) == voter_id.node).is_some_and(is_in))
        };
        (0..1u32 << voters.len()).any(|set| agrees(one, set) && agrees(other, !set))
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

    /// Checks that no slot is writable on two nodes at the same time. Where that is excused, checks that it ends within
    /// a node timeout. `ms` is the time since the last check. Returns true if there are two writers.
    fn check_writers(&mut self, ms: i64) -> bool {
        let (mut writers, mut has_two_writers) = (BTreeMap::new(), false);
        for number in 0..self.nodes.len() {
            let slot = if self.writes(number) { self.first_slot(number) } else { None };
            let Some(other) = slot.and_then(|slot| writers.insert(slot, number)) else { continue };
            has_two_writers = true;
            match self.excuse() {
                Excuse::Force => continue,
                Excuse::None if !self.count_different_masters(other, number) => {
                    self.fail(&format!("nodes {other} and {number} write the same slots"))
                }
                _ => *self.ledger.overlaps.entry((other, number)).or_default() += ms,
            }
            if self.ledger.overlaps[&(other, number)] > self.lease_ms() {
                self.fail(&format!("nodes {other} and {number} write the same slots for more than a node timeout"));
            }
        }
        let mut overlaps = std::mem::take(&mut self.ledger.overlaps);
        overlaps
            .retain(|(one, other), _| self.first_slot(*one).is_some_and(|slot| self.first_slot(*other) == Some(slot)));
        self.ledger.overlaps = overlaps;
        has_two_writers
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
        if is_other && self.excuse() == Excuse::None && self.max_lost_ms.is_some_and(|limit| lost_ms > limit) {
            self.fail(&format!("node {number} takes over without the last {lost_ms} ms of writes"));
        }
    }
}
