//! [`Sentinel`]: one sentinel's view of its masters, and what follows from what it hears.
//!
//! *Duty:* take each input to the mechanisms that it concerns, and keep what they share. *Does not know:* how any
//! mechanism decides. *Invariants:* as in the folder's header. *Counterpart in C Redis:* `sentinelState`,
//! `sentinelTimer`, `sentinelEvent`.

use ::core::net::{IpAddr, Ipv4Addr};
use std::collections::{BTreeMap, VecDeque};

use super::instance::{Key, Master, Who};
use super::lines::{Line, LineKey};
use super::settings::{Settings, Times};
use crate::base::ids::RunId;
use crate::base::millis::Millis;
use crate::base::rng::Rng;

/// What the core cannot know by itself, at this instant.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// Of a clock that nobody sets.
    pub now: Millis,
    /// What people call the time.
    pub wall: Millis,
    /// Whether there is a file at this path that this process may run.
    pub is_program: fn(&str) -> bool,
}

/// A connection that the core asked for. A number is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// Where a server is: as it was named, and the address to which the name led last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub ip: IpAddr,
    pub port: u16,
}

impl Address {
    /// Returns true if both addresses lead to the same server, however it was named.
    pub fn is_same(&self, other: &Address) -> bool {
        let has_same_ip = self.ip == other.ip && self.is_resolved();
        self.port == other.port && (has_same_ip || self.host.eq_ignore_ascii_case(&other.host))
    }

    /// Returns false for a host name from the file that has not been resolved yet.
    pub(super) fn is_resolved(&self) -> bool {
        !self.ip.is_unspecified()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Commands,
    /// Subscribed to the channel on which sentinels greet each other.
    Greetings,
}

/// What has become of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Connected: to this address, from that one.
    Up { remote: IpAddr, local: IpAddr },
    /// It never was there, or it has ended. The core need not close it.
    Down(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// Something that people and programs wait for: it is logged, and published on the channel of its name
/// (except at `Debug`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub level: Level,
    /// `+sdown`, `+switch-master` …
    pub name: &'static str,
    pub text: String,
}

/// A program of the administrator. It is tried again when it ends with 1, and ended after a minute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub path: String,
    pub arguments: Vec<String>,
}

/// What the driver must do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection; [`Sentinel::on_link`] hears of it.
    Connect {
        link: LinkId,
        purpose: Purpose,
        to: Address,
    },
    /// Close it, without an answer.
    Disconnect(LinkId),
    /// A request, on a link that is up. [`Sentinel::on_reply`] gets each reply, and all that comes to a subscriber.
    Send(LinkId, Vec<Vec<u8>>),
    /// Find out where this name leads, and tell [`Sentinel::set_address`].
    LookUp(String),
    /// Write the configuration file. With `sync`, write it before the next action. If that fails while
    /// [`Sentinel::grants_leases`], the core's replies and requests must not be sent.
    Save {
        sync: bool,
    },
    Tell(Event),
    /// For the log alone.
    Log(Level, String),
    Run(Script),
    /// An administrator wanted to see what happens then: end at once, with 99.
    Crash,
}

/// Why an order was not carried out: the text of the error, with its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub String);

pub struct Sentinel {
    pub settings: Settings,
    pub times: Times,
    pub(super) id: String,
    pub(super) current_epoch: u64,
    /// The epoch at the last tick, and when it last changed.
    pub(super) epoch_change: (u64, Option<Millis>),
    pub(super) rng: Rng,
    pub(super) masters: BTreeMap<Key, Master>,
    pub(super) lines: BTreeMap<LineKey, Line>,
    pub(super) links: BTreeMap<LinkId, LineKey>,
    /// Where names have led.
    pub(super) names: BTreeMap<String, IpAddr>,
    /// Since when it trusts nothing that it has seen, because it did not run for a while.
    pub(super) tilt_since: Option<Millis>,
    pub(super) ticked_at: Option<Millis>,
    pub(super) simulated: Simulated,
    /// Another sentinel with the id of this one: its address, and when it was last heard.
    pub(super) double: Option<(String, Millis)>,
    /// Numbers of instances, lines and links.
    pub(super) count: u64,
    actions: VecDeque<Action>,
}

/// What SENTINEL SIMULATE-FAILURE asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Simulated {
    pub crash_after_election: bool,
    pub crash_after_promotion: bool,
}

