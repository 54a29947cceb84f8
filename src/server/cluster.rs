//! A node of a cluster: the driver of the core in `cluster`.
//!
//! *Duty:* the state ([`ClusterNode`]) and its beginning. `bus` carries messages and does what the core wants, `file`
//! keeps nodes.conf. *Does not know:* who fails, who votes, who owns what: that is decided in `cluster`.
//! *Invariant:* a server has it exactly with `cluster-enabled yes`. *Counterpart in C Redis:* `clusterInit`.

pub mod atomic_migration;
mod bus;
mod bus_stats;
mod bus_while_blocked;
pub mod commands;
mod file;
mod info;
mod keys;
mod pubsub;
mod route;
mod slot_stats;
mod voters;

use std::collections::BTreeMap;

pub use bus::BusLink;
use bus::SaveMode;
pub use route::{Redirect, is_redirect_error};

use super::Server;
use super::checks::SlowPathFlags;
use super::event_loop::Reactor;
use super::links::LinkId;
use super::pause::{PausePurpose, PauseScope};
use super::startup;
use crate::base::errors::reason;
use crate::base::millis::Millis;
use crate::call::ClientRef;
use crate::cluster::nodes::Link;
use crate::cluster::voters::Policy;
use crate::cluster::wire::Kind;
use crate::cluster::{Address, ClientAddress, Cluster, Facts, Host, Message, NodeId, Peer, Settings, To};
use crate::config::{ClusterVoters, Config};
use crate::net::Listener;
use crate::sys::clock::monotonic_ns;

pub struct ClusterNode {
    pub core: Cluster,
    /// The connections that this node has opened, and those that were opened to it.
    outgoing: BTreeMap<Peer, LinkId>,
    incoming: BTreeMap<u64, Incoming>,
    accepted: u64,
    listeners: Vec<(Listener, mio::Token)>,
    /// Where they listen, whatever has become of `port` since.
    bus_port: u16,
    file: file::ConfigFile,
    /// Messages by kind.
    pub sent: [u64; Kind::COUNT],
    pub received: [u64; Kind::COUNT],
    /// Links that were closed because too much waited on them.
    pub over_limit: u64,
    next_tick_us: u64,
    /// nodes.conf could not be brought to disk, and the core is asked nothing until it is there.
    waits_for_disk: bool,
    /// Something has changed that nodes.conf does not have yet; messages wait until it does.
    is_config_dirty: bool,
    held_back: Vec<(To, Box<Message>)>,
    /// Why the last write of nodes.conf failed.
    save_error: Option<String>,
    /// Whose orders this turn has answered.
    admin_clients: Vec<ClientRef>,
    dropping: Option<keys::Dropping>,
    /// With `cluster-slot-stats-enabled`.
    costs: Option<slot_stats::Costs>,
    /// For tests: messages of this kind are lost.
    dropped_kind: Option<usize>,
    /// The dataset is loaded from an existing AOF, so it is complete even if it is empty.
    loads_aof: bool,
    /// Whose replies tell of changes, and until when a majority had let this node make them.
    writers: Vec<ClientRef>,
    writes_leased_until: Option<Millis>,
}

/// A connection that another node has opened.
struct Incoming {
    link: LinkId,
    since: Millis,
    /// Who speaks on it, since he has said so.
    node: Option<NodeId>,
    remote: Host,
    local: Host,
}

/// A connection as CLUSTER LINKS tells it.
struct DescribedLink {
    direction: &'static str,
    node: NodeId,
    since: Millis,
    unsent: usize,
}

/// Between two looks of the core at the time.
const TICK_US: u64 = 100_000;
/// While replies wait for a majority.
const REVALIDATION_TICK_US: u64 = 10_000;

