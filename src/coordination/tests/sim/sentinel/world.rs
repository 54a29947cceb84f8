//! Simulated sentinels and model servers in virtual time, with message loss, delays, partitions, disks, crashes and
//! pauses.
//!
//! `World` executes every action of every core as the server would, and checks the safety invariants after each step.
//!
//! Invariants: the same seed gives the same run. Requests and replies on a connection stay in order, or the connection
//! breaks.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::quote;
use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;
use redstart_coordination::sentinel::lease_command::LeaseCommand;
use redstart_coordination::sentinel::{
    Action, Address, Certainty, Facts, HELLO_CHANNEL, Level, LinkEvent, LinkId, Sentinel, UNSAVED, config_file,
    hello_sender,
};

use super::ack_group::{Network, Nodes, STEP_MS};
use super::checks::Ledger;
use super::rule_mutations;
use super::server::{PORT, Server, View};

pub const DOWN_AFTER: i64 = 1_000;
pub const NAME: &str = "m";
const TICK: i64 = 100;

enum Event {
    /// A sentinel's periodic tick.
    Tick(usize, u32),
    /// A step of the data servers: client writes, replication and FAILOVER progress.
    Copy,
    Connected {
        conn: usize,
    },
    Request {
        conn: usize,
        words: Vec<Vec<u8>>,
    },
    Reply {
        conn: usize,
        bytes: Vec<u8>,
    },
    Broken {
        conn: usize,
    },
    Refused {
        conn: usize,
    },
}

/// A connection from a sentinel to a server or to another sentinel. Machines share one index range, with the servers
/// first.
struct Conn {
    from: usize,
    to: usize,
    link: LinkId,
    start_counts: (u32, u32),
    is_open: bool,
    /// True if a message on this connection was lost in a partition, so that no later message arrives.
    is_stalled: bool,
    is_subscribed: bool,
    /// The commands queued since MULTI.
    queue: Option<Vec<Vec<Vec<u8>>>>,
    busy_until: [i64; 2],
}

pub struct SimSentinel {
    pub core: Sentinel,
    pub is_up: bool,
    disk: Vec<Vec<u8>>,
    pub is_disk_full: bool,
    /// True for a sentinel of a second group. The ledger does not compare its epochs with those of the first.
    pub is_neighbour: bool,
    /// How long a write of sentinel.conf blocks the sentinel.
    pub save_ms: i64,
    links: BTreeMap<LinkId, usize>,
    log: Vec<String>,
}

impl SimSentinel {
    pub fn save(&mut self) {
        if !self.is_disk_full {
            self.disk = self.core.config_lines();
        }
        self.core.on_saved(!self.is_disk_full, self.save_ms);
    }

    /// Returns true if a log line contains this text.
    pub fn has_logged(&self, text: &str) -> bool {
        self.log.iter().any(|line| line.contains(text))
    }
}

pub struct World {
    pub now: i64,
    pub servers: Vec<Server>,
    /// The servers' data and replication in a group with `min-replicas-to-ack`. It replaces that part of `servers`.
    pub ack_group: Option<Nodes>,
    pub sentinels: Vec<SimSentinel>,
    start_counts: Vec<u32>,
    paused_until: Vec<i64>,
    /// When each machine's write of sentinel.conf ends. Its messages leave after that.
    saving_until: Vec<i64>,
    conns: Vec<Conn>,
    events: BinaryHeap<std::cmp::Reverse<(i64, u64)>>,
    payload: BTreeMap<u64, Event>,
    count: u64,
    pub rng: Rng,
    /// The blocked directions between machines, as `(from, to)` pairs.
    pub cuts: BTreeSet<(usize, usize)>,
    /// One in this many messages breaks its connection. 0 disables loss.
    pub loss: u64,
    pub delay: i64,
    pub ledger: Ledger,
    pub quorum: i64,
    /// Whether new sentinels are configured with `lease yes` instead of the default, `lease auto`.
    pub has_lease: bool,
    /// The acknowledged writes, each with the time of its acknowledgement.
    pub acknowledged: Vec<(u64, i64)>,
    /// Clients write to every server that accepts writes, ignoring what the sentinels advertise.
    pub has_sticky_clients: bool,
    /// Each machine's clock drift in parts per million. It applies from `drifts_since`.
    drifts: Vec<i64>,
    drifts_since: i64,
    /// When each machine's clock started.
    booted_at: Vec<i64>,
    /// A log of all events, printed when a run fails.
    trace: Vec<String>,
    /// The value of `cuts` that was last written to `trace`.
    traced_cuts: BTreeSet<(usize, usize)>,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.trace.join("\n"));
        }
    }
}

