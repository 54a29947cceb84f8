//! Pairing with other nodes: the connections on which two nodes prove a password and exchange their keys.
//!
//! `tls::pairing` has the protocol, and `cluster::access` decides what a key permits.
//!
//! Invariant: a pairing that takes the place of a connection attempt ends in one, or in a report that the link is down.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet};

use redstart_coordination::cluster::access::{Access, AccessPolicy, BusKey};
use redstart_coordination::cluster::{Node, Peer};
use redstart_os::net::tls::pairing::{Failure, MAX_PASSWORDS, Pairing};
use redstart_store::acl::User;
use redstart_store::config::BusProtection;

use super::bus::Destination;
use super::secret::NOT_PAIRED;
use super::{BusLink, ClusterNode};
use crate::Server;
use crate::client::acl::AclState;
use crate::runtime::event_loop::Reactor;
use crate::runtime::links::{Event, LinkId, Links};

/// How long a paired key is accepted if no member uses it.
const UNUSED_KEY_US: u64 = 60_000_000;
/// The interval between attempts to pair with the members that have a plain link.
const ROUND_INTERVAL_US: u64 = 10_000_000;

#[derive(Default)]
pub(super) struct Pairings {
    /// The password hashes that this node proves. Empty if it does not pair.
    passwords: Vec<Vec<u8>>,
    running: BTreeMap<LinkId, Running>,
    /// The keys of finished pairings, each with the time until which it is accepted.
    recent: BTreeMap<BusKey, u64>,
    next_round_us: u64,
}

struct Running {
    pairing: Pairing,
    end: BusLink,
    /// Where to connect afterwards, if the cluster state machine waits for a link.
    destination: Option<Destination>,
    began_us: u64,
}

impl Running {
    fn is_probe(&self) -> bool {
        matches!(self.destination, Some(Destination::HostnameProbe))
    }
}

/// Returns the passwords of the users that may add a node, or else those of the default user. Returns none if a client
/// may do that without logging in.
fn administrator_passwords(acl: &AclState) -> Vec<Vec<u8>> {
    let command = acl.commands.find(b"cluster|meet").expect("renaming a command does not change its name in ACL rules");
    let is_administrator = |user: &&User| user.enabled && user.selectors.iter().any(|it| it.allows_command(command));
    let default = acl.users.default_user();
    if default.nopass && is_administrator(&default) {
        return Vec::new();
    }
    let administrators = std::iter::once(default).chain(acl.users.iter()).filter(is_administrator);
    let mut passwords = Vec::new();
    // The newest password of a user is the one that remains after a change.
    for password in administrators.flat_map(|user| user.passwords.iter().rev()).map(|hash| hash.to_vec()) {
        if passwords.len() < MAX_PASSWORDS && !passwords.contains(&password) {
            passwords.push(password);
        }
    }
    if passwords.is_empty() && default.enabled {
        passwords.extend(default.passwords.iter().rev().map(|hash| hash.to_vec()));
    }
    passwords
}

impl Pairings {
    pub(super) fn has(&self, link: LinkId) -> bool {
        self.running.contains_key(&link)
    }

    pub(super) fn forget(&mut self, link: LinkId) {
        self.running.remove(&link);
    }

    pub(super) fn is_probing(&self, peer: Peer) -> bool {
        self.running.values().any(|running| running.end == BusLink::Outgoing(peer) && running.is_probe())
    }

    /// Ends the pairing for the outgoing link to a node. A probe continues, because that link is replaced often.
    pub(super) fn cancel(&mut self, net: &mut Reactor, links: &mut Links, peer: Peer) {
        self.running.retain(|link, running| {
            let is_cancelled = running.end == BusLink::Outgoing(peer) && !running.is_probe();
            if is_cancelled {
                links.close(net, *link);
            }
            !is_cancelled
        });
    }
}

impl ClusterNode {
    /// Returns true if this node has a password, and nothing else protects its bus.
    pub(crate) fn pairs(&self) -> bool {
        !self.pairings.passwords.is_empty()
    }

    pub(super) fn needs_pairing(&self, node: &Node) -> bool {
        // Redis logs a warning for each attempt.
        let is_futile = node.cannot_pair() && self.core.access() != Access::Closed;
        self.pairs() && !is_futile && (node.key().is_none() || self.secret.is_rejected_by(node))
    }

    pub(super) fn begin_pairing(
        &mut self,
        links: &mut Links,
        (link, end): (LinkId, BusLink),
        destination: Option<Destination>,
        now_us: u64,
    ) {
        let is_initiator = matches!(end, BusLink::Outgoing(_));
        let (pairing, greeting) = Pairing::begin(is_initiator, self.secret.own_key(), &self.pairings.passwords);
        links.send(link, &greeting);
        self.pairings.running.insert(link, Running { pairing, end, destination, began_us: now_us });
    }

    fn accept_paired_keys(&mut self, now_us: u64) {
        let mut keys: BTreeSet<BusKey> = self.core.nodes().iter().filter_map(|(_, node)| node.key()).collect();
        // A member's key must end with its membership.
        self.pairings.recent.retain(|key, until_us| now_us < *until_us && !keys.contains(key));
        keys.extend(self.pairings.recent.keys());
        self.secret.accept(keys);
    }
}