/// What the core is told of the directives.
pub fn settings(config: &Config) -> Settings {
    let announced = |own: u16, usual: u16| if own == 0 { usual } else { own };
    let base = base_port(config);
    let bus_port = announced(config.cluster_port, base.saturating_add(crate::cluster::BUS_PORT_OFFSET));
    let plain_port = announced(config.cluster_announce_port, config.port);
    let tls_port = announced(config.cluster_announce_tls_port, config.tls_port);
    let (port, secondary_port) = if config.tls_cluster { (tls_port, plain_port) } else { (plain_port, tls_port) };
    let host = |text: &str| Host::parse(text.as_bytes()).unwrap_or_default();
    Settings {
        node_timeout: i64::try_from(config.cluster_node_timeout).unwrap_or(i64::MAX / 8).min(i64::MAX / 8),
        validity_factor: i64::from(config.cluster_replica_validity_factor),
        replica_ping_ms: i64::from(config.repl_ping_replica_period) * 1000,
        no_failover: config.cluster_replica_no_failover,
        migration_barrier: config.cluster_migration_barrier as usize,
        allow_migration: config.cluster_allow_replica_migration,
        require_full_coverage: config.cluster_require_full_coverage,
        voters: match &config.cluster_voters {
            ClusterVoters::Auto => Policy::Auto,
            ClusterVoters::Masters => Policy::Masters,
            ClusterVoters::Nodes(nodes) => Policy::Explicit(nodes.clone()),
        },
        is_tls: config.tls_cluster,
        address: Address {
            host: host(&config.cluster_announce_ip),
            port,
            secondary_port,
            bus_port: announced(config.cluster_announce_bus_port, bus_port),
        },
        client_address: ClientAddress {
            ipv4: host(&config.cluster_announce_client_ipv4),
            ipv6: host(&config.cluster_announce_client_ipv6),
            port: config.cluster_announce_client_port,
            tls_port: config.cluster_announce_client_tls_port,
        },
        hostname: config.cluster_announce_hostname.clone().into_bytes(),
        human_name: Vec::new(),
    }
}

/// The port by which nodes know each other.
fn base_port(config: &Config) -> u16 {
    if config.tls_cluster { config.tls_port } else { config.port }
}

/// Where this node listens for others.
pub(super) fn bus_port(config: &Config) -> Result<u16, String> {
    let port = match config.cluster_port {
        0 => base_port(config).checked_add(crate::cluster::BUS_PORT_OFFSET),
        port => Some(port),
    };
    port.ok_or_else(|| {
        "Redis port number too high for cluster mode. Cluster bus port number equals port + 10000, which should be lower \
         than 65535. Set 'cluster-port', or a lower 'port'."
            .to_owned()
    })
}

