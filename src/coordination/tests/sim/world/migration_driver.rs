//! The I/O of atomic slot migration in the simulator: keys, replication, clients, and the connections of the jobs.
//!
//! `Driver` performs the steps of each node's migration jobs as the server would. It models the keys of the last few
//! slots, to which clients write on every node that accepts it.
//!
//! Invariants, checked at every write: no other shard accepts writes to the slot, and the writer has every acknowledged
//! write, except those that the `WriteLedger` allows a failover to lose.

use std::collections::{BTreeMap, VecDeque};

use redstart_base::ids::RunId;
use redstart_coordination::cluster::slot_migration::{Job, JobName, Progress, Signal, State, Step};
use redstart_coordination::cluster::{Facts, MYSELF, SLOTS, Slot, SlotSet};

use super::World;
use crate::write_ledger::{Version, WriteLedger};

/// The number of slots whose keys are modelled.
pub const TRACKED: usize = 3;
/// The time between two steps of the driver while no job is running.
const IDLE_STEP_MS: i64 = 20;
/// A failover of the target may lose imported writes only if the target has waited this long for its replicas.
const REPLICA_WAIT_MS: i64 = 900;

/// Returns a tracked slot. These are the last slots, because `World` identifies a shard by its first slot.
pub fn tracked_slot(index: usize) -> Slot {
    Slot::new((SLOTS - TRACKED + index) as u64).unwrap()
}

fn tracked_in(slots: &SlotSet) -> Vec<usize> {
    (0..TRACKED).filter(|index| slots.has(tracked_slot(*index))).collect()
}

/// A node's keys. They are replicated, and they survive a restart.
#[derive(Clone, Copy, Default, PartialEq)]
struct Dataset {
    copies: [Version; TRACKED],
    /// The slots whose import has begun and not ended.
    is_importing: [bool; TRACKED],
}

#[derive(Clone, Default)]
struct Server {
    data: Dataset,
    /// The number of the node that was the first master of this node's shard.
    shard: usize,
    /// The records of lost slots in this node's replication stream, with their offsets.
    losses: Vec<(u64, SlotSet)>,
    was_replica: bool,
    /// A replica has replaced this master, which has not noticed that yet.
    is_replaced: bool,
    /// When `World` last advanced this replica's offset.
    fresh_at: Option<i64>,
}

enum Packet {
    Establish(RunId, SlotSet),
    Accepted,
    Signal(Signal),
    Keys(usize, Version),
    /// The sender has refused the job, closed the connection or died.
    Closed(String),
}

/// One end of a job's connection.
struct End {
    peer: usize,
    start_count: u32,
    is_open: bool,
    /// The packets on their way to this end, with their arrival times.
    input: VecDeque<(i64, Packet)>,
    /// On the source: the snapshot has been sent, and writes follow it.
    is_streaming: bool,
    /// On the target: the data that a replica must have, and since when.
    persisting: Option<(Dataset, i64)>,
    /// On the target: a replica has had that data, or the wait for it was long enough.
    has_waited: bool,
}

pub struct Driver {
    pub world: World,
    servers: Vec<Server>,
    ledgers: [WriteLedger; TRACKED],
    /// The ends of the connections, by job and node.
    ends: BTreeMap<(JobName, usize), End>,
    /// The number of protocol steps so far, on all nodes.
    pub transitions: u64,
}

impl Driver {
    pub fn new(world: World) -> Driver {
        let servers = (0..world.nodes.len()).map(|shard| Server { shard, ..Server::default() }).collect();
        let (ledgers, ends) = Default::default();
        Driver { world, servers, ledgers, ends, transitions: 0 }
    }

    pub fn run(&mut self, ms: i64) {
        self.run_until(ms, |_| false);
    }

    /// Runs until `is_done` returns true, but for at most `ms`. Returns the last result of `is_done`.
    pub fn run_until(&mut self, ms: i64, is_done: impl Fn(&Driver) -> bool) -> bool {
        let end = self.world.now + ms;
        while self.world.now < end && !is_done(self) {
            // A manual failover can promote a replica a few milliseconds after it has caught up.
            let is_paused =
                |node: &super::Node| node.is_up && node.clock.at(self.world.now).0 < node.writes_paused_until;
            let is_quiet = self.is_idle() && !self.world.nodes.iter().any(is_paused);
            self.world.run(if is_quiet { IDLE_STEP_MS } else { 1 });
            self.break_connections();
            for (server, node) in self.servers.iter_mut().zip(&self.world.nodes) {
                server.was_replica |= !node.core.nodes().me().is_master();
            }
            let running: Vec<usize> = (0..self.servers.len()).filter(|node| self.is_running(*node)).collect();
            running.iter().for_each(|node| self.drop_lost_keys(*node));
            running.iter().for_each(|node| self.follow_role(*node));
            running.iter().for_each(|node| self.serve(*node));
            (0..TRACKED).for_each(|index| self.write(index));
        }
        is_done(self)
    }

