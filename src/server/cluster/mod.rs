//! The driver of the cluster core, which connects the state machine in `cluster` to the server.
//!
//! This module holds the state (`ClusterNode`) and handles startup, ticks and write leases. `bus` carries messages and
//! executes the core's actions, and `save`, `file` and `backup` maintain nodes.conf.
//!
//! Invariant: a server has a `ClusterNode` if and only if `cluster-enabled` is set and it is not a sentinel.
//!
//! Counterpart in C Redis: `clusterInit`.

mod backup;
mod bus;
mod bus_stats;
mod bus_while_blocked;
pub(crate) mod commands;
mod file;
mod hostname_probes;
mod info;
mod keys;
mod pairing;
mod position;
mod pubsub;
mod route;
mod save;
pub(crate) mod scan;
pub(crate) mod secret;
mod setslot;
pub(crate) mod shutdown_failover;
pub(crate) mod slot_migration;
pub(crate) mod slot_records;
mod slot_stats;
mod voters;

use std::cell::OnceCell;
use std::collections::BTreeMap;

pub use bus::BusLink;
pub use route::{Redirect, is_redirect_error};

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_coordination::cluster::data::LoadedFiles;
use redstart_coordination::cluster::nodes::Link;
use redstart_coordination::cluster::voters::Policy;
use redstart_coordination::cluster::wire::Kind;
use redstart_coordination::cluster::{Address, ClientAddress, Cluster, Facts, Host, NodeId, Peer, Settings};
use redstart_coordination::repl::freshness::DataSource;
use redstart_os::net::Listener;
use redstart_os::sys::clock::monotonic_ns;
use redstart_store::call::ClientRef;
use redstart_store::config::{ClusterVoters, Config};

use super::Server;
use super::exec::checks::SlowPathFlags;
use super::exec::pause::{PausePurpose, PauseScope};
use super::runtime::event_loop::Reactor;
use super::runtime::links::LinkId;
use super::startup;

pub struct ClusterNode {
    pub core: Cluster,
    pub(crate) secret: secret::BusSecret,
    pairings: pairing::Pairings,
    probes: hostname_probes::HostnameProbes,
    /// The outgoing bus links by peer. The next field holds the incoming links by id.
    outgoing: BTreeMap<Peer, LinkId>,
    incoming: BTreeMap<u64, Incoming>,
    accepted: u64,
    listeners: Vec<(Listener, mio::Token)>,
    /// The port that the cluster bus listeners are bound to. It is unaffected by later changes of `port`.
    bus_port: u16,
    file: file::ConfigFile,
    position: position::PositionFile,
    /// Numbers of cluster bus messages sent and received, by message type.
    pub sent: [u64; Kind::COUNT],
    pub received: [u64; Kind::COUNT],
    /// The number of links closed for exceeding `cluster-link-sendbuf-limit`.
    over_limit: u64,
    next_tick_us: u64,
    save_state: save::SaveState,
    file_state: save::FileState,
    failure_flags: save::FailureFlags,
    /// Clients whose admin commands were executed in this event loop iteration, and whose replies depend on the pending
    /// write of nodes.conf.
    admin_clients: Vec<ClientRef>,
    /// Clients whose replies to CLUSTER SETSLOT wait until the replicas know of this master's new slots.
    slot_clients: Vec<ClientRef>,
    dropping: Option<keys::Dropping>,
    transfers: slot_migration::Transfers,
    /// Per-slot statistics, if `cluster-slot-stats-enabled` is set.
    costs: Option<slot_stats::Costs>,
    /// The hash tags for CLUSTERSCAN cursors, computed on first use.
    slot_tags: OnceCell<scan::SlotTags>,
    /// For tests: the type of the incoming bus messages to drop (DEBUG DROP-CLUSTER-PACKET-FILTER). -1 drops none, and
    /// -2 all.
    drop_filter: i64,
    /// Clients with unsent replies to write commands. `writes_leased_until` is the expiry of this master's write lease
    /// at the time those commands ran.
    writers: Vec<ClientRef>,
    writes_leased_until: Option<Millis>,
}

/// A cluster bus connection that another node has opened.
struct Incoming {
    link: LinkId,
    /// Wall-clock time.
    created: Millis,
    /// The id of the remote node, known from its first message.
    node: Option<NodeId>,
    remote: Host,
    local: Host,
}

