//! Node addresses: how this node learns its own and those of its peers, and which one a client is given.
//!
//! A node is identified by its id, never by its address.
//!
//! Counterpart in C Redis: `nodeUpdateAddressIfNeeded`, `clusterUpdateMyselfIp`.

use super::NodeId;
use super::access::Trust;
use super::core::{Action, Cluster, Facts, Level, Via};
use super::nodes::{Address, Flags, Host, Link, Node, Peer};
use super::wire::Message;

/// How long to wait for a reply from a node's recorded address when the node appears to have moved.
const PROBE_MS: i64 = 1_000;

/// The address that `cluster-announce-client-*` advertises to clients instead of the one that other nodes use. Empty or
/// 0 means not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientAddress {
    pub ipv4: Host,
    pub ipv6: Host,
    pub port: u16,
    pub tls_port: u16,
}

/// How a client is connected to this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientTransport {
    pub is_tls: bool,
    pub is_ipv6: bool,
}

impl Node {
    /// Returns true if the node has given its recorded address over a protected link.
    pub fn is_address_confirmed(&self) -> bool {
        self.confirmed_address == Some(self.address)
    }
}

impl Cluster {
    /// Returns the address of a node to report to this client.
    pub fn client_address(&self, node: &Node, client: ClientTransport) -> (Host, u16) {
        let announced = &node.client_address;
        let host = if client.is_ipv6 { announced.ipv6 } else { announced.ipv4 };
        let port = if client.is_tls { announced.tls_port } else { announced.port };
        let port = if port == 0 { self.port_of(&node.address, client.is_tls) } else { port };
        (if host.is_empty() { node.address.host } else { host }, port)
    }

    /// Returns the TLS port or the plain port. If the node has announced only one port, that one is returned.
    pub fn port_of(&self, address: &Address, is_tls: bool) -> u16 {
        let is_primary = is_tls == self.settings.is_tls && address.port != 0 || address.secondary_port == 0;
        if is_primary { address.port } else { address.secondary_port }
    }

    /// Starts a handshake with the node at this address. With an `id`, the node must have that id.
    pub(super) fn start_handshake(&mut self, facts: &Facts, address: Address, id: Option<NodeId>) {
        if !address.host.is_empty() {
            self.add_handshake_node(facts, address, Vec::new(), id);
        }
    }

    /// Handles CLUSTER MEET with a host name. The server resolves the name and reports the result to
    /// `Cluster::on_resolved`.
    pub fn meet_by_name(&mut self, facts: &Facts, name: &[u8], address: Address) {
        self.add_handshake_node(facts, address, name.to_vec(), None);
        self.save_later();
    }

    fn add_handshake_node(&mut self, facts: &Facts, address: Address, hostname: Vec<u8>, id: Option<NodeId>) {
        let is_pending = |node: &Node| {
            let target = (node.address.host, node.address.bus_port, &node.hostname);
            node.is_in_handshake() && target == (address.host, address.bus_port, &hostname)
        };
        if address.bus_port == 0 || self.nodes.iter().any(|(_, node)| is_pending(node)) {
            return;
        }
        let flags = if id.is_some() { Flags::HANDSHAKE } else { Flags::HANDSHAKE.or(Flags::MEET) };
        let name = id.unwrap_or_else(|| NodeId::random(&mut self.rng));
        let node = Node { has_expected_id: id.is_some(), hostname, ..Node::new(name, flags, address, facts.now) };
        let peer = self.nodes.insert(node);
        self.connect(peer);
    }

    /// Records that the connection to `peer` was established at `host`. If the node was met by host name and is still
    /// in handshake, `host` becomes its recorded address.
    pub fn on_resolved(&mut self, peer: Peer, host: Host) {
        if let Some(node) = self.nodes.get_mut(peer).filter(|node| node.is_in_handshake() && node.is_by_name) {
            (node.address.host, node.is_by_name) = (host, false);
        }
    }

    /// Learns this node's own IP address from the local end of an incoming connection.
    pub(super) fn learn_own_host(&mut self, local: Host) {
        let own = self.nodes.me().address.host;
        let is_worse = is_loopback(local) && !own.is_empty() && !is_loopback(own);
        if !self.settings.address.host.is_empty() || self.knows_own_host || is_worse || local.is_empty() {
            return;
        }
        self.knows_own_host = !is_loopback(local);
        if own != local {
            self.nodes.me_mut().address.host = local;
            self.log(Level::Notice, format!("IP address for this node updated to {local}"));
            self.save_later();
        }
    }

    /// Handles a known node that has connected from `remote`. If `remote` is a new address, it is not adopted while the
    /// recorded address still responds, because the sender may be a clone with a copy of that node's nodes.conf.
    pub(super) fn learn_inbound_address(&mut self, facts: &Facts, sender: Peer, remote: Host, message: &Message) {
        let (node, address) = (&mut self.nodes[sender], announced_address(remote, message));
        if address == node.address {
            // The node is back at its recorded address, and its host name does not lead to it.
            if node.is_by_name && node.is_link_unanswered(facts.now) {
                self.reconnect(sender);
            }
            return;
        }
        if Cluster::is_linked(node) && !node.is_by_name {
            node.pending_address = Some((address, node.pending_address.map_or(facts.now, |(_, since)| since)));
        } else {
            self.set_address(sender, address);
        }
    }

