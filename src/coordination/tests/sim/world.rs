//! A simulated cluster in virtual time, with message loss, delays, partitions, disks, crashes and pauses.
//!
//! `World` executes every action of every core as the server would, and checks the safety invariants after each step.
//!
//! Invariants: the same seed gives the same run. A message is delivered in order on the connection on which it was
//! sent, or the connection breaks.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::rc::Rc;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::cluster::core::Level;
use redstart_coordination::cluster::voters::{Policy, Rule, VoterConfig, VoterId};
use redstart_coordination::cluster::{
    Action, Address, Cluster, Facts, Host, Message, Peer, SLOTS, Settings, Slot, SlotSet, To, Via,
};

pub mod ack_group_driver;
mod checks;
pub mod disks;
mod excuses;
pub mod migration_driver;
mod storage;

pub use excuses::ExcusedShare;

pub const TIMEOUT: i64 = 1_000;
const TICK: i64 = 100;
const SAMPLE: u64 = 16;
/// The start of virtual time. It is far from zero, like a real clock.
const EPOCH: i64 = 1_700_000_000_000;

#[derive(Clone, Debug)]
enum Event {
    Tick(usize, u32),
    /// The background sync of this node may have completed.
    Synced(usize),
    /// A connection attempt has succeeded or failed.
    Connected {
        conn: usize,
        is_up: bool,
    },
    Deliver {
        conn: usize,
        back: bool,
        message: Rc<Message>,
    },
    Broken {
        conn: usize,
    },
}

struct Conn {
    from: usize,
    peer: Peer,
    to: usize,
    /// How often each of the two nodes had been restarted when the connection was opened. A restart of either node
    /// breaks the connection.
    start_counts: (u32, u32),
    is_open: bool,
    /// A message on this connection was lost, so no later message arrives.
    is_broken: bool,
    /// When the last message of each direction arrives.
    busy_until: [i64; 2],
}

pub struct Node {
    pub core: Cluster,
    pub is_up: bool,
    /// The number of times the node has been restarted.
    start_count: u32,
    /// `disk` is the persisted nodes.conf, and `votes` the voter state file. Formatting them is slow, so a write
    /// without fsync is deferred until the node is killed.
    disk: String,
    votes: String,
    /// The voter configuration that the node uses, or would use after a start.
    config: VoterConfig,
    syncs: storage::Syncs,
    incarnation: u32,
    is_unwritten: bool,
    paused_until: i64,
    clock: Clock,
    /// The node's replication offset.
    pub offset: u64,
    /// Set by `disks`. Otherwise a node has keys if its offset is not 0.
    has_keys: Option<bool>,
    /// The node has all of its shard's writes up to this time.
    synced_until: i64,
    /// The index of this node's master. `fresh_at` is when this node was last fully caught up with it.
    source: Option<usize>,
    fresh_at: Option<i64>,
    /// Whether the replication link is up.
    is_in_sync: bool,
    /// The replication link has died silently, while the cluster bus works.
    pub is_stream_stalled: bool,
    pub has_skipped_command: bool,
    writes_paused_until: i64,
    /// When the initial load finishes. `None` once it has finished.
    loads_until: Option<i64>,
    /// A cache of the node's first slot, with the slot table version for which it is valid.
    first_slot: (u64, Option<Slot>),
    /// The outgoing connection to each peer.
    conns: BTreeMap<Peer, usize>,
    /// The slots whose keys the node must delete. Only the migration driver models keys.
    pub dropped: SlotSet,
    pub log: Vec<String>,
}

/// A node's clock: its reading at the time `since`, and its drift in parts per thousand.
#[derive(Clone, Copy)]
struct Clock {
    since: i64,
    reading: i64,
    drift: i64,
}

impl Clock {
    fn at(&self, now: i64) -> Millis {
        Millis(self.reading + (now - self.since) * (1_000 + self.drift) / 1_000)
    }
}

/// A predicate that selects messages.
pub type MessageFilter = fn(&Message) -> bool;

