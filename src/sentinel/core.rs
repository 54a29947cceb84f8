//! [`Sentinel`]: one sentinel's view of its masters, and what follows from what it hears.
//!
//! *Duty:* take each input to the mechanisms that it concerns, and keep what they share. *Does not know:* how any
//! mechanism decides. *Invariants:* as in the folder's header. *Counterpart in C Redis:* `sentinelState`,
//! `sentinelTimer`, `sentinelEvent`.

use ::core::net::{IpAddr, Ipv4Addr};
use std::collections::{BTreeMap, VecDeque};

use super::instance::{InstanceId, Key, Master};
use super::instance_link::{InstanceLink, InstanceLinkKey};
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
    pub is_executable: fn(&str) -> bool,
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
    PubSub,
}

/// What has become of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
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
    Resolve(String),
    /// Write the configuration file. With `sync`, write it before the next action. If that fails while
    /// [`Sentinel::grants_leases`], the core's replies and requests must not be sent.
    Save {
        sync: bool,
    },
    Emit(Event),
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
    pub(super) instance_links: BTreeMap<InstanceLinkKey, InstanceLink>,
    pub(super) links: BTreeMap<LinkId, InstanceLinkKey>,
    /// Where names have led.
    pub(super) resolved_hosts: BTreeMap<String, IpAddr>,
    /// Since when it trusts nothing that it has seen, because it did not run for a while.
    pub(super) tilt_since: Option<Millis>,
    pub(super) ticked_at: Option<Millis>,
    pub(super) simulated: SimulatedFailure,
    /// Another sentinel with the id of this one: its address, and when it was last heard.
    pub(super) duplicate_id: Option<(String, Millis)>,
    /// Numbers of instances, lines and links.
    pub(super) id_counter: u64,
    actions: VecDeque<Action>,
}