const BEGIN: i64 = 1_000_000;

pub fn ip(machine: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, machine as u8 + 1))
}

pub fn machine(host: &str) -> Option<usize> {
    let ip: Ipv4Addr = host.parse().ok()?;
    Some(usize::from(ip.octets()[3]) - 1)
}

fn words(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

impl World {
    /// Creates a master with its replicas, and sentinels that know only the master.
    pub fn new(servers: usize, sentinels: usize, seed: u64, has_lease: bool) -> World {
        let mut rng = Rng::new(seed);
        let models = (0..servers).map(|number| Server::new((number > 0).then_some(0), &mut rng)).collect();
        let mut world = World {
            now: BEGIN,
            servers: models,
            ack_group: None,
            sentinels: Vec::new(),
            start_counts: vec![0; servers + sentinels],
            paused_until: vec![0; servers + sentinels],
            saving_until: vec![0; servers + sentinels],
            conns: Vec::new(),
            events: BinaryHeap::new(),
            payload: BTreeMap::new(),
            count: 0,
            rng,
            cuts: BTreeSet::new(),
            loss: 0,
            delay: 2,
            ledger: Ledger::default(),
            quorum: sentinels as i64 / 2 + 1,
            has_lease,
            acknowledged: Vec::new(),
            has_sticky_clients: false,
            drifts: vec![0; servers + sentinels],
            drifts_since: 0,
            booted_at: vec![0; servers + sentinels],
            trace: Vec::new(),
            traced_cuts: BTreeSet::new(),
        };
        for number in 0..sentinels {
            let core = world.new_sentinel(servers + number, 0);
            let disk = core.config_lines();
            world.sentinels.push(SimSentinel {
                core,
                is_up: true,
                disk,
                is_disk_full: false,
                is_neighbour: false,
                save_ms: 0,
                links: BTreeMap::new(),
                log: Vec::new(),
            });
            let delay = world.rng.below(TICK as u64) as i64;
            world.schedule(delay, Event::Tick(number, 0));
        }
        world.schedule(0, Event::Copy);
        world
    }

    /// Returns a group with the default configuration in which discovery is complete.
    pub fn formed(servers: usize, sentinels: usize, seed: u64) -> World {
        World::formed_with(servers, sentinels, seed, false)
    }

    pub fn formed_with(servers: usize, sentinels: usize, seed: u64, has_lease: bool) -> World {
        let mut world = World::new(servers, sentinels, seed, has_lease);
        world.until("all know each other", 15_000, |w| {
            w.sentinels.iter().all(|it| {
                it.core.replicas(NAME).unwrap().count() == servers - 1
                    && it.core.peers(NAME).unwrap().count() == sentinels - 1
            })
        });
        world.run(10_000);
        world
    }

    pub fn facts(&self) -> Facts {
        Facts { now: Millis(self.now), wall: Millis(self.now), is_executable: |_| true }
    }

    /// Gives every clock a random drift of up to 1.5%.
    pub fn disturb_clocks(&mut self) {
        self.drifts_since = self.now;
        self.drifts = self.start_counts.iter().map(|_| self.rng.below(30_000) as i64 - 15_000).collect();
    }

    /// Returns the reading of a machine's clock.
    pub fn clock(&self, machine: usize) -> i64 {
        let since = self.drifts_since.max(self.booted_at[machine]);
        self.now - self.booted_at[machine] + (self.now - since) * self.drifts[machine] / 1_000_000
    }

    fn facts_of(&self, machine: usize) -> Facts {
        Facts { now: Millis(self.clock(machine)), ..self.facts() }
    }

    /// Returns a sentinel with the initial configuration that an administrator would write.
    pub fn new_sentinel(&mut self, machine: usize, master: usize) -> Sentinel {
        let mut core = Sentinel::new(RunId::random(&mut self.rng), self.rng.next_u64());
        core.set_fail_point(rule_mutations::fail_point());
        let address = Address { host: ip(master).to_string(), ip: ip(master), port: PORT };
        let facts = self.facts_of(machine);
        core.monitor(&facts, NAME, address, self.quorum).unwrap();
        let values = [("down-after-milliseconds", DOWN_AFTER), ("failover-timeout", 20_000)];
        for (name, value) in values {
            core.set(&facts, NAME, &words(&[name, &value.to_string()])).unwrap();
        }
        if self.has_lease {
            core.set(&facts, NAME, &words(&["lease", "yes"])).unwrap();
        }
        while core.take_action().is_some() {}
        core
    }

    fn machine(&self, sentinel: usize) -> usize {
        self.servers.len() + sentinel
    }

    fn is_up(&self, machine: usize) -> bool {
        match machine.checked_sub(self.servers.len()) {
            None => self.servers[machine].is_up,
            Some(sentinel) => self.sentinels[sentinel].is_up,
        }
    }

    fn schedule(&mut self, delay: i64, event: Event) {
        self.count += 1;
        self.payload.insert(self.count, event);
        self.events.push(std::cmp::Reverse((self.now + delay.max(0), self.count)));
    }

    fn latency(&mut self) -> i64 {
        1 + self.rng.below(self.delay as u64) as i64
    }

    /// Runs a closure on a sentinel's state machine and executes the resulting actions. Then checks that the sentinels
    /// agree on the master that they advertise for each config epoch.
    pub fn apply<T>(&mut self, number: usize, apply: impl FnOnce(&mut Sentinel, &Facts) -> T) -> T {
        let facts = self.facts_of(self.machine(number));
        let result = apply(&mut self.sentinels[number].core, &facts);
        self.perform(number);
        let core = &self.sentinels[number].core;
        if self.sentinels[number].is_up && !self.sentinels[number].is_neighbour {
            self.ledger.check_advertised_master(number, core);
        }
        result
    }

    fn perform(&mut self, number: usize) {
        while let Some(action) = self.sentinels[number].core.take_action() {
            match action {
                Action::Connect { link, to, .. } => self.connect(number, link, &to),
                Action::Disconnect(link) => {
                    if let Some(conn) = self.sentinels[number].links.remove(&link) {
                        self.conns[conn].is_open = false;
                    }
                }
                Action::Send(link, words) => {
                    let conn = self.sentinels[number].links[&link];
                    self.transmit(conn, false, |conn| Event::Request { conn, words });
                }
                Action::Resolve(host) => panic!("no name is used here: {host}"),
                Action::Save { .. } => {
                    self.sentinels[number].save();
                    let (machine, save_ms) = (self.machine(number), self.sentinels[number].save_ms);
                    self.saving_until[machine] = self.saving_until[machine].max(self.now) + save_ms;
                    self.paused_until[machine] = self.paused_until[machine].max(self.saving_until[machine]);
                }
                Action::Emit(event) => {
                    if event.level > Level::Debug {
                        self.log_sentinel(number, format!("{} {}", event.name, event.text));
                    }
                    if !self.sentinels[number].is_neighbour {
                        self.ledger.record_event(number, self.sentinels[number].core.id(), &event);
                    }
                }
                Action::Log(_, text) => {
                    self.ledger.record_log(&text);
                    self.log_sentinel(number, text);
                }
                Action::Run(_) => {}
                Action::Crash => return self.kill(self.machine(number)),
            }
        }
    }

    fn log_sentinel(&mut self, number: usize, text: String) {
        self.add_trace(self.machine(number), &text);
        self.sentinels[number].log.push(text);
    }

    /// Appends a line to the trace. Machines are numbered as in `cuts`.
    pub fn add_trace(&mut self, machine: usize, text: &str) {
        let kind = if machine < self.servers.len() { "server" } else { "sentinel" };
        self.trace.push(format!("{:>7} {kind} {machine}: {text}", self.now - BEGIN));
    }

    fn connect(&mut self, number: usize, link: LinkId, to: &Address) {
        let from = self.machine(number);
        let to = machine(&to.ip.to_string()).expect("an address in this world");
        let start_counts = (self.start_counts[from], self.start_counts[to]);
        let conn = Conn {
            from,
            to,
            link,
            start_counts,
            is_open: true,
            is_stalled: false,
            is_subscribed: false,
            queue: None,
            busy_until: [0; 2],
        };
        self.conns.push(conn);
        let conn = self.conns.len() - 1;
        self.sentinels[number].links.insert(link, conn);
        if !self.is_cut(from, to) && !self.is_cut(to, from) {
            let delay = 2 * self.latency();
            let event = if self.is_up(to) { Event::Connected { conn } } else { Event::Refused { conn } };
            self.schedule(delay, event);
        }
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    fn transmit(&mut self, conn: usize, back: bool, event: impl FnOnce(usize) -> Event) {
        let latency = self.latency();
        let link = &self.conns[conn];
        let (from, to) = if back { (link.to, link.from) } else { (link.from, link.to) };
        let is_cut = self.is_cut(from, to);
        let link = &mut self.conns[conn];
        link.is_stalled |= is_cut;
        if link.is_stalled {
            return;
        }
        let arrives = (self.now.max(self.saving_until[from]) + latency).max(link.busy_until[usize::from(back)]);
        link.busy_until[usize::from(back)] = arrives;
        let is_lost = self.loss > 0 && self.rng.below(self.loss) == 0;
        let event = if is_lost { Event::Broken { conn } } else { event(conn) };
        self.schedule(arrives - self.now, event);
    }

    fn is_alive(&self, conn: usize, end: usize, start_count: u32) -> bool {
        self.conns[conn].is_open && self.is_up(end) && self.start_counts[end] == start_count
    }

    fn step(&mut self) {
        let std::cmp::Reverse((at, key)) = self.events.pop().expect("sentinels tick for ever");
        self.now = at;
        let event = self.payload.remove(&key).unwrap();
        let machine = match &event {
            Event::Tick(number, _) => self.machine(*number),
            Event::Request { conn, .. } => self.conns[*conn].to,
            Event::Reply { conn, .. }
            | Event::Broken { conn }
            | Event::Refused { conn }
            | Event::Connected { conn } => self.conns[*conn].from,
            Event::Copy => return self.copy_all(),
        };
        if self.paused_until[machine] > self.now {
            let rest = self.paused_until[machine] - self.now;
            return self.schedule(rest, event);
        }
        match event {
            Event::Copy => {}
            Event::Tick(number, start_count) => {
                if self.start_counts[machine] == start_count && self.sentinels[number].is_up {
                    self.schedule(TICK, Event::Tick(number, start_count));
                    self.apply(number, |core, facts| core.tick(facts));
                }
            }
            Event::Connected { conn } => {
                let (link, to) = (self.conns[conn].link, self.conns[conn].to);
                let link_event = LinkEvent::Up { remote: ip(to), local: ip(machine) };
                self.notify_sentinel(conn, |core, facts| core.on_link(facts, link, link_event));
            }
            Event::Broken { conn } => self.break_off(conn, LinkEvent::Down("broken".to_string())),
            Event::Refused { conn } => self.break_off(conn, LinkEvent::Refused("refused".to_string())),
            Event::Reply { conn, bytes } => {
                let link = self.conns[conn].link;
                self.notify_sentinel(conn, |core, facts| core.on_reply(facts, link, &bytes, Certainty::Final));
            }
            Event::Request { conn, words } => {
                if self.is_alive(conn, machine, self.conns[conn].start_counts.1) {
                    self.answer(conn, words);
                }
            }
        }
    }

    fn notify_sentinel(&mut self, conn: usize, notify: impl FnOnce(&mut Sentinel, &Facts)) {
        let (from, start_count) = (self.conns[conn].from, self.conns[conn].start_counts.0);
        if self.is_alive(conn, from, start_count) {
            self.apply(from - self.servers.len(), notify);
        }
    }

    fn break_off(&mut self, conn: usize, event: LinkEvent) {
        let (from, link) = (self.conns[conn].from, self.conns[conn].link);
        if self.is_alive(conn, from, self.conns[conn].start_counts.0) {
            self.conns[conn].is_open = false;
            let number = from - self.servers.len();
            self.sentinels[number].links.remove(&link);
            self.apply(number, |core, facts| core.on_link(facts, link, event));
        }
    }

    fn answer(&mut self, conn: usize, words: Vec<Vec<u8>>) {
        let to = self.conns[conn].to;
        let mut reply = ReplyBuf::default();
        let name = words[0].to_ascii_uppercase();
        match (name.as_slice(), &mut self.conns[conn].queue) {
            (b"MULTI", queue) => {
                *queue = Some(Vec::new());
                reply.ok();
            }
            (b"EXEC", queue) => {
                let queue = queue.take().unwrap();
                reply.array(queue.len());
                queue.into_iter().for_each(|words| self.execute(conn, &words, &mut reply));
            }
            (_, Some(queue)) => {
                queue.push(words);
                reply.status("QUEUED");
            }
            (_, None) if to < self.servers.len() => self.execute(conn, &words, &mut reply),
            (_, None) => self.ask_sentinel(to - self.servers.len(), &words, &mut reply),
        }
        let bytes = reply.bytes().to_vec();
        self.transmit(conn, true, |conn| Event::Reply { conn, bytes });
    }

    /// Executes a request on a data server.
    fn execute(&mut self, conn: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) {
        let (number, now) = (self.conns[conn].to, self.now);
        let clock = self.clock(number);
        let text = |at: usize| String::from_utf8_lossy(&words[at]).into_owned();
        let is_loading = now < self.servers[number].loads_until;
        if self.ack_group.as_mut().is_some_and(|nodes| nodes.execute(now, number, words, reply)) {
            return self.mirror_ack_group();
        }
        match words[0].to_ascii_uppercase().as_slice() {
            b"PING" if is_loading => reply.error(b"LOADING Redis is loading the dataset in memory"),
            b"PING" => reply.status("PONG"),
            b"INFO" => {
                let follows = |other: &&usize| {
                    let it = &self.servers[**other];
                    it.is_up && it.master == Some(number) && it.link_down_since.is_none()
                };
                let all: Vec<usize> = (0..self.servers.len()).collect();
                let replicas = all.iter().filter(follows).copied().collect();
                let view = View { now, clock, replicas, host: &|machine| ip(machine).to_string() };
                reply.bulk(self.servers[number].info(&view).as_bytes());
            }
            b"SUBSCRIBE" => {
                self.conns[conn].is_subscribed = true;
                reply.array(3);
                reply.bulk(b"subscribe");
                reply.bulk(&words[1]);
                reply.int(1);
            }
            b"PUBLISH" => {
                let server = &mut self.servers[number];
                if let Some(id) = hello_sender(&words[1], &words[2]).filter(|_| server.master.is_none()) {
                    server.lease.on_hello(Millis(clock), id);
                    server.save_lease_file();
                }
                reply.int(self.publish(number, |message| message.bulk(&words[2])) as i64);
            }
            b"SLAVEOF" if is_loading => reply.error(b"LOADING Redis is loading the dataset in memory"),
            b"SLAVEOF" if self.servers[number].failover.is_some() => {
                reply.error(b"ERR not allowed while failing over.")
            }
            b"SLAVEOF" => {
                self.add_trace(
                    number,
                    &format!("receives SLAVEOF from {} with host {}", self.conns[conn].from, text(1)),
                );
                match machine(&text(1)) {
                    Some(master) => self.servers[number].follow(master, now, clock),
                    None => self.servers[number].promote(clock, &mut self.rng),
                }
                reply.ok();
            }
            b"CONFIG" => {
                self.saving_until[number] = now + self.servers[number].rewrite_ms;
                self.paused_until[number] = self.saving_until[number];
                self.servers[number].disk = self.servers[number].master;
                reply.ok();
            }
            b"FAILOVER" if words[1] == b"LEASE" => self.execute_lease_command(number, &words[2..], reply),
            b"FAILOVER" if !self.servers[number].supports_failover => reply.error(b"ERR unknown command 'FAILOVER'"),
            b"FAILOVER" if words.len() == 2 => {
                self.servers[number].abort_failover(clock, &mut self.rng);
                reply.ok();
            }
            b"FAILOVER" if self.servers[number].failover.is_some() => reply.error(b"ERR FAILOVER already in progress."),
            b"FAILOVER" => {
                let pause: i64 = text(5).parse().unwrap();
                match machine(&text(2)).filter(|to| self.servers[*to].master == Some(number)) {
                    Some(to) if self.servers[number].master.is_none() => {
                        self.servers[number].failover = Some((to, now + pause));
                        reply.ok();
                    }
                    _ => reply.error(b"ERR FAILOVER target HOST and PORT is not a replica."),
                }
            }
            _ => reply.ok(),
        }
    }

    /// Sends a message to the subscribers of a server's hello channel, and returns their number.
    pub fn publish(&mut self, number: usize, write_payload: impl FnOnce(&mut ReplyBuf)) -> usize {
        let is_there = |conn: &Conn| conn.is_open && conn.is_subscribed && conn.to == number;
        let there: Vec<usize> = (0..self.conns.len()).filter(|at| is_there(&self.conns[*at])).collect();
        let mut message = ReplyBuf::default();
        message.array(3);
        message.bulk(b"message");
        message.bulk(HELLO_CHANNEL);
        write_payload(&mut message);
        for conn in &there {
            let bytes = message.bytes().to_vec();
            self.transmit(*conn, true, |conn| Event::Reply { conn, bytes });
        }
        there.len()
    }

    fn execute_lease_command(&mut self, number: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) {
        let (clock, server) = (Millis(self.clock(number)), &mut self.servers[number]);
        if !server.supports_leases {
            return reply.error(b"ERR syntax error");
        }
        if self.now < server.loads_until {
            return reply.error(b"LOADING Redis is loading the dataset in memory");
        }
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let command = LeaseCommand::parse(&words).expect("sentinels send valid lease commands");
        server.lease.on_command(clock, &command, server.master.is_none());
        server.save_lease_file();
        let (state, known) = server.lease.status(clock).encode();
        reply.array(3);
        reply.int(clock.0);
        reply.bulk(state.as_bytes());
        reply.bulk(known.as_bytes());
    }

    fn ask_sentinel(&mut self, number: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) {
        let text = |at: usize| std::str::from_utf8(&words[at]).unwrap();
        match words[0].to_ascii_uppercase().as_slice() {
            b"PING" => reply.status("PONG"),
            b"PUBLISH" => {
                self.apply(number, |core, facts| core.on_hello(facts, &words[2]));
                reply.int(1);
            }
            b"SENTINEL" if words[1] == b"DOCTOR" => reply.bulk(b"A failover would succeed."),
            b"SENTINEL" => {
                let (port, epoch) = (text(3).parse().unwrap(), text(4).parse().unwrap());
                let answer =
                    self.apply(number, |core, facts| core.is_master_down(facts, text(2), port, epoch, text(5)));
                if text(5) != "*" && !self.sentinels[number].core.may_vote() {
                    return reply.error(UNSAVED.as_bytes());
                }
                reply.array(3);
                reply.int(answer.is_down as i64);
                reply.bulk(answer.leader.as_bytes());
                reply.int(answer.leader_epoch as i64);
            }
            _ => reply.ok(),
        }
    }

    /// Simulates one step of the data servers: client writes, replication, held replies and FAILOVER progress.
    fn copy_all(&mut self) {
        if let Some(nodes) = &mut self.ack_group {
            for node in &mut nodes.all {
                node.file.advance(STEP_MS);
                node.core.poll_store(&node.file);
            }
            nodes.step(
                self.now,
                &Network {
                    cuts: &self.cuts,
                    paused_until: &self.paused_until,
                    loss: self.loss,
                    is_of_other_shard: &|_, _| false,
                },
            );
            self.schedule(STEP_MS, Event::Copy);
            return self.mirror_ack_group();
        }
        self.schedule(TICK / 5, Event::Copy);
        self.write();
        for number in 0..self.servers.len() {
            let is_paused = |machine: usize| self.paused_until[machine] > self.now;
            let Some(master) = self.servers[number].master.filter(|_| self.servers[number].is_up) else { continue };
            if self.servers[number].is_lagging {
                continue;
            }
            let source = &self.servers[master];
            let is_there = source.is_up && self.now >= source.loads_until && !is_paused(master) && !is_paused(number);
            let is_reached = !self.is_cut(master, number) && !self.is_cut(number, master);
            if is_there && is_reached && source.link_down_since.is_none() | source.master.is_none() {
                let replid = source.replid;
                let writes = std::mem::take(&mut self.servers[master].writes);
                self.servers[number].copy(replid, &writes);
                self.servers[master].writes = writes;
            } else if self.servers[number].link_down_since.is_none() {
                self.servers[number].link_down_since = Some(self.now);
            }
        }
        self.acknowledge_pending_writes();
        (0..self.servers.len()).for_each(|number| self.advance_handover(number));
    }

    /// Advances FAILOVER. The master first steps down, and then asks the target to take over.
    fn advance_handover(&mut self, number: usize) {
        let is_running = |machine: usize| self.servers[machine].is_up && self.paused_until[machine] <= self.now;
        let Some((to, until)) = self.servers[number].failover.filter(|_| is_running(number)) else { return };
        let is_reached = is_running(to) && !self.is_cut(number, to) && !self.is_cut(to, number);
        let (own, target, clock) = (&self.servers[number], &self.servers[to], self.clock(number));
        if own.master.is_none() && target.writes == own.writes && target.link_down_since.is_none() {
            self.add_trace(number, &format!("steps down for {to}"));
            self.servers[number].follow(to, self.now, clock);
        } else if own.master.is_none() && self.now > until {
            self.servers[number].failover = None;
        } else if own.master.is_some() && is_reached && (target.master.is_none() || target.replid != own.replid) {
            self.servers[number].abort_failover(clock, &mut self.rng);
        } else if own.master.is_some() && is_reached {
            let clock = self.clock(to);
            self.servers[to].promote(clock, &mut self.rng);
            self.servers[number].failover = None;
        }
    }

    fn write(&mut self) {
        let number = self.rng.index(self.sentinels.len());
        let Some(master) = self.advertised_master(number) else { return };
        let masters = if self.has_sticky_clients { 0..self.servers.len() } else { master..master + 1 };
        for master in masters {
            if self.servers[master].accepts_writes(self.now) && self.paused_until[master] <= self.now {
                self.write_to(master);
            }
        }
    }

    /// Simulates a client write. As in the real server, a master without a valid write lease delays the reply until all
    /// replicas that could be promoted have the write.
    pub fn write_to(&mut self, number: usize) {
        let clock = Millis(self.clock(number));
        let server = &mut self.servers[number];
        if server.lease.is_on() && !server.lease.is_on_time(clock) && !server.lease.stop_waiting_if_due(clock) {
            if self.all_candidates_follow(number) && self.servers[number].pending_write.is_none() {
                self.count += 1;
                self.servers[number].writes.push(self.count);
                self.servers[number].pending_write = Some(self.count);
            }
            return;
        }
        server.save_lease_file();
        self.count += 1;
        server.writes.push(self.count);
        self.acknowledged.push((self.count, self.now));
        if server.lease.is_on() && self.has_lease || self.ledger.counts_all {
            let term = (number, server.term);
            if self.ledger.writer != Some(term) {
                self.add_trace(number, "accepts a write");
            }
            self.ledger.record_write(term);
        }
    }

    /// Returns true if all replicas that the sentinels could promote are replicating this server.
    fn all_candidates_follow(&self, number: usize) -> bool {
        let follows = |candidate: &String| {
            let candidate = machine(candidate.split(':').next().unwrap()).unwrap();
            let it = &self.servers[candidate];
            it.is_up
                && it.master == Some(number)
                && it.link_down_since.is_none()
                && self.paused_until[candidate] <= self.now
        };
        self.servers[number].lease.candidates().is_some_and(|candidates| candidates.iter().all(follows))
    }

    /// Acknowledges the writes whose replies were delayed, if a failover can no longer lose them.
    fn acknowledge_pending_writes(&mut self) {
        for number in 0..self.servers.len() {
            let Some(pending_write) = self.servers[number].pending_write else { continue };
            let is_awake = self.servers[number].is_up && self.paused_until[number] <= self.now;
            let is_sure = self.servers[number].lease.is_on_time(Millis(self.clock(number)));
            if is_awake && (is_sure || self.all_candidates_follow(number)) {
                self.servers[number].pending_write = None;
                self.acknowledged.push((pending_write, self.now));
                let term = (number, self.servers[number].term);
                let has_it = |other: usize| self.servers[other].writes.contains(&pending_write);
                self.ledger.check_replicated_write(term, has_it);
            }
        }
    }

    /// Returns the master that a sentinel advertises to clients.
    pub fn advertised_master(&self, sentinel: usize) -> Option<usize> {
        let core = self.sentinels[sentinel].is_up.then_some(&self.sentinels[sentinel].core)?;
        machine(&core.master_address(NAME)?.0)
    }

    /// Resets the connections that the sentinels have opened to a machine.
    pub fn reset_connections(&mut self, machine: usize) {
        for conn in 0..self.conns.len() {
            if self.conns[conn].is_open && self.conns[conn].to == machine {
                self.schedule(1, Event::Broken { conn });
            }
        }
    }

    /// Kills a server or a sentinel, given by its machine index.
    pub fn kill(&mut self, machine: usize) {
        self.add_trace(machine, "is killed");
        match machine.checked_sub(self.servers.len()) {
            None => self.servers[machine].is_up = false,
            Some(sentinel) => self.sentinels[sentinel].is_up = false,
        }
        for conn in 0..self.conns.len() {
            if self.conns[conn].is_open && self.conns[conn].to == machine {
                self.schedule(1, Event::Broken { conn });
            }
            self.conns[conn].is_open &= self.conns[conn].from != machine;
        }
    }

    /// Starts a killed machine from its persisted state.
    pub fn start(&mut self, machine: usize) {
        if self.is_up(machine) {
            return;
        }
        self.start_counts[machine] += 1;
        self.add_trace(machine, "starts");
        let Some(number) = machine.checked_sub(self.servers.len()) else {
            // The whole machine may have rebooted, which resets its clock.
            if self.rng.below(2) == 0 {
                self.booted_at[machine] = self.now - 1;
            }
            let clock = self.clock(machine);
            return self.servers[machine].restart(self.now, clock, &mut self.rng);
        };
        let mut core = Sentinel::new(RunId::random(&mut self.rng), self.rng.next_u64());
        core.set_fail_point(rule_mutations::fail_point());
        let mut lines: Vec<Vec<Vec<u8>>> =
            self.sentinels[number].disk.iter().map(|line| quote::split_args(line).unwrap().split_off(1)).collect();
        lines.sort_by_key(|words| config_file::load_phase(words));
        let facts = self.facts_of(machine);
        for words in lines {
            core.read_line(&facts, &words).unwrap();
        }
        assert_eq!(sorted(core.config_lines()), sorted(self.sentinels[number].disk.clone()));
        self.begin(number, core);
    }

    /// Starts a killed sentinel with its initial configuration file, losing all later state.
    pub fn start_with_initial_config(&mut self, number: usize) {
        self.start_counts[self.servers.len() + number] += 1;
        self.add_trace(self.servers.len() + number, "starts without its configuration");
        let epoch = |sentinel: &SimSentinel| sentinel.core.master(NAME).map_or(0, |master| master.config_epoch());
        let last = self.sentinels.iter().map(epoch).max();
        let others = self.sentinels.iter().enumerate().filter(|(other, _)| *other != number);
        self.ledger.is_forgotten |= others.into_iter().any(|(_, other)| Some(epoch(other)) != last);
        self.ledger.forget_votes(number);
        let core = self.new_sentinel(self.machine(number), 0);
        self.sentinels[number].disk = core.config_lines();
        self.begin(number, core);
    }

    fn begin(&mut self, number: usize, core: Sentinel) {
        let start_count = self.start_counts[self.machine(number)];
        let sentinel = &mut self.sentinels[number];
        (sentinel.core, sentinel.is_up) = (core, true);
        sentinel.links.clear();
        self.schedule(0, Event::Tick(number, start_count));
    }

    pub fn pause(&mut self, machine: usize, ms: i64) {
        self.add_trace(machine, &format!("sleeps for {ms} ms"));
        self.paused_until[machine] = self.now + ms;
    }

    /// Partitions the machines in `side` from all others.
    pub fn split(&mut self, side: &[usize]) {
        for a in 0..self.start_counts.len() {
            for b in 0..self.start_counts.len() {
                if side.contains(&a) != side.contains(&b) {
                    self.cuts.insert((a, b));
                }
            }
        }
    }

    pub fn run(&mut self, ms: i64) {
        if self.cuts != self.traced_cuts {
            self.trace.push(format!("{:>7} cut off: {:?}", self.now - BEGIN, self.cuts));
            self.traced_cuts.clone_from(&self.cuts);
        }
        let end = self.now + ms;
        while self.events.peek().is_some_and(|next| next.0.0 <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Runs until `holds` returns true, and returns the elapsed time. Panics after `limit` ms.
    #[track_caller]
    pub fn until(&mut self, what: &str, limit: i64, holds: impl Fn(&World) -> bool) -> i64 {
        let began = self.now;
        while !holds(self) {
            assert!(self.now - began <= limit, "not within {limit} ms: {what}");
            self.run(10);
        }
        self.now - began
    }

    /// Returns true if all running sentinels advertise the same master, and all other running servers replicate it.
    pub fn is_converged(&self) -> bool {
        let up = || (0..self.sentinels.len()).filter(|number| self.sentinels[*number].is_up);
        let Some(master) = up().next().and_then(|first| self.advertised_master(first)) else { return false };
        let epoch = |number: usize| self.sentinels[number].core.master(NAME).unwrap().config_epoch();
        let is_right = |(number, server): (usize, &Server)| match number == master {
            true => server.is_up && server.master.is_none(),
            false => !server.is_up || (server.master == Some(master) && server.link_down_since.is_none()),
        };
        up().all(|number| {
            self.advertised_master(number) == Some(master) && epoch(number) == epoch(up().next().unwrap())
        }) && self.servers.iter().enumerate().all(is_right)
    }
}

fn sorted(mut lines: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    lines.sort();
    lines
}
