//! A world of sentinel cores and model servers on virtual time: a network that loses, delays and cuts, disks, crashes,
//! pauses.
//!
//! *Duty:* carry out every action of every core as the server does, and check after each step what must always hold.
//! *Does not know:* what a core should do. *Invariants:* the same seed gives the same run; requests and replies on a
//! connection keep their order, or it breaks.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};

use redstart::base::ids::RunId;
use redstart::base::millis::Millis;
use redstart::base::quote;
use redstart::base::rng::Rng;
use redstart::resp::ReplyBuf;
use redstart::sentinel::lease_command::LeaseCommand;
use redstart::sentinel::{Action, Address, Facts, Fate, Level, LinkId, Sentinel, config_file, hello_sender};

use super::checks::Ledger;
use super::server::{PORT, Server, View};

pub const DOWN_AFTER: i64 = 1_000;
pub const NAME: &str = "m";
const TICK: i64 = 100;

enum Event {
    /// A sentinel looks at the time.
    Tick(usize, u32),
    /// Servers copy, hand over, and clients write.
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
}

/// Opened by a sentinel, to a server or a sentinel. Machines are numbered through: first the servers.
struct Conn {
    from: usize,
    to: usize,
    link: LinkId,
    lives: (u32, u32),
    is_open: bool,
    /// Something was lost between machines that did not reach each other: nothing more arrives.
    is_mute: bool,
    is_subscribed: bool,
    /// Since MULTI.
    queue: Option<Vec<Vec<Vec<u8>>>>,
    busy_until: [i64; 2],
}

pub struct Watcher {
    pub core: Sentinel,
    pub is_up: bool,
    disk: Vec<Vec<u8>>,
    links: BTreeMap<LinkId, usize>,
    log: Vec<String>,
}

impl Watcher {
    /// Whether the log has a line with this text.
    pub fn says(&self, text: &str) -> bool {
        self.log.iter().any(|line| line.contains(text))
    }
}

pub struct World {
    pub now: i64,
    pub servers: Vec<Server>,
    pub watchers: Vec<Watcher>,
    lives: Vec<u32>,
    paused_until: Vec<i64>,
    conns: Vec<Conn>,
    events: BinaryHeap<std::cmp::Reverse<(i64, u64)>>,
    payload: BTreeMap<u64, Event>,
    count: u64,
    pub rng: Rng,
    /// Machines that do not reach each other: from, to.
    pub cuts: BTreeSet<(usize, usize)>,
    /// One message of so many breaks its connection; 0: none.
    pub loss: u64,
    pub delay: i64,
    pub ledger: Ledger,
    pub quorum: i64,
    /// Whether new sentinels get `lease yes`.
    pub has_lease: bool,
    /// Writes that a client was told of, and when.
    pub acknowledged: Vec<(u64, i64)>,
    /// Clients stay with a master that they once had, whatever sentinels say.
    pub clings: bool,
    /// By how many millionths the clock of each machine is too fast, and since when.
    drifts: Vec<i64>,
    drifts_since: i64,
    /// When the clock of each machine began.
    booted_at: Vec<i64>,
    /// What has happened, for who looks into a run that failed.
    trace: Vec<String>,
    /// The cuts that it has.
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

fn ip(machine: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, machine as u8 + 1))
}

fn machine(host: &str) -> Option<usize> {
    let ip: Ipv4Addr = host.parse().ok()?;
    Some(usize::from(ip.octets()[3]) - 1)
}