    /// For each node that has connected from a new address, pings the old, recorded address. Adopts the new address if
    /// there is no answer.
    pub(super) fn check_pending_addresses(&mut self, facts: &Facts) {
        let pending = self.nodes.iter().filter_map(|(peer, node)| Some((peer, node.pending_address?)));
        for (peer, (address, since)) in pending.collect::<Vec<_>>() {
            let awake_since = self.awake_since(facts.now);
            let node = &mut self.nodes[peer];
            let has_timed_out = node.ping_sent.is_some_and(|at| facts.now.since(at.max(awake_since)) > PROBE_MS);
            if node.acked_ping_sent.is_some_and(|at| at >= since) {
                node.pending_address = None;
            } else if has_timed_out || !Cluster::is_linked(node) {
                self.set_address(peer, address);
            } else if node.ping_sent.is_none() && node.pinged.is_none_or(|at| facts.now.since(at) > PROBE_MS / 2) {
                self.ping(facts, peer);
            }
        }
    }

    /// Adopts the address that a node announces in a reply. The reply came from the node's recorded address, so it is
    /// authentic.
    pub(super) fn learn_announced_address(&mut self, peer: Peer, message: &Message) {
        let node = &self.nodes[peer];
        let address = announced_address(node.address.host, message);
        if address != node.address && !address.host.is_empty() {
            self.set_address(peer, address);
        }
    }

    /// Confirms the sender's recorded address if `message`, which has arrived over a protected link, agrees with it.
    pub fn confirm_address(&mut self, sender: Peer, via: Via, message: &Message) {
        let node = &mut self.nodes[sender];
        let seen = match via {
            Via::Incoming { remote, .. } => remote,
            Via::Outgoing(peer) if peer == sender && !node.is_by_name => node.address.host,
            Via::Outgoing(_) => Host::default(),
        };
        if announced_address(seen, message) == node.address {
            (node.confirmed_address, node.has_moved) = (Some(node.address), false);
        }
    }

    pub(super) fn set_address(&mut self, peer: Peer, address: Address) {
        let node = &mut self.nodes[peer];
        let before = std::mem::replace(&mut node.address, address);
        node.pending_address = None;
        node.flags.set(Flags::NO_ADDRESS, false);
        node.has_moved |= (address.host, address.port, address.bus_port) != (before.host, before.port, before.bus_port);
        if node.has_moved && node.trust == Trust::Inherited {
            node.trust = Trust::None;
        }
        if (address.host, address.port) != (before.host, before.port) {
            let text =
                format!("Address updated for node {}, now {}:{}", node.display_name(), address.host, address.port);
            self.log(Level::Notice, text);
        }
        if (address.host, address.bus_port) != (before.host, before.bus_port) {
            self.reconnect(peer);
        }
        if self.nodes.me().master == Some(peer) {
            self.push_action(Action::ReplicateFrom(address));
        }
        self.save_later();
    }

    /// Clears a node's address because a different node responds there. The node is considered failed after the node
    /// timeout, unless it reappears at another address.
    pub(super) fn mark_no_address(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer];
        node.flags.set(Flags::NO_ADDRESS, true);
        // Keep the address if the node has a host name, because connecting by host name still needs the ports.
        let kept = if node.hostname.is_empty() { Address::default() } else { node.address };
        node.address = Address { host: Host::default(), ..kept };
        node.link = Link::Down;
        self.push_action(Action::Disconnect(peer));
        self.save_later();
    }

    /// Copies this node's announced addresses and names from the configuration, and pings the peers if any of these has
    /// changed.
    pub(super) fn announce(&mut self, facts: &Facts) {
        let settings = &self.settings;
        let me = self.nodes.me_mut();
        let host = if settings.address.host.is_empty() { me.address.host } else { settings.address.host };
        let address = Address { host, ..settings.address };
        let announced = (address, settings.client_address, &settings.hostname, &settings.human_name);
        me.flags.set(Flags::NO_FAILOVER, settings.no_failover);
        if (me.address, me.client_address, &me.hostname, &me.human_name) == announced {
            return;
        }
        (me.address, me.client_address) = (address, settings.client_address);
        me.hostname.clone_from(&settings.hostname);
        me.human_name.clone_from(&settings.human_name);
        self.save_later();
        for peer in self.linked_peers(|_| true) {
            self.ping(facts, peer);
        }
    }
}

/// Returns the sender's address from a message header. If the sender announces no host, `seen` is used as the host.
pub(super) fn announced_address(seen: Host, message: &Message) -> Address {
    let host = if message.address.host.is_empty() { seen } else { message.address.host };
    Address { host, ..message.address }
}

fn is_loopback(host: Host) -> bool {
    host.as_str().starts_with("127.") || host.as_str() == "::1"
}
