//! [`Sentinel`]: one sentinel's view of its masters, and the periodic tick.
//!
//! Holds the state shared by the other modules of this directory, and defines the core's inputs and [`Action`]s.
//!
//! Counterpart in C Redis: `sentinelState`, `sentinelTimer`, `sentinelEvent`.

use ::core::net::{IpAddr, Ipv4Addr};
use std::collections::{BTreeMap, VecDeque};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use super::fail_point::FailPoint;
use super::instance::{InstanceId, Key, Master};
use super::instance_link::{InstanceLink, InstanceLinkKey};
use super::settings::{Settings, Times};

/// The current time and other inputs from the environment. The I/O layer passes them with each call into the sentinel
/// state machine.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// Monotonic time.
    pub now: Millis,
    /// Wall-clock time.
    pub wall: Millis,
    /// Returns true if the path is a file that this process may execute.
    pub is_executable: fn(&str) -> bool,
}

/// Identifies a connection that the sentinel opened with [`Action::Connect`]. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// The address of a server: the host as configured or announced, the IP address it last resolved to, and the port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub ip: IpAddr,
    pub port: u16,
}

impl Address {
    /// Returns true if both addresses refer to the same server, by IP address or by hostname.
    pub(crate) fn is_same(&self, other: &Address) -> bool {
        let has_same_ip = self.ip == other.ip && self.is_resolved();
        self.port == other.port && (has_same_ip || self.host.eq_ignore_ascii_case(&other.host))
    }

    /// Returns false for a host name from sentinel.conf that has not been resolved yet.
    pub fn is_resolved(&self) -> bool {
        !self.ip.is_unspecified()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Commands,
    /// The connection that is subscribed to the channel on which sentinels publish their hello messages.
    PubSub,
}

/// A change in the state of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The connection is established between these two addresses.
    Up { remote: IpAddr, local: IpAddr },
    /// The connection attempt failed or the connection was lost, for the given reason. No [`Action::Disconnect`] is
    /// needed for it.
    Down(String),
    /// Like `Down`, but the host has answered that no process listens on the port.
    Refused(String),
    /// Like `Down`, but caused by TLS, for example by a rejected certificate.
    TlsFailed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Verbose,
    Notice,
    Warning,
}

/// A Sentinel event. It is logged and, unless its level is `Debug`, published on the channel with the event's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub level: Level,
    /// The event name, such as `+sdown` or `+switch-master`.
    pub name: &'static str,
    pub text: String,
}

/// A notification or client reconfiguration script to run. It is retried if it exits with status 1, and killed after a
/// minute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub path: String,
    pub arguments: Vec<String>,
}

/// An I/O operation that the sentinel state machine asks its caller to perform. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection and report the result to [`Sentinel::on_link`].
    Connect {
        link: LinkId,
        purpose: Purpose,
        to: Address,
    },
    /// Close a connection. No [`LinkEvent`] is reported for it.
    Disconnect(LinkId),
    /// Send a request on an established connection. Each reply and each Pub/Sub message is passed to
    /// [`Sentinel::on_reply`].
    Send(LinkId, Vec<Vec<u8>>),
    /// Resolve this hostname and pass the result to [`Sentinel::set_address`].
    Resolve(String),
    /// Write sentinel.conf and report the result to [`Sentinel::on_saved`]. With `sync`, do both before taking the next
    /// action. One write covers all queued actions of this kind.
    Save {
        sync: bool,
    },
    Emit(Event),
    /// Write a log line without publishing an event.
    Log(Level, String),
    Run(Script),
    /// Exit immediately with status 99, as requested by SENTINEL SIMULATE-FAILURE.
    Crash,
}

/// The error reply for a rejected command, including its error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub String);

/// The error reply of a sentinel that cannot write sentinel.conf.
pub const UNSAVED: &str = "ERR Failed to save config file. Check server logs.";