    pub fn is_idle(&self) -> bool {
        self.world.nodes.iter().all(|node| !node.is_up || node.core.migrations.active().is_empty())
    }

    fn is_running(&self, node: usize) -> bool {
        let state = &self.world.nodes[node];
        state.is_up && state.loads_until.is_none() && !self.world.is_paused(node)
    }

    pub fn owns(&self, node: usize, index: usize) -> bool {
        self.world.nodes[node].core.owners().of(tracked_slot(index)) == Some(MYSELF)
    }

    pub fn is_writable(&self, node: usize, index: usize) -> bool {
        let is_paused = |job: &Job| job.slots.has(tracked_slot(index));
        self.world.writes(node)
            && self.owns(node, index)
            && !self.world.nodes[node].core.migrations.pausing().any(is_paused)
    }

    /// Checks that the node has all acknowledged writes to the slot.
    pub fn check_complete(&self, node: usize, index: usize) {
        if let Err(text) = self.ledgers[index].check(self.servers[node].data.copies[index]) {
            self.world.fail(&format!("node {node} serves slot {} and {text}", tracked_slot(index)));
        }
    }

    /// Returns true if a partition separates the node from at least half of the nodes that vote.
    fn is_in_minority(&self, node: usize) -> bool {
        let core = &self.world.nodes[node].core;
        let voters: Vec<RunId> = match core.has_voter_config() {
            true => core.voter_config().all().map(|voter| voter.node).collect(),
            false => core.nodes().slot_owners().map(|(_, master)| master.id).collect(),
        };
        let cut = self.world.cuts.iter().filter(|(from, to)| *from == node && voters.contains(&self.world.id(*to)));
        2 * cut.count() >= voters.len()
    }

    /// Makes one write on each node that accepts writes to the slot.
    fn write(&mut self, index: usize) {
        let mut writer = None;
        for node in 0..self.servers.len() {
            if !self.is_writable(node, index) {
                continue;
            }
            // `World` checks for which time a replaced master may accept writes.
            let shard = (!self.servers[node].is_replaced).then_some(self.servers[node].shard);
            if shard.is_some() {
                if let Some(other) = writer.replace(node) {
                    self.world.fail(&format!("nodes {other} and {node} write slot {}", tracked_slot(index)));
                }
                self.check_complete(node, index);
            }
            let is_in_minority = self.is_in_minority(node);
            let copy = &mut self.servers[node].data.copies[index];
            *copy = self.ledgers[index].append(*copy, node, self.world.elapsed(), shard, is_in_minority);
            let copy = *copy;
            for job in self.jobs(node).into_iter().filter(|job| job.slots.has(tracked_slot(index))) {
                if self.ends.get(&(job.name, node)).is_some_and(|end| end.is_streaming) {
                    self.send(job.name, node, Packet::Keys(index, copy));
                }
            }
        }
    }

    /// Replicates the keys of the node's master, or handles the node's promotion or restart.
    fn follow_role(&mut self, node: usize) {
        if !self.world.nodes[node].core.nodes().me().is_master() {
            self.servers[node].is_replaced = false;
            return self.replicate(node);
        }
        let Server { data, shard, .. } = self.servers[node];
        if std::mem::take(&mut self.servers[node].was_replica) {
            for (other, server) in self.servers.iter_mut().enumerate() {
                server.is_replaced |= other != node && server.shard == shard && !server.was_replica;
            }
            for (index, copy) in data.copies.into_iter().enumerate() {
                self.ledgers[index].fail_over(shard, copy);
                if copy.is_some() && self.owns(node, index) {
                    self.ledgers[index].undo_handover(shard, copy);
                }
            }
            self.world.apply(node, |core, facts| core.follow_imports(facts, &[]));
        }
        for index in (0..TRACKED).filter(|index| data.is_importing[*index]) {
            let (core, slot) = (&self.world.nodes[node].core, tracked_slot(index));
            if core.migrations.active().iter().any(|job| job.slots.has(slot)) {
                continue;
            }
            let is_foreign =
                core.owners().of(slot).is_some_and(|owner| owner != MYSELF) && !core.owners().is_released(slot);
            let data = &mut self.servers[node].data;
            (data.copies[index], data.is_importing[index]) = (data.copies[index].filter(|_| !is_foreign), false);
        }
    }