pub struct World {
    pub now: i64,
    pub nodes: Vec<Node>,
    conns: Vec<Conn>,
    events: BinaryHeap<std::cmp::Reverse<(i64, u64, usize)>>,
    payload: BTreeMap<usize, Event>,
    count: u64,
    pub rng: Rng,
    /// The blocked directions, as `(from, to)` pairs.
    pub cuts: BTreeSet<(usize, usize)>,
    /// One in this many messages breaks its connection. 0 disables loss.
    pub loss: u64,
    pub delay: i64,
    /// How long a sync with the voter state file takes, which is two fsyncs. Any other sync takes half as long.
    pub disk_ms: i64,
    /// The nodes to which `disk_ms` does not apply.
    pub fast_disks: Vec<usize>,
    /// Rules for holding messages back: sender, receiver and filter. Later messages on the same connection are held
    /// too.
    pub hold_rules: Vec<(usize, usize, MessageFilter)>,
    held: Vec<(usize, bool, Rc<Message>)>,
    ledger: checks::Ledger,
    /// The node that most recently voted, became a master or persisted a voter configuration.
    last_transition: Option<usize>,
    /// True once the cluster has been formed. Until then, nodes resolve config epoch collisions without an election.
    is_formed: bool,
    /// The maximum span of writes, in ms, that a failover may lose, if known.
    pub max_lost_ms: Option<i64>,
    /// The number of cluster bus messages that the nodes have sent. A broadcast counts once.
    sent: u64,
    pub messages: u64,
    /// The estimated bus traffic, measured on one in `SAMPLE` messages.
    pub bytes: u64,
    /// `cluster-node-timeout`.
    timeout: i64,
    /// For each node, the number from which its IP address is derived.
    host_indexes: Vec<usize>,
    /// True if the slots that some node claims have changed since slot ownership was last checked.
    is_unchecked: bool,
    /// The node whose view of the cluster differed from the first node's in the last call of `is_converged`.
    differed: Cell<usize>,
    excuses: excuses::Excuses,
    /// The current input comes from the test, as an admin command does, and not from a timer or the network.
    is_command: bool,
    disabled_rule: Option<Rule>,
    /// The nodes have `min-replicas-to-ack`, so a write lease alone does not let them acknowledge writes.
    has_ack_groups: bool,
}

fn settings(number: usize, node_timeout: i64) -> Settings {
    Settings {
        node_timeout,
        ping_interval: None,
        validity_factor: 10,
        replica_ping_ms: 10_000,
        no_failover: false,
        migration_barrier: 1,
        allow_migration: true,
        require_full_coverage: true,
        has_ack_group: false,
        voters: Policy::Auto,
        is_tls: false,
        address: Address { port: number as u16, bus_port: number as u16 + 10_000, ..Address::default() },
        client_address: Default::default(),
        hostname: format!("node-{number}").into_bytes(),
        human_name: Vec::new(),
    }
}

/// Returns the node's incarnation number, from the first line of its voter state file.
fn incarnation_of(votes: &str) -> u32 {
    votes.lines().next().unwrap().strip_prefix("token ").unwrap().parse().unwrap()
}

fn host(index: usize) -> Host {
    Host::parse(format!("10.0.{}.{}", index / 250, index % 250 + 1).as_bytes()).unwrap()
}

impl World {
    pub fn new(count: usize, seed: u64, timeout: i64) -> World {
        let mut world = World {
            now: EPOCH,
            nodes: Vec::new(),
            conns: Vec::new(),
            events: BinaryHeap::new(),
            payload: BTreeMap::new(),
            count: 0,
            rng: Rng::new(seed),
            cuts: BTreeSet::new(),
            loss: 0,
            delay: 2,
            disk_ms: 0,
            fast_disks: Vec::new(),
            hold_rules: Vec::new(),
            held: Vec::new(),
            ledger: checks::Ledger::default(),
            last_transition: None,
            is_formed: false,
            max_lost_ms: None,
            sent: 0,
            messages: 0,
            bytes: 0,
            timeout,
            host_indexes: Vec::new(),
            is_unchecked: true,
            differed: Cell::new(0),
            excuses: excuses::Excuses::default(),
            is_command: false,
            disabled_rule: None,
            has_ack_groups: false,
        };
        (0..count).for_each(|_| _ = world.add_node(None));
        world
    }

    /// Starts a node with a new id and an empty disk, at a new address or at that of a node that is down.
    pub fn add_node(&mut self, at_address_of: Option<usize>) -> usize {
        let number = self.nodes.len();
        let mut settings = settings(number, self.timeout);
        self.host_indexes.push(number);
        if let Some(old) = at_address_of {
            self.host_indexes[number] = self.host_indexes[old];
            self.move_away(old);
            settings.address = self.nodes[old].core.settings.address;
        }
        let core = Cluster::new(RunId::random(&mut self.rng), settings, self.rng.next_u64(), Millis(self.now));
        let (disk, votes) = (core.config_text(&self.facts_of(None)), core.voters_text());
        self.nodes.push(Node {
            core,
            is_up: true,
            start_count: 0,
            disk,
            votes,
            config: VoterConfig::default(),
            syncs: Default::default(),
            incarnation: 0,
            is_unwritten: false,
            paused_until: 0,
            clock: Clock { since: self.now, reading: self.now, drift: 0 },
            offset: 0,
            is_stream_stalled: false,
            has_skipped_command: false,
            has_keys: None,
            synced_until: self.now,
            source: None,
            fresh_at: None,
            is_in_sync: false,
            writes_paused_until: 0,
            loads_until: None,
            first_slot: (u64::MAX, None),
            conns: BTreeMap::new(),
            dropped: SlotSet::default(),
            log: Vec::new(),
        });
        let delay = self.rng.below(TICK as u64) as i64;
        self.schedule(delay, Event::Tick(number, 0));
        number
    }