pub struct Sentinel {
    pub settings: Settings,
    pub times: Times,
    pub(super) id: String,
    pub(super) current_epoch: u64,
    /// The value of `current_epoch` at the last timer tick, and when it last changed.
    pub(super) epoch_change: (u64, Option<Millis>),
    pub(super) rng: Rng,
    pub(super) masters: BTreeMap<Key, Master>,
    pub(super) instance_links: BTreeMap<InstanceLinkKey, InstanceLink>,
    pub(super) links: BTreeMap<LinkId, InstanceLinkKey>,
    /// The last resolved IP address of each hostname.
    pub(super) resolved_hosts: BTreeMap<String, IpAddr>,
    /// When TILT mode was entered. In TILT mode the sentinel distrusts its observations, because the process was
    /// stalled.
    pub(super) tilt_since: Option<Millis>,
    /// When TILT mode last ended.
    pub(super) tilt_ended_at: Option<Millis>,
    pub(super) ticked_at: Option<Millis>,
    /// The time spent writing sentinel.conf that no gap between two ticks has included yet.
    pub(super) saving_ms: i64,
    /// When the last stall ended, whether or not it started TILT mode.
    pub(super) stall_ended_at: Option<Millis>,
    pub(super) simulated: SimulatedFailure,
    pub(super) fail_point: Option<FailPoint>,
    /// True if sentinel.conf is out of date because the last write failed.
    pub(super) is_unsaved: bool,
    /// Another sentinel that uses this sentinel's id: its address, and when its last hello was received.
    pub(super) duplicate_id: Option<(String, Millis)>,
    /// The counter from which instance keys, instance link keys and connection ids are allocated.
    pub(super) id_counter: u64,
    actions: VecDeque<Action>,
}

/// The crashes requested with SENTINEL SIMULATE-FAILURE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimulatedFailure {
    pub crash_after_election: bool,
    pub crash_after_promotion: bool,
}

impl Sentinel {
    /// Creates a sentinel that monitors no masters yet.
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
            tilt_ended_at: None,
            ticked_at: None,
            saving_ms: 0,
            stall_ended_at: None,
            simulated: SimulatedFailure::default(),
            fail_point: None,
            is_unsaved: false,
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

    /// Returns when TILT mode was entered, if it is active. No decisions are made in TILT mode.
    pub fn tilt_since(&self) -> Option<Millis> {
        self.tilt_since
    }

    pub fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    pub fn simulated(&self) -> SimulatedFailure {
        self.simulated
    }