    fn replicate(&mut self, node: usize) {
        let world = &mut self.world;
        let Some(master) = world.nodes[node].source.filter(|_| world.nodes[node].is_in_sync) else { return };
        let is_reachable = world.nodes[master].is_up && !world.is_paused(master) && !world.is_cut(master, node);
        let fresh_at = world.nodes[node].fresh_at;
        let has_advanced = std::mem::replace(&mut self.servers[node].fresh_at, fresh_at) != fresh_at;
        // The replica lags by about the network delay, but its keys keep up with its offset.
        if has_advanced || is_reachable && world.latency() == 1 {
            let Server { data, shard, losses, .. } = self.servers[master].clone();
            let server = &mut self.servers[node];
            // A replica of another shard gets a snapshot, which holds no finished records.
            let received = if server.shard == shard { server.losses.len() } else { losses.len() };
            for (offset, slots) in losses.iter().skip(received) {
                world.apply(node, |core, facts| {
                    core.record_slots_lost_by_master(&Facts { offset: *offset, ..*facts }, slots)
                });
            }
            (server.data, server.shard, server.losses) = (data, shard, losses);
            if !world.nodes[node].core.migrations.active().is_empty() {
                world.apply(node, |core, facts| core.follow_imports(facts, &[]));
            }
        }
    }

    fn jobs(&self, node: usize) -> Vec<Job> {
        self.world.nodes[node].core.migrations.active().to_vec()
    }

    fn drop_lost_keys(&mut self, node: usize) {
        let dropped = std::mem::take(&mut self.world.nodes[node].dropped);
        if !dropped.is_empty() {
            self.servers[node].losses.push((self.world.nodes[node].offset, dropped.clone()));
            self.world.nodes[node].offset += 1;
        }
        for index in tracked_in(&dropped) {
            self.servers[node].data.copies[index] = None;
            // A replaced master also drops the slots of its successor, which stay in the shard.
            let (core, shard) = (&self.world.nodes[node].core, self.servers[node].shard);
            let owner = core.owners().of(tracked_slot(index)).map(|peer| core.nodes()[peer].id);
            let is_in_shard = |other: usize| owner == Some(self.world.id(other)) && self.servers[other].shard == shard;
            if !(0..self.servers.len()).any(is_in_shard) {
                self.ledgers[index].remove_shard(shard);
            }
        }
    }

    /// Runs one iteration of a node's event loop.
    fn serve(&mut self, node: usize) {
        self.perform_steps(node);
        let names: Vec<JobName> = self.ends.keys().filter(|key| key.1 == node).map(|key| key.0).collect();
        for name in names {
            while let Some(packet) = self.next_packet(name, node) {
                self.receive(name, node, packet);
                self.perform_steps(node);
            }
        }
        for Job { name, state, slots, .. } in self.jobs(node) {
            let progress = self.progress(name, node);
            self.world.apply(node, |core, facts| core.poll_migration(facts, name, progress));
            let next = self.world.nodes[node].core.migrations.find(name).unwrap().state;
            if next == State::Claimed && state != next {
                self.record_claim(name, node, &slots);
            }
            self.perform_steps(node);
        }
    }

    fn record_claim(&mut self, name: JobName, node: usize, slots: &SlotSet) {
        self.transitions += 1;
        let Server { data, shard, .. } = self.servers[node];
        if self.ends[&(name, node)].has_waited {
            tracked_in(slots).into_iter().for_each(|index| self.ledgers[index].add_shard(shard, data.copies[index]));
        }
    }

    fn progress(&mut self, name: JobName, node: usize) -> Progress {
        let mut progress =
            Progress { can_fork: true, is_snapshot_sent: true, is_prepared: true, ..Progress::default() };
        let slots = tracked_in(&self.world.nodes[node].core.migrations.find(name).unwrap().slots);
        let Some(end) = self.ends.get_mut(&(name, node)) else { return progress };
        if let Some((data, since)) = end.persisting {
            let is_replica = |other: &usize| self.world.nodes[*other].source == Some(node);
            let replicas: Vec<usize> = (0..self.servers.len()).filter(is_replica).collect();
            let has_data = |other: &usize| {
                slots.iter().all(|index| self.servers[*other].data.copies[*index] >= data.copies[*index])
            };
            progress.is_persisted = replicas.is_empty() || replicas.iter().any(has_data);
            end.has_waited = progress.is_persisted || self.world.now - since > REPLICA_WAIT_MS;
        }
        progress
    }