/// A link as CLUSTER LINKS reports it.
struct DescribedLink {
    direction: &'static str,
    node: NodeId,
    created: Millis,
    unsent: usize,
}

/// The interval between timer ticks of the cluster state machine.
const TICK_US: u64 = 100_000;
/// The shorter cluster tick interval that applies while replies wait for this master's write lease to be renewed.
const REVALIDATION_TICK_US: u64 = 10_000;

/// Builds the settings of the cluster state machine from the server configuration.
pub fn settings(config: &Config) -> Settings {
    let announced = |own: u16, usual: u16| if own == 0 { usual } else { own };
    let base = base_port(config);
    let bus_port = announced(config.cluster_port, base.saturating_add(redstart_coordination::cluster::BUS_PORT_OFFSET));
    let plain_port = announced(config.cluster_announce_port, config.port);
    let tls_port = announced(config.cluster_announce_tls_port, config.tls_port);
    let (port, secondary_port) = if config.tls_cluster { (tls_port, plain_port) } else { (plain_port, tls_port) };
    let host = |text: &str| Host::parse(text.as_bytes()).unwrap_or_default();
    Settings {
        node_timeout: i64::try_from(config.cluster_node_timeout).unwrap_or(i64::MAX / 8).min(i64::MAX / 8),
        ping_interval: i64::try_from(config.cluster_ping_interval).ok().filter(|interval| *interval > 0),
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
        has_ack_group: config.min_replicas_to_ack > 0,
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

/// Returns the client port that identifies this node to its peers: the TLS port if `tls-cluster` is set, otherwise the
/// plain port.
fn base_port(config: &Config) -> u16 {
    if config.tls_cluster { config.tls_port } else { config.port }
}

/// Returns the port on which this node listens for other nodes.
pub(super) fn bus_port(config: &Config) -> Result<u16, String> {
    let port = match config.cluster_port {
        0 => base_port(config).checked_add(redstart_coordination::cluster::BUS_PORT_OFFSET),
        port => Some(port),
    };
    port.ok_or_else(|| {
        "Redis port number too high for cluster mode. Cluster bus port number equals port + 10000, which should be lower \
         than 65535. Set 'cluster-port', or a lower 'port'."
            .to_owned()
    })
}

impl Server {
    /// Returns the server mode, as reported by INFO and HELLO.
    pub fn mode(&self) -> &'static str {
        match () {
            () if self.sentinel.is_some() => "sentinel",
            () if self.config.cluster_enabled => "cluster",
            () => "standalone",
        }
    }

    /// Loads or creates nodes.conf and starts listening on the bus port. Called at startup.
    pub(crate) fn join_cluster(&mut self) -> Result<(), String> {
        if !self.config.cluster_enabled {
            return Ok(());
        }
        let bus_port = bus_port(&self.config)?;
        let (facts, seed) = (self.cluster_facts(), self.ks.rng.next_u64());
        let (file, core) = file::ConfigFile::open(&self.config, seed, &facts)?;
        let mut listeners = Vec::new();
        for mut listener in startup::open_tcp(&Config { port: bus_port, tls_port: 0, ..self.config.clone() })? {
            let token = bus::register_listener(&mut self.net, &mut listener, listeners.len());
            let token = token.map_err(|error| {
                format!("Can't register the cluster bus listener with the event loop: {}", reason(&error))
            })?;
            listeners.push((listener, token));
        }
        self.cluster = Some(Box::new(ClusterNode {
            core,
            secret: secret::BusSecret::new(&self.config)?,
            pairings: Default::default(),
            probes: Default::default(),
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            accepted: 0,
            listeners,
            bus_port,
            position: position::PositionFile::new(file.position_path()),
            file,
            sent: [0; Kind::COUNT],
            received: [0; Kind::COUNT],
            over_limit: 0,
            next_tick_us: 0,
            save_state: Default::default(),
            file_state: Default::default(),
            failure_flags: Default::default(),
            admin_clients: Vec::new(),
            slot_clients: Vec::new(),
            dropping: None,
            transfers: slot_migration::Transfers::default(),
            costs: None,
            slot_tags: OnceCell::new(),
            drop_filter: -1,
            writers: Vec::new(),
            writes_leased_until: None,
        }));
        self.refresh_bus_access();
        self.reset_slot_costs();
        bus_while_blocked::install_restore(&mut self.registry);
        self.exec.set_flag(SlowPathFlags::CLUSTER, true);
        self.ks.settings.cluster = true;
        self.run_cluster_actions();
        // In cluster mode the master's address comes from nodes.conf.
        if let Some(node) = &self.cluster
            && let Some(master) = node.core.nodes().me().master.map(|master| node.core.nodes()[master].address)
            && !master.host.is_empty()
        {
            self.config.replicaof = Some(bus::master_address(&self.config, &node.core, &master));
        }
        Ok(())
    }

    /// Notifies the cluster state machine that the dataset has been loaded at startup. Also called if there was nothing
    /// to load.
    pub(crate) fn cluster_loaded(&mut self) -> Result<(), String> {
        let (mut facts, filled) = (self.cluster_facts(), keys::slots_to_keep(self));
        let Some(node) = &mut self.cluster else { return Ok(()) };
        if node.core.nodes().me().is_master() {
            keys::check_databases(&self.ks)?;
        }
        let freshness = node.assess_files(&self.bio, &self.replication, &self.persistence);
        let mut files = LoadedFiles::new(&freshness, self.replication.slot_records.snapshot_covers_shard(&node.core));
        // After a crash, only a snapshot that this server has not written is exempt from `loaded_after_crash`.
        files.is_deliberate |= self.persistence.source == DataSource::Snapshot
            && self.persistence.evidence.shutdown_record.is_none()
            && self.persistence.loaded_after_crash.is_none();
        // Use the offset of the files, because deleting expired keys has advanced the current one.
        facts.offset = files.offset;
        self.replication.group.core().into_iter().for_each(|group| node.core.read_group(group, None));
        let mut lost = self.replication.slot_records.lost_since_snapshot(&node.core, self.persistence.source);
        lost.subtract(&node.core.recorded_slots().unwrap_or_default());
        node.core.describe_files(files, lost.iter().filter(|slot| filled.has(*slot)).collect());
        node.core.loaded(&facts, &filled);
        self.refresh_hide_expired();
        self.run_cluster_actions();
        self.clock.refresh();
        Ok(())
    }

    /// Records in nodes.conf that this node has keys, before the first write is acknowledged or replicated.
    #[inline]
    pub(super) fn record_first_cluster_key(&mut self) {
        if self.cluster.as_ref().is_some_and(|node| !node.core.had_keys()) && self.ks.total_keys() > 0 {
            self.update_cluster_data_state();
        }
    }

    /// Reports to the cluster state machine, before the next tick, whether this node has keys and is in sync. Failover
    /// uses both to choose a replica, and the master may fail before that tick.
    pub(super) fn update_cluster_data_state(&mut self) {
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.core.update_data_state(&facts);
            self.run_cluster_actions();
        }
    }

    /// Returns true if replicas must not sync from this node, because it has restarted and they may have newer data.
    pub(crate) fn cluster_refuses_sync(&self) -> bool {
        self.cluster.as_ref().is_some_and(|node| node.core.may_have_old_data())
    }

    /// Notifies the cluster state machine of a clean shutdown, writes nodes.conf if needed, and sends pending messages.
    /// Without `keeps_data`, a master returns with less data than any replica has, so a failover must not wait for it.
    pub(super) fn shut_down_cluster(&mut self, keeps_data: bool) {
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.secret.save_own_secret(&node.file.key_path());
            // Announce the offset before the final save, which may take longer than the node timeout.
            if keeps_data {
                let last_write = self.replication.backlog.offset_before_messages();
                let (equal_id, offset) = self.replication.ids.final_position(last_write);
                node.core.announce_final_offset(&facts, offset, equal_id);
            }
            node.core.shut_down(&facts);
            self.run_cluster_actions();
            self.flush_cluster_config();
            self.links.flush_all();
        }
    }

    /// Tells the other nodes at once that the offset announced by `shut_down_cluster` is not on disk.
    pub(crate) fn withdraw_final_offset_from_cluster(&mut self) {
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.core.withdraw_final_offset(&facts);
            self.run_cluster_actions();
            self.links.flush_all();
        }
    }

    pub(crate) fn cluster_facts(&self) -> Facts {
        let follow = self.replication.replica_state.as_ref();
        // A replica that has flushed its data for a full sync keeps its old offset until the load succeeds.
        let is_flushed = follow.is_some() && !self.replication.backlog.is_active();
        Facts {
            now: self.clock.mono_ms(),
            wall: self.clock.aligned_wall(),
            offset: if is_flushed { 0 } else { self.replication.complete_offset() },
            data_age: follow.and_then(|follow| follow.data_age(self.clock.steady())),
            is_loading: self.persistence.loading.is_some(),
            is_in_sync: follow.is_some_and(|follow| follow.is_up()),
            has_keys: self.ks.total_keys() > 0,
            has_skipped_command: self.replication.complete_offset() < self.replication.backlog.offset(),
        }
    }

    /// Runs a cluster timer tick at once, so that changed `cluster-announce-*` settings reach the other nodes without
    /// delay.
    pub(super) fn announce_to_cluster(&mut self) {
        if let Some(node) = &mut self.cluster {
            node.next_tick_us = 0;
            self.tick_cluster();
        }
    }

    /// Deletes keys of slots that this node has lost, and runs the cluster timer tick if it is due. Called in every
    /// event loop iteration.
    pub(super) fn tick_cluster(&mut self) {
        let Some(node) = &self.cluster else { return };
        let (now_us, due_us) = (self.clock.mono_us(), node.next_tick_us);
        let is_syncing = node.file.is_syncing();
        if node.dropping.is_some() {
            self.continue_dropping_keys();
        }
        if is_syncing {
            self.poll_cluster_sync();
        }
        if now_us < due_us {
            return;
        }
        let facts = self.cluster_facts();
        let mut settings = settings(&self.config);
        self.tick_cluster_save();
        self.tick_pairings(now_us);
        if let Some(node) = &mut self.cluster {
            node.next_tick_us = now_us + TICK_US;
            node.limit_handshakes(&mut self.net, &mut self.links, now_us);
            if node.waits_for_disk() {
                return;
            }
            if self.config.cluster_announce_bus_port == 0 {
                settings.address.bus_port = node.bus_port;
            }
            node.core.settings = settings;
            node.core.tick(&facts);
            node.end_plain_links_if_closed(&mut self.links);
        }
        self.refresh_hide_expired();
        self.run_cluster_actions();
        self.finish_revalidation();
        self.connect_to_confirmed_master();
    }

    /// If this master's write lease has expired, pauses writes until a majority of the voting nodes renews it. After a
    /// stall, the other nodes may have replaced this master.
    pub(super) fn revalidate_leadership(&mut self) {
        let now = self.clock.mono_ms();
        let Some(node) = &mut self.cluster else { return };
        // The lease may have been granted since this event loop iteration began.
        if node.writes_leased_until.is_none() {
            node.capture_lease_deadline(now);
        }
        if let Some(until) = node.core.revalidating_until(now).filter(|_| !self.pause.is_on_for(PausePurpose::Majority))
        {
            node.next_tick_us = 0;
            self.pause_clients(PausePurpose::Majority, PauseScope::Writes, self.clock.steady().plus(until.since(now)));
        }
    }

    /// Records when this master's current write lease expires, so that it can be checked before the writes of this
    /// event loop iteration are acknowledged.
    #[inline]
    pub(super) fn capture_lease_deadline(&mut self) {
        if self.replication.lease.is_on() {
            self.check_sentinel_lease();
        }
        let now = self.clock.mono_ms();
        if let Some(node) = &mut self.cluster {
            node.capture_lease_deadline(now);
        }
    }

    /// Returns true if pending replies may be sent.
    ///
    /// If this master's write lease expired while write commands were running, the replies wait until a majority of the
    /// voting nodes renews it. If the lease is not renewed, or this master was replaced, the clients that wrote are
    /// disconnected without a reply.
    #[inline]
    pub(super) fn check_lease_before_replies(&mut self) -> bool {
        let Some(node) = &mut self.cluster else {
            self.hold_writers();
            return true;
        };
        let Some(until) = node.writes_leased_until else { return true };
        if !node.writers.is_empty() {
            // Write to the replicas before checking the write lease against the clock, because the process may stall at
            // any point. After a stall before the check, the lease is seen as expired. After a stall following the
            // check, the writes to be acknowledged have already been sent to the replicas.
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
        self.drop_write_replies();
        true
    }

    /// Like `check_lease_before_replies`, for replies that are sent before the event loop iteration ends. The deadline
    /// stays, because later writes of this iteration need it.
    pub(crate) fn check_lease_before_early_replies(&mut self) -> bool {
        // Send the replication stream first, so that replicas are sent a write before it is acknowledged.
        self.replication.schedule_replica_writes(&mut self.clients);
        self.write_to_replicas();
        let Some(until) = self.cluster.as_ref().map(|node| node.writes_leased_until) else {
            self.hold_writers_early();
            return true;
        };
        let may_reply = self.check_lease_before_replies();
        self.cluster.iter_mut().for_each(|node| node.writes_leased_until = until);
        may_reply
    }

    /// Disconnects the clients whose writes must not be acknowledged.
    pub(crate) fn drop_write_replies(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let writers = std::mem::take(&mut node.writers);
        for writer in &writers {
            if self.clients.find(*writer).is_some() {
                self.clients.close_asap(writer.index);
            }
        }
        log::warn!(
            "This master was blocked long enough for a failover to have happened. Closed {} client \
             connections with unacknowledged writes; those writes may be lost.",
            writers.len()
        );
    }

    /// Records that this client has a pending reply to a write, which may be sent only while this master's write lease
    /// is valid.
    pub(super) fn record_writer(&mut self, client: ClientRef) {
        if self.replication.lease.is_on() {
            self.replication.lease.record_writer(client);
        }
        if let Some(node) = &mut self.cluster
            && node.writers.last() != Some(&client)
        {
            node.writers.push(client);
        }
    }

    pub(super) fn finish_revalidation(&mut self) {
        let now = self.clock.mono_ms();
        let Some(node) = &self.cluster else { return };
        if self.pause.is_on_for(PausePurpose::Majority) && node.core.revalidating_until(now).is_none() {
            self.unpause_clients(PausePurpose::Majority);
        }
    }
}

