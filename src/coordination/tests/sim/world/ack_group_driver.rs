//! A cluster with `min-replicas-to-ack 1`: `World` runs the cluster bus, and the model servers of the Sentinel
//! simulation hold the data and run replication.
//!
//! [`Shards`] connects the two as `server::replication::group::cluster` does. Clients send unique writes for the last
//! few slots to every node that accepts them, and `transfers` carries these slots between shards.
//!
//! Invariant, checked at every acknowledgement: the write was made on data that had the slot's earlier acknowledged
//! writes.

mod transfers;

use std::collections::BTreeSet;

use redstart_coordination::cluster::ack_group::GroupContext;
use redstart_coordination::cluster::{MYSELF, SLOTS, Slot};
use redstart_coordination::repl::group::FailPoint;

use super::World;
use crate::sentinel::ack_group::node::{Entry, Node, Restart};
use crate::sentinel::ack_group::{Network, Nodes, STEP_MS};

/// The number of slots that get writes. A write's number modulo this is the index of its slot.
pub const TRACKED: usize = 3;

pub fn tracked_slot(index: usize) -> Slot {
    Slot::new((SLOTS - 1 - index) as u64).unwrap()
}

fn index_of(write: u64) -> usize {
    write as usize % TRACKED
}

/// A reply that waits for an offset to be committed.
struct HeldReply {
    write: u64,
    offset: u64,
    /// The dataset had the slot's latest acknowledged write when this one was made.
    was_complete: bool,
}

pub struct Shards {
    pub world: World,
    pub servers: Nodes,
    held: Vec<Vec<HeldReply>>,
    acknowledged: [Vec<u64>; TRACKED],
    /// The number of the last write that a client has sent.
    last_sent: u64,
    transfers: transfers::Transfers,
    pub terms: usize,
    /// True if the servers break a rule on purpose, or the test forces a failover.
    pub allows_loss: bool,
    /// The first failed check, if `allows_loss` is set. Otherwise a failed check panics.
    pub violation: Option<String>,
}

impl Shards {
    /// Starts a server for each node of a formed cluster, and waits until all groups have formed.
    pub fn new(mut world: World, mutation: Option<FailPoint>) -> Shards {
        world.has_ack_groups = true;
        for node in &mut world.nodes {
            node.core.settings.has_ack_group = true;
        }
        let all: Vec<Node> = world.nodes.iter().map(|node| Node::new(node.source, 100, 1)).collect();
        let (count, held) = (all.len(), all.iter().map(|_| Vec::new()).collect());
        let mut servers = Nodes::stopped(world.now, all, world.rng.next_u64());
        servers.has_clients = false;
        (0..count).for_each(|number| servers.start(number));
        let (acknowledged, transfers) = Default::default();
        let mut shards = Shards {
            world,
            servers,
            held,
            acknowledged,
            last_sent: 0,
            transfers,
            terms: 0,
            allows_loss: mutation.is_some(),
            violation: None,
        };
        shards.until("the groups form", 20_000, Shards::is_healthy);
        shards.servers.set_mutation(mutation);
        shards
    }