impl Server {
    /// What kind of server this is, as INFO and HELLO say it.
    pub fn mode(&self) -> &'static str {
        match () {
            () if self.sentinel.is_some() => "sentinel",
            () if self.config.cluster_enabled => "cluster",
            () => "standalone",
        }
    }

    /// What would keep this node from joining its cluster, as far as looking tells.
    pub fn check_cluster_config(&self) -> Result<(), String> {
        if !self.config.cluster_enabled {
            return Ok(());
        }
        bus_port(&self.config)?;
        file::ConfigFile::check(&self.data_dir(), &self.config)
    }

    /// At a start: reads nodes.conf, or makes it, and listens for other nodes.
    pub fn join_cluster(&mut self) -> Result<(), String> {
        if !self.config.cluster_enabled {
            return Ok(());
        }
        let bus_port = bus_port(&self.config)?;
        let (now, seed) = (self.mono_ms(), self.ks.rng.next_u64());
        let (file, core) = file::ConfigFile::open(&self.data_dir(), &self.config, seed, now)?;
        let mut listeners = Vec::new();
        for mut listener in startup::open_tcp(&Config { port: bus_port, tls_port: 0, ..self.config.clone() })? {
            let token = bus::register_listener(&mut self.net, &mut listener, listeners.len());
            let token = token.map_err(|error| format!("Can't watch the cluster bus: {}", reason(&error)))?;
            listeners.push((listener, token));
        }
        self.cluster = Some(Box::new(ClusterNode {
            core,
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            accepted: 0,
            listeners,
            bus_port,
            file,
            sent: [0; Kind::COUNT],
            received: [0; Kind::COUNT],
            over_limit: 0,
            next_tick_us: 0,
            waits_for_disk: false,
            is_config_dirty: false,
            held_back: Vec::new(),
            save_error: None,
            admin_clients: Vec::new(),
            dropping: None,
            costs: None,
            dropped_kind: None,
            loads_aof: self.has_aof_to_load(),
            writers: Vec::new(),
            writes_leased_until: None,
        }));
        self.reset_slot_costs();
        self.install_cluster_restore();
        self.exec.set_flag(SlowPathFlags::CLUSTER, true);
        self.ks.settings.cluster = true;
        self.run_cluster_actions();
        // Whom it follows, nodes.conf knows.
        if let Some(node) = &self.cluster
            && let Some(master) = node.core.nodes().me().master.map(|master| node.core.nodes()[master].address)
            && !master.host.is_empty()
        {
            self.config.replicaof = Some(self.master_address(&node.core, &master));
        }
        Ok(())
    }

    /// The data set is loaded, or there is none.
    pub fn cluster_loaded(&mut self) -> Result<(), String> {
        let mut facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return Ok(()) };
        if node.core.nodes().me().is_master() && self.ks.dbs.iter().skip(1).any(|db| !db.is_empty()) {
            return Err("You can't have keys in a DB different than DB 0 when in Cluster mode. Exiting.".to_owned());
        }
        // Keys that have expired or that the AOF deletes were not lost.
        facts.has_keys |= node.loads_aof || self.persistence.rdb_last_load_keys_expired > 0;
        let filled = keys::filled_slots(&self.ks);
        node.core.loaded(&facts, &filled);
        self.run_cluster_actions();
        Ok(())
    }

    /// Before anybody hears of the first key, nodes.conf says that there are some.
    #[inline]
    pub(super) fn record_first_cluster_key(&mut self) {
        if self.cluster.as_ref().is_some_and(|node| !node.core.had_keys()) && !self.ks.dbs[0].is_empty() {
            self.update_cluster_data_state();
        }
    }

    /// What was just written or copied may decide who can take over, even if the master is gone before the next tick.
    pub(super) fn update_cluster_data_state(&mut self) {
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.core.update_data_state(&facts);
            self.run_cluster_actions();
        }
    }

    /// Why nobody may copy the data set of this node.
    pub fn cluster_refuses_sync(&self) -> bool {
        self.cluster.as_ref().is_some_and(|node| node.core.has_restarted_empty())
    }

    /// Part of a clean shutdown.
    pub(super) fn shut_down_cluster(&mut self) {
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.core.shut_down(&facts);
            self.run_cluster_actions();
            self.flush_cluster_config();
        }
    }

    /// Milliseconds that nobody sets back.
    pub(super) fn mono_ms(&self) -> Millis {
        Millis((self.clock.mono_us() / 1000) as i64)
    }

    pub fn cluster_facts(&self) -> Facts {
        let follow = self.replication.replica_state.as_ref();
        Facts {
            now: self.mono_ms(),
            wall: self.clock.now(),
            offset: self.complete_offset(),
            data_age: follow.and_then(|follow| follow.data_age(self.clock.steady())),
            is_loading: self.persistence.loading.is_some(),
            is_in_sync: follow.is_some_and(|follow| follow.is_up()),
            has_keys: !self.ks.dbs[0].is_empty(),
        }
    }

    /// What the directives say of this node is told at once, and not with the next look at the time.
    pub(super) fn announce_to_cluster(&mut self) {
        if let Some(node) = &mut self.cluster {
            node.next_tick_us = 0;
            self.tick_cluster();
        }
    }

    /// Part of each turn.
    pub(super) fn tick_cluster(&mut self) {
        let Some(node) = &self.cluster else { return };
        let (now_us, due_us) = (self.clock.mono_us(), node.next_tick_us);
        let (waits, is_unsaved) = (node.waits_for_disk, node.save_error.is_some());
        if node.dropping.is_some() {
            self.continue_dropping_keys();
        }
        if now_us < due_us {
            return;
        }
        let facts = self.cluster_facts();
        let mut settings = settings(&self.config);
        let mode = if waits { SaveMode::Durable } else { SaveMode::BestEffort };
        let is_stuck = is_unsaved && self.save_cluster_config(mode).is_err() && waits;
        if let Some(node) = &mut self.cluster {
            node.next_tick_us = now_us + TICK_US;
            if is_stuck {
                return;
            }
            if self.config.cluster_announce_bus_port == 0 {
                settings.address.bus_port = node.bus_port;
            }
            node.core.settings = settings;
            node.core.tick(&facts);
        }
        self.run_cluster_actions();
        self.finish_revalidation();
    }

    /// While something kept this node busy for long, a majority may have replaced it. Writes wait until one has answered.
    pub(super) fn revalidate_leadership(&mut self) {
        let now = self.mono_ms();
        let Some(node) = &mut self.cluster else { return };
        if let Some(until) = node.core.revalidating_until(now).filter(|_| !self.pause.is_on_for(PausePurpose::Majority))
        {
            node.next_tick_us = 0;
            self.pause_clients(PausePurpose::Majority, PauseScope::Writes, self.clock.steady().plus(until.since(now)));
        }
    }

    /// A turn begins, and what it does depends on what a majority has allowed until now.
    #[inline]
    pub(super) fn capture_lease_deadline(&mut self) {
        if self.replication.lease.is_on() {
            self.check_sentinel_lease();
        }
        let now = self.mono_ms();
        if let Some(node) = &mut self.cluster
            && node.core.nodes().me().owns_slots()
            && node.core.may_write(now)
        {
            node.writes_leased_until = node.core.state().writable_until;
        }
    }

    /// Whether what was done as a master may be told. If that has taken longer than a majority had allowed, replies wait
    /// until it answers again; if it does not, or this node was replaced, their connections end without them.
    #[inline]
    pub(super) fn check_lease_before_replies(&mut self) -> bool {
        let Some(node) = &mut self.cluster else {
            self.hold_writers();
            return true;
        };
        let Some(until) = node.writes_leased_until else { return true };
        if !node.writers.is_empty() {
            // The process may be stopped at any point. If that is before the look at the clock, the time is over; if it is
            // after it, replicas have what clients will hear of.
            self.write_to_replicas();
        }
        let Some(node) = &mut self.cluster else { return true };
        let now = Millis((monotonic_ns() / 1_000_000) as i64);
        let is_master = || node.core.nodes().me().owns_slots() && node.core.may_write(now);
        if node.writers.is_empty() || now < until || is_master() {
            node.writes_leased_until = None;
            node.writers.clear();
            return true;
        }
        self.hold_or_drop_write_replies(now)
    }

    #[cold]
    fn hold_or_drop_write_replies(&mut self, now: Millis) -> bool {
        let Some(node) = &mut self.cluster else { return true };
        if node.core.revalidating_until(now).is_some() {
            node.next_tick_us = node.next_tick_us.min(self.clock.mono_us() + REVALIDATION_TICK_US);
            return false;
        }
        node.writes_leased_until = None;
        let writers = std::mem::take(&mut node.writers);
        for writer in &writers {
            if self.clients.find(*writer).is_some() {
                self.clients.close_asap(writer.slot as usize);
            }
        }
        log::warn!(
            "This master was busy for so long that others may have replaced it. Connections that it would tell of changes \
             are closed: {}.",
            writers.len()
        );
        true
    }

    /// This client will hear of a change.
    pub(super) fn record_writer(&mut self, client: ClientRef) {
        if self.replication.lease.is_on() {
            self.record_leased_writer(client);
        }
        if let Some(node) = &mut self.cluster
            && node.writers.last() != Some(&client)
        {
            node.writers.push(client);
        }
    }

    pub(super) fn finish_revalidation(&mut self) {
        let now = self.mono_ms();
        let Some(node) = &self.cluster else { return };
        if self.pause.is_on_for(PausePurpose::Majority) && node.core.revalidating_until(now).is_none() {
            self.unpause_clients(PausePurpose::Majority);
        }
    }
}