    pub fn id(&self, node: usize) -> RunId {
        self.nodes[node].core.nodes().me().id
    }

    pub fn address(&self, node: usize) -> Address {
        Address { host: host(self.host_indexes[node]), ..self.nodes[node].core.settings.address }
    }

    pub fn facts(&self, node: usize) -> Facts {
        self.facts_of(Some(&self.nodes[node]))
    }

    /// Returns the time since the start of the simulation, as shown in the logs.
    pub fn elapsed(&self) -> i64 {
        self.now - EPOCH
    }

    /// Returns a cluster of `masters` masters that share all slots, each with `replicas` replicas.
    pub fn formed(masters: usize, replicas: usize, seed: u64) -> World {
        let mut world = World::new(masters * (replicas + 1), seed, TIMEOUT);
        world.form(masters);
        world.run(2 * TIMEOUT);
        world
    }

    /// Makes the first `masters` nodes masters that share all slots. Node `m + k * masters` replicates master `m`.
    /// Returns how long it took until all nodes knew each other.
    pub fn form(&mut self, masters: usize) -> i64 {
        for master in 0..masters {
            let (first, end) = (master * SLOTS / masters, (master + 1) * SLOTS / masters);
            let slots: SlotSet = Slot::all().skip(first).take(end - first).collect();
            self.apply(master, |core, facts| core.add_slots(facts, &slots).unwrap());
            self.apply(master, |core, _| core.set_config_epoch(master as u64 + 1).unwrap());
        }
        for other in 1..self.nodes.len() {
            let address = Address { host: host(0), port: 0, secondary_port: 0, bus_port: 10_000 };
            self.apply(other, |core, facts| core.meet(facts, address));
        }
        let count = self.nodes.len();
        let took = self.until("all nodes know each other", 120_000, |w| w.nodes.iter().all(|n| n.known() == count));
        for replica in masters..count {
            let id = self.nodes[replica % masters].core.nodes().me().id;
            self.apply(replica, |core, facts| core.replicate(facts, id, false).unwrap());
        }
        self.until("the cluster is ok", 120_000, World::is_converged);
        self.is_formed = true;
        took
    }

    /// Adds a master without slots, and returns its number as soon as all nodes know each other.
    pub fn join_empty_master(&mut self) -> usize {
        let (new, address) = (self.add_node(None), self.address(0));
        self.apply(new, |core, facts| core.meet(facts, address));
        self.until("all nodes know the new one", 10 * TIMEOUT, |w| w.nodes.iter().all(|node| node.known() == new + 1));
        new
    }

    fn facts_of(&self, node: Option<&Node>) -> Facts {
        let wall = Millis(self.now);
        let now = node.map_or(wall, |node| node.clock.at(self.now));
        let age = node.and_then(|node| node.fresh_at.map(|at| self.now - at));
        let offset = node.map_or(0, |node| node.offset);
        let is_in_sync = node.is_some_and(|node| node.is_in_sync);
        let is_loading = node.is_some_and(|node| node.loads_until.is_some());
        let has_keys = node.and_then(|node| node.has_keys).unwrap_or(offset > 0);
        let has_skipped_command = node.is_some_and(|node| node.has_skipped_command);
        Facts { now, wall, offset, data_age: age, is_loading, is_in_sync, has_keys, has_skipped_command }
    }

    fn schedule(&mut self, delay: i64, event: Event) {
        self.count += 1;
        let key = self.count as usize;
        self.payload.insert(key, event);
        self.events.push(std::cmp::Reverse((self.now + delay.max(0), self.count, key)));
    }

    /// Runs a command on a node's cluster state machine and executes the resulting actions.
    pub fn apply<T>(&mut self, number: usize, apply: impl FnOnce(&mut Cluster, &Facts) -> T) -> T {
        self.is_command = true;
        let result = self.input(number, apply);
        self.is_command = false;
        result
    }