    pub fn run(&mut self, ms: i64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    /// Runs until `holds` returns true, and returns the elapsed time. Panics after `limit` ms.
    #[track_caller]
    pub fn until(&mut self, what: &str, limit: i64, holds: impl Fn(&Shards) -> bool) -> i64 {
        let began = self.world.now;
        while !holds(self) {
            if self.world.now - began > limit {
                self.fail(&format!("not within {limit} ms: {what}"));
            }
            self.run(5 * STEP_MS);
        }
        self.world.now - began
    }

    fn fail(&self, what: &str) -> ! {
        for (number, (node, server)) in self.world.nodes.iter().zip(&self.servers.all).enumerate() {
            let view = node.core.config_text(&self.world.facts(number));
            println!("node {number} follows {:?}: {}\n{view}", server.master, self.servers.report(number));
        }
        self.world.fail(what)
    }

    pub fn note(&mut self, number: usize, text: &str) {
        let line = format!("{:>7} * {text}", self.world.elapsed());
        self.world.nodes[number].log.push(line);
    }

    fn step(&mut self) {
        self.world.run(STEP_MS);
        (0..self.held.len()).for_each(|number| self.follow_role(number));
        let (nodes, cuts, loss) = (&self.world.nodes, &self.world.cuts, self.world.loss);
        let paused_until: Vec<i64> = nodes.iter().map(|node| node.paused_until).collect();
        let is_of_other_shard = &|number: usize, record: &_| nodes[number].core.is_of_other_shard(record);
        self.servers.step(self.world.now, &Network { cuts, paused_until: &paused_until, loss, is_of_other_shard });
        for number in 0..self.held.len() {
            if self.is_running(number) {
                self.advance_group(number);
                self.follow_role(number);
                self.serve_transfers(number);
                self.serve_clients(number);
            }
        }
        for (number, text) in std::mem::take(&mut self.servers.log) {
            self.note(number, &text);
        }
    }

    fn is_running(&self, number: usize) -> bool {
        let (node, server) = (&self.world.nodes[number], &self.servers.all[number]);
        node.is_up && node.loads_until.is_none() && !server.is_loading() && !self.world.is_paused(number)
    }

    /// Gives the server the role that the cluster state machine has chosen.
    fn follow_role(&mut self, number: usize) {
        let (node, server) = (&mut self.world.nodes[number], &self.servers.all[number]);
        if !node.is_up || server.loads_until.is_some() {
            return;
        }
        node.core.read_group(&server.core, server.applied());
        match node.source {
            source if source == server.master => {}
            Some(master) => {
                self.held[number].clear();
                self.servers.follow_master(number, master);
            }
            None => self.servers.stop_following(number),
        }
    }

    fn advance_group(&mut self, number: usize) {
        let server = &mut self.servers.all[number];
        server.file.delay_ms = if self.world.fast_disks.contains(&number) { 0 } else { self.world.disk_ms };
        server.file.advance(STEP_MS);
        server.core.poll_store(&server.file);
        let (applied, last_write, accepts_writes) = (server.applied(), server.last_write, server.accepts_writes);
        let mut context =
            GroupContext { group: &mut server.core, store: &mut server.file, applied, last_write, accepts_writes };
        self.world.apply(number, |core, facts| core.advance_group(facts, &mut context));
        if self.servers.run_actions(number) {
            self.on_term_begun(number);
        }
        self.servers.update(number);
    }

    /// Deletes the keys that an unfinished migration has left, as `slot_records::publish` does.
    fn on_term_begun(&mut self, number: usize) {
        self.terms += 1;
        let node = &mut self.world.nodes[number];
        let Some(mut kept) = node.core.recorded_slots() else { return };
        node.core.migrations.active().iter().flat_map(|job| job.slots.iter()).for_each(|slot| kept.insert(slot));
        (0..TRACKED).map(tracked_slot).filter(|slot| !kept.has(*slot)).for_each(|slot| node.dropped.insert(slot));
    }

    /// Deletes the keys of the slots that the node has given up. Only a master with a term changes its dataset.
    fn drop_lost_keys(&mut self, number: usize) {
        let (node, server) = (&mut self.world.nodes[number], &mut self.servers.all[number]);
        if server.master.is_none() && !server.core.is_leading() {
            return;
        }
        let dropped = std::mem::take(&mut node.dropped);
        if server.master.is_none() && !dropped.is_empty() {
            let is_dropped = |write: &u64| dropped.has(tracked_slot(index_of(*write)));
            server.append(Entry::Delete(server.data.writes.iter().copied().filter(is_dropped).collect()));
        }
    }

    /// Returns true if the node would run a write to the slot.
    fn is_writable(&self, number: usize, index: usize) -> bool {
        let (core, server, slot) = (&self.world.nodes[number].core, &self.servers.all[number], tracked_slot(index));
        core.owners().of(slot) == Some(MYSELF)
            && server.master.is_none()
            && server.accepts_writes
            && self.world.writes(number)
            && !core.migrations.pausing().any(|job| job.slots.has(slot))
    }

    fn serve_clients(&mut self, number: usize) {
        let index = self.world.rng.index(2 * TRACKED);
        if index < TRACKED && self.is_writable(number, index) {
            self.last_sent = (self.last_sent + 1).next_multiple_of(TRACKED as u64) + index as u64;
            let (write, server) = (self.last_sent, &mut self.servers.all[number]);
            let has = |write: &u64| server.data.writes.iter().rev().any(|it| it == write);
            let was_complete = self.acknowledged[index].last().is_none_or(has);
            server.append(Entry::Write(write));
            self.held[number].push(HeldReply { write, offset: server.last_write, was_complete });
            self.forward_write(number, write);
        }
        let committed = self.servers.all[number].core.committed();
        let released = self.held[number].partition_point(|reply| Some(reply.offset) <= committed);
        for HeldReply { write, was_complete, .. } in self.held[number].drain(..released).collect::<Vec<_>>() {
            self.acknowledged[index_of(write)].push(write);
            if !self.is_term_durable(number) {
                self.report_violation(format!(
                    "node {number} acknowledges write {write} in a term that is not durable"
                ));
            }
            if !was_complete {
                self.report_violation(format!("node {number} acknowledges write {write} without an earlier one"));
            }
        }
    }

    /// Returns true if a power failure would not make this master forget its term, or the guarantee does not apply.
    fn is_term_durable(&self, number: usize) -> bool {
        let Node { core, file, .. } = &self.servers.all[number];
        core.is_forced() || file.durable_record().is_some_and(|record| record.term == core.record().term)
    }

    fn report_violation(&mut self, text: String) {
        if !self.allows_loss {
            self.fail(&text);
        }
        self.violation.get_or_insert(text);
    }
}

/// Faults and queries for the tests.
impl Shards {
    /// Kills a node, unless it is down. `restart` determines what its next start finds on disk, besides nodes.conf.
    pub fn stop(&mut self, number: usize, restart: Restart) {
        if self.world.nodes[number].is_up {
            self.world.kill(number);
            self.servers.stop(number, restart);
            self.held[number].clear();
            self.world.nodes[number].dropped = Default::default();
            self.transfers.on_stop(number);
        }
    }

