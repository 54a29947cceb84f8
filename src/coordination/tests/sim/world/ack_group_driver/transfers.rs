//! The connections of atomic slot migrations between the model servers.
//!
//! A connection behaves like TCP: its packets stay in order, and wait during a partition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use redstart_base::ids::RunId;
use redstart_coordination::cluster::SlotSet;
use redstart_coordination::cluster::slot_migration::{JobName, Outcome, Progress, Signal, State, Step};

use super::{Entry, Shards, index_of, tracked_slot};

/// The value of `repl-timeout`.
const TIMEOUT_MS: i64 = 6_000;

enum Packet {
    Establish(RunId, SlotSet),
    Accepted,
    Signal(Signal),
    Write(u64),
    Closed,
}

/// One end of a job's connection.
struct End {
    peer: usize,
    input: VecDeque<Packet>,
    /// On the source: the snapshot has been sent, and writes follow it.
    is_streaming: bool,
    /// On the target: the offset that must be committed.
    persisting: Option<u64>,
}

#[derive(Default)]
pub(super) struct Transfers {
    ends: BTreeMap<(JobName, usize), End>,
    /// The jobs that have moved their slots.
    succeeded: BTreeSet<JobName>,
    /// The jobs whose offer was still open when they ended, or when their source stopped.
    interrupted: BTreeSet<JobName>,
}

impl Transfers {
    fn send(&mut self, name: JobName, from: usize, packet: Packet) {
        let Some(peer) = self.ends.get(&(name, from)).map(|end| end.peer) else { return };
        self.ends.entry((name, peer)).and_modify(|end| end.input.push_back(packet));
    }

    fn close(&mut self, name: JobName, node: usize) {
        self.send(name, node, Packet::Closed);
        self.ends.remove(&(name, node));
    }

    pub(super) fn on_stop(&mut self, node: usize) {
        for (name, _) in self.ends.keys().copied().filter(|key| key.1 == node).collect::<Vec<_>>() {
            self.close(name, node);
        }
    }
}

impl Shards {
    /// Runs CLUSTER MIGRATESLOTS.
    pub fn migrate(&mut self, source: usize, target: usize, slots: SlotSet) -> Result<JobName, String> {
        if !self.is_running(source) {
            return Err("the source does not reply".to_owned());
        }
        let (name, id) = (RunId::random(&mut self.world.rng), self.world.id(target));
        self.world.apply(source, |core, facts| core.start_export(facts, name, id, slots)).map(|()| name)
    }

    pub fn job_state(&self, node: usize, name: JobName) -> Option<State> {
        self.world.nodes[node].core.migrations.find(name).map(|job| job.state)
    }

    /// Returns the numbers of the successful migrations, and of the handovers that outlasted their job.
    pub fn migration_counts(&self) -> (usize, usize) {
        (self.transfers.succeeded.len(), self.transfers.interrupted.len())
    }

    pub(super) fn forward_write(&mut self, node: usize, write: u64) {
        for job in self.world.nodes[node].core.migrations.active() {
            let is_streaming = self.transfers.ends.get(&(job.name, node)).is_some_and(|end| end.is_streaming);
            if is_streaming && job.slots.has(tracked_slot(index_of(write))) {
                self.transfers.send(job.name, node, Packet::Write(write));
            }
        }
    }

