//! The cluster bus: connections, message I/O, and execution of the core's actions.
//!
//! The actions are executed in order after each input. Only those that change the dataset or the role are deferred while
//! an execution unit is open. A message that depends on nodes.conf is not sent until the file is written. If a required
//! write fails, the remaining actions wait, and the node may be failed over.
//!
//! Invariant: the core receives no message while the node waits for its disk.
//!
//! Counterpart in C Redis: `clusterReadHandler`, `clusterLinkConnectHandler`, `clusterBeforeSleep`.

use std::io;
use std::net::SocketAddr;

use redstart_base::errors::reason;
use redstart_coordination::cluster::core::Level;
use redstart_coordination::cluster::wire::Body;
use redstart_coordination::cluster::{Action, Address, Cluster, Host, Message, Peer, To, Via, wire};
use redstart_os::net::tls::{self, Connector, pairing};
use redstart_os::net::{Listener, Stream};
use redstart_store::config::{Config, MasterAddr};

use crate::cluster::keys::slots_to_keep;
use crate::cluster::save::FileState;
use crate::cluster::{ClusterNode, Incoming, secret, slot_migration};
use crate::exec::execution_unit::Deferred;
use crate::exec::pause::{PausePurpose, PauseScope};
use crate::replication::group::cluster::ELECTION_PAUSE_MS;
use crate::runtime::event_loop::{Reactor, Route};
use crate::runtime::links::{BATCH_BYTES, Event, LinkId, Links, Owner, Target};
use crate::{Server, modules};

/// Identifies a cluster bus connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusLink {
    /// The link that this node opened to a peer.
    Outgoing(Peer),
    /// The accepted link with this id.
    Incoming(u64),
}

/// Where an outgoing connection to a node goes.
#[derive(Clone, Copy)]
pub(super) enum Destination {
    Address(Address),
    Hostname,
    /// The host name, without replacing the node's outgoing link yet.
    HostnameProbe,
}

/// The maximum accepted size of a cluster bus message. A Pub/Sub message can be as large as a value.
const MESSAGE_MAX: usize = 1 << 30;
/// The argument of DEBUG DROP-CLUSTER-PACKET-FILTER that matches every message, as in Valkey.
const DROP_ALL: i64 = -2;
/// An accepted link is probed after twice the node timeout without traffic, but not before this many seconds.
const MIN_KEEPALIVE_S: u64 = 3;

pub(super) fn register_listener(net: &mut Reactor, listener: &mut Listener, index: usize) -> io::Result<mio::Token> {
    net.add(listener, Route::BusListener(index as u32))
}

pub(super) fn host_of(address: Option<SocketAddr>) -> Host {
    let ip = address.map(|address| address.ip().to_canonical().to_string()).unwrap_or_default();
    Host::parse(ip.as_bytes()).unwrap_or_default()
}

impl ClusterNode {
    pub(crate) fn listener_count(&self) -> usize {
        self.listeners.len()
    }
}

/// Queues a message until nodes.conf is written. A broadcast PONG replaces an earlier one to the same peers.
fn hold_back(held_back: &mut Vec<(To, Box<Message>)>, to: To, message: Box<Message>) {
    let is_broadcast = |to: &To, message: &Message| matches!((to, &message.body), (To::Peers(_), Body::Pong(_)));
    if is_broadcast(&to, &message) {
        held_back.retain(|(before, queued)| *before != to || !is_broadcast(before, queued));
    }
    held_back.push((to, message));
}

/// Returns the address to which a replica connects. `tls-replication` selects the port, whether or not the bus uses
/// TLS.
pub(super) fn master_address(config: &Config, core: &Cluster, address: &Address) -> MasterAddr {
    MasterAddr { host: address.host.to_string(), port: core.port_of(address, config.tls_replication) }
}