impl Server {
    /// Applies the current users and settings to the cluster bus.
    pub(crate) fn refresh_bus_access(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let is_decided = self.config.tls_cluster || node.secret.is_required();
        let passwords = if is_decided { Vec::new() } else { administrator_passwords(&self.acl) };
        if std::mem::replace(&mut node.pairings.passwords, passwords) != node.pairings.passwords {
            node.pairings.next_round_us = 0;
        }
        node.core.set_access_policy(match self.config.cluster_bus_port_protected_mode {
            _ if is_decided => AccessPolicy::Required,
            _ if !node.pairs() => AccessPolicy::NoPassword,
            BusProtection::No => AccessPolicy::StayOpen,
            BusProtection::Auto | BusProtection::Yes => AccessPolicy::Close,
        });
        // A node whose password is removed keeps its protected links, because the others may still be closed.
        if !is_decided && (node.pairs() || node.core.nodes().iter().any(|(_, other)| other.key().is_some())) {
            node.secret.ensure_keys(&node.file.key_path());
        }
        node.accept_paired_keys(self.clock.mono_us());
        node.end_plain_links_if_closed(&mut self.links);
    }

    /// Ends the pairings that take too long, and pairs with the members that have a plain link.
    pub(super) fn tick_pairings(&mut self, now_us: u64) {
        self.refresh_bus_access();
        let Some(node) = &mut self.cluster else { return };
        let is_late = |running: &Running| now_us.saturating_sub(running.began_us) > node.handshake_timeout_us();
        let late = node.pairings.running.iter().filter(|(_, running)| is_late(running));
        late.for_each(|(link, _)| self.links.abort(*link));
        if now_us < node.pairings.next_round_us {
            return;
        }
        node.pairings.next_round_us = now_us + ROUND_INTERVAL_US;
        let is_due = |(peer, link): (&Peer, &LinkId)| {
            let other = node.core.nodes().get(*peer).filter(|other| node.needs_pairing(other))?;
            node.lacks_key(&self.links, *link).then_some((*peer, Destination::Address(other.address)))
        };
        for (peer, address) in node.outgoing.iter().filter_map(is_due).collect::<Vec<_>>() {
            self.pair_with(peer, address, false);
        }
    }

    /// With `is_awaited`, the cluster state machine waits for a link to the node.
    pub(super) fn pair_with(&mut self, peer: Peer, destination: Destination, is_awaited: bool) {
        let Some(link) = self.open_bus_link(peer, destination, None) else { return };
        let Some(node) = &mut self.cluster else { return };
        let (link, destination) = ((link, BusLink::Outgoing(peer)), is_awaited.then_some(destination));
        node.begin_pairing(&mut self.links, link, destination, self.clock.mono_us());
    }

    pub(super) fn on_pairing_event(&mut self, link: LinkId, event: Event) {
        let Some(node) = &mut self.cluster else { return };
        let Some(Running { pairing, .. }) = node.pairings.running.get_mut(&link) else { return };
        let outcome = match event {
            Event::Up => return,
            Event::Input(_) => loop {
                let len = pairing.expected_len();
                let Some(message) = self.links.input(link).get(..len) else { return };
                let mut answer = Vec::new();
                let outcome = pairing.receive(message, &mut answer).transpose();
                self.links.take(link, len);
                self.links.send(link, &answer);
                if let Some(outcome) = outcome {
                    break outcome;
                }
            },
            Event::Closed(_) => Err(Failure::Unsupported),
            Event::Failed { error, .. } => {
                let running = node.pairings.running.remove(&link).filter(|running| !running.is_probe());
                if let Some(Running { end: end @ BusLink::Outgoing(peer), destination: Some(_), .. }) = running {
                    node.outgoing.insert(peer, link);
                    self.on_bus_link(link, end, Event::Failed { was_attempted: true, error });
                }
                return;
            }
        };
        self.finish_pairing(link, outcome);
    }

    fn finish_pairing(&mut self, link: LinkId, outcome: Result<BusKey, Failure>) {
        let (Some(node), now_us) = (&mut self.cluster, self.clock.mono_us()) else { return };
        let Some(Running { end, destination, .. }) = node.pairings.running.remove(&link) else { return };
        self.links.close(&mut self.net, link);
        let reason = match outcome {
            Ok(key) => {
                node.pairings.recent.insert(key, now_us + UNUSED_KEY_US);
                node.accept_paired_keys(now_us);
                None
            }
            Err(Failure::Unsupported) => (node.core.access() == Access::Closed).then_some(NOT_PAIRED),
            Err(Failure::WrongPassword) => Some("the two nodes have different passwords. Give all nodes the same one"),
            Err(Failure::PeerHasNoPassword) => Some("it has no password. Give all nodes the same one"),
            Err(Failure::NoPassword) => Some("it has a password, and this node has none. Give all nodes the same one"),
        };
        reason.into_iter().for_each(|reason| node.log_failed_handshake(end, reason, now_us));
        match (end, destination) {
            (BusLink::Incoming(number), _) => _ = node.incoming.remove(&number),
            (BusLink::Outgoing(peer), Some(destination)) => {
                self.link_to_node(peer, destination, outcome.is_ok());
                let lacks_link =
                    |node: &ClusterNode| node.core.nodes().get(peer).is_some() && !node.outgoing.contains_key(&peer);
                let is_probe = matches!(destination, Destination::HostnameProbe);
                debug_assert!(is_probe || !self.cluster.as_deref().is_some_and(lacks_link));
            }
            (BusLink::Outgoing(peer), None) if outcome.is_ok() => self.replace_plain_link(peer),
            (BusLink::Outgoing(_), None) => {}
        }
    }
}