    pub(super) fn serve_transfers(&mut self, node: usize) {
        self.perform_steps(node);
        for (name, _) in self.transfers.ends.keys().copied().filter(|key| key.1 == node).collect::<Vec<_>>() {
            while let Some(end) = self.transfers.ends.get_mut(&(name, node))
                && !self.world.is_cut(end.peer, node)
                && let Some(packet) = end.input.pop_front()
            {
                self.receive(name, node, packet);
                self.perform_steps(node);
            }
        }
        let core = &mut self.world.nodes[node].core;
        core.migrations.settings.timeout_ms = TIMEOUT_MS;
        let names: Vec<JobName> = core.migrations.active().iter().map(|job| job.name).collect();
        let open = core.open_handover().map(|(name, _)| name).filter(|_| core.nodes().me().is_master());
        self.transfers.interrupted.extend(open.filter(|name| !names.contains(name)));
        for name in names {
            let persisting = self.transfers.ends.get(&(name, node)).and_then(|end| end.persisting);
            let is_persisted = persisting.is_some() && persisting <= self.servers.all[node].core.committed();
            let progress = Progress {
                can_fork: true,
                is_snapshot_sent: true,
                is_prepared: true,
                is_persisted,
                ..Progress::default()
            };
            self.world.apply(node, |core, facts| core.poll_migration(facts, name, progress));
            self.perform_steps(node);
        }
        // The model has no slot records, which would end the import that a demoted node has run.
        if self.world.nodes[node].core.migrations.active().iter().any(|job| job.state == State::OnMaster) {
            self.world.apply(node, |core, facts| core.follow_imports(facts, &[]));
        }
    }

    fn perform_steps(&mut self, node: usize) {
        while let Some((name, step)) = self.world.nodes[node].core.migrations.take_step() {
            let job = self.world.nodes[node].core.migrations.find(name).unwrap().clone();
            match step {
                Step::Connect(_) => {
                    let target = (0..self.held.len()).find(|other| job.other == Some(self.world.id(*other))).unwrap();
                    for (own, peer) in [(node, target), (target, node)] {
                        let end = End { peer, input: VecDeque::new(), is_streaming: false, persisting: None };
                        self.transfers.ends.insert((name, own), end);
                    }
                    self.transfers.send(name, node, Packet::Establish(self.world.id(node), job.slots));
                    if !self.world.nodes[target].is_up {
                        self.transfers.close(name, target);
                    }
                }
                Step::Snapshot => {
                    for write in &self.servers.all[node].data.writes {
                        if job.slots.has(tracked_slot(index_of(*write))) {
                            self.transfers.send(name, node, Packet::Write(*write));
                        }
                    }
                    self.transfers.ends.entry((name, node)).and_modify(|end| end.is_streaming = true);
                }
                Step::Accept | Step::Discard => {
                    job.slots.iter().for_each(|slot| self.world.nodes[node].dropped.insert(slot));
                    if step == Step::Accept {
                        self.transfers.send(name, node, Packet::Accepted);
                    }
                }
                Step::Send(signal) => self.transfers.send(name, node, Packet::Signal(signal)),
                Step::Persist { .. } => {
                    let offset = Some(self.servers.all[node].last_write);
                    self.transfers.ends.entry((name, node)).and_modify(|end| end.persisting = offset);
                }
                Step::Close => {
                    self.transfers.succeeded.extend((job.state == State::Finished(Outcome::Success)).then_some(name));
                    self.transfers.close(name, node);
                }
            }
        }
        self.drop_lost_keys(node);
    }

    fn receive(&mut self, name: JobName, node: usize, packet: Packet) {
        let (world, server) = (&mut self.world, &mut self.servers.all[node]);
        match packet {
            Packet::Establish(source, slots) => {
                if world.apply(node, |core, facts| core.start_import(facts, name, source, slots)).is_err() {
                    self.transfers.close(name, node);
                }
            }
            Packet::Accepted => world.apply(node, |core, facts| core.on_migration_accepted(facts, name)),
            Packet::Signal(signal) => world.apply(node, |core, facts| core.on_migration_signal(facts, name, signal)),
            Packet::Write(write) if server.master.is_none() && server.accepts_writes => {
                server.append(Entry::Write(write))
            }
            Packet::Write(_) | Packet::Closed => {
                self.transfers.close(name, node);
                world.apply(node, |core, facts| core.on_migration_error(facts, name, "the connection has ended"));
            }
        }
    }
}