impl Server {
    /// Accepts all pending bus connections on a listener.
    pub(crate) fn accept_nodes(&mut self, index: usize) {
        let created = self.clock.now();
        let Some(node) = &mut self.cluster else { return };
        while let Some((listener, _)) = node.listeners.get(index) {
            match listener.accept() {
                Ok(Some(stream)) => {
                    // The other node replaces a link that is silently lost. Only TCP keepalive closes this end of it.
                    let idle_s = (self.config.cluster_node_timeout / 500).clamp(MIN_KEEPALIVE_S, u32::MAX.into());
                    _ = stream.set_client_options(idle_s as u32);
                    let stream = match self.tls.bus_acceptor.as_ref().or(node.secret.required_acceptor()) {
                        None => stream,
                        Some(acceptor) => match stream.accept_tls(acceptor) {
                            Ok(stream) => stream,
                            Err(error) => {
                                log::warn!("Error accepting cluster node: {}", reason(&error));
                                continue;
                            }
                        },
                    };
                    let (remote, local) = (host_of(stream.peer()), host_of(stream.local()));
                    node.accepted += 1;
                    let owner = Owner::Bus(BusLink::Incoming(node.accepted));
                    match self.links.adopt(&mut self.net, owner, stream) {
                        Ok(link) => {
                            node.incoming.insert(node.accepted, Incoming { link, created, node: None, remote, local });
                            node.begin_handshake(&mut self.links, link, self.clock.mono_us());
                            node.limit_handshakes(&mut self.net, &mut self.links, self.clock.mono_us());
                        }
                        Err(error) => log::warn!("Error accepting cluster node: {}", reason(&error)),
                    }
                }
                Ok(None) => return,
                Err(error) => {
                    // The kernel reports no further event for the connections that are already waiting.
                    self.event_loop.accept_again = true;
                    return log::warn!("Error accepting cluster node: {}", reason(&error));
                }
            }
        }
    }

    pub(crate) fn on_bus_link(&mut self, link: LinkId, end: BusLink, event: Event) {
        if self.cluster.as_ref().is_some_and(|node| node.pairings.has(link)) {
            return self.on_pairing_event(link, event);
        }
        if let (Some(node), Event::Failed { error, .. } | Event::Closed(Some(error))) = (&mut self.cluster, &event)
            && node.on_secret_error(end, error, matches!(event, Event::Closed(_)), self.clock.mono_us())
        {
            return self.on_bus_link_change(link, end, false);
        }
        match event {
            Event::Input(_) => self.read_bus(link, end),
            Event::Up => self.on_bus_link_change(link, end, true),
            Event::Failed { error, .. } => {
                self.log_bus_connect_failure(end, &reason(&error));
                let is_main_link = |node: &ClusterNode, peer| node.outgoing.get(peer) == Some(&link);
                let is_refused = error.kind() == std::io::ErrorKind::ConnectionRefused
                    && matches!((&self.cluster, &end), (Some(node), BusLink::Outgoing(peer)) if is_main_link(node, peer));
                self.on_bus_link_change(link, end, false);
                if is_refused && let (Some(node), BusLink::Outgoing(peer)) = (&mut self.cluster, end) {
                    node.core.on_connection_refused(peer);
                }
            }
            Event::Closed(_) => self.on_bus_link_change(link, end, false),
        }
    }

    fn log_bus_connect_failure(&self, end: BusLink, why: &str) {
        let (Some(node), BusLink::Outgoing(peer)) = (&self.cluster, end) else { return };
        let Some(other) = node.core.nodes().get(peer) else { return };
        let address = &other.address;
        // Log the failed connection for an administrator who has just sent CLUSTER MEET. Failures to reach known nodes
        // show up in the cluster state instead.
        if other.is_in_handshake() {
            log::warn!("Connection with Node {} at {}:{} failed: {why}", other.id, address.host, address.bus_port);
        } else {
            log::debug!("Connection with Node {} at {}:{} failed: {why}", other.id, address.host, address.bus_port);
        }
    }