impl Sentinel {
    /// A sentinel that watches nobody yet.
    pub fn new(id: RunId, seed: u64) -> Sentinel {
        Sentinel {
            settings: Settings::default(),
            times: Times::default(),
            id: id.to_string(),
            current_epoch: 0,
            epoch_change: (0, None),
            rng: Rng::new(seed),
            masters: BTreeMap::new(),
            lines: BTreeMap::new(),
            links: BTreeMap::new(),
            names: BTreeMap::new(),
            tilt_since: None,
            ticked_at: None,
            simulated: Simulated::default(),
            double: None,
            count: 0,
            actions: VecDeque::new(),
        }
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn current_epoch(&self) -> u64 {
        self.current_epoch
    }

    /// Since when nothing is decided, because this process did not run for a while.
    pub fn tilt_since(&self) -> Option<Millis> {
        self.tilt_since
    }

    /// Returns true if the lease is enabled for any master.
    pub fn grants_leases(&self) -> bool {
        self.masters.values().any(|master| master.rules.lease)
    }

    pub fn simulated(&self) -> Simulated {
        self.simulated
    }

    /// Ten times a second.
    pub fn tick(&mut self, facts: &Facts) {
        self.check_tilt(facts);
        if self.epoch_change.0 != self.current_epoch {
            self.epoch_change = (self.current_epoch, Some(facts.now));
        }
        for key in self.masters.keys().copied().collect::<Vec<_>>() {
            let master = &self.masters[&key];
            let replicas = master.replicas.keys().map(|replica| Who::Replica(key, *replica));
            let peers = master.peers.keys().map(|peer| Who::Peer(key, *peer));
            for who in [Who::Master(key)].into_iter().chain(replicas).chain(peers).collect::<Vec<_>>() {
                self.connect(facts, who);
                self.poll(facts, who);
                if self.tilt_since.is_none() {
                    self.check_down(facts, who);
                }
            }
            if self.tilt_since.is_none() {
                self.decide(facts, key);
                self.ask_peers(facts, key);
            }
            self.renew(facts, key);
            self.watch_health(facts, key);
        }
    }

    /// Who has not run for a while takes the silence of that time for a failure of others.
    fn check_tilt(&mut self, facts: &Facts) {
        let gap = self.ticked_at.replace(facts.now).map_or(0, |at| facts.now.since(at));
        let event = |name, text: &str| Action::Tell(Event { level: Level::Warning, name, text: text.to_string() });
        if gap > self.times.tilt_trigger {
            self.tilt_since = Some(facts.now);
            self.act(event("+tilt", "#tilt mode entered"));
        } else if self.tilt_since.is_some_and(|since| facts.now.since(since) >= self.times.tilt_period) {
            self.tilt_since = None;
            self.act(event("-tilt", "#tilt mode exited"));
        }
    }

    /// What is to be done next. Whoever asks does it before he asks again.
    pub fn take_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(super) fn log(&mut self, level: Level, text: impl Into<String>) {
        self.act(Action::Log(level, text.into()));
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    /// How an address is shown to others, without its port.
    pub(super) fn shown<'a>(&self, address: &'a Address) -> std::borrow::Cow<'a, str> {
        match self.settings.announce_hostnames || !address.is_resolved() {
            true => address.host.as_str().into(),
            false => address.ip.to_string().into(),
        }
    }

    /// `10.0.0.1:6379`, `[::1]:6379`
    pub(super) fn shown_with_port(&self, address: &Address) -> String {
        let host = self.shown(address);
        if host.contains(':') { format!("[{host}]:{}", address.port) } else { format!("{host}:{}", address.port) }
    }

    /// An event about an instance; `more` follows what says which one. The administrator's script hears of warnings.
    pub(super) fn tell(&mut self, level: Level, name: &'static str, who: Who, more: &str) {
        let Some(master) = self.masters.get(&who.master()) else { return };
        let text = format!("{}{more}", self.describe_who(master, who));
        self.tell_text(level, name, who.master(), text);
    }

    /// An event about a master, in its own words.
    pub(super) fn tell_text(&mut self, level: Level, name: &'static str, master: Key, text: String) {
        let script = self.masters.get(&master).and_then(|master| master.rules.notification_script.clone());
        self.act(Action::Tell(Event { level, name, text: text.clone() }));
        if let (Level::Warning, Some(path)) = (level, script) {
            self.act(Action::Run(Script { path, arguments: vec![name.to_string(), text] }));
        }
    }

    /// `master mymaster 10.0.0.1 6379`, and for others which master they belong to.
    fn describe_who(&self, master: &Master, who: Who) -> String {
        let shown = |address: &Address| format!("{} {}", self.shown(address), address.port);
        let of = || format!("@ {} {}", master.name, shown(&master.server.address));
        match who {
            Who::Master(_) => format!("master {} {}", master.name, shown(&master.server.address)),
            Who::Replica(_, key) => master.replicas.get(&key).map_or(String::new(), |replica| {
                let address = &replica.server.address;
                format!("slave {} {} {}", self.shown_with_port(address), shown(address), of())
            }),
            Who::Peer(_, key) => master
                .peers
                .get(&key)
                .map_or(String::new(), |peer| format!("sentinel {} {} {}", peer.id, shown(&peer.address), of())),
        }
    }

    pub(super) fn find_master(&self, name: &str) -> Option<Key> {
        self.masters.iter().find(|(_, master)| master.name == name).map(|(key, _)| *key)
    }

    /// Where a host is that others have named. A name of which nothing is known yet is looked up for the next time.
    pub(super) fn locate(&mut self, host: &str, port: u16) -> Option<Address> {
        if let Ok(ip) = host.parse() {
            return Some(Address { host: host.to_string(), ip, port });
        }
        if !self.settings.resolve_hostnames || host.is_empty() {
            return None;
        }
        if let Some(ip) = self.names.get(host) {
            return Some(Address { host: host.to_string(), ip: *ip, port });
        }
        self.act(Action::LookUp(host.to_string()));
        None
    }

    /// Returns true if a host and port from a server's INFO are known to stand for `address`.
    pub(super) fn names_address(&self, host: &str, port: u16, address: &Address) -> bool {
        let ip = host.parse().ok().or(self.names.get(host).copied()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        Address { host: host.to_string(), ip, port }.is_same(address)
    }

    /// This is where a name leads now.
    pub fn set_address(&mut self, host: &str, ip: IpAddr) {
        let is_new = self.names.insert(host.to_string(), ip).is_none();
        for master in self.masters.values_mut() {
            if is_new && master.server.info.replicas.iter().any(|(listed, _)| listed == host) {
                // The last INFO listed a replica that could not be added without its address.
                master.server.info_asked = None;
            }
            let servers = master.replicas.values_mut().map(|replica| &mut replica.server.address);
            let peers = master.peers.values_mut().map(|peer| &mut peer.address);
            let all = servers.chain(peers).chain([&mut master.server.address]);
            all.filter(|address| address.host == host).for_each(|address| address.ip = ip);
        }
    }
}
