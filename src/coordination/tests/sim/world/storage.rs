//! The background syncs of nodes.conf and the voter state file, and what a crash or a power failure leaves of them.
//!
//! Invariants: no message shows a consent or a master's new config epoch that a power failure could undo. A promoted
//! replica may announce its role early, but accepts no write until that role is durable.

use redstart_coordination::cluster::voters::VoterConfig;
use redstart_coordination::cluster::wire::{Body, ReconfigMsg};
use redstart_coordination::cluster::{MYSELF, Message, To};

use super::{Event, World, incarnation_of};

/// The two files at one moment, and some of the values in them.
#[derive(Clone, Default)]
struct Snapshot {
    nodes_conf: String,
    votes: String,
    config: VoterConfig,
    current_epoch: u64,
    config_epoch: u64,
    last_vote_epoch: u64,
}

#[derive(Default)]
pub struct Syncs {
    durable: Snapshot,
    /// The config epoch of the node's last promotion.
    pub(super) promoted_in: u64,
    /// The state that is being fsynced, and when that ends.
    running: Option<(Snapshot, i64)>,
}

impl World {
    fn snapshot(&self, number: usize) -> Snapshot {
        let core = &self.nodes[number].core;
        Snapshot {
            nodes_conf: core.config_text(&self.facts(number)),
            votes: core.voters_text(),
            config: core.voter_config().clone(),
            current_epoch: core.epoch_to_store(),
            config_epoch: core.nodes().me().config_epoch.max(core.pending_epoch().unwrap_or(0)),
            last_vote_epoch: core.last_vote_epoch(),
        }
    }

    fn sync_ms(&self, number: usize, snapshot: &Snapshot) -> i64 {
        let disk_ms = if self.fast_disks.contains(&number) { 0 } else { self.disk_ms };
        if snapshot.votes == self.nodes[number].votes { disk_ms / 2 } else { disk_ms }
    }

    pub(super) fn begin_sync(&mut self, number: usize) {
        let snapshot = self.snapshot(number);
        let ms = self.sync_ms(number, &snapshot);
        let node = &mut self.nodes[number];
        node.is_unwritten = true;
        node.syncs.running = Some((snapshot, self.now + ms));
        self.schedule(ms, Event::Synced(number));
    }

    pub(super) fn complete_sync_if_due(&mut self, number: usize) {
        let is_paused = self.is_paused(number);
        let node = &mut self.nodes[number];
        let Some((snapshot, _)) = node.syncs.running.take_if(|(_, ends)| *ends <= self.now && !is_paused) else {
            return;
        };
        node.votes.clone_from(&snapshot.votes);
        node.syncs.durable = snapshot;
        self.input(number, |core, facts| core.on_synced(facts));
    }

    pub(super) fn sync_and_wait(&mut self, number: usize) {
        let ms = self.sync_ms(number, &self.snapshot(number));
        self.write_disk(number);
        let node = &mut self.nodes[number];
        node.paused_until = node.paused_until.max(self.now) + ms;
        node.syncs.running = None;
        let facts = self.facts(number);
        self.nodes[number].core.on_synced(&facts);
    }

    /// Makes the node's current state durable.
    pub(super) fn write_disk(&mut self, number: usize) {
        let snapshot = self.snapshot(number);
        let node = &mut self.nodes[number];
        node.disk.clone_from(&snapshot.nodes_conf);
        node.votes.clone_from(&snapshot.votes);
        node.is_unwritten = false;
        if let Some(running) = &mut node.syncs.running {
            *running = (snapshot.clone(), self.now);
        }
        node.syncs.durable = snapshot;
    }

    /// Leaves the files as a killed process does. nodes.conf is current, and the voter state file may be the old one.
    pub(super) fn interrupt_sync(&mut self, number: usize) {
        let facts = self.facts(number);
        let node = &mut self.nodes[number];
        if std::mem::take(&mut node.is_unwritten) {
            node.disk = node.core.config_text(&facts);
        }
        if let Some((snapshot, _)) = node.syncs.running.take() {
            if self.rng.below(2) == 0 {
                node.syncs.durable = snapshot;
            }
            node.votes.clone_from(&node.syncs.durable.votes);
            node.config = node.syncs.durable.config.clone();
        }
    }

    /// Kills a node, which also loses all changes of nodes.conf since its last fsync.
    pub fn power_off(&mut self, number: usize) {
        self.kill(number);
        let node = &mut self.nodes[number];
        node.disk.clone_from(&node.syncs.durable.nodes_conf);
    }

    /// Like `power_off`, but nothing of the running sync has reached the disk.
    pub fn power_off_before_sync(&mut self, number: usize) {
        let syncs = &mut self.nodes[number].syncs;
        syncs.running.as_mut().expect("a sync is running").0 = syncs.durable.clone();
        self.power_off(number);
    }

    pub fn is_syncing(&self, number: usize) -> bool {
        self.nodes[number].syncs.running.is_some()
    }

    pub fn is_any_syncing(&self) -> bool {
        (0..self.nodes.len()).any(|number| self.is_syncing(number))
    }

    /// Checks the node's voter configuration if the last input has changed it.
    pub(super) fn record_config(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        if node.config.version != node.core.voter_config().version {
            let had_taken_over = node.votes.contains("unvoted");
            let before = std::mem::replace(&mut node.config, node.core.voter_config().clone());
            node.incarnation = incarnation_of(&node.core.voters_text());
            self.last_transition = Some(number);
            self.check_configs(number, &before, had_taken_over);
        }
    }

    pub(super) fn check_durable_role(&mut self, number: usize) {
        let (epoch, durable) = (self.nodes[number].core.nodes().me().config_epoch, &self.nodes[number].syncs.durable);
        if epoch > durable.config_epoch && self.writes(number) {
            self.fail(&format!("node {number} writes in a role that is not on disk"));
        }
    }

    pub(super) fn check_durability(&self, from: usize, to: &To, message: &Message) {
        let (core, durable) = (&self.nodes[from].core, &self.nodes[from].syncs.durable);
        let is_master = |conn: u64| {
            let peer = core.nodes().find(self.id(self.conns[conn as usize].from));
            peer.is_some_and(|peer| core.nodes()[peer].owns_slots())
        };
        let may_count = core.is_valid_voter(MYSELF) || core.nodes().me().owns_slots();
        let epoch = message.current_epoch;
        let is_promoted = message.config_epoch == self.nodes[from].syncs.promoted_in;
        let what = match (&message.body, to) {
            _ if message.master.is_none() && message.config_epoch > durable.config_epoch && !is_promoted => {
                "claims an epoch"
            }
            (Body::VoteRequest, _) if epoch > durable.current_epoch => "requests an epoch",
            (Body::Vote, _) if epoch > durable.last_vote_epoch => "gives a vote",
            (Body::Voters(ReconfigMsg::Promise(_)), _) if epoch > durable.last_vote_epoch => "makes a promise",
            (Body::Voters(ReconfigMsg::Accepted(version)), _) if *version > durable.config.version => {
                "accepts a configuration"
            }
            (Body::Pong(_), To::Incoming(conn)) if epoch > durable.current_epoch && may_count && is_master(*conn) => {
                "consents to an epoch"
            }
            _ => return,
        };
        self.fail(&format!("node {from} {what} that is not on disk"));
    }
}