    /// Runs the sentinel's periodic checks, like `sentinelTimer`. Called ten times a second.
    pub fn tick(&mut self, facts: &Facts) {
        self.check_tilt(facts);
        if self.epoch_change.0 != self.current_epoch {
            self.epoch_change = (self.current_epoch, Some(facts.now));
        }
        // After a slow write of sentinel.conf, the instances get time to answer the pings that the write has delayed.
        let awaits_replies = self.stall_ended_at.is_some_and(|at| facts.now.since(at) < self.times.ping_period);
        for key in self.masters.keys().copied().collect::<Vec<_>>() {
            let master = &self.masters[&key];
            let replicas = master.replicas.keys().map(|replica| InstanceId::Replica(key, *replica));
            let peers = master.peers.keys().map(|peer| InstanceId::Peer(key, *peer));
            for instance in [InstanceId::Master(key)].into_iter().chain(replicas).chain(peers).collect::<Vec<_>>() {
                self.connect(facts, instance);
                self.poll(facts, instance);
                if self.tilt_since.is_none() && !awaits_replies {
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
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Enters or exits TILT mode. After a stall of this process, the missing replies could be mistaken for failures of
    /// other instances.
    fn check_tilt(&mut self, facts: &Facts) {
        let gap = self.ticked_at.replace(facts.now).map_or(0, |at| facts.now.since(at));
        let event = |name, text: &str| Action::Emit(Event { level: Level::Warning, name, text: text.to_string() });
        // Each vote needs a write of sentinel.conf, so TILT mode after a slow write would suspend every election.
        let saving_ms = self.saving_ms.min(gap);
        self.saving_ms -= saving_ms;
        if gap > self.times.tilt_trigger {
            self.stall_ended_at = Some(facts.now);
        }
        if gap - saving_ms > self.times.tilt_trigger {
            self.tilt_since = Some(facts.now);
            self.push_action(event("+tilt", "#tilt mode entered"));
        } else if self.tilt_since.is_some_and(|since| facts.now.since(since) >= self.times.tilt_period) {
            (self.tilt_since, self.tilt_ended_at) = (None, Some(facts.now));
            self.push_action(event("-tilt", "#tilt mode exited"));
        }
    }

    /// Returns the next queued I/O action. The caller must execute it before taking another one.
    pub fn take_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Returns true if a write of sentinel.conf is queued.
    pub fn has_queued_save(&self) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Save { .. }))
    }

    pub(super) fn cancel_saves(&mut self) {
        self.actions.retain(|action| !matches!(action, Action::Save { .. }));
    }

    /// Drops the queued requests for a connection.
    pub(super) fn cancel_requests(&mut self, link: LinkId) {
        self.actions.retain(|action| !matches!(action, Action::Send(to, _) if *to == link));
    }

    pub(super) fn log(&mut self, level: Level, text: impl Into<String>) {
        self.push_action(Action::Log(level, text.into()));
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.id_counter += 1;
        self.id_counter
    }

    /// Returns the host to announce for an address: the hostname if `announce-hostnames` is set or the name is
    /// unresolved, and otherwise the IP address.
    pub(super) fn display_host<'a>(&self, address: &'a Address) -> std::borrow::Cow<'a, str> {
        match self.settings.announce_hostnames || !address.is_resolved() {
            true => address.host.as_str().into(),
            false => address.ip.to_string().into(),
        }
    }

    /// Formats an address as `10.0.0.1:6379` or `[::1]:6379`.
    pub(super) fn display_address(&self, address: &Address) -> String {
        let host = self.display_host(address);
        if host.contains(':') { format!("[{host}]:{}", address.port) } else { format!("{host}:{}", address.port) }
    }

    /// Emits an event whose text is the description of the instance followed by `suffix`. Warnings also run the
    /// notification script.
    pub(super) fn emit(&mut self, level: Level, name: &'static str, instance: InstanceId, suffix: &str) {
        let Some(master) = self.masters.get(&instance.master()) else { return };
        let text = format!("{}{suffix}", self.describe_for_event(master, instance));
        self.emit_text(level, name, instance.master(), text);
    }

    /// Emits an event about a master with the given text. Warnings also run the notification script.
    pub(super) fn emit_text(&mut self, level: Level, name: &'static str, master: Key, text: String) {
        let script = self.masters.get(&master).and_then(|master| master.config.notification_script.clone());
        self.push_action(Action::Emit(Event { level, name, text: text.clone() }));
        if let (Level::Warning, Some(path)) = (level, script) {
            self.push_action(Action::Run(Script { path, arguments: vec![name.to_string(), text] }));
        }
    }

    /// Describes an instance for an event, such as `master mymaster 10.0.0.1 6379`. For a replica or sentinel, the name
    /// and address of its master are appended.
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

    /// Returns the address for a host and port announced by another instance. If the hostname is not cached yet,
    /// requests a DNS lookup for next time and returns `None`.
    pub(super) fn resolve_cached(&mut self, host: &str, port: u16) -> Option<Address> {
        let address = self.cached_address(host, port);
        if address.is_none() && self.settings.resolve_hostnames && !host.is_empty() {
            self.push_action(Action::Resolve(host.to_string()));
        }
        address
    }

    /// Returns the address for an IP address or a cached hostname.
    pub(super) fn cached_address(&self, host: &str, port: u16) -> Option<Address> {
        let by_name = || self.resolved_hosts.get(host).copied().filter(|_| self.settings.resolve_hostnames);
        Some(Address { host: host.to_string(), ip: host.parse().ok().or_else(by_name)?, port })
    }

    /// Returns true if a host and port from a server's INFO are known to stand for `address`.
    pub(super) fn matches_address(&self, host: &str, port: u16, address: &Address) -> bool {
        let ip = host.parse().ok().or(self.resolved_hosts.get(host).copied()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        Address { host: host.to_string(), ip, port }.is_same(address)
    }

    /// Records the IP address that a hostname currently resolves to.
    pub fn set_address(&mut self, host: &str, ip: IpAddr) {
        let is_new = self.resolved_hosts.insert(host.to_string(), ip).is_none();
        for master in self.masters.values_mut() {
            if is_new && master.server.info.replicas.iter().any(|(listed, _)| listed == host) {
                // The master's last INFO listed a replica under this hostname, which could not be added while the name
                // was unresolved. Request INFO again.
                master.server.info_sent_at = None;
            }
            let servers = master.replicas.values_mut().map(|replica| &mut replica.server.address);
            let peers = master.peers.values_mut().map(|peer| &mut peer.address);
            let all = servers.chain(peers).chain([&mut master.server.address]);
            all.filter(|address| address.host == host).for_each(|address| address.ip = ip);
        }
    }
}