    /// Like `apply`, for any input. If the node takes a new config epoch, checks that it may.
    fn input<T>(&mut self, number: usize, apply: impl FnOnce(&mut Cluster, &Facts) -> T) -> T {
        let facts = self.facts_of(Some(&self.nodes[number]));
        let claim = |core: &Cluster| {
            (core.nodes().me().config_epoch.max(core.pending_epoch().unwrap_or(0)), core.owners().version())
        };
        let core = &mut self.nodes[number].core;
        let (before, was_importing) = (claim(core), !core.owners().importing.is_empty());
        let result = apply(core, &facts);
        let after = claim(core);
        self.is_unchecked |= after != before;
        self.record_config(number);
        self.perform(number);
        if after.0 > before.0 {
            self.check_new_epoch(number, before.0, after.0, was_importing);
        }
        self.check_durable_role(number);
        self.complete_sync_if_due(number);
        result
    }

    /// Executes the actions that a node's cluster state machine has queued.
    fn perform(&mut self, number: usize) {
        while let Some(action) = self.nodes[number].core.take_action() {
            match action {
                Action::Connect(peer, address) => self.connect(number, peer, self.find(address)),
                Action::ConnectByName(peer) => self.connect(number, peer, Some(self.resolve(number, peer))),
                Action::ProbeHostname(peer) => self.probe_hostname(number, peer),
                Action::Disconnect(peer) => self.disconnect(number, peer),
                Action::Send(to, message) => self.send(number, &to, *message),
                Action::SaveConfig { sync: true } => self.sync_and_wait(number),
                Action::BeginSync => self.begin_sync(number),
                Action::SaveConfig { sync: false } => self.nodes[number].is_unwritten = true,
                // As on a slow disk, the flags are stored only with the next other change.
                Action::SaveFailureFlags => {}
                Action::ReplicateFrom(address) => {
                    let source = self.find(address);
                    let node = &mut self.nodes[number];
                    (node.source, node.is_in_sync) = (source, false);
                }
                Action::Promote => {
                    let node = &mut self.nodes[number];
                    (node.source, node.fresh_at, node.is_in_sync) = (None, None, false);
                    node.syncs.promoted_in = node.core.nodes().me().config_epoch;
                    self.last_transition = Some(number);
                }
                Action::PauseWrites { until } => self.nodes[number].writes_paused_until = until.0,
                Action::ResumeWrites => self.nodes[number].writes_paused_until = 0,
                Action::Log(Level::Debug, _) if std::env::var_os("REDSTART_SIM_DEBUG").is_none() => {}
                Action::DropKeys(slots) => slots.iter().for_each(|slot| self.nodes[number].dropped.insert(slot)),
                Action::OwnersChanged | Action::Deliver { .. } | Action::FlushMessages => {}
                Action::Log(_, text) => {
                    let line = format!("{:>7} {text}", self.now - EPOCH);
                    self.nodes[number].log.push(line);
                }
            }
        }
    }

    fn find(&self, address: Address) -> Option<usize> {
        (0..self.nodes.len()).find(|number| host(self.host_indexes[*number]) == address.host)
    }

    /// Returns the node that has the host name of this peer of `from`.
    fn resolve(&self, from: usize, peer: Peer) -> usize {
        let name = &self.nodes[from].core.nodes()[peer].hostname;
        std::str::from_utf8(name).unwrap().strip_prefix("node-").unwrap().parse().unwrap()
    }

    fn probe_hostname(&mut self, from: usize, peer: Peer) {
        let to = self.resolve(from, peer);
        let is_reachable = self.nodes[to].is_up && !self.is_cut(from, to) && !self.is_cut(to, from);
        let facts = self.facts_of(Some(&self.nodes[from]));
        if is_reachable && self.nodes[from].core.adopt_probe(&facts, peer, host(self.host_indexes[to])) {
            self.disconnect(from, peer);
            self.connect(from, peer, Some(to));
        }
    }

    fn disconnect(&mut self, from: usize, peer: Peer) {
        if let Some(conn) = self.nodes[from].conns.remove(&peer) {
            self.conns[conn].is_open = false;
        }
    }

    fn connect(&mut self, from: usize, peer: Peer, to: Option<usize>) {
        let Some(to) = to else { return self.fail_connect(from, peer) };
        let (is_up, is_cut) = (self.nodes[to].is_up, self.is_cut(from, to) || self.is_cut(to, from));
        let start_counts = (self.nodes[from].start_count, self.nodes[to].start_count);
        self.conns.push(Conn { from, peer, to, start_counts, is_open: true, is_broken: false, busy_until: [0; 2] });
        let conn = self.conns.len() - 1;
        self.nodes[from].conns.insert(peer, conn);
        let delay = if is_cut { self.timeout } else { 2 * self.latency() };
        self.schedule(delay, Event::Connected { conn, is_up: is_up && !is_cut });
    }