/// What SENTINEL SIMULATE-FAILURE asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimulatedFailure {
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
            instance_links: BTreeMap::new(),
            links: BTreeMap::new(),
            resolved_hosts: BTreeMap::new(),
            tilt_since: None,
            ticked_at: None,
            simulated: SimulatedFailure::default(),
            duplicate_id: None,
            id_counter: 0,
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
        self.masters.values().any(|master| master.config.lease)
    }

    pub fn simulated(&self) -> SimulatedFailure {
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
            let replicas = master.replicas.keys().map(|replica| InstanceId::Replica(key, *replica));
            let peers = master.peers.keys().map(|peer| InstanceId::Peer(key, *peer));
            for instance in [InstanceId::Master(key)].into_iter().chain(replicas).chain(peers).collect::<Vec<_>>() {
                self.connect(facts, instance);
                self.poll(facts, instance);
                if self.tilt_since.is_none() {
                    self.check_down(facts, instance);
                }
            }
            if self.tilt_since.is_none() {
                self.evaluate_master(facts, key);
                self.ask_peers(facts, key);
            }
            self.renew(facts, key);
            self.check_health(facts, key);
        }
    }

    /// Who has not run for a while takes the silence of that time for a failure of others.
    fn check_tilt(&mut self, facts: &Facts) {
        let gap = self.ticked_at.replace(facts.now).map_or(0, |at| facts.now.since(at));
        let event = |name, text: &str| Action::Emit(Event { level: Level::Warning, name, text: text.to_string() });
        if gap > self.times.tilt_trigger {
            self.tilt_since = Some(facts.now);
            self.push_action(event("+tilt", "#tilt mode entered"));
        } else if self.tilt_since.is_some_and(|since| facts.now.since(since) >= self.times.tilt_period) {
            self.tilt_since = None;
            self.push_action(event("-tilt", "#tilt mode exited"));
        }
    }

    /// What is to be done next. Whoever asks does it before he asks again.
    pub fn take_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(super) fn log(&mut self, level: Level, text: impl Into<String>) {
        self.push_action(Action::Log(level, text.into()));
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.id_counter += 1;
        self.id_counter
    }

    /// How an address is shown to others, without its port.
    pub(super) fn display_host<'a>(&self, address: &'a Address) -> std::borrow::Cow<'a, str> {
        match self.settings.announce_hostnames || !address.is_resolved() {
            true => address.host.as_str().into(),
            false => address.ip.to_string().into(),
        }
    }

    /// `10.0.0.1:6379`, `[::1]:6379`
    pub(super) fn display_address(&self, address: &Address) -> String {
        let host = self.display_host(address);
        if host.contains(':') { format!("[{host}]:{}", address.port) } else { format!("{host}:{}", address.port) }
    }

    /// An event about an instance; `more` follows what says which one. The administrator's script hears of warnings.
    pub(super) fn emit(&mut self, level: Level, name: &'static str, instance: InstanceId, suffix: &str) {
        let Some(master) = self.masters.get(&instance.master()) else { return };
        let text = format!("{}{suffix}", self.describe_for_event(master, instance));
        self.emit_text(level, name, instance.master(), text);
    }

    /// An event about a master, in its own words.
    pub(super) fn emit_text(&mut self, level: Level, name: &'static str, master: Key, text: String) {
        let script = self.masters.get(&master).and_then(|master| master.config.notification_script.clone());
        self.push_action(Action::Emit(Event { level, name, text: text.clone() }));
        if let (Level::Warning, Some(path)) = (level, script) {
            self.push_action(Action::Run(Script { path, arguments: vec![name.to_string(), text] }));
        }
    }

    /// `master mymaster 10.0.0.1 6379`, and for others which master they belong to.
    fn describe_for_event(&self, master: &Master, instance: InstanceId) -> String {
        let host_and_port = |address: &Address| format!("{} {}", self.display_host(address), address.port);
        let master_suffix = || format!("@ {} {}", master.name, host_and_port(&master.server.address));
        match instance {
            InstanceId::Master(_) => format!("master {} {}", master.name, host_and_port(&master.server.address)),
            InstanceId::Replica(_, key) => master.replicas.get(&key).map_or(String::new(), |replica| {
                let address = &replica.server.address;
                format!("slave {} {} {}", self.display_address(address), host_and_port(address), master_suffix())
            }),
            InstanceId::Peer(_, key) => master.peers.get(&key).map_or(String::new(), |peer| {
                format!("sentinel {} {} {}", peer.id, host_and_port(&peer.address), master_suffix())
            }),
        }
    }

    pub(super) fn find_master(&self, name: &str) -> Option<Key> {
        self.masters.iter().find(|(_, master)| master.name == name).map(|(key, _)| *key)
    }

    /// Where a host is that others have named. A name of which nothing is known yet is looked up for the next time.
    pub(super) fn resolve_cached(&mut self, host: &str, port: u16) -> Option<Address> {
        if let Ok(ip) = host.parse() {
            return Some(Address { host: host.to_string(), ip, port });
        }
        if !self.settings.resolve_hostnames || host.is_empty() {
            return None;
        }
        if let Some(ip) = self.resolved_hosts.get(host) {
            return Some(Address { host: host.to_string(), ip: *ip, port });
        }
        self.push_action(Action::Resolve(host.to_string()));
        None
    }

    /// Returns true if a host and port from a server's INFO are known to stand for `address`.
    pub(super) fn matches_address(&self, host: &str, port: u16, address: &Address) -> bool {
        let ip = host.parse().ok().or(self.resolved_hosts.get(host).copied()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        Address { host: host.to_string(), ip, port }.is_same(address)
    }

    /// This is where a name leads now.
    pub fn set_address(&mut self, host: &str, ip: IpAddr) {
        let is_new = self.resolved_hosts.insert(host.to_string(), ip).is_none();
        for master in self.masters.values_mut() {
            if is_new && master.server.info.replicas.iter().any(|(listed, _)| listed == host) {
                // The last INFO listed a replica that could not be added without its address.
                master.server.info_sent_at = None;
            }
            let servers = master.replicas.values_mut().map(|replica| &mut replica.server.address);
            let peers = master.peers.values_mut().map(|peer| &mut peer.address);
            let all = servers.chain(peers).chain([&mut master.server.address]);
            all.filter(|address| address.host == host).for_each(|address| address.ip = ip);
        }
    }
}