fn words(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

impl World {
    /// A master with its replicas, and sentinels that know the master only.
    fn new(servers: usize, watchers: usize, seed: u64, has_lease: bool) -> World {
        let mut rng = Rng::new(seed);
        let models = (0..servers).map(|number| Server::new((number > 0).then_some(0), &mut rng)).collect();
        let mut world = World {
            now: BEGIN,
            servers: models,
            watchers: Vec::new(),
            lives: vec![0; servers + watchers],
            paused_until: vec![0; servers + watchers],
            conns: Vec::new(),
            events: BinaryHeap::new(),
            payload: BTreeMap::new(),
            count: 0,
            rng,
            cuts: BTreeSet::new(),
            loss: 0,
            delay: 2,
            ledger: Ledger::default(),
            quorum: watchers as i64 / 2 + 1,
            has_lease,
            acknowledged: Vec::new(),
            clings: false,
            drifts: vec![0; servers + watchers],
            drifts_since: 0,
            booted_at: vec![0; servers + watchers],
            trace: Vec::new(),
            traced_cuts: BTreeSet::new(),
        };
        for number in 0..watchers {
            let core = world.fresh(servers + number);
            let disk = core.lines();
            world.watchers.push(Watcher { core, is_up: true, disk, links: BTreeMap::new(), log: Vec::new() });
            let delay = world.rng.below(TICK as u64) as i64;
            world.at(delay, Event::Tick(number, 0));
        }
        world.at(0, Event::Copy);
        world
    }

    /// Returns a group with the default configuration in which discovery is complete.
    pub fn formed(servers: usize, watchers: usize, seed: u64) -> World {
        World::formed_with(servers, watchers, seed, false)
    }

    pub fn formed_with(servers: usize, watchers: usize, seed: u64, has_lease: bool) -> World {
        let mut world = World::new(servers, watchers, seed, has_lease);
        world.until("all know each other", 15_000, |w| {
            w.watchers.iter().all(|it| {
                it.core.replicas(NAME).unwrap().count() == servers - 1
                    && it.core.peers(NAME).unwrap().count() == watchers - 1
            })
        });
        world.run(10_000);
        world
    }

    pub fn facts(&self) -> Facts {
        Facts { now: Millis(self.now), wall: Millis(self.now), is_program: |_| true }
    }

    /// From now on no clock is right, by 1.5 % at most.
    pub fn disturb_clocks(&mut self) {
        self.drifts_since = self.now;
        self.drifts = self.lives.iter().map(|_| self.rng.below(30_000) as i64 - 15_000).collect();
    }

    /// What the clock of a machine says.
    pub fn clock(&self, machine: usize) -> i64 {
        let since = self.drifts_since.max(self.booted_at[machine]);
        self.now - self.booted_at[machine] + (self.now - since) * self.drifts[machine] / 1_000_000
    }

    fn facts_of(&self, machine: usize) -> Facts {
        Facts { now: Millis(self.clock(machine)), ..self.facts() }
    }

    /// A sentinel as an administrator sets it up.
    fn fresh(&mut self, machine: usize) -> Sentinel {
        let mut core = Sentinel::new(RunId::random(&mut self.rng), self.rng.next_u64());
        let address = Address { host: ip(0).to_string(), ip: ip(0), port: PORT };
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

    fn machine(&self, watcher: usize) -> usize {
        self.servers.len() + watcher
    }

    fn is_up(&self, machine: usize) -> bool {
        match machine.checked_sub(self.servers.len()) {
            None => self.servers[machine].is_up,
            Some(watcher) => self.watchers[watcher].is_up,
        }
    }

    fn at(&mut self, delay: i64, event: Event) {
        self.count += 1;
        self.payload.insert(self.count, event);
        self.events.push(std::cmp::Reverse((self.now + delay.max(0), self.count)));
    }

    fn latency(&mut self) -> i64 {
        1 + self.rng.below(self.delay as u64) as i64
    }

    /// Something happens at a sentinel, and what it wants is done.
    pub fn order<T>(&mut self, number: usize, order: impl FnOnce(&mut Sentinel, &Facts) -> T) -> T {
        let facts = self.facts_of(self.machine(number));
        let result = order(&mut self.watchers[number].core, &facts);
        self.perform(number);
        let core = &self.watchers[number].core;
        if self.watchers[number].is_up {
            self.ledger.check_told(number, core);
        }
        result
    }

    fn perform(&mut self, number: usize) {
        while let Some(action) = self.watchers[number].core.take_action() {
            match action {
                Action::Connect { link, to, .. } => self.connect(number, link, &to),
                Action::Disconnect(link) => {
                    if let Some(conn) = self.watchers[number].links.remove(&link) {
                        self.conns[conn].is_open = false;
                    }
                }
                Action::Send(link, words) => {
                    let conn = self.watchers[number].links[&link];
                    self.transmit(conn, false, |conn| Event::Request { conn, words });
                }
                Action::LookUp(host) => panic!("no name is used here: {host}"),
                Action::Save { .. } => self.watchers[number].disk = self.watchers[number].core.lines(),
                Action::Tell(event) => {
                    if event.level > Level::Debug {
                        self.note(number, format!("{} {}", event.name, event.text));
                    }
                    self.ledger.note_event(number, self.watchers[number].core.id(), &event);
                }
                Action::Log(_, text) => {
                    self.ledger.note_log(&text);
                    self.note(number, text);
                }
                Action::Run(_) => {}
                Action::Crash => return self.kill(self.machine(number)),
            }
        }
    }

    fn note(&mut self, number: usize, text: String) {
        self.note_down(self.machine(number), &text);
        self.watchers[number].log.push(text);
    }

    /// Servers and sentinels are numbered as in `cuts`.
    fn note_down(&mut self, machine: usize, text: &str) {
        let kind = if machine < self.servers.len() { "server" } else { "sentinel" };
        self.trace.push(format!("{:>7} {kind} {machine}: {text}", self.now - BEGIN));
    }

    fn connect(&mut self, number: usize, link: LinkId, to: &Address) {
        let from = self.machine(number);
        let to = machine(&to.ip.to_string()).expect("an address in this world");
        let lives = (self.lives[from], self.lives[to]);
        let conn = Conn {
            from,
            to,
            link,
            lives,
            is_open: true,
            is_mute: false,
            is_subscribed: false,
            queue: None,
            busy_until: [0; 2],
        };
        self.conns.push(conn);
        let conn = self.conns.len() - 1;
        self.watchers[number].links.insert(link, conn);
        if !self.is_cut(from, to) && !self.is_cut(to, from) {
            let delay = 2 * self.latency();
            let event = if self.is_up(to) { Event::Connected { conn } } else { Event::Broken { conn } };
            self.at(delay, event);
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
        link.is_mute |= is_cut;
        if link.is_mute {
            return;
        }
        let arrives = (self.now + latency).max(link.busy_until[usize::from(back)]);
        link.busy_until[usize::from(back)] = arrives;
        let is_lost = self.loss > 0 && self.rng.below(self.loss) == 0;
        let event = if is_lost { Event::Broken { conn } } else { event(conn) };
        self.at(arrives - self.now, event);
    }

    fn is_alive(&self, conn: usize, end: usize, life: u32) -> bool {
        self.conns[conn].is_open && self.is_up(end) && self.lives[end] == life
    }

    fn step(&mut self) {
        let std::cmp::Reverse((at, key)) = self.events.pop().expect("sentinels tick for ever");
        self.now = at;
        let event = self.payload.remove(&key).unwrap();
        let machine = match &event {
            Event::Tick(number, _) => self.machine(*number),
            Event::Request { conn, .. } => self.conns[*conn].to,
            Event::Reply { conn, .. } | Event::Broken { conn } | Event::Connected { conn } => self.conns[*conn].from,
            Event::Copy => return self.copy_all(),
        };
        if self.paused_until[machine] > self.now {
            let rest = self.paused_until[machine] - self.now;
            return self.at(rest, event);
        }
        match event {
            Event::Copy => {}
            Event::Tick(number, life) => {
                if self.lives[machine] == life && self.watchers[number].is_up {
                    self.at(TICK, Event::Tick(number, life));
                    self.order(number, |core, facts| core.tick(facts));
                }
            }
            Event::Connected { conn } => {
                let (link, to) = (self.conns[conn].link, self.conns[conn].to);
                let fate = Fate::Up { remote: ip(to), local: ip(machine) };
                self.tell_sentinel(conn, |core, facts| core.on_link(facts, link, fate));
            }
            Event::Broken { conn } => self.break_off(conn),
            Event::Reply { conn, bytes } => {
                let link = self.conns[conn].link;
                self.tell_sentinel(conn, |core, facts| core.on_reply(facts, link, &bytes));
            }
            Event::Request { conn, words } => {
                if self.is_alive(conn, machine, self.conns[conn].lives.1) {
                    self.answer(conn, words);
                }
            }
        }
    }

    fn tell_sentinel(&mut self, conn: usize, tell: impl FnOnce(&mut Sentinel, &Facts)) {
        let (from, life) = (self.conns[conn].from, self.conns[conn].lives.0);
        if self.is_alive(conn, from, life) {
            self.order(from - self.servers.len(), tell);
        }
    }

    fn break_off(&mut self, conn: usize) {
        let (from, link) = (self.conns[conn].from, self.conns[conn].link);
        if self.is_alive(conn, from, self.conns[conn].lives.0) {
            self.conns[conn].is_open = false;
            let number = from - self.servers.len();
            self.watchers[number].links.remove(&link);
            self.order(number, |core, facts| core.on_link(facts, link, Fate::Down("broken".to_string())));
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

    /// A request to a data server.
    fn execute(&mut self, conn: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) {
        let (number, now) = (self.conns[conn].to, self.now);
        let clock = self.clock(number);
        let text = |at: usize| String::from_utf8_lossy(&words[at]).into_owned();
        let is_loading = now < self.servers[number].loads_until;
        match words[0].to_ascii_uppercase().as_slice() {
            b"PING" if is_loading => reply.error(b"LOADING Redis is loading the dataset in memory"),
            b"PING" => reply.status("PONG"),
            b"INFO" => {
                let follows = |other: &&usize| {
                    let it = &self.servers[**other];
                    it.is_up && it.master == Some(number) && it.cut_since.is_none()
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
                    server.leave_legacy();
                }
                let is_there = |conn: &Conn| conn.is_open && conn.is_subscribed && conn.to == number;
                let there: Vec<usize> = (0..self.conns.len()).filter(|at| is_there(&self.conns[*at])).collect();
                let mut message = ReplyBuf::default();
                message.array(3);
                message.bulk(b"message");
                words[1..].iter().for_each(|word| message.bulk(word));
                reply.int(there.len() as i64);
                for conn in there {
                    let bytes = message.bytes().to_vec();
                    self.transmit(conn, true, |conn| Event::Reply { conn, bytes });
                }
            }
            b"SLAVEOF" if is_loading => reply.error(b"LOADING Redis is loading the dataset in memory"),
            b"SLAVEOF" => {
                self.note_down(number, &format!("is told by {} to follow {}", self.conns[conn].from, text(1)));
                match machine(&text(1)) {
                    Some(master) => self.servers[number].follow(master, now, clock),
                    None => self.servers[number].lead(clock, &mut self.rng),
                }
                reply.ok();
            }
            b"CLIENT" if words[1] == b"PAUSE" => {
                self.servers[number].paused_until = now + text(2).parse::<i64>().unwrap();
                reply.ok();
            }
            b"CONFIG" => {
                self.servers[number].disk = self.servers[number].master;
                reply.ok();
            }
            b"FAILOVER" if words[1] == b"LEASE" => self.hear_of_lease(number, &words[2..], reply),
            b"FAILOVER" if !self.servers[number].can_hand_over => reply.error(b"ERR unknown command 'FAILOVER'"),
            b"FAILOVER" if words.len() == 2 => {
                self.servers[number].handover = None;
                reply.ok();
            }
            b"FAILOVER" => {
                let pause: i64 = text(5).parse().unwrap();
                match machine(&text(2)).filter(|to| self.servers[*to].master == Some(number)) {
                    Some(to) if self.servers[number].master.is_none() => {
                        self.servers[number].handover = Some((to, now + pause));
                        reply.ok();
                    }
                    _ => reply.error(b"ERR FAILOVER target HOST and PORT is not a replica."),
                }
            }
            _ => reply.ok(),
        }
    }

    fn hear_of_lease(&mut self, number: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) {
        let (clock, server) = (Millis(self.clock(number)), &mut self.servers[number]);
        if !server.knows_leases {
            return reply.error(b"ERR syntax error");
        }
        if self.now < server.loads_until {
            return reply.error(b"LOADING Redis is loading the dataset in memory");
        }
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let command = LeaseCommand::parse(&words).expect("a sentinel has said it");
        server.lease.on_command(clock, &command, server.master.is_none());
        server.leave_legacy();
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
                self.order(number, |core, facts| core.on_greeting(facts, &words[2]));
                reply.int(1);
            }
            b"SENTINEL" if words[1] == b"DOCTOR" => reply.bulk(b"A failover would succeed."),
            b"SENTINEL" => {
                let (port, epoch) = (text(3).parse().unwrap(), text(4).parse().unwrap());
                let answer =
                    self.order(number, |core, facts| core.is_master_down(facts, text(2), port, epoch, text(5)));
                reply.array(3);
                reply.int(answer.is_down as i64);
                reply.bulk(answer.leader.as_bytes());
                reply.int(answer.leader_epoch as i64);
            }
            _ => reply.ok(),
        }
    }

    /// Replicas get what their masters have, a master hands over, and a client writes where a sentinel sends it.
    fn copy_all(&mut self) {
        self.at(TICK / 5, Event::Copy);
        self.write();
        for number in 0..self.servers.len() {
            let sleeps = |machine: usize| self.paused_until[machine] > self.now;
            let Some(master) = self.servers[number].master.filter(|_| self.servers[number].is_up) else { continue };
            let source = &self.servers[master];
            let is_there = source.is_up && self.now >= source.loads_until && !sleeps(master) && !sleeps(number);
            let is_reached = !self.is_cut(master, number) && !self.is_cut(number, master);
            if is_there && is_reached && source.cut_since.is_none() | source.master.is_none() {
                let history = source.history;
                let writes = std::mem::take(&mut self.servers[master].writes);
                self.servers[number].copy(history, &writes);
                self.servers[master].writes = writes;
            } else if self.servers[number].cut_since.is_none() {
                self.servers[number].cut_since = Some(self.now);
            }
        }
        self.pay_debts();
        for number in 0..self.servers.len() {
            let Some((to, until)) = self.servers[number].handover else { continue };
            if self.servers[to].writes == self.servers[number].writes && self.servers[to].cut_since.is_none() {
                let clocks = (self.clock(to), self.clock(number));
                self.note_down(number, &format!("hands over to {to}"));
                self.servers[to].lead(clocks.0, &mut self.rng);
                self.servers[number].handover = None;
                self.servers[number].follow(to, self.now, clocks.1);
            } else if self.now > until {
                self.servers[number].handover = None;
            }
        }
    }

    fn write(&mut self) {
        let number = self.rng.index(self.watchers.len());
        let Some(master) = self.told(number) else { return };
        let masters = if self.clings { 0..self.servers.len() } else { master..master + 1 };
        for master in masters {
            if self.servers[master].takes_writes(self.now) && self.paused_until[master] <= self.now {
                self.write_to(master);
            }
        }
    }

    /// As the server does it: without a lease a client hears of its change when all who could take over have it.
    pub fn write_to(&mut self, number: usize) {
        let clock = Millis(self.clock(number));
        let server = &mut self.servers[number];
        if server.lease.is_on() && !server.lease.is_on_time(clock) && !server.lease.stop_waiting_if_due(clock) {
            if self.has_heirs(number) && self.servers[number].owed.is_none() {
                self.count += 1;
                self.servers[number].writes.push(self.count);
                self.servers[number].owed = Some(self.count);
            }
            return;
        }
        server.leave_legacy();
        self.count += 1;
        server.writes.push(self.count);
        self.acknowledged.push((self.count, self.now));
        if server.lease.is_on() || self.ledger.counts_all {
            let reign = (number, server.reign);
            if self.ledger.writer != Some(reign) {
                self.note_down(number, "takes a write");
            }
            self.ledger.note_write(reign);
        }
    }

    /// Whether all who could take over follow it.
    fn has_heirs(&self, number: usize) -> bool {
        let follows = |heir: &String| {
            let heir = machine(heir.split(':').next().unwrap()).unwrap();
            let it = &self.servers[heir];
            it.is_up && it.master == Some(number) && it.cut_since.is_none() && self.paused_until[heir] <= self.now
        };
        self.servers[number].lease.candidates().is_some_and(|heirs| heirs.iter().all(follows))
    }

    /// Tells clients what replicas have by now.
    fn pay_debts(&mut self) {
        for number in 0..self.servers.len() {
            let Some(owed) = self.servers[number].owed else { continue };
            let is_awake = self.servers[number].is_up && self.paused_until[number] <= self.now;
            let is_sure = self.servers[number].lease.is_on_time(Millis(self.clock(number)));
            if is_awake && (is_sure || self.has_heirs(number)) {
                self.servers[number].owed = None;
                self.acknowledged.push((owed, self.now));
                let reign = (number, self.servers[number].reign);
                let has_it = |other: usize| self.servers[other].writes.contains(&owed);
                self.ledger.note_shared_write(reign, has_it);
            }
        }
    }

    /// Where a sentinel sends clients.
    pub fn told(&self, watcher: usize) -> Option<usize> {
        let core = self.watchers[watcher].is_up.then_some(&self.watchers[watcher].core)?;
        machine(&core.master_address(NAME)?.0)
    }

    /// A server or, behind them, a sentinel ends.
    pub fn kill(&mut self, machine: usize) {
        self.note_down(machine, "is killed");
        match machine.checked_sub(self.servers.len()) {
            None => self.servers[machine].is_up = false,
            Some(watcher) => self.watchers[watcher].is_up = false,
        }
        for conn in 0..self.conns.len() {
            if self.conns[conn].is_open && self.conns[conn].to == machine {
                self.at(1, Event::Broken { conn });
            }
            self.conns[conn].is_open &= self.conns[conn].from != machine;
        }
    }

    /// Starts what was killed, with what it had on disk.
    pub fn start(&mut self, machine: usize) {
        if self.is_up(machine) {
            return;
        }
        self.lives[machine] += 1;
        self.note_down(machine, "starts");
        let Some(number) = machine.checked_sub(self.servers.len()) else {
            // The machine itself may have started anew, and with it its clock.
            if self.rng.below(2) == 0 {
                self.booted_at[machine] = self.now - 1;
            }
            let clock = self.clock(machine);
            return self.servers[machine].restart(self.now, clock, &mut self.rng);
        };
        let mut core = Sentinel::new(RunId::random(&mut self.rng), self.rng.next_u64());
        let mut lines: Vec<Vec<Vec<u8>>> =
            self.watchers[number].disk.iter().map(|line| quote::split_args(line).unwrap().split_off(1)).collect();
        lines.sort_by_key(|words| config_file::turn(words));
        let facts = self.facts_of(machine);
        for words in lines {
            core.read_line(&facts, &words).unwrap();
        }
        assert_eq!(sorted(core.lines()), sorted(self.watchers[number].disk.clone()));
        self.begin(number, core);
    }

    /// Starts a sentinel that was killed with the file that the administrator once wrote.
    pub fn start_anew(&mut self, number: usize) {
        self.lives[self.servers.len() + number] += 1;
        self.note_down(self.servers.len() + number, "starts without its configuration");
        let epoch = |watcher: &Watcher| watcher.core.master(NAME).map_or(0, |master| master.config_epoch());
        let last = self.watchers.iter().map(epoch).max();
        let others = self.watchers.iter().enumerate().filter(|(other, _)| *other != number);
        self.ledger.is_forgotten |= others.into_iter().any(|(_, other)| Some(epoch(other)) != last);
        self.ledger.forget_votes(number);
        let core = self.fresh(self.machine(number));
        self.watchers[number].disk = core.lines();
        self.begin(number, core);
    }

    fn begin(&mut self, number: usize, core: Sentinel) {
        let life = self.lives[self.machine(number)];
        let watcher = &mut self.watchers[number];
        (watcher.core, watcher.is_up) = (core, true);
        watcher.links.clear();
        self.at(0, Event::Tick(number, life));
    }

    pub fn pause(&mut self, machine: usize, ms: i64) {
        self.note_down(machine, &format!("sleeps for {ms} ms"));
        self.paused_until[machine] = self.now + ms;
    }

    /// Cuts the machines of one side off from all others.
    pub fn split(&mut self, side: &[usize]) {
        for a in 0..self.lives.len() {
            for b in 0..self.lives.len() {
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

    /// Runs until something holds; the time that it took.
    #[track_caller]
    pub fn until(&mut self, what: &str, limit: i64, holds: impl Fn(&World) -> bool) -> i64 {
        let began = self.now;
        while !holds(self) {
            assert!(self.now - began <= limit, "not within {limit} ms: {what}");
            self.run(10);
        }
        self.now - began
    }

    /// All that live send clients to the same master, and all servers that live follow it.
    pub fn agrees(&self) -> bool {
        let up = || (0..self.watchers.len()).filter(|number| self.watchers[*number].is_up);
        let Some(master) = up().next().and_then(|first| self.told(first)) else { return false };
        let epoch = |number: usize| self.watchers[number].core.master(NAME).unwrap().config_epoch();
        let is_right = |(number, server): (usize, &Server)| match number == master {
            true => server.is_up && server.master.is_none(),
            false => !server.is_up || (server.master == Some(master) && server.cut_since.is_none()),
        };
        up().all(|number| self.told(number) == Some(master) && epoch(number) == epoch(up().next().unwrap()))
            && self.servers.iter().enumerate().all(is_right)
    }
}

fn sorted(mut lines: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    lines.sort();
    lines
}