    fn fail_connect(&mut self, from: usize, peer: Peer) {
        let facts = self.facts_of(Some(&self.nodes[from]));
        self.nodes[from].core.on_link(&facts, peer, false);
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    fn latency(&mut self) -> i64 {
        1 + self.rng.below(self.delay.max(1) as u64) as i64
    }

    fn send(&mut self, from: usize, to: &To, message: Message) {
        self.check_durability(from, to, &message);
        self.check_vote(from, to, &message);
        let leaves = self.nodes[from].paused_until.max(self.now);
        // Serialization is slower than the rest of the simulation, so only a sample of the messages is round-tripped.
        self.sent += 1;
        let (message, mut length) = (Rc::new(message), 0);
        if self.sent.is_multiple_of(SAMPLE) {
            let bytes = message.to_bytes();
            assert_eq!(Message::parse(&bytes).as_ref(), Ok(&*message));
            length = bytes.len() as u64 * SAMPLE;
        }
        let conns: Vec<(usize, bool)> = match to {
            To::Peers(peers) => {
                let of = |peer| self.nodes[from].conns.get(peer).map(|conn| (*conn, false));
                peers.iter().filter_map(of).collect()
            }
            To::Incoming(conn) => vec![(*conn as usize, true)],
        };
        for (conn, back) in conns {
            self.messages += 1;
            self.bytes += length;
            let latency = self.latency();
            let link = &mut self.conns[conn];
            let target = if back { link.from } else { link.to };
            let arrives = (leaves + latency).max(link.busy_until[usize::from(back)]);
            link.busy_until[usize::from(back)] = arrives;
            if self.is_cut(from, target) {
                continue; // Drop the message. TCP would retransmit, but the connection is abandoned before the partition heals.
            }
            let is_late = |late: &(usize, usize, MessageFilter)| (late.0, late.1) == (from, target) && late.2(&message);
            if self.hold_rules.iter().any(is_late) || self.held.iter().any(|held| (held.0, held.1) == (conn, back)) {
                self.held.push((conn, back, message.clone()));
                continue;
            }
            let event = match self.loss > 0 && self.rng.below(self.loss) == 0 {
                true => Event::Broken { conn },
                false => Event::Deliver { conn, back, message: message.clone() },
            };
            self.schedule(arrives - self.now, event);
        }
    }

    /// Disables a safety rule on all nodes.
    pub fn disable_rule(&mut self, rule: Option<Rule>) {
        self.disabled_rule = rule;
        self.nodes.iter_mut().for_each(|node| node.core.disable_rule(rule));
    }

    pub fn timeout(&self) -> i64 {
        self.timeout
    }

    /// Delivers the messages that were held back for this node, and stops holding them.
    pub fn release_held(&mut self, to: usize) {
        self.hold_rules.retain(|late| late.1 != to);
        for (conn, back, message) in std::mem::take(&mut self.held) {
            let link = &self.conns[conn];
            if to == if back { link.from } else { link.to } {
                self.schedule(0, Event::Deliver { conn, back, message });
            } else {
                self.held.push((conn, back, message));
            }
        }
    }

    /// Drops all held messages except those that match the filter.
    pub fn retain_held(&mut self, filter: MessageFilter) {
        self.held.retain(|held| filter(&held.2));
    }

    /// Stops holding messages back, and returns the held ones instead of delivering them.
    pub fn take_held(&mut self) -> Vec<Rc<Message>> {
        self.hold_rules.clear();
        std::mem::take(&mut self.held).into_iter().map(|(.., message)| message).collect()
    }

    /// Drops all further messages on the connections that `from` has opened to `to`, and notifies neither node.
    pub fn forget_connection(&mut self, from: usize, to: usize) {
        self.conns.iter_mut().filter(|conn| (conn.from, conn.to) == (from, to)).for_each(|conn| conn.is_broken = true);
    }

    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Processes the next event.
    fn step(&mut self) {
        let std::cmp::Reverse((at, _, key)) = self.events.pop().expect("nodes tick for ever");
        self.now = at;
        let event = self.payload.remove(&key).unwrap();
        match event {
            Event::Tick(number, start_count) => {
                if self.nodes[number].start_count != start_count || !self.nodes[number].is_up {
                    return;
                }
                self.schedule(TICK, Event::Tick(number, start_count));
                if !self.is_paused(number) {
                    if self.nodes[number].loads_until.take_if(|until| self.now >= *until).is_some() {
                        self.input(number, |core, facts| core.loaded(facts, &SlotSet::default()));
                    }
                    self.complete_sync_if_due(number);
                    self.copy_data(number);
                    self.input(number, |core, facts| core.tick(facts));
                }
            }
            Event::Connected { conn, is_up } => {
                let (from, peer) = (self.conns[conn].from, self.conns[conn].peer);
                if self.is_alive(conn) {
                    if !is_up {
                        self.conns[conn].is_open = false;
                        self.nodes[from].conns.remove(&peer);
                    }
                    self.input(from, |core, facts| core.on_link(facts, peer, is_up));
                    let to = self.conns[conn].to;
                    if !is_up && !self.nodes[to].is_up && !self.is_cut(from, to) && !self.is_cut(to, from) {
                        self.nodes[from].core.on_connection_refused(peer);
                    }
                }
            }
            Event::Synced(number) => self.complete_sync_if_due(number),
            Event::Broken { conn } => self.break_off(conn),
            Event::Deliver { conn, back, message } => {
                let link = &self.conns[conn];
                if !self.arrives(conn, back) {
                    return;
                }
                let (target, other, peer) =
                    if back { (link.from, link.to, link.peer) } else { (link.to, link.from, link.peer) };
                if self.is_paused(target) {
                    let rest = self.nodes[target].paused_until - self.now;
                    return self.schedule(rest, Event::Deliver { conn, back, message });
                }
                let via = match back {
                    true => Via::Outgoing(peer),
                    false => Via::Incoming {
                        link: conn as u64,
                        remote: host(self.host_indexes[other]),
                        local: host(self.host_indexes[target]),
                    },
                };
                self.input(target, |core, facts| core.on_message(facts, via, &message));
            }
        }
    }

    pub fn is_paused(&self, number: usize) -> bool {
        self.nodes[number].paused_until > self.now
    }

    /// Returns true if the node that opened the connection still has it open.
    fn is_alive(&self, conn: usize) -> bool {
        let link = &self.conns[conn];
        let from = &self.nodes[link.from];
        link.is_open && from.is_up && from.start_count == link.start_counts.0
    }

    /// Returns true if a message on this connection is delivered. It is delivered even if the connecting node has since
    /// closed the connection or died.
    fn arrives(&self, conn: usize, back: bool) -> bool {
        let link = &self.conns[conn];
        let to = &self.nodes[link.to];
        if back { self.is_alive(conn) } else { !link.is_broken && to.is_up && to.start_count == link.start_counts.1 }
    }

    fn break_off(&mut self, conn: usize) {
        self.conns[conn].is_broken = true;
        let (from, peer) = (self.conns[conn].from, self.conns[conn].peer);
        if self.is_alive(conn) && self.nodes[from].conns.get(&peer) == Some(&conn) {
            self.conns[conn].is_open = false;
            self.nodes[from].conns.remove(&peer);
            self.input(from, |core, facts| core.on_link(facts, peer, false));
        }
    }

    /// Simulates one tick of data flow: a master accepts a write, and a replica copies its master's current data.
    fn copy_data(&mut self, number: usize) {
        if self.writes(number) {
            self.nodes[number].offset += 10;
            self.record_write(number);
        }
        let Some(source) = self.nodes[number].source.filter(|_| self.nodes[number].loads_until.is_none()) else {
            return;
        };
        // As in the replication handshake, the server at the address must be this replica's master.
        let (master, nodes) = (&self.nodes[source], self.nodes[number].core.nodes());
        let is_master = nodes.me().master.is_some_and(|peer| nodes[peer].id == master.core.nodes().me().id);
        let serves = master.is_up && master.loads_until.is_none() && !master.core.may_have_old_data();
        let (offset, synced_until) = (master.offset, master.synced_until);
        let is_stalled = self.is_paused(source) || self.is_cut(source, number) || self.nodes[number].is_stream_stalled;
        let node = &mut self.nodes[number];
        node.is_in_sync = is_master && serves && (node.is_in_sync || !is_stalled);
        if node.is_in_sync && !is_stalled {
            (node.offset, node.synced_until, node.fresh_at) = (offset, synced_until, Some(self.now));
        }
    }

    /// Returns true if this node accepts writes for its slots.
    pub fn writes(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        let state = node.core.state();
        let now = node.clock.at(self.now);
        let may = state.is_ok && node.core.may_write(now);
        node.is_up
            && node.loads_until.is_none()
            && !self.is_paused(number)
            && may
            && node.core.nodes().me().owns_slots()
            && now.0 >= node.writes_paused_until
    }

    /// Returns true if this node delays client writes until the voters grant it a write lease, instead of refusing
    /// them.
    pub fn holds_writes(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        node.core.revalidating_until(node.clock.at(self.now)).is_some()
    }

    /// Shuts a node down cleanly.
    pub fn stop(&mut self, number: usize) {
        self.input(number, |core, facts| core.shut_down(facts));
        self.kill(number);
    }

    pub fn kill(&mut self, number: usize) {
        self.interrupt_sync(number);
        self.nodes[number].is_up = false;
        for conn in 0..self.conns.len() {
            if self.conns[conn].is_open && self.conns[conn].to == number {
                self.schedule(1, Event::Broken { conn });
            }
        }
    }

    /// Gives a node that is down a new IP address.
    pub fn move_away(&mut self, number: usize) {
        self.host_indexes[number] += 1_000;
    }

    /// Returns true if the voters would still have a quorum after this node lost its voter state file. Uses the state
    /// that the other nodes have persisted. Returns false during a change of the voters, which may still be in transit.
    pub fn can_lose_votes(&self, number: usize) -> bool {
        let others = || self.nodes.iter().enumerate().filter(|(at, _)| *at != number).map(|(_, node)| node);
        let holds = |node: &Node, voter: &VoterId| {
            node.core.nodes().me().id == voter.node && node.incarnation == voter.incarnation
        };
        let newest = others().map(|node| &node.config).max_by_key(|list| list.version).unwrap();
        let own = self.nodes[number].config.version;
        let is_changing =
            self.is_any_syncing() || !newest.version.is_committed || own > newest.version && !own.is_committed;
        !is_changing && newest.has_quorum(|voter| others().any(|node| holds(node, voter)))
    }

    /// Deletes the voter state file of a node that is down.
    pub fn lose_votes(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        (node.config, node.incarnation) = (VoterConfig::default(), 0);
        node.votes.clear();
    }

    /// Returns a copy of each node's nodes.conf.
    pub fn back_up(&mut self) -> Vec<String> {
        (0..self.nodes.len()).for_each(|number| self.write_disk(number));
        self.nodes.iter().map(|node| node.disk.clone()).collect()
    }

    /// Shuts all nodes down, and gives each its nodes.conf from a backup. The epochs since then will be used again.
    pub fn restore(&mut self, backup: Vec<String>) {
        (0..self.nodes.len()).for_each(|number| self.stop(number));
        self.nodes.iter_mut().zip(backup).for_each(|(node, disk)| node.disk = disk);
        self.ledger.forget_elections();
    }

    /// Starts a killed node from its persisted state.
    pub fn start(&mut self, number: usize) {
        let seed = self.rng.next_u64();
        let node = &mut self.nodes[number];
        let (settings, now) = (node.core.settings.clone(), node.clock.at(self.now));
        let mut disk = node.disk.clone();
        if self.disabled_rule == Some(Rule::NodesConfHasVotersEpoch) {
            disk = disk.replace(" votersEpoch ", " unknown ");
        }
        let mut core = Cluster::load(disk.as_bytes(), settings, seed, now).unwrap();
        if !node.votes.is_empty() {
            core.load_voter_state(node.votes.as_bytes()).unwrap();
        }
        (node.votes, node.config) = (core.voters_text(), core.voter_config().clone());
        node.incarnation = incarnation_of(&node.votes);
        core.disable_rule(self.disabled_rule);
        node.is_in_sync = false;
        self.is_unchecked = true;
        node.start_count += 1;
        node.first_slot = (u64::MAX, None);
        (node.is_up, node.core, node.source, node.fresh_at) = (true, core, None, None);
        node.conns.clear();
        let start_count = node.start_count;
        let master = node.core.nodes().me().master.map(|master| node.core.nodes()[master].address);
        let source = master.and_then(|address| self.find(address));
        self.nodes[number].source = source;
        self.write_disk(number);
        self.nodes[number].loads_until = Some(self.now + self.rng.below(2 * self.timeout as u64) as i64);
        self.schedule(0, Event::Tick(number, start_count));
    }

    /// Kills a node and restarts it at once with all its data.
    pub fn restart(&mut self, number: usize) {
        self.kill(number);
        self.start(number);
        self.finish_loading(number);
    }

    /// Makes a node that has just started finish loading at its first tick.
    pub fn finish_loading(&mut self, number: usize) {
        self.nodes[number].loads_until = Some(self.now);
    }

    pub fn pause(&mut self, number: usize, ms: i64) {
        self.nodes[number].paused_until = self.now + ms;
    }

    /// Sets a low `cluster-replica-validity-factor`, so that the simulator detects the promotion of a replica with
    /// stale data.
    pub fn limit_data_age(&mut self) {
        for node in &mut self.nodes {
            (node.core.settings.validity_factor, node.core.settings.replica_ping_ms) = (2, 500);
        }
        // A failover may lose the writes of the replica validity window, plus the failure detection time and two ticks.
        self.max_lost_ms = Some(500 + 3 * self.timeout + 2 * TICK);
    }

    /// Sets a node's clock drift, in parts per thousand.
    pub fn set_clock(&mut self, number: usize, drift: i64) {
        let clock = &mut self.nodes[number].clock;
        *clock = Clock { since: self.now, reading: clock.at(self.now).0, drift };
    }

    /// Runs until a node votes, becomes a master or persists a voter configuration. Returns that node.
    pub fn run_to_transition(&mut self, limit: i64) -> Option<usize> {
        let end = self.now + limit;
        self.last_transition = None;
        while self.now < end && self.last_transition.is_none() {
            self.run(1);
        }
        self.last_transition
    }

    /// Partitions the nodes in `side` from all others.
    pub fn split(&mut self, side: &[usize]) {
        for a in 0..self.nodes.len() {
            for b in 0..self.nodes.len() {
                if side.contains(&a) != side.contains(&b) {
                    self.cuts.insert((a, b));
                }
            }
        }
    }

    pub fn run(&mut self, ms: i64) {
        let end = self.now + ms;
        while self.events.peek().is_some_and(|next| next.0.0 <= end) {
            self.step();
            // Check the invariants only after the last event of a millisecond, because its events count as
            // simultaneous.
            if self.events.peek().is_none_or(|next| next.0.0 > self.now) {
                self.check_invariants();
            }
        }
        self.now = end;
    }

    /// Runs until `holds` returns true, and returns the elapsed time. Panics after `limit` ms.
    #[track_caller]
    pub fn until(&mut self, what: &str, limit: i64, holds: impl Fn(&World) -> bool) -> i64 {
        self.wait(what, limit, 10, holds)
    }

    /// Like `until`, but checks the condition every `step` ms.
    #[track_caller]
    pub fn wait(&mut self, what: &str, limit: i64, step: i64, holds: impl Fn(&World) -> bool) -> i64 {
        let began = self.now;
        while !holds(self) {
            if self.now - began > limit {
                for (number, node) in self.nodes.iter().enumerate() {
                    let view = node.core.config_text(&self.facts_of(Some(node)));
                    println!("node {number}\n{}\n{view}{}", node.log.join("\n"), node.core.voters_text());
                }
                panic!("not within {limit} ms: {what} at {}", self.elapsed());
            }
            self.run(step);
        }
        self.now - began
    }

    /// Returns true if all running nodes report the state `ok` and agree on slot owners and on each replica's master.
    pub fn is_converged(&self) -> bool {
        let up = || self.nodes.iter().filter(|node| node.is_up);
        let Some(first) = up().next().filter(|_| up().all(|n| n.core.state().is_ok && n.follows_a_master())) else {
            return false;
        };
        let view = first.view();
        // Computing a node's view of the cluster is slow, so first check the node whose view differed last time.
        let suspect = self.differed.get();
        let differs = |node: &Node| node.is_up && node.view() != view;
        if differs(&self.nodes[suspect]) {
            return false;
        }
        let other = self.nodes.iter().position(differs);
        self.differed.set(other.unwrap_or(suspect));
        other.is_none()
    }
}

/// One node's view of the cluster, in terms of node ids: the slots at which the owner changes, and each node's master.
type View = (Vec<(Slot, Option<RunId>)>, Vec<(RunId, Option<RunId>)>);

impl Node {
    pub fn knows(&self, id: RunId) -> bool {
        self.core.nodes().find(id).is_some_and(|peer| !self.core.nodes()[peer].is_in_handshake())
    }

    pub fn known(&self) -> usize {
        self.core.nodes().iter().filter(|(_, node)| !node.is_in_handshake()).count()
    }

    fn view(&self) -> View {
        let (owners, nodes) = (self.core.owners(), self.core.nodes());
        let (mut borders, mut last) = (Vec::new(), None);
        for slot in Slot::all() {
            if last != Some(owners.of(slot)) {
                last = Some(owners.of(slot));
                borders.push((slot, owners.of(slot).map(|owner| nodes[owner].id)));
            }
        }
        let mut masters: Vec<_> =
            nodes.iter().map(|(_, node)| (node.id, node.master.map(|master| nodes[master].id))).collect();
        masters.sort();
        (borders, masters)
    }

    /// Returns true unless this node replicates a replica.
    fn follows_a_master(&self) -> bool {
        let nodes = self.core.nodes();
        nodes.me().master.is_none_or(|master| nodes[master].is_master())
    }
}