    fn perform_steps(&mut self, node: usize) {
        while let Some((name, step)) = self.world.nodes[node].core.migrations.take_step() {
            if step != Step::Send(Signal::Ack) {
                self.transitions += 1;
            }
            let slots = self.world.nodes[node].core.migrations.find(name).unwrap().slots.clone();
            let (indexes, data) = (tracked_in(&slots), &mut self.servers[node].data);
            match step {
                Step::Connect(peer) => {
                    let id = self.world.nodes[node].core.nodes()[peer].id;
                    let target = (0..self.servers.len()).find(|other| self.world.id(*other) == id).unwrap();
                    self.connect(name, node, target);
                    self.send(name, node, Packet::Establish(self.world.id(node), slots));
                }
                Step::Snapshot => {
                    for (index, copy) in data.copies.into_iter().enumerate().filter(|pair| indexes.contains(&pair.0)) {
                        self.send(name, node, Packet::Keys(index, self.ledgers[index].part_of(copy)));
                        self.send(name, node, Packet::Keys(index, copy));
                    }
                    self.ends.entry((name, node)).and_modify(|end| end.is_streaming = true);
                }
                Step::Accept | Step::Discard => {
                    for index in indexes {
                        (data.copies[index], data.is_importing[index]) = (None, step == Step::Accept);
                    }
                    if step == Step::Accept {
                        self.send(name, node, Packet::Accepted);
                    }
                }
                Step::Send(signal) => self.send(name, node, Packet::Signal(signal)),
                Step::Persist { .. } => {
                    let persisting = Some((*data, self.world.now));
                    self.ends.entry((name, node)).and_modify(|end| end.persisting = persisting);
                }
                Step::Close => self.close(name, node, "the connection was closed"),
            }
        }
    }

    fn receive(&mut self, name: JobName, node: usize, packet: Packet) {
        let world = &mut self.world;
        match packet {
            Packet::Establish(source, slots) => {
                if let Err(text) = world.apply(node, |core, facts| core.start_import(facts, name, source, slots)) {
                    self.close(name, node, &text);
                }
            }
            Packet::Accepted => world.apply(node, |core, facts| core.on_migration_accepted(facts, name)),
            Packet::Signal(signal) => world.apply(node, |core, facts| core.on_migration_signal(facts, name, signal)),
            Packet::Keys(index, copy) => {
                if world.nodes[node].core.nodes().me().is_master() {
                    self.servers[node].data.copies[index] = copy;
                }
            }
            Packet::Closed(text) => world.apply(node, |core, facts| core.on_migration_error(facts, name, &text)),
        }
    }

    fn connect(&mut self, name: JobName, source: usize, target: usize) {
        for (node, peer) in [(source, target), (target, source)] {
            let end = End {
                peer,
                start_count: self.world.nodes[node].start_count,
                is_open: true,
                input: VecDeque::new(),
                is_streaming: false,
                persisting: None,
                has_waited: false,
            };
            self.ends.insert((name, node), end);
        }
    }

    fn send(&mut self, name: JobName, from: usize, packet: Packet) {
        let Some(to) = self.ends.get(&(name, from)).filter(|end| end.is_open).map(|end| end.peer) else { return };
        let arrives = self.world.now.max(self.world.nodes[from].paused_until) + self.world.latency();
        if let Some(end) = self.ends.get_mut(&(name, to)) {
            end.input.push_back((arrives, packet));
        }
    }

    /// Returns the next packet that has arrived. A partition delays packets, because TCP retransmits them.
    fn next_packet(&mut self, name: JobName, node: usize) -> Option<Packet> {
        let end = self.ends.get_mut(&(name, node)).filter(|end| end.is_open && !self.world.is_cut(end.peer, node))?;
        end.input.front().filter(|(arrives, _)| *arrives <= self.world.now)?;
        end.input.pop_front().map(|(_, packet)| packet)
    }

    fn close(&mut self, name: JobName, node: usize, reason: &str) {
        self.send(name, node, Packet::Closed(reason.to_owned()));
        self.ends.entry((name, node)).and_modify(|end| end.is_open = false);
    }

    /// Closes the connections of the nodes that have died.
    fn break_connections(&mut self) {
        let nodes = &self.world.nodes;
        let has_died = |node: usize, end: &End| !nodes[node].is_up || nodes[node].start_count != end.start_count;
        let dead = self.ends.iter().filter(|(key, end)| end.is_open && has_died(key.1, end));
        for (name, node) in dead.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.close(name, node, "the other node has died");
        }
    }

    /// Resets all of a node's job connections, which loses the packets in flight.
    pub fn reset_connections(&mut self, node: usize) {
        for (_, end) in self.ends.iter_mut().filter(|(key, end)| key.1 == node || end.peer == node) {
            end.input = [(self.world.now, Packet::Closed("the connection was reset".to_owned()))].into();
        }
    }
}