    /// Starts a node, unless it is running.
    pub fn start(&mut self, number: usize) {
        if !self.world.nodes[number].is_up {
            self.note(number, "starts");
            self.world.start(number);
            self.servers.all[number].configured_master = self.world.nodes[number].source;
            self.servers.start(number);
            self.world.nodes[number].loads_until = self.servers.all[number].loads_until;
        }
    }

    /// Ends all partitions and delays, and starts all nodes.
    pub fn repair(&mut self) {
        self.world.cuts.clear();
        self.world.loss = 0;
        self.servers.all.iter_mut().for_each(|server| server.lag = (0, 0));
        (0..self.held.len()).for_each(|number| self.start(number));
    }

    /// Returns the running master with a term that owns the slot in its own view, and has the highest config epoch.
    pub fn owner(&self, index: usize) -> Option<usize> {
        let owns = |number: &usize| {
            let node = &self.world.nodes[*number];
            node.is_up && node.core.owners().of(tracked_slot(index)) == Some(MYSELF)
        };
        let leaders = (0..self.held.len()).filter(owns).filter(|number| self.servers.all[*number].core.is_leading());
        leaders.max_by_key(|number| self.world.nodes[*number].core.nodes().me().config_epoch)
    }

    pub fn masters(&self) -> Vec<usize> {
        self.servers.running().filter(|(_, server)| server.master.is_none()).map(|(number, _)| number).collect()
    }

    pub fn replicas_of(&self, master: usize) -> Vec<usize> {
        self.servers.running().filter(|(_, server)| server.master == Some(master)).map(|(number, _)| number).collect()
    }

    /// Returns true if no migration runs, the nodes agree, and each shard's members are exactly its running nodes.
    pub fn is_healthy(&self) -> bool {
        let has_joined = |(number, server): (usize, &Node)| {
            let master = server.master.unwrap_or(number);
            let (own, leader) = (server.core.record(), &self.servers.all[master]);
            let theirs = leader.core.record();
            let [members] = &theirs.membership.0[..] else { return false };
            let core = &self.world.nodes[number].core;
            leader.accepts_writes
                && (own.promised, own.term, &own.membership) == (theirs.term, theirs.term, &theirs.membership)
                && members.nodes.contains(&own.id)
                && members.nodes.len() == 1 + self.replicas_of(master).len()
                && server.core.offset(server.applied()).is_some()
                && core.migrations.active().is_empty()
                && core.open_handover().is_none()
        };
        self.servers.running().all(has_joined) && self.world.is_converged()
    }

    /// Runs until each slot has an acknowledged write that was sent from now on, and returns the elapsed time.
    #[track_caller]
    pub fn until_writes_resume(&mut self, limit: i64) -> i64 {
        let sent = self.last_sent;
        self.until("writes resume", limit, |it| it.acknowledged.iter().all(|writes| writes.last() > Some(&sent)))
    }

    /// Checks that each node that would serve a slot has all its acknowledged writes.
    pub fn check_owners(&mut self) {
        for index in 0..TRACKED {
            let Some(owner) = self.owner(index).filter(|owner| self.is_writable(*owner, index)) else { continue };
            let present: BTreeSet<&u64> = self.servers.all[owner].data.writes.iter().collect();
            let lost = self.acknowledged[index].iter().filter(|write| !present.contains(write)).count();
            if lost > 0 {
                self.report_violation(format!("node {owner} lacks {lost} acknowledged writes of slot {index}"));
            }
        }
    }

    #[track_caller]
    pub fn check_recovery(&mut self, limit: i64) {
        self.until("the cluster is healthy", limit, Shards::is_healthy);
        self.until_writes_resume(limit);
        self.until("the cluster is healthy", limit, Shards::is_healthy);
        self.check_owners();
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.iter().map(Vec::len).sum()
    }
}