    fn on_bus_link_change(&mut self, link: LinkId, end: BusLink, is_up: bool) {
        let facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return };
        let remote = self.links.ends(link).map(|(remote, _)| host_of(Some(SocketAddr::new(remote, 0))));
        if let BusLink::Outgoing(peer) = end
            && node.probes.remove(peer, link)
        {
            if !remote.is_some_and(|host| node.core.adopt_probe(&facts, peer, host)) {
                return self.links.close(&mut self.net, link);
            }
            node.close_outgoing(&mut self.net, &mut self.links, peer);
            node.outgoing.insert(peer, link);
        }
        match end {
            BusLink::Incoming(number) if !is_up => drop(node.incoming.remove(&number)),
            BusLink::Incoming(_) => {}
            BusLink::Outgoing(peer) if node.outgoing.get(&peer) == Some(&link) => {
                if !is_up {
                    node.outgoing.remove(&peer);
                } else if let Some(host) = remote {
                    node.core.on_resolved(peer, host);
                }
                node.core.on_link(&facts, peer, is_up);
                self.run_cluster_actions();
            }
            BusLink::Outgoing(_) => {}
        }
    }

    /// Passes an incoming link on if it is for pairing or for queries, and closes it if it should have paired. Returns
    /// false if it carries bus messages.
    fn divert_incoming(&mut self, link: LinkId, end: BusLink) -> bool {
        let (input, now_us) = (self.links.input(link), self.clock.mono_us());
        let Some(node) = self.cluster.as_mut().filter(|_| input.len() >= pairing::SIGNATURE.len()) else { return true };
        if input.starts_with(pairing::SIGNATURE) {
            node.begin_pairing(&mut self.links, (link, end), None, now_us);
            self.on_pairing_event(link, Event::Input(0));
            return true;
        }
        if node.must_pair(&self.links, link) {
            node.log_failed_handshake(end, secret::NOT_PAIRED, now_us);
            self.links.close(&mut self.net, link);
        } else if input.starts_with(modules::SIGNATURE) {
            self.links.take(link, modules::SIGNATURE.len());
            self.links.transfer(link, Owner::Modules);
        } else {
            return false;
        }
        self.on_bus_link_change(link, end, false);
        true
    }

    /// Processes all complete messages in the link's input buffer.
    fn read_bus(&mut self, link: LinkId, end: BusLink) {
        loop {
            if matches!(end, BusLink::Incoming(_)) && self.divert_incoming(link, end) {
                return;
            }
            let input = self.links.input(link);
            let message = match wire::length(input) {
                Ok(Some(length)) if length <= MESSAGE_MAX && input.len() >= length => {
                    Message::parse(&input[..length]).map(|message| (message, length))
                }
                Ok(Some(length)) if length > MESSAGE_MAX => Err(wire::WireError::Length),
                Ok(_) => return,
                Err(error) => Err(error),
            };
            match message {
                Ok((message, length)) => {
                    self.links.take(link, length);
                    if !self.handle_bus_message(link, end, &message) {
                        return;
                    }
                }
                Err(error @ wire::WireError::UnknownType(_)) => {
                    let length = wire::length(input).ok().flatten().expect("the length was already validated");
                    log::warn!("Ignoring a cluster bus message: {error}.");
                    self.links.take(link, length);
                }
                Err(error) => {
                    let kind =
                        input.get(12..14).map_or(usize::MAX, |kind| usize::from(kind[0]) << 8 | usize::from(kind[1]));
                    if let Some(count) = self.cluster.as_mut().and_then(|node| node.received.get_mut(kind)) {
                        *count += 1;
                    }
                    match &mut self.cluster {
                        Some(node) if input.first() == Some(&tls::HANDSHAKE) => {
                            node.log_failed_handshake(end, secret::UNEXPECTED_TLS, self.clock.mono_us());
                        }
                        _ => log::warn!("Invalid message on the cluster bus: {error}. Closing the connection."),
                    }
                    self.links.close(&mut self.net, link);
                    return self.on_bus_link_change(link, end, false);
                }
            }
        }
    }

    /// Passes a bus message to the cluster state machine. Returns false if the link has been closed.
    fn handle_bus_message(&mut self, link: LinkId, end: BusLink, message: &Message) -> bool {
        let is_outside_unit = self.between_units().is_some();
        if is_outside_unit {
            // A slow command or fsync may have come first. With the time from before it, a lease that this node grants
            // would seem to begin before its request was sent, and so would expire too early.
            self.clock.refresh();
        }
        let facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return false };
        if node.waits_for_disk() || [DROP_ALL, message.body.kind().index() as i64].contains(&node.drop_filter) {
            return true;
        }
        // A PONG would tell the other nodes that the shutdown has failed, and they would discard the final offset.
        if self.event_loop.exit.is_some() {
            return true;
        }
        if !is_outside_unit && matches!(message.body, Body::ManualFailover) {
            // The replica would catch up only to this master's current replication offset, which does not include the
            // writes of the running script yet.
            log::warn!(
                "Ignoring a manual failover request because a script is running. Retry it when the script has \
                 finished."
            );
            return true;
        }
        let via = match end {
            BusLink::Outgoing(peer) => Via::Outgoing(peer),
            BusLink::Incoming(number) => match node.incoming.get_mut(&number) {
                Some(from) => {
                    from.node = Some(message.sender);
                    Via::Incoming { link: number, remote: from.remote, local: from.local }
                }
                None => return false,
            },
        };
        let is_tls = self.links.established(link).is_some_and(Stream::is_tls);
        let key = node.key_of(&self.links, link);
        if let Err(refusal) = node.core.admit(via, message, is_tls) {
            node.log_refusal(end, refusal, self.clock.mono_us());
            self.links.close(&mut self.net, link);
            self.on_bus_link_change(link, end, false);
            return false;
        }
        node.end_plain_links_if_closed(&mut self.links);
        node.received[message.body.kind().index()] += 1;
        debug_assert!(!node.waits_for_disk());
        node.core.on_message(&facts, via, message);
        node.confirm_sender(is_tls, key, via, message);
        // The outgoing link may have been opened before the sender had a key.
        let protected_sender = key.and_then(|_| node.core.nodes().find(message.sender));
        self.run_cluster_actions();
        protected_sender.into_iter().for_each(|sender| self.replace_plain_link(sender));
        self.finish_revalidation();
        let Some(node) = &self.cluster else { return false };
        match end {
            BusLink::Outgoing(peer) => node.outgoing.get(&peer) == Some(&link),
            BusLink::Incoming(number) => node.incoming.contains_key(&number),
        }
    }

    /// Executes the I/O actions that the cluster state machine has queued.
    pub fn run_cluster_actions(&mut self) {
        if self.cluster.as_ref().is_some_and(|node| node.waits_for_disk()) {
            return;
        }
        loop {
            let Some(node) = &mut self.cluster else { return };
            let Some(action) = node.core.take_action() else { return slot_migration::run_steps(self) };
            // Flush queued messages before a link is opened or closed, so that they go out on the intended link.
            if matches!(action, Action::Connect(..) | Action::ConnectByName(_) | Action::Disconnect(_)) {
                self.flush_cluster_config();
            }
            let Some(node) = &mut self.cluster else { return };
            match action {
                Action::Connect(peer, address) => self.connect_node(peer, Destination::Address(address)),
                Action::ConnectByName(peer) => self.connect_node(peer, Destination::Hostname),
                Action::ProbeHostname(peer) => self.connect_node(peer, Destination::HostnameProbe),
                Action::Disconnect(peer) => node.close_outgoing(&mut self.net, &mut self.links, peer),
                Action::Send(to, message) => match &mut node.file_state {
                    FileState::Outdated { held_back } => hold_back(held_back, to, message),
                    FileState::Current => self.send_message(&to, &message),
                },
                Action::SaveConfig { sync: false } => node.file_state.mark_outdated(),
                Action::SaveFailureFlags => node.save_failure_flags(),
                Action::SaveConfig { sync: true } | Action::BeginSync => {
                    let saved = match action {
                        Action::BeginSync => self.begin_cluster_sync(),
                        _ => self.save_cluster_config_durably(),
                    };
                    if saved.is_err() {
                        return;
                    }
                }
                Action::FlushMessages => {
                    self.send_held_back_messages();
                    self.links.flush_all();
                }
                Action::ReplicateFrom(address) => self.replicate_cluster_node(&address),
                Action::Promote => {
                    // This node may still have keys of slots that its old master had lost but not finished deleting.
                    // Mark such a slot as importing if another node owns it, and take ownership of it if no node does.
                    let filled = slots_to_keep(self);
                    self.cluster.iter_mut().for_each(|node| node.core.claim_slots_with_keys(&filled));
                    self.run_or_defer_cluster_action(Deferred::Promote);
                    if self.replication.group.is_on() {
                        let until = self.clock.steady().plus(ELECTION_PAUSE_MS);
                        self.pause_clients(PausePurpose::Election, PauseScope::Writes, until);
                    }
                }
                Action::PauseWrites { until } => {
                    let rest = until.since(self.cluster_facts().now);
                    self.pause_clients(PausePurpose::Failover, PauseScope::Writes, self.clock.steady().plus(rest));
                }
                Action::ResumeWrites => self.unpause_clients(PausePurpose::Failover),
                Action::DropKeys(slots) => self.drop_keys_of(&slots),
                Action::OwnersChanged => self.run_or_defer_cluster_action(Deferred::OwnersChanged),
                Action::Deliver { is_sharded, channel, message } => {
                    let deliver = if is_sharded { Server::publish_to_shard } else { Server::publish };
                    deliver(self, &channel, &message);
                }
                Action::Log(level, text) => match level {
                    Level::Debug => log::debug!("{text}"),
                    Level::Notice => log::info!("{text}"),
                    Level::Warning => log::warn!("{text}"),
                },
            }
        }
    }

    fn connect_node(&mut self, peer: Peer, destination: Destination) {
        let Some(node) = &mut self.cluster else { return };
        let is_probe = matches!(destination, Destination::HostnameProbe);
        // Each lookup occupies a thread until the name service answers.
        if is_probe && (node.probes.is_looking_up(&self.links, peer) || node.pairings.is_probing(peer)) {
            return;
        }
        if !node.core.nodes().get(peer).is_some_and(|other| node.needs_pairing(other)) {
            return self.link_to_node(peer, destination, false);
        }
        if !is_probe {
            node.close_outgoing(&mut self.net, &mut self.links, peer);
        }
        self.pair_with(peer, destination, true);
    }

    /// Opens the outgoing link to a node, or a probe. With `is_paired`, the node is known to accept this node's key.
    pub(super) fn link_to_node(&mut self, peer: Peer, destination: Destination, is_paired: bool) {
        let Some(node) = &self.cluster else { return };
        let Some(other) = node.core.nodes().get(peer) else { return };
        let tls = node.secret.connector(&self.config, &self.tls, other, is_paired);
        let is_protected = tls.as_ref().is_some_and(|connector| !connector.is_optional);
        debug_assert!(is_protected || node.secret.required_acceptor().is_none(), "a plain link in protected mode");
        let (Some(link), Some(node)) = (self.open_bus_link(peer, destination, tls), &mut self.cluster) else { return };
        if matches!(destination, Destination::HostnameProbe) {
            node.probes.add(&mut self.net, &mut self.links, peer, link);
        } else {
            node.close_outgoing(&mut self.net, &mut self.links, peer);
            node.outgoing.insert(peer, link);
        }
    }

    /// Replaces an outgoing link that lacks a key. Messages wait in the new link until it is up.
    pub(super) fn replace_plain_link(&mut self, peer: Peer) {
        let Some(node) = &self.cluster else { return };
        let Some(other) = node.core.nodes().get(peer) else { return };
        if let Some(&plain) = node.outgoing.get(&peer).filter(|link| node.lacks_key(&self.links, **link)) {
            self.links.flush(plain);
            self.link_to_node(peer, Destination::Address(other.address), true);
        }
    }

    pub(super) fn open_bus_link(&mut self, peer: Peer, to: Destination, tls: Option<Connector>) -> Option<LinkId> {
        let (host, port) = if let Destination::Address(address) = to {
            (address.host.to_string(), address.bus_port)
        } else {
            let other = self.cluster.as_ref()?.core.nodes().get(peer)?;
            (String::from_utf8_lossy(&other.hostname).into_owned(), other.address.bus_port)
        };
        let source = self.config.bind_source_addr.parse().ok();
        let limit_us = Some(self.config.cluster_node_timeout.saturating_mul(1000));
        let to = Target { host: &host, port, source, limit_us, tls: tls.as_ref() };
        Some(self.links.open(&mut self.net, Owner::Bus(BusLink::Outgoing(peer)), &to, self.clock.mono_us()))
    }

    pub(super) fn send_message(&mut self, to: &To, message: &Message) {
        let Some(node) = &mut self.cluster else { return };
        let links: Vec<LinkId> = match to {
            To::Peers(peers) => peers.iter().filter_map(|peer| node.outgoing.get(peer).copied()).collect(),
            To::Incoming(number) => node.incoming.get(number).map(|from| from.link).into_iter().collect(),
        };
        let (bytes, limit) = (message.to_bytes(), self.config.cluster_link_sendbuf_limit);
        // Clients can publish many messages per event loop iteration. A batch alone must not exceed the limit.
        let is_batched = matches!(message.body, Body::Publish { .. }) && !(1..BATCH_BYTES as u64).contains(&limit);
        let send = if is_batched { Links::send_batched } else { Links::send };
        for link in links {
            node.sent[message.body.kind().index()] += 1;
            send(&mut self.links, link, &bytes);
            if limit > 0 && self.links.unsent(link) as u64 > limit {
                log::warn!("Freeing cluster link: its send buffer exceeds {limit} bytes (cluster-link-sendbuf-limit).");
                node.over_limit += 1;
                self.links.cut(link);
            }
        }
    }

    fn replicate_cluster_node(&mut self, address: &Address) {
        if let Some(node) = &self.cluster {
            self.run_or_defer_cluster_action(Deferred::ReplicateFrom(master_address(
                &self.config,
                &node.core,
                address,
            )));
        }
    }

    /// Runs a cluster action now or, if a command, transaction or script is running, after it ends.
    fn run_or_defer_cluster_action(&mut self, action: Deferred) {
        self.exec.defer(action);
        self.run_deferred();
    }
}