impl ClusterNode {
    #[inline]
    fn capture_lease_deadline(&mut self, now: Millis) {
        if self.core.nodes().me().owns_slots() && self.core.may_write(now) {
            self.writes_leased_until = self.core.state().writable_until;
        }
    }

    /// Returns the time of the next cluster timer tick, or an earlier time if keys can be deleted or migrated by then.
    pub(crate) fn due_us(&self, now_us: u64) -> u64 {
        let can_drop = self.dropping.as_ref().is_some_and(|dropping| dropping.can_continue);
        if can_drop { 0 } else { self.next_tick_us.min(self.transfers.due_us(now_us)) }
    }

    /// Returns the listening sockets, which a forked child must close.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = std::os::fd::RawFd> {
        self.listeners.iter().map(|(listener, _)| listener.fd())
    }

    /// Returns the outgoing and incoming links of nodes whose ids are known.
    fn described_links(&self, links: &super::runtime::links::Links) -> Vec<DescribedLink> {
        let to = self.core.nodes().iter().filter_map(|(peer, node)| {
            let (link, Link::Up { created, .. }) = (self.outgoing.get(&peer)?, node.link) else { return None };
            Some(DescribedLink { direction: "to", node: node.id, created, unsent: links.unsent(*link) })
        });
        let from = self.incoming.values().filter_map(|from| {
            let unsent = links.unsent(from.link);
            Some(DescribedLink { direction: "from", node: from.node?, created: from.created, unsent })
        });
        // Clients expect the two links of a node next to each other, the outgoing one first.
        let mut described: Vec<DescribedLink> = to.chain(from).collect();
        described.sort_by_key(|link| link.node);
        described
    }

    fn close_outgoing(&mut self, net: &mut Reactor, links: &mut super::runtime::links::Links, peer: Peer) {
        self.pairings.cancel(net, links, peer);
        if let Some(link) = self.outgoing.remove(&peer) {
            links.close(net, link);
        }
    }
}

/// Checks the bus port and nodes.conf for errors that would prevent startup, without changing anything.
pub(crate) fn check_cluster_config(config: &Config) -> Result<(), String> {
    if !config.cluster_enabled {
        return Ok(());
    }
    bus_port(config)?;
    file::ConfigFile::check(&config.data_dir(), config)
}