impl ClusterNode {
    /// When the core looks at the time again, or there is more to do at once.
    pub fn due_us(&self) -> u64 {
        if self.dropping.as_ref().is_some_and(|dropping| dropping.can_continue) { 0 } else { self.next_tick_us }
    }

    /// Whether replies may leave in the middle of a turn: none tells of a change that a majority or the disk must back.
    pub(super) fn holds_no_reply(&self) -> bool {
        self.writers.is_empty() && self.admin_clients.is_empty() && !self.is_config_dirty
    }

    /// The sockets on which it listens, for a child that must not keep them.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = std::os::fd::RawFd> {
        self.listeners.iter().map(|(listener, _)| listener.fd())
    }

    /// Both directions, of nodes whose names are known.
    fn described_links(&self, links: &super::links::Links) -> Vec<DescribedLink> {
        let to = self.core.nodes().iter().filter_map(|(peer, node)| {
            let (link, Link::Up { since }) = (self.outgoing.get(&peer)?, node.link) else { return None };
            Some(DescribedLink { direction: "to", node: node.id, since, unsent: links.unsent(*link) })
        });
        let from = self.incoming.values().filter_map(|from| {
            let unsent = links.unsent(from.link);
            Some(DescribedLink { direction: "from", node: from.node?, since: from.since, unsent })
        });
        // Clients expect the two links of a node next to each other, the outgoing one first.
        let mut described: Vec<DescribedLink> = to.chain(from).collect();
        described.sort_by_key(|link| link.node);
        described
    }

    fn close_outgoing(&mut self, net: &mut Reactor, links: &mut super::links::Links, peer: Peer) {
        if let Some(link) = self.outgoing.remove(&peer) {
            links.close(net, link);
        }
    }
}
